//! Checks the postconditions of each step of a replica, in builds with debug assertions.
//!
//! The conditions hold for all messages, including invalid ones. The handlers assert their own preconditions.

use super::config::Replica;
use super::group::{Mode, RaftGroup, Role};
use wukong_base::ids::{Epoch, Position};
use wukong_base::time::Instant;

/// The state of a replica before a step.
#[derive(Clone, Copy, Debug)]
pub(super) struct StepStart {
    role: Role,
    epoch: Epoch,
    voted_for: Option<Replica>,
    hw: u64,
    distributed: u64,
    base: Position,
    end: Position,
}

impl RaftGroup {
    /// Runs `step`, and then checks the transition if debug assertions are enabled.
    #[inline]
    pub(super) fn checked(&mut self, step: impl FnOnce(&mut Self)) {
        let start = cfg!(debug_assertions).then(|| StepStart {
            role: self.role,
            epoch: self.epoch,
            voted_for: self.voted_for,
            hw: self.hw,
            distributed: self.distributed,
            base: self.log.base,
            end: self.log.end(),
        });
        step(self);
        if let Some(start) = start {
            self.check_transition(&start);
            self.check_role();
        }
    }

    fn check_transition(&self, start: &StepStart) {
        let end = self.log.end();
        let is_same_epoch = self.epoch == start.epoch;
        assert!(self.epoch >= start.epoch, "the epoch decreased");
        let keeps_vote = !is_same_epoch || start.voted_for.is_none() || self.voted_for == start.voted_for;
        assert!(keeps_vote, "the vote changed within an epoch");
        assert!(self.hw >= start.hw, "the commit index decreased");
        assert!(self.hw <= end.index, "the commit index is beyond the end of the log");
        assert!(self.distributed >= start.distributed, "the distributed index decreased");
        assert!(self.distributed <= self.hw.max(start.distributed), "an uncommitted entry is marked as distributed");
        assert!(self.log.base.index >= start.base.index, "the base of the log moved back");
        let is_appended = end > start.end && self.log.base == start.base;
        assert!(!is_appended || end.epoch <= self.epoch.max(start.end.epoch), "an item of a later epoch was appended");
        if start.role == Role::Leader && self.role == Role::Leader && is_same_epoch {
            assert!(end.epoch >= start.end.epoch && end.index >= start.end.index, "a leader truncated its log");
        }
        assert!(start.role != Role::Failed || self.role == Role::Failed, "a failed replica resumed");
        assert!(start.role != Role::Corrupt || self.role != Role::Leader, "a corrupt replica became the leader");
    }

    fn check_role(&self) {
        assert_eq!(self.leader_state.is_some(), self.role == Role::Leader, "only a leader has leader state");
        assert_eq!(self.inherited.recovery.is_some(), self.role == Role::Recovering, "the recovery state is stale");
        match self.config.mode {
            Mode::Elected => assert!(self.role != Role::Recovering && !self.quiesced, "a slot acts as a channel"),
            Mode::Inherited => {
                let is_campaigning = matches!(self.role, Role::PreCandidate | Role::Candidate);
                assert!(!is_campaigning && self.voted_for.is_none(), "a channel takes part in an election");
            }
        }
        let Some(lead) = self.leader_state.as_ref() else { return };
        assert_eq!(self.leader, Some(self.config.me), "a leader follows another replica");
        let has_marker = self.log.end().epoch >= self.epoch;
        assert_eq!(has_marker, lead.marker_at == Instant::NEVER, "the epoch marker must be appended or scheduled");
        assert!(
            !lead.epoch_committed || self.hw >= lead.marker_index,
            "the committed marker is above the commit index"
        );
        assert!(lead.proposals.front().is_none_or(|p| p.last > self.hw), "a committed proposal has no outcome");
    }
}
