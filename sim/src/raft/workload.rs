//! Clients: they append to groups and read from them, at whatever node they take for the leader, and remember what they were told.

use super::cluster::{Cluster, Event};
use super::ghost::Operation;
use super::recorder::FactKind;
use super::slot::Payload;
use super::{GroupNo, MS, NodeNo, SLOT, node_of};
use wukong_check::rng::Rng;
use wukong_core::raft::group::{Input, Outcome};
use wukong_core::tables::assignment::AssignCommand;

/// Marks operations that are not a client's: commands of the slot, and what an operator asks for.
pub const COMMAND_CTX_BASE: u64 = 1 << 40;

/// See the module.
#[derive(Clone, Debug)]
pub struct Client {
    pub rng: Rng,
    /// The operation without an outcome, and when it is given up.
    pub pending: Option<(u64, u64)>,
    /// Where it tries next, by group.
    pub leader_hints: Vec<NodeNo>,
    /// Proposals that follow each other without waiting.
    pub pipeline: Option<Pipeline>,
}

/// What is left of a train.
#[derive(Clone, Copy, Debug)]
pub struct Pipeline {
    pub node: NodeNo,
    pub group: GroupNo,
    pub remaining: u64,
}

impl Client {
    #[must_use]
    pub fn new(seed: u64, n: usize) -> Self {
        Self { rng: Rng::fork(seed, "client", n as u64), pending: None, leader_hints: Vec::new(), pipeline: None }
    }
}

impl Cluster {
    pub fn step_client(&mut self, c: usize) {
        let pipeline = self.clients[c].pipeline.take().filter(|_| self.client_pauses == 0);
        if pipeline.is_some_and(|t| t.remaining > 1) {
            let next = self.now + self.clients[c].rng.around(self.plan.latency_us * 6_000);
            self.heap.push(next, Event::Client(c as u32));
        } else {
            let think = if self.recovering { self.plan.think_ms.clamp(20, 100) } else { self.plan.think_ms };
            let next = self.now + self.clients[c].rng.around(think * MS);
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
            // Given up: what became of it is unknown, for ever.
            self.ghost.operations[op as usize].pending = false;
            self.clients[c].pending = None;
        }
        let groups = self.plan.channels + 1;
        let (nodes, reads, lease) = (self.plan.nodes, self.plan.read_share, self.plan.lease);
        let batch = self.plan.batch;
        let client = &mut self.clients[c];
        client.leader_hints.resize(groups, 0);
        let g = client.rng.index(groups);
        if client.rng.chance(30) {
            client.leader_hints[g] = client.rng.index(nodes);
        }
        let node = client.leader_hints[g];
        let is_read = client.rng.chance(reads);
        let is_lease_read = lease && g == SLOT && is_read && client.rng.chance(500);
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
        let op = self.start_operation(c, node, g, is_read, is_lease_read, 0);
        self.clients[c].pending = Some((op, self.now + 2_000 * MS));
        self.step(node, g, if is_lease_read { Input::LeaseRead { ctx: op } } else { Input::Read { ctx: op } });
        self.arm_timer(node);
    }

    pub fn propose(&mut self, c: usize, node: NodeNo, g: GroupNo, entries: u64) {
        let op = self.start_operation(c, node, g, false, false, entries);
        let first_key = self.ghost.operations[op as usize].first_key;
        if let Some(client) = self.clients.get_mut(c) {
            client.pending = Some((op, self.now + 2_000 * MS));
        }
        let batch = (first_key..first_key + entries).map(|k| Payload::Op(k).to_bytes()).collect();
        self.step(node, g, Input::Propose { ctx: op, batch });
        self.arm_timer(node);
    }

    /// A refusal ends a train (`outcome`): what follows is for another node.
    fn continue_pipeline(&mut self, c: usize, pipeline: Pipeline) {
        let Pipeline { node, group, remaining } = pipeline;
        if self.has_replica(node, group) && self.nodes[node].paused_until <= self.now {
            let entries = 1 + self.clients[c].rng.below(self.plan.batch);
            self.clients[c].pipeline = (remaining > 1).then_some(Pipeline { remaining: remaining - 1, ..pipeline });
            self.propose(c, node, group, entries);
        }
    }

    pub fn start_operation(
        &mut self,
        client: usize,
        node: NodeNo,
        g: GroupNo,
        is_read: bool,
        is_lease_read: bool,
        entries: u64,
    ) -> u64 {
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
            is_lease_read,
            pending: true,
            first_key,
            entries,
        });
        self.ops_started += 1;
        self.ghost.operations.len() as u64 - 1
    }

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

    /// I13, I26: what is said to be committed is; each proposal has one outcome.
    pub fn on_outcome(&mut self, n: NodeNo, g: GroupNo, ctx: u64, outcome: Outcome) {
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
            let message = format!("n{n} g{g} operation {ctx} is told index {i} epoch {epoch}; there is {actual:?}");
            return self.report_violation_with_facts("I13", message, &[FactKind::EntryCommitted(op.group, i)]);
        }
        ghost.acked_index = ghost.acked_index.max(last);
        ghost.acks.push((last, epoch.0, ctx));
        self.ghost.acked_ops += 1;
        if self.options.oracles && last + 1 - first != op.entries {
            self.report_violation(
                "I26",
                format!("operation {ctx} wrote {} entries and is told {first} to {last}", op.entries),
            );
        }
        self.finish_operation(ctx);
    }

    /// I21, I22: a read sees everything that was acknowledged before it began.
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
        self.coverage.hit(if op.is_lease_read { "lease read" } else { "read ready" });
        if !self.options.oracles {
            return;
        }
        self.check_visible(n, g, index);
        if index < op.acked_at_start {
            let message =
                format!("n{n} g{g} read {ctx} returns {index}; {} was acknowledged before it began", op.acked_at_start);
            return self.report_violation_with_facts(
                "I21",
                message,
                &[FactKind::EntryAcked(op.group, op.acked_at_start)],
            );
        }
        if op.is_lease_read {
            let epoch = self.nodes[n].groups[g].as_ref().map_or(0, |l| l.raft.epoch().0);
            let commit_epoch = self.ghost.group(op.group).commit_epoch;
            if commit_epoch > epoch {
                let message =
                    format!("n{n} g{g} serves a lease read in epoch {epoch}; epoch {commit_epoch} has committed");
                let last = self.ghost.group(op.group).committed.len() as u64;
                let related =
                    [FactKind::LeaderElected(op.group, commit_epoch), FactKind::EntryCommitted(op.group, last)];
                self.report_violation_with_facts("I22", message, &related);
            }
        }
    }

    /// A command of the slot, proposed where its leader should be.
    pub fn propose_command(&mut self, n: NodeNo, g: GroupNo, command: AssignCommand) {
        self.print_event(n, &format_args!("g{g} proposes {command:?}"));
        let number = self.commands.len() as u64;
        self.commands.push((g, command));
        let batch = [Payload::Command(number).to_bytes()].into_iter().collect();
        self.queue_input(n, SLOT, Input::Propose { ctx: COMMAND_CTX_BASE + number, batch });
    }

    /// Channels that the slot does not know yet, or that were deleted.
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
                    AssignCommand::Create { voters: config.voters.clone(), leader, incarnation },
                );
            }
        }
    }
}
