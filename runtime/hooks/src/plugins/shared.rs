//! Configurations and bindings as the nodes of a cluster exchange them: an observed-remove set. Copies may be merged in any order and any
//! number of times, and come out equal. Nothing is kept of what was removed: a copy whose version covers an entry that it lacks has removed it.

use super::records::PluginConfig;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// For each node the time of its last change that a copy knows.
pub type VersionVector = BTreeMap<u16, u64>;

/// What an operator changes at once.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum EntryKey {
    Config { no: String },
    Binding { no: String, uid: String },
}

/// What holds for a key. That of a binding is empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EntryValues {
    pub config: PluginConfig,
    pub secrets: BTreeSet<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// When (ms) and at which node it was made. It is later than all that this node knew, whatever the clocks say.
    pub made: (u64, u16),
    pub key: EntryKey,
    pub values: EntryValues,
}

/// See the module.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SharedState {
    pub(super) version: VersionVector,
    /// Oldest first. Of several with one key, which were made without knowing each other, the last one holds.
    pub(super) entries: Vec<Entry>,
}

fn covers(version: &VersionVector, (at, node): (u64, u16)) -> bool {
    version.get(&node).is_some_and(|known| at <= *known)
}

impl SharedState {
    pub(super) fn is_empty(&self) -> bool {
        self.version.is_empty()
    }

    pub(super) fn has_updates_for(&self, other: &VersionVector) -> bool {
        self.version.iter().any(|(node, at)| !covers(other, (*at, *node)))
    }

    /// `None` removes.
    pub(super) fn set(&mut self, node: u16, now_ms: u64, key: EntryKey, values: Option<EntryValues>) {
        let at = self.version.values().map(|at| at.saturating_add(1)).fold(now_ms, u64::max);
        self.version.insert(node, at);
        self.entries.retain(|entry| entry.key != key);
        self.entries.extend(values.map(|values| Entry { made: (at, node), key, values }));
    }

    pub(super) fn merge(&mut self, other: Self) {
        let other_entry_ids: BTreeSet<_> = other.entries.iter().map(|entry| entry.made).collect();
        self.entries.retain(|entry| other_entry_ids.contains(&entry.made) || !covers(&other.version, entry.made));
        self.entries.extend(other.entries.into_iter().filter(|entry| !covers(&self.version, entry.made)));
        self.entries.sort_by_key(|entry| entry.made);
        for (node, at) in other.version {
            self.version.entry(node).and_modify(|known| *known = at.max(*known)).or_insert(at);
        }
    }
}
