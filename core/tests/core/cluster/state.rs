//! Tests the cluster slot, an extra slot that replicates the `ClusterState` (the cluster's identity, shared settings
//! and feature level). All nodes must store this state, and a node whose configuration differs from it must not serve
//! requests.

use super::*;
use wukong_core::bootstrap::{ClusterIdentity, Member};
use wukong_core::slot::cluster::ClusterReport;
use wukong_core::store::cluster::ClusterState;

pub fn initial_state(nodes: usize) -> ClusterState {
    let member = |n| Member { node: replica(n).node, store: replica(n).store, addr: format!("n{n}") };
    let identity = ClusterIdentity { cluster: 42, members: (0..nodes).map(member).collect() };
    ClusterState::new(identity, 1, [("search.on".into(), "false".into())].into())
}

/// Returns the state of a three-node cluster with one changed setting and the given settings revision.
fn revised_state(revision: u64) -> ClusterState {
    ClusterState { revision, settings: [("search.on".into(), "true".into())].into(), ..initial_state(3) }
}

fn cluster_report(c: &mut Cluster, n: usize) -> ClusterReport {
    c.node(n)
        .shards
        .iter()
        .flatten()
        .find_map(|s| s.view().cluster())
        .expect("every node must have a replica of the cluster slot")
}

/// Crashes all nodes, then starts the first `count` of them configured with `state`.
fn restart_with_state(c: &mut Cluster, count: usize, state: ClusterState) {
    for n in 0..c.nodes.len() {
        if c.nodes[n].is_some() {
            c.crash(n);
        }
    }
    c.config.state = Some(state);
    (0..count).for_each(|n| c.start(n));
    c.advance(SECOND * 4);
}

#[test]
fn cluster_state_reaches_all_nodes_and_voter_count_is_odd() {
    for (nodes, voters) in [(2, 1), (3, 3), (4, 3), (5, 5), (7, 5)] {
        let mut c = Cluster::new(nodes, 1);
        c.advance(SECOND * 3);
        for n in 0..nodes {
            let report = cluster_report(&mut c, n);
            assert_eq!(
                (report.stored, report.voters.len()),
                (Some(initial_state(nodes)), voters),
                "node {n} of {nodes}"
            );
            assert!(c.node(n).is_ready());
        }
        c.crash(0);
        c.advance(SECOND * 3);
        let report = cluster_report(&mut c, nodes - 1);
        assert_eq!(report.leader.map(|id| (2..=voters).contains(&usize::from(id.0))), (voters > 1).then_some(true));
        assert_eq!(report.stored, Some(initial_state(nodes)));
    }
}

#[test]
fn mismatched_node_neither_serves_nor_overwrites_cluster_state() {
    let mut c = Cluster::new(3, 1);
    c.advance(SECOND * 3);
    let identity = ClusterIdentity { cluster: 43, ..initial_state(3).identity };
    for (state, remedy) in [
        (revised_state(1), "--settings-revision 2"),
        (revised_state(0), "--settings-revision 1"),
        (ClusterState { level: 0, ..revised_state(2) }, "newer version"),
        (ClusterState { identity, ..revised_state(2) }, "IDENTITY"),
        (ClusterState { revision: 2, ..initial_state(4) }, "IDENTITY"),
    ] {
        // The runtime would stop a node whose configuration does not match. This test keeps such nodes running, so one
        // of them becomes the leader and proposes its own state.
        restart_with_state(&mut c, 2, state);
        let report = cluster_report(&mut c, 0);
        assert!(
            report.leader.is_some() && report.join_error.is_some_and(|error| error.to_string().contains(remedy)),
            "{remedy}"
        );
        assert_eq!(report.stored, Some(initial_state(3)));
        assert!(!c.node(0).shards.iter().flatten().any(wukong_core::Shard::wants_input));
    }
}

#[test]
fn settings_revised_by_majority_reach_other_nodes_by_snapshot() {
    let mut c = Cluster::with_config(3, 1, |config| (config.slot_log_suffix, config.slot_log_max) = (1, 1));
    c.advance(SECOND * 3);
    for revision in 2..=6 {
        restart_with_state(&mut c, 2, ClusterState { level: 2, ..revised_state(revision) });
        assert_eq!(
            (c.node(1).is_ready(), cluster_report(&mut c, 1).stored),
            (true, Some(revised_state(revision))),
            "the feature level must not change"
        );
    }
    c.start(2);
    c.advance(SECOND * 3);
    assert_eq!((c.node(2).is_ready(), cluster_report(&mut c, 2).stored), (true, Some(revised_state(6))));
    assert_eq!(
        c.node(2).shards[0].as_ref().unwrap().view().counters().slot.snapshots_restored,
        2,
        "expected one snapshot per slot"
    );
}

#[test]
fn snapshot_restored_at_boot_applies_settings_revision() {
    let mut c = Cluster::with_config(3, 1, |config| (config.slot_log_suffix, config.slot_log_max) = (1, 1));
    c.advance(SECOND * 3);
    (2..=6).for_each(|revision| restart_with_state(&mut c, 2, revised_state(revision)));
    (0..2).for_each(|n| c.partition(n, 2));
    c.start(2);
    c.node(2).hold_writes = true;
    c.heal();
    // Sync one write at a time. Stop when the slot's log on disk starts at the snapshot's position (its `base`). The
    // snapshot's rows are then still *staged*: they are on disk, but have not replaced the slot's rows yet.
    let row = |c: &mut Cluster, table| {
        c.node(2).disk.0.get(&(Family::Raft, keys::singleton(SlotId(1), table).to_vec())).cloned()
    };
    let base =
        |c: &mut Cluster| row(c, keys::table::COMMIT_HINT).map(|hint| CommitHint::decode(&hint.into()).unwrap().base);
    let before = base(&mut c);
    while base(&mut c) == before {
        if c.node(2).held_writes.is_empty() {
            c.advance(TICK);
        } else {
            c.node(2).sync_next_write();
        }
    }
    c.crash(2);
    c.start(2);
    c.advance(SECOND * 3);
    assert_eq!((c.node(2).is_ready(), cluster_report(&mut c, 2).stored), (true, Some(revised_state(6))));
}

#[test]
fn node_with_corrupt_cluster_state_withdraws_and_serves_again_when_needed() {
    let mut c = Cluster::new(3, 1);
    c.advance(SECOND * 3);
    c.crash(2);
    c.disks[2].0.get_mut(&(Family::Meta, keys::singleton(SlotId(1), keys::table::CLUSTER).to_vec())).unwrap()[5] ^= 1;
    c.start(2);
    c.advance(SECOND * 3);
    assert_eq!((c.node(2).is_ready(), cluster_report(&mut c, 2).stored), (false, None));
    c.crash(1);
    c.advance(SECOND * 8);
    assert!(c.node(2).is_ready(), "the cluster has no majority without this node");
}
