//! Tests that deleted, expired and erased messages leave the queues, caches and counts of one node
//! (docs/operations/retention.md). `tests/e2e/erasure.rs` checks the files.

use crate::support::{Node, SECOND, config, expiring_send};
use wukong_core::api::hooks::{HookItem, HookPayload, HookResult, ReplayChannel};
use wukong_core::api::retention::{Deletion, HookRowPage, ReadAppliedIndex, Selection, TruncateLog};
use wukong_core::api::{
    ApiRequest, ApiResponse, ChangeList, CommandPage, CommandSync, ConversationSync, CursorMove, ListChange,
    MessageSync, MoveCursor, SendRequest, SyncByChannels,
};
use wukong_core::config::{FeedConfig, HookConfig};
use wukong_core::ids::channel::{command_id, compose};
use wukong_core::ids::{ChannelKey, FeedKind, Receiver, slot_of};
use wukong_core::store::lists::ListKind;
use wukong_core::store::retention::RetentionRule;
use wukong_core::store::{Family, Query, keys};
use wukong_core::{Input, ShardConfig, limits};
use wukong_proto::{Actor, Flags, ReasonCode};

const ALICE: u64 = 1;
const BOB: u64 = 2;
const ALL: Selection = Selection::Range { from: 1, to: u64::MAX };

fn chat() -> ChannelKey {
    ChannelKey { id: compose("alice", "bob"), kind: 1 }
}

fn node_with_alice(config: ShardConfig) -> Node {
    let mut n = Node::new(config);
    n.log_in(0, ALICE, "alice");
    n
}

fn config_with_feed(kind: FeedKind) -> ShardConfig {
    let hooks = HookConfig { feeds: vec![FeedConfig::new(Receiver::WEBHOOK, kind)], ..HookConfig::default() };
    ShardConfig { hooks, ..config(2) }
}

/// Runs all steps of a deletion in the chat of Alice and Bob.
pub(crate) fn delete(n: &mut Node, selection: Selection, erase: bool) -> Deletion {
    run_deletion(n, Deletion { erase, ..Deletion::new(chat(), selection) })
}

fn run_deletion(n: &mut Node, mut deletion: Deletion) -> Deletion {
    while !deletion.is_done() {
        deletion = n.request(deletion);
    }
    deletion
}

/// Sends a message from Alice to Bob that expires after `expire` seconds, and returns its seq.
fn send(n: &mut Node, msg_no: &str, expire: u32) -> u64 {
    n.send_bytes(ALICE, &expiring_send("bob", msg_no, expire));
    n.run_until_idle();
    let [(ReasonCode::SUCCESS, seq, _)] = n.take_acks(ALICE)[..] else { panic!("{msg_no} was not accepted") };
    seq
}

/// Returns the unread count of Bob's only conversation, and the seq of its newest message.
fn unread_and_preview(n: &mut Node) -> (u64, u64) {
    let query = ConversationSync { uid: "bob".into(), msg_count: 1, ..ConversationSync::default() };
    let ApiResponse::Conversations(list) = n.call(query) else { panic!() };
    assert_eq!(list[0].recents.len(), 1);
    (list[0].unread, list[0].recents[0].seq)
}

/// Completes all hook calls with `result` for `seconds`. Returns the seqs of the messages in these calls.
fn run_receiver(n: &mut Node, seconds: u64, result: &HookResult) -> Vec<u64> {
    let mut seqs = Vec::new();
    for _ in 0..seconds * 10 {
        n.advance(SECOND / 10);
        while let Some((shard, id, call)) = n.hook_calls.pop_front() {
            let HookPayload::Notify { items, .. } = call.payload else { panic!("expected a Notify call") };
            seqs.extend(items.iter().map(|item| match item {
                HookItem::Stored { record, .. } | HookItem::Offline { record, .. } => record.seq,
                other => panic!("{other:?}"),
            }));
            n.feed_and_run(shard, Input::HookCompleted { id, result: result.clone() });
        }
    }
    seqs
}

#[test]
fn unacknowledged_recv_of_deleted_message_is_not_resent() {
    let mut n = node_with_alice(config(2));
    n.log_in(1, BOB, "bob");
    ["deleted", "kept"].into_iter().for_each(|msg_no| _ = send(&mut n, msg_no, 0));
    assert_eq!(n.take_recvs(BOB), [(1, false), (2, false)]);
    delete(&mut n, Selection::Range { from: 1, to: 1 }, false);
    n.idle_for_secs(limits::RECV_RETRY_INTERVAL.as_secs() + 1);
    assert_eq!(n.take_recvs(BOB), [(2, true)]);
}

#[test]
fn deleted_message_is_not_redelivered_after_crash() {
    let mut n = node_with_alice(config(1));
    ["kept", "deleted", "also kept"].into_iter().for_each(|msg_no| _ = send(&mut n, msg_no, 0));
    delete(&mut n, Selection::Range { from: 2, to: 2 }, false);
    // Hold the reads of the channel's log, so that Bob logs in before the redelivery starts.
    let mut n = Node::unstarted(n.disk, n.incarnation + 1, n.config, n.now.wall.0);
    let complete_other_loads = |n: &mut Node| {
        let reads_log = |query: &Query| matches!(query, Query::Range { family: Family::Log, .. });
        while let Some(index) = n.loads.iter().position(|(_, _, load)| !load.queries.iter().any(reads_log)) {
            n.complete_load_at(index);
            n.run_until_idle();
        }
    };
    n.hold_loads = true;
    n.boot_all();
    complete_other_loads(&mut n);
    n.connect(0, BOB, "bob", "phone");
    n.run_until_idle();
    complete_other_loads(&mut n);
    n.hold_loads = false;
    n.run_until_idle();
    assert_eq!(n.take_recvs(BOB), [(1, true), (3, true)]);
}

#[test]
fn resend_does_not_bring_back_deleted_message() {
    let mut n = node_with_alice(config(2));
    send(&mut n, "hello", 0);
    delete(&mut n, ALL, false);
    assert_eq!((send(&mut n, "hello", 0), n.history("bob", "alice").len()), (1, 0));
}

#[test]
fn client_msg_no_of_erased_message_starts_new_message() {
    for (selection, restart) in
        [ALL, Selection::Sender("alice".into())].map(|s| [(s.clone(), false), (s, true)]).concat()
    {
        let mut n = node_with_alice(config(2));
        send(&mut n, "hello", 0);
        delete(&mut n, selection, true);
        if restart {
            n = n.crash_and_restart();
            n.log_in(0, ALICE, "alice");
        }
        // The second SEND is a resend of the new message.
        assert_eq!([send(&mut n, "hello", 0), send(&mut n, "hello", 0)], [2, 2]);
        assert_eq!(n.history("bob", "alice").len(), 1);
    }
}

#[test]
fn erasure_of_channel_frees_client_msg_no_of_message_that_was_already_deleted() {
    let mut n = node_with_alice(config(2));
    send(&mut n, "hello", 0);
    delete(&mut n, ALL, false);
    assert_eq!(send(&mut n, "hello", 0), 1);
    assert_eq!(delete(&mut n, ALL, true).count, 0);
    assert_eq!(send(&mut n, "hello", 0), 2);
}

#[test]
fn expired_messages_are_neither_unread_nor_previews() {
    let mut n = node_with_alice(config(2));
    // More messages expire at the end of the log than one page of the search for the preview holds.
    let expires = [0, 1, 0, 1, 0, 600].into_iter().chain([1; 100]);
    expires.enumerate().for_each(|(i, expire)| _ = send(&mut n, &format!("m{i}"), expire));
    assert_eq!(unread_and_preview(&mut n), (106, 106));
    n.idle_for_secs(2);
    assert_eq!(unread_and_preview(&mut n), (4, 6));
    // A message that is both expired and deleted is subtracted once.
    delete(&mut n, Selection::Range { from: 1, to: 2 }, false);
    assert_eq!(unread_and_preview(&mut n), (3, 6));
    for count in [0, 1, 2, 3] {
        let (uid, channel_id, to) = ("bob".into(), "alice".into(), CursorMove::Unread(count));
        assert_eq!(n.call(MoveCursor { uid, channel_id, channel_type: 1, to }), ApiResponse::Done);
        assert_eq!(unread_and_preview(&mut n), (count, 6));
    }
}

#[test]
fn unread_count_reads_no_extra_rows_without_expiring_messages() {
    let mut n = node_with_alice(config(2));
    (0..50).for_each(|i| _ = send(&mut n, &format!("m{i}"), 0));
    n.scanned_ranges.clear();
    assert_eq!(unread_and_preview(&mut n), (50, 50));
    let scans = n.scanned_ranges.iter().filter(|(family, ..)| *family != Family::Meta);
    assert_eq!(scans.map(|(_, from, _)| keys::parse_log_seq(from)).collect::<Vec<_>>(), [Some(50)]);
}

#[test]
fn unread_count_reads_no_extra_rows_after_expired_messages_are_deleted() {
    let mut n = node_with_alice(config(2));
    (1..=20).for_each(|seq| _ = send(&mut n, &format!("m{seq}"), u32::from(seq == 19)));
    n.idle_for_secs(30);
    assert_eq!(delete(&mut n, Selection::Rule(RetentionRule::default()), false).count, 1);
    n.scanned_ranges.clear();
    assert_eq!(unread_and_preview(&mut n), (19, 20));
    let scans = n.scanned_ranges.iter().filter(|(family, ..)| *family == Family::Log);
    assert_eq!(scans.map(|(_, from, _)| keys::parse_log_seq(from)).collect::<Vec<_>>(), [Some(20)]);
}

#[test]
fn command_sync_omits_deleted_expired_and_erased_commands() {
    let mut n = Node::new(config(2));
    let (channel, change) = (ChannelKey { id: "team".into(), kind: 2 }, ListChange::Add(vec!["bob".into()]));
    assert_eq!(n.call(ChangeList { channel, list: ListKind::Members, change }), ApiResponse::Done);
    let send_command = |n: &mut Node, expire: u32| {
        let command = SendRequest { flags: Flags::SYNC_ONCE, expire, wait: true, ..SendRequest::default() };
        let request = SendRequest { channel_id: "team".into(), channel_type: 2, payload: "x".into(), ..command };
        let response = n.call(ApiRequest::Send(request.into()));
        assert!(matches!(response, ApiResponse::Sent(sent) if sent.reason == ReasonCode::SUCCESS));
    };
    let sync = |n: &mut Node, limit: u32| match n.call(CommandSync { uid: "bob".into(), limit, device: None }) {
        ApiResponse::Commands(CommandPage { commands, .. }) => {
            commands.iter().map(|(_, record)| record.seq).collect::<Vec<_>>()
        }
        other => panic!("{other:?}"),
    };
    let commands = ChannelKey { id: command_id("team"), kind: 2 };
    [0, 0, 1, 0].into_iter().for_each(|expire| send_command(&mut n, expire));
    // Bob does not acknowledge the syncs, so each one starts at seq 1.
    assert_eq!(sync(&mut n, 10), [1, 2, 3, 4]);
    run_deletion(&mut n, Deletion::new(commands.clone(), Selection::Range { from: 1, to: 1 }));
    assert_eq!(sync(&mut n, 1), [2], "a deleted command must not count toward the limit");
    n.idle_for_secs(2);
    assert_eq!(sync(&mut n, 10), [2, 4]);
    run_deletion(&mut n, Deletion { erase: true, ..Deletion::new(commands, ALL) });
    send_command(&mut n, 0);
    assert_eq!(sync(&mut n, 10), [5]);
}

#[test]
fn replay_omits_deleted_expired_and_erased_messages() {
    let mut n = node_with_alice(config_with_feed(FeedKind::Stored));
    let replay = ApiRequest::ReplayChannel(ReplayChannel { to: Receiver::WEBHOOK, channel: chat() });
    [("a", 0), ("b", 0), ("c", 5), ("d", 0)].into_iter().for_each(|(msg_no, expire)| _ = send(&mut n, msg_no, expire));
    assert_eq!(run_receiver(&mut n, 6, &HookResult::Accepted), [1, 2, 3, 4]);
    delete(&mut n, Selection::Range { from: 2, to: 2 }, false);
    assert_eq!(n.call(replay.clone()), ApiResponse::Done);
    assert_eq!(run_receiver(&mut n, 3, &HookResult::Accepted), [1, 4]);
    // An erasure also affects a replay that has already read its messages.
    assert_eq!(n.call(replay), ApiResponse::Done);
    assert!(run_receiver(&mut n, 3, &HookResult::Unavailable("down".into())).contains(&1));
    delete(&mut n, ALL, true);
    assert_eq!(send(&mut n, "e", 0), 5);
    assert_eq!(run_receiver(&mut n, 60, &HookResult::Accepted), [5]);
}

#[test]
fn hook_receiver_gets_no_message_that_was_deleted_or_expired_during_outage() {
    for kind in [FeedKind::Stored, FeedKind::Offline] {
        let mut n = node_with_alice(config_with_feed(kind));
        [("expired", 5), ("kept", 0)].into_iter().for_each(|(msg_no, expire)| _ = send(&mut n, msg_no, expire));
        let unavailable = HookResult::Unavailable("down".into());
        assert!(run_receiver(&mut n, 3, &unavailable).contains(&1), "the feed must hold the message in memory");
        run_receiver(&mut n, 3, &unavailable);
        assert_eq!(run_receiver(&mut n, 60, &HookResult::Accepted), [2], "{kind:?}");
        n.log_in(0, BOB + 1, "alice");
        ["deleted", "also kept"].into_iter().for_each(|msg_no| n.send(BOB + 1, "bob", msg_no, "text"));
        assert!(run_receiver(&mut n, 3, &unavailable).contains(&3));
        delete(&mut n, Selection::Range { from: 3, to: 3 }, false);
        assert_eq!(run_receiver(&mut n, 60, &HookResult::Accepted), [4], "{kind:?}");
    }
}

#[test]
fn rule_waits_for_hook_task_but_not_for_dead_letter_or_expired_message() {
    let mut n = node_with_alice(config_with_feed(FeedKind::Stored));
    let (rule, failed) = (RetentionRule { count: 1, ..RetentionRule::default() }, HookResult::Failed("500".into()));
    [("a", 0), ("b", 1), ("c", 0)].into_iter().for_each(|(msg_no, expire)| _ = send(&mut n, msg_no, expire));
    run_receiver(&mut n, 30, &failed);
    let pass = delete(&mut n, Selection::Rule(rule), false);
    assert_eq!((pass.count, pass.undelivered, pass.blocked_by_hooks), (1, 0, true));
    n.advance(25 * 3_600 * SECOND);
    run_receiver(&mut n, 120, &failed);
    let pass = delete(&mut n, Selection::Rule(rule), false);
    assert_eq!((pass.count, pass.undelivered, pass.blocked_by_hooks), (1, 1, false));
    assert_eq!(n.history("bob", "alice").len(), 1);
}

#[test]
fn truncated_slot_log_has_no_entries_and_survives_restart() {
    let mut n = node_with_alice(config(2));
    send(&mut n, "hello", 0);
    let slot = slot_of(&chat().id, n.config.slots);
    let prefix = keys::singleton(slot, keys::table::ENTRY);
    let entries = |n: &Node| n.disk.0.keys().filter(|(f, key)| *f == Family::Raft && key.starts_with(&prefix)).count();
    assert!(entries(&n) > 0);
    let up_to = n.request(ReadAppliedIndex { slot });
    for (up_to, is_done) in [(up_to + 1, false), (up_to, true)] {
        let response = n.request(TruncateLog { slot, up_to });
        assert_eq!((response, entries(&n)), (is_done, 0));
    }
    let mut n = n.crash_and_restart();
    n.log_in(0, ALICE, "alice");
    assert_eq!((send(&mut n, "again", 0), n.history("bob", "alice").len()), (2, 2));
}

#[test]
fn expired_own_message_marks_the_read_position_while_a_newer_one_is_uncommitted() {
    let mut n = node_with_alice(config(1));
    n.log_in(0, BOB, "bob");
    for expire in [0, 1] {
        n.send_bytes(BOB, &expiring_send("alice", &format!("own{expire}"), expire));
        send(&mut n, &format!("m{expire}"), 0);
    }
    n.idle_for_secs(2);
    n.hold_writes = true;
    n.send(BOB, "alice", "uncommitted", "text");
    let response = n.call(SyncByChannels {
        uid: "bob".into(),
        channels: vec![("alice".into(), 1)],
        msg_count: 10,
        is_small: false,
    });
    assert!(matches!(&response, ApiResponse::Conversations(list) if list[0].unread == 1), "{response:?}");
}

#[test]
fn read_past_expired_pages_reports_deleted_prefix() {
    let mut n = node_with_alice(config(1));
    (1..=6).for_each(|i| _ = send(&mut n, &format!("m{i}"), 1));
    delete(&mut n, Selection::Range { from: 1, to: 1 }, false);
    n.idle_for_secs(2);
    let actor = Actor::from_login_uid("bob");
    let channel_id = "alice".into();
    let page = n.request(MessageSync { channel_id, channel_type: 1, limit: 2, ..MessageSync::new(actor) });
    assert_eq!((page.messages.len(), page.deleted_to), (0, 1));
}

#[test]
fn erasure_deletes_the_messages_that_were_addressed_to_the_user_alone() {
    let (mut n, group) = (Node::new(config(1)), ChannelKey { id: "g".into(), kind: 2 });
    let change = ListChange::Add(vec!["bob".into(), "eve".into()]);
    n.call(ChangeList { channel: group.clone(), list: ListKind::Members, change });
    for audience in [&["eve"][..], &["eve", "bot"], &["eve", "bob"], &["bob"], &["bot"], &[]] {
        let (from_uid, channel_id, payload) = ("bot".into(), "g".into(), "{}".into());
        let subscribers = audience.iter().map(|uid| (*uid).into()).collect();
        n.request(SendRequest {
            from_uid,
            channel_id,
            channel_type: 2,
            subscribers,
            payload,
            wait: true,
            ..SendRequest::default()
        });
    }
    // The head row must cover the messages, so that the deletion relies on the indexes.
    n.idle_for_secs(30);
    assert_eq!(run_deletion(&mut n, Deletion::new(group.clone(), Selection::Sender("eve".into()))).count, 0);
    run_deletion(&mut n, Deletion::new(group, Selection::User("eve".into())));
    let page = n.request(MessageSync {
        channel_id: "g".into(),
        channel_type: 2,
        ..MessageSync::new(Actor::from_login_uid("____system"))
    });
    assert_eq!(Vec::from_iter(page.messages.iter().map(|record| record.seq)), [3, 4, 5, 6]);
}

#[test]
fn hook_tasks_beyond_the_limit_still_keep_their_messages() {
    let mut deletion = Deletion::new(chat(), Selection::Rule(RetentionRule::default()));
    let seqs = Vec::from_iter((1..2 * limits::DELETE_PAGE as u64).map(|n| (chat(), 2 * n..2 * n + 1)));
    for page in seqs.chunks(600).rev() {
        deletion.record_hook_rows(&HookRowPage { seqs: page.to_vec(), ..HookRowPage::default() });
    }
    let pending = deletion.progress.pending;
    assert!(seqs.iter().all(|(_, run)| pending.contains(run.start)));
    assert_eq!((pending.runs().len(), pending.contains(1)), (limits::DELETE_PAGE + 1, false));
}
