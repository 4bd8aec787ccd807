//! The JSON form of edited, recalled and deleted messages (http-api 4.11 to 4.13).

use super::{Header, Message};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::Serialize;
use utoipa::ToSchema;
use wukong_api::ids::ChannelKey;
use wukong_api::store::Record;
use wukong_api::store::updates::{DELETED_VERSION, RECALLED_PAYLOAD, Revision};

/// The fields that only an edited or recalled message has.
#[derive(Debug, Serialize, ToSchema)]
pub struct RevisionFields {
    /// The number of edits and recalls of the message, as a decimal string. A missing version is 0.
    version: String,
    /// The time of the last edit or of the recall, in Unix milliseconds.
    updated_at_ms: u64,
    /// Present if the message is recalled. Its payload is then a notice with the content type 1006.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    recalled: bool,
}

impl From<Revision> for RevisionFields {
    fn from(Revision { version, updated_at_ms, is_recalled }: Revision) -> Self {
        Self { version: version.to_string(), updated_at_ms, recalled: is_recalled }
    }
}

impl RevisionFields {
    /// Appends the fields to a JSON object that is not closed yet.
    pub(super) fn write(&self, out: &mut Vec<u8>) -> serde_json::Result<()> {
        let start = out.len();
        serde_json::to_writer(&mut *out, self)?;
        out[start] = b',';
        out.pop();
        Ok(())
    }
}

/// A message in the update feed. Unlike in other routes, its ID and its seq are strings, as in upstream WuKongIM v3.
#[derive(Debug, Serialize, ToSchema)]
pub struct MessageUpdate<'a> {
    header: Header,
    setting: u8,
    message_id: String,
    message_idstr: String,
    client_msg_no: &'a str,
    message_seq: String,
    /// The sender's uid. Empty for the system user.
    from_uid: &'a str,
    /// The channel ID. For a person channel, the uid of the reader's peer.
    channel_id: &'a str,
    channel_type: u8,
    #[serde(skip_serializing_if = "str::is_empty")]
    topic: &'a str,
    expire: u32,
    /// The time at which the message was sent, in Unix seconds.
    timestamp: i32,
    /// The current payload, encoded as Base64.
    #[schema(format = Byte)]
    payload: String,
    #[serde(flatten)]
    revision: RevisionFields,
    /// 1 for a deleted message. It keeps only its ID and seq, and has the highest version and the payload of a recall.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    is_deleted: Option<u8>,
}

impl<'a> MessageUpdate<'a> {
    /// Creates the JSON form of `record` for the user `viewer`. `channel` is in stored form.
    #[must_use]
    pub fn new(record: &'a Record, channel: &'a ChannelKey, viewer: &str) -> Self {
        let message = Message::new(record, &channel.id, channel.kind).for_viewer(viewer, &channel.id);
        Self {
            header: message.header,
            setting: message.setting,
            message_id: message.message_idstr.clone(),
            message_idstr: message.message_idstr,
            client_msg_no: &record.client_msg_no,
            message_seq: record.seq.to_string(),
            from_uid: message.from_uid,
            channel_id: message.channel_id,
            channel_type: channel.kind,
            topic: message.topic,
            expire: message.expire,
            timestamp: message.timestamp,
            payload: message.payload,
            revision: record.revision().unwrap_or_default().into(),
            is_deleted: None,
        }
    }

    /// Marks the message as deleted. A client that knows only edits then replaces the content that it has cached.
    #[must_use]
    pub fn into_deleted(self) -> Self {
        let revision = Revision { version: DELETED_VERSION, ..Revision::default() }.into();
        Self { payload: STANDARD.encode(RECALLED_PAYLOAD), revision, is_deleted: Some(1), ..self }
    }
}
