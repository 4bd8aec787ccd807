//! Routes of what this server does not have: they answer as the contract says of a server without it (http-api 11.2, 12, 13).

use super::{Answer, Failed, Table, answer};
use serde_json::json;

const NOT_FOUND: u16 = 404;

pub(super) fn routes(table: Table) -> Table {
    table
        .get("/migrate/result", migrated)
        .get("/tag", || refused("there are no tags here: receivers are kept with each channel's members"))
        .get("/tags", nothing)
        .post("/tag/remove", || async { answer::ok() })
        .get("/plugins", nothing)
        .any("/plugins/{*path}", no_plugin)
        .post("/pluginconfig/{plugin}", no_plugins)
        .get("/plugin/bind", nothing)
        .post("/plugin/bind", no_plugins)
        .post("/plugin/unbind", no_plugins)
        .post("/plugin/uninstall", no_plugins)
        .post("/user/update_plugin_no", no_plugins)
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

async fn no_plugins() -> Answer {
    refused("plugins are not supported by this version").await
}

/// ANY /plugins/:plugin/*path
async fn no_plugin(uri: axum::http::Uri) -> Answer {
    if uri.path() == crate::hooks::search::ROUTE {
        return Err(Failed::with_status(NOT_FOUND, super::search::OFF));
    }
    Err(Failed::with_status(NOT_FOUND, "there is no such plugin: plugins are not supported by this version"))
}
