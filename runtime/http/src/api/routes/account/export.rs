//! The export of a user's data.
//!
//! A user can forge a cursor. Each page therefore makes the checks and the requests of `/channel/messagesync`.

use super::devices_of;
use crate::api::client::{ClientFeature, check_channel};
use crate::api::routes::conversations::conversation_floor;
use crate::api::routes::conversations::list::{decode_cursor, encode_cursor};
use crate::api::routes::conversations::settings::settings_of;
use crate::api::routes::members::profiles::{blocked_users, profiles_of};
use crate::api::routes::prelude::*;
use crate::api::routes::users::directory::patch_privacy;
use crate::api::streaming;
use wukong_api::api::{ChannelLocator, MessagePage, MessageSync, PrivacyPatch, UserChannels};
use wukong_api::error::{ErrorCode, Refusal};
use wukong_api::ids::channel::{check_uid, peer, person_key};
use wukong_api::ids::{ChannelKey, channel_type};
use wukong_hooks::message::message_with_events;
use wukong_hooks::message::reactions::with_reactions;
use wukong_types::account::{ExportPage, ExportedAccount, ExportedConversation};

/// Maximum number of messages in a page.
const PAGE_MESSAGES_MAX: i64 = 200;

type PageResult = HandlerResult<ExportPage<'static>>;

/// The start of a page.
#[derive(Serialize, Deserialize)]
struct Position {
    /// The channel, in stored form.
    channel: ChannelKey,
    /// The seq of the channel's last exported message, or 0.
    after_seq: u64,
}

pub(super) async fn export_account(api: ApiState, Call { subject, body, .. }: Call<op::ExportAccount>) -> PageResult {
    let uid = subject.uid.0;
    check_uid(&uid).map_err(Refusal::from)?;
    if let Some(position) = decode_cursor(&body.cursor)? {
        return conversation_page(&api, &uid, position).await;
    }
    let account = Some(read_account(&api, &uid).await?);
    Ok(Json::new(&ExportPage { account, ..page_before(next_channel(&api, &uid, None).await?)? }))
}

/// Returns a page without data, whose cursor is `next`.
fn page_before(next: Option<Position>) -> Result<ExportPage<'static>, HttpError> {
    Ok(ExportPage { more: next.is_some(), next_cursor: encode_cursor(next)?, ..ExportPage::default() })
}

/// Returns the start of the user's first channel after `after`, if there is one.
async fn next_channel(api: &Api, uid: &Text, after: Option<ChannelKey>) -> Result<Option<Position>, Refusal> {
    let channels = call_shard(api, UserChannels { uid: uid.clone(), after, limit: 1 }).await?;
    Ok(channels.into_iter().next().map(|channel| Position { channel, after_seq: 0 }))
}

async fn read_account(api: &Api, uid: &Text) -> Result<ExportedAccount, HttpError> {
    let mut profiles = profiles_of(api, &Actor::from_login_uid(uid.clone()), &[person_key(uid)]).await?;
    Ok(ExportedAccount {
        profile: profiles.pop().ok_or(Refusal::Busy)?,
        privacy: patch_privacy(api, uid.clone(), PrivacyPatch::default()).await?,
        blocked: blocked_users(api, uid).await?,
        devices: devices_of(api, uid.clone()).await?,
    })
}

/// `channel` is in client form.
async fn read_conversation(api: &Api, uid: &Text, channel: &ChannelKey) -> Result<ExportedConversation, HttpError> {
    let features = [ClientFeature::Groups, ClientFeature::Profiles];
    let has_profile = channel.kind == channel_type::GROUP && features.iter().any(|f| api.client_features.contains(f));
    let groups = Vec::from_iter(has_profile.then(|| channel.clone()));
    Ok(ExportedConversation {
        channel_id: channel.id.to_string(),
        channel_type: channel.kind,
        settings: settings_of(api, uid, vec![channel.clone()]).await?.pop().flatten(),
        profile: profiles_of(api, &Actor::from_login_uid(uid.clone()), &groups).await?.pop(),
    })
}

async fn conversation_page(api: &Api, uid: &Text, Position { channel: stored, after_seq }: Position) -> PageResult {
    let kind = stored.kind;
    let peer = peer(&stored.id, uid).filter(|_| kind == channel_type::PERSON);
    let id = peer.map_or_else(|| stored.id.clone(), Text::from);
    match check_channel(api, uid, &id, kind).await {
        Err(Refusal::Invalid(_) | Refusal::Coded(ErrorCode::ChannelNotAccessible)) => {
            return Ok(Json::new(&page_before(next_channel(api, uid, Some(stored)).await?)?));
        }
        result => result?,
    }
    let conversation = match after_seq {
        0 => Some(read_conversation(api, uid, &ChannelKey { id: id.clone(), kind }).await?),
        _ => None,
    };
    let actor = Actor::from_login_uid(uid.clone());
    let request = MessageSync {
        floor: conversation_floor(api, &actor, &ChannelLocator::new(actor.clone(), id.clone(), kind)).await?,
        channel_id: id.clone(),
        channel_type: kind,
        start: after_seq.saturating_add(1),
        limit: PAGE_MESSAGES_MAX,
        pull_up: true,
        ..MessageSync::new(actor)
    };
    let (page, reservation) = streaming::call_with_reservation(api, request).await?;
    let MessagePage { messages, events, reactions, more, .. } = page;
    // A read continues until it finds a message, so an empty page is the last one.
    let next = match messages.last().filter(|_| more) {
        Some(last) => Some(Position { channel: stored, after_seq: last.seq }),
        None => next_channel(api, uid, Some(stored)).await?,
    };
    let items = messages.into_iter().map(move |record| {
        streaming::encode(&with_reactions(message_with_events(&record, &id, kind, &events, true), &reactions))
    });
    Ok(streaming::json_list(&ExportPage { conversation, ..page_before(next)? }, items, reservation))
}
