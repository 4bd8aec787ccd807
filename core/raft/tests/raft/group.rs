//! Scripted cases that need a direct call of a replica, or that check a value which transcripts do not print.

use crate::barrier::Barrier;
use crate::steady;
use crate::transcript::channel::slot;
use crate::transcript::command;
use crate::transcript::names::replica;
use crate::transcript::world::World;
use wukong_base::ids::{Epoch, Position};
use wukong_raft::barrier::BarrierRound;
use wukong_raft::group::{Input, RaftGroup};

/// Runs the transcript commands in `script`, which are separated by semicolons.
fn run(world: &mut World, script: &str) {
    for line in script.split(';') {
        command::run(world, line.trim());
        assert!(world.invariants.violations.is_empty(), "{line}: {:?}\n{:#?}", world.invariants.violations, world.out);
    }
}

fn start(script: &str) -> World {
    let mut world = World::default();
    run(&mut world, script);
    world
}

fn group<'w>(world: &'w World, name: &str) -> &'w RaftGroup {
    world.node(replica(name)).group.as_ref().expect("the replica runs")
}

fn assert_printed(world: &World, text: &str) {
    assert!(world.out.iter().any(|line| line.ends_with(text)), "{:#?}", world.out);
}

#[test]
fn barrier_counts_only_responses_of_its_round() {
    let mut world = start("cluster voters=A,B,C learners=D; timeout A; stabilize");
    assert!(Barrier::start(group(&world, "A")).is_none(), "the configuration is not joint");
    run(&mut world, "config A replace D; expect members D/ABC A");
    assert!(Barrier::start(group(&world, "A")).is_none(), "the configuration is not committed");
    run(&mut world, "stabilize");
    let leader = group(&world, "A");
    let mut barrier = Barrier::start(leader).unwrap();
    let round = barrier.round();
    let earlier_round = BarrierRound { config_version: round.config_version - 1, ..round };
    let end = |index| Position { epoch: Epoch(1), index };
    barrier.record(replica("D"), round, end(5));
    barrier.record(replica("A"), round, end(5));
    barrier.record(replica("B"), earlier_round, end(5));
    assert!(!barrier.is_passed(leader), "only one outgoing voter has responded");
    barrier.record(replica("B"), round, end(6));
    assert_eq!(barrier.lagging().collect::<Vec<_>>(), [replica("D")]);
    barrier.record(replica("D"), earlier_round, end(6));
    assert!(!barrier.is_passed(leader));
    // Later writes do not move the target.
    barrier.record(replica("A"), round, end(9));
    barrier.record(replica("D"), round, end(6));
    assert!(barrier.is_passed(leader));
    world.step(replica("A"), Input::Resign);
    assert!(!barrier.is_passed(group(&world, "A")), "a barrier ends with its leadership");
}

#[test]
fn entries_compacted_during_log_read_are_not_sent() {
    // With `tail=0`, the leader keeps no committed entries in memory and must read them from its log.
    let mut world = start("cluster voters=A,B,C tail=0; timeout A; stabilize; partition C; transfer A B; stabilize");
    run(&mut world, "propose B x; time 200ms; expect committed x; heal; hold C>B; time 300ms");
    // Unlike a command, `step` does not complete the log read.
    let fetch = world.net.pop_back().expect("C has sent a fetch");
    world.step(replica("B"), Input::Message(fetch));
    assert_printed(&world, "B reads its log 1..1: finds 1");
    // The compaction also removes the marker of the new epoch.
    run(&mut world, "compact B upto=1; expect log (2.1) B");
    assert_printed(&world, "B needs a snapshot for C");
}

#[test]
fn snapshot_discards_uncommitted_config_below_its_base() {
    let mut world = start("cluster voters=A,B,C; timeout A; stabilize; partition A; config A add-learner D");
    run(&mut world, "expect members ABC+D A; time 5s; propose B,C x y; time 1s; snapshot B,C size=0; heal; time 3s");
    assert_eq!(group(&world, "A").log().base.index, 2);
    run(&mut world, "expect members ABC");
}

#[test]
fn snapshot_that_ends_before_the_log_is_not_offered() {
    let mut world =
        start("cluster voters=A,B,C; partition C; timeout A; stabilize; propose A x; stabilize; snapshot A");
    run(&mut world, "propose A y; stabilize; compact A upto=2; heal; time 3s");
    assert_printed(&world, "A needs a snapshot for C");
}

#[test]
fn sole_voter_stays_confirmed_while_its_learner_is_unreachable() {
    let world = start("cluster voters=A; join B; partition B; time 100ms; config A add-learner B; time 5s");
    let confirmed_at = group(&world, "A").confirmed_at().unwrap();
    assert!(world.now.since(confirmed_at).as_millis() <= 100, "{confirmed_at:?}");
}

#[test]
fn late_notice_of_removal_does_not_leave_group_without_leader() {
    let mut world = start("cluster voters=A learners=B; time 1s; hold A>B Refuse; config A remove-learner B; time 1s");
    assert!(world.net.iter().any(|m| m.message.name() == "Refuse"), "A must have rejected B as removed");
    run(&mut world, "config A add-learner B; time 1s; config A replace B; time 1s; partition A>B EndEpoch");
    run(&mut world, "config A leave-joint; stabilize; expect no-leader; heal; time 10s; expect leader B");
}

/// The world compares each steady step with the general step. This test shows that the steady steps are taken.
#[test]
fn ordinary_appends_need_only_steady_steps() {
    let mut world = start("cluster mode=inherited voters=A,B,C; elect A; lead A; stabilize; propose A a; stabilize");
    world.general_steps = 0;
    run(&mut world, "propose A b; stabilize; propose A c d e; stabilize; expect hw 5 A");
    assert_eq!(world.general_steps, 0);
    // The writes of a follower overlap.
    run(&mut world, "disk B hold; propose A f; time 250ms; propose A g; stabilize; disk B ok; time 1s; expect hw 7");
}

#[test]
fn steady_step_is_not_taken_after_slot_changes() {
    for change in ["slot transfer A B; slot stabilize", "slot config A add-learner D; slot time 1s"] {
        let mut world =
            start("cluster mode=inherited voters=A,B,C; elect A; lead A; stabilize; propose A a; stabilize");
        run(&mut world, "propose A b");
        let append = Input::Message(world.net.pop_back().expect("A has sent the entry to C"));
        let is_steady = |w: &World| steady::compare(group(w, "C"), w.now, group(slot(w), "C"), &append, (0, 0));
        assert!(is_steady(&world));
        run(&mut world, change);
        assert!(!is_steady(&world), "{change}");
    }
}
