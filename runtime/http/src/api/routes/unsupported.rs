//! Stubs for upstream features that this server does not have. Each route responds as the spec prescribes for a server
//! without the feature (http-api 11.2, 12).

use super::{HandlerResult, HttpError, RouteTable, response};
use serde_json::json;

pub(super) fn routes(table: RouteTable) -> RouteTable {
    table
        .get("/migrate/result", migrate_result)
        .get("/tag", || reject("tags are not supported; this server takes recipients from the channel's member list"))
        .get("/tags", empty_list)
        .post("/tag/remove", || async { response::ok() })
}

/// Handles `GET /migrate/result`: always reports completion, because this server does not migrate data from upstream
/// v1.
async fn migrate_result() -> HandlerResult {
    Ok(response::raw(&json!({"status": "completed", "step": "", "last_err": null, "try_count": 0})))
}

async fn empty_list() -> HandlerResult {
    Ok(response::raw(&json!([])))
}

async fn reject(reason: &'static str) -> HandlerResult {
    Err(HttpError::new(reason))
}
