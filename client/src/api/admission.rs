//! The methods of [`UserApi`] for the invitations, links, mutes and bans of groups (`docs/guide/groups.md`).

use std::time::Duration;

use wukong_types::members::admission::{
    AcceptRequest, CreateLinkRequest, DeclineRequest, GroupPreview, InvitationsRequest, LinkRequest, ModerationRequest,
    ModerationResponse, MuteRequest, RevokeLinkRequest,
};
use wukong_types::members::groups::ChangeMembersRequest;
use wukong_types::op;

use super::groups::uid_list;
use super::{ApiError, UserApi};
use crate::message::Channel;

fn whole_seconds(duration: Duration) -> Option<u32> {
    Some(duration.as_millis().div_ceil(1_000).try_into().unwrap_or(u32::MAX))
}

fn users_of(group: &Channel, uids: &[&str]) -> ChangeMembersRequest {
    ChangeMembersRequest { channel: group.into(), uids: uid_list(uids) }
}

impl UserApi {
    /// Returns the invitations that the user can accept, oldest first.
    pub async fn invitations(&self) -> Result<Vec<GroupPreview>, ApiError> {
        Ok(self.call::<op::ListInvitations>(&InvitationsRequest {}).await?.invitations)
    }

    /// Accepts an invitation. `ownership` is that field of the invitation.
    pub async fn accept_invitation(&self, group: &Channel, ownership: bool) -> Result<(), ApiError> {
        self.call_ok::<op::AcceptInvitation>(&AcceptRequest { channel: group.into(), ownership }).await
    }

    /// Declines an invitation.
    pub async fn decline_invitation(&self, group: &Channel) -> Result<(), ApiError> {
        self.call_ok::<op::DeclineInvitation>(&DeclineRequest { channel: group.into() }).await
    }

    /// Withdraws the invitations of up to 100 users, as an admin.
    pub async fn withdraw_invitations(&self, group: &Channel, uids: &[&str]) -> Result<(), ApiError> {
        self.call_ok::<op::WithdrawInvitations>(&users_of(group, uids)).await
    }

    /// Returns a new link with which `uses` users can join, as an admin.
    pub async fn create_link(&self, group: &Channel, lifetime: Duration, uses: u32) -> Result<String, ApiError> {
        let body = CreateLinkRequest { channel: group.into(), seconds: whole_seconds(lifetime), uses: Some(uses) };
        Ok(self.call::<op::CreateLink>(&body).await?.link)
    }

    /// Ends a link, as an admin.
    pub async fn revoke_link(&self, link: &str) -> Result<(), ApiError> {
        self.call_ok::<op::RevokeLink>(&RevokeLinkRequest { link: link.into() }).await
    }

    /// Describes the group of a link.
    pub async fn preview_link(&self, link: &str) -> Result<GroupPreview, ApiError> {
        self.call::<op::PreviewLink>(&LinkRequest { link: link.into() }).await
    }

    /// Joins the group of a link, and returns that group.
    pub async fn join_group(&self, link: &str) -> Result<Channel, ApiError> {
        Ok(Channel::group(&self.call::<op::JoinGroup>(&LinkRequest { link: link.into() }).await?.channel_id))
    }

    /// Mutes up to 100 members below the user's role. A `duration` of zero ends their mutes.
    pub async fn mute_members(&self, group: &Channel, uids: &[&str], duration: Duration) -> Result<(), ApiError> {
        let body = MuteRequest { channel: group.into(), uids: uid_list(uids), seconds: whole_seconds(duration) };
        self.call_ok::<op::MuteMembers>(&body).await
    }

    /// Removes up to 100 users below the user's role, and keeps them from joining.
    pub async fn ban_users(&self, group: &Channel, uids: &[&str]) -> Result<(), ApiError> {
        self.call_ok::<op::BanUsers>(&users_of(group, uids)).await
    }

    /// Allows up to 100 banned users to join again, as an admin.
    pub async fn unban_users(&self, group: &Channel, uids: &[&str]) -> Result<(), ApiError> {
        self.call_ok::<op::UnbanUsers>(&users_of(group, uids)).await
    }

    /// Returns one page of a group's bans, mutes and invitations, and its links. `cursor` is empty for the first page.
    pub async fn moderation(&self, group: &Channel, cursor: &str) -> Result<ModerationResponse, ApiError> {
        self.call::<op::ReadModeration>(&ModerationRequest { channel: group.into(), cursor: cursor.into() }).await
    }
}
