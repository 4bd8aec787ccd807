//! Chaos test for *assigned* groups: the Raft groups of channels, which do not elect their leader. Each channel belongs
//! to a *slot* (a hash partition), and the slot's leader chooses the channel's leader.
//!
//! A model of the slot leader starts epochs, sends fences, and chooses the group's leaders and members. A *fence* tells
//! a replica to reject older epochs and to report its durable log position. The commands of the model may reach only
//! some replicas, and may be repeated.

use super::chaos::{self, Rng, apply_command, failure_report, is_down_or_failed, random_command};
use super::command;
use super::names::{name, names, replica};
use super::world::World;
use wukong_base::ids::Position;
use wukong_raft::config::{Config, Replica};
use wukong_raft::group::{Report, Role};
use wukong_raft::message::Message;

/// The group's assignment (epoch, leader and membership), as committed in the slot.
#[derive(Debug)]
struct Slot {
    epoch: u64,
    /// The leader and its incarnation, or `None` during an election.
    leader: Option<(Replica, u64)>,
    config: Config,
}

/// Runs one random script on an assigned group. On a violation, returns a report with the script.
pub fn run_assigned(seed: u64) -> Result<(), String> {
    let mut rng = Rng(seed);
    let mut run = Run { world: World::default(), script: Vec::new(), slot: Slot::new() };
    let tail = rng.choose(&["0", "200", "100000"]);
    run.command(format!("cluster mode=assigned voters=A,B,C seed={seed} tail={tail} fetch=100"))?;
    run.command("join D".to_owned())?;
    run.assign(&["A", "B", "C"])?;
    run.run_random_steps(&mut rng, 100)
}

/// Like [`run_assigned`], but starts from the final state of a transcript. The slot leader continues from the newest
/// epoch and membership that any replica knows.
pub fn continue_assigned(seed: u64, rng: &mut Rng, (world, script): chaos::Run, steps: usize) -> Result<(), String> {
    let mut slot = Slot::new();
    for group in world.nodes.iter().filter_map(|n| n.group.as_ref()) {
        if group.membership().version >= slot.config.version {
            slot.config = Config::clone(group.membership());
        }
        slot.epoch = slot.epoch.max(group.epoch().0).max(slot.config.version);
    }
    slot.epoch = world.nodes.iter().map(|n| n.disk.epoch.0).fold(slot.epoch, u64::max);
    slot.config.version = slot.epoch;
    let mut run = Run { world, script, slot };
    run.world.settings.seed = seed;
    run.start_election();
    run.run_random_steps(rng, steps)
}

struct Run {
    world: World,
    script: Vec<String>,
    slot: Slot,
}

impl Slot {
    fn new() -> Self {
        let config = Config::with_voters(["A", "B", "C"].map(replica).to_vec());
        Self { epoch: 1, leader: Some((replica("A"), 1)), config }
    }

    fn next_epoch(&mut self, leader: Option<(Replica, u64)>) {
        self.epoch += 1;
        self.config.version += 1;
        self.leader = leader;
    }
}

fn format_replicas(replicas: &[Replica]) -> String {
    if replicas.is_empty() { "-".to_owned() } else { replicas.iter().map(|r| name(*r)).collect::<Vec<_>>().join(",") }
}

impl Run {
    /// Runs `steps` random faults and slot leader actions, then checks that the group recovers.
    fn run_random_steps(mut self, rng: &mut Rng, steps: usize) -> Result<(), String> {
        for step in 0..steps {
            if rng.below(10) < 3 {
                self.random_action(rng)?;
                continue;
            }
            let line = random_command(rng, &self.world, step);
            // Assigned groups do not use these commands.
            if ["config", "transfer", "snapshot"].iter().any(|verb| line.starts_with(verb)) {
                continue;
            }
            apply_command(rng, &mut self.world, &line);
            self.script.push(line);
            self.check()?;
        }
        self.finish()
    }

    fn check(&self) -> Result<(), String> {
        if self.world.invariants.violations.is_empty() { Ok(()) } else { Err(self.failure_report()) }
    }

    fn command(&mut self, line: String) -> Result<(), String> {
        command::run(&mut self.world, &line);
        self.script.push(line);
        self.check()
    }

    fn failure_report(&self) -> String {
        failure_report(self.world.settings.seed, &self.script, &self.world)
    }

    /// Sends the current assignment to the replicas in `to`.
    fn assign(&mut self, to: &[&str]) -> Result<(), String> {
        let (s, c) = (&self.slot, &self.slot.config);
        let leader =
            s.leader.map_or(String::new(), |(r, incarnation)| format!(" leader={} incarnation={incarnation}", name(r)));
        let line = format!(
            "assign {} epoch={} version={}{leader} voters={} out={} learners={}",
            to.join(","),
            s.epoch,
            c.version,
            format_replicas(&c.voters),
            format_replicas(&c.voters_out),
            format_replicas(&c.learners)
        );
        self.command(line)
    }

    /// Starts a new epoch without a leader. `pick_leader` chooses the leader later.
    fn start_election(&mut self) {
        self.slot.next_epoch(None);
        self.world.slot_messages.clear();
    }

    /// Once a quorum has responded to the fence, picks the voter with the highest durable position as the leader.
    /// Responses from corrupt replicas do not count.
    fn pick_leader(&mut self) {
        let mut responses: Vec<(Replica, Position, u64)> = Vec::new();
        for m in self.world.slot_messages.iter().filter(|m| m.epoch.0 == self.slot.epoch) {
            if let Message::FenceResp { durable, corrupt: false, .. } = m.message {
                responses.push((m.from, durable, m.from_incarnation.0));
            }
        }
        if self.slot.leader.is_none() && self.slot.config.has_quorum(|r| responses.iter().any(|(a, ..)| *a == r)) {
            let voters =
                responses.iter().filter(|(r, ..)| self.slot.config.voters.contains(r) || self.slot.config.is_voter(*r));
            self.slot.leader = voters.max_by_key(|(_, p, inc)| (*p, *inc)).map(|(r, _, inc)| (*r, *inc));
        }
    }

    /// Performs one random action of the slot leader.
    fn random_action(&mut self, rng: &mut Rng) -> Result<(), String> {
        let names = ["A", "B", "C", "D"];
        let node = *names.get(rng.below(4)).expect("index is below 4");
        self.handle_reports();
        match rng.below(12) {
            0 if self.slot.leader.is_some() => self.start_election(),
            0..4 if self.slot.leader.is_none() => {
                self.command(format!("fence {node} epoch={}", self.slot.epoch))?;
                self.pick_leader();
            }
            4..6 => return self.assign(&names),
            6 => return self.assign(&[node]),
            7 => {
                if let Some((leader, _)) = self.slot.leader {
                    self.command(format!("handover {} {node}", name(leader)))?;
                }
            }
            8 if self.slot.leader.is_some() && !self.slot.config.is_joint() && self.slot.config.voters.len() == 3 => {
                // Replace one voter with the node that is not a voter.
                let spare = names
                    .iter()
                    .map(|n| replica(n))
                    .find(|r| !self.slot.config.is_voter(*r))
                    .expect("one of the four nodes is not a voter");
                let old = self.slot.config.voters.clone();
                self.slot.config.voters[rng.below(3)] = spare;
                self.slot.config.voters_out = old;
                let leader = self.slot.leader;
                self.slot.next_epoch(leader);
            }
            9 => return self.command(format!("peer-up {node} {}", names[rng.below(4)])),
            _ => {
                self.command(format!("fence {} epoch={}", names.join(","), self.slot.epoch))?;
                self.pick_leader();
            }
        }
        Ok(())
    }

    /// Handles the replicas' reports for the current epoch, and discards the others.
    fn handle_reports(&mut self) {
        for (r, leader_report) in std::mem::take(&mut self.world.reports) {
            let from_leader = self.slot.leader.is_some_and(|(l, _)| l == r);
            match leader_report {
                Report::HandoverReady { epoch, target, .. } if from_leader && epoch.0 == self.slot.epoch => {
                    let incarnation = self.world.node(target).incarnation;
                    self.slot.next_epoch(Some((target, incarnation)));
                }
                Report::JointStable { epoch, .. } if from_leader && epoch.0 == self.slot.epoch => {
                    self.slot.config.voters_out.clear();
                    let leader = self.slot.leader.filter(|(l, _)| self.slot.config.is_voter(*l));
                    self.slot.next_epoch(leader);
                    self.world.slot_messages.clear();
                }
                Report::NeedElect { epoch } if epoch.0 == self.slot.epoch => self.start_election(),
                _ => {}
            }
        }
    }

    /// Heals all faults. The group must then accept a write, converge and quiesce (stop its timers and messages). This
    /// is not required if a replica is still corrupt and the group has no leader.
    fn finish(mut self) -> Result<(), String> {
        let all = ["A", "B", "C", "D"];
        for line in ["heal", "resume A,B,C,D", "disk A,B,C,D ok"] {
            self.command(line.to_owned())?;
        }
        let down: Vec<String> = self.world.nodes.iter().filter(|n| is_down_or_failed(n)).map(|n| name(n.me)).collect();
        for n in down {
            self.command(format!("restart {n}"))?;
        }
        self.command("time 3s".to_owned())?;
        for _ in 0..6 {
            self.handle_reports();
            if self.slot.leader.is_none() || self.slot.config.is_joint() || !self.has_leader() {
                self.start_election();
                self.command(format!("fence {} epoch={}", all.join(","), self.slot.epoch))?;
                self.pick_leader();
            }
            self.assign(&all)?;
            self.command("time 3s".to_owned())?;
        }
        let corrupt = self.world.nodes.iter().any(|n| n.group.as_ref().is_some_and(|c| c.role() == Role::Corrupt));
        if corrupt && !self.has_leader() {
            return Ok(());
        }
        let leader = self.slot.leader.map_or("-".to_owned(), |(r, _)| name(r));
        self.command(format!("expect leader {leader}"))?;
        self.command(format!("propose {leader} last"))?;
        self.command("time 40s".to_owned())?;
        self.command("expect committed last".to_owned())?;
        let members = names(&self.slot.config.members());
        let members: Vec<String> = members.chars().map(String::from).collect();
        self.command(format!("expect equal {}", members.join(",")))?;
        self.command(format!("expect quiesced {}", members.join(",")))?;
        self.command(format!("expect no-timers {}", members.join(",")))
    }

    fn has_leader(&self) -> bool {
        let Some((r, _)) = self.slot.leader else { return false };
        self.world.node(r).group.as_ref().is_some_and(|c| c.is_leader() && c.epoch().0 == self.slot.epoch)
    }
}
