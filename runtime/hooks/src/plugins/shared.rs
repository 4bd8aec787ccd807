//! The *shared state*: the plugin configurations, the bot bindings and the list of each node's plugins. A setting group
//! stores it with one row per entry, and the file `PLUGINS` caches it.

use super::error::{PluginError, Result};
use super::records::PluginConfig;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use wukong_api::ids::{Feed, NodeId};
use wukong_net::setting_group::GroupValues;
use wukong_util::clock::wall_ms;

/// The key of the row with [`SharedState::version`]. It sorts after the keys of all entries, so an import writes it
/// last, and an interrupted import is repeated.
const VERSION_KEY: &str = "~version";
/// The writer of all changes that are made in the setting group. Other writers occur in the files of older versions.
const GROUP_WRITER: u16 = u16::MAX;

/// The feeds that each plugin needs, by plugin number.
pub type PluginFeeds = BTreeMap<String, Vec<Feed>>;

/// Identifies an entry: one plugin's configuration, one binding of a bot to a plugin, or the plugins of one node. `no`
/// is the plugin number, the string that identifies the plugin.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum EntryKey {
    Config { no: String },
    Binding { no: String, uid: String },
    Node(NodeId),
}

/// The value of an entry: a configuration and the names of its secret fields, or a node's plugins.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EntryValues {
    pub config: PluginConfig,
    pub secrets: BTreeSet<String>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub plugins: PluginFeeds,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The timestamp (Unix milliseconds) and writer of the change that created the entry. The timestamp is greater
    /// than all timestamps that the writer knew at the time, even if clocks are skewed.
    pub made: (u64, u16),
    pub key: EntryKey,
    pub values: EntryValues,
}

/// One version of the shared state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SharedState {
    /// The timestamp of the latest change of each writer. It tells a removed entry from one that was never imported.
    version: BTreeMap<u16, u64>,
    /// The entries, oldest first.
    pub(super) entries: Vec<Entry>,
}

impl SharedState {
    pub(super) fn is_empty(&self) -> bool {
        self.version.is_empty() && self.entries.is_empty()
    }

    /// Returns the timestamp of the latest change in the setting group, or 0. Every change increases it.
    pub(super) fn last_change(&self) -> u64 {
        self.version.get(&GROUP_WRITER).copied().unwrap_or(0)
    }

    /// Returns `true` if this state includes the change that `writer` made at timestamp `at`.
    fn covers(&self, (at, writer): (u64, u16)) -> bool {
        self.version.get(&writer).is_some_and(|known| at <= *known)
    }

    /// Returns the plugins that `node` has, with their feeds.
    pub(super) fn plugins_of(&self, node: NodeId) -> impl Iterator<Item = (&String, &Vec<Feed>)> {
        self.entries.iter().filter(move |entry| entry.key == EntryKey::Node(node)).flat_map(|e| &e.values.plugins)
    }

    /// Sets the value of `key`, unless it already has that value. `None` removes the entry.
    pub(super) fn set(&mut self, key: EntryKey, values: Option<EntryValues>) {
        if self.entries.iter().rfind(|entry| entry.key == key).map(|entry| &entry.values) != values.as_ref() {
            self.set_as(GROUP_WRITER, wall_ms(), key, values);
        }
    }

    /// Sets the value of `key` as a change made by `writer`.
    pub(super) fn set_as(&mut self, writer: u16, now_ms: u64, key: EntryKey, values: Option<EntryValues>) {
        let at = self.version.values().map(|at| at.saturating_add(1)).fold(now_ms, u64::max);
        self.version.insert(writer, at);
        self.entries.retain(|entry| entry.key != key);
        self.entries.extend(values.map(|values| Entry { made: (at, writer), key, values }));
    }

    /// Imports the changes that only `file` has, because an older version wrote the file or a restore has lost the
    /// rows. A file that is merely out of date changes nothing.
    pub(super) fn with_changes_of(mut self, file: &Self) -> Self {
        if file.version.iter().all(|(writer, at)| self.covers((*at, *writer))) {
            return self;
        }
        let in_file = BTreeSet::from_iter(file.entries.iter().map(|entry| entry.made));
        let kept = self.entries.iter().filter(|entry| in_file.contains(&entry.made) || !file.covers(entry.made));
        let mut entries = Vec::from_iter(kept.chain(file.entries.iter().filter(|e| !self.covers(e.made))).cloned());
        // Of several entries with the same key, the newest one stays.
        entries.sort_by(|a, b| a.key.cmp(&b.key).then(b.made.cmp(&a.made)));
        entries.dedup_by(|a, b| a.key == b.key);
        entries.sort_by_key(|entry| entry.made);
        for (writer, at) in &file.version {
            self.version.entry(*writer).and_modify(|known| *known = (*at).max(*known)).or_insert(*at);
        }
        Self { entries, ..self }
    }

    pub(super) fn to_rows(&self) -> Result<GroupValues> {
        let mut rows = GroupValues::new();
        for entry in &self.entries {
            rows.insert(serde_json::to_string(&entry.key)?.into(), serde_json::to_vec(entry)?.into());
        }
        if !self.version.is_empty() {
            rows.insert(VERSION_KEY.into(), serde_json::to_vec(&self.version)?.into());
        }
        Ok(rows)
    }

    pub(super) fn from_rows(rows: &GroupValues) -> Result<Self> {
        let mut state = Self::default();
        for (key, row) in rows {
            let decoded = match key.as_str() {
                VERSION_KEY => serde_json::from_slice(row).map(|version| state.version = version),
                _ => serde_json::from_slice(row).map(|entry| state.entries.push(entry)),
            };
            // Do not include the parser's message, because it may quote a secret.
            decoded.map_err(|_| PluginError::BadRow(key.to_string()))?;
        }
        state.entries.sort_by_key(|entry| entry.made);
        Ok(state)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns `state` after `writer` has bound or unbound `uid`.
    fn changed(state: &SharedState, writer: u16, uid: &str, is_bound: bool) -> SharedState {
        let (mut state, key) = (state.clone(), EntryKey::Binding { no: "a".to_owned(), uid: uid.to_owned() });
        state.set_as(writer, 1, key, is_bound.then(EntryValues::default));
        state
    }

    #[test]
    fn files_are_imported_in_any_order_and_do_not_undo_later_changes() {
        let stale = changed(&SharedState::default(), 1, "ann", true);
        let current = changed(&changed(&stale, 2, "ann", false), 2, "bob", true);
        for files in [[&stale, &current], [&current, &stale]] {
            assert_eq!(files.into_iter().fold(SharedState::default(), SharedState::with_changes_of), current);
        }
        let stored = changed(&current, GROUP_WRITER, "bob", false);
        assert_eq!(stored.clone().with_changes_of(&current), stored);
    }

    #[test]
    fn interrupted_import_is_completed() {
        let file = changed(&changed(&SharedState::default(), 1, "bob", true), 1, "ann", true);
        for written in 0..=3 {
            let rows = file.to_rows().unwrap().into_iter().take(written).collect();
            assert_eq!(SharedState::from_rows(&rows).unwrap().with_changes_of(&file), file);
        }
    }
}
