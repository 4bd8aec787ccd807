//! Manages one shard's Raft links to all other nodes: link state, backpressure, and the validation of incoming frames.
//!
//! The runtime opens one *link* to each other node. Over that link, this shard has one [`RaftLink`] for each remote
//! shard with which it exchanges items. A node's *incarnation* counts its process starts, so it distinguishes a
//! restarted node from its previous process.
//!
//! An [`Item`] is one message, and a frame carries many items. Each item has a *class* (control, data or bulk) with its
//! own queue. *Credit* is the number of bytes that a class may send before the peer must acknowledge them.

use super::limits;
use super::raft_link::{LinkBroken, LinkRoute, LocalEndpoint, RaftLink};
use super::{FrameError, Group, Item, LinkCounters, Output};
use alloc::vec::Vec;
use bytes::{Bytes, BytesMut};
use wukong_base::ids::{Incarnation, LinkClass, NodeId, PeerProcess, ShardId, ShardMap, SlotId};
use wukong_base::map::BTreeMap;
use wukong_base::time::Instant;
use wukong_proto::peer::{Frame, decode_frame};
use wukong_raft::config::Replica;
use wukong_raft::steady::{Ack, Append};
use wukong_store::levels::FIRST_LEVEL;

/// The last known process of another node, and the links to its shards.
#[derive(Clone, Debug)]
struct Peer {
    process: PeerProcess,
    /// Whether a link to this process is open.
    up: bool,
    /// The session number, incremented for each new link to this peer.
    session: u64,
    /// The state for each remote shard, by shard number. If both nodes have the same shard map, there is at most one
    /// entry, because each slot then has the same shard number on both nodes.
    links: BTreeMap<u8, RaftLink>,
}

impl Peer {
    fn replica(&self) -> Replica {
        Replica { node: self.process.node, store: self.process.store }
    }

    /// Marks the link as down. Queued items are dropped and counted.
    fn close(&mut self, counters: &mut LinkCounters) {
        self.up = false;
        for link in self.links.values_mut() {
            counters.dropped_reset += link.queued_items() as u64;
            link.restart();
        }
    }
}

/// The Raft links from one shard to all other nodes.
///
/// [`Self::send`] queues items, [`Self::flush`] packs them into frames, and [`Self::receive`] unpacks incoming frames.
#[derive(Clone, Debug)]
pub struct Links {
    local: LocalEndpoint,
    shard_map: ShardMap,
    peers: BTreeMap<NodeId, Peer>,
    /// The nodes whose links the next flush must reset.
    broken: Vec<NodeId>,
    /// Whether a flush may have work to do, because items were queued or credit arrived.
    needs_flush: bool,
    /// The nodes with so much queued data that replication to them is paused.
    full_peers: Vec<NodeId>,
    /// The bytes of queued data at which a node is added to `full_peers`.
    pause_bytes: usize,
    /// Whether a node was removed from `full_peers` since the last `take_drained`.
    drained: bool,
    /// The shared buffer from which outgoing frames are split off.
    buf: BytesMut,
    counters: LinkCounters,
}

impl Links {
    /// Creates the links of one shard, in a process that has the shard map `map`. `local` and `incarnation` identify
    /// this process, and `cluster` is the cluster id.
    #[must_use]
    pub fn new(local: Replica, incarnation: Incarnation, cluster: u128, map: ShardMap, shard: ShardId) -> Self {
        Self {
            local: LocalEndpoint {
                replica: local,
                incarnation,
                cluster,
                shard,
                feature_level: FIRST_LEVEL,
                ack_window: limits::LINK_ACK_WINDOW,
            },
            shard_map: map,
            peers: BTreeMap::new(),
            broken: Vec::new(),
            needs_flush: false,
            full_peers: Vec::new(),
            pause_bytes: limits::LINK_DATA_PAUSE_BYTES,
            drained: false,
            buf: BytesMut::new(),
            counters: LinkCounters::default(),
        }
    }

    /// Sets the feature level that all later frames carry.
    pub const fn set_feature_level(&mut self, level: u16) {
        self.local.feature_level = level;
    }

    /// Returns the counters of all links of this shard.
    #[must_use]
    pub const fn counters(&self) -> &LinkCounters {
        &self.counters
    }

    /// Returns the node's process, or `None` if no link to the node is open.
    #[must_use]
    pub fn process(&self, node: NodeId) -> Option<&PeerProcess> {
        self.peers.get(&node).filter(|p| p.up).map(|p| &p.process)
    }

    /// Handles a newly opened link. Items that were sent on an earlier link count as lost.
    ///
    /// The call is ignored if `process` is outdated, which means that a newer incarnation with the same store (data
    /// directory) is already known.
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

    /// Handles a closed link. A link to a different incarnation of the node is not affected.
    pub fn on_link_down(&mut self, node: NodeId, incarnation: Incarnation) {
        if let Some(peer) = self.peers.get_mut(&node)
            && peer.up
            && peer.process.incarnation == incarnation
        {
            peer.close(&mut self.counters);
            self.update_drained();
        }
    }

    /// Queues an item for the shard that hosts `slot` on the node `to`.
    ///
    /// The item is dropped if no link is open, if the link's wire version does not support the item, or if the
    /// addresses inside the item do not match this process and the store that `to` has now. This is safe, because the
    /// senders of all items tolerate loss.
    pub fn send(&mut self, to: NodeId, slot: SlotId, item: Item) {
        let Some(peer) = self.peers.get_mut(&to).filter(|p| p.up) else {
            self.counters.dropped_not_up += 1;
            return;
        };
        if item.wire_version() > peer.process.wire_version {
            self.counters.dropped_version += 1;
            return;
        }
        if !has_valid_endpoints(&self.local, peer.replica(), &item) {
            self.counters.dropped_foreign += 1;
            return;
        }
        let shard = peer.process.shard_map().shard_of(slot);
        let link = peer.links.entry(shard.0).or_insert_with(RaftLink::new);
        let route = LinkRoute { local: &self.local, peer: &peer.process, shard, session: peer.session };
        self.needs_flush = true;
        if link.push(route, item, &mut self.counters).is_err() {
            peer.close(&mut self.counters);
            self.broken.push(to);
        } else if link.queued_data_bytes() >= self.pause_bytes && !self.full_peers.contains(&to) {
            self.full_peers.push(to);
            self.counters.data_pauses += 1;
        }
    }

    /// Sets the bytes of queued data at which a peer counts as full (see [`Self::full_peers`]).
    #[must_use]
    pub fn with_pause_bytes(self, bytes: usize) -> Self {
        Self { pause_bytes: bytes, ..self }
    }

    /// Sets the number of unacknowledged records that each link remembers as a follower.
    #[must_use]
    pub fn with_ack_window(mut self, records: usize) -> Self {
        self.local.ack_window = records;
        self
    }

    /// Returns the nodes with so much queued data that Raft groups must pause sending entries to them.
    #[must_use]
    pub fn full_peers(&self) -> &[NodeId] {
        &self.full_peers
    }

    /// Returns whether a node was removed from [`Self::full_peers`] since the last call. Paused Raft groups can then
    /// resume.
    pub fn take_drained(&mut self) -> bool {
        core::mem::take(&mut self.drained)
    }

    /// Removes a peer from `full_peers` if it is down, or if each of its data queues is below half of `pause_bytes`.
    fn update_drained(&mut self) {
        let Self { full_peers, pause_bytes, peers, drained, .. } = self;
        let before = full_peers.len();
        let is_congested = |link: &RaftLink| link.queued_data_bytes() >= *pause_bytes / 2;
        full_peers.retain(|n| peers.get(n).is_some_and(|p| p.up && p.links.values().any(is_congested)));
        *drained |= full_peers.len() < before;
    }

    /// Appends to `out` the frames that can be sent now, and a reset for each broken link. The shard calls this after
    /// it has processed its inputs.
    ///
    /// Emits at most one frame for each combination of peer, remote shard and class. A class without enough credit
    /// sends no items.
    pub fn flush(&mut self, now: Instant, out: &mut Vec<Output>) {
        if !self.needs_flush && now < self.deadline() {
            return;
        }
        self.needs_flush = false;
        for (node, peer) in self.peers.iter_mut().filter(|(_, p)| p.up) {
            if write_frames(now, &self.local, peer, &mut self.buf, &mut self.counters, out).is_err() {
                peer.close(&mut self.counters);
                self.broken.push(*node);
            }
            self.needs_flush |= peer.links.values().any(RaftLink::has_sendable);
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

    /// Returns the time at which [`Self::flush`] must run even without new input. `Instant(0)` means immediately.
    #[must_use]
    pub fn deadline(&self) -> Instant {
        if self.needs_flush {
            return Instant(0);
        }
        let links = self.peers.values().filter(|p| p.up).flat_map(|p| p.links.values());
        links.map(RaftLink::deadline).min().unwrap_or(Instant::NEVER)
    }

    /// Decodes a frame that arrived on the link to `node`, and appends the frame's items to `items`. Items of the same
    /// Raft group keep their order. `incarnation` identifies the process at the other end of that link.
    ///
    /// A frame that is stale or not addressed to this process is counted and ignored.
    ///
    /// # Errors
    /// Returns an error if the frame cannot be decoded or contains an unknown kind of item. The next [`Self::flush`]
    /// then resets the link.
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
                self.needs_flush = true;
            }
        }
        self.counters.messages_in += (items.len() - before) as u64;
        result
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
        let route = LinkRoute { local: &self.local, peer: &peer.process, shard: ShardId(shard), session: peer.session };
        let link = peer.links.entry(shard).or_insert_with(RaftLink::new);
        let before = items.len();
        let is_current = link.receive(route, frame, bytes.len(), &mut self.counters, items)?;
        if !is_current {
            self.counters.frames_stale += 1;
        }
        self.needs_flush |= link.has_sendable();
        self.drop_misrouted(before, items);
        Ok(())
    }

    /// Returns whether the frame is from `node` and is addressed to this cluster, process and shard. If not, increments
    /// the counter for the reason.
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

    /// Removes the Raft messages for slots that belong to another shard of this node. Checks only `items[from..]`.
    fn drop_misrouted(&mut self, from: usize, items: &mut Vec<Item>) {
        let shard = self.local.shard;
        let map = self.shard_map;
        let is_misrouted =
            |item: &Item| matches!(item, Item::Group { group: Group::Slot(s), .. } if map.shard_of(*s) != shard);
        let dropped = items.extract_if(from.., |item| is_misrouted(item)).count();
        self.counters.frames_misrouted += u64::from(dropped > 0);
    }
}

/// Returns whether the addresses inside the item match this process as the sender and `to` as the receiver.
fn has_valid_endpoints(local: &LocalEndpoint, to: Replica, item: &Item) -> bool {
    let endpoints = match item {
        Item::Group { envelope, .. } => (envelope.from, envelope.from_incarnation, envelope.to),
        Item::Append { append: Append { header, .. }, .. } | Item::Ack { ack: Ack { header, .. }, .. } => {
            (header.from, header.from_incarnation, header.to)
        }
        Item::BulkSync { .. } | Item::Ping(_) => return true,
    };
    endpoints == (local.replica, local.incarnation, to)
}

/// Appends at most one frame per remote shard and class to `out`. Fails if a class has waited too long for credit.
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
