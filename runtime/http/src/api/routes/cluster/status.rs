//! Serves `/cluster/status` (docs/operations/cluster.md, "Monitor a cluster").

use super::progress::change_progress;
use super::replication::Replication;
use super::{client_addresses, process_info, slot_leaders};
use crate::api::routes::clock;
use crate::api::routes::inspect::collect_slot_reports;
use crate::api::routes::prelude::*;
use wukong_api::error::Refusal;
use wukong_api::ids::NodeId;
use wukong_api::status::{ClusterReport, MemberState, SlotReport};
use wukong_api::store::topology::{ChangeError, NodeRecord, NodeState};
use wukong_net::cluster::{ClusterRpc, ProcessInfo};
use wukong_net::concurrent;
use wukong_types::cluster::status::{
    ChangeProgress, ClusterMember, ClusterSlot, ClusterStatus, NodeDetails, NodeStatus, SlotLeader, StoredClusterState,
};

pub fn routes() -> Vec<Route> {
    routes! { "Cluster": get_cluster_status.console(&[Read(Cluster)]) }
}

/// The state of one node.
pub struct NodeSnapshot {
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
pub struct ClusterSnapshot {
    /// This node's view of the cluster slot. `None` on a standalone node.
    pub report: Option<ClusterReport>,
    /// The nodes of the topology, in ascending order of id.
    pub nodes: Vec<NodeSnapshot>,
    /// One report for each slot whose leader has responded.
    pub slots: Vec<SlotReport>,
}

impl ClusterSnapshot {
    /// Queries all linked nodes. Needs no quorum, and fails only if a local shard does not respond.
    pub async fn collect(api: &Api) -> Result<Self, Refusal> {
        let Some(cluster) = &api.cluster else {
            let node = NodeSnapshot { id: NodeId(api.node_id as u16), record: None, info: Ok(process_info(api).await) };
            return Ok(Self { report: None, nodes: vec![node], slots: collect_slot_reports(api).await });
        };
        let report = cluster.cluster_report().await.ok_or(Refusal::Busy)?;
        let nodes = concurrent::map(&report.topology.nodes, concurrent::ALL, |record| async move {
            NodeSnapshot { id: record.replica.node, record: Some(record.clone()), info: query_node(api, record).await }
        });
        let (mut nodes, slots) = tokio::join!(nodes, collect_slot_reports(api));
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
    if cluster.is_store_missing(record.replica) {
        return Err(format!("running with an empty data directory; {}", ChangeError::StoreMismatch(record.replica)));
    }
    let last_error = cluster.peers.status().into_iter().find(|peer| peer.node == node).and_then(|peer| peer.last_error);
    Err(last_error.unwrap_or_else(|| "the node has not connected to this node".to_owned()))
}

fn node_details(info: ProcessInfo) -> NodeDetails {
    NodeDetails {
        addresses: client_addresses(info.addresses),
        intranet_tcp_addr: info.intranet_tcp_addr,
        api_addr: info.api_addr,
        version: info.version,
        uptime: info.uptime,
        connections: info.connections,
        clock: clock::report(info.clock),
        settings_revision: info.settings.revision,
        transitional_settings: info.settings.transitional_keys,
        supported_feature_level: info.settings.supported_level,
    }
}

/// Returns the name of `state` in the API.
pub const fn membership_name(state: NodeState) -> &'static str {
    match state {
        NodeState::Joining => "joining",
        NodeState::Active => "active",
        NodeState::Leaving => "leaving",
        NodeState::Repairing => "repairing",
        NodeState::AwaitingStore => "awaiting_store",
    }
}

/// Describes `node`. `leaders` has the leader of each slot.
fn node_status(node: NodeSnapshot, leaders: &[u64], replication: &Replication) -> NodeStatus {
    let (state, error) = match &node.info {
        Ok(info) if !info.error.is_empty() => ("not ready", info.error.clone()),
        Ok(ProcessInfo { impairment: Some(impairment), .. }) => ("impaired", impairment.clone()),
        Ok(_) => ("ready", String::new()),
        Err(reason) => ("unreachable", reason.clone()),
    };
    let id = u64::from(node.id.0);
    let membership = node.membership();
    let admitted = node.record.as_ref().filter(|_| membership != NodeState::AwaitingStore);
    let store_id = admitted.map(|record| format!("{:032x}", record.replica.store.0)).unwrap_or_default();
    let (zone, peer_addr) = node.record.map(|record| (record.zone, record.addr)).unwrap_or_default();
    NodeStatus {
        id,
        state: state.to_owned(),
        membership: membership_name(membership).to_owned(),
        zone,
        store_id,
        peer_addr,
        slots_led: leaders.iter().filter(|leader| **leader == id).count(),
        error,
        replication: replication.of_node(node.id),
        details: node.info.ok().map(node_details),
    }
}

fn cluster_slot(report: ClusterReport) -> ClusterSlot {
    let stored = report.stored.map(|mut state| {
        // The stored settings contain a fingerprint of the manager token (the secret that protects the HTTP API).
        // Hide the fingerprint, because an attacker could use it to test guesses of the token.
        state.settings.remove("managerToken");
        let members = state.identity.members.into_iter().map(|m| ClusterMember { id: m.node.0, peer_addr: m.addr });
        let members = members.collect();
        let feature_level = state.level;
        let settings_revision = state.revision;
        StoredClusterState { members, feature_level, settings_revision, settings: state.settings }
    });
    let voters = report.voters.iter().map(|node| node.0).collect();
    ClusterSlot { leader_id: report.leader.map_or(0, |node| node.0), voters, stored }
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
            "node {} names no peers, so it can form a second cluster if its disk is rolled back. Restart it with \
             --join {} (cluster.seed) and without --nodes, or with the node list.",
            node.id, peer.addr
        ))
    })
}

async fn get_cluster_status(api: ApiState, _: Call<op::GetClusterStatus>) -> HandlerResult<ClusterStatus> {
    let ClusterSnapshot { report, nodes, slots } = ClusterSnapshot::collect(&api).await?;
    let leaders = slot_leaders(&api).await.ok_or(Refusal::Busy)?;
    let topology = report.as_ref().map(|report| &report.topology);
    let status = report.as_ref().map(|report| report.topology.status(&report.conditions));
    let progress = match report.as_ref().zip(status.as_ref()) {
        Some((report, status)) => change_progress(report, status, &slots).await?,
        None => ChangeProgress::default(),
    };
    // A slot's leader may know of a move before this node's topology has it.
    let is_stable = progress.is_finished() && slots.iter().all(|slot| slot.replica_move.is_none());
    let has_leaders = !leaders.contains(&0) && report.as_ref().is_none_or(|report| report.leader.is_some());
    let placement_warnings = status.iter().flat_map(|status| &status.warnings).map(ToString::to_string);
    let mut warnings = Vec::from_iter(placement_warnings.chain(missing_peers_warnings(&nodes)));
    warnings.extend(settings_warnings(&api, report.as_ref()));
    let serving = nodes.iter().filter(|node| node.is_serving()).map(|node| node.id).collect();
    let replication = Replication::new(slots, serving, report.as_ref(), api.core.feature_level());
    let nodes = Vec::from_iter(nodes.into_iter().map(|node| node_status(node, &leaders, &replication)));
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
        cluster_slot: report.map(cluster_slot),
    }))
}
