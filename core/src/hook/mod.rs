//! Back ends are told, and asked (docs/guide/hooks.md).
//!
//! What is owed to a receiver is a *debt*: a row of a slot that names places, such as seqs of a log. Channels, events and this room
//! propose debts; a [`HookDispatcher`] for each feed learns of them when they are applied, or from the disk when a slot begins to be led here.
//! So nothing is told that the next leader would not know of, and nothing is forgotten before the receiver has accepted it.

mod backoff;
mod dispatcher;
pub mod intercept;
pub mod offline;
mod outcome;
mod scan;
mod task_state;
mod task_updates;

pub use task_state::task_items;

use crate::api::hooks::{FeedState, HookItem, HookResult};
use crate::ctx::{Ctx, RunKey, Timer};
use crate::ids::{ChannelKey, ConnRef, Feed, FeedKind, HookId, SlotId};
use crate::limits;
use crate::map::BTreeMap;
use crate::shard_msg::ReadResponse;
use crate::slot::Slots;
use crate::store::QueryResult;
use crate::tables::hooks::ChangedHookTask;
use crate::time::Instant;
use crate::user::Users;
use alloc::vec::Vec;
use dispatcher::HookDispatcher;
use task_updates::TaskUpdates;
use wukong_proto::Text;

/// The feeds of one shard.
#[derive(Clone, Debug)]
pub struct Feeds {
    dispatchers: BTreeMap<Feed, HookDispatcher>,
    updates: TaskUpdates,
    scheduled: bool,
    shutting_down: bool,
    timer_at: Instant,
}

impl Feeds {
    pub fn new(ctx: &Ctx) -> Self {
        let dispatchers =
            ctx.config.hooks.feeds.iter().map(|config| (config.feed, HookDispatcher::new(ctx, config))).collect();
        Self {
            dispatchers,
            updates: TaskUpdates::default(),
            scheduled: false,
            shutting_down: false,
            timer_at: Instant::NEVER,
        }
    }

    /// `ctx` has another configuration.
    pub fn on_config(&mut self, ctx: &mut Ctx, users: &Users) {
        // A courier whose feed has gone stays, and rests: it knows what was accepted and is not recorded yet.
        self.dispatchers.values_mut().for_each(|dispatcher| dispatcher.enabled = false);
        for config in &ctx.config.hooks.feeds {
            let dispatcher = self.dispatchers.entry(config.feed).or_insert_with(|| {
                let mut dispatcher = HookDispatcher::new(ctx, config);
                self.updates
                    .led_slots()
                    .into_iter()
                    .for_each(|slot| dispatcher.on_leadership_won(ctx, &mut self.updates, users, slot));
                dispatcher
            });
            (dispatcher.config, dispatcher.enabled) = (config.clone(), true);
        }
        self.schedule(ctx);
    }

    pub fn on_leadership_won(&mut self, ctx: &mut Ctx, slots: &Slots, users: &Users, slot: SlotId) {
        let Some(epoch) = slots.leader_epoch(slot) else { return };
        self.updates.on_leadership_won(slot, epoch);
        self.dispatchers
            .values_mut()
            .for_each(|dispatcher| dispatcher.on_leadership_won(ctx, &mut self.updates, users, slot));
        self.schedule(ctx);
    }

    /// The registry of a slot that is led here says who is online.
    pub fn on_presence_rebuilt(&mut self, ctx: &mut Ctx, users: &Users, slot: SlotId) {
        self.dispatchers
            .values_mut()
            .for_each(|dispatcher| dispatcher.on_presence_rebuilt(ctx, &mut self.updates, users, slot));
        self.schedule(ctx);
    }

    /// Its next leader goes on from what is recorded.
    pub fn on_leadership_lost(&mut self, ctx: &mut Ctx, slot: SlotId) {
        self.updates.on_leadership_lost(slot);
        self.dispatchers.values_mut().for_each(|dispatcher| dispatcher.on_leadership_lost(slot));
        self.schedule(ctx);
    }

    /// A slot applied changes of debts.
    pub fn on_tasks_changed(&mut self, ctx: &mut Ctx, slot: SlotId, changed: Vec<ChangedHookTask>) {
        if !self.updates.is_leader(slot) {
            return;
        }
        for ChangedHookTask { feed, key, task } in changed {
            self.with_dispatcher(ctx, feed, |dispatcher, ctx, _| dispatcher.on_task_changed(ctx, slot, key, task));
        }
    }

    /// Messages of this channel were deleted: no call that begins from now on has them.
    pub fn on_deletions(&mut self, channel: &ChannelKey) {
        self.dispatchers.values_mut().for_each(|dispatcher| dispatcher.tasks.mark_stale(channel));
    }

    /// A command that this room proposed has its outcome.
    pub fn on_applied(&mut self, ctx: &mut Ctx) {
        self.updates.on_applied();
        self.schedule(ctx);
    }

    /// A connection with its device flag came or went.
    pub fn on_status(&mut self, ctx: &mut Ctx, uid: &Text, conn: (ConnRef, u8), online: bool) {
        for config in ctx.config.hooks.feeds_of(FeedKind::Status) {
            self.updates.add_status(ctx, config.feed.to, uid.clone(), Some((conn, online)));
        }
        self.schedule(ctx);
    }

    /// Something is to be told that is not stored.
    pub fn on_transient(&mut self, ctx: &mut Ctx, feed: Feed, item: HookItem) {
        self.with_dispatcher(ctx, feed, |dispatcher, ctx, _| dispatcher.tasks.add_transient(ctx, item));
    }

    pub fn on_read(&mut self, ctx: &mut Ctx, feed: Feed, read_id: u64, response: ReadResponse) {
        self.with_dispatcher(ctx, feed, |dispatcher, ctx, updates| dispatcher.on_read(ctx, updates, read_id, response));
    }

    /// A page of a feed's rows of this table was read; `None` = the store could not.
    pub fn on_rows(&mut self, ctx: &mut Ctx, feed: Feed, table: u8, results: Option<Vec<QueryResult>>) {
        self.with_dispatcher(ctx, feed, |dispatcher, ctx, updates| dispatcher.on_rows(ctx, updates, table, results));
    }

    pub fn on_result(&mut self, ctx: &mut Ctx, id: HookId, result: &HookResult) {
        self.dispatchers.values_mut().for_each(|dispatcher| dispatcher.on_result(ctx, &mut self.updates, id, result));
        self.schedule(ctx);
    }

    /// The receiver accepted something of another shard.
    pub fn on_receiver_healthy(&mut self, ctx: &mut Ctx, feed: Feed, at: Instant) {
        self.with_dispatcher(ctx, feed, |dispatcher, _, _| dispatcher.throttle.on_receiver_healthy(at));
    }

    /// Calls that are under way are waited for within `SHUTDOWN_GRACE`, so that the next process does not repeat them.
    pub fn shutdown(&mut self, ctx: &mut Ctx) {
        self.shutting_down = true;
        self.schedule(ctx);
    }

    pub fn is_shut_down(&self) -> bool {
        !self.scheduled && self.updates.in_flight() == 0 && self.dispatchers.values().all(HookDispatcher::is_shut_down)
    }

    pub fn on_timer(&mut self, ctx: &mut Ctx) {
        self.timer_at = Instant::NEVER;
        self.schedule(ctx);
    }

    /// Does what is due.
    pub fn run(&mut self, ctx: &mut Ctx, slots: &mut Slots) {
        self.scheduled = false;
        let mut next_run_at = Instant::NEVER;
        for dispatcher in self.dispatchers.values_mut() {
            next_run_at = next_run_at.min(dispatcher.run(ctx, &mut self.updates, self.shutting_down));
        }
        next_run_at = next_run_at.min(self.updates.flush(ctx, slots, self.shutting_down));
        ctx.arm(Timer::Feeds, &mut self.timer_at, next_run_at);
    }

    pub fn states(&self) -> Vec<FeedState> {
        self.dispatchers.values().filter(|dispatcher| dispatcher.enabled).map(HookDispatcher::state).collect()
    }

    /// What feeds have under way, or wait for.
    pub fn in_flight(&self) -> [(&'static str, usize); 2] {
        let pending =
            self.dispatchers.values().filter(|dispatcher| dispatcher.enabled).map(HookDispatcher::in_flight).sum();
        [("pending hook tasks", pending), ("uncommitted hook task updates", self.updates.in_flight())]
    }

    fn with_dispatcher(
        &mut self,
        ctx: &mut Ctx,
        feed: Feed,
        action: impl FnOnce(&mut HookDispatcher, &mut Ctx, &mut TaskUpdates),
    ) {
        if let Some(dispatcher) = self.dispatchers.get_mut(&feed) {
            action(dispatcher, ctx, &mut self.updates);
            self.schedule(ctx);
        }
    }

    fn schedule(&mut self, ctx: &mut Ctx) {
        if !self.dispatchers.is_empty() && !core::mem::replace(&mut self.scheduled, true) {
            ctx.run_queue.push_back(RunKey::Feeds);
        }
    }
}

const TIMED_OUT: HookResult = HookResult::Failed(Text::from_static("no answer in time"));

/// Why a call that did not succeed failed, for operators. Never empty.
fn error_text(result: &HookResult) -> Text {
    match result {
        HookResult::Failed(message) | HookResult::Unavailable(message) if !message.is_empty() => {
            let end = (0..=message.len().min(limits::HOOK_ERROR_MAX)).rfind(|offset| message.is_char_boundary(*offset));
            Text::from(&message[..end.unwrap_or(0)])
        }
        _ => Text::from_static("the answer does not fit the call"),
    }
}
