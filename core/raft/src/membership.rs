//! Changes of an elected group's members (cluster-and-raft 4.16).

use super::config::{ConfChange, Config, Replica};
use super::group::{Mode, RaftGroup};
use super::message::{Body, RefuseKind};
use alloc::sync::Arc;
use alloc::vec::Vec;
use wukong_base::mutants::RaftMutant;

impl RaftGroup {
    pub(super) fn on_propose_config(&mut self, ctx: u64, change: &ConfChange) {
        let kind = match self.proposal_refusal() {
            Some(kind) => Some(kind),
            None if self.config.mode == Mode::Assigned => Some(RefuseKind::Version),
            None => self.config_refusal(change),
        };
        if let Some(kind) = kind {
            return self.refuse_proposal(ctx, kind);
        }
        match self.append_config(change) {
            Some(index) => {
                let epoch = self.epoch;
                self.leader_state_mut().proposals.push_back(super::leader::Proposal {
                    ctx,
                    first: index,
                    last: index,
                    epoch,
                });
            }
            None => self.refuse_proposal(ctx, RefuseKind::Version),
        }
    }

    fn config_refusal(&self, change: &ConfChange) -> Option<RefuseKind> {
        let committed = self.is_epoch_committed();
        let committed = self.config.mutate(RaftMutant::ConfigBeforeEpochCommitted, committed, true);
        // One change at a time, and none before this leader knows what is committed.
        if !committed || self.config_history.index() > self.hw {
            return Some(RefuseKind::Busy);
        }
        let new_voters_ready = match change {
            ConfChange::Promote(r) => self.is_caught_up(*r),
            ConfChange::ReplaceVoters(voters) => {
                voters.iter().all(|r| self.membership().is_voter(*r) || self.is_caught_up(*r))
            }
            _ => true,
        };
        let new_voters_ready = self.config.mutate(RaftMutant::EagerPromote, new_voters_ready, true);
        (!new_voters_ready).then_some(RefuseKind::Busy)
    }

    /// Appends the config after `change`; it is in force at once. None: the step is not legal.
    fn append_config(&mut self, change: &ConfChange) -> Option<u64> {
        let next = self.membership().apply_change(change)?;
        if self.config.has_mutant(RaftMutant::JointConsensusSkipped) {
            return Some(self.enter_config(Config { voters_out: Vec::new(), ..next }));
        }
        Some(self.enter_config(next))
    }

    fn enter_config(&mut self, next: Config) -> u64 {
        let next = Arc::new(next);
        let (index, _) = self.append(core::iter::once(Body::Config(Arc::clone(&next))));
        self.config_history.push(index, next);
        self.refresh_peers();
        // Reads that wait are decided by the config in force, which may need fewer echoes.
        self.advance_reads();
        index
    }

    /// A learner that fetched in this epoch and lacks little.
    pub fn is_caught_up(&self, r: Replica) -> bool {
        let end = self.log.end().index;
        let progress = self.leader_state.as_ref().and_then(|l| l.progress(r));
        progress.is_some_and(|p| {
            p.durable.epoch == self.epoch
                && !p.lost_acked_entries
                && p.durable.index + self.config.bounds.catch_up_entries >= end
        })
    }

    /// The config in force is committed: leaves joint, or leaves office when it has no place here any more.
    pub(super) fn maybe_finish_conf_change(&mut self) {
        if self.config.mode != Mode::Elected || !self.is_epoch_committed() || self.config_history.index() > self.hw {
            return;
        }
        if self.membership().is_joint() {
            self.append_config(&ConfChange::LeaveJoint);
            self.try_commit();
        } else if !self.membership().is_voter(self.config.me) {
            self.resign();
        }
    }

    /// Whether the config in force is committed, so that strangers may be told that they are out.
    pub(super) fn is_config_committed(&self) -> bool {
        self.config_history.index() <= self.hw
    }
}
