//! Handles and checks the responses to the calls of the register workload.

use super::{Action, FIRST_CALL_ID, Kind, PendingCall, Purpose};
use crate::state_machine::SimStateMachine;
use crate::world::quorums::CommittedMessage;
use crate::world::{Event, World};
use wukong_check::clock::{MS, SEC};
use wukong_core::api::{ApiRequest, ApiResponse};
use wukong_core::error::Refusal;
use wukong_core::ids::CallId;
use wukong_proto::ReasonCode;

const INVARIANT: &str = "STALE-READ";
/// Time after which a cluster without faults has elected its leaders and serves all calls, in nanoseconds.
const STARTUP_TIME: u64 = 4 * SEC;
/// Delay before a failed write is repeated, in nanoseconds.
const RETRY_DELAY: u64 = 300 * MS;

impl<M: SimStateMachine> World<M> {
    /// Handles the response if `call` belongs to the register workload, and returns `true` in that case.
    pub(in crate::world) fn try_take_register_response(&mut self, call: CallId, response: &ApiResponse) -> bool {
        if call.0 <= FIRST_CALL_ID {
            return false;
        }
        if let Some(pending) = self.registers.calls.remove(&call.0) {
            self.check_transfer_is_invisible(&pending, response);
            match pending.purpose {
                Purpose::Write(version) => self.on_write_response(&pending, version, response),
                Purpose::Read(confirmed, started_at) => {
                    self.check_read(&pending, confirmed, response);
                    self.check_read_was_confirmed(&pending, started_at, response);
                }
                Purpose::Replay(last_seq, started_at) if *response == ApiResponse::Done => {
                    self.coverage.hit("channel replayed");
                    let replay = &mut self.registers.entries[pending.index].deliveries.replay;
                    *replay = (last_seq, started_at).max(*replay);
                }
                Purpose::Replay(..) => {}
            }
        }
        true
    }

    /// Checks that no call fails in a run whose only faults are leadership transfers, once the cluster has started.
    fn check_transfer_is_invisible(&mut self, call: &PendingCall, response: &ApiResponse) {
        let has_failed = match response {
            ApiResponse::Refused(refusal) => matches!(refusal, Refusal::Busy | Refusal::Timeout),
            ApiResponse::Sent(sent) => sent.reason == ReasonCode::SYSTEM_ERROR,
            _ => false,
        };
        if has_failed && self.registers.has_only_transfers && self.now > STARTUP_TIME {
            let message = format!("{:?} at n{} returned {response:?} during a transfer", call.request, call.node);
            self.report_violation("AVAILABILITY", message);
        }
    }

    fn on_write_response(&mut self, call: &PendingCall, version: u64, response: &ApiResponse) {
        let PendingCall { index, node, ref request, .. } = *call;
        let is_acked = match response {
            ApiResponse::Deletion(next) if !next.is_done() => {
                return self.start_write(index, node, version, ApiRequest::Delete(next.clone()));
            }
            ApiResponse::Sent(sent) if sent.reason == ReasonCode::SUCCESS => {
                let register = &mut self.registers.entries[index].register;
                let message = CommittedMessage { seq: sent.seq, id: sent.message_id };
                register.last_message = (register.kind != Kind::Deletions).then_some(message);
                if *sent.client_msg_no != *sent.seq.to_string() {
                    let message = format!("{request:?} got seq {}: a message was lost or stored twice", sent.seq);
                    self.report_violation("INV-3", message);
                }
                true
            }
            ApiResponse::Readable(channels) => !channels.is_empty(),
            ApiResponse::Sent(_) | ApiResponse::Refused(_) => false,
            _ => true,
        };
        if !is_acked {
            self.on_write_failed(index, request);
            // An import is rejected if an earlier attempt has stored its message. Only a read can confirm that.
            self.read_register(index);
            return self.schedule(RETRY_DELAY, Event::RegisterAction { index, action: Action::Write });
        }
        let entry = &mut self.registers.entries[index];
        entry.register.confirmed = entry.register.confirmed.max(version);
        entry.writing_at = None;
        entry.is_retired = entry.has_lost_write;
        let kind = entry.register.kind;
        if entry.is_retired {
            self.add_register(kind, 0);
        } else if version <= kind.first_readable() {
            self.schedule(0, Event::RegisterAction { index, action: Action::Write });
        }
        self.read_register(index);
    }

    /// Ends a write that failed or whose process has exited. The write may still take effect.
    pub(super) fn on_write_failed(&mut self, index: usize, request: &ApiRequest) {
        let entry = &mut self.registers.entries[index];
        entry.writing_at = None;
        entry.has_lost_write |= !matches!(
            request,
            ApiRequest::Send(_) | ApiRequest::Import(_) | ApiRequest::Delete(_) | ApiRequest::ReadableChannels(_)
        );
    }

    /// Checks that a read fails if its node has had no round trip to another node since `started_at`. No quorum can
    /// have confirmed such a read. A SEND that tests a permission needs only a lease.
    fn check_read_was_confirmed(&mut self, call: &PendingCall, started_at: u64, response: &ApiResponse) {
        let PendingCall { index, node, ref request, .. } = *call;
        let register = &self.registers.entries[index].register;
        // The slot of the register's user serves some of the reads, and may have other voters than that of its channel.
        let slot = request.serving_slot(self.scenario.node.slots).unwrap_or(register.slot);
        if self.has_needed_peers(register.slot, started_at) && !self.has_needed_peers(slot, started_at) {
            self.coverage.hit("register read at a sole voter of another slot");
        }
        let needs_quorum = self.has_needed_peers(slot, started_at) && !matches!(request, ApiRequest::Send(_));
        if needs_quorum && self.had_no_round_trip(node, started_at) && register.value_of(request, response).is_some() {
            let message = format!("{request:?} at n{node} returned {response:?} without a round trip to another node");
            self.report_violation("UNCONFIRMED-READ", message);
        }
    }

    /// Checks the response to a read that started when version `confirmed` was known to be in effect.
    fn check_read(&mut self, call: &PendingCall, confirmed: u64, response: &ApiResponse) {
        let register = &mut self.registers.entries[call.index].register;
        let Some(value) = register.value_of(&call.request, response) else { return };
        let kind = register.kind;
        let started = register.started;
        match register.find_version(&call.request, value, confirmed..=started) {
            Some(version) if kind.has_monotonic_reads() => register.confirmed = register.confirmed.max(version),
            Some(_) => {}
            None => {
                let id = &register.channel.id;
                let PendingCall { node, request, .. } = call;
                let message = format!(
                    "{id} ({kind:?}) had version {confirmed} before a read at n{node}, and at most version {started} \
                     after it, but {request:?} returned {response:?}"
                );
                self.report_violation(INVARIANT, message);
            }
        }
        let name = Kind::ALL.into_iter().find(|(other, _)| *other == kind).map_or("", |(_, name)| name);
        self.coverage.count_variant("register", name);
    }
}
