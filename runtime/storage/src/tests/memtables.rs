//! Tests the limits of the memtables.

use super::{ScratchDir, StorageOptions, World};
use rocksdb::WaitForCompactOptions;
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

#[test]
fn memtables_that_wait_for_a_common_flush_stay_within_the_budget() {
    let (scratch, write_buffer_bytes) = (ScratchDir::new(), 32 << 20);
    let mut world = World::open(&scratch, StorageOptions { write_buffer_bytes, ..StorageOptions::default() }).unwrap();
    for mib in 0..48 {
        let mut batch = WriteBatch::new();
        (0..=u8::MAX).for_each(|n| batch.put(Family::Log, &[mib, n], &[0; 4_000]));
        world.persist(0, batch).unwrap();
    }
    world.storage().rocks().db().wait_for_compact(&WaitForCompactOptions::default()).unwrap();
    let bytes = world.storage().gauges().memtable_bytes;
    assert!(bytes < write_buffer_bytes as u64, "{bytes}");
    world.close().unwrap();
}
