//! Routes for groups with roles (http-api 6.12).

use super::profiles::{parse_patch, profiles_of};
use crate::api::routes::page_size;
use crate::api::routes::prelude::*;
use wukong_api::api::{
    ChangeGroup, CreateGroup, CreatedGroup, GroupOp, Invited, MemberPage, ReadMembers, Role, UserChannels,
};
use wukong_api::ids::{ChannelKey, channel_type};
use wukong_types::members::groups::{
    CreateGroupResponse, GroupMember, GroupMembersResponse, InvitedResponse, ListGroupsResponse,
};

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

pub(super) async fn change_group(
    api: &Api,
    actor: Actor,
    channel: ChannelKey,
    op: GroupOp,
    uids: Vec<Text>,
) -> HandlerResult {
    call_shard(api, ChangeGroup { actor, channel, op, uids }).await?;
    Ok(ok())
}

async fn change_or_invite(api: &Api, request: ChangeGroup) -> HandlerResult<InvitedResponse> {
    let Invited(uids) = call_shard(api, request).await?;
    Ok(Json::new(&InvitedResponse { status: 200, invited: uids.iter().map(Text::to_string).collect() }))
}

async fn create_group(
    api: ApiState,
    Call { subject, body, .. }: Call<op::CreateGroup>,
) -> HandlerResult<CreateGroupResponse> {
    let patch = parse_patch(body.profile)?;
    let request = CreateGroup { owner: subject.login_uid.0, request_id: body.request_id.0, uids: body.uids.0, patch };
    let CreatedGroup { channel, invited } = call_shard(&api, request).await?;
    let invited = invited.iter().map(Text::to_string).collect();
    Ok(Json::new(&CreateGroupResponse { channel_id: channel.id.to_string(), channel_type: channel.kind, invited }))
}

async fn add_group_members(
    api: ApiState,
    Call { subject, body, .. }: Call<op::AddGroupMembers>,
) -> HandlerResult<InvitedResponse> {
    let channel = body.channel.into_key();
    change_or_invite(&api, ChangeGroup { actor: subject.actor, channel, op: GroupOp::Add, uids: body.uids.0 }).await
}

async fn remove_group_members(
    api: ApiState,
    Call { subject, body, .. }: Call<op::RemoveGroupMembers>,
) -> HandlerResult {
    change_group(&api, subject.actor, body.channel.into_key(), GroupOp::Remove, body.uids.0).await
}

async fn leave_group(api: ApiState, Call { subject, body, .. }: Call<op::LeaveGroup>) -> HandlerResult {
    change_group(&api, subject.actor(), body.channel.into_key(), GroupOp::Remove, vec![subject.login_uid.0]).await
}

async fn set_role(api: ApiState, Call { subject, body, .. }: Call<op::SetRole>) -> HandlerResult<InvitedResponse> {
    let role = match body.role {
        Some(0) => Role::Member,
        Some(1) => Role::Owner,
        Some(2) => Role::Admin,
        _ => return Err(HttpError::new("role is required and must be 0 (member), 1 (owner) or 2 (admin)")),
    };
    let channel = body.channel.into_key();
    let uids = vec![body.member_uid.0];
    change_or_invite(&api, ChangeGroup { actor: subject.actor, channel, op: GroupOp::SetRole(role), uids }).await
}

async fn disband_group(api: ApiState, Call { subject, body, .. }: Call<op::DisbandGroup>) -> HandlerResult {
    change_group(&api, subject.actor, body.channel.into_key(), GroupOp::Disband, Vec::new()).await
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
