//! Logs that are read for followers that lag (cluster-and-raft 4.21). Each read may bring a MiB, and a node that was away lags in all
//! channels at once, so they take turns.

use super::Channels;
use crate::ctx::{Ctx, LoadWaiter};
use crate::raft::group::Input;
use crate::raft::message::{Body, Entry};
use crate::slot::Slots;
use crate::store::{Found, Query, Record, keys};
use alloc::collections::VecDeque;
use alloc::vec::Vec;

/// Index of a channel, the number of its replica, and that one's number of the request.
pub type LogRead = (u32, u64, u64);

/// See the module.
#[derive(Clone, Debug, Default)]
pub(super) struct LogReads {
    open: u32,
    waiting: VecDeque<LogRead>,
}

impl LogReads {
    /// Reads the page, or lets the request wait.
    pub fn begin(&mut self, ctx: &mut Ctx, read: LogRead, page: Query) {
        if self.open >= ctx.config.pages.log_reads {
            return self.waiting.push_back(read);
        }
        self.open += 1;
        ctx.load(LoadWaiter::ChannelEntries(read.0, read.1, read.2), [page]);
    }

    /// Those that the store has, and those that wait for their turn.
    pub fn under_way(&self) -> (usize, usize) {
        (self.open as usize, self.waiting.len())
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
        let entries = Found::page(found).ok().and_then(|(rows, _)| rows.into_iter().map(entry).collect());
        self.answer_log_read(ctx, slots, read, entries);
        self.log_reads.open -= 1;
        // Given nothing, a replica asks again for what its follower lacks by now, unless the link to that one has filled meanwhile.
        while self.log_reads.open < ctx.config.pages.log_reads
            && let Some(next) = self.log_reads.waiting.pop_front()
        {
            self.answer_log_read(ctx, slots, next, Some(Vec::new()));
        }
    }

    fn answer_log_read(&mut self, ctx: &mut Ctx, slots: &mut Slots, read: LogRead, entries: Option<Vec<Entry>>) {
        let (index, replica, request) = read;
        if self.get_replica(index, replica).is_some() {
            self.step(ctx, slots, index, Input::LogRead { request, entries });
        }
    }
}
