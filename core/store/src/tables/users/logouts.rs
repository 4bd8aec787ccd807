//! The times of each user's forced logouts, which revoke the JWTs that were issued before them (semantics 3.9),
//! and the single JWTs that were revoked with a device.

use crate::keys::{self, table};
use crate::rows::CorruptRow;
use crate::rows::codec::{command_type, message, row};
use crate::tables::attributes::decode;
use crate::tables::command::{AppliedChange, ApplyResult, ReadRows, SlotCommand};
use alloc::vec;
use alloc::vec::Vec;
use bytes::Bytes;
use md5::{Digest, Md5};
use serde::{Deserialize, Serialize};
use wukong_base::ids::SlotId;

/// A stored time that is more than this many milliseconds after a new logout comes from a wrong clock. The new logout
/// replaces it, because the user could otherwise not log in until that time.
const CLOCK_ERROR_MS: u64 = 3_600_000;

/// Maximum number of single JWTs that stay revoked for one user.
pub const REVOKED_JWTS_MAX: usize = 64;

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

/// Identifies a JWT among those of its user. Two JWTs with the same values are revoked together. A hash would not do,
/// because the holder of an ECDSA signature can derive a second valid one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct JwtId {
    /// The claim `iat` in Unix milliseconds.
    pub issued_ms: u64,
    /// The only device type that may use the JWT. `None` allows all types.
    pub device_flag: Option<u8>,
}

/// The revoked JWTs of a user.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Logouts {
    /// The latest logout for each value of [`Logout::device_flag`].
    pub latest: Vec<Logout>,
    /// Up to [`REVOKED_JWTS_MAX`] single JWTs, in ascending order.
    pub jwts: Vec<JwtId>,
}

impl Logouts {
    /// Revokes no JWT.
    pub const NONE: Self = Self { latest: Vec::new(), jwts: Vec::new() };

    /// Returns whether a JWT that was issued at `issued_ms` (Unix milliseconds) is revoked. `device_flag` is the only
    /// device type for which the JWT is valid. If it is `None`, every logout counts, because the client could otherwise
    /// return as another type.
    #[must_use]
    pub fn revokes(&self, issued_ms: u64, device_flag: Option<u8>) -> bool {
        self.jwts.contains(&JwtId { issued_ms, device_flag })
            || self.latest.iter().any(|logout| logout.revokes(issued_ms, device_flag))
    }

    /// Revokes one JWT. In a full list, a logout replaces the oldest entry. Returns that logout, which also revokes all
    /// older JWTs.
    pub(super) fn add_jwt(&mut self, jwt: JwtId) -> Option<Logout> {
        if let Err(position) = self.jwts.binary_search(&jwt) {
            self.jwts.insert(position, jwt);
        }
        let oldest = (self.jwts.len() > REVOKED_JWTS_MAX).then(|| self.jwts.remove(0))?;
        let logout = Logout { device_flag: oldest.device_flag, at_ms: oldest.issued_ms };
        self.extend_to(logout);
        Some(logout)
    }

    /// Adds a logout that happens at the current time.
    pub(super) fn add(&mut self, new: Logout) {
        for old in self.latest.iter_mut().filter(|old| old.at_ms.saturating_sub(new.at_ms) > CLOCK_ERROR_MS) {
            old.at_ms = new.at_ms;
        }
        self.extend_to(new);
    }

    fn extend_to(&mut self, new: Logout) {
        match self.latest.iter_mut().find(|old| old.device_flag == new.device_flag) {
            Some(old) => old.at_ms = old.at_ms.max(new.at_ms),
            None => self.latest.push(new),
        }
    }
}

message!(Logout { 1 device_flag, 2 at_ms });
message!(JwtId { 1 issued_ms, 2 device_flag });
row!(Logouts { 1 latest, 2 jwts });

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
