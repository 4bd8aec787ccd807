//! Sends *leader requests* (requests to the leader of a slot), and retries them when the leader changes, if their
//! [`RetryPolicy`] allows that (cluster-and-raft 4.24). The leader's side is in `inbound_requests.rs`.
//!
//! The requester gets exactly one response. It is either the leader's response, or a refusal that this module generates
//! in the response type that the requester expects.
//!
//! A *route* is the leader and epoch of a slot, and an *attempt* is one transmission of a request. A *redirect* is a
//! rejection that names a newer route.

use super::limits;
use super::{Router, RouterTimer};
use crate::api::RetryPolicy;
use crate::ctx::TimerState;
use crate::error::{Refusal, StoreFault};
use crate::ids::{ShardAddr, SlotId, SlotLeader};
use crate::link::shard_msg::ShardLinkFault;
use crate::map::{BTreeMap, BTreeSet};
use crate::route::Route;
use crate::shard_msg::{
    LeaderRequest, LeaderResponse, Notification, RejectReason, RequestId, ShardMsg, ShardRequest, ShardResponse,
};
use crate::time::Instant;
use alloc::boxed::Box;
use alloc::vec::Vec;

/// Selects one of a slot's request queues.
///
/// An API call issues further requests and waits for them. In a shared queue, those requests could wait behind API
/// calls, which would be a deadlock. API calls therefore have their own queue. The other two queues are separate so
/// that reads do not wait behind writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum RequestClass {
    /// Forwarded API calls.
    Calls,
    /// Requests that must be retried in order or must not be retried.
    Ordered,
    /// Requests that may be retried in any order.
    Unordered,
}

type QueueKey = (SlotId, RequestClass);

/// A request that has no response yet.
#[derive(Clone, Debug)]
struct PendingRequest {
    queue_key: QueueKey,
    request: ShardRequest,
    deadline: Instant,
    /// The time from which the request fails if its slot has no leader.
    give_up_at: Instant,
    /// Number of times that the request has been sent.
    attempt: u32,
    /// Number of rejections that redirected the request to another leader.
    redirects: u32,
    /// Whether an earlier attempt had an unknown outcome, so that it may have taken effect.
    outcome_unknown: bool,
}

/// The requests of one class for one slot. `waiting` and `sent` hold their request numbers. All requests in flight use
/// the same route, so they cannot overtake each other.
#[derive(Clone, Debug, Default)]
struct RequestQueue {
    waiting: BTreeSet<u64>,
    sent: BTreeSet<u64>,
    route: Route,
    /// Whether the leader in `route` has responded that it does not serve the slot.
    rejected: bool,
    /// The route that the last redirect named. This is second-hand information, so it is not added to the routing
    /// table.
    redirect_hint: Route,
    /// After a route change, the time at which the queue stops waiting for the previous leader to respond to the
    /// requests in flight. `None` while `route` is current.
    grace_deadline: Option<Instant>,
    /// The requests that failed because the data of the leader in `route` is corrupt. Such a leader gives up the slot,
    /// so these requests wait for the next route.
    parked: BTreeSet<u64>,
    /// The time at which the requests in `parked` fail. Meaningless while `parked` is empty.
    parked_deadline: Instant,
}

/// The leader requests of a shard that have no response yet.
#[derive(Clone, Debug, Default)]
pub(super) struct OutboundRequests {
    /// Requests by number. A request with a higher number never has an earlier deadline.
    pending: BTreeMap<u64, PendingRequest>,
    queues: BTreeMap<QueueKey, RequestQueue>,
    /// Number of API calls in `pending`.
    call_count: usize,
    last_number: u64,
    timer: TimerState,
}

impl OutboundRequests {
    /// Returns the in-flight counters of outbound requests as (description, value), for leak detection.
    pub fn in_flight(&self) -> [(&'static str, usize); 3] {
        [
            ("outbound leader requests", self.pending.len()),
            ("API calls forwarded to leaders", self.call_count),
            ("queues of outbound leader requests", self.queues.len()),
        ]
    }

    fn remove(&mut self, number: u64) -> Option<PendingRequest> {
        let mut pending = self.pending.remove(&number)?;
        self.call_count -= usize::from(pending.request.is_call());
        let queue = self.queues.get_mut(&pending.queue_key)?;
        queue.waiting.remove(&number);
        queue.parked.remove(&number);
        // A request that is still in flight may take effect.
        pending.outcome_unknown |= queue.sent.remove(&number);
        Some(pending)
    }

    /// Marks a request as waiting again. It retains its original position in the queue.
    fn requeue(&mut self, number: u64) -> Option<(&mut PendingRequest, &mut RequestQueue)> {
        let pending = self.pending.get_mut(&number)?;
        let queue = self.queues.get_mut(&pending.queue_key)?;
        queue.sent.remove(&number);
        queue.waiting.insert(number);
        Some((pending, queue))
    }

    fn find_sent(&self, predicate: impl Fn(&RequestQueue) -> bool) -> Vec<u64> {
        self.queues.values().filter(|queue| predicate(queue)).flat_map(|queue| &queue.sent).copied().collect()
    }
}

impl Router {
    /// Returns the number of API calls that this shard has forwarded to a slot leader and that have no response yet.
    pub const fn forwarded_call_count(&self) -> usize {
        self.outbound_requests.call_count
    }

    /// Sends `request` to the leader of a slot. The caller gets exactly one response, which may be a refusal.
    pub fn send_to_leader(&mut self, leader: SlotLeader, request: ShardRequest) {
        self.send_to_leader_by(leader, request, Instant::NEVER);
    }

    /// Like [`Self::send_to_leader`], but waits for a missing leader only until `give_up_at`.
    pub fn send_to_leader_by(&mut self, leader: SlotLeader, mut request: ShardRequest, give_up_at: Instant) {
        debug_assert!(
            request.reply_to_mut().is_some(),
            "request type is not listed as a leader request in shard_msg/request_kinds.rs"
        );
        let outbound = &mut self.outbound_requests;
        if outbound.pending.len() >= limits::LEADER_REQUESTS_MAX
            || (request.is_call() && outbound.call_count >= limits::CALLS_MAX)
            || (leader.shard == ShardAddr::NONE && give_up_at <= self.ctx.now.mono)
        {
            return self.refuse_request(request, Refusal::Busy);
        }
        let class = match request.retry_policy() {
            _ if request.is_call() => RequestClass::Calls,
            RetryPolicy::AnyOrder => RequestClass::Unordered,
            RetryPolicy::InOrder | RetryPolicy::Never => RequestClass::Ordered,
        };
        let queue_key = (leader.slot, class);
        let deadline = self.ctx.now.mono + limits::LEADER_REQUEST_TIMEOUT;
        outbound.last_number += 1;
        outbound.call_count += usize::from(request.is_call());
        outbound.pending.insert(
            outbound.last_number,
            PendingRequest {
                queue_key,
                request,
                deadline,
                give_up_at,
                attempt: 0,
                redirects: 0,
                outcome_unknown: false,
            },
        );
        outbound.queues.entry(queue_key).or_default().waiting.insert(outbound.last_number);
        self.ctx.counters.router.leader_requests += 1;
        self.arm_requests_timer(give_up_at.clamp(self.ctx.now.mono + limits::LEADER_REQUEST_GRACE, deadline));
        self.advance_queue(queue_key);
    }

    /// Sends as many of the queue's waiting requests as possible, and removes the queue if it is empty.
    fn advance_queue(&mut self, key: QueueKey) {
        self.update_queue_route(key);
        while let Some(queue) = self.outbound_requests.queues.get_mut(&key) {
            if queue.waiting.is_empty() && queue.sent.is_empty() && queue.parked.is_empty() {
                self.outbound_requests.queues.remove(&key);
                return;
            }
            let route = queue.route;
            let blocked = queue.rejected || queue.grace_deadline.is_some() || route.leader == ShardAddr::NONE;
            if blocked || queue.sent.len() >= limits::LEADER_REQUESTS_IN_FLIGHT_MAX {
                return;
            }
            let Some(number) = queue.waiting.pop_first() else { return };
            // Fail a request that does not fit into the link's queue.
            if self
                .outbound_requests
                .pending
                .get(&number)
                .is_some_and(|pending| !self.shard_links.has_capacity(route.leader, &pending.request))
            {
                self.abandon_request(number);
                continue;
            }
            queue.sent.insert(number);
            self.send_request_attempt(number, route);
        }
    }

    /// Switches the queue to the slot's newest route once no request is in flight on the old route.
    fn update_queue_route(&mut self, key: QueueKey) {
        let Some(queue) = self.outbound_requests.queues.get(&key) else { return };
        let known_route = self.routes.get(key.0);
        let redirect_hint = queue.redirect_hint;
        let route = if redirect_hint.epoch > known_route.epoch && self.is_reachable(redirect_hint.leader) {
            redirect_hint
        } else {
            known_route
        };
        if queue.grace_deadline.is_none() {
            if route == queue.route {
                return;
            }
            // Requests that may be retried in any order need not wait for the previous leader's response.
            let is_any_order = |n: &u64| {
                self.outbound_requests
                    .pending
                    .get(n)
                    .is_some_and(|pending| pending.request.retry_policy() == RetryPolicy::AnyOrder)
            };
            let any_order: Vec<u64> = queue.sent.iter().copied().filter(is_any_order).collect();
            any_order.into_iter().for_each(|number| self.on_attempt_lost(number));
        }
        let Some(queue) = self.outbound_requests.queues.get_mut(&key) else { return };
        if queue.sent.is_empty() {
            queue.route = route;
            queue.rejected = false;
            queue.grace_deadline = None;
            queue.waiting.append(&mut queue.parked);
        } else {
            let grace_deadline = *queue.grace_deadline.get_or_insert(self.ctx.now.mono + limits::LEADER_REQUEST_GRACE);
            self.arm_requests_timer(grace_deadline);
        }
    }

    fn send_request_attempt(&mut self, number: u64, route: Route) {
        let is_remote = !self.ctx.is_local(route.leader);
        let Some(pending) = self.outbound_requests.pending.get_mut(&number) else { return };
        assert!(pending.redirects <= limits::LEADER_REDIRECTS_MAX, "leader request exceeded the redirect limit");
        self.ctx.counters.router.leader_requests_retried += u64::from(pending.attempt > 0);
        self.ctx.counters.router.leader_requests_forwarded += u64::from(is_remote);
        self.ctx.counters.router.calls_forwarded += u64::from(is_remote && pending.request.is_call());
        pending.attempt += 1;
        let id = RequestId { number, attempt: pending.attempt };
        let request = pending.request.clone();
        let leader_request =
            LeaderRequest { id, slot: pending.queue_key.0, epoch: route.epoch, deadline: pending.deadline, request };
        self.send_msg(route.leader, ShardMsg::LeaderRequest(Box::new(leader_request)));
    }

    /// Handles an attempt that will get no response. The request is retried if its policy allows that, and fails
    /// otherwise.
    fn on_attempt_lost(&mut self, number: u64) {
        let Some((pending, _)) = self.outbound_requests.requeue(number) else { return };
        pending.outcome_unknown = true;
        let retry = pending.request.retry_policy() != RetryPolicy::Never;
        if !retry {
            self.abandon_request(number);
        }
    }

    /// Fails a request with `Timeout` if it may have taken effect, and with `Busy` otherwise.
    fn abandon_request(&mut self, number: u64) {
        if let Some(pending) = self.outbound_requests.remove(number) {
            self.refuse_request(
                pending.request,
                if pending.outcome_unknown { Refusal::Timeout } else { Refusal::Busy },
            );
        }
    }

    fn refuse_request(&mut self, request: ShardRequest, refusal: Refusal) {
        self.ctx.counters.router.leader_requests_busy += u64::from(refusal == Refusal::Busy);
        self.ctx.counters.router.leader_requests_outcome_unknown += u64::from(refusal == Refusal::Timeout);
        self.loopback.extend(request.into_refusal(refusal).map(ShardMsg::Response));
    }

    /// Handles a leader's response, and returns the response for the requester. Returns `None` for a stale response,
    /// and for a rejection. This module handles a rejection itself: it retries the request or generates a refusal.
    pub fn on_leader_response(&mut self, from: ShardAddr, leader_response: LeaderResponse) -> Option<ShardResponse> {
        let RequestId { number, attempt } = leader_response.id;
        let key = self.outbound_requests.pending.get(&number)?.queue_key;
        // A leader that resigns announces its resignation before it rejects its pending reads. Update the queue's route
        // first, so that those reads are resent to the next leader instead of failing.
        self.advance_queue(key);
        let pending = self.outbound_requests.pending.get(&number).filter(|pending| pending.attempt == attempt)?;
        self.outbound_requests
            .queues
            .get(&key)
            .filter(|queue| queue.route.leader == from && queue.sent.contains(&number))?;
        let outcome_unknown = pending.outcome_unknown && pending.request.retry_policy() != RetryPolicy::AnyOrder;
        let can_park = pending.request.retry_policy() == RetryPolicy::AnyOrder && !self.ctx.config.is_standalone();
        let mut result = leader_response.result;
        if result.as_ref().is_ok_and(|response| !pending.request.accepts(response)) {
            self.shard_links.fail(from.node(), ShardLinkFault::Invalid);
            result = Err(RejectReason::Unknown);
        }
        if can_park && result.as_ref().is_ok_and(ShardResponse::is_corruption) {
            self.park_request(key, number);
            return None;
        }
        // An earlier attempt may have taken effect, so a failure of this attempt does not prove that the call had no
        // effect.
        if outcome_unknown
            && let Ok(ShardResponse::Call { response, .. } | ShardResponse::Subcall { response, .. }) = &mut result
        {
            response.mark_outcome_unknown();
        }
        match &result {
            Ok(_) => _ = self.outbound_requests.remove(number),
            Err(reason) => self.on_request_rejected(number, *reason),
        }
        self.advance_queue(key);
        result.ok()
    }

    /// Tells the leader `from` whether the request `id`, which it knows as `number`, is still pending.
    pub fn on_request_probe(&mut self, from: ShardAddr, id: RequestId, number: u64) {
        let pending = self.outbound_requests.pending.get(&id.number);
        let is_awaited = pending.is_some_and(|pending| pending.attempt == id.attempt);
        self.notify(from, Notification::RequestProbeReply { number, is_awaited });
    }

    /// Makes a request that met corrupt data wait for the slot's next leader.
    fn park_request(&mut self, key: QueueKey, number: u64) {
        let Some(queue) = self.outbound_requests.queues.get_mut(&key) else { return };
        if queue.parked.is_empty() {
            queue.parked_deadline = self.ctx.now.mono + limits::CORRUPT_LEADER_WAIT;
        }
        queue.sent.remove(&number);
        queue.parked.insert(number);
        let deadline = queue.parked_deadline;
        self.ctx.counters.router.leader_requests_corrupt += 1;
        self.arm_requests_timer(deadline);
        self.advance_queue(key);
    }

    /// Fails the parked requests of the slots that have kept their leader, for example because no replica is intact.
    fn expire_parked_requests(&mut self) {
        let queues = self.outbound_requests.queues.values();
        let parked = queues.flat_map(|queue| queue.parked.iter().map(|number| (*number, queue.parked_deadline)));
        for (number, deadline) in parked.collect::<Vec<_>>() {
            if deadline > self.ctx.now.mono {
                self.arm_requests_timer(deadline);
            } else if let Some(pending) = self.outbound_requests.remove(number) {
                self.refuse_request(pending.request, Refusal::Store(StoreFault::Corrupt));
            }
        }
    }

    /// Fails the requests that no longer wait for their slot to get a leader.
    fn expire_leaderless_requests(&mut self) {
        let now = self.ctx.now.mono;
        let OutboundRequests { pending, queues, .. } = &self.outbound_requests;
        let leaderless = queues.values().filter(|queue| queue.rejected || queue.route.leader == ShardAddr::NONE);
        let is_due = |number: &u64| pending.get(number).is_some_and(|request| request.give_up_at <= now);
        let due = Vec::from_iter(leaderless.flat_map(|queue| &queue.waiting).copied().filter(is_due));
        due.into_iter().for_each(|number| self.abandon_request(number));
        // The slot of a remaining request can still lose its leader.
        let next = self.outbound_requests.pending.values().map(|request| request.give_up_at).min();
        if let Some(next) = next.filter(|next| *next != Instant::NEVER) {
            self.arm_requests_timer(next.max(now + limits::LEADER_REQUEST_GRACE));
        }
    }

    fn on_request_rejected(&mut self, number: u64, reason: RejectReason) {
        let Some((pending, queue)) = self.outbound_requests.requeue(number) else { return };
        match reason {
            RejectReason::Moved(redirect_hint) => {
                self.ctx.counters.router.leader_requests_moved += 1;
                queue.rejected = true;
                queue.redirect_hint = redirect_hint;
                pending.redirects += 1;
                if pending.redirects > limits::LEADER_REDIRECTS_MAX {
                    self.abandon_request(number);
                }
            }
            RejectReason::NoLeader => {
                self.ctx.counters.router.leader_requests_without_leader += 1;
                queue.rejected = true;
            }
            // Do not retry. Later requests in the queue may already have been accepted, so a retry could take effect
            // out of order.
            RejectReason::Busy | RejectReason::Unknown => {
                pending.outcome_unknown |= reason == RejectReason::Unknown;
                self.abandon_request(number);
            }
        }
    }

    /// Updates all queues after a route change.
    pub(super) fn reroute_requests(&mut self) {
        for key in self.outbound_requests.queues.keys().copied().collect::<Vec<_>>() {
            self.advance_queue(key);
        }
    }

    /// Handles the loss of the link to `process`. Drops the inbound requests from that process, and treats the attempts
    /// in flight to it as lost. The caller has already cleared the routes to that process.
    pub(super) fn on_requests_link_down(&mut self, process: ShardAddr) {
        self.inbound_requests.on_link_down(process);
        for number in self.outbound_requests.find_sent(|queue| queue.route.leader.is_same_process(process)) {
            self.on_attempt_lost(number);
        }
        self.reroute_requests();
    }

    /// Handles the deadlines of outbound and inbound requests, and the grace periods for previous leaders.
    pub(super) fn on_requests_timer(&mut self) {
        let now = self.ctx.now.mono;
        self.outbound_requests.timer.mark_fired();
        self.expire_parked_requests();
        self.expire_leaderless_requests();
        for number in self
            .outbound_requests
            .find_sent(|queue| queue.grace_deadline.is_some_and(|grace_deadline| grace_deadline <= now))
        {
            self.on_attempt_lost(number);
        }
        while let Some((number, pending)) = self.outbound_requests.pending.first_key_value() {
            if pending.deadline > now {
                self.arm_requests_timer(pending.deadline);
                break;
            }
            self.abandon_request(*number);
        }
        self.reroute_requests();
        self.expire_inbound_requests();
    }

    pub(super) fn arm_requests_timer(&mut self, at: Instant) {
        self.ctx.arm_by(RouterTimer::LeaderRequests, &mut self.outbound_requests.timer, at);
    }
}
