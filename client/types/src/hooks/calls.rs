//! The recent calls to hook receivers (docs/guide/hooks.md).

use serde::{Deserialize, Serialize};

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
