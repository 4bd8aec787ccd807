//! Tests lookups in a list that is replaced, and whose old entries are deleted, while a load is in flight.

use crate::support::{Node, SECOND, config};
use wukong_core::Input;
use wukong_core::api::retention::{FindUserLists, UserLists};
use wukong_core::api::{ApiResponse, ChangeList, ListChange};
use wukong_core::ids::channel::person_key;
use wukong_core::ids::{CallId, slot_of};
use wukong_core::store::lists::ListKind;
use wukong_proto::ReasonCode;

/// More loads than any of the tested requests needs.
const LOADS_MAX: usize = 10;

/// Replaces the deny list of "bob". Each list contains "ann".
fn block_ann_and(n: &mut Node, other: &str) {
    let change = ListChange::Set(vec!["ann".into(), other.into()]);
    let request = ChangeList { channel: person_key(&"bob".into()), list: ListKind::Denied, change }.into();
    n.feed_and_run(0, Input::Call { call: CallId(1), request });
    n.advance(SECOND / 10);
}

/// Starts a request, completes `loads` of its loads, and replaces the list before the next one reads the store.
fn replace_list_during(start: impl FnOnce(&mut Node), loads: usize) -> Node {
    let mut n = Node::new(config(1));
    n.log_in(0, 1, "ann");
    block_ann_and(&mut n, "cat");
    n.hold_loads = true;
    start(&mut n);
    for _ in 0..loads {
        n.complete_next_load();
        n.run_until_idle();
    }
    let delayed = std::mem::take(&mut n.loads);
    n.hold_loads = false;
    block_ann_and(&mut n, "dan");
    n.loads.extend(delayed);
    n.advance(SECOND / 10);
    assert_eq!(n.responses.extract_if(.., |response| *response == ApiResponse::Done).count(), 2);
    n
}

#[test]
fn blocked_sender_stays_blocked() {
    for loads in 0..LOADS_MAX {
        let mut n = replace_list_during(|n| n.send(1, "bob", "m1", "你好"), loads);
        assert_eq!(n.take_acks(1)[0].0, ReasonCode::IN_BLACKLIST, "after {loads} loads");
    }
}

#[test]
fn erasure_finds_the_list() {
    for loads in 0..LOADS_MAX {
        let request = FindUserLists { slot: slot_of("bob", config(1).slots), uid: "ann".into(), after: None };
        let n =
            replace_list_during(|n| n.feed_and_run(0, Input::Call { call: CallId(9), request: request.into() }), loads);
        let found = UserLists { lists: vec![(person_key(&"bob".into()), ListKind::Denied)], next: None };
        assert_eq!(n.responses, [ApiResponse::UserLists(found)], "after {loads} loads");
    }
}
