//! API calls that manage retention rules, report deletions, and find or erase a user's data
//! (docs/operations/retention.md). Message deletion is implemented in `deletion.rs`.

use super::limits;
use super::{AwaitOutcome, CORRUPT, CallEnv, CallState, Execute, StepResult, into_pages, into_rows, respond, wait};
use crate::api::ApiResponse;
use crate::api::retention::{
    EraseUser, ErasedRows, FindUserLists, LocalStatus, LogState, ReadAppliedIndex, ReadClock, ReadLocalStatus,
    ReadLogStates, ReadRules, SetRule, TruncateLog, UserLists,
};
use crate::clock::ClockMsg;
use crate::error::Refusal;
use crate::ids::{ChannelKey, ShardId, kind};
use crate::store::keys::{self, table};
use crate::store::lists::{ChannelRecord, ListKind};
use crate::store::retention::Deletions;
use crate::store::rows::{GenerationRow, RowFormat};
use crate::store::{Family, Query, QueryResult};
use crate::tables::Command;
use crate::tables::retention::RetentionCommand;
use alloc::boxed::Box;
use alloc::vec::Vec;
use bytes::Bytes;

/// Returns a query for the first page of the key range from `from` (inclusive) to `to` (exclusive).
pub(super) fn page_query(env: &CallEnv<'_>, from: Bytes, to: Bytes) -> Query {
    let (rows_max, bytes_max) = (env.ctx.config.page_sizes.delete, env.ctx.config.page_sizes.scan_bytes);
    Query::Range { family: Family::Meta, from, to, rows_max, bytes_max, reverse: false }
}

/// Returns a query that reads the whole range as one page. The keys in the range must differ in only one byte, so that
/// there are at most 256 rows.
fn single_page_query((from, to): (Bytes, Bytes)) -> Query {
    Query::Range { family: Family::Meta, from, to, rows_max: 256, bytes_max: limits::SYNC_BYTES_MAX, reverse: false }
}

/// Decodes a loaded page into pairs of parsed key and row. The returned flag is `true` if more rows follow.
pub(super) fn decode_page<K, R: RowFormat>(
    results: Option<Vec<QueryResult>>,
    parse_key: fn(&Bytes) -> Option<K>,
) -> Result<(Vec<(K, R)>, bool), Refusal> {
    let (rows, more) = QueryResult::page(results).map_err(Refusal::Store)?;
    let rows: Option<_> = rows.iter().map(|(k, row)| parse_key(k).zip(R::decode(row).ok())).collect();
    Ok((rows.ok_or(CORRUPT)?, more))
}

impl Execute for ReadLocalStatus {
    fn start(self, env: &mut CallEnv<'_>, _: u64) -> StepResult {
        respond(LocalStatus { is_leader: env.slots.leads(self.slot), unpruned: env.unpruned_logs as u64 })
    }
}

impl Execute for TruncateLog {
    fn start(self, env: &mut CallEnv<'_>, _: u64) -> StepResult {
        respond(ApiResponse::Truncated(env.slots.truncate_log(env.ctx, self.slot, self.up_to)))
    }
}

impl Execute for ReadClock {
    fn start(self, env: &mut CallEnv<'_>, _: u64) -> StepResult {
        if self.confirm {
            env.ctx.send_clock_msg(env.ctx.me().with_shard(ShardId(0)), ClockMsg::Confirm);
        }
        respond(env.ctx.clock.status)
    }
}

impl Execute for ReadAppliedIndex {
    fn start(self, env: &mut CallEnv<'_>, _: u64) -> StepResult {
        respond(ApiResponse::AppliedIndex(env.slots.applied_index(env.led_slot(self.slot)?)))
    }
}

impl Execute for SetRule {
    fn start(self, env: &mut CallEnv<'_>, call: u64) -> StepResult {
        let Self { scope, rule } = self;
        let slot = env.led_slot(env.slot_of(&scope.id))?;
        env.propose(call, slot, Command::Retention(RetentionCommand::SetRule { scope, rule }))?;
        wait(AwaitOutcome(()))
    }
}

impl Execute for ReadRules {
    fn start(self, env: &mut CallEnv<'_>, call: u64) -> StepResult {
        let slot = env.led_slot(env.slot_of(&self.id))?;
        let key = |kind| keys::retention_rule(slot, &ChannelKey { id: self.id.clone(), kind });
        env.load(call, [single_page_query((key(0), keys::after(&key(u8::MAX))))]);
        wait(self)
    }
}

impl CallState for ReadRules {
    fn on_rows(self: Box<Self>, _: &mut CallEnv<'_>, _: u64, results: Option<Vec<QueryResult>>) -> StepResult {
        respond(ApiResponse::Rules(decode_page(results, |key| key.last().copied())?.0))
    }
}

impl Execute for ReadLogStates {
    fn start(self, env: &mut CallEnv<'_>, call: u64) -> StepResult {
        let slot = env.led_slot(self.slot)?;
        env.load(
            call,
            self.channels.iter().map(|c| Query::Get { family: Family::Meta, key: keys::generation_row(slot, c) }),
        );
        wait(self)
    }
}

impl CallState for ReadLogStates {
    /// Loads the `Deletions` rows of the first channels, after the generation rows of all channels are loaded.
    fn on_rows(self: Box<Self>, env: &mut CallEnv<'_>, call: u64, results: Option<Vec<QueryResult>>) -> StepResult {
        let (mut logs, mut queries) = (Vec::new(), Vec::new());
        for row in into_rows(results)? {
            let generation_row = row.as_ref().map(GenerationRow::decode).transpose().map_err(|_| CORRUPT)?;
            let (generation, has_deletions) =
                generation_row.filter(|a| !a.deleted).map_or((0, false), |a| (a.generation, a.has_deletions));
            logs.push((generation, has_deletions));
            if has_deletions {
                queries.push(Query::Get { family: Family::Meta, key: keys::deletions(self.slot, generation) });
            }
            if queries.len() == limits::LOG_STATES_WITH_DELETIONS_MAX {
                break;
            }
        }
        if queries.is_empty() {
            return respond_with_log_states(logs, Vec::new());
        }
        env.load(call, queries);
        wait(ReadDeletions(logs))
    }
}

/// The state of a call that loads `Deletions` rows. The value has each channel's generation, and `true` if the channel
/// has such a row.
#[derive(Clone, Debug)]
struct ReadDeletions(Vec<(u64, bool)>);

impl CallState for ReadDeletions {
    fn on_rows(self: Box<Self>, _: &mut CallEnv<'_>, _: u64, results: Option<Vec<QueryResult>>) -> StepResult {
        respond_with_log_states(self.0, into_rows(results)?)
    }
}

/// Responds to a [`ReadLogStates`]. `rows` has the `Deletions` row of each element of `logs` whose flag is `true`.
fn respond_with_log_states(logs: Vec<(u64, bool)>, rows: Vec<Option<Bytes>>) -> StepResult {
    let (mut rows, mut states) = (rows.into_iter(), Vec::new());
    for (generation, has_deletions) in logs {
        let row = if has_deletions { rows.next().flatten() } else { None };
        let deletions = row.as_ref().map(Deletions::decode).transpose().map_err(|_| CORRUPT)?;
        states.push(LogState { generation, deleted: deletions.map(|row| row.seqs).unwrap_or_default() });
    }
    respond(states)
}

impl Execute for FindUserLists {
    fn start(self, env: &mut CallEnv<'_>, call: u64) -> StepResult {
        let slot = env.led_slot(self.slot)?;
        let after = self.after.as_ref().map(|key| keys::after(&keys::record(slot, key)));
        let from = after.unwrap_or_else(|| keys::singleton(slot, table::RECORD));
        let query = page_query(env, from, keys::table_end(slot, table::RECORD));
        env.load(call, [query]);
        wait(self)
    }
}

impl CallState for FindUserLists {
    /// Looks up the user in the non-empty lists of a page of channel records.
    fn on_rows(self: Box<Self>, env: &mut CallEnv<'_>, call: u64, results: Option<Vec<QueryResult>>) -> StepResult {
        let (records, more) = decode_page::<_, ChannelRecord>(results, keys::parse_channel)?;
        let next = records.last().filter(|_| more).map(|(channel, _)| channel.clone());
        let (mut lists, mut queries) = (Vec::new(), Vec::new());
        for (channel, record) in &records {
            for list in ListKind::ALL.into_iter().filter(|list| record.list(*list).count > 0) {
                let key = keys::list_entry(self.slot, channel, list, record.list(list).generation, &self.uid);
                queries.push(Query::Get { family: Family::Meta, key });
                lists.push((channel.clone(), list));
            }
        }
        if lists.is_empty() {
            return respond(UserLists { lists, next });
        }
        env.load(call, queries);
        wait(ReadListEntries(UserLists { lists, next }))
    }
}

/// The state of a call that loads the user's entry in each of these lists.
#[derive(Clone, Debug)]
struct ReadListEntries(UserLists);

impl CallState for ReadListEntries {
    fn on_rows(self: Box<Self>, _: &mut CallEnv<'_>, _: u64, results: Option<Vec<QueryResult>>) -> StepResult {
        let UserLists { lists, next } = self.0;
        let lists = lists.into_iter().zip(into_rows(results)?).filter_map(|(list, row)| row.and(Some(list))).collect();
        respond(UserLists { lists, next })
    }
}

impl Execute for EraseUser {
    fn start(self, env: &mut CallEnv<'_>, call: u64) -> StepResult {
        let (slot, uid) = (env.led_slot(env.slot_of(&self.uid))?, &self.uid);
        let (range_start, to) = keys::user_rows_range(slot, table::MEMBERSHIP, uid);
        let from = self.after.as_ref().map_or(range_start, |key| keys::after(&keys::membership(slot, uid, key)));
        let queries = [single_page_query(keys::devices_range(slot, uid)), page_query(env, from, to)];
        env.load(call, queries);
        wait(self)
    }
}

impl CallState for EraseUser {
    /// Proposes the removal of one page of the user's membership rows. For the first page, the proposal also removes
    /// the user's devices. A dry run only counts the rows and devices.
    fn on_rows(self: Box<Self>, env: &mut CallEnv<'_>, call: u64, results: Option<Vec<QueryResult>>) -> StepResult {
        let Self { uid, after, dry_run } = *self;
        let [(devices, _), (rows, more)] = &into_pages(results)?[..] else { return Err(CORRUPT) };
        // The last byte of a device row's key is the device flag.
        let flags: Vec<u8> =
            devices.iter().filter(|_| after.is_none()).filter_map(|(key, _)| key.last().copied()).collect();
        let channels: Option<Vec<_>> = rows.iter().map(|(key, _)| keys::parse_membership(key, &uid)).collect();
        let mut channels = channels.ok_or(CORRUPT)?;
        let next = channels.last().filter(|_| *more).cloned();
        // Do not erase the membership row of a channel in which the user is a fixed participant, such as a person
        // channel. Such a row is created only once, with the channel's first message. If the row were erased and the
        // uid were used again, the chat would be missing from the user's conversation list.
        channels.retain(|channel| !kind::participants(channel).any(|participant| participant == &*uid));
        let response = ErasedRows { devices: flags.len() as u64, conversations: channels.len() as u64, next };
        if dry_run {
            return respond(response);
        }
        env.propose(call, env.slot_of(&uid), Command::Retention(RetentionCommand::EraseUser { uid, flags, channels }))?;
        wait(AwaitOutcome(response))
    }
}
