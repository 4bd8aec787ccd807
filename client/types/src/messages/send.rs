//! Sending messages, and fetching commands (http-api 4.1 to 4.4).

use super::Message;
use crate::input::{Base64, Required, Uids};
use crate::operation::{PAGED, operations};
use crate::subject::UserParam;
use crate::{Array, Status};
use serde::{Deserialize, Serialize};
use wukong_proto::{Flags, ReasonCode, Text};

operations! {
    /// Sends a message. Returns its ID and seq, or the reason why it was rejected.
    SendMessage: Post "/message/send" (SendMessageRequest) -> SendResponse {
        access: BackendOnly,
        query: SendQuery,
        example: r#"{"channel_id":"group1","channel_type":2,"from_uid":"ann","payload":"aGVsbG8=",
            "client_msg_no":"n1"}"#,
    }

    /// Returns a user's unacknowledged commands.
    SyncCommands: Post "/message/sync" (SyncCommandsRequest) -> Array<Message<'static>> {
        access: Users(Scan),
        subject: UserParam,
        maxima: PAGED,
        example: r#"{"uid":"bob","limit":10}"#,
    }

    /// Acknowledges the commands that the last `/message/sync` call returned.
    AckCommands: Post "/message/syncack" (AckCommandsRequest) -> Status {
        access: Users(Fixed),
        subject: UserParam,
        example: r#"{"uid":"bob","last_message_seq":1}"#,
    }

    /// Sends the same message to each of several users, and returns the users for whom it failed.
    SendBatch: Post "/message/sendbatch" (SendBatchRequest) -> SendBatchResponse {
        access: BackendOnly,
        example: r#"{"from_uid":"ann","subscribers":["bob"],"payload":"aGVsbG8="}"#,
    }
}

/// The outcome of a send. It is repeated in `data`, so that callers written for any upstream version can find it.
#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct SendResponse {
    /// Always 200.
    pub status: u16,
    #[serde(flatten)]
    pub flat: SendOutcome,
    pub data: SendOutcome,
}

/// The outcome of a send.
#[derive(Clone, Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct SendOutcome {
    /// The ID of the message.
    pub message_id: i64,
    /// The message ID as a string, which JavaScript does not round.
    #[serde(default)]
    #[schema(required)]
    pub message_idstr: String,
    /// The seq of the message. 0 if the message is not stored, or if the request did not wait.
    #[serde(default)]
    #[schema(required)]
    pub message_seq: u64,
    /// The value from the request, or a generated one.
    #[serde(default)]
    #[schema(required, value_type = String)]
    pub client_msg_no: Text,
    /// 1 if the message was accepted. Otherwise, the reason code of the rejection.
    #[serde(default = "accepted")]
    #[schema(required)]
    pub reason: u8,
}

/// Upstream WuKongIM may respond before it knows the result, and then omits `reason`.
fn accepted() -> u8 {
    ReasonCode::SUCCESS.0
}

/// The flags of a message.
#[derive(Clone, Copy, Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct MessageFlags {
    /// Do not store the message.
    pub no_persist: bool,
    /// Count the message as unread. Default: true, unless `no_persist` or `sync_once` is set.
    pub red_dot: Option<bool>,
    /// Send the message as a command, which is fetched once with `/message/sync`.
    pub sync_once: bool,
}

/// The flags in `header`. Callers written for upstream v3 send them as top-level fields instead.
#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct FlagsParam {
    pub header: MessageFlags,
    #[serde(rename = "..flags")]
    pub top: MessageFlags,
}

impl From<FlagsParam> for Flags {
    fn from(FlagsParam { header, top }: FlagsParam) -> Self {
        let no_persist = header.no_persist || top.no_persist;
        let sync_once = header.sync_once || top.sync_once;
        let red_dot = header.red_dot.max(top.red_dot).unwrap_or(!no_persist && !sync_once);
        let flags = [(no_persist, Self::NO_PERSIST), (red_dot, Self::RED_DOT), (sync_once, Self::SYNC_ONCE)];
        flags.into_iter().filter(|(is_set, _)| *is_set).fold(Self::default(), |all, (_, flag)| all.with(flag))
    }
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct SendMessageRequest {
    /// The sender's uid. Default: the system account.
    pub from_uid: String,
    /// The name of `from_uid` in upstream v3.
    pub sender_uid: String,
    /// The channel ID. For a person channel, the other user's uid. Needed without `subscribers`.
    pub channel_id: String,
    /// The channel type: 1 person, 2 group, 3 to 255 other group types. Needed with `channel_id`.
    pub channel_type: u8,
    /// The payload that clients receive, encoded as Base64.
    #[schema(value_type = String, format = Byte, min_length = 1)]
    pub payload: Base64,
    /// The sender's identifier for the message. A message that is sent again with the same value is stored only once.
    pub client_msg_no: String,
    /// Without a channel, the message is sent to these users as a command. With a group, only these users (at most
    /// 1000) and the sender can see the message.
    pub subscribers: Uids,
    #[serde(rename = "..flags")]
    pub flags: FlagsParam,
    /// The setting bits that clients receive with the message.
    pub setting: u8,
    /// 1: the message is a stream. Append content to it with `/message/event`.
    pub is_stream: i64,
    /// The number of seconds after which the message expires and is no longer shown. 0 means never.
    pub expire: u32,
    /// The topic of the message.
    pub topic: String,
    /// Check the sender's permissions as for a client, and report a rejection in `reason`. Not with `subscribers`.
    pub check: bool,
    /// Whether to wait until the message is stored. If false, the server responds once it has admitted the message.
    /// Default: true.
    pub wait: Option<bool>,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct SyncCommandsRequest {
    /// The maximum number of commands. Default: 200.
    #[schema(minimum = 0)]
    pub limit: i64,
    /// A stable ID of the device. From its first sync on, the device also gets the commands that others acknowledge.
    pub device_id: String,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct AckCommandsRequest {
    /// The seq of the last command in the response of `/message/sync`.
    #[schema(minimum = 1)]
    pub last_message_seq: u64,
    /// The `device_id` of the sync.
    pub device_id: String,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct SendQuery {
    /// `0` or `false`: do not wait for the outcome. Takes precedence over `wait` in the body.
    pub wait: Option<String>,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct SendBatchRequest {
    /// The sender's uid.
    pub from_uid: Required,
    /// The uids of the recipients.
    #[schema(value_type = Vec<String>, min_items = 1, max_items = 1000)]
    pub subscribers: Uids,
    /// The payload, encoded as Base64.
    #[schema(value_type = String, format = Byte, min_length = 1)]
    pub payload: Base64,
    #[serde(rename = "..flags")]
    pub flags: FlagsParam,
    /// Not supported. Must be false.
    pub check: bool,
}

#[derive(Serialize, Deserialize, utoipa::ToSchema)]
pub struct SendBatchResponse {
    /// The recipients for whom the send failed.
    pub fail_uids: Vec<String>,
    /// The reason of each failure, in the order of `fail_uids`.
    pub reason: Vec<String>,
}
