//! API calls with which an operator manages hooks (docs/guide/hooks.md). The calls report the state of the hooks,
//! manage dead letters (list, show, retry, drop), and replay a channel's messages to a hook receiver.
//!
//! A *hook receiver* is a webhook, a plugin or the search index. A *feed* is one kind of event for one receiver. A
//! *dead letter* is a stored row with hook events that the server has stopped retrying.

use super::{CORRUPT, CallEnv, CallState, NextAction, StepResult, check_outcome, into_rows};
use crate::api::ApiResponse;
use crate::api::hooks::{HookReport, HookRequest};
use crate::config::FeedConfig;
use crate::error::Refusal;
use crate::hook::task_read::{is_final, task_items, task_read};
use crate::ids::{ChannelKey, DeadLetterId, Feed, FeedKind, SlotId};
use crate::limits;
use crate::shard_msg::{ReadKind, ReadResponse};
use crate::store::hooks::{DeadLetter, HookTask, TaskSubject};
use crate::store::keys::{self, table};
use crate::store::rows::{Assignment, RowFormat};
use crate::store::{Family, Query, QueryResult};
use crate::tables::hooks::{HookChange, HookCommand};
use crate::tables::{Command, Outcome};
use alloc::boxed::Box;
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_proto::Text;

const NO_SUCH_DEAD_LETTER: Refusal =
    Refusal::invalid("dead letter not found: run `wukongim hooks list` to see the existing ones");

/// The operation that a hook administration call is waiting for.
#[derive(Clone, Debug)]
pub(super) enum HookAdminStage {
    /// Loading a page of dead letters.
    ListDeadLetters,
    /// Loading a page of the slot's channels.
    ListChannels,
    /// Loading a dead letter to show it.
    ShowDeadLetter,
    /// Loading a dead letter to retry it.
    RetryDeadLetter(DeadLetterId),
    /// Reading the messages that a dead letter refers to.
    ReadMessages(DeadLetter),
    /// Loading the assignment of a channel whose log is to be replayed to the feed, to get the channel's generation.
    ReadGeneration(Feed, ChannelKey),
    /// Reading the last seq of the log to replay. The last field is the generation of the log.
    ReadLogEnd(Feed, ChannelKey, u64),
    /// Waiting for the proposed command to be applied.
    AwaitApplied,
}

fn wait(stage: HookAdminStage) -> StepResult {
    Ok(NextAction::Wait(CallState::HookAdmin(Box::new(stage))))
}

fn respond(report: HookReport) -> StepResult {
    Ok(NextAction::Respond(ApiResponse::Hooks(Box::new(report))))
}

fn check_leader(env: &CallEnv<'_>, slot: SlotId) -> Result<(), Refusal> {
    if slot.0 >= env.ctx.config.slots {
        // In most requests, the slot number comes from a dead letter id, so an unknown slot is reported as an unknown
        // dead letter.
        return Err(NO_SUCH_DEAD_LETTER);
    }
    if env.slots.leads(slot) { Ok(()) } else { Err(Refusal::Busy) }
}

/// Returns the change that removes a dead letter. If `retry` is `true`, its hook events are enqueued again.
const fn removal_change(id: DeadLetterId, retry: bool) -> HookChange {
    HookChange::RemoveDeadLetter { index: id.index, part: id.part, retry }
}

pub(super) fn start(env: &mut CallEnv<'_>, call: u64, request: HookRequest) -> StepResult {
    match request {
        HookRequest::State { .. } => {
            respond(HookReport::State { feeds: env.feeds.states(), interceptors: env.interceptors.states(env.ctx) })
        }
        HookRequest::DeadLetters { slot, after } => {
            load_page(
                env,
                call,
                slot,
                table::DEAD_LETTER,
                after.map(|id| keys::hook::dead_letter(DeadLetterId { slot, ..id })),
            )?;
            wait(HookAdminStage::ListDeadLetters)
        }
        HookRequest::Channels { slot, after } => {
            load_page(env, call, slot, table::ASSIGNMENT, after.map(|channel| keys::assignment(slot, &channel)))?;
            wait(HookAdminStage::ListChannels)
        }
        HookRequest::DeadLetter(id) | HookRequest::Retry(id) => {
            check_leader(env, id.slot)?;
            env.load(call, [Query::Get { family: Family::Meta, key: keys::hook::dead_letter(id) }]);
            wait(if request == HookRequest::Retry(id) {
                HookAdminStage::RetryDeadLetter(id)
            } else {
                HookAdminStage::ShowDeadLetter
            })
        }
        HookRequest::Drop(id) => propose(env, call, id.slot, [removal_change(id, false)]),
        HookRequest::Replay { to, channel } => {
            let config = env.ctx.config.hooks.feeds_of(FeedKind::Stored).find(|config| config.feed.to == to);
            let config = config.ok_or(Refusal::invalid("this receiver is not subscribed to stored messages"))?;
            if !config.accepts_channel(&channel) {
                // The receiver does not subscribe to this channel, so there is nothing to replay.
                return Ok(NextAction::Respond(ApiResponse::Done));
            }
            let (feed, slot) = (config.feed, env.slot_of(&channel.id));
            check_leader(env, slot)?;
            env.load(call, [Query::Get { family: Family::Meta, key: keys::assignment(slot, &channel) }]);
            wait(HookAdminStage::ReadGeneration(feed, channel))
        }
    }
}

fn load_page(env: &mut CallEnv<'_>, call: u64, slot: SlotId, table: u8, after: Option<Bytes>) -> Result<(), Refusal> {
    check_leader(env, slot)?;
    let (from, to) =
        (after.as_ref().map_or_else(|| keys::singleton(slot, table), keys::after), keys::table_end(slot, table));
    let (rows_max, bytes_max) = (env.ctx.config.page_sizes.hook_rows, limits::HOOK_ROWS_BYTES as u32);
    env.load(call, [Query::Range { family: Family::Meta, from, to, rows_max, bytes_max, reverse: false }]);
    Ok(())
}

fn propose(env: &mut CallEnv<'_>, call: u64, slot: SlotId, changes: impl Into<Vec<HookChange>>) -> StepResult {
    check_leader(env, slot)?;
    let command = HookCommand { now_ms: env.ctx.steady_ms(), changes: changes.into() };
    env.propose(call, slot, Command::Hooks(command))?;
    wait(HookAdminStage::AwaitApplied)
}

pub(super) fn on_applied(outcome: &Outcome) -> StepResult {
    if *outcome == Outcome::Stale {
        Err(NO_SUCH_DEAD_LETTER)
    } else {
        check_outcome(outcome).map(|()| NextAction::Respond(ApiResponse::Done))
    }
}

fn show_dead_letter(env: &CallEnv<'_>, dead_letter: DeadLetter, response: ReadResponse) -> StepResult {
    let feed = dead_letter.task.feed;
    let default_config = FeedConfig::new(feed.to, feed.kind);
    let config = env.ctx.config.hooks.feeds.iter().find(|config| config.feed == feed).unwrap_or(&default_config);
    let items = task_items(env.ctx, config, &dead_letter.task, response).into_iter().map(|(_, item)| item).collect();
    respond(HookReport::DeadLetter(dead_letter, items))
}

impl HookAdminStage {
    pub fn on_rows(&self, env: &mut CallEnv<'_>, call: u64, results: Option<Vec<QueryResult>>) -> StepResult {
        if let Self::ReadGeneration(feed, channel) = self {
            let assignment = into_rows(results)?.pop().flatten().as_ref().map(Assignment::decode).transpose();
            let Some(assignment) = assignment.map_err(|_| CORRUPT)?.filter(|assignment| !assignment.deleted) else {
                return Ok(NextAction::Respond(ApiResponse::Done));
            };
            env.read(call, 0, channel.clone(), &Text::EMPTY, ReadKind::END);
            return wait(Self::ReadLogEnd(*feed, channel.clone(), assignment.generation));
        }
        if matches!(self, Self::ShowDeadLetter | Self::RetryDeadLetter(_)) {
            let dead_letter = DeadLetter::decode(&into_rows(results)?.pop().flatten().ok_or(NO_SUCH_DEAD_LETTER)?)
                .map_err(|_| CORRUPT)?;
            match (self, dead_letter.task.feed.kind) {
                // Use `ReplayStatus`, which drops outdated online status events. Otherwise an old "online" event could
                // be delivered after a newer "offline" event, and the user would appear online permanently.
                (Self::RetryDeadLetter(id), FeedKind::Status) => {
                    return propose(
                        env,
                        call,
                        id.slot,
                        [removal_change(*id, false), HookChange::ReplayStatus(dead_letter.task)],
                    );
                }
                (Self::RetryDeadLetter(id), _) => return propose(env, call, id.slot, [removal_change(*id, true)]),
                // Only `ShowDeadLetter` remains, and it is handled below.
                _ => {}
            }
            let task = &dead_letter.task;
            let Some((channel, kind)) = task_read(task, task.delivered_to + 1, task.pending_to) else {
                return show_dead_letter(env, dead_letter, ReadResponse::empty(Ok(())));
            };
            if matches!(kind, ReadKind::Message(_)) {
                env.read_with_events(call, 0, channel, &Text::EMPTY, kind);
            } else {
                env.read(call, 0, channel, &Text::EMPTY, kind);
            }
            return wait(Self::ReadMessages(dead_letter));
        }
        let (rows, _) = QueryResult::page(results).map_err(Refusal::Store)?;
        if matches!(self, Self::ListChannels) {
            let channels = rows.iter().map(|(key, _)| keys::parse_channel(key)).collect::<Option<_>>();
            return Ok(NextAction::Respond(ApiResponse::Channels(channels.ok_or(CORRUPT)?)));
        }
        let dead_letters =
            rows.iter().map(|(key, row)| keys::hook::parse_dead_letter(key).zip(DeadLetter::decode(row).ok()));
        respond(HookReport::DeadLetters(dead_letters.collect::<Option<_>>().ok_or(CORRUPT)?))
    }

    pub fn on_read(self, env: &mut CallEnv<'_>, call: u64, response: ReadResponse) -> StepResult {
        match (self, response.result.clone()) {
            // Show the dead letter even if its messages are corrupt.
            (Self::ReadMessages(dead_letter), result) if is_final(&response) || result == Err(CORRUPT) => {
                show_dead_letter(env, dead_letter, response)
            }
            (Self::ReadLogEnd(feed, channel, generation), Ok(())) if response.last > 0 => {
                let slot = env.slot_of(&channel.id);
                let subject = TaskSubject::Log { channel, generation, offline: Vec::new() };
                propose(
                    env,
                    call,
                    slot,
                    [HookChange::Replay(HookTask {
                        feed,
                        delivered_to: 0,
                        pending_to: response.last,
                        since_ms: 0,
                        subject,
                    })],
                )
            }
            // The read failed, or the channel has no messages to replay.
            (_, result) => result.map(|()| NextAction::Respond(ApiResponse::Done)),
        }
    }
}
