//! Creates and deletes this node's slot replicas as the topology requires (docs/internals/membership.md).
//!
//! A replica is created empty, and the slot's leader fills it. It is deleted in three steps:
//!
//! 1. The replica *closes*: it drops its Raft group and accepts no more work.
//! 2. The operations in flight end. They still see all rows, so no read mistakes a deleted row for a missing one, and
//!    no result can reach a later replica of the slot.
//! 3. One write batch deletes the slot's key range in every column family, and stores the [`ReplicaRow`].
//!
//! A crash before that batch is durable leaves the replica intact, and the next process deletes it.

use super::slots::{Slot, SlotPhase, Slots};
use super::{SlotLoad, SlotPersist};
use crate::ctx::{Ctx, PersistWaiter};
use crate::ids::{OpId, SlotId};
use crate::observation::Observation;
use crate::output::PersistClass;
use crate::router::Router;
use crate::store::replica::{ReplicaRow, ReplicaState};
use crate::store::rows::RowFormat;
use crate::store::{Family, Query, keys};
use alloc::vec::Vec;

/// The progress of a replica's deletion.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DeletionStage {
    /// The replica has closed. Some of its loads may still be queued.
    Closed,
    /// All loads of the replica have started, with lower ids than this one.
    Draining(OpId),
    /// The deletion is being written.
    Writing,
    /// The replica was already absent. Only the newer topology version in its [`ReplicaRow`] is being written.
    WritingVersion,
}

impl Slots {
    /// Creates and deletes replicas after the shard has learned a newer topology.
    pub fn on_topology(&mut self, ctx: &mut Router) {
        for id in self.slots.keys().copied().collect::<Vec<_>>() {
            self.follow_topology(ctx, SlotId(id));
        }
    }

    /// Returns `true` if this shard owns the slot, and it is durable that no row of a replica is left. That includes a
    /// slot of which the store never had a replica.
    #[must_use]
    pub fn is_deleted(&self, id: SlotId) -> bool {
        self.slots.get(&id.0).is_some_and(|slot| slot.phase == SlotPhase::Absent)
    }

    /// Returns `true` if this shard owns the slot, and has no replica of it or only a new one that has not caught up. A
    /// load that starts now may then find no rows where the slot has some.
    #[must_use]
    pub fn lacks_rows(&self, id: SlotId) -> bool {
        self.slots.get(&id.0).and_then(|slot| slot.row).is_some_and(|row| row.state != ReplicaState::Active)
    }

    /// Returns `true` if [`Self::config_changed`], [`Self::closed`] or [`Self::deleted`] has an item.
    #[must_use]
    pub const fn has_replica_events(&self) -> bool {
        self.config_changed.len() + self.closed.len() + self.deleted.len() > 0
    }

    /// Creates or deletes the replica of slot `id` if the topology requires it.
    pub(super) fn follow_topology(&mut self, ctx: &mut Router, id: SlotId) {
        let me = ctx.replica();
        // A retired store keeps its data, which an operator may still need.
        let Some(topology) = ctx.config.topology.as_ref().filter(|topology| topology.admits(me)) else { return };
        let (Some(placement), Some(slot)) = (topology.placement(id), self.slots.get_mut(&id.0)) else { return };
        if let Some(group) = slot.group.as_mut() {
            // A deleted replica never responds, so it cannot confirm that it knows of its removal.
            group.retain_removed_peers(|peer| placement.holders.contains(&peer));
        }
        // The topology with which a process starts may be older than the one that created or deleted the replica.
        let Some(row) = slot.row.filter(|row| row.topology_version < topology.version) else { return };
        let row = ReplicaRow { topology_version: topology.version, ..row };
        let is_holder = placement.holders.contains(&me);
        let is_obsolete = placement.obsolete.contains(&me);
        match slot.phase {
            SlotPhase::Absent if is_holder => slot.create(ctx, row),
            // The store may have missed versions in which it was a holder. Once it has reported the deletion, none of
            // those versions may create a replica.
            SlotPhase::Absent if is_obsolete => slot.write_deletion(ctx, row, DeletionStage::WritingVersion),
            SlotPhase::Absent | SlotPhase::Deleting(_) => {}
            _ if is_holder => {}
            _ => self.close(ctx, id, row),
        }
    }

    /// Starts to delete the replica of slot `id`. `row` has the topology version that requires this.
    fn close(&mut self, ctx: &mut Router, id: SlotId, row: ReplicaRow) {
        self.resign(ctx, id);
        let Some(slot) = self.slots.get_mut(&id.0) else { return };
        let last_epoch = slot.group.take().map_or(row.last_epoch, |group| group.epoch());
        slot.row = Some(ReplicaRow { state: ReplicaState::Absent, last_epoch, ..row });
        slot.phase = SlotPhase::Deleting(DeletionStage::Closed);
        slot.truncate_queue(0, &mut self.outcomes);
        slot.read_retries.clear();
        slot.snapshot_tasks.clear();
        slot.snapshot_followers.clear();
        slot.restoring = None;
        slot.applied = 0;
        slot.has_staged_rows = false;
        slot.redirects_sends = false;
        // Loads start in the order in which they are queued. When this one completes, all earlier ones have started.
        let query = Query::Get { family: Family::Raft, key: keys::singleton(id, keys::table::REPLICA) };
        ctx.load(SlotLoad::Closed(id), [query]);
        self.closed.push(id);
        self.after_step(ctx, id.0);
    }

    /// Handles the completion of the load that the replica of slot `id` queued when it closed.
    pub(super) fn on_closed_load(&mut self, ctx: &Ctx, id: SlotId) {
        if let Some(slot) = self.slots.get_mut(&id.0) {
            slot.phase = SlotPhase::Deleting(DeletionStage::Draining(ctx.io.next_op()));
            self.draining.push(id);
        }
    }

    /// Deletes the rows of each closed replica whose loads and writes have completed, unless `is_in_use` returns `true`
    /// for its slot.
    #[inline]
    pub fn delete_drained(&mut self, ctx: &mut Ctx, is_in_use: impl Fn(&Ctx, SlotId) -> bool) {
        let Self { slots, draining, .. } = self;
        draining.retain(|id| {
            let Some(slot) = slots.get_mut(&id.0) else { return false };
            let (SlotPhase::Deleting(DeletionStage::Draining(first_later_op)), Some(row)) = (slot.phase, slot.row)
            else {
                return false;
            };
            let is_busy =
                ctx.io.oldest_load().is_some_and(|op| op < first_later_op) || is_in_use(ctx, *id) || !slot.is_idle();
            if !is_busy {
                slot.overlay.clear();
                let (from, to) = keys::slot_range(*id);
                Family::ALL.into_iter().for_each(|family| ctx.batch().delete_range(family, &from, &to));
                slot.write_deletion(ctx, row, DeletionStage::Writing);
            }
            is_busy
        });
    }

    /// Completes the deletion of the replica of slot `id`. Writes complete in order, so none of the replica remains.
    pub(super) fn on_deletion_persisted(&mut self, ctx: &mut Router, id: SlotId) {
        let Some(slot) = self.slots.get_mut(&id.0) else { return };
        if slot.phase == SlotPhase::Deleting(DeletionStage::Writing) {
            ctx.counters.slot.replicas_deleted += 1;
            ctx.observe(Observation::ReplicaDeleted { slot: id });
        }
        slot.phase = SlotPhase::Absent;
        self.deleted.push(id);
        self.follow_topology(ctx, id);
    }

    /// Records that the new replica of slot `id` would also vote after a restart.
    pub(super) fn on_activation_persisted(&mut self, id: SlotId) {
        if let Some(slot) = self.slots.get_mut(&id.0) {
            slot.is_activating = false;
        }
    }
}

impl Slot {
    /// Returns `false` if the replica is absent or is being deleted.
    pub(super) const fn has_replica(&self) -> bool {
        !matches!(self.phase, SlotPhase::Deleting(_) | SlotPhase::Absent)
    }

    /// Returns `true` if the replica is known to have no vote. Shard startup does not wait for such a replica, because
    /// a leader may never contact it.
    pub(super) fn has_no_vote(&self, ctx: &Ctx) -> bool {
        self.row.is_some_and(|row| row.state != ReplicaState::Active)
            || self.group.as_ref().is_some_and(|group| !group.membership().is_voter(ctx.replica()))
    }

    /// Stores that a new replica has caught up. Does nothing for other replicas.
    pub(super) fn activate(&mut self, ctx: &mut Ctx) {
        if let Some(row) = self.row.filter(|row| row.state == ReplicaState::New) {
            self.write_row(ctx, ReplicaRow { state: ReplicaState::Active, ..row }, SlotPersist::Activated(self.id));
            self.is_activating = true;
        }
    }

    /// Creates an empty replica. The load of its state sees the new row.
    fn create(&mut self, ctx: &mut Ctx, row: ReplicaRow) {
        self.write_row(ctx, ReplicaRow { state: ReplicaState::New, ..row }, PersistWaiter::SyncOnly);
        self.phase = SlotPhase::Loading;
        self.persisted_applied = 0;
        self.start_boot(ctx);
        ctx.counters.slot.replicas_created += 1;
        ctx.observe(Observation::ReplicaCreated { slot: self.id });
    }

    fn write_deletion(&mut self, ctx: &mut Ctx, row: ReplicaRow, stage: DeletionStage) {
        self.write_row(ctx, row, SlotPersist::Deleted(self.id));
        self.phase = SlotPhase::Deleting(stage);
    }

    fn write_row(&mut self, ctx: &mut Ctx, row: ReplicaRow, waiter: impl Into<PersistWaiter>) {
        self.row = Some(row);
        ctx.batch().put_with(Family::Raft, &keys::singleton(self.id, keys::table::REPLICA), |out| row.encode(out));
        ctx.persist(waiter, PersistClass::Sync);
    }
}
