//! Loads the system accounts from slot 0 and copies them to a cache on every shard (semantics 1.11, 4.6.2). A *system
//! account* is a privileged uid that is exempt from the usual restrictions on sending.
//!
//! The leader of slot 0 reads the accounts when it becomes leader, when the link to another node comes up, and after
//! every change. It broadcasts the full list in an [`Invalidation`], which is a message that updates a shard's caches.
//! An API call that changes the accounts responds only after every shard of every node has acknowledged the new list,
//! or the leases that allow shards to use the old list have expired.

use crate::ctx::{Ctx, TimerState};
use crate::error::{Refusal, StoreFault};
use crate::ids::{Epoch, SlotId};
use crate::limits;
use crate::router::Router;
use crate::shard_msg::{Invalidation, ShardRequest};
use crate::store::{Family, Query, QueryResult, keys};
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_proto::Text;

/// The slot that stores the system accounts.
const SLOT: SlotId = SlotId(0);

/// A timer of the system accounts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SystemTimer {
    /// Retries a failed read.
    ReadRetry,
}

/// A load of the system accounts.
#[derive(Clone, Debug)]
pub enum SystemLoad {
    /// A page of the accounts.
    Accounts,
}

/// Reads and broadcasts the list of system accounts. Active only on the shard that hosts slot 0.
#[derive(Clone, Debug, Default)]
pub struct SystemAccounts {
    /// The epoch in which this shard leads slot 0, or `None` if it is not the leader.
    epoch: Option<Epoch>,
    /// Value of `epoch` when the current read started.
    read_epoch: Option<Epoch>,
    reading: bool,
    /// Whether another read was requested after the current one started.
    needs_reread: bool,
    /// API calls that wait for the current read.
    waiting_calls: Vec<u64>,
    /// API calls that wait for the next read.
    next_calls: Vec<u64>,
    /// The uids that the current read has found so far.
    uids: Vec<Text>,
    /// Retries a failed read.
    timer: TimerState,
}

impl SystemAccounts {
    /// Reads and broadcasts the accounts after this shard became the leader of slot 0.
    pub fn on_leadership_won(&mut self, ctx: &mut Ctx, epoch: Epoch) {
        self.epoch = Some(epoch);
        self.read(ctx);
    }

    /// Stops reading after this shard lost the leadership of slot 0. Its rows may now be replaced by a snapshot, so a
    /// read could find an incomplete list. Returns the API calls that waited for a read, which the caller must fail.
    pub fn on_leadership_lost(&mut self) -> Vec<u64> {
        self.epoch = None;
        self.waiting_calls.drain(..).chain(self.next_calls.drain(..)).collect()
    }

    /// Starts reading the accounts in order to broadcast them. If a read is in flight, another one follows it. Does
    /// nothing unless this shard leads slot 0.
    pub fn read(&mut self, ctx: &mut Ctx) {
        if self.epoch.is_none() {
            return;
        }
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
        let to = keys::table_end(SLOT, keys::table::SYSTEM);
        let range = Query::page(Family::Meta, (from, to), ctx.config.page_sizes.rows, limits::SYNC_BYTES_MAX);
        ctx.load(SystemLoad::Accounts, [range]);
    }

    /// Makes the API call `call` wait for a new read. A read that is already in flight does not count, because its
    /// result may be outdated.
    ///
    /// # Errors
    /// Returns [`Refusal::Timeout`] if this shard no longer leads slot 0. A change of the call may have taken effect.
    pub fn read_for_call(&mut self, ctx: &mut Ctx, call: u64) -> Result<(), Refusal> {
        self.epoch.ok_or(Refusal::Timeout)?;
        self.next_calls.push(call);
        self.read(ctx);
        Ok(())
    }

    /// Handles a loaded page of accounts. `results` is `None` if the read failed, in which case it is retried later.
    ///
    /// After the last page, returns the invalidation that carries the full list, and the API calls that waited for the
    /// list. Returns `None` after any other page and after a failed read.
    pub fn on_rows(
        &mut self,
        ctx: &mut Router,
        load: SystemLoad,
        results: Option<Vec<QueryResult>>,
    ) -> Option<(Invalidation, Vec<u64>)> {
        let SystemLoad::Accounts = load;
        let Some(epoch) = self.epoch.filter(|_| self.epoch == self.read_epoch) else {
            // The read started under an earlier leadership.
            self.reading = false;
            self.needs_reread = false;
            self.read(ctx);
            return None;
        };
        let page = match QueryResult::page(results) {
            Ok((rows, more)) => {
                let uids: Option<Vec<Text>> = rows.iter().map(|(k, _)| keys::parse_system(k)).collect();
                uids.map(|uids| (uids, rows.last().filter(|_| more).map(|(last, _)| keys::after(last))))
            }
            // At startup, treat a corrupt page as the end of the list. Otherwise the node would never become ready.
            // This is safe: the accounts that could not be read are treated as regular users, and no user gains
            // privileges.
            Err(StoreFault::Corrupt) if ctx.system_uids().is_none() => Some((Vec::new(), None)),
            _ => None,
        };
        if let Some((uids, next_key)) = &page {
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
            ctx.arm(SystemTimer::ReadRetry, &mut self.timer, at);
            return None;
        };
        let invalidation = Invalidation::SystemUids(epoch, Arc::from(uids));
        let calls = core::mem::take(&mut self.waiting_calls);
        // A waiting API call broadcasts the list too, but that call may already have ended.
        broadcast_invalidation(ctx, 0, &invalidation);
        if core::mem::take(&mut self.needs_reread) {
            self.read(ctx);
        }
        Some((invalidation, calls))
    }

    /// Retries a failed read.
    pub fn on_timer(&mut self, ctx: &mut Ctx, timer: SystemTimer) {
        let SystemTimer::ReadRetry = timer;
        self.timer.mark_fired();
        self.read(ctx);
    }
}

/// Sends `invalidation` to every reachable shard. Each shard sends its acknowledgment to the API call `call`. Pass 0 if
/// no API call waits for the acknowledgments.
pub fn broadcast_invalidation(ctx: &mut Router, call: u64, invalidation: &Invalidation) {
    for shard in ctx.all_shards() {
        ctx.send_request(
            shard,
            ShardRequest::Invalidate { reply_to: ctx.local_address(call), invalidation: invalidation.clone() },
        );
    }
}

/// Tells all shards to stop pushing messages whose deletion or recall was applied. Every replica does this, because the
/// call and the leader that proposed the command may be gone.
pub fn broadcast_deleted_ids(ctx: &mut Router, ids: Vec<i64>) {
    if !ids.is_empty() {
        broadcast_invalidation(ctx, 0, &Invalidation::Messages(ids));
    }
}
