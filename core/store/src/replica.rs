//! The local rows that say whether a store has a replica of a slot, and which members that replica knows
//! (cluster-and-raft 4.16, 4.18).
//!
//! Both tables are empty until the slot's members change for the first time. The members that the slot had at the
//! bootstrap are not stored. They are the slot's *initial target*, which the topology provides.

use crate::keys::{self, table};
use crate::rows::codec::{enumeration, row};
use crate::rows::{CorruptRow, Replica, RowFormat};
use crate::topology::SlotTarget;
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_base::ids::{Epoch, SlotId};

/// Whether a store has a replica of a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplicaState {
    /// The store has no rows of the slot, except for the [`ReplicaRow`].
    Absent,
    /// The replica was created empty and has not caught up with a leader yet, so it must not vote (R5).
    New,
    /// The replica takes part in the slot's Raft group.
    Active,
}

/// The state of a store's replica of a slot. This is the only row that remains when the replica is deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaRow {
    /// Whether the replica exists.
    pub state: ReplicaState,
    /// The topology version for which the replica was created or deleted. Only a higher version can reverse that.
    pub topology_version: u64,
    /// A lower bound for the replica's epoch. A new replica starts in the last epoch of the deleted one (R5).
    pub last_epoch: Epoch,
}

enumeration!(ReplicaState { 0 Absent, 1 New, 2 Active });
row!(ReplicaRow { 1 state, 2 topology_version, 3 last_epoch });

/// A Raft configuration of a slot. The key has the index of the log entry at which the configuration takes effect.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConfigRow {
    /// The number of configuration changes since the bootstrap.
    pub version: u64,
    /// The voters. In a joint configuration, the incoming voters.
    pub voters: Vec<Replica>,
    /// The outgoing voters of a joint configuration. Empty otherwise.
    pub voters_out: Vec<Replica>,
    /// The members that do not vote.
    pub learners: Vec<Replica>,
}

impl ConfigRow {
    /// Returns the configuration at index 0 of a slot whose initial target is `initial`.
    fn initial(initial: &SlotTarget) -> Self {
        let mut voters = initial.voters.clone();
        voters.sort_unstable_by_key(|voter| voter.node);
        let learners = initial.learners.clone();
        Self { version: 0, voters, voters_out: Vec::new(), learners }
    }
}

row!(ConfigRow { 1 version, 2 voters, 3 voters_out, 4 learners });

/// The state of a store's replica of a slot and the configurations in its log, with the defaults for missing rows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredReplica {
    /// Whether the replica exists.
    pub row: ReplicaRow,
    /// The configurations with their log indexes, oldest first. The first is the initial one at index 0, and the last
    /// is the active one, which may be uncommitted. Those before the configuration of the log's base may be missing.
    pub configs: Vec<(u64, ConfigRow)>,
}

impl StoredReplica {
    /// Returns the range of `raft` keys whose rows [`Self::from_rows`] needs. The two tables have adjacent ids.
    #[must_use]
    pub fn key_range(slot: SlotId) -> (Bytes, Bytes) {
        (keys::singleton(slot, table::REPLICA), keys::table_end(slot, table::CONFIG))
    }

    /// Decodes all rows in [`Self::key_range`], given as keys and values in key order. `store` is the store that has
    /// the rows, and `initial` is the slot's initial target.
    ///
    /// # Errors
    /// Returns [`CorruptRow`] if a key or a value is invalid.
    pub fn from_rows(
        rows: impl IntoIterator<Item = (Bytes, Bytes)>,
        store: Replica,
        initial: &SlotTarget,
    ) -> Result<Self, CorruptRow> {
        let is_member = initial.voters.contains(&store) || initial.learners.contains(&store);
        let state = if is_member { ReplicaState::Active } else { ReplicaState::Absent };
        let row = ReplicaRow { state, topology_version: 0, last_epoch: Epoch(0) };
        let mut stored = Self { row, configs: alloc::vec![(0, ConfigRow::initial(initial))] };
        for (key, value) in rows {
            if key.get(2) == Some(&table::REPLICA) {
                stored.row = ReplicaRow::decode(&value)?;
            } else {
                stored.configs.push((keys::parse_numbered(&key).ok_or(CorruptRow)?, ConfigRow::decode(&value)?));
            }
        }
        Ok(stored)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec;
    use wukong_base::ids::{NodeId, StoreId};

    const SLOT: SlotId = SlotId(3);

    fn replica(n: u16) -> Replica {
        Replica { node: NodeId(n), store: StoreId(u128::from(n) << 70) }
    }

    fn initial() -> SlotTarget {
        SlotTarget { version: 0, voters: vec![replica(2), replica(1)], learners: vec![replica(3)] }
    }

    #[test]
    fn only_initial_members_have_a_replica_without_rows() {
        let read = |store| StoredReplica::from_rows([], store, &initial()).unwrap();
        let new_store = Replica { store: StoreId(9), ..replica(1) };
        let states = [replica(1), replica(3), replica(4), new_store].map(|store| read(store).row.state);
        assert_eq!(states, [ReplicaState::Active, ReplicaState::Active, ReplicaState::Absent, ReplicaState::Absent]);
        assert_eq!(read(replica(1)).configs[0].1.voters, [replica(1), replica(2)]);
    }

    #[test]
    fn stored_rows_override_initial_target() {
        let row = ReplicaRow { state: ReplicaState::New, topology_version: 7, last_epoch: Epoch(4) };
        let (voters, voters_out, learners) = (vec![replica(4)], vec![replica(1), replica(2)], vec![replica(3)]);
        let joint = ConfigRow { version: 2, voters, voters_out, learners };
        let mut rows = [
            (keys::singleton(SLOT, table::REPLICA), row.to_bytes()),
            (keys::slot_config(SLOT, u64::MAX), joint.to_bytes()),
        ];
        let (from, to) = StoredReplica::key_range(SLOT);
        assert!(rows.iter().all(|(key, _)| from <= *key && *key < to));
        let stored = StoredReplica::from_rows(rows.clone(), replica(4), &initial()).unwrap();
        assert_eq!((stored.row, stored.configs.last()), (row, Some(&(u64::MAX, joint))));
        rows[1].1 = row.to_bytes();
        assert_eq!(StoredReplica::from_rows(rows, replica(4), &initial()), Err(CorruptRow));
    }
}
