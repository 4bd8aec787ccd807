//! The options of a simulated node, and the mistakes that an operator makes in them.

use super::host::Host;
use std::sync::Arc;
use wukong_core::bootstrap::{BootstrapPlan, HOOK_NOT_SET, HOOK_SET, SharedSettings};
use wukong_core::ids::NodeId;
use wukong_core::store::levels::{FEATURE_LEVEL, FIRST_LEVEL};
use wukong_dir::ClusterId;
use wukong_member::PeerOptions;
use wukong_net::cluster::AddrOverrides;
use wukong_net::peers::ClusterSecrets;

const SETTING_KEY: &str = "managerUID";
const HOOK_KEY: &str = "msg.notify";

/// The configuration of a node.
#[derive(Clone, Debug)]
pub(super) struct NodeOptions {
    pub id: NodeId,
    pub peers: PeerOptions,
    pub shards: u8,
    pub settings: SharedSettings,
    pub revision: u64,
    pub manager_token: &'static str,
    pub supported_level: u16,
    pub cluster: Option<ClusterId>,
}

impl NodeOptions {
    /// Returns the options of a node on `host` that names no peers.
    pub fn new(id: NodeId, host: &Host, shards: u8, revision: u64) -> Self {
        let peers = PeerOptions {
            listen: host.peer_socket(),
            secrets: ClusterSecrets::new("the secret of the cluster"),
            // A node detects its IP address by itself.
            addr: host.has_name().then(|| host.addr.clone()),
            plan: BootstrapPlan::Count(1),
            bootstraps_without_init: false,
            nodes: AddrOverrides::default(),
            join: Vec::new(),
            zone: String::new(),
            replication_factor: 3,
            auto_replace_after: None,
        };
        let manager_token = "a token";
        let settings = SharedSettings::from([(HOOK_KEY.to_owned(), HOOK_SET.to_owned())]);
        Self { id, peers, shards, settings, revision, manager_token, supported_level: FEATURE_LEVEL, cluster: None }
            .with_revision(revision)
    }

    /// Sets the settings revision, and the settings that belong to it.
    pub fn with_revision(mut self, revision: u64) -> Self {
        self.revision = revision;
        self.settings.insert(SETTING_KEY.to_owned(), format!("manager{revision}"));
        self
    }

    /// Sets `--nodes`.
    pub fn with_count(mut self, count: usize) -> Self {
        self = self.with_join(&[]);
        self.peers.plan = BootstrapPlan::Count(count);
        self
    }

    /// Sets `--join` to the addresses of `hosts`.
    pub fn with_join(mut self, hosts: &[Arc<Host>]) -> Self {
        self.peers.plan = BootstrapPlan::Join;
        self.peers.bootstraps_without_init = false;
        self.peers.nodes.0.clear();
        self.peers.join = hosts.iter().map(|host| host.addr.clone()).collect();
        self
    }

    /// Sets the `--peer` list, which must be sorted by node ID.
    pub fn with_list(mut self, list: &[(NodeId, Arc<Host>)]) -> Self {
        self = self.with_join(&[]);
        self.peers.nodes.0.extend(list.iter().map(|(id, host)| (*id, host.addr.clone())));
        if let Some(own_addr) = self.peers.nodes.0.remove(&self.id) {
            self.peers.addr = Some(own_addr);
            self.peers.plan = BootstrapPlan::List(list.iter().map(|(id, _)| *id).collect());
        }
        self
    }

    /// Sets `cluster.autoInit` on a node that names no peers.
    pub fn with_auto_init(self) -> Self {
        let mut options = self.with_count(1);
        options.peers.bootstraps_without_init = true;
        options
    }
}

/// A wrong option, with which a node must exit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mistake {
    Setting,
    ManagerToken,
    Secret,
    OldRevision,
    /// A higher settings revision that lacks a hook.
    DroppedHook,
    OldVersion,
    ClusterId,
}

impl Mistake {
    pub fn apply(self, mut options: NodeOptions) -> NodeOptions {
        match self {
            Self::Setting => drop(options.settings.insert(SETTING_KEY.to_owned(), "another".to_owned())),
            Self::ManagerToken => options.manager_token = "another token",
            Self::Secret => options.peers.secrets = ClusterSecrets::new("another secret"),
            Self::OldRevision => options.revision = 0,
            Self::DroppedHook => {
                options.revision += 1;
                options.settings.insert(HOOK_KEY.to_owned(), HOOK_NOT_SET.to_owned());
            }
            Self::OldVersion => options.supported_level = FIRST_LEVEL,
            Self::ClusterId => options.cluster = Some(ClusterId(7)),
        }
        options
    }

    /// Returns the texts of which the node's error must contain one (docs/operations/cluster.md, "Startup errors").
    pub const fn errors(self) -> &'static [&'static str] {
        match self {
            Self::Setting | Self::ManagerToken => &["must be equal on all nodes", "in the cluster state"],
            Self::Secret => &["the cluster secrets differ"],
            Self::OldRevision => &["settings have been revised", "needs the same --settings-revision"],
            Self::DroppedHook => &["the cluster uses the hook"],
            Self::OldVersion => &["uses feature level"],
            Self::ClusterId => &["is configured for cluster"],
        }
    }
}
