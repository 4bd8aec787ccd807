//! The rows that a shard's leaders appended last. Feeds want most messages within seconds, and finding them in the store again would
//! take a twentieth of all that a message costs. Results do not depend on what is here.

use super::Channels;
use super::read::empty;
use crate::ctx::Ctx;
use crate::ids::FeedKind;
use crate::limits;
use crate::mail::{ReadAnswer, ReadJob, Want};
use crate::store::Record;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use bytes::Bytes;

/// Rows of all channels, numbered in the order in which they came.
#[derive(Clone, Debug, Default)]
pub(super) struct Recent {
    /// With the number of feeds that have not read each yet. It is empty when all have.
    rows: VecDeque<(Bytes, u32)>,
    /// Number of the oldest.
    first: u64,
    bytes: usize,
}

/// The numbers of the last rows of one log. It goes when its replica ceases to lead, so none of them was cut.
#[derive(Clone, Debug, Default)]
pub(super) struct Numbers {
    numbers: VecDeque<u64>,
    /// Of the last one.
    seq: u64,
}

/// How many feeds may want a row that is appended now.
pub(super) fn readers(ctx: &Ctx) -> u32 {
    let feeds = ctx.config.hooks.feeds.iter().map(|config| config.feed);
    let of_logs = feeds.filter(|feed| matches!(feed.kind, FeedKind::Stored | FeedKind::Offline));
    of_logs.filter(|feed| !ctx.debtors.failing.contains(feed)).count() as u32
}

impl Recent {
    pub fn add(&mut self, ctx: &Ctx, of: &mut Numbers, seq: u64, row: &Bytes, readers: u32) {
        if of.seq + 1 != seq {
            of.numbers.clear();
        }
        while of.numbers.pop_front_if(|number| *number < self.first).is_some() {}
        of.numbers.push_back(self.first + self.rows.len() as u64);
        of.seq = seq;
        self.bytes += row.len();
        self.rows.push_back((row.clone(), readers));
        while self.rows.front().is_some_and(|(_, readers)| *readers == 0)
            || self.bytes > limits::RECENT_BYTES
            || self.rows.len() > ctx.config.pages.recent as usize
        {
            self.bytes -= self.rows.pop_front().map_or(0, |(row, _)| row.len());
            self.first += 1;
        }
    }

    /// A feed reads a row. The last one frees it, so that receivers that keep up cost little memory.
    fn take(&mut self, of: &Numbers, seq: u64) -> Option<Bytes> {
        let at = (of.numbers.len() as u64).checked_sub(of.seq.checked_sub(seq)? + 1)?;
        let (row, readers) = self.rows.get_mut(of.numbers[at as usize].checked_sub(self.first)? as usize)?;
        *readers = readers.checked_sub(1)?;
        if *readers > 0 {
            return Some(row.clone());
        }
        self.bytes -= row.len();
        Some(core::mem::take(row))
    }
}

impl Channels {
    /// The answer to a feed's read, if memory has it. What is committed stays so, and no group has to confirm that.
    pub(super) fn read_recent(&mut self, job: &ReadJob) -> Option<ReadAnswer> {
        let Want::Log { from, to, .. } = job.want else { return None };
        let channel = &self.slab[*self.by_key.get(&job.channel)? as usize];
        let last = job.want.end_of(channel.head.row().generation, channel.hw());
        let numbers = &channel.outgoing.owing.as_ref().filter(|_| to <= last && !channel.head.has_deletions())?.recent;
        let (mut rows, mut bytes) = (Vec::with_capacity(numbers.numbers.len().min((to + 1 - from) as usize)), 0);
        for seq in from..=to {
            let row = self.recent.take(numbers, seq)?;
            bytes += row.len();
            rows.push(row);
            if bytes >= limits::HOOK_READ_BYTES as usize {
                break;
            }
        }
        Some(ReadAnswer { last, records: Record::decode_own(from, &rows).ok()?, ..empty(Ok(())) })
    }
}
