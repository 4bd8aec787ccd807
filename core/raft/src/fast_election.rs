//! Starts elections before the election timeout when the leader is known to be gone, and stops campaigning on request
//! (cluster-and-raft 4.8).
//!
//! This module decides only when to start a pre-vote and which pre-vote requests to reject, so it does not affect
//! Raft's safety. An *epoch* is a Raft term.

use super::config::Replica;
use super::group::{Mode, RaftGroup, Role};
use crate::limits;
use wukong_base::ids::{Epoch, Position};
use wukong_base::time::Instant;

/// The order, by node ID, in which followers campaign after losing their leader.
///
/// All replicas of a group must use the same order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CampaignOrder {
    /// The lowest node ID campaigns first.
    Ascending,
    /// The highest node ID campaigns first.
    Descending,
}

impl CampaignOrder {
    fn is_before(self, a: Replica, b: Replica) -> bool {
        match self {
            Self::Ascending => a.node < b.node,
            Self::Descending => a.node > b.node,
        }
    }
}

impl RaftGroup {
    /// Handles the loss of the link to `peer`.
    ///
    /// Schedules an early campaign if `peer` was the leader. If no leader is known, does so unless this replica has
    /// voted for a replica other than `peer`. The followers start their campaigns one after another, in `order`, to
    /// avoid split votes.
    pub(super) fn on_peer_down(&mut self, peer: Replica, order: CampaignOrder) {
        // The peer may be gone for a long time, so stop retaining extra log entries for its snapshot.
        if let Some(progress) = self.leader_state.as_mut().and_then(|lead| lead.progress_mut(peer)) {
            progress.catching_up = false;
        }
        // If no leader is known, treat the candidate that this replica voted for as the leader. In the typical case,
        // that candidate is the target of a leadership transfer: it has deposed the old leader and has then crashed.
        let leader_lost = self.leader.or(self.voted_for).is_none_or(|r| r == peer);
        if self.config.mode != Mode::Elected || self.role != Role::Follower || !leader_lost {
            return;
        }
        self.leader = None;
        let state = &mut self.follower_state;
        state.last_contact = None;
        state.campaign_order = Some(order);
        state.retry_at = Instant::NEVER;
        self.emit_role();
        let earlier_voters =
            self.membership().voters.iter().filter(|r| **r != peer && order.is_before(**r, self.config.me));
        self.schedule_campaign(self.now + limits::ELECTION_STAGGER * earlier_voters.count() as u32);
    }

    /// Returns `true` if this replica should reject the pre-vote request from `other`, whose log ends at `pos`, and
    /// start its own campaign.
    ///
    /// When two followers have both lost the leader, only one of them has priority, which avoids a split vote. The
    /// follower with the more up-to-date log has priority. If the logs are equal, the first in `CampaignOrder` has it.
    ///
    /// This rule also gives a second chance to a replica that detected the loss first. The others rejected its first
    /// pre-vote, because they still considered the leader alive.
    ///
    /// A replica uses its priority only once, so that a replica that cannot win does not block the other follower.
    pub(super) fn try_campaign_first(&mut self, other: Replica, pos: Position) -> bool {
        let me = self.config.me;
        let end = self.log.end();
        let can_campaign = self.can_campaign();
        let has_priority =
            |order: &mut CampaignOrder| can_campaign && (end > pos || (end == pos && order.is_before(me, other)));
        self.follower_state.campaign_order.take_if(has_priority).is_some()
    }

    /// Infers from a pre-vote request that the current leadership has ended. `epoch` is the sender's current epoch, and
    /// `pos` is the end of its log. Does nothing unless `epoch` is higher than this replica's epoch.
    ///
    /// There are two cases:
    ///
    /// - The sender is this follower's leader. The sender must then have stepped down.
    /// - This replica is a leader that has started a leadership transfer. The transfer has then deposed this replica,
    ///   which did not know that yet.
    ///
    /// Without this step, this replica would reject the request because it still considers the old leader alive. That
    /// would delay the election by one election timeout, because the sender does not repeat the request earlier.
    pub(super) fn learn_from_pre_vote(&mut self, from: Replica, epoch: Epoch, pos: Position) {
        if self.config.mode != Mode::Elected || epoch <= self.epoch {
            return;
        }
        if self.role == Role::Follower && self.leader == Some(from) {
            self.follower_state.last_contact = None;
        } else if self.leader_state.as_ref().is_some_and(|lead| lead.transfer_requested) {
            self.adopt_epoch(epoch);
        } else {
            return;
        }
        // If the sender's log is less up-to-date, this replica will reject the request. It then starts its own campaign
        // instead.
        if self.log.end() > pos {
            self.schedule_campaign(self.now);
        }
    }

    /// Schedules a pre-vote for no later than `at`. A message from a leader resets the timer as usual.
    pub fn schedule_campaign(&mut self, at: Instant) {
        self.election_at = self.election_at.min(at);
    }

    /// Sets whether this replica starts elections. It votes and replicates in both cases.
    pub fn allow_campaigning(&mut self, allowed: bool) {
        self.campaigning_stopped = !allowed;
        if !allowed && self.role == Role::PreCandidate {
            self.role = Role::Follower;
        }
    }

    /// Makes the leadership transfer in progress, if any, time out at the next [`super::group::Input::Tick`].
    pub fn expire_transfer(&mut self) {
        if let Some(transfer) = self.leader_state.as_mut().and_then(|lead| lead.transfer.as_mut()) {
            transfer.deadline = self.now;
        }
    }
}
