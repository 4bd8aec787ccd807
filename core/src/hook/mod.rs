//! Hooks: notifications to backends, and interceptor calls that ask backends for a decision (docs/guide/hooks.md).
//!
//! A *feed* delivers one kind of event to one hook receiver, such as a webhook. A single event is an *item*.
//!
//! Pending items are recorded in *hook tasks*. A hook task is a row in a slot. It holds a range of positions, such as
//! seqs of a channel log. Hook tasks are created for channel messages, for the end of streamed messages and for online
//! status changes. The items for messages that are not stored are an exception: these *transient* items exist only in
//! memory.
//!
//! The tasks of new messages start in *batches*, which many channels and feeds share (`batches.rs`).
//!
//! Each feed has a `HookDispatcher`. The dispatcher learns of a task when the slot applies the task, or from disk when
//! this shard becomes the slot's leader. It thus sees only committed tasks, so the next leader can continue every one
//! of them. A task is normally retained until the receiver accepts its items or they become a dead letter. A status
//! task that grows too large drops its oldest items.

mod backoff;
mod batches;
mod dispatcher;
mod drain;
mod failing_senders;
pub mod intercept;
pub mod limits;
mod message_updates;
mod obsolete;
pub mod offline;
mod outcome;
mod safety;
mod scan;
pub mod task_read;
mod task_state;
mod task_updates;
mod waiters;

pub(crate) use waiters::{HookLoad, HookRun, HookTimer};

use crate::api::hooks::{FeedState, HookItem, HookResult};
use crate::ctx::{Ctx, TimerState};
use crate::ids::{ChannelKey, ConnRef, Feed, FeedKind, HookId, SlotId};
use crate::map::BTreeMap;
use crate::router::Router;
use crate::shard_msg::ReadResponse;
use crate::slot::Slots;
use crate::store::QueryResult;
use crate::tables::hooks::ChangedHookTask;
use crate::time::Instant;
use crate::user::Users;
use alloc::vec::Vec;
use batches::BatchRecovery;
use dispatcher::HookDispatcher;
use drain::SlotDrain;
use obsolete::ObsoleteTasks;
use task_updates::TaskUpdates;
use wukong_proto::Text;

/// The hook feeds of one shard. A feed delivers one kind of event to one receiver.
#[derive(Clone, Debug)]
pub struct Feeds {
    dispatchers: BTreeMap<Feed, HookDispatcher>,
    updates: TaskUpdates,
    obsolete: ObsoleteTasks,
    recovery: BatchRecovery,
    /// The slots whose leadership this shard is about to give up.
    drains: BTreeMap<SlotId, SlotDrain>,
    /// Whether `HookRun::Feeds` is in the run queue.
    scheduled: bool,
    shutting_down: bool,
    timer: TimerState,
}

impl Feeds {
    pub fn new(ctx: &Ctx) -> Self {
        let dispatchers =
            ctx.config.hooks.feeds.iter().map(|config| (config.feed, HookDispatcher::new(ctx, config))).collect();
        let mut obsolete = ObsoleteTasks::default();
        obsolete.update(ctx, &[]);
        Self {
            dispatchers,
            updates: TaskUpdates::default(),
            obsolete,
            recovery: BatchRecovery::default(),
            drains: BTreeMap::new(),
            scheduled: false,
            shutting_down: false,
            timer: TimerState::default(),
        }
    }

    /// Applies a new hook configuration, which is already set in `ctx`.
    pub fn on_config(&mut self, ctx: &mut Router, users: &Users) {
        // The dispatcher of a removed feed is disabled but retained, in case the feed is added again. The dispatcher
        // knows which items the receiver has accepted, even if the task rows do not reflect that yet.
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
            dispatcher.config = config.clone();
            dispatcher.enabled = true;
        }
        self.on_topology(ctx);
    }

    /// Starts removing the tasks of the search indexes that no longer exist.
    pub fn on_topology(&mut self, ctx: &mut Ctx) {
        self.obsolete.update(ctx, &self.updates.led_slots());
        self.schedule(ctx);
    }

    pub fn on_leadership_won(&mut self, ctx: &mut Router, slots: &Slots, users: &Users, slot: SlotId) {
        let Some(epoch) = slots.leader_epoch(slot) else { return };
        self.updates.on_leadership_won(slot, epoch);
        self.obsolete.on_leadership_won(ctx, slot);
        self.recovery.on_leadership_won(ctx, slot);
        self.dispatchers
            .values_mut()
            .for_each(|dispatcher| dispatcher.on_leadership_won(ctx, &mut self.updates, users, slot));
        self.schedule(ctx);
    }

    /// Reconciles the online status feeds with the open connections of the users in `slot`. Called once this shard, as
    /// the slot's new leader, has rebuilt its registry of those connections.
    pub fn on_presence_rebuilt(&mut self, ctx: &mut Router, users: &Users, slot: SlotId) {
        self.dispatchers
            .values_mut()
            .for_each(|dispatcher| dispatcher.on_presence_rebuilt(ctx, &mut self.updates, users, slot));
        self.schedule(ctx);
    }

    /// Drops the in-memory state for `slot`. The next leader continues from the committed hook tasks.
    pub fn on_leadership_lost(&mut self, ctx: &mut Ctx, slot: SlotId) {
        self.updates.on_leadership_lost(slot);
        self.obsolete.on_leadership_lost(slot);
        self.recovery.on_leadership_lost(slot);
        self.dispatchers.values_mut().for_each(|dispatcher| dispatcher.on_leadership_lost(slot));
        self.resume_slot(ctx, slot);
        self.schedule(ctx);
    }

    /// Handles the hook task changes that `slot` has applied. Does nothing unless this shard leads the slot.
    pub fn on_tasks_changed(&mut self, ctx: &mut Router, slot: SlotId, changed: Vec<ChangedHookTask>) {
        if !self.updates.is_leader(slot) {
            return;
        }
        for ChangedHookTask { feed, key, task } in changed {
            self.updates.on_task_changed(&key, task.as_ref());
            self.with_dispatcher(ctx, feed, |dispatcher, ctx, _| dispatcher.on_task_changed(ctx, slot, key, task));
        }
    }

    /// Handles the deletion of messages in `channel`. Items that were already read from its log are read again, so that
    /// later calls do not contain the deleted messages.
    pub fn on_deletions(&mut self, channel: &ChannelKey) {
        self.record_change(channel, None);
        self.dispatchers.values_mut().for_each(|dispatcher| dispatcher.tasks.mark_stale(channel));
    }

    fn record_change(&mut self, channel: &ChannelKey, seq: Option<u64>) {
        let monitors = self.dispatchers.values_mut().filter_map(|dispatcher| dispatcher.monitor.get_mut());
        monitors.for_each(|monitor| monitor.on_change(channel, seq));
    }

    /// Handles the outcome of a slot command that this module proposed.
    pub fn on_applied(&mut self, ctx: &mut Ctx) {
        self.updates.on_applied();
        self.schedule(ctx);
    }

    /// Records a connect (if `online` is `true`) or a disconnect for the status feeds. `conn` is the connection and its
    /// device flag.
    pub fn on_status(&mut self, ctx: &mut Router, uid: &Text, conn: (ConnRef, u8), online: bool) {
        for config in ctx.config.hooks.feeds_of(FeedKind::Status) {
            self.updates.add_status(ctx, config.feed.to, uid.clone(), Some((conn, online)));
        }
        self.schedule(ctx);
    }

    /// Queues a transient item. It has no hook task row and is delivered from memory only.
    pub fn on_transient(&mut self, ctx: &mut Router, feed: Feed, item: HookItem) {
        self.with_dispatcher(ctx, feed, |dispatcher, ctx, _| dispatcher.tasks.add_transient(ctx, item));
    }

    /// Handles the response to a feed's log read.
    pub fn on_read(&mut self, ctx: &mut Router, feed: Feed, read_id: u64, response: ReadResponse) {
        self.with_dispatcher(ctx, feed, |dispatcher, ctx, updates| dispatcher.on_read(ctx, updates, read_id, response));
    }

    /// Handles a page of a feed's rows from `table`. `results` is `None` if the read failed.
    pub fn on_rows(&mut self, ctx: &mut Router, feed: Feed, table: u8, results: Option<Vec<QueryResult>>) {
        self.with_dispatcher(ctx, feed, |dispatcher, ctx, updates| dispatcher.on_rows(ctx, updates, table, results));
    }

    /// Handles a page of the tasks of a receiver that no longer exists. `results` is `None` if the read failed.
    pub fn on_obsolete_rows(&mut self, ctx: &mut Ctx, results: Option<Vec<QueryResult>>) {
        self.obsolete.on_rows(ctx, &mut self.updates, results);
        self.schedule(ctx);
    }

    /// Handles the result of a call to a receiver.
    pub fn on_result(&mut self, ctx: &mut Router, id: HookId, result: &HookResult) {
        self.dispatchers.values_mut().for_each(|dispatcher| dispatcher.on_result(ctx, &mut self.updates, id, result));
        self.schedule(ctx);
    }

    /// Records that the feed's receiver accepted a call from another shard at `at`.
    pub fn on_receiver_healthy(&mut self, ctx: &mut Router, feed: Feed, at: Instant) {
        self.with_dispatcher(ctx, feed, |dispatcher, _, _| dispatcher.throttle.on_receiver_healthy(at));
    }

    /// Starts a graceful shutdown. The shard waits up to `SHUTDOWN_GRACE` for calls in flight, so that the next process
    /// does not repeat them.
    pub fn shutdown(&mut self, ctx: &mut Ctx) {
        self.shutting_down = true;
        self.schedule(ctx);
    }

    /// Returns whether no call, task update or scheduled run is left.
    pub fn is_shut_down(&self) -> bool {
        !self.scheduled && self.updates.in_flight() == 0 && self.dispatchers.values().all(HookDispatcher::is_shut_down)
    }

    pub fn on_timer(&mut self, ctx: &mut Ctx) {
        self.timer.mark_fired();
        self.schedule(ctx);
    }

    /// Runs all dispatchers, proposes the task updates that are due, and sets the timer for the next run.
    pub fn run(&mut self, ctx: &mut Router, slots: &mut Slots) {
        self.scheduled = false;
        let mut next_run_at = Instant::NEVER;
        for dispatcher in self.dispatchers.values_mut() {
            next_run_at = next_run_at.min(dispatcher.run(ctx, slots, &mut self.updates, self.shutting_down));
        }
        if !self.shutting_down {
            next_run_at = next_run_at.min(self.obsolete.run(ctx, &self.updates));
        }
        next_run_at = next_run_at.min(self.updates.flush(ctx, slots, self.shutting_down));
        // Without feeds, the batches wait like all other tasks.
        if !self.shutting_down && (!self.dispatchers.is_empty() || !self.obsolete.is_done()) {
            next_run_at = next_run_at.min(self.recovery.run(ctx, &self.updates));
        }
        ctx.arm(HookTimer::Feeds, &mut self.timer, next_run_at);
    }

    /// Returns the status of every configured feed.
    pub fn states(&self) -> Vec<FeedState> {
        let states = self.dispatchers.values().filter(|dispatcher| dispatcher.enabled).map(HookDispatcher::state);
        states.map(|state| FeedState { more: state.more || self.may_have_batched_tasks(state.feed), ..state }).collect()
    }

    /// Returns whether `feed` may have tasks that are neither in memory nor in rows of their own.
    fn may_have_batched_tasks(&self, feed: Feed) -> bool {
        !self.recovery.is_done() || self.updates.is_unbatching_for(feed)
    }

    /// Returns the named in-flight counters of the feeds.
    pub fn in_flight(&self) -> [(&'static str, usize); 2] {
        let enabled = self.dispatchers.values().filter(|dispatcher| dispatcher.enabled);
        let pending = enabled.map(|dispatcher| dispatcher.in_flight() + usize::from(!self.recovery.is_done())).sum();
        [("pending hook tasks", pending), ("uncommitted hook task updates", self.updates.in_flight())]
    }

    fn with_dispatcher(
        &mut self,
        ctx: &mut Router,
        feed: Feed,
        action: impl FnOnce(&mut HookDispatcher, &mut Router, &mut TaskUpdates),
    ) {
        if let Some(dispatcher) = self.dispatchers.get_mut(&feed) {
            action(dispatcher, ctx, &mut self.updates);
            self.schedule(ctx);
        }
    }

    fn schedule(&mut self, ctx: &mut Ctx) {
        let may_have_work = !self.dispatchers.is_empty() || !self.obsolete.is_done() || self.updates.in_flight() > 0;
        if may_have_work && !core::mem::replace(&mut self.scheduled, true) {
            ctx.run_queue.push_back(HookRun::Feeds);
        }
    }
}

/// The result that is assumed for a call that has timed out.
const TIMED_OUT: HookResult = HookResult::Failed(Text::from_static("call timed out"));

/// Returns the error text of a failed call for operators. The text is never empty and has at most `HOOK_ERROR_MAX`
/// bytes.
fn error_text(result: &HookResult) -> Text {
    match result {
        HookResult::Failed(message) | HookResult::Unavailable(message) if !message.is_empty() => {
            let end = (0..=message.len().min(limits::HOOK_ERROR_MAX)).rfind(|offset| message.is_char_boundary(*offset));
            Text::from(&message[..end.unwrap_or(0)])
        }
        _ => Text::from_static("unexpected response for this call"),
    }
}
