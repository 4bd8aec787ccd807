//! The optional work of the planner: it spreads each slot over the zones, and evens out replicas and preferred leaders.
//!
//! Each move reduces the number of pairs of voters that share a zone, or keeps that number and reduces the variance of
//! the replica counts. Each step for the preferred leaders reduces the variance of their counts. The planner
//! therefore comes to an end, and never returns to an earlier placement.

use super::plan::SlotCounts;
use super::{Blocker, ClusterConditions, NodeState, SlotPlacement, Topology};
use alloc::vec::Vec;
use core::cmp::Reverse;
use wukong_base::ids::SlotId;
use wukong_base::replica::Replica;

/// The replacement of one voter of a slot.
pub(super) struct VoterSwap {
    slot: SlotId,
    /// The voters after the replacement.
    voters: Vec<Replica>,
    /// The new voter.
    pub to: Replica,
}

/// A slot, and the position of the voter that becomes its preferred leader.
type LeaderChange = (SlotId, usize);

impl Topology {
    /// Starts moves that improve the balance. Once no slot is moving, evens out the preferred leaders.
    pub(super) fn plan_balance(&mut self, conditions: &ClusterConditions) {
        if self.balance_blocker(conditions).is_some() {
            return;
        }
        while self.can_start_move(conditions)
            && let Some(VoterSwap { slot, voters, .. }) =
                self.best_swap(conditions, |store| conditions.can_receive(store))
        {
            self.set_voters(slot, voters);
        }
        if self.ordinary_placements().all(|(_, placement)| !placement.is_moving()) {
            while let Some(changes) = self.next_leader_changes() {
                for (slot, position) in changes {
                    self.slots[usize::from(slot.0)].target.voters.swap(0, position);
                }
            }
        }
    }

    /// Returns why the planner does not balance now.
    ///
    /// While a node is missing, the even share of each node is unknown, so a move might have to be undone later.
    pub(super) fn balance_blocker(&self, conditions: &ClusterConditions) -> Option<Blocker> {
        if self.is_paused {
            Some(Blocker::Paused)
        } else if self.nodes.iter().any(|record| record.state != NodeState::Active)
            || self.placements().any(|(slot, placement)| self.needs_other_voters(slot, &placement.target.voters))
        {
            Some(Blocker::OtherChanges)
        } else {
            let missing = self.nodes.iter().find(|record| conditions.report(record.replica).is_none());
            missing.map(|record| Blocker::Unreachable(record.replica.node))
        }
    }

    /// Returns the move that improves the balance most, among those to a store that `can_receive` accepts.
    pub(super) fn best_swap(
        &self,
        conditions: &ClusterConditions,
        can_receive: impl Fn(Replica) -> bool,
    ) -> Option<VoterSwap> {
        let counts = self.replica_counts();
        let shard_counts = self.shard_replica_counts(conditions);
        let mut swaps = Vec::new();
        // A single replica that waits for two more nodes stays. If it moved, the cluster would depend on two nodes.
        let may_move = |p: &SlotPlacement| !p.is_pinned && (p.target.voters.len() > 1 || self.replication_factor == 1);
        for (slot, placement) in self.placements().filter(|(_, p)| !p.is_moving() && may_move(p)) {
            let voters = &placement.target.voters;
            for (position, from) in voters.iter().copied().enumerate() {
                let others: Vec<Replica> = voters.iter().copied().filter(|voter| *voter != from).collect();
                // The only replica of a slot does not move to a store with corrupt data.
                let is_safe = |store: &Replica| !others.is_empty() || !conditions.is_corrupt(*store);
                for to in self.candidates(placement, voters).filter(|store| can_receive(*store)).filter(is_safe) {
                    let zone_gain = self.count_in_zone(from, &others).checked_sub(self.count_in_zone(to, &others));
                    let count_gap = counts.get(from) as isize - counts.get(to) as isize;
                    if zone_gain.is_some_and(|gain| gain > 0 || (count_gap >= 2 && slot != self.cluster_slot())) {
                        // On a tie, keep the preferred leader, which saves a leadership transfer. Then even out the
                        // shards, because a shard can lead only the slots of which it has a replica.
                        let shard_count = |store| shard_counts.get(conditions.shard_of(store, slot)) as isize;
                        let shard_gap = shard_count(from) - shard_count(to);
                        let rank = (Reverse(zone_gain), Reverse(count_gap), position == 0, Reverse(shard_gap));
                        swaps.push((rank, slot, position, to));
                    }
                }
            }
        }
        let (_, slot, position, to) = swaps.into_iter().min()?;
        let mut voters = self.placement(slot)?.target.voters.clone();
        voters[position] = to;
        Some(VoterSwap { slot, voters, to })
    }

    /// Returns changes that take one preferred slot from a store and give one to a store that has at least two fewer.
    fn next_leader_changes(&self) -> Option<Vec<LeaderChange>> {
        let preferred = self.ordinary_placements().filter_map(|(_, placement)| placement.target.voters.first());
        let counts: SlotCounts = preferred.copied().collect();
        let mut sources: Vec<Replica> = self.nodes.iter().map(|record| record.replica).collect();
        sources.sort_by_key(|store| Reverse(counts.get(*store)));
        sources.into_iter().find_map(|source| {
            let paths = self.leader_paths(source).into_iter();
            let useful = paths.filter(|(end, _)| counts.get(*end) + 2 <= counts.get(source));
            useful.min_by_key(|(end, changes)| (changes.len(), counts.get(*end))).map(|(_, changes)| changes)
        })
    }

    /// Returns the stores that can gain a preferred slot if `source` loses one, each with the fewest changes for that.
    ///
    /// If the other store votes in none of the preferred slots of `source`, a third one takes a slot and passes one on.
    fn leader_paths(&self, source: Replica) -> Vec<(Replica, Vec<LeaderChange>)> {
        let mut paths: Vec<(Replica, Vec<LeaderChange>)> = alloc::vec![(source, Vec::new())];
        let mut next: usize = 0;
        while let Some((store, changes)) = paths.get(next).cloned() {
            next += 1;
            for (slot, placement) in self.ordinary_placements().filter(|(_, p)| p.target.voters.first() == Some(&store))
            {
                for (position, voter) in placement.target.voters.iter().copied().enumerate() {
                    if paths.iter().all(|(end, _)| *end != voter) {
                        paths.push((voter, changes.iter().copied().chain([(slot, position)]).collect()));
                    }
                }
            }
        }
        paths
    }
}
