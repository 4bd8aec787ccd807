//! Starts the links of a cluster node, and makes them follow the topology.

use super::bootstrap::BootstrapResult;
use super::{PeerOptions, StartError, advertise, for_cluster_slot};
use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;
use tokio::sync::watch;
use wukong_api::bootstrap::{ClusterJoinError, NodeInfo};
use wukong_api::store::topology::Topology;
use wukong_backup::RestoreInfo;
use wukong_net::cluster::{Cluster, ClusterParts};
use wukong_net::inbox::Inbox;
use wukong_net::peers::{Admission, IncomingRpcs, LocalProcess, PeerLimits, Peers, PeersConfig, thread};
use wukong_storage::Storage;

/// Delay before a failed write of the topology is retried.
const STORE_RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// Minimum interval between writes of topologies that have the same nodes. Moves produce many versions per second, and
/// each write takes four fsyncs, which delay those of messages.
const PLACEMENT_WRITE_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum time that a retired node waits for the write of the topology that has retired it.
const RETIREMENT_WRITE_TIMEOUT: Duration = Duration::from_secs(3);

/// The links to the other nodes, and the first of the threads that run them.
pub(super) struct Links {
    pub peers: Peers,
    pub cluster: Arc<Cluster>,
    pub shutdown: watch::Sender<bool>,
    pub thread: JoinHandle<io::Result<()>>,
    adopted_topologies: watch::Receiver<Option<Arc<Topology>>>,
}

/// The inputs of [`Links::start`] that do not come from the bootstrap.
pub(super) struct LinkParts<'a> {
    pub local: LocalProcess,
    pub options: &'a PeerOptions,
    /// The peer port.
    pub listener: TcpListener,
    pub limits: PeerLimits,
    /// The number of threads that serve the links.
    pub threads: u8,
    /// The address to which the HTTP API is bound.
    pub http: SocketAddr,
    pub restore_info: &'a RestoreInfo,
    /// The inboxes of all shards, indexed by shard id.
    pub inboxes: &'a [Arc<Inbox>],
    /// The latest topology that the shards have adopted. It may not be stored yet.
    pub adopted_topologies: watch::Receiver<Option<Arc<Topology>>>,
    /// The RNG seed for handshake nonces and dial jitter.
    pub seed: [u8; 32],
}

impl Links {
    /// Starts the threads that maintain the links to the other members of the cluster.
    pub fn start(parts: LinkParts<'_>, membership: BootstrapResult) -> Result<(Self, IncomingRpcs), StartError> {
        let LinkParts {
            local,
            options,
            listener,
            limits,
            threads,
            http,
            restore_info,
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
        let cluster = Arc::new(Cluster::new(ClusterParts {
            id: state.identity.cluster,
            info: NodeInfo { restore_epoch: restore_info.history().epoch, ..info },
            topology,
            addr_overrides: options.nodes.clone(),
            restore_info: serde_json::json!(restore_info),
            api_addr: advertise::reachable_addr(http).to_string(),
            peers: peers.clone(),
            rpc_transport,
            inbox: for_cluster_slot(inboxes).clone(),
        }));
        let (shutdown, shutdown_receiver) = watch::channel(false);
        let thread = thread::spawn(peers.clone(), listener, threads, shutdown_receiver).map_err(StartError::Threads)?;
        Ok((Self { peers, cluster, shutdown, thread, adopted_topologies }, incoming_rpcs))
    }

    /// Waits until the shards have adopted a topology that retires this node's store, and returns the reason.
    ///
    /// The disk of a retired store is often full or broken, so this returns even if the topology cannot be stored. The
    /// next process then learns of the retirement from the other nodes.
    pub async fn wait_until_retired(&self) -> ClusterJoinError {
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
pub(super) async fn follow_topology(
    mut adopted: watch::Receiver<Option<Arc<Topology>>>,
    storage: Arc<Storage>,
    cluster: Arc<Cluster>,
) {
    while adopted.changed().await.is_ok() {
        let Some(topology) = adopted.borrow_and_update().clone() else { continue };
        let storage = storage.clone();
        let stored = topology.clone();
        match tokio::task::spawn_blocking(move || storage.dir().store_topology(&stored)).await {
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
