//! Back ends are told, and asked (docs/hooks.md).
//!
//! What is owed to a receiver is a *debt*: a row of a slot that names places, such as seqs of a log. Channels, events and this room
//! propose debts; a [`Courier`] for each feed learns of them when they are applied, or from the disk when a slot begins to be led here.
//! So nothing is told that the next leader would not know of, and nothing is forgotten before the receiver has accepted it.

mod account;
mod backoff;
pub mod check;
mod courier;
mod ledger;
pub mod offline;
mod outcome;
mod scan;

pub use account::items_of;

use crate::api::hooks::{FeedState, HookAnswer, Item};
use crate::ctx::{Ctx, RunKey, Timer};
use crate::ids::{ChannelKey, ConnRef, Feed, FeedKind, HookId, SlotId};
use crate::limits;
use crate::mail::ReadAnswer;
use crate::map::BTreeMap;
use crate::slot::Slots;
use crate::store::Found;
use crate::tables::hooks::ChangedDebt;
use crate::time::Instant;
use crate::user::Users;
use alloc::vec::Vec;
use courier::Courier;
use ledger::Ledger;
use wukong_proto::Text;

/// The feeds of one shard.
#[derive(Clone, Debug)]
pub struct Feeds {
    couriers: BTreeMap<Feed, Courier>,
    ledger: Ledger,
    scheduled: bool,
    stopping: bool,
    timer_at: Instant,
}

impl Feeds {
    pub fn new(ctx: &Ctx) -> Self {
        let couriers = ctx.config.hooks.feeds.iter().map(|config| (config.feed, Courier::new(ctx, config))).collect();
        Self { couriers, ledger: Ledger::default(), scheduled: false, stopping: false, timer_at: Instant::NEVER }
    }

    /// `ctx` has another configuration.
    pub fn on_config(&mut self, ctx: &mut Ctx, users: &Users) {
        // A courier whose feed has gone stays, and rests: it knows what was accepted and is not recorded yet.
        self.couriers.values_mut().for_each(|courier| courier.on = false);
        for config in &ctx.config.hooks.feeds {
            let courier = self.couriers.entry(config.feed).or_insert_with(|| {
                let mut new = Courier::new(ctx, config);
                self.ledger.led().into_iter().for_each(|slot| new.on_won(ctx, &mut self.ledger, users, slot));
                new
            });
            (courier.config, courier.on) = (config.clone(), true);
        }
        self.schedule(ctx);
    }

    pub fn on_won(&mut self, ctx: &mut Ctx, slots: &Slots, users: &Users, slot: SlotId) {
        let Some(epoch) = slots.epoch_led(slot) else { return };
        self.ledger.on_won(slot, epoch);
        self.couriers.values_mut().for_each(|courier| courier.on_won(ctx, &mut self.ledger, users, slot));
        self.schedule(ctx);
    }

    /// The registry of a slot that is led here says who is online.
    pub fn on_rebuilt(&mut self, ctx: &mut Ctx, users: &Users, slot: SlotId) {
        self.couriers.values_mut().for_each(|courier| courier.on_rebuilt(ctx, &mut self.ledger, users, slot));
        self.schedule(ctx);
    }

    /// Its next leader goes on from what is recorded.
    pub fn on_lost(&mut self, ctx: &mut Ctx, slot: SlotId) {
        self.ledger.on_lost(slot);
        self.couriers.values_mut().for_each(|courier| courier.on_lost(slot));
        self.schedule(ctx);
    }

    /// A slot applied changes of debts.
    pub fn on_debts(&mut self, ctx: &mut Ctx, slot: SlotId, changed: Vec<ChangedDebt>) {
        if !self.ledger.leads(slot) {
            return;
        }
        for ChangedDebt { feed, key, debt } in changed {
            self.with(ctx, feed, |courier, ctx, _| courier.on_debt(ctx, slot, key, debt));
        }
    }

    /// Messages of this channel were deleted: no call that begins from now on has them.
    pub fn on_deletions(&mut self, channel: &ChannelKey) {
        self.couriers.values_mut().for_each(|courier| courier.accounts.outdate(channel));
    }

    /// A command that this room proposed has its outcome.
    pub fn on_recorded(&mut self, ctx: &mut Ctx) {
        self.ledger.on_recorded();
        self.schedule(ctx);
    }

    /// A connection with its device flag came or went.
    pub fn on_status(&mut self, ctx: &mut Ctx, uid: &Text, conn: (ConnRef, u8), online: bool) {
        for config in ctx.config.hooks.feeds_of(FeedKind::Status) {
            self.ledger.status(ctx, config.feed.to, uid.clone(), Some((conn, online)));
        }
        self.schedule(ctx);
    }

    /// Something is to be told that is not stored.
    pub fn on_transient(&mut self, ctx: &mut Ctx, feed: Feed, item: Item) {
        self.with(ctx, feed, |courier, ctx, _| courier.accounts.add_transient(ctx, item));
    }

    pub fn on_read(&mut self, ctx: &mut Ctx, feed: Feed, ticket: u64, answer: ReadAnswer) {
        self.with(ctx, feed, |courier, ctx, ledger| courier.on_read(ctx, ledger, ticket, answer));
    }

    /// A page of a feed's rows of this table was read; `None` = the store could not.
    pub fn on_rows(&mut self, ctx: &mut Ctx, feed: Feed, table: u8, found: Option<Vec<Found>>) {
        self.with(ctx, feed, |courier, ctx, ledger| courier.on_rows(ctx, ledger, table, found));
    }

    pub fn on_answer(&mut self, ctx: &mut Ctx, id: HookId, answer: &HookAnswer) {
        self.couriers.values_mut().for_each(|courier| courier.on_answer(ctx, &mut self.ledger, id, answer));
        self.schedule(ctx);
    }

    /// The receiver accepted something of another shard.
    pub fn on_accepting(&mut self, ctx: &mut Ctx, feed: Feed, at: Instant) {
        self.with(ctx, feed, |courier, _, _| courier.backoff.accepting(at));
    }

    /// Calls that are under way are waited for within `STOP_GRACE`, so that the next process does not repeat them.
    pub fn stop(&mut self, ctx: &mut Ctx) {
        self.stopping = true;
        self.schedule(ctx);
    }

    pub fn has_stopped(&self) -> bool {
        !self.scheduled && self.ledger.under_way() == 0 && self.couriers.values().all(Courier::has_stopped)
    }

    pub fn on_timer(&mut self, ctx: &mut Ctx) {
        self.timer_at = Instant::NEVER;
        self.schedule(ctx);
    }

    /// Does what is due.
    pub fn run(&mut self, ctx: &mut Ctx, slots: &mut Slots) {
        self.scheduled = false;
        let mut next = Instant::NEVER;
        for courier in self.couriers.values_mut() {
            next = next.min(courier.run(ctx, &mut self.ledger, self.stopping));
        }
        next = next.min(self.ledger.record(ctx, slots, self.stopping));
        ctx.arm(Timer::Feeds, &mut self.timer_at, next);
    }

    pub fn states(&self) -> Vec<FeedState> {
        self.couriers.values().filter(|courier| courier.on).map(Courier::state).collect()
    }

    /// What feeds have under way, or wait for.
    pub fn under_way(&self) -> [(&'static str, usize); 2] {
        let owed = self.couriers.values().filter(|courier| courier.on).map(Courier::under_way).sum();
        [("debts to receivers", owed), ("changes of debts that are not recorded", self.ledger.under_way())]
    }

    fn with(&mut self, ctx: &mut Ctx, feed: Feed, step: impl FnOnce(&mut Courier, &mut Ctx, &mut Ledger)) {
        if let Some(courier) = self.couriers.get_mut(&feed) {
            step(courier, ctx, &mut self.ledger);
            self.schedule(ctx);
        }
    }

    fn schedule(&mut self, ctx: &mut Ctx) {
        if !self.couriers.is_empty() && !core::mem::replace(&mut self.scheduled, true) {
            ctx.run.push_back(RunKey::Feeds);
        }
    }
}

const NO_ANSWER: HookAnswer = HookAnswer::Failed(Text::from_static("no answer in time"));

/// Why a call that did not succeed failed, for operators. Never empty.
fn error_of(answer: &HookAnswer) -> Text {
    match answer {
        HookAnswer::Failed(why) | HookAnswer::Unavailable(why) if !why.is_empty() => {
            let end = (0..=why.len().min(limits::HOOK_ERROR_MAX)).rfind(|at| why.is_char_boundary(*at));
            Text::from(&why[..end.unwrap_or(0)])
        }
        _ => Text::from_static("the answer does not fit the call"),
    }
}
