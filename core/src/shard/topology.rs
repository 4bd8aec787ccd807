//! Adopts newer topologies and passes them on, sends the shard's reports, and drives the controller
//! (docs/internals/membership.md).

use super::{Shard, ShardTimer};
use crate::cluster::controller::limits::CONTROLLER_TICK;
use crate::ctx::TimerState;
use crate::ids::{NodeId, PeerProcess, ShardAddr, ShardId, SlotId};
use crate::output::Output;
use crate::shard_msg::{Notification, ShardReport};
use crate::status::MoveWait;
use crate::store::topology::{NodeReport, NodeState, SlotCondition, SlotPlacement, Topology};
use crate::tables::Outcome;
use alloc::boxed::Box;
use alloc::vec::Vec;

/// The timers of the reports and of the controller, and the state that triggers them.
#[derive(Clone, Debug, Default)]
pub(super) struct TopologyTimers {
    report: TimerState,
    controller: TimerState,
    /// The timer that sends the topology to the nodes that have missed it.
    resend: TimerState,
    /// Whether the report timer has been armed for the discovery of corrupt data, which lasts until the process ends.
    is_corruption_reported: bool,
}

impl Shard {
    /// Adopts a committed topology from outside this node's shards, and passes it on to them.
    pub(super) fn learn_topology(&mut self, topology: Box<Topology>) {
        if self.is_newer_topology(&topology) {
            let me = self.ctx.me();
            for to in self.ctx.local_shards().filter(|to| *to != me) {
                self.ctx.notify(to, Notification::Topology(topology.clone()));
            }
            self.adopt_topology(topology);
        }
    }

    /// Handles a topology that the shard `from` has sent.
    pub(super) fn on_topology_msg(&mut self, from: ShardAddr, topology: Box<Topology>) {
        if !self.ctx.is_local(from) {
            self.learn_topology(topology);
        } else if self.is_newer_topology(&topology) {
            self.adopt_topology(topology);
        }
    }

    /// Handles a topology that this node's replica of the cluster slot has applied. The leader also sends it to the
    /// other nodes, which is faster than their replicas and does not depend on them.
    pub(super) fn on_topology_applied(&mut self, slot: SlotId, topology: Box<Topology>) {
        self.learn_topology(topology);
        if self.slots.serving_epoch(slot).is_some() {
            let nodes: Vec<NodeId> = self.ctx.config.admitted_nodes().map(|record| record.replica.node).collect();
            nodes.into_iter().for_each(|node| self.send_topology(node));
        }
    }

    /// Handles the end of a load of the cluster slot's rows.
    pub(super) fn on_cluster_rows_loaded(&mut self) {
        if let Some((level, _)) = self.cluster.as_ref().and_then(|cluster| cluster.levels()) {
            self.learn_level(level);
        }
        if let Some(topology) = self.cluster.as_mut().and_then(|cluster| cluster.take_topology()) {
            self.learn_topology(topology);
        }
        self.report_soon();
    }

    /// Returns whether `topology` is a valid, later version of this shard's topology.
    fn is_newer_topology(&self, topology: &Topology) -> bool {
        self.ctx.config.topology.as_ref().is_some_and(|own| {
            topology.version > own.version
                && topology.slots.len() == own.slots.len()
                && topology.bootstrap_members == own.bootstrap_members
                && topology.is_valid()
        })
    }

    fn adopt_topology(&mut self, topology: Box<Topology>) {
        if self.ctx.config.shard == ShardId(0) {
            self.ctx.push_output(Output::Topology(topology.clone()));
        }
        let previous = self.ctx.config.topology.as_ref().and_then(Topology::store_under_repair);
        if let Some(store) = topology.store_under_repair().filter(|store| Some(*store) != previous) {
            self.bulk_sync.on_repair_started(&mut self.ctx, &self.slots, store);
        }
        self.ctx.config.topology = Some(*topology);
        self.on_topology_changed();
    }

    /// Passes a new topology to the state machines. Versions may have been skipped.
    fn on_topology_changed(&mut self) {
        self.on_members_changed();
        self.slots.on_topology(&mut self.ctx);
        self.mover.wake(&mut self.ctx);
        self.wake_transfers();
        self.on_nodes_changed();
        if self.controller.is_some() {
            let at = self.ctx.now.mono + CONTROLLER_TICK;
            self.ctx.arm_by(ShardTimer::ResendTopology, &mut self.topology_timers.resend, at);
        }
    }

    /// Handles a new link to `peer`.
    pub(super) fn exchange_topology(&mut self, peer: PeerProcess) {
        self.send_topology(peer.node);
        self.on_nodes_changed();
    }

    /// Handles a new topology, or a link that has opened or closed.
    pub(super) fn on_nodes_changed(&mut self) {
        self.controller.iter_mut().for_each(|controller| controller.on_nodes_changed(&self.ctx));
        self.report_soon();
    }

    /// Returns the shard of the cluster slot on the linked `node`.
    fn controller_addr(&self, node: NodeId) -> Option<ShardAddr> {
        let slot = self.ctx.config.cluster_slot()?;
        let peer = self.ctx.peer(node)?;
        Some(ShardAddr::new(node, peer.incarnation, peer.shard_map().shard_of(slot)))
    }

    /// Sends the topology to `node`, if that node is linked and this shard has the controller.
    fn send_topology(&mut self, node: NodeId) {
        // Every node can compute version 0 itself.
        if let Some(to) = self.controller_addr(node).filter(|_| self.controller.is_some())
            && let Some(topology) = self.ctx.config.topology.clone().filter(|topology| topology.version > 0)
        {
            self.ctx.notify(to, Notification::Topology(Box::new(topology)));
        }
    }

    /// Sends the topology to the nodes that still report an older one. They may have no link to the leader.
    pub(super) fn on_resend_topology_timer(&mut self) {
        self.topology_timers.resend.mark_fired();
        let (Some(controller), Some(topology)) = (&self.controller, &self.ctx.config.topology) else { return };
        let nodes: Vec<NodeId> = controller.stores_behind(topology.version).map(|store| store.node).collect();
        nodes.into_iter().for_each(|node| self.send_topology(node));
    }

    /// Schedules a report, after a change of anything that it contains.
    pub(super) fn report_soon(&mut self) {
        if self.ctx.config.cluster_slot().is_some() {
            let now = self.ctx.now.mono;
            self.ctx.arm(ShardTimer::Report, &mut self.topology_timers.report, now);
        }
    }

    /// Schedules a report if the node has just found corrupt data.
    pub(super) fn report_if_corrupt(&mut self) {
        if self.health.has_found_corruption() && !self.topology_timers.is_corruption_reported {
            self.topology_timers.is_corruption_reported = true;
            self.report_soon();
        }
    }

    /// Sends this shard's report to the controllers of this node and of all linked nodes.
    pub(super) fn on_report_timer(&mut self) {
        self.topology_timers.report.mark_fired();
        let config = &self.ctx.config;
        let (Some(slot), Some(topology)) = (config.cluster_slot(), &config.topology) else { return };
        let report = Box::new(self.build_report(topology));
        let is_unfinished = topology.has_unfinished_work();
        let remote = topology.admitted_nodes().filter_map(|record| self.controller_addr(record.replica.node));
        let controllers: Vec<ShardAddr> =
            remote.chain([self.ctx.me().with_shard(self.ctx.shard_map.shard_of(slot))]).collect();
        for to in controllers {
            self.ctx.notify(to, Notification::Report(report.clone()));
        }
        if is_unfinished {
            let at = self.ctx.now.mono + CONTROLLER_TICK;
            self.ctx.arm(ShardTimer::Report, &mut self.topology_timers.report, at);
        }
    }

    fn build_report(&self, topology: &Topology) -> ShardReport {
        let config = &self.ctx.config;
        let me = self.ctx.replica();
        let owned = || topology.placements().filter(|(slot, _)| config.owns(*slot));
        let led = owned().filter_map(|(slot, placement)| Some((slot, self.slot_condition(topology, slot, placement)?)));
        let deleted = owned().filter(|(slot, p)| p.obsolete.contains(&me) && self.slots.is_deleted(*slot));
        let is_leaving = topology.node(me.node).is_some_and(|record| record.state == NodeState::Leaving);
        ShardReport {
            topology_version: topology.version,
            feature_level: self.ctx.feature_level(),
            led_slots: led.collect(),
            deleted_slots: deleted.map(|(slot, _)| slot).collect(),
            stopped_slots: owned().map(|(slot, _)| slot).filter(|slot| self.slots.has_stopped(*slot)).collect(),
            is_drained: is_leaving && self.conns.session_count() == 0,
            node: self.cluster.as_ref().zip(config.state.as_ref()).map(|(cluster, state)| NodeReport {
                addr: config.peer_addr.clone(),
                zone: config.zone.clone(),
                revision: state.revision,
                changed_settings: cluster.changed_settings(),
                is_space_low: self.ctx.disk.space_low,
                has_cluster_state: cluster.has_state(),
                is_corrupt: self.health.has_found_corruption(),
                supported_level: config.levels.supported,
            }),
        }
    }

    /// Returns the condition of `slot`, if this shard leads it and the controller waits for it.
    fn slot_condition(&self, topology: &Topology, slot: SlotId, placement: &SlotPlacement) -> Option<SlotCondition> {
        self.slots.serving_epoch(slot)?;
        let reached_target = self.mover.reached_target(self.move_env(), slot);
        let verified = self.mover.verify_result(self.move_env(), slot);
        let is_stuck = self.bulk_sync.has_exhausted_repairs(&self.ctx, slot)
            && (verified.as_ref().is_some_and(|result| !result.is_readable)
                || self.awaits_failing_copy(topology, slot, placement));
        if placement.is_moving() {
            // Full voters take turns, and each turn ends as soon as its pass stalls.
            let is_stalled = (self.transfers.has_lacked_space(slot) && !self.ctx.disk.has_space_to_collect(slot))
                || self.awaits_failing_copy(topology, slot, placement);
            return Some(SlotCondition { reached_target, in_sync: Vec::new(), verified, is_stuck, is_stalled });
        }
        let voters = &placement.target.voters;
        topology.store_under_repair().filter(|store| voters.contains(store))?;
        let in_sync = voters.iter().filter(|voter| self.bulk_sync.is_in_sync(&self.ctx, &self.slots, slot, **voter));
        Some(SlotCondition {
            reached_target,
            in_sync: in_sync.copied().collect(),
            verified,
            is_stuck,
            is_stalled: false,
        })
    }

    /// Returns whether the move or the repair of `slot` waits for a pass or a snapshot that keeps failing.
    fn awaits_failing_copy(&self, topology: &Topology, slot: SlotId, placement: &SlotPlacement) -> bool {
        let has_corrupt_snapshot = self.slots.corrupt_snapshot_at(slot).is_some();
        let Some(progress) = self.move_progress(slot) else {
            let mut others = placement.target.voters.iter().filter(|v| Some(**v) != topology.store_under_repair());
            return has_corrupt_snapshot || others.any(|voter| self.bulk_sync.is_stalled(&self.ctx, slot, *voter));
        };
        let has_wait = |reason: MoveWait| progress.waits_for.iter().any(|(_, wait)| *wait == reason);
        if has_wait(MoveWait::CatchingUp) {
            has_corrupt_snapshot
        } else {
            has_wait(MoveWait::Stalled) && !has_wait(MoveWait::Syncing)
        }
    }

    /// Handles the report of the shard `from`.
    pub(super) fn on_report(&mut self, from: ShardAddr, report: ShardReport) {
        let Some(controller) = &mut self.controller else { return };
        controller.on_report(&self.ctx, from, report);
        self.wake_controller();
    }

    /// Handles the outcome of the controller's leadership confirmation or proposal `number`.
    pub(super) fn on_controller_outcome(&mut self, number: u64, outcome: &Outcome) {
        let Self { ctx, slots, controller, .. } = self;
        controller.iter_mut().for_each(|controller| controller.on_outcome(ctx, slots, number, outcome));
        // After a failure, the controller waits for its next tick instead of repeating the proposal at once.
        if *outcome == Outcome::Done {
            self.wake_controller();
        }
    }

    /// Schedules an immediate run of the controller, if this shard has one.
    pub(super) fn wake_controller(&mut self) {
        if self.controller.is_some() {
            let now = self.ctx.now.mono;
            self.ctx.arm(ShardTimer::Controller, &mut self.topology_timers.controller, now);
        }
    }

    pub(super) fn on_controller_timer(&mut self) {
        let Self { ctx, slots, cluster, controller, topology_timers: timers, .. } = self;
        timers.controller.mark_fired();
        let (Some(controller), Some(cluster)) = (controller, cluster) else { return };
        cluster.check_current_hooks(slots, controller.running_revisions());
        controller.run(ctx, slots, cluster);
        let at = ctx.now.mono + CONTROLLER_TICK;
        ctx.arm(ShardTimer::Controller, &mut timers.controller, at);
    }
}
