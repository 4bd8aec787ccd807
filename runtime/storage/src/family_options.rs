//! The RocksDB options of the column families: memtables, SST files and the block cache.

use crate::compaction_options::SIZE_AMPLIFICATION_PERCENT;
use crate::options::StorageOptions;
use crate::reserve::{file_bytes, reserve_units};
use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, Cache, ColumnFamilyDescriptor, DBCompactionStyle, DBCompressionType,
    LruCacheOptions, Options, UniversalCompactOptions,
};
use wukong_api::limits::MIB;
use wukong_api::store::Family;

/// The part of `StorageOptions::write_buffer_bytes` that allows one [`flush_unit_bytes`] in each column family. These
/// take 21 MiB together. The rest is for the writes during a flush.
const BUDGET_PER_FLUSH_UNIT: usize = 32 * MIB;
/// Size of a memtable's Bloom filter, relative to the memtable. This gives 8 bits to a row of 100 bytes.
const MEMTABLE_BLOOM_RATIO: f64 = 0.01;
/// Maximum number of range deletions in a memtable. The first read after a new one sorts all of them again, so the time
/// to delete many channels would be quadratic without a limit.
const MEMTABLE_RANGE_DELETIONS_MAX: u32 = 2_048;
/// Minimum size of a value that is stored in a blob file, where compaction does not have to rewrite it.
const BLOB_BYTES_MIN: u64 = 4 * 1024;

/// Whether the Bloom filters of SST files are read and written. RocksDB cannot open a file with a corrupt filter
/// partition unless they are off.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Filters {
    On,
    Off,
}

/// Returns all column families, which share one new block cache.
pub fn cf_descriptors(options: &StorageOptions, filters: Filters) -> [ColumnFamilyDescriptor; Family::ALL.len()] {
    let cache = block_cache(options.block_cache_bytes);
    Family::ALL.map(|family| {
        let mut o = cf_options(family, &cache, filters);
        set_memtable_sizes(&mut o, family, options);
        o.set_target_file_size_base(file_bytes(options.reserve_bytes));
        o.set_blob_file_size(file_bytes(options.reserve_bytes));
        ColumnFamilyDescriptor::new(family.name(), o)
    })
}

/// Returns the smallest flush size of `family`.
///
/// In `log` and `index`, to which every message is written, this is also the size of a memtable, and several are
/// flushed together. Inserts are faster, because a small memtable fits the CPU caches better.
pub const fn flush_unit_bytes(family: Family) -> usize {
    match family {
        Family::Log => 8 * MIB,
        Family::Index | Family::Meta | Family::Raft => 4 * MIB,
        Family::EpochMarkers => MIB,
    }
}

/// Makes the memtables of all column families fit into their budget. RocksDB's `db_write_buffer_size` alone does not,
/// because it treats a full memtable that waits for others as if it were being flushed.
///
/// A flush must also fit into the disk space reserve, and so must the WAL, for which RocksDB preallocates the size of a
/// memtable.
fn set_memtable_sizes(o: &mut Options, family: Family, options: &StorageOptions) {
    let units_max = reserve_units(options.reserve_bytes) as usize;
    let units = options.write_buffer_bytes.div_ceil(BUDGET_PER_FLUSH_UNIT).clamp(1, units_max);
    // For `log` and `index`, this size applies only to the WAL recovery (see `Rocks::open`).
    o.set_write_buffer_size(units * flush_unit_bytes(family));
    let memtables_per_flush = if matches!(family, Family::Log | Family::Index) { units as i32 } else { 1 };
    o.set_min_write_buffer_number_to_merge(memtables_per_flush);
    // Allow more memtables than the default of 2. With only 2, writes stall when one memtable is full while the other
    // is still being flushed.
    o.set_max_write_buffer_number(4 * memtables_per_flush);
}

/// Returns the options for which the `rocksdb` crate has no setter: the limit on range deletions, and insert hints.
///
/// With a hint, the skip list search starts at the position of the previous insert with the same key prefix. This helps
/// because such keys mostly arrive in order:
/// - In `log`, the 10-byte prefix (slot and channel number) selects the messages of one channel.
/// - In `marks`, the 2-byte prefix selects a slot, whose new channels have ascending numbers.
/// - Elsewhere, the 3-byte prefix (slot and table id) selects one table, such as the message ids or the log of a slot.
fn options_without_setters(family: Family) -> Options {
    let hints = match family {
        Family::Log => "memtable_insert_with_hint_prefix_extractor=rocksdb.CappedPrefix.10;",
        Family::EpochMarkers => "memtable_insert_with_hint_prefix_extractor=rocksdb.CappedPrefix.2;",
        _ => "memtable_insert_with_hint_prefix_extractor=rocksdb.CappedPrefix.3;",
    };
    let text = format!("{hints}memtable_max_range_deletions={MEMTABLE_RANGE_DELETIONS_MAX}");
    Options::default().get_options_from_string(text).expect("the pinned RocksDB version supports these options")
}

/// Creates an LRU block cache with one cache shard per 32 MiB, but at least 8 and at most 64, which is the default.
/// A smaller cache shard could be filled by its pinned blocks.
fn block_cache(bytes: usize) -> Cache {
    let mut options = LruCacheOptions::default();
    options.set_capacity(bytes);
    options.set_num_shard_bits((bytes / (32 * MIB)).clamp(8, 64).ilog2() as i32);
    Cache::new_lru_cache_opts(&options)
}

fn table_options(family: Family, cache: &Cache, filters: Filters) -> BlockBasedOptions {
    let mut o = BlockBasedOptions::default();
    o.set_block_cache(cache);
    o.set_cache_index_and_filter_blocks(true);
    o.set_cache_index_and_filter_blocks_with_high_priority(true);
    o.set_pin_l0_filter_and_index_blocks_in_cache(true);
    // The indexes and filters of an old store exceed the cache. With partitions, a cache miss reads 4 KiB instead of
    // the whole index or filter of a file, which can be 2 MiB.
    o.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
    o.set_pin_top_level_index_and_filter(true);
    // Use whole-key Bloom filters with 10 bits per key. Most lookups in `index` (checks for duplicate messages), and
    // many in `meta` and `raft`, are for keys that do not exist.
    if filters == Filters::On && family != Family::EpochMarkers {
        o.set_bloom_filter(10.0, false);
        o.set_partition_filters(true);
    }
    o
}

/// Returns the options of `family`, except for the sizes of its memtables and files.
pub fn cf_options(family: Family, cache: &Cache, filters: Filters) -> Options {
    let mut o = options_without_setters(family);
    // A memtable filter saves the skip list search for absent keys. `log` has none, because its lookups find a row.
    if matches!(family, Family::Meta | Family::Index | Family::Raft) {
        o.set_memtable_whole_key_filtering(true);
        o.set_memtable_prefix_bloom_ratio(MEMTABLE_BLOOM_RATIO);
    }
    o.set_compression_type(DBCompressionType::Lz4);
    // Never stall writes on the number of L0 files, because compaction may be waiting for disk space.
    o.set_level_zero_slowdown_writes_trigger(i32::MAX);
    o.set_level_zero_stop_writes_trigger(i32::MAX);
    // Nor on the compaction backlog, which `StorageOptions::compaction_rate` can cause. A stall would look like a hung
    // disk. The value 0 also disables these limits, but would make RocksDB always use all compaction threads.
    o.set_soft_pending_compaction_bytes_limit(usize::MAX >> 4);
    o.set_hard_pending_compaction_bytes_limit(usize::MAX >> 4);
    if family == Family::Log {
        // Messages are written once in order, rarely read, and deleted in ranges. Universal compaction has the lowest
        // write amplification for this pattern.
        o.set_compaction_style(DBCompactionStyle::Universal);
        let mut universal = UniversalCompactOptions::default();
        universal.set_max_size_amplification_percent(SIZE_AMPLIFICATION_PERCENT as i32);
        o.set_universal_compaction_options(&universal);
        // Disable time-based compaction. By default, it would compact all SST files every 30 days, regardless of free
        // disk space.
        o.set_ttl(0);
        o.set_periodic_compaction_seconds(0);
        o.set_enable_blob_files(true);
        o.set_min_blob_size(BLOB_BYTES_MIN);
        o.set_blob_compression_type(DBCompressionType::Lz4);
        o.set_enable_blob_gc(true);
    }
    o.set_block_based_table_factory(&table_options(family, cache, filters));
    o
}
