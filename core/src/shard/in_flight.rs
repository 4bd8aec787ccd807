//! What is under way in a shard. Each of these is, or is part of, a sum that decides what else is taken: one that does not come back to
//! nothing makes the shard refuse more and more.

use super::ShardView;
use alloc::vec::Vec;

/// Amounts by name.
pub type InFlightCounts = Vec<(&'static str, usize)>;

impl ShardView<'_> {
    /// What is under way or waits, as far as there is any. A shard that nobody wants anything of comes to rest: then there is none.
    /// Looks at everything: not for every turn.
    #[must_use]
    pub fn in_flight(&self) -> InFlightCounts {
        let shard = self.shard;
        let mut counts = InFlightCounts::new();
        counts.extend(shard.ctx.in_flight());
        counts.extend(shard.ctx.forwards_in_flight());
        counts.extend(shard.ctx.outbound_requests.in_flight());
        counts.extend(shard.ctx.inbound_requests.in_flight());
        counts.extend(shard.conns.in_flight());
        counts.extend(shard.users.in_flight());
        counts.extend(shard.channels.in_flight_counts());
        counts.extend(shard.cluster_pusher.in_flight());
        counts.extend(shard.slots.in_flight());
        counts.extend(shard.feeds.in_flight());
        counts.extend([
            ("interceptor requests", shard.interceptors.in_flight()),
            ("deliveries in push queues", shard.pusher.len()),
            ("pushes not yet accepted by a slot", shard.channels.pending_push_count()),
            ("bytes of unsent pushes without a channel", shard.ctx.hook_sources.unsent_push_bytes),
            ("slot transfers", shard.transfers.in_flight()),
            ("cluster state reads", shard.cluster.as_ref().map_or(0, |cluster| cluster.in_flight())),
            ("calls", shard.calls.len()),
            ("outbox entries", shard.outbox.len()),
            ("active outbox entries", shard.outbox.active_count()),
            ("obsolete lists to purge", shard.list_sweeper.len()),
            ("contact check requests", shard.contact_checks.len()),
            ("state machines waiting for a lease", shard.ctx.lease_waiter_count()),
            ("pending cache invalidations", shard.grants.in_flight()),
        ]);
        counts.retain(|(_, count)| *count > 0);
        counts
    }
}
