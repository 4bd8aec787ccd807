//! The conversation routes of upstream WuKongIM v3: the paged list, activation, and the binding of command channels
//! (http-api 7.10 to 7.12). Also the total of unread messages (7.15).

use super::settings::settings_of;
use super::{shorten_agent_id, upsert};
use crate::api::routes::ChannelRef;
use crate::api::routes::prelude::*;
use crate::api::streaming;
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use serde::de::DeserializeOwned;
use wukong_api::api::{
    ActivateConversation, BindCommands, ConversationPage, ConversationSummary, CountUnread, ListConversations,
    RequestSpec, RetryConversations, UnreadTotal,
};
use wukong_api::ids::{ChannelKey, channel};
use wukong_api::store::Record;
use wukong_hooks::message::update::revision_fields;
use wukong_types::conversations::ConversationParam;
use wukong_types::conversations::list::{
    ConversationListItem, ConversationListResponse, ListConversationsRequest, MessagePreview,
    RetryConversationsRequest, UnreadTotalResponse, ViewerParam,
};
use wukong_types::conversations::settings::ConversationSettings;

const NANOS_PER_MS: u64 = 1_000_000;
const CONVERSATION_EXAMPLE: &str = r#"{"uid":"ann","channel_id":"group1","channel_type":2}"#;

pub fn routes() -> Vec<Route> {
    routes! { "Conversations":
        list_conversations.coded_errors().example(r#"{"uid":"ann","limit":50}"#),
        retry_conversations
            .coded_errors()
            .example(r#"{"uid":"ann","channels":[{"channel_id":"group1","channel_type":2}]}"#),
        count_unread.coded_errors().example(r#"{"uid":"ann"}"#),
        activate_conversation.coded_errors().example(CONVERSATION_EXAMPLE),
        bind_commands.coded_errors().example(CONVERSATION_EXAMPLE),
        unbind_commands.coded_errors().example(CONVERSATION_EXAMPLE),
    }
}

/// Encodes the position of the next page as opaque text. `None` becomes the empty string.
pub fn encode_cursor(position: Option<impl Serialize>) -> Result<String, HttpError> {
    let bytes = position.map(|position| postcard::to_allocvec(&position)).transpose().map_err(HttpError::new)?;
    Ok(URL_SAFE_NO_PAD.encode(bytes.unwrap_or_default()))
}

/// Decodes the result of [`encode_cursor`].
pub fn decode_cursor<T: DeserializeOwned>(cursor: &str) -> Result<Option<T>, HttpError> {
    if cursor.is_empty() {
        return Ok(None);
    }
    let position = URL_SAFE_NO_PAD.decode(cursor).ok().and_then(|bytes| postcard::from_bytes(&bytes).ok());
    position.map(Some).ok_or_else(|| HttpError::new("cursor must be the next_cursor of the previous page"))
}

fn list_item(summary: ConversationSummary, settings: Option<ConversationSettings>) -> ConversationListItem {
    let active_at = summary.activated_ms.saturating_mul(NANOS_PER_MS);
    ConversationListItem {
        channel_id: summary.channel.id.to_string(),
        channel_type: summary.channel.kind,
        active_at,
        active_at_str: active_at.to_string(),
        read_seq: summary.read_seq,
        deleted_to_seq: summary.deleted_to,
        unread: summary.unread,
        last_message: summary.last_message.map(message_preview),
        settings,
    }
}

fn message_preview(record: Record) -> MessagePreview {
    MessagePreview {
        message_id: record.message_id,
        message_idstr: record.message_id.to_string(),
        message_seq: record.seq,
        from_uid: if &*record.from_uid == channel::SYSTEM_UID { "" } else { &record.from_uid }.to_owned(),
        client_msg_no: record.client_msg_no.to_string(),
        server_timestamp_ms: record.timestamp_ms,
        payload: STANDARD.encode(&record.payload),
        revision: record.revision().map(revision_fields),
    }
}

type PageResult = HandlerResult<ConversationListResponse>;

async fn fetch_page(
    api: &Api,
    viewer: ViewerParam,
    request: impl RequestSpec<Response = ConversationPage>,
) -> PageResult {
    let (mut page, reservation) = streaming::call_with_reservation(api, request).await?;
    let channels = page.conversations.iter().map(|summary| summary.channel.clone()).collect();
    let settings = settings_of(api, &viewer.uid.0, channels).await?;
    if viewer.peer_channel_id || api.settings.peer_channel_id {
        let listed = page.conversations.iter_mut().map(|summary| &mut summary.channel);
        for key in listed.chain(&mut page.deletes).chain(&mut page.unresolved) {
            shorten_agent_id(&viewer.uid.0, &mut key.id, key.kind);
        }
    }
    let to_ref = |key: ChannelKey| ChannelRef { channel_id: key.id.to_string(), channel_type: key.kind };
    let coverage = page.now_ms.saturating_mul(NANOS_PER_MS);
    let empty = ConversationListResponse {
        deletes: page.deletes.into_iter().map(to_ref).collect(),
        unresolved: page.unresolved.into_iter().map(to_ref).collect(),
        done: page.next.is_none(),
        next_cursor: encode_cursor(page.next)?,
        coverage,
        coverage_str: coverage.to_string(),
        tombstones_retained_since: 0,
        reset_required: false,
        conversations: Vec::new(),
    };
    let items = page.conversations.into_iter().zip(settings);
    let items = items.map(|(summary, settings)| streaming::encode(&list_item(summary, settings)));
    Ok(streaming::json_list(&empty, items, reservation))
}

/// Returns one page of a user's conversations, most recently activated first. Messages do not affect the order.
#[utoipa::path(post, path = "/conversation/list")]
async fn list_conversations(api: ApiState, Body(body): Body<ListConversationsRequest>) -> PageResult {
    let request =
        ListConversations { uid: body.viewer.uid.0.clone(), after: decode_cursor(&body.cursor)?, limit: body.limit };
    fetch_page(&api, body.viewer, request).await
}

#[derive(Deserialize, ToSchema)]
struct CountUnreadRequest {
    /// The user's uid.
    uid: Required,
    /// Also count the conversations that the user has muted.
    include_muted: bool,
}

/// Returns a user's total of unread messages, for a badge.
#[utoipa::path(post, path = "/conversation/unread")]
async fn count_unread(api: ApiState, Body(body): Body<CountUnreadRequest>) -> HandlerResult<UnreadTotalResponse> {
    let request = CountUnread { uid: body.uid.0, include_muted: body.include_muted };
    let UnreadTotal { unread, conversations, is_partial } = call_shard(&api, request).await?;
    Ok(Json::new(&UnreadTotalResponse { unread, conversations, is_partial }))
}

/// Returns the given conversations of a user in the format of `/conversation/list`.
#[utoipa::path(post, path = "/conversation/retry")]
async fn retry_conversations(api: ApiState, Body(body): Body<RetryConversationsRequest>) -> PageResult {
    let channels = body.channels.0.into_iter().map(|channel| channel.require_type().map(ChannelParam::into_key));
    let request = RetryConversations { uid: body.viewer.uid.0.clone(), channels: channels.collect::<Result<_, _>>()? };
    fetch_page(&api, body.viewer, request).await
}

/// Moves a conversation to the start of `/conversation/list`, where it then appears even without a message.
#[utoipa::path(post, path = "/conversations/activate")]
async fn activate_conversation(api: ApiState, Body(body): Body<ConversationParam>) -> HandlerResult {
    upsert(body, &api, |uid, channel_id, channel_type| ActivateConversation { uid, channel_id, channel_type }).await
}

/// Includes the later commands of a channel in a user's `/message/sync`, provided that the user may read the channel.
#[utoipa::path(post, path = "/message/cmd/bind")]
async fn bind_commands(api: ApiState, Body(body): Body<ConversationParam>) -> HandlerResult {
    let (uid, channel_id, channel_type) = body.into_parts()?;
    call_ok(&api, BindCommands { uid, channel_id, channel_type, bind: true }).await
}

/// Excludes the commands of a channel from a user's `/message/sync`. Online devices still receive them.
#[utoipa::path(post, path = "/message/cmd/unbind")]
async fn unbind_commands(api: ApiState, Body(body): Body<ConversationParam>) -> HandlerResult {
    let (uid, channel_id, channel_type) = body.into_parts()?;
    call_ok(&api, BindCommands { uid, channel_id, channel_type, bind: false }).await
}
