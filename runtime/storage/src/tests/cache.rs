//! Tests that the block cache avoids repeated disk reads.

use super::{ScratchDir, StorageOptions, World};
use rocksdb::perf::{PerfContext, PerfMetric, PerfStatsLevel, set_perf_stats};
use wukong_api::store::{Family, WriteBatch};

#[test]
fn bloom_filter_of_large_sst_file_is_read_once() {
    // The Bloom filter for this many keys takes about 1/50 of the block cache. It would not fit in one cache shard if
    // the cache had RocksDB's default of 64 shards.
    const KEYS: u64 = 500_000;
    let scratch = ScratchDir::new();
    let options = StorageOptions { block_cache_bytes: 32 << 20, ..StorageOptions::default() };
    let mut world = World::open(&scratch.join("data"), options).unwrap();
    let mut batch = WriteBatch::new();
    (0..KEYS).for_each(|n| batch.put(Family::Index, &(2 * n).to_be_bytes(), &[]));
    world.persist(0, batch).unwrap();
    // Move the SST file out of L0. In L0, filter blocks are pinned in memory, so the test would always pass.
    world.storage().compact().blocking_recv().unwrap().unwrap();
    let rocks = world.storage().rocks();
    set_perf_stats(PerfStatsLevel::EnableCount);
    let mut perf = PerfContext::default();
    perf.reset();
    for absent in (1..200_u64).step_by(2) {
        assert_eq!(rocks.db().get_cf(rocks.cf_handle(Family::Index), absent.to_be_bytes()), Ok(None));
    }
    // The filter has 10 bits per key.
    let (bytes_read, filter_bytes) = (perf.metric(PerfMetric::BlockReadByte), KEYS * 10 / 8);
    assert!(perf.metric(PerfMetric::BloomSstMissCount) > 90, "the lookups must use the Bloom filter");
    assert!(bytes_read < 2 * filter_bytes, "read {bytes_read} bytes for a filter of {filter_bytes} bytes");
    world.close().unwrap();
}
