//! API calls that clear a conversation's unread count, set that count, or delete the conversation for one user
//! (http-api 7.5 to 7.8, semantics 6.3).
//!
//! Each call moves a *cursor*, which is a seq (message sequence number) stored per user and channel. The first two
//! calls move the read cursor. Deleting a conversation moves the seq up to which messages are hidden from the user.

use crate::api::{CursorMove, MarkRead, MoveCursor, RecordReceipt};
use crate::call::step::Pending;
use crate::call::{CallEnv, Execute, StepResult, invalid_channel, resolve_channel, respond};
use crate::chat::receipts::{on_cursor_moved, record_receipt, records_receipts};
use crate::error::Refusal;
use crate::ids::{ChannelKey, channel};
use crate::shard_msg::{ReadKind, ReadResponse};
use crate::store::access::Action;
use crate::tables::conversations::{ChangeConversation, ConversationOp};
use crate::tables::{Command, Outcome};
use alloc::boxed::Box;
use wukong_proto::Text;

/// Starts a read of `channel` that also shows whether `uid` may have a conversation for it.
pub(super) fn read_conversation(
    env: &mut CallEnv<'_>,
    uid: &Text,
    channel: &ChannelKey,
    kind: ReadKind,
) -> Result<Pending<Box<ReadResponse>>, Refusal> {
    // A command channel holds a channel's `sync_once` messages, and is not a conversation.
    if channel.id.ends_with(channel::CMD_SUFFIX) {
        return Err(invalid_channel());
    }
    Ok(env.read(env.user_job(Action::KeepConversation, 0, channel.clone(), uid, kind)))
}

impl Execute for MarkRead {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        let channel = resolve_channel(&self.uid, &self.channel_id, self.channel_type)?;
        move_cursor(env, self.uid, channel, CursorMove::Clear, self.seq)
    }
}

impl Execute for MoveCursor {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        let Self { uid, channel_id, channel_type, to } = self;
        let channel = resolve_channel(&uid, &channel_id, channel_type)?;
        move_cursor(env, uid, channel, to, u64::MAX)
    }
}

/// Computes the new position from the channel's last seq, and proposes it to the user's slot. `seq_max` is the highest
/// seq that [`CursorMove::Clear`] marks as read.
fn move_cursor(env: &mut CallEnv<'_>, uid: Text, channel: ChannelKey, to: CursorMove, seq_max: u64) -> StepResult {
    if to == CursorMove::Clear && records_receipts(env, &channel) {
        return read_with_receipt(env, RecordReceipt { uid, channel, seq: seq_max });
    }
    let kind = if let CursorMove::Unread(count) = to { ReadKind::Unread { count } } else { ReadKind::END };
    read_conversation(env, &uid, &channel, kind)?.then(move |env, response| {
        // Applications mark any open chat as read, even one that the user has just left, so this is not an error.
        if response.is_outsider() {
            return respond(());
        }
        let last_seq = response.last;
        let op = match to {
            CursorMove::Clear => ConversationOp::Read(last_seq.min(seq_max)),
            CursorMove::Unread(0) => ConversationOp::Rewind(last_seq),
            CursorMove::Unread(n) => {
                // The cursor also moves back past the messages that do not count as unread.
                ConversationOp::MarkUnread { to: last_seq.saturating_sub(n).saturating_sub(response.hidden), last_seq }
            }
            CursorMove::Delete => ConversationOp::Hide(last_seq),
            CursorMove::ReadTo(seq) => ConversationOp::Rewind(seq.min(last_seq)),
            CursorMove::DeleteTo(seq) => ConversationOp::Hide(seq.min(last_seq)),
        };
        propose_move(env, &uid, &channel, op)?.then(move |env, _| on_cursor_moved(env, uid, channel))
    })
}

/// Stores the receipt in the channel's slot, which also checks the access and the seq, and then moves the read cursor.
fn read_with_receipt(env: &mut CallEnv<'_>, receipt: RecordReceipt) -> StepResult {
    env.require_write_capacity()?;
    let RecordReceipt { uid, channel, .. } = receipt.clone();
    record_receipt(env, receipt, move |env, read_seq: Option<u64>| {
        let Some(read_seq) = read_seq else { return respond(()) };
        // The receipt is already stored, so a failure must not claim that nothing has changed.
        let moved = propose_move(env, &uid, &channel, ConversationOp::Read(read_seq)).map_err(|_| Refusal::Timeout)?;
        moved.then_result(move |env, outcome| {
            outcome.map_err(|_| Refusal::Timeout)?;
            on_cursor_moved(env, uid, channel)
        })
    })
}

fn propose_move(
    env: &mut CallEnv<'_>,
    uid: &Text,
    channel: &ChannelKey,
    op: ConversationOp,
) -> Result<Pending<Outcome>, Refusal> {
    let command = ChangeConversation { uid: uid.clone(), channel: channel.clone(), op, now_ms: env.ctx.now.wall.0 };
    env.propose(env.slot_of(uid), Command::Conversation(command))
}
