//! The oracles of the Raft simulator, which check invariants I1 to I30 (docs/spec/cluster-and-raft.md, section 4.29).
//! Some invariants are checked in other modules, such as `disk_oracle`, `step_oracle` and `workload`.
//!
//! The checks do not trust the content of messages. They inspect the simulated disks and logs directly, and compare
//! them with the *ghost state*, a global record of leaders and log entries that the replicas cannot see.
//!
//! Throughout this file, `n` is a node index and `g` is a group index. `hw` (high watermark) is the commit index, and
//! an epoch is a Raft term. A new leader first appends an *epoch marker*, which serves as Raft's no-op entry but has no
//! index of its own.

use super::cluster::Cluster;
use super::ghost::{CommittedEntry, GroupId};
use super::{GroupNo, MS, NodeNo, SLOT};
use std::sync::Arc;
use wukong_core::ids::{Epoch, Position};
use wukong_core::raft::Log;
use wukong_core::raft::config::{Config, Replica};
use wukong_core::raft::group::{Op, Outcome, Output, Role};
use wukong_core::raft::message::{Body, Entry, Envelope, Item, Message, RefuseKind};

/// Returns a number that identifies the content of an entry.
fn content_id(e: &Entry) -> u64 {
    match &e.body {
        Body::Data(b) => u64::from_be_bytes(b.as_ref().try_into().unwrap_or([255; 8])),
        // The top two bits distinguish a config (3) from a client's entry (0) and a slot command (1).
        Body::Config(c) => 3 << 62 | c.version,
        Body::Pruned { .. } => unreachable!("this simulator prunes nothing"),
    }
}

/// Returns `true` if a client proposed the entry. The content of such an entry is a key that is unique within the run
/// (see `Payload::Op`).
fn is_keyed(e: &Entry) -> bool {
    matches!(&e.body, Body::Data(b) if b.first().is_some_and(|tag| tag >> 6 == 0))
}

impl Cluster {
    /// Returns the group and generation of the replica of `g` that node `n` has in memory.
    #[must_use]
    pub fn group_id(&self, n: NodeNo, g: GroupNo) -> GroupId {
        (g, self.nodes[n].groups[g].as_ref().map_or(0, |l| l.generation))
    }

    /// Checks one output of a replica before the driver executes it, and updates the coverage counters.
    pub fn check_output(&mut self, n: NodeNo, g: GroupNo, output: &Output) {
        self.ghost.checks += 1;
        match output {
            Output::Send(m) => self.check_send(n, g, m),
            Output::Persist { ops, .. } => self.check_persist(n, g, ops),
            Output::Committed { hw } => self.check_commit(n, g, *hw),
            Output::Role { role: Role::Leader, epoch, .. } => self.check_leader(n, g, *epoch),
            Output::Role { role: Role::PreCandidate, .. } => self.coverage.hit("campaigned"),
            Output::Outcome { outcome, .. } => match outcome {
                Outcome::Unknown => self.coverage.hit("unknown outcome"),
                Outcome::Refused { kind: RefuseKind::Busy, .. } => self.coverage.hit("refused Busy"),
                Outcome::Refused { kind: RefuseKind::NotLeader, .. } => self.coverage.hit("refused NotLeader"),
                _ => {}
            },
            Output::Quiesced { .. } => self.check_quiesced(n, g),
            Output::Alarm(alarm) => self.report_violation("alarm", format!("n{n} g{g}: {alarm:?}")),
            _ => {}
        }
    }

    /// Checks that each epoch has at most one leader, which a quorum has elected (I1) and which has all entries
    /// committed up to its epoch (I8). A channel's leader must also be the leader of the slot in that epoch (I17).
    fn check_leader(&mut self, n: NodeNo, g: GroupNo, epoch: Epoch) {
        let id = self.group_id(n, g);
        let leader = (self.nodes[n].me(), self.nodes[n].incarnation());
        let Some(live) = self.nodes[n].groups[g].as_ref() else { return };
        if g != SLOT && self.ghost.group((SLOT, 0)).leaders.get(&epoch.0) != Some(&leader) {
            return self.report_violation("I17", format!("n{n} leads g{g} in epoch {epoch} without leading the slot"));
        }
        let ghost = self.ghost.groups.entry(id).or_default();
        self.coverage.hit(if g == SLOT { "elected" } else { "channel led" });
        match ghost.leaders.get(&epoch.0) {
            Some(other) if *other != leader => {
                let message = format!("g{g} has two leaders in epoch {epoch}: {other:?} and {leader:?}");
                return self.report_violation("I1", message);
            }
            _ => {
                ghost.leaders.insert(epoch.0, leader);
            }
        }
        let has_voted = |r: Replica| r == leader.0 || ghost.votes.get(&(r, epoch.0)) == Some(&leader.0);
        if g == SLOT {
            if !live.raft.membership().has_quorum(has_voted) {
                return self.report_violation("I1", format!("n{n} leads epoch {epoch} without the votes of a quorum"));
            }
            self.ghost.elected_at.entry(epoch.0).or_insert(self.now);
        }
        let base = live.items.log.base.index;
        let missing = (1..).zip(&ghost.committed).find(|(i, c)| {
            *i > base
                && c.commit_epoch <= epoch.0
                && live.items.get(*i).is_none_or(|e| (e.epoch.0, content_id(e)) != (c.epoch, c.content))
        });
        if let Some((i, c)) = missing {
            let message = format!(
                "n{n} leads g{g} in epoch {epoch} without entry {i} of epoch {}, which was committed in epoch {}",
                c.epoch, c.commit_epoch
            );
            self.report_violation("I8", message);
        }
    }

    /// Checks a message that a replica sends.
    ///
    /// The sender must be the current process (I28). The epoch, vote and log position that the message reports
    /// must already be durable on the sender (I2, I3, I12, I16).
    fn check_send(&mut self, n: NodeNo, g: GroupNo, m: &Envelope) {
        let id = self.group_id(n, g);
        let me = self.nodes[n].me();
        if m.from != me || m.from_incarnation != self.nodes[n].incarnation() {
            return self
                .report_violation("I28", format!("n{n} g{g} sends as {:?} in {:?}", m.from, m.from_incarnation));
        }
        self.check_sent_epoch(n, g, m);
        self.check_vote_of_new_replica(n, m);
        let Some(disk) = self.nodes[n].durable[g].as_ref() else { return };
        match &m.message {
            Message::VoteResp { granted: true } => {
                if disk.epoch == m.epoch && disk.voted_for != Some(m.to) || disk.epoch < m.epoch {
                    let message = format!(
                        "n{n} g{g} votes for {:?} in epoch {}, but its durable vote is {:?}",
                        m.to, m.epoch, disk.voted_for
                    );
                    self.report_violation("I2", message);
                }
                let votes = &mut self.ghost.group(id).votes;
                if let Some(other) = votes.insert((me, m.epoch.0), m.to)
                    && other != m.to
                {
                    self.report_violation(
                        "I2",
                        format!("n{n} g{g} votes twice in epoch {}: for {other:?} and {:?}", m.epoch, m.to),
                    );
                }
            }
            Message::VoteReq { .. } if disk.epoch == m.epoch && disk.voted_for != Some(me) => {
                self.report_violation("I2", format!("n{n} g{g} requests votes before its own vote is durable"));
            }
            Message::Fetch(f) => self.check_durable_claim(n, g, f.durable),
            Message::ProbeResp { log, .. } => self.check_probe_response(n, g, log.end),
            Message::LogItems { items, .. } => self.check_items(id, items, "sends"),
            Message::Items { items, .. } if !items.is_empty() => {
                if self.config_of(n, g).is_some_and(|c| !c.is_member(m.to)) {
                    self.coverage.hit("entries sent to non-member");
                }
                self.check_items(id, items, "sends");
            }
            Message::Diverged { .. } => self.coverage.hit("log truncated"),
            Message::PreVoteResp { granted: false, .. } => self.coverage.hit("pre-vote refused"),
            Message::Refuse { kind: RefuseKind::Fenced, .. } => self.coverage.hit("stale epoch refused"),
            Message::Refuse { kind: RefuseKind::Removed, .. } => {
                self.coverage.hit("removed replica notified");
                if let Some(fetch_hw) = self.fetch_hw {
                    self.check_removed(n, g, m.to, fetch_hw);
                }
            }
            Message::EndEpoch { .. } => self.coverage.hit("stepped down"),
            Message::TimeoutNow { .. } => self.coverage.hit("leadership transfer"),
            _ => {}
        }
    }

    /// Called when a replica rejects a fetch from `to` because `to` was removed from the group. Checks that `to` knew
    /// of the commit of its removal when it sent the fetch (cluster-and-raft 4.16).
    fn check_removed(&mut self, n: NodeNo, g: GroupNo, to: Replica, fetch_hw: u64) {
        let Some((removal_index, _)) = self.nodes[n].groups[g].as_ref().map(|l| l.items.config_at(u64::MAX)) else {
            return;
        };
        if fetch_hw < *removal_index {
            let message =
                format!("n{n} g{g} rejects {to:?} before it has received its removal at index {removal_index}");
            self.report_violation("removed", message);
        }
    }

    /// Checks the committed entries up to `index` that a read on node `n` makes visible. They must match the entries
    /// that were visible earlier on any node (I25).
    pub fn check_visible(&mut self, n: NodeNo, g: GroupNo, index: u64) {
        let id = self.group_id(n, g);
        let Some(live) = self.nodes[n].groups[g].as_mut() else { return };
        let from = live.checked_read_index.max(live.items.log.base.index) + 1;
        let to = index.min(live.raft.hw());
        live.checked_read_index = live.checked_read_index.max(to);
        let ghost = self.ghost.groups.entry(id).or_default();
        let mut entries = (from..=to).filter_map(|i| live.items.get(i));
        if let Some(reason) = entries.find_map(|e| ghost.visible.observe(e.index, content_id(e), is_keyed(e)).err()) {
            self.report_violation("I25", format!("n{n} g{g} reader: {reason}"));
        }
    }

    /// Checks that the durable position that a replica reports is both on its disk and in its in-memory log (I12).
    fn check_durable_claim(&mut self, n: NodeNo, g: GroupNo, claim: Position) {
        let (Some(disk), Some(live)) = (self.nodes[n].durable[g].as_ref(), self.nodes[n].groups[g].as_ref()) else {
            return;
        };
        let contains_claim = |log: &Log| log.is_below_base(claim) || log.contains(claim) || claim == log.base;
        if !contains_claim(&disk.items.log) || !contains_claim(&live.items.log) {
            let d = disk.items.log.end();
            let l = live.items.log.end();
            self.report_violation(
                "I12",
                format!("n{n} g{g} reports {claim:?} as durable; disk ends at {d:?}, log at {l:?}"),
            );
        }
    }

    /// Checks that all entries with the same epoch and index have the same content, and that the marker of an epoch is
    /// always at the same position (I4). `action` is the verb for the violation message, such as "sends".
    fn check_items(&mut self, id: GroupId, items: &[Item], action: &str) {
        let mut violation = None;
        let ghost = self.ghost.groups.entry(id).or_default();
        for item in items {
            match item {
                Item::EpochMarker { epoch, at } => {
                    if *ghost.markers.entry(epoch.0).or_insert(*at) != *at {
                        violation = Some(format!(
                            "{action} the marker of epoch {epoch} at index {at}, but it was seen earlier at {}",
                            ghost.markers[&epoch.0]
                        ));
                    }
                }
                Item::Entry(e) => {
                    let c = content_id(e);
                    if ghost.record_entry(e.epoch.0, e.index, c) != c {
                        violation = Some(format!(
                            "{action} conflicting content for the entry at epoch {} index {}",
                            e.epoch, e.index
                        ));
                    }
                }
            }
        }
        if let Some(reason) = violation {
            self.report_violation("I4", format!("g{} {reason}", id.0));
        }
    }

    /// Checks that the operations of a disk write are valid for the current log (I4, I6, I7, I10, I16, I27).
    fn check_persist(&mut self, n: NodeNo, g: GroupNo, ops: &[Op]) {
        let id = self.group_id(n, g);
        let is_recovering = self.nodes[n].groups[g].as_ref().is_some_and(|l| l.role_before_step == Role::Recovering);
        for op in ops {
            self.check_write_epoch(n, g, op);
            match op {
                Op::Truncate(_) if is_recovering => self.coverage.hit("recovery truncated the log"),
                Op::Append(items) if is_recovering && items.iter().any(|item| matches!(item, Item::Entry(_))) => {
                    self.coverage.hit("recovery copied entries");
                }
                _ => {}
            }
            match op {
                Op::Append(items) => {
                    self.check_items(id, items, "appends");
                    self.check_append(n, g, items);
                }
                Op::Truncate(keep) => {
                    self.coverage.hit("log truncated");
                    let Some(live) = self.nodes[n].groups[g].as_ref() else { return };
                    if keep.index < live.hw_before_step && live.raft.role() != Role::Corrupt {
                        let message = format!(
                            "n{n} g{g} truncates its log to {keep:?}, below its commit index {}",
                            live.hw_before_step
                        );
                        self.report_violation("I10", message);
                    }
                    if self.nodes[n].groups[g].as_ref().is_some_and(|l| l.raft.is_leader()) {
                        self.report_violation("I7", format!("n{n} g{g} truncates its log while it is the leader"));
                    }
                }
                Op::Compact { .. } => self.coverage.hit("log compacted"),
                Op::ApplySnapshot { snapshot, keep_log } => {
                    let Some(live) = self.nodes[n].groups[g].as_ref() else { return };
                    let hw_before = live.hw_before_step;
                    if *keep_log != live.items.get(snapshot.base.index).is_some_and(|e| e.epoch == snapshot.base.epoch)
                    {
                        let message =
                            format!("n{n} installs a snapshot at {:?} with keep_log={keep_log}", snapshot.base);
                        self.report_violation("I27", message);
                    }
                    if snapshot.base.index < hw_before {
                        let message = format!(
                            "n{n} g{g} installs a snapshot at {:?}, below its commit index {hw_before}",
                            snapshot.base
                        );
                        self.report_violation("I27", message);
                    }
                }
                Op::HardState { .. } | Op::CommitHint { .. } => {}
            }
        }
    }

    /// Checks that appended items continue the log without gaps (I6), and that config changes are valid (I19, I20). A
    /// violation of I19 or I20 is also reported with the label I6.
    fn check_append(&mut self, n: NodeNo, g: GroupNo, items: &[Item]) {
        let Some(live) = self.nodes[n].groups[g].as_ref() else { return };
        let mut end = live.items.log.end();
        let mut violation = None;
        for item in items {
            match item {
                Item::EpochMarker { epoch, at } => {
                    if *epoch <= end.epoch || *at != end.index {
                        violation =
                            Some(format!("marker of epoch {epoch} at index {at} does not follow the log end {end:?}"));
                    }
                    end.epoch = *epoch;
                }
                Item::Entry(e) => {
                    end.index += 1;
                    if e.index != end.index || e.epoch != end.epoch {
                        violation = Some(format!("entry {}.{} is appended at position {end:?}", e.epoch, e.index));
                    }
                    if let Body::Config(c) = &e.body {
                        let is_leader = live.raft.is_leader() && e.epoch == live.raft.epoch();
                        if is_leader
                            && (!live.raft.is_epoch_committed()
                                || live.raft.config_index() > live.raft.hw() && live.raft.config_index() != e.index)
                        {
                            violation = Some(format!(
                                "config {} is appended before the epoch marker or the previous config is committed",
                                c.version
                            ));
                        }
                        if is_leader && violation.is_none() {
                            violation = self.config_violation(n, g, e.index, c);
                        }
                        self.coverage.hit(if c.is_joint() { "joint config entered" } else { "joint config left" });
                    }
                }
            }
        }
        if let Some(message) = violation {
            self.report_violation("I6", format!("n{n} g{g}: {message}"));
        }
    }

    /// Checks the config `c` that a leader appends at `index`, and returns a description of the violation, if any.
    ///
    /// The quorums of the new and the previous config must overlap (I19), and each new voter must have caught up.
    fn config_violation(&self, n: NodeNo, g: GroupNo, index: u64, c: &Config) -> Option<String> {
        let live = self.nodes[n].groups[g].as_ref()?;
        let previous = Arc::clone(&live.config_before_step);
        let count_missing = |a: &[Replica], b: &[Replica]| a.iter().filter(|r| !b.contains(r)).count();
        let changed = count_missing(&c.voters, &previous.voters) + count_missing(&previous.voters, &c.voters);
        // Leaving a joint config must keep the voters. Entering one must keep the previous voters as `voters_out`.
        // Without a joint config, the voters must not change.
        let legal = match (previous.is_joint(), c.is_joint()) {
            (true, _) | (false, false) => changed == 0,
            (false, true) => {
                count_missing(&previous.voters, &c.voters_out) == 0 && c.voters_out.len() == previous.voters.len()
            }
        };
        if !legal {
            return Some(format!("I19: invalid config change from {previous:?} to {c:?}"));
        }
        let is_near_end = |end: Position| end.index + super::driver::CATCH_UP_ENTRIES + 1 >= index;
        let lost_logs = &self.ghost.groups.get(&(SLOT, 0))?.lost_logs;
        let lagging = c.voters.iter().filter(|r| !previous.is_voter(**r)).find(|r| {
            let disk = self.locate(**r).and_then(|p| self.nodes[p].durable[g].as_ref());
            // The leader may not know yet that the replica has lost its log since its last fetch.
            let lost_ends = lost_logs.iter().filter(|lost| lost.replica == **r).map(|lost| lost.end);
            let mut ends =
                lost_ends.chain(disk.map(|d| d.items.log.end())).chain(disk.and_then(|d| d.end_before_corruption));
            !ends.any(is_near_end)
        });
        lagging.map(|r| format!("{r:?} becomes a voter before it has caught up"))
    }

    /// Returns the config in effect on the replica of group `g` on node `n`.
    fn config_of(&self, n: NodeNo, g: GroupNo) -> Option<Arc<Config>> {
        self.nodes[n].groups[g].as_ref().map(|l| Arc::clone(l.raft.membership()))
    }

    /// Checks a new commit index.
    ///
    /// The index must not decrease (I10). The newly committed entries must continue the committed log in the ghost
    /// state, or match it (I9, I24, I25). A leader must have a quorum (I11). A follower must not commit beyond the
    /// index up to which its log is known to match the leader's (I15).
    fn check_commit(&mut self, n: NodeNo, g: GroupNo, hw: u64) {
        let id = self.group_id(n, g);
        let Some(live) = self.nodes[n].groups[g].as_mut() else { return };
        // A leader can commit and then resign in one step: after its own removal from a slot, or when a channel is
        // evicted in the step in which it inherits a smaller quorum.
        let has_resigned = live.role_before_step == Role::Leader && (g == SLOT || live.raft.validated().is_none());
        let is_leader = live.raft.is_leader() || has_resigned;
        let epoch = live.raft.epoch();
        let was_recovering = live.role_before_step == Role::Recovering;
        if hw < live.hw {
            let message = format!("n{n} g{g} lowers its commit index from {} to {hw}", live.hw);
            return self.report_violation("I10", message);
        }
        let from = live.hw.max(live.items.log.base.index) + 1;
        live.hw = hw;
        let live = self.nodes[n].groups[g].as_ref().expect("the replica was checked above");
        let ghost = self.ghost.groups.entry(id).or_default();
        // A recovering leader learns the commit index of the voters.
        let is_learned = was_recovering && hw <= ghost.committed.len() as u64;
        let mut violation = None;
        let mut has_new_config = false;
        for index in from..=hw {
            let Some(e) = live.items.get(index) else {
                violation = Some(("I9", format!("n{n} g{g} commits index {index}, which is not in its log")));
                break;
            };
            let new = CommittedEntry { epoch: e.epoch.0, content: content_id(e), commit_epoch: epoch.0 };
            match ghost.committed.get(index as usize - 1) {
                Some(old) if (old.epoch, old.content) != (new.epoch, new.content) => {
                    let message =
                        format!("n{n} g{g} commits {new:?} at index {index}, but {old:?} was already committed there");
                    violation = Some(("I9", message));
                    break;
                }
                Some(_) => {}
                None if ghost.committed.len() as u64 + 1 == index => {
                    ghost.committed.push(new);
                    if let Err(reason) = ghost.visible.observe(index, new.content, is_keyed(e)) {
                        violation = Some(("I25", format!("g{g}: {reason}")));
                        break;
                    }
                    if let Body::Config(c) = &e.body {
                        ghost.config = Some(Arc::clone(c));
                        has_new_config = true;
                    }
                }
                None => {
                    let end = ghost.committed.len();
                    violation =
                        Some(("I24", format!("n{n} g{g} commits index {index}, but the committed log ends at {end}")));
                    break;
                }
            }
        }
        if let Some((invariant, message)) = violation {
            return self.report_violation(invariant, message);
        }
        if has_new_config {
            self.check_all_acks();
        }
        if is_learned {
            return;
        }
        if is_leader {
            self.check_quorum(n, g, epoch, hw);
        } else if let Some(live) = self.nodes[n].groups[g].as_ref() {
            let validated = live.raft.validated().map_or(0, |v| v.index).max(live.hw_before_step);
            let log_base = live.items.log.base.index;
            if hw > validated.max(log_base) {
                self.report_violation(
                    "I15",
                    format!(
                        "n{n} g{g} advances its commit index to {hw}, but its log is validated only up to {validated}"
                    ),
                );
            }
        }
    }

    /// Checks that slot replicas with the same applied index have the same state (I9).
    pub fn check_state_hash(&mut self, n: NodeNo, applied: u64, hash: u64) {
        if *self.ghost.state_hashes.entry(applied).or_insert(hash) != hash {
            self.report_violation(
                "I9",
                format!("n{n}: slot state differs from another replica's at applied index {applied}"),
            );
        }
    }

    /// Runs the periodic checks over all replicas: log matching (I5), durability of acknowledged entries (I14),
    /// resource limits (I29), and that a slot leader without a quorum steps down.
    pub fn check_all(&mut self) {
        for g in 0..=self.plan.channels {
            self.check_log_matching(g);
        }
        self.check_all_acks();
        for n in 0..self.nodes.len() {
            self.check_leader_steps_down(n);
            for g in 0..=self.plan.channels {
                if let Some(l) = self.nodes[n].groups[g].as_ref()
                    && self.nodes[n].alive
                    && (l.raft.held_message_count() > 4_096 || l.raft.pending_requests() > 8_192)
                {
                    self.report_violation(
                        "I29",
                        format!(
                            "n{n} g{g} exceeds its limit of held messages or pending requests ({} held messages)",
                            l.raft.held_message_count()
                        ),
                    );
                }
            }
        }
    }

    /// Runs the log matching (I5) and durability (I14) checks of [`Self::check_all`] for one group. These checks do not
    /// depend on time.
    pub fn check_group(&mut self, g: GroupNo) {
        self.check_log_matching(g);
        self.check_all_acks();
    }

    /// Checks that a slot leader without an active quorum steps down within 2.5 s.
    fn check_leader_steps_down(&mut self, n: NodeNo) {
        // A paused node cannot step down, so it is exempt until 500 ms after the pause.
        let now = self.now;
        let paused = self.nodes[n].paused_until + 500 * MS > self.now;
        let Some(live) = self.nodes[n].groups[SLOT].as_mut() else { return };
        let quorum_lost = live.raft.is_leader() && !live.raft.has_active_quorum() && !paused;
        let since = *live.quorum_lost_since.get_or_insert(now);
        if !quorum_lost {
            live.quorum_lost_since = None;
        } else if now - since > 2_500 * MS {
            self.report_violation(
                "check-quorum",
                format!("n{n} still leads the slot after {} ms without an active quorum", (now - since) / MS),
            );
        }
    }

    /// Checks log matching (I5): if two logs share an entry, they are identical up to that entry.
    fn check_log_matching(&mut self, g: GroupNo) {
        for a in 0..self.nodes.len() {
            for b in a + 1..self.nodes.len() {
                let (Some(x), Some(y)) = (self.nodes[a].groups[g].as_ref(), self.nodes[b].groups[g].as_ref()) else {
                    continue;
                };
                if x.generation != y.generation {
                    continue;
                }
                let x = &x.items;
                let y = &y.items;
                let low = x.log.base.index.max(y.log.base.index);
                let high = x.log.end().index.min(y.log.end().index);
                // Find the last index at which the epochs match. All entries up to that index must be equal. To save
                // time, only the last 200 of them are compared.
                let same_epoch = |i: u64| x.get(i).zip(y.get(i)).is_some_and(|(p, q)| p.epoch == q.epoch);
                let Some(last_match) = (low + 1..=high).rev().find(|i| same_epoch(*i)) else { continue };
                let from = last_match.saturating_sub(200).max(low) + 1;
                let mismatch = (from..=last_match).find(|i| x.get(*i) != y.get(*i));
                if let Some(i) = mismatch {
                    let message = format!("g{g}: n{a} and n{b} share entry {last_match} but differ at index {i}");
                    return self.report_violation("I5", message);
                }
            }
        }
    }
}
