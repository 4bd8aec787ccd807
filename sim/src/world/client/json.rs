//! Support for devices that use JSON-RPC: request IDs, malformed requests, and the conversion of server replies into
//! the equivalent binary frames.

use crate::state_machine::SimStateMachine;
use crate::world::World;
use crate::world::net::InputMarker;
use bytes::{BufMut, Bytes};
use wukong_check::history::{ConnIx, Event as HistoryEvent};
use wukong_core::Transport;
use wukong_proto::jsonrpc::{Reply, ReplyBody, parse_reply};
use wukong_proto::mark_read::result_event;
use wukong_proto::{ConnAck, Frame, ReasonCode, SendAck, Text};

/// ID of every `connect` request, as JSON text.
pub const CONNECT_ID: Text = Text::from_static("\"connect\"");
/// ID of every `ping` request, as JSON text.
pub const PING_ID: Text = Text::from_static("\"ping\"");
/// ID of every `disconnect` request, as JSON text.
pub const DISCONNECT_ID: Text = Text::from_static("\"bye\"");
/// The start of the ID of a `markRead` request, which the ID of the equivalent EVENT follows.
pub const READ_ID_PREFIX: &str = "read ";

/// Requests that violate the protocol. The server responds to each with one error. Over TCP, it then closes the
/// connection. Over WebSocket, it closes the connection only for the last request in this array (wire-protocol 9.4).
const GARBAGE: [&str; 6] = [
    "{garbage}",
    "[]",
    "]",
    r#"{"method":"nope","id":7}"#,
    r#"{"method":"send","id":7,"params":{"payload":"***"}}"#,
    r#"{"method":"connect","id":7,"params":{}}"#,
];

/// Returns the request ID of a SEND as JSON text: `client_seq` as a number if it is even, and as a string if it is odd.
pub fn send_request_id(client_seq: u32) -> Text {
    Text::from(if client_seq.is_multiple_of(2) { client_seq.to_string() } else { format!("\"{client_seq}\"") })
}

impl<M: SimStateMachine> World<M> {
    pub(super) fn send_json_garbage(&mut self, device: u32, conn: ConnIx) {
        let bytes = *self.devices[device as usize].rng.pick(&GARBAGE);
        self.client_buffer(conn).put_slice(bytes.as_bytes());
        self.conns[conn as usize].expected_errors += 1;
        if self.transport(conn) == Transport::Tcp || bytes == GARBAGE[5] {
            self.add_marker(conn, InputMarker::End);
        }
        self.flush_to_server(conn);
    }

    /// Converts a JSON document from the server into the equivalent frame.
    ///
    /// Returns `None` for the expected error response to a `GARBAGE` request. Also returns `None` for an invalid or
    /// unexpected document, and records a protocol violation in that case.
    pub(crate) fn decode_json_reply(&mut self, conn: ConnIx, document: &Bytes) -> Option<Frame> {
        let Ok(Reply { id, body }) = parse_reply(document) else {
            self.record_event(HistoryEvent::ProtocolViolation {
                conn,
                reason: "a JSON document that is not a valid reply",
            });
            return None;
        };
        let numeric_id = id.trim_matches('"').parse().ok().filter(|n| send_request_id(*n) == id);
        let read_id = id.trim_matches('"').strip_prefix(READ_ID_PREFIX).map(Text::from);
        let read_result = |reason| read_id.clone().map(|id| Frame::Event(result_event(id, reason, &Text::EMPTY)));
        match (body, numeric_id) {
            (ReplyBody::Pong, _) if read_id.is_some() => read_result(ReasonCode::SUCCESS),
            (ReplyBody::Error { code, .. }, _) if read_id.is_some() => read_result(ReasonCode(code as u8)),
            (ReplyBody::ConnAck(ack), _) if id == CONNECT_ID => Some(Frame::ConnAck(ack)),
            (ReplyBody::Error { code, .. }, _) if id == CONNECT_ID => {
                let server_version = Some(self.conns[conn as usize].version.min(6));
                let reason = u8::try_from(code).map_or(ReasonCode::UNKNOWN, ReasonCode);
                Some(Frame::ConnAck(ConnAck { server_version, reason, ..ConnAck::default() }))
            }
            (ReplyBody::SendAck(ack), Some(client_seq)) => Some(Frame::SendAck(SendAck { client_seq, ..ack })),
            (ReplyBody::Pong, _) if id == PING_ID => Some(Frame::Pong),
            (ReplyBody::Recv(recv), _) => Some(Frame::Recv(recv)),
            (ReplyBody::SubAck(ack), _) if id == ack.sub_no => Some(Frame::SubAck(ack)),
            (ReplyBody::Event(event), _) => Some(Frame::Event(event)),
            (ReplyBody::Disconnect(disconnect), _) => Some(Frame::Disconnect(disconnect)),
            (ReplyBody::Error { code: 0, .. }, _) if self.conns[conn as usize].expected_errors > 0 => {
                self.conns[conn as usize].expected_errors -= 1;
                self.coverage.json_errors += 1;
                None
            }
            _ => {
                self.record_event(HistoryEvent::ProtocolViolation {
                    conn,
                    reason: "a JSON reply that matches no request",
                });
                None
            }
        }
    }
}
