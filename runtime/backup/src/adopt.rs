//! *Adopts* a restored data directory: when the server first starts on the directory, this module adapts the restored
//! data to the node and its cluster.
//!
//! A backup contains no node ids or store ids (the ids of data directories), and the new ids are not known before the
//! first start. All nodes restore the same rows and update them deterministically, so their replicas start out
//! identical.

use crate::restore::is_slot_restored;
use crate::restore_info::RestoreInfo;
use crate::rows::Row;
use crate::seq_skip::{read_row, skip_rows};
use crate::{Error, Result, limits};
use bytes::Bytes;
use std::path::Path;
use wukong_api::ids::SlotId;
use wukong_api::store::Family;
use wukong_api::store::keys::{self, table};
use wukong_api::store::levels::FEATURE_LEVEL;
use wukong_api::store::rows::{AppliedIndex, GenerationRow, Replica, RowFormat};
use wukong_api::store::topology::Topology;
use wukong_storage::{BulkDb, DataDir, RESTORED_FILE, file, restored_from};
use wukong_util::limits::SLOTS;

/// Assigns a restored directory to this node, unless the directory was not restored or is already adopted. Returns the
/// directory's [`RestoreInfo`] in either case.
///
/// Deletes the slots that this node does not host, skips seqs in every channel, and sets the restore epoch. If the
/// process is interrupted, the next start completes the adoption. `topology` is that of the newly bootstrapped
/// cluster, or `None` for a standalone node.
///
/// `adopt_plugins` must update the plugin records in the directory. Its second argument is true for a standalone node.
///
/// # Errors
/// Fails if the node has not bootstrapped the cluster, if a slot that it hosts is missing or corrupt, if the directory
/// cannot be written, or if `adopt_plugins` fails.
pub fn adopt<E: std::error::Error + Send + Sync + 'static>(
    dir: &DataDir,
    topology: Option<&Topology>,
    adopt_plugins: impl FnOnce(&Path, bool) -> std::result::Result<(), E>,
) -> Result<RestoreInfo> {
    let path = dir.path();
    let identity = dir.identity();
    let mut info = RestoreInfo::read(path)?;
    let Some(backup) = restored_from(path)? else { return Ok(info) };
    let own = Replica { node: identity.node, store: identity.store };
    let members = topology.map_or_else(|| vec![own], |topology| topology.bootstrap_members.clone());
    if !members.contains(&own) {
        return Err(Error::Usage(format!(
            "{} was restored from backup {backup}, and cannot join a running cluster. Use an empty data directory.",
            path.display()
        )));
    }
    let db = BulkDb::open(path)?;
    db.check_level(FEATURE_LEVEL)?;
    info.set_epoch(members.iter().map(|member| member.store))?;
    info.write(path)?;
    record_slot_indexes(&db, path, &mut info)?;
    for slot in (0..SLOTS).map(SlotId) {
        if topology.is_some_and(|topology| !topology.initial_target(slot).voters.contains(&own)) {
            db.delete_slot(slot)?;
        } else if is_slot_restored(&db, slot)? {
            adopt_channels(&db, slot, &info)?;
        } else {
            return Err(Error::Corrupt(format!(
                "{} is missing slot {slot} of backup {backup}. Empty the directory and restore again.",
                path.display()
            )));
        }
    }
    drop(db);
    adopt_plugins(path, topology.is_none()).map_err(|e| Error::Plugins(e.into()))?;
    let removed = std::fs::remove_file(path.join(RESTORED_FILE)).and_then(|()| file::sync_dir(path));
    removed.map_err(|e| Error::File("write to", path.to_owned(), e))?;
    tracing::info!(%backup, restore_epoch = info.epoch, seq_skip = info.seq_skip, "starting from restored backup");
    Ok(info)
}

/// Stores the last index of every slot before any slot is deleted, because a slot can move to this node later.
fn record_slot_indexes(db: &BulkDb, dir: &Path, info: &mut RestoreInfo) -> Result<()> {
    if !info.slot_indexes.is_empty() {
        return Ok(());
    }
    for slot in (0..SLOTS).map(SlotId) {
        let applied = read_row::<AppliedIndex>(db, Family::Meta, keys::singleton(slot, table::APPLIED))?;
        info.slot_indexes.push(applied.map_or(0, |applied| applied.index));
    }
    info.write(dir)
}

/// Makes each channel in `slot` skip the seqs that `info` specifies.
fn adopt_channels(db: &BulkDb, slot: SlotId, info: &RestoreInfo) -> Result<()> {
    let write = |rows: &[Row]| db.write(rows.iter().map(|row| (row.family, &row.key[..], &row.value[..])));
    let mut rows = Vec::new();
    let mut result = Ok(());
    let (from, to) = keys::table_range(slot, table::GENERATION);
    db.snapshot().scan(Family::Meta, (&from, &to), false, |key, value| {
        let row = Row { family: Family::Meta, key: Bytes::copy_from_slice(key), value: Bytes::copy_from_slice(value) };
        result = adopt_channel(db, slot, row, info).and_then(|channel_rows| {
            rows.extend(channel_rows);
            if rows.len() < limits::ADOPT_BATCH_ROWS { Ok(()) } else { Ok(write(&std::mem::take(&mut rows))?) }
        });
        result.is_ok()
    })?;
    result.and_then(|()| if rows.is_empty() { Ok(()) } else { Ok(write(&rows)?) })
}

/// Returns the updated rows of the channel whose generation row is `row`. They must be written atomically.
fn adopt_channel(db: &BulkDb, slot: SlotId, row: Row, info: &RestoreInfo) -> Result<Vec<Row>> {
    let old: GenerationRow = row.decode()?;
    // If the flag is clear, an interrupted start has already skipped the seqs.
    let may_skip = info.history().skipped_seqs > 0 && old.is_from_backup;
    let mut rows = Vec::new();
    if may_skip {
        let channel = keys::parse_channel(&row.key).ok_or_else(|| row.corruption_error())?;
        rows = skip_rows(db, (slot, &channel, old.generation), info)?;
    }
    let has_deletions = old.has_deletions || !rows.is_empty();
    let new = GenerationRow { has_deletions, is_from_backup: false, ..old };
    rows.push(Row { value: new.to_bytes(), ..row });
    Ok(rows)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::skip_estimate::SkipEstimate;
    use wukong_api::ids::{ChannelKey, Position};
    use wukong_api::store::retention::Deletions;
    use wukong_api::store::rows::ChannelHead;
    use wukong_types::restore::RestoreHistory;

    #[test]
    fn repeated_adoption_keeps_the_index_of_a_deleted_slot() {
        let dir = tempfile::tempdir().unwrap();
        let db = BulkDb::open(dir.path()).unwrap();
        let (key, row) = (keys::singleton(SlotId(3), table::APPLIED), AppliedIndex { index: 9 }.to_bytes());
        db.write(std::iter::once((Family::Meta, &key[..], &row[..]))).unwrap();
        for _ in 0..2 {
            let mut info = RestoreInfo::read(dir.path()).unwrap();
            record_slot_indexes(&db, dir.path(), &mut info).unwrap();
            db.delete_slot(SlotId(3)).unwrap();
            assert!(info.new_channel_skip().is_restored(SlotId(3), 9));
        }
    }

    #[test]
    fn deleted_messages_raise_the_estimated_skip() {
        let dir = tempfile::tempdir().unwrap();
        let db = BulkDb::open(dir.path()).unwrap();
        let (slot, channel) = (SlotId(0), ChannelKey { id: "g".into(), kind: 2 });
        let estimate = Some(SkipEstimate { taken_ms: 0, is_incomplete: false });
        // An earlier restore must not hide deletions.
        let backup = RestoreHistory { epoch: 1, skipped_seqs: 1_000 };
        let info = RestoreInfo { estimate, backup, epoch: 86_400_000, seq_skip: 112_000, ..RestoreInfo::default() };
        let (head_key, deletions_key) = (keys::head(slot, &channel), keys::deletions(slot, 7));
        for (first, index, skip) in [(1, 10, 25_610), (2, 10, 25_609), (1, 500_000, 112_000)] {
            let end = Position { index, ..Position::default() };
            let head = ChannelHead { generation: 7, end, ..ChannelHead::default() }.to_bytes();
            let seqs = std::iter::once(first..index + 1).collect();
            let deletions = Deletions { seqs, ..Deletions::empty(&channel) }.to_bytes();
            let rows = [(Family::Raft, &head_key[..], &head[..]), (Family::Meta, &deletions_key[..], &deletions[..])];
            db.write(rows.into_iter()).unwrap();
            let rows = skip_rows(&db, (slot, &channel, 7), &info).unwrap();
            let head = rows.iter().find(|row| row.family == Family::Raft && row.key == head_key).unwrap();
            assert_eq!(head.decode::<ChannelHead>().unwrap().end.index, index + skip);
        }
    }

    /// The backup is from a restored server, and was taken between the creation of the channel and its first write.
    #[test]
    fn channel_without_log_keeps_earlier_skip_in_restore_without_skip() {
        let dir = tempfile::tempdir().unwrap();
        let db = BulkDb::open(dir.path()).unwrap();
        let (slot, channel) = (SlotId(0), ChannelKey { id: "g".into(), kind: 2 });
        let backup = RestoreHistory { epoch: 1, skipped_seqs: 1_000 };
        let info = RestoreInfo { backup, ..RestoreInfo::default() };
        let head_key = keys::head(slot, &channel);
        let new_log_end = || {
            let value =
                GenerationRow { generation: 7, has_deletions: true, is_from_backup: true, ..<_>::default() }.to_bytes();
            let row = Row { family: Family::Meta, key: keys::generation_row(slot, &channel), value };
            let rows = adopt_channel(&db, slot, row, &info).unwrap();
            let head = rows.iter().find(|row| row.family == Family::Raft && row.key == head_key);
            head.map(|row| row.decode::<ChannelHead>().unwrap().end.index)
        };
        assert_eq!(new_log_end(), Some(1_000));
        let end = Position { index: 1_005, ..Position::default() };
        let head = ChannelHead { generation: 7, end, ..ChannelHead::default() }.to_bytes();
        db.write(std::iter::once((Family::Raft, &head_key[..], &head[..]))).unwrap();
        assert_eq!(new_log_end(), None, "a channel with a log must stay unchanged");
    }
}
