//! Groups with roles (http-api 6.12).

use super::profiles::{Profile, ProfileChange, UserList};
use crate::ChannelParam;
use crate::input::{Required, RequiredUids};
use serde::{Deserialize, Serialize};

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct CreateGroupRequest {
    /// The owner.
    pub login_uid: Required,
    /// A random text of at most 64 bytes. A request that repeats it returns the same group and changes nothing.
    pub request_id: Required,
    /// The other members.
    pub uids: UserList,
    #[serde(rename = "..profile")]
    pub profile: ProfileChange,
}

/// A group, and the user who acts in it.
#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct GroupParam {
    /// The user whose role must allow the request. Omit it to act as the backend.
    pub login_uid: String,
    #[serde(rename = "..channel")]
    pub channel: ChannelParam,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct ChangeMembersRequest {
    #[serde(rename = "..group")]
    pub group: GroupParam,
    /// At most 100 users.
    pub uids: RequiredUids,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct LeaveGroupRequest {
    /// The member who leaves.
    pub login_uid: Required,
    #[serde(rename = "..channel")]
    pub channel: ChannelParam,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct SetRoleRequest {
    #[serde(rename = "..group")]
    pub group: GroupParam,
    /// The member who gets the role.
    pub member_uid: Required,
    /// 0 member, 1 owner, 2 admin. A previous owner becomes an admin.
    #[schema(required, maximum = 2)]
    pub role: Option<u8>,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct GroupMembersRequest {
    #[serde(rename = "..group")]
    pub group: GroupParam,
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
    /// The user whose groups are listed.
    pub login_uid: Required,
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
