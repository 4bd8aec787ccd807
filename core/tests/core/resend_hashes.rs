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

#[test]
fn resend_is_acked_while_a_conflicting_send_waits_for_its_lookup() {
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
    n.send(1, "bob", "m1", "another text");
    n.send(1, "bob", "m1", "hello");
    n.hold_loads = false;
    n.run_until_idle();
    let acks = n.take_acks(1);
    // A SENDACK reports the conflict as `NOT_ALLOW_SEND`.
    assert_eq!((acks[0].0, acks[1]), (ReasonCode::NOT_ALLOW_SEND, first));
}
