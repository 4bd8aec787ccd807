//! Elections that do not wait for T_min, and replicas that stand no more (cluster-and-raft 4.8). Only the times of pre-votes and
//! some refusals are decided here, so safety does not depend on it.

use super::config::Replica;
use super::group::{Mode, RaftGroup, Role};
use wukong_base::ids::{Epoch, Position};
use wukong_base::limits;
use wukong_base::time::Instant;

/// In which order of their nodes' ids followers stand. All replicas of a group are given the same.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CampaignOrder {
    Ascending,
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
    pub(super) fn on_peer_down(&mut self, peer: Replica, order: CampaignOrder) {
        self.abort_handover(peer);
        // A lease rests on the promise to help nobody into office for T_min.
        let can_campaign_early = self.config.mode == Mode::Elected && !self.config.lease;
        // It may also be lost as a candidate, above all as the target of a transfer, after it has deposed the leader.
        let leader_lost = self.leader.or(self.voted_for).is_none_or(|r| r == peer);
        if !can_campaign_early || self.role != Role::Follower || !leader_lost {
            return;
        }
        (self.leader, self.follower_state.last_contact, self.follower_state.campaign_order) = (None, None, Some(order));
        self.follower_state.retry_at = Instant::NEVER;
        self.emit_role();
        let earlier_voters =
            self.membership().voters.iter().filter(|r| **r != peer && order.is_before(**r, self.config.me));
        self.schedule_campaign(self.now + limits::ELECTION_STAGGER * earlier_voters.count() as u32);
    }

    /// Whether this replica stands instead of one that asks for its pre-vote. Of two that have lost their leader exactly one does, so
    /// they do not split the votes, and one that was refused for noticing first learns that it is time to ask again. It does so once:
    /// if it cannot win, it must not keep the other from winning.
    pub(super) fn try_campaign_first(&mut self, other: Replica, pos: Position) -> bool {
        let (me, end, can_campaign) = (self.config.me, self.log.end(), self.can_campaign());
        let has_priority =
            |order: &mut CampaignOrder| can_campaign && (end > pos || (end == pos && order.is_before(me, other)));
        self.follower_state.campaign_order.take_if(has_priority).is_some()
    }

    /// What a pre-vote tells besides: that its sender leads no more, or that a transfer has deposed this leader without its hearing
    /// of it. A pre-vote is not asked again before T_min, so to learn that later would cost as much.
    pub(super) fn learn_from_pre_vote(&mut self, from: Replica, epoch: Epoch, pos: Position) {
        if self.config.mode != Mode::Elected || self.config.lease || epoch <= self.epoch {
            return;
        }
        if self.role == Role::Follower && self.leader == Some(from) {
            self.follower_state.last_contact = None;
        } else if self.leader_state.as_ref().is_some_and(|lead| lead.transfer_requested) {
            self.adopt_epoch(epoch);
        } else {
            return;
        }
        // It has to refuse, so it stands itself.
        if self.log.end() > pos {
            self.schedule_campaign(self.now);
        }
    }

    /// Unless it hears a leader, it asks for pre-votes then at the latest.
    pub fn schedule_campaign(&mut self, at: Instant) {
        self.election_at = self.election_at.min(at);
    }

    /// Its process is about to end: it votes and follows, and begins no election.
    pub fn stop_campaigning(&mut self) {
        self.campaigning_stopped = true;
        if self.role == Role::PreCandidate {
            self.role = Role::Follower;
        }
    }

    /// A transfer ends with the next [`super::group::Input::Tick`].
    pub fn expire_transfer(&mut self) {
        if let Some(transfer) = self.leader_state.as_mut().and_then(|lead| lead.transfer.as_mut()) {
            transfer.deadline = self.now;
        }
    }
}
