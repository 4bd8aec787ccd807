//! API requests that a call makes as one of its steps.

use crate::api::ApiRequest;
use serde::{Deserialize, Serialize};
use wukong_base::ids::Address;

/// Identifies one subcall of an API call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CallPart {
    /// The number of the parent call on its shard.
    pub call: u64,
    /// The index of the subcall among those that the parent has in flight.
    pub part: u32,
}

/// An API request whose response continues another call, its *parent*.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Subcall {
    /// The parent.
    pub reply_to: Address<CallPart>,
    /// The request to execute. `request_kinds.rs` lists those that may come from another node.
    pub request: ApiRequest,
    /// Whether the subcall is one of many that the parent runs on its own shard. These share their read batches, and
    /// have a short timeout.
    #[serde(skip)]
    pub is_page_item: bool,
}
