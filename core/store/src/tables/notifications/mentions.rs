//! The mentions of all members of a group. They are stored once, in the group's slot. The row names no user.

use crate::keys::{self, table};
use crate::rows::CorruptRow;
use crate::rows::codec::{message, row};
use crate::tables::attributes::SetAttribute;
use crate::tables::command::{ApplyResult, ReadRows};
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_base::ids::{ChannelKey, SlotId};

/// Maximum number of seqs in [`GroupMentions`]. All replicas must agree on it, so a change needs a new command type.
pub const GROUP_MENTIONS_MAX: usize = 4;

/// The newest messages of a group that mention all members. An earlier one takes the place of a recalled one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupMentions {
    /// The seqs, in ascending order.
    pub seqs: Vec<u64>,
}

row!(GroupMentions { 1 seqs });

/// Records messages that mention all members (type 210). A repeated command has no effect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AddGroupMentions {
    /// The group.
    pub channel: ChannelKey,
    /// The seqs of the messages.
    pub seqs: Vec<u64>,
}

message!(AddGroupMentions { 1 channel, 2 seqs });

impl SetAttribute for AddGroupMentions {
    type Table = table::group_mentions::Rows;
    const TYPE: u16 = 210;
    const LEVEL: u16 = 2;

    fn key(&self, slot: SlotId) -> Bytes {
        keys::group_mentions(slot, &self.channel)
    }

    fn change(&self, _: (SlotId, u64), row: &mut GroupMentions, _: &ReadRows) -> Result<ApplyResult, CorruptRow> {
        row.seqs.extend(&self.seqs);
        row.seqs.sort_unstable();
        row.seqs.dedup();
        row.seqs.drain(..row.seqs.len().saturating_sub(GROUP_MENTIONS_MAX));
        Ok(ApplyResult::done(Vec::new()))
    }
}
