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
use crate::store::rows::{Counter, RowFormat, SteadyTimeRow};
use crate::store::{Family, Query, QueryResult};
use crate::time::SteadyClock;
use alloc::vec::Vec;
use bytes::Bytes;

/// Ids of one millisecond and shard.
const IDS_PER_MS: u64 = 256;
/// A new block is fetched when less than this is left of the current one.
const RESERVE_AHEAD_MS: u64 = limits::ID_BLOCK_MS / 2;

#[derive(Clone, Copy, Debug)]
struct IdBlock {
    /// Next unused unit: ms × 256 + counter.
    next: u64,
    /// First unit after the block.
    end: u64,
}

/// See the module.
#[derive(Clone, Debug)]
pub struct MessageIdAllocator {
    current: Option<IdBlock>,
    next_block: Option<IdBlock>,
    /// A block on its way to the disk: [from, to) ms.
    reserving: Option<(u64, u64)>,
    /// End of everything ever reserved, in ms.
    reserved_end_ms: u64,
    /// Someone found no id since the last reservation started.
    sync_requested: bool,
}

impl MessageIdAllocator {
    /// Reads how far ids were reserved before, here and at other shards, and whether another shard has begun steady time.
    pub fn boot(ctx: &mut Ctx) -> Self {
        let get = |key| Query::Get { family: Family::Raft, key };
        let blocks = Query::Range {
            family: Family::Raft,
            from: keys::singleton(NODE_SLOT, keys::table::ID_BLOCK),
            to: keys::table_end(NODE_SLOT, keys::table::ID_BLOCK),
            rows_max: u32::from(u8::MAX),
            bytes_max: limits::APPEND_BYTES_MAX as u32,
            reverse: false,
        };
        let steady = get(keys::singleton(NODE_SLOT, keys::table::STEADY_TIME));
        ctx.load(LoadWaiter::IdBlock, [get(keys::id_block(ctx.config.shard)), blocks, steady]);
        Self { current: None, next_block: None, reserving: None, reserved_end_ms: 0, sync_requested: true }
    }

    /// The row was read; `None` = the store could not. When it is damaged, the ids of what is stored say as much.
    ///
    /// # Errors
    /// The store did not answer: no id may be given.
    pub fn on_blocks_loaded(&mut self, ctx: &mut Ctx, results: Option<Vec<QueryResult>>) -> Result<(), StoreFault> {
        let fault = QueryResult::fault(results.as_deref());
        if fault != StoreFault::Corrupt {
            return Err(fault);
        }
        let mut results = results.unwrap_or_default().into_iter();
        let end_ms = QueryResult::decode_row::<Counter>(results.next()).map(|row| row.map_or(0, |c| c.value));
        start_steady_clock(ctx, results.next(), results.next());
        let Ok(end_ms) = end_ms else {
            // A damaged block holds rows of many: one of them must not keep the whole shard from serving.
            let newest_id_query = |slot| Query::Range {
                family: Family::Index,
                from: Bytes::copy_from_slice(&keys::message_id(SlotId(slot), 0)),
                to: keys::table_end(SlotId(slot), keys::table::MESSAGE_ID),
                rows_max: 1,
                bytes_max: 64,
                reverse: true,
            };
            ctx.load(LoadWaiter::NewestMessageIds, (0..ctx.config.slots).map(newest_id_query));
            return Ok(());
        };
        self.start(ctx, end_ms);
        Ok(())
    }

    /// The newest id of each slot was read. What is not stored may have had a later one, but not from a later block.
    ///
    /// # Errors
    /// Some of them cannot be read either.
    pub fn on_newest_ids_loaded(&mut self, ctx: &mut Ctx, results: Option<Vec<QueryResult>>) -> Result<(), StoreFault> {
        let fault = QueryResult::fault(results.as_deref());
        let newest_id = |page: QueryResult| {
            let (rows, _) = page.into_page().ok()?;
            Some(rows.first().and_then(|(key, _)| keys::parse_message_id(key)).unwrap_or(0))
        };
        let newest_ids: Option<Vec<i64>> = results.and_then(|pages| pages.into_iter().map(newest_id).collect());
        let max_id = newest_ids.ok_or(fault)?.into_iter().max().unwrap_or(0);
        self.start(ctx, (max_id.max(0) as u64 >> 22) + ID_EPOCH_MS + 2 * limits::ID_BLOCK_MS);
        Ok(())
    }

    /// Ids up to `high`, in ms, may have been given.
    fn start(&mut self, ctx: &mut Ctx, end_ms: u64) {
        let end_ms = ctx.mutate(Mutant::IdBlockNotReserved, end_ms, 0);
        self.reserved_end_ms = end_ms;
        self.reserve(ctx, PersistClass::Sync);
    }

    #[must_use]
    pub const fn is_ready(&self) -> bool {
        self.current.is_some()
    }

    fn reserve(&mut self, ctx: &mut Ctx, class: PersistClass) {
        let from = self.reserved_end_ms.max(ctx.steady_ms()).max(ID_EPOCH_MS);
        let to = from + limits::ID_BLOCK_MS;
        self.reserving = Some((from, to));
        self.sync_requested = class == PersistClass::Sync;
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
        self.reserved_end_ms = to;
        self.sync_requested = false;
        let block = IdBlock { next: from * IDS_PER_MS, end: to * IDS_PER_MS };
        if self.current.is_none() {
            self.current = Some(block);
        } else {
            self.next_block = Some(block);
        }
    }

    /// A fresh id, roughly in time order; `None` while no reserved id is left.
    pub fn next_id(&mut self, ctx: &mut Ctx) -> Option<i64> {
        let clock_unit = ctx.steady_ms().max(ID_EPOCH_MS) * IDS_PER_MS;
        // Move on once the clock has left the current block, or it is used up.
        if self.next_block.is_some() && self.current.is_some_and(|b| b.next >= b.end || clock_unit >= b.end) {
            self.current = self.next_block.take();
        }
        let id = self.current.as_mut().and_then(|b| {
            // Within the block follow the clock; past its end use up what is left.
            let unit = if clock_unit < b.end { b.next.max(clock_unit) } else { b.next };
            (unit < b.end).then(|| {
                b.next = unit + 1;
                unit
            })
        });
        let remaining = self.current.map_or(0, |b| b.end - b.next);
        if self.reserving.is_none() && self.next_block.is_none() {
            let expires_soon = self.current.is_none_or(|b| clock_unit + RESERVE_AHEAD_MS * IDS_PER_MS >= b.end);
            if expires_soon || remaining < RESERVE_AHEAD_MS * IDS_PER_MS / 4 {
                // Nobody waits for it yet: it rides along with the next sync.
                let class = if id.is_none() { PersistClass::Sync } else { PersistClass::Lazy };
                self.reserve(ctx, class);
            }
        } else if id.is_none() && self.reserving.is_some() && !self.sync_requested {
            // Now somebody waits: ask for a sync of what is already written.
            self.sync_requested = true;
            let key = keys::id_block(ctx.config.shard);
            let row = Counter { value: self.reserving.map_or(self.reserved_end_ms, |(_, to)| to) };
            ctx.batch().put_with(Family::Raft, &key, |out| row.encode(out));
            ctx.persist(PersistWaiter::SyncOnly, PersistClass::Sync);
        }
        let unit = id?;
        let ms = unit / IDS_PER_MS - ID_EPOCH_MS;
        let node = u64::from(ctx.config.node.0) << 12;
        let shard = u64::from(ctx.config.shard.0 & 0xf) << 8;
        Some(((ms << 22) | node | shard | (unit % IDS_PER_MS)) as i64)
    }
}

/// Steady time goes on above every id that was given, at whatever shard. The first shard that begins it says so to the others.
fn start_steady_clock(ctx: &mut Ctx, blocks: Option<QueryResult>, steady_row: Option<QueryResult>) {
    let steady_row = QueryResult::decode_row::<SteadyTimeRow>(steady_row).ok().flatten();
    let incarnation = ctx.incarnation.0;
    if let Some(row) = steady_row.filter(|row| row.incarnation == incarnation) {
        ctx.steady_clock = Some(row.steady);
        return;
    }
    let (rows, _) = blocks.and_then(|page| page.into_page().ok()).unwrap_or_default();
    let ends = rows.iter().filter_map(|(_, row)| Counter::decode(row).ok()).map(|c| c.value);
    let previous_max_ms = ends.max();
    let previous_max_ms = ctx.mutate(Mutant::IdBlockNotReserved, previous_max_ms, None);
    let steady = SteadyClock::start(ctx.now, previous_max_ms.unwrap_or(0));
    ctx.steady_clock = Some(steady);
    let key = keys::singleton(NODE_SLOT, keys::table::STEADY_TIME);
    ctx.batch().put_with(Family::Raft, &key, |out| SteadyTimeRow { incarnation, steady }.encode(out));
}
