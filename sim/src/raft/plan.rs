//! The plan of a run: the cluster, its load, and faults as episodes. It is data, so that it can be kept, edited and shrunk.

use super::NodeNo;
use wukong_check::rng::Rng;

/// A fault, or something an operator does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FaultKind {
    /// Both directions between two nodes.
    Partition(NodeNo, NodeNo),
    OneWay(NodeNo, NodeNo),
    /// A node from all others.
    Isolate(NodeNo),
    /// The nodes below this number from the others.
    Split(NodeNo),
    /// What is under way arrives late.
    Stall(NodeNo, NodeNo),
    /// Connections break, and come back at once.
    Reset(NodeNo),
    /// Latency is this many times higher.
    SlowNet(u64),
    /// Messages are lost, doubled, overtaken, in a thousand.
    LossyNet(u32),
    /// The process dies; starts again at the end.
    Crash(NodeNo),
    /// All die at once.
    CrashAll,
    Pause(NodeNo),
    /// Each sync takes so many ms more.
    SlowDisk(NodeNo, u64),
    FailSync(NodeNo),
    /// Reads of the log fail, in a thousand.
    ReadFaults(NodeNo, u32),
    /// The disk is lost; the node comes back empty at the end.
    Wipe(NodeNo),
    /// An acknowledged record goes bad; the node restarts at the end.
    Corrupt(NodeNo),
    /// Leadership of the slot goes to this node.
    Transfer(NodeNo),
    /// The slot's voters become all nodes but this one, as many as before.
    SlotVotersWithout(NodeNo),
    /// The channel's voters become all nodes but this one, as many as before.
    ChannelVotersWithout(usize, NodeNo),
    /// The channel's leader becomes this node.
    Handover(usize, NodeNo),
    /// The same, but whoever hands over is cut off from the others with their word of it.
    IsolatedHandover(usize, NodeNo),
    /// The channel is elected although nothing is wrong.
    Elect(usize),
    /// The channel is deleted and made anew.
    Recreate(usize),
    /// Each node makes a snapshot and drops the log before it.
    Compact,
    /// Clients pause: channels settle.
    Idle,
}

/// A fault from `at` ms on, for so many ms.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Episode {
    pub at_ms: u64,
    pub duration_ms: u64,
    pub kind: FaultKind,
}

/// From an event on, other draws than before, and more faults.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Branch {
    /// So many inputs were handled.
    pub event: u64,
    pub seed: u64,
    pub episodes: Vec<Episode>,
}

/// See the module.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    pub seed: u64,
    pub nodes: usize,
    /// The first so many nodes are voters at the start.
    pub voters: usize,
    pub channels: usize,
    pub clients: usize,
    /// Between two operations of a client, ms on average.
    pub think_ms: u64,
    /// Of an operation's reads, in a thousand.
    pub read_share: u32,
    pub lease: bool,
    /// Replicas are told when the link to a node ends, whether it has died or not.
    pub notify_peer_down: bool,
    /// Entries in a batch, at most.
    pub batch: u64,
    /// Proposals that a client makes without waiting, at most.
    pub pipeline: u64,
    /// Mean latency of a message, µs.
    pub latency_us: u64,
    /// Mean time of a sync, µs.
    pub sync_us: u64,
    /// Largest drift of a clock, in a million.
    pub drift_ppm: u64,
    /// Idle time after which a channel settles, ms.
    pub quiesce_after_ms: u64,
    /// Length of the part with faults, ms.
    pub duration_ms: u64,
    pub episodes: Vec<Episode>,
    /// Ascending by event.
    pub branches: Vec<Branch>,
}

/// Families of faults; a run has about half of them.
const FAULT_FAMILIES: usize = 9;

impl Plan {
    /// A plan of at least so many ms of faults.
    #[must_use]
    pub fn generate(seed: u64, duration_ms: u64) -> Self {
        let mut rng = Rng::fork(seed, "plan", 0);
        let voters = *rng.pick(&[2, 3, 3, 4, 5, 5, 5, 5]);
        let lease = rng.chance(300);
        let mut plan = Self {
            seed,
            nodes: voters + 1,
            voters,
            channels: 1 + rng.index(4),
            clients: 2 + rng.index(8),
            think_ms: 0,
            read_share: rng.between(30, 150) as u32,
            lease,
            notify_peer_down: Rng::fork(seed, "notice", 0).chance(500),
            batch: *rng.pick(&[1, 1, 3, 16]),
            pipeline: *rng.pick(&[1, 32, 64, 64, 64, 128, 128, 128, 128, 128]),
            // Disks are mostly slower than links: then a sync takes several appends.
            latency_us: *rng.pick(&[50, 50, 50, 50, 200, 200, 200, 200, 500, 2_000]),
            sync_us: *rng.pick(&[50, 2_000, 5_000, 5_000, 10_000, 10_000, 10_000, 10_000, 10_000, 20_000]),
            drift_ppm: if lease { rng.below(9_000) } else { rng.below(50_000) },
            quiesce_after_ms: *rng.pick(&[300, 1_000, 10_000]),
            duration_ms,
            episodes: Vec::new(),
            branches: Vec::new(),
        };
        // So many proposals in a second, from all clients together.
        let proposal_rate = if plan.pipeline > 1 { rng.between(1_300, 2_400) } else { rng.between(60, 150) };
        plan.think_ms = (plan.clients as u64 * plan.pipeline.div_ceil(2) * 1_000 / proposal_rate).max(5);
        plan.episodes = plan.generate_episodes(1_500, duration_ms, &mut rng);
        plan
    }

    /// Episodes from `at` ms on.
    fn generate_episodes(&self, mut at_ms: u64, until: u64, rng: &mut Rng) -> Vec<Episode> {
        let families: Vec<usize> = {
            let enabled: Vec<usize> = (0..FAULT_FAMILIES).filter(|_| rng.chance(550)).collect();
            if enabled.is_empty() { vec![0] } else { enabled }
        };
        // Mean distance between two episodes.
        let mean_interval = rng.between(150, 900);
        let mut episodes = Vec::new();
        while at_ms < until {
            let family = *rng.pick(&families);
            let kind = match self.generate_fault(family, rng) {
                FaultKind::Handover(c, n) if at_ms.is_multiple_of(2) => FaultKind::IsolatedHandover(c, n),
                kind => kind,
            };
            episodes.push(Episode { at_ms, duration_ms: self.generate_duration(kind, rng), kind });
            at_ms += rng.around(mean_interval);
        }
        episodes
    }

    /// Another future from `event` on, which happens at `now` ms.
    #[must_use]
    pub fn generate_branch(&self, event: u64, now: u64, seed: u64) -> Branch {
        let mut rng = Rng::fork(seed, "branch", event);
        let start = now + 1 + rng.below(200);
        Branch { event, seed, episodes: self.generate_episodes(start, self.duration_ms, &mut rng) }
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
            7 => &[FaultKind::Transfer(a), FaultKind::SlotVotersWithout(a), FaultKind::Compact],
            _ => &[
                FaultKind::ChannelVotersWithout(channel, a),
                FaultKind::Handover(channel, a),
                FaultKind::Elect(channel),
                FaultKind::Recreate(channel),
                FaultKind::Idle,
            ],
        };
        *rng.pick(kinds)
    }

    fn generate_duration(&self, kind: FaultKind, rng: &mut Rng) -> u64 {
        match kind {
            FaultKind::Reset(_) | FaultKind::Compact | FaultKind::Elect(_) | FaultKind::Recreate(_) => 0,
            FaultKind::Crash(_) | FaultKind::CrashAll | FaultKind::FailSync(_) => rng.around(400),
            FaultKind::Idle => self.quiesce_after_ms * 3 + rng.around(1_000),
            FaultKind::Wipe(_) | FaultKind::Corrupt(_) => rng.around(600),
            _ => rng.around(1_200),
        }
    }
}
