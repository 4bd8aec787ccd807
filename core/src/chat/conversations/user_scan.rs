//! Helpers for calls that scan all channels of a user: paging through the user's rows, and limiting the number of
//! concurrent channel reads.

use super::limits;
use crate::call::rows::{Page, Scan};
use crate::call::{CORRUPT, CallEnv};
use crate::error::Refusal;
use crate::ids::ChannelKey;
use crate::page_sizes::PageSizes;
use crate::store::keys;
use crate::store::rows::{Membership, RowFormat};
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_proto::Text;

/// Limits how many channel reads of one call are in flight. The larger the largest response so far, the fewer reads run
/// in parallel, which limits their memory use.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ParallelReads {
    next_index: usize,
    in_flight: usize,
    /// The size in bytes of the largest response so far, or 0 before the first response.
    largest_bytes: usize,
}

impl ParallelReads {
    /// Returns the index of the next read to start, or `None` if all `total` reads have started or the concurrency
    /// limit is reached.
    pub fn start_next(&mut self, page_sizes: &PageSizes, total: usize) -> Option<usize> {
        let concurrency = match self.largest_bytes {
            0 => page_sizes.call_reads_initial as usize,
            largest_bytes => (limits::CALL_READS_BYTES / largest_bytes).clamp(1, page_sizes.call_reads as usize),
        };
        if self.in_flight >= concurrency || self.next_index >= total {
            return None;
        }
        self.next_index += 1;
        self.in_flight += 1;
        Some(self.next_index - 1)
    }

    /// Records that a read completed, without adapting the concurrency limit.
    pub const fn on_completed(&mut self) {
        self.in_flight = self.in_flight.saturating_sub(1);
    }

    /// Records that a read completed with a response of `bytes` bytes.
    pub fn on_response(&mut self, bytes: usize) {
        self.on_completed();
        self.largest_bytes = self.largest_bytes.max(bytes).max(1);
    }

    /// Returns `true` if all `total` reads have completed.
    pub const fn is_done(self, total: usize) -> bool {
        self.in_flight == 0 && self.next_index >= total
    }
}

/// Returns the query for one page of a user's rows in `table`. `after_key` is the last key of the previous page.
///
/// Fails with `Busy` if this shard does not lead the user's slot.
pub(crate) fn user_scan(env: &CallEnv<'_>, table: u8, uid: &Text, after_key: Option<&Bytes>) -> Result<Scan, Refusal> {
    let slot = env.led_slot_of(uid)?;
    let (range_start, to) = keys::user_rows_range(slot, table, uid);
    let from = after_key.map_or(range_start, |key| keys::after_user_row(key, table));
    Ok(Scan::new((from, to), env.ctx.config.page_sizes.rows))
}

/// Decodes a page of the membership rows of one user.
pub(super) fn memberships(page: &Page) -> Result<Vec<(ChannelKey, Membership)>, Refusal> {
    // The rows are large and may be cached, so avoid copies and spare capacity.
    let mut rows = Vec::with_capacity(page.rows.len());
    for (key, row) in &page.rows {
        let (_, channel) = keys::table::membership::parse(key).ok_or(CORRUPT)?;
        rows.push((channel, Membership::decode(row).map_err(|_| CORRUPT)?));
    }
    Ok(rows)
}
