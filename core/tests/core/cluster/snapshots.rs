//! Tests that a slot snapshot is read from a storage snapshot, and that the leader always releases the latter.

use super::interrupted_work::snapshot_counts;
use super::leases::{call_all, wait_until};
use super::{Cluster, Family, keys};
use crate::support::SECOND;
use crate::updates::{edit, recall};
use wukong_core::api::{ApiRequest, ApiResponse};
use wukong_core::ids::SlotId;
use wukong_core::store::SnapshotOp;

fn update(c: &mut Cluster, request: impl Into<ApiRequest>) {
    let responses = call_all(c, 0, vec![request.into()]);
    assert!(!matches!(responses[0], ApiResponse::Refused(_)), "{responses:?}");
}

/// Edits 30 messages to `bytes` each while node 2 is down, so that it needs a snapshot from node 0. Returns their ids.
fn start(bytes: usize) -> (Cluster, Vec<i64>) {
    let mut c = Cluster::with_config(3, 1, |config| (config.slot_log_suffix, config.slot_log_max) = (2, 2));
    assert_eq!(c.wait_for_leader(), 0);
    c.log_in(0, 1, "alice");
    c.crash(2);
    c.advance(5 * SECOND);
    let ids = Vec::from_iter((0..30).map(|n| c.send_acked(0, 1, "bob", &format!("m{n}")).2));
    ids.iter().for_each(|id| update(&mut c, edit(*id, 0, &"x".repeat(bytes))));
    (c, ids)
}

/// Starts node 2 and its snapshot, whose first chunk the leader cannot read.
fn start_stalled_snapshot(c: &mut Cluster) {
    c.node(0).failing_scans = Some((Family::Meta, keys::applied_rows_range(SlotId(0)).0.to_vec()));
    c.start(2);
    c.wait_for(12, |c| snapshot_counts(c) == (1, 0));
    assert_eq!(c.node(0).snapshots.count(), 1);
}

/// Starts node 2, and returns when the leader's load that takes the storage snapshot is its only pending load.
fn hold_snapshot_load(c: &mut Cluster) {
    c.node(0).hold_loads = true;
    c.start(2);
    wait_until(c, |c| {
        while let Some(at) = c.node(0).loads.iter().position(|(.., load)| load.snapshot.is_none()) {
            c.node(0).complete_load_at(at);
        }
        c.node(0).loads.front()?.2.snapshot.filter(|access| access.op == SnapshotOp::Take)
    });
    c.node(0).hold_loads = false;
}

fn assert_restored_once(c: &mut Cluster) {
    c.wait_for(12, |c| snapshot_counts(c).1 == 1);
    c.advance(SECOND);
    assert_eq!((snapshot_counts(c), c.node(0).snapshots.count()), ((1, 1), 0));
    let [leader, follower] = [0, 2].map(|n| crate::support::Disk::copy_meta_rows(&c.node(n).disk, SlotId(0)));
    assert!(leader == follower, "the replicas differ");
}

#[test]
fn large_updates_succeed_and_do_not_restart_the_snapshot() {
    let (mut c, ids) = start(600 << 10);
    start_stalled_snapshot(&mut c);
    ids.iter().for_each(|id| update(&mut c, recall(*id)));
    c.node(0).failing_scans = None;
    assert_restored_once(&mut c);
}

#[test]
fn base_matches_the_rows_if_entries_are_applied_while_the_snapshot_is_taken() {
    for is_taken_early in [false, true] {
        let (mut c, ids) = start(1);
        c.node(0).evaluate_loads_early = is_taken_early;
        hold_snapshot_load(&mut c);
        let held = c.node(0).loads.pop_front();
        ids.iter().for_each(|id| update(&mut c, recall(*id)));
        c.node(0).loads.extend(held);
        assert_restored_once(&mut c);
    }
}

#[test]
fn storage_snapshot_is_released_if_the_follower_or_the_leadership_is_lost() {
    let faults: [fn(&mut Cluster); 2] = [|c| c.crash(2), |c| super::bulk_sync::transfer(c, 0, 1)];
    for (fault, seconds) in faults.into_iter().zip([6, 1]) {
        let (mut c, _) = start(1);
        start_stalled_snapshot(&mut c);
        fault(&mut c);
        c.wait_for(seconds, |c| c.node(0).snapshots.count() == 0);
    }
}

#[test]
fn storage_snapshot_is_released_if_it_is_taken_after_the_leadership_has_ended() {
    let (mut c, _) = start(1);
    hold_snapshot_load(&mut c);
    let held = c.node(0).loads.pop_front();
    c.freeze(0);
    c.advance(10 * SECOND);
    c.node(0).loads.extend(held);
    c.node(0).complete_next_load();
    assert_eq!(c.node(0).snapshots.count(), 1);
    c.run_until_idle();
    assert_eq!((c.node(0).snapshots.count(), c.node(0).counter("snapshots_started")), (0, 0));
}
