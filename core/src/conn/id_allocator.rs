//! Allocation of message IDs (decisions D14).
//!
//! An ID consists of 41 bits of milliseconds since 2010-11-04, 10 bits of node ID, 4 bits of shard ID, and an 8-bit
//! counter. The time comes from `SteadyClock`, which is not affected by jumps of the wall clock.
//!
//! IDs are allocated from *blocks*, each of which covers a range of time. A shard *reserves* a block by storing the
//! block's end in the shard's *reservation row*, and uses the block only after that write is durable. After a restart,
//! the shard continues at or above the stored end. Therefore neither a restart nor a clock that jumps back can cause a
//! duplicate ID (INV-11).
//!
//! Until the next reservation is durable, the shard uses the rest of the current block, even if its time range has
//! passed. The timestamp of an ID can therefore be older than the time of its allocation.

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

/// Number of IDs per millisecond and shard.
const IDS_PER_MS: u64 = 256;
/// The next block is reserved when fewer than this many milliseconds of the current block remain. It is also reserved
/// when the unused IDs of the block cover less than a quarter of this time.
const RESERVE_AHEAD_MS: u64 = limits::ID_BLOCK_MS / 2;

/// A durably reserved range of IDs. Within a block, an ID is represented by its *unit*, which is
/// `Unix milliseconds * IDS_PER_MS + counter`.
#[derive(Clone, Copy, Debug)]
struct IdBlock {
    /// The next unused unit.
    next: u64,
    /// The first unit after the block.
    end: u64,
}

/// Allocates unique, roughly time-ordered message IDs for one shard.
#[derive(Clone, Debug)]
pub struct MessageIdAllocator {
    current: Option<IdBlock>,
    next_block: Option<IdBlock>,
    /// The block that is being persisted, as a half-open range of Unix milliseconds.
    reserving: Option<(u64, u64)>,
    /// The end of the last reserved block, in Unix milliseconds.
    reserved_end_ms: u64,
    /// `true` if a disk sync has been requested for the reservation in flight.
    sync_requested: bool,
}

impl MessageIdAllocator {
    /// Creates the allocator and starts loading the reservation rows of all shards of this node. Also loads the row
    /// that stores the steady clock, which another shard may already have written since the server started.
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

    /// Handles the result of the load that [`Self::boot`] started, and reserves the first block. `results` is `None` if
    /// the load failed.
    ///
    /// If this shard's reservation row is corrupt, the starting point is derived from the newest stored message IDs.
    ///
    /// # Errors
    /// Returns the fault if the load failed for a reason other than corruption. No ID may be allocated in that case.
    pub fn on_blocks_loaded(&mut self, ctx: &mut Ctx, results: Option<Vec<QueryResult>>) -> Result<(), StoreFault> {
        let fault = QueryResult::fault(results.as_deref());
        // `QueryResult::fault` also returns `Corrupt` if every query succeeded. So the code below handles both success
        // and corruption, and only other failures are returned.
        if fault != StoreFault::Corrupt {
            return Err(fault);
        }
        let mut results = results.unwrap_or_default().into_iter();
        let end_ms = QueryResult::decode_row::<Counter>(results.next()).map(|row| row.map_or(0, |c| c.value));
        start_steady_clock(ctx, results.next(), results.next());
        let Ok(end_ms) = end_ms else {
            // This shard's reservation row is corrupt. One corrupt disk block affects many rows and can include this
            // one, which must not take the whole shard out of service. Recover from the newest stored message IDs.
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

    /// Recovers from a corrupt reservation row, using the newest stored message ID of each slot.
    ///
    /// A message that was not stored may have had a higher ID. As a safety margin, allocation resumes at least two
    /// block lengths after the newest stored ID.
    ///
    /// # Errors
    /// Returns the fault if the newest ID of any slot cannot be read.
    pub fn on_newest_ids_loaded(&mut self, ctx: &mut Ctx, results: Option<Vec<QueryResult>>) -> Result<(), StoreFault> {
        let fault = QueryResult::fault(results.as_deref());
        let newest_id = |page: QueryResult| {
            let (rows, _) = page.into_page().ok()?;
            Some(rows.first().and_then(|(key, _)| keys::parse_message_id(key)).unwrap_or(0))
        };
        let newest_ids: Option<Vec<i64>> = results.and_then(|pages| pages.into_iter().map(newest_id).collect());
        let max_id = newest_ids.ok_or(fault)?.into_iter().max().unwrap_or(0);
        // The timestamp is above the lowest 22 bits, which hold the node ID, the shard ID and the counter.
        self.start(ctx, (max_id.max(0) as u64 >> 22) + ID_EPOCH_MS + 2 * limits::ID_BLOCK_MS);
        Ok(())
    }

    /// Reserves the first block. IDs with timestamps up to `end_ms` may already be in use.
    fn start(&mut self, ctx: &mut Ctx, end_ms: u64) {
        let end_ms = ctx.mutate(Mutant::IdBlockNotReserved, end_ms, 0);
        self.reserved_end_ms = end_ms;
        self.reserve(ctx, PersistClass::Sync);
    }

    /// Returns `true` once the first block is durable and IDs can be allocated.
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

    /// Makes the reserved block available after it has become durable. The caller must resume everything that is
    /// waiting for an ID.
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

    /// Returns a new ID, or `None` if the reserved IDs are used up. Reserves the next block when needed.
    pub fn next_id(&mut self, ctx: &mut Ctx) -> Option<i64> {
        let clock_unit = ctx.steady_ms().max(ID_EPOCH_MS) * IDS_PER_MS;
        // Switch to the next block once the current one is used up or the clock has passed its end.
        if self.next_block.is_some() && self.current.is_some_and(|b| b.next >= b.end || clock_unit >= b.end) {
            self.current = self.next_block.take();
        }
        let allocated_unit = self.current.as_mut().and_then(|b| {
            // Follow the clock while it is inside the block. After that, use up the remaining IDs.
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
                // If this caller got an ID, no caller is waiting for the new block. The write then needs no disk sync
                // of its own, and becomes durable with the next one.
                let class = if allocated_unit.is_none() { PersistClass::Sync } else { PersistClass::Lazy };
                self.reserve(ctx, class);
            }
        } else if allocated_unit.is_none() && self.reserving.is_some() && !self.sync_requested {
            // A caller is now waiting for a reservation that was written without a disk sync. Write the row again, with
            // a sync.
            self.sync_requested = true;
            let key = keys::id_block(ctx.config.shard);
            let row = Counter { value: self.reserving.map_or(self.reserved_end_ms, |(_, to)| to) };
            ctx.batch().put_with(Family::Raft, &key, |out| row.encode(out));
            ctx.persist(PersistWaiter::SyncOnly, PersistClass::Sync);
        }
        let unit = allocated_unit?;
        let ms = unit / IDS_PER_MS - ID_EPOCH_MS;
        let node = u64::from(ctx.config.node.0) << 12;
        let shard = u64::from(ctx.config.shard.0 & 0xf) << 8;
        Some(((ms << 22) | node | shard | (unit % IDS_PER_MS)) as i64)
    }
}

/// Starts the steady clock above the timestamp of every ID that any shard of this node has reserved.
///
/// After each server start, the first shard that calls this function stores the clock, together with the incarnation
/// (the number of this server start). The other shards find the current incarnation in the row and reuse that clock.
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
