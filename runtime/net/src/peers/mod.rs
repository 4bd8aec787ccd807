//! Links to the other nodes of the cluster (cluster-and-raft 4.20, 4.21).
//!
//! This module only transports frames. The state machines of the shards interpret them.
//!
//! - **Streams.** A link has five streams, one per [`LinkClass`]: control, data, bulk, and two for shard messages, of
//!   which one carries the large responses. Each stream has its own connection, so bulk transfers never delay Raft
//!   votes, and large responses never delay acks. Of two nodes, only the one with the lower id dials.
//! - **Threads.** The connections are assigned to the threads in round-robin order, so even one link can use several
//!   CPUs.
//! - **Lifecycle.** A link is *up* once all five streams have completed the handshake. It is *down* as soon as one of
//!   them ends, except that the end of a shard message stream first starts a reset (see below). Every shard receives
//!   `PeerUp`, then the frames, then `PeerDown`. A lost link is redialed with a backoff of 50 ms to 2 s.
//! - **Members.** [`Peers::set_peers`] adds and removes nodes at run time, and closes the link to a store that is no
//!   longer listed.
//! - **Keepalive.** Each side sends a ping on the control stream every 500 ms, and closes the link if it receives
//!   nothing on that stream for 3 s.
//! - **Sending.** Each stream has a send queue with a byte limit. A full control queue closes the link, and any other
//!   full queue resets it, so a link never continues after a lost frame. Those other queues hold all that the shards'
//!   credit-based flow control allows.
//! - **Receiving.** Frames are queued in the shards' inboxes. While an inbox is over its limit, only the control
//!   streams are read. The other nodes then stop sending, because they use up their credits and their HTTP/2 flow
//!   control windows.
//! - **Reset.** A new link is needed if a shard requests one, if a queue other than the control queue overflows, or if
//!   a shard message stream fails while the other streams still work. In these cases, both sides use the control stream
//!   to agree on closing the link. Their shards are then told that the link was reset rather than lost, so they do not
//!   start elections.
//! - **Unauthenticated connections.** Any host that can reach the peer port can connect. Until a connection has proved
//!   that it knows the cluster secret, strict limits keep it from taking resources away from the nodes (see the
//!   `unauthenticated` module).
//! - **Security.** Without TLS, traffic is not encrypted and only the handshake is authenticated (HMAC-SHA256 of both
//!   `Hello` messages, keyed with the cluster secret). The peer port must then be on a network that only the nodes can
//!   reach.

mod dial;
mod handshake;
mod link_manager;
mod node_rpc;
mod queue;
mod secrets;
mod stats;
mod stream;
#[cfg(all(test, not(madsim)))]
mod tests;
#[cfg(not(madsim))]
pub mod thread;
mod unauthenticated;
mod wire;

pub use node_rpc::{IncomingRpcs, RPC_TIMEOUT, RpcTransport, RpcTransportError};
pub use secrets::{ClusterSecrets, fingerprint};
pub use stats::PeerStats;
pub use unauthenticated::AUTH_TIMEOUT;
pub use wire::Listener;

use crate::inbox::Inbox;
use crate::io_threads::IoThreads;
use crate::tls::Credentials;
use bytes::Bytes;
use link_manager::LinkManager;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use unauthenticated::UnauthenticatedConns;
use wukong_api::ids::{Incarnation, LinkClass, NodeId, PeerProcess, ShardMap, StoreId};
use wukong_link::limits::{LINK_BULK_WINDOW, LINK_DATA_WINDOW};
use wukong_proto::hello::HANDSHAKE_MAX;

/// Maximum size in bytes of one message on a stream. A larger message closes the link.
pub const FRAME_MAX: usize = 16 << 20;
/// Maximum number of pairs of a local and a remote shard that exchange Raft frames on one link. Each slot, including
/// the cluster slot, uses one pair. Nodes with the same number of shards have only one pair per shard.
const SHARD_PAIRS_MAX: usize = wukong_util::limits::SLOTS as usize + 1;
/// Byte limit of the data stream's send queue. It holds the flow control windows of all pairs of shards.
const DATA_QUEUE_BYTES: usize = SHARD_PAIRS_MAX * LINK_DATA_WINDOW;
/// Byte limit of the bulk stream's send queue. It holds the flow control windows of all pairs of shards.
const BULK_QUEUE_BYTES: usize = SHARD_PAIRS_MAX * LINK_BULK_WINDOW;
/// Byte limit of a shard message stream's send queue. It must hold all unacknowledged shard messages to one peer
/// (`SHARD_LINK_WINDOW`), with spare capacity for acknowledgments.
const SHARD_MSG_QUEUE_BYTES: usize = 64 << 20;
const _: () = assert!(2 * wukong_link::limits::SHARD_LINK_WINDOW <= SHARD_MSG_QUEUE_BYTES);
const _: () = {
    let shards = wukong_proto::hello::SHARDS_MAX as usize;
    assert!(2 * shards * shards * wukong_link::limits::LARGE_RESPONSE_WINDOW_MIN <= SHARD_MSG_QUEUE_BYTES);
};
/// Timeout for opening a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for the handshake of a stream. After its handshake, the stream waits at most this long again for the other
/// streams of its link.
const LINK_SETUP_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a connection stays open after this node has sent its last message, such as a refusal, so that the peer can
/// read that message.
const LINGER_TIMEOUT: Duration = Duration::from_millis(500);
/// Interval between pings on the control stream (cluster-and-raft 4.20).
const PING_INTERVAL: Duration = Duration::from_millis(500);
/// The link is closed if nothing is received on the control stream for this long.
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(3);
const _: () = assert!(2 * KEEPALIVE_TIMEOUT.as_millis() < wukong_api::store::limits::PREVIOUS_LINK_WAIT.as_millis());
/// The HTTP/2 flow control window: the number of bytes that may be in flight on a stream before its reader consumes
/// them.
#[cfg(not(madsim))]
const HTTP2_WINDOW_BYTES: u32 = 4 << 20;
/// A connection is closed if an HTTP/2 ping gets no response for this long. The ping waits behind the connection's
/// data, so this time must allow a slow network to transfer [`HTTP2_WINDOW_BYTES`].
#[cfg(not(madsim))]
const HTTP2_PING_TIMEOUT: Duration = Duration::from_secs(6);
/// Interval between checks for unauthenticated connections that have timed out.
const AUTH_EXPIRY_INTERVAL: Duration = Duration::from_secs(1);

/// Byte limit of a stream's send queue during the handshake.
const HANDSHAKE_QUEUE_BYTES: usize = 4 * HANDSHAKE_MAX;

/// The identity that this process announces to its peers.
#[derive(Clone, Copy, Debug)]
pub struct LocalProcess {
    /// The cluster id. Peers with a different one are rejected.
    pub cluster: u128,
    /// This node's id.
    pub node: NodeId,
    /// The id of this node's data directory.
    pub store: StoreId,
    /// Identifies this run of the node. It increases with each restart.
    pub incarnation: Incarnation,
    /// The shards of this process, and the slots that each of them hosts.
    pub shard_map: ShardMap,
}

/// Limits on the queues of the links and on unauthenticated connections.
#[derive(Clone, Copy, Debug)]
pub struct PeerLimits {
    /// Byte limit of each stream's send queue, indexed by [`LinkClass`].
    ///
    /// A full control queue closes the link, and any other full queue resets it.
    pub queue_bytes: [usize; LinkClass::ALL.len()],
    /// Byte limit for the received frames that are queued for one shard.
    ///
    /// Above the limit, only control streams are read. If control frames fill the inbox to more than twice the limit,
    /// the link is closed.
    pub inbox_bytes: usize,
    /// Maximum number of unauthenticated inbound connections. At the limit, the oldest one is closed to accept a new
    /// one.
    pub unauthenticated_max: usize,
    /// The time after which an unauthenticated connection is closed.
    pub auth_timeout: Duration,
}

impl Default for PeerLimits {
    fn default() -> Self {
        Self {
            queue_bytes: [16 << 20, DATA_QUEUE_BYTES, BULK_QUEUE_BYTES, SHARD_MSG_QUEUE_BYTES, SHARD_MSG_QUEUE_BYTES],
            inbox_bytes: 64 << 20,
            unauthenticated_max: 128,
            auth_timeout: AUTH_TIMEOUT,
        }
    }
}

/// Another node with which this node may have a link.
#[derive(Clone, Debug)]
pub struct RemotePeer {
    /// The address of the peer port, as `host:port`.
    pub addr: String,
    /// The id of the only data directory that the node may use. `None` accepts any, which leaves the decision to the
    /// shards.
    pub store: Option<StoreId>,
}

/// The configuration of a node's links.
#[derive(Clone)]
pub struct PeersConfig {
    /// The identity of this process.
    pub local: LocalProcess,
    /// The secrets with which the nodes authenticate each other.
    pub secrets: ClusterSecrets,
    /// A number below `BOOTSTRAP_NODES_MAX` that no other node has. It makes this node's connection ids unique.
    pub ordinal: u8,
    /// The other nodes, until [`Peers::set_peers`] replaces them. Links from nodes that are not listed are rejected.
    pub peers: BTreeMap<NodeId, RemotePeer>,
    /// The RNG seed for handshake nonces and dial jitter.
    pub seed: [u8; 32],
    /// Limits on queues and unauthenticated connections.
    pub limits: PeerLimits,
    /// Requirements that a peer must meet in addition to knowing the secret.
    pub admission: Admission,
}

/// Controls which connections the peer port accepts, in addition to the check of the cluster secret.
#[derive(Clone, Default)]
pub struct Admission {
    /// The shared settings. A peer with the same `settings_revision` and another value for one of them is rejected.
    pub settings: wukong_api::bootstrap::SharedSettings,
    /// The revision of `settings`.
    pub settings_revision: u64,
    /// Handles inbound node RPCs (single requests from other nodes, outside the links). If `None`, node RPCs are
    /// rejected.
    pub rpc_transport: Option<Arc<RpcTransport>>,
    /// If set, connections use mutual TLS with these credentials.
    pub tls: Option<Arc<Credentials>>,
}

/// The state of the link to one peer.
#[derive(Clone, Debug)]
pub struct PeerStatus {
    /// The peer's node id.
    pub node: NodeId,
    /// The address of the peer port, as `host:port`.
    pub addr: String,
    /// The remote process, or `None` if the link is down.
    pub up: Option<PeerProcess>,
    /// The reason why the last link ended or could not be opened. Cleared when the link comes up.
    pub last_error: Option<String>,
}

/// A handle to the node's links. The event loop of each shard has its own clone. Sending never blocks.
pub struct Peers {
    manager: Arc<LinkManager>,
    /// The frames that were sent through this handle since the last flush, by stream.
    buffered: BTreeMap<(NodeId, LinkClass), Vec<Bytes>>,
}

impl Clone for Peers {
    fn clone(&self) -> Self {
        Self { manager: self.manager.clone(), buffered: BTreeMap::new() }
    }
}

impl Peers {
    /// Creates the handle. No link is opened until [`run`] is called. `inboxes` holds the inboxes of all shards of this
    /// node, indexed by shard id.
    #[must_use]
    pub fn new(config: PeersConfig, inboxes: Vec<Arc<Inbox>>) -> Self {
        Self { manager: LinkManager::new(config, inboxes), buffered: BTreeMap::new() }
    }

    /// Buffers a frame until the next [`flush`](Self::flush). Frames for the same stream are sent in call order. If the
    /// link is down at the flush, the frame is dropped without notifying the sender.
    #[inline]
    pub fn send(&mut self, to: NodeId, class: LinkClass, frame: Bytes) {
        self.buffered.entry((to, class)).or_default().push(frame);
    }

    /// Moves the buffered frames to the send queues, and then wakes each affected thread once.
    #[inline]
    pub fn flush(&mut self) {
        let mut wakers = Vec::new();
        for ((to, class), frames) in &mut self.buffered {
            if !frames.is_empty() {
                self.manager.send(*to, *class, frames, &mut wakers);
            }
        }
        wakers.into_iter().for_each(Waker::wake);
    }

    /// Resets the link to node `to`, if the link is up and leads to the process with this `incarnation`. Both nodes
    /// agree to close the link, and the link is then redialed.
    pub fn reset(&self, to: NodeId, incarnation: Incarnation) {
        self.manager.reset(to, incarnation);
    }

    /// Replaces the set of other nodes. Closes each link to a node or a store that `peers` does not list. A new address
    /// applies to the next dial, and leaves a usable link alone.
    pub fn set_peers(&self, peers: &BTreeMap<NodeId, RemotePeer>) {
        self.manager.set_peers(peers);
    }

    /// Records that the linked process of `node` has failed the store check, so that the node's current data directory
    /// can take over the link.
    pub fn mark_rolled_back(&self, node: NodeId) {
        self.manager.mark_rolled_back(node);
    }

    /// Returns the linked processes that have not failed the store check.
    #[must_use]
    pub fn usable_links(&self) -> Vec<PeerProcess> {
        self.manager.usable_links()
    }

    /// Returns the nodes whose link is up, or was up within the last `period`.
    #[must_use]
    pub fn recent_links(&self, period: Duration) -> Vec<NodeId> {
        self.manager.recent_links(period)
    }

    /// Returns [`PeersConfig::ordinal`].
    #[must_use]
    pub fn ordinal(&self) -> u8 {
        self.manager.ordinal
    }

    /// Returns the link state of every peer, in ascending order of node id.
    #[must_use]
    pub fn status(&self) -> Vec<PeerStatus> {
        self.manager.status()
    }

    /// Notifies the linked nodes that this node is shutting down on purpose, so that they do not report a crash.
    pub fn announce_shutdown(&self) {
        self.manager.announce_shutdown();
    }

    /// Returns a snapshot of the counters, summed over all links.
    #[must_use]
    pub fn stats(&self) -> PeerStats {
        self.manager.stats.snapshot()
    }
}

/// Periodically closes the unauthenticated connections that have timed out. Never returns.
async fn expire_unauthenticated(unauthenticated: Arc<UnauthenticatedConns>) {
    loop {
        sleep(AUTH_EXPIRY_INTERVAL).await;
        unauthenticated.expire(Instant::now());
    }
}

/// Accepts and dials links until `shutdown` becomes `true`, then closes all links. The connections are distributed
/// among `threads`.
///
/// # Errors
/// Fails if the listener cannot be used.
pub async fn run(
    peers: Peers,
    listener: Listener,
    threads: IoThreads,
    mut shutdown: watch::Receiver<bool>,
) -> io::Result<()> {
    let manager = peers.manager;
    let unauthenticated = UnauthenticatedConns::new(
        manager.limits.unauthenticated_max,
        manager.limits.auth_timeout,
        manager.stats.clone(),
    );
    let expiry_task = tokio::spawn(expire_unauthenticated(unauthenticated.clone()));
    let on_stream: wire::StreamHandler = {
        let manager = manager.clone();
        Arc::new(move |stream, conn| {
            let manager = manager.clone();
            tokio::spawn(async move { stream::accept(&manager, stream, conn).await });
        })
    };
    let server = wire::serve(listener, manager.admission.tls.clone(), unauthenticated, on_stream, &threads);
    let mut dial_tasks = BTreeMap::new();
    let result = tokio::select! {
        biased;
        () = stream::wait_for_shutdown(&mut shutdown) => Ok(()),
        () = dial::run_dial_loops(&manager, &threads, &mut dial_tasks) => Ok(()),
        result = server => result,
    };
    for task in dial_tasks.into_values().chain([expiry_task]) {
        task.abort();
    }
    manager.close_all_links();
    result
}
