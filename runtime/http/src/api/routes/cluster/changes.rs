//! Routes that change the nodes of a cluster and the placement of its slots (docs/operations/runbook.md).
//!
//! Each route responds when its change is recorded. The moves follow in the background. The routes reject unknown
//! fields, because a request with a misspelled `dry_run` or `cancel` would otherwise remove a node.

use super::progress::sorted_ids;
use crate::api::routes::prelude::*;
use std::time::Duration;
use tokio::time::timeout;
use wukong_api::api::{ChangeCluster, ChangeError, ChangeResponse, ClusterChange, SlotMove};
use wukong_api::ids::{NodeId, SlotId, StoreId};
use wukong_api::store::limits::NODE_ID_MAX;
use wukong_types::cluster::changes::{AcceptedChange, PlannedMove};
use wukong_util::limits::SLOTS;

/// Maximum time that a response waits for this node to learn of the change.
const TOPOLOGY_WAIT: Duration = Duration::from_secs(2);

pub fn routes() -> Vec<Route> {
    // The console forwards only the routes that neither retire a store nor reduce the number of replicas.
    routes! { "Cluster":
        remove_nodes.audit(Audit::Always),
        replace_node.audit(Audit::Always),
        repair_node.audit(Audit::Always),
        set_replicas.audit(Audit::Always),
        move_replica.console(&[Write(Cluster)]),
        pause_planner.console(&[Write(Cluster)]),
        resume_planner.console(&[Write(Cluster)]),
    }
}

/// Sends `change` to the leader of the cluster slot.
pub(super) async fn submit(api: &Api, change: ClusterChange, dry_run: bool) -> HandlerResult<AcceptedChange> {
    let cluster = api.cluster.as_ref().ok_or_else(|| HttpError::new(ChangeError::Standalone))?;
    let (topology, moves) = match cluster.change(ChangeCluster { change, dry_run }).await? {
        ChangeResponse::Accepted { topology, moves } => (topology, moves),
        ChangeResponse::Rejected(error @ ChangeError::NotConfirmed { .. }) => {
            return Err(HttpError::new(format!("{error} Add --confirm, or set confirm to true in the request.")));
        }
        ChangeResponse::Rejected(error) => return Err(HttpError::new(error)),
        ChangeResponse::Upgraded { .. } => return Err(HttpError::new("use /cluster/upgrade for an upgrade")),
    };
    if !dry_run {
        // Without this wait, a status request to this node could still report a healthy cluster.
        let mut local = cluster.watch_topology();
        let _ = timeout(TOPOLOGY_WAIT, local.wait_for(|known| known.version >= topology.version)).await;
    }
    let describe = |SlotMove { slot, from, to }: SlotMove| PlannedMove {
        slot: slot.0,
        from: sorted_ids(from),
        to: sorted_ids(to),
    };
    let topology_version = if dry_run { 0 } else { topology.version };
    Ok(Json::new(&AcceptedChange { topology_version, moves: moves.into_iter().map(describe).collect() }))
}

/// Validates the node id in the request field `field`.
pub(super) fn parse_node_id(field: &str, id: u64) -> Result<NodeId, HttpError> {
    let node = u16::try_from(id).ok().filter(|id| (1..=NODE_ID_MAX).contains(id)).map(NodeId);
    node.ok_or_else(|| HttpError::new(format!("{field} needs a node ID from 1 to {NODE_ID_MAX}, but has {id}")))
}

/// Parses the request field `store_id`. Returns `None` if it is empty.
fn parse_store_id(text: &str) -> Result<Option<StoreId>, HttpError> {
    let invalid = |_| HttpError::new("store_id must be hexadecimal, as `wukongim cluster nodes` shows it");
    (!text.is_empty()).then(|| u128::from_str_radix(text, 16).map(StoreId).map_err(invalid)).transpose()
}

async fn remove_nodes(api: ApiState, Call { body, .. }: Call<op::RemoveNodes>) -> HandlerResult<AcceptedChange> {
    let nodes = body.node_ids.0.iter().map(|id| parse_node_id("node_ids", *id)).collect::<Result<Vec<_>, _>>()?;
    if nodes.is_empty() {
        return Err(HttpError::new("node_ids must contain at least one node ID"));
    }
    let change = if body.cancel { ClusterChange::CancelRemove { nodes } } else { ClusterChange::Remove { nodes } };
    submit(&api, change, body.dry_run).await
}

async fn replace_node(api: ApiState, Call { body, .. }: Call<op::ReplaceNode>) -> HandlerResult<AcceptedChange> {
    let node = parse_node_id("node_id", body.node_id)?;
    let store = parse_store_id(&body.store_id)?;
    submit(&api, ClusterChange::Replace { node, store }, body.dry_run).await
}

async fn repair_node(api: ApiState, Call { body, .. }: Call<op::RepairNode>) -> HandlerResult<AcceptedChange> {
    let node = parse_node_id("node_id", body.node_id)?;
    let store = parse_store_id(&body.store_id)?;
    let change = if body.cancel { ClusterChange::CancelRepair { node } } else { ClusterChange::Repair { node, store } };
    submit(&api, change, body.dry_run).await
}

async fn set_replicas(api: ApiState, Call { body, .. }: Call<op::SetReplicas>) -> HandlerResult<AcceptedChange> {
    if body.replicas == 0 {
        return Err(HttpError::new("replicas is required and must be 1, 3 or 5"));
    }
    let factor = body.replicas;
    let is_confirmed = body.confirm || body.dry_run;
    submit(&api, ClusterChange::SetReplicationFactor { factor, is_confirmed }, body.dry_run).await
}

async fn move_replica(api: ApiState, Call { body, .. }: Call<op::MoveReplica>) -> HandlerResult<AcceptedChange> {
    let slot = body.slot.and_then(|slot| u16::try_from(slot).ok()).filter(|slot| *slot <= SLOTS).map(SlotId);
    let slot = slot.ok_or_else(|| HttpError::new(format!("slot is required and must be from 0 to {SLOTS}")))?;
    let from = parse_node_id("from_node_id", body.from_node_id)?;
    let to = parse_node_id("to_node_id", body.to_node_id)?;
    submit(&api, ClusterChange::Move { slot, from, to }, body.dry_run).await
}

async fn pause_planner(api: ApiState, Call { body, .. }: Call<op::PausePlanner>) -> HandlerResult<AcceptedChange> {
    submit(&api, ClusterChange::SetPaused(true), body.dry_run).await
}

async fn resume_planner(api: ApiState, Call { body, .. }: Call<op::ResumePlanner>) -> HandlerResult<AcceptedChange> {
    submit(&api, ClusterChange::SetPaused(false), body.dry_run).await
}
