//! Profiles, blocking and the online query (http-api 6.12).

use crate::ChannelParam;
use crate::conversations::settings::ConversationSettings;
use crate::input::{List, Required, RequiredUids, Texts};
use serde::{Deserialize, Serialize};

pub(super) type UserList = Texts<100>;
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
