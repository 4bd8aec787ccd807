//! Which node leads what, where clients belong, and whether this node serves (http-api 10, docs/cluster.md).

use super::super::body::text_list;
use super::{Answer, Api, Failed, Members, Params, Table, answer, done, node};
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
use wukong_net::cluster::{About, Addresses, Cluster, ClusterRpc};
use wukong_util::clock_text::elapsed;
use wukong_util::limits::SLOTS;

pub(super) fn routes(table: Table) -> Table {
    table
        .get("/route", route)
        .post("/route/batch", route_batch)
        .get("/health", health)
        .get("/healthz", healthz)
        .get("/readyz", readyz)
        .get("/cluster/status", status)
        .post("/cluster/transfer", transfer)
}

/// The node that a request names, unless that is this one or 0.
pub(super) fn other(api: &Api, id: u64) -> Result<Option<(&Cluster, NodeId)>, Failed> {
    if id == 0 || id == api.node_id {
        return Ok(None);
    }
    let found = api.cluster.as_deref().and_then(|cluster| Some((cluster, cluster.other(id)?)));
    found.map(Some).ok_or_else(|| {
        let ids = api.cluster.as_ref().map(|cluster| Vec::from_iter(cluster.nodes().iter().map(|node| node.0)));
        let members = ids.map_or_else(String::new, |ids| format!(" of the nodes {ids:?}"));
        Failed::new(format!("no such node as {id}; this is node {}{members}", api.node_id))
    })
}

/// The node that leads each slot, or 0.
pub(super) async fn leaders(api: &Api) -> Option<Vec<u64>> {
    let Some(cluster) = &api.cluster else { return Some(vec![api.node_id; usize::from(SLOTS)]) };
    Some(cluster.routes().await?.iter().map(|route| route.leader.node().0.into()).collect())
}

async fn addresses(api: &Api, id: u64) -> Result<Addresses, Failed> {
    let Some((cluster, node)) = other(api, id)? else { return Ok(api.addresses.clone()) };
    cluster.addresses(node).await.ok_or_else(|| Failed::new(format!("node {node} cannot be reached")))
}

/// The users by where they connect best, in at least one group. Any node serves them, so this one stands in for a leader that is missing.
async fn homes<'a>(api: &Api, p: &Params, uids: Vec<&'a str>) -> Result<Vec<(Addresses, Vec<&'a str>)>, Failed> {
    let wanted = |all: Addresses| match p.get("intranet") {
        Some("1") => Addresses { tcp_addr: all.intranet_tcp_addr, ..Addresses::default() },
        _ => all,
    };
    if let Some(named) = ["node_id", "nodeId", "nodeID"].iter().find_map(|name| p.get(name)) {
        let id = named.parse().ok().filter(|id| *id != 0);
        let id = id.ok_or_else(|| Failed::new(format!("no such node; this is node {}", api.node_id)))?;
        return Ok(vec![(wanted(addresses(api, id).await?), uids)]);
    }
    if uids.is_empty() || api.cluster.is_none() {
        return Ok(vec![(wanted(api.addresses.clone()), uids)]);
    }
    let (leaders, mut by_node) = (leaders(api).await.unwrap_or_default(), BTreeMap::<u64, Vec<&str>>::new());
    for uid in uids {
        let leader = leaders.get(usize::from(slot_of(uid, SLOTS).0)).filter(|id| **id != 0);
        by_node.entry(*leader.unwrap_or(&api.node_id)).or_default().push(uid);
    }
    let mut groups = Vec::new();
    for (id, uids) in by_node {
        groups.push((wanted(addresses(api, id).await.unwrap_or_else(|_| api.addresses.clone())), uids));
    }
    Ok(groups)
}

/// GET /route
async fn route(State(api): State<Arc<Api>>, uri: Uri) -> Answer {
    let p = Params::of(&uri);
    let uid = p.get("uid").filter(|uid| !uid.is_empty());
    Ok(answer::raw(&homes(&api, &p, Vec::from_iter(uid)).await?[0].0))
}

/// POST /route/batch
async fn route_batch(State(api): State<Arc<Api>>, uri: Uri, body: Bytes) -> Answer {
    let texts = text_list(&body, limits::LIST_CHANGE_MAX)?;
    let uids = texts.iter().map(|uid| uid.as_str()).collect();
    let groups = homes(&api, &Params::of(&uri), uids).await?.into_iter().map(|(at, uids)| {
        let mut group = json!(at);
        group["uids"] = uids.into();
        group
    });
    Ok(answer::raw(&groups.collect::<Vec<_>>()))
}

/// Why the node does not serve; or else what its cluster lacks. Some slots without a leader are no reason to send clients elsewhere: they
/// have none there either.
pub(super) async fn readiness(api: &Api) -> Result<Vec<(&'static str, String)>, String> {
    if let Some(why) = api.cluster.as_ref().and_then(|cluster| cluster.minority()).or_else(|| api.core.not_ready()) {
        return Err(why);
    }
    let Some(cluster) = &api.cluster else { return Ok(Vec::new()) };
    let slots = match cluster.leaderless().await.ok_or("a shard does not answer")? {
        0 => None,
        n if n < usize::from(SLOTS) => Some(("slots", format!("{n} of {SLOTS} slots have no leader"))),
        _ => return Err("no slot has a leader".to_owned()),
    };
    let unlinked = cluster.unlinked();
    let links = (!unlinked.is_empty()).then(|| ("links", format!("there is no link to the nodes {unlinked:?}")));
    Ok(links.into_iter().chain(slots).collect())
}

/// What `/health` says of a node that does not serve.
pub fn unhealthy(why: &str) -> Response {
    answer::json(StatusCode::INTERNAL_SERVER_ERROR, &json!({"status": "error", "message": why}))
}

/// The same of `/readyz`.
pub fn unready(why: &str) -> Response {
    answer::json(StatusCode::SERVICE_UNAVAILABLE, &json!({"ready": false, "reason": why}))
}

/// GET /health
async fn health(State(api): State<Arc<Api>>) -> Response {
    readiness(&api).await.map_or_else(|why| unhealthy(&why), |_| answer::raw(&json!({"status": "ok"})))
}

/// GET /healthz: the process lives.
async fn healthz() -> Response {
    answer::raw(&json!({"status": "ok"}))
}

/// GET /readyz: whether to send clients here. A node that refuses messages for want of space still serves its clients all else: so it
/// stays ready, and says so.
async fn readyz(State(api): State<Arc<Api>>) -> Response {
    match readiness(&api).await {
        Ok(lacks) => {
            let mut said = json!({"ready": true});
            (api.notices)().into_iter().chain(lacks).for_each(|(name, text)| said[name] = text.into());
            answer::raw(&said)
        }
        Err(why) => unready(&why),
    }
}

pub(super) async fn about(api: &Api) -> About {
    About {
        addresses: api.addresses.clone(),
        intranet_tcp_addr: api.addresses.intranet_tcp_addr.clone(),
        api_addr: api.cluster.as_ref().map(|cluster| cluster.api_addr.clone()).unwrap_or_default(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        uptime: elapsed(api.started.elapsed()),
        connections: node::Totals::of(api).await.get("connections"),
        trouble: readiness(api).await.err().unwrap_or_default(),
    }
}

fn node_row(id: u64, peer_addr: &str, about: Result<About, String>) -> Value {
    let (state, mut row) = match about {
        Ok(about) => (if about.trouble.is_empty() { "ready" } else { "not ready" }, json!(about)),
        Err(why) => ("unreachable", json!({"trouble": why})),
    };
    (row["id"], row["state"], row["peer_addr"]) = (id.into(), state.into(), peer_addr.into());
    row
}

fn cluster_slot(report: ClusterReport) -> Value {
    let stored = report.stored.map(|mut state| {
        // Whoever asks has the token, and could try secrets against its fingerprint.
        state.settings.remove("managerToken");
        let members = state.charter.members.iter().map(|m| json!({"id": m.node.0, "peer_addr": m.addr}));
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

/// GET /cluster/status: as this node sees it. It needs no majority, since it is wanted most when there is none.
async fn status(State(api): State<Arc<Api>>) -> Answer {
    let mut asked = JoinSet::new();
    if let Some(cluster) = &api.cluster {
        for peer in cluster.peers.status() {
            let cluster = cluster.clone();
            asked.spawn(async move {
                let about = match peer.up {
                    Some(_) => cluster.ask(peer.node, &ClusterRpc::About).await.map_err(|failed| failed.msg),
                    None => Err(peer.trouble.unwrap_or_else(|| "it has not dialled this node".to_owned())),
                };
                node_row(peer.node.0.into(), &peer.addr, about)
            });
        }
    }
    let (cluster, mut nodes) = (api.cluster.as_deref(), asked.join_all().await);
    nodes.push(node_row(api.node_id, cluster.map_or("", |c| &c.card.member.addr), Ok(about(&api).await)));
    nodes.sort_by_key(|row| row["id"].as_u64());
    let leaders = leaders(&api).await.ok_or(Refusal::Busy)?;
    for row in &mut nodes {
        row["slots_led"] = leaders.iter().filter(|id| row["id"] == **id).count().into();
    }
    let mut status = json!({
        "cluster_id": cluster.map(|c| format!("{:032x}", c.id)).unwrap_or_default(),
        "node_id": api.node_id,
        "healthy": !leaders.contains(&0) && nodes.iter().all(|row| row["state"] == "ready"),
        "nodes": nodes,
        "slots": leaders.iter().enumerate().map(|(id, leader)| json!({"id": id, "leader_id": leader})).collect::<Value>(),
    });
    if let Some(cluster) = cluster {
        status["cluster_slot"] = cluster_slot(cluster.report().await.ok_or(Refusal::Busy)?);
    }
    Ok(answer::raw(&status))
}

/// POST /cluster/transfer
async fn transfer(State(api): State<Arc<Api>>, body: Bytes) -> Answer {
    let m = Members::parse(&body)?;
    let slot = u16::try_from(m.u64("slot")?).ok().filter(|slot| m.has("slot") && *slot < SLOTS);
    let slot = slot.ok_or_else(|| Failed::new(format!("slot is required: a number from 0 to {}", SLOTS - 1)))?;
    let to = u16::try_from(m.u64("node_id")?).ok().filter(|id| *id != 0);
    let to = to.ok_or_else(|| Failed::new("node_id is required: the node that is to lead the slot"))?;
    other(&api, to.into())?;
    done(&api, ApiRequest::TransferSlot { slot: SlotId(slot), to: NodeId(to) }).await?;
    Ok(answer::ok())
}

/// Nothing of a node alone.
pub(super) async fn metrics(api: &Api) -> Vec<Metric> {
    let Some((cluster, leaders)) = api.cluster.as_ref().zip(leaders(api).await) else { return Vec::new() };
    let gauge =
        |name: &str, help, value: usize| Metric::gauge(format!("wukongim_cluster_{name}"), help).with("", value as f64);
    let led_by = |node| leaders.iter().filter(|id| **id == node).count();
    vec![
        gauge("nodes", "Members of the cluster.", cluster.peers.status().len() + 1),
        gauge("nodes_unlinked", "Members to which this node has no link.", cluster.unlinked().len()),
        gauge("slots_led", "Slots that this node leads.", led_by(api.node_id)),
        gauge("slots_leaderless", "Slots without a leader that this node reaches.", led_by(0)),
    ]
}
