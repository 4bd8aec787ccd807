//! Takes a consistent snapshot across all reachable nodes at the start of a backup.
//!
//! Each node opens a RocksDB snapshot and pauses writes until all other nodes have opened theirs. Together, the
//! snapshots equal the state after a simultaneous power loss on all nodes, which is a state that the cluster can
//! recover from.

use crate::restore_info::RestoreInfo;
use crate::snapshots::{BackupRpc, BackupSnapshots, SnapshotRequest};
use crate::{Error, Result, limits, random_name};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use wukong_api::ids::{NodeId, SlotId};
use wukong_api::store::rows::Replica;
use wukong_api::store::topology::{SlotTarget, Topology};
use wukong_net::cluster::Cluster;
use wukong_net::concurrent;
use wukong_net::rpc::Base64Bytes;
use wukong_storage::{PLUGINS_FILE, file};
use wukong_types::backup::{self, DataInfo, SnapshotInfo};
use wukong_util::clock::wall_ms;
use wukong_util::limits::SLOTS;

/// The version of this binary. The backup command and the server must have the same version, because the command itself
/// applies the unapplied entries of each slot's Raft log, and must get the same results as the server.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Returns the value of [`SnapshotInfo::version`]. Two builds of an unreleased version may store different rows.
pub fn snapshot_version() -> String {
    format!("{VERSION}+format{}", crate::repository::FORMAT)
}

/// The stores that a backup can read. Their own rows say which replicas they have and which of these vote.
#[derive(Serialize, Deserialize)]
pub struct StoreLayout {
    /// The stores, of which there are at most `limits::STORES_MAX`.
    pub stores: Vec<Replica>,
    /// The elements of `stores` that may have lost acknowledged writes, and therefore count toward no quorum.
    pub outdated: Vec<Replica>,
    /// The members that each slot had at the bootstrap, indexed by slot id. They are not stored in the slot's rows.
    pub initial_targets: Vec<SlotTarget>,
}

impl StoreLayout {
    /// Creates the layout of `stores`. `topology` is any version of their topology, or `None` for a standalone node.
    pub fn new(stores: Vec<Replica>, topology: Option<&Topology>) -> Self {
        let initial_target = |slot| match topology {
            Some(topology) => topology.initial_target(SlotId(slot)),
            None => SlotTarget { voters: stores.clone(), ..SlotTarget::default() },
        };
        let initial_targets = (0..SLOTS).map(initial_target).collect();
        Self { stores, outdated: Vec::new(), initial_targets }
    }
}

/// Returns the correct value of [`SnapshotInfo::checksum`].
pub(crate) fn compute_checksum(info: &SnapshotInfo) -> u32 {
    let SnapshotInfo { snapshot, version, data, layout, checksum: _ } = info;
    crc32fast::hash(&postcard::to_allocvec(&(snapshot, version, data, layout)).unwrap_or_default())
}

/// Decodes [`SnapshotInfo::layout`]. Returns `None` if it is invalid.
pub(crate) fn decode_layout(info: &SnapshotInfo) -> Option<StoreLayout> {
    let layout: StoreLayout = postcard::from_bytes(&STANDARD.decode(&info.layout.0).ok()?).ok()?;
    (layout.stores.len() <= limits::STORES_MAX && layout.initial_targets.len() == usize::from(SLOTS)).then_some(layout)
}

/// Opens a snapshot on all reachable nodes. `cluster` is `None` for a standalone node.
///
/// The backup command checks whether the nodes are a quorum of each slot, because the snapshots have the slots' voters.
///
/// # Errors
/// Fails if the `PLUGINS` file is unreadable, or if the nodes do not all open their snapshots within the write pause of
/// one second.
pub async fn begin_snapshot(snapshots: &BackupSnapshots, cluster: Option<&Arc<Cluster>>) -> Result<SnapshotInfo> {
    let snapshot = random_name()?;
    let dir = snapshots.storage.dir();
    let plugins = file::read_checksummed(&dir.path().join(PLUGINS_FILE))?;
    let restore_history = RestoreInfo::read(dir.path())?.history();
    // Find the reachable nodes before any node pauses writes. The `Close` request that `end_snapshot` sends serves as
    // the probe, because it has no effect on a snapshot that does not exist yet.
    let peers = end_snapshot(snapshots, cluster, &snapshot).await;
    let stores = match open_together(snapshots, cluster, &peers, &snapshot).await {
        Ok(stores) => stores,
        Err(reason) => {
            end_snapshot(snapshots, cluster, &snapshot).await;
            return Err(Error::Unavailable(format!("the nodes did not all open their snapshots in time ({reason})")));
        }
    };
    tracing::info!("backup started");
    let cluster = dir.identity().cluster.to_string();
    let node_id = backup::NodeId(dir.identity().node.0);
    let info = SnapshotInfo {
        snapshot,
        version: snapshot_version(),
        data: DataInfo { cluster, taken_ms: wall_ms(), node_id, plugins, restore_history },
        layout: backup::Base64Bytes(
            STANDARD.encode(postcard::to_allocvec(&StoreLayout::new(stores, dir.topology().as_ref()))?),
        ),
        checksum: 0,
    };
    Ok(SnapshotInfo { checksum: compute_checksum(&info), ..info })
}

/// Opens the snapshot on this node and on all `peers`, and then resumes their writes. Returns their stores.
async fn open_together(
    snapshots: &BackupSnapshots,
    cluster: Option<&Arc<Cluster>>,
    peers: &[NodeId],
    snapshot: &str,
) -> Result<Vec<Replica>> {
    let responses = broadcast(snapshots, cluster, peers, SnapshotRequest::Open(snapshot.to_owned())).await?;
    broadcast(snapshots, cluster, peers, SnapshotRequest::ResumeWrites(snapshot.to_owned())).await?;
    responses.iter().map(|response| postcard::from_bytes(response).map_err(Error::from)).collect()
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

/// Executes `request` on this node and on all `peers` concurrently, and returns their responses. Fails if any node
/// fails.
async fn broadcast(
    snapshots: &BackupSnapshots,
    cluster: Option<&Arc<Cluster>>,
    peers: &[NodeId],
    request: SnapshotRequest,
) -> Result<Vec<Vec<u8>>> {
    let Some(cluster) = cluster else { return Ok(vec![snapshots.handle(request).await?]) };
    let rpc = &BackupRpc::Backup(request.clone());
    let calls = concurrent::map(peers.to_vec(), concurrent::ALL, |node: NodeId| async move {
        let response = cluster.call::<Base64Bytes>(node, rpc).await.map_err(|e| Error::Unavailable(e.msg))?;
        response.decode().ok_or_else(|| Error::Version(Base64Bytes::DECODE_ERROR.to_owned()))
    });
    let (others, own) = tokio::join!(calls, snapshots.handle(request));
    [own].into_iter().chain(others).collect()
}
