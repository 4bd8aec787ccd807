//! Checks each RECV frame as it leaves the server. The frame must carry the correct message, with the fields that this
//! recipient should see. Except in JSON-RPC, it must be encrypted with the connection's keys (INV-20, INV-21).

use super::World;
use crate::state_machine::SimStateMachine;
use bytes::Bytes;
use wukong_check::history::payloads::tag;
use wukong_check::history::{BACKEND, ConnIx, Event as HistoryEvent, ViolationFlags};
use wukong_core::ids::channel::SYSTEM_UID;
use wukong_core::ids::channel_type;
use wukong_proto::{Recv, Setting};

impl<M: SimStateMachine> World<M> {
    pub(super) fn tap_recv(&mut self, conn: ConnIx, recv: &Recv) {
        if !self.options.oracles || self.try_check_retention_recv(conn, recv) {
            return;
        }
        let mut violations = ViolationFlags::default();
        let conn_state = &self.conns[conn as usize];
        let user = self.devices[conn_state.device as usize].user;
        if conn_state.keys.as_ref().is_some_and(|keys| !keys.has_valid_signature(recv)) {
            violations.0 |= ViolationFlags::SIGNATURE;
        }
        let plaintext = match &conn_state.keys {
            Some(keys) => keys.decrypt(&recv.payload).ok().map(Bytes::from),
            None => conn_state.json.then(|| recv.payload.clone()),
        };
        // The payload starts with a tag that holds the index of the intent (the history's record of the sent message).
        let intent = plaintext.as_deref().and_then(tag).filter(|i| (*i as usize) < self.history.intents.len());
        if !plaintext.as_ref().is_some_and(|plaintext| self.check_payload(recv.message_id, plaintext)) {
            violations.0 |= ViolationFlags::PAYLOAD;
        }
        let Some(intent) = intent else {
            self.record_event(HistoryEvent::ProtocolViolation {
                conn,
                reason: "a RECV with a payload that no client sent, or encrypted with the wrong keys",
            });
            return;
        };
        let i = &self.history.intents[intent as usize];
        let Some(channel) = i.channel else {
            self.record_event(HistoryEvent::ProtocolViolation {
                conn,
                reason: "a RECV of a message that should have been rejected",
            });
            return;
        };
        let c = &self.history.channels[channel as usize];
        let kind = c.key.kind;
        let from = i.from;
        let is_two_party = matches!(kind, channel_type::PERSON | channel_type::AGENT);
        let is_recipient =
            if i.audience.is_empty() { !is_two_party || c.users.contains(&user) } else { i.audience.contains(&user) };
        if !is_recipient {
            violations.0 |= ViolationFlags::NOT_FOR_USER;
        }
        if recv.channel_id != self.history.client_channel_id(channel, user) {
            violations.0 |= ViolationFlags::CHANNEL_ID;
        }
        let from_uid = &self.history.users[from as usize];
        if recv.from_uid != if *from_uid == *SYSTEM_UID { "" } else { from_uid } {
            violations.0 |= ViolationFlags::FROM_UID;
        }
        let version = self.conns[conn as usize].version;
        let msg_no_ok = if i.msg_no.is_empty() {
            i.device != BACKEND || is_generated_msg_no(&recv.client_msg_no)
        } else {
            recv.client_msg_no == i.msg_no
        };
        let expire_ok = version < 3 || recv.expire == i.expire;
        if !msg_no_ok || !expire_ok || recv.channel_type != kind || recv.setting.0 & Setting::NO_ENCRYPT.0 != 0 {
            violations.0 |= ViolationFlags::ROW_MISMATCH;
        }
        let flags = (recv.flags.no_persist(), recv.flags.sync_once());
        let expects_red_dot = i.flags.red_dot() && from != user;
        if recv.flags.red_dot() != expects_red_dot || flags != (i.flags.no_persist(), i.flags.sync_once()) {
            violations.0 |= ViolationFlags::FLAGS;
        }
        if i.flags.no_persist() {
            if recv.message_seq != 0 {
                violations.0 |= ViolationFlags::FLAGS;
            }
        } else if let Some(row) =
            self.check_message_durable(channel, recv.message_seq, recv.message_id, &mut violations)
        {
            if plaintext.as_ref() != Some(&row.payload) {
                violations.0 |= ViolationFlags::PAYLOAD;
            }
            if recv.timestamp != row.timestamp() {
                violations.0 |= ViolationFlags::TIMESTAMP;
            }
            if tag(&row.payload) != Some(intent) {
                violations.0 |= ViolationFlags::ROW_MISMATCH;
            }
        }
        self.record_event(HistoryEvent::RecvOut {
            conn,
            channel,
            seq: recv.message_seq,
            id: recv.message_id,
            intent,
            dup: recv.flags.dup(),
            violations,
        });
    }
}

/// Returns `true` if `msg_no` consists of 33 hex digits, like a `client_msg_no` that the server generates.
pub(super) fn is_generated_msg_no(msg_no: &str) -> bool {
    msg_no.len() == 33 && msg_no.bytes().all(|b| b.is_ascii_hexdigit())
}
