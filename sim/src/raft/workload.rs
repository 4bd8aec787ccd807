//! The simulated clients, and the proposals of slot commands. A slot command is an entry of the slot group's log that
//! changes the leader or members of a channel.
//!
//! Each client sends operations (proposals and reads) to the node that it believes to be the leader. The results are
//! recorded in the *ghost state*, the simulator's global record of leaders and log entries, and are checked against it.
//! Labels such as I13 name the invariants in cluster-and-raft 4.29.

use super::cluster::{Cluster, Event};
use super::ghost::Operation;
use super::recorder::FactKind;
use super::slot::Payload;
use super::{GroupNo, MS, NodeNo, SLOT, node_of};
use wukong_check::rng::Rng;
use wukong_core::raft::group::{Input, Outcome};
use wukong_core::tables::assignment::AssignCommand;

/// The first `ctx` value for slot commands. `ctx` is the request id that a replica returns with the result.
///
/// The ids of client operations count up from 0. The simulated operator uses the two ids just below this constant.
pub const COMMAND_CTX_BASE: u64 = 1 << 40;

/// A simulated client.
#[derive(Clone, Debug)]
pub struct Client {
    /// The client's own random stream.
    pub rng: Rng,
    /// The id of the operation that the client is waiting for, and the global time at which it times out.
    pub pending: Option<(u64, u64)>,
    /// The node that the client believes to be the leader of each group.
    pub leader_hints: Vec<NodeNo>,
    /// The pipeline in progress, if any.
    pub pipeline: Option<Pipeline>,
}

/// A sequence of proposals that a client sends without waiting for their results.
#[derive(Clone, Copy, Debug)]
pub struct Pipeline {
    /// The node that receives the proposals.
    pub node: NodeNo,
    /// The group that receives the proposals.
    pub group: GroupNo,
    /// Number of proposals left to send.
    pub remaining: u64,
}

impl Client {
    /// Creates client number `n`, with a random stream derived from `seed`.
    #[must_use]
    pub fn new(seed: u64, n: usize) -> Self {
        Self { rng: Rng::fork(seed, "client", n as u64), pending: None, leader_hints: Vec::new(), pipeline: None }
    }
}

impl Cluster {
    /// Schedules the next step of client `c`, and starts a read or a proposal unless the client is paused or waiting
    /// for a result.
    pub fn step_client(&mut self, c: usize) {
        let pipeline = self.clients[c].pipeline.take().filter(|_| self.client_pauses == 0);
        if pipeline.is_some_and(|t| t.remaining > 1) {
            // Within a pipeline, proposals are about six network latencies apart.
            let next = self.now + self.clients[c].rng.around(self.plan.latency_us * 6_000);
            self.heap.push(next, Event::Client(c as u32));
        } else {
            let think_ms = if self.recovering { self.plan.think_ms.clamp(20, 100) } else { self.plan.think_ms };
            let next = self.now + self.clients[c].rng.around(think_ms * MS);
            self.heap.push(next, Event::Client(c as u32));
        }
        if self.client_pauses > 0 {
            return;
        }
        if let Some(t) = pipeline {
            return self.continue_pipeline(c, t);
        }
        if let Some((op, deadline)) = self.clients[c].pending {
            if self.now < deadline {
                return;
            }
            // The operation timed out. The client never learns its outcome.
            self.ghost.operations[op as usize].pending = false;
            self.clients[c].pending = None;
        }
        let groups = self.plan.channels + 1;
        let (nodes, read_share) = (self.plan.nodes, self.plan.read_share);
        let batch = self.plan.batch;
        let client = &mut self.clients[c];
        client.leader_hints.resize(groups, 0);
        let g = client.rng.index(groups);
        // For 3% of the operations, try a random node, so that followers and stale leaders also receive requests.
        if client.rng.chance(30) {
            client.leader_hints[g] = client.rng.index(nodes);
        }
        let node = client.leader_hints[g];
        let is_read = client.rng.chance(read_share);
        let entries = if is_read { 0 } else { 1 + client.rng.below(batch) };
        let pipeline_len = if is_read || self.recovering { 0 } else { client.rng.below(self.plan.pipeline) };
        if !self.has_replica(node, g) || self.nodes[node].paused_until > self.now {
            self.clients[c].leader_hints[g] = self.clients[c].rng.index(nodes);
            return;
        }
        if !is_read {
            self.clients[c].pipeline =
                (pipeline_len > 0).then_some(Pipeline { node, group: g, remaining: pipeline_len + 1 });
            return self.propose(c, node, g, entries);
        }
        let op = self.start_operation(c, node, g, is_read, 0);
        self.clients[c].pending = Some((op, self.now + 2_000 * MS));
        self.step(node, g, Input::Read { ctx: op });
        self.arm_timer(node);
    }

    /// Proposes `entries` new entries to the replica of group `g` on `node`, on behalf of client `c`. If no client has
    /// the index `c`, no client waits for the result.
    pub fn propose(&mut self, c: usize, node: NodeNo, g: GroupNo, entries: u64) {
        let op = self.start_operation(c, node, g, false, entries);
        let first_key = self.ghost.operations[op as usize].first_key;
        if let Some(client) = self.clients.get_mut(c) {
            client.pending = Some((op, self.now + 2_000 * MS));
        }
        let batch = (first_key..first_key + entries).map(|k| Payload::Op(k).to_bytes()).collect();
        self.step(node, g, Input::Propose { ctx: op, batch });
        self.arm_timer(node);
    }

    /// Sends the next proposal of a pipeline. If a proposal is rejected, `on_outcome` cancels the pipeline, so that the
    /// client can try another node.
    fn continue_pipeline(&mut self, c: usize, pipeline: Pipeline) {
        let Pipeline { node, group, remaining } = pipeline;
        if self.has_replica(node, group) && self.nodes[node].paused_until <= self.now {
            let entries = 1 + self.clients[c].rng.below(self.plan.batch);
            self.clients[c].pipeline = (remaining > 1).then_some(Pipeline { remaining: remaining - 1, ..pipeline });
            self.propose(c, node, group, entries);
        }
    }

    /// Records a new operation in the ghost state, reserves keys for its entries, and returns its id.
    pub fn start_operation(&mut self, client: usize, node: NodeNo, g: GroupNo, is_read: bool, entries: u64) -> u64 {
        let generation = self.nodes[node].groups[g].as_ref().map_or(0, |l| l.generation);
        let group = (g, generation);
        let acked_at_start = self.ghost.group(group).acked_index;
        let boot_id = self.nodes[node].boot_id;
        let first_key = self.ghost.next_key;
        self.ghost.next_key += entries;
        self.ghost.operations.push(Operation {
            group,
            client,
            node,
            boot_id,
            is_read,
            acked_at_start,
            pending: true,
            first_key,
            entries,
        });
        self.ghost.operations.len() as u64 - 1
    }

    /// Marks the operation as completed and returns it. Returns `None` if it is unknown or no longer pending.
    fn finish_operation(&mut self, ctx: u64) -> Option<Operation> {
        let op = self.ghost.operations.get_mut(ctx as usize)?;
        if !std::mem::take(&mut op.pending) {
            return None;
        }
        let op = *op;
        if let Some(client) = self.clients.get_mut(op.client)
            && client.pending.is_some_and(|(n, _)| n == ctx)
        {
            client.pending = None;
        }
        Some(op)
    }

    /// Handles the outcome of a proposal. Checks that the acknowledged entries are committed (I13) and that the outcome
    /// matches the proposal (I26).
    pub fn on_outcome(&mut self, n: NodeNo, g: GroupNo, ctx: u64, outcome: Outcome) {
        // No client waits for the outcome of a slot command.
        if ctx >= COMMAND_CTX_BASE {
            return;
        }
        if let (Outcome::Refused { leader: Some(leader), .. }, Some(op)) =
            (outcome, self.ghost.operations.get(ctx as usize))
            && let Some(client) = self.clients.get_mut(op.client)
        {
            client.leader_hints[g] = node_of(leader);
        } else if matches!(outcome, Outcome::Refused { .. })
            && let Some(op) = self.ghost.operations.get(ctx as usize)
            && let Some(client) = self.clients.get_mut(op.client)
        {
            client.leader_hints[g] = client.rng.index(self.plan.nodes);
        }
        let Some(op) = self.ghost.operations.get(ctx as usize).copied() else { return };
        let Outcome::Committed { first, last, epoch } = outcome else {
            if let Some(client) = self.clients.get_mut(op.client) {
                client.pipeline = None;
            }
            self.finish_operation(ctx);
            return;
        };
        let ghost = self.ghost.groups.entry(op.group).or_default();
        let mismatch = (first..=last).zip(op.first_key..).find(|(i, key)| {
            ghost.committed.get(*i as usize - 1).is_none_or(|c| (c.epoch, c.content) != (epoch.0, *key))
        });
        if self.options.oracles
            && let Some((i, _)) = mismatch
        {
            let actual = ghost.committed.get(i as usize - 1).copied();
            let message = format!(
                "n{n} g{g} acks operation {ctx} at index {i} epoch {epoch}, but the committed entry is {actual:?}"
            );
            return self.report_violation_with_facts("I13", message, &[FactKind::EntryCommitted(op.group, i)]);
        }
        ghost.acked_index = ghost.acked_index.max(last);
        ghost.acks.push((last, epoch.0, ctx));
        self.ghost.acked_ops += 1;
        if self.options.oracles && last + 1 - first != op.entries {
            self.report_violation(
                "I26",
                format!("operation {ctx} proposed {} entries but is acked with indexes {first} to {last}", op.entries),
            );
        }
        self.finish_operation(ctx);
    }

    /// Handles the result of a read.
    ///
    /// Checks that the read covers all entries that were acknowledged before the read started (I21).
    pub fn on_read_ready(&mut self, n: NodeNo, g: GroupNo, ctx: u64, index: Result<u64, ()>) {
        let Some(op) = self.finish_operation(ctx) else { return };
        let Ok(index) = index else {
            self.coverage.hit("read refused");
            let nodes = self.plan.nodes;
            if let Some(client) = self.clients.get_mut(op.client) {
                client.leader_hints[g] = client.rng.index(nodes);
            }
            return;
        };
        self.coverage.hit("read ready");
        if !self.options.oracles {
            return;
        }
        self.check_visible(n, g, index);
        if index < op.acked_at_start {
            let message = format!(
                "n{n} g{g} read {ctx} returns index {index}, but index {} was acked before the read started",
                op.acked_at_start
            );
            self.report_violation_with_facts("I21", message, &[FactKind::EntryAcked(op.group, op.acked_at_start)]);
        }
    }

    /// Proposes a command for channel `g` to the slot replica on node `n`, which should be the slot leader.
    pub fn propose_command(&mut self, n: NodeNo, g: GroupNo, command: AssignCommand) {
        self.print_event(n, &format_args!("g{g} proposes {command:?}"));
        let number = self.commands.len() as u64;
        self.commands.push((g, command));
        let batch = [Payload::Command(number).to_bytes()].into_iter().collect();
        self.queue_input(n, SLOT, Input::Propose { ctx: COMMAND_CTX_BASE + number, batch });
    }

    /// Proposes the creation of each channel that does not exist yet or was deleted, through the slot replica on node
    /// `n`. Does nothing unless a majority of the slot's voters is alive.
    pub fn create_missing_channels(&mut self, n: NodeNo) {
        for g in 1..=self.plan.channels {
            if self.nodes[n].slot.assignments.get(&g).is_none_or(|a| a.deleted) {
                let Some(live) = self.nodes[n].groups[SLOT].as_ref() else { return };
                let config = std::sync::Arc::clone(live.raft.membership());
                let live_voters: Vec<_> = config
                    .voters
                    .iter()
                    .copied()
                    .filter(|r| self.locate(*r).is_some_and(|p| self.nodes[p].alive))
                    .collect();
                if live_voters.len() <= self.plan.voters / 2 {
                    continue;
                }
                let index = (g + self.commands.len()) % live_voters.len();
                let leader = live_voters[index];
                let incarnation = self.nodes[node_of(leader)].incarnation();
                self.propose_command(
                    n,
                    g,
                    AssignCommand::Create { voters: config.voters.clone(), leader, incarnation, skipped: 0 },
                );
            }
        }
    }
}
