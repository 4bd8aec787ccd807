//! Read-only access to the data directory of a stopped node, for `wukongim backup --data-dir`.

use crate::OpenError;
use crate::bulk::DbSnapshot;
use crate::dir::{Identity, ReadOnlyDataDir};
use crate::family_options::Filters;
use crate::precheck;
use crate::rocks::Rocks;
use std::path::Path;
use wukong_api::store::levels::FEATURE_LEVEL;
use wukong_api::store::topology::Topology;

/// The store of a node that is not running, in the state that its next start would recover. Its directory is never
/// modified, and no server can start on it while this value exists.
pub struct StoppedStore {
    /// Declared before `dir`, so that the database is closed before the directory lock is released.
    rocks: Rocks,
    dir: ReadOnlyDataDir,
    may_have_lost_writes: bool,
}

impl StoppedStore {
    /// Opens the data directory at `path`.
    ///
    /// # Errors
    /// Fails if a server is using the directory, if `path` is not a data directory, or if the WAL or the `MANIFEST` is
    /// corrupt.
    pub fn open(path: &Path) -> Result<Self, OpenError> {
        let dir = ReadOnlyDataDir::open(path)?;
        let db = dir.db_path();
        let precheck = precheck::check_before_open(&db, &dir.synced_seq_path(), &std::env::temp_dir())?;
        if !db.join("CURRENT").exists() {
            return Err(OpenError::NoData { path: path.to_path_buf() });
        }
        // Most files are opened on their first read. A corrupt filter would then make a salvage lose the whole file.
        let rocks = precheck::open_read_only(&db, precheck.wal.torn.as_ref(), &std::env::temp_dir(), Filters::Off)?;
        crate::level::check(&rocks, path, FEATURE_LEVEL)?;
        let may_have_lost_writes = precheck.synced_seq.is_none_or(|synced_seq| rocks.latest_seq() < synced_seq);
        Ok(Self { rocks, dir, may_have_lost_writes })
    }

    /// Returns the cluster, node and store ids.
    #[must_use]
    pub const fn identity(&self) -> Identity {
        self.dir.identity()
    }

    /// Returns a version of the topology of the node's cluster, or `None` for a standalone node.
    #[must_use]
    pub fn topology(&self) -> Option<Topology> {
        self.dir.topology()
    }

    /// Returns `true` unless the database is known to contain all writes that the node has acknowledged.
    #[must_use]
    pub const fn may_have_lost_writes(&self) -> bool {
        self.may_have_lost_writes
    }

    /// Returns a view of the database for range scans.
    #[must_use]
    pub fn snapshot(&self) -> DbSnapshot<'_> {
        DbSnapshot::new(&self.rocks)
    }
}
