//! The rules for a node that meets an existing cluster (docs/internals/membership.md, "Joining").

use super::{BootstrapState, ClusterIdentity, NodeInfo};
use crate::topology::{ClusterChange, NodeState, Topology};
use alloc::string::String;
use serde::{Deserialize, Serialize};
use wukong_base::replica::Replica;

/// The request of an empty store to be admitted to a running cluster. Repeating it is safe.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinRequest {
    /// The info of the joining node, without the settings that it takes from the cluster.
    pub info: NodeInfo,
    /// The highest feature level that the node supports.
    pub level: u16,
    /// The node's failure domain. Empty if the node has none.
    pub zone: String,
    /// Whether the node has waited for `cluster.autoReplaceAfter` while the earlier store of its id was unreachable.
    pub may_replace: bool,
}

/// The next step for a [`JoinRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JoinStep {
    /// The controller must make this change, which admits the store or retires its predecessor.
    Change(ClusterChange),
    /// This store has the node id and is running.
    IdInUse(Replica),
    /// This store has the node id, is unreachable, and must be replaced first.
    AwaitReplace(Replica),
}

impl JoinRequest {
    /// Returns the next step in a cluster with `topology`, which may be stale. `is_running` says whether a store is
    /// known to run.
    #[must_use]
    pub fn next_step(&self, topology: &Topology, is_running: impl Fn(Replica) -> bool) -> JoinStep {
        let replica = self.info.member.replica();
        let predecessor = topology.admitted_nodes().map(|record| record.replica).find(|old| old.node == replica.node);
        // The controller rejects a retired store, so nothing may be replaced in its favor.
        match predecessor.filter(|old| *old != replica && topology.retire_reason(replica).is_none()) {
            None => {
                let addr = self.info.member.addr.clone();
                let zone = self.zone.clone();
                JoinStep::Change(ClusterChange::Join { replica, addr, zone })
            }
            Some(old) if is_running(old) => JoinStep::IdInUse(old),
            Some(old) if self.may_replace && !is_replacing_other_node(topology, old) => {
                JoinStep::Change(ClusterChange::Replace { node: old.node, store: Some(old.store) })
            }
            Some(old) => JoinStep::AwaitReplace(old),
        }
    }
}

/// Returns whether another node than that of `store` is under repair, or has a retired store that slots still include.
fn is_replacing_other_node(topology: &Topology, store: Replica) -> bool {
    let mut holders = topology.slots.iter().flat_map(|placement| &placement.holders);
    holders.any(|holder| holder.node != store.node && !topology.admits(*holder))
        || topology.nodes.iter().any(|record| record.state == NodeState::Repairing && record.replica != store)
}

impl NodeInfo {
    /// Returns the identity and the topology of the sender's cluster. Returns `None` if the sender is not a member of a
    /// cluster, or if the two do not belong together.
    #[must_use]
    pub fn cluster(&self) -> Option<(&ClusterIdentity, &Topology)> {
        let BootstrapState::Bootstrapped(identity) = &self.state else { return None };
        Some((identity, self.topology.as_ref().filter(|topology| identity.has_topology(topology))?))
    }

    /// Returns whether this node has bootstrapped its cluster by mistake, because it is a member of the cluster of
    /// `other` and has started without its data.
    ///
    /// A wrong `true` would stop a real cluster, so each condition excludes a case in which this cluster is intended.
    #[must_use]
    pub fn is_second_cluster_of(&self, other: &Self) -> bool {
        let (BootstrapState::Bootstrapped(local), Some((remote, topology))) = (&self.state, other.cluster()) else {
            return false;
        };
        let Some(record) = topology.node(self.member.node) else { return false };
        local != remote
            && local.has_member(self.member.replica())
            // A leftover node of an abandoned cluster has no majority.
            && other.running
            // A cluster that was restored from a backup succeeds the old one, even if all old nodes return.
            && self.restore_epoch <= other.restore_epoch
            // A stale DNS record can lead to a node of an unrelated cluster.
            && record.addr == self.member.addr
            // A store id starts with its creation time, and the original store is the older one.
            && record.replica.store < self.member.store
    }
}
