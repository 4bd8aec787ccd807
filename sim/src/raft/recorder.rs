//! Records the events of a run as a graph of causes and effects.
//!
//! Each recorded event is a [`Fact`], which lists the state changes that the event made and the earlier facts that
//! caused it. [`super::explain`] follows these causes to explain a violation. If recording is disabled, the methods in
//! this module record nothing.
//!
//! Throughout this file, `n` is a node index, `g` is a group index, and `hw` (high watermark) is the commit index.

use super::cluster::Cluster;
use super::ghost::GroupId;
use super::{GroupNo, NodeNo, node_of};
use std::collections::BTreeMap;
use std::fmt::{Debug, Display, Write};
use wukong_core::ids::{Epoch, Position};
use wukong_core::raft::config::Replica;
use wukong_core::raft::group::{Input, Op, Outcome, Output, Role};
use wukong_core::raft::journal::WriteToken;
use wukong_core::raft::message::{Envelope, Item, Message};
use wukong_core::time::Instant;

/// The index of a fact in [`Recorder::facts`]. Later facts have higher ids.
pub type FactId = u32;
/// A placeholder id that means "no fact".
pub const NO_FACT: FactId = u32::MAX;

/// The relation between a cause (an earlier fact) and its effect (a later fact).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CauseKind {
    /// The cause sent the message that the effect received.
    MessageSent,
    /// The cause started the write that completed in the effect.
    WriteStarted,
    /// The cause armed the timer that fired in the effect.
    TimerArmed,
    /// The cause requested work from the driver, such as a log read, and the effect is the result.
    Request,
    /// The cause is a fault, a node start or an action of the slot leader that directly triggered the effect.
    Trigger,
    /// The cause gave the replica its role, such as leader or candidate.
    RoleChange,
    /// The cause is an acknowledgment from this node that the leader counted.
    Ack(NodeNo),
    /// The cause is a vote or a probe response from this node that the new leader counted.
    Vote(NodeNo),
    /// The cause is the last change to the replica's durable log position.
    DiskChange,
    /// The cause is the last change to the replica's log.
    LogChange,
    /// The cause is the last change to the replica's hard state (epoch and vote).
    HardStateChange,
    /// The cause is the last change to the replica's commit index.
    CommitIndexChange,
    /// Not a cause: marks an earlier fact that a violation contradicts. The text says what happened in that fact.
    Contradicts(&'static str),
    /// Not a cause: marks the fact to explain. This is usually the fact in which the violation was detected.
    Failure,
}

/// A recorded event, such as an input to a replica, a crash, or the start of a fault.
#[derive(Clone, Debug)]
pub struct Fact {
    /// The global time of the event, in nanoseconds.
    pub at: u64,
    /// The node on which the event happened, or `None` for a cluster-wide event.
    pub node: Option<NodeNo>,
    /// The group that the event belongs to, or `None` if it is not specific to a group.
    pub group: Option<GroupNo>,
    /// A short description of the event.
    pub description: String,
    /// A comma-separated description of the state changes and outputs that the event produced.
    pub changes: String,
    /// The earlier facts that caused this one.
    pub causes: Vec<(FactId, CauseKind)>,
    /// Whether the event matters for an explanation. For example, this is `true` for a cluster-wide event and for a
    /// change of the role, log or commit index. It is `false` for an event that only changes a timer's deadline.
    pub significant: bool,
}

/// A key for looking up a fact by what happened in it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FactKind {
    /// A replica became the leader of this group in this epoch.
    LeaderElected(GroupId, u64),
    /// A replica of this group was the first to commit the entry at this index.
    EntryCommitted(GroupId, u64),
    /// The entry at this index of this group was acknowledged to a client.
    EntryAcked(GroupId, u64),
    /// The last significant change of this node's replica of this group.
    LastChange(NodeNo, GroupNo),
}

/// The fact that last changed each part of a replica's state, or `NO_FACT`.
#[derive(Clone, Copy, Debug)]
struct LastChanges {
    log: FactId,
    disk: FactId,
    hard_state: FactId,
    role: FactId,
    commit_index: FactId,
    timer: FactId,
    /// The replica's last significant fact, regardless of what it changed.
    last: FactId,
}

impl Default for LastChanges {
    fn default() -> Self {
        Self {
            log: NO_FACT,
            disk: NO_FACT,
            hard_state: NO_FACT,
            role: NO_FACT,
            commit_index: NO_FACT,
            timer: NO_FACT,
            last: NO_FACT,
        }
    }
}

/// The observable state of a replica. The recorder compares it before and after each input to find the changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ReplicaStatus {
    epoch: Epoch,
    voted_for: Option<Replica>,
    role: Role,
    leader: Option<Replica>,
    end: Position,
    durable: Position,
    hw: u64,
    deadline: Instant,
    quiesced: bool,
    /// The durable log position that this replica, as the leader, has recorded for the sender of the current message.
    peer_durable: Option<Position>,
}

/// The facts of a run, and the indexes that are needed to find the causes of new facts.
#[derive(Clone, Debug)]
pub struct Recorder {
    /// All facts in chronological order, indexed by [`FactId`].
    pub facts: Vec<Fact>,
    /// The fact of the event that is being handled. It becomes a cause of the next recorded fact.
    current: FactId,
    last_changes: BTreeMap<(NodeNo, GroupNo), LastChanges>,
    /// The fact that started each write.
    writes: BTreeMap<(NodeNo, GroupNo, WriteToken), FactId>,
    /// The fact in which a leader last received an acknowledgment from a follower, by leader, group and follower.
    acks: BTreeMap<(NodeNo, GroupNo, NodeNo), FactId>,
    /// The fact in which a candidate received a granted vote, by candidate, group and voter.
    votes: BTreeMap<(NodeNo, GroupNo, NodeNo), FactId>,
    by_kind: BTreeMap<FactKind, FactId>,
    /// The latest crash of each node.
    crashes: BTreeMap<NodeNo, FactId>,
    /// One element per violation. Each lists the fact in which the violation was detected, and the facts that the
    /// violation contradicts.
    pub failures: Vec<Vec<(FactId, CauseKind)>>,
    /// The status of the replica before the current step.
    status_before: Option<ReplicaStatus>,
    /// The sender of the current input, if the input is a message.
    sender: Option<Replica>,
}

impl Default for Recorder {
    fn default() -> Self {
        Self {
            facts: Vec::new(),
            current: NO_FACT,
            last_changes: BTreeMap::new(),
            writes: BTreeMap::new(),
            acks: BTreeMap::new(),
            votes: BTreeMap::new(),
            by_kind: BTreeMap::new(),
            crashes: BTreeMap::new(),
            failures: Vec::new(),
            status_before: None,
            sender: None,
        }
    }
}

impl Recorder {
    fn add(&mut self, fact: Fact) {
        self.facts.push(fact);
        self.current = (self.facts.len() - 1) as FactId;
    }

    fn current_fact(&mut self) -> Option<&mut Fact> {
        self.facts.get_mut(self.current as usize)
    }

    fn add_cause(&mut self, cause: FactId, cause_kind: CauseKind) {
        let current = self.current;
        if cause == NO_FACT || cause == current {
            return;
        }
        if let Some(f) = self.current_fact()
            && !f.causes.iter().any(|(c, _)| *c == cause)
        {
            f.causes.push((cause, cause_kind));
        }
    }

    fn add_change(&mut self, significant: bool, change: std::fmt::Arguments<'_>) {
        if let Some(f) = self.current_fact() {
            f.significant |= significant;
            let separator = if f.changes.is_empty() { "" } else { ", " };
            write!(f.changes, "{separator}{change}").expect("writing to a String cannot fail");
        }
    }

    /// Returns the fact that `kind` identifies, or `None` if no such fact was recorded.
    #[must_use]
    pub fn find(&self, kind: FactKind) -> Option<FactId> {
        match kind {
            FactKind::LastChange(n, g) => self.last_changes.get(&(n, g)).map(|s| s.last).filter(|f| *f != NO_FACT),
            _ => self.by_kind.get(&kind).copied(),
        }
    }

    fn last_changes_mut(&mut self, n: NodeNo, g: GroupNo) -> &mut LastChanges {
        self.last_changes.entry((n, g)).or_default()
    }

    /// Adds causes to the current fact: the latest acknowledgment that the leader on node `n` received from each
    /// follower.
    fn add_ack_causes(&mut self, n: NodeNo, g: GroupNo) {
        let acks: Vec<_> = self.acks.range((n, g, 0)..=(n, g, NodeNo::MAX)).map(|(k, f)| (k.2, *f)).collect();
        for (peer, fact) in acks {
            self.add_cause(fact, CauseKind::Ack(peer));
        }
    }
}

/// Returns a one-line summary of a Raft message.
#[must_use]
pub fn describe_message(m: &Envelope) -> String {
    let pos = |p: &Position| format!("{}.{}", p.epoch, p.index);
    let description = match &m.message {
        Message::Items { prev, items, hw, .. } => {
            let markers = items.iter().filter(|i| matches!(i, Item::EpochMarker { .. })).count();
            let entries = items.len() - markers;
            format!("Items after {} +{entries} entries +{markers} markers, hw {hw}", pos(prev))
        }
        Message::Fetch(f) => {
            format!("Fetch #{} at {}, durable {}, heartbeat {}", f.seq, pos(&f.pos), pos(&f.durable), f.heartbeat_seq)
        }
        Message::VoteReq { pos: p, transfer } => {
            format!("VoteReq at {}{}", pos(p), if transfer.is_some() { ", leadership transfer" } else { "" })
        }
        Message::PreVoteReq { next_epoch, pos: p } => format!("PreVoteReq for {next_epoch} at {}", pos(p)),
        Message::PreVoteResp { next_epoch, granted, .. } => format!("PreVoteResp for {next_epoch}: {granted}"),
        Message::VoteResp { granted } => format!("VoteResp: {granted}"),
        Message::ProbeResp { log, .. } => format!("ProbeResp at {}, hw {}", pos(&log.end), log.hw),
        Message::LogRequest { pos: p } => format!("LogRequest at {}", pos(p)),
        Message::LogItems { prev, items, .. } => format!("LogItems after {} +{} items", pos(prev), items.len()),
        Message::Heartbeat { seq, hw } => format!("Heartbeat {seq}, hw {hw}"),
        Message::BeginEpoch { marker_index, hw, .. } => format!("BeginEpoch, marker at {marker_index}, hw {hw}"),
        Message::Refuse { kind, .. } => format!("Refuse {kind:?}"),
        Message::Diverged { req_pos, keep } => format!("Diverged at {}, keep {}", pos(req_pos), pos(keep)),
        other => other.name().to_owned(),
    };
    format!("{description} in epoch {}", m.epoch)
}

/// Returns a one-line summary of an input, and the relation between the input and the fact that caused it.
fn describe_input(input: &Input) -> (String, CauseKind) {
    match input {
        Input::Message(m) => (format!("<- n{} {}", node_of(m.from), describe_message(m)), CauseKind::MessageSent),
        Input::Tick => ("timer fires".into(), CauseKind::TimerArmed),
        Input::Persisted(token) => (format!("write {} is durable", token.0), CauseKind::WriteStarted),
        Input::PersistFailed(token) => (format!("write {} failed", token.0), CauseKind::WriteStarted),
        Input::LogRead { entries, .. } => {
            (format!("log read returns {:?} entries", entries.as_ref().map(Vec::len)), CauseKind::Request)
        }
        Input::Propose { ctx, batch } if *ctx < super::workload::COMMAND_CTX_BASE => {
            (format!("operation {ctx}: append {}", batch.len()), CauseKind::Trigger)
        }
        Input::Propose { .. } => ("slot leader proposes a command".into(), CauseKind::Trigger),
        Input::Read { ctx } => (format!("operation {ctx}: read"), CauseKind::Trigger),
        Input::Lead { .. } => ("request: lead the channel".into(), CauseKind::Trigger),
        Input::Transfer { target, .. } => {
            (format!("request: transfer leadership to n{}", node_of(*target)), CauseKind::Trigger)
        }
        Input::PeerUp(r) => (format!("n{} is reachable again", node_of(*r)), CauseKind::Trigger),
        Input::ProposeConfig { change, .. } => {
            (format!("config change: {}", truncated_debug(change, 60)), CauseKind::Trigger)
        }
        other => (truncated_debug(other, 60), CauseKind::Request),
    }
}

fn truncated_debug(value: &dyn Debug, chars_max: usize) -> String {
    format!("{value:?}").chars().take(chars_max).collect()
}

impl Cluster {
    /// Makes `cause` the cause of the next recorded fact.
    pub fn set_cause(&mut self, cause: FactId) {
        if let Some(r) = self.recorder.as_mut() {
            r.current = cause;
        }
    }

    /// Returns the fact of the event that is being handled, or [`NO_FACT`] if there is none or recording is disabled.
    #[must_use]
    pub fn current_cause(&self) -> FactId {
        self.recorder.as_ref().map_or(NO_FACT, |r| r.current)
    }

    /// Makes the fact that started the write `token` the cause of the next recorded fact.
    pub fn set_cause_to_write(&mut self, n: NodeNo, g: GroupNo, token: WriteToken) {
        if let Some(r) = self.recorder.as_mut() {
            r.current = r.writes.get(&(n, g, token)).copied().unwrap_or(NO_FACT);
        }
    }

    /// Makes the fact that last changed the replica's deadline the cause of the next recorded fact.
    pub fn set_cause_to_timer(&mut self, n: NodeNo, g: GroupNo) {
        if let Some(r) = self.recorder.as_mut() {
            r.current = r.last_changes.get(&(n, g)).map_or(NO_FACT, |s| s.timer);
        }
    }

    fn status(&self, n: NodeNo, g: GroupNo, from: Option<Replica>) -> Option<ReplicaStatus> {
        let raft = &self.nodes[n].groups[g].as_ref()?.raft;
        Some(ReplicaStatus {
            epoch: raft.epoch(),
            voted_for: raft.voted_for(),
            role: raft.role(),
            leader: raft.leader(),
            end: raft.log().end(),
            durable: raft.durable(),
            hw: raft.hw(),
            deadline: raft.deadline(),
            quiesced: raft.is_quiesced(),
            peer_durable: from.and_then(|r| raft.peer_durable(r)),
        })
    }

    fn record(&mut self, node: Option<NodeNo>, group: Option<GroupNo>, description: String, cause_kind: CauseKind) {
        let at = self.now;
        let Some(r) = self.recorder.as_mut() else { return };
        let causes = if r.current == NO_FACT { Vec::new() } else { vec![(r.current, cause_kind)] };
        r.add(Fact { at, node, group, description, changes: String::new(), causes, significant: node.is_none() });
    }

    /// Records a cluster-wide event, such as the start or end of a fault.
    pub fn record_cluster_event(&mut self, description: &dyn Display) {
        if self.recorder.is_some() {
            self.record(None, None, description.to_string(), CauseKind::Trigger);
        }
    }

    /// Records a crash of node `n`, which becomes a cause of the node's next start.
    pub fn record_crash(&mut self, n: NodeNo, description: &str) {
        self.record(Some(n), None, description.to_owned(), CauseKind::Trigger);
        if let Some(r) = self.recorder.as_mut() {
            r.crashes.insert(n, r.current);
        }
    }

    /// Records the start of a replica. Its causes are the node's last crash and the last changes to the replica's
    /// durable state.
    pub fn record_replica_start(&mut self, n: NodeNo, g: GroupNo, action: &str) {
        let Some(status) = self.recorder.as_ref().and_then(|_| self.status(n, g, None)) else { return };
        let previous_cause = self.current_cause();
        let description = format!("{action}, incarnation {}", self.nodes[n].incarnation);
        self.record(Some(n), Some(g), description, CauseKind::Trigger);
        let Some(r) = self.recorder.as_mut() else { return };
        let fact = r.current;
        let crash = r.crashes.get(&n).copied().unwrap_or(NO_FACT);
        let old = *r.last_changes_mut(n, g);
        r.add_cause(crash, CauseKind::Trigger);
        r.add_cause(old.disk, CauseKind::DiskChange);
        r.add_cause(old.hard_state, CauseKind::HardStateChange);
        let e = status.epoch;
        let end = status.end;
        r.add_change(true, format_args!("{:?}, log ends at {}.{}, epoch {e}", status.role, end.epoch, end.index));
        *r.last_changes_mut(n, g) = LastChanges {
            log: fact,
            disk: fact,
            hard_state: fact,
            role: fact,
            commit_index: fact,
            timer: fact,
            last: fact,
        };
        r.acks.retain(|k, _| (k.0, k.1) != (n, g));
        r.votes.retain(|k, _| (k.0, k.1) != (n, g));
        r.current = previous_cause;
    }

    /// Records an input before the replica handles it, and saves the replica's status for [`Self::record_change`].
    pub fn record_input(&mut self, n: NodeNo, g: GroupNo, input: &Input) {
        if self.recorder.is_none() {
            return;
        }
        let from = if let Input::Message(m) = input { Some(m.from) } else { None };
        // A response to a probe has the same role in a recovery as a vote in an election.
        let is_vote = |m: &Message| matches!(m, Message::VoteResp { granted: true } | Message::ProbeResp { .. });
        let granted = matches!(input, Input::Message(m) if is_vote(&m.message));
        let status_before = self.status(n, g, from);
        let (description, cause_kind) = describe_input(input);
        self.record(Some(n), Some(g), description, cause_kind);
        let Some(r) = self.recorder.as_mut() else { return };
        r.status_before = status_before;
        r.sender = from;
        if let (true, Some(from)) = (granted, from) {
            r.votes.insert((n, g, node_of(from)), r.current);
        }
    }

    /// Compares the replica's status before and after a step, and adds the changes and their causes to the current
    /// fact.
    pub fn record_change(&mut self, n: NodeNo, g: GroupNo) {
        let Some(from) = self.recorder.as_ref().map(|r| r.sender) else { return };
        let Some(after) = self.status(n, g, from) else { return };
        let Some(r) = self.recorder.as_mut() else { return };
        let Some(before) = r.status_before.take() else { return };
        let fact = r.current;
        let old = *r.last_changes_mut(n, g);
        let mut new = LastChanges { last: old.last, ..old };
        if let (Some(from), true) = (from, after.peer_durable != before.peer_durable) {
            r.acks.insert((n, g, node_of(from)), fact);
            r.add_change(false, format_args!("n{} acked {}", node_of(from), after.peer_durable.map_or(0, |p| p.index)));
        }
        if (after.epoch, after.voted_for) != (before.epoch, before.voted_for) {
            new.hard_state = fact;
            r.add_change(true, format_args!("epoch {}", after.epoch));
        }
        if (after.role, after.leader) != (before.role, before.leader) {
            new.role = fact;
            r.add_cause(old.role, CauseKind::RoleChange);
            let leader = after.leader.map_or_else(|| "none".into(), |l| format!("n{}", node_of(l)));
            r.add_change(true, format_args!("{:?}, leader {leader}", after.role));
        }
        if after.end != before.end {
            new.log = fact;
            r.add_change(
                true,
                format_args!(
                    "log {}.{} -> {}.{}",
                    before.end.epoch, before.end.index, after.end.epoch, after.end.index
                ),
            );
            if before.role == Role::Leader {
                r.add_cause(old.role, CauseKind::RoleChange);
            }
            if after.end < before.end {
                r.add_cause(old.log, CauseKind::LogChange);
            }
        }
        if after.durable != before.durable {
            new.disk = fact;
            r.add_change(true, format_args!("durable {}.{}", after.durable.epoch, after.durable.index));
        }
        if after.hw != before.hw {
            new.commit_index = fact;
            r.add_cause(old.log, CauseKind::LogChange);
        }
        if after.quiesced != before.quiesced {
            r.add_change(true, format_args!("{}", if after.quiesced { "quiesced" } else { "woken" }));
        }
        if after.deadline != before.deadline {
            new.timer = fact;
        }
        if r.current_fact().is_some_and(|f| f.significant) {
            new.last = fact;
        }
        *r.last_changes_mut(n, g) = new;
    }

    /// Adds an output of the replica to the current fact, together with the earlier facts that the output depends on.
    pub fn record_output(&mut self, n: NodeNo, g: GroupNo, output: &Output) {
        let id = (g, self.nodes[n].groups[g].as_ref().map_or(0, |l| l.generation));
        let is_leader = self.nodes[n].groups[g].as_ref().is_some_and(|l| l.raft.is_leader());
        let hw = self.nodes[n].groups[g].as_ref().map_or(0, |l| l.hw);
        let Some(r) = self.recorder.as_mut() else { return };
        let fact = r.current;
        let old = *r.last_changes_mut(n, g);
        match output {
            Output::Persist { token, ops } => {
                r.writes.insert((n, g, *token), fact);
                for op in ops {
                    match op {
                        Op::Truncate(keep) => {
                            r.add_change(true, format_args!("truncates to {}.{}", keep.epoch, keep.index))
                        }
                        Op::ApplySnapshot { snapshot, .. } => {
                            r.add_change(true, format_args!("installs snapshot at {:?}", snapshot.base))
                        }
                        _ => {}
                    }
                }
            }
            Output::Role { role: Role::Leader, epoch, .. } => {
                r.by_kind.entry(FactKind::LeaderElected(id, epoch.0)).or_insert(fact);
                let votes: Vec<_> = r.votes.range((n, g, 0)..=(n, g, NodeNo::MAX)).map(|(k, f)| (k.2, *f)).collect();
                for (peer, vote) in votes {
                    r.add_cause(vote, CauseKind::Vote(peer));
                }
                r.votes.retain(|k, _| (k.0, k.1) != (n, g));
                r.add_cause(old.hard_state, CauseKind::HardStateChange);
                r.add_cause(old.log, CauseKind::LogChange);
                r.acks.retain(|k, _| (k.0, k.1) != (n, g));
            }
            Output::Committed { hw: new_hw } => {
                r.add_change(true, format_args!("commits {new_hw}"));
                for index in hw + 1..=*new_hw {
                    r.by_kind.entry(FactKind::EntryCommitted(id, index)).or_insert(fact);
                }
                if is_leader {
                    r.add_ack_causes(n, g);
                    r.add_cause(old.disk, CauseKind::DiskChange);
                    r.add_cause(old.role, CauseKind::RoleChange);
                }
            }
            Output::Outcome { ctx, outcome: Outcome::Committed { first, last, .. } } => {
                r.add_change(false, format_args!("operation {ctx} acked at {first}..{last}"));
                for index in *first..=*last {
                    r.by_kind.insert(FactKind::EntryAcked(id, index), fact);
                }
            }
            Output::Outcome { ctx, outcome } => {
                r.add_change(false, format_args!("operation {ctx}: {}", truncated_debug(outcome, 40)))
            }
            Output::ReadReady { ctx, index } => {
                r.add_change(index.is_ok(), format_args!("read {ctx} returns {index:?}"));
                if index.is_ok() {
                    r.add_cause(old.commit_index, CauseKind::CommitIndexChange);
                    r.add_cause(old.role, CauseKind::RoleChange);
                    r.add_ack_causes(n, g);
                }
            }
            Output::Send(m) => match &m.message {
                Message::VoteResp { granted: true } => {
                    r.add_change(true, format_args!("votes for n{}", node_of(m.to)));
                    r.add_cause(old.log, CauseKind::LogChange);
                    r.add_cause(old.hard_state, CauseKind::HardStateChange);
                }
                Message::PreVoteResp { granted, .. } => {
                    r.add_change(false, format_args!("pre-vote {}", if *granted { "granted" } else { "rejected" }));
                    r.add_cause(old.log, CauseKind::LogChange);
                }
                Message::ProbeResp { .. } | Message::LogItems { .. } => {
                    r.add_change(true, format_args!("sends n{} {}", node_of(m.to), m.message.name()));
                    r.add_cause(old.log, CauseKind::LogChange);
                }
                Message::Fetch(_) => r.add_cause(old.disk, CauseKind::DiskChange),
                Message::Refuse { kind, .. } => {
                    r.add_change(false, format_args!("rejects n{}: {kind:?}", node_of(m.to)))
                }
                Message::TimeoutNow { .. } | Message::EndEpoch { .. } | Message::Diverged { .. } => {
                    r.add_change(true, format_args!("sends n{} {}", node_of(m.to), m.message.name()));
                }
                _ => {}
            },
            Output::Alarm(alarm) => r.add_change(true, format_args!("ALARM {alarm:?}")),
            _ => {}
        }
        if r.current_fact().is_some_and(|f| f.significant) {
            r.last_changes_mut(n, g).last = fact;
        }
    }

    /// Records that a violation was detected in the current fact. `related` identifies the earlier facts that the
    /// violation contradicts.
    pub fn record_failure(&mut self, related: &[FactKind]) {
        let Some(r) = self.recorder.as_mut() else { return };
        let mut roots: Vec<(FactId, CauseKind)> = Vec::new();
        if r.current != NO_FACT {
            roots.push((r.current, CauseKind::Failure));
        }
        for kind in related {
            let cause_kind = CauseKind::Contradicts(match kind {
                FactKind::LeaderElected(..) => "elected the leader of that epoch",
                FactKind::EntryCommitted(..) => "first committed that index",
                FactKind::EntryAcked(..) => "acked that index to a client",
                FactKind::LastChange(..) => "last change of this replica",
            });
            if let Some(fact) = r.find(*kind).filter(|f| !roots.iter().any(|(x, _)| x == f)) {
                roots.push((fact, cause_kind));
            }
        }
        r.failures.push(roots);
    }
}
