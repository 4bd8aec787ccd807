//! Tests the disk reads for Bloom filters, with a block cache that can or cannot hold them.

use super::{ScratchDir, StorageOptions, World};
use wukong_api::store::{Family, Load, Query, QueryResult, WriteBatch};

const KEYS: u64 = 500_000;
const LOOKUPS: u64 = 100;

/// Looks up absent keys all over one large SST file, twice. Returns the bytes of filters that each round has read.
fn filter_bytes_per_round(block_cache_bytes: usize) -> [u64; 2] {
    let (scratch, options) = (ScratchDir::new(), StorageOptions { block_cache_bytes, ..StorageOptions::default() });
    let mut world = World::open(&scratch, options.clone()).unwrap();
    let mut batch = WriteBatch::new();
    (0..KEYS).for_each(|n| batch.put(Family::Index, &(2 * n).to_be_bytes(), &[]));
    world.persist(0, batch).unwrap();
    // Move the SST file out of L0, where filters are pinned, and empty the cache.
    world.storage().compact().blocking_recv().unwrap().unwrap();
    world.close().unwrap();
    let mut world = World::open(&scratch, options).unwrap();
    let bytes = std::array::from_fn(|_| {
        let before = world.storage().stats().filter_cache_miss_bytes.get();
        for absent in (0..LOOKUPS).map(|n| 2 * n * (KEYS / LOOKUPS) + 1) {
            let query = Query::Get { family: Family::Index, key: absent.to_be_bytes().to_vec().into() };
            assert_eq!(world.load(0, Load::new(vec![query])).unwrap(), [QueryResult::Point(None)]);
        }
        world.storage().stats().filter_cache_miss_bytes.get() - before
    });
    world.close().unwrap();
    bytes
}

#[test]
fn bloom_filter_of_large_sst_file_is_read_once() {
    // The filter has 10 bits per key.
    let [first, second] = filter_bytes_per_round(32 << 20);
    assert!((1..KEYS * 10 / 8).contains(&first) && second == 0, "read {first} and {second} bytes");
}

#[test]
fn cache_miss_reads_only_one_partition_of_the_filter() {
    for bytes in filter_bytes_per_round(128 << 10) {
        assert!((1..LOOKUPS * 8_192).contains(&bytes), "read {bytes} bytes");
    }
}
