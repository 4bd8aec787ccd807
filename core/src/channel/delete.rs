//! Channel deletion, which ends the channel's current generation (cluster-and-raft 4.18, S80). A channel that is
//! created again gets a new generation. Deleted generations are called *stale*.
//!
//! The slot leader first *fences* the channel's replicas: it starts a new epoch and tells them to reject older epochs.
//! Unlike in an election, it chooses no new leader. Once a quorum is fenced, no more entries can be committed. Only
//! then does the slot leader propose a command that marks the channel's *assignment* (its row of voters, epoch and
//! leader) as deleted. If the slot leader's own replica is the only voter, the fencing is skipped.
//!
//! Every node applies that command and removes its replica of the channel. A node that was offline learns of the
//! deletion from the slot's log or from a replica of a newer generation.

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
    /// Starts deleting a channel for an API call, and responds to `reply_to` when the deletion finishes.
    ///
    /// Responds with `Refusal::Busy` if this shard does not lead the slot, if the channel cannot be loaded, or if the
    /// channel has stopped after a failure.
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

    /// Takes the next step in deleting the channel. `assignment` is `None` if the channel is missing or already
    /// deleted.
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
            // With a single voter, no fencing is needed: applying this command removes the only replica.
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

    /// Handles a channel whose assignment is missing or marked as deleted, and completes its delete requests. Creates
    /// the channel if SENDs or reads are waiting for it.
    pub(super) fn on_no_assignment(&mut self, ctx: &mut Ctx, slots: &mut Slots, index: u32) {
        let channel = &mut self.slab[index as usize];
        channel.control.drop_controller();
        channel.control.finish_delete_requests(ctx, Ok(()));
        if !channel.admission.has_queued() && !channel.read_queue.has_waiting() {
            // Drop the stream events (updates to sent messages) that arrived in the meantime, because there will be no
            // leader to distribute them.
            ctx.counters.events_dropped += channel.outgoing.len() as u64;
            channel.outgoing.clear();
            channel.control.stop_managing();
            return channel.arm(ctx, index);
        }
        // SENDs or reads are waiting, so create the channel with a new generation.
        self.reconcile(ctx, slots, index);
    }

    /// Removes the local data of the channel's generations up to and including `generation`. Called when the slot
    /// applies a deletion, and when anti-entropy finds a replica of a stale generation.
    pub fn on_delete_applied(&mut self, ctx: &mut Ctx, slots: &mut Slots, key: &ChannelKey, generation: u64) {
        self.remove_deleted_streams(ctx, key, generation, None);
        // If the channel cannot be loaded now, its data stays on disk. The next load sees that the generation is stale.
        let Some(index) = self.ensure_loaded(ctx, slots, key) else { return };
        self.mark_stale(ctx, index, generation);
    }

    /// Marks generations up to and including `generation` as stale. Ends the local replica's generation if it is one of
    /// them. A channel that is still loading makes this check when the load finishes.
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

    /// Ends the current generation: steps down, fails the pending acks, drops the Raft group and schedules the deletion
    /// of the log's rows.
    pub(super) fn end_generation(&mut self, ctx: &mut Ctx, index: u32) {
        self.step_down(ctx, index);
        // A new instance number makes the channel ignore the results of the old replica's reads and writes in flight.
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

    /// Marks a log as obsolete, and schedules the deletion of its rows. `old_head` is the log's head row (its stored
    /// summary), which the caller has already deleted.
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
