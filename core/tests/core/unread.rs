//! Tests which conversations Bob has, and their unread counts (semantics 6.2, 6.3.3).

use crate::receipts::{Chat, change_members, key, message, move_cursor, node, send};
use crate::support::{Node, config};
use crate::updates::{edit, recall};
use wukong_core::ShardConfig;
use wukong_core::api::{
    ApiResponse, ChangeList, ConversationChannels, ConversationSync, CountUnread, CursorMove, ListChange,
    ListConversations, MarkRead, SendRequest, SetConversationSettings, SettingsPatch, SyncByChannels, UnreadTotal,
};
use wukong_core::store::Family;
use wukong_core::store::limits::UNCOUNTED_RUNS_MAX;
use wukong_core::store::lists::ListKind;
use wukong_proto::Flags;

const ALICE: Chat<'static> = ("alice", 1);
const BOB: Chat<'static> = ("bob", 1);
const GROUP: Chat<'static> = ("g", 2);

fn silent(from: &str, chat: Chat<'_>) -> SendRequest {
    SendRequest { flags: Flags::default(), ..message(from, chat) }
}

fn sync() -> ConversationSync {
    ConversationSync { uid: "bob".into(), msg_count: 2, ..ConversationSync::default() }
}

fn total(n: &mut Node, include_muted: bool) -> UnreadTotal {
    n.request(CountUnread { uid: "bob".into(), include_muted })
}

/// Returns the unread count of Bob's only conversation. All routes and filters must agree.
fn unread(n: &mut Node) -> u64 {
    let listed = n.request(ListConversations { uid: "bob".into(), after: None, limit: 0 }).conversations;
    let [chat] = &listed[..] else { panic!("expected one conversation: {listed:?}") };
    let channels = vec![(chat.channel.id.clone(), chat.channel.kind)];
    assert_eq!(
        n.request(SyncByChannels { uid: "bob".into(), channels, msg_count: 1, is_small: false })[0].unread,
        chat.unread
    );
    assert_eq!(n.request(sync())[0].unread, chat.unread);
    let filtered = n.request(ConversationSync { only_unread: true, ..sync() });
    assert_eq!(filtered.first().map(|chat| chat.unread), (chat.unread > 0).then_some(chat.unread));
    assert_eq!(total(n, false).unread, chat.unread);
    chat.unread
}

/// wukongimjssdk 1.3.5 counts only messages with the red dot while it is online.
#[test]
fn silent_and_recalled_messages_do_not_count() {
    let mut n = node();
    send(&mut n, silent("alice", BOB));
    assert_eq!(unread(&mut n), 0);
    // A message that has several reasons not to count is subtracted once.
    for expire in [0, 1] {
        for request in [message("alice", BOB), silent("alice", BOB)] {
            send(&mut n, SendRequest { expire, ..request.clone() });
            let id = n.request(SendRequest { expire, ..request }).message_id;
            n.request(recall(id));
        }
    }
    send(&mut n, SendRequest { expire: 9_000, ..message("alice", BOB) });
    n.idle_for_secs(2);
    send(&mut n, silent("alice", BOB));
    // The channel is in memory, then recovered after a crash, and then evicted.
    for idle_secs in [0, 600, 0] {
        assert_eq!(unread(&mut n), 2);
        n = n.crash_and_restart();
        n.idle_for_secs(idle_secs);
    }
    for count in [0, 1, 2, 3] {
        move_cursor(&mut n, "bob", ALICE, CursorMove::Unread(count));
        assert_eq!(unread(&mut n), count.min(2));
    }
}

/// Returns the unread count of Bob's only conversation, and the number of scans of `family` that one sync needs.
fn unread_and_scans(n: &mut Node, family: Family) -> (u64, usize) {
    n.scanned_ranges.clear();
    let unread = n.request(ConversationSync { msg_count: 1, ..sync() })[0].unread;
    (unread, n.scanned_ranges.iter().filter(|range| range.0 == family).count())
}

#[test]
fn count_is_exact_beyond_the_listed_runs() {
    for is_recall in [false, true] {
        let (mut n, runs) = (node(), UNCOUNTED_RUNS_MAX as u64 + 5);
        let mut ids = Vec::new();
        for _ in 0..runs {
            if is_recall {
                let id = n.request(message("alice", BOB)).message_id;
                n.request(recall(id));
            } else {
                send(&mut n, silent("alice", BOB));
            }
            ids.push(n.request(message("alice", BOB)).message_id);
        }
        assert_eq!(unread(&mut n), runs);
        // This merges two runs of recalls, so that their number no longer shows that older ones were dropped.
        n.request(recall(ids[100]));
        let mut n = n.crash_and_restart();
        assert_eq!(unread(&mut n), runs - 1);
        move_cursor(&mut n, "bob", ALICE, CursorMove::Unread(runs - 2));
        assert_eq!(unread(&mut n), runs - 2);
        move_cursor(&mut n, "bob", ALICE, CursorMove::ReadTo(10));
        let (count, scans) = unread_and_scans(&mut n, Family::Log);
        assert!(count == runs - 6 && scans <= 1, "the listed runs need no rows: {count} unread, {scans} scans");
    }
}

#[test]
fn count_finds_recalls_between_large_edits() {
    let mut config = config(2);
    (config.page_sizes.uncounted_runs, config.page_sizes.scan_bytes) = (1, 1_000);
    let mut n = Node::new(config);
    for request in [message("alice", BOB), silent("alice", BOB)].iter().cycle().take(8) {
        let id = n.request(request.clone()).message_id;
        n.request(recall(id));
        let id = n.request(message("alice", BOB)).message_id;
        n.request(edit(id, 0, &"x".repeat(600)));
    }
    assert_eq!(unread(&mut n), 8);
    move_cursor(&mut n, "bob", ALICE, CursorMove::Unread(7));
    assert_eq!(unread(&mut n), 7);
}

#[test]
fn count_examines_a_limited_number_of_log_rows() {
    let mut config = config(2);
    config.page_sizes.uncounted_runs = 1;
    let mut n = Node::new(config);
    (0..12_000).for_each(|_| send(&mut n, message("alice", BOB)));
    for request in [silent("alice", BOB), message("alice", BOB), silent("alice", BOB)] {
        send(&mut n, request);
    }
    // The head row still has the first run, but that of another replica might not.
    assert_eq!(unread_and_scans(&mut n, Family::Log).0, 12_002, "the first run is beyond the limit");
    move_cursor(&mut n, "bob", ALICE, CursorMove::ReadTo(2_002));
    assert_eq!(unread_and_scans(&mut n, Family::Log).0, 9_999);
}

#[test]
fn count_examines_a_limited_number_of_audiences() {
    let mut n = node();
    change_members(&mut n, GROUP, ListChange::Add, &["alice", "bob", "carol"]);
    let only_for = |uid: &str| SendRequest { subscribers: vec![uid.into()], ..message("alice", GROUP) };
    send(&mut n, message("alice", GROUP));
    (0..12_000).for_each(|_| send(&mut n, only_for("carol")));
    assert_eq!(unread(&mut n), 1, "the newest visible message always counts");
    send(&mut n, only_for("bob"));
    send(&mut n, message("alice", GROUP));
    let (count, scans) = unread_and_scans(&mut n, Family::Index);
    assert!(count == 2 && scans <= 20, "the first message is beyond the limit: {count} unread, {scans} scans");
}

#[test]
fn marking_as_unread_always_works() {
    let mut n = node();
    change_members(&mut n, GROUP, ListChange::Add, &["alice", "bob"]);
    send(&mut n, silent("alice", GROUP));
    move_cursor(&mut n, "bob", GROUP, CursorMove::Unread(1));
    assert_eq!(unread(&mut n), 1, "no message counts");
    for request in [message("alice", GROUP), silent("alice", GROUP), message("bob", GROUP)] {
        send(&mut n, request);
    }
    assert_eq!(unread(&mut n), 0, "a reply ends the mark");
    for count in [1, 0, 2] {
        move_cursor(&mut n, "bob", GROUP, CursorMove::Unread(count));
        assert_eq!(unread(&mut n), count);
    }
    let mut n = n.crash_and_restart();
    send(&mut n, message("alice", GROUP));
    assert_eq!(unread(&mut n), 3);
    move_cursor(&mut n, "bob", GROUP, CursorMove::Clear);
    assert_eq!(unread(&mut n), 0);
}

#[test]
fn reading_ends_a_mark_whose_message_is_gone() {
    let mut n = node();
    send(&mut n, message("alice", BOB));
    send(&mut n, SendRequest { expire: 1, ..message("alice", BOB) });
    move_cursor(&mut n, "bob", ALICE, CursorMove::Unread(1));
    n.idle_for_secs(3);
    assert_eq!(unread(&mut n), 1);
    n.request(MarkRead { uid: "bob".into(), channel_id: "alice".into(), channel_type: 1, seq: 1 });
    assert_eq!(unread(&mut n), 0);
}

#[test]
fn only_unread_is_applied_before_paging() {
    let mut n = node();
    for request in [message("carol", BOB), message("alice", BOB), message("bob", ALICE), silent("dan", BOB)] {
        send(&mut n, request);
    }
    let page = n.request(ConversationSync { only_unread: true, page: 1, page_size: 1, ..sync() });
    assert_eq!(Vec::from_iter(page.iter().map(|chat| &*chat.channel_id)), ["carol"]);
}

#[test]
fn mute_keeps_the_conversation_and_its_read_position() {
    let mut n = node();
    change_members(&mut n, GROUP, ListChange::Add, &["alice", "bob"]);
    for (list, uid) in [(ListKind::Denied, "bob"), (ListKind::Allowed, "alice")] {
        let changes = [ListChange::Add, ListChange::Remove, ListChange::Set].map(|change| change(vec![uid.into()]));
        for change in changes.into_iter().chain([ListChange::Set(Vec::new())]) {
            send(&mut n, message("alice", GROUP));
            n.request(ChangeList { channel: key(GROUP), list, change });
            assert_eq!(unread(&mut n), 1);
            move_cursor(&mut n, "bob", GROUP, CursorMove::Clear);
        }
    }
}

#[test]
fn named_recipient_has_the_conversation_without_being_a_member() {
    for (from, chat) in [("", BOB), ("staff", ("bob|shop", 3)), ("staff", ("bob", 10)), ("bot", ("bob@bot", 11))] {
        let mut n = node();
        send(&mut n, message(from, chat));
        assert_eq!(unread(&mut n), 1, "{chat:?}");
        if from == "staff" {
            change_members(&mut n, chat, ListChange::Set, &["bob", "staff"]);
            change_members(&mut n, chat, ListChange::Set, &["staff"]);
            change_members(&mut n, chat, ListChange::Remove, &["bob"]);
            assert_eq!(unread(&mut n), 1, "{chat:?}");
        }
    }
}

#[test]
fn members_of_temporary_and_live_channels_have_the_conversation() {
    for chat in [("room", 8), ("room", 9)] {
        let mut n = node();
        change_members(&mut n, chat, ListChange::Add, &["alice", "bob"]);
        let command = SendRequest { flags: Flags::SYNC_ONCE, ..message("alice", chat) };
        send(&mut n, command.clone());
        send(
            &mut n,
            SendRequest { channel_id: "".into(), channel_type: 0, subscribers: vec!["bob".into()], ..command },
        );
        assert!(n.request(sync()).is_empty(), "a command starts no conversation");
        send(&mut n, message("alice", chat));
        assert_eq!(unread(&mut n), 1);
        assert_eq!(n.call(ConversationChannels { uid: "bob".into() }), ApiResponse::Channels(vec![key(chat)]));
        change_members(&mut n, chat, ListChange::Set, &["alice"]);
        n.idle_for_secs(5);
        assert!(n.request(sync()).is_empty());
    }
}

#[test]
fn total_omits_muted_conversations_and_reports_its_limit() {
    let mut config = ShardConfig { conversations_max: 3, ..config(2) };
    config.page_sizes.rows = 2;
    let mut n = Node::new(config);
    for (from, until) in [("a", 0), ("b", 1), ("c", 200_000_000_000)] {
        (0..2).for_each(|_| send(&mut n, message(from, BOB)));
        let patch = SettingsPatch { mute_until: Some(until), pinned: Some(true), notify: None };
        n.request(SetConversationSettings { uid: "bob".into(), channel: key((from, 1)), patch });
    }
    assert_eq!(total(&mut n, false), UnreadTotal { unread: 4, conversations: 2, is_partial: false });
    assert_eq!(total(&mut n, true), UnreadTotal { unread: 6, conversations: 3, is_partial: false });
    send(&mut n, message("d", BOB));
    assert!(total(&mut n, true).is_partial);
}

/// A message has a log row and two index rows. Conversations and unread counts must add none.
#[test]
fn send_to_a_group_writes_three_rows_whatever_its_size() {
    for size in [2, 200] {
        let mut n = Node::new(config(2));
        let others = (2..size).map(|i| format!("u{i}").into());
        let change = ListChange::Add(others.chain(["alice".into(), "bob".into()]).collect());
        n.request(ChangeList { channel: key(GROUP), list: ListKind::Members, change });
        send(&mut n, message("alice", GROUP));
        assert_eq!(unread(&mut n), 1);
        n.idle_for_secs(12);
        let before = n.rows_written;
        for i in 0..200 {
            let request = if i % 2 == 0 { message("alice", GROUP) } else { silent("alice", GROUP) };
            send(&mut n, SendRequest { client_msg_no: format!("m{i}").into(), ..request });
        }
        n.idle_for_secs(12);
        // The channel also writes a few rows when it wakes and when it quiesces.
        let rows = n.rows_written - before;
        assert!(rows <= 3 * 200 + 30, "{rows} rows for {size} members");
    }
}
