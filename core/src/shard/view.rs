//! What others may see of a shard: nothing here changes it.

use super::Shard;
use crate::conn::stats::ConnStats;
use crate::counters::Counters;
use crate::histograms::{FrameBytes, Histograms};
use crate::ids::{ChannelKey, ConnId, ConnRef, SlotId};
use crate::link::LinkCounters;
use crate::link::shard_msg::ShardLinkCounters;
use crate::slot::SlotReport;
use crate::slot::cluster::ClusterReport;
use crate::timeline::Timeline;

/// A cheap read-only look at a shard.
#[derive(Clone, Copy)]
pub struct ShardView<'a> {
    pub(super) shard: &'a Shard,
}

impl<'a> ShardView<'a> {
    /// All slots lead and calls are served. It ceases to hold while the node is cut off from a majority.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.shard.ready && !self.shard.conns.is_partitioned()
    }

    /// A graceful stop has finished: no SEND and no call is owed its answer, all connections are closed or have had their time for it,
    /// nothing waits for the disk, and what was handed on is written down, unless the grace was too short for that.
    #[must_use]
    pub fn is_stopped(&self) -> bool {
        let shard = self.shard;
        let grace_expired = shard.shutdown_deadline.is_some_and(|deadline| shard.ctx.now.mono >= deadline);
        (grace_expired
            || (shard.is_flushed()
                && shard.calls.is_empty()
                && shard.ctx.outbound_requests.call_count() == 0
                && shard.feeds.is_shut_down()))
            && shard.shutdown_deadline.is_some()
            && (shard.conns.is_empty()
                || shard
                    .shutdown_deadline
                    .is_some_and(|deadline| shard.ctx.now.mono >= deadline + crate::limits::SHUTDOWN_CLOSE_TIMEOUT))
            && shard.has_finished_writes()
            && shard.ctx.pending_outputs() == 0
    }

    /// What was handed on is written down, and on disk: the next process has nothing to hand on again. A write that failed has left
    /// nothing to wait for, and nothing on disk.
    #[must_use]
    pub fn is_flushed(&self) -> bool {
        self.shard.is_flushed() && self.shard.ctx.is_store_idle() && !self.shard.ctx.halted
    }

    /// A write failed: the shard makes no further promise and the process must end.
    #[must_use]
    pub fn is_halted(&self) -> bool {
        self.shard.ctx.halted
    }

    /// The node differs from the stored state of its cluster, and the process must end. [`Self::cluster`] says why.
    #[must_use]
    pub fn has_cluster_mismatch(&self) -> bool {
        self.shard.cluster.as_ref().is_some_and(|cluster| cluster.join_error().is_some())
    }

    /// The cluster's slot, if it is at this shard.
    #[must_use]
    pub fn cluster(&self) -> Option<ClusterReport> {
        Some(self.shard.cluster.as_ref()?.report(&self.shard.ctx, &self.shard.slots))
    }

    /// Latencies and refusals.
    #[must_use]
    pub const fn histograms(&self) -> &'a Histograms {
        &self.shard.ctx.histograms
    }

    /// Bytes by kind of frame.
    #[must_use]
    pub const fn frame_bytes(&self) -> &'a FrameBytes {
        &self.shard.ctx.frame_bytes
    }

    /// What it did lately.
    #[must_use]
    pub const fn timeline(&self) -> &'a Timeline {
        &self.shard.ctx.timeline
    }

    /// The slots that this shard leads.
    pub fn slot_reports(&self) -> impl Iterator<Item = SlotReport> {
        let shard = self.shard;
        (0..shard.ctx.config.slots)
            .map(SlotId)
            .filter_map(|slot| shard.slots.report(&shard.ctx, slot, shard.transfers.target(slot)))
    }

    /// Open sockets.
    #[must_use]
    pub fn connections(&self) -> usize {
        self.shard.conns.len()
    }

    /// Of these, how many read too slowly: too much waits to be written to them.
    #[must_use]
    pub fn lagging(&self) -> usize {
        self.shard.conns.lagging_count()
    }

    /// Connections that have missed something and will still get it. Looks at all of them: not for every turn.
    #[must_use]
    pub fn catching_up(&self) -> usize {
        self.shard.conns.catching_up_count()
    }

    /// Bytes that wait to be written to them.
    #[must_use]
    pub fn output_buffer_bytes(&self) -> usize {
        self.shard.conns.output_buffer_bytes()
    }

    /// One of them, if it is authenticated.
    #[must_use]
    pub fn connection(&self, id: ConnId) -> Option<ConnStats> {
        self.shard.conns.stats(id)
    }

    /// Users with at least one authenticated connection, by user authority.
    #[must_use]
    pub fn users_online(&self) -> usize {
        self.shard.users.online_count()
    }

    /// The connections that the registries of this shard name.
    pub fn registered_conns(&self) -> impl Iterator<Item = ConnRef> {
        let users = &self.shard.users;
        users.uids().flat_map(|uid| users.registered_conns(uid)).map(|entry| entry.conn)
    }

    /// Channels in memory.
    #[must_use]
    pub fn channels(&self) -> usize {
        self.shard.channels.len()
    }

    /// Bytes of messages that are being written and are in memory only: they go when nobody adds to them for long.
    #[must_use]
    pub fn stream_bytes(&self) -> usize {
        self.shard.channels.stream_bytes()
    }

    /// (committed seq, distributed seq) of a channel that is in memory and serves.
    #[must_use]
    pub fn channel_seqs(&self, key: &ChannelKey) -> Option<(u64, u64)> {
        self.shard.channels.watermarks(key)
    }

    /// The generation of a channel that is in memory.
    #[must_use]
    pub fn channel_generation(&self, key: &ChannelKey) -> Option<u64> {
        self.shard.channels.generation(key)
    }

    /// Who leads each slot, as far as this shard was told.
    #[must_use]
    pub fn routes(&self) -> &'a crate::route::Routes {
        &self.shard.ctx.routes
    }

    /// Whether this replica leads a channel.
    #[must_use]
    pub fn leads_channel(&self, key: &ChannelKey) -> bool {
        self.shard.channels.is_leader(key)
    }

    /// Whether a slot of this shard is led by it and serves; None: it belongs to another shard.
    #[must_use]
    pub fn leads_slot(&self, slot: SlotId) -> Option<bool> {
        self.shard.slots.hosts(slot).then(|| self.shard.slots.leads(slot))
    }

    #[must_use]
    pub fn shard_link_counters(&self) -> &'a ShardLinkCounters {
        self.shard.ctx.shard_links.counters()
    }

    #[must_use]
    pub fn link_counters(&self) -> &'a LinkCounters {
        self.shard.ctx.links.counters()
    }

    #[must_use]
    pub fn counters(&self) -> &'a Counters {
        &self.shard.ctx.counters
    }
}
