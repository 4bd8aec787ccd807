//! What `wukongim backup` asks of a node (docs/backup.md).

use super::super::guests::Seat;
use super::{Answer, Api, Failed, Table, answer, cluster};
use axum::extract::State;
use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::response::IntoResponse;
use bytes::Bytes;
use serde::Deserialize;
use std::sync::Arc;
use wukong_backup as backup;
use wukong_backup::{BackupRpc, Read, Request, Views};
use wukong_net::rpc::Packed;
use wukong_util::access::OF_PROXIES;

pub(super) fn routes(table: Table) -> Table {
    table.post("/backup/begin", begin).post("/backup/read", read).post("/backup/end", end)
}

pub(super) fn views(api: &Api) -> Result<&Views, Failed> {
    api.views.as_ref().ok_or_else(|| Failed::new("this node has no storage"))
}

/// No other route shows tokens, so an API that is open to a network or to web pages does not open these.
fn admit<'a>(api: &'a Api, request: &Parts) -> Result<&'a Views, Failed> {
    let has = |name: &str| request.headers.contains_key(name);
    let is_local = request.extensions.get::<Arc<Seat>>().is_some_and(|seat| seat.peer.to_canonical().is_loopback())
        && !OF_PROXIES.into_iter().any(has);
    if has("origin") || (api.manager_token.is_none() && !is_local) {
        let why =
            "a backup holds all tokens. No web page gets it, and another machine only if the server has a managerToken";
        return Err(Failed::with_code(StatusCode::FORBIDDEN, why));
    }
    views(api)
}

fn parse<'a, T: Deserialize<'a>>(body: &'a [u8]) -> Result<T, Failed> {
    serde_json::from_slice(body).map_err(|e| Failed::new(format!("the body is not understood: {:.200}", e.to_string())))
}

/// The command asks again.
fn unavailable(why: impl Into<String>) -> Failed {
    Failed::with_code(StatusCode::SERVICE_UNAVAILABLE, why)
}

/// POST /backup/begin
async fn begin(State(api): State<Arc<Api>>, request: Parts) -> Answer {
    Ok(answer::raw(&backup::begin(admit(&api, &request)?, api.cluster.as_ref()).await.map_err(unavailable)?))
}

/// POST /backup/read
async fn read(State(api): State<Arc<Api>>, request: Parts, body: Bytes) -> Answer {
    let (views, read) = (admit(&api, &request)?, parse::<Read>(&body)?);
    let page = match cluster::other(&api, read.node_id.0.into())? {
        None => views.answer(Request::Read(read)).await.map_err(Failed::new)?,
        Some((cluster, node)) => {
            let page = cluster.ask::<Packed>(node, &BackupRpc::Backup(Request::Read(read))).await;
            page.map_err(|failed| unavailable(failed.msg))?.bytes().ok_or_else(|| Failed::new(Packed::ODD))?
        }
    };
    Ok(page.into_response())
}

/// POST /backup/end
async fn end(State(api): State<Arc<Api>>, request: Parts, body: Bytes) -> Answer {
    #[derive(Deserialize)]
    struct End {
        view: String,
    }
    backup::end(admit(&api, &request)?, api.cluster.as_ref(), &parse::<End>(&body)?.view).await;
    Ok(answer::ok())
}
