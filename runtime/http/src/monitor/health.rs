//! Whether all is well, in one sentence. Each problem also has a code and a number, from which a page makes it in another language.

use super::limits::SLOW_P99_MS;
use super::sample::{Sample, quantile};
use crate::metrics::{MetricName, NodeMetrics};
use serde::{Deserialize, Serialize};
use wukong_proto::ReasonCode;

/// The kinds of problems, the worst first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HealthCode {
    NotServing,
    DiskFull,
    NodeUnreachable,
    SlotsLeaderless,
    ShardStuck,
    DataCorrupt,
    WritesStalled,
    SendsFailing,
    InterceptorFailing,
    HookFailing,
    DiskLow,
    Slow,
    Ok,
}

impl HealthCode {
    fn message(self, node: u64, count: u64) -> String {
        let description = match self {
            Self::NotServing => "does not serve",
            Self::DiskFull => "refuses messages because its disk is nearly full: free some space",
            Self::NodeUnreachable => "cannot be reached",
            Self::SlotsLeaderless => &format!("knows no leader for {count} of the slots, whose messages wait"),
            Self::ShardStuck => "has a shard that did not answer within a second",
            Self::DataCorrupt => "has met damaged data on its disk: its log says what to do",
            Self::WritesStalled => "holds writes back because its disk does not keep up",
            Self::SendsFailing => &format!("has answered {count} of the latest messages with SystemError"),
            Self::InterceptorFailing => &format!("gets no answers from {count} of those who check messages and logins"),
            Self::HookFailing => &format!("fails to tell a back end, and owes {count}: `wukongim hooks` says why"),
            Self::DiskLow => &format!("has only {count} MiB free on its disk, and will soon refuse messages"),
            Self::Slow => &format!("takes about {count} ms or more to answer one message in a hundred"),
            Self::Ok => return "All is well.".to_owned(),
        };
        format!("Node {node} {description}.")
    }
}

/// Something that is wrong at one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HealthProblem {
    code: HealthCode,
    node_id: u64,
    /// The number in its sentence, else 0.
    count: u64,
    message: String,
}

impl HealthProblem {
    /// With its sentence.
    #[must_use]
    pub fn new(code: HealthCode, node_id: u64, count: u64) -> Self {
        Self { code, node_id, count, message: code.message(node_id, count) }
    }

    fn with_reason(self, reason: &str) -> Self {
        Self { message: format!("{} ({reason}).", self.message.trim_end_matches('.')), ..self }
    }
}

/// Those that a node sees in its own figures. `trouble`: why it does not serve.
pub(super) fn detect_problems(
    node: u64,
    node_metrics: &NodeMetrics,
    recent: Option<&Sample>,
    not_ready_reason: Option<&str>,
) -> Vec<HealthProblem> {
    let metric = |name: MetricName| node_metrics.sum_u64(name);
    let nonzero = |name| metric(name).filter(|count| *count > 0);
    let flag = |name| nonzero(name).map(|_| 0);
    let disk_full = flag(MetricName::StorageSpaceLow);
    let reserve = metric(MetricName::StorageReserveBytes).unwrap_or(0);
    let p99 = recent.and_then(|sample| quantile(&sample.sendack, 0.99));
    let checks = [
        (HealthCode::DiskFull, disk_full),
        (HealthCode::SlotsLeaderless, nonzero(MetricName::ClusterSlotsLeaderless)),
        (HealthCode::ShardStuck, node_metrics.histograms.is_none().then_some(0)),
        (HealthCode::DataCorrupt, flag(MetricName::StorageCorruptionErrors)),
        (HealthCode::WritesStalled, flag(MetricName::StorageWritesStopped)),
        (
            HealthCode::SendsFailing,
            recent.and_then(|sample| sample.refusal_reasons.get(&ReasonCode::SYSTEM_ERROR.0).copied()),
        ),
        (HealthCode::InterceptorFailing, nonzero(MetricName::InterceptorBreakerOpen)),
        // A feed whose last call failed and that owes nothing may never call again.
        (HealthCode::HookFailing, nonzero(MetricName::FeedFailing).and(nonzero(MetricName::FeedWaiting))),
        (
            HealthCode::DiskLow,
            nonzero(MetricName::StorageFreeBytes)
                .filter(|free| disk_full.is_none() && free / 2 < reserve)
                .map(|free| free >> 20),
        ),
        (HealthCode::Slow, p99.filter(|ms| *ms > SLOW_P99_MS).map(|ms| ms as u64)),
    ];
    let problems = checks.into_iter().filter_map(|(code, count)| Some(HealthProblem::new(code, node, count?)));
    not_ready_reason
        .map(|reason| HealthProblem::new(HealthCode::NotServing, node, 0).with_reason(reason))
        .into_iter()
        .chain(problems)
        .collect()
}

/// Of a node or a cluster. Code and sentence are those of the worst problem.
#[derive(Clone, Debug, Serialize)]
pub struct Health {
    state: &'static str,
    code: HealthCode,
    message: String,
    problems: Vec<HealthProblem>,
}

impl Health {
    /// Of so many nodes. They are down when no majority of them takes messages.
    #[must_use]
    pub fn new(node_count: usize, mut problems: Vec<HealthProblem>) -> Self {
        problems.sort_by_key(|problem| (problem.code, problem.node_id));
        let outages = problems.iter().filter(|problem| problem.code <= HealthCode::NodeUnreachable);
        let nodes_down = outages.map(|problem| problem.node_id).collect::<std::collections::BTreeSet<_>>().len();
        let HealthProblem { code, message, .. } =
            problems.first().cloned().unwrap_or_else(|| HealthProblem::new(HealthCode::Ok, 0, 0));
        let state = match code {
            HealthCode::Ok => "ok",
            _ if 2 * nodes_down < node_count => "degraded",
            _ => "down",
        };
        Self { state, code, message, problems }
    }
}
