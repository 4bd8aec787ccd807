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
use wukong_api::store::topology::{NodeState, Topology};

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
}

/// The votes of the nodes that have responded, including the local node.
pub(super) type Votes = BTreeMap<NodeId, Vote>;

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
    fn missing(&self, votes: &Votes) -> Vec<u16> {
        let is_missing = |node: &&NodeId| votes.get(*node).is_none_or(|vote| vote.voters != *self);
        self.nodes.iter().filter(is_missing).map(|node| node.0).collect()
    }

    /// Checks that `votes` are a majority of these voters.
    pub fn check_majority(&self, votes: &Votes) -> Result<()> {
        if 2 * self.missing(votes).len() < self.nodes.len() { Ok(()) } else { Err(PluginError::NoMajority) }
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
    use wukong_api::store::topology::{RetireReason, RetiredStore};

    fn cluster_of(size: u16) -> Topology {
        let member = |node: u16| (Replica { node: NodeId(node), store: StoreId(node.into()) }, String::new());
        Topology::bootstrap(&Vec::from_iter((1..=size).map(member)), 1, 3)
    }

    fn remove_last(topology: &mut Topology) {
        let replica = topology.nodes.pop().unwrap().replica;
        topology.retired.push(RetiredStore { replica, reason: RetireReason::Removed });
    }

    fn votes(nodes: &[u16], voters: &Voters, is_complete: bool) -> Votes {
        nodes.iter().map(|node| (NodeId(*node), Vote { voters: voters.clone(), is_complete })).collect()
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
