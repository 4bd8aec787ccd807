//! Generates the scripts for the comparison. A script depends only on its seed, not on the behavior of either
//! implementation.

use crate::rng::Rng;

/// A set of node indexes, as a bit mask.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct NodeSet(pub u8);

impl NodeSet {
    pub const fn contains(self, n: usize) -> bool {
        self.0 & (1 << n) != 0
    }
}

impl core::fmt::Debug for NodeSet {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.debug_set().entries((0..8).filter(|n| self.contains(*n))).finish()
    }
}

/// One round of a script. Its steps run in the order of the fields.
#[derive(Clone, Debug)]
pub struct Round {
    /// For each node, the nodes that receive its messages during this round.
    pub reachable: Vec<NodeSet>,
    /// Nodes that receive no replication messages (messages that extend or repair a log) during this round.
    pub replication_blocked: NodeSet,
    /// A node that restarts and loses all state that is not on disk.
    pub restart: Option<usize>,
    /// Number of proposals to each current leader, before any time passes in this round.
    pub early_proposals: usize,
    /// Nodes whose clock advances in this round, by three times the duration of the leader lease. The lease is the time
    /// after hearing from a leader during which a node rejects votes. The quorum check interval has the same duration.
    pub ticking: NodeSet,
    /// The node that campaigns in this round, if any. No other node's election timeout expires.
    pub campaigner: Option<usize>,
    /// Number of proposals to each leader after the campaign.
    pub late_proposals: usize,
}

impl Round {
    pub fn is_connected(&self, a: usize, b: usize) -> bool {
        self.reachable[a].contains(b) && self.reachable[b].contains(a)
    }
}

#[derive(Clone, Debug)]
pub struct Script {
    pub nodes: usize,
    pub rounds: Vec<Round>,
}

impl Script {
    pub fn new(seed: u64) -> Self {
        let mut rng = Rng(seed);
        let nodes = if rng.percent(50) { 3 } else { 5 };
        let all = NodeSet((1 << nodes) - 1);
        let mut last_campaigner = rng.below(nodes);
        let mut rounds: Vec<Round> =
            (0..4 + rng.below(8)).map(|_| generate_round(&mut rng, nodes, &mut last_campaigner)).collect();
        // The final round is fully connected, so diverged logs must be repaired.
        rounds.push(Round {
            reachable: vec![all; nodes],
            replication_blocked: NodeSet(0),
            restart: None,
            early_proposals: rng.below(3),
            ticking: all,
            campaigner: Some(rng.below(nodes)),
            late_proposals: 1,
        });
        Self { nodes, rounds }
    }
}

/// Generates one round. `last_campaigner` is likely to be the leader, so it is partitioned more often than other nodes.
/// It is updated if the new round has a campaigner.
fn generate_round(rng: &mut Rng, nodes: usize, last_campaigner: &mut usize) -> Round {
    let all = (1 << nodes) - 1;
    let ticking = match rng.below(10) {
        0..6 => all,
        6..9 => rng.below(1 << nodes) as u8,
        _ => 0,
    };
    Round {
        reachable: generate_reachability(rng, nodes, *last_campaigner),
        replication_blocked: NodeSet(if rng.percent(20) { rng.below(1 << nodes) as u8 } else { 0 }),
        restart: rng.percent(25).then(|| rng.below(nodes)),
        early_proposals: rng.below(5),
        ticking: NodeSet(ticking),
        campaigner: rng.percent(80).then(|| {
            *last_campaigner = rng.below(nodes);
            *last_campaigner
        }),
        late_proposals: rng.below(5),
    }
}

fn generate_reachability(rng: &mut Rng, nodes: usize, last_campaigner: usize) -> Vec<NodeSet> {
    let all = (1_u8 << nodes) - 1;
    let mut reachable = vec![all; nodes];
    let kind = rng.below(10);
    // The bit mask of the nodes that are partitioned from the others. 0 means that there is no partition.
    let partitioned = match kind {
        0..2 | 9 => 0,
        2..5 => 1 << last_campaigner | if nodes > 3 { 1 << rng.below(nodes) } else { 0 },
        _ => rng.below(1 << nodes) as u8,
    };
    for (n, to) in reachable.iter_mut().enumerate() {
        *to &= if partitioned & (1 << n) != 0 { partitioned } else { all & !partitioned };
    }
    // Also break some individual links in one direction.
    let link_loss_percent = match kind {
        8 => 15,
        9 => 25,
        _ if rng.percent(20) => 10,
        _ => 0,
    };
    for to in &mut reachable {
        for n in 0..nodes {
            if rng.percent(link_loss_percent) {
                *to &= !(1 << n);
            }
        }
    }
    reachable.into_iter().map(NodeSet).collect()
}
