//! The plan of a `sim-runtime` run: cluster shape, workload and faults. A plan is generated from a seed or derived from
//! a scenario of the `sim` simulator.

use std::time::Duration;
use wukong_check::clock::US;
use wukong_check::rng::Rng;
use wukong_check::scenario::{Scenario, Size};

/// The state machine that the reactors (the event loops of the shards) run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MachineKind {
    /// The real `wukong_core::Shard`, with chat clients.
    Shard,
    /// `LinkTester`, which tests only the links between nodes.
    LinkTester,
}

/// Selects which disk writes survive a crash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CrashSurvival {
    /// Only synced writes survive, as after a power loss.
    Synced,
    /// All writes survive, as after a process crash.
    All,
}

/// A deliberate bug that the checks must detect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RuntimeMutant {
    /// The storage task reports writes as complete before they are synced.
    CompleteBeforeSync,
    /// A link tester swaps two consecutive frames.
    OutOfOrder,
    /// The runtime occasionally drops a write from a shard to a client. This mutant takes effect only in a scenario.
    LoseWrite,
    /// A stored message occasionally gets an error SENDACK. This mutant takes effect only in a scenario.
    RefuseStored,
}

/// A type of fault and its target. Nodes are identified by their index, starting at 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FaultKind {
    /// Kills the process and restarts it after the fault's duration.
    Kill {
        /// Index of the node.
        node: usize,
        /// The disk writes that survive.
        keep: CrashSurvival,
    },
    /// Shuts down the process gracefully and restarts it after the fault's duration. Unsynced writes are lost.
    Shutdown {
        /// Index of the node.
        node: usize,
    },
    /// Suspends all tasks of the node.
    Pause {
        /// Index of the node.
        node: usize,
    },
    /// Slows down the disk syncs of the node.
    SlowDisk {
        /// Index of the node.
        node: usize,
        /// Additional latency of each sync, in milliseconds.
        ms: u64,
    },
    /// Blocks the traffic between two nodes in one direction.
    Partition {
        /// Index of the sending node.
        from: usize,
        /// Index of the receiving node.
        to: usize,
    },
    /// Blocks all traffic to and from the node, including client traffic.
    Isolate {
        /// Index of the node.
        node: usize,
    },
}

/// A fault scheduled in a plan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fault {
    /// Start time, relative to the start of the run.
    pub at: Duration,
    /// Time until the fault ends. After a kill or a shutdown, this is the downtime.
    pub duration: Duration,
    /// The type of fault and the affected nodes.
    pub kind: FaultKind,
}

/// Complete description of one run. The same plan always produces the same run.
#[derive(Clone, Debug)]
pub struct Plan {
    /// Seed of the madsim runtime and of all other random choices.
    pub seed: u64,
    /// The state machine that each reactor runs.
    pub machine_kind: MachineKind,
    /// Number of shards of each node. The length is the number of nodes.
    pub shards_per_node: Vec<u8>,
    /// Number of slots in the cluster.
    pub slots: u16,
    /// Number of chat users. Each user connects to one node at a time, and picks a random node if the current one
    /// fails.
    pub users: usize,
    /// Mean time between two bursts of messages from a user, in milliseconds.
    pub think_ms: u64,
    /// Minimum and maximum one-way network latency, in microseconds.
    pub latency_us: (u64, u64),
    /// Duration of the phase with faults and new messages. After it, the faults end and the cluster must recover.
    pub active_duration: Duration,
    /// The faults to inject, sorted by start time.
    pub faults: Vec<Fault>,
    /// The mutant to enable, if any.
    pub mutant: Option<RuntimeMutant>,
    /// A `sim` scenario to run instead of the built-in workload. The scenario has its own clients, faults and oracles,
    /// so `slots`, `users`, `think_ms`, `active_duration` and `faults` are ignored.
    pub scenario: Option<Scenario>,
}

impl Plan {
    /// Generates the plan for `seed`. `seed % 3` selects a standalone node with chat users (0), a cluster with chat
    /// users (1), or a cluster of link testers (2).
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

    /// Creates a plan that runs a `sim` scenario. Disables the features of the scenario that the production runtime or
    /// madsim cannot reproduce.
    #[must_use]
    pub fn from_scenario(mut scenario: Scenario) -> Self {
        // All madsim hosts share one clock, so clocks cannot drift. Impostors (devices that log in without the correct
        // token) are disabled because all clients share one IP address. The server limits failed logins per address, so
        // the impostors would lock out all other clients.
        scenario.run.drift = 0;
        scenario.populations.iter_mut().for_each(|p| p.impostors = 0);
        // Use large output buffers. The runtime passes all available input to a shard at once, and the responses would
        // overflow small buffers.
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
