//! Test fixture: two linked nodes, A and B, with one shard each.

use bytes::Bytes;
use wukong_api::ids::{Epoch, Incarnation, LinkClass, NodeId, PeerProcess, ShardId, ShardMap, SlotId, StoreId};
use wukong_api::raft::config::Replica;
use wukong_api::raft::message::{Envelope, Fetch, Message};
use wukong_api::time::Instant;
use wukong_link::{Group, Item, Links, Output, WIRE_VERSION};

pub const A: NodeId = NodeId(1);
pub const B: NodeId = NodeId(2);
pub const CLUSTER: u128 = 0xC0FF_EE00_0000_0000_0000_0000_0000_0001;
/// Nanoseconds per millisecond.
pub const MS: u64 = 1_000_000;

pub fn replica(node: NodeId) -> Replica {
    Replica { node, store: StoreId(u128::from(node.0) << 100 | 7) }
}

pub fn process(node: NodeId, incarnation: u64, shards: u8) -> PeerProcess {
    let Replica { node, store } = replica(node);
    PeerProcess {
        node,
        store,
        incarnation: Incarnation(incarnation),
        shards,
        shard_period: 0,
        wire_version: WIRE_VERSION,
        link: 1,
    }
}

pub fn links(node: NodeId, incarnation: u64) -> Links {
    Links::new(replica(node), Incarnation(incarnation), CLUSTER, ShardMap::modulo(1), ShardId(0))
}

/// Wraps `message` in an envelope from the node `from` (incarnation 1) to the other node.
pub fn envelope(from: NodeId, message: Message) -> Envelope {
    let to = if from == A { B } else { A };
    Envelope { from: replica(from), to: replica(to), from_incarnation: Incarnation(1), epoch: Epoch(3), message }
}

pub fn group_item(from: NodeId, slot: u16, message: Message) -> Item {
    Item::Group { group: Group::Slot(SlotId(slot)), envelope: envelope(from, message) }
}

/// Returns a heartbeat from A to B.
pub fn heartbeat(slot: u16, seq: u64, hw: u64) -> Item {
    group_item(A, slot, Message::Heartbeat { seq, hw })
}

/// Returns a fetch (a follower's request for log entries) from B to A.
pub fn fetch(slot: u16, seq: u64) -> Item {
    group_item(B, slot, Message::Fetch(Fetch { seq, heartbeat_seq: seq, ..Fetch::default() }))
}

/// Returns a snapshot chunk from A to B. Snapshot chunks belong to the bulk link class.
pub fn chunk(slot: u16, id: u64, bytes: usize) -> Item {
    group_item(A, slot, Message::SnapshotChunk { id, offset: 0, bytes: Bytes::from(vec![7; bytes]), last: false })
}

/// Both ends of a lossless link.
pub struct Pair {
    pub now: Instant,
    pub a: Links,
    pub b: Links,
}

impl Pair {
    pub fn new() -> Self {
        let (mut a, mut b) = (links(A, 1), links(B, 1));
        a.on_link_up(process(B, 1, 1));
        b.on_link_up(process(A, 1, 1));
        Self { now: Instant(0), a, b }
    }

    /// Queues `items` at A for sending to B.
    pub fn send(&mut self, items: impl IntoIterator<Item = Item>) {
        items.into_iter().for_each(|item| self.a.send(B, SlotId(0), item));
    }

    /// Flushes A and returns its frames, each with its class.
    pub fn frames_of_a(&mut self) -> Vec<(LinkClass, Bytes)> {
        frames(&mut self.a, self.now)
    }

    pub fn frames_of_b(&mut self) -> Vec<(LinkClass, Bytes)> {
        frames(&mut self.b, self.now)
    }

    pub fn deliver_to_b(&mut self, frame: &Bytes) -> Vec<Item> {
        let mut items = Vec::new();
        self.b.receive(A, Incarnation(1), frame, &mut items).expect("a generated frame should decode");
        items.into_iter().map(Item::into_general).collect()
    }

    pub fn deliver_to_a(&mut self, frame: &Bytes) -> Vec<Item> {
        let mut items = Vec::new();
        self.a.receive(B, Incarnation(1), frame, &mut items).expect("a generated frame should decode");
        items.into_iter().map(Item::into_general).collect()
    }

    /// Exchanges frames until neither side has any left. Returns the items that A received and the items that B
    /// received.
    pub fn exchange(&mut self) -> (Vec<Item>, Vec<Item>) {
        let (mut at_a, mut at_b) = (Vec::new(), Vec::new());
        loop {
            let (from_a, from_b) = (self.frames_of_a(), self.frames_of_b());
            if from_a.is_empty() && from_b.is_empty() {
                return (at_a, at_b);
            }
            from_a.iter().for_each(|(_, f)| at_b.extend(self.deliver_to_b(f)));
            from_b.iter().for_each(|(_, f)| at_a.extend(self.deliver_to_a(f)));
        }
    }
}

/// Flushes `links` and returns its frames, each with its class. Panics if a link is reset.
pub fn frames(links: &mut Links, now: Instant) -> Vec<(LinkClass, Bytes)> {
    let mut out = Vec::new();
    links.flush(now, &mut out);
    out.into_iter()
        .map(|o| match o {
            Output::Frame { class, frame, .. } => (class, frame),
            Output::Reset { .. } => panic!("unexpected link reset"),
        })
        .collect()
}
