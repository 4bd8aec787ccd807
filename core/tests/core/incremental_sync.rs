//! Tests the versions, the pages and the cost of conversation syncs (http-api 7.1).

use crate::events::{Producer, delta, event};
use crate::receipts::{change_members, erase, key, message, move_cursor, node, row_count, send};
use crate::support::{Node, SECOND, config};
use crate::updates::{edit, recall};
use std::collections::BTreeMap;
use wukong_core::api::retention::RowSubject;
use wukong_core::api::{
    ActivateConversation, ApiResponse, ChangeGroup, Conversation, ConversationState, ConversationSync, CountUnread,
    CursorMove, Disband, GroupOp, GroupPatch, ListChange, ListConversations, ProfilePatch, Role, SendRequest,
    SetChannel, SetConversationSettings, SyncByChannels,
};
use wukong_core::config::HistoryVisibility;
use wukong_core::error::Refusal;
use wukong_core::ids::{CallId, channel::compose, slot_of};
use wukong_core::shard_msg::{Notification, ShardMsg};
use wukong_core::store::Family;
use wukong_core::store::keys::{self, table};
use wukong_core::store::lists::ChannelFlags;
use wukong_core::store::rows::RowFormat;
use wukong_core::tables::conversations::settings::SettingsPatch;
use wukong_core::tables::conversations::versions::UserStamps;
use wukong_core::{Input, ShardConfig};
use wukong_proto::{Actor, Text};

/// A device that syncs like Flutter 1.7.9 and Android 1.5.5: with its highest version, and the highest seq of each chat
/// that it has ever stored.
#[derive(Clone)]
pub struct Phone {
    uid: &'static str,
    version: i64,
    seqs: BTreeMap<(Text, u8), u64>,
}

impl Phone {
    pub const fn of(uid: &'static str) -> Self {
        Self { uid, version: 0, seqs: BTreeMap::new() }
    }

    pub fn request(&self) -> ConversationSync {
        let last_seqs = self.seqs.iter().map(|((id, kind), seq)| (id.clone(), *kind, *seq)).collect();
        // JavaScript rounds the version.
        let version = self.version as f64 as i64;
        ConversationSync { uid: self.uid.into(), version, last_seqs, msg_count: 5, ..ConversationSync::default() }
    }

    /// Stores a response, and returns its entries as `id:unread[seqs]`, `-id` (deleted) or `?id` (unresolved).
    pub fn apply(&mut self, list: &[Conversation]) -> String {
        let entries = list.iter().map(|chat| {
            let seqs = Vec::from_iter(chat.recents.iter().filter(|r| !r.is_tombstone()).map(|r| r.seq));
            let stored = self.seqs.entry((chat.channel_id.clone(), chat.channel_type)).or_default();
            *stored = seqs.iter().copied().fold(*stored, u64::max);
            self.version = self.version.max(chat.version);
            match chat.state {
                ConversationState::Listed | ConversationState::ListedWithSettings(_) => {
                    format!("{}:{}{seqs:?}", chat.channel_id, chat.unread)
                }
                ConversationState::Deleted => format!("-{}", chat.channel_id),
                ConversationState::Unresolved => format!("?{}", chat.channel_id),
            }
        });
        Vec::from_iter(entries).join(" ")
    }

    pub fn sync(&mut self, n: &mut Node) -> String {
        let list = n.request(self.request());
        self.apply(&list)
    }

    /// Asserts that this device gets `expected` once, after another device with the same state has done so.
    #[track_caller]
    fn gets_once(&mut self, n: &mut Node, expected: &str) {
        assert_eq!([self.clone().sync(n), self.sync(n), self.sync(n)], [expected, expected, ""]);
    }
}

fn send_to_bob(n: &mut Node, senders: &[&str]) {
    for sender in senders {
        n.advance(SECOND / 100);
        send(n, message(sender, ("bob", 1)));
    }
}

#[test]
fn each_change_by_the_user_is_returned_once() {
    let (n, mut phone, group) = (&mut node(), Phone::of("bob"), ("g", 2));
    change_members(n, group, ListChange::Add, &["ann", "bob"]);
    send(n, message("ann", group));
    send_to_bob(n, &["ann", "cat"]);
    phone.gets_once(n, "cat:1[1] ann:1[1] g:1[1]");
    for (to, expected) in
        [(CursorMove::Clear, "ann:0[]"), (CursorMove::Unread(1), "ann:1[]"), (CursorMove::Delete, "-ann")]
    {
        move_cursor(n, "bob", ("ann", 1), to);
        phone.gets_once(n, expected);
    }
    send_to_bob(n, &["ann", "eve"]);
    move_cursor(n, "bob", ("eve", 1), CursorMove::Clear);
    phone.gets_once(n, "eve:0[1] ann:1[2]");
    let patch = SettingsPatch { pinned: Some(true), ..SettingsPatch::default() };
    n.request(SetConversationSettings { uid: "bob".into(), channel: key(group), patch });
    phone.gets_once(n, "g:1[]");
    change_members(n, group, ListChange::Remove, &["bob"]);
    phone.gets_once(n, "-g");
    Phone::of("bob").gets_once(n, "eve:0[1] ann:1[2] cat:1[1]");
}

#[test]
fn each_change_of_a_group_by_the_backend_is_returned_once() {
    let (n, mut phone) = (&mut node(), Phone::of("bob"));
    for group in [("renamed", 2), ("owned", 2), ("plain", 2)] {
        change_members(n, group, ListChange::Add, &["ann", "bob"]);
        n.advance(SECOND / 100);
        send(n, message("ann", group));
    }
    phone.gets_once(n, "plain:1[1] owned:1[1] renamed:1[1]");
    let profile = ProfilePatch { name: Some("Team".into()), ..ProfilePatch::default() };
    for (id, op, uids) in [
        ("renamed", GroupOp::Update(GroupPatch { profile, ..GroupPatch::default() }), vec![]),
        ("owned", GroupOp::SetRole(Role::Owner), vec!["ann".into()]),
        ("renamed", GroupOp::Disband, vec![]),
    ] {
        n.request(ChangeGroup { actor: Actor::Backend, channel: key((id, 2)), op, uids });
        phone.gets_once(n, &format!("{id}:1[]"));
    }
    // A member sync matters only in a group with an owner.
    for id in ["owned", "plain"] {
        change_members(n, (id, 2), ListChange::Remove, &["ann"]);
    }
    phone.gets_once(n, "owned:1[]");
    n.request(Disband { channel: key(("plain", 2)) });
    phone.gets_once(n, "plain:1[]");
}

#[test]
fn change_of_the_history_floor_is_returned_once() {
    let (n, mut phone, room) = (&mut node(), Phone::of("bob"), ("room", 9));
    let set_open = |n: &mut Node, allow_stranger| {
        let flags = ChannelFlags { history: Some(HistoryVisibility::Joined), allow_stranger, ..<_>::default() };
        assert_eq!(n.call(SetChannel { channel: key(room), flags }), ApiResponse::Done);
    };
    set_open(n, false);
    for uid in ["ann", "bob"] {
        change_members(n, room, ListChange::Add, &[uid]);
        send(n, message("ann", room));
    }
    phone.gets_once(n, "room:1[2]");
    for (is_open, floor) in [(true, 0), (false, 1)] {
        set_open(n, is_open);
        let list = n.request(phone.request());
        assert_eq!(Vec::from_iter(list.iter().map(|chat| chat.floor)), [floor]);
        phone.apply(&list);
        assert_eq!(phone.sync(n), "");
    }
}

#[test]
fn each_change_of_a_message_is_returned_once() {
    let (n, mut phone) = (&mut node(), Phone::of("bob"));
    let ids = [(); 2].map(|()| n.request(message("alice", ("bob", 1))).message_id);
    phone.gets_once(n, "alice:2[2, 1]");
    n.request(edit(ids[0], 0, "not the newest"));
    phone.gets_once(n, "");
    n.request(edit(ids[1], 0, "the newest"));
    phone.gets_once(n, "alice:2[2]");
    n.request(recall(ids[0]));
    phone.gets_once(n, "alice:1[]");
    send(n, SendRequest { expire: 1, ..message("alice", ("bob", 1)) });
    phone.gets_once(n, "alice:2[3]");
    n.advance(3 * SECOND);
    phone.gets_once(n, "alice:1[2]");
}

#[test]
fn end_of_a_stream_is_returned_once() {
    let (n, mut phone) = (&mut node(), Phone::of("alice"));
    n.start_stream();
    n.append_event(delta("1", "text")).unwrap();
    let entry = phone.sync(n);
    assert!(entry.ends_with("[1]") && phone.sync(n).is_empty(), "{entry}");
    n.append_event(event("stream.close", "2", "{}")).unwrap();
    phone.gets_once(n, &entry);
}

#[test]
fn change_before_a_restart_is_returned() {
    let (mut n, mut phone) = (Node::new(config(1)), Phone::of("bob"));
    send_to_bob(&mut n, &["ann", "cat"]);
    phone.sync(&mut n);
    send_to_bob(&mut n, &["ann"]);
    n.idle_for_secs(80);
    let n = &mut n.crash_and_restart();
    Phone::of("cat").sync(n);
    phone.gets_once(n, "ann:2[2]");
}

#[test]
fn truncated_response_loses_no_change() {
    let (n, mut phone) = (&mut Node::new(ShardConfig { conversations_max: 2, ..config(2) }), Phone::of("bob"));
    send_to_bob(n, &["a", "b", "c", "d", "e"]);
    n.request(ConversationSync { page: 1, ..phone.request() });
    assert_eq!([(); 5].map(|()| phone.sync(n)), ["e:1[1] d:1[1]", "b:1[1] a:1[1]", "d:1[] c:1[1]", "e:1[]", ""]);
}

#[test]
fn overtaken_sync_loses_no_change() {
    let (n, mut phone) = (&mut Node::new(config(1)), Phone::of("bob"));
    send_to_bob(n, &["ann", "cat"]);
    phone.sync(n);
    send_to_bob(n, &["ann"]);
    // The phone's sync finds that Cat's chat is unchanged, and waits for Ann's message.
    n.hold_loads = true;
    assert_eq!(n.call_on_shard(0, phone.request().into()), None);
    assert!(n.complete_next_load());
    n.run_until_idle();
    let held = std::mem::take(&mut n.loads);
    n.hold_loads = false;
    move_cursor(n, "bob", ("cat", 1), CursorMove::Clear);
    phone.clone().sync(n);
    n.loads = held;
    n.run_until_idle();
    let Some(ApiResponse::Conversations(list)) = n.responses.pop() else { panic!("the sync has failed") };
    assert_eq!([phone.apply(&list), phone.sync(n)], ["ann:2[2] cat:0[]", ""]);
}

#[test]
fn sync_on_a_full_disk_loses_no_change() {
    let (n, mut phone) = (&mut Node::new(config(1)), Phone::of("bob"));
    send_to_bob(n, &["ann", "cat"]);
    phone.sync(n);
    send_to_bob(n, &["ann"]);
    n.feed_and_run(0, Input::DiskSpace { low: true });
    assert_eq!([phone.sync(n), phone.sync(n)], ["ann:2[2]", "ann:2[]"]);
    n.feed_and_run(0, Input::DiskSpace { low: false });
    phone.gets_once(n, "ann:2[]");
}

#[test]
fn first_sync_on_a_full_disk_does_not_keep_a_device_from_advancing() {
    let mut n = Node::new(ShardConfig { conversations_max: 1, ..config(1) });
    let (n, mut phone, mut laptop) = (&mut n, Phone::of("bob"), Phone::of("bob"));
    send_to_bob(n, &["ann", "cat"]);
    n.advance(10 * SECOND);
    n.feed_and_run(0, Input::DiskSpace { low: true });
    assert_eq!((phone.sync(n), phone.version), ("cat:1[1]".into(), 1_000_000_000));
    n.feed_and_run(0, Input::DiskSpace { low: false });
    laptop.sync(n);
    assert_eq!([(); 3].map(|()| phone.sync(n)), ["cat:1[]", "ann:1[1]", ""]);
}

#[test]
fn restore_and_erasure_return_all_conversations() {
    let (mut n, mut phone) = (node(), Phone::of("bob"));
    send_to_bob(&mut n, &["ann"]);
    phone.sync(&mut n);
    let mut backup = n.clone();
    n.advance(60 * SECOND);
    move_cursor(&mut n, "bob", ("ann", 1), CursorMove::Clear);
    phone.gets_once(&mut n, "ann:0[]");
    backup.config.content_epoch += 1;
    let n = &mut backup.crash_and_restart();
    phone.gets_once(n, "ann:1[]");
    erase(n, &RowSubject::User("bob".into()));
    phone.gets_once(n, "ann:1[]");
}

#[test]
fn pages_neither_skip_nor_repeat_a_chat_that_moves() {
    let n = &mut node();
    send_to_bob(n, &["a", "b", "c", "d"]);
    let page = |n: &mut Node, page| {
        Phone::of("bob").apply(&n.request(ConversationSync { page, page_size: 2, ..Phone::of("bob").request() }))
    };
    assert_eq!(page(n, 1), "d:1[1] c:1[1]");
    send_to_bob(n, &["a"]);
    assert_eq!([page(n, 2), page(n, 3)], ["a:2[2, 1] b:1[1]", ""]);

    let first = n.request(ListConversations { uid: "bob".into(), after: None, limit: 2 });
    for id in ["a", "b", "c", "d"] {
        n.request(ActivateConversation { uid: "bob".into(), channel_id: id.into(), channel_type: 1 });
    }
    let second = n.request(ListConversations { uid: "bob".into(), after: first.next, limit: 9 });
    let mut ids = Vec::from_iter(first.conversations.iter().chain(&second.conversations).map(|c| &*c.channel.id));
    ids.sort_unstable();
    assert_eq!(ids, ["a", "b", "c", "d"]);
}

#[test]
fn slot_without_a_leader_leaves_only_its_chats_unresolved() {
    let (mut n, mut phone) = (Node::new(config(2)), Phone::of("bob"));
    let home = n.shard_for_key("bob");
    let [lost, kept] = [1 - home, home].map(|shard| {
        (0..).map(|i| format!("u{i}")).find(|uid| n.shard_for_key(&compose(uid, "bob")) == shard).unwrap()
    });
    send_to_bob(&mut n, &[&lost, &kept]);
    phone.sync(&mut n);
    send_to_bob(&mut n, &[&lost, &kept]);
    let slot = slot_of(compose(&lost, "bob"), n.config.slots);
    let resigned = ShardMsg::Notification(Notification::LeaderResigned { slot });
    n.shard_msgs.entry((1 - home, home)).or_default().push_back(resigned);
    assert!(n.deliver_shard_msg(1 - home, home));

    assert_eq!(n.call_on_shard(home, phone.request().into()), None);
    n.idle_for_secs(4);
    let Some(ApiResponse::Conversations(list)) = n.responses.pop() else { panic!("the sync has failed") };
    assert_eq!(phone.apply(&list), format!("{kept}:2[2] ?{lost}"));
    assert_eq!(n.call_on_shard(home, ListConversations { uid: "bob".into(), after: None, limit: 9 }.into()), None);
    n.idle_for_secs(4);
    let Some(ApiResponse::ConversationPage(page)) = n.responses.pop() else { panic!("the list has failed") };
    assert_eq!((page.conversations.len(), page.unresolved), (1, vec![key((lost.as_str(), 1))]));
    let channels = vec![(lost.as_str().into(), 1), (kept.as_str().into(), 1)];
    assert_eq!(
        n.call_on_shard(home, SyncByChannels { uid: "bob".into(), channels, msg_count: 1, is_small: false }.into()),
        None
    );
    n.idle_for_secs(4);
    let Some(ApiResponse::Conversations(list)) = n.responses.pop() else { panic!("the sync by channels has failed") };
    assert_eq!(Phone::of("bob").apply(&list), format!("{kept}:2[2] ?{lost}"));
    assert_eq!(n.call_on_shard(home, CountUnread { uid: "bob".into(), include_muted: true }.into()), None);
    n.idle_for_secs(4);
    let Some(ApiResponse::UnreadTotal(total)) = n.responses.pop() else { panic!("the total has failed") };
    assert_eq!((total.unread, total.is_partial), (2, true));
    phone.gets_once(&mut n.crash_and_restart(), &format!("{lost}:2[2]"));
}

#[test]
fn one_change_among_1000_conversations_reads_few_rows() {
    let (mut n, mut phone) = (Node::new(config(2)), Phone::of("bob"));
    (0..1_000).for_each(|i| send_to_bob(&mut n, &[&format!("u{i}")]));
    phone.sync(&mut n);
    // The channels are not loaded. After a restart, two syncs renew their marks.
    for sender in ["u1", "u2"] {
        n.idle_for_secs(80);
        (0..2).for_each(|_| assert_eq!(phone.sync(&mut n), ""));
        send_to_bob(&mut n, &[sender]);
        let (queries, rows) = (n.queries, n.rows_written);
        assert_eq!(phone.sync(&mut n), format!("{sender}:2[2]"));
        assert!(n.queries - queries <= 20 && n.rows_written - rows <= 10, "{} queries", n.queries - queries);
        let rows = n.rows_written;
        assert_eq!((phone.sync(&mut n), n.rows_written), (String::new(), rows));
        n = n.crash_and_restart();
    }
}

/// Returns a node on which Bob has enough conversations for the cache, and a device after its first sync.
fn node_with_many_chats() -> (Node, Phone) {
    let (mut n, mut phone) = (Node::new(config(1)), Phone::of("bob"));
    (0..70).for_each(|i| send_to_bob(&mut n, &[&format!("u{i}")]));
    phone.sync(&mut n);
    (n, phone)
}

#[test]
fn newer_stamp_of_the_list_and_the_membership_row_is_valid() {
    let mut config = config(1);
    config.page_sizes.cached_memberships_min = 1;
    let (n, mut phone) = (&mut Node::new(config), Phone::of("bob"));
    // A single stamp is stored in its membership row, as all stamps are at feature level 1.
    send_to_bob(n, &["ann"]);
    phone.gets_once(n, "ann:1[1]");
    assert_eq!(row_count(n, table::SYNC_STAMPS), 0);
    send_to_bob(n, &["ann", "cat"]);
    phone.gets_once(n, "cat:1[1] ann:2[2]");
    assert_eq!(row_count(n, table::SYNC_STAMPS), 1);
    send_to_bob(n, &["cat"]);
    phone.gets_once(n, "cat:2[2]");
    // Another device writes the list while the rows are cached.
    send_to_bob(n, &["ann", "cat"]);
    Phone::of("bob").sync(n);
    let entries = n.counter("slot_entries");
    phone.gets_once(n, "cat:3[3] ann:3[3]");
    assert_eq!(n.counter("slot_entries"), entries);
    erase(n, &RowSubject::User("bob".into()));
    assert_eq!(row_count(n, table::SYNC_STAMPS), 0);
}

#[test]
fn first_sync_during_an_erasure_stores_no_stamp_of_a_removed_conversation() {
    let n = &mut Node::new(config(1));
    for group in [("g", 2), ("h", 2)] {
        change_members(n, group, ListChange::Add, &["ann", "bob"]);
        send(n, message("ann", group));
    }
    send_to_bob(n, &["ann", "cat"]);
    // Hold the sync after it has read the membership rows.
    (n.hold_loads, n.evaluate_loads_early) = (true, true);
    n.feed_and_run(0, Input::Call { call: CallId(u64::MAX >> 8), request: Phone::of("bob").request().into() });
    let held = std::mem::take(&mut n.loads);
    assert!(!held.is_empty());
    (n.hold_loads, n.evaluate_loads_early) = (false, false);
    erase(n, &RowSubject::User("bob".into()));
    n.loads.extend(held);
    while n.complete_next_load() {
        n.run_until_idle();
    }
    assert!(matches!(n.responses.pop(), Some(ApiResponse::Conversations(_))));
    let list = n.disk.0.get(&(Family::Meta, keys::sync_stamps(slot_of("bob", n.config.slots), "bob").to_vec()));
    let stamps = list.map_or_else(Vec::new, |row| UserStamps::decode(&row.clone().into()).unwrap().stamps);
    assert!(stamps.iter().all(|(id, _)| *id != UserStamps::id_of(&key(("g", 2)))), "{stamps:?}");
}

#[test]
fn first_sync_includes_the_settings() {
    let n = &mut Node::new(config(1));
    send_to_bob(n, &["ann", "cat"]);
    let patch = SettingsPatch { pinned: Some(true), ..SettingsPatch::default() };
    n.request(SetConversationSettings { uid: "bob".into(), channel: key(("ann", 1)), patch });
    let pinned = n.request(Phone::of("bob").request()).into_iter().map(|entry| match entry.state {
        ConversationState::ListedWithSettings(settings) => settings.pinned,
        state => panic!("{state:?}"),
    });
    assert_eq!(Vec::from_iter(pinned), [false, true]);
}

#[test]
fn cached_rows_follow_each_write() {
    let (mut n, mut phone) = node_with_many_chats();
    phone.gets_once(&mut n, "");
    move_cursor(&mut n, "bob", ("u1", 1), CursorMove::Clear);
    phone.gets_once(&mut n, "u1:0[]");
    let queries = n.queries;
    assert_eq!((phone.sync(&mut n), n.queries), (String::new(), queries));
    send_to_bob(&mut n, &["ann"]);
    phone.gets_once(&mut n, "ann:1[1]");
}

#[test]
fn cached_rows_stay_within_their_memory() {
    for (channel_bytes_max, hits) in [(1 << 20, 1), (1 << 17, 0)] {
        let (mut n, mut phone) = node_with_many_chats();
        n.idle_for_secs(80);
        n.config.channel_bytes_max = channel_bytes_max;
        let mut n = n.crash_and_restart();
        (0..2).for_each(|_| assert_eq!(phone.sync(&mut n), ""));
        assert_eq!(n.counter("membership_cache_hits"), hits);
    }
}

#[test]
fn chat_that_a_restore_has_lost_is_deleted() {
    // On a full disk, the first sync stores no version.
    for low in [false, true] {
        let (mut n, mut phone) = (node(), Phone::of("bob"));
        send_to_bob(&mut n, &["ann"]);
        let mut backup = n.clone();
        send_to_bob(&mut n, &["cat"]);
        n.feed_and_run(0, Input::DiskSpace { low });
        phone.sync(&mut n);
        backup.config.content_epoch += 1;
        assert_eq!(phone.sync(&mut backup.crash_and_restart()), "ann:1[] -cat");
    }
}

/// Returns a page of two conversations, as a new device of Bob requests it.
fn page_of_two(n: &mut Node, phone: &mut Phone, page: i64) -> String {
    phone.apply(&n.request(ConversationSync { page, page_size: 2, ..Phone::of("bob").request() }))
}

#[test]
fn later_page_stays_full_after_a_deletion() {
    let (n, phone) = (&mut node(), &mut Phone::of("bob"));
    send_to_bob(n, &["a", "b", "c", "d", "e", "f"]);
    page_of_two(n, phone, 1);
    move_cursor(n, "bob", ("d", 1), CursorMove::Delete);
    assert_eq!([2, 3].map(|page| page_of_two(n, phone, page)), ["c:1[1] b:1[1]", "a:1[1]"]);
}

#[test]
fn sync_of_another_device_keeps_the_page_order() {
    let (n, phone, mut laptop) = (&mut node(), &mut Phone::of("bob"), Phone::of("bob"));
    send_to_bob(n, &["a", "b", "c", "d"]);
    laptop.sync(n);
    page_of_two(n, phone, 1);
    send_to_bob(n, &["a", "b"]);
    n.request(ConversationSync { page: 1, page_size: 2, ..laptop.request() });
    assert_eq!(page_of_two(n, phone, 2), "b:2[2, 1] a:2[2, 1]");
}

#[test]
fn next_sync_returns_a_chat_that_moves_while_the_page_order_is_lost() {
    let (mut n, phone) = (node(), &mut Phone::of("bob"));
    send_to_bob(&mut n, &["a", "b", "c", "d"]);
    page_of_two(&mut n, phone, 1);
    send_to_bob(&mut n, &["a"]);
    let n = &mut n.crash_and_restart();
    Phone::of("bob").sync(n);
    page_of_two(n, phone, 2);
    assert!(phone.sync(n).starts_with("a:2[2, 1]"));
}

#[test]
fn page_with_an_id_is_exact_or_refused() {
    let mut n = node();
    let page = |page, page_id| ConversationSync { page, page_id, page_size: 2, ..Phone::of("bob").request() };
    send_to_bob(&mut n, &["a", "b", "c", "d"]);
    n.request(page(1, 7));
    send_to_bob(&mut n, &["a"]);
    n.request(page(1, 8));
    let pages = [7, 8].map(|id| Phone::of("bob").apply(&n.request(page(2, id))));
    assert_eq!(pages, ["a:2[2, 1] b:1[1]", "c:1[1] b:1[1]"]);
    assert!(matches!(n.crash_and_restart().call(page(2, 7)), ApiResponse::Refused(Refusal::Invalid(_))));
}

#[test]
fn page_after_a_cursor_is_exact_or_refused() {
    let mut n = node();
    for id in ["a", "b", "c", "d"] {
        change_members(&mut n, (id, 2), ListChange::Add, &["ann", "bob"]);
        send(&mut n, message("ann", (id, 2)));
    }
    let first = ListConversations { uid: "bob".into(), after: None, limit: 2 };
    let old = ListConversations { after: n.request(first.clone()).next, ..first.clone() };
    n.request(ActivateConversation { uid: "bob".into(), channel_id: "d".into(), channel_type: 2 });
    let new = ListConversations { after: n.request(first.clone()).next, ..first };
    let ids = |n: &mut Node, request: ListConversations| {
        Vec::from_iter(n.request(request).conversations.iter().map(|chat| &*chat.channel.id)).join(" ")
    };
    assert_eq!(ids(&mut n, old.clone()), "c d");
    let n = &mut n.crash_and_restart();
    assert_eq!(ids(n, new), "b c");
    assert!(matches!(n.call(old), ApiResponse::Refused(Refusal::Invalid(_))));
}

/// Flutter 1.7.9 and Android 1.5.5 keep their stored messages.
#[test]
fn offline_device_learns_of_a_deletion_before_a_new_message() {
    let (n, mut phone) = (&mut node(), Phone::of("bob"));
    send_to_bob(n, &["ann", "ann"]);
    phone.sync(n);
    move_cursor(n, "bob", ("ann", 1), CursorMove::Delete);
    send_to_bob(n, &["ann"]);
    assert_eq!(n.request(phone.request())[0].floor, 2);
}

#[test]
fn slow_reader_keeps_the_page_order() {
    let (n, phone) = (&mut node(), &mut Phone::of("bob"));
    send_to_bob(n, &["a", "b", "c", "d", "e"]);
    for page in 1..=2 {
        page_of_two(n, phone, page);
        n.idle_for_secs(160);
    }
    send_to_bob(n, &["a"]);
    assert_eq!(page_of_two(n, phone, 3), "a:2[2, 1]");
}
