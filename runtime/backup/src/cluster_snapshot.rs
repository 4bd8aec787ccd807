//! Takes a consistent snapshot across all reachable nodes at the start of a backup.
//!
//! Each node opens a RocksDB snapshot and pauses writes until all other nodes have opened theirs. Together, the
//! snapshots equal the state after a simultaneous power loss on all nodes, which is a state that the cluster can
//! recover from.

use crate::restore_info::{RestoreHistory, RestoreInfo};
use crate::snapshots::{BackupRpc, BackupSnapshots, SnapshotRequest};
use crate::{Error, Result, random_name};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use tokio::task::JoinSet;
use wukong_api::ShardConfig;
use wukong_api::ids::{NodeId, SlotId, StoreId};
use wukong_api::store::rows::Replica;
use wukong_net::cluster::Cluster;
use wukong_net::rpc::Base64Bytes;
use wukong_storage::{PLUGINS_FILE, file};
use wukong_util::clock::wall_ms;
use wukong_util::limits::SLOTS;

/// The version of this binary. The backup command and the server must have the same version, because the command itself
/// applies the unapplied entries of each slot's Raft log, and must get the same results as the server.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The response to `POST /backup/begin`.
#[derive(Serialize, Deserialize, utoipa::ToSchema)]
pub struct SnapshotInfo {
    /// The random name that identifies the snapshot in later requests.
    pub snapshot: String,
    /// The server's version.
    pub version: String,
    /// The cluster id in hex. A standalone node also has a cluster id.
    pub cluster: String,
    /// The time of the snapshot, in milliseconds since the Unix epoch.
    pub taken_ms: u64,
    /// The node that received the `POST /backup/begin` request.
    #[schema(value_type = u16)]
    pub node_id: NodeId,
    /// All nodes that opened the snapshot.
    #[schema(value_type = Vec<u16>)]
    pub nodes: Vec<NodeId>,
    /// For each slot, the nodes in `nodes` that have a replica of the slot. Indexed by slot id. Each inner list is a
    /// majority of the slot's voters.
    #[schema(value_type = Vec<Vec<u16>>)]
    pub replicas: Vec<Vec<NodeId>>,
    /// The contents of the `PLUGINS` file, or `None` if the file does not exist.
    #[schema(required)]
    pub plugins: Option<String>,
    /// The effect of the restores that the data has gone through.
    pub restore_history: RestoreHistory,
    /// The CRC-32 of the other fields, which detects corruption in transit.
    pub checksum: u32,
}

impl SnapshotInfo {
    /// Returns the correct value of `checksum`.
    pub(crate) fn compute_checksum(&self) -> u32 {
        let Self {
            snapshot,
            version,
            cluster,
            taken_ms,
            node_id,
            nodes,
            replicas,
            plugins,
            restore_history,
            checksum: _,
        } = self;
        let fields = (snapshot, version, cluster, taken_ms, node_id, nodes, replicas, plugins, restore_history);
        crc32fast::hash(&postcard::to_allocvec(&fields).unwrap_or_default())
    }
}

/// Opens a snapshot on all reachable nodes. `cluster` is `None` for a standalone node.
///
/// # Errors
/// Fails if the `PLUGINS` file is unreadable, if a majority of some slot's voters is not reachable, or if the nodes do
/// not all open their snapshots within the write pause of one second.
pub async fn begin_snapshot(snapshots: &BackupSnapshots, cluster: Option<&Arc<Cluster>>) -> Result<SnapshotInfo> {
    let (snapshot, dir) = (random_name()?, snapshots.storage.dir());
    let node_id = dir.identity().node;
    let plugins = file::read_checksummed(&dir.path().join(PLUGINS_FILE))?;
    let restore_history = RestoreInfo::read(dir.path())?.history();
    // Find the reachable nodes before any node pauses writes. The `Close` request that `end_snapshot` sends serves as
    // the probe, because it has no effect on a snapshot that does not exist yet.
    let peers = end_snapshot(snapshots, cluster, &snapshot).await;
    let nodes = [&[node_id], &peers[..]].concat();
    let replicas = available_replicas(&cluster.map_or_else(|| vec![node_id], |cluster| cluster.nodes()), &nodes)?;
    for request in [SnapshotRequest::Open(snapshot.clone()), SnapshotRequest::ResumeWrites(snapshot.clone())] {
        if let Err(reason) = broadcast(snapshots, cluster, &peers, request).await {
            end_snapshot(snapshots, cluster, &snapshot).await;
            return Err(Error::Unavailable(format!("the nodes did not all open their snapshots in time ({reason})")));
        }
    }
    tracing::info!("backup started");
    let cluster = dir.identity().cluster.to_string();
    let info = SnapshotInfo {
        snapshot,
        version: VERSION.to_owned(),
        cluster,
        taken_ms: wall_ms(),
        node_id,
        nodes,
        replicas,
        plugins,
        restore_history,
        checksum: 0,
    };
    Ok(SnapshotInfo { checksum: info.compute_checksum(), ..info })
}

/// Closes a snapshot on all reachable nodes and returns the peers that responded.
///
/// An unreachable node closes its snapshot after an idle timeout.
pub async fn end_snapshot(snapshots: &BackupSnapshots, cluster: Option<&Arc<Cluster>>, snapshot: &str) -> Vec<NodeId> {
    let close = SnapshotRequest::Close(snapshot.to_owned());
    // The request fails only on a node whose store is excluded from backups.
    let _ = snapshots.handle(close.clone()).await;
    let Some(cluster) = cluster else { return Vec::new() };
    let responses = cluster.call_linked_nodes::<Base64Bytes>(BackupRpc::Backup(close)).await;
    responses.into_iter().filter_map(|(node, response)| response.ok().map(|_| node)).collect()
}

/// Executes `request` on this node and on all `peers` concurrently. Fails if any node fails.
async fn broadcast(
    snapshots: &BackupSnapshots,
    cluster: Option<&Arc<Cluster>>,
    peers: &[NodeId],
    request: SnapshotRequest,
) -> Result<()> {
    let mut tasks = JoinSet::new();
    for (&node, cluster) in peers.iter().filter_map(|node| Some((node, cluster?.clone()))) {
        let rpc = BackupRpc::Backup(request.clone());
        tasks.spawn(async move {
            cluster.call::<Base64Bytes>(node, &rpc).await.map(drop).map_err(|error| Error::Unavailable(error.msg))
        });
    }
    snapshots.handle(request).await?;
    tasks.join_all().await.into_iter().collect()
}

/// Returns the reachable voters of each slot. Fails unless they are a majority for every slot.
fn available_replicas(members: &[NodeId], reachable: &[NodeId]) -> Result<Vec<Vec<NodeId>>> {
    // Only the node ids of the voters are needed, so any store id (the id of a data directory) will do.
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
        Err(Error::Unavailable(format!(
            "no majority: nodes {missing:?} are unreachable and may have data that the other nodes do not have. \
             Start these nodes"
        )))
    };
    (0..SLOTS).map(slot_replicas).collect()
}
