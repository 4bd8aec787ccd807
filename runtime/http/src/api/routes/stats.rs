//! Serves `/metrics`, `/stats` and `/stats/history` (docs/operations/monitoring.md).

use super::prelude::*;
use super::rpc::ApiRpc;
use super::{cluster, probes};
use crate::api::metrics;
use axum::response::Response;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::sync::Arc;
use wukong_api::store::topology::Topology;
use wukong_services::monitor::{Monitor, Sample, StatsReport, TimeRange, combine_histories, combine_reports, limits};
use wukong_types::stats::{HistoryResponse, StatsResponse};

pub(super) fn routes() -> Vec<Route> {
    routes! { "Node":
        get_metrics.console(&[Read(Cluster)]),
        get_stats.console(&[Read(Cluster)]),
        get_stats_history.console(&[Read(Cluster)]),
    }
}

async fn get_metrics(api: ApiState, _: Call<op::GetMetrics>) -> Response {
    metrics::render(&api).await
}

pub(super) fn monitor(api: &Api) -> Result<&Arc<Monitor>, HttpError> {
    api.monitor.as_ref().ok_or_else(|| HttpError::new("monitoring is not enabled on this node"))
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
    let monitor = monitor(api)?;
    let not_ready_reason = probes::check_readiness(api).await.err();
    Ok(monitor.report(&metrics::collect(api).await, not_ready_reason.as_deref()))
}

async fn get_stats(api: ApiState, Call { body: query, .. }: Call<op::GetStats>) -> HandlerResult<StatsResponse> {
    let reports = query_nodes(&api, query.node_id, ApiRpc::Stats, local_report(&api));
    let (reports, topology) = tokio::join!(reports, current_topology(&api));
    Ok(Json::new(&combine_reports(&reports?, topology.as_deref())))
}

/// Returns the topology that the shards use, or the stored one if they do not respond. The stored one can lack the
/// latest moves. Returns `None` on a standalone node.
async fn current_topology(api: &Api) -> Option<Arc<Topology>> {
    let cluster = api.cluster.as_ref()?;
    Some(cluster.cluster_report().await.map_or_else(|| cluster.topology(), |report| report.topology.into()))
}

/// Returns this node's contribution to `/stats/history`.
pub(super) async fn local_history(api: &Api, range: TimeRange) -> Result<Vec<Option<Sample>>, HttpError> {
    monitor(api)?.read_history(range).await.map_err(HttpError::new)
}

async fn get_stats_history(
    api: ApiState,
    Call { body: query, .. }: Call<op::GetStatsHistory>,
) -> HandlerResult<HistoryResponse> {
    let seconds = query.seconds.0.unwrap_or(limits::RANGE_SECONDS_DEFAULT);
    let range = monitor(&api)?.history_range(seconds, query.points.0.unwrap_or(limits::RANGE_STEPS_DEFAULT));
    let responses = query_nodes(&api, query.node_id, ApiRpc::History(range), local_history(&api, range)).await?;
    Ok(Json::new(&combine_histories(range, &responses)))
}
