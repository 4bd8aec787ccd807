//! The plugin configurations and bot bindings that the nodes of a cluster replicate, as an observed-remove set (a
//! CRDT).
//!
//! Replicas converge regardless of the order and number of merges. A removed entry leaves no deletion marker. Instead,
//! if a replica's version vector covers the change that created an entry, but the replica does not contain the entry,
//! then the entry was removed.

use super::records::PluginConfig;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Maps each *writer* to the timestamp of its latest known change. A writer is the worker id of a store, because a new
/// store may not know all changes that an earlier store of its node has made.
pub type VersionVector = BTreeMap<u16, u64>;

/// Identifies an entry: one plugin's configuration, or one binding of a bot to a plugin. `no` is the plugin number, the
/// string that identifies the plugin.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum EntryKey {
    Config { no: String },
    Binding { no: String, uid: String },
}

/// The value of an entry: a configuration and the names of its secret fields. Both are empty for a binding.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EntryValues {
    pub config: PluginConfig,
    pub secrets: BTreeSet<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The timestamp (Unix milliseconds) and writer of the change that created the entry. The timestamp is greater
    /// than all timestamps that the writer knew at the time, even if clocks are skewed.
    pub made: (u64, u16),
    pub key: EntryKey,
    pub values: EntryValues,
}

/// One node's replica of the cluster's plugin configurations and bindings.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SharedState {
    pub(super) version: VersionVector,
    /// The entries, oldest first. Concurrent changes can leave several entries with the same key; the last one wins.
    pub(super) entries: Vec<Entry>,
}

/// Returns `true` if a replica with `version` has seen the change that `writer` made at timestamp `at`.
fn covers(version: &VersionVector, (at, writer): (u64, u16)) -> bool {
    version.get(&writer).is_some_and(|known| at <= *known)
}

impl SharedState {
    pub(super) fn is_empty(&self) -> bool {
        self.version.is_empty()
    }

    /// Returns `true` if this replica has seen a change that a replica with the version vector `other` has not seen.
    pub(super) fn has_updates_for(&self, other: &VersionVector) -> bool {
        self.version.iter().any(|(writer, at)| !covers(other, (*at, *writer)))
    }

    /// Sets the value of `key` as a change made by `writer`. `None` removes the entry.
    pub(super) fn set(&mut self, writer: u16, now_ms: u64, key: EntryKey, values: Option<EntryValues>) {
        let at = self.version.values().map(|at| at.saturating_add(1)).fold(now_ms, u64::max);
        self.version.insert(writer, at);
        self.entries.retain(|entry| entry.key != key);
        self.entries.extend(values.map(|values| Entry { made: (at, writer), key, values }));
    }

    /// Merges another replica into this one. Drops the entries that `other` has seen and removed, and adds the entries
    /// of `other` that this replica has not seen yet.
    pub(super) fn merge(&mut self, other: Self) {
        let other_entry_ids: BTreeSet<_> = other.entries.iter().map(|entry| entry.made).collect();
        self.entries.retain(|entry| other_entry_ids.contains(&entry.made) || !covers(&other.version, entry.made));
        self.entries.extend(other.entries.into_iter().filter(|entry| !covers(&self.version, entry.made)));
        self.entries.sort_by_key(|entry| entry.made);
        for (writer, at) in other.version {
            self.version.entry(writer).and_modify(|known| *known = at.max(*known)).or_insert(at);
        }
    }
}
