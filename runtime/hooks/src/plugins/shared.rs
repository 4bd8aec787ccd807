//! The *shared state*: the plugin configurations, the bot bindings and the list of each node's plugins. A setting group
//! stores it with one row per entry, and the file `PLUGINS` caches it.

use super::error::{PluginError, Result};
use super::limits::SHARED_STATE_BYTES_MAX;
use super::records::PluginConfig;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use wukong_api::ids::{Feed, NodeId};
use wukong_net::setting_group::GroupValues;
use wukong_util::clock::wall_ms;

/// The key of the row with [`SharedState::version`]. It sorts after the keys of all entries, so an import writes it
/// last, and an interrupted import is repeated.
const VERSION_KEY: &str = "~version";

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
    /// The version that created the entry.
    pub made: u64,
    pub key: EntryKey,
    pub values: EntryValues,
}

/// One version of the shared state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SharedState {
    /// The time of the latest change in Unix milliseconds, or 0. Every change increases it, even if clocks are skewed.
    pub(super) version: u64,
    /// The entries, oldest first.
    pub(super) entries: Vec<Entry>,
}

impl SharedState {
    /// Returns the plugins that `node` has, with their feeds.
    pub(super) fn plugins_of(&self, node: NodeId) -> impl Iterator<Item = (&String, &Vec<Feed>)> {
        self.entries.iter().filter(move |entry| entry.key == EntryKey::Node(node)).flat_map(|e| &e.values.plugins)
    }

    /// Sets the value of `key`, unless it already has that value. `None` removes the entry.
    pub(super) fn set(&mut self, key: EntryKey, values: Option<EntryValues>) {
        if self.entries.iter().find(|entry| entry.key == key).map(|entry| &entry.values) != values.as_ref() {
            self.version = wall_ms().max(self.version.saturating_add(1));
            self.entries.retain(|entry| entry.key != key);
            self.entries.extend(values.map(|values| Entry { made: self.version, key, values }));
        }
    }

    /// Like [`Self::set`], but fails if a value leaves the state above its size limit. The caller then drops the state.
    pub(super) fn set_within_limit(&mut self, key: EntryKey, values: Option<EntryValues>) -> Result<()> {
        let is_upsert = values.is_some();
        self.set(key, values);
        if is_upsert && serde_json::to_vec(&*self)?.len() > SHARED_STATE_BYTES_MAX {
            return Err(PluginError::Limit(format!(
                "the total size of configurations and bindings must be at most {SHARED_STATE_BYTES_MAX} bytes: remove \
                 some"
            )));
        }
        Ok(())
    }

    /// Returns `cache` if it is newer, for example because a restore has lost the rows. Otherwise returns `self`.
    pub(super) fn or_newer(self, cache: &Self) -> Self {
        if cache.version > self.version { cache.clone() } else { self }
    }

    pub(super) fn to_rows(&self) -> Result<GroupValues> {
        let mut rows = GroupValues::new();
        for entry in &self.entries {
            rows.insert(serde_json::to_string(&entry.key)?.into(), serde_json::to_vec(entry)?.into());
        }
        if self.version > 0 {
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

    /// Returns `state` after `uid` was bound or unbound.
    fn changed(state: &SharedState, uid: &str, is_bound: bool) -> SharedState {
        let (mut state, key) = (state.clone(), EntryKey::Binding { no: "a".to_owned(), uid: uid.to_owned() });
        state.set(key, is_bound.then(EntryValues::default));
        state
    }

    #[test]
    fn files_are_imported_in_any_order_and_do_not_undo_later_changes() {
        let stale = changed(&SharedState::default(), "ann", true);
        let current = changed(&changed(&stale, "ann", false), "bob", true);
        for files in [[&stale, &current], [&current, &stale]] {
            assert_eq!(files.into_iter().fold(SharedState::default(), SharedState::or_newer), current);
        }
        let stored = changed(&current, "bob", false);
        assert_eq!(stored.clone().or_newer(&current), stored);
    }

    #[test]
    fn interrupted_import_is_completed() {
        let file = changed(&changed(&SharedState::default(), "bob", true), "ann", true);
        for written in 0..=3 {
            let rows = file.to_rows().unwrap().into_iter().take(written).collect();
            assert_eq!(SharedState::from_rows(&rows).unwrap().or_newer(&file), file);
        }
    }
}
