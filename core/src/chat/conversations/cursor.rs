//! API calls that clear a conversation's unread count, set that count, or delete the conversation for one user
//! (http-api 7.5 to 7.8, semantics 6.3).
//!
//! Each call moves a *cursor*, which is a seq (message sequence number) stored per user and channel. The first two
//! calls move the read cursor. Deleting a conversation moves the seq up to which messages are hidden from the user.

use crate::api::{CursorMove, MarkRead, MarkReadAsUser, MoveCursor, ReadChannel, RecordReceipt};
use crate::call::step::Pending;
use crate::call::{CallEnv, Execute, StepResult, invalid_channel, resolve_channel, respond};
use crate::chat::receipts::{on_cursor_moved, record_receipt, records_receipts};
use crate::chat::users::privacy::hides_receipts;
use crate::error::{ErrorCode, Refusal};
use crate::ids::{ChannelKey, access, channel};
use crate::shard_msg::{ReadKind, ReadResponse};
use crate::store::access::Action;
use crate::tables::Outcome;
use crate::tables::command_list::ListedCommand;
use crate::tables::conversations::{ChangeConversation, ConversationOp};
use alloc::boxed::Box;
use wukong_proto::{ReasonCode, Text};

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
        CursorCall::new(env, self.uid, channel).mark_read(env, self.seq)
    }
}

impl Execute for MarkReadAsUser {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        let channel = self.resolve()?;
        let Self { read: MarkRead { uid, seq, .. }, requests_per_second, conn } = self;
        if conn.is_some_and(|conn| env.users.online_conns(&uid).all(|entry| entry.conn != conn)) {
            return Err(Refusal::Busy);
        }
        if requests_per_second > 0 && !env.users.try_charge_request(env.ctx, &uid, requests_per_second) {
            return Err(Refusal::Reason(ReasonCode::RATE_LIMIT));
        }
        CursorCall { is_from_user: true, ..CursorCall::new(env, uid, channel) }.mark_read(env, seq)
    }
}

impl Execute for MoveCursor {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        let Self { uid, channel_id, channel_type, to } = self;
        let channel = resolve_channel(&uid, &channel_id, channel_type)?;
        CursorCall::new(env, uid, channel).move_cursor(env, to, u64::MAX)
    }
}

/// A call that moves a cursor of one conversation.
#[derive(Clone, Debug)]
struct CursorCall {
    uid: Text,
    channel: ChannelKey,
    /// Whether the rules of [`MarkReadAsUser`] apply.
    is_from_user: bool,
    /// [`Pusher::last_message_push`](crate::pusher::Pusher::last_message_push) before the channel is read.
    last_push: u64,
}

impl CursorCall {
    fn new(env: &CallEnv<'_>, uid: Text, channel: ChannelKey) -> Self {
        Self { last_push: env.pusher.last_message_push(&channel), uid, channel, is_from_user: false }
    }

    fn mark_read(self, env: &mut CallEnv<'_>, seq: u64) -> StepResult {
        self.move_cursor(env, CursorMove::Clear, seq)
    }

    /// Computes the new position from the channel's last seq, and proposes it to the user's slot. `seq_max` is the
    /// highest seq that [`CursorMove::Clear`] marks as read.
    fn move_cursor(self, env: &mut CallEnv<'_>, to: CursorMove, seq_max: u64) -> StepResult {
        if to == CursorMove::Clear && records_receipts(env, &self.channel) {
            return hides_receipts(env, &self.uid.clone(), move |env, is_hidden| {
                if is_hidden { self.move_silently(env, to, seq_max) } else { self.read_with_receipt(env, seq_max) }
            });
        }
        self.move_silently(env, to, seq_max)
    }

    /// Like [`Self::move_cursor`], without a receipt.
    fn move_silently(self, env: &mut CallEnv<'_>, to: CursorMove, seq_max: u64) -> StepResult {
        let kind = if let CursorMove::Unread(count) = to { ReadKind::Unread { count } } else { ReadKind::END };
        read_conversation(env, &self.uid, &self.channel, kind)?.then(move |env, response| {
            let last_seq = (!response.is_outsider()).then_some(response.last);
            let Some(last_seq) = last_seq.filter(|seq| self.may_create_row(*seq)) else { return self.skip(env) };
            let op = match to {
                CursorMove::Clear => ConversationOp::Read(last_seq.min(seq_max)),
                CursorMove::Unread(0) => ConversationOp::Rewind(last_seq),
                CursorMove::Unread(n) => {
                    // The cursor also moves back past the messages that do not count as unread.
                    let to = last_seq.saturating_sub(n).saturating_sub(response.hidden);
                    ConversationOp::MarkUnread { to, last_seq }
                }
                CursorMove::Delete => ConversationOp::Hide(last_seq),
                CursorMove::ReadTo(seq) => ConversationOp::Rewind(seq.min(last_seq)),
                CursorMove::DeleteTo(seq) => ConversationOp::Hide(seq.min(last_seq)),
            };
            self.propose(env, op)?.then(move |env, _| self.on_moved(env, last_seq))
        })
    }

    /// Stores the receipt in the channel's slot, which also checks the access and the seq, and then moves the cursor.
    fn read_with_receipt(self, env: &mut CallEnv<'_>, seq: u64) -> StepResult {
        env.require_write_capacity()?;
        let receipt = RecordReceipt { uid: self.uid.clone(), channel: self.channel.clone(), seq };
        record_receipt(env, receipt, move |env, last_seq: Option<u64>| {
            let Some(last_seq) = last_seq.filter(|seq| self.may_create_row(*seq)) else { return self.skip(env) };
            // The receipt is already stored, so a failure must not claim that nothing has changed.
            let moved = self.propose(env, ConversationOp::Read(last_seq.min(seq))).map_err(|_| Refusal::Timeout)?;
            moved.then_result(move |env, outcome| {
                outcome.map_err(|_| Refusal::Timeout)?;
                self.on_moved(env, last_seq)
            })
        })
    }

    fn on_moved(self, env: &mut CallEnv<'_>, last_seq: u64) -> StepResult {
        on_cursor_moved(env, self.uid, self.channel, last_seq, self.last_push)
    }

    fn may_create_row(&self, last_seq: u64) -> bool {
        !self.is_from_user || last_seq > 0 || !access::has_conversation(&self.uid, &self.channel, 0)
    }

    /// Ends a call that changes nothing. Applications mark any open chat as read, even one that the user has just left,
    /// so this is an error only if the channel is closed to users.
    fn skip(self, env: &mut CallEnv<'_>) -> StepResult {
        if !self.is_from_user || !access::needs_record(&self.channel) {
            return respond(());
        }
        let record = env.call_at_leader(env.slot_of(&self.channel.id), ReadChannel { channel: self.channel });
        record.then(|_, record| record.map_or(Err(ErrorCode::ChannelNotAccessible.into()), |_| respond(())))
    }

    fn propose(&self, env: &mut CallEnv<'_>, op: ConversationOp) -> Result<Pending<Outcome>, Refusal> {
        let now_ms = env.ctx.now.wall.0;
        let command = ChangeConversation { uid: self.uid.clone(), channel: self.channel.clone(), op, now_ms };
        env.propose_listed(env.slot_of(&self.uid), ListedCommand::Conversation(command))
    }
}
