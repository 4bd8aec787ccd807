//! A user's own changes of a conversation (http-api 7.5 to 7.8, 7.11). They list its [`Membership`] row in the user's
//! change feed.

pub mod settings;
pub mod versions;

use super::attributes::SetAttribute;
use super::command::{ApplyResult, ReadRows};
use crate::keys::{self, table};
use crate::rows::codec::{message, oneof};
use crate::rows::{CorruptRow, Membership};
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_base::ids::{ChannelKey, SlotId};
use wukong_proto::Text;

/// A change of a [`Membership`] row. Only `Hide` applies to a membership that has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConversationOp {
    /// Raises the read position to this seq.
    Read(u64),
    /// Sets the read position to this seq, which may mark messages as unread again.
    Rewind(u64),
    /// Hides the messages up to this seq, and ends the activation.
    Hide(u64),
    /// Raises [`Membership::activated_ms`].
    Activate,
    /// Rewinds the read position, even past the user's own messages.
    MarkUnread {
        /// The new read position.
        to: u64,
        /// The new [`Membership::marked_seq`].
        last_seq: u64,
    },
}

oneof!(ConversationOp { 1 Read(1 to), 2 Rewind(1 to), 3 Hide(1 to), 4 Activate, 5 MarkUnread { 1 to, 2 last_seq } });

/// Changes a user's conversation (type 44), and creates its row if necessary.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangeConversation {
    /// The user who has the conversation.
    pub uid: Text,
    /// The channel, in stored form.
    pub channel: ChannelKey,
    /// The change.
    pub op: ConversationOp,
    /// The time of the proposal in Unix milliseconds.
    pub now_ms: u64,
}

message!(ChangeConversation { 1 uid, 2 channel, 3 op, 4 now_ms });

impl SetAttribute for ChangeConversation {
    type Table = table::membership::Rows;
    const TYPE: u16 = 44;

    fn key(&self, slot: SlotId) -> Bytes {
        keys::membership(slot, &self.uid, &self.channel)
    }

    fn change(&self, _: (SlotId, u64), row: &mut Membership, _: &ReadRows) -> Result<ApplyResult, CorruptRow> {
        // Some users read a channel without having a row, such as the viewers of an info channel.
        row.live |= *row == Membership::default() && self.op != ConversationOp::Hide(0);
        match self.op {
            ConversationOp::Hide(to) => {
                row.deleted_to = row.deleted_to.max(to);
                row.activated_ms = 0;
            }
            _ if !row.live => {}
            // Any read ends the mark, because the messages above the read position may have been deleted.
            ConversationOp::Read(to) => {
                row.read_seq = to.max(row.read_seq);
                row.marked_seq = 0;
            }
            ConversationOp::Rewind(to) => {
                row.read_seq = to.max(row.deleted_to);
                row.marked_seq = 0;
            }
            ConversationOp::MarkUnread { to, last_seq } => {
                row.read_seq = to.max(row.deleted_to);
                row.marked_seq = last_seq;
            }
            ConversationOp::Activate => row.activated_ms = row.activated_ms.max(self.now_ms),
        }
        Ok(ApplyResult::done(Vec::new()))
    }
}

#[cfg(test)]
mod tests {
    use super::ConversationOp::{Hide, Read, Rewind};
    use super::*;
    use crate::rows::RowFormat;
    use crate::tables::command::SlotCommand;

    #[test]
    fn changes_of_the_read_position_are_listed_in_the_feed() {
        let apply = |op, old: Option<Membership>| {
            let channel = ChannelKey { id: "g".into(), kind: 2 };
            let command = ChangeConversation { uid: "u".into(), channel, op, now_ms: 1 };
            let written = command.apply(SlotId(3), 1, &[old.map(|row| row.to_bytes()), None]).unwrap().written;
            let row = Membership::decode(written.last()?.1.as_ref()?).unwrap();
            assert_eq!(written[0].0, keys::user_change(SlotId(3), "u", table::MEMBERSHIP, row.position));
            Some(row.read_seq)
        };
        let row = |live| Some(Membership { live, deleted_to: 3, read_seq: 5, version: 7, ..Membership::default() });
        let ops = [Read(9), Read(3), Rewind(4), Rewind(0), Hide(4)];
        assert_eq!(ops.map(|op| apply(op, row(true))), [Some(9), None, Some(4), Some(3), Some(5)]);
        assert_eq!(ops.map(|op| apply(op, row(false))), [None, None, None, None, Some(5)]);
        assert_eq!([Read(6), Hide(0)].map(|op| apply(op, None)), [Some(6), None]);
    }
}
