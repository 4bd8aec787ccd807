//! S99: random faults on a random schedule, with the checks of the transcripts after every step.

use super::command;
use super::file::Transcript;
use super::names::{name, replica};
use super::slot;
use super::world::World;
use wukong_base::mutants::RaftMutant;
use wukong_raft::config::Replica;
use wukong_raft::group::Role;

/// A world, and what happened in it so far.
pub type Run = (World, Vec<String>);

/// SplitMix64.
#[derive(Debug)]
pub struct Dice(pub u64);

impl Dice {
    pub fn below(&mut self, n: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let z = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((z ^ (z >> 31)) % n as u64) as usize
    }

    pub fn of<T: Clone>(&mut self, list: &[T]) -> T {
        list[self.below(list.len())].clone()
    }
}

/// One run; what it did and which invariant it broke, if it did.
pub fn elected(seed: u64, mutant: Option<RaftMutant>) -> Result<(), String> {
    let mut dice = Dice(seed);
    let mut world = World::planted(mutant);
    let lease = dice.of(&["on", "off"]);
    let tail = dice.of(&["0", "200", "100000"]);
    let first = format!("cluster voters=A,B,C learners=D lease={lease} seed={seed} tail={tail} fetch=100 catch-up=2");
    let script = vec![first, "join E".to_owned()];
    for line in script.clone() {
        command::run(&mut world, &line);
    }
    go_on(seed, &mut dice, (world, script), 80)
}

/// Random futures of the state in which a transcript ends; what one of them did and broke, if it did.
pub fn after(name: &str, text: &str, seed: u64) -> Result<(), String> {
    let mut world = World::default();
    Transcript::parse(text).run(&mut world, false);
    let mut script = vec![format!("(the end of {name})")];
    let most = if world.settings.assigned { 'D' } else { 'E' };
    for letter in 'A'..=most {
        if world.nodes.iter().all(|n| n.me != replica(&letter.to_string())) {
            script.push(format!("join {letter}"));
            command::run(&mut world, script.last().expect("just pushed"));
        }
    }
    let mut dice = Dice(seed);
    if world.settings.assigned {
        slot::go_on(seed, &mut dice, (world, script), 40)
    } else {
        go_on(seed, &mut dice, (world, script), 40)
    }
}

/// Random faults, then peace: there is one leader, and all members are equal.
fn go_on(seed: u64, dice: &mut Dice, (mut world, mut script): Run, steps: usize) -> Result<(), String> {
    for step in 0..steps {
        script.push(fault(dice, &world, step));
        happen(dice, &mut world, script.last().expect("just pushed"));
        if !world.check.violations.is_empty() {
            return Err(report(seed, &script, &world));
        }
    }
    let all: Vec<String> = world.nodes.iter().map(|n| name(n.me)).collect();
    let down = world.nodes.iter().filter(|n| unwell(n)).map(|n| format!("restart {}", name(n.me)));
    let mut ending = vec!["heal".to_owned(), format!("resume {}", all.join(",")), format!("disk {} ok", all.join(","))];
    ending.extend(down);
    ending.push(format!("time 20s{}", if std::env::var_os("MSGS").is_some() { " msgs" } else { "" }));
    for line in ending {
        command::run(&mut world, &line);
        script.push(line);
    }
    // Of two voters one may be damaged: then nobody can be elected to repair it. Nor is anything promised to a group that a
    // transcript made lose what was committed; but it comes to rest.
    let damaged = |n: &super::world::Node| n.core.as_ref().is_some_and(|c| c.role() == Role::Damaged);
    let live = !world.nodes.iter().any(damaged) && !world.check.allowed.iter().any(|a| a == "TruncateBelowCommit");
    if live {
        command::run(&mut world, "expect one-leader");
    }
    if live && world.check.violations.is_empty() {
        let leader = world.nodes.iter().find(|n| n.core.as_ref().is_some_and(|c| c.is_leader())).expect("one leader");
        let members: Vec<String> =
            leader.core.as_ref().expect("up").members().members().iter().map(|r| name(*r)).collect();
        let line = format!("expect equal {}", members.join(","));
        command::run(&mut world, &line);
        script.push(line);
    }
    if world.check.violations.is_empty() { Ok(()) } else { Err(report(seed, &script, &world)) }
}

/// A command, or another order of what is on its way.
pub fn happen(dice: &mut Dice, world: &mut World, line: &str) {
    if line != "shuffle" {
        return command::run(world, line);
    }
    for i in (1..world.net.len()).rev() {
        world.net.swap(i, dice.below(i + 1));
    }
}

pub fn unwell(n: &super::world::Node) -> bool {
    n.core.as_ref().is_none_or(|c| c.role() == Role::Failed)
}

pub fn report(seed: u64, script: &[String], world: &World) -> String {
    let last = world.out.iter().rev().take(60).rev().map(|l| format!("    {l}\n")).collect::<String>();
    let script = script.join("\n  ");
    format!("seed {seed}\n  {script}\n{last}  VIOLATION: {}\n", world.check.violations.join("\n  VIOLATION: "))
}

/// One random command.
pub fn fault(dice: &mut Dice, world: &World, step: usize) -> String {
    let all: Vec<Replica> = world.nodes.iter().map(|n| n.me).collect();
    let any = |dice: &mut Dice| name(dice.of(&all));
    let leaders: Vec<String> =
        world.nodes.iter().filter(|n| n.core.as_ref().is_some_and(|c| c.is_leader())).map(|n| name(n.me)).collect();
    let leader = |dice: &mut Dice| if leaders.is_empty() { any(dice) } else { dice.of(&leaders) };
    let up: Vec<String> = world.nodes.iter().filter(|n| !unwell(n)).map(|n| name(n.me)).collect();
    let down: Vec<String> = world.nodes.iter().filter(|n| unwell(n)).map(|n| name(n.me)).collect();
    let damaged = world.nodes.iter().any(|n| n.disk.damaged);
    let off: Vec<String> = world.nodes.iter().filter(|n| n.core.is_none()).map(|n| name(n.me)).collect();
    match dice.below(100) {
        0..20 => format!("propose {} k{step}", leader(dice)),
        20..24 => format!("propose {} k{step}a k{step}b k{step}c", leader(dice)),
        24..45 => format!("time {}ms", 1 + dice.below(700)),
        45..48 => "time 2500ms".to_owned(),
        48..52 => format!("cut {}", any(dice)),
        52..56 => format!("{} {}>{}", dice.of(&["cut", "hold"]), any(dice), any(dice)),
        56..60 => format!("hold {}", any(dice)),
        60..64 => "heal".to_owned(),
        64..67 => "shuffle".to_owned(),
        67..69 => "dup".to_owned(),
        69..73 if up.len() > 2 => format!("crash {} keep={}", dice.of(&up), dice.below(3)),
        73..79 if !down.is_empty() => format!("restart {}", dice.of(&down)),
        79..82 => format!("disk {} {}", any(dice), dice.of(&["hold", "ok", "ok"])),
        82 => format!("disk {} complete 1", dice.of(&up)),
        83 => format!("disk {} {}", dice.of(&up), dice.of(&["fail", "fail-reads 1", "spoil-snapshots 1"])),
        84..86 => format!("{} {}", dice.of(&["pause", "resume", "resume"]), any(dice)),
        86..88 => format!("transfer {} {}", leader(dice), any(dice)),
        88..93 => {
            let what = dice.of(&["add-learner", "promote", "promote", "remove", "drop-learner", "replace"]);
            let whom = if what == "replace" {
                dice.of(&["A,B,D", "B,C,D", "A,D", "A,B,C", "C,D,E"]).to_owned()
            } else {
                any(dice)
            };
            format!("config {} {what} {whom}", leader(dice))
        }
        93..96 => format!("{} {} r{step}", dice.of(&["read", "lease-read"]), leader(dice)),
        96..98 if !up.is_empty() => format!("snapshot {} size=9 keep={}", dice.of(&up), dice.below(3)),
        98 if !off.is_empty() && !damaged => {
            format!("disk {} damage keep={}", dice.of(&off), dice.below(4))
        }
        _ => "stabilize".to_owned(),
    }
}
