//! The targets of each user, and the user of each target.

use super::TARGETS_MAX;
use crate::keys::{self, table};
use crate::levels::FIRST_LEVEL;
use crate::lists::ChannelRecord;
use crate::rows::codec::{command_type, enumeration, message, oneof, row};
use crate::rows::{CorruptRow, RowFormat};
use crate::tables::attributes::decode;
use crate::tables::command::{ApplyResult, Outcome, ReadRows, SlotCommand};
use crate::tables::users::logouts::{JwtId, Logouts, hash};
use crate::tables::users::revocations::{Revocation, Revocations};
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec;
use alloc::vec::Vec;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use wukong_base::ids::SlotId;
use wukong_base::ids::channel::person_key;
use wukong_proto::{ReasonCode, Text};

/// The hash of a target's address.
pub type TargetId = [u8; 16];

/// The kind of push service that reaches a device.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Platform {
    /// Web Push, for browsers and UnifiedPush.
    #[default]
    Web,
    /// APNs.
    Ios,
    /// FCM.
    Android,
    /// Huawei Push Kit.
    Huawei,
}

enumeration!(Platform { 0 Web, 1 Ios, 2 Android, 3 Huawei });

/// The address of one device at a push service.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NotificationTarget {
    /// The app's name for the device.
    pub device_id: Text,
    /// The device type whose logout ends the registration. `None` means any type.
    pub device_flag: Option<u8>,
    /// The kind of push service.
    pub platform: Platform,
    /// The endpoint URL for Web Push, and otherwise the vendor's device token.
    pub address: Text,
    /// For Web Push, the authentication secret (16 bytes), followed by the public key. Otherwise empty.
    pub keys: Bytes,
    /// Whether notifications include the sender and the text.
    pub preview: bool,
}

message!(NotificationTarget { 1 device_id, 2 device_flag, 3 platform, 4 address, 5 keys, 6 preview });

impl NotificationTarget {
    /// Returns the hash of the address.
    #[must_use]
    pub fn id(&self) -> TargetId {
        hash(&self.address)
    }
}

/// The token with which a device has logged in or registered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LoginToken {
    /// The token that all devices of the type share, or any other token that is not a JWT.
    Stored,
    /// A JWT.
    Jwt(JwtId),
}

oneof!(LoginToken { 1 Stored, 2 Jwt(1 jwt) });

impl LoginToken {
    /// Returns the JWT, or `None` for another kind of token.
    #[must_use]
    pub const fn jwt(self) -> Option<JwtId> {
        if let Self::Jwt(jwt) = self { Some(jwt) } else { None }
    }
}

/// A target of a user.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Registration {
    /// The device's address.
    pub target: NotificationTarget,
    /// An index of the slot log at which the device was logged in. A later revocation ends the registration.
    pub index: u64,
    /// The end of the registration on the steady clock, in Unix milliseconds.
    pub expires_ms: u64,
}

message!(Registration { 1 target, 2 index, 3 expires_ms });

impl Registration {
    /// Returns whether the registration, which was made with `token`, has neither expired nor been revoked.
    #[must_use]
    pub fn is_active(&self, token: Option<LoginToken>, revocations: &Revocations, now_ms: u64) -> bool {
        let mut later = revocations.0.iter().filter(|(_, index)| *index > self.index);
        let is_revoked = later.any(|(revocation, _)| match *revocation {
            Revocation::Ban | Revocation::VisitorToken => true,
            Revocation::MasterToken(flag) => self.target.device_flag == Some(flag),
            Revocation::Logout(flag) => self.target.device_flag.is_none_or(|own| own == flag),
            Revocation::ReplacedToken(flag) => {
                token == Some(LoginToken::Stored) && self.target.device_flag == Some(flag)
            }
        });
        !is_revoked && now_ms < self.expires_ms
    }

    /// Returns a value that changes when the device registers again.
    #[must_use]
    pub fn version(&self) -> (TargetId, u64) {
        (self.target.id(), self.index)
    }
}

/// The registrations of one user. The next attempt to notify the user removes those that are not active.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UserTargets {
    /// The user.
    pub uid: Text,
    /// The registrations, oldest first.
    pub registrations: Vec<Registration>,
    /// The target and the nonce of each unfinished registration, newest first.
    pub reserved: Vec<(TargetId, u64)>,
    /// The token of each registration, except those that the backend has made or that date from feature level 1.
    pub tokens: Vec<(TargetId, LoginToken)>,
}

row!(UserTargets { 1 uid, 2 registrations, 3 reserved, 4 tokens });

impl UserTargets {
    /// Returns the registrations, each with its token if that is known.
    pub fn with_tokens(self) -> impl Iterator<Item = (Registration, Option<LoginToken>)> {
        self.registrations.into_iter().map(move |registration| {
            let entry = self.tokens.iter().find(|(id, _)| *id == registration.target.id());
            (registration, entry.map(|(_, token)| *token))
        })
    }

    fn remove_unused_tokens(&mut self) {
        self.tokens.retain(|(id, _)| self.registrations.iter().any(|registration| registration.target.id() == *id));
    }
}

/// Returns a [`UserTargets`] row after `remove` has changed it, or `None` if it is then empty.
pub(crate) fn remove_targets(
    row: &Option<Bytes>,
    remove: impl FnOnce(&mut UserTargets),
) -> Result<Option<Bytes>, CorruptRow> {
    let mut row: UserTargets = decode(row)?.unwrap_or_default();
    remove(&mut row);
    row.remove_unused_tokens();
    Ok((!row.registrations.is_empty() || !row.reserved.is_empty()).then(|| row.to_bytes()))
}

/// The only user who may have a target. The row has no uid, because an erasure cannot find it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TargetClaim {
    /// The number of the user's slot.
    pub slot: u16,
    /// The hash of the uid.
    pub user: [u8; 16],
    /// Identifies the request that has made the claim.
    pub nonce: u64,
    /// See [`Registration::expires_ms`].
    pub expires_ms: u64,
}

row!(TargetClaim { 1 slot, 2 user, 3 nonce, 4 expires_ms });

/// A slot command that changes targets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TargetCommand {
    /// Adds a registration, and removes those with the same device or address (type 160). Refused for a banned user,
    /// and stale without its reservation.
    Add {
        /// The user.
        uid: Text,
        /// The registration. An index above that of the command is reduced to it.
        registration: Box<Registration>,
        /// The nonce of the reservation.
        nonce: u64,
        /// The user's token, if it is known. A revoked JWT ends the registration at once. Needs feature level 2.
        token: Option<LoginToken>,
    },
    /// Removes the registrations with this device or address, and the reservations of the address (type 161).
    Remove {
        /// The hash of the uid.
        user: [u8; 16],
        /// The device, or empty.
        device_id: Text,
        /// The address, if any.
        id: Option<TargetId>,
    },
    /// Replaces a claim, in the slot of the address (type 162). Stale if another user has made a newer one.
    Claim {
        /// The target.
        id: TargetId,
        /// The new row.
        claim: Box<TargetClaim>,
        /// The nonce of the claim whose user has lost the target, or 0.
        previous: u64,
        /// The rows of other targets to delete, unless they have changed.
        expired: Vec<(TargetId, TargetClaim)>,
    },
    /// Allows one later `Add` (type 165). Refused for a banned user.
    Reserve {
        /// The user.
        uid: Text,
        /// The target.
        id: TargetId,
        /// See [`TargetClaim::nonce`].
        nonce: u64,
    },
}

oneof!(TargetCommand {
    160 Add { 1 uid, 2 registration, 3 nonce, 4 token },
    161 Remove { 1 user, 2 device_id, 3 id },
    162 Claim { 1 id, 2 claim, 3 previous, 4 expired },
    165 Reserve { 1 uid, 2 id, 3 nonce },
});

impl SlotCommand for TargetCommand {
    command_type!();

    fn min_level(&self) -> u16 {
        if matches!(self, Self::Add { token: Some(_), .. }) { 2 } else { FIRST_LEVEL }
    }

    fn read_keys(&self, slot: SlotId) -> Vec<Bytes> {
        match self {
            Self::Add { uid, token: Some(_), .. } => {
                let user = hash(uid);
                vec![keys::user_targets(slot, user), keys::record(slot, &person_key(uid)), keys::logouts(slot, user)]
            }
            Self::Add { uid, .. } | Self::Reserve { uid, .. } => {
                vec![keys::user_targets(slot, hash(uid)), keys::record(slot, &person_key(uid))]
            }
            Self::Remove { user, .. } => vec![keys::user_targets(slot, *user)],
            Self::Claim { id, expired, .. } => {
                let ids = [id].into_iter().chain(expired.iter().map(|(id, _)| id));
                ids.map(|id| keys::target_claim(slot, *id)).collect()
            }
        }
    }

    fn apply(&self, slot: SlotId, index: u64, rows: &ReadRows) -> Result<ApplyResult, CorruptRow> {
        if matches!(self, Self::Add { .. } | Self::Reserve { .. })
            && decode::<ChannelRecord>(&rows[1])?.is_some_and(|record| record.flags.ban)
        {
            return Ok(ApplyResult::new(Outcome::Refused(ReasonCode::BAN), Vec::new()));
        }
        Ok(ApplyResult::done(match self {
            Self::Reserve { uid, id, nonce } => {
                let mut row = decode::<UserTargets>(&rows[0])?.unwrap_or_default();
                row.reserved.insert(0, (*id, *nonce));
                row.reserved.truncate(TARGETS_MAX);
                vec![table::user_targets::put(slot, hash(uid), &UserTargets { uid: uid.clone(), ..row })]
            }
            Self::Add { uid, registration, nonce, token } => {
                let mut row = decode::<UserTargets>(&rows[0])?.unwrap_or_default();
                let new = &registration.target;
                let reservation = (new.id(), *nonce);
                if !row.reserved.contains(&reservation) {
                    return Ok(ApplyResult::new(Outcome::Stale, Vec::new()));
                }
                row.reserved.retain(|other| *other != reservation);
                let mut all = row.registrations;
                all.retain(|old| old.target.device_id != new.device_id && old.target.address != new.address);
                if !is_revoked(*token, rows.get(2))? {
                    all.push(Registration { index: registration.index.min(index), ..(**registration).clone() });
                }
                row.registrations = all.split_off(all.len().saturating_sub(TARGETS_MAX));
                row.tokens.retain(|(id, _)| *id != new.id());
                row.tokens.extend(token.map(|token| (new.id(), token)));
                row.remove_unused_tokens();
                vec![table::user_targets::put(slot, hash(uid), &row)]
            }
            Self::Remove { user, device_id, id } => {
                let rest = remove_targets(&rows[0], |row| {
                    row.registrations.retain(|old| old.target.device_id != *device_id && Some(old.target.id()) != *id);
                    row.reserved.retain(|(target, _)| Some(*target) != *id);
                })?;
                vec![(keys::user_targets(slot, *user), rest)]
            }
            Self::Claim { id, claim, previous, expired } => {
                let current = decode::<TargetClaim>(&rows[0])?;
                if current.is_some_and(|current| current.user != claim.user && current.nonce != *previous) {
                    return Ok(ApplyResult::new(Outcome::Stale, Vec::new()));
                }
                let mut written = BTreeMap::new();
                for ((id, old), row) in expired.iter().zip(&rows[1..]) {
                    if decode::<TargetClaim>(row)?.as_ref() == Some(old) {
                        written.insert(keys::target_claim(slot, *id), None);
                    }
                }
                written.insert(keys::target_claim(slot, *id), Some(claim.to_bytes()));
                written.into_iter().collect()
            }
        }))
    }
}

/// Returns whether `token` is a JWT that the user's [`Logouts`] row revokes.
fn is_revoked(token: Option<LoginToken>, logouts: Option<&Option<Bytes>>) -> Result<bool, CorruptRow> {
    let (Some(jwt), Some(logouts)) = (token.and_then(LoginToken::jwt), logouts) else { return Ok(false) };
    Ok(decode::<Logouts>(logouts)?.is_some_and(|logouts| logouts.revokes(jwt.issued_ms, jwt.device_flag)))
}
