//! Runs the turns of a shard: delivers its inputs and executes its outputs.
//!
//! A *turn* is one iteration of a shard's event loop. A *load* is a disk read that a shard has started. If
//! `World::runtime` is `Some`, the production runtime runs the turns instead of this module.

use super::net::global_shard_id;
use super::process::{conn_of, is_deferrable, trigger_of};
use super::{Event, World};
use crate::state_machine::SimStateMachine;
use wukong_check::history::{ConnIx, Event as HistoryEvent};
use wukong_core::api::ApiRequest;
use wukong_core::ids::{CallId, Incarnation, ShardAddr, ShardId};
use wukong_core::impairment::Fitness;
use wukong_core::shard_msg::ShardMsg;
use wukong_core::time::Instant;
use wukong_core::{Completion, Effect, Input, Output};

impl<M: SimStateMachine> World<M> {
    /// Queues `input` for the next turn of a shard, or forwards it to the production runtime.
    pub(crate) fn deliver_input(&mut self, n: usize, shard: u8, input: Input) {
        if self.forward_input_to_runtime(n, shard, &input) {
            return;
        }
        if let Some(sim_shard) = self.nodes[n].process.shards.get_mut(usize::from(shard)) {
            sim_shard.inbox.push_back((self.now, input));
            self.schedule_turn(n, shard);
        }
    }

    /// Delivers an API call to the shard of node `n` that handles it.
    pub(super) fn deliver_call(&mut self, n: usize, call: CallId, request: ApiRequest) {
        self.log_event(format_args!("call {call} at n{n}: {request:?}"));
        let shard = request.target_shard(self.scenario.node.slots, self.nodes[n].shard_map).0;
        self.deliver_input(n, shard, Input::Call { call, request });
    }

    /// Schedules a turn of the shard after a random delay, unless one is already scheduled.
    pub(super) fn schedule_turn(&mut self, n: usize, shard: u8) {
        if self.runtime.is_some() {
            return;
        }
        let (from, to) = self.scenario.time.turn;
        let delay = if to == 0 { 0 } else { self.rng.turn.between(from, to) };
        let incarnation = self.nodes[n].process.incarnation;
        let sim_shard = &mut self.nodes[n].process.shards[usize::from(shard)];
        if !sim_shard.turn_scheduled {
            sim_shard.turn_scheduled = true;
            let at = (self.now + delay).max(sim_shard.paused_until).max(sim_shard.load.busy_until);
            self.heap.push(at, Event::Turn { node: n, shard, incarnation });
        }
    }

    pub(super) fn wake(&mut self, n: usize, shard: u8) {
        self.nodes[n].process.shards[usize::from(shard)].wake_at = u64::MAX;
        self.schedule_turn(n, shard);
    }

    /// Runs one turn of a shard: handles a random number of inputs, then executes all outputs.
    pub(super) fn run_turn(&mut self, n: usize, shard: u8) {
        let ix = usize::from(shard);
        let sim_shard = &self.nodes[n].process.shards[ix];
        let starts_at = sim_shard.paused_until.max(sim_shard.load.busy_until);
        if starts_at > self.now {
            let incarnation = self.nodes[n].process.incarnation;
            self.heap.push(starts_at, Event::Turn { node: n, shard, incarnation });
            return;
        }
        self.nodes[n].process.shards[ix].turn_scheduled = false;
        self.current_turn = Some((n, shard));
        self.select_sites(n, shard);
        let now = self.nodes[n].clock.now(self.now);
        let deadline_due =
            self.nodes[n].process.shards[ix].machine.poll_timeout().is_some_and(|(at, _)| at <= now.mono);
        let inputs_max = u64::from(self.scenario.time.inputs);
        let mut remaining = if inputs_max > 1 { self.rng.turn.between(1, inputs_max) } else { 1 };
        // If the shard's deadline has passed, `Input::Deadline` comes randomly before or after the other inputs. In 1
        // of 64 turns, the shard also gets a spurious `Input::Deadline`, which it must tolerate.
        let choice = self.rng.turn.below(64);
        let deadline_first = deadline_due && choice & 1 == 0;
        if deadline_first || choice == 63 {
            self.handle_input(n, shard, Input::Deadline);
        }
        while remaining > 0 {
            let Some(input) = self.next_input(n, shard) else { break };
            self.handle_stray_frame(n, shard, &input);
            self.handle_input(n, shard, input);
            remaining -= 1;
        }
        if deadline_due && !deadline_first {
            self.handle_input(n, shard, Input::Deadline);
        }
        self.drain_outputs(n, shard);
    }

    /// Describes the running turn and its latest input, as a suffix for the message of a panic.
    pub(crate) fn describe_turn(&self) -> String {
        let Some((n, shard)) = self.current_turn else { return format!("; after input {}", self.inputs) };
        let text = self.input_text.as_ref().map(|text| format!(": {text}")).unwrap_or_default();
        format!("; on n{n} shard {shard}, at input {}{text}", self.inputs)
    }

    /// Returns the next input for a shard: a previously deferred input that the shard now accepts, or else an input
    /// from its inbox. An inbox input is deferred if the shard applies backpressure to it, or if an earlier input of
    /// the same connection is still deferred.
    fn next_input(&mut self, n: usize, shard: u8) -> Option<Input> {
        let ix = usize::from(shard);
        if let Some(key) = self.nodes[n].process.shards[ix].next_deferred() {
            let input = self.nodes[n].process.shards[ix].deferred.pop(key)?;
            if let Some(conn_id) = key {
                self.conns[conn_id.0 as usize].deferred_inputs -= 1;
            }
            return Some(input);
        }
        loop {
            let sim_shard = &mut self.nodes[n].process.shards[ix];
            let (arrived_at, input) = sim_shard.inbox.pop_front()?;
            self.history.record_input_delay(n as u8, arrived_at, self.now);
            if !is_deferrable(&input) {
                return Some(input);
            }
            let conn = conn_of(&input).map(|c| c.0 as usize);
            let has_deferred = conn.is_some_and(|index| self.conns[index].deferred_inputs > 0);
            if sim_shard.accepts(&input) && !has_deferred {
                return Some(input);
            }
            sim_shard.deferred.push(input);
            if let Some(index) = conn {
                self.conns[index].deferred_inputs += 1;
            }
            self.coverage.deferred_inputs += 1;
        }
    }

    /// Passes one input to the shard's state machine. The size of a run is measured in these inputs.
    pub(super) fn handle_input(&mut self, n: usize, shard: u8, input: Input) {
        self.inputs += 1;
        if self.inputs == self.options.described_input {
            self.input_text = Some(format!("{input:?}"));
        }
        self.trace.add_u64(self.now);
        self.trace.add_u64(u64::from(shard));
        self.trace.add_input(&input);
        if let Some((from, to)) = self.options.print
            && (from..=to).contains(&self.inputs)
        {
            println!("{} {} n{n} shard {shard} <- {input:?}", self.inputs, self.now);
        }
        if self.options.checkpoint_interval > 0 && self.inputs.is_multiple_of(self.options.checkpoint_interval) {
            self.checkpoints.push(self.trace.value());
        }
        self.coverage.count_input(&input);
        if let Input::Call { call, request, .. } = &input
            && request.properties().retry_policy != wukong_core::api::RetryPolicy::AnyOrder
        {
            self.pending_writes.insert(call.0);
        }
        let conn = conn_of(&input).map(|conn_id| conn_id.0 as ConnIx);
        self.observe_input(n, shard, conn, &input);
        self.observe_hook_input(n, shard, &input);
        let now = self.nodes[n].clock.now(self.now);
        let sim_shard = &mut self.nodes[n].process.shards[usize::from(shard)];
        if matches!(input, Input::Completed { completion: Completion::Loaded(_), .. }) {
            sim_shard.loads_in_flight -= 1;
        }
        sim_shard.load.turn_events += 1;
        sim_shard.recording.iter_mut().for_each(|recording| recording.add_input(now, &input));
        sim_shard.machine.handle(now, input);
    }

    /// Executes all outputs of a shard. A crash fault that is waiting for its trigger (an `ArmedCrash`) can fire after
    /// any output.
    fn drain_outputs(&mut self, n: usize, shard: u8) {
        let ix = usize::from(shard);
        let incarnation = self.nodes[n].process.incarnation;
        while let Some(output) = self.nodes[n].process.shards[ix].machine.poll_output() {
            self.handle_reports(n, shard);
            self.trace.add_output(&output);
            self.nodes[n].process.shards[ix].recording.iter_mut().for_each(|recording| recording.add_output(&output));
            if let Some((from, to)) = self.options.print
                && (from..=to).contains(&self.inputs)
            {
                println!("{} {} n{n} shard {shard} -> {output:?}", self.inputs, self.now);
            }
            if matches!(output, Output::Start { effect: Effect::Load(_), .. }) {
                self.nodes[n].process.shards[ix].loads_in_flight += 1;
            }
            self.nodes[n].process.shards[ix].load.turn_events += 1;
            let trigger = trigger_of(&output);
            self.execute_output(n, shard, output);
            self.count_down_crash(n, trigger);
            if !self.is_alive(n, incarnation) {
                return;
            }
        }
        self.handle_reports(n, shard);
        self.charge_turn(n, shard);
        self.record_throttling(n, shard);
        self.after_turn(n, shard);
        self.end_recorded_drain(n, shard);
        self.check_monitoring(n, shard);
        let sim_shard = &self.nodes[n].process.shards[ix];
        if !sim_shard.inbox.is_empty() || sim_shard.next_deferred().is_some() {
            self.schedule_turn(n, shard);
        }
        self.schedule_wake(n, shard);
    }

    /// Records the periods in which the shard has the maximum number of loads in flight.
    fn record_throttling(&mut self, n: usize, shard: u8) {
        let sim_shard = &mut self.nodes[n].process.shards[usize::from(shard)];
        if sim_shard.loads_in_flight >= self.history.page_sizes.loads {
            sim_shard.throttled_since.get_or_insert(self.now);
        } else if let Some(since) = sim_shard.throttled_since.take() {
            self.history.record_throttled(since, self.now);
        }
    }

    /// Records the overload refusals and early evictions of a shard since the last call. In a cluster without
    /// scarce resources, this omits the SENDs that were rejected instead of being forwarded, so that the `availability`
    /// oracle can report them.
    pub(super) fn record_overload(&mut self, n: usize, shard: usize) {
        let sim_shard = &mut self.nodes[n].process.shards[shard];
        let counters = sim_shard.machine.counters();
        let must_forward = self.history.is_cluster() && !self.scenario.has_scarce_resources();
        let omitted = if must_forward { counters.router.forwards_refused } else { 0 };
        let refusals = counters.overload.queue_refusals + counters.overload.disk_refusals - omitted;
        let evictions = counters.channel.channels_evicted_early;
        let disk_refusals = counters.overload.disk_refusals;
        if std::mem::replace(&mut sim_shard.disk_refusals, disk_refusals) < disk_refusals {
            self.history.full_write_queues.push((self.now, n as u8));
        }
        let recorded = std::mem::replace(&mut sim_shard.overload_counts, (refusals, evictions));
        let may_include_forwards = self.history.is_cluster() && !must_forward;
        self.history.exempts("rejection with scarce resources", may_include_forwards && recorded.0 < refusals);
        self.history.overload_refusals.extend((recorded.0..refusals).map(|_| (self.now, n as u8)));
        self.history.early_evictions.extend((recorded.1..evictions).map(|_| (self.now, n as u8)));
    }

    /// Checks and records the status of a shard after a turn, and schedules the process exit if the shard has halted or
    /// all shards have stopped.
    pub(super) fn after_turn(&mut self, n: usize, shard: u8) {
        self.record_leadership_changes(n);
        self.record_failed_transfers(n, shard);
        self.check_replicas(n, shard);
        self.check_in_sync();
        self.detect_turn_phases(n, shard);
        let ix = usize::from(shard);
        self.record_overload(n, ix);
        let status = self.nodes[n].process.shards[ix].machine.status();
        self.check_shard_level(n, &status);
        self.check_queue_limits(n, shard, &status);
        let sim_shard = &mut self.nodes[n].process.shards[ix];
        let current = (status.ready, status.health.condition.fitness() == Fitness::Recovering);
        if (sim_shard.ready, sim_shard.recovering) != current {
            (sim_shard.ready, sim_shard.recovering) = current;
            sim_shard.was_ready |= sim_shard.ready;
            self.record_cluster_status();
        }
        let output_buffer_max = self.scenario.node.shard_output_buffer_max();
        // The shard compares buffer sizes in coarse units (1/65,536 of the limit), so allow an error of one unit per
        // connection.
        if status.output_buffer_bytes > output_buffer_max + status.connections * (output_buffer_max >> 16).max(1)
            && !status.halted
        {
            self.report_violation(
                "OUTPUT-BUFFER",
                format!(
                    "the output buffers of shard {shard} hold {} bytes, which exceeds the limit",
                    status.output_buffer_bytes
                ),
            );
        }
        let sim_shard = &mut self.nodes[n].process.shards[ix];
        let recvs_caught_up = sim_shard.machine.counters().conn.recvs_caught_up;
        if let messages @ 1.. =
            recvs_caught_up.saturating_sub(std::mem::replace(&mut sim_shard.recvs_caught_up, recvs_caught_up))
        {
            self.record_event(HistoryEvent::CaughtUp { shard: global_shard_id(n, shard), messages });
        }
        let sim_shard = &mut self.nodes[n].process.shards[ix];
        if status.halted && !sim_shard.halted {
            sim_shard.halted = true;
            self.record_event(HistoryEvent::Halted { shard: global_shard_id(n, shard) });
            self.schedule_exit(n);
        }
        self.check_drain(n);
        if self.nodes[n].process.stopping && self.nodes[n].process.shards.iter().all(|s| s.machine.status().stopped) {
            self.schedule_exit(n);
        }
    }

    fn schedule_wake(&mut self, n: usize, shard: u8) {
        let node = &mut self.nodes[n];
        let sim_shard = &mut node.process.shards[usize::from(shard)];
        let Some((at, _)) = sim_shard.machine.poll_timeout() else { return };
        if at == Instant::NEVER {
            return;
        }
        let at = node.clock.simulation_time_at(at).max(self.now);
        if at < sim_shard.wake_at {
            sim_shard.wake_at = at;
            let incarnation = node.process.incarnation;
            self.heap.push(at, Event::Wake { node: n, shard, incarnation });
        }
    }

    fn execute_output(&mut self, n: usize, shard: u8, output: Output) {
        match output {
            Output::Write { conn, frames } => self.on_write_output(conn, &frames),
            Output::Close { conn, reason } => self.on_close_output(conn, reason),
            Output::ShardMsg { to, msg } => self.send_shard_msg(n, shard, to, msg),
            Output::Start { op, effect: Effect::Persist { batch, class } } => self.persist(n, shard, op, &batch, class),
            Output::Start { op, effect: Effect::Load(load) } => self.start_load(n, shard, op, load),
            Output::ApiResponse { call, response } => self.on_api_response(call, response),
            Output::PeerFrame { to, class, frame } => {
                if let Some(to) = self.peer_host(n, to) {
                    self.send_peer_frame(n, to, class, frame);
                }
            }
            Output::Hook { id, call } => self.on_hook_call(n, shard, id, *call),
            Output::PeerReset { to, incarnation } => {
                if let Some(to) = self.peer_host(n, to) {
                    self.on_peer_reset(n, to, incarnation);
                }
            }
            Output::Topology(topology) => self.on_topology_output(n, *topology),
            Output::Observation(observation) => self.on_observation(n, &observation),
        }
    }

    fn send_shard_msg(&mut self, n: usize, from: u8, to: ShardId, msg: ShardMsg) {
        let (low, high) = self.scenario.time.shard_msg;
        let at = self.now + self.rng.shard_msg.between(low, high);
        let pair = usize::from(from) * self.nodes[n].process.shards.len() + usize::from(to.0);
        let Some(last) = self.nodes[n].process.last_msg_arrivals.get_mut(pair) else {
            let message = format!("shard {from} sent a message to shard {to}, which does not exist");
            self.report_violation("SHARD-MSG", message);
            return;
        };
        *last = (*last).max(at);
        let at = *last;
        self.on_push_sent(n, &msg);
        let incarnation = self.nodes[n].process.incarnation;
        let target = ShardAddr::new(self.node_replica(n).node, Incarnation(incarnation), to);
        self.trace_shard_msg(n, target, &msg);
        self.check_send_leases(target, &msg);
        if self.nodes.len() == 1 {
            self.record_forwarding(n, target, &msg);
        }
        let input = Input::ShardMsg { from: ShardId(from), msg };
        self.heap.push(at, Event::Arrive { node: n, shard: to.0, incarnation, input });
    }
}
