//! What the owner of a SEND and the authority of its channel say to each other in a cluster (semantics 4.4.7).

use serde::{Deserialize, Serialize};
use wukong_base::ids::Epoch;
use wukong_proto::ReasonCode;

/// One attempt to hand a SEND to its channel.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Forward {
    /// The owner's number for the unanswered SENDs of one sender to one channel.
    pub window: u64,
    /// Raised whenever the series begins again with its oldest SEND.
    pub attempt: u32,
    /// Counts from 0 in each round.
    pub position: u64,
    /// Of the slot. In another epoch it is not taken: its owner may have had an answer from another leader meanwhile.
    pub epoch: Epoch,
    /// The id of the message, if this attempt stores it. An earlier one may have used its own in a log that was deleted since (INV-11).
    pub message_id: i64,
}

/// What became of a [`Forward`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SendOutcome {
    /// With seq 0 if it is transient.
    Accepted {
        message_id: i64,
        seq: u64,
    },
    Refused(ReasonCode),
    /// Not taken: the channel is not served here now.
    Moved,
    /// Not taken, because an earlier one of its round was not.
    OutOfOrder,
    /// It is in a log that is no longer led here, and may be committed.
    Unknown,
}
