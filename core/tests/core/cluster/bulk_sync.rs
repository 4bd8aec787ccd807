//! Tests bulk sync: a replica that missed idle channels gets them without loading them, and counts as in sync only when
//! it has them.

use super::Cluster;
use super::leases::{call_all, slot_leader, sum_counter, wait_until};
use crate::receipts::row_count;
use crate::support::SECOND;
use std::time::Duration;
use wukong_core::api::retention::{Deletion, Selection};
use wukong_core::api::{ApiRequest, ApiResponse, ConversationSync, SendRequest, TransferSlot};
use wukong_core::channel::limits::{CHANNEL_BASE_BYTES, CHANNELS_MIN, SYNC_LOAD_LOGS_MAX};
use wukong_core::config::ShardLimits;
use wukong_core::ids::channel::compose;
use wukong_core::ids::{ChannelKey, NodeId, SlotId};
use wukong_core::state_machine::StateMachine;
use wukong_core::store::keys::{self, table};
use wukong_core::store::rows::{ChannelHead, RowFormat};
use wukong_core::store::{Family, Query, Write};
use wukong_core::{Input, ShardConfig};
use wukong_proto::Flags;

const SLOT: SlotId = SlotId(0);
/// Time after which a channel has quiesced, even if a follower does not respond.
pub const QUIESCE_WAIT: u64 = 25 * SECOND;

/// Starts three nodes with one slot, which node 0 leads.
fn start(configure: impl FnOnce(&mut ShardConfig)) -> Cluster {
    let mut c = Cluster::with_config(3, 1, configure);
    c.advance(2 * SECOND);
    assert_eq!((slot_leader(&c, SLOT), out_of_sync(&c)), (Some(0), Vec::new()));
    c
}

/// Returns the indexes of the nodes that the slot's leader reports as out of sync.
fn out_of_sync(c: &Cluster) -> Vec<usize> {
    let shards = c.nodes.iter().flatten().flat_map(|node| node.shards.iter().flatten());
    let report = shards.flat_map(StateMachine::slot_reports).next();
    report.map_or(vec![0, 1, 2], |report| report.out_of_sync.iter().map(|p| usize::from(p.node.0) - 1).collect())
}

fn wait_until_in_sync(c: &mut Cluster) {
    wait_until(c, |c| out_of_sync(c).is_empty().then_some(()));
}

pub fn message(from: &str, to: &str, msg_no: usize, bytes: usize) -> ApiRequest {
    let (from_uid, channel_id, payload) = (from.into(), to.into(), vec![b'x'; bytes].into());
    let client_msg_no = msg_no.to_string().into();
    let request =
        SendRequest { from_uid, channel_id, channel_type: 1, client_msg_no, payload, wait: true, ..Default::default() };
    ApiRequest::Send(Box::new(request))
}

/// Sends one message to each of `count` channels through node `n`.
pub fn write_channels(c: &mut Cluster, n: usize, count: usize, bytes: usize) {
    let messages: Vec<ApiRequest> = (0..count).map(|i| message("alice", &format!("u{i}"), 0, bytes)).collect();
    messages.chunks(100).for_each(|chunk| drop(call_all(c, n, chunk.to_vec())));
}

/// Returns the rows of an index table on node `n` without their channel numbers, in sorted order.
fn index_rows(c: &mut Cluster, n: usize, table: u8) -> Vec<(Vec<u8>, Vec<u8>)> {
    let rows = c.node(n).disk.0.iter().filter(|((family, key), _)| *family == Family::Index && key[2] == table);
    let mut rows: Vec<_> = rows.map(|((_, key), row)| (key[11..].to_vec(), row.clone())).collect();
    rows.sort();
    rows
}

#[track_caller]
pub fn assert_same_data(c: &mut Cluster, a: usize, b: usize) {
    let [mut rows_a, mut rows_b] = [a, b].map(|n| c.log_rows(n));
    rows_a.sort();
    rows_b.sort();
    assert!(rows_a == rows_b, "the nodes have {} and {} log rows", rows_a.len(), rows_b.len());
    for table in [table::DEDUP, table::SENDER] {
        assert_eq!(index_rows(c, a, table), index_rows(c, b, table), "table {table}");
    }
}

pub fn transfer(c: &mut Cluster, from: usize, to: u16) {
    let request = TransferSlot { slot: SLOT, to: NodeId(to + 1) };
    assert_eq!(call_all(c, from, vec![request.into()]), [ApiResponse::Done]);
}

fn set_sync_rate(c: &mut Cluster, sync_rate: u64) {
    let (address, user, output_buffer_max) =
        (c.config.address_limits, c.config.user_limits, c.config.output_buffer_max);
    (0..3).for_each(|n| {
        c.feed_all_shards(n, &Input::Limits(ShardLimits { address, user, output_buffer_max, sync_rate }))
    });
}

/// Deletes the messages of `channel` in `from..=to`.
fn delete_messages(c: &mut Cluster, channel: ChannelKey, from: u64, to: u64) {
    let mut deletion = Deletion::new(channel, Selection::Range { from, to });
    while !deletion.is_done() {
        let Some(ApiResponse::Deletion(next)) = call_all(c, 0, vec![deletion.into()]).pop() else { panic!() };
        deletion = *next;
    }
}

/// Returns the channel between Alice and `uid`.
pub fn chat_with(uid: &str) -> ChannelKey {
    ChannelKey { id: compose("alice", uid), kind: 1 }
}

fn compared(c: &mut Cluster) -> u64 {
    c.node(0).counter("sync_channels_compared")
}

/// Writes `count` channels while node 2 is down, and lets them quiesce.
fn miss_channels(c: &mut Cluster, count: usize, bytes: usize) {
    c.crash(2);
    write_channels(c, 0, count, bytes);
    c.advance(QUIESCE_WAIT);
    assert_eq!(out_of_sync(c), [2]);
}

#[test]
fn idle_channels_are_copied_once_without_loading_them() {
    let mut c = start(|_| {});
    miss_channels(&mut c, 300, 4_000);
    let counts = |c: &Cluster| {
        [sum_counter(c, |all| all.channel.channels_activated), sum_counter(c, |all| all.slot.slot_entries)]
    };
    c.start(2);
    let (before, bytes_before) = (counts(&c), c.bytes_sent);
    wait_until_in_sync(&mut c);
    assert_same_data(&mut c, 0, 2);
    assert_eq!((c.log_rows(2).len(), counts(&c), c.node(2).channel_count()), (300, before, 0));
    assert_eq!(c.node(0).counter("sync_channels_copied"), 300);
    assert!(c.bytes_sent - bytes_before < 300 * 4_000 * 5 / 4, "{} bytes", c.bytes_sent - bytes_before);
}

#[test]
fn copy_records_silent_messages() {
    let mut c = start(|_| {});
    c.crash(2);
    for (msg_no, flags) in [Flags::default(), Flags::RED_DOT, Flags::default()].into_iter().enumerate() {
        let ApiRequest::Send(request) = message("alice", "bob", msg_no, 1) else { panic!("expected a send") };
        call_all(&mut c, 0, vec![SendRequest { flags, ..*request }.into()]);
    }
    c.advance(QUIESCE_WAIT);
    c.start(2);
    wait_until_in_sync(&mut c);
    assert_eq!(c.node(0).counter("sync_channels_copied"), 1);
    let row = c.node(2).disk.0[&(Family::Raft, keys::head(SLOT, &chat_with("bob")).to_vec())].clone();
    assert_eq!(ChannelHead::decode(&row.into()).unwrap().silent.runs(), [1..2, 3..4]);
}

#[test]
fn copy_of_large_channel_is_rate_limited_and_resumes_after_crash() {
    let mut c = start(|config| config.sync_rate = 1 << 20);
    c.crash(2);
    (0..40).for_each(|i| drop(call_all(&mut c, 0, vec![message("alice", "bob", i, 100_000)])));
    c.advance(QUIESCE_WAIT);
    c.start(2);
    c.advance(2 * SECOND);
    assert!((5..=25).contains(&c.log_rows(2).len()), "{} messages", c.log_rows(2).len());
    assert_eq!(out_of_sync(&c), [2]);
    c.crash(2);
    c.start(2);
    wait_until_in_sync(&mut c);
    assert_same_data(&mut c, 0, 2);
    assert!(c.node(0).counter("sync_bytes_copied") < 4_100_000);
}

#[test]
fn new_sync_rate_takes_effect_at_once() {
    let mut c = start(|_| {});
    miss_channels(&mut c, 20, 1);
    set_sync_rate(&mut c, 1);
    c.start(2);
    c.advance(5 * SECOND);
    assert_eq!((c.log_rows(2).len(), out_of_sync(&c)), (0, vec![2]));
    set_sync_rate(&mut c, 0);
    wait_until_in_sync(&mut c);
    assert_same_data(&mut c, 0, 2);
}

#[test]
fn leader_that_missed_channels_copies_them_to_itself_without_pushing() {
    let mut c = start(|_| {});
    miss_channels(&mut c, 20, 1);
    set_sync_rate(&mut c, 1);
    c.start(2);
    c.advance(2 * SECOND);
    transfer(&mut c, 0, 2);
    c.log_in(2, 1, "u0");
    wait_until_in_sync(&mut c);
    assert_same_data(&mut c, 0, 2);
    assert_eq!((c.node(2).counter("sync_channels_copied"), c.node(2).counter("sync_channels_woken")), (20, 0));
    c.log_in(2, 2, "alice");
    assert_eq!(c.send_acked(2, 2, "u0", "next").1, 2);
    c.advance(SECOND);
    assert_eq!(c.node(2).take_recvs(1), [(2, false)]);
}

#[test]
fn preferred_node_gets_leadership_back_only_when_in_sync() {
    let mut c = start(|_| {});
    c.crash(0);
    let leader = c.wait_for_leader();
    write_channels(&mut c, leader, 20, 1);
    c.advance(QUIESCE_WAIT);
    set_sync_rate(&mut c, 1);
    c.start(0);
    c.advance(15 * SECOND);
    assert_eq!((slot_leader(&c, SLOT), out_of_sync(&c)), (Some(leader), vec![0]));
    set_sync_rate(&mut c, 0);
    wait_until(&mut c, |c| (slot_leader(c, SLOT) == Some(0)).then_some(()));
    assert_same_data(&mut c, 0, leader);
}

#[test]
fn new_leader_inherits_which_replicas_are_in_sync() {
    let mut c = start(|config| config.page_sizes.sync_heads = 2);
    miss_channels(&mut c, 20, 1);
    // At this rate, the new leader cannot finish a pass.
    set_sync_rate(&mut c, 1);
    transfer(&mut c, 0, 1);
    c.advance(SECOND);
    assert_eq!((c.node(1).counter("sync_passes_completed"), out_of_sync(&c)), (0, vec![2]));
}

#[test]
fn follower_that_was_low_on_disk_space_catches_up_on_channels_that_became_idle() {
    // With 16 shards, each shard's share of `LOW_SPACE_ENTRIES_BYTES` is 2 MiB.
    let mut c = Cluster::with_config(3, 16, |config| config.slots = 1);
    c.advance(2 * SECOND);
    c.feed_all_shards(2, &Input::DiskSpace { low: true });
    (0..8).for_each(|i| drop(call_all(&mut c, 0, vec![message("alice", &format!("u{i}"), 0, 500_000)])));
    c.advance(SECOND);
    assert_eq!(out_of_sync(&c), [2]);
    c.advance(QUIESCE_WAIT);
    assert!(c.log_rows(2).len() < 8 && c.node(0).counter("sync_bytes_copied") == 0);
    c.feed_all_shards(2, &Input::DiskSpace { low: false });
    wait_until_in_sync(&mut c);
    assert_same_data(&mut c, 0, 2);
}

#[test]
fn follower_is_out_of_sync_during_slow_snapshot_and_catches_up_after_it() {
    let mut c = start(|config| (config.slot_log_suffix, config.slot_log_max, config.page_sizes.snapshot) = (2, 4, 1));
    miss_channels(&mut c, 30, 1);
    c.start_with(2, |node| node.hold_writes = true);
    for _ in 0..70 {
        c.advance(SECOND);
        if !c.node(2).held_writes.is_empty() {
            c.node(2).sync_next_write();
        }
    }
    assert_eq!((c.node(2).counter("snapshots_restored"), out_of_sync(&c)), (0, vec![2]));
    c.node(2).release_writes();
    wait_until_in_sync(&mut c);
    assert_eq!(c.node(2).counter("snapshots_restored"), 1);
    assert_same_data(&mut c, 0, 2);
}

#[test]
fn channel_that_is_dirty_on_all_replicas_is_woken() {
    let mut c = start(|config| config.anti_entropy_interval = Duration::from_secs(100));
    write_channels(&mut c, 0, 1, 1);
    c.advance(80 * SECOND);
    let dirty = (Family::Raft, keys::dirty(SLOT, &ChannelKey { id: compose("alice", "u0"), kind: 1 }).to_vec());
    (0..3).for_each(|n| drop(c.node(n).disk.0.insert(dirty.clone(), Vec::new())));
    c.advance(60 * SECOND);
    assert!((0..3).all(|n| !c.node(n).disk.0.contains_key(&dirty)));
    assert_eq!(c.node(0).counter("sync_passes_failed"), 0);
}

#[test]
fn unreadable_channel_keeps_replica_out_of_sync_but_others_are_copied() {
    let mut c = start(|_| {});
    miss_channels(&mut c, 5, 1);
    let head = (Family::Raft, keys::head(SLOT, &ChannelKey { id: compose("alice", "u0"), kind: 1 }).to_vec());
    c.disks[2].0.insert(head.clone(), b"corrupt".to_vec());
    c.start(2);
    c.advance(5 * SECOND);
    assert_eq!((c.log_rows(2).len(), out_of_sync(&c)), (4, vec![2]));
    c.node(2).disk.0.remove(&head);
    wait_until_in_sync(&mut c);
    assert_same_data(&mut c, 0, 2);
}

#[test]
fn pruned_messages_are_not_copied() {
    let mut c = start(|config| {
        (config.prune_delay, config.page_sizes.log) = (Some(Duration::from_secs(1)), 1);
    });
    c.crash(2);
    for (i, (from, to)) in [("alice", "bob"), ("bob", "alice"), ("bob", "alice"), ("bob", "alice")].iter().enumerate() {
        call_all(&mut c, 0, vec![message(from, to, i, 1)]);
    }
    let chat = ChannelKey { id: compose("alice", "bob"), kind: 1 };
    delete_messages(&mut c, chat.clone(), 1, 2);
    c.advance(QUIESCE_WAIT);
    c.start(2);
    wait_until_in_sync(&mut c);
    assert_eq!(c.log_rows(0), c.log_rows(2));
    assert_eq!(index_rows(&mut c, 0, table::DEDUP), index_rows(&mut c, 2, table::DEDUP));
    assert_eq!(row_count(c.node(0), table::DELETED_SENDER), 2, "both users remain contacts");
    assert_eq!((c.log_rows(2).len(), index_rows(&mut c, 2, table::SENDER).len(), c.node(2).channel_count()), (2, 1, 0));
    let head = c.node(2).disk.0[&(Family::Raft, keys::head(SLOT, &chat).to_vec())].clone();
    assert_eq!(ChannelHead::decode(&head.into()).map(|head| (head.hw, head.distributed)), Ok((4, 4)));
}

#[test]
fn pruned_reply_marks_chat_as_read_on_a_replica_that_missed_it() {
    // Raft replicates an active channel, and bulk sync copies an idle one.
    for is_active in [true, false] {
        let mut c = start(|config| config.prune_delay = Some(Duration::from_secs(1)));
        c.crash(2);
        for (i, (from, to)) in [("alice", "bob"), ("bob", "alice")].iter().cycle().take(5).enumerate() {
            call_all(&mut c, 0, vec![message(from, to, i, 1)]);
        }
        for seq in [4, 2] {
            delete_messages(&mut c, chat_with("bob"), seq, seq);
        }
        c.advance(QUIESCE_WAIT);
        assert_eq!(c.log_rows(0).len(), 3);
        if is_active {
            call_all(&mut c, 0, vec![message("alice", "bob", 5, 1)]);
        }
        c.start(2);
        wait_until_in_sync(&mut c);
        transfer(&mut c, 0, 2);
        wait_until(&mut c, |c| slot_leader(c, SLOT).filter(|leader| *leader == 2));
        for msg_count in [1, 10] {
            let sync = ConversationSync { uid: "bob".into(), msg_count, ..ConversationSync::default() };
            let Some(ApiResponse::Conversations(chats)) = call_all(&mut c, 2, vec![sync.into()]).pop() else {
                panic!()
            };
            assert_eq!((chats[0].read_to, chats[0].unread), (4, 1 + u64::from(is_active)));
        }
    }
}

#[test]
fn activation_waits_until_copy_is_durable() {
    let mut c = start(|_| {});
    miss_channels(&mut c, 1, 1);
    set_sync_rate(&mut c, 1);
    c.start(2);
    c.advance(2 * SECOND);
    c.node(2).hold_writes = true;
    set_sync_rate(&mut c, 0);
    let has_log_row = |write: Write| matches!(write, Write::Put { family: Family::Log, .. });
    wait_until(&mut c, |c| c.node(2).held_writes.iter().any(|(.., batch)| batch.iter().any(has_log_row)).then_some(()));
    call_all(&mut c, 0, vec![message("alice", "u0", 1, 1)]);
    c.advance(SECOND / 2);
    let chat = ChannelKey { id: compose("alice", "u0"), kind: 1 };
    let seqs = c.node(2).shards[0].as_ref().and_then(|shard| shard.view().channel_seqs(&chat));
    assert_eq!((c.node(2).channel_count(), seqs, out_of_sync(&c)), (1, None, vec![2]));
    c.node(2).release_writes();
    wait_until(&mut c, |c| (c.log_rows(2).len() == 2 && out_of_sync(c).is_empty()).then_some(()));
}

#[test]
fn replica_comes_into_sync_while_channel_stays_active_but_not_before_it_has_the_messages() {
    let mut c = start(|_| {});
    c.crash(2);
    (0..3).for_each(|i| drop(call_all(&mut c, 0, vec![message("alice", "bob", i, 500_000)])));
    // The leader cannot read the older messages for node 2.
    c.node(0).unreadable_prefix = Some((Family::Log, Vec::new()));
    c.start(2);
    c.advance(3 * SECOND);
    assert_eq!(out_of_sync(&c), [2]);
    c.node(0).unreadable_prefix = None;
    let mut msg_nos = 3..;
    wait_until(&mut c, |c| {
        call_all(c, 0, vec![message("alice", "bob", msg_nos.next()?, 1)]);
        out_of_sync(c).is_empty().then_some(())
    });
    assert!(c.log_rows(2).len() >= 3 && c.node(0).counter("channels_quiesced") == 0);
}

#[test]
fn pass_succeeds_if_active_channel_is_evicted_before_its_rows_are_compared() {
    let mut c = start(|config| {
        config.anti_entropy_interval = Duration::from_secs(5);
        config.channel_bytes_max = CHANNELS_MIN * CHANNEL_BASE_BYTES;
    });
    // Early eviction starts at 14 of 16 channels, and keeps capacity for one more channel.
    write_channels(&mut c, 0, 12, 1);
    // A channel stays active only if it gets more than one message.
    call_all(&mut c, 0, (0..12).map(|i| message("alice", &format!("u{i}"), 1, 1)).collect());
    let failed_before = c.node(0).counter("sync_passes_failed");
    // Stop the periodic pass after the leader has listed its active channels.
    c.node(2).hold_loads = true;
    let heads_from = keys::singleton(SLOT, table::HEAD);
    let lists_heads = |query: &Query| matches!(query, Query::Range { from, .. } if *from == heads_from);
    wait_until(&mut c, |c| {
        while c.node(2).loads.front().is_some_and(|(.., load)| !load.queries.iter().any(lists_heads)) {
            c.node(2).complete_next_load();
        }
        (!c.node(2).loads.is_empty()).then_some(())
    });
    call_all(&mut c, 0, vec![message("alice", "bob", 0, 1)]);
    c.advance(SECOND);
    c.node(2).hold_loads = false;
    c.advance(SECOND);
    assert!(c.node(0).counter("sync_channels_woken") > 0);
    assert_eq!((c.node(0).counter("sync_passes_failed"), out_of_sync(&c)), (failed_before, Vec::new()));
}

#[test]
fn pass_continues_at_its_cursor_after_replica_was_unavailable() {
    let mut c = start(|config| (config.page_sizes.sync_heads, config.sync_rate) = (2, 64 << 10));
    miss_channels(&mut c, 20, 1);
    let before = compared(&mut c);
    c.start(2);
    wait_until(&mut c, |c| (c.log_rows(2).len() >= 10).then_some(()));
    c.feed_all_shards(2, &Input::DiskSpace { low: true });
    c.advance(SECOND);
    assert!(c.log_rows(2).len() < 20);
    c.feed_all_shards(2, &Input::DiskSpace { low: false });
    wait_until_in_sync(&mut c);
    assert_same_data(&mut c, 0, 2);
    assert_eq!(compared(&mut c) - before, 20);
}

#[test]
fn unreadable_head_row_does_not_cause_repeated_scans() {
    let mut c = start(|_| {});
    miss_channels(&mut c, 50, 1);
    c.disks[2].0.insert((Family::Raft, keys::head(SLOT, &chat_with("u0")).to_vec()), b"corrupt".to_vec());
    let before = compared(&mut c);
    c.start(2);
    c.advance(40 * SECOND);
    assert_eq!((c.log_rows(2).len(), out_of_sync(&c)), (49, vec![2]));
    let count = compared(&mut c) - before;
    assert!((51..70).contains(&count), "{count} comparisons");
}

#[test]
fn replica_that_drops_messages_of_busy_channel_is_out_of_sync_and_needs_no_scan() {
    let mut c = start(|_| {});
    write_channels(&mut c, 0, 50, 1);
    c.advance(QUIESCE_WAIT);
    let (before, quiesced) = (compared(&mut c), c.node(0).counter("channels_quiesced"));
    c.node(2).unreadable_prefix = Some((Family::Raft, keys::head(SLOT, &chat_with("bob")).to_vec()));
    let send_for_seconds = |c: &mut Cluster, seconds: std::ops::Range<usize>| {
        for i in seconds {
            call_all(c, 0, vec![message("alice", "bob", i, 1)]);
            c.advance(SECOND);
        }
    };
    send_for_seconds(&mut c, 0..7);
    assert_eq!((c.log_rows(2).len(), out_of_sync(&c)), (50, vec![2]));
    c.node(2).unreadable_prefix = None;
    send_for_seconds(&mut c, 7..20);
    assert_eq!((out_of_sync(&c), c.node(0).counter("channels_quiesced")), (Vec::new(), quiesced));
    assert_eq!(c.log_rows(2).len(), 70);
    assert!(compared(&mut c) - before < 50);
}

#[test]
fn early_eviction_waits_for_slightly_slow_follower() {
    let mut c = start(|config| config.channel_bytes_max = CHANNELS_MIN * CHANNEL_BASE_BYTES);
    let before = compared(&mut c);
    c.delayed.insert((2, 0));
    write_channels(&mut c, 0, 14, 1);
    c.advance(SECOND * 4 / 10);
    assert!(out_of_sync(&c).is_empty());
    c.delayed.clear();
    c.advance(2 * SECOND);
    assert!(c.node(0).counter("channels_evicted_early") > 0);
    assert_eq!((compared(&mut c), out_of_sync(&c)), (before, Vec::new()));
}

#[test]
fn one_pass_repairs_more_dirty_channels_than_fit_in_memory() {
    let mut c = start(|config| {
        config.anti_entropy_interval = Duration::from_secs(100);
        config.channel_bytes_max = CHANNELS_MIN * CHANNEL_BASE_BYTES;
    });
    let uids: Vec<String> = (0..40).map(|i| format!("u{i}")).collect();
    uids.iter().for_each(|uid| drop(call_all(&mut c, 0, vec![message("alice", uid, 0, 1)])));
    c.advance(80 * SECOND);
    let failed_before = c.node(0).counter("sync_passes_failed");
    let dirty: Vec<_> = uids.iter().map(|uid| (Family::Raft, keys::dirty(SLOT, &chat_with(uid)).to_vec())).collect();
    for n in 0..3 {
        c.node(n).disk.0.extend(dirty.iter().map(|key| (key.clone(), Vec::new())));
    }
    c.advance(80 * SECOND);
    assert!(dirty.iter().all(|key| !c.node(0).disk.0.contains_key(key)));
    assert_eq!((c.node(0).counter("sync_passes_failed"), out_of_sync(&c)), (failed_before, Vec::new()));
}

#[test]
fn one_load_of_a_chunk_reads_few_logs() {
    let mut c = start(|config| config.prune_delay = Some(Duration::from_secs(1)));
    c.crash(2);
    write_channels(&mut c, 0, 60, 1);
    (0..60).for_each(|i| delete_messages(&mut c, chat_with(&format!("u{i}")), 1, 1));
    c.advance(QUIESCE_WAIT);
    c.start_with(2, |node| node.hold_loads = true);
    c.node(0).hold_loads = true;
    // The source reads one dirty row per log, and the target reads one for each row of deleted seqs.
    let reads_dirty_row =
        |query: &&Query| matches!(query, Query::Get { family: Family::Raft, key } if key[2] == table::DIRTY);
    let mut logs_max = [0; 3];
    wait_until(&mut c, |c| {
        for n in [0, 2] {
            while let Some((.., load)) = c.node(n).loads.front() {
                logs_max[n] = load.queries.iter().filter(reads_dirty_row).count().max(logs_max[n]);
                c.node(n).complete_next_load();
            }
        }
        out_of_sync(c).is_empty().then_some(())
    });
    assert_eq!([logs_max[0], logs_max[2]], [SYNC_LOAD_LOGS_MAX; 2]);
}
