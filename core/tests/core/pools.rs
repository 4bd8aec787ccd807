//! Tests the metrics of the queues and handlers of the user, channel and pusher pools.

use crate::support::*;
use std::sync::atomic::{AtomicU64, Ordering};
use wukong_core::limits::CHANNEL_QUEUE_MAX;
use wukong_core::pools::HandlerMetrics;
use wukong_core::state_machine::MetricsSnapshot;
use wukong_proto::ReasonCode;

fn metrics(n: &Node) -> MetricsSnapshot {
    n.shards[0].as_ref().unwrap().view().metrics()
}

fn handler(n: &Node, chain: &str, name: &str) -> HandlerMetrics {
    metrics(n).handlers.into_iter().find(|h| (h.chain, h.handler) == (chain, name)).unwrap()
}

/// Returns the handlers that have errors, as (chain, handler, errors).
fn errors(n: &Node) -> Vec<(&'static str, &'static str, u64)> {
    metrics(n).handlers.iter().filter(|h| h.errors > 0).map(|h| (h.chain, h.handler, h.errors)).collect()
}

fn queue_length(n: &Node, pool: &str, name: &str) -> usize {
    metrics(n).queues.iter().find(|q| (q.pool, q.queue) == (pool, name)).unwrap().peak_length(n.now.mono)
}

/// Returns a node with one shard, on which Alice (connection 1) has sent one message to Bob (connection 2).
fn node_with_chat() -> Node {
    let mut n = Node::new(config(1));
    n.log_in(0, 1, "alice");
    n.log_in(0, 2, "bob");
    n.send(1, "bob", "first", "hi");
    assert_eq!(n.take_acks(1)[0].0, ReasonCode::SUCCESS);
    n
}

#[test]
fn delivered_message_passes_every_handler_without_errors() {
    let n = node_with_chat();
    let unused: Vec<_> =
        metrics(&n).handlers.iter().filter(|h| h.calls == 0 && h.chain != "sub").map(|h| h.handler).collect();
    assert_eq!(unused, ["confirm_wait"], "only a cluster confirms pushes");
    assert_eq!(errors(&n), []);
    assert_eq!(queue_length(&n, "pusher", "pushes"), 1);
}

#[test]
fn rejection_is_counted_only_for_the_handler_that_rejected() {
    let mut n = node_with_chat();
    n.send(1, "bob", &"n".repeat(1_000), "the client_msg_no is too long");
    n.send_bytes(1, &group_send("no-such-group", "a"));
    n.send(1, "bob", "first", "another payload");
    n.send(1, "bob", "first", "yet another payload");
    assert_eq!(errors(&n), [("send", "validate", 1), ("channel", "authorize", 1), ("channel", "dedup", 2)]);
}

#[test]
fn login_without_token_is_counted_as_authentication_error() {
    let mut n = Node::new(wukong_core::ShardConfig { token_auth: true, ..config(1) });
    n.connect(0, 1, "eve", "dev");
    assert_eq!(errors(&n), [("login", "authenticate", 1)]);
}

#[test]
fn full_channel_queue_raises_gauge_and_warns_once() {
    let mut n = node_with_chat();
    n.hold_writes = true;
    for conn in 3..6 {
        n.log_in(0, conn, "alice");
        n.send_bytes(conn, &send_frame("bob", "", "x").repeat(CHANNEL_QUEUE_MAX / 2));
    }
    assert_eq!(queue_length(&n, "channel", "sends"), CHANNEL_QUEUE_MAX);
    assert_eq!(n.queue_warnings, [("channel", "sends", CHANNEL_QUEUE_MAX * 8 / 10)]);
    assert!(matches!(errors(&n)[..], [("channel", "enqueue", 1..)]), "{:?}", errors(&n));
    n.release_writes();
    n.idle_for_secs(31);
    assert_eq!(queue_length(&n, "channel", "sends"), 0);
}

#[test]
fn wait_for_commit_is_measured_with_input_times() {
    let mut n = node_with_chat();
    n.hold_writes = true;
    n.send(1, "bob", "second", "hi");
    n.advance(SECOND / 5);
    n.release_writes();
    let commit = handler(&n, "channel", "commit_wait");
    assert_eq!((commit.calls, commit.sum_ns), (2, u128::from(SECOND / 5)));
}

#[test]
fn stopwatch_times_a_sample_of_the_calls() {
    static NANOS: AtomicU64 = AtomicU64::new(0);
    let mut n = node_with_chat();
    assert_eq!(handler(&n, "send", "validate").sum_ns, 0, "nothing is timed without a stopwatch");
    n.shards[0] = n.shards[0].take().map(|shard| shard.with_stopwatch(|| NANOS.fetch_add(100, Ordering::Relaxed)));
    n.send_bytes(1, &send_frame("bob", "", "x").repeat(300));
    let validate = handler(&n, "send", "validate");
    assert_eq!((validate.calls, validate.buckets[0], validate.sum_ns), (301, 2, 200));
}
