//! The data directory: whose it is, that only one process has it, and how often it was opened.
//!
//! ```text
//! LOCK          held by flock as long as the process lives; its text is the holder's pid
//! IDENTITY      format, cluster id, node id, store id, standing in a cluster if it has one; once more as IDENTITY.copy
//! INCARNATION   count of opens, raised durably before anything else happens (cluster-and-raft P8)
//! floor         what is known to be synced (floor.rs)
//! PLUGINS       configuration and bindings of plugins, once there are any
//! RESTORING     names the backup that is being restored; RESTORED from then until the first start (docs/backup.md)
//! db/           RocksDB
//! search/       the search index, if search is on (docs/search.md)
//! ```

use crate::cluster_id::ClusterId;
use crate::error::OpenError;
use crate::{file, privacy};
use rustix::fs::FlockOperation;
use std::fs::{DirBuilder, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant, SystemTime};
use wukong_api::founding::Standing;
use wukong_api::ids::{Incarnation, NodeId, StoreId};

const FORMAT: u32 = 2;
/// Of a directory that belongs to a cluster. A version without clusters would overlook its standing, and serve it alone.
const MEMBER_FORMAT: u32 = 3;
const TITLE: &str = "wukongim data directory";
const IDENTITY: &str = "IDENTITY";
const IDENTITY_COPY: &str = "IDENTITY.copy";
const INCARNATION: &str = "INCARNATION";
pub const PLUGINS: &str = "PLUGINS";
pub const RESTORING: &str = "RESTORING";
pub const RESTORED: &str = "RESTORED";
pub(crate) const DB: &str = "db";
const SEARCH: &str = "search";
pub(crate) const FLOOR: &str = "floor";
/// Databases of WuKongIM v2, the original server, below its data directory.
const FOREIGN: [&str; 2] = ["db/wukongimdb", "cluster/logdb"];
/// All that is ours in a data directory, beside the database.
const OWN: [&str; 6] = ["LOCK", IDENTITY, IDENTITY_COPY, INCARNATION, FLOOR, PLUGINS];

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
    standing: Standing,
    incarnation: Incarnation,
    _lock: Lock,
}

impl DataDir {
    /// Takes the directory for `node`, making it when there is none, and raises the incarnation. A new one belongs to
    /// `cluster`, or to one of its own.
    ///
    /// # Errors
    /// It is held by another process, belongs to another node or cluster, has another format, or cannot be read or written.
    pub fn open(path: &Path, node: NodeId, cluster: Option<ClusterId>) -> Result<Self, OpenError> {
        let begun = Instant::now();
        make(path)?;
        refuse_foreign(path)?;
        let lock = lock(path)?;
        privacy::mend(path, &OWN, DB);
        privacy::mend(path, &[], SEARCH);
        let found = Found::read(path)?;
        let identity = match &found {
            Some(found) => found.identity,
            None => create(path, node, cluster)?,
        };
        if identity.node != node {
            return Err(OpenError::OtherNode { path: path.to_path_buf(), stored: identity.node, asked: node });
        }
        check_cluster(path, identity, cluster)?;
        let found =
            found.unwrap_or(Found { identity, standing: Standing::Free, opens: 0, mended: Vec::new(), copies: 2 });
        found.mended.iter().for_each(|what| tracing::warn!("{what}"));
        if found.copies < 2 {
            write_identity(path, identity, &found.standing)?;
        }
        let incarnation = Incarnation(found.opens + 1);
        write_incarnation(path, incarnation.0)?;
        // A count that is lost goes on from the clock, which has to be ahead of all earlier ones.
        thread::sleep(OPENING.saturating_sub(begun.elapsed()));
        Ok(Self { path: path.to_path_buf(), identity, standing: found.standing, incarnation, _lock: lock })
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
    pub const fn standing(&self) -> &Standing {
        &self.standing
    }

    /// Durably, and in one step with the id of a charter's cluster.
    ///
    /// # Errors
    /// It cannot be written.
    pub fn set_standing(&mut self, standing: Standing) -> Result<(), OpenError> {
        if let Standing::Founded(charter) = &standing {
            self.identity.cluster = ClusterId(charter.cluster);
        }
        self.standing = standing;
        write_identity(&self.path, self.identity, &self.standing)
    }

    /// # Errors
    /// It belongs to another cluster than the one that is asked for.
    pub fn check_cluster(&self, asked: Option<ClusterId>) -> Result<(), OpenError> {
        check_cluster(&self.path, self.identity, asked)
    }

    /// Whether shards have ever run on it.
    #[must_use]
    pub fn has_database(&self) -> bool {
        self.db().exists()
    }

    /// How long ago a file of the database was last written, by the time of day. None: there is none, or that lies in the future.
    #[must_use]
    pub fn unwritten_for(&self) -> Option<Duration> {
        let files = std::fs::read_dir(self.db()).ok()?;
        files.filter_map(|file| file.ok()?.metadata().ok()?.modified().ok()).max()?.elapsed().ok()
    }

    /// How often this directory was opened, this time included.
    #[must_use]
    pub const fn incarnation(&self) -> Incarnation {
        self.incarnation
    }

    pub(crate) fn db(&self) -> PathBuf {
        self.path.join(DB)
    }

    /// The folder of the search index.
    #[must_use]
    pub fn search(&self) -> PathBuf {
        self.path.join(SEARCH)
    }

    pub(crate) fn floor(&self) -> PathBuf {
        self.path.join(FLOOR)
    }
}

/// What the small files say; the same for a start and for a check.
#[derive(Debug)]
struct Found {
    identity: Identity,
    standing: Standing,
    /// How often the directory was opened, or a number above that.
    opens: u64,
    /// What was damaged, and how it is made good.
    mended: Vec<String>,
    /// Good copies of the identity.
    copies: usize,
}

impl Found {
    /// `None`: nobody's yet.
    fn read(dir: &Path) -> Result<Option<Self>, OpenError> {
        if dir.join(RESTORING).exists() {
            return Err(OpenError::HalfRestored { path: dir.to_path_buf() });
        }
        let (first, second) = (read_identity(dir, IDENTITY), read_identity(dir, IDENTITY_COPY));
        let mut mended = Vec::new();
        let copies = [&first, &second].into_iter().filter(|copy| matches!(copy, Ok(Some(_)))).count();
        let (identity, standing) = match (first, second) {
            (Ok(Some(identity)), _) => identity,
            // A later version's is no damage.
            (Err(e @ OpenError::OtherFormat { .. }), _) => return Err(e),
            (lost, Ok(Some(identity))) => {
                let why = lost.err().map_or_else(|| "it is missing".to_owned(), |e| e.cause());
                let file = dir.join(IDENTITY);
                mended.push(format!("{} could not be used ({why}): its copy is, and nothing is lost", file.display()));
                identity
            }
            (Ok(None), _) if !dir.join(DB).exists() || dir.join(RESTORED).exists() => return Ok(None),
            (Ok(None), _) => {
                let why = "it is missing, but there is a database beside it".to_owned();
                return Err(OpenError::BadFile { path: dir.join(IDENTITY), why });
            }
            (Err(e), _) => return Err(e),
        };
        let opens = match read_incarnation(dir) {
            Ok(opens) => opens,
            Err(e @ OpenError::BadFile { .. }) => {
                let Some(now) = clock_ms() else { return Err(e) };
                let file = dir.join(INCARNATION);
                mended.push(format!(
                    "{} could not be used ({}): it only counts the starts, and goes on from the clock. Nothing is lost",
                    file.display(),
                    e.cause()
                ));
                now
            }
            Err(e) => return Err(e),
        };
        Ok(Some(Self { identity, standing, opens, mended, copies }))
    }
}

/// The least time between two openings of a directory.
const OPENING: Duration = Duration::from_millis(1);

/// Milliseconds since 1970, unless the clock is not set. No directory was opened that often ([`OPENING`]).
fn clock_ms() -> Option<u64> {
    const THIS_VERSION: u64 = 1_750_000_000_000;
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).ok()?;
    u64::try_from(now.as_millis()).ok().filter(|ms| *ms > THIS_VERSION)
}

/// A data directory that nobody writes to while this is there, this process neither.
#[derive(Debug)]
pub struct Held {
    path: PathBuf,
    found: Found,
    /// None: there is no lock file, so no server has it.
    _lock: Option<Lock>,
}

impl Held {
    /// # Errors
    /// A server has it, or it is no data directory.
    pub fn take(path: &Path) -> Result<Self, OpenError> {
        refuse_foreign(path)?;
        let lock = match File::open(path.join("LOCK")) {
            Ok(file) => Some(lock_exclusively(path, file)?),
            Err(e) if e.kind() == io::ErrorKind::NotFound => None,
            Err(e) => return Err(OpenError::io(format!("open {}", path.join("LOCK").display()))(e)),
        };
        if path.join(RESTORED).exists() {
            return Err(OpenError::JustRestored { path: path.to_path_buf() });
        }
        let none = || OpenError::NoData { path: path.to_path_buf() };
        let found = Found::read(path)?.ok_or_else(none)?;
        Ok(Self { path: path.to_path_buf(), found, _lock: lock })
    }

    pub const fn identity(&self) -> Identity {
        self.found.identity
    }

    /// What was damaged, and how the next start makes it good.
    pub fn mended(&self) -> &[String] {
        &self.found.mended
    }

    pub fn db(&self) -> PathBuf {
        self.path.join(DB)
    }

    pub fn floor(&self) -> PathBuf {
        self.path.join(FLOOR)
    }
}

fn check_cluster(path: &Path, identity: Identity, asked: Option<ClusterId>) -> Result<(), OpenError> {
    let other = asked.filter(|asked| *asked != identity.cluster);
    other.map_or(Ok(()), |asked| {
        Err(OpenError::OtherCluster { path: path.to_path_buf(), stored: identity.cluster, asked })
    })
}

pub(crate) fn make(path: &Path) -> Result<(), OpenError> {
    if path.is_dir() {
        return Ok(());
    }
    let make = || {
        // Messages are private: nobody else's business.
        DirBuilder::new().recursive(true).mode(0o700).create(path)?;
        match path.parent() {
            Some(parent) if !parent.as_os_str().is_empty() => file::sync_dir(parent),
            _ => Ok(()),
        }
    };
    make().map_err(OpenError::io(format!("create the data directory {}", path.display())))
}

/// Before anything is written there.
fn refuse_foreign(path: &Path) -> Result<(), OpenError> {
    let is_there = |names: &[&str]| names.iter().any(|name| path.join(name).exists());
    if is_there(&FOREIGN) && !is_there(&[IDENTITY, IDENTITY_COPY]) {
        return Err(OpenError::Foreign { path: path.to_path_buf() });
    }
    Ok(())
}

/// The file `LOCK`, held.
#[derive(Debug)]
pub struct Lock(File);

impl Drop for Lock {
    /// Closing is not enough: a child that another thread has just forked shares the lock until it runs its program.
    fn drop(&mut self) {
        let _ = rustix::fs::flock(&self.0, FlockOperation::Unlock);
    }
}

pub(crate) fn lock(dir: &Path) -> Result<Lock, OpenError> {
    let path = dir.join("LOCK");
    let doing = || format!("lock {}", path.display());
    let mut options = File::options();
    let file =
        options.read(true).write(true).create(true).truncate(false).open(&path).map_err(OpenError::io(doing()))?;
    let mut lock = lock_exclusively(dir, file)?;
    lock.0
        .set_len(0)
        .and_then(|()| lock.0.write_all(format!("pid {}\n", std::process::id()).as_bytes()))
        .map_err(OpenError::io(doing()))?;
    Ok(lock)
}

fn lock_exclusively(dir: &Path, mut file: File) -> Result<Lock, OpenError> {
    match rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => Ok(Lock(file)),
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

fn create(path: &Path, node: NodeId, cluster: Option<ClusterId>) -> Result<Identity, OpenError> {
    let cluster = match cluster {
        Some(cluster) => cluster,
        None => ClusterId(random()?),
    };
    let identity = Identity { cluster, node, store: StoreId(random()?) };
    // The identity last: it says that the directory is complete.
    write_incarnation(path, 0)?;
    write_identity(path, identity, &Standing::Free)?;
    Ok(identity)
}

fn write_identity(path: &Path, identity: Identity, standing: &Standing) -> Result<(), OpenError> {
    let Identity { cluster, node, store } = identity;
    let format = if *standing == Standing::Free { FORMAT } else { MEMBER_FORMAT };
    let mut body = format!("{TITLE}\nformat {format}\ncluster {cluster}\nnode {node}\nstore {:032x}\n", store.0);
    if *standing != Standing::Free {
        let text = serde_json::to_string(standing).map_err(|e| OpenError::io("write the identity")(e.into()))?;
        body = format!("{body}standing {text}\n");
    }
    [IDENTITY_COPY, IDENTITY].iter().try_for_each(|name| file::replace(path, name, file::seal(&body).as_bytes()))
}

fn random() -> Result<u128, OpenError> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes)
        .map_err(|e| OpenError::io("get random numbers from the operating system")(io::Error::other(e.to_string())))?;
    Ok(u128::from_be_bytes(bytes))
}

fn read_identity(dir: &Path, name: &str) -> Result<Option<(Identity, Standing)>, OpenError> {
    let path = dir.join(name);
    let bad = |why: String| OpenError::BadFile { path: path.clone(), why };
    let Some(text) = file::read_sealed(&path)? else {
        return Ok(None);
    };
    let mut lines = text.lines();
    if lines.next() != Some(TITLE) {
        return Err(bad(format!("its first line is not \"{TITLE}\"")));
    }
    // The format comes first: a later version may have other lines behind it.
    let mut field = |name: &str| {
        let value = lines.next().and_then(|l| l.strip_prefix(name)).map(str::trim);
        value.map(str::to_owned).ok_or_else(|| bad(format!("it lacks the line \"{name}\"")))
    };
    let format = field("format")?;
    if !matches!(format.parse(), Ok(FORMAT | MEMBER_FORMAT)) {
        return Err(OpenError::OtherFormat { path: dir.to_path_buf(), stored: format, known: MEMBER_FORMAT });
    }
    let wide = |text: String| u128::from_str_radix(&text, 16).map_err(|_| bad(format!("\"{text}\" is not an id")));
    let cluster = ClusterId(wide(field("cluster")?)?);
    let node = field("node")?;
    let node = NodeId(node.parse().map_err(|_| bad(format!("\"{node}\" is not a node id")))?);
    let store = StoreId(wide(field("store")?)?);
    let standing = field("standing").map_or(Ok(Standing::Free), |text| serde_json::from_str(&text));
    let standing = standing.map_err(|e| bad(format!("its standing in the cluster cannot be read: {e}")))?;
    Ok(Some((Identity { cluster, node, store }, standing)))
}

fn read_incarnation(dir: &Path) -> Result<u64, OpenError> {
    let path = dir.join(INCARNATION);
    let bad = |why: &str| OpenError::BadFile { path: path.clone(), why: why.to_owned() };
    let text = file::read_sealed(&path)?.ok_or_else(|| bad("it is missing"))?;
    text.trim().parse().map_err(|_| bad("it does not hold a number"))
}

fn write_incarnation(dir: &Path, value: u64) -> Result<(), OpenError> {
    file::replace(dir, INCARNATION, file::seal(&format!("{value}\n")).as_bytes())
}
