//! Routes that list recent calls to hook receivers and send test events to webhooks (docs/guide/hooks.md). A hook
//! receiver is a webhook, a plugin or the search index.

use super::rpc::ApiRpc;
use super::{Api, Fields, HandlerResult, RouteTable, response};
use axum::extract::State;
use bytes::Bytes;
use serde_json::{Value, json};
use std::sync::Arc;
use wukong_hooks::CallRecord;

pub(super) fn routes(table: RouteTable) -> RouteTable {
    table.get("/hooks/calls", list).post("/hooks/test", test_webhooks)
}

fn call_json(api: &Api, call: &CallRecord) -> Value {
    json!({
        "node_id": api.node_id,
        "at_ms": call.at_ms,
        "receiver": (api.hooks.receiver_name)(call.receiver),
        "event": call.event,
        "items": call.item_count,
        "took_us": call.duration.as_micros() as u64,
        "outcome": call.outcome,
        "error": call.error.as_str(),
    })
}

/// Returns this node's recent hook calls as JSON.
pub(super) fn local_calls(api: &Api) -> Vec<Value> {
    api.hooks.hub.iter().flat_map(|hub| hub.recent_calls()).map(|call| call_json(api, &call)).collect()
}

/// Handles `GET /hooks/calls`: lists the recent hook calls of all nodes, newest first. Nodes that do not respond are
/// silently skipped, because `GET /hooks` already warns about such nodes.
async fn list(State(api): State<Arc<Api>>) -> HandlerResult {
    let mut calls = local_calls(&api);
    if let Some(cluster) = &api.cluster {
        calls
            .extend(cluster.call_linked_nodes::<Vec<Value>>(ApiRpc::HookCalls).await.into_values().flatten().flatten());
    }
    calls.sort_by_key(|call| std::cmp::Reverse(call["at_ms"].as_u64()));
    Ok(response::raw(&calls))
}

/// Handles `POST /hooks/test`: sends a test event to each webhook and returns the results.
async fn test_webhooks(State(api): State<Arc<Api>>, body: Bytes) -> HandlerResult {
    Fields::reject_dry_run(&body)?;
    let calls = match &api.hooks.hub {
        Some(hub) => hub.test_webhooks().await,
        None => Vec::new(),
    };
    Ok(response::raw(&calls.iter().map(|call| call_json(&api, call)).collect::<Value>()))
}
