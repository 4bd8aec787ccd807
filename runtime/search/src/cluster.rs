//! Search in a cluster. Every node has a complete index, so a query never needs the index of another node.
//!
//! Each node's index is a separate hook receiver, and the leaders of all slots deliver messages to it. While a node is
//! unreachable, the messages for its index remain pending as ordinary hook tasks. These pending messages are the
//! *backlog* of the index.
//!
//! A *link* is the connection between two nodes. After a link was down, the local index is *lagging* until it has
//! received its backlog.
//!
//! The indexes follow the topology (docs/internals/membership.md, "Search indexes").

use crate::backlog::Backlog;
use crate::entry::Document;
use crate::{Error, Search, feed, limits};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use tokio::time::{Instant, sleep, sleep_until};
use wukong_api::ids::{NodeId, PeerProcess, Receiver};
use wukong_api::limits::BOOTSTRAP_NODES_MAX;
use wukong_api::store::rows::Replica;
use wukong_api::store::topology::{NodeRecord, NodeState, Topology};
use wukong_hooks::{ConfigSource, Hub};
use wukong_maintenance::retention::Subject;
use wukong_net::cluster::Cluster;
use wukong_net::concurrent;
use wukong_net::rpc::{Base64Bytes, Rpc, RpcClass};
use wukong_util::sync::lock;

const _: () = assert!(Receiver::SEARCH.0 as usize + BOOTSTRAP_NODES_MAX <= Receiver::NOTIFICATIONS.0 as usize);

/// Node RPCs between the search indexes of a cluster.
#[derive(Debug, Serialize, Deserialize)]
pub enum SearchRpc {
    /// Adds a batch of messages, encoded with postcard, to the index of the called node.
    Index(Base64Bytes),
    /// Requests the [`Backlog`] that the called node has yet to deliver to the caller's index. Contains the caller's
    /// store. Fails unless the called node creates hook tasks for the index of that store.
    IndexBacklog(Replica),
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
pub(super) struct Member {
    store: Replica,
    /// The earliest time at which the next batch of messages may be sent to the node. The lock is held while a batch is
    /// in flight.
    next_send_at: tokio::sync::Mutex<Instant>,
}

/// The indexes of the admitted nodes, by receiver id.
type Members = BTreeMap<Receiver, Arc<Member>>;

/// The indexes of all cluster nodes, as seen from the local node.
pub(super) struct ClusterIndexes {
    cluster: Arc<Cluster>,
    /// The indexes for which the local shards create hook tasks.
    members: Mutex<Members>,
    /// The links to other nodes that were up when the local index last caught up with its backlog.
    caught_up_links: Mutex<Vec<PeerProcess>>,
}

/// Whether the other nodes create hook tasks for the local index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SenderState {
    /// All admitted nodes do.
    Confirmed,
    /// A linked node does not yet.
    Pending,
    /// A node that may not know the local store is unreachable.
    Unreachable,
}

/// Returns the indexes of the nodes that `topology` admits. An index of `previous` is reused if its store is the same.
fn members_of(topology: &Topology, previous: &Members) -> Members {
    let member = |record: &NodeRecord| {
        let to = Receiver::search(record.ordinal);
        let store = record.replica;
        let existing = previous.get(&to).filter(|member| member.store == store).cloned();
        (to, existing.unwrap_or_else(|| Arc::new(Member { store, next_send_at: Instant::now().into() })))
    };
    topology.admitted_nodes().map(member).collect()
}

/// Returns the nodes that were admitted before `node`. Only they can run with a topology that lacks its store.
fn older_nodes(topology: &Topology, node: NodeId) -> Vec<NodeId> {
    let admitted_in = topology.node(node).map_or(0, |record| record.admitted_in);
    let older = topology.admitted_nodes().filter(|record| record.admitted_in < admitted_in);
    older.map(|record| record.replica.node).collect()
}

impl ClusterIndexes {
    pub fn new(cluster: Arc<Cluster>) -> Self {
        Self { cluster, members: Mutex::default(), caught_up_links: Mutex::default() }
    }

    pub fn local_receiver(&self) -> Receiver {
        Receiver::search(self.cluster.ordinal())
    }

    fn local_store(&self) -> Replica {
        Replica { node: self.cluster.node(), store: self.cluster.info.member.store }
    }

    /// Returns `true` if the local store has not been active yet, and has therefore never led a slot.
    pub fn is_joining(&self) -> bool {
        self.cluster.topology().node(self.cluster.node()).is_some_and(|record| record.state == NodeState::Joining)
    }

    /// Returns the receiver id of every index.
    pub fn receivers(&self) -> Vec<Receiver> {
        lock(&self.members).keys().copied().collect()
    }

    /// Returns the index `to`, or `None` if it is the local one.
    ///
    /// # Errors
    /// Returns an error if no admitted node has that index, or if the link to its node is down.
    pub fn remote_member(&self, to: Receiver) -> Result<Option<Arc<Member>>, Error> {
        let member = lock(&self.members).get(&to).cloned().ok_or(Error::IndexRemoved)?;
        if member.store == self.local_store() {
            return Ok(None);
        }
        self.check_link(member.store).map(|()| Some(member))
    }

    fn check_link(&self, Replica { node, store }: Replica) -> Result<(), Error> {
        let link = self.cluster.link(node).filter(|link| link.store == store);
        link.map(drop).ok_or_else(|| Error::RemoteNode(format!("there is no link to node {node}")))
    }

    /// Sends documents to an index on another node, and waits until that node has written them to disk.
    pub async fn send(&self, to: &Member, documents: Vec<Document>) -> Result<(), Error> {
        let mut next_send_at = to.next_send_at.lock().await;
        sleep_until(*next_send_at).await;
        self.check_link(to.store)?;
        *next_send_at = Instant::now() + limits::SEND_INTERVAL_MIN;
        let bytes = postcard::to_allocvec(&documents).map_err(|e| Error::RemoteNode(e.to_string()))?;
        self.call(to.store.node, SearchRpc::Index(Base64Bytes::encode(&bytes))).await
    }

    /// Returns the ids of all other admitted nodes, including those that are down.
    pub fn other_nodes(&self) -> Vec<NodeId> {
        self.cluster.nodes().into_iter().filter(|node| *node != self.cluster.node()).collect()
    }

    /// Asks the other nodes whether they create hook tasks for the local index. A node that does so once also does so
    /// after a restart, because it has stored its topology.
    pub async fn check_senders(&self) -> SenderState {
        let older = older_nodes(&self.cluster.topology(), self.cluster.node());
        if older.iter().any(|node| self.cluster.link(*node).is_none()) {
            return SenderState::Unreachable;
        }
        let query = |node| self.call::<Backlog>(node, SearchRpc::IndexBacklog(self.local_store()));
        match concurrent::try_map(older, concurrent::ALL, query).await {
            Ok(backlogs) if backlogs.iter().all(|backlog| !backlog.has_node_without_search) => SenderState::Confirmed,
            _ => SenderState::Pending,
        }
    }

    /// Sends a request to another node and returns its response.
    pub async fn call<T: DeserializeOwned>(&self, node: NodeId, request: SearchRpc) -> Result<T, Error> {
        self.cluster.call(node, &request).await.map_err(|error| Error::RemoteNode(error.msg))
    }

    /// Returns `true` if the local index may be missing messages. That is the case if the local node reaches no
    /// quorum of a slot, or if the index has not caught up since one of the links was established.
    pub fn is_lagging(&self) -> bool {
        let links = self.cluster.links();
        let caught_up_links = lock(&self.caught_up_links);
        !self.cluster.reaches_all_slots() || links.iter().any(|link| !caught_up_links.contains(link))
    }

    /// Returns the backlog for the local index, summed over all connected nodes.
    pub async fn total_backlog(&self, search: &Search) -> Result<Backlog, Error> {
        let routes_before = self.cluster.routes().await;
        let mut backlog = search.local_backlog(self.local_receiver()).await?;
        let mut queried_nodes = vec![self.cluster.node()];
        for (node, response) in
            self.cluster.call_linked_nodes::<Backlog>(SearchRpc::IndexBacklog(self.local_store())).await
        {
            backlog.add(response.unwrap_or_else(|e| Backlog { more: true, error: e.msg, ..Backlog::default() }));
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
    /// Registers the index of each admitted node with `hub`, and replaces the feeds of the shards.
    pub(super) fn configure_indexes(self: &Arc<Self>, indexes: &ClusterIndexes, hub: &Hub) {
        // The lock is held until the shards have been sent the feeds, so that `backlog_for` confirms no index earlier.
        let mut members = lock(&indexes.members);
        *members = members_of(&indexes.cluster.topology(), &members);
        for (to, member) in members.iter() {
            hub.register(*to, &format!("search@{}", member.store.node), self.clone());
        }
        hub.configure(ConfigSource::Search, feed::hook_config(members.keys().copied(), limits::CLUSTER_BACKOFF_MAX));
    }

    /// Calls [`Self::configure_indexes`] after each change of the topology. Runs until shutdown in a cluster, and
    /// returns immediately on a standalone node.
    pub(super) async fn follow_topology(self: Arc<Self>, hub: Arc<Hub>) {
        let Some(indexes) = &self.cluster_indexes else { return };
        let mut topology = indexes.cluster.watch_topology();
        loop {
            self.configure_indexes(indexes, &hub);
            if topology.changed().await.is_err() {
                return;
            }
        }
    }

    /// Handles a [`SearchRpc::IndexBacklog`] request from `store`.
    ///
    /// # Errors
    /// Returns an error if the local shards do not create hook tasks for the index of `store`, or do not respond.
    pub async fn backlog_for(&self, store: Replica) -> Result<Backlog, Error> {
        let to = self.cluster_indexes.as_ref().and_then(|indexes| {
            lock(&indexes.members).iter().find(|(_, member)| member.store == store).map(|(to, _)| *to)
        });
        self.local_backlog(to.ok_or(Error::UnknownIndex(store.node))?).await
    }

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

    /// Detects when the local index has caught up after a link was down, and whether a node runs without search. Runs
    /// until shutdown in a cluster, and returns immediately on a standalone node.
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
            } else if (indexes.is_lagging() || self.is_rebuild_paused.load(Ordering::Relaxed))
                && let Ok(backlog) = indexes.total_backlog(&self).await
            {
                if !backlog.has_node_without_search {
                    self.is_rebuild_paused.store(false, Ordering::Relaxed);
                } else if let Err(error) = self.pause_rebuild().await {
                    // The next poll tries again.
                    tracing::debug!(%error, "failed to reset the rebuild of the search index");
                }
                if backlog.has_caught_up(&mut small_backlog_polls) {
                    *lock(&indexes.caught_up_links) = links;
                    small_backlog_polls = 0;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use wukong_api::ids::StoreId;

    fn store(node: u16, store: u128) -> Replica {
        Replica { node: NodeId(node), store: StoreId(store) }
    }

    fn three_nodes() -> Topology {
        Topology::bootstrap(&[1, 2, 3].map(|node| (store(node, node.into()), String::new())), 1, 3)
    }

    fn stores(members: &Members) -> Vec<(u16, Replica)> {
        members.iter().map(|(to, member)| (to.0 - Receiver::SEARCH.0, member.store)).collect()
    }

    #[test]
    fn index_keeps_its_receiver_id_when_other_nodes_leave() {
        let mut topology = three_nodes();
        let before = members_of(&topology, &Members::new());
        topology.nodes[1].state = NodeState::AwaitingStore;
        topology.nodes.remove(0);
        let after = members_of(&topology, &before);
        assert_eq!(stores(&after), [(2, store(3, 3))]);
        assert!(Arc::ptr_eq(&before[&Receiver::search(2)], &after[&Receiver::search(2)]));
    }

    #[test]
    fn receiver_id_passes_to_new_store_even_if_versions_were_skipped() {
        let mut topology = three_nodes();
        let before = members_of(&topology, &Members::new());
        topology.nodes[1].replica = store(2, 9);
        assert_eq!(stores(&members_of(&topology, &before)), [(0, store(1, 1)), (1, store(2, 9)), (2, store(3, 3))]);
    }

    #[test]
    fn only_admitted_older_nodes_must_confirm_an_index() {
        let mut topology = three_nodes();
        (topology.nodes[0].admitted_in, topology.nodes[2].admitted_in) = (7, 4);
        let older = |topology: &Topology, node| Vec::from_iter(older_nodes(topology, NodeId(node)).iter().map(|n| n.0));
        assert_eq!([1, 2, 3].map(|node| older(&topology, node)), [vec![2, 3], vec![], vec![2]]);
        topology.nodes[1].state = NodeState::AwaitingStore;
        assert_eq!(older(&topology, 1), [3]);
    }
}
