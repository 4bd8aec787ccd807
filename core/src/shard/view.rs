//! Read-only access to a shard's state, for metrics, administration and tests.

use super::Shard;
use crate::clock::ClockStatus;
use crate::ctx::Counters;
use crate::ids::{ChannelKey, ConnRef, NodeId, SlotId};
use crate::impairment::HealthStatus;
use crate::slot::cluster::ClusterReport;
use crate::status::MemberState;

/// A cheap, read-only view of a shard.
#[derive(Clone, Copy)]
pub struct ShardView<'a> {
    pub(super) shard: &'a Shard,
}

impl<'a> ShardView<'a> {
    /// Returns whether the shard has finished its startup, and the node is not joining, retired or isolated.
    pub(super) fn is_connected(&self) -> bool {
        let is_member = matches!(self.member_state(), MemberState::Active | MemberState::Leaving);
        self.shard.ready && !self.shard.conns.is_partitioned() && is_member
    }

    /// Returns the state of the node's store in the cluster.
    #[must_use]
    pub fn member_state(&self) -> MemberState {
        self.shard.ctx.members.state()
    }

    /// Returns the node's impairments, and whether the node has withdrawn.
    #[must_use]
    pub fn health(&self) -> HealthStatus {
        self.shard.health.status()
    }

    /// Returns whether a graceful shutdown has finished, which requires all of the following:
    ///
    /// - Either the shutdown's grace period has expired, or all work is done. All work is done when all SENDs and API
    ///   calls have a response, no hook call is in flight, and the state of all channels is written.
    /// - All connections are closed, or their close timeout has expired.
    /// - All writes started within the grace period have completed, and all outputs have been polled.
    #[must_use]
    pub fn is_stopped(&self) -> bool {
        let shard = self.shard;
        let grace_expired = shard.shutdown_deadline.is_some_and(|deadline| shard.ctx.now.mono >= deadline);
        (grace_expired
            || (shard.is_flushed()
                && !shard.channels.has_streams()
                && shard.calls.is_empty()
                && shard.ctx.forwarded_call_count() == 0
                && shard.feeds.is_shut_down()))
            && shard.shutdown_deadline.is_some()
            && (shard.conns.is_empty()
                || shard
                    .shutdown_deadline
                    .is_some_and(|deadline| shard.ctx.now.mono >= deadline + super::limits::SHUTDOWN_CLOSE_TIMEOUT))
            && shard.has_finished_writes()
            && shard.ctx.pending_outputs() == 0
    }

    /// Returns whether shutdown has stored, for every channel, the seq up to which messages were pushed to their
    /// recipients. If so, the next process has nothing to redeliver. Returns `false` after a failed write, even though
    /// no write is pending any more.
    #[must_use]
    pub fn is_flushed(&self) -> bool {
        self.shard.is_flushed() && self.shard.ctx.io.is_idle() && !self.shard.ctx.halted
    }

    /// Returns whether a fatal storage error has halted the shard. A halted shard sends no more acks, and the process
    /// must exit.
    #[must_use]
    pub fn is_halted(&self) -> bool {
        self.shard.ctx.halted
    }

    /// Returns the status of the cluster slot, which replicates the cluster's identity and settings. Returns `None` if
    /// this shard does not host that slot.
    #[must_use]
    pub fn cluster(&self) -> Option<ClusterReport> {
        let Shard { ctx, slots, cluster, controller, .. } = self.shard;
        let topology = ctx.config.topology.as_ref()?;
        let conditions = controller.as_ref()?.conditions(topology, ctx.now.mono);
        Some(cluster.as_ref()?.report(slots, topology.clone(), conditions))
    }

    /// Returns the status of the node's clock.
    #[must_use]
    pub fn clock(&self) -> ClockStatus {
        self.shard.ctx.clock.status
    }

    /// Returns the number of open client connections.
    #[must_use]
    pub fn connections(&self) -> usize {
        self.shard.conns.len()
    }

    /// Returns the number of client connections that are logged in.
    #[must_use]
    pub fn sessions(&self) -> usize {
        self.shard.conns.session_count()
    }

    /// Returns the number of connections that read too slowly, so that their output buffer is over its threshold.
    #[must_use]
    pub fn lagging(&self) -> usize {
        self.shard.conns.lagging_count()
    }

    /// Returns the number of connections that are lagging or are catching up on missed messages. This scans all
    /// connections, so do not call it in every iteration of the event loop.
    #[must_use]
    pub fn catching_up(&self) -> usize {
        self.shard.conns.catching_up_count()
    }

    /// Returns the total size of all client output buffers in bytes.
    #[must_use]
    pub fn output_buffer_bytes(&self) -> usize {
        self.shard.conns.output_buffer_bytes()
    }

    /// Returns the number of users with at least one authenticated connection. Counts only the users whose slot this
    /// shard leads.
    #[must_use]
    pub fn users_online(&self) -> usize {
        self.shard.users.online_count()
    }

    /// Returns all connections that are registered for the users whose slot this shard leads. The sockets may be on any
    /// shard.
    pub fn registered_conns(&self) -> impl Iterator<Item = ConnRef> {
        let users = &self.shard.users;
        users.uids().flat_map(|uid| users.registered_conns(uid)).map(|entry| entry.conn)
    }

    /// Returns the number of channels in memory.
    #[must_use]
    pub fn channels(&self) -> usize {
        self.shard.channels.len()
    }

    /// Returns the number of channels that are being loaded for a SEND.
    #[must_use]
    pub fn activations(&self) -> usize {
        self.shard.channels.activation_count()
    }

    /// Returns the metrics of each kind of queue.
    #[must_use]
    pub fn queues(&self) -> &'a [crate::pools::QueueMetrics] {
        &self.shard.ctx.pools.queues
    }

    /// Returns the size in bytes of streamed message text that exists only in memory. The text of a stream is dropped
    /// from memory if the stream stays idle.
    #[must_use]
    pub fn stream_bytes(&self) -> usize {
        self.shard.channels.stream_bytes()
    }

    /// Returns (committed seq, distributed seq) of a channel, or `None` unless the channel is in memory and serving.
    /// The distributed seq is the seq up to which messages were pushed to their recipients.
    #[must_use]
    pub fn channel_seqs(&self, key: &ChannelKey) -> Option<(u64, u64)> {
        self.shard.channels.watermarks(key)
    }

    /// Returns the leader of each slot, as known to this shard.
    #[must_use]
    pub fn routes(&self) -> &'a crate::route::Routes {
        self.shard.ctx.routes()
    }

    /// Returns whether this shard's replica leads the channel.
    #[must_use]
    pub fn leads_channel(&self, key: &ChannelKey) -> bool {
        self.shard.channels.is_leader(key)
    }

    /// Returns whether this shard leads and serves `slot`, or `None` if this shard does not host the slot.
    #[must_use]
    pub fn leads_slot(&self, slot: SlotId) -> Option<bool> {
        self.shard.slots.hosts(slot).then(|| self.shard.slots.leads(slot))
    }

    /// Returns the slot and the target node of each leadership transfer in progress. The last value is `false` while
    /// the slot drains, and `true` once the leadership was offered to the target.
    pub fn transfers(&self) -> impl Iterator<Item = (SlotId, NodeId, bool)> {
        self.shard.transfers.progress()
    }

    /// Returns the other nodes that a bulk sync pass of this shard has confirmed to be in sync in `slot`.
    pub fn confirmed_in_sync(&self, slot: SlotId) -> impl Iterator<Item = NodeId> {
        self.shard.bulk_sync.confirmed_nodes(slot)
    }

    /// Returns the shard's event counters, which accumulate from startup.
    #[must_use]
    pub fn counters(&self) -> &'a Counters {
        &self.shard.ctx.counters
    }
}
