//! Tests the barrier that a moving slot passes before it releases its old voters (cluster-and-raft 4.18, R4).

use super::bulk_sync::{QUIESCE_WAIT, chat_with, transfer, write_channels};
use super::hidden_channels::hide_channels;
use super::moves::{
    HISTORY_CHANNELS, SLOT, assert_moved, progress, send_until_moved, start, start_with_history, wait_for_stage,
};
use super::{Cluster, replica};
use crate::support::SECOND;
use wukong_core::Input;
use wukong_core::api::ClusterChange;
use wukong_core::status::{MoveStage, MoveWait};
use wukong_core::store::{Family, keys};
use wukong_testkit::node_ids;

/// Starts a cluster in which only the last voter is running and has the messages. The voters `absent` have missed
/// them, and the first of these leads. The other voters are down. One more node has no replica.
///
/// The replicas wrongly count as in sync, so only the barrier can copy the messages.
fn start_with_one_reachable_copy(factor: u8, absent: &[usize]) -> Cluster {
    let holder = usize::from(factor) - 1;
    let mut c = start(holder + 2, factor, |config| {
        (config.sync_rate, config.page_sizes.sync_heads) = (32 << 10, 2);
    });
    c.frame_filter = Some(hide_channels);
    absent.iter().for_each(|n| c.crash(*n));
    c.advance(4 * SECOND);
    write_channels(&mut c, holder, HISTORY_CHANNELS, 1);
    c.advance(QUIESCE_WAIT);
    (0..=holder).filter(|n| !absent.contains(n)).for_each(|n| c.crash(n));
    absent.iter().chain([&holder]).for_each(|n| c.start(*n));
    c.advance(5 * SECOND);
    transfer(&mut c, holder, absent[0] as u16);
    assert!(absent.iter().all(|n| c.log_rows(*n).is_empty()));
    c
}

/// Waits until the leader has appended the configuration that has only `voters`, and asserts that the running ones
/// have all messages on disk at that moment.
#[track_caller]
fn assert_complete_when_joint_ends(c: &mut Cluster, voters: &[usize]) {
    let has_left_joint = |c: &mut Cluster| {
        c.slot_report(SLOT).is_some_and(|report| report.voters == node_ids(voters) && report.voters_out.is_empty())
    };
    c.wait_for(30, has_left_joint);
    for n in voters.iter().copied().filter(|n| c.nodes[*n].is_some()) {
        assert_eq!(c.log_rows(n).len(), HISTORY_CHANNELS, "node {n}");
    }
}

/// Stores `row` as the head row of the channel between Alice and `uid` on node `n`. Returns the previous row.
fn replace_head(c: &mut Cluster, n: usize, uid: &str, row: &[u8]) -> Vec<u8> {
    let key = (Family::Raft, keys::head(SLOT, &chat_with(uid)).to_vec());
    c.node(n).disk.0.insert(key, row.to_vec()).expect("the node must have the channel")
}

#[test]
fn messages_on_two_replicas_survive_the_replacement_of_one() {
    let mut c = start_with_one_reachable_copy(3, &[1]);
    c.start_move(SLOT, 2, 3);
    assert_complete_when_joint_ends(&mut c, &[0, 1, 3]);
    c.start(0);
    c.wait_for(20, |c| c.log_rows(2).is_empty());
    c.crash(0);
    c.log_in(3, 1, "alice");
    assert_eq!(c.send_acked(3, 1, "u0", "next").1, 2);
}

#[test]
fn messages_reach_a_voter_that_was_compared_before_the_leader_had_them() {
    let mut c = start_with_one_reachable_copy(5, &[0, 1]);
    c.start_move(SLOT, 4, 5);
    assert_complete_when_joint_ends(&mut c, &[0, 1, 2, 3, 5]);
}

#[test]
fn new_leader_repeats_the_barrier() {
    let mut c = start_with_one_reachable_copy(3, &[1]);
    c.start_move(SLOT, 2, 3);
    wait_for_stage(&mut c, MoveStage::Barrier, 2);
    transfer(&mut c, 1, 3);
    // A pass copies its first page at once, but most channels must be left for the barrier of the new leader.
    assert!([1, 3].iter().all(|n| c.log_rows(*n).len() < HISTORY_CHANNELS));
    assert_complete_when_joint_ends(&mut c, &[0, 1, 3]);
    assert_eq!([1, 3].map(|n| c.node(n).counter("sync_barriers_passed")), [0, 1]);
}

#[test]
fn barrier_passes_under_load_with_an_old_and_a_new_voter_down() {
    let mut c = start_with_history(5, 3);
    c.log_in(0, 1, "alice");
    c.start_move(SLOT, 2, 3);
    wait_for_stage(&mut c, MoveStage::Barrier, 2);
    (2..4).for_each(|n| c.crash(n));
    let sent = send_until_moved(&mut c, 0, &[0, 1, 3]);
    (2..4).for_each(|n| c.start(n));
    assert_moved(&mut c, &[0, 1, 3], HISTORY_CHANNELS + sent);
}

#[test]
fn barrier_waits_for_a_reachable_newcomer_with_an_unreadable_channel() {
    let mut c = start_with_history(4, 3);
    c.start_move(SLOT, 2, 3);
    wait_for_stage(&mut c, MoveStage::Barrier, 2);
    let key = (Family::Raft, keys::head(SLOT, &chat_with("u0")).to_vec());
    let head = c.node(3).disk.0.insert(key.clone(), b"corrupt".to_vec()).expect("the learner must have been in sync");
    c.advance(8 * SECOND);
    let blocked = progress(&c).map(|progress| (progress.stage, progress.waits_for));
    assert_eq!(blocked, Some((MoveStage::Barrier, vec![(replica(3).node, MoveWait::Stalled)])));
    c.node(3).disk.0.insert(key, head);
    assert_moved(&mut c, &[0, 1, 3], HISTORY_CHANNELS);
}

#[test]
fn barrier_stops_waiting_for_a_newcomer_whose_move_is_canceled() {
    let mut c = start_with_history(4, 3);
    c.start_move(SLOT, 2, 3);
    wait_for_stage(&mut c, MoveStage::Barrier, 2);
    c.node(3).disk.0.insert((Family::Raft, keys::head(SLOT, &chat_with("u0")).to_vec()), b"corrupt".to_vec());
    c.feed_all_shards(3, &Input::DiskSpace { low: true });
    c.wait_for(90, |c| c.has_voters(SLOT, &[0, 1, 2]));
    assert_moved(&mut c, &[0, 1, 2], HISTORY_CHANNELS);
    assert_eq!(c.node(2).counter("replicas_deleted"), 0);
}

#[test]
fn slot_moves_away_from_a_leader_with_an_unreadable_channel() {
    let mut c = start_with_history(4, 3);
    c.node(0).disk.0.insert((Family::Raft, keys::head(SLOT, &chat_with("u0")).to_vec()), b"corrupt".to_vec());
    c.start_move(SLOT, 0, 3);
    assert_moved(&mut c, &[1, 2, 3], HISTORY_CHANNELS);
}

#[test]
fn slot_moves_although_two_voters_have_different_unreadable_channels() {
    // Node 0 leads at first.
    for (corrupt, from, voters) in [([1, 2], 2, [0, 1, 3]), ([0, 1], 0, [1, 2, 3]), ([0, 1], 2, [0, 1, 3])] {
        let mut c = start_with_history(4, 3);
        replace_head(&mut c, corrupt[0], "u0", b"corrupt");
        replace_head(&mut c, corrupt[1], "u1", b"corrupt");
        c.start_move(SLOT, from, 3);
        c.wait_for(60, |c| c.has_voters(SLOT, &voters) && c.log_rows(from).is_empty());
        assert_eq!(c.log_rows(3).len(), HISTORY_CHANNELS, "{corrupt:?} are corrupt, and node {from} leaves");
        c.log_in(3, 1, "alice");
        assert_eq!(["u0", "u1"].map(|uid| c.send_acked(3, 1, uid, "next").1), [2, 2]);
    }
}

#[test]
fn slot_returns_to_a_former_voter_with_an_unreadable_channel() {
    let mut c = start_with_history(4, 3);
    replace_head(&mut c, 1, "u0", b"corrupt");
    replace_head(&mut c, 2, "u1", b"corrupt");
    c.start_move(SLOT, 1, 3);
    wait_for_stage(&mut c, MoveStage::Barrier, 2);
    // The joint configuration ends first, so node 1 loses its vote before it replaces node 2.
    c.change(&ClusterChange::SetPaused(false));
    c.change(&ClusterChange::Remove { nodes: node_ids(&[2]) });
    c.wait_for(60, |c| c.has_voters(SLOT, &[0, 1, 3]));
    assert_eq!(c.node(1).counter("replicas_deleted"), 0);
    assert_eq!(c.log_rows(3).len(), HISTORY_CHANNELS);
    c.log_in(3, 1, "alice");
    assert_eq!(["u0", "u1"].map(|uid| c.send_acked(3, 1, uid, "next").1), [2, 2]);
}

#[test]
fn leader_collects_each_channel_from_the_voter_that_can_read_it() {
    let mut c = start_with_one_reachable_copy(3, &[1]);
    c.start(0);
    c.advance(3 * SECOND);
    replace_head(&mut c, 0, "u0", b"corrupt");
    replace_head(&mut c, 2, "u1", b"corrupt");
    c.start_move(SLOT, 2, 3);
    assert_complete_when_joint_ends(&mut c, &[0, 1, 3]);
}

#[test]
fn channel_that_is_unreadable_on_two_voters_blocks_the_move() {
    let mut c = start_with_history(4, 3);
    let head = replace_head(&mut c, 1, "u0", b"corrupt");
    replace_head(&mut c, 2, "u0", b"corrupt");
    c.start_move(SLOT, 2, 3);
    c.advance(30 * SECOND);
    let blocked = progress(&c).map(|progress| (progress.stage, progress.waits_for));
    assert_eq!(blocked, Some((MoveStage::Barrier, [1, 2].map(|n| (replica(n).node, MoveWait::Stalled)).to_vec())));
    replace_head(&mut c, 1, "u0", &head);
    assert_moved(&mut c, &[0, 1, 3], HISTORY_CHANNELS);
}
