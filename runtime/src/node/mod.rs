//! A complete server node: storage, shards, listeners, peer links, hooks and the HTTP API.
//!
//! [`Node::start`] assembles these parts from a [`NodeConfig`], and [`Node::shutdown`] stops them in order.

mod advertise;
mod chat_page;
mod client_api;
mod console;
pub mod defaults;
mod drain;
mod error;
mod file_budget;
mod hook_history;
mod membership;
mod metrics;
mod reload;
mod rollback;
mod shard_caches;
mod start;
#[cfg(test)]
mod tests;
mod timeouts;
mod tls_ports;

pub use error::StartError;
pub use file_budget::FileBudget;
pub use reload::ReloadHandle;
pub use timeouts::Timeouts;
pub use wukong_member::PeerOptions;

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;
use tokio::sync::{oneshot, watch};
use wukong_api::bootstrap::ClusterJoinError;
use wukong_api::config::{AddressLimits, AnonymousLimits, UserLimits};
use wukong_api::error::StoreFault;
use wukong_api::ids::{Incarnation, NodeId};
use wukong_api::limits;
use wukong_api::state_machine::LifecycleState;
use wukong_api::store::topology::Topology;
use wukong_hooks::Hub;
use wukong_hooks::plugins::{PluginOptions, Plugins};
use wukong_http::api::Settings;
use wukong_member::links::Links;
use wukong_net::cluster::Addresses;
use wukong_net::inbox::{Control, Inbox};
use wukong_net::peers::PeerStatus;
use wukong_net::reactor::HaltCallback;
use wukong_services::retention::RetentionOptions;
use wukong_storage::{ClusterId, Identity, Storage, StorageOptions};
use wukong_util::access::AccessConfig;

/// Time that a shutdown waits in addition to `limits::SHUTDOWN_GRACE`, so that connections can close and the last
/// writes can be synced.
const SHUTDOWN_MARGIN: Duration = Duration::from_millis(2_500);
/// Interval at which a starting node checks whether all slots have leaders.
const READY_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Time limit for the last step of a shutdown, which joins the threads and closes the storage.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// The configuration of a node.
#[derive(Clone, Debug)]
pub struct NodeConfig {
    /// The directory for all persistent data. It is created if it does not exist.
    pub data_dir: PathBuf,
    /// The ID of this node. It must match the ID stored in an existing data directory.
    pub node_id: NodeId,
    /// The number of shards, each with its own thread. It may change between restarts.
    pub shards: u8,
    /// The number of threads that serve the HTTP API and the console.
    pub http_threads: u8,
    /// The number of threads that serve the links to other nodes. A standalone node has none.
    pub peer_threads: u8,
    /// The settings of the webhooks and of all other calls to backends.
    pub webhooks: wukong_hooks::webhook::Settings,
    /// The settings of push notifications.
    pub notifications: wukong_hooks::notifications::NotificationSettings,
    /// The listen address for TCP clients. Port 0 selects a free port.
    pub tcp: SocketAddr,
    /// The listen address for WebSocket clients. Port 0 selects a free port.
    pub websocket: SocketAddr,
    /// The listen address of the HTTP API. Port 0 selects a free port.
    pub http: SocketAddr,
    /// `true` if the node must not start, because with JWT login, other hosts could use the HTTP API without a secret.
    pub has_forbidden_api: bool,
    /// Overrides for the addresses that `GET /route` returns.
    pub external: ExternalAddrs,
    /// If `true`, clients must log in with a valid token.
    pub token_auth: bool,
    /// The keys and rules for logins with a JWT.
    pub login_jwt: wukong_http::jwt::JwtSettings,
    /// If `true`, a sender in a person channel must be on the recipient's allow list.
    pub person_whitelist: bool,
    /// Whether a connection is closed after its JWT has expired.
    pub jwt_close_on_expiry: bool,
    /// If `true`, a user on whose behalf a channel is read must be on its member list.
    pub membership_check: bool,
    /// The settings for what users may do.
    pub access_rules: wukong_api::config::AccessRules,
    /// Whether read receipts are recorded, which show a user's read position to other users.
    pub read_receipts: bool,
    /// Whether binary connections that have not opted in to hints get them as command messages.
    pub hint_commands: bool,
    /// If `true`, messages are indexed for full-text search.
    pub search: bool,
    /// The interval between message retention passes, and the delay before deleted messages are pruned (removed from
    /// disk).
    pub retention: RetentionOptions,
    /// The options of attachments. `None` disables them.
    pub files: Option<wukong_services::files::FileOptions>,
    /// The uid for which `manager_token` is the login token.
    pub manager_uid: String,
    /// The secret that HTTP API requests must carry. `None` means that the API requires no authentication.
    pub manager_token: Option<String>,
    /// A second token that is accepted in place of `manager_token`, while the operator replaces that token.
    pub accepted_manager_token: Option<String>,
    /// The options of the web console. `None` disables it.
    pub console: Option<wukong_http::console::ConsoleOptions>,
    /// Trusted proxies, and the allowed origins and host names.
    pub access: AccessConfig,
    /// The TLS ports and certificate files.
    pub tls: wukong_net::tls::TlsConfig,
    /// The per-IP connection limits for the whole node. They are divided among the shards.
    pub address_limits: AddressLimits,
    /// The per-user rate limits for sending.
    pub user_limits: UserLimits,
    /// The limits of the visitors who log in without a token.
    pub anonymous_limits: AnonymousLimits,
    /// The maximum total size of all client output buffers, in bytes.
    pub output_buffer_max: u64,
    /// The maximum total size of the channels in memory, in bytes.
    pub channel_bytes_max: u64,
    /// The maximum number of channels that are loaded at a time for messages. `None` selects a default that depends on
    /// the number of shards.
    pub activations_max: Option<u32>,
    /// The maximum bytes per second that bulk sync copies for the slots that this node leads. 0 means unlimited.
    pub sync_rate: u64,
    /// The time over which a cluster node closes its client connections before it stops or leaves its cluster.
    pub drain_time: Duration,
    /// The plugin directory, socket, timeout and failure policies.
    pub plugins: PluginOptions,
    /// The options of the client API. `None` disables it.
    pub client_api: Option<wukong_http::api::client::ClientApiOptions>,
    /// The options of the chat page. `None` disables it.
    pub demo: Option<wukong_http::demo::DemoOptions>,
    /// The uid and the name of each user who gets that name at startup, unless the user has one.
    pub demo_users: Vec<(String, String)>,
    /// The settings of the timeline, the metrics history and tracing.
    pub monitor: wukong_services::monitor::MonitorSettings,
    /// The settings of the HTTP API. The node overrides their `head_timeout` and `send_wait_timeout` with the values in
    /// `timeouts`.
    pub http_settings: Settings,
    /// The timeouts. They have their production values unless a test shortened them.
    pub timeouts: Timeouts,
    /// The directory for flight recordings, which hold all inputs of the shards for replay. `None` disables recording.
    pub record_dir: Option<PathBuf>,
    /// The options of the storage engine.
    pub storage: StorageOptions,
    /// The cluster that the data directory must belong to. A new directory is initialized with this ID. `None` accepts
    /// any cluster.
    pub cluster: Option<ClusterId>,
    /// The revision number of the settings that must be equal on all nodes. If it is higher than the revision that the
    /// cluster has stored, this node's settings replace the stored ones as soon as all nodes run them.
    pub settings_revision: u64,
    /// The settings that must be equal on all nodes, without those that depend on a secret or on the data directory.
    pub shared_settings: wukong_api::bootstrap::SharedSettings,
    /// The choice of defaults with which this configuration was built.
    pub defaults: wukong_api::store::defaults::DefaultsChoice,
    /// The highest feature level that the node supports: that of this version, unless the operator has set a lower one.
    pub supported_level: u16,
    /// The cluster options. `None` means a standalone node.
    pub peers: Option<PeerOptions>,
}

impl NodeConfig {
    /// Checks that the HTTP API cannot be used to bypass JWT login.
    ///
    /// # Errors
    /// Fails if [`Self::has_forbidden_api`] is `true`.
    pub const fn check_api_access(&self) -> Result<(), StartError> {
        if self.has_forbidden_api { Err(StartError::UnauthenticatedApi(self.http)) } else { Ok(()) }
    }
}

/// The configured addresses that `GET /route` returns to clients. Unless stated otherwise, a field that is `None` is
/// derived from the listen addresses.
#[derive(Clone, Debug, Default)]
pub struct ExternalAddrs {
    /// The IP address or host name at which clients reach this node.
    pub ip: Option<String>,
    /// The `host:port` for TCP clients. Overrides `ip`.
    pub tcp_addr: Option<String>,
    /// The URL for WebSocket clients. Overrides `ip`.
    pub ws_addr: Option<String>,
    /// The URL for WebSocket clients over TLS. Overrides `ip`.
    pub wss_addr: Option<String>,
    /// The `host:port` that `GET /route?intranet=1` returns. If it is `None`, the response has an empty address.
    pub intranet_tcp_addr: Option<String>,
}

/// The addresses that a node is bound to, with the actual ports if port 0 was configured.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ListenAddrs {
    /// The address for TCP clients.
    pub tcp: SocketAddr,
    /// The address for TCP clients over TLS, if enabled.
    pub tls_tcp: Option<SocketAddr>,
    /// The address for WebSocket clients over TLS, if enabled.
    pub wss: Option<SocketAddr>,
    /// The address for WebSocket clients.
    pub websocket: SocketAddr,
    /// The address of the HTTP API.
    pub http: SocketAddr,
    /// The address of the web console, if it is served.
    pub console: Option<SocketAddr>,
    /// The address of the peer port. `None` for a standalone node.
    pub peers: Option<SocketAddr>,
    /// The address of the client API, if it is served.
    pub client_api: Option<SocketAddr>,
    /// The address of the chat page, if it is served.
    pub demo: Option<SocketAddr>,
}

/// A running node. Call [`Node::shutdown`] to stop it.
pub struct Node {
    /// The addresses that the node is bound to.
    pub listen_addrs: ListenAddrs,
    /// The addresses that `GET /route` returns to clients.
    pub addresses: Addresses,
    /// The number of file descriptors that each component may use.
    pub file_budget: FileBudget,
    /// The cluster, node and store IDs from the data directory.
    pub identity: Identity,
    /// The number of this process start. It increases with every start. It starts at 1, or at a large
    /// number if the node has joined a running cluster.
    pub incarnation: Incarnation,
    storage: Arc<Storage>,
    tls: wukong_net::tls::Tls,
    inboxes: Vec<Arc<Inbox>>,
    /// The lifecycle state of each shard, indexed by shard ID.
    states: Vec<watch::Receiver<LifecycleState>>,
    shard_threads: Vec<JoinHandle<io::Result<()>>>,
    http_shutdown: watch::Sender<bool>,
    http_thread: JoinHandle<io::Result<()>>,
    /// `None` for a standalone node.
    links: Option<Links>,
    /// The first of the threads that run the links. `None` for a standalone node.
    link_thread: Option<JoinHandle<io::Result<()>>>,
    plugins: Arc<Plugins>,
    hub: Arc<Hub>,
    jwt: Arc<wukong_http::jwt::JwtVerifier>,
    hook_threads: wukong_hooks::HubThreads,
}

impl Node {
    /// Starts a node. For a cluster node, this waits until it is a member of its cluster, and the caller may drop
    /// the future during that wait. Afterwards, use [`Node::wait_until_ready`] to wait until the node serves requests.
    /// `on_dir_locked` runs as soon as this process has locked the data directory.
    ///
    /// # Errors
    /// Returns a [`StartError`], whose message gives the cause and the remedy.
    pub async fn start(
        config: NodeConfig,
        on_halt: HaltCallback,
        on_dir_locked: impl FnOnce(),
    ) -> Result<Self, StartError> {
        let member = config.peers.is_some().then_some(config.node_id);
        start::start(config, on_halt, on_dir_locked).await.map_err(|error| error.with_replace_remedy(member))
    }

    /// Waits until every shard is ready and every slot has a leader.
    pub async fn wait_until_ready(&self) {
        for state in &self.states {
            // The wait fails only if the shard's thread panicked. A panic aborts the process, so the error can be
            // ignored.
            let _ = state.clone().wait_for(|s| s.ready).await;
        }
        while let Some(links) = &self.links
            && links.cluster.count_leaderless_slots().await != Some(0)
        {
            tokio::time::sleep(READY_POLL_INTERVAL).await;
        }
    }

    /// Waits until the node must leave its cluster, and returns the reason (see [`Links::wait_for_error`]). The
    /// caller must then shut the node down. After [`ClusterJoinError::Repaired`], the next start joins the cluster
    /// again. After [`ClusterJoinError::CloneLinked`], it waits for the end of the clone's links.
    pub async fn wait_for_cluster_error(&self) -> ClusterJoinError {
        let Some(links) = &self.links else { return std::future::pending().await };
        links.wait_for_error(&self.states, self.storage.dir()).await
    }

    /// Returns the latest stored topology, or `None` for a standalone node.
    #[must_use]
    pub fn topology(&self) -> Option<Arc<Topology>> {
        self.links.as_ref().map(|links| links.cluster.topology())
    }

    /// Returns the status of the link to each other node. The list is empty for a standalone node.
    #[must_use]
    pub fn peers(&self) -> Vec<PeerStatus> {
        self.links.as_ref().map_or_else(Vec::new, |links| links.peers.status())
    }

    /// Shuts down gracefully: finishes pending work, then closes all connections and the storage.
    ///
    /// # Errors
    /// Fails if the storage failed. Unacknowledged writes may then be lost.
    pub async fn shutdown(self) -> Result<ShutdownOutcome, StoreFault> {
        self.http_shutdown.send_replace(true);
        if let Some(links) = &self.links {
            links.peers.announce_shutdown();
        }
        for inbox in &self.inboxes {
            inbox.push_control(Control::Shutdown);
        }
        let all_stopped = async {
            // A stopped shard can receive new work from another shard, so repeat until all shards are stopped at the
            // same time.
            while !self.states.iter().all(|state| state.borrow().stopped) {
                for state in &self.states {
                    if state.clone().wait_for(|s| s.stopped).await.is_err() {
                        return;
                    }
                }
            }
        };
        let in_time = tokio::time::timeout(limits::SHUTDOWN_GRACE + SHUTDOWN_MARGIN, all_stopped).await.is_ok();
        // Stop the plugins after the shards. Otherwise a shard could accept a message that a plugin should have
        // checked.
        self.plugins.stop().await;
        for inbox in &self.inboxes {
            inbox.push_control(Control::Exit);
        }
        // Close on a separate thread, so that a stalled disk cannot prevent the process from exiting.
        let (done, closed) = oneshot::channel();
        std::thread::spawn(move || {
            let _ = done.send(self.close());
        });
        match tokio::time::timeout(CLOSE_TIMEOUT, closed).await {
            Ok(Ok(closed)) => {
                closed.map(|()| if in_time { ShutdownOutcome::Clean } else { ShutdownOutcome::Incomplete })
            }
            _ => Ok(ShutdownOutcome::DiskTimeout),
        }
    }

    /// Joins all threads and closes the storage. Blocks until that is done.
    fn close(self) -> Result<(), StoreFault> {
        for thread in self.shard_threads {
            join_thread("shard", thread);
        }
        join_thread("HTTP", self.http_thread);
        self.hub.stop();
        for (name, thread) in self.hook_threads {
            join_thread(name, thread);
        }
        // Stop the links last, because shards still send pending messages to other nodes while they shut down.
        if let Some((links, thread)) = self.links.zip(self.link_thread) {
            links.shutdown.send_replace(true);
            join_thread("peer", thread);
        }
        // This is the last reference to the storage, because the threads that held the other references have exited.
        Arc::try_unwrap(self.storage).map_or(Ok(()), Storage::close)
    }
}

/// The result of a shutdown. In every case, all acknowledged data is on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ShutdownOutcome {
    /// All accepted work finished and the storage was closed.
    Clean,
    /// Some work did not finish in time. The clients that requested this work do not know whether it succeeded.
    Incomplete,
    /// The storage did not close in time, because the disk did not respond.
    DiskTimeout,
}

fn join_thread(name: &str, thread: JoinHandle<io::Result<()>>) {
    match thread.join() {
        Ok(Ok(())) => {}
        Ok(Err(error)) => tracing::error!(thread = name, %error, "thread failed"),
        Err(_) => tracing::error!(thread = name, "thread panicked"),
    }
}
