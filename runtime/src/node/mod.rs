//! A whole node in one process: storage, shards, listeners and the HTTP API, started and stopped together.

mod advertise;
mod bootstrap;
mod chat_page;
mod console;
mod file_budget;
mod metrics;
mod reload;
mod start;
#[cfg(test)]
mod tests;
mod timeouts;
mod tls_ports;

pub use file_budget::{FileBudget, FileLimitError};
pub use reload::ReloadHandle;
pub use start::StartError;
pub use timeouts::Timeouts;

use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;
use tokio::sync::{oneshot, watch};
use wukong_api::bootstrap::{BootstrapPlan, ClusterIdentity, ClusterJoinError, Member};
use wukong_api::config::{AddressLimits, UserLimits};
use wukong_api::error::StoreFault;
use wukong_api::ids::{Incarnation, NodeId, ShardId, SlotId, shard_of};
use wukong_api::limits;
use wukong_api::state_machine::LifecycleState;
use wukong_hooks::Hub;
use wukong_hooks::plugins::{PluginOptions, Plugins};
use wukong_http::api::Settings;
use wukong_http::retention::RetentionOptions;
use wukong_net::cluster::{Addresses, Cluster};
use wukong_net::inbox::{Control, Inbox};
use wukong_net::peers::{PeerStatus, Peers};
use wukong_storage::{ClusterId, Identity, Storage, StorageOptions};
use wukong_util::access::AccessConfig;
use wukong_util::limits::SLOTS;

/// Beyond the core's own limit for a graceful stop: connections close, and what was written within it is synced.
const SHUTDOWN_MARGIN: Duration = Duration::from_millis(2_500);
/// How often a start looks whether all slots have leaders.
const READY_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Ending the threads and the last sync.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// What to start.
#[derive(Clone, Debug)]
pub struct NodeConfig {
    pub data_dir: PathBuf,
    pub node_id: NodeId,
    pub shards: u8,
    pub webhooks: wukong_hooks::webhook::Settings,
    pub tcp: SocketAddr,
    pub websocket: SocketAddr,
    pub http: SocketAddr,
    pub external: ExternalAddrs,
    pub token_auth: bool,
    /// Person channels ask the receiver's allow list.
    pub person_whitelist: bool,
    /// Messages are indexed, and can be searched.
    pub search: bool,
    pub retention: RetentionOptions,
    pub manager_uid: String,
    pub manager_token: Option<String>,
    /// `None`: there is no console.
    pub console: Option<wukong_http::console::ConsoleOptions>,
    pub access: AccessConfig,
    pub tls: wukong_net::tls::TlsConfig,
    /// Of the whole node.
    pub address_limits: AddressLimits,
    pub user_limits: UserLimits,
    /// Bytes waiting to be written to all clients.
    pub output_buffer_max: u64,
    pub plugins: PluginOptions,
    /// None: there is no chat page.
    pub demo: Option<wukong_http::demo::DemoOptions>,
    pub monitor: wukong_http::monitor::MonitorSettings,
    pub http_settings: Settings,
    /// The production values, unless a test shortened them.
    pub timeouts: Timeouts,
    /// Where the flight recorder writes.
    pub record_dir: Option<PathBuf>,
    pub storage: StorageOptions,
    /// The cluster that the data directory must belong to; a new one is made for it.
    pub cluster: Option<ClusterId>,
    /// Of the settings that must be equal at all nodes: those of a higher one replace the stored ones.
    pub settings_revision: u64,
    pub peers: Option<PeerOptions>,
}

/// The other nodes of the cluster.
#[derive(Clone)]
pub struct PeerOptions {
    pub listen: SocketAddr,
    pub secret: String,
    /// Where the others reach this node (host:port), if the operator said so.
    pub addr: Option<String>,
    pub plan: BootstrapPlan,
    /// Addresses (host:port) of the listed nodes, without this one.
    pub nodes: Vec<(NodeId, String)>,
    /// Where the founder is looked for without a list.
    pub join: Vec<String>,
}

impl PeerOptions {
    /// Where the members beside `me` are dialled. The list wins over the charter, so that a node can move.
    fn remote_members(&self, cluster_identity: &ClusterIdentity, local_node: NodeId) -> Vec<(NodeId, String)> {
        let listed = |m: &Member| self.nodes.iter().find(|(node, _)| *node == m.node).cloned();
        cluster_identity
            .members
            .iter()
            .filter(|m| m.node != local_node)
            .map(|m| listed(m).unwrap_or_else(|| (m.node, m.addr.clone())))
            .collect()
    }
}

impl fmt::Debug for PeerOptions {
    /// Without the secret.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PeerOptions").field("listen", &self.listen).field("nodes", &self.nodes).finish_non_exhaustive()
    }
}

/// What `/route` tells clients, as far as the operator said.
#[derive(Clone, Debug, Default)]
pub struct ExternalAddrs {
    pub ip: Option<String>,
    pub tcp_addr: Option<String>,
    pub ws_addr: Option<String>,
    pub wss_addr: Option<String>,
    pub intranet_tcp_addr: Option<String>,
}

/// Where a node really listens.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ListenAddrs {
    pub tcp: SocketAddr,
    /// TCP with TLS, if there is such a port.
    pub tls_tcp: Option<SocketAddr>,
    /// The same for WebSocket.
    pub wss: Option<SocketAddr>,
    pub websocket: SocketAddr,
    pub http: SocketAddr,
    /// The console, if there is one.
    pub console: Option<SocketAddr>,
    /// None: this node has no peers.
    pub peers: Option<SocketAddr>,
    /// The chat page, if there is one.
    pub demo: Option<SocketAddr>,
}

/// A running node.
pub struct Node {
    pub listen_addrs: ListenAddrs,
    /// What `/route` tells clients.
    pub addresses: Addresses,
    /// How many files each part may have open.
    pub file_budget: FileBudget,
    pub identity: Identity,
    pub incarnation: Incarnation,
    storage: Arc<Storage>,
    tls: wukong_net::tls::Tls,
    inboxes: Vec<Arc<Inbox>>,
    states: Vec<watch::Receiver<LifecycleState>>,
    shard_threads: Vec<JoinHandle<io::Result<()>>>,
    http_shutdown: watch::Sender<bool>,
    http_thread: JoinHandle<io::Result<()>>,
    links: Option<Links>,
    plugins: Arc<Plugins>,
    hub: Arc<Hub>,
    hook_threads: wukong_hooks::HubThreads,
}

/// The thread of the links.
struct Links {
    peers: Peers,
    cluster: Arc<Cluster>,
    shutdown: watch::Sender<bool>,
    thread: JoinHandle<io::Result<()>>,
}

/// Called when a shard can promise nothing more. It must end the process.
pub type OnHalt = Arc<dyn Fn(ShardId, StoreFault) + Send + Sync>;

impl Node {
    /// Waits only for other nodes, until the cluster is founded, and may be dropped meanwhile.
    ///
    /// # Errors
    /// Why the node cannot start, with what to do about it.
    pub async fn start(config: NodeConfig, on_halt: OnHalt) -> Result<Self, StartError> {
        start::start(config, on_halt).await
    }

    /// Returns when every shard serves, and every slot has a leader.
    pub async fn wait_until_ready(&self) {
        for state in &self.states {
            // A reactor that left has panicked, which ends the process.
            let _ = state.clone().wait_for(|s| s.ready).await;
        }
        while let Some(links) = &self.links
            && links.cluster.count_leaderless_slots().await != Some(0)
        {
            tokio::time::sleep(READY_POLL_INTERVAL).await;
        }
    }

    /// Returns if the node differs from the stored state of its cluster. It has to be stopped then.
    pub async fn wait_for_cluster_mismatch(&self) -> ClusterJoinError {
        let mut state = for_cluster_slot(&self.states).clone();
        while let Some(links) = &self.links
            && state.wait_for(|s| s.cluster_mismatch).await.is_ok()
        {
            if let Some(error) = links.cluster.cluster_report().await.and_then(|report| report.join_error) {
                return error;
            }
        }
        std::future::pending().await
    }

    /// The links to the other nodes.
    #[must_use]
    pub fn peers(&self) -> Vec<PeerStatus> {
        self.links.as_ref().map_or_else(Vec::new, |links| links.peers.status())
    }

    /// Finishes what is owed, closes all connections and the store.
    ///
    /// # Errors
    /// The store failed: what was not acknowledged may be lost.
    pub async fn shutdown(self) -> Result<ShutdownOutcome, StoreFault> {
        self.http_shutdown.send_replace(true);
        if let Some(links) = &self.links {
            links.peers.announce_shutdown();
        }
        for inbox in &self.inboxes {
            inbox.push_control(Control::Shutdown);
        }
        let all_stopped = async {
            // One that had stopped may have got something to do from another one.
            while !self.states.iter().all(|state| state.borrow().stopped) {
                for state in &self.states {
                    if state.clone().wait_for(|s| s.stopped).await.is_err() {
                        return;
                    }
                }
            }
        };
        let in_time = tokio::time::timeout(limits::SHUTDOWN_GRACE + SHUTDOWN_MARGIN, all_stopped).await.is_ok();
        // After the shards, so that no message gets past a plugin because that has gone first.
        self.plugins.stop().await;
        for inbox in &self.inboxes {
            inbox.push_control(Control::Exit);
        }
        // On a thread of its own: a disk that hangs must not keep the process from ending.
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

    fn close(self) -> Result<(), StoreFault> {
        for thread in self.shard_threads {
            join_thread("shard", thread);
        }
        join_thread("HTTP", self.http_thread);
        self.hub.stop();
        for (name, thread) in self.hook_threads {
            join_thread(name, thread);
        }
        // Last: shards that stop finish what they owe to other nodes.
        if let Some(links) = self.links {
            links.shutdown.send_replace(true);
            join_thread("peer", links.thread);
        }
        // Nobody else holds it now: the HTTP thread, which had it for its metrics, has ended.
        Arc::try_unwrap(self.storage).map_or(Ok(()), Storage::close)
    }
}

/// How a stop ended. What was acknowledged is on disk in every case.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ShutdownOutcome {
    Clean,
    /// Some work was not finished in time; its senders do not know whether it was done.
    Incomplete,
    /// The disk did not answer.
    DiskTimeout,
}

/// What belongs to the shard of the cluster's slot.
fn for_cluster_slot<T>(by_shard: &[T]) -> &T {
    &by_shard[usize::from(shard_of(SlotId(SLOTS), by_shard.len() as u8).0)]
}

fn join_thread(name: &str, thread: JoinHandle<io::Result<()>>) {
    match thread.join() {
        Ok(Ok(())) => {}
        Ok(Err(e)) => tracing::error!("the {name} thread failed: {e}"),
        Err(_) => tracing::error!("the {name} thread panicked"),
    }
}
