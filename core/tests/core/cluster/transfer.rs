//! Where slots lie and who leads them: stops, the balance, an operator's choice, and more than three nodes.

use super::facts::{count, leader, three, until};
use super::failover::{MS, OK, set_token};
use super::{Cluster, TICK};
use crate::support::SECOND;
use wukong_core::Input;
use wukong_core::api::{ApiAnswer, ApiRequest};
use wukong_core::error::Refusal;
use wukong_core::ids::channel::compose;
use wukong_core::ids::{CallId, ChannelKey, NodeId, SlotId, slot_of};
use wukong_core::mutants::Mutant;

fn leaders(c: &Cluster) -> Vec<usize> {
    (0..c.config.slots).filter_map(|slot| leader(c, SlotId(slot))).collect()
}

fn has_stopped(c: &Cluster, n: usize) -> bool {
    c.nodes[n].as_ref().is_some_and(|node| node.shards.iter().flatten().all(|shard| shard.view().stopped()))
}

fn wish(slot: u16, to: u16) -> Input {
    Input::Call { call: CallId(2), request: ApiRequest::TransferSlot { slot: SlotId(slot), to: NodeId(to) } }
}

/// Why it was refused, or "done".
fn transfer(c: &mut Cluster, slot: u16, to: u16) -> String {
    c.node(1).input(0, wish(slot, to));
    match until(c, |c| c.node(1).answers.pop()) {
        ApiAnswer::Done => "done".to_owned(),
        ApiAnswer::Refused(Refusal::Invalid(why)) => why.to_string(),
        other => panic!("{other:?}"),
    }
}

/// Alice and a back end write at node 1 what cannot be repeated, and syncs take a tick, so that something is always under way. Node 0
/// ends when it has stopped. Returns how many SENDs and calls did not succeed.
fn failures(c: &mut Cluster, midway: impl Fn(&mut Cluster)) -> usize {
    const ROUNDS: usize = 120;
    for round in 0..ROUNDS {
        c.nodes.iter_mut().flatten().for_each(|node| node.hold = true);
        c.node(1).send(1, &format!("u{}", round % 7 + round / 10), "", "text");
        c.node(1).input(0, set_token(&format!("t{round}")));
        if round == 20 {
            midway(c);
        }
        if has_stopped(c, 0) {
            c.crash(0);
        }
        c.pass(TICK);
        c.nodes.iter_mut().flatten().for_each(|node| node.release());
    }
    c.pass(100 * MS);
    let acked = c.node(1).acks(1).iter().filter(|ack| ack.0 == OK).count();
    2 * ROUNDS - acked - c.node(1).answers.drain(..).filter(|answer| *answer == ApiAnswer::Done).count()
}

fn stop_under_load(slots: u16, mutant: Option<Mutant>) -> (Cluster, usize) {
    let mut c = three(slots, 2, mutant);
    c.connected(1, 1, "alice");
    let failed = failures(&mut c, |c| c.tell(0, &Input::Stop));
    (c, failed)
}

#[test]
fn nothing_fails_for_a_stop_or_for_the_return_of_its_slots() {
    assert_eq!(stop_under_load(1, None).1, 0);
    let (mut c, failed) = stop_under_load(6, None);
    assert_eq!((failed, leaders(&c), c.nodes[0].is_none()), (0, vec![1, 1, 2, 2, 1, 2], true));
    c.start(0);
    c.pass(4_900 * MS);
    assert!(!leaders(&c).contains(&0));
    assert_eq!((failures(&mut c, |_| {}), leaders(&c)), (0, vec![0, 1, 2, 0, 1, 2]));
    assert_eq!((c.log(1).len(), count(&c, |of| of.slot_drains_timed_out)), (240, 0));
}

#[cfg(feature = "mutants")]
#[test]
fn planted_stop_without_handover_fails_others() {
    assert!(stop_under_load(1, Some(Mutant::StopWithoutHandover)).1 > 0);
}

#[test]
fn clients_go_after_the_slots_and_who_stops_never_stands_again() {
    let mut c = three(1, 1, None);
    c.connected(0, 1, "alice");
    c.tell(0, &Input::Stop);
    until(&mut c, |c| c.node(0).closed.get(&1).copied());
    assert_eq!(leaders(&c), [1]);
    c.crash(1);
    c.pass(100 * MS);
    assert_eq!(leaders(&c), [2]);
}

#[test]
fn nodes_that_stop_together_do_not_wait_for_each_other() {
    let mut c = three(3, 1, None);
    (0..3).for_each(|n| c.tell(n, &Input::Stop));
    c.pass(50 * MS);
    assert!((0..3).all(|n| has_stopped(&c, n)));
}

#[test]
fn an_operators_choice_holds_while_that_leader_lives() {
    let mut c = three(1, 1, None);
    assert_eq!(transfer(&mut c, 1, 1), "there is no slot 1: choose one from 0 to 0");
    assert_eq!(transfer(&mut c, 0, 9), "node 9 has no replica of slot 0: choose one of [1, 2, 3]");
    assert_eq!(transfer(&mut c, 0, 3), "done");
    c.pass(12 * SECOND);
    assert_eq!(leaders(&c), [2]);
    c.crash(2);
    assert!(transfer(&mut c, 0, 3).contains("unreachable"));
    assert_eq!(leaders(&c), [0]);
}

#[test]
fn what_waited_for_a_transfer_that_fails_is_served() {
    let mut c = three(1, 1, None);
    c.connected(1, 1, "alice");
    c.freeze(2);
    c.node(0).input(0, wish(0, 3));
    c.pass(100 * MS);
    c.node(1).input(0, set_token("u"));
    c.node(1).send(1, "bob", "", "text");
    assert!(matches!(until(&mut c, |c| c.node(0).answers.pop()), ApiAnswer::Refused(Refusal::Invalid(_))));
    c.pass(110 * MS);
    assert_eq!((c.node(1).answers.pop(), c.node(1).acks(1)[0].0), (Some(ApiAnswer::Done), OK));
}

/// Frames go the first way that has some, by this order of the nodes; if none has, a tick passes.
fn carry_one_way(c: &mut Cluster, order: [usize; 3]) {
    let ways = || order.into_iter().flat_map(|from| order.map(|to| (from, to)));
    let moved = ways().any(|way| {
        c.delayed = ways().filter(|other| *other != way).collect();
        c.carry(way.0)
    });
    if !moved {
        c.delayed = ways().collect();
        c.pass(TICK);
    }
    c.delayed.clear();
}

/// Milliseconds until alice, who waits for so many acks, has those and one more.
fn outage(mut c: Cluster, owner: usize, victim: usize, owed: usize) -> u64 {
    c.crash(victim);
    let (since, mut acks) = (c.time, Vec::new());
    c.node(owner).send(1, "bob", "after", "text");
    until(&mut c, |c| {
        acks.extend(c.node(owner).acks(1).into_iter().map(|ack| (ack.0, ack.1)));
        (acks.len() > owed).then_some(())
    });
    assert_eq!(acks, (2..).map(|seq| (OK, seq)).take(owed + 1).collect::<Vec<_>>());
    (c.time - since) / MS
}

/// What a death costs after each step of the transfer of a slot, until its new leader leads the channel too.
fn outages(mut c: Cluster, to: usize, victim: usize, order: [usize; 3]) -> Vec<u64> {
    let owner = (victim + 1) % 3;
    c.connected(owner, 1, "alice");
    assert_eq!(c.send(owner, 1, "bob", "before").0, OK);
    c.node(0).input(0, wish(0, to as u16 + 1));
    let (channel, mut took) = (ChannelKey { id: compose("alice", "bob"), kind: 1 }, Vec::new());
    while !c.node(to).shards[0].as_ref().unwrap().view().channel_led(&channel) {
        assert!(took.len() < 100, "the transfer does not end");
        took.push(outage(c.clone(), owner, victim, took.len() / 8));
        if took.len().is_multiple_of(8) {
            c.node(owner).send(1, "bob", &took.len().to_string(), "text");
        }
        carry_one_way(&mut c, order);
    }
    took
}

#[test]
fn a_death_at_any_step_of_a_transfer_waits_for_no_time_out() {
    let (c, mut slow) = (three(1, 1, None), Vec::new());
    for order in [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]] {
        for (to, victim) in [1, 2].into_iter().flat_map(|to| [0, 1, 2].map(|victim| (to, victim))) {
            let took = outages(c.clone(), to, victim, order);
            if took.iter().any(|ms| *ms > 200) {
                slow.push(format!("to {to}, {victim} dies, order {order:?}: {took:?} ms"));
            }
        }
    }
    assert!(slow.is_empty(), "{}", slow.join("\n"));
}

#[test]
fn of_five_nodes_three_keep_a_channel_and_all_serve_it() {
    let mut c = Cluster::with(5, 2, |config| config.slots = 7);
    c.pass(2 * SECOND);
    assert_eq!(leaders(&c), [0, 1, 2, 3, 4, 0, 1]);
    let first = usize::from(slot_of(compose("alice", "bob"), 7).0);
    let ring = [0, 1, 2, 3, 4].map(|step| (first + step) % 5);
    c.connected(ring[3], 1, "alice");
    c.connected(ring[4], 2, "bob");
    assert_eq!(c.send(ring[3], 1, "bob", "before").1, 1);
    c.pass(SECOND);
    assert_eq!(c.node(ring[4]).take(2).len(), 1);
    c.crash(ring[0]);
    assert_eq!(c.send(ring[4], 2, "alice", "after").1, 2);
    assert_eq!(ring.map(|n| c.log(n).len()), [1, 2, 2, 0, 0]);
}
