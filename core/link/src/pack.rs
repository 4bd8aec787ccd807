//! Delta compression for the Raft heartbeats and fetches of many slots (cluster-and-raft 4.20). A fetch is a follower's
//! request for log entries.
//!
//! Each heartbeat or fetch is a *row*. The rows that accumulate between two flushes of a link are sent together as a
//! *pack*. While slots are idle, only the sequence counters in their rows change, and these counters advance by the
//! same amount in all slots.
//!
//! To avoid repeating the other fields, the sender occasionally *offers* a full list of rows. The receiver caches the
//! list under its *digest* (a hash) and acknowledges it. The acknowledged list becomes the *base list*. A later pack
//! contains the digest of the base list, the common *advance* of the counters, and a bitmap that selects rows of the
//! list. The selected rows are *covered*: the receiver rebuilds them from the list and the advance. All other rows are
//! sent in full.
//!
//! The digest is computed from every field of the list. Unless two digests collide, a pack therefore either expands to
//! exactly the original rows or is dropped. If the receiver does not have the list, it reports the digest as missed,
//! and the sender offers a new list.

use super::{FrameError, LinkCounters};
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_base::ids::{Epoch, Position, SlotId};
use wukong_proto::peer as p;
use wukong_raft::message::{Fetch, Message};

/// The fields of one slot's heartbeat or fetch. [`Fetch`] describes most of them. A heartbeat uses only `slot`,
/// `epoch`, `hw` and `seq`; its other fields are zero.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Row {
    pub slot: SlotId,
    pub epoch: Epoch,
    pub hw: u64,
    pub seq: u64,
    pub heartbeat_seq: u64,
    pub pos: Position,
    pub durable: Position,
    pub respond_now: bool,
    pub corrupt: bool,
}

/// The increase of a row's counters, as (`seq`, `heartbeat_seq`).
type Advance = (u64, u64);

impl Row {
    pub const fn from_heartbeat(slot: SlotId, epoch: Epoch, seq: u64, hw: u64) -> Self {
        const ZERO: Position = Position { epoch: Epoch(0), index: 0 };
        Self { slot, epoch, hw, seq, heartbeat_seq: 0, pos: ZERO, durable: ZERO, respond_now: false, corrupt: false }
    }

    pub const fn from_fetch(slot: SlotId, epoch: Epoch, f: &Fetch) -> Self {
        Self {
            slot,
            epoch,
            hw: f.hw,
            seq: f.seq,
            heartbeat_seq: f.heartbeat_seq,
            pos: f.pos,
            durable: f.durable,
            respond_now: f.respond_now,
            corrupt: f.corrupt,
        }
    }

    pub const fn to_heartbeat(self) -> Message {
        Message::Heartbeat { seq: self.seq, hw: self.hw }
    }

    pub const fn to_fetch(self) -> Message {
        Message::Fetch(Fetch {
            seq: self.seq,
            pos: self.pos,
            durable: self.durable,
            hw: self.hw,
            heartbeat_seq: self.heartbeat_seq,
            respond_now: self.respond_now,
            corrupt: self.corrupt,
            config_version: 0,
        })
    }

    /// Returns how far the counters have advanced since `base`, or `None` if they decreased or another field differs.
    fn advance_since(&self, base: &Self) -> Option<Advance> {
        let advance = (self.seq.checked_sub(base.seq)?, self.heartbeat_seq.checked_sub(base.heartbeat_seq)?);
        (Self { seq: base.seq, heartbeat_seq: base.heartbeat_seq, ..*self } == *base).then_some(advance)
    }

    fn advanced(&self, advance: Advance) -> Result<Self, FrameError> {
        let seq = self.seq.checked_add(advance.0).ok_or(FrameError::Malformed)?;
        let heartbeat_seq = self.heartbeat_seq.checked_add(advance.1).ok_or(FrameError::Malformed)?;
        Ok(Self { seq, heartbeat_seq, ..*self })
    }

    fn to_wire(self) -> p::Row {
        p::Row {
            slot: u32::from(self.slot.0),
            epoch: self.epoch.0,
            hw: self.hw,
            seq: self.seq,
            heartbeat_seq: self.heartbeat_seq,
            pos_epoch: self.pos.epoch.0,
            pos_index: self.pos.index,
            durable_epoch: self.durable.epoch.0,
            durable_index: self.durable.index,
            respond_now: self.respond_now,
            corrupt: self.corrupt,
        }
    }

    fn from_wire(r: &p::Row) -> Result<Self, FrameError> {
        Ok(Self {
            slot: SlotId(u16::try_from(r.slot).map_err(|_| FrameError::Malformed)?),
            epoch: Epoch(r.epoch),
            hw: r.hw,
            seq: r.seq,
            heartbeat_seq: r.heartbeat_seq,
            pos: Position { epoch: Epoch(r.pos_epoch), index: r.pos_index },
            durable: Position { epoch: Epoch(r.durable_epoch), index: r.durable_index },
            respond_now: r.respond_now,
            corrupt: r.corrupt,
        })
    }
}

/// Adds `word` to `hash`. The result is the same on all platforms.
pub(super) const fn mix(hash: u64, word: u64) -> u64 {
    // The multiplier is 2^64 divided by the golden ratio, a common constant for mixing bits.
    let hash = (hash ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    hash ^ (hash >> 32)
}

/// A list of rows with the digest of all their fields. A digest of 0 means that there is no list.
#[derive(Clone, Debug, Default)]
struct RowList {
    rows: Vec<Row>,
    digest: u64,
}

impl RowList {
    fn compute_digest(&mut self) {
        let mut h = self.rows.len() as u64;
        for r in &self.rows {
            let flags = u64::from(r.slot.0) << 2 | u64::from(r.respond_now) << 1 | u64::from(r.corrupt);
            let positions = [r.pos.epoch.0, r.pos.index, r.durable.epoch.0, r.durable.index];
            h = [flags, r.epoch.0, r.hw, r.seq, r.heartbeat_seq].into_iter().chain(positions).fold(h, mix);
        }
        self.digest = h.max(1);
    }

    fn clear(&mut self) {
        self.rows.clear();
        self.digest = 0;
    }
}

/// The approximate encoded size of a row. It is used only to estimate which form of a pack is the smallest.
const ROW_BYTES: usize = 16;
/// The number of packs after an offer at which the sender stops waiting for the acknowledgment and may offer again.
const OFFER_RETRY_PACKS: u32 = 16;

/// The sender's state for either heartbeats or fetches to one remote shard.
#[derive(Clone, Debug, Default)]
pub(super) struct Packer {
    /// The rows to send at the end of this step, sorted by slot, with at most one per slot.
    pending: Vec<Row>,
    /// The most recent row of each slot, sorted by slot. The next offer is built from these rows. The flag is `true` if
    /// the slot has had a row since the last offer.
    latest: Vec<(Row, bool)>,
    /// The list that the peer has acknowledged.
    base: RowList,
    /// The list that was offered and is not acknowledged yet.
    offered: RowList,
    /// The number of packs sent since the last offer.
    packs_since_offer: u32,
    /// The estimated total size in bytes of the rows that the base list did not cover. It is reset when a list is
    /// offered or acknowledged.
    uncovered_bytes: usize,
}

impl Packer {
    /// Adds a row to the next pack. Returns `false` if the pack is full or already has a row for the slot.
    pub fn add(&mut self, row: Row) -> bool {
        match self.pending.binary_search_by_key(&row.slot, |r| r.slot) {
            Err(at) if self.pending.len() < p::PACK_ROWS_MAX => {
                self.pending.insert(at, row);
                true
            }
            _ => false,
        }
    }

    /// Removes and returns a slot's pending row, so that it can be queued before a later message of the same group.
    pub fn take(&mut self, slot: SlotId) -> Option<Row> {
        let at = self.pending.binary_search_by_key(&slot, |r| r.slot).ok()?;
        Some(self.pending.remove(at))
    }

    pub fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    pub fn len(&self) -> usize {
        self.pending.len()
    }

    /// Handles the peer's report that it has cached the list with this digest.
    pub fn on_digest_acked(&mut self, digest: u64) {
        if digest != 0 && digest == self.offered.digest {
            core::mem::swap(&mut self.base, &mut self.offered);
            self.offered.clear();
            self.uncovered_bytes = 0;
        }
    }

    /// Handles the peer's report that it does not have the list with this digest.
    pub fn on_digest_missed(&mut self, digest: u64) {
        if digest != 0 && digest == self.base.digest {
            self.base.clear();
            self.offered.clear();
        }
    }

    /// Moves the pending rows into a pack. The pack has one of three forms: an offer of a new list, a delta against the
    /// base list, or all rows in full.
    pub fn pack(&mut self, counters: &mut LinkCounters) -> p::Pack {
        self.record_latest();
        let advance = self.common_advance();
        let covered = self.count_covered(advance);
        let uncovered = self.pending.len() - covered;
        self.uncovered_bytes += uncovered * ROW_BYTES;
        self.packs_since_offer += 1;
        // A new list is worth sending once the uncovered rows have cost as many bytes as the list would.
        let needs_new_list = self.base.digest == 0 || self.uncovered_bytes >= self.latest.len() * ROW_BYTES;
        let may_offer = self.offered.digest == 0 || self.packs_since_offer > OFFER_RETRY_PACKS;
        let pack = if needs_new_list && may_offer {
            counters.lists_offered += 1;
            self.offer()
        } else if covered * ROW_BYTES > ROW_BYTES + self.base.rows.len() / 8 {
            // The covered rows save more bytes than the digest and the bitmap cost.
            self.pack_delta(advance, covered)
        } else {
            let rows = p::List(self.pending.iter().map(|r| r.to_wire()).collect());
            p::Pack { rows, ..p::Pack::default() }
        };
        counters.rows_packed += self.pending.len() as u64;
        self.pending.clear();
        pack
    }

    fn record_latest(&mut self) {
        for row in &self.pending {
            match self.latest.binary_search_by_key(&row.slot, |(r, _)| r.slot) {
                Ok(at) => self.latest[at] = (*row, true),
                Err(at) => self.latest.insert(at, (*row, true)),
            }
        }
        if self.latest.len() > p::PACK_ROWS_MAX {
            // An offer must fit in one pack, so forget the slots that have no pending row.
            self.latest.clear();
            self.latest.extend(self.pending.iter().map(|r| (*r, true)));
        }
    }

    /// Returns each pending row as (index of its slot in the base list, pending row, base row). The base row is `None`
    /// if the base list does not contain the slot.
    fn zip_with_base(&self) -> impl Iterator<Item = (usize, &Row, Option<&Row>)> {
        let mut at = 0;
        self.pending.iter().map(move |row| {
            at += self.base.rows[at..].iter().take_while(|b| b.slot < row.slot).count();
            (at, row, self.base.rows.get(at).filter(|b| b.slot == row.slot))
        })
    }

    /// Returns the advance that a majority of the rows share (Boyer-Moore majority vote). Without a majority, the
    /// result is arbitrary, which only makes the pack larger.
    fn common_advance(&self) -> Advance {
        let mut advance = (0, 0);
        let mut votes = 0_u32;
        for (_, row, base) in self.zip_with_base() {
            let Some(row_advance) = base.and_then(|b| row.advance_since(b)) else { continue };
            if votes == 0 {
                advance = row_advance;
            }
            votes = if row_advance == advance { votes + 1 } else { votes - 1 };
        }
        advance
    }

    /// Returns the number of pending rows that can be derived from the base list and `advance`.
    fn count_covered(&self, advance: Advance) -> usize {
        self.zip_with_base().filter(|(_, row, base)| base.and_then(|b| row.advance_since(b)) == Some(advance)).count()
    }

    /// Builds a pack that offers a new list. The list contains the latest row of each slot that has had a row since the
    /// last offer, including the pending rows. The receiver must deliver only the pending rows, so the bitmap selects
    /// those. An empty bitmap selects all rows.
    fn offer(&mut self) -> p::Pack {
        self.latest.retain(|(_, fresh)| *fresh);
        self.offered.rows.clear();
        self.offered.rows.extend(self.latest.iter().map(|(r, _)| *r));
        self.offered.compute_digest();
        self.latest.iter_mut().for_each(|(_, fresh)| *fresh = false);
        self.packs_since_offer = 0;
        self.uncovered_bytes = 0;
        let is_pending = |r: &Row| self.pending.binary_search_by_key(&r.slot, |d| d.slot).is_ok();
        let present = if self.pending.len() == self.offered.rows.len() {
            Bytes::new()
        } else {
            build_bitmap(
                self.offered.rows.len(),
                self.offered.rows.iter().enumerate().filter(|(_, r)| is_pending(r)).map(|(i, _)| i),
            )
        };
        let rows = p::List(self.offered.rows.iter().map(|r| r.to_wire()).collect());
        p::Pack { cache: true, present, rows, ..p::Pack::default() }
    }

    /// Builds a pack that refers to the base list and contains only the uncovered rows. `covered` is the number of
    /// covered rows.
    fn pack_delta(&self, advance: Advance, covered: usize) -> p::Pack {
        let is_covered = |row: &Row, base: Option<&Row>| base.and_then(|b| row.advance_since(b)) == Some(advance);
        let present = if covered == self.base.rows.len() {
            Bytes::new()
        } else {
            let positions = self.zip_with_base().filter(|(_, row, base)| is_covered(row, *base)).map(|(at, _, _)| at);
            build_bitmap(self.base.rows.len(), positions)
        };
        let uncovered =
            self.zip_with_base().filter(|(_, row, base)| !is_covered(row, *base)).map(|(_, row, _)| row.to_wire());
        p::Pack {
            base: self.base.digest,
            seq_advance: advance.0,
            heartbeat_advance: advance.1,
            present,
            cache: false,
            rows: p::List(uncovered.collect()),
        }
    }
}

/// Returns a bitmap of `count` bits in which the given indices are set.
fn build_bitmap(count: usize, set: impl Iterator<Item = usize>) -> Bytes {
    let mut bits = alloc::vec![0_u8; count.div_ceil(8)];
    set.for_each(|at| bits[at / 8] |= 1 << (at % 8));
    Bytes::from(bits)
}

/// The receiver's state for either heartbeats or fetches from one remote shard.
#[derive(Clone, Debug, Default)]
pub(super) struct Unpacker {
    /// The list that incoming packs refer to.
    current: RowList,
    /// The most recently offered list. It becomes `current` when a pack first refers to it.
    next: RowList,
    /// The digest of the most recently offered list. Every outgoing control frame carries this value as an
    /// acknowledgment. It is reset to 0 when a pack refers to the list, because the sender has then received the
    /// acknowledgment.
    pub acked_digest: u64,
    /// The digest of a list that a pack referred to but that was not cached. It must be reported to the sender. 0 means
    /// none.
    pub missed_digest: u64,
}

impl Unpacker {
    /// Calls `emit` for each row of a pack. Emits nothing if the pack refers to a list that is not cached.
    ///
    /// # Errors
    /// Returns [`FrameError::Malformed`] if the pack is invalid.
    pub fn unpack(
        &mut self,
        pack: &p::Pack,
        counters: &mut LinkCounters,
        mut emit: impl FnMut(Row),
    ) -> Result<(), FrameError> {
        if pack.cache {
            self.store_list(pack, &mut emit)?;
        } else if pack.base != 0 {
            if !self.select_list(pack.base) {
                counters.digests_missed += 1;
                self.missed_digest = pack.base;
                return Ok(());
            }
            counters.digests_hit += 1;
            check_bitmap(&pack.present, self.current.rows.len())?;
            let advance = (pack.seq_advance, pack.heartbeat_advance);
            for (_, row) in present_rows(&pack.present, &self.current.rows) {
                emit(row.advanced(advance)?);
            }
        }
        if !pack.cache {
            pack.rows.0.iter().try_for_each(|r| Row::from_wire(r).map(&mut emit))?;
        }
        Ok(())
    }

    /// Caches an offered list as `next`, and calls `emit` for the rows that the pack's bitmap selects.
    fn store_list(&mut self, pack: &p::Pack, emit: &mut impl FnMut(Row)) -> Result<(), FrameError> {
        check_bitmap(&pack.present, pack.rows.0.len())?;
        if pack.base != 0 || !pack.rows.0.iter().is_sorted_by(|a, b| a.slot < b.slot) {
            return Err(FrameError::Malformed);
        }
        self.next.clear();
        for r in &pack.rows.0 {
            self.next.rows.push(Row::from_wire(r)?);
        }
        self.next.compute_digest();
        self.acked_digest = self.next.digest;
        present_rows(&pack.present, &self.next.rows).for_each(|(_, row)| emit(*row));
        Ok(())
    }

    /// Makes the list with this digest the current list. Returns `false` if that list is not cached.
    fn select_list(&mut self, digest: u64) -> bool {
        if self.next.digest == digest {
            core::mem::swap(&mut self.current, &mut self.next);
            self.next.clear();
        }
        if self.acked_digest == digest {
            self.acked_digest = 0;
        }
        self.current.digest == digest
    }
}

/// Checks that a bitmap is empty or has the right length for `count` rows.
fn check_bitmap(bits: &Bytes, count: usize) -> Result<(), FrameError> {
    if bits.is_empty() || bits.len() == count.div_ceil(8) { Ok(()) } else { Err(FrameError::Malformed) }
}

/// Returns the rows whose bit is set, with their indices. An empty bitmap selects all rows.
fn present_rows<'a>(bits: &'a Bytes, rows: &'a [Row]) -> impl Iterator<Item = (usize, &'a Row)> {
    rows.iter().enumerate().filter(|(i, _)| bits.is_empty() || bits[i / 8] & (1 << (i % 8)) != 0)
}
