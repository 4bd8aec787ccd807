//! Reads channel logs from the store for lagging followers (cluster-and-raft 4.21).
//!
//! Each read can return 1 MiB, and a node that was offline lags in all channels at once. The number of concurrent reads
//! is therefore limited, to bound the memory that they use.

use crate::channel::copy::deleted_run_end;
use crate::channel::log::{SeqRange, decode_row};
use crate::channel::{ChannelLoad, Channels, limits};
use crate::ctx::Ctx;
use crate::error::StoreFault;
use crate::map::BTreeMap;
use crate::raft::group::Input;
use crate::raft::message::{Body, Entry};
use crate::router::Router;
use crate::slot::Slots;
use crate::store::{Family, Query, QueryResult, Record, keys};
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::ops::RangeInclusive;

/// Identifies a log read: the channel's slab index, its activation number, and the Raft group's request id.
pub(super) type LogReadId = (u32, u64, u64);

/// The log reads that the channels of one shard make for their followers.
#[derive(Clone, Debug, Default)]
pub(super) struct FollowerReads {
    /// Reads that were sent to the store, with the seqs that each one requests.
    in_flight: BTreeMap<LogReadId, RangeInclusive<u64>>,
    /// Reads that wait because the concurrency limit is reached, oldest first.
    waiting: VecDeque<LogReadId>,
}

impl FollowerReads {
    /// Starts the read, or queues its id if the concurrency limit is reached.
    pub fn start(&mut self, ctx: &mut Ctx, read_id: LogReadId, seqs: RangeInclusive<u64>, query: Query) {
        if self.in_flight.len() >= ctx.config.page_sizes.log_reads as usize {
            return self.waiting.push_back(read_id);
        }
        self.in_flight.insert(read_id, seqs);
        ctx.load(ChannelLoad::Entries { index: read_id.0, activation: read_id.1, request: read_id.2 }, [query]);
    }

    /// Returns the number of reads in flight and the number of queued reads.
    pub fn in_flight_counts(&self) -> (usize, usize) {
        (self.in_flight.len(), self.waiting.len())
    }
}

impl Channels {
    /// Repeats a read that has met a corrupt block with the first half of its seqs, or returns `None`. The follower
    /// needs the rows before that block, because they may be corrupt on the next leader.
    ///
    /// If the read starts with deleted seqs, it is limited to them instead, and `results` becomes an empty page.
    fn shorten_corrupt_read(
        &mut self,
        ctx: &mut Ctx,
        read_id: LogReadId,
        results: Option<&mut Vec<QueryResult>>,
    ) -> Option<()> {
        let results = results?;
        let deletions = if results.len() > 1 { results.pop() } else { None };
        let [QueryResult::Unreadable(StoreFault::Corrupt)] = results.as_slice() else { return None };
        let (index, activation, request) = read_id;
        let channel = self.get(index, activation)?;
        let log = channel.log_id();
        let head = &channel.replica.head;
        let deletions_query = (head.has_deletions() && deletions.is_none())
            .then(|| Query::Get { family: Family::Meta, key: keys::deletions(log.slot, head.row().generation) });
        let distributed = channel.replica.group.as_ref()?.distributed();
        let seqs = self.replicas.log_reads.in_flight.get_mut(&read_id)?;
        let first = *seqs.start();
        let mut last = *seqs.end();
        if let Some(deleted_to) = deleted_run_end(deletions, first, distributed) {
            *seqs = first..=last.min(deleted_to);
            results[0] = QueryResult::Page { rows: Vec::new(), more: false };
            return None;
        }
        if deletions_query.is_none() {
            last = (first < last).then(|| first.midpoint(last))?;
        }
        *seqs = first..=last;
        let query = log.scan(SeqRange::ascending(first, last), ctx.config.page_sizes.append, limits::APPEND_BYTES_MAX);
        let queries = core::iter::once(query).chain(deletions_query);
        ctx.load(ChannelLoad::Entries { index, activation, request }, queries);
        Some(())
    }

    /// Passes the loaded log entries to the Raft group that requested them, then resumes queued reads.
    ///
    /// `results` is `None` if the load failed.
    pub(in crate::channel) fn on_entries_loaded(
        &mut self,
        ctx: &mut Router,
        slots: &mut Slots,
        read_id: LogReadId,
        mut results: Option<Vec<QueryResult>>,
    ) {
        if self.shorten_corrupt_read(ctx, read_id, results.as_mut()).is_some() {
            return;
        }
        let entries = QueryResult::page(results).ok().and_then(|(rows, more)| {
            let decode_entry = |row: (bytes::Bytes, bytes::Bytes)| {
                let Record { seq, epoch, .. } =
                    decode_row(&row).inspect_err(|_| ctx.report_invalid_row(&row.1)).ok()?;
                Some(Entry { index: seq, epoch, body: Body::Data(row.1) })
            };
            let entries = rows.into_iter().map(decode_entry).collect::<Option<Vec<Entry>>>()?;
            self.fill_pruned(ctx, read_id, entries, more)
        });
        self.complete_log_read(ctx, slots, read_id, entries);
        self.replicas.log_reads.in_flight.remove(&read_id);
        // Answer the queued reads with an empty result instead of starting them, because their seq ranges may be out of
        // date. Each Raft group then requests the entries that its follower needs now, unless the link to that follower
        // has become full.
        while self.replicas.log_reads.in_flight.len() < ctx.config.page_sizes.log_reads as usize
            && let Some(next) = self.replicas.log_reads.waiting.pop_front()
        {
            self.complete_log_read(ctx, slots, next, Some(Vec::new()));
        }
    }

    /// Returns `stored` with a [`Body::Pruned`] entry for each range of missing rows, so that replication always sees a
    /// contiguous log. A row is missing if its message was deleted and pruned, or if a restore skipped its seq.
    ///
    /// `more` is `true` if the loaded page ended before the requested range did. A result of `None` fails the read.
    fn fill_pruned(&self, ctx: &mut Ctx, read_id: LogReadId, stored: Vec<Entry>, more: bool) -> Option<Vec<Entry>> {
        let replica = &self.slab.get(read_id.0 as usize).filter(|c| c.activation == read_id.1)?.replica;
        let group = replica.group.as_ref()?;
        // Only entries that were distributed to their recipients are pruned.
        let prunable_to = if replica.head.has_deletions() { group.distributed() } else { 0 };
        let (mut first, requested_to) = self.replicas.log_reads.in_flight.get(&read_id)?.clone().into_inner();
        let loaded_to = if more { stored.last()?.index } else { requested_to };
        let mut stored = stored.into_iter().peekable();
        let mut entries = Vec::new();
        while first <= loaded_to && entries.len() < ctx.config.page_sizes.append as usize {
            let entry = match stored.next_if(|entry| entry.index == first) {
                Some(entry) => entry,
                None if first > prunable_to => break,
                None => {
                    let epoch = group.log().epoch_of(first);
                    let missing_to = stored.peek().map_or(loaded_to, |next| next.index - 1);
                    let index = missing_to.min(prunable_to).min(group.log().epoch_end(epoch).index);
                    ctx.counters.channel.tombstones_sent += 1;
                    Entry { index, epoch, body: Body::Pruned { first } }
                }
            };
            first = entry.index + 1;
            entries.push(entry);
        }
        (!entries.is_empty()).then_some(entries)
    }

    fn complete_log_read(
        &mut self,
        ctx: &mut Router,
        slots: &mut Slots,
        read_id: LogReadId,
        entries: Option<Vec<Entry>>,
    ) {
        let (index, activation, request) = read_id;
        if self.get(index, activation).is_some() {
            self.step(ctx, slots, index, Input::LogRead { request, entries });
        }
    }
}
