//! Routes of what this server does not have: they answer as the contract says of a server without it (http-api 11.2, 12).

use super::{HandlerResult, HttpError, RouteTable, response};
use serde_json::json;

pub(super) fn routes(table: RouteTable) -> RouteTable {
    table
        .get("/migrate/result", migrate_result)
        .get("/tag", || reject("there are no tags here: receivers are kept with each channel's members"))
        .get("/tags", empty_list)
        .post("/tag/remove", || async { response::ok() })
}

/// GET /migrate/result: there is no importer of version 1 data.
async fn migrate_result() -> HandlerResult {
    Ok(response::raw(&json!({"status": "completed", "step": "", "last_err": null, "try_count": 0})))
}

async fn empty_list() -> HandlerResult {
    Ok(response::raw(&json!([])))
}

async fn reject(reason: &'static str) -> HandlerResult {
    Err(HttpError::new(reason))
}
