//! The commands with which a sync stores the versions of a user's conversations.

use crate::keys::{self, table};
use crate::rows::codec::{command_type, message, row};
use crate::rows::{CorruptRow, Counter, Membership, RowFormat, SyncStamp};
use crate::tables::attributes::decode;
use crate::tables::command::{ApplyResult, Outcome, ReadRows, SlotCommand};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use bytes::Bytes;
use md5::{Digest, Md5};
use wukong_base::ids::{ChannelKey, SlotId};
use wukong_proto::Text;

/// The stamps that syncs have stored together, for a user with few conversations. A conversation may also have a stamp
/// in its membership row. The newer one is valid.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UserStamps {
    /// At most [`Self::LEN_MAX`] stamps, ordered by their [`Self::id_of`].
    pub stamps: Vec<(u64, SyncStamp)>,
}

row!(UserStamps { 1 stamps });

impl UserStamps {
    /// Maximum number of stamps. All replicas must compute the same rows, so a change needs a new command type.
    pub const LEN_MAX: usize = 64;

    /// Returns the id of a channel's stamp. The row thus names no erased user. A user can choose channel ids, so the
    /// hash must resist the search for a second channel with a given id.
    #[must_use]
    pub fn id_of(channel: &ChannelKey) -> u64 {
        let digest = Md5::new().chain_update([channel.kind]).chain_update(channel.id.as_bytes()).finalize();
        u128::from_be_bytes(digest.into()) as u64
    }

    fn position(&self, id: u64) -> Result<usize, usize> {
        self.stamps.binary_search_by_key(&id, |(id, _)| *id)
    }

    /// Replaces the stamp in the membership `row` of `channel` if this list has a newer one.
    pub fn apply_to(&self, channel: &ChannelKey, row: &mut Membership) {
        if !self.stamps.is_empty()
            && let Ok(index) = self.position(Self::id_of(channel))
        {
            // A sync may renew the mark of a stamp without a new version.
            let age = |stamp: &SyncStamp| (stamp.version, stamp.mark.map(|mark| (mark.epoch, mark.count)));
            row.stamp = core::cmp::max_by_key(row.stamp, self.stamps[index].1, age);
        }
    }

    /// Adds or replaces `stamps`. Returns `false`, with only some of them set, if the list would become too long.
    pub fn set(&mut self, stamps: &[(u64, SyncStamp)]) -> bool {
        for &(id, stamp) in stamps {
            match self.position(id) {
                Ok(index) => self.stamps[index].1 = stamp,
                Err(_) if self.stamps.len() >= Self::LEN_MAX => return false,
                Err(index) => self.stamps.insert(index, (id, stamp)),
            }
        }
        true
    }
}

/// Returns whether another sync has changed the row with the user's `highest` version.
fn is_overtaken(highest: &Option<Bytes>, expected: u64) -> Result<bool, CorruptRow> {
    Ok(decode::<Counter>(highest)?.unwrap_or_default().value != expected)
}

/// Sets stamps in the [`UserStamps`] of a user (type 175). The outcome is `Stale` if they do not fit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreUserStamps {
    /// The user who has the conversations.
    pub uid: Text,
    /// The user's highest version before the sync has read anything. If it has changed, the outcome is `Stale`.
    pub expected: u64,
    /// One of the user's channels; if possible, one whose membership row an erasure of the user removes. If that row is
    /// gone or has another `row_version` or `row_position`, the outcome is `Stale`.
    pub channel: ChannelKey,
    /// [`Membership::version`] as the sync has read it.
    pub row_version: u64,
    /// [`Membership::position`] as the sync has read it.
    pub row_position: u64,
    /// The new stamps, each with its [`UserStamps::id_of`].
    pub stamps: Vec<(u64, SyncStamp)>,
}

message!(StoreUserStamps { 1 uid, 2 expected, 3 channel, 4 stamps, 5 row_version, 6 row_position });

impl SlotCommand for StoreUserStamps {
    command_type!(175);

    fn min_level(&self) -> u16 {
        2
    }

    fn read_keys(&self, slot: SlotId) -> Vec<Bytes> {
        let uid = &self.uid;
        alloc::vec![
            keys::membership(slot, uid, &self.channel),
            keys::sync_stamps(slot, uid),
            keys::sync_version(slot, uid)
        ]
    }

    fn apply(&self, slot: SlotId, _: u64, rows: &ReadRows) -> Result<ApplyResult, CorruptRow> {
        let [membership, list, highest] = rows else { return Err(CorruptRow) };
        let mut list = decode::<UserStamps>(list)?.unwrap_or_default();
        let identity = decode::<Membership>(membership)?.map(|row| (row.version, row.position));
        let is_same_row = identity == Some((self.row_version, self.row_position));
        if is_overtaken(highest, self.expected)? || !is_same_row || !list.set(&self.stamps) {
            return Ok(ApplyResult::new(Outcome::Stale, Vec::new()));
        }
        let value = self.stamps.iter().map(|(_, stamp)| stamp.version).fold(self.expected, u64::max);
        let version = table::sync_version::put(slot, &self.uid, &Counter { value });
        Ok(ApplyResult::done(alloc::vec![table::sync_stamps::put(slot, &self.uid, &list), version]))
    }
}

/// Sets [`Membership::stamp`] in the rows that exist (type 45).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreStamps {
    /// The user who has the conversations.
    pub uid: Text,
    /// The user's highest version before the sync has read anything. If it has changed, the outcome is `Stale`.
    pub expected: u64,
    /// The channels in stored form, with their new stamps.
    pub stamps: Vec<(ChannelKey, SyncStamp)>,
}

message!(StoreStamps { 1 uid, 2 expected, 3 stamps });

impl SlotCommand for StoreStamps {
    command_type!(45);

    fn read_keys(&self, slot: SlotId) -> Vec<Bytes> {
        let rows = self.stamps.iter().map(|(channel, _)| keys::membership(slot, &self.uid, channel));
        rows.chain([keys::sync_version(slot, &self.uid)]).collect()
    }

    fn apply(&self, slot: SlotId, _: u64, rows: &ReadRows) -> Result<ApplyResult, CorruptRow> {
        let [memberships @ .., highest] = rows else { return Err(CorruptRow) };
        if is_overtaken(highest, self.expected)? {
            return Ok(ApplyResult::new(Outcome::Stale, Vec::new()));
        }
        let mut highest = Counter { value: self.expected };
        let mut written = BTreeMap::new();
        for ((channel, stamp), row) in self.stamps.iter().zip(memberships) {
            highest.value = highest.value.max(stamp.version);
            if let Some(row) = decode::<Membership>(row)? {
                let row = Membership { stamp: *stamp, ..row };
                written.insert(keys::membership(slot, &self.uid, channel), Some(row.to_bytes()));
            }
        }
        // The user was erased during the sync.
        if written.is_empty() {
            return Ok(ApplyResult::new(Outcome::Stale, Vec::new()));
        }
        written.insert(keys::sync_version(slot, &self.uid), Some(highest.to_bytes()));
        Ok(ApplyResult::done(written.into_iter().collect()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_stamps_need_the_membership_row_that_the_sync_has_read() {
        let (channel, stamps) = (ChannelKey { id: "g".into(), kind: 2 }, alloc::vec![(1, SyncStamp::default())]);
        let command =
            StoreUserStamps { uid: "u".into(), expected: 0, channel, row_version: 3, row_position: 7, stamps };
        let row = |version, position| Some(Membership { version, position, ..Membership::default() }.to_bytes());
        let is_stored = |row| command.apply(SlotId(0), 9, &[row, None, None]).unwrap().outcome == Outcome::Done;
        assert_eq!([row(3, 7), None, row(4, 7), row(3, 0)].map(is_stored), [true, false, false, false]);
    }
}
