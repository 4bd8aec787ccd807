//! Types for forwarding a SEND (semantics 4.4.7). The *owner* (the shard that holds the client's connection) forwards
//! the SEND to the channel authority (the shard that leads the channel's slot).
//!
//! For each pair of sender and channel, the owner buffers the unacknowledged SENDs in a *send window*. After a failure,
//! the owner starts a new *attempt*: it resends the buffered SENDs in order, starting with the oldest.

use serde::{Deserialize, Serialize};
use wukong_base::ids::Epoch;
use wukong_proto::ReasonCode;

/// Identifies one forwarded SEND: its send window, the attempt, and its position in that attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Forward {
    /// The owner's id for the send window.
    pub window: u64,
    /// The attempt number, incremented whenever the window restarts from its oldest SEND.
    pub attempt: u32,
    /// The position of the SEND within the attempt, starting at 0.
    pub position: u64,
    /// The epoch of the channel's slot, as the owner knows it. The SEND is rejected in any other epoch, because the
    /// owner may already have retried it with another leader.
    pub epoch: Epoch,
    /// The id that the message gets if this attempt stores it.
    ///
    /// The id can differ between attempts. An earlier attempt may have stored the message in a log that has since been
    /// deleted. This attempt would then store the message again, and an id must never be used twice (INV-11).
    pub message_id: i64,
    /// Whether the channel authority sends `ShardResponse::Admitted` before the outcome.
    pub reports_admission: bool,
    /// The size in bytes with which the channel authority counts the SEND toward its memory limit, until it responds. 0
    /// until the authority has received the SEND.
    #[serde(skip)]
    pub held_bytes: u32,
}

/// The outcome of a [`Forward`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SendOutcome {
    /// The channel accepted the message.
    Accepted {
        /// The id of the accepted message.
        message_id: i64,
        /// The seq of the message, or 0 if it is transient (not stored).
        seq: u64,
    },
    /// The channel rejected the message for this reason.
    Refused(ReasonCode),
    /// The SEND was not processed, because the target shard does not serve the channel in the requested epoch.
    Moved,
    /// The SEND was not processed, because an earlier SEND of the same attempt was not accepted, or because it is a
    /// resend whose original was returned or has timed out.
    OutOfOrder,
    /// The message was appended to the log, but the target shard lost the leadership or stopped the channel before it
    /// could acknowledge the SEND. The message may be committed already, or may still be committed later.
    Unknown,
    /// The SEND was not processed, because a queue was full. The owner retries it or reports `RateLimit`.
    QueueFull,
}
