//! Tests that authors can always recall their own messages.

use super::*;
use crate::receipts::{Chat, change_members, key};
use wukong_core::ShardConfig;
use wukong_core::api::{AuthorRule, BlockUsers, ChangeList, Disband, ListChange, SetChannel};
use wukong_core::ids::access_rules::HistoryVisibility;
use wukong_core::store::lists::{ChannelFlags, ListKind};

type Change<'a> = &'a dyn Fn(&mut Node);

const GROUP: Chat<'static> = ("g", 2);

fn recall_as(uid: &str, (id, kind): Chat<'_>, message_id: i64) -> UpdateMessage {
    let locator = ChannelLocator::new(Actor::from_login_uid(uid), id, kind);
    UpdateMessage { locator, author_rule: Some(AuthorRule { window_ms: u64::MAX }), ..recall(message_id) }
}

fn send_to(n: &mut Node, from: &str, chat: Chat<'_>) -> i64 {
    n.request(SendRequest { check: true, ..crate::receipts::message(from, chat) }).message_id
}

/// Starts a node with a group that hides its history from new members. Hints reach all connections as commands.
fn node() -> Node {
    let mut config = ShardConfig { hint_commands: true, ..config(2) };
    config.access.history = HistoryVisibility::Joined;
    let mut n = Node::new(config);
    change_members(&mut n, GROUP, ListChange::Add, &["alice", "bob"]);
    n
}

fn remove_alice(n: &mut Node) {
    change_members(n, GROUP, ListChange::Remove, &["alice"]);
}

#[test]
fn author_recalls_without_access_and_learns_nothing_about_other_messages() {
    let ban_alice = |n: &mut Node| {
        remove_alice(n);
        let change = ListChange::Add(vec!["alice".into()]);
        n.request(ChangeList { channel: key(GROUP), list: ListKind::Denied, change });
    };
    let rejoin = |n: &mut Node| {
        remove_alice(n);
        change_members(n, GROUP, ListChange::Add, &["alice"]);
    };
    let flags = ChannelFlags { ban: true, ..ChannelFlags::default() };
    let changes: [(Change<'_>, _); 5] = [
        (&remove_alice, ErrorCode::ChannelNotAccessible),
        (&ban_alice, ErrorCode::ChannelNotAccessible),
        (&rejoin, ErrorCode::MessageNotFound),
        (&|n| n.request(Disband { channel: key(GROUP) }), ErrorCode::EditNotAllowed),
        (&|n| n.request(SetChannel { channel: key(GROUP), flags }), ErrorCode::EditNotAllowed),
    ];
    for (change, error) in changes {
        let mut n = node();
        let [own, foreign] = ["alice", "bob"].map(|uid| send_to(&mut n, uid, GROUP));
        change(&mut n);
        assert_eq!(n.call(recall_as("alice", GROUP, foreign)), refused(error));
        if error != ErrorCode::EditNotAllowed {
            assert_eq!(n.call(recall_as("alice", GROUP, 1)), refused(error), "a missing message has the same error");
            let own_edit = UpdateMessage { change: edit(own, 0, "new").change, ..recall_as("alice", GROUP, own) };
            assert_eq!(n.call(own_edit), refused(error));
        }
        let result = n.request(recall_as("alice", GROUP, own));
        assert!(result.revision.is_recalled);
        assert_eq!(n.crash_and_restart().request(recall_as("alice", GROUP, own)), result);
    }
}

#[test]
fn author_cannot_repeat_the_hint_of_a_recall() {
    for has_left in [false, true] {
        let mut n = node();
        let id = send_to(&mut n, "alice", GROUP);
        if has_left {
            remove_alice(&mut n);
        }
        n.log_in(0, 1, "bob");
        for expected_hints in [1, 0] {
            n.request(recall_as("alice", GROUP, id));
            assert_eq!(n.take_recvs(1).len(), expected_hints);
        }
    }
}

#[test]
fn recall_of_a_blocked_author_removes_the_content_but_sends_the_blocker_no_hint() {
    let mut n = node();
    let id = send_to(&mut n, "alice", ("bob", 1));
    n.request(BlockUsers { uid: "bob".into(), uids: vec!["alice".into()] });
    n.log_in(0, 1, "alice");
    n.log_in(1, 2, "bob");
    for _ in 0..2 {
        n.request(recall_as("alice", ("bob", 1), id));
        assert_eq!([1, 2].map(|conn| n.take_recvs(conn).len()), [1, 0]);
    }
    assert_eq!(n.history("bob", "alice")[0].1.as_bytes(), RECALLED_PAYLOAD);
}
