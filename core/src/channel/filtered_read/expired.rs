//! Treats expired messages like deleted ones in the reads for a conversation: they do not count as unread, and they do
//! not take the place of the newest message (semantics 6.4).
//!
//! Only a log row shows whether its message has expired. The head row has the last seq of a message with an expiry
//! time, so a read that lies above this seq loads no additional row. Other reads examine at most
//! `EXPIRY_SCAN_ROWS_MAX` rows. The next retention pass deletes the expired messages beyond this limit.

use super::{FilterPhase, FilteredRead, SeqRange};
use crate::channel::read_range::log_key;
use crate::ctx::Ctx;
use crate::limits;
use crate::shard_msg::{ReadJob, ReadKind};
use crate::store::{Family, Page, Query, Record, keys};

/// Minimum size of a log page while a read skips expired messages.
const SKIP_PAGE_BYTES_MIN: usize = 64 * 1_024;

/// Returns `true` if a read of this kind must not count expired messages.
pub(super) const fn hides_expired(kind: &ReadKind) -> bool {
    matches!(kind, ReadKind::Newest { .. } | ReadKind::Latest { .. } | ReadKind::Unread { count: 1.. })
}

impl FilteredRead {
    /// Restarts the selection for older messages and returns `true` if all messages that were selected and read have
    /// expired.
    pub(super) fn continue_past_expired(&mut self, ctx: &Ctx, job: &ReadJob) -> bool {
        let (ReadKind::Newest { count, .. } | ReadKind::Latest { count, .. }) = job.kind else { return false };
        // A restarted selection can find more messages than were requested. The newest ones come first.
        self.response.records.truncate(count as usize);
        let page = u64::from(ctx.config.page_sizes.find).min(self.expiry_rows_left);
        if !self.response.records.is_empty() || count == 0 || page == 0 || self.unscanned.len() == 0 {
            return false;
        }
        (self.phase, self.remaining, self.expiry_rows_left) =
            (FilterPhase::Selecting, page, self.expiry_rows_left - page);
        true
    }

    /// Returns the size limit of a log page in the `Reading` phase. Expired messages do not use up the size budget of
    /// the response, so a read that skips them needs pages of a minimum size.
    pub(super) fn log_page_bytes(&self) -> u32 {
        let is_skipping = self.expiry_rows_left < limits::EXPIRY_SCAN_ROWS_MAX;
        self.bytes_left.max(if is_skipping { SKIP_PAGE_BYTES_MIN } else { 0 }) as u32
    }

    /// Returns the query for the next counted messages that may have expired. Returns `None` if there are none, or if
    /// the read is not counting.
    pub(super) fn next_expiry_query(&mut self, ctx: &Ctx) -> Option<Query> {
        if self.phase != FilterPhase::Counting {
            return None;
        }
        if self.expiry_rows_left == 0 {
            self.selected.clear();
        }
        let SeqRange { lo, hi, reverse } = *self.selected.front()?;
        self.phase = FilterPhase::CountingExpired;
        let (from, to) = (log_key(self.slot, self.channel_no, lo), log_key(self.slot, self.channel_no, hi + 1));
        let (rows_max, bytes_max) = (ctx.config.page_sizes.log, ctx.config.page_sizes.scan_bytes);
        Some(Query::Range { family: Family::Log, from, to, rows_max, bytes_max, reverse })
    }

    /// Counts the expired messages of a log page as hidden. Returns `None` if a row is corrupt.
    pub(super) fn count_expired(&mut self, ctx: &Ctx, job: &ReadJob, (rows, more): Page) -> Option<()> {
        let mut seqs = self.selected.pop_front()?;
        for (key, row) in rows {
            let record = Record::decode(keys::parse_log_seq(&key)?, &row).ok()?;
            seqs.take(seqs.offset_of(record.seq) + 1);
            // Large messages use up the limit faster, so that the limit also bounds the bytes that are read.
            self.expiry_rows_left = self.expiry_rows_left.saturating_sub(1 + row.len() as u64 / 4_096);
            // A range can include deleted and invisible messages, which are already counted as hidden.
            if ctx.age_clock().has_expired(&record) && !self.deleted.contains(record.seq) && job.is_visible(&record) {
                (self.response.hidden, self.remaining) = (self.response.hidden + 1, self.remaining.saturating_add(1));
            }
        }
        if more {
            self.selected.push_front(seqs);
        }
        self.phase = FilterPhase::Counting;
        Some(())
    }
}
