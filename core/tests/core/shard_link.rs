//! Tests shard links, which carry shard messages between the shards of two nodes (cluster-and-raft 4.21). The messages
//! arrive exactly once and in order, or the link fails. A link encodes the messages in *batches* and splits a large
//! batch into several frames.

use crate::support::{Disk, Node, SECOND, START_WALL_MS};
use bytes::Bytes;
use std::sync::Arc;
use std::time::Duration;
use wukong_core::ids::{
    ChannelKey, ConnId, ConnRef, Epoch, Incarnation, LinkClass, NodeId, PeerProcess, ShardAddr, ShardId, SlotId,
    StoreId,
};
use wukong_core::link::limits::{
    SHARD_LINK_ACK_DELAY, SHARD_LINK_QUEUE_MAX, SHARD_LINK_STALL_TIMEOUT, SHARD_LINK_WINDOW, SHARD_LINK_WORK_BYTES,
};
use wukong_core::link::shard_msg::{Batch, Clocks, ShardLinkFault, ShardLinks, decode};
use wukong_core::link::{Output, WIRE_VERSION};
use wukong_core::raft::config::Replica;
use wukong_core::router_limits::SHARD_LINK_CREDIT_DELAY;
use wukong_core::shard_msg::{
    Delivery, LeaderResponse, Notification, ReadResponse, Reader, RequestId, ShardMsg, ShardResponse, Work, WorkClass,
};
use wukong_core::store::Record;
use wukong_core::store::topology::Topology;
use wukong_core::time::Instant;
use wukong_core::{Input, ShardConfig, limits};

const MIB: usize = 1 << 20;
const CONN: ConnRef = ConnRef { shard: addr(2), id: ConnId(5) };

const fn addr(node: u16) -> ShardAddr {
    ShardAddr::new(NodeId(node), Incarnation(1), ShardId(0))
}

fn peer_process(node: u16, link: u64) -> PeerProcess {
    PeerProcess {
        node: NodeId(node),
        store: StoreId(node.into()),
        incarnation: Incarnation(1),
        shards: 1,
        shard_period: 0,
        wire_version: WIRE_VERSION,
        link,
    }
}

/// Returns a small shard message that differs for each `count`. The message type is irrelevant.
fn numbered_msg(count: u32) -> ShardMsg {
    ShardMsg::Credit { class: WorkClass::Push, count }
}

fn delivery_of_size(bytes: usize) -> Arc<Delivery> {
    let record = Record { payload: b"0123456".repeat(bytes / 7).into(), ..Record::default() };
    Arc::new(Delivery::message(ChannelKey::default(), record, None))
}

fn deliver_msg(delivery: &Arc<Delivery>) -> ShardMsg {
    ShardMsg::Work(Work::Deliver { conn: CONN, delivery: delivery.clone(), slot: SlotId(0), epoch: Epoch(1) })
}

fn msgs_equal(a: &[ShardMsg], b: &[ShardMsg]) -> bool {
    let bytes = |msg: &ShardMsg| Batch::from_msg(msg.clone()).into_bytes();
    a.iter().map(bytes).eq(b.iter().map(bytes))
}

/// One end of a shard link, with its own clock.
struct Endpoint {
    links: ShardLinks,
    remote_node: u16,
    now: Instant,
}

impl Endpoint {
    /// Returns the linked endpoints of nodes 1 and 2.
    fn pair() -> [Self; 2] {
        [(1, 2), (2, 1)].map(|(local_node, remote_node)| {
            let mut links = ShardLinks::new(addr(local_node), 1, limits::SHARD_LINK_FRAGMENT_BYTES);
            links.on_link_up(peer_process(remote_node, 1));
            Self { links, remote_node, now: Instant(u64::from(local_node) * 100 * SECOND) }
        })
    }

    /// Queues `msgs` for the other endpoint and returns the frames that are ready to be sent.
    fn send(&mut self, msgs: &[ShardMsg]) -> Vec<Bytes> {
        msgs.iter().for_each(|msg| self.links.send(addr(self.remote_node), msg.clone()));
        self.advance(Duration::ZERO)
    }

    /// Advances this endpoint's clock and returns the frames that are ready to be sent.
    fn advance(&mut self, duration: Duration) -> Vec<Bytes> {
        let mut out = Vec::new();
        self.now = self.now + duration;
        self.links.flush(self.now, &mut out);
        out.into_iter().filter_map(|o| if let Output::Frame { frame, .. } = o { Some(frame) } else { None }).collect()
    }

    fn receive(&mut self, frames: &[Bytes]) -> Vec<ShardMsg> {
        let batches = frames.iter().filter_map(|frame| self.links.receive(self.now, NodeId(self.remote_node), frame));
        batches.flat_map(|arrived| decode(&arrived.batch, arrived.clocks).expect("the batch must decode")).collect()
    }

    fn take_fault(&mut self) -> Option<ShardLinkFault> {
        self.links.take_failed().map(|(_, fault)| fault)
    }
}

#[test]
fn instant_is_transferred_as_remaining_time() {
    let [mut a, mut b] = Endpoint::pair();
    let offset = Duration::from_secs(3);
    let throttle_msgs = |now| {
        [now + offset, now - offset, Instant::NEVER]
            .map(|deadline| ShardMsg::Notification(Notification::Throttle { conn: CONN, until: deadline }))
    };
    assert!(msgs_equal(&b.receive(&a.send(&throttle_msgs(a.now))), &throttle_msgs(b.now)));
}

#[test]
fn shared_deliveries_are_encoded_once_per_batch() {
    let [mut a, mut b] = Endpoint::pair();
    let deliveries = [delivery_of_size(10_000), delivery_of_size(20_000)];
    let msgs: Vec<ShardMsg> = deliveries.iter().cycle().take(100).map(deliver_msg).collect();
    let frames = a.send(&msgs);
    assert!(frames.len() == 1 && frames[0].len() < 35_000);
    assert!(msgs_equal(&b.receive(&frames), &msgs));
}

#[test]
fn large_batch_is_fragmented_within_window_and_keeps_order() {
    let [mut a, mut b] = Endpoint::pair();
    let msgs = [numbered_msg(1), deliver_msg(&delivery_of_size(SHARD_LINK_WORK_BYTES + MIB)), numbered_msg(2)];
    let (mut frames, mut received) = (a.send(&msgs), Vec::new());
    assert!(a.links.is_work_credit_exhausted(addr(2), WorkClass::Deliver));
    while !frames.is_empty() {
        assert!(frames.iter().all(|frame| frame.len() < MIB + 100));
        assert!(frames.iter().map(Bytes::len).sum::<usize>() <= SHARD_LINK_WINDOW);
        received.extend(b.receive(&frames));
        a.receive(&b.send(&[]));
        frames = a.send(&[]);
    }
    assert!(msgs_equal(&received, &msgs) && !a.links.is_work_credit_exhausted(addr(2), WorkClass::Deliver));
    assert_eq!(a.links.buffered_bytes() + b.links.buffered_bytes(), 0);
}

fn read_response(bytes: usize) -> ShardMsg {
    let records = vec![Record { payload: vec![7; bytes].into(), ..Record::default() }];
    let response = Box::new(ReadResponse { records, ..ReadResponse::empty(Ok(())) });
    let result = Ok(ShardResponse::Read { reader: Reader::Call { call: 1, part: 0 }, response });
    ShardMsg::LeaderResponse(Box::new(LeaderResponse { id: RequestId { number: 1, attempt: 1 }, result }))
}

/// Regression test: acks and small responses waited behind a page of history, and a slow link counted as stalled.
#[test]
fn large_response_neither_delays_other_msgs_nor_stalls_link() {
    let [mut a, mut b] = Endpoint::pair();
    let (large, small) = ([read_response(15 * MIB)], [numbered_msg(1), read_response(1_000), numbered_msg(2)]);
    let mut slow_frames = a.send(&large);
    assert!(slow_frames.iter().all(|frame| frame[1] == LinkClass::LargeResponse as u8));
    assert!(msgs_equal(&b.receive(&a.send(&small)), &small));
    a.receive(&b.advance(SHARD_LINK_ACK_DELAY));
    let mut received = Vec::new();
    while !slow_frames.is_empty() {
        assert!(a.advance(SHARD_LINK_STALL_TIMEOUT).is_empty());
        received.extend(b.receive(&slow_frames));
        a.receive(&b.advance(SHARD_LINK_ACK_DELAY));
        slow_frames = a.send(&[]);
    }
    assert!(msgs_equal(&received, &large) && a.take_fault().is_none());
}

#[test]
fn missing_or_duplicate_frame_fails_link() {
    for order in [[0, 2, 1], [0, 0, 1]] {
        let [mut a, mut b] = Endpoint::pair();
        let frames = [0, 1, 2].map(|n| a.send(&[numbered_msg(n)]).remove(0));
        assert!(msgs_equal(&b.receive(&order.map(|n| frames[n].clone())), &[numbered_msg(0)]));
        assert_eq!(b.take_fault(), Some(ShardLinkFault::Gap));
    }
}

#[test]
fn msgs_for_old_link_or_old_incarnation_are_dropped() {
    let [mut a, mut b] = Endpoint::pair();
    b.links.on_link_up(peer_process(1, 2));
    assert!(b.receive(&a.send(&[numbered_msg(1)])).is_empty(), "a frame for the old link must be dropped");
    a.links.send(addr(2), numbered_msg(2));
    a.links.on_link_up(peer_process(2, 2));
    assert!(msgs_equal(&b.receive(&a.send(&[numbered_msg(3)])), &[numbered_msg(3)]));
    a.links.on_link_up(PeerProcess { incarnation: Incarnation(2), ..peer_process(2, 3) });
    assert!(a.send(&[numbered_msg(4)]).is_empty());
}

#[test]
fn stalled_link_fails_and_idle_link_does_not() {
    let [mut a, mut b] = Endpoint::pair();
    b.receive(&a.send(&[numbered_msg(1)]));
    assert!(b.send(&[]).is_empty(), "the ack must be delayed so that it can be sent together with other data");
    a.receive(&b.advance(SHARD_LINK_ACK_DELAY));
    assert_eq!((a.links.deadline(), b.links.deadline()), (Instant::NEVER, Instant::NEVER));
    for fault in [None, Some(ShardLinkFault::Stall)] {
        a.send(&[numbered_msg(2)]);
        a.receive(&b.send(&[numbered_msg(3)]));
        a.advance(SHARD_LINK_STALL_TIMEOUT / 2);
        assert_eq!(a.take_fault(), fault, "a message in the opposite direction must not count as an ack");
    }
}

#[test]
fn queue_overflow_fails_link() {
    let [mut a, _] = Endpoint::pair();
    let msg = deliver_msg(&delivery_of_size(8 * MIB + 7));
    assert!(a.send(&vec![msg; SHARD_LINK_QUEUE_MAX / (8 * MIB)]).is_empty());
    assert_eq!((a.take_fault(), a.links.buffered_bytes()), (Some(ShardLinkFault::Overflow), 0));
}

#[test]
fn decoding_corrupt_batch_never_panics() {
    let msg = deliver_msg(&delivery_of_size(14));
    let mut batch = Batch::from_msg(msg.clone());
    let first_len = batch.bytes().len();
    batch.put(msg);
    let encoded = batch.into_bytes();
    assert!(
        decode(&encoded[first_len..], Clocks::default()).is_err(),
        "a reference to a missing delivery must be rejected"
    );
    for offset in 0..encoded.len() {
        assert_eq!(decode(&encoded[..offset], Clocks::default()).is_ok(), offset == 0 || offset == first_len);
        for byte in 0..=u8::MAX {
            let _ = decode(&[&encoded[..offset], &[byte], &encoded[offset + 1..]].concat(), Clocks::default());
        }
    }
}

/// Returns node 2, which runs a real shard, and the endpoint of node 1, which the test controls.
fn node_with_fake_peer() -> (Node, Endpoint) {
    let members = [1, 2, 3].map(|n: u16| (Replica { node: NodeId(n), store: StoreId(n.into()) }, format!("n{n}")));
    let topology = Some(Topology::bootstrap(&members, 1, 3));
    let config = ShardConfig { node: NodeId(2), slots: 1, topology, ..crate::support::config(1) };
    let mut node = Node::unstarted(Disk::default(), 1, config, START_WALL_MS);
    node.store = StoreId(2);
    node.boot_all();
    node.link_fake_peer(peer_process(1, 1));
    let [a, _] = Endpoint::pair();
    (node, a)
}

/// Sends `work_count` `ShardMsg::Work` messages from `a` to the shard of `node`, and advances the node's clock by
/// `duration`. Each message consumes one flow control credit. Returns the number of credits in each `Credit` message
/// that the shard sent back.
fn returned_credit(node: &mut Node, a: &mut Endpoint, work_count: usize, duration: Duration) -> Vec<usize> {
    for frame in a.send(&vec![deliver_msg(&delivery_of_size(7)); work_count]) {
        node.feed_and_run(0, Input::PeerFrame { node: NodeId(1), incarnation: Incarnation(1), frame });
    }
    node.advance(duration.as_nanos() as u64);
    let frames: Vec<Bytes> =
        node.peer_frames.drain(..).map(|(_, f)| f).filter(|f| f[1] == LinkClass::ShardMsg as u8).collect();
    let count = |msg| if let ShardMsg::Credit { count, .. } = msg { Some(count as usize) } else { None };
    a.receive(&frames).into_iter().filter_map(count).collect()
}

#[test]
fn credit_is_returned_in_batches_and_reset_with_link() {
    let (mut node, mut a) = node_with_fake_peer();
    for _ in 0..10 {
        assert!(returned_credit(&mut node, &mut a, 1, Duration::ZERO).is_empty());
    }
    assert_eq!(returned_credit(&mut node, &mut a, 0, SHARD_LINK_CREDIT_DELAY), [10]);
    let many = limits::SHARD_MSG_CREDIT / 4;
    assert_eq!(returned_credit(&mut node, &mut a, many, Duration::ZERO), [many]);

    assert!(returned_credit(&mut node, &mut a, 5, Duration::ZERO).is_empty());
    node.link_fake_peer(peer_process(1, 2));
    a.links.on_link_up(peer_process(2, 2));
    assert_eq!(returned_credit(&mut node, &mut a, 1, SHARD_LINK_CREDIT_DELAY), [1]);
}

#[test]
fn shard_resets_link_when_acks_are_missing() {
    let (mut node, _) = node_with_fake_peer();
    node.advance(2 * SECOND);
    assert!(node.link_resets.is_empty());
    node.advance(SECOND);
    assert_eq!(node.link_resets, [NodeId(1)]);
}

/// One chat message involves four shards: shard 0 has the sender's connection, shard 1 is the authority of the sender
/// and of the channel, shard 2 is the recipient's authority, and shard 3 has the recipient's connection. An *authority*
/// is the shard that is responsible for a user or a channel.
#[test]
fn message_across_four_shards_needs_few_shard_msgs() {
    let mut n = Node::new(crate::support::config(4));
    let alice = n.uid_on_shard(1, "alice");
    let mut names = (0..).map(|i| n.uid_on_shard(2, &format!("bob{i}-")));
    let bob = names.find(|bob| n.shard_for_key(&wukong_core::ids::channel::compose(&alice, bob)) == 1).unwrap();
    n.log_in(0, 1, &alice);
    n.log_in(3, 2, &bob);
    let msg_count =
        |n: &Node| n.shards.iter().flatten().map(|s| s.view().counters().router.shard_msgs_out).sum::<u64>();
    n.send(1, &bob, "first", "opens the channel");
    let before = msg_count(&n);
    (0..100).for_each(|i| n.send(1, &bob, &format!("m{i}"), "text"));
    assert_eq!((n.take_acks(1).len(), n.take_recvs(2).len()), (101, 101));
    let per_message = (msg_count(&n) - before) as f64 / 100.0;
    assert!(per_message <= 9.0, "{per_message} shard messages per chat message, including credit");
}
