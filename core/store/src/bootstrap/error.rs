//! [`ClusterJoinError`], the reasons why a node cannot be part of a cluster.

use super::Member;
use crate::limits;
use crate::topology::{RetireReason, Topology};
use alloc::string::String;
use wukong_base::ids::NodeId;
use wukong_base::replica::Replica;

/// The reason why this node cannot join the cluster or stay in it. The `Display` output gives the cause and the remedy.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ClusterJoinError {
    /// Another node has the same node id as this node, and the bootstrap node discovered that node first.
    #[error(
        "node id {node} is already in use at {addr}. Give each node its own --node-id and an empty data directory. \
         If the other node was just stopped, try again in {secs} s.",
        node = .0.node, addr = .0.addr, secs = limits::BOOTSTRAP_NODE_TIMEOUT.as_secs()
    )]
    DuplicateNodeId(Member),
    /// The bootstrap node with this id has a plan that conflicts with this node's plan.
    #[error(
        "the bootstrap node {0} is configured with a different set of nodes than this node. Give all nodes the same \
         --peer list, or start one node with --nodes and the others with --join."
    )]
    PlanMismatch(NodeId),
    /// The node with this id has already promised to join a different bootstrap node, so the current bootstrap cannot
    /// complete.
    #[error(
        "node {0} has already promised to join a bootstrap that another data directory started. Start the bootstrap \
         node with that directory. If the directory is lost and no node has ever served requests, empty the data \
         directories of all nodes and start again."
    )]
    PromisedElsewhere(NodeId),
    /// The cluster is not bootstrapped yet, and this node has another settings revision than the bootstrap node.
    #[error(
        "a new cluster needs the same --settings-revision on all nodes, but it is {local} on this node and {remote} on \
         node {node}. Start all nodes with the same settings."
    )]
    RevisionMismatch {
        /// The id of the bootstrap node.
        node: NodeId,
        /// The settings revision of this node.
        local: u64,
        /// The settings revision of the bootstrap node.
        remote: u64,
    },
    /// A shared setting differs between this node and another node.
    #[error(
        "{key} must be equal on all nodes, but is {local} on this node and {remote} on node {node}. Correct the \
         setting{hint}. To change it for the whole cluster, restart one node at a time with the new value and a higher \
         --settings-revision.",
        hint = secret_hint(.local)
    )]
    SettingMismatch {
        /// The id of the other node.
        node: NodeId,
        /// The config key of the setting.
        key: String,
        /// The value on this node.
        local: String,
        /// The value on the other node.
        remote: String,
    },
    /// A shared setting differs from the value in the cluster slot, although the settings revisions
    /// (`--settings-revision`) are equal. The cluster slot is the Raft group that stores the
    /// [`ClusterState`](crate::cluster::ClusterState).
    #[error(
        "{key} is {local} on this node, but {stored} in the cluster state. Correct the setting{hint}. To change it \
         for the whole cluster, restart one node at a time with the new value and --settings-revision {next}.",
        hint = secret_hint(.local), next = .revision.saturating_add(1)
    )]
    StoredSettingMismatch {
        /// The config key of the setting.
        key: String,
        /// The value on this node.
        local: String,
        /// The value in the cluster slot.
        stored: String,
        /// The settings revision of both this node and the cluster slot.
        revision: u64,
    },
    /// This node has a higher settings revision than its cluster, and lacks the hook with this name.
    #[error(
        "the cluster uses the hook {0}, but this node is not configured for it and would skip its calls. Give this \
         node the hook settings of the other nodes. To remove the hook from the cluster, add --removed-hooks {0}."
    )]
    HookMissing(String),
    /// A setting that no revision can change differs from the value in the cluster slot.
    #[error(
        "{key} is {local} on this node, but the cluster's data was written with {stored}, and this value cannot \
         change. Start this node with its own, complete data directory and with the version of the other nodes."
    )]
    FixedSettingMismatch {
        /// The config key of the setting.
        key: String,
        /// The value on this node.
        local: String,
        /// The value in the cluster slot.
        stored: String,
    },
    /// The cluster slot stores this settings revision, which is newer than this node's.
    #[error(
        "the cluster's settings have been revised. Start this node with the same settings as the other nodes and \
         with --settings-revision {0}. To return the cluster to earlier settings, use them with a higher revision."
    )]
    OldRevision(u64),
    /// The cluster slot stores a different cluster identity than the `IDENTITY` file. The value is the stored cluster
    /// id.
    #[error(
        "the database belongs to cluster {0:032x}, but the IDENTITY file in the data directory lists a different \
         cluster or different members. Start this node with its own, complete data directory."
    )]
    IdentityMismatch(u128),
    /// The cluster slot stores a feature level that this version does not support.
    #[error(
        "the cluster uses feature level {stored}, but this process supports only level {supported}. Start this node \
         with a newer version, and without --max-feature-level."
    )]
    UnsupportedLevel {
        /// The highest feature level that this version supports.
        supported: u16,
        /// The feature level that the cluster uses.
        stored: u16,
    },
    /// The data directory has restored or standalone data, and the node with this id belongs to a running cluster.
    #[error(
        "this data directory was restored from a backup or used standalone, and cannot join the running cluster of \
         node {0}. To join that cluster, use an empty data directory. To start a new cluster, stop the nodes of the \
         old one first."
    )]
    NotEmpty(NodeId),
    /// The node with this id, which is this node, is no longer a member.
    #[error(
        "node {0} was removed from the cluster, and its data directory cannot return. Delete the directory. To add the \
         node again, start it with an empty data directory."
    )]
    Removed(NodeId),
    /// The store of the node with this id, which is this node, is retired in favor of another one.
    #[error(
        "this data directory of node {0} was replaced, and cannot return to the cluster. Start the node with its \
         current data directory, or with an empty one if it has none."
    )]
    Replaced(NodeId),
    /// The store of the node with this id, which is this node, is retired for a repair and has no successor yet.
    #[error("the data of node {0} is retired for a repair. At its next start, the node joins again with a new store.")]
    Repaired(NodeId),
    /// This node has bootstrapped a cluster in the place of a member of another cluster, which is still running.
    #[error(
        "this node has bootstrapped a second cluster by mistake: the running cluster of node {peer} at {addr} already \
         has a node {node} at this address. Stop all nodes of the second cluster, and keep their data directories, \
         which have the only copy of its messages. Then start this node with its original data directory (check that \
         the volume is mounted). If that is lost, start it with an empty one and --join {addr}, and run \
         `wukongim cluster replace {node}`.",
        peer = .witness.node, addr = .witness.addr
    )]
    SecondCluster {
        /// The id of this node.
        node: NodeId,
        /// The member of the other cluster that has contacted this node.
        witness: Member,
    },
    /// Another process uses the store of this node, so one of the two data directories is a copy.
    #[error(
        "node {node} is already running on another copy of this data directory, and is linked to node {witness}. If \
         this host is a clone, give it an empty data directory and its own --node-id and --peer-addr."
    )]
    AlreadyRunning {
        /// The id of this node.
        node: NodeId,
        /// The member that has the link to the other process.
        witness: NodeId,
    },
    /// Another process with the store of this node has responded. The value describes that process.
    #[error(
        "node {node} is already running on another copy of this data directory, at {addr}. If this host is a clone, \
         give it an empty data directory and its own --node-id and --peer-addr.",
        node = .0.node, addr = .0.addr
    )]
    RunningAt(Member),
    /// The member with this id is linked to another process with the store of this running node, which takes
    /// precedence. This process must close its links at once, and start again.
    #[error("node {0} is linked to another process of this node, which runs on a copy of this data directory.")]
    CloneLinked(NodeId),
}

impl ClusterJoinError {
    /// Returns the error for the former member `store`, or `None` if `topology` still admits it.
    #[must_use]
    pub fn for_retired(topology: &Topology, store: Replica) -> Option<Self> {
        let node = store.node;
        (!topology.admits(store)).then(|| match (topology.retire_reason(store), topology.node(node)) {
            (Some(RetireReason::Removed), _) | (_, None) => Self::Removed(node),
            (Some(RetireReason::Repaired), Some(record)) if record.replica == store => Self::Repaired(node),
            _ => Self::Replaced(node),
        })
    }
}

/// Returns the part of an error message that names the cluster secret, if the setting's value is derived from it.
fn secret_hint(value: &str) -> &'static str {
    if value.contains("fingerprint") { " or the cluster secret, from which the fingerprint is derived" } else { "" }
}
