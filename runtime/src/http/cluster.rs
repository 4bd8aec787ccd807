//! The other nodes, as the edge sees them. Calls go to them through the core; what only a process knows (its addresses, sockets and
//! figures) is asked of it by an [`Enquiry`].

use super::answer::{self, Failed};
use super::{Addresses, Api, routes};
use crate::hooks::plugins::{Shared, Version};
use crate::inspect::Inspection;
use crate::monitor::{Range, Wanted};
use crate::peers::{ENQUIRY, Enquiries, FRAME_MAX, Peers, Questions, Unanswered};
use crate::reactor::inbox::{Control, Inbox};
use axum::Router;
use axum::http::{HeaderValue, StatusCode, Uri, header};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, Semaphore, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use wukong_core::founding::Card;
use wukong_core::ids::{Incarnation, NodeId, PeerProcess, Receiver, ShardAddr, SlotId};
use wukong_core::limits::FOUNDING_NODES_MAX;
use wukong_core::route::Route;
use wukong_core::slot::cluster::ClusterReport;

/// Enquiries under way to one node, by [`Enquiry::class`].
const ASKED_MAX: [usize; 3] = [2, 1, 4];
/// The same of all classes.
pub const ENQUIRIES_MAX: usize = ASKED_MAX[0] + ASKED_MAX[1] + ASKED_MAX[2];
/// Enquiries that are being answered, of all nodes.
const ANSWERED_MAX: usize = ENQUIRIES_MAX * FOUNDING_NODES_MAX;
/// What a client or a probe waits for may take this long.
const BRIEF: Duration = Duration::from_secs(1);
/// Between two cards for a member without a link.
const REMIND: Duration = Duration::from_secs(1);

/// What one process asks another. It travels as JSON, and so does its answer: a value, or why there is none.
#[derive(Debug, Serialize, Deserialize)]
pub enum Enquiry {
    /// Answer: the other one's card.
    Card(Box<Card>),
    /// Answer: `About`.
    About,
    /// With the query of the request. Answer: that of the route.
    Connz(String),
    Varz(String),
    /// Answers: its part of `/figures`, of `/figures/history` and of `/trail`.
    Figures,
    History(Range),
    Trail(Wanted),
    /// `/conn/kick` or `/conn/remove`.
    End {
        uid: String,
        conn_id: i64,
        kick: bool,
    },
    /// Answer: what was read, `Packed`.
    Backup(crate::backup::Request),
    /// Answer: how its receivers do.
    Hooks,
    /// Answer: its last calls to them.
    HookCalls,
    /// About these slots, which it leads.
    Inspect(Vec<SlotId>, Inspection),
    /// Answer: how the slots do that it leads.
    Slots,
    /// Answer: that of `/plugin/files`.
    PluginFiles,
    /// Messages for its index of search.
    Index(Packed),
    /// Answer: what it owes this index.
    Owed(Receiver),
    /// With the `type` of the request. Answer: that of `/plugins`.
    Plugins(String),
    /// `/plugin/uninstall`.
    Uninstall(String),
    /// Answer: its configurations and bindings of plugins, if they are newer.
    PluginNews(Version),
    /// Those of the node that asks.
    PluginChanges(Shared),
    /// `/plugin/httpForward`.
    PluginRoute(Packed),
}

/// Bytes in an enquiry or its answer.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Packed(String);

impl Packed {
    pub(crate) const ODD: &str = "what another node sent is not understood; do the versions differ?";

    pub(crate) fn of(bytes: &[u8]) -> Self {
        Self(STANDARD.encode(bytes))
    }

    pub(crate) fn bytes(&self) -> Option<Vec<u8>> {
        STANDARD.decode(&self.0).ok()
    }
}

impl Enquiry {
    /// No slow index, plugin, search or backup keeps an operator waiting.
    const fn class(&self) -> usize {
        match self {
            Self::Index(_) => 1,
            Self::PluginRoute(_)
            | Self::Backup(crate::backup::Request::Read(_))
            | Self::Inspect(_, Inspection::Message(_)) => 2,
            _ => 0,
        }
    }

    /// # Errors
    /// No answer within `most`, or a refusal.
    pub async fn ask<T: DeserializeOwned>(&self, by: &Enquiries, addr: &str, most: Duration) -> Result<T, Unanswered> {
        let odd =
            |e: serde_json::Error| Unanswered::Failed(format!("it is not understood ({e}); do the versions differ?"));
        let answer = by.ask(addr, serde_json::to_vec(self).map_err(odd)?.into(), most).await?;
        serde_json::from_slice::<Result<T, String>>(&answer).map_err(odd)?.map_err(Unanswered::Failed)
    }

    /// `None`: this version does not know it.
    #[must_use]
    pub fn read(question: &[u8]) -> Option<Self> {
        serde_json::from_slice(question).ok()
    }

    /// As it travels.
    pub fn answer<T: Serialize>(answer: Result<T, Failed>) -> Bytes {
        let bytes =
            serde_json::to_vec(&answer.map_err(|failed| failed.msg)).ok().filter(|bytes| bytes.len() <= FRAME_MAX);
        bytes.map_or(
            Bytes::from_static(br#"{"Err":"the answer is too long; ask for less, or at that node"}"#),
            Bytes::from,
        )
    }
}

/// What a process tells of itself.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct About {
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

/// See the module.
pub struct Cluster {
    pub(super) id: u128,
    pub(super) card: Card,
    pub(super) api_addr: String,
    pub(super) peers: Peers,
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

    pub(crate) const fn node(&self) -> NodeId {
        self.card.member.node
    }

    /// All, in the order of their ids.
    pub(crate) fn nodes(&self) -> Vec<NodeId> {
        let mut nodes: Vec<NodeId> = self.others.keys().copied().collect();
        nodes.insert(self.rank(), self.node());
        nodes
    }

    /// Where this one stands among them.
    pub(crate) fn rank(&self) -> usize {
        self.peers.rank().0
    }

    /// The other node with this number, if there is one.
    pub(crate) fn other(&self, id: u64) -> Option<NodeId> {
        u16::try_from(id).ok().map(NodeId).filter(|node| self.others.contains_key(node))
    }

    pub(crate) fn links(&self) -> Vec<PeerProcess> {
        self.peers.status().iter().filter_map(|peer| peer.up).collect()
    }

    pub(crate) fn link(&self, node: NodeId) -> Option<PeerProcess> {
        self.links().into_iter().find(|link| link.node == node)
    }

    /// The nodes to which there is no link.
    #[must_use]
    pub fn unlinked(&self) -> Vec<u16> {
        self.peers.status().iter().filter(|peer| peer.up.is_none()).map(|peer| peer.node.0).collect()
    }

    /// Says so if this node is linked with too few.
    pub(super) fn minority(&self) -> Option<String> {
        let unlinked = self.unlinked();
        (2 * unlinked.len() > self.others.len())
            .then(|| format!("no majority: there is no link to the nodes {unlinked:?}"))
    }

    /// By slot. `None`: the shard does not answer.
    pub(crate) async fn routes(&self) -> Option<Vec<Route>> {
        let (to, routes) = oneshot::channel();
        self.inbox.control(Control::Routes(to));
        timeout(BRIEF, routes).await.ok()?.ok()
    }

    /// The cluster's slot. `None`: the shard does not answer.
    pub(crate) async fn report(&self) -> Option<ClusterReport> {
        let (to, report) = oneshot::channel();
        self.inbox.control(Control::Cluster(to));
        timeout(BRIEF, report).await.ok()?.ok()?
    }

    /// How many slots have no leader that this node reaches. `None`: the shard does not answer.
    pub async fn leaderless(&self) -> Option<usize> {
        Some(self.routes().await?.iter().filter(|route| route.leader == ShardAddr::NOWHERE).count())
    }

    pub(crate) async fn ask<T: DeserializeOwned>(&self, node: NodeId, enquiry: &Enquiry) -> Result<T, Failed> {
        let other = self.others.get(&node).ok_or_else(|| Failed::new(format!("no such node as {node}")))?;
        let _place = timeout(ENQUIRY, other.places[enquiry.class()].acquire())
            .await
            .map_err(|_| Failed::new(format!("node {node} is busy")))?;
        let answer = enquiry.ask(&self.enquiries, &other.addr, ENQUIRY).await;
        answer.map_err(|why| Failed::new(format!("node {node} at {}: {why}", other.addr)))
    }

    /// Asks all linked nodes at once.
    pub(crate) async fn ask_linked<T: DeserializeOwned + Send + 'static>(
        self: &Arc<Self>,
        enquiry: Enquiry,
    ) -> BTreeMap<NodeId, Result<T, Failed>> {
        let (enquiry, mut asked) = (Arc::new(enquiry), JoinSet::new());
        for PeerProcess { node, .. } in self.links() {
            let (cluster, enquiry) = (self.clone(), enquiry.clone());
            asked.spawn(async move { (node, cluster.ask(node, &enquiry).await) });
        }
        asked.join_all().await.into_iter().collect()
    }

    /// Where clients reach another node, if it is linked.
    pub(super) async fn addresses(&self, node: NodeId) -> Option<Addresses> {
        let About { addresses, intranet_tcp_addr, .. } = self.first_about(node).await?;
        Some(Addresses { intranet_tcp_addr, ..addresses })
    }

    /// Where back ends reach this node, or one that is linked.
    pub(crate) async fn api_addr(&self, node: NodeId) -> Option<String> {
        Some(if node == self.node() { self.api_addr.clone() } else { self.first_about(node).await?.api_addr })
    }

    /// Each process is asked once.
    async fn first_about(&self, node: NodeId) -> Option<About> {
        let (other, process) = (self.others.get(&node)?, self.link(node)?.incarnation);
        let found = async {
            let mut known = other.addresses.lock().await;
            if known.as_ref().is_none_or(|(of, _)| *of != process) {
                *known = Some((process, self.ask(node, &Enquiry::About).await.ok()?));
            }
            known.as_ref().map(|(_, about)| about.clone())
        };
        timeout(BRIEF, found).await.ok()?
    }

    /// Only a node that is linked with a majority makes others give way: one that was away may have missed a revision of the settings.
    pub(crate) fn card(&self) -> Card {
        Card { runs: self.minority().is_none(), ..self.card.clone() }
    }

    /// Shows the charter to a member without a link: it may have missed it, or be a founder that has lost its disk and knows nobody.
    async fn remind(self: Arc<Self>, node: NodeId) {
        loop {
            sleep(REMIND).await;
            if self.link(node).is_none() {
                // Its answer changes nothing for a node that runs.
                let _ = self.ask::<Card>(node, &Enquiry::Card(Box::new(self.card()))).await;
            }
        }
    }

    /// Answers other nodes, for as long as its runtime lives.
    pub async fn attend(self: Arc<Self>, api: Arc<Api>, mut questions: Questions) {
        for node in self.others.keys() {
            tokio::spawn(self.clone().remind(*node));
        }
        tokio::spawn(routes::compare_receivers(api.clone()));
        let mut answering = JoinSet::new();
        while let Some((question, back)) = questions.recv().await {
            if answering.len() >= ANSWERED_MAX {
                answering.join_next().await;
            }
            let (cluster, api) = (self.clone(), api.clone());
            answering.spawn(async move { back.send(routes::answer_enquiry(&api, &cluster, &question).await).is_ok() });
        }
    }
}

/// The API of a node that has no shards yet, until this is dropped: the process lives, and all else is refused with the first line of `why`.
///
/// # Errors
/// The listener cannot be used.
pub async fn serve_waiting(
    listener: std::net::TcpListener,
    tls: Option<Arc<crate::tls::Credentials>>,
    connections: usize,
    why: watch::Receiver<String>,
) -> io::Result<()> {
    listener.set_nonblocking(true)?;
    let refuse = move |uri: Uri| {
        let why = why.borrow().lines().next().unwrap_or_default().to_owned();
        let mut response = match uri.path() {
            "/healthz" => answer::raw(&json!({"status": "ok"})),
            "/health" => routes::unhealthy(&why),
            "/readyz" => routes::unready(&why),
            _ => answer::json(StatusCode::SERVICE_UNAVAILABLE, &json!({"msg": why, "status": 503})),
        };
        // The next request may be for the real API.
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
        std::future::ready(response)
    };
    let (_never, stop) = watch::channel(false);
    super::serve(tokio::net::TcpListener::from_std(listener)?, tls, Router::new().fallback(refuse), connections, stop)
        .await;
    Ok(())
}
