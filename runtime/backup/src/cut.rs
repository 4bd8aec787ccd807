//! The moment of a backup. No node writes from when it opens its view until all have opened theirs. So the views together are what a
//! power cut at that moment would have left, which is a state that the core knows how to go on from.

use crate::views::{BackupRpc, Request, Views};
use crate::{Result, now_ms, random_name};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use tokio::task::JoinSet;
use wukong_api::ShardConfig;
use wukong_api::ids::{NodeId, SlotId, StoreId};
use wukong_api::store::rows::Replica;
use wukong_net::cluster::Cluster;
use wukong_net::rpc::Packed;
use wukong_storage::{PLUGINS, file};
use wukong_util::limits::SLOTS;

/// The command applies entries of the slots' logs, and has to do it as the server would.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The answer of `POST /backup/begin`.
#[derive(Serialize, Deserialize)]
pub struct Cut {
    pub view: String,
    pub version: String,
    /// The id of the cluster; a single server has one too.
    pub cluster: String,
    pub taken_ms: u64,
    /// The node that was asked.
    pub node_id: NodeId,
    /// All that have the view.
    pub nodes: Vec<NodeId>,
    /// For each slot, those of them that have a replica. They are a majority of its voters.
    pub replicas: Vec<Vec<NodeId>>,
    /// The text of the file `PLUGINS`.
    pub plugins: Option<String>,
}

/// Opens a view at all nodes that answer.
pub async fn begin(views: &Views, cluster: Option<&Arc<Cluster>>) -> Result<Cut> {
    let (view, dir) = (random_name()?, views.storage.dir());
    let node_id = dir.identity().node;
    let plugins = file::read_sealed(&dir.path().join(PLUGINS)).map_err(|e| e.to_string())?;
    // This changes nothing, and shows who answers before anybody has to wait for them.
    let others = end(views, cluster, &view).await;
    let nodes = [&[node_id], &others[..]].concat();
    let replicas = replicas(&cluster.map_or_else(|| vec![node_id], |cluster| cluster.nodes()), &nodes)?;
    for request in [Request::Open(view.clone()), Request::Release(view.clone())] {
        if let Err(why) = ask_all(views, cluster, &others, request).await {
            end(views, cluster, &view).await;
            return Err(format!("the nodes were too slow to open their views at one moment ({why})"));
        }
    }
    tracing::info!("a backup begins");
    let cluster = dir.identity().cluster.to_string();
    Ok(Cut { view, version: VERSION.to_owned(), cluster, taken_ms: now_ms(), node_id, nodes, replicas, plugins })
}

/// Closes a view, and gives the other nodes that have answered. The rest close it when it is idle.
pub async fn end(views: &Views, cluster: Option<&Arc<Cluster>>, view: &str) -> Vec<NodeId> {
    let close = Request::Close(view.to_owned());
    let _never_fails = views.answer(close.clone()).await;
    let Some(cluster) = cluster else { return Vec::new() };
    let answers = cluster.ask_linked::<Packed>(BackupRpc::Backup(close)).await;
    answers.into_iter().filter_map(|(node, answer)| answer.ok().map(|_| node)).collect()
}

async fn ask_all(views: &Views, cluster: Option<&Arc<Cluster>>, others: &[NodeId], request: Request) -> Result<()> {
    let mut asked = JoinSet::new();
    for (&node, cluster) in others.iter().filter_map(|node| Some((node, cluster?.clone()))) {
        let rpc = BackupRpc::Backup(request.clone());
        asked.spawn(async move { cluster.ask::<Packed>(node, &rpc).await.map(drop).map_err(|failed| failed.msg) });
    }
    views.answer(request).await?;
    asked.join_all().await.into_iter().collect()
}

fn replicas(members: &[NodeId], present: &[NodeId]) -> Result<Vec<Vec<NodeId>>> {
    let store = StoreId::default();
    let replicas = members.iter().map(|&node| Replica { node, store }).collect();
    let placement = ShardConfig { replicas, ..ShardConfig::default() };
    let of_slot = |slot| {
        let voters = placement.voters(SlotId(slot), store).into_iter().map(|voter| voter.node);
        let (here, missing): (Vec<_>, Vec<_>) = voters.partition(|node| present.contains(node));
        if here.len() > missing.len() {
            return Ok(here);
        }
        let missing = Vec::from_iter(missing.iter().map(|node| node.0));
        Err(format!("no majority: the nodes {missing:?} do not answer, and may have what the others lack. Start them"))
    };
    (0..SLOTS).map(of_slot).collect()
}
