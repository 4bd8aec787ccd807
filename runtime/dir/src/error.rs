//! Errors that prevent a data directory from being opened. Each message tells the operator what to do.

use crate::cluster_id::ClusterId;
use std::io;
use std::path::PathBuf;
use wukong_api::ids::NodeId;

/// Instructions for the operator when a data directory cannot be repaired. The text has no final period, so that
/// callers can extend the sentence.
///
/// A cluster node must not restart from an older copy of its data directory. It would then vote in Raft elections
/// without the log entries that it acknowledged after the copy was made.
pub const DATA_LOSS_REMEDY: &str = "On a cluster node, keep the data directory and never replace it with an older \
     copy. Run `wukongim cluster repair ID` while the node is running, or `wukongim cluster replace ID` if it cannot \
     start. On a standalone node, restore the last backup. If the server still starts, first stop it and save \
     its readable data with `wukongim backup REPOSITORY --data-dir DIR --accept-loss`";

/// The reason why a data directory or its database cannot be opened. `Display` prints the cause and the remedy.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// An operating system call failed.
    #[error("cannot {operation}: {error}. {}", io_remedy(error))]
    Io {
        /// The failed operation as a verb phrase, such as `read /data/IDENTITY`.
        operation: String,
        /// The underlying error.
        error: io::Error,
    },
    /// Another process holds the directory lock.
    #[error(
        "the data directory {path} is in use by {}. Stop that process, or give this node its own data directory. The \
         lock is released when the process exits; no file needs to be deleted.",
        holder.map_or("another process".to_owned(), |pid| format!("process {pid}"))
    )]
    Locked {
        /// The data directory.
        path: PathBuf,
        /// The pid of the lock holder, or `None` if it is unknown.
        holder: Option<u32>,
    },
    /// The directory belongs to a different node than the configured one.
    #[error(
        "the data directory {path} belongs to node {stored}, but this node is configured as node {requested}. Set the \
         node id to {stored}, or give node {requested} its own data directory."
    )]
    NodeMismatch {
        /// The data directory.
        path: PathBuf,
        /// The node id in the `IDENTITY` file.
        stored: NodeId,
        /// The configured node id.
        requested: NodeId,
    },
    /// The directory belongs to a different cluster than the configured one.
    #[error(
        "the data directory {path} belongs to cluster {stored}, but this node is configured for cluster {requested}. \
         Start it with --cluster-id {stored}, or give it an empty data directory."
    )]
    ClusterMismatch {
        /// The data directory.
        path: PathBuf,
        /// The cluster id in the `IDENTITY` file.
        stored: ClusterId,
        /// The configured cluster id.
        requested: ClusterId,
    },
    /// An earlier process has found that the directory belongs to a cluster that was bootstrapped by mistake.
    #[error("{error} If this cluster is intended, give it its own cluster secret and delete {path}.")]
    SecondCluster {
        /// The file that records the error.
        path: PathBuf,
        /// The error with which that process has exited.
        error: String,
    },
    /// The directory contains data of upstream WuKongIM v2, which has an incompatible format.
    #[error(
        "{path} contains the data of a WuKongIM v2 server, which this server cannot read. Nothing was changed, so v2 \
         can still use it. Give this server its own data directory (dataDir, WK_DATADIR, --data-dir)."
    )]
    UpstreamData {
        /// The upstream data directory.
        path: PathBuf,
    },
    /// The directory is a backup repository, which must be restored before a server can use its data.
    #[error(
        "{path} is a backup repository, not a data directory. Nothing was changed. Run `wukongim restore {path} \
         --data-dir NEW_DIR`, and use that directory."
    )]
    BackupRepository {
        /// The repository.
        path: PathBuf,
    },
    /// The directory has a format from before the first release.
    #[error(
        "the data directory {path} has a pre-release format ({stored}), which this version cannot read. Nothing was \
         changed. Start the old binary on it and run `wukongim backup` with that binary. Then run `wukongim restore` \
         with version 0.1.0 into a new directory. Formats 10 to 17 cannot be converted. \
         See docs/operations/upgrading.md."
    )]
    OldFormat {
        /// The data directory.
        path: PathBuf,
        /// The format that was found, in words.
        stored: String,
    },
    /// The directory has a format version that this server cannot read.
    #[error(
        "the data directory {path} has format {stored}, but this version only supports formats up to {supported}. Use \
         the version that wrote it, or a later one."
    )]
    UnsupportedFormat {
        /// The data directory.
        path: PathBuf,
        /// The format version in the `IDENTITY` file.
        stored: String,
        /// The newest format version that this server can read.
        supported: u32,
    },
    /// The data needs a feature level that this process does not support.
    #[error(
        "the data directory {path} uses feature level {stored}, but this process supports only level {supported}. The \
         data is intact. Use a newer version, without --max-feature-level."
    )]
    UnsupportedLevel {
        /// The data directory.
        path: PathBuf,
        /// The level of the data.
        stored: u16,
        /// The highest level that this process supports.
        supported: u16,
    },
    /// The directory does not exist, or no server has written to it.
    #[error("{path} contains no server data. Specify the directory that is the server's `dataDir`.")]
    NoData {
        /// The path that was expected to be a data directory.
        path: PathBuf,
    },
    /// A restore into the directory has not finished.
    #[error("{path} contains an incomplete restore. Run the same `wukongim restore` command again to resume it.")]
    RestoreIncomplete {
        /// The data directory.
        path: PathBuf,
    },
    /// The directory was restored, but has no identity yet because no server has started on it.
    #[error(
        "{path} was restored, but no server has started on it yet. Check it with `wukongim verify --data-dir` instead."
    )]
    RestoredNotStarted {
        /// The data directory.
        path: PathBuf,
    },
    /// A metadata file such as `IDENTITY` is missing or invalid.
    #[error(
        "{path} cannot be used: {reason}. Restore this file from a copy of the data directory. Without a copy, treat \
         the store as lost. {DATA_LOSS_REMEDY}."
    )]
    BadFile {
        /// The metadata file.
        path: PathBuf,
        /// The problem with the file, such as `it has no checksum`.
        reason: String,
    },
    /// Acknowledged data is missing or corrupt.
    #[error(
        "the data in {path} is corrupt: {reason}. The node will not start, because acknowledged writes may be missing. \
         Make a copy of the data directory and check the disk. {}",
        corruption_remedy(repair_hint.as_deref(), accept_loss_hint.as_deref())
    )]
    Corrupt {
        /// The database directory or the corrupt file.
        path: PathBuf,
        /// A description of the corruption.
        reason: String,
        /// Instructions for a repair without data loss, if one is possible.
        repair_hint: Option<String>,
        /// Instructions for starting without the lost data, if that is possible.
        accept_loss_hint: Option<String>,
    },
    /// RocksDB failed to open for a reason other than corruption or a full disk.
    #[error("failed to open the database in {path}: {reason}. {remedy}")]
    Rocks {
        /// The database directory.
        path: PathBuf,
        /// RocksDB's error message.
        reason: String,
        /// Instructions for the operator.
        remedy: &'static str,
    },
}

impl OpenError {
    /// Returns a closure for `map_err` that wraps an I/O error together with the failed `operation`.
    pub fn io(operation: impl Into<String>) -> impl FnOnce(io::Error) -> Self {
        let operation = operation.into();
        move |error| Self::Io { operation, error }
    }

    /// Returns the cause of the error. For `BadFile`, this is only the `reason`, without the remedy. For other
    /// variants, it is the full message.
    pub(crate) fn cause(&self) -> String {
        match self {
            Self::BadFile { reason, .. } => reason.clone(),
            other => other.to_string(),
        }
    }
}

fn io_remedy(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::PermissionDenied => {
            "Give the server's user write permission there, or choose another data directory."
        }
        io::ErrorKind::StorageFull => "Free some space on that disk, then start again.",
        io::ErrorKind::ReadOnlyFilesystem => {
            "Remount the disk read-write (a disk error may have made it read-only), or choose another data directory."
        }
        _ => "Check the system log for disk errors, or choose another data directory.",
    }
}

fn corruption_remedy(repair: Option<&str>, accept_loss: Option<&str>) -> String {
    let repair = repair
        .map(|hint| format!("To repair it without data loss, {hint}. If that is not possible, do the following. "));
    let accept_loss =
        accept_loss.map(|hint| format!(" If the backup would lose more data, accept the loss instead: {hint}."));
    format!("{}{DATA_LOSS_REMEDY}.{}", repair.unwrap_or_default(), accept_loss.unwrap_or_default())
}
