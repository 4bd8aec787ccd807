//! Implements [`System`] for our `RaftGroup`, on the world of the transcripts. Disk writes complete immediately, and
//! each node has its own clock.

use super::world::{NodeState, Packet, ProposalOutcome, System};
use crate::transcript::names::replica;
use crate::transcript::print;
use crate::transcript::world::World;
use core::time::Duration;
use std::sync::Arc;
use wukong_base::time::Instant;
use wukong_raft::config::{Config, Replica};
use wukong_raft::group::{Input, RaftGroup, Timing};
use wukong_raft::message::{Envelope, Message};

/// The election timeout, which is also the duration of a lease. It is so much longer than `HEARTBEAT_INTERVAL` that the
/// time that passes for heartbeats is negligible.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(1_000);
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(1);

fn index(r: Replica) -> usize {
    usize::from(r.node.0) - 1
}

pub struct OurRaft {
    world: World,
    clocks: Vec<Instant>,
    /// The proposing node and its incarnation, indexed by the payload of the proposal.
    proposers: Vec<(usize, u64)>,
    truncated: usize,
}

impl OurRaft {
    pub fn new(nodes: usize) -> Self {
        let voters: Vec<Replica> = ["A", "B", "C", "D", "E"][..nodes].iter().map(|name| replica(name)).collect();
        let mut world = World::default();
        world.settings.config = Arc::new(Config::with_voters(voters.clone()));
        world.settings.timing = Timing {
            election_timeout: ELECTION_TIMEOUT,
            heartbeat_interval: HEARTBEAT_INTERVAL,
            retry: HEARTBEAT_INTERVAL,
            retry_max: HEARTBEAT_INTERVAL,
            hw_update_delay: HEARTBEAT_INTERVAL,
            ..Timing::default()
        };
        voters.into_iter().for_each(|voter| world.add(voter));
        Self { world, clocks: vec![Instant(0); nodes], proposers: Vec::new(), truncated: 0 }
    }

    fn group(&self, n: usize) -> &RaftGroup {
        self.world.nodes[n].group.as_ref().expect("all replicas run")
    }

    fn step(&mut self, n: usize, input: Input) {
        let len_before = self.world.nodes[n].disk.entries.len();
        self.world.now = self.clocks[n];
        self.world.step(self.world.nodes[n].me, input);
        self.world.drain_io();
        assert!(self.world.invariants.violations.is_empty(), "{:?}", self.world.invariants.violations);
        // Store the commit index immediately, as raft-rs does with each write.
        self.world.nodes[n].disk.hw = self.group(n).hw();
        self.truncated += len_before.saturating_sub(self.world.nodes[n].disk.entries.len());
    }

    fn tick_after(&mut self, n: usize, duration: Duration) {
        self.clocks[n] = self.clocks[n] + duration;
        self.step(n, Input::Tick);
    }
}

impl System for OurRaft {
    type Message = Envelope;

    fn restart(&mut self, n: usize) {
        self.world.now = self.clocks[n];
        self.world.start(self.world.nodes[n].me);
    }

    fn receive(&mut self, to: usize, message: Envelope) {
        self.step(to, Input::Message(message));
    }

    fn take_sent(&mut self) -> Vec<Packet<Envelope>> {
        let packet = |m: Envelope| {
            let is_replication = matches!(m.message, Message::Items { .. } | Message::Diverged { .. });
            Packet { from: index(m.from), to: index(m.to), message: m, is_replication }
        };
        // Drop `EndEpoch`. A resigning leader sends it to make a successor campaign, and raft-rs has no equivalent.
        self.world.net.drain(..).filter(|m| !matches!(m.message, Message::EndEpoch { .. })).map(packet).collect()
    }

    fn propose(&mut self, n: usize, payload: u32) {
        let label = payload.to_string();
        let ctx = self.world.register_label(&label);
        self.world.invariants.on_propose(ctx, vec![label.clone()]);
        self.proposers.push((n, self.world.nodes[n].incarnation));
        self.step(n, Input::Propose { ctx, batch: [label.into()].into() });
    }

    fn campaign(&mut self, n: usize) {
        self.tick_after(n, ELECTION_TIMEOUT * 2);
    }

    fn advance_time(&mut self, n: usize) {
        self.clocks[n] = self.clocks[n] + ELECTION_TIMEOUT / 2;
        if self.is_leader(n) {
            self.step(n, Input::Tick);
        }
    }

    fn send_heartbeats(&mut self) {
        for n in 0..self.clocks.len() {
            if self.is_leader(n) {
                self.tick_after(n, HEARTBEAT_INTERVAL);
            }
        }
    }

    fn is_leader(&self, n: usize) -> bool {
        self.group(n).is_leader()
    }

    /// Always returns `false`, because only the raft-rs runs are checked for stale leases.
    fn has_stale_leader_lease(&self, _: usize) -> bool {
        false
    }

    fn state(&self, n: usize) -> NodeState {
        let entries = self.world.nodes[n].disk.entries.values();
        NodeState {
            is_leader: self.is_leader(n),
            leader: self.group(n).leader().map(index),
            log: entries.map(|entry| print::body(&entry.body).parse().expect("a payload is a number")).collect(),
            committed: self.group(n).hw() as usize,
        }
    }

    fn outcomes(&self) -> Vec<ProposalOutcome> {
        let outcome = |(payload, &(n, incarnation)): (usize, &(usize, u64))| match self
            .world
            .invariants
            .outcomes
            .get(&payload.to_string())
            .map(String::as_str)
        {
            Some("committed") => ProposalOutcome::Committed,
            Some("refused") => panic!("the leader rejected proposal {payload}"),
            None if self.world.nodes[n].incarnation == incarnation => ProposalOutcome::Pending,
            _ => ProposalOutcome::Unknown,
        };
        self.proposers.iter().enumerate().map(outcome).collect()
    }

    fn truncated(&self) -> usize {
        self.truncated
    }
}
