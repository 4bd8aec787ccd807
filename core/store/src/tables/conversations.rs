//! Slot commands that activate a user's conversation, or select the channels of the user's command sync (http-api 7.11,
//! 7.12). They set the optional last fields of the rows that the [`user`](super::user) module describes.

use super::command::{ApplyResult, ReadRows, SlotCommand};
use crate::keys;
use crate::lists::CmdMsgCursor;
use crate::rows::codec::{command_type, oneof};
use crate::rows::{CorruptRow, Membership, RowFormat};
use alloc::vec;
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_base::ids::{ChannelKey, SlotId};
use wukong_proto::Text;

/// A change of a user's rows for a channel. "Type N" is the command's type number on disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConversationCommand {
    /// Raises [`Membership::activated_ms`] (type 102). Creates the membership row if it does not exist, and does
    /// nothing if the membership has ended.
    Activate {
        /// The user who opens the conversation.
        uid: Text,
        /// The channel of the conversation.
        channel: ChannelKey,
        /// The time of the proposal in Unix milliseconds.
        now_ms: u64,
    },
    /// Sets [`CmdMsgCursor::is_bound`] (type 103).
    Bind {
        /// The user who syncs the command messages.
        uid: Text,
        /// The base channel.
        channel: ChannelKey,
        /// The seq of the channel's last command message, or `None` to unbind the channel. The cursor skips to this
        /// seq only if the user's sync has not included the channel, so that a repeated command loses no message.
        last_seq: Option<u64>,
    },
}

oneof!(ConversationCommand {
    102 Activate { 1 uid, 2 channel, 3 now_ms },
    103 Bind { 1 uid, 2 channel, 3 last_seq },
});

impl SlotCommand for ConversationCommand {
    command_type!();

    fn read_keys(&self, slot: SlotId) -> Vec<Bytes> {
        match self {
            Self::Activate { uid, channel, .. } => vec![keys::membership(slot, uid, channel)],
            Self::Bind { uid, channel, .. } => {
                vec![keys::command_cursor(slot, uid, channel), keys::membership(slot, uid, channel)]
            }
        }
    }

    fn apply(&self, slot: SlotId, _: u64, rows: &ReadRows) -> Result<ApplyResult, CorruptRow> {
        Ok(ApplyResult::done(match self {
            Self::Activate { uid, channel, now_ms } => {
                let old = rows[0].as_ref().map(Membership::decode).transpose()?;
                let old = old.unwrap_or(Membership { live: true, join_seq: 1, ..Membership::default() });
                let new = Membership { activated_ms: old.activated_ms.max(*now_ms), updated_ms: *now_ms, ..old };
                new.live.then(|| (keys::membership(slot, uid, channel), Some(new.to_bytes()))).into_iter().collect()
            }
            Self::Bind { uid, channel, last_seq } => {
                let is_member = rows[1].as_ref().map(Membership::decode).transpose()?.is_some_and(|row| row.live);
                let acked_seq = match rows[0].as_ref().map(CmdMsgCursor::decode).transpose()? {
                    Some(old) if old.is_bound != Some(false) => old.acked_seq,
                    None if is_member => 0,
                    old => old.unwrap_or_default().acked_seq.max(last_seq.unwrap_or(0)),
                };
                let cursor = CmdMsgCursor { acked_seq, is_bound: Some(last_seq.is_some()) };
                vec![(keys::command_cursor(slot, uid, channel), Some(cursor.to_bytes()))]
            }
        }))
    }
}
