//! Reads the inputs of a [`DefaultsChoice`] from the data directory, before the node starts.
//!
//! That costs a second replay of the WAL. The file `DEFAULTS` therefore records a choice that has kept no earlier
//! default. It is only a cache, and may be deleted.

use bytes::Bytes;
use std::path::Path;
use wukong_api::ids::SlotId;
use wukong_api::store::Family;
use wukong_api::store::cluster::ClusterState;
use wukong_api::store::defaults::{DefaultsChoice, KnownSettings};
use wukong_api::store::keys::{self, table};
use wukong_api::store::levels::{FIRST_LEVEL, marker_level, marker_range};
use wukong_api::store::rows::RowFormat;
use wukong_storage::{BulkDb, DbSnapshot, OpenError, StoppedStore, file};
use wukong_util::limits::SLOTS;

const CACHE_FILE: &str = "DEFAULTS";

/// Returns `choice`, which is that of a node without data, with the state of the data in `dir`.
///
/// # Errors
/// Fails if another process uses the directory. Unreadable data counts as no data, because the node then either reports
/// the problem when it starts, or gets new data from its cluster.
pub fn read(dir: &Path, choice: DefaultsChoice) -> Result<DefaultsChoice, OpenError> {
    let is_cached = || file::read_checksummed(&dir.join(CACHE_FILE)).ok().flatten() == Some(cache_text(&choice));
    if choice.changed.is_empty() || !dir.is_dir() || (choice.kept().next().is_none() && is_cached()) {
        return Ok(choice);
    }
    let known = match StoppedStore::open(dir) {
        Ok(store) => Ok(known_settings(&store.snapshot())),
        Err(OpenError::RestoredNotStarted { .. }) => {
            BulkDb::open_read_only(dir).map(|db| known_settings(&db.snapshot()))
        }
        Err(error) => Err(error),
    };
    match known {
        Ok(known) => Ok(DefaultsChoice { known, ..choice }),
        Err(error @ OpenError::Locked { .. }) => Err(error),
        Err(OpenError::NoData { .. }) => Ok(choice),
        Err(error) => {
            tracing::warn!(%error, "failed to read the stored settings; using the defaults of this version");
            Ok(choice)
        }
    }
}

/// Reads the feature level and the cluster state. A corrupt row counts as missing, as it does for the shards.
fn known_settings(snapshot: &DbSnapshot<'_>) -> KnownSettings {
    let mut known = KnownSettings { level: FIRST_LEVEL, ..KnownSettings::default() };
    let (from, to) = marker_range();
    let _ = snapshot.scan(Family::Raft, (&from, &to), false, |key, _| {
        known.level = known.level.max(marker_level(key));
        true
    });
    let from = keys::singleton(SlotId(SLOTS), table::CLUSTER);
    let to = keys::table_end(SlotId(SLOTS), table::CLUSTER);
    let _ = snapshot.scan(Family::Meta, (&from, &to), false, |_, row| {
        if let Ok(ClusterState { level, revision, settings, .. }) = ClusterState::decode(&Bytes::copy_from_slice(row)) {
            known = KnownSettings { level: level.max(known.level), revision: Some(revision), settings };
        }
        false
    });
    known
}

fn cache_text(choice: &DefaultsChoice) -> String {
    let keys = Vec::from_iter(choice.changed.iter().map(|default| default.key));
    format!("settings revision {} has the new defaults of: {}\n", choice.revision, keys.join(" "))
}

/// Updates the cache in `dir`, which this process must have locked.
pub(super) fn record(dir: &Path, choice: &DefaultsChoice) {
    let path = dir.join(CACHE_FILE);
    let text = cache_text(choice);
    if choice.changed.is_empty() || choice.kept().next().is_some() {
        // The file usually does not exist.
        let _ = std::fs::remove_file(path);
    } else if file::read_checksummed(&path).ok().flatten().as_ref() != Some(&text)
        && let Err(error) = file::write_atomic(dir, CACHE_FILE, file::append_checksum(&text).as_bytes())
    {
        tracing::warn!(%error, "failed to record the defaults; the next start takes longer");
    }
}
