//! Caches the log rows that the channel leaders of a shard appended most recently, so that hook feeds can read them
//! from memory.
//!
//! A hook feed sends one kind of event to one hook receiver, such as stored messages to the webhook. Feeds read most
//! messages within seconds of the append. Loading those messages from the store would account for about 5% of the cost
//! of processing a message. The cache does not change the result of any read.

use super::Reads;
use crate::channel::Channels;
use crate::channel::fanout::Fanout;
use crate::channel::limits;
use crate::config::ShardConfig;
use crate::ctx::Ctx;
use crate::ids::FeedKind;
use crate::router::Router;
use crate::shard_msg::{ReadJob, ReadKind, ReadResponse};
use crate::store::Record;
use crate::time::Instant;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use bytes::Bytes;

#[derive(Clone, Debug)]
struct CachedRow {
    /// Empty after all feeds have read the row.
    row: Bytes,
    /// The number of feeds that have not read the row yet. It may never reach 0: for example, the feed of offline
    /// messages skips a message whose recipients were all online.
    readers: u32,
    /// The memory that the row took when it was cached, in bytes.
    size: u32,
    expires_at: Instant,
}

impl CachedRow {
    fn new(row: Bytes, readers: u32, now: Instant) -> Self {
        let size = (row.len() + size_of::<Self>()) as u32;
        Self { row, readers, size, expires_at: now + limits::RECENT_CACHE_TTL }
    }
}

/// The cached rows of all channels. Rows have consecutive ids in insertion order.
#[derive(Clone, Debug, Default)]
pub(super) struct RecentCache {
    rows: VecDeque<CachedRow>,
    /// The id of the oldest row.
    first_id: u64,
    /// The total size of `rows`. A row that all feeds have read still counts, because adjacent rows share a buffer.
    bytes: usize,
}

/// The cache ids of the last rows of one log.
///
/// The ids are dropped when the replica stops leading, so they never refer to a truncated entry. They are also dropped
/// when the channel's lists change, so the recipients of a cached row need not be authorized again.
#[derive(Clone, Debug, Default)]
pub(in crate::channel) struct CachedRowIds {
    ids: VecDeque<u64>,
    /// The seq of the last row in `ids`.
    last_seq: u64,
}

/// Returns the number of feeds that are expected to read a newly appended row. Feeds whose last hook call failed are
/// not counted, because they are unlikely to read the row soon.
fn reader_count(ctx: &Ctx) -> u32 {
    let feeds = ctx.config.hooks.feeds.iter().map(|config| config.feed);
    let log_feeds = feeds.filter(|feed| matches!(feed.kind, FeedKind::Stored | FeedKind::Offline));
    log_feeds.filter(|feed| !ctx.hooks.failing_feeds.contains(feed)).count() as u32
}

impl RecentCache {
    /// Caches the row for `seq`, and adds its id to `cached`.
    fn add(&mut self, cached: &mut CachedRowIds, seq: u64, row: CachedRow) {
        if cached.last_seq + 1 != seq {
            cached.ids.clear();
        }
        while cached.ids.pop_front_if(|id| *id < self.first_id).is_some() {}
        cached.ids.push_back(self.first_id + self.rows.len() as u64);
        cached.last_seq = seq;
        self.bytes += row.size as usize;
        self.rows.push_back(row);
    }

    /// Evicts the oldest rows if all feeds have read them, if they have expired, or if the cache is over its limits.
    fn evict(&mut self, config: &ShardConfig, now: Instant) {
        while self.rows.front().is_some_and(|oldest| oldest.readers == 0 || oldest.expires_at <= now)
            || self.bytes * config.queue_divisor > limits::RECENT_CACHE_BYTES
            || self.rows.len() > config.page_sizes.recent_cache as usize
        {
            self.bytes -= self.rows.pop_front().map_or(0, |oldest| oldest.size as usize);
            self.first_id += 1;
        }
    }

    /// Returns the cached row for `seq`, and counts it as read by one feed. The last feed's read releases the row.
    fn take(&mut self, cached: &CachedRowIds, seq: u64) -> Option<Bytes> {
        let at = (cached.ids.len() as u64).checked_sub(cached.last_seq.checked_sub(seq)? + 1)?;
        let entry = self.rows.get_mut(cached.ids[at as usize].checked_sub(self.first_id)? as usize)?;
        entry.readers = entry.readers.checked_sub(1)?;
        Some(if entry.readers > 0 { entry.row.clone() } else { core::mem::take(&mut entry.row) })
    }
}

impl Reads {
    /// Caches the row that a channel's leader has appended at `seq`, if a feed is expected to read it.
    pub fn cache_row(&mut self, ctx: &Router, fanout: &mut Fanout, seq: u64, row: &Bytes) {
        if let readers @ 1.. = reader_count(ctx) {
            let cached = fanout.on_appended_for_feeds(seq);
            self.recent_cache.add(cached, seq, CachedRow::new(row.clone(), readers, ctx.now.mono));
            self.recent_cache.evict(&ctx.config, ctx.now.mono);
        }
    }
}

impl Channels {
    /// Serves a feed's read from the cache, or returns `None` on a miss.
    ///
    /// Committed entries never change, so the Raft group does not need to confirm this read.
    pub(super) fn read_recent(&mut self, ctx: &Ctx, job: &ReadJob) -> Option<ReadResponse> {
        let ReadKind::Log { from, to, .. } = job.kind else { return None };
        if !job.viewer.is_backend() {
            return None;
        }
        let channel = &self.slab[*self.by_key.get(&job.channel)? as usize];
        let last_seq = job.kind.last_visible_seq(channel.replica.head().row().generation, channel.hw());
        let cached =
            channel.fanout.cached_rows().filter(|_| to <= last_seq && !channel.replica.head().has_deletions())?;
        let mut rows = Vec::with_capacity(cached.ids.len().min((to + 1 - from) as usize));
        let mut bytes = 0;
        for seq in from..=to {
            let row = self.reads.recent_cache.take(cached, seq)?;
            bytes += row.len();
            rows.push(row);
            if bytes >= ctx.config.page_sizes.hook_read_bytes as usize {
                break;
            }
        }
        Some(ReadResponse {
            last: last_seq,
            records: Record::decode_unchecked(from, &rows).ok()?,
            ..ReadResponse::empty(Ok(()))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use core::time::Duration;

    const ROW: Bytes = Bytes::from_static(&[0; 1_024]);

    #[test]
    fn unread_rows_expire() {
        let (mut cache, mut ids) = (RecentCache::default(), CachedRowIds::default());
        for seq in 1..=1_000 {
            let now = Instant(0) + Duration::from_secs(seq);
            cache.add(&mut ids, seq, CachedRow::new(ROW, 1, now));
            cache.evict(&ShardConfig::default(), now);
        }
        let last_expired = 1_000 - limits::RECENT_CACHE_TTL.as_secs();
        assert!(cache.take(&ids, last_expired).is_none());
        assert_eq!(cache.take(&ids, last_expired + 1), Some(ROW));
    }

    #[test]
    fn rows_between_unread_rows_count_toward_the_limit_of_a_small_host() {
        let config = ShardConfig { queue_divisor: 8, ..ShardConfig::default() };
        let (mut cache, mut ids) = (RecentCache::default(), CachedRowIds::default());
        for seq in 1..=10_000 {
            cache.add(&mut ids, seq, CachedRow::new(ROW, 1, Instant(0)));
            cache.evict(&config, Instant(0));
            if seq % 8 != 0 {
                assert_eq!(cache.take(&ids, seq), Some(ROW));
            }
        }
        assert!(cache.rows.len() * ROW.len() <= limits::RECENT_CACHE_BYTES / 8);
    }
}
