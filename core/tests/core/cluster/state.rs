//! The cluster's slot: all nodes hold the state, and a node that differs from it does not serve.

use super::*;
use wukong_core::founding::{Charter, Member};
use wukong_core::slot::cluster::ClusterReport;
use wukong_core::store::cluster::ClusterState;

pub fn founded(nodes: usize) -> ClusterState {
    let member = |n| Member { node: replica(n).node, store: replica(n).store, addr: format!("n{n}") };
    let charter = Charter { cluster: 42, members: (0..nodes).map(member).collect() };
    ClusterState::new(charter, 1, [("search.on".into(), "false".into())].into())
}

fn revised(revision: u64) -> ClusterState {
    ClusterState { revision, settings: [("search.on".into(), "true".into())].into(), ..founded(3) }
}

fn report(c: &mut Cluster, n: usize) -> ClusterReport {
    c.node(n).shards.iter().flatten().find_map(|s| s.view().cluster()).expect("every node has a replica")
}

/// Stops all nodes, and starts the first `count` with this.
fn restart(c: &mut Cluster, count: usize, state: ClusterState) {
    for n in 0..c.nodes.len() {
        if c.nodes[n].is_some() {
            c.crash(n);
        }
    }
    c.config.state = Some(state);
    (0..count).for_each(|n| c.start(n));
    c.pass(SECOND * 4);
}

fn all_hold_it(mutant: Option<Mutant>) {
    for (nodes, voters) in [(2, 1), (3, 3), (4, 3), (5, 5), (7, 5)] {
        let mut c = Cluster::with(nodes, 1, |config| plant(config, mutant));
        c.pass(SECOND * 3);
        for n in 0..nodes {
            let seen = report(&mut c, n);
            assert_eq!((seen.stored, seen.voters.len()), (Some(founded(nodes)), voters), "node {n} of {nodes}");
            assert!(c.node(n).ready());
        }
        c.crash(0);
        c.pass(SECOND * 3);
        let seen = report(&mut c, nodes - 1);
        assert_eq!(seen.leader.map(|id| (2..=voters).contains(&usize::from(id.0))), (voters > 1).then_some(true));
        assert_eq!(seen.stored, Some(founded(nodes)));
    }
}

fn others_are_refused(mutant: Option<Mutant>) {
    let mut c = Cluster::with(3, 1, |config| plant(config, mutant));
    c.pass(SECOND * 3);
    let charter = Charter { cluster: 43, ..founded(3).charter };
    for (state, remedy) in [
        (revised(1), "--settings-revision 2"),
        (revised(0), "--settings-revision 1"),
        (ClusterState { level: 0, ..revised(2) }, "newer version"),
        (ClusterState { charter, ..revised(2) }, "IDENTITY"),
        (ClusterState { revision: 2, ..founded(4) }, "IDENTITY"),
    ] {
        // Nobody ends these processes, so one of them leads and proposes.
        restart(&mut c, 2, state);
        let seen = report(&mut c, 0);
        assert!(seen.leader.is_some() && seen.unfit.is_some_and(|why| why.to_string().contains(remedy)), "{remedy}");
        assert_eq!(seen.stored, Some(founded(3)));
        assert!(!c.node(0).shards.iter().flatten().any(wukong_core::Shard::wants_input));
    }
}

#[test]
fn all_nodes_hold_the_state_and_an_odd_number_votes() {
    all_hold_it(None);
}

#[test]
fn a_node_that_differs_neither_serves_nor_founds_again() {
    others_are_refused(None);
}

#[cfg(feature = "mutants")]
#[test]
fn planted_bugs_of_the_state_are_noticed() {
    catches(all_hold_it, &[Mutant::LearnersLeftOut, Mutant::RevisedByNextLeader]);
    catches(others_are_refused, &[Mutant::ServesUnadmitted]);
}

#[test]
fn a_majority_revises_the_settings_and_a_snapshot_tells_the_rest() {
    let mut c = Cluster::with(3, 1, |config| (config.slot_log_suffix, config.slot_log_max) = (1, 1));
    c.pass(SECOND * 3);
    for revision in 2..=6 {
        restart(&mut c, 2, ClusterState { level: 2, ..revised(revision) });
        assert_eq!((c.node(1).ready(), report(&mut c, 1).stored), (true, Some(revised(revision))), "the level stays");
    }
    c.start(2);
    c.pass(SECOND * 3);
    assert_eq!((c.node(2).ready(), report(&mut c, 2).stored), (true, Some(revised(6))));
    assert_eq!(c.node(2).shards[0].as_ref().unwrap().view().counters().snapshots_restored, 2, "one for each slot");
}

#[test]
fn a_snapshot_that_is_put_in_place_at_boot_tells_of_a_revision_too() {
    let mut c = Cluster::with(3, 1, |config| (config.slot_log_suffix, config.slot_log_max) = (1, 1));
    c.pass(SECOND * 3);
    (2..=6).for_each(|revision| restart(&mut c, 2, revised(revision)));
    (0..2).for_each(|n| c.cut(n, 2));
    c.start(2);
    c.node(2).hold = true;
    c.heal();
    // One write after the other, until the log is based on the snapshot, whose rows still lie aside.
    let row = |c: &mut Cluster, table| {
        c.node(2).disk.0.get(&(Family::Raft, keys::single(SlotId(1), table).to_vec())).cloned()
    };
    let base = |c: &mut Cluster| row(c, keys::table::HINT).map(|hint| Hint::decode(&hint.into()).unwrap().base);
    let before = base(&mut c);
    while base(&mut c) == before {
        if c.node(2).held.is_empty() {
            c.pass(TICK);
        } else {
            c.node(2).sync_one();
        }
    }
    c.crash(2);
    c.start(2);
    c.pass(SECOND * 3);
    assert_eq!((c.node(2).ready(), report(&mut c, 2).stored), (true, Some(revised(6))));
}

#[test]
fn a_damaged_state_does_not_cost_the_node() {
    let mut c = Cluster::new(3, 1);
    c.pass(SECOND * 3);
    c.crash(2);
    c.disks[2].0.get_mut(&(Family::Meta, keys::single(SlotId(1), keys::table::CLUSTER).to_vec())).unwrap()[5] ^= 1;
    c.start(2);
    c.pass(SECOND * 3);
    assert_eq!((c.node(2).ready(), report(&mut c, 2).stored), (true, None));
}
