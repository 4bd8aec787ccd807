//! The error type of the search module.

use crate::limits;
use rusqlite::ErrorCode;
use std::io;
use wukong_api::error::Refusal;
use wukong_api::ids::NodeId;

/// An error of a query or of index maintenance. The `Display` text gives the cause and, where possible, the remedy.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A shard rejected a request or did not respond in time.
    #[error("search failed to read the stored messages ({0:?}) and will retry")]
    Core(Refusal),
    /// A shard returned a response of the wrong type. This indicates a bug.
    #[error("internal error: the shard returned an unexpected response")]
    UnexpectedResponse,
    /// A hook call was addressed to the index of a store that has just been retired.
    #[error("the node of this index has left the cluster; its pending messages will be discarded")]
    IndexRemoved,
    /// This node's topology does not admit the store of the node that has asked for its backlog.
    #[error("the index of node {0} is not known here yet: if this persists, run `wukongim cluster status`")]
    UnknownIndex(NodeId),
    /// A rebuild cannot end, because a node that may not know the local store is unreachable.
    #[error("the rebuild waits for a node that is down: start, replace or remove it (`wukongim cluster status`)")]
    SenderUnreachable,
    /// Too many queries or index jobs are in flight.
    #[error("search is overloaded; try again in a moment")]
    Busy,
    /// The query exceeded [`limits::QUERY_TIMEOUT`].
    #[error(
        "the search took more than {} s: specify a channel, a time range or less common words",
        limits::QUERY_TIMEOUT.as_secs()
    )]
    Timeout,
    /// Free disk space is below `storage.reserve`, so index writes are paused.
    #[error("the disk is nearly full: indexing is paused until more space is available")]
    LowSpace,
    /// The free disk space is less than the size of the index, which is given in bytes.
    #[error("compacting the search index needs {0} bytes of free disk space: free some space and retry")]
    NoSpaceToCompact(u64),
    /// The index is not open, because opening it failed or it is being recreated.
    #[error("the search index is not open: run `wukongim search status` to see the cause")]
    Closed,
    /// The index is corrupt and will be rebuilt automatically. Contains the underlying error message.
    #[error("the search index is corrupt ({0}) and will be rebuilt; try again in a moment")]
    Corrupt(String),
    /// An I/O or SQLite operation failed for another reason. Contains the underlying error message.
    #[error("the search index cannot be used ({0}): check the `search` folder in the data directory")]
    Disk(String),
    /// Transferring documents to or from another node failed. Contains the error message.
    #[error("{0}")]
    RemoteNode(String),
}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Self {
        Self::Disk(error.to_string())
    }
}

impl From<rusqlite::Error> for Error {
    fn from(error: rusqlite::Error) -> Self {
        match error.sqlite_error_code() {
            Some(ErrorCode::DatabaseCorrupt | ErrorCode::NotADatabase) => Self::Corrupt(error.to_string()),
            Some(ErrorCode::OperationInterrupted) => Self::Timeout,
            _ => Self::Disk(error.to_string()),
        }
    }
}
