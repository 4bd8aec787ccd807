//! The first start on a restored directory. Only now is it known which nodes and stores there are. All of them have the same rows and
//! change them in the same way, so they begin as replicas that agree.

use super::Result;
use super::restore::{Sorter, is_whole};
use super::rows::Row;
use crate::hooks::plugins::Records;
use crate::node::SLOTS;
use crate::storage::{Bulk, DataDir, RESTORED, file};
use bytes::Bytes;
use std::path::Path;
use wukong_core::ShardConfig;
use wukong_core::founding::Charter;
use wukong_core::ids::{Incarnation, SlotId};
use wukong_core::store::Family;
use wukong_core::store::keys::{self, table};
use wukong_core::store::rows::{Assignment, Format, Replica};

/// The backup that a directory holds, until it has served.
pub fn restored_from(dir: &Path) -> Result<Option<String>> {
    Ok(file::read_sealed(&dir.join(RESTORED))?.map(|backup| backup.trim().to_owned()))
}

/// Makes a restored directory this node's, and leaves any other alone. If it is interrupted, the next start does it again.
pub fn adopt(dir: &DataDir, charter: Option<&Charter>) -> Result<()> {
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
    Records::adopt(path, charter.is_none())?;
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
