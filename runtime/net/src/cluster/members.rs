//! Makes the links and the node RPC clients follow the topology, and exchanges the topology with the nodes that have no
//! link (docs/internals/membership.md, "Nodes without a link").

use super::{Cluster, ClusterRpc, RPCS_PER_CLASS_MAX, RemoteNode};
use crate::inbox::Control;
use crate::peers::{RemotePeer, RpcTransportError};
use crate::rpc;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, Semaphore};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};
use wukong_api::bootstrap::{BootstrapState, ClusterJoinError, Member, NodeInfo};
use wukong_api::ids::NodeId;
use wukong_api::store::limits::{BOOTSTRAP_LISTEN_TIME, PREVIOUS_LINK_WAIT};
use wukong_api::store::rows::Replica;
use wukong_api::store::topology::{NodeRecord, Topology};
use wukong_util::sync::lock;

/// Interval at which this node sends its [`NodeInfo`] to a cluster member that has no link to it.
const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout of an exchange of [`NodeInfo`].
const EXCHANGE_TIMEOUT: Duration = Duration::from_millis(1_500);
/// Delay before a member is asked again whether it is linked to a clone of this process. The two ends of a new link do
/// not see it come up at the same instant.
const CLONE_RECHECK_DELAY: Duration = Duration::from_millis(500);
/// Time for which an address from a process that has links takes precedence over one from a process without links.
const LINKED_ADDR_PRECEDENCE: Duration = Duration::from_secs(3);

// An empty bootstrap node must hear from its cluster while it listens, even if its host was unreachable just before.
const _: () = assert!(ANNOUNCE_INTERVAL.as_millis() + EXCHANGE_TIMEOUT.as_millis() < BOOTSTRAP_LISTEN_TIME.as_millis());

/// The peer addresses (`host:port`) from the operator's `--peer` list. They take precedence over all others.
#[derive(Clone, Debug, Default)]
pub struct AddrOverrides(pub BTreeMap<NodeId, String>);

impl AddrOverrides {
    /// Returns the address at which this node reaches `node`, which advertises the address `advertised`.
    #[must_use]
    pub fn resolve<'a>(&'a self, node: NodeId, advertised: &'a str) -> &'a str {
        self.0.get(&node).map_or(advertised, String::as_str)
    }
}

/// A new address of a node, which the topology does not have yet.
struct AnnouncedAddr {
    /// The node with the new address.
    member: Member,
    /// The address in the topology. The announcement is outdated as soon as the topology has another one.
    replaced: String,
    /// The time of the announcement if its sender had a link to any node, and otherwise `None`.
    linked_at: Option<Instant>,
}

/// The state that is derived from the topology.
#[derive(Default)]
pub(super) struct Members {
    /// The node RPC clients for the other admitted nodes.
    pub remote_nodes: BTreeMap<NodeId, Arc<RemoteNode>>,
    announced: BTreeMap<NodeId, AnnouncedAddr>,
    /// The unlinked stores whose node has last responded from a new data directory.
    missing_stores: BTreeSet<Replica>,
    /// Whether the log has reported a node of another cluster.
    has_logged_other_cluster: bool,
}

impl Cluster {
    /// Makes the links and the node RPC clients follow `topology`, and then publishes it.
    ///
    /// The topology must already be stored durably. The leases rely on a restarted node knowing every store to which it
    /// has been linked.
    pub fn set_topology(&self, topology: Arc<Topology>) {
        let mut members = lock(&self.members);
        self.update_peers(&mut members, &topology);
        self.topology.send_replace(topology);
    }

    fn update_peers(&self, members: &mut Members, topology: &Topology) {
        members.announced.retain(|node, announced| {
            let record = topology.node(*node).filter(|record| record.replica == announced.member.replica());
            record.is_some_and(|record| record.addr == announced.replaced)
        });
        let mut remote_nodes = BTreeMap::new();
        for record in topology.admitted_nodes().filter(|record| record.replica.node != self.node()) {
            let replica = record.replica;
            let addr = self.peer_addr(members, record);
            let unchanged =
                members.remote_nodes.remove(&replica.node).filter(|r| r.replica == replica && r.addr == addr);
            let new_remote = || {
                let permits = RPCS_PER_CLASS_MAX.map(Semaphore::new);
                Arc::new(RemoteNode { replica, addr, permits, cached_info: Mutex::default() })
            };
            remote_nodes.insert(replica.node, unchanged.unwrap_or_else(new_remote));
        }
        let to_peer = |remote: &RemoteNode| RemotePeer { addr: remote.addr.clone(), store: Some(remote.replica.store) };
        self.peers.set_peers(&remote_nodes.iter().map(|(node, remote)| (*node, to_peer(remote))).collect());
        members.remote_nodes = remote_nodes;
    }

    /// Returns the address at which this node reaches the node of `record`.
    fn peer_addr(&self, members: &Members, record: &NodeRecord) -> String {
        let advertised = members.announced.get(&record.replica.node).map_or(&record.addr, |new| &new.member.addr);
        self.addr_overrides.resolve(record.replica.node, advertised).to_owned()
    }

    /// Returns whether `store` is this node's store or is linked.
    pub(super) fn is_running(&self, store: Replica) -> bool {
        store == self.info.member.replica() || self.link(store.node).is_some_and(|link| link.store == store.store)
    }

    /// Returns whether the node of `store` is running with a new data directory instead of that store.
    pub fn is_store_missing(&self, store: Replica) -> bool {
        lock(&self.members).missing_stores.contains(&store)
    }

    /// Handles the info of another node, which has proved that it knows the cluster secret.
    pub fn on_node_info(&self, other: NodeInfo) {
        self.compare_settings(&other);
        if other.state == self.info.state {
            self.on_announced_addr(&other.member, !other.linked_stores.is_empty());
            // The shard validates the topology, and outputs it if it adopts it.
            if let Some(topology) = other.topology.filter(|topology| topology.version > self.topology().version) {
                self.inbox.push_control(Control::Topology(Box::new(topology)));
            }
        } else if self.info.is_second_cluster_of(&other) {
            self.conflict
                .send_replace(Some(ClusterJoinError::SecondCluster { node: self.node(), witness: other.member }));
        } else if other.cluster().is_some()
            && !std::mem::replace(&mut lock(&self.members).has_logged_other_cluster, true)
        {
            tracing::warn!(
                node = other.member.node.0,
                addr = %other.member.addr,
                "another cluster has the same secret and shares a peer address with this one; check that no node has \
                 started with a wrong or empty data directory"
            );
        }
    }

    /// Uses the address of `member` if it has no usable link. A node that has moved needs a link to the controller
    /// before the topology can get its new address, and only the node with the lower id dials.
    ///
    /// `has_links` says whether the sender is linked to any node. Of two clones, that one must also get this link.
    fn on_announced_addr(&self, member: &Member, has_links: bool) {
        if self.peers.usable_links().iter().any(|link| link.node == member.node) {
            return;
        }
        let mut members = lock(&self.members);
        let linked_at = members.announced.get(&member.node).and_then(|previous| previous.linked_at);
        if !has_links && linked_at.is_some_and(|at| at.elapsed() < LINKED_ADDR_PRECEDENCE) {
            return;
        }
        let topology = self.topology();
        let linked_at = has_links.then(Instant::now);
        if let Some(record) = topology.node(member.node).filter(|record| record.replica == member.replica()) {
            let announced = AnnouncedAddr { member: member.clone(), replaced: record.addr.clone(), linked_at };
            members.announced.insert(member.node, announced);
            self.update_peers(&mut members, &topology);
        }
    }

    /// Returns the records of the linked nodes that have announced another address than the topology has.
    fn linked_nodes_with_new_addr(&self) -> Vec<NodeRecord> {
        let mut records = self.topology().nodes.clone();
        records.retain(|record| self.is_running(record.replica));
        let members = lock(&self.members);
        records
            .retain(|record| members.announced.get(&record.replica.node).is_some_and(|a| a.member.addr != record.addr));
        records
    }

    /// Returns to the address in `record` if the linked process responds there. The announcement has then come from a
    /// clone, so no change of the topology will end it.
    async fn check_announced_addr(self: Arc<Self>, record: NodeRecord) {
        let node = record.replica.node;
        let Ok(info) = self.exchange_info(node, &record.addr).await else { return };
        if info.member.replica() == record.replica && info.linked_stores.contains(&self.info.member.replica()) {
            let mut members = lock(&self.members);
            members.announced.remove(&node);
            self.update_peers(&mut members, &self.topology());
        }
    }

    /// Waits until this node learns that it has bootstrapped a second cluster by mistake, or that it must yield to a
    /// clone.
    pub async fn wait_for_conflict(&self) -> ClusterJoinError {
        let mut conflicts = self.conflict.subscribe();
        loop {
            if let Some(conflict) = conflicts.borrow_and_update().clone() {
                return conflict;
            }
            // The wait cannot fail, because `self` owns the sender.
            let _ = conflicts.changed().await;
        }
    }

    /// Reports a conflict if `witness`, the response from `addr`, and a second response both show that this process
    /// must yield to a clone.
    async fn check_for_clone(&self, witness: &NodeInfo, addr: &str) {
        let must_yield =
            |info: &NodeInfo| self.info.must_yield_to_clone(info, &self.peers.recent_links(PREVIOUS_LINK_WAIT));
        if !must_yield(witness) {
            return;
        }
        sleep(CLONE_RECHECK_DELAY).await;
        let node = witness.member.node;
        if self.exchange_info(node, addr).await.is_ok_and(|info| must_yield(&info)) {
            self.conflict.send_replace(Some(ClusterJoinError::CloneLinked(node)));
        }
    }

    /// Sends this node's info to `node` at `addr`, and returns the info of that node.
    pub(super) async fn exchange_info(&self, node: NodeId, addr: &str) -> Result<NodeInfo, RpcTransportError> {
        let request = ClusterRpc::NodeInfo(Box::new(self.current_info().await));
        rpc::call(&request, &self.rpc_transport, addr, Some(node), EXCHANGE_TIMEOUT).await
    }

    /// Periodically exchanges infos with each node of the topology that has no link. Never returns.
    ///
    /// The side with the older topology then gets the newer one, even if its store is retired. A node that has lost its
    /// disk and knows no other node learns that its cluster exists, so nodes that await a new store are included.
    pub(super) async fn announce_to_unlinked_nodes(self: Arc<Self>) {
        let mut in_flight: BTreeMap<NodeId, JoinHandle<()>> = BTreeMap::new();
        loop {
            sleep(ANNOUNCE_INTERVAL).await;
            in_flight.retain(|_, task| !task.is_finished());
            for record in self.linked_nodes_with_new_addr() {
                let node = record.replica.node;
                in_flight.entry(node).or_insert_with(|| tokio::spawn(self.clone().check_announced_addr(record)));
            }
            let topology = self.topology();
            let unlinked = Vec::from_iter(topology.nodes.iter().filter(|record| !self.is_running(record.replica)));
            lock(&self.members).missing_stores.retain(|store| unlinked.iter().any(|record| record.replica == *store));
            for record in unlinked {
                let cluster = self.clone();
                let store = record.replica;
                let node = record.replica.node;
                let addr = self.peer_addr(&lock(&self.members), record);
                let announce = async move {
                    // The dial loop reports why the node is unreachable.
                    let info = cluster.exchange_info(node, &addr).await.ok();
                    if info.as_ref().is_some_and(|i| i.state == BootstrapState::Free && i.member.replica() != store) {
                        lock(&cluster.members).missing_stores.insert(store);
                    } else {
                        lock(&cluster.members).missing_stores.remove(&store);
                    }
                    if let Some(info) = info {
                        cluster.on_node_info(info.clone());
                        cluster.check_for_clone(&info, &addr).await;
                    }
                };
                in_flight.entry(node).or_insert_with(|| tokio::spawn(announce));
            }
        }
    }
}
