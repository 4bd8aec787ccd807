//! Implements [`System`] for our `RaftGroup`. Disk writes complete immediately, and each node has its own clock.

use super::world::{NodeState, Packet, ProposalOutcome, System};
use bytes::Bytes;
use core::time::Duration;
use std::sync::Arc;
use wukong_base::ids::{Epoch, Incarnation, NodeId, Position, StoreId};
use wukong_base::time::Instant;
use wukong_raft::Log;
use wukong_raft::config::{Config, Replica};
use wukong_raft::group::{Bounds, GroupConfig, Input, Mode, Op, Outcome, Output, RaftGroup, StoredState, Timing};
use wukong_raft::message::{Body, Entry, Envelope, Item, Message};

/// The election timeout, which is also the duration of a lease. It is so much longer than `HEARTBEAT_INTERVAL` that the
/// time that passes for heartbeats is negligible.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(1_000);
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(1);

fn replica(n: usize) -> Replica {
    Replica { node: NodeId(n as u16), store: StoreId(n as u128) }
}

fn index(r: Replica) -> usize {
    usize::from(r.node.0)
}

fn payload(entry: &Entry) -> u32 {
    match &entry.body {
        Body::Data(b) => u32::from_le_bytes(b[..].try_into().expect("four bytes")),
        _ => unreachable!("these scripts neither change the membership nor prune"),
    }
}

#[derive(Clone, Default)]
struct Disk {
    epoch: Epoch,
    voted_for: Option<Replica>,
    markers: Vec<(Epoch, u64)>,
    entries: Vec<Entry>,
    hw: u64,
}

impl Disk {
    fn stored_state(&self, members: &Arc<Config>) -> StoredState {
        StoredState {
            epoch: self.epoch,
            voted_for: self.voted_for,
            log: Log::recover(Position::default(), self.markers.clone(), self.entries.len() as u64),
            hw: self.hw,
            distributed: 0,
            tail: Vec::new(),
            configs: vec![(0, Arc::clone(members))],
            snapshot: None,
            corrupt: false,
        }
    }

    /// Applies `op` and returns the number of entries that it truncated.
    fn write(&mut self, op: Op) -> usize {
        match op {
            Op::HardState { epoch, voted_for } => (self.epoch, self.voted_for) = (epoch, voted_for),
            Op::Append(items) => {
                for item in items {
                    match item {
                        Item::EpochMarker { epoch, at } => self.markers.push((epoch, at)),
                        Item::Entry(e) => {
                            assert_eq!(
                                e.index,
                                self.entries.len() as u64 + 1,
                                "entry indexes on disk must be consecutive"
                            );
                            self.entries.push(e);
                        }
                    }
                }
            }
            Op::Truncate(Position { epoch, index }) => {
                assert!(index >= self.hw, "committed entries were truncated");
                let len_before = self.entries.len();
                self.entries.truncate(index as usize);
                self.markers.retain(|(e, _)| *e <= epoch);
                return len_before - self.entries.len();
            }
            Op::CommitHint { hw } => self.hw = hw,
            Op::ApplySnapshot { .. } | Op::Compact { .. } => unreachable!("these scripts never use snapshots"),
        }
        0
    }
}

struct Node {
    config: GroupConfig,
    group: RaftGroup,
    disk: Disk,
    now: Instant,
}

pub struct OurRaft {
    nodes: Vec<Node>,
    members: Arc<Config>,
    sent: Vec<Packet<Envelope>>,
    /// The proposing node and the outcome of each proposal, indexed by its payload.
    proposals: Vec<(usize, ProposalOutcome)>,
    truncated: usize,
}

impl OurRaft {
    pub fn new(nodes: usize) -> Self {
        let members = Arc::new(Config::with_voters((0..nodes).map(replica).collect()));
        let timing = Timing {
            election_timeout: ELECTION_TIMEOUT,
            heartbeat_interval: HEARTBEAT_INTERVAL,
            retry: HEARTBEAT_INTERVAL,
            retry_max: HEARTBEAT_INTERVAL,
            hw_update_delay: HEARTBEAT_INTERVAL,
            ..Timing::default()
        };
        let node = |n| {
            let config = GroupConfig {
                me: replica(n),
                incarnation: Incarnation(1),
                mode: Mode::Elected,
                timing,
                bounds: Bounds::default(),
                preferred: false,
                seed: n as u64,
            };
            let (disk, now) = (Disk::default(), Instant(0));
            Node { group: RaftGroup::new(config.clone(), disk.stored_state(&members), now), config, disk, now }
        };
        let nodes = (0..nodes).map(node).collect();
        Self { nodes, members: Arc::clone(&members), sent: Vec::new(), proposals: Vec::new(), truncated: 0 }
    }

    fn step(&mut self, n: usize, input: Input) {
        let node = &mut self.nodes[n];
        node.group.step(node.now, input);
        while let Some(output) = self.nodes[n].group.poll_output() {
            self.on_output(n, output);
        }
    }

    fn on_output(&mut self, n: usize, output: Output) {
        let node = &mut self.nodes[n];
        match output {
            // Drop `EndEpoch`. A resigning leader sends it to make a successor campaign, and raft-rs has no equivalent.
            Output::Send(Envelope { message: Message::EndEpoch { .. }, .. }) => {}
            Output::Send(m) => {
                let is_replication = matches!(m.message, Message::Items { .. } | Message::Diverged { .. });
                self.sent.push(Packet { from: n, to: index(m.to), message: m, is_replication });
            }
            Output::Persist { token, ops } => {
                self.truncated += ops.into_iter().map(|op| node.disk.write(op)).sum::<usize>();
                node.group.step(node.now, Input::Persisted(token));
            }
            Output::ReadLog { request, from, to, .. } => {
                let entries = Some(node.disk.entries[from as usize - 1..to as usize].to_vec());
                node.group.step(node.now, Input::LogRead { request, entries });
            }
            // Store the commit index immediately, as raft-rs does with each write.
            Output::Committed { hw } => node.disk.hw = hw,
            Output::Outcome { ctx, outcome } => {
                let result = match outcome {
                    Outcome::Committed { first, last, epoch } => {
                        let e = &node.disk.entries[first as usize - 1];
                        assert_eq!(
                            (first, epoch, u64::from(payload(e))),
                            (last, e.epoch, ctx),
                            "the outcome refers to a different entry"
                        );
                        ProposalOutcome::Committed
                    }
                    Outcome::Unknown => ProposalOutcome::Unknown,
                    Outcome::Refused { .. } => panic!("the leader rejected proposal {ctx}: {outcome:?}"),
                };
                let proposal = &mut self.proposals[ctx as usize];
                assert_eq!(*proposal, (n, ProposalOutcome::Pending), "second outcome for one proposal: {outcome:?}");
                proposal.1 = result;
            }
            Output::Role { .. } => {}
            other => panic!("node {n}: {other:?}"),
        }
    }
}

impl System for OurRaft {
    type Message = Envelope;

    fn restart(&mut self, n: usize) {
        let node = &mut self.nodes[n];
        node.config.incarnation.0 += 1;
        node.group = RaftGroup::new(node.config.clone(), node.disk.stored_state(&self.members), node.now);
        for (_, result) in self.proposals.iter_mut().filter(|p| **p == (n, ProposalOutcome::Pending)) {
            *result = ProposalOutcome::Unknown;
        }
    }

    fn receive(&mut self, to: usize, message: Envelope) {
        self.step(to, Input::Message(message));
    }

    fn take_sent(&mut self) -> Vec<Packet<Envelope>> {
        core::mem::take(&mut self.sent)
    }

    fn propose(&mut self, n: usize, payload: u32) {
        self.proposals.push((n, ProposalOutcome::Pending));
        let batch = [Bytes::copy_from_slice(&payload.to_le_bytes())].into_iter().collect();
        self.step(n, Input::Propose { ctx: u64::from(payload), batch });
    }

    fn campaign(&mut self, n: usize) {
        let node = &mut self.nodes[n];
        node.now = node.now + ELECTION_TIMEOUT * 2;
        self.step(n, Input::Tick);
    }

    fn advance_time(&mut self, n: usize) {
        let node = &mut self.nodes[n];
        node.now = node.now + ELECTION_TIMEOUT / 2;
        if node.group.is_leader() {
            self.step(n, Input::Tick);
        }
    }

    fn send_heartbeats(&mut self) {
        for n in 0..self.nodes.len() {
            if self.nodes[n].group.is_leader() {
                self.nodes[n].now = self.nodes[n].now + HEARTBEAT_INTERVAL;
                self.step(n, Input::Tick);
            }
        }
    }

    fn is_leader(&self, n: usize) -> bool {
        self.nodes[n].group.is_leader()
    }

    /// Always returns `false`, because only the raft-rs runs are checked for stale leases.
    fn has_stale_leader_lease(&self, _: usize) -> bool {
        false
    }

    fn state(&self, n: usize) -> NodeState {
        let node = &self.nodes[n];
        assert_eq!(node.group.log().end().index, node.disk.entries.len() as u64, "the whole log must be on disk");
        NodeState {
            is_leader: self.is_leader(n),
            leader: node.group.leader().map(index),
            log: node.disk.entries.iter().map(payload).collect(),
            committed: node.group.hw() as usize,
        }
    }

    fn outcomes(&self) -> Vec<ProposalOutcome> {
        self.proposals.iter().map(|p| p.1).collect()
    }

    fn truncated(&self) -> usize {
        self.truncated
    }
}
