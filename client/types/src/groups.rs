//! Profiles, groups with roles, blocking and the online query (http-api 6.12).

use crate::channels::ChannelParam;
use crate::conversations::ConversationSettings;
use crate::input::{List, Required, RequiredUids, Texts};
use serde::{Deserialize, Serialize};

type UserList = Texts<100>;
type ProfileKeys = List<ChannelParam, 100>;

/// New values for a profile. An omitted field keeps its value.
#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct ProfileChange {
    /// The display name, with at most 128 bytes.
    pub name: Option<String>,
    /// The URL of the picture, with at most 1,024 bytes.
    pub avatar: Option<String>,
    /// Any text of the app, with at most 1,024 bytes.
    pub extra: Option<String>,
    /// For a group, the members who may send: `all` or `admins`. A new group has `all`.
    #[schema(pattern = "^(all|admins)$")]
    pub post: Option<String>,
    /// For a group, the messages that future members can read: `all` or `joined`. A new group has `joined`.
    #[schema(pattern = "^(all|joined)?$")]
    pub history: Option<String>,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct SetProfileRequest {
    /// The user whose profile changes, or who changes the group as an admin. Needed without `channel_id`.
    pub login_uid: String,
    /// The group whose profile changes. Omit it for the user's own profile.
    pub channel_id: String,
    /// 2, or 1 if the backend changes the user `channel_id` without `login_uid`. Needed with `channel_id`.
    pub channel_type: u8,
    #[serde(rename = "..change")]
    pub change: ProfileChange,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct ProfilesRequest {
    /// The user who reads. Omit it to read as the backend.
    pub login_uid: String,
    /// The users (type 1) and the groups (type 2).
    pub channels: ProfileKeys,
}

#[derive(Clone, Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct ProfilesResponse {
    /// The profiles, in the order of the request. Invalid channels and those that the user may not read are omitted.
    pub profiles: Vec<Profile>,
}

/// A user or a group. A text that was never set is empty.
#[derive(Clone, Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct Profile {
    /// The uid, or the ID of the group.
    pub channel_id: String,
    /// 1 for a user, 2 for a group.
    pub channel_type: u8,
    /// The display name.
    pub name: String,
    /// The URL of the picture.
    pub avatar: String,
    /// Any text of the app.
    pub extra: String,
    /// Whether the user is connected. Omitted for a group, and if the online query is disabled.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub online: Option<bool>,
    /// The reader's settings of the conversation, if they were ever changed.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub settings: Option<ConversationSettings>,
    /// Omitted for a user.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub group: Option<GroupInfo>,
}

/// The state of a group.
#[derive(Clone, Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct GroupInfo {
    /// The uid of the owner. Empty if only the backend can change the group.
    pub owner: String,
    /// The reader's role: 0 member, 1 owner, 2 admin.
    pub role: u8,
    /// The number of members, including the owner.
    pub member_count: u64,
    /// The members who may send: `all` or `admins`.
    pub post: String,
    /// The messages that future members can read: `all` or `joined`.
    pub history: String,
    /// Whether the group is disbanded.
    pub disbanded: bool,
    /// A number that increases with each change of the group.
    pub version: u64,
}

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

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct BlockRequest {
    /// The user whose deny list changes.
    pub login_uid: Required,
    /// At most 100 users.
    pub uids: RequiredUids,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct BlockedUsersRequest {
    /// The user whose deny list is read.
    pub login_uid: Required,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct OnlineUsersRequest {
    /// The user who asks. Omit it to ask as the backend.
    pub login_uid: String,
    /// The users to look up.
    pub uids: UserList,
}

#[derive(Clone, Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct UidsResponse {
    /// The users, ordered by uid.
    pub uids: Vec<String>,
}
