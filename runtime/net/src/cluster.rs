//! The other nodes of the cluster: their link state and addresses, and node RPC to them.
//!
//! API calls reach other nodes through the shards. Node RPC is for data that only a process has, such as its addresses,
//! connections and metrics.

use crate::inbox::{Control, Inbox};
use crate::peers::{ENQUIRY, Enquiries, Peers, Questions};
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
use wukong_api::founding::Card;
use wukong_api::ids::{Incarnation, NodeId, PeerProcess, ShardAddr};
use wukong_api::limits::FOUNDING_NODES_MAX;
use wukong_api::route::Route;
use wukong_api::status::ClusterReport;

/// Maximum requests in flight to one node, indexed by [`rpc::RpcClass`].
const ASKED_MAX: [usize; 3] = [2, 1, 4];
/// Maximum requests in flight to one node, over all classes.
pub const ENQUIRIES_MAX: usize = ASKED_MAX[0] + ASKED_MAX[1] + ASKED_MAX[2];
/// Enquiries that are being answered, of all nodes.
const ANSWERED_MAX: usize = ENQUIRIES_MAX * FOUNDING_NODES_MAX;
/// What a client or a probe waits for may take this long.
const BRIEF: Duration = Duration::from_secs(1);
/// Between two cards for a member without a link.
const REMIND: Duration = Duration::from_secs(1);

/// Node RPCs about cluster membership.
#[derive(Debug, Serialize, Deserialize)]
pub enum ClusterRpc {
    /// Carries the sender's [`Card`]. Response: the receiver's.
    Card(Box<Card>),
    /// Response: [`About`].
    About,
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
pub struct About {
    #[serde(flatten)]
    pub addresses: Addresses,
    pub intranet_tcp_addr: String,
    pub api_addr: String,
    pub version: String,
    pub uptime: String,
    pub connections: u64,
    /// Why it is not ready; empty if it is.
    pub trouble: String,
}

struct Other {
    addr: String,
    places: [Semaphore; ASKED_MAX.len()],
    /// They hold as long as that process lives.
    addresses: Mutex<Option<(Incarnation, About)>>,
}

/// This node's view of the cluster, and its node RPC client.
pub struct Cluster {
    pub id: u128,
    pub card: Card,
    pub api_addr: String,
    pub peers: Peers,
    others: BTreeMap<NodeId, Other>,
    enquiries: Arc<Enquiries>,
    /// Of the shard of the cluster's slot. Like any other, it knows all leaders.
    inbox: Arc<Inbox>,
}

impl Cluster {
    /// `card` and `api_addr` are this node's.
    #[must_use]
    pub fn new(
        id: u128,
        card: Card,
        api_addr: String,
        peers: Peers,
        enquiries: Arc<Enquiries>,
        inbox: Arc<Inbox>,
    ) -> Self {
        let other = |addr| Other { addr, places: ASKED_MAX.map(Semaphore::new), addresses: Mutex::default() };
        let others = peers.status().into_iter().map(|peer| (peer.node, other(peer.addr))).collect();
        Self { id, card, api_addr, peers, others, enquiries, inbox }
    }

    pub const fn node(&self) -> NodeId {
        self.card.member.node
    }

    /// All, in the order of their ids.
    pub fn nodes(&self) -> Vec<NodeId> {
        let mut nodes: Vec<NodeId> = self.others.keys().copied().collect();
        nodes.insert(self.rank(), self.node());
        nodes
    }

    /// Where this one stands among them.
    pub fn rank(&self) -> usize {
        self.peers.rank().0
    }

    /// The other node with this number, if there is one.
    pub fn other(&self, id: u64) -> Option<NodeId> {
        u16::try_from(id).ok().map(NodeId).filter(|node| self.others.contains_key(node))
    }

    pub fn links(&self) -> Vec<PeerProcess> {
        self.peers.status().iter().filter_map(|peer| peer.up).collect()
    }

    pub fn link(&self, node: NodeId) -> Option<PeerProcess> {
        self.links().into_iter().find(|link| link.node == node)
    }

    /// The nodes to which there is no link.
    #[must_use]
    pub fn unlinked(&self) -> Vec<u16> {
        self.peers.status().iter().filter(|peer| peer.up.is_none()).map(|peer| peer.node.0).collect()
    }

    /// Says so if this node is linked with too few.
    pub fn minority(&self) -> Option<String> {
        let unlinked = self.unlinked();
        (2 * unlinked.len() > self.others.len())
            .then(|| format!("no majority: there is no link to the nodes {unlinked:?}"))
    }

    /// By slot. `None`: the shard does not answer.
    pub async fn routes(&self) -> Option<Vec<Route>> {
        let (to, routes) = oneshot::channel();
        self.inbox.control(Control::Routes(to));
        timeout(BRIEF, routes).await.ok()?.ok()
    }

    /// The cluster's slot. `None`: the shard does not answer.
    pub async fn report(&self) -> Option<ClusterReport> {
        let (to, report) = oneshot::channel();
        self.inbox.control(Control::Cluster(to));
        timeout(BRIEF, report).await.ok()?.ok()?
    }

    /// How many slots have no leader that this node reaches. `None`: the shard does not answer.
    pub async fn leaderless(&self) -> Option<usize> {
        Some(self.routes().await?.iter().filter(|route| route.leader == ShardAddr::NOWHERE).count())
    }

    /// Sends a request to one node and waits for its response.
    pub async fn ask<T: DeserializeOwned>(&self, node: NodeId, request: &impl Rpc) -> Result<T, RpcError> {
        let other = self.others.get(&node).ok_or_else(|| RpcError::new(format!("no such node as {node}")))?;
        let _place = timeout(ENQUIRY, other.places[request.class() as usize].acquire())
            .await
            .map_err(|_| RpcError::new(format!("node {node} is busy")))?;
        let answer = rpc::call(request, &self.enquiries, &other.addr, ENQUIRY).await;
        answer.map_err(|why| RpcError::new(format!("node {node} at {}: {why}", other.addr)))
    }

    /// Asks all linked nodes at once.
    pub async fn ask_linked<T: DeserializeOwned + Send + 'static>(
        self: &Arc<Self>,
        request: impl Rpc,
    ) -> BTreeMap<NodeId, Result<T, RpcError>> {
        let (request, mut asked) = (Arc::new(request), JoinSet::new());
        for PeerProcess { node, .. } in self.links() {
            let (cluster, request) = (self.clone(), request.clone());
            asked.spawn(async move { (node, cluster.ask(node, &*request).await) });
        }
        asked.join_all().await.into_iter().collect()
    }

    /// Where clients reach another node, if it is linked.
    pub async fn addresses(&self, node: NodeId) -> Option<Addresses> {
        let About { addresses, intranet_tcp_addr, .. } = self.first_about(node).await?;
        Some(Addresses { intranet_tcp_addr, ..addresses })
    }

    /// Where back ends reach this node, or one that is linked.
    pub async fn api_addr(&self, node: NodeId) -> Option<String> {
        Some(if node == self.node() { self.api_addr.clone() } else { self.first_about(node).await?.api_addr })
    }

    /// Each process is asked once.
    async fn first_about(&self, node: NodeId) -> Option<About> {
        let (other, process) = (self.others.get(&node)?, self.link(node)?.incarnation);
        let found = async {
            let mut known = other.addresses.lock().await;
            if known.as_ref().is_none_or(|(of, _)| *of != process) {
                *known = Some((process, self.ask(node, &ClusterRpc::About).await.ok()?));
            }
            known.as_ref().map(|(_, about)| about.clone())
        };
        timeout(BRIEF, found).await.ok()?
    }

    /// Only a node that is linked with a majority makes others give way: one that was away may have missed a revision of the settings.
    pub fn card(&self) -> Card {
        Card { runs: self.minority().is_none(), ..self.card.clone() }
    }

    /// Shows the charter to a member without a link: it may have missed it, or be a founder that has lost its disk and knows nobody.
    async fn remind(self: Arc<Self>, node: NodeId) {
        loop {
            sleep(REMIND).await;
            if self.link(node).is_none() {
                // Its answer changes nothing for a node that runs.
                let _ = self.ask::<Card>(node, &ClusterRpc::Card(Box::new(self.card()))).await;
            }
        }
    }

    /// Serves node RPCs until its runtime shuts down. `handle` maps an encoded request to its encoded response.
    pub async fn attend<F>(self: Arc<Self>, mut questions: Questions, handle: impl Fn(Bytes) -> F)
    where
        F: Future<Output = Bytes> + Send + 'static,
    {
        for node in self.others.keys() {
            tokio::spawn(self.clone().remind(*node));
        }
        let mut answering = JoinSet::new();
        while let Some((question, back)) = questions.recv().await {
            if answering.len() >= ANSWERED_MAX {
                answering.join_next().await;
            }
            let response = handle(question);
            answering.spawn(async move { back.send(response.await).is_ok() });
        }
    }
}
