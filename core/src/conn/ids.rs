//! Message ids: 41 bits of ms since 2010-11-04 by steady time (`time.rs`), 10 bits node, 4 bits shard, 8 bits counter (decisions D14).
//!
//! Ids come from a block whose end is durable before any of it is used, so that no restart and no clock that
//! jumps back can repeat one (INV-11). While the next block is on its way to the disk, the rest of the current
//! one is used, even when its time has passed.

use crate::ctx::{Ctx, LoadWaiter, PersistWaiter};
use crate::error::StoreFault;
use crate::ids::{ID_EPOCH_MS, SlotId};
use crate::limits;
use crate::mutants::Mutant;
use crate::output::PersistClass;
use crate::store::keys::{self, NODE_SLOT};
use crate::store::rows::{Counter, Format, SteadyRow};
use crate::store::{Family, Found, Query};
use crate::time::Steady;
use alloc::vec::Vec;
use bytes::Bytes;

/// Ids of one millisecond and shard.
const PER_MS: u64 = 256;
/// A new block is fetched when less than this is left of the current one.
const AHEAD_MS: u64 = limits::ID_BLOCK_MS / 2;

#[derive(Clone, Copy, Debug)]
struct Block {
    /// Next unused unit: ms × 256 + counter.
    next: u64,
    /// First unit after the block.
    end: u64,
}

/// See the module.
#[derive(Clone, Debug)]
pub struct Ids {
    current: Option<Block>,
    spare: Option<Block>,
    /// A block on its way to the disk: [from, to) ms.
    reserving: Option<(u64, u64)>,
    /// End of everything ever reserved, in ms.
    high_ms: u64,
    /// Someone found no id since the last reservation started.
    starved: bool,
}

impl Ids {
    /// Reads how far ids were reserved before, here and at other shards, and whether another shard has begun steady time.
    pub fn boot(ctx: &mut Ctx) -> Self {
        let get = |key| Query::Get { family: Family::Raft, key };
        let blocks = Query::Range {
            family: Family::Raft,
            from: keys::single(NODE_SLOT, keys::table::ID_BLOCK),
            to: keys::table_end(NODE_SLOT, keys::table::ID_BLOCK),
            rows_max: u32::from(u8::MAX),
            bytes_max: limits::APPEND_BYTES_MAX as u32,
            reverse: false,
        };
        let steady = get(keys::single(NODE_SLOT, keys::table::STEADY));
        ctx.load(LoadWaiter::IdBlock, [get(keys::id_block(ctx.config.shard)), blocks, steady]);
        Self { current: None, spare: None, reserving: None, high_ms: 0, starved: true }
    }

    /// The row was read; `None` = the store could not. When it is damaged, the ids of what is stored say as much.
    ///
    /// # Errors
    /// The store did not answer: no id may be given.
    pub fn on_row(&mut self, ctx: &mut Ctx, found: Option<Vec<Found>>) -> Result<(), StoreFault> {
        let fault = Found::fault(found.as_deref());
        if fault != StoreFault::Corrupt {
            return Err(fault);
        }
        let mut found = found.unwrap_or_default().into_iter();
        let high = Found::decoded::<Counter>(found.next()).map(|row| row.map_or(0, |c| c.value));
        begin_steady(ctx, found.next(), found.next());
        let Ok(high) = high else {
            // A damaged block holds rows of many: one of them must not keep the whole shard from serving.
            let newest = |slot| Query::Range {
                family: Family::Index,
                from: Bytes::copy_from_slice(&keys::message_id(SlotId(slot), 0)),
                to: keys::table_end(SlotId(slot), keys::table::MESSAGE_ID),
                rows_max: 1,
                bytes_max: 64,
                reverse: true,
            };
            ctx.load(LoadWaiter::IdsStored, (0..ctx.config.slots).map(newest));
            return Ok(());
        };
        self.begin(ctx, high);
        Ok(())
    }

    /// The newest id of each slot was read. What is not stored may have had a later one, but not from a later block.
    ///
    /// # Errors
    /// Some of them cannot be read either.
    pub fn on_stored(&mut self, ctx: &mut Ctx, found: Option<Vec<Found>>) -> Result<(), StoreFault> {
        let fault = Found::fault(found.as_deref());
        let newest = |page: Found| {
            let (rows, _) = page.into_page().ok()?;
            Some(rows.first().and_then(|(key, _)| keys::parse_message_id(key)).unwrap_or(0))
        };
        let newest: Option<Vec<i64>> = found.and_then(|pages| pages.into_iter().map(newest).collect());
        let newest = newest.ok_or(fault)?.into_iter().max().unwrap_or(0);
        self.begin(ctx, (newest.max(0) as u64 >> 22) + ID_EPOCH_MS + 2 * limits::ID_BLOCK_MS);
        Ok(())
    }

    /// Ids up to `high`, in ms, may have been given.
    fn begin(&mut self, ctx: &mut Ctx, high: u64) {
        let high = ctx.plant(Mutant::IdBlockNotReserved, high, 0);
        self.high_ms = high;
        self.reserve(ctx, PersistClass::Sync);
    }

    #[must_use]
    pub const fn ready(&self) -> bool {
        self.current.is_some()
    }

    fn reserve(&mut self, ctx: &mut Ctx, class: PersistClass) {
        let from = self.high_ms.max(ctx.steady_ms()).max(ID_EPOCH_MS);
        let to = from + limits::ID_BLOCK_MS;
        self.reserving = Some((from, to));
        self.starved = class == PersistClass::Sync;
        let row = Counter { value: to };
        let key = keys::id_block(ctx.config.shard);
        ctx.batch().put_with(Family::Raft, &key, |out| row.encode(out));
        ctx.persist(PersistWaiter::IdBlock, class);
    }

    /// The reserved block is durable. Its owner runs again whoever waited for an id.
    pub fn on_reserved(&mut self) {
        let Some((from, to)) = self.reserving.take() else {
            return;
        };
        self.high_ms = to;
        self.starved = false;
        let block = Block { next: from * PER_MS, end: to * PER_MS };
        if self.current.is_none() {
            self.current = Some(block);
        } else {
            self.spare = Some(block);
        }
    }

    /// A fresh id, roughly in time order; `None` while no reserved id is left.
    pub fn next(&mut self, ctx: &mut Ctx) -> Option<i64> {
        let floor = ctx.steady_ms().max(ID_EPOCH_MS) * PER_MS;
        // Move on once the clock has left the current block, or it is used up.
        if self.spare.is_some() && self.current.is_some_and(|b| b.next >= b.end || floor >= b.end) {
            self.current = self.spare.take();
        }
        let id = self.current.as_mut().and_then(|b| {
            // Within the block follow the clock; past its end use up what is left.
            let unit = if floor < b.end { b.next.max(floor) } else { b.next };
            (unit < b.end).then(|| {
                b.next = unit + 1;
                unit
            })
        });
        let left = self.current.map_or(0, |b| b.end - b.next);
        if self.reserving.is_none() && self.spare.is_none() {
            let passed = self.current.is_none_or(|b| floor + AHEAD_MS * PER_MS >= b.end);
            if passed || left < AHEAD_MS * PER_MS / 4 {
                // Nobody waits for it yet: it rides along with the next sync.
                let class = if id.is_none() { PersistClass::Sync } else { PersistClass::Lazy };
                self.reserve(ctx, class);
            }
        } else if id.is_none() && self.reserving.is_some() && !self.starved {
            // Now somebody waits: ask for a sync of what is already written.
            self.starved = true;
            let key = keys::id_block(ctx.config.shard);
            let row = Counter { value: self.reserving.map_or(self.high_ms, |(_, to)| to) };
            ctx.batch().put_with(Family::Raft, &key, |out| row.encode(out));
            ctx.persist(PersistWaiter::SyncOnly, PersistClass::Sync);
        }
        let unit = id?;
        let ms = unit / PER_MS - ID_EPOCH_MS;
        let node = u64::from(ctx.config.node.0) << 12;
        let shard = u64::from(ctx.config.shard.0 & 0xf) << 8;
        Some(((ms << 22) | node | shard | (unit % PER_MS)) as i64)
    }
}

/// Steady time goes on above every id that was given, at whatever shard. The first shard that begins it says so to the others.
fn begin_steady(ctx: &mut Ctx, blocks: Option<Found>, begun: Option<Found>) {
    let begun = Found::decoded::<SteadyRow>(begun).ok().flatten();
    let incarnation = ctx.incarnation.0;
    if let Some(row) = begun.filter(|row| row.incarnation == incarnation) {
        ctx.steady = Some(row.steady);
        return;
    }
    let (rows, _) = blocks.and_then(|page| page.into_page().ok()).unwrap_or_default();
    let ends = rows.iter().filter_map(|(_, row)| Counter::decode(row).ok()).map(|c| c.value);
    let before = ends.max();
    let before = ctx.plant(Mutant::IdBlockNotReserved, before, None);
    let steady = Steady::begin(ctx.now, before.unwrap_or(0));
    ctx.steady = Some(steady);
    let key = keys::single(NODE_SLOT, keys::table::STEADY);
    ctx.batch().put_with(Family::Raft, &key, |out| SteadyRow { incarnation, steady }.encode(out));
}
