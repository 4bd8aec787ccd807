//! The response bodies of `/stats`, `/stats/history`, `/timeline` and `/trace`. Each is built from the results of the
//! queried nodes.

use super::health::{Health, HealthCode, HealthProblem};
use super::sample::{RefusalCount, Sample, StatsSeries, StatsSummary, summarize, summarize_refusals};
use super::{StatsReport, TimeRange, TimelineResult, TimelineRow, trace_id, unix_time};
use serde::Serialize;
use std::collections::BTreeMap;
use utoipa::ToSchema;
use wukong_api::store::topology::Topology;

/// The result of a query for each node, by node ID.
type NodeResults<T, E> = BTreeMap<u64, Result<T, E>>;

/// The health and recent activity of a cluster or of one node.
#[derive(Debug, Serialize, ToSchema)]
pub struct StatsResponse {
    /// The time of the response in Unix milliseconds.
    at_ms: u64,
    /// The length of the period that `metrics` and `refusals` cover, in seconds.
    window_seconds: u64,
    health: Health,
    metrics: StatsSummary,
    /// The messages that were rejected in the period, the most frequent reason first.
    refusals: Vec<RefusalCount>,
    /// The messages that were rejected since each node started, the most frequent reason first.
    refusals_since_start: Vec<RefusalCount>,
    /// The recent activity of each node that responded.
    nodes: Vec<NodeStats>,
}

/// The recent activity of one node.
#[derive(Debug, Serialize, ToSchema)]
struct NodeStats {
    /// The ID of the node.
    node_id: u64,
    metrics: StatsSummary,
}

impl StatsResponse {
    /// Combines the reports of the nodes. A node whose result is an error is reported as unreachable. `topology` is
    /// `None` on a standalone node.
    #[must_use]
    pub fn new<E>(results: &NodeResults<StatsReport, E>, topology: Option<&Topology>) -> Self {
        let problems = results.iter().flat_map(|(node, result)| match result {
            Ok(report) => report.problems.clone(),
            Err(_) => vec![HealthProblem::new(HealthCode::NodeUnreachable, *node, 0)],
        });
        let recent: Vec<&Sample> = results.values().flatten().flat_map(|report| &report.recent).collect();
        let nodes = results.iter().filter_map(|(node, result)| {
            Some(NodeStats { node_id: *node, metrics: summarize(result.as_ref().ok()?.recent.as_ref().as_slice()) })
        });
        Self {
            at_ms: unix_time().as_millis() as u64,
            window_seconds: recent.iter().map(|sample| sample.duration_ms.div_ceil(1_000)).max().unwrap_or(0),
            health: Health::new(&results.keys().copied().collect(), topology, problems.collect()),
            metrics: summarize(&recent),
            refusals: summarize_refusals(recent),
            refusals_since_start: summarize_refusals(results.values().flatten().flat_map(|report| &report.since_start)),
            nodes: nodes.collect(),
        }
    }
}

/// The activity of a cluster or of one node as time series.
#[derive(Debug, Serialize, ToSchema)]
pub struct HistoryResponse {
    /// The length of each step in seconds.
    step_seconds: u64,
    /// The start of each step in Unix seconds.
    at: Vec<u64>,
    series: StatsSeries,
    /// The messages that were rejected in the whole range, the most frequent reason first.
    refusals: Vec<RefusalCount>,
    /// The IDs of the nodes that did not respond.
    unreachable: Vec<u64>,
}

impl HistoryResponse {
    /// Combines the samples that the nodes returned for `range`.
    #[must_use]
    pub fn new<E>(range: TimeRange, results: &NodeResults<Vec<Option<Sample>>, E>) -> Self {
        let mut series = StatsSeries::default();
        for step in 0..range.steps as usize {
            let samples: Vec<&Sample> =
                results.values().flatten().filter_map(|samples| samples.get(step)?.as_ref()).collect();
            series.push(&summarize(&samples));
        }
        Self {
            step_seconds: range.step,
            at: (0..range.steps).map(|step| range.from + step * range.step).collect(),
            series,
            refusals: summarize_refusals(results.values().flatten().flatten().flatten()),
            unreachable: results.iter().filter(|(_, result)| result.is_err()).map(|(node, _)| *node).collect(),
        }
    }
}

/// The completeness of the result of a timeline query.
#[derive(Clone, Debug, Serialize, ToSchema)]
struct TimelineCoverage {
    /// `true` if older matching steps were omitted because of the limit.
    more: bool,
    /// The time since which the timelines of all nodes are complete, in Unix milliseconds. Earlier steps may have been
    /// overwritten. `null` if a node did not respond.
    complete_since_ms: Option<u64>,
    /// The result of each node.
    nodes: Vec<NodeCoverage>,
}

/// The completeness of the timelines of one node.
#[derive(Clone, Debug, Serialize, ToSchema)]
struct NodeCoverage {
    /// The ID of the node.
    node_id: u64,
    /// The time since which the node's timelines are complete, in Unix milliseconds. `null` if the query failed.
    since_ms: Option<u64>,
    /// The reason why the query failed on this node. Empty if it succeeded.
    error: String,
}

/// The processing steps of a message or a user on all nodes.
#[derive(Debug, Serialize, ToSchema)]
pub struct TimelineResponse {
    /// The matching steps, oldest first.
    pub steps: Vec<TimelineRow>,
    #[serde(flatten)]
    coverage: TimelineCoverage,
}

impl TimelineResponse {
    /// Merges the results of the nodes and keeps the newest `limit` steps.
    #[must_use]
    pub fn new<E: ToString>(results: NodeResults<TimelineResult, E>, limit: usize) -> Self {
        let mut merged = TimelineResult::default();
        let mut nodes = Vec::new();
        for (node_id, result) in results {
            let since_ms = result.as_ref().ok().map(|result| result.complete_since_ms);
            let error = result.map(|result| merged.merge(result, limit)).err();
            nodes.push(NodeCoverage { node_id, since_ms, error: error.as_ref().map(E::to_string).unwrap_or_default() });
        }
        let complete_since_ms = nodes.iter().all(|node| node.since_ms.is_some()).then_some(merged.complete_since_ms);
        Self { steps: merged.rows, coverage: TimelineCoverage { more: merged.omitted > 0, complete_since_ms, nodes } }
    }
}

/// The result of exporting the processing steps of a message as trace spans.
#[derive(Debug, Serialize, ToSchema)]
pub struct TraceResponse {
    /// The trace ID, as 32 hexadecimal digits.
    trace_id: String,
    /// The number of exported spans.
    spans: usize,
    #[serde(flatten)]
    coverage: TimelineCoverage,
}

impl TraceResponse {
    /// Describes the export of the steps in `timeline`, which belong to the message `client_msg_no`.
    #[must_use]
    pub fn new(client_msg_no: &str, timeline: &TimelineResponse) -> Self {
        let trace_id = trace_id(client_msg_no).to_string();
        Self { trace_id, spans: timeline.steps.len(), coverage: timeline.coverage.clone() }
    }
}
