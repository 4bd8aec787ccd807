//! Scans the channel head rows of a slot for anti-entropy, one page at a time. A *head row* summarizes a channel's log
//! on this replica.
//!
//! Each non-empty page takes two loads (storage reads). The first is a range read of the head rows. The second reads
//! each channel's dirty flag and its *assignment*, the row that lists the channel's replicas.

use super::AntiEntropyLoad;
use super::limits;
use crate::channel::Channels;
use crate::ctx::Ctx;
use crate::ids::{ChannelKey, SlotId};
use crate::link::anti_entropy::{ReplicaState, ReplicaSummary};
use crate::raft::config::Replica;
use crate::router::Router;
use crate::slot::Slots;
use crate::store::rows::{Assignment, ChannelHead, RowFormat};
use crate::store::{Family, Query, QueryResult, keys};
use alloc::vec::Vec;
use bytes::Bytes;

/// The locally stored state of one scanned channel.
#[derive(Clone, Debug)]
pub(super) struct ScannedChannel {
    /// The key of the channel's head row, which defines the scan order.
    pub key: Bytes,
    pub channel: ChannelKey,
    /// The head row, or `None` if it is missing or cannot be decoded.
    head: Option<ChannelHead>,
    /// Whether the channel is flagged as dirty in the store, which means that its log may extend beyond its head row.
    dirty: bool,
    /// The channel's assignment, or `None` if it is missing or cannot be decoded.
    assignment: Option<Assignment>,
}

/// The state of a scan after a load has completed.
pub(super) enum ScanProgress {
    /// The second load of the page has started.
    Loading,
    /// The page is complete. `more` is `true` if another page follows.
    Page { scanned: Vec<ScannedChannel>, more: bool },
    /// A load failed.
    Unreadable,
}

/// A cursor over the head rows of one slot.
#[derive(Clone, Debug)]
pub(super) struct HeadScanner {
    slot: SlotId,
    /// The first key of the next page (inclusive).
    from: Bytes,
    /// The end key of the scan (exclusive).
    to: Bytes,
    /// The page that waits for its second load, paired with `true` if another page follows. `None` at other times.
    pending_page: Option<(Vec<ScannedChannel>, bool)>,
    /// The ID of the loads for the current page.
    pub load_id: u64,
}

impl HeadScanner {
    /// Creates a scanner that starts after channel `after`, or at the first channel if `after` is `None`.
    pub fn new(slot: SlotId, after: Option<&ChannelKey>) -> Self {
        use keys::table::HEAD;
        let from = after.map_or_else(|| keys::singleton(slot, HEAD), |c| keys::after(&keys::head(slot, c)));
        Self { slot, from, to: keys::table_end(slot, HEAD), pending_page: None, load_id: 0 }
    }

    /// Ends the scan at channel `upto` (inclusive). `None` leaves the end unchanged.
    pub fn set_end(&mut self, upto: Option<&ChannelKey>) {
        if let Some(upto) = upto {
            self.to = keys::after(&keys::head(self.slot, upto));
        }
    }

    /// Starts loading the next page.
    pub fn load_page(&mut self, ctx: &mut Ctx, load_id: u64) {
        self.load_id = load_id;
        let (from, to) = (self.from.clone(), self.to.clone());
        let (rows_max, bytes_max) = (ctx.config.page_sizes.anti_entropy, limits::APPEND_BYTES_MAX as u32);
        let query = Query::Range { family: Family::Raft, from, to, rows_max, bytes_max, reverse: false };
        ctx.load(AntiEntropyLoad::Heads { load_id }, [query]);
    }

    /// Handles a completed load. `results` is `None` if the load failed.
    ///
    /// `remote_rows` are the summaries received from another member of the slot, in key order. They may name a channel
    /// that has no local head row. If that channel is in this page's key range, it is added to the page, so that the
    /// caller notices the missing replica.
    pub fn on_loaded(
        &mut self,
        ctx: &mut Ctx,
        results: Option<Vec<QueryResult>>,
        remote_rows: &[ReplicaSummary],
    ) -> ScanProgress {
        if results.is_none() {
            return ScanProgress::Unreadable;
        }
        if let Some((mut scanned, more)) = self.pending_page.take() {
            let rows = QueryResult::rows(results).ok().filter(|rows| rows.len() == 2 * scanned.len());
            let Some(mut rows) = rows.map(Vec::into_iter) else { return ScanProgress::Unreadable };
            for entry in &mut scanned {
                entry.dirty = rows.next().flatten().is_some();
                entry.assignment = rows.next().flatten().and_then(|row| Assignment::decode(&row).ok());
            }
            return ScanProgress::Page { scanned, more };
        }
        let Ok((rows, more)) = QueryResult::page(results) else { return ScanProgress::Unreadable };
        let next_key =
            rows.last().filter(|_| more).map_or_else(|| self.to.clone(), |(last_key, _)| keys::after(last_key));
        let mut scanned: Vec<ScannedChannel> =
            rows.into_iter().filter_map(|(key, row)| ScannedChannel::decode(key, &row)).collect();
        for remote_row in remote_rows {
            let key = keys::head(self.slot, &remote_row.channel);
            let is_in_page = key >= self.from && key < next_key;
            if is_in_page && let Err(index) = scanned.binary_search_by(|entry| entry.key.cmp(&key)) {
                let channel = remote_row.channel.clone();
                scanned.insert(index, ScannedChannel { key, channel, head: None, dirty: false, assignment: None });
            }
        }
        self.from = next_key;
        if scanned.is_empty() {
            return ScanProgress::Page { scanned, more };
        }
        let get = |family, key| Query::Get { family, key };
        let queries = scanned.iter().flat_map(|entry| {
            let (dirty_key, assignment_key) =
                (keys::dirty(self.slot, &entry.channel), keys::assignment(self.slot, &entry.channel));
            [get(Family::Raft, dirty_key), get(Family::Meta, assignment_key)]
        });
        ctx.load(AntiEntropyLoad::Heads { load_id: self.load_id }, queries.collect::<Vec<_>>());
        self.pending_page = Some((scanned, more));
        ScanProgress::Loading
    }
}

impl ScannedChannel {
    fn decode(key: Bytes, row: &Bytes) -> Option<Self> {
        let channel = keys::parse_channel(&key)?;
        // Copy the ID, so that it does not keep the buffer of the key alive.
        let channel = ChannelKey { id: channel.id.detached(), kind: channel.kind };
        Some(Self { key, channel, head: ChannelHead::decode(row).ok(), dirty: false, assignment: None })
    }

    /// Returns `true` if both `a` and `b` replicate the channel, according to this node's copy of the assignment.
    pub fn is_shared(&self, a: Replica, b: Replica) -> bool {
        self.assignment.as_ref().is_some_and(|r| !r.deleted && r.is_member(a) && r.is_member(b))
    }

    /// Returns a summary of the local replica, or `None` if the head row or the assignment is missing.
    ///
    /// The replica may be left over from a deleted channel with the same ID (an older generation). In that case, this
    /// function starts to remove the replica and returns `None`.
    pub fn summarize(&self, ctx: &mut Router, slots: &mut Slots, channels: &mut Channels) -> Option<ReplicaSummary> {
        let (head, assignment) = (self.head.as_ref()?, self.assignment.as_ref()?);
        if head.generation <= assignment.last_stale_generation() {
            channels.on_delete_applied(ctx, slots, &self.channel, assignment.last_stale_generation());
            return None;
        }
        let state = match channels.is_active(&self.channel) {
            true => ReplicaState::Active,
            false if self.dirty => ReplicaState::Dirty,
            false => ReplicaState::Quiesced,
        };
        let ChannelHead { generation, epoch, end, hw, .. } = *head;
        Some(ReplicaSummary { channel: self.channel.clone(), generation, epoch, end, hw, state })
    }
}
