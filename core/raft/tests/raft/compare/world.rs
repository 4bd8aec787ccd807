//! The network between the nodes of either system, and what of them is compared. It knows neither.
//!
//! What a network may do to both alike: each link delivers in order or not at all, for a whole round. Messages that replicate
//! entries need the way back too: raft-rs pushes entries to whoever once acknowledged, we send them to whoever asked, so over
//! a link with one direction they are lost for both. To starved nodes they are always lost, while votes and beats arrive.

use super::script::{Rng, Round, Script};
use std::collections::VecDeque;

/// Campaigns in a round. The first may only teach the campaigner a newer term.
const CAMPAIGN_ATTEMPTS: usize = 3;
/// Enough for a follower to be asked, repaired, and told what is committed.
const HEARTBEATS: usize = 4;
/// Three leases: one that was just renewed runs out, and two quorum checks find nobody.
const TIME_STEPS: usize = 6;
/// Messages until a round is given up.
const MESSAGES_MAX: usize = 5_000;

#[derive(Debug)]
pub struct Packet<M> {
    pub from: usize,
    pub to: usize,
    pub message: M,
    /// From a leader, about a follower's log.
    pub is_replication: bool,
}

/// What the node where it was proposed says of a proposal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProposalOutcome {
    Pending,
    Committed,
    /// That node stopped leading before it was committed.
    Unknown,
}

/// What is compared of a node once nothing is under way.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeState {
    pub is_leader: bool,
    /// Whom it takes for the leader, if it is in touch with one. What the others last heard depends on who tells deposed
    /// leaders' followers of newer terms: our answer to a stale request does, that of raft-rs does not.
    pub leader: Option<usize>,
    /// Payloads in its log, and how many of them it knows to be committed.
    pub log: Vec<u32>,
    pub committed: usize,
}

/// One of the two systems. Nodes count from 0.
pub trait System {
    type Message;

    fn restart(&mut self, node: usize);
    fn receive(&mut self, to: usize, message: Self::Message);
    /// What was sent since this was asked last.
    fn take_sent(&mut self) -> Vec<Packet<Self::Message>>;
    fn propose(&mut self, node: usize, payload: u32);
    /// Its election timeout runs out; a leader has none.
    fn campaign(&mut self, node: usize);
    /// Half of what a lease lasts passes for `node`. Nobody's election timeout runs out.
    fn advance_time(&mut self, node: usize);
    /// All leaders send a beat; no time to speak of passes.
    fn send_heartbeats(&mut self);
    fn is_leader(&self, node: usize) -> bool;
    /// Whether it would help nobody into office for the sake of a leader that does not lead any more.
    fn has_stale_leader_lease(&self, node: usize) -> bool;
    fn state(&self, node: usize) -> NodeState;
    /// Of all proposals, in order.
    fn outcomes(&self) -> Vec<ProposalOutcome>;
    /// Proposed entries that were cut from some log.
    fn truncated(&self) -> usize;
}

/// What is compared after a round.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RoundResult {
    pub nodes: Vec<NodeState>,
    pub outcomes: Vec<ProposalOutcome>,
}

#[derive(Debug)]
pub struct Trace {
    pub rounds: Vec<RoundResult>,
    pub truncated: usize,
    /// Someone in touch with a campaigner was loyal in vain: then it depends on who told it of the newer term.
    pub stale_lease: bool,
    /// A node that restarted heard what is committed before its log was confirmed anew. Raft-rs goes by what the leader remembers
    /// of the node, ours by what the node had confirmed in its life.
    pub unconfirmed_commit: bool,
}

/// Messages went on and on.
#[derive(Debug)]
pub struct NeverIdle;

struct World<S: System> {
    system: S,
    queue: VecDeque<Packet<S::Message>>,
    order: DeliveryOrder,
    proposed: u32,
    stale_lease: bool,
    unconfirmed_commit: bool,
    /// Restarted, and its log not confirmed by a leader since.
    unconfirmed: Vec<bool>,
    nodes: usize,
}

/// When messages arrive, apart from the order on one link.
#[derive(Clone, Debug)]
pub enum DeliveryOrder {
    /// First in, first out.
    Fifo,
    /// The links differ in speed.
    RandomLinks(Rng),
    /// And beats come at any time, as clocks would have it.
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
    fn run_round(&mut self, run_round: &Round) -> Result<(), NeverIdle> {
        if let Some(n) = run_round.restart {
            self.system.restart(n);
            self.unconfirmed[n] = true;
        }
        self.propose(run_round, run_round.early_proposals)?;
        for _ in 0..TIME_STEPS {
            for n in (0..self.nodes).filter(|n| run_round.ticking.contains(*n)) {
                self.system.advance_time(n);
            }
            self.run_until_idle(run_round)?;
        }
        if let Some(n) = run_round.campaigner {
            let is_neighbor = |m: &usize| *m != n && run_round.is_connected(n, *m);
            self.stale_lease |= (0..self.nodes).filter(is_neighbor).any(|m| self.system.has_stale_leader_lease(m));
            for _ in 0..CAMPAIGN_ATTEMPTS {
                if !self.system.is_leader(n) {
                    self.system.campaign(n);
                    self.run_until_idle(run_round)?;
                }
            }
        }
        self.run_heartbeats(run_round)?;
        self.propose(run_round, run_round.late_proposals)
    }

    fn state(&self, round: &Round, n: usize) -> NodeState {
        let mut state = self.system.state(n);
        if !self.is_connected_to_leader(round, n) {
            state.leader = None;
        }
        state
    }

    /// Whether it and someone who leads hear each other.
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

    /// Delivers until nothing is under way.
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
            let Some(packet) = self.next() else { return Ok(()) };
            self.system.receive(packet.to, packet.message);
        }
        Err(NeverIdle)
    }

    fn next(&mut self) -> Option<Packet<S::Message>> {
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
