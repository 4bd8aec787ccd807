//! The parts of a data directory that concern its membership in a cluster: the bootstrap state, the cached topology,
//! and the change to a new store during a repair.

use super::{
    DB_DIR, DataDir, Identity, PLUGINS_FILE, RESTORE_INFO_FILE, SCRUB_FILE, SEARCH_DIR, SYNCED_SEQ_FILE, create_dir,
    new_store_id, write_identity, write_incarnation,
};
use crate::cluster_id::ClusterId;
use crate::error::OpenError;
use crate::file;
use std::path::{Path, PathBuf};
use std::{fs, io};
use wukong_api::bootstrap::BootstrapState;
use wukong_api::ids::Incarnation;
use wukong_api::store::topology::Topology;
use wukong_util::sync::lock;

/// The name of the file that keeps a second cluster from starting again. It contains the error for the operator.
const SECOND_CLUSTER_FILE: &str = "SECOND_CLUSTER";
/// The start of the name of the directory that holds a retired store. The store id follows, as 32 hexadecimal digits.
const RETIRED_DIR_PREFIX: &str = "retired-";
/// The entries of a data directory that are kept with a retired store.
const STORE_ENTRIES: [&str; 5] = [DB_DIR, SYNCED_SEQ_FILE, SCRUB_FILE, PLUGINS_FILE, RESTORE_INFO_FILE];

impl DataDir {
    /// Returns the latest topology that this directory has stored, which may be outdated. Returns `None` unless the
    /// directory has bootstrapped or joined a cluster.
    #[must_use]
    pub fn topology(&self) -> Option<Topology> {
        lock(&self.topology).clone()
    }

    /// Returns a feature level that the directory's cluster has reached. The database may have a higher one.
    #[must_use]
    pub const fn feature_level(&self) -> u16 {
        self.feature_level
    }

    /// Sets the feature level that the next write of a topology stores with it. Until the shards of a new cluster have
    /// stored its level, the identity files have the only copy.
    pub const fn set_feature_level(&mut self, level: u16) {
        self.feature_level = level;
    }

    /// Durably and atomically stores the bootstrap state. If the state is `Bootstrapped`, `topology` must be a topology
    /// of that cluster. The directory then also takes the cluster's id, and the incarnation that the topology requires.
    ///
    /// # Errors
    /// Fails if the files cannot be written.
    pub fn set_bootstrap_state(&mut self, state: BootstrapState, topology: Option<Topology>) -> Result<(), OpenError> {
        if let BootstrapState::Bootstrapped(cluster_identity) = &state {
            self.identity.cluster = ClusterId(cluster_identity.cluster);
        }
        let incarnation_min = incarnation_min(self.identity, topology.as_ref());
        if self.incarnation.0 < incarnation_min {
            write_incarnation(&self.path, incarnation_min)?;
            self.incarnation = Incarnation(incarnation_min);
        }
        write_identity(&self.path, self.identity, &state, topology.as_ref(), self.feature_level)?;
        self.bootstrap_state = state;
        *lock(&self.topology) = topology;
        Ok(())
    }

    /// Durably stores a newer topology of the directory's cluster. Calls must not overlap.
    ///
    /// # Errors
    /// Fails if the identity files cannot be written.
    pub fn store_topology(&self, topology: &Topology) -> Result<(), OpenError> {
        write_identity(&self.path, self.identity, &self.bootstrap_state, Some(topology), self.feature_level)?;
        *lock(&self.topology) = Some(topology.clone());
        Ok(())
    }

    /// Moves the retired store into a subdirectory, and gives this directory a new store that must join the same
    /// cluster. Returns the subdirectory, which can be read like a stopped node's directory. The search index and
    /// the subdirectory of an earlier repair are deleted.
    ///
    /// The identity changes last. After a crash, the next start therefore finds the retired store and calls this again.
    ///
    /// # Errors
    /// Fails if a file cannot be moved, deleted or written.
    pub fn archive_store(&mut self) -> Result<PathBuf, OpenError> {
        let target = self.path.join(format!("{RETIRED_DIR_PREFIX}{:032x}", self.identity.store.0));
        let topology = self.topology();
        let move_error = || OpenError::io(format!("move the retired data to {}", target.display()));
        delete_retired_dirs(&self.path, &target).map_err(move_error())?;
        create_dir(&target)?;
        write_incarnation(&target, self.incarnation.0)?;
        write_identity(&target, self.identity, &self.bootstrap_state, topology.as_ref(), self.feature_level)?;
        move_store_entries(&self.path, &target).map_err(move_error())?;
        let others = topology.iter().flat_map(|t| &t.nodes).filter(|record| record.replica.node != self.identity.node);
        let addrs = others.map(|record| record.addr.clone()).collect();
        self.identity.store = new_store_id()?;
        self.set_bootstrap_state(BootstrapState::Rejoining(addrs), None)?;
        Ok(target)
    }

    /// Durably records that this directory has bootstrapped a second cluster by mistake, with the text of that error.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub fn mark_second_cluster(&self, error: &str) -> Result<(), OpenError> {
        file::write_atomic(&self.path, SECOND_CLUSTER_FILE, format!("{error}\n").as_bytes())
    }

    /// Checks that [`Self::mark_second_cluster`] has not marked this directory.
    ///
    /// # Errors
    /// Returns [`OpenError::SecondCluster`] if it has.
    pub fn check_not_second_cluster(&self) -> Result<(), OpenError> {
        let path = self.path.join(SECOND_CLUSTER_FILE);
        match fs::read_to_string(&path) {
            Ok(error) => Err(OpenError::SecondCluster { path, error: error.trim().to_owned() }),
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(()),
            Err(e) => Err(OpenError::io(format!("read {}", path.display()))(e)),
        }
    }
}

/// Returns the lowest incarnation that `topology` allows for the store of `identity`, or 0 if it sets none.
pub(super) fn incarnation_min(identity: Identity, topology: Option<&Topology>) -> u64 {
    let record = topology.and_then(|topology| topology.node(identity.node));
    record.filter(|record| record.replica.store == identity.store).map_or(0, |record| record.incarnation_min.0)
}

/// Returns the topology of a directory in `state`. `json` is the topology line of its identity file if it has
/// one. An error gives the reason why the file is invalid.
pub(super) fn read_topology(state: &BootstrapState, json: Option<String>) -> Result<Option<Topology>, String> {
    let BootstrapState::Bootstrapped(identity) = state else { return Ok(None) };
    let json = json.ok_or("its topology is missing")?;
    match serde_json::from_str::<Topology>(&json) {
        Ok(topology) if identity.has_topology(&topology) => Ok(Some(topology)),
        Ok(_) => Err("its topology does not belong to its cluster".to_owned()),
        Err(e) => Err(format!("its topology is invalid: {e}")),
    }
}

/// Deletes the directories of retired stores in `dir`, except `kept`.
fn delete_retired_dirs(dir: &Path, kept: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        let store = path.file_name().and_then(|name| name.to_str()?.strip_prefix(RETIRED_DIR_PREFIX));
        if path != kept && store.is_some_and(|hex| hex.len() == 32 && hex.bytes().all(|b| b.is_ascii_hexdigit())) {
            fs::remove_dir_all(&path)?;
        }
    }
    Ok(())
}

/// Durably moves those of the [`STORE_ENTRIES`] that are still in `from` to `to`, and deletes the search index.
fn move_store_entries(from: &Path, to: &Path) -> io::Result<()> {
    let unless_missing = |result: io::Result<()>| match result {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    };
    unless_missing(fs::remove_dir_all(from.join(SEARCH_DIR)))?;
    for name in STORE_ENTRIES {
        unless_missing(fs::rename(from.join(name), to.join(name)))?;
    }
    file::sync_dir(to).and_then(|()| file::sync_dir(from))
}
