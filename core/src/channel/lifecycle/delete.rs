//! Channel deletion, which ends the channel's current generation (cluster-and-raft 4.18, S80). A channel that is
//! created again gets a new generation. Deleted generations are called *stale*.
//!
//! This version proposes no deletion: the API deletes messages by seq instead. The stored formats can still hold one,
//! as a slot command that marks the channel's generation row as deleted. Every node that applies such a command removes
//! its replica of the channel.

use crate::channel::Channels;
use crate::ids::ChannelKey;
use crate::router::Router;
use crate::slot::Slots;

impl Channels {
    /// Handles a channel whose generation row is missing or marked as deleted. Creates the channel if SENDs or reads
    /// are waiting for it.
    pub(super) fn on_no_generation_row(&mut self, ctx: &mut Router, slots: &mut Slots, index: u32) {
        let channel = &mut self.slab[index as usize];
        if !channel.write.has_queued() && !channel.read_queue.has_waiting() {
            // Drop the stream events (updates to sent messages) that arrived in the meantime, because there will be no
            // leader to distribute them.
            ctx.counters.channel.events_dropped += channel.fanout.len() as u64;
            channel.fanout.clear();
            channel.lifecycle.control.stop_managing();
            return channel.arm(ctx, index);
        }
        // SENDs or reads are waiting, so create the channel with a new generation.
        self.reconcile(ctx, slots, index);
    }

    /// Removes the local data of the channel's generations up to and including `generation`. Called when the slot
    /// applies a deletion, and when bulk sync finds a replica of a stale generation.
    pub fn on_delete_applied(&mut self, ctx: &mut Router, slots: &mut Slots, key: &ChannelKey, generation: u64) {
        self.changes.record(key);
        self.remove_deleted_streams(ctx, key, generation, None);
        // If the channel cannot be loaded now, its data stays on disk. The next load sees that the generation is stale.
        let Some(index) = self.ensure_loaded(ctx, slots, key) else { return };
        self.mark_stale(ctx, index, generation);
        let control = &mut self.slab[index as usize].lifecycle.control;
        if control.generation().is_some_and(|managed| managed <= generation) {
            control.set_generation_row(None);
            self.on_no_generation_row(ctx, slots, index);
        }
    }
}
