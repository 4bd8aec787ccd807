//! Pinned messages (http-api 4.17).

use crate::input::MessageIdParam;
use crate::operation::operations;
use crate::subject::ActorParam;
use crate::{ChannelParam, Status};
use serde::{Deserialize, Serialize};

operations! {
    /// Pins or unpins a message for all users of its channel. A repeated request changes nothing.
    PinMessage: Post "/message/pin" (PinMessageRequest) -> Status {
        access: UsersWith(Pins, Fixed),
        subject: ActorParam,
        example: r#"{"channel_id":"group1","channel_type":2,"message_id":"1783445566778899456","pinned":true}"#,
    }

    /// Returns all pinned messages of a channel that the caller may see.
    ReadPins: Post "/channel/pins" (PinsRequest) -> PinsResponse {
        access: UsersWith(Pins, Fixed),
        /// The user for whom the pins are read. Omit it to read all pins.
        subject: ActorParam,
        example: r#"{"channel_id":"group1","channel_type":2,"login_uid":"ann"}"#,
    }
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct PinMessageRequest {
    #[serde(rename = "..channel")]
    pub channel: ChannelParam,
    #[serde(rename = "..id")]
    pub id: MessageIdParam,
    /// `false` unpins the message. Default: `true`.
    pub pinned: Option<bool>,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct PinsRequest {
    #[serde(rename = "..channel")]
    pub channel: ChannelParam,
}

/// The pinned messages of a channel.
#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct PinsResponse {
    /// At most 50 pins, oldest first.
    pub pins: Vec<MessagePin>,
}

/// The pin of one message.
#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct MessagePin {
    pub message_idstr: String,
    pub message_seq: u64,
    /// The time at which the message was pinned, in Unix milliseconds.
    pub pinned_at_ms: u64,
}
