//! Checks the feature level of a database, so that no row of a newer version is mistaken for corruption.

use crate::OpenError;
use crate::rocks::Rocks;
use rocksdb::ReadOptions;
use std::path::Path;
use wukong_api::store::Family;
use wukong_api::store::levels::{FIRST_LEVEL, marker_level, marker_range};

/// Returns the feature level of the database in the data directory `dir`. Fails if it is above `supported`.
///
/// If the markers are corrupt, the result is [`FIRST_LEVEL`] or the level of the readable ones, so that the intact data
/// stays usable. A cluster node then learns its level from the other nodes.
pub fn check(rocks: &Rocks, dir: &Path, supported: u16) -> Result<u16, OpenError> {
    let (from, to) = marker_range();
    let mut stored = FIRST_LEVEL;
    let scan = rocks.scan(Family::Raft, ReadOptions::default(), (&from, &to), false, |key, _| {
        stored = stored.max(marker_level(key));
        true
    });
    match scan {
        _ if stored > supported => return Err(OpenError::UnsupportedLevel { path: dir.to_owned(), stored, supported }),
        Ok(_) => {}
        Err(error) if crate::corruption::classify_error(&error) == wukong_api::error::StoreFault::Corrupt => {
            tracing::warn!(%error, assumed = stored, "failed to read the feature level of the data");
        }
        Err(error) => return Err(crate::precheck::to_open_error(dir, &error)),
    }
    Ok(stored)
}
