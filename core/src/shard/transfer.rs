//! Transfers slot leadership to another node: at shutdown, while this node is impaired, before a move removes this
//! replica, for rebalancing, or at an operator's request (cluster-and-raft 4.23). *Rebalancing* returns each slot to
//! its preferred node, which is the node that leads the slot in a healthy cluster. It also takes all slots from a node
//! that is *departing*, which means that the node is leaving the cluster or is being repaired.
//!
//! Work that is in flight during a leader change has an unknown outcome, so the slot is first *drained*: it finishes
//! its work in flight and starts no new work. The drain has one phase for each kind of work, and each phase has a
//! timeout. Requests that arrive too late for their phase are deferred. They go to the next leader, or are served here
//! if the transfer fails.

use super::limits;
use super::{Shard, ShardTimer};
use crate::api::{ApiRequest, ApiResponse, TransferSlot};
use crate::cluster::bulk_sync::SyncEnv;
use crate::ctx::TimerState;
use crate::error::Refusal;
use crate::ids::{CallId, Epoch, NodeId, ShardAddr, SlotId, SlotSet};
use crate::impairment::Fitness;
use crate::map::{BTreeMap, BTreeSet};
use crate::raft::config::Replica;
use crate::shard_msg::{LeaderRequest, RejectReason, ShardRequest, ShardResponse};
use crate::slot::TargetProgress;
use crate::store::topology::NodeState;
use crate::time::Instant;
use alloc::boxed::Box;
use alloc::vec::Vec;
use core::cmp::Reverse;
use core::time::Duration;

const TARGET_NOT_READY: Refusal =
    Refusal::invalid("the target node is unreachable, impaired, shutting down or catching up: retry when it is ready");
const TARGET_DEPARTING: Refusal =
    Refusal::invalid("the target node is leaving the cluster or is being repaired: choose another node");
const TRANSFER_TIMED_OUT: Refusal =
    Refusal::invalid("the leadership transfer timed out: check which node leads the slot, then retry");

/// The phases of a transfer, in order. The order matters, because each kind of work can depend on the later kinds. An
/// API call may wait for SENDs, and both API calls and SENDs may wait for other leader requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum TransferPhase {
    /// Waiting for hook calls, which can take seconds. The slot still serves all requests.
    DrainHooks,
    /// Waiting for started API calls and recent hook calls to finish.
    DrainCalls,
    /// Waiting for the slot's channels to finish their SENDs.
    DrainSends,
    /// Waiting for other leader requests and slot commands to finish, and for the text of open streams to be saved.
    DrainRequests,
    /// Waiting for the target to be elected.
    Election,
}

/// The reason for a transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TransferCause {
    Shutdown,
    /// This node yields the slot (see `cluster/health/mod.rs`).
    Impaired,
    /// This node has corrupt data or a full disk, and passes or reads of the slot fail.
    StalledSync,
    Balance,
    /// A move removes this replica from the voters.
    Move,
    /// An operator's request: (inbound request number, API call).
    Operator(u64, CallId),
}

/// A transfer in progress.
#[derive(Clone, Copy, Debug)]
struct Transfer {
    to: Replica,
    /// The fitness of `to` when the transfer started.
    target_fitness: Option<Fitness>,
    cause: TransferCause,
    /// The epoch in which this shard led the slot when the transfer started.
    epoch: Epoch,
    phase: TransferPhase,
    /// Deadline of the current phase. For the limit of `DrainHooks`, see [`Shard::drain_hooks`].
    deadline: Instant,
    progress: TargetProgress,
}

/// The slot leadership transfers of a shard, and the state used to choose their targets.
#[derive(Clone, Debug, Default)]
pub(super) struct Transfers {
    active: BTreeMap<SlotId, Transfer>,
    /// For each slot that waits to be rebalanced, the earliest time of its transfer. The wait starts again if the
    /// preferred node falls behind.
    rebalance_at: BTreeMap<SlotId, Instant>,
    /// The targets of failed transfers. Each value is the time until which that node is not chosen again for that slot.
    backoff: BTreeMap<(SlotId, NodeId), Instant>,
    /// The slots for which a target has hung since this node became their leader.
    had_hung_target: BTreeSet<SlotId>,
    /// The slots that this node has tried to transfer because it cannot store entries that it lacks.
    lacked_space: BTreeSet<SlotId>,
    /// Slots that an operator moved to this node. Rebalancing skips them.
    pinned: BTreeSet<SlotId>,
    /// During shutdown, the time at which client connections are closed even if this shard still leads slots. `None`
    /// before shutdown and after the transfers have ended.
    shutdown_deadline: Option<Instant>,
    timer: TimerState,
}

impl Transfers {
    pub fn in_flight(&self) -> usize {
        self.active.len()
    }

    /// Returns whether a shutdown is still waiting for slot transfers.
    pub const fn is_delaying_shutdown(&self) -> bool {
        self.shutdown_deadline.is_some()
    }

    /// Returns whether the request must wait for the end of a transfer.
    pub fn should_defer(&self, leader_request: &LeaderRequest) -> bool {
        let request = &leader_request.request;
        self.active.get(&leader_request.slot).is_some_and(|transfer| match transfer.phase {
            TransferPhase::DrainHooks => match request {
                // A slot has one transfer at a time.
                ShardRequest::Call { request, .. } => matches!(**request, ApiRequest::TransferSlot(_)),
                _ => false,
            },
            TransferPhase::DrainCalls | TransferPhase::DrainSends => request.is_call(),
            TransferPhase::DrainRequests | TransferPhase::Election => true,
        })
    }

    /// Returns whether the transfer of `slot` waits only for hook calls so far.
    pub fn is_draining_hooks(&self, slot: SlotId) -> bool {
        self.active.get(&slot).is_some_and(|transfer| transfer.phase == TransferPhase::DrainHooks)
    }

    /// Returns the node to which `slot` is being transferred, if any.
    pub fn target(&self, slot: SlotId) -> Option<NodeId> {
        self.active.get(&slot).map(|transfer| transfer.to.node)
    }

    /// Returns the slot and the target of each transfer, and whether the leadership was already offered to the target.
    pub fn progress(&self) -> impl Iterator<Item = (SlotId, NodeId, bool)> {
        self.active.iter().map(|(slot, transfer)| (*slot, transfer.to.node, transfer.phase == TransferPhase::Election))
    }

    /// Returns whether this node has lacked the disk space for entries that the current move of `slot` needs.
    pub fn has_lacked_space(&self, slot: SlotId) -> bool {
        self.lacked_space.contains(&slot)
    }

    /// Starts the backoff of the target of a failed transfer. A move also renews the backoffs of the slot's other
    /// targets. Each attempt can wait for hook calls, so the move could otherwise try them in turn forever.
    fn start_backoff(&mut self, slot: SlotId, to: NodeId, cause: TransferCause, now: Instant) {
        let until = now + limits::BALANCE_BACKOFF;
        self.backoff.insert((slot, to), until);
        if cause == TransferCause::Move {
            for (_, end) in self.backoff.iter_mut().filter(|((other, _), _)| *other == slot) {
                *end = until;
            }
        }
    }

    /// Returns whether a transfer of `slot` to `to` has failed, and its backoff has not ended.
    pub fn has_failed_recently(&self, slot: SlotId, to: Replica) -> bool {
        self.backoff.contains_key(&(slot, to.node))
    }

    pub fn on_leadership_lost(&mut self, slot: SlotId) {
        self.pinned.remove(&slot);
        self.had_hung_target.remove(&slot);
        self.rebalance_at.remove(&slot);
    }
}

impl Shard {
    /// Schedules an immediate check, after a change that may start or end a transfer.
    pub(super) fn wake_transfers(&mut self) {
        let now = self.ctx.now.mono;
        self.ctx.arm(ShardTimer::Transfers, &mut self.transfers.timer, now);
    }

    /// Starts transferring all slots to other nodes for a shutdown.
    pub(super) fn start_shutdown_transfers(&mut self) {
        self.slots.stop_campaigning();
        self.transfers.shutdown_deadline = Some(self.ctx.now.mono + limits::SHUTDOWN_TRANSFER_TIMEOUT);
        self.transfers.backoff.clear();
        self.health.on_shutdown(&mut self.ctx, &self.slots);
        self.wake_transfers();
    }

    /// Handles `leader_request` if it is an operator's request to transfer the slot to another voter. Returns `false`
    /// for any other request, which the caller must serve normally.
    ///
    /// After the transfer, the operator's request is redirected to the new leader, so this function runs there too. The
    /// new leader sees that the request names its own node, and *pins* the slot, so that rebalancing does not move the
    /// slot back.
    pub(super) fn handle_transfer_request(&mut self, number: u64, leader_request: &LeaderRequest) -> bool {
        let ShardRequest::Call { reply_to, request } = &leader_request.request else { return false };
        let ApiRequest::TransferSlot(TransferSlot { to, .. }) = **request else { return false };
        if to == self.ctx.config.node {
            self.transfers.pinned.insert(leader_request.slot);
        }
        let Some(to) = self.slots.successors(&self.ctx, leader_request.slot).into_iter().find(|r| r.node == to) else {
            return false;
        };
        if self.is_departing(to) {
            self.refuse_transfer(number, reply_to.id, TARGET_DEPARTING);
        } else if self.is_target_ready(leader_request.slot, to) {
            self.ctx.inbound_requests_mut().exclude_from_drain(number);
            self.start_transfer(leader_request.slot, to, TransferCause::Operator(number, reply_to.id));
            self.wake_transfers();
        } else {
            self.refuse_transfer(number, reply_to.id, TARGET_NOT_READY);
        }
        true
    }

    fn refuse_transfer(&mut self, number: u64, call: CallId, refusal: Refusal) {
        self.ctx.finish_request(
            number,
            Ok(ShardResponse::Call { call, response: Box::new(ApiResponse::Refused(refusal)) }),
        );
    }

    fn is_target_ready(&self, slot: SlotId, to: Replica) -> bool {
        self.health.target_fitness(&self.ctx, to.node) >= Some(self.health.status().condition.fitness())
            && self.slots.is_caught_up(&self.ctx, slot, to)
    }

    /// Returns whether the node of `replica` is leaving the cluster or is being repaired.
    fn is_departing(&self, replica: Replica) -> bool {
        let record = self.ctx.config.topology.as_ref().and_then(|topology| topology.node(replica.node));
        record.is_some_and(|record| matches!(record.state, NodeState::Leaving | NodeState::Repairing))
    }

    /// Returns whether the voter `to` may get `slot` in a transfer that is not urgent.
    pub(super) fn can_take_over(&self, slot: SlotId, to: Replica) -> bool {
        self.bulk_sync.is_in_sync(&self.ctx, &self.slots, slot, to)
            && self.is_target_ready(slot, to)
            && !self.is_departing(to)
            && !self.transfers.has_failed_recently(slot, to)
    }

    /// Chooses the voter that takes over `slot` when this node must give it up. Among the available voters that
    /// `is_candidate` accepts, the fittest ones come first, then those that are ready, then those in sync, and then
    /// those that are not departing.
    pub(super) fn choose_successor(&self, slot: SlotId, is_candidate: impl Fn(Replica) -> bool) -> Option<Replica> {
        let candidates = self.slots.successors(&self.ctx, slot).into_iter().filter(|r| is_candidate(*r));
        let available = candidates.filter_map(|r| Some((r, self.health.target_fitness(&self.ctx, r.node)?)));
        let is_in_sync = |r: &Replica| self.bulk_sync.is_in_sync(&self.ctx, &self.slots, slot, *r);
        available
            .min_by_key(|(r, fitness)| {
                (Reverse(*fitness), !self.is_target_ready(slot, *r), !is_in_sync(r), self.is_departing(*r))
            })
            .map(|(r, _)| r)
    }

    pub(super) fn on_transfers_timer(&mut self) {
        let now = self.ctx.now.mono;
        self.transfers.timer.mark_fired();
        self.transfers.backoff.retain(|_, backoff_until| now < *backoff_until);
        for (slot, mut transfer) in self.transfers.active.clone() {
            if transfer.progress.detect_hang(&self.slots, slot, transfer.to, now) {
                self.finish_transfer(slot, transfer);
                if self.transfers.had_hung_target.insert(slot) {
                    self.transfers.backoff.insert((slot, transfer.to.node), now + limits::FIRST_HANG_BACKOFF);
                }
            } else {
                self.transfers.active.insert(slot, transfer);
                self.advance_transfer(slot, transfer);
            }
        }
        if self.shutdown_deadline.is_none() {
            self.transfer_for_impairment();
            self.transfer_for_stalled_sync();
            self.transfer_for_failed_reads();
            self.transfer_for_full_disk();
        }
        let slots = (0..self.ctx.config.slots).map(SlotId);
        let led_slots: Vec<SlotId> =
            slots.filter(|s| self.slots.leads(*s) && !self.transfers.active.contains_key(s)).collect();
        let mut next = Instant::NEVER;
        if self.shutdown_deadline.is_some() {
            self.transfer_for_shutdown(&led_slots);
        } else if self.rebalance(&led_slots) {
            next = now + limits::BALANCE_TICK;
        }
        if !self.transfers.active.is_empty() {
            next = now + limits::TRANSFER_TICK;
        }
        self.ctx.arm(ShardTimer::Transfers, &mut self.transfers.timer, next);
        // Start deferred requests immediately, so that new requests cannot overtake them.
        self.start_waiting_requests();
    }

    /// Gives up the slots that this node yields. A leader that cannot transfer its slot resigns, so that the other
    /// voters hold an election. For example, a leader whose disk reads hang may never start to serve. The leader of the
    /// cluster slot always resigns, because it has nothing to drain.
    fn transfer_for_impairment(&mut self) {
        for slot in self.health.yielded_slots() {
            if self.transfers.active.contains_key(&slot) {
                continue;
            }
            match self.slots.leads(slot).then(|| self.choose_successor(slot, |_| true)).flatten() {
                Some(to) => self.start_transfer(slot, to, TransferCause::Impaired),
                None => self.slots.resign(&mut self.ctx, slot),
            }
        }
    }

    /// Transfers each slot whose bulk sync keeps failing to a healthy voter, if this node has corrupt data. No pass can
    /// resolve a channel that the leader cannot read, and this node does not yield if most voters are impaired.
    fn transfer_for_stalled_sync(&mut self) {
        if !self.health.has_found_corruption() {
            return;
        }
        for slot in (0..self.ctx.config.slots).map(SlotId) {
            let is_candidate = |to: Replica| {
                self.health.target_fitness(&self.ctx, to.node) == Some(Fitness::Healthy)
                    && self.is_target_ready(slot, to)
                    && !self.transfers.has_failed_recently(slot, to)
            };
            if (self.bulk_sync.has_stalled_pass(&self.ctx, slot) || self.slots.corrupt_snapshot_at(slot).is_some())
                && !self.transfers.active.contains_key(&slot)
                && let Some(to) = self.choose_successor(slot, is_candidate).or_else(|| self.next_copy_source(slot))
            {
                self.start_transfer(slot, to, TransferCause::StalledSync);
            }
        }
    }

    /// Transfers each slot in which a read has met corrupt data to a healthy voter, even if most voters are impaired.
    /// A moving slot stays, because its move could transfer it back.
    fn transfer_for_failed_reads(&mut self) {
        if !self.health.has_found_corruption() {
            return;
        }
        for slot in (0..self.ctx.config.slots).map(SlotId) {
            let is_candidate = |to: Replica| {
                self.health.target_fitness(&self.ctx, to.node) == Some(Fitness::Healthy) && self.can_take_over(slot, to)
            };
            if self.ctx.unreadable_slots.contains(slot)
                && self.slots.leads(slot)
                && !self.transfers.active.contains_key(&slot)
                && self.move_progress(slot).is_none()
                && let Some(to) = self.choose_successor(slot, is_candidate)
            {
                self.start_transfer(slot, to, TransferCause::StalledSync);
            }
        }
    }

    /// Transfers each moving slot to a voter whose entries this node lacks and cannot store, even if it is full too.
    /// If the slot returns, that voter lacks entries too, so this node uses more of its reserve instead.
    fn transfer_for_full_disk(&mut self) {
        if self.ctx.disk.has_space_for_entries() {
            self.transfers.lacked_space.clear();
            self.ctx.disk.collecting_slots = SlotSet::default();
            return;
        }
        for slot in (0..self.ctx.config.slots).map(SlotId) {
            let placement = self.ctx.config.topology.as_ref().and_then(|topology| topology.placement(slot));
            if !placement.is_some_and(|placement| placement.is_moving()) {
                self.transfers.lacked_space.remove(&slot);
                self.ctx.disk.collecting_slots.remove(slot);
                continue;
            }
            let is_candidate = |to: Replica| {
                self.bulk_sync.lacks_space_to_collect(&self.ctx, slot, to)
                    && self.is_target_ready(slot, to)
                    && !self.transfers.has_failed_recently(slot, to)
            };
            if self.slots.leads(slot)
                && !self.transfers.active.contains_key(&slot)
                && let Some(to) = self.choose_successor(slot, is_candidate)
            {
                if !self.transfers.lacked_space.insert(slot) {
                    self.ctx.disk.collecting_slots.insert(slot);
                }
                if !self.ctx.disk.has_space_to_collect(slot) {
                    self.start_transfer(slot, to, TransferCause::StalledSync);
                }
            }
        }
    }

    /// Returns the voter that continues filling a new replica of `slot`, if this node cannot read the rest. The voters
    /// take turns in a fixed order, so the new replica gets each row that any of them can read.
    fn next_copy_source(&self, slot: SlotId) -> Option<Replica> {
        if !self.bulk_sync.cannot_fill_new_member(&self.ctx, &self.slots, slot) {
            return None;
        }
        let voters = self.slots.successors(&self.ctx, slot).into_iter();
        let ready =
            voters.filter(|to| self.is_target_ready(slot, *to) && !self.transfers.has_failed_recently(slot, *to));
        ready.min_by_key(|to| (*to < self.ctx.replica(), *to))
    }

    /// Starts transfers for `led_slots`. Closes the client connections once no transfer is left or the deadline for
    /// transfers has passed.
    fn transfer_for_shutdown(&mut self, led_slots: &[SlotId]) {
        let Some(deadline) = self.transfers.shutdown_deadline else { return };
        for slot in led_slots.iter().copied() {
            if let Some(to) = self.choose_successor(slot, |to| !self.transfers.has_failed_recently(slot, to)) {
                self.start_transfer(slot, to, TransferCause::Shutdown);
            }
        }
        if self.transfers.active.is_empty() || deadline <= self.ctx.now.mono {
            self.transfers.shutdown_deadline = None;
            self.close_clients();
        }
    }

    /// Transfers slots back to their preferred nodes once their waiting time (`rebalance_at`) has passed. Returns
    /// `true` if any slot is still to be moved.
    fn rebalance(&mut self, led_slots: &[SlotId]) -> bool {
        let now = self.ctx.now.mono;
        let mut has_pending = false;
        let previous = core::mem::take(&mut self.transfers.rebalance_at);
        for slot in led_slots.iter().copied() {
            let Some((to, delay)) = self.rebalance_target(slot) else { continue };
            has_pending = true;
            if !self.can_take_over(slot, to) {
                continue;
            }
            let rebalance_at = previous.get(&slot).copied().unwrap_or(now + delay);
            if now < rebalance_at || self.transfers.active.len() >= limits::BALANCE_CONCURRENCY {
                self.transfers.rebalance_at.insert(slot, rebalance_at);
            } else if !self.channels.is_member_lagging(slot, to) {
                self.start_transfer(slot, to, TransferCause::Balance);
            }
        }
        has_pending
    }

    /// Returns the voter that should lead `slot` instead of this node, if any, and the time for which that voter must
    /// be ready before the transfer.
    fn rebalance_target(&self, slot: SlotId) -> Option<(Replica, Duration)> {
        if self.is_departing(self.ctx.replica()) {
            // A move may need rows that only this node can read. The move itself transfers the leadership later.
            let is_candidate = |to: Replica| {
                let is_impaired = self.health.target_fitness(&self.ctx, to.node) == Some(Fitness::Impaired);
                self.can_take_over(slot, to) && !(is_impaired && self.move_progress(slot).is_some())
            };
            return Some((self.choose_successor(slot, is_candidate)?, Duration::ZERO));
        }
        let to = self.ctx.config.preferred_leader(slot)?;
        let is_eligible = self.health.accepts_rebalancing(&self.ctx, to.node)
            && !self.transfers.pinned.contains(&slot)
            && self.slots.successors(&self.ctx, slot).contains(&to)
            // A new leader would have to repeat the passes of the move.
            && self.move_progress(slot).is_none();
        is_eligible.then_some((to, self.ctx.config.timeouts.rebalance))
    }

    /// Starts a transfer of `slot` to `to`, because a move removes this replica from the voters.
    pub(super) fn start_move_transfer(&mut self, slot: SlotId, to: Replica) {
        self.start_transfer(slot, to, TransferCause::Move);
        self.wake_transfers();
    }

    fn start_transfer(&mut self, slot: SlotId, to: Replica, cause: TransferCause) {
        let Some(epoch) = self.slots.leader_epoch(slot) else { return };
        let deadline = self.ctx.now.mono + limits::TRANSFER_DRAIN_TIMEOUT;
        let phase = if self.drain_hooks(slot, cause) { TransferPhase::DrainCalls } else { TransferPhase::DrainHooks };
        let progress = TargetProgress::new(self.ctx.now.mono);
        let target_fitness = self.health.target_fitness(&self.ctx, to.node);
        self.transfers.active.insert(slot, Transfer { to, target_fitness, cause, epoch, phase, deadline, progress });
    }

    /// Drains the hook calls of `slot` for as long as `cause` allows. Returns `true` if the leader change may proceed.
    pub(super) fn drain_hooks(&mut self, slot: SlotId, cause: TransferCause) -> bool {
        let shutdown_time = |deadline| (self.ctx.now.mono + limits::SHUTDOWN_GRACE).since(deadline);
        let is_urgent = self.health.status().condition.fitness() != Fitness::Healthy
            || self.shutdown_deadline.is_some_and(|deadline| shutdown_time(deadline) >= limits::SHUTDOWN_HOOK_WAIT);
        let max_wait = match cause {
            _ if is_urgent => Duration::ZERO,
            TransferCause::Impaired | TransferCause::StalledSync => Duration::ZERO,
            TransferCause::Operator(..) => limits::OPERATOR_HOOK_WAIT,
            TransferCause::Shutdown | TransferCause::Balance | TransferCause::Move => limits::PLANNED_HOOK_WAIT,
        };
        self.feeds.drain_slot(&mut self.ctx, slot, max_wait)
    }

    /// Advances a transfer through its phases.
    fn advance_transfer(&mut self, slot: SlotId, mut transfer: Transfer) {
        let now = self.ctx.now.mono;
        let route = self.ctx.routes().get(slot);
        let target_unavailable = self.health.target_fitness(&self.ctx, transfer.to.node).is_none();
        let has_stepped_down = self.slots.leader_epoch(slot) != Some(transfer.epoch);
        if target_unavailable || transfer.phase == TransferPhase::Election || has_stepped_down {
            // Keep the transfer active until the next leader has announced itself, the deadline has passed or the
            // target is unavailable. An active transfer delays a shutdown. That is intended, because the next leader
            // may still need this node to vote and to store entries.
            //
            // The announcement can overtake the Raft messages of the new epoch. Until this replica has stepped down, it
            // would start the deferred requests, although it can no longer commit their writes.
            let is_announced = route.epoch > transfer.epoch && route.leader != ShardAddr::NONE;
            if target_unavailable || transfer.deadline <= now || (is_announced && has_stepped_down) {
                self.finish_transfer(slot, transfer);
            }
            return;
        }
        let is_impaired = transfer.cause == TransferCause::Impaired;
        if is_impaired && !self.health.yields(slot) && self.shutdown_deadline.is_none() {
            // The other voters are no longer fitter than this node.
            return self.finish_transfer(slot, transfer);
        }
        if transfer.phase == TransferPhase::DrainHooks {
            if self.health.target_fitness(&self.ctx, transfer.to.node) < transfer.target_fitness {
                // The choice of the target is out of date.
                return self.finish_transfer(slot, transfer);
            }
            if !self.drain_hooks(slot, transfer.cause) {
                return;
            }
            (transfer.phase, transfer.deadline) = self.enter_next_phase(slot, transfer);
        }
        while transfer.phase != TransferPhase::Election {
            let is_text_saved = transfer.phase != TransferPhase::DrainRequests
                || self.channels.save_slot_streams(&mut self.ctx, &mut self.slots, slot);
            let drained = match transfer.phase {
                TransferPhase::DrainCalls => {
                    !self.ctx.inbound_requests().is_serving(slot, true) && !self.feeds.is_slot_busy(&self.ctx, slot)
                }
                TransferPhase::DrainSends => {
                    self.channels.expedite_offline_tasks(now, slot);
                    !self.channels.is_slot_busy(slot)
                }
                _ => {
                    !self.ctx.inbound_requests().is_serving(slot, false)
                        && !self.slots.is_applying(slot)
                        && !self.channels.is_quiescing(&self.ctx, slot, |r| self.transfers.has_failed_recently(slot, r))
                }
            };
            if !(drained && is_text_saved) && now < transfer.deadline {
                break;
            }
            // Do not give up the leadership with unsaved text. A shutdown keeps waiting, up to its own deadline. Only
            // an impaired node continues, because it may never be able to save the text.
            if !is_text_saved && self.shutdown_deadline.is_some() {
                break;
            }
            if !is_text_saved && !is_impaired {
                return self.finish_transfer(slot, transfer);
            }
            if !drained
                && transfer.cause == TransferCause::Balance
                && transfer.phase == TransferPhase::DrainCalls
                && self.shutdown_deadline.is_none()
            {
                // Cancel the transfer. Rebalancing is not urgent enough to leave an API call with an unknown outcome.
                return self.finish_transfer(slot, transfer);
            }
            self.ctx.counters.shard.slot_drains_timed_out += u64::from(!drained);
            (transfer.phase, transfer.deadline) = self.enter_next_phase(slot, transfer);
        }
        self.transfers.active.insert(slot, transfer);
    }

    fn enter_next_phase(&mut self, slot: SlotId, transfer: Transfer) -> (TransferPhase, Instant) {
        let Self { ctx, slots, channels, .. } = self;
        match transfer.phase {
            TransferPhase::DrainHooks => (TransferPhase::DrainCalls, ctx.now.mono + limits::TRANSFER_DRAIN_TIMEOUT),
            TransferPhase::DrainCalls => {
                slots.start_redirecting_sends(slot);
                channels.return_waiting_sends(ctx, slots);
                (TransferPhase::DrainSends, ctx.now.mono + limits::TRANSFER_DRAIN_TIMEOUT)
            }
            TransferPhase::DrainSends => {
                channels.quiesce_slot(ctx, slots, slot);
                (TransferPhase::DrainRequests, ctx.now.mono + limits::TRANSFER_DRAIN_TIMEOUT)
            }
            TransferPhase::DrainRequests | TransferPhase::Election => {
                self.bulk_sync.on_transfer(&mut SyncEnv { ctx, slots, channels }, slot, transfer.to.node);
                slots.start_transfer(ctx, slot, transfer.to);
                (TransferPhase::Election, ctx.now.mono + limits::TRANSFER_ELECTION_TIMEOUT)
            }
        }
    }

    fn finish_transfer(&mut self, slot: SlotId, transfer: Transfer) {
        self.transfers.active.remove(&slot);
        self.feeds.resume_slot(&mut self.ctx, slot);
        self.slots.finish_transfer(&mut self.ctx, slot);
        let moved = self.ctx.routes().get(slot).leader.node() == transfer.to.node;
        self.ctx.counters.shard.slots_transferred += u64::from(moved);
        if !moved {
            self.ctx.counters.shard.slot_transfers_failed += 1;
            self.transfers.start_backoff(slot, transfer.to.node, transfer.cause, self.ctx.now.mono);
        }
        match transfer.cause {
            TransferCause::Operator(number, call) if self.slots.leads(slot) => {
                self.refuse_transfer(number, call, TRANSFER_TIMED_OUT)
            }
            // The slot is no longer led here. `NoLeader` makes the requester send the request again to the next leader.
            TransferCause::Operator(number, _) => self.ctx.finish_request(number, Err(RejectReason::NoLeader)),
            TransferCause::Impaired if self.health.yields(slot) => {
                // A resignation could name the hung target as the successor, which would cost an election timeout.
                let has_target_failed = self.slots.leads(slot) && !self.is_target_ready(slot, transfer.to);
                match self.choose_successor(slot, |to| has_target_failed && self.can_take_over(slot, to)) {
                    Some(to) => self.start_transfer(slot, to, TransferCause::Impaired),
                    None => self.slots.resign(&mut self.ctx, slot),
                }
            }
            TransferCause::Shutdown
            | TransferCause::Impaired
            | TransferCause::StalledSync
            | TransferCause::Balance
            | TransferCause::Move => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn move_does_not_return_to_a_failed_target_while_it_tries_others() {
        let mut transfers = Transfers::default();
        let mut now = Instant(0);
        transfers.start_backoff(SlotId(2), NodeId(1), TransferCause::Move, now);
        for node in 1..=4 {
            transfers.start_backoff(SlotId(1), NodeId(node), TransferCause::Move, now);
            now = now + limits::PLANNED_HOOK_WAIT;
        }
        let excluded = transfers.backoff.iter().filter(|(_, until)| now < **until);
        assert_eq!(Vec::from_iter(excluded.map(|((slot, _), _)| *slot)), [SlotId(1); 4]);
    }
}
