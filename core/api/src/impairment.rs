//! The reasons why a node cannot do its work, and the messages by which shards and nodes exchange them
//! (docs/operations/cluster.md, "Impaired nodes").

use alloc::boxed::Box;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;
use serde::{Deserialize, Serialize};
use wukong_base::ids::NodeId;

/// A reason why a node cannot do its work. The `Display` text describes the problem.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Impairment {
    /// A write to the store has not completed in time.
    WritesHung,
    /// A read from the store has not completed in time.
    ReadsHung,
    /// Free disk space is below the reserve.
    DiskSpaceLow,
    /// The node has no working link to a node that other nodes still reach.
    LinkDown,
    /// The event loop of a shard does not run.
    ShardStalled,
    /// The store has returned corrupt data.
    DataCorrupt,
    /// The store is older than the state that it has acknowledged to other nodes.
    StoreRolledBack,
    /// The store's versions are corrupt, so the store cannot prove that it is not an older copy.
    StoreUnverified,
}

impl Impairment {
    /// All reasons.
    pub const ALL: [Self; 8] = [
        Self::WritesHung,
        Self::ReadsHung,
        Self::DiskSpaceLow,
        Self::LinkDown,
        Self::ShardStalled,
        Self::DataCorrupt,
        Self::StoreRolledBack,
        Self::StoreUnverified,
    ];

    /// Returns the value of the `reason` label in metrics.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::WritesHung => "writes_hung",
            Self::ReadsHung => "reads_hung",
            Self::DiskSpaceLow => "disk_space_low",
            Self::LinkDown => "link_down",
            Self::ShardStalled => "shard_stalled",
            Self::DataCorrupt => "data_corrupt",
            Self::StoreRolledBack => "store_rolled_back",
            Self::StoreUnverified => "store_unverified",
        }
    }
}

impl fmt::Display for Impairment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::WritesHung => "disk writes do not complete",
            Self::ReadsHung => "disk reads do not complete",
            Self::DiskSpaceLow => "disk space is low",
            Self::LinkDown => "the link to a running node is down or keeps failing",
            Self::ShardStalled => "a shard is stalled",
            Self::DataCorrupt => "data on the disk is corrupt",
            Self::StoreRolledBack => "the data directory is an older copy",
            Self::StoreUnverified => "the data directory cannot prove that it is current",
        })
    }
}

/// A set of [`Impairment`] values. The `Display` text lists them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Impairments(u8);

impl Impairments {
    /// Adds `reason` if `active` is `true`, and removes it otherwise.
    pub const fn set(&mut self, reason: Impairment, active: bool) {
        let bit = 1 << reason as u8;
        self.0 = if active { self.0 | bit } else { self.0 & !bit };
    }

    /// Returns whether `reason` is in the set.
    #[must_use]
    pub const fn contains(self, reason: Impairment) -> bool {
        self.0 & (1 << reason as u8) != 0
    }

    /// Returns whether the set has no reason.
    #[must_use]
    pub const fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// Returns whether the set has a reason that lasts until an operator repairs the data and restarts the node.
    #[must_use]
    pub const fn needs_repair(self) -> bool {
        self.contains(Impairment::DataCorrupt)
            || self.contains(Impairment::StoreRolledBack)
            || self.contains(Impairment::StoreUnverified)
    }

    /// Returns the reasons that are in either set.
    #[must_use]
    pub const fn union(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// Returns the reasons in the order of [`Impairment::ALL`].
    pub fn iter(self) -> impl Iterator<Item = Impairment> {
        Impairment::ALL.into_iter().filter(move |reason| self.contains(*reason))
    }
}

impl fmt::Display for Impairments {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.iter().enumerate().try_for_each(|(i, reason)| write!(f, "{}{reason}", if i == 0 { "" } else { ", " }))
    }
}

/// The ability of a node to do its work, from worst to best. A node gives up work only to nodes that are fitter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fitness {
    /// An impairment is active.
    Impaired,
    /// All impairments have ended, but their recovery period has not.
    Recovering,
    /// The node has had no impairment recently.
    Healthy,
}

/// The impairments of a shard or a node. The `Display` text describes them for an operator.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Condition {
    /// The impairments that exist now.
    pub active: Impairments,
    /// The impairments that are active or whose recovery period has not ended.
    pub recent: Impairments,
}

impl Condition {
    /// Returns how well a node in this condition can work.
    #[must_use]
    pub const fn fitness(self) -> Fitness {
        match (self.active.is_empty(), self.recent.is_empty()) {
            (false, _) => Fitness::Impaired,
            (true, false) => Fitness::Recovering,
            (true, true) => Fitness::Healthy,
        }
    }

    /// Returns the condition of a node whose shards are in these two conditions.
    #[must_use]
    pub const fn union(self, other: Self) -> Self {
        Self { active: self.active.union(other.active), recent: self.recent.union(other.recent) }
    }
}

impl fmt::Display for Condition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.fitness() {
            Fitness::Impaired => write!(f, "impaired: {}", self.active),
            Fitness::Recovering => write!(f, "recovering from an impairment that has ended: {}", self.recent),
            Fitness::Healthy => f.write_str("healthy"),
        }
    }
}

/// The health of a node, as one of its shards sees it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HealthStatus {
    /// The impairments of all shards of the node.
    pub condition: Condition,
    /// Whether the node has left its work to the other nodes. It is then not ready and accepts no clients.
    pub withdrawn: bool,
}

impl HealthStatus {
    /// Returns a description of the node's condition for an operator, or `None` if the node is healthy.
    #[must_use]
    pub fn problem(self) -> Option<String> {
        (self.condition.fitness() != Fitness::Healthy).then(|| self.condition.to_string())
    }

    /// Returns whether the node stays out of the cluster because its store has failed the store check. Such a node
    /// knows no slot leaders and serves no requests, even if the other nodes work.
    #[must_use]
    pub const fn has_failed_store_check(self) -> bool {
        self.condition.active.contains(Impairment::StoreRolledBack)
            || self.condition.active.contains(Impairment::StoreUnverified)
    }
}

/// The health that a node reports to the other nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeHealth {
    /// The node that is described.
    pub node: NodeId,
    /// The impairments of all shards of the node.
    pub condition: Condition,
    /// Whether the node has withdrawn or drains before a shutdown, and so accepts no clients.
    pub withdrawn: bool,
    /// Whether the node is shutting down.
    pub stopping: bool,
    /// Whether the node has finished its startup and has not been isolated for some time.
    pub stable: bool,
    /// The number of nodes with which the node exchanges reports in both directions, over links that stay open.
    pub links: u8,
}

/// The report that a node sends periodically to all shards of the other nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HealthReport {
    /// The health of the sender.
    pub own: NodeHealth,
    /// The health of each node from which the sender receives reports, unless the sender counts their link as cut. With
    /// this list, the receiver can tell a cut link from a node that is down.
    pub peers: Vec<NodeHealth>,
}

/// A message between the health monitors of two shards.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum HealthMsg {
    /// The heartbeat of a shard of the same node, with the impairments that this shard has detected.
    Shard(Condition),
    /// The report of another node.
    Node(Box<HealthReport>),
}
