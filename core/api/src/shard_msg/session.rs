//! The credentials of open connections (semantics 3.9). The user authority needs them to end or renew a session. The
//! owner keeps a copy for the slot's next leader.

use alloc::vec::Vec;
use core::time::Duration;
use serde::{Deserialize, Serialize};
use wukong_base::ids::{ConnId, Epoch, SlotId};

/// The way in which a connection has logged in, if its uid and device flag do not determine its token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SessionCredential {
    /// A visitor without a token.
    Anonymous,
    /// A JWT.
    Jwt {
        /// The hash of the token.
        hash: [u8; 16],
        /// The claim `iat` in Unix milliseconds.
        issued_ms: u64,
        /// The only device type that may use the token. `None` allows all types.
        device_flag: Option<u8>,
    },
}

/// Sets the credential of a connection. Sent by the user authority before it accepts a login, and for a renewal.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CredentialUpdate {
    /// The connection on the receiving shard.
    pub conn: ConnId,
    /// The epoch in which the sender leads the user's slot.
    pub epoch: Epoch,
    /// The new credential.
    pub credential: SessionCredential,
    /// The time until the owner must close the connection. `None` means no limit.
    pub lifetime: Option<Duration>,
    /// The API call that waits for an acknowledgment. `None` for a login.
    pub call: Option<u64>,
}

/// The credentials of the connections on the next page of a presence resync.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CredentialResync {
    /// The slot that the users belong to.
    pub slot: SlotId,
    /// The epoch of the leader that the page is addressed to.
    pub epoch: Epoch,
    /// The connections that have a credential.
    pub conns: Vec<(ConnId, SessionCredential)>,
}
