//! A sans-IO implementation of the server side of WebSocket (RFC 6455), built on tungstenite.
//!
//! The reactor (a shard's event loop) does all socket I/O. A [`Decoder`] owns buffers, so a connection keeps a decoder
//! only while a message is partially received. An idle connection has no buffer. Sending is stateless: the reactor
//! writes a frame header and then the payload, without copying the payload.

mod decoder;
mod forwarded;
mod frame;
#[cfg(test)]
mod fuzz;
mod handshake;

pub use decoder::{Decoder, Event};
pub use forwarded::Forwarded;
pub use frame::{EncodedHeader, PING_FRAME, close_frame, data_header};
pub use handshake::{AcceptedUpgrade, Handshake, HandshakeProgress};
pub use tungstenite::protocol::frame::coding::CloseCode;
