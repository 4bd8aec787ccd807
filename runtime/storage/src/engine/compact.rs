//! Runs manual compactions to reclaim the disk space of pruned messages. To *prune* is to remove the rows of deleted
//! messages from this node. "Manual" is RocksDB's term for a compaction that the application starts. This module starts
//! one on request, or when one is *due*, which means that many messages were pruned, or that many were in the
//! replicas of slots that have moved to other nodes.
//!
//! Pruning a message only writes a deletion marker to the `log` column family. That column family uses universal
//! compaction, which does not compact all SST files together until the newer files are, in total, as large as the
//! oldest one. Deletion markers are small, so they rarely reach that size. Without manual compaction, disk usage would
//! grow even after 90% of the messages were deleted.

use crate::engine::Shared;
use crate::rocks::Rocks;
use bytes::Bytes;
use rocksdb::{BottommostLevelCompaction, CompactOptions, Range};
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::thread::{self, JoinHandle};
use std::time::Duration;
use tokio::sync::oneshot;
use wukong_api::ids::SlotId;
use wukong_api::store::Family;
use wukong_api::store::keys::{self, table};
use wukong_api::store::replica::{ReplicaRow, ReplicaState};
use wukong_api::store::rows::RowFormat;
use wukong_util::limits::SLOTS;

/// Interval between checks of whether a compaction is due.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// Minimum number of deletion markers in the `log` column family for a compaction to be due.
const DELETIONS_MIN: u64 = 1_000;
/// A compaction is due only if the ratio of messages to deletion markers is at most this value.
const MESSAGES_PER_DELETION_MAX: u64 = 10;
/// Minimum size of the deleted replicas in the SST files of the `log` column family for a compaction to be due.
const DELETED_REPLICA_BYTES_MIN: u64 = 1 << 20;
/// Deleted replicas make a compaction due only if the ratio of the size of these files to their size is at most this.
const BYTES_PER_DELETED_BYTE_MAX: u64 = 10;
/// A due compaction waits until pruning pauses, but at most for this many checks.
const DEFERRED_CHECKS_MAX: u32 = 60;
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

/// The failure of a manual compaction.
#[derive(Clone, Debug, thiserror::Error)]
pub enum CompactionError {
    /// RocksDB reported an error.
    #[error("failed to compact the database: {0}")]
    Rocks(rocksdb::Error),
    /// Deletion markers remain. Holds the size of the database in bytes.
    #[error(
        "compaction did not complete: the server is shutting down, an SST file is corrupt, or disk space is low \
         (compaction needs up to {} MiB in addition to the reserve)",
        .0 >> 20
    )]
    Incomplete(u64),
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
    let (mut previous_garbage, mut due_checks) = ((0, None), 0);
    // After a failure, the next unrequested compaction waits for `DEFERRED_CHECKS_MAX` checks, even if pruning has
    // paused.
    let mut last_failed = false;
    loop {
        let callers: Vec<_> = match requests.recv_timeout(CHECK_INTERVAL) {
            Ok(first) => [first].into_iter().chain(requests.try_iter()).collect(),
            Err(RecvTimeoutError::Timeout) => Vec::new(),
            Err(RecvTimeoutError::Disconnected) => return,
        };
        let (messages, deletions) = count_log_rows(&shared.rocks);
        let replica_bytes = due_replica_bytes(&shared.rocks);
        let garbage = (deletions, replica_bytes);
        let pruning_paused = std::mem::replace(&mut previous_garbage, garbage) == garbage;
        let is_due = deletions >= DELETIONS_MIN.max(messages / MESSAGES_PER_DELETION_MAX) || replica_bytes.is_some();
        due_checks = if is_due { due_checks + 1 } else { 0 };
        if callers.is_empty() && due_checks < if pruning_paused && !last_failed { 1 } else { DEFERRED_CHECKS_MAX } {
            continue;
        }
        flush_lazy_writes(shared);
        let outcome = compact(&shared.rocks);
        match &outcome {
            Ok(c) => {
                tracing::info!(bytes_before = c.bytes_before, bytes_after = c.bytes_after, "compaction finished")
            }
            Err(error) => tracing::warn!(%error, "manual compaction failed"),
        }
        // The snapshot of a backup keeps deleted replicas in the files.
        (due_checks, last_failed) = (0, outcome.is_err() || due_replica_bytes(&shared.rocks).is_some());
        callers.into_iter().for_each(|caller| _ = caller.send(outcome.clone()));
    }
}

/// Waits until all queued persists are written, or until the storage fails.
///
/// Pruning uses lazy persists, which wait in the write queue to share a sync with other writes. The last deletions may
/// therefore still be queued when the core reports that pruning is done.
fn flush_lazy_writes(shared: &Shared) {
    let enqueued = shared.write_queue.flush_now();
    let written = || shared.written_persists.iter().map(|count| count.load(Ordering::Acquire)).sum::<u64>();
    while written() < enqueued && shared.stats.failed.get() == 0 {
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
    let (rows, deletions) = sst_files(rocks, Family::Log)
        .fold((in_memory("entries"), in_memory("deletes")), |(rows, deletions), t| {
            (rows + t.num_entries, deletions + t.num_deletions)
        });
    (rows.saturating_sub(deletions), deletions)
}

/// Returns the size of the deleted replicas in the SST files of the `log` column family, or `None` if that size does
/// not make a compaction due. The deletion of a replica is a single range deletion, whatever the number of its rows.
pub fn due_replica_bytes(rocks: &Rocks) -> Option<u64> {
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
    let total = rocks.property(Family::Log, "rocksdb.live-sst-files-size");
    (deleted >= DELETED_REPLICA_BYTES_MIN.max(total / BYTES_PER_DELETED_BYTE_MAX)).then_some(deleted)
}

fn sst_files(rocks: &Rocks, family: Family) -> impl Iterator<Item = rocksdb::LiveFile> {
    rocks.db().live_files().into_iter().flatten().filter(move |file| file.column_family_name == family.name())
}

/// Flushes and fully compacts all column families, including all blob files.
fn compact(rocks: &Rocks) -> CompactionResult {
    let db = rocks.db();
    // RocksDB can delete the WAL files once every column family is flushed.
    Family::ALL
        .into_iter()
        .try_for_each(|family| db.flush_cf(rocks.cf_handle(family)))
        .map_err(CompactionError::Rocks)?;
    let bytes_before = rocks.gauges().live_bytes;
    let old_files: Vec<String> = sst_files(rocks, Family::Log).map(|file| file.name).collect();
    // By default, blob garbage collection only rewrites the oldest 25% of the blob files.
    let set_blob_gc_cutoff =
        |cutoff| db.set_options_cf(rocks.cf_handle(Family::Log), &[("blob_garbage_collection_age_cutoff", cutoff)]);
    set_blob_gc_cutoff("1.0").map_err(CompactionError::Rocks)?;
    let mut options = CompactOptions::default();
    options.set_bottommost_level_compaction(BottommostLevelCompaction::ForceOptimized);
    for family in Family::ALL {
        db.compact_range_cf_opt(rocks.cf_handle(family), None::<&[u8]>, None::<&[u8]>, &options);
    }
    set_blob_gc_cutoff("0.25").map_err(CompactionError::Rocks)?;
    // `compact_range_cf_opt` does not return errors. Detect a failure by checking whether an old file with deletion
    // markers remains.
    if sst_files(rocks, Family::Log).any(|file| file.num_deletions > 0 && old_files.contains(&file.name)) {
        return Err(CompactionError::Incomplete(bytes_before));
    }
    Ok(CompactionSummary { bytes_before, bytes_after: rocks.gauges().live_bytes })
}
