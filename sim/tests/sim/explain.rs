//! Tests the tools that explain a failure: the shrinking of actions, the page, and the report of a panic.

use std::time::Duration;
use wukong_check::clock::SEC;
use wukong_check::history::{Event, Subject, Violation};
use wukong_check::scenario::Scenario;
use wukong_core::Shard;
use wukong_sim::cli::shrink::shrink;
use wukong_sim::page;
use wukong_sim::run::{Outcome, finish, run, run_guarded};
use wukong_sim::world::{RunOptions, World};

fn scenario(lines: &str) -> Scenario {
    Scenario::parse(&format!("wukong-scenario 1\nseed 7\n{lines}")).unwrap()
}

fn busy_scenario() -> Scenario {
    scenario(
        "node shards=2 slots=4\nrun length=5s\npopulation users=4 think=100ms\ngroups count=2\n\
         backend send=5 members=1 read=2\nfault crash at=3s",
    )
}

/// Runs a scenario as if the server had a bug: it repeats the first RECV of a seq 2.
fn run_with_repeated_recv(scenario: &Scenario) -> Outcome {
    let mut world = World::<Shard>::new(scenario.clone(), RunOptions::default());
    world.run();
    let events = &mut world.history.events;
    if let Some(index) = events.iter().position(|(_, e)| matches!(e, Event::RecvOut { seq: 2, dup: false, .. })) {
        events.insert(index, events[index]);
    }
    let mut outcome = finish(&mut world);
    outcome.violations.retain(|violation| violation.invariant == "INV-17");
    outcome
}

#[test]
fn removed_action_does_not_change_the_other_messages() {
    let messages = |scenario: Scenario| {
        let mut world = World::<Shard>::new(scenario, RunOptions::default());
        while world.now < 3 * SEC && world.step() {}
        let h = &world.history;
        let sent = h.intents.iter().map(|i| (i.device, i.bytes, i.channel.map(|channel| h.show_channel(channel))));
        (sent.collect::<Vec<_>>(), world.actions.started.clone())
    };
    let all =
        scenario("population users=4 think=100ms abort=0 disconnect=0 garbage=0 sync=0 idle=0 freeze=0 conflict=0");
    let (mut expected, mut actions) = messages(all.clone());
    assert!(expected.len() > 100, "{}", expected.len());
    // The last 50 actions are all messages.
    expected.remove(expected.len() - 50);
    actions.remove(actions.len() - 50);
    assert_eq!(messages(Scenario { actions: Some(actions.iter().collect()), ..all }), (expected, actions));
}

#[test]
fn shrinking_leaves_only_the_actions_that_the_failure_needs() {
    let shrunk = shrink(&busy_scenario(), Duration::from_secs(3_600), |s, _, _| run_with_repeated_recv(s)).unwrap();
    assert!(shrunk.actions_before > 200, "{}", shrunk.actions_before);
    // Two connects, two messages, and perhaps the creation of a group.
    assert!(shrunk.actions.len() <= 5 && shrunk.scenario.faults.is_empty(), "{shrunk:?}");
    assert!(shrunk.runs < 300, "{}", shrunk.runs);
    let replayed = run_with_repeated_recv(&Scenario::parse(&shrunk.scenario.to_text()).unwrap());
    assert_eq!((replayed.violations, replayed.actions), (vec![shrunk.violation], shrunk.actions));
}

/// Returns the pages of one run for violations with these texts and subjects, and checks that recording is invisible.
fn pages<const N: usize>(scenario: &Scenario, violations: [(&str, Vec<Subject>); N]) -> [String; N] {
    let mut world = World::<Shard>::new(scenario.clone(), RunOptions::default());
    page::run_with_timeline(&mut world);
    let outcome = finish(&mut world);
    assert_eq!(outcome.trace_hash, run::<Shard>(scenario.clone(), RunOptions::default()).trace_hash);
    violations.map(|(text, subjects)| {
        page::render(&world, &outcome, &Violation { subjects, ..Violation::new("INV-4", u64::MAX, text.to_owned()) })
    })
}

#[test]
fn page_shows_only_the_named_message_on_every_node() {
    let scenario = scenario(
        "node nodes=3 slots=1\nrun length=6s\ndevice alice node=0\ndevice bob node=1\nat 3s alice connect\n\
         at 3s bob connect\nat 4s alice send to=bob times=40\nfault crash at=5s node=leader",
    );
    let channel = wukong_core::ids::channel::compose("alice", "bob");
    let by_seq = format!("{channel} seq 8 is <lost>");
    let violations = [("message 7 is <lost>", vec![]), (&by_seq, vec![]), ("<lost>", vec![Subject::Message(7)])];
    for page in pages(&scenario, violations) {
        let row = format!("seq 8 of {channel} (message 7)");
        let on_nodes = (0..3).flat_map(|n| [format!("n{n}</b> writes {row}"), format!("n{n}</b> has {row} durably")]);
        let others = [
            "&lt;lost&gt;",
            "alice/alice → n0</b> SEND message 7",
            "n0 → alice/alice</b> SENDACK message 7: seq 8",
            "n1 → bob/bob</b> RECV message 7",
            "</b> commits ",
            "becomes the leader of slot 0",
            "fault crash at=5s node=leader is armed",
            "<rect class=\"down\"",
        ];
        for text in on_nodes.chain(others.map(str::to_owned)) {
            assert!(page.contains(&text), "{text} is missing in {page}");
        }
        for text in ["message 6", "message 8", "<lost>", "<script", "http"] {
            assert!(!page.contains(text), "{text} is in {page}");
        }
    }
}

#[test]
fn page_shows_the_write_that_a_crash_loses() {
    let scenario = scenario(
        "run length=5s\ndevice alice\nat 1s alice connect\nat 2s alice send to=bob\nat 3s alice send to=bob\n\
         fault disk-stall at=2900ms duration=1s\nfault crash at=3500ms",
    );
    let [page] = pages(&scenario, [("message 1", vec![])]);
    assert!(page.contains("n0</b> loses seq 2 of "), "{page}");
}

#[test]
fn panic_is_reported_with_its_time_node_and_input() {
    // The simulator panics in the first turn that writes to a connection that the history has lost.
    let run = |world: &mut World<Shard>| {
        while world.now < 2 * SEC && world.step() {}
        world.history.conns.clear();
        world.run();
        finish(world)
    };
    let inputs = run_guarded(&busy_scenario(), RunOptions::default(), run).0.inputs;
    let options = RunOptions { described_input: inputs, ..RunOptions::default() };
    let [Violation { invariant, at, message, .. }] = &run_guarded(&busy_scenario(), options, run).0.violations[..]
    else {
        panic!("expected one violation");
    };
    assert_eq!((*invariant, at / SEC), ("PANIC", 2));
    assert!(message.starts_with("[sim/") && message.contains("; on n0 shard "), "{message}");
    assert!(inputs > 100 && message.contains(&format!("at input {inputs}: ")), "{message}");
}
