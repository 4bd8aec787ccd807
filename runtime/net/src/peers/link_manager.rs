//! Which links there are: streams come together to links, links go up and down, frames find their way.

use super::handshake::{StreamInfo, refusal, store_hex};
use super::queue::SendQueue;
use super::stats::{PeerCounters, add};
use super::{Admission, LocalProcess, PeerLimits, PeerStatus, PeersConfig};
use crate::inbox::Inbox;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use tokio::sync::Notify;
use tokio::time::Instant;
use wukong_api::ids::{Incarnation, LinkClass, LinkEnd, NodeId, PeerProcess, StoreId};
use wukong_api::rng::RngStream;
use wukong_proto::hello::{Handshake, RESET_ACK, RESET_REQUEST, Refusal, RefusalCode, STOPPING, encode_ping};
use wukong_util::sync::lock;

/// How far a link has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LinkPhase {
    /// Some of its streams are not there yet.
    Connecting,
    Up,
    Down,
}

/// The streams of one process, opened together.
#[derive(Debug)]
pub(super) struct Link {
    pub process: PeerProcess,
    id: u64,
    phase: Mutex<LinkPhase>,
    /// Not a watch channel: that wakes its receivers in random order, and runs of the simulator must repeat.
    phase_changed: Notify,
    /// When and why this end asked for a new link.
    pub reset_requested: OnceLock<(Instant, String)>,
    /// The other end asked for one, or agreed.
    reset_received: AtomicBool,
    /// The other end said that it stops.
    shutdown_received: AtomicBool,
}

impl Link {
    fn phase(&self) -> LinkPhase {
        *lock(&self.phase)
    }

    fn set_phase(&self, phase: LinkPhase) -> LinkPhase {
        let previous = std::mem::replace(&mut *lock(&self.phase), phase);
        self.phase_changed.notify_waiters();
        previous
    }

    /// Waits until the phase is another than `phase`, and returns that.
    pub async fn wait_until_not(&self, phase: LinkPhase) -> LinkPhase {
        loop {
            let mut phase_changed = pin!(self.phase_changed.notified());
            // Before the look, so that no change falls in between.
            phase_changed.as_mut().enable();
            let current = self.phase();
            if current != phase {
                return current;
            }
            phase_changed.await;
        }
    }
}

/// What the streams and the reactors share.
pub(super) struct LinkManager {
    pub local: LocalProcess,
    pub secret: Vec<u8>,
    pub seed: [u8; 32],
    pub limits: PeerLimits,
    pub admission: Admission,
    pub stats: Arc<PeerCounters>,
    pub peers: BTreeMap<NodeId, Peer>,
    inboxes: Vec<Arc<Inbox>>,
    /// Stores that have proved themselves, with the node and the highest incarnation. Bounded: only configured nodes do.
    known_stores: Mutex<BTreeMap<StoreId, (NodeId, Incarnation)>>,
    nonce_rng: Mutex<RngStream>,
    last_link_id: AtomicU64,
}

pub(super) struct Peer {
    addr: String,
    state: Mutex<PeerState>,
}

#[derive(Default)]
struct PeerState {
    current: Option<CurrentLink>,
    last_error: Option<String>,
    /// The trouble that was last warned of, since the link was last up.
    last_logged_error: Option<String>,
}

struct CurrentLink {
    link: Arc<Link>,
    streams: [Option<Arc<SendQueue>>; LinkClass::ALL.len()],
}

impl CurrentLink {
    fn is_up(&self) -> bool {
        self.link.phase() == LinkPhase::Up
    }

    /// The control stream ends the link when the answer comes, or does not.
    fn request_reset(&self, reason: &str) {
        if let Some(control) = &self.streams[LinkClass::Control as usize]
            && self.link.reset_requested.set((Instant::now(), reason.to_owned())).is_ok()
        {
            control.push([Bytes::from_static(RESET_REQUEST)]);
        }
    }
}

/// A stream's place in a link. Dropping it ends the link.
pub(super) struct LinkStream {
    manager: Arc<LinkManager>,
    pub link: Arc<Link>,
    pub class: LinkClass,
    out: Arc<SendQueue>,
}

impl LinkStream {
    /// A sign of life. False: there is no room for it.
    pub fn send_ping(&self, count: u64) -> bool {
        self.out.push([encode_ping(count)]).refused == 0
    }

    /// Asks the other end for a new link.
    pub fn request_reset(&self, reason: &str) {
        self.manager.request_reset(self.link.process.node, |link| Arc::ptr_eq(link, &self.link), reason);
    }

    /// A message of the control stream, which may be about a reset or a stop.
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

    /// Ends the link for a reason; the first reason counts.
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
        let new_peer = |(node, addr)| (node, Peer { addr, state: Mutex::default() });
        Arc::new(Self {
            nonce_rng: Mutex::new(RngStream::fork(&config.seed, "peer nonces")),
            local: config.local,
            secret: config.secret,
            seed: config.seed,
            limits: config.limits,
            admission: config.admission,
            stats: Arc::default(),
            peers: config.peers.into_iter().map(new_peer).collect(),
            inboxes,
            known_stores: Mutex::default(),
            last_link_id: AtomicU64::new(0),
        })
    }

    pub fn new_nonce(&self) -> [u8; 32] {
        let mut nonce = [0; 32];
        lock(&self.nonce_rng).fill(&mut nonce);
        nonce
    }

    /// The number of the next link that this process opens.
    pub fn next_link_id(&self) -> u64 {
        self.last_link_id.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// The nodes that this one dials: those with a higher id. So there is one connection for each pair and class, and
    /// never two that cross.
    pub fn peers_to_dial(&self) -> impl Iterator<Item = (NodeId, &str)> {
        self.peers.range(NodeId(self.local.node.0 + 1)..).map(|(node, peer)| (*node, peer.addr.as_str()))
    }

    /// Gives a stream its seat, and opens the link when it was the last that was missing. `first` leaves before any frame.
    pub fn attach_stream(
        self: &Arc<Self>,
        info: &StreamInfo,
        out: &Arc<SendQueue>,
        first_message: Option<&Handshake>,
    ) -> Result<LinkStream, Refusal> {
        let StreamInfo { process, class, link_id } = *info;
        let Some(peer) = self.peers.get(&process.node) else {
            let reason = format!(
                "node {} does not know node {}. Add --peer {}=HOST:PORT to it.",
                self.local.node, process.node, process.node
            );
            return Err(refusal(RefusalCode::UnknownNode, reason));
        };
        let mut state = lock(&peer.state);
        self.check_store(&process, true)?;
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

    /// A store has one node, and its incarnations never go back. What a process says is remembered only if it has proved the secret.
    pub fn check_store(&self, process: &PeerProcess, authenticated: bool) -> Result<(), Refusal> {
        if let Some(store) = self.admission.stores.get(&process.node).filter(|store| **store != process.store) {
            let reason = format!(
                "node {} is store {} in this cluster. Start it with that data directory.",
                process.node,
                store_hex(*store)
            );
            return Err(refusal(RefusalCode::StoreMismatch, reason));
        }
        let mut known_stores = lock(&self.known_stores);
        let (node, newest) = known_stores.get(&process.store).copied().unwrap_or((process.node, process.incarnation));
        if node != process.node {
            let reason = format!(
                "the store {} is known as node {node}, and now node {} has it: a copied data directory. Start one of them \
                 with an empty one.",
                store_hex(process.store),
                process.node
            );
            return Err(refusal(RefusalCode::DuplicateStore, reason));
        }
        if process.incarnation < newest {
            let reason = format!(
                "start {} of node {} comes after its start {newest}: an older process of the same data directory, or one \
                 that was restored from a copy. Stop the older process.",
                process.incarnation, process.node
            );
            return Err(refusal(RefusalCode::OldIncarnation, reason));
        }
        if authenticated {
            known_stores.insert(process.store, (node, process.incarnation));
        }
        Ok(())
    }

    /// Ends the link that this stream's link replaces, or says why it does not.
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
                "node {} is linked with store {}, and this is store {}. Give each node its own --node-id.",
                old.node,
                store_hex(old.store),
                store_hex(process.store)
            );
            return Err(refusal(RefusalCode::StoreMismatch, reason));
        }
        let (theirs, ours) = ((process.incarnation, link_id), (old.incarnation, current.link.id));
        if old.store == process.store && theirs == ours {
            return match &current.streams[class as usize] {
                None => Ok(()),
                Some(_) => Err(refusal(RefusalCode::OldLink, "the link has a stream of this class")),
            };
        }
        if old.store == process.store && theirs < ours {
            return Err(refusal(RefusalCode::OldLink, "there is a newer link"));
        }
        let old = current.link.clone();
        self.close_link_locked(state, &old, "a newer link replaces it");
        Ok(())
    }

    /// All streams are there: tells every shard, before any frame.
    fn mark_link_up(&self, link: &Link) {
        link.set_phase(LinkPhase::Up);
        add(&self.stats.peer_links_up, 1);
        let process = &link.process;
        tracing::info!(
            node = process.node.0,
            incarnation = process.incarnation.0,
            shards = process.shards,
            wire = process.wire_version,
            "linked"
        );
        for inbox in &self.inboxes {
            inbox.push_peer_up(*process);
        }
    }

    fn close_link(&self, link: &Arc<Link>, reason: &str) {
        if let Some(peer) = self.peers.get(&link.process.node) {
            self.close_link_locked(&mut lock(&peer.state), link, reason);
        }
    }

    fn close_link_locked(&self, state: &mut PeerState, link: &Arc<Link>, reason: &str) {
        let Some(current) = state.current.take_if(|c| Arc::ptr_eq(&c.link, link)) else { return };
        for queue in current.streams.into_iter().flatten() {
            queue.abort();
        }
        let PeerProcess { node, incarnation, .. } = link.process;
        let reason = if link.shutdown_received.load(Ordering::SeqCst) { "that node was asked to stop" } else { reason };
        if link.set_phase(LinkPhase::Down) == LinkPhase::Up {
            state.last_logged_error = None;
            add(&self.stats.peer_links_down, 1);
            let end = if link.reset_received.load(Ordering::SeqCst) { LinkEnd::Reset } else { LinkEnd::Lost };
            tracing::info!(node = node.0, incarnation = incarnation.0, ?end, "link down: {reason}");
            for inbox in &self.inboxes {
                inbox.push_peer_down(node, incarnation, end);
            }
        }
        state.last_error = Some(reason.to_owned());
    }

    /// Ends the link to this process, if there is one: a shard can make nothing of it.
    pub fn reset(&self, node: NodeId, incarnation: Incarnation) {
        self.request_reset(node, |link| link.process.incarnation == incarnation, "a shard asked for a new one");
    }

    fn request_reset(&self, node: NodeId, is_target: impl Fn(&Arc<Link>) -> bool, reason: &str) {
        let Some(peer) = self.peers.get(&node) else { return };
        if let Some(current) = lock(&peer.state).current.as_ref().filter(|c| c.is_up() && is_target(&c.link)) {
            current.request_reset(reason);
        }
    }

    /// Tells all linked nodes that the end of this one is wanted.
    pub fn announce_shutdown(&self) {
        for peer in self.peers.values() {
            let state = lock(&peer.state);
            let up_link = state.current.as_ref().filter(|c| c.is_up());
            if let Some(control) = up_link.and_then(|c| c.streams[LinkClass::Control as usize].as_ref()) {
                control.push([Bytes::from_static(STOPPING)]);
            }
        }
    }

    /// Ends all links: the node stops.
    pub fn close_all_links(&self) {
        for peer in self.peers.values() {
            let mut state = lock(&peer.state);
            if let Some(link) = state.current.as_ref().map(|c| c.link.clone()) {
                self.close_link_locked(&mut state, &link, "this node stops");
            }
        }
    }

    /// Frames that arrived on a stream of `link`, in order. Nothing is delivered of a link that is not up any more.
    ///
    /// # Errors
    /// They are no frames for this node.
    pub fn deliver(&self, link: &Arc<Link>, frames: Vec<Bytes>) -> Result<(), String> {
        let shards = self.inboxes.len();
        let mut by_shard: Vec<Vec<Bytes>> = vec![Vec::new(); shards];
        let (count, mut bytes) = (frames.len(), 0);
        for frame in frames {
            let shard = frame.get(2).map(|to| usize::from(*to));
            bytes += frame.len();
            match shard.and_then(|to| by_shard.get_mut(to)) {
                Some(shard_frames) => shard_frames.push(frame),
                None => {
                    add(&self.stats.peer_violations, 1);
                    return Err(format!("a frame for shard {shard:?}, of which this node has {shards}"));
                }
            }
        }
        let PeerProcess { node, incarnation, .. } = link.process;
        let Some(peer) = self.peers.get(&node) else { return Ok(()) };
        let state = lock(&peer.state);
        if state.current.as_ref().is_some_and(|c| Arc::ptr_eq(&c.link, link) && c.is_up()) {
            add(&self.stats.peer_frames_in, count);
            add(&self.stats.peer_bytes_in, bytes);
            for (inbox, frames) in self.inboxes.iter().zip(by_shard) {
                inbox.push_peer_frames(node, incarnation, frames);
            }
        }
        Ok(())
    }

    /// Bytes of frames that wait for the slowest shard.
    pub fn max_inbox_bytes(&self) -> usize {
        self.inboxes.iter().map(|inbox| inbox.peer_bytes_waiting()).max().unwrap_or(0)
    }

    /// Frames of one turn of one shard for one stream.
    pub fn send(&self, to: NodeId, class: LinkClass, frames: &mut Vec<Bytes>) {
        let count = frames.len();
        let Some(peer) = self.peers.get(&to) else {
            frames.clear();
            return add(&self.stats.peer_frames_without_link, count);
        };
        let mut state = lock(&peer.state);
        let Some((link, Some(queue))) =
            state.current.as_ref().filter(|c| c.is_up()).map(|c| (c.link.clone(), &c.streams[class as usize]))
        else {
            frames.clear();
            return add(&self.stats.peer_frames_without_link, count);
        };
        let pushed = queue.push(frames.drain(..));
        add(&self.stats.peer_frames_out, pushed.accepted);
        add(&self.stats.peer_bytes_out, pushed.bytes);
        if let Some(current) = state.current.as_ref().filter(|_| pushed.refused > 0 && class == LinkClass::ShardMsg) {
            let counter =
                if pushed.closed { &self.stats.peer_frames_without_link } else { &self.stats.peer_frames_dropped };
            add(counter, pushed.refused);
            // The receiver takes nothing behind the gap.
            current.request_reset("its mail queue is full or its mail stream broke");
        } else if pushed.closed {
            // The transport knows already what the reading side is about to see.
            add(&self.stats.peer_frames_without_link, pushed.refused);
            self.close_link_locked(&mut state, &link, "a stream broke");
        } else if pushed.refused > 0 && class == LinkClass::Control {
            // It must never fill: what it carries is small, and whoever does not take it is not alive (4.21).
            add(&self.stats.peer_control_overflows, 1);
            self.close_link_locked(&mut state, &link, "its control queue is full");
        } else {
            add(&self.stats.peer_frames_dropped, pushed.refused);
        }
    }

    /// Keeps the reason why a peer is not linked; warns of it when it `lasts` and is a new one.
    pub fn record_error(&self, node: NodeId, reason: &str, persistent: bool) {
        let Some(peer) = self.peers.get(&node) else { return };
        let mut state = lock(&peer.state);
        if persistent && state.last_logged_error.as_deref() != Some(reason) {
            tracing::warn!(node = node.0, "no link: {reason}");
            state.last_logged_error = Some(reason.to_owned());
        }
        state.last_error = Some(reason.to_owned());
    }

    pub fn status(&self) -> Vec<PeerStatus> {
        let to_status = |(node, peer): (&NodeId, &Peer)| {
            let state = lock(&peer.state);
            PeerStatus {
                node: *node,
                addr: peer.addr.clone(),
                up: state.current.as_ref().filter(|c| c.is_up()).map(|c| c.link.process),
                last_error: state.last_error.clone(),
            }
        };
        self.peers.iter().map(to_status).collect()
    }
}
