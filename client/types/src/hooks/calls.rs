//! The recent calls to hook receivers (docs/guide/hooks.md).

use crate::Array;
use crate::operation::operations;
use serde::{Deserialize, Serialize};

operations! {
    /// Returns the last 20 calls from each node to each receiver, newest first.
    ///
    /// Nodes that do not respond are skipped. `GET /hooks` warns about such nodes.
    ListHookCalls: Get "/hooks/calls" (()) -> Array<HookCall> {
        access: BackendOnly,
    }

    /// Sends one `webhook.test` event with the body `[]` from this node to each webhook, and returns the results.
    TestWebhooks: Post "/hooks/test" (()) -> Array<HookCall> {
        access: BackendOnly,
        format: NoFields,
    }
}

/// A completed call to a receiver.
#[derive(Serialize, Deserialize, utoipa::ToSchema)]
pub struct HookCall {
    pub node_id: u64,
    /// The time at which the call ended, in Unix milliseconds.
    pub at_ms: u64,
    pub receiver: String,
    pub event: String,
    pub items: usize,
    /// The duration of the call, in microseconds.
    pub took_us: u64,
    /// `accepted`, `allowed`, `denied`, `failed` or `timeout`.
    pub outcome: String,
    pub error: String,
}
