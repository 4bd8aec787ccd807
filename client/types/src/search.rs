//! The route, limits and status response of message search.

use serde::{Deserialize, Serialize};

/// The HTTP route for message search. It is the same as that of upstream WuKongIM's search plugin.
pub const ROUTE: &str = "/plugins/wk.plugin.search/usersearch";
/// The number of messages per page if the request specifies no `limit`, or one that is out of range.
pub const PAGE_SIZE_DEFAULT: usize = 20;
/// The number of matches at which a search stops counting its `total`. If the requested page ends beyond this number,
/// counting continues up to the first match after that page.
pub const MATCH_COUNT_MAX: usize = 1_000;

/// The state of the search index, as returned by `GET /search/status`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[schema(as = SearchStatus)]
pub struct Status {
    /// Whether the index is being rebuilt. If so, searches may not find older messages yet.
    pub rebuilding: bool,
    /// The progress of a rebuild: the number of slots (hash partitions of the channels) whose messages are all indexed
    /// or queued for indexing. Equals `slots` if no rebuild is running.
    pub slots_done: u16,
    /// The total number of slots.
    pub slots: u16,
    /// The number of messages in the index.
    pub messages: u64,
    /// The total size of the index files in bytes.
    pub bytes: u64,
    /// The number of messages that wait to be indexed. This counts only the part of the backlog that the server holds
    /// in memory.
    pub waiting: u64,
    /// Whether the backlog on disk may contain more messages than `waiting` counts.
    pub more_waiting: bool,
    /// The error that blocks indexing. Empty if there is none.
    pub error: String,
}
