//! The data directory: its lock, its identity (cluster, node and store id), and its incarnation, which counts how often
//! the directory has been opened.
//!
//! ```text
//! LOCK           locked with flock while a process uses the directory; contains the pid of that process
//! IDENTITY       format version, cluster id, node id, store id; on a cluster node, bootstrap state, topology, level
//! IDENTITY.copy  a second copy of IDENTITY
//! INCARNATION    the incarnation; incremented durably before the node does anything else (cluster-and-raft P8)
//! floor          the highest RocksDB sequence number that is known to be synced (`wukong-storage`)
//! PLUGINS        plugin configuration and bindings, if there are any
//! HOOKS          the hooks with which a cluster node has run, if there are any
//! DEFAULTS       a cache that says that the node keeps no default of an earlier version
//! RESTORING      names the backup that is being restored (docs/operations/backup.md)
//! RESTORED       replaces RESTORING when the restore is complete; removed at the first start
//! RESTORE_INFO   the restore epoch and the skipped seqs, if the data was ever restored
//! ACCEPT_ROLLBACK  created by an operator to start a cluster node from an older copy; removed at the next start
//! ADDRESS        the peer address at which a cluster node has last served (dir/confirmation.rs)
//! UNCONFIRMED    exists while a cluster node waits for `wukongim init`
//! INIT           created by `wukongim init`; removed before the node serves
//! SCRUB          the progress of the background check of all files (`wukong-storage`)
//! SECOND_CLUSTER exists if this node has bootstrapped a second cluster by mistake; blocks the start
//! retired-STORE/ the data of the previous store, after a repair (dir/member.rs)
//! db/            RocksDB
//! search/        the search index, if search is enabled (docs/guide/search.md)
//! ```

mod confirmation;
mod member;

pub use confirmation::InitOutcome;

use crate::cluster_id::ClusterId;
use crate::error::OpenError;
use crate::{file, permissions};
use rustix::fs::FlockOperation;
use std::fs::{DirBuilder, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::thread;
use std::time::{Duration, Instant, SystemTime};
use wukong_api::bootstrap::BootstrapState;
use wukong_api::ids::{Incarnation, NodeId, StoreId};
use wukong_api::store::levels::FIRST_LEVEL;
use wukong_api::store::limits::INCARNATION_GAP;
use wukong_api::store::rows::Replica;
use wukong_api::store::topology::Topology;

/// The format version of a standalone node's directory.
const STANDALONE_FORMAT: u32 = 18;
/// The format version of a cluster node's directory, whose identity must include the bootstrap state.
const CLUSTER_FORMAT: u32 = 19;
/// The text that shows the format in the files `RESTORING` and `RESTORED`, whose directory has no identity yet.
pub const RESTORE_FORMAT: &str = "directory format 18";
const IDENTITY_HEADER: &str = "wukongim data directory";
const IDENTITY_FILE: &str = "IDENTITY";
const IDENTITY_COPY_FILE: &str = "IDENTITY.copy";
const INCARNATION_FILE: &str = "INCARNATION";
/// The name of the file in the data directory that stores plugin configuration and bindings.
pub const PLUGINS_FILE: &str = "PLUGINS";
/// The file with the hooks that a cluster node has run.
pub const HOOKS_FILE: &str = "HOOKS";
/// The file with the last response of `loginJwt.jwksUrl`.
pub const JWKS_FILE: &str = "JWKS";
/// The file with the last system accounts from the data source.
pub const SYSTEM_UIDS_FILE: &str = "SYSTEM_UIDS";
/// The name of the marker file that exists while a restore is incomplete. A server does not start while it exists.
pub const RESTORING_FILE: &str = "RESTORING";
/// The name of the marker file that exists from the end of a restore until the first server start.
pub const RESTORED_FILE: &str = "RESTORED";
/// The name of the file that stores the restore epoch and the skipped seqs of restored data.
pub const RESTORE_INFO_FILE: &str = "RESTORE_INFO";
/// The name of the file with which an operator lets a cluster node start from an older copy of its directory.
const ACCEPT_ROLLBACK_FILE: &str = "ACCEPT_ROLLBACK";
/// The number of random bits at the end of a store id. The bits above them hold the creation time.
const STORE_RANDOM_BITS: u32 = 80;
/// The name of the file with the progress of the background check of all files.
pub const SCRUB_FILE: &str = "SCRUB";
/// The name of the RocksDB directory.
pub const DB_DIR: &str = "db";
const SEARCH_DIR: &str = "search";
/// The name of the file with the highest RocksDB sequence number that is known to be synced.
pub const SYNCED_SEQ_FILE: &str = "floor";
/// The database directories of upstream WuKongIM v2, relative to its data directory.
const UPSTREAM_DB_DIRS: [&str; 2] = ["db/wukongimdb", "cluster/logdb"];
/// The directories that every backup repository has (`wukong-backup`).
const BACKUP_REPOSITORY_DIRS: [&str; 2] = ["backups", "objects"];
/// The top-level files that the server creates in a data directory.
const OWN_FILES: [&str; 10] = [
    "LOCK",
    IDENTITY_FILE,
    IDENTITY_COPY_FILE,
    INCARNATION_FILE,
    SYNCED_SEQ_FILE,
    PLUGINS_FILE,
    HOOKS_FILE,
    JWKS_FILE,
    SYSTEM_UIDS_FILE,
    RESTORE_INFO_FILE,
];

/// The ids that identify the owner of a data directory. They are written when the directory is created.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The cluster that the directory belongs to. When the node joins a cluster, this id is replaced with the cluster's
    /// id.
    pub cluster: ClusterId,
    /// The only node that may open the directory.
    pub node: NodeId,
    /// An id that distinguishes this directory from any other directory with the same node id.
    pub store: StoreId,
}

impl Identity {
    /// Returns the node id and the store id.
    #[must_use]
    pub const fn replica(&self) -> Replica {
        Replica { node: self.node, store: self.store }
    }
}

/// An open, exclusively locked data directory. Dropping it releases the lock.
#[derive(Debug)]
pub struct DataDir {
    path: PathBuf,
    identity: Identity,
    bootstrap_state: BootstrapState,
    /// The topology in the `IDENTITY` file. It is `Some` exactly if the state is `Bootstrapped`.
    topology: Mutex<Option<Topology>>,
    feature_level: u16,
    incarnation: Incarnation,
    _lock: DirLock,
}

impl DataDir {
    /// Locks the data directory for `node` and increments its incarnation. Creates the directory if it does not exist.
    ///
    /// A new directory gets the cluster id `cluster`, or a random one if `cluster` is `None`. A directory of another
    /// node counts as new if it has no data and has neither joined a cluster nor promised to.
    ///
    /// # Errors
    /// Fails if the directory is locked by another process, belongs to another node or cluster, has an unsupported
    /// format, contains an incomplete restore, or cannot be read or written.
    pub fn open(path: &Path, node: NodeId, cluster: Option<ClusterId>) -> Result<Self, OpenError> {
        let started_at = Instant::now();
        create_dir(path)?;
        reject_incompatible_data(path)?;
        let lock = lock(path)?;
        permissions::restrict_to_owner(path, &OWN_FILES, DB_DIR);
        permissions::restrict_to_owner(path, &[], SEARCH_DIR);
        let metadata = DirMetadata::read(path)?.filter(|stored| stored.identity.node == node || stored.is_used(path));
        let identity = match &metadata {
            Some(metadata) => metadata.identity,
            None => create_identity(path, node, cluster)?,
        };
        if identity.node != node {
            return Err(OpenError::NodeMismatch { path: path.to_path_buf(), stored: identity.node, requested: node });
        }
        check_cluster(path, identity, cluster)?;
        let metadata = metadata.unwrap_or(DirMetadata {
            identity,
            bootstrap_state: BootstrapState::Free,
            topology: None,
            feature_level: FIRST_LEVEL,
            last_incarnation: 0,
            repairs: Vec::new(),
            valid_copies: 2,
        });
        metadata.repairs.iter().for_each(|repair| tracing::warn!(%repair, "repairing data directory metadata"));
        if metadata.valid_copies < 2 {
            write_identity(
                path,
                identity,
                &metadata.bootstrap_state,
                metadata.topology.as_ref(),
                metadata.feature_level,
            )?;
        }
        // The other nodes ignore a process with a lower incarnation than one that they know, which an older copy has.
        let incarnation_min = member::incarnation_min(identity, metadata.topology.as_ref());
        let known_max = incarnation_bound(incarnation_min).filter(|_| path.join(ACCEPT_ROLLBACK_FILE).exists());
        let incarnation = Incarnation((metadata.last_incarnation.max(known_max.unwrap_or(0)) + 1).max(incarnation_min));
        write_incarnation(path, incarnation.0)?;
        // If the `INCARNATION` file is lost, the next open continues counting from the Unix time in milliseconds. Sleep
        // so that there is at most one open per millisecond. The incarnation then cannot grow faster than that time, so
        // no incarnation is used twice (unless the clock is set back).
        thread::sleep(OPEN_INTERVAL_MIN.saturating_sub(started_at.elapsed()));
        let dir = Self {
            path: path.to_path_buf(),
            identity,
            bootstrap_state: metadata.bootstrap_state,
            topology: Mutex::new(metadata.topology),
            feature_level: metadata.feature_level,
            incarnation,
            _lock: lock,
        };
        // The request of an earlier process says nothing about this one, which may have other options.
        dir.withdraw_confirmation_request()?;
        Ok(dir)
    }

    /// Returns the path that was passed to [`Self::open`].
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the cluster, node and store ids from the `IDENTITY` file.
    #[must_use]
    pub const fn identity(&self) -> Identity {
        self.identity
    }

    /// Returns this node's persisted progress in bootstrapping or joining a cluster.
    #[must_use]
    pub const fn bootstrap_state(&self) -> &BootstrapState {
        &self.bootstrap_state
    }

    /// Checks that the directory belongs to the `requested` cluster. `None` matches any cluster.
    ///
    /// # Errors
    /// Returns [`OpenError::ClusterMismatch`] if the cluster ids differ.
    pub fn check_cluster(&self, requested: Option<ClusterId>) -> Result<(), OpenError> {
        check_cluster(&self.path, self.identity, requested)
    }

    /// Returns whether the operator has created the file `ACCEPT_ROLLBACK`. Removes the file, so that the decision
    /// applies only to this start.
    ///
    /// # Errors
    /// Fails if the file cannot be removed.
    pub fn take_accept_rollback(&self) -> Result<bool, OpenError> {
        self.take_marker(ACCEPT_ROLLBACK_FILE)
    }

    /// Durably removes the file `name`, and returns whether it existed.
    fn take_marker(&self, name: &str) -> Result<bool, OpenError> {
        let path = self.path.join(name);
        match std::fs::remove_file(&path).and_then(|()| file::sync_dir(&self.path)) {
            Ok(()) => Ok(true),
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(false),
            Err(e) => Err(OpenError::io(format!("remove {}", path.display()))(e)),
        }
    }

    /// Returns whether the RocksDB directory exists. It is created the first time that the storage starts.
    #[must_use]
    pub fn has_database(&self) -> bool {
        self.db_path().exists()
    }

    /// Returns the incarnation, which increases by at least one each time the directory is opened.
    #[must_use]
    pub const fn incarnation(&self) -> Incarnation {
        self.incarnation
    }

    /// Returns the path of [`DB_DIR`].
    pub fn db_path(&self) -> PathBuf {
        self.path.join(DB_DIR)
    }

    /// Returns the directory of the search index.
    #[must_use]
    pub fn search_path(&self) -> PathBuf {
        self.path.join(SEARCH_DIR)
    }

    /// Returns the path of [`SYNCED_SEQ_FILE`].
    pub fn synced_seq_path(&self) -> PathBuf {
        self.path.join(SYNCED_SEQ_FILE)
    }
}

impl AsRef<Self> for DataDir {
    fn as_ref(&self) -> &Self {
        self
    }
}

/// The contents of the `IDENTITY` and `INCARNATION` files. Used by both server startup and `check-data`.
#[derive(Debug)]
struct DirMetadata {
    identity: Identity,
    bootstrap_state: BootstrapState,
    topology: Option<Topology>,
    feature_level: u16,
    /// The incarnation of the previous open, or 0 for a new directory. If the `INCARNATION` file is unusable, this is
    /// an upper bound for that incarnation.
    last_incarnation: u64,
    /// One message for each corrupt or missing file that can be repaired. The message describes the repair.
    repairs: Vec<String>,
    /// The number of valid identity files: 1 or 2.
    valid_copies: usize,
}

impl DirMetadata {
    /// Returns whether `dir` has or had a database, or is bound to a cluster.
    fn is_used(&self, dir: &Path) -> bool {
        let may_exist = |name: &str| dir.join(name).try_exists().unwrap_or(true);
        self.bootstrap_state != BootstrapState::Free || may_exist(DB_DIR) || may_exist(SYNCED_SEQ_FILE)
    }

    /// Reads the metadata of `dir`. Returns `None` if the directory has no identity yet.
    fn read(dir: &Path) -> Result<Option<Self>, OpenError> {
        if dir.join(RESTORING_FILE).exists() {
            return Err(OpenError::RestoreIncomplete { path: dir.to_path_buf() });
        }
        let primary = read_identity(dir, IDENTITY_FILE);
        let secondary = read_identity(dir, IDENTITY_COPY_FILE);
        let mut repairs = Vec::new();
        let valid_copies = [&primary, &secondary].into_iter().filter(|copy| matches!(copy, Ok(Some(_)))).count();
        let (identity, bootstrap_state, topology, feature_level) = match (primary, secondary) {
            (Ok(Some(identity)), _) => identity,
            // A newer format is not corruption, so do not fall back to the copy.
            (Err(e @ OpenError::UnsupportedFormat { .. }), _) => return Err(e),
            (unusable, Ok(Some(identity))) => {
                let reason = unusable.err().map_or_else(|| "it is missing".to_owned(), |e| e.cause());
                let file = dir.join(IDENTITY_FILE);
                repairs.push(format!(
                    "{} is unusable ({reason}); using its copy instead. No data is lost",
                    file.display()
                ));
                identity
            }
            // A new or restored directory has no identity yet.
            (Ok(None), _) if !dir.join(DB_DIR).exists() || dir.join(RESTORED_FILE).exists() => return Ok(None),
            (Ok(None), _) => {
                let reason = "it is missing, but the directory contains a database".to_owned();
                return Err(OpenError::BadFile { path: dir.join(IDENTITY_FILE), reason });
            }
            (Err(e), _) => return Err(e),
        };
        let last_incarnation = match read_incarnation(dir) {
            Ok(last_incarnation) => last_incarnation,
            Err(e @ OpenError::BadFile { .. }) => {
                let incarnation_min = member::incarnation_min(identity, topology.as_ref());
                let Some(bound) = incarnation_bound(incarnation_min) else { return Err(e) };
                let file = dir.join(INCARNATION_FILE);
                repairs.push(format!(
                    "{} is unusable ({}); the start counter continues from the current time instead. No data is lost",
                    file.display(),
                    e.cause()
                ));
                bound
            }
            Err(e) => return Err(e),
        };
        Ok(Some(Self { identity, bootstrap_state, topology, feature_level, last_incarnation, repairs, valid_copies }))
    }
}

/// Minimum time between two opens of a directory.
const OPEN_INTERVAL_MIN: Duration = Duration::from_millis(1);

/// Returns an upper bound for all earlier incarnations of a store whose first one was at least `incarnation_min`, or
/// `None` if the system clock is not set.
///
/// Because of [`OPEN_INTERVAL_MIN`], the Unix time in milliseconds is such a bound, unless the clock was set back. But
/// `incarnation_min` can be ahead of that time, if several stores have joined the cluster in quick succession.
fn incarnation_bound(incarnation_min: u64) -> Option<u64> {
    clock_ms().map(|now| now.max(incarnation_min.saturating_add(INCARNATION_GAP / 2)))
}

/// Returns the milliseconds since the Unix epoch, or `None` if the system clock is clearly not set (before June 2025).
fn clock_ms() -> Option<u64> {
    const VALID_TIME_MS_MIN: u64 = 1_750_000_000_000;
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).ok()?;
    u64::try_from(now.as_millis()).ok().filter(|ms| *ms > VALID_TIME_MS_MIN)
}

/// A data directory that is opened for inspection and is never modified. If the directory has a `LOCK` file, this value
/// holds the lock, which prevents a server from starting.
#[derive(Debug)]
pub struct ReadOnlyDataDir {
    path: PathBuf,
    metadata: DirMetadata,
    /// `None` if there is no `LOCK` file, which means that no server is using the directory.
    _lock: Option<DirLock>,
}

impl ReadOnlyDataDir {
    /// Locks an existing data directory and reads its metadata.
    ///
    /// # Errors
    /// Fails if a server is using the directory, or if `path` is not a valid data directory.
    pub fn open(path: &Path) -> Result<Self, OpenError> {
        reject_incompatible_data(path)?;
        let lock = match File::open(path.join("LOCK")) {
            Ok(file) => Some(lock_exclusively(path, file)?),
            Err(e) if e.kind() == io::ErrorKind::NotFound => None,
            Err(e) => return Err(OpenError::io(format!("open {}", path.join("LOCK").display()))(e)),
        };
        if path.join(RESTORED_FILE).exists() {
            return Err(OpenError::RestoredNotStarted { path: path.to_path_buf() });
        }
        let no_data = || OpenError::NoData { path: path.to_path_buf() };
        let metadata = DirMetadata::read(path)?.ok_or_else(no_data)?;
        Ok(Self { path: path.to_path_buf(), metadata, _lock: lock })
    }

    /// Returns the value of [`DataDir::identity`].
    pub const fn identity(&self) -> Identity {
        self.metadata.identity
    }

    /// Returns the value of [`DataDir::topology`].
    pub fn topology(&self) -> Option<Topology> {
        self.metadata.topology.clone()
    }

    /// Returns one message for each corrupt or missing metadata file that the next start will repair.
    pub fn repairs(&self) -> &[String] {
        &self.metadata.repairs
    }

    /// Returns the path of [`DB_DIR`].
    pub fn db_path(&self) -> PathBuf {
        self.path.join(DB_DIR)
    }

    /// Returns the path of [`SYNCED_SEQ_FILE`].
    pub fn synced_seq_path(&self) -> PathBuf {
        self.path.join(SYNCED_SEQ_FILE)
    }
}

/// Returns the identity (name and hash) of the backup that was restored into `dir`.
///
/// Returns `None` if `dir` is not a restored directory, or if a server has already adopted it.
///
/// # Errors
/// Fails if the `RESTORED` file is unreadable or corrupt.
pub fn restored_from(dir: &Path) -> Result<Option<String>, OpenError> {
    Ok(file::read_checksummed(&dir.join(RESTORED_FILE))?.map(|backup| backup.trim().to_owned()))
}

fn check_cluster(path: &Path, identity: Identity, requested: Option<ClusterId>) -> Result<(), OpenError> {
    let mismatched = requested.filter(|requested| *requested != identity.cluster);
    mismatched.map_or(Ok(()), |requested| {
        Err(OpenError::ClusterMismatch { path: path.to_path_buf(), stored: identity.cluster, requested })
    })
}

/// Durably creates the directory `path` for its owner only, unless it exists.
///
/// # Errors
/// Fails if the directory cannot be created or synced.
pub fn create_dir(path: &Path) -> Result<(), OpenError> {
    if path.is_dir() {
        return Ok(());
    }
    let try_create = || {
        // The directory contains private messages, so only its owner gets access.
        DirBuilder::new().recursive(true).mode(0o700).create(path)?;
        match path.parent() {
            Some(parent) if !parent.as_os_str().is_empty() => file::sync_dir(parent),
            _ => Ok(()),
        }
    };
    try_create().map_err(OpenError::io(format!("create the data directory {}", path.display())))
}

/// Fails if `path` is a data directory of upstream WuKongIM or a backup repository, or has an old format. Must be
/// called before anything is written to that directory.
fn reject_incompatible_data(path: &Path) -> Result<(), OpenError> {
    let any_exists = |names: &[&str]| names.iter().any(|name| path.join(name).exists());
    if any_exists(&UPSTREAM_DB_DIRS) && !any_exists(&[IDENTITY_FILE, IDENTITY_COPY_FILE]) {
        return Err(OpenError::UpstreamData { path: path.to_path_buf() });
    }
    let is_repository = BACKUP_REPOSITORY_DIRS.iter().all(|name| path.join(name).is_dir());
    if is_repository && !any_exists(&[IDENTITY_FILE, IDENTITY_COPY_FILE, DB_DIR]) {
        return Err(OpenError::BackupRepository { path: path.to_path_buf() });
    }
    for name in [IDENTITY_FILE, IDENTITY_COPY_FILE] {
        if let Err(error @ OpenError::OldFormat { .. }) = read_identity(path, name) {
            return Err(error);
        }
    }
    let restored = file::read_checksummed(&path.join(RESTORED_FILE)).ok().flatten();
    if restored.is_some_and(|r| !r.contains(RESTORE_FORMAT)) {
        let stored = format!("a restore from before {RESTORE_FORMAT}");
        return Err(OpenError::OldFormat { path: path.to_path_buf(), stored });
    }
    Ok(())
}

/// An exclusive `flock` on the `LOCK` file of a data directory. Released on drop.
#[derive(Debug)]
pub struct DirLock(File);

impl Drop for DirLock {
    /// Unlocks explicitly. Closing the file is not enough, because a child process that another thread has just forked
    /// shares the lock until it calls `exec`.
    fn drop(&mut self) {
        let _ = rustix::fs::flock(&self.0, FlockOperation::Unlock);
    }
}

/// Locks the data directory `dir`, and writes the pid of this process to its `LOCK` file.
///
/// # Errors
/// Fails if another process holds the lock, or if the file cannot be written.
pub fn lock(dir: &Path) -> Result<DirLock, OpenError> {
    let path = dir.join("LOCK");
    let operation = || format!("lock {}", path.display());
    let mut options = File::options();
    let file =
        options.read(true).write(true).create(true).truncate(false).open(&path).map_err(OpenError::io(operation()))?;
    let mut lock = lock_exclusively(dir, file)?;
    lock.0
        .set_len(0)
        .and_then(|()| lock.0.write_all(format!("pid {}\n", std::process::id()).as_bytes()))
        .map_err(OpenError::io(operation()))?;
    Ok(lock)
}

fn lock_exclusively(dir: &Path, mut file: File) -> Result<DirLock, OpenError> {
    match rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => Ok(DirLock(file)),
        Err(rustix::io::Errno::WOULDBLOCK) => {
            let mut text = String::new();
            // The pid only improves the error message, so a failed read is ignored.
            let _ = file.read_to_string(&mut text);
            let holder = text.strip_prefix("pid ").and_then(|t| t.trim().parse().ok());
            Err(OpenError::Locked { path: dir.to_path_buf(), holder })
        }
        Err(e) => Err(OpenError::io(format!("lock {}", dir.display()))(e.into())),
    }
}

fn create_identity(path: &Path, node: NodeId, cluster: Option<ClusterId>) -> Result<Identity, OpenError> {
    let cluster = match cluster {
        Some(cluster) => cluster,
        None => ClusterId(random_id()?),
    };
    let identity = Identity { cluster, node, store: new_store_id()? };
    // Write the identity last, because it marks the directory as initialized.
    write_incarnation(path, 0)?;
    write_identity(path, identity, &BootstrapState::Free, None, FIRST_LEVEL)?;
    Ok(identity)
}

/// Generates a store id. It is above the ids that were generated earlier, as far as the clocks agree.
fn new_store_id() -> Result<StoreId, OpenError> {
    let random_bits = random_id()? >> (u128::BITS - STORE_RANDOM_BITS);
    Ok(StoreId(u128::from(clock_ms().unwrap_or(0)) << STORE_RANDOM_BITS | random_bits))
}

/// Returns the time at which `store` was generated, in Unix milliseconds, or 0 if the system clock was not set.
#[must_use]
pub const fn store_created_ms(store: StoreId) -> u64 {
    (store.0 >> STORE_RANDOM_BITS) as u64
}

fn write_identity(
    path: &Path,
    identity: Identity,
    bootstrap_state: &BootstrapState,
    topology: Option<&Topology>,
    feature_level: u16,
) -> Result<(), OpenError> {
    let encode_error = |e: serde_json::Error| OpenError::io("write the identity")(e.into());
    let Identity { cluster, node, store } = identity;
    let format = if *bootstrap_state == BootstrapState::Free { STANDALONE_FORMAT } else { CLUSTER_FORMAT };
    let mut body =
        format!("{IDENTITY_HEADER}\nformat {format}\ncluster {cluster}\nnode {node}\nstore {:032x}\n", store.0);
    if *bootstrap_state != BootstrapState::Free {
        let text = serde_json::to_string(bootstrap_state).map_err(encode_error)?;
        // `standing` is the stored name of the bootstrap state. Existing data directories contain it, so it must not
        // change.
        body = format!("{body}standing {text}\n");
    }
    if let Some(topology) = topology {
        body = format!("{body}topology {}\n", serde_json::to_string(topology).map_err(encode_error)?);
        // Version 0.1.0 has only the first level, and no such line.
        if feature_level > FIRST_LEVEL {
            body = format!("{body}level {feature_level}\n");
        }
    }
    [IDENTITY_COPY_FILE, IDENTITY_FILE]
        .iter()
        .try_for_each(|name| file::write_atomic(path, name, file::append_checksum(&body).as_bytes()))
}

fn random_id() -> Result<u128, OpenError> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes)
        .map_err(|e| OpenError::io("get random numbers from the operating system")(io::Error::other(e.to_string())))?;
    Ok(u128::from_be_bytes(bytes))
}

/// The contents of an identity file. The last element is the feature level.
type IdentityFile = (Identity, BootstrapState, Option<Topology>, u16);

fn read_identity(dir: &Path, name: &str) -> Result<Option<IdentityFile>, OpenError> {
    let path = dir.join(name);
    let bad_file = |reason: String| OpenError::BadFile { path: path.clone(), reason };
    let Some(text) = file::read_checksummed(&path)? else {
        return Ok(None);
    };
    let mut lines = text.lines();
    if lines.next() != Some(IDENTITY_HEADER) {
        return Err(bad_file(format!("its first line is not \"{IDENTITY_HEADER}\"")));
    }
    // Check the format version first, because a later format may have different lines after the `format` line.
    let mut field = |name: &str| {
        let value = lines.next().and_then(|l| l.strip_prefix(name)).map(str::trim);
        value.map(str::to_owned).ok_or_else(|| bad_file(format!("the line \"{name}\" is missing")))
    };
    let format = field("format")?;
    let number: u32 = format.parse().unwrap_or(0);
    if (1..STANDALONE_FORMAT).contains(&number) {
        return Err(OpenError::OldFormat { path: dir.to_path_buf(), stored: format!("format {number}") });
    }
    let is_standalone = number == STANDALONE_FORMAT;
    if !is_standalone && number != CLUSTER_FORMAT {
        return Err(OpenError::UnsupportedFormat {
            path: dir.to_path_buf(),
            stored: format,
            supported: CLUSTER_FORMAT,
        });
    }
    let parse_id =
        |text: String| u128::from_str_radix(&text, 16).map_err(|_| bad_file(format!("\"{text}\" is not a valid id")));
    let cluster = ClusterId(parse_id(field("cluster")?)?);
    let node = field("node")?;
    let node = NodeId(node.parse().map_err(|_| bad_file(format!("\"{node}\" is not a valid node id")))?);
    let store = StoreId(parse_id(field("store")?)?);
    // A cluster node that lost this line must not start as a node that was never bootstrapped.
    let standing = if is_standalone { None } else { Some(field("standing")?) };
    let bootstrap_state = standing.map_or(Ok(BootstrapState::Free), |text| serde_json::from_str(&text));
    let bootstrap_state = bootstrap_state.map_err(|e| bad_file(format!("its bootstrap state is invalid: {e}")))?;
    let topology = member::read_topology(&bootstrap_state, field("topology").ok()).map_err(bad_file)?;
    let level = field("level").map_or(Ok(FIRST_LEVEL), |text| text.parse());
    let level = level.map_err(|e| bad_file(format!("its feature level is invalid: {e}")))?;
    Ok(Some((Identity { cluster, node, store }, bootstrap_state, topology, level)))
}

fn read_incarnation(dir: &Path) -> Result<u64, OpenError> {
    let path = dir.join(INCARNATION_FILE);
    let bad_file = |reason: &str| OpenError::BadFile { path: path.clone(), reason: reason.to_owned() };
    let text = file::read_checksummed(&path)?.ok_or_else(|| bad_file("it is missing"))?;
    text.trim().parse().map_err(|_| bad_file("it does not contain a number"))
}

fn write_incarnation(dir: &Path, value: u64) -> Result<(), OpenError> {
    file::write_atomic(dir, INCARNATION_FILE, file::append_checksum(&format!("{value}\n")).as_bytes())
}
