//! A model of the rule of [`wukong_raft::barrier`] for one channel. The tests of the Raft crate also include this file.

use std::sync::Arc;
use wukong_base::ids::Position;
use wukong_raft::barrier::BarrierRound;
use wukong_raft::config::{Config, Replica, has_majority};
use wukong_raft::group::RaftGroup;

/// Returns `true` if the node of `slot` may report the log ends of its channels for `round`. Those channels then
/// acknowledge no more entries of earlier epochs.
#[must_use]
pub fn can_report_log_ends(slot: &RaftGroup, round: BarrierRound) -> bool {
    slot.channel_epoch() == Some(round.epoch)
}

/// The barrier of one channel.
#[derive(Clone, Debug)]
pub struct Barrier {
    round: BarrierRound,
    /// The joint configuration.
    config: Arc<Config>,
    /// The highest durable log end that each voter has reported.
    ends: Vec<(Replica, Position)>,
    /// `None` until a majority of the outgoing voters has responded. The target then stays fixed, because later entries
    /// commit only with a majority of the incoming voters.
    target: Option<Position>,
}

impl Barrier {
    /// Creates a barrier for one channel of `slot`. Returns `None` if the slot has no barrier round.
    #[must_use]
    pub fn start(slot: &RaftGroup) -> Option<Self> {
        let round = slot.barrier_round()?;
        let config = Arc::clone(slot.membership());
        Some(Self { round, config, ends: Vec::new(), target: None })
    }

    /// Returns the round to send with the requests. The barrier is obsolete once the slot has another round.
    #[must_use]
    pub const fn round(&self) -> BarrierRound {
        self.round
    }

    /// Records that the log of `voter` durably ends at `end`. A response for another round is ignored.
    ///
    /// A voter without a log reports the zero position. A voter with a corrupt or unreadable log must not respond.
    pub fn record(&mut self, voter: Replica, round: BarrierRound, end: Position) {
        if round != self.round || !self.config.is_voter(voter) {
            return;
        }
        match self.ends.iter_mut().find(|(from, _)| *from == voter) {
            Some((_, known)) => *known = end.max(*known),
            None => self.ends.push((voter, end)),
        }
        let outgoing = &self.config.voters_out;
        if self.target.is_none() && has_majority(outgoing, |voter| self.end_of(voter).is_some()) {
            self.target = outgoing.iter().filter_map(|voter| self.end_of(*voter)).max();
        }
    }

    /// Returns `true` if a majority of the incoming voters has reached the target, and the round is still that of
    /// `slot`.
    #[must_use]
    pub fn is_passed(&self, slot: &RaftGroup) -> bool {
        let has_reached_target = |voter| self.target.is_some() && self.end_of(voter) >= self.target;
        slot.barrier_round() == Some(self.round) && has_majority(&self.config.voters, has_reached_target)
    }

    /// Returns the incoming voters whose log is not known to reach the target. Empty while there is no target.
    ///
    /// The target may be an uncommitted position that is later truncated. Leading the channel always helps, because the
    /// marker of the leader's epoch is above all positions of earlier epochs.
    pub fn lagging(&self) -> impl Iterator<Item = Replica> + '_ {
        self.config.voters.iter().copied().filter(|voter| self.end_of(*voter) < self.target)
    }

    fn end_of(&self, voter: Replica) -> Option<Position> {
        self.ends.iter().find(|(from, _)| *from == voter).map(|(_, end)| *end)
    }
}
