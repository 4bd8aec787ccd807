//! API calls with which an operator manages hooks (docs/guide/hooks.md). The calls report the state of the hooks,
//! manage dead letters (list, show, retry, drop), and replay a channel's messages to a hook receiver.
//!
//! A *hook receiver* is a webhook, a plugin or the search index. A *feed* is one kind of event for one receiver. A
//! *dead letter* is a stored row with hook events that the server has stopped retrying.

use crate::api::hooks::{
    DeadLetterItems, DropDeadLetter, HookState, ListChannels, ListDeadLetters, ReadDeadLetter, ReadHookState,
    ReplayChannel, RetryDeadLetter,
};
use crate::call::rows::{Page, Scan};
use crate::call::step::{Pending, Step};
use crate::call::{CORRUPT, CallEnv, Execute, StepResult, check_outcome, respond, wait};
use crate::config::FeedConfig;
use crate::error::Refusal;
use crate::hook::task_read::{is_final, task_items, task_read};
use crate::ids::{DeadLetterId, FeedKind, SlotId};
use crate::shard_msg::{ReadResponse, Reader};
use crate::store::hooks::{DeadLetter, HookTask, TaskSubject};
use crate::store::keys::{self, table};
use crate::store::rows::GenerationRow;
use crate::tables::hooks::{HookChange, HookCommand};
use crate::tables::{Command, Outcome};
use alloc::vec::Vec;
use bytes::Bytes;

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

fn load_page(env: &mut CallEnv<'_>, slot: SlotId, table: u8, after: Option<Bytes>) -> Result<Pending<Page>, Refusal> {
    check_leader(env, slot)?;
    let rows_max = env.ctx.config.page_sizes.hook_rows;
    let bytes_max = env.ctx.config.page_sizes.hook_rows_bytes;
    Ok(env.load(Scan { range: keys::table_range(slot, table), rows_max, bytes_max }.after(after)))
}

fn propose(env: &mut CallEnv<'_>, slot: SlotId, changes: impl Into<Vec<HookChange>>) -> StepResult {
    check_leader(env, slot)?;
    let command = HookCommand { now_ms: env.ctx.steady_ms(), changes: changes.into() };
    env.propose(slot, Command::Hooks(command))?.unchecked().then(|_, outcome| match outcome {
        Outcome::Stale => Err(NO_SUCH_DEAD_LETTER),
        other => check_outcome(&other).and_then(respond),
    })
}

fn show_dead_letter(env: &CallEnv<'_>, dead_letter: DeadLetter, response: ReadResponse) -> StepResult {
    let feed = dead_letter.task.feed;
    let default_config = FeedConfig::new(feed.to, feed.kind);
    let config = env.ctx.config.hooks.feeds.iter().find(|config| config.feed == feed).unwrap_or(&default_config);
    let items = task_items(env.ctx, config, &dead_letter.task, response).into_iter().map(|(_, item)| item).collect();
    respond(DeadLetterItems { dead_letter, items })
}

fn load_dead_letter(env: &mut CallEnv<'_>, id: DeadLetterId, next: impl Step<DeadLetter>) -> StepResult {
    check_leader(env, id.slot)?;
    env.load(table::dead_letter::get(id.slot, id.index, id.part))
        .then(move |env, row| next(env, row.ok_or(NO_SUCH_DEAD_LETTER)?))
}

impl Execute for ReadHookState {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        respond(HookState { feeds: env.feeds.states(), interceptors: env.interceptors.states(env.ctx) })
    }
}

impl Execute for ListDeadLetters {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        let after = self.after.map(|id| keys::hook::dead_letter(DeadLetterId { slot: self.slot, ..id }));
        load_page(env, self.slot, table::DEAD_LETTER, after)?
            .then(|_, page| respond(page.decode::<_, DeadLetter>(keys::hook::parse_dead_letter)?))
    }
}

impl Execute for ListChannels {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        let after = self.after.as_ref().map(|channel| keys::generation_row(self.slot, channel));
        load_page(env, self.slot, table::GENERATION, after)?.then(|_, page| respond(page.keys(keys::parse_channel)?))
    }
}

impl Execute for ReadDeadLetter {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        load_dead_letter(env, self.id, |env, dead_letter| {
            let task = &dead_letter.task;
            let reply_to = env.ctx.local_address(Reader::Call { call: env.call, part: 0 });
            let Some(job) = task_read(task, task.delivered_to + 1, task.pending_to, reply_to) else {
                return show_dead_letter(env, dead_letter, ReadResponse::empty(Ok(())));
            };
            env.send_read(job);
            wait::ANY_READ.then(move |env, (_, response)| match &response.result {
                // Show the dead letter even if its messages are corrupt.
                Err(refusal) if !is_final(&response) && *refusal != CORRUPT => Err(refusal.clone()),
                _ => show_dead_letter(env, dead_letter, *response),
            })
        })
    }
}

impl Execute for RetryDeadLetter {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        let id = self.id;
        load_dead_letter(env, id, move |env, DeadLetter { task, .. }| {
            if task.feed.kind != FeedKind::Status {
                return propose(env, id.slot, [removal_change(id, true)]);
            }
            // Use `ReplayStatus`, which drops outdated online status events. Otherwise an old "online" event could be
            // delivered after a newer "offline" event, and the user would appear online permanently.
            propose(env, id.slot, [removal_change(id, false), HookChange::ReplayStatus(task)])
        })
    }
}

impl Execute for DropDeadLetter {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        propose(env, self.id.slot, [removal_change(self.id, false)])
    }
}

impl Execute for ReplayChannel {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        let Self { to, channel } = self;
        let config = env.ctx.config.hooks.feeds_of(FeedKind::Stored).find(|config| config.feed.to == to);
        let config = config.ok_or(Refusal::invalid("this receiver is not subscribed to stored messages"))?;
        if !config.accepts_channel(&channel) {
            // The receiver does not subscribe to this channel, so there is nothing to replay.
            return respond(());
        }
        let feed = config.feed;
        let slot = env.slot_of(&channel.id);
        check_leader(env, slot)?;
        env.load(table::generation_row::get(slot, &channel)).then(move |env, row| {
            let Some(GenerationRow { generation, .. }) = row else { return respond(()) };
            env.read_end(channel.clone()).then(move |env, response| {
                if response.last == 0 {
                    return respond(());
                }
                let subject = TaskSubject::Log { channel, generation, offline: Vec::new() };
                let task = HookTask { feed, delivered_to: 0, pending_to: response.last, since_ms: 0, subject };
                propose(env, slot, [HookChange::Replay(task)])
            })
        })
    }
}
