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
//!
//! An empty node that meets a member of an existing cluster takes no further part in a bootstrap, whatever its plan is.
//! It sends a [`JoinRequest`] instead.

mod confirmation;
mod copy_check;
mod error;
mod info;
mod join;

pub use confirmation::AddrStatus;
pub use copy_check::StartObstacle;
pub use error::ClusterJoinError;
pub use info::{BACKUP_KEY, NodeInfo, SKIPPED_SEQS_KEY, SLOT_COUNT_KEY, SharedSettings};
pub use info::{HOOK_NOT_SET, HOOK_REMOVED, HOOK_SET, differing_keys};
pub(crate) use info::{check_hooks_kept, first_conflict};
pub use join::{JoinRequest, JoinStep};

use crate::limits;
use crate::topology::Topology;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use confirmation::{PeerContact, required_confirmation};
use copy_check::CopyCheck;
use serde::{Deserialize, Serialize};
use wukong_base::ids::{NodeId, StoreId};
use wukong_base::map::BTreeMap;
use wukong_base::replica::Replica;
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

impl Member {
    /// Returns the node id and the store id.
    #[must_use]
    pub const fn replica(&self) -> Replica {
        Replica { node: self.node, store: self.store }
    }
}

/// The id and the first members of a cluster. They never change. The [`Topology`] lists the current members.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterIdentity {
    /// The cluster id, chosen by the bootstrap node.
    pub cluster: u128,
    /// The members at the bootstrap, in ascending order of node id.
    pub members: Vec<Member>,
}

impl ClusterIdentity {
    /// Returns version 0 of the topology of this cluster.
    #[must_use]
    pub fn first_topology(&self, slots: u16, replication_factor: u8) -> Topology {
        let members: Vec<_> = self.members.iter().map(|member| (member.replica(), member.addr.clone())).collect();
        Topology::bootstrap(&members, slots, replication_factor)
    }

    /// Returns whether `topology` is valid and belongs to this cluster.
    #[must_use]
    pub fn has_topology(&self, topology: &Topology) -> bool {
        self.members.iter().map(Member::replica).eq(topology.bootstrap_members.iter().copied()) && topology.is_valid()
    }

    fn has_member(&self, store: Replica) -> bool {
        self.members.iter().any(|member| member.replica() == store)
    }
}

/// The bootstrap progress of a data directory.
///
/// It is stored as JSON in the file `IDENTITY`, so its serialized names, and the field names of [`ClusterIdentity`] and
/// [`Member`], must not change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum BootstrapState {
    /// The data directory has made no join promise and may join any cluster.
    #[default]
    Free,
    /// The data directory has promised to join only the cluster of the bootstrap node with this store id.
    Promised(StoreId),
    /// The data directory has bootstrapped or joined this cluster.
    Bootstrapped(ClusterIdentity),
    /// The data directory has a new store after a repair. It may join only its former cluster, whose other nodes had
    /// these peer addresses.
    Rejoining(Vec<String>),
}

/// The first members of a cluster, as the operator configured them on a node. A plan has no effect if the cluster
/// already exists.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BootstrapPlan {
    /// An explicit list of all nodes, including this one, in ascending order (`--peer`). The first one is the bootstrap
    /// node.
    List(Vec<NodeId>),
    /// This node is the bootstrap node and waits until the cluster has this many nodes, including itself (`--nodes`).
    Count(usize),
    /// This node accepts the membership that the bootstrap node defines (`--join`, or a `--peer` list without this
    /// node). If it is left out, it joins the cluster afterwards.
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
}

/// The bootstrap node's view of another node that it has discovered.
#[derive(Clone, Debug)]
struct JoiningNode {
    member: Member,
    has_promised: bool,
    supported_level: u16,
    last_seen: Instant,
}

/// The inputs of [`Bootstrap`] that other nodes do not see.
#[derive(Clone, Copy, Debug)]
pub struct BootstrapOptions {
    /// The id of a cluster that this node bootstraps. In [`BootstrapState::Rejoining`], the id of the cluster to join.
    pub cluster: u128,
    /// The number of slots of a cluster that this node bootstraps.
    pub slots: u16,
    /// The replication factor of a cluster that this node bootstraps.
    pub replication_factor: u8,
    /// Whether the data directory has a database, from a backup or from its time as a standalone node.
    pub has_data: bool,
    /// Whether this node may create a cluster on its own: after `wukongim init`, or with `cluster.autoInit`.
    pub may_bootstrap_alone: bool,
    /// Whether the node's options name other nodes (`--join` or `--peer`).
    pub names_peers: bool,
    /// Whether the node has the peer address of its last start.
    pub addr_status: AddrStatus,
}

/// The state machine that makes one node a member of a cluster.
///
/// The caller repeatedly sends [`Self::info`] to the other nodes, passes each received [`NodeInfo`] to
/// [`Self::on_node_info`] and calls [`Self::tick`], until [`Self::identity`] returns the cluster identity. While
/// [`Self::must_join`] is `true`, it also sends a [`JoinRequest`] to a member.
///
/// A method that returns `true` has changed the state or the topology in [`Self::info`]. The caller must then write
/// both durably to disk before it uses the state machine again.
#[derive(Clone, Debug)]
pub struct Bootstrap {
    info: NodeInfo,
    options: BootstrapOptions,
    joining_nodes: BTreeMap<NodeId, JoiningNode>,
    /// The time until which this node, if it is the bootstrap node, only listens for the members of an existing
    /// cluster.
    listens_until: Instant,
    copy_check: CopyCheck,
    /// Whether this node has learned that its cluster already exists.
    has_found_cluster: bool,
}

impl Bootstrap {
    /// Creates the state machine for a process that starts at `now`.
    ///
    /// # Errors
    ///
    /// Returns an error if the plan in `info` conflicts with the bootstrap state that is stored in the data directory.
    pub fn new(info: NodeInfo, options: BootstrapOptions, now: Instant) -> Result<Self, ClusterJoinError> {
        if matches!(info.state, BootstrapState::Promised(_)) && info.is_bootstrap_node() {
            return Err(ClusterJoinError::PromisedElsewhere(info.member.node));
        }
        // With this plan, a node knows no address at which it could ask whether its cluster exists. The data of a
        // standalone node (`count == 1`) may be a copy from before that cluster's bootstrap. With a higher count, data
        // comes from a restore, which always starts a new cluster.
        let must_listen = matches!(info.plan, BootstrapPlan::Count(count) if count == 1 || !options.has_data);
        let listens_until = if must_listen { now + limits::BOOTSTRAP_LISTEN_TIME } else { now };
        let mut bootstrap = Self {
            info,
            options,
            joining_nodes: BTreeMap::new(),
            listens_until,
            copy_check: CopyCheck::new(options.names_peers, now),
            has_found_cluster: false,
        };
        if matches!(bootstrap.info.state, BootstrapState::Rejoining(_)) {
            bootstrap.abandon_plan();
        }
        bootstrap.update_discovered(now);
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

    /// Returns whether the cluster exists and has not admitted this node yet.
    #[must_use]
    pub const fn must_join(&self) -> bool {
        self.has_found_cluster && self.identity().is_none()
    }

    /// Returns the reason why this node may not create a cluster on its own yet, or why this member may not start its
    /// shards yet. Returns `None` if there is none.
    #[must_use]
    pub fn obstacle(&self, now: Instant) -> Option<StartObstacle> {
        if self.must_join() {
            return None;
        }
        let confirmation = required_confirmation(&self.info, &self.options, self.copy_check.peers);
        if self.identity().is_some() {
            return self.copy_check.obstacle(now, &self.info, confirmation);
        }
        let awaits_peers = self.info.plan == BootstrapPlan::Count(1) && self.copy_check.peers == PeerContact::Awaited;
        confirmation.or(awaits_peers.then_some(StartObstacle::PeersSilent))
    }

    /// Records that [`Self::on_node_info`] has handled a response from every address in the node's options.
    /// `is_only_itself` means that all of them came from this node's own store.
    pub fn on_all_peers_responded(&mut self, is_only_itself: bool) {
        if self.copy_check.peers == PeerContact::Awaited {
            self.copy_check.peers = if is_only_itself { PeerContact::NoPeers } else { PeerContact::Responded };
        }
    }

    /// Returns the cluster of `other`, if it is one that this node may join.
    #[must_use]
    pub fn joinable_cluster<'a>(&self, other: &'a NodeInfo) -> Option<(&'a ClusterIdentity, &'a Topology)> {
        let is_bound = matches!(self.info.state, BootstrapState::Rejoining(_));
        other.cluster().filter(|(identity, _)| !is_bound || identity.cluster == self.options.cluster)
    }

    /// Returns the info for a [`JoinRequest`].
    #[must_use]
    pub fn join_info(&self) -> NodeInfo {
        let mut info = self.info.clone();
        // These settings describe the data, which comes from the cluster.
        info.settings.retain(|key, _| key != SKIPPED_SEQS_KEY && key != BACKUP_KEY);
        info
    }

    /// Handles the acceptance of a [`JoinRequest`] by the cluster `identity`, whose new channels skip `skipped_seqs`.
    /// Returns `false` if the response is outdated or invalid.
    pub fn on_admitted(&mut self, identity: ClusterIdentity, topology: Topology, skipped_seqs: &str) -> bool {
        let is_valid =
            self.must_join() && identity.has_topology(&topology) && topology.admits(self.info.member.replica());
        if is_valid {
            self.info.settings.remove(BACKUP_KEY);
            self.info.settings.insert(SKIPPED_SEQS_KEY.into(), skipped_seqs.to_string());
            self.become_member(identity, topology);
        }
        is_valid
    }

    /// Takes the feature level from `other`, if both nodes are members of the same cluster.
    ///
    /// # Errors
    ///
    /// Returns an error if this node does not support that level.
    pub fn learn_level(&mut self, other: &NodeInfo) -> Result<(), ClusterJoinError> {
        if self.identity().is_some() && other.state == self.info.state { self.info.adopt_level(other) } else { Ok(()) }
    }

    /// Handles the passage of time. Returns `true` if this node has bootstrapped the cluster.
    pub fn tick(&mut self, now: Instant) -> bool {
        self.update_discovered(now);
        let is_agreed = now >= self.listens_until
            && self.info.is_bootstrap_node()
            && self.info.is_complete()
            && self.obstacle(now).is_none()
            && self.joining_nodes.values().all(|node| node.has_promised);
        if is_agreed {
            let BootstrapOptions { cluster, slots, replication_factor, .. } = self.options;
            let identity = ClusterIdentity { cluster, members: self.info.discovered.clone() };
            let topology = identity.first_topology(slots, replication_factor);
            // Restored data and the data of a standalone node keep their level.
            if !self.options.has_data {
                let others = self.joining_nodes.values().map(|node| node.supported_level);
                self.info.feature_level = others.fold(self.info.supported_level, u16::min);
            }
            self.become_member(identity, topology);
        }
        is_agreed
    }

    fn become_member(&mut self, identity: ClusterIdentity, topology: Topology) {
        self.info.state = BootstrapState::Bootstrapped(identity);
        self.info.topology = Some(topology);
        self.copy_check.peers = PeerContact::Responded;
        self.info.discovered.clear();
    }

    /// Ends this node's part in any bootstrap, because its cluster already exists.
    fn abandon_plan(&mut self) {
        self.has_found_cluster = true;
        self.info.plan = BootstrapPlan::Join;
        self.info.discovered.clear();
    }

    /// Forgets the joining nodes that have been silent for [`limits::BOOTSTRAP_NODE_TIMEOUT`], so that other nodes can
    /// take their places. Then rebuilds [`NodeInfo::discovered`].
    fn update_discovered(&mut self, now: Instant) {
        self.joining_nodes.retain(|_, node| now < node.last_seen + limits::BOOTSTRAP_NODE_TIMEOUT);
        self.info.discovered.clear();
        if self.info.is_bootstrap_node() && self.identity().is_none() {
            self.info
                .discovered
                .extend(self.joining_nodes.values().map(|n| &n.member).chain([&self.info.member]).cloned());
            self.info.discovered.sort_by_key(|m| m.node);
        }
    }

    /// Handles the info received from another node. Returns `true` if the state or the topology has changed.
    ///
    /// # Errors
    ///
    /// Returns an error if this node cannot join the cluster. The process must then exit.
    pub fn on_node_info(&mut self, now: Instant, other: &NodeInfo) -> Result<bool, ClusterJoinError> {
        self.update_discovered(now);
        match (&self.info.state, &other.state) {
            // A starting process never reports that it is running, so the sender is another process.
            _ if other.member.store == self.info.member.store && other.running => {
                Err(ClusterJoinError::RunningAt(other.member.clone()))
            }
            // Ignore this node's own info.
            _ if other.member.store == self.info.member.store => Ok(false),
            (BootstrapState::Bootstrapped(_), _) => self.on_info_as_member(now, other),
            (_, BootstrapState::Bootstrapped(_)) => self.on_cluster_found(other),
            (_, BootstrapState::Rejoining(_)) => Ok(false),
            _ if self.has_found_cluster => Ok(false),
            // If a listed node creates the cluster on its own, the other nodes of the list join it afterwards.
            _ if matches!(
                (&self.info.plan, &other.plan),
                (BootstrapPlan::Count(1), BootstrapPlan::List(_)) | (BootstrapPlan::List(_), BootstrapPlan::Count(1))
            ) =>
            {
                Ok(false)
            }
            // If both nodes are bootstrap nodes, the one with the higher node id calls `try_promise`, gets an error and
            // exits.
            _ if other.is_bootstrap_node()
                && !(self.info.is_bootstrap_node() && self.info.member.node < other.member.node) =>
            {
                self.try_promise(other)
            }
            _ if self.info.is_bootstrap_node() && now >= self.listens_until => self.add_joining_node(now, other),
            _ => Ok(false),
        }
    }

    /// Compares the settings of a restarted member with those of `other`, and adopts a newer topology.
    fn on_info_as_member(&mut self, now: Instant, other: &NodeInfo) -> Result<bool, ClusterJoinError> {
        let Some((_, topology)) = other.cluster().filter(|_| other.state == self.info.state) else { return Ok(false) };
        self.info.adopt_level(other)?;
        let is_newer = self.info.topology.as_ref().is_none_or(|own| own.version < topology.version);
        // For a retired store, correcting the settings would be the wrong remedy.
        if other.running && (!is_newer || topology.admits(self.info.member.replica())) {
            self.info.check_settings(other)?;
        }
        if is_newer {
            self.info.topology = Some(topology.clone());
        }
        if self.info.topology.as_ref().is_some_and(|own| own.admits(other.member.replica())) {
            self.copy_check.on_member_info(now, self.info.member.replica(), other)?;
        }
        Ok(is_newer)
    }

    /// Handles the info of a member of a cluster, while this node is not a member of any.
    fn on_cluster_found(&mut self, other: &NodeInfo) -> Result<bool, ClusterJoinError> {
        let Some((identity, topology)) = self.joinable_cluster(other) else { return Ok(false) };
        let has_bootstrapped = identity.has_member(self.info.member.replica());
        if has_bootstrapped {
            self.info.adopt_level(other)?;
            self.info.check_settings(other)?;
            self.become_member(identity.clone(), topology.clone());
        } else if !self.options.has_data {
            self.abandon_plan();
        } else if other.running {
            // A node without a majority is ignored. It may be a survivor of the cluster that the backup replaces.
            return Err(ClusterJoinError::NotEmpty(other.member.node));
        }
        Ok(has_bootstrapped)
    }

    /// Returns `true` if this node makes its join promise to `bootstrap_node` now.
    ///
    /// A node promises only after the bootstrap node has discovered all nodes. Until then, no store has promised, so
    /// the operator can start again with any node as the bootstrap node.
    fn try_promise(&mut self, bootstrap_node: &NodeInfo) -> Result<bool, ClusterJoinError> {
        let promise = BootstrapState::Promised(bootstrap_node.member.store);
        let is_free = self.info.state == BootstrapState::Free;
        if !is_free && self.info.state != promise {
            // This node has promised to join another bootstrap node. `bootstrap_node` reports that conflict when it
            // receives this node's info.
            return Ok(false);
        }
        let promises = self.info.takes_part(bootstrap_node)? && is_free && bootstrap_node.is_complete();
        if promises {
            self.info.state = promise;
        }
        Ok(promises)
    }

    /// Records `other` on the bootstrap node. Returns `true` once all planned nodes have promised.
    fn add_joining_node(&mut self, now: Instant, other: &NodeInfo) -> Result<bool, ClusterJoinError> {
        // A node that may not join runs the same check and reports the error itself.
        if other.takes_part(&self.info) != Ok(true) {
            return Ok(false);
        }
        let has_promised = other.state == BootstrapState::Promised(self.info.member.store);
        if !has_promised && other.state != BootstrapState::Free {
            return Err(ClusterJoinError::PromisedElsewhere(other.member.node));
        }
        let member = other.member.clone();
        let supported_level = other.supported_level;
        self.joining_nodes.insert(member.node, JoiningNode { member, has_promised, supported_level, last_seen: now });
        Ok(self.tick(now))
    }
}
