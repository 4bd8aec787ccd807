//! Tests the entry that raises the feature level, and the level of a new cluster.

use crate::bootstrap::{boot_with_data, list_plan, node_info};
use crate::topology::bootstrap;
use wukong_base::ids::SlotId;
use wukong_base::time::Instant;
use wukong_store::bootstrap::{Bootstrap, ClusterIdentity, ClusterJoinError, Member, NodeInfo};
use wukong_store::cluster::ClusterState;
use wukong_store::levels::NodeLevels;
use wukong_store::rows::RowFormat;
use wukong_store::tables::Command;
use wukong_store::tables::levels::LevelCommand;
use wukong_store::topology::{NodeState, Topology};

/// Raises a cluster that three nodes have bootstrapped from level 2 to `level`. Returns the level that is written.
fn raise(level: u16, recorded: &[u16], topology: Option<&Topology>) -> Option<u16> {
    let stores = bootstrap(3, 2, 3).bootstrap_members;
    let members = stores.iter().map(|r| Member { node: r.node, store: r.store, addr: String::new() }).collect();
    let state = ClusterState { level: 2, ..ClusterState::new(ClusterIdentity { cluster: 1, members }, 0, [].into()) };
    let recorded = NodeLevels(stores.into_iter().zip(recorded.iter().copied()).collect());
    let rows = [Some(recorded.to_bytes()), Some(state.to_bytes()), topology.map(RowFormat::to_bytes)];
    let (_, row) = Command::Levels(LevelCommand::Raise(level)).apply(SlotId(2), 9, &rows).written.pop()?;
    Some(ClusterState::decode(&row?).unwrap().level)
}

#[test]
fn level_rises_only_if_every_node_has_recorded_support_when_entry_is_applied() {
    let mut topology = bootstrap(3, 2, 3);
    for stored in [None, Some(&topology)] {
        assert_eq!(raise(3, &[3, 4, 3], stored), Some(3));
        assert_eq!(raise(4, &[3, 4, 4], stored), None);
        assert_eq!(raise(3, &[3, 3], stored), None, "one node has no record");
        assert_eq!(raise(1, &[3, 3, 3], stored), None, "the level must never decrease");
    }
    assert_eq!(raise(3, &[3, 3, 3], Some(&bootstrap(4, 2, 3))), None, "a node has joined");
    topology.nodes[1].state = NodeState::AwaitingStore;
    assert_eq!(raise(3, &[3, 3, 3], Some(&topology)), None, "the record is that of a retired store");
}

/// Bootstraps a cluster whose nodes support the levels 4, 2 and 3.
fn mixed_cluster(has_data: bool) -> [Bootstrap; 3] {
    let mut nodes = [(1, 4), (2, 2), (3, 3)].map(|(id, supported_level): (u16, u16)| {
        boot_with_data(&NodeInfo { supported_level, ..node_info(id, id.into(), list_plan(&[1, 2, 3])) }, has_data)
    });
    for from in (0..3).cycle().take(12) {
        let info = nodes[from].info().clone();
        nodes.iter_mut().for_each(|node| _ = node.on_node_info(Instant(0), &info).unwrap());
    }
    assert!(nodes.iter().all(|node| node.identity().is_some()));
    nodes
}

#[test]
fn new_cluster_starts_at_highest_common_level_unless_it_has_data() {
    assert_eq!(mixed_cluster(false).map(|node| node.info().feature_level), [2; 3]);
    assert_eq!(mixed_cluster(true).map(|node| node.info().feature_level), [1; 3]);
}

#[test]
fn member_does_not_start_below_level_of_its_cluster() {
    let [first, mut old, _] = mixed_cluster(false);
    let result = old.on_node_info(Instant(0), &NodeInfo { feature_level: 3, ..first.info().clone() });
    assert_eq!(result, Err(ClusterJoinError::UnsupportedLevel { supported: 2, stored: 3 }));
}
