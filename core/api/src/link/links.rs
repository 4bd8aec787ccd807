//! The links of a shard to all other nodes.

use super::from_wire::Endpoints;
use super::raft_link::{LinkBroken, LinkRoute, LocalEndpoint, RaftLink};
use super::{FrameError, Group, Item, LinkCounters, Output};
use alloc::vec::Vec;
use bytes::{Bytes, BytesMut};
use wukong_base::ids::{Incarnation, LinkClass, NodeId, PeerProcess, ShardId, SlotId, shard_of};
use wukong_base::limits;
use wukong_base::map::BTreeMap;
use wukong_base::time::Instant;
use wukong_proto::peer::{Frame, decode_frame};
use wukong_raft::config::Replica;

/// A process of another node.
#[derive(Clone, Debug)]
struct Peer {
    process: PeerProcess,
    up: bool,
    /// Rises with each link to it.
    session: u64,
    /// By its shard. With equal counts of shards there is one.
    links: BTreeMap<u8, RaftLink>,
}

impl Peer {
    fn replica(&self) -> Replica {
        Replica { node: self.process.node, store: self.process.store }
    }

    /// The link is over. What waits is lost, and counted.
    fn close(&mut self, counters: &mut LinkCounters) {
        self.up = false;
        for link in self.links.values_mut() {
            counters.dropped_reset += link.queued_items() as u64;
            link.restart();
        }
    }
}

/// See the module above.
#[derive(Clone, Debug)]
pub struct Links {
    local: LocalEndpoint,
    shards: u8,
    peers: BTreeMap<NodeId, Peer>,
    /// Links that cannot go on.
    broken: Vec<NodeId>,
    /// Something was queued, or credited.
    dirty: bool,
    /// Nodes for which so much data waits that no more of it is to be made.
    full_peers: Vec<NodeId>,
    /// Bytes that make a node full.
    pause_bytes: usize,
    /// One of them is not full any more.
    drained: bool,
    /// Frames are cut from it.
    buf: BytesMut,
    counters: LinkCounters,
}

impl Links {
    /// The links of the shard `shard` of `shards`, of the process `incarnation` of the store `me`.
    #[must_use]
    pub fn new(local: Replica, incarnation: Incarnation, cluster: u128, shards: u8, shard: ShardId) -> Self {
        Self {
            local: LocalEndpoint { replica: local, incarnation, cluster, shard },
            shards,
            peers: BTreeMap::new(),
            broken: Vec::new(),
            dirty: false,
            full_peers: Vec::new(),
            pause_bytes: limits::LINK_DATA_PAUSE_BYTES,
            drained: false,
            buf: BytesMut::new(),
            counters: LinkCounters::default(),
        }
    }

    #[must_use]
    pub const fn counters(&self) -> &LinkCounters {
        &self.counters
    }

    /// The process that a link to the node is open to.
    #[must_use]
    pub fn process(&self, node: NodeId) -> Option<&PeerProcess> {
        self.peers.get(&node).filter(|p| p.up).map(|p| &p.process)
    }

    /// All processes that links are open to, by node.
    pub fn processes(&self) -> impl Iterator<Item = &PeerProcess> {
        self.peers.values().filter(|p| p.up).map(|p| &p.process)
    }

    /// A link is open. What was sent on an older one counts as lost. An older process of a store that a newer one is known of
    /// is ignored.
    pub fn on_link_up(&mut self, process: PeerProcess) {
        let Some(peer) = self.peers.get_mut(&process.node) else {
            let peer = Peer { process, up: true, session: 1, links: BTreeMap::new() };
            self.peers.insert(process.node, peer);
            return;
        };
        let same_store = peer.process.store == process.store;
        if same_store && process.incarnation < peer.process.incarnation {
            return;
        }
        self.broken.retain(|n| *n != process.node);
        peer.close(&mut self.counters);
        if !same_store || process.incarnation > peer.process.incarnation || process.shards != peer.process.shards {
            peer.links.clear();
        }
        peer.process = process;
        peer.up = true;
        peer.session += 1;
        self.update_drained();
    }

    /// The link to that process is closed. One to another process of the node is not touched.
    pub fn on_link_down(&mut self, node: NodeId, incarnation: Incarnation) {
        if let Some(peer) = self.peers.get_mut(&node)
            && peer.up
            && peer.process.incarnation == incarnation
        {
            peer.close(&mut self.counters);
            self.update_drained();
        }
    }

    /// Queues an item for the shard of `to` that owns `slot`. Without a link it is dropped, which is legal for every item.
    pub fn send(&mut self, to: NodeId, slot: SlotId, item: Item) {
        let Some(peer) = self.peers.get_mut(&to).filter(|p| p.up) else {
            self.counters.dropped_not_up += 1;
            return;
        };
        if item.wire_version() > peer.process.wire_version {
            self.counters.dropped_version += 1;
            return;
        }
        if !has_valid_endpoints(&self.local, to, &item) {
            self.counters.dropped_foreign += 1;
            return;
        }
        let shard = shard_of(slot, peer.process.shards);
        let link = peer.links.entry(shard.0).or_insert_with(RaftLink::new);
        let route = LinkRoute { local: &self.local, peer: &peer.process, shard, session: peer.session };
        self.dirty = true;
        if link.push(route, item, &mut self.counters).is_err() {
            peer.close(&mut self.counters);
            self.broken.push(to);
        } else if link.queued_data_bytes() >= self.pause_bytes && !self.full_peers.contains(&to) {
            self.full_peers.push(to);
            self.counters.data_pauses += 1;
        }
    }

    /// Bytes of data waiting for a peer that make it full.
    #[must_use]
    pub fn with_pause_bytes(self, bytes: usize) -> Self {
        Self { pause_bytes: bytes, ..self }
    }

    /// Nodes that groups give no data for the time being.
    #[must_use]
    pub fn full_peers(&self) -> &[NodeId] {
        &self.full_peers
    }

    /// True once after one of them took what waited: groups that paused go on.
    pub fn take_drained(&mut self) -> bool {
        core::mem::take(&mut self.drained)
    }

    fn update_drained(&mut self) {
        let Self { full_peers, pause_bytes, peers, drained, .. } = self;
        let before = full_peers.len();
        let is_congested = |link: &RaftLink| link.queued_data_bytes() >= *pause_bytes / 2;
        full_peers.retain(|n| peers.get(n).is_some_and(|p| p.up && p.links.values().any(is_congested)));
        *drained |= full_peers.len() < before;
    }

    /// End of a step: at most one frame for each (peer, class, shard of the peer), as far as credit allows.
    pub fn flush(&mut self, now: Instant, out: &mut Vec<Output>) {
        if !self.dirty && now < self.deadline() {
            return;
        }
        self.dirty = false;
        for (node, peer) in self.peers.iter_mut().filter(|(_, p)| p.up) {
            if write_frames(now, &self.local, peer, &mut self.buf, &mut self.counters, out).is_err() {
                peer.close(&mut self.counters);
                self.broken.push(*node);
            }
            self.dirty |= peer.links.values().any(RaftLink::has_sendable);
        }
        for node in self.broken.drain(..) {
            if let Some(peer) = self.peers.get(&node) {
                self.counters.resets += 1;
                out.push(Output::Reset { node, incarnation: peer.process.incarnation });
            }
        }
        if !self.full_peers.is_empty() {
            self.update_drained();
        }
    }

    /// When [`Self::flush`] has something to do though nothing happened; `Instant(0)`: at once.
    #[must_use]
    pub fn deadline(&self) -> Instant {
        if self.dirty {
            return Instant(0);
        }
        let links = self.peers.values().filter(|p| p.up).flat_map(|p| p.links.values());
        links.map(RaftLink::deadline).min().unwrap_or(Instant::NEVER)
    }

    /// What a frame holds is added to `into`, in the order in which it was sent; nothing, if the frame is not for this process or
    /// is stale, which is counted.
    ///
    /// # Errors
    /// It cannot be decoded, or holds what is unknown here. The link is reset by the next [`Self::flush`].
    pub fn receive(
        &mut self,
        node: NodeId,
        incarnation: Incarnation,
        frame: &Bytes,
        items: &mut Vec<Item>,
    ) -> Result<(), FrameError> {
        let before = items.len();
        let result = self.read(node, incarnation, frame, items);
        if result.is_err() {
            items.truncate(before);
            self.counters.frames_refused += 1;
            if let Some(peer) = self.peers.get_mut(&node)
                && peer.up
                && peer.process.incarnation == incarnation
            {
                peer.close(&mut self.counters);
                self.broken.push(node);
                self.dirty = true;
            }
        }
        self.counters.items_in += (items.len() - before) as u64;
        result
    }

    /// For a planted bug: no peer hears how much of its snapshots has arrived.
    pub fn withhold_bulk_credit(&mut self) {
        self.peers.values_mut().flat_map(|p| p.links.values_mut()).for_each(RaftLink::withhold_bulk_credit);
    }

    fn read(
        &mut self,
        node: NodeId,
        incarnation: Incarnation,
        bytes: &Bytes,
        items: &mut Vec<Item>,
    ) -> Result<(), FrameError> {
        self.counters.frames_in += 1;
        self.counters.bytes_in += bytes.len() as u64;
        let frame = decode_frame(bytes)?;
        if !self.check_addressing(node, &frame) {
            return Ok(());
        }
        let sender = Incarnation(frame.head.from_incarnation);
        let Some(peer) = self.peers.get_mut(&node) else {
            self.counters.frames_not_up += 1;
            return Ok(());
        };
        if sender != incarnation || sender < peer.process.incarnation {
            self.counters.frames_old_sender += 1;
            return Ok(());
        }
        if !peer.up || sender != peer.process.incarnation {
            self.counters.frames_not_up += 1;
            return Ok(());
        }
        let shard = u8::try_from(frame.head.from_shard).map_err(|_| FrameError::Malformed)?;
        if shard >= peer.process.shards {
            return Err(FrameError::Malformed);
        }
        let endpoints = Endpoints { from: peer.replica(), from_incarnation: sender, to: self.local.replica };
        let link = peer.links.entry(shard).or_insert_with(RaftLink::new);
        let before = items.len();
        let current = link.receive(&endpoints, peer.session, frame, bytes.len(), &mut self.counters, items)?;
        if !current {
            self.counters.frames_stale += 1;
        }
        self.dirty |= link.has_sendable();
        self.drop_misrouted(before, items);
        Ok(())
    }

    fn check_addressing(&mut self, node: NodeId, frame: &Frame) -> bool {
        let head = &frame.head;
        let cluster = u128::from(head.cluster_high) << 64 | u128::from(head.cluster_low);
        if cluster != self.local.cluster {
            self.counters.frames_other_cluster += 1;
            return false;
        }
        let addressed_here = head.to == u32::from(self.local.replica.node.0)
            && head.to_incarnation == self.local.incarnation.0
            && head.from == u32::from(node.0)
            && frame.shard == self.local.shard.0;
        self.counters.frames_misrouted += u64::from(!addressed_here);
        addressed_here
    }

    /// Slot groups that live in another shard here.
    fn drop_misrouted(&mut self, from: usize, items: &mut Vec<Item>) {
        let (shard, shards) = (self.local.shard, self.shards);
        let is_misrouted =
            |item: &Item| matches!(item, Item::Group { group: Group::Slot(s), .. } if shard_of(*s, shards) != shard);
        if items[from..].iter().any(is_misrouted) {
            let mut at = 0;
            items.retain(|item| {
                at += 1;
                at <= from || !is_misrouted(item)
            });
            self.counters.frames_misrouted += 1;
        }
    }
}

/// Whether an item says of itself that it goes from this process to that node.
fn has_valid_endpoints(local: &LocalEndpoint, to: NodeId, item: &Item) -> bool {
    match item {
        Item::Group { envelope, .. } => {
            envelope.from == local.replica && envelope.from_incarnation == local.incarnation && envelope.to.node == to
        }
        Item::Report { from, .. } => *from == local.replica,
        _ => true,
    }
}

fn write_frames(
    now: Instant,
    local: &LocalEndpoint,
    peer: &mut Peer,
    buf: &mut BytesMut,
    counters: &mut LinkCounters,
    out: &mut Vec<Output>,
) -> Result<(), LinkBroken> {
    for (shard, link) in &mut peer.links {
        let route = LinkRoute { local, peer: &peer.process, shard: ShardId(*shard), session: peer.session };
        for class in LinkClass::RAFT {
            if let Some(frame) = link.next_frame(now, class, route, buf, counters)? {
                out.push(Output::Frame { to: peer.process.node, class, frame });
            }
        }
    }
    Ok(())
}
