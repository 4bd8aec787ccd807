//! The send ban of a user or a channel (http-api 6.11).

use crate::subject::UserParam;
use crate::{ChannelParam, ChannelRef};
use serde::{Deserialize, Serialize};

/// The send ban of a user or a channel.
#[derive(Serialize, utoipa::ToSchema)]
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

#[derive(Serialize, utoipa::ToSchema)]
pub struct SendBanResponse {
    /// Always 200.
    pub status: u16,
    pub data: SendBan,
}

/// A change of a send ban.
#[derive(Deserialize, utoipa::ToSchema)]
pub struct SendBanChange {
    /// 1 bans sending, and 0 lifts the ban.
    #[schema(required, maximum = 1)]
    pub send_ban: Option<u8>,
    /// If given, the request fails with 409 `version_conflict` unless this is the current `send_ban_version`.
    pub expected_version: Option<String>,
}

#[derive(Deserialize, utoipa::ToSchema)]
pub struct UserSendBanRequest {
    #[serde(rename = "..user")]
    pub user: UserParam,
    #[serde(rename = "..change")]
    pub change: SendBanChange,
}

#[derive(Deserialize, utoipa::ToSchema)]
pub struct ChannelSendBanRequest {
    #[serde(rename = "..channel")]
    pub channel: ChannelParam,
    #[serde(rename = "..change")]
    pub change: SendBanChange,
}
