//! JSON-RPC, the protocol of the Easy SDKs (wire-protocol 9): JSON documents for the same [`Frame`]s that the binary
//! protocol carries.
//!
//! - [`Decoder`] cuts what a client sends into documents and reads each one ([`Document`]);
//! - `put_…` of [`answer`] write what a server says, those of [`request`] what a client says;
//! - [`reply()`] reads a document of a server.
//!
//! The id of a request is kept as the JSON text that the client wrote (a string or a number), so that its echo is the same to
//! the byte. A notification has none: its id is the empty text.

mod decode;
pub(crate) mod fields;
pub mod payload;
mod read;
pub mod reply;
pub mod request;
pub mod response;
pub(crate) mod writer;

pub use decode::Decoder;
pub use payload::PayloadFormat;
pub use read::{ID_MAX, METHOD_NAME_MAX};
pub use reply::{Reply, ReplyBody, parse_reply};
pub use request::{put_connect, put_disconnect_request, put_ping, put_recv_ack, put_send};
pub use response::{put_conn_ack, put_disconnect, put_error, put_event, put_pong, put_recv, put_reply, put_send_ack};

use core::fmt;

use crate::frame::Frame;
use crate::text::Text;

/// Deepest nesting of objects and arrays in a document.
pub const DEPTH_MAX: usize = 64;

/// What a client says with one document.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(clippy::large_enum_variant, reason = "it is taken apart where it is returned")]
pub enum Document {
    /// A frame, and the id that its answer repeats.
    Frame(Frame, Text),
    /// Something that is neither acted on nor answered: an unknown notification, the answer to a request of the server.
    Ignored,
}

/// A document that cannot be acted on. It was consumed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequestError {
    /// Its id as far as it can be told, for the error response.
    pub id: Text,
    /// What is wrong.
    pub kind: ErrorKind,
}

/// What is wrong with a document.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ErrorKind {
    /// It is not JSON in UTF-8, or not an object; the rest of the message was dropped.
    Syntax,
    /// The message ends inside it.
    Truncated,
    /// It nests deeper than [`DEPTH_MAX`]; the rest of the message was dropped.
    TooDeep,
    /// Arrays of requests are not supported.
    Batch,
    /// The protocol version is not "2.0".
    Version,
    /// The id is neither text nor a number, or longer than [`ID_MAX`].
    Id,
    /// It is neither a request nor a notification nor a response.
    InvalidEnvelope,
    /// There is no such method. The name is empty if it is longer than [`NAME_MAX`].
    Method(Text),
    /// The method needs an id, for there is an answer.
    NoId,
    /// This parameter is missing or wrong.
    Param(&'static str),
}

impl fmt::Display for ErrorKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ErrorKind::Syntax => f.write_str("not a JSON object"),
            ErrorKind::Truncated => f.write_str("the message ends inside a document"),
            ErrorKind::TooDeep => write!(f, "nested deeper than {DEPTH_MAX}"),
            ErrorKind::Batch => f.write_str("batches are not supported"),
            ErrorKind::Version => f.write_str("jsonrpc must be \"2.0\""),
            ErrorKind::Id => f.write_str("id must be a short string or a number"),
            ErrorKind::InvalidEnvelope => f.write_str("neither request, notification nor response"),
            ErrorKind::Method(name) => write!(f, "unknown method: {name}"),
            ErrorKind::NoId => f.write_str("a request needs an id"),
            ErrorKind::Param(name) => write!(f, "missing or wrong: {name}"),
        }
    }
}

impl core::error::Error for ErrorKind {}
