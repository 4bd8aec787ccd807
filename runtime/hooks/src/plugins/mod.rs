//! Plugins: programs that the server starts, asks about messages, and tells of them (docs/guide/plugins.md).
//!
//! They have a thread of their own, so that one which floods takes no time from webhooks. There `supervisor` watches the directory,
//! `process` keeps each file running, `session` serves each connection and `host` answers what plugins ask. The hub's thread (`calls`)
//! and that of the HTTP API (`manage`) reach a plugin through its `link`.

mod caller;
mod cluster;
mod conn;
mod frame;
mod hook_config;
mod host;
mod limits;
mod manage;
mod output;
mod process;
mod proto;
mod rate_limiter;
mod records;
mod session;
mod shared;
mod socket;
mod streams;
mod supervisor;

pub use cluster::PluginRpc;
pub use conn::CallError;
pub use limits::STOP_TIMEOUT;
pub use manage::{Binding, PluginFile, PluginStatus};
pub use proto::{HttpRequest, HttpResponse};
pub use records::PluginRecords;
pub use records::check_plugin_no;
pub use shared::{SharedState, VersionVector};
pub use socket::check_socket_path;

use crate::Hub;
use conn::PluginConn;
use process::Process;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, OnceLock};
use std::thread::Thread;
use std::time::{Duration, Instant};
use tokio::sync::watch;
use wukong_api::ids::Receiver;
use wukong_api::raft::config::Replica;
use wukong_net::cluster::Cluster;
use wukong_net::shards::ShardApi;
use wukong_util::sync::lock;

/// What the operator chose.
#[derive(Clone, Debug, Default)]
pub struct PluginOptions {
    /// Where the files are; `None`: `plugins` in the data directory.
    pub dir: Option<PathBuf>,
    /// With this, plugins that somebody else started may connect too.
    pub socket: Option<PathBuf>,
    /// For one plugin's answer about one message.
    pub timeout: Duration,
    /// Numbers of the plugins without which no message passes.
    pub fail_closed: Vec<String>,
    /// Numbers of those whose failures cost no message.
    pub fail_open: Vec<String>,
}

impl PluginOptions {
    fn dir(&self, data_dir: &Path) -> PathBuf {
        self.dir.clone().unwrap_or_else(|| data_dir.join("plugins"))
    }

    /// Open files to set aside for plugins: none where there is no sign of any.
    #[must_use]
    pub fn file_descriptors(&self, data_dir: &Path) -> usize {
        if self.socket.is_some() || self.dir(data_dir).is_dir() { limits::FILE_DESCRIPTORS } else { 0 }
    }
}

/// The node that plugins run on.
pub struct NodeContext {
    pub data_dir: PathBuf,
    pub node_id: u64,
    /// Of each slot.
    pub voters: Vec<Vec<Replica>>,
    /// `None`: it is alone.
    pub cluster: Option<Arc<Cluster>>,
    /// Where its HTTP API listens.
    pub http_addr: SocketAddr,
    /// With which the API is called from other machines: `http` or `https`.
    pub scheme: &'static str,
    /// The time that a plugin has to exit after `/stop`, before it gets SIGTERM. At most [`STOP_TIMEOUT`].
    pub stop_timeout: Duration,
    pub core: Arc<dyn ShardApi>,
    pub hub: Arc<Hub>,
}

/// The plugins of a node.
pub struct Plugins {
    options: PluginOptions,
    context: NodeContext,
    /// Absolute, since plugins run in it.
    dir: PathBuf,
    state: Mutex<State>,
    /// Tells that `state` changed.
    state_changed: watch::Sender<()>,
    /// Held while the records are written.
    write_lock: Mutex<()>,
    /// Held while a configuration is handed over, so that an older one does not overtake a newer one.
    push_config_lock: tokio::sync::Mutex<()>,
    /// Held for a change that is made at this node of a cluster, and while those of another are taken over.
    change_lock: tokio::sync::Mutex<()>,
    merge_lock: tokio::sync::Mutex<()>,
    /// The thread holds the receiver until it ends.
    stopping: watch::Sender<bool>,
    thread: OnceLock<Thread>,
}

#[derive(Default)]
struct State {
    /// As they are on disk.
    records: Arc<PluginRecords>,
    /// Connections that have said `/plugin/start`, by number.
    conns: BTreeMap<String, Arc<PluginConn>>,
    /// By the name of their file.
    processes: BTreeMap<String, Arc<Process>>,
    /// Why the process of each file last ended, or did not start.
    last_errors: BTreeMap<String, String>,
    /// Of each file that is to run.
    process_logs: BTreeMap<String, Arc<Mutex<output::ProcessLog>>>,
    /// When each plugin last had a file or a connection. Those that are not here are owed nothing new.
    last_seen: BTreeMap<String, Instant>,
    /// Plugins that have not come yet since the server started, and that messages wait for.
    pending_startup: Vec<String>,
    /// Plugins that were uninstalled, and when. What they were owed is being dropped.
    uninstalled: Vec<(Receiver, Instant)>,
}

impl State {
    fn serving_conn(&self, plugin_no: &str) -> Option<&Arc<PluginConn>> {
        self.conns.get(plugin_no).filter(|conn| conn.is_serving())
    }
}

impl Plugins {
    /// Reads what is remembered of plugins and tells the hub, before the shards begin. Nothing is made on disk, and nothing started.
    ///
    /// # Errors
    /// There were plugins, and their records are damaged. The text has the remedy.
    pub fn open(options: PluginOptions, mut context: NodeContext) -> Result<Arc<Self>, String> {
        let absolute = |path: PathBuf| std::path::absolute(&path).unwrap_or(path);
        context.data_dir = absolute(context.data_dir);
        let dir = absolute(options.dir(&context.data_dir));
        let records = Arc::new(PluginRecords::read(&context.data_dir)?);
        let mut state = State { records: records.clone(), ..State::default() };
        for (plugin_no, plugin) in &records.installed {
            if plugin.file.as_ref().map_or(options.socket.is_some(), |file| dir.join(file).exists()) {
                state.last_seen.insert(plugin_no.clone(), Instant::now());
                state.pending_startup.push(plugin_no.clone());
            }
        }
        for plugin_no in options.fail_closed.iter().filter(|plugin_no| !state.pending_startup.contains(plugin_no)) {
            tracing::warn!(
                "plugin.failClosed names {plugin_no}, which is not installed yet: clients cannot send until it runs"
            );
        }
        let (state_changed, write_lock, push_config_lock, change_lock, merge_lock, stopping, thread) =
            Default::default();
        let state = Mutex::new(state);
        let plugins = Arc::new(Self {
            options,
            context,
            dir,
            state,
            state_changed,
            write_lock,
            push_config_lock,
            change_lock,
            merge_lock,
            stopping,
            thread,
        });
        plugins.update(|_| ());
        Ok(plugins)
    }

    /// From now on the files of the directory are run.
    pub fn start(self: &Arc<Self>) {
        if let Some(cluster) = &self.context.cluster {
            for node in cluster.nodes().into_iter().filter(|node| *node != cluster.node()) {
                self.context.hub.runtime().spawn(self.clone().sync_to_node(cluster.clone(), node));
            }
        }
        let (plugins, stopping) = (self.clone(), self.stopping.subscribe());
        match std::thread::Builder::new().name("plugins".to_owned()).spawn(move || supervisor::run(&plugins, stopping))
        {
            Ok(thread) => drop(self.thread.set(thread.thread().clone())),
            Err(e) => {
                tracing::error!(
                    "no plugin is run, for want of a thread: {e}. Raise the limit (ulimit -u), and start again."
                );
                self.update(|state| state.pending_startup.clear());
            }
        }
    }

    /// Ends all plugins, and waits for that.
    pub async fn stop(&self) {
        self.stopping.send_replace(true);
        if let Some(thread) = self.thread.get() {
            thread.unpark();
        }
        let _ = tokio::time::timeout(self.context.stop_timeout + 2 * limits::TERMINATE_TIMEOUT, self.stopping.closed())
            .await;
    }

    /// Changes the state, and tells the shards what follows from it.
    fn update<T>(self: &Arc<Self>, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = lock(&self.state);
        let result = change(&mut state);
        hook_config::publish(self, &state);
        self.state_changed.send_replace(());
        result
    }

    /// Returns when the state is as wanted.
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

    /// Changes the records: on disk first, and to the end even if the caller goes away.
    async fn update_records(
        self: &Arc<Self>,
        change: impl FnOnce(&mut PluginRecords) -> Result<(), String> + Send + 'static,
    ) -> Result<(), String> {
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
        tokio::task::spawn_blocking(write).await.unwrap_or_else(|_| Err("the server is stopping".to_owned()))
    }

    /// Holds a folder for each plugin's own files.
    fn sandbox_root(&self) -> PathBuf {
        self.dir.join("plugindata")
    }
}
