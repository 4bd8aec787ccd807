//! Routes of what this server does not have: they answer as the contract says of a server without it (http-api 11.2, 12).

use super::{Answer, Failed, Table, answer};
use serde_json::json;

pub(super) fn routes(table: Table) -> Table {
    table
        .get("/migrate/result", migrated)
        .get("/tag", || refused("there are no tags here: receivers are kept with each channel's members"))
        .get("/tags", nothing)
        .post("/tag/remove", || async { answer::ok() })
}

/// GET /migrate/result: there is no importer of version 1 data.
async fn migrated() -> Answer {
    Ok(answer::raw(&json!({"status": "completed", "step": "", "last_err": null, "try_count": 0})))
}

async fn nothing() -> Answer {
    Ok(answer::raw(&json!([])))
}

async fn refused(why: &'static str) -> Answer {
    Err(Failed::new(why))
}
