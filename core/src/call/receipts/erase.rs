//! Erases receipts, activations and bindings, one page per call (docs/operations/retention.md).

use crate::api::retention::EventRowCount;
use crate::api::{EraseReadState, ReadStateScope};
use crate::call::rows::{Page, Scan, table_range};
use crate::call::{CallEnv, Execute, StepResult, respond};
use crate::error::Refusal;
use crate::ids::{ChannelKey, SlotId, kind};
use crate::store::keys::{self, table};
use crate::store::lists::CmdMsgCursor;
use crate::store::rows::{Membership, RowFormat};
use crate::tables::Command;
use crate::tables::conversations::ConversationCommand;
use crate::tables::receipts::{ReceiptCommand, parse_receipt_key, receipt_range};
use alloc::vec::Vec;
use wukong_proto::Text;

/// The number of selected rows of a page, and the command that erases them.
type PageErasure = Result<(usize, Command), Refusal>;

fn scope_slot(env: &CallEnv<'_>, scope: &ReadStateScope) -> SlotId {
    match scope {
        ReadStateScope::ChannelReceipts(channel) => env.slot_of(&channel.id),
        ReadStateScope::UserReceipts(slot, _) => *slot,
        ReadStateScope::Activations(uid) | ReadStateScope::Bindings(uid) => env.slot_of(uid),
    }
}

impl Execute for EraseReadState {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        let slot = env.led_slot(scope_slot(env, &self.scope))?;
        let range = match &self.scope {
            ReadStateScope::ChannelReceipts(channel) => receipt_range(slot, channel, ""),
            ReadStateScope::UserReceipts(..) => table_range(slot, table::RECEIPT),
            ReadStateScope::Activations(uid) => keys::user_rows_range(slot, table::MEMBERSHIP, uid),
            ReadStateScope::Bindings(uid) => keys::user_rows_range(slot, table::COMMAND_CURSOR, uid),
        };
        env.load(Scan::for_deletion(env, range).after(Some(self.after.clone()))).then(move |env, page| {
            let (count, command) = match &self.scope {
                ReadStateScope::ChannelReceipts(channel) => purge_channel(&page, channel),
                ReadStateScope::UserReceipts(_, uid) => purge_user(&page, uid),
                ReadStateScope::Activations(uid) => reset(&page, uid, |row: Membership| row.activated_ms > 0),
                ReadStateScope::Bindings(uid) => reset(&page, uid, |row: CmdMsgCursor| row.is_bound.is_some()),
            }?;
            let response = EventRowCount { count: count as u64, next: page.next };
            // A channel can have read counts without receipts, if all of its readers were erased.
            let has_changes = count > 0 || matches!(self.scope, ReadStateScope::ChannelReceipts(_));
            if self.dry_run || !has_changes {
                return respond(response);
            }
            env.propose(slot, command)?.then_respond(response)
        })
    }
}

fn purge_channel(page: &Page, channel: &ChannelKey) -> PageErasure {
    let purge = ReceiptCommand::Purge { receipts: page.keys(parse_receipt_key)?, counts: alloc::vec![channel.clone()] };
    Ok((page.rows.len(), Command::Receipts(purge)))
}

fn purge_user(page: &Page, uid: &Text) -> PageErasure {
    let names_user =
        |channel: &ChannelKey| kind::participants(channel).chain(kind::visitor(channel)).any(|u| *u == **uid);
    let mut receipts = page.keys(parse_receipt_key)?;
    receipts.retain(|(channel, reader)| reader == uid || names_user(channel));
    let counts = receipts.iter().map(|(channel, _)| channel.clone()).filter(names_user).collect();
    Ok((receipts.len(), Command::Receipts(ReceiptCommand::Purge { receipts, counts })))
}

/// Selects the rows of `uid` for which `is_set` returns `true`.
fn reset<R: RowFormat>(page: &Page, uid: &Text, is_set: fn(R) -> bool) -> PageErasure {
    let rows = page.decode::<_, R>(|key| keys::parse_membership(key, uid))?;
    let channels = Vec::from_iter(rows.into_iter().filter_map(|(channel, row)| is_set(row).then_some(channel)));
    Ok((channels.len(), Command::Conversations(ConversationCommand::Reset { uid: uid.clone(), channels })))
}
