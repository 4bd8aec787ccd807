//! Tests who gets a push notification and when. The helpers play the runtime.

use crate::receipts::{Chat, change_members, erase, key, message, move_cursor, row_count};
use crate::support::{Node, SECOND, config};
use std::time::Duration;
use wukong_core::Input;
use wukong_core::api::hooks::{HookPayload, HookResult};
use wukong_core::api::notifications::*;
use wukong_core::api::retention::{ReadAppliedIndex, RowSubject};
use wukong_core::api::{
    ApiRequest, ApiResponse, BlockUsers, ChannelLocator, CursorMove, ListChange, MessageChange, NotifyLevel,
    QuitDevices, SendRequest, SetChannel, SetConversationSettings, SetToken, SettingsPatch, UpdateMessage,
};
use wukong_core::error::{Refusal, StoreFault};
use wukong_core::ids::{CallId, SlotId, slot_of};
use wukong_core::store::Family;
use wukong_core::store::keys::{self, table};
use wukong_core::store::lists::ChannelFlags;
use wukong_core::tables::notifications::TargetCommand;
use wukong_core::tables::users::logouts::hash;
use wukong_core::tables::{Command, Outcome};
use wukong_proto::{Actor, Flags, ReasonCode};

pub const GROUP: Chat<'static> = ("g", 2);
const DELAY_MS: u32 = 5_000;
pub const MENTION: &str = r#"{"mention":{"uids":["bob","eve"]}}"#;
pub const MENTION_ALL: &str = r#"{"mention":{"all":1}}"#;

/// Starts a node with a group, in which only bob has a device.
pub fn node() -> Node {
    let mut config = config(2);
    config.hooks.feeds.push(feed_config());
    (config.slots, config.hooks.batch_delay) = (4, Some(Duration::from_millis(20)));
    let mut n = Node::new(config);
    change_members(&mut n, GROUP, ListChange::Add, &["ann", "bob", "cat"]);
    n.request(register("bob", "phone"));
    n
}

fn register(uid: &str, device: &str) -> RegisterTarget {
    let (device_id, address) = (device.into(), device.into());
    let target = NotificationTarget { device_id, address, device_flag: Some(0), ..<_>::default() };
    RegisterTarget { uid: uid.into(), target, login_index: None }
}

pub fn text(from: &str, payload: &'static str) -> SendRequest {
    SendRequest { flags: Flags::RED_DOT, payload: payload.into(), check: true, ..message(from, GROUP) }
}

/// Sends a message, and serves the feed for 200 ms. Returns the message's id and the requests that have queued it.
pub fn send(n: &mut Node, message: SendRequest) -> (i64, Vec<ApiRequest>) {
    let (sent, mut requests) = (n.request(message), Vec::new());
    assert_eq!(sent.reason, ReasonCode::SUCCESS);
    for _ in 0..10 {
        n.advance(SECOND / 50);
        while let Some((shard, id, call)) = n.hook_calls.pop_front() {
            let HookPayload::Notify { items, .. } = call.payload else { panic!("unexpected hook call") };
            let mut recipients = Recipients::new(2);
            for group in ChannelMessages::from_items(&items) {
                recipients.insert(&group, &group.members_request().map(|read| n.request(read)).unwrap_or_default());
            }
            for request in recipients.into_requests(n.config.slots, DELAY_MS) {
                assert_eq!(n.call(request.clone()), ApiResponse::Done);
                requests.push(request);
            }
            n.feed_and_run(shard, Input::HookCompleted { id, result: HookResult::Accepted });
        }
    }
    (sent.message_id, requests)
}

/// Waits, and then runs the due attempts. The device `down` fails. Returns `uid/device:seq`, with `@` for a mention.
pub fn notify_after(n: &mut Node, seconds: u64) -> String {
    n.idle_for_secs(seconds);
    let mut sent = Vec::new();
    for slot in (0..n.config.slots).map(SlotId) {
        for entry in n.request(ListDueNotifications { slot, after: None, overdue_ms_max: u64::MAX }) {
            let PreparedNotification { devices, mut attempt } = n.request(PrepareNotification { entry });
            for DeviceNotification { registration: Registration { target, .. }, message, is_mention } in devices {
                let mark = if is_mention { "@" } else { "" };
                sent.push(format!("{}/{}:{}{mark}", attempt.entry.uid, target.device_id, message.seq));
                attempt.needs_retry |= target.device_id == "down";
                attempt.completed.extend((target.device_id != "down").then(|| target.id()));
            }
            n.request(FinishNotification { attempt, delay_ms: DELAY_MS });
        }
    }
    sent.sort();
    sent.join(" ")
}

fn mute(n: &mut Node, notify: NotifyLevel, mute_until: u64) {
    let patch = SettingsPatch { notify: Some(notify), mute_until: Some(mute_until), pinned: None };
    n.request(SetConversationSettings { uid: "bob".into(), channel: key(GROUP), patch });
}

fn ban(n: &mut Node, ban: bool) {
    n.request(SetChannel { channel: key(("bob", 1)), flags: ChannelFlags { ban, ..<_>::default() } });
}

fn quit(n: &mut Node, flag: u8) {
    n.request(QuitDevices { uid: "bob".into(), flags: vec![flag] });
}

pub fn recall(n: &mut Node, message_id: i64) {
    let locator = ChannelLocator::new(Actor::from_login_uid("ann"), "g", 2);
    n.request(UpdateMessage { locator, message_id, change: MessageChange::Recall, author_rule: None });
}

pub fn mentions(n: &mut Node, uid: &str) -> Vec<u64> {
    n.request(ListMentions { uid: uid.into() }).into_iter().map(|(_, seq)| seq).collect()
}

#[test]
fn newest_message_is_notified_once_after_the_delay_and_a_crash() {
    let mut n = node();
    n.request(register("ann", "sender"));
    send(&mut n, text("ann", "1"));
    let (_, requests) = send(&mut n, text("ann", "2"));
    send(&mut n, SendRequest { flags: Flags::default(), ..text("ann", "no red dot") });
    assert_eq!(notify_after(&mut n, 3), "");
    assert_eq!(row_count(&n, table::NOTIFICATION_STATE), 1, "neither the sender nor cat needs a row");
    let mut n = n.crash_and_restart();
    assert_eq!(notify_after(&mut n, 10), "bob/phone:2");
    requests.into_iter().for_each(|request| assert_eq!(n.call(request), ApiResponse::Done));
    n.idle_for_secs(5);
    assert_eq!([table::NOTIFICATION_QUEUE, table::NOTIFICATION_BATCH].map(|table| row_count(&n, table)), [0; 2]);
}

#[test]
fn conversation_is_notified_again_after_the_loss_of_its_batch() {
    let mut n = node();
    send(&mut n, text("ann", "1"));
    n.idle_for_secs(5);
    n.disk.0.retain(|(family, key), _| *family != Family::Meta || key[2] != table::NOTIFICATION_BATCH);
    assert_eq!(notify_after(&mut n, 6), "");
    n.advance(3_600 * SECOND);
    send(&mut n, text("ann", "2"));
    assert_eq!(notify_after(&mut n, 6), "bob/phone:2");
}

#[test]
fn pages_list_each_entry_once_if_batches_are_full_or_numerous() {
    let mut n = node();
    let slot = slot_of("bob", n.config.slots);
    let (_, requests) = send(&mut n, text("ann", "1"));
    let ApiRequest::QueueNotifications(first) = &requests[0] else { panic!("unexpected request") };
    let conversation =
        |number: usize| NewMessages { channel: key((&format!("g{number}"), 2)), ..first.conversations[0].clone() };
    let mut queued = 0;
    for count in [300, 1, 70].into_iter().chain([1; 40]).chain([300]) {
        let conversations = (queued..queued + count).map(conversation).collect();
        n.request(QueueNotifications { slot, conversations, delay_ms: DELAY_MS });
        n.advance(SECOND / 500);
        queued += count;
    }
    n.idle_for_secs(6);
    assert_eq!([table::NOTIFICATION_QUEUE, table::NOTIFICATION_BATCH].map(|table| row_count(&n, table)), [88, 45]);
    let mut listed: Vec<DueNotification> = Vec::new();
    loop {
        let page = n.request(ListDueNotifications { slot, after: listed.last().cloned(), overdue_ms_max: u64::MAX });
        if page.is_empty() {
            break;
        }
        listed.extend(page);
    }
    assert!(listed.len() == queued + 1 && listed.is_sorted_by(|a, b| a.key(slot) < b.key(slot)), "{}", listed.len());
    for entries in listed.chunks(NOTIFICATION_PAGE_MAX) {
        let page = n.request(PrepareNotifications { entries: entries.into() }).into_iter().flatten();
        let attempts = Vec::from_iter(page.map(|prepared| prepared.attempt));
        n.request(FinishNotifications { attempts, delay_ms: DELAY_MS });
    }
    n.idle_for_secs(5);
    assert_eq!([table::NOTIFICATION_QUEUE, table::NOTIFICATION_BATCH].map(|table| row_count(&n, table)), [0; 2]);
}

#[test]
fn logout_mute_read_or_recall_cancels_a_pending_notification() {
    let mut pending = node();
    let (id, _) = send(&mut pending, text("ann", MENTION));
    let after = |change: &dyn Fn(&mut Node)| {
        let mut n = pending.clone();
        change(&mut n);
        notify_after(&mut n, 6)
    };
    assert_eq!(after(&|n| quit(n, 1)), "bob/phone:1@");
    assert_eq!(after(&|n| quit(n, 0)), "");
    assert_eq!(after(&|n| [true, false].into_iter().for_each(|is_banned| ban(n, is_banned))), "");
    let token = SetToken { uid: "bob".into(), token: "new".into(), device_flag: 0, device_level: 1 };
    assert_eq!(after(&|n| n.request(token.clone())), "");
    assert_eq!(after(&|n| n.request(UnregisterTarget { uid: "bob".into(), device_id: "phone".into() })), "");
    assert_eq!(after(&|n| n.request(register("eve", "phone"))), "");
    assert_eq!(after(&|n| mute(n, NotifyLevel::Mentions, 1)), "bob/phone:1@");
    assert_eq!(after(&|n| mute(n, NotifyLevel::Nothing, 0)), "");
    assert_eq!(after(&|n| mute(n, NotifyLevel::All, 4_000_000_000)), "");
    assert_eq!(after(&|n| move_cursor(n, "bob", GROUP, CursorMove::Clear)), "");
    assert_eq!(after(&|n| drop(send(n, text("bob", "reply")))), "");
    assert_eq!(after(&|n| change_members(n, GROUP, ListChange::Remove, &["bob"])), "");
    assert_eq!(after(&|n| recall(n, id)), "");
    assert_eq!(after(&|n| n.advance(86_401 * SECOND)), "");
}

#[test]
fn registration_does_not_outlive_a_concurrent_logout() {
    let mut n = node();
    let login_index = Some(n.request(ReadAppliedIndex { slot: slot_of("bob", 4) }));
    quit(&mut n, 0);
    n.request(RegisterTarget { login_index, ..register("bob", "stolen") });
    n.request(register("bob", "new"));
    send(&mut n, SendRequest { flags: Flags::RED_DOT, ..message("ann", ("bob", 1)) });
    assert_eq!(notify_after(&mut n, 6), "bob/new:1");
    ban(&mut n, true);
    assert_eq!(n.call(register("bob", "new")), ApiResponse::Refused(Refusal::Reason(ReasonCode::BAN)));
}

#[test]
fn only_one_of_two_concurrent_users_gets_an_address() {
    let mut n = node();
    n.hold_writes = true;
    for (call, uid) in [(CallId(2), "ann"), (CallId(3), "cat")] {
        n.feed_and_run(n.shard_for_key("phone"), Input::Call { call, request: register(uid, "phone").into() });
    }
    n.release_writes();
    assert_eq!(std::mem::take(&mut n.responses).len(), 2);
    send(&mut n, text("bob", "1"));
    let sent = notify_after(&mut n, 6);
    assert!(sent == "ann/phone:1" || sent == "cat/phone:1", "{sent}");
}

#[test]
fn removal_of_an_address_cancels_its_unfinished_registration() {
    let id = NotificationTarget::default().id();
    let reserve = |nonce| TargetCommand::Reserve { uid: "ann".into(), id, nonce };
    let add = |nonce| TargetCommand::Add { uid: "ann".into(), registration: Box::default(), nonce, token: None };
    let remove = TargetCommand::Remove { user: hash("ann"), device_id: "".into(), id: Some(id) };
    let mut rows = [None, None];
    let outcomes = [reserve(1), remove, reserve(2), add(1), add(2)].map(|command| {
        let mut applied = Command::Targets(command).apply(SlotId(0), 1, &rows);
        if let Some((_, row)) = applied.written.pop() {
            rows[0] = row;
        }
        applied.outcome
    });
    assert_eq!(outcomes[3..], [Outcome::Stale, Outcome::Done]);
}

#[test]
fn reader_of_a_chat_gets_the_full_delay_for_each_message() {
    let mut n = node();
    send(&mut n, text("ann", "1"));
    move_cursor(&mut n, "bob", GROUP, CursorMove::Clear);
    n.idle_for_secs(4);
    send(&mut n, text("ann", "2"));
    assert_eq!(notify_after(&mut n, 1), "");
    let (id, _) = send(&mut n, text("ann", "3"));
    recall(&mut n, id);
    assert_eq!(notify_after(&mut n, 6), "bob/phone:2");
}

#[test]
fn frequent_mentions_do_not_postpone_the_notification_of_a_user_who_wants_only_mentions() {
    let mut n = node();
    mute(&mut n, NotifyLevel::Mentions, 0);
    send(&mut n, text("ann", MENTION));
    n.idle_for_secs(3);
    send(&mut n, text("ann", MENTION));
    assert_eq!(notify_after(&mut n, 3), "bob/phone:2@");
}

#[test]
fn recalled_mentions_do_not_postpone_the_notification_of_an_earlier_mention() {
    let mut n = node();
    send(&mut n, text("ann", "1"));
    move_cursor(&mut n, "bob", GROUP, CursorMove::Clear);
    send(&mut n, text("ann", MENTION));
    n.idle_for_secs(4);
    let (id, _) = send(&mut n, text("cat", MENTION));
    assert_eq!(notify_after(&mut n, 1), "");
    recall(&mut n, id);
    n.idle_for_secs(3);
    send(&mut n, text("cat", MENTION));
    assert_eq!(notify_after(&mut n, 2), "bob/phone:4@");
}

#[test]
fn failing_device_backs_off_without_affecting_the_others() {
    let mut n = node();
    n.request(register("bob", "down"));
    send(&mut n, text("ann", MENTION));
    assert_eq!(notify_after(&mut n, 6), "bob/down:1@ bob/phone:1@");
    assert_eq!(notify_after(&mut n, 30), "bob/down:1@");
    assert_eq!(notify_after(&mut n, 10), "");
    send(&mut n, text("ann", "2"));
    assert_eq!(notify_after(&mut n, 6), "bob/down:1@ bob/phone:2");
}

#[test]
fn mention_passes_the_filter_and_is_listed_until_it_is_read() {
    let mut n = node();
    mute(&mut n, NotifyLevel::Mentions, 0);
    send(&mut n, text("ann", MENTION_ALL));
    assert_eq!(notify_after(&mut n, 6), "", "ann is not an admin");
    send(&mut n, text("ann", MENTION));
    send(&mut n, text("ann", "3"));
    assert_eq!(notify_after(&mut n, 6), "bob/phone:2@");
    assert_eq!((mentions(&mut n, "bob"), row_count(&n, table::NOTIFICATION_STATE)), (vec![2], 1));
    let (id, _) = send(&mut n, SendRequest { check: false, ..text("ann", MENTION_ALL) });
    move_cursor(&mut n, "bob", GROUP, CursorMove::Clear);
    assert_eq!(["ann", "bob", "cat"].map(|uid| mentions(&mut n, uid)), [vec![], vec![], vec![4_u64]]);
    recall(&mut n, id);
    assert!(mentions(&mut n, "cat").is_empty());
}

#[test]
fn large_group_notifies_only_mentioned_users_and_audiences() {
    let (mut n, others) = (node(), Vec::from_iter((0..498).map(|i| format!("u{i}"))));
    change_members(&mut n, GROUP, ListChange::Add, &Vec::from_iter(others.iter().map(String::as_str)));
    ["cat", "eve"].into_iter().for_each(|uid| n.request(register(uid, uid)));
    send(&mut n, text("ann", MENTION));
    assert_eq!(notify_after(&mut n, 6), "bob/phone:1@");
    send(&mut n, SendRequest { subscribers: vec!["cat".into()], check: false, ..text("ann", MENTION) });
    assert_eq!(notify_after(&mut n, 6), "cat/cat:2");
    send(&mut n, SendRequest { check: false, ..text("ann", MENTION_ALL) });
    assert_eq!(notify_after(&mut n, 6), "bob/phone:3@ cat/cat:3@");
}

#[test]
fn targets_are_limited_and_end_with_expiry_or_erasure() {
    let mut n = node();
    (0..10).for_each(|i| n.request(register("bob", &format!("d{i}"))));
    send(&mut n, text("ann", "1"));
    let sent = notify_after(&mut n, 6);
    assert!(sent.split(' ').count() == 10 && !sent.contains("phone"), "{sent}");
    n.advance(61 * 86_400 * SECOND);
    (0..40).for_each(|i| n.request(register("eve", &format!("e{i}"))));
    send(&mut n, text("ann", "2"));
    assert_eq!(notify_after(&mut n, 6), "");
    n.idle_for_secs(5);
    assert!(row_count(&n, table::USER_TARGETS) == 1 && row_count(&n, table::TARGET_CLAIM) < 51);
    for uid in ["bob", "eve"] {
        erase(&mut n, &RowSubject::User(uid.into()));
    }
    assert_eq!([table::USER_TARGETS, table::NOTIFICATION_STATE].map(|table| row_count(&n, table)), [0; 2]);
}

#[test]
fn recall_keeps_the_notifications_of_other_messages() {
    let mut n = node();
    let [first, _, last] = ["1", "2", "3"].map(|payload| send(&mut n, text("ann", payload)).0);
    [first, last].into_iter().for_each(|id| recall(&mut n, id));
    assert_eq!(notify_after(&mut n, 6), "bob/phone:2");
    mute(&mut n, NotifyLevel::Mentions, 0);
    send(&mut n, text("cat", MENTION));
    send(&mut n, text("cat", MENTION_ALL));
    for expected in ["bob/phone:4@", ""] {
        let (id, _) = send(&mut n, text("ann", MENTION));
        recall(&mut n, id);
        assert_eq!(notify_after(&mut n, 6), expected);
        assert_eq!(mentions(&mut n, "bob"), [4]);
    }
}

#[test]
fn block_cancels_a_pending_notification() {
    let mut n = node();
    send(&mut n, SendRequest { flags: Flags::RED_DOT, check: true, ..message("eve", ("bob", 1)) });
    assert_eq!(notify_after(&mut n.clone(), 6), "bob/phone:1");
    n.request(BlockUsers { uid: "bob".into(), uids: vec!["eve".into()] });
    assert_eq!(notify_after(&mut n, 6), "");
}

#[test]
fn blocked_member_neither_notifies_nor_mentions_nor_hides_others() {
    for (messages, notified, mentioned) in [
        (&[("cat", MENTION)][..], "", &[][..]),
        (&[("ann", MENTION), ("cat", MENTION)], "bob/phone:1@", &[1]),
        (&[("cat", "first"), ("ann", "second"), ("cat", MENTION)], "bob/phone:2", &[]),
    ] {
        let mut n = node();
        n.request(BlockUsers { uid: "bob".into(), uids: vec!["cat".into()] });
        messages.iter().for_each(|(from, payload)| _ = send(&mut n, text(from, payload)));
        assert_eq!((notify_after(&mut n, 6).as_str(), &mentions(&mut n, "bob")[..]), (notified, mentioned));
    }
}

#[test]
fn block_keeps_the_notification_of_a_system_message_in_the_chat() {
    for senders in [&["agent", ""][..], &["agent", "", "agent"]] {
        let mut n = node();
        let chat = ("bob@agent", 11);
        n.request(SetChannel { channel: key(chat), flags: ChannelFlags::default() });
        for from in senders {
            send(&mut n, SendRequest { flags: Flags::RED_DOT, check: true, ..message(from, chat) });
        }
        n.request(BlockUsers { uid: "bob".into(), uids: vec!["agent".into()] });
        assert_eq!(notify_after(&mut n, 6), "bob/phone:2", "after messages from {senders:?}");
    }
}

#[test]
fn notification_is_retried_while_the_deny_list_is_unreadable() {
    let mut n = node();
    send(&mut n, SendRequest { flags: Flags::RED_DOT, check: true, ..message("eve", ("bob", 1)) });
    n.request(BlockUsers { uid: "bob".into(), uids: vec!["eve".into()] });
    n.idle_for_secs(6);
    let slot = slot_of("bob", n.config.slots);
    let entry = n.request(ListDueNotifications { slot, after: None, overdue_ms_max: u64::MAX }).remove(0);
    n.unreadable_prefix = Some((Family::Meta, keys::record(slot, &key(("bob", 1))).to_vec()));
    assert_eq!(n.call(PrepareNotification { entry }), ApiResponse::Refused(Refusal::Store(StoreFault::Corrupt)));
    n.unreadable_prefix = None;
    assert_eq!(notify_after(&mut n, 0), "");
}

#[test]
fn mentions_of_many_conversations_share_their_round_trips() {
    let mut n = node();
    let shard = n.shard_for_key("bob");
    for number in 0..30 {
        let group = n.uid_on_shard(1 - shard, &format!("g{number}-"));
        change_members(&mut n, (&group, 2), ListChange::Add, &["ann", "bob"]);
        send(&mut n, SendRequest { channel_id: group.into(), ..text("ann", MENTION) });
    }
    n.hold_shard_msgs = true;
    assert_eq!(n.call_on_shard(shard, ListMentions { uid: "bob".into() }.into()), None);
    let mut round_trips = 0;
    while n.responses.is_empty() {
        round_trips += 1;
        assert!(round_trips <= 10, "the call must not wait for each conversation");
        for (from, to) in [(shard, 1 - shard), (1 - shard, shard)] {
            while n.feed_shard_msg(from, to) {}
            n.run_until_idle();
        }
    }
    n.hold_shard_msgs = false;
    let response = n.responses.pop().unwrap();
    let listed = n.request(ListMentions { uid: "bob".into() });
    assert_eq!((listed.len(), ApiResponse::from(listed)), (30, response));
}

#[test]
fn conversations_share_the_search_for_earlier_mentions() {
    let mut n = node();
    send(&mut n, text("ann", MENTION));
    for _ in 0..49 {
        send(&mut n, text("ann", "other"));
    }
    let (id, _) = send(&mut n, text("ann", MENTION));
    recall(&mut n, id);
    for count in 1..=20 {
        assert_eq!(mentions(&mut n, "bob").len(), count);
        let group = format!("g{count}");
        change_members(&mut n, (&group, 2), ListChange::Add, &["ann", "bob"]);
        send(&mut n, SendRequest { channel_id: group.into(), ..text("ann", MENTION) });
    }
    assert_eq!(mentions(&mut n, "bob").len(), 20, "each of 21 conversations may search only 47 messages");
}
