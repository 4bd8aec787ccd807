//! Tests edge cases on one node, such as the longest allowed pipelines of SENDs, extreme values and unreadable rows.

use crate::support::{Disk, Node, SECOND, START_WALL_MS, config, send_frame};
use bytes::BytesMut;
use wukong_core::api::{ApiRequest, ApiResponse, ConversationSync, MessageSync, SetToken};
use wukong_core::error::Refusal;
use wukong_core::ids::channel::compose;
use wukong_core::ids::{ChannelKey, ConnId, NodeId, ShardId, slot_of};
use wukong_core::shard_msg::{ShardMsg, ShardResponse};
use wukong_core::store::{Family, keys};
use wukong_core::{Input, ShardConfig};
use wukong_proto::{Actor, ReasonCode};

fn count_successes(acks: &[(ReasonCode, u64, i64)]) -> usize {
    acks.iter().filter(|a| a.0 == ReasonCode::SUCCESS).count()
}

/// Encodes `count` SENDs to the user `to` in one buffer.
fn burst(to: &str, count: usize) -> BytesMut {
    let mut frames = BytesMut::new();
    for i in 0..count {
        frames.extend_from_slice(&send_frame(to, &format!("n{i}"), "x"));
    }
    frames
}

// ---- Event loop turns

#[test]
fn sends_admitted_during_drain_are_appended_without_new_input() {
    let mut n = Node::new(config(1));
    n.log_in(0, 1, "alice");
    n.send(1, "bob", "first", "x");
    n.take_frames(1);
    n.send_bytes(1, &burst("bob", 100));
    assert_eq!(count_successes(&n.take_acks(1)), 100);
}

#[test]
fn client_can_pipeline_as_many_sends_as_owner_admits() {
    let mut n = Node::new(config(1));
    n.log_in(0, 1, "alice");
    n.send(1, "bob", "first", "x");
    n.take_frames(1);
    n.send_bytes(1, &burst("bob", 1_010));
    n.advance(1);
    assert_eq!(count_successes(&n.take_acks(1)), 1_010);
}

// ---- Flow control credit between shards

#[test]
fn sends_queued_at_authority_do_not_deadlock_on_credit() {
    let mut n = Node::new(ShardConfig { shard_msg_credit: 64, ..config(1) });
    n.log_in(0, 1, "alice");
    n.send_bytes(1, &burst("bob", 70));
    n.advance(1);
    assert_eq!(count_successes(&n.take_acks(1)), 70);
}

#[test]
fn nine_pipelining_clients_do_not_stall_shard() {
    let mut n = Node::new(config(1));
    for c in 1..=9 {
        n.log_in(0, c, &format!("u{c}"));
    }
    // The runtime feeds the input of all ready sockets before it drains the outputs.
    let bytes = burst("bob", 1_000).freeze();
    for c in 1..=9 {
        let conn = ConnId(c);
        let bytes = bytes.clone();
        n.feed(0, Input::ConnReceived { conn, bytes });
    }
    n.run_until_idle();
    n.advance(1);
    n.advance(1);
    let acked: usize = (1..=9).map(|c| count_successes(&n.take_acks(c))).sum();
    assert_eq!(acked, 9_000);
}

#[test]
fn pushes_do_not_hold_credit_needed_by_their_deliveries() {
    let mut n = Node::new(ShardConfig { shard_msg_credit: 64, ..config(1) });
    let users = 80;
    for c in 0..users {
        n.log_in(0, c, &format!("u{c}"));
        n.send(c, "bob", "first", "x");
        n.take_frames(c);
    }
    n.log_in(0, 1_000, "bob");
    n.hold_writes = true;
    for c in 0..users {
        let bytes = send_frame("bob", "second", "x").freeze();
        let conn = ConnId(c);
        n.feed(0, Input::ConnReceived { conn, bytes });
    }
    n.run_until_idle();
    assert_eq!(n.held_writes.len(), 1, "all channels must commit with one write");
    n.release_writes();
    n.advance(1);
    assert_eq!(n.take_recvs(1_000).len(), users as usize);
}

#[test]
fn shards_pushing_to_each_other_do_not_deadlock() {
    let mut n = Node::new(ShardConfig { shard_msg_credit: 64, ..config(2) });
    // Choose 100 pairs of users per shard. That shard leads the slots of the sender and of the channel, and both users
    // connect to it. The other shard leads the recipient's slot, so each message is pushed there and comes back for
    // delivery.
    let mut pairs = Vec::new();
    for i in 0.. {
        let (a, b) = (format!("s{i}"), format!("r{i}"));
        let channel = wukong_core::ids::channel::compose(&a, &b);
        let (channel_shard, sender_shard, recipient_shard) =
            (n.shard_for_key(&channel), n.shard_for_key(&a), n.shard_for_key(&b));
        if recipient_shard != channel_shard
            && sender_shard == channel_shard
            && pairs.iter().filter(|(_, _, shard)| *shard == channel_shard).count() < 100
        {
            pairs.push((a, b, channel_shard));
        }
        if pairs.len() == 200 {
            break;
        }
    }
    for (i, (a, b, shard)) in pairs.iter().enumerate() {
        let i = i as u64;
        n.log_in(*shard, 2 * i, a);
        n.log_in(*shard, 2 * i + 1, b);
        n.send(2 * i, b, "first", "x");
        n.take_frames(2 * i);
        n.take_frames(2 * i + 1);
    }
    n.hold_writes = true;
    for (i, (_, b, _)) in pairs.iter().enumerate() {
        n.send(2 * i as u64, b, "second", "x");
    }
    n.release_writes();
    n.advance(1);
    let received: usize = (0..pairs.len()).map(|i| n.take_recvs(2 * i as u64 + 1).len()).sum();
    assert_eq!(received, pairs.len());
}

// ---- Untrusted input

#[test]
fn message_sync_rejects_oversized_login_uid() {
    let mut n = Node::new(config(1));
    let query = MessageSync {
        channel_id: "bob".into(),
        channel_type: 1,
        ..MessageSync::new(Actor::from_login_uid("x".repeat(70_000)))
    };
    assert!(matches!(n.call(query), ApiResponse::Refused(_)));
}

#[test]
fn conversation_sync_rejects_oversized_uid() {
    let mut n = Node::new(config(1));
    let query =
        ConversationSync { uid: "x".repeat(70_000).as_str().into(), msg_count: 1, ..ConversationSync::default() };
    assert!(matches!(n.call(query), ApiResponse::Refused(_)));
}

#[test]
fn conversation_sync_ignores_client_seq_of_u64_max() {
    let mut n = Node::new(config(1));
    n.log_in(0, 1, "alice");
    n.send(1, "bob", "n1", "x");
    let query = ConversationSync {
        uid: "bob".into(),
        msg_count: i64::MAX,
        last_seqs: vec![("alice".into(), 1, u64::MAX)],
        ..ConversationSync::default()
    };
    let ApiResponse::Conversations(list) = n.call(query) else { panic!("no list") };
    assert_eq!(list.iter().map(|conversation| conversation.recents.len()).collect::<Vec<_>>(), [1]);
}

#[test]
fn message_sync_at_u64_max_returns_empty_page() {
    let mut n = Node::new(config(1));
    n.log_in(0, 1, "alice");
    n.send(1, "bob", "n1", "x");
    for pull_up in [false, true] {
        let query = MessageSync {
            actor: Actor::from_login_uid("bob"),
            channel_id: "alice".into(),
            channel_type: 1,
            start: u64::MAX,
            end: u64::MAX,
            limit: 10_000,
            pull_up,
            floor: 0,
        };
        let ApiResponse::Messages(page) = n.call(query) else { panic!("expected a Messages response") };
        assert!(page.messages.is_empty() && !page.more);
    }
}

// ---- Slow startup

#[test]
fn request_to_late_starting_shard_is_retried_soon() {
    let mut n = Node::unstarted(Disk::default(), 1, config(2), START_WALL_MS);
    // The sender and the channel are on shard 0. The recipient is on shard 1.
    let alice = n.uid_on_shard(0, "alice");
    let bob = (0..)
        .map(|i| format!("bob{i}"))
        .find(|b| n.shard_for_key(b) == 1 && n.shard_for_key(&wukong_core::ids::channel::compose(&alice, b)) == 0)
        .unwrap();
    n.boot(0);
    n.hold_writes = true;
    n.boot(1);
    // Only shard 0 gets its writes. Shard 1 is still booting and leads no slot yet.
    let held;
    (held, n.held_writes) = core::mem::take(&mut n.held_writes).into_iter().partition(|(shard, ..)| *shard == 1);
    n.release_writes();
    n.log_in(0, 1, &alice);
    n.send(1, &bob, "n1", "x");
    assert!(n.take_frames(1).is_empty(), "the SEND must wait for the recipient's membership row");
    n.held_writes = held;
    n.release_writes();
    assert!(n.is_ready());
    n.advance(3 * SECOND);
    assert_eq!(count_successes(&n.take_acks(1)), 1);
}

#[test]
fn unreadable_table_row_at_boot_stops_slot_but_not_shard() {
    let mut n = Node::new(config(1));
    // Create an entry that is durable but not applied.
    n.hold_writes = true;
    let token =
        ApiRequest::SetToken(SetToken { uid: "alice".into(), token: "t".into(), device_flag: 0, device_level: 0 });
    n.call_on_shard(0, token);
    n.sync_next_write();
    assert_eq!(n.responses.len(), 1);
    let slot = slot_of("alice", 64);
    let mut restarted = Node::unstarted(n.disk.clone(), 2, n.config.clone(), START_WALL_MS);
    restarted.unreadable_prefix = Some((Family::Meta, keys::device(slot, "alice", 0).to_vec()));
    restarted.boot_all();
    assert!(restarted.is_ready(), "the other slots must still serve requests");
}

#[test]
fn slot_entries_are_not_skipped_after_read_error_at_boot() {
    let mut n = Node::new(config(1));
    let slot = slot_of("alice", 64);
    // Write more entries than the boot sequence reads in one page.
    n.hold_writes = true;
    for i in 0..1_100 {
        let token = ApiRequest::SetToken(SetToken {
            uid: "alice".into(),
            token: format!("t{i}").as_str().into(),
            device_flag: 0,
            device_level: 0,
        });
        n.call_on_shard(0, token);
    }
    for (_, _, batch) in core::mem::take(&mut n.held_writes) {
        n.disk.write(&batch);
    }
    // Simulate a crash that loses the applied state but keeps the log.
    n.disk.0.remove(&(Family::Meta, keys::singleton(slot, keys::table::APPLIED).to_vec()));
    n.disk.0.remove(&(Family::Meta, keys::device(slot, "alice", 0).to_vec()));
    let mut restarted =
        Node::unstarted(n.disk.clone(), 2, ShardConfig { token_auth: true, ..config(1) }, START_WALL_MS);
    restarted.unreadable_prefix = Some((Family::Meta, keys::device(slot, "alice", 0).to_vec()));
    restarted.boot_all();
    restarted.unreadable_prefix = None;
    // The slot must not accept new writes as if its log were empty.
    let token =
        ApiRequest::SetToken(SetToken { uid: "alice".into(), token: "later".into(), device_flag: 1, device_level: 0 });
    restarted.call_on_shard(0, token);
    let device = restarted.disk.0.get(&(Family::Meta, keys::device(slot, "alice", 0).to_vec()));
    let applied = restarted.disk.0.get(&(Family::Meta, keys::singleton(slot, keys::table::APPLIED).to_vec()));
    assert!(applied.is_none() || device.is_some(), "the applied index moved past entries that were never applied");
}

#[test]
fn channel_of_stopped_slot_rejects_sends_and_is_evicted() {
    let mut n = Node::new(ShardConfig { overlay_rows_max: 0, ..config(1) });
    n.log_in(0, 1, "alice");
    let key = ChannelKey { id: wukong_core::ids::channel::compose("alice", "bob"), kind: 1 };
    let slot = slot_of(&key.id, 64);
    n.hold_loads = true;
    n.send(1, "bob", "n1", "x");
    n.complete_next_load();
    n.unreadable_prefix = Some((Family::Meta, keys::generation_row(slot, &key).to_vec()));
    n.hold_loads = false;
    n.run_until_idle();
    assert_eq!(n.take_acks(1).len(), 1, "the SEND must be rejected immediately");
    n.unreadable_prefix = None;
    n.idle_for_secs(100);
    assert_eq!(n.channel_count(), 0, "a channel that cannot serve requests must be evicted");
}

#[test]
fn stopped_channel_is_loaded_again_despite_continuous_sends() {
    let mut config = config(2);
    config.page_sizes.turn = 1;
    let mut n = Node::new(config);
    let key = ChannelKey { id: compose("alice", "bob"), kind: 1 };
    let channel_shard = n.shard_for_key(&key.id);
    n.log_in(1 - channel_shard, 1, "alice");
    n.log_in(channel_shard, 2, "carol");
    n.unreadable_prefix = Some((Family::Raft, keys::head(slot_of(&key.id, 64), &key).to_vec()));
    n.send(1, "bob", "first", "x");
    assert_eq!(n.take_acks(1)[0].0, ReasonCode::SYSTEM_ERROR);
    n.unreadable_prefix = None;
    // On a busy shard, a SEND has arrived and is not handled yet whenever the channel's timer fires.
    for round in 0..5 {
        n.hold_shard_msgs = true;
        n.send(1, "bob", &round.to_string(), "x");
        let other_work = Vec::from_iter((0..4).flat_map(|i| send_frame(&format!("user{i}"), "", "x")));
        n.feed(channel_shard, Input::ConnReceived { conn: ConnId(2), bytes: other_work.into() });
        while n.feed_shard_msg(1 - channel_shard, channel_shard) {}
        n.hold_shard_msgs = false;
        n.advance(SECOND);
    }
    assert_eq!(count_successes(&n.take_acks(1)), 4);
}

#[test]
fn non_voter_replica_does_not_write_forever() {
    let mut n = Node::new(config(1));
    n.log_in(0, 1, "alice");
    n.send(1, "bob", "n1", "x");
    let other_config = ShardConfig { node: NodeId(9), ..config(1) };
    let mut restarted = Node::unstarted(n.disk.clone(), 2, other_config, START_WALL_MS);
    restarted.hold_writes = true;
    restarted.boot_all();
    for _ in 0..300 {
        if restarted.held_writes.is_empty() {
            return;
        }
        restarted.sync_next_write();
    }
    panic!("the node is still writing after {} writes", restarted.persists);
}

// ---- Deduplication

#[test]
fn concurrent_resend_on_second_connection_is_deduplicated() {
    let mut n = Node::new(ShardConfig { dedup_bytes_max: 0, overlay_rows_max: 0, ..config(3) });
    n.connect(0, 1, "alice", "d1");
    n.connect(1, 2, "alice", "d2");
    n.log_in(2, 3, "bob");
    n.send(1, "bob", "first", "x");
    for c in [1, 2, 3] {
        n.take_frames(c);
    }
    n.hold_writes = true;
    n.send(1, "bob", "n", "same");
    n.send(2, "bob", "n", "same");
    n.send(2, "bob", "n", "other");
    let conflict = n.take_acks(2);
    assert_eq!(conflict[0].0, ReasonCode::NOT_ALLOW_SEND);
    n.idle_for_secs(11);
    assert_eq!(n.take_acks(1)[0].0, ReasonCode::SYSTEM_ERROR);
    assert_eq!(n.take_acks(2)[0].0, ReasonCode::SYSTEM_ERROR);
    n.send(1, "bob", "n", "same");
    n.release_writes();
    let late_acks = n.take_acks(1);
    assert_eq!(count_successes(&late_acks), 1);
    assert!(n.take_acks(2).is_empty(), "each SEND must get exactly one ack");
    n.send(2, "bob", "n", "same");
    assert_eq!(n.take_acks(2), late_acks, "the ack must have the stored message id and seq");
    assert_eq!(n.take_recvs(3).len(), 1);
    assert_eq!(n.history("bob", "alice").len(), 2);
}

// ---- Channel ids

#[test]
fn transient_message_from_uid_with_cmd_suffix_is_not_delivered() {
    let mut n = Node::new(config(1));
    // The suffix `____cmd` marks a command channel. Find a uid for which the person channel of `{uid}____cmd` and Bob
    // has the same id as the command channel of `uid` and Bob.
    let uid = (0..)
        .map(|i| format!("x{i}"))
        .find(|uid| wukong_core::ids::channel::compose(&format!("{uid}____cmd"), "bob").ends_with("____cmd"))
        .unwrap();
    n.log_in(0, 1, &uid);
    n.connect(0, 2, &format!("{uid}____cmd"), "dev");
    n.take_frames(2);
    if n.closed.contains_key(&2) {
        return; // Rejecting the uid at CONNECT is also safe.
    }
    n.send_bytes(2, &crate::support::transient_send("bob", "n1"));
    assert_eq!(count_successes(&n.take_acks(2)), 0);
    assert!(n.take_recvs(1).is_empty(), "a third party must receive nothing");
}

// ---- Shutdown

#[test]
fn graceful_shutdown_sends_pending_acks_on_all_shards() {
    let mut n = Node::new(config(3));
    for c in 1..=3 {
        n.log_in((c - 1) as usize, c, &format!("u{c}"));
        n.send(c, "bob", "first", "x");
        n.take_frames(c);
    }
    n.hold_writes = true;
    (1..=3).for_each(|c| n.send(c, "bob", "second", "x"));
    for s in 0..3 {
        n.feed_and_run(s, Input::Shutdown);
    }
    assert!(n.closed.is_empty(), "connections with a pending ack must stay open");
    n.release_writes();
    for c in 1..=3 {
        assert_eq!(count_successes(&n.take_acks(c)), 1, "conn {c}");
        assert!(n.closed.contains_key(&c));
    }
    // The shutdown skips channels that are still pushing their last messages to the recipients. It stores the state of
    // these channels after `SHUTDOWN_FLUSH_INTERVAL`.
    n.advance(wukong_core::shard::limits::SHUTDOWN_FLUSH_INTERVAL.as_nanos() as u64);
    assert!(n.shards.iter().flatten().all(|s| s.view().is_stopped()));
}

// ---- Unreadable rows

#[test]
fn unreadable_head_row_affects_only_its_channel() {
    let mut n = Node::new(config(1));
    n.log_in(0, 1, "alice");
    let key = ChannelKey { id: wukong_core::ids::channel::compose("alice", "bob"), kind: 1 };
    n.unreadable_prefix = Some((Family::Raft, keys::head(slot_of(&key.id, 64), &key).to_vec()));
    let mut both = send_frame("bob", "n1", "x");
    both.extend_from_slice(&send_frame("carol", "n2", "x"));
    n.send_bytes(1, &both);
    assert_eq!(count_successes(&n.take_acks(1)), 1, "the SEND to Carol's channel must succeed");
}

#[test]
fn unreadable_hard_state_at_boot_affects_only_its_slot() {
    let mut n = Node::unstarted(Disk::default(), 1, config(1), START_WALL_MS);
    let slot = slot_of("alice", 64);
    n.unreadable_prefix = Some((Family::Raft, keys::singleton(slot, keys::table::HARD_STATE).to_vec()));
    n.boot_all();
    assert!(n.is_ready() && !n.shards[0].as_ref().unwrap().view().is_halted());
}

/// The row that records the reserved message ids can share a block of an SST file with the rows of slots, so it can
/// become unreadable together with them.
#[test]
fn shard_with_unreadable_id_block_serves_without_reusing_ids() {
    let mut n = Node::new(config(1));
    n.log_in(0, 1, "alice");
    n.send_bytes(1, &send_frame("bob", "n1", "x"));
    let before = n.take_acks(1)[0].2;
    // The clock is set back by one hour during the restart.
    let mut restarted = Node::unstarted(n.disk.clone(), 2, n.config.clone(), START_WALL_MS - 3_600_000);
    restarted.unreadable_prefix = Some((Family::Raft, keys::id_block(ShardId(0)).to_vec()));
    restarted.boot_all();
    restarted.unreadable_prefix = None;
    restarted.log_in(0, 1, "alice");
    restarted.send_bytes(1, &send_frame("bob", "n2", "x"));
    let acks = restarted.take_acks(1);
    assert_eq!(count_successes(&acks), 1);
    assert!(acks[0].2 > before, "message id {} must be greater than {before}", acks[0].2);
}

// ---- Reads

#[test]
fn pagination_continues_past_pages_of_expired_messages() {
    let mut n = Node::new(config(1));
    n.log_in(0, 1, "alice");
    for i in 1..=6 {
        // All messages except the last expire after one second.
        let expire = u32::from(i < 6);
        n.send_bytes(1, &crate::support::expiring_send("bob", &format!("n{i}"), expire));
    }
    n.idle_for_secs(5);
    let (mut next_seq, mut seqs) = (1, Vec::new());
    loop {
        let query = MessageSync {
            channel_id: "alice".into(),
            channel_type: 1,
            start: next_seq,
            limit: 2,
            pull_up: true,
            ..MessageSync::new(Actor::from_login_uid("bob"))
        };
        let ApiResponse::Messages(page) = n.call(query) else { panic!("expected a Messages response") };
        seqs.extend(page.messages.iter().map(|m| m.seq));
        if !page.more {
            break;
        }
        let last = page.messages.last().expect("a page with `more` must have a message to continue from");
        next_seq = last.seq + 1;
    }
    assert_eq!(seqs, [6]);
}

#[test]
fn message_sync_pages_respect_bounds_in_both_directions() {
    let mut n = Node::new(config(1));
    n.log_in(0, 1, "alice");
    n.send_bytes(1, &burst("bob", 10));
    n.advance(1);
    let mut page = |start, end, limit, pull_up| {
        let query = MessageSync {
            actor: Actor::from_login_uid("bob"),
            channel_id: "alice".into(),
            channel_type: 1,
            start,
            end,
            limit,
            pull_up,
            floor: 0,
        };
        let ApiResponse::Messages(page) = n.call(query) else { panic!("expected a Messages response") };
        let seqs: Vec<u64> = page.messages.iter().map(|m| m.seq).collect();
        (seqs, page.more)
    };
    assert_eq!(page(0, 0, 3, false), (vec![8, 9, 10], true));
    assert_eq!(page(7, 0, 3, false), (vec![5, 6, 7], true));
    assert_eq!(page(3, 0, 3, false), (vec![1, 2, 3], false));
    assert_eq!(page(4, 0, 3, true), (vec![4, 5, 6], true));
    assert_eq!(page(4, 7, 3, true), (vec![4, 5, 6], false));
    assert_eq!(page(9, 6, 3, false), (vec![7, 8, 9], false));
    assert_eq!(page(9, 3, 3, false), (vec![7, 8, 9], true));
    assert_eq!(page(10, 0, 3, true), (vec![10], false));
    assert!(!page(0, 0, 30, false).1);
}

// ---- Slots

#[test]
fn long_slot_log_is_truncated_and_recovered_after_crash() {
    let mut n = Node::new(config(1));
    let set_token = |i: u32, device_flag| {
        ApiRequest::SetToken(SetToken {
            uid: "alice".into(),
            token: format!("t{i}").as_str().into(),
            device_flag,
            device_level: 0,
        })
    };
    for round in 0..7_u32 {
        for i in 0..4_000 {
            let call = wukong_core::ids::CallId(1);
            let request = set_token(round * 4_000 + i, 0);
            n.feed(0, Input::Call { call, request });
        }
        n.run_until_idle();
        n.responses.clear();
    }
    let slot = slot_of("alice", 64);
    let entries = |n: &Node| {
        let (from, to) = (
            (Family::Raft, keys::slot_entry(slot, 0).to_vec()),
            (Family::Raft, keys::table_end(slot, keys::table::ENTRY).to_vec()),
        );
        n.disk.0.range(from..to).count()
    };
    assert!((10_000..24_001).contains(&entries(&n)), "{} entries", entries(&n));
    let mut n = n.crash_and_restart();
    assert!(n.is_ready());
    assert_eq!(n.call(set_token(0, 1)), ApiResponse::Done);
    let mut n = n.crash_and_restart();
    assert_eq!(n.call(set_token(1, 1)), ApiResponse::Done);
}

#[test]
fn each_timed_out_call_is_released_at_its_own_deadline() {
    let mut n = Node::new(config(1));
    let call_count = |n: &Node| {
        let in_flight = n.shards[0].as_ref().unwrap().view().in_flight();
        in_flight.into_iter().find_map(|(name, count)| (name == "API calls").then_some(count)).unwrap_or(0)
    };
    n.hold_writes = true;
    for uid in ["alice", "bob"] {
        let request = SetToken { uid: uid.into(), token: "t".into(), device_flag: 0, device_level: 0 };
        assert_eq!(n.call_on_shard(0, request.into()), None);
        n.advance(2 * SECOND);
    }
    n.advance(7 * SECOND);
    assert_eq!((n.responses.len(), call_count(&n)), (1, 1));
    n.advance(2 * SECOND);
    assert_eq!((n.responses.len(), call_count(&n)), (2, 0));
}

#[test]
fn unexpected_result_fails_its_call_and_late_result_is_dropped() {
    let mut n = Node::new(config(1));
    n.hold_writes = true;
    let request = SetToken { uid: "alice".into(), token: "t".into(), device_flag: 0, device_level: 0 };
    assert_eq!(n.call_on_shard(0, request.into()), None);
    let msg = ShardMsg::Response(ShardResponse::Online { call: 1, devices: Ok(Vec::new()) });
    n.feed_and_run(0, Input::ShardMsg { from: ShardId(0), msg });
    assert_eq!(n.responses, [ApiResponse::Refused(Refusal::Timeout)]);
    n.release_writes();
    assert_eq!((n.responses.len(), n.counter("unexpected_call_results")), (1, 1));
}

/// Stalls the contact check of a SEND on connection 1 beyond its timeout, while a SEND of the same user on
/// `later_conn` waits too. Returns the node and the recipient.
fn node_after_contact_check_timeout(later_conn: u64) -> (Node, String) {
    let mut n = Node::new(config(2));
    let alice = n.uid_on_shard(0, "alice");
    let is_suitable = |bob: &String| n.shard_for_key(bob) == 1 && n.shard_for_key(&compose(&alice, bob)) == 0;
    let bob = (0..).map(|i| format!("bob{i}")).find(is_suitable).unwrap();
    n.log_in(0, 1, &alice);
    n.connect(0, 3, &alice, "other");
    n.take_frames(3);
    // Bob's message creates the channel, so that Alice's SENDs wait only for her contact check.
    n.log_in(0, 2, &bob);
    n.send(2, &alice, "first", "x");
    n.idle_for_secs(5);
    let bobs_shard = n.shards[1].take();
    for (conn, msg_no) in [(1, "first"), (later_conn, "second")] {
        n.send(conn, &bob, msg_no, "x");
        n.idle_for_secs(6);
    }
    n.shards[1] = bobs_shard;
    n.idle_for_secs(1);
    (n, bob)
}

#[test]
fn resends_after_timeout_on_open_connection_are_stored_in_order() {
    let (mut n, bob) = node_after_contact_check_timeout(1);
    assert_eq!(Vec::from_iter(n.take_acks(1).iter().map(|ack| ack.0)), [ReasonCode::SYSTEM_ERROR; 2]);
    n.send(1, &bob, "first", "x");
    n.send(1, &bob, "second", "x");
    n.idle_for_secs(1);
    assert_eq!(Vec::from_iter(n.take_acks(1).iter().map(|ack| ack.1)), [2, 3]);
}

#[test]
fn contact_check_that_timed_out_is_retried_for_a_later_send() {
    let (mut n, _) = node_after_contact_check_timeout(3);
    let reasons: Vec<_> = [1, 3].into_iter().flat_map(|conn| n.take_acks(conn)).map(|(reason, ..)| reason).collect();
    assert_eq!(reasons, [ReasonCode::SYSTEM_ERROR, ReasonCode::SUCCESS]);
}
