//! Tests that a group accepts and pushes messages although a change of its members overlaps each of its loads.

use crate::support::{Node, config, group_send};
use wukong_core::Input;
use wukong_core::api::{ApiResponse, ChangeList, ListChange};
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

/// Completes `change` while the earlier loads stay in flight.
fn change_during_loads(n: &mut Node, change: ListChange) {
    let earlier = n.loads.len();
    n.feed_and_run(0, Input::Call { call: CallId(1), request: change_members(change).into() });
    while n.complete_load_at(earlier) {
        n.run_until_idle();
    }
    assert_eq!(std::mem::take(&mut n.responses), [ApiResponse::Done]);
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
