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

use super::rows::{CorruptRow, RowFormat, RowReader, put_text, put_u64};
use alloc::vec::Vec;
use core::num::NonZeroU8;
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

impl ListKind {
    /// All kinds, in discriminant order.
    pub const ALL: [Self; 3] = [Self::Members, Self::Denied, Self::Allowed];

    /// Returns the kind with the discriminant `number`, or `None` if there is no such kind.
    #[must_use]
    pub fn from_u8(number: u8) -> Option<Self> {
        Self::ALL.get(usize::from(number)).copied()
    }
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

impl ChannelFlags {
    /// Packs the stored Boolean flags into one byte in field order, with `large` in bit 0.
    #[must_use]
    pub fn to_bits(self) -> u8 {
        [
            self.large,
            self.ban,
            self.disband,
            self.send_ban,
            self.allow_stranger,
            self.whitelist_only,
            self.allow_comments,
        ]
        .iter()
        .enumerate()
        .fold(0, |bits, (i, on)| bits | u8::from(*on) << i)
    }

    /// Unpacks a byte that [`Self::to_bits`] produced. Unknown bits are ignored.
    #[must_use]
    pub const fn from_bits(bits: u8) -> Self {
        Self {
            large: bits & 1 != 0,
            ban: bits & 2 != 0,
            disband: bits & 4 != 0,
            send_ban: bits & 8 != 0,
            keep_send_ban: false,
            allow_stranger: bits & 16 != 0,
            whitelist_only: bits & 32 != 0,
            allow_comments: bits & 64 != 0,
            history: None,
        }
    }
}

/// The bit of the encoded flags that announces a second byte. That byte has `keep_send_ban` in bit 0, and above it the
/// position of `history` in [`HISTORY_VALUES`].
const HAS_SECOND_BYTE: u8 = 128;
const HISTORY_VALUES: [Option<HistoryVisibility>; 3] =
    [None, Some(HistoryVisibility::All), Some(HistoryVisibility::Joined)];

pub(crate) fn put_flags(flags: ChannelFlags, out: &mut Vec<u8>) {
    match flags.history.map_or(0, |history| history as u8 + 1) << 1 | u8::from(flags.keep_send_ban) {
        0 => out.push(flags.to_bits()),
        second => out.extend([flags.to_bits() | HAS_SECOND_BYTE, second]),
    }
}

pub(crate) fn get_flags(r: &mut RowReader) -> Result<ChannelFlags, CorruptRow> {
    let first = r.u8()?;
    let second = if first & HAS_SECOND_BYTE == 0 { 0 } else { NonZeroU8::new(r.u8()?).ok_or(CorruptRow)?.get() };
    let history = *HISTORY_VALUES.get(usize::from(second >> 1)).ok_or(CorruptRow)?;
    Ok(ChannelFlags { history, keep_send_ban: second & 1 != 0, ..ChannelFlags::from_bits(first) })
}

/// Appends a floor as an optional last field, which [`RowReader::optional`] reads.
pub(crate) fn put_floor(floor: u64, out: &mut Vec<u8>) {
    if floor > 0 {
        put_u64(floor, out);
    }
}

/// The part of a [`ChannelRecord`] about *floors*. A floor is the seq up to which messages are hidden from a user.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChannelFloors {
    /// The last seq of an earlier, disbanded group with the same id, or 0.
    pub all_users: u64,
    /// Whether an entry of the member list may have a floor above 0.
    pub has_member_floors: bool,
}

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
}

impl ChannelRecord {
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

impl RowFormat for ChannelRecord {
    const FORMAT: u8 = 1;

    fn encode_body(&self, out: &mut Vec<u8>) {
        put_flags(self.flags, out);
        for v in [self.version, self.created_ms, self.updated_ms] {
            put_u64(v, out);
        }
        for l in &self.lists {
            for v in [l.generation, l.count, l.staged, l.staged_by, l.staged_count] {
                put_u64(v, out);
            }
        }
        if self.floors != ChannelFloors::default() || self.send_ban_version != 0 {
            put_u64(self.floors.all_users, out);
            out.push(u8::from(self.floors.has_member_floors));
            put_u64(self.send_ban_version, out);
        }
    }

    fn decode_body(r: &mut RowReader) -> Result<Self, CorruptRow> {
        let mut record = Self {
            flags: get_flags(r)?,
            version: r.u64()?,
            created_ms: r.u64()?,
            updated_ms: r.u64()?,
            ..Self::default()
        };
        for l in &mut record.lists {
            *l = ListHead {
                generation: r.u64()?,
                count: r.u64()?,
                staged: r.u64()?,
                staged_by: r.u64()?,
                staged_count: r.u64()?,
            };
        }
        (record.floors, record.send_ban_version) =
            r.optional(|r| Ok((ChannelFloors { all_users: r.u64()?, has_member_floors: r.flag()? }, r.u64()?)))?;
        Ok(record)
    }
}

/// The value of a list entry. The uid is part of the key. The list of system accounts uses this type too.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ListEntryRow {
    /// The time when the user was added to the list, in Unix milliseconds. Always 0 in the list of system accounts.
    pub since_ms: u64,
    /// The seq up to which messages are hidden from this member. Always 0 outside the member list.
    pub floor: u64,
}

impl RowFormat for ListEntryRow {
    const FORMAT: u8 = 1;

    fn encode_body(&self, out: &mut Vec<u8>) {
        put_u64(self.since_ms, out);
        put_floor(self.floor, out);
    }

    fn decode_body(r: &mut RowReader) -> Result<Self, CorruptRow> {
        Ok(Self { since_ms: r.u64()?, floor: r.optional(RowReader::u64)? })
    }
}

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
    /// example, this flag is set after a change of an allow list or a deny list (semantics 6.2.4).
    pub unread: bool,
    /// `true` if the users were not on the member list before this change. Messages up to `last_seq` then count as
    /// read, even if the user's membership row was already `live`.
    pub newly_added: bool,
    /// `true` if earlier messages are hidden from the users. `last_command_seq` then also applies to those who rejoin.
    pub has_floor: bool,
}

pub(crate) fn put_membership_change(change: &MembershipChange, out: &mut Vec<u8>) {
    out.push(
        u8::from(change.live)
            | u8::from(change.unread) << 1
            | u8::from(change.newly_added) << 2
            | u8::from(change.has_floor) << 3,
    );
    put_u64(change.last_seq, out);
    put_u64(change.last_command_seq, out);
}

pub(crate) fn get_membership_change(r: &mut RowReader) -> Result<MembershipChange, CorruptRow> {
    let bits = r.bits(15)?;
    let (live, unread, newly_added) = (bits & 1 != 0, bits & 2 != 0, bits & 4 != 0);
    Ok(MembershipChange {
        live,
        unread,
        newly_added,
        has_floor: bits & 8 != 0,
        last_seq: r.u64()?,
        last_command_seq: r.u64()?,
    })
}

pub(crate) fn put_uids(uids: &[Text], out: &mut Vec<u8>) {
    assert!(uids.len() <= usize::from(u16::MAX), "too many uids for one command or row (maximum 65535)");
    out.extend_from_slice(&(uids.len() as u16).to_be_bytes());
    for uid in uids {
        put_text(out, uid);
    }
}

pub(crate) fn get_uids(r: &mut RowReader) -> Result<Vec<Text>, CorruptRow> {
    (0..r.u16()?).map(|_| r.text()).collect()
}

impl RowFormat for OutboxEntry {
    const FORMAT: u8 = 1;

    fn encode_body(&self, out: &mut Vec<u8>) {
        put_text(out, &self.channel.id);
        out.push(self.channel.kind);
        put_membership_change(&self.membership_change, out);
        put_uids(&self.uids, out);
    }

    fn decode_body(r: &mut RowReader) -> Result<Self, CorruptRow> {
        let channel = ChannelKey { id: r.text()?, kind: r.u8()? };
        Ok(Self { channel, membership_change: get_membership_change(r)?, uids: get_uids(r)? })
    }
}

/// A list that was replaced and whose entries must be deleted. Its generation is part of the key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObsoleteList {
    /// The channel that the list belonged to.
    pub channel: ChannelKey,
    /// The kind of the replaced list.
    pub list: ListKind,
}

impl RowFormat for ObsoleteList {
    const FORMAT: u8 = 1;

    fn encode_body(&self, out: &mut Vec<u8>) {
        put_text(out, &self.channel.id);
        out.extend_from_slice(&[self.channel.kind, self.list as u8]);
    }

    fn decode_body(r: &mut RowReader) -> Result<Self, CorruptRow> {
        let channel = ChannelKey { id: r.text()?, kind: r.u8()? };
        Ok(Self { channel, list: ListKind::from_u8(r.u8()?).ok_or(CorruptRow)? })
    }
}

/// A user's position in the command messages (`sync_once`) of a channel (semantics 6.5).
///
/// The row is keyed like a membership row: by the uid and the channel. The channel id in the key does not have the
/// suffix `____cmd`, which identifies the channel's log of command messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CmdMsgCursor {
    /// The command messages up to this seq were acknowledged or are not meant for the user.
    pub acked_seq: u64,
    /// Whether the backend has included the channel in the user's command sync (`true`) or excluded it (`false`).
    /// `None` means that the user's membership decides. It is not encoded.
    pub is_bound: Option<bool>,
}

impl RowFormat for CmdMsgCursor {
    const FORMAT: u8 = 1;

    fn encode_body(&self, out: &mut Vec<u8>) {
        put_u64(self.acked_seq, out);
        out.extend(self.is_bound.map(u8::from));
    }

    fn decode_body(r: &mut RowReader) -> Result<Self, CorruptRow> {
        Ok(Self { acked_seq: r.u64()?, is_bound: r.optional(|r| r.flag().map(Some))? })
    }
}

/// The command messages that a user's last sync request returned (semantics 6.5.2).
///
/// The row is stored until the user acknowledges the messages or syncs again.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UnackedCmdMsgs {
    /// For each channel, the seq up to which command messages were returned.
    pub up_to: Vec<(ChannelKey, u64)>,
}

impl RowFormat for UnackedCmdMsgs {
    const FORMAT: u8 = 1;

    fn encode_body(&self, out: &mut Vec<u8>) {
        put_u64(self.up_to.len() as u64, out);
        for (channel, seq) in &self.up_to {
            put_text(out, &channel.id);
            out.push(channel.kind);
            put_u64(*seq, out);
        }
    }

    fn decode_body(r: &mut RowReader) -> Result<Self, CorruptRow> {
        let read_entry = |r: &mut RowReader| Ok((ChannelKey { id: r.text()?, kind: r.u8()? }, r.u64()?));
        Ok(Self { up_to: (0..r.u64()?).map(|_| read_entry(r)).collect::<Result<_, CorruptRow>>()? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn list_rows_round_trip() {
        let mut record = ChannelRecord { version: 9, created_ms: 1, updated_ms: 2, ..ChannelRecord::default() };
        record.flags = ChannelFlags { ban: true, send_ban: true, ..ChannelFlags::default() };
        record.flags.history = Some(HistoryVisibility::Joined);
        record.floors = ChannelFloors { all_users: 4, has_member_floors: true };
        *record.list_mut(ListKind::Allowed) =
            ListHead { generation: 4, count: 3, staged: 8, staged_by: 5, staged_count: 2 };
        assert_eq!(ChannelRecord::decode(&record.to_bytes()), Ok(record));
        for bits in 0..128 {
            assert_eq!(ChannelFlags::from_bits(bits).to_bits(), bits);
        }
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
        let unacked = UnackedCmdMsgs { up_to: alloc::vec![(ChannelKey { id: "g".into(), kind: 2 }, 7)] };
        assert_eq!(UnackedCmdMsgs::decode(&unacked.to_bytes()), Ok(unacked));
        let (entry, cursor) = (ListEntryRow { since_ms: 5, floor: 3 }, CmdMsgCursor { acked_seq: 6, is_bound: None });
        assert_eq!(ListEntryRow::decode(&entry.to_bytes()), Ok(entry));
        assert_eq!(CmdMsgCursor::decode(&cursor.to_bytes()), Ok(cursor));
    }
}
