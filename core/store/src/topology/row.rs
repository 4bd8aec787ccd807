//! The row format of the topology, and the validation of a topology that comes from a disk or from another node.

use super::{NodeRecord, NodeState, RetireReason, RetiredStore, SlotPlacement, SlotTarget, Topology};
use crate::limits;
use crate::rows::codec::{enumeration, message, row};
use alloc::vec::Vec;
use wukong_base::ids::NodeId;
use wukong_base::replica::Replica;

/// Returns whether no two of `items` have the same key.
fn are_distinct<T, K: PartialEq>(items: &[T], key: impl Fn(&T) -> K) -> bool {
    items.iter().enumerate().all(|(n, item)| items[..n].iter().all(|earlier| key(earlier) != key(item)))
}

pub(super) fn is_valid_node_id(node: NodeId) -> bool {
    (1..=limits::NODE_ID_MAX).contains(&node.0)
}

/// Returns whether `stores` belong to at most `max` nodes with valid and distinct ids.
fn are_distinct_nodes(stores: &[Replica], max: usize) -> bool {
    stores.len() <= max
        && stores.iter().all(|store| is_valid_node_id(store.node))
        && are_distinct(stores, |store| store.node)
}

fn is_valid_node_list(stores: &[Replica]) -> bool {
    !stores.is_empty() && stores.is_sorted() && are_distinct_nodes(stores, limits::BOOTSTRAP_NODES_MAX)
}

impl Topology {
    /// Returns whether the topology is within its limits and consistent. Code that uses a topology relies on this.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        let stores: Vec<Replica> = self.nodes.iter().map(|record| record.replica).collect();
        let factors = [self.replication_factor, self.bootstrap_replication_factor];
        factors.iter().all(|factor| limits::REPLICATION_FACTORS.contains(factor))
            && is_valid_node_list(&self.bootstrap_members)
            && is_valid_node_list(&stores)
            && are_distinct(&self.nodes, |record| record.ordinal)
            && are_distinct(&self.nodes, |record| record.worker_id)
            && self.nodes.iter().all(|record| self.is_valid_record(record))
            && self.retired.len() <= limits::RETIRED_STORES_MAX
            && self.retired.iter().all(|retired| !self.admits(retired.replica))
            && (2..=usize::from(u16::MAX)).contains(&self.slots.len())
            && self.slots.iter().all(|placement| self.is_valid_placement(placement))
            && self.ordinary_placements().all(|(_, placement)| placement.target.learners.is_empty())
    }

    fn is_valid_record(&self, record: &NodeRecord) -> bool {
        record.addr.len() <= limits::ADDR_MAX
            && record.zone.len() <= limits::ZONE_MAX
            && usize::from(record.ordinal) < limits::BOOTSTRAP_NODES_MAX
            && (1..=limits::NODE_ID_MAX).contains(&record.worker_id)
            && record.admitted_in <= self.version
            && record.incarnation_min <= self.incarnation_floor
    }

    fn is_valid_placement(&self, placement: &SlotPlacement) -> bool {
        let SlotPlacement { target, moving_from, holders, obsolete, .. } = placement;
        // A holder is admitted, is listed as retired, or votes in the target or in `moving_from`.
        let holders_max = limits::BOOTSTRAP_NODES_MAX + limits::RETIRED_STORES_MAX + 2 * limits::VOTERS_MAX;
        target.version <= self.version
            && !target.voters.is_empty()
            && are_distinct_nodes(&target.voters, limits::VOTERS_MAX)
            && are_distinct_nodes(&target.learners, limits::BOOTSTRAP_NODES_MAX)
            && target.learners.iter().all(|learner| !target.voters.contains(learner))
            && are_distinct_nodes(moving_from, limits::VOTERS_MAX)
            && holders.len() <= holders_max
            && are_distinct(holders, |holder| *holder)
            && target.members().chain(moving_from.iter().copied()).all(|member| holders.contains(&member))
            && are_distinct_nodes(obsolete, limits::BOOTSTRAP_NODES_MAX)
            && obsolete.iter().all(|store| !holders.contains(store))
    }
}

enumeration!(NodeState { 0 Joining, 1 Active, 2 Leaving, 3 Repairing, 4 AwaitingStore });
message!(NodeRecord {
    1 replica, 2 addr, 3 zone, 4 state, 5 ordinal, 6 admitted_in, 7 incarnation_min, 8 worker_id, 9 space_cancels,
});
enumeration!(RetireReason { 0 Removed, 1 Replaced, 2 Repaired });
message!(RetiredStore { 1 replica, 2 reason });
row!(SlotTarget { 1 version, 2 voters, 3 learners });
message!(SlotPlacement { 1 target, 2 moving_from, 3 holders, 4 obsolete, 5 is_pinned });
row!(Topology {
    1 version, 2 replication_factor, 3 is_paused, 4 bootstrap_members, 5 bootstrap_replication_factor, 6 nodes,
    7 retired, 8 incarnation_floor, 9 slots, 10 last_worker_id,
} if Topology::is_valid);
