//! API calls that clear a conversation's unread count, set that count, or delete the conversation for one user
//! (http-api 7.5 to 7.8, semantics 6.3).
//!
//! Each call moves a *cursor*, which is a seq (message sequence number) stored per user and channel. The first two
//! calls move the read cursor. Deleting a conversation moves the seq up to which messages are hidden from the user.

use super::receipts::AwaitCursorMove;
use super::{CallEnv, CallState, Execute, StepResult, invalid_channel, resolve_channel, respond, wait};
use crate::api::{CursorMove, MarkRead, MoveCursor};
use crate::error::Refusal;
use crate::ids::{ChannelKey, channel};
use crate::shard_msg::{ReadKind, ReadResponse};
use crate::store::access::Action;
use crate::tables::Command;
use crate::tables::user::UserCommand;
use alloc::boxed::Box;
use wukong_proto::Text;

/// The state of a cursor move while the channel's last seq is being read.
#[derive(Clone, Debug)]
struct MoveCursorCall {
    uid: Text,
    channel: ChannelKey,
    to: CursorMove,
    /// The highest seq that [`CursorMove::Clear`] marks as read.
    seq_max: u64,
}

/// Starts a read of `channel` that also shows whether `uid` may have a conversation for it.
pub(super) fn read_conversation(
    env: &mut CallEnv<'_>,
    call: u64,
    uid: &Text,
    channel: &ChannelKey,
    kind: ReadKind,
) -> Result<(), Refusal> {
    // A command channel holds a channel's `sync_once` messages, and is not a conversation.
    if channel.id.ends_with(channel::CMD_SUFFIX) {
        return Err(invalid_channel());
    }
    env.send_read(env.job_for(Action::KeepConversation, (call, 0), channel.clone(), uid, kind));
    Ok(())
}

impl Execute for MarkRead {
    fn start(self, env: &mut CallEnv<'_>, call: u64) -> StepResult {
        let channel = resolve_channel(&self.uid, &self.channel_id, self.channel_type)?;
        read_conversation(env, call, &self.uid, &channel, ReadKind::END)?;
        wait(MoveCursorCall { uid: self.uid, channel, to: CursorMove::Clear, seq_max: self.seq })
    }
}

impl Execute for MoveCursor {
    /// Starts a cursor move by reading the channel's last seq, from which the new position is computed.
    fn start(self, env: &mut CallEnv<'_>, call: u64) -> StepResult {
        let Self { uid, channel_id, channel_type, to } = self;
        let channel = resolve_channel(&uid, &channel_id, channel_type)?;
        let kind = if let CursorMove::Unread(count) = to { ReadKind::Unread { count } } else { ReadKind::END };
        read_conversation(env, call, &uid, &channel, kind)?;
        wait(MoveCursorCall { uid, channel, to, seq_max: u64::MAX })
    }
}

impl CallState for MoveCursorCall {
    /// Computes the new cursor position from the channel's last seq, and proposes the change to the user's slot.
    fn on_read(self: Box<Self>, env: &mut CallEnv<'_>, call: u64, _: u32, response: Box<ReadResponse>) -> StepResult {
        response.result.clone()?;
        // Applications mark any open chat as read, even one that the user has just left, so this is not an error.
        if response.is_outsider() {
            return respond(());
        }
        let (last_seq, now_ms) = (response.last, env.ctx.now.wall.0);
        let Self { uid, channel, to, seq_max } = *self;
        let receipt_seq = if to == CursorMove::Clear { last_seq.min(seq_max) } else { 0 };
        let next = AwaitCursorMove { uid: uid.clone(), channel: channel.clone(), receipt_seq };
        let slot = env.slot_of(&uid);
        let command = match to {
            CursorMove::Clear => UserCommand::SetReadSeq { uid, channel, to: receipt_seq, allow_rewind: false, now_ms },
            CursorMove::Unread(unread) => UserCommand::SetReadSeq {
                uid,
                channel,
                // Deleted and hidden messages do not count as unread, so the cursor moves back past them too.
                to: last_seq.saturating_sub(unread).saturating_sub(response.hidden),
                allow_rewind: true,
                now_ms,
            },
            CursorMove::Delete => UserCommand::Hide { uid, channel, to: last_seq, now_ms },
            CursorMove::ReadTo(seq) => {
                UserCommand::SetReadSeq { uid, channel, to: seq.min(last_seq), allow_rewind: true, now_ms }
            }
            CursorMove::DeleteTo(seq) => UserCommand::Hide { uid, channel, to: seq.min(last_seq), now_ms },
        };
        env.propose(call, slot, Command::User(command))?;
        wait(next)
    }
}
