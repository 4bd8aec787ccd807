//! Routes that `wukongim backup` uses to open, read and close a storage snapshot (docs/operations/backup.md).

use super::super::conn_limiter::ConnPermit;
use super::{Api, HandlerResult, HttpError, RouteTable, cluster, response};
use crate::auth::{Token, is_direct_loopback};
use axum::extract::State;
use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::response::IntoResponse;
use bytes::Bytes;
use serde::Deserialize;
use std::sync::Arc;
use wukong_backup as backup;
use wukong_backup::{BackupRpc, BackupSnapshots, ReadRequest, SnapshotRequest};
use wukong_net::rpc::Base64Bytes;

pub(super) fn routes(table: RouteTable) -> RouteTable {
    table.post("/backup/begin", begin).post("/backup/read", read).post("/backup/end", end)
}

pub(super) fn snapshots(api: &Api) -> Result<&BackupSnapshots, HttpError> {
    api.snapshots.as_ref().ok_or_else(|| HttpError::new("this node has no storage"))
}

/// Checks that the caller may read backups, and returns this node's [`BackupSnapshots`].
///
/// These routes are stricter than the others, because a backup contains the tokens of all users. Requests from web
/// pages (those with an `Origin` header) are always rejected. Remote and proxied requests are accepted only if a
/// manager token (the secret that protects the HTTP API) is configured. In that case, the middleware has already
/// checked the request's token.
fn authorize<'a>(api: &'a Api, request: &Parts) -> Result<&'a BackupSnapshots, HttpError> {
    let is_local = request.extensions.get::<Arc<ConnPermit>>().is_some_and(|p| is_direct_loopback(p.peer, request));
    if request.headers.contains_key("origin") || (!api.auth.has(Token::Manager) && !is_local) {
        let reason =
            "a backup holds all tokens: web pages cannot request one, and remote access requires a managerToken";
        return Err(HttpError::with_code(StatusCode::FORBIDDEN, reason));
    }
    snapshots(api)
}

fn parse_body<'a, T: Deserialize<'a>>(body: &'a [u8]) -> Result<T, HttpError> {
    // The error can quote the body, so truncate it to 200 characters.
    serde_json::from_slice(body).map_err(|e| HttpError::new(format!("invalid request body: {:.200}", e.to_string())))
}

/// Returns a 503 error, which makes `wukongim backup` retry the request.
fn unavailable(reason: impl Into<String>) -> HttpError {
    HttpError::with_code(StatusCode::SERVICE_UNAVAILABLE, reason)
}

/// Handles `POST /backup/begin`: opens a snapshot.
async fn begin(State(api): State<Arc<Api>>, request: Parts) -> HandlerResult {
    Ok(response::raw(
        &backup::begin_snapshot(authorize(&api, &request)?, api.cluster.as_ref()).await.map_err(unavailable)?,
    ))
}

/// Handles `POST /backup/read`: reads one page of a snapshot from the requested node.
async fn read(State(api): State<Arc<Api>>, request: Parts, body: Bytes) -> HandlerResult {
    let (snapshots, read_request) = (authorize(&api, &request)?, parse_body::<ReadRequest>(&body)?);
    let page = match cluster::remote_node(&api, read_request.node_id.0.into())? {
        None => snapshots.handle(SnapshotRequest::Read(read_request)).await.map_err(HttpError::new)?,
        Some((cluster, node)) => {
            let page = cluster.call::<Base64Bytes>(node, &BackupRpc::Backup(SnapshotRequest::Read(read_request))).await;
            page.map_err(|error| unavailable(error.msg))?
                .decode()
                .ok_or_else(|| HttpError::new(Base64Bytes::DECODE_ERROR))?
        }
    };
    Ok(page.into_response())
}

/// Handles `POST /backup/end`: closes a snapshot.
async fn end(State(api): State<Arc<Api>>, request: Parts, body: Bytes) -> HandlerResult {
    #[derive(Deserialize)]
    struct EndRequest {
        snapshot: String,
    }
    backup::end_snapshot(authorize(&api, &request)?, api.cluster.as_ref(), &parse_body::<EndRequest>(&body)?.snapshot)
        .await;
    Ok(response::ok())
}
