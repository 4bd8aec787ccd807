//! Summarizes the reports of the slot leaders for `/cluster/status`: which replicas are in sync, and which nodes can be
//! stopped (docs/operations/cluster.md).

use wukong_api::ids::NodeId;
use wukong_api::status::{ClusterReport, SlotReport, SyncProgress};
use wukong_api::store::levels::FIRST_LEVEL;
use wukong_types::cluster::status::NodeReplication;
use wukong_util::limits::SLOTS;

/// The latest report of each slot, and the state of the nodes.
pub struct Replication {
    /// One report for each slot whose leader has responded.
    reports: Vec<SlotReport>,
    /// The nodes that are ready, and the leaving ones that would be.
    serving: Vec<NodeId>,
    /// The nodes of which a node of version 0.1.0 must reach a majority to be ready. `None` if the feature level
    /// excludes that version.
    counted: Option<Vec<NodeId>>,
    /// The voters of the cluster slot.
    cluster_voters: Vec<NodeId>,
}

fn is_voter(report: &SlotReport, node: NodeId) -> bool {
    report.voters.contains(&node) || report.voters_out.contains(&node)
}

fn is_out_of_sync(report: &SlotReport, node: NodeId) -> bool {
    report.out_of_sync.iter().any(|progress| progress.node == node)
}

/// Returns the groups of which a slot needs a majority. A slot in a joint configuration has two.
fn voter_groups(report: &SlotReport) -> impl Iterator<Item = &Vec<NodeId>> {
    [&report.voters, &report.voters_out].into_iter().filter(|voters| !voters.is_empty())
}

/// Returns how many more of `members` may fail before the usable ones are no majority, or `None` if they are none.
fn spare_members(members: &[NodeId], is_usable: impl Fn(NodeId) -> bool) -> Option<usize> {
    members.iter().filter(|member| is_usable(**member)).count().checked_sub(members.len() / 2 + 1)
}

impl Replication {
    /// Combines the `reports` of the slot leaders with the `serving` nodes. `cluster` is `None` on a standalone node,
    /// and `level` is the active feature level.
    pub fn new(
        mut reports: Vec<SlotReport>,
        serving: Vec<NodeId>,
        cluster: Option<&ClusterReport>,
        level: u16,
    ) -> Self {
        let Some(ClusterReport { topology, voters, .. }) = cluster else {
            return Self { reports, counted: None, cluster_voters: serving.clone(), serving };
        };
        // A report names only nodes. A retired store must not count as in sync because its node has a new store.
        for report in &mut reports {
            let placement = topology.placement(report.slot).into_iter();
            let stores = placement.flat_map(|placement| placement.target.voters.iter().chain(&placement.moving_from));
            let retired = stores.filter(|store| !topology.admits(**store));
            report.out_of_sync.extend(retired.map(|store| SyncProgress::new(store.node)));
        }
        let counted =
            (level == FIRST_LEVEL).then(|| topology.counted_nodes().map(|record| record.replica.node).collect());
        Self { reports, serving, counted, cluster_voters: voters.clone() }
    }

    /// Returns the number of slots that are not known to be in sync on all their voters.
    pub fn under_replicated_slots(&self) -> usize {
        let is_complete = |report: &&SlotReport| report.out_of_sync.iter().all(|p| !is_voter(report, p.node));
        usize::from(SLOTS).saturating_sub(self.reports.iter().filter(is_complete).count())
    }

    /// Returns how many nodes may fail before a reported slot has no majority of serving, in-sync voters.
    pub fn spare_nodes(&self) -> usize {
        let spares = self.reports.iter().flat_map(|report| {
            let is_usable = move |node: NodeId| self.serving.contains(&node) && !is_out_of_sync(report, node);
            voter_groups(report).map(move |voters| spare_members(voters, is_usable).unwrap_or(0))
        });
        spares.min().unwrap_or(0)
    }

    /// Returns the replication state of `node`.
    pub fn of_node(&self, node: NodeId) -> NodeReplication {
        let progress = self.reports.iter().flat_map(|report| &report.out_of_sync).filter(|p| p.node == node);
        let replicas = self.reports.iter().filter(|report| is_voter(report, node));
        let stop_blocker = self.stop_blocker(node);
        NodeReplication {
            replicas: replicas.clone().count(),
            replicas_in_sync: replicas.filter(|report| !is_out_of_sync(report, node)).count(),
            channels_copied: progress.clone().map(|progress| progress.channels_copied).sum(),
            bytes_copied: progress.map(|progress| progress.bytes_copied).sum(),
            can_stop: stop_blocker.is_none(),
            stop_blocker: stop_blocker.unwrap_or_default(),
        }
    }

    /// Returns the reason why `node` must not be stopped now, or `None` if it can be stopped.
    fn stop_blocker(&self, node: NodeId) -> Option<String> {
        let remains = |other: NodeId| other != node && self.serving.contains(&other);
        if let Some(counted) = self.counted.as_ref().filter(|counted| spare_members(counted, remains).is_none()) {
            let ready = counted.iter().filter(|other| remains(**other)).count();
            let total = counted.len();
            return Some(format!("only {ready} of {total} nodes would be ready, which is not a majority"));
        }
        let unknown = usize::from(SLOTS).saturating_sub(self.reports.len());
        if unknown > 0 {
            return Some(format!("{unknown} of {SLOTS} slots have no reachable leader"));
        }
        let loses_majority = |report: &&SlotReport| {
            let is_usable = |other: NodeId| remains(other) && !is_out_of_sync(report, other);
            voter_groups(report).any(|voters| voters.contains(&node) && spare_members(voters, is_usable).is_none())
        };
        let at_risk = self.reports.iter().filter(loses_majority).count();
        if at_risk > 0 {
            return Some(format!("{at_risk} of {SLOTS} slots would have no majority of ready, in-sync replicas"));
        }
        let is_needed = self.cluster_voters.contains(&node) && spare_members(&self.cluster_voters, remains).is_none();
        is_needed.then(|| "the cluster slot would have no majority of ready replicas".to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::super::progress::tests::new_cluster;
    use super::*;
    use wukong_api::ids::StoreId;
    use wukong_api::store::levels::FEATURE_LEVEL;

    /// Returns the state of a cluster in which all nodes of the topology are serving.
    fn replication_of((report, slots): (ClusterReport, Vec<SlotReport>)) -> Replication {
        let serving = report.topology.nodes.iter().map(|record| record.replica.node).collect();
        Replication::new(slots, serving, Some(&report), FEATURE_LEVEL)
    }

    fn healthy_cluster() -> Replication {
        replication_of(new_cluster(3, 3))
    }

    fn can_stop(cluster: &Replication) -> [bool; 3] {
        [1, 2, 3].map(|node| cluster.of_node(NodeId(node)).can_stop)
    }

    #[test]
    fn node_that_the_outgoing_voters_need_cannot_stop() {
        let mut cluster = healthy_cluster();
        cluster.reports[5].voters_out = vec![NodeId(2)];
        assert_eq!((can_stop(&cluster), cluster.spare_nodes()), ([true, false, true], 0));
    }

    #[test]
    fn only_the_node_that_catches_up_can_stop() {
        let mut cluster = healthy_cluster();
        assert_eq!((cluster.under_replicated_slots(), can_stop(&cluster)), (0, [true; 3]));
        cluster.reports[5].out_of_sync.push(SyncProgress { channels_copied: 7, ..SyncProgress::new(NodeId(3)) });
        assert_eq!((cluster.under_replicated_slots(), can_stop(&cluster)), (1, [false, false, true]));
        let node = cluster.of_node(NodeId(3));
        assert_eq!((node.replicas, node.replicas_in_sync, node.channels_copied), (64, 63, 7));
    }

    #[test]
    fn node_that_is_not_ready_or_slot_without_report_blocks_stopping() {
        let mut cluster = healthy_cluster();
        cluster.serving.pop();
        assert_eq!(can_stop(&cluster), [false, false, true]);
        cluster.reports.pop();
        assert_eq!((cluster.under_replicated_slots(), can_stop(&cluster)), (1, [false; 3]));
    }

    #[test]
    fn learner_that_is_being_filled_makes_no_slot_under_replicated() {
        let mut cluster = replication_of(new_cluster(4, 3));
        cluster.reports[0].learners.push(NodeId(4));
        cluster.reports[0].out_of_sync.push(SyncProgress::new(NodeId(4)));
        assert_eq!((cluster.under_replicated_slots(), cluster.spare_nodes()), (0, 1));
    }

    #[test]
    fn retired_store_is_not_in_sync_although_its_node_is_ready_again() {
        let (mut report, slots) = new_cluster(3, 3);
        report.topology.nodes[1].replica.store = StoreId(9);
        let cluster = replication_of((report, slots));
        assert_eq!((cluster.under_replicated_slots(), cluster.spare_nodes()), (64, 0));
        assert_eq!((can_stop(&cluster), cluster.of_node(NodeId(2)).replicas_in_sync), ([false, true, false], 0));
    }

    #[test]
    fn joined_node_without_replicas_can_stop_and_adds_no_spare() {
        let (mut report, slots) = new_cluster(1, 3);
        let mut joined = new_cluster(2, 3).0.topology.nodes.remove(1);
        joined.admitted_in = 1;
        report.topology.nodes.push(joined);
        let cluster = replication_of((report, slots));
        assert_eq!([1, 2].map(|node| cluster.of_node(NodeId(node)).can_stop), [false, true]);
        assert_eq!(cluster.spare_nodes(), 0);
    }

    #[test]
    fn both_nodes_of_a_zone_can_stop_unless_old_nodes_may_need_a_majority() {
        for (level, expected) in [(FIRST_LEVEL, false), (FEATURE_LEVEL, true)] {
            // Nodes 1 and 4 share a zone, so no slot has both. Node 4 is down.
            let (report, mut slots) = new_cluster(4, 3);
            slots.iter_mut().for_each(|slot| slot.voters = [1 + 3 * (slot.slot.0 % 2), 2, 3].map(NodeId).into());
            let cluster = Replication::new(slots, [1, 2, 3].map(NodeId).into(), Some(&report), level);
            assert_eq!(can_stop(&cluster), [expected, false, false]);
        }
    }

    #[test]
    fn only_five_replicas_survive_two_failures() {
        let spare = |(size, factor)| replication_of(new_cluster(size, factor)).spare_nodes();
        assert_eq!([(1, 3), (2, 3), (3, 1), (3, 3), (5, 3), (5, 5)].map(spare), [0, 0, 0, 1, 1, 2]);
    }
}
