//! Connections live through a change of their slot's leader, unless they may have missed something (semantics 3.8).

use super::{Cluster, plant};
use crate::support::SECOND;
use wukong_core::CloseReason;
use wukong_core::api::{ApiAnswer, ApiRequest};
use wukong_core::mutants::Mutant;
use wukong_proto::{Frame, ReasonCode};

const BOB: u64 = 1;
const OTHER: u64 = 2;

/// The leader, the node that Bob is connected to, and the third one.
fn with_bob(mutant: Option<Mutant>) -> (Cluster, [usize; 3]) {
    let mut c = Cluster::with(3, 1, |config| plant(config, mutant));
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
    leader_dies(None);
}

fn leader_dies(mutant: Option<Mutant>) {
    let (mut c, [leader, owner, third]) = with_bob(mutant);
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
    leader_goes_on_without_bob(None);
}

fn leader_goes_on_without_bob(mutant: Option<Mutant>) {
    for dies in [false, true] {
        let (mut c, [leader, owner, third]) = with_bob(mutant);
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
    lost_kick(None);
}

fn lost_kick(mutant: Option<Mutant>) {
    let (mut c, [leader, owner, third]) = with_bob(mutant);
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
        let (mut c, [leader, owner, _]) = with_bob(None);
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
    unconfirmed_login(None);
}

fn unconfirmed_login(mutant: Option<Mutant>) {
    let (mut c, [leader, ..]) = with_bob(mutant);
    c.freeze(leader);
    c.node(leader).connect(0, OTHER, "alice", "dev");
    c.pass(6 * SECOND);
    assert!(closed(&mut c, leader, OTHER).is_some());
}

#[test]
fn a_node_that_is_cut_off_lets_its_clients_go_and_recovers() {
    cut_off(None);
}

fn cut_off(mutant: Option<Mutant>) {
    for from_all in [false, true] {
        let (mut c, [leader, owner, third]) = with_bob(mutant);
        // A follower learns with the next beat that the state of the cluster is stored.
        c.pass(SECOND / 2);
        assert!(c.node(owner).ready());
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

#[test]
fn a_push_waits_for_an_owner_that_is_late_for_the_roll_call() {
    late_roll_call(None);
}

fn late_roll_call(mutant: Option<Mutant>) {
    let (mut c, [leader, owner, third]) = with_bob(mutant);
    c.connected(third, OTHER, "alice");
    c.pass(7 * SECOND);
    c.delayed.extend([(owner, leader), (owner, third)]);
    c.crash(leader);
    c.start(leader);
    assert_eq!(c.send(third, OTHER, "bob", "hello").0, ReasonCode::SUCCESS);
    c.pass(SECOND / 20);
    c.delayed.clear();
    c.pass(SECOND);
    assert_eq!((c.node(owner).recvs(BOB), closed(&mut c, owner, BOB)), (vec![(1, false)], None));
}

#[test]
fn a_late_delivery_of_the_former_leader_is_dropped() {
    late_delivery(None);
}

fn late_delivery(mutant: Option<Mutant>) {
    let (mut c, [leader, owner, third]) = with_bob(mutant);
    c.connected(third, OTHER, "alice");
    c.pass(7 * SECOND);
    c.delayed.insert((leader, owner));
    assert_eq!(c.send(third, OTHER, "bob", "first").1, 1);
    c.pass(SECOND / 20);
    c.cut(leader, third);
    assert_eq!(c.send(third, OTHER, "bob", "second").1, 2);
    c.pass(SECOND / 20);
    c.delayed.clear();
    c.pass(3 * SECOND);
    assert_eq!(c.node(owner).recvs(BOB), [(1, true), (2, false)]);
}

#[cfg(feature = "mutants")]
#[test]
fn planted_bugs_are_caught() {
    use super::catches;
    catches(leader_dies, &[Mutant::RollCallSkipped]);
    catches(leader_goes_on_without_bob, &[Mutant::RollIgnored]);
    catches(lost_kick, &[Mutant::LowerStampWins]);
    catches(unconfirmed_login, &[Mutant::UnconfirmedToken]);
    catches(cut_off, &[Mutant::ClientsKeptWithoutMajority]);
    catches(late_roll_call, &[Mutant::ColdRegistrySaysOffline]);
    catches(late_delivery, &[Mutant::OldAuthorityDelivers]);
}
