//! Checks that the owner of a SEND assumes that the message is not stored only if every attempt was rejected
//! (semantics 4.4.7).

use crate::shard_msg::SendOutcome;
use alloc::vec::Vec;

/// The message IDs of the attempts of one SEND that no channel authority has rejected.
#[derive(Clone, Debug, Default)]
pub(super) struct SendMonitor(Vec<i64>);

impl SendMonitor {
    /// Checks the owner's view of a SEND that waits for a retry. Rejections and the order of acks depend on it.
    pub fn check_waiting(&self, may_be_stored: bool) {
        assert!(may_be_stored || self.0.is_empty(), "a SEND counts as not stored, but an attempt was not rejected");
    }

    /// Checks and records an attempt.
    pub fn on_attempt(&mut self, message_id: i64) {
        assert!(!self.0.contains(&message_id), "a retry uses a message ID that may be stored");
        self.0.push(message_id);
    }

    /// Records the response to the last attempt.
    pub fn on_response(&mut self, outcome: SendOutcome) {
        if matches!(
            outcome,
            SendOutcome::Refused(_) | SendOutcome::Moved | SendOutcome::OutOfOrder | SendOutcome::QueueFull
        ) {
            self.0.pop();
        }
    }

    /// Checks the `outcome` that the sender gets.
    pub fn on_finish(&self, outcome: SendOutcome) {
        assert!(self.0.is_empty() || !matches!(outcome, SendOutcome::Refused(_)), "a rejected SEND may be stored");
    }
}
