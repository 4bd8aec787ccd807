//! Routes for client address discovery (http-api 10), health probes, cluster status and leadership transfer
//! (docs/operations/cluster.md).

use super::super::input::parse_text_list;
use super::{Api, Fields, HandlerResult, HttpError, Params, RouteTable, call_expect_done, clock, node, response};
use crate::metrics::Metric;
use axum::extract::State;
use axum::http::{StatusCode, Uri};
use axum::response::Response;
use bytes::Bytes;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::task::JoinSet;
use wukong_api::api::ApiRequest;
use wukong_api::error::Refusal;
use wukong_api::ids::{NodeId, SlotId, slot_of};
use wukong_api::limits;
use wukong_api::status::ClusterReport;
use wukong_net::cluster::{Addresses, Cluster, ClusterRpc, ProcessInfo};
use wukong_util::limits::SLOTS;
use wukong_util::time_format::format_duration;

pub(super) fn routes(table: RouteTable) -> RouteTable {
    table
        .get("/route", route)
        .post("/route/batch", route_batch)
        .get("/health", health)
        .get("/healthz", healthz)
        .get("/readyz", readyz)
        .get("/cluster/status", status)
        .post("/cluster/transfer", transfer)
        .post("/cluster/confirm_clock", clock::confirm)
}

/// Resolves a node id from a request. Returns the cluster and the node if `id` is another node, `None` if `id` is 0 or
/// the local node, and an error if the node is unknown.
pub(super) fn remote_node(api: &Api, id: u64) -> Result<Option<(&Cluster, NodeId)>, HttpError> {
    if id == 0 || id == api.node_id {
        return Ok(None);
    }
    let remote = api.cluster.as_deref().and_then(|cluster| Some((cluster, cluster.find_remote_node(id)?)));
    remote.map(Some).ok_or_else(|| {
        let ids = api.cluster.as_ref().map(|cluster| Vec::from_iter(cluster.nodes().iter().map(|node| node.0)));
        let members = ids.map_or_else(String::new, |ids| format!(" in a cluster with nodes {ids:?}"));
        HttpError::new(format!("node {id} does not exist; this is node {}{members}", api.node_id))
    })
}

/// Returns the id of each slot's leader node, indexed by slot, with 0 for a slot without a leader. The leaders come
/// from a local shard. Returns `None` if that shard does not respond.
pub(super) async fn slot_leaders(api: &Api) -> Option<Vec<u64>> {
    let Some(cluster) = &api.cluster else { return Some(vec![api.node_id; usize::from(SLOTS)]) };
    Some(cluster.routes().await?.iter().map(|route| route.leader.node().0.into()).collect())
}

async fn node_addresses(api: &Api, id: u64) -> Result<Addresses, HttpError> {
    let Some((cluster, node)) = remote_node(api, id)? else { return Ok(api.addresses.clone()) };
    cluster.addresses(node).await.ok_or_else(|| HttpError::new(format!("node {node} is unreachable")))
}

/// Groups `uids` by the node that they should connect to, and returns each group with that node's addresses. The result
/// has at least one group.
///
/// If the query specifies a node, all uids are assigned to that node. Otherwise, each uid is assigned to the leader of
/// its slot. If that leader is unknown or unreachable, the local node is used, because any node can serve any user.
async fn group_uids_by_node<'a>(
    api: &Api,
    params: &Params,
    uids: Vec<&'a str>,
) -> Result<Vec<(Addresses, Vec<&'a str>)>, HttpError> {
    let select_addresses = |addresses: Addresses| match params.get("intranet") {
        Some("1") => Addresses { tcp_addr: addresses.intranet_tcp_addr, ..Addresses::default() },
        _ => addresses,
    };
    if let Some(node_id_param) = ["node_id", "nodeId", "nodeID"].iter().find_map(|name| params.get(name)) {
        let id = node_id_param.parse().ok().filter(|id| *id != 0);
        let id = id.ok_or_else(|| {
            HttpError::new(format!("node_id must be a positive integer; this is node {}", api.node_id))
        })?;
        return Ok(vec![(select_addresses(node_addresses(api, id).await?), uids)]);
    }
    if uids.is_empty() || api.cluster.is_none() {
        return Ok(vec![(select_addresses(api.addresses.clone()), uids)]);
    }
    let (leaders, mut by_node) = (slot_leaders(api).await.unwrap_or_default(), BTreeMap::<u64, Vec<&str>>::new());
    for uid in uids {
        let leader = leaders.get(usize::from(slot_of(uid, SLOTS).0)).filter(|id| **id != 0);
        by_node.entry(*leader.unwrap_or(&api.node_id)).or_default().push(uid);
    }
    let mut groups = Vec::new();
    for (id, uids) in by_node {
        groups.push((select_addresses(node_addresses(api, id).await.unwrap_or_else(|_| api.addresses.clone())), uids));
    }
    Ok(groups)
}

/// Handles `GET /route`: returns the addresses that a client should connect to.
async fn route(State(api): State<Arc<Api>>, uri: Uri) -> HandlerResult {
    let params = Params::from_uri(&uri);
    let uid = params.get("uid").filter(|uid| !uid.is_empty());
    Ok(response::raw(&group_uids_by_node(&api, &params, Vec::from_iter(uid)).await?[0].0))
}

/// Handles `POST /route/batch`: groups a list of uids by the addresses that they should connect to.
async fn route_batch(State(api): State<Arc<Api>>, uri: Uri, body: Bytes) -> HandlerResult {
    let texts = parse_text_list(&body, limits::LIST_CHANGE_MAX)?;
    let uids = texts.iter().map(|uid| uid.as_str()).collect();
    let groups = group_uids_by_node(&api, &Params::from_uri(&uri), uids).await?.into_iter().map(|(addresses, uids)| {
        let mut group = json!(addresses);
        group["uids"] = uids.into();
        group
    });
    Ok(response::raw(&groups.collect::<Vec<_>>()))
}

/// Checks whether this node is ready to serve requests. If it is ready, returns `(name, message)` warnings about the
/// cluster. If it is not ready, returns the reason as `Err`.
///
/// Slots without a leader cause only a warning, because other nodes could not serve those slots either. If no slot has
/// a leader, the node is not ready.
pub(super) async fn check_readiness(api: &Api) -> Result<Vec<(&'static str, String)>, String> {
    if let Some(reason) =
        api.cluster.as_ref().and_then(|cluster| cluster.no_majority_error()).or_else(|| api.core.not_ready_reason())
    {
        return Err(reason);
    }
    let Some(cluster) = &api.cluster else { return Ok(Vec::new()) };
    let slots_warning = match cluster.count_leaderless_slots().await.ok_or("a shard is not responding")? {
        0 => None,
        n if n < usize::from(SLOTS) => Some(("slots", format!("{n} of {SLOTS} slots have no leader"))),
        _ => return Err("no slot has a leader".to_owned()),
    };
    let unlinked = cluster.unlinked_nodes();
    let links_warning = (!unlinked.is_empty()).then(|| ("links", format!("no link to nodes {unlinked:?}")));
    Ok(links_warning.into_iter().chain(slots_warning).collect())
}

/// Builds the `/health` response of a node that is not ready (HTTP 500).
pub fn unhealthy_response(reason: &str) -> Response {
    response::json(StatusCode::INTERNAL_SERVER_ERROR, &json!({"status": "error", "message": reason}))
}

/// Builds the `/readyz` response of a node that is not ready (HTTP 503).
pub fn not_ready_response(reason: &str) -> Response {
    response::json(StatusCode::SERVICE_UNAVAILABLE, &json!({"ready": false, "reason": reason}))
}

/// Handles `GET /health`: the readiness probe in upstream's format.
async fn health(State(api): State<Arc<Api>>) -> Response {
    check_readiness(&api)
        .await
        .map_or_else(|reason| unhealthy_response(&reason), |_| response::raw(&json!({"status": "ok"})))
}

/// Handles `GET /healthz`: the liveness probe, which always succeeds.
async fn healthz() -> Response {
    response::raw(&json!({"status": "ok"}))
}

/// Handles `GET /readyz`: reports whether clients should be sent to this node.
///
/// A node that rejects messages because its disk is full can still serve other requests, so it stays ready and reports
/// a warning.
async fn readyz(State(api): State<Arc<Api>>) -> Response {
    match check_readiness(&api).await {
        Ok(warnings) => {
            let mut body = json!({"ready": true});
            (api.health_warnings)().into_iter().chain(warnings).for_each(|(name, text)| body[name] = text.into());
            response::raw(&body)
        }
        Err(reason) => not_ready_response(&reason),
    }
}

/// Returns this node's addresses and status. `/cluster/status` uses them, and other nodes request them by RPC.
pub(super) async fn process_info(api: &Api) -> ProcessInfo {
    ProcessInfo {
        addresses: api.addresses.clone(),
        intranet_tcp_addr: api.addresses.intranet_tcp_addr.clone(),
        api_addr: api.cluster.as_ref().map(|cluster| cluster.api_addr.clone()).unwrap_or_default(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        uptime: format_duration(api.started_at.elapsed()),
        connections: node::ShardTotals::collect(api).await.get("connections"),
        clock: clock::status(api).await,
        error: check_readiness(api).await.err().unwrap_or_default(),
    }
}

fn node_json(id: u64, peer_addr: &str, info: Result<ProcessInfo, String>) -> Value {
    let (state, mut row) = match info {
        Ok(info) => {
            let mut row = json!(info);
            row["clock"] = clock::status_json(info.clock);
            (if info.error.is_empty() { "ready" } else { "not ready" }, row)
        }
        Err(reason) => ("unreachable", json!({"error": reason})),
    };
    (row["id"], row["state"], row["peer_addr"]) = (id.into(), state.into(), peer_addr.into());
    row
}

/// Converts the status of the cluster slot (the Raft group that stores the cluster state) to JSON.
fn cluster_slot_json(report: ClusterReport) -> Value {
    let stored = report.stored.map(|mut state| {
        // The stored settings contain a fingerprint of the manager token (the secret that protects the HTTP API). Hide
        // the fingerprint, because an attacker could use it to test guesses of the token. The caller already has the
        // token and does not need the fingerprint.
        state.settings.remove("managerToken");
        let members =
            state.identity.members.iter().map(|member| json!({"id": member.node.0, "peer_addr": member.addr}));
        json!({
            "members": members.collect::<Value>(),
            "feature_level": state.level,
            "settings_revision": state.revision,
            "settings": state.settings,
        })
    });
    let voters: Value = report.voters.iter().map(|node| node.0).collect();
    json!({"leader_id": report.leader.map_or(0, |node| node.0), "voters": voters, "stored": stored})
}

/// Handles `GET /cluster/status`: returns this node's view of the cluster.
///
/// The route works without a quorum, because operators need it most when quorum is lost.
async fn status(State(api): State<Arc<Api>>) -> HandlerResult {
    let mut tasks = JoinSet::new();
    if let Some(cluster) = &api.cluster {
        for peer in cluster.peers.status() {
            let cluster = cluster.clone();
            tasks.spawn(async move {
                let info = match peer.up {
                    Some(_) => cluster.call(peer.node, &ClusterRpc::ProcessInfo).await.map_err(|error| error.msg),
                    None => {
                        Err(peer.last_error.unwrap_or_else(|| "the node has not connected to this node".to_owned()))
                    }
                };
                node_json(peer.node.0.into(), &peer.addr, info)
            });
        }
    }
    let (cluster, mut nodes) = (api.cluster.as_deref(), tasks.join_all().await);
    nodes.push(node_json(api.node_id, cluster.map_or("", |c| &c.info.member.addr), Ok(process_info(&api).await)));
    nodes.sort_by_key(|row| row["id"].as_u64());
    let leaders = slot_leaders(&api).await.ok_or(Refusal::Busy)?;
    for row in &mut nodes {
        row["slots_led"] = leaders.iter().filter(|id| row["id"] == **id).count().into();
    }
    let mut status = json!({
        "cluster_id": cluster.map(|c| format!("{:032x}", c.id)).unwrap_or_default(),
        "node_id": api.node_id,
        "healthy": !leaders.contains(&0) && nodes.iter().all(|row| row["state"] == "ready"),
        "nodes": nodes,
        "slots": leaders.iter().enumerate()
            .map(|(id, leader)| json!({"id": id, "leader_id": leader}))
            .collect::<Value>(),
    });
    if let Some(cluster) = cluster {
        status["cluster_slot"] = cluster_slot_json(cluster.cluster_report().await.ok_or(Refusal::Busy)?);
    }
    Ok(response::raw(&status))
}

/// Handles `POST /cluster/transfer`: transfers the leadership of a slot to the given node.
async fn transfer(State(api): State<Arc<Api>>, body: Bytes) -> HandlerResult {
    let fields = Fields::parse(&body)?;
    let slot = u16::try_from(fields.u64("slot")?).ok().filter(|slot| fields.has("slot") && *slot < SLOTS);
    let slot = slot.ok_or_else(|| HttpError::new(format!("slot is required and must be from 0 to {}", SLOTS - 1)))?;
    let to = u16::try_from(fields.u64("node_id")?).ok().filter(|id| *id != 0);
    let to = to.ok_or_else(|| HttpError::new("node_id is required and must be the id of the slot's new leader"))?;
    // Only checks that the node exists.
    remote_node(&api, to.into())?;
    call_expect_done(&api, ApiRequest::TransferSlot { slot: SlotId(slot), to: NodeId(to) }).await?;
    Ok(response::ok())
}

/// Returns the cluster gauges. A standalone node has none.
pub(super) async fn metrics(api: &Api) -> Vec<Metric> {
    let Some((cluster, leaders)) = api.cluster.as_ref().zip(slot_leaders(api).await) else { return Vec::new() };
    let gauge = |name: &str, help, value: usize| {
        Metric::gauge(format!("wukongim_cluster_{name}"), help).with_value("", value as f64)
    };
    let count_led_by = |node| leaders.iter().filter(|id| **id == node).count();
    vec![
        gauge("nodes", "Nodes in the cluster.", cluster.peers.status().len() + 1),
        gauge("nodes_unlinked", "Cluster nodes to which this node has no link.", cluster.unlinked_nodes().len()),
        gauge("slots_led", "Slots that this node leads.", count_led_by(api.node_id)),
        gauge("slots_leaderless", "Slots that have no leader reachable from this node.", count_led_by(0)),
    ]
}
