//! API calls that manage retention rules, report deletions, and find a user's list entries
//! (docs/operations/retention.md). Message deletion is implemented in `deletion.rs`.

mod cleanup;
mod deletion;
mod hook_rows;
pub mod limits;
mod notices;
mod scan;

use crate::api::ApiResponse;
use crate::api::retention::{
    FindUserLists, LocalStatus, LogState, ReadAppliedIndex, ReadClock, ReadLocalStatus, ReadLogStates, ReadRules,
    SetRule, TruncateLog, UserLists,
};
use crate::call::rows::{RawGet, Scan};
use crate::call::{CallEnv, Execute, StepResult, respond};
use crate::clock::ClockMsg;
use crate::ids::{ChannelKey, ShardId};
use crate::store::keys::{self, table};
use crate::store::lists::ListKind;
use crate::store::retention::Deletions;
use crate::tables::Command;
use crate::tables::retention::RetentionCommand;
use alloc::vec::Vec;

/// The maximum number of rows in a range whose keys differ in only one byte.
const ONE_BYTE_KEYS: u32 = 256;

impl Execute for ReadLocalStatus {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        respond(LocalStatus { is_leader: env.slots.leads(self.slot), unpruned: env.unpruned_logs as u64 })
    }
}

impl Execute for TruncateLog {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        respond(ApiResponse::Truncated(env.slots.truncate_log(env.ctx, self.slot, self.up_to)))
    }
}

impl Execute for ReadClock {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        if self.confirm {
            env.ctx.send_clock_msg(env.ctx.me().with_shard(ShardId(0)), ClockMsg::Confirm);
        }
        respond(env.ctx.clock.status)
    }
}

impl Execute for ReadAppliedIndex {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        respond(ApiResponse::AppliedIndex(env.slots.applied_index(env.led_slot(self.slot)?)))
    }
}

impl Execute for SetRule {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        let Self { scope, rule } = self;
        let slot = env.led_slot_of(&scope.id)?;
        env.propose(slot, Command::Retention(RetentionCommand::SetRule { scope, rule }))?.then_respond(())
    }
}

impl Execute for ReadRules {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        let slot = env.led_slot_of(&self.id)?;
        let key = |kind| keys::retention_rule(slot, &ChannelKey { id: self.id.clone(), kind });
        env.load(Scan::new((key(0), keys::after(&key(u8::MAX))), ONE_BYTE_KEYS))
            .then(|_, page| respond(ApiResponse::Rules(page.decode(|key| key.last().copied())?)))
    }
}

impl Execute for ReadLogStates {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        let slot = env.led_slot(self.slot)?;
        let queries = self.channels.iter().map(|channel| table::generation_row::get(slot, channel));
        env.load(Vec::from_iter(queries)).then(move |env, rows| {
            // `Deletions` rows can be large, so the response may cover only the first channels.
            let mut logs = Vec::new();
            let mut queries = Vec::new();
            for row in rows {
                let (generation, has_deletions) = row.map_or((0, false), |a| (a.generation, a.has_deletions));
                logs.push((generation, has_deletions));
                if has_deletions {
                    queries.push(table::deletions::get(slot, generation));
                }
                if queries.len() == limits::LOG_STATES_WITH_DELETIONS_MAX {
                    break;
                }
            }
            if queries.is_empty() {
                return respond_with_log_states(logs, Vec::new());
            }
            env.load(queries).then(move |_, rows| respond_with_log_states(logs, rows))
        })
    }
}

/// Responds to a [`ReadLogStates`]. `rows` has the `Deletions` row of each element of `logs` whose flag is `true`.
fn respond_with_log_states(logs: Vec<(u64, bool)>, rows: Vec<Option<Deletions>>) -> StepResult {
    let mut rows = rows.into_iter();
    let mut states = Vec::new();
    for (generation, has_deletions) in logs {
        let deletions = if has_deletions { rows.next().flatten() } else { None };
        states.push(LogState { generation, deleted: deletions.map(|row| row.seqs).unwrap_or_default() });
    }
    respond(states)
}

impl Execute for FindUserLists {
    /// Looks up the user in the non-empty lists of a page of channel records.
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        let slot = env.led_slot(self.slot)?;
        let after = self.after.as_ref().map(|key| keys::record(slot, key));
        env.load(Scan::for_deletion(env, keys::table_range(slot, table::RECORD)).after(after)).then(move |env, page| {
            let records = page.parse(table::record::Rows)?;
            let next = page.next.as_ref().and_then(keys::parse_channel);
            let mut lists = Vec::new();
            let mut queries = Vec::new();
            for (channel, record) in &records {
                for list in ListKind::ALL.into_iter().filter(|list| record.list(*list).count > 0) {
                    let generation = record.list(list).generation;
                    let entry = RawGet(keys::list_entry(slot, channel, list, generation, &self.uid));
                    queries.push((table::record::get(slot, channel), entry));
                    lists.push((channel.clone(), list, generation));
                }
            }
            if lists.is_empty() {
                return respond(UserLists { lists: Vec::new(), next });
            }
            env.load(queries).then(move |env, rows| {
                let mut found = Vec::new();
                for ((channel, list, generation), (record, entry)) in lists.into_iter().zip(rows) {
                    // The entries of a replaced list may already be deleted.
                    if record.unwrap_or_default().list(list).generation != generation {
                        return self.start(env);
                    }
                    found.extend(entry.map(|_| (channel, list)));
                }
                respond(UserLists { lists: found, next })
            })
        })
    }
}
