//! The writer threads, which insert the rows of a large round into the memtables in parallel.
//!
//! RocksDB inserts in parallel only for concurrent calls of `Write`. It queues such calls, and combines all calls that
//! are waiting into one *write group*. For a group of synced writes, it appends one WAL record, syncs it, and then lets
//! each caller insert its own rows. The next group starts only after that. The WAL therefore still has at most one
//! unsynced record, and readers never see a part of a batch.
//!
//! The storage thread splits a round by shard, which preserves the order of each shard's persists. It writes the
//! smallest shard itself, as the first group. Meanwhile, the writer threads queue up with the other shards, and form
//! the second group. A parallel round thus takes two syncs, or more if a thread is late, so it pays off only for many
//! rows.

use super::{AbortOnPanic, Shared};
use crate::queue::Persist;
use crate::rocks::WriteStats;
use std::cmp::Reverse;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::{self, JoinHandle};
use std::time::Duration;
use std::{io, mem};
use wukong_api::store::WriteBatch;

/// The minimum number of rows in a parallel round. For fewer rows, waking the threads would take a large share of the
/// time that they save.
const PARALLEL_ROWS_MIN: u64 = 512;
/// The approximate time that parallel inserts save per row.
const SAVING_PER_ROW: Duration = Duration::from_nanos(500);

type WriteResult = Result<WriteStats, rocksdb::Error>;

/// The batches of one or more shards, which one thread writes.
#[derive(Default)]
struct Part {
    batches: Vec<WriteBatch>,
    rows: u64,
}

/// The writer threads. Dropping the pool joins them.
pub(super) struct WriterPool {
    threads: Vec<(Sender<Part>, JoinHandle<()>)>,
    results: Receiver<WriteResult>,
}

impl WriterPool {
    /// Starts `StorageOptions::writer_threads` threads.
    pub fn start(shared: &Arc<Shared>) -> io::Result<Self> {
        let (result_tx, results) = channel();
        let mut pool = Self { threads: Vec::new(), results };
        for n in 0..shared.options.writer_threads {
            let shared = Arc::clone(shared);
            let result_tx = result_tx.clone();
            let (part_tx, parts) = channel::<Part>();
            let thread = thread::Builder::new().name(format!("writer-{n}")).spawn(move || {
                let _guard = AbortOnPanic;
                crate::perf_context::disable();
                for part in parts {
                    // The pool keeps the receiver until this thread has exited.
                    let _ = result_tx.send(shared.rocks.write_and_sync(part.batches.iter()));
                }
            })?;
            pool.threads.push((part_tx, thread));
        }
        Ok(pool)
    }

    /// Returns `true` if [`Self::write_and_sync`] is likely to be faster for `round` than a write by one thread.
    /// `sync_time` is the duration of a recent sync, or `None` if the caller needs a round that measures it again.
    pub fn should_write_in_parallel(&self, shared: &Shared, round: &[Persist], sync_time: Option<Duration>) -> bool {
        let faults = &shared.options.faults;
        if self.threads.is_empty() || faults.unsafe_no_sync {
            return false;
        }
        let mut rows = vec![0; shared.written_persists.len()];
        round.iter().for_each(|persist| rows[usize::from(persist.shard.0)] += u64::from(persist.batch.len()));
        if faults.always_parallel {
            return rows.iter().filter(|rows| **rows > 0).count() > 1;
        }
        let moved = rows_off_critical_path(rows);
        let saving = SAVING_PER_ROW * u32::try_from(moved).unwrap_or(u32::MAX);
        moved >= PARALLEL_ROWS_MIN && sync_time.is_some_and(|sync_time| saving >= sync_time)
    }

    /// Takes the batches out of `round`, writes them in parallel, and returns when all of them are synced.
    ///
    /// # Errors
    /// Fails if any write or sync fails. Some of the batches may then be durable.
    pub fn write_and_sync(&self, shared: &Shared, round: &mut [Persist]) -> WriteResult {
        let (first, others) = split_round(round, shared.written_persists.len(), self.threads.len());
        let mut pending = 0;
        for (part, (part_tx, _)) in others.into_iter().zip(&self.threads).filter(|(part, _)| part.rows > 0) {
            part_tx.send(part).expect("a writer thread runs until the pool is dropped");
            pending += 1;
        }
        let own_result = shared.rocks.write_and_sync(first.batches.iter());
        // Wait for all threads even after a failure, so that no write outlasts its round.
        let results: Vec<WriteResult> = self.results.iter().take(pending).collect();
        results.into_iter().try_fold(own_result?, |sum, result| {
            result.map(|written| WriteStats { rows: sum.rows + written.rows, bytes: sum.bytes + written.bytes })
        })
    }
}

impl Drop for WriterPool {
    fn drop(&mut self) {
        for (part_tx, thread) in self.threads.drain(..) {
            drop(part_tx);
            // The join cannot fail, because a panic in a writer thread aborts the process.
            let _ = thread.join();
        }
    }
}

/// Returns the number of rows of all shards except the smallest and the largest. These two are always inserted one
/// after the other, so only the other rows can save time.
fn rows_off_critical_path(mut rows_by_shard: Vec<u64>) -> u64 {
    rows_by_shard.retain(|rows| *rows > 0);
    rows_by_shard.sort_unstable();
    rows_by_shard.pop();
    rows_by_shard.iter().skip(1).sum()
}

/// Takes the batches out of `round`. Returns those of the smallest shard, and `count` parts of similar size with the
/// other shards.
fn split_round(round: &mut [Persist], shards: usize, count: usize) -> (Part, Vec<Part>) {
    let new_parts = |count| (0..count).map(|_| Part::default()).collect::<Vec<_>>();
    let mut by_shard = new_parts(shards);
    let mut parts = new_parts(count);
    for persist in round {
        let part = &mut by_shard[usize::from(persist.shard.0)];
        part.rows += u64::from(persist.batch.len());
        part.batches.push(mem::take(&mut persist.batch));
    }
    by_shard.retain(|shard| shard.rows > 0);
    by_shard.sort_by_key(|shard| Reverse(shard.rows));
    let first = by_shard.pop().unwrap_or_default();
    for shard in by_shard {
        let smallest = parts.iter_mut().min_by_key(|part| part.rows).expect("a parallel round has a writer thread");
        smallest.rows += shard.rows;
        smallest.batches.extend(shard.batches);
    }
    (first, parts)
}

#[cfg(test)]
mod tests {
    use super::*;
    use wukong_api::PersistClass;
    use wukong_api::ids::{OpId, ShardId};
    use wukong_api::store::Family;

    #[test]
    fn split_keeps_each_shard_together_and_in_order() {
        let persist = |(shard, rows)| {
            let mut batch = WriteBatch::new();
            (0..rows).for_each(|_| batch.delete(Family::Meta, b"key"));
            Persist { shard: ShardId(shard), op: OpId(0), batch, class: PersistClass::Sync }
        };
        let mut round = [(0, 9), (1, 4), (2, 2), (0, 3), (3, 7), (4, 0), (1, 1)].map(persist);
        let (first, others) = split_round(&mut round, 6, 2);
        let sizes = |part: &Part| part.batches.iter().map(WriteBatch::len).collect::<Vec<_>>();
        assert_eq!([&first, &others[0], &others[1]].map(sizes), [vec![2], vec![9, 3], vec![7, 4, 1]]);
    }

    #[test]
    fn round_with_one_dominant_shard_gains_nothing() {
        assert_eq!(rows_off_critical_path(vec![0, 0]), 0);
        assert_eq!(rows_off_critical_path(vec![9_000, 0, 5]), 0);
        assert_eq!(rows_off_critical_path(vec![300, 100, 400, 200]), 500);
    }
}
