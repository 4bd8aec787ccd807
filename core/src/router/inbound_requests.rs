//! Tracks the *leader requests* that this shard has accepted. These are requests addressed to the leader of a slot. The
//! requester's side is in `outbound_requests.rs`.
//!
//! Each request gets a local number. Its reply address is replaced with a placeholder address that contains this number
//! ([`ShardAddr::for_request`]). The code that serves the request responds to the placeholder and never sees the
//! requester's request ID. This module routes the response back to the requester.
//!
//! Before this shard transfers the leadership of a slot, it *drains* the slot: it waits until the requests that it is
//! serving have finished.
//!
//! The network can delay a list change until its caller has given up and made another change through another node. The
//! leader therefore queues a list change from another node, and then *probes* the requester. If the requester still
//! waits, every change that the caller makes after a timeout is queued behind this one. This needs no clock.
//! Until the reply, the change is *held* outside the slot's queue, together with the calls that must follow it.

use super::Router;
use super::limits;
use crate::api::RetryPolicy;
use crate::ids::{ShardAddr, SlotId};
use crate::instrument::Site;
use crate::map::{BTreeMap, BTreeSet};
use crate::shard_msg::{LeaderRequest, LeaderResponse, Notification, RejectReason, RequestId, ShardMsg, ShardResponse};
use crate::time::Instant;
use alloc::boxed::Box;
use alloc::vec::Vec;
use wukong_proto::Text;

/// Identifies API calls that must not overtake each other while one of them is held.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum OrderKey {
    /// The calls of one shard to one slot.
    Requester(ShardAddr, SlotId),
    /// The changes of the lists of one channel ID or uid.
    Lists(Text),
}

fn order_keys(from: ShardAddr, call: &LeaderRequest) -> [Option<OrderKey>; 2] {
    [Some(OrderKey::Requester(from, call.slot)), call.request.changed_list_owner().cloned().map(OrderKey::Lists)]
}

/// An accepted request that has no response yet.
#[derive(Clone, Debug)]
struct InboundRequest {
    from: ShardAddr,
    id: RequestId,
    /// When this shard gives up on the request. The requester has already timed out by then.
    deadline: Instant,
    /// The request, or `None` once it has started.
    leader_request: Option<Box<LeaderRequest>>,
    /// Whether the request must still wait until a quorum confirms that this shard leads the slot.
    unconfirmed: bool,
    /// Whether the request starts only after the earlier API calls of its slot, and before the later ones.
    is_ordered: bool,
    /// While the request is being served: its slot, and whether it is an API call. `None` before the request starts, or
    /// if a drain should not wait for the request.
    serving: Option<(SlotId, bool)>,
    retry_policy: RetryPolicy,
}

/// The leader requests that a shard has accepted and not yet responded to.
#[derive(Clone, Debug, Default)]
pub struct InboundRequests {
    /// Requests by local number.
    accepted: BTreeMap<u64, InboundRequest>,
    /// API calls that are neither started nor held, as (slot, number). The calls of a slot start in arrival order.
    waiting_calls: BTreeSet<(SlotId, u64)>,
    /// Numbers of the requests that the shard tries to start at the end of the current turn (event loop iteration).
    recheck: BTreeSet<u64>,
    /// The deadlines of the probes that have no reply, by request number.
    probes: BTreeMap<u64, Instant>,
    /// The numbers of the held calls, under each of their keys.
    held: BTreeSet<(OrderKey, u64)>,
    last_number: u64,
}

impl InboundRequests {
    /// Returns the in-flight counters of inbound requests as (description, value), for leak detection.
    pub fn in_flight(&self) -> [(&'static str, usize); 2] {
        [
            ("accepted inbound requests", self.accepted.len()),
            (
                "queued inbound requests",
                self.waiting_calls.len() + self.recheck.len() + self.probes.len() + self.held.len(),
            ),
        ]
    }

    /// Records that a quorum has confirmed that this shard leads the slot of the request `number`.
    pub fn mark_confirmed(&mut self, number: u64) {
        if let Some(entry) = self.accepted.get_mut(&number) {
            entry.unconfirmed = false;
        }
        self.recheck(number);
    }

    /// Schedules another attempt to start the request `number`.
    pub fn recheck(&mut self, number: u64) {
        self.recheck.insert(number);
    }

    /// Removes and returns the lowest number from `first` on that is scheduled for another attempt.
    pub fn pop_recheck(&mut self, first: u64) -> Option<u64> {
        let number = *self.recheck.range(first..).next()?;
        self.recheck.take(&number)
    }

    /// Returns the request if it has not started yet.
    pub fn get_waiting(&self, number: u64) -> Option<&LeaderRequest> {
        self.accepted.get(&number)?.leader_request.as_deref()
    }

    /// Returns the request if it is ready to start. Returns `None` if it has already started, or still waits for a
    /// leadership confirmation, a probe or an earlier API call.
    pub fn get_startable(&self, number: u64) -> Option<&LeaderRequest> {
        let entry = self.accepted.get(&number).filter(|entry| !entry.unconfirmed)?;
        let leader_request = entry.leader_request.as_deref()?;
        (!entry.is_ordered || self.first_call(leader_request.slot) == Some(number)).then_some(leader_request)
    }

    /// Returns whether a request for `slot` has started and not finished. Considers only API calls if `is_call` is
    /// `true`, and only other requests if it is `false`.
    pub fn is_serving(&self, slot: SlotId, is_call: bool) -> bool {
        self.accepted.values().any(|entry| entry.serving == Some((slot, is_call)))
    }

    /// Makes [`Self::is_serving`] ignore this request, so that the drain before a leadership transfer does not wait for
    /// it.
    pub fn exclude_from_drain(&mut self, number: u64) {
        if let Some(entry) = self.accepted.get_mut(&number) {
            entry.serving = None;
        }
    }

    fn first_call(&self, slot: SlotId) -> Option<u64> {
        self.waiting_calls.range((slot, 0)..=(slot, u64::MAX)).next().map(|(_, number)| *number)
    }

    /// Marks the request as started and returns it, or returns `None` if it is unknown or has already started. If the
    /// request is an API call, adds the slot's next waiting call to `recheck`.
    pub fn start(&mut self, number: u64) -> Option<Box<LeaderRequest>> {
        let entry = self.accepted.get_mut(&number)?;
        let leader_request = entry.leader_request.take()?;
        entry.serving = Some((leader_request.slot, leader_request.request.is_call()));
        self.dequeue_call(leader_request.slot, number);
        Some(leader_request)
    }

    /// Removes the call `number` from the queue of `slot`, so that the next call can start even if this one has not.
    pub fn dequeue_call(&mut self, slot: SlotId, number: u64) {
        if self.waiting_calls.remove(&(slot, number)) {
            self.accepted.entry(number).and_modify(|entry| entry.is_ordered = false);
            self.recheck.extend(self.first_call(slot));
        }
    }

    fn first_held(&self, key: &OrderKey) -> Option<u64> {
        self.held.range((key.clone(), 0)..=(key.clone(), u64::MAX)).next().map(|(_, number)| *number)
    }

    /// Holds a new call if it needs a probe or must follow a held call. Otherwise adds it to the slot's queue.
    fn enqueue_call(&mut self, number: u64, from: ShardAddr, call: &LeaderRequest, needs_probe: bool) {
        let keys = order_keys(from, call);
        let is_held = needs_probe || keys.iter().flatten().any(|key| self.first_held(key).is_some());
        if is_held {
            self.held.extend(keys.into_iter().flatten().map(|key| (key, number)));
        } else {
            self.waiting_calls.insert((call.slot, number));
        }
    }

    /// Returns the slot and the keys of a request that has not started.
    fn slot_and_keys(&self, number: u64) -> Option<(SlotId, [Option<OrderKey>; 2])> {
        let call = self.get_waiting(number)?;
        Some((call.slot, order_keys(self.accepted.get(&number)?.from, call)))
    }

    /// Removes the call `number` from `held`, and returns the calls that are now first under its `keys`.
    fn remove_held(&mut self, number: u64, keys: [Option<OrderKey>; 2]) -> Vec<u64> {
        let mut next = Vec::new();
        for key in keys.into_iter().flatten() {
            if self.held.remove(&(key.clone(), number)) {
                next.extend(self.first_held(&key));
            }
        }
        next
    }

    /// Moves the `candidates` that need no longer be held to their slot's queue, and then the calls behind them.
    fn release(&mut self, mut candidates: Vec<u64>) {
        while let Some(number) = candidates.pop() {
            if !self.probes.contains_key(&number)
                && let Some((slot, keys)) = self.slot_and_keys(number)
                && keys.iter().flatten().all(|key| self.first_held(key) == Some(number))
            {
                candidates.extend(self.remove_held(number, keys));
                self.waiting_calls.insert((slot, number));
                self.recheck(number);
            }
        }
    }

    fn remove(&mut self, number: u64) -> Option<InboundRequest> {
        if let Some((_, keys)) = self.slot_and_keys(number) {
            let next = self.remove_held(number, keys);
            self.release(next);
        }
        // If the request is a waiting API call, this removes it from the queue so that the next call can start.
        self.start(number);
        self.probes.remove(&number);
        self.accepted.remove(&number)
    }

    /// Drops all requests from `process` without a response, because the link to that process went down.
    pub(super) fn on_link_down(&mut self, process: ShardAddr) {
        let lost = self.accepted.iter().filter(|(_, entry)| entry.from.is_same_process(process));
        for number in lost.map(|(number, _)| *number).collect::<Vec<_>>() {
            self.remove(number);
        }
    }
}

impl Router {
    /// Returns the accepted requests.
    pub const fn inbound_requests(&self) -> &InboundRequests {
        &self.inbound_requests
    }

    /// Returns the accepted requests, so that the shard can start them.
    pub const fn inbound_requests_mut(&mut self) -> &mut InboundRequests {
        &mut self.inbound_requests
    }

    /// Accepts a leader request and returns its local number. If `unconfirmed` is `true`, the request cannot start
    /// until `InboundRequests::mark_confirmed` is called.
    ///
    /// Responds with `Busy` and returns `None` if too many requests are in flight or the request has no reply address.
    pub fn accept_request(
        &mut self,
        from: ShardAddr,
        mut leader_request: Box<LeaderRequest>,
        unconfirmed: bool,
    ) -> Option<u64> {
        let inbound = &mut self.inbound_requests;
        let id = leader_request.id;
        let deadline = self.ctx.now.mono + limits::LEADER_REQUEST_TIMEOUT;
        let Some(reply_to) =
            leader_request.request.reply_to_mut().filter(|_| inbound.accepted.len() < limits::LEADER_REQUESTS_MAX)
        else {
            self.send_msg(
                from,
                ShardMsg::LeaderResponse(Box::new(LeaderResponse { id, result: Err(RejectReason::Busy) })),
            );
            return None;
        };
        inbound.last_number += 1;
        let number = inbound.last_number;
        *reply_to = ShardAddr::for_request(number);
        let needs_probe = leader_request.request.changed_list_owner().is_some() && !self.ctx.is_local(from);
        let is_ordered = leader_request.request.is_call();
        if is_ordered {
            inbound.enqueue_call(number, from, &leader_request, needs_probe);
        }
        let retry_policy = leader_request.request.retry_policy();
        inbound.accepted.insert(
            number,
            InboundRequest {
                from,
                id,
                deadline,
                retry_policy,
                leader_request: Some(leader_request),
                unconfirmed,
                is_ordered,
                serving: None,
            },
        );
        self.arm_requests_timer(deadline);
        if needs_probe {
            let probe_deadline = self.ctx.now.mono + limits::REQUEST_PROBE_TIMEOUT;
            self.inbound_requests.probes.insert(number, probe_deadline);
            self.arm_requests_timer(probe_deadline);
            self.notify(from, Notification::RequestProbe { id, number });
        }
        Some(number)
    }

    /// Lets the request `number` start if its requester `from` still waits for it, and rejects it otherwise.
    pub fn on_probe_reply(&mut self, from: ShardAddr, number: u64, is_awaited: bool) {
        let inbound = &mut self.inbound_requests;
        let is_requester = inbound.accepted.get(&number).is_some_and(|entry| entry.from == from);
        if !is_requester || inbound.probes.remove(&number).is_none() {
            return;
        }
        if is_awaited {
            inbound.release(alloc::vec![number]);
        } else {
            self.finish_request(number, Err(RejectReason::Busy));
        }
    }

    /// Sends `result` to the requester. Does nothing if the request was already completed or its link went down.
    pub fn finish_request(&mut self, number: u64, mut result: Result<ShardResponse, RejectReason>) {
        if let Some(InboundRequest { from, id, retry_policy, serving, .. }) = self.inbound_requests.remove(number) {
            if let Some((slot, _)) = serving.filter(|_| result.as_ref().is_ok_and(ShardResponse::is_corruption)) {
                self.unreadable_slots.insert(slot);
            }
            // If the response does not fit into the link's queue, send a rejection instead, which is small. `Busy`
            // tells the requester that the request had no effect. But the request may have run, so `Busy` is used only
            // if running it again is harmless.
            if !self.shard_links.has_capacity(from, &result)
                || serving.is_some_and(|(slot, _)| self.ctx.instruments.inject(Site::ResponseDropped, slot))
            {
                result =
                    Err(if retry_policy == RetryPolicy::AnyOrder { RejectReason::Busy } else { RejectReason::Unknown });
            }
            self.send_msg(from, ShardMsg::LeaderResponse(Box::new(LeaderResponse { id, result })));
        }
    }

    /// Rejects the requests whose deadline has passed.
    pub(super) fn expire_inbound_requests(&mut self) {
        while let Some((&number, &deadline)) = self.inbound_requests.probes.first_key_value() {
            if deadline > self.ctx.now.mono {
                self.arm_requests_timer(deadline);
                break;
            }
            self.finish_request(number, Err(RejectReason::Busy));
        }
        while let Some((number, entry)) = self.inbound_requests.accepted.first_key_value() {
            if entry.deadline > self.ctx.now.mono {
                return self.arm_requests_timer(entry.deadline);
            }
            // A request that has not started had no effect. A request that has started may have taken effect.
            let reason = if entry.leader_request.is_some() { RejectReason::Busy } else { RejectReason::Unknown };
            self.finish_request(*number, Err(reason));
        }
    }
}
