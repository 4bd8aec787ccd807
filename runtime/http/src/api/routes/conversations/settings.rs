//! Routes for a user's settings of conversations, and the user's change feeds (http-api 7.13, 7.14, 7.16).

use super::shorten_agent_id;
use crate::api::routes::messages::updates::parse_cursor;
use crate::api::routes::prelude::*;
use wukong_api::api::{
    Conversation, ConversationSettingsRow, ConversationState, NotifyLevel, ReadConversationSettings,
    SetConversationSettings, SettingsPatch, SyncConversationSettings, SyncReadState,
};
use wukong_api::ids::ChannelKey;
use wukong_types::conversations::settings::{
    ConversationSettings, ConversationSettingsItem, ConversationSettingsResponse, ReadStateItem, ReadStateResponse,
};

pub fn routes() -> Vec<Route> {
    routes! { "Conversations":
        set_conversation_settings.coded_errors(),
        sync_conversation_settings.coded_errors(),
        sync_read_state.coded_errors(),
    }
}

const fn level_name(level: NotifyLevel) -> &'static str {
    match level {
        NotifyLevel::All => "all",
        NotifyLevel::Mentions => "mentions",
        NotifyLevel::Nothing => "none",
    }
}

fn parse_level(name: &str) -> Result<NotifyLevel, HttpError> {
    let levels = [NotifyLevel::All, NotifyLevel::Mentions, NotifyLevel::Nothing];
    let level = levels.into_iter().find(|level| level_name(*level) == name);
    level.ok_or_else(|| HttpError::new(format!("notify must be all, mentions or none, not \"{name:.40}\"")))
}

fn settings_json(row: ConversationSettingsRow) -> ConversationSettings {
    let ConversationSettingsRow { position, notify, mute_until, pinned } = row;
    ConversationSettings { notify: level_name(notify).to_owned(), mute_until, pinned, version: position }
}

/// Returns the settings of each of the user's `channels`, or `None` where they were never changed.
pub async fn settings_of(
    api: &Api,
    uid: &Text,
    channels: Vec<ChannelKey>,
) -> Result<Vec<Option<ConversationSettings>>, HttpError> {
    if channels.is_empty() {
        return Ok(Vec::new());
    }
    let rows = call_shard(api, ReadConversationSettings { uid: uid.clone(), channels }).await?;
    Ok(rows.into_iter().map(changed_settings).collect())
}

fn changed_settings(row: ConversationSettingsRow) -> Option<ConversationSettings> {
    (row.position > 0).then(|| settings_json(row))
}

/// Like [`settings_of`], for the entries of a sync. Calls no shard if all of them have their settings.
pub(super) async fn settings_of_entries(
    api: &Api,
    uid: &Text,
    entries: &[Conversation],
) -> Result<Vec<Option<ConversationSettings>>, HttpError> {
    let included = entries.iter().map(|entry| match entry.state {
        ConversationState::ListedWithSettings(row) => Some(changed_settings(row)),
        _ => None,
    });
    if let Some(settings) = included.collect() {
        return Ok(settings);
    }
    let channels = entries.iter().map(|entry| ChannelKey { id: entry.channel_id.clone(), kind: entry.channel_type });
    settings_of(api, uid, channels.collect()).await
}

async fn set_conversation_settings(
    api: ApiState,
    Call { subject, body, .. }: Call<op::SetConversationSettings>,
) -> HandlerResult {
    let channel = body.channel.require_type()?.into_key();
    let notify = body.notify.as_deref().map(parse_level).transpose()?;
    let patch = SettingsPatch { notify, mute_until: body.mute_until, pinned: body.pinned };
    call_ok(&api, SetConversationSettings { uid: subject.uid.0, channel, patch }).await
}

async fn sync_conversation_settings(
    api: ApiState,
    Call { subject, body, .. }: Call<op::SyncConversationSettings>,
) -> HandlerResult<ConversationSettingsResponse> {
    let uid = subject.uid.0;
    let cursor = parse_cursor("cursor", &body.cursor)?;
    let page = call_shard(&api, SyncConversationSettings { uid: uid.clone(), cursor, limit: body.limit }).await?;
    let items = page.conversations.into_iter().map(|(ChannelKey { mut id, kind }, row)| {
        if subject.peer_channel_id || api.settings.peer_channel_id {
            shorten_agent_id(&uid, &mut id, kind);
        }
        ConversationSettingsItem { channel_id: id.to_string(), channel_type: kind, settings: settings_json(row) }
    });
    Ok(Json::new(&ConversationSettingsResponse {
        next_cursor: page.next.to_string(),
        more: page.more,
        reset_required: page.reset_required,
        conversations: items.collect(),
    }))
}

async fn sync_read_state(
    api: ApiState,
    Call { subject, body, .. }: Call<op::SyncReadState>,
) -> HandlerResult<ReadStateResponse> {
    let uid = subject.uid.0;
    let cursor = parse_cursor("cursor", &body.cursor)?;
    let request = SyncReadState { page: SyncConversationSettings { uid: uid.clone(), cursor, limit: body.limit } };
    let page = call_shard(&api, request).await?;
    let items =
        page.conversations.into_iter().map(|(ChannelKey { mut id, kind }, readed_to_msg_seq, deleted_to_msg_seq)| {
            if subject.peer_channel_id || api.settings.peer_channel_id {
                shorten_agent_id(&uid, &mut id, kind);
            }
            ReadStateItem { channel_id: id.to_string(), channel_type: kind, readed_to_msg_seq, deleted_to_msg_seq }
        });
    Ok(Json::new(&ReadStateResponse {
        next_cursor: page.next.to_string(),
        more: page.more,
        reset_required: page.reset_required,
        conversations: items.collect(),
    }))
}
