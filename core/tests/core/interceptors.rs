//! Tests interceptors and token checks. Both are hook calls (requests to an external service) whose result the server
//! waits for. An interceptor can reject a message, and a token check can reject a login. Most tests check that one
//! sender cannot make an interceptor slow or unavailable for other users.

use crate::jwt::connack;
use crate::list_churn::{call_during_loads, change_members, load_during_blocks, load_during_joins};
use crate::support::{Node, SECOND, config, connect_frame, flutter_connect_frame, group_send};
use std::time::Duration;
use wukong_core::api::hooks::HookResult;
use wukong_core::api::{ApiResponse, ChangeList, ListChange, QuitDevices, SetChannel};
use wukong_core::channel::limits::INTERCEPT_PER_CHANNEL_MAX;
use wukong_core::config::{ChannelTypes, HookConfig, Interceptor, UserLimits};
use wukong_core::ids::{ChannelKey, Receiver};
use wukong_core::store::lists::{ChannelFlags, ListKind};
use wukong_core::{CloseReason, Input, ShardConfig, limits};
use wukong_proto::{Frame, ReasonCode};

/// Starts a node whose interceptor checks every message and has a timeout of 1 s. `fail_open` is empty, so a message is
/// rejected if its check times out. Ann is logged in on connection 1, and Bob on connection 2.
fn intercepted_node() -> Node {
    intercepted_node_with_shards(1)
}

fn intercepted_node_with_shards(shards: u8) -> Node {
    let (timeout, fail_open) = (Duration::from_secs(1), ChannelTypes::Only(Vec::new()));
    let (receiver, channel_types) = (Receiver::BEFORE_SEND, ChannelTypes::ALL);
    let interceptors =
        vec![Interceptor { receiver, timeout, concurrency: 512, channel_types, fail_open, checks_trusted: false }];
    let mut n =
        Node::new(ShardConfig { hooks: HookConfig { interceptors, ..HookConfig::default() }, ..config(shards) });
    n.log_in(0, 1, "ann");
    n.log_in(0, 2, "bob");
    n
}

fn complete_newest_hook_call(n: &mut Node, result: HookResult) {
    let (shard, id, _) = n.hook_calls.pop_back().expect("a hook call must be pending");
    n.feed_and_run(shard, Input::HookCompleted { id, result });
}

fn count_successful_acks(n: &mut Node, conn: u64) -> usize {
    n.take_frames(conn)
        .iter()
        .filter(|frame| matches!(frame, Frame::SendAck(ack) if ack.reason == ReasonCode::SUCCESS))
        .count()
}

#[test]
fn burst_saturates_neither_interceptor_nor_channel() {
    let mut n = intercepted_node();
    n.connect(0, 3, "ann", "other");
    let send = |n: &mut Node, i: usize| n.send(1 + 2 * (i as u64 % 2), "bob", &format!("{i}"), "x");
    (0..=INTERCEPT_PER_CHANNEL_MAX).for_each(|i| send(&mut n, i));
    let early_acks = [n.take_acks(1), n.take_acks(3)].concat();
    assert!(early_acks.is_empty() && n.counter("queue_refusals") == 1, "only the SEND over the limit is returned");
    // The SENDs that follow a returned one wait at the sender's shard until the earlier ones have their acks.
    (INTERCEPT_PER_CHANNEL_MAX + 1..1_000).for_each(|i| send(&mut n, i));
    assert_eq!(n.hook_calls.len(), limits::INTERCEPT_CONCURRENCY);
    n.send(2, "ann", "b", "x");
    complete_newest_hook_call(&mut n, HookResult::Allowed(None));
    assert_eq!(count_successful_acks(&mut n, 2), 1);
    while !n.hook_calls.is_empty() {
        complete_newest_hook_call(&mut n, HookResult::Allowed(None));
    }
    assert_eq!(count_successful_acks(&mut n, 1) + count_successful_acks(&mut n, 3), 1_000);
}

#[test]
fn interceptor_calls_of_one_sender_are_limited_across_shards() {
    let mut n = intercepted_node_with_shards(8);
    (0..1_000).for_each(|i| n.send(1, &format!("peer{i}"), &format!("{i}"), "x"));
    assert!((200..=256).contains(&n.hook_calls.len()), "{} calls", n.hook_calls.len());
}

#[test]
fn one_sender_does_not_open_circuit_breaker_for_others() {
    let mut n = intercepted_node();
    n.log_in(0, 3, "cat");
    (0..10).for_each(|i| n.send(1, "bob", &format!("{i}"), "x"));
    // Ann's ten calls time out. The circuit breaker then rejects her messages without a call, but not Bob's.
    n.advance(SECOND);
    n.send(1, "bob", "a", "x");
    assert_eq!(n.hook_calls.len(), 10);
    n.send(2, "ann", "b", "x");
    assert_eq!(n.hook_calls.len(), 11);
    n.advance(SECOND);
    n.send(3, "ann", "c", "x");
    assert_eq!(n.hook_calls.len(), 11, "timeouts from two senders must open the circuit breaker for all senders");
}

#[test]
fn sign_out_during_token_check_rejects_login() {
    let hooks = HookConfig { token_check: Some(Duration::from_secs(3)), ..HookConfig::default() };
    let mut n = Node::new(ShardConfig { hooks, ..config(1) });
    n.connect(0, 1, "ann", "phone");
    assert_eq!(n.call(QuitDevices { uid: "ann".into(), flags: vec![0, 1, 2] }), ApiResponse::Done);
    complete_newest_hook_call(&mut n, HookResult::LoggedIn { level: 1 });
    n.advance(SECOND);
    assert!(n.take_frames(1).is_empty(), "the backend must check the token again");
    complete_newest_hook_call(&mut n, HookResult::Denied(ReasonCode::AUTH_FAIL));
    assert_eq!(connack(&mut n, 1), Some(ReasonCode::AUTH_FAIL));
}

/// Flutter 1.7.9 never repeats a login, and ignores a close. wukongimjssdk 1.3.5 gives up after a failed CONNACK.
#[test]
fn undecided_login_is_repeated_and_only_flutter_gets_a_failure_code() {
    let (flutter, other) = (flutter_connect_frame("ann"), connect_frame("ann", "web", "token"));
    let (accepted, closed) = ((Some(ReasonCode::SUCCESS), None), Some(CloseReason::ConnectUnavailable));
    for (frame, failures, expected) in [
        (&other, 3, accepted),
        (&other, 4, (None, closed)),
        (&flutter, 8, accepted),
        (&flutter, 9, (Some(ReasonCode::SYSTEM_ERROR), closed)),
    ] {
        let hooks = HookConfig { token_check: Some(Duration::from_secs(3)), ..HookConfig::default() };
        let mut n = Node::new(ShardConfig { hooks, ..config(1) });
        n.open(0, 1);
        n.send_bytes(1, frame);
        for _ in 0..failures {
            complete_newest_hook_call(&mut n, HookResult::Unavailable("down".into()));
            assert!(n.hook_calls.is_empty(), "the next check must wait");
            n.advance(SECOND);
        }
        if !n.hook_calls.is_empty() {
            complete_newest_hook_call(&mut n, HookResult::LoggedIn { level: 0 });
        }
        assert_eq!((connack(&mut n, 1), n.closed.get(&1).copied()), expected, "{failures} failures");
    }
}

#[test]
fn oversized_payload_from_interceptor_is_rejected_despite_fail_open() {
    let mut n = intercepted_node();
    let mut hooks = n.config.hooks.clone();
    hooks.interceptors[0].fail_open = ChannelTypes::ALL;
    n.feed_and_run(0, Input::Hooks(hooks.into()));
    n.send(1, "bob", "1", "x");
    complete_newest_hook_call(&mut n, HookResult::Allowed(Some(vec![0; limits::PAYLOAD_MAX + 1].into())));
    assert!(matches!(&n.take_frames(1)[..], [Frame::SendAck(ack)] if ack.reason == ReasonCode::SYSTEM_ERROR));
}

#[test]
fn one_sender_uses_at_most_half_of_a_low_concurrency_limit() {
    let mut n = intercepted_node();
    n.log_in(0, 3, "cat");
    let mut hooks = n.config.hooks.clone();
    hooks.interceptors[0].concurrency = 4;
    n.feed_and_run(0, Input::Hooks(hooks.into()));
    let mut calls_after_burst = |conn| {
        (0..10).for_each(|i| n.send(conn, "dan", &format!("{i}"), "x"));
        n.hook_calls.len()
    };
    assert_eq!([1, 2, 3].map(&mut calls_after_burst), [2, 4, 4]);
    while !n.hook_calls.is_empty() {
        assert!(n.hook_calls.len() <= 4);
        complete_newest_hook_call(&mut n, HookResult::Allowed(None));
    }
    assert_eq!([1, 2, 3].map(|conn| count_successful_acks(&mut n, conn)), [10; 3]);
}

#[test]
fn burst_to_slow_interceptor_is_rate_limited_instead_of_timing_out() {
    let mut n = intercepted_node();
    let mut hooks = n.config.hooks.clone();
    hooks.interceptors[0].timeout = Duration::from_secs(3);
    n.feed_and_run(0, Input::Hooks(hooks.into()));
    (0..500).for_each(|i| n.send(1, "cat", &format!("{i}"), "x"));
    // Each call takes 2.5 s. The fourth round of calls would start too late.
    for _ in 0..5 {
        (0..25).for_each(|_| n.advance(SECOND / 10));
        for (shard, id, _) in std::mem::take(&mut n.hook_calls) {
            n.feed_and_run(shard, Input::HookCompleted { id, result: HookResult::Allowed(None) });
        }
    }
    let acks = n.take_acks(1);
    let count = |reason| acks.iter().filter(|ack| ack.0 == reason).count();
    let accepted = 3 * limits::INTERCEPT_CONCURRENCY;
    assert_eq!([ReasonCode::SUCCESS, ReasonCode::RATE_LIMIT].map(count), [accepted, 500 - accepted]);
}

#[test]
fn resend_is_stored_although_the_original_times_out_at_the_interceptor() {
    let mut n = intercepted_node();
    n.hold_loads = true;
    n.send(1, "bob", "1", "x");
    n.advance(9 * SECOND + SECOND / 2);
    n.hold_loads = false;
    while n.complete_next_load() {}
    n.run_until_idle();
    n.send(1, "bob", "1", "x");
    assert_eq!(n.hook_calls.len(), 1, "the resend must wait for the original");
    n.advance(SECOND);
    complete_newest_hook_call(&mut n, HookResult::Allowed(None));
    let reasons = Vec::from_iter(n.take_acks(1).iter().map(|ack| ack.0));
    assert_eq!(reasons, [ReasonCode::SYSTEM_ERROR, ReasonCode::SUCCESS]);
    assert_eq!(n.history("bob", "ann").len(), 1);
}

#[test]
fn ban_stops_message_that_waits_for_interceptor() {
    let user = |uid: &str| ChannelKey { id: uid.into(), kind: 1 };
    let result_after = |change: &dyn Fn(&mut Node)| {
        let mut n = intercepted_node();
        n.send(1, "bob", "1", "x");
        change(&mut n);
        complete_newest_hook_call(&mut n, HookResult::Allowed(None));
        (n.take_acks(1).first().map(|ack| ack.0), n.history("bob", "ann").len())
    };
    let set_flags = |n: &mut Node, flags| n.request(SetChannel { channel: user("ann"), flags });
    let (none, change) = (ChannelFlags::default(), ListChange::Add(vec!["ann".into()]));
    assert_eq!(result_after(&|n| set_flags(n, none)), (Some(ReasonCode::SUCCESS), 1));
    assert_eq!(result_after(&|n| set_flags(n, ChannelFlags { ban: true, ..none })), (None, 0));
    let send_ban = ChannelFlags { send_ban: true, ..none };
    assert_eq!(result_after(&|n| set_flags(n, send_ban)), (Some(ReasonCode::SEND_BAN), 0));
    let deny = ChangeList { channel: user("bob"), list: ListKind::Denied, change };
    assert_eq!(result_after(&|n| n.request(deny.clone())), (Some(ReasonCode::IN_BLACKLIST), 0));
}

#[test]
fn joins_do_not_starve_second_authorization() {
    let mut n = intercepted_node();
    n.request(change_members(ListChange::Add(vec!["ann".into()])));
    for msg_no in ["1", "2", "3"] {
        n.send_bytes(1, &group_send("g", msg_no));
    }
    n.request(change_members(ListChange::Add(vec!["bob".into()])));
    n.hold_loads = true;
    allow_all(&mut n);
    // One load reads the sender's bans, and one the list entries for all three messages.
    load_during_joins(&mut n, 2);
    assert_eq!(count_successful_acks(&mut n, 1), 3);
}

#[test]
fn changes_of_own_lists_do_not_starve_second_authorization() {
    let mut n = intercepted_node();
    n.send(1, "bob", "1", "x");
    n.hold_loads = true;
    load_during_blocks(&mut n, "ann", 1);
    allow_all(&mut n);
    load_during_blocks(&mut n, "ann", 3);
    assert_eq!(count_successful_acks(&mut n, 1), 1);
}

#[test]
fn ban_stops_message_that_was_forwarded_before_it_and_reaches_interceptor_after_it() {
    let mut n = intercepted_node();
    // The SEND waits for the activation of its channel.
    n.hold_loads = true;
    n.send(1, "bob", "1", "x");
    let flags = ChannelFlags { send_ban: true, ..ChannelFlags::default() };
    call_during_loads(&mut n, SetChannel { channel: ChannelKey { id: "ann".into(), kind: 1 }, flags });
    n.hold_loads = false;
    n.run_until_idle();
    allow_all(&mut n);
    assert_eq!(n.take_acks(1)[0].0, ReasonCode::SEND_BAN);
}

#[test]
fn failed_lookup_of_bans_fails_no_other_sender() {
    let mut n = intercepted_node();
    n.request(change_members(ListChange::Add(vec!["ann".into(), "bob".into()])));
    n.send_bytes(1, &group_send("g", "1"));
    n.send_bytes(2, &group_send("g", "2"));
    n.hold_loads = true;
    allow_all(&mut n);
    let other_lookup = n.loads.pop_back().expect("each sender needs a lookup");
    n.fail_loads();
    n.loads.push_back(other_lookup);
    n.hold_loads = false;
    n.run_until_idle();
    assert_eq!((n.take_acks(1)[0].0, n.take_acks(2)[0].0), (ReasonCode::SUCCESS, ReasonCode::SYSTEM_ERROR));
}

#[test]
fn stale_load_does_not_decide_second_authorization() {
    let mut n = intercepted_node();
    n.request(change_members(ListChange::Add(vec!["ann".into(), "bob".into()])));
    n.send_bytes(2, &group_send("g", "activates the group"));
    allow_all(&mut n);
    n.hold_loads = true;
    n.send_bytes(1, &group_send("g", "1"));
    load_during_joins(&mut n, 1);
    n.hold_loads = false;
    assert_eq!(n.hook_calls.len(), 1);
    n.request(change_members(ListChange::Remove(vec!["ann".into()])));
    allow_all(&mut n);
    assert_eq!(n.take_acks(1)[0].0, ReasonCode::SUBSCRIBER_NOT_EXIST);
}

#[test]
fn unsuccessful_token_checks_are_limited_per_address() {
    let hooks = HookConfig { token_check: Some(Duration::from_secs(3)), ..HookConfig::default() };
    let mut config = ShardConfig { hooks, ..config(1) };
    config.address_limits.unauthenticated = 5;
    let mut n = Node::new(config);
    let mut conns = 1..;
    // Returns the number of token checks that 20 logins cause. Without a `result`, the client does not wait for one.
    let mut checks = |n: &mut Node, peer: &str, result: Option<HookResult>| {
        let log_in = |conn: &u64| {
            n.open_from(0, *conn, peer);
            n.send_bytes(*conn, &connect_frame("ann", "phone", "token"));
            let Some((shard, id, _)) = n.hook_calls.pop_front() else { return false };
            result.iter().for_each(|result| n.feed_and_run(shard, Input::HookCompleted { id, result: result.clone() }));
            n.close(*conn);
            true
        };
        conns.by_ref().take(20).filter(log_in).count()
    };
    let wrong = Some(HookResult::Denied(ReasonCode::AUTH_FAIL));
    assert_eq!(checks(&mut n, "10.0.0.1:1", wrong.clone()), 5);
    assert_eq!(checks(&mut n, "10.0.0.2:1", None), 5);
    assert_eq!(checks(&mut n, "10.0.0.3:1", Some(HookResult::LoggedIn { level: 0 })), 20);
    n.advance(SECOND / 50);
    assert_eq!(checks(&mut n, "10.0.0.1:1", wrong), 2);
}

/// Starts a node with an interceptor and untrusted users who have no rate limits. Bob is on connection 2.
fn strict_node() -> Node {
    let user_limits = UserLimits { messages: 0, bytes: 0, new_chats: 0, ..UserLimits::STRICT };
    let mut n = Node::new(ShardConfig { user_limits, hooks: intercepted_node().config.hooks.clone(), ..config(1) });
    n.log_in(0, 2, "bob");
    n
}

fn allow_all(n: &mut Node) {
    while !n.hook_calls.is_empty() {
        complete_newest_hook_call(n, HookResult::Allowed(None));
    }
}

#[test]
fn ten_senders_cannot_fill_channel_queue() {
    let mut n = strict_node();
    let members = (10..20).map(|conn| format!("eve{conn}").into()).chain(["bob".into()]).collect();
    let channel = ChannelKey { id: "g".into(), kind: 2 };
    n.call(ChangeList { channel, list: ListKind::Members, change: ListChange::Add(members) });
    for conn in 10..20 {
        n.log_in(0, conn, &format!("eve{conn}"));
        (0..110).for_each(|i| n.send_bytes(conn, &group_send("g", &i.to_string())));
    }
    n.send_bytes(2, &group_send("g", "mine"));
    allow_all(&mut n);
    assert_eq!(count_successful_acks(&mut n, 2), 1);
}

#[test]
fn ten_senders_cannot_fill_interceptor_queue() {
    let (mut n, payload) = (strict_node(), "x".repeat(700_000));
    for conn in 10..30 {
        n.connect(0, conn, &format!("eve{}", conn / 2), &conn.to_string());
        (0..5).for_each(|i| n.send(conn, &format!("peer{conn}"), &i.to_string(), &payload));
    }
    assert!((10..30).all(|conn| n.take_acks(conn).is_empty()), "the excess must wait at its owner");
    n.send(2, "ann", "mine", "x");
    complete_newest_hook_call(&mut n, HookResult::Allowed(None));
    assert_eq!(count_successful_acks(&mut n, 2), 1);
}
