//! Generates cluster scenarios in which a replica lags, and disk reads fail or stall while it catches up.
//!
//! In most other scenarios, new messages wake the channels that a replica has missed, so Raft repairs them. Here the
//! workload pauses, so that only bulk sync can repair them.

use super::fault::{CrashSurvival, Fault, FaultFields, FaultKind, RowKind, Target};
use super::line::{Nanos, PageSize};
use super::{Backend, Groups, Node, Population, Run, Scenario, Size};
use crate::clock::{MS, SEC};
use crate::rng::Rng;

/// Number of seeds after which the selection repeats.
const PERIOD: u64 = 50;
/// The seeds with this remainder modulo [`PERIOD`] have such a scenario.
const REMAINDER: u64 = 45;
/// Number of replicas of the only slot. They are on the first nodes, and node 0 is the preferred leader.
const REPLICAS: u64 = 3;

/// Returns the scenario that `seed` selects. Returns `None` for most seeds, and with fewer than three nodes.
pub(super) fn generate(nodes: u8, seed: u64) -> Option<Scenario> {
    if u64::from(nodes) < REPLICAS || seed % PERIOD != REMAINDER {
        return None;
    }
    let mut rng = Rng::fork(seed, "lagging replica", 0);
    let (overlay, page_size) = (*rng.pick(&[Size::Zero, Size::Small]), PageSize(rng.chance(300).then_some(2)));
    let node = Node { nodes, slots: 1, overlay, page_size, page_loads: false, ..Node::default() };
    let mut planner = Planner { rng, faults: Vec::new(), start: 3 * SEC };
    for target in [planner.rng.between(1, REPLICAS - 1) as u8, 0] {
        planner.add_transfer_before_apply(target);
    }
    for takes_over in [false, true, planner.rng.chance(500)] {
        planner.add_outage(takes_over);
    }
    planner.faults.sort_by_key(|fault| (fault.fields.at, fault.kind));
    let users = Population { users: 4, devices: 1, think: Nanos(500 * MS), group: 500, ..Population::default() };
    let backend = Backend { think: Nanos(80 * MS), send: 10, members: 4, cursor: 6, ..Backend::default() };
    Some(Scenario {
        seed,
        node,
        run: Run { length: Nanos(planner.start), ..Run::default() },
        populations: vec![Population { idle: 0, freeze: 0, ..users }],
        groups: vec![Groups { count: 2, share: 1_000, ..Groups::default() }],
        backends: vec![Backend { audience: 400, ..backend }],
        faults: planner.faults,
        ..Scenario::default()
    })
}

/// Collects the faults of consecutive episodes. Its methods take times in milliseconds since the start of the episode.
struct Planner {
    rng: Rng,
    faults: Vec<Fault>,
    /// Start of the current episode, in nanoseconds.
    start: u64,
}

impl Planner {
    /// Adds a fault of `node` and returns its fields.
    fn add(&mut self, kind: FaultKind, node: Target, at: u64) -> &mut FaultFields {
        let (index, at) = (self.faults.len(), Nanos(self.start + at * MS));
        self.faults.push(Fault { kind, fields: FaultFields { at, node, ..FaultFields::default() } });
        &mut self.faults[index].fields
    }

    /// The reads of `target` stall, so it appends slot entries but cannot apply them. It then gets the leadership.
    fn add_transfer_before_apply(&mut self, target: u8) {
        let (target, moves_at) = (Target::Node(target), self.rng.between(300, 500));
        self.add(FaultKind::ReadStall, target, 0).duration = Nanos((moves_at + self.rng.between(100, 400)) * MS);
        self.add(FaultKind::Transfer, target, moves_at);
        self.start += 1_500 * MS;
    }

    /// A replica misses messages of channels that quiesce before it returns. Some reads of the copies then fail. If
    /// `takes_over` is set, the replica gets the leadership before the copies are complete.
    fn add_outage(&mut self, takes_over: bool) {
        let victim = Target::Node(self.rng.below(REPLICAS) as u8);
        let returns_at = self.rng.between(4_000, 4_500);
        // A transfer quiesces the slot's channels, and they stay quiesced while the workload is paused.
        for (at, duration) in [(0, 1_000), (3_000, 3_500)] {
            self.add(FaultKind::Idle, Target::Node(0), at).duration = Nanos(duration * MS);
            self.add(FaultKind::Transfer, Target::Node(0), at + 400);
        }
        let crash = self.add(FaultKind::Crash, victim, 900);
        (crash.down, crash.keep) = (Nanos((returns_at - 900) * MS), CrashSurvival::All);
        for _ in 0..self.rng.between(3, 4) {
            self.add(FaultKind::LoadError, Target::Leader, returns_at - 100).rows = RowKind::Log;
        }
        if self.rng.chance(500) {
            let (rows, after) = (*self.rng.pick(&[RowKind::Head, RowKind::Generation]), self.rng.below(4) as u32);
            let error = self.add(FaultKind::LoadError, victim, returns_at + 50);
            (error.rows, error.after) = (rows, after);
        }
        if takes_over {
            let moves_at = returns_at + self.rng.between(150, 450);
            self.add(FaultKind::Transfer, victim, moves_at);
        }
        self.start += 7_000 * MS;
    }
}
