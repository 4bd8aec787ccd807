//! Implements `wukongim verify`: checks that a backup is complete and valid, and optionally that a restored directory
//! contains exactly the backup's rows.

use crate::expand::{expand_slot, is_superseded};
use crate::repository::{FileCheck, Manifest, Repository};
use crate::workers::for_each_slot;
use crate::{Error, Result};
use std::collections::BTreeSet;
use std::hash::{BuildHasher, RandomState};
use std::path::Path;
use wukong_api::ids::SlotId;
use wukong_api::store::Family;
use wukong_storage::restored_from;
use wukong_storage::{BulkDb, PLUGINS_FILE, file};

/// Verifies a backup and, if `dir` is given, compares the restored directory with it.
///
/// Returns the problems found: each missing or corrupt file, and at most one other problem per slot. An empty list
/// means success. If the backup is encrypted and the repository has no identity, only the files' checksums are checked.
///
/// # Errors
/// Fails if the check cannot run, for example because `dir` is locked or is not a freshly restored directory.
pub fn verify(repository: &Repository, manifest: &Manifest, dir: Option<&Path>) -> Result<Vec<String>> {
    crate::repository::check_level("the backup", manifest.feature_level)?;
    if let Some(dir) = dir
        && restored_from(dir)?.is_none()
    {
        return Err(Error::Usage(format!(
            "{} is not a freshly restored directory. Verify it after the restore has finished and before a server \
             starts on it. After that, use `wukongim check-data`",
            dir.display()
        )));
    }
    let _lock = dir.map(BulkDb::lock).transpose()?;
    let db = dir.map(BulkDb::open_read_only).transpose()?;
    let can_read_rows = repository.can_read_rows(manifest);
    let slots = for_each_slot("verify", |slot| {
        let rows = match &db {
            // If several index rows have the same key, a restore keeps only one, and the others are *superseded*. Few
            // slots have superseded rows, and detecting them costs one read per row. So detect them only if the first
            // comparison fails.
            Some(db) => compare_slot(repository, manifest, slot, db, false)
                .or_else(|_| compare_slot(repository, manifest, slot, db, true)),
            None if can_read_rows => expand_slot(repository, manifest, slot, &mut |_, _, _| Ok(())),
            None => Ok(()),
        };
        // This reads only the files that the check of the rows has not read. It fails if the store is unavailable, so
        // an outage is not reported as a problem of the backup.
        Ok(merge_problems(
            repository.check_slot(manifest, slot)?,
            rows.map_err(|e| Error::Corrupt(format!("slot {slot}: {e}"))),
        ))
    })?;
    let plugins = if can_read_rows { verify_plugins(repository, manifest, dir) } else { Ok(()) };
    let mut problems = BTreeSet::from_iter(slots.into_iter().flatten());
    problems.extend(merge_problems(repository.check_objects(&manifest.plugins)?, plugins));
    problems.extend(repository.check_manifest(&manifest.name)?.faults);
    Ok(problems.into_iter().collect())
}

/// Combines the check of some files with the check of their rows. If data is lost, the error of the rows is left out,
/// because it only repeats a fault.
fn merge_problems(files: FileCheck, rows: Result<()>) -> Vec<String> {
    files.faults.into_iter().chain(rows.err().filter(|_| !files.is_data_lost).map(|e| e.to_string())).collect()
}

/// Checks the files of all backups, and returns sentences that say which backups can be restored and what to do.
///
/// # Errors
/// Fails if the repository cannot be read.
pub fn diagnose(repository: &Repository) -> Result<String> {
    let mut intact = Vec::new();
    let mut affected = Vec::new();
    for name in repository.backup_names()? {
        let list = if is_restorable(repository, &name)? { &mut intact } else { &mut affected };
        list.push(name);
    }
    let mut lines = Vec::new();
    if affected.is_empty() {
        lines.push("Every backup can still be restored, because each of these files has an intact copy.".to_owned());
    } else {
        lines.push(format!("Affected backups: {}.", affected.join(", ")));
        lines.push(match intact.last() {
            Some(newest) => format!("Intact backups: {}. Select one with `--backup {newest}`.", intact.join(", ")),
            None => "No backup is intact.".to_owned(),
        });
        lines.push(
            "`wukongim restore --salvage` restores the readable data of a backup whose manifest is intact.".to_owned(),
        );
    }
    lines.push(repository.request_repair());
    Ok(lines.join("\n"))
}

/// Returns whether the manifest and each object of the backup `name` have an intact file.
fn is_restorable(repository: &Repository, name: &str) -> Result<bool> {
    let Some(manifest) = repository.try_read_manifest(name)? else { return Ok(false) };
    let mut checks = for_each_slot("check backups", |slot| repository.check_slot(&manifest, slot))?;
    checks.push(repository.check_objects(&manifest.plugins)?);
    Ok(!checks.iter().any(|check| check.is_data_lost))
}

/// Checks that it is safe to delete the backups that `old` names and to keep `newest`.
///
/// A server that has lost its disk starts empty, and its scheduled backups are empty too. These backups must not cause
/// the older backups, which still have the data, to be pruned.
///
/// # Errors
/// Fails if `newest` is incomplete, does not pass [`verify`], belongs to a different cluster than an old backup, or has
/// no messages while an old backup has some.
pub fn check_safe_to_prune(repository: &Repository, newest: &Manifest, old: &[String]) -> Result<()> {
    if newest.is_incomplete {
        return Err(Error::Usage(format!(
            "backup {} was created with --accept-loss, so older backups may have data that it lacks. If they are no \
             longer needed, run `wukongim backup prune` with --force",
            newest.name
        )));
    }
    let differs = |old: &Manifest| old.cluster != newest.cluster || (newest.messages == 0 && old.messages > 0);
    // A backup whose manifest is corrupt cannot be restored, so it may be deleted. Any other error stops the prune.
    let old = old.iter().map(|name| repository.try_read_manifest(name)).collect::<Result<Vec<_>>>()?;
    if let Some(other) = old.into_iter().flatten().find(differs) {
        return Err(Error::Usage(format!(
            "backup {} ({} messages) appears to be from a different server than backup {} ({} messages). If the \
             older backup is no longer needed, for example after a restore, run `wukongim backup prune` with --force",
            newest.name, newest.messages, other.name, other.messages
        )));
    }
    verify(repository, newest, None)?.pop().map_or(Ok(()), |reason| {
        Err(Error::Corrupt(format!("the newest backup failed verification: {reason}. {}", repository.request_repair())))
    })
}

fn verify_plugins(repository: &Repository, manifest: &Manifest, dir: Option<&Path>) -> Result<()> {
    let expected = repository.plugins_file(manifest)?;
    match dir {
        Some(dir) if file::read_checksummed(&dir.join(PLUGINS_FILE))? != expected => {
            Err(Error::Corrupt(format!("{PLUGINS_FILE} differs from the backup")))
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
            let name = family.name();
            let actual = actual.rows;
            let expected = expected.rows;
            return Err(Error::Corrupt(format!(
                "the directory's {actual} rows in column family `{name}` differ from the backup's {expected}"
            )));
        }
    }
    Ok(())
}
