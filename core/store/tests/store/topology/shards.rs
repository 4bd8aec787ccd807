//! Tests that each shard of a node is the preferred leader of its share of that node's slots.

use super::*;
use proptest::prelude::*;
use proptest::sample::select;

const SLOTS: u16 = 64;

/// Gives all possible nodes the shard map `map`.
fn set_maps(m: &mut Model, map: ShardMap) {
    m.shard_maps = (1..=7).map(|node| (node, map)).collect();
}

/// Returns the highest difference between the numbers of preferred slots of two shards of one node.
fn shard_spread(m: &Model) -> usize {
    let node_spread = |store: Replica| {
        let map = m.shard_map(store);
        let mut counts = vec![0; usize::from(map.shards)];
        for (slot, _) in (0..).zip(m.ordinary_slots()).filter(|(_, p)| p.target.voters[0] == store) {
            counts[usize::from(map.shard_of(SlotId(slot)).0)] += 1;
        }
        counts.iter().max().unwrap() - counts.iter().min().unwrap()
    };
    m.topology.nodes.iter().map(|record| node_spread(record.replica)).max().unwrap()
}

#[test]
fn new_cluster_is_even_without_any_change() {
    for (nodes, shards) in (1..=7).flat_map(|nodes| (1..=16).map(move |shards| (nodes, shards))) {
        let mut m = Model::new(nodes, SLOTS, 3);
        set_maps(&mut m, ShardMap::spread(shards, nodes.into(), SLOTS));
        assert!(shard_spread(&m) <= 1 && !m.step(|_| true), "{nodes} nodes, {shards} shards");
    }
}

#[test]
fn three_nodes_are_even_without_copies_before_and_after_each_restart_of_an_upgrade() {
    for shards in 1..=16 {
        let mut m = Model::new(3, SLOTS, 3);
        set_maps(&mut m, ShardMap::modulo(shards));
        assert_eq!(shard_spread(&m) > 1, shards % 3 == 0, "{shards} shards");
        for node in 1..=4 {
            assert_eq!(m.converge(), 0);
            assert!(shard_spread(&m) <= 1, "{shards} shards, before the restart of node {node}");
            m.shard_maps.insert(node, ShardMap::spread(shards, 3, SLOTS));
        }
        let preferred = |node| (0..SLOTS).filter(|slot| m.voters(*slot)[0] == node).count();
        assert_eq!([1, 2, 3].map(preferred), [22, 21, 21]);
    }
}

#[test]
fn nodes_with_different_shard_counts_end_even() {
    let mut m = Model::new(3, SLOTS, 3);
    m.shard_maps = (1..).zip([12, 2, 9].map(ShardMap::modulo)).collect();
    assert_eq!((m.converge(), shard_spread(&m)), (0, 1));
}

#[test]
fn leaders_are_not_exchanged_while_a_node_is_down_or_the_planner_is_paused() {
    let mut m = Model::new(3, SLOTS, 3);
    set_maps(&mut m, ShardMap::modulo(3));
    m.down.insert(3);
    assert!(!m.step(|_| true));
    m.change(&ClusterChange::SetPaused(true)).unwrap();
    m.down.clear();
    assert!(!m.step(|_| true));
}

/// Returns a cluster that was bootstrapped with `first` nodes, after it has grown or shrunk to `last` nodes.
fn resized(first: u16, last: u16, shards: u8, factor: u8) -> Model {
    let mut m = Model::new(first, SLOTS, factor);
    set_maps(&mut m, ShardMap::spread(shards, first.into(), SLOTS));
    for node in first + 1..=last {
        m.join(node).unwrap();
    }
    if last < first {
        m.change(&remove(&Vec::from_iter(last + 1..=first))).unwrap();
    }
    m.converge();
    m
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn shards_end_even_after_growth_and_removal(
        first in 1..=7_u16,
        last in 3..=7_u16,
        shards in 1..=16_u8,
        factor in select(vec![3_u8, 5]),
    ) {
        let m = resized(first, last.max(factor.into()), shards, factor);
        prop_assert!(shard_spread(&m) <= 1, "{:?}", m.topology);
    }
}
