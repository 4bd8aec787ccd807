//! Summarizes the reports of the slot leaders for `/cluster/status`: which replicas are in sync, and which nodes can be
//! stopped (docs/operations/cluster.md).

use super::prelude::*;
use wukong_api::ids::NodeId;
use wukong_api::status::SlotReport;
use wukong_util::limits::SLOTS;

/// The replication state of one node.
#[derive(Debug, Default, PartialEq, Eq, Serialize, ToSchema)]
pub(super) struct NodeReplication {
    /// The number of slots of which the node has a replica. Slots without a reachable leader are not counted.
    replicas: usize,
    /// The number of these replicas that have all data.
    replicas_in_sync: usize,
    /// The idle channels that have been copied for the replicas that are still catching up.
    channels_copied: u64,
    /// The bytes that have been copied for the replicas that are still catching up.
    bytes_copied: u64,
    /// True if every slot keeps a majority of ready, in-sync replicas without this node.
    can_stop: bool,
    /// The reason why the node must not be stopped now. Empty if `can_stop` is true.
    stop_blocker: String,
}

/// The latest report of each slot, and the state of the nodes.
pub(super) struct Replication {
    /// One report for each slot whose leader has responded.
    pub reports: Vec<SlotReport>,
    /// The nodes that are ready.
    pub ready: Vec<NodeId>,
    /// The number of nodes in the cluster.
    pub node_count: usize,
}

fn is_in_sync(report: &SlotReport, node: NodeId) -> bool {
    report.voters.contains(&node) && report.out_of_sync.iter().all(|progress| progress.node != node)
}

impl Replication {
    /// Returns the number of slots that are not known to be in sync on all their replicas.
    pub fn under_replicated_slots(&self) -> usize {
        usize::from(SLOTS).saturating_sub(self.reports.iter().filter(|report| report.out_of_sync.is_empty()).count())
    }

    /// Returns the replication state of `node`.
    pub fn of_node(&self, node: NodeId) -> NodeReplication {
        let progress = self.reports.iter().flat_map(|report| &report.out_of_sync).filter(|p| p.node == node);
        let stop_blocker = self.stop_blocker(node);
        NodeReplication {
            replicas: self.reports.iter().filter(|report| report.voters.contains(&node)).count(),
            replicas_in_sync: self.reports.iter().filter(|report| is_in_sync(report, node)).count(),
            channels_copied: progress.clone().map(|progress| progress.channels_copied).sum(),
            bytes_copied: progress.map(|progress| progress.bytes_copied).sum(),
            can_stop: stop_blocker.is_none(),
            stop_blocker: stop_blocker.unwrap_or_default(),
        }
    }

    /// Returns the reason why `node` must not be stopped now, or `None` if it can be stopped.
    fn stop_blocker(&self, node: NodeId) -> Option<String> {
        let remains = |other: &&NodeId| **other != node && self.ready.contains(other);
        let (ready_count, node_count) = (self.ready.iter().filter(remains).count(), self.node_count);
        if 2 * ready_count <= node_count {
            return Some(format!("only {ready_count} of {node_count} nodes would be ready, which is not a majority"));
        }
        let unknown = usize::from(SLOTS).saturating_sub(self.reports.len());
        if unknown > 0 {
            return Some(format!("{unknown} of {SLOTS} slots have no reachable leader"));
        }
        let loses_majority = |report: &&SlotReport| {
            let usable = report.voters.iter().filter(remains).filter(|other| is_in_sync(report, **other));
            report.voters.contains(&node) && 2 * usable.count() <= report.voters.len()
        };
        let at_risk = self.reports.iter().filter(loses_majority).count();
        (at_risk > 0).then(|| format!("{at_risk} of {SLOTS} slots would have no majority of ready, in-sync replicas"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use wukong_api::ids::{Epoch, SlotId};
    use wukong_api::status::SyncProgress;

    fn healthy_cluster() -> Replication {
        let nodes = vec![NodeId(1), NodeId(2), NodeId(3)];
        let report = |slot| SlotReport {
            slot: SlotId(slot),
            leader: NodeId(1),
            epoch: Epoch(1),
            committed: 0,
            voters: nodes.clone(),
            behind: Vec::new(),
            moving_to: None,
            out_of_sync: Vec::new(),
        };
        Replication { reports: (0..SLOTS).map(report).collect(), ready: nodes.clone(), node_count: 3 }
    }

    fn can_stop(cluster: &Replication) -> [bool; 3] {
        [1, 2, 3].map(|node| cluster.of_node(NodeId(node)).can_stop)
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
        cluster.ready.pop();
        assert_eq!(can_stop(&cluster), [false, false, true]);
        cluster.reports.pop();
        assert_eq!((cluster.under_replicated_slots(), can_stop(&cluster)), (1, [false; 3]));
    }
}
