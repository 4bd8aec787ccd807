//! The methods of [`UserApi`] for profiles, groups, blocking and the online query (`docs/guide/groups.md`).

use wukong_proto::Text;
use wukong_types::input::{List, RequiredUids};
use wukong_types::members::groups::{
    ChangeMembersRequest, CreateGroupRequest, GroupMembersRequest, GroupMembersResponse, GroupParam, LeaveGroupRequest,
    ListGroupsRequest, ListGroupsResponse, SetRoleRequest,
};
use wukong_types::members::profiles::{
    BlockRequest, BlockedUsersRequest, OnlineUsersRequest, Profile, ProfileChange, ProfilesRequest, SetProfileRequest,
};
use wukong_types::op;

use super::{ApiError, UserApi};
use crate::message::Channel;

pub(super) fn uid_list(uids: &[&str]) -> RequiredUids {
    RequiredUids(uids.iter().copied().map(Text::from).collect())
}

impl UserApi {
    /// Returns the profiles of up to 100 users and groups. Groups of which the user is not a member are omitted.
    pub async fn profiles(&self, channels: &[Channel]) -> Result<Vec<Profile>, ApiError> {
        let body = ProfilesRequest { channels: List::new(&Vec::from_iter(channels)) };
        Ok(self.call::<op::GetProfiles>(&body).await?.profiles)
    }

    /// Changes the profile of a group as its admin, or with `None` the user's own.
    pub async fn set_profile(&self, group: Option<&Channel>, change: ProfileChange) -> Result<(), ApiError> {
        let Channel { id: channel_id, kind: channel_type } = group.cloned().unwrap_or_default();
        let body = SetProfileRequest { channel_id, channel_type, change };
        self.call_ok::<op::SetProfile>(&body).await
    }

    /// Creates a group with up to 100 other members. A repeated `request_id` returns the same group. Those who were
    /// only invited are listed by [`Self::moderation`].
    pub async fn create_group(
        &self,
        request_id: &str,
        uids: &[&str],
        profile: ProfileChange,
    ) -> Result<Channel, ApiError> {
        let body = CreateGroupRequest { request_id: request_id.into(), uids: List::new(uids), profile };
        let group = self.call::<op::CreateGroup>(&body).await?;
        Ok(Channel::group(&group.channel_id))
    }

    /// Adds up to 100 members, as an admin. Returns those who have got an invitation instead.
    pub async fn add_members(&self, group: &Channel, uids: &[&str]) -> Result<Vec<String>, ApiError> {
        let body = ChangeMembersRequest { channel: group.into(), uids: uid_list(uids) };
        Ok(self.call::<op::AddGroupMembers>(&body).await?.invited)
    }

    /// Removes up to 100 members, as an admin. Fails with `member_not_found` if one of them has already left.
    pub async fn remove_members(&self, group: &Channel, uids: &[&str]) -> Result<(), ApiError> {
        let body = ChangeMembersRequest { channel: group.into(), uids: uid_list(uids) };
        self.call_ok::<op::RemoveGroupMembers>(&body).await
    }

    /// Leaves a group. Fails with `channel_not_accessible` if the user has already left.
    pub async fn leave_group(&self, group: &Channel) -> Result<(), ApiError> {
        self.call_ok::<op::LeaveGroup>(&LeaveGroupRequest { channel: group.into() }).await
    }

    /// Gives a member the role 0 (member), 1 (owner) or 2 (admin), as the owner. Returns `false` if the member must
    /// first accept an invitation.
    pub async fn set_role(&self, group: &Channel, uid: &str, role: u8) -> Result<bool, ApiError> {
        let body = SetRoleRequest { channel: group.into(), member_uid: uid.into(), role: Some(role) };
        Ok(self.call::<op::SetRole>(&body).await?.invited.is_empty())
    }

    /// Disbands a group, as its owner.
    pub async fn disband_group(&self, group: &Channel) -> Result<(), ApiError> {
        self.call_ok::<op::DisbandGroup>(&GroupParam { channel: group.into() }).await
    }

    /// Returns one page of a group's members. `cursor` is empty for the first page.
    pub async fn members(&self, group: &Channel, cursor: &str) -> Result<GroupMembersResponse, ApiError> {
        let body = GroupMembersRequest { channel: group.into(), cursor: cursor.into(), limit: 0 };
        self.call::<op::ListGroupMembers>(&body).await
    }

    /// Returns one page of the user's groups. `cursor` is empty for the first page.
    pub async fn groups(&self, cursor: &str) -> Result<ListGroupsResponse, ApiError> {
        self.call::<op::ListGroups>(&ListGroupsRequest { cursor: cursor.into(), limit: 0 }).await
    }

    /// Blocks up to 100 users.
    pub async fn block(&self, uids: &[&str]) -> Result<(), ApiError> {
        self.call_ok::<op::BlockUsers>(&BlockRequest { uids: uid_list(uids) }).await
    }

    /// Unblocks up to 100 users.
    pub async fn unblock(&self, uids: &[&str]) -> Result<(), ApiError> {
        self.call_ok::<op::UnblockUsers>(&BlockRequest { uids: uid_list(uids) }).await
    }

    /// Returns the blocked users.
    pub async fn blocked(&self) -> Result<Vec<String>, ApiError> {
        Ok(self.call::<op::ListBlockedUsers>(&BlockedUsersRequest {}).await?.uids)
    }

    /// Returns those of up to 100 users who are connected.
    pub async fn online(&self, uids: &[&str]) -> Result<Vec<String>, ApiError> {
        let body = OnlineUsersRequest { uids: List::new(uids) };
        Ok(self.call::<op::ListOnlineUsers>(&body).await?.uids)
    }
}
