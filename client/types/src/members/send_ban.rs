//! The send ban of a user or a channel (http-api 6.11).

use crate::operation::operations;
use crate::subject::UserParam;
use crate::{ChannelParam, ChannelRef};
use serde::{Deserialize, Serialize};

operations! {
    /// Returns whether a user is banned from sending.
    GetUserSendBan: Get "/user/send_ban" (UserParam) -> SendBanResponse {
        access: BackendOnly,
        example: "uid=eve",
    }

    /// Bans a user from sending, or lifts the ban. The user can still log in and receive messages.
    SetUserSendBan: Post "/user/send_ban" (UserSendBanRequest) -> SendBanResponse {
        access: BackendOnly,
        format: StrictJson,
        example: r#"{"uid":"eve","send_ban":1}"#,
    }

    /// Returns whether a channel is muted.
    GetChannelSendBan: Get "/channel/send_ban" (ChannelParam) -> SendBanResponse {
        access: BackendOnly,
        example: "channel_id=group1&channel_type=2",
    }

    /// Mutes or unmutes a channel. Its other flags do not change.
    SetChannelSendBan: Post "/channel/send_ban" (ChannelSendBanRequest) -> SendBanResponse {
        access: BackendOnly,
        format: StrictJson,
        example: r#"{"channel_id":"group1","channel_type":2,"send_ban":0}"#,
    }
}

/// The send ban of a user or a channel.
#[derive(Serialize, Deserialize, utoipa::ToSchema)]
pub struct SendBan {
    /// The user's uid. Absent for a channel.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub uid: Option<String>,
    #[serde(flatten)]
    pub channel: Option<ChannelRef>,
    /// 1 if sending is banned, otherwise 0.
    pub send_ban: u8,
    /// The number of times that `send_ban` has changed, as a decimal string.
    pub send_ban_version: String,
}

#[derive(Serialize, Deserialize, utoipa::ToSchema)]
pub struct SendBanResponse {
    /// Always 200.
    pub status: u16,
    pub data: SendBan,
}

/// A change of a send ban.
#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct SendBanChange {
    /// 1 bans sending, and 0 lifts the ban.
    #[schema(required, maximum = 1)]
    pub send_ban: Option<u8>,
    /// If given, the request fails with 409 `version_conflict` unless this is the current `send_ban_version`.
    pub expected_version: Option<String>,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct UserSendBanRequest {
    #[serde(rename = "..user")]
    pub user: UserParam,
    #[serde(rename = "..change")]
    pub change: SendBanChange,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct ChannelSendBanRequest {
    #[serde(rename = "..channel")]
    pub channel: ChannelParam,
    #[serde(rename = "..change")]
    pub change: SendBanChange,
}
