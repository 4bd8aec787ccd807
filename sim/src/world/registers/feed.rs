//! The hook feed for the messages of the registers. A fault can remove the feed and add it again.
//!
//! The receiver must get every message of a replay after the replay has started. It must also get every acknowledged
//! message that was sent after the feed was last added.

use super::{PendingCall, Purpose};
use crate::state_machine::SimStateMachine;
use crate::world::{Event, World};
use std::collections::BTreeMap;
use wukong_check::clock::MS;
use wukong_check::scenario::registers::CHANNEL_TYPE;
use wukong_core::Input;
use wukong_core::api::hooks::{HookCall, HookItem, HookPayload, HookResult, ReplayChannel};
use wukong_core::config::{ChannelTypes, FeedConfig, HookConfig};
use wukong_core::ids::{FeedKind, HookId, Receiver};

/// The receiver of the feed. No scenario uses this ID.
const RECEIVER: Receiver = Receiver(300);

/// The deliveries of the messages of one register.
#[derive(Clone, Debug, Default)]
pub(super) struct Deliveries {
    /// The time of the latest delivery of each seq, in nanoseconds.
    delivered_at: BTreeMap<u64, u64>,
    /// The last seq and the start time of the latest acknowledged replay. Both are 0 if there is none.
    pub replay: (u64, u64),
    /// The last seq that was sent before the feed was added again, or 0 if the feed was never removed.
    optional_to: u64,
}

impl Deliveries {
    /// Returns the first seq that was not delivered although it is at most `last_seq`, or that was not replayed.
    pub fn first_missing(&self, last_seq: u64) -> Option<u64> {
        let (replayed_to, started_at) = self.replay;
        let is_missing =
            |seq: &u64| self.delivered_at.get(seq).is_none_or(|at| *seq <= replayed_to && *at < started_at);
        (1..=replayed_to).chain(self.optional_to + 1..=last_seq).find(is_missing)
    }
}

impl<M: SimStateMachine> World<M> {
    /// Returns the current hook configuration: that of the scenario, and the hooks of the other workloads.
    pub(in crate::world) fn hook_config(&self) -> HookConfig {
        let mut config = self.scenario.hook_config();
        if self.scenario.registers.count > 0 && !self.registers.is_feed_removed {
            let channel_types = ChannelTypes::Only(vec![CHANNEL_TYPE]);
            config.feeds.push(FeedConfig { channel_types, ..FeedConfig::new(RECEIVER, FeedKind::Stored) });
        }
        config.plugin_version = self.registers.feed_changes;
        self.add_request_hooks(&mut config);
        config
    }

    /// Removes the feed of the registers from all nodes, or adds it again.
    pub(in crate::world) fn set_feed_removed(&mut self, is_removed: bool) {
        if std::mem::replace(&mut self.registers.is_feed_removed, is_removed) == is_removed {
            return;
        }
        self.registers.feed_changes += 1;
        self.registers.entries.iter_mut().for_each(|entry| entry.deliveries.optional_to = entry.register.started);
        for n in 0..self.nodes.len() {
            for shard in 0..self.running_shard_count(n) {
                self.deliver_input(n, shard, Input::Hooks(Box::new(self.hook_config())));
            }
        }
    }

    /// Asks a random node to deliver all messages of a register again.
    pub(super) fn replay_register(&mut self, index: usize) {
        let Some(node) = self.random_running_node() else { return };
        let register = &self.registers.entries[index].register;
        let request = ReplayChannel { to: RECEIVER, channel: register.channel.clone() }.into();
        self.call_register(PendingCall {
            index,
            node,
            request,
            purpose: Purpose::Replay(register.confirmed, self.now),
        });
    }

    /// Accepts `call` if it is for the feed of the registers, and returns `true` in that case.
    pub(in crate::world) fn try_take_register_hook(
        &mut self,
        n: usize,
        shard: u8,
        id: HookId,
        call: &HookCall,
    ) -> bool {
        let (RECEIVER, HookPayload::Notify { items, .. }) = (call.to, &call.payload) else { return false };
        for item in items {
            let HookItem::Stored { channel, record, .. } = item else { continue };
            if let Some(entry) = self.registers.entries.iter_mut().find(|entry| entry.register.channel == *channel) {
                entry.deliveries.delivered_at.insert(record.seq, self.now);
            }
        }
        let delay = self.registers.rng.below(20 * MS);
        let incarnation = self.incarnation(n);
        let input = Input::HookCompleted { id, result: HookResult::Accepted };
        self.schedule(delay, Event::Arrive { node: n, shard, incarnation, input });
        true
    }
}
