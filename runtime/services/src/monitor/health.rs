//! Derives the health of a node or cluster from its metrics, for `/stats`.
//!
//! Each problem has an English message that says what is wrong and what to do. It also has a code and a count, from
//! which the console builds the message in other languages.

use super::limits::SLOW_P99_MS;
use super::sample::{Sample, quantile};
use super::{Monitor, NodeMetrics};
use std::collections::BTreeSet;
use wukong_api::clock::ClockState;
use wukong_api::limits::CLOCK_OFFSET_MAX_MS;
use wukong_api::status::MemberState;
use wukong_api::store::topology::Topology;
use wukong_proto::ReasonCode;
use wukong_types::stats::{Health, HealthCode, HealthProblem, HealthState};
use wukong_util::clock;

const JWKS_REMEDY: &str = "Check its log and the identity provider.";

/// Returns the message for operators: the problem, its `reason` if there is one, and the remedy.
fn format_message(code: HealthCode, node: u64, count: u64, reason: Option<&str>) -> String {
    let counted = |noun: &str| format!("{count} {noun}{}", if count == 1 { "" } else { "s" });
    let repair = format!("run `wukongim cluster repair {node}`");
    let impaired_remedy = format!(
        "For corrupt data in a cluster, {repair}. For other corrupt or old data, follow its log. Otherwise, remove \
         the cause; the node then returns."
    );
    let corrupt_remedy = format!("In a cluster, {repair}. On a standalone node, follow the instructions in its log.");
    let (problem, remedy): (String, &str) = match code {
        HealthCode::NotServing => ("not ready to serve requests".into(), "If this persists, check its log."),
        HealthCode::DiskFull => ("the disk is nearly full and messages are rejected".into(), "Free some disk space."),
        HealthCode::NodeUnreachable => {
            ("unreachable".into(), "Check that it is running and that other nodes can reach it.")
        }
        HealthCode::RaftAlarm => (
            format!("{} raised, so acknowledged data may be lost", counted("Raft alarm")),
            "Check whether a node's disk was rolled back or has lost writes. Restart this node to clear the count.",
        ),
        HealthCode::Impaired => ("cannot do its work".into(), &impaired_remedy),
        HealthCode::SlotsLeaderless => (
            format!("no known leader for {}, so some messages are delayed", counted("slot")),
            "Run `wukongim cluster status`.",
        ),
        HealthCode::ShardStuck => {
            ("a shard did not respond within one second".into(), "Check the CPU load and the log.")
        }
        HealthCode::DataCorrupt => ("data corruption detected on disk".into(), &corrupt_remedy),
        HealthCode::WritesStalled => {
            ("writes are stalled because the disk cannot keep up".into(), "Reduce the load or use a faster disk.")
        }
        HealthCode::SendsFailing => {
            (format!("{} recently failed with SystemError", counted("message")), "Check its log for the cause.")
        }
        HealthCode::UnderReplicated => (
            format!("it leads {} with a replica that is not in sync", counted("slot")),
            "Run `wukongim cluster status` before you stop a node.",
        ),
        HealthCode::ClockSkew => (clock::describe_skew(count), clock::SKEW_REMEDY),
        HealthCode::ClockJumped => (clock::describe_jump(count), clock::JUMP_REMEDY),
        HealthCode::InterceptorFailing => {
            (format!("no response from {}", counted("interceptor")), "Run `wukongim hooks status`.")
        }
        HealthCode::HookFailing => {
            (format!("hook delivery is failing, {} pending", counted("event")), "Run `wukongim hooks status`.")
        }
        HealthCode::JwksKeysMissing => ("no usable key from loginJwt.jwksUrl, so logins fail".into(), JWKS_REMEDY),
        HealthCode::JwksFailing => {
            (format!("loginJwt.jwksUrl is failing, and its keys expire in {}", counted("minute")), JWKS_REMEDY)
        }
        HealthCode::DiskLow => {
            (format!("only {count} MiB of disk space left, so messages will soon be rejected"), "Free some disk space.")
        }
        HealthCode::Slow => {
            (format!("high latency, SENDACK P99 is about {count} ms"), "Check the CPU, disk and network load.")
        }
        HealthCode::JoiningOrLeaving => ("accepts no clients".into(), "`wukongim cluster status` shows the progress."),
        HealthCode::Ok => return "The server is healthy.".to_owned(),
    };
    let reason = reason.map(|reason| format!(" ({reason})")).unwrap_or_default();
    format!("Node {node}: {problem}{reason}. {remedy}")
}

/// Creates a problem and formats its message. [`HealthCode`] documents the meaning of `count`; pass 0 for codes that
/// have none.
#[must_use]
pub(super) fn new_problem(code: HealthCode, node_id: u64, count: u64) -> HealthProblem {
    HealthProblem { code, node_id, count, message: format_message(code, node_id, count, None) }
}

/// Like [`new_problem`], for a code without a count whose message includes `reason`.
fn problem_with_reason(code: HealthCode, node_id: u64, reason: &str) -> HealthProblem {
    HealthProblem { code, node_id, count: 0, message: format_message(code, node_id, 0, Some(reason)) }
}

/// The state of a node's storage, as far as the health checks need it.
#[derive(Default)]
struct DiskStatus {
    is_full: bool,
    /// 0 if the free space is unknown.
    free_bytes: u64,
    reserve_bytes: u64,
    is_corrupt: bool,
    is_stalled: bool,
}

impl Monitor {
    /// Returns the problems that this node detects in its own metrics.
    ///
    /// `recent` is the node's recent activity, or `None` if a shard did not respond. `not_ready_reason` is `None` if
    /// the node is ready to serve requests.
    pub(super) fn detect_problems(
        &self,
        metrics: &NodeMetrics,
        recent: Option<&Sample>,
        not_ready_reason: Option<&str>,
    ) -> Vec<HealthProblem> {
        let disk = self.storage.upgrade().map_or_else(DiskStatus::default, |storage| {
            let (is_full, free_bytes) = storage.space_status();
            let is_corrupt = storage.corruption_errors() > 0;
            let is_stalled = storage.gauges().writes_stopped > 0;
            DiskStatus { is_full, free_bytes, reserve_bytes: self.reserve_bytes, is_corrupt, is_stalled }
        });
        run_checks(self.node_id, metrics, &disk, recent, not_ready_reason)
    }
}

fn run_checks(
    node: u64,
    metrics: &NodeMetrics,
    disk: &DiskStatus,
    recent: Option<&Sample>,
    not_ready_reason: Option<&str>,
) -> Vec<HealthProblem> {
    let nonzero = |count: u64| (count > 0).then_some(count);
    let is_disk_low = !disk.is_full && disk.free_bytes > 0 && disk.free_bytes / 2 < disk.reserve_bytes;
    let p99 = recent.and_then(|sample| quantile(&sample.sendack, 0.99));
    let system_errors = recent.and_then(|sample| sample.refusal_reasons.get(&ReasonCode::SYSTEM_ERROR.0).copied());
    let clock = Some(metrics.shards.clock).filter(|clock| clock.state != ClockState::Starting).unwrap_or_default();
    let offset_ms = clock.offset_ms.unsigned_abs();
    // Each check yields `Some(count)` if the problem is present. The count is 0 for a problem that has none.
    let checks = [
        (HealthCode::DiskFull, disk.is_full.then_some(0)),
        (HealthCode::RaftAlarm, metrics.shards.by_name.get("raft_alarms").copied().and_then(nonzero)),
        // A node that has failed the store check knows no leaders, even if all slots have one.
        (
            HealthCode::SlotsLeaderless,
            nonzero(metrics.slots_leaderless).filter(|_| !metrics.health.has_failed_store_check()),
        ),
        (HealthCode::ShardStuck, (!metrics.shards.is_complete).then_some(0)),
        (HealthCode::DataCorrupt, disk.is_corrupt.then_some(0)),
        (HealthCode::WritesStalled, disk.is_stalled.then_some(0)),
        (HealthCode::SendsFailing, system_errors),
        (HealthCode::UnderReplicated, metrics.shards.by_name.get("slots_under_replicated").copied().and_then(nonzero)),
        (HealthCode::ClockSkew, (offset_ms > CLOCK_OFFSET_MAX_MS).then_some((offset_ms + 500) / 1_000)),
        (HealthCode::ClockJumped, nonzero(clock.jump_ms / 1_000)),
        (HealthCode::InterceptorFailing, nonzero(metrics.open_breakers)),
        // Report a failing hook receiver only while events are pending. Without events, the receiver may never be
        // called again, so the failure might never be cleared. The pending events may belong to another receiver.
        (HealthCode::HookFailing, metrics.hooks_waiting.and_then(nonzero).filter(|_| metrics.is_hook_failing)),
        (HealthCode::DiskLow, is_disk_low.then_some(disk.free_bytes >> 20)),
        (HealthCode::Slow, p99.filter(|ms| *ms > SLOW_P99_MS).map(|ms| ms as u64)),
    ];
    let problems = checks.into_iter().filter_map(|(code, count)| Some(new_problem(code, node, count?)));
    let impaired = metrics.health.problem();
    let impaired = impaired.map(|reason| problem_with_reason(HealthCode::Impaired, node, &reason));
    // A planned change is no outage, even if it involves most of the nodes.
    let is_planned = matches!(metrics.member, MemberState::Joining | MemberState::Leaving);
    let not_ready_code = if is_planned { HealthCode::JoiningOrLeaving } else { HealthCode::NotServing };
    not_ready_reason
        .map(|reason| problem_with_reason(not_ready_code, node, reason))
        .into_iter()
        .chain(impaired)
        .chain(problems)
        .chain(metrics.jwks_problem.map(|(code, count)| new_problem(code, node, count)))
        .collect()
}

/// Combines the problems of `nodes`. `topology` is `None` on a standalone node.
///
/// A node counts as not accepting messages if it is not serving, has a full disk or is unreachable.
#[must_use]
pub(super) fn overall_health(
    nodes: &BTreeSet<u64>,
    topology: Option<&Topology>,
    mut problems: Vec<HealthProblem>,
) -> Health {
    problems.sort_by_key(|problem| (problem.code, problem.node_id));
    let outages = problems.iter().filter(|problem| problem.code <= HealthCode::NodeUnreachable);
    let accepting = nodes - &outages.map(|problem| problem.node_id).collect();
    let has_quorums = topology.is_some_and(|t| t.reaches_all_slots(|store| accepting.contains(&store.node.0.into())));
    let HealthProblem { code, message, .. } =
        problems.first().cloned().unwrap_or_else(|| new_problem(HealthCode::Ok, 0, 0));
    let state = match code {
        HealthCode::Ok => HealthState::Ok,
        _ if has_quorums || 2 * accepting.len() > nodes.len() => HealthState::Degraded,
        _ => HealthState::Down,
    };
    Health { state, code, message, problems }
}

#[cfg(test)]
mod tests {
    use super::*;
    use wukong_api::histograms::BOUNDS_US;
    use wukong_api::ids::{NodeId, StoreId};
    use wukong_api::store::rows::Replica;

    /// Applies `change` to a healthy node, and returns the code and the count of each problem.
    fn problems(change: impl FnOnce(&mut NodeMetrics, &mut DiskStatus, &mut Sample)) -> Vec<(HealthCode, u64)> {
        let mut metrics = NodeMetrics::default();
        metrics.shards.is_complete = true;
        let mut disk = DiskStatus { free_bytes: 200 << 20, reserve_bytes: 100 << 20, ..DiskStatus::default() };
        let mut recent = Sample::default();
        change(&mut metrics, &mut disk, &mut recent);
        run_checks(1, &metrics, &disk, Some(&recent), None).iter().map(|found| (found.code, found.count)).collect()
    }

    #[test]
    fn each_disk_fault_is_one_problem() {
        assert!(problems(|_, _, _| ()).is_empty());
        assert!(problems(|_, disk, _| disk.free_bytes = 0).is_empty());
        assert_eq!(problems(|_, disk, _| disk.free_bytes -= 1), [(HealthCode::DiskLow, 199)]);
        assert_eq!(problems(|_, disk, _| (disk.is_full, disk.free_bytes) = (true, 1)), [(HealthCode::DiskFull, 0)]);
        assert_eq!(problems(|_, disk, _| disk.is_corrupt = true), [(HealthCode::DataCorrupt, 0)]);
        assert_eq!(problems(|_, disk, _| disk.is_stalled = true), [(HealthCode::WritesStalled, 0)]);
    }

    #[test]
    fn each_fault_of_shards_slots_and_hooks_is_one_problem() {
        assert_eq!(problems(|node, _, _| node.shards.is_complete = false), [(HealthCode::ShardStuck, 0)]);
        assert_eq!(problems(|node, _, _| node.slots_leaderless = 2), [(HealthCode::SlotsLeaderless, 2)]);
        let behind = problems(|node, _, _| node.shards.by_name = [("slots_under_replicated", 3)].into());
        assert_eq!(behind, [(HealthCode::UnderReplicated, 3)]);
        assert_eq!(problems(|node, _, _| node.open_breakers = 4), [(HealthCode::InterceptorFailing, 4)]);
        let failing = |count| problems(|node, _, _| (node.is_hook_failing, node.hooks_waiting) = (true, Some(count)));
        assert!(failing(0).is_empty());
        assert_eq!(failing(5), [(HealthCode::HookFailing, 5)]);
    }

    #[test]
    fn only_system_errors_and_latency_above_one_second_are_problems_of_sending() {
        let refused = |reason: ReasonCode| problems(|_, _, recent| recent.refusal_reasons = [(reason.0, 6)].into());
        assert!(refused(ReasonCode::RATE_LIMIT).is_empty());
        assert_eq!(refused(ReasonCode::SYSTEM_ERROR), [(HealthCode::SendsFailing, 6)]);
        let one_second = BOUNDS_US.binary_search(&1_000_000).unwrap();
        assert!(problems(|_, _, recent| recent.sendack.buckets[one_second] = 1).is_empty());
        let slow = problems(|_, _, recent| recent.sendack.buckets[one_second + 1] = 1);
        assert!(matches!(slow[..], [(HealthCode::Slow, 1_001..)]), "{slow:?}");
    }

    #[test]
    fn cluster_is_down_only_without_a_majority() {
        let health = |codes: [(HealthCode, u64); 2]| {
            overall_health(&[1, 2, 3].into(), None, codes.map(|(code, node)| new_problem(code, node, 0)).into())
        };
        let one_down = health([(HealthCode::Slow, 1), (HealthCode::NodeUnreachable, 2)]);
        assert!(matches!((one_down.state, one_down.code), (HealthState::Degraded, HealthCode::NodeUnreachable)));
        let same_node = health([(HealthCode::DiskFull, 1), (HealthCode::NotServing, 1)]);
        assert!(matches!(same_node.state, HealthState::Degraded));
        let two_down = health([(HealthCode::DiskFull, 1), (HealthCode::NodeUnreachable, 2)]);
        assert!(matches!(two_down.state, HealthState::Down));
    }

    #[test]
    fn half_of_the_nodes_are_enough_if_every_slot_has_a_quorum() {
        // Nodes 1 to 3 vote in the only slot.
        let members = [1, 2, 3, 4].map(|id| (Replica { node: NodeId(id), store: StoreId(id.into()) }, String::new()));
        let topology = Topology::bootstrap(&members, 1, 3);
        let state = |down: [u64; 2]| {
            let problems = down.map(|node| new_problem(HealthCode::NodeUnreachable, node, 0));
            overall_health(&[1, 2, 3, 4].into(), Some(&topology), problems.into()).state
        };
        assert!(matches!([[1, 4], [1, 2]].map(state), [HealthState::Degraded, HealthState::Down]));
    }
}
