//! Tests pinned messages in a group with the owner Ann, the admin Bob and the member Cat.

use crate::receipts::{erase, message, row_count};
use crate::support::{Node, SECOND, config};
use crate::updates::{chat, recall};
use std::collections::BTreeSet;
use wukong_core::api::retention::{Deletion, RowSubject, Selection};
use wukong_core::api::{
    ApiRequest, ApiResponse, BlockUsers, ChangeGroup, ChangeList, ChannelLocator, GroupOp, GroupPatch, ListChange,
    PinMessage, ReadPins, Role, SendRequest, SetChannel, SetSendBan, UpdateMessage,
};
use wukong_core::config::{FeatureLevels, HistoryVisibility};
use wukong_core::error::{ErrorCode, Refusal};
use wukong_core::ids::{ChannelKey, channel};
use wukong_core::limits::PAYLOAD_MAX;
use wukong_core::store::keys::table;
use wukong_core::store::lists::{ChannelFlags, ListKind};
use wukong_core::store::retention::RetentionRule;
use wukong_core::tables::pins::PINS_MAX;
use wukong_proto::hints::{Hint, HintTopic};
use wukong_proto::{Actor, Frame, ReasonCode, encode_event};

/// The uid that stands for the backend.
const BACKEND: &str = "";

fn refused(code: ErrorCode) -> ApiResponse {
    ApiResponse::Refused(code.into())
}

fn denied(reason: ReasonCode) -> ApiResponse {
    ApiResponse::Refused(Refusal::Reason(reason))
}

pub fn pin(locator: ChannelLocator, message_id: i64) -> PinMessage {
    PinMessage { locator, message_id, is_pinned: true, floor: 0 }
}

struct Team {
    n: Node,
    key: ChannelKey,
}

impl Team {
    fn new() -> Self {
        let mut n = Node::new(config(1));
        // The backend's changes store no notices, so the first message has seq 1.
        let key = ChannelKey { id: "team".into(), kind: 2 };
        let flags = ChannelFlags { history: Some(HistoryVisibility::Joined), ..<_>::default() };
        n.request(SetChannel { channel: key.clone(), flags });
        let mut team = Self { n, key };
        ["ann", "bob", "cat"].into_iter().for_each(|uid| team.change(GroupOp::Add, uid));
        team.change(GroupOp::SetRole(Role::Owner), "ann");
        team.change(GroupOp::SetRole(Role::Admin), "bob");
        team
    }

    fn locator(&self, uid: &str) -> ChannelLocator {
        ChannelLocator::new(Actor::from_login_uid(uid), self.key.id.clone(), self.key.kind)
    }

    fn group_change(&self, op: GroupOp, uid: &str) -> ChangeGroup {
        ChangeGroup { actor: Actor::Backend, channel: self.key.clone(), op, uids: vec![uid.into()] }
    }

    fn change(&mut self, op: GroupOp, uid: &str) {
        self.n.request(self.group_change(op, uid));
    }

    /// Sends a message of Ann, and returns its id.
    fn send(&mut self, configure: impl FnOnce(&mut SendRequest)) -> i64 {
        let mut request = message("ann", (self.key.id.as_str(), self.key.kind));
        configure(&mut request);
        self.n.request(request).message_id
    }

    /// Sends and pins `count` messages, and returns their ids.
    fn fill(&mut self, count: usize) -> Vec<i64> {
        let ids = Vec::from_iter((0..count).map(|_| self.send(|_| {})));
        ids.iter().for_each(|id| assert_eq!(self.pin("ann", *id), ApiResponse::Done));
        ids
    }

    fn pin(&mut self, uid: &str, id: i64) -> ApiResponse {
        self.n.call(pin(self.locator(uid), id))
    }

    fn unpin(&mut self, uid: &str, id: i64) -> ApiResponse {
        self.n.call(PinMessage { is_pinned: false, ..pin(self.locator(uid), id) })
    }

    fn pinned_ids(&mut self, uid: &str) -> Vec<i64> {
        let pins = self.n.request(ReadPins { locator: self.locator(uid), floor: 0 });
        pins.iter().map(|pin| pin.message_id).collect()
    }

    /// Deletes exactly one message.
    fn delete(&mut self, selection: Selection, erase: bool) {
        let mut deletion = Deletion { erase, ..Deletion::new(self.key.clone(), selection) };
        while !deletion.is_done() {
            deletion = self.n.request(deletion);
        }
        assert_eq!(deletion.count, 1, "{deletion:?}");
    }

    /// Starts the requests while the disk stalls, and returns their responses in any order.
    fn race(&mut self, requests: Vec<ApiRequest>) -> Vec<ApiResponse> {
        self.n.hold_writes = true;
        for request in requests {
            assert_eq!(self.n.call_on_shard(0, request), None, "a response must wait for the disk");
        }
        self.n.release_writes();
        std::mem::take(&mut self.n.responses)
    }

    /// Logs `uid` in on connection `conn`, with hints about pins.
    fn follow(&mut self, conn: u64, uid: &str) {
        self.n.log_in(0, conn, uid);
        let mut opt_in = bytes::BytesMut::new();
        encode_event(&HintTopic::Pins.enable_event(true), &mut opt_in).unwrap();
        self.n.send_bytes(conn, &opt_in);
    }

    fn hinted_seqs(&mut self, conn: u64) -> Vec<u64> {
        self.n.advance(SECOND);
        let parse = |frame| if let Frame::Event(event) = frame { Hint::parse(&event) } else { None };
        self.n.take_frames(conn).into_iter().filter_map(parse).map(|(.., hint)| hint.message_seq()).collect()
    }
}

#[test]
fn pins_survive_a_crash_and_a_retry_changes_nothing() {
    let mut t = Team::new();
    let ids = t.fill(3);
    assert_eq!(t.unpin("bob", ids[1]), ApiResponse::Done);
    let read = ReadPins { locator: t.locator("cat"), floor: 0 };
    let pins = t.n.request(read.clone());
    assert_eq!(Vec::from_iter(pins.iter().map(|pin| (pin.message_id, pin.seq))), [(ids[0], 1), (ids[2], 3)]);
    t.n = t.n.crash_and_restart();
    t.n.idle_for_secs(2);
    assert_eq!(t.pin("ann", ids[0]), ApiResponse::Done);
    assert_eq!(t.unpin("bob", ids[1]), ApiResponse::Done);
    assert_eq!(t.n.request(read), pins);
}

#[test]
fn only_admins_who_may_send_change_the_pins_of_a_group() {
    let mut t = Team::new();
    let ids = t.fill(1);
    let id = t.send(|_| {});
    let assert_refused = |t: &mut Team, uid: &str, response: ApiResponse| {
        assert_eq!(t.pin(uid, id), response);
        assert_eq!(t.unpin(uid, ids[0]), response);
    };
    assert_refused(&mut t, "cat", refused(ErrorCode::RoleRequired));
    assert_refused(&mut t, "eve", refused(ErrorCode::ChannelNotAccessible));
    let change = ListChange::Add(vec!["bob".into()]);
    t.n.request(ChangeList { channel: t.key.clone(), list: ListKind::Denied, change });
    assert_refused(&mut t, "bob", denied(ReasonCode::IN_BLACKLIST));
    t.change(GroupOp::Remove, "bob");
    assert_refused(&mut t, "bob", refused(ErrorCode::ChannelNotAccessible));
    t.n.request(SetSendBan { channel: channel::person_key(&"ann".into()), send_ban: true, expected_version: None });
    assert_refused(&mut t, "ann", denied(ReasonCode::SEND_BAN));
    t.n.request(ChangeGroup { uids: Vec::new(), ..t.group_change(GroupOp::Disband, "") });
    assert_eq!(t.pin(BACKEND, id), ApiResponse::Done);
    assert_eq!(t.pinned_ids(BACKEND), [ids[0], id]);
}

#[test]
fn both_users_of_a_direct_chat_pin_until_it_is_erased() {
    let mut n = Node::new(config(2));
    let ids = [(); 2].map(|()| n.request(message("alice", ("bob", 1))).message_id);
    n.request(pin(chat("alice"), ids[0]));
    n.request(pin(chat("bob"), ids[1]));
    assert_eq!(n.request(ReadPins { locator: chat("alice"), floor: 0 }).len(), 2);
    assert_eq!(n.request(ReadPins { locator: chat("alice"), floor: 1 }).len(), 1);
    n.request(BlockUsers { uid: "alice".into(), uids: vec!["bob".into()] });
    assert_eq!(n.call(pin(chat("bob"), ids[1])), denied(ReasonCode::IN_BLACKLIST));
    assert_eq!(row_count(&n, table::PINS), 1);
    erase(&mut n, &RowSubject::User("bob".into()));
    assert_eq!(row_count(&n, table::PINS), 0, "the key names the user");
}

#[test]
fn demoted_admin_loses_the_race() {
    let mut t = Team::new();
    let id = t.send(|_| {});
    let demotion = t.group_change(GroupOp::SetRole(Role::Member), "bob");
    let responses = t.race(vec![demotion.into(), pin(t.locator("bob"), id).into()]);
    assert!(responses.contains(&refused(ErrorCode::RoleRequired)), "{responses:?}");
    assert_eq!(t.pinned_ids("ann"), [0; 0]);
}

#[test]
fn concurrent_pins_fill_exactly_the_free_places() {
    let mut t = Team::new();
    t.fill(PINS_MAX - 1);
    t.delete(Selection::Range { from: 1, to: 1 }, false);
    let ids = [(); 4].map(|()| t.send(|_| {}));
    let responses = t.race(ids.iter().map(|id| pin(t.locator("bob"), *id).into()).collect());
    let count = |expected: ApiResponse| responses.iter().filter(|response| **response == expected).count();
    assert_eq!([count(ApiResponse::Done), count(refused(ErrorCode::TooManyPins))], [2, 2]);
    let pinned = t.pinned_ids("cat");
    assert_eq!(pinned.len(), PINS_MAX);
    assert_eq!(t.pin("bob", pinned[0]), ApiResponse::Done, "a retry needs no place");
}

#[test]
fn repeated_pin_succeeds_if_the_other_attempt_fills_the_list() {
    let mut t = Team::new();
    let ids = t.fill(PINS_MAX);
    let id = t.send(|_| {});
    let attempt = pin(t.locator("bob"), id);
    let unpin = PinMessage { is_pinned: false, ..pin(t.locator("bob"), ids[0]) };
    assert_eq!(t.race(vec![attempt.clone().into(), unpin.into(), attempt.into()]), vec![ApiResponse::Done; 3]);
    assert_eq!(t.pinned_ids("cat"), [&ids[1..], &[id]].concat());
}

#[test]
fn pin_is_gone_with_its_message_and_frees_its_place() {
    let mut t = Team::new();
    let ids = t.fill(PINS_MAX - 1);
    // A retention rule sees only the messages that the stored head row covers.
    t.n.idle_for_secs(30);
    t.delete(Selection::Rule(RetentionRule { count: PINS_MAX as u64 - 2, ..RetentionRule::default() }), false);
    let expiring = t.send(|message| message.expire = 2);
    assert_eq!(t.pin("ann", expiring), ApiResponse::Done);
    t.delete(Selection::Range { from: 2, to: 2 }, false);
    t.delete(Selection::Range { from: 3, to: 3 }, true);
    t.n.request(UpdateMessage { locator: t.locator("ann"), ..recall(ids[3]) });
    t.n.idle_for_secs(3);
    t.n = t.n.crash_and_restart();
    assert_eq!(t.pinned_ids(BACKEND), ids[4..]);
    for id in ids[..4].iter().chain([&expiring]) {
        assert_eq!(t.pin("ann", *id), refused(ErrorCode::MessageNotFound));
    }
    let new_ids = t.fill(5);
    assert_eq!(t.pinned_ids("cat"), [&ids[4..], &new_ids[..]].concat());
    let id = t.send(|_| {});
    assert_eq!(t.pin(BACKEND, id), refused(ErrorCode::TooManyPins));
}

#[test]
fn pins_and_hints_are_hidden_with_their_message() {
    let mut t = Team::new();
    let early = t.send(|_| {});
    t.change(GroupOp::Add, "dan");
    let private = t.send(|message| message.subscribers = vec!["cat".into()]);
    let public = t.send(|_| {});
    let readers = [(1, "bob", [1, 3].as_slice()), (2, "cat", &[1, 2, 3]), (3, "dan", &[3])];
    readers.iter().for_each(|(conn, uid, _)| t.follow(*conn, uid));
    let ids = [early, private, public];
    ids.iter().for_each(|id| assert_eq!(t.pin("ann", *id), ApiResponse::Done));
    for (conn, uid, seqs) in readers {
        assert_eq!(t.hinted_seqs(conn), seqs, "{uid}");
        assert_eq!(t.pinned_ids(uid), Vec::from_iter(seqs.iter().map(|seq| ids[*seq as usize - 1])), "{uid}");
    }
    assert_eq!(t.unpin("bob", private), refused(ErrorCode::MessageNotFound));
    assert_eq!(t.n.call(ReadPins { locator: t.locator("eve"), floor: 0 }), refused(ErrorCode::ChannelNotAccessible));
}

#[test]
fn full_list_gives_up_a_pin_that_the_admin_cannot_see() {
    let mut t = Team::new();
    let early = t.fill(1);
    t.change(GroupOp::Add, "dan");
    t.change(GroupOp::SetRole(Role::Admin), "dan");
    let private = t.send(|message| message.subscribers = vec!["cat".into()]);
    assert_eq!(t.pin("ann", private), ApiResponse::Done);
    let ids = t.fill(PINS_MAX - 2);
    t.n.request(UpdateMessage { locator: t.locator("ann"), ..recall(ids[0]) });
    t.follow(1, "cat");
    // The pin of the recalled message goes first. The new messages have the seqs 51 to 53.
    for (oldest, hinted) in [(early[0], [51].as_slice()), (private, &[52, 1]), (ids[1], &[53, 2])] {
        let id = t.send(|_| {});
        assert_eq!(t.pin("dan", id), ApiResponse::Done);
        assert_eq!(t.pinned_ids("ann")[0], oldest);
        assert_eq!(t.hinted_seqs(1), hinted);
    }
    let id = t.send(|_| {});
    assert_eq!(t.pin("dan", id), refused(ErrorCode::TooManyPins));
    assert_eq!(t.pinned_ids("dan").len(), PINS_MAX);
}

#[test]
fn member_who_rejoins_during_a_read_gets_all_earlier_pins_or_none() {
    let counts = BTreeSet::from_iter((0..20).map(|loads| {
        let mut t = Team::new();
        t.fill(PINS_MAX);
        let patch = GroupPatch { history: Some(HistoryVisibility::Joined), ..GroupPatch::default() };
        t.n.request(ChangeGroup { uids: Vec::new(), ..t.group_change(GroupOp::Update(patch), BACKEND) });
        t.n.hold_loads = true;
        assert_eq!(t.n.call_on_shard(0, ReadPins { locator: t.locator("cat"), floor: 0 }.into()), None);
        for _ in 0..loads {
            t.n.complete_next_load();
            t.n.run_until_idle();
        }
        let (held, early) = (std::mem::take(&mut t.n.loads), t.n.responses.pop());
        t.n.hold_loads = false;
        t.change(GroupOp::Remove, "cat");
        t.change(GroupOp::Add, "cat");
        t.n.loads = held;
        t.n.run_until_idle();
        let Some(ApiResponse::Pins(pins)) = early.or(t.n.responses.pop()) else { panic!("the read has failed") };
        pins.len()
    }));
    assert_eq!(counts, [0, PINS_MAX].into());
}

#[test]
fn largest_messages_stay_pinned() {
    let mut t = Team::new();
    let payload = bytes::Bytes::from(vec![b'x'; PAYLOAD_MAX]);
    let ids = Vec::from_iter((0..25).map(|_| t.send(|message| message.payload = payload.clone())));
    ids.iter().for_each(|id| assert_eq!(t.pin("ann", *id), ApiResponse::Done));
    assert_eq!(t.pinned_ids("cat"), ids);
}

#[test]
fn pins_need_feature_level_2() {
    let mut config = config(1);
    config.levels = FeatureLevels { supported: 2, stored: 1, initial: 1 };
    let mut n = Node::new(config);
    let id = n.request(message("alice", ("bob", 1))).message_id;
    let too_low = ApiResponse::Refused(Refusal::FeatureLevelTooLow { required: 2, active: 1 });
    assert_eq!(n.call(pin(chat("alice"), id)), too_low);
    assert_eq!(n.call(ReadPins { locator: chat("alice"), floor: 0 }), too_low);
}
