//! Mail between machines, on the same shard or another (docs/internals/architecture.md, "Rules that hold everywhere").
//!
//! All of it may go to another node, so its types derive `Serialize` and `Deserialize`. An `Instant` needs nothing more: wherever it
//! stands, it arrives as what remained of it, on the receiver's clock. A field with an `Arc` takes `#[serde(with = "wukong_base::shared")]`.
//! Fields and variants are known by their order: a change of a released one is a new version of the wire (`link::WIRE`).
//! What may come from another node is listed in `validate.rs`.

mod forward;
mod leader_request;
mod notification;
mod push;
mod request;
mod response;
mod validate;
mod work;

pub use forward::{Forward, SendOutcome};
pub use leader_request::{LeaderRequest, LeaderResponse, RejectReason, RequestId};
pub use notification::{Notification, PresenceResync, ResyncEntry};
pub use push::{PushAck, PushId, PushOutcome, SlotPush, SlotRecipients};
pub use request::{
    ContactCheckRequest, EventJob, InterceptJob, Invalidation, MembershipsRequest, OutboxPartId, ReadJob, ReadKind,
    ReadResponse, Reader, ShardRequest,
};
pub use response::{ConnectVerdict, ContactMetadata, OfflineRecipients, QuiescedEnd, ShardResponse};
pub use work::{ConnectEvent, Deliveries, Delivery, Push, SendEvent, Work, WorkClass};

use alloc::boxed::Box;
use alloc::sync::Arc;
use serde::{Deserialize, Serialize};

/// Mail from one shard to another.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum ShardMsg {
    /// A step of a message on its way.
    Work(Work),
    /// Wants an answer.
    Request(ShardRequest),
    Response(ShardResponse),
    /// A question to the leader of a slot in a cluster, and what became of it.
    LeaderRequest(Box<LeaderRequest>),
    LeaderResponse(Box<LeaderResponse>),
    /// Wants none.
    Notification(Notification),
    /// Returns credits for work dealt with.
    Credit {
        class: WorkClass,
        count: u32,
    },
}

impl ShardMsg {
    /// Those that other mail for the same shard may hold too: on a link they travel once.
    pub(crate) fn deliveries_mut(&mut self) -> &mut [Arc<Delivery>] {
        match self {
            Self::Work(Work::Push(push)) => &mut push.deliveries,
            Self::Work(Work::SlotPush(push)) => &mut push.deliveries,
            Self::Work(Work::Deliver { delivery, .. }) => core::slice::from_mut(delivery),
            _ => &mut [],
        }
    }
}

/// A channel in memory at its authority, for as long as it stays there.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChannelRef {
    pub index: u32,
    pub activation: u64,
}
