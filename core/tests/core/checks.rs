//! What one sender or device can do to those who are asked: nothing that others would notice.

use crate::support::{Node, SECOND, config};
use std::time::Duration;
use wukong_core::api::hooks::HookAnswer;
use wukong_core::api::{ApiAnswer, ApiRequest};
use wukong_core::config::{ChannelTypes, Checker, HookConfig};
use wukong_core::ids::Receiver;
use wukong_core::{CloseReason, Input, ShardConfig, limits};
use wukong_proto::{Frame, ReasonCode};

fn checked() -> Node {
    checked_by(1)
}

fn checked_by(shards: u8) -> Node {
    let (timeout, fail_open) = (Duration::from_secs(1), ChannelTypes::Only(Vec::new()));
    let checkers =
        vec![Checker { receiver: Receiver::BEFORE_SEND, timeout, channel_types: ChannelTypes::ALL, fail_open }];
    let mut n = Node::new(ShardConfig { hooks: HookConfig { checkers, ..HookConfig::default() }, ..config(shards) });
    n.connected(0, 1, "ann");
    n.connected(0, 2, "bob");
    n
}

fn answer_newest(n: &mut Node, answer: HookAnswer) {
    let (shard, id, _) = n.hook_calls.pop_back().expect("a call");
    n.input(shard, Input::HookAnswered { id, answer });
}

fn acked(n: &mut Node, conn: u64) -> usize {
    n.take(conn)
        .iter()
        .filter(|frame| matches!(frame, Frame::SendAck(ack) if ack.reason == ReasonCode::SUCCESS))
        .count()
}

#[test]
fn a_burst_fills_neither_the_checker_nor_the_channel() {
    let mut n = checked();
    n.connect(0, 3, "ann", "other");
    (0..1_000).for_each(|i| n.send(1 + 2 * (i % 2), "bob", &format!("{i}"), "x"));
    assert_eq!(n.hook_calls.len(), limits::CHECKS_AT_ONCE);
    n.send(2, "ann", "b", "x");
    answer_newest(&mut n, HookAnswer::Allowed(None));
    assert_eq!(acked(&mut n, 2), 1);
    while !n.hook_calls.is_empty() {
        answer_newest(&mut n, HookAnswer::Allowed(None));
    }
    assert_eq!(acked(&mut n, 1) + acked(&mut n, 3), limits::CHECKS_IN_CHANNEL_MAX);
}

#[test]
fn one_sender_leaves_room_at_the_checker_however_many_shards_ask() {
    let mut n = checked_by(8);
    (0..1_000).for_each(|i| n.send(1, &format!("peer{i}"), &format!("{i}"), "x"));
    assert!((200..=256).contains(&n.hook_calls.len()), "{} calls", n.hook_calls.len());
}

#[test]
fn one_sender_opens_the_breaker_for_nobody_else() {
    let mut n = checked();
    n.connected(0, 3, "cat");
    (0..10).for_each(|i| n.send(1, "bob", &format!("{i}"), "x"));
    n.pass(SECOND);
    n.send(1, "bob", "a", "x");
    assert_eq!(n.hook_calls.len(), 10);
    n.send(2, "ann", "b", "x");
    assert_eq!(n.hook_calls.len(), 11);
    n.pass(SECOND);
    n.send(3, "ann", "c", "x");
    assert_eq!(n.hook_calls.len(), 11, "two senders open it for all");
}

#[test]
fn a_device_that_is_signed_out_while_its_token_is_judged_stays_out() {
    let hooks = HookConfig { token_check: Some(Duration::from_secs(3)), ..HookConfig::default() };
    let mut n = Node::new(ShardConfig { hooks, ..config(1) });
    n.connect(0, 1, "ann", "phone");
    assert_eq!(n.call(ApiRequest::QuitDevices { uid: "ann".into(), flags: vec![0, 1, 2] }), ApiAnswer::Done);
    answer_newest(&mut n, HookAnswer::LoggedIn { level: 1 });
    assert_eq!((n.take(1), n.closed.get(&1)), (Vec::new(), Some(&CloseReason::ConnectUnavailable)));
}

#[test]
fn a_payload_that_a_checker_made_too_long_does_not_pass_as_it_was() {
    let mut n = checked();
    let mut hooks = n.config.hooks.clone();
    hooks.checkers[0].fail_open = ChannelTypes::ALL;
    n.input(0, Input::Hooks(hooks.into()));
    n.send(1, "bob", "1", "x");
    answer_newest(&mut n, HookAnswer::Allowed(Some(vec![0; limits::PAYLOAD_MAX + 1].into())));
    assert!(matches!(&n.take(1)[..], [Frame::SendAck(ack)] if ack.reason == ReasonCode::SYSTEM_ERROR));
}
