//! Tests that no membership change gives up the last intact copy of a row. No node knows of its corruption at first.

use super::bulk_sync::{QUIESCE_WAIT, chat_with, message};
use super::leases::call_all;
use super::moves::{SLOT, start, start_with_history, wait_for_stage};
use super::{Cluster, TICK, replica};
use crate::support::SECOND;
use crate::updates::recall;
use std::time::Duration;
use wukong_core::Input;
use wukong_core::api::hooks::{HookItem, HookPayload, HookResult};
use wukong_core::api::retention::{Deletion, Selection};
use wukong_core::api::{ApiResponse, ClusterChange};
use wukong_core::config::FeedConfig;
use wukong_core::ids::{FeedKind, Receiver};
use wukong_core::status::MoveStage;
use wukong_core::store::redaction::REDACTED_PAYLOAD;
use wukong_core::store::rows::{ChannelHead, LogIdentity, RowFormat};
use wukong_core::store::topology::{Blocker, NodeState, Warning};
use wukong_core::store::{Family, Query, keys};
use wukong_testkit::node_ids;

pub const MESSAGES: usize = 6;
pub const CHANNELS: usize = 3;

pub fn start_with_messages(nodes: usize) -> Cluster {
    let mut c = start(nodes, 3, |config| {
        (config.page_sizes.sync_channels, config.slot_log_suffix, config.slot_log_max) = (2, 2, 2)
    });
    for n in 0..MESSAGES {
        call_all(&mut c, 0, (0..CHANNELS).map(|user| message("alice", &format!("u{user}"), n, 1)).collect());
    }
    c.advance(QUIESCE_WAIT);
    c
}

/// Returns the key of message `seq` of the last channel on node `n`.
pub fn message_key(c: &mut Cluster, n: usize, seq: u64) -> (Family, Vec<u8>) {
    let head = c.node(n).disk.0[&head_key("u2")].clone();
    (Family::Log, keys::log(SLOT, ChannelHead::decode(&head.into()).unwrap().channel_no, seq).to_vec())
}

pub fn head_key(uid: &str) -> (Family, Vec<u8>) {
    (Family::Raft, keys::head(SLOT, &chat_with(uid)).to_vec())
}

/// Makes every read fail that touches that message, even after it is written again.
pub fn corrupt_message(c: &mut Cluster, n: usize, seq: u64) {
    let key = message_key(c, n, seq);
    c.node(n).corrupt_rows.push(key);
}

/// Gives a row a wrong checksum until it is written again.
pub fn corrupt_value(c: &mut Cluster, n: usize, key: (Family, Vec<u8>)) {
    c.node(n).disk.0.insert(key, b"corrupt".to_vec()).unwrap();
}

fn corrupt_table(c: &mut Cluster, n: usize) {
    let key = keys::membership(SLOT, "u1", &chat_with("u1")).to_vec();
    assert!(c.node(n).disk.0.contains_key(&(Family::Meta, key.clone())));
    c.node(n).corrupt_rows.push((Family::Meta, key));
}

fn set_replicas(c: &mut Cluster, factor: u8) {
    c.change(&ClusterChange::SetReplicationFactor { factor, is_confirmed: true });
}

#[track_caller]
fn wait_until_blocked(c: &mut Cluster) {
    c.wait_for(30, |c| {
        let report = c.newest_cluster_report();
        let pending = report.topology.status(&report.conditions).pending;
        pending.iter().any(|(_, blocker)| *blocker == Some(Blocker::RemainingCorrupt(SLOT)))
    });
    c.advance(3 * SECOND);
}

/// Repairs node `n` until its new store has joined.
#[track_caller]
pub fn repair(c: &mut Cluster, n: usize) {
    c.change(&ClusterChange::SetPaused(false));
    c.change(&ClusterChange::Repair { node: replica(n).node, store: None });
    c.wait_for(60, |c| c.newest_cluster_report().topology.nodes[n].state == NodeState::AwaitingStore);
    c.crash(n);
    c.wipe(n);
    c.join(n);
}

/// Gives node `n` a new store without a verification.
pub fn replace(c: &mut Cluster, n: usize) {
    c.crash(n);
    c.advance(10 * SECOND);
    let store = Some(c.stores[n]);
    c.change(&ClusterChange::Replace { node: replica(n).node, store });
    c.change(&ClusterChange::SetPaused(false));
    c.wipe(n);
    c.join(n);
}

#[track_caller]
fn wait_until_filled(c: &mut Cluster, n: usize) {
    c.wait_for(120, |c| c.log_rows(n).len() == CHANNELS * MESSAGES);
    c.finish_moves(SLOT, &[0, 1, 2]);
}

#[test]
fn fewer_replicas_keep_the_intact_one() {
    let mut c = start_with_messages(3);
    corrupt_message(&mut c, 0, 3);
    corrupt_table(&mut c, 1);
    set_replicas(&mut c, 1);
    c.change(&ClusterChange::SetPaused(false));
    c.finish_moves(SLOT, &[2]);
    assert_eq!([0, 1, 2].map(|n| c.log_rows(n).len()), [0, 0, CHANNELS * MESSAGES]);
}

#[test]
fn shrinking_to_a_corrupt_node_waits_and_can_be_canceled() {
    let mut c = start_with_messages(3);
    corrupt_message(&mut c, 0, 3);
    set_replicas(&mut c, 1);
    c.change(&ClusterChange::Remove { nodes: node_ids(&[1, 2]) });
    c.change(&ClusterChange::SetPaused(false));
    wait_until_blocked(&mut c);
    assert_eq!(c.slot_report(SLOT).unwrap().voters, node_ids(&[0, 1, 2]));
    c.change(&ClusterChange::SetPaused(true));
    c.change(&ClusterChange::CancelRemove { nodes: node_ids(&[1, 2]) });
    set_replicas(&mut c, 3);
    c.change(&ClusterChange::SetPaused(false));
    c.advance(3 * SECOND);
    repair(&mut c, 0);
    wait_until_filled(&mut c, 0);
}

#[test]
fn move_is_undone_if_the_new_replica_becomes_corrupt() {
    let mut c = start_with_history(3, 1);
    c.start_move(SLOT, 0, 1);
    wait_for_stage(&mut c, MoveStage::Barrier, 1);
    corrupt_message(&mut c, 1, 1);
    c.finish_moves(SLOT, &[0]);
    assert_eq!([0, 1].map(|n| c.node(n).counter("replicas_deleted")), [0, 1]);
}

#[test]
fn corrupt_row_of_a_learner_does_not_block_its_move() {
    let mut c = start_with_history(3, 1);
    c.start_move(SLOT, 0, 1);
    let first_head = |c: &mut Cluster| {
        c.node(1).disk.0.keys().find(|(family, key)| *family == Family::Raft && key[2] == keys::table::HEAD).cloned()
    };
    c.wait_for(20, |c| first_head(c).is_some());
    let key = first_head(&mut c).unwrap();
    corrupt_value(&mut c, 1, key);
    // The pass starts again after a restart.
    c.crash(1);
    c.start(1);
    c.wait_for(120, |c| !c.newest_cluster_report().topology.has_unfinished_work());
}

#[test]
fn repair_keeps_the_only_store_that_can_read_a_message() {
    let mut c = start_with_messages(3);
    (0..2).for_each(|n| corrupt_message(&mut c, n, 3));
    c.change(&ClusterChange::Repair { node: replica(2).node, store: None });
    wait_until_blocked(&mut c);
    c.change(&ClusterChange::CancelRepair { node: replica(2).node });
    repair(&mut c, 1);
    wait_until_filled(&mut c, 1);
}

#[test]
fn repair_combines_a_channel_from_corrupt_voters() {
    let mut c = start_with_messages(3);
    for (n, seq) in [(0, 2), (1, 3), (0, 5), (2, 1)] {
        corrupt_message(&mut c, n, seq);
    }
    repair(&mut c, 2);
    wait_until_filled(&mut c, 2);
}

#[test]
fn removed_node_provides_the_message_that_only_it_can_read() {
    let mut c = start_with_messages(4);
    (0..2).for_each(|n| corrupt_message(&mut c, n, 3));
    c.change(&ClusterChange::Remove { nodes: node_ids(&[2]) });
    c.change(&ClusterChange::SetPaused(false));
    c.finish_moves(SLOT, &[0, 1, 3]);
    assert_eq!(c.log_rows(3).len(), CHANNELS * MESSAGES);
}

#[test]
fn two_voters_with_corrupt_head_rows_are_rebuilt_without_a_spare_node() {
    let mut c = start_with_messages(3);
    for (n, uid) in [(0, "u0"), (1, "u1")] {
        corrupt_value(&mut c, n, head_key(uid));
    }
    set_replicas(&mut c, 1);
    c.change(&ClusterChange::SetPaused(false));
    c.finish_moves(SLOT, &[2]);
    set_replicas(&mut c, 3);
    (0..2).for_each(|n| wait_until_filled(&mut c, n));
}

#[test]
fn repair_combines_an_active_channel_from_corrupt_voters() {
    let mut c = start_with_messages(3);
    for (n, seq) in [(0, 2), (1, 1)] {
        corrupt_message(&mut c, n, seq);
    }
    repair(&mut c, 2);
    let is_filled = (MESSAGES..100).any(|n| {
        call_all(&mut c, 0, vec![message("alice", "u2", n, 1)]);
        c.advance(2 * SECOND);
        c.log_rows(2).len() == c.log_rows(0).len()
    });
    assert!(is_filled, "{:?}", c.slot_report(SLOT));
}

#[test]
fn repair_takes_the_tables_from_the_voter_that_can_read_them() {
    let attempts = [0, 1].map(|n| {
        let mut c = start_with_messages(3);
        corrupt_table(&mut c, n);
        corrupt_message(&mut c, 1 - n, 3);
        repair(&mut c, 2);
        wait_until_filled(&mut c, 2);
        [n, 1 - n].map(|n| c.node(n).counter("snapshots_started") > 0)
    });
    assert!(attempts.contains(&[true, true]), "no snapshot has met the corrupt table: {attempts:?}");
}

#[test]
fn repair_finishes_if_each_voter_has_the_only_copy_of_a_message() {
    let mut c = start_with_messages(3);
    let rows = |c: &mut Cluster, n| {
        [1, 2, 3, 4].map(|seq| {
            let key = message_key(c, n, seq);
            c.node(n).disk.0[&key].clone()
        })
    };
    let original = rows(&mut c, 0);
    for (n, seq) in [(0, 1), (1, 1), (1, 2), (2, 2), (2, 4), (0, 4)] {
        let key = message_key(&mut c, n, seq);
        corrupt_value(&mut c, n, key);
    }
    repair(&mut c, 2);
    wait_until_filled(&mut c, 2);
    assert_eq!(rows(&mut c, 2), original);
}

/// Restarts node `n` with an undecodable head row in the chat with `uid`. Its unreadable rows stay unreadable.
pub fn corrupt_head(c: &mut Cluster, n: usize, uid: &str) {
    corrupt_value(c, n, head_key(uid));
    let rows = c.node(n).corrupt_rows.clone();
    let block = c.node(n).corrupt_block.clone();
    c.crash(n);
    c.start(n);
    c.node(n).corrupt_rows = rows;
    c.node(n).corrupt_block = block;
}

#[test]
fn repair_finishes_if_voters_have_corrupt_head_rows_of_different_channels() {
    for first in [0, 1] {
        let mut c = start_with_messages(3);
        (first..3).for_each(|n| corrupt_head(&mut c, n, &format!("u{n}")));
        c.advance(5 * SECOND);
        repair(&mut c, 2);
        wait_until_filled(&mut c, 2);
        assert_eq!([0, 1].map(|n| c.log_rows(n).len()), [CHANNELS * MESSAGES; 2], "an old log remains");
        let mark = LogIdentity::default().to_bytes();
        assert!(c.node(1).disk.0.iter().any(|((family, _), row)| *family == Family::Index && *row == mark));
    }
}

#[test]
fn corrupt_head_row_is_rebuilt_if_its_log_has_the_only_copy_of_a_message() {
    let mut c = start_with_messages(3);
    let only_copy = message_key(&mut c, 1, 3);
    corrupt_head(&mut c, 1, "u2");
    [0, 2].into_iter().for_each(|n| corrupt_message(&mut c, n, 3));
    c.advance(5 * SECOND);
    repair(&mut c, 2);
    assert!(c.node(1).disk.0.contains_key(&only_copy));
    wait_until_filled(&mut c, 2);
}

#[test]
fn corrupt_head_rows_of_a_majority_are_rebuilt() {
    let mut c = start_with_messages(3);
    (1..3).for_each(|n| corrupt_head(&mut c, n, "u0"));
    c.advance(5 * SECOND);
    repair(&mut c, 2);
    wait_until_filled(&mut c, 2);
    c.crash(0);
    c.advance(10 * SECOND);
    c.log_in(2, 1, "alice");
    assert_eq!(c.send_acked(2, 1, "u0", "next").1, 7);
}

#[test]
fn corrupt_head_row_is_rebuilt_while_another_voter_is_replaced() {
    let mut c = start_with_messages(3);
    corrupt_head(&mut c, 1, "u0");
    replace(&mut c, 2);
    wait_until_filled(&mut c, 2);
}

#[test]
fn status_warns_of_a_corrupt_majority_before_any_repair() {
    let mut c = start(3, 3, |_| {});
    let has_warning = [1, 2].map(|n| {
        c.feed_all_shards(n, &Input::DataCorrupt);
        c.advance(3 * SECOND);
        let report = c.newest_cluster_report();
        matches!(report.topology.status(&report.conditions).warnings[..], [Warning::CorruptMajority(_)])
    });
    assert_eq!(has_warning, [false, true]);
}

#[test]
fn corrupt_minority_of_five_voters_is_repaired_without_a_row_repair() {
    let mut c = start(5, 5, |_| {});
    call_all(&mut c, 0, vec![message("alice", "u0", 0, 1)]);
    c.advance(QUIESCE_WAIT);
    for n in [3, 4] {
        c.crash(n);
        c.start(n);
        c.node(n).corrupt_rows.push(head_key("u0"));
        c.feed_all_shards(n, &Input::DataCorrupt);
    }
    c.advance(5 * SECOND);
    for n in [3, 4] {
        repair(&mut c, n);
        c.wait_for(120, |c| c.log_rows(n).len() == 1 && !c.newest_cluster_report().topology.has_unfinished_work());
    }
    c.finish_moves(SLOT, &[0, 1, 2, 3, 4]);
}

pub fn needs_operator(c: &mut Cluster) -> bool {
    let report = c.newest_cluster_report();
    let pending = report.topology.status(&report.conditions).pending;
    pending.iter().any(|(_, blocker)| *blocker == Some(Blocker::Unrepairable(SLOT)))
}

#[test]
fn repair_without_an_intact_copy_needs_an_operator_until_a_copy_returns() {
    let mut c = start_with_messages(3);
    (0..3).for_each(|n| corrupt_message(&mut c, n, 3));
    c.change(&ClusterChange::Repair { node: replica(2).node, store: None });
    wait_until_blocked(&mut c);
    assert!(!needs_operator(&mut c));
    c.wait_for(120, needs_operator);
    c.node(0).corrupt_rows.clear();
    c.wait_for(30, |c| c.newest_cluster_report().topology.nodes[2].state == NodeState::AwaitingStore);
}

#[test]
fn replacement_without_an_intact_copy_needs_an_operator() {
    let mut c = start_with_messages(3);
    (0..2).for_each(|n| corrupt_message(&mut c, n, 3));
    replace(&mut c, 2);
    c.wait_for(240, needs_operator);
}

#[test]
fn follower_reports_its_corrupt_head_row() {
    let mut c = start_with_messages(3);
    corrupt_head(&mut c, 1, "u0");
    c.advance(5 * SECOND);
    let conditions = c.newest_cluster_report().conditions;
    assert_eq!([0, 1, 2].map(|n| conditions.report(replica(n)).unwrap().is_corrupt), [false, true, false]);
}

#[test]
fn row_repair_restarts_only_if_the_link_to_a_member_changes() {
    let mut blocked = start_with_messages(4);
    let rows = [0, 1].map(|n| message_key(&mut blocked, n, 3));
    (0..2).for_each(|n| corrupt_value(&mut blocked, n, rows[n].clone()));
    blocked.change(&ClusterChange::Repair { node: replica(2).node, store: None });
    // The first round is now scheduled. Each link below lasts less than the delay of a round.
    blocked.advance(3 * SECOND);
    let is_repaired = [1, 3].map(|unstable| {
        let mut c = blocked.clone();
        (0..15).any(|_| {
            (0..3).filter(|n| *n != unstable).for_each(|n| c.partition(n, unstable));
            c.heal();
            c.advance(2 * SECOND);
            (0..2).any(|n| c.node(n).disk.0[&rows[n]] != b"corrupt")
        })
    });
    assert_eq!(is_repaired, [false, true]);
}

/// Makes the scans of node `n` fail from message 3 of the last channel to beyond the end of its log.
pub fn corrupt_block(c: &mut Cluster, n: usize) {
    let block = [3, u64::MAX].map(|seq| message_key(c, n, seq).1);
    c.node(n).corrupt_block = Some(block);
}

#[test]
fn corrupt_block_is_not_searched_beyond_the_end_of_an_idle_log() {
    let mut c = start_with_messages(3);
    (0..2).for_each(|n| corrupt_block(&mut c, n));
    repair(&mut c, 2);
    wait_until_filled(&mut c, 2);
    for n in 0..2 {
        let (_, beyond) = message_key(&mut c, n, MESSAGES as u64 + 2);
        assert!(c.node(n).scanned_ranges.iter().all(|(family, from, _)| *family != Family::Log || *from != beyond));
    }
}

#[test]
fn skipped_seqs_in_a_corrupt_block_are_not_read_one_by_one() {
    let mut c = start(3, 3, |config| config.seq_skip.count = 1_000);
    call_all(&mut c, 0, vec![message("alice", "u2", 0, 1)]);
    c.advance(QUIESCE_WAIT);
    (0..2).for_each(|n| corrupt_block(&mut c, n));
    repair(&mut c, 2);
    c.wait_for(120, |c| c.log_rows(2).iter().any(|(seq, ..)| *seq == 1_001));
    for n in 0..2 {
        assert!(c.node(n).scanned_ranges.iter().filter(|(family, ..)| *family == Family::Log).count() < 500);
    }
}

/// Deletes the seqs `from..=to` of the last channel.
pub fn delete_messages(c: &mut Cluster, from: u64, to: u64) {
    let mut deletion = Deletion::new(chat_with("u2"), Selection::Range { from, to });
    while !deletion.is_done() {
        match call_all(c, 0, vec![deletion.into()]).remove(0) {
            ApiResponse::Deletion(next) => deletion = *next,
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn deleted_message_needs_no_readable_copy() {
    let mut initial = start_with_messages(3);
    delete_messages(&mut initial, 2, 3);
    initial.advance(QUIESCE_WAIT);
    (0..3).for_each(|n| corrupt_message(&mut initial, n, 3));
    repair(&mut initial, 2);
    let is_kept = |row: &(u64, i64, String)| [1, 4, 5, 6].contains(&row.0);
    for is_active in [false, true] {
        let mut c = initial.clone();
        let is_filled = (MESSAGES..60).any(|n| {
            if is_active {
                call_all(&mut c, 0, vec![message("alice", "u2", n, 1)]);
            }
            c.advance(2 * SECOND);
            c.log_rows(2).into_iter().filter(is_kept).count() == 4 * CHANNELS
        });
        assert!(is_filled, "{is_active}: {:?}", c.slot_report(SLOT));
    }
}

#[test]
fn corrupt_block_keeps_a_replica_from_becoming_the_only_one() {
    let mut c = start_with_messages(3);
    corrupt_block(&mut c, 0);
    set_replicas(&mut c, 1);
    c.change(&ClusterChange::Remove { nodes: node_ids(&[1, 2]) });
    c.change(&ClusterChange::SetPaused(false));
    wait_until_blocked(&mut c);
    assert_eq!([1, 2].map(|n| c.log_rows(n).len()), [CHANNELS * MESSAGES; 2]);
}

#[test]
fn row_repair_does_not_bring_a_recalled_payload_back() {
    let mut c = start(3, 3, |config| config.prune_delay = Some(core::time::Duration::from_secs(1)));
    call_all(&mut c, 0, vec![message("alice", "u2", 0, 1)]);
    c.advance(QUIESCE_WAIT);
    let rows = [0, 1, 2].map(|n| message_key(&mut c, n, 1));
    let (original, mut request) = (c.node(2).disk.0[&rows[2]].clone(), recall(c.log_rows(0)[0].1));
    request.locator.channel_id = "u2".into();
    call_all(&mut c, 0, vec![request.into()]);
    c.advance(QUIESCE_WAIT);
    // The only intact copy is not redacted.
    c.node(2).disk.0.insert(rows[2].clone(), original);
    (0..2).for_each(|n| corrupt_value(&mut c, n, rows[n].clone()));
    repair(&mut c, 2);
    c.advance(5 * SECOND);
    assert_eq!([0, 1].map(|n| c.log_rows(n)[0].2.as_bytes() == REDACTED_PAYLOAD), [true; 2]);
}

#[test]
fn redaction_in_flight_does_not_skip_a_repaired_row() {
    let mut c = start(3, 3, |config| config.prune_delay = Some(Duration::from_secs(1)));
    call_all(&mut c, 0, vec![message("alice", "u2", 0, 1)]);
    c.advance(QUIESCE_WAIT);
    let rows = [0, 1, 2].map(|n| message_key(&mut c, n, 1));
    let original = c.node(2).disk.0[&rows[2]].clone();
    let mut request = recall(c.log_rows(0)[0].1);
    request.locator.channel_id = "u2".into();
    call_all(&mut c, 0, vec![request.into()]);
    // The redaction on node 1 reads the corrupt row, but gets the result only after the repair.
    corrupt_value(&mut c, 1, rows[1].clone());
    c.node(1).evaluate_loads_early = true;
    c.node(1).hold_loads = true;
    let reads_log = |query: &Query| matches!(query, Query::Get { family: Family::Log, .. });
    let delayed = (0..1_000).find_map(|_| {
        c.advance(TICK);
        let load = c.node(1).loads.pop_front_if(|(.., load)| load.queries.iter().any(reads_log));
        c.node(1).complete_next_load();
        load
    });
    c.node(1).hold_loads = false;
    c.advance(QUIESCE_WAIT);
    c.node(2).disk.0.insert(rows[2].clone(), original.clone());
    corrupt_value(&mut c, 0, rows[0].clone());
    repair(&mut c, 2);
    assert_eq!(c.node(1).disk.0[&rows[1]], original);
    c.node(1).loads.push_back(delayed.expect("the redaction must read the log"));
    c.advance(5 * SECOND);
    assert_eq!(c.log_rows(1)[0].2.as_bytes(), REDACTED_PAYLOAD);
}

/// Accepts all hook calls for `seconds`, and returns the seqs of their messages.
fn accept_hooks(c: &mut Cluster, seconds: u64) -> Vec<u64> {
    let mut seqs = Vec::new();
    for _ in 0..2 * seconds {
        c.advance(SECOND / 2);
        for node in c.nodes.iter_mut().flatten() {
            while let Some((shard, id, call)) = node.hook_calls.pop_front() {
                let HookPayload::Notify { items, .. } = call.payload else { panic!("only a feed is configured") };
                for item in items {
                    let HookItem::Stored { record, .. } = item else { panic!("only stored messages are configured") };
                    seqs.push(record.seq);
                }
                node.feed_and_run(shard, Input::HookCompleted { id, result: HookResult::Accepted });
            }
        }
    }
    seqs
}

#[test]
fn hook_waits_for_the_repair_of_a_message_until_the_max_retry_age() {
    for is_repaired in [true, false] {
        let max_retry_age = Duration::from_secs(70);
        let feed = FeedConfig { max_retry_age, ..FeedConfig::new(Receiver::WEBHOOK, FeedKind::Stored) };
        let mut c = start(3, 3, |config| config.hooks.feeds = vec![feed]);
        call_all(&mut c, 0, (0..3).map(|n| message("alice", "u2", n, 1)).collect());
        c.advance(QUIESCE_WAIT);
        // The restart removes the messages from memory, and no leader can read the first one.
        (0..3).for_each(|n| c.crash(n));
        for n in 0..3 {
            c.start(n);
            corrupt_message(&mut c, n, 1);
        }
        assert_eq!(accept_hooks(&mut c, 60), [0_u64; 0]);
        if is_repaired {
            (0..3).for_each(|n| c.node(n).corrupt_rows.clear());
        }
        assert_eq!(accept_hooks(&mut c, 60), if is_repaired { vec![1, 2, 3] } else { vec![2, 3] });
    }
}
