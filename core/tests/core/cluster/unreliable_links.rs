//! Tests that a node whose links keep opening but do not work leaves its slots and clients to the other nodes.

use super::failover::MS;
use super::impaired::{assert_serves_all_slots, impairments, leaders, not_ready};
use super::leases::{sum_counter, three_node_cluster};
use super::{Cluster, TICK, replica};
use crate::support::SECOND;
use std::collections::BTreeSet;
use wukong_core::Input;
use wukong_core::ids::{Incarnation, LinkClass, LinkEnd};
use wukong_core::impairment::Impairment;
use wukong_core::state_machine::StateMachine;

pub(super) fn withdrawals(c: &Cluster) -> u64 {
    sum_counter(c, |counters| counters.shard.withdrawals)
}

/// Breaks each of the `links` for 100 ms, and then waits until `period` nanoseconds have passed.
pub(super) fn flap(c: &mut Cluster, links: &[(usize, usize)], period: u64) {
    links.iter().for_each(|(a, b)| c.partition(*a, *b));
    c.advance(100 * MS);
    c.heal();
    c.advance(period - 100 * MS);
}

/// Links that lose large frames of shard messages. Such a frame stalls its direction until a shard resets the link.
#[derive(Default)]
struct LossyLinks {
    /// The affected directions, as (from, to).
    directions: Vec<(usize, usize)>,
    bytes_max: usize,
    stalled: BTreeSet<(usize, usize)>,
}

impl LossyLinks {
    fn advance(&mut self, c: &mut Cluster, ns: u64) {
        c.delayed.extend(&self.directions);
        for _ in 0..ns / TICK {
            c.time += TICK;
            (0..3).for_each(|n| self.run_node(c, n));
            c.run_until_idle();
            self.directions.clone().into_iter().for_each(|(from, to)| self.deliver(c, from, to));
        }
        c.delayed.clear();
    }

    /// Advances node `n` by one tick, and resets the links for which it asks.
    fn run_node(&mut self, c: &mut Cluster, n: usize) {
        c.node(n).advance(TICK);
        for peer in std::mem::take(&mut c.node(n).link_resets).into_iter().map(|id| usize::from(id.0) - 1) {
            for (from, to) in [(n, peer), (peer, n)] {
                self.stalled.remove(&(from, to));
                c.node(from).peer_frames.retain(|(node, _)| *node != replica(to).node);
                let (node, incarnation) = (replica(from).node, Incarnation(c.incarnations[from]));
                c.feed_all_shards(to, &Input::PeerDown { node, incarnation, end: LinkEnd::Reset });
            }
            c.link_up(n, peer);
        }
    }

    fn deliver(&mut self, c: &mut Cluster, from: usize, to: usize) {
        let (node, incarnation) = (replica(from).node, Incarnation(c.incarnations[from]));
        for (target, frame) in std::mem::take(&mut c.node(from).peer_frames) {
            if target != replica(to).node {
                c.node(from).peer_frames.push_back((target, frame));
                continue;
            }
            let class = wukong_proto::peer::frame_class(&frame).and_then(LinkClass::from_u8);
            if class == Some(LinkClass::ShardMsg)
                && (frame.len() > self.bytes_max || self.stalled.contains(&(from, to)))
            {
                self.stalled.insert((from, to));
            } else {
                c.node(to).feed(0, Input::PeerFrame { node, incarnation, frame });
            }
        }
    }
}

#[test]
fn node_with_flapping_links_withdraws_and_returns() {
    for (victim, period) in [(0, SECOND), (1, 3 * SECOND), (0, 8 * SECOND)] {
        let mut c = three_node_cluster(3, 1);
        c.log_in(victim, 1, "alice");
        let links = [(victim, (victim + 1) % 3), (victim, (victim + 2) % 3)];
        for _ in 0..2 + (7 * SECOND).div_ceil(period) {
            flap(&mut c, &links, period);
        }
        assert_eq!((not_ready(&c), impairments(&mut c, victim)), (vec![victim], vec![Impairment::LinkDown]));
        assert!(c.node(victim).closed.contains_key(&1) && !leaders(&c).contains(&victim), "{:?}", leaders(&c));
        assert_serves_all_slots(&mut c, 2);
        c.advance(19 * SECOND);
        assert_eq!((not_ready(&c), withdrawals(&c)), (vec![], 1));
    }
}

#[test]
fn one_end_of_flapping_link_withdraws() {
    let mut c = three_node_cluster(3, 1);
    (0..6).for_each(|_| flap(&mut c, &[(0, 2)], 3 * SECOND));
    assert_eq!((not_ready(&c), withdrawals(&c), impairments(&mut c, 0)), (vec![2], 1, vec![]));
}

#[test]
fn rare_interruptions_and_restarts_cause_no_withdrawal() {
    let mut c = three_node_cluster(3, 1);
    for _ in 0..2 {
        flap(&mut c, &[(0, 1), (0, 2)], SECOND);
        flap(&mut c, &[(0, 1), (0, 2)], 13 * SECOND);
    }
    for _ in 0..4 {
        c.crash(0);
        c.start(0);
        c.advance(4 * SECOND);
    }
    assert_eq!(withdrawals(&c), 0);
}

#[test]
fn no_node_withdraws_if_all_links_flap() {
    let mut c = three_node_cluster(3, 1);
    for _ in 0..8 {
        flap(&mut c, &[(0, 1), (0, 2), (1, 2)], 2 * SECOND);
        (0..3).for_each(|n| assert_eq!(impairments(&mut c, n), []));
    }
    assert_eq!(withdrawals(&c), 0);
}

#[test]
fn healthy_node_is_not_blamed_if_the_links_of_its_peer_flap_in_turn() {
    let mut c = three_node_cluster(3, 1);
    c.advance(5 * SECOND);
    // Node 2 would be the weaker end of the link that becomes unreliable first.
    for _ in 0..4 {
        flap(&mut c, &[(0, 2)], 5 * SECOND);
        flap(&mut c, &[(0, 1)], SECOND);
    }
    assert_eq!((not_ready(&c), withdrawals(&c)), (vec![0], 1));
}

#[test]
fn restarted_node_is_not_blamed_for_a_peer_with_more_flapping_links() {
    let mut c = Cluster::with_config(5, 1, |config| config.slots = 5);
    c.advance(12 * SECOND);
    c.crash(4);
    c.start(4);
    c.advance(SECOND);
    (0..8).for_each(|_| flap(&mut c, &[(0, 3), (0, 4)], SECOND));
    assert_eq!((not_ready(&c), withdrawals(&c)), (vec![0], 1));
}

#[test]
fn node_that_trusts_its_links_learns_from_its_peers_that_they_are_cut() {
    let mut c = three_node_cluster(3, 1);
    // The other ends see two resets. Node 0 sees two brief losses, so it trusts its links, like version 0.1.0.
    for _ in 0..2 {
        for peer in [1, 2] {
            let (node, incarnation) = (replica(0).node, Incarnation(c.incarnations[0]));
            c.feed_all_shards(peer, &Input::PeerDown { node, incarnation, end: LinkEnd::Reset });
            c.feed_all_shards(0, &Input::PeerDown { node: replica(peer).node, incarnation, end: LinkEnd::Lost });
            c.link_up(0, peer);
        }
        c.advance(SECOND);
    }
    c.advance(4 * SECOND);
    assert_eq!((not_ready(&c), withdrawals(&c)), (vec![0], 1));
}

#[test]
fn node_withdraws_if_no_shard_messages_pass_in_one_direction() {
    for directions in [vec![(1, 0), (2, 0)], vec![(0, 1), (0, 2)]] {
        let mut c = three_node_cluster(3, 1);
        let mut links = LossyLinks { directions, ..LossyLinks::default() };
        links.advance(&mut c, 6_400 * MS);
        assert_eq!(withdrawals(&c), 1, "{:?}", links.directions);
        links.advance(&mut c, 8 * SECOND);
        assert_eq!((not_ready(&c), withdrawals(&c)), (vec![0], 1), "{:?}", links.directions);
        assert!(leaders(&c).len() == 3 && !leaders(&c).contains(&0), "{:?}", leaders(&c));
        assert_eq!(c.node(1).shards[0].as_ref().unwrap().withdrawn_peers(), [replica(0).node]);
    }
}

#[test]
fn links_that_only_delay_frames_cause_no_withdrawal() {
    let mut c = three_node_cluster(3, 1);
    // Even after an interruption, a backlog of more than a second is no reason to withdraw.
    flap(&mut c, &[(0, 1), (0, 2)], SECOND);
    for _ in 0..12 {
        c.delayed.extend([(0, 1), (0, 2), (1, 0), (2, 0)]);
        c.advance(1_200 * MS);
        c.delayed.clear();
        c.advance(TICK);
    }
    assert_eq!((withdrawals(&c), impairments(&mut c, 0)), (0, vec![]));
}

#[test]
fn node_does_not_return_while_its_large_frames_are_lost() {
    let mut c = three_node_cluster(3, 1);
    let mut links = LossyLinks { directions: vec![(0, 1), (0, 2)], bytes_max: 9_000, ..LossyLinks::default() };
    c.log_in(0, 1, "alice");
    (0..12).for_each(|i| c.node(0).send(1, &format!("u{i}"), "m", &"x".repeat(10_000)));
    links.advance(&mut c, 14 * SECOND);
    // The node has no clients any more, so only its probes are large.
    for _ in 0..30 {
        assert_eq!(not_ready(&c), [0]);
        links.advance(&mut c, SECOND);
    }
    c.advance(21 * SECOND);
    assert_eq!((not_ready(&c), withdrawals(&c)), (vec![], 1));
}
