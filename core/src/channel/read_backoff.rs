//! The backoff for a channel's background reads that keep failing: the loads of its members, of messages to redeliver,
//! and of the channel itself while it is dirty. These reads are never abandoned, because they deliver messages.

use super::{Channels, limits};
use crate::ctx::Ctx;
use crate::error::StoreFault;
use crate::ids::ChannelKey;
use crate::map::BTreeMap;
use crate::observation::Observation;
use crate::time::Instant;
use core::time::Duration;

/// The channels whose reads have failed.
#[derive(Clone, Debug, Default)]
pub(super) struct ReadBackoff {
    /// For each channel, the time of the first of its consecutive failures, and the time of its latest scheduled
    /// retry.
    failing: BTreeMap<ChannelKey, (Instant, Instant)>,
}

impl ReadBackoff {
    /// Records a failed read of `channel` and returns the delay before the retry. The delay grows with the time for
    /// which the reads have been failing.
    fn next_delay(&mut self, now: Instant, channel: &ChannelKey) -> Duration {
        let previous =
            self.failing.remove(channel).filter(|(_, retry_at)| now < *retry_at + limits::READ_BACKOFF_RESET);
        let first_at = previous.map_or(now, |(first_at, _)| first_at);
        let delay = (now.since(first_at) / limits::READ_BACKOFF_DIVISOR)
            .clamp(limits::READ_RETRY_INTERVAL, limits::READ_BACKOFF_MAX);
        if self.failing.len() >= limits::READ_BACKOFF_CHANNELS_MAX {
            self.failing.pop_first();
        }
        self.failing.insert(channel.clone(), (first_at, now + delay));
        delay
    }

    /// Reports a failed read that `channel` needs to push its messages. Returns the time of the retry.
    pub fn on_push_read_failed(&mut self, ctx: &mut Ctx, channel: &ChannelKey, fault: StoreFault) -> Instant {
        ctx.observe(Observation::PushReadFailed { channel: channel.clone(), fault });
        ctx.now.mono + self.next_delay(ctx.now.mono, channel)
    }
}

impl Channels {
    /// Delays the next load of a dirty channel that has just stopped after a failed read. A stopped channel is evicted
    /// and loaded again `READ_RETRY_INTERVAL` after its last activity.
    pub(super) fn delay_reload(&mut self, now: Instant, index: u32) {
        let channel = &mut self.slab[index as usize];
        let delay = self.read_backoff.next_delay(now, &channel.key);
        channel.last_active = now + delay.saturating_sub(limits::READ_RETRY_INTERVAL);
    }
}
