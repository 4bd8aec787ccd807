//! The last calls to receivers, and one to try a webhook with (docs/hooks.md).

use super::rpc::ApiRpc;
use super::{Answer, Api, Table, answer};
use axum::extract::State;
use serde_json::{Value, json};
use std::sync::Arc;
use wukong_hooks::PastCall;

pub(super) fn routes(table: Table) -> Table {
    table.get("/hooks/calls", list).post("/hooks/test", test)
}

fn row(api: &Api, call: &PastCall) -> Value {
    json!({
        "node_id": api.node_id, "at_ms": call.at_ms, "receiver": (api.hooks.name)(call.to), "event": call.event, "items": call.items,
        "took_us": call.took.as_micros() as u64, "outcome": call.outcome, "error": call.error.as_str(),
    })
}

/// Those of this node.
pub(super) fn here(api: &Api) -> Vec<Value> {
    api.hooks.hub.iter().flat_map(|hub| hub.last_calls()).map(|call| row(api, &call)).collect()
}

/// GET /hooks/calls. `/hooks` warns of nodes that do not answer.
async fn list(State(api): State<Arc<Api>>) -> Answer {
    let mut calls = here(&api);
    if let Some(cluster) = &api.cluster {
        calls.extend(cluster.ask_linked::<Vec<Value>>(ApiRpc::HookCalls).await.into_values().flatten().flatten());
    }
    calls.sort_by_key(|call| std::cmp::Reverse(call["at_ms"].as_u64()));
    Ok(answer::raw(&calls))
}

/// POST /hooks/test
async fn test(State(api): State<Arc<Api>>) -> Answer {
    let calls = match &api.hooks.hub {
        Some(hub) => hub.test().await,
        None => Vec::new(),
    };
    Ok(answer::raw(&calls.iter().map(|call| row(&api, call)).collect::<Value>()))
}
