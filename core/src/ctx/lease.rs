//! The lease of a pair of nodes (semantics 4.6.9). What this shard remembers of the slots of a node, its own node too, holds as long as
//! all shards of that node have answered a question that was sent less than a second ago. Mail keeps its order, so whatever they declared
//! void before their answer is forgotten by then.
//!
//! A fact about a person may be used when [`Ctx::person_stamp`] is what it was before the fact was asked for, and [`Ctx::lease_holds`] for
//! the node of that person's home. Who finds the lease cold calls [`Ctx::wait_lease`].

use super::{Ctx, RunKey, Timer};
use crate::ids::{NodeId, ShardAddr, SlotId};
use crate::limits;
use crate::mail::Question;
use crate::map::BTreeSet;
use crate::mutants::Mutant;
use crate::time::Instant;
use alloc::vec::Vec;

#[derive(Clone, Debug)]
struct Lease {
    node: NodeId,
    /// The earliest of `by_shard`.
    until: Instant,
    /// Whoever uses it from then on asks again.
    renew_at: Instant,
    by_shard: Vec<(ShardAddr, Instant)>,
}

/// The leases of one shard, and who waits for one.
#[derive(Clone, Debug)]
pub struct Leases {
    held: Vec<Lease>,
    waiting: BTreeSet<RunKey>,
    timer_at: Instant,
}

impl Default for Leases {
    fn default() -> Self {
        Self { held: Vec::new(), waiting: BTreeSet::new(), timer_at: Instant::NEVER }
    }
}

impl Ctx {
    /// Whether what came from this node may be used now. Only asking renews a lease, so one that nobody uses costs nothing.
    #[inline]
    pub fn lease_holds(&mut self, node: NodeId) -> bool {
        if self.config.alone() {
            return true;
        }
        let now = self.now.mono;
        let known = self.leases.held.iter().position(|lease| lease.node == node);
        let Some(at) = known.or_else(|| self.begin_lease(node)) else { return false };
        if now >= self.leases.held[at].renew_at {
            self.renew_lease(at);
        }
        now < self.leases.held[at].until
    }

    /// Whether the system accounts are those that the present leader of their slot told.
    pub fn knows_system(&self) -> bool {
        self.config.alone() || self.system_from == self.routes.get(SlotId(0))
    }

    /// Whether a verdict may rest on [`Self::is_system`] now.
    pub fn system_holds(&mut self) -> bool {
        self.lease_holds(self.home_of(SlotId(0)).shard.node()) && self.knows_system()
    }

    /// Runs `key` when a lease begins to hold or a slot has another leader, and else when it is time to ask again.
    pub fn wait_lease(&mut self, key: RunKey) {
        self.counters.lease_waits += u64::from(self.leases.waiting.insert(key));
        if self.leases.timer_at == Instant::NEVER {
            self.arm_leases(self.now.mono + limits::LEASE_RENEW);
        }
    }

    pub fn lease_waiters(&self) -> usize {
        self.leases.waiting.len()
    }

    /// Each looks for itself whether it can go on.
    pub fn wake_lease_waiters(&mut self) {
        self.arm_leases(Instant::NEVER);
        for key in core::mem::take(&mut self.leases.waiting) {
            self.run.push_back(key);
        }
    }

    /// A shard answered the question that left at `sent`.
    pub fn on_lease(&mut self, by: ShardAddr, sent: Instant) {
        let now = self.now.mono;
        let sent = sent.min(now);
        let sent = self.plant(Mutant::PairLeaseFromArrival, sent, now);
        let Some(lease) = self.leases.held.iter_mut().find(|lease| lease.node == by.node()) else { return };
        let Some((_, until)) = lease.by_shard.iter_mut().find(|(shard, _)| *shard == by) else { return };
        *until = sent + limits::LEASE;
        let was_cold = now >= lease.until;
        lease.until = lease.by_shard.iter().map(|(_, until)| *until).min().unwrap_or_default();
        if was_cold && now < lease.until {
            self.wake_lease_waiters();
        }
    }

    /// Mail of this process may have been lost.
    pub fn end_lease(&mut self, process: ShardAddr) {
        self.leases.held.retain(|lease| lease.node != process.node());
        if self.system_from.leader.is_beside(process) {
            self.system_from.leader = ShardAddr::NOWHERE;
        }
    }

    /// None: mail does not reach that node.
    fn begin_lease(&mut self, node: NodeId) -> Option<usize> {
        let shards = self.all_shards().into_iter().filter(|shard| shard.node() == node);
        let by_shard: Vec<_> = shards.map(|shard| (shard, Instant(0))).collect();
        if by_shard.is_empty() {
            return None;
        }
        self.leases.held.push(Lease { node, until: Instant(0), renew_at: Instant(0), by_shard });
        Some(self.leases.held.len() - 1)
    }

    fn renew_lease(&mut self, at: usize) {
        self.counters.lease_renewals += 1;
        self.leases.held[at].renew_at = self.now.mono + limits::LEASE_RENEW;
        for (to, _) in self.leases.held[at].by_shard.clone() {
            self.ask_shard(to, Question::Lease { back: self.here(self.now.mono.0) });
        }
    }

    fn arm_leases(&mut self, at: Instant) {
        let mut armed = self.leases.timer_at;
        self.arm(Timer::Leases, &mut armed, at);
        self.leases.timer_at = armed;
    }
}
