//! Read receipts (http-api 7.8, 7.9). This file has the steps that follow the move of a user's read cursor. They run on
//! the shard that leads the user's slot:
//!
//! 1. Tell the user's own devices about the new position.
//! 2. Store the receipt in the channel's slot. The call succeeds only if the receipt is committed.
//! 3. Notify the users whose messages were read, if the slot's outcome asks for it (`notify.rs`).

mod erase;
mod notify;
mod query;

use super::conversations::conversation_floor;
use super::{CallEnv, CallState, StateBox, StepResult, check_outcome, respond, wait};
use crate::channel::hint_users;
use crate::error::Refusal;
use crate::ids::{ChannelKey, channel_type, kind};
use crate::shard_msg::ShardRequest;
use crate::store::rows::Membership;
use crate::store::{Family, Query, QueryResult, keys};
use crate::tables::receipts::{ReceiptCommand, ReceiptRow};
use crate::tables::{Command, Outcome};
use alloc::boxed::Box;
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
    kind::in_conversations(channel.kind) && channel.kind != channel_type::INFO
}

/// The state of a call that has proposed to move a cursor.
#[derive(Clone, Debug)]
pub(super) struct AwaitCursorMove {
    pub uid: Text,
    pub channel: ChannelKey,
    /// The seq to store as the user's receipt, or 0 if the move does not mean that the user has read anything.
    pub receipt_seq: u64,
}

impl CallState for AwaitCursorMove {
    fn on_applied(self: Box<Self>, env: &mut CallEnv<'_>, call: u64, outcome: &Outcome) -> StepResult {
        check_outcome(outcome)?;
        let slot = env.slot_of(&self.uid);
        if env.users.is_synced(slot) && env.users.online_devices(slice::from_ref(&self.uid)).is_empty() {
            return self.record_receipt(env, call);
        }
        // The stored position can be above the requested one.
        env.load(call, [Query::Get { family: Family::Meta, key: keys::membership(slot, &self.uid, &self.channel) }]);
        self.wait()
    }

    fn on_rows(self: Box<Self>, env: &mut CallEnv<'_>, call: u64, results: Option<Vec<QueryResult>>) -> StepResult {
        // A notification is best effort, so a failed load does not fail the call.
        if let Ok(Some(membership)) = QueryResult::decode_row::<Membership>(results.and_then(|mut rows| rows.pop()))
            && membership.live
        {
            let read_seq = membership.read_seq.max(conversation_floor(&membership));
            hint_users(env.ctx, &self.channel, slice::from_ref(&self.uid), &Hint::ConversationRead { read_seq });
        }
        self.record_receipt(env, call)
    }
}

impl AwaitCursorMove {
    fn record_receipt(self, env: &mut CallEnv<'_>, call: u64) -> StepResult {
        let Self { uid, channel, receipt_seq } = self;
        if receipt_seq == 0 || !env.ctx.config.read_receipts || !has_receipts(&channel) {
            return respond(());
        }
        let receipt = ReceiptRow { read_seq: receipt_seq, read_at_ms: env.ctx.now.wall.0 };
        let advance = ReceiptCommand::Advance { channel: channel.clone(), uid: uid.clone(), receipt };
        let (leader, reply_to) = (env.ctx.leader_for_key(&channel.id), env.ctx.local_address(call));
        let command = Box::new(Command::Receipts(advance));
        env.ctx.send_to_leader(leader, ShardRequest::Propose { reply_to, slot: leader.slot, command });
        wait(AwaitReceipt { uid, channel })
    }
}

/// The state of a call that has proposed a receipt to the channel's slot.
#[derive(Clone, Debug)]
struct AwaitReceipt {
    uid: Text,
    channel: ChannelKey,
}

impl CallState for AwaitReceipt {
    fn on_applied(self: Box<Self>, env: &mut CallEnv<'_>, call: u64, outcome: &Outcome) -> StepResult {
        // The cursor has already moved, so a failure must not claim that nothing has changed.
        check_outcome(outcome).map_err(|_| Refusal::Timeout)?;
        env.ctx.counters.receipts.receipts_recorded += 1;
        match outcome {
            Outcome::ReadSeqs(seqs) => notify::start(env, call, self.uid, self.channel, seqs),
            _ => respond(()),
        }
    }
}
