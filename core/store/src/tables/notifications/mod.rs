//! The rows and commands of push notifications (docs/guide/notifications.md).
//!
//! A *target* is the address at which a push service reaches one device. A user has at most one pending notification
//! per conversation. It holds only seqs, so its content and its targets are decided at each *attempt* to send it.

mod batches;
mod mentions;
mod queue;
mod targets;

pub use batches::{BATCH_CONVERSATIONS_MAX, BatchCommand, NotificationBatch};
pub use mentions::{AddGroupMentions, GROUP_MENTIONS_MAX, GroupMentions};
pub use queue::{DueNotification, NewMessages, NotificationAttempt, NotificationState, QueueCommand};
pub(super) use targets::remove_targets;
pub use targets::{
    LoginToken, NotificationTarget, Platform, Registration, TargetClaim, TargetCommand, TargetId, UserTargets,
};

/// Maximum number of targets per user. A further one replaces the one that was renewed least recently.
pub const TARGETS_MAX: usize = 10;
