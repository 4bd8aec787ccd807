//! What a slot has begun comes to its end under the same leader, although a step of it was late or refused.

use super::facts::{calls, count, leader, three};
use super::failover::{MS, set_token};
use super::{Cluster, Family, TICK, keys};
use crate::support::SECOND;
use wukong_core::Input;
use wukong_core::api::{ApiRequest, ListChange};
use wukong_core::ids::{CallId, ChannelKey, NodeId, SlotId, slot_of};
use wukong_core::limits;
use wukong_core::store::lists::List;

/// A follower is behind the log, and the leader waits for its disk to make a snapshot. Gives the cluster, leader and follower.
fn snapshot_wanted() -> (Cluster, usize, usize) {
    let mut c = Cluster::with(3, 1, |config| (config.slot_log_suffix, config.slot_log_max) = (2, 2));
    let leader = c.gateway();
    let follower = (leader + 1) % 3;
    c.crash(follower);
    write(&mut c, leader, 20);
    c.node(leader).hold_loads = true;
    c.start(follower);
    c.pass(2 * SECOND);
    (c, leader, follower)
}

#[test]
fn late_requests_for_a_snapshot_that_was_given_up_begin_one_other() {
    let (mut c, leader, follower) = snapshot_wanted();
    assert_eq!(snapshots(&c), (1, 0));
    c.delayed.insert((follower, leader));
    c.pass(7 * SECOND);
    c.delayed.clear();
    c.run();
    c.node(leader).hold_loads = false;
    c.pass(3 * SECOND);
    assert_eq!(snapshots(&c), (2, 1));
}

pub fn write(c: &mut Cluster, leader: usize, entries: u64) {
    for n in 0..entries {
        c.node(leader).input(0, set_token(&format!("u{n}")));
        c.pass(TICK);
    }
}

/// Begun and restored.
fn snapshots(c: &Cluster) -> (u64, u64) {
    (count(c, |of| of.snapshots_begun), count(c, |of| of.snapshots_restored))
}

/// The leader writes so many entries while a follower puts the rows of a snapshot in place. Gives the two with their cluster.
fn slow_restore(entries: u64) -> (Cluster, usize, usize) {
    let (mut c, leader, follower) = snapshot_wanted();
    (c.node(leader).hold_loads, c.node(follower).hold_loads) = (false, true);
    c.pass(7 * SECOND);
    write(&mut c, leader, entries);
    assert_eq!(snapshots(&c), (1, 0));
    c.node(follower).hold_loads = false;
    c.pass(8 * SECOND);
    (c, leader, follower)
}

#[test]
fn who_restores_a_snapshot_finds_the_entries_after_it_but_not_without_end() {
    let kept = 2 * limits::SNAPSHOT_CATCH_UP;
    assert_eq!(snapshots(&slow_restore(kept * 2).0), (2, 2));
    let (mut c, leader, follower) = slow_restore(kept / 2);
    assert_eq!(snapshots(&c), (1, 1));

    // It has caught up: no more is kept for it than for anybody.
    write(&mut c, leader, 5);
    c.crash(follower);
    write(&mut c, leader, kept / 2);
    c.start(follower);
    c.pass(8 * SECOND);
    assert_eq!(snapshots(&c).0, 2);
}

#[test]
fn who_has_restored_a_snapshot_gets_what_settled_meanwhile() {
    let (mut c, leader, follower) = snapshot_wanted();
    (c.node(leader).hold_loads, c.node(follower).hold_loads) = (false, true);
    c.pass(7 * SECOND);
    c.connected(leader, 1, "alice");
    assert_eq!(c.send(leader, 1, "bob", "missed").1, 1);
    c.pass(40 * SECOND);
    c.node(follower).hold_loads = false;
    c.pass(SECOND);
    assert_eq!((snapshots(&c).1, c.log(follower).len()), (1, 1));
}

pub fn has_rows(c: &mut Cluster, table: u8) -> bool {
    c.node(0).disk.0.keys().any(|(family, key)| *family == Family::Meta && key.get(2) == Some(&table))
}

#[test]
fn what_is_paid_during_a_transfer_that_fails_is_owed_no_more() {
    let mut c = three(1, 1, None);
    let call = |c: &mut Cluster, n, request| c.node(0).input(0, Input::Call { call: CallId(n), request });
    let (channel, change) = (ChannelKey { id: "team".into(), kind: 2 }, ListChange::Add(vec!["ann".into()]));
    (c.node(1).hold, c.node(2).hold) = (true, true);
    call(&mut c, 1, ApiRequest::ChangeList { channel, list: List::Members, change });
    // One commit after the other, until only Ann's row waits for its own.
    for _ in 0..10 {
        c.pass(TICK);
        if !has_rows(&mut c, keys::table::OWED) {
            (1..3).for_each(|n| c.node(n).release());
            (c.node(1).hold, c.node(2).hold) = (true, true);
        }
    }
    call(&mut c, 2, ApiRequest::TransferSlot { slot: SlotId(0), to: NodeId(3) });
    c.pass(1_600 * MS);
    assert_eq!((has_rows(&mut c, keys::table::OWED), &c.node(0).answers[..]), (true, &[][..]));
    c.node(1).release();
    c.pass(15 * SECOND);
    assert_eq!((leader(&c, SlotId(0)), has_rows(&mut c, keys::table::OWED)), (Some(0), false));
}

#[test]
fn an_answer_from_an_earlier_office_pays_nothing_that_waits_for_its_turn() {
    let mut c = Cluster::with(3, 1, |config| (config.slots, config.pages.owed_open) = (4, 1));
    c.pass(7 * SECOND);
    let of_slot = |slot| (0..).map(|n| format!("k{n}")).find(|key| slot_of(key, 4) == SlotId(slot)).unwrap();
    let call = |c: &mut Cluster, at: usize, request| {
        c.node(at).input(0, Input::Call { call: CallId(1), request });
        c.pass(1_500 * MS);
    };
    // The member's slot stops at every node, so questions to it wait until their time is over. Node 0 leads the slots 0 and 3.
    let row = keys::record(SlotId(1), &ChannelKey { id: of_slot(1).into(), kind: 1 });
    (0..3).for_each(|n| drop(c.node(n).disk.0.insert((Family::Meta, row.to_vec()), b"damaged".to_vec())));
    for _ in 0..2 {
        c.node(0).input(0, set_token(&of_slot(1)));
        c.pass(12 * SECOND);
    }
    assert_eq!(leader(&c, SlotId(1)), None);
    for slot in [0, 3] {
        let channel = ChannelKey { id: of_slot(slot).into(), kind: 2 };
        let change = ListChange::Add(vec![of_slot(1).into()]);
        call(&mut c, 0, ApiRequest::ChangeList { channel, list: List::Members, change });
    }
    for (from, to) in [(0, 2), (2, 0)] {
        call(&mut c, from, ApiRequest::TransferSlot { slot: SlotId(0), to: NodeId(to as u16 + 1) });
        assert_eq!(leader(&c, SlotId(0)), Some(to));
    }
    c.pass(9_500 * MS);
    assert_eq!(count(&c, |of| of.outbox_paid), 0);
}

#[test]
fn a_list_goes_on_going_after_a_transfer_that_fails() {
    for page_after in (1..10).map(|n| n * 400 * MS) {
        assert_eq!(sweep_beside_a_transfer(page_after), (Some(0), false), "page after {page_after} ns");
    }
}

/// Who leads in the end, and whether the list is still there.
fn sweep_beside_a_transfer(page_after: u64) -> (Option<usize>, bool) {
    let mut c = Cluster::with(3, 1, |config| config.pages.sweep = 1);
    c.pass(2 * SECOND);
    let channel = ChannelKey { id: "team".into(), kind: 2 };
    let change = |change| ApiRequest::ChangeList { channel: channel.clone(), list: List::Allowed, change };
    calls(&mut c, 0, vec![change(ListChange::Add((0..30).map(|n| format!("u{n}").into()).collect()))]);
    let call = |c: &mut Cluster, n, request| c.node(0).input(0, Input::Call { call: CallId(n), request });
    c.delayed.insert((0, 2));
    c.node(1).hold = true;
    call(&mut c, 1, change(ListChange::Set(Vec::new())));
    // One commit after the other, until the old list has begun to go. Its next page is read while the transfer begins.
    while !has_rows(&mut c, keys::table::DEAD) {
        c.pass(TICK);
        c.node(1).release();
        c.node(1).hold = true;
        c.run();
    }
    c.node(0).hold_loads = true;
    c.node(1).release();
    c.pass(TICK);
    call(&mut c, 2, ApiRequest::TransferSlot { slot: SlotId(0), to: NodeId(3) });
    c.pass(page_after);
    c.node(0).hold_loads = false;
    c.pass(5 * SECOND);
    (leader(&c, SlotId(0)), has_rows(&mut c, keys::table::DEAD))
}
