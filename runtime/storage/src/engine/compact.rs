//! Runs manual compactions to reclaim the disk space of pruned messages. To *prune* is to remove the rows of deleted
//! messages from this node. "Manual" is RocksDB's term for a compaction that the application starts. This module starts
//! one on request, or when one is *due*, which means that many messages were pruned, or that many were in the
//! replicas of slots that have moved to other nodes. On a full disk, any deletion makes one due.
//!
//! Pruning a message only writes a deletion marker to the `log` column family. That column family uses universal
//! compaction, which does not compact all SST files together until the newer files are, in total, as large as the
//! oldest one. Deletion markers are small, so they rarely reach that size. Without manual compaction, disk usage would
//! grow even after 90% of the messages were deleted.

use crate::compaction_steps::{CompactionError, StepCompaction, has_oversized_file, longest_group, step_budget};
use crate::engine::Shared;
use crate::rocks::Rocks;
use crate::space;
use bytes::Bytes;
use rocksdb::{BottommostLevelCompaction, CompactOptions, Range};
use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::thread::{self, JoinHandle};
use std::time::Duration;
use tokio::sync::oneshot;
use wukong_api::ids::ShardId;
use wukong_api::ids::SlotId;
use wukong_api::store::Family;
use wukong_api::store::keys::{self, table};
use wukong_api::store::replica::{ReplicaRow, ReplicaState};
use wukong_api::store::rows::RowFormat;
use wukong_util::limits::SLOTS;
use wukong_util::sync::lock;

/// Interval between checks of whether a compaction is due.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// Minimum number of deletion markers in the `log` column family for a compaction to be due.
const DELETIONS_MIN: u64 = 1_000;
/// A compaction is due only if the ratio of messages to deletion markers is at most this value.
const MESSAGES_PER_DELETION_MAX: u64 = 10;
/// Minimum size of the deleted replicas or blobs in the files of the `log` column family for a compaction to be due.
const DELETED_BYTES_MIN: u64 = 1 << 20;
/// Deleted data makes a compaction due only if the ratio of the size of these files to its size is at most this.
const BYTES_PER_DELETED_BYTE_MAX: u64 = 10;
/// A due compaction waits until pruning pauses, but at most for this many checks.
const DEFERRED_CHECKS_MAX: u32 = 60;
/// Number of files in level 0 at which they are compacted in steps, if a whole compaction does not fit on the disk.
const LEVEL_ZERO_FILES_MAX: u64 = 16;
/// Level 0 is also compacted when the ratio of the free space to one of its files is in this range. Such a file cannot
/// be split, so it must leave level 0 while a step can still hold it.
const FREE_BYTES_PER_LARGE_FILE_BYTE: std::ops::Range<u64> = 2..8;
/// A level 0 file of `log` is also compacted if it exceeds this many output files, however much space is free. It would
/// not fit into a step if another program filled the disk.
const LEVEL_ZERO_FILE_FACTOR_MAX: u64 = 3;
/// A longer group of files (`compaction_steps.rs`) makes a compaction due, if a whole one does not fit on the disk. The
/// rows of a slot that has returned after its deletion form one group, which must not outgrow the free space.
const GROUP_FILES_MAX: usize = 2;
/// The CPU priority of the compactor thread. It is that of RocksDB's compaction threads.
const NICE: i32 = 19;
/// Polling interval while waiting for the queued persists (writes of the shards) to reach the database.
const WRITE_POLL_INTERVAL: Duration = Duration::from_millis(5);
/// Maximum number of queued compaction requests.
const QUEUED_REQUESTS_MAX: usize = 16;

/// The size of the database before and after a manual compaction.
#[derive(Clone, Copy, Debug)]
pub struct CompactionSummary {
    /// Total size of the live SST and blob files before the compaction.
    pub bytes_before: u64,
    /// Total size of the live SST and blob files after the compaction.
    pub bytes_after: u64,
}

pub(super) type CompactionResult = Result<CompactionSummary, CompactionError>;

/// A handle to the thread that runs manual compactions.
pub(super) struct Compactor {
    /// The queue of compaction requests. Each request is the channel on which its caller waits for the result.
    callers: SyncSender<oneshot::Sender<CompactionResult>>,
    thread: JoinHandle<()>,
}

impl Compactor {
    pub fn start(shared: Arc<Shared>) -> io::Result<Self> {
        let (callers, requests) = sync_channel(QUEUED_REQUESTS_MAX);
        Ok(Self {
            callers,
            thread: thread::Builder::new().name("compactor".to_owned()).spawn(move || run(&shared, &requests))?,
        })
    }

    /// Queues a compaction request. If the queue is full, `caller` is dropped without a result.
    pub fn request(&self, caller: oneshot::Sender<CompactionResult>) {
        let _ = self.callers.try_send(caller);
    }

    /// Cancels all RocksDB background work and joins the thread. Must be called after the last write.
    pub fn shutdown(self, rocks: &Rocks) {
        drop(self.callers);
        rocks.db().cancel_all_background_work(false);
        let _ = self.thread.join();
    }
}

/// Runs the compactor thread until the request queue is closed.
fn run(shared: &Shared, requests: &Receiver<oneshot::Sender<CompactionResult>>) {
    wukong_util::platform::lower_thread_priority(NICE);
    let rocks = &shared.rocks;
    let options = &shared.options;
    let free_bytes = || space::free_bytes(shared.dir.path(), options.faults.free_space.as_deref()).unwrap_or(0);
    let is_full = || free_bytes() < space::recovery_bytes(options.reserve_bytes);
    let mut previous_garbage = None;
    let mut due_checks = 0;
    let mut backoff_checks = 1;
    loop {
        let callers: Vec<_> = match requests.recv_timeout(CHECK_INTERVAL) {
            Ok(first) => [first].into_iter().chain(requests.try_iter()).collect(),
            Err(RecvTimeoutError::Timeout) => Vec::new(),
            Err(RecvTimeoutError::Disconnected) => return,
        };
        let garbage = due_garbage(rocks, is_full());
        let pruning_paused = std::mem::replace(&mut previous_garbage, garbage) == garbage;
        due_checks = if garbage.is_some() { due_checks + 1 } else { 0 };
        if callers.is_empty()
            && due_checks < if pruning_paused || is_full() { backoff_checks } else { DEFERRED_CHECKS_MAX }
        {
            if let Err(error) = merge_level_zero(rocks, &free_bytes) {
                tracing::warn!(%error, "failed to merge new SST files");
            }
            continue;
        }
        flush_lazy_writes(shared);
        let outcome = compact(rocks, options.reserve_bytes, &free_bytes);
        match &outcome {
            Ok(c) => {
                tracing::info!(bytes_before = c.bytes_before, bytes_after = c.bytes_after, "compaction finished")
            }
            Err(error) => tracing::warn!(%error, "manual compaction failed"),
        }
        // Snapshots keep deleted rows in the files, so a compaction can succeed and still be due.
        let is_done = outcome.is_ok() && due_garbage(rocks, is_full()).is_none();
        due_checks = 0;
        backoff_checks = if is_done { 1 } else { DEFERRED_CHECKS_MAX.min(2 * backoff_checks) };
        callers.into_iter().for_each(|caller| _ = caller.send(outcome.clone()));
    }
}

/// Returns the number of deletion markers and the size of the deleted replicas and blobs in the `log` column family, or
/// `None` if they do not make a compaction due.
pub fn due_garbage(rocks: &Rocks, is_full: bool) -> Option<(u64, u64)> {
    if is_full {
        // RocksDB counts range deletions only in SST files. A failed flush also fails the next write.
        let _ = rocks.db().flush_cf(rocks.cf_handle(Family::Log));
    }
    let (messages, deletions) = count_log_rows(rocks);
    let bytes = deleted_replica_bytes(rocks) + rocks.property(Family::Log, "rocksdb.live-blob-file-garbage-size");
    let is_due = if is_full {
        deletions > 0 || bytes >= DELETED_BYTES_MIN
    } else {
        deletions >= DELETIONS_MIN.max(messages / MESSAGES_PER_DELETION_MAX)
            || bytes >= DELETED_BYTES_MIN.max(file_bytes(rocks, Family::Log) / BYTES_PER_DELETED_BYTE_MAX)
    };
    let is_low_on_space = lock(&rocks.control).low_on_space;
    let needs_smaller_steps = || longest_group(rocks, Family::Log) > GROUP_FILES_MAX || has_oversized_file(rocks);
    (is_due || (is_low_on_space && needs_smaller_steps())).then_some((deletions, bytes))
}

/// Compacts level 0 if it has a large file, or if it has many files and RocksDB's own compactions may not fit.
pub fn merge_level_zero(rocks: &Rocks, free_bytes: &dyn Fn() -> u64) -> Result<(), CompactionError> {
    let free = free_bytes();
    let control = lock(&rocks.control).clone();
    let large_for_free_space = |bytes: u64| FREE_BYTES_PER_LARGE_FILE_BYTE.contains(&(free / bytes.max(1)));
    let large_for_reserve = LEVEL_ZERO_FILE_FACTOR_MAX * rocks.file_bytes..=step_budget(free, control.reserve);
    for family in Family::ALL.into_iter().filter(|family| !control.corrupt.contains(family)) {
        let file_count = rocks.property(family, "rocksdb.num-files-at-level0");
        let sizes = || rocks.sst_files(family).filter(|file| file.level == 0).map(|file| file.size as u64);
        let is_due = (control.low_on_space
            && (file_count >= LEVEL_ZERO_FILES_MAX || sizes().any(large_for_free_space)))
            || (family == Family::Log
                && control.reserve > 0
                && sizes().any(|bytes| large_for_reserve.contains(&bytes)));
        if is_due && rocks.compactions.input_bytes() == 0 {
            StepCompaction::start(rocks, family, free_bytes)?.empty_level_zero()?;
        }
    }
    Ok(())
}

/// Waits until all queued persists are written, or until the storage fails.
///
/// Pruning uses lazy persists, which wait in the write queue to share a sync with other writes. The last deletions may
/// therefore still be queued when the core reports that pruning is done.
fn flush_lazy_writes(shared: &Shared) {
    let enqueued = shared.write_queue.flush_now();
    let is_written = || (0..).map(ShardId).zip(&enqueued).all(|(shard, count)| shared.has_written(shard, *count));
    while !is_written() && shared.stats.failed.get() == 0 {
        thread::sleep(WRITE_POLL_INTERVAL);
    }
}

/// Returns the number of message rows and the number of deletion markers in the `log` column family, including
/// memtables. A deleted message still counts until a compaction removes its row.
fn count_log_rows(rocks: &Rocks) -> (u64, u64) {
    let in_memory = |kind: &str| {
        let property = |memtable| rocks.property(Family::Log, &format!("rocksdb.num-{kind}-{memtable}"));
        property("active-mem-table") + property("imm-mem-tables")
    };
    let (rows, deletions) =
        rocks.sst_files(Family::Log).fold((in_memory("entries"), in_memory("deletes")), |(rows, deletions), t| {
            (rows + t.num_entries, deletions + t.num_deletions)
        });
    (rows.saturating_sub(deletions), deletions)
}

/// Estimates the size of the deleted replicas in the files of the `log` column family. The deletion of a replica is a
/// single range deletion, whatever the number of its rows.
fn deleted_replica_bytes(rocks: &Rocks) -> u64 {
    let is_deleted = |slot: &SlotId| {
        let row = rocks.db().get_cf(rocks.cf_handle(Family::Raft), keys::singleton(*slot, table::REPLICA));
        let row = row.ok().flatten().and_then(|row| ReplicaRow::decode(&Bytes::from(row)).ok());
        row.is_some_and(|row| row.state == ReplicaState::Absent)
    };
    let slot_bytes = |slot| {
        let (from, to) = keys::slot_range(slot);
        rocks.db().get_approximate_sizes_cf(rocks.cf_handle(Family::Log), &[Range::new(&from, &to)]).iter().sum::<u64>()
    };
    let deleted: u64 = (0..SLOTS).map(SlotId).filter(is_deleted).map(slot_bytes).sum();
    // Assume that the replicas have the same share of the blob files as of the SST files.
    let sst_bytes = rocks.property(Family::Log, "rocksdb.live-sst-files-size").max(1);
    (u128::from(deleted) * u128::from(file_bytes(rocks, Family::Log)) / u128::from(sst_bytes)) as u64
}

/// Returns the size of the SST and blob files of `family`.
fn file_bytes(rocks: &Rocks, family: Family) -> u64 {
    rocks.property(family, "rocksdb.live-sst-files-size") + rocks.property(family, "rocksdb.live-blob-file-size")
}

/// Flushes and fully compacts all column families. A failure in one of them does not stop the others.
pub fn compact(rocks: &Rocks, reserve: u64, free_bytes: &dyn Fn() -> u64) -> CompactionResult {
    // RocksDB can delete the WAL files once every column family is flushed.
    Family::ALL.into_iter().try_for_each(|family| rocks.db().flush_cf(rocks.cf_handle(family)))?;
    let bytes_before = rocks.gauges().live_bytes;
    let results = Family::ALL.map(|family| {
        // Leave a margin for the writes in the meantime.
        let fits = file_bytes(rocks, family) * 5 / 4 <= free_bytes().saturating_sub(reserve);
        if fits && compact_at_once(rocks, family)? {
            return Ok(());
        }
        StepCompaction::start(rocks, family, free_bytes)?.compact_all()
    });
    results.into_iter().collect::<Result<(), _>>()?;
    Ok(CompactionSummary { bytes_before, bytes_after: rocks.gauges().live_bytes })
}

/// Rewrites all SST and blob files of `family`, which writes less than steps do. Returns `false` if old files remain.
fn compact_at_once(rocks: &Rocks, family: Family) -> Result<bool, rocksdb::Error> {
    let old_files: BTreeSet<String> = rocks.sst_files(family).map(|file| file.name).collect();
    let mut options = CompactOptions::default();
    options.set_bottommost_level_compaction(BottommostLevelCompaction::ForceOptimized);
    rocks.control_compactions(|control| control.blob_cutoff = (family == Family::Log).then_some(1.0))?;
    // This function does not return errors.
    rocks.db().compact_range_cf_opt(rocks.cf_handle(family), None::<&[u8]>, None::<&[u8]>, &options);
    rocks.control_compactions(|control| control.blob_cutoff = None)?;
    Ok(!rocks.sst_files(family).any(|file| old_files.contains(&file.name)))
}
