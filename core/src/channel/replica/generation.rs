//! Starts and ends the *generations* of a channel's log on this replica (cluster-and-raft 4.18, S80). A channel that is
//! deleted and created again gets a new generation, with a new log. Deleted generations are called *stale*.

use super::restore::LogTail;
use crate::channel::Channels;
use crate::ids::{ChannelNo, Position};
use crate::raft::Log;
use crate::router::Router;
use crate::slot::Slots;
use alloc::vec::Vec;

impl Channels {
    /// Starts an empty log for `generation`, and deletes the log of any older generation (S80).
    pub(super) fn start_generation(&mut self, ctx: &mut Router, slots: &mut Slots, index: u32, generation: u64) {
        let channel = &mut self.slab[index as usize];
        let had_old_log = channel.replica.head.exists();
        self.end_generation(ctx, index);
        let group_config = self.replicas.group_config(ctx);
        let channel = &mut self.slab[index as usize];
        let channel_no = ChannelNo(slots.allocate_channel_no(ctx, channel.slot));
        // All replicas compute the same start, so the skipped seqs are never replicated.
        let start = ctx.config.seq_skip.log_start(channel.slot, generation);
        channel.replica.head.start_log(channel_no, generation, start);
        channel.write.on_new_log();
        channel.create_group(ctx, group_config, Log::recover(Position::default(), Vec::new(), start), start);
        if had_old_log {
            // Write the new head row now, so that nothing on disk refers to the older generation.
            channel.write_head(ctx);
        }
    }

    /// Marks generations up to and including `generation` as stale. Ends the local replica's generation if it is one of
    /// them. A channel that is still loading makes this check when the load finishes.
    pub(in crate::channel) fn mark_stale(&mut self, ctx: &mut Router, index: u32, generation: u64) {
        let channel = &mut self.slab[index as usize];
        channel.replica.head.mark_stale(generation);
        if channel.lifecycle.is_running() {
            self.end_generation_if_stale(ctx, index);
        }
    }

    /// Ends the generation of the local log if that generation is stale.
    pub(in crate::channel) fn end_generation_if_stale(&mut self, ctx: &mut Router, index: u32) {
        let channel = &self.slab[index as usize];
        let has_log = channel.replica.head.exists() || channel.replica.group.is_some();
        if has_log && channel.replica.head.is_stale(channel.replica.head.row().generation) {
            self.end_generation(ctx, index);
        }
    }

    /// Ends the current generation: steps down, fails the pending acks, drops the Raft group and schedules the deletion
    /// of the log's rows.
    fn end_generation(&mut self, ctx: &mut Router, index: u32) {
        self.step_down(ctx, index);
        // A new instance number makes the channel ignore the results of the old replica's reads and writes in flight.
        let replica_instance = self.activations.next_number();
        let channel = &mut self.slab[index as usize];
        (channel.replica.instance, channel.replica.writes_in_flight, channel.replica.group) =
            (replica_instance, 0, None);
        channel.replica.tail = LogTail::default();
        let slot = channel.slot;
        if let Some(old_head) = channel.replica.head.end_log(ctx, slot, &channel.key) {
            ctx.counters.channel.generations_ended += 1;
            self.gc.purge_log(ctx, slot, &old_head);
        }
    }
}
