//! Devices that speak JSON-RPC: the ids of their requests, what they break, and what they are told, as the frames it stands for.

use crate::machine::Machine;
use crate::world::World;
use crate::world::net::Mark;
use bytes::{BufMut, Bytes};
use wukong_check::history::{Event as Happened, LinkIx};
use wukong_core::Transport;
use wukong_proto::jsonrpc::{Reply, Said, reply};
use wukong_proto::{ConnAck, Frame, ReasonCode, SendAck, Text};

pub const CONNECT_ID: Text = Text::from_static("\"connect\"");
pub const PING_ID: Text = Text::from_static("\"ping\"");
pub const LEAVE_ID: Text = Text::from_static("\"bye\"");

/// Breaks of the protocol. Each is answered with one error; the last one closes, and over TCP all do (wire-protocol 9.4).
const GARBAGE: [&str; 6] = [
    "{garbage}",
    "[]",
    "]",
    r#"{"method":"nope","id":7}"#,
    r#"{"method":"send","id":7,"params":{"payload":"***"}}"#,
    r#"{"method":"connect","id":7,"params":{}}"#,
];

/// The id of a SEND: its client_seq, as a string or as a number.
pub fn number_id(client_seq: u32) -> Text {
    Text::from(if client_seq.is_multiple_of(2) { client_seq.to_string() } else { format!("\"{client_seq}\"") })
}

impl<M: Machine> World<M> {
    pub(super) fn json_garbage(&mut self, device: u32, link: LinkIx) {
        let bytes = *self.devices[device as usize].rng.pick(&GARBAGE);
        self.out(link).put_slice(bytes.as_bytes());
        self.links[link as usize].errors_due += 1;
        if self.transport(link) == Transport::Tcp || bytes == GARBAGE[5] {
            self.mark(link, Mark::End);
        }
        self.flush_up(link);
    }

    /// What a document of the server stands for.
    pub(crate) fn document(&mut self, link: LinkIx, document: &Bytes) -> Option<Frame> {
        let Ok(Reply { id, said }) = reply(document) else {
            self.happened(Happened::Illegal { link, what: "a document that no server sends" });
            return None;
        };
        let number = id.trim_matches('"').parse().ok().filter(|n| number_id(*n) == id);
        match (said, number) {
            (Said::Connected(ack), _) if id == CONNECT_ID => Some(Frame::ConnAck(ack)),
            (Said::Error { code, .. }, _) if id == CONNECT_ID => {
                let server_version = Some(self.links[link as usize].version.min(6));
                let reason = u8::try_from(code).map_or(ReasonCode::UNKNOWN, ReasonCode);
                Some(Frame::ConnAck(ConnAck { server_version, reason, ..ConnAck::default() }))
            }
            (Said::Sent(ack), Some(client_seq)) => Some(Frame::SendAck(SendAck { client_seq, ..ack })),
            (Said::Pong, _) if id == PING_ID => Some(Frame::Pong),
            (Said::Recv(recv), _) => Some(Frame::Recv(recv)),
            (Said::Event(event), _) => Some(Frame::Event(event)),
            (Said::Disconnect(disconnect), _) => Some(Frame::Disconnect(disconnect)),
            (Said::Error { code: 0, .. }, _) if self.links[link as usize].errors_due > 0 => {
                self.links[link as usize].errors_due -= 1;
                self.seen.json_errors += 1;
                None
            }
            _ => {
                self.happened(Happened::Illegal { link, what: "a document that answers nothing" });
                None
            }
        }
    }
}
