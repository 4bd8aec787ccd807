//! Replicas, the network between them, and their disks, all under the script's control.

use super::check::Invariants;
use super::disk::Disk;
use super::names::{name, names};
use super::print;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use wukong_base::ids::Incarnation;
use wukong_base::mutants::RaftMutant;
use wukong_base::time::Instant;
use wukong_raft::config::{Config, Replica};
use wukong_raft::group::{Bounds, GroupConfig, Input, Mode, Ops, Output, RaftGroup, Report, Role, Timing};
use wukong_raft::journal::WriteToken;
use wukong_raft::message::{Envelope, Snapshot};

/// One replica's process and its disk.
#[derive(Debug)]
pub struct Node {
    pub me: Replica,
    /// None while it is down.
    pub group: Option<RaftGroup>,
    pub incarnation: u64,
    pub paused: bool,
    /// Writes wait for `disk .. complete`.
    pub hold_writes: bool,
    pub writes: VecDeque<(WriteToken, Ops)>,
    pub disk: Disk,
    /// Its log in memory.
    pub memory: Disk,
    /// Snapshots that it has whole.
    pub snapshots: Vec<Arc<Snapshot>>,
    /// How many reads of its log fail from now on.
    pub failing_reads: u64,
    /// How many snapshots arrive damaged from now on.
    pub corrupt_snapshots: u64,
    role: Option<(u64, Role, Option<Replica>)>,
}

/// What becomes of the messages that match.
#[derive(Debug)]
pub struct LinkRule {
    pub from: Replica,
    pub to: Replica,
    pub kind: Option<String>,
    /// Lost; else kept until the rule is gone.
    pub lost: bool,
}

/// See the module.
#[derive(Debug, Default)]
pub struct World {
    pub now: Instant,
    pub nodes: Vec<Node>,
    pub net: VecDeque<Envelope>,
    pub rules: Vec<LinkRule>,
    pub invariants: Invariants,
    pub out: Vec<String>,
    pub show_messages: bool,
    pub show_timestamps: bool,
    pub settings: Settings,
    /// A planted bug, in every cluster of the script.
    pub mutant: Option<RaftMutant>,
    /// What the slot leader was told.
    pub slot_messages: Vec<Envelope>,
    pub reports: Vec<(Replica, Report)>,
    pending: VecDeque<(Replica, Input)>,
    labels: BTreeMap<u64, String>,
}

/// What `cluster` said.
#[derive(Debug, Default)]
pub struct Settings {
    pub config: Arc<Config>,
    pub assigned: bool,
    pub lease: bool,
    pub seed: u64,
    pub timing: Timing,
    pub bounds: Bounds,
    pub preferred: Vec<Replica>,
}

impl World {
    pub fn with_mutant(mutant: Option<RaftMutant>) -> Self {
        Self { mutant, ..Self::default() }
    }

    pub fn add(&mut self, me: Replica) {
        let disk = Disk::empty(Arc::clone(&self.settings.config));
        self.nodes.push(Node {
            me,
            group: None,
            incarnation: 0,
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

    /// A new process on what the disk holds.
    pub fn start(&mut self, me: Replica) {
        let s = &self.settings;
        let mut config = GroupConfig {
            me,
            incarnation: Incarnation(0),
            mode: if s.assigned { Mode::Assigned } else { Mode::Elected },
            timing: s.timing,
            bounds: s.bounds,
            lease: s.lease,
            preferred: s.preferred.contains(&me),
            seed: 0,
            mutant: self.mutant,
        };
        let (now, seed) = (self.now, s.seed);
        let node = self.node_mut(me);
        node.incarnation += 1;
        node.memory = node.disk.clone();
        node.writes.clear();
        node.role = None;
        node.paused = false;
        config.incarnation = Incarnation(node.incarnation);
        config.seed = seed ^ (u64::from(me.node.0) << 32) ^ (me.store.0 as u64) << 16 ^ node.incarnation;
        node.group = Some(RaftGroup::new(config, node.disk.stored_state(), now));
        self.invariants.on_start(me);
    }

    pub fn crash(&mut self, me: Replica, keep: usize) {
        let node = self.node_mut(me);
        for (_, ops) in node.writes.drain(..).take(keep).collect::<Vec<_>>() {
            ops.iter().for_each(|op| node.disk.apply(op));
        }
        node.group = None;
    }

    pub fn node(&self, r: Replica) -> &Node {
        self.nodes.iter().find(|n| n.me == r).unwrap_or_else(|| panic!("no replica {}", name(r)))
    }

    pub fn node_mut(&mut self, r: Replica) -> &mut Node {
        self.nodes.iter_mut().find(|n| n.me == r).unwrap_or_else(|| panic!("no replica {}", name(r)))
    }

    pub fn print_line(&mut self, line: impl AsRef<str>) {
        let timestamp = if self.show_timestamps { format!("{:>7}ms ", self.now.0 / 1_000_000) } else { String::new() };
        self.out.push(format!("{timestamp}{}", line.as_ref()));
    }

    /// Numbers a request by its name; a second one of the same name gets a prime.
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
        let Some(group) = self.node_mut(r).group.as_mut() else { return };
        group.step(now, input);
        if group.is_leader() {
            group.advance_distributed(group.hw());
        }
        while let Some(output) = self.node_mut(r).group.as_mut().and_then(RaftGroup::poll_output) {
            self.on_output(r, output);
        }
        let node = self.nodes.iter().find(|n| n.me == r).expect("just stepped");
        self.invariants.on_step(node, now, is_tick);
    }

    fn on_output(&mut self, r: Replica, on_output: Output) {
        let node_name = name(r);
        match on_output {
            Output::Send(m) => {
                let node = self.nodes.iter().find(|n| n.me == r).expect("it sends");
                self.invariants.on_send(node, &m);
                if self.nodes.iter().any(|n| n.me == m.to) {
                    self.net.push_back(m);
                } else {
                    self.print_line(print::envelope(&m));
                    self.slot_messages.push(m);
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
            Output::Report(report) => {
                self.print_line(format!("{node_name} reports {}", print::report(&report)));
                self.reports.push((r, report));
            }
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
            _ => unreachable!("not of a snapshot"),
        }
    }

    fn on_role(&mut self, r: Replica, epoch: u64, on_role: Role, leader: Option<Replica>) {
        if on_role == Role::Leader {
            self.invariants.on_leader(r, self.node(r).incarnation, epoch);
        }
        let state = Some((epoch, on_role, leader));
        if std::mem::replace(&mut self.node_mut(r).role, state) == state {
            return;
        }
        // Whole again, and it stays so.
        self.node_mut(r).disk.corrupt &= on_role == Role::Corrupt;
        let leader_suffix =
            leader.filter(|_| on_role != Role::Leader).map_or(String::new(), |l| format!(" of {}", name(l)));
        self.print_line(format!("{} {} e{epoch}{leader_suffix}", name(r), print::role(on_role)));
    }

    /// Completes what the disks of those that do not hold have to do, and answers what was asked of owners.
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
        self.invariants.violations.push("disks never come to rest".to_owned());
    }

    /// The oldest write of `r` becomes durable.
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

    /// Delivers everything, also what that brings about, until nothing is on the way that may arrive.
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
        self.invariants.violations.push("messages never come to rest".to_owned());
    }

    pub fn deliver(&mut self, m: Envelope) {
        if self.show_messages {
            self.print_line(print::envelope(&m));
        }
        self.step(m.to, Input::Message(m));
        self.drain_io();
    }

    /// Goes to the deadline of `r` and fires it; other deadlines on the way are left for later.
    pub fn fire_timer(&mut self, r: Replica) {
        let due = self.node(r).group.as_ref().map_or(Instant::NEVER, RaftGroup::deadline);
        assert!(due < Instant::NEVER, "{} waits for nothing", name(r));
        self.now = self.now.max(due);
        self.step(r, Input::Tick);
        self.drain_io();
    }

    /// Lets time pass; deadlines fire in order.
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
