//! Hook calls from a shard to external receivers, and administrative requests about hooks (docs/guide/hooks.md).
//!
//! A *receiver* is a webhook, a plugin or the search index. A *feed* delivers one kind of event to one receiver, and
//! each event is an *item*. The core tracks the pending items in *hook tasks* and decides when to retry. When the core
//! stops retrying some items, it stores them as a *dead letter*. An *interceptor* is a receiver that can reject a
//! message or a login.
//!
//! The runtime makes each call once and reports the result.
//!
//! A channel id in *client form* is the id as a user writes it, for example the other user's uid. The *stored form* is
//! the same for all users, for example `bob@alice`.

use super::spec::{CheckResult, Validate, check_cursor, invalid};
use crate::limits;
use alloc::boxed::Box;
use alloc::vec::Vec;
use bytes::Bytes;
use core::time::Duration;
use serde::{Deserialize, Serialize};
use wukong_base::ids::{ChannelKey, ConnRef, DeadLetterId, Feed, Receiver, ShardId, SlotId};
use wukong_proto::{Flags, ReasonCode, Setting, Text};
use wukong_store::Record;
use wukong_store::hooks::{DeadLetter, EndedStream, MemberChange, OfflineRecipient, StatusLine};
use wukong_store::reports::ReportEvent;

/// One call to a receiver. The runtime completes it with one [`HookResult`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct HookCall {
    /// The hook receiver to call.
    pub to: Receiver,
    /// The time after which the call counts as failed. The runtime may then cancel it.
    pub timeout: Duration,
    /// The notification or check to send.
    pub payload: HookPayload,
}

/// The content of a hook call.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub enum HookPayload {
    /// Notifies the receiver of events. The expected result is [`HookResult::Accepted`].
    Notify {
        /// The feed that the items belong to.
        feed: Feed,
        /// The items to deliver, at least one. All are of the feed's kind. Items of the same channel or user are in the
        /// order in which they occurred.
        items: Vec<HookItem>,
    },
    /// Checks whether a message may be sent. The expected result is [`HookResult::Allowed`] or [`HookResult::Denied`].
    CheckSend(Box<SendCheck>),
    /// Checks whether a device may log in. The expected result is [`HookResult::LoggedIn`] or [`HookResult::Denied`].
    CheckToken(Box<TokenCheck>),
}

/// One event that a feed delivers to its receiver.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HookItem {
    /// A message was stored. In a feed of the kind `Updated`, the message was edited or recalled.
    Stored {
        /// The message's channel, in stored form.
        channel: ChannelKey,
        /// The generation of the channel's log.
        generation: u64,
        /// The message, with its current content.
        record: Record,
    },
    /// Some recipients of a message were offline.
    Offline {
        /// The message's channel, in stored form.
        channel: ChannelKey,
        /// The message. Its seq is 0 if the message is not stored (`no_persist`).
        record: Record,
        /// The offline recipients. The list is never empty and never includes the sender.
        to: Vec<OfflineRecipient>,
    },
    /// A connection of a user went online or offline.
    Status {
        /// The user whose status changed.
        uid: Text,
        /// The details of the change.
        line: StatusLine,
    },
    /// A lane of a message ended. A lane is one stream of updates to the message, such as the text of a bot's reply.
    Stream(Box<EndedStream>),
    /// The members of a group or their roles changed.
    Members(Box<MemberChange>),
    /// A user reported a message or another user.
    Report(Box<ReportEvent>),
}

/// A message for an interceptor to check. It has passed the server's own checks but is not stored yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SendCheck {
    /// The id that the message will have.
    pub message_id: i64,
    /// The sender.
    pub from_uid: Text,
    /// The channel id, in client form as the sender wrote it.
    pub channel_id: Text,
    /// The channel type.
    pub channel_type: u8,
    /// The header flags of the message.
    pub flags: Flags,
    /// The setting bits of the message.
    pub setting: Setting,
    /// The sender's deduplication key.
    pub client_msg_no: Text,
    /// The topic of the message. May be empty.
    pub topic: Text,
    /// The payload, including any change by previous interceptors.
    pub payload: Bytes,
    /// The sending device. `None` if a backend sent the message, or if the connection was kicked after the SEND
    /// arrived.
    pub device: Option<SendingDevice>,
}

/// The device from which a SEND came.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SendingDevice {
    /// The connection on which the SEND arrived.
    pub conn: ConnRef,
    /// The device id from the CONNECT frame.
    pub id: Text,
    /// The device type: 0 app, 1 web, 2 PC.
    pub flag: u8,
    /// The device level: 0 slave, 1 master.
    pub level: u8,
}

/// The credentials from a CONNECT frame, for an external token check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenCheck {
    /// The user who wants to log in.
    pub uid: Text,
    /// The token that the client presented.
    pub token: Text,
    /// The id that the client chose for its device.
    pub device_id: Text,
    /// The device type: 0 app, 1 web, 2 PC.
    pub device_flag: u8,
}

/// The result of a hook call. A result that does not match the kind of call is treated as [`Self::Failed`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HookResult {
    /// The receiver accepted all items.
    Accepted,
    /// The message may be sent. `Some` replaces its payload.
    Allowed(Option<Bytes>),
    /// The message or login is rejected. For a message, the SENDACK carries this reason. For a login, the reason is
    /// ignored and the CONNACK carries `AUTH_FAIL`.
    Denied(ReasonCode),
    /// The token is valid.
    LoggedIn {
        /// The level of the device: 0 slave, 1 master.
        level: u8,
    },
    /// The call ended with an error, a broken connection or a timeout. Unlike with `Unavailable`, the content of the
    /// call may have caused the failure. The text describes the error for operators.
    Failed(Text),
    /// The receiver did not process the call: there was no connection, or the receiver reported that it is busy. The
    /// text describes the error for operators.
    Unavailable(Text),
    /// The token is a correctly signed JWT for the user, with these claims.
    Jwt(Box<super::auth::JwtClaims>),
    /// The token is not a valid JWT for the user.
    InvalidJwt(wukong_base::error::JwtError),
}

/// Reads the state of one shard's feeds and interceptors.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadHookState {
    /// The local shard to query.
    pub shard: ShardId,
}

impl Validate for ReadHookState {
    fn check(&self) -> CheckResult {
        Ok(())
    }
}

/// The state of one shard's hooks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HookState {
    /// One entry per feed.
    pub feeds: Vec<FeedState>,
    /// One entry per interceptor, including the token check.
    pub interceptors: Vec<InterceptorState>,
}

/// The state of one feed on one shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FeedState {
    /// The feed's receiver and event kind.
    pub feed: Feed,
    /// The number of undelivered items in the hook tasks that are in memory.
    pub pending: u64,
    /// Whether the disk may hold hook tasks that `pending` does not include.
    pub more: bool,
    /// Totals since the process started.
    pub counts: FeedCounts,
    /// The error of the last call, or empty if that call succeeded.
    pub error: Text,
}

/// Counters for the calls and items of one feed, since the process started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FeedCounts {
    /// Calls made to the receiver.
    pub calls: u64,
    /// Calls that failed.
    pub failed_calls: u64,
    /// Items that the receiver accepted.
    pub accepted: u64,
    /// Items that became dead letters.
    pub dead_lettered: u64,
    /// Items that were dropped without becoming dead letters. This happens in two cases:
    ///
    /// - An item that exists only in memory expired, failed or did not fit in the buffer.
    /// - An online status event was dropped from a full hook task to make room for a newer one.
    pub lost: u64,
}

/// The state of one interceptor on one shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InterceptorState {
    /// The receiver that performs the checks.
    pub receiver: Receiver,
    /// Whether the circuit breaker is open because of repeated failures. If so, most checks skip the interceptor, and
    /// only occasional calls test whether it has recovered.
    pub breaker_open: bool,
    /// The number of checks that the interceptor allowed.
    pub allowed: u64,
    /// The number of checks that the interceptor denied.
    pub denied: u64,
    /// The number of checks without a decision, because the call failed or was skipped.
    pub unanswered: u64,
    /// The error of the last call, or empty if that call succeeded.
    pub error: Text,
}

/// Reads one page of a slot's dead letters, oldest first. An empty page marks the end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListDeadLetters {
    /// The slot that stores the dead letters.
    pub slot: SlotId,
    /// The last id of the previous page, or `None` for the first page.
    pub after: Option<DeadLetterId>,
}

impl Validate for ListDeadLetters {
    fn check(&self) -> CheckResult {
        Ok(())
    }
}

/// Reads one dead letter with its items.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadDeadLetter {
    /// The dead letter. An unknown id fails with `Refusal::Invalid`.
    pub id: DeadLetterId,
}

impl Validate for ReadDeadLetter {
    fn check(&self) -> CheckResult {
        Ok(())
    }
}

/// One dead letter with its items.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeadLetterItems {
    /// The stored row.
    pub dead_letter: DeadLetter,
    /// The items. Items that can no longer be read are omitted.
    pub items: Vec<HookItem>,
}

/// Turns a dead letter back into a pending hook task. The task is retried until the feed's `max_retry_age` has passed
/// again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RetryDeadLetter {
    /// The dead letter. An unknown id fails with `Refusal::Invalid`.
    pub id: DeadLetterId,
}

impl Validate for RetryDeadLetter {
    fn check(&self) -> CheckResult {
        Ok(())
    }
}

/// Deletes a dead letter without delivering it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DropDeadLetter {
    /// The dead letter. An unknown id fails with `Refusal::Invalid`.
    pub id: DeadLetterId,
}

impl Validate for DropDeadLetter {
    fn check(&self) -> CheckResult {
        Ok(())
    }
}

/// Reads one page of the channels in a slot that have a log. An empty page marks the end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListChannels {
    /// The slot whose channels are listed.
    pub slot: SlotId,
    /// The last channel of the previous page, or `None` for the first page.
    pub after: Option<ChannelKey>,
}

impl Validate for ListChannels {
    fn check(&self) -> CheckResult {
        self.after.iter().try_for_each(|after| check_cursor(&after.id))
    }
}

/// Delivers all current messages of a channel to a receiver again, in addition to any pending hook tasks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplayChannel {
    /// The receiver. It must have a feed for stored messages.
    pub to: Receiver,
    /// The channel to replay, in stored form.
    pub channel: ChannelKey,
}

impl Validate for ReplayChannel {
    fn check(&self) -> CheckResult {
        if self.channel.id.len() > limits::LINK_CHANNEL_ID_MAX {
            return invalid("channel_id must be at most 255 bytes");
        }
        Ok(())
    }
}
