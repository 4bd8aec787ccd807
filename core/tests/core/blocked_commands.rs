//! Tests that the commands of a blocked user do not reach the blocker through a shared group or a subscription.

use crate::receipts::{Chat, change_members, key, message, send};
use crate::subscriptions::{set_open, sub_frame, take_sub_acks};
use crate::support::{Node, SECOND, config};
use wukong_core::api::{ApiResponse, BlockUsers, ChangeList, CommandAck, CommandSync, ListChange, SendRequest};
use wukong_core::config::AccessRules;
use wukong_core::error::{CloseReason, Refusal};
use wukong_core::ids::{ShardId, slot_of};
use wukong_core::shard_msg::{CheckRequester, ContactMetadata, ShardMsg, ShardResponse};
use wukong_core::store::lists::ListKind;
use wukong_core::store::{Family, keys};
use wukong_core::{Input, ShardConfig};
use wukong_proto::{Flags, Frame};

const GROUP: Chat<'static> = ("g", 2);
const ROOM: Chat<'static> = ("room", 9);
const TEXT: &str = r#"{"type":1,"content":"99"}"#;
const TYPING: &str = r#"{"type":99,"cmd":"typing"}"#;
const WAVE: &str = r#"{"type":"\u00399","cmd":"wave"}"#;
const BOB: u64 = 1;
const CAT: u64 = 2;

/// Starts a node on which users may store the command `wave`, and on which Bob has blocked Eve.
fn node() -> Node {
    let mut access = AccessRules::new(true);
    access.content.as_mut().unwrap().commands.push("wave".into());
    let mut n = Node::new(ShardConfig { access, ..config(2) });
    change_members(&mut n, GROUP, ListChange::Add, &["ann", "bob", "cat", "eve"]);
    block_eve(&mut n);
    n.log_in(0, BOB, "bob");
    n.log_in(1, CAT, "cat");
    n
}

/// Like [`node`], but Bob and Cat also subscribe to a room in which Ann and Eve are members.
fn node_with_subscribers() -> Node {
    let mut n = node();
    n.request(set_open(true));
    change_members(&mut n, ROOM, ListChange::Add, &["ann", "eve"]);
    for conn in [BOB, CAT] {
        n.send_bytes(conn, &sub_frame(ROOM.0, ROOM.1, 0));
        assert_eq!(take_sub_acks(&mut n, conn), [(0, 1)]);
    }
    n
}

/// Sends to the room, and returns the result of [`received`].
fn send_to_room(n: &mut Node, uid: &str, flags: Flags, payload: &'static str) -> [usize; 2] {
    send(n, SendRequest { flags, payload: payload.into(), check: true, ..message(uid, ROOM) });
    received(n)
}

fn make_bobs_record_unreadable(n: &mut Node) {
    let record = keys::record(slot_of("bob", n.config.slots), &key(("bob", 1)));
    n.unreadable_prefix = Some((Family::Meta, record.to_vec()));
}

fn block_eve(n: &mut Node) {
    n.request(BlockUsers { uid: "bob".into(), uids: vec!["eve".into()] });
}

fn from_user(uid: &str, flags: Flags, payload: &'static str) -> SendRequest {
    SendRequest { flags, payload: payload.into(), check: true, ..message(uid, GROUP) }
}

/// Returns the number of new RECVs of Bob and of Cat.
fn received(n: &mut Node) -> [usize; 2] {
    [BOB, CAT].map(|conn| n.take_frames(conn).iter().filter(|frame| matches!(frame, Frame::Recv(_))).count())
}

fn sync(n: &mut Node, uid: &str, limit: u32) -> Vec<u64> {
    let page = n.request(CommandSync { uid: uid.into(), limit, device: None });
    page.commands.iter().map(|(_, record)| record.seq).collect()
}

#[test]
fn blocker_gets_the_messages_of_a_blocked_member_but_not_the_commands() {
    let mut n = node();
    for (flags, payload, to_bob) in [
        (Flags::SYNC_ONCE, TYPING, 0),
        (Flags::RED_DOT, TYPING, 0),
        (Flags::SYNC_ONCE, WAVE, 0),
        (Flags::RED_DOT, WAVE, 0),
        (Flags::RED_DOT, TEXT, 1),
        (Flags::NO_PERSIST, TEXT, 1),
    ] {
        send(&mut n, from_user("eve", flags, payload));
        assert_eq!(received(&mut n), [to_bob, 1], "{flags:?} {payload}");
        send(&mut n, from_user("ann", flags, payload));
        send(&mut n, SendRequest { check: false, ..from_user("eve", flags, payload) });
        assert_eq!(received(&mut n), [2, 2], "{flags:?} {payload}");
    }
}

#[test]
fn change_of_the_deny_list_applies_to_the_next_command() {
    let mut n = node();
    let send_typing = |n: &mut Node| {
        send(n, from_user("eve", Flags::SYNC_ONCE, TYPING));
        received(n)
    };
    assert_eq!(send_typing(&mut n), [0, 1]);
    let change = ListChange::Remove(vec!["eve".into()]);
    n.request(ChangeList { channel: key(("bob", 1)), list: ListKind::Denied, change });
    assert_eq!(send_typing(&mut n), [1, 1]);
    block_eve(&mut n);
    assert_eq!(send_typing(&mut n), [0, 1]);
}

#[test]
fn only_the_first_command_of_a_sender_loads_deny_lists() {
    let mut n = node();
    let [_, text, first, second] = [TEXT, TEXT, TYPING, TYPING].map(|payload| {
        let before = n.queries;
        send(&mut n, from_user("eve", Flags::NO_PERSIST, payload));
        n.queries - before
    });
    assert!(first > text && second == text, "{text}, {first} and {second} queries");
}

#[test]
fn transient_command_is_dropped_while_the_deny_list_is_unreadable() {
    let mut n = node();
    make_bobs_record_unreadable(&mut n);
    send(&mut n, from_user("eve", Flags::SYNC_ONCE, TYPING));
    assert_eq!(received(&mut n), [0, 1]);
    n.unreadable_prefix = None;
    send(&mut n, from_user("ann", Flags::SYNC_ONCE, TYPING));
    assert_eq!(received(&mut n), [1, 1]);
}

#[test]
fn stored_command_is_left_to_the_sync_while_the_deny_list_is_unreadable() {
    for (sender, synced) in [("eve", &[][..]), ("ann", &[1])] {
        let mut n = node();
        make_bobs_record_unreadable(&mut n);
        send(&mut n, from_user(sender, Flags::SYNC_ONCE, WAVE));
        assert_eq!(received(&mut n), [0, 1], "{sender}");
        assert_eq!(Vec::from_iter(n.closed.clone()), [(BOB, CloseReason::Lagging)]);
        n.unreadable_prefix = None;
        assert_eq!(sync(&mut n, "bob", 0), synced);
    }
}

#[test]
fn subscriber_gets_the_messages_of_a_blocked_user_but_not_the_commands() {
    let mut n = node_with_subscribers();
    for is_member in [false, true] {
        for (flags, payload, to_bob) in [
            (Flags::SYNC_ONCE, TYPING, 0),
            (Flags::RED_DOT, TYPING, 0),
            (Flags::RED_DOT, WAVE, 0),
            (Flags::RED_DOT, TEXT, 1),
            (Flags::NO_PERSIST, TEXT, 1),
        ] {
            assert_eq!(send_to_room(&mut n, "eve", flags, payload), [to_bob, 1], "{is_member} {flags:?} {payload}");
            assert_eq!(send_to_room(&mut n, "ann", flags, payload), [1, 1], "{is_member} {flags:?} {payload}");
        }
        change_members(&mut n, ROOM, ListChange::Add, &["bob", "cat"]);
    }
}

#[test]
fn blocks_of_subscribers_are_cached_until_they_change() {
    let mut n = node_with_subscribers();
    let [_, text, first, _, cached] = [TEXT, TEXT, TYPING, TYPING, TYPING].map(|payload| {
        let before = n.queries;
        send_to_room(&mut n, "eve", Flags::NO_PERSIST, payload);
        n.queries - before
    });
    assert!(first > text && cached == text, "{text}, {first} and {cached} queries");
    n.request(BlockUsers { uid: "cat".into(), uids: vec!["eve".into()] });
    let change = ListChange::Remove(vec!["eve".into()]);
    n.request(ChangeList { channel: key(("bob", 1)), list: ListKind::Denied, change });
    assert_eq!(send_to_room(&mut n, "eve", Flags::NO_PERSIST, TYPING), [1, 0]);
}

#[test]
fn subscriber_with_an_unreadable_deny_list_gets_no_command_and_delays_no_other_subscriber() {
    let mut n = node_with_subscribers();
    make_bobs_record_unreadable(&mut n);
    assert_eq!(send_to_room(&mut n, "eve", Flags::SYNC_ONCE, TYPING), [0, 1]);
    assert_eq!(send_to_room(&mut n, "eve", Flags::RED_DOT, TEXT), [1, 1]);
    assert_eq!(send_to_room(&mut n, "eve", Flags::RED_DOT, WAVE), [0, 1]);
    assert_eq!(Vec::from_iter(n.closed.clone()), [(BOB, CloseReason::Lagging)]);
}

#[test]
fn refused_check_of_a_subscriber_is_repeated() {
    let mut n = node_with_subscribers();
    assert_eq!(send_to_room(&mut n, "ann", Flags::RED_DOT, TEXT), [1, 1]);
    n.hold_loads = true;
    let command = SendRequest { payload: WAVE.into(), check: true, ..message("ann", ROOM) };
    assert_eq!(n.call_on_shard(0, command.into()), None);
    while n.responses.is_empty() {
        assert!(n.complete_next_load());
        n.run_until_idle();
    }
    assert_eq!(received(&mut n), [0, 0]);
    for shard in 0..2 {
        let requester = CheckRequester::Watcher { id: 1, index: 0 };
        let metadata = ContactMetadata { retry_later: true, ..ContactMetadata::default() };
        let msg = ShardMsg::Response(ShardResponse::ContactCheck { requester, sender: "ann".into(), metadata });
        n.feed_and_run(shard, Input::ShardMsg { from: ShardId(0), msg });
    }
    n.hold_loads = false;
    n.advance(SECOND);
    assert_eq!((received(&mut n), n.closed.len()), ([1, 1], 0));
}

#[test]
fn sync_skips_blocked_commands_without_hiding_later_ones() {
    let mut n = node();
    for uid in ["eve", "eve", "eve", "eve", "eve", "ann", "eve", "ann", "eve", "eve"] {
        send(&mut n, from_user(uid, Flags::SYNC_ONCE, WAVE));
    }
    let mut n = n.crash_and_restart();
    assert_eq!((sync(&mut n, "bob", 0), sync(&mut n, "cat", 3)), (vec![6, 8], vec![1, 2, 3]));
    for expected in [&[6][..], &[8], &[]] {
        assert_eq!(sync(&mut n, "bob", 2), expected);
        n.request(CommandAck { uid: "bob".into(), device: None });
    }
    let change = ListChange::Remove(vec!["eve".into()]);
    n.request(ChangeList { channel: key(("bob", 1)), list: ListKind::Denied, change });
    assert!(sync(&mut n, "bob", 0).is_empty(), "the acknowledgment must cover the skipped commands");
}

#[test]
fn sync_passes_more_blocked_commands_than_it_can_read_without_an_acknowledgment() {
    let mut n = node();
    for _ in 0..40 {
        send(&mut n, from_user("eve", Flags::SYNC_ONCE, WAVE));
    }
    send(&mut n, from_user("ann", Flags::SYNC_ONCE, WAVE));
    let first = n.call(CommandSync { uid: "bob".into(), limit: 1, device: None });
    assert_eq!(first, ApiResponse::Refused(Refusal::Busy));
    assert_eq!(sync(&mut n, "bob", 1), [41]);
}
