//! The opt-in of a connection to *hints*, and their delivery (wire-protocol 8.8).

use super::mark_read::offered_rate;
use super::wire::WireFormat;
use super::{Conns, crypto};
use crate::ids::channel::{base_id, peer};
use crate::ids::{ChannelKey, ConnId, kind};
use crate::router::Router;
use crate::shard_msg::HintContent;
use wukong_proto::hints::{HINT_MESSAGE_ID, HintTopic};
use wukong_proto::mark_read::READY_DATA;
use wukong_proto::{Event, Flags, Recv, Text};

impl Conns {
    /// Handles an EVENT from a client. Any event other than an opt-in is ignored.
    ///
    /// An opt-in succeeds at every feature level, so that a client gets hints after an upgrade without a reconnect.
    pub(super) fn on_client_event(&mut self, ctx: &mut Router, id: ConnId, event: &Event, request_id: &Text) {
        if let Some(((topic, enabled), conn)) = HintTopic::parse_enable(event).zip(self.map.get_mut(&id)) {
            conn.hint_topics[topic as usize] = Some(enabled);
            let mut ready = Event { timestamp: ctx.now.wall.0 as i64, ..topic.ready_event(enabled) };
            if enabled && topic == HintTopic::ReadReceipts && offered_rate(ctx).is_some() {
                ready.data = READY_DATA.into();
            }
            self.put_event(ctx, id, &ready);
        } else {
            ctx.counters.conn.frames_ignored += 1;
        }
        if !request_id.is_empty() {
            self.put_pong(ctx, id, request_id);
        }
        // Like a PING, the event never leaves this shard, so both have the same rate limit.
        self.on_ping(ctx, id);
    }

    /// Writes a hint as an EVENT if the connection has opted in, or else possibly as a command.
    ///
    /// A lagging connection gets the hint too. Hints are small, and the client could otherwise keep outdated content.
    pub(super) fn write_hint(&mut self, ctx: &mut Router, id: ConnId, channel: &ChannelKey, content: &HintContent) {
        let Some(conn) = self.map.get_mut(&id) else { return };
        let hint = &content.hint;
        let format = conn.wire_format();
        // Each of two users knows their channel by the uid of the other one.
        let name =
            if kind::is_two_party(channel.kind) { peer(base_id(&channel.id), &conn.uid) } else { Some(&*channel.id) };
        let Some(name) = name else { return };
        // The SDKs for JSON-RPC would show a command as a message.
        let knows_commands = matches!(format, WireFormat::Binary(_));
        match conn.hint_topics[hint.topic() as usize] {
            Some(true) if !hint.is_command_only() => {
                let event = hint.to_event(name, channel.kind, content.timestamp_ms as i64);
                self.put_event(ctx, id, &event);
            }
            None if ctx.config.hint_commands && knows_commands => {
                let Some(payload) = hint.to_command(name, channel.kind) else { return };
                let mut recv = Recv {
                    flags: Flags::NO_PERSIST.with(Flags::SYNC_ONCE),
                    channel_id: Text::from(name),
                    channel_type: channel.kind,
                    message_id: HINT_MESSAGE_ID,
                    timestamp: (content.timestamp_ms / 1000) as i32,
                    payload,
                    ..Recv::default()
                };
                if let Some(keys) = &conn.keys {
                    crypto::encrypt_recv(keys, &mut recv, &mut self.crypto_buffers);
                }
                // This exempts the client's RECVACK from its rate limit.
                conn.traffic.out_msgs += 1;
                self.put_recv(ctx, id, &recv, format);
            }
            _ => return,
        }
        ctx.counters.conn.hints_sent += 1;
    }
}
