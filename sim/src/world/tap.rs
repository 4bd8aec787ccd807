//! The tap observes everything that the server sends to clients and backends. It decodes and records each frame and API
//! response at the moment it leaves the shard. If a frame or response refers to a stored message, the tap checks that
//! message against the current contents of the disks.
//!
//! An *intent* is the history's record of one message that a client or backend wants to send.

use super::World;
use crate::state_machine::SimStateMachine;
use bytes::Bytes;
use wukong_check::history::{ConnIx, Event as HistoryEvent, SendDefect, ViolationFlags};
use wukong_check::scenario::fault::Trigger;
use wukong_core::api::ApiResponse;
use wukong_core::ids::{CallId, ConnId, channel_type};
use wukong_core::output::Frames;
use wukong_proto::{ConnAck, Frame, ReasonCode, SendAck, decode_one};

impl<M: SimStateMachine> World<M> {
    /// Handles `Output::Write`: decodes and checks each frame, then sends the frames to the client.
    pub(super) fn on_write_output(&mut self, conn_id: ConnId, frames: &Frames) {
        let conn = conn_id.0 as ConnIx;
        let Some(c) = self.conns.get(conn as usize) else {
            self.report_violation("CONN", format!("Write for unknown connection {conn_id}"));
            return;
        };
        let n = c.node;
        let incarnation = self.incarnation(c.node);
        let closing = c.closing;
        if closing {
            self.record_event(HistoryEvent::ProtocolViolation { conn, reason: "a Write after Close" });
        }
        let mut decoded = Vec::with_capacity(frames.len());
        let mut bytes = 0;
        for chunk in frames {
            // If the process crashes between two frames, the remaining frames are never sent.
            if !self.is_alive(n, incarnation) {
                self.coverage.hit("crash between frames");
                break;
            }
            bytes += chunk.len() as u32;
            self.visible_trace.add_u64(u64::from(conn));
            if self.conns[conn as usize].json {
                if let Some(frame) = self.decode_json_reply(conn, chunk) {
                    self.tap_frame(conn, &frame);
                    decoded.push(frame);
                }
                continue;
            }
            let mut rest: Bytes = chunk.clone();
            while !rest.is_empty() && self.is_alive(n, incarnation) {
                match decode_one(&rest, self.conns[conn as usize].version) {
                    Ok(Some((frame, len))) => {
                        let _ = rest.split_to(len);
                        self.tap_frame(conn, &frame);
                        decoded.push(frame);
                    }
                    Ok(None) => {
                        self.record_event(HistoryEvent::ProtocolViolation { conn, reason: "an incomplete frame" });
                        break;
                    }
                    Err(_) => {
                        self.record_event(HistoryEvent::ProtocolViolation {
                            conn,
                            reason: "a frame that cannot be decoded",
                        });
                        break;
                    }
                }
            }
        }
        self.transmit_frames(conn, frames, decoded, bytes);
    }

    fn tap_frame(&mut self, conn: ConnIx, frame: &Frame) {
        self.hash_visible_frame(frame);
        if !self.conns[conn as usize].logged_in && !matches!(frame, Frame::ConnAck(_) | Frame::Disconnect(_)) {
            self.record_event(HistoryEvent::ProtocolViolation { conn, reason: "a frame before CONNACK" });
        }
        if self.is_hostile(conn) {
            return self.tap_hostile_frame(conn, frame);
        }
        if self.try_take_chat_frame(conn, frame) {
            return;
        }
        match frame {
            Frame::ConnAck(ack) if self.conns[conn as usize].expected_refusal.is_some() => {
                self.check_refusal(conn, ack)
            }
            Frame::ConnAck(ack) => self.tap_connack(conn, ack),
            Frame::SendAck(ack) => {
                self.tap_send_ack(conn, ack);
                self.count_down_crash_on(self.conns[conn as usize].node, Trigger::Acks);
            }
            Frame::Recv(recv) => {
                self.tap_recv(conn, recv);
                let n = self.conns[conn as usize].node;
                let is_group = recv.channel_type == channel_type::GROUP;
                self.count_down_hang(n, is_group);
                self.count_down_crash_on(n, Trigger::Recvs);
                if is_group {
                    self.count_down_crash_on(n, Trigger::GroupRecvs);
                }
            }
            Frame::Event(event) => self.tap_event(conn, event),
            Frame::Pong => self.record_event(HistoryEvent::PongOut { conn }),
            Frame::Disconnect(d) => {
                self.coverage.disconnects += 1;
                self.record_event(HistoryEvent::Disconnect { conn, reason: d.reason.0 });
            }
            _ => self.record_event(HistoryEvent::ProtocolViolation {
                conn,
                reason: "a frame type that only clients may send",
            }),
        }
    }

    fn tap_event(&mut self, conn: ConnIx, event: &wukong_proto::Event) {
        let c = &self.conns[conn as usize];
        if !c.json && c.version < 5 {
            self.record_event(HistoryEvent::ProtocolViolation {
                conn,
                reason: "an EVENT for a protocol version that does not support it",
            });
        }
        if !wukong_proto::events::is_json(&event.data) {
            self.record_event(HistoryEvent::ProtocolViolation { conn, reason: "an EVENT whose data is not JSON" });
        }
        // The ID of an event is `e` followed by the index of the API call that first sent it.
        match event.id.strip_prefix('e').and_then(|call| call.parse().ok()) {
            Some(call) => self.record_event(HistoryEvent::EventOut { conn, call }),
            None => {
                self.record_event(HistoryEvent::ProtocolViolation { conn, reason: "an EVENT that no backend sent" })
            }
        }
    }

    /// Adds `frame` to the hash of client-visible behavior. Omits timestamps, message IDs and keys, so that equal
    /// behavior gives equal hashes.
    fn hash_visible_frame(&mut self, frame: &Frame) {
        let trace = &mut self.visible_trace;
        trace.add_u64(frame.kind() as u64);
        match frame {
            Frame::ConnAck(a) => trace.add_u64(u64::from(a.reason.0)),
            Frame::SendAck(a) => {
                trace.add_u64(u64::from(a.client_seq));
                trace.add_u64(a.message_seq);
                trace.add_u64(u64::from(a.reason.0));
            }
            Frame::Recv(r) => {
                trace.add_u64(r.message_seq);
                trace.add_bytes(r.client_msg_no.as_bytes());
                trace.add_bytes(r.channel_id.as_bytes());
                trace.add_u64(u64::from(r.flags.0));
            }
            _ => {}
        }
    }

    fn tap_connack(&mut self, conn: ConnIx, ack: &ConnAck) {
        let c = &self.conns[conn as usize];
        let is_duplicate = c.logged_in;
        let device = &self.devices[c.device as usize];
        if is_duplicate {
            self.record_event(HistoryEvent::ProtocolViolation { conn, reason: "a second CONNACK" });
            return;
        }
        let user = device.user;
        let json = device.json;
        // CONNACK has a version byte only for JSON-RPC and from protocol version 4 on. The server's highest version is
        // 6.
        let version_ok = ack.server_version == (json || device.version >= 4).then_some(device.version.min(6));
        let key_pair_index = device.key_pair_index;
        if !version_ok {
            self.record_event(HistoryEvent::ProtocolViolation {
                conn,
                reason: "a CONNACK with the wrong version byte",
            });
        }
        if ack.reason == ReasonCode::SUCCESS {
            let keys = self.key_pairs[key_pair_index].derive_keys(&ack.server_key, &ack.salt).ok();
            // JSON-RPC is never encrypted.
            if keys.is_none() != json {
                self.record_event(HistoryEvent::ProtocolViolation {
                    conn,
                    reason: "a CONNACK without usable keys, or with keys for JSON-RPC",
                });
            }
            // A visitor (a user whose uid ends with `___vstr`) may be allowed to log in without a stored token.
            let is_visitor = wukong_check::history::model::verdict::is_visitor(&self.history.users[user as usize]);
            if self.conns[conn as usize].wrong_token && !is_visitor {
                self.record_event(HistoryEvent::ProtocolViolation {
                    conn,
                    reason: "a CONNACK for a token that was never stored",
                });
            }
            let c = &mut self.conns[conn as usize];
            c.logged_in = true;
            c.keys = keys;
            // The ciphertext of an empty payload serves as a fingerprint of the keys.
            if let Some(keys) = &c.keys
                && !self.coverage.sessions.insert(keys.encrypt(b""))
            {
                self.record_event(HistoryEvent::ProtocolViolation {
                    conn,
                    reason: "a CONNACK that reuses the keys of another connection",
                });
            }
        }
        *self.coverage.connacks.entry(ack.reason.0).or_default() += 1;
        self.record_event(HistoryEvent::Connack { conn, reason: ack.reason.0 });
    }

    fn tap_send_ack(&mut self, conn: ConnIx, ack: &SendAck) {
        if !self.options.oracles {
            return;
        }
        let mut violations = ViolationFlags::default();
        let c = &self.conns[conn as usize];
        let device = &self.devices[c.device as usize];
        let version = device.version.min(6);
        let intent = (ack.client_seq as usize).checked_sub(1).and_then(|i| device.sent_intents.get(i)).copied();
        let Some(intent) = intent else {
            self.record_event(HistoryEvent::ProtocolViolation {
                conn,
                reason: "a SENDACK for a client_seq that was never sent",
            });
            return;
        };
        let i = &self.history.intents[intent as usize];
        if version >= 6 && !device.json && ack.client_msg_no != i.msg_no {
            violations.0 |= ViolationFlags::UNSOLICITED;
        }
        if ack.reason == ReasonCode::SUCCESS {
            let channel = i.channel;
            let msg_no = i.msg_no.clone();
            let defect = i.defect;
            let from = i.from as usize;
            match channel {
                // A non-persistent message has no row to check.
                Some(_) if i.flags.no_persist() && matches!(defect, SendDefect::None) => {}
                Some(channel) if !matches!(defect, SendDefect::Signature | SendDefect::Size) => {
                    let record = self.check_message_durable(channel, ack.message_seq, ack.message_id, &mut violations);
                    if record.is_some_and(|r| r.client_msg_no != msg_no || r.from_uid != self.history.users[from]) {
                        violations.0 |= ViolationFlags::ROW_MISMATCH;
                    }
                    // When the first message of a person channel is acknowledged, the memberships of its users must be
                    // durable.
                    if ack.message_seq == 1 && !self.has_durable_memberships(channel) {
                        violations.0 |= ViolationFlags::NO_MEMBERSHIP;
                    }
                    self.record_acked(channel, ack.message_seq);
                }
                // A SEND without a valid channel, with a wrong signature or with an invalid size must not succeed.
                _ => violations.0 |= ViolationFlags::UNSOLICITED,
            }
        }
        let id = ack.message_id;
        let seq = ack.message_seq;
        let reason = ack.reason.0;
        *self.coverage.reasons.entry(reason).or_default() += 1;
        self.record_event(HistoryEvent::AckOut { conn, intent, id, seq, reason, violations });
    }

    /// Checks the response to an API call and records it in the history.
    pub fn on_api_response(&mut self, call: CallId, response: ApiResponse) {
        self.log_event(format_args!("call {call} returns {response:?}"));
        self.trace_response(call, &response);
        if !self.pending_writes.remove(&call.0) {
            self.check_corruption_avoided(&response);
        }
        if self.try_take_request_response(call, &response)
            || self.try_take_jwt_response(call, &response)
            || self.try_take_change_response(call, &response)
            || self.try_take_register_response(call, &response)
            || self.try_take_retention_response(call, &response)
        {
            return;
        }
        let now = self.now;
        let Some(c) = self.history.calls.get(call.0 as usize) else {
            self.report_violation("CALL", format!("response to unknown call {call}"));
            return;
        };
        if c.ended.is_some() {
            self.report_violation("CALL", format!("second response to call {call}"));
            return;
        }
        let channel = c.acked_seqs.first().map(|(channel, _)| *channel);
        let durable = match (&response, channel.filter(|_| self.options.oracles)) {
            (ApiResponse::Messages(page), Some(channel)) => {
                page.messages.iter().all(|m| self.is_durable(channel, m.seq, m.message_id))
            }
            _ => true,
        };
        self.tap_send_result(call, &response);
        let c = &mut self.history.calls[call.0 as usize];
        c.durable = durable;
        c.ended = Some(now);
        c.response = Some(response);
        self.on_call_ended(call);
    }

    /// If `response` acknowledges a sent message with a seq, checks that the message is durable.
    fn tap_send_result(&mut self, call: CallId, response: &ApiResponse) {
        let (ApiResponse::Sent(result), Some(intent)) = (response, self.history.calls[call.0 as usize].intent) else {
            return;
        };
        if !self.options.oracles {
            return;
        }
        *self.coverage.reasons.entry(result.reason.0).or_default() += 1;
        let i = &self.history.intents[intent as usize];
        let Some(channel) = i.channel.filter(|_| result.reason == ReasonCode::SUCCESS && result.seq > 0) else {
            return;
        };
        let mut violations = ViolationFlags::default();
        let msg_no_ok = i.msg_no.is_empty() || i.msg_no == result.client_msg_no;
        let record = self.check_message_durable(channel, result.seq, result.message_id, &mut violations);
        if !msg_no_ok || record.is_some_and(|r| r.client_msg_no != result.client_msg_no) {
            violations.0 |= ViolationFlags::ROW_MISMATCH;
        }
        if result.seq == 1 && !self.has_durable_memberships(channel) {
            violations.0 |= ViolationFlags::NO_MEMBERSHIP;
        }
        self.record_acked(channel, result.seq);
        self.history.calls[call.0 as usize].violations = violations;
    }

    /// Marks the in-flight calls of node `n` as lost after its process has ended. Searches only the 5,000 most recent
    /// calls. Lost `SetToken` calls are retried, because the devices already use the new token.
    pub(super) fn mark_calls_lost(&mut self, n: usize) {
        let mut lost = Vec::new();
        for (i, c) in self.history.calls.iter_mut().enumerate().rev().take(5_000) {
            if c.node == n && c.ended.is_none() && !c.lost {
                c.lost = true;
                lost.push(CallId(i as u64));
            }
        }
        lost.into_iter().for_each(|call| self.on_call_ended(call));
    }
}
