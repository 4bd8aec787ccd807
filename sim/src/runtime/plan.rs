//! The plan of a `sim-runtime` run: cluster shape and faults. A plan that is generated from a seed tests the links
//! between nodes. A plan that is derived from a scenario of the `sim` simulator runs real shards.

use std::time::Duration;
use wukong_check::clock::US;
use wukong_check::rng::Rng;
use wukong_check::scenario::{Scenario, Size};

/// A deliberate bug that the checks must detect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RuntimeMutant {
    /// The storage task reports writes as complete before they are synced. This mutant takes effect only in a
    /// scenario.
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
    },
    /// Shuts down the process gracefully and restarts it after the fault's duration.
    Shutdown {
        /// Index of the node.
        node: usize,
    },
    /// Suspends all tasks of the node.
    Pause {
        /// Index of the node.
        node: usize,
    },
    /// Blocks the traffic between two nodes in one direction.
    Partition {
        /// Index of the sending node.
        from: usize,
        /// Index of the receiving node.
        to: usize,
    },
    /// Blocks all traffic to and from the node.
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
    /// Number of shards of each node. The length is the number of nodes.
    pub shards_per_node: Vec<u8>,
    /// Minimum and maximum one-way network latency, in microseconds.
    pub latency_us: (u64, u64),
    /// Duration of the phase with faults. After it, the faults end and the cluster must recover.
    pub active_duration: Duration,
    /// The faults to inject, sorted by start time.
    pub faults: Vec<Fault>,
    /// The mutant to enable, if any.
    pub mutant: Option<RuntimeMutant>,
    /// A `sim` scenario to run instead of the link testers. The scenario has its own clients, faults and oracles, so
    /// `active_duration` and `faults` are ignored.
    pub scenario: Option<Scenario>,
}

impl Plan {
    /// Generates the plan for `seed`: a cluster of link testers.
    #[must_use]
    pub fn generate(seed: u64) -> Self {
        let mut rng = Rng::fork(seed, "runtime plan", 0);
        let node_count = if rng.chance(200) { 5 } else { 3 };
        let mut plan = Self {
            seed,
            shards_per_node: (0..node_count).map(|_| rng.between(1, 2) as u8).collect(),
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
        scenario.node.output_buffer = Size::Large;
        scenario.node.shard_output_buffer = Size::Large;
        let link_latency_us = scenario.time.link.0 / US;
        Self {
            seed: scenario.seed,
            shards_per_node: vec![scenario.node.shards; usize::from(scenario.node.nodes)],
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
        merge_overlapping(faults)
    }

    fn generate_fault_kind(&self, rng: &mut Rng) -> FaultKind {
        let node = rng.index(self.shards_per_node.len());
        let other = (node + 1 + rng.index(self.shards_per_node.len() - 1)) % self.shards_per_node.len();
        match rng.below(10) {
            0..=2 => FaultKind::Kill { node },
            3 => FaultKind::Shutdown { node },
            4 => FaultKind::Pause { node },
            6..=8 => FaultKind::Partition { from: node, to: other },
            _ => FaultKind::Isolate { node },
        }
    }
}

/// Merges overlapping faults of the same kind and target, because the end of one would also end the others. `faults`
/// must be sorted by start time.
fn merge_overlapping(faults: Vec<Fault>) -> Vec<Fault> {
    let mut merged: Vec<Fault> = Vec::new();
    for fault in faults {
        match merged.iter_mut().find(|earlier| earlier.kind == fault.kind && fault.at <= earlier.at + earlier.duration)
        {
            Some(earlier) => earlier.duration = earlier.duration.max(fault.at + fault.duration - earlier.at),
            None => merged.push(fault),
        }
    }
    merged
}
