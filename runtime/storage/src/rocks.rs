//! The RocksDB wrapper: database options, batch writes, WAL syncs and compaction controls.

use crate::compaction_options::CompactionControl;
use crate::compactions::RunningCompactions;
use crate::corruption::classify_error;
use crate::family_options::{Filters, cf_descriptors, flush_unit_bytes};
use crate::file_checksums;
use crate::listener::{self, OnCompactionError};
use crate::options::StorageOptions;
use crate::queue::ROUND_BYTES_MAX;
use crate::rate_limiter::limit_compaction_reads;
use crate::reserve;
use crate::self_check::{file_limit, free_space};
use crate::sst_file_manager::SstFileManager;
use rocksdb::{ColumnFamily, DB, DBRecoveryMode, Options, Snapshot};
use std::path::Path;
use std::sync::{Arc, Mutex};
use wukong_api::error::StoreFault;
use wukong_api::store::{Family, HeldSnapshots, Load, Write, WriteBatch};
use wukong_util::sync::lock;

const MIB: usize = 1 << 20;

self_cell::self_cell!(
    /// A RocksDB snapshot that outlives one load.
    pub struct HeldSnapshot {
        owner: Arc<DB>,
        #[covariant]
        dependent: Snapshot,
    }
);

/// An open RocksDB database with all column families.
pub struct Rocks {
    db: Arc<DB>,
    snapshots: Mutex<HeldSnapshots<HeldSnapshot>>,
    pub(crate) sst_file_manager: SstFileManager,
    pub(crate) compactions: Arc<RunningCompactions>,
    pub(crate) control: Mutex<CompactionControl>,
    /// The size of the SST and blob files that a compaction writes.
    pub(crate) file_bytes: u64,
}

/// Current values of RocksDB properties, exported as metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RocksGauges {
    /// Memory used by the block cache (`rocksdb.block-cache-usage`).
    pub block_cache_bytes: u64,
    /// Memory used by the active and unflushed memtables of all column families.
    pub memtable_bytes: u64,
    /// Total size of the live SST and blob files.
    pub live_bytes: u64,
    /// 1 if RocksDB has stopped writes because background work is behind (`rocksdb.is-write-stopped`), otherwise 0.
    pub writes_stopped: u64,
    /// Total size of the input files of running compactions.
    pub compacting_bytes: u64,
    /// Number of SST files in level 0, in all column families.
    pub level0_files: u64,
}

/// The size of a written RocksDB batch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WriteStats {
    /// The number of puts, deletes and range deletes.
    pub rows: u64,
    pub bytes: u64,
}

/// Calls `open`, and again without filters if it finds corruption. A filter holds no data, so it must not prevent a
/// start.
fn open_with_fallback(
    filters: Filters,
    open: impl Fn(Filters) -> Result<DB, rocksdb::Error>,
) -> Result<DB, rocksdb::Error> {
    match open(filters) {
        Err(error) if filters == Filters::On && classify_error(&error) == StoreFault::Corrupt => {
            let db = open(Filters::Off)?;
            tracing::warn!(%error, "Bloom filters are off because one is corrupt; restore its file and restart");
            Ok(db)
        }
        result => result,
    }
}

impl Rocks {
    pub fn open(path: &Path, options: &StorageOptions, on_error: OnCompactionError) -> Result<Self, rocksdb::Error> {
        let mut db = db_options(options)?;
        limit_compaction_reads(&mut db, options.compaction_rate);
        file_checksums::enable(&mut db);
        let compactions = Arc::<RunningCompactions>::default();
        listener::add_event_listener(&mut db, on_error, Arc::clone(&compactions));
        let sst_file_manager = SstFileManager::new(&mut db);
        // Set the space limit first, because compactions can start as soon as the database is open.
        let space = free_space(path);
        if let Ok(space) = &space {
            sst_file_manager.set_free_space(space.available, options.reserve_bytes);
        }
        let db = open_with_fallback(Filters::On, |filters| {
            DB::open_cf_descriptors(&db, path, cf_descriptors(options, filters))
        })?;
        crate::priority::lower_background_threads();
        let rocks = Self {
            db: Arc::new(db),
            snapshots: Mutex::default(),
            sst_file_manager,
            compactions,
            control: Mutex::default(),
            file_bytes: reserve::file_bytes(options.reserve_bytes),
        };
        for family in [Family::Log, Family::Index] {
            // Shrink the memtables only after the database is open. Otherwise WAL recovery would flush many small SST
            // files.
            let size = flush_unit_bytes(family).to_string();
            rocks.db.set_options_cf(rocks.cf_handle(family), &[("write_buffer_size", &size)])?;
        }
        if let Ok(space) = space {
            rocks.update_free_space(space.available, options.reserve_bytes);
        }
        Ok(rocks)
    }

    /// Opens a database without modifying its directory. If `wal_dir` is given, the WAL is read from there.
    pub fn open_read_only(
        path: &Path,
        options: &StorageOptions,
        wal_dir: Option<&Path>,
        filters: Filters,
    ) -> Result<Self, rocksdb::Error> {
        let mut db = db_options(options)?;
        if let Some(wal_dir) = wal_dir {
            db.set_wal_dir(wal_dir);
        }
        db.create_if_missing(false);
        db.create_missing_column_families(false);
        let sst_file_manager = SstFileManager::new(&mut db);
        let db = open_with_fallback(filters, |filters| {
            DB::open_cf_descriptors_read_only(&db, path, cf_descriptors(options, filters), false)
        })?;
        Ok(Self {
            db: Arc::new(db),
            snapshots: Mutex::default(),
            sst_file_manager,
            compactions: Arc::default(),
            control: Mutex::default(),
            file_bytes: reserve::file_bytes(options.reserve_bytes),
        })
    }

    /// Performs the snapshot operation of `load`. Returns the snapshot to read, or `None` for the current rows.
    pub fn select_snapshot(&self, load: &Load) -> Result<Option<Arc<HeldSnapshot>>, StoreFault> {
        lock(&self.snapshots).select(load, |_| Ok(HeldSnapshot::new(Arc::clone(&self.db), |db| db.snapshot())))
    }

    pub fn db(&self) -> &DB {
        &self.db
    }

    pub fn cf_handle(&self, family: Family) -> &ColumnFamily {
        self.db.cf_handle(family.name()).expect("all column families are opened with the database")
    }

    /// Calls `visit` with each key and value in `[from, to)` until it returns `false`. Returns `true` if the scan
    /// reached the end of the range.
    pub fn scan(
        &self,
        family: Family,
        mut options: rocksdb::ReadOptions,
        (from, to): (&[u8], &[u8]),
        reverse: bool,
        mut visit: impl FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<bool, rocksdb::Error> {
        if from >= to {
            return Ok(true);
        }
        options.set_iterate_range(from..to);
        let mut rows = self.db.raw_iterator_cf_opt(self.cf_handle(family), options);
        if reverse {
            rows.seek_to_last()
        } else {
            rows.seek_to_first()
        }
        while let Some((key, value)) = rows.item() {
            if !visit(key, value) {
                return Ok(false);
            }
            if reverse { rows.prev() } else { rows.next() }
        }
        rows.status().map(|()| true)
    }

    /// Writes `batches` in order as one atomic RocksDB batch, to the WAL and the memtables. Does not sync.
    ///
    /// `sync_marker` is a sequence number that is synced. It is required if earlier batches may be unsynced (see
    /// `wal.rs`).
    pub fn write<'a>(
        &self,
        batches: impl Iterator<Item = &'a WriteBatch> + Clone,
        sync_marker: Option<u64>,
    ) -> Result<WriteStats, rocksdb::Error> {
        // Estimate the size for preallocation, with 64 bytes per batch for RocksDB's encoding overhead.
        let size: usize = batches.clone().map(|b| b.bytes() + 64).sum();
        let mut combined = rocksdb::WriteBatch::with_capacity_bytes(size);
        if let Some(synced_seq) = sync_marker {
            combined.put_log_data(synced_seq.to_le_bytes());
        }
        let families = Family::ALL.map(|family| self.cf_handle(family));
        // Inserts are faster if they stay in one memtable. The order of writes matters only within a column family.
        let writes = batches.flat_map(WriteBatch::iter);
        let writes_to = |family: Family| writes.clone().filter(move |write| write.family() == family);
        for write in Family::ALL.into_iter().flat_map(writes_to) {
            match write {
                Write::Put { family, key, value } => combined.put_cf(families[family as usize], key, value),
                Write::Delete { family, key } => combined.delete_cf(families[family as usize], key),
                // Skip empty ranges. RocksDB rejects an inverted range only after it has written it to the WAL.
                Write::DeleteRange { from, to, .. } if from >= to => {}
                Write::DeleteRange { family, from, to } => {
                    combined.delete_range_cf(families[family as usize], from, to);
                    // Range deletions do not count toward the size limit of a compaction's output file. A redundant
                    // deletion of one key does, so that `compaction_steps.rs` can split a long series of them.
                    let inner_key = [from, &[0]].concat();
                    if matches!(family, Family::Log | Family::Index) && inner_key.as_slice() < to {
                        combined.delete_cf(families[family as usize], inner_key);
                    }
                }
            }
        }
        let written = WriteStats { rows: combined.len() as u64, bytes: combined.size_in_bytes() as u64 };
        if written.rows > 0 {
            self.db.write(combined)?;
        }
        Ok(written)
    }

    /// Syncs the WAL, which makes all previous writes durable. Costs one `fdatasync`, or two just after a switch to a
    /// new WAL file.
    pub fn sync(&self) -> Result<(), rocksdb::Error> {
        self.db.flush_wal(true)
    }

    /// Limits compactions so that at least `reserve` of the `free` bytes on the disk stay unused. Returns an upper
    /// bound for the number of bytes that the running compactions still have to write.
    ///
    /// Measuring the progress of compactions needs a directory listing. If there is plenty of free space, this function
    /// skips the measurement and returns their total input size.
    pub fn update_free_space(&self, free: u64, reserve: u64) -> u64 {
        let result = self.control_compactions(|control| {
            control.free = free;
            control.reserve = reserve;
        });
        if let Err(error) = result {
            tracing::warn!(%error, free, "failed to adjust compaction options to the free disk space");
        }
        let input_bytes = self.compactions.input_bytes();
        if input_bytes == 0 || free > input_bytes + 2 * reserve {
            return input_bytes;
        }
        let live = ["rocksdb.total-sst-files-size", "rocksdb.total-blob-file-size"].map(|name| self.sum_property(name));
        self.compactions.remaining_bytes(self.db.path(), live.iter().sum())
    }

    /// Returns the RocksDB sequence number of the most recent write.
    pub fn latest_seq(&self) -> u64 {
        self.db.latest_sequence_number()
    }

    /// Disables automatic compaction for each column family that owns a file named in `error`. If no column family can
    /// be identified, disables it for all of them. Returns the affected column families.
    ///
    /// RocksDB would otherwise retry the failing compaction every second. Writes do not stall while compaction is
    /// disabled.
    pub fn disable_corrupt_compactions(&self, error: &str) -> Result<Vec<Family>, rocksdb::Error> {
        let files = self.db.live_files()?;
        let is_affected = |family: &Family| {
            let cf_files = files.iter().filter(|file| file.column_family_name == family.name());
            let in_sst_file = cf_files.into_iter().any(|file| error.contains(file.name.trim_start_matches('/')));
            // Blob file errors do not include a file name, but only `log` uses blob files.
            in_sst_file || (*family == Family::Log && error.to_lowercase().contains("blob"))
        };
        let mut affected: Vec<Family> = Family::ALL.into_iter().filter(is_affected).collect();
        if affected.is_empty() {
            affected.extend(Family::ALL);
        }
        self.control_compactions(|control| {
            control.corrupt.retain(|family| !affected.contains(family));
            control.corrupt.extend(&affected);
        })?;
        Ok(affected)
    }

    pub fn gauges(&self) -> RocksGauges {
        // An unavailable property reads as 0, which is acceptable for monitoring.
        RocksGauges {
            block_cache_bytes: self.property(Family::Log, "rocksdb.block-cache-usage"),
            memtable_bytes: self.sum_property("rocksdb.cur-size-all-mem-tables"),
            live_bytes: self.sum_property("rocksdb.live-sst-files-size")
                + self.sum_property("rocksdb.live-blob-file-size"),
            writes_stopped: self.property(Family::Log, "rocksdb.is-write-stopped"),
            compacting_bytes: self.compactions.input_bytes(),
            level0_files: self.sum_property("rocksdb.num-files-at-level0"),
        }
    }

    pub(crate) fn property(&self, family: Family, name: &str) -> u64 {
        self.db.property_int_value_cf(self.cf_handle(family), name).ok().flatten().unwrap_or(0)
    }

    fn sum_property(&self, name: &str) -> u64 {
        Family::ALL.into_iter().map(|family| self.property(family, name)).sum()
    }
}

fn db_options(options: &StorageOptions) -> Result<Options, rocksdb::Error> {
    // RocksDB limits a write group to an eighth of this size beyond its first batch, and only the batches of one
    // group are inserted in parallel. The `rocksdb` crate has no setter for this option.
    let group_size = format!("max_write_batch_group_size_bytes={}", 8 * ROUND_BYTES_MAX);
    // With two queues, a sync cannot start in the middle of an append. The manifest could otherwise record a synced
    // size within a record, and RocksDB would reject the file once that torn record is truncated.
    let queues = format!("two_write_queues={}", options.writer_threads > 0);
    let mut o = Options::default().get_options_from_string(format!("{group_size};{queues}"))?;
    o.create_if_missing(true);
    o.create_missing_column_families(true);
    // Fail to open if a record in the middle of the WAL is corrupt. RocksDB's default mode would stop the replay there
    // and drop the acknowledged writes after it.
    o.set_wal_recovery_mode(DBRecoveryMode::TolerateCorruptedTailRecords);
    // Detect older WAL files that are missing or truncated.
    o.set_track_and_verify_wals_in_manifest(true);
    o.set_max_total_wal_size(options.wal_bytes);
    o.set_db_write_buffer_size(options.write_buffer_bytes);
    o.set_allow_concurrent_memtable_write(options.writer_threads > 0);
    // A writer thread waits for a whole batch of another one, which takes too long for spinning.
    o.set_enable_write_thread_adaptive_yield(false);
    o.set_max_background_jobs(i32::from(options.background_jobs.max(2)));
    // Sync SST files incrementally. One large sync at the end of a file would delay WAL syncs.
    o.set_bytes_per_sync(MIB as u64);
    o.set_avoid_unnecessary_blocking_io(true);
    let files = options.open_files.min(file_limit() / 4).max(64);
    o.set_max_open_files(i32::try_from(files).unwrap_or(i32::MAX));
    o.set_max_log_file_size(4 * MIB);
    o.set_keep_log_file_num(4);
    o.set_stats_dump_period_sec(0);
    o.set_stats_persist_period_sec(0);
    Ok(o)
}
