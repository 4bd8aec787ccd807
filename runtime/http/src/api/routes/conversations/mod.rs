//! Routes that list a user's conversations and move the user's read cursors (http-api 7). A conversation is a user's
//! view of one channel, with its unread count and recent messages.

pub(super) mod list;
pub(super) mod settings;

use super::prelude::*;
use super::{ChannelRef, UserParam};
use crate::api::streaming;
use axum::http::HeaderValue;
use axum::response::IntoResponse;
use settings::settings_of_entries;
use wukong_api::api::{
    ChannelLocator, Conversation, ConversationChannels, ConversationState, ConversationSync, CursorMove, LastMessage,
    MoveCursor, ReadConversationFloor, RequestSpec, SyncByChannels,
};
use wukong_api::error::Refusal;
use wukong_api::ids::access;
use wukong_api::ids::{ChannelKey, channel, channel_type};
use wukong_api::limits;
use wukong_hooks::message::encode_conversation;
use wukong_types::conversations::ConversationItem;

/// The default number of messages per channel for `/conversation/syncByChannels`.
const MSG_COUNT_DEFAULT: i64 = 15;
/// The maximum length of `exclude_channel_types`. The shard searches that list once for each conversation.
const EXCLUDED_TYPES_MAX: usize = 256;

pub(super) fn routes() -> Vec<Route> {
    routes! { "Conversations":
        sync_conversations,
        clear_unread,
        set_unread,
        delete_conversation,
        sync_conversations_by_channels,
        list_conversation_channels,
    }
}

type Conversations = HandlerResult<Array<ConversationItem<'static>>>;

/// Replaces the stored id of the agent channel of the user `uid` with the agent's uid, as in a RECV. The agent itself
/// keeps the stored id, because it can address the channel by no other id.
pub(super) fn shorten_agent_id(uid: &str, id: &mut Text, kind: u8) {
    if let Some((_, agent)) = channel::split(id).filter(|(user, _)| kind == channel_type::AGENT && *user == uid) {
        *id = Text::from(agent);
    }
}

/// Runs a sync for the user `uid`. If `has_peer_ids` is set, the response has the channel ids of that user's RECVs.
/// `build` returns the request for a value of [`ConversationSync::is_small`].
async fn fetch_conversations<R: RequestSpec<Response = Vec<Conversation>>>(
    api: &Api,
    build: impl Fn(bool) -> R,
    uid: Text,
    has_peer_ids: bool,
) -> Conversations {
    // Try a small sync first, which reserves less memory. The response budget admits only three full-size calls per
    // CPU, too few to share quorum rounds and storage reads.
    let (mut rows, reservation) = match streaming::call_with_reservation(api, build(true)).await {
        Err(error) if error == HttpError::from(ConversationSync::NOT_SMALL) => {
            streaming::call_with_reservation(api, build(false)).await?
        }
        result => result?,
    };
    let is_partial = rows.iter().any(|row| row.state == ConversationState::Unresolved);
    rows.retain(|row| row.state != ConversationState::Unresolved);
    let is_truncated = rows.len() >= limits::CONVERSATIONS_MAX as usize;
    let settings = settings_of_entries(api, &uid, &rows).await?;
    let peer_channel_id = has_peer_ids || api.settings.peer_channel_id;
    let items = rows.into_iter().zip(settings).map(move |(mut row, settings)| {
        if has_peer_ids {
            shorten_agent_id(&uid, &mut row.channel_id, row.channel_type);
        }
        if row.channel_type == channel_type::AGENT || (peer_channel_id && row.channel_type == channel_type::PERSON) {
            row.stored_id = row.channel_id.clone();
        }
        encode_conversation(&row, settings)
    });
    let empty = Array(Vec::<ConversationItem<'static>>::new());
    let mut response = streaming::json_list(&empty, items, reservation).into_response();
    if is_partial {
        response.headers_mut().insert("x-wk-partial", HeaderValue::from_static("true"));
    }
    if is_truncated {
        response.headers_mut().insert("x-wk-truncated", HeaderValue::from_static("true"));
    }
    Ok(Json::from_response(response))
}

async fn sync_conversations(api: ApiState, Call { subject, body, .. }: Call<op::SyncConversations>) -> Conversations {
    let count = body.exclude_channel_types.0.len();
    if count > EXCLUDED_TYPES_MAX {
        return Err(HttpError::new(format!("exclude_channel_types has {count} elements; list each type only once")));
    }
    let uid = subject.uid.0;
    let has_peer_ids = subject.peer_channel_id || api.settings.peer_channel_id;
    // The uid is copied into entries, so check its length first.
    channel::check_uid(&uid).map_err(Refusal::from)?;
    let mut last_seqs = parse_last_seqs(&body.last_msg_seqs);
    for (id, ..) in last_seqs.iter_mut().filter(|(id, kind, _)| *kind == channel_type::AGENT && !id.contains('@')) {
        *id = Text::concat([uid.as_str(), "@", id.as_str()]);
    }
    let request = ConversationSync {
        uid: uid.clone(),
        version: body.version.0,
        last_seqs,
        msg_count: body.msg_count,
        only_unread: body.only_unread == 1,
        exclude_types: body.exclude_channel_types.0,
        page: body.page,
        page_size: body.page_size,
        page_id: body.page_id,
        is_small: true,
    };
    fetch_conversations(&api, |is_small| ConversationSync { is_small, ..request.clone() }, uid, has_peer_ids).await
}

/// Parses `last_msg_seqs`, a list of `channel_id:channel_type:seq` entries separated by `|`. The channel id may contain
/// both separators. A part without a numeric type therefore belongs to the id of the next entry. Other malformed
/// entries are skipped. Parsing stops one entry above the limit, and the request is then rejected.
fn parse_last_seqs(text: &str) -> Vec<(Text, u8, u64)> {
    // The ids share one buffer.
    let buffer = Text::from(text);
    let text = buffer.as_str();
    let mut id_start = 0_usize;
    let mut next_start = 0_usize;
    let parse_part = |part: &[u8]| {
        let start = next_start;
        next_start += part.len() + 1;
        let (id_suffix, kind, seq) = channel::split_last_seq(&text[start..start + part.len()])?;
        let id = buffer.slice_ref(&text[id_start..start + id_suffix.len()]);
        id_start = next_start;
        Some((id, kind.try_into().ok()?, seq.parse().ok()?))
    };
    text.as_bytes().split(|byte| *byte == b'|').filter_map(parse_part).take(limits::LAST_SEQS_MAX + 1).collect()
}

async fn sync_conversations_by_channels(
    api: ApiState,
    Call { body, .. }: Call<op::SyncConversationsByChannels>,
) -> Conversations {
    if body.channels.0.is_empty() {
        return Err(HttpError::new("channels is required"));
    }
    let channels = body.channels.0.into_iter().map(|channel| (channel.channel_id.0, channel.channel_type)).collect();
    let msg_count = if body.msg_count > 0 { body.msg_count } else { MSG_COUNT_DEFAULT };
    let request = SyncByChannels { uid: body.uid.0.clone(), channels, msg_count, is_small: true };
    fetch_conversations(&api, |is_small| SyncByChannels { is_small, ..request.clone() }, body.uid.0, false).await
}

async fn list_conversation_channels(
    api: ApiState,
    Call { body, .. }: Call<op::ListConversationChannels>,
) -> HandlerResult<Array<ChannelRef>> {
    let keys = call_shard(&api, ConversationChannels { uid: body.uid.0 }).await?.into_iter();
    Ok(Json::new(&Array(
        keys.map(|key| ChannelRef { channel_id: key.id.to_string(), channel_type: key.kind }).collect(),
    )))
}

/// Returns the seq up to which a user has deleted the conversation. The backend applies its own rule, and gets 0.
pub(super) async fn conversation_floor(api: &Api, caller: &Actor, locator: &ChannelLocator) -> Result<u64, Refusal> {
    match caller {
        Actor::Backend => Ok(0),
        Actor::User(_) => Ok(call_shard(api, ReadConversationFloor { locator: locator.clone() }).await?.0),
    }
}

/// Runs a request that creates the conversation's row if it is missing. `build` gets the uid, the channel ID and the
/// channel type.
///
/// A user can invent any number of channels that need no membership, such as direct chats. If the caller is a user, the
/// request therefore changes nothing if such a channel has never had a message.
pub(super) async fn upsert<R: RequestSpec<Response = ()>>(
    api: &Api,
    caller: &Actor,
    user: UserParam,
    channel: ChannelParam,
    build: impl FnOnce(Text, Text, u8) -> R,
) -> HandlerResult {
    let ChannelKey { id, kind } = channel.require_type()?.into_key();
    let mut request = build(user.uid.0, id.clone(), kind);
    if let Actor::User(uid) = caller
        && access::resolve(uid, &id, kind).is_ok_and(|channel| access::has_conversation(uid, &channel, 0))
    {
        let locator = ChannelLocator::new(caller.clone(), id, kind);
        let (page, _) = streaming::call_with_reservation(api, LastMessage { locator }).await?;
        if page.end == 0 {
            request.normalize_and_check()?;
            return Ok(ok());
        }
    }
    call_ok(api, request).await
}

/// Returns the `build` argument of [`upsert`] for a move of the read position.
fn move_cursor(to: CursorMove) -> impl FnOnce(Text, Text, u8) -> MoveCursor {
    move |uid, channel_id, channel_type| MoveCursor { uid, channel_id, channel_type, to }
}

async fn clear_unread(api: ApiState, Call { caller, subject, body }: Call<op::ClearUnread>) -> HandlerResult {
    upsert(&api, &caller, subject, body.channel, move_cursor(CursorMove::Clear)).await
}

async fn set_unread(api: ApiState, Call { caller, subject, body }: Call<op::SetUnread>) -> HandlerResult {
    let to = body.readed_to_msg_seq.map(CursorMove::ReadTo).or(body.unread.try_into().ok().map(CursorMove::Unread));
    let to = to.ok_or_else(|| HttpError::new("unread must not be negative"))?;
    upsert(&api, &caller, subject, body.channel, move_cursor(to)).await
}

async fn delete_conversation(api: ApiState, Call { subject, body, .. }: Call<op::DeleteConversation>) -> HandlerResult {
    let ChannelKey { id: channel_id, kind: channel_type } = body.channel.require_type()?.into_key();
    let to = body.deleted_to_msg_seq.map_or(CursorMove::Delete, CursorMove::DeleteTo);
    call_ok(&api, MoveCursor { uid: subject.uid.0, channel_id, channel_type, to }).await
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

    #[test]
    fn id_can_get_messages_only_if_it_adds_no_last_seqs() {
        let pieces = ["", "a", "|", ":", ":1"];
        for number in 1..5_usize.pow(6) {
            let id: String = (0..6).map(|place| pieces[number / 5_usize.pow(place) % 5]).collect();
            let expected =
                [("x", 1, 2), (id.as_str(), 1, 3), ("y", 1, 4)].map(|(id, kind, seq)| (Text::from(id), kind, seq));
            let is_intact = parse_last_seqs(&format!("x:1:2|{id}:1:3|y:1:4")) == expected;
            assert_eq!(wukong_api::ids::channel::stored_key_for_send(&id, "auth0|bob", 1).is_ok(), is_intact, "{id}");
        }
    }

    /// The user IDs of Auth0 have the form `provider|id` or `provider|connection|id`.
    #[test]
    fn last_seqs_allow_bars_in_ids() {
        let list = parse_last_seqs("auth0|65f1:1:2|g:2:undefined|samlp|urn:a:b|7:1:3|ann||desk:3:4");
        let expected = [("auth0|65f1", 1, 2), ("samlp|urn:a:b|7", 1, 3), ("ann||desk", 3, 4)];
        assert_eq!(list, expected.map(|(id, kind, seq)| (Text::from(id), kind, seq)));
    }
}
