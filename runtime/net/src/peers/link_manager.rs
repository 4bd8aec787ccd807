//! Tracks the link to each peer (another node of the cluster).
//!
//! A *link* consists of one *stream* per [`LinkClass`]. The link manager attaches new streams to their link and
//! notifies the shards when a link goes up or down. It also routes frames between the streams and the shards.
//!
//! A *reset* closes a link by agreement of both sides, so that their shards do not treat the closed link as a node
//! failure. A *store* is a node's data directory, identified by a [`StoreId`]. An [`Incarnation`] counts how often a
//! process has started on a store, so a higher incarnation means a newer process.

use super::handshake::{StreamInfo, refusal, store_hex};
use super::queue::SendQueue;
use super::stats::{PeerCounters, add};
use super::{Admission, ClusterSecrets, LocalProcess, PeerLimits, PeerStatus, PeersConfig, RemotePeer};
use crate::inbox::Inbox;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::task::Waker;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;
use wukong_api::ids::{Incarnation, LinkClass, LinkEnd, NodeId, PeerProcess, StoreId};
use wukong_api::rng::RngStream;
use wukong_api::store::limits::NODE_ID_MAX;
use wukong_proto::hello::{Handshake, RESET_ACK, RESET_REQUEST, Refusal, RefusalCode, STOPPING, encode_ping};
use wukong_util::sync::lock;

/// A peer sent a frame for a shard that this node does not have.
#[derive(Debug, thiserror::Error)]
#[error("received a frame for shard {shard:?}, but the shard count of this node is {shards}")]
pub(super) struct UnknownShard {
    /// `None` if the frame is too short to name a shard.
    shard: Option<usize>,
    shards: usize,
}

/// The lifecycle phase of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LinkPhase {
    /// Some of the link's streams are not attached yet.
    Connecting,
    /// All streams are attached, and frames are delivered.
    Up,
    /// The link is closed. This phase is final.
    Down,
}

/// A link to one remote process. It consists of one stream per [`LinkClass`], and the streams are opened together.
#[derive(Debug)]
pub(super) struct Link {
    pub process: PeerProcess,
    /// The link id, chosen by the node that dialed. The dialing process gives each new link a higher id.
    id: u64,
    phase: Mutex<LinkPhase>,
    /// Signals a change of `phase`. A watch channel is not used because it wakes its receivers in random order, and
    /// simulation runs must be deterministic.
    phase_changed: Notify,
    /// The time and reason of this node's reset request, if it has sent one.
    pub reset_requested: OnceLock<(Instant, String)>,
    /// Whether the peer has requested or acknowledged a reset.
    reset_received: AtomicBool,
    /// Whether the peer has announced that it is shutting down.
    shutdown_received: AtomicBool,
    /// Whether the peer has failed the store check. Another process of its node may then replace the link.
    is_rolled_back: AtomicBool,
}

impl Link {
    fn phase(&self) -> LinkPhase {
        *lock(&self.phase)
    }

    /// Sets the phase and returns the previous one.
    fn set_phase(&self, phase: LinkPhase) -> LinkPhase {
        let previous = std::mem::replace(&mut *lock(&self.phase), phase);
        self.phase_changed.notify_waiters();
        previous
    }

    /// Waits until the link is no longer in `phase`, and returns the new phase.
    pub async fn wait_until_not(&self, phase: LinkPhase) -> LinkPhase {
        loop {
            let mut phase_changed = pin!(self.phase_changed.notified());
            // Register before reading the phase, so that no change is missed.
            phase_changed.as_mut().enable();
            let current = self.phase();
            if current != phase {
                return current;
            }
            phase_changed.await;
        }
    }
}

/// The state of all links. It is shared by the tasks that serve the streams and by the event loops of the shards.
pub(super) struct LinkManager {
    pub local: LocalProcess,
    pub secrets: ClusterSecrets,
    pub seed: [u8; 32],
    pub limits: PeerLimits,
    pub admission: Admission,
    pub stats: Arc<PeerCounters>,
    pub ordinal: u8,
    /// Signals a call of [`Self::set_peers`] to the task that starts the dial loops.
    pub peers_changed: Notify,
    /// The state of each node that has ever been a peer, indexed by node id. An entry is never removed, so that sending
    /// a frame needs no lock on the table. Sending and delivering frames need only the read lock of an entry, so the
    /// shards and the threads of the links do not wait for each other.
    peers: Vec<OnceLock<Box<RwLock<PeerState>>>>,
    inboxes: Vec<Arc<Inbox>>,
    /// The node id of each store whose process has authenticated. The map stays small because only the stores of
    /// configured nodes are recorded.
    known_stores: Mutex<BTreeMap<StoreId, NodeId>>,
    nonce_rng: Mutex<RngStream>,
    /// Starts at a random value. Two clones of a node have the same incarnation, and a peer would combine their streams
    /// into one link if their link ids were equal too.
    last_link_id: AtomicU64,
}

/// The state of the link to one other node.
#[derive(Default)]
struct PeerState {
    /// The address and the store of the node, or `None` if it is not a peer at present.
    remote: Option<RemotePeer>,
    current: Option<CurrentLink>,
    /// The time at which a link that was up has last ended, or `None` if none has.
    link_ended_at: Option<Instant>,
    /// The reason why the last link ended or could not be opened.
    last_error: Option<String>,
    /// The last error that was logged as a warning. Used to suppress repeated warnings. Cleared when a link that was up
    /// goes down.
    last_logged_error: Option<String>,
}

/// A link that is connecting or up.
struct CurrentLink {
    link: Arc<Link>,
    /// The send queue of each attached stream, indexed by [`LinkClass`].
    streams: [Option<Arc<SendQueue>>; LinkClass::ALL.len()],
}

impl CurrentLink {
    fn is_up(&self) -> bool {
        self.link.phase() == LinkPhase::Up
    }

    /// Returns whether the link is up, and its peer has not failed the store check.
    fn is_usable(&self) -> bool {
        self.is_up() && !self.link.is_rolled_back.load(Ordering::SeqCst)
    }

    /// Sends a reset request to the peer, at most once per link. The task of the control stream closes the link when
    /// the acknowledgment arrives, or when the wait for it times out.
    fn request_reset(&self, reason: &str) {
        if let Some(control) = &self.streams[LinkClass::Control as usize]
            && self.link.reset_requested.set((Instant::now(), reason.to_owned())).is_ok()
        {
            control.push([Bytes::from_static(RESET_REQUEST)]);
        }
    }
}

/// A handle for a stream that is attached to a link. Dropping the handle closes the link.
pub(super) struct LinkStream {
    manager: Arc<LinkManager>,
    pub link: Arc<Link>,
    pub class: LinkClass,
    out: Arc<SendQueue>,
}

impl LinkStream {
    /// Queues a keepalive ping. Returns `false` if the send queue is full or closed.
    pub fn send_ping(&self, count: u64) -> bool {
        self.out.push([encode_ping(count)]).refused == 0
    }

    /// Sends the peer a request to close this link, so that a new one is opened.
    pub fn request_reset(&self, reason: &str) {
        self.manager.request_reset(self.link.process.node, |link| Arc::ptr_eq(link, &self.link), reason);
    }

    /// Handles a control stream message if it is a reset request, a reset acknowledgment or a shutdown announcement.
    /// Other messages are ignored.
    pub fn on_control_message(&self, message: &[u8]) {
        if message == STOPPING {
            self.link.shutdown_received.store(true, Ordering::SeqCst);
        } else if message == RESET_REQUEST {
            self.link.reset_received.store(true, Ordering::SeqCst);
            self.out.push([Bytes::from_static(RESET_ACK)]);
        } else if let Some((_, reason)) = self.link.reset_requested.get().filter(|_| message == RESET_ACK) {
            self.link.reset_received.store(true, Ordering::SeqCst);
            self.close_link(reason);
        }
    }

    /// Closes the link. If it is already closed, the original reason is kept.
    pub fn close_link(&self, reason: &str) {
        self.manager.close_link(&self.link, reason);
    }
}

impl Drop for LinkStream {
    fn drop(&mut self) {
        self.close_link("a stream ended");
    }
}

impl LinkManager {
    pub fn new(config: PeersConfig, inboxes: Vec<Arc<Inbox>>) -> Arc<Self> {
        let first_link_id = RngStream::fork(&config.seed, "link ids").below(1 << 62);
        let manager = Arc::new(Self {
            nonce_rng: Mutex::new(RngStream::fork(&config.seed, "peer nonces")),
            local: config.local,
            secrets: config.secrets,
            seed: config.seed,
            limits: config.limits,
            admission: config.admission,
            stats: Arc::default(),
            ordinal: config.ordinal,
            peers_changed: Notify::new(),
            peers: (0..=NODE_ID_MAX).map(|_| OnceLock::new()).collect(),
            inboxes,
            known_stores: Mutex::default(),
            last_link_id: AtomicU64::new(first_link_id),
        });
        manager.set_peers(&config.peers);
        manager
    }

    /// Takes the write lock on the state of `node`. Returns `None` if the node has never been a peer.
    fn lock_peer(&self, node: NodeId) -> Option<RwLockWriteGuard<'_, PeerState>> {
        Some(self.peers.get(usize::from(node.0))?.get()?.write().unwrap_or_else(PoisonError::into_inner))
    }

    /// Like [`Self::lock_peer`], but takes the read lock.
    fn read_peer(&self, node: NodeId) -> Option<RwLockReadGuard<'_, PeerState>> {
        Some(self.peers.get(usize::from(node.0))?.get()?.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// Locks the state of each present or former peer in turn, in ascending order of node id.
    fn lock_each_peer(&self) -> impl Iterator<Item = (NodeId, RwLockWriteGuard<'_, PeerState>)> {
        (0..=NODE_ID_MAX).map(NodeId).filter_map(|node| Some((node, self.lock_peer(node)?)))
    }

    /// Replaces the set of peers, and closes the links to the stores that it no longer contains.
    pub fn set_peers(&self, peers: &BTreeMap<NodeId, RemotePeer>) {
        for entry in peers.keys().filter_map(|node| self.peers.get(usize::from(node.0))) {
            entry.get_or_init(Box::default);
        }
        let is_listed = |node: NodeId, store: StoreId| {
            peers.get(&node).is_some_and(|remote| remote.store.is_none_or(|expected| expected == store))
        };
        for (node, mut state) in self.lock_each_peer() {
            let has_moved = state.remote.as_ref().map(|old| &old.addr) != peers.get(&node).map(|new| &new.addr);
            state.remote = peers.get(&node).cloned();
            let Some(link) = state.current.as_ref().map(|current| current.link.clone()) else { continue };
            if !is_listed(node, link.process.store) {
                self.close_link_locked(&mut state, &link, "the node's store has left the cluster");
            } else if has_moved && link.is_rolled_back.load(Ordering::SeqCst) {
                self.close_link_locked(&mut state, &link, "the node has another process at a new address");
            }
        }
        lock(&self.known_stores).retain(|store, node| is_listed(*node, *store));
        self.peers_changed.notify_one();
    }

    /// Records that the linked process of `node` has failed the store check.
    pub fn mark_rolled_back(&self, node: NodeId) {
        if let Some(current) = self.read_peer(node).as_ref().and_then(|state| state.current.as_ref()) {
            current.link.is_rolled_back.store(true, Ordering::SeqCst);
        }
    }

    /// Returns the linked processes that have not failed the store check.
    pub fn usable_links(&self) -> Vec<PeerProcess> {
        let peers = self.lock_each_peer();
        peers.filter_map(|(_, state)| Some(state.current.as_ref().filter(|c| c.is_usable())?.link.process)).collect()
    }

    /// Returns the nodes whose link is up, or was up within the last `period`.
    pub fn recent_links(&self, period: Duration) -> Vec<NodeId> {
        let is_recent = |state: &PeerState| {
            state.current.as_ref().is_some_and(CurrentLink::is_up)
                || state.link_ended_at.is_some_and(|at| at.elapsed() < period)
        };
        self.lock_each_peer().filter(|(_, state)| is_recent(state)).map(|(node, _)| node).collect()
    }

    /// Returns the address of `node`, or `None` if it is not a peer.
    pub fn addr(&self, node: NodeId) -> Option<String> {
        let state = self.lock_peer(node)?;
        state.remote.as_ref().map(|remote| remote.addr.clone())
    }

    pub fn new_nonce(&self) -> [u8; 32] {
        let mut nonce = [0; 32];
        lock(&self.nonce_rng).fill(&mut nonce);
        nonce
    }

    /// Allocates the id for the next link that this process dials.
    pub fn next_link_id(&self) -> u64 {
        self.last_link_id.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Returns the peers that this node dials, which are those with a higher node id. Only one node of each pair dials,
    /// so the pair has one connection per link class.
    pub fn nodes_to_dial(&self) -> Vec<NodeId> {
        let peers = self.lock_each_peer().filter(|(_, state)| state.remote.is_some());
        peers.map(|(node, _)| node).filter(|node| *node > self.local.node).collect()
    }

    /// Attaches an authenticated stream to its link, and marks the link as up if all streams are now attached. `out` is
    /// the stream's send queue. If `first_message` is given, it is sent before any frame.
    ///
    /// Returns a refusal if [`Self::check_store`] fails, or if the stream is stale, is a duplicate, or conflicts with
    /// the current link.
    pub fn attach_stream(
        self: &Arc<Self>,
        info: &StreamInfo,
        out: &Arc<SendQueue>,
        first_message: Option<&Handshake>,
    ) -> Result<LinkStream, Refusal> {
        let StreamInfo { process, class, link_id } = *info;
        let mut state = self.lock_peer(process.node).ok_or_else(|| self.unknown_node(process.node))?;
        self.check_store_locked(&state, &process, true)?;
        self.replace_older_link(&mut state, &process, class, link_id)?;
        let current = state.current.get_or_insert_with(|| CurrentLink {
            link: Arc::new(Link {
                process,
                id: link_id,
                phase: Mutex::new(LinkPhase::Connecting),
                phase_changed: Notify::new(),
                reset_requested: OnceLock::new(),
                reset_received: AtomicBool::new(false),
                shutdown_received: AtomicBool::new(false),
                is_rolled_back: AtomicBool::new(false),
            }),
            streams: Default::default(),
        });
        out.push(first_message.map(Handshake::encode));
        out.set_bytes_max(self.limits.queue_bytes[class as usize]);
        current.streams[class as usize] = Some(out.clone());
        let link = current.link.clone();
        if current.streams.iter().all(Option::is_some) {
            self.mark_link_up(&link);
            state.last_error = None;
        }
        Ok(LinkStream { manager: self.clone(), link, class, out: out.clone() })
    }

    fn unknown_node(&self, node: NodeId) -> Refusal {
        let reason = format!(
            "node {} has no peer with node id {node}. That node has left the cluster, or has only just joined it.",
            self.local.node
        );
        refusal(RefusalCode::UnknownNode, reason)
    }

    /// Checks that the node of `process` is a peer, that it uses the expected store, and that no other node uses that
    /// store.
    pub fn check_store(&self, process: &PeerProcess) -> Result<(), Refusal> {
        let state = self.lock_peer(process.node).ok_or_else(|| self.unknown_node(process.node))?;
        self.check_store_locked(&state, process, false)
    }

    /// Like [`Self::check_store`]. If `authenticated` is `true`, also records the store for later checks.
    fn check_store_locked(&self, state: &PeerState, process: &PeerProcess, authenticated: bool) -> Result<(), Refusal> {
        let remote = state.remote.as_ref().ok_or_else(|| self.unknown_node(process.node))?;
        if let Some(store) = remote.store.filter(|store| *store != process.store) {
            let reason = format!(
                "node {} must have store id {} in this cluster. Start it with the data directory of that store.",
                process.node,
                store_hex(store)
            );
            return Err(refusal(RefusalCode::StoreMismatch, reason));
        }
        let mut known_stores = lock(&self.known_stores);
        let node = known_stores.get(&process.store).copied().unwrap_or(process.node);
        if node != process.node {
            let reason = format!(
                "store {} belongs to node {node}, but node {} also uses it, so a data directory was copied. Start one \
                 of them with an empty data directory.",
                store_hex(process.store),
                process.node
            );
            return Err(refusal(RefusalCode::DuplicateStore, reason));
        }
        if authenticated {
            known_stores.insert(process.store, node);
        }
        Ok(())
    }

    /// Closes the current link if the new stream belongs to another link that replaces the current one. A usable link
    /// is never replaced, because a clone of its host can have any incarnation and link id. If its process has ended,
    /// the keepalive closes it. Of two connecting links, the one with the higher `(incarnation, link id)` remains.
    ///
    /// Returns a refusal if the stream is stale, is a duplicate, or conflicts with the current link.
    fn replace_older_link(
        &self,
        state: &mut PeerState,
        process: &PeerProcess,
        class: LinkClass,
        link_id: u64,
    ) -> Result<(), Refusal> {
        let Some(current) = &state.current else { return Ok(()) };
        let old = &current.link.process;
        if old.store != process.store && current.is_up() {
            let reason = format!(
                "node {} is already linked with store id {}, but this connection has store id {}. Give each node its \
                 own --node-id.",
                old.node,
                store_hex(old.store),
                store_hex(process.store)
            );
            return Err(refusal(RefusalCode::StoreMismatch, reason));
        }
        let new_link_order = (process.incarnation, link_id);
        let current_link_order = (old.incarnation, current.link.id);
        if old.store == process.store && new_link_order == current_link_order {
            return match &current.streams[class as usize] {
                None => Ok(()),
                Some(_) => Err(refusal(RefusalCode::OldLink, "the link already has a stream of this class")),
            };
        }
        if current.is_usable() && !current.link.reset_received.load(Ordering::SeqCst) {
            let reason = format!(
                "node {} is already linked, with incarnation {}. If this persists, a second process runs on a copy of \
                 its data directory. Stop that process.",
                old.node, old.incarnation
            );
            return Err(refusal(RefusalCode::OldIncarnation, reason));
        }
        if old.store == process.store && !current.is_up() && new_link_order < current_link_order {
            return Err(refusal(RefusalCode::OldLink, "a newer link exists"));
        }
        let old = current.link.clone();
        self.close_link_locked(state, &old, "replaced by a newer link");
        Ok(())
    }

    /// Marks the link as up, and notifies every shard before any frame is delivered. All streams must be attached.
    fn mark_link_up(&self, link: &Link) {
        link.set_phase(LinkPhase::Up);
        add(&self.stats.peer_links_up, 1);
        let process = &link.process;
        tracing::info!(
            node = process.node.0,
            incarnation = process.incarnation.0,
            shards = process.shards,
            wire = process.wire_version,
            "link up"
        );
        for inbox in &self.inboxes {
            inbox.push_peer_up(*process);
        }
    }

    fn close_link(&self, link: &Arc<Link>, reason: &str) {
        if let Some(mut state) = self.lock_peer(link.process.node) {
            self.close_link_locked(&mut state, link, reason);
        }
    }

    fn close_link_locked(&self, state: &mut PeerState, link: &Arc<Link>, reason: &str) {
        let Some(current) = state.current.take_if(|c| Arc::ptr_eq(&c.link, link)) else { return };
        for queue in current.streams.into_iter().flatten() {
            queue.abort();
        }
        let PeerProcess { node, incarnation, .. } = link.process;
        let reason = if link.shutdown_received.load(Ordering::SeqCst) { "the peer was asked to stop" } else { reason };
        if link.set_phase(LinkPhase::Down) == LinkPhase::Up {
            state.last_logged_error = None;
            state.link_ended_at = Some(Instant::now());
            add(&self.stats.peer_links_down, 1);
            let end = if link.reset_received.load(Ordering::SeqCst) { LinkEnd::Reset } else { LinkEnd::Lost };
            tracing::info!(node = node.0, incarnation = incarnation.0, ?end, %reason, "link down");
            for inbox in &self.inboxes {
                inbox.push_peer_down(node, incarnation, end);
            }
        }
        state.last_error = Some(reason.to_owned());
    }

    /// Requests a reset of the link to `node`, if the link is up and leads to the process with this `incarnation`.
    /// Called when a shard can no longer use the link.
    pub fn reset(&self, node: NodeId, incarnation: Incarnation) {
        self.request_reset(node, |link| link.process.incarnation == incarnation, "a shard requested a link reset");
    }

    fn request_reset(&self, node: NodeId, is_target: impl Fn(&Arc<Link>) -> bool, reason: &str) {
        let Some(state) = self.lock_peer(node) else { return };
        if let Some(current) = state.current.as_ref().filter(|c| c.is_up() && is_target(&c.link)) {
            current.request_reset(reason);
        }
    }

    /// Notifies all linked nodes that this node is shutting down on purpose.
    pub fn announce_shutdown(&self) {
        for (_, state) in self.lock_each_peer() {
            let up_link = state.current.as_ref().filter(|c| c.is_up());
            if let Some(control) = up_link.and_then(|c| c.streams[LinkClass::Control as usize].as_ref()) {
                control.push([Bytes::from_static(STOPPING)]);
            }
        }
    }

    /// Closes all links at shutdown.
    pub fn close_all_links(&self) {
        for (_, mut state) in self.lock_each_peer() {
            if let Some(link) = state.current.as_ref().map(|c| c.link.clone()) {
                self.close_link_locked(&mut state, &link, "this node is shutting down");
            }
        }
    }

    /// Pushes frames that were received on `link` to the inboxes of their shards, preserving their order. The frames
    /// are dropped if the link is no longer up.
    ///
    /// # Errors
    /// Fails if a frame is too short or addresses a shard that does not exist.
    pub(super) fn deliver(&self, link: &Arc<Link>, frames: Vec<Bytes>) -> Result<(), UnknownShard> {
        let shards = self.inboxes.len();
        let mut by_shard: Vec<Vec<Bytes>> = vec![Vec::new(); shards];
        let count = frames.len();
        let mut bytes = 0;
        for frame in frames {
            // The third byte of a frame is the index of the destination shard.
            let shard = frame.get(2).map(|to| usize::from(*to));
            bytes += frame.len();
            match shard.and_then(|to| by_shard.get_mut(to)) {
                Some(shard_frames) => shard_frames.push(frame),
                None => {
                    add(&self.stats.peer_violations, 1);
                    return Err(UnknownShard { shard, shards });
                }
            }
        }
        let PeerProcess { node, incarnation, .. } = link.process;
        // The lock keeps the frames from arriving after the link's `PeerDown`.
        let Some(state) = self.read_peer(node) else { return Ok(()) };
        if state.current.as_ref().is_some_and(|c| Arc::ptr_eq(&c.link, link) && c.is_up()) {
            add(&self.stats.peer_frames_in, count);
            add(&self.stats.peer_bytes_in, bytes);
            for (inbox, frames) in self.inboxes.iter().zip(by_shard) {
                inbox.push_peer_frames(node, incarnation, frames);
            }
        }
        Ok(())
    }

    /// Returns the largest number of frame bytes that is queued in any one shard's inbox.
    pub fn max_inbox_bytes(&self) -> usize {
        self.inboxes.iter().map(|inbox| inbox.peer_bytes_waiting()).max().unwrap_or(0)
    }

    /// Queues the frames that a shard produced for one stream in one iteration of its event loop. Leaves `frames`
    /// empty. If the link is not up, the frames are dropped and counted. The caller must trigger the wakers that this
    /// function adds to `wakers`.
    pub fn send(&self, to: NodeId, class: LinkClass, frames: &mut Vec<Bytes>, wakers: &mut Vec<Waker>) {
        let count = frames.len();
        let stream = self.read_peer(to).and_then(|state| {
            let current = state.current.as_ref().filter(|c| c.is_up())?;
            Some((current.link.clone(), current.streams[class as usize].clone()?))
        });
        let Some((link, queue)) = stream else {
            frames.clear();
            return add(&self.stats.peer_frames_without_link, count);
        };
        let (pushed, waker) = queue.push_without_waking(frames.drain(..));
        wakers.extend(waker);
        add(&self.stats.peer_frames_out, pushed.accepted);
        add(&self.stats.peer_bytes_out, pushed.bytes);
        if pushed.refused == 0 {
            return;
        }
        if pushed.closed && !class.carries_shard_msgs() {
            // The transport closed the queue because the stream failed. Close the link without waiting for the stream's
            // reader to notice the failure.
            add(&self.stats.peer_frames_without_link, pushed.refused);
            self.close_link(&link, "a stream failed");
        } else if class == LinkClass::Control {
            // Control frames are small, so a full queue means that the peer is unresponsive (cluster-and-raft 4.21).
            add(&self.stats.peer_control_overflows, 1);
            self.close_link(&link, "the control queue is full");
        } else {
            let counter =
                if pushed.closed { &self.stats.peer_frames_without_link } else { &self.stats.peer_frames_dropped };
            add(counter, pushed.refused);
            // The link must not continue after a lost frame. The peer would accept no further shard messages, and the
            // sending shard would suppress resends of the lost log entries, because they count as in transit.
            self.request_reset(to, |current| Arc::ptr_eq(current, &link), "a send queue is full or its stream failed");
        }
    }

    /// Records why `node` has no link. Also logs a warning if `persistent` is `true` and `reason` differs from the last
    /// logged error.
    pub fn record_error(&self, node: NodeId, reason: &str, persistent: bool) {
        let Some(mut state) = self.lock_peer(node) else { return };
        if persistent && state.last_logged_error.as_deref() != Some(reason) {
            tracing::warn!(node = node.0, %reason, "failed to open link");
            state.last_logged_error = Some(reason.to_owned());
        }
        state.last_error = Some(reason.to_owned());
    }

    pub fn status(&self) -> Vec<PeerStatus> {
        let to_status = |(node, state): (NodeId, RwLockWriteGuard<'_, PeerState>)| {
            Some(PeerStatus {
                node,
                addr: state.remote.as_ref()?.addr.clone(),
                up: state.current.as_ref().filter(|c| c.is_up()).map(|c| c.link.process),
                last_error: state.last_error.clone(),
            })
        };
        self.lock_each_peer().filter_map(to_status).collect()
    }
}
