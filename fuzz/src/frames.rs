//! Generates client frames in the binary protocol or JSON-RPC for the `shard` fuzz target. It can also corrupt a frame.

use crate::calls::{channel_type, payload};
use crate::input::FuzzInput;
use bytes::{Bytes, BytesMut};
use wukong_proto::hints::HintTopic;
use wukong_proto::{
    Connect, Disconnect, Flags, Frame, MAX_VERSION, RecvAck, Send, Setting, Sub, Text, encode, jsonrpc,
};

/// A valid X25519 public key, in base64.
const CLIENT_KEY: &str = "CQAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA=";

/// The protocol that a client uses: JSON-RPC or binary, and the version.
#[derive(Clone, Copy)]
pub struct ClientProtocol {
    pub json: bool,
    pub version: u8,
}

impl ClientProtocol {
    /// Generates a protocol. The version is sometimes 0 or above `MAX_VERSION`.
    pub fn generate(f: &mut FuzzInput<'_>) -> Self {
        let n = f.u8();
        Self { json: n & 3 == 3, version: [5, 6, 4, 3, 2, 1, 0, MAX_VERSION + 1][usize::from(n >> 2 & 7)] }
    }
}

pub fn connect(f: &mut FuzzInput<'_>, version: u8) -> Frame {
    Frame::Connect(Connect {
        flags: Flags(0),
        version,
        device_flag: f.below(4),
        device_id: f.name(),
        uid: f.name(),
        token: f.name(),
        client_timestamp: f.number() as i64,
        client_key: if f.below(8) == 7 { f.name() } else { Text::from_static(CLIENT_KEY) },
    })
}

/// Generates an EVENT that enables or disables the hints of one topic.
pub fn enable_hints(f: &mut FuzzInput<'_>) -> Frame {
    let topic = if f.flag() { HintTopic::MessageUpdates } else { HintTopic::ReadReceipts };
    Frame::Event(topic.enable_event(f.flag()))
}

fn send(f: &mut FuzzInput<'_>) -> Frame {
    Frame::Send(Send {
        flags: Flags(f.u8()),
        setting: if f.below(4) == 3 { Setting(f.u8()) } else { Setting::NO_ENCRYPT },
        client_seq: u32::from(f.u8()),
        client_msg_no: f.name(),
        channel_id: f.name(),
        channel_type: channel_type(f),
        expire: f.number() as u32,
        topic: if f.below(4) == 3 { f.name() } else { Text::EMPTY },
        payload: payload(f),
        ..Send::default()
    })
}

/// Generates a frame and encodes it for `protocol`. `received` holds the `(message_id, message_seq)` of recent RECVs,
/// for use in a RECVACK.
pub fn frame(f: &mut FuzzInput<'_>, protocol: ClientProtocol, received: &[(i64, u64)]) -> Bytes {
    let frame = match f.below(8) {
        0 => connect(f, protocol.version),
        1..4 => send(f),
        4 => Frame::Ping,
        5 => {
            let chosen = received.get(usize::from(f.u8()));
            let (message_id, message_seq) = chosen.copied().unwrap_or_else(|| (f.number() as i64, f.number()));
            Frame::RecvAck(RecvAck { flags: Flags(0), message_id, message_seq })
        }
        6 => Frame::Disconnect(Disconnect::default()),
        _ => Frame::Sub(Sub {
            channel_id: f.name(),
            channel_type: channel_type(f),
            action: f.below(3),
            ..Sub::default()
        }),
    };
    encode_frame(&frame, protocol)
}

/// Encodes `frame` for `protocol`. For a JSON-RPC client, a frame that has no JSON-RPC form is replaced by a ping.
pub fn encode_frame(frame: &Frame, protocol: ClientProtocol) -> Bytes {
    let (mut out, id) = (BytesMut::new(), Text::from_static("1"));
    match frame {
        Frame::Connect(connect) if protocol.json => jsonrpc::put_connect(&id, connect, &mut out),
        Frame::Send(send) if protocol.json => jsonrpc::put_send(&id, send, &mut out),
        Frame::RecvAck(ack) if protocol.json => jsonrpc::put_recv_ack(ack, &mut out),
        Frame::Disconnect(disconnect) if protocol.json => jsonrpc::put_disconnect_request(&id, disconnect, &mut out),
        Frame::Sub(sub) if protocol.json => jsonrpc::put_sub(&id, sub, &mut out),
        Frame::Event(event) if protocol.json => jsonrpc::put_event_request(&id, event, &mut out),
        _ if protocol.json => jsonrpc::put_ping(&id, &mut out),
        // Encoding fails if the frame exceeds a limit or cannot be represented in this version. The error is ignored,
        // and the result is then empty.
        frame => drop(encode(frame, protocol.version.clamp(1, MAX_VERSION), &mut out)),
    }
    out.freeze()
}

/// Returns a copy of `bytes` with one byte overwritten. An empty `bytes` is returned unchanged.
pub fn corrupt_byte(bytes: &Bytes, f: &mut FuzzInput<'_>) -> Bytes {
    let mut bytes = bytes.to_vec();
    let at = usize::from(f.u16());
    if let Some(byte) = at.checked_rem(bytes.len()).and_then(|at| bytes.get_mut(at)) {
        *byte = f.u8();
    }
    bytes.into()
}
