//! What a slot has begun comes to its end under the same leader, although a step of it was late or refused.

use super::facts::{count, leader, three};
use super::failover::{MS, set_token};
use super::support::SECOND;
use super::{Cluster, Family, TICK, keys};
use wukong_core::Input;
use wukong_core::api::{ApiRequest, ListChange};
use wukong_core::ids::{CallId, ChannelKey, NodeId, SlotId};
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

fn write(c: &mut Cluster, leader: usize, entries: u64) {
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

fn owes_rows(c: &mut Cluster) -> bool {
    c.node(0).disk.0.keys().any(|(family, key)| *family == Family::Meta && key.get(2) == Some(&keys::table::OWED))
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
        if !owes_rows(&mut c) {
            (1..3).for_each(|n| c.node(n).release());
            (c.node(1).hold, c.node(2).hold) = (true, true);
        }
    }
    call(&mut c, 2, ApiRequest::TransferSlot { slot: SlotId(0), to: NodeId(3) });
    c.pass(1_600 * MS);
    assert_eq!((owes_rows(&mut c), &c.node(0).answers[..]), (true, &[][..]));
    c.node(1).release();
    c.pass(15 * SECOND);
    assert_eq!((leader(&c, SlotId(0)), owes_rows(&mut c)), (Some(0), false));
}
