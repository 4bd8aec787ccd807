//! The oracles that check the state of a replica after each step, and its reaction to a message. They notice a wrong
//! decision at once, although clients would notice it only after further faults.
//!
//! Throughout this file, `n` is a node index and `g` is a group index.

use super::cluster::Cluster;
use super::node::LiveReplica;
use super::{GroupNo, MS, NodeNo, SLOT};
use wukong_core::ids::Epoch;
use wukong_core::raft::config::Replica;
use wukong_core::raft::group::Role;
use wukong_core::raft::leader::Progress;
use wukong_core::raft::message::{Envelope, Message};
use wukong_core::time::Instant;

/// Time limit for a leadership transfer: the election timeout, with a margin for clock drift.
const TRANSFER_MAX: u64 = 1_200 * MS;

/// The reaction that the rules of Raft require from the slot's replica to one message.
#[derive(Clone, Copy, Debug)]
pub struct RequiredReaction {
    /// The lowest epoch that the replica may have after the step.
    epoch_min: Epoch,
    /// The epoch whose leader has sent the message. The replica must not remain a candidate in that epoch.
    leader_epoch: Option<Epoch>,
    /// A candidate whose log is behind, and the epoch in which it must not get the vote.
    outdated_candidate: Option<(Replica, Epoch)>,
}

impl Cluster {
    /// Returns the required reaction to `m` of the slot's replica on node `n`, or `None` if it may ignore the message.
    #[must_use]
    pub fn required_reaction(&self, n: NodeNo, m: &Envelope) -> Option<RequiredReaction> {
        let slot = self.nodes[n].slot_replica().filter(|_| m.to == self.nodes[n].me())?;
        self.locate(m.from).filter(|sender| self.nodes[*sender].incarnation() == m.from_incarnation)?;
        let may_keep_epoch = matches!(
            m.message,
            Message::PreVoteReq { .. } | Message::PreVoteResp { granted: true, .. } | Message::VoteReq { .. }
        );
        let is_from_leader =
            matches!(m.message, Message::BeginEpoch { .. } | Message::Heartbeat { .. } | Message::Items { .. });
        let has_voted = slot.epoch() == m.epoch && slot.voted_for() == Some(m.from);
        let is_outdated = matches!(m.message, Message::VoteReq { pos, .. } if pos < slot.log().end() && !has_voted);
        Some(RequiredReaction {
            epoch_min: if may_keep_epoch { Epoch(0) } else { m.epoch },
            leader_epoch: is_from_leader.then_some(m.epoch),
            outdated_candidate: is_outdated.then_some((m.from, m.epoch)),
        })
    }

    /// Checks the slot's replica on node `n` after it has handled a message.
    pub fn check_reaction(&mut self, n: NodeNo, required: RequiredReaction) {
        let Some(slot) = self.nodes[n].slot_replica() else { return };
        let epoch = slot.epoch();
        let (invariant, problem) = if epoch < required.epoch_min {
            ("I16", "ignores the higher epoch of a message")
        } else if slot.role() == Role::Candidate && required.leader_epoch == Some(epoch) {
            ("liveness", "is still a candidate after a message from the leader")
        } else if slot.voted_for().is_some_and(|candidate| required.outdated_candidate == Some((candidate, epoch))) {
            ("I8", "votes for a candidate whose log is behind its own")
        } else {
            return;
        };
        self.report_violation(invariant, format!("n{n} in epoch {epoch} {problem}"));
    }

    /// Checks the replica of group `g` on node `n` after a step.
    pub fn check_step(&mut self, n: NodeNo, g: GroupNo) {
        let Some(live) = self.nodes[n].groups[g].as_ref().filter(|live| live.raft.role() != Role::Failed) else {
            return;
        };
        let problem = if g == SLOT { self.find_slot_problem(n, live) } else { self.find_channel_problem(n, g, live) };
        let has_other_log = *live.raft.log() != live.items.log;
        if let Some((invariant, problem)) = problem.or(has_other_log.then_some(("I6", "has not written its log"))) {
            self.report_violation(invariant, format!("n{n} g{g} in epoch {} {problem}", live.raft.epoch()));
        }
    }

    /// Returns the invariant that the slot's replica on node `n` violates, and a description.
    fn find_slot_problem(&self, n: NodeNo, live: &LiveReplica) -> Option<(&'static str, &'static str)> {
        let node = &self.nodes[n];
        let raft = &live.raft;
        let (config_index, config) = live.items.config_at(u64::MAX);
        let successor_at = self.ghost.elected_at.range(raft.epoch().0 + 1..).map(|(_, at)| *at).min();
        if (raft.epoch(), raft.voted_for()) != live.hard_state {
            Some(("I2", "has not written its epoch or vote"))
        } else if raft.config_index() != *config_index || raft.membership() != config {
            Some(("I23", "does not use the last config of its log"))
        } else if successor_at.is_some_and(|at| raft.confirmed_at() > Some(node.local_time(at))) {
            Some(("I21", "claims that it was the leader after a successor was elected"))
        } else if live.transfer_started_at.is_some_and(|at| self.now > at.max(node.paused_until) + TRANSFER_MAX) {
            Some(("liveness", "still rejects proposals because of a leadership transfer"))
        } else {
            None
        }
    }

    /// Returns the invariant that the replica of channel `g` on node `n` violates, and a description.
    fn find_channel_problem(&self, n: NodeNo, g: GroupNo, live: &LiveReplica) -> Option<(&'static str, &'static str)> {
        let slot = self.nodes[n].slot_replica()?;
        let raft = &live.raft;
        let distributed = self.ghost.groups.get(&(g, live.generation)).map_or(0, |ghost| ghost.distributed);
        let is_forgotten = |peer: &Progress| peer.pos.is_none() && peer.begin_epoch_at == Instant::NEVER;
        if raft.membership() != slot.membership() {
            Some(("I23", "does not use the config of its slot"))
        } else if raft.is_leader() && (!slot.is_leader() || raft.epoch() != slot.epoch()) {
            Some(("I17", "leads without leading the slot"))
        } else if raft.distributed() > distributed {
            Some(("distributed", "treats an entry as distributed that no leader has distributed"))
        } else if raft.is_active() && raft.peer_progress().iter().any(is_forgotten) {
            Some(("liveness", "will never ask a peer for its unknown position"))
        } else if raft.is_quiesced() && raft.is_leader() && raft.deadline() != Instant::NEVER {
            Some(("I30", "is quiesced but has a deadline"))
        } else {
            None
        }
    }

    /// Checks that a tick moved the replica's deadline into the future. Otherwise, the production runtime would tick
    /// the replica in a busy loop.
    pub fn check_deadline(&mut self, n: NodeNo, g: GroupNo, local_now: Instant) {
        if self.nodes[n].deadlines[g] <= local_now {
            self.report_violation("busy-loop", format!("n{n} g{g} still has an expired deadline after a tick"));
        }
    }
}
