//! Which oracles are not asked in a run in which channels are deleted.

use crate::history::History;

/// Oracles that know that a channel may be deleted and made anew, with seqs from 1. What that means for rows of users, such as how
/// far they have read, is not decided yet, and nothing outside can ask for it.
const ANEW: [&str; 17] = [
    "durable",
    "log",
    "once",
    "idempotent",
    "ids",
    "acks",
    "refusal",
    "echo",
    "session",
    "halt",
    "idle",
    "neighbours",
    "deleted",
    "notify",
    "status",
    "letters",
    "checks",
];

/// Whether an oracle judges such a run.
#[must_use]
pub fn is_asked(oracle: &str, h: &History) -> bool {
    !h.deletes || ANEW.contains(&oracle)
}
