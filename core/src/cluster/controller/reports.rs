//! Collects the links and the reports of all nodes into [`ClusterConditions`].

use super::limits;
use crate::ids::{ShardAddr, ShardId, ShardMap, SlotId};
use crate::map::BTreeMap;
use crate::raft::config::Replica;
use crate::router::Router;
use crate::shard_msg::ShardReport;
use crate::store::topology::{ClusterConditions, NodeCondition, NodeReport, NodeState, SlotCondition, Topology};
use crate::time::Instant;
use core::time::Duration;

/// The observations of one admitted store. Each time is `None` while its condition does not hold.
#[derive(Clone, Debug, Default)]
struct StoreReports {
    unlinked_since: Option<Instant>,
    space_low_since: Option<Instant>,
    /// The time at which the store, which is leaving, counts as drained even if it still has clients.
    drain_deadline: Option<Instant>,
    /// The shard map of the linked process.
    shard_map: Option<ShardMap>,
    /// The latest report of each shard of the linked process.
    shards: BTreeMap<ShardId, ShardReport>,
}

/// The observations of all admitted stores.
#[derive(Clone, Debug, Default)]
pub(super) struct Reports(BTreeMap<Replica, StoreReports>);

/// Updates `since`, the time from which a condition has held.
fn track(since: &mut Option<Instant>, holds: bool, now: Instant) {
    *since = holds.then(|| since.unwrap_or(now));
}

impl StoreReports {
    fn node_report(&self) -> Option<&NodeReport> {
        self.shards.values().find_map(|report| report.node.as_ref())
    }

    fn shard_count(&self) -> usize {
        self.shard_map.map_or(0, |map| map.shards.into())
    }

    fn condition(&self, topology: &Topology, now: Instant) -> NodeCondition {
        let has_no_clients = self.shards.values().filter(|r| r.is_drained).count() >= self.shard_count();
        let deleted_slots = self.shards.values().flat_map(|report| {
            // A slot can leave a store twice. A report from before the current target may be about the first time.
            let is_current = move |slot: &SlotId| {
                topology.placement(*slot).is_some_and(|placement| placement.target.version <= report.topology_version)
            };
            report.deleted_slots.iter().copied().filter(is_current)
        });
        NodeCondition {
            unlinked_for: self.unlinked_since.map(|since| now.since(since)),
            space_low_for: self.space_low_since.map_or(Duration::ZERO, |since| now.since(since)),
            report: self.node_report().cloned(),
            shard_map: self.shard_map.unwrap_or_default(),
            is_drained: self
                .drain_deadline
                .is_some_and(|deadline| (self.unlinked_since.is_none() && has_no_clients) || deadline <= now),
            deleted_slots: deleted_slots.collect(),
            stopped_slots: self.shards.values().flat_map(|report| &report.stopped_slots).copied().collect(),
        }
    }
}

impl Reports {
    /// Adapts to the current topology and links. The reports of an unlinked store are dropped, because its process may
    /// restart with other settings.
    pub fn refresh(&mut self, ctx: &Router) {
        self.0.retain(|store, _| ctx.config.admitted_nodes().any(|record| record.replica == *store));
        for record in ctx.config.admitted_nodes() {
            let store = record.replica;
            let reports = self.0.entry(record.replica).or_default();
            let peer = ctx.peer(store.node).filter(|peer| peer.store == store.store);
            reports.shard_map = if store == ctx.replica() { Some(ctx.shard_map) } else { peer.map(|p| p.shard_map()) };
            if reports.shard_map.is_none() {
                reports.shards.clear();
                reports.space_low_since = None;
            }
            track(&mut reports.unlinked_since, reports.shard_map.is_none(), ctx.now.mono);
            let deadline =
                reports.drain_deadline.unwrap_or(ctx.now.mono + ctx.config.drain_time + limits::DRAIN_MARGIN);
            reports.drain_deadline = (record.state == NodeState::Leaving).then_some(deadline);
        }
    }

    /// Restarts the times for which stores have been unlinked. This node may itself have been partitioned until now.
    pub fn restart_unlinked_times(&mut self, now: Instant) {
        self.0.values_mut().for_each(|reports| reports.unlinked_since = reports.unlinked_since.and(Some(now)));
    }

    /// Stores the report of the shard `from`.
    pub fn insert(&mut self, ctx: &Router, from: ShardAddr, report: ShardReport) {
        let peer = ctx.peer(from.node()).map(|peer| Replica { node: peer.node, store: peer.store });
        let store = if ctx.is_local(from) { Some(ctx.replica()) } else { peer };
        let Some(reports) = store.and_then(|store| self.0.get_mut(&store)) else { return };
        reports.shards.insert(from.id(), report);
        let is_space_low = reports.node_report().is_some_and(|report| report.is_space_low);
        track(&mut reports.space_low_since, is_space_low, ctx.now.mono);
    }

    /// Returns the settings revisions that this node and the linked nodes have reported.
    pub fn running_revisions(&self) -> impl Iterator<Item = u64> {
        self.0.values().filter_map(StoreReports::node_report).map(|report| report.revision)
    }

    /// Returns the stores whose shards have all reported a topology version below `version`.
    pub fn stores_behind(&self, version: u64) -> impl Iterator<Item = Replica> {
        let newest = |reports: &StoreReports| reports.shards.values().map(|report| report.topology_version).max();
        self.0.iter().filter(move |(_, reports)| newest(reports).is_some_and(|v| v < version)).map(|(store, _)| *store)
    }

    /// Returns whether all shards of all linked stores have reported that they use `level`.
    pub fn have_reached_level(&self, level: u16) -> bool {
        self.0
            .values()
            .all(|store| store.shards.values().filter(|r| r.feature_level >= level).count() >= store.shard_count())
    }

    /// Returns the conditions at the time `now`.
    pub fn conditions(&self, topology: &Topology, now: Instant) -> ClusterConditions {
        let mut slots: BTreeMap<SlotId, SlotCondition> = BTreeMap::new();
        for (slot, condition) in self.0.values().flat_map(|store| store.shards.values()).flat_map(|r| &r.led_slots) {
            // The report of a deposed leader must not hide that its successor has reached the target.
            if slots.get(slot).is_none_or(|other| other.reached_target <= condition.reached_target) {
                slots.insert(*slot, condition.clone());
            }
        }
        let nodes = self.0.iter().map(|(store, reports)| (*store, reports.condition(topology, now))).collect();
        ClusterConditions { nodes, slots }
    }
}
