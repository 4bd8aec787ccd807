//! Derives the health of a node or cluster from its metrics, for `/stats`.
//!
//! Each problem has an English message that says what is wrong and what to do. It also has a code and a count, from
//! which the console builds the message in other languages.

use super::limits::SLOW_P99_MS;
use super::sample::{Sample, quantile};
use super::{Monitor, NodeMetrics};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use wukong_api::clock::ClockState;
use wukong_api::limits::CLOCK_OFFSET_MAX_MS;
use wukong_api::status::MemberState;
use wukong_proto::ReasonCode;
use wukong_util::clock;

const JWKS_REMEDY: &str = "Check its log and the identity provider.";

/// The kind of a health problem. Variants are ordered from most to least severe.
///
/// Some kinds come with a number, called "the count" below.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum HealthCode {
    /// The node is starting, is shutting down, has withdrawn, or cannot reach a majority of the cluster.
    NotServing,
    /// Free disk space is below `storage.reserve`, so the node rejects messages.
    DiskFull,
    /// The node did not respond to a query from the node that handles the `/stats` request.
    NodeUnreachable,
    /// The node has detected a violated Raft invariant since it started. The count is the number of these alarms.
    RaftAlarm,
    /// The node cannot do its work because of its disk, a link or a shard, or is recovering from that.
    Impaired,
    /// Some slots have no leader. The count is the number of these slots.
    SlotsLeaderless,
    /// A shard did not report its metrics within one second.
    ShardStuck,
    /// The node has detected data corruption since it started.
    DataCorrupt,
    /// RocksDB has stopped writes because the disk cannot keep up.
    WritesStalled,
    /// Messages recently failed with `SystemError`. The count is the number of these messages.
    SendsFailing,
    /// The node has no usable key from `loginJwt.jwksUrl`, so logins fail.
    JwksKeysMissing,
    /// Some slots that the node leads have a replica that is not in sync. The count is the number of these slots.
    UnderReplicated,
    /// The node's clock differs from those of other nodes. The count is the difference in seconds.
    ClockSkew,
    /// The clock has jumped forward, and no operator has confirmed it. The count is the size of the jump in seconds.
    ClockJumped,
    /// The circuit breaker of an interceptor (a hook that checks messages before they are accepted) is open. The count
    /// is the number of such interceptors.
    InterceptorFailing,
    /// The last call to a hook receiver, such as a webhook, failed. The count is the number of events pending for all
    /// receivers.
    HookFailing,
    /// The last request to `loginJwt.jwksUrl` failed. The count is the time in minutes until the cached keys expire.
    JwksFailing,
    /// Free disk space is below twice `storage.reserve`. The count is the free space in MiB.
    DiskLow,
    /// The recent P99 SENDACK latency is above one second. The count is that latency in milliseconds.
    Slow,
    /// The node is joining or leaving the cluster, and therefore accepts no clients.
    JoiningOrLeaving,
    /// There is no problem.
    Ok,
}

impl HealthCode {
    /// Returns the message for operators: the problem, its `reason` if there is one, and the remedy.
    fn message(self, node: u64, count: u64, reason: Option<&str>) -> String {
        let counted = |noun: &str| format!("{count} {noun}{}", if count == 1 { "" } else { "s" });
        let repair = format!("run `wukongim cluster repair {node}`");
        let impaired_remedy = format!(
            "For corrupt data in a cluster, {repair}. For other corrupt or old data, follow its log. Otherwise, remove \
             the cause; the node then returns."
        );
        let corrupt_remedy =
            format!("In a cluster, {repair}. On a standalone node, follow the instructions in its log.");
        let (problem, remedy): (String, &str) = match self {
            Self::NotServing => ("not ready to serve requests".into(), "If this persists, check its log."),
            Self::DiskFull => ("the disk is nearly full and messages are rejected".into(), "Free some disk space."),
            Self::NodeUnreachable => {
                ("unreachable".into(), "Check that it is running and that other nodes can reach it.")
            }
            Self::RaftAlarm => (
                format!("{} raised, so acknowledged data may be lost", counted("Raft alarm")),
                "Check whether a node's disk was rolled back or has lost writes. Restart this node to clear the count.",
            ),
            Self::Impaired => ("cannot do its work".into(), &impaired_remedy),
            Self::SlotsLeaderless => (
                format!("no known leader for {}, so some messages are delayed", counted("slot")),
                "Run `wukongim cluster status`.",
            ),
            Self::ShardStuck => ("a shard did not respond within one second".into(), "Check the CPU load and the log."),
            Self::DataCorrupt => ("data corruption detected on disk".into(), &corrupt_remedy),
            Self::WritesStalled => {
                ("writes are stalled because the disk cannot keep up".into(), "Reduce the load or use a faster disk.")
            }
            Self::SendsFailing => {
                (format!("{} recently failed with SystemError", counted("message")), "Check its log for the cause.")
            }
            Self::UnderReplicated => (
                format!("it leads {} with a replica that is not in sync", counted("slot")),
                "Run `wukongim cluster status` before you stop a node.",
            ),
            Self::ClockSkew => (clock::describe_skew(count), clock::SKEW_REMEDY),
            Self::ClockJumped => (clock::describe_jump(count), clock::JUMP_REMEDY),
            Self::InterceptorFailing => {
                (format!("no response from {}", counted("interceptor")), "Run `wukongim hooks status`.")
            }
            Self::HookFailing => {
                (format!("hook delivery is failing, {} pending", counted("event")), "Run `wukongim hooks status`.")
            }
            Self::JwksKeysMissing => ("no usable key from loginJwt.jwksUrl, so logins fail".into(), JWKS_REMEDY),
            Self::JwksFailing => {
                (format!("loginJwt.jwksUrl is failing, and its keys expire in {}", counted("minute")), JWKS_REMEDY)
            }
            Self::DiskLow => (
                format!("only {count} MiB of disk space left, so messages will soon be rejected"),
                "Free some disk space.",
            ),
            Self::Slow => {
                (format!("high latency, SENDACK P99 is about {count} ms"), "Check the CPU, disk and network load.")
            }
            Self::JoiningOrLeaving => ("accepts no clients".into(), "`wukongim cluster status` shows the progress."),
            Self::Ok => return "The server is healthy.".to_owned(),
        };
        let reason = reason.map(|reason| format!(" ({reason})")).unwrap_or_default();
        format!("Node {node}: {problem}{reason}. {remedy}")
    }
}

/// A health problem on one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct HealthProblem {
    code: HealthCode,
    /// The node that has the problem.
    node_id: u64,
    /// The number in the message, or 0 if the message has none. Its meaning depends on `code`.
    count: u64,
    /// The problem and its remedy, in English.
    message: String,
}

impl HealthProblem {
    /// Creates a problem and formats its message. [`HealthCode`] documents the meaning of `count`; pass 0 for codes
    /// that have none.
    #[must_use]
    pub fn new(code: HealthCode, node_id: u64, count: u64) -> Self {
        Self { code, node_id, count, message: code.message(node_id, count, None) }
    }

    fn with_reason(self, reason: &str) -> Self {
        Self { message: self.code.message(self.node_id, self.count, Some(reason)), ..self }
    }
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
        let nonzero = |count: u64| (count > 0).then_some(count);
        let storage = self.storage.upgrade();
        let (disk_full, free) = storage.as_ref().map_or((false, 0), |storage| storage.space_status());
        let is_disk_low = !disk_full && free > 0 && free / 2 < self.reserve_bytes;
        let p99 = recent.and_then(|sample| quantile(&sample.sendack, 0.99));
        let system_errors = recent.and_then(|sample| sample.refusal_reasons.get(&ReasonCode::SYSTEM_ERROR.0).copied());
        let clock = Some(metrics.shards.clock).filter(|clock| clock.state != ClockState::Starting).unwrap_or_default();
        let offset_ms = clock.offset_ms.unsigned_abs();
        // Each check yields `Some(count)` if the problem is present. The count is 0 for a problem that has none.
        let checks = [
            (HealthCode::DiskFull, disk_full.then_some(0)),
            (HealthCode::RaftAlarm, metrics.shards.by_name.get("raft_alarms").copied().and_then(nonzero)),
            // A node that has failed the store check knows no leaders, even if all slots have one.
            (
                HealthCode::SlotsLeaderless,
                nonzero(metrics.slots_leaderless).filter(|_| !metrics.health.has_failed_store_check()),
            ),
            (HealthCode::ShardStuck, (!metrics.shards.is_complete).then_some(0)),
            (HealthCode::DataCorrupt, storage.as_ref().filter(|storage| storage.corruption_errors() > 0).map(|_| 0)),
            (HealthCode::WritesStalled, storage.filter(|storage| storage.gauges().writes_stopped > 0).map(|_| 0)),
            (HealthCode::SendsFailing, system_errors),
            (
                HealthCode::UnderReplicated,
                metrics.shards.by_name.get("slots_under_replicated").copied().and_then(nonzero),
            ),
            (HealthCode::ClockSkew, (offset_ms > CLOCK_OFFSET_MAX_MS).then_some((offset_ms + 500) / 1_000)),
            (HealthCode::ClockJumped, nonzero(clock.jump_ms / 1_000)),
            (HealthCode::InterceptorFailing, nonzero(metrics.open_breakers)),
            // Report a failing hook receiver only while events are pending. Without events, the receiver may never be
            // called again, so the failure might never be cleared. The pending events may belong to another receiver.
            (HealthCode::HookFailing, metrics.hooks_waiting.and_then(nonzero).filter(|_| metrics.is_hook_failing)),
            (HealthCode::DiskLow, is_disk_low.then_some(free >> 20)),
            (HealthCode::Slow, p99.filter(|ms| *ms > SLOW_P99_MS).map(|ms| ms as u64)),
        ];
        let node = self.node_id;
        let problems = checks.into_iter().filter_map(|(code, count)| Some(HealthProblem::new(code, node, count?)));
        let impaired = metrics.health.problem();
        let impaired = impaired.map(|reason| HealthProblem::new(HealthCode::Impaired, node, 0).with_reason(&reason));
        // A planned change is no outage, even if it involves most of the nodes.
        let is_planned = matches!(metrics.member, MemberState::Joining | MemberState::Leaving);
        let not_ready_code = if is_planned { HealthCode::JoiningOrLeaving } else { HealthCode::NotServing };
        not_ready_reason
            .map(|reason| HealthProblem::new(not_ready_code, node, 0).with_reason(reason))
            .into_iter()
            .chain(impaired)
            .chain(problems)
            .chain(metrics.jwks_problem.map(|(code, count)| HealthProblem::new(code, node, count)))
            .collect()
    }
}

/// Whether a node or cluster accepts messages: `ok` without problems, `degraded` if a majority of the nodes accepts
/// messages, and `down` otherwise.
#[derive(Clone, Copy, Debug, Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
enum HealthState {
    Ok,
    Degraded,
    Down,
}

/// The overall health of a node or cluster. Its code and message are those of the most severe problem.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub(super) struct Health {
    state: HealthState,
    code: HealthCode,
    /// The most severe problem and its remedy, in English.
    message: String,
    /// All problems, the most severe first.
    problems: Vec<HealthProblem>,
}

impl Health {
    /// Combines the problems of `node_count` nodes. The state is `down` unless a majority of the nodes accepts
    /// messages. A node counts as not accepting messages if it is not serving, has a full disk or is unreachable.
    #[must_use]
    pub fn new(node_count: usize, mut problems: Vec<HealthProblem>) -> Self {
        problems.sort_by_key(|problem| (problem.code, problem.node_id));
        let outages = problems.iter().filter(|problem| problem.code <= HealthCode::NodeUnreachable);
        let nodes_down = outages.map(|problem| problem.node_id).collect::<std::collections::BTreeSet<_>>().len();
        let HealthProblem { code, message, .. } =
            problems.first().cloned().unwrap_or_else(|| HealthProblem::new(HealthCode::Ok, 0, 0));
        let state = match code {
            HealthCode::Ok => HealthState::Ok,
            _ if 2 * nodes_down < node_count => HealthState::Degraded,
            _ => HealthState::Down,
        };
        Self { state, code, message, problems }
    }
}
