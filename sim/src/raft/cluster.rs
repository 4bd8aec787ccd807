//! The state and the event loop of a simulated cluster: its nodes, links, clients and event heap.
//!
//! The cluster has several Raft *groups*: one for the slot, which stores which channels exist, and one for each
//! channel. A *step* is the handling of one input by a replica of a group.
//!
//! The cluster runs a [`Plan`], whose *episodes* are faults with a start time and a duration.
//!
//! The sibling modules add more methods to [`Cluster`], such as fault injection and invariant checks.

use super::coverage::Coverage;
use super::disk::DurableState;
use super::ghost::Ghost;
use super::net::{Link, NetConditions};
use super::node::Node;
use super::plan::{Episode, Plan};
use super::slot::{Command, SlotState};
use super::workload::Client;
use super::{GroupNo, MS, NodeNo, SLOT, node_of};
use crate::hash::TraceHash;
use crate::heap::EventHeap;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use wukong_check::history::Violation;
use wukong_check::rng::Rng;
use wukong_core::ids::Position;
use wukong_core::raft::barrier::BarrierRound;
use wukong_core::raft::config::{Config, Replica};
use wukong_core::raft::group::{Input, Output};
use wukong_core::raft::journal::WriteToken;
use wukong_core::raft::message::Envelope;
use wukong_core::time::Instant;

/// A message of the barrier that a slot passes before it leaves a joint config (see [`super::operator`]).
#[derive(Clone, Copy, Debug)]
pub enum BarrierMessage {
    /// The slot leader asks a voter for the end of a channel's log.
    Request(BarrierRound, Replica),
    /// The voter reports the durable end of its log.
    Response(BarrierRound, Replica, Position),
}

/// Routing information of a message in flight.
#[derive(Clone, Copy, Debug)]
pub struct Header {
    /// Index of the link in [`Cluster::links`].
    pub link: u32,
    /// The link's connection number at send time. If the link is reset before the message arrives, the link's number no
    /// longer matches, and the message is dropped.
    pub connection: u32,
    /// The group that the message belongs to.
    pub group: u16,
    /// The generation of the group at the sender. It increases when a channel is deleted and created again.
    pub generation: u64,
}

/// An entry of the event heap.
#[derive(Clone, Debug)]
pub enum Event {
    /// A Raft message arrives at a node.
    Message {
        /// Routing information.
        header: Header,
        /// The message with its sender, destination and epoch.
        message: Box<Envelope>,
    },
    /// A barrier message arrives at a node.
    Barrier {
        /// Routing information.
        header: Header,
        /// The content of the message.
        message: BarrierMessage,
    },
    /// A disk sync completes.
    Synced {
        /// The node that started the sync.
        node: u16,
        /// The node's `boot_id` when the sync started. The event is ignored if the node has crashed since then.
        boot_id: u32,
    },
    /// A log read or a snapshot operation completes.
    Io {
        /// The node that started the operation.
        node: u16,
        /// The `load_id` of the replica that waits for the result. The event is ignored if that replica is gone.
        load_id: u64,
        /// The result.
        input: Box<Input>,
    },
    /// A node's timer fires.
    Timer {
        /// The node that armed the timer.
        node: u16,
        /// The node's `boot_id` when the timer was armed. The event is ignored if the node has crashed since then.
        boot_id: u32,
        /// The global time that the timer was armed for. The event is ignored if the timer was rearmed since.
        at: u64,
    },
    /// A pause ends, or a node restarts after a failed sync.
    Resume {
        /// The node to resume or restart.
        node: u16,
    },
    /// The client with this index takes its next step.
    Client(u32),
    /// The episode with this index in [`Cluster::episodes`] starts.
    StartEpisode(u32),
    /// The episode with this index in [`Cluster::episodes`] ends.
    EndEpisode(u32),
    /// Runs the periodic invariant checks and the simulated operator, which creates channels and changes the members of
    /// the slot. This event occurs every 250 ms.
    Check,
    /// The operator takes an extra step, because the slot has a new leader or config.
    Reconfigure,
}

/// Options that control how a plan is run.
#[derive(Clone, Copy, Debug)]
pub struct RunOptions {
    /// Inclusive range of simulated time, in milliseconds, in which events are printed. `None` prints nothing.
    pub print: Option<(u64, u64)>,
    /// Whether to compute the trace hash.
    pub trace: bool,
}

impl Default for RunOptions {
    fn default() -> Self {
        Self { print: None, trace: true }
    }
}

/// The complete state of one simulation run. A clone continues independently of the original.
///
/// Unless stated otherwise, times are in nanoseconds on the global simulated clock.
#[derive(Clone)]
pub struct Cluster {
    /// The plan that is being run.
    pub plan: Plan,
    /// The options of this run.
    pub options: RunOptions,
    /// The current global time.
    pub now: u64,
    /// Future events, ordered by time.
    pub heap: EventHeap<Event>,
    /// All nodes, indexed by [`NodeNo`].
    pub nodes: Vec<Node>,
    /// One directed link for each ordered pair of nodes, indexed by [`Self::link_index`].
    pub links: Vec<Link>,
    /// The current latency and fault rates of all links.
    pub net_conditions: NetConditions,
    /// Random stream for network latency and faults.
    pub net_rng: Rng,
    /// Random stream for disk latency and faults.
    pub disk_rng: Rng,
    /// Random stream for all other choices, such as clock drift and compaction.
    pub choice_rng: Rng,
    /// The simulated clients.
    pub clients: Vec<Client>,
    /// Number of active episodes that pause the clients. Clients start no operations while this number is above 0.
    pub client_pauses: u32,
    /// The nodes that should be the voters. The simulated operator reconfigures the slot to match.
    pub target_voters: Vec<NodeNo>,
    /// The slot's config at index 0.
    pub initial_config: Arc<Config>,
    /// All scheduled episodes.
    pub episodes: Vec<Episode>,
    /// Whether each entry of `episodes` is currently active.
    pub episode_active: Vec<bool>,
    /// The episodes that wait for their trigger, at most one for each kind of message.
    pub waiting_episodes: Vec<Episode>,
    /// All commands proposed to the slot so far. Entries of the slot's log refer to a command by its index here.
    pub commands: Vec<Command>,
    /// The content of each slot snapshot, by snapshot id.
    pub snapshots: BTreeMap<u64, Arc<SlotState>>,
    /// The ghost state: a global record of leaders and committed entries, which the replicas cannot see. The oracles
    /// check the replicas against it.
    pub ghost: Ghost,
    /// Coverage counters of this run.
    pub coverage: Coverage,
    /// Hash of the time, node and group of every replica input. It is used to check determinism.
    pub trace: TraceHash,
    /// The violations found so far, at most 16. The run stops after the event that causes the first one.
    pub violations: Vec<Violation>,
    /// Number of inputs handled by all replicas.
    pub inputs: u64,
    /// Start time of the current one-second window, and the value of `inputs` at that time. Used to detect message
    /// storms.
    rate_window: (u64, u64),
    /// Number of handled inputs that were messages with log entries.
    pub msgs_with_entries: u64,
    /// Inputs that the current step produced for replicas on the same node, and that wait to be handled.
    pub local_inputs: VecDeque<(NodeNo, GroupNo, Input)>,
    /// A buffer that [`Self::on_synced`] reuses to avoid allocations. For each group, it holds the generation and token
    /// of the last write in the completed sync.
    pub last_writes: Vec<Option<(u64, WriteToken)>>,
    /// A buffer for the outputs of a step, which is reused to avoid allocations.
    pub outputs: VecDeque<Output>,
    /// The epoch of the message that the current step handles, or `None` for another input.
    pub message_epoch: Option<wukong_core::ids::Epoch>,
    /// The commit index in the `Fetch` message that the current step handles, or `None` for another input.
    pub fetch_hw: Option<u64>,
    /// Whether the recovery phase has started. No new faults start in that phase.
    pub recovering: bool,
}

impl Cluster {
    /// Creates the cluster, starts all nodes, and schedules the clients and the plan's episodes.
    #[must_use]
    pub fn new(plan: Plan, options: RunOptions) -> Self {
        let groups = plan.channels + 1;
        let mut choice_rng = Rng::fork(plan.seed, "choice", 0);
        let nodes: Vec<Node> = (0..plan.nodes)
            .map(|n| {
                let drift = choice_rng.between(0, 2 * plan.drift_ppm) as i64 - plan.drift_ppm as i64;
                Node::new(n, groups, drift)
            })
            .collect();
        let mut cluster = Self {
            now: MS,
            heap: EventHeap::default(),
            links: vec![Link::default(); plan.nodes * plan.nodes],
            net_conditions: NetConditions { latency: plan.latency_us * 1_000, ..NetConditions::default() },
            net_rng: Rng::fork(plan.seed, "net", 0),
            disk_rng: Rng::fork(plan.seed, "disk", 0),
            choice_rng,
            clients: (0..plan.clients).map(|n| Client::new(plan.seed, n)).collect(),
            client_pauses: 0,
            target_voters: (0..plan.voters).collect(),
            initial_config: Arc::new(Config::with_voters(nodes[..plan.voters].iter().map(Node::me).collect())),
            episodes: Vec::new(),
            episode_active: Vec::new(),
            waiting_episodes: Vec::new(),
            commands: Vec::new(),
            snapshots: BTreeMap::new(),
            ghost: Ghost::default(),
            coverage: Coverage::default(),
            trace: TraceHash::default(),
            violations: Vec::new(),
            inputs: 0,
            rate_window: (0, 0),
            msgs_with_entries: 0,
            local_inputs: VecDeque::new(),
            last_writes: Vec::new(),
            outputs: VecDeque::new(),
            message_epoch: None,
            fetch_hw: None,
            recovering: false,
            nodes,
            options,
            plan,
        };
        cluster.boot();
        cluster
    }

    /// Starts all nodes and schedules the first events. Only the initial voters have a replica of the slot.
    fn boot(&mut self) {
        for n in 0..self.plan.nodes {
            let is_voter = n < self.plan.voters;
            self.nodes[n].durable[SLOT] = is_voter.then(|| DurableState::new(0, Arc::clone(&self.initial_config)));
            self.start(n);
        }
        for c in 0..self.plan.clients {
            let at = self.now + self.choice_rng.below(self.plan.think_ms.min(1_000) * MS);
            self.heap.push(at, Event::Client(c as u32));
        }
        self.schedule_episodes(self.plan.episodes.clone());
        self.heap.push(250 * MS, Event::Check);
    }

    /// Adds `episodes` to the run and schedules their starts.
    pub fn schedule_episodes(&mut self, episodes: Vec<Episode>) {
        for e in episodes {
            self.heap.push((e.at_ms * MS).max(self.now), Event::StartEpisode(self.episodes.len() as u32));
            self.episodes.push(e);
            self.episode_active.push(false);
        }
    }

    /// Returns the index in `links` of the link that carries messages from `from` to `to`.
    #[must_use]
    pub const fn link_index(&self, from: NodeNo, to: NodeNo) -> usize {
        from * self.plan.nodes + to
    }

    /// Reports a violation of `invariant` at the current time. Only the first 16 violations of a run are kept.
    pub fn report_violation(&mut self, invariant: &'static str, message: String) {
        if self.violations.len() < 16 {
            self.violations.push(Violation::new(invariant, self.now, message));
        }
    }

    /// Returns `true` if the current time is within [`RunOptions::print`].
    pub fn is_printing(&self) -> bool {
        self.options.print.is_some_and(|(from, to)| (from..=to).contains(&(self.now / MS)))
    }

    /// Prints `message` with the current time and the node number, if the time is within [`RunOptions::print`].
    pub fn print_event(&self, node: NodeNo, message: &dyn std::fmt::Display) {
        if self.is_printing() {
            println!("{:>10.3} n{node} {message}", self.now as f64 / MS as f64);
        }
    }

    /// Processes events up to the time `until`, or until an invariant is violated. In both cases, it then advances the
    /// clock to `until`.
    pub fn run_to(&mut self, until: u64) {
        while self.violations.is_empty() && self.heap.next_at().is_some_and(|at| at <= until) {
            let (at, event) = self.heap.pop().expect("the loop condition checked that the heap is not empty");
            // Detect message storms. A correct cluster never handles this many inputs in one second.
            let (window_start, inputs_before) = self.rate_window;
            if at > window_start + 1_000 * MS {
                self.rate_window = (at, self.inputs);
            } else if self.inputs > inputs_before + 400_000 {
                self.report_violation(
                    "storm",
                    format!("message storm: {} inputs within one second", self.inputs - inputs_before),
                );
            }
            self.now = at;
            self.handle_event(event);
            self.drain_local_inputs();
        }
        self.now = self.now.max(until);
    }

    fn handle_event(&mut self, event: Event) {
        match event {
            Event::Message { header, message } => self.on_message(header, message),
            Event::Barrier { header, message } => self.on_barrier_message(header, message),
            Event::Synced { node, boot_id } => self.on_synced(usize::from(node), boot_id),
            Event::Io { node, load_id, input } => self.on_io(usize::from(node), load_id, input),
            Event::Reconfigure => (0..self.plan.nodes).for_each(|n| self.reconfigure_slot(n)),
            Event::Timer { node, boot_id, at } => self.on_timer(usize::from(node), boot_id, at),
            Event::Resume { node } => self.resume(usize::from(node)),
            Event::Client(c) => self.step_client(c as usize),
            Event::StartEpisode(e) => self.start_episode(e as usize),
            Event::EndEpisode(e) => self.end_episode(e as usize),
            Event::Check => {
                self.check_all();
                self.run_operator();
                self.write_past_deposed_leader();
                for n in 0..self.plan.nodes {
                    (1..=self.plan.channels).for_each(|g| self.distribute(n, g));
                    self.maybe_evict_channels(n, 500);
                }
                self.heap.push(self.now + 250 * MS, Event::Check);
            }
        }
    }

    /// If `node` is paused, reschedules the event for the end of the pause and returns `true`.
    pub fn defer_if_paused(&mut self, node: NodeNo, event: impl FnOnce() -> Event) -> bool {
        let until = self.nodes[node].paused_until;
        if until > self.now {
            self.heap.push(until, event());
            return true;
        }
        false
    }

    fn on_timer(&mut self, n: NodeNo, boot_id: u32, at: u64) {
        if !self.nodes[n].alive || self.nodes[n].boot_id != boot_id || self.nodes[n].timer_at != at {
            return;
        }
        if self.defer_if_paused(n, || Event::Timer { node: n as u16, boot_id, at }) {
            return;
        }
        self.nodes[n].timer_at = u64::MAX;
        self.nodes[n].timer_local_at = Instant::NEVER;
        let local_now = self.nodes[n].local_time(self.now);
        for g in 0..self.nodes[n].groups.len() {
            if self.nodes[n].deadlines[g] <= local_now {
                self.step(n, g, Input::Tick);
                self.check_deadline(n, g, local_now);
            }
        }
        self.arm_timer(n);
    }

    /// Arms the node's timer for its earliest deadline, unless the timer is already armed for that time or earlier.
    pub fn arm_timer(&mut self, n: NodeNo) {
        let node = &self.nodes[n];
        if !node.alive {
            return;
        }
        let deadline = node.deadline();
        if deadline >= node.timer_local_at {
            return;
        }
        let at = node.global_time(deadline).max(self.now + 1);
        if at < node.timer_at {
            let boot_id = node.boot_id;
            self.nodes[n].timer_at = at;
            self.nodes[n].timer_local_at = deadline;
            self.heap.push(at, Event::Timer { node: n as u16, boot_id, at });
        }
    }

    /// Returns the node that holds replica `r`, or `None` if the disk that held the replica was wiped.
    #[must_use]
    pub fn locate(&self, r: Replica) -> Option<NodeNo> {
        let n = node_of(r);
        (n < self.nodes.len() && self.nodes[n].me() == r).then_some(n)
    }

    /// Returns `true` if node `n` is alive and not paused.
    #[must_use]
    pub fn is_running(&self, n: NodeNo) -> bool {
        self.nodes[n].alive && self.nodes[n].paused_until <= self.now
    }

    /// Returns `true` if node `n` is alive and has a replica of group `g` in memory.
    #[must_use]
    pub fn has_replica(&self, n: NodeNo, g: GroupNo) -> bool {
        self.nodes[n].alive && self.nodes[n].groups[g].is_some()
    }
}
