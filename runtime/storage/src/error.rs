//! What can keep a data directory from being opened. Every message says what to do.

use crate::cluster_id::ClusterId;
use std::fmt;
use std::io;
use std::path::PathBuf;
use wukong_api::ids::NodeId;

/// What to do about a store that cannot be mended. An old copy of a member would vote without what it has acknowledged since.
pub const DATA_LOSS_REMEDY: &str = "In a cluster: keep the folder and never put an older copy in its place; the others serve without this node, which \
                        cannot be replaced yet. A node that is alone: restore the last backup";

/// Why the storage does not start. `Display` gives the cause and the remedy.
#[derive(Debug)]
pub enum OpenError {
    /// The operating system refused something.
    Io { operation: String, error: io::Error },
    /// Another process has the directory.
    Locked { path: PathBuf, holder: Option<u32> },
    /// The directory belongs to another node.
    NodeMismatch { path: PathBuf, stored: NodeId, requested: NodeId },
    /// The directory belongs to another cluster.
    ClusterMismatch { path: PathBuf, stored: ClusterId, requested: ClusterId },
    /// The original server has written there.
    UpstreamData { path: PathBuf },
    /// Written by a version that this one cannot read.
    UnsupportedFormat { path: PathBuf, stored: String, supported: u32 },
    /// There is none: the folder is missing, or a server never wrote there.
    NoData { path: PathBuf },
    /// A restore into it has not ended.
    RestoreIncomplete { path: PathBuf },
    /// It is restored and has not served, so it is no node's yet.
    RestoredNotStarted { path: PathBuf },
    /// A small file that says whose the data is cannot be understood.
    BadFile { path: PathBuf, reason: String },
    /// Acknowledged data is missing or altered. `mend` is what makes it whole again, and `accept` what accepts the loss, where there is
    /// such a thing.
    Corrupt { path: PathBuf, reason: String, repair_hint: Option<String>, accept_loss_hint: Option<String> },
    /// RocksDB does not open for another reason.
    Rocks { path: PathBuf, reason: String, remedy: &'static str },
}

impl OpenError {
    pub(crate) fn io(operation: impl Into<String>) -> impl FnOnce(io::Error) -> Self {
        let operation = operation.into();
        move |error| Self::Io { operation, error }
    }

    /// What is wrong, without what to do about it.
    pub(crate) fn cause(&self) -> String {
        match self {
            Self::BadFile { reason, .. } => reason.clone(),
            other => other.to_string(),
        }
    }
}

impl fmt::Display for OpenError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Io { operation, error } => {
                write!(f, "cannot {operation}: {error}.")?;
                match error.kind() {
                    io::ErrorKind::PermissionDenied => {
                        f.write_str(" Give the user that runs the server the right to write there, or choose another data directory.")
                    }
                    io::ErrorKind::StorageFull => f.write_str(" Free some space on that disk, then start again."),
                    io::ErrorKind::ReadOnlyFilesystem => {
                        f.write_str(" Mount that disk for writing (a disk error may have made it read-only), or choose another data directory.")
                    }
                    _ => f.write_str(" If the disk is failing, the system log says so; otherwise choose another data directory."),
                }
            }
            Self::Locked { path, holder } => {
                write!(f, "the data directory {} is in use by ", path.display())?;
                match holder {
                    Some(pid) => write!(f, "process {pid}. Stop that process")?,
                    None => f.write_str("another process. Stop that process")?,
                }
                f.write_str(", or give this node a data directory of its own. (The lock ends with its process; nothing needs to be deleted.)")
            }
            Self::NodeMismatch { path, stored, requested } => write!(
                f,
                "the data directory {} belongs to node {stored}, but this node is configured as node {requested}. \
                 Set the node id to {stored}, or give node {requested} a data directory of its own.",
                path.display()
            ),
            Self::ClusterMismatch { path, stored, requested } => write!(
                f,
                "the data directory {} belongs to cluster {stored}, but this node is configured for cluster {requested}. \
                 Start it with --cluster-id {stored}, or give it an empty data directory.",
                path.display()
            ),
            Self::UpstreamData { path } => write!(
                f,
                "{} holds the data of a WuKongIM v2 server, which this one cannot read. Nothing there was changed, and version 2 goes on \
                 with it. Give this server a folder of its own (dataDir, WK_DATADIR, --data-dir).",
                path.display()
            ),
            Self::UnsupportedFormat { path, stored, supported } => write!(
                f,
                "the data directory {} has format {stored}; the newest that this version reads is {supported}. \
                 Start it with the version that wrote it, or a later one.",
                path.display()
            ),
            Self::NoData { path } => write!(
                f,
                "{} holds no data of a server. Name the folder that the server uses (dataDir, WK_DATADIR, --data-dir).",
                path.display()
            ),
            Self::RestoreIncomplete { path } => write!(
                f,
                "{} holds only a part of a backup. Run the same `wukongim restore` again: it goes on where it ended.",
                path.display()
            ),
            Self::RestoredNotStarted { path } => write!(
                f,
                "{} was restored and has not served yet. Until then `wukongim verify --data-dir` checks it.",
                path.display()
            ),
            Self::BadFile { path, reason } => write!(
                f,
                "{} cannot be used: {reason}. Restore this file from a copy of the data directory. Without one the store counts as \
                 lost. {DATA_LOSS_REMEDY}.",
                path.display()
            ),
            Self::Corrupt { path, reason, repair_hint, accept_loss_hint } => {
                write!(
                    f,
                    "the data in {} is damaged: {reason}. The node does not start, because it could deny what it has acknowledged. \
                     Keep a copy of the folder and check the disk.",
                    path.display()
                )?;
                if let Some(hint) = repair_hint {
                    write!(f, " Nothing is lost if this can be done: {hint}. If it cannot:")?;
                }
                write!(f, " {DATA_LOSS_REMEDY}")?;
                match accept_loss_hint {
                    Some(hint) => {
                        write!(f, ", or, if that is older than what would be lost here, accept the loss: {hint}.")
                    }
                    None => f.write_str("."),
                }
            }
            Self::Rocks { path, reason, remedy } => {
                write!(f, "the database in {} does not open: {reason}. {remedy}", path.display())
            }
        }
    }
}

impl From<OpenError> for String {
    fn from(error: OpenError) -> Self {
        error.to_string()
    }
}

impl std::error::Error for OpenError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Self::Io { error, .. } => Some(error),
            _ => None,
        }
    }
}
