//! Upstream's routes for nodes and slots (http-api 16.1, 16.3).

use super::changes::{parse_node_id, submit};
use super::progress::sorted_ids;
use super::status::{ClusterSnapshot, NodeSnapshot, membership_name};
use super::wait_for_leaders;
use crate::api::routes::prelude::*;
use axum::extract::Path;
use wukong_api::api::{ChangeError, ClusterChange, TransferSlot};
use wukong_api::ids::{NodeId, SlotId};
use wukong_api::raft::config::Replica;
use wukong_api::store::topology::{NodeState, Topology};
use wukong_types::cluster::compat::{UpstreamNode, UpstreamNodeList, UpstreamSlot, UpstreamSlotList};
use wukong_util::limits::SLOTS;

pub fn routes() -> Vec<Route> {
    routes! { "Cluster":
        list_nodes,
        list_simple_nodes,
        get_local_node,
        list_all_slots,
        migrate_slot.audit(Audit::Always),
    }
}

fn topology_of(snapshot: &ClusterSnapshot) -> Option<&Topology> {
    snapshot.report.as_ref().map(|report| &report.topology)
}

/// Returns the number of ordinary slots in whose target `node` votes, that are leaving it, and that are moving to it.
fn count_slots(topology: &Topology, node: NodeId) -> [usize; 3] {
    let store_in = |stores: &[Replica]| stores.iter().copied().find(|store| store.node == node);
    let mut voting = 0;
    let mut exports = 0;
    let mut imports = 0;
    for placement in topology.slots.iter().take(SLOTS.into()) {
        let before = store_in(&placement.moving_from);
        let after = store_in(&placement.target.voters);
        voting += usize::from(after.is_some());
        exports += usize::from(before.is_some() && after.is_none());
        imports += usize::from(placement.is_moving() && after.is_some() && after != before);
    }
    [voting, exports, imports]
}

fn upstream_node(snapshot: &ClusterSnapshot, node: &NodeSnapshot) -> UpstreamNode {
    let topology = topology_of(snapshot);
    let info = node.info.as_ref().ok();
    let [slot_count, export_count, import_count] =
        topology.map_or([usize::from(SLOTS), 0, 0], |topology| count_slots(topology, node.id));
    UpstreamNode {
        id: node.id.0,
        role: 0,
        cluster_addr: node.record.as_ref().map(|record| record.addr.clone()).unwrap_or_default(),
        allow_vote: 1,
        is_leader: snapshot.report.as_ref().is_none_or(|report| report.leader == Some(node.id)).into(),
        online: info.is_some().into(),
        api_server_addr: info.map(|info| info.api_addr.clone()).unwrap_or_default(),
        uptime: info.map(|info| info.uptime.clone()).unwrap_or_default(),
        app_version: info.map(|info| info.version.clone()).unwrap_or_default(),
        slot_count,
        slot_leader_count: snapshot.slots.iter().filter(|slot| slot.leader == node.id).count(),
        export_count,
        import_count,
        config_version: topology.map_or(0, |topology| topology.version),
        status: match node.membership() {
            NodeState::AwaitingStore => 1,
            NodeState::Joining => 2,
            NodeState::Active | NodeState::Leaving | NodeState::Repairing => 3,
        },
        status_format: membership_name(node.membership()).to_owned(),
    }
}

async fn upstream_nodes(api: &Api) -> HandlerResult<UpstreamNodeList> {
    let snapshot = ClusterSnapshot::collect(api).await?;
    let data = Vec::from_iter(snapshot.nodes.iter().map(|node| upstream_node(&snapshot, node)));
    Ok(Json::new(&UpstreamNodeList { total: data.len(), data }))
}

async fn list_nodes(api: ApiState, _: Call<op::ListNodes>) -> HandlerResult<UpstreamNodeList> {
    upstream_nodes(&api).await
}

async fn list_simple_nodes(api: ApiState, _: Call<op::ListSimpleNodes>) -> HandlerResult<UpstreamNodeList> {
    upstream_nodes(&api).await
}

async fn get_local_node(api: ApiState, _: Call<op::GetLocalNode>) -> HandlerResult<UpstreamNode> {
    let snapshot = ClusterSnapshot::collect(&api).await?;
    let node = snapshot.nodes.iter().find(|node| u64::from(node.id.0) == api.node_id);
    let node = node.ok_or_else(|| HttpError::new("this node was removed from the cluster; ask another node"))?;
    Ok(Json::new(&upstream_node(&snapshot, node)))
}

fn upstream_slot(snapshot: &ClusterSnapshot, slot: SlotId) -> UpstreamSlot {
    let report = snapshot.slots.iter().find(|report| report.slot == slot);
    let (status, status_format) = match report {
        Some(report) if report.moving_to.is_some() => (2, "leader transfer"),
        Some(_) => (0, "normal"),
        None => (1, "no leader"),
    };
    let placement = topology_of(snapshot).and_then(|topology| topology.placement(slot));
    let target = placement.into_iter().flat_map(|placement| &placement.target.voters).map(|voter| voter.node);
    UpstreamSlot {
        id: slot.0,
        leader_id: report.map_or(0, |report| report.leader.0),
        term: report.map_or(0, |report| report.epoch.0),
        replicas: report.map_or_else(|| sorted_ids(target), |report| sorted_ids(report.voters.iter().copied())),
        channel_count: 0,
        log_index: report.map_or(0, |report| report.committed),
        status,
        status_format: status_format.to_owned(),
    }
}

async fn list_all_slots(api: ApiState, _: Call<op::ListAllSlots>) -> HandlerResult<UpstreamSlotList> {
    let snapshot = ClusterSnapshot::collect(&api).await?;
    let data = Vec::from_iter((0..SLOTS).map(|slot| upstream_slot(&snapshot, SlotId(slot))));
    Ok(Json::new(&UpstreamSlotList { total: data.len(), data }))
}

async fn migrate_slot(
    api: ApiState,
    Path(id): Path<String>,
    Call { body, .. }: Call<op::MigrateSlot>,
) -> HandlerResult {
    let from = parse_node_id("migrate_from", body.migrate_from)?;
    let to = parse_node_id("migrate_to", body.migrate_to)?;
    let slot = id.parse::<u16>().ok().filter(|slot| *slot < SLOTS).map(SlotId);
    let slot = slot.ok_or_else(|| HttpError::new(format!("slot {id:.20} does not exist; use 0 to {}", SLOTS - 1)))?;
    let topology = api.cluster.as_ref().ok_or_else(|| HttpError::new(ChangeError::Standalone))?.topology();
    if topology.placement(slot).is_none_or(|placement| placement.target.voters.iter().all(|voter| voter.node != to)) {
        return submit(&api, ClusterChange::Move { slot, from, to }, false).await.map(|_| ok());
    }
    let leaders = wait_for_leaders(&api, &[slot]).await.unwrap_or_default();
    let leader = leaders.get(usize::from(slot.0)).copied().filter(|leader| *leader != 0);
    let leader = leader.ok_or_else(|| HttpError::new(format!("slot {id} has no leader; try again in a moment")))?;
    if u64::from(from.0) != leader || from == to {
        return Err(HttpError::new(format!(
            "node {to} already has a replica of slot {id}. To transfer the leadership, set migrate_from to {leader}, \
             the leader, and migrate_to to another node."
        )));
    }
    call_ok(&api, TransferSlot { slot, to }).await
}
