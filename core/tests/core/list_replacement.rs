//! Tests the deletion of a replaced list's entries, and the lookups whose loads are in flight during it.

use crate::support::{Node, SECOND, config};
use wukong_core::api::retention::{FindUserLists, UserLists};
use wukong_core::api::{ApiResponse, Authorize, ChangeList, ChannelLocator, ListChange, SetToken};
use wukong_core::ids::channel::person_key;
use wukong_core::ids::{CallId, slot_of};
use wukong_core::store::Family;
use wukong_core::store::access::Action;
use wukong_core::store::lists::ListKind;
use wukong_core::{Input, ShardConfig};
use wukong_proto::{Actor, ReasonCode};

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
        // Unlike a SEND, a call does not repeat its check when a list changes.
        let locator = ChannelLocator::new(Actor::from_login_uid("ann"), "bob", 1);
        let request = Authorize { locator, action: Action::Edit }.into();
        let n = replace_list_during(|n| n.feed_and_run(0, Input::Call { call: CallId(9), request }), loads);
        assert!(matches!(n.responses[..], [ApiResponse::Refused(_)]), "after {loads} loads: {:?}", n.responses);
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

#[test]
fn old_entries_are_not_deleted_while_the_write_queue_is_full() {
    let mut n = Node::new(ShardConfig { queue_divisor: 64, ..config(1) });
    block_ann_and(&mut n, "cat");
    n.failing_scans = Some((Family::Meta, Vec::new()));
    block_ann_and(&mut n, "dan");
    n.hold_writes = true;
    while n.responses.last() == Some(&ApiResponse::Done) {
        let request = SetToken { uid: "ann".into(), token: "x".repeat(16_000).into(), device_flag: 0, device_level: 0 };
        n.feed_and_run(0, Input::Call { call: CallId(2), request: request.into() });
    }
    n.failing_scans = None;
    let held_writes = n.held_writes.len();
    n.advance(SECOND / 2);
    assert_eq!(n.held_writes.len(), held_writes);
    n.release_writes();
    let has_old_entry = |n: &Node| n.disk.0.keys().any(|(_, key)| key.ends_with(b"cat"));
    assert!(has_old_entry(&n));
    n.advance(SECOND);
    assert!(!has_old_entry(&n));
}
