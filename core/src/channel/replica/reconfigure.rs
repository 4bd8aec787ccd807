//! Makes the active channels of a slot adopt its new configuration without waiting for an input (cluster-and-raft 4.18,
//! R3).
//!
//! Every step of a channel uses the slot's current configuration, so this module affects only latency. After a change,
//! a leader must contact its followers again, and ignores their responses until they have the same configuration. The
//! channels are therefore notified when the change is committed, because a quorum then has it.
//!
//! A quiesced channel is not notified. It has no outstanding work, and bulk sync copies it without waking it.

use crate::channel::{ChannelTimer, Channels, limits};
use crate::ctx::TimerState;
use crate::ids::SlotId;
use crate::map::BTreeSet;
use crate::raft::config::Replica;
use crate::raft::group::Input;
use crate::router::Router;
use crate::slot::Slots;
use alloc::vec::Vec;
use core::time::Duration;

/// The active channels that are not notified of a new configuration yet.
#[derive(Clone, Debug, Default)]
pub(super) struct ConfigNotifier {
    /// The slab indexes of the channels. An index may have been reused, which causes a harmless notification.
    pending: BTreeSet<u32>,
    timer: TimerState,
}

impl ConfigNotifier {
    /// Returns the number of channels that wait for their notification.
    pub fn len(&self) -> usize {
        self.pending.len()
    }
}

impl Channels {
    /// Notifies the active channels of `slot`, which this shard leads, that a new configuration is committed.
    ///
    /// Channels that wait for a recovery or a commit are notified at once. The others follow in pages, for the reasons
    /// given in `peer_up.rs`.
    pub fn on_config_committed(&mut self, ctx: &mut Router, slots: &mut Slots, slot: SlotId) {
        for index in self.activations.indexes_in(slot).collect::<Vec<u32>>() {
            let channel = &self.slab[index as usize];
            if !channel.replica.group().is_some_and(|group| group.is_active()) {
                continue;
            }
            if !channel.replica.leading || channel.hw() < channel.last_seq() {
                self.notify_config(ctx, slots, index);
            } else {
                self.replicas.config_notifier.pending.insert(index);
            }
        }
        self.arm_config_timer(ctx, Duration::ZERO);
    }

    /// Notifies the next page of channels.
    pub(in crate::channel) fn on_config_timer(&mut self, ctx: &mut Router, slots: &mut Slots) {
        self.replicas.config_notifier.timer.mark_fired();
        for _ in 0..ctx.config.page_sizes.peer_up {
            let Some(index) = self.replicas.config_notifier.pending.pop_first() else { return };
            self.notify_config(ctx, slots, index);
        }
        self.arm_config_timer(ctx, limits::PEER_UP_PAGE_INTERVAL);
    }

    fn arm_config_timer(&mut self, ctx: &mut Router, delay: Duration) {
        let ConfigNotifier { pending, timer } = &mut self.replicas.config_notifier;
        if !pending.is_empty() && !timer.is_armed() {
            let at = ctx.now.mono + delay;
            ctx.arm(ChannelTimer::Config, timer, at);
        }
    }

    fn notify_config(&mut self, ctx: &mut Router, slots: &mut Slots, index: u32) {
        let Some(channel) = self.slab.get(index as usize) else { return };
        let Some(group) = channel.replica.group().filter(|group| group.is_active()) else { return };
        if slots.membership(channel.slot).is_some_and(|config| config.version != group.membership().version) {
            return self.step(ctx, slots, index, Input::Tick);
        }
        // An earlier step has adopted the configuration, possibly before the followers had it.
        let silent = group.peer_progress().iter().filter(|follower| follower.last_seen.is_none());
        for follower in silent.map(|follower| follower.peer).collect::<Vec<Replica>>() {
            self.step(ctx, slots, index, Input::PeerUp(follower));
        }
    }
}
