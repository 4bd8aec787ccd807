//! The rows that a shard's leaders appended last. Feeds want most messages within seconds, and finding them in the store again would
//! take a twentieth of all that a message costs. Results do not depend on what is here.

use super::Channels;
use super::read::empty_response;
use crate::ctx::Ctx;
use crate::ids::FeedKind;
use crate::limits;
use crate::shard_msg::{ReadJob, ReadKind, ReadResponse};
use crate::store::Record;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use bytes::Bytes;

/// Rows of all channels, numbered in the order in which they came.
#[derive(Clone, Debug, Default)]
pub(super) struct RecentCache {
    /// With the number of feeds that have not read each yet. It is empty when all have.
    rows: VecDeque<(Bytes, u32)>,
    /// Number of the oldest.
    first_id: u64,
    bytes: usize,
}

/// The numbers of the last rows of one log. It goes when its replica ceases to lead, so none of them was cut.
#[derive(Clone, Debug, Default)]
pub(super) struct CachedRowIds {
    ids: VecDeque<u64>,
    /// Of the last one.
    last_seq: u64,
}

/// How many feeds may want a row that is appended now.
pub(super) fn reader_count(ctx: &Ctx) -> u32 {
    let feeds = ctx.config.hooks.feeds.iter().map(|config| config.feed);
    let log_feeds = feeds.filter(|feed| matches!(feed.kind, FeedKind::Stored | FeedKind::Offline));
    log_feeds.filter(|feed| !ctx.hook_sources.failing_feeds.contains(feed)).count() as u32
}

impl RecentCache {
    pub fn add(&mut self, ctx: &Ctx, cached: &mut CachedRowIds, seq: u64, row: &Bytes, readers: u32) {
        if cached.last_seq + 1 != seq {
            cached.ids.clear();
        }
        while cached.ids.pop_front_if(|id| *id < self.first_id).is_some() {}
        cached.ids.push_back(self.first_id + self.rows.len() as u64);
        cached.last_seq = seq;
        self.bytes += row.len();
        self.rows.push_back((row.clone(), readers));
        while self.rows.front().is_some_and(|(_, readers)| *readers == 0)
            || self.bytes > limits::RECENT_CACHE_BYTES
            || self.rows.len() > ctx.config.page_sizes.recent_cache as usize
        {
            self.bytes -= self.rows.pop_front().map_or(0, |(row, _)| row.len());
            self.first_id += 1;
        }
    }

    /// A feed reads a row. The last one frees it, so that receivers that keep up cost little memory.
    fn take(&mut self, cached: &CachedRowIds, seq: u64) -> Option<Bytes> {
        let at = (cached.ids.len() as u64).checked_sub(cached.last_seq.checked_sub(seq)? + 1)?;
        let (row, readers) = self.rows.get_mut(cached.ids[at as usize].checked_sub(self.first_id)? as usize)?;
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
    pub(super) fn read_recent(&mut self, job: &ReadJob) -> Option<ReadResponse> {
        let ReadKind::Log { from, to, .. } = job.kind else { return None };
        let channel = &self.slab[*self.by_key.get(&job.channel)? as usize];
        let last_seq = job.kind.end_of(channel.head.row().generation, channel.hw());
        let cached = &channel
            .outgoing
            .hook_tasks
            .as_ref()
            .filter(|_| to <= last_seq && !channel.head.has_deletions())?
            .cached_rows;
        let (mut rows, mut bytes) = (Vec::with_capacity(cached.ids.len().min((to + 1 - from) as usize)), 0);
        for seq in from..=to {
            let row = self.recent_cache.take(cached, seq)?;
            bytes += row.len();
            rows.push(row);
            if bytes >= limits::HOOK_READ_BYTES as usize {
                break;
            }
        }
        Some(ReadResponse {
            last: last_seq,
            records: Record::decode_unchecked(from, &rows).ok()?,
            ..empty_response(Ok(()))
        })
    }
}
