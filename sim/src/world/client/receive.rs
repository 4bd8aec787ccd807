//! Reactions of simulated clients to received frames, lost connections and finished API calls.

use super::DeviceState;
use crate::state_machine::SimStateMachine;
use crate::world::net::InputMarker;
use crate::world::{Event, Phase, World};
use wukong_check::clock::{MS, SEC};
use wukong_check::history::{ConnIx, IntentIx, SendDefect, UserIx};
use wukong_core::api::SetToken;
use wukong_core::error::Refusal;
use wukong_core::ids::CallId;
use wukong_core::ids::channel::person_key;
use wukong_proto::hints::HINT_MESSAGE_ID;
use wukong_proto::jsonrpc::put_recv_ack;
use wukong_proto::{ConnAck, Frame, ReasonCode, Recv, RecvAck, SendAck, Text, encode_recv_ack};

impl<M: SimStateMachine> World<M> {
    pub(crate) fn on_client_frames(&mut self, conn: ConnIx, frames: Vec<Frame>) {
        let device = self.conns[conn as usize].device;
        for frame in frames {
            if let Some(session) = &mut self.conns[conn as usize].session
                && let Err(error) = session.on_frame(frame.clone())
            {
                self.report_violation("CLIENT", format!("{}: {error}", self.history.show_conn(conn)));
            }
            match frame {
                Frame::ConnAck(ack) => self.on_connack(device, conn, &ack),
                Frame::SendAck(ack) => self.on_send_ack(device, &ack),
                Frame::Recv(recv) if recv.message_id != HINT_MESSAGE_ID => self.on_recv(device, conn, &recv),
                Frame::Disconnect(d) if d.reason == ReasonCode::CONNECT_KICK => {
                    // A kicked client does not reconnect automatically, but its user may log in again.
                    let d = &mut self.devices[device as usize];
                    let relogin = d.population.is_some_and(|p| self.scenario.populations[p].relogin);
                    d.wants_connection &= relogin && self.phase == Phase::Active;
                    self.coverage.kicked += 1;
                }
                _ => {}
            }
        }
        if self.conns[conn as usize].client_open {
            self.flush_to_server(conn);
        }
    }

    fn on_connack(&mut self, device: u32, conn: ConnIx, ack: &ConnAck) {
        let d = &mut self.devices[device as usize];
        if d.state != DeviceState::Connecting(conn) || ack.reason != ReasonCode::SUCCESS {
            return;
        }
        d.state = DeviceState::Active(conn);
        d.connect_failures = 0;
        // The JavaScript SDK resends all unacknowledged messages sorted by `client_seq` as a string, for example in the
        // order 10, 11, 8, 9.
        let mut resends: Vec<_> = d.pending.values().copied().collect();
        if d.is_scripted {
            // Two runs of a scripted scenario must produce the same channel logs. Use numeric order, so that the logs
            // do not depend on which messages were unacknowledged.
            resends.sort_by_key(|intent| self.history.intents[*intent as usize].client_seq);
        }
        let ping_delay = d.rng.below(60 * SEC);
        for intent in resends {
            self.send(device, conn, intent, false);
            self.coverage.resends += 1;
        }
        self.schedule(ping_delay, Event::Ping { device, conn });
    }

    fn on_send_ack(&mut self, device: u32, ack: &SendAck) {
        let d = &mut self.devices[device as usize];
        let Some(intent) = d.pending.remove(&ack.client_seq.to_string()) else { return };
        let transient = matches!(ack.reason, ReasonCode::SYSTEM_ERROR | ReasonCode::RATE_LIMIT);
        let i = &self.history.intents[intent as usize];
        let is_retryable = !i.msg_no.is_empty() && matches!(i.defect, SendDefect::None);
        if transient && is_retryable && (self.phase > Phase::Active || d.rng.chance(700)) {
            d.pending_resends += 1;
            // The backoff grows with the number of pending messages.
            let delay = d.rng.between(SEC, 4 * SEC) * (1 + d.pending.len() as u64 / 32).min(12);
            self.schedule(delay, Event::Resend { device, intent });
        }
    }

    /// Retries a message as a new SEND with a new `client_seq` and the same `client_msg_no`.
    pub(crate) fn resend(&mut self, device: u32, intent: IntentIx) {
        let d = &mut self.devices[device as usize];
        d.pending_resends -= 1;
        d.sent_intents.push(intent);
        let seq = d.sent_intents.len() as u32;
        d.pending.insert(seq.to_string(), intent);
        let state = d.state;
        self.history.intents[intent as usize].client_seq = seq;
        self.coverage.retried_after_error += 1;
        if let DeviceState::Active(conn) = state {
            self.send(device, conn, intent, false);
            self.flush_to_server(conn);
        }
    }

    fn on_recv(&mut self, device: u32, conn: ConnIx, recv: &Recv) {
        let recovering = self.phase > Phase::Active;
        let d = &mut self.devices[device as usize];
        if d.is_scripted {
            d.received_msg_nos.insert(recv.client_msg_no.clone());
        }
        if recovering || d.rng.chance(d.ack_share) {
            self.send_recv_ack(device, conn, recv.message_id, recv.message_seq);
        } else if d.unacked.len() < 200 {
            // Withhold the RECVACK. If 200 are withheld already, this RECV is not acknowledged at all.
            d.unacked.push((recv.message_id, recv.message_seq));
        }
    }

    fn send_recv_ack(&mut self, device: u32, conn: ConnIx, message_id: i64, message_seq: u64) {
        let d = &self.devices[device as usize];
        let json = d.json;
        let version = d.version.min(6);
        let ack = RecvAck { message_id, message_seq, ..RecvAck::default() };
        let out = self.client_buffer(conn);
        if json {
            put_recv_ack(&ack, out);
        } else if encode_recv_ack(&ack, version, out).is_err() {
            return;
        }
        self.add_marker(conn, InputMarker::RecvAck(message_id));
    }

    /// Occasionally sends all RECVACKs that the device has withheld.
    pub(crate) fn maybe_send_late_acks(&mut self, device: u32, conn: ConnIx) {
        let d = &mut self.devices[device as usize];
        if d.unacked.is_empty() || !d.rng.chance(100) {
            return;
        }
        for (id, seq) in std::mem::take(&mut d.unacked) {
            self.send_recv_ack(device, conn, id, seq);
        }
    }

    /// Handles the end of a connection on the client side, and schedules a reconnect.
    pub(crate) fn on_client_disconnected(&mut self, conn: ConnIx) {
        self.mark_conn_requests_lost(conn);
        let device = self.conns[conn as usize].device;
        let d = &mut self.devices[device as usize];
        if d.state == DeviceState::Active(conn) || d.state == DeviceState::Connecting(conn) {
            d.state = DeviceState::Disconnected;
            d.unacked.clear();
            self.schedule_reconnect(device);
        }
    }

    /// Handles an API call that has completed or was lost. A failed `SetToken` call is retried if its token is still
    /// the one that the devices use.
    pub(crate) fn on_call_ended(&mut self, call: CallId) {
        use wukong_core::api::{ApiRequest, ApiResponse};
        self.on_commands_response(call.0 as usize);
        self.on_operator_response(call.0 as usize);
        self.read_back(call.0 as usize);
        let c = &self.history.calls[call.0 as usize];
        if let (ApiRequest::SetToken(SetToken { uid, token, device_flag, .. }), Some(ApiResponse::Refused(_)) | None) =
            (&c.request, &c.response)
        {
            let uid: Text = uid.clone();
            let token: Text = token.clone();
            let flag: u8 = *device_flag;
            // In a cluster, a ban that was sent through another node can be applied after the call that was meant to
            // lift it. Lift the ban again, or the user could never log in.
            let banned = matches!(c.response, Some(ApiResponse::Refused(Refusal::Reason(ReasonCode::BAN))));
            if banned && self.history.is_cluster() && self.phase == Phase::Recovering {
                self.lift_ban(person_key(&uid));
            }
            let user = self.history.intern_user(&uid);
            let is_current = self.devices.iter().any(|d| d.user == user && d.flag == flag && d.token == token);
            if is_current {
                self.schedule_set_token(user, flag, token);
            }
        }
    }

    /// Schedules a `SetToken` call in 500 ms.
    pub(crate) fn schedule_set_token(&mut self, user: UserIx, flag: u8, token: Text) {
        let index = self.pending_tokens.len() as u32;
        self.pending_tokens.push((user, flag, token));
        self.schedule(500 * MS, Event::SetToken { index });
    }

    pub(crate) fn set_pending_token(&mut self, index: u32) {
        let (user, flag, token) = self.pending_tokens[index as usize].clone();
        self.set_token(user, flag, token, 0);
    }
}
