//! How empty nodes become one cluster, once (docs/operations/cluster.md, "Founding"). It happens before there are shards.
//!
//! Nodes show each other their [`Card`], again and again, and each judges itself by what it is shown. Cards may be lost, doubled or late.
//!
//! 1. The founder gathers the nodes that show up.
//! 2. A node that sees itself in a complete gathering *pledges* its store to the founder's store, on disk and for good.
//! 3. When all have pledged, the founder writes the [`ClusterIdentity`]. The others take it from whoever has it.
//!
//! A store pledges once, and a founder's store writes one charter. So no store is named by two charters, whoever crashes or loses a disk.

use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;
use serde::{Deserialize, Serialize};
use wukong_base::ids::{NodeId, StoreId};
use wukong_base::limits;
use wukong_base::map::BTreeMap;
use wukong_base::mutants::Mutant;
use wukong_base::time::Instant;

/// A node with its data directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    pub node: NodeId,
    pub store: StoreId,
    /// Where it says that the others reach it: host and port.
    pub addr: String,
}

/// What a cluster was founded as.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterIdentity {
    pub cluster: u128,
    /// Ascending by node.
    pub members: Vec<Member>,
}

/// The bootstrap progress of a data directory.
///
/// It is stored as JSON in the file `IDENTITY`, so its serialized names, and the field names of [`ClusterIdentity`] and
/// [`Member`], must not change. The `rename` attributes keep the names that existing data directories contain.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum BootstrapState {
    #[default]
    Free,
    /// To the founder with this store.
    #[serde(rename = "Pledged")]
    Promised(StoreId),
    #[serde(rename = "Founded")]
    Bootstrapped(ClusterIdentity),
}

/// How the operator said who belongs to the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BootstrapPlan {
    /// These, ascending, this node among them. The first one founds.
    List(Vec<NodeId>),
    /// This node founds, as soon as there are so many.
    Count(usize),
    /// The founder knows.
    Join,
}

impl BootstrapPlan {
    /// The number of nodes, if it tells.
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

/// Values of the settings that must be equal at all nodes, by their keys.
pub type SharedSettings = BTreeMap<String, String>;

/// The first key whose values differ, and these. A key that only one of two versions knows does not count.
pub(crate) fn first_difference(local: &SharedSettings, remote: &SharedSettings) -> Option<[String; 3]> {
    local.iter().find_map(|(key, local_value)| {
        Some([key, local_value, remote.get(key).filter(|other| *other != local_value)?].map(String::clone))
    })
}

/// All that a node tells of itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeInfo {
    pub member: Member,
    pub plan: BootstrapPlan,
    pub settings: SharedSettings,
    pub state: BootstrapState,
    /// Of a founder that has no charter yet: who is there, itself included, ascending by node.
    pub discovered: Vec<Member>,
    /// Its shards run and it is linked with a majority, so a node with other settings gives way to it.
    pub running: bool,
}

impl NodeInfo {
    /// Of a node that has just started.
    #[must_use]
    pub const fn new(member: Member, plan: BootstrapPlan, settings: SharedSettings, state: BootstrapState) -> Self {
        Self { member, plan, settings, state, discovered: Vec::new(), running: false }
    }

    /// Whether this is the founder.
    #[must_use]
    pub fn is_bootstrap_node(&self) -> bool {
        match &self.plan {
            BootstrapPlan::List(nodes) => nodes.first() == Some(&self.member.node),
            BootstrapPlan::Count(_) => true,
            BootstrapPlan::Join => false,
        }
    }

    fn is_complete(&self) -> bool {
        self.plan.size() == Some(self.discovered.len())
    }

    fn check_settings(&self, other: &Self) -> Result<(), ClusterJoinError> {
        first_difference(&self.settings, &other.settings).map_or(Ok(()), |[key, local, remote]| {
            Err(ClusterJoinError::SettingMismatch { node: other.member.node, key, local, remote })
        })
    }

    /// Whether this node has a place in that founder's gathering. Both ask this, so they agree.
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

    fn check_identity(&self, identity: &ClusterIdentity) -> Result<(), ClusterJoinError> {
        match identity.members.iter().find(|m| m.node == self.member.node) {
            None => Err(ClusterJoinError::ClusterFull(identity.members.len())),
            Some(m) if m.store != self.member.store => Err(ClusterJoinError::StoreMismatch(m.clone())),
            Some(_) if self.plan.matches_members(&identity.members) => Ok(()),
            Some(_) => Err(ClusterJoinError::MembersMismatch(identity.members.iter().map(|m| m.node.0).collect())),
        }
    }
}

/// Why this node cannot belong to the cluster. `Display` gives the cause and the remedy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClusterJoinError {
    /// The cluster has so many nodes without it.
    ClusterFull(usize),
    /// That one came first.
    DuplicateNodeId(Member),
    /// The charter names that one.
    StoreMismatch(Member),
    /// This founder was told of other nodes.
    PlanMismatch(NodeId),
    /// The charter names these, and the plan others.
    MembersMismatch(Vec<u16>),
    /// This node, which the founder needs, has pledged to another founder.
    PromisedElsewhere(NodeId),
    SettingMismatch {
        node: NodeId,
        key: String,
        local: String,
        remote: String,
    },
    /// The cluster's slot holds another value under the same revision.
    StoredSettingMismatch {
        key: String,
        local: String,
        stored: String,
        revision: u64,
    },
    /// It holds this later revision.
    OldRevision(u64),
    /// It holds another charter, of this cluster.
    IdentityMismatch(u128),
    /// It holds a level of features that this version does not know.
    UnsupportedLevel {
        supported: u16,
        stored: u16,
    },
}

impl fmt::Display for ClusterJoinError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::ClusterFull(size) => write!(
                f,
                "the cluster has its {size} nodes, and this is one too many: a cluster cannot grow yet. If it is meant to be one of them, \
                 correct its --node-id."
            ),
            Self::DuplicateNodeId(Member { node, addr, .. }) => write!(
                f,
                "there is a node {node} already, at {addr}. Give each node its own --node-id and an empty data directory. If that one has \
                 just been stopped, try again in {} s.",
                limits::BOOTSTRAP_NODE_TIMEOUT.as_secs()
            ),
            Self::StoreMismatch(Member { node, store, .. }) => write!(
                f,
                "the cluster was founded with another data directory as node {node} (store {:032x}). Start this node with that directory. \
                 If it is lost, leave this node off: the others go on while they are a majority, and a node cannot be replaced yet.",
                store.0
            ),
            Self::PlanMismatch(node) => write!(
                f,
                "node {node} founds the cluster, and was told of other nodes than this one was. Give all nodes the same list (--peer), or \
                 --nodes to one and --join to the others."
            ),
            Self::MembersMismatch(nodes) => write!(
                f,
                "the cluster was founded with the nodes {nodes:?}, and its members cannot change yet. Make --peer or --nodes agree with that."
            ),
            Self::PromisedElsewhere(node) => write!(
                f,
                "node {node} takes part in a founding that another data directory began. Start the founder with that directory. If it is \
                 lost and no node has ever served, empty the data directories of all nodes and begin again."
            ),
            Self::SettingMismatch { node, key, local, remote } => write!(
                f,
                "{key} must be equal at all nodes, but is {local} here and {remote} at node {node}. Correct it; to change it for the \
                 cluster, stop all nodes first, and raise --settings-revision."
            ),
            Self::StoredSettingMismatch { key, local, stored, revision } => write!(
                f,
                "{key} is {local} here, but the cluster has stored {stored}. Correct it{}; to change it for the cluster, stop all nodes and \
                 start them with the new value and --settings-revision {}.",
                if local.contains("fingerprint") {
                    " or the cluster secret, on which a fingerprint depends"
                } else {
                    ""
                },
                revision.saturating_add(1)
            ),
            Self::OldRevision(stored) => write!(
                f,
                "the settings of the cluster have been revised. Give this node those of the others, and --settings-revision {stored}."
            ),
            Self::IdentityMismatch(cluster) => write!(
                f,
                "the database belongs to cluster {cluster:032x}, and the file IDENTITY beside it names another cluster or other members. \
                 Start this node with its own data directory, whole."
            ),
            Self::UnsupportedLevel { supported, stored } => write!(
                f,
                "the cluster uses features of level {stored}, and this version knows level {supported}. Start this node with a newer version."
            ),
        }
    }
}

#[derive(Clone, Debug)]
struct JoiningNode {
    member: Member,
    has_promised: bool,
    last_seen: Instant,
}

/// One process's part. See the module.
#[derive(Clone, Debug)]
pub struct Bootstrap {
    info: NodeInfo,
    /// The id that the cluster gets if this node founds it.
    cluster: u128,
    joining_nodes: BTreeMap<NodeId, JoiningNode>,
    /// The planted bug of this run.
    #[cfg(feature = "mutants")]
    pub mutant: Option<Mutant>,
}

impl Bootstrap {
    /// # Errors
    /// The plan does not go with what the data directory keeps.
    pub fn new(info: NodeInfo, cluster: u128) -> Result<Self, ClusterJoinError> {
        match &info.state {
            BootstrapState::Bootstrapped(identity) => info.check_identity(identity)?,
            BootstrapState::Promised(_) if info.is_bootstrap_node() => {
                return Err(ClusterJoinError::PromisedElsewhere(info.member.node));
            }
            _ => {}
        }
        let mut bootstrap = Self {
            info,
            cluster,
            joining_nodes: BTreeMap::new(),
            #[cfg(feature = "mutants")]
            mutant: None,
        };
        bootstrap.tick(Instant(0));
        Ok(bootstrap)
    }

    /// What to show to the others.
    #[must_use]
    pub const fn info(&self) -> &NodeInfo {
        &self.info
    }

    /// With it, shards may be made.
    #[must_use]
    pub const fn identity(&self) -> Option<&ClusterIdentity> {
        if let BootstrapState::Bootstrapped(identity) = &self.info.state { Some(identity) } else { None }
    }

    /// Time has passed: who has not been heard for long leaves its place to others.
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

    /// Another node has shown its card. A standing that is returned has to be on disk before this machine is used again.
    ///
    /// # Errors
    /// This node has to end.
    pub fn on_node_info(
        &mut self,
        now: Instant,
        other: &NodeInfo,
    ) -> Result<Option<&BootstrapState>, ClusterJoinError> {
        self.tick(now);
        let next = match (&self.info.state, &other.state) {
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
            // Of two founders the one with the higher id gives way.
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

    /// Not before all are there: until then the operator may begin again with any node.
    fn try_promise(&self, bootstrap_node: &NodeInfo) -> Result<Option<BootstrapState>, ClusterJoinError> {
        let promise = bootstrap_node.is_complete().then_some(BootstrapState::Promised(bootstrap_node.member.store));
        match self.info.state {
            BootstrapState::Free => self.info.check_can_join(bootstrap_node).map(|()| promise),
            BootstrapState::Promised(store) if store == bootstrap_node.member.store => {
                self.info.check_can_join(bootstrap_node).map(|()| None)
            }
            _ => Ok(None),
        }
    }

    fn add_joining_node(&mut self, now: Instant, other: &NodeInfo) -> Result<Option<BootstrapState>, ClusterJoinError> {
        if other.check_can_join(&self.info).is_err() {
            return Ok(None);
        }
        let has_promised = other.state == BootstrapState::Promised(self.info.member.store);
        if !has_promised && other.state != BootstrapState::Free {
            return Err(ClusterJoinError::PromisedElsewhere(other.member.node));
        }
        let has_promised = self.mutate(Mutant::BootstrapWithoutJoinPromise, has_promised, true);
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

    #[cfg(feature = "mutants")]
    fn mutate<T>(&self, mutant: Mutant, correct: T, mutated: T) -> T {
        if self.mutant == Some(mutant) { mutated } else { correct }
    }

    #[cfg(not(feature = "mutants"))]
    fn mutate<T>(&self, _: Mutant, correct: T, _: T) -> T {
        correct
    }
}
