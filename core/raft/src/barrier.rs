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
//! The server meets this rule with bulk sync passes. The Raft simulator checks a model of the rule.

use super::group::RaftGroup;
use wukong_base::ids::Epoch;

/// Identifies the leadership and the joint configuration for which log ends are requested. A response must repeat the
/// round of its request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BarrierRound {
    /// The epoch of the slot's leader.
    pub epoch: Epoch,
    /// The version of the joint configuration.
    pub config_version: u64,
}

impl RaftGroup {
    /// Returns the current round, or `None` unless this replica leads a slot and has committed a joint configuration.
    #[must_use]
    pub fn barrier_round(&self) -> Option<BarrierRound> {
        let is_ready = self.is_epoch_committed() && self.membership().is_joint() && self.is_config_committed();
        is_ready.then(|| BarrierRound { epoch: self.epoch, config_version: self.membership().version })
    }
}
