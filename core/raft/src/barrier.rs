//! The barrier that a slot passes before it leaves a joint configuration (cluster-and-raft 4.18, R4).
//!
//! Suppose that a channel's entry is on A and C, and D replaces C. Committing the slot's configuration does not copy
//! the entry, so B and D would be a quorum that has never seen it. The slot's leader therefore collects the durable log
//! ends of each channel. The highest end among a majority of the outgoing voters is the *target*. A log that ends at or
//! above the target has all committed entries. The channel passes when a majority of the incoming voters has such a
//! log.
//!
//! The application exchanges the log ends, repairs the voters that are behind, and proposes
//! [`super::config::ConfChange::LeaveJoint`] when all channels of the slot have passed.
//!
//! [`Barrier`] states this rule for one channel, and the Raft simulator checks it. The server uses only
//! [`BarrierRound`]. It meets the rule with bulk sync passes, which keep no state per channel.

use super::config::{Config, Replica, has_majority};
use super::group::RaftGroup;
use alloc::sync::Arc;
use alloc::vec::Vec;
use wukong_base::ids::{Epoch, Position};

/// Identifies the leadership and the joint configuration for which log ends are requested. A response must repeat the
/// round of its request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BarrierRound {
    /// The epoch of the slot's leader.
    pub epoch: Epoch,
    /// The version of the joint configuration.
    pub config_version: u64,
}

/// The barrier of one channel. [`RaftGroup::start_barrier`] creates it.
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

impl RaftGroup {
    /// Returns the current round, or `None` unless this replica leads a slot and has committed a joint configuration.
    #[must_use]
    pub fn barrier_round(&self) -> Option<BarrierRound> {
        let is_ready = self.is_epoch_committed() && self.membership().is_joint() && self.is_config_committed();
        is_ready.then(|| BarrierRound { epoch: self.epoch, config_version: self.membership().version })
    }

    /// Creates a barrier for one channel of this slot. Returns `None` if there is no [`Self::barrier_round`].
    #[must_use]
    pub fn start_barrier(&self) -> Option<Barrier> {
        let (round, config) = (self.barrier_round()?, Arc::clone(self.membership()));
        Some(Barrier { round, config, ends: Vec::new(), target: None })
    }

    /// Returns `true` if the node of this slot replica may report the log ends of its channels for `round`. Those
    /// channels then acknowledge no more entries of earlier epochs.
    #[must_use]
    pub fn can_report_log_ends(&self, round: BarrierRound) -> bool {
        self.channel_epoch() == Some(round.epoch.for_channels())
    }
}

impl Barrier {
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
