//! Tests that a channel accepts and pushes messages although a change of a list overlaps each of its loads.

use crate::support::{Node, config, group_send};
use wukong_core::Input;
use wukong_core::api::{ApiRequest, ApiResponse, ChangeList, ListChange, SetSendBan};
use wukong_core::ids::channel::person_key;
use wukong_core::ids::{CallId, ChannelKey};
use wukong_core::store::lists::ListKind;
use wukong_proto::{ReasonCode, Text};

const ALICE: u64 = 1;
/// The connections of the first and the last member in uid order.
const ABE: u64 = 2;
const ZOE: u64 = 3;

pub fn change_members(change: ListChange) -> ChangeList {
    ChangeList { channel: ChannelKey { id: "g".into(), kind: 2 }, list: ListKind::Members, change }
}

/// Returns a node whose group is active, has nothing cached about its members, and waits for each load.
fn node_with_group(page_size: u32) -> Node {
    let mut config = config(1);
    config.page_sizes.members = page_size;
    let mut n = Node::new(config);
    n.log_in(0, ALICE, "alice");
    n.log_in(0, ABE, "Abe");
    n.log_in(0, ZOE, "zoe");
    n.request(change_members(ListChange::Add(["alice", "bob", "carol"].map(Text::from).into())));
    send(&mut n, "first");
    assert_eq!(take_reasons(&mut n), [ReasonCode::SUCCESS]);
    n.request(change_members(ListChange::Set(["Abe", "alice", "zoe"].map(Text::from).into())));
    n.hold_loads = true;
    n.evaluate_loads_early = true;
    n
}

fn send(n: &mut Node, msg_no: &str) {
    n.send_bytes(ALICE, &group_send("g", msg_no));
}

fn take_reasons(n: &mut Node) -> Vec<ReasonCode> {
    n.take_acks(ALICE).into_iter().map(|(reason, ..)| reason).collect()
}

/// Completes `request` while the earlier loads stay in flight.
pub fn call_during_loads(n: &mut Node, request: impl Into<ApiRequest>) {
    let earlier = n.loads.len();
    n.feed_and_run(0, Input::Call { call: CallId(1), request: request.into() });
    while n.complete_load_at(earlier) {
        n.run_until_idle();
    }
    let response = n.responses.pop().expect("the call must have ended");
    assert!(!matches!(response, ApiResponse::Refused(_)), "{response:?}");
}

fn change_during_loads(n: &mut Node, change: ListChange) {
    call_during_loads(n, change_members(change));
}

fn block(owner: &str, uid: &str) -> ChangeList {
    ChangeList { channel: person_key(&owner.into()), list: ListKind::Denied, change: ListChange::Add(vec![uid.into()]) }
}

/// Lets `owner` block another user, and then completes the loads in flight. Does this `rounds` times.
pub fn load_during_blocks(n: &mut Node, owner: &str, rounds: usize) {
    for round in 0..rounds {
        call_during_loads(n, block(owner, &format!("a{round}")));
        while n.complete_next_load() {}
        n.run_until_idle();
    }
}

/// Returns a node on which Alice has sent a message to Zoe, `owner` has then blocked a user, and each load waits.
fn node_with_chat(owner: &str) -> Node {
    let mut n = Node::new(config(1));
    n.log_in(0, ALICE, "alice");
    n.send(ALICE, "zoe", "first", "x");
    assert_eq!(take_reasons(&mut n), [ReasonCode::SUCCESS]);
    n.request(block(owner, "eve"));
    n.hold_loads = true;
    n.evaluate_loads_early = true;
    n
}

/// Completes the loads in flight `rounds` times, each time after another user has joined.
pub fn load_during_joins(n: &mut Node, rounds: usize) {
    for round in 0..rounds {
        change_during_loads(n, ListChange::Add(vec![format!("a{round}").into()]));
        while n.complete_next_load() {}
        n.run_until_idle();
    }
}

#[test]
fn joins_do_not_starve_sends() {
    let mut n = node_with_group(1_000);
    send(&mut n, "second");
    load_during_joins(&mut n, 2);
    assert_eq!(take_reasons(&mut n), [ReasonCode::SUCCESS]);
}

#[test]
fn load_from_before_removal_does_not_authorize_later_send() {
    let mut n = node_with_group(1_000);
    send(&mut n, "before");
    change_during_loads(&mut n, ListChange::Remove(vec!["alice".into()]));
    send(&mut n, "after");
    n.hold_loads = false;
    n.run_until_idle();
    assert_eq!(take_reasons(&mut n), [ReasonCode::SUCCESS, ReasonCode::SUBSCRIBER_NOT_EXIST]);
}

#[test]
fn changes_of_own_lists_do_not_starve_sends() {
    for owner in ["alice", "zoe"] {
        let mut n = node_with_chat(owner);
        n.send(ALICE, "zoe", "second", "x");
        load_during_blocks(&mut n, owner, 4);
        assert_eq!(take_reasons(&mut n), [ReasonCode::SUCCESS], "while {owner} blocks users");
    }
}

#[test]
fn lookup_from_before_change_of_user_does_not_authorize_later_send() {
    let ban = SetSendBan { channel: person_key(&"alice".into()), send_ban: true, expected_version: None };
    let cases: [(_, ApiRequest, _); 2] =
        [("alice", ban.into(), ReasonCode::SEND_BAN), ("zoe", block("zoe", "alice").into(), ReasonCode::IN_BLACKLIST)];
    for (owner, change, reason) in cases {
        let mut n = node_with_chat(owner);
        n.send(ALICE, "zoe", "before", "x");
        // A contact check needs a second load for the list entries.
        if owner == "zoe" {
            n.complete_next_load();
            n.run_until_idle();
        }
        call_during_loads(&mut n, change);
        n.send(ALICE, "zoe", "after", "x");
        n.hold_loads = false;
        n.run_until_idle();
        let mut reasons = take_reasons(&mut n);
        reasons.sort_by_key(|reason| reason.0);
        assert_eq!(reasons, [ReasonCode::SUCCESS, reason]);
    }
}

#[test]
fn list_that_becomes_empty_repeatedly_does_not_starve_sends() {
    let mut n = node_with_group(1_000);
    let deny = |change| ChangeList { list: ListKind::Denied, ..change_members(change) };
    let changes = [ListChange::Add, ListChange::Remove].map(|change| deny(change(vec!["eve".into()])));
    // Each load sees the change that follows its start.
    n.evaluate_loads_early = false;
    call_during_loads(&mut n, changes[0].clone());
    send(&mut n, "second");
    for change in changes.iter().cycle().skip(1).take(4) {
        call_during_loads(&mut n, change.clone());
        while n.complete_next_load() {}
        n.run_until_idle();
    }
    assert_eq!(take_reasons(&mut n), [ReasonCode::SUCCESS]);
}

#[test]
fn joins_do_not_starve_pushes() {
    for page_size in [1_000, 2] {
        let mut n = node_with_group(page_size);
        send(&mut n, "second");
        load_during_joins(&mut n, 40);
        assert_eq!(n.take_recvs(ZOE), [(2, false)], "with pages of {page_size}");
    }
}

#[test]
fn page_from_before_removal_does_not_address_later_message() {
    for rounds in 0..16 {
        let mut n = node_with_group(2);
        send(&mut n, "before");
        load_during_joins(&mut n, rounds);
        change_during_loads(&mut n, ListChange::Remove(vec!["Abe".into()]));
        send(&mut n, "after");
        n.hold_loads = false;
        n.run_until_idle();
        assert_eq!(take_reasons(&mut n), [ReasonCode::SUCCESS; 2]);
        assert!(!n.take_recvs(ABE).contains(&(3, false)), "after {rounds} joins");
    }
}
