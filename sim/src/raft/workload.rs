//! The simulated clients, and the proposals of slot commands. A slot command is an entry of the slot group's log that
//! creates or deletes a channel.
//!
//! Each client sends operations (proposals and reads) to the node that it believes to be the leader. The results are
//! recorded in the *ghost state*, the simulator's global record of leaders and log entries, and are checked against it.
//! Labels such as I13 name the invariants in cluster-and-raft 4.29.

use super::cluster::{Cluster, Event};
use super::ghost::Operation;
use super::slot::{Command, Payload};
use super::{GroupNo, MS, NodeNo, SLOT, node_of};
use wukong_check::rng::Rng;
use wukong_core::raft::group::{Input, Outcome, Role};
use wukong_core::raft::message::Body;

/// The first `ctx` value for slot commands. `ctx` is the request id that a replica returns with the result.
///
/// The ids of client operations count up from 0. The simulated operator uses the id just below this constant.
pub const COMMAND_CTX_BASE: u64 = 1 << 40;

/// The client index of an operation whose result no client waits for.
pub const NO_CLIENT: usize = usize::MAX;

/// A simulated client.
#[derive(Clone, Debug)]
pub struct Client {
    /// The client's own random stream.
    pub rng: Rng,
    /// The id of the operation that the client is waiting for, and the global time at which it times out.
    pub pending: Option<(u64, u64)>,
    /// The node that the client believes to be the leader of the slot, and so of all channels.
    pub leader_hint: NodeNo,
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
        Self { rng: Rng::fork(seed, "client", n as u64), pending: None, leader_hint: 0, pipeline: None }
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
            let next = if self.recovering {
                // Each group gets about ten operations per second.
                self.now
                    + self.clients[c].rng.around(100 * MS * self.plan.clients as u64 / (self.plan.channels as u64 + 1))
            } else {
                (self.now + self.clients[c].rng.around(self.plan.think_ms * MS)).min((self.plan.duration_ms + 1) * MS)
            };
            self.heap.push(next, Event::Client(c as u32));
        }
        if self.client_pauses > 0 {
            return;
        }
        if let Some(t) = pipeline {
            return self.continue_pipeline(c, t);
        }
        if self.clients[c].pending.is_some_and(|(_, deadline)| self.now < deadline) {
            return;
        }
        let first_group = usize::from(!self.plan.has_slot_load && !self.recovering).min(self.plan.channels);
        let nodes = self.plan.nodes;
        let read_share = self.plan.read_share;
        let batch = self.plan.batch;
        let client = &mut self.clients[c];
        let g = first_group + client.rng.index(self.plan.channels + 1 - first_group);
        // Try a random node after half of the timeouts, and for 5% of the other operations, so that followers and stale
        // leaders also receive requests.
        let has_timed_out = client.pending.take().is_some();
        if client.rng.chance(if has_timed_out { 500 } else { 50 }) {
            client.leader_hint = client.rng.index(nodes);
        }
        let node = client.leader_hint;
        let is_read = client.rng.chance(read_share);
        let entries = if is_read { 0 } else { 1 + client.rng.below(batch) };
        let pipeline_len = if is_read || self.recovering { 0 } else { client.rng.below(self.plan.pipeline) };
        if !self.has_replica(node, SLOT) || !self.is_running(node) {
            self.clients[c].leader_hint = self.clients[c].rng.index(nodes);
            return;
        }
        if !is_read {
            self.clients[c].pipeline =
                (pipeline_len > 0).then_some(Pipeline { node, group: g, remaining: pipeline_len + 1 });
            return self.propose(c, node, g, entries);
        }
        self.read(c, node, g);
    }

    /// Points client `c` to the slot's leader according to node `n`, or to a random node if `n` knows none.
    fn redirect_client(&mut self, c: usize, n: NodeNo) {
        let leader = self.nodes[n].slot_replica().and_then(|slot| slot.leader());
        if let Some(client) = self.clients.get_mut(c) {
            client.leader_hint = leader.map_or_else(|| client.rng.index(self.plan.nodes), node_of);
        }
    }

    /// Queues a read of group `g` on `node`, on behalf of client `c`. The slot also confirms the reads of a channel,
    /// but only the slot's leader serves them.
    pub fn read(&mut self, c: usize, node: NodeNo, g: GroupNo) {
        if g != SLOT && !self.nodes[node].is_slot_leader() {
            return self.redirect_client(c, node);
        }
        let op = self.start_operation(c, node, g, true, 0);
        self.queue_input(node, SLOT, Input::Read { ctx: op });
    }

    /// Proposes `entries` new entries to the replica of group `g` on `node`, on behalf of client `c`.
    pub fn propose(&mut self, c: usize, node: NodeNo, g: GroupNo, entries: u64) {
        let is_led = g != SLOT && self.lead_channel(node, g).is_some();
        self.drain_local_inputs();
        if !self.has_replica(node, g) {
            return self.redirect_client(c, node);
        }
        let op = self.start_operation(c, node, g, false, entries);
        let first_key = self.ghost.operations[op as usize].first_key;
        let batch = (first_key..first_key + entries).map(|k| Payload::Op(k).to_bytes()).collect();
        let proposal = Input::Propose { ctx: op, batch };
        match self.nodes[node].groups[g].as_mut().filter(|live| is_led && live.raft.role() == Role::Recovering) {
            Some(live) => live.waiting_proposals.push(proposal),
            None => self.step(node, g, proposal),
        }
        self.arm_timer(node);
    }

    /// Sends the next proposal of a pipeline. If a proposal is rejected, `on_outcome` cancels the pipeline, so that the
    /// client can try another node.
    fn continue_pipeline(&mut self, c: usize, pipeline: Pipeline) {
        let Pipeline { node, group, remaining } = pipeline;
        if self.is_running(node) {
            let entries = 1 + self.clients[c].rng.below(self.plan.batch);
            self.clients[c].pipeline = (remaining > 1).then_some(Pipeline { remaining: remaining - 1, ..pipeline });
            self.propose(c, node, group, entries);
        }
    }

    /// Records a new operation in the ghost state, reserves keys for its entries, and returns its id. The client then
    /// waits for the operation.
    fn start_operation(&mut self, client: usize, node: NodeNo, g: GroupNo, is_read: bool, entries: u64) -> u64 {
        let generation = self.nodes[node].slot.channels.get(&g).copied().unwrap_or(0);
        let group = (g, generation);
        let acked_at_start = self.ghost.group(group).acked_index;
        let first_replica = &self.nodes[node].groups[if is_read { SLOT } else { g }];
        let first_key = self.ghost.next_key;
        self.ghost.next_key += entries;
        self.ghost.operations.push(Operation {
            group,
            client,
            load_id: first_replica.as_ref().map_or(0, |live| live.load_id),
            epoch_at_start: self.ghost.elected_at.last_key_value().map_or(0, |(epoch, _)| *epoch),
            is_read,
            acked_at_start,
            pending: true,
            first_key,
            entries,
        });
        let op = self.ghost.operations.len() as u64 - 1;
        if let Some(client) = self.clients.get_mut(client) {
            client.pending = Some((op, self.now + client.rng.between(100, 1_000) * MS));
        }
        op
    }

    /// Marks the operation as completed and returns it. Reports a violation if it already was (I26).
    fn finish_operation(&mut self, ctx: u64) -> Option<Operation> {
        let op = self.ghost.operations.get_mut(ctx as usize)?;
        if !std::mem::take(&mut op.pending) {
            self.report_violation("I26", format!("operation {ctx} has two results"));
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
        let Some(op) = self.ghost.operations.get(ctx as usize).copied() else { return };
        let Outcome::Committed { first, last, epoch } = outcome else {
            if let Some(client) = self.clients.get_mut(op.client) {
                client.pipeline = None;
            }
            if matches!(outcome, Outcome::Refused { .. }) {
                self.redirect_client(op.client, n);
                self.check_refused(n, g, ctx, op.first_key + op.entries - 1);
            }
            self.finish_operation(ctx);
            return;
        };
        let ghost = self.ghost.groups.entry(op.group).or_default();
        let mismatch = (first..=last).zip(op.first_key..).find(|(i, key)| {
            ghost.committed.get(*i as usize - 1).is_none_or(|c| (c.epoch, c.content) != (epoch.0, *key))
        });
        if let Some((i, _)) = mismatch {
            let actual = ghost.committed.get(i as usize - 1).copied();
            let message = format!(
                "n{n} g{g} acks operation {ctx} at index {i} epoch {epoch}, but the committed entry is {actual:?}"
            );
            return self.report_violation("I13", message);
        }
        ghost.acked_index = ghost.acked_index.max(last);
        ghost.acks.push((last, epoch.0, ctx));
        self.ghost.acked_ops += 1;
        if last + 1 - first != op.entries {
            self.report_violation(
                "I26",
                format!("operation {ctx} proposed {} entries but is acked with indexes {first} to {last}", op.entries),
            );
        }
        self.finish_operation(ctx);
        if op.client == NO_CLIENT {
            self.read_on_deposed_leaders(n, g);
        }
    }

    /// Checks that the last entry of the rejected proposal `ctx` was not appended (I26).
    fn check_refused(&mut self, n: NodeNo, g: GroupNo, ctx: u64, last_key: u64) {
        let last = self.nodes[n].groups[g].as_ref().and_then(|live| live.items.get(live.items.log.end().index));
        if last.is_some_and(|entry| entry.body == Body::Data(Payload::Op(last_key).to_bytes())) {
            self.report_violation("I26", format!("n{n} g{g} rejects operation {ctx}, but has appended it"));
        }
    }

    /// Performs the fault `Burst`.
    pub fn propose_burst(&mut self) {
        for n in 0..self.plan.nodes {
            if self.is_running(n) && self.nodes[n].is_slot_leader() {
                for g in usize::from(!self.plan.has_slot_load)..=self.plan.channels {
                    let entries = self.choice_rng.between(1, 12);
                    self.propose(NO_CLIENT, n, g, entries);
                }
            }
        }
    }

    /// If two nodes believe that they lead the slot, proposes an entry on the newer one. Its acknowledgment triggers a
    /// read on the other. The clients rarely do this, because most of them still wait for the deposed leader.
    pub fn write_past_deposed_leader(&mut self) {
        let leaders = self.nodes.iter().filter(|node| node.is_slot_leader()).count();
        if let Some(n) = self.slot_leader().filter(|_| leaders > 1 && self.client_pauses == 0) {
            let g = self.choice_rng.index(self.plan.channels + 1);
            self.propose(NO_CLIENT, n, g, 1);
        }
    }

    /// After an acknowledgment on node `n`, reads group `g` on the other nodes that believe that they lead the slot.
    fn read_on_deposed_leaders(&mut self, n: NodeNo, g: GroupNo) {
        for other in (0..self.plan.nodes).filter(|other| *other != n) {
            if self.is_running(other) && self.nodes[other].is_slot_leader() {
                self.coverage.hit("read on deposed leader");
                self.read(NO_CLIENT, other, g);
            }
        }
    }

    /// Handles the slot's result for a read. `index` is `None` if the slot has rejected the read.
    ///
    /// Checks that the read is not confirmed by a leader that was deposed before the read started (I21).
    pub fn on_read_confirmed(&mut self, n: NodeNo, ctx: u64, index: Option<u64>) {
        let Operation { group, epoch_at_start, .. } = self.ghost.operations[ctx as usize];
        if index.is_some() && self.nodes[n].slot_replica().is_some_and(|slot| slot.epoch().0 < epoch_at_start) {
            let message = format!("n{n} confirms read {ctx}, but a later leader was elected before the read started");
            self.report_violation("I21", message);
        }
        if group.0 != SLOT && index.is_some() {
            self.read_channel(n, group, ctx);
        } else {
            self.finish_read(n, group.0, ctx, index);
        }
    }

    /// Completes a read, which was rejected if `index` is `None`.
    ///
    /// Checks that the read covers all entries that were acknowledged before the read started (I21).
    pub fn finish_read(&mut self, n: NodeNo, g: GroupNo, ctx: u64, index: Option<u64>) {
        let Some(op) = self.finish_operation(ctx) else { return };
        let Some(index) = index else {
            self.coverage.hit("read refused");
            return self.redirect_client(op.client, n);
        };
        self.coverage.hit(if g == SLOT { "read ready" } else { "channel read served" });
        self.check_visible(n, g, index);
        if index < op.acked_at_start {
            let message = format!(
                "n{n} g{g} read {ctx} returns index {index}, but index {} was acked before the read started",
                op.acked_at_start
            );
            self.report_violation("I21", message);
        }
    }

    /// Proposes a command to the slot replica on node `n`, which should be the slot leader.
    pub fn propose_command(&mut self, n: NodeNo, command: Command) {
        self.print_event(n, &format_args!("proposes {command:?}"));
        let number = self.commands.len() as u64;
        self.commands.push(command);
        let batch = [Payload::Command(number).to_bytes()].into_iter().collect();
        self.queue_input(n, SLOT, Input::Propose { ctx: COMMAND_CTX_BASE + number, batch });
    }
}
