//! The error type of the search module.

use super::limits;
use rusqlite::ErrorCode;
use std::{fmt, io};
use wukong_api::error::Refusal;

/// An error of a query or of index maintenance. The `Display` text gives the cause and, where possible, the remedy.
#[derive(Debug)]
pub enum Error {
    /// A shard rejected a request or did not respond in time.
    Core(Refusal),
    /// A shard returned a response of the wrong type, or a hook call was addressed to an unknown index. This indicates
    /// a bug.
    UnexpectedResponse,
    /// Too many queries or index jobs are in flight.
    Busy,
    /// The query exceeded [`limits::QUERY_TIMEOUT`].
    Timeout,
    /// The messages of the requested page exceed [`limits::PAGE_BYTES_MAX`].
    PageTooLarge,
    /// Free disk space is below `storage.reserve`, so index writes are paused.
    LowSpace,
    /// The free disk space is less than the size of the index, which is given in bytes.
    NoSpaceToCompact(u64),
    /// The index is not open, because opening it failed or it is being recreated.
    Closed,
    /// The index is corrupt and will be rebuilt automatically. Contains the underlying error message.
    Corrupt(String),
    /// An I/O or SQLite operation failed for another reason. Contains the underlying error message.
    Disk(String),
    /// Transferring documents to or from another node failed. Contains the error message.
    RemoteNode(String),
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Core(refusal) => write!(f, "search failed to read the stored messages ({refusal:?}) and will retry"),
            Self::UnexpectedResponse => f.write_str("internal error: the shard returned an unexpected response type"),
            Self::RemoteNode(reason) => f.write_str(reason),
            Self::Busy => f.write_str("search is overloaded; try again in a moment"),
            Self::Timeout => {
                let timeout_secs = limits::QUERY_TIMEOUT.as_secs();
                write!(
                    f,
                    "the search took more than {timeout_secs} s: specify a channel, a time range or less common words"
                )
            }
            Self::PageTooLarge => {
                f.write_str("the messages of this page are too large for one response: use a lower limit")
            }
            Self::LowSpace => f.write_str("the disk is nearly full: indexing is paused until more space is available"),
            Self::NoSpaceToCompact(bytes) => {
                write!(
                    f,
                    "compacting the search index needs {bytes} bytes of free disk space: free some space and retry"
                )
            }
            Self::Closed => f.write_str("the search index is not open: run `wukongim search status` to see the cause"),
            Self::Corrupt(reason) => {
                write!(f, "the search index is corrupt ({reason}) and will be rebuilt; try again in a moment")
            }
            Self::Disk(reason) => {
                write!(f, "the search index cannot be used ({reason}): check the `search` folder in the data directory")
            }
        }
    }
}

impl std::error::Error for Error {}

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
