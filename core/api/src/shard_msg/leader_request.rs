//! The envelopes that carry a [`ShardRequest`] to a slot's leader and carry the response back (cluster-and-raft 4.24).
//! This file also defines, for each kind of request, whether it may be retried and which response reports its failure.
//!
//! A new kind of request needs a match arm in `reply_to_mut`, `into_refusal` and `ShardResponse::matches_request`. A
//! read-only kind also needs one in `retry_policy` and `reads_slot`.

use super::watch::{WatchOp, WatchResponse};
use super::{Access, ContactMetadata, ReadResponse, ShardRequest, ShardResponse};
use crate::api::{ApiResponse, RetryPolicy};
use crate::route::Route;
use alloc::boxed::Box;
use serde::{Deserialize, Serialize};
use wukong_base::error::{Refusal, StoreFault};
use wukong_base::ids::{Epoch, ShardAddr, SlotId};
use wukong_base::time::Instant;
use wukong_store::tables::user::UserCommand;
use wukong_store::tables::{Command, Outcome};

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
    /// Returns the shard address for the response, or `None` if this kind of request is not sent to a slot's leader.
    pub fn reply_to_mut(&mut self) -> Option<&mut ShardAddr> {
        Some(match self {
            Self::Membership { reply_to, .. } => &mut reply_to.shard,
            Self::Memberships(memberships) => &mut memberships.reply_to.shard,
            Self::SendBan { reply_to, .. } => &mut reply_to.shard,
            Self::ContactCheck(check) => &mut check.reply_to.shard,
            Self::Read(job) => &mut job.reply_to.shard,
            Self::Event(job) => &mut job.reply_to.shard,
            Self::Watch(watch) => &mut watch.reply_to.shard,
            Self::Online { reply_to, .. } | Self::Propose { reply_to, .. } => &mut reply_to.shard,
            Self::Call { reply_to, .. } => &mut reply_to.shard,
            _ => return None,
        })
    }

    /// Converts the request into the response that reports its failure. Returns `None` if this kind of request is not
    /// sent to a slot's leader.
    ///
    /// [`Refusal::Timeout`] means that the request may have taken effect.
    pub fn into_refusal(self, refusal: Refusal) -> Option<ShardResponse> {
        Some(match self {
            Self::Membership { reply_to, uid, .. } => {
                ShardResponse::Membership { channel: reply_to.id, uid, recorded: false }
            }
            Self::Memberships(memberships) => {
                ShardResponse::Memberships { part_id: memberships.reply_to.id, recorded: false }
            }
            Self::SendBan { reply_to, .. } => ShardResponse::SendBan { conn: reply_to.id, banned: None },
            Self::ContactCheck(check) => {
                let is_ban_check = check.is_ban_check;
                let metadata = ContactMetadata { retry_later: true, is_ban_check, ..ContactMetadata::default() };
                ShardResponse::ContactCheck { requester: check.reply_to.id, sender: check.sender, metadata }
            }
            Self::Read(job) => {
                ShardResponse::Read { reader: job.reply_to.id, response: Box::new(ReadResponse::empty(Err(refusal))) }
            }
            Self::Watch(watch) => {
                ShardResponse::Watch { watcher: watch.reply_to.id, response: Box::new(WatchResponse::Unavailable) }
            }
            Self::Event(job) => ShardResponse::Event { call: job.reply_to.id, result: Box::new(Err(refusal)) },
            Self::Online { reply_to, .. } => ShardResponse::Online { call: reply_to.id, devices: Err(refusal) },
            Self::Propose { reply_to, .. } => {
                // `Stale` means that the command was not proposed, so nothing has changed.
                let outcome = if refusal == Refusal::Timeout { Outcome::Unknown } else { Outcome::Stale };
                ShardResponse::Proposed { call: reply_to.id, outcome: Box::new(outcome) }
            }
            Self::Call { reply_to, .. } => {
                ShardResponse::Call { call: reply_to.id, response: Box::new(ApiResponse::Refused(refusal)) }
            }
            _ => return None,
        })
    }

    /// Returns whether the request may be retried when its outcome is unknown.
    pub fn retry_policy(&self) -> RetryPolicy {
        match self {
            Self::SendBan { .. } | Self::ContactCheck(_) | Self::Read(_) | Self::Online { .. } => RetryPolicy::AnyOrder,
            // A repeated fetch has an outdated cursor, and only restarts the watch.
            Self::Watch(_) => RetryPolicy::AnyOrder,
            // Membership rows are versioned, so a duplicate or late write has no effect.
            Self::Membership { .. } | Self::Memberships(_) => RetryPolicy::AnyOrder,
            // A command is a message with `sync_once`. A user's cursor over these messages only moves forward, so a
            // duplicate or late acknowledgment has no effect.
            Self::Propose { command, .. }
                if matches!(**command, Command::User(UserCommand::AckCommands { clear_unacked: false, .. })) =>
            {
                RetryPolicy::AnyOrder
            }
            Self::Call { request, .. } => request.properties().retry_policy,
            _ => RetryPolicy::Never,
        }
    }

    /// Returns whether the request reads the slot's tables or the slot's in-memory list of connections. The leader must
    /// confirm its leadership before it serves such a request. A read of a channel's messages needs this only if it
    /// authorizes its viewer. Any other read requests its own confirmation.
    pub fn reads_slot(&self) -> bool {
        match self {
            Self::SendBan { .. } | Self::ContactCheck(_) | Self::Online { .. } => true,
            // A delta is accepted without a log entry, so a deposed leader would accept it and lose it.
            Self::Event(_) => true,
            Self::Watch(watch) => matches!(watch.op, WatchOp::Authorize(_)),
            Self::Call { request, .. } => request.properties().reads_slot,
            Self::Read(job) => matches!(job.access, Access::Unchecked(_)),
            _ => false,
        }
    }

    /// Returns whether this is a forwarded API request.
    pub const fn is_call(&self) -> bool {
        matches!(self, Self::Call { .. })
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
