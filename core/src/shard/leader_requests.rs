//! Sends and serves *leader requests*: requests that only the current leader of a slot may serve (cluster-and-raft
//! 4.24).
//!
//! An API call that belongs to a slot is forwarded to that slot's leader as a leader request. The leader checks it like
//! any other leader request. A request that reads slot state first waits until a quorum has confirmed the leadership.
//!
//! The leader identifies each inbound request by a local `number`, which increases in arrival order.

use super::Shard;
use crate::api::{ApiRequest, ApiResponse, ClusterChange};
use crate::call::Caller;
use crate::error::Refusal;
use crate::ids::{CallId, ShardAddr};
use crate::instrument::Site;
use crate::output::Output;
use crate::shard_msg::{LeaderRequest, RejectReason, ShardRequest};
use crate::slot::SlotWaiter;
use crate::tables::Outcome;
use alloc::boxed::Box;

impl Shard {
    pub(super) fn on_call(&mut self, call: CallId, request: ApiRequest) {
        let ctx = &mut self.ctx;
        let request = match (request, &mut self.controller) {
            // The controller does not wait for the shard to be ready, because a change may be needed to get there.
            (ApiRequest::ChangeCluster(change), Some(controller)) if self.shutdown_deadline.is_none() => {
                return controller.on_request(ctx, &mut self.slots, call, *change);
            }
            (request, _) => request,
        };
        if !self.ready || self.shutdown_deadline.is_some() || ctx.members.state().is_retired() {
            return ctx.push_output(Output::ApiResponse { call, response: ApiResponse::Refused(Refusal::Busy) });
        }
        if let ApiRequest::ChangeCluster(request) = &request
            && request.change == ClusterChange::Upgrade
            && ctx.config.is_standalone()
        {
            return self.upgrade_standalone(call, request.dry_run);
        }
        if let Err(refusal) = ctx.require_level(request.min_level()) {
            return ctx.push_output(Output::ApiResponse { call, response: ApiResponse::Refused(refusal) });
        }
        let reply_to = ctx.local_address(call);
        match request.serving_slot(ctx.config.slots) {
            Some(slot) => {
                ctx.send_to_leader(ctx.slot_leader(slot), ShardRequest::Call { reply_to, request: Box::new(request) })
            }
            None => self.with_calls(|calls, env| calls.start(env, Caller::Api(reply_to), request)),
        }
    }

    pub(super) fn on_leader_request(&mut self, from: ShardAddr, leader_request: Box<LeaderRequest>) {
        let slot = leader_request.slot;
        // A stopped slot cannot confirm its leadership. The code that serves the request decides how it fails.
        let reads_slot = leader_request.request.reads_slot() && !self.slots.has_stopped(slot);
        match self.ctx.accept_request(from, leader_request, reads_slot) {
            Some(number) if self.ctx.instruments.inject(Site::RequestRejected, slot) => {
                self.ctx.finish_request(number, Err(RejectReason::Busy));
            }
            Some(number) if reads_slot => self.slots.confirm(slot, SlotWaiter::LeaderRequest(number)),
            Some(number) => self.try_start_request(number),
            // `accept_request` has already rejected the request with `Busy`.
            None => {}
        }
    }

    /// Handles the outcome of the leadership confirmation for inbound request `number`.
    pub(super) fn on_request_confirmed(&mut self, number: u64, outcome: &Outcome) {
        if *outcome == Outcome::Done {
            self.ctx.inbound_requests_mut().mark_confirmed(number);
        } else if let Some(leader_request) = self.ctx.inbound_requests().get_waiting(number) {
            let reason = self.reject_reason(leader_request).unwrap_or(RejectReason::Busy);
            self.ctx.finish_request(number, Err(reason));
        }
    }

    /// Starts the waiting requests that can now proceed, in arrival order.
    pub(super) fn start_waiting_requests(&mut self) {
        // A request that must keep waiting is put back into `recheck`. Advancing `next_number` prevents an endless loop
        // over that request.
        let mut next_number = 0;
        while let Some(number) = self.ctx.inbound_requests_mut().pop_recheck(next_number) {
            self.try_start_request(number);
            self.handle_slot_events();
            next_number = number + 1;
        }
    }

    fn try_start_request(&mut self, number: u64) {
        let Some(leader_request) = self.ctx.inbound_requests().get_startable(number) else { return };
        if let Some(reason) = self.reject_reason(leader_request) {
            self.ctx.finish_request(number, Err(reason));
        } else if self.must_wait(leader_request) {
            self.ctx.inbound_requests_mut().recheck(number);
        } else if self.transfers.should_defer(leader_request) {
            let slot = leader_request.slot;
            // The hook drain can take seconds and defers only transfer requests, so later calls may pass this one.
            if self.transfers.is_draining_hooks(slot) {
                self.ctx.inbound_requests_mut().dequeue_call(slot, number);
            }
            self.ctx.inbound_requests_mut().recheck(number);
        } else if let Some(leader_request) = self.ctx.inbound_requests_mut().start(number)
            && !self.handle_transfer_request(number, &leader_request)
        {
            self.on_request(leader_request.request);
        }
    }

    /// Returns why this shard cannot serve the request, or `None` if it can.
    fn reject_reason(&self, leader_request: &LeaderRequest) -> Option<RejectReason> {
        if self.slots.authority_epoch(leader_request.slot) != Some(leader_request.epoch) {
            let route = self.ctx.routes().get(leader_request.slot);
            let moved = route.epoch > leader_request.epoch && route.leader != ShardAddr::NONE;
            return Some(if moved { RejectReason::Moved(route) } else { RejectReason::NoLeader });
        }
        // This shard starts no API calls and accepts no message events during shutdown, unless they would have to wait
        // for a hook receiver. `NoLeader` tells the requester to wait for the next leader, which a sole voter does not
        // have.
        if self.shutdown_deadline.is_some()
            && !self.transfers.is_draining_hooks(leader_request.slot)
            && matches!(leader_request.request, ShardRequest::Call { .. } | ShardRequest::Event(_))
        {
            return Some(if self.slots.is_sole_voter() { RejectReason::Busy } else { RejectReason::NoLeader });
        }
        (leader_request.deadline <= self.ctx.now.mono).then_some(RejectReason::Busy)
    }

    /// Returns whether the request must wait although this shard leads its slot. An API call waits until the shard has
    /// finished its startup. An online status query waits for the slot's *presence resync*, in which the leader
    /// collects the connections of the slot's users from all shards.
    fn must_wait(&self, leader_request: &LeaderRequest) -> bool {
        match &leader_request.request {
            ShardRequest::Call { .. } => !self.ready,
            ShardRequest::Online { .. } => !self.users.is_synced(leader_request.slot),
            _ => false,
        }
    }
}
