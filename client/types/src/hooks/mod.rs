//! The state of hook receivers (docs/guide/hooks.md).

pub mod calls;
pub mod dead_letters;
pub mod plugins;

use crate::operation::operations;
use serde::{Deserialize, Serialize};

operations! {
    /// Returns the status of event delivery and of interceptors, summed over all nodes.
    ///
    /// A node's counters reset when it restarts.
    GetHookStatus: Get "/hooks" (()) -> HookStatus {
        access: BackendOnly,
    }
}

#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct HookStatus {
    pub feeds: Vec<FeedStatus>,
    pub interceptors: Vec<InterceptorStatus>,
    /// Warnings about nodes that are not included in the counts or that lack a receiver.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// The delivery of one type of events to one receiver.
#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct FeedStatus {
    /// The name of the receiver, such as a webhook or a plugin.
    pub receiver: String,
    /// The event type, such as `msg.notify`.
    pub event: String,
    /// The number of events that are pending delivery.
    pub waiting: u64,
    /// True if more events may be pending on disk.
    pub more: bool,
    pub calls: u64,
    pub failed_calls: u64,
    /// The number of events that the receiver accepted.
    pub accepted: u64,
    /// The number of events that became dead letters.
    pub dead: u64,
    /// The number of events that were abandoned without a dead letter.
    pub lost: u64,
    /// The error of the last call. Empty if the call succeeded.
    pub error: String,
}

/// A hook that allows or denies requests, with the number of requests for each outcome.
#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct InterceptorStatus {
    /// The name of the receiver, such as a webhook or a plugin.
    pub receiver: String,
    /// True if the circuit breaker is open. The interceptor is then called only occasionally.
    pub breaker_open: bool,
    pub allowed: u64,
    pub denied: u64,
    pub unanswered: u64,
    /// The error of the last call. Empty if the call succeeded.
    pub error: String,
}
