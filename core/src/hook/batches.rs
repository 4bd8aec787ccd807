//! Decides which tasks of the [hook batches](crate::tables::hook_batches) are delivered from there, and which move to
//! rows of their own.
//!
//! A task stays in its batch only while its feed has nothing else pending for the channel, and for a short time. Any
//! other task is *unbatched*: it joins the channel's row, as does a task before a dead letter. For each feed and
//! channel, the row therefore holds older messages than any batch, and a batched task is delivered only while there is
//! no row. This keeps the order.
//!
//! A new leader does not know how the batches of its predecessors relate to the rows, and unbatches all of them.

use super::dispatcher::HookDispatcher;
use super::task_updates::TaskUpdates;
use super::{Feeds, HookLoad, limits};
use crate::ctx::Ctx;
use crate::error::StoreFault;
use crate::ids::SlotId;
use crate::instrument::Site;
use crate::map::BTreeMap;
use crate::observation::Observation;
use crate::store::keys::{self, table};
use crate::store::rows::RowFormat;
use crate::store::{Family, Query, QueryResult};
use crate::tables::hook_batches::{BatchId, BatchedTask, HookBatch};
use crate::time::Instant;
use alloc::vec::Vec;
use bytes::Bytes;

/// The scan of one slot's batches.
#[derive(Clone, Debug, Default)]
struct BatchScan {
    /// The key of the last batch that was unbatched.
    last_key: Option<Bytes>,
    /// The ID of the load in flight.
    load_id: Option<u64>,
    /// Whether a batch was added since the last load has started.
    has_new_batch: bool,
    /// The earliest time for the next load.
    not_before: Instant,
}

/// The slots whose batches this shard is unbatching, because it has become their leader.
#[derive(Clone, Debug, Default)]
pub(super) struct BatchRecovery {
    scans: BTreeMap<SlotId, BatchScan>,
    last_load_id: u64,
}

impl BatchRecovery {
    pub fn on_leadership_won(&mut self, ctx: &Ctx, slot: SlotId) {
        if ctx.feature_level() >= 2 {
            self.scans.insert(slot, BatchScan::default());
        }
    }

    pub fn on_leadership_lost(&mut self, slot: SlotId) {
        self.scans.remove(&slot);
    }

    pub fn is_done(&self) -> bool {
        self.scans.is_empty()
    }

    /// Starts the loads that are due. Returns the time at which to call this function again, or `NEVER`.
    pub fn run(&mut self, ctx: &mut Ctx, updates: &TaskUpdates) -> Instant {
        let mut next_run_at = Instant::NEVER;
        for (slot, scan) in self.scans.iter_mut().filter(|(_, scan)| scan.load_id.is_none()) {
            if ctx.now.mono < scan.not_before {
                next_run_at = next_run_at.min(scan.not_before);
            } else if !updates.has_buffered_unbatching(*slot) {
                self.last_load_id += 1;
                scan.load_id = Some(self.last_load_id);
                scan.has_new_batch = false;
                let range = keys::table_after(*slot, table::HOOK_BATCH, scan.last_key.as_ref());
                let query =
                    Query::page(Family::Meta, range, ctx.config.page_sizes.hook_rows, limits::HOOK_RECOVERY_PAGE_BYTES);
                ctx.load(HookLoad::Batches { slot: *slot, load_id: self.last_load_id }, [query]);
            }
        }
        next_run_at
    }
}

impl Feeds {
    /// Handles the batches that `slot` has added. Does nothing unless this shard leads the slot.
    pub fn on_batches_added(&mut self, ctx: &mut Ctx, slot: SlotId, batches: &[(BatchId, HookBatch)]) {
        if let Some(scan) = self.recovery.scans.get_mut(&slot) {
            // The scan reaches these batches after the older ones.
            cover!(ctx, "hook batch added during recovery");
            scan.has_new_batch = true;
        } else if self.updates.is_leader(slot) {
            for batched in batches.iter().flat_map(|(id, batch)| batch.tasks(slot, *id)) {
                match self.dispatchers.get_mut(&batched.id.feed) {
                    Some(dispatcher) => dispatcher.on_batched_task(ctx, &mut self.updates, slot, batched),
                    None => self.updates.unbatch(ctx, slot, &batched),
                }
            }
            self.schedule(ctx);
        }
    }

    /// Unbatches a page of the batches of `slot`. `results` is `None` if the load failed.
    pub fn on_batch_rows(&mut self, ctx: &mut Ctx, slot: SlotId, load_id: u64, results: Option<Vec<QueryResult>>) {
        self.schedule(ctx);
        let Some(scan) = self.recovery.scans.get_mut(&slot).filter(|scan| scan.load_id == Some(load_id)) else {
            return;
        };
        scan.load_id = None;
        let Ok((rows, more)) = QueryResult::page(results) else {
            scan.not_before = ctx.now.mono + limits::READ_RETRY_INTERVAL;
            return;
        };
        for (key, row) in rows {
            let id = table::hook_batch::parse(&key).map(|(index, first_range)| BatchId { index, first_range });
            if let Some((id, batch)) = id.zip(HookBatch::decode(&row).ok()) {
                cover!(ctx, "hook batch recovered");
                batch.tasks(slot, id).for_each(|task| self.updates.unbatch(ctx, slot, &task));
            } else {
                ctx.observe(Observation::StoreFailed { fault: StoreFault::Corrupt });
            }
            scan.last_key = Some(key);
        }
        if !more && !scan.has_new_batch {
            self.recovery.scans.remove(&slot);
        }
    }
}

impl HookDispatcher {
    fn on_batched_task(&mut self, ctx: &mut Ctx, updates: &mut TaskUpdates, slot: SlotId, batched: BatchedTask) {
        let previous = self.tasks.id_of(&batched.key);
        let may_have_row = self.may_have_unloaded_rows(slot) || updates.is_unbatching(&batched.key);
        if self.enabled
            && previous.is_none()
            && !may_have_row
            && !self.is_memory_half_full(ctx)
            && !ctx.instruments.inject(Site::HookTaskUnbatched, slot)
        {
            cover!(ctx, "hook task delivered from its batch");
            return self.tasks.add_batched(ctx, slot, batched);
        }
        if let Some(task_id) = previous {
            cover!(ctx, "hook task follows a pending one");
            self.tasks.unbatch(ctx, updates, task_id);
        }
        updates.unbatch(ctx, slot, &batched);
    }
}
