//! Tests that an impaired node leaves its slots and clients to the other nodes, and returns without flapping.

use super::failover::{MS, OK};
use super::leases::{slot_leader, sum_counter, three_node_cluster};
use super::state::cluster_report;
use super::{Cluster, TICK};
use crate::jwt::connack;
use crate::support::{SECOND, flutter_connect_frame};
use wukong_core::api::ClusterChange;
use wukong_core::ids::{Incarnation, SlotId};
use wukong_core::impairment::Impairment;
use wukong_core::state_machine::StateMachine;
use wukong_core::{CloseReason, Input};

const SLOTS: u16 = 3;

pub(super) fn leaders(c: &Cluster) -> Vec<usize> {
    (0..c.config.slots).filter_map(|slot| slot_leader(c, SlotId(slot))).collect()
}

/// Returns the indexes of the running nodes that are not ready.
pub(super) fn not_ready(c: &Cluster) -> Vec<usize> {
    (0..c.nodes.len()).filter(|n| c.nodes[*n].as_ref().is_some_and(|node| !node.is_ready())).collect()
}

/// Returns the active impairments of node `n`, as its last shard knows them.
pub(super) fn impairments(c: &mut Cluster, n: usize) -> Vec<Impairment> {
    let shard = c.node(n).shards.iter().flatten().next_back().expect("a shard must be running");
    shard.view().health().condition.active.iter().collect()
}

fn set_space_low(c: &mut Cluster, n: usize, low: bool) {
    c.feed_all_shards(n, &Input::DiskSpace { low });
}

/// Asserts that node `n` accepts messages for channels of all slots without delay.
pub(super) fn assert_serves_all_slots(c: &mut Cluster, n: usize) {
    let (conn, started) = (c.time + n as u64, c.time);
    c.log_in(n, conn, &format!("sender{conn}"));
    for i in 0..12 {
        assert_eq!(c.send_acked(n, conn, &format!("u{i}"), "text").0, OK, "node {n}, message {i}");
    }
    assert!(c.time - started < 2 * SECOND, "node {n} took {} ms", (c.time - started) / MS);
}

#[test]
fn node_with_hung_writes_or_reads_gives_up_its_slots_and_returns() {
    for reason in [Impairment::WritesHung, Impairment::ReadsHung] {
        let mut c = three_node_cluster(SLOTS, 1);
        c.log_in(0, 1, "alice");
        c.node(1).hold_writes = reason == Impairment::WritesHung;
        c.node(1).hold_loads = reason == Impairment::ReadsHung;
        (0..12).for_each(|i| c.node(0).send(1, &format!("u{i}"), "m", "text"));
        c.advance(9 * SECOND);
        assert_eq!((not_ready(&c), impairments(&mut c, 1)), (vec![1], vec![reason]));
        assert_eq!(c.node(0).take_acks(1).iter().filter(|ack| ack.0 == OK).count(), 12, "{reason:?}");
        let during = leaders(&c);
        assert!(during.len() == 3 && !during.contains(&1), "{during:?}");
        assert_serves_all_slots(&mut c, 2);
        c.advance(7 * SECOND);
        assert_eq!(leaders(&c), during, "rebalancing must not return a slot to an impaired node");
        c.node(1).hold_loads = false;
        c.node(1).release_writes();
        c.advance(4 * SECOND);
        assert_eq!(not_ready(&c), [1], "the node must wait for its recovery period");
        c.advance(12 * SECOND);
        assert_eq!((not_ready(&c), leaders(&c)), (vec![], vec![0, 1, 2]), "{reason:?}");
    }
}

#[test]
fn withdrawn_node_closes_sockets_gradually_without_frames() {
    let mut c = three_node_cluster(SLOTS, 1);
    (1..=40).for_each(|conn| c.log_in(1, conn, &format!("u{conn}")));
    set_space_low(&mut c, 1, true);
    c.advance(2_500 * MS);
    assert!((5..35).contains(&c.node(1).closed.len()), "{} closed", c.node(1).closed.len());
    c.advance(1_500 * MS);
    c.node(1).connect(0, 41, "u41", "dev");
    for conn in 1..=41 {
        assert_eq!(c.node(1).closed.get(&conn), Some(&CloseReason::Impaired));
        assert_eq!(c.node(1).take_frames(conn), []);
    }
    // The Flutter SDK 1.7.9 does not notice a close before the CONNACK.
    c.node(1).open(0, 42);
    c.node(1).send_bytes(42, &flutter_connect_frame("alice"));
    assert_eq!(connack(c.node(1), 42), Some(wukong_proto::ReasonCode::SYSTEM_ERROR));
}

#[test]
fn one_end_of_cut_link_withdraws() {
    for (a, b) in [(0, 1), (0, 2), (1, 2)] {
        let mut c = three_node_cluster(SLOTS, 1);
        c.advance(5 * SECOND);
        c.partition(a, b);
        c.advance(8 * SECOND);
        assert_eq!((not_ready(&c), impairments(&mut c, b)), (vec![b], vec![Impairment::LinkDown]));
        let during = leaders(&c);
        assert!(during[a] == a && !during.contains(&b), "{during:?}");
        (0..3).filter(|n| *n != b).for_each(|n| assert_serves_all_slots(&mut c, n));
        c.advance(7 * SECOND);
        assert_eq!((not_ready(&c), leaders(&c)), (vec![b], during));
    }
}

/// Delivers the frames from node `from` to shard 0 of node 0. The frames to its other shards stay delayed.
fn deliver_to_first_shard(c: &mut Cluster, from: usize) {
    let (node, incarnation) = (super::replica(from).node, Incarnation(c.incarnations[from]));
    for (to, frame) in std::mem::take(&mut c.node(from).peer_frames) {
        let shard = wukong_proto::peer::frame_shard(&frame).expect("the frame must have a header");
        if to == super::replica(0).node && shard == 0 {
            c.node(0).feed(0, Input::PeerFrame { node, incarnation, frame });
        } else {
            c.node(from).peer_frames.push_back((to, frame));
        }
    }
}

#[test]
fn shards_that_disagree_on_stability_choose_the_same_end_of_cut_link() {
    let mut c = three_node_cluster(6, 2);
    c.advance(10 * SECOND);
    // The reports expire only on shard 1 of node 0, so shard 0 still reports the node as stable.
    c.delayed.extend([(1, 0), (2, 0)]);
    for _ in 0..2_200 * MS / TICK {
        c.advance(TICK);
        (1..3).for_each(|from| deliver_to_first_shard(&mut c, from));
    }
    c.delayed.clear();
    c.advance(SECOND);
    c.partition(0, 1);
    c.advance(10 * SECOND);
    assert_eq!((impairments(&mut c, 0), impairments(&mut c, 1)), (vec![], vec![Impairment::LinkDown]));
    assert_eq!(not_ready(&c), [1]);
}

#[test]
fn restarted_end_of_cut_link_withdraws_instead_of_serving_end() {
    let mut c = three_node_cluster(SLOTS, 1);
    c.crash(0);
    c.advance(5 * SECOND);
    c.partitions.insert((0, 2));
    c.start(0);
    c.advance(15 * SECOND);
    assert_eq!((not_ready(&c), sum_counter(&c, |counters| counters.shard.withdrawals)), (vec![0], 1));
}

#[test]
fn cut_link_to_impaired_node_costs_no_second_node() {
    let mut c = three_node_cluster(SLOTS, 1);
    set_space_low(&mut c, 0, true);
    c.partition(0, 2);
    c.advance(10 * SECOND);
    assert_eq!((not_ready(&c), impairments(&mut c, 2)), (vec![0], vec![]));
}

#[test]
fn node_with_two_cut_links_is_the_only_one_of_five_to_withdraw() {
    let mut c = Cluster::with_config(5, 1, |config| config.slots = 5);
    c.advance(2 * SECOND);
    c.partition(0, 3);
    c.partition(0, 4);
    c.advance(8 * SECOND);
    assert_eq!(not_ready(&c), [0]);
    (1..5).for_each(|n| assert_serves_all_slots(&mut c, n));
}

#[test]
fn other_shards_report_stalled_shard() {
    let mut c = three_node_cluster(6, 2);
    let stalled = c.node(1).shards[0].take();
    c.advance(9 * SECOND);
    assert_eq!(impairments(&mut c, 1), [Impairment::ShardStalled]);
    assert!(leaders(&c).len() == 6 && !leaders(&c).contains(&1), "{:?}", leaders(&c));
    assert!(stalled.as_ref().is_some_and(wukong_testkit::is_ready), "the stalled shard itself cannot notice the stall");
}

#[test]
fn impaired_nodes_serve_unless_majority_is_fitter() {
    let mut c = three_node_cluster(SLOTS, 1);
    c.log_in(1, 1, "alice");
    (0..2).for_each(|n| set_space_low(&mut c, n, true));
    c.advance(5 * SECOND);
    assert_eq!((not_ready(&c), impairments(&mut c, 1)), (vec![], vec![Impairment::DiskSpaceLow]));
    assert_eq!((leaders(&c).len(), c.node(1).closed.len()), (3, 0));
    // Node 0 is still in its recovery period, but is already fitter than node 1.
    set_space_low(&mut c, 0, false);
    c.advance(2 * SECOND);
    assert!(not_ready(&c) == [1] && !leaders(&c).contains(&1), "{:?}", leaders(&c));
    // Without node 2, node 1 is needed again.
    c.crash(2);
    c.advance(4 * SECOND);
    assert_eq!((not_ready(&c), leaders(&c).len()), (vec![], 3));
}

#[test]
fn no_node_withdraws_if_all_become_impaired_while_reports_are_delayed() {
    let mut c = three_node_cluster(SLOTS, 1);
    c.delayed.extend([(0, 1), (0, 2), (1, 0), (1, 2), (2, 0), (2, 1)]);
    (0..3).for_each(|n| set_space_low(&mut c, n, true));
    c.advance(SECOND);
    (0..3).for_each(|n| assert_eq!(impairments(&mut c, n), [Impairment::DiskSpaceLow]));
    c.delayed.clear();
    c.advance(2 * SECOND);
    assert_eq!(sum_counter(&c, |counters| counters.shard.withdrawals), 0);
}

#[test]
fn intermittent_impairment_causes_few_withdrawals() {
    let mut c = three_node_cluster(1, 1);
    for _ in 0..5 {
        set_space_low(&mut c, 0, true);
        c.advance(SECOND);
        set_space_low(&mut c, 0, false);
        c.advance(7 * SECOND);
    }
    // The second recovery period, 10 s, outlasts the gaps.
    assert_eq!((sum_counter(&c, |counters| counters.shard.withdrawals), not_ready(&c)), (2, vec![0]));
}

#[test]
fn short_but_frequent_impairments_disconnect_all_clients() {
    let mut c = three_node_cluster(SLOTS, 1);
    (1..=40).for_each(|conn| c.log_in(1, conn, &format!("u{conn}")));
    let mut closed = Vec::new();
    for _ in 0..4 {
        set_space_low(&mut c, 1, true);
        c.advance(SECOND);
        set_space_low(&mut c, 1, false);
        c.advance(2 * SECOND);
        closed.push(c.node(1).closed.len());
    }
    assert!(closed[0] <= 1 && closed[1] < 40 && closed[3] == 40, "{closed:?}");
}

#[test]
fn withdrawn_node_does_not_campaign() {
    let mut c = three_node_cluster(1, 1);
    // Node 1 would be the first to campaign when its link to the leader closes.
    set_space_low(&mut c, 1, true);
    c.advance(SECOND);
    c.crash(0);
    c.advance(500 * MS);
    assert_eq!(leaders(&c), [2]);
}

#[test]
fn other_nodes_learn_of_withdrawal() {
    let mut c = three_node_cluster(SLOTS, 1);
    let withdrawn_peers = |c: &mut Cluster| c.node(0).shards[0].as_ref().unwrap().withdrawn_peers();
    set_space_low(&mut c, 1, true);
    c.advance(SECOND);
    assert_eq!(withdrawn_peers(&mut c), [super::replica(1).node]);
    set_space_low(&mut c, 1, false);
    c.advance(7 * SECOND);
    assert!(withdrawn_peers(&mut c).is_empty());
}

#[test]
fn majority_changes_the_cluster_while_the_disk_of_its_controller_hangs() {
    for hangs_on_writes in [true, false] {
        let mut c = three_node_cluster(SLOTS, 1);
        let controller = cluster_report(&mut c, 0).leader.unwrap();
        let (hung, sound) = (usize::from(controller.0) - 1, usize::from(controller.0) % 3);
        c.log_in(sound, 1, "alice");
        (c.node(hung).hold_writes, c.node(hung).hold_loads) = (hangs_on_writes, !hangs_on_writes);
        (0..12).for_each(|i| c.node(sound).send(1, &format!("u{i}"), "m", "text"));
        c.advance(7 * SECOND);
        assert!(cluster_report(&mut c, sound).leader.is_some_and(|leader| leader != controller));
        assert!(c.change(&ClusterChange::SetPaused(true)).is_paused);
    }
}

#[test]
fn no_client_is_disconnected_after_a_slow_sync_has_completed() {
    // The sync completes before the first connection is closed, or while connections are being closed.
    for (delay, expected_closed) in [(0, 0..1), (1_200 * MS, 1..20)] {
        let mut c = three_node_cluster(SLOTS, 1);
        (1..=40).for_each(|conn| c.log_in(1, conn, &format!("u{conn}")));
        c.log_in(0, 41, "alice");
        c.node(1).hold_writes = true;
        c.node(0).send(41, "bob", "m", "text");
        c.wait_for(5, |c| not_ready(c) == [1]);
        c.advance(delay);
        c.node(1).release_writes();
        c.advance(10 * MS);
        let closed = c.node(1).closed.len();
        assert!(expected_closed.contains(&closed), "{closed} closed");
        c.advance(7 * SECOND);
        assert_eq!((c.node(1).closed.len(), not_ready(&c)), (closed, vec![]));
    }
}

#[test]
fn weaker_end_withdraws_in_time_if_link_is_cut_shortly_before_the_nodes_are_stable() {
    let mut uncut = Cluster::new(3, 1);
    uncut.advance(5 * SECOND);
    let mut delays_ms = Vec::new();
    while uncut.time < 12 * SECOND {
        let mut c = uncut.clone();
        // One direction fails first, so the detection starts while node 2 still gets reports from node 0.
        c.delayed.insert((2, 0));
        c.advance(3 * SECOND);
        c.partition(0, 2);
        c.wait_for(12, |c| impairments(c, 2) == [Impairment::LinkDown]);
        delays_ms.push((c.time - uncut.time) / MS);
        uncut.advance(SECOND);
    }
    assert!(delays_ms.iter().all(|delay| Some(delay) <= delays_ms.last()), "{delays_ms:?}");
}
