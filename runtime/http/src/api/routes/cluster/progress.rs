//! Describes the unfinished changes and the moves of a cluster for `/cluster/status` (docs/operations/runbook.md).

use crate::api::routes::prelude::*;
use wukong_api::ids::{NodeId, SlotId};
use wukong_api::raft::config::Replica;
use wukong_api::status::{ClusterReport, MoveProgress, MoveStage, MoveWait, SlotReport};
use wukong_api::store::topology::{Blocker, PendingWork, TopologyStatus};
use wukong_types::cluster::status::{ChangeProgress, SlotMoveStatus, UnfinishedChange};

/// Combines the `status` of the topology in `report` with the reports of the slot leaders.
pub(super) async fn change_progress(
    report: &ClusterReport,
    status: &TopologyStatus,
    slots: &[SlotReport],
) -> Result<ChangeProgress, HttpError> {
    let mut progress = progress_without_estimate(report, status, slots);
    if !progress.is_finished() {
        // The planner runs to its end, which would delay the other requests of the HTTP thread.
        let topology = report.topology.clone();
        let conditions = report.conditions.clone();
        let count = tokio::task::spawn_blocking(move || topology.future_moves(&conditions).len());
        progress.moves_left = count.await.map_err(HttpError::new)?;
    }
    Ok(progress)
}

fn progress_without_estimate(report: &ClusterReport, status: &TopologyStatus, slots: &[SlotReport]) -> ChangeProgress {
    let mut progress = ChangeProgress { paused: report.topology.is_paused, ..ChangeProgress::default() };
    for &(work, blocker) in &status.pending {
        progress.needs_operator |= matches!(blocker, Some(Blocker::Unrepairable(_)));
        let waits_for = blocker.map(|blocker| blocker.to_string()).unwrap_or_default();
        let (kind, node_id) = match work {
            PendingWork::Move(slot) => {
                let leader_report = slots.iter().find(|leader_report| leader_report.slot == slot);
                progress.moves.extend(move_status(report, slot, blocker, leader_report));
                continue;
            }
            PendingWork::QueuedMove(slot) => {
                add_queued_move(&mut progress.changes, slot, waits_for);
                continue;
            }
            PendingWork::Join(node) => ("join", node.0),
            PendingWork::Remove(node) => ("remove", node.0),
            PendingWork::Repair(node) => ("repair", node.0),
            PendingWork::Replace(node) => ("replace", node.0),
            PendingWork::Delete(node) => ("delete", node.0),
            PendingWork::Balance => ("balance", 0),
        };
        let kind = kind.to_owned();
        let description = work.to_string();
        progress.changes.push(UnfinishedChange { kind, node_id, slots: Vec::new(), description, waits_for });
    }
    progress
}

/// Adds `slot` to the queued moves that wait for the same reason.
fn add_queued_move(changes: &mut Vec<UnfinishedChange>, slot: SlotId, waits_for: String) {
    let kind = "queued_moves".to_owned();
    if let Some(change) = changes.iter_mut().find(|c| c.kind == kind && c.waits_for == waits_for) {
        change.slots.push(slot.0);
        change.description = format!("{} slots must move", change.slots.len());
    } else {
        let description = PendingWork::QueuedMove(slot).to_string();
        changes.push(UnfinishedChange { kind, node_id: 0, slots: vec![slot.0], description, waits_for });
    }
}

/// Describes the move of `slot`, or returns `None` if there is no such slot. `blocker` comes from the topology, and
/// `leader_report` from the slot's leader.
fn move_status(
    report: &ClusterReport,
    slot: SlotId,
    blocker: Option<Blocker>,
    leader_report: Option<&SlotReport>,
) -> Option<SlotMoveStatus> {
    let placement = report.topology.placement(slot)?;
    let has_leader = leader_report.is_some() || (slot == report.topology.cluster_slot() && report.leader.is_some());
    // The conditions lack the leader until it has learned of the move.
    let blocker = blocker.filter(|blocker| *blocker != Blocker::NoLeader || !has_leader);
    let progress = leader_report.and_then(|leader_report| leader_report.replica_move.as_ref());
    let waits = Vec::from_iter(progress.iter().flat_map(|progress| &progress.waits_for).map(describe_wait));
    let copies = || leader_report.into_iter().flat_map(|leader_report| &leader_report.out_of_sync);
    let node_ids = |stores: &[Replica]| sorted_ids(stores.iter().map(|store| store.node));
    Some(SlotMoveStatus {
        slot: slot.0,
        from: node_ids(&placement.moving_from),
        to: node_ids(&placement.target.voters),
        stage: match progress.map_or(MoveStage::Configuring, |progress| progress.stage) {
            MoveStage::Configuring => "configuring",
            MoveStage::Copying => "copying",
            MoveStage::Transferring => "transferring",
            MoveStage::Barrier | MoveStage::Verifying => "verifying",
        }
        .to_owned(),
        channels_copied: copies().map(|copy| copy.channels_copied).sum(),
        bytes_copied: copies().map(|copy| copy.bytes_copied).sum(),
        blocked: blocker.is_some() || progress.is_some_and(MoveProgress::is_blocked),
        waits_for: blocker.map_or_else(|| waits.join("; "), |blocker| blocker.to_string()),
    })
}

/// Returns the numbers of `nodes` in ascending order.
pub(super) fn sorted_ids(nodes: impl IntoIterator<Item = NodeId>) -> Vec<u16> {
    let mut ids = Vec::from_iter(nodes.into_iter().map(|node| node.0));
    ids.sort_unstable();
    ids
}

fn describe_wait((node, wait): &(NodeId, MoveWait)) -> String {
    match wait {
        MoveWait::Unreachable => format!("node {node} does not respond"),
        MoveWait::CatchingUp => format!("node {node} is receiving the slot's log"),
        MoveWait::Syncing => format!("node {node} is receiving channels"),
        MoveWait::Stalled => format!("copying to node {node} keeps failing"),
        MoveWait::Reading => format!("node {node} is reading its replica"),
        MoveWait::Corrupt => format!("node {node} has corrupt data"),
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use wukong_api::ids::{Epoch, StoreId};
    use wukong_api::status::SyncProgress;
    use wukong_api::store::topology::{ClusterConditions, NodeCondition, NodeReport, NodeState, Topology};
    use wukong_util::limits::SLOTS;

    /// Returns the reports of a new, healthy cluster with the nodes 1 to `size`.
    pub fn new_cluster(size: u16, replication_factor: u8) -> (ClusterReport, Vec<SlotReport>) {
        let stores = Vec::from_iter((1..=size).map(|id| Replica { node: NodeId(id), store: StoreId(id.into()) }));
        let members = Vec::from_iter(stores.iter().map(|store| (*store, String::new())));
        let topology = Topology::bootstrap(&members, SLOTS, replication_factor);
        let voters = |slot| Vec::from_iter(topology.initial_target(SlotId(slot)).voters.iter().map(|v| v.node));
        let slot_report = |slot| SlotReport {
            slot: SlotId(slot),
            leader: voters(slot)[0],
            epoch: Epoch(1),
            committed: 0,
            voters: voters(slot),
            behind: Vec::new(),
            moving_to: None,
            out_of_sync: Vec::new(),
            learners: Vec::new(),
            voters_out: Vec::new(),
            replica_move: None,
        };
        let (slots, voters) = (Vec::from_iter((0..SLOTS).map(slot_report)), voters(SLOTS));
        let linked = NodeCondition { report: Some(NodeReport::default()), ..NodeCondition::default() };
        let nodes = stores.iter().map(|store| (*store, linked.clone())).collect();
        let conditions = ClusterConditions { nodes, ..ClusterConditions::default() };
        (ClusterReport { leader: Some(NodeId(1)), voters, stored: None, join_error: None, topology, conditions }, slots)
    }

    fn progress_of(report: &ClusterReport, slots: &[SlotReport]) -> ChangeProgress {
        progress_without_estimate(report, &report.topology.status(&report.conditions), slots)
    }

    #[test]
    fn queued_moves_with_the_same_reason_are_one_change() {
        let (mut report, slots) = new_cluster(4, 3);
        assert!(progress_of(&report, &slots).is_finished());
        (report.topology.is_paused, report.topology.nodes[3].state) = (true, NodeState::Leaving);
        let changes = progress_of(&report, &slots).changes;
        let texts = Vec::from_iter(changes.iter().map(|c| format!("{}: {}", c.description, c.waits_for)));
        assert_eq!(texts[0], "node 4 is being removed: the node still has 48 replicas");
        assert_eq!(texts[1..], ["48 slots must move: the planner is paused; run `wukongim cluster resume`"]);
    }

    #[test]
    fn repair_needs_an_operator_if_the_replica_of_another_voter_has_stopped() {
        let (mut report, slots) = new_cluster(3, 3);
        report.topology.nodes[2].state = NodeState::Repairing;
        for stopped_slots in [Vec::new(), vec![SlotId(0)]] {
            let expected = !stopped_slots.is_empty();
            let corrupt = Some(NodeReport { is_corrupt: true, ..NodeReport::default() });
            let condition = NodeCondition { report: corrupt, stopped_slots, ..NodeCondition::default() };
            report.conditions.nodes.insert(report.topology.nodes[1].replica, condition);
            assert_eq!(progress_of(&report, &slots).needs_operator, expected);
        }
    }

    #[test]
    fn move_is_blocked_only_by_a_missing_leader_or_a_node_without_progress() {
        let (mut report, mut slots) = new_cluster(4, 3);
        let newcomer = report.topology.nodes[3].replica;
        let placement = &mut report.topology.slots[0];
        placement.moving_from = placement.target.voters.clone();
        placement.target.voters[2] = newcomer;
        let state = |report: &ClusterReport, slots: &[SlotReport]| {
            let status = progress_of(report, slots).moves.remove(0);
            (status.blocked, format!("{}, {} bytes: {}", status.stage, status.bytes_copied, status.waits_for))
        };
        assert_eq!(state(&report, &slots[1..]), (true, "configuring, 0 bytes: the slot has no leader".to_owned()));

        let copying = |wait| {
            Some(MoveProgress { target: Vec::new(), stage: MoveStage::Copying, waits_for: vec![(NodeId(4), wait)] })
        };
        slots[0].out_of_sync.push(SyncProgress { bytes_copied: 7, ..SyncProgress::new(NodeId(4)) });
        slots[0].replica_move = copying(MoveWait::Syncing);
        assert_eq!(state(&report, &slots), (false, "copying, 7 bytes: node 4 is receiving channels".to_owned()));
        slots[0].replica_move = copying(MoveWait::Stalled);
        assert_eq!(state(&report, &slots), (true, "copying, 7 bytes: copying to node 4 keeps failing".to_owned()));
        report.conditions.nodes.remove(&newcomer);
        assert_eq!(state(&report, &slots), (true, "copying, 7 bytes: node 4 is unreachable".to_owned()));
    }
}
