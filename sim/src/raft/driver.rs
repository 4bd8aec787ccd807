//! Drives the replicas and the channel controllers: feeds them inputs, and routes their outputs to the simulated
//! network, disks and clients.
//!
//! The slot leader runs one [`Controller`] per channel. The controller chooses the channel's leader and members, and
//! stores them in the slot as an [`Assignment`]. Before it chooses a leader, it sends the replicas a *fence*, which
//! makes them reject messages from older epochs. The *generation* of a channel increases when the channel is deleted
//! and created again.
//!
//! A *step* is the handling of one input by a replica. A *local input* is an input that a step produces for a replica
//! on the same node, such as the result of a log read.

use super::cluster::{Cluster, Control, Event, Header};
use super::disk::{DurableState, PendingWrite};
use super::net::Arrivals;
use super::node::LiveReplica;
use super::slot::{Payload, SlotState};
use super::{GroupNo, MS, NodeNo, SLOT, node_of};
use std::sync::Arc;
use wukong_core::raft::config::{Config, Replica};
use wukong_core::raft::group::{Bounds, GroupConfig, Input, Mode, Output, RaftGroup, Report, Role, Timing};
use wukong_core::raft::message::{Body, Envelope, Message};
use wukong_core::slot::control::{Controller, ControllerAction, FenceResponse};
use wukong_core::store::rows::Assignment;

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
        while let Some((n, g, cause, input)) = self.local_inputs.pop_front() {
            if self.inputs > inputs_before + 100_000 {
                self.local_inputs.clear();
                return self
                    .report_violation("storm", format!("n{n} g{g} keeps producing local inputs in a loop: {input:?}"));
            }
            if self.has_replica(n, g) {
                self.set_cause(cause);
                self.step_once(n, g, input);
                self.arm_timer(n);
            }
        }
    }

    /// Queues an input for a local replica. It is handled after the current step.
    pub fn queue_input(&mut self, n: NodeNo, g: GroupNo, input: Input) {
        let cause = self.current_cause();
        self.local_inputs.push_back((n, g, cause, input));
    }

    /// Passes one input to a replica and handles its outputs. Any resulting local inputs are only queued.
    fn step_once(&mut self, n: NodeNo, g: GroupNo, input: Input) {
        if self.nodes[n].groups[g].is_none() {
            return;
        }
        self.record_input(n, g, &input);
        let node = &mut self.nodes[n];
        let local_now = node.local_time(self.now);
        let Some(live) = node.groups[g].as_mut() else { return };
        self.inputs += 1;
        if self.options.trace {
            self.trace.add_u64(self.now ^ (n as u64) << 56 ^ (g as u64) << 48);
        }
        let hw_before = live.raft.hw();
        live.hw_before_step = hw_before;
        live.leader_epoch_before_step = live.raft.is_leader().then(|| live.raft.epoch());
        if self.options.oracles && g == SLOT {
            live.config_before_step = Arc::clone(live.raft.membership());
        }
        self.handling_fetch = matches!(&input, Input::Message(m) if matches!(m.message, Message::Fetch(_)));
        live.raft.step(local_now, input);
        if live.raft.is_leader() {
            // In the real server, the `distributed` watermark shows up to which entry the messages have been pushed to
            // their recipients. The simulator has no recipients, so it moves the watermark to the commit index.
            live.raft.advance_distributed(live.raft.hw());
        }
        node.deadlines[g] = live.raft.deadline();
        self.record_change(n, g);
        while let Some(output) = self.nodes[n].groups[g].as_mut().and_then(|l| l.raft.poll_output()) {
            self.handle_output(n, g, output);
        }
        if self.options.oracles {
            self.check_step(n, g);
        }
    }

    fn handle_output(&mut self, n: NodeNo, g: GroupNo, output: Output) {
        if self.is_printing() && !matches!(output, Output::Persist { .. }) {
            self.print_event(n, &format_args!("g{g} {}", super::run::describe_output(&output)));
        }
        self.record_output(n, g, &output);
        if self.options.oracles {
            self.check_output(n, g, &output);
        }
        match output {
            Output::Send(m) => self.send_from_replica(n, g, m),
            Output::Persist { token, ops } => {
                let Some(live) = self.nodes[n].groups[g].as_mut() else { return };
                for op in &ops {
                    live.items.apply(op);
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
                self.queue_input(n, g, Input::LogRead { request, entries });
            }
            Output::Committed { hw } => self.on_committed(n, g, hw),
            Output::Outcome { ctx, outcome } => self.on_outcome(n, g, ctx, outcome),
            Output::ReadReady { ctx, index } => self.on_read_ready(n, g, ctx, index.map_err(|_| ())),
            Output::Role { role, .. } => self.on_role(n, g, role),
            Output::ReadSnapshot { to, id, offset } => {
                // A snapshot has several chunks so that faults can interrupt the transfer. The chunks contain dummy
                // bytes, because the follower looks up the real state in `self.snapshots` by snapshot id.
                let chunk = self.snapshots.contains_key(&id).then(|| {
                    let last = offset + 8 >= SNAPSHOT_BYTES;
                    (bytes::Bytes::from_static(&[0; 8]), last)
                });
                self.queue_input(n, g, Input::SnapshotRead { to, id, offset, chunk });
            }
            Output::WriteSnapshot { snapshot, offset, last, .. } => {
                if offset > 0 {
                    self.coverage.hit("snapshot resumed");
                }
                // While the disk has read faults, 30% of the received snapshots turn out to be corrupt.
                let corrupt = last && self.nodes[n].disk.read_fault_rate > 0 && self.disk_rng.chance(300);
                let outcome = if corrupt { Err(()) } else { Ok(last) };
                self.queue_input(n, g, Input::SnapshotWritten { id: snapshot.id, outcome });
            }
            Output::Restore { snapshot } => {
                self.coverage.hit("snapshot restored");
                if g == SLOT
                    && let Some(state) = self.snapshots.get(&snapshot.id)
                {
                    let state = SlotState::clone(state);
                    self.nodes[n].slot = state;
                }
                self.queue_input(n, g, Input::Restored);
            }
            Output::Report(report) => {
                let me = self.nodes[n].me();
                if matches!(report, Report::HandoverReady { .. }) {
                    self.on_handover_ready(n, g);
                }
                self.send_to_slot_leader(n, g, Control::Report(report, me));
            }
            Output::Quiesced { .. } => self.coverage.hit("quiesced"),
            Output::SnapshotNeeded { .. } => self.coverage.hit("snapshot needed"),
            // `check_output` has already checked the alarm.
            Output::Alarm(_) => {}
        }
    }

    fn send_from_replica(&mut self, n: NodeNo, g: GroupNo, m: Envelope) {
        let to = node_of(m.to);
        let Some(live) = self.nodes[n].groups[g].as_ref() else { return };
        let generation = live.generation;
        self.send_message(n, to, g, generation, m);
    }

    fn send_message(&mut self, from: NodeNo, to: NodeNo, g: GroupNo, generation: u64, message: Envelope) {
        let (header, arrivals) = self.route(from, to, g, generation);
        let Some(at) = arrivals.first else { return };
        let message = Box::new(message);
        let copy = arrivals.duplicate.map(|at| (at, message.clone()));
        self.heap.push(at, Event::Message { header, message });
        if let Some((at, message)) = copy {
            self.heap.push(at, Event::Message { header, message });
        }
    }

    /// Returns the header and the arrival times of a message that is sent now.
    fn route(&mut self, from: NodeNo, to: NodeNo, g: GroupNo, generation: u64) -> (Header, Arrivals) {
        let link = self.link_index(from, to);
        let arrivals = if from == to {
            // A message from a node to itself takes 1 µs and is never lost.
            Arrivals { first: Some(self.now + 1_000), duplicate: None }
        } else {
            self.links[link].send(self.now, &self.net_conditions, &mut self.net_rng)
        };
        let connection = self.links[link].connection;
        let header = Header { link: link as u32, connection, group: g as u16, cause: self.current_cause(), generation };
        (header, arrivals)
    }

    /// Delivers a Raft message. The message is dropped if the link was reset or the node is down, and deferred if the
    /// node is paused.
    ///
    /// A `Fence` or `BeginEpoch` message first creates the channel's replica if necessary. A message for a replica is
    /// dropped if the node has no replica of the message's generation.
    pub fn on_message(&mut self, header: Header, message: Box<Envelope>) {
        let Header { connection, generation, cause, .. } = header;
        let (link, g) = (header.link as usize, usize::from(header.group));
        let n = link % self.plan.nodes;
        if self.links[link].connection != connection || !self.nodes[n].alive {
            return;
        }
        if self.nodes[n].paused_until > self.now {
            return self.heap.push(self.nodes[n].paused_until, Event::Message { header, message });
        }
        self.set_cause(cause);
        // A fence response is for the channel's controller, not for a replica.
        if let Message::FenceResp { durable, corrupt, .. } = message.message
            && g != SLOT
        {
            let response = FenceResponse {
                from: message.from,
                incarnation: message.from_incarnation,
                epoch: message.epoch,
                durable,
                corrupt,
            };
            self.record_control(n, g, &response);
            if let Some(c) = self.nodes[n].controllers.get_mut(&g)
                && c.assignment.generation == generation
            {
                c.on_fence_response(response);
                self.drain_controller(n, g);
            }
            return;
        }
        if matches!(message.message, Message::Fence | Message::BeginEpoch { .. }) {
            self.ensure_replica(n, g, generation);
        }
        let is_current = self.nodes[n].groups[g].as_ref().is_some_and(|l| l.generation == generation);
        if is_current {
            if matches!(&message.message, Message::Items { items, .. } if !items.is_empty()) {
                self.msgs_with_entries += 1;
            }
            let for_me = message.to == self.nodes[n].me();
            let from_leader = for_me
                && matches!(
                    message.message,
                    Message::BeginEpoch { .. } | Message::Heartbeat { .. } | Message::Items { .. }
                );
            let epoch = message.epoch;
            self.step(n, g, Input::Message(*message));
            self.arm_timer(n);
            let still_campaigning = |l: &LiveReplica| l.raft.epoch() == epoch && l.raft.role() == Role::Candidate;
            if from_leader && self.options.oracles && self.nodes[n].groups[g].as_ref().is_some_and(still_campaigning) {
                self.report_violation(
                    "liveness",
                    format!("n{n} g{g} is still a candidate after a message from the leader of its epoch"),
                );
            }
        }
    }

    /// Creates the replica of channel `g` on node `n`, unless the node already has a replica of this generation or a
    /// newer one. A replica of an older generation is replaced.
    pub fn ensure_replica(&mut self, n: NodeNo, g: GroupNo, generation: u64) {
        let known_generation = self.nodes[n].groups[g].as_ref().map(|l| l.generation);
        if g == SLOT || known_generation.is_some_and(|k| k >= generation) {
            return;
        }
        let mut durable = DurableState::new(generation, Arc::new(Config::default()));
        let live = self.recover_replica(n, g, &mut durable);
        self.nodes[n].disk.queue.retain(|w| w.group != g);
        let syncing = self.nodes[n].disk.syncing.min(self.nodes[n].disk.queue.len());
        self.nodes[n].disk.syncing = syncing;
        self.nodes[n].durable[g] = Some(durable);
        self.nodes[n].deadlines[g] = live.raft.deadline();
        self.nodes[n].groups[g] = Some(live);
        self.record_replica_start(n, g, "is created");
    }

    /// Builds an in-memory replica from its durable state.
    pub fn recover_replica(&mut self, n: NodeNo, g: GroupNo, durable: &mut DurableState) -> LiveReplica {
        let node = &self.nodes[n];
        let timing =
            Timing { quiesce_after: std::time::Duration::from_millis(self.plan.quiesce_after_ms), ..Timing::default() };
        let config = GroupConfig {
            me: node.me(),
            incarnation: node.incarnation(),
            mode: if g == SLOT { Mode::Elected } else { Mode::Assigned },
            timing,
            // The limits are small so that short runs reach them.
            bounds: Bounds {
                fetch_bytes: 2_000,
                tail_bytes: 4_000,
                uncommitted_bytes: 60_000,
                catch_up_entries: CATCH_UP_ENTRIES,
                ..Bounds::default()
            },
            preferred: n == 0,
            seed: self.plan.seed ^ (n as u64) << 40 ^ (g as u64) << 32 ^ node.incarnation,
        };
        let stored = durable.recover();
        let hw = stored.hw;
        let raft = RaftGroup::new(config, stored, node.local_time(self.now));
        LiveReplica {
            generation: durable.generation,
            raft,
            items: durable.items.clone(),
            hw,
            hw_before_step: hw,
            leader_epoch_before_step: None,
            config_before_step: Arc::default(),
            quorum_lost_since: None,
            checked_read_index: 0,
            last_truncate_epoch: None,
        }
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
                self.set_cause_to_write(n, g, token);
                self.step(n, g, Input::Persisted(token));
            }
        }
        self.last_writes = last_writes;
        self.start_sync(n);
        self.arm_timer(n);
    }

    /// Applies the slot's committed entries up to `hw` on node `n`, and passes the changed assignments to the
    /// controllers. Does nothing for channel groups.
    pub fn on_committed(&mut self, n: NodeNo, g: GroupNo, hw: u64) {
        if g != SLOT {
            return;
        }
        let mut changed = Vec::new();
        for index in self.nodes[n].slot.applied + 1..=hw {
            let node = &mut self.nodes[n];
            let Some(live) = node.groups[SLOT].as_ref() else { return };
            let Some(entry) = live.items.get(index) else { return };
            let payload = match &entry.body {
                Body::Data(bytes) => Payload::parse(bytes),
                Body::Config(_) => None,
            };
            let Some(group) = node.slot.apply(index, payload, &self.commands) else { continue };
            changed.push(group);
            if self.options.oracles
                && index > self.ghost.applied
                && let Some(Payload::Command(number)) = payload
            {
                let command = self.commands[number as usize].1.clone();
                let a = self.nodes[n].slot.assignments.get(&group).cloned();
                self.check_assignment(group, a.as_deref(), &command);
                if let Some(a) = a {
                    self.ghost.assignments.insert(group, a);
                }
            }
            self.ghost.applied = self.ghost.applied.max(index);
        }
        if self.options.oracles {
            let (applied, hash) = (self.nodes[n].slot.applied, self.nodes[n].slot.hash);
            self.check_state_hash(n, applied, hash);
        }
        let is_slot_leader = self.nodes[n].is_slot_leader();
        for group in changed {
            let Some(a) = self.nodes[n].slot.assignments.get(&group).cloned() else { continue };
            if is_slot_leader {
                let local_now = self.nodes[n].local_time(self.now);
                if let Some(c) = self.nodes[n].controllers.get_mut(&group) {
                    c.on_assignment(local_now, a);
                } else if self.nodes[n].controllers_active {
                    self.nodes[n].controllers.insert(group, Controller::new(local_now, a));
                }
                self.drain_controller(n, group);
            }
        }
        self.maybe_start_controllers(n);
    }

    /// Starts a controller for each channel, once node `n` leads the slot and has committed its epoch marker (the first
    /// log item of a new leader).
    fn maybe_start_controllers(&mut self, n: NodeNo) {
        let is_slot_leader = self.nodes[n].is_slot_leader();
        if !is_slot_leader || self.nodes[n].controllers_active {
            return;
        }
        self.nodes[n].controllers_active = true;
        let now = self.now;
        // Pretend that every node has just sent a ping, so that each has the full timeout before it is considered lost.
        self.nodes[n].last_pings.iter_mut().for_each(|(at, _)| *at = now);
        let local_now = self.nodes[n].local_time(now);
        let table: Vec<(GroupNo, Arc<Assignment>)> =
            self.nodes[n].slot.assignments.iter().map(|(g, a)| (*g, Arc::clone(a))).collect();
        for (g, a) in table {
            if a.leader.is_none() {
                self.coverage.hit("slot leader changed while electing");
            }
            self.nodes[n].controllers.insert(g, Controller::new(local_now, a));
            self.drain_controller(n, g);
        }
        self.create_missing_channels(n);
    }

    fn on_role(&mut self, n: NodeNo, g: GroupNo, role: Role) {
        if role == Role::Follower
            && let Some(d) = self.nodes[n].durable[g].as_mut()
            && std::mem::take(&mut d.needs_repair)
        {
            self.coverage.hit("corruption repaired");
        }
        if g == SLOT && role != Role::Leader && self.nodes[n].controllers_active {
            self.nodes[n].controllers_active = false;
            self.nodes[n].controllers.clear();
        }
    }

    /// Ticks the controllers on node `n` whose deadline has passed.
    pub fn tick_controllers(&mut self, n: NodeNo) {
        let local_now = self.nodes[n].local_time(self.now);
        let due: Vec<GroupNo> =
            self.nodes[n].controllers.iter().filter(|(_, c)| c.deadline() <= local_now).map(|(g, _)| *g).collect();
        for g in due {
            if let Some(c) = self.nodes[n].controllers.get_mut(&g) {
                c.on_tick(local_now);
            }
            self.drain_controller(n, g);
        }
    }

    /// Executes all pending actions of the controller for channel `g` on node `n`.
    pub fn drain_controller(&mut self, n: NodeNo, g: GroupNo) {
        while let Some(action) = self.nodes[n].controllers.get_mut(&g).and_then(Controller::poll) {
            let Some(c) = self.nodes[n].controllers.get(&g) else { return };
            let generation = c.assignment.generation;
            match action {
                ControllerAction::Propose(command) => self.propose_command(n, g, command),
                ControllerAction::Fence { to, epoch } => {
                    self.coverage.hit("fence sent");
                    let message = Envelope {
                        from: self.nodes[n].me(),
                        to,
                        from_incarnation: self.nodes[n].incarnation(),
                        epoch,
                        message: Message::Fence,
                    };
                    self.send_message(n, node_of(to), g, generation, message);
                }
                ControllerAction::Assign { to, assignment } => {
                    self.send_control(n, node_of(to), g, generation, &Control::Assign(assignment));
                }
                ControllerAction::Handover { leader, target } => {
                    self.send_control(n, node_of(leader), g, generation, &Control::Handover(target));
                }
            }
        }
        self.arm_timer(n);
    }

    /// Sends a control message over the simulated network, which may lose or duplicate it.
    pub fn send_control(&mut self, from: NodeNo, to: NodeNo, g: GroupNo, generation: u64, control: &Control) {
        let (header, arrivals) = self.route(from, to, g, generation);
        for at in [arrivals.first, arrivals.duplicate].into_iter().flatten() {
            self.heap.push(at, Event::Control { header, control: control.clone() });
        }
    }

    /// Sends a control message to the slot leader, by sending it to all nodes.
    fn send_to_slot_leader(&mut self, n: NodeNo, g: GroupNo, control: Control) {
        // Broadcast, because a node that is not a member of the slot does not know the leader. Only the node with
        // active controllers acts on the message.
        let generation = self.nodes[n].groups[g].as_ref().map_or(0, |l| l.generation);
        for to in 0..self.plan.nodes {
            self.send_control(n, to, g, generation, &control);
        }
    }

    /// Delivers a control message. The message is dropped if the link was reset or the node is down, and deferred if
    /// the node is paused.
    pub fn on_control(&mut self, header: Header, control: Control) {
        let Header { connection, generation, cause, .. } = header;
        let (link, g) = (header.link as usize, usize::from(header.group));
        let n = link % self.plan.nodes;
        if self.links[link].connection != connection || !self.nodes[n].alive {
            return;
        }
        if self.nodes[n].paused_until > self.now {
            return self.heap.push(self.nodes[n].paused_until, Event::Control { header, control });
        }
        self.set_cause(cause);
        let local_now = self.nodes[n].local_time(self.now);
        match control {
            Control::Assign(a) => {
                let me = self.nodes[n].me();
                let is_member = a.voters.contains(&me) || a.voters_out.contains(&me) || a.learners.contains(&me);
                if is_member {
                    self.ensure_replica(n, g, generation);
                }
                if self.nodes[n].groups[g].as_ref().is_some_and(|l| l.generation == generation) {
                    self.step(n, g, Input::Assign(a));
                    self.arm_timer(n);
                }
            }
            Control::Handover(target) => {
                if self.nodes[n].groups[g].as_ref().is_some_and(|l| l.generation == generation) {
                    self.step(n, g, Input::Handover { target });
                    self.arm_timer(n);
                }
            }
            Control::Report(report, from) => {
                if self.nodes[n].controllers_active {
                    self.record_control(n, g, &report);
                }
                let incarnations: Vec<(Replica, wukong_core::ids::Incarnation)> = self.nodes[n]
                    .last_pings
                    .iter()
                    .enumerate()
                    .map(|(i, (_, inc))| (self.nodes[i].me(), wukong_core::ids::Incarnation(*inc)))
                    .collect();
                if let Some(c) = self.nodes[n].controllers.get_mut(&g)
                    && c.assignment.generation == generation
                {
                    let incarnation_of =
                        |r| incarnations.iter().find(|(x, inc)| *x == r && inc.0 > 0).map(|(_, inc)| *inc);
                    c.on_report(local_now, from, incarnation_of, report);
                    self.drain_controller(n, g);
                }
            }
            Control::Ping(incarnation) => {
                let from = link / self.plan.nodes;
                self.nodes[n].last_pings[from] = (self.now, incarnation.0);
                self.replace_lost_leaders(n);
            }
        }
    }

    /// On the slot leader, starts an election for each channel whose leader was wiped, has restarted, or has not sent a
    /// ping for 1.5 s.
    fn replace_lost_leaders(&mut self, n: NodeNo) {
        if !self.nodes[n].controllers_active {
            return;
        }
        let local_now = self.nodes[n].local_time(self.now);
        let channels: Vec<GroupNo> = self.nodes[n].controllers.keys().copied().collect();
        for g in channels {
            let node = &self.nodes[n];
            let Some(a) = node.controllers.get(&g).map(|c| Arc::clone(&c.assignment)) else { continue };
            let Some((leader, incarnation)) = a.leader else { continue };
            let l = node_of(leader);
            let (seen_at, seen_incarnation) = node.last_pings[l];
            let leader_lost = self.nodes[l].me() != leader
                || (seen_incarnation > 0 && seen_incarnation > incarnation.0)
                || self.now - seen_at > 1_500 * MS;
            if leader_lost {
                if let Some(c) = self.nodes[n].controllers.get_mut(&g) {
                    c.elect(local_now);
                }
                self.drain_controller(n, g);
            }
        }
    }

    /// Sends a liveness ping from node `n` to the slot leader, and schedules the next one in 300 ms.
    pub fn send_ping(&mut self, n: NodeNo, boot_id: u32) {
        if !self.nodes[n].alive || self.nodes[n].boot_id != boot_id {
            return;
        }
        if self.defer_if_paused(n, || Event::Ping { node: n as u16, boot_id }) {
            return;
        }
        let incarnation = self.nodes[n].incarnation();
        self.send_to_slot_leader(n, SLOT, Control::Ping(incarnation));
        self.heap.push(self.now + 300 * MS, Event::Ping { node: n as u16, boot_id });
    }
}

/// Maximum number of entries by which a learner may lag behind the leader and still be promoted to voter.
pub const CATCH_UP_ENTRIES: u64 = 8;

/// Simulated size of a slot snapshot, in bytes. It is sent as four chunks of 8 bytes.
pub const SNAPSHOT_BYTES: u64 = 32;
