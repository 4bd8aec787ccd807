//! `wukongim restore`: a data directory that holds a backup and belongs to no node yet.

use crate::expand::{LAST, expand, is_superseded};
use crate::repository::{Manifest, Repository};
use crate::workers::each_slot;
use crate::{Result, limits, now_ms};
use std::fs;
use std::path::Path;
use wukong_api::ids::{ID_EPOCH_MS, ShardId, SlotId};
use wukong_api::limits::ID_BLOCK_MS;
use wukong_api::store::Family;
use wukong_api::store::keys::{self, NODE_SLOT, table};
use wukong_api::store::rows::{Counter, Format};
use wukong_storage::{Bulk, PLUGINS, RESTORED, RESTORING, file};
use wukong_util::limits::{SHARDS_MAX, SLOTS};

/// Restores into an empty directory, or goes on where it was interrupted. Says how many slots were there already.
pub fn restore(repository: &Repository, manifest: &Manifest, dir: &Path) -> Result<usize> {
    // Also before the lock, which would leave its file among those of somebody else.
    check_target(manifest, dir)?;
    let _lock = Bulk::lock(dir)?;
    check_target(manifest, dir)?;
    file::replace(dir, RESTORING, file::seal(&(manifest.identity() + "\n")).as_bytes())?;
    let bulk = Bulk::open(dir)?;
    let found = each_slot("restore", |slot| {
        if is_whole(&bulk, slot)? {
            return Ok(1);
        }
        let mut sorter = Sorter::new(&bulk, slot);
        expand(repository, manifest, slot, &mut |family, key, value| sorter.add(family, key, value))?;
        sorter.finish().map(|()| 0)
    })?;
    reserve_ids(&bulk, manifest)?;
    drop(bulk);
    if let Some(plugins) = &manifest.plugins {
        file::replace(dir, PLUGINS, file::seal(&repository.get_value::<String>(plugins)?).as_bytes())?;
    }
    let renamed = fs::rename(dir.join(RESTORING), dir.join(RESTORED)).and_then(|()| file::sync_dir(dir));
    renamed.map_err(|e| format!("cannot write to {}: {e}", dir.display()))?;
    Ok(found.into_iter().sum())
}

fn check_target(manifest: &Manifest, dir: &Path) -> Result<()> {
    let is_harmless = |name: &str| ["LOCK", "lost+found"].contains(&name) || name.starts_with(RESTORING);
    let mut files = fs::read_dir(dir).into_iter().flatten().flatten();
    match file::read_sealed(&dir.join(RESTORING))? {
        Some(begun) if begun.trim() == manifest.identity() => Ok(()),
        Some(begun) => Err(format!(
            "{} holds a part of backup {}. Name that one with --backup, or empty the directory",
            dir.display(),
            begun.trim()
        )),
        None if files.all(|file| is_harmless(&file.file_name().to_string_lossy())) => Ok(()),
        None => Err(format!("{} is not empty, and a restore overwrites nothing. Name a new directory", dir.display())),
    }
}

fn last_key(bulk: &Bulk, family: Family, slot: SlotId, table: u8) -> Result<Option<Vec<u8>>> {
    let mut last = None;
    bulk.freeze().scan(family, (&keys::single(slot, table), &keys::table_end(slot, table)), true, |key, _| {
        last = Some(key.to_vec());
        false
    })?;
    Ok(last)
}

/// Whether all rows of a slot were written.
pub fn is_whole(bulk: &Bulk, slot: SlotId) -> Result<bool> {
    Ok(last_key(bulk, Family::Raft, slot, LAST)?.is_some())
}

/// New message ids lie above those of the backup whatever the clock says, and above those given since if it is right.
fn reserve_ids(bulk: &Bulk, manifest: &Manifest) -> Result<()> {
    // Steady time that is ahead of the clock goes on at half its speed.
    let mut value = manifest.reserved_ms.saturating_add(now_ms().saturating_sub(manifest.taken_ms) / 2);
    // A node that was away did not say what it had reserved.
    for slot in (0..SLOTS).map(SlotId) {
        let newest =
            last_key(bulk, Family::Index, slot, table::MESSAGE_ID)?.and_then(|key| keys::parse_message_id(&key));
        value = value.max((newest.unwrap_or(0).max(0) as u64 >> 22) + ID_EPOCH_MS + ID_BLOCK_MS);
    }
    let mut sorter = Sorter::new(bulk, NODE_SLOT);
    for shard in (0..SHARDS_MAX).map(ShardId) {
        sorter.add(Family::Raft, &keys::id_block(shard), &Counter { value }.to_bytes())?;
    }
    sorter.finish()
}

/// Rows one behind the other; and where each begins, where its value does, and where it ends.
#[derive(Default)]
struct Unsorted {
    bytes: Vec<u8>,
    rows: Vec<[usize; 3]>,
}

/// Makes tables of a slot's rows, which is several times faster than writing them one by one.
pub struct Sorter<'a> {
    bulk: &'a Bulk,
    slot: SlotId,
    families: [Unsorted; Family::ALL.len()],
    /// Some rows of `index` are in the database already.
    has_indexed: bool,
}

impl<'a> Sorter<'a> {
    pub fn new(bulk: &'a Bulk, slot: SlotId) -> Self {
        Self { bulk, slot, families: Default::default(), has_indexed: false }
    }

    pub fn add(&mut self, family: Family, key: &[u8], value: &[u8]) -> Result<()> {
        if self.families[family as usize].bytes.len() + key.len() + value.len() > limits::SORTED_BYTES {
            self.flush(family)?;
        }
        if self.has_indexed && is_superseded(self.bulk, family, key, value)? {
            return Ok(());
        }
        let Unsorted { bytes, rows } = &mut self.families[family as usize];
        rows.push([0, key.len(), key.len() + value.len()].map(|at| bytes.len() + at));
        bytes.extend_from_slice(key);
        bytes.extend_from_slice(value);
        Ok(())
    }

    fn flush(&mut self, family: Family) -> Result<()> {
        let Unsorted { bytes, mut rows } = std::mem::take(&mut self.families[family as usize]);
        if rows.is_empty() {
            return Ok(());
        }
        let key = |row: &[usize; 3]| &bytes[row[0]..row[1]];
        let value = |row: &[usize; 3]| &bytes[row[1]..row[2]];
        self.has_indexed |= family == Family::Index;
        rows.sort_by(|a, b| key(a).cmp(key(b)).then_with(|| value(b).cmp(value(a))));
        rows.dedup_by_key(|row| key(row));
        self.bulk.ingest(self.slot, family, rows.iter().map(|row| (key(row), value(row))))
    }

    /// `raft` comes last, with the row that [`is_whole`] looks for.
    pub fn finish(mut self) -> Result<()> {
        Family::ALL.into_iter().filter(|family| *family != Family::Raft).try_for_each(|family| self.flush(family))?;
        self.flush(Family::Raft)
    }
}
