//! What one machine tells another that has nothing to answer.

use crate::api::hooks::HookItem;
use alloc::boxed::Box;
use alloc::vec::Vec;
use core::time::Duration;
use serde::{Deserialize, Serialize};
use wukong_base::error::CloseReason;
use wukong_base::ids::{ConnId, ConnRef, Feed};
use wukong_base::ids::{Epoch, SlotId};
use wukong_base::time::Instant;
use wukong_proto::Text;
use wukong_store::presence::LoginSeq;

/// Bounded by the connections that exist, or by the work that it follows from.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Notification {
    /// A shard → all shards of all linked nodes: it serves these slots.
    LeaderAnnounced { slots: Vec<(SlotId, Epoch)> },
    /// The same: it has ceased to.
    LeaderResigned { slot: SlotId },
    /// Owner → whoever has begun to lead a slot, or is linked anew.
    PresenceResync(PresenceResync),
    /// That leader → owner: its connections are registered, except those that may have missed something.
    Registered { slot: SlotId, epoch: Epoch, missed: Vec<ConnId> },
    /// User authority → owner: the connection must go.
    Kick { conn: ConnRef, disconnect: Option<Text>, after: Duration, reason: CloseReason },
    /// A call at any node → owner: the same, whoever has registered it.
    CloseConn { conn: ConnRef, disconnect: Option<Text>, after: Duration },
    /// Owner → user authority: a connection ended or, in a cluster, took its kick.
    ConnClosed { conn: ConnRef, uid: Text },
    /// Owner → user authority: the connection has sent so much more.
    UsageReport { conn: ConnRef, uid: Text, messages: u32, bytes: u32 },
    /// User authority → owner: the user is beyond the limits until then; what the connection sends next has to wait.
    Throttle { conn: ConnRef, until: Instant },
    /// Channel authority → user authority: the first message of a channel is this user's, sent on this connection.
    NewChat { conn: ConnRef, uid: Text },
    /// User authority → its feeds: a connection came or went.
    Status { conn: ConnRef, uid: Text, device_flag: u8, online: bool },
    /// User authority → owner: the deliveries of the pushes up to this ticket went before.
    DeliveryBarrier { push_seq: u64 },
    /// Owner → user authority: they have arrived; and the newest epoch that it knows of each slot.
    DeliveryBarrierAck { push_seq: u64, epochs: Vec<Epoch> },
    /// Channel authority → its feeds: who was offline for a message that is not stored.
    Transient { feed: Feed, item: Box<HookItem> },
    /// A feed → the same at other shards: its receiver accepted something.
    ReceiverHealthy { feed: Feed, at: Instant },
    /// Authority of readers → user authority: messages that this user sent on this connection go to so many, of all messages together.
    FanOut { conn: ConnRef, uid: Text, count: u32 },
    /// A node → all shards of the others: it takes slots over, and has so many links. None: it stops.
    TransferReadiness { links: Option<u16> },
}

/// A page of the connections that an owner has of the users of a slot.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PresenceResync {
    pub slot: SlotId,
    pub epoch: Epoch,
    pub conns: Vec<ResyncEntry>,
    pub last: bool,
}

/// One of them.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ResyncEntry {
    pub conn: ConnId,
    pub uid: Text,
    pub device_id: Text,
    pub device_flag: u8,
    pub level: u8,
    pub login_seq: LoginSeq,
}
