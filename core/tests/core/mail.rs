//! Mail between nodes (cluster-and-raft 4.21): it arrives once and in order, or the link ends.

use crate::support::{Disk, Node, SECOND, WALL};
use bytes::Bytes;
use std::sync::Arc;
use std::time::Duration;
use wukong_core::ids::{
    ChannelKey, ConnId, ConnRef, Epoch, Incarnation, LinkClass, NodeId, PeerProcess, ShardAddr, ShardId, SlotId,
    StoreId,
};
use wukong_core::link::mail::{Bundle, Clocks, MailFault, MailLinks, decode};
use wukong_core::link::{Output, WIRE};
use wukong_core::mail::{Delivery, Mail, Notice, Work, WorkClass};
use wukong_core::raft::config::Replica;
use wukong_core::store::Record;
use wukong_core::time::Instant;
use wukong_core::{Input, ShardConfig, limits};

const MIB: usize = 1 << 20;
const CONN: ConnRef = ConnRef { shard: addr(2), who: ConnId(5) };

const fn addr(node: u16) -> ShardAddr {
    ShardAddr::new(NodeId(node), Incarnation(1), ShardId(0))
}

fn process(node: u16, link: u64) -> PeerProcess {
    PeerProcess {
        node: NodeId(node),
        store: StoreId(node.into()),
        incarnation: Incarnation(1),
        shards: 1,
        wire: WIRE,
        link,
    }
}

fn numbered(count: u32) -> Mail {
    Mail::Credit { class: WorkClass::Push, count }
}

fn body(bytes: usize) -> Arc<Delivery> {
    let record = Record { payload: b"0123456".repeat(bytes / 7).into(), ..Record::default() };
    Arc::new(Delivery::message(ChannelKey::default(), record, None))
}

fn deliver(delivery: &Arc<Delivery>) -> Mail {
    Mail::Work(Work::Deliver { conn: CONN, delivery: delivery.clone(), slot: SlotId(0), epoch: Epoch(1) })
}

fn same(a: &[Mail], b: &[Mail]) -> bool {
    let bytes = |mail: &Mail| Bundle::of(mail.clone()).into_bytes();
    a.iter().map(bytes).eq(b.iter().map(bytes))
}

/// One end of a link, with its own clock.
struct End {
    links: MailLinks,
    other: u16,
    now: Instant,
}

impl End {
    /// Nodes 1 and 2.
    fn both() -> [Self; 2] {
        [(1, 2), (2, 1)].map(|(me, other)| {
            let mut links = MailLinks::new(addr(me), 1, limits::MAIL_PART_BYTES);
            links.up(process(other, 1));
            Self { links, other, now: Instant(u64::from(me) * 100 * SECOND) }
        })
    }

    fn send(&mut self, mails: &[Mail]) -> Vec<Bytes> {
        mails.iter().for_each(|mail| self.links.send(addr(self.other), mail.clone()));
        self.pass(Duration::ZERO)
    }

    fn pass(&mut self, time: Duration) -> Vec<Bytes> {
        let mut out = Vec::new();
        self.now = self.now + time;
        self.links.flush(self.now, &mut out);
        out.into_iter().filter_map(|o| if let Output::Frame { frame, .. } = o { Some(frame) } else { None }).collect()
    }

    fn get(&mut self, frames: &[Bytes]) -> Vec<Mail> {
        let whole = frames.iter().filter_map(|frame| self.links.receive(self.now, NodeId(self.other), frame));
        whole.flat_map(|arrived| decode(&arrived.bundle, arrived.clocks).expect("ours")).collect()
    }

    fn fault(&mut self) -> Option<MailFault> {
        self.links.take_failed().map(|(_, fault)| fault)
    }
}

#[test]
fn an_instant_arrives_as_what_remained() {
    let [mut a, mut b] = End::both();
    let span = Duration::from_secs(3);
    let around = |now| {
        [now + span, now - span, Instant::NEVER].map(|until| Mail::Notice(Notice::SlowDown { conn: CONN, until }))
    };
    assert!(same(&b.get(&a.send(&around(a.now))), &around(b.now)));
}

#[test]
fn bodies_that_repeat_travel_once() {
    let [mut a, mut b] = End::both();
    let bodies = [body(10_000), body(20_000)];
    let mails: Vec<Mail> = bodies.iter().cycle().take(100).map(deliver).collect();
    let frames = a.send(&mails);
    assert!(frames.len() == 1 && frames[0].len() < 35_000);
    assert!(same(&b.get(&frames), &mails));
}

#[test]
fn what_is_long_goes_in_parts_within_the_window_and_keeps_its_place() {
    let [mut a, mut b] = End::both();
    let mails = [numbered(1), deliver(&body(limits::MAIL_WORK_BYTES + MIB)), numbered(2)];
    let (mut frames, mut got) = (a.send(&mails), Vec::new());
    assert!(a.links.is_full_of_work(addr(2), WorkClass::Deliver));
    while !frames.is_empty() {
        assert!(frames.iter().all(|frame| frame.len() < MIB + 100));
        assert!(frames.iter().map(Bytes::len).sum::<usize>() <= limits::MAIL_WINDOW);
        got.extend(b.get(&frames));
        a.get(&b.send(&[]));
        frames = a.send(&[]);
    }
    assert!(same(&got, &mails) && !a.links.is_full_of_work(addr(2), WorkClass::Deliver));
    assert_eq!(a.links.bytes_held() + b.links.bytes_held(), 0);
}

#[test]
fn nothing_is_taken_behind_a_frame_that_is_missing_or_repeated() {
    for order in [[0, 2, 1], [0, 0, 1]] {
        let [mut a, mut b] = End::both();
        let frames = [0, 1, 2].map(|n| a.send(&[numbered(n)]).remove(0));
        assert!(same(&b.get(&order.map(|n| frames[n].clone())), &[numbered(0)]));
        assert_eq!(b.fault(), Some(MailFault::Gap));
    }
}

#[test]
fn nothing_of_an_old_link_or_for_an_old_process_arrives() {
    let [mut a, mut b] = End::both();
    b.links.up(process(1, 2));
    assert!(b.get(&a.send(&[numbered(1)])).is_empty(), "its sender has not heard of the new link");
    a.links.send(addr(2), numbered(2));
    a.links.up(process(2, 2));
    assert!(same(&b.get(&a.send(&[numbered(3)])), &[numbered(3)]));
    a.links.up(PeerProcess { incarnation: Incarnation(2), ..process(2, 3) });
    assert!(a.send(&[numbered(4)]).is_empty());
}

#[test]
fn a_stall_is_noticed_and_silence_is_none() {
    let [mut a, mut b] = End::both();
    b.get(&a.send(&[numbered(1)]));
    assert!(b.send(&[]).is_empty(), "the receipt waits for company");
    a.get(&b.pass(limits::MAIL_RECEIPT_DELAY));
    assert_eq!((a.links.deadline(), b.links.deadline()), (Instant::NEVER, Instant::NEVER));
    for fault in [None, Some(MailFault::Stall)] {
        a.send(&[numbered(2)]);
        a.get(&b.send(&[numbered(3)]));
        a.pass(limits::MAIL_STALL / 2);
        assert_eq!(a.fault(), fault, "mail that comes the other way is no receipt");
    }
}

#[test]
fn a_queue_that_overflows_ends_the_link() {
    let [mut a, _] = End::both();
    let mail = deliver(&body(8 * MIB + 7));
    assert!(a.send(&vec![mail; limits::MAIL_QUEUE_MAX / (8 * MIB)]).is_empty());
    assert_eq!((a.fault(), a.links.bytes_held()), (Some(MailFault::Overflow), 0));
}

#[test]
fn a_damaged_bundle_is_refused_or_read() {
    let mail = deliver(&body(14));
    let mut bundle = Bundle::of(mail.clone());
    let first = bundle.bytes().len();
    bundle.put(mail);
    let whole = bundle.into_bytes();
    assert!(decode(&whole[first..], Clocks::default()).is_err(), "it names a body that is not there");
    for at in 0..whole.len() {
        assert_eq!(decode(&whole[..at], Clocks::default()).is_ok(), at == 0 || at == first);
        for byte in 0..=u8::MAX {
            let _ = decode(&[&whole[..at], &[byte], &whole[at + 1..]].concat(), Clocks::default());
        }
    }
}

/// Node 2 as a real shard, and node 1 as the test plays it.
fn shard() -> (Node, End) {
    let replicas = (1..=3).map(|n| Replica { node: NodeId(n), store: StoreId(n.into()) }).collect();
    let config = ShardConfig { node: NodeId(2), slots: 1, replicas, ..crate::support::config(1) };
    let mut node = Node::cold(Disk::default(), 1, config, WALL);
    node.store = StoreId(2);
    node.boot_all();
    node.input(0, Input::PeerUp { peer: process(1, 1) });
    let [a, _] = End::both();
    (node, a)
}

/// The shard is given so much work; the credit that has come back after this time.
fn credit(node: &mut Node, a: &mut End, work: usize, time: Duration) -> Vec<usize> {
    for frame in a.send(&vec![deliver(&body(7)); work]) {
        node.input(0, Input::PeerFrame { node: NodeId(1), incarnation: Incarnation(1), frame });
    }
    node.pass(time.as_nanos() as u64);
    let frames: Vec<Bytes> = node.frames.drain(..).map(|(_, f)| f).filter(|f| f[1] == LinkClass::Mail as u8).collect();
    let count = |mail| if let Mail::Credit { count, .. } = mail { Some(count as usize) } else { None };
    a.get(&frames).into_iter().filter_map(count).collect()
}

#[test]
fn credit_waits_for_company_but_not_long_and_ends_with_its_link() {
    let (mut node, mut a) = shard();
    for _ in 0..10 {
        assert!(credit(&mut node, &mut a, 1, Duration::ZERO).is_empty());
    }
    assert_eq!(credit(&mut node, &mut a, 0, limits::MAIL_CREDIT_DELAY), [10]);
    let many = limits::MAIL_CREDIT / 4;
    assert_eq!(credit(&mut node, &mut a, many, Duration::ZERO), [many]);

    assert!(credit(&mut node, &mut a, 5, Duration::ZERO).is_empty());
    node.input(0, Input::PeerUp { peer: process(1, 2) });
    a.links.up(process(2, 2));
    assert_eq!(credit(&mut node, &mut a, 1, limits::MAIL_CREDIT_DELAY), [1]);
}

#[test]
fn a_shard_that_gets_no_receipt_asks_for_a_new_link() {
    let (mut node, _) = shard();
    node.pass(2 * SECOND);
    assert!(node.resets.is_empty());
    node.pass(SECOND);
    assert_eq!(node.resets, [NodeId(1)]);
}

/// The sender's connection, the channel, the recipient's home and the recipient's connection are each at a shard of their own.
#[test]
fn a_message_over_four_shards_takes_few_mails() {
    let mut n = Node::new(crate::support::config(4));
    let alice = n.uid_on(1, "alice");
    let mut names = (0..).map(|i| n.uid_on(2, &format!("bob{i}-")));
    let bob = names.find(|bob| n.home(&wukong_core::ids::channel::compose(&alice, bob)) == 1).unwrap();
    n.connected(0, 1, &alice);
    n.connected(3, 2, &bob);
    let mails = |n: &Node| n.shards.iter().flatten().map(|s| s.view().counters().mail_out).sum::<u64>();
    n.send(1, &bob, "first", "opens the channel");
    let before = mails(&n);
    (0..100).for_each(|i| n.send(1, &bob, &format!("m{i}"), "text"));
    assert_eq!((n.acks(1).len(), n.recvs(2).len()), (101, 101));
    let each = (mails(&n) - before) as f64 / 100.0;
    assert!(each <= 9.0, "{each} mails for a message, credits included");
}
