//! `wukongim verify`: whether a backup is whole, and whether a restored directory has exactly its rows.

use crate::Result;
use crate::adopt::restored_from;
use crate::expand::{expand_slot, is_superseded};
use crate::repository::{Manifest, Repository};
use crate::workers::for_each_slot;
use std::hash::{BuildHasher, RandomState};
use std::path::Path;
use wukong_api::ids::SlotId;
use wukong_api::store::Family;
use wukong_storage::{BulkDb, PLUGINS_FILE, file};

/// What is wrong: at most one thing for each slot. An error means that it could not be checked.
pub fn verify(repository: &Repository, manifest: &Manifest, dir: Option<&Path>) -> Result<Vec<String>> {
    if let Some(dir) = dir
        && restored_from(dir)?.is_none()
    {
        return Err(format!(
            "{} is not as `wukongim restore` leaves a directory. Compare it after the restore has ended and before a server starts \
             with it; later use `wukongim check-data`",
            dir.display()
        ));
    }
    let _lock = dir.map(BulkDb::lock).transpose()?;
    let db = dir.map(BulkDb::open_read_only).transpose()?;
    let problems = for_each_slot("verify", |slot| {
        let result = match &db {
            // Few slots have rows that are superseded, and to tell them takes a read for each row.
            Some(db) => compare_slot(repository, manifest, slot, db, false)
                .or_else(|_| compare_slot(repository, manifest, slot, db, true)),
            None => expand_slot(repository, manifest, slot, &mut |_, _, _| Ok(())),
        };
        Ok(result.err().map(|reason| format!("slot {slot}: {reason}")))
    })?;
    Ok(problems.into_iter().flatten().chain(verify_plugins(repository, manifest, dir).err()).collect())
}

/// Refuses unless `newest` is whole, and of the same server as the `old` backups. A server that has lost its disk starts empty, and
/// its nightly backups must not push out those that have the data.
pub fn check_safe_to_prune(repository: &Repository, newest: &Manifest, old: &[String]) -> Result<()> {
    let differs = |old: &Manifest| old.cluster != newest.cluster || (newest.messages == 0 && old.messages > 0);
    if let Some(other) = old.iter().filter_map(|name| repository.read_manifest(name).ok()).find(differs) {
        return Err(format!(
            "backup {} ({} messages) looks like that of another server than {} ({} messages). If the older one is no longer \
             needed, as after a restore, run `wukongim backup prune` with --force",
            newest.name, newest.messages, other.name, other.messages
        ));
    }
    verify(repository, newest, None)?
        .pop()
        .map_or(Ok(()), |reason| Err(format!("the newest backup is not whole: {reason}")))
}

fn verify_plugins(repository: &Repository, manifest: &Manifest, dir: Option<&Path>) -> Result<()> {
    let expected = manifest.plugins.as_ref().map(|object| repository.get_value::<String>(object)).transpose()?;
    match dir {
        Some(dir) if file::read_checksummed(&dir.join(PLUGINS_FILE))? != expected => {
            Err(format!("{PLUGINS_FILE} differs from the backup"))
        }
        _ => Ok(()),
    }
}

/// Of rows in any order: how many, and the sum of their hashes.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct RowChecksum {
    rows: u64,
    hash_sum: u64,
}

fn compare_slot(
    repository: &Repository,
    manifest: &Manifest,
    slot: SlotId,
    db: &BulkDb,
    skip_superseded: bool,
) -> Result<()> {
    let hasher = RandomState::new();
    let add = |sum: &mut RowChecksum, key: &[u8], value: &[u8]| {
        *sum = RowChecksum { rows: sum.rows + 1, hash_sum: sum.hash_sum.wrapping_add(hasher.hash_one((key, value))) };
    };
    let mut expected = [RowChecksum::default(); Family::ALL.len()];
    expand_slot(repository, manifest, slot, &mut |family, key, value| {
        if !(skip_superseded && is_superseded(db, family, key, value)?) {
            add(&mut expected[family as usize], key, value);
        }
        Ok(())
    })?;
    for (family, expected) in Family::ALL.into_iter().zip(expected) {
        let mut actual = RowChecksum::default();
        db.snapshot().scan(family, (&slot.0.to_be_bytes(), &(slot.0 + 1).to_be_bytes()), false, |key, value| {
            add(&mut actual, key, value);
            true
        })?;
        if actual != expected {
            let (name, actual, expected) = (family.name(), actual.rows, expected.rows);
            return Err(format!("the directory's {actual} rows of `{name}` differ from the backup's {expected}"));
        }
    }
    Ok(())
}
