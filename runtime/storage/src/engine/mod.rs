//! [`Storage`], which group-commits the writes of all shards.
//!
//! A *persist* is a write request of a shard, and a *load* is a read request. The shard receives the result of each as
//! a *completion*. A *lazy* persist may be delayed so that it shares a sync with other writes. A load is *blocked*
//! while it waits for earlier persists of its shard to be written.
//!
//! In each round, a writer thread combines the queued persists into one RocksDB write batch, writes it, syncs the WAL
//! once, and delivers the completions (see `writers.rs`). New persists queue up for the next round in the meantime.

pub(crate) mod compact;
pub(crate) mod readers;
mod scrub;
pub(crate) mod shard;
mod writers;

use crate::OpenError;
use crate::bulk::DbSnapshot;
use crate::corruption::{CorruptionReporter, OnCorruption, classify_error_text};
use crate::dir::DataDir;
use crate::family_options::Filters;
use crate::listener::OnCompactionError;
use crate::options::StorageOptions;
use crate::precheck::{self, to_open_error};
use crate::queue::WriteQueue;
use crate::rocks::{Rocks, RocksGauges};
use crate::space::{OnLowSpace, SpaceMonitor};
use crate::stats::Stats;
use crate::synced_seq::{self, SyncedSeqFile};
use crate::wal::TornTail;
use compact::Compactor;
use readers::ReadQueue;
use scrub::Scrubber;
use shard::ShardStore;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, PoisonError, RwLock, RwLockWriteGuard};
use std::thread::{self, JoinHandle};
use writers::Writers;
use wukong_api::Completion;
use wukong_api::error::StoreFault;
use wukong_api::ids::{OpId, ShardId};

/// A callback that delivers a batch of completions to a shard.
///
/// A writer thread calls it once per round for each shard that has completions. Reader threads call it once per
/// load. It must not block.
pub type CompletionSink = Box<dyn Fn(ShardId, Vec<(OpId, Completion)>) + Send + Sync>;

/// State shared by the writer threads, the reader threads, the background threads and the shards.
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
    /// Each write holds this lock in shared mode. A backup holds it exclusively to pause writes.
    write_lock: RwLock<()>,
    /// The number of persists written to the database (but not necessarily synced), indexed by shard.
    pub written_persists: Box<[AtomicU64]>,
}

impl Shared {
    /// Returns whether the first `count` persists of `shard` have been written to the database.
    pub fn has_written(&self, shard: ShardId, count: u64) -> bool {
        // Pairs with the `Release` increment that a writer thread does after each write.
        self.written_persists[usize::from(shard.0)].load(Ordering::Acquire) >= count
    }
}

/// The storage engine of a node: the open database and the threads that write, read and compact it.
pub struct Storage {
    shared: Arc<Shared>,
    writers: Arc<Writers>,
    writer_threads: Vec<JoinHandle<()>>,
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
            write_queue: WriteQueue::new(shards, &options),
            read_queue,
            write_lock: RwLock::default(),
            written_persists: (0..shards).map(|_| AtomicU64::new(0)).collect(),
            options,
        });
        let stores = (0..shards).map(|n| ShardStore::new(Arc::clone(&shared), ShardId(n))).collect();
        let mut storage = Self {
            shared: Arc::clone(&shared),
            writers: Arc::new(Writers::new(Arc::clone(&shared), synced_seq_file)),
            writer_threads: Vec::new(),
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
        for n in 0..=shared.options.writer_threads {
            let name = n.checked_sub(1).map_or_else(|| "storage".to_owned(), |n| format!("writer-{n}"));
            let writers = Arc::clone(&storage.writers);
            let writer = thread::Builder::new().name(name).spawn(move || writers.run());
            storage.writer_threads.push(writer.map_err(spawn_error())?);
        }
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
    pub fn pause_writes_and_snapshot(&self) -> (DbSnapshot<'_>, RwLockWriteGuard<'_, ()>) {
        let write_guard = self.shared.write_lock.write().unwrap_or_else(PoisonError::into_inner);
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

    #[cfg(test)]
    pub(crate) fn write_queue(&self) -> &WriteQueue {
        &self.shared.write_queue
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
        for writer in self.writer_threads.drain(..) {
            // The join cannot fail, because a panic in a writer thread aborts the process.
            let _ = writer.join();
        }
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
        self.writers.status()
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
    let precheck = precheck::check_before_open(&db, &dir.synced_seq_path(), dir.path())?;
    let synced_seq = precheck.synced_seq.unwrap_or(0);
    let is_short = synced_seq > 0 && db.exists() && precheck.wal.last_seq.is_none_or(|last| last < synced_seq);
    if is_short || precheck.wal.torn.as_ref().is_some_and(TornTail::may_be_in_manifest) {
        // A WAL that does not reach the last synced sequence number does not prove data loss, because the writes may
        // have been flushed to SST files. And the manifest may prove that a tail was synced. Open the database
        // read-only to check, since a read-write open would modify the files.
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

/// A guard that aborts the process if its thread panics, so that the node does not keep running without a writer
/// thread or a reader thread.
pub(crate) struct AbortOnPanic;

impl Drop for AbortOnPanic {
    fn drop(&mut self) {
        if thread::panicking() {
            tracing::error!("storage, writer or reader thread panicked; aborting the process");
            std::process::abort();
        }
    }
}
