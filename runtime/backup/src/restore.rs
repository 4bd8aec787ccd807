//! Implements `wukongim restore`: writes a backup into a new data directory.
//!
//! The directory has no node identity until a server starts on it (see `adopt.rs`).

use crate::expand::{COMPLETION_TABLE, expand_slot, is_superseded};
use crate::repository::{Manifest, Repository, check_level};
use crate::restore_info::RestoreInfo;
use crate::workers::for_each_slot;
use crate::{Error, Result, limits};
use std::fs;
use std::path::Path;
use wukong_api::ids::{ID_EPOCH_MS, ShardId, SlotId};
use wukong_api::limits::{ID_BLOCK_MS, ID_LEASE_MS};
use wukong_api::store::Family;
use wukong_api::store::keys::{self, NODE_SLOT, table};
use wukong_api::store::levels::{FIRST_LEVEL, marker_key};
use wukong_api::store::rows::{ClockRow, Counter, RowFormat};
use wukong_storage::{BulkDb, PLUGINS_FILE, RESTORED_FILE, RESTORING_FILE, file};
use wukong_util::clock::wall_ms;
use wukong_util::limits::{SHARDS_MAX, SLOTS};
use wukong_util::resources::Resources;

/// Restores a backup into an empty directory, or resumes an interrupted restore of the same backup. Returns the number
/// of slots that were skipped because the interrupted restore had completed them.
///
/// `seq_skip` is the number of seqs that each channel skips at the first start (see `seq_skip.rs`). `None` selects an
/// estimate for each channel.
///
/// # Errors
/// Fails if `dir` is locked or contains other data, if the backup is corrupt or incomplete, if its age allows no
/// estimate, or if I/O fails.
pub fn restore(repository: &Repository, manifest: &Manifest, dir: &Path, seq_skip: Option<u64>) -> Result<usize> {
    // Check before taking the lock as well as after, so that no `LOCK` file is created in an unrelated directory.
    check_target(manifest, dir)?;
    let info = RestoreInfo::new(manifest, seq_skip)?;
    let _lock = BulkDb::lock(dir)?;
    check_target(manifest, dir)?;
    file::write_atomic(dir, RESTORING_FILE, file::append_checksum(&(manifest.identity() + "\n")).as_bytes())?;
    let db = BulkDb::open(dir)?;
    let skipped = for_each_slot("restore", |slot| {
        if is_slot_restored(&db, slot)? {
            return Ok(1);
        }
        let mut ingester = SstIngester::new(&db, slot);
        expand_slot(repository, manifest, slot, &mut |family, key, value| ingester.add(family, key, value))?;
        ingester.finish().map(|()| 0)
    })?;
    reserve_ids(&db, manifest)?;
    if manifest.feature_level > FIRST_LEVEL {
        let marker = marker_key(manifest.feature_level, ShardId(0));
        db.ingest(NODE_SLOT, Family::Raft, std::iter::once((&marker[..], &[][..])))?;
    }
    drop(db);
    if let Some(plugins) = repository.plugins_file(manifest)? {
        file::write_atomic(dir, PLUGINS_FILE, file::append_checksum(&plugins).as_bytes())?;
    }
    info.write(dir)?;
    let renamed = fs::rename(dir.join(RESTORING_FILE), dir.join(RESTORED_FILE)).and_then(|()| file::sync_dir(dir));
    renamed.map_err(|e| Error::File("write to", dir.to_owned(), e))?;
    Ok(skipped.into_iter().sum())
}

/// Fails unless this version supports the backup, and `dir` is empty or contains an interrupted restore of it.
pub fn check_target(manifest: &Manifest, dir: &Path) -> Result<()> {
    check_level("the backup", manifest.feature_level)?;
    let is_ignorable = |name: &str| ["LOCK", "lost+found"].contains(&name) || name.starts_with(RESTORING_FILE);
    let mut files = fs::read_dir(dir).into_iter().flatten().flatten();
    match file::read_checksummed(&dir.join(RESTORING_FILE))? {
        Some(in_progress) if in_progress.trim() == manifest.identity() => Ok(()),
        Some(in_progress) => Err(Error::Usage(format!(
            "{} contains an incomplete restore of backup {}. Select that backup with --backup, or empty the directory",
            dir.display(),
            in_progress.trim()
        ))),
        None if files.all(|file| is_ignorable(&file.file_name().to_string_lossy())) => Ok(()),
        None => Err(Error::Usage(format!(
            "{} is not empty, and restore never overwrites data. Specify a new directory",
            dir.display()
        ))),
    }
}

fn last_key(db: &BulkDb, family: Family, slot: SlotId, table: u8) -> Result<Option<Vec<u8>>> {
    let mut last = None;
    db.snapshot().scan(family, (&keys::singleton(slot, table), &keys::table_end(slot, table)), true, |key, _| {
        last = Some(key.to_vec());
        false
    })?;
    Ok(last)
}

/// Returns whether all rows of `slot` have been restored.
pub fn is_slot_restored(db: &BulkDb, slot: SlotId) -> Result<bool> {
    Ok(last_key(db, Family::Raft, slot, COMPLETION_TABLE)?.is_some())
}

/// Writes the message id reservations so that ids are not reused after the restore. A message id contains a timestamp.
/// A reservation is a time in milliseconds, and the restored server generates only ids with later timestamps.
///
/// New ids are always above all ids in the backup. If the system clock is correct, they are also above the ids that the
/// old server assigned after the backup.
fn reserve_ids(db: &BulkDb, manifest: &Manifest) -> Result<()> {
    // The old server may have assigned more ids after the backup. Their timestamps come from its steady clock, which
    // can be ahead of the system clock. Adding the time since the backup covers this case.
    let now_ms = wall_ms();
    let mut value = manifest.reserved_ms.saturating_add(now_ms.saturating_sub(manifest.taken_ms)).max(now_ms);
    // A node that was down during the backup did not report its reservation, so also check the stored ids. Shifting an
    // id right by 22 bits gives its timestamp, in milliseconds since `ID_EPOCH_MS`.
    for slot in (0..SLOTS).map(SlotId) {
        let newest = last_key(db, Family::Index, slot, table::MESSAGE_ID)?.and_then(|key| keys::parse_message_id(&key));
        value = value.max((newest.unwrap_or(0).max(0) as u64 >> 22) + ID_EPOCH_MS + ID_BLOCK_MS);
    }
    let mut ingester = SstIngester::new(db, NODE_SLOT);
    for shard in (0..SHARDS_MAX).map(ShardId) {
        ingester.add(Family::Raft, &keys::id_block(shard), &Counter { value }.to_bytes())?;
    }
    // For the restored server, the time since the backup is downtime. If that time is too long, the server
    // deletes nothing by age until an operator confirms the clock.
    let steady_ms = manifest.reserved_ms.max(manifest.taken_ms.min(now_ms));
    let mut clock = ClockRow { downtime: manifest.downtime, ..ClockRow::new(steady_ms, value) };
    // The server takes the reservation for measured time, up to the length of a lease, and records only the rest.
    clock.downtime.record(steady_ms, value.min(steady_ms.saturating_add(ID_LEASE_MS)));
    ingester.add(Family::Raft, &keys::singleton(NODE_SLOT, table::CLOCK), &clock.to_bytes())?;
    ingester.finish()
}

/// The unsorted rows of one column family.
#[derive(Default)]
struct RowBuffer {
    /// The concatenated keys and values.
    bytes: Vec<u8>,
    /// The offsets of each row in `bytes`: key start, value start and value end.
    rows: Vec<[usize; 3]>,
}

/// Sorts the rows of a slot and ingests them as SST files, which is several times faster than individual writes.
pub struct SstIngester<'a> {
    db: &'a BulkDb,
    slot: SlotId,
    families: [RowBuffer; Family::ALL.len()],
    /// The size of the keys and values in one buffer at which they are ingested.
    buffer_bytes_max: usize,
    /// Whether some `index` rows were already ingested. If so, a new `index` row is dropped if the database already has
    /// a greater value for its key (see `is_superseded`).
    has_flushed_index: bool,
}

impl<'a> SstIngester<'a> {
    pub fn new(db: &'a BulkDb, slot: SlotId) -> Self {
        let share = Resources::available().memory_bytes / limits::SORT_BUFFER_MEMORY_DIVISOR;
        let buffer_bytes_max = share.min(limits::SORT_BUFFER_BYTES as u64) as usize;
        Self { db, slot, families: Default::default(), buffer_bytes_max, has_flushed_index: false }
    }

    pub fn add(&mut self, family: Family, key: &[u8], value: &[u8]) -> Result<()> {
        if self.families[family as usize].bytes.len() + key.len() + value.len() > self.buffer_bytes_max {
            self.flush(family)?;
        }
        if self.has_flushed_index && is_superseded(self.db, family, key, value)? {
            return Ok(());
        }
        let RowBuffer { bytes, rows } = &mut self.families[family as usize];
        rows.push([0, key.len(), key.len() + value.len()].map(|offset| bytes.len() + offset));
        bytes.extend_from_slice(key);
        bytes.extend_from_slice(value);
        Ok(())
    }

    fn flush(&mut self, family: Family) -> Result<()> {
        let RowBuffer { bytes, mut rows } = std::mem::take(&mut self.families[family as usize]);
        if rows.is_empty() {
            return Ok(());
        }
        let key = |row: &[usize; 3]| &bytes[row[0]..row[1]];
        let value = |row: &[usize; 3]| &bytes[row[1]..row[2]];
        self.has_flushed_index |= family == Family::Index;
        // Sort duplicate keys by descending value, so that deduplication keeps the greatest value.
        rows.sort_by(|a, b| key(a).cmp(key(b)).then_with(|| value(b).cmp(value(a))));
        rows.dedup_by_key(|row| key(row));
        Ok(self.db.ingest(self.slot, family, rows.iter().map(|row| (key(row), value(row))))?)
    }

    /// Ingests the remaining rows. The `raft` column family goes last, because it has the row that [`is_slot_restored`]
    /// checks.
    pub fn finish(mut self) -> Result<()> {
        Family::ALL.into_iter().filter(|family| *family != Family::Raft).try_for_each(|family| self.flush(family))?;
        self.flush(Family::Raft)
    }
}
