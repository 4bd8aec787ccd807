//! The pair of mails in which a question travels to the leader of a slot, and what is particular to each kind of question
//! (cluster-and-raft 4.24). A new kind needs a line in `back_mut`, `refused` and `Answer::matches_request`; if it only reads, in `repeat` and
//! `reads_slot`, too.

use super::{ContactMetadata, ReadResponse, ShardRequest, ShardResponse};
use crate::api::{ApiResponse, RetryPolicy};
use crate::route::Route;
use alloc::boxed::Box;
use serde::{Deserialize, Serialize};
use wukong_base::error::Refusal;
use wukong_base::ids::{Epoch, ShardAddr, SlotId};
use wukong_base::time::Instant;
use wukong_store::tables::user::UserCommand;
use wukong_store::tables::{Command, Outcome};

/// The asker's number of a question, and how often it has sent it: only the answer to the last attempt counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestId {
    pub number: u64,
    pub attempt: u32,
}

/// A question to the leader of a slot.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LeaderRequest {
    pub id: RequestId,
    pub slot: SlotId,
    /// It is taken in this epoch only. Otherwise a leader that is elected anew would take what was sent behind one that it declined.
    pub epoch: Epoch,
    /// It is not begun after this.
    pub deadline: Instant,
    pub request: ShardRequest,
}

/// What became of an [`Ask`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LeaderResponse {
    pub id: RequestId,
    pub result: Result<ShardResponse, RejectReason>,
}

/// Why a question has no answer. Unless it is `Unknown`, nothing was done.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RejectReason {
    /// The slot is served there, in a later epoch.
    Moved(Route),
    /// It is not served here, and no later leader is known.
    NoLeader,
    /// Too much is under way, or no majority confirmed the leader.
    Busy,
    /// It was begun, and did not end in time.
    Unknown,
}

impl ShardRequest {
    /// Where the answer goes. None: it is no question to the leader of a slot.
    pub fn reply_to_mut(&mut self) -> Option<&mut ShardAddr> {
        Some(match self {
            Self::Membership { reply_to, .. } => &mut reply_to.shard,
            Self::Memberships(memberships) => &mut memberships.reply_to.shard,
            Self::SendBan { reply_to, .. } => &mut reply_to.shard,
            Self::ContactCheck(check) => &mut check.reply_to.shard,
            Self::Read(job) => &mut job.reply_to.shard,
            Self::Event(job) => &mut job.reply_to.shard,
            Self::Online { reply_to, .. } | Self::Propose { reply_to, .. } | Self::Delete { reply_to, .. } => {
                &mut reply_to.shard
            }
            Self::Call { reply_to, .. } => &mut reply_to.shard,
            _ => return None,
        })
    }

    /// The answer of its kind that says no. [`Refusal::Timeout`]: it may have been done.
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
                let metadata = ContactMetadata { retry_later: true, ..ContactMetadata::default() };
                ShardResponse::ContactCheck { channel: check.reply_to.id, sender: check.sender, metadata }
            }
            Self::Read(job) => {
                ShardResponse::Read { reader: job.reply_to.id, response: Box::new(ReadResponse::empty(Err(refusal))) }
            }
            Self::Event(job) => ShardResponse::Event { call: job.reply_to.id, result: Box::new(Err(refusal)) },
            Self::Online { reply_to, .. } => ShardResponse::Online { call: reply_to.id, devices: Err(refusal) },
            Self::Propose { reply_to, .. } => {
                let outcome = if refusal == Refusal::Timeout { Outcome::Unknown } else { Outcome::Stale };
                ShardResponse::Proposed { call: reply_to.id, outcome: Box::new(outcome) }
            }
            Self::Delete { reply_to, .. } => ShardResponse::Deleted { call: reply_to.id, result: Err(refusal) },
            Self::Call { reply_to, .. } => {
                ShardResponse::Call { call: reply_to.id, response: Box::new(ApiResponse::Refused(refusal)) }
            }
            _ => return None,
        })
    }

    pub fn retry_policy(&self) -> RetryPolicy {
        match self {
            Self::SendBan { .. } | Self::ContactCheck(_) | Self::Read(_) | Self::Online { .. } => RetryPolicy::AnyOrder,
            // The rows have versions.
            Self::Membership { .. } | Self::Memberships(_) => RetryPolicy::AnyOrder,
            // A cursor of commands only rises.
            Self::Propose { command, .. }
                if matches!(**command, Command::User(UserCommand::AckCommands { clear_unacked: false, .. })) =>
            {
                RetryPolicy::AnyOrder
            }
            Self::Call { request, .. } => request.retry_policy(),
            _ => RetryPolicy::Never,
        }
    }

    /// Whether it is answered by the slot's tables or registry, so that the leader is confirmed first. Channels confirm their own reads.
    pub fn reads_slot(&self) -> bool {
        match self {
            Self::SendBan { .. } | Self::ContactCheck(_) | Self::Online { .. } => true,
            Self::Call { request, .. } => request.reads_slot(),
            _ => false,
        }
    }

    pub const fn is_call(&self) -> bool {
        matches!(self, Self::Call { .. })
    }
}
