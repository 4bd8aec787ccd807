//! A client that reads more slowly than messages come misses nothing, as long as it is not too much; and costs others nothing.

use crate::support::*;
use wukong_core::api::{ApiAnswer, ApiRequest, ListChange};
use wukong_core::ids::ChannelKey;
use wukong_core::store::lists::List;
use wukong_core::{CloseReason, ShardConfig, limits};
use wukong_proto::Frame;

const ALICE: u64 = 1;
const BOB: u64 = 2;
const MISSED_MAX: usize = 60;

fn counter(n: &Node, name: &str) -> u64 {
    let all = n.shards.iter().flatten().flat_map(|s| s.view().counters().iter());
    all.filter(|(other, _)| *other == name).map(|(_, value)| value).sum()
}

fn lagging(n: &Node) -> usize {
    n.shards.iter().flatten().map(|s| s.view().lagging()).sum()
}

/// Alice and bob are connected; a connection lags from some ten messages on.
fn node(shards: u8) -> Node {
    let limits =
        ShardConfig { outbound_lagging: 2_000, outbound_max: 20_000, missed_max: MISSED_MAX, ..config(shards) };
    let mut n = Node::new(limits);
    n.connected(0, ALICE, "alice");
    n.connected(usize::from(shards) - 1, BOB, "bob");
    n
}

fn say(n: &mut Node, to: &str, numbers: std::ops::RangeInclusive<u64>) {
    for i in numbers {
        n.send(ALICE, to, &format!("{to} {i}"), "something to read");
        n.read(ALICE);
    }
}

/// Bob gets messages and reads none until they lag; returns how many were written to them.
fn fall_behind(n: &mut Node) -> u64 {
    n.read(BOB);
    let first = n.history("alice", "bob").last().map_or(0, |m| m.0);
    for i in first + 1.. {
        say(n, "bob", i..=i);
        if lagging(n) == 1 {
            let got = n.recvs(BOB);
            assert_eq!(got, (first + 1..=i).map(|seq| (seq, false)).collect::<Vec<_>>());
            return i;
        }
    }
    unreachable!()
}

#[test]
fn what_was_missed_comes_when_there_is_room() {
    for shards in [1, 4] {
        let mut n = node(shards);
        let last = fall_behind(&mut n);
        say(&mut n, "bob", last + 1..=last + 100);
        assert_eq!(n.recvs(BOB), [], "nothing more is written to who does not read");
        assert_eq!(counter(&n, "recvs_missed"), 100);
        let mut got = Vec::new();
        while got.len() < 100 {
            n.read(BOB);
            let more = n.recvs(BOB);
            assert!(!more.is_empty(), "after {} of them nothing came", got.len());
            got.extend(more);
        }
        assert_eq!(got, (last + 1..=last + 100).map(|seq| (seq, false)).collect::<Vec<_>>());
        n.read(BOB);
        assert_eq!((lagging(&n), counter(&n, "connections_caught_up") > 0), (0, true));
        say(&mut n, "bob", last + 101..=last + 101);
        assert_eq!(n.recvs(BOB), [(last + 101, false)]);
    }
}

#[test]
fn what_is_pushed_meanwhile_waits_its_turn() {
    let mut n = node(1);
    n.connected(0, 3, "carol");
    n.send(3, "bob", "hello", "hello");
    assert_eq!(n.recvs(BOB), [(1, false)]);
    let last = fall_behind(&mut n);
    say(&mut n, "bob", last + 1..=last + 2);
    n.hold_loads = true;
    n.read(BOB);
    say(&mut n, "bob", last + 3..=last + 3);
    assert_eq!(n.recvs(BOB), [], "two are being read, and the third is behind them");
    // Nothing of another channel was missed.
    n.send(3, "bob", "bye", "bye");
    assert_eq!(n.recvs(BOB), [(2, false)]);
    n.hold_loads = false;
    n.run();
    assert_eq!(n.recvs(BOB), [(last + 1, false), (last + 2, false), (last + 3, false)]);
}

#[test]
fn it_is_repeated_like_everything_that_is_not_acknowledged() {
    let mut n = node(1);
    let last = fall_behind(&mut n);
    say(&mut n, "bob", last + 1..=last + 1);
    n.idle(100);
    assert_eq!(n.recvs(BOB), [], "nothing is repeated for who does not read");
    n.read(BOB);
    assert_eq!(n.recvs(BOB), [(last + 1, false)]);
    n.idle(50);
    n.read(BOB);
    assert_eq!(
        n.recvs(BOB),
        (1..last).map(|seq| (seq, true)).collect::<Vec<_>>(),
        "what they had before, until they lag"
    );
    n.idle(1);
    assert_eq!(n.recvs(BOB), [(last, true)], "they lagged for less than 10 s, so what was due has only waited");
    n.idle(15);
    assert_eq!(n.recvs(BOB), [(last + 1, true)], "a minute after it was written");
}

#[test]
fn answers_are_written_and_what_is_not_stored_is_lost() {
    let mut n = node(1);
    fall_behind(&mut n);
    let passing = transient_send("bob", "now or never");
    n.bytes(ALICE, &passing);
    n.bytes(BOB, &[0x70]);
    n.send(BOB, "alice", "mine", "mine");
    assert!(matches!(n.take(BOB)[..], [Frame::Pong, Frame::SendAck(_)]));
    n.read(BOB);
    assert_eq!((n.recvs(BOB), counter(&n, "recvs_dropped")), (vec![], 1));
    n.bytes(ALICE, &passing);
    assert_eq!(n.recvs(BOB), [(0, false)]);
}

fn given_up(n: &mut Node) -> bool {
    let told = n.take(BOB);
    n.pass(SECOND);
    told.is_empty() && n.closed.get(&BOB) == Some(&CloseReason::Lagging)
}

#[test]
fn who_missed_too_much_has_to_sync() {
    let mut n = node(2);
    let last = fall_behind(&mut n);
    let most = MISSED_MAX as u64;
    say(&mut n, "bob", last + 1..=last + most + 20);
    assert_eq!(n.take(BOB), []);
    assert!(!n.closed.contains_key(&BOB), "perhaps they only read slowly");
    n.pass(limits::LAGGING_PATIENCE.as_nanos() as u64);
    say(&mut n, "bob", last + most + 21..=last + most + 21);
    assert!(given_up(&mut n));
    assert_eq!((counter(&n, "lagging_too_many_messages"), lagging(&n)), (1, 0));
    // They come back, and are as any other.
    n.connected(1, 4, "bob");
    say(&mut n, "bob", 1_000..=1_000);
    assert_eq!(n.recvs(4), [(last + most + 22, false)]);
}

#[test]
fn messages_of_too_many_channels_are_too_much() {
    let mut n = node(1);
    for i in 0..=MISSED_MAX {
        let channel = ChannelKey { id: format!("g{i}").as_str().into(), kind: 2 };
        let change = ListChange::Add(vec!["alice".into(), "bob".into()]);
        assert_eq!(n.call(ApiRequest::ChangeList { channel, list: List::Members, change }), ApiAnswer::Done);
    }
    fall_behind(&mut n);
    n.pass(limits::LAGGING_PATIENCE.as_nanos() as u64);
    for i in 0..=MISSED_MAX {
        assert!(n.take(BOB).is_empty(), "before channel {i}");
        n.bytes(ALICE, &group_send(&format!("g{i}"), &format!("hello {i}")));
        n.read(ALICE);
    }
    assert!(given_up(&mut n));
    assert_eq!(counter(&n, "lagging_too_many_channels"), 1);
}

#[test]
fn what_cannot_be_read_again_is_left_to_the_client() {
    let mut n = node(1);
    let last = fall_behind(&mut n);
    say(&mut n, "bob", last + 1..=last + 1);
    n.hold_loads = true;
    n.read(BOB);
    for _ in 0..limits::CATCH_UP_TRIES {
        assert!(!n.closed.contains_key(&BOB), "it is tried again for a while");
        n.fail_loads();
        n.pass(limits::READ_RETRY.as_nanos() as u64);
    }
    assert!(given_up(&mut n));
    assert_eq!(counter(&n, "lagging_unreadable"), 1);
}

#[test]
fn the_limit_of_what_waits_still_closes() {
    let mut n = node(1);
    fall_behind(&mut n);
    for i in 0.. {
        if n.closed.contains_key(&BOB) {
            break;
        }
        n.send(BOB, "alice", &format!("mine {i}"), "mine");
        n.read(ALICE);
    }
    assert_eq!((n.closed[&BOB], lagging(&n)), (CloseReason::SlowReader, 0));
}
