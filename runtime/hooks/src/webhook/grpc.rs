//! The protobuf messages of `wkhook.WebhookService` and their gRPC framing (webhooks-and-config 1.4).

use bytes::Bytes;
use prost::Message;

/// The `grpc-status` value for success.
pub const OK: &str = "0";
/// The `grpc-status` value for a service that is temporarily unavailable.
pub const UNAVAILABLE: &str = "14";
/// The value of [`EventResp::status`] for success.
pub const SUCCESS: i32 = 1;
/// Size of the gRPC message prefix: a 1-byte compression flag and a 4-byte length.
const PREFIX_BYTES: usize = 5;

#[derive(Message)]
struct EventReq {
    #[prost(string, tag = "1")]
    event: String,
    #[prost(bytes = "vec", tag = "2")]
    data: Vec<u8>,
}

/// The backend's response to `SendWebhook`.
#[derive(Message)]
pub struct EventResp {
    #[prost(int32, tag = "1")]
    pub status: i32,
    #[prost(bytes = "bytes", tag = "2")]
    pub data: Bytes,
}

/// Encodes a request body: one uncompressed `EventReq` with its prefix.
pub fn encode_request(event: &str, data: Vec<u8>) -> Vec<u8> {
    let message = EventReq { event: event.to_owned(), data };
    let length = message.encoded_len();
    let mut body = Vec::with_capacity(PREFIX_BYTES + length);
    // The compression flag: 0 means uncompressed.
    body.push(0);
    body.extend_from_slice(&(length as u32).to_be_bytes());
    // Encoding into a `Vec` cannot fail.
    let _ = message.encode(&mut body);
    body
}

/// Decodes a response body with exactly one message. Returns `None` if the message is malformed or compressed. A
/// backend should not compress it, because the request does not offer compression.
pub fn decode_response(body: &Bytes) -> Option<EventResp> {
    let (&[compressed, length @ ..], message) = body.split_first_chunk::<PREFIX_BYTES>()?;
    let is_valid = compressed == 0 && u32::from_be_bytes(length) as usize == message.len();
    EventResp::decode(body.slice(PREFIX_BYTES..)).ok().filter(|_| is_valid)
}
