//! A bounded model checker for one group of three replicas.
//!
//! Within small bounds (a few epochs and entries, one crash), the search tries every order of message deliveries, write
//! completions, timers and crashes. Every state is checked by the oracles that do not depend on time. Message loss is
//! modeled by never delivering a message. Time advances only when a timer fires.
//!
//! The group is either *elected* (the slot, which elects its own leader) or *assigned* (a channel, whose leader is
//! chosen by the slot leader). To recognize states that it has already visited, the search compares *digests*. A digest
//! is a hash of the `Debug` text of a replica or a message.

use super::cluster::{Cluster, Control, Event, RunOptions};
use super::coverage::Coverage;
use super::plan::Plan;
use super::{GroupNo, NodeNo, SLOT, replica};
use crate::hash::TraceHash;
use std::collections::{HashSet, VecDeque};
use std::fmt::Write;
use std::sync::Arc;
use wukong_check::history::Violation;
use wukong_core::raft::group::{Input, Role};
use wukong_core::raft::message::Message;
use wukong_core::slot::control::Controller;
use wukong_core::store::rows::Assignment;
use wukong_core::tables::assignment::{AssignCommand, reduce};
use wukong_core::time::Instant;

/// Number of replicas in the group.
const REPLICAS: usize = 3;
/// The node that acts as slot leader when the group is an assigned channel group. This node holds no replica and never
/// fails.
const SLOT_LEADER: NodeNo = REPLICAS;
/// Number of queued states above which the search switches from breadth-first to depth-first, to limit memory use.
const QUEUE_MAX: usize = 60_000;

/// Limits on what can happen in one execution, that is, on one path from the initial state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Bounds {
    /// The highest epoch that a replica may reach.
    pub epochs: u64,
    /// Maximum number of proposed entries.
    pub entries: u8,
    /// Maximum number of crashes.
    pub crashes: u8,
    /// Maximum number of elections, started by a timeout or by the slot leader.
    pub elections: u8,
    /// Maximum number of timer ticks that do not start an election, such as those for heartbeats, retries and
    /// quiescence (stopping the timers of an idle group).
    pub ticks: u8,
    /// Maximum number of reads.
    pub reads: u8,
    /// If `true`, the search starts with node 0 as leader of epoch 1 and no messages in flight. If `false`, it starts
    /// right after boot.
    pub start_with_leader: bool,
}

impl Default for Bounds {
    fn default() -> Self {
        Self { epochs: 2, entries: 1, crashes: 1, elections: 1, ticks: 0, reads: 0, start_with_leader: true }
    }
}

/// A transition from one state to the next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Delivers the in-flight message with this index.
    Deliver(u16),
    /// Makes the oldest pending write of this node durable.
    Sync(u8),
    /// Fires the timer of this node.
    FireTimer(u8),
    /// Proposes one entry on this node.
    Propose(u8),
    /// Starts a read on this node.
    Read(u8),
    /// Crashes and restarts a node. The fields are the node and the number of its pending writes that survive.
    Crash(u8, u8),
    /// Makes the slot leader start an election for the channel.
    Elect,
}

/// The statistics and the verdict of a search.
#[derive(Clone, Debug, Default)]
pub struct SearchResult {
    /// Number of distinct states visited.
    pub states: u64,
    /// Number of transitions tried.
    pub steps: u64,
    /// Number of actions on the longest path to a state whose successors were tried.
    pub depth: u32,
    /// `false` if the search stopped at the state limit. Only meaningful if there is no violation.
    pub complete: bool,
    /// The first violation found, with a description of each action that leads to it.
    pub violation: Option<(Violation, Vec<String>)>,
}

/// One state in the search graph.
#[derive(Clone)]
struct SearchState {
    cluster: Cluster,
    group: GroupNo,
    /// Undelivered messages, each with its digest.
    in_flight: Vec<(u64, Event)>,
    limits: Bounds,
    /// The part of `limits` that this path has not used yet.
    remaining: Bounds,
    /// Number of entries of `cluster.commands` (changes to the channel's assignment) that the slot leader has applied.
    applied: usize,
    /// Cached digest of each replica's state.
    digests: [u64; REPLICAS],
}

/// Returns a plan without clients or faults. An assigned group needs one extra node as its slot leader.
fn base_plan(assigned: bool) -> Plan {
    let plan = Plan::generate(1, 0);
    let (nodes, channels) = if assigned { (REPLICAS + 1, 1) } else { (REPLICAS, 0) };
    Plan { nodes, voters: REPLICAS, channels, clients: 0, drift_ppm: 0, episodes: Vec::new(), ..plan }
}

/// Hashes the `Debug` text of a value so that equivalent states get the same hash.
///
/// The RNG state is skipped. Each `Instant` is reduced to one of five classes: never, far future, near future, near
/// past or far past. "Near" means within one election timeout of `now`.
fn digest(text: &str, now: u64) -> u64 {
    const ELECTION_TIMEOUT: u64 = 1_000 * super::MS;
    let mut hasher = TraceHash::default();
    let rng_offset = text.find("rng: ").map_or(text.len(), |at| at + 5);
    let (head, tail) = text.split_at(rng_offset);
    for mut rest in [head, tail.trim_start_matches(|c: char| c.is_ascii_digit())] {
        while let Some(at) = rest.find("Instant(").map(|at| at + 8) {
            hasher.add_bytes(&rest.as_bytes()[..at]);
            let digits = rest[at..].bytes().take_while(u8::is_ascii_digit).count();
            let time: u64 = rest[at..at + digits].parse().unwrap_or(0);
            hasher.add_u64(match time {
                u64::MAX => 0,
                t if t > now + ELECTION_TIMEOUT => 1,
                t if t > now => 2,
                t if t + ELECTION_TIMEOUT > now => 3,
                _ => 4,
            });
            rest = &rest[at + digits..];
        }
        hasher.add_bytes(rest.as_bytes());
    }
    hasher.value()
}

impl SearchState {
    fn new(assigned: bool, bounds: Bounds) -> Self {
        let mut cluster = Cluster::new(base_plan(assigned), RunOptions { trace: false, ..RunOptions::default() });
        let group = usize::from(assigned);
        if assigned {
            for node in &mut cluster.nodes {
                (node.durable[SLOT], node.groups[SLOT]) = (None, None);
                node.deadlines[SLOT] = Instant::NEVER;
                node.disk.queue.clear();
            }
            let voters = (0..REPLICAS).map(|n| replica(n, 0)).collect();
            let create = AssignCommand::Create {
                voters,
                leader: replica(0, 0),
                incarnation: cluster.nodes[0].incarnation(),
                skipped: 0,
            };
            cluster.nodes[SLOT_LEADER].controllers_active = true;
            cluster.commands.push((group, create));
        }
        let mut state = Self {
            cluster,
            group,
            in_flight: Vec::new(),
            limits: bounds,
            remaining: bounds,
            applied: 0,
            digests: [0; REPLICAS],
        };
        state.apply_commands();
        state.collect_messages();
        (0..REPLICAS).for_each(|n| state.update_digest(n));
        if bounds.start_with_leader {
            state.elect_initial_leader();
        }
        state
    }

    /// Makes node 0 the leader, and then completes all writes and delivers all messages.
    fn elect_initial_leader(&mut self) {
        if self.group == SLOT {
            self.remaining.elections += 1;
            self.apply(Action::FireTimer(0));
        }
        loop {
            let node_with_writes = (0..REPLICAS).find(|n| !self.cluster.nodes[*n].disk.queue.is_empty());
            let next = if self.in_flight.is_empty() { None } else { Some(Action::Deliver(0)) };
            let Some(action) = node_with_writes.map(|n| Action::Sync(n as u8)).or(next) else { break };
            self.apply(action);
        }
        assert!(self.is_leader(0), "n0 must be the leader after the initial election");
        self.remaining = self.limits;
    }

    /// Applies the proposed slot commands on the slot leader immediately, without replicating them.
    fn apply_commands(&mut self) {
        while let Some((group, command)) = self.cluster.commands.get(self.applied).cloned() {
            self.applied += 1;
            let old = self.cluster.nodes[SLOT_LEADER].slot.assignments.get(&group).cloned();
            let next = reduce(old.as_deref(), &command, self.applied as u64).map(Arc::new);
            let Some(a) = next.clone().or(old) else { continue };
            if next.is_some() {
                self.cluster.check_assignment(group, Some(&a), &command);
                self.cluster.ghost.assignments.insert(group, Arc::clone(&a));
                self.cluster.nodes[SLOT_LEADER].slot.assignments.insert(group, Arc::clone(&a));
            }
            self.notify_controller(group, a);
        }
    }

    fn notify_controller(&mut self, group: GroupNo, a: Arc<Assignment>) {
        let local_now = self.cluster.nodes[SLOT_LEADER].local_time(self.cluster.now);
        match self.cluster.nodes[SLOT_LEADER].controllers.get_mut(&group) {
            Some(c) => c.on_assignment(local_now, a),
            None => {
                let c = Controller::new(local_now, a);
                self.cluster.nodes[SLOT_LEADER].controllers.insert(group, c);
            }
        }
        self.cluster.drain_controller(SLOT_LEADER, group);
    }

    /// Moves the sent messages from the event heap to `in_flight`. All other events are discarded, because the search
    /// decides what happens next.
    fn collect_messages(&mut self) {
        self.cluster.drain_local_inputs();
        while let Some((_, event)) = self.cluster.heap.pop() {
            let text = match &event {
                Event::Message { header, message } => format!("{}{message:?}", header.link),
                Event::Control { header, control } => {
                    // Pings are not modeled. Reports are broadcast, but only the copy for the slot leader matters.
                    let is_report = matches!(control, Control::Report(..));
                    if matches!(control, Control::Ping(_))
                        || is_report && header.link as usize % (REPLICAS + 1) != SLOT_LEADER
                    {
                        continue;
                    }
                    format!("{}{control:?}", header.link)
                }
                _ => continue,
            };
            let hash = digest(&text, self.cluster.now);
            // Keep only one copy of identical messages. A second copy would only repeat the effect of the first.
            if !self.in_flight.iter().any(|(h, _)| *h == hash) {
                self.in_flight.push((hash, event));
            }
        }
        self.cluster.coverage = Coverage::default();
        let mut in_flight = std::mem::take(&mut self.in_flight);
        in_flight.retain(|(_, event)| !self.is_stale(event));
        self.in_flight = in_flight;
    }

    /// Returns `true` if a message can no longer have any effect, because the epoch or election that it belongs to is
    /// over.
    fn is_stale(&self, event: &Event) -> bool {
        let Event::Message { message: m, .. } = event else { return false };
        let state_of = |r| {
            let n = super::node_of(r);
            self.cluster
                .nodes
                .get(n)
                .and_then(|x| Some((x.durable[self.group].as_ref()?, x.groups[self.group].as_ref()?)))
        };
        let Some((disk, live)) = state_of(m.to) else { return false };
        match &m.message {
            Message::PreVoteResp { next_epoch, granted: true, .. } => *next_epoch <= disk.epoch,
            Message::PreVoteResp { next_epoch, .. } => *next_epoch <= disk.epoch && m.epoch <= disk.epoch,
            Message::PreVoteReq { next_epoch, .. } => {
                // The sender has already reached the epoch that it asked about. The destination's epoch is not higher,
                // so the sender would learn nothing from the response.
                state_of(m.from)
                    .is_some_and(|(sender_disk, _)| *next_epoch <= sender_disk.epoch && disk.epoch <= sender_disk.epoch)
            }
            Message::VoteResp { .. } if m.epoch == live.raft.epoch() && disk.epoch == m.epoch => {
                live.raft.role() != Role::Candidate
            }
            other => m.epoch < disk.epoch && !other.expects_response(),
        }
    }

    /// Recomputes the digest of node `n` from its replica, durable state and pending writes.
    fn update_digest(&mut self, n: NodeNo) {
        let node = &self.cluster.nodes[n];
        let g = self.group;
        let mut text = String::with_capacity(4_096);
        let raft = node.groups[g].as_ref().map(|l| (l.generation, &l.raft));
        write!(text, "{} {raft:?} {:?} {:?}", node.incarnation, node.durable[g], node.disk.queue)
            .expect("writing to a String cannot fail");
        self.digests[n] = digest(&text, self.cluster.now);
    }

    fn hash(&self) -> u64 {
        let mut hasher = TraceHash::default();
        self.digests.iter().for_each(|d| hasher.add_u64(*d));
        // Use a sum, so that the hash does not depend on the order of the messages.
        hasher.add_u64(self.in_flight.iter().fold(0, |sum: u64, (h, _)| sum.wrapping_add(h.wrapping_mul(h | 1))));
        let remaining = &self.remaining;
        hasher.add_u64(
            u64::from(remaining.entries) | u64::from(remaining.crashes) << 8 | u64::from(remaining.elections) << 16,
        );
        hasher.add_u64(u64::from(remaining.ticks) | u64::from(remaining.reads) << 8);
        let mut text = String::with_capacity(1_024);
        write!(text, "{:?}", self.cluster.ghost.groups).expect("writing to a String cannot fail");
        if self.group != SLOT {
            write!(text, "{:?}", self.cluster.nodes[SLOT_LEADER].controllers).expect("writing to a String cannot fail");
        }
        hasher.add_u64(digest(&text, self.cluster.now));
        hasher.value()
    }

    fn is_leader(&self, n: NodeNo) -> bool {
        self.cluster.nodes[n].groups[self.group].as_ref().is_some_and(|l| l.raft.role() == Role::Leader)
    }

    fn enabled_actions(&self) -> Vec<Action> {
        let mut actions: Vec<Action> = (0..self.in_flight.len()).map(|i| Action::Deliver(i as u16)).collect();
        for n in 0..REPLICAS {
            let node = &self.cluster.nodes[n];
            let writes = node.disk.queue.len();
            let has_replica = node.groups[self.group].is_some();
            if writes > 0 {
                actions.push(Action::Sync(n as u8));
            }
            if self.remaining.crashes > 0 && has_replica {
                actions.extend((0..=writes).map(|surviving| Action::Crash(n as u8, surviving as u8)));
            }
            // The replicas are interchangeable, so the first election need not be tried on each of them. Until that
            // election, only the timer of node 0 may fire. If node 0 is the initial leader, the timer of node 1 may
            // fire too.
            let is_first_election = self.group == SLOT && self.remaining.elections == self.limits.elections;
            let may_be_first = n == 0 || self.limits.start_with_leader && n == 1;
            let timer_budget =
                if self.is_leader(n) { self.remaining.ticks } else { self.remaining.ticks + self.remaining.elections };
            if node.deadlines[self.group] != Instant::NEVER && timer_budget > 0 && (may_be_first || !is_first_election)
            {
                actions.push(Action::FireTimer(n as u8));
            }
            if self.remaining.entries > 0 && self.is_leader(n) {
                actions.push(Action::Propose(n as u8));
            }
            if self.remaining.reads > 0 && self.is_leader(n) {
                actions.push(Action::Read(n as u8));
            }
        }
        if self.group != SLOT && self.remaining.elections > 0 {
            actions.push(Action::Elect);
        }
        actions
    }

    /// Applies `action` and checks the new state. Returns `false` if the action exceeds the bounds, in which case the
    /// caller must discard the state. Violations are added to `cluster.violations`.
    fn apply(&mut self, action: Action) -> bool {
        let g = self.group;
        let touched = match action {
            Action::Deliver(i) => {
                let (_, event) = self.in_flight.remove(usize::from(i));
                match event {
                    Event::Message { header, message } => {
                        let to = header.link as usize % self.cluster.plan.nodes;
                        self.cluster.on_message(header, message);
                        to
                    }
                    Event::Control { header, control } => {
                        let to = header.link as usize % self.cluster.plan.nodes;
                        self.cluster.on_control(header, control);
                        to
                    }
                    _ => return false,
                }
            }
            Action::Sync(n) => {
                let n = usize::from(n);
                self.cluster.nodes[n].disk.syncing = 1;
                let boot_id = self.cluster.nodes[n].boot_id;
                self.cluster.on_synced(n, boot_id);
                self.cluster.nodes[n].disk.syncing = 0;
                n
            }
            Action::FireTimer(n) => {
                if !self.fire_timer(usize::from(n)) {
                    return false;
                }
                usize::from(n)
            }
            Action::Propose(n) => {
                self.remaining.entries -= 1;
                self.cluster.propose(usize::MAX, usize::from(n), g, 1);
                usize::from(n)
            }
            Action::Read(n) => {
                self.remaining.reads -= 1;
                let op = self.cluster.start_operation(usize::MAX, usize::from(n), g, true, 0);
                self.cluster.step(usize::from(n), g, Input::Read { ctx: op });
                usize::from(n)
            }
            Action::Crash(n, surviving) => {
                self.remaining.crashes -= 1;
                self.crash(usize::from(n), usize::from(surviving));
                usize::from(n)
            }
            Action::Elect => {
                self.remaining.elections -= 1;
                let local_now = self.cluster.nodes[SLOT_LEADER].local_time(self.cluster.now);
                if let Some(c) = self.cluster.nodes[SLOT_LEADER].controllers.get_mut(&g) {
                    c.elect(local_now);
                }
                self.cluster.drain_controller(SLOT_LEADER, g);
                SLOT_LEADER
            }
        };
        self.apply_commands();
        self.collect_messages();
        let epoch = |n: &super::node::Node| n.groups[g].as_ref().map_or(0, |l| l.raft.epoch().0);
        if self.cluster.nodes.iter().map(epoch).max() > Some(self.remaining.epochs) {
            return false;
        }
        // A timer can advance the clock, and every digest depends on the current time.
        if matches!(action, Action::FireTimer(_) | Action::Crash(..)) {
            (0..REPLICAS).for_each(|n| self.update_digest(n));
        } else if touched < REPLICAS {
            self.update_digest(touched);
        }
        self.cluster.check_group(g);
        true
    }

    /// Advances the clock to the deadline of node `n` and ticks its replica. Returns `false` if this exceeds the limit
    /// on elections or ticks.
    fn fire_timer(&mut self, n: NodeNo) -> bool {
        let was_leader = self.is_leader(n);
        let deadline = self.cluster.nodes[n].deadlines[self.group];
        self.cluster.now = self.cluster.now.max(self.cluster.nodes[n].global_time(deadline));
        self.cluster.step(n, self.group, Input::Tick);
        let is_candidate = |l: &super::node::LiveReplica| matches!(l.raft.role(), Role::PreCandidate | Role::Candidate);
        let campaigned = !was_leader && self.cluster.nodes[n].groups[self.group].as_ref().is_some_and(is_candidate);
        let budget = if campaigned { &mut self.remaining.elections } else { &mut self.remaining.ticks };
        let within_budget = *budget > 0;
        *budget = budget.saturating_sub(1);
        within_budget
    }

    /// Crashes and restarts node `n`. The first `surviving` of its pending writes become durable.
    fn crash(&mut self, n: NodeNo, surviving: usize) {
        let links = self.cluster.links.clone();
        let node = &mut self.cluster.nodes[n];
        let writes = std::mem::take(&mut node.disk.queue);
        for w in writes.into_iter().take(surviving) {
            if let Some(d) = node.durable[w.group].as_mut().filter(|d| d.generation == w.generation) {
                d.apply(w.ops);
            }
        }
        self.cluster.crash(n);
        // Undo the random link resets of the crash, so that the messages in flight can still be delivered.
        self.cluster.links = links;
        self.cluster.start(n);
        if self.group != SLOT {
            // Pings are not modeled, so give the slot leader the new incarnation directly.
            self.cluster.nodes[SLOT_LEADER].last_pings[n] = (self.cluster.now, self.cluster.nodes[n].incarnation);
        }
    }

    fn describe(&self, action: Action) -> String {
        match action {
            Action::Deliver(i) => match &self.in_flight[usize::from(i)].1 {
                Event::Message { message, .. } => {
                    let (from, to) = (super::node_of(message.from), super::node_of(message.to));
                    format!("n{to} <- n{from} {}", super::recorder::describe_message(message))
                }
                Event::Control { header, control } => {
                    let to = header.link as usize % self.cluster.plan.nodes;
                    let description: String = format!("{control:?}").chars().take(70).collect();
                    format!("n{to} <- {description}")
                }
                _ => String::new(),
            },
            Action::Sync(n) => format!("n{n} syncs its oldest write"),
            Action::FireTimer(n) => format!("n{n} timer fires"),
            Action::Propose(n) => format!("n{n} proposes an entry"),
            Action::Read(n) => format!("n{n} starts a read"),
            Action::Crash(n, surviving) => format!("n{n} crashes and restarts; {surviving} pending writes survive"),
            Action::Elect => "the slot leader starts an election".to_owned(),
        }
    }
}

/// Visits the states within `bounds`, and stops at the first violation or after `states_max` states. The order is
/// breadth-first, except while the queue of states is very long.
///
/// If `assigned` is `true`, the group is a channel whose leader is chosen by the slot leader. Otherwise, the group
/// elects its own leader.
#[must_use]
pub fn search(assigned: bool, bounds: Bounds, states_max: u64) -> SearchResult {
    let root = SearchState::new(assigned, bounds);
    let start = root.clone();
    let mut visited: HashSet<u64> = HashSet::from([root.hash()]);
    // For each state, the index of its parent and the action that led to it. The action of the root is a placeholder.
    let mut parents: Vec<(u32, Action)> = vec![(0, Action::Elect)];
    let mut queue: VecDeque<(u32, u32, SearchState)> = VecDeque::from([(0, 0, root)]);
    let mut result = SearchResult { states: 1, complete: true, ..SearchResult::default() };
    while let Some((id, depth, state)) = if queue.len() > QUEUE_MAX { queue.pop_back() } else { queue.pop_front() } {
        result.depth = result.depth.max(depth);
        for action in state.enabled_actions() {
            let mut next = state.clone();
            result.steps += 1;
            if !next.apply(action) {
                continue;
            }
            if let Some(v) = next.cluster.violations.first() {
                parents.push((id, action));
                result.violation = Some((v.clone(), describe_path(start, &parents)));
                return result;
            }
            if !visited.insert(next.hash()) {
                continue;
            }
            if result.states >= states_max {
                result.complete = false;
                return result;
            }
            result.states += 1;
            parents.push((id, action));
            queue.push_back((parents.len() as u32 - 1, depth + 1, next));
        }
    }
    result
}

/// Replays the path from the initial `state` to the last entry of `parents`, and returns a description of each action.
fn describe_path(mut state: SearchState, parents: &[(u32, Action)]) -> Vec<String> {
    let mut actions = Vec::new();
    let mut at = parents.len() - 1;
    while at > 0 {
        actions.push(parents[at].1);
        at = parents[at].0 as usize;
    }
    let mut lines = Vec::new();
    for action in actions.into_iter().rev() {
        lines.push(state.describe(action));
        state.apply(action);
    }
    lines
}
