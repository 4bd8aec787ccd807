//! Clients that send no valid CONNECT, or frames without an effect, and the checks of the server's reaction
//! (`UNUSUAL-INPUT`).

use crate::state_machine::SimStateMachine;
use crate::world::World;
use bytes::{BufMut, BytesMut};
use wukong_check::history::ConnIx;
use wukong_core::CloseReason;
use wukong_core::limits::{DEVICE_ID_MAX, TOKEN_MAX, UNAUTHENTICATED_BYTES_MAX};
use wukong_proto::{ConnAck, Connect, Flags, MAX_VERSION, ReasonCode, RecvAck, Text};
use wukong_proto::{encode_connect, encode_pong, encode_recv_ack};

/// The required reaction to an invalid handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The server closes the connection without a CONNACK.
    Close,
    /// The server sends a CONNACK with this reason.
    ConnAck(ReasonCode),
}

/// First bytes that are no CONNECT of the binary protocol (wire-protocol 8.1).
const BINARY_STARTS: [&[u8]; 4] = [
    b"GET / HTTP/1.1\r\n\r\n",
    // PING.
    &[0x70],
    // A CONNECT that ends after its version.
    &[0x10, 0x01, 0x05],
    // The start of a TLS handshake.
    &[0x16, 0x03, 0x01, 0x00, 0x00],
];

/// Length of the whitespace before an ignored document. It counts against the rate limit of an untrusted user.
const PADDING_BYTES: usize = 2_000;

/// A response, and the acknowledgment of an unknown message. They are no requests, so the server responds to neither.
const JSON_NOTICES: [&str; 2] = [r#"{"id":7,"result":{}}"#, r#"{"method":"recvack","params":{"messageId":"1"}}"#];

/// Makes a valid CONNECT invalid.
type Defect = fn(&mut Connect);

/// The defects of a CONNECT, each with the required reaction.
const DEFECTS: [(Refusal, Defect); 8] = [
    (Refusal::ConnAck(ReasonCode::AUTH_FAIL), |connect| connect.uid = Text::from("a____cmd")),
    (Refusal::ConnAck(ReasonCode::AUTH_FAIL), |connect| connect.uid = Text::from("a@b")),
    (Refusal::ConnAck(ReasonCode::AUTH_FAIL), |connect| connect.token = text(TOKEN_MAX + 1)),
    (Refusal::ConnAck(ReasonCode::AUTH_FAIL), |connect| connect.device_id = text(DEVICE_ID_MAX + 1)),
    (Refusal::ConnAck(ReasonCode::AUTH_FAIL), |connect| connect.client_key = text(7)),
    (Refusal::ConnAck(ReasonCode::AUTH_FAIL), |connect| connect.client_key = text(64)),
    (Refusal::ConnAck(ReasonCode::CLIENT_KEY_IS_EMPTY), |connect| connect.client_key = Text::default()),
    (Refusal::Close, |connect| connect.token = text(UNAUTHENTICATED_BYTES_MAX)),
];

fn text(length: usize) -> Text {
    Text::from("x".repeat(length))
}

impl<M: SimStateMachine> World<M> {
    /// Sends an invalid handshake on the new connection `conn`.
    pub(super) fn send_invalid_handshake(&mut self, device: u32, conn: ConnIx) {
        let client_key = self.key_pair(device).public().clone();
        let d = &mut self.devices[device as usize];
        let mut bytes = BytesMut::new();
        let mut refusal = Refusal::Close;
        if d.json {
            bytes.put_slice(d.rng.pick(&JSON_NOTICES).as_bytes());
        } else if d.rng.chance(350) {
            bytes.put_slice(BINARY_STARTS[d.rng.index(BINARY_STARTS.len())]);
        } else {
            let uid = self.history.users[d.user as usize].clone();
            let mut connect = Connect { version: d.version, uid, client_key, ..Connect::default() };
            let (reaction, defect) = *d.rng.pick(&DEFECTS);
            defect(&mut connect);
            encode_connect(&connect, &mut bytes).expect("each field fits into a frame");
            refusal = reaction;
        }
        self.conns[conn as usize].expected_refusal = Some(refusal);
        self.client_buffer(conn).put_slice(&bytes);
        self.flush_to_server(conn);
    }

    /// Checks the CONNACK for an invalid handshake.
    pub(crate) fn check_refusal(&mut self, conn: ConnIx, ack: &ConnAck) {
        self.check_reaction(conn, Refusal::ConnAck(ack.reason));
    }

    /// Sends a frame that the server must ignore.
    pub(super) fn send_ignored_frame(&mut self, device: u32, conn: ConnIx) {
        let c = &self.conns[conn as usize];
        let version = c.version.min(MAX_VERSION);
        let is_json = c.json;
        let choice = self.devices[device as usize].rng.index(2);
        let out = self.client_buffer(conn);
        match (is_json, choice) {
            (true, _) => out.put_slice(format!("{}{}", " ".repeat(PADDING_BYTES), JSON_NOTICES[choice]).as_bytes()),
            (false, 0) => encode_pong(out),
            (false, _) => {
                let ack = RecvAck { flags: Flags::NO_PERSIST, message_id: 1, ..RecvAck::default() };
                encode_recv_ack(&ack, version, out).expect("a RECVACK has no variable part");
            }
        }
        self.coverage.hit("ignored frame sent");
        self.flush_to_server(conn);
    }

    /// Checks that the server reacts to an invalid handshake, and reports no violation of a client without one. Other
    /// reasons, such as a shutdown, may come first.
    pub(crate) fn check_close_reason(&mut self, conn: ConnIx, reason: CloseReason) {
        let c = &self.conns[conn as usize];
        let problem = match (reason, c.expected_refusal) {
            (CloseReason::Violation, Some(_)) => return self.check_reaction(conn, Refusal::Close),
            (CloseReason::Violation, None) if c.logged_in && !c.has_sent_end => "has not violated the protocol",
            (CloseReason::FirstFrameTimeout, Some(_)) if c.server_read == c.client_written => {
                "got no reaction to its handshake"
            }
            _ => return,
        };
        let message = format!("{} is closed with {reason:?}, but {problem}", self.history.show_conn(conn));
        self.report_violation("UNUSUAL-INPUT", message);
    }

    fn check_reaction(&mut self, conn: ConnIx, reaction: Refusal) {
        self.coverage.hit("invalid handshake refused");
        let expected = self.conns[conn as usize].expected_refusal;
        if expected != Some(reaction) {
            let message = format!("{} got {reaction:?} instead of {expected:?}", self.history.show_conn(conn));
            self.report_violation("UNUSUAL-INPUT", message);
        }
    }
}
