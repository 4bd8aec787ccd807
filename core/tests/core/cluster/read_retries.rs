//! Tests a slot's storage reads (loads) that complete or are retried after the slot's log, rows or leader have changed.
//!
//! A slot scans a table in *pages*, with one load per page. The tests configure very small pages, so that a scan needs
//! several loads.

use super::failover::set_token_call;
use super::interrupted_work::{has_rows, write_entries};
use super::leases::{call_all, slot_leader};
use super::{Cluster, Family, TICK, keys};
use crate::support::SECOND;
use wukong_core::Input;
use wukong_core::api::{ApiRequest, ChangeList, ListChange, TransferSlot};
use wukong_core::ids::{CallId, ChannelKey, NodeId, SlotId};
use wukong_core::store::lists::ListKind;
use wukong_core::store::{Load, Query};

const SLOT: SlotId = SlotId(0);

fn has_user_row(c: &mut Cluster, n: usize, uid: &str) -> bool {
    let contains_uid = |key: &[u8]| key.windows(uid.len()).any(|part| part == uid.as_bytes());
    c.node(n).disk.0.keys().any(|(family, key)| *family == Family::Meta && contains_uid(key))
}

/// Returns the start key if `load` reads a page of `table`.
fn page_start_key(load: &Load, table: u8) -> Option<&[u8]> {
    load.queries.iter().find_map(|query| match query {
        Query::Range { from, to, .. } if *to == keys::table_end(SLOT, table) => Some(&from[..]),
        _ => None,
    })
}

/// Runs the cluster for one second and completes all loads except those that match `should_hold`.
fn run_one_second(c: &mut Cluster, should_hold: &impl Fn(&Load) -> bool) {
    run_for(c, SECOND, should_hold);
}

/// Like [`run_one_second`], but for `ns` nanoseconds.
fn run_for(c: &mut Cluster, ns: u64, should_hold: &impl Fn(&Load) -> bool) {
    (0..3).for_each(|n| c.node(n).hold_loads = true);
    for _ in 0..ns / TICK {
        c.advance(TICK);
        while let Some((n, index)) =
            (0..3).find_map(|n| Some((n, c.node(n).loads.iter().position(|l| !should_hold(&l.2))?)))
        {
            c.node(n).complete_load_at(index);
            c.run_until_idle();
        }
    }
}

/// Transfers the slot from the node with index `from` to the node with index `to`. Loads that match `should_hold` stay
/// held.
fn transfer(c: &mut Cluster, from: usize, to: usize, should_hold: &impl Fn(&Load) -> bool) {
    let request = ApiRequest::TransferSlot(TransferSlot { slot: SLOT, to: NodeId(to as u16 + 1) });
    c.node(from).feed(0, Input::Call { call: CallId(1), request });
    run_for(c, SECOND / 4, should_hold);
    assert_eq!(slot_leader(c, SLOT), Some(to));
}

#[test]
fn log_truncated_during_read_retry_is_not_reported_as_corrupt() {
    // Fail each load of the boot sequence in turn. The first load is skipped, because its failure halts the shard.
    for completed_loads in 1..12 {
        let mut c = Cluster::with_config(3, 1, |config| config.page_sizes.slot_log = 2);
        let old_leader = c.wait_for_leader();
        c.freeze(old_leader);
        write_entries(&mut c, old_leader, 6);
        c.crash(old_leader);
        let new_leader = c.wait_for_leader();
        c.node(new_leader).feed_and_run(0, set_token_call("later"));
        c.advance(SECOND);
        c.start_with(old_leader, |node| node.hold_loads = true);
        for _ in 0..completed_loads {
            c.node(old_leader).complete_next_load();
            c.run_until_idle();
        }
        c.node(old_leader).fail_loads();
        c.node(old_leader).hold_loads = false;
        c.heal();
        c.advance(5 * SECOND);
        assert!(has_user_row(&mut c, old_leader, "later"), "after {completed_loads} reads");
    }
}

#[test]
fn corrupt_row_replaced_by_snapshot_does_not_stop_slot() {
    let mut c = Cluster::with_config(3, 1, |config| (config.slot_log_suffix, config.slot_log_max) = (2, 2));
    let leader = c.wait_for_leader();
    let follower = (leader + 1) % 3;
    let row = keys::record(SLOT, &ChannelKey { id: "first".into(), kind: 1 });
    c.node(follower).hold_loads = true;
    c.node(leader).feed_and_run(0, set_token_call("first"));
    c.advance(TICK);
    c.node(follower).unreadable_prefix = Some((Family::Meta, row.to_vec()));
    (0..3).filter(|n| *n != follower).for_each(|n| c.partition(n, follower));
    write_entries(&mut c, leader, 20);
    c.heal();
    c.advance(3 * SECOND);
    c.node(follower).complete_next_load();
    c.node(follower).unreadable_prefix = None;
    c.node(follower).hold_loads = false;
    c.advance(3 * SECOND);
    c.node(leader).feed_and_run(0, set_token_call("later"));
    c.advance(3 * SECOND);
    assert!(has_user_row(&mut c, follower, "later"));
}

#[test]
fn dirty_channel_page_is_retried_despite_reads_of_earlier_epoch() {
    let mut c = Cluster::with_config(3, 1, |config| config.page_sizes.dirty = 1);
    c.advance(2 * SECOND);
    for id in ["a", "b"] {
        let row = keys::dirty(SLOT, &ChannelKey { id: id.into(), kind: 2 });
        c.node(1).disk.0.insert((Family::Raft, row.to_vec()), Vec::new());
    }
    let should_hold = |load: &Load| page_start_key(load, keys::table::DIRTY).is_some();
    for (from, to) in [(0, 1), (1, 0), (0, 1)] {
        transfer(&mut c, from, to, &should_hold);
    }
    // Node 1 has become the leader twice, so it has started two scans of the table of dirty (recently written)
    // channels. Let the scan of the earlier epoch reach its second page, then fail the first page of the current
    // epoch's scan.
    let current_load = c.node(1).loads.pop_back().expect("a load must be held");
    while c
        .node(1)
        .loads
        .iter()
        .all(|l| page_start_key(&l.2, keys::table::DIRTY) == page_start_key(&current_load.2, keys::table::DIRTY))
    {
        assert!(c.node(1).complete_next_load());
        c.run_until_idle();
    }
    let start = page_start_key(&current_load.2, keys::table::DIRTY).map(<[u8]>::to_vec);
    c.node(1).loads = [current_load].into();
    c.node(1).fail_loads();
    run_one_second(&mut c, &should_hold);
    assert!(c.node(1).loads.iter().any(|l| page_start_key(&l.2, keys::table::DIRTY) == start.as_deref()));
}

#[test]
fn page_requested_in_earlier_epoch_does_not_make_sweep_skip_lists() {
    let mut c = Cluster::with_config(3, 1, |config| config.page_sizes.sweep = 1);
    c.advance(2 * SECOND);
    let channel = |n| ChannelKey { id: format!("team{n}").into(), kind: 2 };
    let change =
        |n, change| ApiRequest::ChangeList(ChangeList { channel: channel(n), list: ListKind::Allowed, change });
    call_all(&mut c, 0, (0..5).map(|n| change(n, ListChange::Add(vec!["u".into()]))).collect());
    // Replace the five allow lists, which makes the old lists *obsolete*. A background *sweep* deletes obsolete lists.
    // To delay it, hold all reads of the table of obsolete lists and all reads of the lists' rows.
    let is_list_page = |load: &Load| page_start_key(load, keys::table::OBSOLETE_LIST).is_some();
    let should_hold =
        |load: &Load| is_list_page(load) || matches!(load.queries[..], [Query::Range { .. }, Query::Get { .. }]);
    run_one_second(&mut c, &should_hold);
    for n in 0..5 {
        c.node(0).feed(0, Input::Call { call: CallId(n), request: change(n, ListChange::Set(Vec::new())) });
    }
    run_one_second(&mut c, &should_hold);
    let complete_newest_page = |c: &mut Cluster| {
        let index = c.node(1).loads.iter().rposition(|l| is_list_page(&l.2)).expect("a page read must be held");
        c.node(1).complete_load_at(index);
    };
    transfer(&mut c, 0, 1, &should_hold);
    // No read may be held for 3 s, because its node would then be impaired and refuse transfers.
    while c.node(0).complete_next_load() {}
    complete_newest_page(&mut c);
    run_for(&mut c, SECOND * 6 / 10, &should_hold);
    transfer(&mut c, 1, 0, &should_hold);
    // The second page arrives while node 1 is not the leader, and node 1 requests the third page.
    complete_newest_page(&mut c);
    run_for(&mut c, SECOND * 6 / 10, &should_hold);
    transfer(&mut c, 0, 1, &should_hold);
    // Complete the first page of the current epoch, then the third page of the earlier epoch.
    complete_newest_page(&mut c);
    (0..3).for_each(|n| c.node(n).hold_loads = false);
    c.advance(10 * SECOND);
    assert!(!has_rows(&mut c, keys::table::OBSOLETE_LIST));
}

#[test]
fn deposed_leader_stops_reading_system_accounts() {
    let mut c = Cluster::new(3, 1);
    c.advance(2 * SECOND);
    let table_end = keys::table_end(SLOT, keys::table::SYSTEM);
    let should_hold =
        |load: &Load| load.queries.iter().any(|q| matches!(q, Query::Range { to, .. } if *to == table_end));
    transfer(&mut c, 0, 1, &should_hold);
    transfer(&mut c, 1, 0, &should_hold);
    assert_eq!(c.node(1).loads.len(), 1, "node 1 must have started a read as the leader");
    c.node(1).fail_loads();
    run_one_second(&mut c, &should_hold);
    run_one_second(&mut c, &should_hold);
    assert_eq!(c.node(1).loads.len(), 0);
}

#[test]
fn dirty_page_that_arrives_after_slot_loss_leaves_no_waiting_channel() {
    let mut c = super::leases::three_node_cluster(1, 1);
    let is_dirty_page = |load: &Load| page_start_key(load, keys::table::DIRTY).is_some();
    for (from, to) in [(0, 2), (1, 1)] {
        c.node(from)
            .feed(0, Input::Call { call: CallId(1), request: TransferSlot { slot: SLOT, to: NodeId(to) }.into() });
        run_for(&mut c, SECOND / 2, &is_dirty_page);
    }
    assert_eq!(slot_leader(&c, SLOT), Some(0));
    let dirty_key = keys::dirty(SLOT, &ChannelKey { id: "g".into(), kind: 2 });
    c.node(1).disk.0.insert((Family::Raft, dirty_key.to_vec()), Vec::new());
    run_one_second(&mut c, &|_| false);
    let counts = c.node(1).shards[0].as_ref().unwrap().view().in_flight();
    assert!(!counts.contains(&("channels waiting for activation", 1)), "{counts:?}");
}
