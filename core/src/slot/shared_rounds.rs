//! Confirms the leadership of many slots with one shard message per link and turn (cluster-and-raft 4.14).
//!
//! The request lists slots with the epochs in which the sender leads them. A voter acknowledges each slot in which it
//! still has that epoch. Like the response to a heartbeat, this shows that it had voted for no successor when the round
//! began. A round that loses its messages ends with the next periodic heartbeat, or with the leadership.

use super::limits;
use super::slots::{SlotPhase, Slots};
use crate::ids::{Epoch, ShardAddr, SlotId};
use crate::map::BTreeMap;
use crate::raft::config::{Config, Replica};
use crate::router::Router;
use crate::shard_msg::Notification;
use alloc::vec::Vec;

/// The shared rounds that a shard has started.
#[derive(Clone, Debug, Default)]
pub(super) struct SharedRounds {
    /// The number of the latest round.
    pub last_round: u64,
    /// The number of requests to which each shard has not responded.
    pending_requests: BTreeMap<ShardAddr, usize>,
}

impl SharedRounds {
    /// Returns the shard to which a request for `voter` goes, or `None` if it is unreachable or far behind.
    fn target(&self, ctx: &Router, voter: Replica, slot: SlotId) -> Option<ShardAddr> {
        let has_capacity = |to: &ShardAddr| self.pending_requests.get(to) < Some(&limits::CONFIRM_REQUESTS_MAX);
        ctx.voter_shard(voter, slot).filter(has_capacity)
    }

    /// Returns whether a slot with this `config` needs other voters, and a request would reach enough of them.
    pub fn can_confirm(&self, ctx: &Router, slot: SlotId, config: &Config) -> bool {
        let me = ctx.replica();
        ctx.feature_level() >= 2
            && slot.0 < ctx.config.slots
            && !config.has_quorum(|voter| voter == me)
            && config.has_quorum(|voter| voter == me || self.target(ctx, voter, slot).is_some())
    }
}

impl Slots {
    /// Sends the requests of a new round for the slots `ids`, and returns its number.
    pub(super) fn send_shared_round(&mut self, ctx: &mut Router, ids: &[SlotId]) -> u64 {
        let mut requests: BTreeMap<ShardAddr, Vec<(SlotId, Epoch)>> = BTreeMap::new();
        for (&id, group) in ids.iter().filter_map(|id| Some((id, self.group(*id)?))) {
            let voters = group.membership().all_voters().into_iter();
            for to in voters.filter_map(|voter| self.shared_rounds.target(ctx, voter, id)) {
                requests.entry(to).or_default().push((id, group.epoch()));
            }
        }
        self.shared_rounds.last_round += 1;
        let round = self.shared_rounds.last_round;
        for (to, slots) in requests {
            *self.shared_rounds.pending_requests.entry(to).or_default() += 1;
            ctx.notify(to, Notification::ConfirmLeader { round, slots });
        }
        round
    }

    /// Responds to the request of a shared round.
    pub fn on_confirm_request(&self, ctx: &mut Router, from: ShardAddr, round: u64, slots: Vec<(SlotId, Epoch)>) {
        let is_running = |id: SlotId| self.slots.get(&id.0).is_some_and(|slot| slot.phase == SlotPhase::Running);
        let is_current = |(id, epoch): &(SlotId, Epoch)| is_running(*id) && self.channel_epoch(*id) == Some(*epoch);
        let slots = slots.into_iter().filter(is_current).map(|(id, _)| id).collect();
        ctx.notify(from, Notification::LeaderConfirmed { round, slots });
    }

    /// Handles a voter's response to the shared round `round`.
    pub fn on_confirm_response(&mut self, ctx: &mut Router, from: ShardAddr, round: u64, ids: &[SlotId]) {
        self.shared_rounds.pending_requests.entry(from).and_modify(|count| *count = count.saturating_sub(1));
        let Some(peer) = ctx.peer(from.node()).filter(|_| round <= self.shared_rounds.last_round) else { return };
        let voter = Replica { node: peer.node, store: peer.store };
        for id in ids {
            let Some(slot) = self.slots.get_mut(&id.0) else { continue };
            if let Some((monitor, group)) = slot.monitor.get_mut().zip(slot.group.as_deref()) {
                monitor.on_shared_ack(ctx.replica(), group, voter, round);
            }
            slot.confirmations.on_shared_ack(voter, round);
            self.confirm_round_due |= slot.finish_confirm_rounds(ctx, &mut self.outcomes);
        }
    }

    /// Forgets the requests to `process`, whose link is down.
    pub fn on_shard_link_down(&mut self, process: ShardAddr) {
        self.shared_rounds.pending_requests.retain(|to, _| !to.is_same_process(process));
    }
}
