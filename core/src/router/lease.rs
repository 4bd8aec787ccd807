//! Leases that limit how long a shard may use cached slot data (semantics 4.6.9).
//!
//! A shard holds one lease per node, including its own node. The lease covers the data cached from the slots that the
//! node leads. To renew the lease, the shard sends a lease request to every shard of that node. Each response is a
//! *grant* for the slots of the responding shard, so a stalled shard does not affect the slots of the other shards. A
//! grant is valid for `LEASE_DURATION`, counted from the time at which the request was sent. Shard messages arrive in
//! order. So when a response arrives, all cache invalidations that its shard sent before it have already been applied.
//!
//! Cached data about a user may be used only if both of these conditions hold:
//!
//! - [`Router::contact_version`] has not changed since the data was requested, or the data decides one of the
//!   [`EarlierSends`](super::EarlierSends).
//! - [`Router::check_lease`] succeeds for the shard that leads the user's slot. If it fails, the caller waits with
//!   [`Router::wait_for_lease`].

use super::limits;
use super::{Router, RouterTimer};
use crate::ctx::{RunKey, TimerState};
use crate::ids::{NodeId, ShardAddr, SlotId};
use crate::instrument::{SimOnly, Site};
use crate::map::BTreeMap;
use crate::map::BTreeSet;
use crate::shard_msg::ShardRequest;
use crate::time::Instant;
use alloc::vec::Vec;

/// The lease for one node.
#[derive(Clone, Debug)]
struct Lease {
    node: NodeId,
    /// The first use of the lease at or after this time renews it.
    renew_at: Instant,
    /// Expiry time of the grant from each shard of the node, indexed by shard ID.
    by_shard: Vec<(ShardAddr, Instant)>,
}

/// The leases of one shard, and the connections, channels and hook feeds that wait for a lease.
#[derive(Clone, Debug, Default)]
pub(super) struct Leases {
    held: Vec<Lease>,
    waiting: BTreeSet<RunKey>,
    /// The time of the latest request that each shard has granted.
    granted: SimOnly<BTreeMap<ShardAddr, Instant>>,
    timer: TimerState,
}

impl Router {
    /// Returns whether data cached from the slots of `leader` may be used now, and starts a renewal if one is due.
    ///
    /// Only this check renews a lease, so an unused lease causes no traffic.
    #[inline]
    pub fn check_lease(&mut self, leader: ShardAddr) -> bool {
        let is_valid = self.use_lease(leader);
        if let Some(granted) = self.leases.granted.get_or_create(&self.ctx.instruments).filter(|_| is_valid) {
            let is_recent = granted.get(&leader).is_some_and(|at| self.ctx.now.mono < *at + limits::LEASE_DURATION);
            assert!(is_recent, "a shard uses a lease that has expired or was not granted");
        }
        is_valid
    }

    #[inline]
    fn use_lease(&mut self, leader: ShardAddr) -> bool {
        let now = self.ctx.now.mono;
        let node = leader.node();
        let existing = self.leases.held.iter().position(|lease| lease.node == node);
        let Some(index) = existing.or_else(|| self.create_lease(node)) else { return false };
        if now >= self.leases.held[index].renew_at {
            if self.ctx.instruments.inject(Site::LeaseExpired, None) {
                self.leases.held[index].by_shard.iter_mut().for_each(|(_, expires_at)| *expires_at = now);
            }
            self.renew_lease(index);
        }
        let grant = self.leases.held[index].by_shard.get(usize::from(leader.id().0));
        grant.is_some_and(|(grantor, expires_at)| *grantor == leader && now < *expires_at)
    }

    /// Returns whether the cached list of system accounts came from the current leader of slot 0, which stores that
    /// list.
    pub fn has_current_system_uids(&self) -> bool {
        self.system_uids_source == self.routes.get(SlotId(0))
    }

    /// Returns whether the cached list of system accounts may be used now, for example through [`Self::is_system_uid`].
    /// Starts a lease renewal if one is due.
    pub fn check_system_lease(&mut self) -> bool {
        self.check_lease(self.slot_leader(SlotId(0)).shard) && self.has_current_system_uids()
    }

    /// Schedules `key` to run when any lease becomes valid or a slot leader changes, and at the latest after
    /// `LEASE_RENEW_INTERVAL`.
    pub fn wait_for_lease(&mut self, key: impl Into<RunKey>) {
        self.ctx.counters.router.lease_waits += u64::from(self.leases.waiting.insert(key.into()));
        if !self.leases.timer.is_armed() {
            self.ctx.arm(RouterTimer::Leases, &mut self.leases.timer, self.ctx.now.mono + limits::LEASE_RENEW_INTERVAL);
        }
    }

    pub(super) fn lease_waiter_count(&self) -> usize {
        self.leases.waiting.len()
    }

    /// Schedules everything that waits for a lease. Each waiter checks its lease again when it runs.
    pub fn wake_lease_waiters(&mut self) {
        self.ctx.arm(RouterTimer::Leases, &mut self.leases.timer, Instant::NEVER);
        for key in core::mem::take(&mut self.leases.waiting) {
            self.ctx.run_queue.push_back(key);
        }
    }

    /// Handles the response from shard `from` to the lease request that was sent at `sent_at`.
    pub fn on_lease_granted(&mut self, from: ShardAddr, sent_at: Instant) {
        if let Some(granted) = self.leases.granted.get_mut() {
            granted.insert(from, sent_at);
        }
        let now = self.ctx.now.mono;
        let sent_at = sent_at.min(now);
        let Some(lease) = self.leases.held.iter_mut().find(|lease| lease.node == from.node()) else { return };
        let Some((_, expires_at)) = lease.by_shard.iter_mut().find(|(shard, _)| *shard == from) else { return };
        let was_expired = now >= *expires_at;
        *expires_at = sent_at + limits::LEASE_DURATION;
        if was_expired && now < *expires_at {
            self.wake_lease_waiters();
        }
    }

    /// Drops the lease for the node of `process`, because cache invalidations from that process may have been lost. If
    /// the cached system accounts came from that process, they are no longer current either.
    pub(super) fn drop_lease(&mut self, process: ShardAddr) {
        self.leases.held.retain(|lease| lease.node != process.node());
        if self.system_uids_source.leader.is_same_process(process) {
            self.system_uids_source.leader = ShardAddr::NONE;
        }
    }

    /// Adds an expired lease for `node` and returns its index, or `None` if the node is unreachable.
    fn create_lease(&mut self, node: NodeId) -> Option<usize> {
        let shards = self.all_shards().into_iter().filter(|shard| shard.node() == node);
        let by_shard: Vec<_> = shards.map(|shard| (shard, Instant(0))).collect();
        if by_shard.is_empty() {
            return None;
        }
        self.leases.held.push(Lease { node, renew_at: Instant(0), by_shard });
        Some(self.leases.held.len() - 1)
    }

    fn renew_lease(&mut self, index: usize) {
        self.ctx.counters.router.lease_renewals += 1;
        self.leases.held[index].renew_at = self.ctx.now.mono + limits::LEASE_RENEW_INTERVAL;
        for (to, _) in self.leases.held[index].by_shard.clone() {
            // The reply address carries the send time, which the response echoes to `on_lease_granted`.
            self.send_request(to, ShardRequest::Lease { reply_to: self.ctx.local_address(self.ctx.now.mono.0) });
        }
    }
}
