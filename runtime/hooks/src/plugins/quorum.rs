//! Decides whether enough nodes have taken part in a change of the shared state (docs/internals/membership.md, "Plugin
//! settings").
//!
//! Two majorities have a node in common only if they are majorities of the same nodes. A response therefore counts only
//! if its sender has the same [`Voters`] as the caller. The changes that earlier voters have acknowledged are carried
//! over by one read from *all* current voters. A shared state that includes such a read is *complete*.

use super::error::{PluginError, Result};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use wukong_api::ids::NodeId;
use wukong_api::store::rows::Replica;
use wukong_api::store::topology::{NodeState, RetireReason, Topology};

/// The nodes of which a majority must store a change. A cluster never has the same value twice, because `nodes` only
/// grows until a store is retired.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Voters {
    /// The admitted nodes that have finished joining.
    nodes: Vec<NodeId>,
    /// The store that was retired last, or `None` if none was.
    last_retired: Option<Replica>,
}

/// The view of a node that takes part in a change.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Vote {
    pub(super) voters: Voters,
    /// `true` if the node's shared state is complete for `voters`.
    pub(super) is_complete: bool,
    /// The voters that are leaving.
    #[serde(default)]
    pub(super) leaving: Vec<NodeId>,
}

/// The votes of the nodes that have responded, including the local node.
pub(super) type Votes = BTreeMap<NodeId, Vote>;

/// Returns the nodes that are leaving.
pub(super) fn leaving_nodes(topology: &Topology) -> Vec<NodeId> {
    topology.nodes.iter().filter(|r| r.state == NodeState::Leaving).map(|record| record.replica.node).collect()
}

impl Voters {
    pub fn of(topology: &Topology) -> Self {
        let nodes = topology.admitted_nodes().filter(|record| record.state != NodeState::Joining);
        let last_retired = topology.retired.last().map(|retired| retired.replica);
        Self { nodes: nodes.map(|record| record.replica.node).collect(), last_retired }
    }

    /// Returns the voters of the bootstrap. They have no predecessors, so every shared state is complete for them.
    pub fn initial(topology: &Topology) -> Self {
        Self { nodes: topology.bootstrap_members.iter().map(|member| member.node).collect(), last_retired: None }
    }

    /// Returns the voters that have not responded, or that have other voters.
    pub fn missing(&self, votes: &Votes) -> Vec<u16> {
        let is_missing = |node: &&NodeId| votes.get(*node).is_none_or(|vote| vote.voters != *self);
        self.nodes.iter().filter(is_missing).map(|node| node.0).collect()
    }

    /// Checks that `votes` are a majority of these voters, and also of those that are not leaving according to any one
    /// vote. The remaining nodes may already have reported to the controller that they have all changes.
    pub fn check_majority(&self, votes: &Votes) -> Result<()> {
        let missing = self.missing(votes);
        let is_majority_without = |leaving: &[NodeId]| {
            let remaining = || self.nodes.iter().filter(|node| !leaving.contains(node));
            2 * remaining().filter(|node| missing.contains(&node.0)).count() < remaining().count()
        };
        let mut counted = votes.values().filter(|vote| vote.voters == *self);
        let is_majority = is_majority_without(&[]) && counted.all(|vote| is_majority_without(&vote.leaving));
        if is_majority { Ok(()) } else { Err(PluginError::NoMajority) }
    }

    /// Returns whether every majority that may have acknowledged a change has a node in `votes`. A node whose store is
    /// being replaced counts as missing, because its retired store may have been part of that majority.
    pub fn intersects_every_majority(&self, topology: &Topology, votes: &Votes) -> bool {
        // A new node may reuse the id of a removed one, whose changes the remaining nodes have stored.
        let is_replaced = |node: NodeId| {
            let last = topology.retired.iter().rfind(|retired| retired.replica.node == node);
            last.is_some_and(|retired| retired.reason != RetireReason::Removed)
        };
        let nodes = topology.nodes.iter().map(|record| record.replica.node);
        let replaced = nodes.filter(|node| !self.nodes.contains(node) && is_replaced(*node)).count();
        2 * (self.missing(votes).len() + replaced) <= self.nodes.len() + replaced
    }

    /// Checks that the merged shared states of the nodes in `votes` are complete for these voters.
    pub fn check_complete(&self, votes: &Votes) -> Result<()> {
        let missing = self.missing(votes);
        if missing.is_empty() || votes.values().any(|vote| vote.is_complete && vote.voters == *self) {
            return Ok(());
        }
        Err(PluginError::MembersChanged(missing))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use wukong_api::ids::StoreId;
    use wukong_api::store::topology::RetiredStore;

    fn cluster_of(size: u16) -> Topology {
        let member = |node: u16| (Replica { node: NodeId(node), store: StoreId(node.into()) }, String::new());
        Topology::bootstrap(&Vec::from_iter((1..=size).map(member)), 1, 3)
    }

    fn remove_last(topology: &mut Topology) {
        let replica = topology.nodes.pop().unwrap().replica;
        topology.retired.push(RetiredStore { replica, reason: RetireReason::Removed });
    }

    fn votes(nodes: &[u16], voters: &Voters, is_complete: bool) -> Votes {
        let vote = Vote { voters: voters.clone(), is_complete, leaving: Vec::new() };
        nodes.iter().map(|node| (NodeId(*node), vote.clone())).collect()
    }

    #[test]
    fn change_needs_a_majority_of_the_remaining_nodes_once_any_voter_knows_of_a_removal() {
        let five = Voters::of(&cluster_of(5));
        let mut responses = votes(&[3, 4, 5], &five, true);
        assert!(five.check_majority(&responses).is_ok());
        responses.get_mut(&NodeId(4)).unwrap().leaving = vec![NodeId(4), NodeId(5)];
        assert!(five.check_majority(&responses).is_err());
        responses.extend(votes(&[1], &five, true));
        assert!(five.check_majority(&responses).is_ok());
    }

    #[test]
    fn read_does_not_count_on_a_replaced_store() {
        let mut topology = cluster_of(3);
        topology.nodes[2].state = NodeState::AwaitingStore;
        topology.retired.push(RetiredStore { replica: topology.nodes[2].replica, reason: RetireReason::Replaced });
        let two = Voters::of(&topology);
        assert!(!two.intersects_every_majority(&topology, &votes(&[1], &two, true)));
        assert!(two.intersects_every_majority(&topology, &votes(&[1, 2], &two, true)));
        let two = Voters::of(&cluster_of(2));
        assert!(two.intersects_every_majority(&cluster_of(2), &votes(&[1], &two, true)));
    }

    #[test]
    fn node_that_joins_with_the_id_of_a_removed_node_is_not_a_replaced_store() {
        let mut topology = cluster_of(5);
        for record in &mut topology.nodes[3..] {
            topology.retired.push(RetiredStore { replica: record.replica, reason: RetireReason::Removed });
            (record.replica.store, record.state) = (StoreId((record.replica.node.0 + 10).into()), NodeState::Joining);
        }
        let three = Voters::of(&topology);
        assert!(three.intersects_every_majority(&topology, &votes(&[1, 2], &three, true)));
    }

    #[test]
    fn joining_nodes_and_nodes_with_other_voters_do_not_count() {
        let mut topology = cluster_of(5);
        let five = Voters::of(&topology);
        assert_eq!(five, Voters::initial(&topology));
        topology.nodes[3..].iter_mut().for_each(|record| record.state = NodeState::Joining);
        let three = Voters::of(&topology);
        assert!(three.check_majority(&votes(&[1, 2], &three, true)).is_ok());
        assert!(three.check_majority(&votes(&[1, 4, 5], &three, true)).is_err());
        let mixed = votes(&[1], &three, true).into_iter().chain(votes(&[2, 3], &five, true)).collect();
        assert!(three.check_majority(&mixed).is_err());
        assert!(five.check_majority(&mixed).is_err());
    }

    #[test]
    fn majority_that_may_have_missed_a_change_of_former_voters_is_not_enough() {
        // Nodes 3, 4 and 5 may have acknowledged a change.
        let mut topology = cluster_of(5);
        let five = Voters::of(&topology);
        (0..2).for_each(|_| remove_last(&mut topology));
        let three = Voters::of(&topology);
        let mut responses = votes(&[1, 2], &three, false);
        responses.extend(votes(&[3], &five, true));
        assert!(matches!(three.check_complete(&responses), Err(PluginError::MembersChanged(nodes)) if nodes == [3]));
        assert!(three.check_complete(&votes(&[1, 2, 3], &three, false)).is_ok());
        responses.extend(votes(&[2], &three, true));
        assert!(three.check_complete(&responses).is_ok());
    }

    #[test]
    fn voters_differ_after_a_node_has_joined_and_left() {
        let mut grown = cluster_of(4);
        remove_last(&mut grown);
        assert_ne!(Voters::of(&grown), Voters::of(&cluster_of(3)));
    }
}
