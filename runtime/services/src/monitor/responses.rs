//! Builds the responses of `/stats`, `/stats/history`, `/timeline` and `/trace` from the results of the queried nodes.

use super::health::{new_problem, overall_health};
use super::sample::{Sample, summarize, summarize_refusals};
use super::{StatsReport, TimeRange, TimelineResult, trace_id, unix_time};
use std::collections::BTreeMap;
use wukong_api::store::topology::Topology;
use wukong_types::stats::{HealthCode, HistoryResponse, NodeStats, StatsResponse, StatsSeries};
use wukong_types::timeline::{NodeCoverage, TimelineCoverage, TimelineResponse, TraceResponse};

/// The result of a query for each node, by node ID.
type NodeResults<T, E> = BTreeMap<u64, Result<T, E>>;

/// Combines the reports of the nodes. A node whose result is an error is reported as unreachable. `topology` is
/// `None` on a standalone node.
#[must_use]
pub fn combine_reports<E>(results: &NodeResults<StatsReport, E>, topology: Option<&Topology>) -> StatsResponse {
    let problems = results.iter().flat_map(|(node, result)| match result {
        Ok(report) => report.problems.clone(),
        Err(_) => vec![new_problem(HealthCode::NodeUnreachable, *node, 0)],
    });
    let recent: Vec<&Sample> = results.values().flatten().flat_map(|report| &report.recent).collect();
    let nodes = results.iter().filter_map(|(node, result)| {
        Some(NodeStats { node_id: *node, metrics: summarize(result.as_ref().ok()?.recent.as_ref().as_slice()) })
    });
    StatsResponse {
        at_ms: unix_time().as_millis() as u64,
        window_seconds: recent.iter().map(|sample| sample.duration_ms.div_ceil(1_000)).max().unwrap_or(0),
        health: overall_health(&results.keys().copied().collect(), topology, problems.collect()),
        metrics: summarize(&recent),
        refusals: summarize_refusals(recent),
        refusals_since_start: summarize_refusals(results.values().flatten().flat_map(|report| &report.since_start)),
        nodes: nodes.collect(),
    }
}

/// Combines the samples that the nodes returned for `range`.
#[must_use]
pub fn combine_histories<E>(range: TimeRange, results: &NodeResults<Vec<Option<Sample>>, E>) -> HistoryResponse {
    let mut series = StatsSeries::default();
    for step in 0..range.steps as usize {
        let samples: Vec<&Sample> =
            results.values().flatten().filter_map(|samples| samples.get(step)?.as_ref()).collect();
        series.push(&summarize(&samples));
    }
    HistoryResponse {
        step_seconds: range.step,
        at: (0..range.steps).map(|step| range.from + step * range.step).collect(),
        series,
        refusals: summarize_refusals(results.values().flatten().flatten().flatten()),
        unreachable: results.iter().filter(|(_, result)| result.is_err()).map(|(node, _)| *node).collect(),
    }
}

/// Merges the results of the nodes and keeps the newest `limit` steps.
#[must_use]
pub fn combine_timelines<E: ToString>(results: NodeResults<TimelineResult, E>, limit: usize) -> TimelineResponse {
    let mut merged = TimelineResult::default();
    let mut nodes = Vec::new();
    for (node_id, result) in results {
        let since_ms = result.as_ref().ok().map(|result| result.complete_since_ms);
        let error = result.map(|result| merged.merge(result, limit)).err();
        nodes.push(NodeCoverage { node_id, since_ms, error: error.as_ref().map(E::to_string).unwrap_or_default() });
    }
    let complete_since_ms = nodes.iter().all(|node| node.since_ms.is_some()).then_some(merged.complete_since_ms);
    TimelineResponse {
        steps: merged.rows,
        coverage: TimelineCoverage { more: merged.omitted > 0, complete_since_ms, nodes },
    }
}

/// Describes the export of the steps in `timeline`, which belong to the message `client_msg_no`.
#[must_use]
pub fn describe_trace(client_msg_no: &str, timeline: &TimelineResponse) -> TraceResponse {
    let trace_id = trace_id(client_msg_no).to_string();
    TraceResponse { trace_id, spans: timeline.steps.len(), coverage: timeline.coverage.clone() }
}
