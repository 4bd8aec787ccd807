//! Routes that list recent calls to hook receivers and send test events to webhooks (docs/guide/hooks.md). A hook
//! receiver is a webhook, a plugin or the search index.

use crate::api::routes::prelude::*;
use crate::api::routes::rpc::ApiRpc;
use wukong_hooks::CallRecord;
use wukong_types::hooks::calls::HookCall;

pub fn routes() -> Vec<Route> {
    routes! { "Hooks":
        list_hook_calls.console(&[Read(Hooks)]),
        test_webhooks.console(&[Write(Hooks)]),
    }
}

fn describe_call(api: &Api, call: CallRecord) -> HookCall {
    HookCall {
        node_id: api.node_id,
        at_ms: call.at_ms,
        receiver: (api.hooks.receiver_name)(call.receiver),
        event: call.event.to_owned(),
        items: call.item_count,
        took_us: call.duration.as_micros() as u64,
        outcome: call.outcome.to_owned(),
        error: call.error.to_string(),
    }
}

/// Returns this node's recent hook calls.
pub fn local_calls(api: &Api) -> Vec<HookCall> {
    api.hooks.hub.iter().flat_map(|hub| hub.recent_calls()).map(|call| describe_call(api, call)).collect()
}

async fn list_hook_calls(api: ApiState, _: Call<op::ListHookCalls>) -> Json<Array<HookCall>> {
    let mut calls = local_calls(&api);
    if let Some(cluster) = &api.cluster {
        let responses = cluster.call_linked_nodes::<Vec<HookCall>>(ApiRpc::HookCalls).await;
        calls.extend(responses.into_values().flatten().flatten());
    }
    calls.sort_by_key(|call| std::cmp::Reverse(call.at_ms));
    Json::new(&Array(calls))
}

async fn test_webhooks(api: ApiState, _: Call<op::TestWebhooks>) -> Json<Array<HookCall>> {
    let calls = match &api.hooks.hub {
        Some(hub) => hub.test_webhooks().await,
        None => Vec::new(),
    };
    Json::new(&Array(calls.into_iter().map(|call| describe_call(&api, call)).collect()))
}
