//! The nodes that count toward a majority of the cluster, and the worker ids that keep the message ids of different
//! stores apart (docs/internals/membership.md, "Rules that count nodes").

use super::{NodeRecord, NodeState, Topology};
use crate::limits::NODE_ID_MAX;
use wukong_base::replica::Replica;

impl Topology {
    /// Returns the *counted* nodes, of which a majority decides on the time and on a partition.
    ///
    /// A node that has joined after the bootstrap, or that is leaving, counts only while it votes in a slot other than
    /// the cluster slot. The failure of a node that no client depends on therefore takes no majority away.
    pub fn counted_nodes(&self) -> impl Iterator<Item = &NodeRecord> {
        self.admitted_nodes().filter(|record| {
            (record.admitted_in == 0 && record.state != NodeState::Leaving)
                || self.ordinary_placements().any(|(_, slot)| slot.reached_voters().contains(&record.replica))
        })
    }

    /// Returns whether `store` is the only voter of a slot, before or after that slot's move.
    #[must_use]
    pub fn has_only_voter(&self, store: Replica) -> bool {
        self.slots.iter().any(|slot| slot.target.voters == [store] || *slot.reached_voters() == [store])
    }

    /// Allocates the worker id of a store that joins.
    ///
    /// The ids are taken in descending order, and skip those of the bootstrap and of the current nodes. An id is
    /// therefore used again only after more than a thousand other stores have joined.
    pub(super) fn next_worker_id(&mut self) -> u16 {
        let is_free = |id: &u16| {
            self.bootstrap_members.iter().all(|member| member.node.0 != *id)
                && self.nodes.iter().all(|record| record.worker_id != *id)
        };
        let mut candidates = (1..self.last_worker_id.min(NODE_ID_MAX + 1)).rev().chain((1..=NODE_ID_MAX).rev());
        // There are far more ids than nodes, so one is always free.
        self.last_worker_id = candidates.find(is_free).unwrap_or(NODE_ID_MAX);
        self.last_worker_id
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::string::String;
    use alloc::vec::Vec;
    use wukong_base::ids::{NodeId, StoreId};
    use wukong_base::replica::Replica;

    fn bootstrap(nodes: &[u16]) -> Topology {
        let member = |node: &u16| (Replica { node: NodeId(*node), store: StoreId((*node).into()) }, String::new());
        Topology::bootstrap(&nodes.iter().map(member).collect::<Vec<_>>(), 1, 3)
    }

    #[test]
    fn worker_id_repeats_only_after_all_others_and_never_is_that_of_a_bootstrap_store() {
        let mut topology = bootstrap(&[1, 1001, 1023]);
        topology.nodes.truncate(1);
        let ids: Vec<u16> = (0..1_021).map(|_| topology.next_worker_id()).collect();
        let expected: Vec<u16> = (2..=1_022).rev().filter(|id| *id != 1_001).chain([1_022]).collect();
        assert_eq!(ids, expected);
    }

    #[test]
    fn new_or_leaving_node_counts_only_while_it_votes() {
        let counted = |topology: &Topology| topology.counted_nodes().map(|r| r.replica.node.0).collect::<Vec<_>>();
        // Nodes 1 to 3 vote in the only ordinary slot.
        let mut topology = bootstrap(&[1, 2, 3, 4, 5]);
        assert_eq!(counted(&topology), [1, 2, 3, 4, 5]);
        (topology.nodes[2].state, topology.nodes[3].state) = (NodeState::Leaving, NodeState::Leaving);
        topology.nodes[4].admitted_in = 1;
        assert_eq!(counted(&topology), [1, 2, 3]);
        topology.slots[0].moving_from = topology.slots[0].target.voters.clone();
        topology.slots[0].target.voters[2] = topology.nodes[4].replica;
        assert_eq!(counted(&topology), [1, 2, 3]);
        topology.slots[0].moving_from.clear();
        assert_eq!(counted(&topology), [1, 2, 5]);
    }
}
