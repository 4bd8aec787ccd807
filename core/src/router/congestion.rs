//! Decides how long a client's SEND waits for a full queue, and paces its retries (semantics 4.4.7).
//!
//! The mobile SDKs never resend a rejected message, so the owner retries a SEND that found a queue full. The SEND's
//! channel is then *congested*. Its retries need a budget, which mostly its accepted SENDs earn. Retries therefore
//! follow the speed of the channel, and cannot multiply the load.
//!
//! If a SEND waits in vain, its channel is *overloaded*: no SEND waits for it until the rejections cease.

use super::limits;
use crate::ctx::Ctx;
use crate::map::{BTreeMap, BTreeSet, hasher};
use crate::shard_msg::SendEvent;
use crate::time::Instant;
use alloc::vec::Vec;
use core::hash::BuildHasher;

/// The seeded hash of a channel's key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ChannelHash(u64);

#[derive(Clone, Debug, Default)]
struct CongestedChannel {
    /// Bytes of SENDs that may be retried now. A large SEND makes it negative.
    budget: isize,
    /// The IDs of the send windows that wait for budget.
    windows: BTreeSet<u64>,
    /// The time until which no SEND waits for this channel.
    overloaded_until: Instant,
    /// The time from which the entry is removed if no window waits.
    expires_at: Instant,
}

/// The congested channels of one owner. Each entry stems from a buffered SEND or from one that was rejected within
/// [`limits::CONGESTION_TTL`], which limits their number.
#[derive(Clone, Debug)]
pub(super) struct Congestion {
    channels: BTreeMap<ChannelHash, CongestedChannel>,
    hash_seed: u64,
    /// Additional channels that may probe in the next tick, because congested channels have accepted SENDs.
    earned_probes: usize,
    /// The key at which the next tick starts, so that the channels take turns.
    next_probe: ChannelHash,
}

impl Congestion {
    pub const fn new(hash_seed: u64) -> Self {
        Self { channels: BTreeMap::new(), hash_seed, earned_probes: 0, next_probe: ChannelHash(0) }
    }

    fn key(&self, event: &SendEvent) -> ChannelHash {
        ChannelHash(hasher(self.hash_seed).hash_one(&event.channel))
    }

    fn refresh(&mut self, now: Instant, event: &SendEvent) -> &mut CongestedChannel {
        let key = self.key(event);
        let channel = self.channels.entry(key).or_default();
        channel.expires_at = now + limits::CONGESTION_TTL;
        channel
    }

    /// Returns whether `event` may wait for capacity instead of getting `RateLimit`. The SEND of an API call may not,
    /// because its caller can retry.
    pub fn may_wait(&self, ctx: &Ctx, event: &SendEvent) -> bool {
        let time_to_store = ctx.config.timeouts.send * (100 - limits::BURST_WAIT_PERCENT) / 100;
        event.conn.id.call().is_none()
            && ctx.now.mono + time_to_store < event.deadline
            && self.channels.get(&self.key(event)).is_none_or(|channel| channel.overloaded_until <= ctx.now.mono)
    }

    /// Records that `event` found a queue full and will be retried. Drops the remaining budget, which would only
    /// repeat the failure at once.
    pub fn on_queue_full(&mut self, now: Instant, event: &SendEvent) {
        let channel = self.refresh(now, event);
        channel.budget = channel.budget.min(0);
    }

    /// Records that `event` got `RateLimit` because it could not wait.
    pub fn on_refused(&mut self, now: Instant, event: &SendEvent) {
        if event.conn.id.call().is_none() {
            self.refresh(now, event).overloaded_until = now + limits::CONGESTION_TTL;
        }
    }

    /// Adds the budget that an accepted SEND earns. Returns its channel if that is congested.
    pub fn on_accepted(&mut self, event: &SendEvent) -> Option<ChannelHash> {
        let key = (!self.channels.is_empty()).then(|| self.key(event))?;
        // Twice the size lets the retries speed up after a stall.
        self.channels.get_mut(&key)?.budget += 2 * event.size() as isize;
        self.earned_probes += 2;
        Some(key)
    }

    /// Takes the budget for a retry of `event`. If there is none, returns `false` and lets the window wait.
    pub fn try_retry(&mut self, now: Instant, event: &SendEvent, window_id: u64) -> bool {
        let channel = self.refresh(now, event);
        let has_budget = channel.budget > 0;
        if has_budget {
            channel.budget -= event.size() as isize;
        } else {
            channel.windows.insert(window_id);
        }
        has_budget
    }

    /// Removes and returns the oldest window that waits for the channel `key`, if that channel has budget.
    pub fn pop_window(&mut self, key: ChannelHash) -> Option<u64> {
        self.channels.get_mut(&key).filter(|channel| channel.budget > 0)?.windows.pop_first()
    }

    /// Grants channels the budget for a probe, and forgets the waiting windows, which the caller must advance.
    ///
    /// The number of probes is limited, because a slow disk or interceptor congests all channels at once.
    pub fn on_tick(&mut self, now: Instant) {
        let probes = limits::CONGESTION_PROBES + core::mem::take(&mut self.earned_probes);
        let in_turn = self.channels.range(self.next_probe..).chain(self.channels.range(..self.next_probe));
        let eligible = in_turn.filter(|(_, channel)| self.channels.len() <= probes || !channel.windows.is_empty());
        let keys: Vec<ChannelHash> = eligible.map(|(key, _)| *key).take(probes).collect();
        for key in keys {
            let Some(channel) = self.channels.get_mut(&key) else { continue };
            channel.budget = channel.budget.min(0) + limits::CONGESTION_PROBE_BYTES;
            self.next_probe = ChannelHash(key.0.wrapping_add(1));
        }
        self.channels
            .retain(|_, channel| !core::mem::take(&mut channel.windows).is_empty() || now < channel.expires_at);
    }
}
