//! Garbage collection: removes deleted messages, replaced payloads and obsolete logs from the store.

mod prune;
mod purge;
mod redact;

pub(super) use purge::delete_log;

use super::Channels;
use crate::channel::limits;
use crate::ctx::{Ctx, PersistWaiter};
use crate::ids::SlotId;
use crate::output::PersistClass;
use crate::reclaim::Reclaimer;
use crate::store::rows::ChannelHead;
use crate::store::{Family, Query, keys};
use alloc::vec::Vec;
use bytes::Bytes;
use prune::Pruner;
use purge::ObsoleteLog;

/// The garbage collection jobs of one shard.
#[derive(Clone, Debug, Default)]
pub(super) struct GarbageCollector {
    obsolete_logs: Reclaimer<ObsoleteLog>,
    pruner: Pruner,
}

impl GarbageCollector {
    /// Returns labeled counts of the work that is in flight or queued.
    pub fn in_flight_counts(&self) -> [(&'static str, usize); 2] {
        [("obsolete logs to delete", self.obsolete_logs.len()), ("logs being pruned", self.pruner.len())]
    }

    /// Marks a log as obsolete, and schedules the deletion of its rows. The caller has deleted the log's head row.
    pub fn purge_log(&mut self, ctx: &mut Ctx, slot: SlotId, head: &ChannelHead) {
        let channel_no = head.channel_no;
        ctx.batch().put(Family::Raft, &keys::obsolete_log(slot, channel_no), &[]);
        self.restart_redaction(ctx, (slot, head.generation));
        ctx.persist(PersistWaiter::SyncOnly, PersistClass::Lazy);
        self.obsolete_logs.add(ctx, ObsoleteLog::new(slot, channel_no));
    }

    /// Scans `slot` for deleted messages after a Raft snapshot replaced its rows.
    pub fn on_slot_restored(&mut self, ctx: &mut Ctx, slot: SlotId) {
        self.pruner.scan(ctx, &[slot]);
    }

    /// Drops the jobs of `slot`, whose replica is being deleted.
    pub fn remove_slot(&mut self, ctx: &mut Ctx, slot: SlotId) {
        self.obsolete_logs.remove_slot_jobs(slot);
        self.pruner.remove_slot(ctx, slot);
    }
}

impl Channels {
    /// Resumes the work that an earlier process left unfinished: purging obsolete logs, and pruning the rows of deleted
    /// messages. Called once at startup.
    pub fn boot(&mut self, ctx: &mut Ctx) {
        let owned_slots: Vec<SlotId> = (0..ctx.config.slots).map(SlotId).filter(|s| ctx.config.owns(*s)).collect();
        self.gc.obsolete_logs.scan_lists(ctx, &owned_slots);
        self.gc.pruner.scan(ctx, &owned_slots);
    }

    /// Returns the number of logs that may still hold deleted messages or replaced payloads.
    #[must_use]
    pub fn unpruned_log_count(&self) -> usize {
        self.gc.pruner.len() + self.gc.obsolete_logs.len()
    }
}

fn range_query(ctx: &Ctx, family: Family, from: Bytes, to: Bytes) -> Query {
    Query::page(family, (from, to), ctx.config.page_sizes.purge, limits::APPEND_BYTES_MAX as u32)
}
