//! The times of each user's forced logouts, which revoke the JWTs that were issued before them (semantics 3.9).

use crate::keys::{self, table};
use crate::rows::CorruptRow;
use crate::rows::codec::{command_type, message, row};
use crate::tables::attributes::decode;
use crate::tables::command::{AppliedChange, ApplyResult, ReadRows, SlotCommand};
use alloc::vec;
use alloc::vec::Vec;
use bytes::Bytes;
use md5::{Digest, Md5};
use wukong_base::ids::SlotId;

/// A stored time that is more than this many milliseconds after a new logout comes from a wrong clock. The new logout
/// replaces it, because the user could otherwise not log in until that time.
const CLOCK_ERROR_MS: u64 = 3_600_000;

/// Hashes a uid or a token. MD5 is sufficient, because an attacker cannot construct a collision with a given text.
#[must_use]
pub fn hash(text: &str) -> [u8; 16] {
    Md5::digest(text).into()
}

/// One forced logout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Logout {
    /// The device type that was logged out. `None` means all types.
    pub device_flag: Option<u8>,
    /// The time of the logout in Unix milliseconds.
    pub at_ms: u64,
}

impl Logout {
    /// Returns whether this logout revokes a JWT. [`Logouts::revokes`] describes the arguments.
    #[must_use]
    pub fn revokes(&self, issued_ms: u64, device_flag: Option<u8>) -> bool {
        issued_ms <= self.at_ms && self.device_flag.zip(device_flag).is_none_or(|(a, b)| a == b)
    }
}

/// The latest logout of a user for each value of [`Logout::device_flag`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Logouts(pub Vec<Logout>);

impl Logouts {
    /// Returns whether a JWT that was issued at `issued_ms` (Unix milliseconds) is revoked. `device_flag` is the only
    /// device type for which the JWT is valid. If it is `None`, every logout counts, because the client could otherwise
    /// return as another type.
    #[must_use]
    pub fn revokes(&self, issued_ms: u64, device_flag: Option<u8>) -> bool {
        self.0.iter().any(|logout| logout.revokes(issued_ms, device_flag))
    }

    fn add(&mut self, new: Logout) {
        for old in self.0.iter_mut().filter(|old| old.at_ms.saturating_sub(new.at_ms) > CLOCK_ERROR_MS) {
            old.at_ms = new.at_ms;
        }
        match self.0.iter_mut().find(|old| old.device_flag == new.device_flag) {
            Some(old) => old.at_ms = old.at_ms.max(new.at_ms),
            None => self.0.push(new),
        }
    }
}

message!(Logout { 1 device_flag, 2 at_ms });
row!(Logouts(1 logouts));

/// Adds a logout to a user's [`Logouts`] row (type 110).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordLogout {
    /// The hash of the uid.
    pub user: [u8; 16],
    /// The logout to add.
    pub logout: Logout,
}

message!(RecordLogout { 1 user, 2 logout });

impl SlotCommand for RecordLogout {
    command_type!(110);

    fn read_keys(&self, slot: SlotId) -> Vec<Bytes> {
        vec![keys::logouts(slot, self.user)]
    }

    fn apply(&self, slot: SlotId, _: u64, rows: &ReadRows) -> Result<ApplyResult, CorruptRow> {
        let mut logouts = decode::<Logouts>(&rows[0])?.unwrap_or_default();
        logouts.add(self.logout);
        let written = vec![table::logouts::put(slot, self.user, &logouts)];
        Ok(ApplyResult { applied_change: Some(AppliedChange::Logout(self.clone())), ..ApplyResult::done(written) })
    }
}
