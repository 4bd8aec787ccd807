//! Garbage collection: removes deleted messages and replaced payloads from the store.

mod prune;
mod redact;

use super::Channels;
use crate::channel::limits;
use crate::ctx::Ctx;
use crate::ids::SlotId;
use crate::store::{Family, Query};
use alloc::vec::Vec;
use bytes::Bytes;
use prune::Pruner;

/// The garbage collection jobs of one shard.
#[derive(Clone, Debug, Default)]
pub(super) struct GarbageCollector {
    pruner: Pruner,
}

impl GarbageCollector {
    /// Returns labeled counts of the work that is in flight or queued.
    pub fn in_flight_counts(&self) -> [(&'static str, usize); 1] {
        [("logs being pruned", self.pruner.len())]
    }

    /// Scans `slot` for deleted messages after a Raft snapshot replaced its rows.
    pub fn on_slot_restored(&mut self, ctx: &mut Ctx, slot: SlotId) {
        self.pruner.scan(ctx, &[slot]);
    }

    /// Drops the jobs of `slot`, whose replica is being deleted.
    pub fn remove_slot(&mut self, ctx: &mut Ctx, slot: SlotId) {
        self.pruner.remove_slot(ctx, slot);
    }
}

impl Channels {
    /// Resumes the pruning that an earlier process left unfinished. Called once at startup.
    pub fn boot(&mut self, ctx: &mut Ctx) {
        let owned_slots: Vec<SlotId> = (0..ctx.config.slots).map(SlotId).filter(|s| ctx.config.owns(*s)).collect();
        self.gc.pruner.scan(ctx, &owned_slots);
    }

    /// Returns the number of logs that may still hold deleted messages or replaced payloads.
    #[must_use]
    pub fn unpruned_log_count(&self) -> usize {
        self.gc.pruner.len()
    }
}

fn range_query(ctx: &Ctx, family: Family, from: Bytes, to: Bytes) -> Query {
    Query::page(family, (from, to), ctx.config.page_sizes.purge, limits::APPEND_BYTES_MAX as u32)
}
