//! Runs the passes of a shard: starts them, sends their requests within the sync rate, and ends them.
//!
//! At most one pass per node and one pass per slot compares or copies at a time. The first rule bounds the data in
//! flight on a link. The second keeps the leader from fetching the same data from two replicas. A pass that waits
//! for a retry or for its delegated channels lets the others run.

use super::jobs::{JobResult, Requester};
use super::pass::{PassWork, Side};
use super::replica::SyncState;
use super::{BulkSync, BulkSyncTimer, ReplicaId, SyncEnv, limits};
use crate::ctx::Ctx;
use crate::ids::{Epoch, SlotId};
use crate::instrument::Site;
use crate::link::bulk_sync::{SyncMsg, SyncRequest, SyncResponse};
use crate::time::Instant;
use alloc::vec::Vec;
use core::time::Duration;

impl BulkSync {
    /// Does all work that is due, and arms the timer for the rest.
    pub(super) fn run(&mut self, env: &mut SyncEnv) {
        let now = env.ctx.now.mono;
        let check_delegated = self.next_delegation_check_at <= now;
        if check_delegated {
            self.next_delegation_check_at = now + limits::SYNC_POLL_INTERVAL;
        }
        let mut confirmed = Vec::new();
        for ((slot, _), replica) in &mut self.replicas {
            let old_state = replica.state;
            if replica.is_available(env.ctx, env.slots) {
                replica.check_pass(env, check_delegated);
            } else {
                replica.restart(env.ctx, env.slots);
            }
            if replica.state == SyncState::Confirmed && old_state != SyncState::Confirmed {
                confirmed.push((*slot, replica.epoch));
            }
        }
        confirmed.into_iter().for_each(|(slot, epoch)| self.on_member_confirmed(env, slot, epoch));
        self.advance_barriers(env);
        while let Some(id) = self.next_due(env) {
            self.replicas.entry(id).and_modify(|replica| replica.run_pass(env.ctx));
        }
        let mut ready: Vec<ReplicaId> = Vec::new();
        for (id, replica) in self.replicas.iter().filter(|_| self.next_request_at <= now) {
            ready.extend(replica.active.iter().filter(|a| a.pass.has_request()).map(|_| *id));
        }
        for id in ready {
            if let Some(active) = self.replicas.get_mut(&id).and_then(|replica| replica.active.as_mut()) {
                let request = active.pass.next_request(env);
                self.send_request(env, id, request);
            }
        }
        self.run_row_repairs(env);
        self.run_verifications(env);
        self.arm_timer(env.ctx);
    }

    /// Tells the channels if passes of `epoch` have completed with a quorum. An inherited state is not enough, because
    /// the previous leader may have committed entries after its report.
    fn on_member_confirmed(&self, env: &mut SyncEnv, slot: SlotId, epoch: Epoch) {
        let is_confirmed = |voter| self.replicas.get(&(slot, voter)).is_some_and(|r| r.state == SyncState::Confirmed);
        let config = env.slots.membership(slot).filter(|_| env.slots.leader_epoch(slot) == Some(epoch));
        if config.is_some_and(|config| config.has_quorum(|voter| voter == env.ctx.replica() || is_confirmed(voter))) {
            env.channels.filters.on_quorum_compared(slot, epoch);
        }
    }

    /// Returns a replica whose pass can start or resume now. Routine passes come last.
    fn next_due(&self, env: &SyncEnv) -> Option<ReplicaId> {
        let now = env.ctx.now.mono;
        let running: Vec<ReplicaId> = self.replicas.iter().filter(|(_, r)| r.is_running()).map(|(id, _)| *id).collect();
        let due = self.replicas.iter().filter(|((slot, member), replica)| {
            replica.due_at() <= now
                && !self.is_stopping
                && running.iter().all(|(other_slot, other)| other_slot != slot && other.node != member.node)
                && replica.is_available(env.ctx, env.slots)
        });
        due.min_by_key(|(_, replica)| (replica.is_pass_routine(), replica.due_at())).map(|(id, _)| *id)
    }

    fn arm_timer(&mut self, ctx: &mut Ctx) {
        let now = ctx.now.mono;
        let mut at = Instant::NEVER;
        for replica in self.replicas.values() {
            at = at.min(now + limits::SYNC_CHECK_INTERVAL);
            // A replica that is already due waits for another pass or for its node.
            if replica.due_at() > now {
                at = at.min(replica.due_at());
            }
            let Some(active) = &replica.active else { continue };
            if active.pass.has_request() {
                at = at.min(self.next_request_at);
            }
            if active.pass.has_delegations() {
                at = at.min(self.next_delegation_check_at);
            }
        }
        ctx.arm_by(BulkSyncTimer, &mut self.timer, at);
    }

    fn send_request(&mut self, env: &mut SyncEnv, id: ReplicaId, (side, request): (Side, SyncRequest)) {
        let (slot, member) = id;
        let Some(replica) = self.replicas.get_mut(&id) else { return };
        let Some(active) = &mut replica.active else { return };
        self.last_request_id += 1;
        let request_id = self.last_request_id;
        let epoch = replica.epoch;
        active.request_id = request_id;
        active.deadline = env.ctx.now.mono + limits::SYNC_PROGRESS_TIMEOUT;
        let to = match side {
            Side::Member => member,
            Side::Leader => env.ctx.replica(),
        };
        self.request_from(env, (slot, to), epoch, request_id, request);
    }

    /// Sends `request` to the replica `to`, or starts its job if that is this replica.
    pub(super) fn request_from(
        &mut self,
        env: &mut SyncEnv,
        (slot, to): ReplicaId,
        epoch: Epoch,
        request_id: u64,
        request: SyncRequest,
    ) {
        if to == env.ctx.replica() {
            let result = self.jobs.start(env, Requester { node: to.node, slot, epoch, request_id }, request);
            self.deliver(env, result);
        } else {
            env.send(to.node, slot, epoch, SyncMsg::Request(request_id, request));
        }
    }

    /// Passes the response of a job to its requester. The caller must then call [`Self::run`].
    pub(super) fn deliver(&mut self, env: &mut SyncEnv, result: JobResult) {
        let Some((Requester { node, slot, epoch, request_id }, response)) = result else { return };
        if node == env.ctx.config.node {
            // If the pass has abandoned a write to the leader, it cannot report that the leader's data has changed.
            if matches!(response, SyncResponse::Written(_)) && !self.replicas_of(slot).any(|r| r.awaits(request_id)) {
                let replicas = self.replicas.iter_mut().filter(|(id, _)| id.0 == slot);
                replicas.for_each(|(_, replica)| replica.mark_missed(env.ctx, env.slots));
            }
            self.on_response(env, request_id, response);
        } else {
            env.send(node, slot, epoch, SyncMsg::Response(request_id, response));
        }
    }

    /// Passes a response to the pass that waits for it. The caller must then call [`Self::run`].
    pub(super) fn on_response(&mut self, env: &mut SyncEnv, request_id: u64, response: SyncResponse) {
        if let Some((&slot, _)) = self.row_repairs.iter().find(|(_, r)| r.request.is_some_and(|r| r.1 == request_id)) {
            return self.on_repair_response(env, slot, response);
        }
        let waiting = self.replicas.iter_mut().find(|(_, replica)| replica.awaits(request_id));
        let Some((&id, replica)) = waiting else { return self.on_verify_response(env.ctx, request_id, response) };
        let Some(active) = &mut replica.active else { return };
        // `deliver` has relied on this pass to report a write to the leader.
        if !active.pass.is_writing_to_leader() {
            if env.ctx.instruments.inject(Site::PassRestarted, id.0) {
                return replica.restart(env.ctx, env.slots);
            }
            if env.ctx.instruments.inject(Site::SyncResponseLost, id.0) {
                active.deadline = env.ctx.now.mono;
                return;
            }
        }
        let request = active.pass.on_response(env, response);
        let work = core::mem::take(&mut active.pass.work);
        replica.record_work(env.ctx, work);
        if work.bytes_copied > 0 {
            self.repair_attempts.on_progress(id.0);
        }
        let config = env.slots.membership(id.0);
        self.charge(env.ctx, work, config.is_some_and(|config| config.is_joint() || !config.is_voter(id.1)));
        if work.has_changed_leader {
            let others = self.replicas.iter_mut().filter(|(other, _)| other.0 == id.0 && other.1 != id.1);
            others.for_each(|(_, other)| other.mark_missed(env.ctx, env.slots));
        }
        if let Some(request) = request {
            self.send_request(env, id, request);
        }
    }

    /// Delays the next page or chunk of all passes by the time that `work` takes at the sync rate. `is_move` is
    /// `true` if the work belongs to a move of the slot.
    pub(super) fn charge(&mut self, ctx: &Ctx, work: PassWork, is_move: bool) {
        let speedup = if is_move { limits::SYNC_MOVE_SPEEDUP * u64::from(ctx.config.shards) } else { 1 };
        let cost = work.bytes_read + work.cost / speedup;
        let nanos = cost.saturating_mul(1_000_000_000).checked_div(ctx.config.sync_rate).unwrap_or(0);
        let delay = Duration::from_nanos(nanos) + limits::SYNC_WAKE_COST * work.channels_woken as u32;
        self.next_request_at = self.next_request_at.max(ctx.now.mono - limits::SYNC_BURST) + delay;
    }
}
