//! Groups with roles (http-api 6.12).

use super::profiles::{Profile, ProfileChange, UserList};
use crate::input::{Required, RequiredUids};
use crate::operation::operations;
use crate::subject::{ActorParam, LoginParam};
use crate::{ChannelParam, Status};
use serde::{Deserialize, Serialize};

operations! {
    /// Creates a group that the user owns, and returns its ID.
    CreateGroup: Post "/group/create" (CreateGroupRequest) -> CreateGroupResponse {
        access: UsersWith(Groups, PerItem("uids")),
        /// The owner.
        subject: LoginParam,
        example: r#"{"login_uid":"ann","request_id":"r1","uids":["bob"],"name":"Team"}"#,
    }

    /// Adds members to a group, as its admin or owner. Users who have not consented get an invitation instead.
    AddGroupMembers: Post "/group/add" (ChangeMembersRequest) -> InvitedResponse {
        access: UsersWith(Groups, PerItem("uids")),
        subject: ActorParam,
        example: r#"{"channel_id":"group1","channel_type":2,"uids":["cat"]}"#,
    }

    /// Removes members from a group, as its admin or owner. Only the owner removes admins.
    RemoveGroupMembers: Post "/group/remove" (ChangeMembersRequest) -> Status {
        access: UsersWith(Groups, PerItem("uids")),
        subject: ActorParam,
        example: r#"{"channel_id":"group1","channel_type":2,"uids":["bob"]}"#,
    }

    /// Leaves a group. An owner who is not the last member must first transfer or disband the group.
    LeaveGroup: Post "/group/leave" (LeaveGroupRequest) -> Status {
        access: UsersWith(Groups, Fixed),
        /// The member who leaves.
        subject: LoginParam,
        example: r#"{"login_uid":"bob","channel_id":"group1","channel_type":2}"#,
    }

    /// Changes the role of a member, as the owner of the group. The ownership can need an invitation.
    SetRole: Post "/group/role" (SetRoleRequest) -> InvitedResponse {
        access: UsersWith(Groups, Fixed),
        subject: ActorParam,
        example: r#"{"channel_id":"group1","channel_type":2,"member_uid":"bob","role":1}"#,
    }

    /// Disbands a group, as its owner. The members can still read its history.
    DisbandGroup: Post "/group/disband" (GroupParam) -> Status {
        access: UsersWith(Groups, Fixed),
        subject: ActorParam,
        example: r#"{"channel_id":"group1","channel_type":2}"#,
    }

    /// Returns one page of a group's members with their roles. Only members may read it.
    ListGroupMembers: Post "/group/members" (GroupMembersRequest) -> GroupMembersResponse {
        access: UsersWith(Groups, Fixed),
        subject: ActorParam,
        example: r#"{"channel_id":"group1","channel_type":2}"#,
    }

    /// Returns one page of the user's groups, including those without messages. Disbanded groups are omitted.
    ListGroups: Post "/group/list" (ListGroupsRequest) -> ListGroupsResponse {
        access: UsersWith(Groups, Scan),
        /// The user whose groups are listed.
        subject: LoginParam,
        example: r#"{"login_uid":"ann"}"#,
    }
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct CreateGroupRequest {
    /// A random text of at most 64 bytes. A request that repeats it returns the same group and changes nothing.
    pub request_id: Required,
    /// The other members.
    pub uids: UserList,
    #[serde(rename = "..profile")]
    pub profile: ProfileChange,
}

#[derive(Clone, Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct CreateGroupResponse {
    /// The ID of the group.
    pub channel_id: String,
    /// Always 2.
    pub channel_type: u8,
    /// The users who have an invitation instead of the membership.
    #[serde(default)]
    #[schema(required)]
    pub invited: Vec<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct InvitedResponse {
    /// Always 200.
    pub status: u16,
    /// The users for whom the change takes effect only once they accept an invitation.
    #[serde(default)]
    #[schema(required)]
    pub invited: Vec<String>,
}

/// A group.
#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct GroupParam {
    #[serde(rename = "..channel")]
    pub channel: ChannelParam,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct ChangeMembersRequest {
    #[serde(rename = "..channel")]
    pub channel: ChannelParam,
    /// At most 100 users.
    pub uids: RequiredUids,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct LeaveGroupRequest {
    #[serde(rename = "..channel")]
    pub channel: ChannelParam,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct SetRoleRequest {
    #[serde(rename = "..channel")]
    pub channel: ChannelParam,
    /// The member who gets the role.
    pub member_uid: Required,
    /// 0 member, 1 owner, 2 admin. A previous owner becomes an admin.
    #[schema(required, maximum = 2)]
    pub role: Option<u8>,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct GroupMembersRequest {
    #[serde(rename = "..channel")]
    pub channel: ChannelParam,
    /// The `next_cursor` of the previous page.
    pub cursor: String,
    /// The maximum number of members, up to 200. Default: 100.
    pub limit: u32,
}

#[derive(Clone, Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct GroupMembersResponse {
    /// The members, ordered by uid.
    pub members: Vec<GroupMember>,
    /// The version of the group. If it differs between pages, the group has changed in between.
    pub version: u64,
    /// The cursor of the next page. Empty on the last page.
    pub next_cursor: String,
    /// Whether another page follows.
    pub more: bool,
}

/// A member of a group.
#[derive(Clone, Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct GroupMember {
    /// The member's uid.
    pub uid: String,
    /// 0 member, 1 owner, 2 admin.
    pub role: u8,
    /// The time of joining in Unix milliseconds.
    pub joined_at_ms: u64,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct ListGroupsRequest {
    /// The `next_cursor` of the previous page.
    pub cursor: String,
    /// The maximum number of groups, up to 100. Default: 100.
    pub limit: u32,
}

#[derive(Clone, Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct ListGroupsResponse {
    /// The groups. The list can be empty even if another page follows.
    pub groups: Vec<Profile>,
    /// The cursor of the next page. Empty on the last page.
    pub next_cursor: String,
    /// Whether another page follows.
    pub more: bool,
}
