//! The server process: its shards, their turns, their clocks; crash and start.

use super::cluster::node_index;
use super::deferred_inputs::DeferredInputs;
use super::ground_truth::LogLocationCache;
use super::net::{global_process_id, global_shard_id};
use super::runtime_adapter::RuntimeCommand;
use super::storage::Storage;
use super::{Event, Phase, World};
use crate::sometimes::Coverage;
use crate::state_machine::SimStateMachine;
use core::time::Duration;
use std::collections::VecDeque;
use wukong_check::clock::Clock;
use wukong_check::history::{ConnIx, Event as HistoryEvent, History};
use wukong_check::scenario::Size;
use wukong_check::scenario::fault::{CrashSurvival, Trigger};
use wukong_core::counters::Counters;
use wukong_core::ids::{ConnId, Incarnation, ShardId, SlotId, shard_of};
use wukong_core::link::shard_msg::ShardLinkFault;
use wukong_core::observation::Observation;
use wukong_core::raft::group::Alarm;
use wukong_core::rng::Seed;
use wukong_core::shard_msg::ShardMsg;
use wukong_core::time::Instant;
use wukong_core::{BootInfo, Completion, Effect, Input, Output, ShardConfig};
use wukong_proto::Text;

/// Of every cluster here.
pub const CLUSTER_ID: u128 = 42;
/// Settled channels are compared this often.
pub const ANTI_ENTROPY_INTERVAL: Duration = Duration::from_secs(8);
/// The same after something is new.
const ANTI_ENTROPY_DELAY: Duration = Duration::from_secs(2);
/// Longer than any run.
const NEVER: Duration = Duration::from_secs(1_000_000);

/// Bytes of answers to what a client says in one turn.
const TURN_RESPONSE_BYTES: usize = 24 * 1024;

/// A shard and what waits before it.
pub struct SimShard<M> {
    pub machine: M,
    /// With the time at which each arrived.
    pub inbox: VecDeque<(u64, Input)>,
    /// New work that the shard did not want yet.
    pub deferred: DeferredInputs,
    pub turn_scheduled: bool,
    pub wake_at: u64,
    pub paused_until: u64,
    pub halted: bool,
    /// It was told that space is low.
    pub space_low: bool,
    /// It said so after its last turn.
    pub ready: bool,
    /// So many messages it had taken from pages by then, for connections that lag.
    pub recvs_caught_up: u64,
    /// The nodes with which it was told that it is linked, each with its process.
    pub linked_peers: Vec<(usize, u64)>,
    /// Loads that the shard has started and whose completion it has not handled yet.
    loads_in_flight: u32,
    /// Since when every turn has ended with `Pages::loads` loads in flight, ns. `None`: the last turn did not.
    throttled_since: Option<u64>,
}

impl<M> SimShard<M> {
    #[must_use]
    pub fn new(machine: M) -> Self {
        Self {
            machine,
            inbox: VecDeque::new(),
            deferred: DeferredInputs::default(),
            turn_scheduled: false,
            wake_at: u64::MAX,
            paused_until: 0,
            halted: false,
            space_low: false,
            ready: false,
            recvs_caught_up: 0,
            linked_peers: Vec::new(),
            loads_in_flight: 0,
            throttled_since: None,
        }
    }

    /// A turn may be scheduled although one waits already; the second finds nothing to do.
    pub(super) const fn allow_turn(&mut self) {
        self.turn_scheduled = false;
    }
}

impl<M: SimStateMachine> SimShard<M> {
    /// The shard wants this now.
    pub fn accepts(&self, input: &Input) -> bool {
        let wants_bytes = match input {
            Input::ConnReceived { conn, .. } => self.machine.wants_bytes(*conn),
            _ => true,
        };
        self.machine.wants_input() && wants_bytes
    }

    /// Where the first input left before is that the shard wants now; those of one connection keep their order.
    pub fn next_deferred(&self) -> Option<Option<ConnId>> {
        if self.deferred.is_empty() || !self.machine.wants_input() {
            return None;
        }
        self.deferred.first_accepted(|input| self.accepts(input))
    }
}

/// The process of the node.
pub struct Process<M> {
    pub shards: Vec<SimShard<M>>,
    pub up: bool,
    /// Counts starts; the incarnation.
    pub incarnation: u64,
    pub stopping: bool,
    /// When mail of each pair of shards arrived last, so that it stays in order.
    last_msg_arrivals: Vec<u64>,
    /// Pushes on their way between shards, per channel number of `truth`: lowest seqs.
    pub pushes_in_flight: Vec<(wukong_check::history::ChannelIx, u64)>,
    pub exit_pending: bool,
    /// All shards were told that space is low.
    pub space_low: bool,
}

impl<M> Default for Process<M> {
    fn default() -> Self {
        Self {
            shards: Vec::new(),
            up: false,
            incarnation: 0,
            stopping: false,
            last_msg_arrivals: Vec::new(),
            pushes_in_flight: Vec::new(),
            exit_pending: false,
            space_low: false,
        }
    }
}

/// A machine of the world: what outlives its processes, and the one that runs.
pub struct Node<M> {
    pub clock: Clock,
    pub storage: Storage,
    pub process: Process<M>,
    pub armed_crash: Option<ArmedCrash>,
    /// After so many more RECVs, of any channel or of groups, it stands still for so long.
    pub(super) armed_hang: Option<(u32, Trigger, u64)>,
    /// Slots that it serves, as far as anybody noticed.
    pub(super) served_slots: Vec<SlotId>,
    /// Where things are on its disk.
    pub(super) log_locations: LogLocationCache,
}

impl<M> Node<M> {
    #[must_use]
    pub fn new(drift: i64) -> Self {
        Self {
            clock: Clock::new(drift),
            storage: Storage::default(),
            process: Process::default(),
            armed_crash: None,
            armed_hang: None,
            served_slots: Vec::new(),
            log_locations: LogLocationCache::default(),
        }
    }
}

impl<M: SimStateMachine> Node<M> {
    /// Whether it leads and serves a slot.
    #[must_use]
    pub fn serves(&self, slot: SlotId) -> bool {
        let sim_shard = self.process.shards.get(usize::from(shard_of(slot, self.process.shards.len() as u8).0));
        self.process.up && sim_shard.is_some_and(|s| s.machine.leads_slot(slot))
    }
}

/// A crash that waits for its moment.
#[derive(Clone, Copy, Debug)]
pub struct ArmedCrash {
    pub id: u64,
    pub trigger: Trigger,
    pub remaining: u32,
    pub keep: CrashSurvival,
    pub downtime: u64,
}

impl<M: SimStateMachine> World<M> {
    pub(super) fn is_alive(&self, n: usize, incarnation: u64) -> bool {
        self.nodes[n].process.up && self.nodes[n].process.incarnation == incarnation
    }

    #[must_use]
    pub fn is_up(&self, n: usize) -> bool {
        self.nodes[n].process.up
    }

    #[must_use]
    pub fn incarnation(&self, n: usize) -> u64 {
        self.nodes[n].process.incarnation
    }

    #[must_use]
    pub fn shard_statuses(&self, n: usize) -> Vec<crate::state_machine::ShardStatus> {
        self.nodes[n].process.shards.iter().map(|s| s.machine.status()).collect()
    }

    /// The same of all nodes.
    #[must_use]
    pub fn all_shard_statuses(&self) -> Vec<crate::state_machine::ShardStatus> {
        (0..self.nodes.len()).flat_map(|n| self.shard_statuses(n)).collect()
    }

    pub(super) fn boot(&mut self, n: usize) {
        let incarnation = self.nodes[n].process.incarnation + 1;
        self.nodes[n].clock.restart(self.now);
        let now = self.nodes[n].clock.now(self.now);
        let shard_count = self.scenario.node.shards;
        let mut shards = Vec::with_capacity(usize::from(shard_count));
        for shard in 0..shard_count {
            let seed = self.shard_seed(n, shard, incarnation);
            let boot = BootInfo { store: self.node_replica(n).store, incarnation: Incarnation(incarnation) };
            match M::start(self.shard_config(n, shard), boot, seed, now) {
                Ok(machine) => shards.push(SimShard::new(machine)),
                Err(e) => self.report_violation("BOOT", format!("the shard refused to start: {e}")),
            }
        }
        let last_msg_arrivals = vec![0; usize::from(shard_count).pow(2)];
        self.nodes[n].process = Process { shards, up: true, incarnation, last_msg_arrivals, ..Process::default() };
        self.nodes[n].storage.restart();
        self.nodes[n].log_locations.clear();
        self.coverage.starts += 1;
        self.record_event(HistoryEvent::Boot { incarnation: global_process_id(n, incarnation) });
        self.record_cluster_status();
        self.send_to_runtime(RuntimeCommand::Start(n));
        for shard in 0..shard_count {
            self.schedule_turn(n, shard);
        }
        self.apply_startup_faults(n);
        self.dial_all(n);
        if self.now < self.nodes[n].storage.low_space_until {
            self.notify_disk_space(n);
        }
        if self.scenario.time.lazy_sync.0 > 0 {
            self.schedule(self.scenario.time.lazy_sync.0, Event::LazySync { node: n, incarnation });
        }
    }

    fn shard_seed(&self, n: usize, shard: u8, incarnation: u64) -> Seed {
        let mut keys = wukong_check::rng::Rng::fork(
            self.scenario.seed,
            "keys",
            (n as u64) << 48 | incarnation << 8 | u64::from(shard),
        );
        let mut jitter = wukong_check::rng::Rng::fork(
            self.scenario.seed,
            "jitter",
            (n as u64) << 48 | incarnation << 8 | u64::from(shard),
        );
        Seed { keys: keys.bytes32(), jitter: jitter.bytes32() }
    }

    pub fn shard_config(&self, n: usize, shard: u8) -> ShardConfig {
        let node = &self.scenario.node;
        let mut config = ShardConfig {
            node: self.node_replica(n).node,
            shard: ShardId(shard),
            shards: node.shards,
            slots: node.slots,
            token_auth: node.token_auth,
            prune_delay: (self.scenario.retention.channels > 0)
                .then(|| std::time::Duration::from_nanos(self.scenario.retention.delay.0)),
            manager_token: node.manager_token.then(|| Text::from_static(wukong_check::history::MANAGER_TOKEN)),
            person_whitelist: node.person_whitelist,
            user_limits: node.user_limits(),
            output_buffer_max: node.shard_output_buffer_max(),
            page_sizes: node.page_sizes(),
            hooks: self.scenario.hook_config(),
            hash_salt: node.hash_seed,
            shard_msg_encode_every: if node.nodes == 1 { node.wire } else { 0 },
            ..ShardConfig::default()
        };
        if node.nodes > 1 {
            self.add_cluster_config(&mut config);
        }
        match node.overlay {
            Size::Zero => config.overlay_rows_max = 0,
            Size::Small => config.overlay_rows_max = 3,
            Size::Large => {}
        }
        match node.dedup {
            Size::Zero => config.dedup_bytes_max = 0,
            Size::Small => config.dedup_bytes_max = 512,
            Size::Large => {}
        }
        match node.credit {
            Size::Zero => config.shard_msg_credit = wukong_core::limits::CONNS_PER_UID,
            Size::Small => config.shard_msg_credit = 200,
            Size::Large => {}
        }
        match node.conversations {
            Size::Zero => (config.page_sizes.rows, config.conversations_max) = (2, 3),
            Size::Small => config.page_sizes.rows = 3,
            Size::Large => {}
        }
        if let Some(lag_threshold) = node.lag_threshold() {
            // Who says much at once is answered at once, and whoever reads is to catch up even by pages of one message.
            (config.outbound_lagging, config.outbound_max) = (lag_threshold, 8 * lag_threshold + TURN_RESPONSE_BYTES);
            // Where a message alone fills a page, somebody who reads may be behind by more.
            if self.scenario.populations.iter().all(|p| p.payload as usize <= lag_threshold) {
                config.missed_max = (lag_threshold / 64).max(256);
            }
        }
        #[cfg(feature = "mutants")]
        {
            config.mutant = self.options.mutant;
        }
        config
    }

    /// What the shards of several nodes are told besides.
    fn add_cluster_config(&self, config: &mut ShardConfig) {
        let node = &self.scenario.node;
        config.replicas = (0..self.nodes.len()).map(|n| self.node_replica(n)).collect();
        config.cluster = CLUSTER_ID;
        config.state = self.initial_cluster_state();
        (config.anti_entropy_interval, config.anti_entropy_delay) =
            if node.anti_entropy { (ANTI_ENTROPY_INTERVAL, ANTI_ENTROPY_DELAY) } else { (NEVER, NEVER) };
        config.trace_shard_msgs = true;
        if node.wire > 0 {
            config.fragment_bytes_max = 256 * node.wire as usize;
        }
        if node.overlay != Size::Large {
            config.link_pause_bytes = 200;
        }
        if node.log_entries > 0 {
            (config.slot_log_suffix, config.slot_log_max) = (node.log_entries, 2 * node.log_entries);
            // Small chunks take long where thousands of members never connect.
            config.page_sizes.snapshot = if self.scenario.groups.iter().any(|g| g.offline > 0) { 100 } else { 3 };
        }
    }

    pub(super) fn on_observation(&mut self, n: usize, observation: &Observation) {
        if !matches!(observation, Observation::ShardMsgSent(..) | Observation::ShardMsgReceived(_)) {
            self.log_event(format_args!("n{n} notes {observation:?}"));
        }
        match observation {
            Observation::ShardMsgSent(trace, batch) => {
                self.in_flight_msgs.on_sent(trace);
                self.record_remote_msgs(trace, batch);
            }
            Observation::ShardMsgReceived(trace) => {
                if let Some((rule, message)) = self.in_flight_msgs.on_arrived(trace) {
                    self.report_violation(rule, message);
                }
            }
            Observation::Ready if self.all_shard_statuses().iter().all(|status| status.ready) => {
                self.record_event(HistoryEvent::Ready)
            }
            Observation::RaftAlarm { slot, alarm } if *alarm != Alarm::AckedEntriesLost => {
                self.report_violation("ALARM", format!("n{n} slot {}: {alarm:?}", slot.0));
            }
            Observation::RaftAlarm { .. } => self.coverage.hit("alarm AckedEntriesLost"),
            Observation::ShardLinkFailed { node, fault } if *fault != ShardLinkFault::Stall => {
                self.report_violation(
                    "SHARD-MSG",
                    format!("n{n} gave up its mail with n{}: {fault:?}", node_index(*node)),
                );
            }
            Observation::PeerFrameInvalid { node, error } => {
                self.report_violation("LINK", format!("n{n} cannot read what n{} sent: {error:?}", node_index(*node)));
            }
            Observation::SlotRestored { slot, at_boot, .. } => {
                self.replicas.restored_at.insert((*slot, n), self.now);
                if *at_boot {
                    self.coverage.hit("snapshot installed at boot");
                }
            }
            Observation::SlotStopped { slot, reason } => {
                self.report_violation("SLOT", format!("n{n} stopped slot {}: {reason}", slot.0));
            }
            _ => {}
        }
    }

    /// An input arrives; the shard handles it in its next turn.
    pub(crate) fn deliver_input(&mut self, n: usize, shard: u8, input: Input) {
        if self.forward_input_to_runtime(n, shard, &input) {
            return;
        }
        if let Some(sim_shard) = self.nodes[n].process.shards.get_mut(usize::from(shard)) {
            sim_shard.inbox.push_back((self.now, input));
            self.schedule_turn(n, shard);
        }
    }

    /// Makes sure that a turn is coming.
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
            let at = (self.now + delay).max(sim_shard.paused_until);
            self.heap.push(at, Event::Turn { node: n, shard, incarnation });
        }
    }

    pub(super) fn wake(&mut self, n: usize, shard: u8) {
        self.nodes[n].process.shards[usize::from(shard)].wake_at = u64::MAX;
        self.schedule_turn(n, shard);
    }

    /// Handles a seeded number of inputs, then drains the outputs.
    pub(super) fn run_turn(&mut self, n: usize, shard: u8) {
        let ix = usize::from(shard);
        let paused_until = self.nodes[n].process.shards[ix].paused_until;
        if paused_until > self.now {
            let incarnation = self.nodes[n].process.incarnation;
            self.heap.push(paused_until, Event::Turn { node: n, shard, incarnation });
            return;
        }
        self.nodes[n].process.shards[ix].turn_scheduled = false;
        let now = self.nodes[n].clock.now(self.now);
        let deadline_due =
            self.nodes[n].process.shards[ix].machine.poll_timeout().is_some_and(|(at, _)| at <= now.mono);
        let inputs_max = u64::from(self.scenario.time.inputs);
        let mut remaining = if inputs_max > 1 { self.rng.turn.between(1, inputs_max) } else { 1 };
        // A deadline that is due comes before or after what arrived; sometimes one comes early.
        let choice = self.rng.turn.below(64);
        let deadline_first = deadline_due && choice & 1 == 0;
        if deadline_first || choice == 63 {
            self.handle_input(n, shard, Input::Deadline);
        }
        while remaining > 0 {
            let Some(input) = self.next_input(n, shard) else { break };
            self.handle_input(n, shard, input);
            remaining -= 1;
        }
        if deadline_due && !deadline_first {
            self.handle_input(n, shard, Input::Deadline);
        }
        self.drain_outputs(n, shard);
    }

    /// What the shard reads next: what it left in a socket before, if it wants that now, else what arrived.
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
            self.history.record_input_delay(arrived_at, self.now);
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

    /// One input enters a machine: the unit in which runs are measured.
    fn handle_input(&mut self, n: usize, shard: u8, input: Input) {
        self.inputs += 1;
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
        let conn = conn_of(&input).map(|conn_id| conn_id.0 as ConnIx);
        self.observe_input(n, shard, conn, &input);
        self.observe_hook_input(n, shard, &input);
        let now = self.nodes[n].clock.now(self.now);
        let sim_shard = &mut self.nodes[n].process.shards[usize::from(shard)];
        if matches!(input, Input::Completed { completion: Completion::Loaded(_), .. }) {
            sim_shard.loads_in_flight -= 1;
        }
        sim_shard.machine.handle(now, input);
    }

    /// Takes all outputs and carries them out; a crash may come between any two.
    fn drain_outputs(&mut self, n: usize, shard: u8) {
        let ix = usize::from(shard);
        let incarnation = self.nodes[n].process.incarnation;
        while let Some(output) = self.nodes[n].process.shards[ix].machine.poll_output() {
            self.trace.add_output(&output);
            if let Some((from, to)) = self.options.print
                && (from..=to).contains(&self.inputs)
            {
                println!("{} {} n{n} shard {shard} -> {output:?}", self.inputs, self.now);
            }
            if matches!(output, Output::Start { effect: Effect::Load(_), .. }) {
                self.nodes[n].process.shards[ix].loads_in_flight += 1;
            }
            let trigger = trigger_of(&output);
            self.execute_output(n, shard, output);
            self.count_down_crash(n, trigger);
            if !self.is_alive(n, incarnation) {
                return;
            }
        }
        self.record_throttling(n, shard);
        self.after_turn(n, shard);
        let sim_shard = &self.nodes[n].process.shards[ix];
        if !sim_shard.inbox.is_empty() || sim_shard.next_deferred().is_some() {
            self.schedule_turn(n, shard);
        }
        self.schedule_wake(n, shard);
    }

    /// Records for how long the shard has had as many loads in flight as it may.
    fn record_throttling(&mut self, n: usize, shard: u8) {
        let sim_shard = &mut self.nodes[n].process.shards[usize::from(shard)];
        if sim_shard.loads_in_flight >= self.history.page_sizes.loads {
            sim_shard.throttled_since.get_or_insert(self.now);
        } else if let Some(since) = sim_shard.throttled_since.take() {
            self.history.record_throttled(since, self.now);
        }
    }

    /// What a shard says of itself after a turn.
    pub(super) fn after_turn(&mut self, n: usize, shard: u8) {
        self.record_leadership_changes(n);
        self.check_replicas(n, shard);
        let ix = usize::from(shard);
        let status = self.nodes[n].process.shards[ix].machine.status();
        if std::mem::replace(&mut self.nodes[n].process.shards[ix].ready, status.ready) != status.ready {
            self.record_cluster_status();
        }
        let output_buffer_max = self.scenario.node.shard_output_buffer_max();
        // Sizes are compared in steps, of which each connection may keep one.
        if status.output_buffer_bytes > output_buffer_max + status.connections * (output_buffer_max >> 16).max(1)
            && !status.halted
        {
            self.report_violation(
                "OUTPUT-BUFFER",
                format!("{} bytes wait for the clients of shard {shard}", status.output_buffer_bytes),
            );
        }
        let sim_shard = &mut self.nodes[n].process.shards[ix];
        let recvs_caught_up = sim_shard.machine.counters().recvs_caught_up;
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
        let at = node.clock.true_time_at(at).max(self.now);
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
            Output::PeerFrame { to, class, frame } => self.send_peer_frame(n, node_index(to), class, frame),
            Output::Hook { id, call } => self.on_hook_call(n, shard, id, *call),
            Output::PeerReset { to, incarnation } => self.on_peer_reset(n, node_index(to), incarnation),
            Output::Observation(observation) => self.on_observation(n, &observation),
        }
    }

    fn send_shard_msg(&mut self, n: usize, from: u8, to: ShardId, msg: ShardMsg) {
        let (low, high) = self.scenario.time.shard_msg;
        let at = self.now + self.rng.shard_msg.between(low, high);
        let pair = usize::from(from) * self.nodes[n].process.shards.len() + usize::from(to.0);
        let Some(last) = self.nodes[n].process.last_msg_arrivals.get_mut(pair) else {
            self.report_violation("SHARD-MSG", format!("shard {from} wrote to shard {to}, which does not exist"));
            return;
        };
        *last = (*last).max(at);
        let at = *last;
        self.on_push_sent(n, &msg);
        let incarnation = self.nodes[n].process.incarnation;
        let input = Input::ShardMsg { from: ShardId(from), msg };
        self.heap.push(at, Event::Arrive { node: n, shard: to.0, incarnation, input });
    }

    pub(super) fn count_down_crash(&mut self, n: usize, trigger: Option<Trigger>) {
        let Some(armed) = &mut self.nodes[n].armed_crash else { return };
        if armed.trigger != Trigger::Outputs && trigger != Some(armed.trigger) {
            return;
        }
        if armed.remaining > 0 {
            armed.remaining -= 1;
            return;
        }
        self.coverage.crash_mid_drain += 1;
        self.fire_armed_crash(n);
    }

    /// Syncs and acks are no outputs of their own; whoever sees one says so.
    pub(super) fn count_down_crash_on(&mut self, n: usize, trigger: Trigger) {
        if self.nodes[n].armed_crash.is_some_and(|a| a.trigger == trigger) {
            self.count_down_crash(n, Some(trigger));
        }
    }

    pub(super) fn fire_armed_crash(&mut self, n: usize) {
        if let Some(armed) = self.nodes[n].armed_crash.take() {
            self.crash(n, armed.keep, armed.downtime);
        }
    }

    /// The process dies; a prefix of whole batches survives.
    pub(super) fn crash(&mut self, n: usize, keep: CrashSurvival, downtime: u64) {
        if !self.nodes[n].process.up {
            return;
        }
        let (synced, written) = (self.nodes[n].storage.disk.synced(), self.nodes[n].storage.disk.written());
        let last_surviving_batch = match keep {
            CrashSurvival::Synced => synced,
            CrashSurvival::All => written,
            CrashSurvival::Prefix => self.rng.disk.between(synced, written),
        };
        self.coverage.crashes += 1;
        if written > synced {
            self.coverage.crash_with_unsynced += 1;
        }
        if last_surviving_batch < written {
            self.coverage.crash_lost_batches += 1;
        }
        if last_surviving_batch > synced {
            self.coverage.crash_kept_unsynced += 1;
        }
        self.nodes[n].storage.disk.crash(last_surviving_batch);
        self.check_indexes(n);
        self.on_process_ended(n, last_surviving_batch, downtime);
    }

    fn on_process_ended(&mut self, n: usize, last_surviving_batch: u64, downtime: u64) {
        self.record_event(HistoryEvent::Crash { node: n as u8, last_surviving_batch });
        self.nodes[n].process.up = false;
        for sim_shard in std::mem::take(&mut self.nodes[n].process.shards) {
            add_shard_counters(&mut self.coverage, &mut self.history, sim_shard.machine.counters());
        }
        self.send_to_runtime(RuntimeCommand::Kill(n));
        self.record_leadership_changes(n);
        self.record_cluster_status();
        self.break_all_conns(n);
        self.break_all_links(n);
        self.mark_calls_lost(n);
        self.nodes[n].armed_crash = None;
        let incarnation = self.nodes[n].process.incarnation;
        self.schedule(downtime.max(1), Event::Boot { node: n, incarnation });
    }

    /// The process will end of itself within milliseconds: it halted, or stopped.
    fn schedule_exit(&mut self, n: usize) {
        if !self.nodes[n].process.exit_pending {
            self.nodes[n].process.exit_pending = true;
            let incarnation = self.nodes[n].process.incarnation;
            let delay = self.rng.fault.between(0, 3_000_000);
            self.schedule(delay, Event::Exit { node: n, incarnation });
        }
    }

    pub(super) fn exit(&mut self, n: usize) {
        let downtime = self.rng.fault.between(50_000_000, 2_000_000_000);
        if self.nodes[n].process.stopping {
            let statuses = self.shard_statuses(n);
            if !statuses.iter().any(|status| status.halted) {
                self.record_event(HistoryEvent::Stopped { node: n as u8 });
            }
            self.coverage.shutdowns += 1;
            if statuses.iter().all(|status| status.flushed) {
                self.coverage.shutdowns_flushed += 1;
                self.record_event(HistoryEvent::Drained);
            }
            let unsynced = self.nodes[n].storage.disk.written() - self.nodes[n].storage.disk.synced();
            if unsynced > 0 && self.phase < Phase::Checking {
                self.coverage.shutdown_with_unsynced += 1;
            }
        } else {
            self.coverage.halts += 1;
        }
        self.crash(n, CrashSurvival::Prefix, downtime);
    }

    pub(crate) fn running_shard_count(&self, n: usize) -> u8 {
        self.nodes[n].process.shards.len() as u8
    }

    pub(super) fn start_shutdown(&mut self, n: usize) {
        self.nodes[n].process.stopping = true;
        self.record_event(HistoryEvent::Stopping { node: n as u8 });
        self.record_cluster_status();
        for shard in 0..self.running_shard_count(n) {
            self.deliver_input(n, shard, Input::Shutdown);
        }
    }

    pub(super) fn pause_shard(&mut self, n: usize, shard: u8, until: u64) {
        if let Some(sim_shard) = self.nodes[n].process.shards.get_mut(usize::from(shard)) {
            sim_shard.paused_until = sim_shard.paused_until.max(until);
        }
    }

    pub(super) fn collect_counters(&mut self) {
        for sim_shard in self.nodes.iter().flat_map(|node| &node.process.shards) {
            add_shard_counters(&mut self.coverage, &mut self.history, sim_shard.machine.counters());
        }
    }

    /// Drops what waits for a connection that broke: the bytes in the kernel are gone.
    pub(super) fn discard_unread_bytes(&mut self, n: usize, shard: u8, conn_id: wukong_core::ids::ConnId) {
        if let Some(sim_shard) = self.nodes[n].process.shards.get_mut(usize::from(shard)) {
            self.conns[conn_id.0 as usize].deferred_inputs -= sim_shard.deferred.discard_bytes(conn_id) as u32;
            // Later bytes make no sense without the earlier ones.
            sim_shard.inbox.retain(|(_, i)| !matches!(i, Input::ConnReceived { conn: c, .. } if *c == conn_id));
        }
    }
}

/// New work, and the end of a connection, which a shell notices when it reads.
pub(crate) const fn is_deferrable(input: &Input) -> bool {
    input.is_new_work() || matches!(input, Input::ConnClosed { .. })
}

pub(crate) const fn conn_of(input: &Input) -> Option<ConnId> {
    match input {
        Input::ConnOpened { conn, .. }
        | Input::ConnReceived { conn, .. }
        | Input::ConnDrained { conn, .. }
        | Input::ConnClosed { conn, .. } => Some(*conn),
        _ => None,
    }
}

pub(super) const fn trigger_of(output: &Output) -> Option<Trigger> {
    match output {
        Output::Start { effect: Effect::Persist { .. }, .. } => Some(Trigger::Persists),
        Output::ShardMsg { .. } => Some(Trigger::ShardMsgs),
        _ => None,
    }
}

/// What a shard counted by its end.
fn add_shard_counters(coverage: &mut Coverage, history: &mut History, counters: &Counters) {
    coverage.add_counters(counters);
    history.overload_refusals += counters.queue_refusals + counters.disk_refusals;
    // That a forward found no room is no excuse: it is what `availability` looks for.
    history.overload_refusals -= if history.is_cluster() { counters.forwards_refused } else { 0 };
}
