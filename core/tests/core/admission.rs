//! Tests admission control: the limits on channel activations, on the memory of channels, and on the SENDs that a shard
//! holds. To *activate* a channel is to load it into memory.

use crate::support::{Node, SECOND, config, send_frame};
use std::time::Duration;
use wukong_core::api::{ApiRequest, ApiResponse, SendRequest};
use wukong_core::channel::limits::{CHANNEL_BASE_BYTES, CHANNELS_MIN, HELD_SEND_BYTES_MAX};
use wukong_core::config::UserLimits;
use wukong_core::config::limits::ACTIVATION_WAIT;
use wukong_core::error::Refusal;
use wukong_core::ids::{Address, CallId, ConnId, Incarnation, ShardAddr, ShardId};
use wukong_core::shard_msg::{Invalidation, SendOutcome, ShardMsg, ShardRequest, ShardResponse};
use wukong_core::{Input, ShardConfig, limits};
use wukong_proto::ReasonCode;

const OK: ReasonCode = ReasonCode::SUCCESS;
const RATE_LIMIT: ReasonCode = ReasonCode::RATE_LIMIT;
const UNLIMITED: UserLimits = UserLimits::NONE;
/// The number of users. User `u1` has connection 1, and so on.
const USERS: u64 = 8;

fn node_with(configure: impl FnOnce(&mut ShardConfig)) -> Node {
    let mut config = ShardConfig { user_limits: UNLIMITED, ..config(1) };
    // The default outlasts the permits of stalled activations.
    config.timeouts.activation_wait = Duration::from_secs(1);
    configure(&mut config);
    let mut n = Node::new(config);
    (1..=USERS).for_each(|conn| n.log_in(0, conn, &format!("u{conn}")));
    n
}

fn reasons(n: &mut Node, conn: u64) -> Vec<ReasonCode> {
    n.take_acks(conn).into_iter().map(|ack| ack.0).collect()
}

fn advance_tenths(n: &mut Node, tenths: u64) {
    (0..tenths).for_each(|_| n.advance(SECOND / 10));
}

fn gauge(n: &Node, name: &str) -> u64 {
    let metrics = n.shards[0].as_ref().unwrap().view().metrics();
    metrics.gauges.iter().find(|gauge| gauge.name == name).unwrap().value
}

fn assert_idle(n: &Node) {
    assert_eq!(n.shards[0].as_ref().unwrap().view().in_flight(), []);
}

/// Returns whether a key or a row on disk contains `text`.
fn is_on_disk(n: &Node, text: &str) -> bool {
    let contains = |bytes: &[u8]| bytes.windows(text.len()).any(|window| window == text.as_bytes());
    n.disk.0.iter().any(|((_, key), row)| contains(key) || contains(row))
}

/// Starts an API call that sends `payload` from `from` to the user `to`.
fn api_send(n: &mut Node, from: &str, to: &str, payload: impl Into<bytes::Bytes>, wait: bool) {
    let (from_uid, channel_id, payload) = (from.into(), to.into(), payload.into());
    let send = SendRequest { from_uid, channel_id, channel_type: 1, payload, wait, ..SendRequest::default() };
    n.feed_and_run(0, Input::Call { call: CallId(1), request: ApiRequest::Send(send.into()) });
}

/// Takes the responses to API sends. A `Busy` refusal is `None`.
fn api_reasons(n: &mut Node) -> Vec<Option<ReasonCode>> {
    let reason = |response| match response {
        ApiResponse::Sent(sent) => Some(sent.reason),
        ApiResponse::Refused(Refusal::Busy) => None,
        other => panic!("{other:?}"),
    };
    n.responses.drain(..).map(reason).collect()
}

#[test]
fn short_burst_is_queued_and_activates_few_channels_at_a_time() {
    let mut n = node_with(|config| config.activations_max = 2);
    n.hold_writes = true;
    (1..=USERS).for_each(|conn| n.send(conn, "peer", "m", "x"));
    advance_tenths(&mut n, 9);
    assert_eq!(
        (n.channel_count(), gauge(&n, "channel_activations"), gauge(&n, "sends_awaiting_activation")),
        (2, 2, 6)
    );
    n.release_writes();
    (1..=USERS).for_each(|conn| assert_eq!(reasons(&mut n, conn), [OK]));
    assert_idle(&n);
}

#[test]
fn sends_are_rejected_after_one_second_and_create_nothing() {
    let mut n = node_with(|config| config.activations_max = 1);
    n.hold_writes = true;
    n.send(1, "admitted", "m", "x");
    let (entries, loads) = (n.counter("slot_entries"), n.counter("loads"));
    (0..3).for_each(|i| n.send(2, "rejected", &format!("m{i}"), "x"));
    advance_tenths(&mut n, 11);
    assert_eq!(reasons(&mut n, 2), [RATE_LIMIT; 3]);
    assert_eq!((n.counter("activation_refusals"), n.counter("sends_retried")), (3, 0));
    assert_eq!((n.counter("slot_entries"), n.counter("loads"), n.channel_count()), (entries, loads, 1));
    n.release_writes();
    assert_eq!((reasons(&mut n, 1), is_on_disk(&n, "admitted"), is_on_disk(&n, "rejected")), (vec![OK], true, false));
    assert_idle(&n);
}

/// Flutter 1.7.9 and Android 1.5.5 never resend after `RateLimit`.
#[test]
fn new_channels_wait_out_a_burst_but_not_sustained_overload() {
    let mut n = node_with(|config| (config.activations_max, config.timeouts.activation_wait) = (1, ACTIVATION_WAIT));
    n.hold_writes = true;
    (1..=USERS).for_each(|conn| n.send(conn, "overload", "m", "x"));
    advance_tenths(&mut n, 61);
    assert_eq!(reasons(&mut n, 2), [RATE_LIMIT]);
    [3, 2].into_iter().for_each(|conn| n.send(conn, "early", "m", "x"));
    advance_tenths(&mut n, 11);
    assert_eq!(reasons(&mut n, 2), [RATE_LIMIT]);
    n.release_writes();
    advance_tenths(&mut n, 20);
    (1..=USERS).for_each(|conn| drop(n.take_frames(conn)));

    n.hold_writes = true;
    (1..=USERS).for_each(|conn| n.send(conn, "burst", "m", "x"));
    advance_tenths(&mut n, 50);
    n.release_writes();
    (1..=USERS).for_each(|conn| assert_eq!(reasons(&mut n, conn), [OK]));
}

#[test]
fn channel_in_memory_does_not_wait_for_activations() {
    let mut n = node_with(|config| config.activations_max = 1);
    n.send(1, "busy", "first", "x");
    n.hold_loads = true;
    (1..=USERS).for_each(|conn| n.send(conn, "new", "m", "x"));
    n.send(1, "busy", "second", "x");
    assert_eq!((reasons(&mut n, 1), gauge(&n, "sends_awaiting_activation")), (vec![OK, OK], USERS - 1));
}

#[test]
fn burst_of_one_sender_is_not_rejected_and_does_not_delay_others() {
    let mut n = node_with(|config| config.activations_max = 8);
    n.hold_writes = true;
    (0..100).for_each(|i| n.send(1, &format!("peer{i}"), "m", "x"));
    n.send(2, "peer", "m", "x");
    assert_eq!(n.channel_count(), 4 + 1);
    advance_tenths(&mut n, 15);
    n.release_writes();
    assert_eq!((reasons(&mut n, 1), reasons(&mut n, 2)), (vec![OK; 100], vec![OK]));
}

#[test]
fn newest_send_is_served_first_under_sustained_overload() {
    let mut n = node_with(|config| config.activations_max = 1);
    n.hold_writes = true;
    (1..=2).for_each(|conn| n.send(conn, "peer", "m", "x"));
    advance_tenths(&mut n, 6);
    n.send(3, "peer", "m", "x");
    while n.counter("channels_activated") < 2 {
        n.sync_next_write();
    }
    advance_tenths(&mut n, 5);
    n.release_writes();
    assert_eq!([1, 2, 3].map(|conn| reasons(&mut n, conn)), [[OK], [RATE_LIMIT], [OK]]);
}

#[test]
fn waiting_sends_keep_their_order_when_another_sender_activates_the_channel() {
    let mut n = node_with(|config| config.activations_max = 2);
    n.hold_writes = true;
    n.send(1, "other", "m", "x");
    (1..=2).for_each(|i| n.send(1, "u2", &format!("m{i}"), &format!("{i}")));
    n.send(2, "u1", "m3", "3");
    n.send(1, "u2", "m4", "4");
    assert_eq!(gauge(&n, "sends_awaiting_activation"), 0);
    n.release_writes();
    assert_eq!(n.history("u1", "u2"), [1, 2, 3, 4].map(|seq| (seq, seq.to_string())));
}

#[test]
fn api_message_waits_longer_than_a_client_message() {
    let mut n = node_with(|config| config.activations_max = 1);
    n.hold_writes = true;
    n.send(1, "peer", "m", "x");
    api_send(&mut n, "bot", "peer", "from the backend", false);
    advance_tenths(&mut n, 15);
    n.release_writes();
    assert_eq!((api_reasons(&mut n), n.history("bot", "peer").len()), (vec![Some(OK)], 1));
}

#[test]
fn newer_sends_do_not_overtake_api_message_under_sustained_overload() {
    let mut n = node_with(|config| config.activations_max = 1);
    n.hold_writes = true;
    n.send(1, "peer", "m", "x");
    api_send(&mut n, "bot", "peer", "from the backend", false);
    advance_tenths(&mut n, 6);
    n.send(3, "peer", "m", "x");
    while n.counter("channels_activated") < 2 {
        n.sync_next_write();
    }
    advance_tenths(&mut n, 11);
    n.release_writes();
    assert_eq!((reasons(&mut n, 3), n.history("bot", "peer").len()), (vec![RATE_LIMIT], 1));
}

/// Releases the writes, and asserts that some API calls were rejected and that every successful one stored its message.
fn assert_only_stored_messages_succeed(n: &mut Node, calls: usize, stored_before: u64) {
    n.release_writes();
    let reasons = api_reasons(n);
    let successes = reasons.iter().filter(|reason| **reason == Some(OK)).count();
    assert_eq!((reasons.len(), successes as u64), (calls, n.counter("appended_entries") - stored_before));
    assert!((1..calls).contains(&successes), "{successes} of {calls}");
    assert_idle(n);
}

#[test]
fn api_call_without_wait_fails_if_channel_memory_stays_full() {
    let mut n = node_with(|config| config.channel_bytes_max = CHANNELS_MIN * CHANNEL_BASE_BYTES);
    n.hold_writes = true;
    (0..20).for_each(|i| api_send(&mut n, "bot", &format!("peer{i}"), "x", false));
    advance_tenths(&mut n, 90);
    assert_eq!(n.responses, vec![ApiResponse::Refused(Refusal::Busy); 5]);
    assert_only_stored_messages_succeed(&mut n, 20, 0);
}

#[test]
fn api_call_without_wait_fails_if_channel_queue_is_full() {
    let mut n = node_with(|_| {});
    api_send(&mut n, "bot", "peer", "first", true);
    (n.hold_writes, n.responses) = (true, Vec::new());
    let calls = limits::CHANNEL_QUEUE_MAX + 10;
    (0..calls).for_each(|i| api_send(&mut n, "bot", "peer", format!("{i}"), false));
    advance_tenths(&mut n, 6);
    assert_only_stored_messages_succeed(&mut n, calls, 1);
}

#[test]
fn admitted_api_message_is_stored_after_its_deadline() {
    let mut n = node_with(|_| {});
    n.send(1, "peer", "first", "x");
    n.hold_writes = true;
    (0..3).for_each(|_| api_send(&mut n, "u1", "peer", "x", false));
    assert_eq!(api_reasons(&mut n), [Some(OK); 3], "the calls must not wait for the disk");
    advance_tenths(&mut n, 110);
    n.release_writes();
    assert_eq!(n.history("u1", "peer").len(), 4);
}

#[test]
fn admitted_api_message_is_retried_after_rate_limit() {
    let mut n = node_with(|_| {});
    n.send(1, "peer", "first", "x");
    n.hold_writes = true;
    api_send(&mut n, "u1", "peer", "x", false);
    assert_eq!(api_reasons(&mut n), [Some(OK)]);
    // An overloaded new leader would send this response. The window's ID is the arrival number of its SEND.
    let outcome = SendOutcome::Refused(RATE_LIMIT);
    let msg = ShardMsg::Response(ShardResponse::Forwarded { window: 2, attempt: 1, position: 0, outcome });
    n.feed_and_run(0, Input::ShardMsg { from: ShardId(0), msg });
    assert_eq!(n.counter("sends_retried"), 0, "the retry must wait for the backoff");
    advance_tenths(&mut n, 5);
    n.release_writes();
    assert_eq!((n.counter("sends_retried"), n.history("u1", "peer").len()), (1, 2));
}

#[test]
fn one_sender_cannot_fill_the_activation_queue() {
    // With 16 shards, a shard's queue holds 16 MiB. The only slot is on shard 0.
    let mut n = Node::new(ShardConfig { user_limits: UNLIMITED, activations_max: 1, slots: 1, ..config(16) });
    n.hold_writes = true;
    let payload = bytes::Bytes::from(vec![b'x'; 1 << 16]);
    (0..300).for_each(|i| api_send(&mut n, "flood", &format!("peer{i}"), payload.clone(), true));
    assert!(api_reasons(&mut n).contains(&Some(RATE_LIMIT)));
    api_send(&mut n, "bot", "peer", "x", true);
    n.release_writes();
    assert_eq!(n.history("bot", "peer").len(), 1);
}

#[test]
fn stalled_activation_does_not_block_other_channels() {
    let mut n = node_with(|config| config.activations_max = 1);
    n.hold_loads = true;
    n.send(1, "peer", "m", "x");
    let _stalled = std::mem::take(&mut n.loads);
    n.hold_loads = false;
    advance_tenths(&mut n, 21);
    n.send(2, "peer", "m", "x");
    assert_eq!(reasons(&mut n, 2), [OK]);
}

#[test]
fn expired_send_does_not_activate_its_channel() {
    let mut n = Node::new(config(2));
    let sender = n.uid_on_shard(0, "a");
    n.log_in(0, 1, &sender);
    let is_remote = |peer: &String| n.shard_for_key(&wukong_core::ids::channel::compose(&sender, peer)) == 1;
    let peer = (0..).map(|i| format!("peer{i}")).find(is_remote).unwrap();
    n.hold_shard_msgs = true;
    n.send(1, &peer, "m", "x");
    assert_eq!(n.counter("sends_routed"), 1);
    n.advance(11 * SECOND);
    n.hold_shard_msgs = false;
    n.run_until_idle();
    assert_eq!((reasons(&mut n, 1), n.counter("channels_activated")), (vec![ReasonCode::SYSTEM_ERROR], 0));
}

#[test]
fn least_recently_used_channels_are_evicted_at_memory_limit() {
    let bytes_max = CHANNELS_MIN * CHANNEL_BASE_BYTES;
    let mut n = node_with(|config| config.channel_bytes_max = bytes_max);
    for i in 0..100 {
        n.send(1, "busy", &format!("m{i}"), "x");
        n.send(2, &format!("peer{i}"), "m", "x");
        assert!(gauge(&n, "channel_memory_bytes") <= bytes_max as u64);
        n.advance(SECOND / 50);
    }
    assert_eq!((reasons(&mut n, 1), reasons(&mut n, 2)), (vec![OK; 100], vec![OK; 100]));
    assert_eq!(n.counter("channels_activated"), 101, "the busy channel must stay in memory");
    assert_eq!(n.counter("channels_evicted_early") as usize, 101 - n.channel_count());
    n.send(2, "peer0", "again", "x");
    assert!(matches!(n.take_acks(2)[..], [(OK, 2, _)]), "an evicted channel must be loaded again");
}

#[test]
fn send_is_rejected_if_memory_is_full_of_busy_channels() {
    let mut n = node_with(|config| config.channel_bytes_max = CHANNELS_MIN * CHANNEL_BASE_BYTES);
    n.hold_writes = true;
    (0..20).for_each(|i| n.send(1, &format!("peer{i}"), "m", "x"));
    advance_tenths(&mut n, 11);
    assert_eq!((reasons(&mut n, 1), n.channel_count()), (vec![RATE_LIMIT; 5], 15));
    n.release_writes();
    assert_eq!(reasons(&mut n, 1), [OK; 15]);
}

/// The owner frees its copy of a SEND after the timeout, so its limit does not protect the channel's shard.
#[test]
fn stalled_channels_hold_limited_bytes_and_leave_capacity_for_others() {
    let mut n = node_with(|_| {});
    n.send(1, "healthy", "first", "x");
    n.hold_loads = true;
    let payload = bytes::Bytes::from(vec![b'x'; limits::PAYLOAD_MAX]);
    for round in 0..8 {
        (0..150).for_each(|_| api_send(&mut n, "bot", &format!("stalled{round}"), payload.clone(), true));
        n.advance(11 * SECOND);
    }
    let in_flight = n.shards[0].as_ref().unwrap().view().in_flight();
    let (_, held) = in_flight.into_iter().find(|(name, _)| *name == "bytes of SENDs that channels hold").unwrap();
    assert!(held.abs_diff(HELD_SEND_BYTES_MAX / 2) < 8 * payload.len(), "{held}");
    (n.loads, n.hold_loads) = (Default::default(), false);
    n.send(1, "healthy", "second", "x");
    assert_eq!(reasons(&mut n, 1), [OK, OK]);
}

#[test]
fn send_after_rejected_send_gets_rate_limit_if_earlier_sends_are_slow() {
    let mut n = node_with(|_| {});
    n.send(1, "peer", "first", "x");
    n.hold_writes = true;
    n.send(1, "peer", "slow", "x");
    n.send(1, "peer", "first", "another payload");
    n.send(1, "peer", "waiting", "x");
    api_send(&mut n, "u1", "peer", "not admitted", false);
    advance_tenths(&mut n, 54);
    assert_eq!(reasons(&mut n, 1), [OK, ReasonCode::NOT_ALLOW_SEND]);
    advance_tenths(&mut n, 2);
    assert_eq!(reasons(&mut n, 1), [RATE_LIMIT]);
    n.release_writes();
    assert_eq!((reasons(&mut n, 1), api_reasons(&mut n)), (vec![OK], vec![None]));
    assert_eq!(n.history("u1", "peer").len(), 2);
}

#[test]
fn api_messages_to_full_channel_are_rejected_instead_of_retried() {
    let mut n = node_with(|_| {});
    (20..23).for_each(|conn| n.connect(0, conn, "u2", &format!("dev{conn}")));
    n.send(1, "u2", "", "first");
    n.hold_writes = true;
    api_send(&mut n, "u1", "u2", "slow", true);
    let flood = send_frame("u1", "", "x").repeat(limits::CHANNEL_QUEUE_MAX / 2);
    (20..23).for_each(|conn| n.send_bytes(conn, &flood));
    api_send(&mut n, "u1", "u2", "rejected", true);
    api_send(&mut n, "u1", "u2", "behind", true);
    api_send(&mut n, "u1", "u2", "without waiting", false);
    advance_tenths(&mut n, 6);
    assert_eq!(api_reasons(&mut n), [Some(RATE_LIMIT), Some(RATE_LIMIT), None]);
    n.release_writes();
    let entries = (2 + 3 * (limits::CHANNEL_QUEUE_MAX / 2)) as u64;
    assert_eq!((api_reasons(&mut n), n.counter("appended_entries")), (vec![Some(OK)], entries));
}

/// Stalls the disk, and lets `u2` fill the queue of its channel with `u1`.
fn node_with_full_channel() -> Node {
    let mut n = node_with(|_| {});
    (20..23).for_each(|conn| n.connect(0, conn, "u2", &format!("dev{conn}")));
    n.send(2, "u1", "", "first");
    n.hold_writes = true;
    (20..23).for_each(|conn| (0..400).for_each(|_| n.send(conn, "u1", "", "x")));
    n
}

/// Flutter 1.7.9 and Android 1.5.5 never resend after `RateLimit`.
#[test]
fn burst_above_channel_queue_is_stored_in_order_with_few_retries() {
    let mut n = node_with_full_channel();
    (0..100).for_each(|i| n.send(1, "u2", &format!("m{i}"), &"x".repeat(8_192)));
    advance_tenths(&mut n, 50);
    assert!((1..=5 * 50).contains(&n.counter("sends_retried")), "the budget of one tick covers four SENDs");
    n.release_writes();
    advance_tenths(&mut n, 2);
    for (conn, count) in [(1, 100), (20, 400), (21, 400), (22, 400)] {
        let acks = n.take_acks(conn);
        assert_eq!(acks.iter().filter(|ack| ack.0 == OK).count(), count);
        assert!(acks.is_sorted_by(|a, b| a.1 < b.1 && a.2 < b.2), "seqs must follow the order of the message IDs");
    }
}

#[test]
fn channel_that_stays_full_rejects_at_once() {
    let mut n = node_with_full_channel();
    n.send(1, "u2", "waits", "x");
    advance_tenths(&mut n, 56);
    assert_eq!(reasons(&mut n, 1), [RATE_LIMIT]);
    n.send(1, "u2", "does not wait", "x");
    assert_eq!(reasons(&mut n, 1), [RATE_LIMIT]);
}

#[test]
fn send_of_closed_connection_does_not_overtake_rate_limited_send() {
    let mut n = node_with(|config| config.activations_max = 1);
    n.hold_loads = true;
    n.send(2, "other", "m", "x");
    n.send(1, "peer", "m1", "x");
    // The next SEND waits at its connection, because the user's send ban must be read again.
    invalidate_send_ban(&mut n);
    n.send(1, "peer", "m2", "x");
    n.close(1);
    advance_tenths(&mut n, 11);
    n.hold_loads = false;
    n.run_until_idle();
    assert_eq!((n.counter("activation_refusals"), n.history("u1", "peer")), (1, vec![]));
}

/// Makes the next SEND of `u1` look up the user's send ban.
fn invalidate_send_ban(n: &mut Node) {
    let shard = ShardAddr::new(n.config.node, Incarnation(n.incarnation), ShardId(0));
    let (reply_to, invalidation) = (Address { shard, id: 0 }, Invalidation::User("u1".into()));
    let msg = ShardMsg::Request(ShardRequest::Invalidate { reply_to, invalidation });
    n.feed_and_run(0, Input::ShardMsg { from: ShardId(0), msg });
}

#[test]
fn send_ban_lookup_is_repeated_if_no_leader_served_it() {
    let mut n = node_with(|_| {});
    invalidate_send_ban(&mut n);
    n.hold_loads = true;
    n.send(1, "peer", "m", "x");
    (n.loads, n.hold_loads) = (Default::default(), false);
    let msg = ShardMsg::Response(ShardResponse::SendBan { conn: ConnId(1), banned: None, retry_later: true });
    n.feed_and_run(0, Input::ShardMsg { from: ShardId(0), msg });
    advance_tenths(&mut n, 5);
    assert_eq!(reasons(&mut n, 1), [OK]);
}

#[test]
fn small_send_probes_a_full_queue_once_per_tick() {
    let mut n = node_with_full_channel();
    n.send(1, "u2", "m", "x");
    advance_tenths(&mut n, 10);
    assert!((1..=20).contains(&n.counter("sends_retried")), "{}", n.counter("sends_retried"));
}

#[test]
fn full_write_queue_causes_few_retries_across_channels() {
    // With 16 shards, a shard's write queue holds 16 MiB. The only slot is on shard 0.
    let mut n = Node::new(ShardConfig { user_limits: UNLIMITED, slots: 1, ..config(16) });
    (1..=2).for_each(|conn| n.log_in(0, conn, &format!("u{conn}")));
    (0..40).for_each(|i| api_send(&mut n, "bot", &format!("peer{i}"), "x", true));
    n.hold_writes = true;
    (0..40).for_each(|i| api_send(&mut n, "bot", &format!("peer{i}"), vec![b'x'; 1 << 19], true));
    (1..=2).for_each(|conn| (0..300).for_each(|i| n.send(conn, &format!("peer{i}"), "m", "x")));
    (0..4).for_each(|_| n.advance(SECOND / 20));
    assert!((1..=4 * 256).contains(&n.counter("sends_retried")), "{}", n.counter("sends_retried"));
    n.release_writes();
    advance_tenths(&mut n, 5);
    (1..=2).for_each(|conn| assert_eq!(reasons(&mut n, conn), [OK; 300]));
}

#[test]
fn sends_behind_a_full_activation_queue_are_not_retried_under_overload() {
    let mut config = ShardConfig { user_limits: UNLIMITED, activations_max: 1, slots: 1, ..config(16) };
    config.timeouts.activation_wait = Duration::from_secs(1);
    let mut n = Node::new(config);
    n.log_in(0, 1, "flood");
    n.log_in(0, 2, "ann");
    n.hold_writes = true;
    (0..150).for_each(|i| api_send(&mut n, "flood", &format!("peer{i}"), vec![b'x'; 1 << 16], true));
    n.send(2, "peer", "m", "x");
    advance_tenths(&mut n, 11);
    assert_eq!(reasons(&mut n, 2), [RATE_LIMIT]);
    n.send_bytes(1, &send_frame("other", "", "x").repeat(20));
    assert_eq!((reasons(&mut n, 1), n.counter("sends_retried")), (vec![RATE_LIMIT; 20], 0));
}

#[test]
fn burst_waits_for_a_full_activation_queue() {
    let mut n = Node::new(ShardConfig { user_limits: UNLIMITED, activations_max: 1, slots: 1, ..config(16) });
    n.log_in(0, 1, "flood");
    n.hold_writes = true;
    (0..150).for_each(|i| api_send(&mut n, "flood", &format!("peer{i}"), vec![b'x'; 1 << 16], true));
    n.send_bytes(1, &send_frame("other", "", "x").repeat(20));
    assert!(reasons(&mut n, 1).is_empty());
    n.release_writes();
    advance_tenths(&mut n, 10);
    assert_eq!(reasons(&mut n, 1), [OK; 20]);
    assert!(n.counter("sends_retried") <= 40);
}

/// Waiting SENDs count as held, so they could otherwise leave no capacity for the channels that are in memory.
#[test]
fn activation_queue_shrinks_on_a_small_host() {
    let mut n = Node::new(ShardConfig { user_limits: UNLIMITED, queue_divisor: 4, activations_max: 4, ..config(4) });
    let waiting = |n: &Node| -> u64 {
        let gauges = n.shards.iter().flatten().flat_map(|shard| shard.view().metrics().gauges);
        gauges.filter(|gauge| gauge.name == "sends_awaiting_activation").map(|gauge| gauge.value).sum()
    };
    n.log_in(0, 1, "u1");
    n.hold_writes = true;
    (0..64).for_each(|i| api_send(&mut n, &format!("sender{i}"), "peer", "x", true));
    let before = waiting(&n);
    let payload = bytes::Bytes::from(vec![b'x'; limits::PAYLOAD_MAX]);
    (0..20).for_each(|_| api_send(&mut n, "bot", "peer", payload.clone(), true));
    assert_eq!(waiting(&n) - before, 12, "one sender may use half of 16 MiB");
}

#[test]
fn waiting_send_does_not_overtake_rate_limited_send() {
    let mut n = node_with(|_| {});
    n.send(1, "peer", "first", "x");
    n.hold_writes = true;
    n.send(1, "peer", "a", "x");
    // "c" arrives after the rejection of "a", but before that of "b".
    for (position, next, outcome) in [(0, "b", SendOutcome::Refused(RATE_LIMIT)), (1, "c", SendOutcome::OutOfOrder)] {
        n.send(1, "peer", next, "x");
        advance_tenths(&mut n, 1);
        let msg = ShardMsg::Response(ShardResponse::Forwarded { window: 2, attempt: 1, position, outcome });
        n.feed_and_run(0, Input::ShardMsg { from: ShardId(0), msg });
    }
    assert_eq!(reasons(&mut n, 1), [OK, RATE_LIMIT, RATE_LIMIT, RATE_LIMIT]);
    n.release_writes();
    n.send(1, "peer", "later", "x");
    assert_eq!(reasons(&mut n, 1), [OK]);
}

/// Injects the response to the SEND at `position` of `node_with_barrier`.
fn respond(n: &mut Node, position: u64, outcome: SendOutcome) {
    let msg = ShardMsg::Response(ShardResponse::Forwarded { window: 2, attempt: 1, position, outcome });
    n.feed_and_run(0, Input::ShardMsg { from: ShardId(0), msg });
}

/// Returns a node on which the first of three SENDs has got `RateLimit`, and the others have no response yet.
fn node_with_barrier() -> Node {
    let mut n = node_with(|config| config.queue_divisor = 4);
    n.send(1, "peer", "first", "x");
    n.hold_writes = true;
    ["a", "b", "c"].into_iter().for_each(|msg_no| n.send(1, "peer", msg_no, "x"));
    advance_tenths(&mut n, 1);
    respond(&mut n, 0, SendOutcome::Refused(RATE_LIMIT));
    assert_eq!(reasons(&mut n, 1), [OK, RATE_LIMIT]);
    n
}

#[test]
fn rejection_by_full_buffer_keeps_earlier_barrier() {
    let mut n = node_with_barrier();
    let payload = bytes::Bytes::from(vec![b'x'; limits::PAYLOAD_MAX]);
    let count = limits::SENDS_BUFFERED_BYTES_MAX / 4 / payload.len() + 1;
    (0..count).for_each(|_| api_send(&mut n, "u1", "peer", payload.clone(), true));
    n.send(1, "peer", "later", "x");
    assert_eq!(reasons(&mut n, 1), [RATE_LIMIT]);
    // After an unknown outcome, only the barrier prevents a retry.
    (1..=2).for_each(|position| respond(&mut n, position, SendOutcome::Unknown));
    advance_tenths(&mut n, 5);
    assert_eq!(reasons(&mut n, 1), [ReasonCode::SYSTEM_ERROR; 2]);
}

#[test]
fn rejection_of_buffered_send_keeps_earlier_barrier() {
    let mut n = node_with_barrier();
    n.send(1, "peer", "later", "x");
    advance_tenths(&mut n, 7);
    assert_eq!(reasons(&mut n, 1), [RATE_LIMIT]);
    (1..=2).for_each(|position| respond(&mut n, position, SendOutcome::Unknown));
    advance_tenths(&mut n, 5);
    assert_eq!(reasons(&mut n, 1), [ReasonCode::SYSTEM_ERROR; 2]);
}

#[test]
fn delayed_ack_is_sent_when_barrier_fails_earlier_send() {
    let mut n = node_with_barrier();
    respond(&mut n, 1, SendOutcome::Unknown);
    respond(&mut n, 2, SendOutcome::Accepted { message_id: 1, seq: 0 });
    advance_tenths(&mut n, 5);
    assert_eq!(reasons(&mut n, 1), [ReasonCode::SYSTEM_ERROR, OK]);
}
