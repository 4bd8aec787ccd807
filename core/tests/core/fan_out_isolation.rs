//! Tests that the deliveries of large messages do not delay other users. Progress is measured in RECVs.

use crate::support::*;
use std::time::Duration;
use wukong_core::config::UserLimits;
use wukong_core::ids::ConnId;
use wukong_core::{Input, ShardConfig, limits};
use wukong_proto::Frame;

const EVE: u64 = 1;
const ANN: u64 = 2;
const BOB: u64 = 3;
/// The connections of the user who gets the large messages.
const DEVICES: std::ops::Range<u64> = 10..26;

/// The only slot is on shard 0, and the connections are on the last shard.
fn node(shards: u8, user_limits: UserLimits) -> Node {
    let (mut n, last) = (Node::new(ShardConfig { user_limits, slots: 1, ..config(shards) }), usize::from(shards) - 1);
    [(EVE, "eve"), (ANN, "ann"), (BOB, "bob")].into_iter().for_each(|(conn, uid)| n.log_in(last, conn, uid));
    DEVICES.for_each(|conn| n.connect(last, conn, "mallory", &conn.to_string()));
    n.advance(SECOND);
    n
}

fn feed_send(n: &mut Node, conn: u64, to: &str, msg_no: &str, bytes: usize) {
    let bytes = send_frame(to, msg_no, &"x".repeat(bytes)).to_vec().into();
    n.feed(n.shards.len() - 1, Input::ConnReceived { conn: ConnId(conn), bytes });
}

/// Runs until the first of `count` messages of `bytes` is being delivered.
fn start_backlog(n: &mut Node, count: u64, bytes: usize) {
    (0..count).for_each(|number| feed_send(n, EVE, "mallory", &number.to_string(), bytes));
    while n.counter("recvs") == 0 {
        assert!(n.run_once());
    }
}

#[test]
fn other_channels_get_their_acks_during_a_backlog() {
    let mut n = node(1, config(1).user_limits);
    start_backlog(&mut n, 12, 64_000);
    (0..100).for_each(|peer| feed_send(&mut n, ANN, &format!("peer{peer}"), "m", 1));
    let mut acks = 0;
    while acks < 100 {
        assert!(n.run_once());
        acks += n.take_frames(ANN).len();
    }
    assert!(n.counter("recvs") < 64, "{}", n.counter("recvs"));
}

#[test]
fn steps_of_a_request_do_not_alternate_with_large_deliveries() {
    let mut n = node(1, config(1).user_limits);
    start_backlog(&mut n, 12, 64_000);
    // Let the remaining large messages reach the push queue.
    (0..20).for_each(|_| assert!(n.run_once()));
    let (before, mut steps) = (n.counter("recvs"), 0);
    feed_send(&mut n, ANN, "offline", "m", 1);
    while n.take_frames(ANN).is_empty() {
        assert!(n.run_once());
        steps += 1;
    }
    let recvs = n.counter("recvs") - before;
    assert!(2 * recvs < steps, "{recvs} deliveries in {steps} steps");
}

#[test]
fn continuous_input_does_not_stop_large_deliveries() {
    let mut n = node(1, config(1).user_limits);
    start_backlog(&mut n, 1, 64_000);
    for _ in 0..2_000 {
        n.feed(0, Input::DiskSpace { low: false });
        n.run_once();
    }
    assert_eq!(n.counter("recvs"), DEVICES.count() as u64);
}

#[test]
fn large_sends_leave_time_for_large_deliveries() {
    let mut n = node(1, UserLimits { messages: 0, bytes: 0, ..config(1).user_limits });
    start_backlog(&mut n, 40, 12_000);
    let before = n.counter("recvs");
    for round in 0..10 {
        (0..20).for_each(|number| feed_send(&mut n, ANN, "offline", &format!("{round}-{number}"), 12_000));
        assert!(n.run_once());
    }
    let recvs = n.counter("recvs") - before;
    assert!((100..400).contains(&recvs), "{recvs} deliveries during 200 SENDs");
}

#[test]
fn medium_sends_do_not_alternate_with_large_deliveries() {
    let mut n = node(1, UserLimits { messages: 0, bytes: 0, ..config(1).user_limits });
    start_backlog(&mut n, 12, 64_000);
    let before = n.counter("recvs");
    for round in 0..40 {
        feed_send(&mut n, ANN, "offline", &round.to_string(), 1_500);
        assert!(n.run_once());
    }
    let recvs = n.counter("recvs") - before;
    assert!(recvs < 30, "{recvs} deliveries during 40 SENDs");
}

/// Asserts that a small SEND is acknowledged within a few turns, although `feed_round` runs before each of them.
fn assert_acknowledged_during(n: &mut Node, feed_round: impl Fn(&mut Node, u32)) {
    feed_send(n, ANN, "offline", "m", 1);
    for round in 0..15 {
        feed_round(n, round);
        assert!(n.run_once());
        if !n.take_frames(ANN).is_empty() {
            return;
        }
    }
    panic!("no SENDACK after {} deliveries", n.counter("recvs"));
}

#[test]
fn large_sends_and_deliveries_do_not_stop_other_channels() {
    let mut n = node(1, UserLimits { messages: 0, bytes: 0, ..config(1).user_limits });
    let senders = 30..44;
    senders.clone().for_each(|conn| n.log_in(0, conn, &format!("sender{conn}")));
    start_backlog(&mut n, 24, 64_000);
    assert_acknowledged_during(&mut n, |n, round| {
        senders.clone().for_each(|conn| feed_send(n, conn, "offline", &round.to_string(), 64_000));
    });
}

#[test]
fn many_inputs_and_large_deliveries_do_not_stop_other_channels() {
    let mut n = node(1, config(1).user_limits);
    start_backlog(&mut n, 12, 64_000);
    // That many inputs take longer than one delivery.
    assert_acknowledged_during(&mut n, |n, _| (0..500).for_each(|_| n.feed(0, Input::DiskSpace { low: false })));
}

/// Starts more deliveries to the connections of shard 0 than its credit allows. The senders are on shard 1.
fn start_backlog_on_own_shard(turn_events: u32) -> Node {
    let user_limits = UserLimits { messages: 0, bytes: 0, new_chats: 0, ..config(2).user_limits };
    let mut config = ShardConfig { user_limits, slots: 1, shard_msg_credit: 64, ..config(2) };
    config.page_sizes.turn = turn_events;
    let mut n = Node::new(config);
    [(EVE, "eve"), (ANN, "ann")].into_iter().for_each(|(conn, uid)| n.log_in(1, conn, uid));
    DEVICES.for_each(|conn| n.connect(0, conn, "mallory", &conn.to_string()));
    n.advance(SECOND);
    start_backlog(&mut n, 20, 1);
    n
}

#[test]
fn own_credit_returns_if_the_work_ends_with_the_turn() {
    for turn_events in 1..=8 {
        let mut n = start_backlog_on_own_shard(turn_events);
        n.run_until_idle();
        assert_eq!(n.counter("recvs"), 20 * DEVICES.count() as u64, "turns of {turn_events} events");
    }
}

#[test]
fn own_credit_returns_during_an_overload() {
    let mut n = start_backlog_on_own_shard(4);
    for round in 0..200 {
        (0..8).for_each(|peer| feed_send(&mut n, ANN, &format!("peer{round}-{peer}"), "m", 1));
        assert!(n.run_once());
    }
    assert_eq!(n.counter("recvs"), 20 * DEVICES.count() as u64);
}

#[test]
fn continuous_logins_do_not_stop_channels() {
    let mut config = ShardConfig { slots: 1, shard_msg_credit: 64, ..config(1) };
    config.page_sizes.turn = 8;
    let mut n = Node::new(config);
    n.log_in(0, ANN, "ann");
    (100..2_100).for_each(|conn| n.open(0, conn));
    for conn in 100..2_100 {
        let bytes = connect_frame(&format!("user{conn}"), "dev", "").freeze();
        n.feed(0, Input::ConnReceived { conn: ConnId(conn), bytes });
        if conn == 200 {
            feed_send(&mut n, ANN, "offline", "m", 1);
        }
        if conn % 20 == 0 {
            n.run_once();
        }
    }
    assert_eq!(n.counter("sendacks_success"), 1);
}

#[test]
fn channels_take_turns_with_scarce_push_credit() {
    let user_limits = UserLimits { messages: 0, bytes: 0, ..config(1).user_limits };
    let mut config = ShardConfig { user_limits, slots: 1, shard_msg_credit: 32, ..config(1) };
    (config.page_sizes.push, config.page_sizes.drain, config.page_sizes.turn) = (1, 16, 32);
    let mut n = Node::new(config);
    [(EVE, "eve"), (ANN, "ann"), (BOB, "bob")].into_iter().for_each(|(conn, uid)| n.log_in(0, conn, uid));
    DEVICES.for_each(|conn| n.connect(0, conn, "mallory", &conn.to_string()));
    (0..500).for_each(|number| feed_send(&mut n, EVE, "mallory", &number.to_string(), 2_000));
    while n.counter("sendacks_success") < 500 {
        assert!(n.run_once());
    }
    let before = n.counter("recvs");
    feed_send(&mut n, ANN, "bob", "m", 1);
    while n.take_frames(BOB).is_empty() {
        assert!(n.run_once());
    }
    let recvs = n.counter("recvs") - before;
    assert!(recvs < 100 * DEVICES.count() as u64, "{recvs} deliveries came first");
}

#[test]
fn small_message_overtakes_only_other_channels() {
    for (shards, count, bytes) in [(1, 12, 64_000), (2, 12, 64_000), (2, 48, 16_000)] {
        let mut n = node(shards, config(1).user_limits);
        start_backlog(&mut n, count, bytes);
        feed_send(&mut n, EVE, "mallory", "small", 1);
        feed_send(&mut n, ANN, "bob", "m", 1);
        while n.take_frames(BOB).is_empty() {
            assert!(n.run_once());
        }
        let recvs = n.counter("recvs");
        assert!(recvs < count * DEVICES.count() as u64 / 3, "{shards} shards, {bytes} bytes: {recvs}");
        n.run_until_idle();
        let seq = |frame| if let Frame::Recv(recv) = frame { Some(recv.message_seq) } else { None };
        assert_eq!(
            Vec::from_iter(n.take_frames(DEVICES.end - 1).into_iter().filter_map(seq)),
            Vec::from_iter(1..=count + 1)
        );
    }
}

#[test]
fn more_small_messages_than_credit_overtake_a_backlog() {
    let user_limits = UserLimits { messages: 0, bytes: 0, new_chats: 0, ..config(1).user_limits };
    let mut n = Node::new(ShardConfig { user_limits, slots: 1, shard_msg_credit: 256, ..config(1) });
    [(EVE, "eve"), (ANN, "ann")].into_iter().for_each(|(conn, uid)| n.log_in(0, conn, uid));
    DEVICES.for_each(|conn| n.connect(0, conn, "mallory", &conn.to_string()));
    let peers = 100..500;
    peers.clone().for_each(|conn| n.log_in(0, conn, &format!("peer{conn}")));
    start_backlog(&mut n, 12, 64_000);
    peers.clone().for_each(|conn| feed_send(&mut n, ANN, &format!("peer{conn}"), "m", 1));
    let mut received = 0;
    while received < peers.clone().count() {
        assert!(n.run_once());
        received += peers.clone().map(|conn| n.take_frames(conn).len()).sum::<usize>();
    }
    let large = n.counter("recvs") - received as u64;
    assert!(large < 6 * DEVICES.count() as u64, "{large} large deliveries came first");
}

#[test]
fn large_deliveries_do_not_fill_the_inbox_of_a_slow_shard() {
    let mut n = node(2, config(1).user_limits);
    start_backlog(&mut n, 12, 64_000);
    let before = n.counter("recvs");
    n.hold_shard_msgs = true;
    n.run_until_idle();
    while n.feed_shard_msg(0, 1) {}
    n.run_until_idle();
    let queued = n.counter("recvs") - before;
    assert!((1..=16).contains(&queued), "{queued} deliveries were in the inbox");
}

#[test]
fn deliveries_cost_more_during_a_backlog() {
    for (count, is_throttled) in [(1, false), (12, true)] {
        let mut n = node(1, UserLimits { messages: 25, strict: true, ..UserLimits::NONE });
        (30..45).for_each(|conn| n.connect(0, conn, "ann", &conn.to_string()));
        (50..65).for_each(|conn| n.connect(0, conn, "bob", &conn.to_string()));
        start_backlog(&mut n, count, 64_000);
        feed_send(&mut n, ANN, "bob", "m", 64_000);
        n.run_until_idle();
        assert_eq!(n.shards[0].as_ref().unwrap().wants_bytes(ConnId(ANN)), !is_throttled, "{count}");
    }
}

#[test]
fn large_recvs_are_retried_in_separate_turns() {
    let mut n = node(1, config(1).user_limits);
    start_backlog(&mut n, 1, 64_000);
    n.run_until_idle();
    n.advance(limits::RECV_RETRY_INTERVAL.as_secs() * SECOND - SECOND);
    n.now.mono = n.now.mono + Duration::from_secs(1);
    n.feed(0, Input::Deadline);
    assert!((1..=2).contains(&n.counter("recv_retries")), "{}", n.counter("recv_retries"));
}
