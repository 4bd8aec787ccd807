//! Tests the removal of replaced lists and the reports of deleted messages, on one node.

use crate::support::{Node, config};
use wukong_core::api::retention::{Deletion, ReadLogStates, Selection};
use wukong_core::api::{ApiRequest, ApiResponse, ChangeList, ListChange};
use wukong_core::ids::channel::compose;
use wukong_core::ids::{ChannelKey, SlotId, slot_of};
use wukong_core::limits;
use wukong_core::page_sizes::limits::SWEEP_ROWS;
use wukong_core::retention_limits::LOG_STATES_WITH_DELETIONS_MAX;
use wukong_core::store::lists::ListKind;
use wukong_core::store::retention::SeqSet;
use wukong_core::store::{Family, keys};

/// A row count that needs several pages to delete.
const MANY: u64 = 700;

fn chat() -> ChannelKey {
    ChannelKey { id: compose("alice", "bob"), kind: 1 }
}

fn node_with_messages() -> Node {
    let mut n = Node::new(config(1));
    n.log_in(0, 1, "alice");
    for i in 1..=MANY {
        n.send(1, "bob", &format!("m{i}"), "old");
        n.run_until_idle();
    }
    assert_eq!(n.take_acks(1).last().map(|a| a.1), Some(MANY));
    n
}

/// Deleted keys leave deletion markers in RocksDB. If the scan for each page started at the first key, it would have to
/// skip the markers of all earlier pages.
#[test]
fn deletion_scans_each_page_only_once() {
    let mut n = Node::new(config(1));
    let channel = ChannelKey { id: "g".into(), kind: 2 };
    for list in [ListKind::Members, ListKind::Allowed, ListKind::Denied] {
        let set =
            |uids| ApiRequest::ChangeList(ChangeList { channel: channel.clone(), list, change: ListChange::Set(uids) });
        let many_uids = (0..MANY).map(|i| format!("u{i}").as_str().into()).collect();
        assert_eq!(n.call(set(many_uids)), ApiResponse::Done);
        n.scanned_ranges.clear();
        assert_eq!(n.call(set(Vec::new())), ApiResponse::Done);
        let (table, _) = keys::list_range(SlotId(0), &channel, list, 0, "");
        let pages = n.scanned_ranges.iter().filter(|(family, from, _)| *family == Family::Meta && from[2] == table[2]);
        let start_keys: Vec<_> = pages.map(|(_, from, _)| from.clone()).collect();
        // Each page of a member list is read twice: to update the membership rows of its users, and to delete it.
        let reads_per_page = if list == ListKind::Members { 2 } else { 1 };
        assert_eq!(start_keys.len() as u64, reads_per_page * MANY.div_ceil(SWEEP_ROWS.into()), "{list:?}");
        assert!(start_keys.is_sorted(), "{list:?}: {start_keys:?}");
    }
}

#[test]
fn deletion_is_retried_after_read_error() {
    let retry_ns = limits::READ_RETRY_INTERVAL.as_nanos() as u64;
    let mut n = Node::new(config(1));
    let channel = ChannelKey { id: "g".into(), kind: 2 };
    let list_prefix =
        keys::list_range(slot_of("g", n.config.slots), &channel, ListKind::Allowed, 0, "").0[..3].to_vec();
    let remaining_rows =
        |n: &Node| n.disk.0.keys().filter(|(f, key)| *f == Family::Meta && key.starts_with(&list_prefix)).count();
    let set = |uids| {
        ApiRequest::ChangeList(ChangeList {
            channel: channel.clone(),
            list: ListKind::Allowed,
            change: ListChange::Set(uids),
        })
    };
    assert_eq!(n.call(set((0..MANY).map(|i| format!("u{i}").as_str().into()).collect())), ApiResponse::Done);
    n.unreadable_prefix = Some((Family::Meta, list_prefix.clone()));
    assert_eq!(n.call(set(Vec::new())), ApiResponse::Done);
    assert_eq!(remaining_rows(&n), MANY as usize);
    n.unreadable_prefix = None;
    n.advance(retry_ns);
    assert_eq!(remaining_rows(&n), 0);
}

/// The search index relies on these states to hide and remove deleted messages.
#[test]
fn log_state_reports_deleted_seqs() {
    let mut n = node_with_messages();
    let channel = chat();
    let states = |n: &mut Node, count| {
        let request =
            ReadLogStates { slot: slot_of(&channel.id, config(1).slots), channels: vec![channel.clone(); count] };
        n.request(request)
    };
    assert_eq!(states(&mut n, limits::LOG_STATES_MAX).len(), limits::LOG_STATES_MAX);
    let mut deletion = Deletion::new(channel.clone(), Selection::Range { from: 3, to: 5 });
    while !deletion.is_done() {
        deletion = n.request(deletion);
    }
    let old = states(&mut n, limits::LOG_STATES_MAX);
    assert_eq!(old.len(), LOG_STATES_WITH_DELETIONS_MAX);
    assert!(old.iter().all(|state| state.generation > 0 && state.deleted == SeqSet::from_iter(3..=5_u64)), "{old:?}");
}

#[test]
fn undecodable_outbox_row_is_reported() {
    let mut n = Node::new(config(1));
    n.disk.0.insert((Family::Meta, keys::outbox_entry(SlotId(0), 1).to_vec()), b"corrupt".to_vec());
    assert_eq!((n.store_failures, n.crash_and_restart().store_failures), (0, 1));
}
