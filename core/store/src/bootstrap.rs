//! Cluster bootstrap: the one-time protocol that forms a cluster from empty nodes (docs/operations/cluster.md). It runs
//! before any shard starts.
//!
//! The operator's [`BootstrapPlan`] makes one node the *bootstrap node*, which coordinates the protocol. A *store* is a
//! node's data directory, and each store has a unique id.
//!
//! Nodes exchange their [`NodeInfo`] periodically, and each node decides from the received information whether it may
//! join. The protocol tolerates lost, duplicated and delayed messages.
//!
//! 1. The bootstrap node announces the list of the nodes that it has discovered.
//! 2. When the list has the planned number of nodes, each other node in it writes a permanent *join promise* to disk.
//!    The promise binds the node's store to the store of the bootstrap node.
//! 3. When all other nodes have promised, the bootstrap node writes the [`ClusterIdentity`]. The other nodes copy the
//!    identity from any node that has it.
//!
//! A store promises only once, and the store of a bootstrap node writes only one identity. Therefore no store ever
//! belongs to two cluster identities, even if nodes crash or lose their disks.

use crate::limits;
use alloc::string::String;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};
use wukong_base::ids::{NodeId, StoreId};
use wukong_base::map::BTreeMap;
use wukong_base::time::Instant;

/// A cluster member: a node together with its data directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// The id that the operator assigned with `--node-id`.
    pub node: NodeId,
    /// The id of the node's data directory.
    pub store: StoreId,
    /// The address that the node advertises to its peers, as `host:port`.
    pub addr: String,
}

/// The id and the members of a cluster, fixed at bootstrap.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterIdentity {
    /// The cluster id, chosen by the bootstrap node.
    pub cluster: u128,
    /// The members, in ascending order of node id.
    pub members: Vec<Member>,
}

/// The bootstrap progress of a data directory.
///
/// It is stored as JSON in the file `IDENTITY`, so its serialized names, and the field names of [`ClusterIdentity`] and
/// [`Member`], must not change. The `rename` attributes keep the names that existing data directories contain.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum BootstrapState {
    /// The data directory has made no join promise and may join any cluster.
    #[default]
    Free,
    /// The data directory has promised to join only the cluster of the bootstrap node with this store id.
    #[serde(rename = "Pledged")]
    Promised(StoreId),
    /// The data directory is a member of this cluster.
    #[serde(rename = "Founded")]
    Bootstrapped(ClusterIdentity),
}

/// The cluster membership that the operator configured for a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BootstrapPlan {
    /// An explicit list of all nodes, including this one, in ascending order (`--peer`). The first one is the bootstrap
    /// node.
    List(Vec<NodeId>),
    /// This node is the bootstrap node and waits until the cluster has this many nodes, including itself (`--nodes`).
    Count(usize),
    /// This node accepts the membership that the bootstrap node defines (`--join`).
    Join,
}

impl BootstrapPlan {
    /// Returns the planned number of nodes, or `None` for [`BootstrapPlan::Join`].
    #[must_use]
    pub fn size(&self) -> Option<usize> {
        match self {
            Self::List(nodes) => Some(nodes.len()),
            Self::Count(count) => Some(*count),
            Self::Join => None,
        }
    }

    fn allows(&self, node: NodeId) -> bool {
        !matches!(self, Self::List(nodes) if !nodes.contains(&node))
    }

    fn matches_members(&self, members: &[Member]) -> bool {
        self.size().is_none_or(|size| size == members.len()) && members.iter().all(|m| self.allows(m.node))
    }
}

/// The settings that must be equal on all nodes, as a map from config key to value.
pub type SharedSettings = BTreeMap<String, String>;

/// Returns `[key, local value, remote value]` for the first setting that differs.
///
/// A key that only one side has is ignored, because the nodes may run different versions.
pub(crate) fn first_difference(local: &SharedSettings, remote: &SharedSettings) -> Option<[String; 3]> {
    local.iter().find_map(|(key, local_value)| {
        Some([key, local_value, remote.get(key).filter(|other| *other != local_value)?].map(String::clone))
    })
}

/// The information that a node sends to other nodes during bootstrap.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeInfo {
    /// The node id, store id and address of the sender.
    pub member: Member,
    /// The membership that the operator configured for the sender.
    pub plan: BootstrapPlan,
    /// The sender's values of the shared settings.
    pub settings: SharedSettings,
    /// The bootstrap progress of the sender's data directory.
    pub state: BootstrapState,
    /// The nodes that the bootstrap node has discovered, including itself, in ascending order of node id. Empty on
    /// other nodes and once the cluster identity exists.
    pub discovered: Vec<Member>,
    /// Whether the sender's shards are running and the sender is connected to a majority of the nodes. If this is
    /// `true`, a member that restarts with settings that differ from the sender's must exit.
    pub running: bool,
}

impl NodeInfo {
    /// Creates the info of a node that has just started and has not discovered any nodes.
    #[must_use]
    pub const fn new(member: Member, plan: BootstrapPlan, settings: SharedSettings, state: BootstrapState) -> Self {
        Self { member, plan, settings, state, discovered: Vec::new(), running: false }
    }

    /// Returns `true` if the plan makes this node the bootstrap node.
    #[must_use]
    pub fn is_bootstrap_node(&self) -> bool {
        match &self.plan {
            BootstrapPlan::List(nodes) => nodes.first() == Some(&self.member.node),
            BootstrapPlan::Count(_) => true,
            BootstrapPlan::Join => false,
        }
    }

    /// Returns `true` if this bootstrap node has discovered as many nodes as its plan requires.
    fn is_complete(&self) -> bool {
        self.plan.size() == Some(self.discovered.len())
    }

    fn check_settings(&self, other: &Self) -> Result<(), ClusterJoinError> {
        first_difference(&self.settings, &other.settings).map_or(Ok(()), |[key, local, remote]| {
            Err(ClusterJoinError::SettingMismatch { node: other.member.node, key, local, remote })
        })
    }

    /// Checks that this node may join the cluster that `bootstrap_node` is forming.
    ///
    /// The joining node and the bootstrap node both run this check, so they reach the same decision.
    fn check_can_join(&self, bootstrap_node: &Self) -> Result<(), ClusterJoinError> {
        let node = self.member.node;
        match bootstrap_node.discovered.iter().find(|m| m.node == node) {
            Some(m) if m.store != self.member.store => return Err(ClusterJoinError::DuplicateNodeId(m.clone())),
            None if bootstrap_node.is_complete() || !bootstrap_node.plan.allows(node) => {
                return Err(ClusterJoinError::ClusterFull(bootstrap_node.plan.size().unwrap_or(0)));
            }
            _ => {}
        }
        if self.is_bootstrap_node() || (self.plan != BootstrapPlan::Join && self.plan != bootstrap_node.plan) {
            return Err(ClusterJoinError::PlanMismatch(bootstrap_node.member.node));
        }
        self.check_settings(bootstrap_node)
    }

    /// Checks that `identity` lists this node with its current store and matches this node's plan.
    fn check_identity(&self, identity: &ClusterIdentity) -> Result<(), ClusterJoinError> {
        match identity.members.iter().find(|m| m.node == self.member.node) {
            None => Err(ClusterJoinError::ClusterFull(identity.members.len())),
            Some(m) if m.store != self.member.store => Err(ClusterJoinError::StoreMismatch(m.clone())),
            Some(_) if self.plan.matches_members(&identity.members) => Ok(()),
            Some(_) => Err(ClusterJoinError::MembersMismatch(identity.members.iter().map(|m| m.node.0).collect())),
        }
    }
}

/// The reason why this node cannot join the cluster. The `Display` output gives the cause and the remedy.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ClusterJoinError {
    /// The cluster has this many nodes, and this node is not one of them.
    #[error(
        "the cluster is limited to its {0} nodes, and adding nodes is not supported yet. If this node is meant to be \
         one of them, correct its --node-id."
    )]
    ClusterFull(usize),
    /// Another node has the same node id as this node, and the bootstrap node discovered that node first.
    #[error(
        "node id {node} is already in use at {addr}. Give each node its own --node-id and an empty data directory. \
         If the other node was just stopped, try again in {secs} s.",
        node = .0.node, addr = .0.addr, secs = limits::BOOTSTRAP_NODE_TIMEOUT.as_secs()
    )]
    DuplicateNodeId(Member),
    /// The cluster identity lists this node's id with a different store. The value is the listed member.
    #[error(
        "the cluster was bootstrapped with another data directory as node {node} (store {store:032x}). Start this \
         node with that directory. If the directory is lost, leave this node stopped: replacing a node is not \
         supported yet, and the other nodes keep serving as long as they form a majority.",
        node = .0.node, store = .0.store.0
    )]
    StoreMismatch(Member),
    /// The bootstrap node with this id has a plan that conflicts with this node's plan.
    #[error(
        "the bootstrap node {0} is configured with a different set of nodes than this node. Give all nodes the same \
         --peer list, or start one node with --nodes and the others with --join."
    )]
    PlanMismatch(NodeId),
    /// The cluster identity lists these node ids, which do not match this node's plan.
    #[error(
        "the cluster was bootstrapped with nodes {0:?}, and changing its members is not supported yet. Set --peer or \
         --nodes to match these nodes."
    )]
    MembersMismatch(Vec<u16>),
    /// The node with this id has already promised to join a different bootstrap node, so the current bootstrap cannot
    /// complete.
    #[error(
        "node {0} has already promised to join a bootstrap that another data directory started. Start the bootstrap \
         node with that directory. If the directory is lost and no node has ever served requests, empty the data \
         directories of all nodes and start again."
    )]
    PromisedElsewhere(NodeId),
    /// A shared setting differs between this node and another node.
    #[error(
        "{key} must be equal on all nodes, but is {local} on this node and {remote} on node {node}. Correct the \
         setting. To change it for the whole cluster, stop all nodes first and increase --settings-revision."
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
        "{key} is {local} on this node, but the cluster has stored {stored}. Correct the setting{hint}. To change it \
         for the whole cluster, stop all nodes and start them with the new value and --settings-revision {next}.",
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
    /// The cluster slot stores this settings revision, which is newer than this node's.
    #[error(
        "the cluster's settings have been revised. Start this node with the same settings as the other nodes and \
         with --settings-revision {0}."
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
        "the cluster uses feature level {stored}, but this version supports only level {supported}. Start this node \
         with a newer version."
    )]
    UnsupportedLevel {
        /// The highest feature level that this version supports.
        supported: u16,
        /// The feature level that the cluster uses.
        stored: u16,
    },
}

/// Returns the part of an error message that names the cluster secret, if the setting's value is derived from it.
fn secret_hint(value: &str) -> &'static str {
    if value.contains("fingerprint") { " or the cluster secret, from which the fingerprint is derived" } else { "" }
}

/// The bootstrap node's view of another node that it has discovered.
#[derive(Clone, Debug)]
struct JoiningNode {
    member: Member,
    has_promised: bool,
    last_seen: Instant,
}

/// The state machine that runs the bootstrap protocol on one node.
///
/// The caller repeatedly sends [`Self::info`] to the other nodes and passes each received [`NodeInfo`] to
/// [`Self::on_node_info`], until [`Self::identity`] returns the cluster identity.
#[derive(Clone, Debug)]
pub struct Bootstrap {
    info: NodeInfo,
    /// The cluster id to use if this node is the bootstrap node.
    cluster: u128,
    joining_nodes: BTreeMap<NodeId, JoiningNode>,
}

impl Bootstrap {
    /// Creates the state machine. `cluster` becomes the cluster id if this node bootstraps the cluster.
    ///
    /// # Errors
    ///
    /// Returns an error if `info` conflicts with the bootstrap state that is stored in the data directory.
    pub fn new(info: NodeInfo, cluster: u128) -> Result<Self, ClusterJoinError> {
        match &info.state {
            BootstrapState::Bootstrapped(identity) => info.check_identity(identity)?,
            BootstrapState::Promised(_) if info.is_bootstrap_node() => {
                return Err(ClusterJoinError::PromisedElsewhere(info.member.node));
            }
            _ => {}
        }
        let mut bootstrap = Self { info, cluster, joining_nodes: BTreeMap::new() };
        bootstrap.tick(Instant(0));
        Ok(bootstrap)
    }

    /// Returns the info to send to the other nodes.
    #[must_use]
    pub const fn info(&self) -> &NodeInfo {
        &self.info
    }

    /// Returns the cluster identity, or `None` while the bootstrap is incomplete. Shards must not start without it.
    #[must_use]
    pub const fn identity(&self) -> Option<&ClusterIdentity> {
        if let BootstrapState::Bootstrapped(identity) = &self.info.state { Some(identity) } else { None }
    }

    /// Forgets the joining nodes that have been silent for [`limits::BOOTSTRAP_NODE_TIMEOUT`], so that other nodes can
    /// take their places. Then rebuilds [`NodeInfo::discovered`].
    pub fn tick(&mut self, now: Instant) {
        self.joining_nodes.retain(|_, node| now < node.last_seen + limits::BOOTSTRAP_NODE_TIMEOUT);
        self.info.discovered.clear();
        if self.info.is_bootstrap_node() && self.identity().is_none() {
            self.info
                .discovered
                .extend(self.joining_nodes.values().map(|n| &n.member).chain([&self.info.member]).cloned());
            self.info.discovered.sort_by_key(|m| m.node);
        }
    }

    /// Handles the info received from another node.
    ///
    /// Returns the new bootstrap state if it changed. The caller must write that state durably to disk before it uses
    /// this state machine again.
    ///
    /// # Errors
    ///
    /// Returns an error if this node cannot join the cluster. The process must then exit.
    pub fn on_node_info(
        &mut self,
        now: Instant,
        other: &NodeInfo,
    ) -> Result<Option<&BootstrapState>, ClusterJoinError> {
        self.tick(now);
        let next = match (&self.info.state, &other.state) {
            // Ignore this node's own info.
            _ if other.member.store == self.info.member.store => None,
            (BootstrapState::Bootstrapped(local), BootstrapState::Bootstrapped(remote))
                if local == remote && other.running =>
            {
                self.info.check_settings(other)?;
                None
            }
            (BootstrapState::Bootstrapped(_), _) => None,
            (_, BootstrapState::Bootstrapped(identity)) => {
                self.info.check_identity(identity)?;
                self.info.check_settings(other)?;
                Some(other.state.clone())
            }
            // If both nodes are bootstrap nodes, the one with the higher node id calls `try_promise`, gets an error and
            // exits.
            _ if other.is_bootstrap_node()
                && !(self.info.is_bootstrap_node() && self.info.member.node < other.member.node) =>
            {
                self.try_promise(other)?
            }
            _ if self.info.is_bootstrap_node() => self.add_joining_node(now, other)?,
            _ => None,
        };
        let Some(next) = next else { return Ok(None) };
        self.info.state = next;
        self.tick(now);
        Ok(Some(&self.info.state))
    }

    /// Returns the `Promised` state if this node makes its join promise to `bootstrap_node` now, or `None` if the state
    /// stays unchanged.
    ///
    /// A node promises only after the bootstrap node has discovered all nodes. Until then, no store has promised, so
    /// the operator can start again with any node as the bootstrap node.
    fn try_promise(&self, bootstrap_node: &NodeInfo) -> Result<Option<BootstrapState>, ClusterJoinError> {
        let promise = bootstrap_node.is_complete().then_some(BootstrapState::Promised(bootstrap_node.member.store));
        match self.info.state {
            BootstrapState::Free => self.info.check_can_join(bootstrap_node).map(|()| promise),
            BootstrapState::Promised(store) if store == bootstrap_node.member.store => {
                self.info.check_can_join(bootstrap_node).map(|()| None)
            }
            // This node has promised to join another bootstrap node. `bootstrap_node` reports that conflict when it
            // receives this node's info.
            _ => Ok(None),
        }
    }

    /// Records `other` on the bootstrap node. Returns the `Bootstrapped` state once all planned nodes have promised.
    fn add_joining_node(&mut self, now: Instant, other: &NodeInfo) -> Result<Option<BootstrapState>, ClusterJoinError> {
        // Ignore a node that may not join. That node runs the same check and reports the error itself.
        if other.check_can_join(&self.info).is_err() {
            return Ok(None);
        }
        let has_promised = other.state == BootstrapState::Promised(self.info.member.store);
        if !has_promised && other.state != BootstrapState::Free {
            return Err(ClusterJoinError::PromisedElsewhere(other.member.node));
        }
        self.joining_nodes
            .insert(other.member.node, JoiningNode { member: other.member.clone(), has_promised, last_seen: now });
        self.tick(now);
        let is_agreed = self.info.is_complete() && self.joining_nodes.values().all(|node| node.has_promised);
        Ok(is_agreed.then(|| {
            BootstrapState::Bootstrapped(ClusterIdentity {
                cluster: self.cluster,
                members: self.info.discovered.clone(),
            })
        }))
    }
}
