//! Routes that `wukongim backup` uses to open, read and close a storage snapshot (docs/operations/backup.md).

use super::cluster;
use super::prelude::*;
use crate::api::ConnPermit;
use crate::auth::{Token, is_direct_loopback};
use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::response::{IntoResponse, Response};
use std::sync::Arc;
use wukong_api::ids::NodeId;
use wukong_backup::{self as backup, BackupRpc, BackupSnapshots, ReadRequest, SnapshotRequest};
use wukong_net::rpc::Base64Bytes;
use wukong_types::backup::SnapshotInfo;

pub(super) fn routes() -> Vec<Route> {
    routes! { "Backup":
        begin_backup,
        read_backup,
        end_backup,
    }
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

/// Returns a 503 error, which makes `wukongim backup` retry the request.
fn unavailable(reason: impl ToString) -> HttpError {
    HttpError::with_code(StatusCode::SERVICE_UNAVAILABLE, reason)
}

async fn begin_backup(api: ApiState, request: Parts, _: Call<op::BeginBackup>) -> HandlerResult<SnapshotInfo> {
    Ok(Json::new(&backup::begin_snapshot(authorize(&api, &request)?, api.cluster.as_ref()).await.map_err(unavailable)?))
}

async fn read_backup(
    api: ApiState,
    request: Parts,
    call: Result<Call<op::ReadBackup>, HttpError>,
) -> Result<Response, HttpError> {
    let snapshots = authorize(&api, &request)?;
    let body = call?.body;
    let (Ok(node_id @ 1..), false) = (u16::try_from(body.node_id), body.ranges.0.is_empty()) else {
        return Err(HttpError::new("ranges and a node_id from 1 to 65535 are required"));
    };
    let snapshot = body.snapshot.0.to_string();
    let ranges = Base64Bytes::encode(&body.ranges.0);
    let read_request = ReadRequest { snapshot, node_id: NodeId(node_id), ranges };
    let page = match cluster::remote_node(&api, body.node_id)? {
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

async fn end_backup(api: ApiState, request: Parts, call: Result<Call<op::EndBackup>, HttpError>) -> HandlerResult {
    backup::end_snapshot(authorize(&api, &request)?, api.cluster.as_ref(), &call?.body.snapshot.0).await;
    Ok(ok())
}
