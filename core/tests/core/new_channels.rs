//! Tests the rows and slot entries with which a channel starts.

use crate::support::{Node, SECOND, config};
use wukong_core::ShardConfig;
use wukong_core::store::Family;
use wukong_core::store::keys::table;
use wukong_proto::ReasonCode;

const ALICE: u64 = 1;

fn start() -> Node {
    let mut n = Node::new(ShardConfig { slots: 1, ..config(1) });
    n.log_in(0, ALICE, "alice");
    n
}

fn restart(n: Node) -> Node {
    let mut n = n.crash_and_restart();
    n.advance(SECOND);
    n.log_in(0, ALICE, "alice");
    n
}

/// Sends a message from Alice, and returns the number of slot entries that it causes.
fn send(n: &mut Node, to: &str, msg_no: &str) -> u64 {
    let before = n.counter("slot_entries");
    n.send(ALICE, to, msg_no, msg_no);
    assert_eq!(n.take_acks(ALICE).pop().map(|ack| ack.0), Some(ReasonCode::SUCCESS));
    n.counter("slot_entries") - before
}

fn row_count(n: &Node, table: u8) -> usize {
    n.disk.0.keys().filter(|(family, key)| *family == Family::Meta && key[2] == table).count()
}

fn lose_memberships(n: &mut Node) {
    n.disk.0.retain(|(family, key), _| *family != Family::Meta || key[2] != table::MEMBERSHIP);
}

#[test]
fn distributed_message_replaces_the_directory_flag() {
    let mut n = start();
    send(&mut n, "bob", "m1");
    n.idle_for_secs(2);
    let mut n = restart(n);
    assert_eq!((send(&mut n, "bob", "m2"), row_count(&n, table::CHANNEL_META)), (0, 0));
}

#[test]
fn undistributed_message_does_not_prove_membership_rows() {
    for skipped in [0, 1_000] {
        let mut n = start();
        n.config.seq_skip.count = skipped;
        let mut n = restart(n);
        send(&mut n, "bob", "m1");
        lose_memberships(&mut n);
        assert_eq!(row_count(&restart(n), table::MEMBERSHIP), 2);
    }
}

#[test]
fn restored_channel_requests_membership_rows_once() {
    let mut n = start();
    send(&mut n, "bob", "m1");
    n.idle_for_secs(2);
    lose_memberships(&mut n);
    n.config.seq_skip.restored_indexes = vec![u64::MAX];
    let mut n = restart(n);
    send(&mut n, "bob", "m2");
    assert_eq!(row_count(&n, table::MEMBERSHIP), 2);
    n.idle_for_secs(2);
    assert_eq!(send(&mut restart(n), "bob", "m3"), 0);
}

#[test]
fn channel_numbers_are_not_reused_after_restart() {
    let mut n = start();
    send(&mut n, "bob", "m1");
    send(&mut n, "carol", "m2");
    let mut n = restart(n);
    send(&mut n, "dave", "m3");
    assert_eq!(n.disk.0.keys().filter(|(family, _)| *family == Family::Log).count(), 3);
}

#[test]
fn channels_of_one_turn_share_an_entry_for_their_membership_rows() {
    let mut n = start();
    send(&mut n, "bob", "m1");
    let before = n.counter("slot_entries");
    n.hold_loads = true;
    (0..4).for_each(|i| n.send(ALICE, &format!("u{i}"), "m1", "text"));
    n.hold_loads = false;
    n.run_until_idle();
    assert_eq!(n.take_acks(ALICE).iter().filter(|ack| ack.0 == ReasonCode::SUCCESS).count(), 4);
    assert_eq!((n.counter("slot_entries") - before, row_count(&n, table::MEMBERSHIP)), (4 + 1, 2 + 8));
}
