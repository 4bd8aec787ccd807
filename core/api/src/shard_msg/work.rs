//! The way of a message: mail that takes a credit of its target, which comes back when the target has dealt with it.

use super::{ChannelRef, Forward, SlotPush};
use crate::api::hooks::SendingDevice;
use alloc::boxed::Box;
use alloc::sync::Arc;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;
use wukong_base::ids::{Address, ChannelKey, ConnRef, Epoch, SlotId};
use wukong_base::limits;
use wukong_base::time::{Instant, WallTime};
use wukong_base::timeline::{Snippet, StepKind, TimelineStep};
use wukong_proto::{Event, Flags, Setting, Text};
use wukong_store::Record;
use wukong_store::record::{Extras, ImportSource};

/// The hops of a message. Each has credits of its own, and what one hop waits for is only ever a later one, so no
/// two full queues can wait for each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[repr(u8)]
pub enum WorkClass {
    /// Owner → user authority.
    Admit,
    /// Owner → channel authority.
    Route,
    /// Channel authority → push queues.
    Push,
    /// Push queues → owner.
    Deliver,
}

impl WorkClass {
    pub const ALL: [Self; 4] = [Self::Admit, Self::Route, Self::Push, Self::Deliver];
}

/// Mail that takes a credit.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Work {
    /// Owner → user authority.
    Connect(Box<ConnectEvent>),
    /// Owner → channel authority.
    ChannelSend(Box<SendEvent>),
    /// Channel authority → user authority: new messages for these users.
    Push(Box<Push>),
    /// The same in a cluster.
    SlotPush(Box<SlotPush>),
    /// User authority → owner: one RECV, from the leader of the user's slot in this epoch. A node that is alone says 0 for both.
    Deliver {
        conn: ConnRef,
        #[serde(with = "wukong_base::shared")]
        delivery: Arc<Delivery>,
        slot: SlotId,
        epoch: Epoch,
    },
}

impl Work {
    #[must_use]
    pub const fn class(&self) -> WorkClass {
        match self {
            Self::Connect(_) => WorkClass::Admit,
            Self::ChannelSend(_) => WorkClass::Route,
            Self::Push(_) | Self::SlotPush(_) => WorkClass::Push,
            Self::Deliver { .. } => WorkClass::Deliver,
        }
    }
}

/// CONNECT, as the user authority needs it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ConnectEvent {
    pub conn: ConnRef,
    pub uid: Text,
    pub token: Text,
    pub device_id: Text,
    pub device_flag: u8,
}

/// SEND on its way, payload already in clear.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SendEvent {
    pub conn: ConnRef,
    /// Given at decode; the key of the owed ack.
    pub message_id: i64,
    /// Absolute: every later stage uses what remains (docs/internals/architecture.md, "Rules that hold everywhere").
    pub deadline: Instant,
    pub from_uid: Text,
    /// As sent by the client.
    pub channel_id: Text,
    pub channel_type: u8,
    /// Stored form; set by validation.
    pub channel: Option<ChannelKey>,
    pub flags: Flags,
    pub setting: Setting,
    pub client_seq: u32,
    pub client_msg_no: Text,
    pub stream_no: Text,
    pub expire: u32,
    pub topic: Text,
    pub payload: Bytes,
    /// From the server itself (semantics 1.11, the system device).
    pub system: bool,
    #[serde(with = "wukong_base::shared")]
    pub extras: Option<Arc<Extras>>,
    /// For checkers, if there are any.
    pub device: Option<Box<SendingDevice>>,
    /// In a cluster its owner keeps it, and this is one attempt.
    pub forward: Option<Forward>,
}

impl SendEvent {
    /// What it was at another server, if it is imported.
    #[must_use]
    pub fn original(&self) -> Option<&ImportSource> {
        self.extras.as_ref()?.original.as_deref()
    }

    /// About what it takes while it waits, and as an entry.
    #[must_use]
    pub fn size(&self) -> usize {
        self.payload.len() + self.extras.as_ref().map_or(0, |e| e.size()) + limits::ENTRY_OVERHEAD
    }

    /// The first step of its trail.
    #[must_use]
    pub fn timeline_step(&self) -> TimelineStep<'_> {
        let kind = StepKind::Sent { channel_id: Snippet::from(&self.channel_id), channel_type: self.channel_type };
        TimelineStep {
            message_id: self.message_id,
            client_msg_no: Snippet::from(&self.client_msg_no),
            ..TimelineStep::for_user(&self.from_uid, kind)
        }
    }

    /// The message as it is stored, without a place in a log. Takes the texts along, except the sender, who is still owed an ack.
    #[must_use]
    pub fn take_record(&mut self, now: WallTime, steady_ms: u64) -> Record {
        use core::mem::take;
        let drift_ms = steady_ms as i64 - now.0 as i64;
        Record {
            message_id: self.message_id,
            timestamp_ms: now.0,
            drift_ms: if drift_ms.unsigned_abs() > limits::CLOCK_ROUNDING_MS { drift_ms } else { 0 },
            flags: self.flags,
            setting: self.setting,
            client_seq: self.client_seq,
            expire: self.expire,
            from_uid: self.from_uid.clone(),
            client_msg_no: take(&mut self.client_msg_no),
            topic: take(&mut self.topic),
            stream_no: take(&mut self.stream_no),
            extras: self.extras.take(),
            payload: take(&mut self.payload),
            ..Record::default()
        }
    }
}

/// A message on its way to recipients.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Delivery {
    pub channel: ChannelKey,
    pub record: Record,
    /// The connection that must not receive it; none after a restart.
    pub origin: Option<ConnRef>,
    /// Handed over once more after a restart: recipients may have it already.
    pub redelivered: bool,
    /// It is no message but something that happened to one; the record says only that it is not stored.
    pub event: Option<Box<Event>>,
    /// That of its SEND, by which its latency is measured; none if it was read from the log.
    pub deadline: Option<Instant>,
}

impl Delivery {
    /// A message that is handed on for the first time, to everybody but the connection it came from.
    #[must_use]
    pub const fn message(channel: ChannelKey, record: Record, origin: Option<ConnRef>) -> Self {
        Self { channel, record, origin, redelivered: false, event: None, deadline: None }
    }

    /// The same for the message of a SEND that is still under way.
    #[must_use]
    pub const fn from_send(channel: ChannelKey, record: Record, send: &SendEvent) -> Self {
        Self {
            channel,
            record,
            origin: Some(send.conn),
            redelivered: false,
            event: None,
            deadline: Some(send.deadline),
        }
    }

    /// Bytes that it takes on a connection, about: the payload grows by a third, and JSON names its fields.
    #[must_use]
    pub fn size(&self) -> u32 {
        let r = &self.record;
        let texts = r.from_uid.len() + self.channel.id.len() + r.client_msg_no.len() + r.topic.len();
        let data = r.payload.len() + self.event.as_ref().map_or(0, |e| e.data.len());
        (256 + 2 * texts + data * 3 / 2) as u32
    }
}

/// Messages of one channel for the users of one shard.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Push {
    /// The channel that is told when the push is accepted, and its number of it.
    pub reply_to: Address<ChannelRef>,
    pub number: u64,
    #[serde(with = "wukong_base::shared")]
    pub uids: Arc<[Text]>,
    #[serde(with = "wukong_base::shared")]
    pub deliveries: Deliveries,
}

/// Messages of one push, in seq order.
pub type Deliveries = SmallVec<[Arc<Delivery>; 1]>;
