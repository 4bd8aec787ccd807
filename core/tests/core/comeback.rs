//! After a restart nobody who reads is closed, and what a process handed on before it stopped is not handed on again.

use crate::support::*;
use wukong_core::api::{ApiAnswer, ApiRequest, ListChange};
use wukong_core::ids::ChannelKey;
use wukong_core::store::keys;
use wukong_core::store::lists::List;
use wukong_core::store::{Family, Query};
use wukong_core::{CloseReason, Input, ShardConfig, limits};

const ALICE: u64 = 1;
const BOB: u64 = 2;
const CAROL: u64 = 3;

/// A client may lag from twenty messages on, and is closed when forty wait.
fn small(shards: u8) -> ShardConfig {
    ShardConfig { outbound_lagging: 20_000, outbound_max: 40_000, ..config(shards) }
}

/// Alice and bob are connected, at both ends of the node.
fn node(shards: u8) -> Node {
    let mut n = Node::new(small(shards));
    n.connected(0, ALICE, "alice");
    n.connected(usize::from(shards) - 1, BOB, "bob");
    n
}

/// Alice says so many things; whoever is there reads them at once.
fn say(n: &mut Node, to: &str, count: u64, readers: &[u64]) {
    let long = "much to read ".repeat(50);
    for i in 0..count {
        n.send(ALICE, to, &format!("{to} {i}"), &long);
        readers.iter().for_each(|r| n.read(*r));
    }
}

fn dirty(n: &Node) -> usize {
    let is = |key: &[u8]| key.get(2) == Some(&keys::table::DIRTY);
    n.disk.0.keys().filter(|(family, key)| *family == Family::Raft && is(key)).count()
}

fn stop(n: &mut Node) {
    for shard in 0..n.shards.len() {
        n.feed(shard, Input::Stop);
    }
    n.run();
}

fn stopped(n: &Node) -> bool {
    n.shards.iter().flatten().all(|s| s.view().stopped())
}

/// The process ended; the next one begins, and reads no log before it is told to.
fn boot(n: Node) -> Node {
    let mut n = Node::cold(n.disk, n.incarnation + 1, n.config, n.now.wall.0);
    n.hold_loads = true;
    n.boot_all();
    without_logs(&mut n);
    assert!(n.ready());
    n
}

/// Answers what asks for other things than entries.
fn without_logs(n: &mut Node) {
    let of_log = |q: &Query| matches!(q, Query::Range { family: Family::Log, .. });
    while let Some(at) = n.loads.iter().position(|(_, _, load)| !load.queries.iter().any(of_log)) {
        n.load_at(at);
        n.run();
    }
}

/// Everything that a client gets who reads whenever something came.
fn read_all(n: &mut Node, conn: u64) -> Vec<(u64, bool)> {
    let mut got = Vec::new();
    loop {
        n.read(conn);
        let more = n.recvs(conn);
        if more.is_empty() {
            return got;
        }
        got.extend(more);
    }
}

#[test]
fn who_comes_back_during_the_flood_after_a_crash_gets_all_of_it() {
    for shards in [1, 4] {
        let mut n = node(shards);
        say(&mut n, "bob", 250, &[ALICE, BOB]);
        let mut n = boot(n);
        n.open(0, BOB);
        n.bytes(BOB, &connect_frame("bob", "dev", ""));
        without_logs(&mut n);
        assert_eq!(n.take(BOB).len(), 1, "CONNACK");
        n.hold_loads = false;
        n.run();
        let got = read_all(&mut n, BOB);
        assert_eq!(n.closed.get(&BOB), None);
        let seqs: Vec<u64> = got.iter().map(|(seq, _)| *seq).collect();
        assert_eq!(seqs, (1..=250).collect::<Vec<_>>(), "with {shards} shards");
        assert!(got.iter().all(|(_, again)| *again), "they may have them already");
    }
}

#[test]
fn a_burst_closes_nobody_who_reads() {
    for shards in [1, 4] {
        let mut n = node(shards);
        say(&mut n, "bob", 1, &[ALICE, BOB]);
        n.recvs(BOB);
        // Their deliveries are all made before bob's socket can take one.
        let burst: Vec<u8> =
            (0..200).flat_map(|i| numbered_send(i, "bob", &format!("burst {i}"), &"x".repeat(1_000))).collect();
        n.bytes(ALICE, &burst);
        assert_eq!(read_all(&mut n, BOB), (2..=201).map(|seq| (seq, false)).collect::<Vec<_>>());
        assert_eq!(n.closed.get(&BOB), None);
    }
}

#[test]
fn a_stop_leaves_nothing_to_be_handed_on_again() {
    for shards in [1, 4] {
        let mut n = node(shards);
        n.connected(0, CAROL, "carol");
        let channel = ChannelKey { id: "g".into(), kind: 2 };
        let change = ListChange::Add(vec!["alice".into(), "bob".into(), "carol".into()]);
        assert_eq!(n.call(ApiRequest::ChangeList { channel, list: List::Members, change }), ApiAnswer::Done);
        n.bytes(ALICE, &group_send("g", "hello"));
        say(&mut n, "bob", 30, &[ALICE, BOB]);
        say(&mut n, "carol", 3, &[ALICE, CAROL]);
        assert!(dirty(&n) >= 3);
        stop(&mut n);
        assert!(stopped(&n));
        assert_eq!(dirty(&n), 0, "every channel has come to rest");

        let mut n = boot(n);
        n.hold_loads = false;
        n.connected(0, BOB, "bob");
        n.connected(0, CAROL, "carol");
        n.pass(SECOND);
        assert_eq!((n.recvs(BOB), n.recvs(CAROL)), (vec![], vec![]));
        assert_eq!(n.channels(), 0, "nothing had to be looked at");
        n.connected(0, ALICE, "alice");
        say(&mut n, "bob", 1, &[ALICE, BOB]);
        assert_eq!(n.recvs(BOB), [], "sent again: it is in the log");
        n.send(ALICE, "bob", "new", "new");
        assert_eq!(n.recvs(BOB), [(31, false)]);
    }
}

#[test]
fn a_stop_waits_for_what_is_on_its_way_and_not_for_ever() {
    // Pushes to another shard are not accepted as long as mail is held.
    let mut n = Node::new(small(2));
    let (from, to) = (n.uid_on(0, "a"), n.uid_on(1, "b"));
    n.connected(0, ALICE, &from);
    n.connected(1, BOB, &to);
    n.send(ALICE, &to, "first", "first");
    n.hold_mail = true;
    n.send(ALICE, &to, "second", "second");
    let home = n.home(&wukong_core::ids::channel::compose(&from, &to));
    while n.mail_one(1 - home, home) {}
    if home == 1 {
        while n.mail_one(0, 1) {}
    }
    stop(&mut n);
    n.pass(SECOND);
    assert!(!stopped(&n));
    n.pass(limits::STOP_GRACE.as_nanos() as u64);
    n.hold_mail = false;
    n.run();
    assert!(stopped(&n), "after the grace the rest is left as after a crash");
    assert_eq!(n.closed[&BOB], CloseReason::Stopping);
}

#[test]
fn a_stop_waits_for_the_disk() {
    let mut n = node(1);
    let count = 40;
    for i in 0..count {
        n.send(ALICE, &format!("u{i}"), "hello", "hello");
        n.read(ALICE);
    }
    n.hold = true;
    stop(&mut n);
    // One batch is on its way, and nothing is promised before it is on disk.
    assert_eq!((n.held.len(), stopped(&n)), (1, false));
    n.release();
    assert!(stopped(&n));
    assert_eq!(dirty(&n), 0);
}
