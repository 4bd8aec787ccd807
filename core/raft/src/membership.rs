//! Membership changes in a group that elects its leader, including joint consensus (cluster-and-raft 4.16).
//!
//! Channel groups (`Mode::Inherited`) reject these changes, because they have the members of their slot.

use super::config::{ConfChange, Config, Replica};
use super::group::{Mode, RaftGroup};
use super::message::{Body, RefuseKind};
use alloc::sync::Arc;

impl RaftGroup {
    pub(super) fn on_propose_config(&mut self, ctx: u64, change: &ConfChange) {
        let kind = match self.proposal_refusal() {
            Some(kind) => Some(kind),
            None if self.config.mode == Mode::Inherited => Some(RefuseKind::Version),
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
            // Despite its name, `Version` is the rejection for any invalid request.
            None => self.refuse_proposal(ctx, RefuseKind::Version),
        }
    }

    /// Returns `Some(Busy)` if the leader cannot start `change` yet, and `None` if it can.
    fn config_refusal(&self, change: &ConfChange) -> Option<RefuseKind> {
        let committed = self.is_epoch_committed();
        // Allow one change at a time, and none before the leader has committed its epoch marker (Raft's no-op entry).
        if !committed || self.config_history.index() > self.hw {
            return Some(RefuseKind::Busy);
        }
        let new_voters_ready = match change {
            ConfChange::ReplaceVoters(voters) => {
                voters.iter().all(|r| self.membership().is_voter(*r) || self.is_caught_up(*r))
            }
            _ => true,
        };
        (!new_voters_ready).then_some(RefuseKind::Busy)
    }

    /// Appends the configuration that results from `change`, which takes effect immediately. Returns its index, or
    /// `None` if the change is invalid.
    fn append_config(&mut self, change: &ConfChange) -> Option<u64> {
        let next = self.membership().apply_change(change)?;
        Some(self.enter_config(next))
    }

    fn enter_config(&mut self, next: Config) -> u64 {
        // A replica that is added again may have been deleted in the meantime, so its earlier progress is void.
        let previous = Arc::clone(self.membership());
        self.leader_state_mut().peers.retain(|p| previous.is_member(p.peer) || !next.is_member(p.peer));
        let next = Arc::new(next);
        let (index, _) = self.append(core::iter::once(Body::Config(Arc::clone(&next))));
        self.config_history.push(index, next);
        self.refresh_peers();
        // The new configuration may need fewer heartbeat acknowledgments to confirm the pending reads.
        self.advance_reads();
        index
    }

    /// Returns `true` if this is the leader and peer `r` is close enough to the end of the log to become a voter.
    ///
    /// The peer must have the current epoch marker on disk and lag by at most `Bounds::catch_up_entries` entries.
    pub fn is_caught_up(&self, r: Replica) -> bool {
        let end = self.log.end().index;
        let progress = self.leader_state.as_ref().and_then(|l| l.progress(r));
        progress.is_some_and(|p| {
            p.durable.epoch == self.epoch
                && !p.lost_acked_entries
                && p.durable.index + self.config.bounds.catch_up_entries >= end
        })
    }

    /// Resigns if a committed configuration does not have this leader as a voter.
    pub(super) fn resign_if_removed(&mut self) {
        if self.config.mode == Mode::Elected
            && self.is_config_committed()
            && !self.membership().is_voter(self.config.me)
        {
            self.resign();
        }
    }

    /// Returns `true` if the active configuration is committed. Until then, the leader must not reject a non-member
    /// with `RefuseKind::Removed`, because the removal could still be rolled back.
    #[must_use]
    pub fn is_config_committed(&self) -> bool {
        self.config_history.index() <= self.hw
    }

    /// Makes a leader stop contacting the removed members for which `keep` returns `false`. It otherwise contacts them
    /// until they know of their removal.
    pub fn retain_removed_peers(&mut self, keep: impl Fn(Replica) -> bool) {
        let members = self.config_history.current();
        if let Some(lead) = self.leader_state.as_mut() {
            lead.peers.retain(|p| members.is_member(p.peer) || keep(p.peer));
        }
    }
}
