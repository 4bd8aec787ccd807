//! Tests the daily budget of stored bytes.

use crate::receipts::message;
use crate::support::{Node, SECOND, config, transient_send};
use crate::updates::{edit, recall};
use wukong_core::ShardConfig;
use wukong_core::api::{ApiResponse, AuthorRule, ChangeSystemUids, SendRequest, UpdateMessage};
use wukong_core::config::UserLimits;
use wukong_core::error::ErrorCode;
use wukong_proto::ReasonCode;

const EXCEEDED: ReasonCode = ReasonCode::STORAGE_QUOTA_EXCEEDED;

/// Starts a node with two shards. Alice has the connection 1 on shard 0.
fn node(daily_bytes: u64) -> Node {
    let user_limits = UserLimits { daily_bytes, strict: true, ..UserLimits::NONE };
    let mut n = Node::new(ShardConfig { user_limits, ..config(2) });
    n.log_in(0, 1, "alice");
    n
}

/// Sends Bob `count` messages of `bytes` without a `client_msg_no`. Returns how many of them were stored.
fn send_many(n: &mut Node, conn: u64, count: usize, bytes: usize) -> usize {
    (0..count).for_each(|_| n.send(conn, "bob", "", &"x".repeat(bytes)));
    let acks = n.take_acks(conn);
    assert!(acks.len() == count && acks.iter().all(|ack| [ReasonCode::SUCCESS, EXCEEDED].contains(&ack.0)), "{acks:?}");
    acks.iter().filter(|ack| ack.0 == ReasonCode::SUCCESS).count()
}

fn open_device(n: &mut Node, shard: usize, conn: u64) {
    n.connect(shard, conn, "alice", &format!("device {conn}"));
    n.take_frames(conn);
}

fn by_user(request: UpdateMessage) -> UpdateMessage {
    UpdateMessage { author_rule: Some(AuthorRule { window_ms: u64::MAX }), ..request }
}

#[test]
fn exceeded_budget_rejects_stored_messages_on_all_connections_until_it_refills() {
    for (first_shard, second_shard) in [(0, 1), (1, 0)] {
        let mut n = node(10_500);
        open_device(&mut n, first_shard, 2);
        open_device(&mut n, second_shard, 3);
        assert_eq!(send_many(&mut n, 2, 15, 744), 11);
        assert_eq!(send_many(&mut n, 3, 1, 1), 0);
        assert_eq!(n.counter("storage_quota_refusals"), 5);
        n.send_bytes(3, &transient_send("bob", "transient"));
        assert_eq!(n.take_acks(3)[0].0, ReasonCode::SUCCESS);
        assert_eq!(n.history("bob", "alice").len(), 11);
        n.advance(43_200 * SECOND);
        open_device(&mut n, first_shard, 4);
        assert_eq!(send_many(&mut n, 4, 15, 744), 5);
    }
}

#[test]
fn login_on_another_shard_does_not_reset_the_budget() {
    let mut n = node(10_500);
    assert_eq!(send_many(&mut n, 1, 15, 744), 11);
    n.close(1);
    n.idle_for_secs(60);
    open_device(&mut n, 1, 2);
    assert_eq!(send_many(&mut n, 2, 1, 1), 0);
}

#[test]
fn closed_connection_is_charged_for_less_than_a_batch() {
    let mut n = node(1_024_500);
    assert_eq!(send_many(&mut n, 1, 20, 50_744), 20);
    let stored = (2..20).map(|conn| {
        open_device(&mut n, conn as usize % 2, conn);
        let count = send_many(&mut n, conn, 1, 244);
        n.close(conn);
        count
    });
    assert_eq!(stored.sum::<usize>(), 10);
}

#[test]
fn backend_and_system_accounts_are_exempt() {
    let mut n = node(1_000);
    assert_eq!(send_many(&mut n, 1, 2, 2_000), 1);
    for check in [false, true] {
        assert_eq!(n.request(SendRequest { check, ..message("alice", ("bob", 1)) }).reason, ReasonCode::SUCCESS);
    }
    n.request(ChangeSystemUids { uids: vec!["alice".into()], add: true });
    assert_eq!(send_many(&mut n, 1, 5, 2_000), 5);
}

#[test]
fn edits_use_the_budget_and_a_recall_needs_none() {
    let mut n = node(10_000);
    n.send(1, "bob", "1", "x");
    let id = n.take_acks(1)[0].2;
    let large_edit = |version: u64| by_user(edit(id, version, &version.to_string().repeat(6_000)));
    (0..2).for_each(|version| _ = n.request(large_edit(version)));
    assert_eq!(n.call(large_edit(2)), ApiResponse::Refused(ErrorCode::StorageQuotaExceeded.into()));
    assert_eq!(send_many(&mut n, 1, 1, 1), 0);
    assert_eq!(n.request(large_edit(1)).revision.version, 2, "a retry is free");
    n.request(edit(id, 2, "by the backend"));
    assert!(n.request(by_user(recall(id))).revision.is_recalled);
}

#[test]
fn chats_that_transient_messages_create_use_the_budget_and_are_then_throttled() {
    let user_limits = UserLimits { daily_bytes: 10_500, strict: true, new_chats: 10, ..UserLimits::NONE };
    let mut n = Node::new(ShardConfig { user_limits, ..config(2) });
    n.log_in(0, 1, "alice");
    let created = (0..40).map(|peer| {
        n.send_bytes(1, &transient_send(&format!("peer{peer}"), "typing"));
        n.advance(SECOND / 5);
        n.take_acks(1).len()
    });
    let created: usize = created.sum();
    assert!((11..20).contains(&created), "{created}");
}
