//! What calls about all channels of a user share: their rows come page by page, and of many channels only some are read at once.

use super::{CORRUPT, CallEnv};
use crate::error::Refusal;
use crate::limits;
use crate::mutants::Mutant;
use crate::page_sizes::PageSizes;
use crate::store::{Family, Query, keys};
use bytes::Bytes;
use wukong_proto::Text;

/// Reads that a call has to make: some are under way, the others follow as those are answered.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ParallelReads {
    next_index: usize,
    in_flight: usize,
    /// Bytes that a read brought, at most; 0 before the first one.
    largest_bytes: usize,
}

impl ParallelReads {
    /// The next of `all` reads, if it may begin now.
    pub fn start_next(&mut self, page_sizes: &PageSizes, total: usize) -> Option<usize> {
        let concurrency = match self.largest_bytes {
            0 => page_sizes.call_reads_initial as usize,
            largest_bytes => (limits::CALL_READS_BYTES / largest_bytes).clamp(1, page_sizes.call_reads as usize),
        };
        if self.in_flight >= concurrency || self.next_index >= total {
            return None;
        }
        (self.next_index, self.in_flight) = (self.next_index + 1, self.in_flight + 1);
        Some(self.next_index - 1)
    }

    /// One of them brought so many bytes.
    pub fn on_response(&mut self, bytes: usize) {
        self.in_flight = self.in_flight.saturating_sub(1);
        self.largest_bytes = self.largest_bytes.max(bytes).max(1);
    }

    /// Nothing is under way, and nothing is left to ask.
    pub const fn is_done(self, total: usize) -> bool {
        self.in_flight == 0 && self.next_index >= total
    }
}

/// A page of a user's rows in one of their tables; `behind` is the last key of the page before.
pub(super) fn user_page_query(
    env: &CallEnv<'_>,
    table: u8,
    uid: &Text,
    after_key: Option<&Bytes>,
) -> Result<Query, Refusal> {
    let slot = env.slot_of(uid);
    if !env.slots.leads(slot) {
        return Err(Refusal::Busy);
    }
    let (range_start, to) = keys::user_rows_range(slot, table, uid);
    let from = after_key.map_or(range_start, |key| keys::after_user_row(key, table));
    let (rows_max, bytes_max) = (env.ctx.config.page_sizes.rows, limits::SYNC_BYTES_MAX);
    Ok(Query::Range { family: Family::Meta, from, to, rows_max, bytes_max, reverse: false })
}

/// The key behind which the next page begins; none after the last one.
pub(super) fn next_page_key(env: &CallEnv<'_>, rows: &[(Bytes, Bytes)], more: bool) -> Result<Option<Bytes>, Refusal> {
    let more = env.ctx.mutate(Mutant::UserRowsFirstPageOnly, more, false);
    if !more {
        return Ok(None);
    }
    rows.last().map(|(key, _)| Some(key.clone())).ok_or(CORRUPT)
}
