//! Tests read receipts: their durability, their queries, their notifications and their erasure.

use crate::support::{Node, SECOND, config};
use bytes::{Bytes, BytesMut};
use wukong_core::ShardConfig;
use wukong_core::api::retention::{EraseRows, RowSubject};
use wukong_core::api::{
    ApiRequest, ApiResponse, ChangeList, ChannelLocator, CursorMove, ListChange, MarkRead, MoveCursor, ReadReceipts,
    SendRequest,
};
use wukong_core::error::ErrorCode;
use wukong_core::ids::ChannelKey;
use wukong_core::store::Family;
use wukong_core::store::keys::{self, table};
use wukong_core::store::lists::ListKind;
use wukong_core::store::rows::RowFormat;
use wukong_core::tables::owners::Tally;
use wukong_core::tables::receipts::ReceiptRow;
use wukong_proto::hints::{Hint, HintTopic};
use wukong_proto::{Actor, Frame, ReasonCode, Text};

/// A channel as a user names it: the id and the type.
pub type Chat<'a> = (&'a str, u8);

const GROUP: Chat<'static> = ("g", 2);

/// Starts a node that records receipts, and that needs several pages for a few rows.
pub fn node() -> Node {
    let mut config = ShardConfig { read_receipts: true, ..config(2) };
    (config.page_sizes.rows, config.page_sizes.delete) = (2, 2);
    Node::new(config)
}

pub fn key((id, kind): Chat<'_>) -> ChannelKey {
    ChannelKey { id: id.into(), kind }
}

pub fn change_members(n: &mut Node, chat: Chat<'_>, change: fn(Vec<Text>) -> ListChange, uids: &[&str]) {
    let change = change(uids.iter().map(|uid| Text::from(*uid)).collect());
    n.request(ChangeList { channel: key(chat), list: ListKind::Members, change });
}

pub fn message(from: &str, (id, channel_type): Chat<'_>) -> SendRequest {
    let payload = Bytes::from_static(b"hi");
    SendRequest {
        from_uid: from.into(),
        channel_id: id.into(),
        channel_type,
        payload,
        wait: true,
        ..SendRequest::default()
    }
}

pub fn send(n: &mut Node, message: SendRequest) {
    assert_eq!(n.request(message).reason, ReasonCode::SUCCESS);
}

pub fn move_cursor(n: &mut Node, uid: &str, (id, channel_type): Chat<'_>, to: CursorMove) {
    n.request(MoveCursor { uid: uid.into(), channel_id: id.into(), channel_type, to });
}

/// Erases the rows of `subject` in all tables, and returns the number of those that count as read state.
pub fn erase(n: &mut Node, subject: &RowSubject) -> u32 {
    let (mut total, mut steps) = (0, Vec::from_iter(EraseRows::all(subject, n.config.slots, false)));
    while let Some(step) = steps.pop() {
        let page = n.request(step.clone());
        total += page.counts[Tally::ReadState as usize];
        steps.extend(page.next.map(|key| EraseRows { after: Some(key), ..step }));
    }
    total
}

pub fn row_count(n: &Node, table: u8) -> usize {
    n.disk.0.keys().filter(|(family, key)| *family == Family::Meta && key[2] == table).count()
}

pub fn mark(uid: &str, (id, channel_type): Chat<'_>, seq: u64) -> MarkRead {
    MarkRead { uid: uid.into(), channel_id: id.into(), channel_type, seq }
}

fn query(uid: &str, (id, channel_type): Chat<'_>, seq: u64) -> ReadReceipts {
    let locator = ChannelLocator::new(Actor::from_login_uid(uid), id, channel_type);
    ReadReceipts { seq, ..ReadReceipts::new(locator) }
}

/// Returns the readers as `uid:read_seq`, from pages of two readers.
pub fn readers(n: &mut Node, uid: &str, chat: Chat<'_>, seq: u64) -> String {
    let (mut readers, mut count, mut position) = (Vec::new(), 0, Some(Text::EMPTY));
    while let Some(after) = position {
        let page = n.request(ReadReceipts { after, limit: 2, ..query(uid, chat, seq) });
        assert!(page.readers.len() <= 2 && !page.is_count_partial, "{page:?}");
        readers.extend(page.readers.iter().map(|reader| format!("{}:{}", reader.uid, reader.read_seq)));
        (count, position) = (count + page.count, page.next);
    }
    assert_eq!(count, readers.len() as u64);
    readers.join(" ")
}

/// Logs in and enables the notifications.
pub fn listen(n: &mut Node, conn: u64, uid: &str) {
    n.log_in(0, conn, uid);
    let mut frame = BytesMut::new();
    wukong_proto::encode(&Frame::Event(HintTopic::ReadReceipts.enable_event(true)), 5, &mut frame).unwrap();
    n.send_bytes(conn, &frame);
}

pub fn take_hints(n: &mut Node, conn: u64) -> Vec<Hint> {
    let parse = |frame| if let Frame::Event(event) = frame { Hint::parse(&event) } else { None };
    n.take_frames(conn).into_iter().filter_map(parse).map(|(_, _, hint)| hint).collect()
}

#[test]
fn receipt_never_moves_back_but_own_devices_follow_cursor() {
    let mut n = node();
    (0..4).for_each(|_| send(&mut n, message("ann", ("bob", 1))));
    listen(&mut n, 1, "ann");
    listen(&mut n, 2, "bob");
    n.request(mark("bob", ("ann", 1), 3));
    n.request(mark("bob", ("ann", 1), 2));
    move_cursor(&mut n, "bob", ("ann", 1), CursorMove::ReadTo(1));
    n.request(mark("bob", ("ann", 1), 2));
    assert_eq!(readers(&mut n, "ann", ("bob", 1), 0), "bob:3");
    assert_eq!(readers(&mut n, "ann", ("bob", 1), 4), "");
    move_cursor(&mut n, "bob", ("ann", 1), CursorMove::Clear);
    assert_eq!(readers(&mut n, "ann", ("bob", 1), 4), "bob:4");
    n.request(mark("bob", ("ann", 1), u64::MAX));
    assert_eq!(take_hints(&mut n, 1), [3, 4].map(|read_seq| Hint::MessageRead { read_seq, uid: "bob".into() }));
    assert_eq!(take_hints(&mut n, 2), [3, 3, 1, 2, 4, 4].map(|read_seq| Hint::ConversationRead { read_seq }));
}

#[test]
fn receipt_is_durable_when_acknowledged() {
    let mut n = node();
    send(&mut n, message("ann", ("bob", 1)));
    n.hold_writes = true;
    assert_eq!(n.call_on_shard(n.shard_for_key("bob"), ApiRequest::from(mark("bob", ("ann", 1), 1))), None);
    while n.responses.is_empty() {
        n.sync_next_write();
    }
    assert_eq!(n.responses, [ApiResponse::Done]);
    assert_eq!(readers(&mut n.crash_and_restart(), "ann", ("bob", 1), 1), "bob:1");
}

#[test]
fn disabled_receipts_reach_only_own_devices() {
    let mut n = Node::new(config(2));
    send(&mut n, message("ann", ("bob", 1)));
    listen(&mut n, 1, "ann");
    listen(&mut n, 2, "bob");
    n.request(mark("bob", ("ann", 1), 1));
    assert_eq!((take_hints(&mut n, 1), take_hints(&mut n, 2)), (vec![], vec![Hint::ConversationRead { read_seq: 1 }]));
    assert_eq!(row_count(&n, table::RECEIPT), 0);
    assert_eq!(n.call(query("ann", ("bob", 1), 1)), ApiResponse::Refused(ReadReceipts::DISABLED));
}

#[test]
fn query_lists_only_current_members_who_can_see_message() {
    let mut n = node();
    change_members(&mut n, GROUP, ListChange::Add, &["ann", "b", "c", "d", "e", "f"]);
    send(&mut n, message("ann", GROUP));
    send(&mut n, SendRequest { subscribers: vec!["c".into(), "e".into()], ..message("ann", GROUP) });
    for (uid, seq) in [("ann", 2), ("b", 2), ("c", 2), ("d", 1), ("e", 1), ("eve", 2), ("f", 1)] {
        n.request(mark(uid, GROUP, seq));
    }
    assert_eq!(row_count(&n, table::RECEIPT), 6);
    assert_eq!(readers(&mut n, "b", GROUP, 1), "b:2 c:2 d:1 e:1 f:1");
    assert_eq!(readers(&mut n, "ann", GROUP, 2), "c:2");
    assert_eq!(n.call(query("b", GROUP, 2)), ApiResponse::Refused(ErrorCode::MessageNotFound.into()));
    change_members(&mut n, GROUP, ListChange::Set, &["ann", "b", "f"]);
    assert_eq!(readers(&mut n, "b", GROUP, 0), "ann:2 f:1");
    for (uid, seq) in [("c", 2), ("eve", 1), ("eve", 9)] {
        assert_eq!(n.call(query(uid, GROUP, seq)), ApiResponse::Refused(ReadReceipts::NOT_A_MEMBER));
    }
    change_members(&mut n, GROUP, ListChange::Add, &["c"]);
    assert_eq!(readers(&mut n, "", GROUP, 1), "b:2 c:2 f:1");
}

#[test]
fn query_examines_limited_number_of_receipts() {
    let mut n = Node::new(ShardConfig { read_receipts: true, ..config(1) });
    change_members(&mut n, GROUP, ListChange::Add, &["ann", "bob", "zoe"]);
    send(&mut n, message("ann", GROUP));
    ["bob", "zoe"].into_iter().for_each(|uid| n.request(mark(uid, GROUP, 1)));
    let slot = wukong_core::ids::slot_of("g", n.config.slots);
    for former in 0..50_000 {
        let row_key = keys::receipt(slot, &key(GROUP), &format!("former{former}"));
        n.disk.0.insert((Family::Meta, row_key.to_vec()), ReceiptRow { read_seq: 1, read_at_ms: 1 }.to_bytes().into());
    }
    let first = n.request(query("ann", GROUP, 1));
    assert_eq!((first.count, first.is_count_partial, n.counter("receipts_scanned")), (1, true, 50_000));
    let second = n.request(ReadReceipts { after: first.next.unwrap(), ..query("ann", GROUP, 1) });
    assert_eq!((&*second.readers[0].uid, second.next), ("zoe", None));
}

#[test]
fn each_sender_is_notified_once_unless_removed() {
    let mut n = node();
    change_members(&mut n, GROUP, ListChange::Add, &["ann", "bob", "cleo", "dan"]);
    ["ann", "ann", "cleo", "dan"].into_iter().for_each(|uid| send(&mut n, message(uid, GROUP)));
    (1..).zip(["ann", "cleo", "dan"]).for_each(|(conn, uid)| listen(&mut n, conn, uid));
    change_members(&mut n, GROUP, ListChange::Remove, &["cleo"]);
    n.request(mark("bob", GROUP, 3));
    let expected = [vec![Hint::MessageRead { read_seq: 2, uid: Text::EMPTY }], vec![], vec![]];
    assert_eq!([1, 2, 3].map(|conn| take_hints(&mut n, conn)), expected);
}

#[test]
fn ten_thousand_readers_cause_at_most_twenty_notifications() {
    let mut n = Node::new(ShardConfig { read_receipts: true, ..config(1) });
    let members: Vec<String> = (0..10_000).map(|i| format!("u{i}")).collect();
    change_members(&mut n, GROUP, ListChange::Add, &["ann"]);
    change_members(&mut n, GROUP, ListChange::Add, &members.iter().map(String::as_str).collect::<Vec<_>>());
    send(&mut n, message("ann", GROUP));
    let mut notified_at = Vec::new();
    for (count, uid) in (1..).zip(&members) {
        // Neither long pauses nor restarts may cause further notifications.
        if count % 2_000 == 1 {
            n.advance(3_600 * SECOND);
            n = n.crash_and_restart();
            listen(&mut n, 1, "ann");
        }
        n.request(mark(uid, GROUP, 1));
        notified_at.extend(take_hints(&mut n, 1).iter().map(|_| count));
    }
    assert!(notified_at.len() <= 20, "{notified_at:?}");
    assert_eq!((notified_at.first(), notified_at.last()), (Some(&1), Some(&10_000)));
    assert_eq!(n.request(query("ann", GROUP, 1)).count, 10_000);
}

#[test]
fn erasure_removes_receipts_of_user_and_channel() {
    let mut n = node();
    let members = ["ann", "b", "c", "d", "eve"];
    change_members(&mut n, GROUP, ListChange::Add, &members);
    send(&mut n, message("ann", GROUP));
    send(&mut n, message("eve", ("ann", 1)));
    members.iter().for_each(|uid| n.request(mark(uid, GROUP, 1)));
    n.request(mark("ann", ("eve", 1), 1));
    assert_eq!(erase(&mut n, &RowSubject::User("eve".into())), 2);
    assert_eq!(readers(&mut n, "ann", GROUP, 1), "b:1 c:1 d:1");
    assert_eq!(erase(&mut n, &RowSubject::Channel(key(GROUP))), 4);
    assert_eq!((row_count(&n, table::RECEIPT), row_count(&n, table::READ_COUNTS)), (0, 0));
}
