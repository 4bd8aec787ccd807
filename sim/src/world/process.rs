//! Simulates the server process of a node: starts its shards, runs their turns, executes their outputs, and handles
//! crashes and restarts.
//!
//! A *turn* is one iteration of a shard's event loop. If `World::runtime` is `Some`, the production runtime runs the
//! turns instead of this module.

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

/// The ID of every simulated cluster.
pub const CLUSTER_ID: u128 = 42;
/// Interval between anti-entropy rounds, which compare quiesced channels across replicas.
pub const ANTI_ENTROPY_INTERVAL: Duration = Duration::from_secs(8);
/// Delay before an anti-entropy round after a leader change or a peer's reconnection.
const ANTI_ENTROPY_DELAY: Duration = Duration::from_secs(2);
/// A duration longer than any run, used to disable a timer.
const NEVER: Duration = Duration::from_secs(1_000_000);

/// Extra space in a connection's output buffer, in bytes, for the responses to all requests that the client sends in
/// one turn.
const TURN_RESPONSE_BYTES: usize = 24 * 1024;

/// A shard's state machine with its input queues and scheduling state.
pub struct SimShard<M> {
    /// The state machine under test.
    pub machine: M,
    /// Inputs that the shard has not read yet, each with its arrival time in nanoseconds.
    pub inbox: VecDeque<(u64, Input)>,
    /// Inputs that the shard has deferred because of backpressure.
    pub deferred: DeferredInputs,
    /// `true` if a `Turn` event for the shard is in the event heap.
    pub turn_scheduled: bool,
    /// Time of the earliest scheduled `Wake` event, in nanoseconds, or `u64::MAX` if there is none.
    pub wake_at: u64,
    /// The shard runs no turn before this time, in nanoseconds.
    pub paused_until: u64,
    /// `true` once the shard has reported that it halted after a failed write.
    pub halted: bool,
    /// `true` if the shard was notified that disk space is low.
    pub space_low: bool,
    /// `true` if, after its last turn, the shard reported that it was ready.
    pub ready: bool,
    /// Value of the shard's `recvs_caught_up` counter after its last turn. That counter is the number of messages that
    /// were read from the log for lagging connections.
    pub recvs_caught_up: u64,
    /// The peers that the shard considers linked, according to its `PeerUp` and `PeerDown` inputs. Each is a node index
    /// and an incarnation.
    pub linked_peers: Vec<(usize, u64)>,
    /// Number of loads that the shard has started and whose completion it has not handled yet.
    loads_in_flight: u32,
    /// Start of the current period in which every turn has ended with the maximum number of loads in flight
    /// (`PageSizes::loads`), in nanoseconds. `None` if the last turn ended below the maximum.
    throttled_since: Option<u64>,
}

impl<M> SimShard<M> {
    /// Wraps a newly started state machine, with empty queues and no scheduled turn.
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

    /// Allows another turn to be scheduled even if one is already in the event heap. The extra turn is harmless.
    pub(super) const fn allow_turn(&mut self) {
        self.turn_scheduled = false;
    }
}

impl<M: SimStateMachine> SimShard<M> {
    /// Returns `true` if the shard currently accepts `input`, that is, if it applies no backpressure to it.
    pub fn accepts(&self, input: &Input) -> bool {
        let wants_bytes = match input {
            Input::ConnReceived { conn, .. } => self.machine.wants_bytes(*conn),
            _ => true,
        };
        self.machine.wants_input() && wants_bytes
    }

    /// Finds the oldest deferred input that the shard accepts now, and returns the key of its queue in `deferred`.
    /// Returns `None` if there is no such input. The inputs of one connection stay in order.
    pub fn next_deferred(&self) -> Option<Option<ConnId>> {
        if self.deferred.is_empty() || !self.machine.wants_input() {
            return None;
        }
        self.deferred.first_accepted(|input| self.accepts(input))
    }
}

/// The server process of a node.
pub struct Process<M> {
    /// The shards of the process. Empty while the process is down.
    pub shards: Vec<SimShard<M>>,
    /// `true` while the process is running.
    pub up: bool,
    /// Number of times that the node has started. The first process has incarnation 1.
    pub incarnation: u64,
    /// `true` once a graceful shutdown has started.
    pub stopping: bool,
    /// Arrival time of the newest shard message for each pair of shards, used to keep the messages in order. Indexed by
    /// `from * shard_count + to`.
    last_msg_arrivals: Vec<u64>,
    /// Channel and seq of each stored message that is in flight between two shards as part of a push. Tracked only on a
    /// standalone node.
    pub pushes_in_flight: Vec<(wukong_check::history::ChannelIx, u64)>,
    /// `true` if an `Exit` event is scheduled because the process halted or finished its shutdown.
    pub exit_pending: bool,
    /// `true` if all shards were notified that disk space is low.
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

/// A simulated host: the current server process, and the state that survives restarts.
pub struct Node<M> {
    /// The host's monotonic and wall clocks.
    pub clock: Clock,
    /// The host's disk and storage thread.
    pub storage: Storage,
    /// The running process, or the previous one while the node is down.
    pub process: Process<M>,
    /// The crash that is waiting for its trigger, if any.
    pub armed_crash: Option<ArmedCrash>,
    /// The `hang` fault that is waiting for its trigger, if any. The values are the number of RECVs that the node may
    /// still write, the kind of RECVs to count, and the duration of the pause in nanoseconds.
    pub(super) armed_hang: Option<(u32, Trigger, u64)>,
    /// The slots that the node led when its leadership was last recorded.
    pub(super) served_slots: Vec<SlotId>,
    /// Cached locations of the channel logs on the node's disk.
    pub(super) log_locations: LogLocationCache,
}

impl<M> Node<M> {
    /// Creates a node that is down and has an empty disk. `drift` is the drift of its clock in parts per million.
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
    /// Returns `true` if the node is up, leads `slot` and serves requests for it.
    #[must_use]
    pub fn serves(&self, slot: SlotId) -> bool {
        let sim_shard = self.process.shards.get(usize::from(shard_of(slot, self.process.shards.len() as u8).0));
        self.process.up && sim_shard.is_some_and(|s| s.machine.leads_slot(slot))
    }
}

/// A crash that fires after a given number of trigger events.
#[derive(Clone, Copy, Debug)]
pub struct ArmedCrash {
    /// Unique ID, which a `CrashDeadline` event must match.
    pub id: u64,
    /// The kind of event to count.
    pub trigger: Trigger,
    /// Number of trigger events that are still allowed. The next trigger event after those causes the crash.
    pub remaining: u32,
    /// Determines which unsynced writes survive the crash.
    pub keep: CrashSurvival,
    /// Time until the node restarts, in nanoseconds.
    pub downtime: u64,
}

impl<M: SimStateMachine> World<M> {
    /// Returns `true` if node `n` is up and its process has this incarnation.
    pub(super) fn is_alive(&self, n: usize, incarnation: u64) -> bool {
        self.nodes[n].process.up && self.nodes[n].process.incarnation == incarnation
    }

    /// Returns `true` if the process of node `n` is running.
    #[must_use]
    pub fn is_up(&self, n: usize) -> bool {
        self.nodes[n].process.up
    }

    /// Returns the incarnation of the current or most recent process of node `n`.
    #[must_use]
    pub fn incarnation(&self, n: usize) -> u64 {
        self.nodes[n].process.incarnation
    }

    /// Returns the status of each shard of node `n`. Empty if the node is down.
    #[must_use]
    pub fn shard_statuses(&self, n: usize) -> Vec<crate::state_machine::ShardStatus> {
        self.nodes[n].process.shards.iter().map(|s| s.machine.status()).collect()
    }

    /// Returns the status of each shard of all running nodes.
    #[must_use]
    pub fn all_shard_statuses(&self) -> Vec<crate::state_machine::ShardStatus> {
        (0..self.nodes.len()).flat_map(|n| self.shard_statuses(n)).collect()
    }

    /// Starts a new process on node `n`, with the next incarnation.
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
                Err(e) => self.report_violation("BOOT", format!("failed to start shard: {e}")),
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

    /// Builds the configuration of one shard of node `n` from the scenario.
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
            // `outbound_max` leaves space for the responses to a burst of requests. A client that keeps reading must be
            // able to catch up before it reaches this limit, even if the server reads only one message at a time from
            // the log.
            (config.outbound_lagging, config.outbound_max) = (lag_threshold, 8 * lag_threshold + TURN_RESPONSE_BYTES);
            // Reduce the number of messages that a lagging connection may miss, unless a single payload can exceed
            // `lag_threshold`. With such payloads, even a client that keeps reading may fall far behind.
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

    /// Adds the settings that apply only to a cluster of several nodes.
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
            // Tiny snapshot chunks would take too long for groups with thousands of offline members.
            config.page_sizes.snapshot = if self.scenario.groups.iter().any(|g| g.offline > 0) { 100 } else { 3 };
        }
    }

    /// Logs an observation from a shard of node `n`, and reports a violation if it indicates a bug.
    pub(super) fn on_observation(&mut self, n: usize, observation: &Observation) {
        if !matches!(observation, Observation::ShardMsgSent(..) | Observation::ShardMsgReceived(_)) {
            self.log_event(format_args!("n{n} reports {observation:?}"));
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
                    format!("the shard link from n{n} to n{} failed: {fault:?}", node_index(*node)),
                );
            }
            Observation::PeerFrameInvalid { node, error } => {
                self.report_violation(
                    "LINK",
                    format!("n{n} received an invalid frame from n{}: {error:?}", node_index(*node)),
                );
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
            let at = (self.now + delay).max(sim_shard.paused_until);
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
        // If the shard's deadline has passed, `Input::Deadline` comes randomly before or after the other inputs. In 1
        // of 64 turns, the shard also gets this input spuriously.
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

    /// Returns the next input for a shard: a deferred input that it now accepts, or else one from its inbox. Inbox
    /// inputs that it does not accept are deferred.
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

    /// Passes one input to the shard's state machine. The size of a run is measured in these inputs.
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

    /// Executes all outputs of a shard. An armed crash can fire between any two outputs.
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

    /// Records the periods in which the shard has the maximum number of loads in flight.
    fn record_throttling(&mut self, n: usize, shard: u8) {
        let sim_shard = &mut self.nodes[n].process.shards[usize::from(shard)];
        if sim_shard.loads_in_flight >= self.history.page_sizes.loads {
            sim_shard.throttled_since.get_or_insert(self.now);
        } else if let Some(since) = sim_shard.throttled_since.take() {
            self.history.record_throttled(since, self.now);
        }
    }

    /// Checks and records the status of a shard after a turn, and schedules the process exit if the shard has halted or
    /// all shards have stopped.
    pub(super) fn after_turn(&mut self, n: usize, shard: u8) {
        self.record_leadership_changes(n);
        self.check_replicas(n, shard);
        let ix = usize::from(shard);
        let status = self.nodes[n].process.shards[ix].machine.status();
        if std::mem::replace(&mut self.nodes[n].process.shards[ix].ready, status.ready) != status.ready {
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
            self.report_violation(
                "SHARD-MSG",
                format!("shard {from} sent a message to shard {to}, which does not exist"),
            );
            return;
        };
        *last = (*last).max(at);
        let at = *last;
        self.on_push_sent(n, &msg);
        let incarnation = self.nodes[n].process.incarnation;
        let input = Input::ShardMsg { from: ShardId(from), msg };
        self.heap.push(at, Event::Arrive { node: n, shard: to.0, incarnation, input });
    }

    /// Counts an event toward the armed crash of node `n`, and fires the crash when the count is reached. `trigger` is
    /// the kind of the event. A crash that waits for `Trigger::Outputs` counts events of all kinds.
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

    /// Counts an event toward the armed crash of node `n`, but only if the crash waits for exactly this `trigger`. Used
    /// for events that are not separate outputs of a shard, such as a sync or a SENDACK.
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

    /// Kills the process of node `n` and schedules its restart after `downtime` nanoseconds. The write batches up to
    /// some point survive on disk, and all later ones are lost. `keep` selects that point.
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

    /// Schedules the process to exit within 3 ms, because it has halted or finished its shutdown.
    fn schedule_exit(&mut self, n: usize) {
        if !self.nodes[n].process.exit_pending {
            self.nodes[n].process.exit_pending = true;
            let incarnation = self.nodes[n].process.incarnation;
            let delay = self.rng.fault.between(0, 3_000_000);
            self.schedule(delay, Event::Exit { node: n, incarnation });
        }
    }

    /// Ends a process that has halted or is shutting down, and restarts it after a random downtime.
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

    /// Drops the received bytes of a closed connection that the shard has not read yet, as the kernel would.
    pub(super) fn discard_unread_bytes(&mut self, n: usize, shard: u8, conn_id: wukong_core::ids::ConnId) {
        if let Some(sim_shard) = self.nodes[n].process.shards.get_mut(usize::from(shard)) {
            self.conns[conn_id.0 as usize].deferred_inputs -= sim_shard.deferred.discard_bytes(conn_id) as u32;
            // Drop the bytes in the inbox too, because they cannot be parsed without the deferred bytes that were just
            // dropped.
            sim_shard.inbox.retain(|(_, i)| !matches!(i, Input::ConnReceived { conn: c, .. } if *c == conn_id));
        }
    }
}

/// Returns `true` if backpressure can defer `input`. This applies to new connections, received bytes and API calls. It
/// also applies to the end of a connection, because the runtime detects the end only when it reads from the socket.
pub(crate) const fn is_deferrable(input: &Input) -> bool {
    input.is_new_work() || matches!(input, Input::ConnClosed { .. })
}

/// Returns the client connection that `input` belongs to, if any.
pub(crate) const fn conn_of(input: &Input) -> Option<ConnId> {
    match input {
        Input::ConnOpened { conn, .. }
        | Input::ConnReceived { conn, .. }
        | Input::ConnDrained { conn, .. }
        | Input::ConnClosed { conn, .. } => Some(*conn),
        _ => None,
    }
}

/// Returns the crash trigger, other than `Trigger::Outputs`, that `output` counts toward, if any.
pub(super) const fn trigger_of(output: &Output) -> Option<Trigger> {
    match output {
        Output::Start { effect: Effect::Persist { .. }, .. } => Some(Trigger::Persists),
        Output::ShardMsg { .. } => Some(Trigger::ShardMsgs),
        _ => None,
    }
}

/// Adds the final counters of a shard to the coverage and the history.
fn add_shard_counters(coverage: &mut Coverage, history: &mut History, counters: &Counters) {
    coverage.add_counters(counters);
    history.overload_refusals += counters.queue_refusals + counters.disk_refusals;
    // Do not count rejected forwarded SENDs as overload. Overload excuses failures, and the `availability` oracle must
    // be able to report these rejections.
    history.overload_refusals -= if history.is_cluster() { counters.forwards_refused } else { 0 };
}
