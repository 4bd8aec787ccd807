//! What the HTTP API does with plugins (http-api 13).

use super::link::{CallError, End};
use super::output::Journal;
use super::proto::{HttpRequest, HttpResponse};
use super::records::{Config, Installed, unknown};
use super::shared::Key;
use super::{Plugins, limits};
use prost::Message as _;
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Instant;
use wukong_util::sync::lock;

/// A plugin as operators see it.
pub struct Listed {
    pub plugin: Installed,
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
    journal: Journal,
}

/// A user whose messages go to a plugin's Receive.
pub struct Binding {
    pub no: String,
    pub uid: String,
    pub since_ms: u64,
}

impl Plugins {
    /// Bytes of the body of a request to [`Self::route`].
    pub const BODY_MAX: usize = limits::FRAME_MAX;
    /// Headers of its answer.
    pub const HEADERS_MAX: usize = limits::HEADERS_MAX;

    /// All that are installed, by number.
    #[must_use]
    pub fn list(&self) -> Vec<Listed> {
        let state = lock(&self.state);
        let listed = |plugin: &Installed| Listed {
            plugin: plugin.clone(),
            running: state.serving(&plugin.info.no).is_some(),
            last_error: plugin.file.as_ref().and_then(|file| state.errors.get(file)).cloned().unwrap_or_default(),
        };
        state.records.installed.values().map(listed).collect()
    }

    /// All that the server tried to start, by name.
    #[must_use]
    pub fn files(&self) -> Vec<PluginFile> {
        let (state, mut files) = (lock(&self.state), Vec::new());
        for (name, journal) in &state.journals {
            let mut journal = lock(journal).clone();
            for plugin in state.records.installed.values().filter(|plugin| plugin.file.as_ref() == Some(name)) {
                journal.output.iter_mut().for_each(|line| plugin.mask(&mut line.text));
            }
            let last_error = state.errors.get(name).cloned().unwrap_or_default();
            files.push(PluginFile {
                name: name.clone(),
                running: state.processes.contains_key(name),
                last_error,
                journal,
            });
        }
        files
    }

    /// Newest first.
    #[must_use]
    pub fn bindings(&self) -> Vec<Binding> {
        let mut all = Vec::new();
        for (no, bots) in &self.records().bindings {
            all.extend(bots.iter().map(|(uid, &since_ms)| Binding { no: no.clone(), uid: uid.clone(), since_ms }));
        }
        all.sort_by_key(|binding| Reverse(binding.since_ms));
        all
    }

    /// Makes a user a bot of a plugin, which need not be installed yet.
    ///
    /// # Errors
    /// Number or uid is none, there are too many bindings, or the disk fails.
    pub async fn bind(self: &Arc<Self>, no: String, uid: String) -> Result<(), String> {
        self.change(Key::Binding { no: no.clone(), uid: uid.clone() }, |records| records.bind(no, uid)).await
    }

    /// Undoes [`Self::bind`].
    ///
    /// # Errors
    /// The disk fails.
    pub async fn unbind(self: &Arc<Self>, no: String, uid: String) -> Result<(), String> {
        self.change(Key::Binding { no: no.clone(), uid: uid.clone() }, move |records| {
            records.unbind(&no, &uid);
            Ok(())
        })
        .await
    }

    /// Stores a configuration, and hands it to the plugin if that runs.
    ///
    /// # Errors
    /// It does not fit the plugin's fields, the disk fails, or the plugin refuses it.
    pub async fn configure(self: &Arc<Self>, no: String, json: &str) -> Result<(), String> {
        let config: Option<Config> =
            (json.len() <= limits::INFO_MAX).then(|| serde_json::from_str(json).ok()).flatten();
        let config = config.ok_or_else(|| format!("config must be an object of at most {} bytes", limits::INFO_MAX))?;
        let key = Key::Config { no: no.clone() };
        self.change(key, move |records| records.installed.get_mut(&no).ok_or_else(unknown)?.configure(config)).await
    }

    /// Gives a plugin that runs its newest configuration, if that is what has changed.
    pub(super) async fn hand_over(&self, changed: &Key) -> Result<(), String> {
        let Key::Config { no } = changed else { return Ok(()) };
        let _in_turn = self.configuring.lock().await;
        // One that is just starting is still busy with the configuration that it was started with.
        self.until(|state| state.links.get(no).is_none_or(|link| link.serves())).await;
        let Some(link) = self.serving(no) else { return Ok(()) };
        let config = self.records().installed.get(no).ok_or_else(unknown)?.config_json();
        match link.request("/plugin/config_update", &config, limits::CONFIG_UPDATE).await {
            Err(CallError::Failed(why)) => return Err(format!("the config is stored, but {why}")),
            // Then it gets the configuration with its next start.
            Err(CallError::Timeout) => link.close(End::Fault("it hangs: ConfigUpdate gave no answer".to_owned())),
            Ok(_) | Err(CallError::Gone) => {}
        }
        Ok(())
    }

    /// Stops a plugin, and removes its file and its record. Its bindings and its sandbox stay.
    ///
    /// # Errors
    /// It is not installed, messages cannot pass without it, or its file cannot be removed.
    pub async fn uninstall(self: &Arc<Self>, no: String) -> Result<(), String> {
        let records = self.records();
        let plugin = records.installed.get(&no).ok_or_else(unknown)?;
        if self.options.fail_closed.contains(&no) {
            return Err("no client could send without this plugin: take it out of plugin.failClosed first".to_owned());
        }
        if let Some(path) = plugin.file.as_ref().map(|file| self.dir.join(file))
            && let Err(e) = std::fs::remove_file(&path)
            && e.kind() != ErrorKind::NotFound
        {
            return Err(format!("cannot remove {}: {e}. Remove it by hand, and ask again", path.display()));
        }
        let key = no.clone();
        self.store(move |records| records.installed.remove(&key).map(drop).ok_or_else(unknown)).await?;
        self.update(|state| {
            state.retired.push((plugin.receiver, Instant::now()));
            if let Some(link) = state.links.get(&no) {
                link.dismiss();
            }
        });
        Ok(())
    }

    /// Hands an HTTP request to a plugin's Route.
    ///
    /// # Errors
    /// It does not run, or gives no answer.
    pub async fn route(&self, no: &str, request: &HttpRequest) -> Result<HttpResponse, CallError> {
        let link = self.serving(no).ok_or(CallError::Gone)?;
        if !self.records().installed.get(no).is_some_and(|plugin| plugin.info.has("Route")) {
            return Ok(HttpResponse {
                status: 404,
                body: "this plugin has no routes".into(),
                ..HttpResponse::default()
            });
        }
        Ok(HttpResponse::decode(link.request("/plugin/route", &request.encode_to_vec(), limits::CALL).await?)?)
    }
}
