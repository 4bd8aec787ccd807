//! What the slot's leader sees to for its channels: the first assignment, a new epoch when a leader is lost, the fence round, and
//! that the channel is led where its slot is (cluster-and-raft 4.18).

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

/// What the slot's tables say of a channel, as far as this replica has to know.
#[derive(Clone, Debug)]
enum AssignmentState {
    /// Nobody asked.
    Unknown,
    Loading,
    /// The assignment as applied, if there is one.
    Loaded(Option<Arc<Assignment>>),
}

/// What the slot's leader knows of a channel, and does about it.
#[repr(C)]
#[derive(Clone, Debug)]
pub(super) struct ControlState {
    /// Somebody on this node wants it served: the slot's leader, which this is, has to see to that.
    managed: bool,
    /// The slot did not take its first assignment: the timer proposes it again.
    retry_proposal: bool,
    /// It is wanted only for what it may owe: if it turns out to be deleted, that is no reason to make it anew.
    only_if_exists: bool,
    assignment: AssignmentState,
    /// Only with several voters.
    controller: Option<Box<Controller>>,
    /// Calls that want the channel deleted: their homes and numbers.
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

    /// Somebody wants it served: what the slot's tables say is being read.
    pub fn start_managing(&mut self) {
        (self.managed, self.only_if_exists, self.assignment) = (true, false, AssignmentState::Loading);
    }

    /// One more wants it served, and for more than what it may owe.
    pub const fn allow_create(&mut self) {
        self.only_if_exists = false;
    }

    /// Nobody wants it served any more, or it is for others to see to that.
    pub fn stop_managing(&mut self) {
        (self.managed, self.assignment) = (false, AssignmentState::Unknown);
    }

    pub fn set_assignment(&mut self, assignment: Option<Assignment>) {
        self.assignment = AssignmentState::Loaded(assignment.map(Arc::new));
    }

    /// The slot's tables do not have it.
    pub const fn is_unassigned(&self) -> bool {
        matches!(self.assignment, AssignmentState::Loaded(None))
    }

    pub fn assignment(&self) -> Option<&Arc<Assignment>> {
        if let AssignmentState::Loaded(a) = &self.assignment { a.as_ref() } else { None }
    }

    pub fn controller(&mut self) -> Option<&mut Controller> {
        self.controller.as_deref_mut()
    }

    /// The one that looks after this generation.
    pub fn controller_for(&mut self, generation: u64) -> Option<&mut Controller> {
        self.controller().filter(|c| c.assignment.generation == generation)
    }

    pub fn drop_controller(&mut self) {
        self.controller = None;
    }

    /// When the controller has something to do.
    pub fn deadline(&self) -> Instant {
        self.controller.as_ref().map_or(Instant::NEVER, |c| c.deadline())
    }

    /// A call wants the channel deleted.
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
    /// Head row and slot rows are known, and somebody wants the channel served: sees to it that it has a leader.
    pub(super) fn reconcile(&mut self, ctx: &mut Ctx, slots: &mut Slots, index: u32) {
        let channel = &mut self.slab[index as usize];
        let waiting_to_open = channel.open_state == OpenState::Waiting;
        if !channel.control.managed || !channel.head.is_loaded() || channel.phase == Phase::Stopped || waiting_to_open {
            return;
        }
        let AssignmentState::Loaded(assignment) = channel.control.assignment.clone() else { return };
        let local = ctx.replica();
        let (key, slot, activation) = (channel.key.clone(), channel.slot, channel.activation);
        // A deletion that came with a snapshot of the slot has ended nothing yet.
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
                let command = AssignCommand::Create { voters, leader: local, incarnation: ctx.incarnation };
                Command::Assign { channel: key, command }
            }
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
        // A transfer is under way. Whether it succeeds or not, the replica will be needed.
        let channel = &mut self.slab[index as usize];
        channel.control.retry_proposal = true;
        channel.retry_at = channel.retry_at.min(ctx.now.mono + limits::FORWARD_BACKOFF);
        channel.arm(ctx, index);
    }

    /// Proposes again what a slot in transfer did not take.
    pub(super) fn retry_reconcile(&mut self, ctx: &mut Ctx, slots: &mut Slots, index: u32) {
        let control = &mut self.slab[index as usize].control;
        if core::mem::take(&mut control.retry_proposal) && control.controller.is_none() {
            self.reconcile(ctx, slots, index);
        }
    }

    /// The slot answered a proposal.
    pub fn on_assigned(&mut self, ctx: &mut Ctx, slots: &mut Slots, index: u32, activation: u64, outcome: Outcome) {
        // Who is not looked after any more was proposed for by a leader of the slot that was: others go on from the record.
        let Some(channel) = self.get(index, activation).filter(|c| c.control.managed) else { return };
        match outcome {
            Outcome::Assigned { assignment, stale } => {
                let current = (assignment.generation > 0).then(|| Arc::new(assignment));
                channel.control.assignment = AssignmentState::Loaded(current.clone());
                match current {
                    Some(a) if !stale || channel.control.controller.is_some() => {
                        self.on_assignment_changed(ctx, slots, index, a)
                    }
                    _ => self.reconcile(ctx, slots, index),
                }
            }
            // The controller asks again; who has none is loaded again.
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

    /// This node leads the slot: it looks after the channel from now on.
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
            // Whoever led in this process and is not in memory has settled.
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

    /// Carries out what the controller wants.
    pub(super) fn drive_controller(&mut self, ctx: &mut Ctx, slots: &mut Slots, index: u32) {
        loop {
            let channel = &mut self.slab[index as usize];
            let Some(controller) = channel.control.controller.as_mut() else { return };
            let Some(step) = controller.poll() else { break };
            let generation = controller.assignment.generation;
            let (slot, key, local) = (channel.slot, channel.key.clone(), ctx.replica());
            match step {
                ControllerAction::Propose(command) => {
                    let waiter = SlotWaiter::Channel { index, activation: channel.activation };
                    // If the slot does not take it, the controller's timer proposes it again.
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

    /// The leader of a channel reports to the leader of its slot.
    pub fn on_report(
        &mut self,
        ctx: &mut Ctx,
        slots: &mut Slots,
        key: &ChannelKey,
        generation: u64,
        from: Replica,
        report: Report,
    ) {
        // It may have debts that only the slot's leader can record, or messages whose readers only that one knows.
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

    /// The controller's time has come.
    pub(super) fn on_control_timer(&mut self, ctx: &mut Ctx, slots: &mut Slots, index: u32) {
        let now = ctx.now.mono;
        let channel = &mut self.slab[index as usize];
        let slot = channel.slot;
        if let Some(controller) = channel.control.controller.as_mut().filter(|controller| controller.deadline() <= now)
        {
            controller.on_tick(now);
            // A proposal to elect may have been lost with an office of the slot.
            if is_leader_lost(ctx, slots, slot, controller) {
                controller.elect(now);
            }
            self.drive_controller(ctx, slots, index);
        }
    }

    /// Links came or went: channels that are looked after here, and whose leader does not run, get another one. Fencing makes a
    /// false alarm harmless.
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

    /// Like [`Self::want`], for a channel that nobody has asked for: one that is deleted stays so.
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

    /// A member of this slot, which is led here, has something else of a channel than this node: its leader serves it again.
    pub fn wake_for_repair(&mut self, ctx: &mut Ctx, slots: &mut Slots, key: &ChannelKey, member: Replica) {
        let Some(index) = self.ensure_leader_if_exists(ctx, slots, key) else { return };
        let channel = &mut self.slab[index as usize];
        channel.last_active = ctx.now.mono;
        if channel.leading {
            return self.step(ctx, slots, index, Input::WakeForRepair(member));
        }
        // Whoever begins to lead calls all; who leads elsewhere is asked to hand over, which calls them too.
        if let Some(controller) = channel.control.controller.as_mut() {
            request_local_leader(ctx, controller);
            self.drive_controller(ctx, slots, index);
        }
    }

    /// The slot is led elsewhere from now on: others look after its channels.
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
            // The next leader of the slot may find it in its log, or not.
            channel.control.finish_delete_requests(ctx, Err(Refusal::Timeout));
            // Also where it is still led: its lists may change elsewhere from now on.
            channel.admission.refuse_all(ctx, &mut self.dedup, None);
            if !channel.leading {
                // News of streams: no message is here before this replica leads.
                ctx.counters.events_dropped += channel.outgoing.len() as u64;
                channel.outgoing.clear();
                self.fail_reads(ctx, index);
            }
        }
    }
}

/// Whether the process that the record names as leader is not this one, and none that a link is open to; or it is, and stands still.
fn is_leader_lost(ctx: &Ctx, slots: &Slots, slot: SlotId, controller: &Controller) -> bool {
    let is_lost =
        |(replica, incarnation)| !ctx.is_running(replica, incarnation) || slots.is_unresponsive(ctx, slot, replica);
    controller.assignment.leader.is_some_and(is_lost)
}

/// A channel is led where its slot is. Said again whenever the record names somebody else: a fence round elects whoever has most.
fn request_local_leader(ctx: &Ctx, controller: &mut Controller) {
    let (local, assignment) = (ctx.replica(), &controller.assignment);
    if controller.desired.is_none()
        && assignment.voters.contains(&local)
        && assignment.leader.is_none_or(|(replica, _)| replica != local)
    {
        controller.set_desired(ctx.now.mono, DesiredState::Leader(local));
    }
}
