//! *Adopts* a restored data directory: when the server first starts on the directory, this module adapts the restored
//! data to the node and its cluster.
//!
//! A backup contains no node ids or store ids (the ids of data directories), and the new ids are not known before the
//! first start. All nodes restore the same rows and update them deterministically, so their replicas start out
//! identical.

use crate::Result;
use crate::restore::{SstIngester, is_slot_restored};
use crate::rows::Row;
use bytes::Bytes;
use std::path::Path;
use wukong_api::ShardConfig;
use wukong_api::bootstrap::ClusterIdentity;
use wukong_api::ids::{Incarnation, SlotId};
use wukong_api::store::Family;
use wukong_api::store::keys::{self, table};
use wukong_api::store::rows::{Assignment, Replica, RowFormat};
use wukong_storage::{BulkDb, DataDir, RESTORED_FILE, file};
use wukong_util::limits::SLOTS;

/// Returns the identity (name and hash) of the backup that was restored into `dir`.
///
/// Returns `None` if `dir` is not a restored directory, or if a server has already adopted it.
///
/// # Errors
/// Fails if the `RESTORED` file is unreadable or corrupt.
pub fn restored_from(dir: &Path) -> Result<Option<String>> {
    Ok(file::read_checksummed(&dir.join(RESTORED_FILE))?.map(|backup| backup.trim().to_owned()))
}

/// Assigns a restored directory to this node. Does nothing if the directory was not restored or is already adopted.
///
/// Deletes the slots that this node does not host, and writes the new voters into the [`Assignment`] (leader and
/// members) of every channel. If the process is interrupted, the next start repeats the adoption. `cluster_identity` is
/// `None` for a standalone node.
///
/// `adopt_plugins` must update the plugin records in the directory. Its second argument is true for a standalone node.
///
/// # Errors
/// Fails if a slot that this node hosts is missing or corrupt, if the directory cannot be written, or if
/// `adopt_plugins` fails.
pub fn adopt(
    dir: &DataDir,
    cluster_identity: Option<&ClusterIdentity>,
    adopt_plugins: impl FnOnce(&Path, bool) -> Result<()>,
) -> Result<()> {
    let (path, identity) = (dir.path(), dir.identity());
    let Some(backup) = restored_from(path)? else { return Ok(()) };
    let replicas =
        cluster_identity.iter().flat_map(|c| &c.members).map(|m| Replica { node: m.node, store: m.store }).collect();
    let placement = ShardConfig { node: identity.node, replicas, ..ShardConfig::default() };
    let db = BulkDb::open(path)?;
    for slot in (0..SLOTS).map(SlotId) {
        if !placement.hosts(slot) {
            db.delete_slot(slot)?;
        } else if is_slot_restored(&db, slot)? {
            reassign_channels(&db, slot, &placement.voters(slot, identity.store))?;
        } else {
            return Err(format!(
                "{} is missing slot {slot} of backup {backup}. Empty the directory and restore again.",
                path.display()
            ));
        }
    }
    drop(db);
    adopt_plugins(path, cluster_identity.is_none())?;
    let removed = std::fs::remove_file(path.join(RESTORED_FILE)).and_then(|()| file::sync_dir(path));
    removed.map_err(|e| format!("cannot write to {}: {e}.", path.display()))?;
    tracing::info!(%backup, "starting from restored backup");
    Ok(())
}

/// Sets the voters of every channel in `slot` to `voters`.
fn reassign_channels(db: &BulkDb, slot: SlotId, voters: &[Replica]) -> Result<()> {
    // The incarnation counts the starts of a node, so no process has incarnation 0. The assigned leader therefore looks
    // like a process that has since restarted, and each channel gets a new leader on first use.
    let leader = voters.first().map(|first| (*first, Incarnation(0)));
    let (mut ingester, mut result) = (SstIngester::new(db, slot), Ok(()));
    let (from, to) = (keys::singleton(slot, table::ASSIGNMENT), keys::table_end(slot, table::ASSIGNMENT));
    db.snapshot().scan(Family::Meta, (&from, &to), false, |key, value| {
        let row = Row { family: Family::Meta, key: Bytes::copy_from_slice(key), value: Bytes::copy_from_slice(value) };
        let updated = row.decode().map(|old| Assignment { leader, voters: voters.to_vec(), ..old });
        result = updated.and_then(|new| ingester.add(Family::Meta, key, &new.to_bytes()));
        result.is_ok()
    })?;
    result.and_then(|()| ingester.finish())
}
