//! Channels and their member, deny and allow lists (http-api 6).

pub mod admission;
pub mod groups;
pub mod lookups;
pub mod profiles;
pub mod send_ban;

use crate::input::{Required, RequiredUids, Uids};
use crate::operation::operations;
use crate::{ChannelParam, Status};
use serde::{Deserialize, Serialize};

operations! {
    /// Creates or updates a channel, and optionally adds or replaces its members.
    CreateChannel: Post "/channel" (CreateChannelRequest) -> Status {
        access: BackendOnly,
        example: r#"{"channel_id":"group1","channel_type":2,"subscribers":["ann","bob"]}"#,
    }

    /// Replaces all flags of a channel.
    UpdateChannel: Post "/channel/info" (ChannelSettings) -> Status {
        access: BackendOnly,
        example: r#"{"channel_id":"group9","channel_type":2}"#,
    }

    /// Disbands a group. Further messages to it are rejected.
    DisbandChannel: Post "/channel/delete" (ChannelParam) -> Status {
        access: BackendOnly,
        example: r#"{"channel_id":"group9","channel_type":2}"#,
    }

    /// Adds members to a channel, or replaces all members.
    AddSubscribers: Post "/channel/subscriber_add" (AddSubscribersRequest) -> Status {
        access: BackendOnly,
        example: r#"{"channel_id":"group1","channel_type":2,"subscribers":["carl"]}"#,
    }

    /// Removes members from a channel.
    RemoveSubscribers: Post "/channel/subscriber_remove" (SubscribersRequest) -> Status {
        access: BackendOnly,
        example: r#"{"channel_id":"group1","channel_type":2,"subscribers":["carl"]}"#,
    }

    /// Removes all members from a channel.
    ClearSubscribers: Post "/channel/subscriber_remove_all" (ChannelParam) -> Status {
        access: BackendOnly,
        example: r#"{"channel_id":"group9","channel_type":2}"#,
    }

    /// Adds users to the deny list of a channel or user.
    AddToBlacklist: Post "/channel/blacklist_add" (ChangeListRequest) -> Status {
        access: BackendOnly,
        example: r#"{"channel_id":"group8","channel_type":2,"uids":["eve"]}"#,
    }

    /// Removes users from the deny list of a channel or user.
    RemoveFromBlacklist: Post "/channel/blacklist_remove" (ChangeListRequest) -> Status {
        access: BackendOnly,
        example: r#"{"channel_id":"group8","channel_type":2,"uids":["eve"]}"#,
    }

    /// Replaces the deny list of a channel or user.
    SetBlacklist: Post "/channel/blacklist_set" (SetListRequest) -> Status {
        access: BackendOnly,
        example: r#"{"channel_id":"group8","channel_type":2,"uids":["eve"]}"#,
    }

    /// Clears the deny list of a channel or user.
    ClearBlacklist: Post "/channel/blacklist_remove_all" (ChannelParam) -> Status {
        access: BackendOnly,
        example: r#"{"channel_id":"group9","channel_type":2}"#,
    }

    /// Adds users to the allow list of a channel or user.
    AddToWhitelist: Post "/channel/whitelist_add" (ChangeListRequest) -> Status {
        access: BackendOnly,
        example: r#"{"channel_id":"group8","channel_type":2,"uids":["eve"]}"#,
    }

    /// Removes users from the allow list of a channel or user.
    RemoveFromWhitelist: Post "/channel/whitelist_remove" (ChangeListRequest) -> Status {
        access: BackendOnly,
        example: r#"{"channel_id":"group8","channel_type":2,"uids":["eve"]}"#,
    }

    /// Replaces the allow list of a channel or user.
    SetWhitelist: Post "/channel/whitelist_set" (SetListRequest) -> Status {
        access: BackendOnly,
        example: r#"{"channel_id":"group8","channel_type":2,"uids":["eve"]}"#,
    }

    /// Clears the allow list of a channel or user.
    ClearWhitelist: Post "/channel/whitelist_remove_all" (ChannelParam) -> Status {
        access: BackendOnly,
        example: r#"{"channel_id":"group9","channel_type":2}"#,
    }

    /// Replaces the members of a temporary channel.
    SetTempSubscribers: Post "/tmpchannel/subscriber_set" (TempSubscribersRequest) -> Status {
        access: BackendOnly,
        example: r#"{"channel_id":"t1","uids":["ann"]}"#,
    }
}

/// A channel with all its flags. An omitted flag other than `send_ban` is false.
#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct ChannelSettings {
    #[serde(rename = "..channel")]
    pub channel: ChannelParam,
    /// The channel is marked as a very large group.
    pub large: bool,
    /// All messages to the channel are rejected. For channel type 1: the user `channel_id` cannot connect.
    pub ban: bool,
    /// The group is disbanded, and all messages to it are rejected.
    pub disband: bool,
    /// Only system accounts can send to the channel. If omitted, the stored value is kept.
    pub send_ban: Option<bool>,
    /// For channel type 1: users who are not on the allow list of the user `channel_id` can also send to that user.
    /// For types 7 and 9: all users can read the channel and subscribe to it.
    pub allow_stranger: bool,
    /// For channel type 1: only users on the allow list of the user `channel_id` can send to that user.
    pub whitelist_only: bool,
    /// For type 6, and for types 7 and 9 with `allow_stranger`: users who are not members can also send.
    pub allow_comments: bool,
    /// The messages that future members can read: `all`, or `joined` for those sent after they joined. If omitted, the
    /// channel keeps its value. Default: the setting `access.history`.
    #[schema(pattern = "^(all|joined)?$")]
    pub history: String,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct CreateChannelRequest {
    #[serde(rename = "..settings")]
    pub settings: ChannelSettings,
    /// The uids to add as members.
    pub subscribers: Uids,
    /// 1: replace all current members with `subscribers`.
    pub reset: i64,
}

/// Members of a group.
#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct SubscribersRequest {
    /// The channel ID.
    pub channel_id: Required,
    /// The channel type, from 2 to 255. Default: 2 (group).
    pub channel_type: u8,
    /// The uids of the members.
    pub subscribers: RequiredUids,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct ChangeListRequest {
    #[serde(rename = "..channel")]
    pub channel: ChannelParam,
    /// The uids to add or remove.
    pub uids: RequiredUids,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct SetListRequest {
    #[serde(rename = "..channel")]
    pub channel: ChannelParam,
    /// The uids of the new list. If omitted, the list is cleared.
    pub uids: Uids,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct AddSubscribersRequest {
    #[serde(rename = "..members")]
    pub members: SubscribersRequest,
    /// 1: replace all current members with `subscribers`.
    pub reset: i64,
    /// Not supported. Must be 0.
    pub temp_subscriber: i64,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct TempSubscribersRequest {
    /// The ID of the temporary channel.
    pub channel_id: Required,
    /// The uids of the members.
    pub uids: RequiredUids,
}
