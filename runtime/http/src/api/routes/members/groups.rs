//! Routes for groups with roles (http-api 6.12).

use super::profiles::{parse_patch, profiles_of};
use crate::api::routes::page_size;
use crate::api::routes::prelude::*;
use wukong_api::api::{ChangeGroup, CreateGroup, GroupOp, MemberPage, ReadMembers, Role, UserChannels};
use wukong_api::ids::{ChannelKey, channel_type};
use wukong_proto::Actor;
use wukong_types::ChannelRef;
use wukong_types::members::groups::{
    ChangeMembersRequest, CreateGroupRequest, GroupMember, GroupMembersRequest, GroupMembersResponse, GroupParam,
    LeaveGroupRequest, ListGroupsRequest, ListGroupsResponse, SetRoleRequest,
};

/// Maximum number of a user's channels, of any type, that one page of `/group/list` examines.
const SCANNED_MAX: u32 = 1_000;

pub fn routes() -> Vec<Route> {
    routes! { "Channels":
        create_group.coded_errors().example(r#"{"login_uid":"ann","request_id":"r1","uids":["bob"],"name":"Team"}"#),
        add_group_members.coded_errors().example(r#"{"channel_id":"group1","channel_type":2,"uids":["cat"]}"#),
        remove_group_members.audit(Audit::Always).coded_errors()
            .example(r#"{"channel_id":"group1","channel_type":2,"uids":["bob"]}"#),
        leave_group.coded_errors().example(r#"{"login_uid":"bob","channel_id":"group1","channel_type":2}"#),
        set_role.coded_errors().example(r#"{"channel_id":"group1","channel_type":2,"member_uid":"bob","role":1}"#),
        disband_group.audit(Audit::Always).coded_errors().example(r#"{"channel_id":"group1","channel_type":2}"#),
        list_group_members.coded_errors().example(r#"{"channel_id":"group1","channel_type":2}"#),
        list_groups.coded_errors().example(r#"{"login_uid":"ann"}"#),
    }
}

async fn change_group(api: &Api, group: GroupParam, op: GroupOp, uids: Vec<Text>) -> HandlerResult {
    call_ok(
        api,
        ChangeGroup { actor: Actor::from_login_uid(group.login_uid), channel: group.channel.into_key(), op, uids },
    )
    .await
}

/// Creates a group that the user owns, and returns its ID.
#[utoipa::path(post, path = "/group/create")]
async fn create_group(api: ApiState, Body(body): Body<CreateGroupRequest>) -> HandlerResult<ChannelRef> {
    let (owner, request_id, patch) = (body.login_uid.0, body.request_id.0, parse_patch(body.profile)?);
    let group = call_shard(&api, CreateGroup { owner, request_id, uids: body.uids.0, patch }).await?;
    Ok(Json::new(&ChannelRef { channel_id: group.id.to_string(), channel_type: group.kind }))
}

/// Adds members to a group, as its admin or owner.
#[utoipa::path(post, path = "/group/add")]
async fn add_group_members(api: ApiState, Body(body): Body<ChangeMembersRequest>) -> HandlerResult {
    change_group(&api, body.group, GroupOp::Add, body.uids.0).await
}

/// Removes members from a group, as its admin or owner. Only the owner removes admins.
#[utoipa::path(post, path = "/group/remove")]
async fn remove_group_members(api: ApiState, Body(body): Body<ChangeMembersRequest>) -> HandlerResult {
    change_group(&api, body.group, GroupOp::Remove, body.uids.0).await
}

/// Leaves a group. An owner who is not the last member must first transfer or disband the group.
#[utoipa::path(post, path = "/group/leave")]
async fn leave_group(api: ApiState, Body(body): Body<LeaveGroupRequest>) -> HandlerResult {
    let (actor, channel) = (body.login_uid.0, body.channel.into_key());
    call_ok(
        &api,
        ChangeGroup { uids: vec![actor.clone()], actor: Actor::from_login_uid(actor), channel, op: GroupOp::Remove },
    )
    .await
}

/// Changes the role of a member, as the owner of the group.
#[utoipa::path(post, path = "/group/role")]
async fn set_role(api: ApiState, Body(body): Body<SetRoleRequest>) -> HandlerResult {
    let role = match body.role {
        Some(0) => Role::Member,
        Some(1) => Role::Owner,
        Some(2) => Role::Admin,
        _ => return Err(HttpError::new("role is required and must be 0 (member), 1 (owner) or 2 (admin)")),
    };
    change_group(&api, body.group, GroupOp::SetRole(role), vec![body.member_uid.0]).await
}

/// Disbands a group, as its owner. The members can still read its history.
#[utoipa::path(post, path = "/group/disband")]
async fn disband_group(api: ApiState, Body(body): Body<GroupParam>) -> HandlerResult {
    change_group(&api, body, GroupOp::Disband, Vec::new()).await
}

/// Returns one page of a group's members with their roles. Only members may read it.
#[utoipa::path(post, path = "/group/members")]
async fn list_group_members(
    api: ApiState,
    Body(body): Body<GroupMembersRequest>,
) -> HandlerResult<GroupMembersResponse> {
    let (viewer, channel) = (Actor::from_login_uid(body.group.login_uid), body.group.channel.into_key());
    let (after, limit) = (Text::from(body.cursor), page_size(body.limit as usize, 100, 200) as u32);
    let MemberPage { record, list } = call_shard(&api, ReadMembers { viewer, channel, after, limit }).await?;
    let members = Vec::from_iter(list.entries.iter().map(|entry| GroupMember {
        uid: entry.uid.to_string(),
        role: record.role_of(&entry.uid) as u8,
        joined_at_ms: entry.since_ms,
    }));
    let next_cursor = members.last().filter(|_| list.more).map(|member| member.uid.clone()).unwrap_or_default();
    Ok(Json::new(&GroupMembersResponse { members, version: record.version, next_cursor, more: list.more }))
}

fn parse_cursor(cursor: &str) -> Result<ChannelKey, HttpError> {
    let key =
        cursor.split_once(':').and_then(|(kind, id)| Some(ChannelKey { id: id.into(), kind: kind.parse().ok()? }));
    key.ok_or_else(|| HttpError::new(format!("cursor must be the previous next_cursor, not \"{cursor:.40}\"")))
}

/// Returns one page of the user's groups, including those without messages. Disbanded groups are omitted.
#[utoipa::path(post, path = "/group/list")]
async fn list_groups(api: ApiState, Body(body): Body<ListGroupsRequest>) -> HandlerResult<ListGroupsResponse> {
    let (uid, limit) = (body.login_uid.0, page_size(body.limit as usize, 100, 100));
    let after = if body.cursor.is_empty() { None } else { Some(parse_cursor(&body.cursor)?) };
    let mut channels = call_shard(&api, UserChannels { uid: uid.clone(), after, limit: SCANNED_MAX }).await?;
    let mut next = channels.get(SCANNED_MAX as usize - 1).cloned();
    channels.retain(|channel| channel.kind == channel_type::GROUP);
    if channels.len() > limit {
        channels.truncate(limit);
        next = channels.last().cloned();
    }
    let mut groups = profiles_of(&api, &uid, &channels).await?;
    groups.retain(|profile| profile.group.as_ref().is_some_and(|group| !group.disbanded));
    let next_cursor = next.map(|channel| format!("{}:{}", channel.kind, channel.id)).unwrap_or_default();
    Ok(Json::new(&ListGroupsResponse { groups, more: !next_cursor.is_empty(), next_cursor }))
}
