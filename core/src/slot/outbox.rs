//! The outbox between slots: what a change of a channel's lists owes to the slots of its users (semantics 6.2.8).
//!
//! The rows that say so are written with the change, and go once every slot has committed its part: a crash in between repeats
//! what is idempotent by version. Only the leader of the channel's slot works on them.

use super::slots::{Slots, Waiter};
use crate::ctx::{Ctx, LoadWaiter, Timer};
use crate::ids::{Address, ChannelKey, SlotId, channel, channel_type, slot_of};
use crate::limits;
use crate::mail::{Answer, MembershipsDue, OwedPart, Question};
use crate::map::BTreeMap;
use crate::mutants::Mutant;
use crate::reclaim::note_unread;
use crate::store::lists::{Join, Owed};
use crate::store::rows::Format;
use crate::store::{Family, Found, Query, keys};
use crate::tables::lists::ListCommand;
use crate::tables::user::UserCommand;
use crate::tables::{Command, Outcome};
use crate::time::Instant;
use alloc::boxed::Box;
use alloc::vec::Vec;
use wukong_proto::Text;

/// Users of one slot.
#[derive(Clone, Debug)]
struct Part {
    slot: SlotId,
    channel: ChannelKey,
    uids: Vec<Text>,
    state: State,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Due,
    Asked,
    Recorded,
}

#[derive(Clone, Debug)]
struct Entry {
    owed: Box<Owed>,
    /// Empty until it is worked on.
    parts: Vec<Part>,
    since: Instant,
    /// Calls that are answered once it is paid.
    calls: Vec<u64>,
}

/// What this shard's slots owe, by slot and index of the command.
#[derive(Clone, Debug)]
pub struct Outbox {
    entries: BTreeMap<(SlotId, u64), Entry>,
    /// Entries worked on.
    open: usize,
    /// Whose entry was begun last.
    turn: SlotId,
    /// Slots of which not everything was read: from which command on.
    unread: BTreeMap<SlotId, u64>,
    timer_at: Instant,
    /// The process stops: an entry that is paid no longer begins the next one, so that the disk comes to rest between two ticks of the
    /// timer. The rest is there for the next process.
    stopping: bool,
    /// Calls that need not wait any more.
    pub answered: Vec<u64>,
}

impl Default for Outbox {
    fn default() -> Self {
        Self {
            entries: BTreeMap::new(),
            open: 0,
            turn: SlotId(0),
            unread: BTreeMap::new(),
            timer_at: Instant::NEVER,
            stopping: false,
            answered: Vec::new(),
        }
    }
}

impl Outbox {
    /// Entries that are not paid.
    #[must_use]
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Of these, how many count as worked on.
    #[must_use]
    pub const fn open(&self) -> usize {
        self.open
    }

    /// A command was applied that owes rows.
    pub fn add(&mut self, ctx: &mut Ctx, slots: &Slots, slot: SlotId, index: u64, owed: Box<Owed>) {
        if !slots.leads(slot) {
            return;
        }
        let since = ctx.now.mono;
        let entry = Entry { owed, parts: Vec::new(), since, calls: Vec::new() };
        self.entries.entry((slot, index)).or_insert(entry);
        self.work(ctx);
    }

    /// The call is answered once these are paid, or after `limits::OUTBOX_WAIT`. False: they are paid already.
    pub fn wait(&mut self, slot: SlotId, index: u64, call: u64) -> bool {
        let entry = self.entries.get_mut(&(slot, index));
        entry.map(|e| e.calls.push(call)).is_some()
    }

    /// The slot is led here now: what it owes is read.
    pub fn on_won(ctx: &mut Ctx, slot: SlotId) {
        Self::read(ctx, slot, 0);
    }

    fn read(ctx: &mut Ctx, slot: SlotId, from: u64) {
        let range = Query::Range {
            family: Family::Meta,
            from: keys::owed(slot, from),
            to: keys::table_end(slot, keys::table::OWED),
            rows_max: ctx.config.pages.owed,
            bytes_max: limits::OUTBOX_PAGE_BYTES,
            reverse: false,
        };
        ctx.load(LoadWaiter::SlotOwed(slot.0), [range]);
    }

    /// Reads the next page of each slot whose last one is paid, whatever was added since; only those from command `least` on.
    fn read_on(&mut self, ctx: &mut Ctx, least: u64) {
        let entries = &self.entries;
        self.unread.retain(|slot, from| {
            let due = *from >= least && entries.range((*slot, 0)..(*slot, *from)).next().is_none();
            if due {
                Self::read(ctx, *slot, *from);
            }
            !due
        });
    }

    /// A graceful stop begins.
    pub const fn stop(&mut self) {
        self.stopping = true;
    }

    /// What a slot owes was read; `None` = the store could not.
    pub fn on_found(&mut self, ctx: &mut Ctx, slots: &Slots, slot: SlotId, found: Option<Vec<Found>>) {
        let Ok((rows, more)) = Found::page(found) else {
            self.unread.insert(slot, 0);
            return self.work(ctx);
        };
        if more && let Some(last) = rows.last().and_then(|(key, _)| keys::parse_owed(key)) {
            note_unread(&mut self.unread, slot, last + 1);
        }
        if ctx.mutant(Mutant::OwedSecondPage) {
            self.unread.remove(&slot);
        }
        for (key, row) in rows {
            // A damaged row would have stopped its slot when it was applied; the others of the page are owed all the same.
            if let (Some(index), Ok(owed)) = (keys::parse_owed(&key), Owed::decode(&row)) {
                self.add(ctx, slots, slot, index, Box::new(owed));
            }
        }
    }

    /// The slot is led here no more.
    pub fn on_lost(&mut self, slot: SlotId) {
        self.unread.remove(&slot);
        let lost: Vec<u64> = self.entries.range((slot, 0)..=(slot, u64::MAX)).map(|((_, i), _)| *i).collect();
        for index in lost {
            self.close(slot, index);
        }
    }

    fn close(&mut self, slot: SlotId, index: u64) {
        if let Some(entry) = self.entries.remove(&(slot, index)) {
            self.open -= usize::from(!entry.parts.is_empty());
            self.answered.extend(entry.calls);
        }
    }

    /// The oldest entry that waits, of the next slot that has any: a busy slot must not keep the others waiting.
    fn next_in_turn(&self) -> Option<(SlotId, u64)> {
        let behind = (self.turn, u64::MAX);
        let mut round = self.entries.range(behind..).chain(self.entries.range(..behind));
        round.find(|(_, entry)| entry.parts.is_empty()).map(|(key, _)| *key)
    }

    /// Begins entries, as far as there is room.
    fn work(&mut self, ctx: &mut Ctx) {
        while self.open < ctx.config.pages.owed_open as usize
            && let Some((slot, index)) = self.next_in_turn()
        {
            (self.open, self.turn) = (self.open + 1, slot);
            let entry = self.entries.get_mut(&(slot, index)).expect("just found");
            entry.parts = parts(ctx, &entry.owed);
            for part in 0..entry.parts.len() {
                ask(ctx, slot, index, entry, part);
            }
        }
        if self.timer_at == Instant::NEVER && !(self.entries.is_empty() && self.unread.is_empty()) {
            let at = ctx.now.mono + limits::OUTBOX_RETRY;
            ctx.arm(Timer::Outbox, &mut self.timer_at, at);
        }
    }

    /// Parts that were refused are asked for again; calls that waited long enough are let go.
    pub fn on_timer(&mut self, ctx: &mut Ctx) {
        self.timer_at = Instant::NEVER;
        self.read_on(ctx, 0);
        let now = ctx.now.mono;
        for ((slot, index), entry) in &mut self.entries {
            if now >= entry.since + limits::OUTBOX_WAIT {
                self.answered.append(&mut entry.calls);
            }
            for part in 0..entry.parts.len() {
                if entry.parts[part].state == State::Due {
                    ask(ctx, *slot, *index, entry, part);
                }
            }
        }
        self.work(ctx);
    }

    /// A slot of users committed its part, or may not have.
    pub fn on_answer(&mut self, ctx: &mut Ctx, slots: &mut Slots, owed: OwedPart, recorded: bool) {
        let OwedPart { slot, index, part } = owed;
        let Some(entry) = self.entries.get_mut(&(slot, index)) else { return };
        // An entry that waits for its turn has no parts: the question was asked when the slot was led here before.
        let Some(part) = entry.parts.get_mut(part as usize) else { return };
        part.state = if recorded { State::Recorded } else { State::Due };
        if entry.parts.iter().all(|p| p.state == State::Recorded) {
            // Should it be lost, the rows are found by the next leader, and paid again.
            let paid = ListCommand::Paid { indexes: alloc::vec![index] };
            if !slots.propose(ctx, slot, Command::Lists(paid), Waiter::Nobody) {
                // There may be no next leader, as when a transfer fails: the timer asks for one part again, which leads back here.
                entry.parts.iter_mut().take(1).for_each(|part| part.state = State::Due);
                return self.answered.append(&mut entry.calls);
            }
            self.close(slot, index);
            ctx.counters.outbox_paid += 1;
            if !self.stopping {
                // What could not be read begins at 0, and waits for the timer.
                self.read_on(ctx, 1);
                self.work(ctx);
            }
        }
    }
}

fn parts(ctx: &Ctx, owed: &Owed) -> Vec<Part> {
    let slot = |uid: &Text| slot_of(uid, ctx.config.slots);
    if owed.channel.kind == channel_type::PERSON {
        // Each has a channel of their own with the person whose list it is.
        let pair = |uid: &Text| ChannelKey { id: channel::compose(uid, &owed.channel.id), kind: owed.channel.kind };
        let part = |u: &Text| Part { slot: slot(u), channel: pair(u), uids: alloc::vec![u.clone()], state: State::Due };
        return owed.uids.iter().map(part).collect();
    }
    let mut by_slot: BTreeMap<SlotId, Vec<Text>> = BTreeMap::new();
    for uid in &owed.uids {
        by_slot.entry(slot(uid)).or_default().push(uid.clone());
    }
    let part = |(slot, uids)| Part { slot, channel: owed.channel.clone(), uids, state: State::Due };
    by_slot.into_iter().map(part).collect()
}

fn ask(ctx: &mut Ctx, slot: SlotId, index: u64, entry: &mut Entry, part: usize) {
    let p = &mut entry.parts[part];
    p.state = State::Asked;
    let due = MembershipsDue {
        back: ctx.here(OwedPart { slot, index, part: part as u32 }),
        slot: p.slot,
        channel: p.channel.clone(),
        join: entry.owed.join,
        uids: p.uids.clone(),
    };
    ctx.ask(ctx.home_of(p.slot), Question::Memberships(Box::new(due)));
}

/// Rows that are due in a slot of users: it records them, or says that it cannot.
pub fn on_due(ctx: &mut Ctx, slots: &mut Slots, due: MembershipsDue) {
    let MembershipsDue { back, slot, channel, join, uids } = due;
    let now_ms = ctx.now.wall.0;
    if ctx.mutant(Mutant::OutboxPaidBeforeCommit) {
        on_recorded(ctx, back, &Outcome::Done);
    }
    let join = ctx.plant(Mutant::JoinForgetsLast, join, Join { last: 0, ..join });
    let command = UserCommand::Memberships { channel, version: back.who.index, join, now_ms, uids };
    if !slots.propose(ctx, slot, Command::User(command), Waiter::Owed(back)) {
        on_recorded(ctx, back, &Outcome::Stale);
    }
}

/// They are committed, or perhaps not.
pub fn on_recorded(ctx: &mut Ctx, back: Address<OwedPart>, outcome: &Outcome) {
    ctx.answer(back.shard, Answer::Memberships { owed: back.who, recorded: *outcome == Outcome::Done });
}
