//! Starts and ends the faults of a whole zone, and records them for the `zone_loss` oracle.

use super::World;
use super::cluster::node_index;
use crate::state_machine::SimStateMachine;
use wukong_check::history::NodeSet;
use wukong_check::history::cluster::{FaultSite, ZoneOutage};
use wukong_check::scenario::fault::{Fault, FaultKind};
use wukong_core::ids::SlotId;

impl<M: SimStateMachine> World<M> {
    /// Returns the zone of node `n`, which depends on its node ID. `None` if the scenario has no zones.
    pub(super) fn zone(&self, n: usize) -> Option<char> {
        self.scenario.node.zones.of(node_index(self.node_replica(n).node))
    }

    /// Starts the scenario's fault with this index, whose target is a zone, or ends it if `is_end` is set.
    pub(super) fn on_zone_fault(&mut self, index: usize, fault: &Fault, is_end: bool) {
        let started_at = std::mem::take(&mut self.fault_targets[index]);
        let targets = if is_end { started_at } else { self.resolve_fault_targets(&fault.fields) };
        self.log_fault(fault, &targets, is_end);
        if !is_end {
            self.record_zone_fault(fault, &targets);
        }
        if fault.kind == FaultKind::Isolate {
            self.isolate_zone(&targets, !is_end);
        }
        targets.iter().for_each(|n| self.apply_node_fault(*n, fault.kind, &fault.fields, is_end));
        if !is_end {
            self.fault_targets[index] = targets;
            self.write_registers_after_fault();
        }
    }

    /// Records `fault`, which starts at `targets`, the nodes of one zone. It excuses nothing on the other nodes.
    fn record_zone_fault(&mut self, fault: &Fault, targets: &[usize]) {
        for n in targets {
            self.history.faults.push((fault.kind, self.now, self.now + fault.fields.duration.0));
            self.history.set_fault_site(FaultSite::Node(*n as u8));
        }
        let duration = if fault.kind == FaultKind::Isolate { fault.fields.duration.0 } else { fault.fields.down.0 };
        let zone: NodeSet = targets.iter().copied().collect();
        let remaining = self.membership.members.except(zone);
        self.history.cluster.zone_outages.push(ZoneOutage { from: self.now, to: self.now + duration, remaining });
        let slots = || (0..self.scenario.node.slots).map(SlotId);
        let [zone_slots, remaining_slots] =
            [zone, remaining].map(|nodes| slots().filter(|slot| self.has_slot_quorum(*slot, nodes)).count());
        if remaining_slots == slots().count() && !self.membership.members.has_majority_in(remaining) {
            self.coverage.hit("all quorums kept without a majority");
        }
        if fault.kind == FaultKind::Isolate && zone_slots > 0 && remaining_slots > 0 {
            self.coverage.hit("quorums on both sides of a split");
        }
    }

    /// Blocks (if `on` is `true`) or restores the links between the nodes `zone` and all other nodes.
    fn isolate_zone(&mut self, zone: &[usize], on: bool) {
        for other in (0..self.nodes.len()).filter(|other| !zone.contains(other)) {
            for n in zone {
                self.set_partition(*n, other, on);
                self.set_partition(other, *n, on);
            }
        }
    }
}
