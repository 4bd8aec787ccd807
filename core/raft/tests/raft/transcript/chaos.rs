//! Chaos test (scenario S99 in cluster-and-raft 5.3): runs random commands, including faults, and checks the invariants
//! of `check.rs` after every step. The commands are those of *transcripts*, the test scripts that `command.rs`
//! describes.
//!
//! This file tests slots, whose replicas elect their leader. `channel_chaos.rs` tests channels.

use super::channel_chaos::continue_inherited;
use super::command;
use super::file::Transcript;
use super::names::{name, replica};
use super::world::World;
use crate::rng::Rng;
use wukong_raft::config::Replica;
use wukong_raft::group::Role;

/// A simulated cluster and the commands that it has run so far.
pub type Run = (World, Vec<String>);

/// Runs one random script on an elected group. On a violation, returns a report with the script.
pub fn run_elected(seed: u64) -> Result<(), String> {
    let mut rng = Rng(seed);
    let mut world = World::default();
    let tail = rng.choose(&["0", "200", "100000"]);
    let first = format!("cluster voters=A,B,C learners=D seed={seed} tail={tail} fetch=100 catch-up=2");
    let script = vec![first, "join E".to_owned()];
    for line in script.clone() {
        command::run(&mut world, &line);
    }
    run_random_steps(seed, &mut rng, (world, script), 80)
}

/// Runs a transcript and then continues with random steps from its final state. On a violation, returns a report with
/// the script.
pub fn run_after_transcript(name: &str, text: &str, seed: u64) -> Result<(), String> {
    let mut world = World::default();
    Transcript::parse(text).run(&mut world, false);
    let mut script = vec![format!("(the end of {name})")];
    for letter in 'A'..='E' {
        if world.nodes.iter().all(|n| n.me != replica(&letter.to_string())) {
            script.push(format!("join {letter}"));
            command::run(&mut world, script.last().expect("just pushed"));
        }
    }
    if world.slot.is_some() {
        continue_inherited(seed, (world, script), 80)
    } else {
        run_random_steps(seed, &mut Rng(seed), (world, script), 40)
    }
}

/// Runs `steps` random commands and then heals all faults. The group must then have one leader and identical replicas,
/// except in the two cases described below. Set `MSGS` in the environment to include the messages of the recovery in a
/// failure report.
fn run_random_steps(seed: u64, rng: &mut Rng, (mut world, mut script): Run, steps: usize) -> Result<(), String> {
    for step in 0..steps {
        script.push(random_command(rng, &world, step));
        apply_command(rng, &mut world, script.last().expect("just pushed"));
        if !world.invariants.violations.is_empty() {
            return Err(failure_report(seed, &script, &world));
        }
    }
    let all: Vec<String> = world.nodes.iter().map(|n| name(n.me)).collect();
    let down = world.nodes.iter().filter(|n| is_down_or_failed(n)).map(|n| format!("restart {}", name(n.me)));
    let mut recovery =
        vec!["heal".to_owned(), format!("resume {}", all.join(",")), format!("disk {} ok", all.join(","))];
    recovery.extend(down);
    recovery.push(format!("time 20s{}", if std::env::var_os("MSGS").is_some() { " msgs" } else { "" }));
    for line in recovery {
        command::run(&mut world, &line);
        script.push(line);
    }
    // Liveness is not required in two cases. First, a replica may still be corrupt: if it is one of two voters, no
    // leader can be elected to repair it. Second, a transcript may have made the group lose committed entries. In both
    // cases, the group only has to become idle.
    let corrupt = |n: &super::world::Node| n.group.as_ref().is_some_and(|c| c.role() == Role::Corrupt);
    let expect_liveness =
        !world.nodes.iter().any(corrupt) && !world.invariants.allowed_alarms.iter().any(|a| a == "TruncateBelowCommit");
    if expect_liveness {
        command::run(&mut world, "expect one-leader");
    }
    if expect_liveness && world.invariants.violations.is_empty() {
        let leader = world.nodes.iter().find(|n| n.group.as_ref().is_some_and(|c| c.is_leader())).expect("one leader");
        let members: Vec<String> = leader
            .group
            .as_ref()
            .expect("the leader is running")
            .membership()
            .members()
            .iter()
            .map(|r| name(*r))
            .collect();
        let line = format!("expect equal {}", members.join(","));
        command::run(&mut world, &line);
        script.push(line);
    }
    if world.invariants.violations.is_empty() { Ok(()) } else { Err(failure_report(seed, &script, &world)) }
}

/// Runs a command, or reorders the messages in flight if `line` is `shuffle`.
pub fn apply_command(rng: &mut Rng, world: &mut World, line: &str) {
    if line != "shuffle" {
        return command::run(world, line);
    }
    for i in (1..world.net.len()).rev() {
        world.net.swap(i, rng.below(i + 1));
    }
}

pub fn is_down_or_failed(n: &super::world::Node) -> bool {
    n.group.as_ref().is_none_or(|c| c.role() == Role::Failed)
}

pub fn failure_report(seed: u64, script: &[String], world: &World) -> String {
    let last = world.out.iter().rev().take(60).rev().map(|l| format!("    {l}\n")).collect::<String>();
    let script = script.join("\n  ");
    format!("seed {seed}\n  {script}\n{last}  VIOLATION: {}\n", world.invariants.violations.join("\n  VIOLATION: "))
}

/// Generates a random command: a fault, a request or a time step.
pub fn random_command(rng: &mut Rng, world: &World, step: usize) -> String {
    let all: Vec<Replica> = world.nodes.iter().map(|n| n.me).collect();
    let any_node = |rng: &mut Rng| name(rng.choose(&all));
    let leaders: Vec<String> =
        world.nodes.iter().filter(|n| n.group.as_ref().is_some_and(|c| c.is_leader())).map(|n| name(n.me)).collect();
    let leader = |rng: &mut Rng| if leaders.is_empty() { any_node(rng) } else { rng.choose(&leaders) };
    let up: Vec<String> = world.nodes.iter().filter(|n| !is_down_or_failed(n)).map(|n| name(n.me)).collect();
    let down: Vec<String> = world.nodes.iter().filter(|n| is_down_or_failed(n)).map(|n| name(n.me)).collect();
    let corrupt = world.nodes.iter().any(|n| n.disk.corrupt);
    let stopped: Vec<String> = world.nodes.iter().filter(|n| n.group.is_none()).map(|n| name(n.me)).collect();
    match rng.below(100) {
        0..20 => format!("propose {} k{step}", leader(rng)),
        20..24 => format!("propose {} k{step}a k{step}b k{step}c", leader(rng)),
        24..45 => format!("time {}ms", 1 + rng.below(700)),
        45..48 => "time 2500ms".to_owned(),
        48..52 => format!("partition {}", any_node(rng)),
        52..56 => format!("{} {}>{}", rng.choose(&["partition", "hold"]), any_node(rng), any_node(rng)),
        56..60 => format!("hold {}", any_node(rng)),
        60..64 => "heal".to_owned(),
        64..67 => "shuffle".to_owned(),
        67..69 => "dup".to_owned(),
        69..73 if up.len() > 2 => format!("crash {} keep={}", rng.choose(&up), rng.below(3)),
        73..79 if !down.is_empty() => format!("restart {}", rng.choose(&down)),
        79..82 => format!("disk {} {}", any_node(rng), rng.choose(&["hold", "ok", "ok"])),
        82 if !up.is_empty() => format!("disk {} complete 1", rng.choose(&up)),
        83 if !up.is_empty() => {
            format!("disk {} {}", rng.choose(&up), rng.choose(&["fail", "fail-reads 1", "corrupt-snapshots 1"]))
        }
        84..86 => format!("{} {}", rng.choose(&["pause", "resume", "resume"]), any_node(rng)),
        86..88 => format!("transfer {} {}", leader(rng), any_node(rng)),
        88..93 => {
            let change = match rng.below(8) {
                0 => format!("add-learner {}", any_node(rng)),
                1 => format!("remove-learner {}", any_node(rng)),
                2..5 => "leave-joint".to_owned(),
                _ => format!("replace {}", rng.choose(&["A,B,D", "B,C,D", "A,D", "A,B,C", "C,D,E", "A,B,C,D", "B"])),
            };
            format!("config {} {change}", leader(rng))
        }
        93..96 => format!("read {} r{step}", leader(rng)),
        96..98 if !up.is_empty() => format!("snapshot {} size=9 keep={}", rng.choose(&up), rng.below(3)),
        98 if !stopped.is_empty() && !corrupt => {
            format!("disk {} corrupt keep={}", rng.choose(&stopped), rng.below(4))
        }
        _ => "stabilize".to_owned(),
    }
}
