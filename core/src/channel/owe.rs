//! What a channel owes to receivers becomes rows of its slot before `distributed` moves (docs/hooks.md). So what a crash finds
//! unrecorded is among the arrears, and is owed then. No SENDACK and no RECV waits for this, and none of it for a receiver.

use super::recent::Numbers;
use super::{Channel, Channels};
use crate::ctx::{Ctx, Timer};
use crate::ids::{Feed, FeedKind, SlotId};
use crate::limits;
use crate::map::BTreeMap;
use crate::mutants::Mutant;
use crate::raft::group::Report;
use crate::slot::{Slots, Waiter};
use crate::store::hooks::{Debt, Subject};
use crate::tables::hooks::{Change, HookCommand};
use crate::tables::{Command, Outcome};
use crate::time::Instant;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::time::Duration;

/// What one leader has handed on and not recorded.
#[derive(Clone, Debug, Default)]
pub(super) struct Owing {
    /// The last seq that all push queues have accepted.
    accepted: u64,
    pub recent: Numbers,
    /// Debts of `Offline` feeds, in the order of their seqs.
    absences: VecDeque<Change>,
    /// The number of the command that is under way for it.
    recording: Option<u64>,
    /// Its stored messages have gathered long enough.
    due: bool,
    /// It is in `Debtors::gathering`, and in `Debtors::soon`.
    gathering: bool,
    soon: bool,
}

impl Owing {
    /// Pushes wait until the disk has caught up.
    pub fn is_full(&self) -> bool {
        self.absences.len() >= limits::ABSENCES_MAX
    }

    /// Puts the channel on the list that it belongs on, if it has anything above `distributed`.
    fn list(&mut self, ctx: &mut Ctx, index: u32, distributed: u64) {
        if self.accepted <= distributed {
            self.due = false;
            return;
        }
        if (self.due || !self.absences.is_empty())
            && self.recording.is_none()
            && !core::mem::replace(&mut self.soon, true)
        {
            ctx.debtors.soon.push(index);
        }
        if !self.due && !core::mem::replace(&mut self.gathering, true) {
            ctx.debtors.gathering.push(index);
        }
    }
}

/// A channel's part of a command.
#[derive(Clone, Copy, Debug)]
struct Part {
    index: u32,
    absences: usize,
    /// Where `distributed` moves with it.
    upto: u64,
}

/// A command that is being put together.
#[derive(Debug, Default)]
struct Draft {
    changes: Vec<Change>,
    bytes: usize,
    parts: Vec<Part>,
}

impl Draft {
    fn push(&mut self, change: Change) {
        self.bytes += change.bytes();
        self.changes.push(change);
    }

    const fn is_full(&self) -> bool {
        self.changes.len() >= limits::HOOK_ROWS || self.bytes >= limits::HOOK_ROWS_BYTES
    }
}

/// How a round goes through its channels.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Pace {
    /// Channels that record at once.
    slice: usize,
    pause: Duration,
}

impl Pace {
    /// At least `least` at once, and all within half of the round.
    fn brisk(round: Duration, channels: usize, least: usize) -> Self {
        let turns = round.as_millis().div_ceil(2 * limits::HOOK_LINGER.as_millis()) as usize;
        Self { slice: channels.div_ceil(turns).max(least), pause: limits::HOOK_LINGER }
    }

    /// For a busy shard, with `rate` messages a second. Feeds work as soon as a debt is recorded, and SENDs would queue behind a whole
    /// round's worth of that. So each slice brings a few calls, and they take nine tenths of the round.
    fn even(round: Duration, channels: usize, rate: usize) -> Self {
        let span = round * 9 / 10;
        let slices = rate * round.as_millis() as usize / 1_000 / limits::GATHER_SLICE_MESSAGES;
        let turns = slices.min((span.as_millis() / limits::HOOK_LINGER.as_millis()) as usize).max(1);
        let slice = channels.div_ceil(turns).max(1);
        Self { slice, pause: span / channels.div_ceil(slice).max(1) as u32 }
    }
}

/// When the channels of a shard record, and their commands that are under way.
#[derive(Clone, Debug)]
pub(super) struct Recording {
    /// Not before this are stored messages recorded, and anything at all.
    gather_until: Instant,
    linger_until: Instant,
    /// Channels whose messages have gathered, by slot, and when the next of them record: all in one turn would make SENDs wait.
    ripe: Vec<u32>,
    ripe_at: Instant,
    pace: Pace,
    /// When the round before began, and how many entries the shard had appended then.
    round: (Instant, u64),
    /// The process stops.
    pub hurry: bool,
    commands: BTreeMap<u64, Vec<Part>>,
    next: u64,
    timer_at: Instant,
}

impl Default for Recording {
    fn default() -> Self {
        let (gather_until, linger_until, commands) = (Instant(0), Instant(0), BTreeMap::new());
        Self {
            gather_until,
            linger_until,
            ripe: Vec::new(),
            ripe_at: Instant(0),
            pace: Pace::default(),
            round: (Instant(0), 0),
            hurry: false,
            commands,
            next: 0,
            timer_at: Instant::NEVER,
        }
    }
}

impl Recording {
    /// Says how long the round lasts that begins now, and its pace.
    fn begin_round(&mut self, ctx: &Ctx) {
        let (began, appended) = core::mem::replace(&mut self.round, (ctx.now.mono, ctx.counters.appended_entries));
        let chosen =
            ctx.config.hooks.gather.unwrap_or(limits::HOOK_GATHER).clamp(limits::HOOK_LINGER, limits::HEAD_HINT);
        let rate = u128::from(self.round.1 - appended) * 1_000 / ctx.now.mono.since(began).as_millis().max(1);
        let (channels, rate) = (self.ripe.len(), rate as usize);
        let round = stretched(chosen, channels, rate);
        (self.gather_until, self.ripe_at) = (ctx.now.mono + round, ctx.now.mono);
        self.pace = if round > chosen {
            Pace::even(round, channels, rate)
        } else {
            Pace::brisk(chosen, channels, ctx.config.pages.debtors as usize)
        };
    }

    /// When there is something to propose.
    fn due_at(&self, ctx: &Ctx) -> Instant {
        match (ctx.debtors.soon.is_empty(), self.ripe.is_empty()) {
            (true, true) => Instant::NEVER,
            (true, false) if !self.hurry => self.linger_until.max(self.ripe_at),
            _ => self.linger_until,
        }
    }

    /// How many ripe channels have their turn by now. Turns that a late timer missed are made up for, or the round would end in a burst.
    fn take_turns(&mut self, now: Instant) -> usize {
        let mut count = if self.hurry { self.ripe.len() } else { 0 };
        while self.ripe_at <= now && count < self.ripe.len() {
            (count, self.ripe_at) = (count + self.pace.slice, self.ripe_at + self.pace.pause);
        }
        count
    }
}

/// A round costs each of its channels about as much as a message. So rounds are longer where there are many of both: `channels`, and
/// messages a second.
fn stretched(chosen: Duration, channels: usize, rate: usize) -> Duration {
    let times = (channels / limits::GATHER_CHANNELS).min(rate / limits::GATHER_RATE);
    chosen * times.clamp(1, limits::GATHER_STRETCH_MAX) as u32
}

impl Channel {
    fn stored_feeds<'a>(&'a self, ctx: &'a Ctx) -> impl Iterator<Item = Feed> {
        ctx.config
            .hooks
            .feeds_of(FeedKind::Stored)
            .filter(|config| config.takes_channel(&self.key))
            .map(|config| config.feed)
    }

    /// Every push queue has accepted the messages up to `upto`. `debts`: for those who were absent.
    pub(super) fn handed_on(&mut self, ctx: &mut Ctx, index: u32, upto: u64, debts: Vec<Change>) {
        let behind = self.outgoing.owing.as_ref().is_some_and(|owing| !owing.absences.is_empty());
        let owes = behind || !debts.is_empty() || self.stored_feeds(ctx).next().is_some();
        let Some(group) = self.group.as_mut() else { return };
        if !owes {
            group.distribute(upto);
            // Arrears come with no append that would have the head row follow, and a channel that is read all the time never settles.
            if self.head.hint_at() == Instant::NEVER && self.head.lags(upto) {
                self.head.follow(ctx.now.mono);
                self.arm(ctx, index);
            }
            return;
        }
        let owing = self.outgoing.owing.get_or_insert_default();
        owing.accepted = owing.accepted.max(upto);
        owing.absences.extend(debts);
        owing.list(ctx, index, group.distributed());
        if ctx.mutant(Mutant::DistributedBeforeOwed) {
            // On disk only: without a crash everything is told.
            let mut ahead = group.clone();
            ahead.distribute(upto);
            self.head.write(ctx, self.slot, &self.key, Some(&ahead));
        }
    }

    /// Adds what it has to record now, as far as there is room.
    fn draft(&self, ctx: &Ctx, index: u32, draft: &mut Draft) {
        let Some(owing) = self.outgoing.owing.as_deref() else { return };
        let told = self.distributed();
        let mut part = Part { index, absences: 0, upto: owing.accepted };
        for change in &owing.absences {
            if let (Change::Owe { debt, .. }, true) = (change, draft.is_full()) {
                part.upto = debt.told;
                break;
            }
            draft.push(change.clone());
            part.absences += 1;
        }
        for feed in self.stored_feeds(ctx) {
            if !owing.due || part.upto <= told {
                part.upto = told;
                break;
            }
            let subject =
                Subject::Log { channel: self.key.clone(), generation: self.head.row().generation, absent: Vec::new() };
            let last = true;
            let last = ctx.plant(Mutant::OwedAgainAfterCrash, last, false);
            draft.push(Change::Owe { debt: Debt { feed, told, owed: part.upto, since_ms: 0, subject }, last });
        }
        draft.parts.push(part);
    }

    /// Its slot is led elsewhere, so it cannot go on. A leader of the slot that hears of it takes the channel over, with its arrears.
    pub(super) fn call_slot_leader(&self, ctx: &mut Ctx, slots: &Slots) {
        let leader = slots.leader(self.slot).filter(|leader| *leader != ctx.replica());
        if let (Some(to), Some(group)) = (leader, self.group.as_ref().filter(|group| group.epoch_committed())) {
            ctx.post_report(to, &self.key, self.head.row().generation, Report::Ready { epoch: group.epoch() });
        }
    }
}

impl Channels {
    fn owing(&mut self, index: u32) -> Option<&mut Owing> {
        self.slab.get_mut(index as usize)?.outgoing.owing.as_deref_mut()
    }

    /// The end of this turn sees to what is due.
    pub const fn on_debts_timer(&mut self) {
        self.recording.timer_at = Instant::NEVER;
    }

    /// End of the turn: one command for each slot whose channels have something to record, if it is time. After a quiet while it is at once.
    pub(super) fn record_debts(&mut self, ctx: &mut Ctx, slots: &mut Slots) {
        let now = ctx.now.mono;
        if !ctx.debtors.gathering.is_empty() && (self.recording.hurry || now >= self.recording.gather_until) {
            self.make_due(ctx, usize::MAX);
            let r = &mut self.recording;
            core::mem::swap(&mut r.ripe, &mut ctx.debtors.gathering);
            r.ripe.sort_by_cached_key(|index| self.slab.get(*index as usize).map(|channel| channel.slot));
            r.begin_round(ctx);
        }
        if now >= self.recording.due_at(ctx) {
            self.recording.linger_until = now + limits::HOOK_LINGER;
            let count = self.recording.take_turns(now);
            self.make_due(ctx, count);
            self.propose_debts(ctx, slots);
        }
        let r = &mut self.recording;
        let next = r.due_at(ctx).min(ctx.debtors.gathering.first().map_or(Instant::NEVER, |_| r.gather_until));
        ctx.arm(Timer::Debts, &mut r.timer_at, next);
    }

    /// So many ripe channels record with the next command.
    fn make_due(&mut self, ctx: &mut Ctx, count: usize) {
        let ripe = &mut self.recording.ripe;
        for index in ripe.split_off(ripe.len().saturating_sub(count)) {
            let distributed = self.slab.get(index as usize).map_or(0, Channel::distributed);
            if let Some(owing) = self.owing(index) {
                (owing.gathering, owing.due) = (false, true);
                owing.list(ctx, index, distributed);
            }
        }
    }

    fn propose_debts(&mut self, ctx: &mut Ctx, slots: &mut Slots) {
        let mut drafts: BTreeMap<SlotId, Draft> = BTreeMap::new();
        for index in core::mem::take(&mut ctx.debtors.soon) {
            // The list may name who had this place before.
            if !self.owing(index).is_some_and(|owing| core::mem::take(&mut owing.soon)) {
                continue;
            }
            let channel = &self.slab[index as usize];
            let (slot, draft) = (channel.slot, drafts.entry(channel.slot).or_default());
            channel.draft(ctx, index, draft);
            if draft.is_full() {
                self.propose_draft(ctx, slots, slot, core::mem::take(draft));
            }
        }
        for (slot, draft) in drafts.into_iter().filter(|(_, draft)| !draft.parts.is_empty()) {
            self.propose_draft(ctx, slots, slot, draft);
        }
    }

    fn propose_draft(&mut self, ctx: &mut Ctx, slots: &mut Slots, slot: SlotId, draft: Draft) {
        self.recording.next += 1;
        let number = self.recording.next;
        let command = Command::Hooks(HookCommand { now_ms: ctx.steady_ms(), changes: draft.changes });
        let taken = !ctx.is_disk_behind() && slots.propose(ctx, slot, command, Waiter::Debts { number });
        for part in &draft.parts {
            let Some(owing) = self.owing(part.index) else { continue };
            (owing.recording, owing.due) = (taken.then_some(number), false);
            if !taken && !core::mem::replace(&mut owing.gathering, true) {
                ctx.debtors.gathering.push(part.index);
                self.slab[part.index as usize].call_slot_leader(ctx, slots);
            }
        }
        if taken {
            self.recording.commands.insert(number, draft.parts);
        }
    }

    /// A command of [`Self::record_debts`] has its outcome. If that is unknown it is proposed again, which owes nothing twice.
    pub fn on_debts_recorded(&mut self, ctx: &mut Ctx, number: u64, outcome: &Outcome) {
        for Part { index, absences, upto } in self.recording.commands.remove(&number).unwrap_or_default() {
            let Some(channel) = self.slab.get_mut(index as usize) else { continue };
            let (Some(owing), Some(group)) = (channel.outgoing.owing.as_mut(), channel.group.as_mut()) else {
                continue;
            };
            if owing.recording.take_if(|of| *of == number).is_none() {
                continue;
            }
            let was_full = owing.is_full();
            if *outcome == Outcome::Done {
                owing.absences.drain(..absences);
                group.distribute(upto);
                channel.head.follow(ctx.now.mono);
            }
            owing.list(ctx, index, group.distributed());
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
    fn only_a_busy_shard_with_many_channels_gathers_longer() {
        let ms = |channels, rate| stretched(limits::HOOK_GATHER, channels, rate).as_millis();
        assert_eq!([ms(0, 0), ms(100, 50_000), ms(50_000, 1_999)], [500; 3]);
        assert_eq!([ms(1_000, 2_000), ms(1_000, 5_000), ms(1 << 20, 1 << 20)], [1_000, 2_500, 2_500]);
    }

    #[test]
    fn a_busy_round_is_spread_evenly_and_ends_in_time_although_timers_are_late() {
        let round = Duration::from_millis(2_500);
        let mut r =
            Recording { ripe: (0..1_000).collect(), pace: Pace::even(round, 1_000, 10_000), ..Recording::default() };
        let mut now = Instant(0);
        while !r.ripe.is_empty() {
            now = r.ripe_at + Duration::from_millis(3);
            let count = r.take_turns(now);
            assert!((1..=11).contains(&count), "{count} channels with 25 messages each");
            r.ripe.truncate(r.ripe.len().saturating_sub(count));
        }
        assert!((round * 8 / 10..round).contains(&now.since(Instant(0))));
    }
}
