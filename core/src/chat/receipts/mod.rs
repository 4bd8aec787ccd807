//! Read receipts (http-api 7.8, 7.9), and the hints that follow the move of a user's read cursor.
//!
//! Marking a conversation as read takes two commands:
//!
//! 1. The channel's leader checks the access, stores the receipt, and notifies the users whose messages were read
//!    (`notify.rs`). The commit of the receipt proves its leadership, so its reads need no confirmation.
//! 2. The leader of the user's slot moves the cursor, and tells the user's own devices.
//!
//! The commands of one turn share an entry per slot (`slot/batch.rs`).

mod limits;
mod notify;
mod query;

use super::conversations::unread::{count_read, unread_count};
use crate::api::RecordReceipt;
use crate::call::step::Step;
use crate::call::{CallEnv, Execute, StepResult, respond, wait};
use crate::channel::hint_users;
use crate::error::{Refusal, StoreFault};
use crate::ids::{ChannelKey, Epoch, channel, channel_type, kind};
use crate::shard_msg::{ReadJob, ReadKind};
use crate::slot::SlotWaiter;
use crate::store::access::Action;
use crate::store::keys::table;
use crate::store::rows::Membership;
use crate::tables::Outcome;
use crate::tables::command_list::ListedCommand;
use crate::tables::receipts::{AdvanceReceipt, ReceiptRow};
use core::slice;
use wukong_proto::Text;
use wukong_proto::hints::Hint;

crate::counters! {
    /// The counters of read receipts.
    ReceiptCounters:
    /// Calls that stored a read receipt, or found that it was already stored.
    receipts_recorded,
    /// Notifications addressed to users whose messages were read, whether or not they were online.
    receipt_notifications,
    /// Read receipts examined by queries for the readers of a message.
    receipts_scanned,
}

/// Returns whether receipts are recorded in `key`. An info channel is public, so it must not reveal its readers.
pub(super) fn records_receipts(env: &CallEnv<'_>, key: &ChannelKey) -> bool {
    env.ctx.config.read_receipts
        && !kind::is_short_lived(key.kind)
        && key.kind != channel_type::INFO
        && !key.id.ends_with(channel::CMD_SUFFIX)
}

/// Executes `request` from the user's slot, and passes its response to `next`.
pub(super) fn record_receipt(
    env: &mut CallEnv<'_>,
    request: RecordReceipt,
    next: impl Step<Option<u64>>,
) -> StepResult {
    if env.ctx.feature_level() < 2 {
        return advance_receipt(env, request, None, next);
    }
    let slot = env.slot_of(&request.channel.id);
    env.call_at_leader(slot, request.clone()).then_result(move |env, result| match result {
        // Nothing has changed, and the slot's next leader may be able to serve the read.
        Err(Refusal::Busy | Refusal::Store(StoreFault::Corrupt)) => advance_receipt(env, request, None, next),
        result => next(env, result?),
    })
}

impl Execute for RecordReceipt {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        let epoch = env.slots.leader_epoch(env.slot_of(&self.channel.id)).ok_or(Refusal::Busy)?;
        advance_receipt(env, self, Some(epoch), |_, last_seq: Option<u64>| respond(last_seq))
    }
}

/// Executes `request`. With `led_epoch`, this shard leads the channel's slot in that epoch, and reads without a
/// confirmation. Otherwise each step is a leader request.
fn advance_receipt(
    env: &mut CallEnv<'_>,
    RecordReceipt { uid, channel, seq }: RecordReceipt,
    led_epoch: Option<Epoch>,
    next: impl Step<Option<u64>>,
) -> StepResult {
    let slot = env.slot_of(&channel.id);
    let is_leader = led_epoch.is_some();
    let require_epoch = move |env: &CallEnv<'_>| {
        if is_leader && env.slots.leader_epoch(slot) != led_epoch { Err(Refusal::Busy) } else { Ok(()) }
    };
    let job = env.user_job(Action::KeepConversation, 0, channel.clone(), &uid, ReadKind::END);
    env.read(ReadJob { skips_confirmation: is_leader, ..job }).then(move |env, read| {
        require_epoch(env)?;
        let last_seq = (!read.is_outsider()).then_some(read.last);
        let read_seq = last_seq.map(|last_seq| last_seq.min(seq));
        let Some(receipt_seq) = read_seq.filter(|seq| *seq > 0 && records_receipts(env, &channel)) else {
            if !is_leader {
                return next(env, last_seq);
            }
            env.slots.confirm(slot, SlotWaiter::Call(env.call));
            return wait::APPLIED.then(move |env, _| require_epoch(env).and_then(|()| next(env, last_seq)));
        };
        let receipt = ReceiptRow { read_seq: receipt_seq, read_at_ms: env.ctx.now.wall.0 };
        let command = ListedCommand::Receipts(AdvanceReceipt { channel: channel.clone(), uid: uid.clone(), receipt });
        let applied =
            if is_leader { env.propose_listed(slot, command)? } else { env.propose_at_leader(slot, command.into()) };
        applied.then(move |env, outcome| {
            env.ctx.counters.receipts.receipts_recorded += 1;
            if let Outcome::ReadSeqs(seqs) = outcome {
                env.spawn(move |env, ()| notify::ReadMessages { reader: uid, channel, is_leader }.notify(env, *seqs));
            }
            next(env, last_seq)
        })
    })
}

/// Tells the user's own devices about an applied move of a cursor, and ends the call. This shard leads the user's slot.
/// `last_seq` is the end of the channel that the call has read, and `last_push` its latest push before that read.
pub(super) fn on_cursor_moved(
    env: &mut CallEnv<'_>,
    uid: Text,
    channel: ChannelKey,
    last_seq: u64,
    last_push: u64,
) -> StepResult {
    let slot = env.slot_of(&uid);
    if env.users.is_synced(slot) && env.users.online_devices(slice::from_ref(&uid)).is_empty() {
        return respond(());
    }
    // The stored position can be above the requested one.
    env.load_applied(table::membership::get(slot, &uid, &channel), move |env, row| {
        // A notification is best effort, so a failed load does not fail the call.
        let Ok(Some(membership @ Membership { live: true, .. })) = row else { return respond(()) };
        let read_seq = membership.read_seq.max(membership.deleted_to);
        hint_users(env.ctx, &channel, slice::from_ref(&uid), &Hint::ConversationRead { read_seq });
        if !env.ctx.config.hint_commands {
            return respond(());
        }
        // The devices have counted a message that was pushed since the read. One that is not pushed yet follows the
        // hint. The hint of a deletion would hide that message, so it always needs a new read.
        let is_last_current = env.pusher.last_message_push(&channel) == last_push;
        if is_last_current && read_seq >= last_seq && membership.deleted_to < last_seq && membership.marked_seq == 0 {
            hint_badge(env, (&uid, &channel), &membership, last_seq, 0);
            return respond(());
        }
        let kind = count_read(env, &membership, membership.deleted_to + 1);
        env.read(env.user_job(Action::Read, 0, channel.clone(), &uid, kind)).then_result(move |env, read| {
            if let Some(read) = read.ok().filter(|read| !read.is_outsider()) {
                hint_badge(env, (&uid, &channel), &membership, read.last, unread_count(&uid, &membership, &read));
            }
            respond(())
        })
    })
}

/// Sends the hints for the SDKs that store an unread count instead of a read position.
fn hint_badge(env: &mut CallEnv<'_>, (uid, channel): (&Text, &ChannelKey), row: &Membership, last: u64, unread: u64) {
    let is_deleted = row.deleted_to >= last.max(1) && row.activated_ms == 0;
    for hint in [Hint::UnreadChanged { unread }].into_iter().chain(is_deleted.then_some(Hint::ConversationDeleted)) {
        hint_users(env.ctx, channel, slice::from_ref(uid), &hint);
    }
}
