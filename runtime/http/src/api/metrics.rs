//! Collects the metrics of all components of a node.

use super::Api;
use super::routes::{ReceiverStates, slot_leaders};
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use prometheus_client::encoding::prometheus_text;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::time::timeout;
use wukong_api::api::hooks::{FeedState, InterceptorState};
use wukong_api::impairment::{HealthStatus, Impairment};
use wukong_api::status::ClusterReport;
use wukong_net::inbox::ShardMetrics;
use wukong_services::files::Files;
use wukong_services::metrics::{self, Metric, ShardTotals};
use wukong_services::monitor::NodeMetrics;

/// The time to wait for a shard's metrics. A shard that takes longer is omitted from the result.
const SHARD_QUERY_TIMEOUT: Duration = Duration::from_secs(1);

/// Sums the current metrics of the shards that respond in time.
pub(super) async fn shard_totals(api: &Api) -> ShardTotals {
    let (shards, is_complete) = collect_shard_metrics(api).await;
    ShardTotals::new(&shards, is_complete)
}

/// Returns the index and metrics of each shard that responds in time, and whether all shards responded.
async fn collect_shard_metrics(api: &Api) -> (Vec<(usize, ShardMetrics)>, bool) {
    let mut shards = Vec::new();
    let mut complete = true;
    for (shard, receiver) in api.core.request_metrics().into_iter().enumerate() {
        match timeout(SHARD_QUERY_TIMEOUT, receiver).await {
            Ok(Ok(shard_metrics)) => shards.push((shard, shard_metrics)),
            _ => complete = false,
        }
    }
    (shards, complete)
}

/// Returns the states of this node's feeds and interceptors, or `None` if a shard does not respond in time.
async fn collect_receiver_states(api: &Api) -> Option<ReceiverStates> {
    timeout(SHARD_QUERY_TIMEOUT, ReceiverStates::collect_local(api)).await.ok()?.ok()
}

/// Collects the metrics that the health checks and the metrics history need.
pub(super) async fn collect(api: &Api) -> NodeMetrics {
    let shards = shard_totals(api).await;
    let hooks = collect_receiver_states(api).await;
    let (feeds, interceptors) = hooks.map(|states| (states.feeds, states.interceptors)).unzip();
    NodeMetrics {
        shards,
        health: api.core.health(),
        member: api.core.member_state(),
        slots_leaderless: slot_leaders(api).await.iter().flatten().filter(|leader| **leader == 0).count() as u64,
        hooks_waiting: feeds.as_ref().map(|feeds| feeds.iter().map(|(_, feed)| feed.pending).sum()),
        is_hook_failing: feeds.iter().flatten().any(|(_, feed)| !feed.error.is_empty()),
        open_breakers: interceptors.iter().flatten().filter(|(_, state)| state.breaker_open).count() as u64,
        jwks_problem: api.user_auth.jwt.as_ref().and_then(|jwt| jwt.problem()),
    }
}

/// Records the metrics history. Also starts the tracer, which exports the processing steps of messages as spans. Runs
/// until the tokio runtime shuts down, or returns immediately if `api` has no monitor.
pub async fn run_monitor(api: Arc<Api>) {
    if let Some(monitor) = &api.monitor {
        tokio::spawn(monitor.clone().run_tracer());
        monitor.clone().record_history(|| collect(&api)).await;
    }
}

/// Returns the response to `/metrics`.
pub(super) async fn render(api: &Api) -> Response {
    let (shards, is_complete) = collect_shard_metrics(api).await;
    let mut all = metrics::shard_metrics(&shards);
    let totals = ShardTotals::new(&shards, is_complete);
    all.extend(collect_receiver_states(api).await.iter().flat_map(hook_metrics));
    all.extend(cluster_metrics(api).await);
    all.extend(topology_metrics(api).await);
    all.extend(level_metrics(api));
    all.extend(api.cluster.iter().flat_map(|_| impairment_metrics(api.core.health())));
    all.extend(totals.clock_metrics());
    all.extend(metrics::process_metrics());
    all.push(Files::metric(api.files.as_deref()));
    all.extend(http_metrics(api));
    all.push(api.counters.client.metric());
    all.extend(api.auth.metrics());
    all.extend((api.extra_metrics)());
    all.extend(api.monitor.iter().flat_map(|monitor| monitor.metrics()));
    if is_complete {
        all.extend(metrics::upstream_metrics(&all));
        all.extend(totals.traffic_metrics());
        all.extend(totals.handler_metrics());
    }
    ([(CONTENT_TYPE, prometheus_text::CONTENT_TYPE)], metrics::encode(all)).into_response()
}

/// Returns the metrics of this node's feeds and interceptors.
fn hook_metrics(ReceiverStates { feeds, interceptors }: &ReceiverStates) -> Vec<Metric> {
    let per_feed = |metric: Metric, value: fn(&FeedState) -> u64| {
        let rows = feeds.iter().map(|(name, f)| ([name.clone(), f.feed.kind.event().to_owned()], value(f)));
        metric.with_series(["receiver", "event"], rows)
    };
    let per_interceptor = |metric: Metric, value: fn(&InterceptorState) -> u64| {
        metric.with_series(["receiver"], interceptors.iter().map(|(name, state)| ([name.clone()], value(state))))
    };
    let counter = |name: &str, help| Metric::counter(format!("wukongim_{name}"), help);
    let gauge = |name: &str, help| Metric::gauge(format!("wukongim_{name}"), help);
    vec![
        per_feed(gauge("feed_waiting", "Items pending delivery to the receiver (a lower bound)."), |f| f.pending),
        per_feed(gauge("feed_failing", "1 if the last call to the receiver failed, otherwise 0."), |f| {
            u64::from(!f.error.is_empty())
        }),
        per_feed(counter("feed_calls", "Calls made to the receiver."), |f| f.counts.calls),
        per_feed(counter("feed_failed_calls", "Failed calls to the receiver."), |f| f.counts.failed_calls),
        per_feed(counter("feed_accepted", "Items that the receiver accepted."), |f| f.counts.accepted),
        per_feed(counter("feed_dead_lettered", "Items that became dead letters."), |f| f.counts.dead_lettered),
        per_feed(counter("feed_lost", "Items dropped without becoming dead letters."), |f| f.counts.lost),
        per_interceptor(
            gauge("interceptor_breaker_open", "1 if the interceptor's circuit breaker is open, otherwise 0."),
            |state| state.breaker_open.into(),
        ),
        per_interceptor(counter("interceptor_allowed", "Checks that the interceptor allowed."), |state| state.allowed),
        per_interceptor(counter("interceptor_denied", "Checks that the interceptor denied."), |state| state.denied),
        per_interceptor(counter("interceptor_unanswered", "Checks whose call failed or was skipped."), |state| {
            state.unanswered
        }),
    ]
}

/// Returns the cluster gauges. A standalone node has none.
async fn cluster_metrics(api: &Api) -> Vec<Metric> {
    let Some((cluster, leaders)) = api.cluster.as_ref().zip(slot_leaders(api).await) else { return Vec::new() };
    let gauge = |name: &str, help, value: usize| {
        Metric::gauge(format!("wukongim_cluster_{name}"), help).with_value(value as u64)
    };
    let count_led_by = |node| leaders.iter().filter(|id| **id == node).count();
    vec![
        gauge("nodes", "Nodes in the cluster.", cluster.peers.status().len() + 1),
        gauge("nodes_unlinked", "Cluster nodes to which this node has no link.", cluster.unlinked_nodes().len()),
        gauge("slots_led", "Slots that this node leads.", count_led_by(api.node_id)),
        gauge("slots_leaderless", "Slots that have no leader reachable from this node.", count_led_by(0)),
    ]
}

/// Returns the gauges for the placement of the slots and for unfinished changes. A standalone node has none.
async fn topology_metrics(api: &Api) -> Vec<Metric> {
    let Some(cluster) = &api.cluster else { return Vec::new() };
    let Some(ClusterReport { topology, conditions, .. }) = cluster.cluster_report().await else { return Vec::new() };
    let gauge =
        |name: &str, help, value: u64| Metric::gauge(format!("wukongim_cluster_{name}"), help).with_value(value);
    let status = topology.status(&conditions);
    let ordinary_slots = topology.slots.iter().take(topology.cluster_slot().0.into());
    let replicas = ordinary_slots.filter(|slot| slot.holders.iter().any(|store| store.node == cluster.node())).count();
    vec![
        gauge("topology_version", "Number of changes of the nodes or of the placement of slots.", topology.version),
        gauge("replicas", "Slots of which this node has or is getting a replica.", replicas as u64),
        gauge(
            "changes_pending",
            "Unfinished changes: nodes that join, leave or are replaced, moves, and deletions of replicas.",
            status.pending.len() as u64,
        ),
        gauge("planner_paused", "1 while the planner starts no moves.", u64::from(topology.is_paused)),
        gauge(
            "failures_survived",
            "Further nodes that may fail before a slot has no majority of running replicas.",
            status.failures_survived.unwrap_or(0) as u64,
        ),
    ]
}

/// Returns the gauges for the feature levels.
fn level_metrics(api: &Api) -> [Metric; 2] {
    [
        Metric::gauge("wukongim_feature_level", "Feature level that this node uses.")
            .with_value(u64::from(api.core.feature_level())),
        Metric::gauge("wukongim_feature_level_supported", "Highest feature level that this node supports.")
            .with_value(u64::from(api.settings.status.supported_level)),
    ]
}

/// Returns the gauges for the impairments of a cluster node.
fn impairment_metrics(HealthStatus { condition, withdrawn }: HealthStatus) -> [Metric; 2] {
    let reasons =
        Impairment::ALL.map(|reason| ([reason.name().to_owned()], u64::from(condition.recent.contains(reason))));
    [
        Metric::gauge("wukongim_impaired", "1 while the node is impaired for this reason, or is recovering from it.")
            .with_series(["reason"], reasons),
        Metric::gauge("wukongim_withdrawn", "1 while the impaired node leaves its slots and clients to other nodes.")
            .with_value(u64::from(withdrawn)),
    ]
}

/// Returns the request counters of the HTTP API.
fn http_metrics(api: &Api) -> [Metric; 3] {
    let counter =
        |name: &str, help, value: &AtomicU64| Metric::counter(name, help).with_value(value.load(Ordering::Relaxed));
    [
        counter("wukongim_http_requests", "Requests received by the HTTP API.", &api.counters.requests),
        counter(
            "wukongim_http_requests_refused",
            "HTTP API requests whose response status was not 2xx.",
            &api.counters.refused,
        ),
        counter(
            "wukongim_http_cross_origin_refused",
            "HTTP API requests rejected as cross-origin. The check applies only if no manager token is set.",
            &api.counters.cross_origin_refused,
        ),
    ]
}
