//! The first start on a restored directory. Only now is it known which nodes and stores there are. All of them have the same rows and
//! change them in the same way, so they begin as replicas that agree.

use crate::Result;
use crate::restore::{Sorter, is_whole};
use crate::rows::Row;
use bytes::Bytes;
use std::path::Path;
use wukong_api::ShardConfig;
use wukong_api::founding::Charter;
use wukong_api::ids::{Incarnation, SlotId};
use wukong_api::store::Family;
use wukong_api::store::keys::{self, table};
use wukong_api::store::rows::{Assignment, Format, Replica};
use wukong_storage::{Bulk, DataDir, RESTORED, file};
use wukong_util::limits::SLOTS;

/// The backup that a directory holds, until it has served.
pub fn restored_from(dir: &Path) -> Result<Option<String>> {
    Ok(file::read_sealed(&dir.join(RESTORED))?.map(|backup| backup.trim().to_owned()))
}

/// Makes a restored directory this node's, and leaves any other alone. If it is interrupted, the next start does it again.
///
/// `adopt_plugins` updates the plugin records in the directory. Its second argument is true for a standalone node.
pub fn adopt(
    dir: &DataDir,
    charter: Option<&Charter>,
    adopt_plugins: impl FnOnce(&Path, bool) -> Result<()>,
) -> Result<()> {
    let (path, me) = (dir.path(), dir.identity());
    let Some(backup) = restored_from(path)? else { return Ok(()) };
    let replicas = charter.iter().flat_map(|c| &c.members).map(|m| Replica { node: m.node, store: m.store }).collect();
    let placement = ShardConfig { node: me.node, replicas, ..ShardConfig::default() };
    let bulk = Bulk::open(path)?;
    for slot in (0..SLOTS).map(SlotId) {
        if !placement.hosts(slot) {
            bulk.remove(slot)?;
        } else if is_whole(&bulk, slot)? {
            assign(&bulk, slot, &placement.voters(slot, me.store))?;
        } else {
            return Err(format!(
                "{} lacks slot {slot} of backup {backup}. Empty it and restore again.",
                path.display()
            ));
        }
    }
    drop(bulk);
    adopt_plugins(path, charter.is_none())?;
    let removed = std::fs::remove_file(path.join(RESTORED)).and_then(|()| file::sync_dir(path));
    removed.map_err(|e| format!("cannot write to {}: {e}.", path.display()))?;
    tracing::info!("this node begins with backup {backup}");
    Ok(())
}

fn assign(bulk: &Bulk, slot: SlotId, voters: &[Replica]) -> Result<()> {
    // No process has this incarnation, so each channel elects a leader when it is needed, as after a restart.
    let leader = voters.first().map(|first| (*first, Incarnation(0)));
    let (mut sorter, mut added) = (Sorter::new(bulk, slot), Ok(()));
    let (from, to) = (keys::single(slot, table::ASSIGNMENT), keys::table_end(slot, table::ASSIGNMENT));
    bulk.freeze().scan(Family::Meta, (&from, &to), false, |key, value| {
        let row = Row { family: Family::Meta, key: Bytes::copy_from_slice(key), value: Bytes::copy_from_slice(value) };
        let assigned = row.decode().map(|old| Assignment { leader, voters: voters.to_vec(), ..old });
        added = assigned.and_then(|new| sorter.add(Family::Meta, key, &new.to_bytes()));
        added.is_ok()
    })?;
    added.and_then(|()| sorter.finish())
}
