//! Compares a shard's reports for operators with the simulator's own records (`MONITORING`): the metrics, the
//! connections, the status of the slots and of the cluster, and the timeline.

use super::net::ClientConn;
use super::{Phase, World};
use crate::state_machine::SimStateMachine;
use anyhow::{Context, Result, ensure};
use std::collections::BTreeSet;
use wukong_check::clock::SEC;
use wukong_check::history::Event as HistoryEvent;
use wukong_core::Shard;
use wukong_core::ids::{ConnId, NodeId, ShardAddr, SlotId};
use wukong_core::raft::config::Replica;
use wukong_core::state_machine::{MetricsSnapshot, StateMachine};
use wukong_core::status::SlotReport;
use wukong_core::store::topology::Blocker;
use wukong_core::timeline::{StepKind, TimelineSnapshot};

/// Minimum time between two checks of a shard, in nanoseconds.
const CHECK_INTERVAL: u64 = 2 * SEC;
/// Minimum time between two checks of a shard after the cluster has recovered, in nanoseconds.
const IDLE_CHECK_INTERVAL: u64 = 20 * SEC;

/// The state of the previous check of one shard.
#[derive(Debug, Default)]
pub(super) struct ShardMonitor {
    next_check_at: u64,
    metrics: MetricsSnapshot,
    /// The position up to which the timeline was read.
    timeline_end: u64,
    /// The number of events in the history.
    event_count: usize,
}

/// Checks that no counter has decreased since `earlier`.
fn check_counters(metrics: &MetricsSnapshot, earlier: &MetricsSnapshot) -> Result<()> {
    let pairs = earlier.counters.iter().zip(&metrics.counters).chain(earlier.links.iter().zip(&metrics.links));
    for (before, now) in pairs {
        ensure!(before.name == now.name && before.value <= now.value, "{before:?} has become {now:?}");
    }
    let mut sum = earlier.histograms.sendack.clone();
    sum.add(&metrics.histograms.sendack.since(&earlier.histograms.sendack));
    ensure!(sum == metrics.histograms.sendack, "a bucket of the SENDACK latencies has decreased");
    Ok(())
}

impl<M: SimStateMachine> World<M> {
    /// Checks a shard after its turn, if that is due.
    pub(super) fn check_monitoring(&mut self, n: usize, shard: u8) {
        let sim_shard = &self.nodes[n].process.shards[usize::from(shard)];
        let earlier = &sim_shard.monitoring;
        // After a failed write, the shard's memory is ahead of its disk and of its outputs.
        let has_failed = || self.history.exempts("MONITORING: failed write", self.nodes[n].storage.has_failed());
        if self.now < earlier.next_check_at || !self.options.oracles || has_failed() {
            return;
        }
        let Some(machine) = sim_shard.machine.as_shard() else { return };
        let metrics = machine.metrics();
        let timeline = machine.timeline(earlier.timeline_end);
        let result = check_counters(&metrics, &earlier.metrics)
            .and_then(|()| self.check_conn_stats(n, shard, machine))
            .and_then(|()| self.check_slot_reports(n, machine, &metrics))
            .and_then(|()| self.check_node_status(n, machine))
            .and_then(|()| timeline.iter().try_for_each(|steps| self.check_timeline(n, shard, steps, earlier)));
        if let Err(error) = result {
            self.report_violation("MONITORING", format!("n{n} shard {shard}: {error}"));
        }
        self.coverage.hit(if timeline.is_some() { "timeline checked" } else { "monitoring checked" });
        self.nodes[n].process.shards[usize::from(shard)].monitoring = ShardMonitor {
            next_check_at: self.now + if self.phase < Phase::Checking { CHECK_INTERVAL } else { IDLE_CHECK_INTERVAL },
            metrics,
            timeline_end: timeline.map_or(0, |timeline| timeline.end),
            event_count: self.history.events.len(),
        };
    }

    fn is_conn_of(&self, conn: &ClientConn, n: usize, shard: u8) -> bool {
        conn.node == n && conn.shard == shard && conn.incarnation == self.incarnation(n)
    }

    /// Checks that a connection has statistics if and only if it is logged in, and that they count each byte.
    fn check_conn_stats(&self, n: usize, shard: u8, machine: &Shard) -> Result<()> {
        let is_open = |(_, conn): &(u64, &ClientConn)| conn.server_open && self.is_conn_of(conn, n, shard);
        for (id, conn) in (0..).zip(&self.conns).filter(is_open) {
            let stats = machine.connection(ConnId(id));
            let is_session = conn.logged_in && !conn.closing;
            ensure!(stats.is_some() == is_session, "connection {id} has {stats:?}, but is a session: {is_session}");
            ensure!(!is_session || machine.oldest_unauthenticated() != Some(ConnId(id)), "{id} is unauthenticated");
            let Some(stats) = stats else { continue };
            let info = &self.history.conns[id as usize];
            let bytes = [stats.traffic.in_packet_bytes, stats.traffic.out_packet_bytes, stats.pending_bytes as u64];
            ensure!(
                stats.uid == self.history.users[info.user as usize]
                    && stats.device_id == info.device_id
                    && stats.device_flag == info.flag
                    && bytes == conn.byte_counts(),
                "connection {id} has {stats:?}, but is {info:?} with the byte counts {:?}",
                conn.byte_counts()
            );
        }
        Ok(())
    }

    /// Checks that each served slot has a report that agrees with its route, and that the gauges count the reports.
    fn check_slot_reports(&self, n: usize, machine: &Shard, metrics: &MetricsSnapshot) -> Result<()> {
        let reports = machine.slot_reports();
        let routes = machine.routes();
        for slot in (0..self.scenario.node.slots).map(SlotId).filter(|slot| machine.leads_slot(*slot)) {
            let report =
                reports.iter().find(|r| r.slot == slot).with_context(|| format!("slot {slot} has no report"))?;
            let route = routes[usize::from(slot.0)];
            let names_other_node = route.leader != ShardAddr::NONE && route.leader.node() != report.leader;
            ensure!(route.epoch != report.epoch || !names_other_node, "{report:?} contradicts {route:?}");
            self.check_slot_report(n, report)?;
        }
        let gauge = |name| metrics.gauges.iter().find(|gauge| gauge.name == name).map(|gauge| gauge.value);
        let moves = || reports.iter().filter_map(|report| report.replica_move.as_ref());
        // The cluster slot has no report, but its moves count.
        let is_count =
            |name, count: usize| gauge(name).is_some_and(|value| value == count as u64 || value == count as u64 + 1);
        ensure!(
            is_count("slots_moving", moves().count())
                && is_count("slot_moves_blocked", moves().filter(|progress| progress.is_blocked()).count()),
            "the gauges {:?} do not count the moves in {reports:?}",
            metrics.gauges
        );
        Ok(())
    }

    /// Compares the report of a leader with its disk.
    fn check_slot_report(&self, n: usize, report: &SlotReport) -> Result<()> {
        let stored = self.stored_replica(n, report.slot);
        let (_, config) = stored.configs.last().context("the leader has no configuration")?;
        let is_equal = |reported: &[NodeId], stored: &[Replica]| {
            BTreeSet::from_iter(reported) == stored.iter().map(|replica| &replica.node).collect()
        };
        let applied = self.applied_index(n, report.slot);
        ensure!(
            report.leader == self.node_replica(n).node
                && report.committed >= applied
                && is_equal(&report.voters, &config.voters)
                && is_equal(&report.voters_out, &config.voters_out)
                && is_equal(&report.learners, &config.learners),
            "{report:?} contradicts {config:?} or the applied index {applied}"
        );
        let shards = &self.nodes[n].process.shards;
        let in_sync: Vec<NodeId> = shards.iter().flat_map(|s| s.machine.confirmed_in_sync(report.slot)).collect();
        let is_confirmed = |voter: &NodeId| *voter == report.leader || in_sync.contains(voter);
        let is_listed = |voter: &NodeId| report.out_of_sync.iter().any(|progress| progress.node == *voter);
        // During a move, a node ID may stand for two stores.
        let is_moving = report.replica_move.is_some() || !report.learners.is_empty() || !report.voters_out.is_empty();
        ensure!(
            is_moving || !report.voters.iter().all(is_confirmed) || !report.voters.iter().any(is_listed),
            "{report:?} lists a voter as out of sync, although all are confirmed"
        );
        Ok(())
    }

    /// Checks that the status asks for an operator only with a cause. Each row has an intact copy, so the cluster must
    /// be able to repair all corruption.
    fn check_node_status(&self, n: usize, machine: &Shard) -> Result<()> {
        let state = machine.state();
        let storage = &self.nodes[n].storage;
        let has_bad_store = storage.corruption_fault.is_some() || self.has_failed_store(n) || storage.is_rolled_back();
        let active = state.health.condition.active;
        ensure!(has_bad_store || !active.needs_repair(), "the store is intact, but is {}", state.health.condition);
        ensure!(storage.is_rolled_back() || !state.health.has_failed_store_check(), "the store check fails");
        let problem = state.health.problem().unwrap_or_default();
        let is_named = active.iter().all(|impairment| problem.contains(&impairment.to_string()));
        ensure!(is_named, "the health report `{problem}` omits a part of {active:?}");
        let withdrawn = machine.withdrawn_peers();
        ensure!(!withdrawn.contains(&self.node_replica(n).node), "the node is among its own peers {withdrawn:?}");
        let Some(report) = machine.cluster() else { return Ok(()) };
        let pending = report.topology.status(&report.conditions).pending;
        let is_unrepairable = pending.iter().any(|(_, blocker)| matches!(blocker, Some(Blocker::Unrepairable(_))));
        ensure!(!is_unrepairable, "the status gives up a repair: {pending:?}");
        self.check_random_changes(&report)?;
        let warning = report.settings_warnings().next().filter(|_| self.scenario.node.revision_from.0 == 0);
        ensure!(warning.is_none(), "all nodes have the same settings, but the status has {warning:?}");
        Ok(())
    }

    /// Checks that the new `steps` name the right users, and include each login, SENDACK and RECV since `earlier`.
    fn check_timeline(&self, n: usize, shard: u8, steps: &TimelineSnapshot, earlier: &ShardMonitor) -> Result<()> {
        let mut logins = BTreeSet::new();
        let mut acks = BTreeSet::new();
        let mut recvs = BTreeSet::new();
        for (_, step) in steps.steps() {
            let conn = step.device.map(|device| device.conn.0 as u32);
            match step.kind {
                StepKind::Connected { .. } => _ = logins.insert(conn),
                StepKind::SendAcked { seq, stored_as, .. } => {
                    _ = acks.insert((stored_as.unwrap_or(step.message_id), seq))
                }
                StepKind::Pushed { .. } => _ = recvs.insert((conn, step.message_id)),
                _ => {}
            }
            // A connection that has sent no valid CONNECT has no user.
            if let Some(conn) = conn.filter(|conn| self.conns[*conn as usize].logged_in) {
                let uid = &self.history.users[self.history.conns[conn as usize].user as usize];
                ensure!(step.uid == uid.into(), "{step:?} belongs to {uid}");
            }
        }
        for (_, event) in self.history.events[earlier.event_count..].iter().filter(|_| !steps.truncated) {
            let (conn, has_step) = match *event {
                HistoryEvent::Connack { conn, reason: 1 } => (conn, logins.contains(&Some(conn))),
                HistoryEvent::AckOut { conn, id, seq, reason: 1, .. } => (conn, acks.contains(&(id, seq))),
                HistoryEvent::RecvOut { conn, id, .. } => (conn, recvs.contains(&(Some(conn), id))),
                _ => continue,
            };
            ensure!(has_step || !self.is_conn_of(&self.conns[conn as usize], n, shard), "the timeline lacks {event:?}");
        }
        Ok(())
    }
}
