//! API requests about a user's own account: its devices and its deletion (docs/guide/account.md).

pub use wukong_store::tables::notifications::LoginToken;
pub use wukong_store::tables::users::account::PendingDeletion;
pub use wukong_store::tables::users::logouts::JwtId;

use crate::api::notifications::{Platform, RegisterTarget};
use crate::api::spec::{CheckResult, Validate, check_uid, invalid};
use crate::limits::DEVICE_ID_MAX;
use serde::{Deserialize, Serialize};
use wukong_base::ids::SlotId;
use wukong_proto::Text;

/// Lists the connections and then the push registrations of a user, each oldest first (`POST /account/devices`).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListLogins {
    /// The user.
    pub uid: Text,
}

impl Validate for ListLogins {
    fn check(&self) -> CheckResult {
        check_uid(&self.uid)
    }
}

/// A connection or a push registration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceLogin {
    /// The name that the app has given to the device. It proves nothing, and a connection may have an empty one.
    pub device_id: Text,
    /// The device type. `None` for a registration that the logout of any type ends.
    pub device_flag: Option<u8>,
    /// The token. `None` for a registration that the backend has made, or that dates from feature level 1.
    pub token: Option<LoginToken>,
    /// The push service of a registration. `None` for a connection.
    pub platform: Option<Platform>,
}

impl DeviceLogin {
    /// Returns the JWT, or `None` if the token is unknown or of another kind.
    #[must_use]
    pub fn jwt(&self) -> Option<JwtId> {
        self.token?.jwt()
    }
}

/// Revokes the tokens of a device's connections and push registration, which ends everything that uses these tokens
/// (`POST /account/devices/end`).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndDevice {
    /// The user.
    pub uid: Text,
    /// See [`DeviceLogin::device_id`].
    pub device_id: Text,
    /// Selects only the logins whose JWT was issued at this time, in Unix milliseconds. `None` selects all.
    pub issued_ms: Option<u64>,
}

impl Validate for EndDevice {
    fn check(&self) -> CheckResult {
        if self.device_id.len() > DEVICE_ID_MAX {
            return invalid("device_id must have at most 1,024 bytes");
        }
        check_uid(&self.uid)
    }
}

/// A user's own [`RegisterTarget`]. The registration ends when `token` is revoked or replaced.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegisterTargetAsUser {
    /// The registration.
    pub register: RegisterTarget,
    /// The token that has authenticated the request.
    pub token: LoginToken,
}

impl Validate for RegisterTargetAsUser {
    fn check(&self) -> CheckResult {
        self.register.check()
    }
}

/// Bans a user, removes the profile, and records that the user must be erased (`POST /account/delete`).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeleteAccount {
    /// The user.
    pub uid: Text,
}

impl Validate for DeleteAccount {
    fn check(&self) -> CheckResult {
        check_uid(&self.uid)
    }
}

/// Lists the first [`Self::ACCOUNTS_MAX`] accounts of a slot that wait for their erasure, ordered by uid. Fails with
/// `Busy` unless this node leads the slot. The leadership is not confirmed, so the result may be stale.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListAccountDeletions {
    /// The slot of the users.
    pub slot: SlotId,
}

impl ListAccountDeletions {
    /// Maximum number of accounts in a response.
    pub const ACCOUNTS_MAX: u32 = 256;
}

impl Validate for ListAccountDeletions {
    fn check(&self) -> CheckResult {
        Ok(())
    }
}

/// Reads whether a user must still be erased. The response has the user's entry, or is empty.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadAccountDeletion {
    /// The user.
    pub uid: Text,
}

impl Validate for ReadAccountDeletion {
    fn check(&self) -> CheckResult {
        check_uid(&self.uid)
    }
}

/// Records that a deleted account has been erased. Has no effect if the account was deleted again in the meantime.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FinishAccountDeletion {
    /// The user.
    pub uid: Text,
    /// The [`PendingDeletion::index`] from before the erasure.
    pub index: u64,
}

impl Validate for FinishAccountDeletion {
    fn check(&self) -> CheckResult {
        check_uid(&self.uid)
    }
}
