//! `wukongim verify`: whether a backup is whole, and whether a restored directory has exactly its rows.

use crate::Result;
use crate::adopt::restored_from;
use crate::expand::{expand, is_superseded};
use crate::repository::{Manifest, Repository};
use crate::workers::each_slot;
use std::hash::{BuildHasher, RandomState};
use std::path::Path;
use wukong_api::ids::SlotId;
use wukong_api::store::Family;
use wukong_storage::{Bulk, PLUGINS, file};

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
    let _lock = dir.map(Bulk::lock).transpose()?;
    let bulk = dir.map(Bulk::open_to_read).transpose()?;
    let problems = each_slot("verify", |slot| {
        let checked = match &bulk {
            // Few slots have rows that are superseded, and to tell them takes a read for each row.
            Some(bulk) => compare(repository, manifest, slot, bulk, false)
                .or_else(|_| compare(repository, manifest, slot, bulk, true)),
            None => expand(repository, manifest, slot, &mut |_, _, _| Ok(())),
        };
        Ok(checked.err().map(|why| format!("slot {slot}: {why}")))
    })?;
    Ok(problems.into_iter().flatten().chain(plugins(repository, manifest, dir).err()).collect())
}

/// Refuses unless `newest` is whole, and of the same server as the `old` backups. A server that has lost its disk starts empty, and
/// its nightly backups must not push out those that have the data.
pub fn replaces(repository: &Repository, newest: &Manifest, old: &[String]) -> Result<()> {
    let differs = |old: &Manifest| old.cluster != newest.cluster || (newest.messages == 0 && old.messages > 0);
    if let Some(other) = old.iter().filter_map(|name| repository.manifest(name).ok()).find(differs) {
        return Err(format!(
            "backup {} ({} messages) looks like that of another server than {} ({} messages). If the older one is no longer \
             needed, as after a restore, run `wukongim backup prune` with --force",
            newest.name, newest.messages, other.name, other.messages
        ));
    }
    verify(repository, newest, None)?.pop().map_or(Ok(()), |why| Err(format!("the newest backup is not whole: {why}")))
}

fn plugins(repository: &Repository, manifest: &Manifest, dir: Option<&Path>) -> Result<()> {
    let kept = manifest.plugins.as_ref().map(|object| repository.get_value::<String>(object)).transpose()?;
    match dir {
        Some(dir) if file::read_sealed(&dir.join(PLUGINS))? != kept => {
            Err(format!("{PLUGINS} differs from the backup"))
        }
        _ => Ok(()),
    }
}

/// Of rows in any order: how many, and the sum of their hashes.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Sum {
    rows: u64,
    hashes: u64,
}

fn compare(
    repository: &Repository,
    manifest: &Manifest,
    slot: SlotId,
    bulk: &Bulk,
    skips_superseded: bool,
) -> Result<()> {
    let hasher = RandomState::new();
    let add = |sum: &mut Sum, key: &[u8], value: &[u8]| {
        *sum = Sum { rows: sum.rows + 1, hashes: sum.hashes.wrapping_add(hasher.hash_one((key, value))) };
    };
    let mut expected = [Sum::default(); Family::ALL.len()];
    expand(repository, manifest, slot, &mut |family, key, value| {
        if !(skips_superseded && is_superseded(bulk, family, key, value)?) {
            add(&mut expected[family as usize], key, value);
        }
        Ok(())
    })?;
    for (family, expected) in Family::ALL.into_iter().zip(expected) {
        let mut found = Sum::default();
        bulk.freeze().scan(family, (&slot.0.to_be_bytes(), &(slot.0 + 1).to_be_bytes()), false, |key, value| {
            add(&mut found, key, value);
            true
        })?;
        if found != expected {
            let (name, found, expected) = (family.name(), found.rows, expected.rows);
            return Err(format!("the directory's {found} rows of `{name}` differ from the backup's {expected}"));
        }
    }
    Ok(())
}
