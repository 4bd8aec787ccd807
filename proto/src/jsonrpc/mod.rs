//! The JSON-RPC client protocol, which WuKongIM's Easy SDKs use (wire-protocol 9).
//!
//! A *document* is one top-level JSON value: a request, a response or a notification. Documents carry the same
//! [`Frame`]s as the binary protocol.
//!
//! - A server reads documents with [`Decoder`] and writes them with the functions in [`response`].
//! - A client writes documents with the functions in [`request`] and reads them with [`parse_reply`].
//!
//! A request ID is stored as the raw JSON that the client sent (a string or a number), so the response echoes it byte
//! for byte. A notification has no ID, which is represented as an empty [`Text`].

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
pub use request::{put_connect, put_disconnect_request, put_event_request, put_ping, put_recv_ack, put_send, put_sub};
pub use response::{
    put_conn_ack, put_disconnect, put_error, put_event, put_pong, put_recv, put_reply, put_send_ack, put_sub_ack,
};

use crate::frame::Frame;
use crate::text::Text;

/// The maximum nesting depth of objects and arrays in a document.
pub const DEPTH_MAX: usize = 64;

/// A decoded document from a client.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(clippy::large_enum_variant, reason = "callers destructure the value immediately")]
pub enum Document {
    /// A frame, and the request ID to echo in the response. The ID is empty for a notification.
    Frame(Frame, Text),
    /// A document that needs no action and no response, such as an unknown notification or a response from the client.
    Ignored,
}

/// The error for an invalid document from a client. The decoder has already consumed the document.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequestError {
    /// The request ID to echo in the error response. Empty if it could not be determined.
    pub id: Text,
    /// The reason why the document is invalid.
    pub kind: ErrorKind,
}

/// The reason why a document is invalid. The `Display` text is sent to the client as the error message.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ErrorKind {
    /// The document is not a JSON object in valid UTF-8. The decoder drops the rest of the WebSocket message or, on
    /// TCP, all buffered bytes.
    #[error("not a JSON object")]
    Syntax,
    /// The WebSocket message ends before the document is complete.
    #[error("incomplete JSON document at the end of the message")]
    Truncated,
    /// The nesting depth exceeds [`DEPTH_MAX`]. The decoder drops the same input as for [`Syntax`](Self::Syntax).
    #[error("JSON nesting exceeds {DEPTH_MAX} levels")]
    TooDeep,
    /// The document is a batch (an array of requests), which is not supported.
    #[error("batches are not supported")]
    Batch,
    /// The `jsonrpc` field is present, but is not `"2.0"`.
    #[error("jsonrpc must be \"2.0\"")]
    Version,
    /// The request ID is neither a string nor a number, or it is longer than [`ID_MAX`] bytes.
    #[error("id must be a string or a number of at most 255 bytes")]
    Id,
    /// The document is not a request, a notification or a response.
    #[error("not a valid request, notification or response")]
    InvalidEnvelope,
    /// The method does not exist. The value is the method's name, or empty if the name is longer than
    /// [`METHOD_NAME_MAX`] bytes.
    #[error("unknown method: {0}")]
    Method(Text),
    /// The document has no ID, but its method (such as `send`) needs one for the response.
    #[error("this method requires a request id")]
    NoId,
    /// The parameter with this name is missing or invalid.
    #[error("missing or invalid parameter: {0}")]
    Param(&'static str),
}
