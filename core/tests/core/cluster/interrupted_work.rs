//! Tests that a slot's background work finishes without a leader change, even if one of its steps is delayed or
//! rejected.
//!
//! This work consists of sending snapshots, completing outbox entries (stored updates for other slots), and *sweeps*.
//! An *obsolete list* is a member, allow or deny list that was replaced. A sweep deletes such a list page by page.

use super::failover::{MS, set_token_call};
use super::leases::{call_all, slot_leader, sum_counter, three_node_cluster};
use super::{Cluster, Family, TICK, keys};
use crate::support::SECOND;
use wukong_core::Input;
use wukong_core::api::{ApiRequest, ChangeList, ListChange, TransferSlot};
use wukong_core::ids::{CallId, ChannelKey, NodeId, SlotId, slot_of};
use wukong_core::raft::limits::SNAPSHOT_CATCH_UP_FACTOR;
use wukong_core::store::lists::ListKind;

/// Starts a cluster in which a follower needs a snapshot. The leader's disk reads are held, so it cannot read the
/// snapshot yet. Returns (cluster, leader, follower).
fn cluster_with_pending_snapshot() -> (Cluster, usize, usize) {
    let mut c = Cluster::with_config(3, 1, |config| (config.slot_log_suffix, config.slot_log_max) = (2, 2));
    let leader = c.wait_for_leader();
    let follower = (leader + 1) % 3;
    c.crash(follower);
    write_entries(&mut c, leader, 20);
    c.node(leader).hold_loads = true;
    c.start(follower);
    c.advance(2 * SECOND);
    let take = c.node(leader).loads.iter().position(|(.., load)| load.snapshot.is_some());
    c.node(leader).complete_load_at(take.expect("the leader must request a storage snapshot"));
    c.run_until_idle();
    (c, leader, follower)
}

#[test]
fn late_requests_for_abandoned_snapshot_start_only_one_new_snapshot() {
    let (mut c, leader, follower) = cluster_with_pending_snapshot();
    assert_eq!(snapshot_counts(&c), (1, 0));
    c.delayed.insert((follower, leader));
    c.advance(7 * SECOND);
    c.delayed.clear();
    c.run_until_idle();
    c.node(leader).hold_loads = false;
    c.advance(3 * SECOND);
    assert_eq!(snapshot_counts(&c), (2, 1));
}

pub fn write_entries(c: &mut Cluster, leader: usize, entries: u64) {
    for n in 0..entries {
        c.node(leader).feed_and_run(0, set_token_call(&format!("u{n}")));
        c.advance(TICK);
    }
}

/// Returns the number of snapshots as (started, restored).
pub fn snapshot_counts(c: &Cluster) -> (u64, u64) {
    (
        sum_counter(c, |counters| counters.slot.snapshots_started),
        sum_counter(c, |counters| counters.slot.snapshots_restored),
    )
}

/// Writes `entries` entries on the leader while a follower is restoring a snapshot. Returns (cluster, leader,
/// follower).
fn cluster_after_slow_restore(entries: u64) -> (Cluster, usize, usize) {
    let (mut c, leader, follower) = cluster_with_pending_snapshot();
    (c.node(leader).hold_loads, c.node(follower).hold_loads) = (false, true);
    c.advance(7 * SECOND);
    write_entries(&mut c, leader, entries);
    assert_eq!(snapshot_counts(&c), (1, 0));
    c.node(follower).hold_loads = false;
    c.advance(8 * SECOND);
    (c, leader, follower)
}

#[test]
fn leader_retains_bounded_log_for_follower_restoring_snapshot() {
    // The first factor is `slot_log_max`, as set by `cluster_with_pending_snapshot`.
    let retained_entries = 2 * SNAPSHOT_CATCH_UP_FACTOR;
    assert_eq!(snapshot_counts(&cluster_after_slow_restore(retained_entries * 2).0), (2, 2));
    let (mut c, leader, follower) = cluster_after_slow_restore(retained_entries / 2);
    assert_eq!(snapshot_counts(&c), (1, 1));

    // The follower has caught up, so the leader no longer retains extra entries for it.
    write_entries(&mut c, leader, 5);
    c.crash(follower);
    write_entries(&mut c, leader, retained_entries / 2);
    c.start(follower);
    c.advance(8 * SECOND);
    assert_eq!(snapshot_counts(&c).0, 2);
}

#[test]
fn leader_retains_no_extra_log_for_follower_that_failed_during_snapshot() {
    let (mut c, leader, follower) = cluster_with_pending_snapshot();
    c.crash(follower);
    c.node(leader).hold_loads = false;
    c.advance(6 * SECOND);
    write_entries(&mut c, leader, SNAPSHOT_CATCH_UP_FACTOR);
    c.advance(SECOND);
    let log_prefix = keys::singleton(SlotId(0), keys::table::ENTRY);
    let rows = c.node(leader).disk.0.keys();
    let entries = rows.filter(|(family, key)| *family == Family::Raft && key.starts_with(&log_prefix)).count();
    assert!((1..=6).contains(&entries), "{entries} entries");
}

#[test]
fn rows_of_abandoned_snapshot_are_deleted_after_restart() {
    let mut c = three_node_cluster(1, 1);
    c.crash(2);
    let staged = (Family::Raft, keys::snapshot_row(SlotId(0), b"row").to_vec());
    c.disks[2].0.insert(staged.clone(), b"value".to_vec());
    c.start(2);
    c.advance(2 * SECOND);
    assert!(!c.node(2).disk.0.contains_key(&staged));
}

#[test]
fn follower_gets_channels_quiesced_during_snapshot_restore() {
    let (mut c, leader, follower) = cluster_with_pending_snapshot();
    (c.node(leader).hold_loads, c.node(follower).hold_loads) = (false, true);
    c.advance(7 * SECOND);
    c.log_in(leader, 1, "alice");
    assert_eq!(c.send_acked(leader, 1, "bob", "missed").1, 1);
    c.advance(40 * SECOND);
    c.node(follower).hold_loads = false;
    c.advance(SECOND);
    assert_eq!((snapshot_counts(&c).1, c.log_rows(follower).len()), (1, 1));
}

/// Returns whether node 0 has any row of `table` in the `Meta` column family.
pub fn has_rows(c: &mut Cluster, table: u8) -> bool {
    c.node(0).disk.0.keys().any(|(family, key)| *family == Family::Meta && key.get(2) == Some(&table))
}

#[test]
fn outbox_entry_completed_during_failed_transfer_is_removed() {
    let mut c = cluster_with_serial_outbox();
    // The entry stays open, because the response of the user's slot is delayed.
    c.delayed.insert((1, 0));
    add_member(&mut c, 0, 1);
    c.wait_for(10, |c| c.node(0).responses.pop().is_some());
    // The leader accepts no proposals while it waits for the target to campaign.
    c.delayed.insert((0, 2));
    assert_eq!(c.node(0).call_on_shard(0, TransferSlot { slot: SlotId(0), to: NodeId(3) }.into()), None);
    c.advance(2 * TICK);
    // The evicted entry is loaded again only after the transfer has started.
    c.node(0).hold_loads = true;
    c.delayed.remove(&(1, 0));
    c.advance(2 * TICK);
    c.node(0).hold_loads = false;
    c.advance(100 * MS);
    assert_eq!((has_rows(&mut c, keys::table::OUTBOX), &c.node(0).responses[..]), (true, &[][..]));
    c.partition(0, 2);
    c.delayed.clear();
    c.run_until_idle();
    c.heal();
    c.advance(15 * SECOND);
    assert_eq!((slot_leader(&c, SlotId(0)), has_rows(&mut c, keys::table::OUTBOX)), (Some(0), false));
}

fn key_in_slot(slot: u16) -> String {
    (0..).map(|n| format!("k{n}")).find(|key| slot_of(key, 4) == SlotId(slot)).unwrap()
}

/// Starts a cluster in which an outbox has one request in flight per slot. Node 0 leads slots 0 and 3.
fn cluster_with_serial_outbox() -> Cluster {
    let mut c = Cluster::with_config(3, 1, |config| (config.slots, config.page_sizes.outbox_in_flight) = (4, 1));
    c.advance(7 * SECOND);
    c
}

fn call(c: &mut Cluster, node_index: usize, request: ApiRequest) {
    c.node(node_index).feed_and_run(0, Input::Call { call: CallId(1), request });
    c.advance(1_500 * MS);
}

/// Adds a user of `user_slot` to a group of `group_slot`, through node 0.
fn add_member(c: &mut Cluster, group_slot: u16, user_slot: u16) {
    let channel = ChannelKey { id: key_in_slot(group_slot).into(), kind: 2 };
    let change = ListChange::Add(vec![key_in_slot(user_slot).into()]);
    call(c, 0, ApiRequest::ChangeList(ChangeList { channel, list: ListKind::Members, change }));
}

#[test]
fn slot_without_leader_does_not_block_outbox_entries_for_other_slots() {
    let mut c = cluster_with_serial_outbox();
    // A corrupt row stops slot 1 on every node.
    let row = (Family::Meta, keys::record(SlotId(1), &ChannelKey { id: key_in_slot(1).into(), kind: 1 }).to_vec());
    (0..3).for_each(|n| drop(c.node(n).disk.0.insert(row.clone(), b"corrupt".to_vec())));
    for _ in 0..2 {
        c.node(0).feed_and_run(0, set_token_call(&key_in_slot(1)));
        c.advance(12 * SECOND);
    }
    assert_eq!(slot_leader(&c, SlotId(1)), None);
    add_member(&mut c, 0, 1);
    add_member(&mut c, 0, 2);
    assert_eq!(sum_counter(&c, |counters| counters.slot.outbox_completed), 1);
    // The deferred entry completes once the slot is back, without a restart of the node that holds the entry.
    for n in 1..3 {
        c.node(n).disk.0.remove(&row);
        c.crash(n);
        c.start(n);
        c.advance(10 * SECOND);
    }
    assert!(slot_leader(&c, SlotId(1)).is_some() && !has_rows(&mut c, keys::table::OUTBOX));
}

/// Advances time while `node` holds its disk reads. Fails these reads every second, because a node whose reads hang
/// would give up its slots.
pub fn advance_with_failing_reads(c: &mut Cluster, node: usize, seconds: u64) {
    for _ in 0..seconds {
        c.node(node).fail_loads();
        c.advance(SECOND);
    }
}

#[test]
fn response_from_earlier_epoch_does_not_complete_queued_outbox_entry() {
    let mut c = cluster_with_serial_outbox();
    // The leader of slot 1 cannot apply membership updates, so that the requests to it time out.
    let leader = slot_leader(&c, SlotId(1)).unwrap();
    c.node(leader).hold_loads = true;
    add_member(&mut c, 0, 1);
    add_member(&mut c, 3, 1);
    for (from, to) in [(0, 2), (2, 0)] {
        c.node(leader).fail_loads();
        call(&mut c, from, ApiRequest::TransferSlot(TransferSlot { slot: SlotId(0), to: NodeId(to as u16 + 1) }));
        assert_eq!(slot_leader(&c, SlotId(0)), Some(to));
    }
    advance_with_failing_reads(&mut c, leader, 10);
    assert_eq!(sum_counter(&c, |counters| counters.slot.outbox_completed), 0);
}

#[test]
fn obsolete_list_sweep_resumes_after_failed_transfer() {
    // The transfer ends within 2.5 s. After 3 s, a delayed read would make the node impaired.
    for page_delay in (1..10).map(|n| n * 320 * MS) {
        assert_eq!(sweep_during_transfer(page_delay), (Some(0), false), "page after {page_delay} ns");
    }
}

/// Starts a leadership transfer during a sweep, and delays the read of the sweep's next page by `page_delay`
/// nanoseconds. The transfer fails because no frames reach the target node. Returns the final leader and whether the
/// obsolete list still exists.
fn sweep_during_transfer(page_delay: u64) -> (Option<usize>, bool) {
    let mut c = Cluster::with_config(3, 1, |config| config.page_sizes.sweep = 1);
    c.advance(2 * SECOND);
    let channel = ChannelKey { id: "team".into(), kind: 2 };
    let change =
        |change| ApiRequest::ChangeList(ChangeList { channel: channel.clone(), list: ListKind::Allowed, change });
    call_all(&mut c, 0, vec![change(ListChange::Add((0..30).map(|n| format!("u{n}").into()).collect()))]);
    let call = |c: &mut Cluster, n, request| c.node(0).feed_and_run(0, Input::Call { call: CallId(n), request });
    c.delayed.insert((0, 2));
    c.node(1).hold_writes = true;
    call(&mut c, 1, change(ListChange::Set(Vec::new())));
    // Release the writes of node 1 one step at a time, until the sweep of the replaced list has started. The transfer
    // below then starts while the sweep reads its next page.
    while !has_rows(&mut c, keys::table::OBSOLETE_LIST) {
        c.advance(TICK);
        c.node(1).release_writes();
        c.node(1).hold_writes = true;
        c.run_until_idle();
    }
    c.node(0).hold_loads = true;
    c.node(1).release_writes();
    c.advance(TICK);
    call(&mut c, 2, ApiRequest::TransferSlot(TransferSlot { slot: SlotId(0), to: NodeId(3) }));
    c.advance(page_delay);
    c.node(0).hold_loads = false;
    c.advance(5 * SECOND);
    (slot_leader(&c, SlotId(0)), has_rows(&mut c, keys::table::OBSOLETE_LIST))
}

#[test]
fn snapshot_download_resumes_after_link_reset() {
    let (mut c, leader, follower) = cluster_with_pending_snapshot();
    // The requested chunk is lost with the link.
    c.partition(leader, follower);
    c.node(leader).hold_loads = false;
    c.advance(TICK);
    c.heal();
    c.advance(3 * SECOND);
    assert_eq!(snapshot_counts(&c).1, 1);
}
