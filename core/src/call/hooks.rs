//! API calls with which an operator manages hooks (docs/guide/hooks.md). The calls report the state of the hooks,
//! manage dead letters (list, show, retry, drop), and replay a channel's messages to a hook receiver.
//!
//! A *hook receiver* is a webhook, a plugin or the search index. A *feed* is one kind of event for one receiver. A
//! *dead letter* is a stored row with hook events that the server has stopped retrying.

use super::retention::decode_page;
use super::{CORRUPT, CallEnv, CallState, Execute, StateBox, StepResult, check_outcome, into_rows, respond, wait};
use crate::api::hooks::{
    DeadLetterItems, DropDeadLetter, HookState, ListChannels, ListDeadLetters, ReadDeadLetter, ReadHookState,
    ReplayChannel, RetryDeadLetter,
};
use crate::config::FeedConfig;
use crate::error::Refusal;
use crate::hook::task_read::{is_final, task_items, task_read};
use crate::ids::{ChannelKey, DeadLetterId, Feed, FeedKind, SlotId};
use crate::shard_msg::{ReadKind, ReadResponse, Reader};
use crate::store::hooks::{DeadLetter, HookTask, TaskSubject};
use crate::store::keys::{self, table};
use crate::store::rows::{GenerationRow, RowFormat};
use crate::store::{Family, Query, QueryResult};
use crate::tables::hooks::{HookChange, HookCommand};
use crate::tables::{Command, Outcome};
use alloc::boxed::Box;
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_proto::Text;

const NO_SUCH_DEAD_LETTER: Refusal =
    Refusal::invalid("dead letter not found: run `wukongim hooks list` to see the existing ones");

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

fn load_page(env: &mut CallEnv<'_>, call: u64, slot: SlotId, table: u8, after: Option<Bytes>) -> Result<(), Refusal> {
    check_leader(env, slot)?;
    let (from, to) =
        (after.as_ref().map_or_else(|| keys::singleton(slot, table), keys::after), keys::table_end(slot, table));
    let (rows_max, bytes_max) = (env.ctx.config.page_sizes.hook_rows, env.ctx.config.page_sizes.hook_rows_bytes);
    env.load(call, [Query::Range { family: Family::Meta, from, to, rows_max, bytes_max, reverse: false }]);
    Ok(())
}

fn propose(env: &mut CallEnv<'_>, call: u64, slot: SlotId, changes: impl Into<Vec<HookChange>>) -> StepResult {
    check_leader(env, slot)?;
    let command = HookCommand { now_ms: env.ctx.steady_ms(), changes: changes.into() };
    env.propose(call, slot, Command::Hooks(command))?;
    wait(AwaitHookChange)
}

/// The state of a call that waits for its change of hook tasks or dead letters to be applied.
#[derive(Clone, Debug)]
struct AwaitHookChange;

impl CallState for AwaitHookChange {
    fn on_applied(self: Box<Self>, _: &mut CallEnv<'_>, _: u64, outcome: &Outcome) -> StepResult {
        if *outcome == Outcome::Stale {
            return Err(NO_SUCH_DEAD_LETTER);
        }
        check_outcome(outcome)?;
        respond(())
    }
}

fn show_dead_letter(env: &CallEnv<'_>, dead_letter: DeadLetter, response: ReadResponse) -> StepResult {
    let feed = dead_letter.task.feed;
    let default_config = FeedConfig::new(feed.to, feed.kind);
    let config = env.ctx.config.hooks.feeds.iter().find(|config| config.feed == feed).unwrap_or(&default_config);
    let items = task_items(env.ctx, config, &dead_letter.task, response).into_iter().map(|(_, item)| item).collect();
    respond(DeadLetterItems { dead_letter, items })
}

fn load_dead_letter(env: &mut CallEnv<'_>, call: u64, id: DeadLetterId) -> Result<(), Refusal> {
    check_leader(env, id.slot)?;
    env.load(call, [Query::Get { family: Family::Meta, key: keys::hook::dead_letter(id) }]);
    Ok(())
}

fn decode_dead_letter(results: Option<Vec<QueryResult>>) -> Result<DeadLetter, Refusal> {
    DeadLetter::decode(&into_rows(results)?.pop().flatten().ok_or(NO_SUCH_DEAD_LETTER)?).map_err(|_| CORRUPT)
}

impl Execute for ReadHookState {
    fn start(self, env: &mut CallEnv<'_>, _: u64) -> StepResult {
        respond(HookState { feeds: env.feeds.states(), interceptors: env.interceptors.states(env.ctx) })
    }
}

impl Execute for ListDeadLetters {
    fn start(self, env: &mut CallEnv<'_>, call: u64) -> StepResult {
        let after = self.after.map(|id| keys::hook::dead_letter(DeadLetterId { slot: self.slot, ..id }));
        load_page(env, call, self.slot, table::DEAD_LETTER, after)?;
        wait(self)
    }
}

impl CallState for ListDeadLetters {
    fn on_rows(self: Box<Self>, _: &mut CallEnv<'_>, _: u64, results: Option<Vec<QueryResult>>) -> StepResult {
        respond(decode_page::<_, DeadLetter>(results, keys::hook::parse_dead_letter)?.0)
    }
}

impl Execute for ListChannels {
    fn start(self, env: &mut CallEnv<'_>, call: u64) -> StepResult {
        let after = self.after.as_ref().map(|channel| keys::generation_row(self.slot, channel));
        load_page(env, call, self.slot, table::GENERATION, after)?;
        wait(self)
    }
}

impl CallState for ListChannels {
    fn on_rows(self: Box<Self>, _: &mut CallEnv<'_>, _: u64, results: Option<Vec<QueryResult>>) -> StepResult {
        let (rows, _) = QueryResult::page(results).map_err(Refusal::Store)?;
        respond(rows.iter().map(|(key, _)| keys::parse_channel(key)).collect::<Option<Vec<_>>>().ok_or(CORRUPT)?)
    }
}

impl Execute for ReadDeadLetter {
    fn start(self, env: &mut CallEnv<'_>, call: u64) -> StepResult {
        load_dead_letter(env, call, self.id)?;
        wait(self)
    }
}

impl CallState for ReadDeadLetter {
    fn on_rows(self: Box<Self>, env: &mut CallEnv<'_>, call: u64, results: Option<Vec<QueryResult>>) -> StepResult {
        let dead_letter = decode_dead_letter(results)?;
        let task = &dead_letter.task;
        let reply_to = env.ctx.local_address(Reader::Call { call, part: 0 });
        let Some(job) = task_read(task, task.delivered_to + 1, task.pending_to, reply_to) else {
            return show_dead_letter(env, dead_letter, ReadResponse::empty(Ok(())));
        };
        env.send_read(job);
        wait(ReadItems(dead_letter))
    }
}

/// The state of a call that reads the messages to which a dead letter refers.
#[derive(Clone, Debug)]
struct ReadItems(DeadLetter);

impl CallState for ReadItems {
    fn on_read(self: Box<Self>, env: &mut CallEnv<'_>, _: u64, _: u32, response: Box<ReadResponse>) -> StepResult {
        match &response.result {
            // Show the dead letter even if its messages are corrupt.
            Err(refusal) if !is_final(&response) && *refusal != CORRUPT => Err(refusal.clone()),
            _ => show_dead_letter(env, self.0, *response),
        }
    }
}

impl Execute for RetryDeadLetter {
    fn start(self, env: &mut CallEnv<'_>, call: u64) -> StepResult {
        load_dead_letter(env, call, self.id)?;
        wait(self)
    }
}

impl CallState for RetryDeadLetter {
    fn on_rows(self: Box<Self>, env: &mut CallEnv<'_>, call: u64, results: Option<Vec<QueryResult>>) -> StepResult {
        let (id, task) = (self.id, decode_dead_letter(results)?.task);
        if task.feed.kind != FeedKind::Status {
            return propose(env, call, id.slot, [removal_change(id, true)]);
        }
        // Use `ReplayStatus`, which drops outdated online status events. Otherwise an old "online" event could be
        // delivered after a newer "offline" event, and the user would appear online permanently.
        propose(env, call, id.slot, [removal_change(id, false), HookChange::ReplayStatus(task)])
    }
}

impl Execute for DropDeadLetter {
    fn start(self, env: &mut CallEnv<'_>, call: u64) -> StepResult {
        propose(env, call, self.id.slot, [removal_change(self.id, false)])
    }
}

impl Execute for ReplayChannel {
    fn start(self, env: &mut CallEnv<'_>, call: u64) -> StepResult {
        let Self { to, channel } = self;
        let config = env.ctx.config.hooks.feeds_of(FeedKind::Stored).find(|config| config.feed.to == to);
        let config = config.ok_or(Refusal::invalid("this receiver is not subscribed to stored messages"))?;
        if !config.accepts_channel(&channel) {
            // The receiver does not subscribe to this channel, so there is nothing to replay.
            return respond(());
        }
        let (feed, slot) = (config.feed, env.slot_of(&channel.id));
        check_leader(env, slot)?;
        env.load(call, [Query::Get { family: Family::Meta, key: keys::generation_row(slot, &channel) }]);
        wait(ReplayCall { feed, channel, generation: 0 })
    }
}

/// The state of a replay. The call loads the channel's generation row, and then reads the last seq of its log.
#[derive(Clone, Debug)]
struct ReplayCall {
    feed: Feed,
    channel: ChannelKey,
    /// The generation of the log, or 0 until the generation row is loaded.
    generation: u64,
}

impl CallState for ReplayCall {
    fn on_rows(mut self: Box<Self>, env: &mut CallEnv<'_>, call: u64, results: Option<Vec<QueryResult>>) -> StepResult {
        let generation_row = into_rows(results)?.pop().flatten().as_ref().map(GenerationRow::decode).transpose();
        let Some(generation_row) =
            generation_row.map_err(|_| CORRUPT)?.filter(|generation_row| !generation_row.deleted)
        else {
            return respond(());
        };
        self.generation = generation_row.generation;
        env.read(call, 0, self.channel.clone(), &Text::EMPTY, ReadKind::END);
        self.wait()
    }

    fn on_read(self: Box<Self>, env: &mut CallEnv<'_>, call: u64, _: u32, response: Box<ReadResponse>) -> StepResult {
        response.result.clone()?;
        if response.last == 0 {
            return respond(());
        }
        let Self { feed, channel, generation } = *self;
        let slot = env.slot_of(&channel.id);
        let subject = TaskSubject::Log { channel, generation, offline: Vec::new() };
        let task = HookTask { feed, delivered_to: 0, pending_to: response.last, since_ms: 0, subject };
        propose(env, call, slot, [HookChange::Replay(task)])
    }
}
