//! The debts of one feed in memory. An account is at one place at a time, and in at most one call: that keeps the order of its items.
//!
//! ```text
//! idle ─► due ─► being read ─► ready ─► in a call ─► accepted: idle, due or ready;  failed with others: ready
//!                    ▲                      │ failed alone
//!                suspects ◄── resting ◄─────┴─► given up: idle until the dead letter is recorded
//! ```

use super::ledger::Ledger;
use super::offline;
use crate::api::hooks::{FeedCounts, Item};
use crate::config::FeedConfig;
use crate::ctx::Ctx;
use crate::ids::{ChannelKey, FeedKind, SlotId};
use crate::limits;
use crate::map::{BTreeMap, BTreeSet};
use crate::store::hooks::{Absent, Debt, Subject};
use crate::store::{Record, keys};
use crate::tables::hooks::Change;
use crate::time::Instant;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use bytes::Bytes;

/// What a receiver is told of a debt, with the place of each. `records` are those of its log that were read.
pub fn items_of(ctx: &Ctx, config: &FeedConfig, debt: &Debt, records: Vec<Record>) -> VecDeque<(u64, Item)> {
    match &debt.subject {
        Subject::Log { channel, absent, .. } => {
            let item = |record: Record| match debt.feed.kind {
                FeedKind::Offline => Some((record.seq, offline::item(ctx, config, channel, &record, absent)?)),
                _ => config.takes(&record).then(|| (record.seq, Item::Stored { channel: channel.clone(), record })),
            };
            let mut items = VecDeque::with_capacity(records.len());
            items.extend(records.into_iter().filter_map(item));
            items
        }
        Subject::Status { uid, lines } => {
            (debt.told + 1..).zip(lines.iter().map(|line| Item::Status { uid: uid.clone(), line: *line })).collect()
        }
        Subject::Stream(stream) => VecDeque::from([(debt.owed, Item::Stream(stream.clone()))]),
    }
}

/// In memory or in a call, about.
pub(super) fn bytes_of(item: &Item) -> usize {
    limits::ENTRY_OVERHEAD
        + match item {
            Item::Stored { record, .. } => record.size(),
            Item::Offline { record, to, .. } => record.size() + to.iter().map(Absent::bytes).sum::<usize>(),
            Item::Status { .. } => 0,
            Item::Stream(stream) => stream.bytes(),
        }
}

/// Where the items of an account come from.
#[derive(Clone, Debug)]
pub(super) enum Source {
    /// The row as it was last applied.
    Row { slot: SlotId, key: Bytes, debt: Debt },
    /// One item that is not stored, at place 1.
    Memory { item: Box<Item>, until: Instant },
}

/// One debt, and how far paying it has come.
#[derive(Clone, Debug)]
pub(super) struct Account {
    pub source: Source,
    /// Ahead of the row's until that is recorded.
    pub told: u64,
    /// The last place that was given up. Until the row says so too, nothing behind it is told: whoever leads next would find it still
    /// owed, and tell it after later ones.
    pub given_up: u64,
    /// What there is to tell of the places up to `read_to`.
    pub items: VecDeque<(u64, Item)>,
    pub read_to: u64,
    /// Its first item is a suspect: it failed alone, and so often after the receiver had accepted something else.
    pub strikes: Option<u8>,
    /// The place that they are of. Later status lines can push a suspect out, also during its call.
    suspect: u64,
    /// What the receiver accepted before this says nothing about it.
    pub failed_at: Instant,
    /// Reads in a row that found damage.
    pub damaged: u8,
    pub in_call: bool,
    /// Some of its items may have been deleted since they were read.
    pub outdated: bool,
    idle: bool,
    /// Its part of `Accounts::weights`.
    weights: [usize; 2],
}

impl Account {
    pub const fn owed(&self) -> u64 {
        if let Source::Row { debt, .. } = &self.source { debt.owed } else { 1 }
    }

    /// See [`Self::given_up`].
    pub const fn awaits_letter(&self) -> bool {
        matches!(&self.source, Source::Row { debt, .. } if debt.told < self.given_up)
    }

    /// Its first `count` items are done with. Returns the last place that is done with them.
    pub fn take(&mut self, count: usize) -> u64 {
        self.items.drain(..count);
        self.items.front().map_or(self.read_to, |(place, _)| place - 1)
    }

    /// Its first item failed alone; `counts`: after the receiver had accepted something else.
    pub fn strike(&mut self, counts: bool) {
        debug_assert!(!self.items.is_empty(), "items stay in memory during their call");
        let place = self.items.front().map_or(0, |(place, _)| *place);
        let before = self.strikes.filter(|_| self.suspect == place).unwrap_or(0);
        (self.suspect, self.strikes) = (place, Some(before + u8::from(counts)));
    }

    /// Places up to this one are owed no more.
    pub fn advance(&mut self, ctx: &Ctx, ledger: &mut Ledger, upto: u64) {
        if upto > self.told {
            self.record(ctx, ledger, |name| Change::Told { name, upto });
            (self.told, self.strikes) = (upto, None);
        }
    }

    /// Changes its row, if it has one.
    pub fn record(&self, ctx: &Ctx, ledger: &mut Ledger, change: impl FnOnce(Bytes) -> Change) {
        if let Source::Row { slot, key, .. } = &self.source {
            ledger.add(ctx, *slot, change(keys::hook::debt_name(key)), limits::HOOK_LINGER);
        }
    }
}

/// Accounts whose items are in memory.
#[derive(Clone, Debug, Default)]
pub(super) struct Ready {
    /// Number of the account, of its items, and of their bytes.
    queue: VecDeque<(u64, usize, usize)>,
    pub items: usize,
    pub bytes: usize,
}

impl Ready {
    pub fn push(&mut self, number: u64, account: &Account, first: bool) {
        let entry = (number, account.items.len(), account.items.iter().map(|(_, item)| bytes_of(item)).sum::<usize>());
        (self.items, self.bytes) = (self.items + entry.1, self.bytes + entry.2);
        if first { self.queue.push_front(entry) } else { self.queue.push_back(entry) }
    }

    pub fn pop(&mut self, newest: bool) -> Option<u64> {
        let (number, items, bytes) = if newest { self.queue.pop_back() } else { self.queue.pop_front() }?;
        (self.items, self.bytes) = (self.items - items, self.bytes - bytes);
        Some(number)
    }
}

/// See the module. Queues may name accounts that have gone: no number is used twice.
#[derive(Clone, Debug, Default)]
pub(super) struct Accounts {
    pub all: BTreeMap<u64, Box<Account>>,
    by_key: BTreeMap<Bytes, u64>,
    next: u64,
    /// The room that rows take, in debts: ordinary ones, and those with a suspect.
    weights: [usize; 2],
    pub due: VecDeque<u64>,
    /// Due, and not stored: a call that rings must not wait behind a backlog.
    pub urgent: VecDeque<u64>,
    urgent_was_last: bool,
    pub ready: Ready,
    resting: BTreeSet<(Instant, u64)>,
    pub suspects: VecDeque<u64>,
    /// Those that are not stored, by their end; and their bytes.
    transient: BTreeSet<(Instant, u64)>,
    transient_bytes: usize,
    pub counts: FeedCounts,
}

impl Accounts {
    pub fn has(&self, key: &Bytes) -> bool {
        self.by_key.contains_key(key)
    }

    /// The room that is taken. Suspects have some of their own, or a few could keep all others out.
    pub const fn weight(&self) -> usize {
        self.weights[0] + self.weights[1].saturating_sub(limits::DEBTS_MAX)
    }

    /// What is ready makes a small call, and none of its accounts has more to read, which it does only after that call.
    pub fn can_wait_for_more(&self) -> bool {
        let mut ready = self.ready.queue.iter().filter_map(|(number, ..)| self.all.get(number));
        self.ready.items < limits::HOOK_BATCH as usize && ready.all(|account| account.read_to >= account.owed())
    }

    /// The next one to read. What is stored and what is not take turns.
    pub fn next_due(&mut self) -> Option<u64> {
        self.urgent_was_last = !self.urgent.is_empty() && (!self.urgent_was_last || self.due.is_empty());
        if self.urgent_was_last { self.urgent.pop_front() } else { self.due.pop_front() }
    }

    fn open(&mut self, ctx: &Ctx, source: Source, told: u64) -> u64 {
        self.next += 1;
        let (items, failed_at) = (VecDeque::new(), ctx.now.mono);
        let account = Account {
            source,
            told,
            given_up: 0,
            items,
            read_to: told,
            strikes: None,
            suspect: 0,
            failed_at,
            damaged: 0,
            in_call: false,
            outdated: false,
            idle: true,
            weights: [0; 2],
        };
        self.all.insert(self.next, Box::new(account));
        self.file(self.next);
        self.next
    }

    /// A row as it is now; `None`: it has gone.
    pub fn set(&mut self, ctx: &Ctx, slot: SlotId, key: Bytes, debt: Option<Debt>) {
        match (self.by_key.get(&key).copied(), debt) {
            (None, None) => {}
            (Some(number), None) => self.close(number),
            (None, Some(debt)) => {
                let told = debt.told;
                let number = self.open(ctx, Source::Row { slot, key: key.clone(), debt }, told);
                self.by_key.insert(key, number);
            }
            (Some(number), Some(debt)) => {
                let Some(account) = self.all.get_mut(&number) else { return };
                // Status lines that later ones pushed out.
                self.counts.lost += debt.told.saturating_sub(account.told);
                account.told = account.told.max(debt.told);
                account.source = Source::Row { slot, key, debt };
                if account.idle {
                    self.file(number);
                }
            }
        }
    }

    pub fn add_transient(&mut self, ctx: &Ctx, item: Item) {
        if self.transient_bytes + bytes_of(&item) > limits::TRANSIENT_BYTES {
            self.counts.lost += 1;
            return;
        }
        self.transient_bytes += bytes_of(&item);
        let until = ctx.now.mono + limits::TRANSIENT_HORIZON;
        let number = self.open(ctx, Source::Memory { item: Box::new(item), until }, 0);
        self.transient.insert((until, number));
    }

    fn close(&mut self, number: u64) {
        let Some(account) = self.all.remove(&number) else { return };
        self.weights = [0, 1].map(|of| self.weights[of] - account.weights[of]);
        match account.source {
            Source::Row { key, .. } => drop(self.by_key.remove(&key)),
            Source::Memory { item, until } => {
                self.transient.remove(&(until, number));
                self.transient_bytes -= bytes_of(&item);
            }
        }
    }

    pub fn on_lost(&mut self, lost: SlotId) {
        let of_slot = |account: &Account| matches!(account.source, Source::Row { slot, .. } if slot == lost);
        let numbers: Vec<u64> = self.all.iter().filter(|(_, account)| of_slot(account)).map(|(n, _)| *n).collect();
        numbers.into_iter().for_each(|number| self.close(number));
    }

    /// Messages of this channel were deleted.
    pub fn outdate(&mut self, key: &ChannelKey) {
        for account in self.all.values_mut() {
            if let Source::Row { debt: Debt { subject: Subject::Log { channel, .. }, .. }, .. } = &account.source {
                account.outdated |= channel == key;
            }
        }
    }

    /// Of an account that is nowhere. True: its items are to be read again, and it is filed for that.
    pub fn drop_outdated(&mut self, number: u64) -> bool {
        let Some(account) = self.all.get_mut(&number).filter(|a| a.outdated && !a.items.is_empty()) else {
            return false;
        };
        account.items = VecDeque::new();
        self.file(number);
        true
    }

    /// An account that is nowhere goes where it belongs.
    pub fn file(&mut self, number: u64) {
        let Some(account) = self.all.get_mut(&number) else { return };
        let before = core::mem::take(&mut account.weights);
        if let Source::Row { debt, .. } = &account.source {
            account.weights[usize::from(account.strikes.is_some())] = 1 + debt.bytes() / limits::DEBT_BYTES;
        }
        self.weights = [0, 1].map(|of| self.weights[of] + account.weights[of] - before[of]);
        let awaits_letter = account.awaits_letter();
        if awaits_letter {
            account.items = VecDeque::new();
        }
        account.idle = awaits_letter || (account.items.is_empty() && account.told >= account.owed());
        match account.source {
            Source::Memory { .. } if account.idle => self.close(number),
            Source::Row { .. } if account.idle => {}
            _ if account.strikes.is_some() => self.suspects.push_back(number),
            _ if !account.items.is_empty() => self.ready.push(number, account, false),
            Source::Memory { .. } => self.urgent.push_back(number),
            Source::Row { .. } => self.due.push_back(number),
        }
    }

    /// It is left alone for a while, and holds no items meanwhile.
    pub fn rest(&mut self, number: u64, until: Instant) {
        if let Some(account) = self.all.get_mut(&number) {
            account.items = VecDeque::new();
            self.resting.insert((until, number));
        }
    }

    /// Ends rests, and gives up what is not stored, as far as it is time. Returns when there is more of that.
    pub fn on_time(&mut self, now: Instant) -> Instant {
        while let Some((_, number)) = self.resting.first().copied().filter(|(at, _)| *at <= now) {
            self.resting.pop_first();
            self.file(number);
        }
        let mut next = self.resting.first().map_or(Instant::NEVER, |(at, _)| *at);
        while let Some((until, number)) = self.transient.first().copied() {
            if until > now {
                next = next.min(until);
                break;
            }
            self.transient.pop_first();
            // Of one in a call its answer decides.
            if self.all.get(&number).is_some_and(|account| !account.in_call) {
                self.counts.lost += 1;
                self.close(number);
            }
        }
        // In an outage nobody else takes them out.
        while self.urgent.pop_front_if(|number| !self.all.contains_key(number)).is_some() {}
        next
    }
}
