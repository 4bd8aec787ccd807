//! Collects a shard's in-flight counters for leak detection.
//!
//! Each counter must return to zero when the shard is idle. Admission control depends on many of them, so a leak can
//! make the shard reject more and more work.

use super::ShardView;
use alloc::vec::Vec;

/// In-flight counters, as (description, value).
pub type InFlightCounts = Vec<(&'static str, usize)>;

impl ShardView<'_> {
    /// Returns all nonzero counters of in-flight and queued work. The result is empty for an idle shard.
    ///
    /// This scans all state, so do not call it in every iteration of the event loop.
    #[must_use]
    pub fn in_flight(&self) -> InFlightCounts {
        let shard = self.shard;
        let mut counts = InFlightCounts::new();
        counts.extend(shard.ctx.in_flight());
        counts.extend(shard.ctx.io.in_flight());
        counts.extend(shard.conns.in_flight());
        counts.extend(shard.users.in_flight());
        counts.extend(shard.channels.in_flight_counts());
        counts.extend(shard.pusher.in_flight());
        counts.extend(shard.slots.in_flight());
        counts.extend(shard.outbox.in_flight());
        counts.extend(shard.feeds.in_flight());
        counts.extend([
            ("interceptor requests", shard.interceptors.in_flight()),
            ("pushes not yet accepted by a slot", shard.channels.pending_push_count()),
            ("bytes of unsent pushes without a channel", shard.ctx.pushes.unsent_bytes),
            ("bulk sync requests", shard.bulk_sync.in_flight()),
            ("slot transfers", shard.transfers.in_flight()),
            ("cluster state reads", shard.cluster.as_ref().map_or(0, |cluster| cluster.in_flight())),
            ("requested cluster changes", shard.controller.as_ref().map_or(0, |controller| controller.in_flight())),
            ("API calls", shard.calls.len()),
            ("groups and slots with pending notices", shard.chat.notices.in_flight()),
            ("reads in outbound batches", shard.outbound_batches.in_flight()),
            ("reads in inbound batches", shard.inbound_batches.in_flight()),
            ("replaced uid lists whose entries must be removed", shard.list_sweeper.len()),
            ("pending cache invalidations", shard.grants.in_flight()),
        ]);
        counts.retain(|(_, count)| *count > 0);
        counts
    }
}
