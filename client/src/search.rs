//! The route, limits and status response of message search. The server uses the same definitions.

use serde::{Deserialize, Serialize};

/// Where back ends search: the route of the reference's plugin.
pub const ROUTE: &str = "/plugins/wk.plugin.search/usersearch";
/// Messages per page when the request has no limit, or one above the maximum.
pub const PAGE_SIZE_DEFAULT: usize = 20;
/// Matches are counted up to this number, or up to the first match after the requested page.
pub const MATCH_COUNT_MAX: usize = 1_000;

/// How the index does: the answer of `GET /search/status`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    /// Older messages may not be found yet.
    pub rebuilding: bool,
    /// Slots of which the index has, or is owed, every message.
    pub slots_done: u16,
    /// The total number of slots.
    pub slots: u16,
    /// In the index.
    pub messages: u64,
    /// Of its files.
    pub bytes: u64,
    /// Messages that are owed to it, as far as the shards have them in mind.
    pub waiting: u64,
    /// The disk may know of others.
    pub more_waiting: bool,
    /// What holds it up; empty if nothing does.
    pub error: String,
}
