//! Tests that a corrupt head row does not block a change, whatever the state of its log.

use super::bulk_sync::{QUIESCE_WAIT, message};
use super::intact_copies::{
    corrupt_block, corrupt_head, corrupt_message, corrupt_value, delete_messages, head_key, message_key,
    needs_operator, repair, replace, start_with_messages,
};
use super::leases::call_all;
use super::moves::{SLOT, start};
use super::{Cluster, replica};
use crate::support::SECOND;
use std::ops::RangeInclusive;
use wukong_core::api::{ApiRequest, ClusterChange};
use wukong_core::channel::limits::REBUILD_TOMBSTONES_MAX;
use wukong_core::store::limits::UNCOUNTED_RUNS_MAX;
use wukong_core::store::rows::{ChannelHead, RowFormat};
use wukong_core::store::topology::Blocker;
use wukong_core::store::{Family, keys};
use wukong_proto::Flags;

/// The channel of all tests is the chat with this user. It starts with six messages.
const PEER: &str = "u2";

/// Sends the messages `seqs` through node `n`. Those with an odd seq expire, and the others are silent.
fn send(c: &mut Cluster, n: usize, seqs: RangeInclusive<usize>) {
    for seq in seqs {
        let mut request = message("alice", PEER, seq, 1);
        match &mut request {
            ApiRequest::Send(request) if seq % 2 == 1 => request.expire = 86_400,
            ApiRequest::Send(request) => request.flags = Flags(0),
            other => panic!("{other:?}"),
        }
        call_all(c, n, vec![request]);
    }
}

fn head(c: &mut Cluster, n: usize) -> Option<ChannelHead> {
    ChannelHead::decode(&c.node(n).disk.0.get(&head_key(PEER))?.clone().into()).ok()
}

/// Waits until all replicas have the same log of `last_seq` messages, and checks that the next message follows it.
#[track_caller]
fn assert_recovers(c: &mut Cluster, last_seq: u64) {
    c.wait_for(120, |c| (0..3).all(|n| head(c, n).is_some_and(|head| head.distributed == last_seq)));
    c.finish_moves(SLOT, &[0, 1, 2]);
    let summaries = [0, 1, 2].map(|n| {
        let mut head = head(c, n).unwrap();
        head.silent.keep_newest_runs(UNCOUNTED_RUNS_MAX, last_seq);
        (head.end.index, head.silent, head.expiring_to)
    });
    assert!(summaries.iter().all(|summary| *summary == summaries[0]), "{summaries:?}");
    c.log_in(2, 1, "alice");
    assert_eq!(c.send_acked(2, 1, PEER, "next").1, last_seq + 1);
}

/// Commits the messages 7 to 9 without node 0, and then corrupts the head rows of the other nodes.
fn start_with_lagging_intact_head() -> Cluster {
    let mut c = start_with_messages(3);
    c.crash(0);
    c.advance(10 * SECOND);
    send(&mut c, 1, 7..=9);
    c.advance(90 * SECOND);
    (1..3).for_each(|n| corrupt_head(&mut c, n, PEER));
    c.start(0);
    c.advance(15 * SECOND);
    c
}

#[test]
fn log_ends_in_a_corrupt_block() {
    let mut c = start_with_messages(3);
    for n in 1..3 {
        corrupt_block(&mut c, n);
        corrupt_head(&mut c, n, PEER);
    }
    c.advance(5 * SECOND);
    repair(&mut c, 2);
    assert_recovers(&mut c, 6);
}

#[test]
fn lagging_log_has_the_last_copy_of_a_message() {
    let mut c = start_with_messages(3);
    corrupt_head(&mut c, 1, PEER);
    send(&mut c, 0, 7..=9);
    c.advance(QUIESCE_WAIT);
    [0, 2].into_iter().for_each(|n| corrupt_message(&mut c, n, 3));
    repair(&mut c, 2);
    assert_recovers(&mut c, 9);
}

#[test]
fn log_without_a_known_end_provides_the_last_copy_of_a_message() {
    let mut c = start_with_messages(3);
    send(&mut c, 0, 7..=7);
    corrupt_message(&mut c, 1, 7);
    corrupt_head(&mut c, 1, PEER);
    c.advance(QUIESCE_WAIT);
    for n in [0, 2] {
        let key = message_key(&mut c, n, 3);
        corrupt_value(&mut c, n, key);
    }
    repair(&mut c, 2);
    assert_recovers(&mut c, 7);
}

#[test]
fn lagging_log_is_needed_for_a_majority() {
    // The second count displaces all silent messages of the lagging log from the other head rows.
    for last_seq in [12, 12 + 2 * UNCOUNTED_RUNS_MAX] {
        let mut c = start_with_messages(3);
        send(&mut c, 0, 7..=9);
        c.advance(QUIESCE_WAIT);
        corrupt_head(&mut c, 1, PEER);
        send(&mut c, 0, 10..=last_seq);
        c.advance(QUIESCE_WAIT);
        // No message can be copied, so the new node has no head row, and that of node 1 stays as it was rebuilt.
        [1, 10].into_iter().for_each(|seq| corrupt_message(&mut c, 0, seq));
        replace(&mut c, 2);
        c.wait_for(120, |c| head(c, 1).is_some());
        assert_eq!(head(&mut c, 1).map(|head| (head.end.index, head.silent)), Some((9, (8..=8).collect())));
        c.node(0).corrupt_rows.clear();
        assert_recovers(&mut c, last_seq as u64);
    }
}

#[test]
fn only_intact_head_row_is_behind() {
    let mut c = start_with_lagging_intact_head();
    repair(&mut c, 2);
    assert_recovers(&mut c, 9);
}

#[test]
fn no_head_row_is_intact() {
    let mut c = start_with_messages(3);
    send(&mut c, 0, 7..=9);
    c.advance(QUIESCE_WAIT);
    (0..3).for_each(|n| corrupt_head(&mut c, n, PEER));
    c.advance(15 * SECOND);
    repair(&mut c, 2);
    assert_recovers(&mut c, 9);
}

/// Corrupts the head row of node 1, starts node 0, and replaces node 2, which must have crashed.
fn restart_and_replace(c: &mut Cluster) {
    corrupt_head(c, 1, PEER);
    c.start(0);
    c.advance(10 * SECOND);
    c.change(&ClusterChange::Replace { node: replica(2).node, store: Some(c.stores[2]) });
    c.change(&ClusterChange::SetPaused(false));
    c.wipe(2);
    c.join(2);
}

#[test]
fn dirty_log_has_the_only_copy_of_acknowledged_messages() {
    let mut c = start_with_messages(3);
    c.crash(0);
    c.advance(10 * SECOND);
    send(&mut c, 1, 7..=9);
    c.crash(2);
    restart_and_replace(&mut c);
    assert_recovers(&mut c, 9);
}

#[test]
fn dirty_log_has_a_deleted_message_that_no_head_row_covers() {
    for keeps_row in [true, false] {
        let mut c = start_with_messages(3);
        let mut old_index = c.node(1).disk.0.clone();
        old_index.retain(|(family, _), _| *family == Family::Index);
        call_all(&mut c, 0, vec![message("alice", PEER, 7, 1)]);
        send(&mut c, 0, 8..=8);
        delete_messages(&mut c, 7, 7);
        c.crash(2);
        c.crash(0);
        // Node 1 has not stored that the messages are committed.
        c.node(1).disk.0.extend(old_index);
        if !keeps_row {
            let key = find_message(&mut c, 1, 7);
            c.node(1).disk.0.remove(&key);
        }
        restart_and_replace(&mut c);
        assert_recovers(&mut c, 8);
    }
}

/// Sends and deletes the messages 7 to `last_seq`. Node 1 has none of their rows, and the head row of node 0 does not
/// cover them. Then replaces node 2, for which node 1 is needed.
fn replace_after_early_deletion(last_seq: usize) -> Cluster {
    let mut c = start_with_messages(3);
    corrupt_head(&mut c, 1, PEER);
    let old_head = c.node(0).disk.0[&head_key(PEER)].clone();
    for first in (7..=last_seq).step_by(100) {
        call_all(&mut c, 0, (first..=last_seq).take(100).map(|seq| message("alice", PEER, seq, 1)).collect());
    }
    delete_messages(&mut c, 7, last_seq as u64);
    c.crash(2);
    c.crash(0);
    c.disks[0].0.insert(head_key(PEER), old_head);
    restart_and_replace(&mut c);
    c
}

#[test]
fn quiesced_log_is_followed_by_deleted_messages_that_no_head_row_covers() {
    let mut c = replace_after_early_deletion(9);
    assert_recovers(&mut c, 9);
    c.advance(QUIESCE_WAIT);
    let sender_row = keys::sender(SLOT, head(&mut c, 1).unwrap().channel_no, "");
    assert!(!c.node(1).disk.0.contains_key(&(Family::Index, sender_row.to_vec())), "a tombstone has no sender");
}

#[test]
fn pruned_message_counts_as_distributed() {
    let mut c = start_with_messages(3);
    let old_head = c.node(0).disk.0[&head_key(PEER)].clone();
    send(&mut c, 0, 7..=8);
    delete_messages(&mut c, 8, 8);
    c.advance(QUIESCE_WAIT);
    send(&mut c, 0, 9..=9);
    c.crash(2);
    c.crash(0);
    c.disks[0].0.insert(head_key(PEER), old_head);
    let key = find_message(&mut c, 1, 8);
    c.node(1).disk.0.remove(&key);
    restart_and_replace(&mut c);
    c.wait_for(120, |c| head(c, 1).is_some());
    assert!(head(&mut c, 1).is_some_and(|head| head.distributed >= 8));
    c.wait_for(120, |c| (0..3).all(|n| head(c, n).is_some_and(|head| head.distributed == 9)));
}

#[test]
fn rebuild_writes_a_limited_number_of_tombstones() {
    let mut c = replace_after_early_deletion(REBUILD_TOMBSTONES_MAX + 8);
    c.wait_for(120, needs_operator);
    assert_eq!(head(&mut c, 1), None);
}

#[test]
fn lagging_log_does_not_extend_over_deleted_messages_of_a_later_epoch() {
    let mut c = start_with_messages(3);
    corrupt_head(&mut c, 1, PEER);
    send(&mut c, 0, 7..=7);
    c.crash(0);
    c.start(0);
    c.advance(10 * SECOND);
    send(&mut c, 0, 8..=11);
    delete_messages(&mut c, 5, 9);
    c.advance(QUIESCE_WAIT);
    corrupt_message(&mut c, 0, 10);
    replace(&mut c, 2);
    c.wait_for(120, |c| head(c, 1).is_some());
    assert_eq!(head(&mut c, 1).map(|head| head.end.index), Some(7));
    c.node(0).corrupt_rows.clear();
    c.wait_for(120, |c| (0..3).all(|n| head(c, n).is_some_and(|head| head.distributed == 11)));
}

#[test]
fn majority_is_rebuilt_for_a_move() {
    let mut c = start_with_messages(4);
    (1..3).for_each(|n| corrupt_head(&mut c, n, PEER));
    c.advance(5 * SECOND);
    c.change(&ClusterChange::Remove { nodes: vec![replica(2).node] });
    c.change(&ClusterChange::SetPaused(false));
    c.wait_for(120, |c| head(c, 1).is_some());
    c.finish_moves(SLOT, &[0, 1, 3]);
}

#[test]
fn deleted_log_raises_no_alarm() {
    // The low rate lets the next message reach node 1 before the new copy does.
    let mut c = start(3, 3, |config| config.sync_rate = 4 << 10);
    send(&mut c, 0, 1..=2);
    c.advance(QUIESCE_WAIT);
    corrupt_head(&mut c, 1, PEER);
    c.change(&ClusterChange::Repair { node: replica(2).node, store: None });
    c.wait_for(60, |c| !c.node(1).disk.0.contains_key(&head_key(PEER)));
    send(&mut c, 0, 3..=3);
    c.wait_for(10, |c| c.log_rows(1).len() == 3);
    assert_eq!(c.node(0).counter("raft_alarms"), 0);
}

/// Starts a repair, and checks that the head rows of nodes 1 and 2 are not rebuilt.
#[track_caller]
fn assert_repair_needs_operator(c: &mut Cluster) {
    c.change(&ClusterChange::Repair { node: replica(2).node, store: None });
    c.advance(20 * SECOND);
    assert_eq!([1, 2].map(|n| head(c, n)), [None, None]);
    let report = c.newest_cluster_report();
    let pending = report.topology.status(&report.conditions).pending;
    let blocker = Some(Blocker::AlsoCorrupt(SLOT, replica(1).node));
    assert!(pending.iter().any(|(_, other)| *other == blocker), "{pending:?}");
    c.wait_for(120, needs_operator);
}

/// Returns the key of the message `seq` on node `n`, without reading the head row.
fn find_message(c: &mut Cluster, n: usize, seq: u8) -> (Family, Vec<u8>) {
    let mut keys = c.node(n).disk.0.keys();
    keys.find(|(family, key)| *family == Family::Log && key.last() == Some(&seq)).unwrap().clone()
}

#[test]
fn operator_is_needed_if_no_replica_can_summarize_a_message() {
    let mut c = start_with_lagging_intact_head();
    for n in 1..3 {
        let key = find_message(&mut c, n, 8);
        c.node(n).corrupt_rows = vec![key];
    }
    assert_repair_needs_operator(&mut c);
}

#[test]
fn log_that_lacks_its_last_committed_message_is_not_shortened() {
    let mut c = start_with_lagging_intact_head();
    for n in 1..3 {
        let key = find_message(&mut c, n, 9);
        c.node(n).disk.0.remove(&key);
    }
    assert_repair_needs_operator(&mut c);
}
