//! Erases receipts, activations and bindings, one page per call (docs/operations/retention.md).

use crate::api::retention::EventRowCount;
use crate::api::{EraseReadState, ReadStateScope};
use crate::call::retention::page_query;
use crate::call::{AwaitOutcome, CORRUPT, CallEnv, CallState, Execute, StepResult, respond, wait};
use crate::error::Refusal;
use crate::ids::{ChannelKey, SlotId, kind};
use crate::store::QueryResult;
use crate::store::keys::{self, table};
use crate::store::lists::CommandCursor;
use crate::store::rows::{Membership, RowFormat};
use crate::tables::Command;
use crate::tables::conversations::ConversationCommand;
use crate::tables::receipts::{ReceiptCommand, parse_receipt_key, receipt_range};
use alloc::boxed::Box;
use alloc::vec::Vec;
use bytes::Bytes;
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
    fn start(self, env: &mut CallEnv<'_>, call: u64) -> StepResult {
        let slot = env.led_slot(scope_slot(env, &self.scope))?;
        let (first, to) = match &self.scope {
            ReadStateScope::ChannelReceipts(channel) => receipt_range(slot, channel, ""),
            ReadStateScope::UserReceipts(..) => {
                (keys::singleton(slot, table::RECEIPT), keys::table_end(slot, table::RECEIPT))
            }
            ReadStateScope::Activations(uid) => keys::user_rows_range(slot, table::MEMBERSHIP, uid),
            ReadStateScope::Bindings(uid) => keys::user_rows_range(slot, table::COMMAND_CURSOR, uid),
        };
        let page = page_query(env, keys::after(&self.after).clamp(first, to.clone()), to);
        env.load(call, [page]);
        wait(self)
    }
}

impl CallState for EraseReadState {
    fn on_rows(self: Box<Self>, env: &mut CallEnv<'_>, call: u64, results: Option<Vec<QueryResult>>) -> StepResult {
        let (rows, more) = QueryResult::page(results).map_err(Refusal::Store)?;
        let (count, command) = match &self.scope {
            ReadStateScope::ChannelReceipts(channel) => purge_channel(&rows, channel),
            ReadStateScope::UserReceipts(_, uid) => purge_user(&rows, uid),
            ReadStateScope::Activations(uid) => reset(&rows, uid, |row: Membership| row.activated_ms > 0),
            ReadStateScope::Bindings(uid) => reset(&rows, uid, |row: CommandCursor| row.is_bound.is_some()),
        }?;
        let next = rows.last().filter(|_| more).map(|(key, _)| key.clone());
        let response = EventRowCount { count: count as u64, next };
        // A channel can have read counts without receipts, if all of its readers were erased.
        let has_changes = count > 0 || matches!(self.scope, ReadStateScope::ChannelReceipts(_));
        if self.dry_run || !has_changes {
            return respond(response);
        }
        env.propose(call, scope_slot(env, &self.scope), command)?;
        wait(AwaitOutcome(response))
    }
}

fn parse_receipt_keys(rows: &[(Bytes, Bytes)]) -> Result<Vec<(ChannelKey, Text)>, Refusal> {
    rows.iter().map(|(key, _)| parse_receipt_key(key).ok_or(CORRUPT)).collect()
}

fn purge_channel(rows: &[(Bytes, Bytes)], channel: &ChannelKey) -> PageErasure {
    let purge = ReceiptCommand::Purge { receipts: parse_receipt_keys(rows)?, counts: alloc::vec![channel.clone()] };
    Ok((rows.len(), Command::Receipts(purge)))
}

fn purge_user(rows: &[(Bytes, Bytes)], uid: &Text) -> PageErasure {
    let names_user =
        |channel: &ChannelKey| kind::participants(channel).chain(kind::visitor(channel)).any(|u| *u == **uid);
    let mut receipts = parse_receipt_keys(rows)?;
    receipts.retain(|(channel, reader)| reader == uid || names_user(channel));
    let counts = receipts.iter().map(|(channel, _)| channel.clone()).filter(names_user).collect();
    Ok((receipts.len(), Command::Receipts(ReceiptCommand::Purge { receipts, counts })))
}

/// Selects the rows of `uid` for which `is_set` returns `true`.
fn reset<R: RowFormat>(rows: &[(Bytes, Bytes)], uid: &Text, is_set: fn(R) -> bool) -> PageErasure {
    let mut channels = Vec::new();
    for (key, row) in rows {
        if is_set(R::decode(row).map_err(|_| CORRUPT)?) {
            channels.push(keys::parse_membership(key, uid).ok_or(CORRUPT)?);
        }
    }
    Ok((channels.len(), Command::Conversations(ConversationCommand::Reset { uid: uid.clone(), channels })))
}
