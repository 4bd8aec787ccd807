//! The nodes that a node must reach, and the worker ids that keep the message ids of different stores apart
//! (docs/internals/membership.md, "Rules that count nodes").

use super::{NodeRecord, NodeState, SlotPlacement, Topology};
use crate::limits::NODE_ID_MAX;
use wukong_base::replica::Replica;

impl Topology {
    /// Returns the *counted* nodes, of which a majority decides on the time.
    ///
    /// A node that has joined after the bootstrap, or that is leaving, counts only while it votes in a slot other than
    /// the cluster slot. The failure of a node that no client depends on therefore takes no majority away.
    pub fn counted_nodes(&self) -> impl Iterator<Item = &NodeRecord> {
        self.admitted_nodes().filter(|record| {
            (record.admitted_in == 0 && record.state != NodeState::Leaving)
                || self.ordinary_placements().any(|(_, slot)| slot.reached_voters().contains(&record.replica))
        })
    }

    /// Returns whether a node is *isolated*: it reaches neither a majority of the counted nodes nor a quorum of any
    /// ordinary slot. `reaches` must accept the node's own store.
    ///
    /// An isolated node is not ready and has no clients. This affects only availability, never safety.
    #[must_use]
    pub fn is_isolated(&self, reaches: impl Fn(Replica) -> bool) -> bool {
        !self.reaches_any_slot(&reaches) && !self.reaches_counted_majority(&reaches)
    }

    /// Returns whether `reaches` accepts a quorum of at least one ordinary slot.
    #[must_use]
    pub fn reaches_any_slot(&self, reaches: impl Fn(Replica) -> bool) -> bool {
        self.ordinary_placements().any(|(_, slot)| self.reaches_quorum(slot, &reaches))
    }

    /// Returns whether `reaches` accepts a quorum of every ordinary slot.
    #[must_use]
    pub fn reaches_all_slots(&self, reaches: impl Fn(Replica) -> bool) -> bool {
        self.ordinary_placements().all(|(_, slot)| self.reaches_quorum(slot, &reaches))
    }

    /// Returns whether `reaches` accepts a majority of the counted nodes or of the cluster slot's voters. Such nodes
    /// know the current settings, and are not the remainder of an abandoned cluster.
    ///
    /// A sole voter of the cluster slot is not enough, because it may be the survivor of two nodes.
    #[must_use]
    pub fn reaches_majority(&self, reaches: impl Fn(Replica) -> bool) -> bool {
        let voters = self.slots.last().map(SlotPlacement::reached_voters).unwrap_or_default();
        (voters.len() > 1 && self.is_majority_of(voters, &reaches)) || self.reaches_counted_majority(&reaches)
    }

    fn reaches_counted_majority(&self, reaches: impl Fn(Replica) -> bool) -> bool {
        2 * self.counted_nodes().filter(|record| reaches(record.replica)).count() > self.counted_nodes().count()
    }

    /// Only the slot's own log shows how far a move has come, so a majority of the old or of the new voters counts.
    fn reaches_quorum(&self, slot: &SlotPlacement, reaches: impl Fn(Replica) -> bool) -> bool {
        self.is_majority_of(&slot.target.voters, &reaches) || self.is_majority_of(&slot.moving_from, &reaches)
    }

    /// A retired voter is never reached, even if its node has a new store.
    fn is_majority_of(&self, voters: &[Replica], reaches: impl Fn(Replica) -> bool) -> bool {
        2 * voters.iter().filter(|voter| self.admits(**voter) && reaches(**voter)).count() > voters.len()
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

    fn among(nodes: &[u16]) -> impl Fn(Replica) -> bool {
        move |store| nodes.contains(&store.node.0)
    }

    #[test]
    fn node_is_isolated_only_without_a_majority_and_without_any_quorum() {
        // Nodes 1 to 3 vote in the only ordinary slot.
        let mut topology = bootstrap(&[1, 2, 3, 4, 5]);
        assert!(!topology.is_isolated(among(&[2, 3])) && topology.reaches_all_slots(among(&[2, 3])));
        assert!(!topology.is_isolated(among(&[3, 4, 5])) && !topology.reaches_all_slots(among(&[3, 4, 5])));
        assert!(topology.is_isolated(among(&[3, 4])));

        topology.slots[0].moving_from = topology.slots[0].target.voters.clone();
        topology.slots[0].target.voters[0] = topology.nodes[3].replica;
        assert!(!topology.is_isolated(among(&[3, 4])) && !topology.is_isolated(among(&[1, 3])));

        topology.nodes[2].replica.store = StoreId(9);
        assert!(topology.is_isolated(among(&[2, 3])), "the new store of node 3 has no vote");
    }

    #[test]
    fn quorum_of_the_cluster_slot_is_a_majority_unless_it_is_one_node() {
        let four = bootstrap(&[1, 2, 3, 4]);
        assert!(four.reaches_majority(among(&[2, 3])) && !four.reaches_majority(among(&[1, 4])));
        assert!(bootstrap(&[1]).reaches_majority(among(&[1])) && !bootstrap(&[1, 2]).reaches_majority(among(&[1])));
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
