//! Types for forwarding a SEND in a cluster, from the shard that owns the connection to the channel authority
//! (semantics 4.4.7).
//!
//! The owner buffers the unacknowledged SENDs of one sender to one channel in a *send window*. After a failure, it
//! resends them in order, starting with the oldest.

use serde::{Deserialize, Serialize};
use wukong_base::ids::Epoch;
use wukong_proto::ReasonCode;

/// Identifies one attempt to forward a SEND to its channel.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Forward {
    /// The owner's id for the send window.
    pub window: u64,
    /// The attempt number, incremented whenever the window restarts from its oldest SEND.
    pub attempt: u32,
    /// The position of the SEND within the attempt, starting at 0.
    pub position: u64,
    /// The slot's epoch. The SEND is rejected in any other epoch, because another leader may have responded to the
    /// owner in the meantime.
    pub epoch: Epoch,
    /// The id that the message gets if this attempt stores it. An earlier attempt may have used its own id in a log
    /// that has since been deleted (INV-11).
    pub message_id: i64,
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
    /// The SEND was not processed, because this shard does not currently serve the channel.
    Moved,
    /// The SEND was not processed, because an earlier SEND of the same attempt was not.
    OutOfOrder,
    /// The message was appended, but this shard then lost the leadership. The message may still be committed.
    Unknown,
}
