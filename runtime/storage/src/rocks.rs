//! RocksDB: how it is opened, and how the core's batches become one of its own.

use crate::compactions::RunningCompactions;
use crate::listener::{self, OnCompactionError};
use crate::options::StorageOptions;
use crate::self_check::{file_limit, free_space};
use crate::sst_file_manager::SstFileManager;
use rocksdb::{
    BlockBasedOptions, Cache, ColumnFamily, ColumnFamilyDescriptor, DB, DBCompactionStyle, DBCompressionType,
    DBRecoveryMode, Env, LruCacheOptions, Options, UniversalCompactOptions, WriteOptions,
};
use rustix::process::{Pid, setpriority_process};
use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use wukong_api::store::{Family, Write, WriteBatch};

const MIB: usize = 1 << 20;
/// Of the families that every message adds to, a memtable of this size takes new rows, and as many as this are flushed together: a
/// row finds its place among few that the processor's caches hold, and what reaches the disk is as large as it was.
const MEMTABLES_PER_FLUSH: i32 = 8;
/// Values from this size on live in blob files, so that compaction does not copy them.
const BLOB_BYTES_MIN: u64 = 4 * 1024;

/// All tables of the log are merged into one when the newer ones have so many per cent of the oldest one's size.
const SIZE_AMPLIFICATION_PERCENT: u32 = 100;

/// An open database.
pub struct Rocks {
    db: DB,
    sst_file_manager: SstFileManager,
    compactions: Arc<RunningCompactions>,
    /// There is not room on the disk for all tables twice.
    low_on_space: AtomicBool,
}

/// Gauges of RocksDB itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RocksGauges {
    pub block_cache_bytes: u64,
    pub memtable_bytes: u64,
    /// Size of tables and blobs on disk.
    pub live_bytes: u64,
    /// Not 0: writes wait because compaction is behind.
    pub writes_stopped: u64,
    /// Size of the tables that are being merged.
    pub compacting_bytes: u64,
}

/// What a batch held.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WriteStats {
    pub rows: u64,
    pub bytes: u64,
}

impl Rocks {
    pub fn open(path: &Path, options: &StorageOptions, on_error: OnCompactionError) -> Result<Self, rocksdb::Error> {
        let cache = block_cache(options.block_cache_bytes);
        let mut db = db_options(options)?;
        let compactions = Arc::<RunningCompactions>::default();
        listener::add_event_listener(&mut db, on_error, Arc::clone(&compactions));
        let sst_file_manager = SstFileManager::new(&mut db);
        // Merges begin as soon as it is open.
        if let Ok(space) = free_space(path) {
            sst_file_manager.set_free_space(space.available, options.reserve_bytes);
        }
        let db = DB::open_cf_descriptors(&db, path, cf_descriptors(&cache))?;
        lower_flush_priority();
        let rocks = Self { db, sst_file_manager, compactions, low_on_space: AtomicBool::new(false) };
        for family in [Family::Log, Family::Index] {
            // Not before: what is recovered from the WAL would become a small file for each.
            let size = (write_buffer_size(family) / MEMTABLES_PER_FLUSH as usize).to_string();
            rocks.db.set_options_cf(rocks.cf_handle(family), &[("write_buffer_size", &size)])?;
        }
        Ok(rocks)
    }

    /// Opens a database to be read: its folder is left as it is. `log`: where its log is, if not there.
    pub fn open_read_only(
        path: &Path,
        options: &StorageOptions,
        wal_dir: Option<&Path>,
    ) -> Result<Self, rocksdb::Error> {
        let cache = block_cache(options.block_cache_bytes);
        let mut db = db_options(options)?;
        if let Some(wal_dir) = wal_dir {
            db.set_wal_dir(wal_dir);
        }
        db.create_if_missing(false);
        db.create_missing_column_families(false);
        let sst_file_manager = SstFileManager::new(&mut db);
        let db = DB::open_cf_descriptors_read_only(&db, path, cf_descriptors(&cache), false)?;
        Ok(Self { db, sst_file_manager, compactions: Arc::default(), low_on_space: AtomicBool::new(false) })
    }

    pub const fn db(&self) -> &DB {
        &self.db
    }

    pub fn cf_handle(&self, cf_handle: Family) -> &ColumnFamily {
        self.db.cf_handle(cf_handle.name()).expect("all families were opened")
    }

    /// Writes the batches as one, in order, to the WAL and memory. Not synced.
    pub fn write<'a>(
        &self,
        batches: impl Iterator<Item = &'a WriteBatch> + Clone,
    ) -> Result<WriteStats, rocksdb::Error> {
        let size: usize = batches.clone().map(|b| b.bytes() + 64).sum();
        let mut combined = rocksdb::WriteBatch::with_capacity_bytes(size);
        let families = Family::ALL.map(|family| self.cf_handle(family));
        for write in batches.flat_map(WriteBatch::iter) {
            match write {
                Write::Put { family, key, value } => combined.put_cf(families[family as usize], key, value),
                Write::Delete { family, key } => combined.delete_cf(families[family as usize], key),
                // RocksDB refuses a range whose end comes first, after it has written it to the WAL.
                Write::DeleteRange { from, to, .. } if from >= to => {}
                Write::DeleteRange { family, from, to } => {
                    combined.delete_range_cf(families[family as usize], from, to)
                }
            }
        }
        let written = WriteStats { rows: combined.len() as u64, bytes: combined.size_in_bytes() as u64 };
        if written.rows > 0 {
            self.db.write_opt(combined, &WriteOptions::default())?;
        }
        Ok(written)
    }

    /// Makes everything written durable: one fdatasync (two when the WAL file just changed).
    pub fn sync(&self) -> Result<(), rocksdb::Error> {
        self.db.flush_wal(true)
    }

    /// So many bytes are free on the disk: merges of tables leave the reserve alone. While there is no room to write all of the log anew
    /// only some of its tables are merged at a time. Returns how many of the free bytes the merges that are under way will still take; once
    /// they cannot reach the reserve it is not looked up how far they are.
    pub fn update_free_space(&self, free: u64, reserve: u64) -> u64 {
        self.limit_compactions(free, reserve);
        let input_bytes = self.compactions.input_bytes();
        if input_bytes == 0 || free > input_bytes + 2 * reserve {
            return input_bytes;
        }
        self.compactions.remaining_bytes(self.db.path(), self.sum_property("rocksdb.total-sst-files-size"))
    }

    fn limit_compactions(&self, free: u64, reserve: u64) {
        let low_on_space = self.sst_file_manager.set_free_space(free, reserve);
        if low_on_space == self.low_on_space.swap(low_on_space, Ordering::Relaxed) {
            return;
        }
        let percent = if low_on_space { u32::MAX } else { SIZE_AMPLIFICATION_PERCENT };
        let options = format!("{{max_size_amplification_percent={percent};}}");
        if let Err(e) =
            self.db.set_options_cf(self.cf_handle(Family::Log), &[("compaction_options_universal", &options)])
        {
            tracing::warn!("tables of the log go on being merged all at once: {e}");
        }
    }

    pub fn latest_seq(&self) -> u64 {
        self.db.latest_sequence_number()
    }

    /// Merges no more tables of the families whose damage this error names, and returns them; all, when it names none. RocksDB
    /// would begin the same compaction again every second. Writes do not wait for it then.
    pub fn disable_corrupt_compactions(&self, error: &str) -> Result<Vec<Family>, rocksdb::Error> {
        let files = self.db.live_files()?;
        let is_affected = |family: &Family| {
            let cf_files = files.iter().filter(|file| file.column_family_name == family.name());
            let in_sst_file = cf_files.into_iter().any(|file| error.contains(file.name.trim_start_matches('/')));
            // Errors of blob files name none.
            in_sst_file || (*family == Family::Log && error.to_lowercase().contains("blob"))
        };
        let mut affected: Vec<Family> = Family::ALL.into_iter().filter(is_affected).collect();
        if affected.is_empty() {
            affected.extend(Family::ALL);
        }
        for family in &affected {
            self.db.set_options_cf(self.cf_handle(*family), &[("disable_auto_compactions", "true")])?;
        }
        Ok(affected)
    }

    pub fn gauges(&self) -> RocksGauges {
        // A property that is not there reads as 0: these numbers are for people.
        RocksGauges {
            block_cache_bytes: self.property(Family::Log, "rocksdb.block-cache-usage"),
            memtable_bytes: self.sum_property("rocksdb.cur-size-all-mem-tables"),
            live_bytes: self.sum_property("rocksdb.live-sst-files-size")
                + self.sum_property("rocksdb.live-blob-file-size"),
            writes_stopped: self.property(Family::Log, "rocksdb.is-write-stopped"),
            compacting_bytes: self.compactions.input_bytes(),
        }
    }

    pub(crate) fn property(&self, family: Family, name: &str) -> u64 {
        self.db.property_int_value_cf(self.cf_handle(family), name).ok().flatten().unwrap_or(0)
    }

    fn sum_property(&self, name: &str) -> u64 {
        Family::ALL.into_iter().map(|family| self.property(family, name)).sum()
    }
}

/// Lets the reactors go before flushes, but not as far as compaction: a flush takes the processor for a fifth of a second,
/// which every message behind it would feel, yet it has to end before the other memtables are full. RocksDB itself only knows
/// the lowest priority, so this looks its threads up by name.
fn lower_flush_priority() {
    // A tenth of a processor that it shares with a busy reactor; flushing what that one takes in needs a sixteenth.
    const NICE: i32 = 10;
    let Ok(tasks) = fs::read_dir("/proc/self/task") else { return };
    for task in tasks.flatten() {
        let is_flush_thread =
            fs::read_to_string(task.path().join("comm")).is_ok_and(|name| name.trim() == "rocksdb:high");
        let pid = task.file_name().to_str().and_then(|id| id.parse().ok()).and_then(Pid::from_raw);
        if is_flush_thread && pid.is_some() {
            // It is only about speed: a kernel that refuses changes nothing else.
            let _ = setpriority_process(pid, NICE);
        }
    }
}

fn db_options(options: &StorageOptions) -> Result<Options, rocksdb::Error> {
    let mut env = Env::new()?;
    // Compaction must not take the processor from the reactors. Flushes: see `lower_flush_priority`.
    env.lower_thread_pool_cpu_priority();
    let mut o = Options::default();
    o.set_env(&env);
    o.create_if_missing(true);
    o.create_missing_column_families(true);
    // A record in the middle of the WAL that cannot be read refuses the start. RocksDB's default would end the replay there
    // and drop what was acknowledged behind it.
    o.set_wal_recovery_mode(DBRecoveryMode::TolerateCorruptedTailRecords);
    // A missing or short older WAL file is noticed.
    o.set_track_and_verify_wals_in_manifest(true);
    o.set_max_total_wal_size(options.wal_bytes);
    o.set_db_write_buffer_size(options.write_buffer_bytes);
    // There is one writer.
    o.set_allow_concurrent_memtable_write(false);
    o.set_max_background_jobs(i32::from(options.background_jobs.max(2)));
    // Tables reach the disk while they are written, not all at their end, where the WAL's sync would wait for them.
    o.set_bytes_per_sync(MIB as u64);
    o.set_avoid_unnecessary_blocking_io(true);
    let files = options.open_files.min(file_limit().soft / 4).max(64);
    o.set_max_open_files(i32::try_from(files).unwrap_or(i32::MAX));
    o.set_max_log_file_size(4 * MIB);
    o.set_keep_log_file_num(4);
    o.set_stats_dump_period_sec(0);
    o.set_stats_persist_period_sec(0);
    Ok(o)
}

fn cf_descriptors(cache: &Cache) -> impl Iterator<Item = ColumnFamilyDescriptor> {
    Family::ALL.into_iter().map(|family| ColumnFamilyDescriptor::new(family.name(), cf_options(family, cache)))
}

const fn write_buffer_size(family: Family) -> usize {
    match family {
        Family::Log => 64 * MIB,
        Family::Index | Family::Meta | Family::Raft => 32 * MIB,
        Family::EpochMarkers | Family::Outbox => 8 * MIB,
    }
}

/// Rows that begin alike mostly come in order: the messages of a channel (slot and channel number), the message ids of a slot (slot and
/// table). So a memtable looks for the place of the next one behind the last, not from the top.
fn with_insert_hints(family: Family) -> Options {
    let prefix = match family {
        Family::Log => 10,
        Family::Index => 3,
        _ => return Options::default(),
    };
    // The crate has no setter for it.
    let hints = format!("memtable_insert_with_hint_prefix_extractor=rocksdb.CappedPrefix.{prefix}");
    Options::default().get_options_from_string(hints).expect("the pinned RocksDB knows this option")
}

/// In 8 parts, not the usual 64. The filter of one table has 2 MiB; one that does not fit into its part beside what is pinned there
/// is read from the file again for every key.
fn block_cache(bytes: usize) -> Cache {
    let mut options = LruCacheOptions::default();
    options.set_capacity(bytes);
    options.set_num_shard_bits(3);
    Cache::new_lru_cache_opts(&options)
}

pub(crate) fn cf_options(family: Family, cache: &Cache) -> Options {
    let mut table_options = BlockBasedOptions::default();
    table_options.set_block_cache(cache);
    table_options.set_cache_index_and_filter_blocks(true);
    table_options.set_cache_index_and_filter_blocks_with_high_priority(true);
    table_options.set_pin_l0_filter_and_index_blocks_in_cache(true);
    // Whole keys. Most questions to `index` (dedup) and many to `meta` and `raft` are about keys that do not exist.
    if matches!(family, Family::Meta | Family::Index | Family::Raft | Family::Log) {
        table_options.set_bloom_filter(10.0, false);
    }
    let mut o = with_insert_hints(family);
    o.set_compression_type(DBCompressionType::Lz4);
    o.set_write_buffer_size(write_buffer_size(family));
    let memtables_per_flush = if matches!(family, Family::Log | Family::Index) { MEMTABLES_PER_FLUSH } else { 1 };
    o.set_min_write_buffer_number_to_merge(memtables_per_flush);
    // With the default of 2, writes stop while one buffer is full and the other is being flushed. The sum is bounded by
    // `write_buffer_bytes`.
    o.set_max_write_buffer_number(4 * memtables_per_flush);
    // Writes do not wait for a merge that has no room on the disk.
    o.set_level_zero_slowdown_writes_trigger(i32::MAX);
    o.set_level_zero_stop_writes_trigger(i32::MAX);
    if family == Family::Log {
        // Written once in order, read little, deleted in ranges: universal compaction copies it least.
        o.set_compaction_style(DBCompactionStyle::Universal);
        let mut universal = UniversalCompactOptions::default();
        universal.set_max_size_amplification_percent(SIZE_AMPLIFICATION_PERCENT as i32);
        o.set_universal_compaction_options(&universal);
        // By default all tables are merged once a month, whatever there is room for.
        o.set_ttl(0);
        o.set_periodic_compaction_seconds(0);
        o.set_enable_blob_files(true);
        o.set_min_blob_size(BLOB_BYTES_MIN);
        o.set_blob_compression_type(DBCompressionType::Lz4);
        o.set_enable_blob_gc(true);
    }
    o.set_block_based_table_factory(&table_options);
    o
}
