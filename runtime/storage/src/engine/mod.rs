//! [`Storage`] and its storage thread, which group-commits the writes of all shards.
//!
//! A *persist* is a write request of a shard, and a *load* is a read request. The shard receives the result of each as
//! a *completion*. A *lazy* persist may be delayed so that it shares a sync with other writes. A load is *blocked*
//! while it waits for earlier persists of its shard to be written.
//!
//! In each round, the storage thread combines the queued persists into one RocksDB write batch, writes it, syncs the
//! WAL once, and delivers the completions. New persists queue up for the next round in the meantime.
//!
//! Every batch is synced before the next one is written, so the WAL never has more than one unsynced batch. After a
//! crash, only the last batch can be missing or torn. The startup check in `wal.rs` relies on this. To keep this
//! guarantee, lazy persists wait in the write queue instead of being written to the WAL without a sync.
//!
//! A large round of several shards is written by several threads, with the same guarantee (see `writers.rs`).

pub(crate) mod compact;
pub(crate) mod readers;
mod scrub;
pub(crate) mod shard;
mod writers;

use crate::OpenError;
use crate::bulk::DbSnapshot;
use crate::corruption::{CorruptionReporter, OnCorruption, classify_error, classify_error_text};
use crate::dir::DataDir;
use crate::family_options::Filters;
use crate::listener::OnCompactionError;
use crate::options::StorageOptions;
use crate::precheck::{self, to_open_error};
use crate::queue::{BlockedLoad, Persist, WriteQueue};
use crate::rocks::{Rocks, RocksGauges};
use crate::space::{OnLowSpace, SpaceMonitor};
use crate::stats::Stats;
use crate::synced_seq::{self, SyncedSeqFile};
use compact::Compactor;
use readers::{ReadJob, ReadQueue};
use scrub::Scrubber;
use shard::ShardStore;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};
use writers::WriterPool;
use wukong_api::Completion;
use wukong_api::error::StoreFault;
use wukong_api::ids::{OpId, ShardId};
use wukong_util::sync::lock;

/// The total duration of parallel rounds after which the storage thread writes one round by itself. Only such a round
/// measures the duration of a sync.
pub(crate) const PARALLEL_TIME_MAX: Duration = Duration::from_millis(500);

/// A callback that delivers a batch of completions to a shard.
///
/// The storage thread calls it once per round for each shard that has completions. Reader threads call it once per
/// load. It must not block.
pub type CompletionSink = Box<dyn Fn(ShardId, Vec<(OpId, Completion)>) + Send + Sync>;

/// State shared by the storage thread, the reader threads, the background threads and the shards.
///
/// `rocks` must be declared before `dir`, so that the database is closed before the directory lock is released.
pub(crate) struct Shared {
    pub rocks: Rocks,
    pub dir: DataDir,
    pub options: StorageOptions,
    pub sink: CompletionSink,
    pub stats: Stats,
    pub write_queue: WriteQueue,
    pub read_queue: Arc<ReadQueue>,
    pub corruption: CorruptionReporter,
    /// Held during each write. A backup also holds this lock to pause writes.
    write_lock: Mutex<()>,
    /// The number of persists written to the database (but not necessarily synced), indexed by shard.
    pub written_persists: Box<[AtomicU64]>,
}

impl Shared {
    /// Returns whether the first `count` persists of `shard` have been written to the database.
    pub fn has_written(&self, shard: ShardId, count: u64) -> bool {
        // Pairs with the `Release` increment that the storage thread does after each write.
        self.written_persists[usize::from(shard.0)].load(Ordering::Acquire) >= count
    }
}

/// The storage engine of a node: the open database and the threads that write, read and compact it.
pub struct Storage {
    shared: Arc<Shared>,
    writer: Option<JoinHandle<Result<(), StoreFault>>>,
    readers: Vec<JoinHandle<()>>,
    space_monitor: Option<SpaceMonitor>,
    compactor: Option<Compactor>,
    scrubber: Option<Scrubber>,
}

impl AsRef<DataDir> for Storage {
    fn as_ref(&self) -> &DataDir {
        self.dir()
    }
}

impl Storage {
    /// Checks and opens the database, and starts the storage threads. Also returns one [`ShardStore`] per shard, in
    /// shard order.
    ///
    /// # Errors
    /// Fails if the data is corrupt, the database cannot be opened, or a thread cannot be spawned.
    pub fn start(
        dir: DataDir,
        shards: u8,
        options: StorageOptions,
        sink: CompletionSink,
    ) -> Result<(Self, Vec<ShardStore>), OpenError> {
        let read_queue = Arc::<ReadQueue>::default();
        let (rocks, synced_seq_file) = open(&dir, &options, &read_queue)?;
        let shared = Arc::new(Shared {
            rocks,
            corruption: CorruptionReporter::new(dir.path().to_path_buf()),
            dir,
            sink,
            stats: Stats::default(),
            write_queue: WriteQueue::new(options.queue_ops_max, options.queue_bytes_max),
            read_queue,
            write_lock: Mutex::default(),
            written_persists: (0..shards).map(|_| AtomicU64::new(0)).collect(),
            options,
        });
        let stores = (0..shards).map(|n| ShardStore::new(Arc::clone(&shared), ShardId(n))).collect();
        let mut storage = Self {
            shared: Arc::clone(&shared),
            writer: None,
            readers: Vec::new(),
            space_monitor: None,
            compactor: None,
            scrubber: None,
        };
        let spawn_error = || OpenError::io("start the storage threads");
        for n in 0..shared.options.reader_threads.max(1) {
            let shared = Arc::clone(&shared);
            let reader = thread::Builder::new().name(format!("reader-{n}")).spawn(move || readers::run(&shared));
            storage.readers.push(reader.map_err(spawn_error())?);
        }
        storage.compactor = Some(Compactor::start(Arc::clone(&shared)).map_err(spawn_error())?);
        let pool = WriterPool::start(&shared).map_err(spawn_error())?;
        let sync_time = Duration::ZERO;
        let parallel_time = Duration::ZERO;
        let mut writer = Writer { shared, pool, synced_seq_file, sync_time, parallel_time, first_fault: None };
        let writer = thread::Builder::new().name("storage".to_owned()).spawn(move || writer.run());
        storage.writer = Some(writer.map_err(spawn_error())?);
        Ok((storage, stores))
    }

    /// Starts monitoring free disk space, and calls `on_low_space` whenever space becomes low or recovers.
    ///
    /// If space is already low, the first call happens before this method returns.
    ///
    /// # Errors
    /// Fails if the monitor thread cannot be spawned.
    pub fn watch_space(&mut self, on_low_space: OnLowSpace) -> io::Result<()> {
        let options = &self.shared.options;
        let free_space_override = options.faults.free_space.clone();
        let dir = self.shared.dir.path().to_path_buf();
        let reserve = options.reserve_bytes;
        let shared = Arc::downgrade(&self.shared);
        let on_measure = Box::new(move |free| {
            shared.upgrade().map_or((0, 0), |shared| {
                (shared.rocks.update_free_space(free, reserve), shared.rocks.compactions.step_bytes())
            })
        });
        self.space_monitor = Some(SpaceMonitor::start(dir, reserve, free_space_override, on_low_space, on_measure)?);
        Ok(())
    }

    /// Starts the scrub, the background check of all files, unless its rate is 0. Calls `on_corruption` whenever the
    /// scrub or a compaction finds corruption. Must be called at most once.
    ///
    /// # Errors
    /// Fails if the scrub thread cannot be spawned.
    pub fn start_scrub(&mut self, on_corruption: OnCorruption) -> io::Result<()> {
        self.shared.corruption.watch(on_corruption);
        if self.shared.options.scrub_rate > 0 {
            self.scrubber = Some(Scrubber::start(Arc::clone(&self.shared))?);
        }
        Ok(())
    }

    /// Returns whether disk space is low, and the free space in bytes. Returns `(false, 0)` before
    /// [`Self::watch_space`] is called.
    #[must_use]
    pub fn space_status(&self) -> (bool, u64) {
        self.space_monitor.as_ref().map_or((false, 0), |monitor| (monitor.is_low(), monitor.available()))
    }

    /// Returns the feature level of the data.
    ///
    /// # Errors
    /// Fails if the level is above `supported`, or after an I/O error.
    pub fn check_level(&self, supported: u16) -> Result<u16, OpenError> {
        crate::level::check(&self.shared.rocks, self.shared.dir.path(), supported)
    }

    /// Returns the data directory, which stays locked while the database is open.
    #[must_use]
    pub fn dir(&self) -> &DataDir {
        &self.shared.dir
    }

    /// Returns the warnings for the `/readyz` response, as pairs of a JSON key and a message with the cause and the
    /// remedy.
    #[must_use]
    pub fn health_warnings(&self) -> Vec<(&'static str, String)> {
        let mut health_warnings = Vec::new();
        let (low, free) = self.space_status();
        if low {
            let free = free >> 20;
            let reserve = self.shared.options.reserve_bytes >> 20;
            let text = format!(
                "disk space is low, so new messages and changes are rejected: {free} MiB are free on the data \
                 directory's disk, and the reserve is {reserve} MiB. Free some space or enlarge the disk; no restart \
                 is needed."
            );
            health_warnings.push(("refusing", text));
        }
        if self.corruption_errors() > 0 {
            let text = "some data on disk is corrupt. Requests that need this data are rejected; all others are \
                served. See the server log for the affected files and the remedy.";
            health_warnings.push(("data_corrupt", text.to_owned()));
        }
        health_warnings
    }

    /// Takes a snapshot of the database and pauses all writes until the returned guard is dropped.
    pub fn pause_writes_and_snapshot(&self) -> (DbSnapshot<'_>, MutexGuard<'_, ()>) {
        let write_guard = lock(&self.shared.write_lock);
        (DbSnapshot::new(&self.shared.rocks), write_guard)
    }

    /// Calls `read` with a view of the database on the current thread, bypassing the shards.
    ///
    /// The view is not a snapshot: each read sees the latest written data. Persists that are still queued are not
    /// visible.
    pub fn inspect<T>(&self, read: impl FnOnce(&dyn wukong_api::store::Snapshot) -> T) -> T {
        read(&crate::view::latest_view(&self.shared.rocks, &self.shared.corruption))
    }

    /// Returns how often a read, a compaction or the scrub has detected corruption since the storage started.
    #[must_use]
    pub fn corruption_errors(&self) -> u64 {
        self.shared.corruption.errors.get()
    }

    /// Returns the counters and latency histograms of the storage threads.
    #[must_use]
    pub fn stats(&self) -> &Stats {
        &self.shared.stats
    }

    /// Queries RocksDB for its current memory and disk usage.
    #[must_use]
    pub fn gauges(&self) -> RocksGauges {
        self.shared.rocks.gauges()
    }

    #[cfg(test)]
    pub(crate) fn rocks(&self) -> &Rocks {
        &self.shared.rocks
    }

    /// Requests a full compaction, which reclaims the disk space of deleted rows.
    ///
    /// The returned receiver yields the result. It is closed without a result if too many requests are queued.
    #[must_use]
    pub fn compact(&self) -> tokio::sync::oneshot::Receiver<compact::CompactionResult> {
        let (caller, result_rx) = tokio::sync::oneshot::channel();
        if let Some(compactor) = &self.compactor {
            compactor.request(caller);
        }
        result_rx
    }

    /// Completes all pending operations and stops the threads.
    ///
    /// The database is closed and the directory is unlocked once the last [`ShardStore`] is also dropped.
    ///
    /// # Errors
    /// Returns the first fault if any write or sync failed while the storage was running.
    pub fn close(mut self) -> Result<(), StoreFault> {
        self.shutdown()
    }

    fn shutdown(&mut self) -> Result<(), StoreFault> {
        self.shared.write_queue.stop();
        // The join cannot fail, because a panic in the storage thread aborts the process.
        let outcome = self.writer.take().map_or(Ok(()), |w| w.join().unwrap_or(Err(StoreFault::Io)));
        if let Some(scrubber) = self.scrubber.take() {
            scrubber.shutdown();
        }
        if let Some(compactor) = self.compactor.take() {
            compactor.shutdown(&self.shared.rocks);
        }
        self.shared.read_queue.close();
        for reader in self.readers.drain(..) {
            let _ = reader.join();
        }
        outcome
    }
}

impl Drop for Storage {
    fn drop(&mut self) {
        let _ = self.shutdown();
    }
}

/// Checks for data loss, truncates a torn WAL tail, and opens the database for writing.
fn open(
    dir: &DataDir,
    options: &StorageOptions,
    read_queue: &Arc<ReadQueue>,
) -> Result<(Rocks, SyncedSeqFile), OpenError> {
    let db = dir.db_path();
    let precheck = precheck::check_before_open(&db, &dir.synced_seq_path())?;
    let synced_seq = precheck.synced_seq.unwrap_or(0);
    if synced_seq > 0 && db.exists() && precheck.wal.last_seq.is_none_or(|last| last < synced_seq) {
        // The WAL does not reach the last synced sequence number. This does not prove data loss, because the writes may
        // have been flushed to SST files. Open the database read-only to check, since a read-write open would modify
        // the files.
        synced_seq::check_no_data_loss(
            &db,
            &dir.synced_seq_path(),
            synced_seq,
            precheck::open_read_only(&db, precheck.wal.torn.as_ref(), dir.path(), Filters::On)?.latest_seq(),
        )?;
    }
    if let Some(torn) = &precheck.wal.torn {
        torn.truncate()?;
    }
    let synced_seq_file = SyncedSeqFile::open(&dir.synced_seq_path())?;
    // RocksDB syncs the contents of its directory, but not the directory's entry in its parent.
    std::fs::create_dir_all(&db)
        .and_then(|()| crate::file::sync_dir(dir.path()))
        .map_err(OpenError::io(format!("create and sync {}", db.display())))?;
    let rocks = Rocks::open(&db, options, compaction_error_handler(read_queue)).map_err(|e| to_open_error(&db, &e))?;
    let latest = rocks.latest_seq();
    synced_seq::check_no_data_loss(&db, &dir.synced_seq_path(), synced_seq_file.seq(), latest)?;
    if precheck.synced_seq.is_none() && latest > 0 {
        tracing::warn!(
            path = %dir.synced_seq_path().display(),
            latest_seq = latest,
            "synced sequence number file was missing; any earlier loss of acknowledged writes cannot be detected"
        );
    }
    let truncated_bytes = precheck.wal.torn.map_or(0, |torn| torn.bytes);
    tracing::info!(
        path = %db.display(),
        latest_seq = latest,
        synced_seq = synced_seq_file.seq(),
        wal_files = precheck.wal.files,
        wal_bytes = precheck.wal.bytes,
        wal_truncated_bytes = truncated_bytes,
        "the database is open"
    );
    Ok((rocks, synced_seq_file))
}

/// Returns the handler for compaction errors. The handler returns `true` if writes may continue.
///
/// A compaction only rewrites existing SST files, so no data is lost if it fails on corruption or on a resource limit.
fn compaction_error_handler(read_queue: &Arc<ReadQueue>) -> OnCompactionError {
    let read_queue = Arc::clone(read_queue);
    Box::new(move |error| match classify_error_text(error) {
        StoreFault::Corrupt => {
            read_queue.push_compaction_error(error);
            true
        }
        // RocksDB retries the compaction after one second.
        StoreFault::ResourceLimit => true,
        StoreFault::Io | StoreFault::Full => false,
    })
}

/// The state of the storage thread.
struct Writer {
    shared: Arc<Shared>,
    pool: WriterPool,
    synced_seq_file: SyncedSeqFile,
    /// The duration of the last sync of a round that was not parallel.
    sync_time: Duration,
    /// The total duration of the parallel rounds since `sync_time` was measured.
    parallel_time: Duration,
    /// The first write or sync failure. Nothing is written after it, because the state on disk is unknown.
    first_fault: Option<StoreFault>,
}

impl Writer {
    fn run(&mut self) -> Result<(), StoreFault> {
        let _guard = AbortOnPanic;
        crate::perf_context::disable();
        let shared = Arc::clone(&self.shared);
        loop {
            // After a failure, do not delay lazy persists, because they can only fail.
            let lazy_delay = if self.first_fault.is_some() { Duration::ZERO } else { shared.options.lazy_delay_max };
            let Some(mut round) = shared.write_queue.next_round(lazy_delay, &shared.stats) else {
                break;
            };
            let outcome = self.commit_round(&mut round);
            self.complete(round, outcome);
            self.release_loads();
            let result = self.synced_seq_file.sync_if_due();
            self.check_synced_seq_write(result);
        }
        let result = self.synced_seq_file.sync();
        self.check_synced_seq_write(result);
        self.first_fault.map_or(Ok(()), Err)
    }

    fn commit_round(&mut self, round: &mut [Persist]) -> Result<(), StoreFault> {
        if let Some(fault) = self.first_fault {
            return Err(fault);
        }
        let start = Instant::now();
        let sync_time = (self.parallel_time < PARALLEL_TIME_MAX).then_some(self.sync_time);
        let is_parallel = self.pool.should_write_in_parallel(&self.shared, round, sync_time);
        let wrote = self.write(round, is_parallel)?;
        // The rows are now readable, so blocked loads can run without waiting for the sync.
        self.release_loads();
        let outcome = if wrote { self.sync(is_parallel) } else { Ok(()) };
        if is_parallel {
            self.parallel_time += start.elapsed();
        }
        outcome
    }

    /// Writes the persists of one round as a single batch, or with the writer threads if `is_parallel`. Returns false
    /// if they contain no rows.
    fn write(&mut self, round: &mut [Persist], is_parallel: bool) -> Result<bool, StoreFault> {
        let start = Instant::now();
        let write_guard = lock(&self.shared.write_lock);
        let written = if is_parallel {
            self.pool.write_and_sync(&self.shared, round)
        } else {
            self.shared.rocks.write(round.iter().map(|p| &p.batch))
        };
        drop(write_guard);
        let written = match written {
            Ok(written) => written,
            Err(e) => return Err(self.fail("write to the database", e.as_ref(), classify_error(&e))),
        };
        for persist in &*round {
            self.shared.written_persists[usize::from(persist.shard.0)].fetch_add(1, Ordering::Release);
        }
        let stats = &self.shared.stats;
        stats.persists.add(round.len() as u64);
        if written.rows == 0 {
            return Ok(false);
        }
        stats.write.record(start.elapsed());
        stats.batches.add(1);
        stats.parallel_batches.add(is_parallel.into());
        stats.rows.add(written.rows);
        stats.bytes.add(written.bytes);
        Ok(true)
    }

    /// Syncs the WAL, unless it `is_synced` already, and records the synced sequence number. Applies any injected test
    /// faults first.
    fn sync(&mut self, is_synced: bool) -> Result<(), StoreFault> {
        let shared = Arc::clone(&self.shared);
        let faults = &shared.options.faults;
        let start = Instant::now();
        while faults.stall.as_ref().is_some_and(|file| file.exists()) {
            thread::sleep(Duration::from_millis(10));
        }
        if faults.fail_sync.as_ref().is_some_and(|file| file.exists()) {
            return Err(self.fail("sync", "injected sync failure", StoreFault::Io));
        }
        thread::sleep(faults.sync_delay);
        if faults.unsafe_no_sync {
            return Ok(());
        }
        if !is_synced {
            if let Err(e) = shared.rocks.sync() {
                // Never retry: the kernel may have dropped the dirty pages, so a second sync could succeed without
                // writing them.
                return Err(self.fail("sync", e.as_ref(), classify_error(&e)));
            }
            self.sync_time = start.elapsed();
            self.parallel_time = Duration::ZERO;
            shared.stats.sync.record(self.sync_time);
        }
        shared.stats.syncs.add(1);
        let result = self.synced_seq_file.record(shared.rocks.latest_seq());
        self.check_synced_seq_write(result);
        self.first_fault.map_or(Ok(()), Err)
    }

    /// Puts the storage into the failed state if an update of the synced sequence number file failed.
    fn check_synced_seq_write(&mut self, outcome: io::Result<()>) {
        if let Err(e) = outcome {
            let text = e.to_string();
            self.fail("write the synced sequence number file", &text, classify_error_text(&text));
        }
    }

    /// Logs a failure and puts the storage into the failed state. Returns the fault to report to the shards.
    fn fail(&mut self, operation: &'static str, error: &str, fault: StoreFault) -> StoreFault {
        // `Corrupt` is reserved for reads, so a write that fails on corruption is reported as `Io`. `Full` and
        // `ResourceLimit` are reported unchanged, because the operator can fix their cause.
        let fault = if fault == StoreFault::Corrupt { StoreFault::Io } else { fault };
        tracing::error!(
            operation,
            error,
            "storage failure; no more writes will be acknowledged and the node must shut down"
        );
        self.first_fault.get_or_insert(fault);
        self.shared.stats.failed.set(1);
        fault
    }

    /// Delivers `outcome` as the completion of every persist in `round`, with one call to the sink per shard.
    fn complete(&self, round: Vec<Persist>, outcome: Result<(), StoreFault>) {
        let mut completions: Vec<Vec<(OpId, Completion)>> = vec![Vec::new(); self.shared.written_persists.len()];
        for persist in round {
            completions[usize::from(persist.shard.0)].push((persist.op, Completion::Persisted(outcome)));
        }
        for (shard, completions) in (0..).map(ShardId).zip(completions) {
            if !completions.is_empty() {
                (self.shared.sink)(shard, completions);
            }
        }
    }

    /// Finds the blocked loads whose required persists have been written, and passes them to the reader threads. After
    /// a storage failure, completes the remaining blocked loads with an error.
    fn release_loads(&self) {
        let shared = &*self.shared;
        let is_ready = |w: &BlockedLoad| shared.has_written(w.shard, w.persists_required);
        for BlockedLoad { shard, op, load, .. } in shared.write_queue.take_loads(is_ready) {
            // The push cannot fail, because the read queue is only closed after this thread exits.
            let _ = shared.read_queue.push(ReadJob { shard, op, load });
        }
        if let Some(fault) = self.first_fault {
            for BlockedLoad { shard, op, .. } in shared.write_queue.take_loads(|_| true) {
                (shared.sink)(shard, vec![(op, Completion::Loaded(Err(fault)))]);
            }
        }
    }
}

/// A guard that aborts the process if its thread panics, so that the node does not keep running without its storage
/// thread, a writer thread or a reader thread.
pub(crate) struct AbortOnPanic;

impl Drop for AbortOnPanic {
    fn drop(&mut self) {
        if thread::panicking() {
            tracing::error!("storage, writer or reader thread panicked; aborting the process");
            std::process::abort();
        }
    }
}
