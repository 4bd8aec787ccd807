//! Routes that list a user's conversations and move the user's read cursors (http-api 7). A conversation is a user's
//! view of one channel, with its unread count and recent messages.

use super::super::streaming;
use super::{
    Api, ChannelParam, Fields, HandlerResult, HttpError, LazyObject, RouteTable, call_expect_done, call_shard,
    response, unexpected_response,
};
use axum::extract::State;
use bytes::Bytes;
use serde::Serialize;
use std::sync::Arc;
use wukong_api::api::{ApiRequest, ApiResponse, ConversationSync, CursorMove};
use wukong_api::ids::ChannelKey;
use wukong_api::limits;
use wukong_hooks::message::ConversationItem;
use wukong_proto::Text;

/// The default number of messages per channel for `/conversation/syncByChannels`.
const MSG_COUNT_DEFAULT: i64 = 15;

pub(super) fn routes(table: RouteTable) -> RouteTable {
    table
        .post("/conversation/sync", sync)
        .post("/conversation/syncByChannels", sync_by_channels)
        .post("/conversation/channels", channels)
        .post("/conversations/clearUnread", clear_unread)
        .post("/conversations/setUnread", set_unread)
        .post("/conversations/delete", delete)
}

async fn fetch_conversations(api: &Api, request: ApiRequest) -> HandlerResult {
    match streaming::call_with_reservation(api, request).await? {
        (ApiResponse::Conversations(rows), reservation) => Ok(streaming::json_list(
            "[",
            rows.into_iter().map(|row| streaming::encode(&ConversationItem::from(&row))),
            "]",
            reservation,
        )),
        _ => Err(unexpected_response()),
    }
}

/// Handles `POST /conversation/sync`: returns a user's conversations with their recent messages.
pub async fn sync(State(api): State<Arc<Api>>, body: Bytes) -> HandlerResult {
    let fields = Fields::parse(&body)?;
    let request = ConversationSync {
        uid: Text::from(fields.required("uid")?),
        version: fields.large_i64("version")?,
        last_seqs: parse_last_seqs(&fields.text("last_msg_seqs")?),
        msg_count: fields.i64("msg_count")?,
        only_unread: fields.u8("only_unread")? == 1,
        exclude_types: fields.bytes("exclude_channel_types")?,
        page: fields.i64("page")?,
        page_size: fields.i64("page_size")?,
    };
    fetch_conversations(&api, ApiRequest::ConversationSync(request)).await
}

/// Parses `last_msg_seqs`, a list of `channel_id:channel_type:seq` entries separated by `|`. The channel id may contain
/// colons. Malformed entries are skipped.
fn parse_last_seqs(text: &str) -> Vec<(Text, u8, u64)> {
    let parse_entry = |entry: &str| {
        let mut parts = entry.rsplitn(3, ':');
        let (seq, kind, id) = (parts.next()?, parts.next()?, parts.next()?);
        Some((Text::from(id), kind.parse().ok()?, seq.parse().ok()?))
    };
    text.split('|').filter_map(parse_entry).collect()
}

/// Handles `POST /conversation/syncByChannels`: returns a user's conversations for the given channels.
pub async fn sync_by_channels(State(api): State<Arc<Api>>, body: Bytes) -> HandlerResult {
    let fields = Fields::parse(&body)?;
    let uid = Text::from(fields.required("uid")?);
    let objects = fields.objects("channels", limits::CONVERSATIONS_MAX as usize)?;
    if objects.is_empty() {
        return Err(HttpError::new("channels is required"));
    }
    let parse_channel =
        |object: LazyObject<'_>| ChannelParam::from_fields(&object.fields()?).map(|channel| (channel.id, channel.kind));
    let channels = objects.into_iter().map(parse_channel).collect::<Result<_, _>>()?;
    let msg_count = match fields.i64("msg_count")? {
        ..=0 => MSG_COUNT_DEFAULT,
        count => count,
    };
    fetch_conversations(&api, ApiRequest::SyncByChannels { uid, channels, msg_count }).await
}

/// An element of the `/conversation/channels` response.
#[derive(Serialize)]
struct ChannelJson<'a> {
    channel_id: &'a str,
    channel_type: u8,
}

impl<'a> From<&'a ChannelKey> for ChannelJson<'a> {
    fn from(channel: &'a ChannelKey) -> Self {
        Self { channel_id: channel.id.as_str(), channel_type: channel.kind }
    }
}

/// Handles `POST /conversation/channels`: lists the channels in which a user has a conversation.
pub async fn channels(State(api): State<Arc<Api>>, body: Bytes) -> HandlerResult {
    let uid = Text::from(Fields::parse(&body)?.required("uid")?);
    match call_shard(&api, ApiRequest::ConversationChannels { uid }).await? {
        ApiResponse::Channels(list) => Ok(response::raw(&list.iter().map(ChannelJson::from).collect::<Vec<_>>())),
        _ => Err(unexpected_response()),
    }
}

async fn move_cursor(api: &Api, fields: &Fields<'_>, to: CursorMove) -> HandlerResult {
    let uid = Text::from(fields.required("uid")?);
    let channel = ChannelParam::from_fields(fields)?.require_type()?;
    let request = ApiRequest::MoveCursor { uid, channel_id: channel.id, channel_type: channel.kind, to };
    call_expect_done(api, request).await.map(super::ok_response)
}

/// Handles `POST /conversations/clearUnread`: marks a conversation as read.
pub async fn clear_unread(State(api): State<Arc<Api>>, body: Bytes) -> HandlerResult {
    move_cursor(&api, &Fields::parse(&body)?, CursorMove::Clear).await
}

/// Handles `POST /conversations/setUnread`: sets the unread count or the read position of a conversation.
pub async fn set_unread(State(api): State<Arc<Api>>, body: Bytes) -> HandlerResult {
    let fields = Fields::parse(&body)?;
    if fields.has("readed_to_msg_seq") {
        return move_cursor(&api, &fields, CursorMove::ReadTo(fields.u64("readed_to_msg_seq")?)).await;
    }
    let unread = u64::try_from(fields.i64("unread")?).map_err(|_| HttpError::new("unread must not be negative"))?;
    move_cursor(&api, &fields, CursorMove::Unread(unread)).await
}

/// Handles `POST /conversations/delete`: removes a conversation from a user's list.
pub async fn delete(State(api): State<Arc<Api>>, body: Bytes) -> HandlerResult {
    let fields = Fields::parse(&body)?;
    let seq = fields.has("deleted_to_msg_seq").then(|| fields.u64("deleted_to_msg_seq")).transpose()?;
    move_cursor(&api, &fields, seq.map_or(CursorMove::Delete, CursorMove::DeleteTo)).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_seqs_allow_colons_and_skip_malformed_entries() {
        let list = parse_last_seqs("u2:1:17|a:b:2:3||x|y:1:z|g:300:1|h:2:18446744073709551615");
        let expected = [("u2", 1, 17), ("a:b", 2, 3), ("h", 2, u64::MAX)];
        assert_eq!(list, expected.map(|(id, kind, seq)| (Text::from(id), kind, seq)));
        assert_eq!(parse_last_seqs(""), []);
    }
}
