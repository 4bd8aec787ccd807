//! Gives the space of pruned messages back. RocksDB merges the tables of the log when new ones have grown as large as the old, and
//! deletions are small: left alone, a store that loses nine tenths of its messages would grow.

use crate::engine::Shared;
use crate::rocks::Rocks;
use rocksdb::{BottommostLevelCompaction, CompactOptions};
use serde::Serialize;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::thread::{self, JoinHandle};
use std::time::Duration;
use tokio::sync::oneshot;
use wukong_api::store::Family;

const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// It is worth it when there are so many deletions, and one for every so many messages in the tables.
const DELETIONS_MIN: u64 = 1_000;
const MESSAGES_PER_DELETION_MAX: u64 = 10;
/// It waits for pruning to pause, for so many looks at most.
const DEFERRED_CHECKS_MAX: u32 = 60;
const WRITE_POLL_INTERVAL: Duration = Duration::from_millis(5);
const CALLERS_MAX: usize = 16;

/// Bytes of tables and blobs.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct CompactionSummary {
    pub bytes_before: u64,
    pub bytes_after: u64,
}

pub(super) type CompactionResult = Result<CompactionSummary, String>;

/// The thread that compacts.
pub(super) struct Compactor {
    callers: SyncSender<oneshot::Sender<CompactionResult>>,
    thread: JoinHandle<()>,
}

impl Compactor {
    pub fn start(shared: Arc<Shared>) -> io::Result<Self> {
        let (callers, requests) = sync_channel(CALLERS_MAX);
        Ok(Self {
            callers,
            thread: thread::Builder::new().name("compactor".to_owned()).spawn(move || run(&shared, &requests))?,
        })
    }

    /// The caller is dropped if too many wait.
    pub fn request(&self, caller: oneshot::Sender<CompactionResult>) {
        let _ = self.callers.try_send(caller);
    }

    /// After the last write: RocksDB gives up all its work in the background.
    pub fn shutdown(self, rocks: &Rocks) {
        drop(self.callers);
        rocks.db().cancel_all_background_work(false);
        let _ = self.thread.join();
    }
}

fn run(shared: &Shared, requests: &Receiver<oneshot::Sender<CompactionResult>>) {
    let (mut previous_deletions, mut due_checks) = (0, 0);
    // What a compaction that failed has left is tried again only after all patience.
    let mut last_failed = false;
    loop {
        let callers: Vec<_> = match requests.recv_timeout(CHECK_INTERVAL) {
            Ok(first) => [first].into_iter().chain(requests.try_iter()).collect(),
            Err(RecvTimeoutError::Timeout) => Vec::new(),
            Err(RecvTimeoutError::Disconnected) => return,
        };
        let (messages, deletions) = count_log_rows(&shared.rocks);
        let pruning_paused = std::mem::replace(&mut previous_deletions, deletions) == deletions;
        due_checks =
            if deletions >= DELETIONS_MIN.max(messages / MESSAGES_PER_DELETION_MAX) { due_checks + 1 } else { 0 };
        if callers.is_empty() && due_checks < if pruning_paused && !last_failed { 1 } else { DEFERRED_CHECKS_MAX } {
            continue;
        }
        flush_lazy_writes(shared);
        let outcome = compact(&shared.rocks);
        match &outcome {
            Ok(c) => {
                tracing::info!("the store was compacted from {} to {} MiB", c.bytes_before >> 20, c.bytes_after >> 20)
            }
            Err(reason) => tracing::warn!("{reason}"),
        }
        (due_checks, last_failed) = (0, outcome.is_err());
        callers.into_iter().for_each(|caller| _ = caller.send(outcome.clone()));
    }
}

/// Pruning is lazy: its last deletions may still wait in memory when the core calls them done.
fn flush_lazy_writes(shared: &Shared) {
    let enqueued = shared.queue.flush_now();
    let written = || shared.written_persists.iter().map(|count| count.load(Ordering::Acquire)).sum::<u64>();
    while written() < enqueued && shared.stats.failed.get() == 0 {
        thread::sleep(WRITE_POLL_INTERVAL);
    }
}

/// Messages and deletions, in tables and in memory.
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

fn sst_files(rocks: &Rocks, family: Family) -> impl Iterator<Item = rocksdb::LiveFile> {
    rocks.db().live_files().into_iter().flatten().filter(move |file| file.column_family_name == family.name())
}

fn compact(rocks: &Rocks) -> CompactionResult {
    let (db, to_error) = (rocks.db(), |e: rocksdb::Error| format!("the store cannot be compacted: {e}"));
    // The write-ahead log goes when every family is flushed.
    Family::ALL.into_iter().try_for_each(|family| db.flush_cf(rocks.cf_handle(family))).map_err(to_error)?;
    let bytes_before = rocks.gauges().live_bytes;
    let old_files: Vec<String> = sst_files(rocks, Family::Log).map(|file| file.name).collect();
    // Usually only the oldest quarter of the blob files is written anew.
    let set_blob_gc_cutoff =
        |cutoff| db.set_options_cf(rocks.cf_handle(Family::Log), &[("blob_garbage_collection_age_cutoff", cutoff)]);
    set_blob_gc_cutoff("1.0").map_err(to_error)?;
    let mut options = CompactOptions::default();
    options.set_bottommost_level_compaction(BottommostLevelCompaction::ForceOptimized);
    for family in Family::ALL {
        db.compact_range_cf_opt(rocks.cf_handle(family), None::<&[u8]>, None::<&[u8]>, &options);
    }
    set_blob_gc_cutoff("0.25").map_err(to_error)?;
    // That call tells no error.
    if sst_files(rocks, Family::Log).any(|file| file.num_deletions > 0 && old_files.contains(&file.name)) {
        return Err(format!(
            "the store was not compacted: the server stops, a table is damaged, or the disk lacks up to {} MiB beside its reserve",
            bytes_before >> 20
        ));
    }
    Ok(CompactionSummary { bytes_before, bytes_after: rocks.gauges().live_bytes })
}
