//! Upper bounds on the bytes, frames and allocations of the Raft link between two nodes (cluster-and-raft 4.20).
//!
//! A *slot* is a partition of the users and channels, and each slot is a Raft group. Replication is pull-based: a
//! follower sends a *fetch* to request entries and to report its position.

use bytes::Bytes;
use wukong_benches::counting::{AllocStats, count_allocs};
use wukong_core::ids::{Epoch, Incarnation, NodeId, PeerProcess, Position, ShardId, ShardMap, SlotId, StoreId};
use wukong_core::link::{Group, Item, Links, Output, WIRE_VERSION};
use wukong_core::raft::config::Replica;
use wukong_core::raft::message::{Body, Entry, Envelope, Fetch, Item as LogItem, Message};
use wukong_core::time::Instant;

/// The number of slot Raft groups that share the link.
const GROUPS: u16 = 64;

fn replica(node: u16) -> Replica {
    Replica { node: NodeId(node), store: StoreId(u128::from(node) << 100 | 0xABCD) }
}

/// Both ends of the link between nodes 1 and 2, connected in memory.
struct NodePair {
    ends: [Links; 2],
    out: Vec<Output>,
    items: Vec<Item>,
    /// Bytes transferred in both directions.
    bytes: usize,
    /// Frames transferred in both directions.
    frames: usize,
}

impl NodePair {
    fn new() -> Self {
        let ends = [1, 2].map(|node| {
            let mut links =
                Links::new(replica(node), Incarnation(41), 0xFEED << 100 | 7, ShardMap::modulo(1), ShardId(0));
            let Replica { node, store } = replica(3 - node);
            links.on_link_up(PeerProcess {
                node,
                store,
                incarnation: Incarnation(41),
                shards: 1,
                shard_period: 0,
                wire_version: WIRE_VERSION,
                link: 1,
            });
            links
        });
        Self { ends, out: Vec::new(), items: Vec::new(), bytes: 0, frames: 0 }
    }

    /// Queues a Raft message for `slot` from node `from` to the other node.
    fn send(&mut self, from: u16, slot: u16, message: Message) {
        let (from, to) = (replica(from), replica(3 - from));
        let envelope = Envelope { from, to, from_incarnation: Incarnation(41), epoch: Epoch(12), message };
        let item = Item::Group { group: Group::Slot(SlotId(slot)), envelope };
        self.ends[usize::from(from.node.0) - 1].send(to.node, SlotId(slot), item);
    }

    /// Delivers the queued frames of node `from` to the other node. Returns the number of items (Raft messages) that
    /// the other node received.
    fn exchange(&mut self, from: u16) -> usize {
        let index = usize::from(from) - 1;
        self.ends[index].flush(Instant(0), &mut self.out);
        self.items.clear();
        for output in self.out.drain(..) {
            let Output::Frame { frame, .. } = output else { panic!("{output:?}") };
            self.bytes += frame.len();
            self.frames += 1;
            self.ends[1 - index]
                .receive(NodeId(from), Incarnation(41), &frame, &mut self.items)
                .expect("frame should decode");
        }
        self.items.len()
    }

    /// Sends a heartbeat in each group that node `leader` leads (half of all groups). The other node responds to each
    /// heartbeat with a fetch.
    fn exchange_heartbeats(&mut self, leader: u16, seq: u64) {
        let led_slots = || (0..GROUPS).filter(move |slot| slot % 2 == leader % 2);
        led_slots()
            .for_each(|slot| self.send(leader, slot, Message::Heartbeat { seq, hw: 1_000_000 + u64::from(slot) }));
        assert_eq!(self.exchange(leader), usize::from(GROUPS) / 2);
        led_slots().for_each(|slot| {
            let pos = Position { epoch: Epoch(12), index: 1_000_000 + u64::from(slot) };
            let (hw, respond_now, corrupted) = (pos.index, false, false);
            self.send(
                3 - leader,
                slot,
                Message::Fetch(Fetch {
                    seq,
                    pos,
                    durable: pos,
                    hw,
                    heartbeat_seq: seq,
                    respond_now,
                    corrupt: corrupted,
                    config_version: 0,
                }),
            );
        });
        assert_eq!(self.exchange(3 - leader), usize::from(GROUPS) / 2);
    }
}

/// Each node leads half of the 64 slot groups and sends ten heartbeats per second. There is no other traffic.
#[test]
fn idle_link_uses_little_bandwidth() {
    let mut pair = NodePair::new();
    let run_second = |pair: &mut NodePair, s: u64| {
        (0..10).for_each(|tick| (1..3).for_each(|n| pair.exchange_heartbeats(n, s * 10 + tick + 1)))
    };
    (0..100).for_each(|s| run_second(&mut pair, s));
    (pair.bytes, pair.frames) = (0, 0);
    let ((), AllocStats { allocations, bytes, .. }) =
        count_allocs(|| (100..200).for_each(|s| run_second(&mut pair, s)));
    let per_frame = allocations as f64 / pair.frames as f64;
    println!(
        "idle link: {} B/s, {} frames/s, {per_frame:.3} allocations ({} B) per frame",
        pair.bytes / 100,
        pair.frames / 100,
        bytes / pair.frames as u64
    );
    // Each of the ten ticks per second has four frames: both nodes send one frame of heartbeats and one of fetches.
    assert_eq!(pair.frames, 100 * 40);
    assert!(pair.bytes / 100 < 3_000, "idle link uses {} B/s in both directions combined", pair.bytes / 100);
    // Frames are split off shared 8 KiB buffers, so most frames need no allocation.
    assert!(per_frame < 0.03, "{per_frame} allocations per frame");
}

/// Transferring 64 entries of 300 bytes needs only a few allocations: for the frame and for the `Vec`s that hold the
/// entries. The receiving node does not copy the entry bodies.
#[test]
fn received_entries_are_not_copied() {
    let mut pair = NodePair::new();
    let body = Bytes::from(vec![0x5A; 300]);
    let entry = |index| LogItem::Entry(Entry { index, epoch: Epoch(12), body: Body::Data(body.clone()) });
    let items: Vec<LogItem> = (1..65).map(entry).collect();
    let prev = Position { epoch: Epoch(12), index: 0 };
    let mut cost = AllocStats::default();
    for _ in 0..20 {
        let items =
            Message::Items { prev, items: items.clone(), hw: 0, distributed: 0, leader_last_index: 64, fetch_seq: 1 };
        pair.send(1, 3, items);
        cost = count_allocs(|| assert_eq!(pair.exchange(1), 1)).1;
        // The frames from node 2 acknowledge the received bytes, so node 1 does not run out of flow control credit.
        pair.exchange_heartbeats(2, 1);
    }
    println!("64 entries of 300 bytes: {} allocations, {} bytes in total", cost.allocations, cost.bytes);
    assert!(cost.allocations <= 14, "{cost:?}");
    assert!(cost.bytes < 64 * 300 * 2 + 30_000, "{cost:?}");
}
