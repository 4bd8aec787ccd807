//! The timers and run keys of the routing protocols, and their dispatch.

use super::Router;
use crate::config::TimerKind;
use crate::ids::{ConnId, ShardAddr};
use crate::shard_msg::WorkClass;

/// A timer of a routing protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RouterTimer {
    /// Deadlines and retries of buffered SENDs.
    Forwards,
    /// Deadlines of outbound and inbound leader requests.
    LeaderRequests,
    /// Wakes the state machines that wait for a lease.
    Leases,
}

impl RouterTimer {
    /// Returns the kind of deadline that the driver sees.
    pub const fn kind(self) -> TimerKind {
        match self {
            Self::Forwards => TimerKind::Conn,
            Self::LeaderRequests => TimerKind::Call,
            Self::Leases => TimerKind::Slot,
        }
    }

    /// Calls the handler of the timer.
    pub fn dispatch(self, ctx: &mut Router) {
        match self {
            Self::Forwards => ctx.on_forwards_timer(),
            Self::LeaderRequests => ctx.on_requests_timer(),
            Self::Leases => ctx.wake_lease_waiters(),
        }
    }
}

/// Queued work of a routing protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RouterRun {
    /// A send window whose retries need new message IDs (see `forwards.rs`).
    RetryMessageIds { window_id: u64 },
    /// A send window that has waited for credit.
    Window { window_id: u64 },
}

impl RouterRun {
    /// Runs the work. `next_id` allocates a message ID for a SEND of the given connection.
    pub fn dispatch(self, ctx: &mut Router, next_id: impl FnMut(&mut Router, ConnId) -> Option<i64>) -> usize {
        match self {
            Self::RetryMessageIds { window_id } => ctx.renew_message_ids(window_id, next_id),
            Self::Window { window_id } => ctx.resume_window(window_id),
        }
    }
}

/// Runs the state machines that wait for one class of credit from one shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CreditRun {
    pub(super) shard: ShardAddr,
    pub(super) class: WorkClass,
}

impl CreditRun {
    /// Returns whether the waiter is a queue of deliveries.
    pub const fn is_push_queue(self) -> bool {
        matches!(self.class, WorkClass::Deliver)
    }
}
