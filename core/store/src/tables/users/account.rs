//! The commands that end a user's device, and that delete an account (docs/guide/account.md).

use super::UserCommand;
use super::directory::DirectoryCommand;
use super::logouts::{JwtId, Logout, Logouts, hash};
use crate::keys::{self, table};
use crate::lists::{ChannelFlags, ChannelRecord};
use crate::rows::CorruptRow;
use crate::rows::codec::{command_type, message, oneof, row};
use crate::tables::attributes::decode;
use crate::tables::command::{AppliedChange, ApplyResult, ReadRows, SlotCommand};
use crate::tables::members::ListCommand;
use crate::tables::members::profiles::ProfilePatch;
use crate::tables::notifications::{TargetId, remove_targets};
use alloc::boxed::Box;
use alloc::vec;
use alloc::vec::Vec;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use wukong_base::ids::SlotId;
use wukong_base::ids::channel::person_key;
use wukong_proto::Text;

/// Revokes the tokens of one device, and removes its push registration (type 220).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RevokeLogins {
    /// The user.
    pub uid: Text,
    /// The JWTs to revoke. All registrations that were made with them are removed.
    pub jwts: Vec<JwtId>,
    /// The device types to log out, without duplicates. All devices of a type share its stored token.
    pub flags: Vec<u8>,
    /// Further registrations to remove.
    pub targets: Vec<TargetId>,
    /// The current time in Unix milliseconds.
    pub now_ms: u64,
}

message!(RevokeLogins { 1 uid, 2 jwts, 3 flags, 4 targets, 5 now_ms });

impl RevokeLogins {
    fn clear_tokens(&self) -> UserCommand {
        UserCommand::ClearTokens { uid: self.uid.clone(), flags: self.flags.clone() }
    }
}

impl SlotCommand for Box<RevokeLogins> {
    command_type!(220);

    fn min_level(&self) -> u16 {
        2
    }

    fn read_keys(&self, slot: SlotId) -> Vec<Bytes> {
        let user = hash(&self.uid);
        [vec![keys::logouts(slot, user), keys::user_targets(slot, user)], self.clear_tokens().read_keys(slot)].concat()
    }

    fn apply(&self, slot: SlotId, index: u64, rows: &ReadRows) -> Result<ApplyResult, CorruptRow> {
        let [logouts, targets, token_rows @ ..] = rows else { return Err(CorruptRow) };
        let mut logouts = decode::<Logouts>(logouts)?.unwrap_or_default();
        for flag in &self.flags {
            logouts.add(Logout { device_flag: Some(*flag), at_ms: self.now_ms });
        }
        let latest = self.jwts.iter().filter_map(|jwt| logouts.add_jwt(*jwt)).collect();
        let added = Logouts { latest, jwts: self.jwts.clone() };
        let targets = remove_targets(targets, |row| {
            let jwts = row.tokens.iter().filter_map(|(id, token)| Some((*id, token.jwt()?)));
            let revoked = jwts.filter(|(_, jwt)| added.revokes(jwt.issued_ms, jwt.device_flag)).map(|(id, _)| id);
            let ended = Vec::from_iter(revoked.chain(self.targets.iter().copied()));
            row.registrations.retain(|registration| !ended.contains(&registration.target.id()));
        })?;
        let user = hash(&self.uid);
        let mut written = self.clear_tokens().apply(slot, index, token_rows)?.written;
        written.extend([table::logouts::put(slot, user, &logouts), (keys::user_targets(slot, user), targets)]);
        let change = AppliedChange::LoginsRevoked(self.uid.clone(), self.flags.clone(), Box::new(logouts));
        Ok(ApplyResult { applied_change: Some(change), ..ApplyResult::done(written) })
    }
}

/// An account that is deleted, and whose erasure has not finished.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingDeletion {
    /// The time of the latest request in Unix milliseconds.
    pub requested_ms: u64,
    /// The log index of the latest request.
    pub index: u64,
}

row!(PendingDeletion { 1 requested_ms, 2 index });

/// A slot command that starts or finishes the deletion of an account.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DeletionCommand {
    /// Bans the user, clears the profile, and stores a [`PendingDeletion`] (type 221).
    Start {
        /// The user.
        uid: Text,
        /// The current time in Unix milliseconds.
        now_ms: u64,
    },
    /// Removes the [`PendingDeletion`], unless a later request has replaced it (type 222).
    Finish {
        /// The user.
        uid: Text,
        /// The [`PendingDeletion::index`] from before the erasure.
        index: u64,
    },
}

oneof!(DeletionCommand { 221 Start { 1 uid, 2 now_ms }, 222 Finish { 1 uid, 2 index } });

/// Returns the command that bans `uid` and keeps the other `flags`.
fn ban(uid: &Text, flags: ChannelFlags, now_ms: u64) -> ListCommand {
    ListCommand::SetRecord { channel: person_key(uid), flags: ChannelFlags { ban: true, ..flags }, floor: 0, now_ms }
}

/// Returns the command that clears the profile of `uid`, and removes the name from the directory.
fn clear_profile(uid: &Text) -> DirectoryCommand {
    let patch = ProfilePatch { name: Some(Text::EMPTY), avatar: Some(Text::EMPTY), extra: Some(Text::EMPTY) };
    DirectoryCommand::SetProfile { uid: uid.clone(), patch, terms: Vec::new() }
}

impl SlotCommand for DeletionCommand {
    command_type!();

    fn min_level(&self) -> u16 {
        2
    }

    fn read_keys(&self, slot: SlotId) -> Vec<Bytes> {
        match self {
            Self::Start { uid, now_ms } => {
                let ban_keys = ban(uid, ChannelFlags::default(), *now_ms).read_keys(slot);
                [vec![keys::pending_deletion(slot, uid)], clear_profile(uid).read_keys(slot), ban_keys].concat()
            }
            Self::Finish { uid, .. } => vec![keys::pending_deletion(slot, uid)],
        }
    }

    fn apply(&self, slot: SlotId, index: u64, rows: &ReadRows) -> Result<ApplyResult, CorruptRow> {
        match self {
            Self::Start { uid, now_ms } => {
                let clear = clear_profile(uid);
                let (profile_rows, ban_rows) = rows[1..].split_at(clear.read_keys(slot).len());
                let flags = decode::<ChannelRecord>(&ban_rows[0])?.unwrap_or_default().flags;
                let mut result = ban(uid, flags, *now_ms).apply(slot, index, ban_rows)?;
                let pending = PendingDeletion { requested_ms: *now_ms, index };
                result.written.push(table::pending_deletion::put(slot, uid, &pending));
                result.written.extend(clear.apply(slot, index, profile_rows)?.written);
                Ok(result)
            }
            Self::Finish { uid, index } => {
                let finished = decode::<PendingDeletion>(&rows[0])?.filter(|pending| pending.index == *index);
                Ok(ApplyResult::done(Vec::from_iter(finished.map(|_| (keys::pending_deletion(slot, uid), None)))))
            }
        }
    }
}
