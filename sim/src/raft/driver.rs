//! Drives the replicas: feeds them inputs, and routes their outputs to the simulated network, disks and clients.
//!
//! A *step* is the handling of one input by a replica. A *local input* is an input that a step produces for a replica
//! on the same node, such as the result of a log read.

use super::cluster::{Cluster, Event, Header};
use super::disk::PendingWrite;
use super::net::Arrivals;
use super::node::LiveReplica;
use super::slot::Payload;
use super::{GroupNo, MS, NodeNo, SLOT, node_of, steady};
use std::sync::Arc;
use wukong_core::raft::group::{Bounds, GroupConfig, Input, Mode, Op, Output, RaftGroup, Role, Timing};
use wukong_core::raft::message::{Body, Envelope, Message};

impl Cluster {
    /// Passes `input` to the replica of group `g` on node `n`, and then handles all local inputs that result from it.
    pub fn step(&mut self, n: NodeNo, g: GroupNo, input: Input) {
        self.step_once(n, g, input);
        self.drain_local_inputs();
    }

    /// Handles queued local inputs until none is left. After 100,000 inputs, assumes an endless loop and reports a
    /// violation.
    pub fn drain_local_inputs(&mut self) {
        let inputs_before = self.inputs;
        while let Some((n, g, input)) = self.local_inputs.pop_front() {
            if self.inputs > inputs_before + 100_000 {
                self.local_inputs.clear();
                return self
                    .report_violation("storm", format!("n{n} g{g} keeps producing local inputs in a loop: {input:?}"));
            }
            if self.has_replica(n, g) {
                self.step_once(n, g, input);
                self.arm_timer(n);
            }
        }
    }

    /// Queues an input for a local replica. It is handled after the current step.
    pub fn queue_input(&mut self, n: NodeNo, g: GroupNo, input: Input) {
        self.local_inputs.push_back((n, g, input));
    }

    /// Passes the result of a log read or a snapshot operation to a replica, after the plan's `io_us`.
    pub fn complete_io(&mut self, n: NodeNo, g: GroupNo, input: Input) {
        let Some(live) = self.nodes[n].groups[g].as_ref().filter(|_| self.plan.io_us > 0) else {
            return self.queue_input(n, g, input);
        };
        let at = self.now + self.disk_rng.around(self.plan.io_us * 1_000) + self.nodes[n].disk.extra_latency;
        self.heap.push(at, Event::Io { node: n as u16, load_id: live.load_id, input: Box::new(input) });
    }

    /// Handles [`Event::Io`].
    pub fn on_io(&mut self, n: NodeNo, load_id: u64, input: Box<Input>) {
        if !self.defer_if_paused(n, || Event::Io { node: n as u16, load_id, input: input.clone() })
            && let Some(g) = self.nodes[n].groups.iter().position(|l| l.as_ref().is_some_and(|l| l.load_id == load_id))
        {
            self.queue_input(n, g, *input);
        }
    }

    /// Passes one input to a replica and handles its outputs. Any resulting local inputs are only queued.
    fn step_once(&mut self, n: NodeNo, g: GroupNo, input: Input) {
        if self.nodes[n].groups[g].is_none() {
            return;
        }
        let node = &mut self.nodes[n];
        let local_now = node.local_time(self.now);
        let (before, rest) = node.groups.split_at_mut(g);
        let Some(live) = rest[0].as_mut() else { return };
        self.inputs += 1;
        if self.options.trace {
            self.trace.add_u64(self.now ^ (n as u64) << 56 ^ (g as u64) << 48);
        }
        let hw_before = live.raft.hw();
        live.hw_before_step = hw_before;
        live.role_before_step = live.raft.role();
        if g == SLOT {
            live.config_before_step = Arc::clone(live.raft.membership());
        }
        self.fetch_hw = match &input {
            Input::Message(Envelope { message: Message::Fetch(f), .. }) => Some(f.hw),
            _ => None,
        };
        self.message_epoch = if let Input::Message(m) = &input { Some(m.epoch) } else { None };
        let mut outputs = std::mem::take(&mut self.outputs);
        let config_index = live.raft.config_index();
        match before.first() {
            Some(slot) => {
                let slot = slot.as_ref().expect("a channel is in memory only while its slot is");
                // The comparison clones the replica, so it checks only a sample of the steps. Half of those use a
                // message in which one field is changed.
                if self.inputs.is_multiple_of(4) {
                    let change = (self.choice_rng.index(2 * steady::FIELDS), *self.choice_rng.pick(&[-1, 1]));
                    steady::compare(&live.raft, local_now, &slot.raft, &input, change);
                }
                live.raft.step_inherited(local_now, &slot.raft, input, &mut outputs);
            }
            None => {
                live.raft.step(local_now, input);
                outputs.extend(std::iter::from_fn(|| live.raft.poll_output()));
            }
        }
        live.transfer_started_at = live.raft.is_transferring().then(|| live.transfer_started_at.unwrap_or(self.now));
        node.deadlines[g] = live.raft.deadline();
        if live.raft.is_leader() && live.raft.config_index() > config_index {
            self.schedule_reconfiguration();
        }
        if g != SLOT && self.plan.io_us == 0 {
            self.distribute(n, g);
        }
        while let Some(output) = outputs.pop_front() {
            self.handle_output(n, g, output);
        }
        self.outputs = outputs;
        self.continue_waiting_operations(n, g);
        self.check_step(n, g);
    }

    fn handle_output(&mut self, n: NodeNo, g: GroupNo, output: Output) {
        if self.is_printing() && !matches!(output, Output::Persist { .. }) {
            self.print_event(n, &format_args!("g{g} {}", super::run::describe_output(&output)));
        }
        self.check_output(n, g, &output);
        match output {
            Output::Send(m) => self.send_from_replica(n, g, m),
            Output::Persist { token, ops } => {
                let Some(live) = self.nodes[n].groups[g].as_mut() else { return };
                for op in &ops {
                    live.items.apply(op);
                    if let Op::HardState { epoch, voted_for } = op {
                        live.hard_state = (*epoch, *voted_for);
                    }
                }
                let generation = live.generation;
                self.nodes[n].disk.queue.push_back(PendingWrite { group: g, generation, token, ops });
                self.start_sync(n);
            }
            Output::ReadLog { request, from, to, max_bytes } => {
                let fault_rate = self.nodes[n].disk.read_fault_rate;
                let entries = if self.disk_rng.chance(fault_rate) {
                    self.coverage.hit("read fault");
                    None
                } else {
                    self.nodes[n].groups[g].as_ref().map(|l| l.items.range(from, to, max_bytes))
                };
                self.complete_io(n, g, Input::LogRead { request, entries });
            }
            Output::Committed { hw } => self.on_committed(n, g, hw),
            Output::Outcome { ctx, outcome } => self.on_outcome(n, g, ctx, outcome),
            Output::ReadReady { ctx, index } => self.on_read_confirmed(n, ctx, index.ok()),
            Output::Role { role, .. } => self.on_role(n, g, role),
            Output::SnapshotNeeded { .. } => self.on_snapshot_needed(n),
            Output::ReadSnapshot { to, id, offset } => self.read_snapshot(n, to, id, offset),
            Output::WriteSnapshot { snapshot, offset, last, .. } => self.write_snapshot(n, snapshot.id, offset, last),
            Output::Restore { snapshot } => self.restore_snapshot(n, &snapshot),
            Output::Quiesced { .. } => self.coverage.hit("quiesced"),
            // `check_output` has already checked the alarm.
            Output::Alarm(_) => {}
        }
    }

    fn send_from_replica(&mut self, n: NodeNo, g: GroupNo, m: Envelope) {
        let to = node_of(m.to);
        let Some(live) = self.nodes[n].groups[g].as_mut() else { return };
        if let Message::SnapshotFetch { offset, .. } = m.message {
            let is_repeated = std::mem::replace(&mut live.snapshot_offset, offset) == offset;
            live.is_snapshot_resumed = offset > 0 && (is_repeated || live.is_snapshot_resumed);
        }
        let generation = live.generation;
        if g == SLOT || self.nodes[n].block_faults == 0 {
            self.send_message(n, to, g, generation, m);
        }
    }

    fn send_message(&mut self, from: NodeNo, to: NodeNo, g: GroupNo, generation: u64, message: Envelope) {
        let (header, mut arrivals) = self.route(from, to, g, generation);
        let rate = self.net_conditions.late_rate;
        let is_frequent =
            matches!(message.message, Message::Heartbeat { .. } | Message::Fetch(_) | Message::Items { .. });
        if rate > 0 && self.net_rng.chance(if is_frequent { rate } else { 500 }) {
            let late = (self.now + self.net_rng.below(3_000 * MS)).min(self.plan.duration_ms * MS);
            let late = arrivals.first.map(|at| at.max(late));
            *(if self.net_rng.chance(500) { &mut arrivals.first } else { &mut arrivals.duplicate }) = late;
        }
        let Some(at) = arrivals.first else { return };
        let message = Box::new(message);
        let copy = arrivals.duplicate.map(|at| (at, message.clone()));
        self.heap.push(at, Event::Message { header, message });
        if let Some((at, message)) = copy {
            self.heap.push(at, Event::Message { header, message });
        }
    }

    /// Returns the header and the arrival times of a message that is sent now.
    pub fn route(&mut self, from: NodeNo, to: NodeNo, g: GroupNo, generation: u64) -> (Header, Arrivals) {
        let link = self.link_index(from, to);
        let arrivals = if from == to {
            // A message from a node to itself takes 1 µs and is never lost.
            Arrivals { first: Some(self.now + 1_000), duplicate: None }
        } else {
            self.links[link].send(self.now, &self.net_conditions, &mut self.net_rng)
        };
        let connection = self.links[link].connection;
        let header = Header { link: link as u32, connection, group: g as u16, generation };
        (header, arrivals)
    }

    /// Delivers a Raft message. The message is dropped if the link was reset or the node is down, and deferred if the
    /// node is paused.
    ///
    /// A request from the slot's leader first loads the channel's replica if necessary. A message is dropped if the
    /// node has no replica of the message's generation in memory.
    pub fn on_message(&mut self, header: Header, message: Box<Envelope>) {
        let Header { connection, generation, .. } = header;
        let link = header.link as usize;
        let g = usize::from(header.group);
        let n = link % self.plan.nodes;
        if self.links[link].connection != connection || !self.nodes[n].alive {
            return;
        }
        if self.nodes[n].paused_until > self.now {
            return self.heap.push(self.nodes[n].paused_until, Event::Message { header, message });
        }
        if g != SLOT {
            if self.nodes[n].block_faults > 0 {
                return;
            }
            self.load_channel_for(n, g, generation, &message);
            if self.nodes[n].groups[g].as_ref().is_some_and(|live| live.generation > generation) {
                self.coverage.hit("message of older generation");
            }
        }
        let is_current = self.nodes[n].groups[g].as_ref().is_some_and(|l| l.generation == generation);
        if is_current {
            if matches!(&message.message, Message::Items { items, .. } if !items.is_empty()) {
                self.msgs_with_entries += 1;
            }
            self.start_waiting_episode(message.message.name(), [node_of(message.from), n]);
            let required = if g == SLOT { self.required_reaction(n, &message) } else { None };
            self.step(n, g, Input::Message(*message));
            self.arm_timer(n);
            if let Some(required) = required {
                self.check_reaction(n, required);
            }
        }
    }

    /// Loads the replica of group `g` from the disk of node `n`, if there is one.
    pub fn load_replica(&mut self, n: NodeNo, g: GroupNo) {
        let node = &self.nodes[n];
        let Some(durable) = node.durable[g].as_ref() else { return };
        let timing =
            Timing { quiesce_after: std::time::Duration::from_millis(self.plan.quiesce_after_ms), ..Timing::default() };
        let config = GroupConfig {
            me: node.me(),
            incarnation: node.incarnation(),
            mode: if g == SLOT { Mode::Elected } else { Mode::Inherited },
            timing,
            // The limits are small so that short runs reach them.
            bounds: Bounds {
                fetch_bytes: self.plan.fetch_bytes,
                tail_bytes: self.plan.tail_bytes,
                uncommitted_bytes: 30 * self.plan.fetch_bytes,
                unsynced_bytes: self.plan.unsynced_bytes,
                pending_reads: 3,
                catch_up_entries: CATCH_UP_ENTRIES,
            },
            preferred: n == 0,
            seed: self.plan.seed ^ (n as u64) << 40 ^ (g as u64) << 32 ^ node.incarnation,
        };
        let mut raft = RaftGroup::new(config, durable.load(), node.local_time(self.now));
        raft.set_fetch_seq(node.dropped_replicas << 32);
        let hw = raft.hw();
        let role = raft.role();
        let deadline = raft.deadline();
        self.ghost.loads += 1;
        let live = LiveReplica {
            generation: durable.generation,
            load_id: self.ghost.loads,
            hard_state: (raft.epoch(), raft.voted_for()),
            raft,
            items: durable.items.clone(),
            hw,
            hw_before_step: hw,
            role_before_step: role,
            config_before_step: Arc::default(),
            quorum_lost_since: None,
            checked_read_index: 0,
            transfer_started_at: None,
            next_chunk: (0, 0),
            snapshot_offset: 0,
            is_snapshot_resumed: false,
            waiting_proposals: Vec::new(),
            waiting_reads: Vec::new(),
        };
        self.nodes[n].groups[g] = Some(live);
        self.nodes[n].deadlines[g] = deadline;
    }

    /// Drops the replica of group `g` on node `n` from memory.
    pub fn unload_replica(&mut self, n: NodeNo, g: GroupNo) {
        let node = &mut self.nodes[n];
        node.dropped_replicas += u64::from(node.groups[g].take().is_some());
        node.deadlines[g] = wukong_core::time::Instant::NEVER;
    }

    /// Starts syncing all queued writes of node `n`, unless a sync is already running.
    pub fn start_sync(&mut self, n: NodeNo) {
        let disk = &mut self.nodes[n].disk;
        if disk.syncing > 0 || disk.queue.is_empty() {
            return;
        }
        disk.syncing = disk.queue.len();
        let latency = self.disk_rng.around(self.plan.sync_us * 1_000) + disk.extra_latency;
        let boot_id = self.nodes[n].boot_id;
        self.heap.push(self.now + latency, Event::Synced { node: n as u16, boot_id });
    }

    /// Completes a disk sync: makes its writes durable, notifies the replicas, and starts the next sync.
    pub fn on_synced(&mut self, n: NodeNo, boot_id: u32) {
        if !self.nodes[n].alive || self.nodes[n].boot_id != boot_id {
            return;
        }
        if self.defer_if_paused(n, || Event::Synced { node: n as u16, boot_id }) {
            return;
        }
        let count = std::mem::take(&mut self.nodes[n].disk.syncing);
        if std::mem::take(&mut self.nodes[n].disk.fail_next_sync) {
            return self.on_sync_failed(n);
        }
        // Each group gets one `Input::Persisted`, with the token of its last write. That token also covers the group's
        // earlier writes.
        let mut last_writes = std::mem::take(&mut self.last_writes);
        last_writes.clear();
        last_writes.resize(self.nodes[n].groups.len(), None);
        let node = &mut self.nodes[n];
        for w in node.disk.queue.drain(..count) {
            if let Some(d) = node.durable[w.group].as_mut().filter(|d| d.generation == w.generation) {
                d.apply(w.ops);
            }
            last_writes[w.group] = Some((w.generation, w.token));
        }
        for (g, last) in last_writes.iter().enumerate() {
            let Some((generation, token)) = *last else { continue };
            let is_current = self.nodes[n].groups[g].as_ref().is_some_and(|l| l.generation == generation);
            if is_current && self.nodes[n].boot_id == boot_id {
                self.step(n, g, Input::Persisted(token));
            }
        }
        self.last_writes = last_writes;
        self.maybe_evict_channels(n, 50);
        self.start_sync(n);
        self.arm_timer(n);
    }

    /// Applies the slot's committed entries up to `hw` on node `n`. Does nothing for channel groups.
    pub fn on_committed(&mut self, n: NodeNo, g: GroupNo, hw: u64) {
        if g != SLOT {
            return;
        }
        for index in self.nodes[n].slot.applied + 1..=hw {
            let node = &mut self.nodes[n];
            let Some(live) = node.groups[SLOT].as_ref() else { return };
            let Some(entry) = live.items.get(index) else { return };
            let payload = match &entry.body {
                Body::Data(bytes) => Payload::parse(bytes),
                Body::Config(_) | Body::Pruned { .. } => None,
            };
            let deleted = node.slot.apply(index, payload, &self.commands);
            if index > self.ghost.applied && matches!(payload, Some(Payload::Command(_))) {
                self.ghost.channels.clone_from(&node.slot.channels);
            }
            self.ghost.applied = self.ghost.applied.max(index);
            if let Some(channel) = deleted {
                self.queue_input(n, channel, Input::Resign);
            }
        }
        let applied = self.nodes[n].slot.applied;
        let hash = self.nodes[n].slot.hash;
        self.check_state_hash(n, applied, hash);
    }

    fn on_role(&mut self, n: NodeNo, g: GroupNo, role: Role) {
        if g == SLOT && role == Role::Leader {
            self.schedule_reconfiguration();
        }
        if role == Role::Follower
            && let Some(d) = self.nodes[n].durable[g].as_mut()
            && std::mem::take(&mut d.needs_repair)
            && d.end_before_corruption.is_some()
        {
            self.coverage.hit("corruption repaired");
        }
    }
}

/// Maximum number of entries by which a learner may lag behind the leader and still be promoted to voter.
pub const CATCH_UP_ENTRIES: u64 = 8;
