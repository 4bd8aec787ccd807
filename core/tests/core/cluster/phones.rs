//! Tests cluster faults as the Flutter SDK 1.7.9 and the Android SDK 1.5.5 see them. Neither resends a message after
//! `RateLimit` or `SystemError`, and Flutter never repeats a login.

use super::Cluster;
use crate::jwt::connack;
use crate::support::{SECOND, flutter_connect_frame};
use std::time::Duration;
use wukong_core::{CloseReason, Input};
use wukong_proto::ReasonCode;

fn isolate(c: &mut Cluster, n: usize) {
    (1..3).for_each(|offset| c.partition(n, (n + offset) % 3));
}

fn connect_flutter(c: &mut Cluster, n: usize, conn: u64) {
    c.node(n).open(0, conn);
    c.node(n).send_bytes(conn, &flutter_connect_frame("alice"));
}

#[test]
fn flutter_login_waits_for_a_majority_and_always_gets_a_result() {
    let mut c = Cluster::new(3, 1);
    let owner = (c.wait_for_leader() + 1) % 3;
    c.advance(SECOND);
    isolate(&mut c, owner);
    connect_flutter(&mut c, owner, 1);
    c.advance(7 * SECOND);
    connect_flutter(&mut c, owner, 2);
    assert_eq!([1, 2].map(|conn| connack(c.node(owner), conn)), [None, None]);
    c.advance(4 * SECOND);
    c.heal();
    c.advance(3 * SECOND);
    let expected = [ReasonCode::SYSTEM_ERROR, ReasonCode::SUCCESS].map(Some);
    assert_eq!([1, 2].map(|conn| connack(c.node(owner), conn)), expected);
}

/// Sends more messages than a channel's queue holds while `fault` hits the leader. Some are in flight at that moment.
fn assert_failover_fails_no_send(fault: impl FnOnce(&mut Cluster, usize)) {
    let mut c = Cluster::with_config(3, 1, |config| config.user_limits.messages = 0);
    let leader = c.wait_for_leader();
    let owner = (leader + 1) % 3;
    (1..=3).for_each(|conn| c.node(owner).connect(0, conn, "alice", &format!("dev{conn}")));
    c.advance(SECOND);
    assert_eq!(c.send_acked(owner, 1, "bob", "first").0, ReasonCode::SUCCESS);
    let texts = |conn: u64| (0..400).map(move |i| format!("{conn}-{i}"));
    let send = |c: &mut Cluster, conn: u64| texts(conn).for_each(|text| c.node(owner).send(conn, "bob", &text, &text));
    send(&mut c, 1);
    c.forward_frames(owner);
    c.forward_frames(leader);
    fault(&mut c, leader);
    (2..=3).for_each(|conn| send(&mut c, conn));
    c.advance(8 * SECOND);
    for conn in 1..=3 {
        let reasons: Vec<_> = c.node(owner).take_acks(conn).into_iter().map(|ack| ack.0).collect();
        assert_eq!(reasons, [ReasonCode::SUCCESS; 400]);
        let stored = c.log_rows(owner).into_iter().map(|row| row.2);
        assert!(stored.filter(|text| text.starts_with(&format!("{conn}-"))).eq(texts(conn)), "once and in order");
    }
}

#[test]
fn killed_leader_fails_no_send() {
    assert_failover_fails_no_send(Cluster::crash);
}

#[test]
fn partitioned_leader_fails_no_send() {
    assert_failover_fails_no_send(isolate);
    assert_failover_fails_no_send(Cluster::freeze);
}

#[test]
fn stopping_leader_fails_no_send() {
    assert_failover_fails_no_send(|c, leader| c.feed_all_shards(leader, &Input::Shutdown));
}

#[test]
fn isolated_node_closes_a_phone_instead_of_failing_its_send() {
    // The SEND times out before the node closes its clients, as it does if the partition is detected late.
    let mut c = Cluster::with_config(3, 1, |config| config.timeouts.send = Duration::from_secs(3));
    let owner = (c.wait_for_leader() + 1) % 3;
    connect_flutter(&mut c, owner, 1);
    c.advance(SECOND);
    isolate(&mut c, owner);
    c.node(owner).send(1, "bob", "m", "x");
    c.advance(4 * SECOND);
    assert!(c.node(owner).take_acks(1).is_empty());
    assert_eq!(c.node(owner).closed.get(&1), Some(&CloseReason::Partitioned));
}
