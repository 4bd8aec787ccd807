//! Tests the creation and deletion of slot replicas, and their stored Raft configurations.
//!
//! The cluster has four nodes and one slot, whose initial voters are the nodes 0, 1 and 2. The tests pass each
//! version of the topology to the nodes. The controller's changes fail, because the cluster slot lacks these versions.

use super::*;
use std::collections::BTreeSet;
use wukong_core::api::TransferSlot;
use wukong_core::raft::config::Replica;
use wukong_core::store::replica::{ReplicaState, StoredReplica};
use wukong_core::store::rows::HardState;
use wukong_core::store::topology::{SlotPlacement, SlotTarget};

const SLOT: SlotId = SlotId(0);

fn replicas(nodes: &[usize]) -> Vec<Replica> {
    nodes.iter().copied().map(replica).collect()
}

/// Starts the cluster, in which node 0 leads, and stores the messages `m1` and `m2` from Alice to Bob.
fn start_cluster(configure: impl FnOnce(&mut ShardConfig)) -> Cluster {
    let mut c = Cluster::with_config(4, 1, configure);
    c.advance(SECOND * 3);
    assert_eq!(leads(&mut c, 0), Some(true));
    c.log_in(0, 1, "alice");
    assert_eq!(["m1", "m2"].map(|msg_no| c.send_acked(0, 1, "bob", msg_no).1), [1, 2]);
    c
}

fn leads(c: &mut Cluster, n: usize) -> Option<bool> {
    c.node(n).shards[0].as_ref().unwrap().view().leads_slot(SLOT)
}

/// Returns version `version` of the topology, in which the slot moves from the voters `from` to the voters `to`.
fn moving(version: u64, from: &[usize], to: &[usize]) -> Topology {
    let holders: BTreeSet<Replica> = replicas(from).into_iter().chain(replicas(to)).collect();
    let mut topology = Topology { version, ..bootstrap_topology(4, 1) };
    topology.slots[0] = SlotPlacement {
        target: SlotTarget { version, voters: replicas(to), learners: Vec::new() },
        moving_from: replicas(from),
        holders: holders.into_iter().collect(),
        ..SlotPlacement::default()
    };
    topology
}

/// Returns the version that follows `topology` when the slot has reached its target.
fn reached(mut topology: Topology) -> Topology {
    topology.version += 1;
    let SlotPlacement { target, moving_from, holders, obsolete, .. } = &mut topology.slots[0];
    moving_from.clear();
    *obsolete = holders.extract_if(.., |holder| !target.voters.contains(holder)).collect();
    topology
}

/// Passes `topology` to all running nodes, and lets 3 s pass.
fn publish(c: &mut Cluster, topology: &Topology) {
    assert!(topology.is_valid());
    (0..c.nodes.len()).for_each(|n| c.feed_all_shards(n, &Input::Topology(Box::new(topology.clone()))));
    c.advance(SECOND * 3);
}

/// Returns the rows of the slot on node `n`, which may be down.
fn slot_rows(c: &Cluster, n: usize) -> impl Iterator<Item = (Family, &Vec<u8>, &Vec<u8>)> {
    let disk = c.nodes[n].as_ref().map_or(&c.disks[n], |node| &node.disk);
    let rows = disk.0.iter().map(|((family, key), row)| (*family, key, row));
    rows.filter(|(_, key, _)| key.starts_with(&SLOT.0.to_be_bytes()))
}

fn stored(c: &Cluster, n: usize) -> StoredReplica {
    let (from, to) = StoredReplica::key_range(SLOT);
    let rows = slot_rows(c, n).filter(|(family, key, _)| *family == Family::Raft && from <= **key && to > **key);
    let rows = rows.map(|(_, key, row)| (key.clone().into(), row.clone().into()));
    StoredReplica::from_rows(rows, replica(n), &bootstrap_topology(4, 1).initial_target(SLOT)).unwrap()
}

/// Returns the voters of the active configuration on the disk of node `n`, which must not be joint.
fn stored_voters(c: &Cluster, n: usize) -> BTreeSet<usize> {
    let (_, config) = stored(c, n).configs.pop().unwrap();
    assert!(config.voters_out.is_empty() && config.learners.is_empty(), "node {n}: {config:?}");
    config.voters.iter().map(|voter| usize::from(voter.node.0) - 1).collect()
}

fn hard_state(c: &Cluster, n: usize) -> HardState {
    let key = keys::singleton(SLOT, keys::table::HARD_STATE);
    let (.., row) = slot_rows(c, n).find(|(family, other, _)| *family == Family::Raft && key == **other).unwrap();
    HardState::decode(&row.clone().into()).unwrap()
}

/// Appends `count` entries to the slot's log through node 0.
fn append_entries(c: &mut Cluster, count: u64) {
    for i in 0..count {
        let request = SetToken { uid: format!("u{i}").into(), token: "t".into(), device_flag: 0, device_level: 0 };
        c.node(0).feed(0, Input::Call { call: CallId(i), request: request.into() });
        c.advance(TICK);
    }
    c.advance(SECOND);
}

fn transfer_to(c: &mut Cluster, n: usize) {
    let request = TransferSlot { slot: SLOT, to: replica(n).node };
    c.node(0).feed(0, Input::Call { call: CallId(1), request: request.into() });
    c.advance(SECOND);
    assert_eq!(leads(c, n), Some(true));
}

#[test]
fn replica_is_deleted_completely_and_created_again_in_one_process() {
    let mut c = start_cluster(|_| {});
    // Node 2 leads the channel once, so that its deduplication cache has keys of the log that it deletes.
    transfer_to(&mut c, 2);
    assert_eq!(c.send_acked(0, 1, "bob", "m3").1, 3);
    let away = moving(1, &[0, 1, 2], &[0, 1, 3]);
    publish(&mut c, &away);
    assert_eq!(stored_voters(&c, 3), [0, 1, 3].into());
    let last_epoch = hard_state(&c, 2).epoch;
    assert_eq!(c.log_rows(2).len(), 3, "a holder must keep its replica");

    publish(&mut c, &reached(away));
    assert_eq!(c.send_acked(0, 1, "bob", "m4").1, 4);
    let row = stored(&c, 2).row;
    assert_eq!((row.state, row.topology_version, row.last_epoch), (ReplicaState::Absent, 2, last_epoch));
    assert_eq!((slot_rows(&c, 2).count(), c.node(2).channel_count(), leads(&mut c, 2)), (1, 0, None));

    publish(&mut c, &moving(3, &[0, 1, 3], &[0, 1, 2]));
    assert_eq!((stored(&c, 2).row.state, stored_voters(&c, 2)), (ReplicaState::Active, [0, 1, 2].into()));
    transfer_to(&mut c, 2);
    assert_eq!(["m3", "m4", "m5"].map(|msg_no| c.send_acked(0, 1, "bob", msg_no).1), [3, 4, 5]);
    assert_eq!(c.log_rows(2), c.log_rows(0));
    assert_eq!((c.node(2).counter("replicas_deleted"), c.node(2).counter("replicas_created")), (1, 1));
}

#[test]
fn configuration_survives_snapshot_compaction_and_restart_with_old_topology() {
    let mut c = start_cluster(|config| (config.slot_log_suffix, config.slot_log_max) = (4, 4));
    append_entries(&mut c, 30);
    let away = moving(1, &[0, 1, 2], &[0, 1, 3]);
    publish(&mut c, &away);
    assert_eq!(c.node(3).counter("snapshots_restored"), 1);
    publish(&mut c, &reached(away));
    append_entries(&mut c, 30);
    for n in [0, 3] {
        assert_eq!(stored(&c, n).configs.len(), 2, "node {n} must store only the configuration of its log's base");
    }

    // The leader crashes last. Otherwise the followers would elect another one at once, and get longer logs.
    (0..4).rev().for_each(|n| c.crash(n));
    // Each process starts with version 0. Nodes 0 and 3 are a majority only of the stored configuration.
    c.topologies.fill(None);
    [0, 2, 3].into_iter().for_each(|n| c.start(n));
    c.advance(SECOND * 4);
    c.log_in(0, 2, "alice");
    assert_eq!(c.send_acked(0, 2, "bob", "m3").1, 3);
    assert_eq!(c.log_rows(3).len(), 3);
    assert_eq!(hard_state(&c, 3).voted_for, replica(0));
    assert_eq!((slot_rows(&c, 2).count(), leads(&mut c, 2)), (1, None), "an older topology must create no replica");
}

#[test]
fn new_replica_stays_without_vote_across_restart_and_does_not_block_readiness() {
    let mut c = start_cluster(|_| {});
    // The store becomes a holder, but no leader adds it.
    let mut topology = moving(1, &[0, 1, 2, 3], &[0, 1, 2]);
    topology.slots[0].moving_from = replicas(&[0, 1, 2]);
    publish(&mut c, &topology);
    c.crash(3);
    c.start(3);
    c.advance(SECOND * 3);
    assert_eq!((stored(&c, 3).row.state, leads(&mut c, 3)), (ReplicaState::New, Some(false)));
    assert!(c.node(3).is_ready());

    publish(&mut c, &moving(2, &[0, 1, 2], &[0, 1, 3]));
    assert_eq!((stored(&c, 3).row.state, c.log_rows(3)), (ReplicaState::Active, c.log_rows(0)));
}

#[test]
fn removed_replica_that_is_not_deleted_can_be_added_again() {
    let mut c = start_cluster(|_| {});
    publish(&mut c, &moving(1, &[0, 1, 2], &[0, 1, 3]));
    assert_eq!(c.send_acked(0, 1, "bob", "m3").1, 3);
    c.crash(2);
    c.start(2);
    c.advance(SECOND * 3);
    assert_eq!((stored_voters(&c, 2), c.log_rows(2).len()), ([0, 1, 3].into(), 2));
    assert!(c.node(2).is_ready(), "no leader contacts a removed replica, so startup must not wait for one");

    publish(&mut c, &moving(2, &[0, 1, 3], &[0, 1, 2]));
    c.crash(1);
    assert_eq!(c.send_acked(0, 1, "bob", "m4").1, 4);
    assert_eq!((c.log_rows(2), c.node(2).counter("replicas_created")), (c.log_rows(0), 0));
}

#[test]
fn deletion_waits_for_loads_and_is_repeated_after_crash() {
    let mut c = start_cluster(|_| {});
    let away = moving(1, &[0, 1, 2], &[0, 1, 3]);
    publish(&mut c, &away);
    let moved = reached(away);
    c.node(2).hold_loads = true;
    publish(&mut c, &moved);
    assert_eq!((leads(&mut c, 2), c.log_rows(2).len()), (None, 2), "the replica must be closed but intact");

    c.node(2).hold_writes = true;
    c.node(2).hold_loads = false;
    c.advance(SECOND);
    assert_eq!((c.node(2).counter("replicas_deleted"), c.log_rows(2).len()), (0, 2));
    c.crash(2);
    assert_eq!(c.log_rows(2).len(), 2, "the crash must leave the replica intact");
    c.start(2);
    publish(&mut c, &moved);
    assert_eq!((c.node(2).counter("replicas_deleted"), slot_rows(&c, 2).count()), (1, 1));
}

#[test]
fn deletion_is_counted_once_while_newer_topologies_list_the_replica_as_obsolete() {
    let mut c = start_cluster(|_| {});
    let away = moving(1, &[0, 1, 2], &[0, 1, 3]);
    publish(&mut c, &away);
    let moved = reached(away);
    for version in 2..=4 {
        publish(&mut c, &Topology { version, ..moved.clone() });
        assert_eq!((c.node(2).counter("replicas_deleted"), stored(&c, 2).row.topology_version), (1, version));
    }
}

#[test]
fn store_that_missed_its_time_as_holder_creates_no_replica_for_it_later() {
    let mut c = start_cluster(|_| {});
    let as_holder = moving(1, &[0, 1, 2], &[0, 1, 3]);
    publish(&mut c, &reached(moving(2, &[0, 1, 3], &[0, 1, 2])));
    assert_eq!((stored(&c, 3).row.state, stored(&c, 3).row.topology_version), (ReplicaState::Absent, 3));
    assert_eq!(c.node(3).counter("replicas_deleted"), 0, "the store never had a replica");
    c.crash(3);
    c.topologies[3] = Some(as_holder);
    c.start(3);
    c.advance(SECOND);
    assert_eq!((c.node(3).counter("replicas_created"), slot_rows(&c, 3).count()), (0, 1));
}
