//! Lets a slot's leader read a channel that is not in memory from its head row alone (`quiesced.rs`).
//!
//! Most such channels have neither a dirty row nor deleted or edited messages. A Bloom filter lists the exceptions. The
//! first read of an epoch starts a scan of both tables, and from then on the filter gets each new exception:
//!
//! - Only a channel in memory writes a dirty row, or creates a log that starts with deleted seqs. Its eviction adds it.
//! - The slot reports each deletion and edit before it acknowledges them.
//!
//! The leader also remembers that bulk sync has compared all its logs with those of a quorum. It then has each entry of
//! the earlier epochs (see `cluster/bulk_sync/barrier.rs`), and needs no head requests.
//!
//! A row repair can write a dirty row or delete a log, so it ends both shortcuts for the rest of the epoch.

use crate::channel::{ChangeFilter, Channel, ChannelLoad};
use crate::ctx::Ctx;
use crate::ids::{ChannelKey, Epoch, SlotId};
use crate::map::BTreeMap;
use crate::slot::boot::{dirty_page_query, unless_transient_error};
use crate::store::keys::{self, table};
use crate::store::{Family, Query, QueryResult};
use alloc::vec::Vec;
use bytes::Bytes;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FilterState {
    Unscanned,
    Scanning,
    /// The filter lists all exceptions.
    Ready,
    /// The scan has met corrupt data.
    Unreadable,
}

/// The exceptions among the channels of one slot. Valid only in `epoch`.
#[derive(Clone, Debug)]
struct SlotFilter {
    epoch: Epoch,
    state: FilterState,
    /// The bits of the dirty channels and of the logs with deletions. Empty while there are none.
    bits: Vec<u64>,
    /// Whether bulk sync has compared all logs with those of a quorum.
    has_all_entries: bool,
    /// Whether a row repair has started, which invalidates the other fields.
    is_repaired: bool,
}

const fn bit_of_log(generation: u64) -> u16 {
    (generation.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 48) as u16
}

impl SlotFilter {
    fn insert(&mut self, bit: u16) {
        self.bits.resize((1 << u16::BITS) / 64, 0);
        self.bits[usize::from(bit / 64)] |= 1 << (bit % 64);
    }

    fn contains(&self, bit: u16) -> bool {
        self.bits.get(usize::from(bit / 64)).is_some_and(|word| word & (1 << (bit % 64)) != 0)
    }
}

/// The scan of one table for the filter of a slot.
#[derive(Clone, Copy, Debug)]
pub struct FilterScan {
    slot: SlotId,
    epoch: Epoch,
    table: u8,
}

impl FilterScan {
    fn load_page(self, ctx: &mut Ctx, after: Option<&Bytes>) {
        let sizes = ctx.config.page_sizes;
        let query = match self.table {
            table::DIRTY => dirty_page_query(ctx, self.slot, after),
            _ => Query::page(
                Family::Meta,
                keys::table_after(self.slot, self.table, after),
                sizes.dirty,
                sizes.slot_bytes,
            ),
        };
        ctx.load(ChannelLoad::Filter(self), [query]);
    }

    /// Returns the bit of a row of the table, or `None` if its key is corrupt.
    fn bit_of(self, key: &Bytes) -> Option<u16> {
        match self.table {
            table::DIRTY => keys::parse_channel(key).as_ref().map(ChangeFilter::bucket_of),
            _ => table::deletions::parse(key).map(bit_of_log),
        }
    }
}

/// The filters of the slots that a shard leads. An `epoch` parameter is the epoch of that leadership.
#[derive(Clone, Debug, Default)]
pub(crate) struct SlotFilters(BTreeMap<SlotId, SlotFilter>);

impl SlotFilters {
    fn get(&self, slot: SlotId, epoch: Epoch) -> Option<&SlotFilter> {
        self.0.get(&slot).filter(|filter| filter.epoch == epoch && !filter.is_repaired)
    }

    fn get_or_create(&mut self, slot: SlotId, epoch: Epoch) -> &mut SlotFilter {
        let state = FilterState::Unscanned;
        let new = SlotFilter { epoch, state, bits: Vec::new(), has_all_entries: false, is_repaired: false };
        let filter = self.0.entry(slot).or_insert_with(|| new.clone());
        if filter.epoch != epoch {
            *filter = new;
        }
        filter
    }

    /// Starts to build the filter of `slot`, unless that has happened in this epoch.
    pub(super) fn start_scan(&mut self, ctx: &mut Ctx, slot: SlotId, epoch: Epoch) {
        let filter = self.get_or_create(slot, epoch);
        if filter.state == FilterState::Unscanned {
            filter.state = FilterState::Scanning;
            FilterScan { slot, epoch, table: table::DIRTY }.load_page(ctx, None);
        }
    }

    /// Adds a page of `scan` to its filter. `results` is `None` if the load failed.
    pub(in crate::channel) fn on_page(&mut self, ctx: &mut Ctx, scan: FilterScan, results: Option<Vec<QueryResult>>) {
        let Some(filter) = self.0.get_mut(&scan.slot).filter(|filter| filter.epoch == scan.epoch) else { return };
        let Some(results) = unless_transient_error(results) else {
            filter.state = FilterState::Unscanned;
            return;
        };
        let page = QueryResult::page(Some(results)).ok();
        let bits = page.as_ref().and_then(|(rows, _)| rows.iter().map(|(key, _)| scan.bit_of(key)).collect());
        let (Some((rows, more)), Some::<Vec<u16>>(bits)) = (page, bits) else {
            filter.state = FilterState::Unreadable;
            return;
        };
        bits.into_iter().for_each(|bit| filter.insert(bit));
        if let Some((last_key, _)) = rows.last().filter(|_| more) {
            scan.load_page(ctx, Some(last_key));
        } else if scan.table == table::DIRTY {
            FilterScan { table: table::DELETIONS, ..scan }.load_page(ctx, None);
        } else {
            filter.state = FilterState::Ready;
        }
    }

    /// Returns `true` if the channel `key` certainly has no dirty row, provided that it is not in memory.
    pub(super) fn is_quiesced(&self, slot: SlotId, epoch: Epoch, key: &ChannelKey) -> bool {
        let filter = self.get(slot, epoch).filter(|filter| filter.state == FilterState::Ready);
        filter.is_some_and(|filter| !filter.contains(ChangeFilter::bucket_of(key)))
    }

    /// Returns whether the log `generation` may have a row of deletions. Its channel must pass [`Self::is_quiesced`].
    pub(super) fn may_have_deletions(&self, slot: SlotId, generation: u64) -> bool {
        self.0.get(&slot).is_none_or(|filter| filter.contains(bit_of_log(generation)))
    }

    /// Returns whether the local logs are known to have all committed entries.
    pub(super) fn has_all_entries(&self, slot: SlotId, epoch: Epoch) -> bool {
        self.get(slot, epoch).is_some_and(|filter| filter.has_all_entries)
    }

    /// Records that passes of bulk sync have completed with a quorum of the voters.
    pub fn on_quorum_compared(&mut self, slot: SlotId, epoch: Epoch) {
        self.get_or_create(slot, epoch).has_all_entries = true;
    }

    /// Records that a row repair is about to change a local log.
    pub fn on_repair(&mut self, slot: SlotId, epoch: Epoch) {
        self.get_or_create(slot, epoch).is_repaired = true;
    }

    /// Records that the log `generation` has a row of deletions.
    pub(in crate::channel) fn add_deletions(&mut self, slot: SlotId, generation: u64) {
        self.0.entry(slot).and_modify(|filter| filter.insert(bit_of_log(generation)));
    }

    /// Adds `channel`, which leaves memory, if it is an exception.
    pub(in crate::channel) fn on_evicted(&mut self, channel: &Channel) {
        let head = channel.replica.head();
        if head.is_dirty() {
            self.0.entry(channel.slot).and_modify(|filter| filter.insert(ChangeFilter::bucket_of(&channel.key)));
        }
        if head.has_deletions() {
            self.add_deletions(channel.slot, head.row().generation);
        }
    }

    /// Drops the filter of a slot that this shard no longer leads.
    pub(in crate::channel) fn remove(&mut self, slot: SlotId) {
        self.0.remove(&slot);
    }
}
