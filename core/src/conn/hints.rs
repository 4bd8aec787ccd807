//! The opt-in of a connection to *hints*, and their delivery (wire-protocol 8.8).

use super::Conns;
use crate::ids::channel::{base_id, peer};
use crate::ids::{ChannelKey, ConnId, kind};
use crate::router::Router;
use crate::shard_msg::HintContent;
use wukong_proto::hints::HintTopic;
use wukong_proto::{Event, Text};

impl Conns {
    /// Handles an EVENT from a client. Any event other than an opt-in is ignored.
    ///
    /// An opt-in succeeds at every feature level, so that a client gets hints after an upgrade without a reconnect.
    pub(super) fn on_client_event(&mut self, ctx: &mut Router, id: ConnId, event: &Event, request_id: &Text) {
        if let Some(((topic, enabled), conn)) = HintTopic::parse_enable(event).zip(self.map.get_mut(&id)) {
            conn.hint_topics[topic as usize] = enabled;
            let ready = Event { timestamp: ctx.now.wall.0 as i64, ..topic.ready_event(enabled) };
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

    /// Writes a hint if the connection has opted in.
    ///
    /// A lagging connection gets the hint too. Hints are small, and the client could otherwise keep outdated content.
    pub(super) fn write_hint(&mut self, ctx: &mut Router, id: ConnId, channel: &ChannelKey, content: &HintContent) {
        let Some(conn) = self.map.get(&id).filter(|conn| conn.hint_topics[content.hint.topic() as usize]) else {
            return;
        };
        ctx.counters.conn.hints_sent += 1;
        // Each of two users knows their channel by the uid of the other one.
        let name =
            if kind::is_two_party(channel.kind) { peer(base_id(&channel.id), &conn.uid) } else { Some(&*channel.id) };
        if let Some(event) = name.map(|name| content.hint.to_event(name, channel.kind, content.timestamp_ms as i64)) {
            self.put_event(ctx, id, &event);
        }
    }
}
