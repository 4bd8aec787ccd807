//! Finds the rows that an erasure or the deletion of a message removes, from the [declarations](super::owners) alone.

use super::owners::{Erasure, Names, Owner};
use super::users::logouts::hash;
use super::{TABLES, Table};
use crate::levels::FIRST_LEVEL;
use crate::tables::key_part::{self, Kind, Part};
use crate::{Family, keys};
use alloc::vec;
use alloc::vec::Vec;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use wukong_base::ids::{ChannelKey, SlotId, channel, kind, slot_of};
use wukong_proto::Text;

/// The user or channel whose rows are erased.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RowSubject {
    /// A user.
    User(Text),
    /// The log of a channel in stored form, or the log of its command messages.
    Channel(ChannelKey),
    /// A person or agent channel as this sender addresses it, which is by the uid of the other participant.
    Addressed(Text, ChannelKey),
    /// Like [`Self::User`], except that the reports of other users remain. A user could otherwise remove the reports
    /// about that user by deleting the account. Needs feature level 2.
    DeletedAccount(Text),
}

impl RowSubject {
    /// Returns the subjects that together cover a channel.
    #[must_use]
    pub fn of_channel(key: &ChannelKey) -> Vec<Self> {
        let with_id = |id: Text| ChannelKey { id, kind: key.kind };
        let mut subjects = vec![Self::Channel(key.clone()), Self::Channel(with_id(channel::command_id(&key.id)))];
        if let Some((a, b)) = kind::pair(key) {
            subjects.extend([(a, b), (b, a)].map(|(from, to)| Self::Addressed(from.into(), with_id(to.into()))));
        }
        subjects.dedup();
        subjects
    }

    /// Returns the slots in which `table` may have rows to erase. `slots` is the number of all slots.
    pub fn slots(&self, table: &Table, slots: u16) -> impl Iterator<Item = SlotId> + use<> {
        let only = |id: &str| slot_of(id, slots).0..slot_of(id, slots).0 + 1;
        let may_name_user = table.parts.iter().any(|part| matches!(part, Kind::Uid | Kind::UidTail | Kind::Channel));
        let ids = match (self, table.owner) {
            _ if !table.is_erasable() => 0..0,
            (Self::User(uid), Owner::User) | (Self::DeletedAccount(uid), Owner::User | Owner::Report) => only(uid),
            (Self::User(_) | Self::DeletedAccount(_), _) if may_name_user || table.has_names => 0..slots,
            (Self::User(_) | Self::DeletedAccount(_), _) | (_, Owner::User) => 0..0,
            (Self::Channel(key), Owner::Report) if !key.id.ends_with(channel::CMD_SUFFIX) => 0..slots,
            (_, Owner::Report) => 0..0,
            // These rows are removed with their messages. A scan could undo the recall of a newer message.
            (_, Owner::Message) if table.parts.first() == Some(&Kind::Generation) => 0..0,
            (Self::Addressed(..), _) if !table.has_names || table.owner == Owner::File => 0..0,
            (Self::Channel(key) | Self::Addressed(_, key), _) => only(&key.id),
        };
        ids.map(SlotId)
    }

    /// Returns the key range of `table` to scan. `generation` is that of the subject's log, if it is a channel.
    #[must_use]
    pub fn range(&self, table: &Table, slot: SlotId, generation: u64) -> (Bytes, Bytes) {
        match self {
            Self::User(uid) | Self::DeletedAccount(uid) if table.owner == Owner::User => {
                let prefix = table.prefix(slot, &Names { user: Some(uid.clone()), ..Names::default() });
                if table.parts.len() == 1 { (prefix.clone(), keys::after(&prefix)) } else { keys::prefix_range(prefix) }
            }
            Self::User(_) | Self::DeletedAccount(_) => keys::prefix_range(table.prefix(slot, &Names::default())),
            Self::Channel(key) | Self::Addressed(_, key) => {
                keys::prefix_range(table.log_prefix(slot, key, generation, None))
            }
        }
    }

    /// Returns whether the erasure changes a row in [`Self::range`].
    #[must_use]
    pub fn selects(&self, table: &Table, key: &Bytes, row: &Bytes) -> bool {
        let Names { user, peer, channel, .. } = table.names(key, row);
        let is_named = match self {
            Self::DeletedAccount(uid) if table.owner == Owner::Report => user.as_ref() == Some(uid),
            Self::User(uid) | Self::DeletedAccount(uid) => {
                [user, peer].contains(&Some(uid.clone())) || channel.is_some_and(|key| kind::names(&key, uid))
            }
            Self::Channel(erased) if table.owner == Owner::Report => channel.as_ref() == Some(erased),
            Self::Channel(erased) => table.owner != Owner::File || channel.as_ref() == Some(erased),
            Self::Addressed(sender, _) => user.as_ref() == Some(sender),
        };
        is_named && table.rules.is_some_and(|rules| rules.rest(key, row).as_ref() != Some(row))
    }
}

impl Table {
    /// Returns the `meta` table with this id, unless erasures must not scan it.
    #[must_use]
    pub fn erasable(id: u8) -> Option<&'static Self> {
        TABLES.iter().find(|table| table.table_id == Some(id) && table.is_erasable())
    }

    /// Returns the feature level that has introduced the table. New tables get ascending ids.
    #[must_use]
    pub fn min_level(&self) -> u16 {
        if self.table_id >= Some(keys::table::PINS) { 2 } else { FIRST_LEVEL }
    }

    fn is_erasable(&self) -> bool {
        self.family == Family::Meta
            && self.owner != Owner::System
            && matches!(self.erasure, Erasure::Removed | Erasure::Reduced(_))
    }

    /// Returns what a row names, which is nothing if its key is malformed.
    #[must_use]
    pub fn names(&self, key: &Bytes, row: &Bytes) -> Names {
        self.rules.and_then(|rules| rules.names(key, row)).unwrap_or_default()
    }

    /// Returns the start of the keys of a channel log, or of its message at `seq`.
    #[must_use]
    pub fn log_prefix(&self, slot: SlotId, channel: &ChannelKey, generation: u64, seq: Option<u64>) -> Bytes {
        let channel = Some(channel.clone());
        let generation = Some(generation);
        self.prefix(slot, &Names { channel, generation, seq, ..Names::default() })
    }

    /// Returns the start of a key, up to the first part that `names` lacks.
    fn prefix(&self, slot: SlotId, names: &Names) -> Bytes {
        let mut key = keys::prefix(slot, self.table_id.unwrap_or_default(), 32);
        for kind in self.parts {
            match (kind, names) {
                (Kind::Uid, Names { user: Some(uid), .. }) => key_part::Uid::put(&mut key, uid),
                (Kind::UidTail, Names { user: Some(uid), .. }) => key_part::UidTail::put(&mut key, uid),
                (Kind::UidHash, Names { user: Some(uid), .. }) => key_part::UidHash::put(&mut key, hash(uid)),
                (Kind::Channel, Names { channel: Some(channel), .. }) => key_part::Channel::put(&mut key, channel),
                (Kind::Generation, &Names { generation: Some(number), .. })
                | (Kind::Seq, &Names { seq: Some(number), .. }) => key_part::U64::put(&mut key, number),
                (Kind::MarkedSeq, &Names { seq: Some(seq), .. }) => key_part::MarkedSeq::put(&mut key, seq),
                _ => break,
            }
        }
        key.freeze()
    }
}

fn message_tables(has_one_row: bool) -> impl Iterator<Item = &'static Table> {
    let tables = TABLES.iter().filter(|table| table.owner == Owner::Message && table.erasure == Erasure::Removed);
    tables.filter(move |table| (table.parts.len() == 2) == has_one_row)
}

/// Returns the keys of a message in the tables that have one row per message. The deletion command removes these rows.
pub fn message_keys(slot: SlotId, channel: &ChannelKey, generation: u64, seq: u64) -> impl Iterator<Item = Bytes> {
    message_tables(true).map(move |table| table.log_prefix(slot, channel, generation, Some(seq)))
}

/// Returns the tables with many rows per message. A command cannot scan, so a deletion *sweeps* them afterwards.
/// It does so only in a log with `Deletions::has_reactions`.
pub fn swept_tables() -> impl Iterator<Item = &'static Table> {
    message_tables(false)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::{DELETE_PAGE, READ_SET_MAX};

    #[test]
    fn largest_deletion_fits_in_a_command() {
        // Each message can also need the row of its sender.
        assert!(message_tables(true).count() < READ_SET_MAX / DELETE_PAGE, "further tables must be swept");
    }
}
