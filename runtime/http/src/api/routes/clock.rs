//! Reports the status of the node's clock, and lets an operator confirm a forward jump (docs/operations/clocks.md).

use super::prelude::*;
use crate::api::metrics::shard_totals;
use std::time::{Duration, Instant};
use wukong_api::api::retention::ReadClock;
use wukong_api::clock::{ClockState, ClockStatus};
use wukong_api::error::Refusal;
use wukong_api::limits::CALL_TIMEOUT;
use wukong_types::clock::{ClockConfirmation, ClockReport};
use wukong_util::clock::describe_problem;

/// The delay between two checks whether a confirmation has become durable.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

pub(super) fn routes() -> Vec<Route> {
    routes! { "Cluster": confirm_clock.audit(Audit::Always) }
}

/// Returns the status of this node's clock. Works on a node that is not ready.
pub(super) async fn status(api: &Api) -> ClockStatus {
    shard_totals(api).await.clock
}

/// Returns the JSON form of `status`.
pub(super) fn report(status @ ClockStatus { state, offset_ms, jump_ms }: ClockStatus) -> ClockReport {
    let state = serde_json::json!(state).as_str().unwrap_or_default().to_owned();
    ClockReport { state, offset_ms, jump_ms, problem: describe_problem(status).unwrap_or_default() }
}

async fn confirm_clock(api: ApiState, _: Call<op::ConfirmClock>) -> HandlerResult<ClockConfirmation> {
    let deadline = Instant::now() + CALL_TIMEOUT;
    let before = call_shard(&api, ReadClock { confirm: true }).await?;
    if matches!(before.state, ClockState::Starting | ClockState::Outlier | ClockState::Unconfirmed) {
        let problem = describe_problem(before).unwrap_or_default();
        return Err(HttpError::new(format!("only a jump can be confirmed, but {problem}")));
    }
    loop {
        let status = call_shard(&api, ReadClock { confirm: false }).await?;
        if status.state != ClockState::Jumped {
            return Ok(Json::new(&ClockConfirmation { confirmed_jump_ms: before.jump_ms, clock: report(status) }));
        }
        if Instant::now() >= deadline {
            return Err(Refusal::Timeout.into());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
