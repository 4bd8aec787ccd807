//! The writer threads, which write the persists, sync the WAL and deliver the completions. The first one is named
//! `storage`, and a small host has no other.
//!
//! With one thread, every batch is synced before the next one is written. With several, `queue.rs` lets them write
//! while a round syncs, and RocksDB inserts concurrent writes into the memtables in parallel. The next round starts
//! while the previous one delivers its completions. The WAL can then have several unsynced batches, so each batch has a
//! *sync marker*, which the startup check needs (see `wal.rs`).
//!
//! A round completes only persists whose write had ended before its sync began.

use super::readers::ReadJob;
use super::{AbortOnPanic, Shared};
use crate::corruption::{classify_error, classify_error_text};
use crate::queue::{BlockedLoad, WriteJob};
use crate::synced_seq::SyncedSeqFile;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};
use std::{io, thread};
use wukong_api::Completion;
use wukong_api::error::StoreFault;
use wukong_api::ids::{OpId, ShardId};
use wukong_api::store::Family;
use wukong_api::store::levels::{marker_level, marker_range};
use wukong_util::sync::lock;

/// The state that the writer threads share.
pub(super) struct Writers {
    shared: Arc<Shared>,
    /// The highest RocksDB sequence number that is durable.
    synced_seq: AtomicU64,
    /// A round holds this lock while it delivers its completions.
    synced_seq_file: Mutex<SyncedSeqFile>,
    /// The first write or sync failure. No write starts after it, because the state on disk is unknown.
    first_fault: OnceLock<StoreFault>,
}

impl Writers {
    pub fn new(shared: Arc<Shared>, synced_seq_file: SyncedSeqFile) -> Self {
        // RocksDB flushes the recovered WAL when it opens the database.
        let synced_seq = AtomicU64::new(shared.rocks.latest_seq());
        Self { shared, synced_seq, synced_seq_file: Mutex::new(synced_seq_file), first_fault: OnceLock::new() }
    }

    /// Returns the first failure, if there was one.
    pub fn status(&self) -> Result<(), StoreFault> {
        self.first_fault.get().copied().map_or(Ok(()), Err)
    }

    /// Runs one writer thread until the write queue is closed.
    pub fn run(&self) {
        let _guard = AbortOnPanic;
        crate::perf_context::disable();
        let Shared { write_queue, options, stats, .. } = &*self.shared;
        // After a failure, do not delay lazy persists, because they can only fail.
        let lazy_delay = || if self.status().is_err() { Duration::ZERO } else { options.lazy_delay_max };
        while let Some(job) = write_queue.next_job(lazy_delay(), stats) {
            if self.status().is_ok() {
                self.write(&job);
            }
            // The rows are now readable, so blocked loads can run without waiting for the sync.
            self.release_loads();
            if let Some(unsynced) = write_queue.finish_write(&job) {
                self.sync_and_complete(unsynced);
            }
        }
        self.check_synced_seq_write(lock(&self.synced_seq_file).sync());
    }

    /// Writes the persists of `job` as a single batch.
    fn write(&self, job: &WriteJob) {
        let Shared { rocks, options, stats, write_lock, written_persists, .. } = &*self.shared;
        let start = Instant::now();
        let write_guard = write_lock.read().unwrap_or_else(PoisonError::into_inner);
        let sync_marker = (options.writer_threads > 0).then(|| self.synced_seq.load(Ordering::Acquire));
        let written = rocks.write(job.persists.iter().map(|persist| &persist.batch), sync_marker);
        drop(write_guard);
        let written = match written {
            Ok(written) => written,
            Err(e) => return self.fail("write to the database", e.as_ref(), classify_error(&e)),
        };
        for persist in &job.persists {
            written_persists[usize::from(persist.shard.0)].fetch_add(1, Ordering::Release);
        }
        stats.persists.add(job.persists.len() as u64);
        if written.rows > 0 {
            stats.write.record(start.elapsed());
            stats.batches.add(1);
            stats.parallel_batches.add((!job.is_round).into());
            stats.rows.add(written.rows);
            stats.bytes.add(written.bytes);
        }
    }

    /// Ends a round: syncs the WAL, lets the next round start, and completes the persists.
    fn sync_and_complete(&self, unsynced: Vec<(ShardId, OpId)>) {
        // A write that ends after this point may miss the sync.
        let written_seq = self.shared.rocks.latest_seq();
        let has_synced = self.status().is_ok() && written_seq > self.synced_seq.load(Ordering::Acquire) && self.sync();
        // Take the lock before the next round can start, so that the rounds complete in order.
        let mut synced_seq_file = lock(&self.synced_seq_file);
        if has_synced {
            self.synced_seq.store(written_seq, Ordering::Release);
            self.enable_parallel_writes_if_allowed();
        }
        self.shared.write_queue.finish_round();
        if has_synced {
            self.check_synced_seq_write(synced_seq_file.record(written_seq));
        }
        self.complete(unsynced, self.status());
        self.check_synced_seq_write(synced_seq_file.sync_if_due());
    }

    /// Lets the threads write during a sync once feature level 2 is durable. Until then, an operator may return to a
    /// version that cannot recover a WAL with several unsynced batches.
    fn enable_parallel_writes_if_allowed(&self) {
        let Shared { rocks, options, write_queue, .. } = &*self.shared;
        if options.writer_threads > 0 && !write_queue.is_parallel() {
            let (from, to) = marker_range();
            let is_level_1 = |key: &[u8], _: &[u8]| marker_level(key) < 2;
            // After a read error, the next round tries again.
            if rocks.scan(Family::Raft, rocksdb::ReadOptions::default(), (&from, &to), false, is_level_1) == Ok(false) {
                write_queue.enable_parallel_writes(options);
            }
        }
    }

    /// Syncs the WAL, after any injected test faults. Returns `true` if all earlier writes are now durable.
    fn sync(&self) -> bool {
        let Shared { rocks, options, stats, .. } = &*self.shared;
        let faults = &options.faults;
        let start = Instant::now();
        while faults.stall.as_ref().is_some_and(|file| file.exists()) {
            thread::sleep(Duration::from_millis(10));
        }
        if faults.fail_sync.as_ref().is_some_and(|file| file.exists()) {
            self.fail("sync", "injected sync failure", StoreFault::Io);
            return false;
        }
        thread::sleep(faults.sync_delay);
        if faults.unsafe_no_sync {
            return false;
        }
        if let Err(e) = rocks.sync() {
            // Never retry: the kernel may have dropped the dirty pages, so a second sync could succeed without writing
            // them.
            self.fail("sync", e.as_ref(), classify_error(&e));
            return false;
        }
        stats.sync.record(start.elapsed());
        stats.syncs.add(1);
        true
    }

    /// Puts the storage into the failed state if an update of the synced sequence number file failed.
    fn check_synced_seq_write(&self, outcome: io::Result<()>) {
        if let Err(e) = outcome {
            let text = e.to_string();
            self.fail("write the synced sequence number file", &text, classify_error_text(&text));
        }
    }

    /// Logs a failure and puts the storage into the failed state.
    fn fail(&self, operation: &'static str, error: &str, fault: StoreFault) {
        // `Corrupt` is reserved for reads, so a write that fails on corruption is reported as `Io`. `Full` and
        // `ResourceLimit` are reported unchanged, because the operator can fix their cause.
        let fault = if fault == StoreFault::Corrupt { StoreFault::Io } else { fault };
        tracing::error!(
            operation,
            error,
            "storage failure; no more writes will be acknowledged and the node must shut down"
        );
        self.first_fault.get_or_init(|| fault);
        self.shared.stats.failed.set(1);
    }

    /// Delivers `outcome` as the completion of all `persists`, with one call to the sink per shard.
    fn complete(&self, persists: Vec<(ShardId, OpId)>, outcome: Result<(), StoreFault>) {
        let mut completions: Vec<Vec<(OpId, Completion)>> = vec![Vec::new(); self.shared.written_persists.len()];
        for (shard, op) in persists {
            completions[usize::from(shard.0)].push((op, Completion::Persisted(outcome)));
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
            // The push cannot fail, because the read queue is only closed after the writer threads exit.
            let _ = shared.read_queue.push(ReadJob { shard, op, load });
        }
        if let Err(fault) = self.status() {
            for BlockedLoad { shard, op, .. } in shared.write_queue.take_loads(|_| true) {
                (shared.sink)(shard, vec![(op, Completion::Loaded(Err(fault)))]);
            }
        }
    }
}
