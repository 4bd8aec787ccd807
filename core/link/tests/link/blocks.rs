//! Tests of blocks and their acknowledgments (cluster-and-raft 4.20, L1 to L4). Node A leads all channels.

use super::pair::{A, B, CLUSTER, Pair, envelope, frames, process, replica};
use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::Index;
use std::collections::BTreeMap;
use wukong_api::ids::{ChannelKey, Epoch, Incarnation, NodeId, Position, ShardId, ShardMap, SlotId};
use wukong_api::raft::message::{Body, Entry, Envelope, Fetch, Item as LogItem, Message};
use wukong_api::raft::steady::{Ack, Append, Header};
use wukong_api::time::Instant;
use wukong_link::limits::LINK_DATA_WINDOW;
use wukong_link::{FrameError, Group, Item, Links};
use wukong_proto::peer::{ItemKind, decode_frame, encode_frame, frame_shard};

const EPOCH: Epoch = Epoch(3);

fn channel_item(from: NodeId, channel: u64, message: Message) -> Item {
    let channel = ChannelKey { id: format!("c{channel}").into(), kind: 2 };
    Item::Group { group: Group::Channel { channel, generation: 5 }, envelope: envelope(from, message) }
}

/// Returns an append of one entry. At every third index, an epoch marker precedes the entry.
fn sized_append(channel: u64, index: u64, bytes: usize) -> Item {
    let (hw, mut prev) = (index - 1, Position { epoch: EPOCH, index: index - 1 });
    let mut items = vec![LogItem::Entry(Entry { index, epoch: EPOCH, body: Body::Data(vec![7; bytes].into()) })];
    if index.is_multiple_of(3) {
        prev.epoch = Epoch(1);
        items.insert(0, LogItem::EpochMarker { epoch: EPOCH, at: hw });
    }
    let message = Message::Items { prev, items, hw, distributed: hw / 2, leader_last_index: index, fetch_seq: index };
    channel_item(A, channel, message)
}

fn append(channel: u64, index: u64) -> Item {
    sized_append(channel, index, channel as usize)
}

/// Returns the fetch that reports `append(channel, index)` as durable.
fn ack(channel: u64, index: u64) -> Item {
    let pos = Position { epoch: EPOCH, index };
    let fetch = Fetch { seq: index + 1, pos, durable: pos, hw: index - 1, config_version: 1, ..Fetch::default() };
    channel_item(B, channel, Message::Fetch(fetch))
}

/// The number of fields that `vary` can change.
const FIELDS: usize = 13;

/// Changes one field of a fetch, or none if `field` is at least `FIELDS`.
fn vary(mut item: Item, field: usize) -> Item {
    let Item::Group { group: Group::Channel { channel, generation }, envelope } = &mut item else { unreachable!() };
    let Envelope { epoch, message: Message::Fetch(fetch), .. } = envelope else { unreachable!() };
    match field {
        // The write is in flight or has failed.
        0 => fetch.durable.index -= 1,
        // The log was truncated.
        1 => (fetch.pos.index, fetch.durable.index) = (0, 0),
        2 => fetch.durable.epoch.0 -= 1,
        3 => fetch.hw += 1,
        4 => fetch.seq = 0,
        5 => fetch.config_version += 1,
        6 => fetch.corrupt = true,
        7 => fetch.respond_now = true,
        8 => fetch.heartbeat_seq = 1,
        9 => epoch.0 += 1,
        10 => *generation += 1,
        11 => channel.kind += 1,
        12 => channel.id = "other".into(),
        _ => {}
    }
    item
}

/// Returns a pair in which B has received the first entry of `channels` channels.
fn replicated(channels: u64) -> Pair {
    let (mut pair, appends) = (Pair::new(), Vec::from_iter((0..channels).map(|channel| append(channel, 1))));
    pair.send(appends.clone());
    assert_eq!(pair.exchange().1, appends);
    pair
}

#[track_caller]
fn assert_acks_arrive(pair: &mut Pair, acks: impl IntoIterator<Item = Item>) {
    let acks = Vec::from_iter(acks);
    acks.iter().for_each(|item| pair.b.send(A, SlotId(0), item.clone()));
    assert_eq!(pair.exchange().0, acks);
}

#[test]
fn appends_of_one_turn_need_one_block_and_one_run() {
    let mut pair = replicated(100);
    assert_acks_arrive(&mut pair, (0..100).map(|channel| ack(channel, 1)));
    let (a, b) = (pair.a.counters(), pair.b.counters());
    assert_eq!((a.items_out, a.records_out, b.items_out, b.records_acked), (1, 100, 1, 100));
    assert!(b.bytes_out < 100, "the acknowledgment has {} bytes", b.bytes_out);
}

/// Returns the steady forms of `append(1, 1)` and `ack(1, 1)`.
fn steady_forms() -> [Item; 2] {
    let header = |from| Header {
        from: replica(from),
        to: replica(peer_of(from)),
        from_incarnation: Incarnation(1),
        epoch: EPOCH,
    };
    let (channel, batch) = (ChannelKey { id: "c1".into(), kind: 2 }, vec![Bytes::from_static(&[7])].into());
    let append = Append { header: header(A), prev: 0, batch, hw: 0, distributed: 0, fetch_seq: 1 };
    let ack = Ack { header: header(B), index: 1, hw: 0, seq: 2, config_version: 1 };
    [Item::Append { channel: channel.clone(), generation: 5, append }, Item::Ack { channel, generation: 5, ack }]
}

#[test]
fn both_forms_arrive_in_steady_form() {
    for [append, ack] in [steady_forms(), [append(1, 1), ack(1, 1)]] {
        let (mut pair, mut items) = (Pair::new(), Vec::new());
        pair.send([append]);
        let frame = pair.frames_of_a().remove(0).1;
        pair.b.receive(A, Incarnation(1), &frame, &mut items).unwrap();
        pair.b.send(A, SlotId(0), ack);
        let frame = pair.frames_of_b().remove(0).1;
        pair.a.receive(B, Incarnation(1), &frame, &mut items).unwrap();
        assert_eq!(items, steady_forms());
    }
}

#[test]
fn steady_append_suppresses_resend_and_steady_ack_needs_no_record() {
    let (mut pair, [steady_append, steady_ack]) = (Pair::new(), steady_forms());
    pair.send([steady_append, append(1, 1)]);
    pair.b.send(A, SlotId(0), steady_ack);
    assert_eq!(pair.exchange(), (vec![ack(1, 1)], vec![append(1, 1)]));
}

#[test]
fn fetch_that_differs_from_its_record_arrives_unchanged() {
    for field in 0..FIELDS {
        assert_acks_arrive(&mut replicated(3), [ack(0, 1), vary(ack(1, 1), field), ack(2, 1)]);
    }
}

#[test]
fn every_order_of_fetches_arrives_unchanged() {
    for order in 0..4_u64.pow(4) {
        assert_acks_arrive(&mut replicated(4), (0..4).map(|i| ack(order / 4_u64.pow(i) % 4, 1)));
    }
}

#[test]
fn run_of_earlier_session_is_ignored() {
    let mut pair = replicated(1);
    pair.a.on_link_up(process(B, 1, 1));
    pair.send([append(1, 1)]);
    pair.frames_of_a();
    pair.b.send(A, SlotId(0), ack(0, 1));
    assert_eq!(pair.exchange().0, []);
}

#[test]
fn record_of_earlier_session_is_not_acknowledged_by_number() {
    let mut pair = replicated(1);
    pair.a.on_link_up(process(B, 1, 1));
    pair.send([append(1, 1)]);
    pair.exchange();
    assert_acks_arrive(&mut pair, [ack(0, 1), ack(1, 1)]);
}

#[test]
fn run_for_other_record_is_rejected() {
    for first in [1, 2] {
        let mut pair = replicated(2);
        pair.b.send(A, SlotId(0), ack(0, 1));
        let mut frame = decode_frame(&pair.frames_of_b()[0].1).unwrap();
        let Some(ItemKind::Acks(runs)) = &mut frame.items[0].kind else { panic!("expected an acknowledgment") };
        let mut forged = runs.to_vec();
        forged[0] = first;
        *runs = forged.into();
        let mut items = Vec::new();
        assert_eq!(pair.a.receive(B, Incarnation(1), &encode_frame(&frame), &mut items), Err(FrameError::Malformed));
        assert_eq!(items, []);
    }
}

#[test]
fn blocks_respect_credit() {
    let (mut pair, appends) = (Pair::new(), Vec::from_iter((0..12).map(|channel| sized_append(channel, 1, 1 << 20))));
    pair.send(appends.clone());
    let sent = Vec::from_iter((0..4).flat_map(|_| pair.frames_of_a()));
    assert!(sent.iter().map(|(_, frame)| frame.len()).sum::<usize>() <= LINK_DATA_WINDOW);
    let mut arrived = Vec::from_iter(sent.iter().flat_map(|(_, frame)| pair.deliver_to_b(frame)));
    arrived.extend(pair.exchange().1);
    assert!(arrived == appends, "the appends must arrive unchanged");
}

#[test]
fn corrupt_block_does_not_panic() {
    let mut pair = Pair::new();
    pair.send([append(1, 3), append(2, u64::MAX)]);
    let frame = pair.frames_of_a().remove(0).1;
    for (at, byte) in (0..frame.len()).flat_map(|at| [0, 1, 0x7F, 0xFF].map(|byte| (at, byte))) {
        let mut bytes = frame.to_vec();
        bytes[at] = byte;
        let _ = pair.b.clone().receive(A, Incarnation(1), &bytes.into(), &mut Vec::new());
    }
}

#[derive(Clone, Debug)]
enum Action {
    /// A appends to a channel.
    Append(u64),
    /// B reports the append that has this many newer ones, with a field changed by `vary`.
    Ack(usize, usize),
    Flush,
    /// The oldest frames arrive.
    Arrive(usize),
    /// A frame arrives early, and stays in flight.
    Duplicate(Index),
    Lose(Index),
    /// A shard reopens its end of the link.
    Reconnect(usize),
    Restart(NodeId),
}

fn action() -> impl Strategy<Value = Action> {
    prop_oneof![
        40 => (0..4_u64).prop_map(Action::Append),
        40 => (0..6_usize, 0..4 * FIELDS).prop_map(|(age, field)| Action::Ack(age, field)),
        30 => Just(Action::Flush),
        30 => (1..5_usize).prop_map(Action::Arrive),
        4 => any::<Index>().prop_map(Action::Duplicate),
        4 => any::<Index>().prop_map(Action::Lose),
        6 => (0..3_usize).prop_map(Action::Reconnect),
        1 => prop_oneof![Just(A), Just(B)].prop_map(Action::Restart),
    ]
}

/// The node and number of each shard. A node has as many shards as its ID says.
const SHARDS: [(NodeId, u8); 3] = [(A, 0), (B, 0), (B, 1)];

const fn peer_of(node: NodeId) -> NodeId {
    NodeId(3 - node.0)
}

#[derive(Default)]
struct World {
    window: usize,
    /// The links of each index of `SHARDS`.
    links: BTreeMap<usize, Links>,
    incarnations: BTreeMap<NodeId, u64>,
    /// The channel and index of each append.
    appends: Vec<(u64, u64)>,
    /// The frames, each with its sending shard and incarnation.
    in_flight: Vec<(usize, u64, Bytes)>,
    /// The items that may still arrive, by sending and receiving shard.
    expected: BTreeMap<(usize, usize), Vec<Item>>,
}

impl World {
    fn restart(&mut self, node: NodeId) {
        *self.incarnations.entry(node).or_default() += 1;
        for (i, (_, shard)) in SHARDS.into_iter().enumerate().filter(|(_, shard)| shard.0 == node) {
            let incarnation = Incarnation(self.incarnations[&node]);
            let links = Links::new(replica(node), incarnation, CLUSTER, ShardMap::modulo(node.0 as u8), ShardId(shard));
            self.links.insert(i, links.with_ack_window(self.window));
            self.reconnect(i);
        }
    }

    fn reconnect(&mut self, shard: usize) {
        let peer = peer_of(SHARDS[shard].0);
        let process = process(peer, self.incarnations.get(&peer).copied().unwrap_or(1), peer.0 as u8);
        self.links.get_mut(&shard).unwrap().on_link_up(process);
    }

    fn send(&mut self, node: NodeId, channel: u64, mut item: Item) {
        let Item::Group { envelope, .. } = &mut item else { unreachable!() };
        envelope.from_incarnation = Incarnation(self.incarnations[&node]);
        let follower = 1 + channel as usize % 2;
        let (from, to) = if node == A { (0, follower) } else { (follower, 0) };
        self.links.get_mut(&from).unwrap().send(peer_of(node), SlotId(channel as u16), item.clone());
        self.expected.entry((from, to)).or_default().push(item);
    }

    fn arrive(&mut self, (from, incarnation, frame): (usize, u64, Bytes)) {
        let to = if from == 0 { 1 + usize::from(frame_shard(&frame).unwrap()) } else { 0 };
        let mut items = Vec::new();
        self.links.get_mut(&to).unwrap().receive(SHARDS[from].0, Incarnation(incarnation), &frame, &mut items).unwrap();
        let expected = self.expected.entry((from, to)).or_default();
        for item in items.into_iter().map(Item::into_general) {
            let at = expected.iter().position(|sent| *sent == item);
            expected.drain(..=at.unwrap_or_else(|| panic!("not sent, duplicated or out of order: {item:?}")));
        }
    }

    fn run(&mut self, action: Action) {
        let in_flight = self.in_flight.len();
        match action {
            Action::Append(channel) => {
                let index = 1 + self.appends.iter().filter(|append| append.0 == channel).count() as u64;
                self.appends.push((channel, index));
                self.send(A, channel, append(channel, index));
            }
            Action::Ack(age, field) => {
                let Some(&(channel, index)) = self.appends.iter().nth_back(age) else { return };
                self.send(B, channel, vary(ack(channel, index), field));
            }
            Action::Flush => {
                for (&shard, links) in &mut self.links {
                    let incarnation = self.incarnations[&SHARDS[shard].0];
                    self.in_flight.extend(frames(links, Instant(0)).into_iter().map(|f| (shard, incarnation, f.1)));
                }
            }
            Action::Arrive(count) => {
                for _ in 0..count.min(in_flight) {
                    let frame = self.in_flight.remove(0);
                    self.arrive(frame);
                }
            }
            Action::Duplicate(_) | Action::Lose(_) if in_flight == 0 => {}
            Action::Duplicate(at) => self.arrive(self.in_flight[at.index(in_flight)].clone()),
            Action::Lose(at) => drop(self.in_flight.remove(at.index(in_flight))),
            Action::Reconnect(shard) => self.reconnect(shard),
            Action::Restart(node) => self.restart(node),
        }
    }
}

proptest! {
    #[test]
    fn faulty_link_delivers_subsequence_of_sent_messages(window in 1..8_usize, actions in vec(action(), 1..300)) {
        let mut world = World { window, ..World::default() };
        [A, B].into_iter().for_each(|node| world.restart(node));
        actions.into_iter().for_each(|action| world.run(action));
        // After the faults, the next append arrives and is acknowledged by its number.
        (0..3).for_each(|shard| world.reconnect(shard));
        let acked = world.links[&1].counters().records_acked;
        for action in [Action::Append(0), Action::Ack(0, FIELDS)] {
            [action, Action::Flush, Action::Arrive(usize::MAX)].into_iter().for_each(|action| world.run(action));
        }
        prop_assert_eq!(world.links[&1].counters().records_acked, acked + 1);
        prop_assert!(world.expected[&(0, 1)].is_empty() && world.expected[&(1, 0)].is_empty());
    }
}
