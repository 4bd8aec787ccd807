//! Work messages, which carry logins and chat messages from one processing stage to the next.
//!
//! Each work message consumes *credit* of its target shard, which provides backpressure. The target returns the
//! credit after it has processed the message.
//!
//! The *owner* is the shard that holds a client's connection. The *user authority* and the *channel authority* are the
//! shards that lead the slot of a user or of a channel. A channel id in *stored form* is the same for all users, for
//! example `bob@alice` for a person channel.

use super::{Delivery, Forward, Push};
use crate::api::hooks::SendingDevice;
use crate::config::TokenSource;
use crate::limits;
use alloc::boxed::Box;
use alloc::sync::Arc;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use wukong_base::ids::{ChannelKey, ConnRef, Epoch, SlotId};
use wukong_base::time::{Instant, WallTime};
use wukong_base::timeline::{Snippet, StepKind, TimelineStep};
use wukong_proto::{Flags, Setting, Text};
use wukong_store::Record;
use wukong_store::record::{Extras, ImportSource};

/// The processing stage that a work message belongs to.
///
/// Each class has its own credits, and a stage waits only for the credits of a later stage. Shards therefore cannot
/// deadlock when their queues are full.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[repr(u8)]
pub enum WorkClass {
    /// Logins, from the owner to the user authority.
    Admit,
    /// SENDs, from the owner to the channel authority.
    Route,
    /// Pushes, from the channel authority to the user authority of the recipients.
    Push,
    /// Deliveries, from the user authority to the owner.
    Deliver,
}

impl WorkClass {
    /// All classes, in stage order.
    pub const ALL: [Self; 4] = [Self::Admit, Self::Route, Self::Push, Self::Deliver];
}

/// A shard message that consumes credit.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Work {
    /// A login, sent by the owner to the user authority.
    Connect(Box<ConnectEvent>),
    /// A SEND, sent by the owner to the channel authority.
    ChannelSend(Box<SendEvent>),
    /// New messages for some users, sent by the channel authority to the user authority.
    Push(Box<Push>),
    /// One RECV for a connection, sent by the user authority to the owner.
    Deliver {
        /// The receiving connection.
        conn: ConnRef,
        /// The message to deliver.
        #[serde(with = "wukong_base::shared")]
        delivery: Arc<Delivery>,
        /// The slot of the connection's user.
        slot: SlotId,
        /// The epoch in which the sender leads `slot`.
        epoch: Epoch,
    },
}

impl Work {
    /// Returns the class whose credit this message consumes.
    #[must_use]
    pub const fn class(&self) -> WorkClass {
        match self {
            Self::Connect(_) => WorkClass::Admit,
            Self::ChannelSend(_) => WorkClass::Route,
            Self::Push(_) => WorkClass::Push,
            Self::Deliver { .. } => WorkClass::Deliver,
        }
    }
}

/// The fields of a CONNECT frame that the user authority needs.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ConnectEvent {
    /// The connection that wants to log in.
    pub conn: ConnRef,
    /// The user to log in as.
    pub uid: Text,
    /// The token that the client presented.
    pub token: Text,
    /// The id that the client chose for its device.
    pub device_id: Text,
    /// The device type: 0 app, 1 web, 2 PC.
    pub device_flag: u8,
    /// How the connection's node checks tokens. It can differ from the setting of the user authority during a rolling
    /// restart.
    pub token_source: TokenSource,
}

/// A SEND that is being processed.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SendEvent {
    /// The connection or API call that sent the message and receives the ack.
    pub conn: ConnRef,
    /// The message id, assigned when the SEND was decoded. It is also the key of the pending ack.
    pub message_id: i64,
    /// The deadline of the SEND. All processing stages share it, so each stage has only the time that remains
    /// (docs/internals/architecture.md).
    pub deadline: Instant,
    /// The sender.
    pub from_uid: Text,
    /// The channel id, as the client sent it.
    pub channel_id: Text,
    /// The channel type.
    pub channel_type: u8,
    /// The channel in stored form. `None` until validation sets it.
    pub channel: Option<ChannelKey>,
    /// The header flags, such as `no_persist` and `sync_once`.
    pub flags: Flags,
    /// The setting bits of the SEND frame.
    pub setting: Setting,
    /// The client's sequence number, which the SENDACK echoes.
    pub client_seq: u32,
    /// The sender's deduplication key.
    pub client_msg_no: Text,
    /// The stream number from the SEND frame. May be empty.
    pub stream_no: Text,
    /// The lifetime of the message in seconds. 0 means that it never expires.
    pub expire: u32,
    /// The topic of the message. May be empty.
    pub topic: Text,
    /// The message body, already decrypted.
    pub payload: Bytes,
    /// Whether the message is sent as the *system device* (semantics 1.11). This is the case for a message from the
    /// API, unless the API call asks for the same checks as for a client's SEND.
    pub system: bool,
    /// Rarely used fields, such as the audience (the only users who may see the message). `None` if all have their
    /// default values.
    #[serde(with = "wukong_base::shared")]
    pub extras: Option<Arc<Extras>>,
    /// The sending device. It is set only if interceptors (hooks that check messages) are configured.
    pub device: Option<Box<SendingDevice>>,
    /// The id of this attempt to forward the SEND. `None` until the owner forwards it.
    pub forward: Option<Forward>,
}

impl SendEvent {
    /// Returns the metadata that an imported message had on its previous server, or `None` if there is none.
    #[must_use]
    pub fn import_source(&self) -> Option<&ImportSource> {
        self.extras.as_ref()?.original.as_deref()
    }

    /// Returns whether the message is a [notice](wukong_proto::notices).
    #[must_use]
    pub fn is_notice(&self) -> bool {
        self.system
            && wukong_store::tables::members::notices::notice_index(&self.from_uid, &self.client_msg_no).is_some()
    }

    /// Returns the approximate size in bytes. The same estimate is used for the queued SEND and for its log entry.
    #[must_use]
    pub fn size(&self) -> usize {
        self.payload.len() + self.extras.as_ref().map_or(0, |e| e.size()) + limits::ENTRY_OVERHEAD
    }

    /// Returns the first step of the message's timeline, the diagnostic record of its path through the server.
    #[must_use]
    pub fn timeline_step(&self) -> TimelineStep<'_> {
        let kind = StepKind::Sent { channel_id: Snippet::from(&self.channel_id), channel_type: self.channel_type };
        TimelineStep {
            message_id: self.message_id,
            client_msg_no: Snippet::from(&self.client_msg_no),
            ..TimelineStep::for_user(&self.from_uid, kind)
        }
    }

    /// Builds the [`Record`] to store, without a seq (the message's sequence number in its channel). `steady_ms` is the
    /// current time in milliseconds on the steady clock, which never goes back even if the wall clock does.
    ///
    /// Moves the payload, the extras and the text fields out of `self`. `from_uid` is cloned instead, because the ack
    /// still needs it.
    #[must_use]
    pub fn take_record(&mut self, now: WallTime, steady_ms: u64) -> Record {
        use core::mem::take;
        let drift_ms = (steady_ms as i64).wrapping_sub(now.0 as i64);
        let is_imported = self.extras.as_ref().is_some_and(|extras| extras.imported);
        let mut record = Record {
            message_id: self.message_id,
            timestamp_ms: now.0,
            drift_ms: if drift_ms.unsigned_abs() > limits::CLOCK_ROUNDING_MS { drift_ms } else { 0 },
            flags: self.flags,
            setting: self.setting,
            by_backend: self.system && !is_imported,
            is_silent: !self.flags.red_dot() && !is_imported,
            client_seq: self.client_seq,
            expire: self.expire,
            from_uid: self.from_uid.clone(),
            client_msg_no: take(&mut self.client_msg_no),
            topic: take(&mut self.topic),
            stream_no: take(&mut self.stream_no),
            extras: self.extras.take(),
            payload: take(&mut self.payload),
            ..Record::default()
        };
        // The ids of a node stay ahead after its clock was ahead. Any drift keeps their time out of the order key.
        if record.drift_ms == 0 && record.id_time_ms() > steady_ms.saturating_add(limits::CLOCK_ROUNDING_MS) {
            record.drift_ms = 1;
        }
        record
    }
}
