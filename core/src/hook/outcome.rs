//! What follows from how a call ended: debts are paid, calls are halved, an item becomes a suspect, and at last a dead letter.

use super::account::{Account, Source};
use super::backoff::{Pause, doubled};
use super::courier::{Call, Courier};
use super::ledger::Ledger;
use crate::api::hooks::{HookAnswer, Item};
use crate::ctx::Ctx;
use crate::ids::HookId;
use crate::limits;
use crate::mail::Notice;
use crate::mutants::Mutant;
use crate::note::Note;
use crate::store::hooks::Cause;
use crate::tables::hooks::Change;
use crate::trail::HookOutcome;
use core::time::Duration;
use wukong_proto::Text;

impl Courier {
    pub fn on_answer(&mut self, ctx: &mut Ctx, ledger: &mut Ledger, id: HookId, answer: &HookAnswer) {
        let Some(call) = self.calls.remove(&id) else { return };
        let error = if *answer == HookAnswer::Accepted { Text::EMPTY } else { super::error_of(answer) };
        if error.is_empty() != self.error.is_empty() {
            ctx.note(Note::FeedTurned { feed: self.config.feed, error: error.clone() });
            ctx.debtors.failing.retain(|feed| *feed != self.config.feed);
            ctx.debtors.failing.extend((!error.is_empty()).then_some(self.config.feed));
        }
        self.error = error;
        let outcome = if self.error.is_empty() { HookOutcome::Accepted } else { HookOutcome::Failed };
        let parts = call.parts.iter().filter_map(|(number, count)| Some(first(self.accounts.all.get(number)?, *count)));
        ctx.trail_hook(self.config.feed, outcome, &self.error, parts.flatten());
        match answer {
            HookAnswer::Accepted => self.accepted(ctx, ledger, &call),
            HookAnswer::Unavailable(_) => self.failed(ctx, ledger, &call, false),
            _ => self.failed(ctx, ledger, &call, true),
        }
    }

    fn accepted(&mut self, ctx: &mut Ctx, ledger: &mut Ledger, call: &Call) {
        for (number, count) in call.parts.iter().copied() {
            self.accounts.counts.accepted += count as u64;
            let Some(account) = self.accounts.all.get_mut(&number) else { continue };
            (account.in_call, account.strikes) = (false, None);
            if ctx.mutant(Mutant::BatchRepeatedWhole) && self.backoff.calls.is_failing() && !call.trial {
                self.accounts.file(number);
                continue;
            }
            let upto = account.take(count);
            account.advance(ctx, ledger, upto);
            self.accounts.file(number);
        }
        let (at, me) = (ctx.now.mono, ctx.me());
        self.backoff.accepted(&self.config, at);
        // A suspect may be all that another shard has for this receiver.
        if at >= self.news_at {
            self.news_at = at + limits::HOOK_NEWS;
            for shard in ctx.near_shards().filter(|shard| *shard != me) {
                ctx.tell(shard, Notice::Accepting { feed: self.config.feed, at });
            }
        }
    }

    /// `blamed`: its items may be the cause.
    fn failed(&mut self, ctx: &mut Ctx, ledger: &mut Ledger, call: &Call, blamed: bool) {
        let (now, dead) = (ctx.now.mono, self.accounts.counts.dead);
        let items: usize = call.parts.iter().map(|(_, count)| count).sum();
        self.accounts.counts.failed_calls += 1;
        // Or each try of an outage would read one more debt into memory.
        self.backoff.newest_first &= blamed;
        if blamed && !call.trial {
            self.backoff.halve(items);
        }
        for (number, _) in call.parts.iter().rev() {
            let Some(account) = self.accounts.all.get_mut(number) else { continue };
            account.in_call = false;
            if blamed && items == 1 {
                let others_pass = call.accepted_at > account.failed_at;
                let others_pass = ctx.plant(Mutant::OutageMakesDeadLetters, others_pass, true);
                account.strike(others_pass);
                account.failed_at = now;
            }
            self.after_failure(ctx, ledger, *number);
        }
        let pause = if call.trial { &mut self.backoff.trials } else { &mut self.backoff.calls };
        // Others may be beyond the horizon, too, and each needs a try that fails.
        if self.accounts.counts.dead > dead {
            *pause = Pause::default();
        }
        pause.failed(&self.config, call.began, now);
    }

    fn after_failure(&mut self, ctx: &mut Ctx, ledger: &mut Ledger, number: u64) {
        let (now, horizon) = (ctx.now.mono, self.config.horizon);
        let Some(account) = self.accounts.all.get_mut(&number) else { return };
        let patient = now.since(self.began) < horizon.min(limits::HOOK_PATIENCE);
        let (count, cause) =
            match (beyond(ctx, account, if patient { Duration::MAX } else { horizon }), account.strikes) {
                // First again: the halves of a call are tried before others join them.
                (0, None) => return self.accounts.ready.push(number, account, true),
                (0, Some(strikes)) if strikes < limits::HOOK_STRIKES => {
                    return self
                        .accounts
                        .rest(number, now + doubled(limits::HOOK_SUSPECT_PAUSE, strikes, &self.config));
                }
                (0, Some(_)) => (1, Cause::Rejected),
                (count, _) => (count, Cause::Horizon),
            };
        ctx.trail_hook(self.config.feed, HookOutcome::GivenUp, &self.error, first(account, count));
        let (last, done) = (account.items[count - 1].0, account.take(count));
        self.give_up(ctx, ledger, number, last, cause);
        if let Some(account) = self.accounts.all.get_mut(&number) {
            account.advance(ctx, ledger, done);
        }
        self.accounts.file(number);
    }

    /// Places up to this one are not tried any more: they become a dead letter, or are lost if they are not stored.
    pub fn give_up(&mut self, ctx: &mut Ctx, ledger: &mut Ledger, number: u64, upto: u64, cause: Cause) {
        let Some(account) = self.accounts.all.get_mut(&number) else { return };
        let items = upto.saturating_sub(account.told);
        (account.told, account.strikes, account.damaged) = (account.told + items, None, 0);
        if matches!(account.source, Source::Memory { .. }) {
            self.accounts.counts.lost += items;
            return;
        }
        account.given_up = upto;
        if ctx.mutant(Mutant::DeadLetterNotAwaited) {
            account.given_up = 0;
        }
        if ctx.mutant(Mutant::DeadLetterNotStored) {
            account.record(ctx, ledger, |name| Change::Told { name, upto });
        }
        let damage = Text::from_static("it is damaged on disk: `wukongim check-data` tells more");
        let error = if cause == Cause::Unreadable { damage } else { self.error.clone() };
        account.record(ctx, ledger, |name| Change::Dead { name, upto, cause, at_ms: ctx.now.wall.0, error });
        self.accounts.counts.dead += items;
        ctx.note(Note::DeadLetter { feed: self.config.feed, cause, items });
    }
}

fn first(account: &Account, count: usize) -> impl Iterator<Item = &Item> {
    account.items.iter().take(count).map(|(_, item)| item)
}

/// How many of an account's first items are beyond their horizon.
fn beyond(ctx: &Ctx, account: &Account, horizon: Duration) -> usize {
    let since_ms = match &account.source {
        Source::Row { debt, .. } => debt.since_ms,
        Source::Memory { until, .. } => return usize::from(*until <= ctx.now.mono),
    };
    let age = |item: &Item| {
        let came = if let Item::Stored { record, .. } = item { record.steady_ms() } else { 0 };
        Duration::from_millis(ctx.steady_ms().saturating_sub(came.max(since_ms)))
    };
    account.items.iter().take_while(|(_, item)| age(item) >= horizon).count()
}
