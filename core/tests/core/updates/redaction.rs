//! Tests that edits and recalls remove the original payload from the log.

use super::{edit, history_query, message, recall, send, start, texts};
use crate::support::{Node, config};
use core::time::Duration;
use wukong_core::api::ApiResponse;
use wukong_core::api::retention::Selection;
use wukong_core::ids::channel::compose;
use wukong_core::ids::slot_of;
use wukong_core::store::redaction::REDACTED_PAYLOAD;
use wukong_core::store::{Family, Query, Record, keys};

/// Returns a restarted node with the messages "m1" to "m5", and their ids.
fn node_with_messages() -> (Node, Vec<i64>) {
    let mut config = config(1);
    (config.prune_delay, config.page_sizes.find) = (Some(Duration::from_secs(1)), 2);
    let mut n = Node::new(config);
    let ids = send(&mut n, 5);
    n.idle_for_secs(30);
    (n.crash_and_restart(), ids)
}

/// Returns whether each log row is redacted.
fn redacted(n: &Node) -> Vec<bool> {
    let rows = n.disk.0.iter().filter(|((family, _), _)| *family == Family::Log);
    rows.map(|(_, row)| Record::decode(0, &row.clone().into()).unwrap().payload == REDACTED_PAYLOAD).collect()
}

/// Runs `action`, and then `meanwhile` while the first load of log rows is in flight.
fn delay_log_load(n: &mut Node, action: impl FnOnce(&mut Node), meanwhile: impl FnOnce(&mut Node)) {
    let reads_log = |query: &Query| {
        matches!(query, Query::Get { family: Family::Log, .. } | Query::Range { family: Family::Log, .. })
    };
    n.hold_loads = true;
    action(n);
    while !n.loads[0].2.queries.iter().any(reads_log) {
        n.complete_next_load();
        n.run_until_idle();
    }
    let delayed = n.loads.pop_front();
    n.hold_loads = false;
    meanwhile(n);
    n.loads.extend(delayed);
    n.run_until_idle();
}

#[test]
fn replaced_payloads_are_removed_and_resends_are_still_recognized() {
    let (mut n, ids) = node_with_messages();
    for update in [recall(ids[4]), edit(ids[1], 0, "new"), recall(ids[3])] {
        n.request(update);
    }
    n.idle_for_secs(3);
    assert_eq!(redacted(&n), [false, true, false, true, true]);
    n.request(recall(ids[0]));
    n = n.crash_and_restart();
    n.idle_for_secs(3);
    assert_eq!(redacted(&n), [true, true, false, true, true]);
    assert_eq!(send(&mut n, 5), ids);
    let page = n.request(history_query(0, false));
    assert_eq!(texts(&page.messages), ["recalled", "new", "m3", "recalled", "recalled"]);
    assert_eq!(n.request(message("m6")).seq, 6);
}

#[test]
fn read_that_began_before_the_edit_does_not_return_the_redacted_row() {
    let (mut n, ids) = node_with_messages();
    delay_log_load(
        &mut n,
        |n| start(n, history_query(0, false)),
        |n| {
            n.request(edit(ids[0], 0, "new"));
            n.idle_for_secs(2);
            assert!(redacted(n)[0]);
        },
    );
    let Some(ApiResponse::Messages(page)) = n.responses.pop() else { panic!("expected messages") };
    assert_eq!(texts(&page.messages)[0], "new");
}

#[test]
fn redaction_waits_while_the_tables_are_incomplete() {
    let (mut n, ids) = node_with_messages();
    n.request(recall(ids[0]));
    // The installation of a snapshot writes this row last.
    let slot = slot_of(compose("alice", "bob"), n.config.slots);
    let applied = n.disk.0.remove_entry(&(Family::Meta, keys::singleton(slot, keys::table::APPLIED).to_vec()));
    n.idle_for_secs(2);
    assert!(!redacted(&n)[0]);
    n.disk.0.extend(applied);
    n.idle_for_secs(2);
    assert!(redacted(&n)[0]);
}

#[test]
fn failing_redaction_does_not_prevent_pruning() {
    let (mut n, ids) = node_with_messages();
    n.request(recall(ids[0]));
    let update =
        n.disk.0.iter_mut().find(|((family, key), _)| *family == Family::Meta && key[2] == keys::table::MESSAGE_UPDATE);
    update.unwrap().1[0] ^= 0xff;
    crate::erasure::delete(&mut n, Selection::Range { from: 3, to: 3 }, false);
    n.idle_for_secs(10);
    assert_eq!(redacted(&n), [false; 4]);
}

#[test]
fn corrupt_rows_are_skipped_and_retried() {
    let (mut n, ids) = node_with_messages();
    for id in ids {
        n.request(recall(id));
    }
    let flip_first_update = |n: &mut Node| {
        let mut rows = n.disk.0.iter_mut();
        let update = rows.find(|((family, key), _)| *family == Family::Meta && key[2] == keys::table::MESSAGE_UPDATE);
        update.unwrap().1[0] ^= 0xff;
    };
    flip_first_update(&mut n);
    n.unreadable_prefix = n.disk.0.keys().filter(|(family, _)| *family == Family::Log).nth(2).cloned();
    n.idle_for_secs(3);
    assert_eq!(redacted(&n), [false, true, false, true, true]);
    flip_first_update(&mut n);
    n.idle_for_secs(3);
    assert_eq!(redacted(&n), [true, true, false, true, true]);
    n.unreadable_prefix = None;
    n.idle_for_secs(3);
    assert_eq!(redacted(&n), [true; 5]);
}

#[test]
fn redaction_continues_after_a_failed_scan() {
    let (mut n, ids) = node_with_messages();
    for id in ids {
        n.request(recall(id));
    }
    let keys = n.disk.0.keys();
    let mut updates = keys.filter(|(family, key)| *family == Family::Meta && key[2] == keys::table::MESSAGE_UPDATE);
    n.corrupt_rows.extend(updates.nth(1).cloned());
    n.idle_for_secs(3);
    assert_eq!(redacted(&n), [true, false, true, true, true]);
    n.corrupt_rows.clear();
    n.idle_for_secs(3);
    assert_eq!(redacted(&n), [true; 5]);
}

#[test]
fn recall_of_an_old_message_does_not_read_redacted_rows_again() {
    let (mut n, ids) = node_with_messages();
    for positions in [1..5, 0..1] {
        for id in &ids[positions] {
            n.request(recall(*id));
        }
        n.scanned_ranges.clear();
        n.idle_for_secs(5);
    }
    let point_reads = n.scanned_ranges.iter().filter(|(family, from, to)| *family == Family::Log && from == to);
    assert_eq!((point_reads.count(), redacted(&n)), (1, vec![true; 5]));
}
