//! Accepts proposals, advances the leader's commit index and reports proposal outcomes (cluster-and-raft 4.11, 4.12).
//!
//! The commit index is called `hw` (high watermark), and an *epoch* is a Raft term. An *epoch marker* is the first log
//! item of a new leader, like Raft's no-op entry.

use super::config::Replica;
use super::group::{Batch, Mode, Outcome, Output, RaftGroup, Role};
use super::message::{Body, RefuseKind};

impl RaftGroup {
    /// Returns the highest index of the leader's log that is durable on replica `r`.
    ///
    /// Returns `None` if `r` does not count toward the quorum: its durable log does not end in the current epoch, or it
    /// has lost acknowledged entries.
    fn match_index(&self, r: Replica) -> Option<u64> {
        if r == self.config.me {
            let durable = self.reported_durable();
            return (durable.epoch == self.epoch).then_some(durable.index);
        }
        let p = self.leader_state.as_ref()?.progress(r)?;
        (p.durable.epoch == self.epoch && !p.lost_acked_entries).then_some(p.durable.index)
    }

    /// Returns the highest index that is durable on a quorum, or `None` if no quorum has reached the current epoch.
    pub(super) fn quorum_index(&self) -> Option<u64> {
        if self.has_peers() {
            return self.membership().quorum_value(|r| self.match_index(r));
        }
        // The leader tracks every other member as a peer, so a leader without peers is the only member.
        let own_index = self.match_index(self.config.me);
        debug_assert_eq!(
            own_index,
            self.membership().quorum_value(|r| self.match_index(r)),
            "a leader without peers must be the only voter"
        );
        own_index
    }

    /// Advances the commit index to the highest index that a quorum has made durable in the current epoch.
    pub(super) fn try_commit(&mut self) {
        let Some(lead) = self.leader_state.as_ref() else { return };
        let min_index = self.hw.max(lead.marker_index);
        // After a membership change, the quorum index can be lower than the commit index. Such an index is ignored.
        let Some(quorum_index) = self.quorum_index().filter(|n| *n >= min_index) else { return };
        let first_commit = !core::mem::replace(&mut self.leader_state_mut().epoch_committed, true);
        let advanced = self.advance_hw(quorum_index.min(self.log.end().index));
        if first_commit || advanced {
            self.resolve_proposals();
            self.after_commit();
            self.resign_if_removed();
        }
    }

    /// Reports the outcomes of committed proposals.
    fn resolve_proposals(&mut self) {
        let hw = self.hw;
        let Some(lead) = self.leader_state.as_mut() else { return };
        while let Some(p) = lead.proposals.front().copied().filter(|p| p.last <= hw) {
            lead.proposals.pop_front();
            let outcome = Outcome::Committed { first: p.first, last: p.last, epoch: p.epoch };
            self.out.push_back(Output::Outcome { ctx: p.ctx, outcome });
        }
    }

    /// Recounts the uncommitted bytes and schedules a commit index update for the followers.
    pub(super) fn after_commit(&mut self) {
        let hw = self.hw;
        let now = self.now;
        let timing = self.config.timing;
        let Some(lead) = self.leader_state.as_mut() else { return };
        if hw >= self.log.end().index {
            lead.uncommitted_bytes = 0;
        } else {
            lead.uncommitted_bytes =
                (hw + 1..=self.log.end().index).filter_map(|i| self.tail.get(i)).map(|e| e.size()).sum();
        }
        if lead.peers.iter().any(|p| p.pos.is_some() && p.hw_sent < hw) {
            lead.hw_update_at = match self.config.mode {
                Mode::Elected => lead.hw_update_at.min(now + timing.hw_update_delay),
                // The items of this commit have carried the previous commit index, so the delay starts again.
                Mode::Inherited => now + timing.channel_idle_delay,
            };
        }
    }

    /// Returns the reason why a proposal would be rejected now, or `None` if it would be accepted.
    pub(super) fn proposal_refusal(&self) -> Option<RefuseKind> {
        let Some(lead) = self.leader_state.as_ref() else { return Some(RefuseKind::NotLeader) };
        let full = lead.uncommitted_bytes >= self.config.bounds.uncommitted_bytes;
        (lead.transfer.is_some() || full).then_some(RefuseKind::Busy)
    }

    /// Appends `batch` to the log, or rejects it. `ctx` is the application's id for the proposal, and is returned with
    /// the outcome.
    pub(super) fn on_propose(&mut self, ctx: u64, batch: Batch) {
        // Despite its name, `RefuseKind::Version` is the rejection for any invalid request.
        let refusal = if batch.is_empty() { Some(RefuseKind::Version) } else { self.proposal_refusal() };
        if let Some(kind) = refusal {
            return self.refuse_proposal(ctx, kind);
        }
        let (first, last) = self.append(batch.into_iter().map(Body::Data));
        let epoch = self.epoch;
        self.leader_state_mut().proposals.push_back(super::leader::Proposal { ctx, first, last, epoch });
    }

    pub(super) fn refuse_proposal(&mut self, ctx: u64, kind: RefuseKind) {
        let leader = self.leader.filter(|_| self.role != Role::Leader);
        self.out.push_back(Output::Outcome { ctx, outcome: Outcome::Refused { kind, leader } });
    }
}
