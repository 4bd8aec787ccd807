//! The envelopes that carry a [`ShardRequest`] to a slot's leader and carry the response back (cluster-and-raft 4.24).
//! `request_kinds.rs` declares the rules of each kind of request.

use super::{ShardRequest, ShardResponse};
use crate::api::{ApiRequest, ApiResponse};
use crate::route::Route;
use serde::{Deserialize, Serialize};
use wukong_base::error::{Refusal, StoreFault};
use wukong_base::ids::{Epoch, SlotId};
use wukong_base::time::Instant;
use wukong_proto::Text;

/// Identifies one attempt of a leader request. Only the response to the latest attempt is used.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestId {
    /// The number that the requesting shard assigned to the request. It is the same in all attempts.
    pub number: u64,
    /// The attempt number, incremented each time the request is sent.
    pub attempt: u32,
}

/// A request to the leader of a slot.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LeaderRequest {
    /// The id that the response must carry.
    pub id: RequestId,
    /// The slot whose leader must serve the request.
    pub slot: SlotId,
    /// The only epoch (Raft term) of the slot in which the request is accepted. This keeps requests in order. Otherwise
    /// a leader could reject one request, be elected again, and then accept a later request before the first one is
    /// retried.
    pub epoch: Epoch,
    /// The time after which the leader must not start the request.
    pub deadline: Instant,
    /// The request to serve.
    pub request: ShardRequest,
}

/// The response to a [`LeaderRequest`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LeaderResponse {
    /// The id of the request.
    pub id: RequestId,
    /// The leader's response, or the reason why there is none.
    pub result: Result<ShardResponse, RejectReason>,
}

/// The reason why a leader request did not produce a [`ShardResponse`]. The request had no effect, unless the reason is
/// [`Self::Unknown`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RejectReason {
    /// The slot has a leader in a later epoch. Holds the route to that leader.
    Moved(Route),
    /// The target shard does not serve the slot, and does not know of a leader in a later epoch.
    NoLeader,
    /// Too many requests are in flight, or no majority confirmed the leadership.
    Busy,
    /// The request started but did not finish in time. It may have taken effect.
    Unknown,
}

impl ShardRequest {
    /// Returns whether this is a forwarded API request.
    pub const fn is_call(&self) -> bool {
        matches!(self, Self::Call { .. })
    }

    /// Returns the channel ID or uid whose member, deny or allow list this request changes. `None` for other requests.
    pub fn changed_list_owner(&self) -> Option<&Text> {
        let Self::Call { request, .. } = self else { return None };
        match &**request {
            ApiRequest::ChangeList(change) => Some(&change.channel.id),
            ApiRequest::ChangeGroup(change) => Some(&change.channel.id),
            ApiRequest::BlockUsers(block) => Some(&block.uid),
            _ => None,
        }
    }
}

impl ShardResponse {
    /// Returns whether this is the response to a read or an API call that failed because stored data is corrupt.
    #[must_use]
    pub fn is_corruption(&self) -> bool {
        const CORRUPT: Refusal = Refusal::Store(StoreFault::Corrupt);
        match self {
            Self::Read { response, .. } => response.result == Err(CORRUPT),
            Self::Call { response, .. } => matches!(&**response, ApiResponse::Refused(refusal) if *refusal == CORRUPT),
            _ => false,
        }
    }
}
