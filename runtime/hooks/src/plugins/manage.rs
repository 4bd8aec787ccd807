//! What the HTTP API does with plugins (http-api 13).

use super::conn::{CallError, CloseReason};
use super::output::ProcessLog;
use super::proto::{HttpRequest, HttpResponse};
use super::records::{InstalledPlugin, PluginConfig, unknown_plugin_error};
use super::shared::EntryKey;
use super::{Plugins, limits};
use prost::Message as _;
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Instant;
use wukong_util::sync::lock;

/// A plugin as operators see it.
pub struct PluginStatus {
    pub plugin: InstalledPlugin,
    pub running: bool,
    /// Why its process last ended, or did not start; empty if nothing went wrong.
    pub last_error: String,
}

/// A file in the plugins' directory as the API shows it, also one that never came as far as to say its number.
#[derive(Serialize, Deserialize)]
pub struct PluginFile {
    name: String,
    running: bool,
    last_error: String,
    #[serde(flatten)]
    process_log: ProcessLog,
}

/// A user whose messages go to a plugin's Receive.
pub struct Binding {
    pub plugin_no: String,
    pub uid: String,
    pub since_ms: u64,
}

impl Plugins {
    /// Bytes of the body of a request to [`Self::route`].
    pub const BODY_BYTES_MAX: usize = limits::FRAME_BYTES_MAX;
    /// Headers of its answer.
    pub const HEADERS_MAX: usize = limits::HEADERS_MAX;

    /// All that are installed, by number.
    #[must_use]
    pub fn list(&self) -> Vec<PluginStatus> {
        let state = lock(&self.state);
        let to_status = |plugin: &InstalledPlugin| PluginStatus {
            plugin: plugin.clone(),
            running: state.serving_conn(&plugin.info.no).is_some(),
            last_error: plugin.file.as_ref().and_then(|file| state.last_errors.get(file)).cloned().unwrap_or_default(),
        };
        state.records.installed.values().map(to_status).collect()
    }

    /// All that the server tried to start, by name.
    #[must_use]
    pub fn files(&self) -> Vec<PluginFile> {
        let (state, mut files) = (lock(&self.state), Vec::new());
        for (name, process_log) in &state.process_logs {
            let mut process_log = lock(process_log).clone();
            for plugin in state.records.installed.values().filter(|plugin| plugin.file.as_ref() == Some(name)) {
                process_log.output.iter_mut().for_each(|line| plugin.mask_secrets(&mut line.text));
            }
            let last_error = state.last_errors.get(name).cloned().unwrap_or_default();
            files.push(PluginFile {
                name: name.clone(),
                running: state.processes.contains_key(name),
                last_error,
                process_log,
            });
        }
        files
    }

    /// Newest first.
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

    /// Makes a user a bot of a plugin, which need not be installed yet.
    ///
    /// # Errors
    /// Number or uid is none, there are too many bindings, or the disk fails.
    pub async fn bind(self: &Arc<Self>, plugin_no: String, uid: String) -> Result<(), String> {
        self.apply_change(EntryKey::Binding { no: plugin_no.clone(), uid: uid.clone() }, |records| {
            records.bind(plugin_no, uid)
        })
        .await
    }

    /// Undoes [`Self::bind`].
    ///
    /// # Errors
    /// The disk fails.
    pub async fn unbind(self: &Arc<Self>, plugin_no: String, uid: String) -> Result<(), String> {
        self.apply_change(EntryKey::Binding { no: plugin_no.clone(), uid: uid.clone() }, move |records| {
            records.unbind(&plugin_no, &uid);
            Ok(())
        })
        .await
    }

    /// Stores a configuration, and hands it to the plugin if that runs.
    ///
    /// # Errors
    /// It does not fit the plugin's fields, the disk fails, or the plugin refuses it.
    pub async fn configure(self: &Arc<Self>, plugin_no: String, json: &str) -> Result<(), String> {
        let config: Option<PluginConfig> =
            (json.len() <= limits::INFO_BYTES_MAX).then(|| serde_json::from_str(json).ok()).flatten();
        let config =
            config.ok_or_else(|| format!("config must be an object of at most {} bytes", limits::INFO_BYTES_MAX))?;
        let key = EntryKey::Config { no: plugin_no.clone() };
        self.apply_change(key, move |records| {
            records.installed.get_mut(&plugin_no).ok_or_else(unknown_plugin_error)?.configure(config)
        })
        .await
    }

    /// Gives a plugin that runs its newest configuration, if that is what has changed.
    pub(super) async fn push_config(&self, changed_key: &EntryKey) -> Result<(), String> {
        let EntryKey::Config { no: plugin_no } = changed_key else { return Ok(()) };
        let _guard = self.push_config_lock.lock().await;
        // One that is just starting is still busy with the configuration that it was started with.
        self.wait_until(|state| state.conns.get(plugin_no).is_none_or(|conn| conn.is_serving())).await;
        let Some(conn) = self.serving_conn(plugin_no) else { return Ok(()) };
        let config = self.records().installed.get(plugin_no).ok_or_else(unknown_plugin_error)?.config_json();
        match conn.request("/plugin/config_update", &config, limits::CONFIG_UPDATE_TIMEOUT).await {
            Err(CallError::Failed(reason)) => return Err(format!("the config is stored, but {reason}")),
            // Then it gets the configuration with its next start.
            Err(CallError::Timeout) => {
                conn.close(CloseReason::Fault("it hangs: ConfigUpdate gave no answer".to_owned()))
            }
            Ok(_) | Err(CallError::NotConnected) => {}
        }
        Ok(())
    }

    /// Stops a plugin, and removes its file and its record. Its bindings and its sandbox stay.
    ///
    /// # Errors
    /// It is not installed, messages cannot pass without it, or its file cannot be removed.
    pub async fn uninstall(self: &Arc<Self>, plugin_no: String) -> Result<(), String> {
        let records = self.records();
        let plugin = records.installed.get(&plugin_no).ok_or_else(unknown_plugin_error)?;
        if self.options.fail_closed.contains(&plugin_no) {
            return Err("no client could send without this plugin: take it out of plugin.failClosed first".to_owned());
        }
        if let Some(path) = plugin.file.as_ref().map(|file| self.dir.join(file))
            && let Err(e) = std::fs::remove_file(&path)
            && e.kind() != ErrorKind::NotFound
        {
            return Err(format!("cannot remove {}: {e}. Remove it by hand, and ask again", path.display()));
        }
        let removed_no = plugin_no.clone();
        self.update_records(move |records| {
            records.installed.remove(&removed_no).map(drop).ok_or_else(unknown_plugin_error)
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

    /// Hands an HTTP request to a plugin's Route.
    ///
    /// # Errors
    /// It does not run, or gives no answer.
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
