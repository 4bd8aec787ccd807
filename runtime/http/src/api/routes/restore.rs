//! Reports the *restore epoch*, a number that increases each time the data is restored from a backup (http-api 21.7).

use super::{Api, RouteTable, response};
use axum::extract::State;
use axum::http::HeaderValue;
use axum::response::Response;
use serde_json::json;
use std::sync::Arc;

pub(super) fn routes(table: RouteTable) -> RouteTable {
    table.get("/restore", restore_history)
}

/// Handles `GET /restore`: returns the restore epoch and the number of seqs that restores have skipped.
async fn restore_history(State(api): State<Arc<Api>>) -> Response {
    let history = api.settings.restore_history;
    response::raw(&json!({"restore_epoch": history.epoch, "skipped_seqs": history.skipped_seqs}))
}

/// Adds the `X-Restore-Epoch` header to `response`, unless the data was never restored.
pub fn add_restore_epoch(api: &Api, response: &mut Response) {
    if let epoch @ 1.. = api.settings.restore_history.epoch {
        response.headers_mut().insert("x-restore-epoch", HeaderValue::from(epoch));
    }
}
