//! What the server tells back ends and asks of them, and what operators ask about that (docs/guide/hooks.md). The core decides what is owed to
//! whom and when it is tried again; the shell makes each call once, and says how it ended.

use alloc::boxed::Box;
use alloc::vec::Vec;
use bytes::Bytes;
use core::time::Duration;
use serde::{Deserialize, Serialize};
use wukong_base::ids::{ChannelKey, ConnRef, DeadLetterId, Feed, Receiver, ShardId, SlotId};
use wukong_proto::{Flags, ReasonCode, Setting, Text};
use wukong_store::Record;
use wukong_store::hooks::{DeadLetter, EndedStream, OfflineRecipient, StatusLine};

/// A call to the outside, answered by one [`HookResult`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HookCall {
    pub to: Receiver,
    /// After this time the call has failed, and the shell may give it up.
    pub timeout: Duration,
    pub payload: HookPayload,
}

/// What a call is about.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HookPayload {
    /// These happened: at least one, all of the feed's kind, in order for each channel or user. Answer: `Accepted`.
    Notify { feed: Feed, items: Vec<HookItem> },
    /// May this message be sent? Answer: `Allowed` or `Denied`.
    CheckSend(Box<SendCheck>),
    /// May this device log in? Answer: `LoggedIn` or `Denied`.
    CheckToken(Box<TokenCheck>),
}

/// One thing that a receiver is told. Channels are in stored form.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HookItem {
    Stored {
        channel: ChannelKey,
        record: Record,
    },
    /// `to` is not empty, and the sender is not among them. A message that is not stored has seq 0.
    Offline {
        channel: ChannelKey,
        record: Record,
        to: Vec<OfflineRecipient>,
    },
    Status {
        uid: Text,
        line: StatusLine,
    },
    Stream(Box<EndedStream>),
}

/// A message that its sender may send as far as the server knows, and that is not stored yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SendCheck {
    /// The id that it will have.
    pub message_id: i64,
    pub from_uid: Text,
    /// As the sender named it.
    pub channel_id: Text,
    pub channel_type: u8,
    pub flags: Flags,
    pub setting: Setting,
    pub client_msg_no: Text,
    pub topic: Text,
    /// As the checker before left it.
    pub payload: Bytes,
    /// `None`: a back end sent it, or the connection was kicked meanwhile.
    pub device: Option<SendingDevice>,
}

/// Where a SEND came from.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SendingDevice {
    pub conn: ConnRef,
    pub id: Text,
    pub flag: u8,
    /// 0 slave, 1 master.
    pub level: u8,
}

/// What a CONNECT says.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenCheck {
    pub uid: Text,
    pub token: Text,
    pub device_id: Text,
    pub device_flag: u8,
}

/// How a call ended. An answer that does not fit its call counts as `Failed`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HookResult {
    /// The receiver has all items.
    Accepted,
    /// The message may be sent, with this payload if there is one.
    Allowed(Option<Bytes>),
    /// No: a SENDACK has this reason, a CONNACK always `AUTH_FAIL`.
    Denied(ReasonCode),
    /// The token is right, for a device of this level: 0 slave, 1 master.
    LoggedIn { level: u8 },
    /// An error, a broken connection, or no answer: what the call carried may be to blame. The text is for operators.
    Failed(Text),
    /// Nobody looked at the call: there was no connection, or the receiver said that it is busy.
    Unavailable(Text),
}

/// What operators ask about hooks. Answer: `Done`, unless another one is named.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HookRequest {
    /// Answer: [`HookReport::State`].
    State {
        shard: ShardId,
    },
    /// A slot's dead letters behind `after`, oldest first; none: that was all. Answer: [`HookReport::DeadLetters`].
    DeadLetters {
        slot: SlotId,
        after: Option<DeadLetterId>,
    },
    /// Answer: [`HookReport::DeadLetter`]. Here and below, an id that is no letter's is `Refusal::Invalid`.
    DeadLetter(DeadLetterId),
    /// It is owed again, with a new horizon.
    Retry(DeadLetterId),
    Drop(DeadLetterId),
    /// Channels of a slot that have a log, behind `after`; none: that was all. Answer: `ApiResponse::Channels`.
    Channels {
        slot: SlotId,
        after: Option<ChannelKey>,
    },
    /// Everything that the channel has now is owed once more to this receiver of stored messages, beside what else is.
    Replay {
        to: Receiver,
        channel: ChannelKey,
    },
}

/// Answers to [`HookRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HookReport {
    State {
        feeds: Vec<FeedState>,
        interceptors: Vec<InterceptorState>,
    },
    DeadLetters(Vec<(DeadLetterId, DeadLetter)>),
    /// With what the receiver was to be told, as far as it can be read.
    DeadLetter(DeadLetter, Vec<HookItem>),
}

/// How a feed does at one shard. Counts are since the process began.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FeedState {
    pub feed: Feed,
    /// Items that are owed, as far as memory knows them; `more`: the disk may know of others.
    pub pending: u64,
    pub more: bool,
    pub counts: FeedCounts,
    /// Why the last call failed; empty if it did not.
    pub error: Text,
}

/// What became of the calls and items of a feed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FeedCounts {
    pub calls: u64,
    pub failed_calls: u64,
    /// Items.
    pub accepted: u64,
    pub dead_lettered: u64,
    /// Items that were in memory only and could not be told in time, and status lines that later ones pushed out.
    pub lost: u64,
}

/// How a checker does at one shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InterceptorState {
    pub receiver: Receiver,
    /// Its circuit breaker is open: it is asked only now and then.
    pub breaker_open: bool,
    pub allowed: u64,
    pub denied: u64,
    /// Messages of which it said nothing, asked or not.
    pub unanswered: u64,
    /// Why the last call failed; empty if it did not.
    pub error: Text,
}
