//! Creates the links of a member, makes them follow the topology, and detects when the node must leave its cluster.

use crate::PeerOptions;
use crate::bootstrap::BootstrapResult;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use wukong_api::bootstrap::{ClusterJoinError, NodeInfo};
use wukong_api::state_machine::LifecycleState;
use wukong_api::store::topology::Topology;
use wukong_dir::DataDir;
use wukong_net::cluster::{Cluster, ClusterParts};
use wukong_net::inbox::Inbox;
use wukong_net::peers::{Admission, IncomingRpcs, LocalProcess, PeerLimits, Peers, PeersConfig};

/// Delay before a failed write of the topology is retried.
const STORE_RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// Minimum interval between writes of topologies that have the same nodes. Moves produce many versions per second, and
/// each write takes four fsyncs, which delay those of messages.
const PLACEMENT_WRITE_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum time that a retired node waits for the write of the topology that has retired it.
const RETIREMENT_WRITE_TIMEOUT: Duration = Duration::from_secs(3);

/// The links to the other nodes.
pub struct Links {
    /// The handle through which the shards use the links.
    pub peers: Peers,
    /// The view of the cluster, and the node RPC client.
    pub cluster: Arc<Cluster>,
    /// Closes all links when it is set to `true`.
    pub shutdown: watch::Sender<bool>,
    adopted_topologies: watch::Receiver<Option<Arc<Topology>>>,
    /// The index of the shard that hosts the cluster slot.
    cluster_shard: usize,
}

/// The inputs of [`Links::new`] that do not come from the bootstrap.
pub struct LinkParts<'a> {
    /// The identity of this process.
    pub local: LocalProcess,
    /// The cluster options.
    pub options: &'a PeerOptions,
    /// The limits of the queues and of unauthenticated connections.
    pub limits: PeerLimits,
    /// The address at which backends reach the HTTP API.
    pub api_addr: String,
    /// The restore history, which a joining node copies.
    pub restore_info: serde_json::Value,
    /// The restore epoch of the data. 0 if it was never restored.
    pub restore_epoch: u64,
    /// The inboxes of all shards, indexed by shard id.
    pub inboxes: &'a [Arc<Inbox>],
    /// The latest topology that the shards have adopted. It may not be stored yet.
    pub adopted_topologies: watch::Receiver<Option<Arc<Topology>>>,
    /// The RNG seed for handshake nonces and dial jitter.
    pub seed: [u8; 32],
}

impl Links {
    /// Creates the links to the other members. The caller must run them with [`wukong_net::peers::run`], pass the
    /// returned requests to [`Cluster::serve_rpc`], and run [`follow_topology`].
    #[must_use]
    pub fn new(parts: LinkParts<'_>, membership: BootstrapResult) -> (Self, IncomingRpcs) {
        let LinkParts {
            local,
            options,
            limits,
            api_addr,
            restore_info,
            restore_epoch,
            inboxes,
            adopted_topologies,
            seed,
        } = parts;
        let BootstrapResult { state, topology, info, rpc_transport, incoming_rpcs, .. } = membership;
        let config = PeersConfig {
            local,
            secrets: options.secrets.clone(),
            ordinal: topology.node(local.node).map_or(0, |record| record.ordinal),
            peers: BTreeMap::new(),
            seed,
            limits,
            admission: Admission {
                settings: info.settings.clone(),
                settings_revision: info.settings_revision,
                rpc_transport: Some(rpc_transport.clone()),
                tls: rpc_transport.tls(),
            },
        };
        let peers = Peers::new(config, inboxes.to_vec());
        let cluster_shard = usize::from(local.shard_map.shard_of(topology.cluster_slot()).0);
        let inbox = inboxes[cluster_shard].clone();
        let cluster = Arc::new(Cluster::new(ClusterParts {
            id: state.identity.cluster,
            info: NodeInfo { restore_epoch, ..info },
            topology,
            addr_overrides: options.nodes.clone(),
            restore_info,
            api_addr,
            peers: peers.clone(),
            rpc_transport,
            inbox,
        }));
        (Self { peers, cluster, shutdown: watch::Sender::new(false), adopted_topologies, cluster_shard }, incoming_rpcs)
    }

    /// Waits until the node must leave its cluster, and returns the reason: its configuration conflicts with the stored
    /// cluster state, its store is retired, its cluster is a mistaken second one, or it must yield to a clone. `states`
    /// has the lifecycle state of each shard.
    pub async fn wait_for_error(&self, states: &[watch::Receiver<LifecycleState>], dir: &DataDir) -> ClusterJoinError {
        tokio::select! {
            biased;
            error = self.cluster.wait_for_conflict() => {
                if matches!(error, ClusterJoinError::CloneLinked(_)) {
                    // The shards would begin to use the links during the shutdown.
                    self.shutdown.send_replace(true);
                } else if let Err(error) = dir.mark_second_cluster(&error.to_string()) {
                    // Without the mark, a service manager restarts the node, and it accepts messages again.
                    tracing::error!(%error, "failed to mark the data directory; do not start this node again");
                }
                error
            }
            error = self.wait_until_retired() => error,
            error = self.wait_for_state_mismatch(states) => error,
        }
    }

    /// Waits until the node's configuration conflicts with the stored cluster state, and returns the conflict.
    async fn wait_for_state_mismatch(&self, states: &[watch::Receiver<LifecycleState>]) -> ClusterJoinError {
        let mut state = states[self.cluster_shard].clone();
        while state.wait_for(|s| s.cluster_mismatch).await.is_ok() {
            if let Some(error) = self.cluster.cluster_report().await.and_then(|report| report.join_error) {
                return error;
            }
        }
        std::future::pending().await
    }

    /// Waits until the shards have adopted a topology that retires this node's store, and returns the reason.
    ///
    /// The disk of a retired store is often full or broken, so this returns even if the topology cannot be stored. The
    /// next process then learns of the retirement from the other nodes.
    async fn wait_until_retired(&self) -> ClusterJoinError {
        let mut adopted = self.adopted_topologies.clone();
        let store = self.cluster.info.member.replica();
        let error = loop {
            let topology = adopted.borrow_and_update().clone();
            if let Some(error) = topology.and_then(|topology| ClusterJoinError::for_retired(&topology, store)) {
                break error;
            }
            if adopted.changed().await.is_err() {
                // The shards have exited.
                return std::future::pending().await;
            }
        };
        let mut stored = self.cluster.watch_topology();
        let write = stored.wait_for(|topology| !topology.admits(store));
        if tokio::time::timeout(RETIREMENT_WRITE_TIMEOUT, write).await.is_err() {
            tracing::warn!("failed to record the retirement in the data directory; check the disk");
        }
        error
    }
}

/// Stores the latest topology that the shards have `adopted` in the data directory, and only then passes it to
/// `cluster`. Returns when the shards have exited.
#[cfg_attr(madsim, expect(deprecated, reason = "madsim runs the blocking write as an ordinary task"))]
pub async fn follow_topology(
    mut adopted: watch::Receiver<Option<Arc<Topology>>>,
    dir: Arc<impl AsRef<DataDir> + Send + Sync + 'static>,
    cluster: Arc<Cluster>,
) {
    while adopted.changed().await.is_ok() {
        let Some(topology) = adopted.borrow_and_update().clone() else { continue };
        let dir = dir.clone();
        let stored = topology.clone();
        match tokio::task::spawn_blocking(move || (*dir).as_ref().store_topology(&stored)).await {
            Ok(Ok(())) => {
                log_member_changes(&cluster.topology(), &topology);
                cluster.set_topology(topology.clone());
                let mut next = adopted.clone();
                let nodes_changed = next.wait_for(|next| next.as_ref().is_some_and(|t| t.nodes != topology.nodes));
                let _ = tokio::time::timeout(PLACEMENT_WRITE_INTERVAL, nodes_changed).await;
            }
            Ok(Err(error)) => {
                tracing::error!(%error, "failed to store the topology; links to new nodes wait for a retry");
                tokio::time::sleep(STORE_RETRY_INTERVAL).await;
                adopted.mark_changed();
            }
            // The runtime is shutting down.
            Err(_) => return,
        }
    }
}

/// Logs the nodes whose store, state or address differs between two topologies.
fn log_member_changes(previous: &Topology, current: &Topology) {
    let version = current.version;
    for record in current.nodes.iter().filter(|record| previous.node(record.replica.node) != Some(*record)) {
        let node = record.replica.node.0;
        let store = format!("{:032x}", record.replica.store.0);
        tracing::info!(node, %store, state = ?record.state, addr = %record.addr, version, "cluster member changed");
    }
    for record in previous.nodes.iter().filter(|record| current.node(record.replica.node).is_none()) {
        tracing::info!(node = record.replica.node.0, version, "cluster member removed");
    }
}
