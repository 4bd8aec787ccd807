//! Routes for groups with roles (http-api 6.12).

use super::profiles::{parse_patch, profiles_of};
use crate::api::routes::page_size;
use crate::api::routes::prelude::*;
use wukong_api::api::{ChangeGroup, CreateGroup, GroupOp, MemberPage, ReadMembers, Role, UserChannels};
use wukong_api::ids::{ChannelKey, channel_type};
use wukong_types::ChannelRef;
use wukong_types::members::groups::{GroupMember, GroupMembersResponse, ListGroupsResponse};

/// Maximum number of a user's channels, of any type, that one page of `/group/list` examines.
const SCANNED_MAX: u32 = 1_000;

pub fn routes() -> Vec<Route> {
    routes! { "Channels":
        create_group.coded_errors(),
        add_group_members.coded_errors(),
        remove_group_members.audit(Audit::Always).coded_errors(),
        leave_group.coded_errors(),
        set_role.coded_errors(),
        disband_group.audit(Audit::Always).coded_errors(),
        list_group_members.coded_errors(),
        list_groups.coded_errors(),
    }
}

async fn change_group(api: &Api, actor: Actor, group: ChannelParam, op: GroupOp, uids: Vec<Text>) -> HandlerResult {
    call_ok(api, ChangeGroup { actor, channel: group.into_key(), op, uids }).await
}

async fn create_group(api: ApiState, Call { subject, body, .. }: Call<op::CreateGroup>) -> HandlerResult<ChannelRef> {
    let patch = parse_patch(body.profile)?;
    let request = CreateGroup { owner: subject.login_uid.0, request_id: body.request_id.0, uids: body.uids.0, patch };
    let group = call_shard(&api, request).await?;
    Ok(Json::new(&ChannelRef { channel_id: group.id.to_string(), channel_type: group.kind }))
}

async fn add_group_members(api: ApiState, Call { subject, body, .. }: Call<op::AddGroupMembers>) -> HandlerResult {
    change_group(&api, subject.actor, body.channel, GroupOp::Add, body.uids.0).await
}

async fn remove_group_members(
    api: ApiState,
    Call { subject, body, .. }: Call<op::RemoveGroupMembers>,
) -> HandlerResult {
    change_group(&api, subject.actor, body.channel, GroupOp::Remove, body.uids.0).await
}

async fn leave_group(api: ApiState, Call { subject, body, .. }: Call<op::LeaveGroup>) -> HandlerResult {
    change_group(&api, subject.actor(), body.channel, GroupOp::Remove, vec![subject.login_uid.0]).await
}

async fn set_role(api: ApiState, Call { subject, body, .. }: Call<op::SetRole>) -> HandlerResult {
    let role = match body.role {
        Some(0) => Role::Member,
        Some(1) => Role::Owner,
        Some(2) => Role::Admin,
        _ => return Err(HttpError::new("role is required and must be 0 (member), 1 (owner) or 2 (admin)")),
    };
    change_group(&api, subject.actor, body.channel, GroupOp::SetRole(role), vec![body.member_uid.0]).await
}

async fn disband_group(api: ApiState, Call { subject, body, .. }: Call<op::DisbandGroup>) -> HandlerResult {
    change_group(&api, subject.actor, body.channel, GroupOp::Disband, Vec::new()).await
}

async fn list_group_members(
    api: ApiState,
    Call { subject, body, .. }: Call<op::ListGroupMembers>,
) -> HandlerResult<GroupMembersResponse> {
    let limit = page_size(body.limit as usize, 100, 200) as u32;
    let request =
        ReadMembers { viewer: subject.actor, channel: body.channel.into_key(), after: body.cursor.into(), limit };
    let MemberPage { record, list } = call_shard(&api, request).await?;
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

async fn list_groups(
    api: ApiState,
    Call { subject, body, .. }: Call<op::ListGroups>,
) -> HandlerResult<ListGroupsResponse> {
    let limit = page_size(body.limit as usize, 100, 100);
    let after = if body.cursor.is_empty() { None } else { Some(parse_cursor(&body.cursor)?) };
    let request = UserChannels { uid: subject.login_uid.0.clone(), after, limit: SCANNED_MAX };
    let mut channels = call_shard(&api, request).await?;
    let mut next = channels.get(SCANNED_MAX as usize - 1).cloned();
    channels.retain(|channel| channel.kind == channel_type::GROUP);
    if channels.len() > limit {
        channels.truncate(limit);
        next = channels.last().cloned();
    }
    let mut groups = profiles_of(&api, &subject.actor(), &channels).await?;
    groups.retain(|profile| profile.group.as_ref().is_some_and(|group| !group.disbanded));
    let next_cursor = next.map(|channel| format!("{}:{}", channel.kind, channel.id)).unwrap_or_default();
    Ok(Json::new(&ListGroupsResponse { groups, more: !next_cursor.is_empty(), next_cursor }))
}
