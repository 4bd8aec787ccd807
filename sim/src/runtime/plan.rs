//! What a run is made of, drawn from its seed.

use std::time::Duration;
use wukong_check::clock::US;
use wukong_check::rng::Rng;
use wukong_check::scenario::{Scenario, Size};

/// What the nodes run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MachineKind {
    /// `wukong_core::Shard`, with clients that chat.
    Shard,
    /// [`Counter`](super::counter::Counter): links only.
    LinkTester,
}

/// What a crash leaves of the batch that is not synced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CrashSurvival {
    Synced,
    All,
}

/// A planted bug, which the checks must notice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RuntimeMutant {
    /// The storage completes what is written and not synced.
    CompleteBeforeSync,
    /// A counter sends the second of two frames first.
    OutOfOrder,
    /// In a scenario: now and then the shell loses what a shard writes to a client.
    LoseWrite,
    /// In a scenario: now and then a SEND is refused although it is stored.
    RefuseStored,
}

/// Nodes count from 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FaultKind {
    /// The process dies; another one starts after `span`.
    Kill { node: usize, keep: CrashSurvival },
    /// Graceful stop, then the same.
    Shutdown { node: usize },
    /// Nothing of the node runs.
    Pause { node: usize },
    /// Syncs take so many ms longer.
    SlowDisk { node: usize, ms: u64 },
    /// Nothing gets from `from` to `to`.
    Partition { from: usize, to: usize },
    /// Nothing gets to the node or from it: neither other nodes nor clients.
    Isolate { node: usize },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fault {
    pub at: Duration,
    pub duration: Duration,
    pub kind: FaultKind,
}

#[derive(Clone, Debug)]
pub struct Plan {
    pub seed: u64,
    pub machine_kind: MachineKind,
    /// Shards of each node.
    pub shards_per_node: Vec<u8>,
    pub slots: u16,
    /// Each connects to any node, and to the next when that one fails.
    pub users: usize,
    /// Mean ms between messages of a user.
    pub think_ms: u64,
    /// µs from one node to another, least and most.
    pub latency_us: (u64, u64),
    /// Time with faults and new messages; then all faults end, and everything must come right.
    pub active_duration: Duration,
    pub faults: Vec<Fault>,
    pub mutant: Option<RuntimeMutant>,
    /// A scenario of `sim`: it has its own clients, faults and oracles, and then nothing but `nodes` and `latency` of this plan counts.
    pub scenario: Option<Scenario>,
}

impl Plan {
    /// By turns a node with clients, a cluster of replicas with clients, and a cluster whose links are tested.
    #[must_use]
    pub fn generate(seed: u64) -> Self {
        let mut rng = Rng::fork(seed, "runtime plan", 0);
        let machine_kind = if seed % 3 == 2 { MachineKind::LinkTester } else { MachineKind::Shard };
        let node_count = match seed % 3 {
            0 => 1,
            _ if rng.chance(200) => 5,
            _ => 3,
        };
        let mut plan = Self {
            seed,
            machine_kind,
            shards_per_node: (0..node_count).map(|_| rng.between(1, 2) as u8).collect(),
            slots: *rng.pick(if node_count > 1 { &[1, 3, 4, 6] } else { &[1, 4, 16, 64] }),
            users: if machine_kind == MachineKind::Shard { rng.between(2, 8) as usize } else { 0 },
            think_ms: rng.between(5, 300),
            latency_us: *rng.pick(&[(10, 50), (100, 1_000), (1_000, 10_000), (100, 80_000)]),
            active_duration: Duration::from_millis(rng.between(5_000, 30_000)),
            faults: Vec::new(),
            mutant: None,
            scenario: None,
        };
        plan.faults = plan.generate_faults(&mut rng);
        plan
    }

    /// Plays a scenario of `sim`, without what the production shell, or the simulated machines, do not have.
    #[must_use]
    pub fn from_scenario(mut scenario: Scenario) -> Self {
        // All machines have one clock, and all clients one address, which strangers would use up.
        scenario.run.drift = 0;
        scenario.populations.iter_mut().for_each(|p| p.impostors = 0);
        // The shell hands in all that there is at once: so small limits of bytes would be less than the answers to that.
        (scenario.node.output_buffer, scenario.node.shard_output_buffer) = (Size::Large, Size::Large);
        let link_latency_us = scenario.time.link.0 / US;
        Self {
            seed: scenario.seed,
            machine_kind: MachineKind::Shard,
            shards_per_node: vec![scenario.node.shards; usize::from(scenario.node.nodes)],
            slots: scenario.node.slots,
            users: 0,
            think_ms: 0,
            latency_us: (link_latency_us / 2, link_latency_us * 3 / 2 + 1),
            active_duration: Duration::from_nanos(scenario.run.length.0),
            faults: Vec::new(),
            mutant: None,
            scenario: Some(scenario),
        }
    }

    fn generate_faults(&self, rng: &mut Rng) -> Vec<Fault> {
        let active_ms = self.active_duration.as_millis() as u64;
        let mut faults: Vec<Fault> = (0..rng.below(12))
            .map(|_| Fault {
                at: Duration::from_millis(rng.between(200, active_ms)),
                duration: Duration::from_millis(if rng.chance(300) {
                    rng.between(3_000, 9_000)
                } else {
                    rng.between(1, 2_500)
                }),
                kind: self.generate_fault_kind(rng),
            })
            .collect();
        faults.sort_by_key(|f| f.at);
        faults
    }

    fn generate_fault_kind(&self, rng: &mut Rng) -> FaultKind {
        let node = rng.index(self.shards_per_node.len());
        let other = (node + 1 + rng.index(self.shards_per_node.len().max(2) - 1)) % self.shards_per_node.len();
        match rng.below(10) {
            0..=2 => {
                FaultKind::Kill { node, keep: if rng.chance(500) { CrashSurvival::Synced } else { CrashSurvival::All } }
            }
            3 => FaultKind::Shutdown { node },
            4 => FaultKind::Pause { node },
            5 if self.machine_kind == MachineKind::Shard => FaultKind::SlowDisk { node, ms: rng.between(1, 200) },
            6..=8 if node != other => FaultKind::Partition { from: node, to: other },
            _ => FaultKind::Isolate { node },
        }
    }
}
