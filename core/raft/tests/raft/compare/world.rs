//! Runs a script on either Raft implementation over a simulated network, and records the state to compare.
//!
//! A script is a sequence of rounds. For a whole round, each one-way link either delivers in order or drops everything.
//!
//! A *replication message* extends or repairs a follower's log. It is delivered only if the reverse link also works,
//! because the implementations would otherwise behave differently: raft-rs pushes entries to any follower that has
//! acknowledged before, while our followers must request them. Nodes in `Round::replication_blocked` receive votes and
//! heartbeats, but no replication messages.
//!
//! A *lease* is the time after hearing from a leader during which a node rejects votes for other nodes.

use super::script::{Round, Script};
use crate::rng::Rng;
use std::collections::VecDeque;

/// Maximum number of campaigns per round. The first campaign may fail, in which case the candidate only learns of a
/// newer term.
const CAMPAIGN_ATTEMPTS: usize = 3;
/// Number of consecutive heartbeats that each leader sends. This is enough to probe a follower, repair its log and send
/// it the commit index.
const HEARTBEATS: usize = 4;
/// Number of time steps per round, each half a lease long. The total of three leases is enough for a just-renewed lease
/// to expire and for two quorum checks to fail.
const TIME_STEPS: usize = 6;
/// Maximum number of messages to deliver while waiting for the network to become idle.
const MESSAGES_MAX: usize = 5_000;

#[derive(Debug)]
pub struct Packet<M> {
    pub from: usize,
    pub to: usize,
    pub message: M,
    /// `true` if a leader sends this message to extend or repair a follower's log.
    pub is_replication: bool,
}

/// The outcome of a proposal, as reported by the proposing node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProposalOutcome {
    Pending,
    Committed,
    /// The node lost leadership before the proposal was committed.
    Unknown,
}

/// The state of a node that is compared when no messages are in flight.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeState {
    pub is_leader: bool,
    /// The leader according to this node, or `None` if it knows none.
    ///
    /// The comparison uses `None` for a node that is not connected to a leader, because the implementations differ for
    /// such a node. In ours, the response to a stale request informs a follower of the newer term. In raft-rs, it does
    /// not.
    pub leader: Option<usize>,
    /// The payloads in the node's log.
    pub log: Vec<u32>,
    /// Number of payloads that the node knows to be committed.
    pub committed: usize,
}

/// A Raft implementation under test. Node indexes start at 0.
pub trait System {
    type Message;

    fn restart(&mut self, node: usize);
    fn receive(&mut self, to: usize, message: Self::Message);
    /// Returns the messages sent since the previous call.
    fn take_sent(&mut self) -> Vec<Packet<Self::Message>>;
    fn propose(&mut self, node: usize, payload: u32);
    /// Expires the election timeout of `node`, which must not be a leader.
    fn campaign(&mut self, node: usize);
    /// Advances the clock of `node` by half a lease. No election timeout expires.
    fn advance_time(&mut self, node: usize);
    /// Makes every leader send a heartbeat. Only a negligible amount of time passes.
    fn send_heartbeats(&mut self);
    fn is_leader(&self, node: usize) -> bool;
    /// Returns `true` if `node` would reject votes because of the lease of a node that is no longer the leader.
    fn has_stale_leader_lease(&self, node: usize) -> bool;
    fn state(&self, node: usize) -> NodeState;
    /// Returns the outcomes of all proposals, in the order they were made.
    fn outcomes(&self) -> Vec<ProposalOutcome>;
    /// Returns the number of proposed entries that were truncated, summed over all logs.
    fn truncated(&self) -> usize;
}

/// The state that is compared after each round.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RoundResult {
    pub nodes: Vec<NodeState>,
    pub outcomes: Vec<ProposalOutcome>,
}

/// The results of running one script on one implementation.
#[derive(Debug)]
pub struct Trace {
    pub rounds: Vec<RoundResult>,
    pub truncated: usize,
    /// `true` if a candidate was connected to a node that still honored the lease of a former leader. The result then
    /// depends on who informs that node of the newer term.
    pub stale_lease: bool,
    /// `true` if a restarted node learned a commit index before a leader had confirmed again that the node's log
    /// matches its own. The implementations differ in this case. raft-rs relies on the progress that the leader
    /// remembers from before the restart, while ours relies only on confirmations since the restart.
    pub unconfirmed_commit: bool,
}

/// Error: the nodes were still sending messages after `MESSAGES_MAX` deliveries.
#[derive(Debug)]
pub struct NeverIdle;

struct World<S: System> {
    system: S,
    queue: VecDeque<Packet<S::Message>>,
    order: DeliveryOrder,
    /// The number of proposals so far, which is also the payload of the next one.
    proposed: u32,
    stale_lease: bool,
    unconfirmed_commit: bool,
    /// For each node, `true` if it has restarted and no leader has confirmed its log since.
    unconfirmed: Vec<bool>,
    nodes: usize,
}

/// The order of delivery across links. Each single link always delivers in order.
#[derive(Clone, Debug)]
pub enum DeliveryOrder {
    /// Messages arrive in the order they were sent.
    Fifo,
    /// Each step delivers from a random link.
    RandomLinks(Rng),
    /// Like `RandomLinks`, and leaders also send heartbeats at random times.
    RandomLinksAndHeartbeats(Rng),
}

pub fn run_script<S: System>(system: S, script: &Script, order: DeliveryOrder) -> Result<Trace, NeverIdle> {
    let nodes = script.nodes;
    let mut world = World {
        system,
        queue: VecDeque::new(),
        order,
        proposed: 0,
        stale_lease: false,
        unconfirmed_commit: false,
        unconfirmed: vec![false; nodes],
        nodes,
    };
    let mut rounds = Vec::new();
    for round in &script.rounds {
        let committed_before: Vec<usize> = (0..nodes).map(|n| world.system.state(n).committed).collect();
        world.run_round(round)?;
        let states = (0..nodes).map(|n| world.state(round, n)).collect::<Vec<_>>();
        for n in 0..nodes {
            world.unconfirmed[n] &= !world.is_connected_to_leader(round, n) || round.replication_blocked.contains(n);
            world.unconfirmed_commit |= world.unconfirmed[n] && states[n].committed > committed_before[n];
        }
        rounds.push(RoundResult { nodes: states, outcomes: world.system.outcomes() });
    }
    let World { system, stale_lease, unconfirmed_commit, .. } = world;
    Ok(Trace { rounds, truncated: system.truncated(), stale_lease, unconfirmed_commit })
}

impl<S: System> World<S> {
    fn run_round(&mut self, round: &Round) -> Result<(), NeverIdle> {
        if let Some(n) = round.restart {
            self.system.restart(n);
            self.unconfirmed[n] = true;
        }
        self.propose(round, round.early_proposals)?;
        for _ in 0..TIME_STEPS {
            for n in (0..self.nodes).filter(|n| round.ticking.contains(*n)) {
                self.system.advance_time(n);
            }
            self.run_until_idle(round)?;
        }
        if let Some(n) = round.campaigner {
            let is_neighbor = |m: &usize| *m != n && round.is_connected(n, *m);
            self.stale_lease |= (0..self.nodes).filter(is_neighbor).any(|m| self.system.has_stale_leader_lease(m));
            for _ in 0..CAMPAIGN_ATTEMPTS {
                if !self.system.is_leader(n) {
                    self.system.campaign(n);
                    self.run_until_idle(round)?;
                }
            }
        }
        self.run_heartbeats(round)?;
        self.propose(round, round.late_proposals)
    }

    fn state(&self, round: &Round, n: usize) -> NodeState {
        let mut state = self.system.state(n);
        if !self.is_connected_to_leader(round, n) {
            state.leader = None;
        }
        state
    }

    /// Returns `true` if node `n` is connected in both directions to some leader.
    fn is_connected_to_leader(&self, round: &Round, n: usize) -> bool {
        (0..self.nodes).any(|l| self.system.is_leader(l) && round.is_connected(n, l))
    }

    fn propose(&mut self, round: &Round, count: usize) -> Result<(), NeverIdle> {
        for n in 0..self.nodes {
            if self.system.is_leader(n) {
                for _ in 0..count {
                    self.system.propose(n, self.proposed);
                    self.proposed += 1;
                }
            }
        }
        self.run_until_idle(round)?;
        self.run_heartbeats(round)
    }

    fn run_heartbeats(&mut self, round: &Round) -> Result<(), NeverIdle> {
        for _ in 0..HEARTBEATS {
            self.system.send_heartbeats();
            self.run_until_idle(round)?;
        }
        Ok(())
    }

    /// Delivers messages until none is in flight.
    fn run_until_idle(&mut self, round: &Round) -> Result<(), NeverIdle> {
        let reaches = |from: usize, to: usize| from == to || round.reachable[from].contains(to);
        let mut heartbeats_left = HEARTBEATS;
        for _ in 0..MESSAGES_MAX {
            if let DeliveryOrder::RandomLinksAndHeartbeats(rng) = &mut self.order
                && heartbeats_left > 0
                && rng.below(4) == 0
            {
                heartbeats_left -= 1;
                self.system.send_heartbeats();
            }
            for packet in self.system.take_sent() {
                let (from, to) = (packet.from, packet.to);
                let arrives = !packet.is_replication || (reaches(to, from) && !round.replication_blocked.contains(to));
                if reaches(from, to) && arrives {
                    self.queue.push_back(packet);
                }
            }
            let Some(packet) = self.take_next_packet() else { return Ok(()) };
            self.system.receive(packet.to, packet.message);
        }
        Err(NeverIdle)
    }

    fn take_next_packet(&mut self) -> Option<Packet<S::Message>> {
        let mut at = 0;
        if let DeliveryOrder::RandomLinks(rng) | DeliveryOrder::RandomLinksAndHeartbeats(rng) = &mut self.order
            && self.queue.len() > 1
        {
            let random_index = rng.below(self.queue.len());
            let link = |p: &Packet<S::Message>| (p.from, p.to);
            let chosen = link(&self.queue[random_index]);
            at = self.queue.iter().position(|p| link(p) == chosen)?;
        }
        self.queue.remove(at)
    }
}
