//! The plugin host. A plugin is a program that the server starts and calls to check or process messages
//! (docs/guide/plugins.md). Each plugin is identified by its *plugin number*, a string such as `wk.plugin.hello`.
//!
//! The *records* ([`PluginRecords`]) store the installed plugins, their configurations and their bindings. A *binding*
//! makes a user a bot of a plugin, so that the plugin receives the messages to that user. A slot stores the
//! configurations and bindings as the *shared state* ([`SharedState`]).
//!
//! Plugins are served on a dedicated *plugin thread*, so that a plugin that floods the server does not slow down
//! webhooks. On that thread, `supervisor` watches the plugin directory, `process` keeps one process running for each
//! plugin file, `session` serves each connection and `host` handles the requests of plugins.
//!
//! Other threads call a plugin through its connection handle (`conn`). Hook calls come from the thread of the [`Hub`]
//! (see `caller`), and management calls come from the HTTP API (see `manage`).

mod caller;
mod cluster;
mod conn;
mod error;
mod formats;
mod frame;
mod hook_config;
mod host;
mod installation;
mod join;
mod limits;
mod manage;
mod output;
mod process;
mod proto;
mod records;
mod session;
mod shared;
mod socket;
mod streams;
mod supervisor;
mod sync;

pub use cluster::PluginRpc;
pub use conn::CallError;
pub use error::PluginError;
pub use formats::visit_formats;
pub use limits::STOP_TIMEOUT;
pub use manage::{Binding, PluginStatus};
pub use proto::{HttpRequest, HttpResponse};
pub use records::PluginRecords;
pub use records::check_plugin_no;
pub use shared::SharedState;
pub use socket::check_socket_path;

use crate::Hub;
use conn::PluginConn;
use error::Result;
use process::Process;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, OnceLock};
use std::thread::Thread;
use std::time::{Duration, Instant};
use tokio::sync::watch;
use wukong_api::ids::Receiver;
use wukong_net::cluster::Cluster;
use wukong_net::shards::ShardApi;
use wukong_util::sync::lock;

/// The `plugin.*` settings.
#[derive(Clone, Debug, Default)]
pub struct PluginOptions {
    /// The plugin directory. `None` means `plugins` in the data directory.
    pub dir: Option<PathBuf>,
    /// The path of the Unix socket. If it is set, plugins that the server did not start may connect too. If it is
    /// `None`, the server chooses a path.
    pub socket: Option<PathBuf>,
    /// The names of the environment variables that plugins get in addition to the basic ones.
    pub env: Vec<String>,
    /// Timeout for one call of a plugin's `Send` hook, which checks a message before the server accepts it.
    pub timeout: Duration,
    /// The plugin numbers of the required plugins. Messages are rejected while one of these plugins is not installed,
    /// or has a `Send` hook and is not running.
    pub fail_closed: Vec<String>,
    /// The plugin numbers of the plugins whose failure never causes a message to be rejected.
    pub fail_open: Vec<String>,
    /// Whether every plugin that is not in `fail_closed` is treated like those in `fail_open`.
    pub fail_open_all: bool,
}

impl PluginOptions {
    fn dir(&self, data_dir: &Path) -> PathBuf {
        self.dir.clone().unwrap_or_else(|| data_dir.join("plugins"))
    }

    /// Returns the number of file descriptors to reserve for plugins, or 0 if no socket is configured and the plugin
    /// directory does not exist.
    #[must_use]
    pub fn file_descriptors(&self, data_dir: &Path) -> usize {
        if self.socket.is_some() || self.dir(data_dir).is_dir() { limits::FILE_DESCRIPTORS } else { 0 }
    }
}

/// Information about the local node, and handles to the components that the plugin host uses.
pub struct NodeContext {
    /// The data directory, which holds the plugin records.
    pub data_dir: PathBuf,
    /// The node id that is reported to plugins.
    pub node_id: u64,
    /// The cluster, or `None` on a standalone node.
    pub cluster: Option<Arc<Cluster>>,
    /// The listen address of the node's HTTP API.
    pub http_addr: SocketAddr,
    /// The URL scheme that other hosts use for the HTTP API: `http` or `https`.
    pub scheme: &'static str,
    /// The time that a plugin has to exit after `/stop`, before it gets SIGTERM. At most [`STOP_TIMEOUT`].
    pub stop_timeout: Duration,
    /// The shards, which execute the API requests of plugins.
    pub core: Arc<dyn ShardApi>,
    /// The hub that routes hook calls to the plugins.
    pub hub: Arc<Hub>,
}

/// The plugin host of a node. It owns the plugin processes, their connections and the stored records.
pub struct Plugins {
    options: PluginOptions,
    context: NodeContext,
    /// The plugin directory. The path is absolute because it is also the working directory of the plugins.
    dir: PathBuf,
    state: Mutex<State>,
    /// Notified after every call to `update`.
    state_changed: watch::Sender<()>,
    /// Serializes writes of the records.
    write_lock: Mutex<()>,
    /// Held while a configuration is sent to a plugin, so that an older configuration cannot overtake a newer one.
    push_config_lock: tokio::sync::Mutex<()>,
    /// The version of the setting group that the records cache, or `None` before the first read. The lock serializes
    /// this node's reads and changes of the group.
    cached_version: tokio::sync::Mutex<Option<u64>>,
    /// The shutdown signal. The plugin thread holds the receiver until it exits, so `closed()` waits for the exit.
    stopping: watch::Sender<bool>,
    thread: OnceLock<Thread>,
}

#[derive(Default)]
struct State {
    /// The records as stored on disk.
    records: Arc<PluginRecords>,
    /// Connections that have called `/plugin/start`, by plugin number.
    conns: BTreeMap<String, Arc<PluginConn>>,
    /// Running processes, by file name.
    processes: BTreeMap<String, Arc<Process>>,
    /// The reason why the process last failed or could not be started, by file name.
    last_errors: BTreeMap<String, String>,
    /// The start count and recent output of each supervised file, by file name.
    process_logs: BTreeMap<String, Arc<Mutex<output::ProcessLog>>>,
    /// The last time each plugin had a file or a connection, by plugin number. An entry expires after
    /// [`limits::ABSENCE_TIMEOUT`]. No new hook tasks are created for a plugin without an entry.
    last_seen: BTreeMap<String, Instant>,
    /// The plugin numbers of the installed plugins that are expected to connect after the server start, but have not
    /// connected yet. `Send` hook calls to these plugins wait. The list is cleared [`limits::STARTUP_WAIT_TIMEOUT`]
    /// after the shards are ready.
    pending_startup: Vec<String>,
    /// The hook receiver ids of uninstalled plugins, each with the time of removal. Their remaining hook tasks are
    /// being discarded.
    uninstalled: Vec<(Receiver, Instant)>,
    /// The plugins of this node that the leaders of all slots are known to create events for. Unused if standalone.
    confirmed: shared::PluginFeeds,
}

impl State {
    fn serving_conn(&self, plugin_no: &str) -> Option<&Arc<PluginConn>> {
        self.conns.get(plugin_no).filter(|conn| conn.is_serving())
    }
}

impl Plugins {
    /// Loads the plugin records and publishes the hook configuration to the hub. Call this before the shards start. It
    /// does not write to disk or start any process.
    ///
    /// # Errors
    /// Returns an error if the records file exists but is unreadable or corrupt. The message includes the remedy.
    pub fn open(options: PluginOptions, mut context: NodeContext) -> Result<Arc<Self>> {
        let absolute = |path: PathBuf| std::path::absolute(&path).unwrap_or(path);
        context.data_dir = absolute(context.data_dir);
        let dir = absolute(options.dir(&context.data_dir));
        let mut records = PluginRecords::read(&context.data_dir)?;
        if context.cluster.is_some() {
            // The directory may have belonged to a standalone node until now.
            records.adapt_to_cluster();
        }
        let records = Arc::new(records);
        let mut state = State { records: records.clone(), ..State::default() };
        for (plugin_no, plugin) in &records.installed {
            if plugin.file.as_ref().map_or(options.socket.is_some(), |file| dir.join(file).exists()) {
                state.last_seen.insert(plugin_no.clone(), Instant::now());
                state.pending_startup.push(plugin_no.clone());
            }
        }
        for plugin_no in options.fail_closed.iter().filter(|plugin_no| !state.pending_startup.contains(plugin_no)) {
            tracing::warn!(
                plugin = %plugin_no,
                "plugin in plugin.failClosed is not installed; clients cannot send messages until it is running"
            );
        }
        let state = Mutex::new(state);
        let plugins = Arc::new(Self {
            options,
            context,
            dir,
            state,
            state_changed: watch::Sender::default(),
            write_lock: Mutex::default(),
            push_config_lock: tokio::sync::Mutex::default(),
            cached_version: tokio::sync::Mutex::default(),
            stopping: watch::Sender::default(),
            thread: OnceLock::new(),
        });
        // Publish the initial hook configuration.
        plugins.update(|_| ());
        Ok(plugins)
    }

    /// Starts the plugin thread, which runs the executables in the plugin directory. Also starts to follow the
    /// shared state.
    pub fn start(self: &Arc<Self>) {
        self.context.hub.runtime().spawn(self.clone().follow_shared_state());
        self.context.hub.runtime().spawn(self.clone().confirm_installations());
        let plugins = self.clone();
        let stopping = self.stopping.subscribe();
        match std::thread::Builder::new().name("plugins".to_owned()).spawn(move || supervisor::run(&plugins, stopping))
        {
            Ok(thread) => drop(self.thread.set(thread.thread().clone())),
            Err(e) => {
                tracing::error!(
                    error = %e,
                    "failed to spawn the plugin thread; no plugins will run. Raise the limit (ulimit -u) and restart"
                );
                self.update(|state| state.pending_startup.clear());
            }
        }
    }

    /// Stops all plugins and waits, with a timeout, until they have exited.
    pub async fn stop(&self) {
        self.stopping.send_replace(true);
        if let Some(thread) = self.thread.get() {
            thread.unpark();
        }
        let _ = tokio::time::timeout(self.context.stop_timeout + 2 * limits::TERMINATE_TIMEOUT, self.stopping.closed())
            .await;
    }

    /// Applies `change` to the state and publishes the resulting hook configuration to the shards.
    fn update<T>(self: &Arc<Self>, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = lock(&self.state);
        let result = change(&mut state);
        if let Some(cluster) = &self.context.cluster {
            state.prune_confirmed(cluster.node());
        }
        hook_config::publish(self, &state);
        self.state_changed.send_replace(());
        result
    }

    /// Waits until `condition` is true for the state.
    async fn wait_until(&self, condition: impl Fn(&State) -> bool) {
        let mut changes = self.state_changed.subscribe();
        while !condition(&lock(&self.state)) {
            let _ = changes.changed().await;
        }
    }

    fn records(&self) -> Arc<PluginRecords> {
        lock(&self.state).records.clone()
    }

    fn serving_conn(&self, plugin_no: &str) -> Option<Arc<PluginConn>> {
        lock(&self.state).serving_conn(plugin_no).cloned()
    }

    /// Applies `change` to the records, first on disk and then in memory. The update completes even if the returned
    /// future is dropped.
    async fn update_records(
        self: &Arc<Self>,
        change: impl FnOnce(&mut PluginRecords) -> Result<()> + Send + 'static,
    ) -> Result<()> {
        let plugins = self.clone();
        let write = move || {
            let _guard = lock(&plugins.write_lock);
            let before = plugins.records();
            let mut records = PluginRecords::clone(&before);
            change(&mut records)?;
            if records != *before {
                records.write(&plugins.context.data_dir)?;
                plugins.update(|state| state.records = Arc::new(records));
            }
            Ok(())
        };
        tokio::task::spawn_blocking(write).await.unwrap_or_else(|_| Err(PluginError::Stopping))
    }

    /// Returns the parent of the sandbox directories. Each plugin gets a sandbox directory, in which it can store its
    /// own files.
    fn sandbox_root(&self) -> PathBuf {
        self.dir.join("plugindata")
    }
}
