//! A *verification* shows that each row of a slot is readable on one of the replicas that remain, before the cluster
//! gives up another replica (docs/internals/membership.md). A pass compares only head rows.
//!
//! The slot's leader moves one cursor through the slot. One remaining replica, the *reader*, reads the rows and returns
//! only the next cursor. If it meets a corrupt row, another one continues from there. The verification fails while all
//! of them fail at the same position.
//!
//! A replica becomes the reader only while it has all committed data, so that it cannot skip a row by not having it.

use super::pass::PassWork;
use super::{BulkSync, BulkSyncTimer, SyncEnv, limits, missing_for_majority};
use crate::ctx::Ctx;
use crate::ids::{Epoch, NodeId, SlotId};
use crate::link::bulk_sync::{SyncRequest, SyncResponse, VerifyCursor, VerifySection};
use crate::map::BTreeSet;
use crate::raft::config::Replica;
use crate::time::Instant;
use alloc::vec::Vec;

/// The subject of a verification. A result is valid only for an equal scope.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VerifyScope {
    /// The replicas that remain.
    pub replicas: Vec<Replica>,
    /// The epoch in which this shard leads the slot.
    pub epoch: Epoch,
    /// The versions of the slot's target and of its Raft configuration.
    pub versions: (u64, u64),
}

/// The verification of one slot.
#[derive(Clone, Debug)]
pub(super) struct Verification {
    scope: VerifyScope,
    /// Whether all rows are readable. `None` until that is known.
    result: Option<bool>,
    cursor: VerifyCursor,
    /// The reader, with the index up to which it must have applied the slot's log. `None` until one is chosen.
    reader: Option<(Replica, u64)>,
    /// The nodes that have verified any rows.
    used: BTreeSet<NodeId>,
    /// The replicas that cannot read the rows at `cursor`.
    corrupt: BTreeSet<Replica>,
    /// The replicas that have failed for any reason since the last progress or delay.
    tried: BTreeSet<Replica>,
    /// The ID of the request in flight, if any.
    request_id: Option<u64>,
    /// The timeout of the request in flight, or else the earliest time of the next request.
    due_at: Instant,
}

impl VerifyScope {
    /// Returns the start of a verification. A replica's Raft state and indexes matter only if no other replica remains,
    /// because a copy does not need them.
    const fn first_cursor(&self) -> VerifyCursor {
        let section = if self.replicas.len() == 1 { VerifySection::RaftState } else { VerifySection::Tables };
        VerifyCursor::Section { section, before: None }
    }
}

impl Verification {
    const fn new(scope: VerifyScope) -> Self {
        Self {
            cursor: scope.first_cursor(),
            scope,
            result: None,
            reader: None,
            used: BTreeSet::new(),
            corrupt: BTreeSet::new(),
            tried: BTreeSet::new(),
            request_id: None,
            due_at: Instant(0),
        }
    }

    /// Returns whether the request `request_id` to `replica` is in flight.
    pub fn awaits(&self, replica: Replica, request_id: u64) -> bool {
        self.request_id == Some(request_id) && self.reader.is_some_and(|(reader, _)| reader == replica)
    }

    /// Discards the progress and the result.
    pub fn restart(&mut self) {
        *self = Self::new(self.scope.clone());
    }

    /// Returns whether a row is corrupt on all remaining replicas.
    pub fn has_failed(&self) -> bool {
        self.result == Some(false)
    }

    /// Starts again if `node` has verified any rows, because it may be gone or may have restarted on other files.
    pub fn on_link_changed(&mut self, node: NodeId) {
        if self.used.contains(&node) || self.reader.is_some_and(|(reader, _)| reader.node == node) {
            self.restart();
        }
    }

    /// Makes another replica continue. It reads a section from its start, because its keys may differ, and because a
    /// snapshot takes all tables from one replica.
    fn drop_reader(&mut self) {
        self.request_id = None;
        self.tried.extend(self.reader.take().map(|(reader, _)| reader));
        if let VerifyCursor::Section { before, .. } = &mut self.cursor {
            *before = None;
        }
    }

    fn on_page(&mut self, now: Instant, reader: Replica, next: Option<VerifyCursor>, is_corrupt: bool) {
        let has_advanced = match (&self.cursor, &next) {
            (VerifyCursor::Section { section: a, .. }, Some(VerifyCursor::Section { section: b, .. })) => a != b,
            (cursor, next) => Some(cursor) != next.as_ref(),
        };
        if has_advanced && self.result == Some(false) {
            // The failure may have lasted for days, so the earlier rows are read again.
            self.restart();
            return;
        }
        if has_advanced {
            self.used.insert(reader.node);
            self.corrupt.clear();
            self.tried.clear();
        }
        let Some(next) = next else {
            self.result = Some(true);
            self.due_at = now + limits::VERIFY_REPEAT_INTERVAL;
            self.cursor = self.scope.first_cursor();
            self.reader = None;
            return;
        };
        self.cursor = next;
        if is_corrupt {
            self.corrupt.insert(reader);
            self.result = (self.corrupt.len() == self.scope.replicas.len()).then_some(false);
            self.drop_reader();
        }
    }
}

impl BulkSync {
    /// Starts the verification of `slot` unless it already has this `scope`. `None` ends the verification.
    pub fn set_verification(&mut self, ctx: &mut Ctx, slot: SlotId, scope: Option<VerifyScope>) {
        let Some(scope) = scope else { return drop(self.verifications.remove(&slot)) };
        if self.verifications.get(&slot).is_none_or(|verification| verification.scope != scope) {
            self.verifications.insert(slot, Verification::new(scope));
            self.run_soon(ctx);
        }
    }

    /// Returns whether each row of `slot` is readable on a replica of `scope`, or `None` if that is not known yet.
    pub fn verification_result(&self, slot: SlotId, scope: &VerifyScope) -> Option<bool> {
        self.verifications.get(&slot).filter(|verification| verification.scope == *scope)?.result
    }

    /// Returns the replica that is reading the rows of `slot`, if any.
    pub fn verification_reader(&self, slot: SlotId) -> Option<Replica> {
        Some(self.verifications.get(&slot)?.reader?.0)
    }

    /// Returns a remaining replica that has all committed data and has not been tried. The leader comes first.
    fn choose_reader(&self, env: &SyncEnv, slot: SlotId, verification: &Verification) -> Option<Replica> {
        let me = env.ctx.replica();
        let voters = &env.slots.membership(slot)?.voters;
        if !missing_for_majority(voters, |voter| self.unresolved_channels(env.ctx, slot, voter)).is_empty() {
            return None;
        }
        let untried = verification.scope.replicas.iter().copied().filter(|r| !verification.tried.contains(r));
        let complete = untried.filter(|r| self.matches_leader(env.ctx, slot, *r));
        complete.filter(|r| *r == me || env.ctx.is_linked_to(*r)).min_by_key(|r| *r != me)
    }

    /// Sends the requests that are due, and arms the timer for the others.
    pub(super) fn run_verifications(&mut self, env: &mut SyncEnv) {
        self.verifications.retain(|slot, v| !self.is_stopping && env.slots.serving_epoch(*slot) == Some(v.scope.epoch));
        for slot in self.verifications.keys().copied().collect::<Vec<SlotId>>() {
            let in_flight = self.verifications.iter().filter(|(other, v)| **other != slot && v.request_id.is_some());
            // The next response or timeout calls this function again.
            if in_flight.count() >= limits::VERIFY_REQUESTS_MAX {
                continue;
            }
            let due_at = |sync: &Self| sync.verifications[&slot].due_at.max(sync.next_request_at);
            if due_at(self) <= env.ctx.now.mono {
                self.request_page(env, slot);
            }
            let at = due_at(self);
            env.ctx.arm_by(BulkSyncTimer, &mut self.timer, at);
        }
    }

    fn request_page(&mut self, env: &mut SyncEnv, slot: SlotId) {
        let now = env.ctx.now.mono;
        let candidate = self.choose_reader(env, slot, &self.verifications[&slot]);
        let Some(verification) = self.verifications.get_mut(&slot) else { return };
        if verification.request_id.is_some() {
            return verification.drop_reader();
        }
        verification.reader = verification.reader.or(candidate.map(|reader| (reader, env.slots.applied_index(slot))));
        let Some((reader, applied_min)) = verification.reader else {
            let has_failed = !core::mem::take(&mut verification.tried).is_empty();
            verification.due_at =
                now + if has_failed { limits::VERIFY_RETRY_DELAY } else { limits::SYNC_POLL_INTERVAL };
            return;
        };
        self.last_request_id += 1;
        let request_id = self.last_request_id;
        let epoch = verification.scope.epoch;
        verification.request_id = Some(request_id);
        verification.due_at = now + limits::SYNC_PROGRESS_TIMEOUT;
        let request = SyncRequest::Verify { cursor: verification.cursor.clone(), applied_min };
        self.request_from(env, (slot, reader), epoch, request_id, request);
    }

    /// Passes a response to the verification that waits for it, if any.
    pub(super) fn on_verify_response(&mut self, ctx: &mut Ctx, request_id: u64, response: SyncResponse) {
        let waiting = self.verifications.values_mut().find(|v| v.request_id == Some(request_id));
        let Some(verification) = waiting else { return };
        verification.request_id = None;
        verification.due_at = ctx.now.mono;
        let (SyncResponse::Verified { next, is_corrupt, cost }, Some((reader, _))) = (response, verification.reader)
        else {
            return verification.drop_reader();
        };
        ctx.counters.bulk_sync.sync_slots_verified += u64::from(next.is_none());
        verification.on_page(ctx.now.mono, reader, next, is_corrupt);
        self.charge(ctx, PassWork { cost: cost.min(limits::VERIFY_PAGE_COST_MAX), ..PassWork::default() }, true);
    }
}
