//! The frames that clients and the server exchange (wire-protocol 4). The same types serve all protocol versions.
//!
//! If a version lacks a field, the decoder sets the field to its default value and the encoder omits it.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::codes::{Flags, FrameKind, ReasonCode, Setting};
use crate::text::Text;

/// A frame of the client protocol.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Frame {
    /// A client's login request.
    Connect(Connect),
    /// The server's response to CONNECT.
    ConnAck(ConnAck),
    /// A message from a client to a channel.
    Send(Send),
    /// The server's response to SEND.
    SendAck(SendAck),
    /// A message that the server delivers to a client.
    Recv(Recv),
    /// A client's acknowledgment of RECV.
    RecvAck(RecvAck),
    /// A client's keepalive request, which has no body (wire-protocol 4.7).
    Ping,
    /// The server's response to PING, which has no body (wire-protocol 4.7).
    Pong,
    /// The end of a session.
    Disconnect(Disconnect),
    /// A client's request to subscribe to or unsubscribe from a channel. This server ignores it.
    Sub(Sub),
    /// The server's response to SUB.
    SubAck(SubAck),
    /// An update to a message, from the server to a client.
    Event(Event),
}

impl Frame {
    /// Returns the type of this frame.
    #[must_use]
    pub fn kind(&self) -> FrameKind {
        match self {
            Frame::Connect(_) => FrameKind::Connect,
            Frame::ConnAck(_) => FrameKind::ConnAck,
            Frame::Send(_) => FrameKind::Send,
            Frame::SendAck(_) => FrameKind::SendAck,
            Frame::Recv(_) => FrameKind::Recv,
            Frame::RecvAck(_) => FrameKind::RecvAck,
            Frame::Ping => FrameKind::Ping,
            Frame::Pong => FrameKind::Pong,
            Frame::Disconnect(_) => FrameKind::Disconnect,
            Frame::Sub(_) => FrameKind::Sub,
            Frame::SubAck(_) => FrameKind::SubAck,
            Frame::Event(_) => FrameKind::Event,
        }
    }
}

/// CONNECT, client to server: logs in and opens a session (wire-protocol 4.1). The layout is the same in all versions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Connect {
    /// The header flags, which have no meaning for this frame.
    pub flags: Flags,
    /// The requested protocol version. In JSON-RPC, 0 means that the client gave no version and gets the newest one.
    pub version: u8,
    /// The device type: 0 app, 1 web, 2 PC, 99 system. Other values are also accepted.
    pub device_flag: u8,
    /// An ID that is unique to the device. May be empty.
    pub device_id: Text,
    /// The ID of the user who logs in.
    pub uid: Text,
    /// The user's login token. May be empty.
    pub token: Text,
    /// The client's clock in Unix milliseconds. Some clients send seconds instead.
    pub client_timestamp: i64,
    /// The client's X25519 public key in base64.
    pub client_key: Text,
}

/// CONNACK, server to client: the response to CONNECT (wire-protocol 4.2).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConnAck {
    /// The negotiated protocol version. In the binary protocol, the server includes it only if the client's version is
    /// at least 4, and bit 0 of the header byte indicates its presence.
    pub server_version: Option<u8>,
    /// The server's clock in Unix milliseconds minus [`Connect::client_timestamp`]. 0 if the login failed.
    pub time_diff: i64,
    /// The result of the login: [`ReasonCode::SUCCESS`], or the reason for the rejection.
    pub reason: ReasonCode,
    /// The server's X25519 public key in base64. Empty if the login failed or the connection is not encrypted.
    pub server_key: Text,
    /// The AES initialization vector, as 16 ASCII characters. Empty if `server_key` is empty.
    pub salt: Text,
    /// The ID of the node that accepted the connection. Present since version 4.
    pub node_id: u64,
}

/// SEND, client to server: sends a message to a channel (wire-protocol 4.3).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Send {
    /// The header flags, which control how the message is stored and counted.
    pub flags: Flags,
    /// The setting bits, which also determine the optional fields of the frame.
    pub setting: Setting,
    /// A number that the client chooses and the SENDACK echoes. It need not increase within a connection.
    pub client_seq: u32,
    /// The sender's idempotency key for the message. May be empty.
    pub client_msg_no: Text,
    /// The stream that the message belongs to. Present in versions 2 to 4 if [`Setting::STREAM`] or
    /// [`Setting::LEGACY_STREAM`] is set.
    pub stream_no: Text,
    /// The destination channel. In a person channel, this is the recipient's uid.
    pub channel_id: Text,
    /// The channel type, such as 1 for a person channel or 2 for a group (wire-protocol 6.4).
    pub channel_type: u8,
    /// The lifetime of the message in seconds, or 0 if it never expires. Present since version 3.
    pub expire: u32,
    /// Whether the frame omits `expire` although the negotiated version has that field. This is not a field on the
    /// wire.
    ///
    /// A client learns the version from CONNACK. A SEND that the client writes before it reads CONNACK can therefore
    /// have the older layout without `expire`. The server ignores such a frame, because the client resends the message
    /// after it has read CONNACK.
    pub before_connack: bool,
    /// The signature of the message (wire-protocol 7.3). Empty if the message is not encrypted.
    pub msg_key: Text,
    /// The topic of the message. Present if [`Setting::TOPIC`] is set.
    pub topic: Text,
    /// The message content, possibly encrypted. The codec does not interpret it.
    pub payload: Bytes,
}

/// SENDACK, server to client: the result of a SEND (wire-protocol 4.4).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SendAck {
    /// The header flags, copied from the SEND.
    pub flags: Flags,
    /// The message ID that the server assigned.
    pub message_id: i64,
    /// The `client_seq` of the SEND.
    pub client_seq: u32,
    /// The message's sequence number in its channel, or 0 if the message was rejected or not stored. At most `u32::MAX`
    /// below version 6.
    pub message_seq: u64,
    /// [`ReasonCode::SUCCESS`] if the message was accepted, otherwise the reason for the rejection.
    pub reason: ReasonCode,
    /// The `client_msg_no` of the SEND. Present since version 6, unless it is empty.
    pub client_msg_no: Text,
}

/// RECV, server to client: delivers a message (wire-protocol 4.5).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recv {
    /// The header flags of the message.
    pub flags: Flags,
    /// The setting bits of the message, masked with [`Setting::for_recv`].
    pub setting: Setting,
    /// The signature of the message (wire-protocol 7.3). Empty if the message is not encrypted.
    pub msg_key: Text,
    /// The sender's uid. Empty for the built-in system account.
    pub from_uid: Text,
    /// The channel of the message. In a person channel, this is the uid of the other user in the chat.
    pub channel_id: Text,
    /// The channel type, such as 1 for a person channel or 2 for a group (wire-protocol 6.4).
    pub channel_type: u8,
    /// The lifetime of the message in seconds, or 0 if it never expires. Present since version 3.
    pub expire: u32,
    /// The sender's idempotency key for the message.
    pub client_msg_no: Text,
    /// The stream fields. Present in versions 2 to 4 if [`Setting::STREAM`] is set.
    pub stream: Option<StreamFields>,
    /// The message ID that the server assigned.
    pub message_id: i64,
    /// The message's sequence number in its channel. At most `u32::MAX` below version 6.
    pub message_seq: u64,
    /// The server's timestamp of the message, in Unix seconds.
    pub timestamp: i32,
    /// The topic of the message. Present if [`Setting::TOPIC`] is set.
    pub topic: Text,
    /// The message content, possibly encrypted. The codec does not interpret it.
    pub payload: Bytes,
}

/// The stream fields of a RECV in versions 2 to 4 (wire-protocol 4.5).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StreamFields {
    /// The part of the stream: 0 start, 1 middle, 2 end.
    pub flag: u8,
    /// The name that identifies the stream (StreamNo).
    pub no: Text,
    /// The position of this item in the stream (StreamId).
    pub id: u64,
}

/// RECVACK, client to server: acknowledges a RECV (wire-protocol 4.6).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecvAck {
    /// The header flags. Some clients copy them from the RECV.
    pub flags: Flags,
    /// The ID of the acknowledged message.
    pub message_id: i64,
    /// The sequence number of the acknowledged message. At most `u32::MAX` below version 6.
    pub message_seq: u64,
}

/// DISCONNECT, usually server to client: ends the session (wire-protocol 4.8).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Disconnect {
    /// The header flags, which have no meaning for this frame.
    pub flags: Flags,
    /// The reason why the session ends, such as [`ReasonCode::CONNECT_KICK`].
    pub reason: ReasonCode,
    /// A human-readable explanation. May be empty.
    pub text: Text,
}

/// SUB, client to server: subscribes to or unsubscribes from a channel (wire-protocol 4.9).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Sub {
    /// The header flags, which have no meaning for this frame.
    pub flags: Flags,
    /// The setting bits, which do not affect the layout of this frame.
    pub setting: Setting,
    /// A request ID that the SUBACK echoes. May be empty.
    pub sub_no: Text,
    /// The channel ID, optionally followed by `?query`.
    pub channel_id: Text,
    /// The channel type (wire-protocol 6.4).
    pub channel_type: u8,
    /// The operation: 0 subscribe, 1 unsubscribe.
    pub action: u8,
    /// The subscription parameters as a JSON object. May be empty.
    pub param: Text,
}

impl Sub {
    /// The `action` that starts a subscription.
    pub const SUBSCRIBE: u8 = 0;
    /// The `action` that ends a subscription.
    pub const UNSUBSCRIBE: u8 = 1;
}

/// SUBACK, server to client: the result of a SUB (wire-protocol 4.10).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SubAck {
    /// The header flags, which have no meaning for this frame.
    pub flags: Flags,
    /// The `sub_no` of the SUB.
    pub sub_no: Text,
    /// The `channel_id` of the SUB, without the query.
    pub channel_id: Text,
    /// The `channel_type` of the SUB.
    pub channel_type: u8,
    /// The `action` of the SUB.
    pub action: u8,
    /// [`ReasonCode::SUCCESS`], or the reason for the rejection.
    pub reason: ReasonCode,
}

/// EVENT, server to client: an update to a message, such as more streamed text, or an event that the application
/// defines (wire-protocol 4.11).
///
/// The server sends it only in version 5 and later, because older clients fail to decode it (wire-protocol 8.8).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// The header flags, which have no meaning for this frame.
    pub flags: Flags,
    /// The event ID. May be empty.
    pub id: Text,
    /// The event type (the Type field), such as `stream.delta`.
    pub kind: Text,
    /// The time of the event in milliseconds, as supplied by the backend that created the event.
    pub timestamp: i64,
    /// The event data as JSON, which is never encrypted. See [`EventData`](crate::events::EventData).
    pub data: Bytes,
}
