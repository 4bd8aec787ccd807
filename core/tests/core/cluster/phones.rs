//! Tests cluster faults as the Flutter SDK 1.7.9 and the Android SDK 1.5.5 see them. Neither resends a message after
//! `RateLimit` or `SystemError`, and Flutter never repeats a login.

use super::Cluster;
use crate::jwt::connack;
use crate::support::{SECOND, flutter_connect_frame};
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
