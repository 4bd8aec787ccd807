//! The world of `sim`: shards, disk, clocks, streams and clients under one event heap. No executor, no threads.

pub mod client;
pub mod cluster;
mod cluster_state;
pub mod deferred_inputs;
pub mod faults;
pub mod ground_truth;
mod hooks;
pub mod idle_checks;
pub mod indexes;
pub mod launch;
pub mod net;
pub mod node_links;
pub mod process;
pub mod recovery;
pub mod replicas;
pub mod retention;
pub mod runtime_adapter;
mod shard_msgs;
pub mod storage;
pub mod tap;
pub mod tap_recv;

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
use wukong_core::ids::OpId;
use wukong_core::store::Load;
use wukong_core::{Completion, Input};

/// Users come to the end of their scripts within this, behind the part with faults.
const SCRIPT_TIMEOUT: u64 = 120 * SEC;

/// What waits in the heap. Events of a process name its incarnation; those of an earlier one mean nothing.
#[derive(Debug)]
pub enum Event {
    /// A shard handles what arrived.
    Turn {
        node: usize,
        shard: u8,
        incarnation: u64,
    },
    /// `poll_timeout` has passed.
    Wake {
        node: usize,
        shard: u8,
        incarnation: u64,
    },
    /// An input arrives at a shard.
    Arrive {
        node: usize,
        shard: u8,
        incarnation: u64,
        input: Input,
    },
    /// A load is answered from the disk as it is then.
    LoadDone {
        node: usize,
        shard: u8,
        incarnation: u64,
        op: OpId,
        load: Load,
    },
    SyncDone {
        node: usize,
        incarnation: u64,
    },
    LazySync {
        node: usize,
        incarnation: u64,
    },
    /// The head of a stream arrives at the server, or at the client.
    DeliverToServer {
        conn: ConnIx,
    },
    DeliverToClient {
        conn: ConnIx,
    },
    /// The kernel took bytes.
    WriteCredit {
        conn: ConnIx,
    },
    /// The server closes what the core asked for.
    ServerClose {
        conn: ConnIx,
    },
    /// A device does something of its own accord.
    DeviceAction {
        device: u32,
        timer_generation: u32,
    },
    /// A device connects if it still wants to.
    Reconnect {
        device: u32,
        timer_generation: u32,
    },
    Ping {
        device: u32,
        conn: ConnIx,
    },
    ScenarioStep {
        index: u32,
    },
    SetToken {
        index: u32,
    },
    /// A call that is made until it is done.
    PollRetriedCall {
        index: u32,
    },
    /// A back end does something.
    BackendAction {
        index: usize,
    },
    /// A list changes, whatever else the back end does.
    ChangeMembers,
    /// The operator looks at dead letters.
    OperatorAction,
    /// The back end that deletes does something.
    RetentionAction,
    /// All connections of a population break.
    ReconnectStorm {
        population: usize,
    },
    Resend {
        device: u32,
        intent: wukong_check::history::IntentIx,
    },
    Fault {
        index: u32,
        is_end: bool,
    },
    /// A rolling restart has come to this node.
    RollingRestart {
        node: usize,
        interval: u64,
    },
    /// The armed crash waited long enough.
    CrashDeadline {
        node: usize,
        crash_id: u64,
    },
    /// The process exits (after a halt or a stop) or starts.
    Exit {
        node: usize,
        incarnation: u64,
    },
    Boot {
        node: usize,
        incarnation: u64,
    },
    Check {
        stage: u8,
    },
    /// Two nodes try to connect.
    Dial {
        link: usize,
    },
    LinkUp {
        link: usize,
        session: u64,
        side: usize,
    },
    LinkDown {
        link: usize,
        session: u64,
        side: usize,
    },
    LinkFrame {
        link: usize,
        side: usize,
        packet: Packet,
    },
    /// Nothing was heard of the other end for long.
    LinkTimeout {
        link: usize,
        session: u64,
    },
}

/// How a run is observed.
#[derive(Clone, Copy, Debug)]
pub struct RunOptions {
    /// Gather the history and judge it.
    pub oracles: bool,
    /// Print events with these numbers.
    pub print: Option<(u64, u64)>,
    /// Tell what happens between these times, ns.
    pub event_log: Option<(u64, u64)>,
    /// Keep the trace hash every so many events; 0 = never.
    pub checkpoint_interval: u64,
    #[cfg(feature = "mutants")]
    pub mutant: Option<wukong_core::mutants::Mutant>,
}

impl Default for RunOptions {
    fn default() -> Self {
        Self {
            oracles: true,
            print: None,
            event_log: None,
            checkpoint_interval: 0,
            #[cfg(feature = "mutants")]
            mutant: None,
        }
    }
}

/// Generators, one per purpose.
#[derive(Clone, Debug)]
pub struct Rngs {
    net: Rng,
    shard_msg: Rng,
    disk: Rng,
    turn: Rng,
    fault: Rng,
    pub clients: Rng,
}

/// The phases of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    /// Clients and faults.
    Active,
    /// Faults ended; clients reconnect and get their answers.
    Recovering,
    /// Final checks are under way.
    Checking,
    Finished,
}

/// One run.
pub struct World<M> {
    pub now: u64,
    heap: EventHeap<Event>,
    pub scenario: Scenario,
    pub options: RunOptions,
    pub rng: Rngs,
    pub nodes: Vec<Node<M>>,
    /// None: the heap runs the shards.
    pub runtime: Option<runtime_adapter::RuntimeAdapter>,
    pub node_links: Vec<NodeLink>,
    in_flight_msgs: shard_msgs::InFlightMsgs,
    pub(crate) replicas: replicas::ReplicaTracker,
    /// By slot: the nodes that have a replica of it.
    placement: Vec<Vec<usize>>,
    /// Faults in force that have everybody pause.
    idle_faults: u32,
    /// Latency between nodes is this many times higher.
    latency_factor: u64,
    /// By fault: the nodes that it hit.
    fault_targets: Vec<Vec<usize>>,
    pub conns: Vec<ClientConn>,
    pub devices: Vec<Device>,
    key_pairs: Vec<KeyPair>,
    /// Tokens to store again after a refusal: user, device flag, token.
    pub pending_tokens: Vec<(wukong_check::history::UserIx, u8, wukong_proto::Text)>,
    /// Calls that are made until they are done.
    pub retried_calls: Vec<client::channel_setup::RetriedCall>,
    /// Everybody was connected once: scripts begin.
    pub(crate) scripts_started: bool,
    pub backends: Vec<client::backend::BackendState>,
    pub(crate) operator: hooks::Operator,
    pub(crate) retention: retention::RetentionWorkload,
    pub history: History,
    pub coverage: Coverage,
    pub phase: Phase,
    last_crash_id: u64,
    /// Highest acknowledged seq of each channel.
    acked_seqs: Vec<u64>,
    recovery: recovery::RecoveryState,
    /// Found while running, before the oracles judge.
    pub violations: Vec<Violation>,
    pub trace: TraceHash,
    /// Only what clients see.
    pub visible_trace: TraceHash,
    pub checkpoints: Vec<u64>,
    /// Inputs handled by machines.
    pub inputs: u64,
    pub heap_events: u64,
}

impl<M: SimStateMachine> World<M> {
    /// Runs until the run is over.
    pub fn run(&mut self) {
        while self.phase != Phase::Finished && self.step() {}
    }

    /// One event; false when nothing is left.
    pub fn step(&mut self) -> bool {
        let Some((at, event)) = self.heap.pop() else { return false };
        debug_assert!(at >= self.now, "time runs backwards");
        self.now = at;
        self.heap_events += 1;
        self.dispatch(event);
        if self.phase == Phase::Active && self.is_active_phase_over() {
            self.start_recovery();
        }
        true
    }

    fn is_active_phase_over(&self) -> bool {
        let length = self.scenario.run.length.0;
        if self.now < length || (self.now < length + SCRIPT_TIMEOUT && self.has_unfinished_script()) {
            return false;
        }
        self.inputs >= self.scenario.run.events || self.now >= 10 * length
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
            Event::Exit { node, incarnation } if self.is_alive(node, incarnation) => self.exit(node),
            Event::Boot { node, incarnation } if self.incarnation(node) == incarnation => self.boot(node),
            Event::DeliverToServer { conn } => self.deliver_to_server(conn),
            Event::DeliverToClient { conn } => self.deliver_to_client(conn),
            Event::WriteCredit { conn } => self.on_write_credit(conn),
            Event::ServerClose { conn } => self.on_server_close(conn),
            Event::DeviceAction { device, timer_generation } => self.on_device_action(device, timer_generation),
            Event::Reconnect { device, timer_generation } => self.reconnect(device, timer_generation),
            Event::Ping { device, conn } => self.on_ping_timer(device, conn),
            Event::ScenarioStep { index } => self.run_scenario_step(index),
            Event::SetToken { index } => self.set_pending_token(index),
            Event::PollRetriedCall { index } => self.poll_retried_call(index),
            Event::BackendAction { index } => self.on_backend_action(index),
            Event::OperatorAction => self.on_operator_action(),
            Event::RetentionAction => self.on_retention_action(),
            Event::ChangeMembers => self.change_random_members(),
            Event::ReconnectStorm { population } => self.on_reconnect_storm(population),
            Event::Resend { device, intent } => self.resend(device, intent),
            Event::Fault { index, is_end } => self.on_fault_event(index, is_end),
            Event::CrashDeadline { node, crash_id } => self.on_crash_deadline(node, crash_id),
            Event::RollingRestart { node, interval } => self.continue_rolling_restart(node, interval),
            Event::Check { stage } => self.run_check_stage(stage),
            Event::Dial { link } => self.dial(link),
            Event::LinkUp { link, session, side } => self.on_link_up(link, session, side),
            Event::LinkDown { link, session, side } => self.on_link_down(link, session, side),
            Event::LinkFrame { link, side, packet } => self.on_link_frame(link, side, packet),
            Event::LinkTimeout { link, session } => self.on_link_timeout(link, session),
            // Of an earlier process.
            Event::Turn { .. }
            | Event::Wake { .. }
            | Event::Arrive { .. }
            | Event::LoadDone { .. }
            | Event::SyncDone { .. }
            | Event::LazySync { .. }
            | Event::Exit { .. }
            | Event::Boot { .. } => {}
        }
    }

    pub(crate) fn schedule(&mut self, delay: u64, event: Event) {
        self.heap.push(self.now + delay, event);
    }

    /// Whether somebody wants to read what happens now.
    pub(crate) fn is_event_log_enabled(&self) -> bool {
        let within = |range: Option<(u64, u64)>, at| range.is_some_and(|(from, to)| (from..=to).contains(&at));
        within(self.options.event_log, self.now) || within(self.options.print, self.inputs)
    }

    /// A line of the story, behind the number of the last input and the time.
    pub(crate) fn log_event(&self, message: std::fmt::Arguments<'_>) {
        if self.is_event_log_enabled() {
            println!("{} {:.6}s {message}", self.inputs, self.now as f64 / 1e9);
        }
    }

    pub(crate) fn record_event(&mut self, event: HistoryEvent) {
        self.log_event(format_args!("{event:?}"));
        if self.options.oracles {
            self.history.events.push((self.now, event));
        }
    }

    pub(crate) fn report_violation(&mut self, invariant: &'static str, message: String) {
        self.log_event(format_args!("VIOLATION {invariant}: {message}"));
        if self.violations.len() < 20 {
            self.violations.push(Violation { invariant, at: self.now, message });
        }
    }

    /// What the calendar of a process shows, for timestamps.
    #[must_use]
    pub fn wall_ms(&self, n: usize) -> u64 {
        self.nodes[n].clock.now(self.now).wall.0
    }

    /// The range of true time a timeout of the core may be late or early by, given pauses.
    #[must_use]
    pub fn timeout_slack(&self) -> u64 {
        2 * SEC + self.history.pause_max
    }

    pub(crate) fn deliver_completion(&mut self, n: usize, shard: u8, op: OpId, completion: Completion) {
        self.deliver_input(n, shard, Input::Completed { op, completion });
    }
}

impl<M: SimStateMachine> World<M> {
    /// Adds the counters of the machines that still run.
    pub fn collect_coverage(&mut self) {
        self.collect_counters();
    }
}
