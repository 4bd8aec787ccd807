//! Tests the limits of the memtables.

use super::{ScratchDir, World};
use wukong_api::store::{Family, WriteBatch};

#[test]
fn memtable_holds_a_limited_number_of_range_deletions() {
    let scratch = ScratchDir::new();
    let mut world = World::start(&scratch);
    for round in 0..5_u64 {
        let mut batch = WriteBatch::new();
        for n in round * 1_000..(round + 1) * 1_000 {
            batch.delete_range(Family::EpochMarkers, &(2 * n).to_be_bytes(), &(2 * n + 1).to_be_bytes());
        }
        world.persist(0, batch).unwrap();
    }
    let entries = world.storage().rocks().property(Family::EpochMarkers, "rocksdb.num-entries-active-mem-table");
    assert_eq!(entries, 2_000);
    world.close().unwrap();
}
