//! Tests redelivery. A message is *distributed* once it has been handed to the shards that deliver it to its
//! recipients. After a restart, the server delivers a message again unless the disk records that the message was
//! distributed.
//!
//! Redelivery must not disconnect a client that keeps reading. Messages that were distributed before a graceful
//! shutdown must not be redelivered.

use crate::support::*;
use wukong_core::api::{ApiResponse, ChangeList, ListChange};
use wukong_core::ids::ChannelKey;
use wukong_core::store::keys;
use wukong_core::store::lists::ListKind;
use wukong_core::store::{Family, Query};
use wukong_core::{CloseReason, Input, ShardConfig, limits};

const ALICE: u64 = 1;
const BOB: u64 = 2;
const CAROL: u64 = 3;

/// Returns a config with small output buffers. At 20 KB of buffered output (about 20 messages), a client is *lagging*:
/// the server stops writing messages to it until the buffer drains. At 40 KB, the connection is closed.
fn small_buffer_config(shards: u8) -> ShardConfig {
    ShardConfig { outbound_lagging: 20_000, outbound_max: 40_000, ..config(shards) }
}

/// Starts a node with Alice logged in on the first shard and Bob on the last.
fn node_with_users(shards: u8) -> Node {
    let mut n = Node::new(small_buffer_config(shards));
    n.log_in(0, ALICE, "alice");
    n.log_in(usize::from(shards) - 1, BOB, "bob");
    n
}

/// Sends `count` messages from Alice. The connections in `readers` drain their sockets after each one.
fn send_messages(n: &mut Node, to: &str, count: u64, readers: &[u64]) {
    let payload = "much to read ".repeat(50);
    for i in 0..count {
        n.send(ALICE, to, &format!("{to} {i}"), &payload);
        readers.iter().for_each(|r| n.drain_socket(*r));
    }
}

/// Returns the number of channels that are marked as dirty on disk. A restart checks these channels for messages to
/// redeliver.
fn dirty_rows(n: &Node) -> usize {
    let is_dirty_key = |key: &[u8]| key.get(2) == Some(&keys::table::DIRTY);
    n.disk.0.keys().filter(|(family, key)| *family == Family::Raft && is_dirty_key(key)).count()
}

fn shut_down(n: &mut Node) {
    for shard in 0..n.shards.len() {
        n.feed(shard, Input::Shutdown);
    }
    n.run_until_idle();
}

fn is_stopped(n: &Node) -> bool {
    n.shards.iter().flatten().all(|s| s.view().is_stopped())
}

/// Shuts the node down, and advances the clock until it has stopped. Panics if that takes more than 200 ms.
fn shut_down_and_wait(n: &mut Node) {
    shut_down(n);
    let deadline = n.now.mono.0 + SECOND / 5;
    while !is_stopped(n) {
        assert!(n.now.mono.0 < deadline, "the shutdown must not wait for the end of its grace period");
        n.advance(SECOND / 100);
    }
}

/// Restarts the node and holds all reads of channel logs, so that redelivery cannot start yet.
fn restart_holding_log_reads(n: Node) -> Node {
    let mut n = Node::unstarted(n.disk, n.incarnation + 1, n.config, n.now.wall.0);
    n.hold_loads = true;
    n.boot_all();
    complete_non_log_loads(&mut n);
    assert!(n.is_ready());
    n
}

/// Completes all held loads (storage reads), except those that read a channel log.
fn complete_non_log_loads(n: &mut Node) {
    let is_log_query = |query: &Query| matches!(query, Query::Range { family: Family::Log, .. });
    while let Some(index) = n.loads.iter().position(|(_, _, load)| !load.queries.iter().any(is_log_query)) {
        n.complete_load_at(index);
        n.run_until_idle();
    }
}

/// Drains the socket until no more RECVs arrive. Returns them as (seq, DUP flag).
fn read_all(n: &mut Node, conn: u64) -> Vec<(u64, bool)> {
    let mut received = Vec::new();
    loop {
        n.drain_socket(conn);
        let more = n.take_recvs(conn);
        if more.is_empty() {
            return received;
        }
        received.extend(more);
    }
}

#[test]
fn client_reconnecting_during_redelivery_receives_all_messages() {
    for shards in [1, 4] {
        let mut n = node_with_users(shards);
        send_messages(&mut n, "bob", 250, &[ALICE, BOB]);
        let mut n = restart_holding_log_reads(n);
        n.open(0, BOB);
        n.send_bytes(BOB, &connect_frame("bob", "dev", ""));
        complete_non_log_loads(&mut n);
        assert_eq!(n.take_frames(BOB).len(), 1, "expected only the CONNACK");
        n.hold_loads = false;
        n.run_until_idle();
        let received = read_all(&mut n, BOB);
        assert_eq!(n.closed.get(&BOB), None);
        let seqs: Vec<u64> = received.iter().map(|(seq, _)| *seq).collect();
        assert_eq!(seqs, (1..=250).collect::<Vec<_>>(), "with {shards} shards");
        assert!(received.iter().all(|(_, dup)| *dup), "redelivered messages must have the DUP flag");
    }
}

#[test]
fn burst_does_not_close_reading_client() {
    for shards in [1, 4] {
        let mut n = node_with_users(shards);
        send_messages(&mut n, "bob", 1, &[ALICE, BOB]);
        n.take_recvs(BOB);
        // All deliveries are produced before Bob's socket accepts any bytes.
        let burst: Vec<u8> =
            (0..200).flat_map(|i| send_frame_with_seq(i, "bob", &format!("burst {i}"), &"x".repeat(1_000))).collect();
        n.send_bytes(ALICE, &burst);
        assert_eq!(read_all(&mut n, BOB), (2..=201).map(|seq| (seq, false)).collect::<Vec<_>>());
        assert_eq!(n.closed.get(&BOB), None);
    }
}

#[test]
fn graceful_shutdown_leaves_nothing_to_redeliver() {
    for shards in [1, 4] {
        let mut n = node_with_users(shards);
        n.log_in(0, CAROL, "carol");
        let channel = ChannelKey { id: "g".into(), kind: 2 };
        let change = ListChange::Add(vec!["alice".into(), "bob".into(), "carol".into()]);
        assert_eq!(n.call(ChangeList { channel, list: ListKind::Members, change }), ApiResponse::Done);
        n.send_bytes(ALICE, &group_send("g", "hello"));
        send_messages(&mut n, "bob", 30, &[ALICE, BOB]);
        send_messages(&mut n, "carol", 3, &[ALICE, CAROL]);
        assert!(dirty_rows(&n) >= 3);
        shut_down(&mut n);
        assert!(is_stopped(&n));
        assert_eq!(dirty_rows(&n), 0, "every channel must be quiesced");

        let mut n = restart_holding_log_reads(n);
        n.hold_loads = false;
        n.log_in(0, BOB, "bob");
        n.log_in(0, CAROL, "carol");
        n.advance(SECOND);
        assert_eq!((n.take_recvs(BOB), n.take_recvs(CAROL)), (vec![], vec![]));
        assert_eq!(n.channel_count(), 0, "the restart must not activate any channel");
        n.log_in(0, ALICE, "alice");
        send_messages(&mut n, "bob", 1, &[ALICE, BOB]);
        assert_eq!(n.take_recvs(BOB), [], "a resend must be deduplicated, not delivered");
        n.send(ALICE, "bob", "new", "new");
        assert_eq!(n.take_recvs(BOB), [(31, false)]);
    }
}

#[test]
fn shutdown_after_crash_quiesces_channel_that_has_nothing_to_redeliver() {
    let mut n = node_with_users(1);
    // The second message prevents the early quiescing that follows an isolated message.
    ["hello", "again"].into_iter().for_each(|text| n.send(ALICE, "bob", text, text));
    // The head row now records that the whole log is committed, so the next leader delays its epoch marker.
    n.idle_for_secs(2);
    let mut n = n.crash_and_restart();
    assert_eq!((dirty_rows(&n), n.channel_count()), (1, 1));
    shut_down_and_wait(&mut n);
    assert_eq!(dirty_rows(&n), 0);
}

#[test]
fn shutdown_after_crash_quiesces_channel_that_starts_loading_during_shutdown() {
    let mut config = ShardConfig { slots: 1, ..config(1) };
    config.page_sizes.dirty_activations = 1;
    let mut n = Node::new(config);
    n.log_in(0, ALICE, "alice");
    ["bob", "carol"].into_iter().for_each(|to| n.send(ALICE, to, to, "hello"));
    let mut n = n.crash_and_restart();
    // The second channel is activated in the same turn as the second flush pass.
    assert_eq!((dirty_rows(&n), n.channel_count()), (2, 1));
    shut_down_and_wait(&mut n);
    assert_eq!(dirty_rows(&n), 0);
}

#[test]
fn shutdown_flushes_channel_that_becomes_leader_after_the_last_pass() {
    let mut n = Node::new(ShardConfig { slots: 1, ..config(1) });
    n.log_in(0, ALICE, "alice");
    n.send(ALICE, "bob", "hello", "hello");
    let mut n = Node::unstarted(n.disk, n.incarnation + 1, n.config, n.now.wall.0);
    n.hold_loads = true;
    n.boot_all();
    while n.channel_count() == 0 {
        assert!(n.complete_next_load());
        n.run_until_idle();
    }
    // The channel stops, and is activated again later.
    n.fail_loads();
    n.hold_loads = false;
    shut_down_and_wait(&mut n);
    let activated = n.counter("channels_activated");
    for _ in 0..800 {
        n.advance(SECOND / 100);
        let is_flushed = n.shards.iter().flatten().all(|shard| shard.view().is_flushed());
        if is_flushed && n.counter("channels_activated") > activated {
            return assert_eq!(dirty_rows(&n), 0);
        }
    }
    panic!("the channel was not activated and flushed");
}

#[test]
fn shutdown_waits_for_in_flight_pushes_until_grace_period_ends() {
    // A *push* carries messages from the channel's shard to the recipient's shard. While shard messages are held, a
    // push to another shard stays in flight.
    let mut n = Node::new(small_buffer_config(2));
    let (from, to) = (n.uid_on_shard(0, "a"), n.uid_on_shard(1, "b"));
    n.log_in(0, ALICE, &from);
    n.log_in(1, BOB, &to);
    n.send(ALICE, &to, "first", "first");
    n.hold_shard_msgs = true;
    n.send(ALICE, &to, "second", "second");
    let channel_shard = n.shard_for_key(&wukong_core::ids::channel::compose(&from, &to));
    while n.deliver_shard_msg(1 - channel_shard, channel_shard) {}
    if channel_shard == 1 {
        while n.deliver_shard_msg(0, 1) {}
    }
    shut_down(&mut n);
    n.advance(SECOND);
    assert!(!is_stopped(&n));
    n.advance(limits::SHUTDOWN_GRACE.as_nanos() as u64);
    n.hold_shard_msgs = false;
    n.run_until_idle();
    assert!(is_stopped(&n), "the shutdown must abandon the remaining work after the grace period");
    assert_eq!(n.closed[&BOB], CloseReason::Stopping);
}

#[test]
fn shutdown_waits_for_pending_writes() {
    let mut n = node_with_users(1);
    let count = 40;
    for i in 0..count {
        n.send(ALICE, &format!("u{i}"), "hello", "hello");
        n.drain_socket(ALICE);
    }
    n.hold_writes = true;
    shut_down(&mut n);
    // One write is in flight. The shard must not report that it has stopped until that write is durable.
    assert_eq!((n.held_writes.len(), is_stopped(&n)), (1, false));
    n.release_writes();
    assert!(is_stopped(&n));
    assert_eq!(dirty_rows(&n), 0);
}

#[test]
fn member_in_stopped_slot_does_not_block_distribution() {
    let slot_of = |key: &str| wukong_core::ids::slot_of(key, 64);
    let stopped = slot_of("bob");
    assert!(["alice", "carol", "g"].iter().all(|key| slot_of(key) != stopped));
    let mut n = Node::new(config(2));
    let channel = ChannelKey { id: "g".into(), kind: 2 };
    let change = ListChange::Add(vec!["alice".into(), "bob".into(), "carol".into()]);
    assert_eq!(n.call(ChangeList { channel: channel.clone(), list: ListKind::Members, change }), ApiResponse::Done);

    let mut n = Node::unstarted(n.disk, n.incarnation + 1, n.config, n.now.wall.0);
    n.unreadable_prefix = Some((Family::Raft, keys::singleton(stopped, keys::table::HARD_STATE).to_vec()));
    n.boot_all();
    assert!(n.is_ready());
    n.connect(0, BOB, "bob", "dev");
    n.advance(3 * SECOND);
    assert_eq!(n.closed.get(&BOB), Some(&CloseReason::ConnectUnavailable), "the login must not time out");
    n.log_in(0, ALICE, "alice");
    n.log_in(1, CAROL, "carol");
    n.send_bytes(ALICE, &group_send("g", "hello"));
    assert_eq!(n.take_recvs(CAROL), [(1, false)]);
    let seqs = n.shards.iter().flatten().find_map(|shard| shard.view().channel_seqs(&channel));
    assert_eq!(seqs, Some((1, 1)), "the message must count as distributed");
}

/// The head row still has the checkpoint that was written before the second message.
#[test]
fn message_after_quiescing_survives_crash() {
    let mut n = node_with_users(1);
    n.send(ALICE, "bob", "first", "first");
    n.idle_for_secs(2);
    assert_eq!(dirty_rows(&n), 0);
    n.send(ALICE, "bob", "second", "second");
    let mut n = n.crash_and_restart();
    n.log_in(0, ALICE, "alice");
    n.send(ALICE, "bob", "third", "third");
    assert_eq!(n.history("alice", "bob"), [(1, "first".into()), (2, "second".into()), (3, "third".into())]);
}
