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

const LOOK_EVERY: Duration = Duration::from_secs(10);
/// It is worth it when there are so many deletions, and one for every so many messages in the tables.
const DELETIONS_MIN: u64 = 1_000;
const ONE_IN: u64 = 10;
/// It waits for pruning to pause, for so many looks at most.
const PATIENCE: u32 = 60;
const WRITE_POLL: Duration = Duration::from_millis(5);
const CALLERS_MAX: usize = 16;

/// Bytes of tables and blobs.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Compacted {
    pub bytes_before: u64,
    pub bytes_after: u64,
}

pub(super) type Outcome = Result<Compacted, String>;

/// The thread that compacts.
pub(super) struct Compactor {
    callers: SyncSender<oneshot::Sender<Outcome>>,
    thread: JoinHandle<()>,
}

impl Compactor {
    pub fn start(shared: Arc<Shared>) -> io::Result<Self> {
        let (callers, waiting) = sync_channel(CALLERS_MAX);
        Ok(Self {
            callers,
            thread: thread::Builder::new().name("compactor".to_owned()).spawn(move || run(&shared, &waiting))?,
        })
    }

    /// The caller is dropped if too many wait.
    pub fn ask(&self, caller: oneshot::Sender<Outcome>) {
        let _ = self.callers.try_send(caller);
    }

    /// After the last write: RocksDB gives up all its work in the background.
    pub fn end(self, rocks: &Rocks) {
        drop(self.callers);
        rocks.db().cancel_all_background_work(false);
        let _ = self.thread.join();
    }
}

fn run(shared: &Shared, waiting: &Receiver<oneshot::Sender<Outcome>>) {
    let (mut seen, mut looks) = (0, 0);
    // What a compaction that failed has left is tried again only after all patience.
    let mut failed = false;
    loop {
        let callers: Vec<_> = match waiting.recv_timeout(LOOK_EVERY) {
            Ok(first) => [first].into_iter().chain(waiting.try_iter()).collect(),
            Err(RecvTimeoutError::Timeout) => Vec::new(),
            Err(RecvTimeoutError::Disconnected) => return,
        };
        let (messages, deletions) = rows_of_log(&shared.rocks);
        let paused = std::mem::replace(&mut seen, deletions) == deletions;
        looks = if deletions >= DELETIONS_MIN.max(messages / ONE_IN) { looks + 1 } else { 0 };
        if callers.is_empty() && looks < if paused && !failed { 1 } else { PATIENCE } {
            continue;
        }
        write_lazy(shared);
        let outcome = compact(&shared.rocks);
        match &outcome {
            Ok(c) => {
                tracing::info!("the store was compacted from {} to {} MiB", c.bytes_before >> 20, c.bytes_after >> 20)
            }
            Err(why) => tracing::warn!("{why}"),
        }
        (looks, failed) = (0, outcome.is_err());
        callers.into_iter().for_each(|caller| _ = caller.send(outcome.clone()));
    }
}

/// Pruning is lazy: its last deletions may still wait in memory when the core calls them done.
fn write_lazy(shared: &Shared) {
    let came = shared.queue.hurry();
    let written = || shared.written.iter().map(|count| count.load(Ordering::Acquire)).sum::<u64>();
    while written() < came && shared.stats.failed.get() == 0 {
        thread::sleep(WRITE_POLL);
    }
}

/// Messages and deletions, in tables and in memory.
fn rows_of_log(rocks: &Rocks) -> (u64, u64) {
    let in_memory = |what: &str| {
        let of = |part| rocks.property(Family::Log, &format!("rocksdb.num-{what}-{part}"));
        of("active-mem-table") + of("imm-mem-tables")
    };
    let (rows, deletions) = tables(rocks, Family::Log)
        .fold((in_memory("entries"), in_memory("deletes")), |(rows, gone), t| {
            (rows + t.num_entries, gone + t.num_deletions)
        });
    (rows.saturating_sub(deletions), deletions)
}

fn tables(rocks: &Rocks, family: Family) -> impl Iterator<Item = rocksdb::LiveFile> {
    rocks.db().live_files().into_iter().flatten().filter(move |table| table.column_family_name == family.name())
}

fn compact(rocks: &Rocks) -> Outcome {
    let (db, failed) = (rocks.db(), |e: rocksdb::Error| format!("the store cannot be compacted: {e}"));
    // The write-ahead log goes when every family is flushed.
    Family::ALL.into_iter().try_for_each(|family| db.flush_cf(rocks.family(family))).map_err(failed)?;
    let bytes_before = rocks.gauges().live_bytes;
    let old: Vec<String> = tables(rocks, Family::Log).map(|table| table.name).collect();
    // Usually only the oldest quarter of the blob files is written anew.
    let blobs = |share| db.set_options_cf(rocks.family(Family::Log), &[("blob_garbage_collection_age_cutoff", share)]);
    blobs("1.0").map_err(failed)?;
    let mut options = CompactOptions::default();
    options.set_bottommost_level_compaction(BottommostLevelCompaction::ForceOptimized);
    for family in Family::ALL {
        db.compact_range_cf_opt(rocks.family(family), None::<&[u8]>, None::<&[u8]>, &options);
    }
    blobs("0.25").map_err(failed)?;
    // That call tells no error.
    if tables(rocks, Family::Log).any(|table| table.num_deletions > 0 && old.contains(&table.name)) {
        return Err(format!(
            "the store was not compacted: the server stops, a table is damaged, or the disk lacks up to {} MiB beside its reserve",
            bytes_before >> 20
        ));
    }
    Ok(Compacted { bytes_before, bytes_after: rocks.gauges().live_bytes })
}
