//! Reads one page of a verification (`verify.rs`) on a replica, and checks the checksum of each row.

use super::limits;
use crate::channel::deleted_run_end;
use crate::ctx::Ctx;
use crate::error::StoreFault;
use crate::ids::{ChannelKey, SlotId};
use crate::link::bulk_sync::{SyncResponse, VerifyCursor, VerifySection};
use crate::store::rows::{ChannelHead, GenerationRow, RowFormat};
use crate::store::{Family, Page, Query, QueryResult, keys};
use alloc::collections::VecDeque;
use alloc::vec;
use alloc::vec::Vec;
use bytes::Bytes;
use core::ops::ControlFlow;

/// The state of one `SyncRequest::Verify`.
#[derive(Clone, Debug)]
pub(super) struct PageVerifier {
    slot: SlotId,
    /// The position of the first row that is not verified, or `None` at the end of the slot.
    cursor: Option<VerifyCursor>,
    /// The channels that remain from the page of head rows. The head is `None` if its row is corrupt.
    logs: VecDeque<(ChannelKey, Option<ChannelHead>)>,
    /// The dirty channels, at least those in `logs`. `None` if they are unknown.
    dirty: Option<Vec<ChannelKey>>,
    /// The channel that follows `logs`, or `None` if they reach the end of the slot.
    next_channel: Option<ChannelKey>,
    /// The last seq of the load in flight. It is lowered to find the readable rows before a corrupt one.
    read_to: u64,
    /// The bytes to charge against the sync rate.
    cost: u64,
}

/// The queries of the next load, or `None` if the page is complete.
type NextLoad = Result<Option<Vec<Query>>, StoreFault>;

/// Returns the column family and the key range of `section`.
fn section_range(slot: SlotId, section: VerifySection) -> (Family, Bytes, Bytes) {
    let whole = |family| (family, keys::singleton(slot, 0), keys::singleton(slot, u8::MAX));
    match section {
        VerifySection::RaftState => whole(Family::Raft),
        VerifySection::Indexes => whole(Family::Index),
        VerifySection::Tables => whole(Family::Meta),
        VerifySection::EpochMarkers => whole(Family::EpochMarkers),
    }
}

/// Returns the position that follows the last row of `section`.
const fn cursor_after(section: VerifySection) -> VerifyCursor {
    let section = match section {
        VerifySection::RaftState => VerifySection::Indexes,
        VerifySection::Indexes => VerifySection::Tables,
        VerifySection::Tables => VerifySection::EpochMarkers,
        VerifySection::EpochMarkers => return VerifyCursor::Logs { from: None, seqs: None },
    };
    VerifyCursor::Section { section, before: None }
}

fn page_query(ctx: &Ctx, (family, from, to): (Family, Bytes, Bytes), reverse: bool) -> Query {
    let rows_max = limits::VERIFY_PAGE_ROWS;
    let bytes_max = ctx.config.page_sizes.sync_bytes;
    Query::Range { family, from, to, rows_max, bytes_max, reverse }
}

/// Returns whether this replica is the only voter in the target of `slot`.
fn is_sole_voter(ctx: &Ctx, slot: SlotId) -> bool {
    let placement = ctx.config.topology.as_ref().and_then(|topology| topology.placement(slot));
    placement.is_some_and(|placement| placement.target.voters == [ctx.replica()])
}

impl PageVerifier {
    /// Returns a reader that starts at `cursor`, and the queries of its first load.
    pub fn start(ctx: &Ctx, slot: SlotId, cursor: VerifyCursor) -> (Self, Vec<Query>) {
        let queries = match &cursor {
            VerifyCursor::Section { section, before } => {
                let (family, from, to) = section_range(slot, *section);
                let to = before.clone().filter(|key| from <= *key && *key < to).unwrap_or(to);
                // Many tables grow at their end, which an ascending scan might never reach.
                vec![page_query(ctx, (family, from, to), true)]
            }
            VerifyCursor::Logs { from, .. } => {
                let page = |table: u8, key: fn(SlotId, &ChannelKey) -> Bytes| {
                    let from = from.as_ref().map_or_else(|| keys::singleton(slot, table), |channel| key(slot, channel));
                    // The additional row is the start of the next page.
                    let range = (from, keys::table_end(slot, table));
                    let rows_max = ctx.config.page_sizes.sync_channels + 1;
                    Query::page(Family::Raft, range, rows_max, limits::SYNC_CHUNK_BYTES as u32)
                };
                // Each dirty row has a head row, so the page of dirty rows covers at least the same channels.
                vec![page(keys::table::HEAD, keys::head), page(keys::table::DIRTY, keys::dirty)]
            }
        };
        let cursor = Some(cursor);
        let logs = VecDeque::new();
        (Self { slot, cursor, logs, dirty: None, next_channel: None, read_to: 0, cost: 0 }, queries)
    }

    /// Handles the results of a load. Returns the response, or the queries of the next load.
    pub fn on_loaded(&mut self, ctx: &mut Ctx, results: Vec<QueryResult>) -> ControlFlow<SyncResponse, Vec<Query>> {
        let mut results = results.into_iter();
        let next = match self.cursor {
            Some(VerifyCursor::Section { section, .. }) => self.on_section_page(section, results.next()),
            _ if self.logs.is_empty() => self.on_heads(ctx, results.next(), results.next()),
            _ => self.on_log_page(ctx, core::array::from_fn(|_| results.next())),
        };
        let is_corrupt = match next {
            Ok(Some(queries)) => return ControlFlow::Continue(queries),
            Ok(None) => false,
            Err(StoreFault::Corrupt) => true,
            Err(_) => return ControlFlow::Break(SyncResponse::Unavailable),
        };
        if is_corrupt {
            ctx.report_corruption();
        }
        ControlFlow::Break(SyncResponse::Verified { next: self.cursor.take(), is_corrupt, cost: self.cost })
    }

    /// Returns the page in `result` if all its rows are intact.
    fn check_page(&mut self, result: Option<QueryResult>) -> Result<Page, StoreFault> {
        let (rows, more) = result.filter(|page| !page.has_wrong_checksum()).ok_or(StoreFault::Corrupt)?.into_page()?;
        self.cost += rows.iter().map(|(key, row)| (key.len() + row.len()) as u64).sum::<u64>();
        Ok((rows, more))
    }

    fn on_section_page(&mut self, section: VerifySection, page: Option<QueryResult>) -> NextLoad {
        let (mut rows, more) = self.check_page(page)?;
        let before = rows.pop().map(|(key, _)| key);
        self.cursor = Some(if more { VerifyCursor::Section { section, before } } else { cursor_after(section) });
        Ok(None)
    }

    fn on_heads(&mut self, ctx: &Ctx, page: Option<QueryResult>, dirty: Option<QueryResult>) -> NextLoad {
        let dirty = dirty.and_then(|page| page.into_page().ok());
        self.dirty = dirty.and_then(|(rows, _)| rows.iter().map(|(key, _)| keys::parse_channel(key)).collect());
        let (rows, more) = page.ok_or(StoreFault::Io)?.into_page()?;
        let logs = rows.iter().map(|(key, row)| Some((keys::parse_channel(key)?, ChannelHead::decode(row).ok())));
        self.logs = logs.collect::<Option<_>>().ok_or(StoreFault::Corrupt)?;
        if more {
            self.next_channel = self.logs.pop_back().map(|(channel, _)| channel);
        }
        Ok(self.start_log(ctx))
    }

    /// Moves the cursor to the first of `logs`, and returns the queries for that log unless the page is complete.
    fn start_log(&mut self, ctx: &Ctx) -> Option<Vec<Query>> {
        let Some((channel, head)) = self.logs.front() else {
            self.cursor = self.next_channel.take().map(|next| VerifyCursor::Logs { from: Some(next), seqs: None });
            return None;
        };
        // In a corrupt block, each seq costs several loads even if it has no row.
        let is_dirty = self.dirty.as_ref().is_none_or(|dirty| dirty.contains(channel));
        let tail = if is_dirty { limits::VERIFY_TAIL_SEQS } else { 0 };
        let seqs = match &self.cursor {
            Some(VerifyCursor::Logs { from: Some(from), seqs: Some(seqs) }) if from == channel => Some(*seqs),
            _ => head.as_ref().map(|head| (1, head.end.index.saturating_add(tail).max(1))),
        };
        self.cursor = Some(VerifyCursor::Logs { from: Some(channel.clone()), seqs });
        let (first, last) = seqs.unwrap_or_default();
        (self.cost < u64::from(ctx.config.page_sizes.sync_bytes)).then(|| self.log_queries(ctx, first, last))
    }

    /// Returns the queries for the generation row and the seqs `first..=last` of the first of `logs`.
    fn log_queries(&mut self, ctx: &Ctx, first: u64, last: u64) -> Vec<Query> {
        self.read_to = last;
        self.cost += limits::VERIFY_LOAD_COST;
        let (channel, head) = &self.logs[0];
        let mut queries = vec![Query::Get { family: Family::Meta, key: keys::generation_row(self.slot, channel) }];
        queries.extend(head.as_ref().map(|head| {
            let key = |seq| Bytes::copy_from_slice(&keys::log(self.slot, head.channel_no, seq));
            // With the second bound, the store reads a single repaired message by its key. That is enough for a copy,
            // but a sole voter must serve history reads, which still fail in the corrupt block.
            let to = if is_sole_voter(ctx, self.slot) { keys::after(&key(last)) } else { key(last.saturating_add(1)) };
            page_query(ctx, (Family::Log, key(first), to), false)
        }));
        queries
    }

    fn on_log_page(&mut self, ctx: &Ctx, [generation_row, mut page, deletions]: [Option<QueryResult>; 3]) -> NextLoad {
        let generation_row = QueryResult::decode_row::<GenerationRow>(generation_row).ok().flatten();
        let has_deletions = generation_row.is_some_and(|row| row.has_deletions);
        // A copy skips the deleted seqs in a corrupt block, but the history reads of a sole voter do not.
        if has_deletions
            && page == Some(QueryResult::Unreadable(StoreFault::Corrupt))
            && !is_sole_voter(ctx, self.slot)
            && let Some(VerifyCursor::Logs { seqs: Some((first, last)), .. }) = self.cursor
            && let Some(ChannelHead { generation, distributed, .. }) = self.logs[0].1
        {
            if deletions.is_none() && self.read_to == last {
                let mut queries = self.log_queries(ctx, first, last);
                queries.push(Query::Get { family: Family::Meta, key: keys::deletions(self.slot, generation) });
                return Ok(Some(queries));
            }
            if let Some(deleted_to) = deleted_run_end(deletions, first, distributed) {
                self.read_to = deleted_to;
                page = Some(QueryResult::Page { rows: Vec::new(), more: false });
            }
        }
        let page = self.check_page(page);
        let Some(VerifyCursor::Logs { seqs: Some((first, last)), .. }) = &mut self.cursor else {
            return Err(StoreFault::Corrupt);
        };
        if page == Err(StoreFault::Corrupt) && *first < self.read_to {
            let first = *first;
            return Ok(Some(self.log_queries(ctx, first, first.midpoint(self.read_to))));
        }
        let (rows, more) = page?;
        let page_end = rows.last().filter(|_| more).and_then(|(key, _)| keys::parse_log_seq(key));
        let verified_to = page_end.unwrap_or(self.read_to);
        if verified_to < *last {
            *first = verified_to + 1;
            return Ok(None);
        }
        self.logs.pop_front();
        Ok(self.start_log(ctx))
    }
}
