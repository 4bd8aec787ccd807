//! Tests the cluster slot, an extra slot that replicates the `ClusterState` (the cluster's identity, shared settings
//! and feature level). All nodes must store this state, and a node whose configuration conflicts with it must not serve
//! requests.

use super::*;
use crate::support::connect_frame_with_flag;
use core::time::Duration;
use wukong_core::bootstrap::{ClusterIdentity, ClusterJoinError, HOOK_NOT_SET, HOOK_REMOVED, HOOK_SET};
use wukong_core::config::HookConfig;
use wukong_core::slot::cluster::ClusterReport;
use wukong_core::store::cluster::ClusterState;
use wukong_proto::{Frame, Text};

/// Returns the state of a three-node cluster with one changed setting and the given settings revision.
fn revised_state(revision: u64) -> ClusterState {
    ClusterState { revision, settings: [("search.on".into(), "true".into())].into(), ..initial_state(3) }
}

pub fn cluster_report(c: &mut Cluster, n: usize) -> ClusterReport {
    c.node(n)
        .shards
        .iter()
        .flatten()
        .find_map(|s| s.view().cluster())
        .expect("every node must have a replica of the cluster slot")
}

/// Crashes all nodes, then starts `nodes` configured with `state`.
fn restart_with_state(c: &mut Cluster, nodes: &[usize], state: ClusterState) {
    for n in 0..c.nodes.len() {
        if c.nodes[n].is_some() {
            c.crash(n);
        }
    }
    c.config.state = Some(state);
    nodes.iter().for_each(|n| c.start(*n));
    c.advance(SECOND * 4);
}

/// Restarts node `n` with `state` while the other nodes keep running, and asserts that all nodes are ready afterwards.
fn restart_node_with_state(c: &mut Cluster, n: usize, state: ClusterState) {
    c.crash(n);
    c.advance(SECOND * 3);
    c.config.state = Some(state);
    c.start(n);
    c.advance(SECOND * 4);
    assert!(c.nodes.iter().flatten().all(Node::is_ready), "after the restart of node {n}");
}

fn stored_states(c: &mut Cluster) -> [Option<ClusterState>; 3] {
    [0, 1, 2].map(|n| cluster_report(c, n).stored)
}

/// Makes three nodes store `state` while one of them reports its revision but receives no entries. Then crashes that
/// node, and restarts the others until they have compacted their logs. Returns the crashed node.
fn revise_with_lagging_node(c: &mut Cluster, state: &ClusterState) -> usize {
    restart_with_state(c, &[0, 1], state.clone());
    let leader = usize::from(cluster_report(c, 0).leader.expect("two nodes are a majority").0) - 1;
    let lagging = 1 - leader;
    c.delayed.insert((leader, lagging));
    c.start(2);
    c.advance(SECOND * 2);
    assert_eq!([leader, lagging].map(|n| cluster_report(c, n).stored.unwrap().revision), [state.revision, 1]);
    c.crash(lagging);
    c.delayed.clear();
    (0..5).for_each(|_| restart_with_state(c, &[leader, 2], state.clone()));
    lagging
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
        (ClusterState { identity, ..revised_state(2) }, "IDENTITY"),
        (ClusterState { revision: 2, ..initial_state(4) }, "IDENTITY"),
    ] {
        // The runtime would stop a node whose configuration does not match. This test keeps such nodes running, so one
        // of them becomes the leader and proposes its own state.
        restart_with_state(&mut c, &[0, 1], state);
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
fn settings_change_node_by_node_and_roll_back_halfway() {
    let mut c = Cluster::new(3, 1);
    c.advance(SECOND * 3);
    let (old, new) = (initial_state(3), revised_state(2));
    // Each node runs the new revision at some time, but never all nodes at the same time.
    for (n, state) in [(0, &new), (1, &new), (0, &old), (2, &new), (1, &old), (0, &new)] {
        restart_node_with_state(&mut c, n, state.clone());
        assert_eq!(stored_states(&mut c), [(); 3].map(|()| Some(old.clone())), "after the restart of node {n}");
    }
    restart_node_with_state(&mut c, 1, new.clone());
    assert_eq!(stored_states(&mut c), [(); 3].map(|()| Some(new.clone())));
}

/// Returns the initial state with another revision, and with `value` for the hook `msg.notify`.
fn hook_state(revision: u64, value: &str) -> ClusterState {
    let mut state = ClusterState { revision, ..initial_state(3) };
    state.settings.insert("msg.notify".into(), value.into());
    state
}

#[test]
fn hook_is_removed_only_explicitly_and_status_names_node_and_setting() {
    let mut c = Cluster::with_config(3, 1, |config| config.state = Some(hook_state(1, HOOK_SET)));
    c.advance(SECOND * 3);
    c.crash(2);
    c.config.state = Some(hook_state(2, HOOK_NOT_SET));
    c.start(2);
    c.advance(SECOND * 3);
    assert_eq!(cluster_report(&mut c, 2).join_error, Some(ClusterJoinError::HookMissing("msg.notify".into())));
    assert!(!c.node(2).is_ready());

    restart_node_with_state(&mut c, 2, hook_state(2, HOOK_REMOVED));
    let warnings = Vec::from_iter(cluster_report(&mut c, 0).settings_warnings());
    let expected = "node 3 differs from the stored settings in msg.notify.";
    assert!(matches!(&warnings[..], [warning] if warning.starts_with(expected)), "{warnings:?}");
    (0..2).for_each(|n| restart_node_with_state(&mut c, n, hook_state(2, HOOK_REMOVED)));
    assert_eq!(cluster_report(&mut c, 0).settings_warnings().count(), 0);
    restart_node_with_state(&mut c, 0, hook_state(3, HOOK_NOT_SET));
}

#[test]
fn forgotten_hook_is_detected_when_all_nodes_skip_a_revision() {
    let mut c = Cluster::with_config(3, 2, |config| config.state = Some(hook_state(1, HOOK_SET)));
    c.advance(SECOND * 3);
    restart_with_state(&mut c, &[0, 1, 2], hook_state(5, HOOK_NOT_SET));
    c.advance(SECOND * 5);
    let error = Some(ClusterJoinError::HookMissing("msg.notify".into()));
    assert!((0..3).any(|n| cluster_report(&mut c, n).join_error == error));
    for n in 0..3 {
        assert!(!c.node(n).is_ready());
        assert_eq!(cluster_report(&mut c, n).stored.map(|state| state.revision), Some(1));
        assert_eq!(led_slot_count(&mut c, n), 0);
    }
    restart_with_state(&mut c, &[0, 1], hook_state(5, HOOK_REMOVED));
    assert_eq!(led_slot_count(&mut c, 0) + led_slot_count(&mut c, 1), 2);
}

#[test]
fn hook_that_replica_has_missed_prevents_leadership() {
    let state = |revision, value| ClusterState { identity: initial_state(4).identity, ..hook_state(revision, value) };
    // The voters are the nodes 0, 1 and 2 in the cluster slot, and the nodes 0, 2 and 3 in slot 2.
    let mut c = Cluster::with_config(4, 3, |config| config.state = Some(state(0, HOOK_NOT_SET)));
    c.advance(SECOND * 3);
    restart_with_state(&mut c, &[0, 2, 3], state(1, HOOK_SET));
    let leader = usize::from(cluster_report(&mut c, 0).leader.expect("two voters are a majority").0) - 1;
    let lagging = [2 - leader, 3];
    c.delayed.extend(lagging.map(|n| (leader, n)));
    c.start(1);
    c.advance(SECOND * 2);
    assert_eq!([leader, lagging[0], 3].map(|n| cluster_report(&mut c, n).stored.unwrap().revision), [1, 0, 0]);
    lagging.iter().for_each(|n| c.crash(*n));
    c.delayed.clear();
    let mut rolled_back = c.clone();
    rolled_back.config.dropped_hook_revision = Some(1);
    restart_with_state(&mut rolled_back, &lagging, state(0, HOOK_NOT_SET));
    rolled_back.advance(SECOND * 6);
    assert_eq!(lagging.map(|n| led_slot_count(&mut rolled_back, n)), [0, 0]);
    for (revision, value) in [(2, HOOK_REMOVED), (1, HOOK_NOT_SET), (2, HOOK_NOT_SET)] {
        restart_with_state(&mut c, &lagging, state(revision, value));
        c.advance(SECOND * 6);
        let has_leader = lagging.iter().any(|n| led_slot_count(&mut c, *n) > 0);
        assert_eq!(has_leader, value == HOOK_REMOVED, "revision {revision}, {value}");
    }
    c.start(1);
    c.advance(SECOND * 6);
    for n in lagging {
        assert_eq!(cluster_report(&mut c, n).join_error, Some(ClusterJoinError::HookMissing("msg.notify".into())));
        assert_eq!(led_slot_count(&mut c, n), 0);
    }
}

#[test]
fn follower_of_cluster_slot_leads_slots_before_its_revision_is_stored() {
    let mut c = Cluster::with_config(3, 2, |config| config.state = Some(hook_state(1, HOOK_NOT_SET)));
    c.advance(SECOND * 3);
    restart_with_state(&mut c, &[0, 1], hook_state(5, HOOK_NOT_SET));
    c.advance(SECOND * 90);
    assert_eq!([0, 1].map(|n| led_slot_count(&mut c, n)), [1, 1]);
}

#[test]
fn node_that_has_dropped_an_unstored_hook_leads_unless_its_cluster_state_is_corrupt() {
    let mut c = Cluster::with_config(3, 2, |config| config.state = Some(hook_state(1, HOOK_NOT_SET)));
    c.advance(SECOND * 3);
    c.config.dropped_hook_revision = Some(2);
    restart_with_state(&mut c, &[0, 1], hook_state(1, HOOK_NOT_SET));
    c.advance(SECOND * 90);
    assert_eq!([0, 1].map(|n| led_slot_count(&mut c, n)), [1, 1]);
    let key = (Family::Meta, keys::singleton(SlotId(2), keys::table::CLUSTER).to_vec());
    for n in [0, 1] {
        c.crash(n);
        c.disks[n].0.get_mut(&key).unwrap()[5] ^= 1;
    }
    restart_with_state(&mut c, &[0, 1], hook_state(1, HOOK_NOT_SET));
    c.advance(SECOND * 20);
    assert_eq!([0, 1].map(|n| led_slot_count(&mut c, n)), [0, 0]);
}

/// Returns the number of regular slots that node `n` leads.
fn led_slot_count(c: &mut Cluster, n: usize) -> usize {
    let shards = (0..).map(SlotId).zip(c.node(n).shards.iter().flatten());
    shards.filter(|(slot, shard)| shard.view().leads_slot(*slot) == Some(true)).count()
}

fn set_plugin_version(c: &mut Cluster, n: usize, plugin_version: u64) {
    c.feed_all_shards(n, &Input::Hooks(Box::new(HookConfig { plugin_version, ..HookConfig::default() })));
    c.run_until_idle();
}

#[test]
fn stale_plugin_settings_prevent_leadership_until_they_are_updated() {
    for is_linked_at_change in [false, true] {
        let mut c = Cluster::new(3, 2);
        c.advance(SECOND * 3);
        // Node 1 is the preferred leader of slot 1.
        c.freeze(1);
        c.freeze(2);
        (0..3).for_each(|n| c.crash(n));
        c.heal();
        c.start(2);
        if is_linked_at_change {
            c.delayed.insert((1, 2));
            c.start(1);
        }
        set_plugin_version(&mut c, 2, 7);
        if !is_linked_at_change {
            c.start(1);
        }
        c.delayed.clear();
        c.advance(SECOND * 20);
        assert_eq!([1, 2].map(|n| led_slot_count(&mut c, n)), [0, 2], "linked: {is_linked_at_change}");
        set_plugin_version(&mut c, 1, 7);
        c.advance(SECOND * 90);
        let led = led_slot_count(&mut c, 1);
        assert!(led > 0);
        set_plugin_version(&mut c, 2, 8);
        c.advance(SECOND);
        assert_eq!(led_slot_count(&mut c, 1), led, "a change must not cause an election");
    }
}

#[test]
fn forgotten_hook_is_detected_by_follower_that_skips_a_revision() {
    for n in 0..2 {
        let mut c = Cluster::with_config(3, 1, |config| config.state = Some(hook_state(1, HOOK_SET)));
        c.advance(SECOND * 3);
        c.crash(n);
        c.advance(SECOND * 3);
        c.config.state = Some(hook_state(5, HOOK_NOT_SET));
        c.start(n);
        c.advance(SECOND * 3);
        assert_eq!(cluster_report(&mut c, n).join_error, Some(ClusterJoinError::HookMissing("msg.notify".into())));
    }
}

#[test]
fn newly_shared_setting_is_stored_when_all_nodes_run_and_is_then_enforced() {
    let initial = ClusterState { revision: 0, ..initial_state(3) };
    let mut c = Cluster::with_config(3, 1, |config| config.state = Some(initial.clone()));
    c.advance(SECOND * 3);
    restart_with_state(&mut c, &[0, 1], hook_state(0, HOOK_NOT_SET));
    assert_eq!(cluster_report(&mut c, 0).stored, Some(initial));
    restart_with_state(&mut c, &[0, 1, 2], hook_state(0, HOOK_SET));
    restart_with_state(&mut c, &[0], hook_state(0, HOOK_NOT_SET));
    assert!(matches!(cluster_report(&mut c, 0).join_error, Some(ClusterJoinError::StoredSettingMismatch { .. })));
}

#[test]
fn revision_is_stored_only_after_stopped_node_has_started_with_it() {
    let mut c = Cluster::new(3, 1);
    c.advance(SECOND * 3);
    restart_with_state(&mut c, &[0, 1], revised_state(2));
    assert_eq!((c.node(0).is_ready(), cluster_report(&mut c, 0).stored), (true, Some(initial_state(3))));
    restart_with_state(&mut c, &[0, 1, 2], revised_state(2));
    assert_eq!(stored_states(&mut c), [(); 3].map(|()| Some(revised_state(2))));
}

#[test]
fn login_is_checked_if_only_node_of_connection_requires_tokens() {
    let token_check = HookConfig { token_check: Some(Duration::from_secs(3)), ..HookConfig::default() };
    for (hooks, is_valid_token_accepted) in [(HookConfig::default(), true), (token_check, false)] {
        let mut c = Cluster::new(3, 1);
        c.advance(SECOND * 3);
        let leader = c.wait_for_leader();
        let (uid, token) = (Text::from("ann"), Text::from("valid"));
        c.node(leader).call_on_shard(0, SetToken { uid, token, device_flag: 0, device_level: 0 }.into());
        let owner = (leader + 1) % 3;
        (c.config.token_auth, c.config.hooks) = (true, hooks);
        restart_node_with_state(&mut c, owner, revised_state(2));
        assert_eq!(c.wait_for_leader(), leader, "the user authority must be a node that checks no tokens");
        let accepted = [(1, "wrong"), (2, "valid")].map(|(conn, token)| {
            c.node(owner).open(0, conn);
            c.node(owner).send_bytes(conn, &connect_frame_with_flag(0, "ann", "phone", token));
            c.advance(SECOND);
            let frames = c.node(owner).take_frames(conn);
            matches!(&frames[..], [Frame::ConnAck(ack)] if ack.reason == ReasonCode::SUCCESS)
        });
        assert_eq!(accepted, [false, is_valid_token_accepted]);
    }
}

#[test]
fn revised_settings_reach_lagging_node_by_snapshot() {
    let mut c = Cluster::with_config(3, 1, |config| (config.slot_log_suffix, config.slot_log_max) = (1, 1));
    c.advance(SECOND * 3);
    c.config.levels.supported += 1;
    let n = revise_with_lagging_node(&mut c, &revised_state(6));
    c.start(n);
    c.advance(SECOND * 3);
    assert_eq!(
        (c.node(n).is_ready(), cluster_report(&mut c, n).stored),
        (true, Some(revised_state(6))),
        "the feature level must not change"
    );
    assert_eq!(
        c.node(n).shards[0].as_ref().unwrap().view().counters().slot.snapshots_restored,
        2,
        "expected one snapshot per slot"
    );
}

#[test]
fn snapshot_restored_at_boot_applies_settings_revision() {
    let mut c = Cluster::with_config(3, 1, |config| (config.slot_log_suffix, config.slot_log_max) = (1, 1));
    c.advance(SECOND * 3);
    let n = revise_with_lagging_node(&mut c, &revised_state(6));
    (0..3).filter(|other| *other != n).for_each(|other| c.partition(other, n));
    c.start(n);
    c.node(n).hold_writes = true;
    c.heal();
    // Sync one write at a time. Stop when the slot's log on disk starts at the snapshot's position (its `base`). The
    // snapshot's rows are then still *staged*: they are on disk, but have not replaced the slot's rows yet.
    let row = |c: &mut Cluster, table| {
        c.node(n).disk.0.get(&(Family::Raft, keys::singleton(SlotId(1), table).to_vec())).cloned()
    };
    let base =
        |c: &mut Cluster| row(c, keys::table::COMMIT_HINT).map(|hint| CommitHint::decode(&hint.into()).unwrap().base);
    let before = base(&mut c);
    while base(&mut c) == before {
        if c.node(n).held_writes.is_empty() {
            c.advance(TICK);
        } else {
            c.node(n).sync_next_write();
        }
    }
    c.crash(n);
    c.start(n);
    c.advance(SECOND * 3);
    assert_eq!((c.node(n).is_ready(), cluster_report(&mut c, n).stored), (true, Some(revised_state(6))));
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
