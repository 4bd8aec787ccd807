//! Rows for message retention (semantics 6.9): the retention rules, and the set of deleted seqs of each channel log.

use crate::rows::codec::row;
use serde::{Deserialize, Serialize};
use wukong_base::ids::ChannelKey;

pub use crate::rows::seq_set::SeqSet;

/// Limits on the messages that a channel retains. The oldest messages are deleted until the channel is within all
/// limits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RetentionRule {
    /// The maximum age of a message in milliseconds. 0 means no limit.
    pub age_ms: u64,
    /// The maximum number of messages. 0 means no limit.
    pub count: u64,
    /// The maximum total size of the payloads in bytes. 0 means no limit.
    pub bytes: u64,
}

row!(RetentionRule { 1 age_ms, 2 count, 3 bytes });

/// The deleted messages of a channel's log.
///
/// The set only grows. Reads hide these messages even if a replica has not removed their rows yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deletions {
    /// The channel that owns the log. The generation is part of the row's key.
    pub channel: ChannelKey,
    /// The seqs of the deleted messages.
    pub seqs: SeqSet,
    /// None of the remaining messages up to this seq has an expiry time, so a scan for expired messages can skip them.
    pub non_expiring_to: u64,
    /// Whether the log has ever had a reaction. Only then do reads and deletions look for reactions.
    pub has_reactions: bool,
    /// The deleted messages that may still have rows in the tables with many rows per message.
    pub unswept: SeqSet,
    /// The newest runs of recalled messages, for unread counts.
    pub recalled: SeqSet,
    /// The highest seq that was dropped from `recalled`, or 0.
    pub unlisted_recalls_to: u64,
}

row!(Deletions { 1 channel, 2 seqs, 3 non_expiring_to, 4 has_reactions, 5 unswept, 6 recalled, 7 unlisted_recalls_to });

impl Deletions {
    /// Creates the row for a channel that has no deleted messages.
    #[must_use]
    pub fn empty(channel: &ChannelKey) -> Self {
        Self {
            channel: channel.clone(),
            seqs: SeqSet::default(),
            non_expiring_to: 0,
            has_reactions: false,
            unswept: SeqSet::default(),
            recalled: SeqSet::default(),
            unlisted_recalls_to: 0,
        }
    }
}
