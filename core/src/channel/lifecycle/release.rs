//! Evicts an idle replica so that bulk sync can write to its log. A log has only one writer at a time.

use crate::channel::Channels;
use crate::ctx::Ctx;
use crate::ids::ChannelKey;
use crate::slot::Slots;

impl Channels {
    /// Evicts the channel `key` if it is in memory, is only a follower here, and has no state that would be lost.
    pub(in crate::channel) fn evict_if_idle(&mut self, ctx: &mut Ctx, slots: &mut Slots, key: &ChannelKey) {
        let Some(index) = self.by_key.get(key).copied() else { return };
        let channel = &self.slab[index as usize];
        if !channel.replica.is_leader() && channel.can_evict_early() {
            ctx.counters.channel.channels_evicted += 1;
            self.evict_and_refill(ctx, slots, index);
        }
    }
}
