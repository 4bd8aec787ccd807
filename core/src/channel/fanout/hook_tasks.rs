//! Commits a channel's hook tasks to its slot before advancing the channel's `distributed` watermark
//! (docs/guide/hooks.md).
//!
//! A *hook task* is a row in the slot. It records events that must still be sent on a *feed*, which carries one kind of
//! event to one hook receiver, such as the webhook. A channel creates *message tasks*, which report its stored
//! messages, and *offline tasks*, which report the recipients who were offline.
//!
//! `distributed` is the seq up to which the channel has finished handling its messages: it has pushed them to the slots
//! of all recipients, those slots have *accepted* them for delivery, and their hook tasks are committed. After a crash,
//! the messages above `distributed` are pushed again, which recreates any missing tasks. SENDACKs and RECVs do not wait
//! for the commit of the tasks, and the commit does not wait for any hook receiver.
//!
//! Message tasks are batched, so that one task covers many messages. The shard divides time into *rounds*, and a
//! channel normally proposes its message tasks once per round:
//!
//! 1. A channel that needs message tasks waits in `TaskQueues::batching` until the next round starts.
//! 2. The new round takes all waiting channels and divides them into groups called *slices*. The slices start one after
//!    another, so that a single turn of the shard's event loop does not do all the work.
//! 3. When a channel's slice starts, the channel moves to `TaskQueues::ready`. The tasks of the ready channels are
//!    then proposed together, in slot commands (entries of the slot's Raft log).
//!
//! The length of a round is called the *batch delay*. Offline tasks do not wait for a round. They wait only if their
//! slot has just had a command (see [`SlotQueue`]).

use crate::channel::limits;
use crate::channel::read::CachedRowIds;
use crate::channel::{Channel, ChannelTimer, Channels};
use crate::ctx::{Ctx, TimerState};
use crate::ids::{Feed, FeedKind, SlotId};
use crate::instrument::Site;
use crate::map::BTreeMap;
use crate::raft::group::RaftGroup;
use crate::router::Router;
use crate::slot::{SlotWaiter, Slots};
use crate::tables::hook_batches::{AddHookBatches, MessageRange, NewRange};
use crate::tables::hooks::HookCommand;
use crate::tables::{Command, Outcome};
use crate::time::Instant;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::time::Duration;

/// A channel leader's hook state, mainly the hook tasks that are not committed yet.
///
/// Message tasks are not queued here. They are built when they are proposed, from the seqs above `distributed` and up
/// to `accepted_seq`.
#[derive(Clone, Debug, Default)]
pub(super) struct PendingHookTasks {
    /// The last seq that the slots of all recipients have accepted.
    accepted_seq: u64,
    /// Locates the channel's newest log rows in the shard's `RecentCache`, from which feeds read messages without a
    /// load. This module does not use the field. It is here because, like the tasks, it is needed only for hooks and
    /// must be dropped when the replica stops leading.
    pub cached_rows: CachedRowIds,
    /// The offline tasks that are not committed yet, in seq order.
    offline_tasks: VecDeque<NewRange>,
    /// The first seq that this leader has appended. Earlier leaders may have enqueued the messages before it.
    first_appended_seq: Option<u64>,
    /// The last seq for which this leader has proposed message tasks.
    messages_proposed_to: u64,
    /// The last seq for which this leader has proposed an offline task.
    offline_proposed_to: u64,
    /// The ID of the in-flight slot command that includes this channel's tasks.
    in_flight: Option<u64>,
    /// `true` if the channel's slice has started, so the channel's next command includes its message tasks.
    slice_started: bool,
    /// `true` if the channel is in `TaskQueues::batching` or waits for its slice of the current round.
    in_batching_list: bool,
    /// `true` if the channel is in `TaskQueues::ready`.
    in_ready_list: bool,
    /// `true` if the channel is in [`SlotQueue::waiting`].
    in_slot_queue: bool,
}

/// The channels of a shard that have hook tasks to propose, by slab index.
#[derive(Clone, Debug, Default)]
pub(super) struct TaskQueues {
    /// The channels that delay their hook tasks, so that one task can cover several stored messages.
    batching: Vec<u32>,
    /// The channels whose hook tasks are ready to be proposed to their slot's Raft group.
    ready: Vec<u32>,
}

impl PendingHookTasks {
    /// Returns `true` if pushes must pause until the queued offline tasks are committed.
    pub fn is_full(&self) -> bool {
        self.offline_tasks.len() >= limits::OFFLINE_LISTS_MAX
    }

    /// Records that this leader has appended `seq`.
    pub fn on_appended(&mut self, seq: u64) {
        self.first_appended_seq.get_or_insert(seq);
    }

    /// Returns whether the messages after `delivered_to` may have tasks already, if this leader has proposed such tasks
    /// up to `proposed_to`.
    fn may_be_duplicate(&self, delivered_to: u64, proposed_to: u64) -> bool {
        let is_redelivered = self.first_appended_seq.is_none_or(|first| delivered_to + 1 < first);
        is_redelivered || delivered_to < proposed_to
    }

    /// Returns whether the channel waits for the proposal of offline tasks.
    pub fn has_deferred_tasks(&self) -> bool {
        !self.offline_tasks.is_empty() && (self.in_slot_queue || self.in_ready_list)
    }

    /// Returns whether the tasks that may be proposed now can wait for those of other channels. The rest of a long list
    /// of recipients cannot, because a crash would repeat its first part.
    fn can_wait(&self) -> bool {
        let is_rest = self.offline_tasks.front().is_some_and(|task| task.range.pending_to <= self.offline_proposed_to);
        !self.slice_started && !is_rest && self.offline_tasks.len() < limits::OFFLINE_LISTS_MAX / 4
    }

    /// Queues the channel for a proposal of its hook tasks. No tasks are needed if `distributed` has reached
    /// `accepted_seq`. Otherwise:
    ///
    /// - The channel joins `TaskQueues::ready` if it has tasks that may be proposed now and no command in flight.
    /// - The channel joins `TaskQueues::batching` to wait for the next round, unless its slice has already started.
    fn schedule_tasks(&mut self, queues: &mut TaskQueues, index: u32, distributed: u64) {
        if self.accepted_seq <= distributed {
            self.slice_started = false;
            return;
        }
        if (self.slice_started || !self.offline_tasks.is_empty())
            && self.in_flight.is_none()
            && !core::mem::replace(&mut self.in_ready_list, true)
        {
            queues.ready.push(index);
        }
        if !self.slice_started && !core::mem::replace(&mut self.in_batching_list, true) {
            queues.batching.push(index);
        }
    }
}

/// One channel's part of a slot command.
#[derive(Clone, Copy, Debug)]
struct ChannelPart {
    /// The channel's slab index.
    index: u32,
    /// Number of the channel's `offline_tasks` that the command includes.
    offline_count: usize,
    /// The value that `distributed` advances to when the command is applied.
    up_to: u64,
}

/// The channels of one slot whose offline tasks wait to share a command.
#[derive(Clone, Debug, Default)]
struct SlotQueue {
    /// The end of the wait, which each command of the slot sets.
    due_at: Instant,
    /// The slab indexes of the channels. They also join any earlier command of the slot.
    waiting: Vec<u32>,
}

/// Collects the hook tasks of several channels into one slot command.
#[derive(Debug, Default)]
struct CommandBuilder {
    ranges: Vec<NewRange>,
    /// The number of tasks in `ranges`.
    task_count: usize,
    bytes: usize,
    parts: Vec<ChannelPart>,
}

impl CommandBuilder {
    fn push(&mut self, new: NewRange) {
        self.task_count += new.range.cursors.len();
        self.bytes += new.range.bytes() * new.range.cursors.len();
        self.ranges.push(new);
    }

    /// Removes the tasks, and returns the command that enqueues them.
    fn take_command(&mut self, ctx: &Ctx) -> Command {
        let ranges = core::mem::take(&mut self.ranges);
        let now_ms = ctx.steady_ms();
        if ctx.feature_level() >= 2 {
            Command::HookBatches(AddHookBatches { now_ms, ranges })
        } else {
            Command::Hooks(HookCommand { now_ms, changes: ranges.iter().flat_map(NewRange::to_changes).collect() })
        }
    }

    const fn is_full(&self, ctx: &Ctx) -> bool {
        let sizes = &ctx.config.page_sizes;
        self.task_count >= sizes.hook_rows as usize || self.bytes >= sizes.hook_rows_bytes as usize
    }
}

/// How the channels of a round are divided into slices.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct SliceSchedule {
    /// Number of channels per slice.
    slice_len: usize,
    /// Time between two slices.
    interval: Duration,
}

impl SliceSchedule {
    /// Returns a schedule for a round of normal length. All slices start within the first half of `round`. Each slice
    /// except the last has at least `slice_len_min` channels.
    fn fast(round: Duration, channels: usize, slice_len_min: usize) -> Self {
        let slice_count = round.as_millis().div_ceil(2 * limits::HOOK_LINGER.as_millis()) as usize;
        Self { slice_len: channels.div_ceil(slice_count).max(slice_len_min), interval: limits::HOOK_LINGER }
    }

    /// Returns a schedule for the lengthened round of a busy shard that appends `rate` messages per second.
    ///
    /// The shard starts the hook calls for a task as soon as the task is committed. If all tasks of a round were
    /// committed at once, SENDs would queue behind those calls. The slices are therefore spread over 90% of the round,
    /// so that each slice causes only a few hook calls.
    fn spread(round: Duration, channels: usize, rate: usize) -> Self {
        let duration = round * 9 / 10;
        let slices_by_rate = rate * round.as_millis() as usize / 1_000 / limits::HOOK_BATCH_SLICE_MESSAGES;
        let slice_count = slices_by_rate.min((duration.as_millis() / limits::HOOK_LINGER.as_millis()) as usize).max(1);
        let slice_len = channels.div_ceil(slice_count).max(1);
        Self { slice_len, interval: duration / channels.div_ceil(slice_len).max(1) as u32 }
    }
}

/// Schedules when the channels of a shard propose their hook tasks, and tracks the commands in flight.
#[derive(Clone, Debug, Default)]
pub(super) struct HookTaskBatcher {
    /// The channels that wait for a round or for their proposal.
    pub queues: TaskQueues,
    /// The end of the current round. The next round starts at this time, or later if no channel is waiting for it.
    next_round_at: Instant,
    /// No hook task is proposed before this time. This keeps proposals at least `HOOK_LINGER` apart, so that channels
    /// that become ready in between can share a command.
    earliest_proposal_at: Instant,
    /// The channels of the current round whose slice has not started yet. They are sorted by slot, so that a slice
    /// needs few slot commands.
    round_channels: Vec<u32>,
    slot_queues: BTreeMap<SlotId, SlotQueue>,
    /// The earliest `due_at` of the slot queues with waiting channels, or `None` if no channel waits.
    slot_queues_due_at: Option<Instant>,
    /// The start time of the next slice.
    next_slice_at: Instant,
    schedule: SliceSchedule,
    /// The start time of the latest round, and the shard's count of appended entries at that time.
    round_start: (Instant, u64),
    /// Set during shutdown to propose tasks without waiting for the batch delay.
    pub flush_now: bool,
    /// The commands in flight, by command ID.
    commands: BTreeMap<u64, Vec<ChannelPart>>,
    last_command_id: u64,
    timer: TimerState,
}

impl HookTaskBatcher {
    /// Starts a round, choosing its length and slice schedule from the number of channels and the recent message rate.
    fn start_round(&mut self, ctx: &mut Ctx) {
        let (previous_start, previous_appended) =
            core::mem::replace(&mut self.round_start, (ctx.now.mono, ctx.counters.channel.appended_entries));
        let base_delay = ctx
            .config
            .hooks
            .batch_delay
            .unwrap_or(limits::HOOK_BATCH_DELAY)
            .clamp(limits::HOOK_LINGER, limits::HEAD_FLUSH_INTERVAL);
        let rate = u128::from(self.round_start.1 - previous_appended) * 1_000
            / ctx.now.mono.since(previous_start).as_millis().max(1);
        let channels = self.round_channels.len();
        let rate = rate as usize;
        let round = scaled_batch_delay(base_delay, channels, rate);
        self.next_round_at = ctx.now.mono + round;
        self.next_slice_at = ctx.now.mono;
        self.schedule = if round > base_delay || ctx.instruments.inject(Site::HookRoundSpread, None) {
            SliceSchedule::spread(round, channels, rate)
        } else {
            SliceSchedule::fast(base_delay, channels, ctx.config.page_sizes.hook_channels as usize)
        };
    }

    /// Returns the time of the next proposal, or `Instant::NEVER` if no channel waits for one.
    fn next_proposal_at(&self) -> Instant {
        let next_slice_at = (!self.round_channels.is_empty()).then_some(self.next_slice_at);
        match (self.queues.ready.is_empty(), next_slice_at.into_iter().chain(self.slot_queues_due_at).min()) {
            (true, None) => Instant::NEVER,
            (true, Some(due_at)) if !self.flush_now => self.earliest_proposal_at.max(due_at),
            _ => self.earliest_proposal_at,
        }
    }

    /// Advances the slice schedule to `now`. Returns how many channels to take from the round for the slices that have
    /// started since the last call. The result may exceed the number of channels left.
    ///
    /// If the timer fired late, the result covers several slices. Without this catch-up, the schedule would fall
    /// behind, and all remaining channels would propose at once when the next round starts.
    fn advance_slices(&mut self, now: Instant) -> usize {
        let mut count = if self.flush_now { self.round_channels.len() } else { 0 };
        while self.next_slice_at <= now && count < self.round_channels.len() {
            count += self.schedule.slice_len;
            self.next_slice_at = self.next_slice_at + self.schedule.interval;
        }
        count
    }
}

/// Returns the length of a round for `channels` channels and `rate` messages per second.
///
/// Each channel in a round commits its own message tasks, which is about as much work for the shard as handling one
/// more message. To limit this overhead, rounds become longer, and so less frequent, when both the number of channels
/// and the rate are high.
fn scaled_batch_delay(base_delay: Duration, channels: usize, rate: usize) -> Duration {
    let factor = (channels / limits::HOOK_BATCH_SCALE_CHANNELS).min(rate / limits::HOOK_BATCH_SCALE_RATE);
    base_delay * factor.clamp(1, limits::HOOK_BATCH_SCALE_MAX) as u32
}

impl Channel {
    /// Returns the feeds that report the stored messages of this channel.
    fn stored_feeds<'a>(&'a self, ctx: &'a Ctx) -> impl Iterator<Item = Feed> {
        ctx.config
            .hooks
            .feeds_of(FeedKind::Stored)
            .filter(|config| config.accepts_channel(&self.key))
            .map(|config| config.feed)
    }

    /// Called when the slots of all recipients have accepted the messages up to `up_to`. `tasks` are the hook tasks for
    /// the recipients who were offline.
    ///
    /// Advances `distributed` immediately if no hook task is needed, and otherwise after the tasks are committed.
    pub(super) fn on_accepted_by_all(
        &mut self,
        ctx: &mut Ctx,
        queues: &mut TaskQueues,
        index: u32,
        up_to: u64,
        tasks: Vec<NewRange>,
    ) {
        let has_offline_tasks =
            self.fanout.hook_tasks.as_ref().is_some_and(|pending| !pending.offline_tasks.is_empty());
        let needs_tasks = has_offline_tasks || !tasks.is_empty() || self.stored_feeds(ctx).next().is_some();
        if !needs_tasks {
            debug_assert!(
                tasks.is_empty() && self.fanout.hook_tasks.iter().all(|pending| pending.offline_tasks.is_empty()),
                "`distributed` passes an uncommitted offline task"
            );
            self.replica.advance_distributed(up_to);
            // The new `distributed` value is only in memory, so make sure that a write of the head row is scheduled.
            // Normally an append has scheduled one, or the row is written when the idle channel quiesces. Both can be
            // missing: redelivery appends nothing, and a channel that is read constantly never quiesces.
            if self.replica.head().flush_at() == Instant::NEVER && self.replica.head().is_behind(up_to) {
                self.replica.schedule_head_flush(ctx.now.mono);
                self.arm(ctx, index);
            }
            return;
        }
        let Some(distributed) = self.replica.group().map(RaftGroup::distributed) else { return };
        let pending = self.fanout.hook_tasks.get_or_insert_default();
        pending.accepted_seq = pending.accepted_seq.max(up_to);
        pending.offline_tasks.extend(tasks);
        pending.schedule_tasks(queues, index, distributed);
    }

    /// Adds the channel's offline tasks to `builder`, and also its message tasks if its slice has started. Offline
    /// tasks that do not fit are left for a later command.
    fn add_hook_tasks(&mut self, ctx: &Ctx, index: u32, builder: &mut CommandBuilder) {
        let delivered_to = self.distributed();
        let cursors = Vec::from_iter(self.stored_feeds(ctx).map(|feed| (feed, delivered_to)));
        let Some(pending) = self.fanout.hook_tasks.as_deref_mut() else { return };
        let mut part = ChannelPart { index, offline_count: 0, up_to: pending.accepted_seq };
        for task in &pending.offline_tasks {
            if builder.is_full(ctx) {
                // `distributed` must stay below the messages of the tasks that do not fit.
                part.up_to = task.range.delivered_to();
                break;
            }
            let may_be_duplicate = pending.may_be_duplicate(task.range.delivered_to(), pending.offline_proposed_to);
            pending.offline_proposed_to = pending.offline_proposed_to.max(task.range.pending_to);
            builder.push(NewRange { may_be_duplicate, ..task.clone() });
            part.offline_count += 1;
        }
        if !cursors.is_empty() && pending.slice_started && part.up_to > delivered_to {
            let may_be_duplicate = pending.may_be_duplicate(delivered_to, pending.messages_proposed_to);
            pending.messages_proposed_to = pending.messages_proposed_to.max(part.up_to);
            let channel = self.key.clone();
            let generation = self.replica.head().row().generation;
            let range = MessageRange { channel, generation, pending_to: part.up_to, offline: Vec::new(), cursors };
            builder.push(NewRange { range, last: true, may_be_duplicate });
        } else if !cursors.is_empty() {
            // The command has no message tasks for this channel, so it must not advance `distributed`.
            part.up_to = delivered_to;
        }
        debug_assert!(self.is_covered(ctx, part, builder), "`distributed` would pass a message without its task");
        builder.parts.push(part);
    }

    /// Returns whether `builder` has all hook tasks of the messages that `part` marks as distributed.
    fn is_covered(&self, ctx: &Ctx, part: ChannelPart, builder: &CommandBuilder) -> bool {
        let Some(pending) = self.fanout.hook_tasks.as_deref() else { return false };
        let last = builder.ranges.last().map(|new| &new.range);
        let range = last.filter(|range| range.channel == self.key && range.pending_to >= part.up_to);
        let has_task = |feed| range.is_some_and(|range| range.cursors.contains(&(feed, self.distributed())));
        let mut omitted = pending.offline_tasks.iter().skip(part.offline_count);
        part.up_to <= self.distributed()
            || (part.up_to <= pending.accepted_seq
                && self.stored_feeds(ctx).all(has_task)
                && omitted.all(|task| task.range.delivered_to() >= part.up_to))
    }
}

impl Channels {
    fn hook_tasks_mut(&mut self, index: u32) -> Option<&mut PendingHookTasks> {
        self.slab.get_mut(index as usize)?.fanout.hook_tasks.as_deref_mut()
    }

    /// Records that the hook task timer has fired and is no longer armed.
    ///
    /// The timer only serves to wake the shard. `flush_hook_tasks` runs at the end of every turn, does the work and
    /// arms the timer again.
    pub(in crate::channel) const fn on_hook_tasks_timer(&mut self) {
        self.fanout.hook_batcher.timer.mark_fired();
    }

    /// Ends the wait of the offline tasks of `slot`. After a leader change, their recipients might count as online.
    pub fn expedite_offline_tasks(&mut self, now: Instant, slot: SlotId) {
        let batcher = &mut self.fanout.hook_batcher;
        if let Some(queue) = batcher.slot_queues.get_mut(&slot) {
            queue.due_at = now;
            batcher.slot_queues_due_at = batcher.slot_queues_due_at.map(|_| now);
        }
    }

    /// Runs at the end of every turn. Starts a round if the previous one has ended and channels are waiting. Then
    /// proposes the tasks of the ready channels, grouped by slot, and arms the timer for the next step.
    ///
    /// After an idle period, the previous round has long ended, so a new round starts without delay.
    pub(in crate::channel) fn flush_hook_tasks(&mut self, ctx: &mut Router, slots: &mut Slots) {
        let now = ctx.now.mono;
        if !self.fanout.hook_batcher.queues.batching.is_empty()
            && (self.fanout.hook_batcher.flush_now || now >= self.fanout.hook_batcher.next_round_at)
        {
            // First let any channels that remain from the previous round propose their tasks.
            self.start_slice(usize::MAX);
            let batcher = &mut self.fanout.hook_batcher;
            core::mem::swap(&mut batcher.round_channels, &mut batcher.queues.batching);
            batcher.round_channels.sort_by_cached_key(|index| self.slab.get(*index as usize).map(|c| c.slot));
            batcher.start_round(ctx);
        }
        if now >= self.fanout.hook_batcher.next_proposal_at() {
            self.fanout.hook_batcher.earliest_proposal_at = now + limits::HOOK_LINGER;
            let count = self.fanout.hook_batcher.advance_slices(now);
            self.start_slice(count);
            self.defer_offline_tasks(now);
            self.propose_hook_tasks(ctx, slots);
        }
        let batcher = &mut self.fanout.hook_batcher;
        let deadline = batcher
            .next_proposal_at()
            .min(batcher.queues.batching.first().map_or(Instant::NEVER, |_| batcher.next_round_at));
        ctx.arm(ChannelTimer::HookTasks, &mut batcher.timer, deadline);
    }

    /// Takes up to `count` channels from the current round, and allows them to propose their message tasks.
    fn start_slice(&mut self, count: usize) {
        let round_channels = &mut self.fanout.hook_batcher.round_channels;
        for index in round_channels.split_off(round_channels.len().saturating_sub(count)) {
            let Some(channel) = self.slab.get_mut(index as usize) else { continue };
            let distributed = channel.distributed();
            if let Some(pending) = &mut channel.fanout.hook_tasks {
                pending.in_batching_list = false;
                pending.slice_started = true;
                pending.schedule_tasks(&mut self.fanout.hook_batcher.queues, index, distributed);
            }
        }
    }

    /// Moves the ready channels that can wait to the queues of their slots. Then makes the channels in those queues
    /// ready whose wait has ended, or whose slot has a command anyway.
    fn defer_offline_tasks(&mut self, now: Instant) {
        let batcher = &mut self.fanout.hook_batcher;
        batcher.queues.ready.retain(|index| {
            let Some(channel) = self.slab.get_mut(*index as usize) else { return false };
            let Some(pending) = channel.fanout.hook_tasks.as_mut().filter(|pending| pending.in_ready_list) else {
                return false;
            };
            let queue = batcher.slot_queues.entry(channel.slot).or_default();
            if !pending.can_wait() {
                queue.due_at = now;
            }
            pending.in_ready_list = queue.due_at <= now;
            if !pending.in_ready_list && !core::mem::replace(&mut pending.in_slot_queue, true) {
                queue.waiting.push(*index);
            }
            pending.in_ready_list
        });
        let due = batcher.slot_queues.values_mut().filter(|queue| batcher.flush_now || queue.due_at <= now);
        for index in due.flat_map(|queue| queue.waiting.drain(..)) {
            let Some(channel) = self.slab.get_mut(index as usize) else { continue };
            let distributed = channel.distributed();
            if let Some(pending) = &mut channel.fanout.hook_tasks {
                pending.in_slot_queue = false;
                pending.schedule_tasks(&mut batcher.queues, index, distributed);
            }
        }
        let waiting = batcher.slot_queues.values().filter(|queue| !queue.waiting.is_empty());
        batcher.slot_queues_due_at = waiting.map(|queue| queue.due_at).min();
    }

    fn propose_hook_tasks(&mut self, ctx: &mut Router, slots: &mut Slots) {
        let mut builders: BTreeMap<SlotId, CommandBuilder> = BTreeMap::new();
        for index in core::mem::take(&mut self.fanout.hook_batcher.queues.ready) {
            // Skip a stale index: the channel may have lost its leadership or left memory since it joined the list.
            if !self.hook_tasks_mut(index).is_some_and(|pending| core::mem::take(&mut pending.in_ready_list)) {
                continue;
            }
            let channel = &mut self.slab[index as usize];
            let slot = channel.slot;
            let builder = builders.entry(channel.slot).or_default();
            channel.add_hook_tasks(ctx, index, builder);
            if builder.is_full(ctx) {
                self.propose_hook_command(ctx, slots, slot, core::mem::take(builder));
            }
        }
        for (slot, builder) in builders.into_iter().filter(|(_, builder)| !builder.parts.is_empty()) {
            self.propose_hook_command(ctx, slots, slot, builder);
        }
    }

    fn propose_hook_command(&mut self, ctx: &mut Router, slots: &mut Slots, slot: SlotId, mut builder: CommandBuilder) {
        self.fanout.hook_batcher.last_command_id += 1;
        let command_id = self.fanout.hook_batcher.last_command_id;
        let command = builder.take_command(ctx);
        let delay = ctx.config.hooks.batch_delay.unwrap_or(Duration::MAX).min(limits::OFFLINE_BATCH_DELAY);
        self.fanout.hook_batcher.slot_queues.entry(slot).or_default().due_at = ctx.now.mono + delay;
        let proposed = !ctx.is_write_queue_full()
            && slots.propose(ctx, slot, command, SlotWaiter::HookTasks { number: command_id });
        for part in &builder.parts {
            let Some(pending) = self.hook_tasks_mut(part.index) else { continue };
            pending.in_flight = proposed.then_some(command_id);
            pending.slice_started = false;
            // The write queue is full or the slot refused the proposal, for example during a leadership transfer.
            // Try again in the next round.
            if !proposed && !core::mem::replace(&mut pending.in_batching_list, true) {
                self.fanout.hook_batcher.queues.batching.push(part.index);
            }
        }
        if proposed {
            self.fanout.hook_batcher.commands.insert(command_id, builder.parts);
        }
    }

    /// Handles the outcome of a hook task command, and advances `distributed` for its channels on success.
    ///
    /// After any other outcome, the tasks are proposed again. That creates no duplicates, because the slot skips seqs
    /// that it has already enqueued.
    pub fn on_hook_tasks_applied(&mut self, ctx: &mut Ctx, command_id: u64, outcome: &Outcome) {
        for ChannelPart { index, offline_count, up_to } in
            self.fanout.hook_batcher.commands.remove(&command_id).unwrap_or_default()
        {
            let Some(channel) = self.slab.get_mut(index as usize) else { continue };
            let Some(pending) = channel.fanout.hook_tasks.as_mut() else { continue };
            if pending.in_flight.take_if(|in_flight_id| *in_flight_id == command_id).is_none() {
                continue;
            }
            let was_full = pending.is_full();
            if *outcome == Outcome::Done {
                debug_assert!(matches!(outcome, Outcome::Done), "hook tasks are dropped before they are committed");
                pending.offline_tasks.drain(..offline_count);
                channel.replica.advance_distributed(up_to);
                channel.replica.schedule_head_flush(ctx.now.mono);
            }
            pending.schedule_tasks(
                &mut self.fanout.hook_batcher.queues,
                index,
                channel.replica.group().map_or(0, RaftGroup::distributed),
            );
            if was_full {
                channel.schedule(ctx, index);
            }
            channel.arm(ctx, index);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batch_delay_grows_only_with_many_channels_and_high_rate() {
        let ms = |channels, rate| scaled_batch_delay(limits::HOOK_BATCH_DELAY, channels, rate).as_millis();
        assert_eq!([ms(0, 0), ms(100, 50_000), ms(50_000, 1_999)], [500; 3]);
        assert_eq!([ms(1_000, 2_000), ms(1_000, 5_000), ms(1 << 20, 1 << 20)], [1_000, 2_500, 2_500]);
    }

    #[test]
    fn busy_round_is_even_and_ends_in_time_despite_late_timers() {
        let round = Duration::from_millis(2_500);
        let mut batcher = HookTaskBatcher {
            round_channels: (0..1_000).collect(),
            schedule: SliceSchedule::spread(round, 1_000, 10_000),
            ..HookTaskBatcher::default()
        };
        let mut now = Instant(0);
        while !batcher.round_channels.is_empty() {
            now = batcher.next_slice_at + Duration::from_millis(3);
            let count = batcher.advance_slices(now);
            assert!((1..=11).contains(&count), "expected 1 to 11 channels (25 messages each) per slice, got {count}");
            batcher.round_channels.truncate(batcher.round_channels.len().saturating_sub(count));
        }
        assert!((round * 8 / 10..round).contains(&now.since(Instant(0))));
    }
}
