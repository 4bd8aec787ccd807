//! Routes for the invitations, links, mutes and bans of groups (http-api 6.13).

use super::groups::change_group;
use crate::api::routes::prelude::*;
use wukong_api::api::{self as shard, ChangeGroup, GroupOp, ListInvitations, PreviewGroup, ReadModeration};
use wukong_api::error::{ErrorCode, Refusal};
use wukong_api::ids::{ChannelKey, channel_type};
use wukong_types::ChannelRef;
use wukong_types::members::admission::{
    CreateLinkResponse, GroupLink, GroupMute, GroupPreview, Invitation, InvitationsResponse, ModerationResponse,
};

/// The lifetime of a link in seconds, unless the request sets one.
const DEFAULT_LINK_SECONDS: u32 = 7 * 86_400;
/// The number of uses of a link, unless the request sets one.
const DEFAULT_LINK_USES: u32 = 100;

pub fn routes() -> Vec<Route> {
    routes! { "Channels":
        list_invitations.coded_errors(),
        accept_invitation.coded_errors(),
        decline_invitation.coded_errors(),
        withdraw_invitations.coded_errors(),
        create_link.coded_errors(),
        revoke_link.coded_errors(),
        preview_link.coded_errors(),
        join_group.coded_errors(),
        mute_members.audit(Audit::Always).coded_errors(),
        ban_users.audit(Audit::Always).coded_errors(),
        unban_users.audit(Audit::Always).coded_errors(),
        read_moderation.coded_errors(),
    }
}

fn format_link(group: &ChannelKey, secret: &str) -> String {
    format!("{}.{secret}", group.id)
}

/// Returns the group and the secret of a link.
fn parse_link(link: &str) -> Result<(ChannelKey, Text), Refusal> {
    let parts = link.rsplit_once('.').filter(|(id, secret)| !id.is_empty() && !secret.is_empty());
    let (id, secret) = parts.ok_or(ErrorCode::LinkNotFound)?;
    Ok((ChannelKey { id: id.into(), kind: channel_type::GROUP }, secret.into()))
}

fn to_invitation(uid: &Text, invitation: shard::Invitation) -> Invitation {
    let shard::Invitation { inviter, is_ownership, expires_ms, .. } = invitation;
    Invitation {
        uid: uid.to_string(),
        inviter_uid: inviter.to_string(),
        ownership: is_ownership,
        expires_at_ms: expires_ms,
    }
}

fn to_preview(uid: &Text, preview: shard::GroupPreview) -> GroupPreview {
    GroupPreview {
        channel_id: preview.channel.id.to_string(),
        channel_type: preview.channel.kind,
        name: preview.profile.name.to_string(),
        avatar: preview.profile.avatar.to_string(),
        member_count: preview.members,
        invitation: preview.invitation.map(|invitation| to_invitation(uid, invitation)),
    }
}

async fn list_invitations(
    api: ApiState,
    Call { subject, .. }: Call<op::ListInvitations>,
) -> HandlerResult<InvitationsResponse> {
    let uid = subject.login_uid.0;
    let previews = call_shard(&api, ListInvitations { uid: uid.clone() }).await?;
    let invitations = previews.into_iter().map(|preview| to_preview(&uid, preview)).collect();
    Ok(Json::new(&InvitationsResponse { invitations }))
}

async fn accept_invitation(api: ApiState, Call { subject, body, .. }: Call<op::AcceptInvitation>) -> HandlerResult {
    let op = GroupOp::Accept { is_ownership: body.ownership };
    change_group(&api, subject.actor(), body.channel.into_key(), op, vec![subject.login_uid.0]).await
}

async fn decline_invitation(api: ApiState, Call { subject, body, .. }: Call<op::DeclineInvitation>) -> HandlerResult {
    change_group(&api, subject.actor(), body.channel.into_key(), GroupOp::DropInvitation, vec![subject.login_uid.0])
        .await
}

async fn withdraw_invitations(
    api: ApiState,
    Call { subject, body, .. }: Call<op::WithdrawInvitations>,
) -> HandlerResult {
    change_group(&api, subject.actor, body.channel.into_key(), GroupOp::DropInvitation, body.uids.0).await
}

async fn create_link(
    api: ApiState,
    Call { subject, body, .. }: Call<op::CreateLink>,
) -> HandlerResult<CreateLinkResponse> {
    let mut random = [0; 16];
    getrandom::fill(&mut random).map_err(|_| Refusal::Busy)?;
    let secret = Text::from(format!("{:032x}", u128::from_be_bytes(random)));
    let channel = body.channel.into_key();
    let link = format_link(&channel, &secret);
    let seconds = body.seconds.unwrap_or(DEFAULT_LINK_SECONDS);
    let op = GroupOp::CreateLink { secret, seconds, uses: body.uses.unwrap_or(DEFAULT_LINK_USES) };
    call_shard(&api, ChangeGroup { actor: subject.actor, channel, op, uids: Vec::new() }).await?;
    Ok(Json::new(&CreateLinkResponse { link }))
}

async fn revoke_link(api: ApiState, Call { subject, body, .. }: Call<op::RevokeLink>) -> HandlerResult {
    let (group, secret) = parse_link(&body.link.0)?;
    change_group(&api, subject.actor, group, GroupOp::RevokeLink { secret }, Vec::new()).await
}

async fn preview_link(api: ApiState, Call { subject, body, .. }: Call<op::PreviewLink>) -> HandlerResult<GroupPreview> {
    let (channel, secret) = parse_link(&body.link.0)?;
    let uid = subject.login_uid.0;
    let preview = call_shard(&api, PreviewGroup { uid: uid.clone(), channel, secret }).await?;
    Ok(Json::new(&to_preview(&uid, *preview.ok_or(Refusal::Coded(ErrorCode::LinkNotFound))?)))
}

async fn join_group(api: ApiState, Call { subject, body, .. }: Call<op::JoinGroup>) -> HandlerResult<ChannelRef> {
    let (group, secret) = parse_link(&body.link.0)?;
    change_group(&api, subject.actor(), group.clone(), GroupOp::Join { secret }, vec![subject.login_uid.0]).await?;
    Ok(Json::new(&ChannelRef { channel_id: group.id.to_string(), channel_type: group.kind }))
}

async fn mute_members(api: ApiState, Call { subject, body, .. }: Call<op::MuteMembers>) -> HandlerResult {
    let seconds = body.seconds.ok_or_else(|| HttpError::new("seconds is required; use 0 to end a mute"))?;
    change_group(&api, subject.actor, body.channel.into_key(), GroupOp::Mute { seconds }, body.uids.0).await
}

async fn ban_users(api: ApiState, Call { subject, body, .. }: Call<op::BanUsers>) -> HandlerResult {
    change_group(&api, subject.actor, body.channel.into_key(), GroupOp::Ban, body.uids.0).await
}

async fn unban_users(api: ApiState, Call { subject, body, .. }: Call<op::UnbanUsers>) -> HandlerResult {
    change_group(&api, subject.actor, body.channel.into_key(), GroupOp::Unban, body.uids.0).await
}

async fn read_moderation(
    api: ApiState,
    Call { subject, body, .. }: Call<op::ReadModeration>,
) -> HandlerResult<ModerationResponse> {
    let group = body.channel.into_key();
    let request = ReadModeration { viewer: subject.actor, channel: group.clone(), after: body.cursor.into() };
    let page = call_shard(&api, request).await?;
    let to_link = |link: shard::GroupLink| GroupLink {
        link: format_link(&group, &link.secret),
        expires_at_ms: link.expires_ms,
        uses: link.uses,
    };
    Ok(Json::new(&ModerationResponse {
        banned: page.banned.iter().map(Text::to_string).collect(),
        muted: page.muted.into_iter().map(|(uid, until_ms)| GroupMute { uid: uid.to_string(), until_ms }).collect(),
        invitations: page.invited.into_iter().map(|(uid, invitation)| to_invitation(&uid, invitation)).collect(),
        links: page.links.into_iter().map(to_link).collect(),
        more: page.next.is_some(),
        next_cursor: page.next.unwrap_or_default().to_string(),
    }))
}
