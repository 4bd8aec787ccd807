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
use wukong_types::conversations::list::{
    ConversationListItem, ConversationListResponse, MessagePreview, UnreadTotalResponse,
};
use wukong_types::conversations::settings::ConversationSettings;
use wukong_types::subject::{UserParam, ViewerParam};

const NANOS_PER_MS: u64 = 1_000_000;

pub fn routes() -> Vec<Route> {
    routes! { "Conversations":
        list_conversations.coded_errors(),
        retry_conversations.coded_errors(),
        count_unread.coded_errors(),
        activate_conversation.coded_errors(),
        bind_commands.coded_errors(),
        unbind_commands.coded_errors(),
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

async fn list_conversations(api: ApiState, Call { subject, body, .. }: Call<op::ListConversations>) -> PageResult {
    let request =
        ListConversations { uid: subject.uid.0.clone(), after: decode_cursor(&body.cursor)?, limit: body.limit };
    fetch_page(&api, subject, request).await
}

async fn count_unread(
    api: ApiState,
    Call { subject, body, .. }: Call<op::CountUnread>,
) -> HandlerResult<UnreadTotalResponse> {
    let request = CountUnread { uid: subject.uid.0, include_muted: body.include_muted };
    let UnreadTotal { unread, conversations, is_partial } = call_shard(&api, request).await?;
    Ok(Json::new(&UnreadTotalResponse { unread, conversations, is_partial }))
}

async fn retry_conversations(api: ApiState, Call { subject, body, .. }: Call<op::RetryConversations>) -> PageResult {
    let channels = body.channels.0.into_iter().map(|channel| channel.require_type().map(ChannelParam::into_key));
    let request = RetryConversations { uid: subject.uid.0.clone(), channels: channels.collect::<Result<_, _>>()? };
    fetch_page(&api, subject, request).await
}

async fn activate_conversation(
    api: ApiState,
    Call { caller, subject, body }: Call<op::ActivateConversation>,
) -> HandlerResult {
    let build = |uid, channel_id, channel_type| ActivateConversation { uid, channel_id, channel_type };
    upsert(&api, &caller, subject, body.channel, build).await
}

async fn set_binding(api: &Api, user: UserParam, channel: ChannelParam, bind: bool) -> HandlerResult {
    let ChannelKey { id: channel_id, kind: channel_type } = channel.require_type()?.into_key();
    call_ok(api, BindCommands { uid: user.uid.0, channel_id, channel_type, bind }).await
}

async fn bind_commands(api: ApiState, Call { subject, body, .. }: Call<op::BindCommands>) -> HandlerResult {
    set_binding(&api, subject, body.channel, true).await
}

async fn unbind_commands(api: ApiState, Call { subject, body, .. }: Call<op::UnbindCommands>) -> HandlerResult {
    set_binding(&api, subject, body.channel, false).await
}
