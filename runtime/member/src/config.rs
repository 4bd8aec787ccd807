//! The configuration of a cluster node.

use crate::MemberError;
use serde_json::Value;
use std::fmt;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;
use wukong_api::bootstrap::{BootstrapPlan, SharedSettings};
use wukong_api::ids::NodeId;
use wukong_api::store::defaults::DefaultsChoice;
use wukong_api::store::topology::Topology;
use wukong_dir::{ClusterId, DataDir};
use wukong_net::cluster::AddrOverrides;
use wukong_net::peers::ClusterSecrets;

/// The parts of a node's configuration that decide whether it may be a member.
pub struct MemberConfig<'a> {
    /// The ID of this node.
    pub node_id: NodeId,
    /// The cluster options.
    pub peers: &'a PeerOptions,
    /// The cluster that the node must belong to. `None` accepts any cluster.
    pub cluster: Option<ClusterId>,
    /// The number of slots, without the cluster slot.
    pub slots: u16,
    /// The settings that must be equal on all nodes, without those that depend on a secret or on the data directory.
    pub shared_settings: &'a SharedSettings,
    /// The revision number of the shared settings.
    pub settings_revision: u64,
    /// The secret of the HTTP API, if it has one. The nodes compare its fingerprint.
    pub manager_token: Option<&'a str>,
    /// The choice of defaults with which the configuration was built.
    pub defaults: &'a DefaultsChoice,
    /// The highest feature level that the node supports.
    pub supported_level: u16,
    /// Reads and writes the files that a joining node copies from its cluster.
    pub files: &'a dyn ClusterFiles,
    /// Shows a line of progress to the operator.
    pub print_line: &'a (dyn Fn(&str) + Sync),
}

/// The files of a data directory that a joining node copies from a member: the restore history and the plugin records.
/// Other crates define their formats.
pub trait ClusterFiles: Sync {
    /// Reads the restore history in the data directory `dir`.
    ///
    /// # Errors
    /// Fails if the file is unreadable.
    fn read_restore_summary(&self, dir: &Path) -> Result<RestoreSummary, MemberError>;

    /// Decodes the restore history that a member has sent.
    ///
    /// # Errors
    /// Fails if it has an unknown format.
    fn decode_restore_summary(&self, restore_info: &Value) -> Result<RestoreSummary, MemberError>;

    /// Durably writes the files that a member has sent to the data directory `dir`.
    ///
    /// # Errors
    /// Fails if a value has an unknown format, or if a file cannot be written.
    fn write(&self, dir: &Path, restore_info: &Value, plugin_records: Value) -> Result<(), MemberError>;
}

/// The parts of a restore history that matter for membership.
pub struct RestoreSummary {
    /// The value by which nodes compare the number of seqs that new channels skip.
    pub skip_setting: String,
    /// Whether the data was ever restored from a backup.
    pub is_restored: bool,
}

/// The options for finding and connecting to the other nodes of a cluster.
#[derive(Clone)]
pub struct PeerOptions {
    /// The listen address of the peer port.
    pub listen: SocketAddr,
    /// The secrets with which nodes authenticate each other.
    pub secrets: ClusterSecrets,
    /// The `host:port` at which other nodes reach this node. If it is `None`, a member keeps its address, and a new
    /// node derives it from `listen` and the LAN address.
    pub addr: Option<String>,
    /// The way in which the cluster's initial members are determined: by `--peer`, `--nodes` or `--join`.
    pub plan: BootstrapPlan,
    /// Whether the node names no peers and has `cluster.autoInit`. It then creates a cluster without `wukongim init`.
    pub bootstraps_without_init: bool,
    /// The ID and `host:port` of each node in the `--peer` list, without this node.
    pub nodes: AddrOverrides,
    /// The addresses from `--join`, at which this node looks for a member or for the bootstrap node.
    pub join: Vec<String>,
    /// The failure domain of this node. Empty if it has none.
    pub zone: String,
    /// The number of replicas of each slot, if this node bootstraps the cluster: 1, 3 or 5.
    pub replication_factor: u8,
    /// The time after which an empty node replaces the unreachable store that has its node ID. `None` waits for an
    /// operator.
    pub auto_replace_after: Option<Duration>,
}

impl PeerOptions {
    /// Returns the addresses of the other nodes in `--join` and `--peer`.
    pub(crate) fn named_addrs(&self) -> impl Iterator<Item = &String> {
        self.join.iter().chain(self.nodes.0.values())
    }

    /// Returns whether the node in `dir` may create a cluster on its own.
    pub(crate) fn may_bootstrap_alone(&self, dir: &DataDir) -> bool {
        self.bootstraps_without_init || dir.is_init_requested()
    }

    /// Returns the address at which this node reaches each admitted node of `topology` except `local_node`.
    pub(crate) fn remote_addrs(&self, topology: &Topology, local_node: NodeId) -> impl Iterator<Item = String> {
        let others = topology.admitted_nodes().filter(move |record| record.replica.node != local_node);
        others.map(|record| self.nodes.resolve(record.replica.node, &record.addr).to_owned())
    }
}

impl fmt::Debug for PeerOptions {
    /// Omits the secrets.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PeerOptions").field("listen", &self.listen).field("nodes", &self.nodes).finish_non_exhaustive()
    }
}
