//! The leader's side of leases (semantics 4.6.9; the holder's is `ctx/lease.rs`): it grants them, and a change waits until all shards of
//! all nodes have forgotten, or no lease from before the change can hold any more.

use super::Slots;
use crate::ctx::{Ctx, Timer};
use crate::ids::{Address, NodeId, ShardAddr, SlotId};
use crate::limits;
use crate::mail::{Answer, Forgotten};
use crate::map::BTreeMap;
use crate::mutants::Mutant;
use crate::route::Route;
use crate::system;
use crate::time::Instant;
use alloc::vec::Vec;

/// A change that is committed and not answered.
#[derive(Clone, Debug)]
struct Change {
    /// They were told, and have not said that they forgot.
    missing: Vec<ShardAddr>,
    /// When the leases of those who could not be told are out.
    untold_out: Instant,
    /// When everybody's are.
    all_out: Instant,
}

impl Change {
    fn due(&self, ctx: &Ctx) -> Instant {
        match self.missing.iter().any(|shard| ctx.is_near(*shard)) {
            // Their answers are never lost, and a node that is alone has no leases.
            true => Instant::NEVER,
            false if self.missing.is_empty() => self.untold_out,
            false => self.all_out,
        }
    }
}

/// See the module.
#[derive(Clone, Debug)]
pub struct Grants {
    /// When the last lease that each node was granted is out.
    out: BTreeMap<NodeId, Instant>,
    /// By the number of the call.
    changes: BTreeMap<u64, Change>,
    timer_at: Instant,
}

impl Default for Grants {
    fn default() -> Self {
        Self { out: BTreeMap::new(), changes: BTreeMap::new(), timer_at: Instant::NEVER }
    }
}

impl Grants {
    /// Changes that wait.
    #[must_use]
    pub fn under_way(&self) -> usize {
        self.changes.len()
    }

    /// A shard asks for a lease. Who may have been replaced is silent: soon it is sure again, or resigns, and the asker repeats.
    pub fn on_asked(&mut self, ctx: &mut Ctx, slots: &Slots, back: Address<u64>) {
        if slots.may_be_replaced(ctx) {
            ctx.counters.leases_withheld += 1;
            return;
        }
        self.out.insert(back.shard.node(), ctx.now.mono + limits::LEASE_OUT);
        ctx.answer(back.shard, Answer::Lease { by: ctx.me(), sent: back.who });
    }

    /// A call has changed something of this slot. False: nobody can remember otherwise, and it need not wait.
    pub fn begin(&mut self, ctx: &mut Ctx, slots: &Slots, call: u64, slot: SlotId, what: &Forgotten) -> bool {
        let now = ctx.now.mono;
        let former_out = slots.former_leases_out(ctx, slot);
        let former_out = ctx.plant(Mutant::OfficeDoesNotWait, former_out, now);
        let leased = !matches!(what, Forgotten::FormerLeader);
        if !leased && former_out <= now {
            return false;
        }
        let leased = ctx.plant(Mutant::ChangeBeforeLeaseOut, leased, false);
        let out = |node| self.out.get(&node).filter(|_| leased).map_or(former_out, |out| former_out.max(*out));
        let others = ctx.config.replicas.iter().map(|replica| replica.node).filter(|node| *node != ctx.config.node);
        // Only a leader has told everybody of its epoch, after which they believe no former leader.
        let untold = others.filter(|node| ctx.linked(*node).is_none() || !slots.leads(slot));
        let change = Change {
            missing: ctx.all_shards(),
            untold_out: untold.map(out).max().unwrap_or(now),
            all_out: if leased { former_out.max(now + limits::LEASE_OUT) } else { former_out },
        };
        self.changes.insert(call, change);
        system::tell_all(ctx, call, what);
        true
    }

    /// A shard has forgotten. True: the call is answered now.
    pub fn on_forgot(&mut self, ctx: &mut Ctx, call: u64, by: ShardAddr) -> bool {
        let Some(change) = self.changes.get_mut(&call) else { return false };
        change.missing.retain(|shard| *shard != by);
        let due = change.due(ctx);
        if due > ctx.now.mono {
            let at = due.min(self.timer_at);
            ctx.arm(Timer::Grants, &mut self.timer_at, at);
            return false;
        }
        self.changes.remove(&call);
        true
    }

    /// The next process of that node knows nothing of what this one was told, and may turn to a former leader.
    pub fn on_unlinked(&mut self) {
        self.changes.values_mut().for_each(|change| change.untold_out = change.all_out);
    }

    /// The calls that have waited until the leases were out.
    pub fn on_timer(&mut self, ctx: &mut Ctx) -> Vec<u64> {
        self.timer_at = Instant::NEVER;
        let over = self.changes.extract_if(.., |_, change| change.due(ctx) <= ctx.now.mono);
        let calls: Vec<u64> = over.map(|(call, _)| call).collect();
        ctx.counters.leases_waited_out += calls.len() as u64;
        let next = self.changes.values().map(|change| change.due(ctx)).min().unwrap_or(Instant::NEVER);
        ctx.arm(Timer::Grants, &mut self.timer_at, next);
        calls
    }
}

impl Slots {
    /// Whether a slot that is served here may have had another leader for longer than that one reckons with. The role does not tell: a
    /// process that stood still finds old echoes in its sockets.
    fn may_be_replaced(&self, ctx: &Ctx) -> bool {
        self.slots.values().any(|slot| {
            let (Some(epoch), Some(group)) = (self.epoch_led(slot.id), &slot.group) else { return false };
            let followed = group.followed_at().is_some_and(|at| ctx.now.mono.since(at) < limits::LEASE_DOUBT);
            !followed || ctx.routes.get(slot.id) != Route { epoch, leader: ctx.me() }
        })
    }

    /// From when on nothing holds that a former leader of the slot granted, to others or to itself.
    fn former_leases_out(&self, ctx: &Ctx, id: SlotId) -> Instant {
        let slot = self.slots.get(&id.0).filter(|_| !ctx.config.alone());
        slot.map_or(Instant(0), |slot| slot.serving_since + limits::LEASE_OUT_AFTER_ELECTION)
    }
}
