//! Tests Raft links under frame loss, duplication, reordering, reconnects and restarts. Every received item (Raft
//! message) must have been sent, and the items of each Raft group must stay in order.
//!
//! In these tests, each Raft group is a *slot*. Node A leads all slots and sends heartbeats. Node B follows and sends
//! *fetches* (requests for log entries).
//!
//! A link compresses heartbeats and fetches, and calls each of them a *row*. The sender *offers* (sends in full) a list
//! of rows once, and later refers to that list by its *digest* (a hash). See `core/link/src/pack.rs`.

use super::pair::{A, B, CLUSTER, frames, process, replica};
use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;
use std::collections::BTreeMap;
use wukong_api::ids::{Epoch, Incarnation, NodeId, Position, ShardId, ShardMap, SlotId};
use wukong_api::raft::message::{Envelope, Fetch, Message};
use wukong_api::time::Instant;
use wukong_link::{Group, Item, Links, Output};

const SLOTS: u16 = 12;

#[derive(Clone, Debug)]
enum Action {
    /// A node sends a heartbeat (node A) or a fetch (node B) for some slots, and then flushes its link.
    Send {
        from: NodeId,
        /// A bitmap of the slots for which the node sends a heartbeat or fetch.
        slots: u16,
        /// A bitmap of the slots whose high watermark also advances.
        changed: u16,
        /// A slot that also sends a `ReadReq`, which cannot be compressed as a row.
        busy: Option<u16>,
    },
    /// The oldest frame arrives.
    Arrive,
    /// A random frame arrives, possibly before older frames.
    Reorder(prop::sample::Index),
    /// A random frame arrives and stays in flight, so that it arrives again.
    Duplicate(prop::sample::Index),
    Lose(prop::sample::Index),
    /// A node reopens its link. The other node may not notice.
    Reconnect(NodeId),
    Restart(NodeId),
}

fn node() -> impl Strategy<Value = NodeId> {
    prop_oneof![Just(A), Just(B)]
}

fn actions() -> impl Strategy<Value = Vec<Action>> {
    let all = (1 << SLOTS) - 1;
    let slots = prop_oneof![4 => Just(all), 1 => 0..=all];
    let changed = prop_oneof![4 => Just(0), 1 => 0..=all];
    let busy = prop_oneof![4 => Just(None), 1 => (0..SLOTS).prop_map(Some)];
    let send = (node(), slots, changed, busy);
    let at = any::<prop::sample::Index>;
    let action = prop_oneof![
        40 => send.prop_map(|(from, slots, changed, busy)| Action::Send { from, slots, changed, busy }),
        40 => Just(Action::Arrive),
        3 => at().prop_map(Action::Reorder),
        2 => at().prop_map(Action::Duplicate),
        3 => at().prop_map(Action::Lose),
        1 => node().prop_map(Action::Reconnect),
        1 => node().prop_map(Action::Restart),
    ];
    vec(action, 1..300)
}

struct Node {
    links: Links,
    incarnation: u64,
    /// For each slot, the sequence counter and the high watermark in its last heartbeat (node A) or fetch (node B).
    rows: [(u64, u64); SLOTS as usize],
    /// The context number of the last `ReadReq`, which makes each request unique.
    ctx: u64,
}

struct InFlightFrame {
    from: NodeId,
    incarnation: u64,
    frame: Bytes,
}

/// For each sending node and slot: all items that were sent, and the index in that list after the last item that was
/// received.
type SentItems = BTreeMap<(NodeId, u16), (Vec<Item>, usize)>;

struct World {
    nodes: [Node; 2],
    in_flight: Vec<InFlightFrame>,
    sent: SentItems,
    received: usize,
}

const fn other(node: NodeId) -> NodeId {
    NodeId(3 - node.0)
}

impl Node {
    fn new(node: NodeId, incarnation: u64) -> Self {
        let links = Links::new(replica(node), Incarnation(incarnation), CLUSTER, ShardMap::modulo(1), ShardId(0));
        Self { links, incarnation, rows: [(0, 0); SLOTS as usize], ctx: 0 }
    }
}

impl World {
    fn new() -> Self {
        let mut world = Self {
            nodes: [Node::new(A, 1), Node::new(B, 1)],
            in_flight: Vec::new(),
            sent: SentItems::new(),
            received: 0,
        };
        world.open_link(A);
        world.open_link(B);
        world
    }

    fn node(&mut self, node: NodeId) -> &mut Node {
        &mut self.nodes[usize::from(node.0) - 1]
    }

    /// Opens or reopens the link at `node`'s end only.
    fn open_link(&mut self, node: NodeId) {
        let peer = process(other(node), self.node(other(node)).incarnation, 1);
        self.node(node).links.on_link_up(peer);
    }

    fn send(&mut self, from: NodeId, slot: u16, message: Message) {
        let node = self.node(from);
        let envelope = Envelope {
            from: replica(from),
            to: replica(other(from)),
            from_incarnation: Incarnation(node.incarnation),
            epoch: Epoch(2),
            message,
        };
        let item = Item::Group { group: Group::Slot(SlotId(slot)), envelope };
        node.links.send(other(from), SlotId(slot), item.clone());
        self.sent.entry((from, slot)).or_default().0.push(item);
    }

    fn send_round(&mut self, from: NodeId, slots: u16, changed: u16, busy: Option<u16>) {
        for slot in (0..SLOTS).filter(|s| slots & (1 << s) != 0) {
            let (seq, hw) = &mut self.node(from).rows[usize::from(slot)];
            *seq += 1;
            *hw += u64::from(changed >> slot & 1);
            let (seq, hw) = (*seq, *hw);
            let pos = Position { epoch: Epoch(2), index: hw };
            let message = if from == A {
                Message::Heartbeat { seq, hw }
            } else {
                Message::Fetch(Fetch {
                    seq,
                    pos,
                    durable: pos,
                    hw,
                    heartbeat_seq: seq,
                    respond_now: false,
                    corrupt: false,
                    config_version: 0,
                })
            };
            self.send(from, slot, message);
            if busy == Some(slot) {
                self.node(from).ctx += 1;
                let ctx = self.node(from).ctx;
                self.send(from, slot, Message::ReadReq { ctx });
            }
        }
        self.flush(from);
    }

    fn flush(&mut self, from: NodeId) {
        let node = self.node(from);
        let incarnation = node.incarnation;
        let mut out = Vec::new();
        node.links.flush(Instant(0), &mut out);
        for output in out {
            let Output::Frame { frame, .. } = output else { panic!("unexpected link reset: {output:?}") };
            self.in_flight.push(InFlightFrame { from, incarnation, frame });
        }
    }

    fn arrive(&mut self, from: NodeId, incarnation: u64, frame: &Bytes) {
        let to = other(from);
        let mut items = Vec::new();
        self.node(to)
            .links
            .receive(from, Incarnation(incarnation), frame, &mut items)
            .expect("a generated frame should decode");
        self.received += items.len();
        for item in items {
            let Item::Group { group: Group::Slot(slot), .. } = &item else {
                panic!("received an item that was never sent: {item:?}")
            };
            let (sent, received) = self.sent.get_mut(&(from, slot.0)).expect("a received slot should have sent items");
            let at = sent[*received..].iter().position(|s| *s == item);
            *received += 1 + at.unwrap_or_else(|| panic!("item was not sent or arrived out of order: {item:?}"));
        }
        self.flush(to);
    }

    fn take(&mut self, at: &prop::sample::Index) -> Option<InFlightFrame> {
        (!self.in_flight.is_empty()).then(|| self.in_flight.remove(at.index(self.in_flight.len())))
    }

    fn run(&mut self, action: &Action) {
        match action {
            Action::Send { from, slots, changed, busy } => self.send_round(*from, *slots, *changed, *busy),
            Action::Arrive => {
                if !self.in_flight.is_empty() {
                    let flight = self.in_flight.remove(0);
                    self.arrive(flight.from, flight.incarnation, &flight.frame);
                }
            }
            Action::Reorder(at) => {
                if let Some(flight) = self.take(at) {
                    self.arrive(flight.from, flight.incarnation, &flight.frame);
                }
            }
            Action::Duplicate(at) => {
                if let Some(flight) = self.take(at) {
                    self.arrive(flight.from, flight.incarnation, &flight.frame);
                    self.in_flight.push(flight);
                }
            }
            Action::Lose(at) => drop(self.take(at)),
            Action::Reconnect(node) => self.open_link(*node),
            Action::Restart(node) => {
                let incarnation = self.node(*node).incarnation + 1;
                *self.node(*node) = Node::new(*node, incarnation);
                self.open_link(*node);
            }
        }
    }

    fn deliver_all(&mut self) {
        while !self.in_flight.is_empty() {
            self.run(&Action::Arrive);
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, ..ProptestConfig::default() })]

    #[test]
    fn received_items_were_sent_and_keep_order(actions in actions()) {
        let mut world = World::new();
        actions.iter().for_each(|action| world.run(action));
        // Reopen the link at both ends. Each node then sends its rows in full at first, and later sends only their
        // digest. All rows must arrive, and each node must recognize a digest in at least three of the five rounds.
        world.deliver_all();
        world.open_link(A);
        world.open_link(B);
        let hits = |w: &World| w.nodes.each_ref().map(|n| n.links.counters().digests_hit);
        let (received, before) = (world.received, hits(&world));
        for _ in 0..5 {
            world.send_round(A, (1 << SLOTS) - 1, 0, None);
            world.send_round(B, (1 << SLOTS) - 1, 0, None);
            world.deliver_all();
        }
        prop_assert_eq!(world.received - received, 5 * 2 * usize::from(SLOTS));
        let after = hits(&world);
        prop_assert!(after[0] >= before[0] + 3 && after[1] >= before[1] + 3, "{before:?} {after:?}");
    }
}

/// Without faults, no item is lost and each node offers its row list only once.
#[test]
fn fault_free_link_offers_list_once() {
    let mut world = World::new();
    for _ in 0..50 {
        world.send_round(A, (1 << SLOTS) - 1, 0, None);
        world.deliver_all();
        world.send_round(B, (1 << SLOTS) - 1, 0, None);
        world.deliver_all();
    }
    assert_eq!(world.received, 100 * usize::from(SLOTS));
    for node in &mut world.nodes {
        assert!(frames(&mut node.links, Instant(0)).is_empty());
        assert_eq!((node.links.counters().lists_offered, node.links.counters().digests_missed), (1, 0));
    }
}
