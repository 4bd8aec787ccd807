//! Checks an operator's request to start a cluster node from an older copy of its data directory.

use super::StartError;
use bytes::Bytes;
use wukong_api::ids::SlotId;
use wukong_api::store::Family;
use wukong_api::store::keys::{self, NODE_SLOT, table};
use wukong_api::store::replica::{ReplicaState, StoredReplica};
use wukong_api::store::rows::{Replica, RowFormat};
use wukong_api::store::topology::Topology;
use wukong_api::store::versions::StoreVersions;
use wukong_storage::{BulkDb, DataDir};

/// Returns whether the operator has created the file `ACCEPT_ROLLBACK`, and removes that file. The database must not be
/// open yet. `is_confirmed` means that the other nodes have confirmed `topology`, so it is not the copy's stale one.
///
/// # Errors
/// Fails if the copy can commit entries by itself in a slot that may have other voters by now. Its entries could then
/// have the same epoch and index as different committed ones, and Raft would never replace them.
pub(super) fn take_acceptance(
    dir: &DataDir,
    topology: Option<&Topology>,
    is_confirmed: bool,
) -> Result<bool, StartError> {
    if !dir.take_accept_rollback()? {
        return Ok(false);
    }
    if let Some(topology) = topology.filter(|_| dir.has_database()) {
        let db = BulkDb::open_read_only(dir.path())?;
        let store = dir.identity().replica();
        let may_have_other_voters = |slot: &SlotId| {
            !is_confirmed
                || topology.placement(*slot).is_some_and(|p| p.target.voters != [store] || !p.moving_from.is_empty())
        };
        let mut slots = (0..=topology.cluster_slot().0).map(SlotId).filter(may_have_other_voters);
        // The file also replaces corrupt versions, which is the only way to start a cluster of one that has them.
        if has_intact_versions(&db)
            && let Some(slot) = slots.find(|slot| is_only_voter(&db, topology, *slot, store))
        {
            return Err(StartError::Cluster(format!(
                "ACCEPT_ROLLBACK is rejected, because {} is the only voter of slot {slot} according to its own data. \
                 An older copy may then have messages that conflict with those of the other nodes. Put the newest \
                 directory back, or see 'Replace a disk or a node' in docs/operations/runbook.md. The file has been \
                 removed. If the slot still has one replica, create the file again while all other nodes are running. \
                 If the cluster still has one node, start it without the file.",
                dir.path().display()
            )));
        }
    }
    tracing::warn!("found the file ACCEPT_ROLLBACK; joining the cluster even if the data is an older copy");
    Ok(true)
}

fn has_intact_versions(db: &BulkDb) -> bool {
    let row = db.get(Family::Raft, &keys::singleton(NODE_SLOT, table::STORE_VERSIONS));
    row.is_ok_and(|row| row.is_none_or(|row| StoreVersions::decode(&Bytes::from(row)).is_ok()))
}

/// Returns whether `store` is a quorum of the latest configuration in its own log of `slot`. A replica whose
/// configurations are unreadable does not start, so it is no quorum.
fn is_only_voter(db: &BulkDb, topology: &Topology, slot: SlotId, store: Replica) -> bool {
    let (from, to) = StoredReplica::key_range(slot);
    let mut rows = Vec::new();
    let scanned = db.snapshot().scan(Family::Raft, (&from, &to), false, |key, value| {
        rows.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
        true
    });
    let stored = scanned.ok().and_then(|_| StoredReplica::from_rows(rows, store, &topology.initial_target(slot)).ok());
    let config = stored.filter(|stored| stored.row.state == ReplicaState::Active).and_then(|mut s| s.configs.pop());
    config.is_some_and(|(_, config)| config.voters.iter().chain(&config.voters_out).all(|voter| *voter == store))
}
