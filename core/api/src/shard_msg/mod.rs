//! Messages between the components of shards, such as connections, channels and slots (docs/internals/architecture.md).
//! The sending and the receiving component may be on the same shard or on different shards.
//!
//! The docs in this module use three roles. The *owner* is the shard that holds a client's connection. The *user
//! authority* and the *channel authority* are the shards that lead the slot of a user or of a channel.
//!
//! Shard messages may travel to another node, so these rules apply to their types:
//!
//! - They derive `Serialize` and `Deserialize`. An `Arc` field needs `#[serde(with = "wukong_base::shared")]`.
//! - An `Instant` needs no special handling. It is automatically converted to the clock of the receiving node, so a
//!   deadline keeps its remaining time.
//! - Fields and variants are encoded by position. The only compatible change is a new last variant, whose feature level
//!   `level.rs` or `request_kinds.rs` declares.
//! - `validate.rs` defines which messages may come from another node.

mod access;
mod delivery;
mod forward;
mod leader_request;
mod level;
mod notification;
mod push;
mod read_batch;
mod request;
mod request_kinds;
mod response;
mod run;
mod session;
mod spare;
pub mod store_check;
mod subcall;
mod validate;
pub mod watch;
mod work;

pub use access::{Access, AccessCheck, MemberHint};
pub use delivery::{Content, Deliveries, Delivery, HintContent};
pub use forward::{Forward, SendOutcome};
pub use leader_request::{LeaderRequest, LeaderResponse, RejectReason, RequestId};
pub use notification::{Notification, PresenceResync, ResyncEntry, ShardReport};
pub use push::{Push, PushAck, PushId, PushOutcome, PushRecipients, PushSlots, SlotRecipients, Uids};
pub use read_batch::{BatchedRead, BatchedResult, ReadBatch};
pub use request::{
    ChangeProbe, CheckRequester, ContactCheckRequest, EventJob, InterceptJob, Invalidation, MembershipsRequest,
    MessageQuery, OutboxPartId, ReadJob, ReadKind, ReadResponse, Reader, ShardRequest,
};
pub use response::{ConnectVerdict, ContactMetadata, QuiescedEnd, ShardResponse};
pub use run::{DeliveryTarget, MsgRun, RunKind};
pub use session::{CredentialResync, CredentialUpdate, SessionCredential};
pub use spare::SpareBoxes;
pub use subcall::{CallPart, Subcall};
pub use work::{ConnectEvent, SendEvent, Work, WorkClass};

use alloc::boxed::Box;
use alloc::sync::Arc;
use serde::{Deserialize, Serialize};

/// A message from one shard to another, or to itself.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum ShardMsg {
    /// Carries a chat message or a login to its next processing stage. It consumes one credit, which limits the work in
    /// flight to the target shard.
    Work(Work),
    /// A request that expects a response.
    Request(ShardRequest),
    /// The response to a [`Self::Request`] or a [`Self::Work`].
    Response(ShardResponse),
    /// A request to a slot's leader.
    LeaderRequest(Box<LeaderRequest>),
    /// The response to a [`Self::LeaderRequest`].
    LeaderResponse(Box<LeaderResponse>),
    /// A one-way message that has no response.
    Notification(Notification),
    /// Returns credits to a shard after its work messages have been processed.
    Credit {
        /// The class of the processed work.
        class: WorkClass,
        /// The number of credits returned.
        count: u32,
    },
    /// Many SENDs, pushes, deliveries or responses to them, for a shard of another node.
    Run(MsgRun),
}

impl ShardMsg {
    /// Returns whether this message overtakes the messages that are queued for another node. Health reports do, because
    /// an impaired node gives up its work only after a round trip of reports.
    #[must_use]
    pub const fn is_urgent(&self) -> bool {
        matches!(self, Self::Notification(Notification::Health(_)))
    }

    /// Returns the class whose credit this message consumes, or `None` if it carries no work.
    #[must_use]
    pub const fn work_class(&self) -> Option<WorkClass> {
        match self {
            Self::Work(work) => Some(work.class()),
            Self::Run(MsgRun::Sends(_)) => Some(WorkClass::Route),
            Self::Run(MsgRun::Pushes(_)) => Some(WorkClass::Push),
            Self::Run(MsgRun::Deliveries { .. }) => Some(WorkClass::Deliver),
            _ => None,
        }
    }

    /// Visits the [`Delivery`] values (chat messages or events) that this shard message carries. Several shard
    /// messages can share one delivery. The encoder of a link between nodes uses this method to avoid encoding that
    /// delivery repeatedly.
    pub fn for_each_delivery(&mut self, mut visit: impl FnMut(&mut Arc<Delivery>)) {
        match self {
            Self::Work(Work::Push(push)) => push.deliveries.iter_mut().for_each(visit),
            Self::Work(Work::Deliver { delivery, .. }) => visit(delivery),
            Self::Run(MsgRun::Pushes(pushes)) => {
                pushes.iter_mut().flat_map(|push| &mut push.deliveries).for_each(visit)
            }
            Self::Run(MsgRun::Deliveries { bodies, .. }) => bodies.iter_mut().for_each(visit),
            _ => {}
        }
    }
}

/// A handle to a channel in the memory of the channel authority. It is valid until the channel is evicted (unloaded
/// from memory).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChannelRef {
    /// The channel's index in the authority's slab of channels.
    pub index: u32,
    /// A number that is different each time a channel is loaded into memory. It detects stale handles after `index` is
    /// reused.
    pub activation: u64,
}
