//! Tests hook feeds at sizes and durations that the simulator does not reach: a day-long outage, hundreds of poison
//! messages, and large groups.
//!
//! A *feed* delivers one kind of event to one hook receiver, such as a webhook, and an *item* is one such event. A
//! *poison message* is one that the receiver always rejects. If a hook call with a single item fails, that item becomes
//! a *poison candidate* and is retried separately. A *dead letter* stores items that are no longer retried.

use crate::support::{Node, SECOND, config, connect_frame_with_flag, transient_send};
use wukong_core::api::hooks::{
    DeadLetterItems, HookItem, HookPayload, HookResult, ListDeadLetters, ReadDeadLetter, ReadHookState, RetryDeadLetter,
};
use wukong_core::api::{ApiRequest, ApiResponse, ChangeList, ListChange, SendRequest};
use wukong_core::config::{FeedConfig, HookConfig};
use wukong_core::hook_limits::{HOOK_HELD_TASKS_MAX, HOOK_PARTIAL_BATCH_DELAY, HOOK_TRANSIENT_BYTES_MAX};
use wukong_core::ids::{ChannelKey, DeadLetterId, FeedKind, Receiver, ShardId, SlotId};
use wukong_core::store::Family;
use wukong_core::store::hooks::{DeadLetter, DeadLetterCause};
use wukong_core::store::lists::ListKind;
use wukong_core::{Input, ShardConfig, limits};
use wukong_proto::{ReasonCode, Text};

const SLOTS: u16 = 2;

pub fn node_with_feed(kind: FeedKind) -> Node {
    let hooks = HookConfig { feeds: vec![FeedConfig::new(Receiver::WEBHOOK, kind)], ..HookConfig::default() };
    Node::new(ShardConfig { hooks, slots: SLOTS, ..config(2) })
}

fn send_to_group(n: &mut Node, group: &str, text: &'static str) {
    let (channel_id, payload) = (group.into(), text.into());
    let send = SendRequest { channel_id, channel_type: 2, payload, wait: true, ..SendRequest::default() };
    assert!(matches!(n.call(ApiRequest::Send(send.into())), ApiResponse::Sent(s) if s.reason == ReasonCode::SUCCESS));
}

fn item_payload(item: &HookItem) -> &[u8] {
    if let HookItem::Stored { record, .. } | HookItem::Offline { record, .. } = item { &record.payload } else { b"" }
}

pub fn accept_all(_: &[HookItem]) -> HookResult {
    HookResult::Accepted
}

fn fail_all(_: &[HookItem]) -> HookResult {
    HookResult::Failed("500".into())
}

fn fail_bad_payloads(items: &[HookItem]) -> HookResult {
    if items.iter().any(|item| item_payload(item) == b"bad") { fail_all(items) } else { accept_all(items) }
}

/// Completes hook calls with the results of `receiver` for `seconds` of simulated time. Returns the accepted items.
pub fn run_receiver(n: &mut Node, seconds: u64, receiver: fn(&[HookItem]) -> HookResult) -> Vec<HookItem> {
    let mut accepted = Vec::new();
    for _ in 0..seconds * 20 {
        while let Some((shard, id, call)) = n.hook_calls.pop_front() {
            let HookPayload::Notify { items, .. } = call.payload else { panic!("expected a Notify call") };
            // Give each result its own timestamp.
            n.now.mono.0 += 1_000;
            let result = receiver(&items);
            accepted.extend(items.into_iter().filter(|_| result == HookResult::Accepted));
            n.feed_and_run(shard, Input::HookCompleted { id, result });
        }
        n.advance(SECOND / 20);
    }
    accepted
}

fn dead_letters(n: &mut Node) -> Vec<(DeadLetterId, DeadLetter)> {
    let slot_dead_letters = |slot| n.request(ListDeadLetters { slot: SlotId(slot), after: None });
    (0..SLOTS).flat_map(slot_dead_letters).collect()
}

/// Returns the number of items that the feed has dropped, summed over both shards.
fn lost_count(n: &mut Node) -> u64 {
    let shard_lost_count = |shard| n.request(ReadHookState { shard: ShardId(shard) }).feeds[0].counts.lost;
    (0..2).map(shard_lost_count).sum()
}

#[test]
fn outage_creates_retryable_dead_letters_only_after_one_day() {
    let mut n = node_with_feed(FeedKind::Stored);
    (0..30).for_each(|i| send_to_group(&mut n, &format!("g{}", i % 10), "x"));
    run_receiver(&mut n, 120, fail_all);
    n.advance(23 * 3_600 * SECOND);
    run_receiver(&mut n, 60, fail_all);
    assert_eq!(dead_letters(&mut n), []);
    n.advance(3_600 * SECOND);
    run_receiver(&mut n, 60, fail_all);
    let mut n = n.crash_and_restart();
    assert_eq!(run_receiver(&mut n, 2, accept_all), []);
    for (id, dead_letter) in dead_letters(&mut n) {
        assert_eq!(dead_letter.cause, DeadLetterCause::MaxRetryAge);
        assert_eq!(n.call(RetryDeadLetter { id }), ApiResponse::Done);
    }
    assert_eq!(run_receiver(&mut n, 2, accept_all).len(), 30);
    assert_eq!(dead_letters(&mut n), []);
}

#[test]
fn server_downtime_does_not_count_toward_max_retry_age() {
    let mut n = node_with_feed(FeedKind::Stored);
    send_to_group(&mut n, "g", "x");
    run_receiver(&mut n, 2, fail_all);
    n.now.wall.0 += 3 * 86_400_000;
    let mut n = n.crash_and_restart();
    run_receiver(&mut n, 60, fail_all);
    assert_eq!(run_receiver(&mut n, 12, accept_all).len(), 1);
}

#[test]
fn poison_messages_delay_other_messages_by_at_most_one_backoff() {
    let mut n = node_with_feed(FeedKind::Stored);
    let groups: Vec<String> = (0..300).map(|i| n.uid_on_shard(0, &format!("g{i}-"))).collect();
    groups.iter().for_each(|group| send_to_group(&mut n, group, "bad"));
    assert_eq!(run_receiver(&mut n, 30, fail_bad_payloads), []);
    let other = n.uid_on_shard(0, "other");
    send_to_group(&mut n, &other, "good");
    assert_eq!(run_receiver(&mut n, 12, fail_bad_payloads).len(), 1);
}

#[test]
fn success_on_another_shard_confirms_poison_message() {
    let mut n = node_with_feed(FeedKind::Stored);
    let (shard0_group, shard1_group) = (n.uid_on_shard(0, "a"), n.uid_on_shard(1, "b"));
    ["before", "bad", "after"].into_iter().for_each(|text| send_to_group(&mut n, &shard0_group, text));
    assert_eq!(run_receiver(&mut n, 120, fail_bad_payloads).iter().map(item_payload).collect::<Vec<_>>(), [b"before"]);
    let mut delivered = Vec::new();
    for _ in 0..limits::HOOK_POISON_FAILURES_MAX {
        send_to_group(&mut n, &shard1_group, "good");
        delivered.extend(run_receiver(&mut n, 12, fail_bad_payloads));
    }
    assert_eq!(delivered.iter().filter(|item| item_payload(item) == b"after").count(), 1);
    let [(id, _)] = dead_letters(&mut n)[..] else { panic!("expected exactly one dead letter") };
    let DeadLetterItems { dead_letter, items } = n.request(ReadDeadLetter { id });
    assert_eq!(
        (dead_letter.cause, items.iter().map(item_payload).collect::<Vec<_>>()),
        (DeadLetterCause::Rejected, vec![&b"bad"[..]])
    );
}

#[test]
fn corrupt_message_becomes_dead_letter_and_channel_continues() {
    let mut n = node_with_feed(FeedKind::Stored);
    let group = n.uid_on_shard(0, "g");
    ["1", "2", "3"].into_iter().for_each(|text| send_to_group(&mut n, &group, text));
    run_receiver(&mut n, 20, fail_all);
    let mut batch = wukong_core::store::WriteBatch::new();
    batch.put(Family::Log, &wukong_core::store::keys::log(SlotId(0), wukong_core::ids::ChannelNo(1), 2), b"junk");
    n.disk.write(&batch);
    let mut n = n.crash_and_restart();
    assert_eq!(run_receiver(&mut n, 10, accept_all).iter().map(item_payload).collect::<Vec<_>>(), [b"1", b"3"]);
    assert_eq!(
        dead_letters(&mut n).iter().map(|(_, l)| (l.cause, l.task.pending_to)).collect::<Vec<_>>(),
        [(DeadLetterCause::Unreadable, 2)]
    );
}

#[test]
fn offline_members_of_large_group_are_reported_once_across_crash() {
    let mut n = node_with_feed(FeedKind::Offline);
    let mut members: Vec<Text> = (0..10_000).map(|i| format!("u{i}").into()).collect();
    let (channel, change) = (ChannelKey { id: "g".into(), kind: 2 }, ListChange::Add(members.clone()));
    assert_eq!(n.call(ChangeList { channel, list: ListKind::Members, change }), ApiResponse::Done);
    send_to_group(&mut n, "g", "x");
    n.advance(SECOND / 10);
    let mut reported = Vec::new();
    for item in run_receiver(&mut n.crash_and_restart(), 2, accept_all) {
        let HookItem::Offline { to, .. } = item else { panic!("{item:?}") };
        assert!(to.len() <= limits::OFFLINE_RECIPIENTS_MAX);
        reported.extend(to.into_iter().map(|recipient| recipient.uid));
    }
    reported.sort();
    members.sort();
    assert!(reported == members, "each member must be reported once; got {} reports", reported.len());
}

#[test]
fn transient_item_is_retried_for_one_minute_then_counted_as_lost() {
    let mut n = node_with_feed(FeedKind::Offline);
    n.log_in(0, 1, "ann");
    for (outage_secs, delivered) in [(45, 1), (61, 0)] {
        n.send_bytes(1, &transient_send("bob", "t"));
        run_receiver(&mut n, outage_secs, fail_all);
        assert_eq!((run_receiver(&mut n, 12, accept_all).len() as u64, lost_count(&mut n)), (delivered, 1 - delivered));
    }
}

#[test]
fn flapping_device_during_outage_keeps_status_of_other_devices() {
    let mut n = node_with_feed(FeedKind::Status);
    n.open(0, 1);
    n.send_bytes(1, &connect_frame_with_flag(2, "ann", "pc", ""));
    for conn in 2..600 {
        n.open(0, conn);
        n.send_bytes(conn, &connect_frame_with_flag(0, "ann", "phone", ""));
        n.close(conn);
    }
    run_receiver(&mut n, 2, fail_all);
    let line = |item| if let HookItem::Status { line, .. } = item { line } else { panic!("expected a Status item") };
    let lines: Vec<_> = run_receiver(&mut n, 12, accept_all).into_iter().map(line).collect();
    let last_online_count =
        |flag| lines.iter().rfind(|line| line.device_flag == flag).map(|line| line.device_online_count);
    assert_eq!((lines.len(), last_online_count(0), last_online_count(2)), (limits::STATUS_LINES_MAX, Some(0), Some(1)));
    assert!(lost_count(&mut n) > 0);
}

#[test]
fn retried_status_dead_letter_omits_users_now_offline() {
    let mut n = node_with_feed(FeedKind::Status);
    n.log_in(0, 1, "ann");
    n.log_in(0, 2, "bob");
    let mut hooks = n.config.hooks.clone();
    hooks.feeds[0].max_retry_age = core::time::Duration::from_secs(1);
    (0..2).for_each(|shard| n.feed_and_run(shard, Input::Hooks(hooks.clone().into())));
    run_receiver(&mut n, 10, fail_all);
    n.close(1);
    assert_eq!(run_receiver(&mut n, 2, accept_all).len(), 1);
    for (id, _) in dead_letters(&mut n) {
        assert_eq!(n.call(RetryDeadLetter { id }), ApiResponse::Done);
    }
    let items = run_receiver(&mut n, 2, accept_all);
    assert!(matches!(&items[..], [HookItem::Status { uid, line }] if *uid == "bob" && line.online));
}

#[test]
fn only_poison_candidate_is_read_while_receiver_is_unavailable() {
    let mut n = node_with_feed(FeedKind::Stored);
    let groups: Vec<String> = (0..300).map(|i| n.uid_on_shard(0, &format!("g{i}-"))).collect();
    send_to_group(&mut n, &groups[0], "x");
    run_receiver(&mut n, 1, fail_all);
    groups.iter().for_each(|group| send_to_group(&mut n, group, "x"));
    let unavailable: fn(&[HookItem]) -> HookResult = |_| HookResult::Unavailable("no connection".into());
    run_receiver(&mut n, 30, unavailable);
    n.scanned_ranges.clear();
    run_receiver(&mut n, 60, unavailable);
    let log_scans: std::collections::BTreeSet<_> =
        n.scanned_ranges.iter().filter(|(family, ..)| *family == Family::Log).collect();
    assert_eq!(log_scans.len(), 1, "the poison candidate must be the only message that is read");
}

#[test]
fn transient_items_do_not_starve_stored_items() {
    let mut n = node_with_feed(FeedKind::Offline);
    n.log_in(0, 1, "ann");
    (0..400).for_each(|_| n.send_bytes(1, &transient_send("bob", "t")));
    n.send(1, "bob", "1", "stored");
    assert!(
        run_receiver(&mut n, 2, accept_all)
            .iter()
            .position(|item| item_payload(item) == b"stored")
            .is_some_and(|index| index < 100)
    );
}

/// Sends one message to each of `groups`. All messages are sent within one batch delay (the time for which messages are
/// collected), so they are passed to the feed together. Returns the resulting hook calls as (start time in ms, number
/// of items).
fn hook_calls_for(groups: impl Iterator<Item = String>) -> Vec<(u64, usize)> {
    let feeds = vec![FeedConfig { concurrency: 4, ..FeedConfig::new(Receiver::WEBHOOK, FeedKind::Stored) }];
    let hooks = HookConfig { feeds, ..HookConfig::default() };
    let mut n = Node::new(ShardConfig { hooks, slots: 1, ..config(1) });
    send_to_group(&mut n, "early", "begins a round");
    groups.for_each(|group| send_to_group(&mut n, &group, "x"));
    let mut calls = Vec::new();
    for ms in 0..1_000 {
        while let Some((shard, id, call)) = n.hook_calls.pop_front() {
            let HookPayload::Notify { items, .. } = call.payload else { panic!("expected a Notify call") };
            calls.push((ms, items.len()));
            n.feed_and_run(shard, Input::HookCompleted { id, result: HookResult::Accepted });
        }
        n.advance(SECOND / 1_000);
    }
    // Omit the call for the "early" message, which only started the batch delay.
    calls.split_off(1)
}

#[test]
fn channel_remainder_after_full_batch_joins_next_batch() {
    let calls = hook_calls_for((0..7 * 17).map(|i| format!("g{}", i % 7)));
    assert_eq!(calls.iter().map(|(_, size)| *size).collect::<Vec<_>>(), [100, 19]);
}

#[test]
fn channel_with_backlog_skips_batch_delay() {
    let single_message = |name: &str| [name.to_owned()];
    let calls =
        hook_calls_for(single_message("a").into_iter().chain(vec!["hot".to_owned(); 2_000]).chain(single_message("z")));
    let waits =
        calls.windows(2).filter(|pair| pair[1].0 - pair[0].0 >= HOOK_PARTIAL_BATCH_DELAY.as_millis() as u64 / 2);
    assert!(waits.count() <= 1, "only the last call may wait: {calls:?}");
    assert_eq!(calls.iter().map(|(_, size)| size).sum::<usize>(), 2_002);
}

/// Sends `payload` from `from` to the user `to` through the API.
fn send_as(n: &mut Node, from: &str, to: &str, payload: impl Into<bytes::Bytes>, flags: wukong_proto::Flags) {
    let (from_uid, channel_id, payload) = (from.into(), to.into(), payload.into());
    n.request(SendRequest {
        from_uid,
        channel_id,
        channel_type: 1,
        payload,
        flags,
        wait: true,
        ..SendRequest::default()
    });
}

fn single_shard_node(feed: FeedConfig) -> Node {
    let hooks = HookConfig { feeds: vec![feed], ..HookConfig::default() };
    Node::new(ShardConfig { hooks, slots: SLOTS, ..config(1) })
}

fn feed_counts(n: &mut Node) -> wukong_core::api::hooks::FeedCounts {
    n.request(ReadHookState { shard: ShardId(0) }).feeds[0].counts
}

#[test]
fn sender_of_poison_messages_does_not_slow_down_other_senders() {
    let mut n = single_shard_node(FeedConfig::new(Receiver::WEBHOOK, FeedKind::Stored));
    let mut peers = (0..).map(|i| format!("peer{i}"));
    // In each second, one good message is surrounded by poison messages to new channels.
    let mut run_second = |n: &mut Node, poison_count: usize| {
        for i in 0..=poison_count {
            let (from, text) = if i == poison_count / 2 { ("ann", "good") } else { ("mallory", "bad") };
            send_as(n, from, &peers.next().unwrap(), text, Default::default());
        }
        run_receiver(n, 1, fail_bad_payloads).len()
    };
    let delivered: usize = (0..30).map(|_| run_second(&mut n, 4)).sum();
    assert_eq!(delivered, 30);
    assert_eq!([0; 5].map(|_| run_second(&mut n, 4)), [1; 5]);
    // The held tasks of one sender are limited.
    let before = feed_counts(&mut n).dead_lettered;
    // So many channels also lengthen the batch delay.
    let delivered = run_second(&mut n, HOOK_HELD_TASKS_MAX + 100) + run_receiver(&mut n, 3, fail_bad_payloads).len();
    assert_eq!(delivered, 1);
    assert!(feed_counts(&mut n).dead_lettered >= before + 100);
}

#[test]
fn held_messages_are_delivered_when_receiver_accepts_their_sender_again() {
    let mut n = single_shard_node(FeedConfig::new(Receiver::WEBHOOK, FeedKind::Stored));
    (0..50).for_each(|i| send_as(&mut n, "bot", &format!("peer{i}"), "x", Default::default()));
    run_receiver(&mut n, 60, fail_all);
    assert_eq!((run_receiver(&mut n, 12, accept_all).len(), dead_letters(&mut n)), (50, vec![]));
}

#[test]
fn one_sender_does_not_fill_buffer_of_transient_events() {
    let mut n = single_shard_node(FeedConfig::new(Receiver::WEBHOOK, FeedKind::Offline));
    let (payload, flags) = (bytes::Bytes::from(vec![b'x'; 512 * 1024]), wukong_proto::Flags::NO_PERSIST);
    let capacity = HOOK_TRANSIENT_BYTES_MAX / payload.len();
    (0..capacity).for_each(|_| send_as(&mut n, "mallory", "offline", payload.clone(), flags));
    let lost = feed_counts(&mut n).lost;
    assert_eq!(lost as usize, capacity / 2);
    send_as(&mut n, "ann", "offline", payload, flags);
    assert_eq!(feed_counts(&mut n).lost, lost);
}

#[test]
fn offline_events_are_dropped_while_backlog_on_disk_is_full() {
    let feed = FeedConfig { backlog_bytes_max: 2_000, ..FeedConfig::new(Receiver::WEBHOOK, FeedKind::Offline) };
    let hooks =
        HookConfig { feeds: vec![feed], batch_delay: Some(core::time::Duration::ZERO), ..HookConfig::default() };
    let mut config = ShardConfig { hooks, slots: SLOTS, ..config(1) };
    (config.page_sizes.hook_tasks, config.page_sizes.hook_rows) = (4, 2);
    let mut n = Node::new(config);
    let send = |n: &mut Node| {
        send_as(n, "ann", "offline", "x", Default::default());
        n.advance(SECOND / 100);
    };
    (0..100).for_each(|_| send(&mut n));
    let delivered = run_receiver(&mut n, 5, accept_all).len();
    assert!((15..30).contains(&delivered), "{delivered}");
    assert_eq!(feed_counts(&mut n).lost as usize, 100 - delivered);
    send(&mut n);
    assert_eq!(run_receiver(&mut n, 1, accept_all).len(), 1);
}
