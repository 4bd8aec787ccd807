//! A channel that is deleted, and made anew (cluster-and-raft 4.18, S80).
//!
//! The slot's leader deletes by a fence round that nobody wins: once a quorum promised the next epoch, nothing more is committed,
//! and only then the record says that the generation is over. Every node applies that entry of the slot's log, and ends what it
//! has. One that was away hears of it by the slot's log, too, or from a replica of a newer generation.

use super::purge::ObsoleteLog;
use super::{Channel, Channels, Phase};
use crate::ctx::{Ctx, PersistWaiter};
use crate::error::Refusal;
use crate::ids::{Address, ChannelKey, slot_of};
use crate::output::PersistClass;
use crate::shard_msg::ShardResponse;
use crate::slot::control::DesiredState;
use crate::slot::{SlotWaiter, Slots};
use crate::store::rows::{Assignment, ChannelHead};
use crate::store::{Family, keys};
use crate::tables::Command;
use crate::tables::assignment::AssignCommand;
use alloc::sync::Arc;

impl Channels {
    /// A call wants the channel deleted.
    pub fn on_delete_request(&mut self, ctx: &mut Ctx, slots: &mut Slots, reply_to: Address<u64>, key: &ChannelKey) {
        let is_slot_leader = slots.leads(slot_of(&key.id, ctx.config.slots));
        let index = if is_slot_leader { self.ensure_leader(ctx, slots, key) } else { None };
        let index = index.filter(|i| self.slab[*i as usize].phase != Phase::Stopped);
        let Some(index) = index else {
            return ctx
                .respond(reply_to.shard, ShardResponse::Deleted { call: reply_to.id, result: Err(Refusal::Busy) });
        };
        self.slab[index as usize].control.add_delete_request(reply_to);
        self.reconcile(ctx, slots, index);
    }

    /// What the slot's tables say is known, and the channel has to go.
    pub(super) fn reconcile_deletion(
        &mut self,
        ctx: &mut Ctx,
        slots: &mut Slots,
        index: u32,
        assignment: Option<Arc<Assignment>>,
    ) {
        let Some(assignment) = assignment else { return self.on_no_assignment(ctx, slots, index) };
        let channel = &mut self.slab[index as usize];
        if assignment.voters == [ctx.replica()] && assignment.voters_out.is_empty() {
            // Its own entry is the fence: what is applied here ends the only replica.
            let last_seq = channel.last_seq().max(channel.head.row().end.index);
            let command = AssignCommand::Delete { generation: assignment.generation, last_seq };
            let (slot, channel, waiter) = (channel.slot, channel.key.clone(), channel.waiter(index));
            if !slots.propose(ctx, slot, Command::Assign { channel, command }, waiter) {
                self.slab[index as usize].control.finish_delete_requests(ctx, Err(Refusal::Busy));
            }
            return;
        }
        if channel.control.controller().is_none() {
            self.start_controller(ctx, slots, index, assignment);
        }
        if let Some(controller) = self.slab[index as usize].control.controller() {
            controller.set_desired(ctx.now.mono, DesiredState::Deleted);
        }
        self.drive_controller(ctx, slots, index);
    }

    /// The slot's record says that there is no such channel.
    pub(super) fn on_no_assignment(&mut self, ctx: &mut Ctx, slots: &mut Slots, index: u32) {
        let channel = &mut self.slab[index as usize];
        channel.control.drop_controller();
        channel.control.finish_delete_requests(ctx, Ok(()));
        if !channel.admission.has_queued() && !channel.read_queue.has_waiting() {
            // News of streams that came meanwhile: nobody will lead the channel and hand them on.
            ctx.counters.events_dropped += channel.outgoing.len() as u64;
            channel.outgoing.clear();
            channel.control.stop_managing();
            return channel.arm(ctx, index);
        }
        // Somebody waits for what comes next.
        self.reconcile(ctx, slots, index);
    }

    /// The slot applied that generations up to this one are over: what this node has of them goes.
    pub fn on_delete_applied(&mut self, ctx: &mut Ctx, slots: &mut Slots, key: &ChannelKey, generation: u64) {
        // Without room it stays until somebody looks at it: whoever does learns first that it is void.
        let Some(index) = self.ensure_loaded(ctx, slots, key) else { return };
        self.mark_stale(ctx, index, generation);
    }

    /// Generations up to this one are over.
    pub(super) fn mark_stale(&mut self, ctx: &mut Ctx, index: u32, generation: u64) {
        let channel = &mut self.slab[index as usize];
        channel.head.mark_stale(generation);
        if channel.phase == Phase::Running {
            self.end_generation_if_stale(ctx, index);
        }
    }

    pub(super) fn end_generation_if_stale(&mut self, ctx: &mut Ctx, index: u32) {
        let channel = &self.slab[index as usize];
        let has_log = channel.head.exists() || channel.group.is_some();
        if has_log && channel.head.is_stale(channel.head.row().generation) {
            self.end_generation(ctx, index);
        }
    }

    /// The log in memory is nobody's any more: promises are refused, and its rows go.
    pub(super) fn end_generation(&mut self, ctx: &mut Ctx, index: u32) {
        self.step_down(ctx, index);
        let replica_instance = self.next_activation;
        self.next_activation += 1;
        let channel = &mut self.slab[index as usize];
        (channel.replica_instance, channel.writes_in_flight, channel.group) = (replica_instance, 0, None);
        channel.load_state.clear_tail();
        let slot = channel.slot;
        if let Some(old_head) = channel.head.end_log(ctx, slot, &channel.key) {
            ctx.counters.generations_ended += 1;
            self.mark_log_obsolete(ctx, slot, old_head);
        }
    }

    /// The rows of a log that no head row names any more.
    fn mark_log_obsolete(&mut self, ctx: &mut Ctx, slot: crate::ids::SlotId, old_head: ChannelHead) {
        ctx.batch().put(Family::Raft, &keys::obsolete_log(slot, old_head.channel_no), &[]);
        ctx.persist(PersistWaiter::SyncOnly, PersistClass::Lazy);
        self.obsolete_logs.add(ctx, ObsoleteLog::new(slot, old_head.channel_no));
    }
}

impl Channel {
    const fn waiter(&self, index: u32) -> SlotWaiter {
        SlotWaiter::Channel { index, activation: self.activation }
    }
}
