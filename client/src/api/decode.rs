//! Converts the responses of the HTTP API to the types of this crate. `epoch` is the content epoch of the response.

use std::str::FromStr;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use wukong_types::conversations::ConversationItem;
use wukong_types::conversations::list::{ConversationListResponse, MessagePreview};
use wukong_types::messages::updates::{MessageUpdatesResponse, RevisionFields};
use wukong_types::{ChannelRef, messages};

use super::{ApiError, Changes, Conversation, ConversationPage, Page};
use crate::message::{Channel, Message};

type Result<T> = std::result::Result<T, ApiError>;

pub fn decimal<T: FromStr>(digits: &str) -> Result<T> {
    digits.parse().map_err(|_| ApiError::Malformed("an ID, a seq or a version is not a decimal number"))
}

/// Returns a message that has only its channel and its content.
fn content(channel: &Channel, payload: &str, revision: Option<RevisionFields>, epoch: u64) -> Result<Message> {
    Ok(Message {
        channel: channel.clone(),
        payload: STANDARD.decode(payload).map_err(|_| ApiError::Malformed("a payload is not Base64"))?.into(),
        version: revision.as_ref().map_or(Ok(0), |revision| decimal(&revision.version))?,
        is_recalled: revision.is_some_and(|revision| revision.recalled),
        content_epoch: epoch,
        ..Message::default()
    })
}

/// Converts to a message in `channel`, and ignores the channel ID in the response.
///
/// In a person channel, `Message::channel` must name the reader's chat partner. The ID in the response names the
/// message's recipient instead, who may be the reader.
pub fn message(json: messages::Message<'_>, channel: &Channel, epoch: u64) -> Result<Message> {
    Ok(Message {
        from: json.from_uid.into_owned(),
        message_id: json.message_id,
        message_seq: json.message_seq,
        client_msg_no: json.client_msg_no.into_owned(),
        timestamp: json.timestamp.into(),
        ..content(channel, &json.payload, json.revision, epoch)?
    })
}

pub fn page(json: messages::Page<'_>, channel: &Channel, epoch: u64) -> Result<Page> {
    let messages = json.messages.into_iter().map(|row| message(row, channel, epoch));
    Ok(Page { messages: messages.collect::<Result<_>>()?, more: json.more == 1 })
}

pub fn search_hit(json: messages::Message<'_>, epoch: u64) -> Result<Message> {
    let channel = Channel { id: json.channel_id.to_string(), kind: json.channel_type };
    message(json, &channel, epoch)
}

fn preview(json: MessagePreview, channel: &Channel, epoch: u64) -> Result<Message> {
    let MessagePreview { from_uid: from, message_id, message_seq, client_msg_no, payload, revision, .. } = json;
    let timestamp = (json.server_timestamp_ms / 1000) as i64;
    Ok(Message {
        from,
        message_id,
        message_seq,
        client_msg_no,
        timestamp,
        ..content(channel, &payload, revision, epoch)?
    })
}

pub fn conversation(json: ConversationItem<'_>, epoch: u64) -> Result<Conversation> {
    let channel = Channel { id: json.channel_id.into_owned(), kind: json.channel_type };
    let recents = json.recents.into_iter().map(|recent| message(recent, &channel, epoch)).collect::<Result<_>>()?;
    Ok(Conversation { channel, unread: json.unread, last_seq: json.last_msg_seq, recents })
}

pub fn conversation_page(json: ConversationListResponse, epoch: u64) -> Result<ConversationPage> {
    let mut conversations = Vec::new();
    for item in json.conversations {
        let channel = Channel { id: item.channel_id, kind: item.channel_type };
        let last = item.last_message.map(|last| preview(last, &channel, epoch)).transpose()?;
        let last_seq = last.as_ref().map_or(0, |last| last.message_seq);
        conversations.push(Conversation { channel, unread: item.unread, last_seq, recents: Vec::from_iter(last) });
    }
    let to_channel = |channel: ChannelRef| Channel { id: channel.channel_id, kind: channel.channel_type };
    let [left, unresolved] = [json.deletes, json.unresolved].map(|list| list.into_iter().map(to_channel).collect());
    Ok(ConversationPage { conversations, left, unresolved, next_cursor: json.next_cursor })
}

pub fn changes(json: MessageUpdatesResponse, channel: &Channel, epoch: u64) -> Result<Changes> {
    let MessageUpdatesResponse { updates, deleted, next_update_cursor: next_cursor, more, reset_required } = json;
    let mut updated = Vec::new();
    // The server repeats deletions as updates, for clients that know only edits.
    for update in updates.into_iter().filter(|update| update.is_deleted.is_none()) {
        updated.push(Message {
            from: update.from_uid.into_owned(),
            message_id: decimal(&update.message_id)?,
            message_seq: decimal(&update.message_seq)?,
            client_msg_no: update.client_msg_no.into_owned(),
            timestamp: update.timestamp.into(),
            ..content(channel, &update.payload, Some(update.revision), epoch)?
        });
    }
    let deleted = deleted.into_iter().map(|range| range.from_seq..=range.to_seq).collect();
    Ok(Changes { updated, deleted, next_cursor, more, reset_required })
}
