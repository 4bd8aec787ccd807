//! The connections of users.

use serde::{Deserialize, Serialize};

/// One connection of a user.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct OnlineDevice {
    pub uid: String,
    /// The device type: 0 app, 1 web, 2 PC.
    pub device_flag: u8,
    /// Always 1.
    pub online: u8,
}

#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct RenewSessionResponse {
    /// `false` if no connection or several connections match. The connection then closes when its JWT expires.
    pub renewed: bool,
}
