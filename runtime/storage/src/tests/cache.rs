//! What the block cache spares the disk.

use super::{Scratch, StorageOptions, World};
use rocksdb::perf::{PerfContext, PerfMetric, PerfStatsLevel, set_perf_stats};
use wukong_api::store::{Family, WriteBatch};

#[test]
fn the_filter_of_a_large_table_is_read_once() {
    // Their filter is a fiftieth of the cache.
    const KEYS: u64 = 500_000;
    let folder = Scratch::new();
    let options = StorageOptions { block_cache_bytes: 32 << 20, ..StorageOptions::default() };
    let mut world = World::open(&folder.join("data"), options).unwrap();
    let mut batch = WriteBatch::new();
    (0..KEYS).for_each(|n| batch.put(Family::Index, &(2 * n).to_be_bytes(), &[]));
    world.persist(0, batch).unwrap();
    // Filters of the first level are pinned.
    world.storage().compact().blocking_recv().unwrap().unwrap();
    let rocks = world.storage().rocks();
    set_perf_stats(PerfStatsLevel::EnableCount);
    let mut counts = PerfContext::default();
    counts.reset();
    for absent in (1..200_u64).step_by(2) {
        assert_eq!(rocks.db().get_cf(rocks.family(Family::Index), absent.to_be_bytes()), Ok(None));
    }
    let (read, filter) = (counts.metric(PerfMetric::BlockReadByte), KEYS * 10 / 8);
    assert!(counts.metric(PerfMetric::BloomSstMissCount) > 90, "the filter was asked");
    assert!(read < 2 * filter, "{read} bytes were read for a filter of {filter}");
    world.close().unwrap();
}
