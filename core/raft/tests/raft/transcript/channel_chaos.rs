//! Chaos test for a channel: runs random commands, including faults, in the channel and in its slot.

use super::channel::slot;
use super::chaos::{self, apply_command, failure_report, is_down_or_failed, random_command};
use super::names::name;
use super::world::World;
use crate::rng::Rng;
use wukong_raft::group::{RaftGroup, Role};

/// Runs one random script on a channel. On a violation, returns a report with the script.
pub fn run_inherited(seed: u64) -> Result<(), String> {
    let mut rng = Rng(seed);
    let mut run = Run { seed, rng: Rng(!seed), world: World::default(), script: Vec::new() };
    let (tail, unsynced) = (rng.choose(&["0", "200", "100000"]), rng.choose(&["0", "100000"]));
    let bounds = format!("tail={tail} unsynced={unsynced} fetch=100");
    run.command(format!("cluster mode=inherited voters=A,B,C learners=D seed={seed} {bounds}"))?;
    for line in ["join E", "elect A", "lead A"] {
        run.command(line.to_owned())?;
    }
    run.run_random_steps(200)
}

/// Like [`run_inherited`], but starts from the final state of a transcript.
pub fn continue_inherited(seed: u64, (world, script): chaos::Run, steps: usize) -> Result<(), String> {
    Run { seed, rng: Rng(seed), world, script }.run_random_steps(steps)
}

struct Run {
    seed: u64,
    rng: Rng,
    world: World,
    script: Vec<String>,
}

fn nodes_where(world: &World, predicate: impl Fn(&RaftGroup) -> bool) -> Vec<String> {
    world.nodes.iter().filter(|n| n.group.as_ref().is_some_and(&predicate)).map(|n| name(n.me)).collect()
}

impl Run {
    fn command(&mut self, line: String) -> Result<(), String> {
        apply_command(&mut self.rng, &mut self.world, &line);
        self.script.push(line);
        let has_failed = !self.world.invariants.violations.is_empty();
        if has_failed { Err(failure_report(self.seed, &self.script, &self.world)) } else { Ok(()) }
    }

    fn run_random_steps(mut self, steps: usize) -> Result<(), String> {
        for step in 0..steps {
            for line in self.random_commands(step) {
                self.command(line)?;
            }
        }
        self.finish()
    }

    fn random_commands(&mut self, step: usize) -> Vec<String> {
        let (rng, world) = (&mut self.rng, &self.world);
        let all: Vec<String> = world.nodes.iter().map(|n| name(n.me)).collect();
        let leaders = nodes_where(slot(world), RaftGroup::is_leader);
        let (leader, node) = (rng.choose(if leaders.is_empty() { &all } else { &leaders }), rng.choose(&all));
        let starts_with_any = |line: &str, verbs: &[&str]| verbs.iter().any(|verb| line.starts_with(verb));
        match rng.below(20) {
            0..3 => vec![format!("lead {leader}")],
            3 => vec![format!("slot transfer {leader} {node}"), "slot stabilize".to_owned(), format!("lead {node}")],
            4 => vec![format!("reload {}", rng.choose(&[&leader, &node]))],
            5 => vec![format!("{} {leader} {node}", rng.choose(&["wake", "peer-up", "resign"]))],
            6 => {
                let responding: Vec<&str> = all.iter().filter(|_| rng.below(4) > 0).map(String::as_str).collect();
                vec![format!("barrier {leader} {},", responding.join(","))]
            }
            7..12 => {
                // Only the barrier leaves a joint configuration.
                let line = random_command(rng, slot(world), step);
                let verbs = ["time", "partition", "hold", "heal", "config", "stabilize"];
                let is_allowed = starts_with_any(&line, &verbs) && !line.contains("leave-joint")
                    || line.starts_with("disk") && (line.ends_with("hold") || line.ends_with("ok"));
                is_allowed.then(|| format!("slot {line}")).into_iter().collect()
            }
            _ => {
                let line = random_command(rng, world, step);
                (!starts_with_any(&line, &["config", "transfer", "snapshot"])).then_some(line).into_iter().collect()
            }
        }
    }

    /// Heals all faults. The slot must then leave a joint configuration, and the channel must accept a write, converge
    /// and quiesce. This is not required while a replica is still corrupt.
    fn finish(mut self) -> Result<(), String> {
        let all = self.world.nodes.iter().map(|n| name(n.me)).collect::<Vec<_>>().join(",");
        let down = self.world.nodes.iter().filter(|n| is_down_or_failed(n));
        let mut lines: Vec<String> = down.map(|n| format!("restart {}", name(n.me))).collect();
        for line in ["heal".to_owned(), format!("resume {all}"), format!("disk {all} ok")] {
            lines.extend([format!("slot {line}"), line]);
        }
        lines.into_iter().try_for_each(|line| self.command(line))?;
        let leader = self.lead_and_repair()?;
        self.command(format!("barrier {leader} {all}"))?;
        let leader = self.lead_and_repair()?;
        if !nodes_where(&self.world, |group| group.role() == Role::Corrupt).is_empty() {
            return Ok(());
        }
        let mut groups = slot(&self.world).nodes.iter().filter_map(|n| n.group.as_ref());
        let config = groups.find(|group| group.is_leader()).expect("the slot has a leader").membership();
        if config.is_joint() {
            return Err(failure_report(self.seed, &self.script, &self.world) + "the barrier was not passed");
        }
        let members = config.members().into_iter().map(name).collect::<Vec<_>>().join(",");
        for line in [format!("propose {leader} last"), "time 40s".to_owned(), "expect committed last".to_owned()] {
            self.command(line)?;
        }
        ["equal", "quiesced", "no-timers"].into_iter().try_for_each(|is| self.command(format!("expect {is} {members}")))
    }

    /// Lets the slot elect a leader, which then leads the channel and contacts all replicas. Returns that leader.
    fn lead_and_repair(&mut self) -> Result<String, String> {
        self.command("slot time 20s".to_owned())?;
        self.command("slot expect one-leader".to_owned())?;
        let leader = nodes_where(slot(&self.world), RaftGroup::is_leader).remove(0);
        self.command(format!("lead {leader}"))?;
        self.command("time 8s".to_owned())?;
        for node in nodes_where(&self.world, |_| true) {
            self.command(format!("wake {leader} {node}"))?;
        }
        self.command("time 5s".to_owned())?;
        Ok(leader)
    }
}
