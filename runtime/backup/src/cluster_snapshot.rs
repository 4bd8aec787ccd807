//! The moment of a backup. No node writes from when it opens its view until all have opened theirs. So the views together are what a
//! power cut at that moment would have left, which is a state that the core knows how to go on from.

use crate::snapshots::{BackupRpc, BackupSnapshots, SnapshotRequest};
use crate::{Result, now_ms, random_name};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use tokio::task::JoinSet;
use wukong_api::ShardConfig;
use wukong_api::ids::{NodeId, SlotId, StoreId};
use wukong_api::store::rows::Replica;
use wukong_net::cluster::Cluster;
use wukong_net::rpc::Base64Bytes;
use wukong_storage::{PLUGINS_FILE, file};
use wukong_util::limits::SLOTS;

/// The command applies entries of the slots' logs, and has to do it as the server would.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The answer of `POST /backup/begin`.
#[derive(Serialize, Deserialize)]
pub struct SnapshotInfo {
    pub snapshot: String,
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
pub async fn begin_snapshot(snapshots: &BackupSnapshots, cluster: Option<&Arc<Cluster>>) -> Result<SnapshotInfo> {
    let (snapshot, dir) = (random_name()?, snapshots.storage.dir());
    let node_id = dir.identity().node;
    let plugins = file::read_checksummed(&dir.path().join(PLUGINS_FILE)).map_err(|e| e.to_string())?;
    // This changes nothing, and shows who answers before anybody has to wait for them.
    let peers = end_snapshot(snapshots, cluster, &snapshot).await;
    let nodes = [&[node_id], &peers[..]].concat();
    let replicas = available_replicas(&cluster.map_or_else(|| vec![node_id], |cluster| cluster.nodes()), &nodes)?;
    for request in [SnapshotRequest::Open(snapshot.clone()), SnapshotRequest::ResumeWrites(snapshot.clone())] {
        if let Err(reason) = broadcast(snapshots, cluster, &peers, request).await {
            end_snapshot(snapshots, cluster, &snapshot).await;
            return Err(format!("the nodes were too slow to open their views at one moment ({reason})"));
        }
    }
    tracing::info!("a backup begins");
    let cluster = dir.identity().cluster.to_string();
    Ok(SnapshotInfo {
        snapshot,
        version: VERSION.to_owned(),
        cluster,
        taken_ms: now_ms(),
        node_id,
        nodes,
        replicas,
        plugins,
    })
}

/// Closes a view, and gives the other nodes that have answered. The rest close it when it is idle.
pub async fn end_snapshot(snapshots: &BackupSnapshots, cluster: Option<&Arc<Cluster>>, snapshot: &str) -> Vec<NodeId> {
    let close = SnapshotRequest::Close(snapshot.to_owned());
    let _never_fails = snapshots.handle(close.clone()).await;
    let Some(cluster) = cluster else { return Vec::new() };
    let responses = cluster.call_linked_nodes::<Base64Bytes>(BackupRpc::Backup(close)).await;
    responses.into_iter().filter_map(|(node, response)| response.ok().map(|_| node)).collect()
}

async fn broadcast(
    snapshots: &BackupSnapshots,
    cluster: Option<&Arc<Cluster>>,
    peers: &[NodeId],
    request: SnapshotRequest,
) -> Result<()> {
    let mut tasks = JoinSet::new();
    for (&node, cluster) in peers.iter().filter_map(|node| Some((node, cluster?.clone()))) {
        let rpc = BackupRpc::Backup(request.clone());
        tasks.spawn(async move { cluster.call::<Base64Bytes>(node, &rpc).await.map(drop).map_err(|error| error.msg) });
    }
    snapshots.handle(request).await?;
    tasks.join_all().await.into_iter().collect()
}

fn available_replicas(members: &[NodeId], reachable: &[NodeId]) -> Result<Vec<Vec<NodeId>>> {
    let store = StoreId::default();
    let replicas = members.iter().map(|&node| Replica { node, store }).collect();
    let placement = ShardConfig { replicas, ..ShardConfig::default() };
    let slot_replicas = |slot| {
        let voters = placement.voters(SlotId(slot), store).into_iter().map(|voter| voter.node);
        let (available, missing): (Vec<_>, Vec<_>) = voters.partition(|node| reachable.contains(node));
        if available.len() > missing.len() {
            return Ok(available);
        }
        let missing = Vec::from_iter(missing.iter().map(|node| node.0));
        Err(format!("no majority: the nodes {missing:?} do not answer, and may have what the others lack. Start them"))
    };
    (0..SLOTS).map(slot_replicas).collect()
}
