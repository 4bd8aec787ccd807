//! The plan of a Raft simulator run: the cluster size, the workload, and the faults to inject.
//!
//! A plan is plain data, so it can be saved, edited, and shrunk to a smaller plan that still fails. Each fault is an
//! [`Episode`] with a start time and a duration. A run has a *fault phase*, which contains all episodes, and then a
//! fault-free *recovery phase*.
//!
//! The cluster has one Raft group for the slot and one for each channel. Nodes are numbered from 0. Channels are
//! numbered from 1, because group 0 is the slot.

use super::NodeNo;
use wukong_check::rng::Rng;

/// A fault to inject, or an action of the simulated operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FaultKind {
    /// Blocks both directions between two nodes.
    Partition(NodeNo, NodeNo),
    /// Blocks messages from the first node to the second.
    OneWay(NodeNo, NodeNo),
    /// Partitions a node from all other nodes.
    Isolate(NodeNo),
    /// Partitions the nodes with an index below this value from the rest.
    Split(NodeNo),
    /// Delays the messages between two nodes until the episode ends.
    Stall(NodeNo, NodeNo),
    /// Resets all connections of a node, which drops the messages in flight. The connections are reestablished
    /// immediately.
    Reset(NodeNo),
    /// Multiplies the network latency by this factor. The resulting typical latency is limited to 300 ms.
    SlowNet(u64),
    /// Loses, duplicates and reorders messages. The value is the loss probability, per mille. The duplication
    /// probability is half of that value.
    LossyNet(u32),
    /// Crashes a node. It restarts when the episode ends.
    Crash(NodeNo),
    /// Crashes all nodes at the same time.
    CrashAll,
    /// Suspends the process of a node until the episode ends. Its clock keeps running.
    Pause(NodeNo),
    /// Adds this many milliseconds to each disk sync of a node.
    SlowDisk(NodeNo, u64),
    /// Makes the next disk sync of a node fail, unless the episode ends first.
    FailSync(NodeNo),
    /// Makes the log reads of a node fail with this probability (per mille). The node also fails to store some of the
    /// snapshots that it receives.
    ReadFaults(NodeNo, u32),
    /// Crashes a node and erases its disk. The node restarts with a new, empty store when the episode ends.
    Wipe(NodeNo),
    /// Crashes a node and corrupts one durable log entry. The node restarts when the episode ends.
    Corrupt(NodeNo),
    /// Transfers the slot leadership to this node.
    Transfer(NodeNo),
    /// Changes the slot's voters to a set of the same size that excludes this node.
    SlotVotersWithout(NodeNo),
    /// Changes the slot's voters to the nodes whose bits are set in this mask. Node 0 is the lowest bit.
    SlotVoters(u64),
    /// Makes a node drop its channels from memory, at once and then at random times. The channels need not be idle.
    Evict(NodeNo),
    /// Makes a node discard the Raft messages from and for its channels. The slot is not affected, so the node can
    /// become the leader although it lacks entries of the channels.
    BlockChannels(NodeNo),
    /// Waits until a new leader copies a channel's log from a voter, and then crashes or isolates one of the two.
    InterruptRecovery,
    /// Deletes this channel. The simulated operator then creates it again with a new generation.
    Recreate(usize),
    /// Makes a random subset of the nodes take a snapshot of the slot and compact its log.
    Compact,
    /// Pauses all clients, so that the channels become idle and quiesce (stop their timers).
    Idle,
}

/// A fault with its start time and duration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Episode {
    /// Start time, in milliseconds of simulated time.
    pub at_ms: u64,
    /// Duration, in milliseconds. An episode never lasts beyond the fault phase.
    pub duration_ms: u64,
    /// The fault to inject.
    pub kind: FaultKind,
}

/// The complete description of a run. The same plan always produces the same run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    /// The seed of all random streams.
    pub seed: u64,
    /// Number of nodes, including those that are not voters at the start.
    pub nodes: usize,
    /// Number of voters at the start. Nodes `0..voters` are the initial voters.
    pub voters: usize,
    /// Number of channel groups, in addition to the slot group.
    pub channels: usize,
    /// Number of clients.
    pub clients: usize,
    /// Typical time between two operations of a client, in milliseconds.
    pub think_ms: u64,
    /// Probability that an operation is a read, per mille.
    pub read_share: u32,
    /// Whether replicas receive `PeerDown` at the start of a `Crash`, `Isolate` or `Reset` fault.
    pub notify_peer_down: bool,
    /// Maximum number of entries in one proposal.
    pub batch: u64,
    /// Approximate maximum number of proposals that a client sends without waiting for a result. 1 disables pipelining.
    pub pipeline: u64,
    /// Typical one-way message latency, in microseconds.
    pub latency_us: u64,
    /// Typical duration of a disk sync, in microseconds.
    pub sync_us: u64,
    /// Maximum clock drift of a node in either direction, in parts per million.
    pub drift_ppm: u64,
    /// Idle time after which a channel quiesces, in milliseconds.
    pub quiesce_after_ms: u64,
    /// Duration of the fault phase, in milliseconds. The recovery phase follows it.
    pub duration_ms: u64,
    /// The faults to inject.
    pub episodes: Vec<Episode>,
}

/// Number of fault families, which are the groups of related faults in `generate_fault`. Each plan enables about half
/// of the families.
const FAULT_FAMILIES: usize = 9;

impl Plan {
    /// Generates a random plan from `seed`, with a fault phase of `duration_ms` milliseconds.
    #[must_use]
    pub fn generate(seed: u64, duration_ms: u64) -> Self {
        let mut rng = Rng::fork(seed, "plan", 0);
        let voters = *rng.pick(&[2, 3, 3, 4, 5, 5, 5, 5]);
        let mut plan = Self {
            seed,
            nodes: (voters + 1 + Rng::fork(seed, "spare", 0).index(2)).min(6),
            voters,
            channels: 1 + rng.index(4),
            clients: 2 + rng.index(8),
            think_ms: 0,
            read_share: rng.between(30, 150) as u32,
            notify_peer_down: Rng::fork(seed, "notice", 0).chance(500),
            batch: *rng.pick(&[1, 1, 3, 16]),
            pipeline: *rng.pick(&[1, 32, 64, 64, 64, 128, 128, 128, 128, 128]),
            // Make disks slower than links in most plans, so that one sync covers several appends.
            latency_us: *rng.pick(&[50, 50, 50, 50, 200, 200, 200, 200, 500, 2_000]),
            sync_us: *rng.pick(&[50, 2_000, 5_000, 5_000, 10_000, 10_000, 10_000, 10_000, 10_000, 20_000]),
            drift_ppm: rng.below(50_000),
            quiesce_after_ms: *rng.pick(&[300, 1_000, 10_000]),
            duration_ms,
            episodes: Vec::new(),
        };
        // Proposals per second, summed over all clients.
        let proposal_rate = if plan.pipeline > 1 { rng.between(1_300, 2_400) } else { rng.between(60, 150) };
        plan.think_ms = (plan.clients as u64 * plan.pipeline.div_ceil(2) * 1_000 / proposal_rate).max(5);
        // The first fault starts after 1.5 s.
        plan.episodes = plan.generate_episodes(1_500, duration_ms, &mut rng);
        plan
    }

    /// Generates episodes that start in `at_ms..until`, in milliseconds.
    fn generate_episodes(&self, mut at_ms: u64, until: u64, rng: &mut Rng) -> Vec<Episode> {
        let families: Vec<usize> = {
            let enabled: Vec<usize> = (0..FAULT_FAMILIES).filter(|_| rng.chance(550)).collect();
            if enabled.is_empty() { vec![0] } else { enabled }
        };
        // Mean time between the starts of two episodes, in milliseconds.
        let mean_interval = rng.between(150, 900);
        let mut episodes = Vec::new();
        while at_ms < until {
            let family = *rng.pick(&families);
            let kind = self.generate_fault(family, rng);
            let duration_ms = self.generate_duration(kind, rng);
            episodes.push(Episode { at_ms, duration_ms, kind });
            if let FaultKind::BlockChannels(n) = kind
                && rng.chance(500)
            {
                // The node becomes the leader and appends entries that reach no other replica. It loses the leadership,
                // gets it back when the fault ends, and must then replace those entries.
                let other = (n + 1) % self.voters;
                let targets = [(at_ms.saturating_sub(400), n), (at_ms + 300, other), (at_ms + duration_ms, n)];
                let transfer = |(at_ms, to)| Episode { at_ms, duration_ms: 0, kind: FaultKind::Transfer(to) };
                episodes.extend(targets.map(transfer));
            }
            at_ms += rng.around(mean_interval);
        }
        episodes.retain(|episode| episode.at_ms < until);
        episodes.sort_by_key(|episode| episode.at_ms);
        episodes
    }

    fn generate_fault(&self, family: usize, rng: &mut Rng) -> FaultKind {
        let n = self.nodes;
        let a = rng.index(n);
        let b = (a + 1 + rng.index(n - 1)) % n;
        let channel = 1 + rng.index(self.channels);
        let kinds: &[FaultKind] = match family {
            0 => &[
                FaultKind::Partition(a, b),
                FaultKind::Isolate(a),
                FaultKind::Split(1 + a % (n - 1)),
                FaultKind::OneWay(a, b),
                FaultKind::OneWay(b, a),
            ],
            1 => &[FaultKind::Stall(a, b), FaultKind::Reset(a), FaultKind::SlowNet(20)],
            2 => &[FaultKind::LossyNet(rng.between(5, 300) as u32)],
            3 => &[
                FaultKind::Crash(a),
                FaultKind::Crash(a),
                FaultKind::Crash(a),
                FaultKind::Crash(b),
                FaultKind::CrashAll,
            ],
            4 => &[FaultKind::Pause(a)],
            5 => &[FaultKind::SlowDisk(a, rng.between(5, 800)), FaultKind::FailSync(a), FaultKind::ReadFaults(a, 500)],
            6 => &[FaultKind::Wipe(a), FaultKind::Corrupt(a)],
            7 => &[
                FaultKind::Transfer(a),
                FaultKind::SlotVotersWithout(a),
                FaultKind::SlotVoters(self.generate_voters(rng)),
                FaultKind::Compact,
            ],
            _ => &[
                FaultKind::Transfer(a),
                FaultKind::Transfer(b),
                FaultKind::BlockChannels(a),
                FaultKind::BlockChannels(b),
                FaultKind::Evict(a),
                FaultKind::InterruptRecovery,
                FaultKind::Recreate(channel),
                FaultKind::Idle,
            ],
        };
        *rng.pick(kinds)
    }

    /// Returns the mask of a random set of up to five nodes. Three is the most likely size.
    fn generate_voters(&self, rng: &mut Rng) -> u64 {
        let count = (*rng.pick(&[1, 2, 3, 3, 3, 3, 4, 5])).min(self.nodes);
        let mut mask = 0_u64;
        while (mask.count_ones() as usize) < count {
            mask |= 1 << rng.index(self.nodes);
        }
        mask
    }

    fn generate_duration(&self, kind: FaultKind, rng: &mut Rng) -> u64 {
        match kind {
            FaultKind::Reset(_) | FaultKind::Compact | FaultKind::Recreate(_) => 0,
            // Clients wait up to 2 s for a blocked leader before they try its successor.
            FaultKind::BlockChannels(_) => 2_000 + rng.around(1_500),
            FaultKind::InterruptRecovery => rng.around(6_000),
            FaultKind::Crash(_) | FaultKind::CrashAll | FaultKind::FailSync(_) => rng.around(400),
            FaultKind::Idle => self.quiesce_after_ms * 3 + rng.around(1_000),
            FaultKind::Wipe(_) | FaultKind::Corrupt(_) => rng.around(600),
            _ => rng.around(1_200),
        }
    }
}
