//! The API request that changes a send ban.

use super::check_channel;
use crate::api::spec::{CheckResult, Validate};
use serde::{Deserialize, Serialize};
use wukong_base::ids::ChannelKey;

/// Sets the flag `send_ban` and no other flag (`POST /user/send_ban` and `/channel/send_ban`, http-api 6.11).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetSendBan {
    /// The channel, or a uid with channel type 1.
    pub channel: ChannelKey,
    /// The new value of the flag.
    pub send_ban: bool,
    /// The version that the flag must have. `None` accepts any version.
    pub expected_version: Option<u64>,
}

impl Validate for SetSendBan {
    fn check(&self) -> CheckResult {
        check_channel(&self.channel)
    }
}

/// The number of times that a send ban has been set or lifted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SendBanVersion(pub u64);
