//! The world: nodes, links, clients, and the heap of what happens next.

use super::coverage::Coverage;
use super::ghost::Ghost;
use super::net::{Link, NetConditions};
use super::node::Node;
use super::plan::{Episode, Plan};
use super::recorder::{FactId, FactKind, NO_FACT, Recorder};
use super::slot::SlotState;
use super::workload::Client;
use super::{GroupNo, MS, NodeNo, SLOT, node_of};
use crate::hash::TraceHash;
use crate::heap::EventHeap;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use wukong_check::history::Violation;
use wukong_check::rng::Rng;
use wukong_core::ids::Incarnation;
use wukong_core::mutants::RaftMutant;
use wukong_core::raft::config::{Config, Replica};
use wukong_core::raft::group::{Input, Report};
use wukong_core::raft::journal::WriteToken;
use wukong_core::raft::message::Envelope;
use wukong_core::store::rows::Assignment;
use wukong_core::tables::assignment::AssignCommand;
use wukong_core::time::Instant;

/// What nodes say to each other beside the groups' own messages.
#[derive(Clone, Debug)]
pub enum Control {
    Assign(Arc<Assignment>),
    Handover(Replica),
    Report(Report, Replica),
    /// A node is alive, in this incarnation.
    Ping(Incarnation),
}

/// Which way something went, and for which group.
#[derive(Clone, Copy, Debug)]
pub struct Header {
    pub link: u32,
    pub connection: u32,
    pub group: u16,
    /// The fact that sent it, where the run is recorded.
    pub cause: FactId,
    pub generation: u64,
}

/// What happens.
#[derive(Clone, Debug)]
pub enum Event {
    Message { header: Header, message: Box<Envelope> },
    Control { header: Header, control: Control },
    Synced { node: u16, boot_id: u32 },
    Timer { node: u16, boot_id: u32, at: u64 },
    Resume { node: u16 },
    Client(u32),
    StartEpisode(u32),
    EndEpisode(u32),
    Ping { node: u16, boot_id: u32 },
    Check,
}

/// How to run a plan.
#[derive(Clone, Copy, Debug)]
pub struct RunOptions {
    pub mutant: Option<RaftMutant>,
    pub oracles: bool,
    /// Print what happens from this many ms on, to that many.
    pub print: Option<(u64, u64)>,
    /// Keep a hash of everything.
    pub trace: bool,
    /// Remember what happened and why (`explain.rs`).
    pub record: bool,
}

impl Default for RunOptions {
    fn default() -> Self {
        Self { mutant: None, oracles: true, print: None, trace: true, record: false }
    }
}

/// See the module.
#[derive(Clone)]
pub struct Cluster {
    pub plan: Plan,
    pub options: RunOptions,
    pub now: u64,
    pub heap: EventHeap<Event>,
    pub nodes: Vec<Node>,
    pub links: Vec<Link>,
    pub net_conditions: NetConditions,
    pub net_rng: Rng,
    pub disk_rng: Rng,
    pub choice_rng: Rng,
    pub clients: Vec<Client>,
    pub client_pauses: u32,
    /// Nodes that are to vote: in the slot, and in each channel.
    pub target_voters: Vec<Vec<NodeNo>>,
    /// Those of the plan, and of its branches that were taken.
    pub episodes: Vec<Episode>,
    /// Episodes in force.
    pub episode_active: Vec<bool>,
    pub branches_taken: usize,
    pub commands: Vec<(GroupNo, AssignCommand)>,
    /// States behind snapshot ids.
    pub snapshots: BTreeMap<u64, Arc<SlotState>>,
    pub ghost: Ghost,
    /// What stores had that are gone: generation and durable end of each group.
    pub wiped_log_ends: BTreeMap<(Replica, GroupNo), (u64, wukong_core::ids::Position)>,
    pub coverage: Coverage,
    pub trace: TraceHash,
    pub violations: Vec<Violation>,
    /// Inputs handled by replicas.
    pub inputs: u64,
    /// When a second began, and how many had been handled by then.
    rate_window: (u64, u64),
    /// Of them, messages with entries.
    pub msgs_with_entries: u64,
    pub ops_started: u64,
    /// Inputs of replicas that this step caused on the same node.
    pub local_inputs: VecDeque<(NodeNo, GroupNo, FactId, Input)>,
    /// Last write of each group in the sync that completes.
    pub last_writes: Vec<Option<(u64, WriteToken)>>,
    /// The step in progress handles a fetch.
    pub handling_fetch: bool,
    pub recovering: bool,
    /// What happened and why, where the run is recorded.
    pub recorder: Option<Box<Recorder>>,
}

impl Cluster {
    #[must_use]
    pub fn new(plan: Plan, options: RunOptions) -> Self {
        let groups = plan.channels + 1;
        let mut choice_rng = Rng::fork(plan.seed, "choice", 0);
        let nodes: Vec<Node> = (0..plan.nodes)
            .map(|n| {
                let drift = choice_rng.between(0, 2 * plan.drift_ppm) as i64 - plan.drift_ppm as i64;
                Node::new(n, plan.nodes, groups, drift)
            })
            .collect();
        let mut cluster = Self {
            now: MS,
            heap: EventHeap::default(),
            links: vec![Link::default(); plan.nodes * plan.nodes],
            net_conditions: NetConditions {
                latency: plan.latency_us * 1_000,
                loss_rate: 0,
                duplicate_rate: 0,
                reorder: false,
            },
            net_rng: Rng::fork(plan.seed, "net", 0),
            disk_rng: Rng::fork(plan.seed, "disk", 0),
            choice_rng,
            clients: (0..plan.clients).map(|n| Client::new(plan.seed, n)).collect(),
            client_pauses: 0,
            target_voters: vec![(0..plan.voters).collect(); groups],
            episodes: Vec::new(),
            episode_active: Vec::new(),
            branches_taken: 0,
            commands: Vec::new(),
            snapshots: BTreeMap::new(),
            ghost: Ghost::default(),
            wiped_log_ends: BTreeMap::new(),
            coverage: Coverage::default(),
            trace: TraceHash::default(),
            violations: Vec::new(),
            inputs: 0,
            rate_window: (0, 0),
            msgs_with_entries: 0,
            ops_started: 0,
            local_inputs: VecDeque::new(),
            last_writes: Vec::new(),
            handling_fetch: false,
            recovering: false,
            recorder: options.record.then(Box::default),
            nodes,
            options,
            plan,
        };
        cluster.boot();
        cluster
    }

    fn boot(&mut self) {
        let voters: Vec<Replica> = (0..self.plan.voters).map(|n| self.nodes[n].me()).collect();
        let config = Arc::new(Config::with_voters(voters));
        for n in 0..self.plan.nodes {
            self.nodes[n].durable[SLOT] = Some(super::disk::DurableState::new(0, Arc::clone(&config)));
            self.start(n);
        }
        for c in 0..self.plan.clients {
            let at = self.now + self.choice_rng.around(self.plan.think_ms * MS);
            self.heap.push(at, Event::Client(c as u32));
        }
        self.schedule_episodes(self.plan.episodes.clone());
        self.heap.push(250 * MS, Event::Check);
    }

    fn schedule_episodes(&mut self, episodes: Vec<Episode>) {
        for e in episodes {
            self.heap.push((e.at_ms * MS).max(self.now), Event::StartEpisode(self.episodes.len() as u32));
            self.episodes.push(e);
            self.episode_active.push(false);
        }
    }

    /// Takes the branches of the plan that are due: from here on draws are others, and there are more faults.
    fn take_due_branches(&mut self) {
        while let Some(b) = self.plan.branches.get(self.branches_taken).filter(|b| b.event <= self.inputs).cloned() {
            self.branches_taken += 1;
            self.net_rng = Rng::fork(b.seed, "net", 1);
            self.disk_rng = Rng::fork(b.seed, "disk", 1);
            self.choice_rng = Rng::fork(b.seed, "choice", 1);
            for (n, c) in self.clients.iter_mut().enumerate() {
                c.rng = Rng::fork(b.seed, "client", n as u64);
            }
            self.schedule_episodes(b.episodes);
        }
    }

    #[must_use]
    pub const fn link_index(&self, from: NodeNo, to: NodeNo) -> usize {
        from * self.plan.nodes + to
    }

    pub fn report_violation(&mut self, invariant: &'static str, message: String) {
        self.report_violation_with_facts(invariant, message, &[]);
    }

    /// The same, and whose deeds contradict each other.
    pub fn report_violation_with_facts(&mut self, invariant: &'static str, message: String, related: &[FactKind]) {
        if self.violations.len() < 16 {
            self.record_failure(related);
            self.violations.push(Violation { at: self.now, invariant, message });
        }
    }

    pub fn is_printing(&self) -> bool {
        self.options.print.is_some_and(|(from, to)| (from..=to).contains(&(self.now / MS)))
    }

    pub fn print_event(&self, node: NodeNo, message: &dyn std::fmt::Display) {
        if self.is_printing() {
            println!("{:>10.3} n{node} {message}", self.now as f64 / MS as f64);
        }
    }

    /// Runs until `until`, or until something is violated.
    pub fn run_to(&mut self, until: u64) {
        if self.run_until(until, u64::MAX) {
            self.now = self.now.max(until);
        }
    }

    /// Runs until `until`, or so many inputs were handled, or something is violated. True: `until` it is.
    pub fn run_until(&mut self, until: u64, inputs_max: u64) -> bool {
        while self.violations.is_empty() && self.heap.next_at().is_some_and(|at| at <= until) {
            if self.inputs >= inputs_max {
                return false;
            }
            if self.branches_taken < self.plan.branches.len() {
                self.take_due_branches();
            }
            let (at, event) = self.heap.pop().expect("just seen");
            // Messages that breed messages: nothing legal handles so much in so little time.
            let (window_start, inputs_before) = self.rate_window;
            if at > window_start + 1_000 * MS {
                self.rate_window = (at, self.inputs);
            } else if self.inputs > inputs_before + 400_000 {
                self.report_violation("storm", format!("{} inputs within a second", self.inputs - inputs_before));
            }
            self.now = at;
            self.handle_event(event);
            self.drain_local_inputs();
        }
        true
    }

    fn handle_event(&mut self, event: Event) {
        self.set_cause(NO_FACT);
        match event {
            Event::Message { header, message } => self.on_message(header, message),
            Event::Control { header, control } => self.on_control(header, control),
            Event::Synced { node, boot_id } => self.on_synced(usize::from(node), boot_id),
            Event::Timer { node, boot_id, at } => self.on_timer(usize::from(node), boot_id, at),
            Event::Resume { node } => self.resume(usize::from(node)),
            Event::Client(c) => self.step_client(c as usize),
            Event::StartEpisode(e) => self.start_episode(e as usize),
            Event::EndEpisode(e) => self.end_episode(e as usize),
            Event::Ping { node, boot_id } => self.send_ping(usize::from(node), boot_id),
            Event::Check => {
                self.check_all();
                self.run_operator();
                self.heap.push(self.now + 250 * MS, Event::Check);
            }
        }
    }

    /// A process does nothing while it is paused: what comes waits.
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
                self.set_cause_to_timer(n, g);
                self.step(n, g, Input::Tick);
                self.check_deadline(n, g, local_now);
            }
        }
        self.tick_controllers(n);
        self.arm_timer(n);
    }

    /// Schedules the node's next timer.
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

    /// The node on which a replica lives now; None: that store is gone.
    #[must_use]
    pub fn locate(&self, r: Replica) -> Option<NodeNo> {
        let n = node_of(r);
        (n < self.nodes.len() && self.nodes[n].me() == r).then_some(n)
    }

    /// Whether something of group `g` runs at node `n`.
    #[must_use]
    pub fn has_replica(&self, n: NodeNo, g: GroupNo) -> bool {
        self.nodes[n].alive && self.nodes[n].groups[g].is_some()
    }
}
