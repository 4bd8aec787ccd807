//! Slot commands that change the rows in a user's slot: memberships (semantics 6.2), command
//! cursors (semantics 6.5) and devices (semantics 3.3).
//!
//! A [`Membership`] row adds a channel to the user's conversations and holds the user's read position in that channel.
//! The row is *live* until the membership ends.
//!
//! A *command message* is a message with the `sync_once` flag. It is meant for the client application rather than for
//! the user, and it is unrelated to slot commands. A [`CmdMsgCursor`] is the seq up to which the user has acknowledged
//! the command messages of a channel.

pub mod account;
pub mod contacts;
pub mod directory;
pub mod logouts;
pub mod privacy;
pub mod revocations;

use super::command::{AppliedChange, ApplyResult, Outcome, ReadRows, SlotCommand, WrittenRow};
use crate::keys;
use crate::levels::FIRST_LEVEL;
use crate::lists::{ChannelRecord, CmdMsgCursor, MembershipChange, UnackedCmdMsgs};
use crate::rows::codec::{command_type, oneof};
use crate::rows::{CorruptRow, Device, Membership, RowFormat};
use alloc::vec;
use alloc::vec::Vec;
use bytes::Bytes;
use revocations::Revocation;
use wukong_base::ids::channel::person_key;
use wukong_base::ids::{ChannelKey, SlotId, kind};
use wukong_proto::{ReasonCode, Text};

/// A slot command that changes rows that belong to users. "Type N" is the command's type number on disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum UserCommand {
    /// Sets the login token and the level (master or slave) of a device (type 1, http-api 8.1).
    ///
    /// The flags of a user are stored in a [`ChannelRecord`] under the user's uid. The command is refused if that
    /// record has `ban` or `disband` set.
    UpsertDevice {
        /// The user who owns the device.
        uid: Text,
        /// The device flag: 0 for app, 1 for web, 2 for PC.
        flag: u8,
        /// The new token and level.
        device: Device,
        /// Whether a different token causes a [`Revocation::ReplacedToken`]. Needs feature level 2.
        records_replacement: bool,
    },
    /// Writes the [`Membership`] rows of users whom a channel's id names (type 63, semantics 6.2.7). All messages of
    /// the channel are unread. A row that already has a version is not changed.
    AddParticipants {
        /// Each user, with the channel that the user joins.
        participants: Vec<(Text, ChannelKey)>,
    },
    /// Clears the login tokens of a user's devices (type 2).
    ClearTokens {
        /// The user who owns the devices.
        uid: Text,
        /// The device flags (device types) of the devices to log out. Devices that do not exist are skipped.
        flags: Vec<u8>,
    },
    /// Updates membership rows after a member list or a user's allow list changed (type 20).
    UpdateMemberships {
        /// The channel whose list changed.
        channel: ChannelKey,
        /// The version of this change: the log index of the command that changed the list, in the channel's slot. Rows
        /// with the same or a higher version are skipped.
        version: u64,
        /// The update to apply to each row.
        membership_change: MembershipChange,
        /// The affected users. All of them belong to the slot that applies this command.
        uids: Vec<Text>,
    },
    /// Sets [`CmdMsgCursor::is_bound`] (type 103).
    Bind {
        /// The user who syncs the command messages.
        uid: Text,
        /// The base channel.
        channel: ChannelKey,
        /// The seq of the channel's last command message, or `None` to unbind the channel. The cursor skips to this
        /// seq only if the user's sync has not included the channel, so that a repeated command loses no message.
        last_seq: Option<u64>,
    },
    /// Advances a user's command cursors, and creates those that do not exist (type 65). A cursor never moves back.
    AckCommands {
        /// The user who acknowledges the command messages.
        uid: Text,
        /// The highest acknowledged seq for each channel.
        up_to: Vec<(ChannelKey, u64)>,
        /// Whether to also clear the positions of `device` in the user's [`UnackedCmdMsgs`] row.
        clear_unacked: bool,
        /// The hash of the device's ID, or `None` if the acknowledgment names no device.
        device: Option<u64>,
    },
    /// Records which command messages a sync request returned to the user, so that a later request can acknowledge them
    /// (type 67). They replace those of the device's previous sync in the [`UnackedCmdMsgs`] row.
    SetUnackedCommands {
        /// The user who synced.
        uid: Text,
        /// The highest returned seq for each channel.
        up_to: Vec<(ChannelKey, u64)>,
        /// The hash of the device's ID, or `None` if the sync names no device.
        device: Option<u64>,
    },
}

oneof!(UserCommand {
    1 UpsertDevice { 1 uid, 2 flag, 3 device, 4 records_replacement },
    2 ClearTokens { 1 uid, 2 flags },
    20 UpdateMemberships { 1 channel, 2 version, 3 membership_change, 4 uids },
    63 AddParticipants { 1 participants },
    65 AckCommands { 1 uid, 2 up_to, 3 clear_unacked, 4 device },
    67 SetUnackedCommands { 1 uid, 2 up_to, 3 device },
    103 Bind { 1 uid, 2 channel, 3 last_seq },
});

impl SlotCommand for UserCommand {
    command_type!();

    fn min_level(&self) -> u16 {
        if matches!(self, Self::UpsertDevice { records_replacement: true, .. }) { 2 } else { FIRST_LEVEL }
    }

    fn read_keys(&self, slot: SlotId) -> Vec<Bytes> {
        match self {
            Self::UpsertDevice { uid, flag, device, records_replacement } => {
                let mut keys = vec![keys::record(slot, &person_key(uid)), keys::device(slot, uid, *flag)];
                let may_revoke = *records_replacement || token_revocation(uid, *flag, device).is_some();
                keys.extend(may_revoke.then(|| revocations::key(slot, uid)));
                keys
            }
            Self::AddParticipants { participants } => {
                participants.iter().map(|(uid, channel)| keys::membership(slot, uid, channel)).collect()
            }
            Self::ClearTokens { uid, flags } => {
                flags.iter().map(|f| keys::device(slot, uid, *f)).chain([revocations::key(slot, uid)]).collect()
            }
            Self::UpdateMemberships { channel, uids, .. } => {
                let user_keys = |u: &Text| [keys::membership(slot, u, channel), keys::command_cursor(slot, u, channel)];
                uids.iter().flat_map(user_keys).collect()
            }
            Self::Bind { uid, channel, .. } => {
                vec![keys::command_cursor(slot, uid, channel), keys::membership(slot, uid, channel)]
            }
            Self::AckCommands { uid, up_to, .. } => {
                let cursors = up_to.iter().map(|(c, _)| keys::command_cursor(slot, uid, c));
                cursors.chain([keys::unacked_commands(slot, uid)]).collect()
            }
            Self::SetUnackedCommands { uid, .. } => vec![keys::unacked_commands(slot, uid)],
        }
    }

    fn apply(&self, slot: SlotId, index: u64, rows: &ReadRows) -> Result<ApplyResult, CorruptRow> {
        let row = |i: usize| rows.get(i).and_then(Option::as_ref);
        Ok(match self {
            Self::UpsertDevice { uid, flag, device, records_replacement } => {
                let flags = row(0).map(ChannelRecord::decode).transpose()?.unwrap_or_default().flags;
                if flags.ban || flags.disband {
                    let reason = if flags.ban { ReasonCode::BAN } else { ReasonCode::DISBAND };
                    return Ok(ApplyResult::new(Outcome::Refused(reason), Vec::new()));
                }
                let mut written = vec![(keys::device(slot, uid, *flag), Some(device.to_bytes()))];
                // A new token must also repair a corrupt row.
                let differs = |old: &Bytes| !Device::decode(old).is_ok_and(|old| old.token == device.token);
                let is_replaced = *records_replacement && row(1).is_some_and(differs);
                let replacement = is_replaced.then_some(Revocation::ReplacedToken(*flag));
                if let Some(revocation) = token_revocation(uid, *flag, device).or(replacement) {
                    written.push(revocations::record((slot, uid), row(2), index, [revocation])?);
                }
                let change = AppliedChange::Token { uid: uid.clone(), flag: *flag, is_master: device.level == 1 };
                ApplyResult { applied_change: Some(change), ..ApplyResult::done(written) }
            }
            Self::AddParticipants { participants } => {
                let change = MembershipChange { live: true, unread: true, ..MembershipChange::default() };
                let mut written: Vec<WrittenRow> = Vec::with_capacity(participants.len());
                for (i, (uid, channel)) in participants.iter().enumerate() {
                    let new = reduce_membership(row(i).map(Membership::decode).transpose()?, 1, change);
                    written.extend(new.map(|m| (keys::membership(slot, uid, channel), Some(m.to_bytes()))));
                }
                // A request and its retry can be in the same command.
                written.sort_unstable();
                written.dedup_by(|a, b| a.0 == b.0);
                ApplyResult::done(written)
            }
            Self::ClearTokens { uid, flags } => {
                let mut written = Vec::new();
                for (i, flag) in flags.iter().enumerate() {
                    if let Some(device) = row(i).map(Device::decode).transpose()? {
                        let cleared = Device { token: Text::default(), ..device };
                        written.push((keys::device(slot, uid, *flag), Some(cleared.to_bytes())));
                    }
                }
                let logouts = flags.iter().copied().map(Revocation::Logout);
                written.push(revocations::record((slot, uid), row(flags.len()), index, logouts)?);
                let change = AppliedChange::TokensCleared(uid.clone(), flags.clone());
                ApplyResult { applied_change: Some(change), ..ApplyResult::done(written) }
            }
            Self::UpdateMemberships { channel, version, membership_change, uids } => {
                let mut written = Vec::new();
                for (i, uid) in uids.iter().enumerate() {
                    // `read_keys` returns two keys for each user: the membership row, then the command cursor.
                    let old = row(2 * i).map(Membership::decode).transpose()?;
                    let is_joining = membership_change.live && old.as_ref().is_none_or(|m| !m.live);
                    let Some(m) = reduce_membership(old, *version, *membership_change) else { continue };
                    written.push((keys::membership(slot, uid, channel), Some(m.to_bytes())));
                    // A rejoining user without a floor keeps the cursor, and still gets the pending command messages.
                    let cursor = row(2 * i + 1).map(CmdMsgCursor::decode).transpose()?;
                    if is_joining && (cursor.is_none() || membership_change.has_floor) {
                        let mut cursor = cursor.unwrap_or_default();
                        cursor.acked_seq = cursor.acked_seq.max(membership_change.last_command_seq);
                        cursor.behind.clear();
                        written.push((keys::command_cursor(slot, uid, channel), Some(cursor.to_bytes())));
                    }
                }
                ApplyResult::done(written)
            }
            Self::Bind { uid, channel, last_seq } => {
                let is_member = row(1).map(Membership::decode).transpose()?.is_some_and(|row| row.live);
                let (acked_seq, behind) = match row(0).map(CmdMsgCursor::decode).transpose()? {
                    Some(old) if old.is_bound != Some(false) => (old.acked_seq, old.behind),
                    None if is_member => (0, Vec::new()),
                    old => (old.unwrap_or_default().acked_seq.max(last_seq.unwrap_or(0)), Vec::new()),
                };
                let cursor = CmdMsgCursor { acked_seq, is_bound: Some(last_seq.is_some()), behind };
                ApplyResult::done(vec![(keys::command_cursor(slot, uid, channel), Some(cursor.to_bytes()))])
            }
            Self::SetUnackedCommands { uid, up_to, device } => {
                let unacked = decode_unacked(row(0)).with_returned(*device, up_to.clone());
                ApplyResult::done(vec![write_unacked(slot, uid, &unacked)])
            }
            Self::AckCommands { uid, up_to, clear_unacked, device } => {
                let unacked = decode_unacked(row(up_to.len())).with_returned(*device, Vec::new());
                let mut written = Vec::from_iter(clear_unacked.then(|| write_unacked(slot, uid, &unacked)));
                for (i, (channel, seq)) in up_to.iter().enumerate() {
                    // Create a missing cursor even for seq 0. If the user has no membership row for the channel, a sync
                    // can find the channel only through the cursor row.
                    let old = row(i).map(CmdMsgCursor::decode).transpose()?;
                    let cursor = old.clone().unwrap_or_default().advanced(*device, *seq, &unacked.devices);
                    if old.as_ref() != Some(&cursor) {
                        written.push((keys::command_cursor(slot, uid, channel), Some(cursor.to_bytes())));
                    }
                }
                ApplyResult::done(written)
            }
        })
    }
}

/// Decodes the row. A corrupt one is replaced instead of stopping the slot.
fn decode_unacked(row: Option<&Bytes>) -> UnackedCmdMsgs {
    row.and_then(|row| UnackedCmdMsgs::decode(row).ok()).unwrap_or_default()
}

fn write_unacked(slot: SlotId, uid: &str, row: &UnackedCmdMsgs) -> WrittenRow {
    (keys::unacked_commands(slot, uid), (*row != UnackedCmdMsgs::default()).then(|| row.to_bytes()))
}

/// Returns the revocation that a new token causes, if any.
fn token_revocation(uid: &str, flag: u8, device: &Device) -> Option<Revocation> {
    if device.level == 1 {
        Some(Revocation::MasterToken(flag))
    } else {
        kind::is_visitor(uid).then_some(Revocation::VisitorToken)
    }
}

/// Returns the membership row after applying a change, or `None` if the row has the same or a newer version (semantics
/// 6.2.7).
pub(super) fn reduce_membership(
    old: Option<Membership>,
    version: u64,
    membership_change: MembershipChange,
) -> Option<Membership> {
    match old {
        Some(m) if version <= m.version => None,
        // A live row that stays live keeps `deleted_to` and `read_seq`. As an exception, `read_seq`
        // advances if the user was newly added to the member list.
        Some(m) if m.live && membership_change.live => {
            let read_seq =
                if membership_change.newly_added { m.read_seq.max(membership_change.last_seq) } else { m.read_seq };
            Some(Membership { read_seq, version, ..m })
        }
        Some(m) if !membership_change.live => Some(Membership { live: false, version, ..m }),
        // A new member and a rejoining user get the same row, except that a deleted conversation stays deleted.
        //
        // This arm also handles the end of a membership that has no row. A row with `live: false` is written in that
        // case, so that its version blocks an older join that may still be in flight.
        old => Some(Membership {
            live: membership_change.live,
            read_seq: if membership_change.unread { 0 } else { membership_change.last_seq },
            version,
            activated_ms: 0,
            marked_seq: 0,
            ..old.unwrap_or_default()
        }),
    }
}

#[cfg(test)]
mod tests {
    use crate::tables::users::*;

    const SLOT: SlotId = SlotId(3);

    fn channel() -> ChannelKey {
        ChannelKey { id: "g".into(), kind: 2 }
    }

    fn live(last_seq: u64) -> MembershipChange {
        MembershipChange { live: true, last_seq, last_command_seq: 2, ..MembershipChange::default() }
    }

    #[test]
    fn membership_row_follows_newest_version() {
        let ended = MembershipChange::default();
        let m = reduce_membership(None, 5, live(7)).expect("a new row should be created");
        assert_eq!((m.live, m.read_seq), (true, 7));
        assert_eq!(reduce_membership(Some(m.clone()), 5, live(9)), None);
        let again = reduce_membership(Some(m.clone()), 6, live(9)).expect("a newer version should apply");
        assert_eq!(again.read_seq, 7, "adding an existing member must not mark messages as read");
        let readded = reduce_membership(Some(m.clone()), 6, MembershipChange { newly_added: true, ..live(9) })
            .expect("a newer version should apply");
        assert_eq!(readded.read_seq, 9, "a newly added member starts at the channel's last seq");
        let removed = reduce_membership(Some(m), 8, ended).expect("the membership should end");
        assert!(!removed.live);
        assert_eq!(
            reduce_membership(Some(removed.clone()), 7, live(9)),
            None,
            "a delayed older change must be ignored"
        );
        let rejoined = reduce_membership(Some(removed), 9, live(20)).expect("the user should rejoin");
        assert_eq!((rejoined.live, rejoined.read_seq), (true, 20));
        assert!(!reduce_membership(None, 4, ended).expect("an ended row should be created").live);
        let unread_join = MembershipChange { unread: true, ..live(7) };
        assert_eq!(reduce_membership(None, 4, unread_join).expect("a new row should be created").read_seq, 0);
        let denied = Membership { live: false, read_seq: 5, deleted_to: 6, version: 3, ..Membership::default() };
        let allowed = reduce_membership(Some(denied), 4, unread_join).expect("the user should rejoin");
        assert_eq!((allowed.live, allowed.read_seq, allowed.deleted_to), (true, 0, 6));
    }

    fn apply(command: &UserCommand, rows: &[Option<Bytes>]) -> Vec<Option<Bytes>> {
        command
            .apply(SLOT, 1, rows)
            .expect("the rows should be valid")
            .written
            .into_iter()
            .map(|(_, row)| row)
            .collect()
    }

    #[test]
    fn rejoining_member_keeps_command_cursor() {
        let membership_change = live(9);
        let cursor_after_join = |cursor: Option<u64>| {
            let left = Membership { live: false, version: 3, ..Membership::default() }.to_bytes();
            let (version, uids) = (4, vec!["u".into()]);
            let command = UserCommand::UpdateMemberships { channel: channel(), version, membership_change, uids };
            let written = apply(
                &command,
                &[Some(left), cursor.map(|acked_seq| CmdMsgCursor { acked_seq, ..CmdMsgCursor::default() }.to_bytes())],
            );
            written
                .get(1)
                .cloned()
                .flatten()
                .map(|r| CmdMsgCursor::decode(&r).expect("the cursor should decode").acked_seq)
        };
        assert_eq!(
            cursor_after_join(None),
            Some(membership_change.last_command_seq),
            "a new member must not receive earlier command messages"
        );
        assert_eq!(cursor_after_join(Some(1)), None, "a rejoining member must keep the existing cursor");
    }

    #[test]
    fn command_cursor_never_moves_back() {
        let up_to = vec![(channel(), 5), (ChannelKey { id: "h".into(), kind: 2 }, 9)];
        let command = UserCommand::AckCommands { uid: "u".into(), up_to, clear_unacked: false, device: None };
        let row = |acked_seq| Some(CmdMsgCursor { acked_seq, ..CmdMsgCursor::default() }.to_bytes());
        assert_eq!(apply(&command, &[row(6), row(8)]), [row(9)]);
    }
}
