//! Collects all metrics of a node, and serves `/metrics`, `/stats` and `/stats/history`
//! (docs/operations/monitoring.md).

use super::super::middleware;
use super::rpc::ApiRpc;
use super::{Api, HandlerResult, HttpError, Params, RouteTable, cluster, hooks, response};
use crate::metrics::{self, NodeMetrics};
use crate::monitor::{
    Health, HealthCode, HealthProblem, Monitor, Sample, StatsReport, TimeRange, limits, summarize, summarize_refusals,
    unix_time,
};
use axum::extract::State;
use axum::http::{StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;
use wukong_api::histograms::Histograms;
use wukong_net::inbox::ShardMetrics;

/// The time to wait for a shard's metrics or connection list. A shard that takes longer is omitted from the result.
const SHARD_QUERY_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) fn routes(table: RouteTable) -> RouteTable {
    table.any("/metrics", metrics_page).get("/stats", current_stats).get("/stats/history", history)
}

/// Returns the index and metrics of each shard that responds in time, and whether all shards responded.
pub(super) async fn collect_shard_metrics(api: &Api) -> (Vec<(usize, ShardMetrics)>, bool) {
    let (mut shards, mut complete) = (Vec::new(), true);
    for (shard, receiver) in api.core.request_metrics().into_iter().enumerate() {
        match timeout(SHARD_QUERY_TIMEOUT, receiver).await {
            Ok(Ok(shard_metrics)) => shards.push((shard, shard_metrics)),
            _ => complete = false,
        }
    }
    (shards, complete)
}

/// Collects the metrics of all components of this node. Histograms are included only if all shards responded, because a
/// partial sum would look like a counter reset.
pub(super) async fn collect_metrics(api: &Api) -> NodeMetrics {
    let (shards, complete) = collect_shard_metrics(api).await;
    let mut metrics = metrics::shard_metrics(&shards);
    metrics.extend(timeout(SHARD_QUERY_TIMEOUT, hooks::metrics(api)).await.unwrap_or_default());
    metrics.extend(cluster::metrics(api).await);
    metrics.extend(super::clock::metrics(&shards));
    metrics.extend(metrics::process_metrics());
    metrics.extend(middleware::metrics(api));
    metrics.extend(api.auth.metrics());
    metrics.extend((api.extra_metrics)());
    metrics.extend(api.monitor.iter().flat_map(|monitor| monitor.metrics()));
    let mut histograms = Histograms::default();
    shards.iter().for_each(|(_, shard_metrics)| histograms.add(&shard_metrics.state_machine.histograms));
    NodeMetrics { metrics, histograms: complete.then_some(histograms) }
}

/// Records the metrics history. Also starts the tracer, which exports the processing steps of messages as spans. Runs
/// until the tokio runtime shuts down, or returns immediately if `api` has no monitor.
pub async fn run_monitor(api: Arc<Api>) {
    if let Some(monitor) = &api.monitor {
        tokio::spawn(monitor.clone().run_tracer());
        monitor.clone().record_history(|| collect_metrics(&api)).await;
    }
}

/// Handles `/metrics` for all methods: returns this node's metrics in the Prometheus text format.
async fn metrics_page(State(api): State<Arc<Api>>) -> Response {
    let mut node_metrics = collect_metrics(&api).await;
    // The histograms are missing if a shard did not respond. In that case, also omit the node-wide totals that use
    // upstream's metric names, because they would be incomplete.
    if let Some(histograms) = &node_metrics.histograms {
        let upstream_aliases = metrics::upstream_metrics(&node_metrics);
        node_metrics.metrics.extend(metrics::histogram_metrics(histograms).into_iter().chain(upstream_aliases));
    }
    node_metrics.metrics.extend(metrics::open_fds_metric());
    response::text(StatusCode::OK, metrics::render_prometheus(&node_metrics.metrics)).into_response()
}

pub(super) fn monitor(api: &Api) -> Result<&Arc<Monitor>, HttpError> {
    api.monitor.as_ref().ok_or_else(|| HttpError::new("monitoring is not enabled on this node"))
}

/// Parses an optional parameter that must be a positive integer. Returns `None` if it is missing or empty.
pub(super) fn positive_param(params: &Params, name: &str) -> Result<Option<u64>, HttpError> {
    let invalid = || HttpError::new(format!("{name} must be a positive integer"));
    let value = params.get(name).filter(|text| !text.is_empty());
    value.map(|text| text.parse().ok().filter(|number| *number > 0).ok_or_else(invalid)).transpose()
}

/// Queries the node `node_id`, or all nodes if `node_id` is 0, and returns the results by node id. A node that cannot
/// be reached has an `Err` as its result. The whole call fails only if the node `node_id` does not exist.
///
/// `request` is sent to remote nodes. The result for this node comes from `local_query`.
pub(super) async fn query_nodes<T: DeserializeOwned + Send + 'static>(
    api: &Api,
    node_id: u64,
    request: ApiRpc,
    local_query: impl Future<Output = Result<T, HttpError>>,
) -> Result<BTreeMap<u64, Result<T, HttpError>>, HttpError> {
    if let Some((cluster, node)) = cluster::remote_node(api, node_id)? {
        return Ok([(node_id, cluster.call(node, &request).await.map_err(HttpError::from))].into());
    }
    let Some(cluster) = api.cluster.as_ref().filter(|_| node_id == 0) else {
        return Ok([(api.node_id, local_query.await)].into());
    };
    let (local, remote) = tokio::join!(local_query, cluster.call_linked_nodes(request));
    let mut responses: BTreeMap<_, _> =
        remote.into_iter().map(|(node, response)| (node, response.map_err(HttpError::from))).collect();
    responses.insert(cluster.node(), local);
    let mut take_response =
        |node| responses.remove(&node).unwrap_or_else(|| Err(HttpError::new("no link to the node")));
    Ok(cluster.nodes().into_iter().map(|node| (node.0.into(), take_response(node))).collect())
}

/// Returns this node's contribution to `/stats`.
pub(super) async fn local_report(api: &Api) -> Result<StatsReport, HttpError> {
    let (monitor, not_ready_reason) = (monitor(api)?, cluster::check_readiness(api).await.err());
    Ok(monitor.report(&collect_metrics(api).await, not_ready_reason.as_deref()))
}

/// Handles `GET /stats`: returns the health and recent metrics of the cluster, or of the node `node_id`.
async fn current_stats(State(api): State<Arc<Api>>, uri: Uri) -> HandlerResult {
    let responses =
        query_nodes(&api, Params::from_uri(&uri).number("node_id"), ApiRpc::Stats, local_report(&api)).await?;
    let problems = responses.iter().flat_map(|(node, response)| match response {
        Ok(report) => report.problems.clone(),
        Err(_) => vec![HealthProblem::new(HealthCode::NodeUnreachable, *node, 0)],
    });
    let recent: Vec<&Sample> = responses.values().flatten().flat_map(|report| &report.recent).collect();
    let nodes = responses.iter().filter_map(|(node, response)| {
        Some(json!({"node_id": node, "metrics": summarize(response.as_ref().ok()?.recent.as_ref().as_slice())}))
    });
    Ok(response::raw(&json!({
        "at_ms": unix_time().as_millis() as u64,
        "window_seconds": recent.iter().map(|sample| sample.duration_ms.div_ceil(1_000)).max().unwrap_or(0),
        "health": Health::new(responses.len(), problems.collect()),
        "metrics": summarize(&recent),
        "refusals": summarize_refusals(recent),
        "refusals_since_start": summarize_refusals(responses.values().flatten().flat_map(|report| &report.since_start)),
        "nodes": nodes.collect::<Value>(),
    })))
}

/// Returns this node's contribution to `/stats/history`.
pub(super) async fn local_history(api: &Api, range: TimeRange) -> Result<Vec<Option<Sample>>, HttpError> {
    monitor(api)?.read_history(range).await.map_err(HttpError::new)
}

/// Handles `GET /stats/history`: returns the metrics of the cluster, or of the node `node_id`, as time series.
async fn history(State(api): State<Arc<Api>>, uri: Uri) -> HandlerResult {
    let params = Params::from_uri(&uri);
    let seconds = positive_param(&params, "seconds")?.unwrap_or(limits::RANGE_SECONDS_DEFAULT);
    let range = monitor(&api)?
        .history_range(seconds, positive_param(&params, "points")?.unwrap_or(limits::RANGE_STEPS_DEFAULT));
    let responses =
        query_nodes(&api, params.number("node_id"), ApiRpc::History(range), local_history(&api, range)).await?;
    let mut series = BTreeMap::<&str, Vec<Value>>::new();
    for step in 0..range.steps as usize {
        let node_samples: Vec<&Sample> =
            responses.values().flatten().filter_map(|samples| samples.get(step)?.as_ref()).collect();
        summarize(&node_samples).into_iter().for_each(|(name, value)| series.entry(name).or_default().push(value));
    }
    Ok(response::raw(&json!({
        "step_seconds": range.step,
        "at": (0..range.steps).map(|step| range.from + step * range.step).collect::<Value>(),
        "series": series,
        "refusals": summarize_refusals(responses.values().flatten().flatten().flatten()),
        "unreachable": responses.iter()
            .filter(|(_, response)| response.is_err())
            .map(|(node, _)| *node)
            .collect::<Value>(),
    })))
}
