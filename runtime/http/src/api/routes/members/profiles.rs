//! Routes for profiles, blocking and the online query (http-api 6.12).

use super::skeleton::skeleton;
use super::{history_name, parse_history};
use crate::api::client::{ClientFeature, ProfileClaims};
use crate::api::route::TokenData;
use crate::api::routes::conversations::settings::settings_of;
use crate::api::routes::prelude::*;
use axum::Extension;
use std::collections::BTreeSet;
use wukong_api::api::{
    BlockUsers, ChangeGroup, ChangeList, GroupOp, GroupPatch, ListChange, OnlineStatus, ProfilePatch, ProfileView,
    ReadList, ReadProfile, Role, SetUserProfile, Validate,
};
use wukong_api::error::{ErrorCode, Refusal};
use wukong_api::ids::channel::{check_uid, person_key};
use wukong_api::ids::{ChannelKey, channel_type};
use wukong_api::store::lists::{ChannelRecord, ListKind};
use wukong_net::concurrent;
use wukong_types::members::profiles::{GroupInfo, Profile, ProfileChange, ProfilesResponse, UidsResponse};

/// Maximum number of concurrent shard calls of one request.
const READS_MAX: usize = 4;

pub fn routes() -> Vec<Route> {
    routes! { "Users":
        get_profiles.coded_errors(),
        set_profile.needs(TokenData::ProfileClaims).coded_errors(),
        block_users.coded_errors(),
        unblock_users.coded_errors(),
        list_blocked_users.coded_errors(),
        list_online_users.coded_errors(),
    }
}

pub(super) fn parse_patch(change: ProfileChange) -> Result<GroupPatch, HttpError> {
    let is_announcement = match change.post.as_deref() {
        None => None,
        Some("all") => Some(false),
        Some("admins") => Some(true),
        Some(other) => return Err(HttpError::new(format!("post must be \"all\" or \"admins\", not \"{other:.40}\""))),
    };
    let history = parse_history(change.history.as_deref().unwrap_or_default())?;
    let [name, avatar, extra] = [change.name, change.avatar, change.extra].map(|text| text.map(Text::from));
    Ok(GroupPatch { profile: ProfilePatch { name, avatar, extra }, is_announcement, history })
}

/// Reads the profiles that `viewer` may see. Apps pass all their conversations, so other channels are no error.
async fn read_views(api: &Api, viewer: &Actor, keys: &[ChannelKey]) -> Result<Vec<(ChannelKey, ProfileView)>, Refusal> {
    if let Actor::User(uid) = viewer {
        check_uid(uid)?;
    }
    let views = concurrent::try_map(keys, READS_MAX, |channel| async move {
        match call_shard(api, ReadProfile { viewer: viewer.clone(), channel: channel.clone() }).await {
            Ok(view) => Ok(Some((channel.clone(), view))),
            Err(Refusal::Invalid(_) | Refusal::Coded(ErrorCode::ChannelNotAccessible | ErrorCode::ChannelNotFound)) => {
                Ok(None)
            }
            Err(refusal) => Err(refusal),
        }
    });
    Ok(views.await?.into_iter().flatten().collect())
}

/// Returns the users in `views` who are connected and who show that to the viewer.
async fn online_users(api: &Api, views: &[(ChannelKey, ProfileView)]) -> Result<BTreeSet<Text>, Refusal> {
    let uids: Vec<Text> = views
        .iter()
        .filter(|(_, view)| view.record.is_none() && view.is_reachable)
        .map(|(key, _)| key.id.clone())
        .collect();
    if uids.is_empty() {
        return Ok(BTreeSet::new());
    }
    Ok(call_shard(api, OnlineStatus { uids }).await?.into_iter().map(|device| device.uid).collect())
}

fn group_info(record: &ChannelRecord, viewer: &Actor) -> GroupInfo {
    GroupInfo {
        owner: record.owner().map(Text::to_string).unwrap_or_default(),
        role: viewer.uid().map_or(Role::Member, |uid| record.role_of(uid)) as u8,
        member_count: record.list(ListKind::Members).count,
        post: String::from(if record.is_announcement { "admins" } else { "all" }),
        history: history_name(record.flags.history.unwrap_or_default()).to_owned(),
        disbanded: record.flags.disband,
        version: record.version,
    }
}

/// Converts the texts of a profile, which are the same for every reader.
pub(in crate::api::routes) fn to_profile(channel: &ChannelKey, profile: &wukong_api::api::Profile) -> Profile {
    Profile {
        channel_id: channel.id.to_string(),
        channel_type: channel.kind,
        name: profile.name.to_string(),
        skeleton: skeleton(if profile.name.is_empty() { &channel.id } else { &profile.name }),
        avatar: profile.avatar.to_string(),
        extra: profile.extra.to_string(),
        online: None,
        settings: None,
        group: None,
    }
}

/// Returns the profiles of those `channels` that `viewer` may read.
pub async fn profiles_of(api: &Api, viewer: &Actor, channels: &[ChannelKey]) -> Result<Vec<Profile>, HttpError> {
    let views = read_views(api, viewer, channels).await?;
    let shows_online = api.client_features.contains(&ClientFeature::Online);
    let online = if shows_online { online_users(api, &views).await? } else { BTreeSet::new() };
    let settings = match viewer {
        Actor::Backend => Vec::new(),
        Actor::User(uid) => settings_of(api, uid, views.iter().map(|(key, _)| key.clone()).collect()).await?,
    };
    let mut settings = settings.into_iter();
    let profiles = views.into_iter().map(|(channel, ProfileView { profile, record, .. })| Profile {
        online: (shows_online && record.is_none()).then(|| online.contains(&channel.id)),
        settings: settings.next().flatten(),
        group: record.map(|record| group_info(&record, viewer)),
        ..to_profile(&channel, &profile)
    });
    Ok(profiles.collect())
}

async fn get_profiles(
    api: ApiState,
    Call { subject, body, .. }: Call<op::GetProfiles>,
) -> HandlerResult<ProfilesResponse> {
    let channels = body.channels.0.into_iter().map(|channel| channel.require_type().map(ChannelParam::into_key));
    let channels = channels.collect::<Result<Vec<_>, _>>()?;
    let profiles = profiles_of(&api, &subject.actor, &channels).await?;
    Ok(Json::new(&ProfilesResponse { profiles }))
}

/// Replaces the name and the avatar with those in the claims of a JWT. The user cannot correct a claim, so an invalid
/// name is repaired and an invalid URL is ignored.
fn take_profile_from(ProfileClaims(claims): &ProfileClaims, change: &mut ProfileChange) {
    change.name = claims["name"].as_str().map(|name| {
        let mut name = name.replace(char::is_control, " ");
        name.truncate(name.floor_char_boundary(ProfilePatch::NAME_MAX));
        name
    });
    let is_valid = |url: &&str| url.len() <= ProfilePatch::TEXT_MAX && ProfilePatch::is_avatar_url(url);
    change.avatar = claims["picture"].as_str().filter(is_valid).map(str::to_owned);
}

async fn set_profile(
    api: ApiState,
    claims: Option<Extension<ProfileClaims>>,
    Call { subject, body, .. }: Call<op::SetProfile>,
) -> HandlerResult {
    let mut change = body.change;
    if let Some(Extension(claims)) = claims.filter(|_| body.channel_id.is_empty()) {
        take_profile_from(&claims, &mut change);
    }
    let patch = parse_patch(change)?;
    let has_rules = patch.is_announcement.is_some() || patch.history.is_some();
    if !body.channel_id.is_empty() {
        let channel = ChannelKey { id: body.channel_id.into(), kind: body.channel_type };
        if subject.actor.is_backend() && channel.kind == channel_type::PERSON && !has_rules {
            return call_ok(&api, SetUserProfile { uid: channel.id, patch: patch.profile, by_backend: true }).await;
        }
        let request = ChangeGroup { actor: subject.actor, channel, op: GroupOp::Update(patch), uids: Vec::new() };
        call_shard(&api, request).await?;
        return Ok(ok());
    }
    match subject.actor {
        Actor::User(uid) if body.channel_type == 0 && !has_rules => {
            call_ok(&api, SetUserProfile { uid: uid.into(), patch: patch.profile, by_backend: false }).await
        }
        _ => Err(HttpError::new("channel_id is required with channel_type, post or history, and without login_uid")),
    }
}

async fn block_users(api: ApiState, Call { subject, body, .. }: Call<op::BlockUsers>) -> HandlerResult {
    call_ok(&api, BlockUsers { uid: subject.login_uid.0, uids: body.uids.0 }).await
}

async fn unblock_users(api: ApiState, Call { subject, body, .. }: Call<op::UnblockUsers>) -> HandlerResult {
    let block = BlockUsers { uid: subject.login_uid.0, uids: body.uids.0 };
    block.check()?;
    let channel = person_key(&block.uid);
    let change = ListChange::Remove(block.uids);
    call_ok(&api, ChangeList { channel, list: ListKind::Denied, change }).await
}

async fn list_blocked_users(
    api: ApiState,
    Call { subject, .. }: Call<op::ListBlockedUsers>,
) -> HandlerResult<UidsResponse> {
    Ok(Json::new(&UidsResponse { uids: blocked_users(&api, &subject.login_uid.0).await? }))
}

/// Returns the users whom `uid` has blocked.
pub async fn blocked_users(api: &Api, uid: &Text) -> Result<Vec<String>, Refusal> {
    let channel = person_key(uid);
    let limit = BlockUsers::BLOCKED_MAX;
    let page = call_shard(api, ReadList { channel, list: ListKind::Denied, after: Text::EMPTY, limit }).await?;
    Ok(page.entries.iter().map(|entry| entry.uid.to_string()).collect())
}

async fn list_online_users(
    api: ApiState,
    Call { subject, body, .. }: Call<op::ListOnlineUsers>,
) -> HandlerResult<UidsResponse> {
    let users = Vec::from_iter(body.uids.0.iter().map(person_key));
    let views = read_views(&api, &subject.actor, &users).await?;
    let uids = online_users(&api, &views).await?.iter().map(Text::to_string).collect();
    Ok(Json::new(&UidsResponse { uids }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn long_claims_fit_in_a_profile() {
        let claims = ProfileClaims(json!({"name": "\u{609F}".repeat(50), "picture": "x".repeat(1_025)}));
        let mut change = ProfileChange::default();
        take_profile_from(&claims, &mut change);
        assert_eq!(to_json(&change), json!({"name": "\u{609F}".repeat(42)}));
    }
}
