//! Tests that a node serves its clients while it reaches the quorums of their slots, even without a majority of the
//! nodes (semantics 3.8.8).

use super::Cluster;
use super::calls::call;
use super::failover::OK;
use super::impaired::impairments;
use super::unreliable_links::{flap, withdrawals};
use crate::support::SECOND;
use crate::wrong_clock::{clock_state, enforce_age, id_time_ms};
use wukong_core::api::{ApiRequest, ApiResponse, ChangeList, ListChange};
use wukong_core::clock::ClockState;
use wukong_core::ids::channel::compose;
use wukong_core::ids::{ChannelKey, SlotId, slot_of};
use wukong_core::impairment::Impairment;
use wukong_core::store::lists::ListKind;
use wukong_core::{CloseReason, Input};
use wukong_proto::ReasonCode;

/// The nodes that keep a quorum of every ordinary slot in [`start`].
const SURVIVORS: [usize; 2] = [1, 2];

/// Starts four nodes with two slots, or more nodes with one. Nodes 0 to 2 vote in slot 0, and nodes 1 to 3 in slot 1.
/// Of five nodes, the [`SURVIVORS`] are no quorum of the cluster slot.
fn start(nodes: usize) -> Cluster {
    let mut c = Cluster::with_config(nodes, 1, |config| config.slots = if nodes == 4 { 2 } else { 1 });
    c.advance(7 * SECOND);
    c
}

fn lost_zone(nodes: usize) -> impl Iterator<Item = usize> {
    (0..nodes).filter(|n| !SURVIVORS.contains(n))
}

#[test]
fn clients_are_served_without_a_majority_of_the_nodes() {
    for (nodes, is_crash) in [(4, true), (4, false), (5, true)] {
        let mut c = start(nodes);
        c.log_in(1, 1, "alice");
        for n in lost_zone(nodes) {
            if is_crash {
                c.crash(n);
            } else {
                SURVIVORS.iter().for_each(|other| c.partition(n, *other));
            }
        }
        // The measurements of the other clocks expire after a minute.
        c.advance(65 * SECOND);
        assert_eq!((SURVIVORS.map(|n| c.node(n).is_ready()), c.node(1).closed.len()), ([true; 2], 0));
        c.log_in(2, 1, "bob");
        assert_eq!([c.send_acked(1, 1, "carol", "m1").0, c.send_acked(2, 1, "carol", "m2").0], [OK; 2]);
        assert_eq!(clock_state(c.node(1)), ClockState::Unconfirmed);
        assert!(is_crash || lost_zone(nodes).all(|n| !c.node(n).is_ready()), "the zone has no quorum");
    }
}

#[test]
fn zone_whose_links_flap_is_blamed_whatever_its_size() {
    for nodes in [4, 5] {
        let mut c = start(nodes);
        c.advance(5 * SECOND);
        let links = Vec::from_iter(lost_zone(nodes).flat_map(|n| SURVIVORS.map(|other| (n, other))));
        for _ in 0..8 {
            flap(&mut c, &links, 2 * SECOND);
            SURVIVORS.iter().for_each(|n| assert_eq!(impairments(&mut c, *n), [], "node {n} of {nodes}"));
        }
        lost_zone(nodes).for_each(|n| assert_eq!(impairments(&mut c, n), [Impairment::LinkDown], "{n} of {nodes}"));
        assert!(lost_zone(nodes).all(|n| !c.node(n).is_ready()), "the zone has no quorum");
        c.log_in(2, 1, "bob");
        assert_eq!(c.send_acked(2, 1, "carol", "m1").0, OK);
    }
}

#[test]
fn no_node_withdraws_if_the_links_between_all_zones_flap() {
    let mut c = start(6);
    c.advance(5 * SECOND);
    // Each of three zones has two nodes and one voter.
    let pairs = (0..6).flat_map(|a| (0..a).map(move |b| (a, b)));
    let links = Vec::from_iter(pairs.filter(|(a, b)| a % 3 != b % 3));
    (0..8).for_each(|_| flap(&mut c, &links, 2 * SECOND));
    assert_eq!(withdrawals(&c), 0);
    c.log_in(4, 1, "bob");
    assert_eq!(c.send_acked(4, 1, "carol", "m1").0, OK);
}

#[test]
fn impaired_node_that_the_slots_need_does_not_withdraw() {
    let mut c = start(4);
    c.log_in(1, 1, "alice");
    lost_zone(4).for_each(|n| c.crash(n));
    c.feed_all_shards(1, &Input::DiskSpace { low: true });
    c.advance(10 * SECOND);
    assert!(c.node(1).is_ready() && c.node(1).closed.is_empty());
}

#[test]
fn nodes_start_and_agree_on_a_time_without_a_majority() {
    for nodes in [4, 5] {
        let mut c = start(nodes);
        // Node 1 stores an earlier time than node 2.
        c.crash(1);
        c.advance(40 * SECOND);
        c.log_in(2, 1, "alice");
        assert_eq!(c.send_acked(2, 1, "bob", "before").0, OK);
        lost_zone(nodes).chain([2]).for_each(|n| c.crash(n));
        SURVIVORS.iter().for_each(|n| c.start(*n));
        c.advance(10 * SECOND);
        assert_eq!(SURVIVORS.map(|n| c.node(n).is_ready()), [true; 2]);
        let [first_ms, second_ms] = SURVIVORS.map(|n| {
            c.log_in(n, 1, &format!("user{n}"));
            let (reason, _, id) = c.send_acked(n, 1, "bob", "after");
            assert_eq!(reason, OK);
            id_time_ms(id)
        });
        assert!(first_ms.abs_diff(second_ms) < 5_000, "the steady clocks show {first_ms} and {second_ms}");
        let deletion = enforce_age(1_000, |request| call(&mut c, 1, request));
        assert_eq!((deletion.count, deletion.blocked_by_clock), (0, true));
    }
}

/// Returns a uid in `slot` whose person channel with `peer` is in `channel_slot`.
fn uid_in(slot: u16, peer: &str, channel_slot: u16) -> String {
    let is_match = |uid: &String| {
        uid != peer && slot_of(uid, 2) == SlotId(slot) && slot_of(compose(uid, peer), 2) == SlotId(channel_slot)
    };
    (0..1_000).map(|n| format!("{}u{n}", n * n)).find(is_match).expect("no uid has these slots")
}

fn split_evenly(c: &mut Cluster) {
    [(0, 2), (0, 3), (1, 2), (1, 3)].into_iter().for_each(|(a, b)| c.partition(a, b));
}

#[test]
fn both_halves_of_an_even_split_serve_their_own_slots() {
    let mut c = start(4);
    let uids = [0, 1].map(|slot| uid_in(slot, "bob", slot));
    for n in [0, 3] {
        (0..2).for_each(|slot| c.log_in(n, u64::from(slot), &uid_in(slot, &format!("node{n}"), 0)));
    }
    split_evenly(&mut c);
    c.advance(10 * SECOND);
    for (n, slot) in [(0, 0), (3, 1)] {
        assert!(c.node(n).is_ready());
        assert_eq!(Vec::from_iter(c.node(n).closed.clone()), [(1 - slot as u64, CloseReason::Partitioned)]);
        let peer = uid_in(slot as u16, &uids[slot], slot as u16);
        c.log_in(n, 2, &uids[slot]);
        assert_eq!(c.send_acked(n, 2, &peer, "m1").0, OK);
    }
}

#[test]
fn half_of_an_even_split_does_not_use_cached_rules_of_the_other_half() {
    let mut c = start(4);
    // Nodes 0 and 1 keep Alice and the channel. Nodes 2 and 3 keep Bob's deny list.
    let alice = uid_in(0, "bob", 0);
    let bob = uid_in(1, &alice, 0);
    c.log_in(0, 1, &alice);
    assert_eq!(c.send_acked(0, 1, &bob, "m1").0, OK);
    split_evenly(&mut c);
    c.advance(6 * SECOND);
    let (channel, change) = (ChannelKey { id: bob.as_str().into(), kind: 1 }, ListChange::Add(vec![alice.into()]));
    let request = ApiRequest::ChangeList(ChangeList { channel, list: ListKind::Denied, change });
    assert_eq!(call(&mut c, 3, request), ApiResponse::Done);
    assert_eq!(c.send_acked(0, 1, &bob, "m2").0, ReasonCode::SYSTEM_ERROR);
    c.heal();
    c.advance(3 * SECOND);
    assert_eq!(c.send_acked(0, 1, &bob, "m3").0, ReasonCode::IN_BLACKLIST);
}
