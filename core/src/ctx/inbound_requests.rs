//! Questions that this shard has taken as the leader of their slots. Machines see a question with [`ShardAddr::for_request`] as the address
//! to answer, and know nothing of tickets: their answer finds its asker here.

use super::Ctx;
use crate::api::RetryPolicy;
use crate::ids::{ShardAddr, SlotId};
use crate::limits;
use crate::map::{BTreeMap, BTreeSet};
use crate::shard_msg::{LeaderRequest, LeaderResponse, RejectReason, RequestId, ShardMsg, ShardResponse};
use crate::time::Instant;
use alloc::boxed::Box;
use alloc::vec::Vec;

#[derive(Clone, Debug)]
struct InboundRequest {
    from: ShardAddr,
    id: RequestId,
    /// Its asker has given up by then.
    deadline: Instant,
    /// Until it is begun.
    leader_request: Option<Box<LeaderRequest>>,
    unconfirmed: bool,
    /// Once it is begun: its slot, and whether it is a call.
    serving: Option<(SlotId, bool)>,
    retry_policy: RetryPolicy,
}

/// See the module.
#[derive(Clone, Debug, Default)]
pub struct InboundRequests {
    accepted: BTreeMap<u64, InboundRequest>,
    /// Calls that are not begun: those of a slot begin in the order in which they came.
    waiting_calls: BTreeSet<(SlotId, u64)>,
    /// Questions that are looked at again at the end of the turn.
    pub recheck: BTreeSet<u64>,
    last_number: u64,
}

impl InboundRequests {
    pub fn in_flight(&self) -> [(&'static str, usize); 2] {
        [
            ("accepted inbound requests", self.accepted.len()),
            ("queued inbound requests", self.waiting_calls.len() + self.recheck.len()),
        ]
    }

    pub fn mark_confirmed(&mut self, number: u64) {
        if let Some(entry) = self.accepted.get_mut(&number) {
            entry.unconfirmed = false;
        }
    }

    /// The question, unless it is begun.
    pub fn get_waiting(&self, number: u64) -> Option<&LeaderRequest> {
        self.accepted.get(&number)?.leader_request.as_deref()
    }

    /// The same, if it waits neither for a confirmation nor for a call before it.
    pub fn get_startable(&self, number: u64) -> Option<&LeaderRequest> {
        let leader_request =
            self.accepted.get(&number).filter(|entry| !entry.unconfirmed)?.leader_request.as_deref()?;
        (!leader_request.request.is_call() || self.first_call(leader_request.slot) == Some(number))
            .then_some(leader_request)
    }

    /// Whether a call of the slot, or else another question, is begun and not answered.
    pub fn is_serving(&self, slot: SlotId, is_call: bool) -> bool {
        self.accepted.values().any(|entry| entry.serving == Some((slot, is_call)))
    }

    /// It does not count as such.
    pub fn exclude_from_drain(&mut self, number: u64) {
        if let Some(entry) = self.accepted.get_mut(&number) {
            entry.serving = None;
        }
    }

    fn first_call(&self, slot: SlotId) -> Option<u64> {
        self.waiting_calls.range((slot, 0)..=(slot, u64::MAX)).next().map(|(_, number)| *number)
    }

    /// It waits no longer, and makes way for the call behind it.
    pub fn start(&mut self, number: u64) -> Option<Box<LeaderRequest>> {
        let entry = self.accepted.get_mut(&number)?;
        let leader_request = entry.leader_request.take()?;
        entry.serving = Some((leader_request.slot, leader_request.request.is_call()));
        if self.waiting_calls.remove(&(leader_request.slot, number)) {
            self.recheck.extend(self.first_call(leader_request.slot));
        }
        Some(leader_request)
    }

    fn remove(&mut self, number: u64) -> Option<InboundRequest> {
        self.start(number);
        self.accepted.remove(&number)
    }

    pub(super) fn on_link_down(&mut self, process: ShardAddr) {
        let lost = self.accepted.iter().filter(|(_, entry)| entry.from.is_same_process(process));
        for number in lost.map(|(number, _)| *number).collect::<Vec<_>>() {
            self.remove(number);
        }
    }
}

impl Ctx {
    /// Takes a question and returns its number, or declines it.
    pub fn accept_request(
        &mut self,
        from: ShardAddr,
        mut leader_request: Box<LeaderRequest>,
        unconfirmed: bool,
    ) -> Option<u64> {
        let (inbound, id, deadline) =
            (&mut self.inbound_requests, leader_request.id, self.now.mono + limits::LEADER_REQUEST_TIMEOUT);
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
        if leader_request.request.is_call() {
            inbound.waiting_calls.insert((leader_request.slot, number));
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
                serving: None,
            },
        );
        self.arm_requests_timer(deadline);
        Some(number)
    }

    /// Tells the asker, unless it was told before or cannot be.
    pub fn finish_request(&mut self, number: u64, mut result: Result<ShardResponse, RejectReason>) {
        if let Some(InboundRequest { from, id, retry_policy, .. }) = self.inbound_requests.remove(number) {
            if !self.shard_links.has_capacity(from, &result) {
                result =
                    Err(if retry_policy == RetryPolicy::AnyOrder { RejectReason::Busy } else { RejectReason::Unknown });
            }
            self.send_msg(from, ShardMsg::LeaderResponse(Box::new(LeaderResponse { id, result })));
        }
    }

    pub(super) fn expire_inbound_requests(&mut self) {
        while let Some((number, entry)) = self.inbound_requests.accepted.first_key_value() {
            if entry.deadline > self.now.mono {
                return self.arm_requests_timer(entry.deadline);
            }
            let reason = if entry.leader_request.is_some() { RejectReason::Busy } else { RejectReason::Unknown };
            self.finish_request(*number, Err(reason));
        }
    }
}
