//! Leadership transfer in a group that elects its leader (cluster-and-raft 4.17).
//!
//! The leader stops accepting proposals and waits until the target has the entire log. It then sends `TimeoutNow`,
//! which makes the target start an election for the next *epoch* (Raft's term) immediately.

use super::config::Replica;
use super::group::{Mode, Outcome, Output, RaftGroup, Role};
use super::message::{Message, RefuseKind, TransferToken};
use wukong_base::ids::Epoch;
use wukong_base::time::Instant;

/// A leadership transfer in progress. The leader rejects proposals until the transfer ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Transfer {
    /// The ID that the caller gave to the transfer request. It is returned with the outcome.
    pub ctx: u64,
    /// The voter that should become the leader.
    pub target: Replica,
    /// When the transfer times out and the leader accepts proposals again.
    pub deadline: Instant,
    /// Whether `TimeoutNow` has been sent to the target.
    pub sent: bool,
}

impl RaftGroup {
    pub(super) fn on_transfer(&mut self, ctx: u64, target: Replica) {
        let deadline = self.now + self.config.timing.election_timeout;
        let valid_target = target != self.config.me && self.membership().voters.contains(&target);
        match self.leader_state.as_mut() {
            Some(_) if !valid_target || self.config.mode == Mode::Inherited => {
                // Despite its name, `Version` rejects any invalid request, not only a version mismatch.
                self.refuse_proposal(ctx, RefuseKind::Version)
            }
            Some(lead) if lead.transfer.is_some() => self.refuse_proposal(ctx, RefuseKind::Busy),
            Some(lead) if lead.progress(target).is_none() => self.refuse_proposal(ctx, RefuseKind::Busy),
            Some(lead) => {
                lead.transfer = Some(Transfer { ctx, target, deadline, sent: false });
                lead.transfer_requested = true;
                self.maybe_send_timeout_now();
            }
            None => self.refuse_proposal(ctx, RefuseKind::NotLeader),
        }
    }

    /// Sends `TimeoutNow` to the transfer target if the target has the entire log on disk. The message is sent at most
    /// once per transfer.
    pub(super) fn maybe_send_timeout_now(&mut self) {
        if self.config.mode != Mode::Elected {
            return;
        }
        let end = self.log.end();
        let nonce = self.random();
        let epoch = self.epoch;
        let Some(lead) = self.leader_state.as_mut() else { return };
        let Some(t) = lead.transfer.filter(|t| !t.sent) else { return };
        if lead.progress_mut(t.target).is_some_and(|p| p.durable == end) {
            lead.transfer = Some(Transfer { sent: true, ..t });
            self.send(t.target, Message::TimeoutNow { token: TransferToken { epoch, nonce } });
        }
    }

    pub(super) fn tick_transfer(&mut self) {
        let now = self.now;
        let Some(lead) = self.leader_state.as_mut() else { return };
        if let Some(t) = lead.transfer
            && now >= t.deadline
        {
            // The transfer timed out, so accept proposals again. A delayed `TimeoutNow` may still cause an election,
            // which is safe.
            lead.transfer = None;
            let outcome = Outcome::Refused { kind: RefuseKind::Busy, leader: None };
            self.out.push_back(Output::Outcome { ctx: t.ctx, outcome });
        }
    }

    pub(super) fn on_timeout_now(&mut self, from: Replica, token: TransferToken) {
        let from_leader = self.role == Role::Follower && self.leader == Some(from) && token.epoch == self.epoch;
        if from_leader && self.can_campaign() {
            self.campaign(Some(token));
        }
    }

    /// Returns `true` if `token` shows that a vote request for `epoch` is part of a transfer. The token must come from
    /// the leader of the current epoch, and `epoch` must be the next epoch.
    pub(super) fn is_valid_transfer(&self, epoch: Epoch, token: Option<TransferToken>) -> bool {
        token.is_some_and(|t| t.epoch == self.epoch && epoch.0 == self.epoch.0 + 1)
    }
}
