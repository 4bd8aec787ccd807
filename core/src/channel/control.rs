//! The slot leader's management of its channels (cluster-and-raft 4.18).
//!
//! A channel's *assignment* is a row in its slot that names the channel's voters, epoch, leader and generation. A
//! channel that is deleted and created again gets a new generation. A channel is *managed* while the slot leader keeps
//! it in memory and is responsible for giving it a leader.
//!
//! The slot leader creates a channel's first assignment. When the channel's leader is lost, the slot leader holds an
//! election, called a *fence round*. It starts a new epoch and *fences* a quorum of the replicas, which makes them
//! reject older epochs. It then chooses the most up-to-date of these replicas as the next leader. The slot leader also
//! moves the channel's leadership to its own node, which is called a *handover*.
//!
//! A [`Controller`] is the state machine that runs the elections and handovers of one channel.

use super::open_limiter::OpenState;
use super::{Channel, Channels, Phase};
use crate::ctx::Ctx;
use crate::error::{Refusal, StoreFault};
use crate::ids::{Address, ChannelKey, SlotId};
use crate::limits;
use crate::raft::config::Replica;
use crate::raft::group::{Input, Report};
use crate::raft::message::{Envelope, Message};
use crate::shard_msg::ShardResponse;
use crate::slot::control::{Controller, ControllerAction, DesiredState};
use crate::slot::{SlotWaiter, Slots};
use crate::store::rows::Assignment;
use crate::tables::assignment::AssignCommand;
use crate::tables::{Command, Outcome};
use crate::time::Instant;
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;

/// The channel's assignment, as cached from the slot's tables.
#[derive(Clone, Debug)]
enum AssignmentState {
    /// The assignment has not been requested.
    Unknown,
    Loading,
    /// The applied assignment, or `None` if the channel has none.
    Loaded(Option<Arc<Assignment>>),
}

/// The slot leader's state for managing one channel.
#[repr(C)]
#[derive(Clone, Debug)]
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
    controller: Option<Box<Controller>>,
    /// Reply addresses (shard and call ID) of the API calls that wait for the channel to be deleted.
    delete_requests: Vec<Address<u64>>,
}

impl Default for ControlState {
    fn default() -> Self {
        Self {
            managed: false,
            retry_proposal: false,
            only_if_exists: false,
            assignment: AssignmentState::Unknown,
            controller: None,
            delete_requests: Vec::new(),
        }
    }
}

impl ControlState {
    pub const fn is_managed(&self) -> bool {
        self.managed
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

    /// Registers an API call that waits for the channel to be deleted.
    pub fn add_delete_request(&mut self, reply_to: Address<u64>) {
        self.delete_requests.push(reply_to);
    }

    pub const fn has_delete_requests(&self) -> bool {
        !self.delete_requests.is_empty()
    }

    pub fn finish_delete_requests(&mut self, ctx: &mut Ctx, result: Result<(), Refusal>) {
        for reply_to in self.delete_requests.drain(..) {
            ctx.respond(reply_to.shard, ShardResponse::Deleted { call: reply_to.id, result: result.clone() });
        }
    }
}

impl Channels {
    /// Takes the next step toward giving a managed channel a leader, or toward deleting the channel if that was
    /// requested.
    ///
    /// Does nothing until the head row (the stored summary of the log) and the assignment are loaded. Also does nothing
    /// if the channel is stopped, or if it waits because its user is opening too many new channels at once.
    pub(super) fn reconcile(&mut self, ctx: &mut Ctx, slots: &mut Slots, index: u32) {
        let channel = &mut self.slab[index as usize];
        let waiting_to_open = channel.open_state == OpenState::Waiting;
        if !channel.control.managed || !channel.head.is_loaded() || channel.phase == Phase::Stopped || waiting_to_open {
            return;
        }
        let AssignmentState::Loaded(assignment) = channel.control.assignment.clone() else { return };
        let local = ctx.replica();
        let (key, slot, activation) = (channel.key.clone(), channel.slot, channel.activation);
        // If the channel's deletion arrived in a slot snapshot, the local replica may still have the log of the deleted
        // generation. Remove that log now.
        self.mark_stale(ctx, index, assignment.as_ref().map_or(0, |a| a.last_stale_generation()));
        let channel = &mut self.slab[index as usize];
        let assignment = assignment.filter(|a| !a.deleted);
        if channel.control.has_delete_requests() {
            return self.reconcile_deletion(ctx, slots, index, assignment);
        }
        if core::mem::take(&mut channel.control.only_if_exists) && assignment.is_none() {
            return self.on_no_assignment(ctx, slots, index);
        }
        let command = match assignment {
            None => {
                let voters = ctx.config.voters(slot, ctx.store);
                let (incarnation, skipped) = (ctx.incarnation, ctx.config.seq_skip.count);
                let command = AssignCommand::Create { voters, leader: local, incarnation, skipped };
                Command::Assign { channel: key, command }
            }
            // This replica is the only voter, so no fence round is needed.
            Some(a) if a.voters == [local] && a.voters_out.is_empty() => {
                if channel.head.can_resume(ctx, &a) {
                    return self.install_assignment(ctx, slots, index);
                }
                let (generation, epoch, incarnation) = (a.generation, a.epoch, ctx.incarnation);
                Command::ElectSole { channel: key, generation, epoch, leader: local, incarnation }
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
        channel.control.retry_proposal = true;
        channel.retry_at = channel.retry_at.min(ctx.now.mono + limits::FORWARD_BACKOFF);
        channel.arm(ctx, index);
    }

    /// Retries a proposal that the slot did not accept during a leadership transfer.
    pub(super) fn retry_reconcile(&mut self, ctx: &mut Ctx, slots: &mut Slots, index: u32) {
        let control = &mut self.slab[index as usize].control;
        if core::mem::take(&mut control.retry_proposal) && control.controller.is_none() {
            self.reconcile(ctx, slots, index);
        }
    }

    /// Handles the outcome of an assignment command that was proposed to the slot.
    pub fn on_assigned(&mut self, ctx: &mut Ctx, slots: &mut Slots, index: u32, activation: u64, outcome: Outcome) {
        // If the channel is no longer managed, this shard lost the slot's leadership after the proposal. The new slot
        // leader continues from the stored assignment.
        let Some(channel) = self.get(index, activation).filter(|c| c.control.managed) else { return };
        match outcome {
            Outcome::Assigned { assignment, stale } => {
                // Generation 0 means that the channel has no assignment. `stale` means that the command's precondition
                // did not hold, so the command changed nothing.
                let current = (assignment.generation > 0).then(|| Arc::new(assignment));
                channel.control.assignment = AssignmentState::Loaded(current.clone());
                match current {
                    Some(a) if !stale || channel.control.controller.is_some() => {
                        self.on_assignment_changed(ctx, slots, index, a)
                    }
                    _ => self.reconcile(ctx, slots, index),
                }
            }
            // The controller retries the proposal. Without a controller, an unknown outcome stops the channel (see
            // below), and the channel is reloaded later.
            Outcome::Unknown if channel.control.controller.is_some() => {}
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

    fn on_assignment_changed(&mut self, ctx: &mut Ctx, slots: &mut Slots, index: u32, assignment: Arc<Assignment>) {
        if assignment.deleted {
            return self.on_no_assignment(ctx, slots, index);
        }
        let channel = &mut self.slab[index as usize];
        if assignment.voters == [ctx.replica()] && assignment.voters_out.is_empty() && assignment.learners.is_empty() {
            channel.control.controller = None;
            return self.install_assignment(ctx, slots, index);
        }
        match channel.control.controller.as_mut() {
            Some(controller) => {
                controller.on_assignment(ctx.now.mono, assignment);
                request_local_leader(ctx, controller);
                self.drive_controller(ctx, slots, index);
            }
            None => self.start_controller(ctx, slots, index, assignment),
        }
    }

    /// Creates the channel's controller, and starts an election if the assigned leader is gone. This node must lead the
    /// slot.
    pub(super) fn start_controller(
        &mut self,
        ctx: &mut Ctx,
        slots: &mut Slots,
        index: u32,
        assignment: Arc<Assignment>,
    ) {
        let channel = &mut self.slab[index as usize];
        let local = ctx.replica();
        let can_resume = !channel.leading && channel.head.can_resume(ctx, &assignment);
        let mut controller = Controller::new(ctx.now.mono, Arc::clone(&assignment), None);
        controller.preferred = Some(local);
        let leader_alive = assignment.leader.is_none_or(|(replica, incarnation)| {
            // The leader's process must be running. If the leader is the local replica, one of these must also hold: it
            // still leads, it can resume its epoch after it was unloaded while idle, or it has not started the assigned
            // epoch yet.
            ctx.is_running(replica, incarnation)
                && (replica != local || channel.leading || can_resume || channel.head.row().epoch < assignment.epoch)
        });
        if !leader_alive {
            controller.elect(ctx.now.mono);
        }
        request_local_leader(ctx, &mut controller);
        channel.control.controller = Some(Box::new(controller));
        self.install_assignment(ctx, slots, index);
        self.drive_controller(ctx, slots, index);
    }

    /// Executes the controller's pending actions and rearms the channel's timer.
    pub(super) fn drive_controller(&mut self, ctx: &mut Ctx, slots: &mut Slots, index: u32) {
        loop {
            let channel = &mut self.slab[index as usize];
            let Some(controller) = channel.control.controller.as_mut() else { return };
            let Some(action) = controller.poll() else { break };
            let generation = controller.assignment.generation;
            let (slot, key, local) = (channel.slot, channel.key.clone(), ctx.replica());
            match action {
                ControllerAction::Propose(command) => {
                    let waiter = SlotWaiter::Channel { index, activation: channel.activation };
                    // If the slot does not accept the proposal, the controller's timer retries it.
                    slots.propose(ctx, slot, Command::Assign { channel: key, command }, waiter);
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
        ctx: &mut Ctx,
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
        let Some(controller) = channel.control.controller_for(generation) else { return };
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
    pub(super) fn on_control_timer(&mut self, ctx: &mut Ctx, slots: &mut Slots, index: u32) {
        let now = ctx.now.mono;
        let channel = &mut self.slab[index as usize];
        let slot = channel.slot;
        if let Some(controller) = channel.control.controller.as_mut().filter(|controller| controller.deadline() <= now)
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
    pub fn replace_lost_leaders(&mut self, ctx: &mut Ctx, slots: &mut Slots) {
        let has_lost_leader =
            |ch: &Channel| ch.control.controller.as_ref().is_some_and(|c| is_leader_lost(ctx, slots, ch.slot, c));
        let leaderless: Vec<u32> =
            self.slab.iter().filter(|(_, c)| has_lost_leader(c)).map(|(i, _)| i as u32).collect();
        for index in leaderless {
            if let Some(controller) = self.slab[index as usize].control.controller.as_mut() {
                controller.elect(ctx.now.mono);
            }
            self.drive_controller(ctx, slots, index);
        }
    }

    pub(super) fn is_managed(&self, key: &ChannelKey) -> bool {
        self.by_key.get(key).is_some_and(|index| self.slab[*index as usize].control.managed)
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
        self.slab[index as usize].control.only_if_exists = true;
        Some(index)
    }

    /// Wakes a channel so that its leader repairs the replica `member`, whose state differs from that of the local
    /// replica.
    ///
    /// Does nothing unless this shard leads the channel's slot.
    pub fn wake_for_repair(&mut self, ctx: &mut Ctx, slots: &mut Slots, key: &ChannelKey, member: Replica) {
        let Some(index) = self.ensure_leader_if_exists(ctx, slots, key) else { return };
        let channel = &mut self.slab[index as usize];
        channel.last_active = ctx.now.mono;
        if channel.leading {
            return self.step(ctx, slots, index, Input::WakeForRepair(member));
        }
        // If the channel's leader is remote, request a handover to this node. That also repairs `member`, because a new
        // leader contacts all replicas.
        if let Some(controller) = channel.control.controller.as_mut() {
            request_local_leader(ctx, controller);
            self.drive_controller(ctx, slots, index);
        }
    }

    /// Stops managing the channels of `slot`, which this shard no longer leads, and fails their waiting requests.
    pub fn on_slot_lost(&mut self, ctx: &mut Ctx, slot: SlotId) {
        self.remove_slot_streams(ctx, slot);
        self.dirty_queue.retain(|task| ctx.leader_for_key(&task.channel().id).slot != slot);
        self.activation_backlog.retain(|key| ctx.leader_for_key(&key.id).slot != slot);
        let indexes: Vec<u32> = self.slab.iter().filter(|(_, c)| c.slot == slot).map(|(i, _)| i as u32).collect();
        for index in indexes {
            let channel = &mut self.slab[index as usize];
            channel.control.controller = None;
            channel.control.stop_managing();
            channel.open_state = OpenState::Idle;
            self.open_limiter.remove((index, channel.activation));
            // The deletion may or may not be in the next slot leader's log.
            channel.control.finish_delete_requests(ctx, Err(Refusal::Timeout));
            // Reject the waiting SENDs even if this replica still leads the channel. Another node can now change the
            // channel's member, deny and allow lists, so this shard can no longer authorize SENDs.
            channel.admission.refuse_all(ctx, &mut self.dedup, None);
            if !channel.leading {
                // On a replica that does not lead, the outgoing queue holds no messages. It holds only stream events
                // (updates to sent messages), which are dropped.
                ctx.counters.events_dropped += channel.outgoing.len() as u64;
                channel.outgoing.clear();
                self.fail_reads(ctx, index);
            }
        }
    }
}

/// Returns `true` if the assigned leader is unresponsive or its process is no longer known to be running (see
/// `Ctx::is_running`).
fn is_leader_lost(ctx: &Ctx, slots: &Slots, slot: SlotId, controller: &Controller) -> bool {
    let is_lost =
        |(replica, incarnation)| !ctx.is_running(replica, incarnation) || slots.is_unresponsive(ctx, slot, replica);
    controller.assignment.leader.is_some_and(is_lost)
}

/// Asks the controller to move the channel's leadership to this node, which leads the slot. Does nothing if this node
/// is already the assigned leader or is not a voter. Also does nothing if the controller has another goal, such as
/// deleting the channel.
///
/// This is needed after elections, because a fence round elects the most up-to-date replica, which may be remote.
fn request_local_leader(ctx: &Ctx, controller: &mut Controller) {
    let (local, assignment) = (ctx.replica(), &controller.assignment);
    if controller.desired.is_none()
        && assignment.voters.contains(&local)
        && assignment.leader.is_none_or(|(replica, _)| replica != local)
    {
        controller.set_desired(ctx.now.mono, DesiredState::Leader(local));
    }
}
