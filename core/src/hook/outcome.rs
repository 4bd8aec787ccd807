//! Handles the results of calls to hook receivers. A call carries a batch of *items* (hook events), which come from one
//! or more hook tasks.
//!
//! Accepted items are marked as delivered. If the receiver is unavailable, the items are retried after a backoff. After
//! any other failure, the batch size is also halved, until an item fails as the only item of a call. That item becomes
//! a *poison candidate* and is retried alone, in calls named *probes*.
//!
//! An item is *abandoned* if it continues to fail while the receiver accepts other items, or if it fails after it has
//! reached the max retry age. An abandoned item becomes a dead letter, unless it is *transient* (held only in memory).

use super::backoff::{ExponentialBackoff, exponential_delay};
use super::dispatcher::{HookDispatcher, NotifyCall};
use super::failing_senders::sender_of;
use super::limits;
use super::task_state::{TaskSource, TaskState};
use super::task_updates::TaskUpdates;
use crate::api::hooks::{HookItem, HookResult};
use crate::ctx::Ctx;
use crate::ids::HookId;
use crate::observation::Observation;
use crate::router::Router;
use crate::shard_msg::Notification;
use crate::store::hooks::DeadLetterCause;
use crate::tables::hooks::HookChange;
use crate::timeline::HookOutcome;
use alloc::vec::Vec;
use core::time::Duration;
use wukong_proto::Text;

impl HookDispatcher {
    /// Handles the result of call `id`. Does nothing if the call does not belong to this dispatcher.
    pub fn on_result(&mut self, ctx: &mut Router, updates: &mut TaskUpdates, id: HookId, result: &HookResult) {
        let Some(call) = self.calls.remove(&id) else { return };
        let error = if *result == HookResult::Accepted { Text::EMPTY } else { super::error_text(result) };
        if error.is_empty() != self.error.is_empty() {
            ctx.observe(Observation::FeedHealthChanged { feed: self.config.feed, error: error.clone() });
            ctx.hooks.failing_feeds.retain(|feed| *feed != self.config.feed);
            ctx.hooks.failing_feeds.extend((!error.is_empty()).then_some(self.config.feed));
        }
        self.error = error;
        let outcome = if self.error.is_empty() { HookOutcome::Accepted } else { HookOutcome::Failed };
        let parts =
            call.parts.iter().filter_map(|(task_id, count)| Some(first_items(self.tasks.by_id.get(task_id)?, *count)));
        ctx.record_hook_steps(self.config.feed, outcome, &self.error, parts.flatten());
        match result {
            HookResult::Accepted => self.on_accepted(ctx, updates, &call),
            HookResult::Unavailable(_) => self.on_failed(ctx, updates, &call, false),
            _ => self.on_failed(ctx, updates, &call, true),
        }
    }

    fn on_accepted(&mut self, ctx: &mut Router, updates: &mut TaskUpdates, call: &NotifyCall) {
        for (task_id, count) in call.parts.iter().copied() {
            self.tasks.counts.accepted += count as u64;
            let Some(state) = self.tasks.by_id.get_mut(&task_id) else { continue };
            state.in_call = false;
            state.poison_failures = None;
            let released: Vec<u64> =
                first_items(state, count).flat_map(|item| self.tasks.failing_senders.on_accepted(item)).collect();
            let up_to = state.remove_first(count);
            state.advance(ctx, updates, up_to);
            self.tasks.requeue(task_id);
            released.into_iter().for_each(|task_id| self.tasks.release(task_id, false));
        }
        let at = ctx.now.mono;
        let me = ctx.me();
        self.throttle.on_accepted(&self.config, at);
        // Report the success to the other shards of this node. Otherwise a shard whose only item is a poison candidate
        // could not tell a bad item from an unhealthy receiver.
        if at >= self.next_health_report_at {
            self.next_health_report_at = at + limits::HOOK_HEALTHY_REPORT_INTERVAL;
            for shard in ctx.local_shards().filter(|shard| *shard != me) {
                ctx.notify(shard, Notification::ReceiverHealthy { feed: self.config.feed, at });
            }
        }
    }

    /// Handles a failed call. `may_be_poison` is `true` if the call's items may have caused the failure, and `false` if
    /// the receiver was unavailable.
    fn on_failed(&mut self, ctx: &mut Router, updates: &mut TaskUpdates, call: &NotifyCall, may_be_poison: bool) {
        let now = ctx.now.mono;
        let dead_lettered_before = self.tasks.counts.dead_lettered;
        let item_count: usize = call.parts.iter().map(|(_, count)| count).sum();
        self.tasks.counts.failed_calls += 1;
        // If the receiver is unavailable, stop sending the newest items first. Otherwise every retry during the outage
        // would read one more task into memory.
        self.throttle.newest_first &= may_be_poison;
        if may_be_poison && !call.is_probe {
            self.throttle.halve_batch_size(item_count);
        }
        for (task_id, _) in call.parts.iter().rev() {
            let Some(state) = self.tasks.by_id.get_mut(task_id) else { continue };
            state.in_call = false;
            if may_be_poison && item_count == 1 {
                let others_succeeded = call.accepted_at > state.failed_at;
                state.record_poison_failure(others_succeeded);
                state.failed_at = now;
                // The messages of the backend itself are never held back.
                if let Some(uid) = first_items(state, 1).find_map(sender_of).filter(|uid| !ctx.is_system_uid(uid)) {
                    self.tasks.failing_senders.on_failed(now, uid, call.is_probe, call.accepted_at);
                }
            }
            self.retry_or_abandon(ctx, updates, *task_id);
        }
        let backoff = if call.is_probe { &mut self.throttle.probe_backoff } else { &mut self.throttle.call_backoff };
        // If this failure created a dead letter, more items may be past the max retry age. Each of them needs a failed
        // call before it is abandoned, so reset the backoff to make those calls quickly.
        if self.tasks.counts.dead_lettered > dead_lettered_before {
            *backoff = ExponentialBackoff::default();
        }
        backoff.on_failure(&self.config, call.started_at, now);
    }

    /// Schedules a retry for a task whose call failed, or abandons its first items if they are too old or have failed
    /// too often.
    fn retry_or_abandon(&mut self, ctx: &mut Router, updates: &mut TaskUpdates, task_id: u64) {
        let now = ctx.now.mono;
        let max_retry_age = self.config.max_retry_age;
        let Some(state) = self.tasks.by_id.get_mut(&task_id) else { return };
        let in_startup_grace = now.since(self.started_at) < max_retry_age.min(limits::HOOK_STARTUP_GRACE);
        let (count, cause) = match (
            count_over_age(ctx, state, if in_startup_grace { Duration::MAX } else { max_retry_age }),
            state.poison_failures,
        ) {
            // Requeue at the front, so that the items of the failed call are retried before other items.
            (0, None) => return self.tasks.ready.push(task_id, state, true),
            (0, Some(poison_failures)) if poison_failures < limits::HOOK_POISON_FAILURES_MAX => {
                return self.tasks.delay(
                    task_id,
                    now + exponential_delay(limits::HOOK_POISON_BACKOFF, poison_failures, &self.config),
                );
            }
            (0, Some(_)) => (1, DeadLetterCause::Rejected),
            (count, _) => (count, DeadLetterCause::MaxRetryAge),
        };
        self.abandon_first(ctx, updates, task_id, count, cause);
    }

    /// Holds a ready task, or abandons its first item, if that item is from a failing sender. Returns whether it did.
    pub fn divert_failing_sender(&mut self, ctx: &mut Router, updates: &mut TaskUpdates, task_id: u64) -> bool {
        let senders = &self.tasks.failing_senders;
        let first = self.tasks.by_id.get(&task_id).and_then(|state| first_items(state, 1).next());
        let Some(item) = first.filter(|item| senders.is_failing(item)) else { return false };
        if senders.is_over_limit(item) {
            self.abandon_first(ctx, updates, task_id, 1, DeadLetterCause::Rejected);
        } else {
            self.tasks.hold(task_id);
        }
        true
    }

    /// Abandons the first `count` items of a task, and requeues the task.
    fn abandon_first(
        &mut self,
        ctx: &mut Router,
        updates: &mut TaskUpdates,
        task_id: u64,
        count: usize,
        cause: DeadLetterCause,
    ) {
        let Some(state) = self.tasks.by_id.get_mut(&task_id) else { return };
        ctx.record_hook_steps(self.config.feed, HookOutcome::Abandoned, &self.error, first_items(state, count));
        let last_position = state.items[count - 1].0;
        let done_to = state.remove_first(count);
        self.abandon(ctx, updates, task_id, last_position, cause);
        if let Some(state) = self.tasks.by_id.get_mut(&task_id) {
            state.advance(ctx, updates, done_to);
        }
        self.tasks.requeue(task_id);
    }

    /// Stops retrying the task's items up to and including position `up_to`. Stored items become a dead letter.
    /// Transient items exist only in memory, so they are just counted as lost.
    pub fn abandon(
        &mut self,
        ctx: &mut Router,
        updates: &mut TaskUpdates,
        task_id: u64,
        up_to: u64,
        cause: DeadLetterCause,
    ) {
        self.tasks.unbatch(ctx, updates, task_id);
        let Some(state) = self.tasks.by_id.get_mut(&task_id) else { return };
        let item_count = up_to.saturating_sub(state.delivered_to);
        state.delivered_to += item_count;
        state.poison_failures = None;
        state.corrupt_reads = 0;
        if matches!(state.source, TaskSource::Transient { .. }) {
            self.tasks.counts.lost += item_count;
            return;
        }
        state.dead_lettered_to = up_to;
        let corruption_error = Text::from_static("message is corrupt on disk; run `wukongim check-data` for details");
        let error = if cause == DeadLetterCause::Unreadable { corruption_error } else { self.error.clone() };
        state.record_change(ctx, updates, |name| HookChange::MoveToDeadLetter {
            name,
            up_to,
            cause,
            at_ms: ctx.now.wall.0,
            error,
        });
        self.tasks.counts.dead_lettered += item_count;
        ctx.observe(Observation::DeadLetter { feed: self.config.feed, cause, items: item_count });
    }
}

fn first_items(state: &TaskState, count: usize) -> impl Iterator<Item = &HookItem> {
    state.items.iter().take(count).map(|(_, item)| item)
}

/// Returns how many items at the front of the task have reached the max retry age. A transient item has its own expiry
/// time and ignores `max_retry_age`.
fn count_over_age(ctx: &Ctx, state: &TaskState, max_retry_age: Duration) -> usize {
    let since_ms = match &state.source {
        TaskSource::Stored { task, .. } => task.since_ms,
        TaskSource::Transient { expires_at, .. } => return usize::from(*expires_at <= ctx.now.mono),
    };
    if !ctx.clock.is_set() {
        return 0;
    }
    let age = |item: &HookItem| {
        let stored_ms = if let HookItem::Stored { record, .. } = item { record.steady_ms() } else { 0 };
        Duration::from_millis(ctx.steady_ms().saturating_sub(stored_ms.max(since_ms)))
    };
    state.items.iter().take_while(|(_, item)| age(item) >= max_retry_age).count()
}
