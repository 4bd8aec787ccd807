//! Limits of slot moves.

pub(crate) use crate::limits::*;

use core::time::Duration;

/// Interval at which the leader of a moving slot checks the replicas that it waits for, and repeats a rejected
/// proposal. A commit or a new topology advances the move at once.
pub const MOVE_TICK: Duration = Duration::from_millis(50);
