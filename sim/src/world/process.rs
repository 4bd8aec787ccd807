//! Simulates the server process of a node: starts its shards, and handles crashes and restarts. `turns.rs` runs the
//! shards' turns (the iterations of their event loops).
//!
//! A crash or a hang can be *armed*: it then waits for a *trigger*, which is a given number of events of one kind, such
//! as disk syncs or SENDACKs. This lets a fault occur in the middle of an operation.

use super::cluster::node_index;
use super::deferred_inputs::DeferredInputs;
use super::ground_truth::LogLocationCache;
use super::net::global_process_id;
use super::runtime_adapter::RuntimeCommand;
use super::saturation::ShardLoad;
use super::storage::Storage;
use super::{Event, Phase, World};
use crate::sometimes::Coverage;
use crate::state_machine::SimStateMachine;
use core::time::Duration;
use std::collections::VecDeque;
use wukong_check::clock::{Clock, SEC};
use wukong_check::history::Event as HistoryEvent;
use wukong_check::scenario::fault::{CrashSurvival, Trigger};
use wukong_check::scenario::phase::ProtocolPhase;
use wukong_core::Counters;
use wukong_core::ids::{ConnId, Incarnation, ShardMap, SlotId};
use wukong_core::limits::DRAIN_STALL_MARGIN;
use wukong_core::link::shard_msg::ShardLinkFault;
use wukong_core::observation::Observation;
use wukong_core::state_machine::DrainState;
use wukong_core::{BootInfo, Effect, Input, Output, ShardConfig};
use wukong_flight::Header;

/// Time after which a node that is shutting down gracefully is forced to exit, in nanoseconds.
const SHUTDOWN_TIMEOUT: u64 = 9 * SEC;

/// The ID of every simulated cluster.
pub const CLUSTER_ID: u128 = 42;
/// Interval between the periodic passes of bulk sync, which compare the replicas of quiesced (idle) channels.
pub const ANTI_ENTROPY_INTERVAL: Duration = Duration::from_secs(8);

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
    /// Whether the shard has ever been ready.
    pub was_ready: bool,
    /// `true` if, after its last turn, the shard reported that its node was recovering from an impairment.
    pub recovering: bool,
    /// Value of the shard's `recvs_caught_up` counter after its last turn. That counter is the number of messages that
    /// were read from the log for lagging connections, whose clients read too slowly.
    pub recvs_caught_up: u64,
    /// Numbers of this shard's entries in `History::overload_refusals` and `History::early_evictions`.
    pub overload_counts: (u64, u64),
    /// Value of the shard's `disk_refusals` counter after its last turn.
    pub(super) disk_refusals: u64,
    /// Value of the shard's `channels_activated` counter after its last turn. Tracked only while a fault waits for a
    /// phase.
    pub(super) channels_activated: u64,
    /// Value of the shard's `slot_transfers_failed` counter after its last turn.
    pub(super) transfers_failed: u64,
    /// The peers that the shard considers linked, according to its `PeerUp` and `PeerDown` inputs. Each is a node index
    /// and an incarnation.
    pub linked_peers: Vec<(usize, u64)>,
    /// Number of loads (disk reads) that the shard has started and whose completion it has not handled yet.
    pub(super) loads_in_flight: u32,
    /// Start of the current period in which every turn has ended with the maximum number of loads in flight
    /// (`PageSizes::loads`), in nanoseconds. `None` if the last turn ended below the maximum.
    pub(super) throttled_since: Option<u64>,
    pub(super) load: ShardLoad,
    /// The flight recording of the shard, while one is being written.
    pub(super) recording: Option<super::flight::ShardRecording>,
    pub(super) monitoring: super::monitoring::ShardMonitor,
}

impl<M> SimShard<M> {
    /// Wraps a newly started state machine, with empty queues and no scheduled turn.
    #[must_use]
    pub fn new(machine: M, config: &ShardConfig) -> Self {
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
            was_ready: false,
            recovering: false,
            recvs_caught_up: 0,
            overload_counts: (0, 0),
            disk_refusals: 0,
            channels_activated: 0,
            transfers_failed: 0,
            linked_peers: Vec::new(),
            loads_in_flight: 0,
            throttled_since: None,
            load: ShardLoad::new(config),
            recording: None,
            monitoring: <_>::default(),
        }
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

    /// Finds the oldest deferred input that the shard accepts now, and returns the key of its queue in `deferred`: the
    /// connection, or `Some(None)` for an input without a connection. Returns `None` if there is no such input. The
    /// inputs of one connection stay in order.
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
    /// Increases with each start. The first process of a bootstrap node has incarnation 1. A store that joins starts at
    /// the incarnation that its admission prescribes.
    pub incarnation: u64,
    /// `true` while the process drains its clients before a graceful shutdown.
    pub draining: bool,
    /// `true` once a graceful shutdown has started.
    pub stopping: bool,
    /// Time from the end of a graceful shutdown until the restart, in nanoseconds.
    shutdown_downtime: u64,
    /// Arrival time of the newest shard message for each pair of shards, used to keep the messages in order. Indexed by
    /// `from * shard_count + to`.
    pub(super) last_msg_arrivals: Vec<u64>,
    /// Channel and seq of each stored message that is in flight between two shards as part of a push. Tracked only on a
    /// standalone node.
    pub pushes_in_flight: Vec<(wukong_check::history::ChannelIx, u64)>,
    /// `true` if an `Exit` event is scheduled because the process halted or finished its shutdown.
    pub exit_pending: bool,
    /// `true` if all shards were notified that disk space is low.
    pub space_low: bool,
    /// The revision of the shared settings with which the process has started.
    pub(super) settings_revision: u64,
    pub(super) stray_frames: super::stray_frames::StrayFrames,
}

impl<M> Process<M> {
    /// Returns `true` if the process drains or shuts down.
    pub(super) const fn is_asked_to_stop(&self) -> bool {
        self.draining || self.stopping
    }
}

impl<M> Default for Process<M> {
    fn default() -> Self {
        Self {
            shards: Vec::new(),
            up: false,
            incarnation: 0,
            draining: false,
            stopping: false,
            shutdown_downtime: 0,
            last_msg_arrivals: Vec::new(),
            pushes_in_flight: Vec::new(),
            exit_pending: false,
            space_low: false,
            settings_revision: 0,
            stray_frames: <_>::default(),
        }
    }
}

/// A simulated host: the current server process, and the state that survives restarts.
pub struct Node<M> {
    /// The host's monotonic and wall clocks.
    pub clock: Clock,
    /// Whether the node has measured ages with its steady clock alone, after some clock had jumped.
    pub(super) has_ignored_wall_clock: bool,
    /// Whether the node's clock has ever been in the state `Unconfirmed`, even if no clock had jumped.
    pub(super) has_been_unconfirmed: bool,
    /// Whether a standalone node has started with a wrong clock and without a stored time, which it cannot detect.
    pub(super) has_started_with_wrong_time: bool,
    /// The host's disk and storage thread.
    pub storage: Storage,
    /// The running process, or the previous one while the node is down.
    pub process: Process<M>,
    /// The shard map of `process`.
    pub(super) shard_map: ShardMap,
    /// The crash that is waiting for its trigger, if any.
    pub armed_crash: Option<ArmedCrash>,
    /// The `hang` fault that is waiting for its trigger, if any. This fault pauses the node. The values are the number
    /// of RECVs that are still allowed (the next RECV after those starts the pause), the kind of RECVs to count, and
    /// the duration of the pause in nanoseconds.
    pub(super) armed_hang: Option<(u32, Trigger, u64)>,
    /// The slots that the node led when its leadership was last recorded.
    pub(super) served_slots: Vec<SlotId>,
    /// Cached locations of the channel logs on the node's disk.
    pub(super) log_locations: LogLocationCache,
    pub(super) instruments: super::instruments::NodeInstruments,
}

impl<M> Node<M> {
    /// Creates a node that is down and has an empty disk. `drift` is the drift of its clock in parts per million.
    #[must_use]
    pub fn new(drift: i64) -> Self {
        Self {
            clock: Clock::new(drift),
            has_ignored_wall_clock: false,
            has_been_unconfirmed: false,
            has_started_with_wrong_time: false,
            storage: Storage::default(),
            process: Process::default(),
            shard_map: ShardMap::default(),
            armed_crash: None,
            armed_hang: None,
            served_slots: Vec::new(),
            log_locations: LogLocationCache::default(),
            instruments: <_>::default(),
        }
    }
}

impl<M: SimStateMachine> Node<M> {
    /// Returns `true` if the node is up, leads `slot` and serves requests for it.
    #[must_use]
    pub fn serves(&self, slot: SlotId) -> bool {
        let sim_shard = self.process.shards.get(usize::from(self.shard_map.shard_of(slot).0));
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

    /// Returns the nodes whose process is running.
    pub(super) fn running_nodes(&self) -> Vec<usize> {
        (0..self.nodes.len()).filter(|n| self.is_up(*n)).collect()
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
        self.load_cached_topology(n);
        self.choose_version(n);
        self.record_shard_map(n);
        self.nodes[n].clock.restart(self.now);
        let now = self.nodes[n].clock.now(self.now);
        let shard_count = self.scenario.node.shards;
        let mut shards = Vec::with_capacity(usize::from(shard_count));
        for shard in 0..shard_count {
            let seed = self.shard_seed(n, shard, incarnation);
            let boot = BootInfo { store: self.node_replica(n).store, incarnation: Incarnation(incarnation) };
            match self.start_shard(n, Header { config: self.shard_config(n, shard), boot, seed, started_at: now }) {
                Ok(sim_shard) => shards.push(sim_shard),
                Err(e) => self.report_violation("BOOT", format!("failed to start shard: {e}")),
            }
        }
        let last_msg_arrivals = vec![0; usize::from(shard_count).pow(2)];
        self.nodes[n].process = Process { shards, up: true, incarnation, last_msg_arrivals, ..Process::default() };
        self.nodes[n].process.settings_revision = self.settings_revision();
        self.nodes[n].storage.restart();
        self.nodes[n].log_locations.clear();
        self.coverage.starts += 1;
        self.record_event(HistoryEvent::Boot { incarnation: global_process_id(n, incarnation) });
        self.record_cluster_status();
        self.send_to_runtime(RuntimeCommand::Start(n));
        for shard in 0..shard_count {
            self.schedule_turn(n, shard);
        }
        self.history.end_pauses(n as u8, self.now);
        self.apply_startup_faults(n);
        self.dial_all(n);
        if self.now < self.nodes[n].storage.low_space_until {
            self.notify_disk_space(n);
        }
        if self.scenario.time.lazy_sync.0 > 0 {
            self.schedule(self.scenario.time.lazy_sync.0, Event::LazySync { node: n, incarnation });
        }
    }

    /// Handles an observation, which is a diagnostic report from a shard of node `n`. Logs or tracks it, and reports a
    /// violation if it indicates a bug.
    pub(super) fn on_observation(&mut self, n: usize, observation: &Observation) {
        self.check_message_level(n, observation);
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
            Observation::StoreRolledBack { .. } => self.on_rollback_reported(n),
            Observation::RaftAlarm { slot, alarm } => {
                self.report_violation("ALARM", format!("n{n} slot {}: {alarm:?}", slot.0));
            }
            Observation::ShardLinkFailed { fault: ShardLinkFault::Unreadable, .. }
            | Observation::PeerFrameInvalid { .. }
                if self.nodes[n].process.stray_frames.unreported > 0 =>
            {
                self.nodes[n].process.stray_frames.unreported -= 1;
            }
            Observation::ShardLinkFailed { node, fault } if *fault != ShardLinkFault::Stall => {
                let message = format!("the shard link from n{n} to n{} failed: {fault:?}", node_index(*node));
                self.report_violation("SHARD-MSG", message);
            }
            Observation::PeerFrameInvalid { node, error } => {
                let message = format!("n{n} received an invalid frame from n{}: {error:?}", node_index(*node));
                self.report_violation("LINK", message);
            }
            Observation::SlotRestored { slot, at_boot, .. } => {
                self.on_slot_phase(ProtocolPhase::SnapshotInstalled, n, *slot, None);
                if *at_boot {
                    self.coverage.hit("snapshot installed at boot");
                }
            }
            Observation::ClockChanged { from, status } => self.on_clock_changed(n, *from, *status),
            Observation::SlotStopped { .. }
                if self.history.exempts("SLOT: corrupt row", self.nodes[n].storage.corruption_fault.is_some()) =>
            {
                self.coverage.hit("corrupt slot stopped");
            }
            Observation::SlotStopped { slot, reason } => {
                self.report_violation("SLOT", format!("n{n} stopped slot {}: {reason}", slot.0));
            }
            _ => {}
        }
    }

    /// Counts a shard output or another event toward the armed crash of node `n`, and fires the crash when the count is
    /// reached. `trigger` is the kind of the event, or `None` for an output without a trigger kind of its own. If the
    /// crash waits for `Trigger::Outputs`, every call counts.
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

    /// Kills the process of node `n` and schedules its restart after `downtime` nanoseconds. `keep` selects the
    /// unsynced write batches that survive.
    pub(super) fn crash(&mut self, n: usize, keep: CrashSurvival, downtime: u64) {
        if !self.nodes[n].process.up {
            return;
        }
        self.coverage.crashes += 1;
        self.crash_disk(n, keep);
        self.check_indexes(n);
        self.on_process_ended(n, downtime);
    }

    fn on_process_ended(&mut self, n: usize, downtime: u64) {
        if let Some(fault) = self.nodes[n].storage.corruption_fault.take() {
            self.history.faults[fault].2 = self.now;
        }
        self.replay_recording(n);
        let last_surviving_batch = self.nodes[n].storage.disk.written();
        self.record_event(HistoryEvent::Crash { node: n as u8, last_surviving_batch });
        self.nodes[n].process.up = false;
        self.nodes[n].process.draining = false;
        (0..self.nodes[n].process.shards.len()).for_each(|shard| self.record_overload(n, shard));
        for sim_shard in std::mem::take(&mut self.nodes[n].process.shards) {
            add_shard_counters(&mut self.coverage, sim_shard.machine.counters());
        }
        self.send_to_runtime(RuntimeCommand::Kill(n));
        self.record_leadership_changes(n);
        self.record_cluster_status();
        self.break_all_conns(n);
        self.break_all_links(n);
        self.mark_calls_lost(n);
        self.mark_requests_lost(n);
        self.nodes[n].armed_crash = None;
        let incarnation = self.nodes[n].process.incarnation;
        self.schedule(downtime.max(1), Event::Boot { node: n, incarnation });
    }

    /// Schedules the process to exit within 3 ms, because it has halted or finished its shutdown.
    pub(super) fn schedule_exit(&mut self, n: usize) {
        if !self.nodes[n].process.exit_pending {
            self.nodes[n].process.exit_pending = true;
            let incarnation = self.nodes[n].process.incarnation;
            let delay = self.rng.fault.between(0, 3_000_000);
            self.schedule(delay, Event::Exit { node: n, incarnation });
        }
    }

    /// Returns a random time until a restart that no fault specifies, in nanoseconds.
    pub(super) fn random_downtime(&mut self) -> u64 {
        self.rng.fault.between(50_000_000, 2_000_000_000)
    }

    /// Ends a process that has halted or is shutting down, and schedules its restart.
    pub(super) fn exit(&mut self, n: usize) {
        let Process { stopping, shutdown_downtime, .. } = self.nodes[n].process;
        let downtime = if stopping { shutdown_downtime } else { self.random_downtime() };
        if self.nodes[n].process.stopping {
            let statuses = self.shard_statuses(n);
            if statuses.iter().any(|status| status.halted) {
                self.coverage.hit("halt during shutdown");
            } else {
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

    /// Stops node `n` gracefully, like SIGTERM, and restarts it `downtime` nanoseconds after its exit.
    pub(super) fn request_stop(&mut self, n: usize, downtime: u64) {
        self.nodes[n].process.shutdown_downtime = downtime;
        let drain_time = self.scenario.node.drain_time.0;
        if self.nodes.len() == 1 || drain_time == 0 {
            return self.start_shutdown(n);
        }
        self.nodes[n].process.draining = true;
        self.record_event(HistoryEvent::Draining { node: n as u8 });
        for shard in 0..self.running_shard_count(n) {
            self.deliver_input(n, shard, Input::Drain);
        }
        let incarnation = self.incarnation(n);
        self.schedule(drain_time + DRAIN_STALL_MARGIN.as_nanos() as u64, Event::EndDrain { node: n, incarnation });
    }

    /// Schedules the shutdown of node `n` if its shards report that their drain is over.
    pub(super) fn check_drain(&mut self, n: usize) {
        if !self.nodes[n].process.draining {
            return;
        }
        let states: Vec<DrainState> = self.shard_statuses(n).iter().map(|status| status.drain).collect();
        if DrainState::is_over(&states) {
            self.coverage.hit(if states.contains(&DrainState::Skipped) { "drain skipped" } else { "drain finished" });
            let incarnation = self.incarnation(n);
            self.schedule(0, Event::EndDrain { node: n, incarnation });
        }
    }

    /// Starts the shutdown of node `n` if it is draining.
    pub(super) fn end_drain(&mut self, n: usize) {
        if std::mem::take(&mut self.nodes[n].process.draining) {
            self.start_shutdown(n);
        }
    }

    fn start_shutdown(&mut self, n: usize) {
        self.nodes[n].process.stopping = true;
        self.record_event(HistoryEvent::Stopping { node: n as u8 });
        self.record_cluster_status();
        for shard in 0..self.running_shard_count(n) {
            self.deliver_input(n, shard, Input::Shutdown);
        }
        let incarnation = self.incarnation(n);
        self.schedule(SHUTDOWN_TIMEOUT, Event::Exit { node: n, incarnation });
    }

    pub(super) fn pause_shard(&mut self, n: usize, shard: u8, until: u64) {
        if let Some(sim_shard) = self.nodes[n].process.shards.get_mut(usize::from(shard)) {
            sim_shard.paused_until = sim_shard.paused_until.max(until);
        }
    }

    /// Ends the flight recording, and adds the counters of all running shards to `coverage`. Call this once, at the end
    /// of the run.
    pub fn collect_coverage(&mut self) {
        self.replay_recording(0);
        for sim_shard in self.nodes.iter().flat_map(|node| &node.process.shards) {
            add_shard_counters(&mut self.coverage, sim_shard.machine.counters());
        }
    }

    /// Drops the received bytes of a closed connection that the shard has not read yet, as the kernel would.
    pub(super) fn discard_unread_bytes(&mut self, n: usize, shard: u8, conn_id: wukong_core::ids::ConnId) {
        if let Some(sim_shard) = self.nodes[n].process.shards.get_mut(usize::from(shard)) {
            self.conns[conn_id.0 as usize].deferred_inputs -= sim_shard.deferred.discard_bytes(conn_id) as u32;
            // Drop the bytes in the inbox too. They follow the deferred bytes in the stream, so they cannot be parsed
            // without them.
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

/// Adds the final counters of a shard to the coverage.
fn add_shard_counters(coverage: &mut Coverage, counters: &Counters) {
    assert_eq!(counters.shard.unexpected_call_results, 0, "an API call got a result that it did not wait for");
    coverage.counters.add(counters);
    crate::sometimes::merge_counts(&mut coverage.hits, &counters.coverage_points);
}
