//! Collects the metrics of a shard.

use super::ShardView;
use crate::ids::SlotId;
use crate::state_machine::{ActivitySummary, MetricsSnapshot};

crate::counters! {
    /// The gauges of a shard.
    Gauges:
    /// Open client connections, including those that have not logged in yet.
    connections,
    /// Connections whose client reads more slowly than messages arrive.
    connections_lagging,
    /// Subscriptions of connections to open channels.
    subscriptions,
    /// Total size of the output buffers of all client connections.
    output_buffer_bytes,
    /// Users with at least one connection, counted by the shard that leads the user's slot.
    users_online,
    /// Channels that are loaded in memory.
    channels,
    /// Estimated memory of the loaded channels, which `limits.maxChannelMemory` limits.
    channel_memory_bytes,
    /// Estimated memory of the cached member lists of large channels, including the copies from other nodes.
    member_list_memory_bytes,
    /// Channels that are being loaded for a message, which `limits.maxActivations` limits.
    channel_activations,
    /// Messages that wait until their channel may be loaded.
    sends_awaiting_activation,
    /// Slots with a voter that is not in sync, counted by the shard that leads the slot.
    slots_under_replicated,
    /// Slots whose members are being changed, counted by the shard that leads the slot.
    slots_moving,
    /// Moving slots that wait for an unreachable node, or whose bulk sync keeps failing.
    slot_moves_blocked,
}

impl ShardView<'_> {
    /// Returns all metrics of the shard.
    #[must_use]
    pub fn metrics(&self) -> MetricsSnapshot {
        let ctx = &self.shard.ctx;
        let counters = self.counters();
        let links = ctx.links().counters();
        let led_slots = (0..ctx.config.slots).map(SlotId).filter(|slot| self.shard.slots.leads(*slot));
        let is_under_replicated = |slot: &SlotId| {
            let voters = self.shard.slots.membership(*slot).map(|config| config.all_voters()).unwrap_or_default();
            voters.into_iter().any(|voter| !self.shard.bulk_sync.is_in_sync(ctx, &self.shard.slots, *slot, voter))
        };
        let moves = || self.shard.mover.slots().filter_map(|slot| self.shard.move_progress(slot));
        let gauges = Gauges {
            connections: self.connections() as u64,
            connections_lagging: self.lagging() as u64,
            subscriptions: self.shard.conns.subscriptions.count() as u64,
            output_buffer_bytes: self.output_buffer_bytes() as u64,
            users_online: self.users_online() as u64,
            channels: self.channels() as u64,
            channel_memory_bytes: self.shard.channels.memory_bytes() as u64,
            member_list_memory_bytes: (self.shard.channels.member_list_bytes() + ctx.received_uids_bytes()) as u64,
            channel_activations: self.shard.channels.activation_count() as u64,
            sends_awaiting_activation: self.shard.channels.waiting_send_count() as u64,
            slots_under_replicated: led_slots.filter(is_under_replicated).count() as u64,
            slots_moving: moves().count() as u64,
            slot_moves_blocked: moves().filter(|progress| progress.is_blocked()).count() as u64,
        };
        // Link counters are reported only after the shard has sent a frame to a peer, so a standalone node omits them.
        let has_link_traffic = links.frames_out > 0;
        let shard_links = ctx.shard_links().counters().iter().filter(|_| has_link_traffic);
        MetricsSnapshot {
            counters: counters.iter().chain(shard_links).collect(),
            gauges: gauges.iter().collect(),
            links: links.iter().filter(|_| has_link_traffic).collect(),
            summary: ActivitySummary {
                connections: gauges.connections,
                connections_lagging: gauges.connections_lagging,
                users_online: gauges.users_online,
                sends: counters.conn.sends,
                appended_entries: counters.channel.appended_entries,
                recvs: counters.conn.recvs,
            },
            queues: ctx.pools.queues.clone(),
            handlers: ctx.pools.handlers.clone(),
            histograms: ctx.histograms.clone(),
            clock: self.clock(),
        }
    }
}
