//! The faults that are actions of an operator: a leadership transfer, and reloads of the limits and the hooks.

use super::World;
use crate::state_machine::SimStateMachine;
use wukong_check::scenario::fault::{FaultFields, FaultKind, Target};
use wukong_core::Input;
use wukong_core::api::TransferSlot;
use wukong_core::config::{ShardLimits, UserLimits};
use wukong_core::ids::SlotId;

/// The rate limits of a `low-limits` fault. They throttle a user after the first message.
const LOW_LIMITS: UserLimits = UserLimits { messages: 1, bytes: 100, new_chats: 1, ..UserLimits::NONE };

impl<M: SimStateMachine> World<M> {
    /// Requests the transfer of the fault's slot to the first follower, from the fault's node on, that the leader can
    /// reach. Does nothing if there is no such replica.
    pub(super) fn request_transfer(&mut self, f: &FaultFields) {
        let slot = SlotId(f.slot % self.scenario.node.slots);
        let count = self.nodes.len();
        let first = if let Target::Node(n) = f.node { usize::from(n) } else { 0 };
        let leader = self.newest_leader(slot);
        let is_reachable = |n: usize| {
            leader.is_none_or(|leader| leader != n && !self.node_links[self.link_between(leader, n).0].is_partitioned())
        };
        let is_candidate = |n: &usize| self.is_up(*n) && is_reachable(*n) && self.slot_config(slot).voters.contains(*n);
        if let Some(target) = (first..first + count).map(|n| n % count).find(is_candidate) {
            let request = TransferSlot { slot, to: self.node_replica(target).node };
            self.call_unchecked(leader.unwrap_or(target), request.into());
        }
    }

    /// Gives the shards of node `n` the limits of a `low-limits` fault, or else their configured limits.
    pub(super) fn reload_limits(&mut self, n: usize, is_low: bool) {
        for shard in 0..self.running_shard_count(n) {
            let config = self.shard_config(n, shard);
            let mut limits = ShardLimits {
                address: config.address_limits,
                user: config.user_limits,
                output_buffer_max: config.output_buffer_max,
                sync_rate: config.sync_rate,
            };
            if is_low {
                limits.user = LOW_LIMITS;
                // The shard rebuilds its state for these limits too, which clients must not notice.
                limits.address.connect_burst -= 1;
                limits.output_buffer_max -= 1;
                limits.sync_rate += 1;
            }
            self.deliver_input(n, shard, Input::Limits(limits));
        }
    }

    /// Restores the configuration at the start of the recovery phase.
    pub(super) fn end_reload_faults(&mut self) {
        self.set_feed_removed(false);
        if self.scenario.faults.iter().any(|fault| fault.kind == FaultKind::LowLimits) {
            (0..self.nodes.len()).for_each(|n| self.reload_limits(n, false));
        }
    }
}
