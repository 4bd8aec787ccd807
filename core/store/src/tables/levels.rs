//! The commands of the cluster slot that prepare and make an upgrade (cluster-and-raft 4.26).

use super::attributes::decode;
use super::command::{AppliedChange, ApplyResult, Outcome, ReadRows, SlotCommand};
use crate::cluster::ClusterState;
use crate::keys::{self, table};
use crate::levels::NodeLevels;
use crate::rows::CorruptRow;
use crate::rows::codec::{command_type, oneof};
use crate::topology::Topology;
use alloc::vec;
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_base::ids::SlotId;

/// A change of the feature levels in the cluster slot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LevelCommand {
    /// Replaces the levels that the nodes support (type 86).
    Record(NodeLevels),
    /// Activates this level if it is above the active one and every node has recorded support for it (type 87).
    /// Otherwise the outcome is [`Outcome::Stale`].
    Raise(u16),
}

oneof!(LevelCommand { 86 Record(1 levels), 87 Raise(1 level) });

/// Returns the cluster state at `level`, or `None` if the level must not be raised.
fn raise(level: u16, rows: &ReadRows) -> Result<Option<ClusterState>, CorruptRow> {
    let recorded = decode::<NodeLevels>(&rows[0])?.unwrap_or_default();
    let Some(state) = decode::<ClusterState>(&rows[1])? else { return Ok(None) };
    let supports = |store| recorded.get(store) >= Some(level);
    let is_supported = match decode::<Topology>(&rows[2])? {
        Some(topology) => topology.nodes.iter().all(|node| topology.admits(node.replica) && supports(node.replica)),
        // Version 0 of the topology is not stored.
        None => state.identity.members.iter().all(|member| supports(member.replica())),
    };
    Ok((is_supported && level > state.level).then_some(ClusterState { level, ..state }))
}

impl SlotCommand for LevelCommand {
    command_type!();

    fn read_keys(&self, slot: SlotId) -> Vec<Bytes> {
        [table::NODE_LEVELS, table::CLUSTER, table::TOPOLOGY].map(|table| keys::singleton(slot, table)).into()
    }

    fn apply(&self, slot: SlotId, _: u64, rows: &ReadRows) -> Result<ApplyResult, CorruptRow> {
        let change = match self {
            Self::Record(levels) => Some(table::node_levels::put(slot, levels)),
            Self::Raise(level) => raise(*level, rows)?.map(|state| table::cluster::put(slot, &state)),
        };
        let Some(row) = change else { return Ok(ApplyResult::new(Outcome::Stale, Vec::new())) };
        Ok(ApplyResult { applied_change: Some(AppliedChange::Cluster), ..ApplyResult::done(vec![row]) })
    }
}
