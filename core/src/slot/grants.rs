//! The leader's side of cache leases (semantics 4.6.9). The holder's side is in `router/lease.rs`.
//!
//! A lease allows a node to use data that it has cached from the leader's slots. An API call that changes such data
//! must wait before it responds. It waits until all shards of all nodes have invalidated their copies, or until all
//! leases that were granted before the change have expired. For the shards of its own node, the call always waits for
//! the acknowledgment.
//!
//! A lease from a former leader can be on a node that this shard does not know or no longer admits. The acknowledgments
//! end the wait for such leases only if they all report the same members (docs/internals/membership.md, "Leases").

use super::SlotTimer;
use super::limits;
use super::safety::LeaseMonitor;
use super::slots::{Slot, Slots};
use crate::ctx::{Ctx, TimerState};
use crate::ids::{Address, ShardAddr, SlotId};
use crate::instrument::{SimOnly, Site};
use crate::map::BTreeMap;
use crate::route::Route;
use crate::router::Router;
use crate::shard_msg::{Invalidation, ShardResponse};
use crate::system;
use crate::time::Instant;
use alloc::vec::Vec;

/// A committed change whose API call waits for caches to be invalidated.
#[derive(Clone, Debug)]
struct PendingInvalidation {
    /// The shards that were notified and have not acknowledged yet.
    unacked: Vec<ShardAddr>,
    /// The time by which the leases of the nodes that could not be notified will have expired.
    unnotified_expire_at: Instant,
    /// The time by which the leases of all nodes will have expired.
    all_expire_at: Instant,
    /// The time by which the leases of the slot's former leaders will have expired.
    former_expire_at: Instant,
    /// This shard's `Members::lease_scope` when it sent the invalidation.
    lease_scope: Option<u32>,
}

impl PendingInvalidation {
    /// Returns the time at which the call may respond if no further acknowledgment arrives.
    fn ready_at(&self, ctx: &Ctx) -> Instant {
        match self.unacked.iter().any(|shard| ctx.is_local(*shard)) {
            // Always wait for local shards: their acknowledgments are never lost.
            true => Instant::NEVER,
            false if self.unacked.is_empty() => self.unnotified_expire_at,
            false => self.all_expire_at,
        }
    }
}

/// Tracks the leases that this shard has granted, and the API calls that wait for a cache invalidation.
#[derive(Clone, Debug, Default)]
pub struct LeaseGrants {
    /// The expiry time of the latest lease granted to each shard. The key is not the node, because the process of a
    /// replaced store may still run while its successor is linked.
    expires_at: BTreeMap<ShardAddr, Instant>,
    /// The pending invalidations by call number.
    invalidations: BTreeMap<u64, PendingInvalidation>,
    timer: TimerState,
    monitor: SimOnly<LeaseMonitor>,
}

impl LeaseGrants {
    /// Returns the number of calls that wait for an invalidation.
    #[must_use]
    pub fn in_flight(&self) -> usize {
        self.invalidations.len()
    }

    /// Grants a lease to the requesting shard.
    ///
    /// If this shard may have been replaced as the leader of one of its slots, it does not respond, and the requester
    /// retries. The uncertainty is brief, because a leader soon either confirms its leadership or steps down.
    pub fn on_lease_request(&mut self, ctx: &mut Router, slots: &Slots, reply_to: Address<u64>) {
        if slots.may_be_deposed(ctx) {
            ctx.counters.slot.leases_withheld += 1;
            return;
        }
        if ctx.instruments.inject(Site::LeaseWithheld, None) {
            return;
        }
        if let Some(monitor) = self.monitor.get_or_create(&ctx.instruments) {
            monitor.on_grant(ctx, slots, reply_to.shard);
        }
        self.expires_at.insert(reply_to.shard, ctx.now.mono + limits::LEASE_EXPIRY);
        ctx.respond(reply_to.shard, ShardResponse::Lease { from: ctx.me(), sent_at: reply_to.id });
    }

    /// Broadcasts an invalidation after the API call `call` changed data in `slot`.
    ///
    /// Returns `true` if the call must wait until [`Self::on_invalidated`] or [`Self::on_timer`] releases it. If no
    /// stale copy can be in use, broadcasts nothing and returns `false`.
    pub fn start_invalidation(
        &mut self,
        ctx: &mut Router,
        slots: &Slots,
        call: u64,
        slot: SlotId,
        invalidation: &Invalidation,
    ) -> bool {
        if let Some(monitor) = self.monitor.get_or_create(&ctx.instruments) {
            monitor.check_recorded(ctx.now.mono, &self.expires_at);
            monitor.on_change(ctx, slots, call, slot, !matches!(invalidation, Invalidation::FormerLeader));
        }
        let now = ctx.now.mono;
        let former_expire_at = slots.former_leases_expire_at(slot);
        // `FormerLeader` is for data that only the slot's leader caches. Only a former leader can have a stale copy, so
        // the leases that this shard has granted do not matter.
        let must_wait_for_leases = !matches!(invalidation, Invalidation::FormerLeader);
        if !must_wait_for_leases && former_expire_at <= now {
            self.check_release(now, call);
            return false;
        }
        // If this shard does not lead the slot, treat all other nodes as not notified. A node stops trusting former
        // leaders only when it learns the new epoch, and only the leader announces that epoch. So an acknowledgment to
        // this shard does not prove that the node has stopped trusting them.
        let is_notified = |shard: ShardAddr| ctx.is_local(shard) || (slots.leads(slot) && ctx.is_reachable(shard));
        let mut others = ctx.members.admitted().iter().filter(|store| **store != ctx.replica());
        let are_all_notified = others.all(|store| ctx.linked_process(store.node).is_some_and(is_notified));
        let unnotified = self.expires_at.iter().filter(|(holder, _)| must_wait_for_leases && !is_notified(**holder));
        let earliest = if are_all_notified { now } else { former_expire_at };
        let pending = PendingInvalidation {
            unacked: ctx.all_shards(),
            unnotified_expire_at: unnotified.map(|(_, expiry)| *expiry).fold(earliest, Instant::max),
            all_expire_at: if must_wait_for_leases {
                former_expire_at.max(now + limits::LEASE_EXPIRY)
            } else {
                former_expire_at
            },
            former_expire_at,
            lease_scope: ctx.members.lease_scope(now),
        };
        self.invalidations.insert(call, pending);
        system::broadcast_invalidation(ctx, call, invalidation);
        true
    }

    /// Records that the shard `from` has acknowledged the invalidation, and reported `lease_scope`. Returns `true` if
    /// the call may respond now.
    pub fn on_invalidated(&mut self, ctx: &mut Ctx, call: u64, from: ShardAddr, lease_scope: Option<u32>) -> bool {
        self.monitor.get_mut().into_iter().for_each(|monitor| monitor.on_ack(call, from));
        let Some(pending) = self.invalidations.get_mut(&call) else { return false };
        pending.unacked.retain(|shard| *shard != from);
        if lease_scope.is_none() || lease_scope != pending.lease_scope {
            pending.unnotified_expire_at = pending.unnotified_expire_at.max(pending.former_expire_at);
        }
        let ready_at = pending.ready_at(ctx);
        if ready_at > ctx.now.mono {
            ctx.arm_by(SlotTimer::LeaseGrants, &mut self.timer, ready_at);
            return false;
        }
        self.check_release(ctx.now.mono, call);
        self.invalidations.remove(&call);
        true
    }

    fn check_release(&mut self, now: Instant, call: u64) {
        self.monitor.get_mut().into_iter().for_each(|monitor| monitor.on_release(now, call));
    }

    /// Handles a link that went down. From now on, all pending invalidations wait for the leases to expire, even if all
    /// shards acknowledge them.
    ///
    /// The reason is that the disconnected peer may restart. Its new process would not have seen the invalidation, and
    /// could fetch stale data from a former leader.
    pub fn on_link_down(&mut self, ctx: &Ctx) {
        self.expires_at.retain(|_, expiry| ctx.now.mono < *expiry);
        self.invalidations.values_mut().for_each(|pending| pending.unnotified_expire_at = pending.all_expire_at);
    }

    /// Removes and returns the calls that may respond because the relevant leases have expired.
    pub fn on_timer(&mut self, ctx: &mut Ctx) -> Vec<u64> {
        self.timer.mark_fired();
        let expired = self.invalidations.extract_if(.., |_, pending| pending.ready_at(ctx) <= ctx.now.mono);
        let calls: Vec<u64> = expired.map(|(call, _)| call).collect();
        calls.iter().for_each(|call| self.check_release(ctx.now.mono, *call));
        ctx.counters.slot.lease_expiry_waits += calls.len() as u64;
        let next = self.invalidations.values().map(|pending| pending.ready_at(ctx)).min().unwrap_or(Instant::NEVER);
        ctx.arm(SlotTimer::LeaseGrants, &mut self.timer, next);
        calls
    }
}

impl Slots {
    /// Returns `true` if another leader may have replaced this shard in one of the slots that it serves. That is the
    /// case if no quorum has confirmed the leadership within `limits::LEASE_QUORUM_TIMEOUT`, or if the routing table
    /// shows another leader or epoch.
    ///
    /// Checking the Raft role is not enough. After a stall, a process reads old heartbeat acks from its sockets and
    /// still believes that it is the leader.
    pub fn may_be_deposed(&self, ctx: &Router) -> bool {
        let may_be_deposed = |slot: &Slot| {
            let (Some(epoch), Some(group)) = (self.leader_epoch(slot.id), &slot.group) else { return false };
            // The only member of a group sends no heartbeats, and is a quorum by itself.
            let is_confirmed =
                group.confirmed_at().is_some_and(|at| ctx.now.mono.since(at) < limits::LEASE_QUORUM_TIMEOUT)
                    || group.membership().has_quorum(|voter| voter == ctx.replica());
            !is_confirmed || ctx.routes().get(slot.id) != Route { epoch, leader: ctx.me() }
        };
        !self.is_sole_voter() && self.slots.values().any(may_be_deposed)
    }

    /// Returns the time by which all leases granted by former leaders of the slot will have expired. This includes the
    /// leases that those leaders granted to themselves. The leases of a sole voter end with its process.
    pub(crate) fn former_leases_expire_at(&self, id: SlotId) -> Instant {
        let slot = self.slots.get(&id.0).filter(|_| !self.is_sole_voter());
        slot.map_or(Instant(0), |slot| slot.serving_since + limits::LEASE_EXPIRY_AFTER_ELECTION)
    }
}
