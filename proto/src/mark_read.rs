//! The request with which a client marks a conversation as read on its chat connection (wire-protocol 8.9).
//!
//! The request and its result are EVENT frames. The JSON-RPC method `markRead` is decoded to the same request.

use bytes::{Bytes, BytesMut};

use crate::codes::ReasonCode;
use crate::events::fields_or_absent;
use crate::frame::Event;
use crate::jsonrpc::writer::object;
use crate::text::Text;

/// The type of the request's EVENT.
pub const REQUEST_TYPE: &str = "mark_read";
/// The type of the result's EVENT.
pub const RESULT_TYPE: &str = "mark_read.result";
/// The data of the EVENT `read_receipts.ready` from a server that accepts the request.
pub const READY_DATA: &[u8] = br#"{"enabled":true,"mark_read":true}"#;

/// The fields of the request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MarkReadParams {
    /// The channel, as the user names it.
    pub channel_id: Text,
    /// The type of the channel.
    pub channel_type: u8,
    /// The seq of the last message that the user has read.
    pub message_seq: u64,
}

impl MarkReadParams {
    /// Parses the data of a request. Returns `None` if a field has the wrong type. A missing field is 0 or empty.
    #[must_use]
    pub fn parse(data: &Bytes) -> Option<Self> {
        let [id, kind, seq] = fields_or_absent(data, &["channelId", "channelType", "messageSeq"]);
        Some(Self { channel_id: id.text().ok()?, channel_type: kind.number().ok()?, message_seq: seq.number().ok()? })
    }

    /// Builds the request. Its result repeats `id`.
    #[must_use]
    pub fn to_event(&self, id: Text) -> Event {
        let mut data = BytesMut::new();
        object(&mut data, |fields| {
            fields.text("channel_id", &self.channel_id);
            fields.number("channel_type", self.channel_type);
            fields.number("message_seq", self.message_seq);
        });
        Event { id, kind: Text::from_static(REQUEST_TYPE), data: data.freeze(), ..Event::default() }
    }
}

/// Builds the result of the request `id`. `message` describes a failure, and is empty otherwise.
#[must_use]
pub fn result_event(id: Text, reason: ReasonCode, message: &Text) -> Event {
    let mut data = BytesMut::new();
    object(&mut data, |fields| {
        fields.number("reason_code", reason.0);
        fields.text_if_any("message", message);
    });
    Event { id, kind: Text::from_static(RESULT_TYPE), data: data.freeze(), ..Event::default() }
}

/// Returns the reason code of a [`result_event`], or `None` for any other event.
#[must_use]
pub fn parse_result(event: &Event) -> Option<ReasonCode> {
    let [reason] = (event.kind == *RESULT_TYPE).then(|| fields_or_absent(&event.data, &["reasonCode"]))?;
    reason.number().ok().map(ReasonCode)
}
