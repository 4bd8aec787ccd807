//! The connections of users.

use crate::input::Required;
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

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct SetTokenRequest {
    /// The user's uid.
    pub uid: Required,
    /// The login token.
    pub token: Required,
    /// The device type: 0 app, 1 web, 2 PC. Applications can define other values.
    pub device_flag: u8,
    /// 1 (master): only one device of this type can be connected at a time. 0 (slave): several can be connected.
    pub device_level: u8,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct QuitDevicesRequest {
    /// The user's uid.
    pub uid: String,
    /// The device type to log out, from 0 to 255. -1 means all types.
    #[schema(minimum = -1, maximum = 255)]
    pub device_flag: i64,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct RenewSessionRequest {
    /// The user's uid.
    pub uid: Required,
    /// The new JWT. It must have the same `device_flag` claim as the previous one, and must not be older.
    pub token: Required,
    /// The JWT of the connection's login or last renewal.
    pub previous_token: Required,
    /// The device ID of the connection's login.
    pub device_id: Required,
}
