//! The comparison of a resent payload with the stored hash (semantics 4.8.3).

use crate::support::{Node, config};
use wukong_core::store::Family;
use wukong_core::store::keys::table;
use wukong_core::store::record::{dedup_hash, payload_hash};
use wukong_core::store::rows::{DedupRow, RowFormat};
use wukong_proto::ReasonCode;

#[test]
fn resend_matches_the_hash_from_an_older_backup() {
    let mut n = Node::new(config(1));
    n.log_in(0, 1, "alice");
    n.send(1, "bob", "m1", "hello");
    let first = n.take_acks(1);
    assert_eq!(first[0].0, ReasonCode::SUCCESS);
    n.idle_for_secs(5);
    let (_, row) =
        n.disk.0.iter_mut().find(|((family, key), _)| *family == Family::Index && key[2] == table::DEDUP).unwrap();
    let stored = DedupRow::decode(&row.clone().into()).unwrap();
    assert_eq!(stored.payload_hash, dedup_hash(b"hello"));
    *row = DedupRow { payload_hash: payload_hash(b"hello"), ..stored }.to_bytes().to_vec();

    let mut n = n.crash_and_restart();
    n.log_in(0, 1, "alice");
    n.send(1, "bob", "m1", "hello");
    assert_eq!(n.take_acks(1), first);
    n.send(1, "bob", "m1", "other");
    assert_ne!(n.take_acks(1)[0].0, ReasonCode::SUCCESS);
}

/// Returns a node that has restarted since Alice sent `m1`, and whose loads do not complete. Also returns that SENDACK.
fn node_with_held_lookups() -> (Node, (ReasonCode, u64, i64)) {
    let mut n = Node::new(config(1));
    n.log_in(0, 1, "alice");
    n.send(1, "bob", "m1", "hello");
    let first = n.take_acks(1)[0];
    n.idle_for_secs(5);
    let mut n = n.crash_and_restart();
    n.log_in(0, 1, "alice");
    n.send(1, "bob", "m2", "loads the channel");
    n.take_acks(1);
    n.hold_loads = true;
    (n, first)
}

#[test]
fn conflicting_send_does_not_delay_the_lookups_of_later_sends() {
    let (mut n, _) = node_with_held_lookups();
    let loads = n.counter("dedup_loads");
    n.send(1, "bob", "m3", "one text");
    n.send(1, "bob", "m3", "another text");
    n.send(1, "bob", "m4", "hello");
    assert_eq!(n.counter("dedup_loads"), loads + 3);
    n.hold_loads = false;
    n.run_until_idle();
    let mut reasons = Vec::from_iter(n.take_acks(1).iter().map(|ack| ack.0));
    reasons.sort_by_key(|reason| reason.0);
    assert_eq!(reasons, [ReasonCode::SUCCESS, ReasonCode::SUCCESS, ReasonCode::NOT_ALLOW_SEND]);
}

#[test]
fn resend_is_acked_while_a_conflicting_send_waits_for_its_lookup() {
    let (mut n, first) = node_with_held_lookups();
    n.send(1, "bob", "m1", "another text");
    n.send(1, "bob", "m1", "hello");
    n.hold_loads = false;
    n.run_until_idle();
    let acks = n.take_acks(1);
    // A SENDACK reports the conflict as `NOT_ALLOW_SEND`.
    assert_eq!((acks[0].0, acks[1]), (ReasonCode::NOT_ALLOW_SEND, first));
}
