//! Safety invariants that are checked after every step of every script.
//!
//! A script gives each request a *label*, such as `x` in `propose A x`. The Raft group identifies the same request by a
//! number, the *request context* (`ctx`).
//!
//! `Node::disk` is the durable state of a replica. `Node::memory` also includes the writes in flight.

use super::names::{format_position, name};
use super::print;
use super::world::Node;
use std::collections::BTreeMap;
use wukong_base::ids::{Epoch, Position};
use wukong_base::time::Instant;
use wukong_raft::config::Replica;
use wukong_raft::group::{Alarm, Op, Outcome};
use wukong_raft::message::{Body, Envelope, Item, Message};

/// Global history of the group, against which each event is checked.
#[derive(Debug, Default)]
pub struct Invariants {
    pub violations: Vec<String>,
    /// Alarms that the script triggers on purpose. Any other alarm is a violation.
    pub allowed_alarms: Vec<String>,
    /// The alarms that replicas have raised so far.
    pub alarms: Vec<String>,
    /// The outcome of each resolved request, by label.
    pub outcomes: BTreeMap<String, String>,
    /// The read index of each completed read, by label. `None` means that the read was rejected.
    pub reads: BTreeMap<String, Option<u64>>,
    /// The highest index that any leader has committed.
    pub hw: u64,
    /// The leader of each epoch (Raft term), with its incarnation, which increases with each restart.
    leaders: BTreeMap<u64, (Replica, u64)>,
    /// The body of the first entry that was written at each position.
    items: BTreeMap<Position, Body>,
    /// For each epoch, the index at which its marker (the log item that starts the epoch) was first written.
    markers: BTreeMap<u64, u64>,
    /// The epoch of the committed entry at each index.
    committed: BTreeMap<u64, Epoch>,
    /// The commit index of each replica after its previous step. A restart resets it to 0.
    last_hw: BTreeMap<Replica, u64>,
    /// The contexts of the requests that have an outcome.
    resolved: BTreeMap<u64, ()>,
    /// The payloads of each proposal, by request context.
    proposals: BTreeMap<u64, Vec<String>>,
    /// The value of `hw` when each read started, by request context.
    hw_at_read_start: BTreeMap<u64, u64>,
}

impl Invariants {
    fn fail(&mut self, text: String) {
        self.violations.push(text);
    }

    pub fn on_start(&mut self, r: Replica) {
        self.last_hw.insert(r, 0);
    }

    pub fn on_propose(&mut self, ctx: u64, batch: Vec<String>) {
        self.proposals.insert(ctx, batch);
    }

    pub fn on_read_request(&mut self, ctx: u64) {
        self.hw_at_read_start.insert(ctx, self.hw);
    }

    pub fn on_leader(&mut self, r: Replica, incarnation: u64, epoch: u64) {
        let (first, first_incarnation) = *self.leaders.entry(epoch).or_insert((r, incarnation));
        if (first, first_incarnation) != (r, incarnation) {
            self.fail(format!(
                "two leaders in epoch {epoch}: {} (incarnation {first_incarnation}), {} (incarnation {incarnation})",
                name(first),
                name(r)
            ));
        }
    }

    pub fn on_write(&mut self, r: Replica, op: &Op) {
        let Op::Append(items) = op else { return };
        for item in items {
            match item {
                Item::EpochMarker { epoch, at } => {
                    let first = *self.markers.entry(epoch.0).or_insert(*at);
                    if first != *at {
                        self.fail(format!(
                            "{} writes marker {} at {at}, but it was first written at {first}",
                            name(r),
                            epoch.0
                        ));
                    }
                }
                Item::Entry(e) => self.check_entry(r, Position { epoch: e.epoch, index: e.index }, &e.body),
            }
        }
    }

    pub fn check_entry(&mut self, r: Replica, p: Position, body: &Body) {
        let first = self.items.entry(p).or_insert_with(|| body.clone());
        if first != body {
            let (a, b) = (print::body(first), print::body(body));
            self.fail(format!("{} has {b} at {}, but {a} was first written there", name(r), format_position(p)));
        }
    }

    /// Checks that the epoch and the vote are durable before a message depends on them. Also checks that a position
    /// which the message reports as durable is on disk.
    pub fn on_send(&mut self, node: &Node, m: &Envelope) {
        let node_name = name(node.me);
        if m.epoch != node.disk.epoch {
            self.fail(format!(
                "{node_name} sends {} in epoch {}, but its durable epoch is {}",
                m.message.name(),
                m.epoch.0,
                node.disk.epoch.0
            ));
        }
        match &m.message {
            Message::VoteResp { granted: true } if node.disk.voted_for != Some(m.to) || node.disk.epoch != m.epoch => {
                self.fail(format!("{node_name} grants a vote to {} before the vote is durable", name(m.to)));
            }
            Message::VoteReq { .. } if node.disk.voted_for != Some(node.me) => {
                self.fail(format!("{node_name} requests votes before its own vote is durable"));
            }
            Message::Fetch(f) => self.check_durable_claim(node, f.durable),
            _ => {}
        }
    }

    fn check_durable_claim(&mut self, node: &Node, p: Position) {
        let is_below_base = |d: &super::disk::Disk| d.log.is_below_base(p);
        let contains = |d: &super::disk::Disk| d.log.contains(p) || is_below_base(d);
        if !contains(&node.disk) || !contains(&node.memory) {
            self.fail(format!(
                "{} reports {} as durable, but its disk has {}",
                name(node.me),
                format_position(p),
                print::log_summary(&node.disk.log)
            ));
        }
    }

    /// Checks that committed entries never change, and that a leader commits only entries that a quorum has on disk.
    pub fn on_commit(&mut self, nodes: &[Node], r: Replica, hw: u64) {
        let node = nodes.iter().find(|n| n.me == r).expect("the committing replica exists");
        let group = node.group.as_ref().expect("the committing replica is running");
        let log = &node.memory.log;
        if hw > log.end().index {
            self.fail(format!("{} commits {hw}, beyond its log end {}", name(r), format_position(log.end())));
        }
        for index in 1..=hw {
            let epoch = log.epoch_of(index);
            match self.committed.get(&index) {
                // Compacted entries cannot be checked.
                Some(first) if index > log.base.index && *first != epoch => {
                    let text = format!(
                        "{} commits {}.{index}, but an entry of epoch {} was committed at that index",
                        name(r),
                        epoch.0,
                        first.0
                    );
                    self.fail(text);
                }
                None if index > log.base.index => {
                    self.committed.insert(index, epoch);
                }
                _ => {}
            }
        }
        // The new leader of a channel also learns a commit index from the voters, before it commits anything itself.
        if group.is_epoch_committed() {
            let p = Position { epoch: group.epoch(), index: hw };
            // A replica also counts toward the quorum if its disk has since been corrupted, or if its snapshot covers
            // the entry.
            let is_exempt = |d: &super::disk::Disk| d.corrupt || d.log.is_below_base(p);
            let is_on_disk =
                |r: Replica| nodes.iter().any(|n| n.me == r && (is_exempt(&n.disk) || n.disk.log.contains(p)));
            if !group.membership().has_quorum(is_on_disk) {
                self.fail(format!("{} commits {} which no quorum has on disk", name(r), format_position(p)));
            }
            self.hw = self.hw.max(hw);
        }
    }

    pub fn on_outcome(&mut self, ctx: u64, label: &str, outcome: &Outcome) {
        if self.resolved.insert(ctx, ()).is_some() {
            self.fail(format!("{label} has two outcomes"));
        }
        let kind = match outcome {
            Outcome::Committed { .. } => "committed",
            Outcome::Unknown => "unknown",
            Outcome::Refused { .. } => "refused",
        };
        self.outcomes.insert(label.to_owned(), kind.to_owned());
        let (Outcome::Committed { first, last, .. }, Some(batch)) = (outcome, self.proposals.get(&ctx)) else { return };
        let found: Vec<String> = (*first..=*last)
            .filter_map(|i| self.items.get(&Position { epoch: *self.committed.get(&i)?, index: i }))
            .map(print::body)
            .collect();
        if found != *batch {
            let text = format!("{label} is acknowledged at {first}..{last}, but {found:?} is committed there");
            self.fail(text);
        }
    }

    pub fn on_read_result(&mut self, ctx: u64, label: &str, index: Option<u64>) {
        if self.reads.insert(label.to_owned(), index).is_some() {
            self.fail(format!("{label} has two results"));
        }
        let hw_at_start = self.hw_at_read_start.get(&ctx).copied().unwrap_or(0);
        if index.is_some_and(|i| i < hw_at_start) {
            self.fail(format!("{label} is served at {index:?}, but {hw_at_start} was committed before it started"));
        }
    }

    pub fn on_alarm(&mut self, r: Replica, alarm: Alarm) {
        let text = format!("{alarm:?}");
        if !self.allowed_alarms.contains(&text) {
            self.fail(format!("{} raises unexpected alarm {text}", name(r)));
        }
        self.alarms.push(text);
    }

    /// Checks a replica after a step: a tick must move its deadline into the future, its commit index must not
    /// decrease, and its in-memory state must match what it has written.
    pub fn on_step(&mut self, node: &Node, now: Instant, is_tick: bool) {
        let Some(group) = &node.group else { return };
        let node_name = name(node.me);
        if is_tick && group.deadline() <= now {
            self.fail(format!("busy loop: {node_name} has deadline {:?} after a tick at {now:?}", group.deadline()));
        }
        let previous_hw = self.last_hw.insert(node.me, group.hw()).unwrap_or(0);
        if group.hw() < previous_hw {
            self.fail(format!("{node_name} decreases its commit index from {previous_hw} to {}", group.hw()));
        }
        if group.log() != &node.memory.log {
            self.fail(format!("{node_name} has {:?} in memory but wrote {:?}", group.log(), node.memory.log));
        }
        if group.epoch() != node.memory.epoch || group.voted_for() != node.memory.voted_for {
            self.fail(format!("{node_name} has a different epoch or vote in memory than it wrote"));
        }
        let current = node.memory.configs.last().expect("a group has a config");
        if group.config_index() != current.0 || *group.membership() != current.1 {
            self.fail(format!(
                "{node_name} uses the config at index {}, which is not its latest config at index {}",
                group.config_index(),
                current.0
            ));
        }
    }
}
