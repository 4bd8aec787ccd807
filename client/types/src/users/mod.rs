//! The tokens and the online status of users, and the system accounts (http-api 8).

pub mod connections;
pub mod directory;

use crate::cluster::ClientAddresses;
use crate::input::{Required, Texts};
use crate::operation::operations;
use crate::response::Either;
use crate::subject::UserParam;
use crate::{Array, Status};
use serde::{Deserialize, Serialize};

/// The maximum number of users in a request for their online status.
pub const ONLINE_UIDS_MAX: usize = 10_000;
/// The maximum number of system accounts.
pub const SYSTEM_UIDS_MAX: usize = 10_000;

operations! {
    /// Registers the token with which a device logs in.
    ///
    /// If the user has the flag `ban` or `disband`, the response has HTTP status 200 and the reason code in `status`.
    SetToken: Post "/user/token" (SetTokenRequest) -> Status {
        access: BackendOnly,
        example: r#"{"uid":"ann","token":"secret","device_flag":0,"device_level":0}"#,
    }

    /// Logs out a user's devices and deletes their tokens.
    ///
    /// Also revokes the user's JWTs. With JWT login, the response takes up to a second, so that a JWT that is issued
    /// after it is valid.
    QuitDevices: Post "/user/device_quit" (QuitDevicesRequest) -> Status {
        access: BackendOnly,
        example: r#"{"uid":"carl","device_flag":-1}"#,
    }

    /// Returns one entry for each connection of the given users.
    ///
    /// For an empty list of uids, returns `{"status":200}` instead of an empty array, as upstream WuKongIM does.
    GetOnlineStatus: Post "/user/onlinestatus" (Texts<ONLINE_UIDS_MAX>) -> Either<Array<OnlineDevice>, Status> {
        access: BackendOnly,
        example: r#"["ann"]"#,
    }

    /// Replaces the JWT of an open connection, which then stays open until the new JWT expires.
    RenewSession: Post "/session/renew" (RenewSessionRequest) -> RenewSessionResponse {
        access: UsersOnly(Fixed),
        subject: UserParam,
        example: r#"{"token":"NEW_JWT","previous_token":"OLD_JWT","device_id":"phone"}"#,
    }

    /// Returns the addresses that the user should connect to.
    GetOwnRoute: Post "/route" (OwnRouteRequest) -> ClientAddresses {
        access: UsersOnly(Fixed),
        subject: UserParam,
        example: "{}",
    }

    /// Lists the uids of the system accounts.
    ListSystemUids: Get "/user/systemuids" (()) -> Array<String> {
        access: BackendOnly,
    }

    /// Adds system accounts, which are exempt from permission checks.
    AddSystemUids: Post "/user/systemuids_add" (SystemUidsRequest) -> Status {
        access: BackendOnly,
        example: r#"{"uids":["robot"]}"#,
    }

    /// Turns system accounts back into ordinary users.
    RemoveSystemUids: Post "/user/systemuids_remove" (SystemUidsRequest) -> Status {
        access: BackendOnly,
        example: r#"{"uids":["robot"]}"#,
    }

    /// Has no effect, because every shard learns of a change to the system accounts before the change is acknowledged.
    AddSystemUidsToCache: Post "/user/systemuids_add_to_cache" (SystemUidsRequest) -> Status {
        access: BackendOnly,
        example: r#"{"uids":["robot"]}"#,
    }

    /// Has no effect. Exists for compatibility.
    RemoveSystemUidsFromCache: Post "/user/systemuids_remove_from_cache" (SystemUidsRequest) -> Status {
        access: BackendOnly,
        example: r#"{"uids":["robot"]}"#,
    }
}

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
    /// The new JWT. It must have the same `device_flag` claim as the previous one, and must not be older.
    pub token: Required,
    /// The JWT of the connection's login or last renewal.
    pub previous_token: Required,
    /// The device ID of the connection's login.
    pub device_id: Required,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct OwnRouteRequest {}

type SystemUidList = Texts<SYSTEM_UIDS_MAX>;

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct SystemUidsRequest {
    /// The uids of the accounts.
    pub uids: SystemUidList,
}
