//! Search in a cluster. Every node has a whole index, and each index is a receiver of its own, whom the leaders of all slots tell. So a
//! query needs no other index, and what a node has missed is owed to it like anything else.

use super::terms::Document;
use super::upkeep::Owed;
use super::{Error, Search, limits};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use tokio::time::{Instant, sleep, sleep_until};
use wukong_api::ids::{NodeId, PeerProcess, Receiver};
use wukong_api::limits::FOUNDING_NODES_MAX;
use wukong_net::cluster::Cluster;
use wukong_net::rpc::{Packed, Rpc, RpcClass};
use wukong_util::sync::lock;

const _: () = assert!(Receiver::SEARCH.0 as usize + FOUNDING_NODES_MAX <= Receiver::FIRST_PLUGIN.0 as usize);

/// Node RPCs between the search indexes of a cluster.
#[derive(Debug, Serialize, Deserialize)]
pub enum SearchRpc {
    /// Messages to add to the node's index.
    Index(Packed),
    /// Response: the number of messages that the node has yet to deliver to this index.
    Owed(Receiver),
}

impl Rpc for SearchRpc {
    fn class(&self) -> RpcClass {
        if matches!(self, Self::Index(_)) { RpcClass::Index } else { RpcClass::General }
    }
}

/// The index of a node.
struct Member {
    node: NodeId,
    /// When it may be sent more. Held while something is under way.
    next: tokio::sync::Mutex<Instant>,
}

/// See the module.
pub(super) struct Nodes {
    cluster: Arc<Cluster>,
    members: BTreeMap<Receiver, Member>,
    /// The links over which this node's index has caught up.
    caught_up: Mutex<Vec<PeerProcess>>,
}

fn receiver(rank: usize) -> Receiver {
    Receiver(Receiver::SEARCH.0 + rank as u16)
}

impl Nodes {
    pub fn new(cluster: Arc<Cluster>) -> Self {
        let member = |(rank, node)| (receiver(rank), Member { node, next: Instant::now().into() });
        let members = cluster.nodes().into_iter().enumerate().map(member).collect();
        Self { cluster, members, caught_up: Mutex::default() }
    }

    pub fn own(&self) -> Receiver {
        receiver(self.cluster.rank())
    }

    /// All indexes, with what operators call them.
    pub fn receivers(&self) -> Vec<(Receiver, String)> {
        self.members.iter().map(|(to, member)| (*to, format!("search@{}", member.node))).collect()
    }

    pub fn check_link(&self, to: Receiver) -> Result<(), Error> {
        let node = self.members.get(&to).ok_or(Error::Unexpected)?.node;
        self.cluster.link(node).map(drop).ok_or_else(|| Error::Node(format!("there is no link to node {node}")))
    }

    /// Returns when the index of another node has them on disk.
    pub async fn send(&self, to: Receiver, documents: Vec<Document>) -> Result<(), Error> {
        let Member { node, next } = self.members.get(&to).ok_or(Error::Unexpected)?;
        let mut next = next.lock().await;
        sleep_until(*next).await;
        self.check_link(to)?;
        *next = Instant::now() + limits::SEND_EVERY;
        let bytes = postcard::to_allocvec(&documents).map_err(|e| Error::Node(e.to_string()))?;
        self.cluster.ask(*node, &SearchRpc::Index(Packed::of(&bytes))).await.map_err(|failed| Error::Node(failed.msg))
    }

    pub fn is_behind(&self) -> bool {
        let (links, caught_up) = (self.cluster.links(), lock(&self.caught_up));
        links.is_empty() || links.iter().any(|link| !caught_up.contains(link))
    }

    /// What all nodes owe this one's index.
    pub async fn owed(&self, search: &Search) -> Result<Owed, Error> {
        let before = self.cluster.routes().await;
        let (mut owed, mut heard) = (search.owed_here(self.own()).await?, vec![self.cluster.node()]);
        for (node, answer) in self.cluster.ask_linked::<Owed>(SearchRpc::Owed(self.own())).await {
            owed.add(answer.unwrap_or_else(|failed| Owed { waiting: 0, more: true, error: failed.msg }));
            heard.push(node);
        }
        // The debts of a slot that moved meanwhile, or has no leader, were counted by nobody.
        let after = self.cluster.routes().await;
        owed.more |= before != after || after.is_none_or(|all| all.iter().any(|r| !heard.contains(&r.leader.node())));
        Ok(owed)
    }
}

impl Search {
    /// Adds what another node has sent.
    ///
    /// # Errors
    /// It is not understood, or the index cannot be written.
    pub async fn add_sent(&self, sent: Packed) -> Result<(), Error> {
        self.check_space()?;
        self.on(&self.writer, move |index| {
            let documents = sent.bytes().and_then(|bytes| postcard::from_bytes(&bytes).ok());
            index.add(documents.ok_or_else(|| Error::Node(Packed::ODD.to_owned()))?)
        })
        .await
    }

    /// Notices when the index has got what it missed for want of a link. In a cluster it runs as long as the node does.
    pub(super) async fn watch_links(self: Arc<Self>) {
        let Some(nodes) = &self.nodes else { return };
        let mut calm_looks = 0;
        loop {
            sleep(if nodes.is_behind() { limits::LOOK } else { limits::LINKS_LOOK }).await;
            let links = nodes.cluster.links();
            if !nodes.cluster.unlinked().is_empty() && nodes.cluster.leaderless().await != Some(0) {
                // A node that this one does not reach may still lead.
                lock(&nodes.caught_up).clear();
                calm_looks = 0;
            } else if nodes.is_behind() && nodes.owed(&self).await.is_ok_and(|owed| owed.is_paid(&mut calm_looks)) {
                (*lock(&nodes.caught_up), calm_looks) = (links, 0);
            }
        }
    }
}
