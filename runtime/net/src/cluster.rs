//! The other nodes of the cluster: their addresses, the state of the links to them, and node RPC.
//!
//! A *link* is the long-lived connection that carries the shards' traffic between two nodes, including API calls. A
//! node is *linked* while this node's link to it is up.
//!
//! A *node RPC* is a single request to another node's process. It bypasses the shards, and is used for data that only
//! the process has, such as its addresses, connections and metrics.

use crate::inbox::{Control, Inbox};
use crate::peers::{IncomingRpcs, Peers, RPC_TIMEOUT, RpcTransport};
use crate::rpc::{self, Rpc, RpcError};
use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, Semaphore};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use wukong_api::bootstrap::NodeInfo;
use wukong_api::ids::{Incarnation, NodeId, PeerProcess, ShardAddr, SlotId};
use wukong_api::limits::BOOTSTRAP_NODES_MAX;
use wukong_api::route::Route;
use wukong_api::status::ClusterReport;

/// Maximum node RPCs in flight to one node for each [`rpc::RpcClass`], in the order `General`, `Index`, `Slow`.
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
/// Interval at which this node sends its [`NodeInfo`] to a cluster member that has no link to it.
const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(1);

/// Node RPCs about cluster membership.
#[derive(Debug, Serialize, Deserialize)]
pub enum ClusterRpc {
    /// Carries the sender's [`NodeInfo`]. The other node responds with its own [`NodeInfo`].
    NodeInfo(Box<NodeInfo>),
    /// Requests the other node's [`ProcessInfo`].
    ProcessInfo,
}

impl Rpc for ClusterRpc {}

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
}

/// The node RPC client state for one other node.
struct RemoteNode {
    /// Address of the node's peer port, as `host:port`.
    addr: String,
    /// Limits the requests in flight to the node. Indexed by [`rpc::RpcClass`].
    permits: [Semaphore; RPCS_PER_CLASS_MAX.len()],
    /// The node's process info, and the incarnation (start count) of the process that reported it. The entry is valid
    /// until the node restarts with a new incarnation.
    cached_info: Mutex<Option<(Incarnation, ProcessInfo)>>,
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
    remote_nodes: BTreeMap<NodeId, RemoteNode>,
    rpc_transport: Arc<RpcTransport>,
    /// Inbox of the shard that hosts the cluster slot, the Raft group that stores cluster-wide state. Like every shard,
    /// this shard also knows the leaders of all slots.
    inbox: Arc<Inbox>,
}

impl Cluster {
    /// Creates the view of cluster `id`. `info` and `api_addr` describe this node. `inbox` belongs to the shard that
    /// hosts the cluster slot (the Raft group that stores cluster-wide state).
    #[must_use]
    pub fn new(
        id: u128,
        info: NodeInfo,
        api_addr: String,
        peers: Peers,
        rpc_transport: Arc<RpcTransport>,
        inbox: Arc<Inbox>,
    ) -> Self {
        let new_remote =
            |addr| RemoteNode { addr, permits: RPCS_PER_CLASS_MAX.map(Semaphore::new), cached_info: Mutex::default() };
        let remote_nodes = peers.status().into_iter().map(|peer| (peer.node, new_remote(peer.addr))).collect();
        Self { id, info, api_addr, peers, remote_nodes, rpc_transport, inbox }
    }

    /// Returns this node's id.
    pub const fn node(&self) -> NodeId {
        self.info.member.node
    }

    /// Returns the ids of all nodes, including this one, in ascending order.
    pub fn nodes(&self) -> Vec<NodeId> {
        let mut nodes: Vec<NodeId> = self.remote_nodes.keys().copied().collect();
        nodes.insert(self.rank(), self.node());
        nodes
    }

    /// Returns this node's index in [`Self::nodes`].
    pub fn rank(&self) -> usize {
        self.peers.rank().0
    }

    /// Converts `id` to a [`NodeId`]. Returns `None` unless it is the id of another node of the cluster.
    pub fn find_remote_node(&self, id: u64) -> Option<NodeId> {
        u16::try_from(id).ok().map(NodeId).filter(|node| self.remote_nodes.contains_key(node))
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

    /// Returns an error message if this node and its linked nodes do not form a majority of the cluster.
    pub fn no_majority_error(&self) -> Option<String> {
        let unlinked = self.unlinked_nodes();
        (2 * unlinked.len() > self.remote_nodes.len())
            .then(|| format!("no majority: the links to nodes {unlinked:?} are down"))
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
    #[tracing::instrument(name = "node_rpc", level = "debug", skip_all, fields(node = node.0), err(level = "debug"))]
    pub async fn call<T: DeserializeOwned>(&self, node: NodeId, request: &impl Rpc) -> Result<T, RpcError> {
        let remote = self.remote_nodes.get(&node).ok_or_else(|| RpcError::new(format!("unknown node {node}")))?;
        let _permit = timeout(RPC_TIMEOUT, remote.permits[request.class() as usize].acquire())
            .await
            .map_err(|_| RpcError::new(format!("node {node} is busy: too many requests to it are in flight")))?;
        let response = rpc::call(request, &self.rpc_transport, &remote.addr, RPC_TIMEOUT).await;
        response.map_err(|error| RpcError::new(format!("node {node} at {}: {error}", remote.addr)))
    }

    /// Sends `request` to all linked nodes concurrently and returns each node's result.
    pub async fn call_linked_nodes<T: DeserializeOwned + Send + 'static>(
        self: &Arc<Self>,
        request: impl Rpc,
    ) -> BTreeMap<NodeId, Result<T, RpcError>> {
        let (request, mut tasks) = (Arc::new(request), JoinSet::new());
        for PeerProcess { node, .. } in self.links() {
            let (cluster, request) = (self.clone(), request.clone());
            tasks.spawn(async move { (node, cluster.call(node, &*request).await) });
        }
        tasks.join_all().await.into_iter().collect()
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
        let (remote, incarnation) = (self.remote_nodes.get(&node)?, self.link(node)?.incarnation);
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
    /// flag and its own settings differ. The flag is set only while this node and its linked nodes form a majority,
    /// because an isolated node may have missed a change of the settings.
    pub fn current_info(&self) -> NodeInfo {
        NodeInfo { running: self.no_majority_error().is_none(), ..self.info.clone() }
    }

    /// Periodically sends this node's info to `node` while the link to `node` is down.
    ///
    /// The info includes the cluster identity, which `node` may need in order to start. This happens if `node` missed
    /// the identity during bootstrap, or if `node` is a bootstrap node that has lost its disk and no longer knows any
    /// other node.
    async fn announce_while_unlinked(self: Arc<Self>, node: NodeId) {
        loop {
            sleep(ANNOUNCE_INTERVAL).await;
            if self.link(node).is_none() {
                // This node is already running, so it has no use for the response.
                let _ = self.call::<NodeInfo>(node, &ClusterRpc::NodeInfo(Box::new(self.current_info()))).await;
            }
        }
    }

    /// Serves node RPCs until the runtime shuts down. `handler` maps an encoded request to its encoded response.
    ///
    /// Also starts the tasks that announce this node to unlinked nodes.
    pub async fn serve_rpc<F>(self: Arc<Self>, mut requests: IncomingRpcs, handler: impl Fn(Bytes) -> F)
    where
        F: Future<Output = Bytes> + Send + 'static,
    {
        for node in self.remote_nodes.keys() {
            tokio::spawn(self.clone().announce_while_unlinked(*node));
        }
        let mut in_flight = JoinSet::new();
        while let Some((request, reply_to)) = requests.recv().await {
            if in_flight.len() >= INBOUND_RPCS_MAX {
                in_flight.join_next().await;
            }
            let response = handler(request);
            in_flight.spawn(async move { reply_to.send(response.await).is_ok() });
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

#[cfg(test)]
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
