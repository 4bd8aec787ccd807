//! The stored state of feature levels (cluster-and-raft 4.26): the levels that the nodes support, and the *level
//! markers*, which say which level the data of one store needs.

use crate::keys::{self, NODE_SLOT, table};
use crate::rows::Replica;
use crate::rows::codec::row;
use crate::topology::{ChangeError, ClusterConditions, Topology, UpgradeBlocker};
use crate::{Family, Snapshot};
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_base::error::StoreFault;
use wukong_base::ids::ShardId;

/// The lowest feature level. Data without a level marker has this level.
pub const FIRST_LEVEL: u16 = 1;

/// The highest feature level that this version supports (cluster-and-raft 4.26).
pub const FEATURE_LEVEL: u16 = 2;

const _: () = assert!(FEATURE_LEVEL < 255, "the first byte of a frame between nodes holds the level");

/// Returns the key of the marker that `shard` writes to the `raft` column family before any data of `level`.
///
/// Each shard writes its own marker, because a crash preserves only the order of the writes of one shard.
#[must_use]
pub fn marker_key(level: u16, shard: ShardId) -> Bytes {
    [&keys::singleton(NODE_SLOT, table::LEVEL_MARKER)[..], &level.to_be_bytes(), &[shard.0]].concat().into()
}

/// Returns the first key and the exclusive end of the level markers. The last marker has the highest level.
#[must_use]
pub fn marker_range() -> (Bytes, Bytes) {
    (keys::singleton(NODE_SLOT, table::LEVEL_MARKER), keys::table_end(NODE_SLOT, table::LEVEL_MARKER))
}

/// Returns the level in the key of a level marker, or [`FIRST_LEVEL`] if the key is too short.
#[must_use]
pub const fn marker_level(key: &[u8]) -> u16 {
    if let [_, _, _, high, low, ..] = *key { u16::from_be_bytes([high, low]) } else { FIRST_LEVEL }
}

/// Returns the feature level that a process must support to use `store`.
///
/// # Errors
///
/// Fails if the markers cannot be read.
pub fn stored_level(store: &dyn Snapshot) -> Result<u16, StoreFault> {
    let (from, to) = marker_range();
    let mut level = FIRST_LEVEL;
    store.scan(Family::Raft, &from, &to, false, &mut |key, _| {
        level = level.max(marker_level(key));
        true
    })?;
    Ok(level)
}

/// The stores that have last reported support for a higher level than the active one, each with that level.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeLevels(pub Vec<(Replica, u16)>);

impl NodeLevels {
    /// Returns the recorded level of `store`, or `None` if it is not known to support more than the active level.
    #[must_use]
    pub fn get(&self, store: Replica) -> Option<u16> {
        self.0.iter().find(|(recorded, _)| *recorded == store).map(|(_, level)| *level)
    }

    /// Returns the records after the reports in `conditions`. A store without a report keeps its record.
    #[must_use]
    pub fn with_reports(&self, active: u16, topology: &Topology, conditions: &ClusterConditions) -> Self {
        let level_of = |store| conditions.report(store).map(|r| r.supported_level).or_else(|| self.get(store));
        let levels = topology.admitted_nodes().filter_map(|node| Some((node.replica, level_of(node.replica)?)));
        Self(levels.filter(|(_, level)| *level > active).collect())
    }

    /// Returns the level that an upgrade activates: the highest one that any node supports, and at least `active`.
    ///
    /// # Errors
    ///
    /// Fails unless every node runs a version that supports this level. The record of a stopped node does not count,
    /// because an operator may be installing the previous version on that node.
    pub fn plan_upgrade(
        &self,
        active: u16,
        topology: &Topology,
        conditions: &ClusterConditions,
    ) -> Result<u16, ChangeError> {
        let level = self.with_reports(active, topology, conditions).0.iter().map(|(_, level)| *level).max();
        let Some(level) = level else { return Ok(active) };
        let blocker = |store: Replica| match conditions.report(store) {
            Some(report) if report.supported_level >= level => None,
            Some(report) => Some(UpgradeBlocker::OldVersion(store.node, report.supported_level)),
            None => Some(UpgradeBlocker::Unreachable(store.node)),
        };
        let blockers: Vec<_> = topology.nodes.iter().filter_map(|node| blocker(node.replica)).collect();
        if blockers.is_empty() { Ok(level) } else { Err(ChangeError::UpgradeBlocked { level, blockers }) }
    }
}

row!(NodeLevels(1 levels));
