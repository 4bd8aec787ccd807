//! The one place where a node's figures are gathered, and the routes that show them (docs/monitoring.md).

use super::super::edge;
use super::rpc::ApiRpc;
use super::{Answer, Api, Failed, Params, Table, answer, cluster, hooks};
use crate::metrics::{self, Figures};
use crate::monitor::{Code, Health, Monitor, Point, Problem, Range, Report, limits, refusals, summary, unix_time};
use axum::extract::State;
use axum::http::{StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;
use wukong_api::meters::Meters;
use wukong_net::inbox::ShardSample;

/// A shard that does not tell its figures within this is left out.
pub(super) const SAMPLE: Duration = Duration::from_secs(1);

pub(super) fn routes(table: Table) -> Table {
    table.any("/metrics", metrics_page).get("/figures", now).get("/figures/history", history)
}

/// Those of the shards that answer, and whether all did.
pub(super) async fn samples(api: &Api) -> (Vec<(usize, ShardSample)>, bool) {
    let (mut shards, mut whole) = (Vec::new(), true);
    for (shard, sample) in api.core.samples().into_iter().enumerate() {
        match timeout(SAMPLE, sample).await {
            Ok(Ok(sample)) => shards.push((shard, sample)),
            _ => whole = false,
        }
    }
    (shards, whole)
}

/// Asks every part of this node.
pub(super) async fn measure(api: &Api) -> Figures {
    let (samples, whole) = samples(api).await;
    let mut metrics = metrics::of_shards(&samples);
    metrics.extend(timeout(SAMPLE, hooks::metrics(api)).await.unwrap_or_default());
    metrics.extend(cluster::metrics(api).await);
    metrics.extend(metrics::of_process());
    metrics.extend(edge::metrics(api));
    metrics.extend((api.more_metrics)());
    metrics.extend(api.monitor.iter().flat_map(|monitor| monitor.metrics()));
    let mut meters = Meters::default();
    samples.iter().for_each(|(_, sample)| meters.add(&sample.machine.meters));
    Figures { metrics, meters: whole.then_some(meters) }
}

/// Keeps the history and follows messages, for as long as its runtime lives.
pub async fn watch(api: Arc<Api>) {
    if let Some(monitor) = &api.monitor {
        tokio::spawn(monitor.clone().follow());
        monitor.clone().keep_history(|| measure(&api)).await;
    }
}

/// ANY /metrics
async fn metrics_page(State(api): State<Arc<Api>>) -> Response {
    let mut figures = measure(&api).await;
    if let Some(meters) = &figures.meters {
        let renamed = metrics::of_the_reference(&figures);
        figures.metrics.extend(metrics::of_meters(meters).into_iter().chain(renamed));
    }
    figures.metrics.extend(metrics::of_open_files());
    answer::text(StatusCode::OK, metrics::exposition(&figures.metrics)).into_response()
}

pub(super) fn monitor(api: &Api) -> Result<&Arc<Monitor>, Failed> {
    api.monitor.as_ref().ok_or_else(|| Failed::new("this node is not monitored"))
}

/// A parameter that counts something, if it is given.
pub(super) fn positive(p: &Params, name: &str) -> Result<Option<u64>, Failed> {
    let wrong = || Failed::new(format!("{name} must be a whole number above 0"));
    let given = p.get(name).filter(|text| !text.is_empty());
    given.map(|text| text.parse().ok().filter(|number| *number > 0).ok_or_else(wrong)).transpose()
}

/// What the node `only` answers, or with 0 each node of the cluster. `here` is the answer of this one.
pub(super) async fn of_nodes<T: DeserializeOwned + Send + 'static>(
    api: &Api,
    only: u64,
    request: ApiRpc,
    here: impl Future<Output = Result<T, Failed>>,
) -> Result<BTreeMap<u64, Result<T, Failed>>, Failed> {
    if let Some((cluster, node)) = cluster::other(api, only)? {
        return Ok([(only, cluster.ask(node, &request).await.map_err(Failed::from))].into());
    }
    let Some(cluster) = api.cluster.as_ref().filter(|_| only == 0) else {
        return Ok([(api.node_id, here.await)].into());
    };
    let (own, remote) = tokio::join!(here, cluster.ask_linked(request));
    let mut answers: BTreeMap<_, _> =
        remote.into_iter().map(|(node, response)| (node, response.map_err(Failed::from))).collect();
    answers.insert(cluster.node(), own);
    let mut of = |node| answers.remove(&node).unwrap_or_else(|| Err(Failed::new("there is no link to it")));
    Ok(cluster.nodes().into_iter().map(|node| (node.0.into(), of(node))).collect())
}

/// This node's part of `/figures`.
pub(super) async fn report(api: &Api) -> Result<Report, Failed> {
    let (monitor, trouble) = (monitor(api)?, cluster::readiness(api).await.err());
    Ok(monitor.report(&measure(api).await, trouble.as_deref()))
}

/// GET /figures
async fn now(State(api): State<Arc<Api>>, uri: Uri) -> Answer {
    let answers = of_nodes(&api, Params::of(&uri).number("node_id"), ApiRpc::Figures, report(&api)).await?;
    let problems = answers.iter().flat_map(|(node, answer)| match answer {
        Ok(report) => report.problems.clone(),
        Err(_) => vec![Problem::new(Code::NodeUnreachable, *node, 0)],
    });
    let lately: Vec<&Point> = answers.values().flatten().flat_map(|report| &report.lately).collect();
    let nodes = answers.iter().filter_map(|(node, answer)| {
        Some(json!({"node_id": node, "figures": summary(answer.as_ref().ok()?.lately.as_ref().as_slice())}))
    });
    Ok(answer::raw(&json!({
        "at_ms": unix_time().as_millis() as u64,
        "window_seconds": lately.iter().map(|point| point.ms.div_ceil(1_000)).max().unwrap_or(0),
        "health": Health::of(answers.len(), problems.collect()),
        "figures": summary(&lately),
        "refusals": refusals(lately),
        "refusals_since_start": refusals(answers.values().flatten().flat_map(|report| &report.since_start)),
        "nodes": nodes.collect::<Value>(),
    })))
}

/// This node's part of `/figures/history`.
pub(super) async fn points(api: &Api, range: Range) -> Result<Vec<Option<Point>>, Failed> {
    monitor(api)?.history(range).await.map_err(Failed::new)
}

/// GET /figures/history
async fn history(State(api): State<Arc<Api>>, uri: Uri) -> Answer {
    let p = Params::of(&uri);
    let seconds = positive(&p, "seconds")?.unwrap_or(limits::RANGE_SECONDS);
    let range = monitor(&api)?.range(seconds, positive(&p, "points")?.unwrap_or(limits::RANGE_STEPS));
    let answers = of_nodes(&api, p.number("node_id"), ApiRpc::History(range), points(&api, range)).await?;
    let mut series = BTreeMap::<&str, Vec<Value>>::new();
    for step in 0..range.steps as usize {
        let nodes: Vec<&Point> = answers.values().flatten().filter_map(|points| points.get(step)?.as_ref()).collect();
        summary(&nodes).into_iter().for_each(|(name, value)| series.entry(name).or_default().push(value));
    }
    Ok(answer::raw(&json!({
        "step_seconds": range.step,
        "at": (0..range.steps).map(|step| range.from + step * range.step).collect::<Value>(),
        "series": series,
        "refusals": refusals(answers.values().flatten().flatten().flatten()),
        "unreachable": answers.iter().filter(|(_, answer)| answer.is_err()).map(|(node, _)| *node).collect::<Value>(),
    })))
}
