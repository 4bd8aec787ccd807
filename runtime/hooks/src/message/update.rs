//! The JSON form of edited, recalled and deleted messages (http-api 4.11 to 4.13).

use super::{for_viewer, message_with_events};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use wukong_api::api::Events;
use wukong_api::ids::ChannelKey;
use wukong_api::store::Record;
use wukong_api::store::updates::{DELETED_VERSION, RECALLED_PAYLOAD, Revision};
use wukong_types::messages::updates::{MessageUpdate, RevisionFields};

/// Creates the JSON form of a revision.
#[must_use]
pub fn revision_fields(Revision { version, updated_at_ms, is_recalled }: Revision) -> RevisionFields {
    RevisionFields { version: version.to_string(), updated_at_ms, recalled: is_recalled }
}

/// Appends the fields of `revision` to a JSON object that is not closed yet.
pub(super) fn write_revision(out: &mut Vec<u8>, revision: Revision) -> serde_json::Result<()> {
    let start = out.len();
    serde_json::to_writer(&mut *out, &revision_fields(revision))?;
    out[start] = b',';
    out.pop();
    Ok(())
}

/// Creates the JSON form of `record` for the user `viewer`. `channel` is in stored form.
#[must_use]
pub fn update_json<'a>(
    record: &'a Record,
    channel: &'a ChannelKey,
    events: &'a Events,
    viewer: &str,
) -> MessageUpdate<'a> {
    let message = for_viewer(message_with_events(record, &channel.id, channel.kind, events, true), viewer, &channel.id);
    MessageUpdate {
        header: message.header,
        setting: message.setting,
        message_id: message.message_idstr.clone(),
        message_idstr: message.message_idstr,
        client_msg_no: message.client_msg_no,
        message_seq: record.seq.to_string(),
        from_uid: message.from_uid,
        channel_id: message.channel_id,
        channel_type: channel.kind,
        topic: message.topic,
        expire: message.expire,
        timestamp: message.timestamp,
        payload: message.payload,
        revision: revision_fields(record.revision().unwrap_or_default()),
        is_deleted: None,
        stream_data: message.stream_data,
        end: (message.end > 0).then_some(message.end),
        event_meta: message.event_meta,
    }
}

/// Marks the message as deleted. A client that knows only edits then replaces the content that it has cached.
#[must_use]
pub fn mark_deleted(update: MessageUpdate<'_>) -> MessageUpdate<'_> {
    let revision = revision_fields(Revision { version: DELETED_VERSION, ..Revision::default() });
    MessageUpdate { payload: STANDARD.encode(RECALLED_PAYLOAD), revision, is_deleted: Some(1), ..update }
}
