//! The other nodes of the cluster: their addresses, the state of the links to them, and node RPC.
//!
//! A *link* is the long-lived connection that carries the shards' traffic between two nodes, including API calls. A
//! node is *linked* while this node's link to it is up.
//!
//! A *node RPC* is a single request to another node's process. It bypasses the shards, and is used for data that only
//! the process has, such as its addresses, connections and metrics.
//!
//! The set of nodes follows the topology (`members.rs`). `changes.rs` forwards changes of the topology to the
//! controller, and admits joining nodes. `rpc_access.rs` rejects the node RPCs of stores that are not members.

mod changes;
mod formats;
mod members;
mod mismatches;
mod rpc_access;

pub use changes::JoinResponse;
pub use formats::visit_formats;
pub use members::AddrOverrides;

use crate::concurrent;
use crate::inbox::{Control, Inbox};
use crate::peers::{IncomingRpcs, Peers, RPC_TIMEOUT, RpcTransport};
use crate::rpc::{self, Rpc, RpcClass, RpcError};
use bytes::Bytes;
use members::Members;
use rpc_access::MemberRequest;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, Semaphore, watch};
use tokio::time::{Instant, sleep, timeout};
use wukong_api::api::ChangeCluster;
use wukong_api::bootstrap::{ClusterJoinError, JoinRequest, NodeInfo};
use wukong_api::ids::{Incarnation, NodeId, PeerProcess, ShardAddr, SlotId};
use wukong_api::limits::BOOTSTRAP_NODES_MAX;
use wukong_api::route::Route;
use wukong_api::status::ClusterReport;
use wukong_api::store::rows::Replica;
use wukong_api::store::topology::Topology;
use wukong_util::sync::lock;

/// Maximum node RPCs in flight to one node for each [`RpcClass`], in the order `General`, `Index`, `Slow`.
const RPCS_PER_CLASS_MAX: [usize; 3] = [2, 1, 4];
/// Maximum requests in flight to one node, over all classes.
pub const RPCS_PER_NODE_MAX: usize = RPCS_PER_CLASS_MAX[0] + RPCS_PER_CLASS_MAX[1] + RPCS_PER_CLASS_MAX[2];
/// Maximum number of inbound node RPCs that are handled concurrently, over all nodes.
const INBOUND_RPCS_MAX: usize = RPCS_PER_NODE_MAX * BOOTSTRAP_NODES_MAX;
/// Timeout for lookups that a client or a health probe is waiting for.
const QUERY_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum time that a request waits for its slots to get leaders.
const LEADER_WAIT: Duration = Duration::from_secs(3);
/// Interval between checks during [`LEADER_WAIT`].
const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Node RPCs about cluster membership.
#[derive(Debug, Serialize, Deserialize)]
pub enum ClusterRpc {
    /// Carries the sender's [`NodeInfo`]. The other node responds with its own [`NodeInfo`].
    NodeInfo(Box<NodeInfo>),
    /// Requests the other node's [`ProcessInfo`].
    ProcessInfo,
    /// Runs a change on the other node's controller, which does not forward it. The response is a `ChangeResponse`.
    ChangeCluster(ChangeCluster),
    /// Asks the other node to admit the sender's empty store. The response is a [`JoinResponse`].
    Join(Box<JoinRequest>),
}

impl Rpc for ClusterRpc {
    fn class(&self) -> RpcClass {
        // A change waits for a commit.
        if matches!(self, Self::ChangeCluster(_)) { RpcClass::Slow } else { RpcClass::General }
    }
}

/// The addresses of a node that `GET /route` returns to clients.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Addresses {
    /// Address for TCP clients, as `host:port` without a scheme.
    pub tcp_addr: String,
    /// URL for WebSocket clients, including the scheme.
    pub ws_addr: String,
    /// URL for WebSocket clients that use TLS, including the scheme. Empty if the node has none.
    pub wss_addr: String,
    /// Address for TCP clients on the internal network, as `host:port`. Empty if not configured.
    #[serde(skip)]
    pub intranet_tcp_addr: String,
}

/// The addresses and status that a node's process reports about itself.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ProcessInfo {
    /// The public addresses for clients.
    #[serde(flatten)]
    pub addresses: Addresses,
    /// A copy of [`Addresses::intranet_tcp_addr`], which `Addresses` does not serialize.
    pub intranet_tcp_addr: String,
    /// The address at which backends reach the node's HTTP API.
    pub api_addr: String,
    /// The version of the server binary.
    pub version: String,
    /// Time since the process started, formatted for display.
    pub uptime: String,
    /// Number of client connections, over all shards.
    pub connections: u64,
    /// The status of the node's clock.
    pub clock: wukong_api::clock::ClockStatus,
    /// The reason why the node is not ready. Empty if the node is ready.
    pub error: String,
    /// A description of the node's impairments, or `None` if it has none.
    pub impairment: Option<String>,
    /// The settings that show whether the node takes part in a rolling change.
    pub settings: SettingsStatus,
    /// Whether the node belongs to a cluster, and has neither `--join` nor a `--peer` list with another node.
    #[serde(default)]
    pub names_no_peers: bool,
}

/// The settings of a process that show whether a rolling change of settings or secrets is unfinished.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct SettingsStatus {
    /// The settings revision that the process runs.
    pub revision: u64,
    /// The keys of the settings that are set although only a rolling change needs them, such as
    /// `cluster.acceptedSecret`.
    pub transitional_keys: Vec<String>,
    /// The highest feature level that the process supports.
    pub supported_level: u16,
    /// A warning for each setting that keeps the default of an earlier version.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub kept_defaults: Vec<String>,
    /// The reason why the process would not start again at a higher feature level, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub upgrade_obstacle: Option<String>,
}

/// The node RPC client state for one other node.
struct RemoteNode {
    /// The node id and its admitted store.
    replica: Replica,
    /// Address of the node's peer port, as `host:port`.
    addr: String,
    /// Limits the requests in flight to the node. Indexed by [`RpcClass`].
    permits: [Semaphore; RPCS_PER_CLASS_MAX.len()],
    /// The node's process info, and the incarnation (start count) of the process that reported it. The entry is valid
    /// until the node restarts with a new incarnation.
    cached_info: Mutex<Option<(Incarnation, ProcessInfo)>>,
}

/// The inputs of [`Cluster::new`].
pub struct ClusterParts {
    /// The cluster id.
    pub id: u128,
    /// This node's own info.
    pub info: NodeInfo,
    /// The topology that the data directory has stored.
    pub topology: Topology,
    /// The peer addresses that the operator has configured.
    pub addr_overrides: AddrOverrides,
    /// The contents of the data directory's `RESTORE_INFO` file, which a joining node copies.
    pub restore_info: serde_json::Value,
    /// The address at which backends reach this node's HTTP API.
    pub api_addr: String,
    /// The links to the other nodes. [`Cluster`] sets their peers.
    pub peers: Peers,
    /// The transport for node RPCs.
    pub rpc_transport: Arc<RpcTransport>,
    /// The inbox of the shard that hosts the cluster slot, the Raft group that stores cluster-wide state.
    pub inbox: Arc<Inbox>,
}

/// This node's view of the cluster, and its node RPC client.
pub struct Cluster {
    /// The cluster id.
    pub id: u128,
    /// This node's own info. Other nodes receive it through [`Self::current_info`].
    pub info: NodeInfo,
    /// The address at which backends reach this node's HTTP API.
    pub api_addr: String,
    /// The links to the other nodes.
    pub peers: Peers,
    topology: watch::Sender<Arc<Topology>>,
    members: std::sync::Mutex<Members>,
    mismatches: std::sync::Mutex<mismatches::Mismatches>,
    addr_overrides: AddrOverrides,
    restore_info: serde_json::Value,
    /// The result of [`Self::wait_for_conflict`], or `None` if there is none yet.
    conflict: watch::Sender<Option<ClusterJoinError>>,
    rpc_transport: Arc<RpcTransport>,
    /// Inbox of the shard that hosts the cluster slot, the Raft group that stores cluster-wide state. Like every shard,
    /// this shard also knows the leaders of all slots.
    inbox: Arc<Inbox>,
}

impl Cluster {
    /// Creates the view, and makes the other nodes of the topology the peers of `parts.peers`.
    #[must_use]
    pub fn new(parts: ClusterParts) -> Self {
        let ClusterParts { id, info, topology, addr_overrides, restore_info, api_addr, peers, rpc_transport, inbox } =
            parts;
        let topology = Arc::new(topology);
        let cluster = Self {
            id,
            info: NodeInfo { topology: None, ..info },
            api_addr,
            peers,
            topology: watch::Sender::new(topology.clone()),
            members: std::sync::Mutex::default(),
            mismatches: std::sync::Mutex::default(),
            addr_overrides,
            restore_info,
            conflict: watch::Sender::new(None),
            rpc_transport,
            inbox,
        };
        cluster.set_topology(topology);
        cluster
    }

    /// Returns this node's id.
    pub const fn node(&self) -> NodeId {
        self.info.member.node
    }

    /// Returns the latest topology that this node has stored. The shards may already have a newer one.
    pub fn topology(&self) -> Arc<Topology> {
        self.topology.borrow().clone()
    }

    /// Returns a receiver for the changes of [`Self::topology`]. It may skip versions.
    pub fn watch_topology(&self) -> watch::Receiver<Arc<Topology>> {
        self.topology.subscribe()
    }

    /// Returns the ids of this node and of all admitted nodes, in ascending order.
    pub fn nodes(&self) -> Vec<NodeId> {
        let mut nodes: Vec<NodeId> = lock(&self.members).remote_nodes.keys().copied().chain([self.node()]).collect();
        nodes.sort_unstable();
        nodes
    }

    /// Returns the ordinal of this node in the topology. It never changes while the process runs.
    pub fn ordinal(&self) -> u8 {
        self.peers.ordinal()
    }

    /// Converts `id` to a [`NodeId`]. Returns `None` unless it is the id of another node of the cluster.
    pub fn find_remote_node(&self, id: u64) -> Option<NodeId> {
        u16::try_from(id).ok().map(NodeId).filter(|node| self.remote_node(*node).is_some())
    }

    fn remote_node(&self, node: NodeId) -> Option<Arc<RemoteNode>> {
        lock(&self.members).remote_nodes.get(&node).cloned()
    }

    /// Returns the remote process of every link that is up.
    pub fn links(&self) -> Vec<PeerProcess> {
        self.peers.status().iter().filter_map(|peer| peer.up).collect()
    }

    /// Returns the process that runs at `node`, or `None` if the link to `node` is down.
    pub fn link(&self, node: NodeId) -> Option<PeerProcess> {
        self.links().into_iter().find(|link| link.node == node)
    }

    /// Returns the ids of the other nodes whose link is down.
    #[must_use]
    pub fn unlinked_nodes(&self) -> Vec<u16> {
        self.peers.status().iter().filter(|peer| peer.up.is_none()).map(|peer| peer.node.0).collect()
    }

    /// Returns a function that accepts the stores of this node and of the nodes that are linked now.
    fn reaches(&self) -> impl Fn(Replica) -> bool + use<> {
        let unlinked = self.unlinked_nodes();
        move |store| !unlinked.contains(&store.node.0)
    }

    fn describe_missing_majority(&self) -> String {
        format!("no majority: the links to nodes {:?} are down", self.unlinked_nodes())
    }

    /// Returns an error message if this node is [isolated](Topology::is_isolated).
    pub fn isolation_error(&self) -> Option<String> {
        self.topology().is_isolated(self.reaches()).then(|| self.describe_missing_majority())
    }

    /// Returns whether this node and its linked nodes include a quorum of every ordinary slot.
    pub fn reaches_all_slots(&self) -> bool {
        self.topology().reaches_all_slots(self.reaches())
    }

    /// Returns whether this node and its linked nodes are a [majority](Topology::reaches_majority).
    fn reaches_majority(&self) -> bool {
        self.topology().reaches_majority(self.reaches())
    }

    /// Returns the route to each slot's leader, indexed by slot, or `None` if the shard does not respond in time.
    pub async fn routes(&self) -> Option<Vec<Route>> {
        timeout(QUERY_TIMEOUT, self.inbox.query(Control::Routes)).await.ok()?.ok()
    }

    /// Returns the node id of each slot's leader, indexed by slot, with 0 for a slot without a leader. Returns `None`
    /// if the shard does not respond in time.
    ///
    /// A slot has no leader for a moment during every leadership transfer. The call therefore waits up to
    /// `LEADER_WAIT` until each slot in `required` has one.
    pub async fn slot_leaders(&self, required: &[SlotId]) -> Option<Vec<u64>> {
        wait_for_leaders(required, LEADER_WAIT, || self.routes()).await
    }

    /// Returns the other nodes that have withdrawn, or `None` if the shard does not respond in time.
    pub async fn withdrawn_peers(&self) -> Option<Vec<NodeId>> {
        timeout(QUERY_TIMEOUT, self.inbox.query(Control::WithdrawnPeers)).await.ok()?.ok()
    }

    /// Returns the state of the cluster slot, or `None` if the shard does not host that slot or does not respond in
    /// time.
    pub async fn cluster_report(&self) -> Option<ClusterReport> {
        timeout(QUERY_TIMEOUT, self.inbox.query(Control::ClusterReport)).await.ok()?.ok()?
    }

    /// Returns the number of slots without a reachable leader, or `None` if the shard does not respond in time.
    pub async fn count_leaderless_slots(&self) -> Option<usize> {
        Some(self.routes().await?.iter().filter(|route| route.leader == ShardAddr::NONE).count())
    }

    /// Sends a request to one node and waits for its response.
    ///
    /// # Errors
    /// Fails in these cases:
    ///
    /// - `node` is not another node of the cluster.
    /// - The request waited too long, because too many other requests to the node are in flight.
    /// - The node does not respond in time, or rejects the request.
    /// - The topologies of the two nodes disagree about one of their stores. The nodes then have no link either.
    #[tracing::instrument(name = "node_rpc", level = "debug", skip_all, fields(node = node.0), err(level = "debug"))]
    pub async fn call<T: DeserializeOwned>(&self, node: NodeId, request: &impl Rpc) -> Result<T, RpcError> {
        let remote = self.remote_node(node).ok_or_else(|| RpcError::new(format!("unknown node {node}")))?;
        let _permit = timeout(RPC_TIMEOUT, remote.permits[request.class() as usize].acquire())
            .await
            .map_err(|_| RpcError::new(format!("node {node} is busy: too many requests to it are in flight")))?;
        let sender = self.info.member.replica();
        let receiver = remote.replica;
        let request = MemberRequest { cluster: self.id, sender, receiver, request };
        let response = rpc::call(&request, &self.rpc_transport, &remote.addr, Some(node), RPC_TIMEOUT).await;
        response.map_err(|error| RpcError::new(format!("node {node} at {}: {error}", remote.addr)))
    }

    /// Sends `request` to all linked nodes concurrently and returns each node's result.
    pub async fn call_linked_nodes<T: DeserializeOwned + Send + 'static>(
        self: &Arc<Self>,
        request: impl Rpc,
    ) -> BTreeMap<NodeId, Result<T, RpcError>> {
        let request = &request;
        let calls = concurrent::map(self.links(), concurrent::ALL, |link: PeerProcess| async move {
            (link.node, self.call::<T>(link.node, request).await)
        });
        calls.await.into_iter().collect()
    }

    /// Returns the client addresses of another node, or `None` if the node is not linked or does not respond.
    pub async fn addresses(&self, node: NodeId) -> Option<Addresses> {
        let ProcessInfo { addresses, intranet_tcp_addr, .. } = self.cached_process_info(node).await?;
        Some(Addresses { intranet_tcp_addr, ..addresses })
    }

    /// Returns the HTTP API address of `node`, which may be this node. Returns `None` if the node is not linked or does
    /// not respond.
    pub async fn api_addr(&self, node: NodeId) -> Option<String> {
        Some(if node == self.node() { self.api_addr.clone() } else { self.cached_process_info(node).await?.api_addr })
    }

    /// Returns the process info of a linked node. The info is fetched once per incarnation and then cached.
    async fn cached_process_info(&self, node: NodeId) -> Option<ProcessInfo> {
        let remote = self.remote_node(node)?;
        let incarnation = self.link(node)?.incarnation;
        let lookup = async {
            let mut cached = remote.cached_info.lock().await;
            if cached.as_ref().is_none_or(|(cached_incarnation, _)| *cached_incarnation != incarnation) {
                *cached = Some((incarnation, self.call(node, &ClusterRpc::ProcessInfo).await.ok()?));
            }
            cached.as_ref().map(|(_, info)| info.clone())
        };
        timeout(QUERY_TIMEOUT, lookup).await.ok()?
    }

    /// Returns the [`NodeInfo`] to send to other nodes.
    ///
    /// The `running` flag makes this node's settings binding: a starting node exits if it receives an info with this
    /// flag and its own settings conflict. The flag is set only while this node and its linked nodes form a majority,
    /// because any other node may have missed a change of the settings.
    pub async fn current_info(&self) -> NodeInfo {
        let stored = self.cluster_report().await.and_then(|report| report.stored);
        let (stored_revision, stored_level) = stored.map_or((0, 0), |state| (state.revision, state.level));
        let feature_level = self.info.feature_level.max(stored_level);
        let running = self.reaches_majority();
        let topology = Some(Topology::clone(&self.topology()));
        let links = self.peers.usable_links();
        let linked_stores = links.iter().map(|link| Replica { node: link.node, store: link.store }).collect();
        NodeInfo { running, linked_stores, feature_level, stored_revision, topology, ..self.info.clone() }
    }

    /// Returns the settings revision in this node's replica of the cluster slot, or `None` if it is unknown.
    pub async fn stored_revision(&self) -> Option<u64> {
        Some(self.cluster_report().await?.stored?.revision)
    }

    /// Serves node RPCs until the runtime shuts down. `handler` maps an encoded request to its encoded response. It
    /// gets only `NodeInfo` and `Join` from a sender that is not an admitted store of this cluster.
    ///
    /// Also starts the task that announces this node to unlinked nodes.
    pub async fn serve_rpc<F>(self: Arc<Self>, mut requests: IncomingRpcs, handler: impl Fn(Bytes) -> F)
    where
        F: Future<Output = Bytes> + Send + 'static,
    {
        tokio::spawn(self.clone().announce_to_unlinked_nodes());
        let permits = Arc::new(Semaphore::new(INBOUND_RPCS_MAX));
        while let Some((request, reply_to)) = requests.recv().await {
            let permit = permits.clone().acquire_owned().await;
            let response = match rpc_access::authorize(&request, self.id, self.info.member.replica(), &self.topology())
            {
                Ok(request) => handler(request),
                Err(error) => {
                    // The sender may have stopped waiting.
                    let _ = reply_to.send(rpc::encode_response::<()>(Err(error)));
                    continue;
                }
            };
            tokio::spawn(async move {
                let _ = reply_to.send(response.await);
                drop(permit);
            });
        }
    }

    /// Returns the encoded response to `request`. `process_info` is awaited only for [`ClusterRpc::ProcessInfo`], and
    /// `plugin_records` is called only once a joining store is admitted.
    pub async fn handle_rpc(
        &self,
        request: ClusterRpc,
        process_info: impl Future<Output = ProcessInfo>,
        plugin_records: impl FnOnce() -> serde_json::Value + Send,
    ) -> Bytes {
        match request {
            ClusterRpc::NodeInfo(info) => {
                self.on_node_info(*info);
                rpc::encode_response(Ok(self.current_info().await))
            }
            ClusterRpc::ProcessInfo => rpc::encode_response(Ok(process_info.await)),
            ClusterRpc::ChangeCluster(request) => rpc::encode_response(self.change_locally(request).await),
            ClusterRpc::Join(request) => rpc::encode_response(Ok(self.admit(*request, plugin_records).await)),
        }
    }
}

/// Calls `read_routes` until each slot in `required` has a leader or `wait` has passed. Returns the last leaders in the
/// form of [`Cluster::slot_leaders`], or `None` if a call returns `None`.
async fn wait_for_leaders<F: Future<Output = Option<Vec<Route>>>>(
    required: &[SlotId],
    wait: Duration,
    mut read_routes: impl FnMut() -> F,
) -> Option<Vec<u64>> {
    let deadline = Instant::now() + wait;
    loop {
        let leaders: Vec<u64> = read_routes().await?.iter().map(|route| route.leader.node().0.into()).collect();
        if required.iter().all(|slot| leaders.get(usize::from(slot.0)) != Some(&0)) || Instant::now() >= deadline {
            return Some(leaders);
        }
        sleep(LEADER_POLL_INTERVAL).await;
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;
    use wukong_api::ids::{Epoch, ShardId};

    /// Waits for slots 0 and 1 while slot 1 moves from node 1 to node 2. Slot 2 never has a leader. The routes can be
    /// read `reads` times.
    async fn leaders_during_transfer(wait: Duration, reads: usize) -> Option<Vec<u64>> {
        let route = |node| Route { epoch: Epoch(1), leader: ShardAddr::new(NodeId(node), Incarnation(1), ShardId(0)) };
        let mut tables = [[1, 0, 0], [1, 0, 0], [1, 2, 0]].into_iter().take(reads);
        let read_routes = || std::future::ready(tables.next().map(|leaders| leaders.map(route).to_vec()));
        wait_for_leaders(&[SlotId(0), SlotId(1)], wait, read_routes).await
    }

    #[tokio::test]
    async fn lookup_waits_only_for_leaders_of_required_slots() {
        assert_eq!(leaders_during_transfer(Duration::from_secs(3_600), 3).await, Some(vec![1, 2, 0]));
    }

    #[tokio::test]
    async fn lookup_ends_at_its_deadline_or_if_shard_does_not_respond() {
        assert_eq!(leaders_during_transfer(Duration::ZERO, 3).await, Some(vec![1, 0, 0]));
        assert_eq!(leaders_during_transfer(Duration::from_secs(3_600), 2).await, None);
    }
}
