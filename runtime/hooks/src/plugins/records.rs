//! The persistent state of plugins: the installed plugins, their configurations and their bindings. It is stored as
//! JSON in the file `PLUGINS` in the data directory.
//!
//! A plugin is identified by its *plugin number*, a string such as `wk.plugin.hello`. A *binding* makes a user a *bot*
//! of a plugin, so that the plugin receives the messages to that user. Each installed plugin also has a numeric
//! *receiver id*, to which the shards address its hook tasks.

use super::error::{PluginError, Result};
use super::limits;
use super::proto::{Field, PluginInfo};
use super::shared::{Entry, EntryKey, EntryValues, SharedState};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::collections::BTreeMap;
use std::path::Path;
use wukong_api::ids::Receiver;
use wukong_api::ids::channel::check_uid;
use wukong_storage::{OpenError, PLUGINS_FILE, file};
use wukong_util::clock::wall_ms;

/// Replaces a secret in API responses and in plugin output. In a configuration update, it means "keep the stored
/// secret".
const MASK: &str = "******";
/// A receiver id that is never assigned to a plugin. If a plugin in `plugin.failClosed` is not installed, an
/// interceptor (a check before each send) with this id takes its place and causes messages to be rejected.
pub const MISSING_PLUGIN_RECEIVER: Receiver = Receiver(u16::MAX);

/// A plugin's configuration values, by field name.
pub type PluginConfig = Map<String, Value>;

/// The contents of the `PLUGINS` file.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct PluginRecords {
    /// The number of receiver ids that a standalone node has assigned. An id is never reused, because hook tasks for it
    /// may still exist.
    receivers: u16,
    /// In a cluster, the receiver ids that were assigned on a standalone node, by plugin number. All nodes keep using
    /// them, because hook tasks for them may exist.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    standalone_receivers: BTreeMap<String, Receiver>,
    /// The installed plugins, by plugin number.
    pub installed: BTreeMap<String, InstalledPlugin>,
    /// The bots of each plugin, by plugin number. The inner map goes from a bot's uid to the creation time of its
    /// binding, in Unix milliseconds.
    #[serde(skip)]
    pub bindings: BTreeMap<String, BTreeMap<String, u64>>,
    /// The cache of the shared state, from which the bindings and configurations are derived.
    pub shared: SharedState,
}

/// A plugin that has started at least once and has not been uninstalled.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub struct InstalledPlugin {
    pub receiver: Receiver,
    pub info: PluginInfo,
    /// The name of the file from which the server started the plugin. `None` if the plugin was started manually or the
    /// file now contains another plugin.
    pub file: Option<String>,
    pub created_ms: u64,
    pub updated_ms: u64,
    /// The configuration, from the shared state. `None` if the plugin was never configured.
    #[serde(skip)]
    values: Option<EntryValues>,
}

/// Checks that a plugin number is safe to use in file paths and URLs.
///
/// # Errors
/// Returns an error if the number is empty or too long, starts with `.`, or contains a character that is not
/// alphanumeric, `.`, `-` or `_`.
pub fn check_plugin_no(plugin_no: &str) -> Result<()> {
    let has_valid_chars = plugin_no.chars().all(|c| c.is_alphanumeric() || matches!(c, '.' | '-' | '_'));
    if has_valid_chars && !plugin_no.starts_with('.') && (1..=limits::PLUGIN_NO_BYTES_MAX).contains(&plugin_no.len()) {
        return Ok(());
    }
    Err(PluginError::Invalid(format!(
        "a plugin number must consist of 1 to {} alphanumeric characters, '.', '-' or '_', such as wk.plugin.hello",
        limits::PLUGIN_NO_BYTES_MAX
    )))
}

/// Derives a receiver id from a plugin number alone. The id is part of storage keys, so this formula must not change.
fn derive_receiver(plugin_no: &str) -> Receiver {
    let first = Receiver::FIRST_PLUGIN.0;
    Receiver(first + (crc32fast::hash(plugin_no.as_bytes()) % u32::from(MISSING_PLUGIN_RECEIVER.0 - first)) as u16)
}

impl PluginRecords {
    /// Reads the records from the data directory `dir`. Returns empty records if the file does not exist.
    ///
    /// # Errors
    /// Returns an error if the file is unreadable or corrupt, or has an unsupported format.
    pub fn read(dir: &Path) -> Result<Self> {
        let path = dir.join(PLUGINS_FILE);
        let reason = match file::read_checksummed(&path) {
            Ok(None) => return Ok(Self::default()),
            Ok(Some(text)) => match serde_json::from_str::<Self>(&text) {
                Ok(mut records) => {
                    records.apply_shared_state();
                    return Ok(records);
                }
                // Do not include the parser's message, because it may quote a secret.
                Err(e) => format!("this server version cannot parse line {}", e.line()),
            },
            Err(OpenError::BadFile { reason, .. }) => reason,
            Err(e) => return Err(e.into()),
        };
        Err(PluginError::BadRecords(path, reason))
    }

    /// Atomically replaces the file in the data directory `dir`.
    ///
    /// # Errors
    /// Returns an error if the file cannot be written.
    pub fn write(&self, dir: &Path) -> Result<()> {
        let text = serde_json::to_string_pretty(self)? + "\n";
        Ok(file::write_atomic(dir, PLUGINS_FILE, file::append_checksum(&text).as_bytes())?)
    }

    /// Converts the records in `dir` after a backup of a standalone node was restored into a cluster, or vice versa.
    /// `standalone` is `true` if the backup was restored to a standalone node. The conversion is deterministic, so all
    /// nodes of a cluster get the same result.
    ///
    /// # Errors
    /// Returns an error if the file cannot be read or written.
    pub fn adapt_after_restore(dir: &Path, standalone: bool) -> Result<()> {
        let original = Self::read(dir)?;
        let mut records = original.clone();
        if standalone {
            records.standalone_receivers.clear();
        } else {
            records.adapt_to_cluster();
        }
        if records == original { Ok(()) } else { records.write(dir) }
    }

    /// Converts the records of a standalone node for use in a cluster. Converting them again changes nothing.
    pub(super) fn adapt_to_cluster(&mut self) {
        let assigned = self.installed.iter().filter(|(plugin_no, p)| p.receiver != derive_receiver(plugin_no));
        self.standalone_receivers.extend(assigned.map(|(plugin_no, p)| (plugin_no.clone(), p.receiver)));
    }

    /// Adds or updates the record of a plugin that has started. `file` is `None` if the server did not start the
    /// plugin.
    ///
    /// # Errors
    /// Returns an error if too many plugins are installed or, in a cluster, if the receiver id collides with that of
    /// another plugin.
    pub fn install(&mut self, info: PluginInfo, file: Option<String>, standalone: bool) -> Result<()> {
        let now = wall_ms();
        // The file may have contained another plugin before. Remove the file name from that plugin's record, so that
        // uninstalling that plugin does not delete the file.
        let others = self.installed.values_mut().filter(|other| other.info.no != info.no && other.file == file);
        others.for_each(|other| other.file = None);
        if let Some(existing) = self.installed.get_mut(&info.no) {
            // If the plugin was started manually this time, keep the file name that is already recorded.
            let file = file.or_else(|| existing.file.clone());
            if (&existing.info, &existing.file) != (&info, &file) {
                existing.info = info;
                existing.file = file;
                existing.updated_ms = now;
            }
            return Ok(());
        }
        let receiver = if standalone {
            Receiver(Receiver::FIRST_PLUGIN.0.saturating_add(self.receivers))
        } else {
            self.cluster_receiver(&info.no)?
        };
        if self.installed.len() >= limits::INSTALLED_MAX || receiver == MISSING_PLUGIN_RECEIVER {
            return Err(PluginError::Limit(
                "too many plugins are installed: remove some with POST /plugin/uninstall".to_owned(),
            ));
        }
        self.receivers += u16::from(standalone);
        let plugin = InstalledPlugin { receiver, info, file, created_ms: now, updated_ms: now, values: None };
        self.installed.insert(plugin.info.no.clone(), plugin);
        self.apply_shared_state();
        Ok(())
    }

    /// Returns a plugin's receiver id in a cluster. All nodes must agree on the id, because hook tasks move between
    /// nodes with their slots.
    fn cluster_receiver(&self, plugin_no: &str) -> Result<Receiver> {
        let receiver = self.standalone_receivers.get(plugin_no).copied().unwrap_or_else(|| derive_receiver(plugin_no));
        match self.installed.values().find(|other| other.receiver == receiver) {
            Some(other) => Err(PluginError::Invalid(format!(
                "the plugin number has the same checksum as {}; in a cluster, one of the two numbers must be changed",
                other.info.no
            ))),
            None => Ok(receiver),
        }
    }

    /// Replaces the shared state, and updates the bindings and configurations from it.
    pub(super) fn set_shared(&mut self, shared: SharedState) {
        self.shared = shared;
        self.apply_shared_state();
    }

    /// Derives the bindings and the configurations of installed plugins from the shared state.
    pub(super) fn apply_shared_state(&mut self) {
        self.bindings.clear();
        for Entry { made: at, key, values } in &self.shared.entries {
            match key {
                EntryKey::Binding { no: plugin_no, uid } => {
                    self.bindings.entry(plugin_no.clone()).or_default().insert(uid.clone(), *at);
                }
                EntryKey::Config { no: plugin_no } => {
                    let Some(plugin) = self.installed.get_mut(plugin_no) else { continue };
                    plugin.values = Some(values.clone());
                    plugin.updated_ms = plugin.updated_ms.max(*at);
                }
                EntryKey::Node(_) => {}
            }
        }
    }

    /// Checks that the user `uid` can be bound to a plugin.
    ///
    /// # Errors
    /// Returns an error if the plugin number or uid is invalid, or the limit of bindings is reached.
    pub(super) fn check_binding(&self, plugin_no: &str, uid: &str) -> Result<()> {
        check_plugin_no(plugin_no)?;
        check_uid(uid).map_err(|e| PluginError::Invalid(e.to_string()))?;
        if !self.is_bound(plugin_no, uid)
            && self.bindings.values().map(BTreeMap::len).sum::<usize>() >= limits::BINDINGS_MAX
        {
            return Err(PluginError::Limit(format!(
                "the limit of {} bindings is reached: remove some with POST /plugin/unbind",
                limits::BINDINGS_MAX
            )));
        }
        Ok(())
    }

    /// Returns `true` if the user `uid` is a bot of the plugin.
    pub fn is_bound(&self, plugin_no: &str, uid: &str) -> bool {
        self.bindings.get(plugin_no).is_some_and(|bots| bots.contains_key(uid))
    }
}

fn matches_field_type(field: &Field, value: &Value) -> bool {
    match field.r#type.as_str() {
        "string" | "secret" => value.is_string(),
        "number" => value.is_number(),
        "bool" => value.is_boolean(),
        // A field of an unknown type accepts any value.
        _ => true,
    }
}

impl InstalledPlugin {
    fn field(&self, name: &str) -> Option<&Field> {
        self.info.fields().iter().find(|field| field.name == name)
    }

    /// A field that was configured as a secret stays one, even if a later plugin version changes its type.
    fn is_secret(&self, name: &str) -> bool {
        self.values.as_ref().is_some_and(|values| values.secrets.contains(name))
            || self.field(name).is_some_and(|field| field.r#type == "secret")
    }

    /// Returns only the configuration values whose name and type match a field of the plugin's current version. The
    /// others are omitted, because upstream's plugin development kit (PDK) drops the whole configuration if one value
    /// has the wrong type.
    fn compatible_config(&self) -> Option<PluginConfig> {
        let mut config = self.values.as_ref()?.config.clone();
        config.retain(|name, value| self.field(name).is_some_and(|field| matches_field_type(field, value)));
        Some(config)
    }

    /// Returns the configuration as it is sent to the plugin. The result is empty if the plugin was never configured,
    /// so that the plugin keeps its own defaults.
    pub(super) fn config_json(&self) -> Vec<u8> {
        self.compatible_config().map(|config| Value::Object(config).to_string().into_bytes()).unwrap_or_default()
    }

    /// Masks the configured secrets in a line of plugin output.
    pub(super) fn mask_secrets(&self, line: &mut super::output::OutputLine) {
        let secrets = self.values.iter().flat_map(|values| &values.config).filter(|(name, _)| self.is_secret(name));
        for secret in secrets.filter_map(|(_, value)| value.as_str()).filter(|secret| !secret.is_empty()) {
            line.mask(secret, MASK);
        }
    }

    /// Returns the configuration with all secrets masked.
    #[must_use]
    pub fn masked_config(&self) -> PluginConfig {
        let mut config = self.compatible_config().unwrap_or_default();
        config.iter_mut().filter(|(name, _)| self.is_secret(name)).for_each(|(_, value)| *value = MASK.into());
        config
    }

    /// Returns the entry that replaces the whole configuration (backend-integration 4.6). A `null` value leaves its
    /// field unset, and a secret with the value [`MASK`] keeps its stored value.
    pub(super) fn new_config(&self, requested: PluginConfig) -> Result<EntryValues> {
        let mut config = PluginConfig::new();
        for (name, value) in requested.into_iter().filter(|(_, value)| !value.is_null()) {
            let Some(field) = self.field(&name) else {
                let names: Vec<&str> = self.info.fields().iter().map(|field| field.name.as_str()).collect();
                return Err(PluginError::Invalid(format!(
                    "the plugin's config has no field {name:?}; its fields are {names:?}"
                )));
            };
            if !matches_field_type(field, &value) {
                return Err(PluginError::Invalid(format!(
                    "config.{name} must be a {}",
                    field.r#type.replace("secret", "string")
                )));
            }
            let stored_value = || self.values.as_ref()?.config.get(&name).cloned();
            let value = if value == MASK && self.is_secret(&name) { stored_value() } else { Some(value) };
            config.extend(value.map(|value| (name, value)));
        }
        let secrets = config.keys().filter(|name| self.is_secret(name)).cloned().collect();
        Ok(EntryValues { config, secrets, ..EntryValues::default() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn info(plugin_no: &str) -> PluginInfo {
        PluginInfo { no: plugin_no.to_owned(), ..PluginInfo::default() }
    }

    /// Returns the records of a standalone node with a configured plugin and a bot, after it has become a cluster.
    fn grown_records() -> PluginRecords {
        let mut records = PluginRecords::default();
        records.install(info("a"), None, true).unwrap();
        let config = PluginConfig::from_iter([("key".into(), 7.into())]);
        records.shared.set(EntryKey::Config { no: "a".into() }, Some(EntryValues { config, ..EntryValues::default() }));
        records.shared.set(EntryKey::Binding { no: "a".into(), uid: "bot".into() }, Some(EntryValues::default()));
        records.apply_shared_state();
        records.adapt_to_cluster();
        records
    }

    fn join(records: &PluginRecords) -> PluginRecords {
        PluginRecords::from_member(serde_json::json!(records)).unwrap()
    }

    #[test]
    fn joining_node_gets_settings_and_receiver_ids_of_former_standalone_node() {
        let mut first = grown_records();
        let mut joined = join(&first);
        first.adapt_to_cluster();
        assert_eq!(first.shared, joined.shared);
        assert!(joined.is_bound("a", "bot"));
        assert_eq!(joined.installed["a"].values, first.installed["a"].values);
        joined.installed.remove("a");
        for plugin_no in ["a", "b"] {
            joined.install(info(plugin_no), None, false).unwrap();
        }
        assert_ne!(derive_receiver("a"), Receiver::FIRST_PLUGIN);
        assert_eq!(["a", "b"].map(|no| joined.installed[no].receiver), [Receiver::FIRST_PLUGIN, derive_receiver("b")]);
    }
}
