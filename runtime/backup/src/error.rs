//! The error type of backups.

use std::io;
use std::path::PathBuf;
use wukong_storage::{BulkError, OpenError};

/// The failure of a backup, restore or verification. The message gives the operator the cause and the remedy.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// An argument, a setting or the state of a directory does not allow the operation. The operator must change it.
    #[error("{0}")]
    Usage(String),
    /// Data in the backup, on a node or in a restored directory is missing or corrupt.
    #[error("{0}")]
    Corrupt(String),
    /// The backup or the server has a version that this program does not support.
    #[error("{0}")]
    Version(String),
    /// A node or the object store is unreachable or busy, or the data changed during the operation. A later attempt may
    /// succeed.
    #[error("{0}")]
    Unavailable(String),
    /// The server or the object store rejected a request, and would reject it again.
    #[error("{0}")]
    Rejected(String),
    /// The snapshot that a request names does not exist on the node.
    #[error("the snapshot for this backup is closed: the node was restarted, or the snapshot timed out")]
    SnapshotClosed,
    /// A prune stopped before it deleted anything.
    #[error("nothing was pruned, because {0}")]
    NotPruned(Box<Self>),
    /// A file operation failed. Contains the operation as a verb, the path and the cause.
    #[error("cannot {0} {1}: {2}")]
    File(&'static str, PathBuf, io::Error),
    /// The operating system did not provide a resource. Contains the operation as a verb phrase, and the cause.
    #[error("failed to {0}: {1}")]
    System(&'static str, io::Error),
    /// A data directory cannot be used.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// A database cannot be read or written.
    #[error(transparent)]
    Database(#[from] BulkError),
    /// The records of the plugins cannot be converted after a restore.
    #[error(transparent)]
    Plugins(Box<dyn std::error::Error + Send + Sync>),
    /// A value cannot be encoded with postcard.
    #[error(transparent)]
    Postcard(#[from] postcard::Error),
    /// A value cannot be encoded as JSON.
    #[error(transparent)]
    Json(#[from] serde_json::Error),
}
