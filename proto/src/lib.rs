//! Wire formats of the server: the client protocols (binary frames and JSON-RPC) and the protocol between cluster
//! nodes.
//!
//! - [`detect()`] identifies the protocol of a client connection from its first bytes.
//! - [`Decoder`] turns received chunks of bytes into [`Frame`]s, usually without copying.
//! - [`encode()`] and the `encode_*` functions append frames to the caller's buffer.
//! - [`jsonrpc`] decodes and encodes the same frames as JSON-RPC.
//! - [`events`] parses and builds the JSON of message events, such as the parts of a streamed text.
//! - [`hello`] defines the handshake between two nodes, and [`peer`] defines the frames that follow it.
//! - [`cursor`] reads the big-endian integers and strings of frames.
//! - [`Actor`] is the party for which an API request is made. The API's types and the core share it.
//!
//! This crate performs no I/O, reads no clock and has no business logic. No function panics on untrusted input. A
//! citation such as "wire-protocol 2.1" refers to a section of the document with that name in `docs/spec`.
#![no_std]
#![forbid(unsafe_code)]
extern crate alloc;

mod actor;
mod body;
pub mod codes;
pub mod content;
pub mod cursor;
pub mod decode;
pub mod detect;
pub mod encode;
pub mod events;
pub mod frame;
pub mod hello;
pub mod hints;
pub mod jsonrpc;
pub mod mark_read;
pub mod mentions;
pub mod notices;
pub mod peer;
pub mod text;

pub use actor::{Actor, Uid};
pub use codes::{Flags, FrameKind, ReasonCode, Setting};
pub use decode::{Decoder, Violation, decode_one};
pub use detect::{Detection, ForeignProtocol, Protocol, detect};
pub use encode::{
    EncodeError, encode, encode_conn_ack, encode_connect, encode_disconnect, encode_event, encode_ping, encode_pong,
    encode_recv, encode_recv_ack, encode_send, encode_send_ack, encode_sub, encode_sub_ack,
};
pub use frame::{ConnAck, Connect, Disconnect, Event, Frame, Recv, RecvAck, Send, SendAck, StreamFields, Sub, SubAck};
pub use text::{InvalidUtf8, Text};

/// The highest supported version of the client protocol (wire-protocol 3).
pub const MAX_VERSION: u8 = 6;

/// The maximum size of a frame body (the Remaining Length) in bytes, inclusive (wire-protocol 2.5).
pub const FRAME_BODY_MAX: usize = 1_048_576;

/// The maximum size of a length-prefixed string in bytes, inclusive (wire-protocol 2.4).
pub const TEXT_MAX: usize = 32_767;
