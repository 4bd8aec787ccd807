//! The leader's side of leases (semantics 4.6.9; the holder's is `ctx/lease.rs`): it grants them, and a change waits until all shards of
//! all nodes have forgotten, or no lease from before the change can hold any more.

use super::Slots;
use crate::ctx::{Ctx, Timer};
use crate::ids::{Address, NodeId, ShardAddr, SlotId};
use crate::limits;
use crate::map::BTreeMap;
use crate::mutants::Mutant;
use crate::route::Route;
use crate::shard_msg::{Invalidation, ShardResponse};
use crate::system;
use crate::time::Instant;
use alloc::vec::Vec;

/// A change that is committed and not answered.
#[derive(Clone, Debug)]
struct PendingInvalidation {
    /// They were told, and have not said that they forgot.
    unacked: Vec<ShardAddr>,
    /// When the leases of those who could not be told are out.
    unnotified_expire_at: Instant,
    /// When everybody's are.
    all_expire_at: Instant,
}

impl PendingInvalidation {
    fn ready_at(&self, ctx: &Ctx) -> Instant {
        match self.unacked.iter().any(|shard| ctx.is_local(*shard)) {
            // Their answers are never lost, and a node that is alone has no leases.
            true => Instant::NEVER,
            false if self.unacked.is_empty() => self.unnotified_expire_at,
            false => self.all_expire_at,
        }
    }
}

/// See the module.
#[derive(Clone, Debug)]
pub struct LeaseGrants {
    /// When the last lease that each node was granted is out.
    expires_at: BTreeMap<NodeId, Instant>,
    /// By the number of the call.
    invalidations: BTreeMap<u64, PendingInvalidation>,
    timer_at: Instant,
}

impl Default for LeaseGrants {
    fn default() -> Self {
        Self { expires_at: BTreeMap::new(), invalidations: BTreeMap::new(), timer_at: Instant::NEVER }
    }
}

impl LeaseGrants {
    /// Changes that wait.
    #[must_use]
    pub fn in_flight(&self) -> usize {
        self.invalidations.len()
    }

    /// A shard asks for a lease. Who may have been replaced is silent: soon it is sure again, or resigns, and the asker repeats.
    pub fn on_lease_request(&mut self, ctx: &mut Ctx, slots: &Slots, reply_to: Address<u64>) {
        if slots.may_be_deposed(ctx) {
            ctx.counters.leases_withheld += 1;
            return;
        }
        self.expires_at.insert(reply_to.shard.node(), ctx.now.mono + limits::LEASE_EXPIRY);
        ctx.respond(reply_to.shard, ShardResponse::Lease { from: ctx.me(), sent_at: reply_to.id });
    }

    /// A call has changed something of this slot. False: nobody can remember otherwise, and it need not wait.
    pub fn start_invalidation(
        &mut self,
        ctx: &mut Ctx,
        slots: &Slots,
        call: u64,
        slot: SlotId,
        invalidation: &Invalidation,
    ) -> bool {
        let now = ctx.now.mono;
        let former_expire_at = slots.former_leases_expire_at(ctx, slot);
        let former_expire_at = ctx.mutate(Mutant::NewLeaderSkipsLeaseWait, former_expire_at, now);
        let must_wait_for_leases = !matches!(invalidation, Invalidation::FormerLeader);
        if !must_wait_for_leases && former_expire_at <= now {
            return false;
        }
        let must_wait_for_leases = ctx.mutate(Mutant::ChangeAckedBeforeLeaseExpiry, must_wait_for_leases, false);
        let expiry = |node| {
            self.expires_at
                .get(&node)
                .filter(|_| must_wait_for_leases)
                .map_or(former_expire_at, |expiry| former_expire_at.max(*expiry))
        };
        let others = ctx.config.replicas.iter().map(|replica| replica.node).filter(|node| *node != ctx.config.node);
        // Only a leader has told everybody of its epoch, after which they believe no former leader.
        let unnotified = others.filter(|node| ctx.linked_process(*node).is_none() || !slots.leads(slot));
        let pending = PendingInvalidation {
            unacked: ctx.all_shards(),
            unnotified_expire_at: unnotified.map(expiry).max().unwrap_or(now),
            all_expire_at: if must_wait_for_leases {
                former_expire_at.max(now + limits::LEASE_EXPIRY)
            } else {
                former_expire_at
            },
        };
        self.invalidations.insert(call, pending);
        system::broadcast_invalidation(ctx, call, invalidation);
        true
    }

    /// A shard has forgotten. True: the call is answered now.
    pub fn on_invalidated(&mut self, ctx: &mut Ctx, call: u64, from: ShardAddr) -> bool {
        let Some(pending) = self.invalidations.get_mut(&call) else { return false };
        pending.unacked.retain(|shard| *shard != from);
        let ready_at = pending.ready_at(ctx);
        if ready_at > ctx.now.mono {
            let at = ready_at.min(self.timer_at);
            ctx.arm(Timer::LeaseGrants, &mut self.timer_at, at);
            return false;
        }
        self.invalidations.remove(&call);
        true
    }

    /// The next process of that node knows nothing of what this one was told, and may turn to a former leader.
    pub fn on_link_down(&mut self) {
        self.invalidations.values_mut().for_each(|pending| pending.unnotified_expire_at = pending.all_expire_at);
    }

    /// The calls that have waited until the leases were out.
    pub fn on_timer(&mut self, ctx: &mut Ctx) -> Vec<u64> {
        self.timer_at = Instant::NEVER;
        let expired = self.invalidations.extract_if(.., |_, pending| pending.ready_at(ctx) <= ctx.now.mono);
        let calls: Vec<u64> = expired.map(|(call, _)| call).collect();
        ctx.counters.lease_expiry_waits += calls.len() as u64;
        let next = self.invalidations.values().map(|pending| pending.ready_at(ctx)).min().unwrap_or(Instant::NEVER);
        ctx.arm(Timer::LeaseGrants, &mut self.timer_at, next);
        calls
    }
}

impl Slots {
    /// Whether a slot that is served here may have had another leader for longer than that one reckons with. The role does not tell: a
    /// process that stood still finds old echoes in its sockets.
    fn may_be_deposed(&self, ctx: &Ctx) -> bool {
        self.slots.values().any(|slot| {
            let (Some(epoch), Some(group)) = (self.leader_epoch(slot.id), &slot.group) else { return false };
            let is_confirmed =
                group.confirmed_at().is_some_and(|at| ctx.now.mono.since(at) < limits::LEASE_QUORUM_TIMEOUT);
            !is_confirmed || ctx.routes.get(slot.id) != Route { epoch, leader: ctx.me() }
        })
    }

    /// From when on nothing holds that a former leader of the slot granted, to others or to itself.
    fn former_leases_expire_at(&self, ctx: &Ctx, id: SlotId) -> Instant {
        let slot = self.slots.get(&id.0).filter(|_| !ctx.config.is_standalone());
        slot.map_or(Instant(0), |slot| slot.serving_since + limits::LEASE_EXPIRY_AFTER_ELECTION)
    }
}
