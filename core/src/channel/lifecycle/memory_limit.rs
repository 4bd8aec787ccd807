//! Limits the memory of a shard's channels to `ShardConfig::channel_bytes_max`, by evicting the least recently used
//! channels before their idle timeout. Leaders and followers count alike.
//!
//! A leader must quiesce before it can be evicted, which takes a round trip to its followers. Early eviction therefore
//! starts at 7/8 of the limit. The last 1/16 is reserved for followers. Otherwise all nodes could be full of leaders
//! that wait for followers that cannot be loaded. Followers keep this reserve even if the leaders have grown beyond the
//! limit since they were loaded.
//!
//! If no channel is idle, a SEND waits for memory and is then rejected. A follower is needed for a message that is
//! already appended, so it replaces another follower, even a busy one. If all followers have a load or a write in
//! flight, the Raft message is dropped, and the leader resends it.
//!
//! The size of a channel is an estimate, which is updated whenever the channel's timer fires. Handling a message
//! updates neither that size nor the channel's position in the eviction order.

use crate::channel::limits;
use crate::channel::{Channel, Channels};
use crate::ctx::Ctx;
use crate::map::BTreeSet;
use crate::raft::group::RaftGroup;
use crate::router::Router;
use crate::shard_msg::ChannelRef;
use crate::slot::Slots;
use crate::time::Instant;
use alloc::vec::Vec;

/// The accounting of one channel in memory.
#[derive(Clone, Copy, Debug, Default)]
struct ChannelUsage {
    /// The estimated size in bytes.
    bytes: usize,
    /// The channel's key in `ChannelMemory::by_last_use`. The channel may have been used since.
    used_at: Instant,
    /// The end of the log when the channel was last measured. A change shows that a follower is in use.
    last_seq: u64,
    /// Whether this shard did not manage the channel when it was last measured.
    is_follower: bool,
}

impl ChannelUsage {
    /// Returns the size in bytes that counts toward the followers' reserve.
    const fn follower_bytes(self) -> usize {
        if self.is_follower { self.bytes } else { 0 }
    }
}

/// The memory that the channels of one shard use.
#[derive(Clone, Debug, Default)]
pub(super) struct ChannelMemory {
    /// The usage by slab index.
    usages: Vec<ChannelUsage>,
    /// All channels as (`ChannelUsage::used_at`, slab index).
    by_last_use: BTreeSet<(Instant, u32)>,
    /// The estimated size of all channels in bytes.
    bytes: usize,
    /// The part of `bytes` that belongs to followers.
    follower_bytes: usize,
    /// The leaders that are quiescing in order to be evicted, each with the time at which that attempt is abandoned.
    quiescing: Vec<(ChannelRef, Instant)>,
}

impl ChannelMemory {
    /// Starts tracking the channel that was just loaded at `index`. `as_leader` is `true` if this shard leads its slot.
    pub fn insert(&mut self, index: u32, now: Instant, as_leader: bool) {
        if self.usages.len() <= index as usize {
            self.usages.resize(index as usize + 1, ChannelUsage::default());
        }
        self.usages[index as usize] = ChannelUsage { used_at: now, ..ChannelUsage::default() };
        self.by_last_use.insert((now, index));
        self.set_size(index, limits::CHANNEL_BASE_BYTES, !as_leader);
    }

    /// Stops tracking the channel that was evicted from `index`.
    pub fn remove(&mut self, index: u32) {
        self.by_last_use.remove(&(self.usages[index as usize].used_at, index));
        self.set_size(index, 0, false);
    }

    fn set_size(&mut self, index: u32, bytes: usize, is_follower: bool) {
        let usage = &mut self.usages[index as usize];
        let previous = core::mem::replace(usage, ChannelUsage { bytes, is_follower, ..*usage });
        self.bytes = self.bytes + bytes - previous.bytes;
        self.follower_bytes = self.follower_bytes + usage.follower_bytes() - previous.follower_bytes();
    }

    fn mark_used(&mut self, index: u32, at: Instant) {
        let used_at = &mut self.usages[index as usize].used_at;
        if *used_at < at {
            self.by_last_use.remove(&(core::mem::replace(used_at, at), index));
            self.by_last_use.insert((at, index));
        }
    }

    /// Returns the number of bytes to free so that one more channel fits into `sixteenths` / 16 of the limit.
    fn excess(&self, ctx: &Ctx, sixteenths: usize) -> usize {
        (self.bytes + limits::CHANNEL_BASE_BYTES).saturating_sub(sixteenth_of_limit(ctx) * sixteenths)
    }

    /// Returns whether one more follower fits into the followers' reserve.
    fn has_follower_reserve(&self, ctx: &Ctx) -> bool {
        self.follower_bytes + limits::CHANNEL_BASE_BYTES <= sixteenth_of_limit(ctx)
    }
}

/// Returns 1/16 of the shard's memory limit in bytes.
fn sixteenth_of_limit(ctx: &Ctx) -> usize {
    let channels = ctx.config.channel_bytes_max / limits::CHANNEL_BASE_BYTES;
    channels.clamp(limits::CHANNELS_MIN, limits::CHANNELS_MAX) * limits::CHANNEL_BASE_BYTES / 16
}

impl Channels {
    /// Returns the estimated size of the channels in memory, in bytes.
    #[must_use]
    pub const fn memory_bytes(&self) -> usize {
        self.activations.memory.bytes
    }

    /// Updates the size of the channel at `index` and its position in the eviction order.
    pub(super) fn measure(&mut self, now: Instant, index: u32) {
        let (Some(channel), memory) = (self.slab.get(index as usize), &mut self.activations.memory) else { return };
        memory.set_size(index, channel.memory_bytes(), !channel.lifecycle.is_managed());
        let usage = &mut memory.usages[index as usize];
        let has_grown = core::mem::replace(&mut usage.last_seq, channel.last_seq()) != channel.last_seq();
        memory.mark_used(index, if has_grown && !channel.replica.is_leader() { now } else { channel.last_active });
    }

    /// Returns whether there is memory for one more channel, after evicting channels if necessary. `as_leader` is
    /// `true` if this shard leads the channel's slot.
    pub(super) fn ensure_capacity(&mut self, ctx: &mut Ctx, as_leader: bool) -> bool {
        let sixteenths = if as_leader { 15 } else { 16 };
        for _ in 0..limits::EVICT_SCAN_MAX {
            if self.activations.memory.excess(ctx, sixteenths) == 0 {
                return true;
            }
            let Some(index) = self.least_recently_used(ctx.now.mono) else { break };
            if self.slab[index as usize].can_quiesce_early() {
                // Keep the order of eviction. `reclaim_memory` quiesces this channel at the end of the turn.
                if as_leader {
                    break;
                }
                self.activations.memory.mark_used(index, ctx.now.mono);
            } else {
                self.evict_or_skip(ctx, index);
            }
        }
        let memory = &self.activations.memory;
        memory.excess(ctx, sixteenths) == 0
            || (!as_leader && (memory.has_follower_reserve(ctx) || self.evict_busy_follower(ctx)))
    }

    /// Evicts the least recently used follower that has no load or write in flight. Returns `false` if a scan of
    /// limited length finds none.
    fn evict_busy_follower(&mut self, ctx: &mut Ctx) -> bool {
        let is_evictable = |channel: &Channel| !channel.lifecycle.is_managed() && channel.can_evict_early();
        let mut oldest = self.activations.memory.by_last_use.iter().take(limits::EVICT_SCAN_MAX);
        let Some(&(_, index)) = oldest.find(|(_, index)| is_evictable(&self.slab[*index as usize])) else {
            return false;
        };
        cover!(ctx, "busy follower evicted");
        self.evict_or_skip(ctx, index);
        true
    }

    /// Evicts or quiesces the least recently used channels while the memory is nearly full. Returns `true` if this must
    /// continue later.
    pub(super) fn reclaim_memory(&mut self, ctx: &mut Router, slots: &mut Slots) -> bool {
        let now = ctx.now.mono;
        let memory = &mut self.activations.memory;
        // Memory also becomes free without an eviction, when a channel shrinks. The backlog must not miss that.
        if memory.quiescing.is_empty() && memory.excess(ctx, 14) == 0 && self.activations.backlog.is_empty() {
            return false;
        }
        for (channel_ref, deadline) in core::mem::take(&mut memory.quiescing) {
            match self.get(channel_ref.index, channel_ref.activation).map(|channel| channel.can_evict_early()) {
                Some(true) => self.evict_or_skip(ctx, channel_ref.index),
                Some(false) if now < deadline => self.activations.memory.quiescing.push((channel_ref, deadline)),
                _ => {}
            }
        }
        for _ in 0..limits::EVICT_SCAN_MAX {
            let memory = &self.activations.memory;
            let quiescing = memory.quiescing.len();
            if memory.excess(ctx, 14) <= quiescing * limits::CHANNEL_BASE_BYTES
                || quiescing >= limits::EVICT_QUIESCING_MAX
            {
                break;
            }
            let Some(index) = self.least_recently_used(now) else { break };
            let channel = &self.slab[index as usize];
            if self.activations.limiter.awaits_follower(ctx, channel) {
                // Without the follower, the channel would quiesce at once, and bulk sync would have to repair it.
                self.activations.memory.mark_used(index, now);
            } else if channel.can_quiesce_early() {
                let memory = &mut self.activations.memory;
                memory.quiescing.push((channel.to_ref(index), now + limits::EVICT_QUIESCE_TIMEOUT));
                memory.mark_used(index, now + limits::EVICT_QUIESCE_TIMEOUT);
                self.quiesce(ctx, slots, index);
            } else {
                self.evict_or_skip(ctx, index);
            }
        }
        self.activate_backlog(ctx, slots);
        let memory = &self.activations.memory;
        !memory.quiescing.is_empty() || memory.excess(ctx, 14) > 0
    }

    /// Returns the least recently used channel, or `None` if that channel was used within `limits::EVICT_IDLE_MIN` or a
    /// scan of limited length did not find it.
    fn least_recently_used(&mut self, now: Instant) -> Option<u32> {
        for _ in 0..limits::EVICT_SCAN_MAX {
            let first = self.activations.memory.by_last_use.first().copied();
            let (used_at, index) = first.filter(|(used_at, _)| *used_at + limits::EVICT_IDLE_MIN <= now)?;
            self.measure(now, index);
            if self.activations.memory.usages[index as usize].used_at == used_at {
                return Some(index);
            }
        }
        None
    }

    /// Evicts the channel at `index` if that is possible. Otherwise the channel counts as used now.
    fn evict_or_skip(&mut self, ctx: &mut Ctx, index: u32) {
        if !self.slab[index as usize].can_evict_early() {
            return self.activations.memory.mark_used(index, ctx.now.mono);
        }
        ctx.counters.channel.channels_evicted += 1;
        ctx.counters.channel.channels_evicted_early += 1;
        // After a failover, a dirty follower's watermark decides which messages are delivered again.
        self.slab[index as usize].write_head_if_behind(ctx);
        self.evict(ctx, index);
    }
}

impl Channel {
    /// Returns the estimated size in bytes, without the queued messages, which have their own limits.
    fn memory_bytes(&self) -> usize {
        let cached_uids = self.write.policy().sender_count() + self.fanout.cached_recipient_count();
        limits::CHANNEL_BASE_BYTES
            // The base size includes the two users of a person channel.
            + cached_uids.saturating_sub(2) * limits::CACHED_UID_BYTES
            + self.replica.group().map_or(0, RaftGroup::tail_bytes)
    }

    /// Returns whether this is a leader without pending work that has not quiesced yet.
    fn can_quiesce_early(&self) -> bool {
        let is_active = self.replica.group().is_some_and(|group| !group.is_quiesced());
        self.replica.is_leader() && is_active && self.has_no_pending_work()
    }

    /// Returns whether the channel can be evicted now without losing any state.
    pub(super) fn can_evict_early(&self) -> bool {
        // A managed channel without a leader may still have to recover messages from another replica. A follower may be
        // dirty: its dirty row stays on disk, and the next message of its leader loads it again.
        let is_finished =
            if self.replica.is_leader() { !self.replica.head().is_dirty() } else { !self.lifecycle.is_managed() };
        self.lifecycle.is_running()
            && is_finished
            && self.is_group_idle()
            && !self.replica.is_writing()
            && !self.replica.group().is_some_and(RaftGroup::is_serving_recovery)
            && self.lifecycle.loads_in_flight == 0
            && self.has_no_pending_work()
    }
}
