//! Links to the other nodes of the cluster (cluster-and-raft 4.20, 4.21): what frames mean is decided in the core.
//!
//! - Four streams for each pair of nodes, one for each [`LinkClass`], each on a connection of its own: bulk never delays
//!   votes. The node with the lower id dials, so connections never cross.
//! - A link is *up* when all four streams are greeted ([`handshake`]), and down when one ends. Every shard is told both, in
//!   this order: up, frames, down. A link that was lost is dialled again after 50 ms to 2 s.
//! - On the control stream each side pings every 500 ms; nothing for 3 s is the end.
//! - What leaves waits in a queue for each stream, bounded in bytes. A full control queue ends the link; frames for data and bulk
//!   streams are dropped and counted (the core's credits make that rare). What arrives waits in the shards' inboxes: when one is
//!   far behind, data and bulk streams are not read, so that their senders' credits and windows run out.
//! - When a shard asks for a new link, or the mail stream alone breaks or overflows, the ends agree on the control stream before they
//!   close. The shards of both then hear of a reset, not of a loss, and start no election.
//! - Whoever reaches the port may connect. Until a connection has proved that it knows the secret it is one of the [`strangers`],
//!   who get little of everything and take nothing from the nodes.
//! - Without TLS nothing is encrypted, and only the greeting is authenticated (HMAC-SHA256 of both hellos with the cluster's secret): then the peer
//!   port belongs into a network that only the nodes reach.

mod dial;
mod handshake;
mod link_manager;
mod node_rpc;
mod queue;
mod stats;
mod stream;
#[cfg(all(test, not(madsim)))]
mod tests;
#[cfg(not(madsim))]
pub mod thread;
mod unauthenticated;
mod wire;

pub use node_rpc::{IncomingRpcs, RPC_TIMEOUT, RpcTransport, RpcTransportError};
pub use stats::PeerStats;
pub use unauthenticated::AUTH_TIMEOUT;
pub use wire::Listener;

use crate::inbox::Inbox;
use crate::tls::Credentials;
use bytes::Bytes;
use link_manager::LinkManager;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use unauthenticated::UnauthenticatedConns;
use wukong_api::ids::{Incarnation, LinkClass, NodeId, PeerProcess, StoreId};
use wukong_api::rng::RngStream;
use wukong_proto::hello::HANDSHAKE_MAX;

/// Bytes of one message on a stream at most: beyond it the link ends.
pub const FRAME_MAX: usize = 16 << 20;
/// Bytes that may wait on the mail stream. The windows of all shards together leave room for their receipts.
const SHARD_MSG_QUEUE_BYTES: usize = 64 << 20;
const _: () = assert!(2 * wukong_api::limits::SHARD_LINK_WINDOW <= SHARD_MSG_QUEUE_BYTES);
/// Opening a connection may take this long.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// A handshake, and then the wait for the other streams of the link, may take this long each.
const LINK_SETUP_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a refused side has to read why.
const LINGER_TIMEOUT: Duration = Duration::from_millis(500);
/// Time between two pings (cluster-and-raft 4.20).
const PING_INTERVAL: Duration = Duration::from_millis(500);
/// Nothing heard on the control stream for this long: the link ends.
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(3);
/// Bytes in flight on a stream before its reader takes them.
#[cfg(not(madsim))]
const HTTP2_WINDOW_BYTES: u32 = 4 << 20;
/// How often is looked for connections that had time enough to greet.
const AUTH_EXPIRY_INTERVAL: Duration = Duration::from_secs(1);

/// Room in a queue while the handshake goes on.
const fn handshake_queue_bytes() -> usize {
    4 * HANDSHAKE_MAX
}

/// This process, as its peers see it.
#[derive(Clone, Copy, Debug)]
pub struct LocalProcess {
    pub cluster: u128,
    pub node: NodeId,
    pub store: StoreId,
    pub incarnation: Incarnation,
    pub shards: u8,
}

/// How much may wait.
#[derive(Clone, Copy, Debug)]
pub struct PeerLimits {
    /// Bytes waiting to leave on a stream, by class. Control and mail beyond it: the link ends. Data and bulk: frames are dropped.
    pub queue_bytes: [usize; LinkClass::ALL.len()],
    /// Bytes of frames waiting for one shard: beyond it data and bulk streams are not read; beyond twice that, which control
    /// frames alone can reach, the link ends.
    pub inbox_bytes: usize,
    /// Accepted connections that have not proved yet that they know the secret; beyond it the one that has waited longest is
    /// closed.
    pub unauthenticated_max: usize,
    /// The time after which an unauthenticated connection is closed.
    pub auth_timeout: Duration,
}

impl Default for PeerLimits {
    fn default() -> Self {
        Self {
            queue_bytes: [16 << 20, 64 << 20, 16 << 20, SHARD_MSG_QUEUE_BYTES],
            inbox_bytes: 64 << 20,
            unauthenticated_max: 128,
            auth_timeout: AUTH_TIMEOUT,
        }
    }
}

/// What the links are made of.
#[derive(Clone)]
pub struct PeersConfig {
    pub local: LocalProcess,
    /// Known to all nodes of the cluster and to nobody else.
    pub secret: Vec<u8>,
    /// The other nodes with their addresses (host:port). Others are refused.
    pub peers: Vec<(NodeId, String)>,
    /// Root of nonces and jitter.
    pub seed: [u8; 32],
    pub limits: PeerLimits,
    pub admission: Admission,
}

/// Who is let in, among those who know the secret.
#[derive(Clone, Default)]
pub struct Admission {
    /// These nodes are linked only if they have these stores.
    pub stores: BTreeMap<NodeId, StoreId>,
    /// Fingerprint of the settings that must be equal.
    pub settings_fingerprint: u64,
    /// Without it enquiries are refused.
    pub rpc_transport: Option<Arc<RpcTransport>>,
    /// With them every connection has TLS, and both of its ends show a certificate.
    pub tls: Option<Arc<Credentials>>,
}

/// What is known of a peer.
#[derive(Clone, Debug)]
pub struct PeerStatus {
    pub node: NodeId,
    /// Where it is dialled.
    pub addr: String,
    /// The process at the other end of an open link.
    pub up: Option<PeerProcess>,
    /// Why the last link ended or could not be opened; none while it is up.
    pub last_error: Option<String>,
}

/// A hand on the links; each reactor has its own. Sending never waits.
pub struct Peers {
    manager: Arc<LinkManager>,
    /// What this reactor has sent since its last flush.
    buffered: BTreeMap<(NodeId, LinkClass), Vec<Bytes>>,
}

impl Clone for Peers {
    fn clone(&self) -> Self {
        Self { manager: self.manager.clone(), buffered: BTreeMap::new() }
    }
}

impl Peers {
    /// No link yet: [`run`] opens them. `inboxes` are those of all shards of this node, by number.
    #[must_use]
    pub fn new(config: PeersConfig, inboxes: Vec<Arc<Inbox>>) -> Self {
        Self { manager: LinkManager::new(config, inboxes), buffered: BTreeMap::new() }
    }

    /// Frames for one stream leave in the order of the calls, with the next [`flush`](Self::flush). Without an open link
    /// they are dropped; nobody is told.
    #[inline]
    pub fn send(&mut self, to: NodeId, class: LinkClass, frame: Bytes) {
        self.buffered.entry((to, class)).or_default().push(frame);
    }

    /// Hands over what was sent: each stream is woken once.
    #[inline]
    pub fn flush(&mut self) {
        for ((to, class), frames) in &mut self.buffered {
            if !frames.is_empty() {
                self.manager.send(*to, *class, frames);
            }
        }
    }

    /// Ends the link to this process; it is opened again as after any loss.
    pub fn reset(&self, to: NodeId, incarnation: Incarnation) {
        self.manager.reset(to, incarnation);
    }

    /// How many nodes have a lower id than this one, and how many there are in all.
    #[must_use]
    pub fn rank(&self) -> (usize, usize) {
        (self.manager.peers.range(..self.manager.local.node).count(), self.manager.peers.len() + 1)
    }

    #[must_use]
    pub fn status(&self) -> Vec<PeerStatus> {
        self.manager.status()
    }

    /// Tells the other nodes that this one was asked to stop, so that they do not report a crash.
    pub fn announce_shutdown(&self) {
        self.manager.announce_shutdown();
    }

    #[must_use]
    pub fn stats(&self) -> PeerStats {
        self.manager.stats.snapshot()
    }
}

/// Never returns.
async fn expire_unauthenticated(unauthenticated: Arc<UnauthenticatedConns>) {
    loop {
        sleep(AUTH_EXPIRY_INTERVAL).await;
        unauthenticated.expire(Instant::now());
    }
}

/// Accepts and dials until `stop` becomes true, then ends all links.
///
/// # Errors
/// The listener cannot be used.
pub async fn run(peers: Peers, listener: Listener, mut shutdown: watch::Receiver<bool>) -> io::Result<()> {
    let manager = peers.manager;
    let mut tasks = Vec::new();
    for (node, addr) in manager.peers_to_dial() {
        let rng = RngStream::fork(&manager.seed, &format!("peer dial {node}"));
        tasks.push(tokio::spawn(dial::dial_loop(manager.clone(), node, addr.to_owned(), rng)));
    }
    let unauthenticated = UnauthenticatedConns::new(
        manager.limits.unauthenticated_max,
        manager.limits.auth_timeout,
        manager.stats.clone(),
    );
    tasks.push(tokio::spawn(expire_unauthenticated(unauthenticated.clone())));
    let on_stream: wire::StreamHandler = {
        let manager = manager.clone();
        Arc::new(move |stream, conn| {
            let manager = manager.clone();
            tokio::spawn(async move { stream::accept(&manager, stream, conn).await });
        })
    };
    let server = wire::serve(listener, manager.admission.tls.clone(), unauthenticated, on_stream, shutdown.clone());
    let result = tokio::select! {
        biased;
        () = stream::wait_for_shutdown(&mut shutdown) => Ok(()),
        result = server => result,
    };
    for task in tasks {
        task.abort();
    }
    manager.close_all_links();
    result
}
