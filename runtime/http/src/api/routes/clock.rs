//! Reports the status of the node's clock, and lets an operator confirm a forward jump (docs/operations/clocks.md).

use super::stats::collect_shard_metrics;
use super::{Api, Fields, HandlerResult, HttpError, call_shard, response, unexpected_response};
use crate::metrics::Metric;
use axum::extract::State;
use bytes::Bytes;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::{Duration, Instant};
use wukong_api::api::retention::{RetentionRequest, RetentionResponse};
use wukong_api::api::{ApiRequest, ApiResponse};
use wukong_api::clock::{ClockState, ClockStatus};
use wukong_api::error::Refusal;
use wukong_api::limits::CALL_TIMEOUT;
use wukong_net::inbox::ShardMetrics;
use wukong_util::clock::describe_problem;

/// The delay between two checks whether a confirmation has become durable.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Returns the status of this node's clock. Works on a node that is not ready.
pub(super) async fn status(api: &Api) -> ClockStatus {
    collect_shard_metrics(api).await.0.first().map(|(_, shard)| shard.state_machine.clock).unwrap_or_default()
}

/// Converts `status` to JSON, with a `problem` that is empty if the clock is trusted.
pub(super) fn status_json(status: ClockStatus) -> Value {
    let mut value = json!(status);
    value["problem"] = describe_problem(status).unwrap_or_default().into();
    value
}

/// Returns the clock gauges. There are none while the node is starting or if no shard has responded.
pub(super) fn metrics(shards: &[(usize, ShardMetrics)]) -> Vec<Metric> {
    let status = shards.first().map(|(_, shard)| shard.state_machine.clock).unwrap_or_default();
    if status.state == ClockState::Starting {
        return Vec::new();
    }
    let gauge = |name: &str, help, value| Metric::gauge(format!("wukongim_clock_{name}"), help).with_value("", value);
    vec![
        gauge(
            "trusted",
            "1 if the node trusts its clock, and 0 if deletion by age is suspended.",
            f64::from(u8::from(status.state == ClockState::Trusted)),
        ),
        gauge(
            "offset_seconds",
            "Time by which the system clock is ahead of the other nodes; negative if it is behind.",
            status.offset_ms as f64 / 1e3,
        ),
        gauge("jump_seconds", "Size of an unconfirmed forward jump of the clock, or 0.", status.jump_ms as f64 / 1e3),
    ]
}

async fn request_status(api: &Api, confirm: bool) -> Result<ClockStatus, HttpError> {
    if let ApiResponse::Retention(response) =
        call_shard(api, ApiRequest::Retention(Box::new(RetentionRequest::Clock { confirm }))).await?
        && let RetentionResponse::Clock(status) = *response
    {
        return Ok(status);
    }
    Err(unexpected_response())
}

/// Handles `POST /cluster/confirm_clock`: accepts a forward jump of the clock, and responds when that is durable. The
/// other nodes of a cluster follow this node.
pub(super) async fn confirm(State(api): State<Arc<Api>>, body: Bytes) -> HandlerResult {
    Fields::reject_dry_run(&body)?;
    let deadline = Instant::now() + CALL_TIMEOUT;
    let before = request_status(&api, true).await?;
    if matches!(before.state, ClockState::Starting | ClockState::Outlier | ClockState::Unconfirmed) {
        let problem = describe_problem(before).unwrap_or_default();
        return Err(HttpError::new(format!("only a jump can be confirmed, but {problem}")));
    }
    loop {
        let status = request_status(&api, false).await?;
        if status.state != ClockState::Jumped {
            return Ok(response::raw(&json!({"confirmed_jump_ms": before.jump_ms, "clock": status_json(status)})));
        }
        if Instant::now() >= deadline {
            return Err(Refusal::Timeout.into());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
