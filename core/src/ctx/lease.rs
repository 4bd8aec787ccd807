//! The lease of a pair of nodes (semantics 4.6.9). What this shard remembers of the slots of a node, its own node too, holds as long as
//! all shards of that node have answered a question that was sent less than a second ago. Mail keeps its order, so whatever they declared
//! void before their answer is forgotten by then.
//!
//! A fact about a person may be used when [`Ctx::contact_version`] is what it was before the fact was asked for, and [`Ctx::check_lease`] for
//! the node of that person's home. Who finds the lease cold calls [`Ctx::wait_for_lease`].

use super::{Ctx, RunKey, Timer};
use crate::ids::{NodeId, ShardAddr, SlotId};
use crate::limits;
use crate::map::BTreeSet;
use crate::mutants::Mutant;
use crate::shard_msg::ShardRequest;
use crate::time::Instant;
use alloc::vec::Vec;

#[derive(Clone, Debug)]
struct Lease {
    node: NodeId,
    /// The earliest of `by_shard`.
    expires_at: Instant,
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
    pub fn check_lease(&mut self, node: NodeId) -> bool {
        if self.config.is_standalone() {
            return true;
        }
        let now = self.now.mono;
        let existing = self.leases.held.iter().position(|lease| lease.node == node);
        let Some(index) = existing.or_else(|| self.create_lease(node)) else { return false };
        if now >= self.leases.held[index].renew_at {
            self.renew_lease(index);
        }
        now < self.leases.held[index].expires_at
    }

    /// Whether the system accounts are those that the present leader of their slot told.
    pub fn has_current_system_uids(&self) -> bool {
        self.config.is_standalone() || self.system_uids_source == self.routes.get(SlotId(0))
    }

    /// Whether a verdict may rest on [`Self::is_system_uid`] now.
    pub fn check_system_lease(&mut self) -> bool {
        self.check_lease(self.slot_leader(SlotId(0)).shard.node()) && self.has_current_system_uids()
    }

    /// Runs `key` when a lease begins to hold or a slot has another leader, and else when it is time to ask again.
    pub fn wait_for_lease(&mut self, key: RunKey) {
        self.counters.lease_waits += u64::from(self.leases.waiting.insert(key));
        if self.leases.timer_at == Instant::NEVER {
            self.arm_leases_timer(self.now.mono + limits::LEASE_RENEW_INTERVAL);
        }
    }

    pub fn lease_waiter_count(&self) -> usize {
        self.leases.waiting.len()
    }

    /// Each looks for itself whether it can go on.
    pub fn wake_lease_waiters(&mut self) {
        self.arm_leases_timer(Instant::NEVER);
        for key in core::mem::take(&mut self.leases.waiting) {
            self.run_queue.push_back(key);
        }
    }

    /// A shard answered the question that left at `sent`.
    pub fn on_lease_granted(&mut self, from: ShardAddr, sent_at: Instant) {
        let now = self.now.mono;
        let sent_at = sent_at.min(now);
        let sent_at = self.mutate(Mutant::NodeLeaseStartsAtResponse, sent_at, now);
        let Some(lease) = self.leases.held.iter_mut().find(|lease| lease.node == from.node()) else { return };
        let Some((_, expires_at)) = lease.by_shard.iter_mut().find(|(shard, _)| *shard == from) else { return };
        *expires_at = sent_at + limits::LEASE_DURATION;
        let was_expired = now >= lease.expires_at;
        lease.expires_at = lease.by_shard.iter().map(|(_, expires_at)| *expires_at).min().unwrap_or_default();
        if was_expired && now < lease.expires_at {
            self.wake_lease_waiters();
        }
    }

    /// Mail of this process may have been lost.
    pub fn drop_lease(&mut self, process: ShardAddr) {
        self.leases.held.retain(|lease| lease.node != process.node());
        if self.system_uids_source.leader.is_same_process(process) {
            self.system_uids_source.leader = ShardAddr::NONE;
        }
    }

    /// None: mail does not reach that node.
    fn create_lease(&mut self, node: NodeId) -> Option<usize> {
        let shards = self.all_shards().into_iter().filter(|shard| shard.node() == node);
        let by_shard: Vec<_> = shards.map(|shard| (shard, Instant(0))).collect();
        if by_shard.is_empty() {
            return None;
        }
        self.leases.held.push(Lease { node, expires_at: Instant(0), renew_at: Instant(0), by_shard });
        Some(self.leases.held.len() - 1)
    }

    fn renew_lease(&mut self, index: usize) {
        self.counters.lease_renewals += 1;
        self.leases.held[index].renew_at = self.now.mono + limits::LEASE_RENEW_INTERVAL;
        for (to, _) in self.leases.held[index].by_shard.clone() {
            self.send_request(to, ShardRequest::Lease { reply_to: self.local_address(self.now.mono.0) });
        }
    }

    fn arm_leases_timer(&mut self, at: Instant) {
        let mut armed = self.leases.timer_at;
        self.arm(Timer::Leases, &mut armed, at);
        self.leases.timer_at = armed;
    }
}
