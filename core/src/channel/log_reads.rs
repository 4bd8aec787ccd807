//! Logs that are read for followers that lag (cluster-and-raft 4.21). Each read may bring a MiB, and a node that was away lags in all
//! channels at once, so they take turns.

use super::Channels;
use crate::ctx::{Ctx, LoadWaiter};
use crate::map::BTreeMap;
use crate::mutants::Mutant;
use crate::raft::group::Input;
use crate::raft::message::{Body, Entry};
use crate::slot::Slots;
use crate::store::{Found, Query, Record, keys};
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::ops::RangeInclusive;

/// Index of a channel, the number of its replica, and that one's number of the request.
pub type LogRead = (u32, u64, u64);

/// See the module.
#[derive(Clone, Debug, Default)]
pub(super) struct LogReads {
    /// With the seqs that each asks for.
    open: BTreeMap<LogRead, RangeInclusive<u64>>,
    waiting: VecDeque<LogRead>,
}

impl LogReads {
    /// Reads the page, or lets the request wait.
    pub fn begin(&mut self, ctx: &mut Ctx, read: LogRead, seqs: RangeInclusive<u64>, page: Query) {
        if self.open.len() >= ctx.config.pages.log_reads as usize {
            return self.waiting.push_back(read);
        }
        self.open.insert(read, seqs);
        ctx.load(LoadWaiter::ChannelEntries(read.0, read.1, read.2), [page]);
    }

    /// Those that the store has, and those that wait for their turn.
    pub fn under_way(&self) -> (usize, usize) {
        (self.open.len(), self.waiting.len())
    }
}

impl Channels {
    /// Entries for a follower were read; `None` = the store could not.
    pub fn on_entries(&mut self, ctx: &mut Ctx, slots: &mut Slots, read: LogRead, found: Option<Vec<Found>>) {
        let entry = |(key, row): (bytes::Bytes, bytes::Bytes)| {
            let index = keys::parse_log_seq(&key)?;
            let epoch = Record::decode(index, &row).ok()?.epoch;
            Some(Entry { index, epoch, body: Body::Data(row) })
        };
        let entries = Found::page(found).ok().and_then(|(rows, more)| {
            let entries = rows.into_iter().map(entry).collect::<Option<_>>()?;
            self.with_tombstones(ctx, read, entries, more)
        });
        self.answer_log_read(ctx, slots, read, entries);
        self.log_reads.open.remove(&read);
        // Given nothing, a replica asks again for what its follower lacks by now, unless the link to that one has filled meanwhile.
        while self.log_reads.open.len() < ctx.config.pages.log_reads as usize
            && let Some(next) = self.log_reads.waiting.pop_front()
        {
            self.answer_log_read(ctx, slots, next, Some(Vec::new()));
        }
    }

    /// Fills the holes that pruning has left, so that replication never meets one. `more`: the page ended before the seqs did.
    fn with_tombstones(&mut self, ctx: &mut Ctx, read: LogRead, found: Vec<Entry>, more: bool) -> Option<Vec<Entry>> {
        let channel = self.slab.get(read.0 as usize).filter(|c| c.replica == read.1 && c.head.has_deletions());
        let Some(group) = channel.and_then(|channel| channel.group.as_ref()) else { return Some(found) };
        let (mut found, mut all) = (found.into_iter().peekable(), Vec::new());
        for index in self.log_reads.open.get(&read)?.clone() {
            if let Some(entry) = found.next_if(|entry| entry.index == index) {
                all.push(entry);
            } else if (more && found.peek().is_none()) || index > group.distributed() {
                break;
            } else {
                if ctx.mutant(Mutant::HolesNotFilled) {
                    return None;
                }
                let epoch = group.log().epoch_of(index);
                all.push(Entry { index, epoch, body: Body::Data(self.rows.encode(&Record::tombstone(index, epoch))) });
                ctx.counters.tombstones_sent += 1;
            }
        }
        Some(all)
    }

    fn answer_log_read(&mut self, ctx: &mut Ctx, slots: &mut Slots, read: LogRead, entries: Option<Vec<Entry>>) {
        let (index, replica, request) = read;
        if self.get_replica(index, replica).is_some() {
            self.step(ctx, slots, index, Input::LogRead { request, entries });
        }
    }
}
