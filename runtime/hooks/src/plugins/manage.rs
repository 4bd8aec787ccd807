//! The plugin management operations behind the HTTP API: list, bind, configure, uninstall and route (http-api 13). A
//! plugin is identified by its *plugin number*, a string such as `wk.plugin.hello`.

use super::conn::{CallError, CloseReason};
use super::error::{PluginError, Result};
use super::proto::{HttpRequest, HttpResponse};
use super::records::{InstalledPlugin, PluginConfig};
use super::shared::{EntryKey, EntryValues};
use super::{Plugins, limits, proto};
use prost::Message as _;
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Instant;
use wukong_types::hooks::plugins::{ConfigField, ConfigTemplate, PluginFile};
use wukong_util::sync::lock;

/// The status of an installed plugin on this node.
pub struct PluginStatus {
    /// The plugin's stored record.
    pub plugin: InstalledPlugin,
    /// `true` if the plugin is connected and receives hook calls.
    pub running: bool,
    /// `false` while the leader of a slot may create no events for the plugin.
    pub is_confirmed: bool,
    /// The reason why the plugin's process last failed or could not be started. Empty if there was no failure.
    pub last_error: String,
}

impl From<proto::ConfigTemplate> for ConfigTemplate {
    fn from(template: proto::ConfigTemplate) -> Self {
        let convert = |proto::Field { name, r#type, label }| ConfigField { name, r#type, label };
        Self { fields: template.fields.into_iter().map(convert).collect() }
    }
}

/// A binding of a user to a plugin. The user is a bot: messages to the user go to the plugin's `Receive` hook.
pub struct Binding {
    /// The plugin number. The plugin is not necessarily installed.
    pub plugin_no: String,
    /// The uid of the bot.
    pub uid: String,
    /// The creation time of the binding in Unix milliseconds.
    pub since_ms: u64,
}

impl Plugins {
    /// Maximum body size in bytes of a request to [`Self::route`].
    pub const BODY_BYTES_MAX: usize = limits::FRAME_BYTES_MAX;
    /// Maximum number of headers in a response from [`Self::route`].
    pub const HEADERS_MAX: usize = limits::HEADERS_MAX;

    /// Returns all installed plugins, sorted by plugin number.
    #[must_use]
    pub fn list(&self) -> Vec<PluginStatus> {
        let state = lock(&self.state);
        let unconfirmed = self.unconfirmed_plugins(&state);
        let to_status = |plugin: &InstalledPlugin| PluginStatus {
            plugin: plugin.clone(),
            running: state.serving_conn(&plugin.info.no).is_some(),
            is_confirmed: !unconfirmed.contains(&plugin.info.no),
            last_error: plugin.file.as_ref().and_then(|file| state.last_errors.get(file)).cloned().unwrap_or_default(),
        };
        state.records.installed.values().map(to_status).collect()
    }

    /// Returns all plugin files that the server tried to start, sorted by name. Configured secrets are masked in the
    /// output of each plugin.
    #[must_use]
    pub fn files(&self) -> Vec<PluginFile> {
        let state = lock(&self.state);
        let mut files = Vec::new();
        for (name, process_log) in &state.process_logs {
            let mut process_log = lock(process_log).clone();
            for plugin in state.records.installed.values().filter(|plugin| plugin.file.as_ref() == Some(name)) {
                process_log.output.iter_mut().for_each(|line| plugin.mask_secrets(line));
            }
            let last_error = state.last_errors.get(name).cloned().unwrap_or_default();
            files.push(PluginFile {
                name: name.clone(),
                running: state.processes.contains_key(name),
                last_error,
                process_log: process_log.into(),
            });
        }
        files
    }

    /// Returns a warning for each node that lacks a plugin that another node has.
    #[must_use]
    pub fn missing_plugin_warnings(&self) -> Vec<String> {
        let records = self.records();
        let nodes = self.member_nodes();
        let plugins_of = |node| BTreeSet::from_iter(records.shared.plugins_of(node).map(|(no, _)| no.as_str()));
        let all = BTreeSet::from_iter(nodes.iter().flat_map(|node| plugins_of(*node)));
        let warnings = nodes.iter().filter_map(|node| {
            let missing = Vec::from_iter(&all - &plugins_of(*node)).join(", ");
            let remedy = "Copy the plugin files to it, or uninstall them on all nodes.";
            (!missing.is_empty()).then(|| format!("node {node} lacks the plugins {missing}. {remedy}"))
        });
        warnings.collect()
    }

    /// Returns all bindings, newest first.
    #[must_use]
    pub fn bindings(&self) -> Vec<Binding> {
        let mut bindings = Vec::new();
        for (plugin_no, bots) in &self.records().bindings {
            bindings.extend(bots.iter().map(|(uid, &since_ms)| Binding {
                plugin_no: plugin_no.clone(),
                uid: uid.clone(),
                since_ms,
            }));
        }
        bindings.sort_by_key(|binding| Reverse(binding.since_ms));
        bindings
    }

    /// Binds a user to a plugin as a bot. The plugin does not have to be installed yet.
    ///
    /// # Errors
    /// Returns an error if the plugin number or uid is invalid, the limit of bindings is reached, or the change cannot
    /// be stored or replicated.
    pub async fn bind(self: &Arc<Self>, plugin_no: String, uid: String) -> Result<()> {
        self.apply_change(EntryKey::Binding { no: plugin_no.clone(), uid: uid.clone() }, move |records| {
            records.check_binding(&plugin_no, &uid).map(|()| Some(EntryValues::default()))
        })
        .await
    }

    /// Removes a binding that [`Self::bind`] created. Succeeds if the binding does not exist.
    ///
    /// # Errors
    /// Returns an error if the change cannot be stored or replicated.
    pub async fn unbind(self: &Arc<Self>, plugin_no: String, uid: String) -> Result<()> {
        self.apply_change(EntryKey::Binding { no: plugin_no, uid }, |_| Ok(None)).await
    }

    /// Stores a plugin's configuration, given as a JSON object, and sends it to the plugin if the plugin is running.
    ///
    /// # Errors
    /// Returns an error if the plugin is not installed, the configuration does not match the plugin's fields, or the
    /// change cannot be stored or replicated. Also returns an error if the running plugin rejects the configuration,
    /// but the configuration stays stored in that case.
    pub async fn configure(self: &Arc<Self>, plugin_no: String, json: &str) -> Result<()> {
        let config: Option<PluginConfig> =
            (json.len() <= limits::INFO_BYTES_MAX).then(|| serde_json::from_str(json).ok()).flatten();
        let config = config.ok_or_else(|| {
            PluginError::Invalid(format!("config must be an object of at most {} bytes", limits::INFO_BYTES_MAX))
        })?;
        let key = EntryKey::Config { no: plugin_no.clone() };
        self.apply_change(key, move |records| {
            records.installed.get(&plugin_no).ok_or(PluginError::UnknownPlugin)?.new_config(config.clone()).map(Some)
        })
        .await
    }

    /// Sends the latest configuration to the plugin that `changed_key` names. Does nothing if the plugin is not running
    /// or if `changed_key` identifies a binding.
    pub(super) async fn push_config(&self, changed_key: &EntryKey) -> Result<()> {
        let EntryKey::Config { no: plugin_no } = changed_key else { return Ok(()) };
        let _guard = self.push_config_lock.lock().await;
        // If the plugin is starting, wait until it has applied its initial configuration.
        self.wait_until(|state| state.conns.get(plugin_no).is_none_or(|conn| conn.is_serving())).await;
        let Some(conn) = self.serving_conn(plugin_no) else { return Ok(()) };
        let config = self.records().installed.get(plugin_no).ok_or(PluginError::UnknownPlugin)?.config_json();
        match conn.request("/plugin/config_update", &config, limits::CONFIG_UPDATE_TIMEOUT).await {
            Err(error @ (CallError::Rejected { .. } | CallError::Failed(_))) => {
                return Err(PluginError::ConfigRejected(error));
            }
            // Closing the connection with a fault restarts the plugin. It receives the new configuration when it
            // starts.
            Err(CallError::Timeout) => {
                conn.close(CloseReason::Fault("the plugin hangs: ConfigUpdate did not respond in time".to_owned()))
            }
            // A plugin that is not connected receives the configuration when it connects again.
            Ok(_) | Err(CallError::NotConnected) => {}
        }
        Ok(())
    }

    /// Stops a plugin on this node and removes its executable file and its stored record. Its bindings and its sandbox
    /// directory, which holds the plugin's own files, are kept.
    ///
    /// # Errors
    /// Returns an error if the plugin is not installed or is listed in `plugin.failClosed`, or if its file or record
    /// cannot be removed.
    pub async fn uninstall(self: &Arc<Self>, plugin_no: String) -> Result<()> {
        let records = self.records();
        let plugin = records.installed.get(&plugin_no).ok_or(PluginError::UnknownPlugin)?;
        if self.options.fail_closed.contains(&plugin_no) {
            return Err(PluginError::Invalid(
                "clients cannot send messages without this plugin: remove it from plugin.failClosed first".to_owned(),
            ));
        }
        if let Some(path) = plugin.file.as_ref().map(|file| self.dir.join(file))
            && let Err(e) = std::fs::remove_file(&path)
            && e.kind() != ErrorKind::NotFound
        {
            return Err(PluginError::Remove(path, e));
        }
        if self.context.cluster.is_none() {
            self.set_entry(EntryKey::Config { no: plugin_no.clone() }, None).await?;
        }
        let removed_no = plugin_no.clone();
        self.update_records(move |records| {
            records.installed.remove(&removed_no).map(drop).ok_or(PluginError::UnknownPlugin)
        })
        .await?;
        self.update(|state| {
            state.uninstalled.push((plugin.receiver, Instant::now()));
            if let Some(conn) = state.conns.get(&plugin_no) {
                conn.request_stop();
            }
        });
        Ok(())
    }

    /// Forwards an HTTP request to a plugin's `Route` hook. The response has status 404 if the plugin has no such hook.
    ///
    /// # Errors
    /// Returns an error if the plugin is not running, times out, or returns an error or a malformed response.
    pub async fn route(&self, plugin_no: &str, request: &HttpRequest) -> Result<HttpResponse, CallError> {
        let conn = self.serving_conn(plugin_no).ok_or(CallError::NotConnected)?;
        if !self.records().installed.get(plugin_no).is_some_and(|plugin| plugin.info.has_method("Route")) {
            return Ok(HttpResponse {
                status: 404,
                body: "this plugin has no routes".into(),
                ..HttpResponse::default()
            });
        }
        Ok(HttpResponse::decode(conn.request("/plugin/route", &request.encode_to_vec(), limits::CALL_TIMEOUT).await?)?)
    }
}
