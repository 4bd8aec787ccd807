//! Tests for the channel routes (http-api 6): creation, flags, members, deny lists and allow lists, and their effect on
//! a client's SEND.
//!
//! The routes call members "subscribers", the deny list "blacklist" and the allow list "whitelist". The flags and lists
//! of a user are set on the channel that has type 1 and the user's uid as its id. A *command* is a message with
//! `sync_once`, which is meant for the client application and not for the user.
//!
//! The tests use numeric channel types (1 person, 2 group, 8 temporary, 10 visitor, 11 agent) and these reason codes
//! (wire-protocol 6.1):
//!
//! - 1: success
//! - 3: the sender is not a member
//! - 4: the sender is on the deny list
//! - 5: the channel does not exist
//! - 11: sending is not allowed
//! - 13: the sender is not on the allow list
//! - 16: invalid channel id
//! - 19: `ban` is set
//! - 23: unsupported channel type
//! - 24: the channel is disbanded (deleted)
//! - 25: `send_ban` is set

use super::world::{World, pluck_sorted_strings};
use serde_json::{Value, json};
use wukong_client::blocking::Connection;
use wukong_client::{ConnectError, Login};
use wukong_proto::Flags;
use wukong_tests::support::{Options, TIMEOUT, wait_for};

fn channel_body(id: &str, channel_type: u8, extra: Value) -> Value {
    let mut body = json!({"channel_id": id, "channel_type": channel_type});
    super::world::merge_fields(&mut body, extra);
    body
}

#[test]
fn channel_is_created_with_members() {
    let w = World::start();
    assert_eq!(w.sendack_reason("ann", "g", 2), 5, "the channel does not exist yet");
    w.post_ok("/channel", channel_body("g", 2, json!({"subscribers": ["ann", "", "bob", "ann"]})));
    assert_eq!(
        (w.sendack_reason("ann", "g", 2), w.sendack_reason("bob", "g", 2), w.sendack_reason("cid", "g", 2)),
        (1, 1, 3)
    );
    // Posting an existing channel again keeps its members and adds the new ones.
    w.post_ok("/channel", channel_body("g", 2, json!({"subscribers": ["cid"]})));
    assert_eq!((w.sendack_reason("ann", "g", 2), w.sendack_reason("cid", "g", 2)), (1, 1));
    w.post_ok("/channel", channel_body("g", 2, json!({"reset": 1, "subscribers": ["bob"]})));
    assert_eq!((w.sendack_reason("ann", "g", 2), w.sendack_reason("bob", "g", 2)), (3, 1));
    w.post_ok("/channel", channel_body("g", 2, json!({"reset": 1})));
    assert_eq!(w.sendack_reason("bob", "g", 2), 3);
    w.post_err("/channel", channel_body("", 2, json!({})));
    w.post_err("/channel", channel_body("g", 0, json!({})));
    for id in ["a@b", "a#b", "a&b"] {
        w.post_err("/channel", channel_body(id, 2, json!({})));
    }
    w.post_err("/channel", channel_body("u", 1, json!({"subscribers": ["ann"]})));
    w.post_ok("/channel", channel_body("u", 1, json!({})));
}

#[test]
fn channel_update_resets_omitted_flags() {
    let w = World::start();
    w.create_group("g", &["ann"]);
    for path in ["/channel", "/channel/info"] {
        w.post_ok(path, channel_body("g", 2, json!({"ban": 1})));
        assert_eq!(w.sendack_reason("ann", "g", 2), 19);
        w.post_ok(path, channel_body("g", 2, json!({"large": 1})));
        assert_eq!(w.sendack_reason("ann", "g", 2), 1, "the ban is reset and the members are kept");
        w.post_ok(path, channel_body("g", 2, json!({"send_ban": 1})));
        assert_eq!(w.sendack_reason("ann", "g", 2), 25);
        w.post_ok(path, channel_body("g", 2, json!({"ban": 2, "send_ban": 2})));
        assert_eq!(w.sendack_reason("ann", "g", 2), 1, "only the value 1 sets a flag");
    }
    w.post_err("/channel/info", channel_body("", 2, json!({})));
    w.post_err("/channel/info", channel_body("g", 0, json!({})));
    w.post_err("/channel/info", channel_body("g", 2, json!({"ban": "1"})));
}

#[test]
fn deleted_channel_rejects_sends_until_recreated() {
    let w = World::start();
    w.create_group("g", &["ann"]);
    w.api_send_many("ann", "g", 2, 2);
    w.post_ok("/channel/delete", channel_body("g", 2, json!({})));
    assert_eq!(w.sendack_reason("ann", "g", 2), 24);
    assert_eq!(w.message_seqs("ann", "g", 2), [1, 2], "the messages are kept");
    w.post_ok("/channel", channel_body("g", 2, json!({})));
    assert_eq!(w.sendack_reason("ann", "g", 2), 1, "the members are kept");
    w.post_err("/channel/delete", channel_body("ann", 1, json!({})));
    w.post_ok("/channel/delete", channel_body("never", 2, json!({})));
    assert_eq!(w.sendack_reason("ann", "never", 2), 5, "deleting an unknown channel must not create it");
}

/// Applications may use channel types above the predefined ones. For example, an existing customer service product uses
/// 249 and 251.
#[test]
fn custom_channel_types_behave_like_groups() {
    let w = World::start();
    for channel_type in [13, 249, 251, 255] {
        let id = &*format!("chat{channel_type}-vtr");
        let body = |extra: Value| channel_body(id, channel_type, extra);
        assert_eq!(w.sendack_reason("ann", id, channel_type), 5, "the channel does not exist yet");
        w.post_ok("/channel", body(json!({"subscribers": ["ann", "bob"]})));
        let (mut ann, mut bob) = (w.connect("ann"), w.connect("bob"));
        assert_eq!(ann.send(id, channel_type, Flags::RED_DOT).0, 1, "type {channel_type}");
        let recv = bob.recv_message();
        assert_eq!((&*recv.channel_id, recv.channel_type, &*recv.from_uid), (id, channel_type, "ann"));
        w.api_send_many("ann", id, channel_type, 1);
        assert_eq!(w.sendack_reason("cid", id, channel_type), 3);
        assert_eq!(w.message_seqs("bob", id, channel_type), [1, 2]);
        let query = format!("/channel/max_message_seq?login_uid=bob&channel_id={id}&channel_type={channel_type}");
        assert_eq!(w.get(&query), json!({"message_seq": 2}));
        let row = w.wait_for_conversation("bob", id, |row| row["unread"] == json!(2));
        assert_eq!(row["channel_type"], json!(channel_type));
        w.post_ok("/conversations/clearUnread", body(json!({"uid": "bob"})));
        w.wait_for_conversation("bob", id, |row| row["unread"] == json!(0));
        let command = json!({"header": {"sync_once": 1}});
        w.api_send("ann", id, channel_type, command);
        let commands = w.post("/message/sync", json!({"uid": "bob", "limit": 10}));
        assert_eq!(commands.as_array().map(Vec::len), Some(1), "{commands}");
        w.post_ok("/message/syncack", json!({"uid": "bob", "last_message_seq": commands[0]["message_seq"]}));
        w.post_ok("/channel/blacklist_add", body(json!({"uids": ["ann"]})));
        assert_eq!(w.sendack_reason("ann", id, channel_type), 4);
        w.post_ok("/channel/subscriber_remove", body(json!({"subscribers": ["bob"]})));
        assert_eq!(w.sendack_reason("bob", id, channel_type), 3);
        w.post_ok("/channel/delete", body(json!({})));
        assert_eq!(w.sendack_reason("ann", id, channel_type), 24);
    }
    w.post_err("/channel", json!({"channel_id": "g", "channel_type": 256}));
}

#[test]
fn subscriber_add_adds_or_replaces_members() {
    let w = World::start();
    w.post_ok("/channel/subscriber_add", json!({"channel_id": "g", "subscribers": ["ann", " ", "ann"]}));
    assert_eq!(w.sendack_reason("ann", "g", 2), 1, "the channel is created with the default type 2");
    w.post_ok("/channel/subscriber_add", channel_body("g", 2, json!({"subscribers": ["bob"]})));
    assert_eq!((w.sendack_reason("ann", "g", 2), w.sendack_reason("bob", "g", 2)), (1, 1));
    w.post_ok("/channel/subscriber_add", channel_body("g", 2, json!({"reset": 1, "subscribers": ["cid"]})));
    assert_eq!((w.sendack_reason("ann", "g", 2), w.sendack_reason("cid", "g", 2)), (3, 1));
    w.post_err("/channel/subscriber_add", channel_body("", 2, json!({"subscribers": ["ann"]})));
    w.post_err("/channel/subscriber_add", channel_body("a@b", 2, json!({"subscribers": ["ann"]})));
    w.post_err("/channel/subscriber_add", channel_body("g", 1, json!({"subscribers": ["ann"]})));
    w.post_err("/channel/subscriber_add", channel_body("g", 2, json!({"subscribers": []})));
    w.post_err("/channel/subscriber_add", channel_body("g", 2, json!({"subscribers": [" "]})));
    w.post_err("/channel/subscriber_add", channel_body("g", 2, json!({"subscribers": ["ann"], "temp_subscriber": 1})));
}

#[test]
fn new_member_has_no_unread_and_readded_member_keeps_unread() {
    let w = World::start();
    w.create_group("g", &["ann", "bob"]);
    w.api_send_many("ann", "g", 2, 3);
    w.post_ok("/channel/subscriber_add", channel_body("g", 2, json!({"subscribers": ["new", "bob"]})));
    w.wait_for_conversation("new", "g", |row| row["unread"] == json!(0));
    w.wait_for_conversation("bob", "g", |row| row["unread"] == json!(3));
    w.api_send_many("ann", "g", 2, 1);
    w.wait_for_conversation("new", "g", |row| row["unread"] == json!(1));
    w.wait_for_conversation("bob", "g", |row| row["unread"] == json!(4));
    // Messages that a member has read stay read when the member is added again.
    w.post_ok("/conversations/clearUnread", json!({"uid": "bob", "channel_id": "g", "channel_type": 2}));
    w.post_ok("/channel/subscriber_add", channel_body("g", 2, json!({"subscribers": ["bob"]})));
    w.wait_for_conversation("bob", "g", |row| row["unread"] == json!(0));
}

#[test]
fn membership_change_applies_to_next_message() {
    let w = World::start();
    w.create_group("g", &["ann"]);
    let (mut ann, mut bob) = (w.connect("ann"), w.connect("bob"));
    assert_eq!(ann.send("g", 2, Flags::RED_DOT).0, 1);
    bob.expect_no_event();
    for round in 0..3 {
        w.post_ok("/channel/subscriber_add", channel_body("g", 2, json!({"subscribers": ["bob"]})));
        let seq = ann.send("g", 2, Flags::RED_DOT).2;
        assert_eq!(bob.recv_message().message_seq, seq, "round {round}");
        w.post_ok("/channel/subscriber_remove", channel_body("g", 2, json!({"subscribers": ["bob"]})));
        assert_eq!(ann.send("g", 2, Flags::RED_DOT).0, 1);
        bob.expect_no_event();
    }
}

#[test]
fn user_and_agent_share_one_channel() {
    let w = World::start();
    let (mut user, mut agent) = (w.connect("ann"), w.connect("bot"));
    assert_eq!(user.send("bot", 11, Flags::RED_DOT).0, 1);
    let recv = agent.recv_message();
    assert_eq!(recv.channel_type, 11);
    assert_eq!(agent.send("ann@bot", 11, Flags::RED_DOT).2, 2, "the agent replies to the id user@agent");
    assert_eq!((user.recv_message().message_seq, w.message_seqs("ann", "bot", 11)), (2, vec![1, 2]));
    assert_eq!(w.message_seqs("ann", "ann@bot", 11), [1, 2]);
}

#[test]
fn visitor_can_send_only_to_own_channel() {
    let w = World::start();
    // A visitor is a user whose uid ends in `___vstr`.
    w.post_ok("/channel", channel_body("v___vstr", 10, json!({"subscribers": ["staff"]})));
    assert_eq!(w.sendack_reason("v___vstr", "v___vstr", 10), 1);
    assert_eq!(w.sendack_reason("staff", "v___vstr", 10), 1);
    assert_eq!(w.sendack_reason("v___vstr", "ann", 1), 11);
}

#[test]
fn removed_member_cannot_send_or_receive() {
    let w = World::start();
    w.create_group("g", &["ann", "bob"]);
    let mut bob = w.connect("bob");
    w.api_send_many("ann", "g", 2, 1);
    bob.recv_message();
    w.wait_for_conversation("bob", "g", |_| true);
    w.post_ok(
        "/channel/subscriber_remove",
        json!({"channel_id": "g", "subscribers": ["bob", "unknown"], "temp_subscriber": 1}),
    );
    w.api_send_many("ann", "g", 2, 1);
    bob.expect_no_event();
    assert_eq!(bob.send("g", 2, Flags::RED_DOT).0, 3);
    assert_eq!(w.sync_conversations("bob", json!({})), [json!(null); 0]);
    w.post_ok("/channel/subscriber_remove", channel_body("never", 2, json!({"subscribers": ["bob"]})));
    w.post_err("/channel/subscriber_remove", channel_body("", 2, json!({"subscribers": ["bob"]})));
    w.post_err("/channel/subscriber_remove", channel_body("g#", 2, json!({"subscribers": ["bob"]})));
    w.post_err("/channel/subscriber_remove", channel_body("g", 1, json!({"subscribers": ["bob"]})));
    w.post_err("/channel/subscriber_remove", channel_body("g", 2, json!({"subscribers": []})));
}

#[test]
fn remove_all_and_reset_remove_members_and_conversations() {
    let w = World::start();
    w.create_group("g", &["ann", "bob"]);
    w.api_send_many("ann", "g", 2, 1);
    w.post_ok("/channel/subscriber_remove_all", channel_body("g", 2, json!({})));
    assert_eq!((w.sendack_reason("ann", "g", 2), w.sendack_reason("bob", "g", 2)), (3, 3));
    // A removed member loses the conversation. Otherwise, `/conversation/sync` would return the group's later messages
    // to that user.
    w.wait_for_no_conversation("bob", "g");
    w.create_group("h", &["ann", "bob"]);
    w.api_send_many("ann", "h", 2, 1);
    w.post_ok("/channel/subscriber_add", channel_body("h", 2, json!({"reset": 1, "subscribers": ["ann"]})));
    w.wait_for_no_conversation("bob", "h");
    w.wait_for_conversation("ann", "h", |_| true);
    w.post_err("/channel/subscriber_remove_all", channel_body("", 2, json!({})));
    w.post_err("/channel/subscriber_remove_all", channel_body("g", 0, json!({})));
    w.post_err("/channel/subscriber_remove_all", channel_body("g", 1, json!({})));
}

/// Asserts that the routes of `list` ("blacklist" or "whitelist") reject invalid requests.
fn assert_invalid_list_updates_fail(w: &World, list: &str) {
    for action in ["add", "remove"] {
        let path = format!("/channel/{list}_{action}");
        w.post_err(&path, channel_body("", 2, json!({"uids": ["ann"]})));
        w.post_err(&path, channel_body("g", 0, json!({"uids": ["ann"]})));
        w.post_err(&path, channel_body("g", 2, json!({"uids": []})));
    }
    w.post_err(&format!("/channel/{list}_set"), channel_body(" ", 2, json!({"uids": ["ann"]})));
    w.post_err(&format!("/channel/{list}_remove_all"), channel_body("", 2, json!({})));
    w.post_err(&format!("/channel/{list}_remove_all"), channel_body("g", 0, json!({})));
}

#[test]
fn readded_or_unblocked_member_regains_conversation() {
    let w = World::start();
    w.create_group("g", &["ann", "bob"]);
    w.api_send_many("ann", "g", 2, 4);
    let conversation_counts = || {
        let rows = w.post("/conversation/sync", json!({"uid": "bob", "msg_count": 5}));
        let rows = rows.as_array().expect("expected a JSON array").clone();
        rows.iter().map(|c| (c["unread"].as_u64(), c["recents"].as_array().map(Vec::len))).collect::<Vec<_>>()
    };
    // Each case first excludes bob from the group and then restores him. A case holds the route prefix, the name of the
    // request field for uids, the action that restores bob, the body of that action, and the expected unread count. An
    // empty action means that `subscriber_remove` excludes bob and `subscriber_add` restores him.
    let cases = [
        ("blacklist", "uids", "remove", json!({"uids": ["bob"]}), 4),
        ("blacklist", "uids", "set", json!({"uids": ["cid"]}), 4),
        ("blacklist", "uids", "remove_all", json!({}), 4),
        ("subscriber", "subscribers", "", json!({"subscribers": ["bob"]}), 0),
    ];
    for (list, field, restore_action, body, unread) in cases {
        let exclude_action = if restore_action.is_empty() { "remove" } else { "add" };
        w.post_ok(&format!("/channel/{list}_{exclude_action}"), channel_body("g", 2, json!({field: ["bob"]})));
        assert_eq!(conversation_counts().is_empty(), list == "subscriber", "{list}_{exclude_action}");
        let restore_action = if restore_action.is_empty() { "add" } else { restore_action };
        w.post_ok(&format!("/channel/{list}_{restore_action}"), channel_body("g", 2, body));
        let counts = wait_for("the conversation to reappear", TIMEOUT, || {
            Some(conversation_counts()).filter(|rows| !rows.is_empty())
        });
        assert_eq!(counts, [(Some(unread), Some(4))], "{list}_{restore_action}");
    }
}

#[test]
fn deny_listed_member_cannot_send() {
    let w = World::start();
    w.create_group("g", &["ann", "bob", "cid"]);
    w.api_send_many("cid", "g", 2, 1);
    let update_deny_list = |action: &str, uids: &[&str]| {
        w.post_ok(&format!("/channel/blacklist_{action}"), channel_body("g", 2, json!({"uids": uids})))
    };
    let reasons = || [w.sendack_reason("ann", "g", 2), w.sendack_reason("bob", "g", 2)];
    update_deny_list("add", &["ann"]);
    assert_eq!(reasons(), [4, 1]);
    assert_eq!(w.sync_conversations("ann", json!({})).len(), 1, "a muted member keeps the conversation");
    update_deny_list("set", &["bob"]);
    assert_eq!(reasons(), [1, 4]);
    update_deny_list("set", &[]);
    assert_eq!(reasons(), [1, 1]);
    update_deny_list("add", &["ann", "bob"]);
    update_deny_list("remove", &["ann"]);
    assert_eq!(reasons(), [1, 4]);
    w.wait_for_conversation("ann", "g", |_| true);
    w.post_ok("/channel/blacklist_remove_all", channel_body("g", 2, json!({})));
    assert_eq!(reasons(), [1, 1]);
    assert_invalid_list_updates_fail(&w, "blacklist");
}

#[test]
fn user_deny_list_blocks_direct_messages() {
    let w = World::start();
    w.post_ok("/channel/blacklist_add", channel_body("bob", 1, json!({"uids": ["eve"]})));
    assert_eq!(
        (w.sendack_reason("eve", "bob", 1), w.sendack_reason("bob", "eve", 1), w.sendack_reason("ann", "bob", 1)),
        (4, 1, 1)
    );
    w.post_ok("/channel/blacklist_remove", channel_body("bob", 1, json!({"uids": ["eve"]})));
    assert_eq!(w.sendack_reason("eve", "bob", 1), 1);
}

#[test]
fn user_allow_list_is_enforced_when_enabled() {
    // By default, the allow lists of users are ignored. Setting this option to `false` enforces them.
    let w = World::start_with(Options::default().env("WK_WHITELISTOFFOFPERSON", "false"));
    assert_eq!(w.sendack_reason("ann", "bob", 1), 13);
    w.post_ok("/channel/whitelist_add", channel_body("bob", 1, json!({"uids": ["ann"]})));
    assert_eq!(
        (w.sendack_reason("ann", "bob", 1), w.sendack_reason("bob", "ann", 1), w.sendack_reason("cid", "bob", 1)),
        (1, 13, 13)
    );
    w.post_ok("/channel/info", channel_body("cid", 1, json!({"allow_stranger": 1})));
    assert_eq!(w.sendack_reason("ann", "cid", 1), 1, "allow_stranger bypasses the allow list");
    w.post_ok("/channel/whitelist_remove", channel_body("bob", 1, json!({"uids": ["ann"]})));
    assert_eq!(w.sendack_reason("ann", "bob", 1), 13);
}

#[test]
fn non_empty_allow_list_blocks_unlisted_senders() {
    let w = World::start();
    w.create_group("g", &["ann", "bob"]);
    let update_allow_list = |action: &str, uids: &[&str]| {
        w.post_ok(&format!("/channel/whitelist_{action}"), channel_body("g", 2, json!({"uids": uids})))
    };
    let reasons = || [w.sendack_reason("ann", "g", 2), w.sendack_reason("bob", "g", 2)];
    update_allow_list("add", &["ann"]);
    assert_eq!(reasons(), [1, 13]);
    update_allow_list("add", &["cid"]);
    assert_eq!(w.sendack_reason("cid", "g", 2), 3, "the allow list does not grant membership");
    update_allow_list("set", &["bob"]);
    assert_eq!(reasons(), [13, 1]);
    update_allow_list("remove", &["bob"]);
    assert_eq!(reasons(), [1, 1]);
    update_allow_list("add", &["ann"]);
    w.post_ok("/channel/whitelist_remove_all", channel_body("g", 2, json!({})));
    assert_eq!(reasons(), [1, 1]);
    assert_invalid_list_updates_fail(&w, "whitelist");
    w.post_err("/channel/whitelist_add", channel_body("a@b", 2, json!({"uids": ["ann"]})));
    w.post_err("/channel/whitelist_remove", channel_body("a&b", 2, json!({"uids": ["ann"]})));
    w.post_err("/channel/whitelist_add", channel_body("g", 2, json!({"uids": [" "]})));
}

#[test]
fn allow_list_is_returned_as_objects() {
    let w = World::start();
    let read = |query: &str| w.get(&format!("/channel/whitelist?{query}"));
    assert_eq!(read("channel_id=g&channel_type=2"), json!([]));
    w.post_ok("/channel/whitelist_add", channel_body("g", 2, json!({"uids": ["bob", "ann", "bob"]})));
    let list = read("channel_id=g&channel_type=2");
    assert_eq!(pluck_sorted_strings(&list, "uid"), ["ann", "bob"]);
    for entry in list.as_array().expect("expected a JSON array") {
        assert!(entry["id"].is_u64() && entry["created_at"].as_str().is_some_and(|t| t.starts_with("20")), "{entry}");
    }
    assert_eq!(w.api.get("/channel/whitelist?channel_type=2").status, 400);
}

#[test]
fn long_lists_are_stored_and_returned_in_full() {
    let w = World::start();
    let uids: Vec<String> = (0..12_345).map(|n| format!("u{n:05}")).collect();
    w.post_ok("/channel/whitelist_set", channel_body("g", 2, json!({"uids": uids})));
    assert_eq!(pluck_sorted_strings(&w.get("/channel/whitelist?channel_id=g&channel_type=2"), "uid"), uids);
    w.post_ok("/channel/subscriber_add", channel_body("g", 2, json!({"subscribers": uids})));
    assert_eq!(
        (w.sendack_reason("u00000", "g", 2), w.sendack_reason("u12344", "g", 2), w.sendack_reason("ann", "g", 2)),
        (1, 1, 3)
    );
    let mut last = w.connect("u12344");
    w.api_send_many("u00000", "g", 2, 1);
    assert_eq!(last.recv_message().channel_id.as_str(), "g");
    // One uid more than `LIST_CHANGE_MAX`.
    let too_many = vec!["u"; 100_001];
    w.post_err("/channel/subscriber_add", channel_body("g", 2, json!({"subscribers": too_many})));
}

#[test]
#[ignore = "slow: load test with 100,000 members"]
fn group_supports_100k_members() {
    let w = World::start();
    let uids: Vec<String> = (0..100_000).map(|n| format!("u{n:05}")).collect();
    for chunk in uids.chunks(20_000) {
        w.post_ok("/channel/subscriber_add", channel_body("g", 2, json!({"subscribers": chunk})));
    }
    let [mut first, mut middle, mut last] = ["u00000", "u50000", "u99999"].map(|uid| w.connect(uid));
    assert_eq!(last.send("g", 2, Flags::default()).0, 1);
    let received = [first.recv_message(), middle.recv_message()].map(|m| (m.channel_id.to_string(), m.message_seq));
    assert_eq!(received, [("g".to_owned(), 1), ("g".to_owned(), 1)]);
    assert_eq!(
        w.sync_conversations("u77777", json!({"msg_count": 1})).len(),
        1,
        "an offline member has the conversation"
    );
    w.post_ok("/channel/subscriber_remove", channel_body("g", 2, json!({"subscribers": ["u50000"]})));
    assert_eq!(last.send("g", 2, Flags::default()).0, 1);
    assert_eq!(first.recv_message().message_seq, 2);
    middle.expect_no_event();
    assert_eq!((w.sendack_reason("u50000", "g", 2), w.sendack_reason("u49999", "g", 2)), (3, 1));
}

#[test]
fn client_receives_each_reason_code() {
    let w = World::start();
    w.create_group("g", &["ann", "bob"]);
    let set_info =
        |id: &str, channel_type: u8, extra: Value| w.post_ok("/channel/info", channel_body(id, channel_type, extra));
    assert_eq!(w.sendack_reason("eve", "g", 2), 3);
    w.post_ok("/channel/blacklist_add", channel_body("g", 2, json!({"uids": ["bob"]})));
    assert_eq!(w.sendack_reason("bob", "g", 2), 4);
    w.post_ok("/channel/whitelist_add", channel_body("g", 2, json!({"uids": ["other"]})));
    assert_eq!(w.sendack_reason("ann", "g", 2), 13);
    set_info("g", 2, json!({"ban": 1}));
    assert_eq!(w.sendack_reason("ann", "g", 2), 19);
    set_info("g", 2, json!({"disband": 1}));
    assert_eq!(w.sendack_reason("ann", "g", 2), 24);
    set_info("ann", 1, json!({"send_ban": 1}));
    assert_eq!(w.sendack_reason("ann", "bob", 1), 25, "send_ban blocks all sends of the user");
    assert_eq!(w.sendack_reason("bob", "ann", 1), 1, "the user can still receive messages");
    assert_eq!(w.sendack_reason("bob", "a@b", 1), 16);
    assert_eq!(w.sendack_reason("bob", "x", 0), 23);
    // Ban the person channel between ann and bob. This needs the channel's stored id, which joins both uids with `@`.
    let channels = w.post("/conversation/channels", json!({"uid": "bob"}));
    let person_channel_id = channels
        .as_array()
        .expect("expected a JSON array")
        .iter()
        .find_map(|c| c["channel_id"].as_str().filter(|id| id.contains('@')));
    set_info(person_channel_id.expect("bob has a person channel"), 1, json!({"ban": 1}));
    assert_eq!(w.sendack_reason("bob", "ann", 1), 19);
}

#[test]
fn ban_and_disband_also_block_commands() {
    let w = World::start();
    w.create_group("g", &["ann"]);
    let send_command = || w.connect("ann").send("g", 2, Flags::SYNC_ONCE).0;
    assert_eq!(send_command(), 1);
    w.post_ok("/channel/info", channel_body("g", 2, json!({"ban": 1})));
    assert_eq!(send_command(), 19);
    w.post_ok("/channel/info", channel_body("g", 2, json!({"disband": 1})));
    assert_eq!(send_command(), 24);
}

#[test]
fn banned_user_cannot_connect() {
    let w = World::start();
    w.post_ok("/channel/info", channel_body("eve", 1, json!({"ban": 1})));
    match Connection::connect(&w.server.tcp(), &Login::new("eve")) {
        Err(ConnectError::Refused(reason)) => assert_eq!(reason.0, 19),
        other => panic!("expected a rejected login, got {:?}", other.map(|_| ())),
    }
    assert_eq!(w.sendack_reason("ann", "eve", 1), 1, "others can still send to a banned user");
    w.post_ok("/channel/info", channel_body("eve", 1, json!({})));
    drop(w.connect("eve"));
}

#[test]
fn temporary_channel_accepts_subscriber_list() {
    let w = World::start();
    w.post_ok("/tmpchannel/subscriber_set", json!({"channel_id": "t", "uids": ["ann"]}));
    assert_eq!((w.sendack_reason("ann", "t", 8), w.sendack_reason("bob", "t", 8)), (1, 3));
    w.post_err("/tmpchannel/subscriber_set", json!({"channel_id": "t", "uids": []}));
    w.post_err("/tmpchannel/subscriber_set", json!({"channel_id": "", "uids": ["ann"]}));
}

#[test]
fn temporary_and_live_channels_are_conversations_of_their_members() {
    let w = World::start();
    for (id, kind) in [("temporary", 8), ("live", 9)] {
        w.post_ok("/channel", channel_body(id, kind, json!({"subscribers": ["ann", "bob"]})));
        w.api_send_many("ann", id, kind, 1);
        w.wait_for_conversation("bob", id, |row| row["unread"] == 1);
    }
}

#[test]
fn channel_lists_survive_crash() {
    let mut w = World::start_for_crash_test();
    w.create_group("g", &["ann", "bob"]);
    w.post_ok("/channel/blacklist_add", channel_body("g", 2, json!({"uids": ["bob"]})));
    w.post_ok("/channel/whitelist_add", channel_body("h", 2, json!({"uids": ["ann"]})));
    w.server.restart();
    assert_eq!((w.sendack_reason("ann", "g", 2), w.sendack_reason("bob", "g", 2)), (1, 4));
    assert_eq!(pluck_sorted_strings(&w.get("/channel/whitelist?channel_id=h&channel_type=2"), "uid"), ["ann"]);
}
