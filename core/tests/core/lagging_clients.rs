//! Tests *lagging* clients, which read more slowly than messages arrive. The server stops writing messages to such a
//! client. When the client's output buffer drains, the client *catches up*: the server reads the missed messages from
//! the channel's log and sends them.
//!
//! A lagging client loses no stored messages. If it misses too many, the server closes its connection. A lagging client
//! never slows down other clients.

use crate::erasure::delete;
use crate::support::*;
use wukong_core::api::retention::Selection;
use wukong_core::api::{ApiResponse, ChangeList, ListChange};
use wukong_core::conn::limits::{CATCH_UP_ATTEMPTS_MAX, LAGGING_TIMEOUT};
use wukong_core::ids::ChannelKey;
use wukong_core::store::lists::ListKind;
use wukong_core::{CloseReason, ShardConfig, limits};
use wukong_proto::Frame;

const ALICE: u64 = 1;
const BOB: u64 = 2;
const MISSED_MAX: usize = 60;

fn lagging_count(n: &Node) -> usize {
    n.shards.iter().flatten().map(|s| s.view().lagging()).sum()
}

/// Starts a node with Alice and Bob logged in. A connection starts lagging at about ten unread messages.
fn node_with_users(shards: u8) -> Node {
    let shard_config =
        ShardConfig { outbound_lagging: 2_000, outbound_max: 20_000, missed_max: MISSED_MAX, ..config(shards) };
    let mut n = Node::new(shard_config);
    n.log_in(0, ALICE, "alice");
    n.log_in(usize::from(shards) - 1, BOB, "bob");
    n
}

fn send_messages(n: &mut Node, to: &str, numbers: std::ops::RangeInclusive<u64>) {
    for i in numbers {
        n.send(ALICE, to, &format!("{to} {i}"), "something to read");
        n.drain_socket(ALICE);
    }
}

/// Sends messages to Bob, who does not read, until his connection is lagging. Returns the seq of the last message
/// written to him.
fn make_bob_lag(n: &mut Node) -> u64 {
    n.drain_socket(BOB);
    let first = n.history("alice", "bob").last().map_or(0, |m| m.0);
    for i in first + 1.. {
        send_messages(n, "bob", i..=i);
        if lagging_count(n) == 1 {
            let received = n.take_recvs(BOB);
            assert_eq!(received, (first + 1..=i).map(|seq| (seq, false)).collect::<Vec<_>>());
            return i;
        }
    }
    unreachable!()
}

#[test]
fn missed_messages_are_delivered_when_buffer_drains() {
    for shards in [1, 4] {
        let mut n = node_with_users(shards);
        let last = make_bob_lag(&mut n);
        send_messages(&mut n, "bob", last + 1..=last + 100);
        assert_eq!(n.take_recvs(BOB), [], "RECVs must not be written to a lagging client");
        assert_eq!(n.counter("recvs_missed"), 100);
        let mut received = Vec::new();
        while received.len() < 100 {
            n.drain_socket(BOB);
            let more = n.take_recvs(BOB);
            assert!(!more.is_empty(), "catch-up stalled after {} messages", received.len());
            received.extend(more);
        }
        assert_eq!(received, (last + 1..=last + 100).map(|seq| (seq, false)).collect::<Vec<_>>());
        n.drain_socket(BOB);
        assert_eq!((lagging_count(&n), n.counter("connections_caught_up") > 0), (0, true));
        send_messages(&mut n, "bob", last + 101..=last + 101);
        assert_eq!(n.take_recvs(BOB), [(last + 101, false)]);
    }
}

#[test]
fn catch_up_skips_deleted_expired_and_erased_messages() {
    let mut n = node_with_users(2);
    let last = make_bob_lag(&mut n);
    send_messages(&mut n, "bob", last + 1..=last + 2);
    n.send_bytes(ALICE, &expiring_send("bob", "expired", 1));
    send_messages(&mut n, "bob", last + 4..=last + 4);
    assert_eq!(n.counter("recvs_missed"), 4);
    delete(&mut n, Selection::Range { from: last + 2, to: last + 2 }, false);
    n.advance(2 * SECOND);
    n.drain_socket(BOB);
    assert_eq!(n.take_recvs(BOB), [(last + 1, false), (last + 4, false)]);

    // The catch-up must also end if none of the missed messages is left.
    let last = make_bob_lag(&mut n);
    send_messages(&mut n, "bob", last + 1..=last + 2);
    delete(&mut n, Selection::Sender("alice".into()), true);
    n.drain_socket(BOB);
    assert_eq!((n.take_recvs(BOB), lagging_count(&n)), (vec![], 0));
}

#[test]
fn push_during_catch_up_is_delivered_in_order() {
    let mut n = node_with_users(1);
    n.log_in(0, 3, "carol");
    n.send(3, "bob", "hello", "hello");
    assert_eq!(n.take_recvs(BOB), [(1, false)]);
    let last = make_bob_lag(&mut n);
    send_messages(&mut n, "bob", last + 1..=last + 2);
    n.hold_loads = true;
    n.drain_socket(BOB);
    send_messages(&mut n, "bob", last + 3..=last + 3);
    assert_eq!(n.take_recvs(BOB), [], "the third message must wait for the two that are being loaded");
    // Bob missed nothing in Carol's channel, so her message is delivered immediately.
    n.send(3, "bob", "bye", "bye");
    assert_eq!(n.take_recvs(BOB), [(2, false)]);
    n.hold_loads = false;
    n.run_until_idle();
    assert_eq!(n.take_recvs(BOB), [(last + 1, false), (last + 2, false), (last + 3, false)]);
}

#[test]
fn unacked_recvs_are_retried_only_while_client_reads() {
    let mut n = node_with_users(1);
    let last = make_bob_lag(&mut n);
    send_messages(&mut n, "bob", last + 1..=last + 1);
    n.idle_for_secs(100);
    assert_eq!(n.take_recvs(BOB), [], "RECVs must not be retried while the client does not read");
    n.drain_socket(BOB);
    assert_eq!(n.take_recvs(BOB), [(last + 1, false)]);
    n.idle_for_secs(50);
    n.drain_socket(BOB);
    assert_eq!(
        n.take_recvs(BOB),
        (1..last).map(|seq| (seq, true)).collect::<Vec<_>>(),
        "earlier RECVs must be retried until the client lags again"
    );
    n.idle_for_secs(1);
    assert_eq!(
        n.take_recvs(BOB),
        [(last, true)],
        "if the client lagged for less than 10 s, a due retry must be sent soon after the lag ends"
    );
    n.idle_for_secs(15);
    assert_eq!(n.take_recvs(BOB), [(last + 1, true)], "the RECV must be retried one minute after it was written");
}

#[test]
fn lagging_client_gets_responses_but_no_transient_messages() {
    let mut n = node_with_users(1);
    make_bob_lag(&mut n);
    let transient = transient_send("bob", "now or never");
    n.send_bytes(ALICE, &transient);
    // 0x70 is a PING frame.
    n.send_bytes(BOB, &[0x70]);
    n.send(BOB, "alice", "mine", "mine");
    assert!(matches!(n.take_frames(BOB)[..], [Frame::Pong, Frame::SendAck(_)]));
    n.drain_socket(BOB);
    assert_eq!((n.take_recvs(BOB), n.counter("recvs_dropped")), (vec![], 1));
    n.send_bytes(ALICE, &transient);
    assert_eq!(n.take_recvs(BOB), [(0, false)]);
}

/// Takes Bob's frames and advances time by one second. Returns whether there were no frames and the server has closed
/// Bob's connection because it was lagging.
fn is_closed_for_lagging(n: &mut Node) -> bool {
    let frames = n.take_frames(BOB);
    n.advance(SECOND);
    frames.is_empty() && n.closed.get(&BOB) == Some(&CloseReason::Lagging)
}

#[test]
fn client_missing_too_many_messages_is_closed() {
    let mut n = node_with_users(2);
    let last = make_bob_lag(&mut n);
    let missed_max = MISSED_MAX as u64;
    send_messages(&mut n, "bob", last + 1..=last + missed_max + 20);
    assert_eq!(n.take_frames(BOB), []);
    assert!(!n.closed.contains_key(&BOB), "a client that may still be reading must stay open");
    n.advance(LAGGING_TIMEOUT.as_nanos() as u64);
    send_messages(&mut n, "bob", last + missed_max + 21..=last + missed_max + 21);
    assert!(is_closed_for_lagging(&mut n));
    assert_eq!((n.counter("lagging_too_many_messages"), lagging_count(&n)), (1, 0));
    // After reconnecting, Bob receives messages normally.
    n.log_in(1, 4, "bob");
    send_messages(&mut n, "bob", 1_000..=1_000);
    assert_eq!(n.take_recvs(4), [(last + missed_max + 22, false)]);
}

#[test]
fn client_missing_too_many_channels_is_closed() {
    let mut n = node_with_users(1);
    for i in 0..=MISSED_MAX {
        let channel = ChannelKey { id: format!("g{i}").as_str().into(), kind: 2 };
        let change = ListChange::Add(vec!["alice".into(), "bob".into()]);
        assert_eq!(n.call(ChangeList { channel, list: ListKind::Members, change }), ApiResponse::Done);
    }
    make_bob_lag(&mut n);
    n.advance(LAGGING_TIMEOUT.as_nanos() as u64);
    for i in 0..=MISSED_MAX {
        assert!(n.take_frames(BOB).is_empty(), "before channel {i}");
        n.send_bytes(ALICE, &group_send(&format!("g{i}"), &format!("hello {i}")));
        n.drain_socket(ALICE);
    }
    assert!(is_closed_for_lagging(&mut n));
    assert_eq!(n.counter("lagging_too_many_channels"), 1);
}

#[test]
fn client_is_closed_when_catch_up_reads_keep_failing() {
    let mut n = node_with_users(1);
    let last = make_bob_lag(&mut n);
    send_messages(&mut n, "bob", last + 1..=last + 1);
    n.hold_loads = true;
    n.drain_socket(BOB);
    for _ in 0..CATCH_UP_ATTEMPTS_MAX {
        assert!(!n.closed.contains_key(&BOB), "the read must be retried before the client is closed");
        n.fail_loads();
        n.run_until_idle();
        assert!(n.loads.is_empty(), "the retry must wait for its interval");
        n.advance(limits::READ_RETRY_INTERVAL.as_nanos() as u64);
    }
    assert!(is_closed_for_lagging(&mut n));
    assert_eq!(n.counter("lagging_unreadable"), 1);
}

#[test]
fn lagging_client_is_closed_at_output_buffer_limit() {
    let mut n = node_with_users(1);
    make_bob_lag(&mut n);
    for i in 0.. {
        if n.closed.contains_key(&BOB) {
            break;
        }
        n.send(BOB, "alice", &format!("mine {i}"), "mine");
        n.drain_socket(ALICE);
    }
    assert_eq!((n.closed[&BOB], lagging_count(&n)), (CloseReason::SlowReader, 0));
}
