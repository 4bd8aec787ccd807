//! Implements [`System`] for the `raft` crate (raft-rs), with in-memory storage. Pre-vote and check-quorum are enabled,
//! as in our implementation.

use super::world::{NodeState, Packet, ProposalOutcome, System};
use raft::eraftpb::{Entry, Message, MessageType};
use raft::storage::MemStorage;
use raft::{Config, RawNode, StateRole, Storage as _};

/// Duration of the leader lease and interval of the quorum check, in ticks.
const LEASE_TICKS: usize = 8;
/// An election timeout, in ticks, that never expires. Nodes campaign only when the script says so.
const NEVER: usize = 1 << 40;

/// A proposal with its proposing node and its log position.
struct Proposal {
    node: usize,
    term: u64,
    index: u64,
    outcome: ProposalOutcome,
}

struct Node {
    raft: RawNode<MemStorage>,
    storage: MemStorage,
    applied: Vec<u32>,
}

pub struct RaftRs {
    nodes: Vec<Node>,
    sent: Vec<Packet<Message>>,
    proposals: Vec<Proposal>,
    truncated: usize,
}

/// Returns the payloads of `entries`. Skips the empty entry that starts each term, because our log has no such entry:
/// it uses an epoch marker, which has no index.
fn payloads(entries: &[Entry]) -> impl Iterator<Item = u32> + '_ {
    let non_empty = entries.iter().filter(|e| !e.data.is_empty());
    non_empty.map(|e| u32::from_le_bytes(e.data[..].try_into().expect("four bytes")))
}

fn stored_entries(storage: &MemStorage, from: u64) -> Vec<Entry> {
    let end = storage.last_index().expect("in-memory storage cannot fail") + 1;
    if from == end {
        return Vec::new();
    }
    storage.entries(from, end, None, raft::GetEntriesContext::empty(false)).expect("in-memory storage cannot fail")
}

fn boot(n: usize, storage: MemStorage) -> RawNode<MemStorage> {
    let config = Config {
        id: n as u64 + 1,
        election_tick: LEASE_TICKS,
        heartbeat_tick: LEASE_TICKS / 2,
        min_election_tick: NEVER,
        max_election_tick: NEVER + 1,
        max_size_per_msg: raft::NO_LIMIT,
        check_quorum: true,
        pre_vote: true,
        ..Config::default()
    };
    let logger = slog::Logger::root(slog::Discard, slog::o!());
    RawNode::new(&config, storage, &logger).expect("a valid config")
}

impl RaftRs {
    pub fn new(nodes: usize) -> Self {
        let voters: Vec<u64> = (1..=nodes as u64).collect();
        let node = |n| {
            let storage = MemStorage::new_with_conf_state((voters.clone(), Vec::new()));
            Node { raft: boot(n, storage.clone()), storage, applied: Vec::new() }
        };
        Self { nodes: (0..nodes).map(node).collect(), sent: Vec::new(), proposals: Vec::new(), truncated: 0 }
    }

    fn send(&mut self, messages: Vec<Message>) {
        for mut m in messages {
            let vote = matches!(
                m.get_msg_type(),
                MessageType::MsgRequestVote
                    | MessageType::MsgRequestVoteResponse
                    | MessageType::MsgRequestPreVote
                    | MessageType::MsgRequestPreVoteResponse
            );
            if vote {
                // Remove the commit hint that raft-rs adds to vote messages. It is not part of Raft, and in this test
                // nodes learn the commit index only from leaders.
                (m.commit, m.commit_term) = (0, 0);
            }
            let is_replication = m.get_msg_type() == MessageType::MsgAppend;
            self.sent.push(Packet { from: m.from as usize - 1, to: m.to as usize - 1, message: m, is_replication });
        }
    }

    fn append(&mut self, n: usize, entries: &[Entry]) {
        let Some(first) = entries.first() else { return };
        let storage = &self.nodes[n].storage;
        let overwritten = stored_entries(storage, first.index);
        self.truncated += payloads(&overwritten).count();
        storage.wl().append(entries).expect("in-memory storage cannot fail");
    }

    /// Processes all `Ready` states of node `n`: writes entries, sends messages and applies committed entries.
    fn drain(&mut self, n: usize) {
        while self.nodes[n].raft.has_ready() {
            let mut ready = self.nodes[n].raft.ready();
            self.send(ready.take_messages());
            self.nodes[n].applied.extend(payloads(ready.committed_entries()));
            self.append(n, ready.entries());
            if let Some(hard_state) = ready.hs() {
                self.nodes[n].storage.wl().set_hardstate(hard_state.clone());
            }
            self.send(ready.take_persisted_messages());
            let node = &mut self.nodes[n];
            let mut light = node.raft.advance(ready);
            if let Some(commit) = light.commit_index() {
                node.storage.wl().mut_hard_state().set_commit(commit);
            }
            node.applied.extend(payloads(light.committed_entries()));
            node.raft.advance_apply();
            self.send(light.take_messages());
        }
        self.update_outcomes(n);
    }

    /// Sets the outcome of each pending proposal of node `n` that is committed, or whose term the node no longer leads.
    fn update_outcomes(&mut self, n: usize) {
        let raft = &self.nodes[n].raft.raft;
        let (is_leader, term, committed) = (raft.state == StateRole::Leader, raft.term, raft.raft_log.committed);
        for p in self.proposals.iter_mut().filter(|p| p.node == n && p.outcome == ProposalOutcome::Pending) {
            if !is_leader || term != p.term {
                p.outcome = ProposalOutcome::Unknown;
            } else if p.index <= committed {
                p.outcome = ProposalOutcome::Committed;
            }
        }
    }
}

impl System for RaftRs {
    type Message = Message;

    fn restart(&mut self, n: usize) {
        let node = &mut self.nodes[n];
        node.raft = boot(n, node.storage.clone());
        node.applied.clear();
        self.drain(n);
    }

    fn receive(&mut self, to: usize, message: Message) {
        self.nodes[to].raft.step(message).expect("the sender is a member");
        self.drain(to);
    }

    fn take_sent(&mut self) -> Vec<Packet<Message>> {
        core::mem::take(&mut self.sent)
    }

    fn propose(&mut self, n: usize, payload: u32) {
        let node = &mut self.nodes[n].raft;
        node.propose(Vec::new(), payload.to_le_bytes().to_vec()).expect("a leader accepts proposals");
        let (term, index) = (node.raft.term, node.raft.raft_log.last_index());
        self.proposals.push(Proposal { node: n, term, index, outcome: ProposalOutcome::Pending });
        self.drain(n);
    }

    fn campaign(&mut self, n: usize) {
        self.nodes[n].raft.campaign().expect("campaign cannot fail");
        self.drain(n);
    }

    fn advance_time(&mut self, n: usize) {
        for _ in 0..LEASE_TICKS / 2 {
            self.nodes[n].raft.tick();
            self.drain(n);
        }
    }

    fn send_heartbeats(&mut self) {
        for n in 0..self.nodes.len() {
            self.nodes[n].raft.ping();
            self.drain(n);
        }
    }

    fn is_leader(&self, n: usize) -> bool {
        self.nodes[n].raft.raft.state == StateRole::Leader
    }

    fn has_stale_leader_lease(&self, n: usize) -> bool {
        let raft = &self.nodes[n].raft.raft;
        let Some(leader) = (raft.leader_id as usize).checked_sub(1) else { return false };
        let leader_gone = !self.is_leader(leader) || self.nodes[leader].raft.raft.term != raft.term;
        leader_gone && raft.election_elapsed < LEASE_TICKS
    }

    fn state(&self, n: usize) -> NodeState {
        let node = &self.nodes[n];
        let leader = node.raft.raft.leader_id;
        NodeState {
            is_leader: self.is_leader(n),
            leader: (leader != raft::INVALID_ID).then(|| leader as usize - 1),
            log: payloads(&stored_entries(&node.storage, 1)).collect(),
            committed: node.applied.len(),
        }
    }

    fn outcomes(&self) -> Vec<ProposalOutcome> {
        self.proposals.iter().map(|p| p.outcome).collect()
    }

    fn truncated(&self) -> usize {
        self.truncated
    }
}
