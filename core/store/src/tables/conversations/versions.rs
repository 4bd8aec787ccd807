//! The command with which a sync stores the versions of a user's conversations.

use crate::keys;
use crate::rows::codec::{command_type, message};
use crate::rows::{CorruptRow, Counter, Membership, RowFormat, SyncStamp};
use crate::tables::attributes::decode;
use crate::tables::command::{ApplyResult, Outcome, ReadRows, SlotCommand};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_base::ids::{ChannelKey, SlotId};
use wukong_proto::Text;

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
        let mut highest = decode::<Counter>(highest)?.unwrap_or_default();
        if highest.value != self.expected {
            return Ok(ApplyResult::new(Outcome::Stale, Vec::new()));
        }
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
