//! Types, decoders and encoders for the client protocols (binary frames and JSON-RPC) and for the frames between nodes
//! ([`peer`]).
//!
//! - [`detect()`] chooses the protocol of a connection from its first bytes;
//! - [`Decoder`] turns received chunks into [`Frame`]s without copying them;
//! - [`encode()`] and the `encode_*` functions write frames into the caller's buffer;
//! - [`jsonrpc`] does both for clients that speak JSON;
//! - [`events`] reads and writes the JSON of message events;
//! - [`hello`] is the handshake between two nodes of a cluster;
//! - [`cursor`] holds the big-endian primitives, shared with stored records.
//!
//! This crate performs no I/O, reads no clock and has no business logic. No function panics on untrusted input.
#![no_std]
#![forbid(unsafe_code)]
extern crate alloc;

mod body;
pub mod codes;
pub mod cursor;
pub mod decode;
pub mod detect;
pub mod encode;
pub mod events;
pub mod frame;
pub mod hello;
pub mod jsonrpc;
pub mod peer;
pub mod text;

pub use codes::{Flags, FrameKind, ReasonCode, Setting};
pub use decode::{Decoder, Violation, decode_one};
pub use detect::{Detection, ForeignProtocol, Protocol, detect};
pub use encode::{
    EncodeError, encode, encode_conn_ack, encode_connect, encode_disconnect, encode_event, encode_ping, encode_pong,
    encode_recv, encode_recv_ack, encode_send, encode_send_ack, encode_sub, encode_sub_ack,
};
pub use frame::{ConnAck, Connect, Disconnect, Event, Frame, Recv, RecvAck, Send, SendAck, StreamFields, Sub, SubAck};
pub use text::{InvalidUtf8, Text};

/// Highest protocol version spoken (wire-protocol 3).
pub const MAX_VERSION: u8 = 6;

/// Largest Remaining Length, inclusive (wire-protocol 2.5).
pub const FRAME_BODY_MAX: usize = 1_048_576;

/// Largest byte count of a length-prefixed text (wire-protocol 2.4).
pub const TEXT_MAX: usize = 32_767;
