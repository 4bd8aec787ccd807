//! Decides whether a node of a cluster is impaired, and which work it gives up (docs/operations/cluster.md, "Impaired
//! nodes"). `shard/health.rs` applies the decisions. They affect only availability, never Raft's safety.
//!
//! One rule covers every [`Impairment`]: a node gives up work if a majority is fitter than it is (see [`Fitness`]).
//!
//! - It *yields* a slot if a majority of the slot's voters is fitter. It then transfers the slot's leadership and does
//!   not campaign. It still votes and replicates. This includes the cluster slot.
//! - It *withdraws* if a majority of the nodes that serve clients is fitter. It is then not ready, and closes its
//!   client connections while an impairment is active. An impaired node withdraws too if it is isolated, or if its
//!   cut links leave it no quorum, because it can serve nothing.
//!
//! Any shard may stall, so no shard decides for the others. The shards of a node send each other their [`Condition`] as
//! a heartbeat, and each shard applies the rule to the union. The *reporter*, which is the first shard that is not
//! silent, also sends a [`HealthReport`] to all shards of the other nodes.

mod detect;
mod limits;
mod links;
mod peers;

use crate::ctx::{Ctx, TimerState};
use crate::ids::{LinkEnd, NodeId, PeerProcess, ShardAddr, SlotId, SlotSet};
use crate::impairment::{Condition, Fitness, HealthMsg, HealthReport, HealthStatus, Impairment, NodeHealth};
use crate::map::BTreeMap;
use crate::observation::Observation;
use crate::router::Router;
use crate::shard_msg::Notification;
use crate::slot::Slots;
use crate::store::topology::NodeState;
use alloc::boxed::Box;
use alloc::vec::Vec;
use detect::{HangDetector, Hysteresis};
use peers::PeerReports;

/// A timer of the health monitor.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum HealthTimer {
    /// Checks for impairments and sends the heartbeats.
    Tick,
}

/// The last heartbeat of a shard of this node.
#[derive(Clone, Copy, Debug, Default)]
struct ShardHeartbeat {
    condition: Condition,
    /// Ticks since the heartbeat arrived.
    age: u32,
}

/// One shard's view of the health of its node and of the cluster. It is inactive on a standalone node, which has no
/// other node to give its work to.
#[derive(Clone, Debug, Default)]
pub struct HealthMonitor {
    writes: HangDetector,
    reads: HangDetector,
    /// Consecutive ticks at which this node was the weaker end of a cut link.
    link_down_ticks: u32,
    /// Consecutive ticks at which this shard had finished its startup and the node was not isolated. The
    /// count does not reach `STABLE_TICKS` while the node is the weaker end of a cut link.
    connected_ticks: u32,
    /// Whether the process is shutting down.
    stopping: bool,
    /// Whether the process drains its clients before a shutdown. It then reports that it has withdrawn.
    draining: bool,
    /// The impairments that this shard has detected.
    detected: Hysteresis,
    /// Indexed by shard. Includes this shard. Empty on a standalone node.
    shards: Vec<ShardHeartbeat>,
    peers: PeerReports,
    /// The report that this shard has last sent, or `None` if the next one must be sent even if it is unchanged.
    last_report: Option<HealthReport>,
    status: HealthStatus,
    /// The slots that this shard yields, each with the consecutive ticks at which it had no known leader.
    yielded: BTreeMap<SlotId, u32>,
    timer: TimerState,
}

impl HealthMonitor {
    /// Creates the monitor, and starts its timer if the node is part of a cluster.
    pub fn boot(ctx: &mut Ctx) -> Self {
        let mut monitor = Self::default();
        if !ctx.config.is_standalone() {
            monitor.shards.resize(usize::from(ctx.config.shards), ShardHeartbeat::default());
            ctx.arm(HealthTimer::Tick, &mut monitor.timer, ctx.now.mono + limits::HEALTH_TICK);
        }
        monitor
    }

    /// Returns the node's condition, and whether the node has withdrawn.
    pub const fn status(&self) -> HealthStatus {
        self.status
    }

    /// Returns whether any shard of this node has found corrupt data.
    pub const fn has_found_corruption(&self) -> bool {
        self.status.condition.active.contains(Impairment::DataCorrupt)
    }

    /// Returns the other nodes that accept no clients, because they have withdrawn, drain, are joining or are leaving.
    pub fn withdrawn_peers(&self, ctx: &Ctx) -> Vec<NodeId> {
        let has_withdrawn = |node| self.peers.has_withdrawn(node);
        let others = ctx.config.admitted_nodes().filter(|record| record.replica.node != ctx.config.node);
        others
            .filter(|r| matches!(r.state, NodeState::Joining | NodeState::Leaving) || has_withdrawn(r.replica.node))
            .map(|record| record.replica.node)
            .collect()
    }

    /// Returns whether another node is running and accepts clients.
    pub fn has_ready_peer(&self, ctx: &Ctx) -> bool {
        let is_running = |node| self.peers.get(node).is_some_and(|report| !report.own.stopping);
        let withdrawn = self.withdrawn_peers(ctx);
        ctx.members.admitted().iter().any(|store| is_running(store.node) && !withdrawn.contains(&store.node))
    }

    /// Returns whether this node must give up the leadership of `slot`.
    pub fn yields(&self, slot: SlotId) -> bool {
        self.yielded.contains_key(&slot)
    }

    /// Returns the slots of this shard for which [`Self::yields`] is `true`.
    pub fn yielded_slots(&self) -> Vec<SlotId> {
        self.yielded.keys().copied().collect()
    }

    /// Returns whether this node may campaign for `slot`. If the fitter voters elect no leader, this node campaigns
    /// for a yielded slot again, because it may have the only log that can win.
    pub fn may_campaign(&self, slot: SlotId) -> bool {
        self.yielded.get(&slot).is_none_or(|leaderless_ticks| *leaderless_ticks >= limits::LEADERLESS_TICKS)
    }

    /// Returns the fitness of `node` as the target of a leadership transfer, or `None` if that node is unreachable or
    /// is shutting down.
    pub fn target_fitness(&self, ctx: &Router, node: NodeId) -> Option<Fitness> {
        let health = ctx.linked_process(node).and_then(|_| self.peers.get(node))?.own;
        (!health.stopping).then(|| health.condition.fitness())
    }

    /// Returns whether rebalancing may move a slot to `node`. That node must be healthy. It must also have at least as
    /// many links as this node, because it could otherwise serve fewer clients.
    pub fn accepts_rebalancing(&self, ctx: &Router, node: NodeId) -> bool {
        self.target_fitness(ctx, node) == Some(Fitness::Healthy)
            && self.peers.get(node).is_some_and(|report| report.own.links >= self.own_health(ctx).links)
    }

    /// Checks for impairments and sends the heartbeats. `has_started` is `true` after the startup of the shard.
    pub fn on_timer(&mut self, ctx: &mut Router, slots: &Slots, timer: HealthTimer, has_started: bool) {
        let now = ctx.now.mono;
        self.timer.mark_fired();
        ctx.arm(timer, &mut self.timer, now + limits::HEALTH_TICK);
        self.peers.on_tick(ctx.config.node, self.status.condition);
        self.peers.update_minority(ctx);
        self.shards.iter_mut().for_each(|shard| shard.age = shard.age.saturating_add(1));
        for (slot, leaderless_ticks) in &mut self.yielded {
            count_ticks(leaderless_ticks, !has_leader(ctx, slots, *slot));
        }
        let own = self.published_health(ctx);
        let members = ctx.members.serving();
        count_ticks(&mut self.connected_ticks, has_started && !is_isolated(ctx, &self.peers));
        count_ticks(&mut self.link_down_ticks, self.peers.is_weaker_end_of_cut_link(&own, members));
        if self.link_down_ticks > 0 && self.peers.links.has_unreliable_link() && self.own_health(ctx).links == 0 {
            // The links have already had their time to recover. One more tick lets the peers report the same fault.
            self.link_down_ticks = self.link_down_ticks.max(limits::LINK_DOWN_TICKS - 1);
        }
        if self.link_down_ticks > 0 && !own.stable {
            // The weaker end of a cut link must not become stable. That could reverse the ranking of the two ends, and
            // the detection would start again.
            self.connected_ticks = self.connected_ticks.min(limits::STABLE_TICKS - 1);
        }
        self.detect(ctx);
        let me = ctx.me();
        let condition = self.detected.condition;
        self.shards[usize::from(me.id().0)] = ShardHeartbeat { condition, age: 0 };
        for to in ctx.local_shards().filter(|to| *to != me) {
            ctx.notify(to, Notification::Health(HealthMsg::Shard(condition)));
        }
        self.report_again(ctx, slots);
        self.probe_links(ctx);
    }

    /// Sends a large batch over each unreliable link of a node that has withdrawn.
    ///
    /// Such a node sends little. If its links lose only large packets, they would seem to work, and the node would
    /// return only to stall its clients again. The batch repeats the node's report, which every version accepts.
    fn probe_links(&self, ctx: &mut Router) {
        let Some(report) = self.last_report.as_ref().filter(|_| self.status.withdrawn) else { return };
        let copies = limits::PROBE_BYTES.div_ceil(limits::NODE_HEALTH_BYTES_MIN * (1 + report.peers.len()));
        let due = ctx.members.admitted().iter().filter(|r| self.peers.links.is_probe_due(r.node));
        for to in due.filter_map(|r| ctx.linked_process(r.node)).collect::<Vec<_>>() {
            for _ in 0..copies {
                ctx.notify(to, Notification::Health(HealthMsg::Node(Box::new(report.clone()))));
            }
        }
    }

    /// Runs the next check at once if a hung disk operation has completed, so that no further client is disconnected.
    /// Called at the end of each turn.
    #[inline]
    pub fn flush(&mut self, ctx: &mut Ctx) {
        if self.writes.has_resumed(|| ctx.io.oldest_awaited_write()) || self.reads.has_resumed(|| ctx.io.oldest_load())
        {
            ctx.arm_by(HealthTimer::Tick, &mut self.timer, ctx.now.mono);
        }
    }

    /// Adds the impairments that the monitor detects itself to those that other state machines have raised.
    fn detect(&mut self, ctx: &Ctx) {
        let mut active = ctx.health.impairments;
        active.set(Impairment::WritesHung, self.writes.on_tick(ctx.io.oldest_awaited_write()));
        active.set(Impairment::ReadsHung, self.reads.on_tick(ctx.io.oldest_load()));
        active.set(Impairment::DiskSpaceLow, ctx.disk.space_low);
        active.set(Impairment::LinkDown, self.link_down_ticks >= limits::LINK_DOWN_TICKS);
        active.set(Impairment::ShardStalled, self.shards.iter().any(|shard| shard.age > limits::SHARD_STALLED_TICKS));
        self.detected.on_tick(active);
    }

    /// Handles a heartbeat or a report. Returns `true` if it had new content, so that decisions may have changed.
    pub fn on_msg(&mut self, ctx: &mut Router, slots: &Slots, from: ShardAddr, msg: HealthMsg) -> bool {
        let changed = match msg {
            HealthMsg::Shard(condition) => self.shards.get_mut(usize::from(from.id().0)).is_some_and(|shard| {
                core::mem::replace(shard, ShardHeartbeat { condition, age: 0 }).condition != condition
            }),
            HealthMsg::Node(report) => self.peers.insert(*report),
        };
        if changed {
            self.update(ctx, slots);
        }
        changed
    }

    /// Records that a frame of shard messages has arrived from `node`. The link works, even if a report is late.
    pub fn on_frame(&mut self, node: NodeId) {
        self.peers.refresh(node);
    }

    /// Records that a link to `peer` has opened, and sends the node's report over it.
    pub fn on_link_up(&mut self, ctx: &mut Router, slots: &Slots, peer: PeerProcess) {
        self.peers.links.on_up(peer);
        self.report_again(ctx, slots);
    }

    /// Records that the link to `node` has ended.
    pub fn on_link_down(&mut self, node: NodeId, end: LinkEnd) {
        self.peers.links.on_down(node, end);
    }

    /// Tells the other nodes that this node accepts no more clients. It keeps its slots.
    pub fn on_drain(&mut self, ctx: &mut Router, slots: &Slots) {
        self.draining = true;
        self.update(ctx, slots);
    }

    /// Tells the other nodes that this node is shutting down and accepts no leadership transfers.
    pub fn on_shutdown(&mut self, ctx: &mut Router, slots: &Slots) {
        self.stopping = true;
        self.update(ctx, slots);
    }

    /// Updates the decisions and sends the node's report even if it is unchanged, as a new link requires.
    fn report_again(&mut self, ctx: &mut Router, slots: &Slots) {
        self.last_report = None;
        self.update(ctx, slots);
    }

    fn own_health(&self, ctx: &Ctx) -> NodeHealth {
        let node = ctx.config.node;
        NodeHealth {
            node,
            condition: self.shards.iter().fold(Condition::default(), |all, shard| all.union(shard.condition)),
            withdrawn: self.status.withdrawn,
            stopping: self.stopping,
            stable: self.connected_ticks >= limits::STABLE_TICKS,
            links: self.peers.link_count(node),
        }
    }

    /// Returns the health by which the other nodes rank this node, which is the reporter's view. Each shard counts its
    /// own ticks and links. If it ranked the node by those, both ends of a cut link could stay the weaker one.
    fn published_health(&self, ctx: &Ctx) -> NodeHealth {
        let echoed = self.peers.relayed(ctx.config.node).filter(|_| !self.is_reporter(ctx));
        echoed.copied().unwrap_or_else(|| self.own_health(ctx))
    }

    fn is_reporter(&self, ctx: &Ctx) -> bool {
        let reporter = self.shards.iter().position(|shard| shard.age < limits::REPORTER_SILENT_TICKS);
        reporter == Some(usize::from(ctx.config.shard.0))
    }

    /// Applies the rule to the current heartbeats and reports. The reporter also publishes the changes.
    fn update(&mut self, ctx: &mut Router, slots: &Slots) {
        self.peers.update_minority(ctx);
        let own = self.own_health(ctx);
        let admitted = ctx.members.admitted();
        let previous = core::mem::take(&mut self.yielded);
        if own.condition.fitness() != Fitness::Healthy {
            let yielded = (0..ctx.config.slots).map(SlotId).chain(ctx.config.cluster_slot()).filter(|slot| {
                slots.membership(*slot).is_some_and(|m| self.peers.has_fitter_majority(&own, &m.voters, admitted))
            });
            self.yielded = yielded.map(|slot| (slot, previous.get(&slot).copied().unwrap_or(0))).collect();
        }
        let withdrawn = self.peers.has_fitter_majority(&own, ctx.members.serving(), admitted)
            || (own.condition.fitness() == Fitness::Impaired && is_isolated(ctx, &self.peers))
            || (own.condition.active.contains(Impairment::LinkDown) && self.peers.has_no_quorum);
        let status = HealthStatus { condition: own.condition, withdrawn };
        let full = self.peers.iter().filter(|report| report.own.condition.active.contains(Impairment::DiskSpaceLow));
        ctx.disk.nodes_without_space = full.map(|report| report.own.node).collect();
        ctx.disk.slots_without_space = Self::slots_without_space(ctx, slots);
        let previous = core::mem::replace(&mut self.status, status);
        if !self.is_reporter(ctx) {
            return;
        }
        if status != previous {
            ctx.counters.shard.withdrawals += u64::from(withdrawn && !previous.withdrawn);
            ctx.observe(Observation::HealthChanged { status });
        }
        self.send_report(ctx, NodeHealth { withdrawn: withdrawn || self.draining, ..own });
    }

    /// Returns the slots that have no quorum without the other nodes that are low on disk space.
    fn slots_without_space(ctx: &Ctx, slots: &Slots) -> SlotSet {
        let has_space = |node| !ctx.disk.nodes_without_space.contains(&node);
        let lacks_quorum =
            |slot: &SlotId| slots.membership(*slot).is_some_and(|m| !m.has_quorum(|v| has_space(v.node)));
        let mut found = SlotSet::default();
        if !ctx.disk.nodes_without_space.is_empty() {
            (0..ctx.config.slots).map(SlotId).filter(lacks_quorum).for_each(|slot| found.insert(slot));
        }
        found
    }

    /// Sends the node's report to all shards of the other nodes, unless it equals `last_report`.
    fn send_report(&mut self, ctx: &mut Router, own: NodeHealth) {
        let report = HealthReport { own, peers: self.peers.listed() };
        if self.last_report.as_ref() == Some(&report) {
            return;
        }
        for to in ctx.all_shards() {
            if !ctx.is_local(to) {
                ctx.notify(to, Notification::Health(HealthMsg::Node(Box::new(report.clone()))));
            }
        }
        self.last_report = Some(report);
    }
}

/// Returns whether this node is isolated, if only the links count on which reports arrive in both directions.
fn is_isolated(ctx: &Ctx, peers: &PeerReports) -> bool {
    ctx.is_isolated(|node| peers.is_linked(ctx.config.node, node))
}

/// Returns whether this shard knows a leader of `slot`. The cluster slot has no route.
fn has_leader(ctx: &Router, slots: &Slots, slot: SlotId) -> bool {
    if ctx.config.cluster_slot() == Some(slot) {
        slots.leader(slot).is_some()
    } else {
        ctx.routes().get(slot).leader != ShardAddr::NONE
    }
}

/// Counts the consecutive ticks at which a condition holds.
const fn count_ticks(ticks: &mut u32, holds: bool) {
    *ticks = if holds { ticks.saturating_add(1) } else { 0 };
}
