//! The system accounts: rows of slot 0, and a copy at every shard (semantics 1.11, 4.6.2). The leader of slot 0 reads them when it
//! begins to lead, when a node is linked, and after every change; all shards of all nodes are told before the change is answered.

use crate::ctx::{Ctx, LoadWaiter, Timer};
use crate::error::StoreFault;
use crate::ids::{Address, Epoch, SlotId};
use crate::limits;
use crate::mutants::Mutant;
use crate::route::Route;
use crate::shard_msg::{Invalidation, ShardRequest, ShardResponse};
use crate::store::{Family, Query, QueryResult, keys};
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
    read_epoch: Epoch,
    reading: bool,
    /// They changed since the read under way began.
    needs_reread: bool,
    /// Calls that wait for this read, and for the next one.
    waiting_calls: Vec<u64>,
    next_calls: Vec<u64>,
    /// What this read found so far.
    uids: Vec<Text>,
    timer_at: Instant,
}

impl Default for SystemAccounts {
    fn default() -> Self {
        let (waiting_calls, next_calls, uids) = (Vec::new(), Vec::new(), Vec::new());
        Self {
            epoch: Epoch(0),
            read_epoch: Epoch(0),
            reading: false,
            needs_reread: false,
            waiting_calls,
            next_calls,
            uids,
            timer_at: Instant::NEVER,
        }
    }
}

impl SystemAccounts {
    /// Their slot is led here from now on.
    pub fn on_leadership_won(&mut self, ctx: &mut Ctx, epoch: Epoch) {
        self.epoch = epoch;
        self.read(ctx);
    }

    /// They changed, or somebody lacks them.
    pub fn read(&mut self, ctx: &mut Ctx) {
        if self.reading {
            self.needs_reread = true;
            return;
        }
        self.reading = true;
        self.read_epoch = self.epoch;
        self.waiting_calls.append(&mut self.next_calls);
        self.uids.clear();
        Self::load(ctx, keys::singleton(SLOT, keys::table::SYSTEM));
    }

    fn load(ctx: &mut Ctx, from: Bytes) {
        let (rows_max, bytes_max) = (ctx.config.page_sizes.rows, limits::SYNC_BYTES_MAX);
        let to = keys::table_end(SLOT, keys::table::SYSTEM);
        let range = Query::Range { family: Family::Meta, from, to, rows_max, bytes_max, reverse: false };
        ctx.load(LoadWaiter::SystemAccounts, [range]);
    }

    /// Unless they are being read already.
    pub fn read_if_idle(&mut self, ctx: &mut Ctx) {
        if !self.reading && self.timer_at == Instant::NEVER {
            self.read(ctx);
        }
    }

    /// A call waits for them as they are now.
    pub fn read_for_call(&mut self, ctx: &mut Ctx, call: u64) {
        self.next_calls.push(call);
        self.read(ctx);
    }

    /// A page of them was read; `None` = the store could not. After the last one: what to tell, and the calls that wait for it.
    pub fn on_rows(&mut self, ctx: &mut Ctx, results: Option<Vec<QueryResult>>) -> Option<(Invalidation, Vec<u64>)> {
        let page = match QueryResult::page(results) {
            Ok((rows, more)) => {
                let uids: Option<Vec<Text>> = rows.iter().map(|(k, _)| keys::parse_system(k)).collect();
                uids.map(|uids| (uids, rows.last().filter(|_| more).map(|(last, _)| keys::after(last))))
            }
            // The node would wait for them for ever. Without them these accounts are like any other; nobody gains by it.
            Err(StoreFault::Corrupt) if ctx.system_uids.is_none() => Some((Vec::new(), None)),
            _ => None,
        };
        if let Some((uids, next_key)) = &page {
            if ctx.mutant(Mutant::SystemUidsLastPageOnly) {
                self.uids.clear();
            }
            self.uids.extend_from_slice(uids);
            if let Some(from) = next_key {
                Self::load(ctx, from.clone());
                return None;
            }
        }
        self.reading = false;
        let Some(uids) = page.map(|_| core::mem::take(&mut self.uids)) else {
            self.next_calls.append(&mut self.waiting_calls);
            let at = ctx.now.mono + limits::READ_RETRY_INTERVAL;
            ctx.arm(Timer::SystemAccounts, &mut self.timer_at, at);
            return None;
        };
        let invalidation = Invalidation::SystemUids(self.read_epoch, Arc::from(uids));
        let calls = core::mem::take(&mut self.waiting_calls);
        // Calls tell them, too, but may be gone; other nodes would wait in vain.
        if calls.is_empty() || !ctx.config.is_standalone() {
            broadcast_invalidation(ctx, 0, &invalidation);
        }
        if core::mem::take(&mut self.needs_reread) {
            self.read(ctx);
        }
        Some((invalidation, calls))
    }

    pub fn on_timer(&mut self, ctx: &mut Ctx) {
        self.timer_at = Instant::NEVER;
        self.read(ctx);
    }
}

/// Every shard is told what is void, and says that it knows; call 0 is nobody's.
pub fn broadcast_invalidation(ctx: &mut Ctx, call: u64, invalidation: &Invalidation) {
    for shard in ctx.all_shards() {
        ctx.send_request(
            shard,
            ShardRequest::Invalidate { reply_to: ctx.local_address(call), invalidation: invalidation.clone() },
        );
    }
}

/// What another shard says is void is forgotten, before it is told so.
pub fn on_invalidate(ctx: &mut Ctx, reply_to: Address<u64>, invalidation: Invalidation) {
    match invalidation {
        Invalidation::User(uid) => ctx.invalidate_contacts(&uid),
        Invalidation::FormerLeader => {}
        Invalidation::SystemUids(epoch, _) if epoch < ctx.system_uids_source.epoch => {}
        Invalidation::SystemUids(epoch, uids) => {
            if ctx.mutant(Mutant::SystemUidsReachOneShard) && ctx.system_uids.is_some() && reply_to.shard != ctx.me() {
                return ctx.respond(reply_to.shard, ShardResponse::Invalidated { call: reply_to.id, from: ctx.me() });
            }
            ctx.system_uids = Some(uids);
            ctx.system_uids_source = Route { epoch, leader: reply_to.shard };
            ctx.wake_lease_waiters();
        }
    }
    ctx.respond(reply_to.shard, ShardResponse::Invalidated { call: reply_to.id, from: ctx.me() });
}
