//! Elections that do not wait for T_min, and replicas that stand no more (cluster-and-raft 4.8). Only the times of pre-votes and
//! some refusals are decided here, so safety does not depend on it.

use super::config::Replica;
use super::group::{GroupCore, Mode, Role};
use wukong_base::ids::{Epoch, Position};
use wukong_base::limits;
use wukong_base::time::Instant;

/// In which order of their nodes' ids followers stand. All replicas of a group are given the same.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    Ascending,
    Descending,
}

impl Order {
    fn is_before(self, a: Replica, b: Replica) -> bool {
        match self {
            Self::Ascending => a.node < b.node,
            Self::Descending => a.node > b.node,
        }
    }
}

impl GroupCore {
    pub(super) fn on_peer_down(&mut self, peer: Replica, order: Order) {
        self.give_up_handover(peer);
        // A lease rests on the promise to help nobody into office for T_min.
        let may_hurry = self.config.mode == Mode::Elected && !self.config.lease;
        // It may also be lost as a candidate, above all as the target of a transfer, after it has deposed the leader.
        let awaited = self.leader.or(self.voted_for).is_none_or(|r| r == peer);
        if !may_hurry || self.role != Role::Follower || !awaited {
            return;
        }
        (self.leader, self.follow.contact, self.follow.succession) = (None, None, Some(order));
        self.follow.retry_at = Instant::NEVER;
        self.note_role();
        let before = self.members().voters.iter().filter(|r| **r != peer && order.is_before(**r, self.config.me));
        self.stand_by(self.now + limits::STAND_APART * before.count() as u32);
    }

    /// Whether this replica stands instead of one that asks for its pre-vote. Of two that have lost their leader exactly one does, so
    /// they do not split the votes, and one that was refused for noticing first learns that it is time to ask again. It does so once:
    /// if it cannot win, it must not keep the other from winning.
    pub(super) fn goes_first(&mut self, other: Replica, pos: Position) -> bool {
        let (me, end, stands) = (self.config.me, self.log.end(), self.may_campaign());
        let better = |order: &mut Order| stands && (end > pos || (end == pos && order.is_before(me, other)));
        self.follow.succession.take_if(better).is_some()
    }

    /// What a pre-vote tells besides: that its sender leads no more, or that a transfer has deposed this leader without its hearing
    /// of it. A pre-vote is not asked again before T_min, so to learn that later would cost as much.
    pub(super) fn learn_from_pre_vote(&mut self, from: Replica, epoch: Epoch, pos: Position) {
        if self.config.mode != Mode::Elected || self.config.lease || epoch <= self.epoch {
            return;
        }
        if self.role == Role::Follower && self.leader == Some(from) {
            self.follow.contact = None;
        } else if self.lead.as_ref().is_some_and(|lead| lead.office_offered) {
            self.adopt(epoch);
        } else {
            return;
        }
        // It has to refuse, so it stands itself.
        if self.log.end() > pos {
            self.stand_by(self.now);
        }
    }

    /// Unless it hears a leader, it asks for pre-votes then at the latest.
    pub fn stand_by(&mut self, at: Instant) {
        self.election_at = self.election_at.min(at);
    }

    /// Its process is about to end: it votes and follows, and begins no election.
    pub fn retire(&mut self) {
        self.retired = true;
        if self.role == Role::PreCandidate {
            self.role = Role::Follower;
        }
    }

    /// A transfer ends with the next [`super::group::Input::Time`].
    pub fn expire_transfer(&mut self) {
        if let Some(transfer) = self.lead.as_mut().and_then(|lead| lead.transfer.as_mut()) {
            transfer.until = self.now;
        }
    }
}
