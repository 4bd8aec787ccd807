//! Connections live through a change of their slot's leader, unless they may have missed something (semantics 3.8).

use super::Cluster;
use super::support::SECOND;
use wukong_core::CloseReason;
use wukong_core::api::{ApiAnswer, ApiRequest};
use wukong_proto::{Frame, ReasonCode};

const BOB: u64 = 1;
const OTHER: u64 = 2;

/// The leader, the node that Bob is connected to, and the third one.
fn with_bob() -> (Cluster, [usize; 3]) {
    let mut c = Cluster::new(3, 1);
    let leader = c.gateway();
    let nodes = [leader, (leader + 1) % 3, (leader + 2) % 3];
    c.connected(nodes[1], BOB, "bob");
    (c, nodes)
}

fn online(c: &mut Cluster, n: usize) -> usize {
    c.node(n).shards.iter().flatten().map(|shard| shard.view().users_online()).sum()
}

/// Why it was closed, which it was not told.
fn closed(c: &mut Cluster, n: usize, conn: u64) -> Option<CloseReason> {
    assert_eq!(c.node(n).take(conn), []);
    c.node(n).closed.get(&conn).copied()
}

/// Frames between the two are lost, and neither knows yet.
fn stall(c: &mut Cluster, a: usize, b: usize) {
    c.cut.insert((a.min(b), a.max(b)));
}

#[test]
fn a_connection_and_a_login_outlive_the_leader() {
    let (mut c, [leader, owner, third]) = with_bob();
    assert_eq!([leader, owner, third].map(|n| online(&mut c, n)), [1, 0, 0]);
    c.node(third).connect(0, OTHER, "alice", "dev");
    c.crash(leader);
    let next = c.gateway();
    c.pass(10 * SECOND);
    assert!(matches!(&c.node(third).take(OTHER)[..], [Frame::ConnAck(ack)] if ack.reason == ReasonCode::SUCCESS));
    assert_eq!((online(&mut c, next), closed(&mut c, owner, BOB)), (2, None));
    assert_eq!(c.send(third, OTHER, "bob", "hello").0, ReasonCode::SUCCESS);
    c.pass(SECOND);
    assert_eq!(c.node(owner).recvs(BOB), [(1, false)]);
}

#[test]
fn whom_a_leader_went_on_without_is_closed_by_it_or_by_the_next() {
    for dies in [false, true] {
        let (mut c, [leader, owner, third]) = with_bob();
        c.connected(third, OTHER, "alice");
        c.cut(leader, owner);
        c.pass(SECOND / 10);
        assert_eq!((online(&mut c, leader), closed(&mut c, owner, BOB)), (1, None));
        if dies {
            c.crash(leader);
        }
        c.heal();
        c.gateway();
        c.pass(SECOND / 2);
        assert_eq!((closed(&mut c, owner, BOB), closed(&mut c, third, OTHER)), (Some(CloseReason::CutOff), None));
    }
}

#[test]
fn the_newer_login_stays_although_the_kick_was_lost() {
    let (mut c, [leader, owner, third]) = with_bob();
    stall(&mut c, leader, owner);
    c.connected(third, OTHER, "bob");
    c.crash(leader);
    c.gateway();
    c.pass(3 * SECOND);
    assert_eq!((closed(&mut c, owner, BOB), closed(&mut c, third, OTHER)), (Some(CloseReason::Kicked), None));
}

#[test]
fn signing_out_is_answered_when_it_cannot_be_undone() {
    for stalled in [false, true] {
        let (mut c, [leader, owner, _]) = with_bob();
        if stalled {
            stall(&mut c, leader, owner);
        }
        assert_eq!(
            c.node(leader).call_at(0, ApiRequest::QuitDevices { uid: "bob".into(), flags: vec![0, 1, 2] }),
            None
        );
        c.pass(SECOND / 2);
        if stalled {
            assert_eq!(c.node(leader).answers, []);
            c.cut(leader, owner);
            c.pass(SECOND / 10);
        }
        assert_eq!(c.node(leader).answers, [ApiAnswer::Done]);
        c.crash(leader);
        let next = c.gateway();
        c.pass(2 * SECOND);
        assert_eq!((online(&mut c, next), c.node(owner).closed.contains_key(&BOB)), (0, true));
    }
}

#[test]
fn a_leader_that_nobody_confirms_lets_nobody_in() {
    let (mut c, [leader, ..]) = with_bob();
    c.freeze(leader);
    c.node(leader).connect(0, OTHER, "alice", "dev");
    c.pass(6 * SECOND);
    assert!(closed(&mut c, leader, OTHER).is_some());
}

#[test]
fn a_node_that_is_cut_off_lets_its_clients_go_and_recovers() {
    for from_all in [false, true] {
        let (mut c, [leader, owner, third]) = with_bob();
        c.cut(owner, leader);
        if from_all {
            c.cut(owner, third);
        }
        c.pass(4 * SECOND);
        assert_eq!((c.node(owner).ready(), closed(&mut c, owner, BOB)), (true, None));
        c.pass(3 * SECOND);
        assert_eq!((c.node(owner).ready(), closed(&mut c, owner, BOB)), (false, Some(CloseReason::CutOff)));
        c.node(owner).connect(0, OTHER, "bob", "dev");
        assert_eq!(closed(&mut c, owner, OTHER), Some(CloseReason::ConnectUnavailable));
        c.heal();
        c.pass(SECOND);
        assert!(c.node(owner).ready());
        c.connected(owner, 3, "bob");
    }
}
