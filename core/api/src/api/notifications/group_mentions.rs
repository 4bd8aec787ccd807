//! The requests that store a mention of all members once, instead of once per member. They need feature level 2.

use super::QueueNotifications;
use crate::api::spec::{CheckResult, Validate, check_stored_id, invalid};
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};
use wukong_base::ids::{ChannelKey, SlotId};
use wukong_store::tables::notifications::GROUP_MENTIONS_MAX;

/// Maximum number of groups in one [`ReadGroupMentions`].
pub const MENTIONED_GROUPS_MAX: usize = 1_000;

/// Records messages that mention all members of a group. A repeated request has no effect.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordGroupMentions {
    /// The group.
    pub channel: ChannelKey,
    /// The seqs of the messages.
    pub seqs: Vec<u64>,
}

impl Validate for RecordGroupMentions {
    fn check(&self) -> CheckResult {
        if !(1..=GROUP_MENTIONS_MAX).contains(&self.seqs.len()) {
            return invalid("seqs must have 1 to 4 entries");
        }
        check_stored_id(&self.channel.id)
    }
}

/// Reads the newest mentions of all in some groups. The response has one entry per message, with its group and seq.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadGroupMentions {
    /// The slot of the groups. Groups in other slots have no mentions.
    pub slot: SlotId,
    /// The groups, each with the seq up to which its mentions are omitted.
    pub channels: Vec<(ChannelKey, u64)>,
}

impl Validate for ReadGroupMentions {
    fn check(&self) -> CheckResult {
        if !(1..=MENTIONED_GROUPS_MAX).contains(&self.channels.len()) {
            return invalid("channels must have 1 to 1,000 entries");
        }
        self.channels.iter().try_for_each(|(channel, _)| check_stored_id(&channel.id))
    }
}

/// Like [`QueueNotifications`], but stores nothing for a user without a target. It is for the conversations whose
/// newest mention [`RecordGroupMentions`] stores.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueForTargets {
    /// The recipients and their messages.
    pub queue: QueueNotifications,
}

impl Validate for QueueForTargets {
    fn check(&self) -> CheckResult {
        self.queue.check()
    }
}
