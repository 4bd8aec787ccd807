//! The planner, which decides on the voters of each slot.
//!
//! This file makes the necessary moves: it replaces retired stores and leaving nodes, and gives each slot the right
//! number of voters. `balance.rs` makes the optional ones afterwards.

use super::{ClusterConditions, NodeState, SlotPlacement, Topology, is_same_set, round_down_to_odd};
use crate::limits;
use alloc::vec::Vec;
use core::cmp::Reverse;
use wukong_base::ids::SlotId;
use wukong_base::map::BTreeMap;
use wukong_base::replica::Replica;

/// The role of a store in the choice of a slot's voters. The earlier variants are chosen first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum VoterRank {
    /// A voter that may stay.
    Staying,
    /// An active node that can receive a replica.
    Candidate,
    /// A voter on a leaving node.
    Leaving,
    /// A voter whose store is retired.
    Retired,
}

/// A number of slots per store, or per shard of a store.
pub(super) struct SlotCounts<K = Replica>(BTreeMap<K, usize>);

impl<K: Ord + Copy> SlotCounts<K> {
    pub fn get(&self, key: K) -> usize {
        self.0.get(&key).copied().unwrap_or(0)
    }

    /// Returns the keys that have at least one slot.
    pub fn keys(&self) -> impl Iterator<Item = K> {
        self.0.keys().copied()
    }
}

impl<K: Ord> FromIterator<K> for SlotCounts<K> {
    fn from_iter<I: IntoIterator<Item = K>>(keys: I) -> Self {
        let mut counts = Self(BTreeMap::new());
        keys.into_iter().for_each(|key| *counts.0.entry(key).or_default() += 1);
        counts
    }
}

impl Topology {
    /// Cancels the moves that cannot finish, and starts the most urgent necessary ones.
    pub(super) fn plan_necessary_moves(&mut self, conditions: &ClusterConditions) {
        self.count_space_cancels(conditions);
        let moving: Vec<SlotId> = self.placements().filter(|(_, p)| p.is_moving()).map(|(slot, _)| slot).collect();
        for slot in moving {
            self.revise_move(slot, conditions);
        }
        if self.is_paused {
            return;
        }
        let count_departing = |placement: &SlotPlacement, is_live: bool| {
            let voters = placement.target.voters.iter();
            voters.filter(|voter| self.is_departing(**voter) && self.is_live(**voter, conditions) == is_live).count()
        };
        let mut waiting: Vec<_> = self
            .placements()
            .filter(|(slot, p)| !p.is_moving() && self.needs_other_voters(*slot, &p.target.voters))
            .map(|(slot, p)| (Reverse(count_departing(p, false)), Reverse(count_departing(p, true)), slot))
            .collect();
        waiting.sort_unstable();
        for (_, _, slot) in waiting {
            // The cluster slot has no channels, so its move costs almost nothing.
            if (slot == self.cluster_slot() || self.can_start_move(conditions))
                && let Some(placement) = self.placement(slot)
                && let Some(voters) = self.choose_voters(slot, &placement.target.voters, conditions)
            {
                self.set_voters(slot, voters);
            }
        }
    }

    /// Records the nodes whose incoming moves are about to be canceled for lack of disk space.
    ///
    /// The cancellation deletes the copies and frees the space, so the planner would repeat these moves forever.
    fn count_space_cancels(&mut self, conditions: &ClusterConditions) {
        let receivers: Vec<Replica> = self.ordinary_placements().flat_map(|(_, p)| p.new_voters()).collect();
        for record in &mut self.nodes {
            if receivers.contains(&record.replica) && conditions.stays_full(record.replica) {
                record.space_cancels = record.space_cancels.saturating_add(1);
            }
        }
    }

    /// Changes the target of a moving slot if a new voter has failed, or if a voter must be replaced.
    ///
    /// The planner cannot wait for the end of such a move, because the slot's leader may be waiting for that voter.
    fn revise_move(&mut self, slot: SlotId, conditions: &ClusterConditions) {
        let Some(placement) = self.placement(slot) else { return };
        if let Some(voters) = self.replace_unreadable_target(slot, conditions) {
            return self.set_voters(slot, voters);
        }
        let has_failed = |voter| self.state_of(voter) != Some(NodeState::Active) || conditions.is_overdue(voter);
        let is_canceled = placement.new_voters().any(has_failed);
        let voters = if is_canceled { placement.moving_from.clone() } else { placement.target.voters.clone() };
        let should_choose = !self.is_paused && (is_canceled || voters.iter().any(|voter| self.is_departing(*voter)));
        let chosen = if should_choose { self.choose_voters(slot, &voters, conditions) } else { None };
        self.set_voters(slot, chosen.unwrap_or(voters));
    }

    /// Returns other voters for a moving slot whose target has failed its verification. They undo the move, or add
    /// a holder without known corruption, so the planner does not alternate between corrupt nodes.
    fn replace_unreadable_target(&self, slot: SlotId, conditions: &ClusterConditions) -> Option<Vec<Replica>> {
        let placement = self.placement(slot).filter(|_| self.is_readable(slot, None, conditions) == Some(false))?;
        let from = &placement.moving_from;
        let target = &placement.target.voters;
        let chosen = if self.is_paused { None } else { self.choose_voters(slot, from, conditions) };
        let is_better =
            |v: &Replica| placement.holders.contains(v) && !target.contains(v) && !conditions.is_corrupt(*v);
        match chosen {
            Some(voters) => voters.iter().any(is_better).then_some(voters),
            None => (!is_same_set(from, target) && self.has_quorum(from, conditions)).then(|| from.clone()),
        }
    }

    /// Returns whether fewer than `MOVES_MAX` ordinary slots are moving. A blocked move causes no load and does not
    /// count, so that it cannot delay the other slots.
    pub(super) fn can_start_move(&self, conditions: &ClusterConditions) -> bool {
        let running = self.ordinary_placements().filter(|(_, p)| p.is_moving() && self.can_finish_move(p, conditions));
        running.filter(|(slot, _)| self.is_readable(*slot, None, conditions) != Some(false)).count() < limits::MOVES_MAX
    }

    /// Returns whether the nodes that a slot's move needs are available.
    pub(super) fn can_finish_move(&self, placement: &SlotPlacement, conditions: &ClusterConditions) -> bool {
        self.has_quorum(placement.reached_voters(), conditions)
            && self.has_quorum(&placement.target.voters, conditions)
            && placement.new_voters().all(|voter| conditions.can_receive(voter))
    }

    /// Returns the highest number of voters that `slot` should have.
    fn voters_max(&self, slot: SlotId) -> usize {
        if slot == self.cluster_slot() {
            round_down_to_odd(self.staying_count()).min(limits::VOTERS_MAX)
        } else {
            usize::from(self.replication_factor)
        }
    }

    /// Returns the number of voters for a slot that has `current` voters, if `available` nodes can vote.
    ///
    /// The number grows only to an odd one, because an even number survives no more failures than the next lower one.
    /// It never shrinks for lack of nodes.
    pub(super) fn voter_count(&self, slot: SlotId, current: usize, available: usize) -> usize {
        current.max(round_down_to_odd(available)).min(self.voters_max(slot))
    }

    /// Returns whether `voters` include a departing store, or their number is wrong for `slot`.
    pub(super) fn needs_other_voters(&self, slot: SlotId, voters: &[Replica]) -> bool {
        voters.iter().any(|voter| self.is_departing(*voter))
            || voters.len() != self.voter_count(slot, voters.len(), self.staying_count())
    }

    /// Returns the active stores that may become voters of a slot in addition to `voters`, if they can receive data.
    pub(super) fn candidates(&self, placement: &SlotPlacement, voters: &[Replica]) -> impl Iterator<Item = Replica> {
        let active = self.nodes.iter().filter(|record| record.state == NodeState::Active && !record.is_too_small());
        active
            .map(|record| record.replica)
            .filter(|store| !voters.contains(store) && !placement.obsolete.contains(store))
    }

    /// Returns the number of ordinary slots in whose target each store votes.
    pub(super) fn replica_counts(&self) -> SlotCounts {
        self.ordinary_placements().flat_map(|(_, placement)| placement.target.voters.iter().copied()).collect()
    }

    /// Returns the zone of an admitted store, or `None` if it has none.
    pub(super) fn zone_of(&self, store: Replica) -> Option<&str> {
        let record = self.admitted_nodes().find(|record| record.replica == store)?;
        Some(record.zone.as_str()).filter(|zone| !zone.is_empty())
    }

    /// Returns how many of `others` are in the zone of `store`. A node without a zone shares it with no other node.
    pub(super) fn count_in_zone(&self, store: Replica, others: &[Replica]) -> usize {
        let Some(zone) = self.zone_of(store) else { return 0 };
        others.iter().filter(|other| self.zone_of(**other) == Some(zone)).count()
    }

    /// Returns the best voters for `slot` that keep as many of `current` as possible. Returns `None` if they are
    /// `current` itself, or if the old or the new voters have no live quorum.
    pub(super) fn choose_voters(
        &self,
        slot: SlotId,
        current: &[Replica],
        conditions: &ClusterConditions,
    ) -> Option<Vec<Replica>> {
        let placement = self.placement(slot).filter(|p| self.has_quorum(p.reached_voters(), conditions))?;
        let rank = |voter| match self.state_of(voter) {
            None => VoterRank::Retired,
            Some(NodeState::Leaving) => VoterRank::Leaving,
            Some(_) => VoterRank::Staying,
        };
        let mut pool: Vec<(VoterRank, Replica)> = current.iter().map(|voter| (rank(*voter), *voter)).collect();
        let candidates = self.candidates(placement, current).filter(|store| conditions.can_receive(*store));
        pool.extend(candidates.map(|store| (VoterRank::Candidate, store)));
        let available = pool.iter().filter(|(rank, _)| *rank <= VoterRank::Candidate).count();
        let counts = self.replica_counts();
        let shard_counts = self.shard_replica_counts(conditions);
        let mut chosen = Vec::new();
        for _ in 0..self.voter_count(slot, current.len(), available) {
            let (_, best) = pool.iter().copied().min_by_key(|(rank, store)| {
                let is_live = self.is_live(*store, conditions);
                let has_replica = placement.holders.contains(store);
                let is_corrupt = self.state_of(*store) == Some(NodeState::Repairing) || conditions.is_corrupt(*store);
                let load = (counts.get(*store), shard_counts.get(conditions.shard_of(*store, slot)));
                (*rank, !is_live, is_corrupt, self.count_in_zone(*store, &chosen), !has_replica, load)
            })?;
            chosen.push(best);
            // This also removes a retired store whose successor was just chosen.
            pool.retain(|(_, store)| store.node != best.node);
        }
        // A new voter takes the position of the one that it replaces, so that the preferred leaders stay balanced.
        let mut added = chosen.iter().copied().filter(|store| !current.contains(store));
        let keep_or_replace = |voter: &Replica| if chosen.contains(voter) { Some(*voter) } else { added.next() };
        let mut voters: Vec<Replica> = current.iter().filter_map(keep_or_replace).collect();
        voters.extend(added);
        (!is_same_set(&voters, current) && self.has_quorum(&voters, conditions)).then_some(voters)
    }
}
