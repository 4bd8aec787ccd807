//! Tests that a cluster whose nodes are all low on disk space can delete data and move it to new nodes.

use super::bulk_sync::{chat_with, message, write_channels};
use super::leases::{call_all, slot_leader};
use super::moves::{SLOT, progress, start};
use super::{Cluster, Family, replica};
use crate::support::SECOND;
use std::collections::BTreeSet;
use wukong_core::Input;
use wukong_core::api::retention::{Deletion, Selection};
use wukong_core::api::{ApiResponse, ChangeList, ListChange, QuitDevices, TransferSlot};
use wukong_core::ids::ChannelKey;
use wukong_core::status::MoveStage;
use wukong_core::store::lists::ListKind;
use wukong_core::store::topology::{Blocker, PendingWork};

/// The number of large messages that use up `LOW_SPACE_ENTRIES_BYTES`.
const LIMIT: usize = 68;

fn send_large(c: &mut Cluster, to: &str, count: usize) {
    (0..count).for_each(|i| drop(call_all(c, 0, vec![message("alice", to, i, 500_000)])));
}

/// Returns the number of log rows on node `n`. Unlike `Cluster::log_rows`, this is cheap enough to call at every tick.
fn count_rows(c: &mut Cluster, n: usize) -> usize {
    c.node(n).disk.0.keys().filter(|(family, _)| *family == Family::Log).count()
}

fn fill_disk(c: &mut Cluster, n: usize) {
    c.feed_all_shards(n, &Input::DiskSpace { low: true });
}

#[test]
fn slot_moves_to_new_node_after_the_disks_have_filled_one_by_one() {
    let mut c = start(3, 3, |_| {});
    for n in [2, 1, 0] {
        fill_disk(&mut c, n);
        c.advance(SECOND);
        send_large(&mut c, &format!("u{n}"), if n == 2 { LIMIT + 1 } else { 1 });
    }
    assert_eq!([0, 1, 2].map(|n| c.log_rows(n).len()), [LIMIT + 1, LIMIT + 1, LIMIT]);
    c.join(3);
    c.advance(3 * SECOND);
    c.start_move(SLOT, 0, 3);
    // Full replicas do not count as in sync, which `finish_moves` would require.
    c.wait_for(40, |c| c.has_voters(SLOT, &[1, 2, 3]) && c.node(0).counter("replicas_deleted") == 1);
    assert_eq!([0, 3].map(|n| c.log_rows(n).len()), [0, LIMIT + 1]);
}

#[test]
fn full_voter_receives_the_channels_that_the_barrier_needs() {
    let mut c = start(4, 3, |_| {});
    c.crash(2);
    write_channels(&mut c, 0, 3, 1);
    c.advance(15 * SECOND);
    c.crash(1);
    c.start(2);
    [0, 2].into_iter().for_each(|n| fill_disk(&mut c, n));
    c.advance(3 * SECOND);
    assert_eq!(c.log_rows(2).len(), 0);
    c.start_move(SLOT, 1, 3);
    c.wait_for(20, |c| c.has_voters(SLOT, &[0, 2, 3]));
    assert_eq!([2, 3].map(|n| c.log_rows(n).len()), [3, 3]);
}

/// Returns a cluster in which node 2 accepts no more entries, and lacks a message of each of these channels.
fn start_with_full_voter(channels: &[&str]) -> Cluster {
    let mut c = start(4, 3, |_| {});
    fill_disk(&mut c, 2);
    send_large(&mut c, "large", LIMIT);
    c.advance(15 * SECOND);
    channels.iter().for_each(|to| drop(call_all(&mut c, 0, vec![message("alice", to, LIMIT, 1)])));
    c
}

#[test]
fn lost_replica_is_replaced_while_a_full_voter_is_behind() {
    let initial = start_with_full_voter(&["large", "u0"]);
    for (leader, idle_seconds) in [(0, 0), (0, 15), (2, 0), (2, 15)] {
        let mut c = initial.clone();
        c.advance(idle_seconds * SECOND);
        c.crash(1);
        if leader == 2 {
            fill_disk(&mut c, 0);
            c.advance(SECOND);
            call_all(&mut c, 0, vec![TransferSlot { slot: SLOT, to: replica(2).node }.into()]);
        }
        c.advance(3 * SECOND);
        assert_eq!(slot_leader(&c, SLOT), Some(leader));
        c.start_move(SLOT, 1, 3);
        c.wait_for(90, |c| c.has_voters(SLOT, &[0, 2, 3]));
        assert_eq!([2, 3].map(|n| c.log_rows(n).len()), [LIMIT, LIMIT + 2]);
        c.feed_all_shards(2, &Input::DiskSpace { low: false });
        c.wait_for(30, |c| count_rows(c, 2) == LIMIT + 2);
        assert_eq!(c.log_rows(2).len(), LIMIT + 2);
    }
}

/// Starts to replace the lost node 0, while nodes 1 and 2 are full and each lacks a message of the other. A full node
/// with this reserve must accept `limit` large messages.
fn start_move_from_full_voters(reserve_bytes: u64, limit: usize) -> Cluster {
    let mut c = start(4, 3, |config| config.reserve_bytes = reserve_bytes);
    fill_disk(&mut c, 2);
    send_large(&mut c, "large", limit);
    c.advance(15 * SECOND);
    // The leader accepts these messages before it learns of the second full disk.
    fill_disk(&mut c, 1);
    send_large(&mut c, "u1", 1);
    // Node 2 starts counting again, so it accepts one message more than node 1.
    c.feed_all_shards(2, &Input::DiskSpace { low: false });
    fill_disk(&mut c, 2);
    send_large(&mut c, "u2", limit);
    c.advance(15 * SECOND);
    assert_eq!([0, 1, 2].map(|n| count_rows(&mut c, n)), [2 * limit + 1, 2 * limit, 2 * limit]);
    c.crash(0);
    c.advance(10 * SECOND);
    c.start_move(SLOT, 0, 3);
    c
}

#[test]
fn small_reserve_limits_the_messages_that_full_voters_store() {
    let mut c = start_move_from_full_voters(4 << 20, 3);
    c.advance(120 * SECOND);
    assert_eq!([1, 2].map(|n| count_rows(&mut c, n)), [6, 6]);
}

#[test]
fn full_majority_is_reported_and_space_on_either_voter_completes_the_move() {
    let mut blocked = start_move_from_full_voters(4 << 20, 3);
    blocked.wait_for(90, |c| {
        let report = c.newest_cluster_report();
        let pending = report.topology.status(&report.conditions).pending;
        pending.contains(&(PendingWork::Move(SLOT), Some(Blocker::FullMajority)))
    });
    let message_ids = |c: &Cluster, n| BTreeSet::from_iter(c.log_rows(n).into_iter().map(|(_, id, _)| id));
    // A larger disk may need a restart.
    for (n, is_restarted) in [(1, false), (2, false), (1, true)] {
        let mut c = blocked.clone();
        if is_restarted {
            c.crash(n);
            c.start(n);
        }
        c.feed_all_shards(n, &Input::DiskSpace { low: false });
        c.wait_for(120, |c| c.has_voters(SLOT, &[1, 2, 3]));
        assert_eq!(message_ids(&c, 3), message_ids(&blocked, 0));
    }
}

#[test]
fn move_completes_if_each_full_voter_lacks_a_message_of_the_other() {
    let mut c = start_move_from_full_voters(512 << 20, LIMIT);
    c.wait_for(240, |c| c.has_voters(SLOT, &[1, 2, 3]));
    assert_eq!(count_rows(&mut c, 3), 2 * LIMIT + 1);
}

#[test]
fn full_voter_that_is_behind_does_not_count_for_the_new_majority() {
    let mut c = start_with_full_voter(&["u0"]);
    c.crash(1);
    c.start_move(SLOT, 0, 3);
    c.advance(60 * SECOND);
    assert_eq!(progress(&c).map(|progress| progress.stage), Some(MoveStage::Copying));
}

#[test]
fn planner_moves_replicas_from_full_nodes_to_new_ones() {
    let mut c = Cluster::with_config(3, 1, |config| {
        (config.slots, config.state, config.topology) =
            (4, Some(super::initial_state(3)), Some(super::bootstrap_topology(3, 4)));
    });
    c.advance(3 * SECOND);
    write_channels(&mut c, 0, 20, 1);
    (0..3).for_each(|n| fill_disk(&mut c, n));
    c.advance(SECOND);
    c.join(3);
    c.wait_for(90, |c| (0..3).all(|n| c.log_rows(n).len() < 20));
}

#[test]
fn messages_are_deleted_after_a_failover_between_followers_that_accept_no_more_entries() {
    let mut c = start(3, 3, |config| config.prune_delay = Some(core::time::Duration::from_secs(1)));
    // The leader accepts these messages before it learns of the full disks.
    (1..3).for_each(|n| fill_disk(&mut c, n));
    send_large(&mut c, "u0", LIMIT);
    c.crash(0);
    c.advance(5 * SECOND);
    let leader = slot_leader(&c, SLOT).unwrap();
    let mut deletion = Deletion::new(chat_with("u0"), Selection::Range { from: 1, to: 1 });
    while !deletion.is_done() {
        match call_all(&mut c, leader, vec![deletion.into()]).remove(0) {
            ApiResponse::Deletion(next) => deletion = *next,
            other => panic!("{other:?}"),
        }
    }
    assert_eq!(deletion.count, 1);
    c.advance(30 * SECOND);
    assert_eq!([1, 2].map(|n| c.log_rows(n).len()), [LIMIT - 1; 2]);
}

#[test]
fn removals_are_accepted_and_additions_are_not() {
    let mut c = start(3, 3, |_| {});
    let channel = ChannelKey { id: "g".into(), kind: 2 };
    let change = |change| ChangeList { channel: channel.clone(), list: ListKind::Members, change }.into();
    let is_accepted = |c: &mut Cluster, request| call_all(c, 1, vec![request]) == [ApiResponse::Done];
    assert!(is_accepted(&mut c, change(ListChange::Add(vec!["a".into(), "b".into()]))));
    (0..3).for_each(|n| fill_disk(&mut c, n));
    assert!(!is_accepted(&mut c, change(ListChange::Set(vec!["c".into()]))));
    assert!(is_accepted(&mut c, change(ListChange::Remove(vec!["a".into()]))));
    assert!(is_accepted(&mut c, change(ListChange::Set(Vec::new()))));
    assert!(is_accepted(&mut c, QuitDevices { uid: "a".into(), flags: vec![0] }.into()));
}
