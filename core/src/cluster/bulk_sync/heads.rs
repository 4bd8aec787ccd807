//! Lists one page of a slot's head rows. A *head row* summarizes a channel's log on this replica.
//!
//! The first load reads the head rows and the dirty rows. The second reads each channel's generation row, without
//! which the log can be neither loaded nor copied.

use super::limits;
use crate::channel::head_status;
use crate::ctx::Ctx;
use crate::ids::{ChannelKey, SlotId};
use crate::link::bulk_sync::{HeadStatus, HeadSummary};
use crate::store::keys::{self, table};
use crate::store::rows::{ChannelHead, GenerationRow, RowFormat};
use crate::store::{Family, Query, QueryResult};
use alloc::vec::Vec;
use bytes::Bytes;

/// Returns a value that orders channels like the keys of their head rows.
pub(super) fn key_order(channel: &ChannelKey) -> (usize, &[u8], u8) {
    (channel.id.len(), channel.id.as_bytes(), channel.kind)
}

/// A page of head rows.
#[derive(Clone, Debug)]
pub(super) struct HeadPage {
    /// The summaries in key order.
    pub rows: Vec<HeadSummary>,
    /// The last channel that the page covers, or `None` if the page reaches the end of the slot.
    pub upto: Option<ChannelKey>,
}

/// Returns the queries of the first load, for the channels after `after` and up to `upto`. `None` means no bound.
pub(super) fn page_queries(
    ctx: &Ctx,
    slot: SlotId,
    after: Option<&ChannelKey>,
    upto: Option<&ChannelKey>,
) -> Vec<Query> {
    let page = |table: u8, key: fn(SlotId, &ChannelKey) -> Bytes| {
        let bound = |channel| keys::after(&key(slot, channel));
        let from = after.map_or_else(|| keys::singleton(slot, table), bound);
        let to = upto.map_or_else(|| keys::table_end(slot, table), bound);
        Query::page(Family::Raft, (from, to), ctx.config.page_sizes.sync_heads, limits::SYNC_CHUNK_BYTES as u32)
    };
    // Each dirty row has a head row, so the page of dirty rows covers at least the same channels.
    alloc::vec![page(table::HEAD, keys::head), page(table::DIRTY, keys::dirty)]
}

/// Returns the queries of the first load for single channels.
pub(super) fn channel_queries(slot: SlotId, channels: &[ChannelKey]) -> Vec<Query> {
    let row_keys = channels.iter().flat_map(|channel| [keys::head(slot, channel), keys::dirty(slot, channel)]);
    row_keys.map(|key| Query::Get { family: Family::Raft, key }).collect()
}

/// Returns the summary of a head row. `head` is `None` if the row is unreadable.
fn summarize(channel: ChannelKey, head: Option<ChannelHead>, is_dirty: bool) -> HeadSummary {
    let status = head.as_ref().map_or(HeadStatus::Unreadable, |head| head_status(head, is_dirty));
    let ChannelHead { generation, end, .. } = head.unwrap_or_default();
    HeadSummary { channel, generation, end, status }
}

impl HeadPage {
    /// Decodes the results of [`channel_queries`]. A channel without a log gets no row.
    pub fn decode_channels(channels: Vec<ChannelKey>, results: Vec<QueryResult>) -> Self {
        let mut results = results.into_iter();
        let rows = channels.into_iter().filter_map(|channel| {
            let head = QueryResult::decode_row::<ChannelHead>(results.next());
            match (head, results.next().map(QueryResult::into_row)) {
                (Ok(None), _) => None,
                (Ok(head), Some(Ok(dirty))) => Some(summarize(channel, head, dirty.is_some())),
                _ => Some(summarize(channel, None, false)),
            }
        });
        Self { rows: rows.collect(), upto: None }
    }

    /// Decodes the results of [`page_queries`]. Returns `None` if a query failed or a key is corrupt.
    pub fn decode(results: Vec<QueryResult>, upto: Option<ChannelKey>) -> Option<Self> {
        let mut pages = results.into_iter().map(QueryResult::into_page);
        let (heads, more) = pages.next()?.ok()?;
        let (dirty, _) = pages.next()?.ok()?;
        let dirty: Vec<ChannelKey> = dirty.iter().map(|(key, _)| keys::parse_channel(key)).collect::<Option<_>>()?;
        let decode_row = |(key, row): &(Bytes, Bytes)| {
            let channel = keys::parse_channel(key)?;
            let is_dirty = dirty.binary_search_by(|other| key_order(other).cmp(&key_order(&channel))).is_ok();
            Some(summarize(channel, ChannelHead::decode(row).ok(), is_dirty))
        };
        let rows: Vec<HeadSummary> = heads.iter().map(decode_row).collect::<Option<_>>()?;
        let upto = rows.last().filter(|_| more).map(|row| row.channel.clone()).or(upto);
        Some(Self { rows, upto })
    }

    /// Returns the queries of the second load.
    pub fn generation_row_queries(&self, slot: SlotId) -> Vec<Query> {
        let get =
            |row: &HeadSummary| Query::Get { family: Family::Meta, key: keys::generation_row(slot, &row.channel) };
        self.rows.iter().map(get).collect()
    }

    /// Marks each channel whose generation row is unreadable. `results` are those of the second load.
    pub fn check_generation_rows(&mut self, results: Vec<QueryResult>) {
        let mut results = results.into_iter();
        for row in &mut self.rows {
            if QueryResult::decode_row::<GenerationRow>(results.next()).is_err() {
                row.status = HeadStatus::Unreadable;
            }
        }
    }
}
