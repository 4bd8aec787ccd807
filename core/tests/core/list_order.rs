//! Tests that conflicting changes of a channel's list take effect in the order in which their calls arrived.

use crate::support::{Node, SECOND, config};
use wukong_core::Input;
use wukong_core::api::{ApiResponse, ChangeList, ListChange, ReadList};
use wukong_core::error::Refusal;
use wukong_core::ids::{CallId, ChannelKey};
use wukong_core::store::lists::ListKind;
use wukong_proto::Text;

fn group() -> ChannelKey {
    ChannelKey { id: "g".into(), kind: 2 }
}

fn uids(names: &[&str]) -> Vec<Text> {
    names.iter().map(|name| Text::from(*name)).collect()
}

/// Starts all `changes` of a group with the members "a" and "b" before any of them can read the group. Returns the
/// number of loads that the calls have started by then, and the members at the end.
fn apply_concurrently(changes: Vec<ListChange>) -> (usize, Vec<Text>) {
    let mut n = Node::new(config(1));
    let request = |change| ChangeList { channel: group(), list: ListKind::Members, change };
    n.request(request(ListChange::Add(uids(&["a", "b"]))));
    n.hold_loads = true;
    let count = changes.len();
    for (call, change) in (1..).zip(changes) {
        n.feed_and_run(0, Input::Call { call: CallId(call), request: request(change).into() });
    }
    let loads = n.loads.len();
    n.hold_loads = false;
    n.run_until_idle();
    assert_eq!(std::mem::take(&mut n.responses), vec![ApiResponse::Done; count]);
    let page = n.request(ReadList { channel: group(), list: ListKind::Members, after: Text::EMPTY, limit: 100 });
    (loads, page.entries.into_iter().map(|entry| entry.uid).collect())
}

#[test]
fn slow_addition_does_not_undo_later_removal() {
    let (add, remove) = (ListChange::Add(uids(&["d", "c"])), ListChange::Remove(uids(&["c"])));
    assert_eq!(apply_concurrently(vec![add.clone(), remove.clone()]).1, uids(&["a", "b", "d"]));
    assert_eq!(apply_concurrently(vec![ListChange::Set(uids(&["c", "e"])), remove.clone()]).1, uids(&["e"]));
    assert_eq!(apply_concurrently(vec![add.clone(), remove, add]).1, uids(&["a", "b", "c", "d"]));
}

#[test]
fn changes_of_different_users_run_concurrently() {
    let (add, remove) = (ListChange::Add(uids(&["c"])), ListChange::Remove(uids(&["a"])));
    let (loads_of_one, _) = apply_concurrently(vec![add.clone()]);
    assert_eq!(apply_concurrently(vec![add, remove]), (loads_of_one + 1, uids(&["b", "c"])));
}

#[test]
fn conflicting_changes_are_proposed_without_waiting_for_commits() {
    let mut n = Node::new(config(1));
    let request = |change| ChangeList { channel: group(), list: ListKind::Members, change };
    n.request(request(ListChange::Add(uids(&["a", "b"]))));
    let entries = n.counter("slot_entries");
    n.hold_writes = true;
    let (add, remove) = (ListChange::Add(uids(&["b"])), ListChange::Remove(uids(&["b"])));
    for (call, change) in (1..).zip([remove.clone(), add, remove]) {
        n.feed_and_run(0, Input::Call { call: CallId(call), request: request(change).into() });
    }
    assert_eq!(n.counter("slot_entries"), entries + 3);
    n.release_writes();
    assert_eq!(std::mem::take(&mut n.responses), vec![ApiResponse::Done; 3]);
    let page = n.request(ReadList { channel: group(), list: ListKind::Members, after: Text::EMPTY, limit: 100 });
    assert_eq!(page.entries.into_iter().map(|entry| entry.uid).collect::<Vec<_>>(), uids(&["a"]));
}

#[test]
fn changes_wait_for_outcome_of_replacement_that_has_timed_out() {
    let mut n = Node::new(config(1));
    let request = |change| ChangeList { channel: group(), list: ListKind::Members, change };
    n.request(request(ListChange::Add(uids(&["a"]))));
    n.hold_writes = true;
    n.feed_and_run(0, Input::Call { call: CallId(1), request: request(ListChange::Set(uids(&["b"]))).into() });
    n.advance(5 * SECOND);
    for (call, change) in (2..).zip([ListChange::Add(uids(&["c", "d"])), ListChange::Remove(uids(&["c"]))]) {
        n.feed_and_run(0, Input::Call { call: CallId(call), request: request(change).into() });
    }
    let entries = n.counter("slot_entries");
    n.advance(6 * SECOND);
    assert_eq!(std::mem::take(&mut n.responses), [ApiResponse::Refused(Refusal::Timeout)]);
    assert_eq!(n.counter("slot_entries"), entries, "an edit of the replaced list would be retried in any order");
    n.release_writes();
    assert_eq!(std::mem::take(&mut n.responses), vec![ApiResponse::Done; 2]);
    let page = n.request(ReadList { channel: group(), list: ListKind::Members, after: Text::EMPTY, limit: 100 });
    assert_eq!(page.entries.into_iter().map(|entry| entry.uid).collect::<Vec<_>>(), uids(&["b", "d"]));
}

#[test]
fn change_that_is_unblocked_shortly_before_its_deadline_is_rejected() {
    let mut n = Node::new(config(1));
    let request = |change| ChangeList { channel: group(), list: ListKind::Members, change };
    n.request(request(ListChange::Add(uids(&["a"]))));
    n.hold_writes = true;
    for (call, change) in (1..).zip([ListChange::Set(uids(&["b"])), ListChange::Add(uids(&["c"]))]) {
        n.feed_and_run(0, Input::Call { call: CallId(call), request: request(change).into() });
    }
    n.advance(8 * SECOND);
    n.release_writes();
    let responses = std::mem::take(&mut n.responses);
    let expected = [ApiResponse::Done, ApiResponse::Refused(Refusal::Busy)];
    assert!(expected.iter().all(|response| responses.contains(response)), "{responses:?}");
    let page = n.request(ReadList { channel: group(), list: ListKind::Members, after: Text::EMPTY, limit: 100 });
    assert_eq!(page.entries.into_iter().map(|entry| entry.uid).collect::<Vec<_>>(), uids(&["b"]));
}
