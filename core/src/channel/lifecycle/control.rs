//! The slot leader's management of its channels (cluster-and-raft 4.18).
//!
//! A channel's *assignment* is a row in its slot that names the channel's voters, epoch, leader and generation. A
//! channel that is deleted and created again gets a new generation. A channel is *managed* while the slot leader keeps
//! it in memory and is responsible for giving it a leader.
//!
//! The slot leader creates a channel's first assignment. Later changes are the result of `elections.rs`.

use super::Phase;
use super::elections::request_local_leader;
use super::open_limiter::OpenState;
use crate::channel::Channels;
use crate::channel::limits;
use crate::ctx::Ctx;
use crate::error::StoreFault;
use crate::ids::{ChannelKey, SlotId};
use crate::raft::group::Input;
use crate::router::Router;
use crate::slot::control::Controller;
use crate::slot::{SlotWaiter, Slots};
use crate::store::rows::Assignment;
use crate::tables::assignment::AssignCommand;
use crate::tables::channel::ChannelCommand;
use crate::tables::{Command, Outcome};
use crate::time::Instant;
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;

/// The channel's assignment, as cached from the slot's tables.
#[derive(Clone, Debug, Default)]
enum AssignmentState {
    /// The assignment has not been requested.
    #[default]
    Unknown,
    Loading,
    /// The applied assignment, or `None` if the channel has none.
    Loaded(Option<Arc<Assignment>>),
}

/// The slot leader's state for managing one channel.
#[repr(C)]
#[derive(Clone, Debug, Default)]
pub(super) struct ControlState {
    /// `true` if this shard leads the slot and must ensure that the channel has a leader.
    managed: bool,
    /// `true` if the slot did not accept the assignment proposal during a leadership transfer. The channel's timer
    /// retries the proposal.
    retry_proposal: bool,
    /// `true` if the channel is managed only to finish pending work. In that case, a missing or deleted channel is not
    /// created.
    only_if_exists: bool,
    assignment: AssignmentState,
    /// Runs elections and handovers. Only channels with several replicas need one.
    pub(super) controller: Option<Box<Controller>>,
}

impl ControlState {
    pub const fn is_managed(&self) -> bool {
        self.managed
    }

    /// Returns whether the local replica leads the channel or is about to, without the help of other replicas.
    pub const fn needs_no_election(&self) -> bool {
        self.managed && self.controller.is_none()
    }

    /// Marks the channel as managed. The caller starts loading its assignment.
    pub fn start_managing(&mut self) {
        (self.managed, self.only_if_exists, self.assignment) = (true, false, AssignmentState::Loading);
    }

    /// Allows the channel to be created if it does not exist.
    pub const fn allow_create(&mut self) {
        self.only_if_exists = false;
    }

    /// Stops managing the channel, because it is no longer needed or the slot has another leader.
    pub fn stop_managing(&mut self) {
        (self.managed, self.assignment) = (false, AssignmentState::Unknown);
    }

    pub fn set_assignment(&mut self, assignment: Option<Assignment>) {
        self.assignment = AssignmentState::Loaded(assignment.map(Arc::new));
    }

    /// Returns `true` if the slot's tables were read and have no assignment for the channel.
    pub const fn is_unassigned(&self) -> bool {
        matches!(self.assignment, AssignmentState::Loaded(None))
    }

    pub fn assignment(&self) -> Option<&Arc<Assignment>> {
        if let AssignmentState::Loaded(a) = &self.assignment { a.as_ref() } else { None }
    }

    pub fn controller(&mut self) -> Option<&mut Controller> {
        self.controller.as_deref_mut()
    }

    /// Returns the controller if it manages `generation`.
    pub fn controller_for(&mut self, generation: u64) -> Option<&mut Controller> {
        self.controller().filter(|c| c.assignment.generation == generation)
    }

    pub fn drop_controller(&mut self) {
        self.controller = None;
    }

    /// Returns the controller's next deadline, or `Instant::NEVER` if there is no controller.
    pub fn deadline(&self) -> Instant {
        self.controller.as_ref().map_or(Instant::NEVER, |c| c.deadline())
    }
}

impl Channels {
    /// Takes the next step toward giving a managed channel a leader.
    ///
    /// Does nothing until the head row (the stored summary of the log) and the assignment are loaded. Also does nothing
    /// if the channel is stopped, or if it waits because its user is opening too many new channels at once.
    pub(super) fn reconcile(&mut self, ctx: &mut Router, slots: &mut Slots, index: u32) {
        let channel = &mut self.slab[index as usize];
        let waiting_to_open = channel.lifecycle.open_state == OpenState::Waiting;
        if !channel.lifecycle.control.managed
            || !channel.replica.head().is_loaded()
            || channel.lifecycle.phase == Phase::Stopped
            || waiting_to_open
        {
            return;
        }
        let AssignmentState::Loaded(assignment) = channel.lifecycle.control.assignment.clone() else { return };
        let local = ctx.replica();
        let (key, slot, activation) = (channel.key.clone(), channel.slot, channel.activation);
        // If the channel's deletion arrived in a slot snapshot, the local replica may still have the log of the deleted
        // generation. Remove that log now.
        self.mark_stale(ctx, index, assignment.as_ref().map_or(0, |a| a.last_stale_generation()));
        let channel = &mut self.slab[index as usize];
        let assignment = assignment.filter(|a| !a.deleted);
        if core::mem::take(&mut channel.lifecycle.control.only_if_exists) && assignment.is_none() {
            return self.on_no_assignment(ctx, slots, index);
        }
        let command = match assignment {
            None => {
                let voters = ctx.config.voters(slot, ctx.store);
                let (incarnation, skipped) = (ctx.incarnation, ctx.config.seq_skip.count);
                let command = AssignCommand::Create { voters, leader: local, incarnation, skipped };
                Command::Channel(ChannelCommand::Assign { channel: key, command })
            }
            // This replica is the only voter, so no fence round is needed.
            Some(a) if a.voters == [local] && a.voters_out.is_empty() => {
                if channel.replica.head().can_resume(ctx, &a) {
                    return self.install_assignment(ctx, slots, index);
                }
                let (generation, epoch, incarnation) = (a.generation, a.epoch, ctx.incarnation);
                Command::Channel(ChannelCommand::ElectSole {
                    channel: key,
                    generation,
                    epoch,
                    leader: local,
                    incarnation,
                })
            }
            Some(a) => return self.start_controller(ctx, slots, index, a),
        };
        if slots.propose(ctx, slot, command, SlotWaiter::Channel { index, activation }) {
            return;
        }
        if !slots.is_redirecting_sends(slot) {
            return self.stop(ctx, index, None);
        }
        // The slot rejected the proposal because its leadership is being transferred. Retry later, but do not stop the
        // channel's replica: it is needed whether or not the transfer succeeds.
        let channel = &mut self.slab[index as usize];
        channel.lifecycle.control.retry_proposal = true;
        channel.retry_at = channel.retry_at.min(ctx.now.mono + limits::FORWARD_BACKOFF);
        channel.arm(ctx, index);
    }

    /// Retries a proposal that the slot did not accept during a leadership transfer.
    pub(super) fn retry_reconcile(&mut self, ctx: &mut Router, slots: &mut Slots, index: u32) {
        let control = &mut self.slab[index as usize].lifecycle.control;
        if core::mem::take(&mut control.retry_proposal) && control.controller.is_none() {
            self.reconcile(ctx, slots, index);
        }
    }

    /// Handles the outcome of an assignment command that was proposed to the slot.
    pub fn on_assigned(&mut self, ctx: &mut Router, slots: &mut Slots, index: u32, activation: u64, outcome: Outcome) {
        // If the channel is no longer managed, this shard lost the slot's leadership after the proposal. The new slot
        // leader continues from the stored assignment.
        let Some(channel) = self.get(index, activation).filter(|c| c.lifecycle.control.managed) else { return };
        match outcome {
            Outcome::Assigned { assignment, stale } => {
                // Generation 0 means that the channel has no assignment. `stale` means that the command's precondition
                // did not hold, so the command changed nothing.
                let current = (assignment.generation > 0).then(|| Arc::new(assignment));
                channel.lifecycle.control.assignment = AssignmentState::Loaded(current.clone());
                match current {
                    Some(a) if !stale || channel.lifecycle.control.controller.is_some() => {
                        self.on_assignment_changed(ctx, slots, index, a)
                    }
                    _ => self.reconcile(ctx, slots, index),
                }
            }
            // The controller retries the proposal. Without a controller, an unknown outcome stops the channel (see
            // below), and the channel is reloaded later.
            Outcome::Unknown if channel.lifecycle.control.controller.is_some() => {}
            Outcome::Done
            | Outcome::ListEdited { .. }
            | Outcome::Event(_)
            | Outcome::PresenceWatermarks(_)
            | Outcome::Refused(_)
            | Outcome::Stale
            | Outcome::Unknown => self.stop(ctx, index, None),
            Outcome::Corrupt => self.stop(ctx, index, Some(StoreFault::Corrupt)),
        }
    }

    fn on_assignment_changed(&mut self, ctx: &mut Router, slots: &mut Slots, index: u32, assignment: Arc<Assignment>) {
        if assignment.deleted {
            return self.on_no_assignment(ctx, slots, index);
        }
        let channel = &mut self.slab[index as usize];
        if assignment.voters == [ctx.replica()] && assignment.voters_out.is_empty() && assignment.learners.is_empty() {
            channel.lifecycle.control.controller = None;
            return self.install_assignment(ctx, slots, index);
        }
        match channel.lifecycle.control.controller.as_mut() {
            Some(controller) => {
                controller.on_assignment(ctx.now.mono, assignment);
                request_local_leader(ctx, controller);
                self.drive_controller(ctx, slots, index);
            }
            None => self.start_controller(ctx, slots, index, assignment),
        }
    }

    /// Passes the latest assignment to the local replica, if the channel is running and the replica is a member.
    pub(super) fn install_assignment(&mut self, ctx: &mut Router, slots: &mut Slots, index: u32) {
        let channel = &self.slab[index as usize];
        let Some(assignment) = channel.lifecycle.control.assignment().cloned() else { return };
        if channel.lifecycle.phase == Phase::Running && !assignment.deleted && assignment.is_member(ctx.replica()) {
            self.step_generation(ctx, slots, index, assignment.generation, Input::Assign(assignment));
        }
    }

    pub(in crate::channel) fn is_managed(&self, key: &ChannelKey) -> bool {
        self.by_key.get(key).is_some_and(|index| self.slab[*index as usize].lifecycle.control.managed)
    }

    /// Like `ensure_leader`, but does not create a channel that is missing or deleted. Used for background work.
    ///
    /// Returns the channel's slab index, or `None` if this shard cannot manage the channel now.
    pub(super) fn ensure_leader_if_exists(
        &mut self,
        ctx: &mut Ctx,
        slots: &mut Slots,
        key: &ChannelKey,
    ) -> Option<u32> {
        if self.is_managed(key) {
            return self.by_key.get(key).copied();
        }
        let index = self.ensure_leader(ctx, slots, key)?;
        self.slab[index as usize].lifecycle.control.only_if_exists = true;
        Some(index)
    }

    /// Stops managing the channels of `slot`, which this shard no longer leads, and fails their waiting requests.
    pub fn on_slot_lost(&mut self, ctx: &mut Router, slot: SlotId) {
        self.remove_slot_streams(ctx, slot);
        self.activations.dirty_queue.retain(|task| ctx.leader_for_key(&task.channel().id).slot != slot);
        self.activations.backlog.retain(|key| ctx.leader_for_key(&key.id).slot != slot);
        let indexes: Vec<u32> = self.slab.iter().filter(|(_, c)| c.slot == slot).map(|(i, _)| i as u32).collect();
        for index in indexes {
            let channel = &mut self.slab[index as usize];
            channel.lifecycle.control.controller = None;
            channel.lifecycle.control.stop_managing();
            channel.lifecycle.open_state = OpenState::Idle;
            self.activations.open_limiter.remove((index, channel.activation));
            // Reject the waiting SENDs even if this replica still leads the channel. Another node can now change the
            // channel's member, deny and allow lists, so this shard can no longer authorize SENDs.
            self.refuse_sends(ctx, index);
            let channel = &mut self.slab[index as usize];
            if !channel.replica.is_leader() {
                // On a replica that does not lead, the outgoing queue holds no messages. It holds only stream events
                // (updates to sent messages), which are dropped.
                ctx.counters.channel.events_dropped += channel.fanout.len() as u64;
                channel.fanout.clear();
                self.fail_reads(ctx, index);
            }
        }
    }
}
