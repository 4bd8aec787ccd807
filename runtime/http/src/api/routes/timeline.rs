//! Routes that show the recent processing steps of a message or a user across all nodes
//! (docs/operations/monitoring.md).
//!
//! Each shard records these steps, such as "sent" or "pushed", in an in-memory log of limited size: its *timeline*.

use super::rpc::ApiRpc;
use super::stats::{monitor, positive_param, query_nodes};
use super::{Api, Fields, HandlerResult, HttpError, Params, RouteTable, response};
use crate::monitor::limits::{TIMELINE_STEPS_DEFAULT, TIMELINE_STEPS_MAX};
use crate::monitor::{TimelineQuery, TimelineResult, trace_id};
use axum::extract::State;
use axum::http::Uri;
use bytes::Bytes;
use serde_json::{Value, json};
use std::sync::Arc;
use wukong_api::limits::TIMELINE_TEXT_MAX;

pub(super) fn routes(table: RouteTable) -> RouteTable {
    table.get("/timeline", timeline).post("/trace", trace)
}

/// Queries the timelines of this node's shards.
pub(super) async fn find_local(api: &Api, query: TimelineQuery) -> Result<TimelineResult, HttpError> {
    monitor(api)?.query_timeline(query).await.map_err(HttpError::new)
}

/// Queries the timelines of all nodes. Returns the merged steps and a JSON summary. The summary says whether
/// `query.limit` caused steps to be omitted. For each node, it also gives the time since which the node's timelines are
/// complete: older steps may have been overwritten.
async fn find_in_cluster(api: &Api, query: TimelineQuery) -> Result<(TimelineResult, Value), HttpError> {
    if query.client_msg_no.len().max(query.uid.len()) > TIMELINE_TEXT_MAX {
        return Err(HttpError::new(format!("client_msg_no and uid must be at most {TIMELINE_TEXT_MAX} bytes")));
    }
    let limit = query.limit;
    let responses = query_nodes(api, 0, ApiRpc::Timeline(query.clone()), find_local(api, query)).await?;
    let node_json = |(id, response): (&u64, &Result<TimelineResult, HttpError>)| match response {
        Ok(result) => json!({"node_id": id, "since_ms": result.complete_since_ms, "error": ""}),
        Err(error) => json!({"node_id": id, "since_ms": null, "error": error.msg}),
    };
    let (nodes, complete) = (responses.iter().map(node_json).collect::<Value>(), responses.values().all(Result::is_ok));
    let mut merged = TimelineResult::default();
    responses.into_values().flatten().for_each(|result| merged.merge(result, limit));
    let summary = json!({
        "more": merged.omitted > 0,
        "complete_since_ms": complete.then_some(merged.complete_since_ms),
        "nodes": nodes,
    });
    Ok((merged, summary))
}

/// Handles `GET /timeline`: returns the steps that match a `message_id`, `client_msg_no` or `uid`.
async fn timeline(State(api): State<Arc<Api>>, uri: Uri) -> HandlerResult {
    let params = Params::from_uri(&uri);
    let query = TimelineQuery {
        message_id: Some(params.message_id("message_id")?).filter(|id| *id != 0),
        client_msg_no: params.text("client_msg_no").to_owned(),
        uid: params.text("uid").to_owned(),
        limit: positive_param(&params, "limit")?
            .map_or(TIMELINE_STEPS_DEFAULT, |limit| limit.min(TIMELINE_STEPS_MAX as u64) as usize),
    };
    if !query.has_message() && query.uid.is_empty() {
        return Err(HttpError::new("message_id, client_msg_no or uid is required"));
    }
    let (result, mut summary) = find_in_cluster(&api, query).await?;
    summary["steps"] = json!(result.rows);
    Ok(response::raw(&summary))
}

/// Handles `POST /trace`: exports the timeline steps of a message as trace spans.
async fn trace(State(api): State<Arc<Api>>, body: Bytes) -> HandlerResult {
    let client_msg_no = Fields::parse(&body)?.required("client_msg_no")?;
    let id = trace_id(&client_msg_no);
    let (result, mut summary) =
        find_in_cluster(&api, TimelineQuery { client_msg_no, limit: TIMELINE_STEPS_MAX, ..TimelineQuery::default() })
            .await?;
    (summary["trace_id"], summary["spans"]) = (id.to_string().into(), result.rows.len().into());
    monitor(&api)?.tracer.emit(result.rows).await.map_err(HttpError::new)?;
    Ok(response::raw(&summary))
}
