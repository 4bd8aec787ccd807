//! What a channel owes to receivers becomes rows of its slot before `distributed` moves (docs/guide/hooks.md). So what a crash finds
//! unrecorded is among the arrears, and is owed then. No SENDACK and no RECV waits for this, and none of it for a receiver.

use super::recent_cache::CachedRowIds;
use super::{Channel, Channels};
use crate::ctx::{Ctx, Timer};
use crate::ids::{Feed, FeedKind, SlotId};
use crate::limits;
use crate::map::BTreeMap;
use crate::mutants::Mutant;
use crate::raft::group::Report;
use crate::slot::{SlotWaiter, Slots};
use crate::store::hooks::{HookTask, TaskSubject};
use crate::tables::hooks::{HookChange, HookCommand};
use crate::tables::{Command, Outcome};
use crate::time::Instant;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::time::Duration;

/// What one leader has handed on and not recorded.
#[derive(Clone, Debug, Default)]
pub(super) struct PendingHookTasks {
    /// The last seq that all push queues have accepted.
    accepted_seq: u64,
    pub cached_rows: CachedRowIds,
    /// Debts of `Offline` feeds, in the order of their seqs.
    offline_tasks: VecDeque<HookChange>,
    /// The number of the command that is under way for it.
    in_flight: Option<u64>,
    /// Its stored messages have gathered long enough.
    batch_due: bool,
    /// It is in `HookSources::batching`, and in `HookSources::ready`.
    in_batching_list: bool,
    in_ready_list: bool,
}

impl PendingHookTasks {
    /// Pushes wait until the disk has caught up.
    pub fn is_full(&self) -> bool {
        self.offline_tasks.len() >= limits::OFFLINE_LISTS_MAX
    }

    /// Puts the channel on the list that it belongs on, if it has anything above `distributed`.
    fn enlist(&mut self, ctx: &mut Ctx, index: u32, distributed: u64) {
        if self.accepted_seq <= distributed {
            self.batch_due = false;
            return;
        }
        if (self.batch_due || !self.offline_tasks.is_empty())
            && self.in_flight.is_none()
            && !core::mem::replace(&mut self.in_ready_list, true)
        {
            ctx.hook_sources.ready.push(index);
        }
        if !self.batch_due && !core::mem::replace(&mut self.in_batching_list, true) {
            ctx.hook_sources.batching.push(index);
        }
    }
}

/// A channel's part of a command.
#[derive(Clone, Copy, Debug)]
struct ChannelPart {
    index: u32,
    offline_count: usize,
    /// Where `distributed` moves with it.
    up_to: u64,
}

/// A command that is being put together.
#[derive(Debug, Default)]
struct CommandBuilder {
    changes: Vec<HookChange>,
    bytes: usize,
    parts: Vec<ChannelPart>,
}

impl CommandBuilder {
    fn push(&mut self, change: HookChange) {
        self.bytes += change.bytes();
        self.changes.push(change);
    }

    const fn is_full(&self) -> bool {
        self.changes.len() >= limits::HOOK_ROWS || self.bytes >= limits::HOOK_ROWS_BYTES
    }
}

/// How a round goes through its channels.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct SliceSchedule {
    /// Channels that record at once.
    slice_len: usize,
    interval: Duration,
}

impl SliceSchedule {
    /// At least `least` at once, and all within half of the round.
    fn fast(round: Duration, channels: usize, slice_len_min: usize) -> Self {
        let slice_count = round.as_millis().div_ceil(2 * limits::HOOK_LINGER.as_millis()) as usize;
        Self { slice_len: channels.div_ceil(slice_count).max(slice_len_min), interval: limits::HOOK_LINGER }
    }

    /// For a busy shard, with `rate` messages a second. Feeds work as soon as a debt is recorded, and SENDs would queue behind a whole
    /// round's worth of that. So each slice brings a few calls, and they take nine tenths of the round.
    fn spread(round: Duration, channels: usize, rate: usize) -> Self {
        let duration = round * 9 / 10;
        let slices_by_rate = rate * round.as_millis() as usize / 1_000 / limits::HOOK_BATCH_SLICE_MESSAGES;
        let slice_count = slices_by_rate.min((duration.as_millis() / limits::HOOK_LINGER.as_millis()) as usize).max(1);
        let slice_len = channels.div_ceil(slice_count).max(1);
        Self { slice_len, interval: duration / channels.div_ceil(slice_len).max(1) as u32 }
    }
}

/// When the channels of a shard record, and their commands that are under way.
#[derive(Clone, Debug)]
pub(super) struct HookTaskBatcher {
    /// Not before this are stored messages recorded, and anything at all.
    batch_until: Instant,
    linger_until: Instant,
    /// Channels whose messages have gathered, by slot, and when the next of them record: all in one turn would make SENDs wait.
    due_channels: Vec<u32>,
    next_slice_at: Instant,
    schedule: SliceSchedule,
    /// When the round before began, and how many entries the shard had appended then.
    round_start: (Instant, u64),
    /// The process stops.
    pub flush_now: bool,
    commands: BTreeMap<u64, Vec<ChannelPart>>,
    last_command_id: u64,
    timer_at: Instant,
}

impl Default for HookTaskBatcher {
    fn default() -> Self {
        let (batch_until, linger_until, commands) = (Instant(0), Instant(0), BTreeMap::new());
        Self {
            batch_until,
            linger_until,
            due_channels: Vec::new(),
            next_slice_at: Instant(0),
            schedule: SliceSchedule::default(),
            round_start: (Instant(0), 0),
            flush_now: false,
            commands,
            last_command_id: 0,
            timer_at: Instant::NEVER,
        }
    }
}

impl HookTaskBatcher {
    /// Says how long the round lasts that begins now, and its pace.
    fn start_round(&mut self, ctx: &Ctx) {
        let (previous_start, previous_appended) =
            core::mem::replace(&mut self.round_start, (ctx.now.mono, ctx.counters.appended_entries));
        let base_delay = ctx
            .config
            .hooks
            .batch_delay
            .unwrap_or(limits::HOOK_BATCH_DELAY)
            .clamp(limits::HOOK_LINGER, limits::HEAD_FLUSH_INTERVAL);
        let rate = u128::from(self.round_start.1 - previous_appended) * 1_000
            / ctx.now.mono.since(previous_start).as_millis().max(1);
        let (channels, rate) = (self.due_channels.len(), rate as usize);
        let round = scaled_batch_delay(base_delay, channels, rate);
        (self.batch_until, self.next_slice_at) = (ctx.now.mono + round, ctx.now.mono);
        self.schedule = if round > base_delay {
            SliceSchedule::spread(round, channels, rate)
        } else {
            SliceSchedule::fast(base_delay, channels, ctx.config.page_sizes.hook_channels as usize)
        };
    }

    /// When there is something to propose.
    fn next_proposal_at(&self, ctx: &Ctx) -> Instant {
        match (ctx.hook_sources.ready.is_empty(), self.due_channels.is_empty()) {
            (true, true) => Instant::NEVER,
            (true, false) if !self.flush_now => self.linger_until.max(self.next_slice_at),
            _ => self.linger_until,
        }
    }

    /// How many ripe channels have their turn by now. Turns that a late timer missed are made up for, or the round would end in a burst.
    fn take_due_count(&mut self, now: Instant) -> usize {
        let mut count = if self.flush_now { self.due_channels.len() } else { 0 };
        while self.next_slice_at <= now && count < self.due_channels.len() {
            (count, self.next_slice_at) =
                (count + self.schedule.slice_len, self.next_slice_at + self.schedule.interval);
        }
        count
    }
}

/// A round costs each of its channels about as much as a message. So rounds are longer where there are many of both: `channels`, and
/// messages a second.
fn scaled_batch_delay(base_delay: Duration, channels: usize, rate: usize) -> Duration {
    let factor = (channels / limits::HOOK_BATCH_SCALE_CHANNELS).min(rate / limits::HOOK_BATCH_SCALE_RATE);
    base_delay * factor.clamp(1, limits::HOOK_BATCH_SCALE_MAX) as u32
}

impl Channel {
    fn stored_feeds<'a>(&'a self, ctx: &'a Ctx) -> impl Iterator<Item = Feed> {
        ctx.config
            .hooks
            .feeds_of(FeedKind::Stored)
            .filter(|config| config.accepts_channel(&self.key))
            .map(|config| config.feed)
    }

    /// Every push queue has accepted the messages up to `upto`. `debts`: for those who were absent.
    pub(super) fn on_distributed(&mut self, ctx: &mut Ctx, index: u32, up_to: u64, tasks: Vec<HookChange>) {
        let has_offline_tasks =
            self.outgoing.hook_tasks.as_ref().is_some_and(|pending| !pending.offline_tasks.is_empty());
        let needs_tasks = has_offline_tasks || !tasks.is_empty() || self.stored_feeds(ctx).next().is_some();
        let Some(group) = self.group.as_mut() else { return };
        if !needs_tasks {
            group.advance_distributed(up_to);
            // Arrears come with no append that would have the head row follow, and a channel that is read all the time never settles.
            if self.head.flush_at() == Instant::NEVER && self.head.is_behind(up_to) {
                self.head.schedule_flush(ctx.now.mono);
                self.arm(ctx, index);
            }
            return;
        }
        let pending = self.outgoing.hook_tasks.get_or_insert_default();
        pending.accepted_seq = pending.accepted_seq.max(up_to);
        pending.offline_tasks.extend(tasks);
        pending.enlist(ctx, index, group.distributed());
        if ctx.mutant(Mutant::DistributedBeforeHookTasks) {
            // On disk only: without a crash everything is told.
            let mut advanced = group.clone();
            advanced.advance_distributed(up_to);
            self.head.write(ctx, self.slot, &self.key, Some(&advanced));
        }
    }

    /// Adds what it has to record now, as far as there is room.
    fn add_hook_tasks(&self, ctx: &Ctx, index: u32, builder: &mut CommandBuilder) {
        let Some(pending) = self.outgoing.hook_tasks.as_deref() else { return };
        let delivered_to = self.distributed();
        let mut part = ChannelPart { index, offline_count: 0, up_to: pending.accepted_seq };
        for change in &pending.offline_tasks {
            if let (HookChange::Enqueue { task, .. }, true) = (change, builder.is_full()) {
                part.up_to = task.delivered_to;
                break;
            }
            builder.push(change.clone());
            part.offline_count += 1;
        }
        for feed in self.stored_feeds(ctx) {
            if !pending.batch_due || part.up_to <= delivered_to {
                part.up_to = delivered_to;
                break;
            }
            let subject = TaskSubject::Log {
                channel: self.key.clone(),
                generation: self.head.row().generation,
                offline: Vec::new(),
            };
            let last = true;
            let last = ctx.mutate(Mutant::HookTasksDuplicatedAfterCrash, last, false);
            builder.push(HookChange::Enqueue {
                task: HookTask { feed, delivered_to, pending_to: part.up_to, since_ms: 0, subject },
                last,
            });
        }
        builder.parts.push(part);
    }

    /// Its slot is led elsewhere, so it cannot go on. A leader of the slot that hears of it takes the channel over, with its arrears.
    pub(super) fn notify_slot_leader(&self, ctx: &mut Ctx, slots: &Slots) {
        let leader = slots.leader(self.slot).filter(|leader| *leader != ctx.replica());
        if let (Some(to), Some(group)) = (leader, self.group.as_ref().filter(|group| group.is_epoch_committed())) {
            ctx.send_report(to, &self.key, self.head.row().generation, Report::Ready { epoch: group.epoch() });
        }
    }
}

impl Channels {
    fn hook_tasks_mut(&mut self, index: u32) -> Option<&mut PendingHookTasks> {
        self.slab.get_mut(index as usize)?.outgoing.hook_tasks.as_deref_mut()
    }

    /// The end of this turn sees to what is due.
    pub const fn on_hook_tasks_timer(&mut self) {
        self.hook_batcher.timer_at = Instant::NEVER;
    }

    /// End of the turn: one command for each slot whose channels have something to record, if it is time. After a quiet while it is at once.
    pub(super) fn flush_hook_tasks(&mut self, ctx: &mut Ctx, slots: &mut Slots) {
        let now = ctx.now.mono;
        if !ctx.hook_sources.batching.is_empty()
            && (self.hook_batcher.flush_now || now >= self.hook_batcher.batch_until)
        {
            self.mark_batch_due(ctx, usize::MAX);
            let batcher = &mut self.hook_batcher;
            core::mem::swap(&mut batcher.due_channels, &mut ctx.hook_sources.batching);
            batcher.due_channels.sort_by_cached_key(|index| self.slab.get(*index as usize).map(|channel| channel.slot));
            batcher.start_round(ctx);
        }
        if now >= self.hook_batcher.next_proposal_at(ctx) {
            self.hook_batcher.linger_until = now + limits::HOOK_LINGER;
            let count = self.hook_batcher.take_due_count(now);
            self.mark_batch_due(ctx, count);
            self.propose_hook_tasks(ctx, slots);
        }
        let batcher = &mut self.hook_batcher;
        let deadline = batcher
            .next_proposal_at(ctx)
            .min(ctx.hook_sources.batching.first().map_or(Instant::NEVER, |_| batcher.batch_until));
        ctx.arm(Timer::HookTasks, &mut batcher.timer_at, deadline);
    }

    /// So many ripe channels record with the next command.
    fn mark_batch_due(&mut self, ctx: &mut Ctx, count: usize) {
        let due_channels = &mut self.hook_batcher.due_channels;
        for index in due_channels.split_off(due_channels.len().saturating_sub(count)) {
            let distributed = self.slab.get(index as usize).map_or(0, Channel::distributed);
            if let Some(pending) = self.hook_tasks_mut(index) {
                (pending.in_batching_list, pending.batch_due) = (false, true);
                pending.enlist(ctx, index, distributed);
            }
        }
    }

    fn propose_hook_tasks(&mut self, ctx: &mut Ctx, slots: &mut Slots) {
        let mut builders: BTreeMap<SlotId, CommandBuilder> = BTreeMap::new();
        for index in core::mem::take(&mut ctx.hook_sources.ready) {
            // The list may name who had this place before.
            if !self.hook_tasks_mut(index).is_some_and(|pending| core::mem::take(&mut pending.in_ready_list)) {
                continue;
            }
            let channel = &self.slab[index as usize];
            let (slot, builder) = (channel.slot, builders.entry(channel.slot).or_default());
            channel.add_hook_tasks(ctx, index, builder);
            if builder.is_full() {
                self.propose_hook_command(ctx, slots, slot, core::mem::take(builder));
            }
        }
        for (slot, builder) in builders.into_iter().filter(|(_, builder)| !builder.parts.is_empty()) {
            self.propose_hook_command(ctx, slots, slot, builder);
        }
    }

    fn propose_hook_command(&mut self, ctx: &mut Ctx, slots: &mut Slots, slot: SlotId, builder: CommandBuilder) {
        self.hook_batcher.last_command_id += 1;
        let command_id = self.hook_batcher.last_command_id;
        let command = Command::Hooks(HookCommand { now_ms: ctx.steady_ms(), changes: builder.changes });
        let proposed = !ctx.is_write_queue_full()
            && slots.propose(ctx, slot, command, SlotWaiter::HookTasks { number: command_id });
        for part in &builder.parts {
            let Some(pending) = self.hook_tasks_mut(part.index) else { continue };
            (pending.in_flight, pending.batch_due) = (proposed.then_some(command_id), false);
            if !proposed && !core::mem::replace(&mut pending.in_batching_list, true) {
                ctx.hook_sources.batching.push(part.index);
                self.slab[part.index as usize].notify_slot_leader(ctx, slots);
            }
        }
        if proposed {
            self.hook_batcher.commands.insert(command_id, builder.parts);
        }
    }

    /// A command of [`Self::flush_hook_tasks`] has its outcome. If that is unknown it is proposed again, which owes nothing twice.
    pub fn on_hook_tasks_applied(&mut self, ctx: &mut Ctx, command_id: u64, outcome: &Outcome) {
        for ChannelPart { index, offline_count, up_to } in
            self.hook_batcher.commands.remove(&command_id).unwrap_or_default()
        {
            let Some(channel) = self.slab.get_mut(index as usize) else { continue };
            let (Some(pending), Some(group)) = (channel.outgoing.hook_tasks.as_mut(), channel.group.as_mut()) else {
                continue;
            };
            if pending.in_flight.take_if(|in_flight_id| *in_flight_id == command_id).is_none() {
                continue;
            }
            let was_full = pending.is_full();
            if *outcome == Outcome::Done {
                pending.offline_tasks.drain(..offline_count);
                group.advance_distributed(up_to);
                channel.head.schedule_flush(ctx.now.mono);
            }
            pending.enlist(ctx, index, group.distributed());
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
            due_channels: (0..1_000).collect(),
            schedule: SliceSchedule::spread(round, 1_000, 10_000),
            ..HookTaskBatcher::default()
        };
        let mut now = Instant(0);
        while !batcher.due_channels.is_empty() {
            now = batcher.next_slice_at + Duration::from_millis(3);
            let count = batcher.take_due_count(now);
            assert!((1..=11).contains(&count), "{count} channels with 25 messages each");
            batcher.due_channels.truncate(batcher.due_channels.len().saturating_sub(count));
        }
        assert!((round * 8 / 10..round).contains(&now.since(Instant(0))));
    }
}
