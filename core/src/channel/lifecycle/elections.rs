//! The elections and handovers of a slot leader's channels (cluster-and-raft 4.18).
//!
//! When a channel's leader is lost, the slot leader holds an election, called a *fence round*. It starts a new epoch
//! and *fences* a quorum of the replicas, which makes them reject older epochs. It then chooses the most up-to-date of
//! these replicas as the next leader. The slot leader also moves the channel's leadership to its own node, which is
//! called a *handover*.
//!
//! A [`Controller`] is the state machine that runs the elections and handovers of one channel.

use crate::channel::{Channel, Channels};
use crate::ctx::Ctx;
use crate::ids::{ChannelKey, SlotId};
use crate::raft::config::Replica;
use crate::raft::group::{Input, Report};
use crate::raft::message::{Envelope, Message};
use crate::router::Router;
use crate::slot::control::{Controller, ControllerAction, DesiredState, FenceResponse};
use crate::slot::{SlotWaiter, Slots};
use crate::store::rows::Assignment;
use crate::tables::Command;
use crate::tables::channel::ChannelCommand;
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;

impl Channels {
    /// Passes a replica's response to a fence to the controller of `generation`.
    pub(in crate::channel) fn on_fence_response(
        &mut self,
        ctx: &mut Router,
        slots: &mut Slots,
        index: u32,
        generation: u64,
        response: FenceResponse,
    ) {
        if let Some(controller) = self.slab[index as usize].lifecycle.control.controller_for(generation) {
            controller.on_fence_response(response);
            self.drive_controller(ctx, slots, index);
        }
    }

    /// Creates the channel's controller, and starts an election if the assigned leader is gone. This node must lead the
    /// slot.
    pub(super) fn start_controller(
        &mut self,
        ctx: &mut Router,
        slots: &mut Slots,
        index: u32,
        assignment: Arc<Assignment>,
    ) {
        let channel = &mut self.slab[index as usize];
        let local = ctx.replica();
        let can_resume = !channel.replica.is_leader() && channel.replica.head().can_resume(ctx, &assignment);
        let mut controller = Controller::new(ctx.now.mono, Arc::clone(&assignment));
        controller.preferred = Some(local);
        let leader_alive = assignment.leader.is_none_or(|(replica, incarnation)| {
            // The leader's process must be running. If the leader is the local replica, one of these must also hold: it
            // still leads, it can resume its epoch after it was unloaded while idle, or it has not started the assigned
            // epoch yet.
            ctx.is_running(replica, incarnation)
                && (replica != local
                    || channel.replica.is_leader()
                    || can_resume
                    || channel.replica.head().row().epoch < assignment.epoch)
        });
        if !leader_alive {
            controller.elect(ctx.now.mono);
        }
        request_local_leader(ctx, &mut controller);
        channel.lifecycle.control.controller = Some(Box::new(controller));
        self.install_assignment(ctx, slots, index);
        self.drive_controller(ctx, slots, index);
    }

    /// Executes the controller's pending actions and rearms the channel's timer.
    pub(super) fn drive_controller(&mut self, ctx: &mut Router, slots: &mut Slots, index: u32) {
        loop {
            let channel = &mut self.slab[index as usize];
            let Some(controller) = channel.lifecycle.control.controller.as_mut() else { return };
            let Some(action) = controller.poll() else { break };
            let generation = controller.assignment.generation;
            let (slot, key, local) = (channel.slot, channel.key.clone(), ctx.replica());
            match action {
                ControllerAction::Propose(command) => {
                    let waiter = SlotWaiter::Channel { index, activation: channel.activation };
                    // If the slot does not accept the proposal, the controller's timer retries it.
                    slots.propose(
                        ctx,
                        slot,
                        Command::Channel(ChannelCommand::Assign { channel: key, command }),
                        waiter,
                    );
                }
                ControllerAction::Fence { to, epoch } => {
                    let from_incarnation = ctx.incarnation;
                    let fence = Envelope { from: local, to, from_incarnation, epoch, message: Message::Fence };
                    if to == local {
                        self.route_input(ctx, slots, index, generation, Input::Message(fence));
                    } else {
                        ctx.send_raft(slot, Some((&key, generation)), fence);
                    }
                }
                ControllerAction::Assign { to, assignment } if to == local => {
                    self.route_input(ctx, slots, index, generation, Input::Assign(assignment));
                }
                ControllerAction::Assign { to, assignment } => ctx.send_assign(to, &key, assignment),
                ControllerAction::Handover { leader, target } if leader == local => {
                    self.route_input(ctx, slots, index, generation, Input::Handover { target });
                }
                ControllerAction::Handover { leader, target } => ctx.send_handover(leader, &key, generation, target),
            }
        }
        self.slab[index as usize].arm(ctx, index);
    }

    /// Handles a report that a channel's leader sent to the slot leader.
    pub fn on_report(
        &mut self,
        ctx: &mut Router,
        slots: &mut Slots,
        key: &ChannelKey,
        generation: u64,
        from: Replica,
        report: Report,
    ) {
        // A remote channel leader may have work that only the slot leader can do. Only the slot leader can record hook
        // tasks (rows for pending hook events), and only it has the current member list for pushing messages. Start
        // managing the channel, so that the channel's leadership moves to this node.
        if from != ctx.replica() {
            self.ensure_leader_if_exists(ctx, slots, key);
        }
        let Some(index) = self.by_key.get(key).copied() else { return };
        let channel = &mut self.slab[index as usize];
        let Some(controller) = channel.lifecycle.control.controller_for(generation) else { return };
        let local = ctx.replica();
        let incarnation = |replica: Replica| {
            if replica == local {
                return Some(ctx.incarnation);
            }
            ctx.peer(replica.node).filter(|p| p.store == replica.store).map(|p| p.incarnation)
        };
        controller.on_report(ctx.now.mono, from, incarnation, report);
        self.drive_controller(ctx, slots, index);
    }

    /// Ticks the controller if its deadline has passed.
    pub(super) fn on_control_timer(&mut self, ctx: &mut Router, slots: &mut Slots, index: u32) {
        let now = ctx.now.mono;
        let channel = &mut self.slab[index as usize];
        let slot = channel.slot;
        if let Some(controller) =
            channel.lifecycle.control.controller.as_mut().filter(|controller| controller.deadline() <= now)
        {
            controller.on_tick(now);
            // Check the leader again on each tick, because an earlier proposal to start an election may have been lost
            // when the slot's leadership changed.
            if is_leader_lost(ctx, slots, slot, controller) {
                controller.elect(now);
            }
            self.drive_controller(ctx, slots, index);
        }
    }

    /// Starts an election for each managed channel whose leader is lost. Called when links to other nodes go up or
    /// down.
    ///
    /// Replacing a leader that is in fact alive is safe, because the election fences the old leader.
    pub fn replace_lost_leaders(&mut self, ctx: &mut Router, slots: &mut Slots) {
        let has_lost_leader = |ch: &Channel| {
            ch.lifecycle.control.controller.as_ref().is_some_and(|c| is_leader_lost(ctx, slots, ch.slot, c))
        };
        let leaderless: Vec<u32> =
            self.slab.iter().filter(|(_, c)| has_lost_leader(c)).map(|(i, _)| i as u32).collect();
        for index in leaderless {
            if let Some(controller) = self.slab[index as usize].lifecycle.control.controller.as_mut() {
                controller.elect(ctx.now.mono);
            }
            self.drive_controller(ctx, slots, index);
        }
    }

    /// Wakes a channel so that its leader repairs the replica `member`, whose state differs from that of the local
    /// replica.
    ///
    /// Does nothing unless this shard leads the channel's slot.
    pub fn wake_for_repair(&mut self, ctx: &mut Router, slots: &mut Slots, key: &ChannelKey, member: Replica) {
        let Some(index) = self.ensure_leader_if_exists(ctx, slots, key) else { return };
        let channel = &mut self.slab[index as usize];
        channel.last_active = ctx.now.mono;
        if channel.replica.is_leader() {
            return self.step(ctx, slots, index, Input::WakeForRepair(member));
        }
        // If the channel's leader is remote, request a handover to this node. That also repairs `member`, because a new
        // leader contacts all replicas.
        if let Some(controller) = channel.lifecycle.control.controller.as_mut() {
            request_local_leader(ctx, controller);
            self.drive_controller(ctx, slots, index);
        }
    }
}

/// Returns `true` if the assigned leader is unresponsive or its process is no longer known to be running (see
/// `Router::is_running`).
fn is_leader_lost(ctx: &Router, slots: &Slots, slot: SlotId, controller: &Controller) -> bool {
    let is_lost =
        |(replica, incarnation)| !ctx.is_running(replica, incarnation) || slots.is_unresponsive(ctx, slot, replica);
    controller.assignment.leader.is_some_and(is_lost)
}

/// Asks the controller to move the channel's leadership to this node, which leads the slot. Does nothing if this node
/// is already the assigned leader or is not a voter. Also does nothing if the controller has another goal, such as
/// deleting the channel.
///
/// This is needed after elections, because a fence round elects the most up-to-date replica, which may be remote.
pub(super) fn request_local_leader(ctx: &Ctx, controller: &mut Controller) {
    let (local, assignment) = (ctx.replica(), &controller.assignment);
    if controller.desired.is_none()
        && assignment.voters.contains(&local)
        && assignment.leader.is_none_or(|(replica, _)| replica != local)
    {
        controller.set_desired(ctx.now.mono, DesiredState::Leader(local));
    }
}
