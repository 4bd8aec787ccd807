//! Search in a cluster. Every node has a complete index, so a query never needs the index of another node.
//!
//! Each node's index is a separate hook receiver, and the leaders of all slots deliver messages to it. While a node is
//! unreachable, the messages for its index remain pending as ordinary hook tasks. These pending messages are the
//! *backlog* of the index.
//!
//! A *link* is the connection between two nodes. After a link was down, the local index is *lagging* until it has
//! received its backlog.

use super::deletions::Subject;
use super::entry::Document;
use super::maintenance::Backlog;
use super::{Error, Search, limits};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use tokio::time::{Instant, sleep, sleep_until};
use wukong_api::ids::{NodeId, PeerProcess, Receiver};
use wukong_api::limits::BOOTSTRAP_NODES_MAX;
use wukong_net::cluster::Cluster;
use wukong_net::rpc::{Base64Bytes, Rpc, RpcClass};
use wukong_util::sync::lock;

const _: () = assert!(Receiver::SEARCH.0 as usize + BOOTSTRAP_NODES_MAX <= Receiver::FIRST_PLUGIN.0 as usize);

/// Node RPCs between the search indexes of a cluster.
#[derive(Debug, Serialize, Deserialize)]
pub enum SearchRpc {
    /// Adds a batch of messages, encoded with postcard, to the index of the called node.
    Index(Base64Bytes),
    /// Requests the [`Backlog`] that the called node has yet to deliver to the caller's index. Contains the receiver id
    /// of the caller's index.
    IndexBacklog(Receiver),
    /// Runs [`Search::purge_step`] on the called node, with this subject and starting rowid.
    IndexPurge(Subject, i64),
}

impl Rpc for SearchRpc {
    fn class(&self) -> RpcClass {
        match self {
            Self::Index(_) => RpcClass::Index,
            Self::IndexBacklog(_) => RpcClass::General,
            Self::IndexPurge(..) => RpcClass::Slow,
        }
    }
}

/// The index of one cluster node.
struct Member {
    node: NodeId,
    /// The earliest time at which the next batch of messages may be sent to `node`. The lock is held while a batch is
    /// in flight.
    next_send_at: tokio::sync::Mutex<Instant>,
}

/// The indexes of all cluster nodes, as seen from the local node.
pub(super) struct ClusterIndexes {
    cluster: Arc<Cluster>,
    members: BTreeMap<Receiver, Member>,
    /// The links to other nodes that were up when the local index last caught up with its backlog.
    caught_up_links: Mutex<Vec<PeerProcess>>,
}

/// Returns the receiver id of a node's index. `rank` is the node's position among the sorted node ids.
fn receiver_for_rank(rank: usize) -> Receiver {
    Receiver(Receiver::SEARCH.0 + rank as u16)
}

impl ClusterIndexes {
    pub fn new(cluster: Arc<Cluster>) -> Self {
        let member = |(rank, node)| (receiver_for_rank(rank), Member { node, next_send_at: Instant::now().into() });
        let members = cluster.nodes().into_iter().enumerate().map(member).collect();
        Self { cluster, members, caught_up_links: Mutex::default() }
    }

    pub fn local_receiver(&self) -> Receiver {
        receiver_for_rank(self.cluster.rank())
    }

    /// Returns the receiver id and display name of every index.
    pub fn receivers(&self) -> Vec<(Receiver, String)> {
        self.members.iter().map(|(to, member)| (*to, format!("search@{}", member.node))).collect()
    }

    /// Returns an error if the link to the node that hosts the index `to` is down.
    pub fn check_link(&self, to: Receiver) -> Result<(), Error> {
        let node = self.members.get(&to).ok_or(Error::UnexpectedResponse)?.node;
        self.cluster.link(node).map(drop).ok_or_else(|| Error::RemoteNode(format!("there is no link to node {node}")))
    }

    /// Sends documents to the index `to` on another node, and waits until that node has written them to disk.
    pub async fn send(&self, to: Receiver, documents: Vec<Document>) -> Result<(), Error> {
        let Member { node, next_send_at } = self.members.get(&to).ok_or(Error::UnexpectedResponse)?;
        let mut next_send_at = next_send_at.lock().await;
        sleep_until(*next_send_at).await;
        self.check_link(to)?;
        *next_send_at = Instant::now() + limits::SEND_INTERVAL_MIN;
        let bytes = postcard::to_allocvec(&documents).map_err(|e| Error::RemoteNode(e.to_string()))?;
        self.call(*node, SearchRpc::Index(Base64Bytes::encode(&bytes))).await
    }

    /// Returns the ids of all other nodes, including those that are down.
    pub fn other_nodes(&self) -> Vec<NodeId> {
        self.members.values().map(|member| member.node).filter(|node| *node != self.cluster.node()).collect()
    }

    /// Sends a request to another node and returns its response.
    pub async fn call<T: DeserializeOwned>(&self, node: NodeId, request: SearchRpc) -> Result<T, Error> {
        self.cluster.call(node, &request).await.map_err(|error| Error::RemoteNode(error.msg))
    }

    /// Returns `true` if the local index may be missing messages. That is the case if the local node has no link to any
    /// other node, or if the index has not caught up since one of the links was established.
    pub fn is_lagging(&self) -> bool {
        let (links, caught_up_links) = (self.cluster.links(), lock(&self.caught_up_links));
        links.is_empty() || links.iter().any(|link| !caught_up_links.contains(link))
    }

    /// Returns the backlog for the local index, summed over all connected nodes.
    pub async fn total_backlog(&self, search: &Search) -> Result<Backlog, Error> {
        let routes_before = self.cluster.routes().await;
        let (mut backlog, mut queried_nodes) =
            (search.local_backlog(self.local_receiver()).await?, vec![self.cluster.node()]);
        for (node, response) in
            self.cluster.call_linked_nodes::<Backlog>(SearchRpc::IndexBacklog(self.local_receiver())).await
        {
            backlog.add(response.unwrap_or_else(|error| Backlog { waiting: 0, more: true, error: error.msg }));
            queried_nodes.push(node);
        }
        // The sum is incomplete if a slot changed its leader while the nodes were queried, or if the leader of a slot
        // was not queried.
        let routes_after = self.cluster.routes().await;
        backlog.more |= routes_before != routes_after
            || routes_after.is_none_or(|routes| routes.iter().any(|r| !queried_nodes.contains(&r.leader.node())));
        Ok(backlog)
    }
}

impl Search {
    /// Adds the documents of a [`SearchRpc::Index`] request to the local index.
    ///
    /// # Errors
    /// Returns an error if the data is malformed or the index cannot be written.
    pub async fn add_remote_documents(&self, encoded: Base64Bytes) -> Result<(), Error> {
        self.check_space()?;
        self.run_on(&self.writer, move |index| {
            let documents = encoded.decode().and_then(|bytes| postcard::from_bytes(&bytes).ok());
            index.add(documents.ok_or_else(|| Error::RemoteNode(Base64Bytes::DECODE_ERROR.to_owned()))?)
        })
        .await
    }

    /// Detects when the local index has caught up after a link was down. Runs until shutdown in a cluster, and returns
    /// immediately on a standalone node.
    pub(super) async fn watch_links(self: Arc<Self>) {
        let Some(indexes) = &self.cluster_indexes else { return };
        let mut small_backlog_polls = 0;
        loop {
            sleep(if indexes.is_lagging() { limits::POLL_INTERVAL } else { limits::LINK_POLL_INTERVAL }).await;
            let links = indexes.cluster.links();
            if !indexes.cluster.unlinked_nodes().is_empty() && indexes.cluster.count_leaderless_slots().await != Some(0)
            {
                // A node is unreachable, and some slot has no reachable leader (or the shard did not report the
                // leaders). The unreachable node may still lead that slot and accept messages that the local index does
                // not receive. Mark the local index as lagging.
                lock(&indexes.caught_up_links).clear();
                small_backlog_polls = 0;
            } else if indexes.is_lagging()
                && indexes
                    .total_backlog(&self)
                    .await
                    .is_ok_and(|backlog| backlog.has_caught_up(&mut small_backlog_polls))
            {
                (*lock(&indexes.caught_up_links), small_backlog_polls) = (links, 0);
            }
        }
    }
}
