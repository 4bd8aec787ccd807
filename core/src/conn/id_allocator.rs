//! Allocation of message IDs (decisions D14).
//!
//! An ID consists of 41 bits of milliseconds since 2010-11-04, 10 bits of worker ID, 4 bits of shard ID, and an
//! 8-bit counter. The time comes from the steady clock. In this module, an ID is represented by its *unit*, which is
//! `Unix milliseconds * IDS_PER_MS + counter`.
//!
//! The *worker ID* identifies the store (`NodeRecord::worker_id`). A store that replaces another one has its own worker
//! ID, so it needs no knowledge of the reservations of its predecessor, whose process may even be running.
//!
//! A shard uses only IDs that are durably reserved, so neither a restart nor a wrong clock can cause a duplicate ID
//! (INV-11). There are two kinds of reservation, which use different counter values:
//!
//! - A *block* has most counter values of about one second. A busy shard stores the end of its block in its
//!   *reservation row* ahead of time. After a restart, blocks continue at the stored end.
//! - The [`IdLease`] of the process has a few counter values of a whole hour. The shard uses them while no block covers
//!   the current time: after a pause, or just after a restart. IDs therefore follow the time without waiting for the
//!   disk.

use super::limits::{ID_BLOCK_MS, ID_LEASES};
use super::{ConnLoad, ConnPersist};
use crate::clock::IdLease;
use crate::ctx::{Ctx, PersistWaiter};
use crate::error::StoreFault;
use crate::ids::{ID_EPOCH_MS, SlotId};
use crate::instrument::Site;
use crate::output::PersistClass;
use crate::store::keys;
use crate::store::rows::{Counter, RowFormat};
use crate::store::{Family, Query, QueryResult};
use alloc::vec::Vec;
use bytes::Bytes;
use core::ops::Range;

/// Number of IDs per millisecond and shard.
const IDS_PER_MS: u64 = 256;
/// Number of counter values of each lease.
const LEASE_COUNTERS: u64 = 4;
/// Number of counter values of blocks. The higher values belong to the leases.
const BLOCK_COUNTERS: u64 = IDS_PER_MS - LEASE_COUNTERS * ID_LEASES as u64;
/// Multiples of this number are never used as IDs. An ID has 19 digits, and JavaScript prints at most 17 significant
/// digits of a number. An ID that JavaScript has rounded therefore never identifies another message (decisions D22).
const ROUNDED_ID_DIVISOR: i64 = 100;
/// The block is extended when fewer than this many milliseconds of it remain.
const RESERVE_AHEAD_MS: u64 = ID_BLOCK_MS / 2;

/// Returns the first unit at or above `from` whose time is in `times_ms` and whose counter is in `counters`.
fn first_unit(from: u64, times_ms: Range<u64>, counters: Range<u64>) -> Option<u64> {
    let from = from.max(times_ms.start.saturating_mul(IDS_PER_MS));
    let ms = from / IDS_PER_MS;
    let counter = from % IDS_PER_MS;
    let (ms, counter) =
        if counter < counters.end { (ms, counter.max(counters.start)) } else { (ms + 1, counters.start) };
    (ms < times_ms.end).then(|| ms * IDS_PER_MS + counter)
}

/// Allocates unique, ascending message IDs for one shard.
#[derive(Clone, Debug, Default)]
pub struct MessageIdAllocator {
    worker_id: u16,
    /// The end of the previous process's block in Unix milliseconds, or `None` until it is loaded.
    block_start_ms: Option<u64>,
    /// The durable end of this process's block in Unix milliseconds, or 0 if there is no block yet.
    block_end_ms: u64,
    /// The end of the block that is being persisted, in Unix milliseconds.
    reserving_to_ms: Option<u64>,
    /// `true` if a disk sync has been requested for the reservation in flight.
    sync_requested: bool,
    /// The unit after the last allocated one.
    next: u64,
    /// Whether the simulator withholds all IDs until the next reservation is durable.
    has_injected_shortage: bool,
}

impl MessageIdAllocator {
    /// Creates the allocator and starts loading the shard's reservation row.
    pub fn boot(ctx: &mut Ctx) -> Self {
        ctx.load(ConnLoad::IdBlock, [Query::Get { family: Family::Raft, key: keys::id_block(ctx.config.shard) }]);
        // A standalone node has no record. Neither has a retired store, which allocates no IDs.
        let record = ctx.config.admitted_nodes().find(|record| record.replica == ctx.replica());
        Self { worker_id: record.map_or(ctx.config.node.0, |record| record.worker_id), ..Self::default() }
    }

    /// Handles the result of the load that [`Self::boot`] started, and reserves the first block. `results` is `None` if
    /// the load failed.
    ///
    /// If this shard's reservation row is corrupt, the starting point is derived from the newest stored message IDs.
    ///
    /// # Errors
    /// Returns the fault if the load failed for a reason other than corruption. No ID may be allocated in that case.
    pub fn on_block_loaded(&mut self, ctx: &mut Ctx, results: Option<Vec<QueryResult>>) -> Result<(), StoreFault> {
        let fault = QueryResult::fault(results.as_deref());
        // `QueryResult::fault` also returns `Corrupt` if every query succeeded. So the code below handles both success
        // and corruption, and only other failures are returned.
        if fault != StoreFault::Corrupt {
            return Err(fault);
        }
        let mut results = results.unwrap_or_default().into_iter();
        let end_ms = QueryResult::decode_row::<Counter>(results.next()).map(|row| row.map_or(0, |c| c.value));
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
            ctx.load(ConnLoad::NewestMessageIds, (0..ctx.config.slots).map(newest_id_query));
            return Ok(());
        };
        self.block_start_ms = Some(end_ms);
        self.start(ctx);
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
        // The timestamp is above the lowest 22 bits, which hold the worker ID, the shard ID and the counter.
        self.block_start_ms = Some((max_id.max(0) as u64 >> 22) + ID_EPOCH_MS + 2 * ID_BLOCK_MS);
        self.start(ctx);
        Ok(())
    }

    /// Reserves the first block, once the reservation row is loaded and the node's clock is set.
    pub fn start(&mut self, ctx: &mut Ctx) {
        if let Some(start_ms) = self.block_start_ms.filter(|_| ctx.clock.is_set()) {
            self.reserve(ctx, start_ms.max(ctx.steady_ms()).max(ID_EPOCH_MS) + ID_BLOCK_MS, PersistClass::Sync);
        }
    }

    /// Returns `true` once the first block is durable and IDs can be allocated.
    #[must_use]
    pub const fn is_ready(&self) -> bool {
        self.block_end_ms > 0
    }

    fn reserve(&mut self, ctx: &mut Ctx, to_ms: u64, class: PersistClass) {
        let is_repeat = self.reserving_to_ms.replace(to_ms).is_some();
        self.sync_requested = class == PersistClass::Sync;
        let key = keys::id_block(ctx.config.shard);
        ctx.batch().put_with(Family::Raft, &key, |out| Counter { value: to_ms }.encode(out));
        ctx.persist(if is_repeat { PersistWaiter::SyncOnly } else { ConnPersist::IdBlock.into() }, class);
    }

    /// Extends the block after the reservation has become durable. The caller must resume everything that is waiting
    /// for an ID.
    pub fn on_reserved(&mut self) {
        self.has_injected_shortage = false;
        self.block_end_ms = self.reserving_to_ms.take().unwrap_or(self.block_end_ms);
    }

    /// Returns the lowest unused unit that is reserved and not before `clock_ms`. If there is none, returns an earlier
    /// unit from the end of the block.
    fn find_unit(&self, clock_ms: u64, lease: Option<IdLease>) -> Option<u64> {
        let from = self.next.max(clock_ms * IDS_PER_MS);
        let block_ms = self.block_start_ms?..self.block_end_ms;
        let in_block = first_unit(from, block_ms.clone(), 0..BLOCK_COUNTERS);
        if in_block == Some(from) {
            return in_block;
        }
        let in_lease = lease.and_then(|lease| {
            let first = BLOCK_COUNTERS + u64::from(lease.index) * LEASE_COUNTERS;
            // A burst may take the IDs of later milliseconds, but only up to the length of a block.
            first_unit(from, lease.start_ms..lease.end_ms.min(clock_ms + ID_BLOCK_MS), first..first + LEASE_COUNTERS)
        });
        in_block.into_iter().chain(in_lease).min().or_else(|| {
            let start_ms = block_ms.start.max(block_ms.end.saturating_sub(ID_BLOCK_MS));
            first_unit(self.next, start_ms..block_ms.end, 0..BLOCK_COUNTERS)
        })
    }

    /// Returns a new ID, or `None` if the reserved IDs are used up. Extends the block when needed.
    pub fn next_id(&mut self, ctx: &mut Ctx) -> Option<i64> {
        if !self.is_ready() {
            return None;
        }
        let clock_ms = ctx.steady_ms().max(ID_EPOCH_MS);
        self.has_injected_shortage |= ctx.instruments.inject(Site::MessageIdsUsedUp, None);
        let unit = self.find_unit(clock_ms, ctx.clock.id_lease).filter(|_| !self.has_injected_shortage);
        self.next = unit.map_or(self.next, |unit| unit + 1);
        let used_to_ms = clock_ms.max(self.next / IDS_PER_MS);
        // If this caller got an ID, no caller is waiting for the write. It then needs no disk sync of its own, and
        // becomes durable with the next one.
        let class = if unit.is_some() { PersistClass::Lazy } else { PersistClass::Sync };
        match self.reserving_to_ms {
            None if used_to_ms + RESERVE_AHEAD_MS >= self.block_end_ms => {
                self.reserve(ctx, used_to_ms.max(self.block_end_ms) + ID_BLOCK_MS, class);
            }
            None if self.has_injected_shortage => self.reserve(ctx, self.block_end_ms, class),
            // A caller is now waiting for a reservation that was written without a disk sync. Write the row again.
            Some(to_ms) if unit.is_none() && !self.sync_requested => self.reserve(ctx, to_ms, class),
            _ => {}
        }
        let unit = unit?;
        let ms = unit / IDS_PER_MS - ID_EPOCH_MS;
        let worker = u64::from(self.worker_id) << 12;
        let shard = u64::from(ctx.config.shard.0 & 0xf) << 8;
        let id = ((ms << 22) | worker | shard | (unit % IDS_PER_MS)) as i64;
        if id % ROUNDED_ID_DIVISOR == 0 { self.next_id(ctx) } else { Some(id) }
    }
}
