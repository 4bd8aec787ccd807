//! The other nodes of the cluster: their link state and addresses, and node RPC to them.
//!
//! API calls reach other nodes through the shards. Node RPC is for data that only a process has, such as its addresses,
//! connections and metrics.

use crate::inbox::{Control, Inbox};
use crate::peers::{IncomingRpcs, Peers, RPC_TIMEOUT, RpcTransport};
use crate::rpc::{self, Rpc, RpcError};
use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, Semaphore, oneshot};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use wukong_api::bootstrap::NodeInfo;
use wukong_api::ids::{Incarnation, NodeId, PeerProcess, ShardAddr};
use wukong_api::limits::BOOTSTRAP_NODES_MAX;
use wukong_api::route::Route;
use wukong_api::status::ClusterReport;

/// Maximum requests in flight to one node, indexed by [`rpc::RpcClass`].
const RPCS_PER_CLASS_MAX: [usize; 3] = [2, 1, 4];
/// Maximum requests in flight to one node, over all classes.
pub const RPCS_PER_NODE_MAX: usize = RPCS_PER_CLASS_MAX[0] + RPCS_PER_CLASS_MAX[1] + RPCS_PER_CLASS_MAX[2];
/// Enquiries that are being answered, of all nodes.
const INBOUND_RPCS_MAX: usize = RPCS_PER_NODE_MAX * BOOTSTRAP_NODES_MAX;
/// What a client or a probe waits for may take this long.
const QUERY_TIMEOUT: Duration = Duration::from_secs(1);
/// Between two cards for a member without a link.
const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(1);

/// Node RPCs about cluster membership.
#[derive(Debug, Serialize, Deserialize)]
pub enum ClusterRpc {
    /// Carries the sender's [`Card`]. Response: the receiver's.
    NodeInfo(Box<NodeInfo>),
    /// Response: [`About`].
    ProcessInfo,
}

impl Rpc for ClusterRpc {}

/// What `/route` tells clients: host and port without a scheme for TCP, with one for WebSocket.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Addresses {
    pub tcp_addr: String,
    pub ws_addr: String,
    pub wss_addr: String,
    #[serde(skip)]
    pub intranet_tcp_addr: String,
}

/// What a process tells of itself.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ProcessInfo {
    #[serde(flatten)]
    pub addresses: Addresses,
    pub intranet_tcp_addr: String,
    pub api_addr: String,
    pub version: String,
    pub uptime: String,
    pub connections: u64,
    /// Why it is not ready; empty if it is.
    pub error: String,
}

struct RemoteNode {
    addr: String,
    permits: [Semaphore; RPCS_PER_CLASS_MAX.len()],
    /// They hold as long as that process lives.
    cached_info: Mutex<Option<(Incarnation, ProcessInfo)>>,
}

/// This node's view of the cluster, and its node RPC client.
pub struct Cluster {
    pub id: u128,
    pub info: NodeInfo,
    pub api_addr: String,
    pub peers: Peers,
    remote_nodes: BTreeMap<NodeId, RemoteNode>,
    rpc_transport: Arc<RpcTransport>,
    /// Of the shard of the cluster's slot. Like any other, it knows all leaders.
    inbox: Arc<Inbox>,
}

impl Cluster {
    /// `card` and `api_addr` are this node's.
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

    pub const fn node(&self) -> NodeId {
        self.info.member.node
    }

    /// All, in the order of their ids.
    pub fn nodes(&self) -> Vec<NodeId> {
        let mut nodes: Vec<NodeId> = self.remote_nodes.keys().copied().collect();
        nodes.insert(self.rank(), self.node());
        nodes
    }

    /// Where this one stands among them.
    pub fn rank(&self) -> usize {
        self.peers.rank().0
    }

    /// The other node with this number, if there is one.
    pub fn find_remote_node(&self, id: u64) -> Option<NodeId> {
        u16::try_from(id).ok().map(NodeId).filter(|node| self.remote_nodes.contains_key(node))
    }

    pub fn links(&self) -> Vec<PeerProcess> {
        self.peers.status().iter().filter_map(|peer| peer.up).collect()
    }

    pub fn link(&self, node: NodeId) -> Option<PeerProcess> {
        self.links().into_iter().find(|link| link.node == node)
    }

    /// The nodes to which there is no link.
    #[must_use]
    pub fn unlinked_nodes(&self) -> Vec<u16> {
        self.peers.status().iter().filter(|peer| peer.up.is_none()).map(|peer| peer.node.0).collect()
    }

    /// Says so if this node is linked with too few.
    pub fn no_majority_error(&self) -> Option<String> {
        let unlinked = self.unlinked_nodes();
        (2 * unlinked.len() > self.remote_nodes.len())
            .then(|| format!("no majority: there is no link to the nodes {unlinked:?}"))
    }

    /// By slot. `None`: the shard does not answer.
    pub async fn routes(&self) -> Option<Vec<Route>> {
        let (reply_to, routes) = oneshot::channel();
        self.inbox.push_control(Control::Routes(reply_to));
        timeout(QUERY_TIMEOUT, routes).await.ok()?.ok()
    }

    /// The cluster's slot. `None`: the shard does not answer.
    pub async fn cluster_report(&self) -> Option<ClusterReport> {
        let (reply_to, report) = oneshot::channel();
        self.inbox.push_control(Control::ClusterReport(reply_to));
        timeout(QUERY_TIMEOUT, report).await.ok()?.ok()?
    }

    /// How many slots have no leader that this node reaches. `None`: the shard does not answer.
    pub async fn count_leaderless_slots(&self) -> Option<usize> {
        Some(self.routes().await?.iter().filter(|route| route.leader == ShardAddr::NONE).count())
    }

    /// Sends a request to one node and waits for its response.
    pub async fn call<T: DeserializeOwned>(&self, node: NodeId, request: &impl Rpc) -> Result<T, RpcError> {
        let remote = self.remote_nodes.get(&node).ok_or_else(|| RpcError::new(format!("no such node as {node}")))?;
        let _permit = timeout(RPC_TIMEOUT, remote.permits[request.class() as usize].acquire())
            .await
            .map_err(|_| RpcError::new(format!("node {node} is busy")))?;
        let response = rpc::call(request, &self.rpc_transport, &remote.addr, RPC_TIMEOUT).await;
        response.map_err(|error| RpcError::new(format!("node {node} at {}: {error}", remote.addr)))
    }

    /// Asks all linked nodes at once.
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

    /// Where clients reach another node, if it is linked.
    pub async fn addresses(&self, node: NodeId) -> Option<Addresses> {
        let ProcessInfo { addresses, intranet_tcp_addr, .. } = self.cached_process_info(node).await?;
        Some(Addresses { intranet_tcp_addr, ..addresses })
    }

    /// Where back ends reach this node, or one that is linked.
    pub async fn api_addr(&self, node: NodeId) -> Option<String> {
        Some(if node == self.node() { self.api_addr.clone() } else { self.cached_process_info(node).await?.api_addr })
    }

    /// Each process is asked once.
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

    /// Only a node that is linked with a majority makes others give way: one that was away may have missed a revision of the settings.
    pub fn current_info(&self) -> NodeInfo {
        NodeInfo { running: self.no_majority_error().is_none(), ..self.info.clone() }
    }

    /// Shows the charter to a member without a link: it may have missed it, or be a founder that has lost its disk and knows nobody.
    async fn announce_while_unlinked(self: Arc<Self>, node: NodeId) {
        loop {
            sleep(ANNOUNCE_INTERVAL).await;
            if self.link(node).is_none() {
                // Its answer changes nothing for a node that runs.
                let _ = self.call::<NodeInfo>(node, &ClusterRpc::NodeInfo(Box::new(self.current_info()))).await;
            }
        }
    }

    /// Serves node RPCs until its runtime shuts down. `handle` maps an encoded request to its encoded response.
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
