//! What can go wrong in search.

use super::limits;
use rusqlite::ErrorCode;
use std::{fmt, io};
use wukong_api::error::Refusal;

/// `Display` gives the cause and the remedy.
#[derive(Debug)]
pub enum Error {
    Core(Refusal),
    /// The core gave the answer of another call.
    UnexpectedResponse,
    Busy,
    Timeout,
    /// The messages of a page have too many bytes.
    PageTooLarge,
    LowSpace,
    Closed,
    Corrupt(String),
    Disk(String),
    /// Another node has not taken what its index is owed.
    RemoteNode(String),
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Core(refusal) => write!(f, "search cannot read the stored messages ({refusal:?}), and tries again"),
            Self::UnexpectedResponse => f.write_str("the core gave an answer of another call"),
            Self::RemoteNode(reason) => f.write_str(reason),
            Self::Busy => f.write_str("search has too much to do at once; try again in a moment"),
            Self::Timeout => {
                let timeout_secs = limits::QUERY_TIMEOUT.as_secs();
                write!(f, "the search took more than {timeout_secs} s: name a channel, a span of time or rarer words")
            }
            Self::PageTooLarge => {
                f.write_str("the messages of this page are too long for one answer: ask with a lower limit")
            }
            Self::LowSpace => f.write_str("the disk is nearly full: the search index waits until there is more space"),
            Self::Closed => f.write_str("the search index is not open: `wukongim search status` says why"),
            Self::Corrupt(reason) => {
                write!(f, "the search index is damaged ({reason}) and is built anew; try again in a moment")
            }
            Self::Disk(reason) => {
                write!(
                    f,
                    "the search index cannot be used ({reason}): look at the folder `search` of the data directory"
                )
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
