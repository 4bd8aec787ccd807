//! The storage thread: takes what all shards started, writes it as one batch, syncs once, completes; the next batch gathers
//! meanwhile.
//!
//! Every write is followed by a sync before the next write. So the WAL never has more than one unsynced batch, and a crash
//! leaves a prefix of whole batches: only the last one can be missing or torn. The check at the next start rests on it
//! ([`crate::wal`]). This is also why lazy persists wait in memory for others, not in the WAL.

pub(crate) mod compact;
pub(crate) mod readers;
pub(crate) mod shard;

use crate::bulk::DbSnapshot;
use crate::corruption::{CorruptionReporter, classify_error, classify_error_text};
use crate::dir::DataDir;
use crate::error::OpenError;
use crate::listener::OnCompactionError;
use crate::options::StorageOptions;
use crate::precheck::{self, to_open_error};
use crate::queue::{BlockedLoad, Persist, WriteQueue};
use crate::rocks::{Rocks, RocksGauges};
use crate::space::{OnLowSpace, SpaceMonitor};
use crate::stats::{Stats, StorageSample};
use crate::synced_seq::{self, SyncedSeqFile};
use compact::Compactor;
use readers::{ReadJob, ReadQueue};
use shard::ShardStore;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};
use wukong_api::Completion;
use wukong_api::error::StoreFault;
use wukong_api::ids::{OpId, ShardId};
use wukong_util::sync::lock;

/// Takes completions, called once for each shard and round, from the storage's threads. It must not block.
pub type CompletionSink = Box<dyn Fn(ShardId, Vec<(OpId, Completion)>) + Send + Sync>;

/// What the threads and the shards share. The database comes first: it is closed before the lock of its directory ends.
pub(crate) struct Shared {
    pub rocks: Rocks,
    pub dir: DataDir,
    pub options: StorageOptions,
    pub sink: CompletionSink,
    pub stats: Stats,
    pub queue: WriteQueue,
    pub jobs: Arc<ReadQueue>,
    pub corruption: CorruptionReporter,
    /// Held for each write, and by whoever holds writes back.
    write_lock: Mutex<()>,
    /// Persists of each shard that are in the database.
    pub written_persists: Box<[AtomicU64]>,
}

impl Shared {
    /// Whether the first `count` persists of the shard are in the database.
    pub fn has_written(&self, shard: ShardId, count: u64) -> bool {
        // Acquire: pairs with the storage thread, which counts after it has written.
        self.written_persists[usize::from(shard.0)].load(Ordering::Acquire) >= count
    }
}

/// The running storage of a node.
pub struct Storage {
    shared: Arc<Shared>,
    writer: Option<JoinHandle<Result<(), StoreFault>>>,
    readers: Vec<JoinHandle<()>>,
    space_monitor: Option<SpaceMonitor>,
    compactor: Option<Compactor>,
}

impl Storage {
    /// Checks and opens the database, and starts the threads. Gives one [`ShardStore`] for each shard, in order.
    ///
    /// # Errors
    /// The data is damaged, or cannot be opened.
    pub fn start(
        dir: DataDir,
        shards: u8,
        options: StorageOptions,
        sink: CompletionSink,
    ) -> Result<(Self, Vec<ShardStore>), OpenError> {
        let jobs = Arc::<ReadQueue>::default();
        let (rocks, synced_seq_file) = open(&dir, &options, &jobs)?;
        let shared = Arc::new(Shared {
            rocks,
            corruption: CorruptionReporter::new(dir.path().to_path_buf()),
            dir,
            sink,
            stats: Stats::default(),
            queue: WriteQueue::new(options.queue_ops_max, options.queue_bytes_max),
            jobs,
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
        };
        let spawn_error = || OpenError::io("start the storage threads");
        for n in 0..shared.options.reader_threads.max(1) {
            let shared = Arc::clone(&shared);
            let reader = thread::Builder::new().name(format!("reader-{n}")).spawn(move || readers::run(&shared));
            storage.readers.push(reader.map_err(spawn_error())?);
        }
        storage.compactor = Some(Compactor::start(Arc::clone(&shared)).map_err(spawn_error())?);
        let mut writer = Writer { shared, synced_seq_file, first_fault: None };
        let writer = thread::Builder::new().name("storage".to_owned()).spawn(move || writer.run());
        storage.writer = Some(writer.map_err(spawn_error())?);
        Ok((storage, stores))
    }

    /// Tells from now on when space is low, the first time before it returns.
    ///
    /// # Errors
    /// No thread for it could be started.
    pub fn watch_space(&mut self, on_low_space: OnLowSpace) -> io::Result<()> {
        let options = &self.shared.options;
        let free_space_override = options.faults.free_space.clone();
        let dir = self.shared.dir.path().to_path_buf();
        let (reserve, shared) = (options.reserve_bytes, Arc::downgrade(&self.shared));
        let on_measure =
            Box::new(move |free| shared.upgrade().map_or(0, |shared| shared.rocks.update_free_space(free, reserve)));
        self.space_monitor = Some(SpaceMonitor::start(dir, reserve, free_space_override, on_low_space, on_measure)?);
        Ok(())
    }

    /// Whether the shards were told that space is low, and the bytes that are free.
    #[must_use]
    pub fn space_status(&self) -> (bool, u64) {
        self.space_monitor.as_ref().map_or((false, 0), |monitor| (monitor.is_low(), monitor.available()))
    }

    #[must_use]
    pub fn dir(&self) -> &DataDir {
        &self.shared.dir
    }

    /// What a probe is told beside that the node serves: a name, and why and what to do.
    #[must_use]
    pub fn health_warnings(&self) -> Vec<(&'static str, String)> {
        let mut health_warnings = Vec::new();
        let (low, free) = self.space_status();
        if low {
            let (free, reserve) = (free >> 20, self.shared.options.reserve_bytes >> 20);
            let text = format!(
                "messages and changes are refused: {free} MiB are free on the disk of the data directory, and {reserve} MiB are \
                 kept in reserve. Free some space or enlarge the disk; nothing has to be restarted."
            );
            health_warnings.push(("refusing", text));
        }
        if self.corruption_errors() > 0 {
            let text = "some of the data on disk is damaged; what needs it is refused, everything else is served. The log names the \
                        files and says what to do.";
            health_warnings.push(("data_corrupt", text.to_owned()));
        }
        health_warnings
    }

    /// The database as it is now. Nothing more is written while the guard lives.
    pub fn pause_writes_and_snapshot(&self) -> (DbSnapshot<'_>, MutexGuard<'_, ()>) {
        let write_guard = lock(&self.shared.write_lock);
        (DbSnapshot::new(&self.shared.rocks), write_guard)
    }

    /// Reads what is written, on the caller's thread and beside the shards. Lazy writes may still be missing.
    pub fn inspect<T>(&self, read: impl FnOnce(&dyn wukong_api::store::Snapshot) -> T) -> T {
        read(&crate::view::latest_view(&self.shared.rocks, &self.shared.corruption))
    }

    /// Reads and compactions that met damage.
    #[must_use]
    pub fn corruption_errors(&self) -> u64 {
        self.shared.corruption.errors.get()
    }

    #[must_use]
    pub fn sample(&self) -> StorageSample {
        self.shared.stats.sample()
    }

    #[must_use]
    pub fn gauges(&self) -> RocksGauges {
        self.shared.rocks.gauges()
    }

    #[cfg(test)]
    pub(crate) fn rocks(&self) -> &Rocks {
        &self.shared.rocks
    }

    /// Writes all tables anew, without what was deleted. No answer comes if too many ask at once.
    #[must_use]
    pub fn compact(&self) -> tokio::sync::oneshot::Receiver<compact::CompactionResult> {
        let (caller, result_rx) = tokio::sync::oneshot::channel();
        if let Some(compactor) = &self.compactor {
            compactor.request(caller);
        }
        result_rx
    }

    /// Finishes everything that was started, and ends the threads. The database itself is closed, and the directory free,
    /// when the last [`ShardStore`] is gone too.
    ///
    /// # Errors
    /// A write or sync had failed.
    pub fn close(mut self) -> Result<(), StoreFault> {
        self.shutdown()
    }

    fn shutdown(&mut self) -> Result<(), StoreFault> {
        self.shared.queue.stop();
        // A panic has aborted the process, so a join that fails cannot happen.
        let outcome = self.writer.take().map_or(Ok(()), |w| w.join().unwrap_or(Err(StoreFault::Io)));
        if let Some(compactor) = self.compactor.take() {
            compactor.shutdown(&self.shared.rocks);
        }
        self.shared.jobs.close();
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

fn open(dir: &DataDir, options: &StorageOptions, jobs: &Arc<ReadQueue>) -> Result<(Rocks, SyncedSeqFile), OpenError> {
    let db = dir.db_path();
    let precheck = precheck::check_before_open(&db, &dir.synced_seq_path())?;
    let synced_seq = precheck.synced_seq.unwrap_or(0);
    if synced_seq > 0 && db.exists() && precheck.wal.last_seq.is_none_or(|last| last < synced_seq) {
        // The log alone does not tell whether its end is there. To open the database in order to write would change what it has.
        synced_seq::check_no_data_loss(
            &db,
            &dir.synced_seq_path(),
            synced_seq,
            precheck::open_read_only(&db, precheck.wal.torn.as_ref(), dir.path())?.latest_seq(),
        )?;
    }
    if let Some(torn) = &precheck.wal.torn {
        torn.truncate()?;
    }
    let synced_seq_file = SyncedSeqFile::open(&dir.synced_seq_path())?;
    // RocksDB syncs what is in its folder, but not the folder's own name.
    std::fs::create_dir_all(&db)
        .and_then(|()| crate::file::sync_dir(dir.path()))
        .map_err(OpenError::io(format!("make {} durable", db.display())))?;
    let rocks = Rocks::open(&db, options, compaction_error_handler(jobs)).map_err(|e| to_open_error(&db, &e))?;
    let latest = rocks.latest_seq();
    synced_seq::check_no_data_loss(&db, &dir.synced_seq_path(), synced_seq_file.seq(), latest)?;
    if precheck.synced_seq.is_none() && latest > 0 {
        tracing::warn!(
            latest,
            "there was no floor file: a loss of acknowledged data before now would not have been noticed"
        );
    }
    let truncated_bytes = precheck.wal.torn.map_or(0, |torn| torn.bytes);
    tracing::info!(
        path = %db.display(), latest, floor = synced_seq_file.seq(), wal_files = precheck.wal.files, wal_bytes = precheck.wal.bytes, truncated_bytes,
        "the database is open"
    );
    Ok((rocks, synced_seq_file))
}

/// A compaction writes tables anew that are there already: when it fails for these reasons nothing is lost, so writes go on.
fn compaction_error_handler(jobs: &Arc<ReadQueue>) -> OnCompactionError {
    let jobs = Arc::clone(jobs);
    Box::new(move |error| match classify_error_text(error) {
        StoreFault::Corrupt => {
            jobs.push_compaction_error(error);
            true
        }
        // Tried again in a second.
        StoreFault::ResourceLimit => true,
        StoreFault::Io | StoreFault::Full => false,
    })
}

/// The storage thread's own state.
struct Writer {
    shared: Arc<Shared>,
    synced_seq_file: SyncedSeqFile,
    /// The first failure. After it nothing is written: what reached the disk is unknown.
    first_fault: Option<StoreFault>,
}

impl Writer {
    fn run(&mut self) -> Result<(), StoreFault> {
        let _guard = AbortOnPanic;
        let shared = Arc::clone(&self.shared);
        loop {
            let lazy_delay = if self.first_fault.is_some() { Duration::ZERO } else { shared.options.lazy_delay_max };
            let Some(round) = shared.queue.next_round(lazy_delay, &shared.stats) else {
                break;
            };
            let outcome = self.commit_round(&round);
            self.complete(round, outcome);
            self.release_loads();
            let result = self.synced_seq_file.sync_if_due();
            self.check_synced_seq_write(result);
        }
        let result = self.synced_seq_file.sync();
        self.check_synced_seq_write(result);
        self.first_fault.map_or(Ok(()), Err)
    }

    fn commit_round(&mut self, commit_round: &[Persist]) -> Result<(), StoreFault> {
        if let Some(fault) = self.first_fault {
            return Err(fault);
        }
        let wrote = self.write(commit_round)?;
        // The rows can be seen now; whoever waits for them need not wait for the sync.
        self.release_loads();
        if wrote { self.sync() } else { Ok(()) }
    }

    /// False when there was no row to write.
    fn write(&mut self, round: &[Persist]) -> Result<bool, StoreFault> {
        let start = Instant::now();
        let write_guard = lock(&self.shared.write_lock);
        let written = self.shared.rocks.write(round.iter().map(|p| &p.batch));
        drop(write_guard);
        let written = match written {
            Ok(written) => written,
            Err(e) => return Err(self.fail("write to the database", e.as_ref(), classify_error(&e))),
        };
        for persist in round {
            self.shared.written_persists[usize::from(persist.shard.0)].fetch_add(1, Ordering::Release);
        }
        let stats = &self.shared.stats;
        stats.persists.add(round.len() as u64);
        if written.rows == 0 {
            return Ok(false);
        }
        stats.write.record(start.elapsed());
        stats.batches.add(1);
        stats.rows.add(written.rows);
        stats.bytes.add(written.bytes);
        Ok(true)
    }

    fn sync(&mut self) -> Result<(), StoreFault> {
        let shared = Arc::clone(&self.shared);
        let faults = &shared.options.faults;
        let start = Instant::now();
        while faults.stall.as_ref().is_some_and(|file| file.exists()) {
            thread::sleep(Duration::from_millis(10));
        }
        if faults.fail_sync.as_ref().is_some_and(|file| file.exists()) {
            return Err(self.fail("sync", "a test asked for this failure", StoreFault::Io));
        }
        thread::sleep(faults.sync_delay);
        if faults.unsafe_no_sync {
            return Ok(());
        }
        if let Err(e) = shared.rocks.sync() {
            // The kernel may have dropped what it could not write: a second sync that succeeds would prove nothing.
            return Err(self.fail("sync", e.as_ref(), classify_error(&e)));
        }
        shared.stats.sync.record(start.elapsed());
        shared.stats.syncs.add(1);
        let result = self.synced_seq_file.record(shared.rocks.latest_seq());
        self.check_synced_seq_write(result);
        self.first_fault.map_or(Ok(()), Err)
    }

    fn check_synced_seq_write(&mut self, outcome: io::Result<()>) {
        if let Err(e) = outcome {
            let text = e.to_string();
            self.fail("write the floor file", &text, classify_error_text(&text));
        }
    }

    fn fail(&mut self, operation: &'static str, error: &str, fault: StoreFault) -> StoreFault {
        // A batch that the database refuses for whatever reason is unwritten all the same; what people can help has a name of its
        // own.
        let fault = if fault == StoreFault::Corrupt { StoreFault::Io } else { fault };
        tracing::error!(operation, error, "the storage failed: nothing more is acknowledged, the node has to end");
        self.first_fault.get_or_insert(fault);
        self.shared.stats.failed.set(1);
        fault
    }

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

    /// Hands loads whose writes are done to the readers; those whose writes failed fail.
    fn release_loads(&self) {
        let shared = &*self.shared;
        let is_ready = |w: &BlockedLoad| shared.has_written(w.shard, w.persists_required);
        for BlockedLoad { shard, op, load, .. } in shared.queue.take_loads(is_ready) {
            // The readers end after this thread.
            let _ = shared.jobs.push(ReadJob { shard, op, load });
        }
        if let Some(fault) = self.first_fault {
            for BlockedLoad { shard, op, .. } in shared.queue.take_loads(|_| true) {
                (shared.sink)(shard, vec![(op, Completion::Loaded(Err(fault)))]);
            }
        }
    }
}

/// No half-dead node: a thread of the storage that panics takes the process with it.
pub(crate) struct AbortOnPanic;

impl Drop for AbortOnPanic {
    fn drop(&mut self) {
        if thread::panicking() {
            tracing::error!("a storage thread panicked: the process ends");
            std::process::abort();
        }
    }
}
