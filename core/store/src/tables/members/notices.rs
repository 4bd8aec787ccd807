//! The [notices](wukong_proto::notices) that are not known to be in their group's log yet.
//!
//! A [`GroupCommand`](super::groups::GroupCommand) stores its notice under its log index. The slot's leader appends
//! the notices of a group in that order, and then removes them.

use crate::Record;
use crate::keys;
use crate::rows::CorruptRow;
use crate::rows::codec::{command_type, enumeration, message, row};
use crate::tables::command::{ApplyResult, ReadRows, SlotCommand};
use crate::tables::retention::delete_existing;
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_base::ids::channel::SYSTEM_UID;
use wukong_base::ids::{ChannelKey, SlotId};
use wukong_proto::notices::CLIENT_MSG_NO_PREFIX;
pub use wukong_proto::notices::{Notice, NoticeAction};

enumeration!(NoticeAction {
    0 Created, 1 Added, 2 Joined, 3 Left, 4 Removed, 5 MadeOwner, 6 MadeAdmin, 7 MadeMember, 8 Renamed, 9 Disbanded,
});
row!(Notice { 1 action, 2 actor, 3 uids, 4 name });

/// Returns the log index of the change that a message of the server reports, or `None` if it is not a notice.
#[must_use]
pub fn notice_index(from_uid: &str, client_msg_no: &str) -> Option<u64> {
    client_msg_no.strip_prefix(CLIENT_MSG_NO_PREFIX).filter(|_| from_uid == SYSTEM_UID)?.parse().ok()
}

impl Record {
    /// Returns the [`notice_index`] of the message.
    #[must_use]
    pub fn notice_index(&self) -> Option<u64> {
        notice_index(&self.from_uid, &self.client_msg_no)
    }

    /// Returns the content of the message if it is a notice.
    #[must_use]
    pub fn notice(&self) -> Option<Notice> {
        self.notice_index().and_then(|_| Notice::parse(&self.payload))
    }
}

/// Removes notices that are in the log (type 190).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CompleteNotices {
    /// The group.
    pub channel: ChannelKey,
    /// The log indexes of the commands that have stored the notices.
    pub indexes: Vec<u64>,
}

message!(CompleteNotices { 1 channel, 2 indexes });

impl SlotCommand for CompleteNotices {
    command_type!(190);

    fn min_level(&self) -> u16 {
        2
    }

    fn read_keys(&self, slot: SlotId) -> Vec<Bytes> {
        self.indexes.iter().map(|index| keys::pending_notice(slot, &self.channel, *index)).collect()
    }

    fn apply(&self, slot: SlotId, _: u64, rows: &ReadRows) -> Result<ApplyResult, CorruptRow> {
        Ok(ApplyResult::done(delete_existing(&self.read_keys(slot), rows)))
    }
}
