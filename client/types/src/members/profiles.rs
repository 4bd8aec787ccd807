//! Profiles, blocking and the online query (http-api 6.12).

use crate::conversations::settings::ConversationSettings;
use crate::input::{List, RequiredUids, Texts};
use crate::operation::operations;
use crate::subject::{ActorParam, LoginParam};
use crate::{ChannelParam, Status};
use serde::{Deserialize, Serialize};

pub(super) type UserList = Texts<100>;
type ProfileKeys = List<ChannelParam, 100>;

operations! {
    /// Returns the profiles of users, and of the groups in which the reader is a member.
    GetProfiles: Post "/profile/get" (ProfilesRequest) -> ProfilesResponse {
        access: UsersWith(Profiles, PerItem("channels")),
        /// The user who reads. Omit it to read as the backend.
        subject: ActorParam,
        example: r#"{"channels":[{"channel_id":"ann","channel_type":1}]}"#,
    }

    /// Changes the user's own profile, or the profile and the rules of a group as its admin.
    SetProfile: Post "/profile/set" (SetProfileRequest) -> Status {
        access: UsersWith(Profiles, Fixed),
        /// The user whose profile changes, or who changes the group as an admin. Needed without `channel_id`.
        subject: ActorParam,
        example: r#"{"login_uid":"ann","name":"Ann"}"#,
    }

    /// Blocks users. They can no longer send to the user, add the user to groups, or see the user's online status.
    BlockUsers: Post "/user/block" (BlockRequest) -> Status {
        access: UsersWith(Blocking, PerItem("uids")),
        /// The user whose deny list changes.
        subject: LoginParam,
        example: r#"{"login_uid":"ann","uids":["eve"]}"#,
    }

    /// Unblocks users.
    UnblockUsers: Post "/user/unblock" (BlockRequest) -> Status {
        access: UsersWith(Blocking, PerItem("uids")),
        /// The user whose deny list changes.
        subject: LoginParam,
        example: r#"{"login_uid":"ann","uids":["eve"]}"#,
    }

    /// Lists the users whom the user has blocked, up to 1,000.
    ListBlockedUsers: Post "/user/blocked" (BlockedUsersRequest) -> UidsResponse {
        access: UsersWith(Blocking, Fixed),
        /// The user whose deny list is read.
        subject: LoginParam,
        example: r#"{"login_uid":"ann"}"#,
    }

    /// Returns those of the given users who are connected. A user who hides the status from the caller is omitted.
    ListOnlineUsers: Post "/user/online" (OnlineUsersRequest) -> UidsResponse {
        access: UsersWith(Online, PerItem("uids")),
        /// The user who asks. Omit it to ask as the backend.
        subject: ActorParam,
        example: r#"{"login_uid":"bob","uids":["ann"]}"#,
    }
}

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
    /// The group whose profile changes. Omit it for the user's own profile.
    pub channel_id: String,
    /// 2, or 1 if the backend changes the user `channel_id` without `login_uid`. Needed with `channel_id`.
    pub channel_type: u8,
    #[serde(rename = "..change")]
    pub change: ProfileChange,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct ProfilesRequest {
    /// The users (type 1) and the groups (type 2).
    pub channels: ProfileKeys,
}

#[derive(Clone, Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct ProfilesResponse {
    /// The profiles, in the order of the request. Invalid channels and those that the user may not read are omitted.
    pub profiles: Vec<Profile>,
}

/// A user or a group. A text that was never set is empty. For other users, so are all texts of a banned user.
#[derive(Clone, Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct Profile {
    /// The uid, or the ID of the group.
    pub channel_id: String,
    /// 1 for a user, 2 for a group.
    pub channel_type: u8,
    /// The display name.
    pub name: String,
    /// The same for names that look alike: the skeleton (UTS #39) of the name, or else of `channel_id`, without case,
    /// accents, spacing and invisible characters. Compare it, but do not display or store it.
    pub skeleton: String,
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
    /// At most 100 users.
    pub uids: RequiredUids,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct BlockedUsersRequest {}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct OnlineUsersRequest {
    /// The users to look up.
    pub uids: UserList,
}

#[derive(Clone, Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct UidsResponse {
    /// The users, ordered by uid.
    pub uids: Vec<String>,
}
