//! Serves one feed at one shard: finds its debts, reads their items, and makes calls of them. [`super::outcome`] has how calls end.

use super::account::{Accounts, Source, bytes_of, items_of};
use super::backoff::Backoff;
use super::ledger::Ledger;
use super::scan::Scan;
use crate::api::hooks::{Asked, FeedState, HookCall, Item};
use crate::config::FeedConfig;
use crate::ctx::{Ctx, RunKey};
use crate::error::{Refusal, StoreFault};
use crate::ids::{FeedKind, HookId, SlotId};
use crate::limits;
use crate::mail::{Question, ReadAnswer, ReadJob, Reader, Want};
use crate::map::BTreeMap;
use crate::mutants::Mutant;
use crate::note::Note;
use crate::store::Found;
use crate::store::hooks::{Cause, Debt, Subject};
use crate::store::keys::{self, table};
use crate::store::rows::Format;
use crate::tables::hooks::Change;
use crate::time::Instant;
use crate::user::Users;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_proto::Text;

/// A call without an answer.
#[derive(Clone, Debug)]
pub(super) struct Call {
    /// Accounts, and how many of their first items it has.
    pub parts: Vec<(u64, usize)>,
    pub began: Instant,
    /// When the receiver had last accepted something then.
    pub accepted_at: Instant,
    /// It has a suspect, and goes beside the others.
    pub trial: bool,
}

/// A read of a log without an answer.
#[derive(Clone, Copy, Debug)]
struct Read {
    account: u64,
    items: usize,
    began: Instant,
    trial: bool,
}

/// See the module.
#[derive(Clone, Debug)]
pub(super) struct Courier {
    pub config: FeedConfig,
    /// Its feed is in the configuration.
    pub on: bool,
    pub accounts: Accounts,
    pub backoff: Backoff,
    pub calls: BTreeMap<HookId, Call>,
    /// Why the last call failed; empty if it did not.
    pub error: Text,
    pub began: Instant,
    /// When other shards may hear again that the receiver accepts.
    pub news_at: Instant,
    reads: BTreeMap<u64, Read>,
    next_read: u64,
    /// The newest account was read since the last call: see [`Backoff::newest_first`].
    has_newest: bool,
    /// A call had many stored messages: until then the next one waits to be full.
    filling_until: Instant,
    debts: Scan,
    /// For connections that ended with an earlier leader.
    reported: Scan,
}

impl Courier {
    pub fn new(ctx: &Ctx, config: &FeedConfig) -> Self {
        Self {
            config: config.clone(),
            on: true,
            accounts: Accounts::default(),
            backoff: Backoff::default(),
            calls: BTreeMap::new(),
            error: Text::EMPTY,
            began: ctx.now.mono,
            news_at: ctx.now.mono,
            reads: BTreeMap::new(),
            next_read: 0,
            has_newest: false,
            filling_until: ctx.now.mono,
            debts: Scan::default(),
            reported: Scan::default(),
        }
    }

    pub fn on_won(&mut self, ctx: &Ctx, ledger: &mut Ledger, users: &Users, slot: SlotId) {
        self.debts.want(slot);
        if users.is_rebuilt(slot) {
            self.on_rebuilt(ctx, ledger, users, slot);
        }
    }

    /// Those who are there are recorded first, so that only the others count as ended with the earlier leader.
    pub fn on_rebuilt(&mut self, ctx: &Ctx, ledger: &mut Ledger, users: &Users, slot: SlotId) {
        if self.config.feed.kind == FeedKind::Status {
            for uid in users.uids().filter(|uid| ctx.home(uid).slot == slot) {
                if ctx.mutant(Mutant::GoneAndBackAtFailover) {
                    ledger.status(ctx, self.config.feed.to, uid.clone(), None);
                }
                let conns = users.presences(uid).map(|p| (p.conn, p.device_flag)).collect();
                ledger.present(ctx, self.config.feed.to, uid.clone(), conns);
            }
            if ctx.mutant(Mutant::OnlineAfterCrash) {
                return;
            }
            self.reported.want(slot);
        }
    }

    pub fn on_lost(&mut self, slot: SlotId) {
        self.debts.on_lost(slot);
        self.reported.on_lost(slot);
        self.accounts.on_lost(slot);
    }

    /// A slot that is led here applied a change of a debt.
    pub fn on_debt(&mut self, ctx: &Ctx, slot: SlotId, key: Bytes, debt: Option<Debt>) {
        self.debts.on_changed(&key);
        // Half of the room is for those that wait on disk, or new ones would always be first.
        if debt.is_some() && 2 * self.accounts.weight() >= ctx.config.pages.debts as usize && !self.accounts.has(&key) {
            return self.debts.want(slot);
        }
        self.accounts.set(ctx, slot, key, debt);
    }

    pub fn on_rows(&mut self, ctx: &mut Ctx, ledger: &mut Ledger, of: u8, found: Option<Vec<Found>>) {
        let scan = if of == table::DEBT { &mut self.debts } else { &mut self.reported };
        let Some((slot, rows)) = scan.on_page(ctx, found) else { return };
        for (key, row) in rows {
            if of == table::REPORTED {
                keys::hook::parse_reported(&key)
                    .into_iter()
                    .for_each(|uid| ledger.status(ctx, self.config.feed.to, uid, None));
            } else if !self.accounts.has(&key) {
                match Debt::decode(&row) {
                    Ok(debt) => self.accounts.set(ctx, slot, key, Some(debt)),
                    Err(_) => ctx.note(Note::StoreFailed { fault: StoreFault::Corrupt }),
                }
            }
        }
    }

    /// A process that stops begins no more calls, but tells a receiver that is well that its connections have ended.
    fn works_while_stopping(&self) -> bool {
        self.on && self.config.feed.kind == FeedKind::Status && self.error.is_empty()
    }

    /// After a run nothing is left for a receiver that is well, unless a call is under way.
    pub fn has_stopped(&self) -> bool {
        self.calls.is_empty()
    }

    /// Does what is due, and returns when more is.
    pub fn run(&mut self, ctx: &mut Ctx, ledger: &mut Ledger, stopping: bool) -> Instant {
        let (now, feed) = (ctx.now.mono, self.config.feed);
        while let Some(id) = self.calls.keys().next().copied().filter(|_| self.call_deadline() <= now) {
            self.on_answer(ctx, ledger, id, &super::NO_ANSWER);
        }
        while let Some(read) = self.reads.first_entry().filter(|read| read.get().began + limits::CALL <= now) {
            self.accounts.rest(read.remove().account, now + limits::READ_RETRY);
        }
        let mut next = self.accounts.on_time(now);
        if self.on && (!stopping || self.works_while_stopping()) {
            if self.accounts.weight() < ctx.config.pages.debts as usize {
                next = next.min(self.debts.step(ctx, feed, table::DEBT));
            }
            if !self.reported.is_done() && ledger.under_way() < limits::HOOK_ROWS {
                next = next.min(self.reported.step(ctx, feed, table::REPORTED));
            }
            if self.lacks_system_accounts(ctx) {
                ctx.wait_lease(RunKey::Feeds);
            } else {
                next = next.min(self.try_suspect(ctx, ledger)).min(self.make_calls(ctx, ledger));
            }
        }
        // A read is slow after the first of these times, and given up after the second.
        let ends = self.reads.values().flat_map(|read| [read.began + limits::READ_RETRY, read.began + limits::CALL]);
        let read = ends.filter(|at| *at > now).min().unwrap_or(Instant::NEVER);
        next.min(read).min(self.call_deadline())
    }

    /// Bots are not told what system accounts wrote, and arrears may be owed before the shard has heard who these are.
    fn lacks_system_accounts(&self, ctx: &mut Ctx) -> bool {
        let matters = self.config.bots.is_some() && !self.accounts.all.is_empty();
        let matters = ctx.plant(Mutant::BotsBeforeSystemAccounts, matters, false);
        matters && (ctx.system_uids.is_none() || !ctx.system_holds())
    }

    fn call_deadline(&self) -> Instant {
        self.calls.values().next().map_or(Instant::NEVER, |call| call.began + self.config.timeout)
    }

    /// One suspect at a time is tried again, alone.
    fn try_suspect(&mut self, ctx: &mut Ctx, ledger: &mut Ledger) -> Instant {
        while let Some(number) = self.accounts.suspects.front().copied() {
            if self.calls.values().any(|call| call.trial) || self.reads.values().any(|read| read.trial) {
                break;
            }
            if ctx.now.mono < self.backoff.trials.until {
                return self.backoff.trials.until;
            }
            self.accounts.suspects.pop_front();
            if self.accounts.drop_outdated(number) {
                continue;
            }
            match self.accounts.all.get(&number).and_then(|account| account.items.front()) {
                Some((_, item)) => self.call(ctx, ledger, alloc::vec![(number, 1)], alloc::vec![item.clone()], true),
                None => drop(self.read(ctx, ledger, number)),
            }
        }
        Instant::NEVER
    }

    fn make_calls(&mut self, ctx: &mut Ctx, ledger: &mut Ledger) -> Instant {
        let now = ctx.now.mono;
        if ctx.mutant(Mutant::PoisonBlocksFeed) && self.accounts.all.values().any(|account| account.strikes.is_some()) {
            return Instant::NEVER;
        }
        loop {
            self.read_ahead(ctx, ledger);
            let busy = self.calls.values().filter(|call| !call.trial).count() >= self.backoff.at_once(&self.config);
            if busy || self.accounts.ready.items == 0 {
                return Instant::NEVER;
            }
            if now < self.backoff.calls.until {
                return self.backoff.calls.until;
            }
            if self.backoff.newest_first
                && !core::mem::replace(&mut self.has_newest, true)
                && let Some(number) = self.accounts.urgent.pop_back().or_else(|| self.accounts.due.pop_back())
            {
                self.read(ctx, ledger, number);
            }
            // What is being read may fill the call.
            let full = self.accounts.ready.items >= self.backoff.size(&self.config) && !self.backoff.newest_first;
            let linger = self.reads.values().next().map_or(now, |read| read.began + limits::HOOK_LINGER);
            let fills = now < self.filling_until && self.error.is_empty() && self.accounts.can_wait_for_more();
            let linger = if fills { linger.max(self.filling_until) } else { linger };
            if !full && now < linger {
                return linger;
            }
            self.call_ready(ctx, ledger);
        }
    }

    /// Has items in memory for the calls that come next.
    fn read_ahead(&mut self, ctx: &mut Ctx, ledger: &mut Ledger) {
        let enough = 2 * self.config.batch.max(1) as usize * self.config.calls.max(1) as usize;
        // A channel that does not answer keeps no other from being read.
        let recent = |read: &&Read| ctx.now.mono < read.began + limits::READ_RETRY;
        let mut coming: usize = self.reads.values().filter(recent).map(|read| read.items).sum();
        while self.accounts.ready.items + coming < enough
            && self.accounts.ready.bytes < limits::HOOK_ITEMS_BYTES
            && self.reads.len() < limits::HOOK_READS
            && let Some(number) = self.accounts.next_due()
        {
            coming += self.read(ctx, ledger, number);
        }
    }

    /// Gets the next items of an account. Returns how many are on their way from a log.
    fn read(&mut self, ctx: &mut Ctx, ledger: &mut Ledger, number: u64) -> usize {
        let Some(account) = self.accounts.all.get_mut(&number) else { return 0 };
        account.outdated = false;
        let (trial, owed) = (account.strikes.is_some(), account.owed());
        let items = match &account.source {
            Source::Row { debt: Debt { subject: Subject::Log { channel, generation, .. }, .. }, .. } => {
                let most = if trial || account.damaged > 0 { 1 } else { self.config.batch.max(ctx.config.pages.push) };
                let (from, to) = (account.told + 1, owed.min(account.told + u64::from(most)));
                let items = (to - account.told) as usize;
                self.next_read += 1;
                self.reads.insert(self.next_read, Read { account: number, items, began: ctx.now.mono, trial });
                let back = ctx.here(Reader::Feed { feed: self.config.feed, ticket: self.next_read });
                let want = Want::Log { generation: *generation, from, to };
                let job = ReadJob { back, channel: channel.clone(), want, events: false, viewer: Text::EMPTY };
                ctx.ask(ctx.home(&channel.id), Question::Read(Box::new(job)));
                return items;
            }
            Source::Row { debt, .. } => items_of(ctx, &self.config, debt, Vec::new()),
            Source::Memory { item, .. } => VecDeque::from([(owed, (**item).clone())]),
        };
        self.on_items(ctx, ledger, number, items, owed);
        0
    }

    pub fn on_read(&mut self, ctx: &mut Ctx, ledger: &mut Ledger, ticket: u64, answer: ReadAnswer) {
        let Some(Read { account: number, items: asked, .. }) = self.reads.remove(&ticket) else { return };
        let Some(account) = self.accounts.all.get_mut(&number) else { return };
        let Source::Row { debt, .. } = &account.source else { return };
        if answer.result.is_ok() {
            // There are none of a log that was deleted.
            let read_to = answer.records.last().map_or(account.told + asked as u64, |record| record.seq);
            let items = items_of(ctx, &self.config, debt, answer.records);
            return self.on_items(ctx, ledger, number, items, read_to);
        }
        account.damaged += u8::from(answer.result == Err(Refusal::Store(StoreFault::Corrupt)));
        if account.damaged > limits::HOOK_STRIKES {
            let upto = account.told + 1;
            self.give_up(ctx, ledger, number, upto, Cause::Unreadable);
        }
        self.accounts.rest(number, ctx.now.mono + limits::READ_RETRY);
    }

    fn on_items(
        &mut self,
        ctx: &Ctx,
        ledger: &mut Ledger,
        number: u64,
        mut items: VecDeque<(u64, Item)>,
        read_to: u64,
    ) {
        let Some(account) = self.accounts.all.get_mut(&number) else { return };
        while items.pop_front_if(|(place, _)| *place <= account.told).is_some() {}
        (account.items, account.read_to, account.damaged) = (items, read_to, 0);
        // Places of which there is nothing to tell.
        let upto = account.take(0);
        account.advance(ctx, ledger, upto);
        if account.strikes.is_some() && !account.items.is_empty() {
            return self.accounts.suspects.push_front(number);
        }
        self.accounts.file(number);
    }

    /// One call of what is ready.
    fn call_ready(&mut self, ctx: &mut Ctx, ledger: &mut Ledger) {
        let size = self.backoff.size(&self.config);
        let (mut parts, mut items, mut bytes) =
            (Vec::new(), Vec::with_capacity(size.min(self.accounts.ready.items)), 0);
        while items.len() < size
            && bytes <= limits::HOOK_CALL_BYTES
            && let Some(number) = self.accounts.ready.pop(self.backoff.newest_first)
        {
            if self.accounts.drop_outdated(number) {
                continue;
            }
            let Some(account) = self.accounts.all.get(&number) else { continue };
            let before = items.len();
            for (_, item) in account.items.iter().take(size - before) {
                bytes += bytes_of(item);
                if bytes > limits::HOOK_CALL_BYTES && !items.is_empty() {
                    break;
                }
                items.push(item.clone());
            }
            match items.len() - before {
                0 => self.accounts.ready.push(number, account, true),
                count => parts.push((number, count)),
            }
        }
        if self.config.feed.kind == FeedKind::Stored && items.len() >= limits::HOOK_BATCH as usize {
            self.filling_until = ctx.now.mono + limits::HOOK_FILL;
        }
        if !items.is_empty() {
            self.has_newest = false;
            self.call(ctx, ledger, parts, items, false);
        }
    }

    fn call(&mut self, ctx: &mut Ctx, ledger: &mut Ledger, parts: Vec<(u64, usize)>, items: Vec<Item>, trial: bool) {
        for (number, count) in &parts {
            let account = self.accounts.all.get_mut(number).expect("its items were just taken");
            debug_assert!(!account.in_call && *count > 0, "two calls with items of one debt may arrive in any order");
            debug_assert!(!account.awaits_letter(), "the next leader would tell what was given up after these items");
            account.in_call = true;
            if ctx.mutant(Mutant::CursorBeforeAnswer) {
                account.record(ctx, ledger, |name| Change::Told { name, upto: account.items[count - 1].0 });
            }
        }
        let feed = self.config.feed;
        let id = ctx.call_out(HookCall { to: feed.to, within: self.config.timeout, what: Asked::Tell { feed, items } });
        self.accounts.counts.calls += 1;
        self.calls.insert(id, Call { parts, began: ctx.now.mono, accepted_at: self.backoff.accepted_at, trial });
    }

    pub fn state(&self) -> FeedState {
        let waiting = self.accounts.all.values().map(|account| account.owed().saturating_sub(account.told)).sum();
        let (more, counts) = (!self.debts.is_done(), self.accounts.counts);
        FeedState { feed: self.config.feed, waiting, more, counts, error: self.error.clone() }
    }

    /// Nothing, when all is paid.
    pub fn under_way(&self) -> usize {
        let scans = usize::from(!self.debts.is_done() || !self.reported.is_done());
        self.accounts.all.len().max(self.accounts.weight()) + self.calls.len() + scans
    }
}
