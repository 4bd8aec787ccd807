//! Coverage counters, which show whether a sweep (a run of many seeds) reached the states that it is meant to test.

use std::collections::BTreeMap;

/// The number of times that each state was reached, by state name.
#[derive(Clone, Debug, Default)]
pub struct Coverage(BTreeMap<&'static str, u64>);

/// The states that a sweep of at least 200 seeds must reach at least once.
pub const REQUIRED: &[&str] = &[
    "elected",
    "campaigned",
    "stepped down",
    "leadership transfer",
    "log truncated",
    "snapshot restored",
    "snapshot needed",
    "log compacted",
    "joint config entered",
    "joint config left",
    "barrier waited for a voter",
    "barrier passed",
    "replica deleted",
    "replica created again",
    "recovery copied entries",
    "recovery truncated the log",
    "recovery interrupted",
    "channel reloaded in its epoch",
    "channel read served",
    "read on deposed leader",
    "message of older epoch",
    "quiesced",
    "woken from quiescence",
    "read ready",
    "read refused",
    "unknown outcome",
    "refused Busy",
    "refused NotLeader",
    "crash",
    "crash lost writes",
    "crash kept unsynced writes",
    "disk wiped",
    "corruption detected",
    "corruption repaired",
    "sync failed",
    "read fault",
    "snapshot resumed",
    "pre-vote refused",
    "stale epoch refused",
    "entries sent to non-member",
    "removed replica notified",
    "paused",
    "channel recreated",
    "commit before leader sync",
    "commit by non-voter leader",
];

impl Coverage {
    /// Increments the counter `name`.
    pub fn hit(&mut self, name: &'static str) {
        *self.0.entry(name).or_default() += 1;
    }

    /// Adds all counters of `other` to these counters.
    pub fn merge(&mut self, other: &Self) {
        for (name, n) in &other.0 {
            *self.0.entry(name).or_default() += n;
        }
    }

    /// Returns the value of the counter `name`, or 0 if it was never hit.
    #[must_use]
    pub fn get(&self, name: &str) -> u64 {
        self.0.get(name).copied().unwrap_or(0)
    }

    /// Returns the names in `required` that were never hit.
    #[must_use]
    pub fn missing(&self, required: &[&'static str]) -> Vec<&'static str> {
        required.iter().copied().filter(|n| self.get(n) == 0).collect()
    }

    /// Iterates over the counters, sorted by name.
    pub fn iter(&self) -> impl Iterator<Item = (&'static str, u64)> + '_ {
        self.0.iter().map(|(n, c)| (*n, *c))
    }
}
