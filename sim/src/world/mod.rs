//! The discrete-event simulation behind `sim`. One event heap drives the shards, disks, clocks, network and clients,
//! without an async executor or threads.
//!
//! The workload comes from *devices* (chat clients) and *backends* (application servers that call the API). A
//! *population* is a set of generated devices with the same behavior. A device either acts randomly or follows a
//! *script*.
//!
//! A run has an active phase with workload and faults, a recovery phase without faults, and final checks (see `Phase`).
//! The run's events are recorded in a *history*, which the oracles check afterward.
//!
//! Unless stated otherwise, times and durations are nanoseconds of simulated time, and `n` is an index into
//! `World::nodes`.

pub mod actions;
mod admin;
pub mod bad_stores;
pub mod client;
mod clocks;
pub mod cluster;
mod cluster_state;
mod corruption;
pub mod deferred_inputs;
mod degraded_links;
mod fairness;
pub mod faults;
mod flight;
pub mod ground_truth;
mod head_requests;
mod hooks;
pub mod idle_checks;
mod impairment;
mod in_sync;
pub mod indexes;
mod instruments;
mod jwt;
pub mod launch;
mod membership;
mod monitoring;
pub mod net;
pub mod node_links;
pub mod process;
mod quorums;
pub mod recovery;
pub mod registers;
pub mod replicas;
mod requests;
pub mod retention;
mod row_formats;
pub mod runtime_adapter;
mod saturation;
mod send_leases;
mod sessions;
mod shard_config;
mod shard_msgs;
pub mod storage;
mod stray_frames;
pub mod tap;
pub mod tap_recv;
pub mod timeline;
mod triggers;
mod turns;
mod upgrade;
mod zones;

use crate::hash::TraceHash;
use crate::heap::EventHeap;
use crate::sometimes::Coverage;
use crate::state_machine::SimStateMachine;
use client::Device;
use net::ClientConn;
use node_links::{NodeLink, Packet};
use process::Node;
use wukong_check::clock::SEC;
use wukong_check::history::{ConnIx, Event as HistoryEvent, History, Violation};
use wukong_check::rng::Rng;
use wukong_check::scenario::Scenario;
use wukong_client::crypto::KeyPair;
use wukong_core::ids::{LinkClass, OpId, SlotId};
use wukong_core::store::Load;
use wukong_core::{Completion, Input};

/// Extra time that devices get to finish their scripts after the scenario's run length, in nanoseconds.
const SCRIPT_TIMEOUT: u64 = 120 * SEC;
/// Extra time that the operator gets to make the scenario's changes after its run length, in nanoseconds.
const CHANGES_EXTENSION: u64 = 60 * SEC;

/// An event in the simulation's event heap.
///
/// An event for a server process carries the incarnation of that process. The event is ignored if the process has ended
/// in the meantime.
#[derive(Debug)]
pub enum Event {
    /// A shard runs one turn of its event loop.
    Turn {
        /// Index of the node.
        node: usize,
        /// Index of the shard within the node.
        shard: u8,
        /// Incarnation of the process that the event is for.
        incarnation: u64,
    },
    /// The deadline that a shard returned from `poll_timeout` is reached.
    Wake {
        /// Index of the node.
        node: usize,
        /// Index of the shard within the node.
        shard: u8,
        /// Incarnation of the process that the event is for.
        incarnation: u64,
    },
    /// An input arrives in the inbox of a shard.
    Arrive {
        /// Index of the node.
        node: usize,
        /// Index of the shard within the node.
        shard: u8,
        /// Incarnation of the process that the event is for.
        incarnation: u64,
        /// The input to deliver.
        input: Input,
    },
    /// A load (a disk read that a shard has started) runs against the current contents of the disk, and completes.
    LoadDone {
        /// Index of the node.
        node: usize,
        /// Index of the shard that started the load.
        shard: u8,
        /// Incarnation of the process that the event is for.
        incarnation: u64,
        /// Operation ID to report in the completion.
        op: OpId,
        /// The queries to execute.
        load: Load,
    },
    /// The disk sync in progress finishes, unless the disk is stalled.
    SyncDone {
        /// Index of the node.
        node: usize,
        /// Incarnation of the process that the event is for.
        incarnation: u64,
    },
    /// The periodic sync timer fires. It syncs the batches that were written without a request for a sync.
    LazySync {
        /// Index of the node.
        node: usize,
        /// Incarnation of the process that the event is for.
        incarnation: u64,
    },
    /// The oldest item in flight from a client (the connection request, data or a FIN) arrives at the server.
    DeliverToServer {
        /// The connection that carries the item.
        conn: ConnIx,
    },
    /// The oldest item in flight from the server (frames or a FIN) arrives at a client.
    DeliverToClient {
        /// The connection that carries the item.
        conn: ConnIx,
    },
    /// The simulated kernel tells the shard that it has accepted bytes that the shard wrote to a connection.
    WriteCredit {
        /// The connection that was written to.
        conn: ConnIx,
    },
    /// The server closes a socket, as requested by the core.
    ServerClose {
        /// The connection to close.
        conn: ConnIx,
    },
    /// A device runs its next scripted or random action.
    DeviceAction {
        /// Index of the device.
        device: u32,
    },
    /// A device connects, if it still wants a connection.
    Reconnect {
        /// Index of the device.
        device: u32,
    },
    /// The ping timer of a device fires.
    Ping {
        /// Index of the device.
        device: u32,
        /// The connection to ping. The event is ignored if the device no longer uses it.
        conn: ConnIx,
    },
    /// A `step` line of the scenario runs, or a client that had stopped reading (a frozen connection) resumes.
    ScenarioStep {
        /// Index into `Scenario::steps`, or `u32::MAX - conn` to unfreeze connection `conn`.
        index: u32,
    },
    /// A login token is stored through the API.
    SetToken {
        /// Index into `World::pending_tokens`.
        index: u32,
    },
    /// The simulator checks on an API call that it retries until completion, and sends the call again if necessary.
    PollRetriedCall {
        /// Index into `World::retried_calls`.
        index: u32,
    },
    /// A backend runs its next random action.
    BackendAction {
        /// Index into `World::backends`.
        index: usize,
    },
    /// A backend changes the members of a random group, in addition to its regular actions.
    ChangeMembers,
    /// The simulated operator lists the dead letters of the hooks.
    OperatorAction,
    /// The retention workload, which tests message deletion, runs its next action.
    RetentionAction,
    /// A hostile client starts an attack.
    StartAttack,
    /// A hostile client opens its next connection.
    ContinueAttack {
        /// Index of the device.
        device: u32,
    },
    /// The JWT workload makes its next calls.
    JwtAction,
    /// The request workload runs an action.
    RequestAction {
        /// The number of the burst.
        burst: u64,
        /// The position of the action in its burst.
        position: u64,
    },
    /// The request workload repeats its failed calls and polls for notifications.
    RequestTick,
    /// The deletion of an account makes its next call.
    AccountDeletionCall,
    /// The register workload, which tests for stale reads, acts on one register.
    RegisterAction {
        /// Index of the register.
        index: usize,
        /// The action to run.
        action: registers::Action,
    },
    /// The logs of a slot's channels are checked on the disks.
    CheckQuorums {
        /// The slot to check.
        slot: SlotId,
    },
    /// All logged-in connections of a population are aborted.
    ReconnectStorm {
        /// Index of the population.
        population: usize,
    },
    /// A device retries a message that was rejected with a transient error.
    Resend {
        /// Index of the device.
        device: u32,
        /// The message to send again.
        intent: wukong_check::history::IntentIx,
    },
    /// A fault of the scenario starts or ends.
    Fault {
        /// Index into `Scenario::faults`.
        index: u32,
        /// `true` if the fault ends, `false` if it starts.
        is_end: bool,
    },
    /// The scrub of the node with this index reads all rows.
    Scrub(usize),
    /// The node with this index, which has found corruption, must have given up its slots.
    CheckResigned(usize),
    /// A `rollback` fault ends.
    RepairStore {
        /// Index of the node.
        node: usize,
    },
    /// A rolling restart continues with the next node.
    RollingRestart {
        /// Index of the node to restart. Equals the number of nodes when all have been restarted.
        node: usize,
        /// Minimum time between two restarts, in nanoseconds.
        interval: u64,
    },
    /// The deadline of an `ArmedCrash` is reached. Such a crash waits for a trigger event. If the trigger has not
    /// occurred yet, the node crashes now.
    CrashDeadline {
        /// Index of the node.
        node: usize,
        /// ID of the armed crash. The event is ignored if that crash is no longer armed.
        crash_id: u64,
    },
    /// A process ends its drain and starts its shutdown.
    EndDrain {
        /// Index of the node.
        node: usize,
        /// Incarnation of the process that drains.
        incarnation: u64,
    },
    /// A process exits, after a graceful shutdown or after it halted because of a failed write.
    Exit {
        /// Index of the node.
        node: usize,
        /// Incarnation of the process that exits.
        incarnation: u64,
    },
    /// A node starts a new process.
    Boot {
        /// Index of the node.
        node: usize,
        /// Incarnation of the previous process.
        incarnation: u64,
    },
    /// A stage of the recovery or of the final checks runs.
    Check {
        /// Number of the stage. See `World::run_check_stage`.
        stage: u8,
    },
    /// The operator and the empty stores continue the changes of the cluster's members.
    MembershipTick,
    /// The operator continues the rolling upgrade.
    UpgradeTick,
    /// The runtime of a node stores its newest topology, and its links follow that topology.
    CacheTopology {
        /// Index of the node.
        node: usize,
        /// Incarnation of the process that the event is for.
        incarnation: u64,
    },
    /// The state of the cluster is checked during or after a fault that impairs a node.
    CheckImpairment(Box<impairment::ImpairmentCheck>),
    /// Two nodes try to connect to each other.
    Dial {
        /// Index into `World::node_links`.
        link: usize,
    },
    /// One end of a link is notified that the connection is established.
    LinkUp {
        /// Index into `World::node_links`.
        link: usize,
        /// The connection that was established (see `NodeLink::session`).
        session: u64,
        /// The end to notify: 0 or 1.
        side: usize,
    },
    /// One end of a link is notified that the connection has ended.
    LinkDown {
        /// Index into `World::node_links`.
        link: usize,
        /// The connection that ended (see `NodeLink::session`).
        session: u64,
        /// The end to notify: 0 or 1.
        side: usize,
    },
    /// A frame arrives at the other end of a link.
    LinkFrame {
        /// Index into `World::node_links`.
        link: usize,
        /// The end that sent the frame: 0 or 1.
        side: usize,
        /// The frame with its session and class.
        packet: Packet,
    },
    /// A flapping link breaks or is restored.
    Flap(Box<degraded_links::Flap>),
    /// A stream of a link times out, if a large frame still stalls it.
    StreamTimeout {
        /// Index into `World::node_links`.
        link: usize,
        /// The connection that the timeout applies to (see `NodeLink::session`).
        session: u64,
        /// The end that sent the frame: 0 or 1.
        side: usize,
        /// The stream.
        class: LinkClass,
    },
    /// The connection of a link times out, if the link is still partitioned.
    LinkTimeout {
        /// Index into `World::node_links`.
        link: usize,
        /// The connection that the timeout applies to (see `NodeLink::session`).
        session: u64,
    },
}

/// Options that control how a run is checked and logged.
#[derive(Clone, Copy, Debug)]
pub struct RunOptions {
    /// `true` to record the history and check it with the oracles.
    pub oracles: bool,
    /// Inclusive range of input numbers for which inputs, outputs and the event log are printed. The inputs of all
    /// shards are numbered consecutively (see `World::inputs`). `None` prints nothing.
    pub print: Option<(u64, u64)>,
    /// Inclusive range of simulated time, in nanoseconds, for which the event log is printed. `None` prints nothing.
    pub event_log: Option<(u64, u64)>,
    /// Number of inputs between two checkpoints of the trace hash. 0 disables checkpoints.
    pub checkpoint_interval: u64,
    /// Number of the input whose text the report of a panic includes. 0 means none.
    pub described_input: u64,
}

impl Default for RunOptions {
    fn default() -> Self {
        Self { oracles: true, print: None, event_log: None, checkpoint_interval: 0, described_input: 0 }
    }
}

/// Independent random number generators, one per purpose, so that drawing more numbers for one purpose does not change
/// the numbers for the others.
///
/// They restart from the seed and the time whenever the time advances. A removed action therefore changes only the
/// latencies of the events that it had delayed or caused.
#[derive(Clone, Debug)]
pub struct Rngs {
    net: Rng,
    shard_msg: Rng,
    disk: Rng,
    parallel_round: Rng,
    turn: Rng,
    fault: Rng,
    /// Generator for client and backend choices that do not belong to a single device or backend.
    pub clients: Rng,
}

impl Rngs {
    /// Creates the generators for the events at time `now`.
    fn new(scenario: &Scenario, now: u64) -> Self {
        let mut seeds = Rng::new(Rng::fork(scenario.seed, "", scenario.time.variant).u64() ^ now);
        let mut next = || Rng::new(seeds.u64());
        Self {
            net: next(),
            shard_msg: next(),
            disk: next(),
            parallel_round: next(),
            turn: next(),
            fault: next(),
            clients: next(),
        }
    }
}

/// The phases of a run, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    /// The workload runs and faults are injected.
    Active,
    /// All faults have ended. Clients reconnect and wait for their outstanding responses.
    Recovering,
    /// The final reads and checks are running.
    Checking,
    /// The run is over.
    Finished,
}

/// The complete state of one simulation run. `M` is the state machine of a shard.
pub struct World<M> {
    /// Simulated time since the start of the run, in nanoseconds.
    pub now: u64,
    heap: EventHeap<Event>,
    /// The scenario that is being run.
    pub scenario: Scenario,
    /// Controls checking and logging.
    pub options: RunOptions,
    /// The random number generators, derived from the scenario's seed.
    pub rng: Rngs,
    /// The actions of the generated workloads.
    pub actions: actions::ActionLog,
    /// The simulated hosts, including those that are not members yet or any more. A standalone server has one.
    pub nodes: Vec<Node<M>>,
    /// Adapter to the production runtime. `Some` if that runtime runs the shards, and `None` if the simulator runs
    /// them.
    pub runtime: Option<runtime_adapter::RuntimeAdapter>,
    /// One link for each pair of nodes.
    pub node_links: Vec<NodeLink>,
    in_flight_msgs: shard_msgs::InFlightMsgs,
    granted_leases: send_leases::GrantedLeases,
    dirty_head_requests: head_requests::DirtyHeadRequests,
    pub(crate) replicas: replicas::ReplicaTracker,
    /// The state of the check of replicas that are reported as in sync.
    in_sync: in_sync::InSyncTracker,
    membership: membership::Membership,
    upgrade: upgrade::UpgradeWorkload,
    /// Number of active `idle` faults. The workload is paused while this is not 0.
    idle_faults: u32,
    /// The multiplier of each active `slow-net` fault. The largest one applies to the latency between nodes.
    latency_factors: Vec<u64>,
    triggers: triggers::Triggers,
    /// The messages of which a row has been corrupted.
    corrupted: Vec<corruption::ChannelMessage>,
    /// The nodes that each started fault affects, indexed like `Scenario::faults`.
    fault_targets: Vec<Vec<usize>>,
    /// The pending API calls that the server must not repeat at the next leader if they meet corrupt data.
    pending_writes: std::collections::BTreeSet<u64>,
    /// All client connections of the run, including closed ones, indexed by `ConnIx`.
    pub conns: Vec<ClientConn>,
    /// All simulated devices. Those from the scenario's `device` lines come first.
    pub devices: Vec<Device>,
    key_pairs: Vec<KeyPair>,
    /// Arguments of scheduled `SetToken` calls: user, device flag and token. Entries are never removed.
    pub pending_tokens: Vec<(wukong_check::history::UserIx, u8, wukong_proto::Text)>,
    /// API calls that are retried until they complete. Entries are never removed.
    pub retried_calls: Vec<client::channel_setup::RetriedCall>,
    /// `true` once the devices have started their scripts. They start when all devices are logged in and all groups are
    /// created.
    pub(crate) scripts_started: bool,
    /// The simulated backends, indexed like `Scenario::backends`.
    pub backends: Vec<client::backend::BackendState>,
    pub(crate) operator: hooks::Operator,
    pub(crate) retention: retention::RetentionWorkload,
    registers: registers::RegisterWorkload,
    jwt: jwt::JwtWorkload,
    requests: requests::RequestWorkload,
    /// The record of the run that the oracles check afterward.
    pub history: History,
    /// The record from which the page of a failure is made. `None` in ordinary runs.
    pub timeline: Option<timeline::Timeline>,
    /// Counters for the situations that the run has reached.
    pub coverage: Coverage,
    /// The current phase of the run.
    pub phase: Phase,
    last_crash_id: u64,
    /// Highest acknowledged seq of each channel, indexed by `ChannelIx`.
    acked_seqs: Vec<u64>,
    pub(crate) recovery: recovery::RecoveryState,
    /// Violations found during the run, before the oracles check the history. Holds at most 20.
    pub violations: Vec<Violation>,
    /// Hash of all inputs and outputs of the shards, used to verify determinism.
    pub trace: TraceHash,
    /// Like `trace`, but covers only the behavior that is visible to clients.
    pub visible_trace: TraceHash,
    /// Values of `trace`, taken every `RunOptions::checkpoint_interval` inputs.
    pub checkpoints: Vec<u64>,
    /// Number of inputs that the shards have handled.
    pub inputs: u64,
    /// The node and the shard whose turn is running.
    current_turn: Option<(usize, u8)>,
    /// The text of the input `RunOptions::described_input`, during the turn that handles it.
    input_text: Option<String>,
    /// Number of events taken from the event heap.
    pub heap_events: u64,
}

impl<M: SimStateMachine> World<M> {
    /// Processes events until the run is finished or no event is left.
    pub fn run(&mut self) {
        while self.phase != Phase::Finished && self.step() {}
    }

    /// Processes the next event. Returns `false` if no event is left.
    // With this attribute, the test crates reuse this crate's instantiation instead of compiling the simulator again.
    #[inline(never)]
    pub fn step(&mut self) -> bool {
        let Some((at, event)) = self.heap.pop() else { return false };
        debug_assert!(at >= self.now, "simulated time must not go backward");
        if at > self.now {
            self.rng = Rngs::new(&self.scenario, at);
        }
        self.now = at;
        self.heap_events += 1;
        self.dispatch(event);
        self.current_turn = None;
        self.input_text = None;
        if self.phase == Phase::Active && self.is_active_phase_over() {
            self.start_recovery();
        }
        true
    }

    /// Returns `true` once the scenario's run length has passed, all scripts and changes have finished, and the shards
    /// have handled the scenario's minimum number of inputs.
    ///
    /// The waits for scripts and changes end `SCRIPT_TIMEOUT` and `CHANGES_EXTENSION` after the run length. The wait
    /// for inputs ends at ten times the run length.
    fn is_active_phase_over(&self) -> bool {
        let length = self.scenario.run.min_length();
        if self.now < length || (self.now < length + SCRIPT_TIMEOUT && self.has_unfinished_script()) {
            return false;
        }
        if self.now < length + CHANGES_EXTENSION && self.has_unfinished_changes() {
            return false;
        }
        self.scenario.run.end.0 > 0 || self.inputs >= self.scenario.run.events || self.now >= 10 * length
    }

    fn dispatch(&mut self, event: Event) {
        match event {
            Event::Turn { node, shard, incarnation } if self.is_alive(node, incarnation) => self.run_turn(node, shard),
            Event::Wake { node, shard, incarnation } if self.is_alive(node, incarnation) => self.wake(node, shard),
            Event::Arrive { node, shard, incarnation, input } if self.is_alive(node, incarnation) => {
                self.deliver_input(node, shard, input)
            }
            Event::LoadDone { node, shard, incarnation, op, load } if self.is_alive(node, incarnation) => {
                self.on_load_done(node, shard, op, &load);
            }
            Event::SyncDone { node, incarnation } if self.is_alive(node, incarnation) => self.on_sync_done(node),
            Event::LazySync { node, incarnation } if self.is_alive(node, incarnation) => self.on_lazy_sync(node),
            Event::EndDrain { node, incarnation } if self.is_alive(node, incarnation) => self.end_drain(node),
            Event::Exit { node, incarnation } if self.is_alive(node, incarnation) => self.exit(node),
            Event::Boot { node, incarnation } if self.incarnation(node) == incarnation && self.restarts(node) => {
                self.boot(node)
            }
            Event::CacheTopology { node, incarnation } if self.is_alive(node, incarnation) => self.cache_topology(node),
            Event::MembershipTick => self.on_membership_tick(),
            Event::UpgradeTick => self.on_upgrade_tick(),
            Event::DeliverToServer { conn } => self.deliver_to_server(conn),
            Event::DeliverToClient { conn } => self.deliver_to_client(conn),
            Event::WriteCredit { conn } => self.on_write_credit(conn),
            Event::ServerClose { conn } => self.on_server_close(conn),
            Event::DeviceAction { device } => self.on_device_action(device),
            Event::Reconnect { device } => self.reconnect(device),
            Event::Ping { device, conn } => self.on_ping_timer(device, conn),
            Event::ScenarioStep { index } => self.run_scenario_step(index),
            Event::SetToken { index } => self.set_pending_token(index),
            Event::PollRetriedCall { index } => self.poll_retried_call(index),
            Event::BackendAction { index } => self.on_backend_action(index),
            Event::OperatorAction => self.on_operator_action(),
            Event::RetentionAction => self.on_retention_action(),
            Event::RequestAction { burst, position } => self.on_request_action(burst, position),
            Event::RequestTick => self.on_request_tick(),
            Event::AccountDeletionCall => self.on_account_deletion_call(),
            Event::StartAttack => self.start_attack(),
            Event::ContinueAttack { device } => self.continue_attack(device),
            Event::JwtAction => self.on_jwt_action(),
            Event::RegisterAction { index, action } => self.on_register_action(index, action),
            Event::CheckQuorums { slot } => self.check_quorums(slot),
            Event::ChangeMembers => self.change_random_members(),
            Event::ReconnectStorm { population } => self.on_reconnect_storm(population),
            Event::Resend { device, intent } => self.resend(device, intent),
            Event::Fault { index, is_end } => self.on_fault_event(index, is_end),
            Event::Scrub(node) => self.scrub(node),
            Event::CheckResigned(node) => self.check_resigned(node),
            Event::RepairStore { node } => self.repair_store(node),
            Event::CrashDeadline { node, crash_id } => self.on_crash_deadline(node, crash_id),
            Event::RollingRestart { node, interval } => self.continue_rolling_restart(node, interval),
            Event::Check { stage } => self.run_check_stage(stage),
            Event::CheckImpairment(check) => self.check_impairment(check),
            Event::Dial { link } => self.dial(link),
            Event::LinkUp { link, session, side } => self.on_link_up(link, session, side),
            Event::LinkDown { link, session, side } => self.on_link_down(link, session, side),
            Event::LinkFrame { link, side, packet } => self.on_link_frame(link, side, packet),
            Event::Flap(flap) => self.flap(flap),
            Event::StreamTimeout { link, session, side, class } => self.on_stream_timeout(link, session, side, class),
            Event::LinkTimeout { link, session } => self.on_link_timeout(link, session),
            // Ignore stale events, which were scheduled for an earlier process or for one that has ended.
            Event::Turn { .. }
            | Event::Wake { .. }
            | Event::Arrive { .. }
            | Event::LoadDone { .. }
            | Event::SyncDone { .. }
            | Event::LazySync { .. }
            | Event::EndDrain { .. }
            | Event::Exit { .. }
            | Event::CacheTopology { .. }
            | Event::Boot { .. } => {}
        }
    }

    /// Schedules `event` to occur after `delay` nanoseconds.
    pub(crate) fn schedule(&mut self, delay: u64, event: Event) {
        self.heap.push(self.now + delay, event);
    }

    /// Returns `true` if the current time or input number is in a range that the options select for printing.
    pub(crate) fn is_event_log_enabled(&self) -> bool {
        let within = |range: Option<(u64, u64)>, at| range.is_some_and(|(from, to)| (from..=to).contains(&at));
        within(self.options.event_log, self.now) || within(self.options.print, self.inputs)
    }

    /// Prints a line of the event log, if enabled, prefixed with the number of the last input and the time.
    pub(crate) fn log_event(&self, message: std::fmt::Arguments<'_>) {
        if self.is_event_log_enabled() {
            println!("{} {:.6}s {message}", self.inputs, self.now as f64 / 1e9);
        }
    }

    /// Logs `event` and, if the oracles are enabled, appends it to the history.
    pub(crate) fn record_event(&mut self, event: HistoryEvent) {
        self.log_event(format_args!("{event:?}"));
        if self.options.oracles {
            self.history.events.push((self.now, event));
        }
    }

    pub(crate) fn report_violation(&mut self, invariant: &'static str, message: String) {
        self.log_event(format_args!("VIOLATION {invariant}: {message}"));
        if self.violations.len() < 20 {
            self.violations.push(Violation::new(invariant, self.now, message));
        }
    }

    /// Returns the wall clock time of node `n` in Unix milliseconds.
    #[must_use]
    pub fn wall_ms(&self, n: usize) -> u64 {
        self.nodes[n].clock.now(self.now).wall.0
    }

    pub(crate) fn deliver_completion(&mut self, n: usize, shard: u8, op: OpId, completion: Completion) {
        self.deliver_input(n, shard, Input::Completed { op, completion });
    }
}
