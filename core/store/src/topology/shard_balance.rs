//! The last step of the planner: it spreads the preferred slots of each node over the shards of that node.
//!
//! Nodes exchange preferred slots in cycles, so each node keeps its number of them and no data is copied. Each cycle
//! reduces the variance of the counts per shard, so this step comes to an end.

use super::plan::SlotCounts;
use super::{ClusterConditions, Topology};
use alloc::vec::Vec;
use wukong_base::ids::{ShardId, SlotId};
use wukong_base::replica::Replica;

/// One shard of the process that runs on a store.
type StoreShard = (Replica, ShardId);

/// A possible change of the preferred leader of a slot.
#[derive(Clone, Copy)]
struct LeaderChange {
    slot: SlotId,
    /// The position of the new leader among the voters.
    position: usize,
    from: StoreShard,
    to: StoreShard,
}

impl ClusterConditions {
    /// Returns the shard that hosts `slot` on `store`.
    pub(super) fn shard_of(&self, store: Replica, slot: SlotId) -> StoreShard {
        (store, self.nodes.get(&store).map_or(ShardId(0), |node| node.shard_map.shard_of(slot)))
    }
}

impl Topology {
    /// Returns the number of ordinary slots in whose target each shard votes.
    pub(super) fn shard_replica_counts(&self, conditions: &ClusterConditions) -> SlotCounts<StoreShard> {
        let replicas = self.ordinary_placements().flat_map(|(slot, p)| p.target.voters.iter().map(move |v| (*v, slot)));
        replicas.map(|(store, slot)| conditions.shard_of(store, slot)).collect()
    }

    /// Evens out the preferred slots of the shards of each node, as far as the voters of the slots allow.
    pub(super) fn plan_shard_balance(&mut self, conditions: &ClusterConditions) {
        if self.balance_blocker(conditions).is_some() || self.ordinary_placements().any(|(_, p)| p.is_moving()) {
            return;
        }
        while let Some(cycle) = self.next_leader_cycle(conditions) {
            for LeaderChange { slot, position, .. } in cycle {
                self.slots[usize::from(slot.0)].target.voters.swap(0, position);
            }
        }
    }

    /// Returns changes that take a preferred slot from a shard, and give one to a shard of the same node that has at
    /// least two fewer.
    fn next_leader_cycle(&self, conditions: &ClusterConditions) -> Option<Vec<LeaderChange>> {
        let mut leaders = Vec::new();
        let mut changes = Vec::new();
        for (slot, placement) in self.ordinary_placements() {
            let from = conditions.shard_of(*placement.target.voters.first()?, slot);
            leaders.push(from);
            for (position, voter) in placement.target.voters.iter().enumerate().skip(1) {
                changes.push(LeaderChange { slot, position, from, to: conditions.shard_of(*voter, slot) });
            }
        }
        let counts: SlotCounts<StoreShard> = leaders.into_iter().collect();
        let is_uneven = |source: &StoreShard| changes.iter().any(|change| is_relief(change.to, *source, &counts));
        counts.keys().filter(is_uneven).find_map(|source| find_cycle(source, &changes, &counts))
    }
}

/// Returns whether a node gets more even if `shard` leads one more slot and `source` one fewer.
fn is_relief(shard: StoreShard, source: StoreShard, counts: &SlotCounts<StoreShard>) -> bool {
    shard.0 == source.0 && counts.get(shard) + 2 <= counts.get(source)
}

/// Searches breadth-first for the `changes` that relieve `source`. `counts` has the preferred slots.
///
/// A node that gains a slot passes one on, from the same shard or from one that has more. It thus gets no less even.
fn find_cycle(
    source: StoreShard,
    changes: &[LeaderChange],
    counts: &SlotCounts<StoreShard>,
) -> Option<Vec<LeaderChange>> {
    let mut paths: Vec<(StoreShard, Vec<LeaderChange>)> = alloc::vec![(source, Vec::new())];
    let mut next: usize = 0;
    while let Some((end, path)) = paths.get(next).cloned() {
        next += 1;
        if is_relief(end, source, counts) {
            return Some(path);
        }
        for change in changes.iter().filter(|change| change.from.0 == end.0) {
            // The counts stay valid, because no shard loses or gains more than one slot.
            if (change.from == end || counts.get(change.from) > counts.get(end))
                && path.iter().all(|earlier| earlier.from != change.from)
                && paths.iter().all(|(reached, _)| *reached != change.to)
            {
                paths.push((change.to, path.iter().copied().chain([*change]).collect()));
            }
        }
    }
    None
}
