//! Rows of the slot of a channel: its record, its lists and what their changes owe to other slots (semantics 6.2.8, 8.3); and the
//! row of the slot of a user that says how far they have taken a channel's commands.
//!
//! A list has a generation, which is part of its rows' keys: emptying a list, or putting another in its place, is one write of the
//! channel's record. Rows of older generations belong to nobody, and go in the background.

use super::rows::{CorruptRow, RowFormat, RowReader, put_text, put_u64};
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};
use wukong_base::ids::ChannelKey;
use wukong_proto::Text;

/// One of a channel's lists. For a person "channel" it is the list of the uid that is its id (http-api 6).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ListKind {
    Members,
    /// Deny list.
    Denied,
    /// Allow list.
    Allowed,
}

impl ListKind {
    pub const ALL: [Self; 3] = [Self::Members, Self::Denied, Self::Allowed];

    #[must_use]
    pub fn from_u8(number: u8) -> Option<Self> {
        Self::ALL.get(usize::from(number)).copied()
    }
}

/// The flags of a channel's record (http-api 6).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChannelFlags {
    /// Stored and told; a list is paged by its length.
    pub large: bool,
    /// Nobody may send; the record of a uid: they may not connect.
    pub ban: bool,
    pub disband: bool,
    /// Nobody but the system may send; the record of a uid: they may not send.
    pub send_ban: bool,
    /// The record of a uid: who is not on their allow list may write to them.
    pub allow_stranger: bool,
    /// The record of a uid: only who is on their allow list may write to them, whatever the server's setting and `allow_stranger` say.
    pub whitelist_only: bool,
}

impl ChannelFlags {
    #[must_use]
    pub fn to_bits(self) -> u8 {
        [self.large, self.ban, self.disband, self.send_ban, self.allow_stranger, self.whitelist_only]
            .iter()
            .enumerate()
            .fold(0, |bits, (i, on)| bits | u8::from(*on) << i)
    }

    #[must_use]
    pub const fn from_bits(bits: u8) -> Self {
        Self {
            large: bits & 1 != 0,
            ban: bits & 2 != 0,
            disband: bits & 4 != 0,
            send_ban: bits & 8 != 0,
            allow_stranger: bits & 16 != 0,
            whitelist_only: bits & 32 != 0,
        }
    }
}

pub(crate) fn get_flags(r: &mut RowReader) -> Result<ChannelFlags, CorruptRow> {
    Ok(ChannelFlags::from_bits(r.bits(0x3f)?))
}

/// What the record says of one list.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListHead {
    /// Index of the command that began it; 0: none ever did.
    pub generation: u64,
    /// Who is on it.
    pub count: u64,
    /// A list that is to take its place, and is not complete: its generation, 0 if there is none; who makes it; how many are on it.
    pub staged: u64,
    pub staged_by: u64,
    pub staged_count: u64,
}

/// A channel's record (semantics 8.3 `ChannelInfo`).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChannelRecord {
    pub flags: ChannelFlags,
    /// Index of the last command that changed the record or a list.
    pub version: u64,
    pub created_ms: u64,
    pub updated_ms: u64,
    pub lists: [ListHead; 3],
}

impl ChannelRecord {
    #[must_use]
    pub const fn list(&self, list: ListKind) -> &ListHead {
        &self.lists[list as usize]
    }

    pub const fn list_mut(&mut self, list: ListKind) -> &mut ListHead {
        &mut self.lists[list as usize]
    }
}

impl RowFormat for ChannelRecord {
    const FORMAT: u8 = 1;

    fn encode_body(&self, out: &mut Vec<u8>) {
        out.push(self.flags.to_bits());
        for v in [self.version, self.created_ms, self.updated_ms] {
            put_u64(v, out);
        }
        for l in &self.lists {
            for v in [l.generation, l.count, l.staged, l.staged_by, l.staged_count] {
                put_u64(v, out);
            }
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
        Ok(record)
    }
}

/// Somebody on a list; their uid is in the key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ListEntryRow {
    pub since_ms: u64,
}

impl RowFormat for ListEntryRow {
    const FORMAT: u8 = 1;

    fn encode_body(&self, out: &mut Vec<u8>) {
        put_u64(self.since_ms, out);
    }

    fn decode_body(r: &mut RowReader) -> Result<Self, CorruptRow> {
        Ok(Self { since_ms: r.u64()? })
    }
}

/// Membership rows that the slots of these users owe to a change of a channel's lists, until they are committed (semantics 6.2.8).
/// The key holds the index of the command, which is the version of the rows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OutboxEntry {
    pub channel: ChannelKey,
    pub membership_change: MembershipChange,
    pub uids: Vec<Text>,
}

/// What becomes of the rows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MembershipChange {
    /// They live, or end.
    pub live: bool,
    /// Last seq of the channel: what came before does not count as unread.
    pub last_seq: u64,
    /// The same of its commands.
    pub last_command_seq: u64,
    /// A row that begins, for the first time or again, begins unread at 1 instead: so it is after an allow or a deny list (6.2.4).
    pub unread: bool,
    /// They were not on the list until now: of a row that lives, too, nothing stays unread.
    pub newly_added: bool,
}

pub(crate) fn put_membership_change(change: &MembershipChange, out: &mut Vec<u8>) {
    out.push(u8::from(change.live) | u8::from(change.unread) << 1 | u8::from(change.newly_added) << 2);
    put_u64(change.last_seq, out);
    put_u64(change.last_command_seq, out);
}

pub(crate) fn get_membership_change(r: &mut RowReader) -> Result<MembershipChange, CorruptRow> {
    let bits = r.bits(7)?;
    let (live, unread, newly_added) = (bits & 1 != 0, bits & 2 != 0, bits & 4 != 0);
    Ok(MembershipChange { live, unread, newly_added, last_seq: r.u64()?, last_command_seq: r.u64()? })
}

pub(crate) fn put_uids(uids: &[Text], out: &mut Vec<u8>) {
    assert!(uids.len() <= usize::from(u16::MAX), "more uids than a command may hold");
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

/// A list that another one took the place of; its generation is in the key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObsoleteList {
    pub channel: ChannelKey,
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

/// How far a user has taken the commands of a channel; keyed like a membership row, by the channel that they belong to (6.5).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CommandCursor {
    /// Commands up to this seq are not for them, or were dealt with.
    pub acked_seq: u64,
}

impl RowFormat for CommandCursor {
    const FORMAT: u8 = 1;

    fn encode_body(&self, out: &mut Vec<u8>) {
        put_u64(self.acked_seq, out);
    }

    fn decode_body(r: &mut RowReader) -> Result<Self, CorruptRow> {
        Ok(Self { acked_seq: r.u64()? })
    }
}

/// How far of each channel a user was handed out commands last; until they acknowledge it, or ask again (6.5.2).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UnackedCommands {
    pub up_to: Vec<(ChannelKey, u64)>,
}

impl RowFormat for UnackedCommands {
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
        *record.list_mut(ListKind::Allowed) =
            ListHead { generation: 4, count: 3, staged: 8, staged_by: 5, staged_count: 2 };
        assert_eq!(ChannelRecord::decode(&record.to_bytes()), Ok(record));
        for bits in 0..64 {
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
            },
            uids: alloc::vec!["a".into(), "b".into()],
        };
        assert_eq!(OutboxEntry::decode(&outbox_entry.to_bytes()), Ok(outbox_entry));
        let obsolete = ObsoleteList { channel: ChannelKey { id: "g".into(), kind: 2 }, list: ListKind::Denied };
        assert_eq!(ObsoleteList::decode(&obsolete.to_bytes()), Ok(obsolete));
        let unacked = UnackedCommands { up_to: alloc::vec![(ChannelKey { id: "g".into(), kind: 2 }, 7)] };
        assert_eq!(UnackedCommands::decode(&unacked.to_bytes()), Ok(unacked));
        let (entry, cursor) = (ListEntryRow { since_ms: 5 }, CommandCursor { acked_seq: 6 });
        assert_eq!(ListEntryRow::decode(&entry.to_bytes()), Ok(entry));
        assert_eq!(CommandCursor::decode(&cursor.to_bytes()), Ok(cursor));
    }
}
