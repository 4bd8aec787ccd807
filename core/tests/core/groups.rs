//! Groups, their lists, commands, conversations and devices, as clients and back ends see them.

use crate::support::{Node, SECOND, config};
use wukong_core::api::{
    ApiAnswer, ApiRequest, Conversation, ConversationSync, CursorMove, ListChange, MessageSync, Place, SendRequest,
    Sent,
};
use wukong_core::ids::{ChannelKey, slot_of};
use wukong_core::limits;
use wukong_core::store::Family;
use wukong_core::store::keys::{self, table};
use wukong_core::store::lists::{ChannelFlags, List};
use wukong_proto::{Flags, Frame, ReasonCode, Send, Setting, Text};

const GROUP: u8 = 2;

fn texts(uids: &[&str]) -> Vec<Text> {
    uids.iter().map(|u| Text::from(*u)).collect()
}

fn key(id: &str, kind: u8) -> ChannelKey {
    ChannelKey { id: id.into(), kind }
}

trait Backend {
    fn list(&mut self, id: &str, kind: u8, list: List, change: ListChange) -> ApiAnswer;
    fn flags(&mut self, id: &str, kind: u8, flags: ChannelFlags);
    fn say(&mut self, conn: u64, id: &str, kind: u8, no: &str, flags: Flags) -> (ReasonCode, u64);
    fn got(&mut self, conn: u64) -> Vec<(String, String, u64)>;
    fn conversations(&mut self, uid: &str) -> Vec<Conversation>;
    fn commands(&mut self, uid: &str) -> Vec<(String, u64)>;
    fn sent(&mut self, send: SendRequest) -> Sent;
}

impl Backend for Node {
    fn list(&mut self, id: &str, kind: u8, list: List, change: ListChange) -> ApiAnswer {
        self.call(ApiRequest::ChangeList { channel: key(id, kind), list, change })
    }

    fn flags(&mut self, id: &str, kind: u8, flags: ChannelFlags) {
        assert_eq!(self.call(ApiRequest::SetChannel { channel: key(id, kind), flags }), ApiAnswer::Done);
    }

    /// Sends as the client on `conn`; the answer's reason and seq.
    fn say(&mut self, conn: u64, id: &str, kind: u8, no: &str, flags: Flags) -> (ReasonCode, u64) {
        let send = Send {
            flags,
            setting: Setting::NO_ENCRYPT,
            client_seq: 1,
            client_msg_no: no.into(),
            channel_id: id.into(),
            channel_type: kind,
            payload: bytes::Bytes::copy_from_slice(no.as_bytes()),
            ..Send::default()
        };
        let mut out = bytes::BytesMut::new();
        wukong_proto::encode_send(&send, 5, &mut out).unwrap();
        self.bytes(conn, &out);
        let acks = self.acks(conn);
        assert_eq!(acks.len(), 1, "one ack for {no}");
        (acks[0].0, acks[0].1)
    }

    /// Channel, sender and seq of what a client received.
    fn got(&mut self, conn: u64) -> Vec<(String, String, u64)> {
        let recv = |f| match f {
            Frame::Recv(r) => Some((r.channel_id.to_string(), r.from_uid.to_string(), r.message_seq)),
            _ => None,
        };
        self.take(conn).into_iter().filter_map(recv).collect()
    }

    fn conversations(&mut self, uid: &str) -> Vec<Conversation> {
        let query = ConversationSync { uid: uid.into(), msg_count: 10, ..ConversationSync::default() };
        match self.call(ApiRequest::ConversationSync(query)) {
            ApiAnswer::Conversations(list) => list,
            other => panic!("{other:?}"),
        }
    }

    fn commands(&mut self, uid: &str) -> Vec<(String, u64)> {
        match self.call(ApiRequest::CommandSync { uid: uid.into(), limit: 0 }) {
            ApiAnswer::Commands(list, _) => list.into_iter().map(|(c, r)| (c.id.to_string(), r.seq)).collect(),
            other => panic!("{other:?}"),
        }
    }

    fn sent(&mut self, send: SendRequest) -> Sent {
        match self.call(ApiRequest::Send(send.into())) {
            ApiAnswer::Sent(sent) => sent,
            other => panic!("{other:?}"),
        }
    }
}

/// A node with a group of alice and bob, who are connected, and carol, who is connected and not a member.
fn group(shards: u8) -> Node {
    let mut n = Node::new(config(shards));
    for (conn, uid) in [(1, "alice"), (2, "bob"), (3, "carol")] {
        let shard = conn as usize % usize::from(shards);
        n.connected(shard, conn, uid);
    }
    assert_eq!(n.list("g", GROUP, List::Members, ListChange::Add(texts(&["alice", "bob"]))), ApiAnswer::Done);
    n
}

const PLAIN: Flags = Flags(0);

#[test]
fn members_speak_and_hear_and_others_do_not() {
    for shards in [1, 3] {
        let mut n = group(shards);
        assert_eq!(n.say(1, "g", GROUP, "hello", PLAIN), (ReasonCode::SUCCESS, 1));
        assert_eq!(n.got(2), [("g".to_owned(), "alice".to_owned(), 1)]);
        assert_eq!(n.got(1), []);
        assert_eq!(n.got(3), []);
        assert_eq!(n.say(3, "g", GROUP, "let me in", PLAIN), (ReasonCode::SUBSCRIBER_NOT_EXIST, 0));
        assert_eq!(n.say(3, "nowhere", GROUP, "hm", PLAIN), (ReasonCode::CHANNEL_NOT_EXIST, 0));
        // Added, then spoken to: they hear it.
        n.list("g", GROUP, List::Members, ListChange::Add(texts(&["carol"])));
        assert_eq!(n.say(1, "g", GROUP, "welcome", PLAIN), (ReasonCode::SUCCESS, 2));
        assert_eq!(n.got(3), [("g".to_owned(), "alice".to_owned(), 2)]);
        assert_eq!(n.say(3, "g", GROUP, "thanks", PLAIN), (ReasonCode::SUCCESS, 3));
        // Removed: from then on neither.
        n.list("g", GROUP, List::Members, ListChange::Remove(texts(&["carol"])));
        n.take(2);
        assert_eq!(n.say(3, "g", GROUP, "bye", PLAIN).0, ReasonCode::SUBSCRIBER_NOT_EXIST);
        assert_eq!(n.say(1, "g", GROUP, "gone", PLAIN), (ReasonCode::SUCCESS, 4));
        assert_eq!((n.got(3), n.got(2).len()), (vec![], 1));
    }
}

#[test]
fn every_refusal_has_its_reason_in_order() {
    let mut n = group(2);
    n.list("g", GROUP, List::Denied, ListChange::Add(texts(&["bob"])));
    assert_eq!(n.say(2, "g", GROUP, "1", PLAIN).0, ReasonCode::IN_BLACKLIST);
    n.list("g", GROUP, List::Denied, ListChange::Remove(texts(&["bob"])));
    assert_eq!(n.say(2, "g", GROUP, "2", PLAIN).0, ReasonCode::SUCCESS);
    n.list("g", GROUP, List::Allowed, ListChange::Set(texts(&["alice"])));
    assert_eq!(n.say(2, "g", GROUP, "3", PLAIN).0, ReasonCode::NOT_IN_WHITELIST);
    assert_eq!(n.say(1, "g", GROUP, "4", PLAIN).0, ReasonCode::SUCCESS);
    n.list("g", GROUP, List::Allowed, ListChange::Set(Vec::new()));
    assert_eq!(n.say(2, "g", GROUP, "5", PLAIN).0, ReasonCode::SUCCESS);
    let flag = |f: fn(&mut ChannelFlags)| {
        let mut flags = ChannelFlags::default();
        f(&mut flags);
        flags
    };
    n.flags("g", GROUP, flag(|f| f.send_ban = true));
    assert_eq!(n.say(2, "g", GROUP, "6", PLAIN).0, ReasonCode::SEND_BAN);
    n.flags("g", GROUP, flag(|f| f.ban = true));
    assert_eq!(n.say(2, "g", GROUP, "7", PLAIN).0, ReasonCode::BAN);
    assert_eq!(n.say(2, "g", GROUP, "7c", Flags::SYNC_ONCE).0, ReasonCode::BAN, "commands do not get around it");
    let system = SendRequest {
        channel_id: "g".into(),
        channel_type: GROUP,
        payload: "x".into(),
        wait: true,
        ..SendRequest::default()
    };
    assert_eq!(n.sent(system.clone()).reason, ReasonCode::BAN);
    assert_eq!(n.call(ApiRequest::Disband { channel: key("g", GROUP) }), ApiAnswer::Done);
    n.flags("g", GROUP, flag(|f| f.disband = true));
    assert_eq!(n.say(1, "g", GROUP, "8", PLAIN).0, ReasonCode::DISBAND);
    assert_eq!(n.sent(system.clone()).reason, ReasonCode::DISBAND);
    n.flags("g", GROUP, ChannelFlags::default());
    assert_eq!(n.say(1, "g", GROUP, "9", PLAIN).0, ReasonCode::SUCCESS);
    n.list("g", GROUP, List::Denied, ListChange::Add(texts(&["alice", "____system"])));
    assert_eq!(n.sent(system).reason, ReasonCode::SUCCESS, "lists do not hold for the server");
    // The sender's own record.
    n.flags("alice", 1, flag(|f| f.send_ban = true));
    assert_eq!(n.say(1, "bob", 1, "10", PLAIN).0, ReasonCode::SEND_BAN);
}

#[test]
fn a_person_denies_and_allows_who_writes_to_them() {
    for shards in [1, 4] {
        let mut n = group(shards);
        assert_eq!(n.say(1, "bob", 1, "1", PLAIN).0, ReasonCode::SUCCESS);
        n.list("bob", 1, List::Denied, ListChange::Add(texts(&["alice"])));
        assert_eq!(n.say(1, "bob", 1, "2", PLAIN).0, ReasonCode::IN_BLACKLIST);
        assert_eq!(n.say(2, "alice", 1, "3", PLAIN).0, ReasonCode::SUCCESS, "the other way is free");
        n.list("bob", 1, List::Denied, ListChange::Set(Vec::new()));
        assert_eq!(n.say(1, "bob", 1, "4", PLAIN).0, ReasonCode::SUCCESS);
        // A system account is not stopped, and may be written to by anyone.
        n.list("bob", 1, List::Denied, ListChange::Set(texts(&["alice"])));
        n.call(ApiRequest::ChangeSystemUids { uids: texts(&["alice"]), add: true });
        assert_eq!(n.say(1, "bob", 1, "5", PLAIN).0, ReasonCode::SUCCESS);
        assert_eq!(n.call(ApiRequest::SystemUids), ApiAnswer::Uids(texts(&["alice"])));
        n.call(ApiRequest::ChangeSystemUids { uids: texts(&["alice"]), add: false });
        assert_eq!(n.say(1, "bob", 1, "6", PLAIN).0, ReasonCode::IN_BLACKLIST);
    }
    let mut strict = Node::new(wukong_core::ShardConfig { person_whitelist: true, ..config(2) });
    strict.connected(0, 1, "alice");
    assert_eq!(strict.say(1, "bob", 1, "1", PLAIN).0, ReasonCode::NOT_IN_WHITELIST);
    strict.list("bob", 1, List::Allowed, ListChange::Add(texts(&["alice"])));
    assert_eq!(strict.say(1, "bob", 1, "2", PLAIN).0, ReasonCode::SUCCESS);
    strict.list("bob", 1, List::Allowed, ListChange::Remove(texts(&["alice"])));
    assert_eq!(strict.say(1, "bob", 1, "3", PLAIN).0, ReasonCode::NOT_IN_WHITELIST);
    strict.flags("bob", 1, ChannelFlags { allow_stranger: true, ..ChannelFlags::default() });
    assert_eq!(strict.say(1, "bob", 1, "4", PLAIN).0, ReasonCode::SUCCESS);
}

#[test]
fn a_group_is_in_its_members_lists_with_their_own_unread_counts() {
    let mut n = group(2);
    for no in ["1", "2", "3"] {
        n.say(1, "g", GROUP, no, PLAIN);
    }
    let unread = |n: &mut Node, uid: &str| n.conversations(uid).iter().map(|c| c.unread).collect::<Vec<_>>();
    assert_eq!((unread(&mut n, "alice"), unread(&mut n, "bob"), unread(&mut n, "carol")), (vec![0], vec![3], vec![]));
    // Who joins has no backlog; joining again marks nothing read.
    n.list("g", GROUP, List::Members, ListChange::Add(texts(&["carol", "bob"])));
    assert_eq!((unread(&mut n, "carol"), unread(&mut n, "bob")), (vec![0], vec![3]));
    let mv = |n: &mut Node, to| {
        let (uid, channel_id) = ("bob".into(), "g".into());
        assert_eq!(n.call(ApiRequest::MoveCursor { uid, channel_id, channel_type: GROUP, to }), ApiAnswer::Done);
    };
    mv(&mut n, CursorMove::Clear);
    assert_eq!(unread(&mut n, "bob"), [0]);
    mv(&mut n, CursorMove::Unread(2));
    assert_eq!(unread(&mut n, "bob"), [2]);
    mv(&mut n, CursorMove::Unread(100));
    assert_eq!(unread(&mut n, "bob"), [3]);
    mv(&mut n, CursorMove::Delete);
    assert_eq!(unread(&mut n, "bob"), [0_u64; 0], "hidden until something new is said");
    n.say(1, "g", GROUP, "4", PLAIN);
    let list = n.conversations("bob");
    assert_eq!((list[0].unread, list[0].recents.len()), (1, 1));
    // Who leaves loses the conversation.
    n.list("g", GROUP, List::Members, ListChange::Remove(texts(&["bob"])));
    assert_eq!(unread(&mut n, "bob"), [0_u64; 0]);
    n.list("g", GROUP, List::Members, ListChange::Add(texts(&["bob"])));
    assert_eq!(
        n.call(ApiRequest::ConversationChannels { uid: "bob".into() }),
        ApiAnswer::Channels(vec![key("g", GROUP)])
    );
    let by = ApiRequest::SyncByChannels {
        uid: "bob".into(),
        channels: vec![("nix".into(), GROUP), ("g".into(), GROUP)],
        msg_count: 0,
    };
    let ApiAnswer::Conversations(list) = n.call(by) else { panic!() };
    assert_eq!(
        list.iter().map(|c| (c.channel_id.to_string(), c.recents.len())).collect::<Vec<_>>(),
        [("nix".to_owned(), 0), ("g".to_owned(), 4)]
    );
}

/// Whatever took bob's conversation away: when they are back it is there at once, and nobody has to write first.
#[test]
fn who_comes_back_has_the_group_with_its_messages_and_the_commands_that_waited() {
    let (add, remove) = (ListChange::Add(texts(&["bob"])), ListChange::Remove(texts(&["bob"])));
    let set = |uids: &[&str]| ListChange::Set(texts(uids));
    let denied = [
        (add.clone(), remove.clone()),
        (add.clone(), set(&[])),
        (add.clone(), set(&["carol"])),
        (set(&["bob", "carol"]), remove.clone()),
        (set(&["bob"]), set(&["carol", "dora"])),
    ];
    let left = [(List::Members, remove.clone(), add.clone(), 0), (List::Members, remove, set(&["alice", "bob"]), 0)];
    // All is unread after a deny list, as the reference has it, also what they had read.
    let cases = denied.into_iter().map(|(away, back)| (List::Denied, away, back, 4)).chain(left);
    for (at, (list, away, back, unread)) in cases.enumerate() {
        let mut n = group(1 + at as u8 % 3);
        n.connected(0, 4, "dora");
        for no in ["1", "2", "3"] {
            n.say(1, "g", GROUP, no, PLAIN);
        }
        n.say(1, "g", GROUP, "cmd1", Flags::SYNC_ONCE);
        let to = CursorMove::Clear;
        n.call(ApiRequest::MoveCursor { uid: "bob".into(), channel_id: "g".into(), channel_type: GROUP, to });
        n.list("g", GROUP, list, away);
        n.say(1, "g", GROUP, "4", PLAIN);
        assert!(n.conversations("bob").is_empty() && n.commands("bob").is_empty(), "case {at}: they are away");
        n.list("g", GROUP, list, back);
        let found = n.conversations("bob");
        let found: Vec<_> = found.iter().map(|c| (&*c.channel_id, c.unread, c.recents.len())).collect();
        assert_eq!(found, [("g", unread, 4)], "case {at}");
        assert_eq!(n.commands("bob"), [("g____cmd".to_owned(), 1)], "case {at}");
        assert!(n.conversations("dora").is_empty(), "case {at}: nobody else is let in");
    }
    // The same when all are removed, and who is added again has nothing unread.
    let mut n = group(2);
    n.say(1, "g", GROUP, "1", PLAIN);
    n.list("g", GROUP, List::Members, set(&[]));
    assert!(n.conversations("bob").is_empty());
    n.list("g", GROUP, List::Members, add);
    assert_eq!(n.conversations("bob").iter().map(|c| (c.unread, c.recents.len())).collect::<Vec<_>>(), [(0, 1)]);
}

/// The members could not be read, and before they are read again the group has changed: whoever waits for them still gets them.
#[test]
fn a_message_is_not_late_because_its_members_could_not_be_read() {
    // Few are kept in memory, many are read for each push.
    for others in [0, 600] {
        let mut n = group(2);
        let many = (0..others).map(|i| format!("u{i}").as_str().into()).chain(texts(&["alice"])).collect();
        n.list("g", GROUP, List::Members, ListChange::Add(many));
        let hello = || SendRequest {
            channel_id: "g".into(),
            channel_type: GROUP,
            payload: "hi".into(),
            wait: true,
            ..SendRequest::default()
        };
        for (at, change) in [("carol", "dora"), ("eve", "fred")].into_iter().enumerate() {
            // The second time the many are known to be many: then it is a page of the push that fails.
            if others == 0 || at == 0 {
                n.list("g", GROUP, List::Members, ListChange::Add(texts(&[change.0])));
            }
            n.got(2);
            let (members, _) = keys::listed_range(slot_of("g", n.config.slots), &key("g", GROUP), List::Members, 0, "");
            n.unreadable = Some((Family::Meta, members[..members.len() - 8].to_vec()));
            assert_eq!(n.sent(hello()).reason, ReasonCode::SUCCESS);
            assert_eq!(n.got(2), [], "{others}, {at}: nobody knows who it is for");
            n.unreadable = None;
            n.list("g", GROUP, List::Members, ListChange::Add(texts(&[change.1])));
            n.pass(limits::READ_RETRY.as_nanos() as u64);
            assert_eq!(n.got(2), [("g".to_owned(), String::new(), at as u64 + 1)], "{others} others");
        }
    }
}

#[test]
fn membership_rows_that_a_crash_interrupts_follow_after_it() {
    let mut n = group(3);
    n.say(1, "g", GROUP, "1", PLAIN);
    for uid in ["u1", "u2", "u3", "u4", "u5"] {
        n.hold = true;
        let (list, change) = (List::Members, ListChange::Add(texts(&[uid])));
        let shard = n.home("g");
        n.input(
            shard,
            wukong_core::Input::Call {
                call: wukong_core::ids::CallId(77),
                request: ApiRequest::ChangeList { channel: key("g", GROUP), list, change },
            },
        );
        // The change is committed; of the rows that it owes none is.
        n.sync_one();
        n = n.crash();
        n.pass(3 * SECOND);
        let member = {
            let list = n.call(ApiRequest::ReadList {
                channel: key("g", GROUP),
                list: List::Members,
                after: Text::default(),
                limit: 100,
            });
            let ApiAnswer::List { entries, .. } = list else { panic!() };
            entries.iter().any(|e| *e.uid == *uid)
        };
        assert_eq!(n.conversations(uid).len(), usize::from(member), "{uid}");
    }
}

#[test]
fn commands_have_their_own_log_and_wait_for_who_is_away() {
    let mut n = group(2);
    n.say(1, "g", GROUP, "chat", PLAIN);
    assert_eq!(n.say(1, "g", GROUP, "cmd1", Flags::SYNC_ONCE), (ReasonCode::SUCCESS, 1));
    assert_eq!(n.got(2), [("g".to_owned(), "alice".to_owned(), 1), ("g".to_owned(), "alice".to_owned(), 1)]);
    assert_eq!(n.conversations("bob")[0].unread, 1, "a command is not unread");
    n.say(1, "bob", 1, "cmd2", Flags::SYNC_ONCE);
    let list = n.commands("bob");
    assert_eq!(list.len(), 2, "{list:?}");
    assert!(list.iter().all(|(c, s)| c.ends_with("____cmd") && *s == 1));
    assert_eq!(n.commands("bob").len(), 2, "until they are acknowledged");
    // What was handed out is known after a crash, too.
    n = n.crash();
    n.connected(1, 1, "alice");
    n.connected(0, 2, "bob");
    assert_eq!(n.call(ApiRequest::CommandAck { uid: "bob".into() }), ApiAnswer::Done);
    assert_eq!(n.commands("bob"), []);
    n.say(1, "g", GROUP, "cmd3", Flags::SYNC_ONCE);
    n = n.crash();
    assert_eq!(n.commands("bob"), [("g____cmd".to_owned(), 2)]);
    // Who joins later does not get older ones; who is only in a pair gets none of the group's.
    n.list("g", GROUP, List::Members, ListChange::Add(texts(&["dora"])));
    assert_eq!(n.commands("dora"), []);
    assert!(n.conversations("alice").iter().all(|c| *c.channel_id == *"g"), "a command makes no conversation");
}

#[test]
fn a_back_end_sends_to_channels_people_and_lists() {
    let mut n = group(2);
    let to = |channel: &str, kind| SendRequest {
        channel_id: channel.into(),
        channel_type: kind,
        payload: "hi".into(),
        wait: true,
        ..SendRequest::default()
    };
    let sent = n.sent(to("g", GROUP));
    assert_eq!((sent.reason, sent.seq, sent.client_msg_no.len()), (ReasonCode::SUCCESS, 1, 33));
    assert_eq!(n.got(2), [("g".to_owned(), String::new(), 1)]);
    let once = SendRequest { client_msg_no: "same".into(), ..to("g", GROUP) };
    assert_eq!(n.sent(once.clone()), n.sent(once), "sent twice, stored once");
    let sent = n.sent(to("alice", 1));
    assert_eq!(sent.seq, 1);
    n.take(2);
    assert_eq!(n.got(1).last(), Some(&("____system".to_owned(), String::new(), 1)));
    let batch = ApiRequest::SendBatch {
        from_uid: "carol".into(),
        subscribers: texts(&["alice", "b@d", "bob"]),
        flags: PLAIN,
        payload: "all".into(),
    };
    assert_eq!(n.call(batch), ApiAnswer::SentBatch(vec![("b@d".into(), ReasonCode::CHANNEL_ID_ERROR)]));
    assert_eq!(n.got(2), [("carol".to_owned(), "carol".to_owned(), 1)]);
    n.take(1);
    // A command to a list, stored; who is away gets it later.
    let list = SendRequest {
        subscribers: texts(&["bob", "dora"]),
        flags: Flags::SYNC_ONCE,
        payload: "do".into(),
        wait: true,
        ..SendRequest::default()
    };
    assert_eq!(n.sent(list.clone()).seq, 1);
    assert_eq!(n.sent(list.clone()).seq, 2);
    let got = n.got(2);
    assert_eq!(got.len(), 2);
    assert!(got.iter().all(|(c, _, _)| !c.contains("cmd")), "{got:?}");
    assert_eq!(n.commands("dora").len(), 2);
    assert_eq!(n.conversations("dora"), []);
    // Only to who is there.
    let now = SendRequest { flags: Flags::SYNC_ONCE.with(Flags::NO_PERSIST), ..list };
    assert_eq!(n.sent(now).seq, 0);
    assert_eq!(n.got(2), [("systemcmdonline".to_owned(), String::new(), 0)]);
    assert_eq!(n.got(1), []);
}

#[test]
fn messages_are_found_by_seq_id_and_number() {
    let mut n = group(2);
    n.say(1, "g", GROUP, "one", PLAIN);
    n.say(2, "g", GROUP, "two", PLAIN);
    let at = Place { login_uid: "alice".into(), channel_id: "g".into(), channel_type: GROUP };
    let mut find = |seqs: &[u64], ids: &[i64], numbers: &[&str]| {
        let request = ApiRequest::FindMessages {
            at: at.clone(),
            seqs: seqs.to_vec(),
            ids: ids.to_vec(),
            client_msg_nos: texts(numbers),
        };
        let ApiAnswer::Messages(page) = n.call(request) else { panic!() };
        page.messages.iter().map(|m| (m.client_msg_no.to_string(), m.message_id)).collect::<Vec<_>>()
    };
    let all = find(&[2, 1, 9], &[], &[]);
    assert_eq!(all.iter().map(|(no, _)| no.as_str()).collect::<Vec<_>>(), ["two", "one"]);
    assert_eq!(find(&[1], &[all[0].1, 5], &["one", "none"]), [all[1].clone(), all[0].clone(), all[1].clone()]);
    let ApiAnswer::Messages(last) = n.call(ApiRequest::LastMessage { at: at.clone() }) else { panic!() };
    assert_eq!((last.end, last.messages.len(), last.messages[0].seq), (2, 1, 2));
    let ApiAnswer::Messages(none) = n.call(ApiRequest::LastMessage { at: Place { channel_id: "x".into(), ..at } })
    else {
        panic!()
    };
    assert_eq!((none.end, none.messages.len()), (0, 0));
}

#[test]
fn many_members_are_paged_and_everybody_hears() {
    let mut n = Node::new(config(2));
    let mut uids: Vec<Text> = (0..1_700).map(|i| Text::from(format!("m{i:04}"))).collect();
    n.connected(0, 1, "m0000");
    n.connected(1, 2, "m0700");
    n.connected(0, 3, "m1699");
    assert_eq!(n.list("big", GROUP, List::Members, ListChange::Add(uids.clone())), ApiAnswer::Done);
    assert_eq!(n.say(1, "big", GROUP, "1", PLAIN), (ReasonCode::SUCCESS, 1));
    assert_eq!((n.got(2).len(), n.got(3).len(), n.got(1).len()), (1, 1, 0));
    let mut seen = Vec::new();
    loop {
        let after = seen.last().cloned().unwrap_or_default();
        let page = n.call(ApiRequest::ReadList { channel: key("big", GROUP), list: List::Members, after, limit: 600 });
        let ApiAnswer::List { entries, more } = page else { panic!() };
        seen.extend(entries.into_iter().map(|e| e.uid));
        if !more {
            break;
        }
    }
    assert_eq!(seen, uids);
    // Another list takes its place at once.
    uids.truncate(1_100);
    assert_eq!(n.list("big", GROUP, List::Members, ListChange::Set(uids)), ApiAnswer::Done);
    assert_eq!(n.say(1, "big", GROUP, "2", PLAIN), (ReasonCode::SUCCESS, 2));
    assert_eq!((n.got(2).len(), n.got(3).len()), (1, 0));
    assert_eq!(n.say(3, "big", GROUP, "3", PLAIN).0, ReasonCode::SUBSCRIBER_NOT_EXIST);
    let rows = |n: &Node, table: u8| n.disk.0.keys().filter(|(f, k)| *f == Family::Meta && k[2] == table).count();
    assert_eq!((rows(&n, table::MEMBERS), rows(&n, table::DEAD)), (1_100, 0), "the list before is swept");
}

#[test]
fn channels_that_have_settled_make_room() {
    let mut n = Node::new(wukong_core::ShardConfig { channels_max: 8, ..config(1) });
    n.connected(0, 1, "alice");
    for i in 0..8 {
        assert_eq!(n.say(1, &format!("peer{i}"), 1, "x", PLAIN).0, ReasonCode::SUCCESS);
    }
    assert_eq!(n.say(1, "one more", 1, "x", PLAIN).0, ReasonCode::RATE_LIMIT, "all are busy");
    n.idle(25);
    for i in 8..16 {
        assert_eq!(n.say(1, &format!("peer{i}"), 1, "x", PLAIN).0, ReasonCode::SUCCESS, "{i}");
    }
    assert_eq!(n.channels(), 8);
    n.idle(25);
    assert_eq!(n.say(1, "peer0", 1, "y", PLAIN), (ReasonCode::SUCCESS, 2), "who left is read again");
}

#[test]
fn transient_messages_are_judged_and_leave_no_trace() {
    let mut n = group(2);
    assert_eq!(n.say(1, "g", GROUP, "t", Flags::NO_PERSIST), (ReasonCode::SUCCESS, 0));
    assert_eq!(n.got(2), [("g".to_owned(), "alice".to_owned(), 0)]);
    assert_eq!(n.say(3, "g", GROUP, "t", Flags::NO_PERSIST).0, ReasonCode::SUBSCRIBER_NOT_EXIST);
    let sync = MessageSync {
        login_uid: "alice".into(),
        channel_id: "g".into(),
        channel_type: GROUP,
        ..MessageSync::default()
    };
    let ApiAnswer::Messages(page) = n.call(ApiRequest::MessageSync(sync)) else { panic!() };
    assert_eq!(page.messages.len(), 0);
}

#[test]
fn devices_quit_and_banned_people_are_out() {
    let mut n = group(2);
    let online = |n: &mut Node| match n.call(ApiRequest::OnlineStatus { uids: texts(&["alice", "bob", "nobody"]) }) {
        ApiAnswer::Online(list) => list.into_iter().map(|d| d.uid.to_string()).collect::<Vec<_>>(),
        other => panic!("{other:?}"),
    };
    assert_eq!(online(&mut n), ["alice", "bob"]);
    n.take(1);
    assert_eq!(n.call(ApiRequest::QuitDevices { uid: "alice".into(), flags: vec![0, 1, 2] }), ApiAnswer::Done);
    assert!(matches!(n.take(1).as_slice(), [Frame::Disconnect(d)] if d.reason == ReasonCode::CONNECT_KICK));
    assert_eq!(online(&mut n), ["bob"]);
    n.flags("dora", 1, ChannelFlags { ban: true, ..ChannelFlags::default() });
    n.connect(0, 9, "dora", "d");
    assert!(matches!(n.take(9).as_slice(), [Frame::ConnAck(c)] if c.reason == ReasonCode::BAN));
    let token = ApiRequest::SetToken { uid: "dora".into(), token: "t".into(), device_flag: 0, device_level: 0 };
    assert_eq!(n.call(token), ApiAnswer::Refused(wukong_core::error::Refusal::Reason(ReasonCode::BAN)));
    // Who is connected is signed out by it; who may only not send stays.
    n.take(2);
    n.flags("bob", 1, ChannelFlags { send_ban: true, ..ChannelFlags::default() });
    assert_eq!((n.take(2), online(&mut n)), (vec![], vec!["bob".to_owned()]));
    n.flags("bob", 1, ChannelFlags { ban: true, ..ChannelFlags::default() });
    assert!(matches!(n.take(2).as_slice(), [Frame::Disconnect(d)] if d.reason == ReasonCode::CONNECT_KICK));
    assert!(online(&mut n).is_empty());
    n.flags("bob", 1, ChannelFlags::default());
    n.connected(0, 10, "bob");
    assert_eq!(online(&mut n), ["bob"]);
}

#[test]
fn a_ban_keeps_the_tokens_and_signing_out_everywhere_takes_them_all() {
    let mut n = Node::new(wukong_core::ShardConfig { token_auth: true, ..config(2) });
    let flags = [0, 3, 200, 255];
    for device_flag in flags {
        let token = ApiRequest::SetToken { uid: "ann".into(), token: "t".into(), device_flag, device_level: 1 };
        assert_eq!(n.call(token), ApiAnswer::Done);
    }
    let login = |n: &mut Node, conn: u64, device_flag| {
        n.open(conn as usize % 2, conn);
        let device = format!("d{device_flag}");
        n.bytes(conn, &crate::support::connect_frame_of(device_flag, "ann", &device, "t"));
        match n.take(conn).as_slice() {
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
        conns.filter(|c| matches!(n.take(*c).as_slice(), [Frame::Disconnect(_)])).count()
    };
    assert_eq!(logins(&mut n, 1), [ReasonCode::SUCCESS; 4]);
    n.flags("ann", 1, ChannelFlags { ban: true, ..ChannelFlags::default() });
    assert_eq!(kicked(&mut n, 1), 4);
    assert_eq!(logins(&mut n, 11), [ReasonCode::BAN; 4]);
    n.flags("ann", 1, ChannelFlags::default());
    assert_eq!(logins(&mut n, 21), [ReasonCode::SUCCESS; 4]);
    assert_eq!(n.call(ApiRequest::QuitDevices { uid: "ann".into(), flags: (0..=255).collect() }), ApiAnswer::Done);
    assert_eq!(kicked(&mut n, 21), 4);
    assert_eq!(logins(&mut n, 31), [ReasonCode::AUTH_FAIL; 4]);
}
