//! Tests these features as clients and backends observe them: groups, their member, allow and deny lists, commands,
//! conversations and devices.
//!
//! A *command* is a message with the `SYNC_ONCE` flag. It is meant for the client application and appears in no
//! conversation.

use crate::support::{Node, SECOND, config};
use wukong_core::api::{
    ApiRequest, ApiResponse, ChangeList, ChangeSystemUids, ChannelLocator, CommandAck, CommandPage, CommandSync,
    Conversation, ConversationChannels, ConversationSync, CursorMove, Disband, FindMessages, LastMessage, ListChange,
    ListPage, MessageSync, MoveCursor, OnlineStatus, QuitDevices, ReadList, SendBatch, SendRequest, SendResult,
    SetChannel, SetToken, SyncByChannels, SystemUids,
};
use wukong_core::config::AccessRules;
use wukong_core::ids::{ChannelKey, slot_of};
use wukong_core::limits;
use wukong_core::store::Family;
use wukong_core::store::keys::{self, table};
use wukong_core::store::lists::{ChannelFlags, ListKind};
use wukong_proto::{Actor, Flags, Frame, ReasonCode, Send, Setting, Text};

const GROUP: u8 = 2;

fn texts(uids: &[&str]) -> Vec<Text> {
    uids.iter().map(|u| Text::from(*u)).collect()
}

fn channel_key(id: &str, kind: u8) -> ChannelKey {
    ChannelKey { id: id.into(), kind }
}

trait NodeExt {
    fn change_list(&mut self, id: &str, kind: u8, list: ListKind, change: ListChange) -> ApiResponse;
    fn set_flags(&mut self, id: &str, kind: u8, flags: ChannelFlags);
    fn send_acked(&mut self, conn: u64, id: &str, kind: u8, msg_no: &str, flags: Flags) -> (ReasonCode, u64);
    fn take_messages(&mut self, conn: u64) -> Vec<(String, String, u64)>;
    fn conversations(&mut self, uid: &str) -> Vec<Conversation>;
    fn commands(&mut self, uid: &str) -> Vec<(String, u64)>;
    fn api_send(&mut self, send: SendRequest) -> SendResult;
}

impl NodeExt for Node {
    fn change_list(&mut self, id: &str, kind: u8, list: ListKind, change: ListChange) -> ApiResponse {
        self.call(ChangeList { channel: channel_key(id, kind), list, change })
    }

    fn set_flags(&mut self, id: &str, kind: u8, flags: ChannelFlags) {
        assert_eq!(self.call(SetChannel { channel: channel_key(id, kind), flags }), ApiResponse::Done);
    }

    /// Sends a message on `conn` and returns the reason code and seq of its ack.
    fn send_acked(&mut self, conn: u64, id: &str, kind: u8, msg_no: &str, flags: Flags) -> (ReasonCode, u64) {
        let send = Send {
            flags,
            setting: Setting::NO_ENCRYPT,
            client_seq: 1,
            client_msg_no: msg_no.into(),
            channel_id: id.into(),
            channel_type: kind,
            payload: bytes::Bytes::copy_from_slice(msg_no.as_bytes()),
            ..Send::default()
        };
        let mut out = bytes::BytesMut::new();
        wukong_proto::encode_send(&send, 5, &mut out).unwrap();
        self.send_bytes(conn, &out);
        let acks = self.take_acks(conn);
        assert_eq!(acks.len(), 1, "expected one ack for {msg_no}");
        (acks[0].0, acks[0].1)
    }

    /// Takes the RECVs written to `conn`, as (channel id, sender, seq).
    fn take_messages(&mut self, conn: u64) -> Vec<(String, String, u64)> {
        let recv = |f| match f {
            Frame::Recv(r) => Some((r.channel_id.to_string(), r.from_uid.to_string(), r.message_seq)),
            _ => None,
        };
        self.take_frames(conn).into_iter().filter_map(recv).collect()
    }

    fn conversations(&mut self, uid: &str) -> Vec<Conversation> {
        let query = ConversationSync { uid: uid.into(), msg_count: 10, ..ConversationSync::default() };
        match self.call(query) {
            ApiResponse::Conversations(list) => list,
            other => panic!("{other:?}"),
        }
    }

    fn commands(&mut self, uid: &str) -> Vec<(String, u64)> {
        match self.call(CommandSync { uid: uid.into(), limit: 0, device: None }) {
            ApiResponse::Commands(CommandPage { commands: list, .. }) => {
                list.into_iter().map(|(c, r)| (c.id.to_string(), r.seq)).collect()
            }
            other => panic!("{other:?}"),
        }
    }

    fn api_send(&mut self, send: SendRequest) -> SendResult {
        match self.call(ApiRequest::Send(send.into())) {
            ApiResponse::Sent(sent) => sent,
            other => panic!("{other:?}"),
        }
    }
}

/// Starts a node with Alice, Bob and Carol logged in. Only Alice and Bob are members of the group "g".
fn node_with_group(shards: u8) -> Node {
    with_group(Node::new(config(shards)))
}

fn with_group(mut n: Node) -> Node {
    for (conn, uid) in [(1, "alice"), (2, "bob"), (3, "carol")] {
        let shard = conn as usize % usize::from(n.config.shards);
        n.log_in(shard, conn, uid);
    }
    assert_eq!(
        n.change_list("g", GROUP, ListKind::Members, ListChange::Add(texts(&["alice", "bob"]))),
        ApiResponse::Done
    );
    n
}

const ORDINARY: Flags = Flags::RED_DOT;

#[test]
fn strict_rules_hide_whether_a_group_exists() {
    let mut config = config(1);
    config.access = AccessRules { content: None, ..AccessRules::new(true) };
    let (mut n, active) = (with_group(Node::new(config)), ChannelFlags::default());
    for (msg_no, flags, reason_for_member) in [
        ("1", active, ReasonCode::SUCCESS),
        ("2", ChannelFlags { send_ban: true, ..active }, ReasonCode::SEND_BAN),
        ("3", ChannelFlags { ban: true, ..active }, ReasonCode::BAN),
        ("4", ChannelFlags { disband: true, ..active }, ReasonCode::DISBAND),
    ] {
        n.set_flags("g", GROUP, flags);
        assert_eq!(n.send_acked(1, "g", GROUP, msg_no, ORDINARY).0, reason_for_member);
        for id in ["g", "nowhere"] {
            assert_eq!(n.send_acked(3, id, GROUP, msg_no, ORDINARY).0, ReasonCode::SUBSCRIBER_NOT_EXIST, "{id}");
        }
    }
}

#[test]
fn only_group_members_send_and_receive() {
    for shards in [1, 3] {
        let mut n = node_with_group(shards);
        assert_eq!(n.send_acked(1, "g", GROUP, "hello", ORDINARY), (ReasonCode::SUCCESS, 1));
        assert_eq!(n.take_messages(2), [("g".to_owned(), "alice".to_owned(), 1)]);
        assert_eq!(n.take_messages(1), []);
        assert_eq!(n.take_messages(3), []);
        assert_eq!(n.send_acked(3, "g", GROUP, "let me in", ORDINARY), (ReasonCode::SUBSCRIBER_NOT_EXIST, 0));
        assert_eq!(n.send_acked(3, "nowhere", GROUP, "hm", ORDINARY), (ReasonCode::CHANNEL_NOT_EXIST, 0));
        // A new member can receive and send immediately.
        n.change_list("g", GROUP, ListKind::Members, ListChange::Add(texts(&["carol"])));
        assert_eq!(n.send_acked(1, "g", GROUP, "welcome", ORDINARY), (ReasonCode::SUCCESS, 2));
        assert_eq!(n.take_messages(3), [("g".to_owned(), "alice".to_owned(), 2)]);
        assert_eq!(n.send_acked(3, "g", GROUP, "thanks", ORDINARY), (ReasonCode::SUCCESS, 3));
        // A removed member can neither send nor receive.
        n.change_list("g", GROUP, ListKind::Members, ListChange::Remove(texts(&["carol"])));
        n.take_frames(2);
        assert_eq!(n.send_acked(3, "g", GROUP, "bye", ORDINARY).0, ReasonCode::SUBSCRIBER_NOT_EXIST);
        assert_eq!(n.send_acked(1, "g", GROUP, "gone", ORDINARY), (ReasonCode::SUCCESS, 4));
        assert_eq!((n.take_messages(3), n.take_messages(2).len()), (vec![], 1));
    }
}

#[test]
fn permission_checks_return_reason_codes_in_priority_order() {
    let mut n = node_with_group(2);
    n.change_list("g", GROUP, ListKind::Denied, ListChange::Add(texts(&["bob"])));
    assert_eq!(n.send_acked(2, "g", GROUP, "1", ORDINARY).0, ReasonCode::IN_BLACKLIST);
    n.change_list("g", GROUP, ListKind::Denied, ListChange::Remove(texts(&["bob"])));
    assert_eq!(n.send_acked(2, "g", GROUP, "2", ORDINARY).0, ReasonCode::SUCCESS);
    n.change_list("g", GROUP, ListKind::Allowed, ListChange::Set(texts(&["alice"])));
    assert_eq!(n.send_acked(2, "g", GROUP, "3", ORDINARY).0, ReasonCode::NOT_IN_WHITELIST);
    assert_eq!(n.send_acked(1, "g", GROUP, "4", ORDINARY).0, ReasonCode::SUCCESS);
    n.change_list("g", GROUP, ListKind::Allowed, ListChange::Set(Vec::new()));
    assert_eq!(n.send_acked(2, "g", GROUP, "5", ORDINARY).0, ReasonCode::SUCCESS);
    let flags_with = |f: fn(&mut ChannelFlags)| {
        let mut flags = ChannelFlags::default();
        f(&mut flags);
        flags
    };
    n.set_flags("g", GROUP, flags_with(|f| f.send_ban = true));
    assert_eq!(n.send_acked(2, "g", GROUP, "6", ORDINARY).0, ReasonCode::SEND_BAN);
    n.set_flags("g", GROUP, flags_with(|f| f.ban = true));
    assert_eq!(n.send_acked(2, "g", GROUP, "7", ORDINARY).0, ReasonCode::BAN);
    assert_eq!(
        n.send_acked(2, "g", GROUP, "7c", Flags::SYNC_ONCE).0,
        ReasonCode::BAN,
        "the ban must also apply to commands"
    );
    let system = SendRequest {
        channel_id: "g".into(),
        channel_type: GROUP,
        payload: "x".into(),
        wait: true,
        ..SendRequest::default()
    };
    assert_eq!(n.api_send(system.clone()).reason, ReasonCode::BAN);
    assert_eq!(n.call(Disband { channel: channel_key("g", GROUP) }), ApiResponse::Done);
    n.set_flags("g", GROUP, flags_with(|f| f.disband = true));
    assert_eq!(n.send_acked(1, "g", GROUP, "8", ORDINARY).0, ReasonCode::DISBAND);
    assert_eq!(n.api_send(system.clone()).reason, ReasonCode::DISBAND);
    n.set_flags("g", GROUP, ChannelFlags::default());
    assert_eq!(n.send_acked(1, "g", GROUP, "9", ORDINARY).0, ReasonCode::SUCCESS);
    n.change_list("g", GROUP, ListKind::Denied, ListChange::Add(texts(&["alice", "____system"])));
    assert_eq!(n.api_send(system).reason, ReasonCode::SUCCESS, "deny lists must not apply to the system uid");
    // A send ban on the sender also applies. A user's flags are set on the channel of type 1 whose id is the uid.
    n.set_flags("alice", 1, flags_with(|f| f.send_ban = true));
    assert_eq!(n.send_acked(1, "bob", 1, "10", ORDINARY).0, ReasonCode::SEND_BAN);
}

#[test]
fn user_deny_and_allow_lists_restrict_senders() {
    for shards in [1, 4] {
        let mut n = node_with_group(shards);
        assert_eq!(n.send_acked(1, "bob", 1, "1", ORDINARY).0, ReasonCode::SUCCESS);
        n.change_list("bob", 1, ListKind::Denied, ListChange::Add(texts(&["alice"])));
        assert_eq!(n.send_acked(1, "bob", 1, "2", ORDINARY).0, ReasonCode::IN_BLACKLIST);
        assert_eq!(
            n.send_acked(2, "alice", 1, "3", ORDINARY).0,
            ReasonCode::SUCCESS,
            "the opposite direction must not be blocked"
        );
        n.change_list("bob", 1, ListKind::Denied, ListChange::Set(Vec::new()));
        assert_eq!(n.send_acked(1, "bob", 1, "4", ORDINARY).0, ReasonCode::SUCCESS);
        // Deny lists do not apply to a system uid.
        n.change_list("bob", 1, ListKind::Denied, ListChange::Set(texts(&["alice"])));
        n.call(ChangeSystemUids { uids: texts(&["alice"]), add: true });
        assert_eq!(n.send_acked(1, "bob", 1, "5", ORDINARY).0, ReasonCode::SUCCESS);
        assert_eq!(n.call(SystemUids), ApiResponse::Uids(texts(&["alice"])));
        n.call(ChangeSystemUids { uids: texts(&["alice"]), add: false });
        assert_eq!(n.send_acked(1, "bob", 1, "6", ORDINARY).0, ReasonCode::IN_BLACKLIST);
    }
    let mut strict = Node::new(wukong_core::ShardConfig { person_whitelist: true, ..config(2) });
    strict.log_in(0, 1, "alice");
    assert_eq!(strict.send_acked(1, "bob", 1, "1", ORDINARY).0, ReasonCode::NOT_IN_WHITELIST);
    strict.change_list("bob", 1, ListKind::Allowed, ListChange::Add(texts(&["alice"])));
    assert_eq!(strict.send_acked(1, "bob", 1, "2", ORDINARY).0, ReasonCode::SUCCESS);
    strict.change_list("bob", 1, ListKind::Allowed, ListChange::Remove(texts(&["alice"])));
    assert_eq!(strict.send_acked(1, "bob", 1, "3", ORDINARY).0, ReasonCode::NOT_IN_WHITELIST);
    strict.set_flags("bob", 1, ChannelFlags { allow_stranger: true, ..ChannelFlags::default() });
    assert_eq!(strict.send_acked(1, "bob", 1, "4", ORDINARY).0, ReasonCode::SUCCESS);
}

#[test]
fn sender_who_bypasses_the_allow_list_creates_the_conversation() {
    let mut n = Node::new(wukong_core::ShardConfig { person_whitelist: true, ..config(2) });
    n.log_in(0, 1, "alice");
    n.set_flags("bob", 1, ChannelFlags { allow_stranger: true, ..ChannelFlags::default() });
    assert_eq!(n.send_acked(1, "bob", 1, "1", ORDINARY).0, ReasonCode::SUCCESS);
    assert_eq!(n.send_acked(1, "carol", 1, "2", ORDINARY).0, ReasonCode::NOT_IN_WHITELIST);
    assert_eq!(["bob", "carol"].map(|uid| n.conversations(uid).len()), [1, 0]);
    n.call(ChangeSystemUids { uids: texts(&["alice"]), add: true });
    assert_eq!(n.send_acked(1, "carol", 1, "3", ORDINARY).0, ReasonCode::SUCCESS);
    assert_eq!(n.conversations("carol")[0].unread, 1);
}

#[test]
fn group_conversation_has_unread_count_per_member() {
    let mut n = node_with_group(2);
    for msg_no in ["1", "2", "3"] {
        n.send_acked(1, "g", GROUP, msg_no, ORDINARY);
    }
    let unread = |n: &mut Node, uid: &str| n.conversations(uid).iter().map(|c| c.unread).collect::<Vec<_>>();
    assert_eq!((unread(&mut n, "alice"), unread(&mut n, "bob"), unread(&mut n, "carol")), (vec![0], vec![3], vec![]));
    // A new member starts with no unread messages. Adding an existing member again does not reset their unread count.
    n.change_list("g", GROUP, ListKind::Members, ListChange::Add(texts(&["carol", "bob"])));
    assert_eq!((unread(&mut n, "carol"), unread(&mut n, "bob")), (vec![0], vec![3]));
    let move_cursor = |n: &mut Node, to| {
        let (uid, channel_id) = ("bob".into(), "g".into());
        assert_eq!(n.call(MoveCursor { uid, channel_id, channel_type: GROUP, to }), ApiResponse::Done);
    };
    move_cursor(&mut n, CursorMove::Clear);
    assert_eq!(unread(&mut n, "bob"), [0]);
    move_cursor(&mut n, CursorMove::Unread(2));
    assert_eq!(unread(&mut n, "bob"), [2]);
    move_cursor(&mut n, CursorMove::Unread(100));
    assert_eq!(unread(&mut n, "bob"), [3]);
    move_cursor(&mut n, CursorMove::Delete);
    assert_eq!(unread(&mut n, "bob"), [0_u64; 0], "a deleted conversation must stay hidden until the next message");
    n.send_acked(1, "g", GROUP, "4", ORDINARY);
    let list = n.conversations("bob");
    assert_eq!((list[0].unread, list[0].recents.len()), (1, 1));
    // A removed member loses the conversation.
    n.change_list("g", GROUP, ListKind::Members, ListChange::Remove(texts(&["bob"])));
    assert_eq!(unread(&mut n, "bob"), [0_u64; 0]);
    n.change_list("g", GROUP, ListKind::Members, ListChange::Add(texts(&["bob"])));
    assert_eq!(
        n.call(ConversationChannels { uid: "bob".into() }),
        ApiResponse::Channels(vec![channel_key("g", GROUP)])
    );
    let sync_by_channels = ApiRequest::SyncByChannels(SyncByChannels {
        uid: "bob".into(),
        channels: vec![("nix".into(), GROUP), ("g".into(), GROUP)],
        msg_count: 0,
        is_small: false,
    });
    let ApiResponse::Conversations(list) = n.call(sync_by_channels) else { panic!() };
    assert_eq!(
        list.iter().map(|c| (c.channel_id.to_string(), c.recents.len())).collect::<Vec<_>>(),
        [("nix".to_owned(), 0), ("g".to_owned(), 1)],
        "the deleted messages must stay hidden after rejoining"
    );
}

/// Bob loses access to the group in several ways. When his access is restored, his conversation must reappear
/// immediately, even if no new message is sent.
#[test]
fn returning_member_regains_conversation_and_pending_commands() {
    let (add, remove) = (ListChange::Add(texts(&["bob"])), ListChange::Remove(texts(&["bob"])));
    let set = |uids: &[&str]| ListChange::Set(texts(uids));
    let deny_cases = [
        (add.clone(), remove.clone()),
        (add.clone(), set(&[])),
        (add.clone(), set(&["carol"])),
        (set(&["bob", "carol"]), remove.clone()),
        (set(&["bob"]), set(&["carol", "dora"])),
    ];
    let leave_cases =
        [(ListKind::Members, remove.clone(), add.clone(), 0), (ListKind::Members, remove, set(&["alice", "bob"]), 0)];
    // The last value of a case is the expected unread count. A mute does not change it.
    let cases = deny_cases
        .into_iter()
        .map(|(remove_access, restore_access)| (ListKind::Denied, remove_access, restore_access, 1))
        .chain(leave_cases);
    for (index, (list, remove_access, restore_access, unread)) in cases.enumerate() {
        let mut n = node_with_group(1 + index as u8 % 3);
        n.log_in(0, 4, "dora");
        for msg_no in ["1", "2", "3"] {
            n.send_acked(1, "g", GROUP, msg_no, ORDINARY);
        }
        n.send_acked(1, "g", GROUP, "cmd1", Flags::SYNC_ONCE);
        let to = CursorMove::Clear;
        n.call(MoveCursor { uid: "bob".into(), channel_id: "g".into(), channel_type: GROUP, to });
        n.change_list("g", GROUP, list, remove_access);
        n.send_acked(1, "g", GROUP, "4", ORDINARY);
        let kept = usize::from(list == ListKind::Denied);
        assert_eq!((n.conversations("bob").len(), n.commands("bob").len()), (kept, kept), "case {index}");
        n.change_list("g", GROUP, list, restore_access);
        let conversations = n.conversations("bob");
        let conversations: Vec<_> = conversations.iter().map(|c| (&*c.channel_id, c.unread, c.recents.len())).collect();
        assert_eq!(conversations, [("g", unread, 4)], "case {index}");
        assert_eq!(n.commands("bob"), [("g____cmd".to_owned(), 1)], "case {index}");
        assert!(n.conversations("dora").is_empty(), "case {index}: a non-member must not gain access");
    }
    // The conversation also reappears after the member list was cleared, with no unread messages.
    let mut n = node_with_group(2);
    n.send_acked(1, "g", GROUP, "1", ORDINARY);
    n.change_list("g", GROUP, ListKind::Members, set(&[]));
    assert!(n.conversations("bob").is_empty());
    n.change_list("g", GROUP, ListKind::Members, add);
    assert_eq!(n.conversations("bob").iter().map(|c| (c.unread, c.recents.len())).collect::<Vec<_>>(), [(0, 1)]);
}

/// A message cannot be pushed to its recipients because the member list is unreadable, and the list changes before the
/// read is retried. The message must still be delivered.
#[test]
fn push_is_retried_promptly_after_member_list_read_error() {
    // A small member list is cached. A large one that exceeds its cache is read for each push.
    for others in [0, 600] {
        let mut config = config(2);
        config.page_sizes.member_lists_bytes = 1;
        let mut n = with_group(Node::new(config));
        let many_uids = (0..others).map(|i| format!("u{i}").as_str().into()).chain(texts(&["alice"])).collect();
        n.change_list("g", GROUP, ListKind::Members, ListChange::Add(many_uids));
        let hello = || SendRequest {
            channel_id: "g".into(),
            channel_type: GROUP,
            payload: "hi".into(),
            wait: true,
            ..SendRequest::default()
        };
        for (index, change) in [("carol", "dora"), ("eve", "fred")].into_iter().enumerate() {
            // Leave the large list unchanged in the second round. The channel then still knows that the list is too
            // large to cache, and does not try to cache it. The read that fails is therefore the one that the push
            // makes for a page of members.
            if others == 0 || index == 0 {
                n.change_list("g", GROUP, ListKind::Members, ListChange::Add(texts(&[change.0])));
            }
            n.take_messages(2);
            let (members, _) =
                keys::list_range(slot_of("g", n.config.slots), &channel_key("g", GROUP), ListKind::Members, 0, "");
            n.unreadable_prefix = Some((Family::Meta, members[..members.len() - 8].to_vec()));
            assert_eq!(n.api_send(hello()).reason, ReasonCode::SUCCESS);
            assert_eq!(
                n.take_messages(2),
                [],
                "{others}, {index}: nothing can be delivered while the members are unreadable"
            );
            n.unreadable_prefix = None;
            n.change_list("g", GROUP, ListKind::Members, ListChange::Add(texts(&[change.1])));
            n.advance(limits::READ_RETRY_INTERVAL.as_nanos() as u64);
            assert_eq!(n.take_messages(2), [("g".to_owned(), String::new(), index as u64 + 1)], "{others} others");
        }
    }
}

#[test]
fn membership_rows_interrupted_by_crash_are_written_after_restart() {
    let mut n = node_with_group(3);
    n.send_acked(1, "g", GROUP, "1", ORDINARY);
    for uid in ["u1", "u2", "u3", "u4", "u5"] {
        n.hold_writes = true;
        let (list, change) = (ListKind::Members, ListChange::Add(texts(&[uid])));
        let shard = n.shard_for_key("g");
        n.feed_and_run(
            shard,
            wukong_core::Input::Call {
                call: wukong_core::ids::CallId(77),
                request: ApiRequest::ChangeList(ChangeList { channel: channel_key("g", GROUP), list, change }),
            },
        );
        // Commit the list change, but not the new member's membership row, which is written afterwards to the member's
        // own slot.
        n.sync_next_write();
        n = n.crash_and_restart();
        n.advance(3 * SECOND);
        let is_member = {
            let list = n.call(ReadList {
                channel: channel_key("g", GROUP),
                list: ListKind::Members,
                after: Text::default(),
                limit: 100,
            });
            let ApiResponse::List(ListPage { entries, .. }) = list else { panic!() };
            entries.iter().any(|e| *e.uid == *uid)
        };
        assert_eq!(n.conversations(uid).len(), usize::from(is_member), "{uid}");
    }
}

#[test]
fn commands_use_separate_log_and_are_kept_until_acked() {
    let mut n = node_with_group(2);
    n.send_acked(1, "g", GROUP, "chat", ORDINARY);
    assert_eq!(n.send_acked(1, "g", GROUP, "cmd1", Flags::SYNC_ONCE), (ReasonCode::SUCCESS, 1));
    assert_eq!(n.take_messages(2), [("g".to_owned(), "alice".to_owned(), 1), ("g".to_owned(), "alice".to_owned(), 1)]);
    assert_eq!(n.conversations("bob")[0].unread, 1, "a command must not count as unread");
    n.send_acked(1, "bob", 1, "cmd2", Flags::SYNC_ONCE);
    let list = n.commands("bob");
    assert_eq!(list.len(), 2, "{list:?}");
    assert!(list.iter().all(|(c, s)| c.ends_with("____cmd") && *s == 1));
    assert_eq!(n.commands("bob").len(), 2, "commands must be returned until they are acknowledged");
    // `CommandAck` acknowledges the commands that the last sync returned. The server must remember them across a crash.
    n = n.crash_and_restart();
    n.log_in(1, 1, "alice");
    n.log_in(0, 2, "bob");
    assert_eq!(n.call(CommandAck { uid: "bob".into(), device: None }), ApiResponse::Done);
    assert_eq!(n.commands("bob"), []);
    n.send_acked(1, "g", GROUP, "cmd3", Flags::SYNC_ONCE);
    n = n.crash_and_restart();
    assert_eq!(n.commands("bob"), [("g____cmd".to_owned(), 2)]);
    // A member who joins later does not get earlier commands.
    n.change_list("g", GROUP, ListKind::Members, ListChange::Add(texts(&["dora"])));
    assert_eq!(n.commands("dora"), []);
    assert!(n.conversations("alice").iter().all(|c| *c.channel_id == *"g"), "a command must not create a conversation");
}

#[test]
fn backend_sends_to_channels_users_and_subscriber_lists() {
    let mut n = node_with_group(2);
    let send_to = |channel: &str, kind| SendRequest {
        channel_id: channel.into(),
        channel_type: kind,
        payload: "hi".into(),
        wait: true,
        ..SendRequest::default()
    };
    let sent = n.api_send(send_to("g", GROUP));
    assert_eq!((sent.reason, sent.seq, sent.client_msg_no.len()), (ReasonCode::SUCCESS, 1, 33));
    assert_eq!(n.take_messages(2), [("g".to_owned(), String::new(), 1)]);
    let keyed_send = SendRequest { client_msg_no: "same".into(), ..send_to("g", GROUP) };
    assert_eq!(n.api_send(keyed_send.clone()), n.api_send(keyed_send), "a resend must be deduplicated");
    let sent = n.api_send(send_to("alice", 1));
    assert_eq!(sent.seq, 1);
    n.take_frames(2);
    assert_eq!(n.take_messages(1).last(), Some(&("____system".to_owned(), String::new(), 1)));
    let batch = ApiRequest::SendBatch(SendBatch {
        from_uid: "carol".into(),
        subscribers: texts(&["alice", "b@d", "bob"]),
        flags: ORDINARY,
        payload: "all".into(),
    });
    assert_eq!(n.call(batch), ApiResponse::SentBatch(vec![("b@d".into(), ReasonCode::CHANNEL_ID_ERROR)]));
    assert_eq!(n.take_messages(2), [("carol".to_owned(), "carol".to_owned(), 1)]);
    n.take_frames(1);
    // Send a stored command to a list of subscribers. Offline subscribers get it when they sync.
    let list = SendRequest {
        subscribers: texts(&["bob", "dora"]),
        flags: Flags::SYNC_ONCE,
        payload: "do".into(),
        wait: true,
        ..SendRequest::default()
    };
    assert_eq!(n.api_send(list.clone()).seq, 1);
    assert_eq!(n.api_send(list.clone()).seq, 2);
    let received = n.take_messages(2);
    assert_eq!(received.len(), 2);
    assert!(received.iter().all(|(c, _, _)| !c.contains("cmd")), "{received:?}");
    assert_eq!(n.commands("dora").len(), 2);
    assert_eq!(n.conversations("dora"), []);
    // A transient command reaches only online subscribers.
    let transient = SendRequest { flags: Flags::SYNC_ONCE.with(Flags::NO_PERSIST), ..list };
    assert_eq!(n.api_send(transient).seq, 0);
    assert_eq!(n.take_messages(2), [("systemcmdonline".to_owned(), String::new(), 0)]);
    assert_eq!(n.take_messages(1), []);
}

#[test]
fn messages_are_found_by_seq_id_and_client_msg_no() {
    let mut n = node_with_group(2);
    n.send_acked(1, "g", GROUP, "one", ORDINARY);
    n.send_acked(2, "g", GROUP, "two", ORDINARY);
    let locator = ChannelLocator::new(Actor::from_login_uid("alice"), "g", GROUP);
    let mut find = |seqs: &[u64], ids: &[i64], msg_nos: &[&str]| {
        let request = ApiRequest::FindMessages(FindMessages {
            locator: locator.clone(),
            seqs: seqs.to_vec(),
            ids: ids.to_vec(),
            client_msg_nos: texts(msg_nos),
            from_uid: "".into(),
        });
        let ApiResponse::Messages(page) = n.call(request) else { panic!() };
        page.messages.iter().map(|m| (m.client_msg_no.to_string(), m.message_id)).collect::<Vec<_>>()
    };
    let all = find(&[2, 1, 9], &[], &[]);
    assert_eq!(all.iter().map(|(msg_no, _)| msg_no.as_str()).collect::<Vec<_>>(), ["two", "one"]);
    assert_eq!(find(&[1], &[all[0].1, 5], &["one", "none"]), [all[1].clone(), all[0].clone(), all[1].clone()]);
    let ApiResponse::Messages(last) = n.call(LastMessage { locator: locator.clone() }) else { panic!() };
    assert_eq!((last.end, last.messages.len(), last.messages[0].seq), (2, 1, 2));
    let ApiResponse::Messages(empty) =
        n.call(LastMessage { locator: ChannelLocator { channel_id: "x".into(), ..locator } })
    else {
        panic!()
    };
    assert_eq!((empty.end, empty.messages.len()), (0, 0));
}

#[test]
fn large_member_list_is_paged_and_all_members_receive() {
    let mut n = Node::new(config(2));
    let mut uids: Vec<Text> = (0..1_700).map(|i| Text::from(format!("m{i:04}"))).collect();
    n.log_in(0, 1, "m0000");
    n.log_in(1, 2, "m0700");
    n.log_in(0, 3, "m1699");
    assert_eq!(n.change_list("big", GROUP, ListKind::Members, ListChange::Add(uids.clone())), ApiResponse::Done);
    assert_eq!(n.send_acked(1, "big", GROUP, "1", ORDINARY), (ReasonCode::SUCCESS, 1));
    assert_eq!((n.take_messages(2).len(), n.take_messages(3).len(), n.take_messages(1).len()), (1, 1, 0));
    let mut listed_uids = Vec::new();
    loop {
        let after = listed_uids.last().cloned().unwrap_or_default();
        let page = n.call(ReadList { channel: channel_key("big", GROUP), list: ListKind::Members, after, limit: 600 });
        let ApiResponse::List(ListPage { entries, more }) = page else { panic!() };
        listed_uids.extend(entries.into_iter().map(|e| e.uid));
        if !more {
            break;
        }
    }
    assert_eq!(listed_uids, uids);
    // Replacing the list takes effect immediately.
    uids.truncate(1_100);
    assert_eq!(n.change_list("big", GROUP, ListKind::Members, ListChange::Set(uids)), ApiResponse::Done);
    assert_eq!(n.send_acked(1, "big", GROUP, "2", ORDINARY), (ReasonCode::SUCCESS, 2));
    assert_eq!((n.take_messages(2).len(), n.take_messages(3).len()), (1, 0));
    assert_eq!(n.send_acked(3, "big", GROUP, "3", ORDINARY).0, ReasonCode::SUBSCRIBER_NOT_EXIST);
    let rows = |n: &Node, table: u8| n.disk.0.keys().filter(|(f, k)| *f == Family::Meta && k[2] == table).count();
    assert_eq!(
        (rows(&n, table::MEMBERS), rows(&n, table::OBSOLETE_LIST)),
        (1_100, 0),
        "the rows of the replaced list must be deleted"
    );
}

#[test]
fn transient_messages_are_authorized_and_not_stored() {
    let mut n = node_with_group(2);
    assert_eq!(n.send_acked(1, "g", GROUP, "t", Flags::NO_PERSIST), (ReasonCode::SUCCESS, 0));
    assert_eq!(n.take_messages(2), [("g".to_owned(), "alice".to_owned(), 0)]);
    assert_eq!(n.send_acked(3, "g", GROUP, "t", Flags::NO_PERSIST).0, ReasonCode::SUBSCRIBER_NOT_EXIST);
    let sync =
        MessageSync { channel_id: "g".into(), channel_type: GROUP, ..MessageSync::new(Actor::from_login_uid("alice")) };
    let ApiResponse::Messages(page) = n.call(sync) else { panic!() };
    assert_eq!(page.messages.len(), 0);
}

#[test]
fn sign_out_and_ban_disconnect_user() {
    let mut n = node_with_group(2);
    let online = |n: &mut Node| match n.call(OnlineStatus { uids: texts(&["alice", "bob", "offline"]) }) {
        ApiResponse::Online(list) => list.into_iter().map(|d| d.uid.to_string()).collect::<Vec<_>>(),
        other => panic!("{other:?}"),
    };
    assert_eq!(online(&mut n), ["alice", "bob"]);
    n.take_frames(1);
    assert_eq!(n.call(QuitDevices { uid: "alice".into(), flags: vec![0, 1, 2] }), ApiResponse::Done);
    assert!(matches!(n.take_frames(1).as_slice(), [Frame::Disconnect(d)] if d.reason == ReasonCode::CONNECT_KICK));
    assert_eq!(online(&mut n), ["bob"]);
    n.set_flags("dora", 1, ChannelFlags { ban: true, ..ChannelFlags::default() });
    n.connect(0, 9, "dora", "d");
    assert!(matches!(n.take_frames(9).as_slice(), [Frame::ConnAck(c)] if c.reason == ReasonCode::BAN));
    let token =
        ApiRequest::SetToken(SetToken { uid: "dora".into(), token: "t".into(), device_flag: 0, device_level: 0 });
    assert_eq!(n.call(token), ApiResponse::Refused(wukong_core::error::Refusal::Reason(ReasonCode::BAN)));
    // A ban disconnects the user. A send ban does not.
    n.take_frames(2);
    n.set_flags("bob", 1, ChannelFlags { send_ban: true, ..ChannelFlags::default() });
    assert_eq!((n.take_frames(2), online(&mut n)), (vec![], vec!["bob".to_owned()]));
    n.set_flags("bob", 1, ChannelFlags { ban: true, ..ChannelFlags::default() });
    assert!(matches!(n.take_frames(2).as_slice(), [Frame::Disconnect(d)] if d.reason == ReasonCode::CONNECT_KICK));
    assert!(online(&mut n).is_empty());
    n.set_flags("bob", 1, ChannelFlags::default());
    n.log_in(0, 10, "bob");
    assert_eq!(online(&mut n), ["bob"]);
}

#[test]
fn ban_keeps_tokens_and_full_sign_out_revokes_them() {
    let mut n = Node::new(wukong_core::ShardConfig { token_auth: true, ..config(2) });
    let flags = [0, 3, 200, 255];
    for device_flag in flags {
        let token =
            ApiRequest::SetToken(SetToken { uid: "ann".into(), token: "t".into(), device_flag, device_level: 1 });
        assert_eq!(n.call(token), ApiResponse::Done);
    }
    let login = |n: &mut Node, conn: u64, device_flag| {
        n.open(conn as usize % 2, conn);
        let device = format!("d{device_flag}");
        n.send_bytes(conn, &crate::support::connect_frame_with_flag(device_flag, "ann", &device, "t"));
        match n.take_frames(conn).as_slice() {
            [Frame::ConnAck(c)] => c.reason,
            other => panic!("{other:?}"),
        }
    };
    let logins = |n: &mut Node, first: u64| {
        let conns = (first..).zip(flags);
        conns.map(|(conn, flag)| login(n, conn, flag)).collect::<Vec<_>>()
    };
    let kicked = |n: &mut Node, first: u64| {
        let conns = (first..).take(flags.len());
        conns.filter(|c| matches!(n.take_frames(*c).as_slice(), [Frame::Disconnect(_)])).count()
    };
    assert_eq!(logins(&mut n, 1), [ReasonCode::SUCCESS; 4]);
    n.set_flags("ann", 1, ChannelFlags { ban: true, ..ChannelFlags::default() });
    assert_eq!(kicked(&mut n, 1), 4);
    assert_eq!(logins(&mut n, 11), [ReasonCode::BAN; 4]);
    n.set_flags("ann", 1, ChannelFlags::default());
    assert_eq!(logins(&mut n, 21), [ReasonCode::SUCCESS; 4]);
    assert_eq!(n.call(QuitDevices { uid: "ann".into(), flags: (0..=255).collect() }), ApiResponse::Done);
    assert_eq!(kicked(&mut n, 21), 4);
    assert_eq!(logins(&mut n, 31), [ReasonCode::AUTH_FAIL; 4]);
}

#[test]
fn outbox_entry_stays_until_the_membership_row_is_committed() {
    let mut n = Node::new(config(2));
    let (channel, member) = (channel_key(&n.uid_on_shard(0, "group"), GROUP), n.uid_on_shard(1, "member"));
    n.hold_writes = true;
    let request = ChangeList { channel, list: ListKind::Members, change: ListChange::Add(texts(&[&member])) };
    assert_eq!(n.call_on_shard(0, request.into()), None);
    while n.held_writes.front().expect("the member's shard must write the row").0 == 0 {
        n.sync_next_write();
    }
    assert_eq!((n.counter("outbox_completed"), n.responses.len()), (0, 0));
    n.release_writes();
    assert_eq!((n.counter("outbox_completed"), n.responses.pop()), (1, Some(ApiResponse::Done)));
}
