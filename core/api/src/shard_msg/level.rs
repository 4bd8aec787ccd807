//! The feature level that each shard message needs (cluster-and-raft 4.26).
//!
//! Each variant above level 1 that can cross nodes needs an arm here, also if it is nested in an older message.
//! Requests declare their levels in `request_kinds.rs` instead. A response needs no level, and neither does a hint that
//! only follows a command of its level, because that level is already active.

use super::{Notification, ShardMsg};
use wukong_store::levels::FIRST_LEVEL;

impl ShardMsg {
    /// Returns the lowest feature level at which this message may be sent to another node.
    #[must_use]
    pub fn min_level(&self) -> u16 {
        match self {
            Self::Request(request) => request.min_level(),
            Self::LeaderRequest(leader_request) => leader_request.request.min_level(),
            Self::Notification(Notification::ConfirmLeader { .. } | Notification::ThrottleEnded { .. }) => 2,
            Self::Notification(Notification::StoredBytes { .. } | Notification::BudgetExceeded { .. }) => 2,
            _ => FIRST_LEVEL,
        }
    }
}
