//! Read receipts (http-api 7.8, 7.9). This file has the steps that follow the move of a user's read cursor. They run on
//! the shard that leads the user's slot:
//!
//! 1. Tell the user's own devices about the new position.
//! 2. Store the receipt in the channel's slot. The call succeeds only if the receipt is committed.
//! 3. Notify the users whose messages were read, if the slot's outcome asks for it (`notify.rs`).

mod limits;
mod notify;
mod query;

use super::conversations::unread::{newest_read, unread_count};
use crate::call::{CallEnv, StepResult, respond};
use crate::channel::hint_users;
use crate::error::Refusal;
use crate::ids::{ChannelKey, channel_type, kind};
use crate::shard_msg::ReadResponse;
use crate::store::access::Action;
use crate::store::keys::table;
use crate::store::rows::Membership;
use crate::tables::receipts::{AdvanceReceipt, ReceiptRow};
use crate::tables::{Command, Outcome};
use alloc::vec::Vec;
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

/// Returns whether receipts are recorded in `channel`. An info channel is public, so it must not reveal its readers.
const fn has_receipts(channel: &ChannelKey) -> bool {
    !kind::is_short_lived(channel.kind) && channel.kind != channel_type::INFO
}

/// Continues a call whose cursor move is applied. `receipt_seq` is the seq to store as the user's receipt, or 0 if the
/// move does not mean that the user has read anything.
pub(super) fn on_cursor_moved(env: &mut CallEnv<'_>, uid: Text, channel: ChannelKey, receipt_seq: u64) -> StepResult {
    let slot = env.slot_of(&uid);
    if env.users.is_synced(slot) && env.users.online_devices(slice::from_ref(&uid)).is_empty() {
        return record_receipt(env, uid, channel, receipt_seq);
    }
    // The stored position can be above the requested one.
    env.load(table::membership::get(slot, &uid, &channel)).then_result(move |env, row| {
        // A notification is best effort, so a failed load does not fail the call.
        if let Ok(Some(membership)) = row
            && membership.live
        {
            let read_seq = membership.read_seq.max(membership.deleted_to);
            hint_users(env.ctx, &channel, slice::from_ref(&uid), &Hint::ConversationRead { read_seq });
            if env.ctx.config.hint_commands {
                let kind = newest_read(&membership, membership.deleted_to + 1, 1, 0);
                return env.read(env.user_job(Action::Read, 0, channel.clone(), &uid, kind)).then_result(
                    move |env, read| {
                        for hint in read.iter().flat_map(|read| badge_hints(&uid, &membership, read)) {
                            hint_users(env.ctx, &channel, slice::from_ref(&uid), &hint);
                        }
                        record_receipt(env, uid, channel, receipt_seq)
                    },
                );
            }
        }
        record_receipt(env, uid, channel, receipt_seq)
    })
}

/// Returns the hints for the SDKs that store an unread count instead of a read position.
fn badge_hints(uid: &Text, membership: &Membership, read: &ReadResponse) -> Vec<Hint> {
    if read.is_outsider() {
        return Vec::new();
    }
    let unread = unread_count(uid, membership, read);
    let is_deleted = membership.deleted_to >= read.last.max(1) && membership.activated_ms == 0;
    [Hint::UnreadChanged { unread }].into_iter().chain(is_deleted.then_some(Hint::ConversationDeleted)).collect()
}

fn record_receipt(env: &mut CallEnv<'_>, uid: Text, channel: ChannelKey, receipt_seq: u64) -> StepResult {
    if receipt_seq == 0 || !env.ctx.config.read_receipts || !has_receipts(&channel) {
        return respond(());
    }
    let receipt = ReceiptRow { read_seq: receipt_seq, read_at_ms: env.ctx.now.wall.0 };
    let advance = AdvanceReceipt { channel: channel.clone(), uid: uid.clone(), receipt };
    env.propose_at_leader(env.slot_of(&channel.id), Command::Receipts(advance)).then_result(move |env, outcome| {
        // The cursor has already moved, so a failure must not claim that nothing has changed.
        let outcome = outcome.map_err(|_| Refusal::Timeout)?;
        env.ctx.counters.receipts.receipts_recorded += 1;
        match outcome {
            Outcome::ReadSeqs(seqs) => notify::start(env, uid, channel, *seqs),
            _ => respond(()),
        }
    })
}
