//! A slot's reads that are answered or repeated after its log, its rows or its leader have changed.

use super::facts::{calls, leader};
use super::failover::set_token;
use super::leftovers::{has_rows, write};
use super::{Cluster, Family, TICK, keys};
use crate::support::SECOND;
use wukong_core::Input;
use wukong_core::api::{ApiRequest, ListChange};
use wukong_core::ids::{CallId, ChannelKey, NodeId, SlotId};
use wukong_core::store::lists::List;
use wukong_core::store::{Load, Query};

const SLOT: SlotId = SlotId(0);

fn knows(c: &mut Cluster, n: usize, uid: &str) -> bool {
    let names = |key: &[u8]| key.windows(uid.len()).any(|part| part == uid.as_bytes());
    c.node(n).disk.0.keys().any(|(family, key)| *family == Family::Meta && names(key))
}

/// Where a read of a page of that table begins.
fn page_of(load: &Load, table: u8) -> Option<&[u8]> {
    match load.queries.first() {
        Some(Query::Range { from, to, .. }) if *to == keys::table_end(SLOT, table) => Some(from),
        _ => None,
    }
}

/// A second passes, in which all reads are answered but those that `wait`.
fn second(c: &mut Cluster, wait: &impl Fn(&Load) -> bool) {
    (0..3).for_each(|n| c.node(n).hold_loads = true);
    for _ in 0..SECOND / TICK {
        c.pass(TICK);
        while let Some((n, at)) = (0..3).find_map(|n| Some((n, c.node(n).loads.iter().position(|l| !wait(&l.2))?))) {
            c.node(n).load_at(at);
            c.run();
        }
    }
}

fn transfer(c: &mut Cluster, from: usize, to: usize, wait: &impl Fn(&Load) -> bool) {
    let request = ApiRequest::TransferSlot { slot: SLOT, to: NodeId(to as u16 + 1) };
    c.node(from).feed(0, Input::Call { call: CallId(1), request });
    second(c, wait);
    assert_eq!(leader(c, SLOT), Some(to));
}

#[test]
fn a_log_that_is_cut_while_a_read_of_it_waits_for_its_repeat_is_not_damaged() {
    // Whichever read of the start fails, but for the first, without which a shard halts.
    for answered in 1..12 {
        let mut c = Cluster::with(3, 1, |config| config.pages.slot_log = 2);
        let old = c.gateway();
        c.freeze(old);
        write(&mut c, old, 6);
        c.crash(old);
        let new = c.gateway();
        c.node(new).input(0, set_token("later"));
        c.pass(SECOND);
        c.start_with(old, |node| node.hold_loads = true);
        for _ in 0..answered {
            c.node(old).load_one();
            c.run();
        }
        c.node(old).fail_loads();
        c.node(old).hold_loads = false;
        c.heal();
        c.pass(5 * SECOND);
        assert!(knows(&mut c, old, "later"), "after {answered} reads");
    }
}

#[test]
fn a_damaged_row_that_a_snapshot_replaces_stops_nothing() {
    let mut c = Cluster::with(3, 1, |config| (config.slot_log_suffix, config.slot_log_max) = (2, 2));
    let leader = c.gateway();
    let follower = (leader + 1) % 3;
    let row = keys::record(SLOT, &ChannelKey { id: "first".into(), kind: 1 });
    c.node(follower).hold_loads = true;
    c.node(leader).input(0, set_token("first"));
    c.pass(TICK);
    c.node(follower).unreadable = Some((Family::Meta, row.to_vec()));
    (0..3).filter(|n| *n != follower).for_each(|n| c.cut(n, follower));
    write(&mut c, leader, 20);
    c.heal();
    c.pass(3 * SECOND);
    c.node(follower).load_one();
    c.node(follower).unreadable = None;
    c.node(follower).hold_loads = false;
    c.pass(3 * SECOND);
    c.node(leader).input(0, set_token("later"));
    c.pass(3 * SECOND);
    assert!(knows(&mut c, follower, "later"));
}

#[test]
fn a_page_of_dirty_channels_is_repeated_whatever_an_earlier_office_has_read() {
    let mut c = Cluster::with(3, 1, |config| config.pages.dirty = 1);
    c.pass(2 * SECOND);
    for id in ["a", "b"] {
        let row = keys::dirty(SLOT, &ChannelKey { id: id.into(), kind: 2 });
        c.node(1).disk.0.insert((Family::Raft, row.to_vec()), Vec::new());
    }
    let wait = |load: &Load| page_of(load, keys::table::DIRTY).is_some();
    for (from, to) in [(0, 1), (1, 0), (0, 1)] {
        transfer(&mut c, from, to, &wait);
    }
    // The first office goes on to its second page; the first page of this one fails.
    let this = c.node(1).loads.pop_back().expect("reads wait");
    while c.node(1).loads.iter().all(|l| page_of(&l.2, keys::table::DIRTY) == page_of(&this.2, keys::table::DIRTY)) {
        assert!(c.node(1).load_one());
        c.run();
    }
    let start = page_of(&this.2, keys::table::DIRTY).map(<[u8]>::to_vec);
    c.node(1).loads = [this].into();
    c.node(1).fail_loads();
    second(&mut c, &wait);
    assert!(c.node(1).loads.iter().any(|l| page_of(&l.2, keys::table::DIRTY) == start.as_deref()));
}

#[test]
fn a_page_that_an_earlier_office_asked_for_makes_this_one_skip_none() {
    let mut c = Cluster::with(3, 1, |config| config.pages.sweep = 1);
    c.pass(2 * SECOND);
    let channel = |n| ChannelKey { id: format!("team{n}").into(), kind: 2 };
    let change = |n, change| ApiRequest::ChangeList { channel: channel(n), list: List::Allowed, change };
    calls(&mut c, 0, (0..5).map(|n| change(n, ListChange::Add(vec!["u".into()]))).collect());
    // Five lists die, and neither they nor their rows can be read for now.
    let is_list = |load: &Load| page_of(load, keys::table::DEAD).is_some();
    let wait = |load: &Load| is_list(load) || matches!(load.queries[..], [Query::Range { .. }, Query::Get { .. }]);
    second(&mut c, &wait);
    for n in 0..5 {
        c.node(0).feed(0, Input::Call { call: CallId(n), request: change(n, ListChange::Set(Vec::new())) });
    }
    second(&mut c, &wait);
    let answer_newest = |c: &mut Cluster| {
        let at = c.node(1).loads.iter().rposition(|l| is_list(&l.2)).expect("a page is asked for");
        c.node(1).load_at(at);
    };
    transfer(&mut c, 0, 1, &wait);
    answer_newest(&mut c);
    second(&mut c, &wait);
    transfer(&mut c, 1, 0, &wait);
    // The second page comes when nobody takes it, and the third is asked for.
    answer_newest(&mut c);
    second(&mut c, &wait);
    transfer(&mut c, 0, 1, &wait);
    // The first page of this office, then the third of that one.
    answer_newest(&mut c);
    (0..3).for_each(|n| c.node(n).hold_loads = false);
    c.pass(10 * SECOND);
    assert!(!has_rows(&mut c, keys::table::DEAD));
}
