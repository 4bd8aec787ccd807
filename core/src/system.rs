//! The system accounts: rows of slot 0, and a copy at every shard (semantics 1.11, 4.6.2). The leader of slot 0 reads them when it
//! begins to lead, when a node is linked, and after every change; all shards of all nodes are told before the change is answered.

use crate::ctx::{Ctx, LoadWaiter, Timer};
use crate::error::StoreFault;
use crate::ids::{Address, Epoch, SlotId};
use crate::limits;
use crate::mail::{Answer, Forgotten, Question};
use crate::mutants::Mutant;
use crate::route::Route;
use crate::store::{Family, Found, Query, keys};
use crate::time::Instant;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_proto::Text;

const SLOT: SlotId = SlotId(0);

/// See the module. Only at the shard of slot 0.
#[derive(Clone, Debug)]
pub struct SystemAccounts {
    /// The last epoch in which the slot was led here, and what that was when the read under way began.
    epoch: Epoch,
    read_in: Epoch,
    reading: bool,
    /// They changed since the read under way began.
    again: bool,
    /// Calls that wait for this read, and for the next one.
    now: Vec<u64>,
    next: Vec<u64>,
    /// What this read found so far.
    uids: Vec<Text>,
    timer_at: Instant,
}

impl Default for SystemAccounts {
    fn default() -> Self {
        let (now, next, uids) = (Vec::new(), Vec::new(), Vec::new());
        Self {
            epoch: Epoch(0),
            read_in: Epoch(0),
            reading: false,
            again: false,
            now,
            next,
            uids,
            timer_at: Instant::NEVER,
        }
    }
}

impl SystemAccounts {
    /// Their slot is led here from now on.
    pub fn on_won(&mut self, ctx: &mut Ctx, epoch: Epoch) {
        self.epoch = epoch;
        self.read(ctx);
    }

    /// They changed, or somebody lacks them.
    pub fn read(&mut self, ctx: &mut Ctx) {
        if self.reading {
            self.again = true;
            return;
        }
        self.reading = true;
        self.read_in = self.epoch;
        self.now.append(&mut self.next);
        self.uids.clear();
        Self::load(ctx, keys::single(SLOT, keys::table::SYSTEM));
    }

    fn load(ctx: &mut Ctx, from: Bytes) {
        let (rows_max, bytes_max) = (ctx.config.pages.rows, limits::SYNC_BYTES_MAX);
        let to = keys::table_end(SLOT, keys::table::SYSTEM);
        let range = Query::Range { family: Family::Meta, from, to, rows_max, bytes_max, reverse: false };
        ctx.load(LoadWaiter::System, [range]);
    }

    /// Unless they are being read already.
    pub fn read_once(&mut self, ctx: &mut Ctx) {
        if !self.reading && self.timer_at == Instant::NEVER {
            self.read(ctx);
        }
    }

    /// A call waits for them as they are now.
    pub fn ask(&mut self, ctx: &mut Ctx, call: u64) {
        self.next.push(call);
        self.read(ctx);
    }

    /// A page of them was read; `None` = the store could not. After the last one: what to tell, and the calls that wait for it.
    pub fn on_rows(&mut self, ctx: &mut Ctx, found: Option<Vec<Found>>) -> Option<(Forgotten, Vec<u64>)> {
        let page = match Found::page(found) {
            Ok((rows, more)) => {
                let uids: Option<Vec<Text>> = rows.iter().map(|(k, _)| keys::parse_system(k)).collect();
                uids.map(|uids| (uids, rows.last().filter(|_| more).map(|(last, _)| keys::after(last))))
            }
            // The node would wait for them for ever. Without them these accounts are like any other; nobody gains by it.
            Err(StoreFault::Corrupt) if ctx.system_uids.is_none() => Some((Vec::new(), None)),
            _ => None,
        };
        if let Some((uids, rest)) = &page {
            if ctx.mutant(Mutant::SystemAccountsLastPage) {
                self.uids.clear();
            }
            self.uids.extend_from_slice(uids);
            if let Some(from) = rest {
                Self::load(ctx, from.clone());
                return None;
            }
        }
        self.reading = false;
        let Some(uids) = page.map(|_| core::mem::take(&mut self.uids)) else {
            self.next.append(&mut self.now);
            let at = ctx.now.mono + limits::READ_RETRY;
            ctx.arm(Timer::System, &mut self.timer_at, at);
            return None;
        };
        let told = Forgotten::System(self.read_in, Arc::from(uids));
        let calls = core::mem::take(&mut self.now);
        // Calls tell them, too, but may be gone; other nodes would wait in vain.
        if calls.is_empty() || !ctx.config.alone() {
            tell_all(ctx, 0, &told);
        }
        if core::mem::take(&mut self.again) {
            self.read(ctx);
        }
        Some((told, calls))
    }

    pub fn on_timer(&mut self, ctx: &mut Ctx) {
        self.timer_at = Instant::NEVER;
        self.read(ctx);
    }
}

/// Every shard is told what is void, and says that it knows; call 0 is nobody's.
pub fn tell_all(ctx: &mut Ctx, call: u64, what: &Forgotten) {
    for shard in ctx.all_shards() {
        ctx.ask_shard(shard, Question::Forget { back: ctx.here(call), what: what.clone() });
    }
}

/// What another shard says is void is forgotten, before it is told so.
pub fn forget(ctx: &mut Ctx, back: Address<u64>, what: Forgotten) {
    match what {
        Forgotten::Person(uid) => ctx.forget_person(&uid),
        Forgotten::FormerLeader => {}
        Forgotten::System(epoch, _) if epoch < ctx.system_from.epoch => {}
        Forgotten::System(epoch, uids) => {
            if ctx.mutant(Mutant::SystemUidsOfOneShard) && ctx.system_uids.is_some() && back.shard != ctx.me() {
                return ctx.answer(back.shard, Answer::Forgot { call: back.who, by: ctx.me() });
            }
            ctx.system_uids = Some(uids);
            ctx.system_from = Route { epoch, leader: back.shard };
            ctx.wake_lease_waiters();
        }
    }
    ctx.answer(back.shard, Answer::Forgot { call: back.who, by: ctx.me() });
}
