//! Rows for channel records, channel lists and command cursors.
//!
//! A channel's slot stores the [`ChannelRecord`] and the channel's member, deny and allow lists. A user's slot stores
//! one *membership row* for each of the user's channels. A change of a list can require updates of membership rows. The
//! channel's slot keeps these updates in an *outbox* until the users' slots have applied them (semantics 6.2.8, 8.3).
//!
//! A user's slot also stores how far the user has acknowledged the *command messages* of each channel. These are
//! messages for the client application. They are unrelated to *commands*, which are the entries of a slot log.
//!
//! The key of each list entry contains the *generation* of its list. A single write of the channel record can therefore
//! clear or replace a list, by switching to another generation. The entries of older generations are obsolete and are
//! deleted in the background.

use crate::roles::{GroupRoles, Role};
use crate::rows::codec::{enumeration, message, row};
use alloc::boxed::Box;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};
use wukong_base::ids::ChannelKey;
use wukong_base::ids::access_rules::HistoryVisibility;
use wukong_proto::Text;

/// One of the three user lists of a channel.
///
/// If the channel type is *person* (chats between two users), the channel id is a uid, and the lists belong to that
/// user (http-api 6).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ListKind {
    /// The member list (upstream: subscribers).
    Members,
    /// The deny list (upstream: blacklist).
    Denied,
    /// The allow list (upstream: whitelist).
    Allowed,
}

enumeration!(ListKind { 0 Members, 1 Denied, 2 Allowed });

impl ListKind {
    /// All kinds, in discriminant order.
    pub const ALL: [Self; 3] = [Self::Members, Self::Denied, Self::Allowed];
}

/// The flags of a channel record (http-api 6).
///
/// For the person channel type, the record belongs to the user whose uid is the channel id. This is called a *user
/// record* below.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChannelFlags {
    /// Upstream's marker for large groups. It is stored and returned, but has no effect. Whether a list is read in
    /// pages depends only on its length.
    pub large: bool,
    /// All sends to the channel are rejected. Some channel types ignore this flag. In a user record: the user may not
    /// connect.
    pub ban: bool,
    /// The channel is disbanded, so all sends to it are rejected. Some channel types do not enforce this.
    pub disband: bool,
    /// Only system accounts may send to the channel. In a user record: the user may not send.
    pub send_ban: bool,
    /// Only in a change of a record: the stored `send_ban` stays as it is.
    pub keep_send_ban: bool,
    /// In a user record: users who are not on the allow list may also send to the user. In a data or live channel: all
    /// users may read and follow the channel.
    pub allow_stranger: bool,
    /// In a user record: only users on the allow list may send to the user. This overrides `allow_stranger`, and
    /// applies even if the server has disabled allow lists for person channels.
    pub whitelist_only: bool,
    /// In an open channel: users who are not members may also send.
    pub allow_comments: bool,
    /// The messages that a new member can read. `None` in a record selects the server's default. `None` in a change
    /// keeps the stored value, so that a backend does not reveal the history by changing another flag.
    pub history: Option<HistoryVisibility>,
}

message!(ChannelFlags {
    1 large, 2 ban, 3 disband, 4 send_ban, 5 keep_send_ban, 6 allow_stranger, 7 whitelist_only, 8 allow_comments,
    9 history,
});

/// The part of a [`ChannelRecord`] about *floors*. A floor is the seq up to which messages are hidden from a user.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChannelFloors {
    /// The last seq of an earlier, disbanded group with the same id, or 0.
    pub all_users: u64,
    /// Whether an entry of the member list may have a floor above 0, or a mute.
    pub has_member_floors: bool,
    /// The lowest floor of a new member: the last seq that was sent before a user has changed the history to `all`.
    /// Only the slot's leader needs it.
    #[serde(skip)]
    pub later_members: u64,
}

message!(ChannelFloors { 1 all_users, 2 has_member_floors, 3 later_members });

/// The metadata of one list in a [`ChannelRecord`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListHead {
    /// The slot log index of the command that created the current list, or 0 if no list has been created yet.
    pub generation: u64,
    /// The number of entries in the current list.
    pub count: u64,
    /// The generation of the *staged* list, or 0 if there is none. A staged list is built by several commands and
    /// replaces the current list when it is complete.
    pub staged: u64,
    /// The id of the API call that is building the staged list.
    pub staged_by: u64,
    /// The number of entries in the staged list.
    pub staged_count: u64,
}

message!(ListHead { 1 generation, 2 count, 3 staged, 4 staged_by, 5 staged_count });

/// The flags and list metadata of a channel (`ChannelInfo` in semantics 8.3).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChannelRecord {
    /// The flags that the backend sets through the HTTP API.
    pub flags: ChannelFlags,
    /// The slot log index of the last command that changed the record or one of its lists.
    pub version: u64,
    /// The creation time of the record in Unix milliseconds.
    pub created_ms: u64,
    /// The time of the last change of the record or one of its lists, in Unix milliseconds.
    pub updated_ms: u64,
    /// The metadata of each list, indexed by [`ListKind`].
    pub lists: [ListHead; 3],
    /// The messages that are hidden from users.
    pub floors: ChannelFloors,
    /// The number of times that the flag `send_ban` has changed.
    pub send_ban_version: u64,
    /// The owner and the admins. `None` if the channel has no owner.
    pub roles: Option<Box<GroupRoles>>,
    /// Whether only the owner and the admins may send.
    pub is_announcement: bool,
    /// Whether a group command has changed the channel, from feature level 2. Only the slot's leader needs it.
    #[serde(skip)]
    pub is_managed: bool,
}

row!(ChannelRecord {
    1 flags, 2 version, 3 created_ms, 4 updated_ms, 5 lists, 6 floors, 7 send_ban_version, 8 roles, 9 is_announcement,
    10 is_managed,
});

impl ChannelRecord {
    /// Returns the role of `uid`, assuming that this user is a member.
    #[must_use]
    pub fn role_of(&self, uid: &str) -> Role {
        self.roles.as_ref().map_or(Role::Member, |roles| roles.role_of(uid))
    }

    /// Returns the uid of the owner, if the channel has one.
    #[must_use]
    pub fn owner(&self) -> Option<&Text> {
        self.roles.as_ref()?.holders.first()
    }

    /// Returns the version that conversation syncs follow. It is 0 for an active channel that only the `/channel`
    /// routes change, so that a backend's periodic member sync does not make devices sync all channels again.
    #[must_use]
    pub const fn group_version(&self) -> u64 {
        if self.is_managed || self.roles.is_some() || self.flags.disband { self.version } else { 0 }
    }

    /// Returns the metadata of the given list.
    #[must_use]
    pub const fn list(&self, list: ListKind) -> &ListHead {
        &self.lists[list as usize]
    }

    /// Returns a mutable reference to the metadata of the given list.
    pub const fn list_mut(&mut self, list: ListKind) -> &mut ListHead {
        &mut self.lists[list as usize]
    }
}

/// The effect of one command on the entries of a channel's member list, unless the command replaced that list.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberDelta {
    /// The [`ChannelRecord::version`] before the command.
    pub previous_version: u64,
    /// The users who were added or removed.
    pub uids: Vec<Text>,
    /// The [`ListEntryRow::floor`] of the added users. `None` if the users were removed.
    pub floor: Option<u64>,
}

/// The value of a list entry. The uid is part of the key. The list of system accounts uses this type too.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ListEntryRow {
    /// The time when the user was added to the list, in Unix milliseconds. Always 0 in the list of system accounts.
    pub since_ms: u64,
    /// The seq up to which messages are hidden from this member. Always 0 outside the member list.
    pub floor: u64,
    /// The end of this member's mute on the steady clock, in Unix milliseconds, or 0.
    pub muted_until_ms: u64,
}

row!(ListEntryRow { 1 since_ms, 2 floor, 3 muted_until_ms });

/// Pending updates of membership rows, caused by a change of a channel's lists (semantics 6.2.8).
///
/// The entry is stored until the slots of all affected users have committed the updates. The entry's key contains the
/// slot log index of the command that changed the list. That index becomes the version of the membership rows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OutboxEntry {
    /// The channel whose list changed.
    pub channel: ChannelKey,
    /// The update to apply to each membership row.
    pub membership_change: MembershipChange,
    /// The users whose membership rows must be updated.
    pub uids: Vec<Text>,
}

row!(OutboxEntry { 1 channel, 2 membership_change, 3 uids });

/// An update of a membership row (semantics 6.2.7).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MembershipChange {
    /// `true` if the user joins the channel, `false` if the membership ends.
    pub live: bool,
    /// The channel's last seq at the time of the change. Messages up to this seq count as read for a joining user.
    pub last_seq: u64,
    /// The last seq in the log of the channel's command messages. A new member does not receive the command messages up
    /// to this seq.
    pub last_command_seq: u64,
    /// If `true`, a membership that starts or restarts ignores `last_seq`, and its read position starts at 0. For
    /// example, this flag is set after a change of a user's allow list (semantics 6.2.4).
    pub unread: bool,
    /// `true` if the users were not on the member list before this change. Messages up to `last_seq` then count as
    /// read, even if the user's membership row was already `live`.
    pub newly_added: bool,
    /// `true` if earlier messages are hidden from the users. `last_command_seq` then also applies to those who rejoin.
    pub has_floor: bool,
}

message!(MembershipChange { 1 live, 2 last_seq, 3 last_command_seq, 4 unread, 5 newly_added, 6 has_floor });

/// A list that was replaced and whose entries must be deleted. Its generation is part of the key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObsoleteList {
    /// The channel that the list belonged to.
    pub channel: ChannelKey,
    /// The kind of the replaced list.
    pub list: ListKind,
}

row!(ObsoleteList { 1 channel, 2 list });

/// A user's position in the command messages (`sync_once`) of a channel (semantics 6.5).
///
/// The row is keyed like a membership row: by the uid and the channel. The channel id in the key does not have the
/// suffix `____cmd`, which identifies the channel's log of command messages.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CmdMsgCursor {
    /// The command messages up to this seq were acknowledged or are not meant for the user.
    pub acked_seq: u64,
    /// Whether the backend has included the channel in the user's command sync (`true`) or excluded it (`false`).
    /// `None` means that the user's membership decides.
    pub is_bound: Option<bool>,
    /// The [`DeviceSync::device`] and the acknowledged seq of each device that has not reached `acked_seq`.
    pub behind: Vec<(u64, u64)>,
}

row!(CmdMsgCursor { 1 acked_seq, 2 is_bound, 3 behind });

impl CmdMsgCursor {
    /// Returns the seq after which the sync of `device` starts.
    #[must_use]
    pub fn position_of(&self, device: Option<u64>) -> u64 {
        self.behind.iter().find(|(other, _)| Some(*other) == device).map_or(self.acked_seq, |(_, seq)| *seq)
    }

    /// Returns the cursor after an acknowledgment up to `seq` by `device`. The other `known` devices do not move.
    pub(crate) fn advanced(&self, device: Option<u64>, seq: u64, known: &[DeviceSync]) -> Self {
        let acked_seq = self.acked_seq.max(seq);
        let positions = known.iter().map(|sync| {
            let position = self.position_of(Some(sync.device));
            let has_acked = Some(sync.device) == device;
            (sync.device, if has_acked { position.max(seq) } else { position })
        });
        let behind = positions.filter(|(_, position)| *position < acked_seq).collect();
        Self { acked_seq, is_bound: self.is_bound, behind }
    }
}

/// Maximum number of a user's devices that have their own command positions.
pub const COMMAND_DEVICES_MAX: usize = 8;

/// A device that syncs command messages under its own ID (semantics 6.5.7).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceSync {
    /// The hash of the device ID.
    pub device: u64,
    /// For each channel, the seq up to which the device's last sync has returned commands that are not acknowledged.
    pub up_to: Vec<(ChannelKey, u64)>,
}

message!(DeviceSync { 1 device, 2 up_to });

/// The command messages that a user's last sync request returned (semantics 6.5.2).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UnackedCmdMsgs {
    /// For each channel, the seq up to which command messages were returned to a sync without a device ID.
    pub up_to: Vec<(ChannelKey, u64)>,
    /// The known devices, with the most recently active one last.
    pub devices: Vec<DeviceSync>,
}

row!(UnackedCmdMsgs { 1 up_to, 2 devices });

impl UnackedCmdMsgs {
    /// Returns the positions that the last sync of `device` has returned, unless they are acknowledged.
    #[must_use]
    pub fn returned_to(&self, device: Option<u64>) -> &[(ChannelKey, u64)] {
        let Some(device) = device else { return &self.up_to };
        self.devices.iter().find(|sync| sync.device == device).map(|sync| sync.up_to.as_slice()).unwrap_or_default()
    }

    /// Replaces the positions of `device`. A new device may evict the least recently active one.
    #[must_use]
    pub fn with_returned(mut self, device: Option<u64>, up_to: Vec<(ChannelKey, u64)>) -> Self {
        let Some(device) = device else { return Self { up_to, ..self } };
        self.devices.retain(|sync| sync.device != device);
        self.devices.push(DeviceSync { device, up_to });
        self.devices.drain(..self.devices.len().saturating_sub(COMMAND_DEVICES_MAX));
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rows::RowFormat;

    #[test]
    fn list_rows_round_trip() {
        let mut record = ChannelRecord { version: 9, created_ms: 1, updated_ms: 2, ..ChannelRecord::default() };
        record.flags = ChannelFlags { ban: true, send_ban: true, ..ChannelFlags::default() };
        record.flags.history = Some(HistoryVisibility::Joined);
        record.floors = ChannelFloors { all_users: 4, has_member_floors: true, later_members: 5 };
        *record.list_mut(ListKind::Allowed) =
            ListHead { generation: 4, count: 3, staged: 8, staged_by: 5, staged_count: 2 };
        assert_eq!(ChannelRecord::decode(&record.to_bytes()), Ok(record));
        let outbox_entry = OutboxEntry {
            channel: ChannelKey { id: "g".into(), kind: 2 },
            membership_change: MembershipChange {
                live: true,
                last_seq: 7,
                last_command_seq: 8,
                unread: true,
                newly_added: true,
                has_floor: true,
            },
            uids: alloc::vec!["a".into(), "b".into()],
        };
        assert_eq!(OutboxEntry::decode(&outbox_entry.to_bytes()), Ok(outbox_entry));
        let obsolete = ObsoleteList { channel: ChannelKey { id: "g".into(), kind: 2 }, list: ListKind::Denied };
        assert_eq!(ObsoleteList::decode(&obsolete.to_bytes()), Ok(obsolete));
        let unacked =
            UnackedCmdMsgs { up_to: alloc::vec![(ChannelKey { id: "g".into(), kind: 2 }, 7)], devices: Vec::new() };
        assert_eq!(UnackedCmdMsgs::decode(&unacked.to_bytes()), Ok(unacked));
        let (entry, cursor) = (
            ListEntryRow { since_ms: 5, floor: 3, muted_until_ms: 9 },
            CmdMsgCursor { acked_seq: 6, is_bound: None, behind: alloc::vec![(9, 0)] },
        );
        assert_eq!(ListEntryRow::decode(&entry.to_bytes()), Ok(entry));
        assert_eq!(CmdMsgCursor::decode(&cursor.to_bytes()), Ok(cursor));
    }
}
