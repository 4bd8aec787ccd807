//! What is remembered of plugins: who they are, their configuration, and who is bound to them. It is one file in the data directory.

use super::limits;
use super::proto::{Field, PluginInfo};
use super::shared::{Entry, EntryKey, EntryValues, SharedState};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::SystemTime;
use wukong_api::ids::channel::check_uid;
use wukong_api::ids::{NodeId, Receiver};
use wukong_storage::{OpenError, PLUGINS_FILE, file};

/// Stands for a secret in both directions.
const MASK: &str = "******";
/// No plugin has this number. It stands in the chain for those of `plugin.failClosed` that have never started.
pub const MISSING_PLUGIN_RECEIVER: Receiver = Receiver(u16::MAX);

/// Values by the names of their fields.
pub type PluginConfig = Map<String, Value>;

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct PluginRecords {
    /// How many receivers were given out. None is given twice: something may still be owed to it.
    receivers: u16,
    pub installed: BTreeMap<String, InstalledPlugin>,
    /// For each plugin number its bots, with when they were bound (ms).
    pub bindings: BTreeMap<String, BTreeMap<String, u64>>,
    /// In a cluster, bindings and configurations follow from this.
    #[serde(default, skip_serializing_if = "SharedState::is_empty")]
    pub shared: SharedState,
}

/// A plugin that has started once, and was not uninstalled since.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub struct InstalledPlugin {
    pub receiver: Receiver,
    pub info: PluginInfo,
    /// The file that the server started it from; `None`: it has none.
    pub file: Option<String>,
    pub created_ms: u64,
    pub updated_ms: u64,
    config: Option<PluginConfig>,
    /// Values that were given as secrets stay so, whatever a later version of the plugin calls them.
    secrets: BTreeSet<String>,
}

/// A number is part of paths and URLs.
///
/// # Errors
/// It is not fit for that.
pub fn check_plugin_no(plugin_no: &str) -> Result<(), String> {
    let has_valid_chars = plugin_no.chars().all(|c| c.is_alphanumeric() || matches!(c, '.' | '-' | '_'));
    if has_valid_chars && !plugin_no.starts_with('.') && (1..=limits::PLUGIN_NO_BYTES_MAX).contains(&plugin_no.len()) {
        return Ok(());
    }
    Err(format!(
        "a plugin's number is 1 to {} letters, digits, '.', '-' or '_', like wk.plugin.hello",
        limits::PLUGIN_NO_BYTES_MAX
    ))
}

pub fn unknown_plugin_error() -> String {
    "no plugin with this number has started on this node: GET /plugins lists those that have".to_owned()
}

pub fn now_ms() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().map_or(0, |elapsed| elapsed.as_millis() as u64)
}

impl PluginRecords {
    pub fn read(dir: &Path) -> Result<Self, String> {
        let path = dir.join(PLUGINS_FILE);
        let reason = match file::read_checksummed(&path) {
            Ok(None) => return Ok(Self::default()),
            Ok(Some(text)) => match serde_json::from_str(&text) {
                Ok(records) => return Ok(records),
                // Not the parser's words, which may quote a secret.
                Err(e) => format!("this version does not understand its line {}", e.line()),
            },
            Err(OpenError::BadFile { reason, .. }) => reason,
            Err(e) => return Err(e.to_string()),
        };
        Err(format!(
            "{} cannot be used: {reason}. Restore it from a backup. Or remove it, and then configure the plugins and bind their bots \
             again; no message is lost by that.",
            path.display()
        ))
    }

    pub fn write(&self, dir: &Path) -> Result<(), String> {
        let text = serde_json::to_string_pretty(self).map_err(|e| e.to_string())? + "\n";
        file::write_atomic(dir, PLUGINS_FILE, file::append_checksum(&text).as_bytes()).map_err(|e| e.to_string())
    }

    /// Those of a backup may come from a node alone and serve a cluster, or the other way round. All nodes get the same result.
    pub fn adapt_after_restore(dir: &Path, standalone: bool) -> Result<(), String> {
        let original = Self::read(dir)?;
        let mut records = original.clone();
        if standalone {
            records.shared = SharedState::default();
        } else if original.shared.is_empty() {
            let mut changes = Vec::from_iter(
                original
                    .installed
                    .iter()
                    .map(|(plugin_no, p)| (p.updated_ms, EntryKey::Config { no: plugin_no.clone() })),
            );
            for (plugin_no, bots) in &original.bindings {
                changes.extend(
                    bots.iter().map(|(uid, at)| (*at, EntryKey::Binding { no: plugin_no.clone(), uid: uid.clone() })),
                );
            }
            changes.sort_by_key(|(at, _)| *at);
            changes.into_iter().for_each(|(at, key)| records.shared.set(0, at, key.clone(), original.values(&key)));
        }
        if records == original { Ok(()) } else { records.write(dir) }
    }

    /// A plugin has started, for the first time or again.
    pub fn install(&mut self, info: PluginInfo, file: Option<String>, standalone: bool) -> Result<(), String> {
        let now = now_ms();
        // The file may have held another plugin before, and must not be removed with that.
        let others = self.installed.values_mut().filter(|other| other.info.no != info.no && other.file == file);
        others.for_each(|other| other.file = None);
        if let Some(existing) = self.installed.get_mut(&info.no) {
            // One that is run by hand for a while still has its file.
            let file = file.or_else(|| existing.file.clone());
            if (&existing.info, &existing.file) != (&info, &file) {
                (existing.info, existing.file, existing.updated_ms) = (info, file, now);
            }
            return Ok(());
        }
        let receiver = if standalone {
            Receiver(Receiver::FIRST_PLUGIN.0.saturating_add(self.receivers))
        } else {
            self.cluster_receiver(&info.no)?
        };
        if self.installed.len() >= limits::INSTALLED_MAX || receiver == MISSING_PLUGIN_RECEIVER {
            return Err("too many plugins are installed: remove some with POST /plugin/uninstall".to_owned());
        }
        self.receivers += u16::from(standalone);
        let plugin = InstalledPlugin {
            receiver,
            info,
            file,
            created_ms: now,
            updated_ms: now,
            config: None,
            secrets: BTreeSet::new(),
        };
        self.installed.insert(plugin.info.no.clone(), plugin);
        if !standalone {
            self.apply_shared_state();
        }
        Ok(())
    }

    /// Debts move between nodes with their slots, so a plugin's receiver follows from its number alone. It is in keys on disk.
    fn cluster_receiver(&self, plugin_no: &str) -> Result<Receiver, String> {
        let first = Receiver::FIRST_PLUGIN.0;
        let receiver = Receiver(
            first + (crc32fast::hash(plugin_no.as_bytes()) % u32::from(MISSING_PLUGIN_RECEIVER.0 - first)) as u16,
        );
        match self.installed.values().find(|other| other.receiver == receiver) {
            Some(other) => Err(format!(
                "a cluster cannot tell it from {}, whose number has the same checksum: give one of them another number",
                other.info.no
            )),
            None => Ok(receiver),
        }
    }

    /// Makes a change of what `key` names, and notes it for the other nodes.
    pub fn apply_shared_change(
        &mut self,
        node: NodeId,
        key: EntryKey,
        change: impl FnOnce(&mut Self) -> Result<(), String>,
    ) -> Result<(), String> {
        change(self)?;
        let values = self.values(&key);
        let is_upsert = values.is_some();
        self.shared.set(node.0, now_ms(), key, values);
        if is_upsert
            && serde_json::to_vec(&self.shared).map_err(|e| e.to_string())?.len() > limits::SHARED_STATE_BYTES_MAX
        {
            return Err(format!(
                "all configurations and bindings together may have {} bytes: remove some",
                limits::SHARED_STATE_BYTES_MAX
            ));
        }
        self.apply_shared_state();
        Ok(())
    }

    fn values(&self, key: &EntryKey) -> Option<EntryValues> {
        match key {
            EntryKey::Binding { no: plugin_no, uid } => self.is_bound(plugin_no, uid).then(EntryValues::default),
            EntryKey::Config { no: plugin_no } => {
                let plugin = self.installed.get(plugin_no)?;
                Some(EntryValues { config: plugin.config.clone()?, secrets: plugin.secrets.clone() })
            }
        }
    }

    pub fn merge(&mut self, other: SharedState) {
        self.shared.merge(other);
        self.apply_shared_state();
    }

    fn apply_shared_state(&mut self) {
        self.bindings.clear();
        for Entry { made: (at, _), key, values } in &self.shared.entries {
            match key {
                EntryKey::Binding { no: plugin_no, uid } => {
                    self.bindings.entry(plugin_no.clone()).or_default().insert(uid.clone(), *at);
                }
                EntryKey::Config { no: plugin_no } => {
                    let Some(plugin) = self.installed.get_mut(plugin_no) else { continue };
                    (plugin.config, plugin.secrets) = (Some(values.config.clone()), values.secrets.clone());
                    plugin.updated_ms = plugin.updated_ms.max(*at);
                }
            }
        }
    }

    pub fn bind(&mut self, plugin_no: String, uid: String) -> Result<(), String> {
        check_plugin_no(&plugin_no)?;
        check_uid(&uid)?;
        if !self.is_bound(&plugin_no, &uid)
            && self.bindings.values().map(BTreeMap::len).sum::<usize>() >= limits::BINDINGS_MAX
        {
            return Err(format!(
                "there are {} bindings already: remove some with POST /plugin/unbind",
                limits::BINDINGS_MAX
            ));
        }
        self.bindings.entry(plugin_no).or_default().entry(uid).or_insert_with(now_ms);
        Ok(())
    }

    pub fn unbind(&mut self, plugin_no: &str, uid: &str) {
        if let Some(bots) = self.bindings.get_mut(plugin_no) {
            bots.remove(uid);
        }
        self.bindings.retain(|_, bots| !bots.is_empty());
    }

    pub fn is_bound(&self, plugin_no: &str, uid: &str) -> bool {
        self.bindings.get(plugin_no).is_some_and(|bots| bots.contains_key(uid))
    }
}

fn matches_field_type(field: &Field, value: &Value) -> bool {
    match field.r#type.as_str() {
        "string" | "secret" => value.is_string(),
        "number" => value.is_number(),
        "bool" => value.is_boolean(),
        _ => true,
    }
}

impl InstalledPlugin {
    fn field(&self, name: &str) -> Option<&Field> {
        self.info.fields().iter().find(|field| field.name == name)
    }

    fn is_secret(&self, name: &str) -> bool {
        self.secrets.contains(name) || self.field(name).is_some_and(|field| field.r#type == "secret")
    }

    /// What fits the plugin's present version: for one value of another type the PDK would drop them all.
    fn compatible_config(&self) -> Option<PluginConfig> {
        let mut config = self.config.clone()?;
        config.retain(|name, value| self.field(name).is_some_and(|field| matches_field_type(field, value)));
        Some(config)
    }

    /// As the plugin gets it. Empty while it was never configured, so that it keeps its own defaults.
    pub(super) fn config_json(&self) -> Vec<u8> {
        self.compatible_config().map(|config| Value::Object(config).to_string().into_bytes()).unwrap_or_default()
    }

    /// Takes the secrets of its configuration out of something that it printed.
    pub(super) fn mask_secrets(&self, text: &mut String) {
        let secrets = self.config.iter().flatten().filter(|(name, _)| self.is_secret(name));
        for secret in secrets.filter_map(|(_, value)| value.as_str()).filter(|secret| !secret.is_empty()) {
            *text = text.replace(secret, MASK);
            text.truncate(text.floor_char_boundary(limits::LINE_BYTES_MAX));
        }
    }

    /// Its configuration without the secrets.
    #[must_use]
    pub fn masked_config(&self) -> PluginConfig {
        let mut config = self.compatible_config().unwrap_or_default();
        config.iter_mut().filter(|(name, _)| self.is_secret(name)).for_each(|(_, value)| *value = MASK.into());
        config
    }

    /// Replaces the whole configuration (backend-integration 4.6).
    pub(super) fn configure(&mut self, requested: PluginConfig) -> Result<(), String> {
        let mut config = PluginConfig::new();
        for (name, value) in requested.into_iter().filter(|(_, value)| !value.is_null()) {
            let Some(field) = self.field(&name) else {
                let names: Vec<&str> = self.info.fields().iter().map(|field| field.name.as_str()).collect();
                return Err(format!("the plugin's config has no field {name:?}; it has {names:?}"));
            };
            if !matches_field_type(field, &value) {
                return Err(format!("config.{name} must be a {}", field.r#type.replace("secret", "string")));
            }
            let stored_value = || self.config.as_ref()?.get(&name).cloned();
            let value = if value == MASK && self.is_secret(&name) { stored_value() } else { Some(value) };
            config.extend(value.map(|value| (name, value)));
        }
        self.secrets = config.keys().filter(|name| self.is_secret(name)).cloned().collect();
        (self.config, self.updated_ms) = (Some(config), now_ms());
        Ok(())
    }
}
