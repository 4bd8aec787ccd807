//! Implements `wukongim verify`: checks that a backup is complete and valid, and optionally that a restored directory
//! contains exactly the backup's rows.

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

/// Verifies a backup and, if `dir` is given, compares the restored directory with it.
///
/// Returns the problems found: at most one per slot, and one for the plugin records. An empty list means success.
///
/// # Errors
/// Fails if the check cannot run, for example because `dir` is locked or is not a freshly restored directory.
pub fn verify(repository: &Repository, manifest: &Manifest, dir: Option<&Path>) -> Result<Vec<String>> {
    if let Some(dir) = dir
        && restored_from(dir)?.is_none()
    {
        return Err(format!(
            "{} is not a freshly restored directory. Verify it after the restore has finished and before a server \
             starts on it. After that, use `wukongim check-data`",
            dir.display()
        ));
    }
    let _lock = dir.map(BulkDb::lock).transpose()?;
    let db = dir.map(BulkDb::open_read_only).transpose()?;
    let problems = for_each_slot("verify", |slot| {
        let result = match &db {
            // If several index rows have the same key, a restore keeps only one, and the others are *superseded*. Few
            // slots have superseded rows, and detecting them costs one read per row. So detect them only if the first
            // comparison fails.
            Some(db) => compare_slot(repository, manifest, slot, db, false)
                .or_else(|_| compare_slot(repository, manifest, slot, db, true)),
            None => expand_slot(repository, manifest, slot, &mut |_, _, _| Ok(())),
        };
        Ok(result.err().map(|reason| format!("slot {slot}: {reason}")))
    })?;
    Ok(problems.into_iter().flatten().chain(verify_plugins(repository, manifest, dir).err()).collect())
}

/// Checks that it is safe to delete the backups that `old` names and to keep `newest`.
///
/// A server that has lost its disk starts empty, and its scheduled backups are empty too. These backups must not cause
/// the older backups, which still have the data, to be pruned.
///
/// # Errors
/// Fails if `newest` does not pass [`verify`], belongs to a different cluster than an old backup, or has no messages
/// while an old backup has some.
pub fn check_safe_to_prune(repository: &Repository, newest: &Manifest, old: &[String]) -> Result<()> {
    let differs = |old: &Manifest| old.cluster != newest.cluster || (newest.messages == 0 && old.messages > 0);
    if let Some(other) = old.iter().filter_map(|name| repository.read_manifest(name).ok()).find(differs) {
        return Err(format!(
            "backup {} ({} messages) appears to be from a different server than backup {} ({} messages). If the \
             older backup is no longer needed, for example after a restore, run `wukongim backup prune` with --force",
            newest.name, newest.messages, other.name, other.messages
        ));
    }
    verify(repository, newest, None)?
        .pop()
        .map_or(Ok(()), |reason| Err(format!("the newest backup failed verification: {reason}")))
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

/// An order-independent checksum of a set of rows: their count and the sum of their hashes.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct RowChecksum {
    rows: u64,
    hash_sum: u64,
}

/// Compares the rows of `slot` in `db` with the rows in the backup, one column family at a time. If `skip_superseded`
/// is true, ignores the backup's index rows for which `db` has a greater value.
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
            return Err(format!(
                "the directory's {actual} rows in column family `{name}` differ from the backup's {expected}"
            ));
        }
    }
    Ok(())
}
