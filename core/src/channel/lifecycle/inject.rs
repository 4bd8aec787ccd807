//! Makes the channels of an instrumented shard drop their state early.

use crate::channel::Channels;
use crate::instrument::Site;
use crate::router::Router;
use crate::slot::Slots;

impl Channels {
    /// May drop the caches of the channel at `index` or quiesce it. Returns `true` if the channel must be evicted.
    #[inline]
    pub(super) fn inject_state_loss(&mut self, ctx: &mut Router, slots: &mut Slots, index: u32) -> bool {
        let channel = &mut self.slab[index as usize];
        if !ctx.instruments.is_enabled() || !channel.lifecycle.is_running() {
            return false;
        }
        let slot = channel.slot;
        let is_idle_leader = channel.replica.is_leader() && channel.has_no_pending_work();
        if is_idle_leader && ctx.instruments.inject(Site::ChannelCachesDropped, slot) {
            channel.write.invalidate();
            channel.fanout.invalidate_members();
        }
        if is_idle_leader && ctx.instruments.inject(Site::ChannelQuiesced, slot) {
            self.quiesce(ctx, slots, index);
        }
        self.slab[index as usize].can_evict_early() && ctx.instruments.inject(Site::ChannelEvicted, slot)
    }
}
