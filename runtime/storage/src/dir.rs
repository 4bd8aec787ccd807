//! The data directory: whose it is, that only one process has it, and how often it was opened.
//!
//! ```text
//! LOCK          held by flock as long as the process lives; its text is the holder's pid
//! IDENTITY      format, cluster id, node id, store id, standing in a cluster if it has one; once more as IDENTITY.copy
//! INCARNATION   count of opens, raised durably before anything else happens (cluster-and-raft P8)
//! floor         what is known to be synced (synced_seq.rs)
//! PLUGINS       configuration and bindings of plugins, once there are any
//! RESTORING     names the backup that is being restored; RESTORED from then until the first start (docs/operations/backup.md)
//! db/           RocksDB
//! search/       the search index, if search is on (docs/guide/search.md)
//! ```

use crate::cluster_id::ClusterId;
use crate::error::OpenError;
use crate::{file, permissions};
use rustix::fs::FlockOperation;
use std::fs::{DirBuilder, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant, SystemTime};
use wukong_api::bootstrap::BootstrapState;
use wukong_api::ids::{Incarnation, NodeId, StoreId};

const STANDALONE_FORMAT: u32 = 2;
/// Of a directory that belongs to a cluster. A version without clusters would overlook its standing, and serve it alone.
const CLUSTER_FORMAT: u32 = 3;
const IDENTITY_HEADER: &str = "wukongim data directory";
const IDENTITY_FILE: &str = "IDENTITY";
const IDENTITY_COPY_FILE: &str = "IDENTITY.copy";
const INCARNATION_FILE: &str = "INCARNATION";
pub const PLUGINS_FILE: &str = "PLUGINS";
pub const RESTORING_FILE: &str = "RESTORING";
pub const RESTORED_FILE: &str = "RESTORED";
pub(crate) const DB_DIR: &str = "db";
const SEARCH_DIR: &str = "search";
pub(crate) const SYNCED_SEQ_FILE: &str = "floor";
/// Databases of WuKongIM v2, the original server, below its data directory.
const UPSTREAM_DB_DIRS: [&str; 2] = ["db/wukongimdb", "cluster/logdb"];
/// All that is ours in a data directory, beside the database.
const OWN_FILES: [&str; 6] =
    ["LOCK", IDENTITY_FILE, IDENTITY_COPY_FILE, INCARNATION_FILE, SYNCED_SEQ_FILE, PLUGINS_FILE];

/// Whose data this is. Written when the directory is made; a node that joins a cluster takes its id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    pub cluster: ClusterId,
    pub node: NodeId,
    pub store: StoreId,
}

/// A data directory that this process holds: the lock ends when it is dropped.
#[derive(Debug)]
pub struct DataDir {
    path: PathBuf,
    identity: Identity,
    bootstrap_state: BootstrapState,
    incarnation: Incarnation,
    _lock: DirLock,
}

impl DataDir {
    /// Takes the directory for `node`, making it when there is none, and raises the incarnation. A new one belongs to
    /// `cluster`, or to one of its own.
    ///
    /// # Errors
    /// It is held by another process, belongs to another node or cluster, has another format, or cannot be read or written.
    pub fn open(path: &Path, node: NodeId, cluster: Option<ClusterId>) -> Result<Self, OpenError> {
        let started_at = Instant::now();
        create_dir(path)?;
        reject_upstream_data(path)?;
        let lock = lock(path)?;
        permissions::restrict_to_owner(path, &OWN_FILES, DB_DIR);
        permissions::restrict_to_owner(path, &[], SEARCH_DIR);
        let metadata = DirMetadata::read(path)?;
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
            open_count: 0,
            repairs: Vec::new(),
            valid_copies: 2,
        });
        metadata.repairs.iter().for_each(|repair| tracing::warn!("{repair}"));
        if metadata.valid_copies < 2 {
            write_identity(path, identity, &metadata.bootstrap_state)?;
        }
        let incarnation = Incarnation(metadata.open_count + 1);
        write_incarnation(path, incarnation.0)?;
        // A count that is lost goes on from the clock, which has to be ahead of all earlier ones.
        thread::sleep(OPEN_INTERVAL_MIN.saturating_sub(started_at.elapsed()));
        Ok(Self {
            path: path.to_path_buf(),
            identity,
            bootstrap_state: metadata.bootstrap_state,
            incarnation,
            _lock: lock,
        })
    }

    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    #[must_use]
    pub const fn identity(&self) -> Identity {
        self.identity
    }

    /// How far it has come in founding a cluster.
    #[must_use]
    pub const fn bootstrap_state(&self) -> &BootstrapState {
        &self.bootstrap_state
    }

    /// Durably, and in one step with the id of a charter's cluster.
    ///
    /// # Errors
    /// It cannot be written.
    pub fn set_bootstrap_state(&mut self, bootstrap_state: BootstrapState) -> Result<(), OpenError> {
        if let BootstrapState::Bootstrapped(cluster_identity) = &bootstrap_state {
            self.identity.cluster = ClusterId(cluster_identity.cluster);
        }
        self.bootstrap_state = bootstrap_state;
        write_identity(&self.path, self.identity, &self.bootstrap_state)
    }

    /// # Errors
    /// It belongs to another cluster than the one that is asked for.
    pub fn check_cluster(&self, requested: Option<ClusterId>) -> Result<(), OpenError> {
        check_cluster(&self.path, self.identity, requested)
    }

    /// Whether shards have ever run on it.
    #[must_use]
    pub fn has_database(&self) -> bool {
        self.db_path().exists()
    }

    /// How long ago a file of the database was last written, by the time of day. None: there is none, or that lies in the future.
    #[must_use]
    pub fn time_since_last_write(&self) -> Option<Duration> {
        let files = std::fs::read_dir(self.db_path()).ok()?;
        files.filter_map(|file| file.ok()?.metadata().ok()?.modified().ok()).max()?.elapsed().ok()
    }

    /// How often this directory was opened, this time included.
    #[must_use]
    pub const fn incarnation(&self) -> Incarnation {
        self.incarnation
    }

    pub(crate) fn db_path(&self) -> PathBuf {
        self.path.join(DB_DIR)
    }

    /// The folder of the search index.
    #[must_use]
    pub fn search_path(&self) -> PathBuf {
        self.path.join(SEARCH_DIR)
    }

    pub(crate) fn synced_seq_path(&self) -> PathBuf {
        self.path.join(SYNCED_SEQ_FILE)
    }
}

/// What the small files say; the same for a start and for a check.
#[derive(Debug)]
struct DirMetadata {
    identity: Identity,
    bootstrap_state: BootstrapState,
    /// How often the directory was opened, or a number above that.
    open_count: u64,
    /// What was damaged, and how it is made good.
    repairs: Vec<String>,
    /// Good copies of the identity.
    valid_copies: usize,
}

impl DirMetadata {
    /// `None`: nobody's yet.
    fn read(dir: &Path) -> Result<Option<Self>, OpenError> {
        if dir.join(RESTORING_FILE).exists() {
            return Err(OpenError::RestoreIncomplete { path: dir.to_path_buf() });
        }
        let (primary, secondary) = (read_identity(dir, IDENTITY_FILE), read_identity(dir, IDENTITY_COPY_FILE));
        let mut repairs = Vec::new();
        let valid_copies = [&primary, &secondary].into_iter().filter(|copy| matches!(copy, Ok(Some(_)))).count();
        let (identity, bootstrap_state) = match (primary, secondary) {
            (Ok(Some(identity)), _) => identity,
            // A later version's is no damage.
            (Err(e @ OpenError::UnsupportedFormat { .. }), _) => return Err(e),
            (unusable, Ok(Some(identity))) => {
                let reason = unusable.err().map_or_else(|| "it is missing".to_owned(), |e| e.cause());
                let file = dir.join(IDENTITY_FILE);
                repairs
                    .push(format!("{} could not be used ({reason}): its copy is, and nothing is lost", file.display()));
                identity
            }
            (Ok(None), _) if !dir.join(DB_DIR).exists() || dir.join(RESTORED_FILE).exists() => return Ok(None),
            (Ok(None), _) => {
                let reason = "it is missing, but there is a database beside it".to_owned();
                return Err(OpenError::BadFile { path: dir.join(IDENTITY_FILE), reason });
            }
            (Err(e), _) => return Err(e),
        };
        let open_count = match read_incarnation(dir) {
            Ok(open_count) => open_count,
            Err(e @ OpenError::BadFile { .. }) => {
                let Some(now) = clock_ms() else { return Err(e) };
                let file = dir.join(INCARNATION_FILE);
                repairs.push(format!(
                    "{} could not be used ({}): it only counts the starts, and goes on from the clock. Nothing is lost",
                    file.display(),
                    e.cause()
                ));
                now
            }
            Err(e) => return Err(e),
        };
        Ok(Some(Self { identity, bootstrap_state, open_count, repairs, valid_copies }))
    }
}

/// The least time between two openings of a directory.
const OPEN_INTERVAL_MIN: Duration = Duration::from_millis(1);

/// Milliseconds since 1970, unless the clock is not set. No directory was opened that often ([`OPEN_INTERVAL_MIN`]).
fn clock_ms() -> Option<u64> {
    const VALID_TIME_MS_MIN: u64 = 1_750_000_000_000;
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).ok()?;
    u64::try_from(now.as_millis()).ok().filter(|ms| *ms > VALID_TIME_MS_MIN)
}

/// A data directory that nobody writes to while this is there, this process neither.
#[derive(Debug)]
pub struct ReadOnlyDataDir {
    path: PathBuf,
    metadata: DirMetadata,
    /// None: there is no lock file, so no server has it.
    _lock: Option<DirLock>,
}

impl ReadOnlyDataDir {
    /// # Errors
    /// A server has it, or it is no data directory.
    pub fn open(path: &Path) -> Result<Self, OpenError> {
        reject_upstream_data(path)?;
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

    pub const fn identity(&self) -> Identity {
        self.metadata.identity
    }

    /// What was damaged, and how the next start makes it good.
    pub fn repairs(&self) -> &[String] {
        &self.metadata.repairs
    }

    pub fn db_path(&self) -> PathBuf {
        self.path.join(DB_DIR)
    }

    pub fn synced_seq_path(&self) -> PathBuf {
        self.path.join(SYNCED_SEQ_FILE)
    }
}

fn check_cluster(path: &Path, identity: Identity, requested: Option<ClusterId>) -> Result<(), OpenError> {
    let other = requested.filter(|requested| *requested != identity.cluster);
    other.map_or(Ok(()), |requested| {
        Err(OpenError::ClusterMismatch { path: path.to_path_buf(), stored: identity.cluster, requested })
    })
}

pub(crate) fn create_dir(path: &Path) -> Result<(), OpenError> {
    if path.is_dir() {
        return Ok(());
    }
    let try_create = || {
        // Messages are private: nobody else's business.
        DirBuilder::new().recursive(true).mode(0o700).create(path)?;
        match path.parent() {
            Some(parent) if !parent.as_os_str().is_empty() => file::sync_dir(parent),
            _ => Ok(()),
        }
    };
    try_create().map_err(OpenError::io(format!("create the data directory {}", path.display())))
}

/// Before anything is written there.
fn reject_upstream_data(path: &Path) -> Result<(), OpenError> {
    let any_exists = |names: &[&str]| names.iter().any(|name| path.join(name).exists());
    if any_exists(&UPSTREAM_DB_DIRS) && !any_exists(&[IDENTITY_FILE, IDENTITY_COPY_FILE]) {
        return Err(OpenError::UpstreamData { path: path.to_path_buf() });
    }
    Ok(())
}

/// The file `LOCK`, held.
#[derive(Debug)]
pub struct DirLock(File);

impl Drop for DirLock {
    /// Closing is not enough: a child that another thread has just forked shares the lock until it runs its program.
    fn drop(&mut self) {
        let _ = rustix::fs::flock(&self.0, FlockOperation::Unlock);
    }
}

pub(crate) fn lock(dir: &Path) -> Result<DirLock, OpenError> {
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
            // The pid is only there to help; without it the message is still true.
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
    let identity = Identity { cluster, node, store: StoreId(random_id()?) };
    // The identity last: it says that the directory is complete.
    write_incarnation(path, 0)?;
    write_identity(path, identity, &BootstrapState::Free)?;
    Ok(identity)
}

fn write_identity(path: &Path, identity: Identity, bootstrap_state: &BootstrapState) -> Result<(), OpenError> {
    let Identity { cluster, node, store } = identity;
    let format = if *bootstrap_state == BootstrapState::Free { STANDALONE_FORMAT } else { CLUSTER_FORMAT };
    let mut body =
        format!("{IDENTITY_HEADER}\nformat {format}\ncluster {cluster}\nnode {node}\nstore {:032x}\n", store.0);
    if *bootstrap_state != BootstrapState::Free {
        let text = serde_json::to_string(bootstrap_state).map_err(|e| OpenError::io("write the identity")(e.into()))?;
        body = format!("{body}standing {text}\n");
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

fn read_identity(dir: &Path, name: &str) -> Result<Option<(Identity, BootstrapState)>, OpenError> {
    let path = dir.join(name);
    let bad_file = |reason: String| OpenError::BadFile { path: path.clone(), reason };
    let Some(text) = file::read_checksummed(&path)? else {
        return Ok(None);
    };
    let mut lines = text.lines();
    if lines.next() != Some(IDENTITY_HEADER) {
        return Err(bad_file(format!("its first line is not \"{IDENTITY_HEADER}\"")));
    }
    // The format comes first: a later version may have other lines behind it.
    let mut field = |name: &str| {
        let value = lines.next().and_then(|l| l.strip_prefix(name)).map(str::trim);
        value.map(str::to_owned).ok_or_else(|| bad_file(format!("it lacks the line \"{name}\"")))
    };
    let format = field("format")?;
    if !matches!(format.parse(), Ok(STANDALONE_FORMAT | CLUSTER_FORMAT)) {
        return Err(OpenError::UnsupportedFormat {
            path: dir.to_path_buf(),
            stored: format,
            supported: CLUSTER_FORMAT,
        });
    }
    let parse_id =
        |text: String| u128::from_str_radix(&text, 16).map_err(|_| bad_file(format!("\"{text}\" is not an id")));
    let cluster = ClusterId(parse_id(field("cluster")?)?);
    let node = field("node")?;
    let node = NodeId(node.parse().map_err(|_| bad_file(format!("\"{node}\" is not a node id")))?);
    let store = StoreId(parse_id(field("store")?)?);
    let bootstrap_state = field("standing").map_or(Ok(BootstrapState::Free), |text| serde_json::from_str(&text));
    let bootstrap_state =
        bootstrap_state.map_err(|e| bad_file(format!("its standing in the cluster cannot be read: {e}")))?;
    Ok(Some((Identity { cluster, node, store }, bootstrap_state)))
}

fn read_incarnation(dir: &Path) -> Result<u64, OpenError> {
    let path = dir.join(INCARNATION_FILE);
    let bad_file = |reason: &str| OpenError::BadFile { path: path.clone(), reason: reason.to_owned() };
    let text = file::read_checksummed(&path)?.ok_or_else(|| bad_file("it is missing"))?;
    text.trim().parse().map_err(|_| bad_file("it does not hold a number"))
}

fn write_incarnation(dir: &Path, value: u64) -> Result<(), OpenError> {
    file::write_atomic(dir, INCARNATION_FILE, file::append_checksum(&format!("{value}\n")).as_bytes())
}
