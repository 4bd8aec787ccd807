//! The messages of `wkhook.WebhookService` (webhooks-and-config 1.4), in the frames of gRPC.

use bytes::Bytes;
use prost::Message;

/// Values of `grpc-status`.
pub const OK: &str = "0";
pub const UNAVAILABLE: &str = "14";
/// Of [`EventResp::status`].
pub const SUCCESS: i32 = 1;
/// In front of a message: whether it is compressed, and its length.
const PREFIX_BYTES: usize = 5;

#[derive(Message)]
struct EventReq {
    #[prost(string, tag = "1")]
    event: String,
    #[prost(bytes = "vec", tag = "2")]
    data: Vec<u8>,
}

/// What a receiver answers.
#[derive(Message)]
pub struct EventResp {
    #[prost(int32, tag = "1")]
    pub status: i32,
    #[prost(bytes = "bytes", tag = "2")]
    pub data: Bytes,
}

/// The body of a call.
pub fn encode_request(event: &str, data: Vec<u8>) -> Vec<u8> {
    let message = EventReq { event: event.to_owned(), data };
    let length = message.encoded_len();
    let mut body = Vec::with_capacity(PREFIX_BYTES + length);
    body.push(0);
    body.extend_from_slice(&(length as u32).to_be_bytes());
    // A vector has room for everything.
    let _ = message.encode(&mut body);
    body
}

/// The one message of an answer's body. No compression was offered, so none is read.
pub fn decode_response(body: &Bytes) -> Option<EventResp> {
    let (&[compressed, length @ ..], message) = body.split_first_chunk::<PREFIX_BYTES>()?;
    let is_valid = compressed == 0 && u32::from_be_bytes(length) as usize == message.len();
    EventResp::decode(body.slice(PREFIX_BYTES..)).ok().filter(|_| is_valid)
}
