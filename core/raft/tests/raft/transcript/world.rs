//! The simulated cluster that a transcript (a test script) controls: replicas, their disks and the network between
//! them.

use super::check::Invariants;
use super::disk::Disk;
use super::names::{name, names};
use super::print;
use crate::steady;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use wukong_base::ids::Incarnation;
use wukong_base::time::Instant;
use wukong_raft::config::{Config, Replica};
use wukong_raft::group::{Bounds, GroupConfig, Input, Mode, Ops, Output, RaftGroup, Role, StoredState, Timing};
use wukong_raft::journal::WriteToken;
use wukong_raft::message::{Envelope, Snapshot};

/// A number that exceeds the fetches of a replica between two loads.
const FETCHES_PER_LOAD_MAX: u64 = 100_000;

/// The process and the disk of one replica.
#[derive(Debug)]
pub struct Node {
    pub me: Replica,
    /// The running Raft group, or `None` while the replica is down.
    pub group: Option<RaftGroup>,
    pub incarnation: u64,
    /// How often a replica was loaded without a restart.
    reloads: u64,
    pub paused: bool,
    /// If `true`, writes stay in flight until a `disk A complete` or `disk A ok` command.
    pub hold_writes: bool,
    /// Writes in flight, oldest first.
    pub writes: VecDeque<(WriteToken, Ops)>,
    /// The durable state.
    pub disk: Disk,
    /// The durable state plus the writes in flight.
    pub memory: Disk,
    /// The complete snapshots that this replica can send.
    pub snapshots: Vec<Arc<Snapshot>>,
    /// Number of upcoming log reads that will fail.
    pub failing_reads: u64,
    /// Number of upcoming snapshots that will arrive corrupt.
    pub corrupt_snapshots: u64,
    /// The epoch, role and leader that were last printed.
    role: Option<(u64, Role, Option<Replica>)>,
}

/// Drops or delays the messages on one link, optionally only those of one kind.
#[derive(Debug)]
pub struct LinkRule {
    pub from: Replica,
    pub to: Replica,
    pub kind: Option<String>,
    /// `true` to drop the messages, `false` to hold them until the rule is removed.
    pub lost: bool,
}

/// A simulated Raft group with its network, clock and invariant checks.
#[derive(Debug, Default)]
pub struct World {
    pub now: Instant,
    pub nodes: Vec<Node>,
    /// Messages in flight, oldest first.
    pub net: VecDeque<Envelope>,
    pub rules: Vec<LinkRule>,
    pub invariants: Invariants,
    /// Output lines that the caller has not collected yet.
    pub out: Vec<String>,
    pub show_messages: bool,
    pub show_timestamps: bool,
    pub settings: Settings,
    /// The slot that this group inherits from, if this group is a channel.
    pub slot: Option<Box<Self>>,
    /// Number of the channel's steps for which no steady step exists.
    pub general_steps: usize,
    /// Results of log reads and snapshot operations that have not been passed to their replica yet.
    pending: VecDeque<(Replica, Input)>,
    /// The label of each request (its name in the transcript), by request context (its number in the Raft group).
    labels: BTreeMap<u64, String>,
}

/// The settings from the `cluster` command.
#[derive(Debug, Default)]
pub struct Settings {
    pub config: Arc<Config>,
    pub seed: u64,
    pub timing: Timing,
    pub bounds: Bounds,
    pub preferred: Vec<Replica>,
}

/// Compares the steady step for `input` with the general step, also for all small changes of a message. Returns whether
/// a steady step exists for the unchanged input.
fn compare_steady_steps(group: &RaftGroup, now: Instant, slot: &RaftGroup, input: &Input) -> bool {
    if matches!(input, Input::Message(_)) {
        for change in (0..steady::FIELDS).flat_map(|field| [(field, -1), (field, 1), (field, 2)]) {
            steady::compare(group, now, slot, input, change);
        }
    }
    steady::compare(group, now, slot, input, (0, 0))
}

impl World {
    pub fn add(&mut self, me: Replica) {
        let disk = Disk::empty(Arc::clone(&self.settings.config));
        self.nodes.push(Node {
            me,
            group: None,
            incarnation: 0,
            reloads: 0,
            paused: false,
            hold_writes: false,
            writes: VecDeque::new(),
            memory: disk.clone(),
            disk,
            snapshots: Vec::new(),
            failing_reads: 0,
            corrupt_snapshots: 0,
            role: None,
        });
        self.start(me);
    }

    /// Starts a new process for `me` from the state on its disk.
    pub fn start(&mut self, me: Replica) {
        let node = self.node_mut(me);
        node.incarnation += 1;
        node.reloads = 0;
        node.writes.clear();
        node.paused = false;
        self.load(me);
    }

    /// Drops the replica `me` from memory and loads it again. Does nothing unless it is running and has no pending I/O.
    pub fn reload(&mut self, me: Replica) {
        let node = self.node_mut(me);
        if node.group.as_ref().is_some_and(|group| group.is_idle() && group.role() != Role::Failed) {
            node.reloads += 1;
            self.load(me);
        }
    }

    fn load(&mut self, me: Replica) {
        let (s, node) = (&self.settings, self.node(me));
        let config = GroupConfig {
            me,
            incarnation: Incarnation(node.incarnation),
            mode: if self.slot.is_some() { Mode::Inherited } else { Mode::Elected },
            timing: s.timing,
            bounds: s.bounds,
            preferred: s.preferred.contains(&me),
            seed: s.seed ^ (u64::from(me.node.0) << 32) ^ (me.store.0 as u64) << 16 ^ node.incarnation,
        };
        // A channel stores no hard state.
        let epoch = if self.slot.is_some() { node.disk.log.end().epoch } else { node.disk.epoch };
        let mut group = RaftGroup::new(config, StoredState { epoch, ..node.disk.stored_state() }, self.now);
        group.set_fetch_seq(node.reloads * FETCHES_PER_LOAD_MAX);
        let node = self.node_mut(me);
        (node.group, node.memory, node.role) = (Some(group), node.disk.clone(), None);
        self.invariants.on_start(me);
    }

    /// Stops the process of `me`. Only the first `keep` writes in flight reach the disk.
    pub fn crash(&mut self, me: Replica, keep: usize) {
        let node = self.node_mut(me);
        for (_, ops) in node.writes.drain(..).take(keep).collect::<Vec<_>>() {
            ops.iter().for_each(|op| node.disk.apply(op));
        }
        node.group = None;
    }

    pub fn node(&self, r: Replica) -> &Node {
        self.nodes.iter().find(|n| n.me == r).unwrap_or_else(|| panic!("unknown replica {}", name(r)))
    }

    pub fn node_mut(&mut self, r: Replica) -> &mut Node {
        self.nodes.iter_mut().find(|n| n.me == r).unwrap_or_else(|| panic!("unknown replica {}", name(r)))
    }

    pub fn print_line(&mut self, line: impl AsRef<str>) {
        let timestamp = if self.show_timestamps { format!("{:>7}ms ", self.now.0 / 1_000_000) } else { String::new() };
        self.out.push(format!("{timestamp}{}", line.as_ref()));
    }

    /// Returns a new request context and records `text` as its label. If that label is already in use, appends primes
    /// (`'`) until it is unique.
    pub fn register_label(&mut self, text: &str) -> u64 {
        let mut text = text.to_owned();
        while self.labels.values().any(|l| *l == text) {
            text.push('\'');
        }
        let ctx = self.labels.len() as u64 + 1;
        self.labels.insert(ctx, text);
        ctx
    }

    pub fn has_label(&self, label: &str) -> bool {
        self.labels.values().any(|l| l == label)
    }

    pub fn label_of(&self, ctx: u64) -> &str {
        self.labels.get(&ctx).map_or("?", |l| l)
    }

    pub fn step(&mut self, r: Replica, input: Input) {
        let now = self.now;
        let is_tick = matches!(input, Input::Tick);
        let node = self.nodes.iter_mut().find(|n| n.me == r).expect("the replica exists");
        let Some(group) = node.group.as_mut() else { return };
        let mut outputs = VecDeque::new();
        match self.slot.as_ref().map(|slot| slot.node(r)) {
            Some(slot) => {
                // The invariants compare a channel with the epoch and the members that its slot has written.
                if group.role() != Role::Failed {
                    node.disk.epoch = slot.disk.epoch;
                    node.memory.epoch = slot.memory.epoch;
                    node.memory.configs =
                        slot.memory.configs.last().map(|(_, c)| (0, Arc::clone(c))).into_iter().collect();
                }
                let slot = slot.group.as_ref().expect("the slot runs");
                self.general_steps += usize::from(!compare_steady_steps(group, now, slot, &input));
                group.step_inherited(now, slot, input, &mut outputs);
            }
            None => group.step_into(now, input, &mut outputs),
        }
        if group.is_leader() {
            // A real leader first pushes the committed messages to their recipients, and then marks them as
            // distributed. This test has no recipients, so the messages are marked immediately.
            group.advance_distributed(group.hw());
        }
        for output in outputs {
            self.on_output(r, output);
        }
        let node = self.nodes.iter().find(|n| n.me == r).expect("the replica exists");
        self.invariants.on_step(node, now, is_tick);
    }

    fn on_output(&mut self, r: Replica, output: Output) {
        let node_name = name(r);
        match output {
            Output::Send(m) => {
                let node = self.nodes.iter().find(|n| n.me == r).expect("the sender exists");
                self.invariants.on_send(node, &m);
                if self.nodes.iter().any(|n| n.me == m.to) {
                    self.net.push_back(m);
                } else {
                    self.print_line(print::envelope(&m));
                }
            }
            Output::Persist { token, ops } => {
                for op in &ops {
                    self.invariants.on_write(r, op);
                    self.node_mut(r).memory.apply(op);
                    if let Some(line) = print::op(op) {
                        self.print_line(format!("{node_name} {line}"));
                    }
                }
                self.node_mut(r).writes.push_back((token, ops));
            }
            Output::ReadLog { request, from, to, max_bytes } => {
                let node = self.node_mut(r);
                let fails = node.failing_reads > 0;
                node.failing_reads = node.failing_reads.saturating_sub(1);
                let entries = if fails { None } else { node.memory.read(from, to, max_bytes) };
                let outcome = entries.as_ref().map_or("fails".to_owned(), |e| format!("finds {}", e.len()));
                self.print_line(format!("{node_name} reads its log {from}..{to}: {outcome}"));
                self.pending.push_back((r, Input::LogRead { request, entries }));
            }
            Output::Committed { hw } => {
                let nodes = std::mem::take(&mut self.nodes);
                self.invariants.on_commit(&nodes, r, hw);
                self.nodes = nodes;
                self.print_line(format!("{node_name} commits {hw}"));
            }
            Output::Outcome { ctx, outcome } => {
                let label = self.label_of(ctx).to_owned();
                self.print_line(format!("{node_name} {label}: {}", print::outcome(&outcome)));
                self.invariants.on_outcome(ctx, &label, &outcome);
            }
            Output::ReadReady { ctx, index } => {
                let label = self.label_of(ctx).to_owned();
                let text = index.map_or_else(|kind| format!("refused {kind:?}"), |i| format!("served at {i}"));
                self.print_line(format!("{node_name} {label}: {text}"));
                self.invariants.on_read_result(ctx, &label, index.ok());
            }
            Output::Role { epoch, role, leader } => self.on_role(r, epoch.0, role, leader),
            Output::Quiesced { lagging } => {
                let lagging = if lagging.is_empty() { "none".to_owned() } else { names(&lagging) };
                self.print_line(format!("{node_name} quiesces, lagging: {lagging}"));
            }
            Output::Alarm(alarm) => {
                self.print_line(format!("{node_name} ALARM {alarm:?}"));
                self.invariants.on_alarm(r, alarm);
            }
            other => self.on_snapshot_output(r, other),
        }
    }

    fn on_snapshot_output(&mut self, r: Replica, output: Output) {
        const CHUNK: u64 = 4;
        match output {
            Output::ReadSnapshot { to, id, offset } => {
                let found = self.node(r).snapshots.iter().find(|s| s.id == id);
                let chunk = found.map(|s| {
                    let len = CHUNK.min(s.size - offset.min(s.size));
                    (vec![b'.'; len as usize].into(), offset + len == s.size)
                });
                self.pending.push_back((r, Input::SnapshotRead { to, id, offset, chunk }));
            }
            Output::WriteSnapshot { snapshot, last, .. } => {
                let node = self.node_mut(r);
                let corrupt = last && node.corrupt_snapshots > 0;
                if corrupt {
                    node.corrupt_snapshots -= 1;
                } else if last {
                    node.snapshots.push(Arc::clone(&snapshot));
                }
                let outcome = if corrupt { Err(()) } else { Ok(last) };
                if last {
                    self.print_line(format!(
                        "{} receives snapshot: {}",
                        name(r),
                        if corrupt { "corrupt" } else { "valid" }
                    ));
                }
                self.pending.push_back((r, Input::SnapshotWritten { id: snapshot.id, outcome }));
            }
            Output::Restore { snapshot } => {
                self.print_line(format!("{} restores its state machine to {}", name(r), snapshot.base.index));
                self.node_mut(r).memory.restored = snapshot.base.index;
                self.pending.push_back((r, Input::Restored));
            }
            Output::SnapshotNeeded { to } => self.print_line(format!("{} needs a snapshot for {}", name(r), name(to))),
            _ => unreachable!("not a snapshot output"),
        }
    }

    fn on_role(&mut self, r: Replica, epoch: u64, role: Role, leader: Option<Replica>) {
        if role == Role::Leader {
            self.invariants.on_leader(r, self.node(r).incarnation, epoch);
        }
        let state = Some((epoch, role, leader));
        if std::mem::replace(&mut self.node_mut(r).role, state) == state {
            return;
        }
        // Once the replica leaves the `Corrupt` role, it is repaired, so clear the flag on disk too.
        self.node_mut(r).disk.corrupt &= role == Role::Corrupt;
        let leader_suffix =
            leader.filter(|_| role != Role::Leader).map_or(String::new(), |l| format!(" of {}", name(l)));
        self.print_line(format!("{} {} e{epoch}{leader_suffix}", name(r), print::role(role)));
    }

    /// Completes all pending I/O, except the writes of replicas that are paused or have `hold_writes` set.
    pub fn drain_io(&mut self) {
        for _ in 0..10_000 {
            if let Some((r, input)) = self.pending.pop_front() {
                self.step(r, input);
                continue;
            }
            let ready = |n: &&Node| !n.hold_writes && !n.paused && n.group.is_some() && !n.writes.is_empty();
            let Some(r) = self.nodes.iter().find(ready).map(|n| n.me) else { return };
            self.complete_write(r);
        }
        self.invariants.violations.push("disk I/O never becomes idle".to_owned());
    }

    /// Makes the oldest write in flight of `r` durable.
    pub fn complete_write(&mut self, r: Replica) {
        let node = self.node_mut(r);
        let Some((token, ops)) = node.writes.pop_front() else { return };
        ops.iter().for_each(|op| node.disk.apply(op));
        self.step(r, Input::Persisted(token));
    }

    fn matching_rule(&self, m: &Envelope) -> Option<&LinkRule> {
        let is_match =
            |r: &&LinkRule| r.from == m.from && r.to == m.to && r.kind.as_deref().is_none_or(|k| k == m.message.name());
        self.rules.iter().find(is_match)
    }

    pub fn is_lost(&self, m: &Envelope) -> bool {
        self.matching_rule(m).is_some_and(|r| r.lost)
    }

    /// Delivers messages, including the ones they trigger. Stops when the only remaining messages are delayed by a
    /// `hold` rule or addressed to paused replicas.
    pub fn run_until_idle(&mut self) {
        for _ in 0..50_000 {
            self.drain_io();
            self.net = std::mem::take(&mut self.net)
                .into_iter()
                .filter(|m| !self.matching_rule(m).is_some_and(|r| r.lost))
                .collect();
            let next = self.net.iter().position(|m| self.matching_rule(m).is_none() && !self.node(m.to).paused);
            let Some(m) = next.and_then(|i| self.net.remove(i)) else { return };
            self.deliver(m);
        }
        self.invariants.violations.push("the network never becomes idle".to_owned());
    }

    pub fn deliver(&mut self, m: Envelope) {
        if self.show_messages {
            self.print_line(print::envelope(&m));
        }
        self.step(m.to, Input::Message(m));
        self.drain_io();
    }

    /// Advances the time to the deadline of `r` and fires it. Earlier deadlines of other replicas do not fire yet.
    pub fn fire_timer(&mut self, r: Replica) {
        let due = self.node(r).group.as_ref().map_or(Instant::NEVER, RaftGroup::deadline);
        assert!(due < Instant::NEVER, "{} has no deadline", name(r));
        self.now = self.now.max(due);
        self.step(r, Input::Tick);
        self.drain_io();
    }

    /// Advances the time by `duration`, firing deadlines in order and delivering all messages.
    pub fn advance_time(&mut self, duration: core::time::Duration) {
        let end = self.now + duration;
        self.run_until_idle();
        loop {
            let due = |n: &Node| n.group.as_ref().filter(|_| !n.paused).map_or(Instant::NEVER, RaftGroup::deadline);
            let Some((at, r)) = self.nodes.iter().map(|n| (due(n), n.me)).min_by_key(|(at, _)| *at) else { break };
            if at > end || !self.invariants.violations.is_empty() {
                break;
            }
            self.now = self.now.max(at);
            self.step(r, Input::Tick);
            self.run_until_idle();
        }
        self.now = end;
    }
}
