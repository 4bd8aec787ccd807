//! Tests that a node closes its clients gradually before it stops or leaves, and only if they can use another node.

use super::failover::{MS, OK};
use super::members::{publish, with_state};
use super::{Cluster, bootstrap_topology, replica};
use crate::support::SECOND;
use std::time::Duration;
use wukong_core::state_machine::{DrainState, StateMachine};
use wukong_core::status::MemberState;
use wukong_core::store::topology::{ClusterChange, NodeState};
use wukong_core::{CloseReason, Input};

/// Starts three nodes with four shards each. Node 1 gets the connections `1..=clients`, on its first `used_shards`.
fn start(drain_seconds: u64, clients: u64, used_shards: u64) -> Cluster {
    let mut c = Cluster::with_config(3, 4, |config| config.drain_time = Duration::from_secs(drain_seconds));
    c.advance(7 * SECOND);
    (1..=clients).for_each(|conn| c.node(1).connect((conn % used_shards) as usize, conn, &format!("u{conn}"), "dev"));
    c.advance(SECOND);
    (1..=clients).for_each(|conn| assert_eq!(c.node(1).take_frames(conn).len(), 1, "a CONNACK"));
    c
}

fn drain(c: &mut Cluster, n: usize) {
    c.feed_all_shards(n, &Input::Drain);
    c.run_until_idle();
}

fn is_drain_over(c: &mut Cluster, n: usize) -> bool {
    DrainState::is_over(&c.node(n).shards.iter().flatten().map(|shard| shard.state().drain).collect::<Vec<_>>())
}

/// Returns the number of connections that node 1 closes in each of the next `seconds`.
fn closes_per_second(c: &mut Cluster, seconds: usize) -> Vec<usize> {
    let next_second = |_| {
        let before = c.node(1).closed.len();
        c.advance(SECOND);
        c.node(1).closed.len() - before
    };
    (0..seconds).map(next_second).collect()
}

#[test]
fn node_rejects_logins_and_then_closes_sockets_evenly_while_it_serves_the_rest() {
    let mut c = start(5, 200, 4);
    drain(&mut c, 1);
    assert!(!c.node(1).is_ready() && c.node(1).closed.is_empty());
    for n in [0, 2] {
        assert_eq!(c.node(n).shards[0].as_ref().unwrap().withdrawn_peers(), [replica(1).node]);
    }
    c.node(1).connect(0, 201, "u201", "dev");
    c.run_until_idle();
    assert_eq!(c.node(1).closed.len(), 1, "the login must be rejected");

    assert_eq!(closes_per_second(&mut c, 4), [0, 48, 52, 48]);
    assert!(!is_drain_over(&mut c, 1));
    assert_eq!(c.send_acked(1, 200, "bob", "m1").0, OK);
    c.advance(SECOND);
    assert!(is_drain_over(&mut c, 1));
    for conn in 1..=201 {
        assert_eq!(c.node(1).closed.get(&conn), Some(&CloseReason::Stopping));
        assert_eq!(c.node(1).take_frames(conn), []);
    }
}

#[test]
fn small_node_closes_ten_sockets_per_second_however_its_shards_share_them() {
    for (used_shards, expected) in [(1, [0, 10, 10, 10, 10]), (4, [0, 8, 12, 8, 12])] {
        let mut c = start(30, 40, used_shards);
        drain(&mut c, 1);
        assert_eq!(closes_per_second(&mut c, 5), expected);
        assert!(is_drain_over(&mut c, 1));
    }
}

#[test]
fn session_that_waits_for_sendack_is_left_to_shutdown() {
    let mut c = start(30, 2, 1);
    (0..3).for_each(|n| c.node(n).hold_writes = true);
    c.node(1).send(1, "bob", "m1", "text");
    drain(&mut c, 1);
    c.advance(1_500 * MS);
    assert!(is_drain_over(&mut c, 1));
    assert_eq!([1, 2].map(|conn| c.node(1).closed.contains_key(&conn)), [false, true]);
    c.feed_all_shards(1, &Input::Shutdown);
    (0..3).for_each(|n| c.node(n).release_writes());
    c.advance(4 * SECOND);
    assert_eq!(c.node(1).take_acks(1).first().map(|ack| ack.0), Some(OK));
}

#[test]
fn node_without_sessions_does_not_wait() {
    let mut c = start(30, 0, 1);
    c.node(1).open(0, 1);
    drain(&mut c, 1);
    assert!(is_drain_over(&mut c, 1));
}

#[test]
fn drain_ends_when_no_other_node_is_ready() {
    let stops: [fn(&mut Cluster, usize); 3] = [drain, |c, n| c.feed_all_shards(n, &Input::Shutdown), Cluster::crash];
    for stop in stops {
        let mut c = start(30, 100, 4);
        drain(&mut c, 1);
        stop(&mut c, 0);
        c.advance(2_500 * MS);
        assert!(!is_drain_over(&mut c, 1), "node 2 is still ready");
        stop(&mut c, 2);
        c.advance(2_500 * MS);
        assert!(is_drain_over(&mut c, 1) && c.node(1).closed.len() < 100);
    }
}

#[test]
fn nodes_that_stop_together_do_not_drain() {
    let mut c = start(30, 10, 1);
    (0..3).for_each(|n| c.feed_all_shards(n, &Input::Drain));
    c.run_until_idle();
    assert!((0..3).all(|n| is_drain_over(&mut c, n)));
}

#[test]
fn leaving_node_uses_drain_time_until_removal_is_canceled() {
    let mut c = start(5, 200, 4);
    let leaving = with_state(&bootstrap_topology(3, 4), 1, NodeState::Leaving);
    publish(&mut c, 0, &leaving);
    assert_eq!(closes_per_second(&mut c, 3), [0, 48, 52]);
    publish(&mut c, 0, &with_state(&leaving, 1, NodeState::Active));
    assert_eq!(closes_per_second(&mut c, 3), [0, 0, 0]);
}

#[test]
fn controller_does_not_retire_node_before_long_drain_has_ended() {
    let mut c = start(600, 1_300, 4);
    c.join(3);
    c.advance(10 * SECOND);
    c.change(&ClusterChange::Remove { nodes: vec![replica(1).node] });
    c.advance(125 * SECOND);
    assert_eq!(c.node(1).shards[0].as_ref().unwrap().state().member, MemberState::Leaving);
    c.advance(10 * SECOND);
    assert!(c.node(1).shards[0].as_ref().unwrap().state().member.is_retired());
}
