//! Routes for profiles, blocking and the online query (http-api 6.12).

use super::parse_history;
use crate::api::client::ClientFeature;
use crate::api::routes::conversations::settings::settings_of;
use crate::api::routes::prelude::*;
use std::collections::BTreeSet;
use wukong_api::api::{
    BlockUsers, ChangeGroup, ChangeList, GroupOp, GroupPatch, ListChange, OnlineStatus, ProfilePatch, ProfileView,
    ReadList, ReadProfile, SetUserProfile, Validate,
};
use wukong_api::config::HistoryVisibility;
use wukong_api::error::{ErrorCode, Refusal};
use wukong_api::ids::channel::{check_uid, person_key};
use wukong_api::ids::{ChannelKey, channel_type};
use wukong_api::store::lists::{ChannelRecord, ListKind};
use wukong_net::concurrent;
use wukong_proto::Actor;
use wukong_types::members::profiles::{
    BlockRequest, BlockedUsersRequest, GroupInfo, OnlineUsersRequest, Profile, ProfileChange, ProfilesRequest,
    ProfilesResponse, SetProfileRequest, UidsResponse,
};

/// Maximum number of concurrent shard calls of one request.
const READS_MAX: usize = 4;

pub fn routes() -> Vec<Route> {
    routes! { "Users":
        get_profiles.coded_errors().example(r#"{"channels":[{"channel_id":"ann","channel_type":1}]}"#),
        set_profile.coded_errors().example(r#"{"login_uid":"ann","name":"Ann"}"#),
        block_users.coded_errors().example(r#"{"login_uid":"ann","uids":["eve"]}"#),
        unblock_users.coded_errors().example(r#"{"login_uid":"ann","uids":["eve"]}"#),
        list_blocked_users.coded_errors().example(r#"{"login_uid":"ann"}"#),
        list_online_users.coded_errors().example(r#"{"login_uid":"bob","uids":["ann"]}"#),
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
async fn read_views(api: &Api, viewer: &Text, keys: &[ChannelKey]) -> Result<Vec<(ChannelKey, ProfileView)>, Refusal> {
    if !viewer.is_empty() {
        check_uid(viewer)?;
    }
    let views = concurrent::try_map(keys, READS_MAX, |channel| async move {
        match call_shard(api, ReadProfile { viewer: Actor::from_login_uid(viewer.clone()), channel: channel.clone() })
            .await
        {
            Ok(view) => Ok(Some((channel.clone(), view))),
            Err(Refusal::Invalid(_) | Refusal::Coded(ErrorCode::ChannelNotAccessible | ErrorCode::ChannelNotFound)) => {
                Ok(None)
            }
            Err(refusal) => Err(refusal),
        }
    });
    Ok(views.await?.into_iter().flatten().collect())
}

/// Returns the users in `views` who are connected and whom the viewer may reach.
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

fn group_info(record: &ChannelRecord, viewer: &str) -> GroupInfo {
    GroupInfo {
        owner: record.owner().map(Text::to_string).unwrap_or_default(),
        role: record.role_of(viewer) as u8,
        member_count: record.list(ListKind::Members).count,
        post: String::from(if record.is_announcement { "admins" } else { "all" }),
        history: String::from(if record.flags.history == Some(HistoryVisibility::Joined) { "joined" } else { "all" }),
        disbanded: record.flags.disband,
        version: record.version,
    }
}

/// Returns the profiles of those `channels` that `viewer` may read. An empty `viewer` is the backend.
pub(super) async fn profiles_of(api: &Api, viewer: &Text, channels: &[ChannelKey]) -> Result<Vec<Profile>, HttpError> {
    let views = read_views(api, viewer, channels).await?;
    let shows_online = api.client_features.contains(&ClientFeature::Online);
    let online = if shows_online { online_users(api, &views).await? } else { BTreeSet::new() };
    let conversations = if viewer.is_empty() { Vec::new() } else { views.iter().map(|(key, _)| key.clone()).collect() };
    let mut settings = settings_of(api, viewer, conversations).await?.into_iter();
    let profiles = views.into_iter().map(|(channel, ProfileView { profile, record, .. })| Profile {
        channel_id: channel.id.to_string(),
        channel_type: channel.kind,
        name: profile.name.to_string(),
        avatar: profile.avatar.to_string(),
        extra: profile.extra.to_string(),
        online: (shows_online && record.is_none()).then(|| online.contains(&channel.id)),
        settings: settings.next().flatten(),
        group: record.map(|record| group_info(&record, viewer)),
    });
    Ok(profiles.collect())
}

/// Returns the profiles of users, and of the groups in which the reader is a member.
#[utoipa::path(post, path = "/profile/get")]
async fn get_profiles(api: ApiState, Body(body): Body<ProfilesRequest>) -> HandlerResult<ProfilesResponse> {
    let channels = body.channels.0.into_iter().map(|channel| channel.require_type().map(ChannelParam::into_key));
    let channels = channels.collect::<Result<Vec<_>, _>>()?;
    let profiles = profiles_of(&api, &Text::from(body.login_uid), &channels).await?;
    Ok(Json::new(&ProfilesResponse { profiles }))
}

/// Changes the user's own profile, or the profile and the rules of a group as its admin.
#[utoipa::path(post, path = "/profile/set")]
async fn set_profile(api: ApiState, Body(body): Body<SetProfileRequest>) -> HandlerResult {
    let (uid, patch) = (Text::from(body.login_uid), parse_patch(body.change)?);
    let has_rules = patch.is_announcement.is_some() || patch.history.is_some();
    if !body.channel_id.is_empty() {
        let channel = ChannelKey { id: body.channel_id.into(), kind: body.channel_type };
        if uid.is_empty() && channel.kind == channel_type::PERSON && !has_rules {
            return call_ok(&api, SetUserProfile { uid: channel.id, patch: patch.profile, by_backend: true }).await;
        }
        return call_ok(
            &api,
            ChangeGroup { actor: Actor::from_login_uid(uid), channel, op: GroupOp::Update(patch), uids: Vec::new() },
        )
        .await;
    }
    if uid.is_empty() || body.channel_type != 0 || has_rules {
        return Err(HttpError::new("channel_id is required with channel_type, post or history, and without login_uid"));
    }
    call_ok(&api, SetUserProfile { uid, patch: patch.profile, by_backend: false }).await
}

/// Blocks users. They can no longer send to the user, add the user to groups, or see the user's online status.
#[utoipa::path(post, path = "/user/block")]
async fn block_users(api: ApiState, Body(body): Body<BlockRequest>) -> HandlerResult {
    call_ok(&api, BlockUsers { uid: body.login_uid.0, uids: body.uids.0 }).await
}

/// Unblocks users.
#[utoipa::path(post, path = "/user/unblock")]
async fn unblock_users(api: ApiState, Body(body): Body<BlockRequest>) -> HandlerResult {
    let block = BlockUsers { uid: body.login_uid.0, uids: body.uids.0 };
    block.check()?;
    let (channel, change) = (person_key(&block.uid), ListChange::Remove(block.uids));
    call_ok(&api, ChangeList { channel, list: ListKind::Denied, change }).await
}

/// Lists the users whom the user has blocked, up to 1,000.
#[utoipa::path(post, path = "/user/blocked")]
async fn list_blocked_users(api: ApiState, Body(body): Body<BlockedUsersRequest>) -> HandlerResult<UidsResponse> {
    let (channel, limit) = (person_key(&body.login_uid.0), BlockUsers::BLOCKED_MAX);
    let page = call_shard(&api, ReadList { channel, list: ListKind::Denied, after: Text::EMPTY, limit }).await?;
    Ok(Json::new(&UidsResponse { uids: page.entries.iter().map(|entry| entry.uid.to_string()).collect() }))
}

/// Returns those of the given users who are connected. A user who accepts no messages from the caller is omitted.
#[utoipa::path(post, path = "/user/online")]
async fn list_online_users(api: ApiState, Body(body): Body<OnlineUsersRequest>) -> HandlerResult<UidsResponse> {
    let users = Vec::from_iter(body.uids.0.iter().map(person_key));
    let views = read_views(&api, &Text::from(body.login_uid), &users).await?;
    let uids = online_users(&api, &views).await?.iter().map(Text::to_string).collect();
    Ok(Json::new(&UidsResponse { uids }))
}
