//! Serves `/cluster/status` (docs/operations/cluster.md, "Monitor a cluster").

use super::clock::ClockReport;
use super::cluster::{ClientAddresses, process_info, slot_leaders};
use super::cluster_progress::ChangeProgress;
use super::inspect::collect_slot_reports;
use super::prelude::*;
use super::replication::{NodeReplication, Replication};
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::task::JoinSet;
use wukong_api::error::Refusal;
use wukong_api::ids::NodeId;
use wukong_api::status::{ClusterReport, MemberState, SlotReport};
use wukong_api::store::topology::{NodeRecord, NodeState};
use wukong_net::cluster::{ClusterRpc, ProcessInfo};

pub(super) fn routes() -> Vec<Route> {
    routes! { "Cluster": get_cluster_status.console(&[Read(Cluster)]) }
}

/// The state of one node.
pub(super) struct NodeSnapshot {
    /// The node id.
    pub id: NodeId,
    /// The node's record in the topology. `None` on a standalone node.
    pub record: Option<NodeRecord>,
    /// The response of the node's process, or the reason why there is none.
    pub info: Result<ProcessInfo, String>,
}

impl NodeSnapshot {
    /// Returns the node's lifecycle state. A standalone node is active.
    pub fn membership(&self) -> NodeState {
        self.record.as_ref().map_or(NodeState::Active, |record| record.state)
    }

    /// Returns whether the node's replicas can be relied on. A leaving node is not ready, but still replicates.
    fn is_serving(&self) -> bool {
        self.info.as_ref().is_ok_and(|info| {
            info.impairment.is_none() && (info.error.is_empty() || info.error == MemberState::Leaving.to_string())
        })
    }
}

/// The state of the whole cluster, as this node has collected it.
pub(super) struct ClusterSnapshot {
    /// This node's view of the cluster slot. `None` on a standalone node.
    pub report: Option<ClusterReport>,
    /// The nodes of the topology, in ascending order of id.
    pub nodes: Vec<NodeSnapshot>,
    /// One report for each slot whose leader has responded.
    pub slots: Vec<SlotReport>,
}

impl ClusterSnapshot {
    /// Queries all linked nodes. Needs no quorum, and fails only if a local shard does not respond.
    pub async fn collect(api: &Arc<Api>) -> Result<Self, Refusal> {
        let Some(cluster) = &api.cluster else {
            let node = NodeSnapshot { id: NodeId(api.node_id as u16), record: None, info: Ok(process_info(api).await) };
            return Ok(Self { report: None, nodes: vec![node], slots: collect_slot_reports(api).await });
        };
        let (report, mut tasks) = (cluster.cluster_report().await.ok_or(Refusal::Busy)?, JoinSet::new());
        for record in report.topology.nodes.iter().cloned() {
            let api = api.clone();
            tasks.spawn(async move {
                let info = query_node(&api, &record).await;
                NodeSnapshot { id: record.replica.node, record: Some(record), info }
            });
        }
        let slots = collect_slot_reports(api).await;
        let mut nodes = tasks.join_all().await;
        nodes.sort_by_key(|node| node.id);
        Ok(Self { report: Some(report), nodes, slots })
    }
}

/// Returns the response of the process that runs the store of `record`, or the reason why there is none.
async fn query_node(api: &Api, record: &NodeRecord) -> Result<ProcessInfo, String> {
    let node = record.replica.node;
    if record.state == NodeState::AwaitingStore {
        return Err("waiting for the node to start with an empty data directory".to_owned());
    }
    let Some(cluster) = api.cluster.as_deref().filter(|cluster| cluster.node() != node) else {
        return Ok(process_info(api).await);
    };
    if cluster.link(node).is_some() {
        return cluster.call(node, &ClusterRpc::ProcessInfo).await.map_err(|error| error.msg);
    }
    let last_error = cluster.peers.status().into_iter().find(|peer| peer.node == node).and_then(|peer| peer.last_error);
    Err(last_error.unwrap_or_else(|| "the node has not connected to this node".to_owned()))
}

#[derive(Serialize, ToSchema)]
struct NodeStatus {
    id: u64,
    /// `ready`, `impaired` (serving, because too few other nodes are healthy), `not ready` or `unreachable`.
    state: &'static str,
    /// `active`, `joining`, `leaving`, `repairing` or `awaiting_store` (being replaced, and not started again yet).
    membership: &'static str,
    /// The node's failure domain. Empty if it has none.
    zone: String,
    /// The ID of the node's data directory. Empty on a standalone node and while the node awaits a store.
    store_id: String,
    /// The address for other nodes. Empty on a standalone node.
    peer_addr: String,
    slots_led: usize,
    /// The reason why the node is impaired, not ready or unreachable.
    error: String,
    #[serde(flatten)]
    replication: NodeReplication,
    #[serde(flatten)]
    details: Option<NodeDetails>,
}

/// The fields of a node that has responded.
#[derive(Serialize, ToSchema)]
struct NodeDetails {
    #[serde(flatten)]
    addresses: ClientAddresses,
    intranet_tcp_addr: String,
    api_addr: String,
    version: String,
    uptime: String,
    connections: u64,
    clock: ClockReport,
    /// The value of `cluster.settingsRevision` that the node runs.
    settings_revision: u64,
    /// The keys of the settings that only a rolling change needs, such as `cluster.acceptedSecret`, if they are set.
    transitional_settings: Vec<String>,
    /// The highest feature level that the node supports.
    supported_feature_level: u16,
}

impl From<ProcessInfo> for NodeDetails {
    fn from(info: ProcessInfo) -> Self {
        Self {
            addresses: info.addresses.into(),
            intranet_tcp_addr: info.intranet_tcp_addr,
            api_addr: info.api_addr,
            version: info.version,
            uptime: info.uptime,
            connections: info.connections,
            clock: info.clock.into(),
            settings_revision: info.settings.revision,
            transitional_settings: info.settings.transitional_keys,
            supported_feature_level: info.settings.supported_level,
        }
    }
}

/// Returns the name of `state` in the API.
pub(super) const fn membership_name(state: NodeState) -> &'static str {
    match state {
        NodeState::Joining => "joining",
        NodeState::Active => "active",
        NodeState::Leaving => "leaving",
        NodeState::Repairing => "repairing",
        NodeState::AwaitingStore => "awaiting_store",
    }
}

impl NodeStatus {
    /// Describes `node`. `leaders` has the leader of each slot.
    fn new(node: NodeSnapshot, leaders: &[u64], replication: &Replication) -> Self {
        let (state, error) = match &node.info {
            Ok(info) if !info.error.is_empty() => ("not ready", info.error.clone()),
            Ok(ProcessInfo { impairment: Some(impairment), .. }) => ("impaired", impairment.clone()),
            Ok(_) => ("ready", String::new()),
            Err(reason) => ("unreachable", reason.clone()),
        };
        let (id, membership) = (u64::from(node.id.0), node.membership());
        let admitted = node.record.as_ref().filter(|_| membership != NodeState::AwaitingStore);
        let store_id = admitted.map(|record| format!("{:032x}", record.replica.store.0)).unwrap_or_default();
        let (zone, peer_addr) = node.record.map(|record| (record.zone, record.addr)).unwrap_or_default();
        Self {
            id,
            state,
            membership: membership_name(membership),
            zone,
            store_id,
            peer_addr,
            slots_led: leaders.iter().filter(|leader| **leader == id).count(),
            error,
            replication: replication.of_node(node.id),
            details: node.info.ok().map(NodeDetails::from),
        }
    }
}

/// The status of the Raft group that stores the cluster state.
#[derive(Serialize, ToSchema)]
struct ClusterSlot {
    /// 0 if the leader is unknown.
    leader_id: u16,
    voters: Vec<u16>,
    /// Null if this node has not applied a state yet.
    #[schema(required)]
    stored: Option<StoredClusterState>,
}

#[derive(Serialize, ToSchema)]
struct StoredClusterState {
    /// The nodes that bootstrapped the cluster. The current nodes are in `nodes`.
    members: Vec<ClusterMember>,
    feature_level: u16,
    settings_revision: u64,
    /// The settings that must be equal on all nodes.
    settings: BTreeMap<String, String>,
}

#[derive(Serialize, ToSchema)]
struct ClusterMember {
    id: u16,
    peer_addr: String,
}

impl From<ClusterReport> for ClusterSlot {
    fn from(report: ClusterReport) -> Self {
        let stored = report.stored.map(|mut state| {
            // The stored settings contain a fingerprint of the manager token (the secret that protects the HTTP API).
            // Hide the fingerprint, because an attacker could use it to test guesses of the token.
            state.settings.remove("managerToken");
            let members = state.identity.members.into_iter().map(|m| ClusterMember { id: m.node.0, peer_addr: m.addr });
            let (members, feature_level, settings_revision) = (members.collect(), state.level, state.revision);
            StoredClusterState { members, feature_level, settings_revision, settings: state.settings }
        });
        let voters = report.voters.iter().map(|node| node.0).collect();
        Self { leader_id: report.leader.map_or(0, |node| node.0), voters, stored }
    }
}

#[derive(Serialize, ToSchema)]
struct SlotLeader {
    id: usize,
    /// 0 if the slot has no leader.
    leader_id: u64,
}

#[derive(Serialize, ToSchema)]
struct ClusterStatus {
    /// Empty on a standalone node.
    cluster_id: String,
    /// The node that responds.
    node_id: u64,
    /// True if all nodes are ready, all slots have a leader, all replicas are in sync, and `changes` and `moves` are
    /// empty.
    healthy: bool,
    /// The active feature level. `/cluster/upgrade` raises it.
    feature_level: u16,
    /// Increases with each change of the nodes or of the placement of the slots.
    topology_version: u64,
    /// The number of replicas that each slot should have.
    replication_factor: u8,
    /// The number of further nodes that may fail now without an outage. Null if a slot has no majority of running
    /// replicas.
    #[schema(required)]
    failures_survived: Option<usize>,
    /// The number of slots that have no reachable leader, or a voter that is not known to have all data.
    slots_under_replicated: usize,
    /// True if a node that responds has a transitional setting, or another settings revision than the stored one. An
    /// unfinished change does not affect `healthy`.
    settings_change_unfinished: bool,
    /// Weaknesses such as too few zones or differing settings, each with its remedy. They do not affect `healthy`.
    warnings: Vec<String>,
    #[serde(flatten)]
    progress: ChangeProgress,
    nodes: Vec<NodeStatus>,
    slots: Vec<SlotLeader>,
    /// Absent on a standalone node.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    cluster_slot: Option<ClusterSlot>,
}

/// Returns whether one of `nodes` has a transitional setting, or another revision than `stored_revision`.
fn is_settings_change_unfinished(nodes: &[NodeStatus], stored_revision: Option<u64>) -> bool {
    nodes.iter().filter_map(|node| node.details.as_ref()).any(|node| {
        !node.transitional_settings.is_empty() || stored_revision.is_some_and(|stored| stored != node.settings_revision)
    })
}

/// Returns the warnings about nodes whose settings or plugins differ.
fn settings_warnings(api: &Api, report: Option<&ClusterReport>) -> Vec<String> {
    let mut warnings = Vec::from_iter(report.into_iter().flat_map(ClusterReport::settings_warnings));
    warnings.extend(api.cluster.iter().flat_map(|cluster| cluster.settings_warnings()));
    warnings.extend(api.plugins.iter().flat_map(|plugins| plugins.missing_plugin_warnings()));
    warnings.extend(api.plugins.as_ref().and_then(|plugins| plugins.installation_warning()));
    warnings
}

/// Returns a warning for each of `nodes` whose options name none of the others.
fn missing_peers_warnings(nodes: &[NodeSnapshot]) -> impl Iterator<Item = String> {
    nodes.iter().filter(|node| node.info.as_ref().is_ok_and(|info| info.names_no_peers)).filter_map(|node| {
        let peer = nodes.iter().find(|other| other.id != node.id)?.record.as_ref()?;
        Some(format!(
            "node {} names no peers, so it can form a second cluster if its disk is lost or rolled back. Restart it \
             with --join {} (cluster.seed) and without --nodes, or with the node list.",
            node.id, peer.addr
        ))
    })
}

/// Returns this node's view of the cluster: the nodes, the slot leaders, the replicas and the unfinished changes.
///
/// The route works without a quorum, because operators need it most when quorum is lost.
#[utoipa::path(get, path = "/cluster/status")]
async fn get_cluster_status(api: ApiState) -> HandlerResult<ClusterStatus> {
    let ClusterSnapshot { report, nodes, slots } = ClusterSnapshot::collect(&api).await?;
    let leaders = slot_leaders(&api).await.ok_or(Refusal::Busy)?;
    let topology = report.as_ref().map(|report| &report.topology);
    let status = report.as_ref().map(|report| report.topology.status(&report.conditions));
    let progress = match report.as_ref().zip(status.as_ref()) {
        Some((report, status)) => ChangeProgress::new(report, status, &slots).await?,
        None => ChangeProgress::default(),
    };
    // A slot's leader may know of a move before this node's topology has it.
    let is_stable = progress.is_finished() && slots.iter().all(|slot| slot.replica_move.is_none());
    let has_leaders = !leaders.contains(&0) && report.as_ref().is_none_or(|report| report.leader.is_some());
    let placement_warnings = status.iter().flat_map(|status| &status.warnings).map(ToString::to_string);
    let mut warnings = Vec::from_iter(placement_warnings.chain(missing_peers_warnings(&nodes)));
    warnings.extend(settings_warnings(&api, report.as_ref()));
    let serving = nodes.iter().filter(|node| node.is_serving()).map(|node| node.id).collect();
    let replication = Replication::new(slots, serving, report.as_ref());
    let nodes = Vec::from_iter(nodes.into_iter().map(|node| NodeStatus::new(node, &leaders, &replication)));
    let are_nodes_ready = nodes.iter().all(|node| node.state == "ready");
    let slots_under_replicated = replication.under_replicated_slots();
    // The topology counts the running replicas, of which some may still be catching up.
    let failures_survived = status.as_ref().map_or(Some(0), |status| status.failures_survived);
    let stored_revision = report.as_ref().and_then(|report| report.stored.as_ref()).map(|state| state.revision);
    Ok(Json::new(&ClusterStatus {
        cluster_id: api.cluster.as_ref().map(|cluster| format!("{:032x}", cluster.id)).unwrap_or_default(),
        node_id: api.node_id,
        feature_level: api.core.feature_level(),
        healthy: are_nodes_ready && has_leaders && slots_under_replicated == 0 && is_stable,
        topology_version: topology.map_or(0, |topology| topology.version),
        replication_factor: topology.map_or(1, |topology| topology.replication_factor),
        failures_survived: failures_survived.map(|count| count.min(replication.spare_nodes())),
        slots_under_replicated,
        settings_change_unfinished: is_settings_change_unfinished(&nodes, stored_revision),
        warnings,
        progress,
        nodes,
        slots: leaders.into_iter().enumerate().map(|(id, leader_id)| SlotLeader { id, leader_id }).collect(),
        cluster_slot: report.map(ClusterSlot::from),
    }))
}
