//! API requests about users: login tokens, connections and system accounts.

pub mod account;
pub mod auth;
mod directory;

pub use directory::*;

use super::spec::{CheckResult, Validate, check_uid, invalid};
use crate::limits;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};
use wukong_base::ids::ConnRef;
use wukong_proto::Text;

/// Stores the login token of a device type (`POST /user/token`, http-api 8.1).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetToken {
    /// The user who logs in with the token.
    pub uid: Text,
    /// The new token.
    pub token: Text,
    /// The device type: 0 app, 1 web, 2 PC.
    pub device_flag: u8,
    /// The device level: 0 slave, 1 master.
    pub device_level: u8,
}

impl Validate for SetToken {
    fn check(&self) -> CheckResult {
        check_uid(&self.uid)?;
        if self.token.is_empty() || self.token.len() > limits::TOKEN_MAX {
            return invalid("token must be 1 to 16384 bytes");
        }
        Ok(())
    }
}

/// Removes a user's tokens for the given device types and closes the connections of those devices (`POST
/// /user/device_quit`, http-api 8.2).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuitDevices {
    /// The user to log out.
    pub uid: Text,
    /// The device types to log out: 0 app, 1 web, 2 PC.
    pub flags: Vec<u8>,
}

impl Validate for QuitDevices {
    fn check(&self) -> CheckResult {
        check_uid(&self.uid)
    }
}

/// Closes one connection (`POST /conn/kick` and `/conn/remove`, http-api 9).
///
/// The request goes to the shard that owns the connection. The connection may already be closed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CloseConn {
    /// The connection to close. If the node id in `conn.shard` is 0, the connection belongs to the node that
    /// receives the request.
    pub conn: ConnRef,
    /// If `true`, sends DISCONNECT with reason 12 (`CONNECT_KICK`) and closes after 2 s. If `false`, closes
    /// immediately.
    pub kick: bool,
}

impl Validate for CloseConn {
    fn check(&self) -> CheckResult {
        Ok(())
    }
}

/// Lists the connections of some users (`POST /user/onlinestatus`, http-api 8.3).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OnlineStatus {
    /// The users to look up.
    pub uids: Vec<Text>,
}

impl Validate for OnlineStatus {
    fn check(&self) -> CheckResult {
        if self.uids.len() > limits::ONLINE_UIDS_MAX {
            return invalid("too many uids: request at most 10000 per call");
        }
        Ok(())
    }
}

/// One connection of a user in an [`OnlineStatus`] query.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct OnlineDevice {
    /// The user who is connected.
    pub uid: Text,
    /// The device type: 0 app, 1 web, 2 PC.
    pub device_flag: u8,
}

/// Adds or removes system accounts (`POST /user/systemuids_add` and `/user/systemuids_remove`, http-api 8.4).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeSystemUids {
    /// The accounts to add or remove.
    pub uids: Vec<Text>,
    /// `true` adds the accounts, and `false` removes them.
    pub add: bool,
}

impl Validate for ChangeSystemUids {
    fn check(&self) -> CheckResult {
        // The limits apply to the distinct uids and to the stored accounts, so the call checks them.
        Ok(())
    }
}

/// Lists the system accounts (`GET /user/systemuids`, http-api 8.5).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SystemUids;

impl Validate for SystemUids {
    fn check(&self) -> CheckResult {
        Ok(())
    }
}
