//! Tests that a mention of all members is stored once, and is listed like a personal one.

use crate::notifications::{GROUP, MENTION, MENTION_ALL, mentions, node, notify_after, recall, send, text};
use crate::receipts::{change_members, key, move_cursor, row_count};
use crate::support::Node;
use wukong_core::api::notifications::UnregisterTarget;
use wukong_core::api::{BlockUsers, ChangeGroup, CursorMove, GroupOp, ListChange, Role, SendRequest};
use wukong_core::store::keys::table;
use wukong_proto::Actor;

/// Starts a node whose group has the owner ann, and in which no user has a device.
fn node_with_owner() -> Node {
    let mut n = node();
    n.request(UnregisterTarget { uid: "bob".into(), device_id: "phone".into() });
    let op = GroupOp::SetRole(Role::Owner);
    n.request(ChangeGroup { channel: key(GROUP), actor: Actor::Backend, uids: vec!["ann".into()], op });
    n
}

fn announce(n: &mut Node) -> i64 {
    send(n, text("ann", MENTION_ALL)).0
}

#[test]
#[expect(clippy::disallowed_macros, reason = "the test reports its measurement")]
fn mention_of_all_in_a_group_of_5000_writes_at_most_twice_the_bytes_of_a_plain_message() {
    let mut n = node_with_owner();
    let others = Vec::from_iter((3..5_000).map(|number| format!("u{number}")));
    for uids in others.chunks(1_000) {
        change_members(&mut n, GROUP, ListChange::Add, &Vec::from_iter(uids.iter().map(String::as_str)));
    }
    // The first message creates the log. All payloads have the same size.
    let plain = r#"{"content":"at 10:0"}"#;
    let [_, plain_bytes, mention_bytes] = [plain, plain, MENTION_ALL].map(|payload| {
        let before = n.bytes_written;
        send(&mut n, text("ann", payload));
        n.idle_for_secs(2);
        n.bytes_written - before
    });
    println!("a plain message writes {plain_bytes} bytes, and a mention of all {mention_bytes}");
    assert!(mention_bytes <= 2 * plain_bytes, "{mention_bytes} bytes, and {plain_bytes} for a plain message");
    let mut n = n.crash_and_restart();
    assert_eq!(["ann", "bob", "u4999"].map(|uid| mentions(&mut n, uid)), [vec![], vec![3], vec![3_u64]]);
}

#[test]
fn only_members_with_a_device_get_a_row() {
    let mut n = node();
    send(&mut n, SendRequest { check: false, ..text("ann", MENTION_ALL) });
    assert_eq!(notify_after(&mut n, 6), "bob/phone:1@");
    assert_eq!([table::NOTIFICATION_STATE, table::GROUP_MENTIONS].map(|table| row_count(&n, table)), [1, 1]);
    assert_eq!(["bob", "cat"].map(|uid| mentions(&mut n, uid)), [[1], [1]]);
}

#[test]
fn recalled_mention_of_all_is_replaced_by_an_earlier_mention() {
    let mut n = node_with_owner();
    send(&mut n, text("cat", MENTION));
    let ids = [announce(&mut n), announce(&mut n)];
    assert_eq!(mentions(&mut n, "bob"), [3]);
    recall(&mut n, ids[1]);
    assert_eq!(mentions(&mut n, "bob"), [2]);
    recall(&mut n, ids[0]);
    assert_eq!(["bob", "cat"].map(|uid| mentions(&mut n, uid)), [vec![1_u64], vec![]]);
}

#[test]
fn mention_of_all_is_not_listed_for_a_reader_a_blocker_or_a_non_member() {
    let mut mentioned = node_with_owner();
    announce(&mut mentioned);
    let after = |change: &dyn Fn(&mut Node)| {
        let mut n = mentioned.clone();
        change(&mut n);
        ["ann", "bob", "dan"].map(|uid| mentions(&mut n, uid).len())
    };
    assert_eq!(after(&|n| change_members(n, GROUP, ListChange::Add, &["dan"])), [0, 1, 0]);
    assert_eq!(after(&|n| move_cursor(n, "ann", GROUP, CursorMove::Unread(1))), [0, 1, 0]);
    assert_eq!(after(&|n| move_cursor(n, "bob", GROUP, CursorMove::Clear)), [0; 3]);
    assert_eq!(after(&|n| drop(send(n, text("bob", "reply")))), [0; 3]);
    assert_eq!(after(&|n| n.request(BlockUsers { uid: "bob".into(), uids: vec!["ann".into()] })), [0; 3]);
    assert_eq!(after(&|n| change_members(n, GROUP, ListChange::Remove, &["bob"])), [0; 3]);
}

#[test]
fn mention_of_all_with_an_audience_is_listed_only_for_the_audience() {
    let mut n = node_with_owner();
    send(&mut n, SendRequest { subscribers: vec!["cat".into()], check: false, ..text("ann", MENTION_ALL) });
    assert_eq!(["bob", "cat"].map(|uid| mentions(&mut n, uid)), [vec![], vec![1_u64]]);
    assert_eq!(row_count(&n, table::GROUP_MENTIONS), 0);
}
