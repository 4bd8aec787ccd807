//! The other nodes, as the edge sees them. Calls go to them through the core; what only a process knows (its addresses, sockets and
//! figures) is asked of it by an [`Enquiry`].

use super::answer::{self, Failed};
use super::{Addresses, Api, routes};
use crate::peers::{ENQUIRY, Enquiries, FRAME_MAX, Peers, Questions, Unanswered};
use crate::reactor::inbox::{Control, Inbox};
use axum::Router;
use axum::http::{HeaderValue, StatusCode, Uri, header};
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
use wukong_core::ids::{Incarnation, NodeId, ShardAddr};
use wukong_core::route::Route;

/// Enquiries under way to one node; and those that are being answered, of all nodes.
const ASKED_MAX: usize = 2;
const ANSWERED_MAX: usize = 16;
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
    /// `/conn/kick` or `/conn/remove`.
    End {
        uid: String,
        conn_id: i64,
        kick: bool,
    },
}

impl Enquiry {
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
    places: Semaphore,
    /// They hold as long as that process lives.
    addresses: Mutex<Option<(Incarnation, Addresses)>>,
}

/// See the module.
pub struct Cluster {
    pub(super) id: u128,
    pub(super) card: Card,
    pub(super) api_addr: String,
    pub(super) peers: Peers,
    others: BTreeMap<NodeId, Other>,
    enquiries: Arc<Enquiries>,
    /// Of any shard: each knows all leaders.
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
        let other = |addr| Other { addr, places: Semaphore::new(ASKED_MAX), addresses: Mutex::default() };
        let others = peers.status().into_iter().map(|peer| (peer.node, other(peer.addr))).collect();
        Self { id, card, api_addr, peers, others, enquiries, inbox }
    }

    /// The other node with this number, if there is one.
    pub(super) fn other(&self, id: u64) -> Option<NodeId> {
        u16::try_from(id).ok().map(NodeId).filter(|node| self.others.contains_key(node))
    }

    fn link(&self, node: NodeId) -> Option<Incarnation> {
        self.peers.status().iter().find(|peer| peer.node == node)?.up.map(|process| process.incarnation)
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
    pub(super) async fn routes(&self) -> Option<Vec<Route>> {
        let (to, routes) = oneshot::channel();
        self.inbox.control(Control::Routes(to));
        timeout(BRIEF, routes).await.ok()?.ok()
    }

    /// How many slots have no leader that this node reaches. `None`: the shard does not answer.
    pub async fn leaderless(&self) -> Option<usize> {
        Some(self.routes().await?.iter().filter(|route| route.leader == ShardAddr::NOWHERE).count())
    }

    pub(super) async fn ask<T: DeserializeOwned>(&self, node: NodeId, enquiry: &Enquiry) -> Result<T, Failed> {
        let other = self.others.get(&node).ok_or_else(|| Failed::new(format!("no such node as {node}")))?;
        let _place =
            timeout(ENQUIRY, other.places.acquire()).await.map_err(|_| Failed::new(format!("node {node} is busy")))?;
        let answer = enquiry.ask(&self.enquiries, &other.addr, ENQUIRY).await;
        answer.map_err(|why| Failed::new(format!("node {node} at {}: {why}", other.addr)))
    }

    /// Where clients reach another node, if it is linked. Each process is asked once.
    pub(super) async fn addresses(&self, node: NodeId) -> Option<Addresses> {
        let (other, process) = (self.others.get(&node)?, self.link(node)?);
        let found = async {
            let mut known = other.addresses.lock().await;
            if known.as_ref().is_none_or(|(of, _)| *of != process) {
                let About { addresses, intranet_tcp_addr, .. } = self.ask(node, &Enquiry::About).await.ok()?;
                *known = Some((process, Addresses { intranet_tcp_addr, ..addresses }));
            }
            known.as_ref().map(|(_, addresses)| addresses.clone())
        };
        timeout(BRIEF, found).await.ok()?
    }

    /// Shows the charter to a member without a link: it may have missed it, or be a founder that has lost its disk and knows nobody.
    async fn remind(self: Arc<Self>, node: NodeId) {
        let card = Enquiry::Card(Box::new(self.card.clone()));
        loop {
            sleep(REMIND).await;
            if self.link(node).is_none() {
                // Its answer changes nothing for a node that runs.
                let _ = self.ask::<Card>(node, &card).await;
            }
        }
    }

    /// Answers other nodes, for as long as its runtime lives.
    pub async fn attend(self: Arc<Self>, api: Arc<Api>, mut questions: Questions) {
        for node in self.others.keys() {
            tokio::spawn(self.clone().remind(*node));
        }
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
    super::serve(tokio::net::TcpListener::from_std(listener)?, Router::new().fallback(refuse), connections, stop).await;
    Ok(())
}
