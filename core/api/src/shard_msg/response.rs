//! Responses to work messages and to requests.
//!
//! A response uses no credit (backpressure) and is never rejected, because the number of work messages and requests is
//! already bounded.
//!
//! The *owner* is the shard that holds a client's connection. The *user authority* is the shard that leads a user's
//! slot. A *push* is a batch of chat messages that a channel sends to the user authority of the recipients.

use super::{ChannelRef, OutboxPartId, ReadResponse, Reader, SendOutcome};
use crate::api::{ApiResponse, EventResponse, OnlineDevice};
use alloc::boxed::Box;
use alloc::vec::Vec;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use wukong_base::error::{LoginError, Refusal};
use wukong_base::ids::{CallId, ChannelKey, ConnId, ConnRef, ShardAddr, SlotId};
use wukong_proto::{ReasonCode, Text};
use wukong_store::access::Contact;
use wukong_store::presence::LoginSeq;
use wukong_store::tables::Outcome;

/// A response for the sender of a [`Work`](super::Work) message or a [`ShardRequest`](super::ShardRequest).
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum ShardResponse {
    /// The response to `Work::Connect`.
    Connected {
        /// The connection that sent the CONNECT.
        conn: ConnRef,
        /// The result of the login.
        verdict: ConnectVerdict,
    },
    /// The response to `ShardRequest::SendBan`.
    SendBan {
        /// The requesting connection.
        conn: ConnId,
        /// Whether the user is banned from sending, or `None` if the lookup failed.
        banned: Option<bool>,
        /// `true` if no leader served the lookup, so that it should be repeated.
        retry_later: bool,
    },
    /// The response to a forwarded SEND, which the owner has buffered for retries. It echoes the ids of the
    /// [`Forward`](super::Forward).
    Forwarded {
        /// The owner's id for the send window: its buffer of the unacknowledged SENDs from one user to one channel.
        window: u64,
        /// The attempt that this response belongs to.
        attempt: u32,
        /// The position of the SEND within the attempt.
        position: u64,
        /// The outcome of the SEND.
        outcome: SendOutcome,
    },
    /// The response to a SEND that has no [`Forward`](super::Forward). The owner builds the SENDACK from it.
    SendAck {
        /// The connection that sent the message.
        conn: ConnRef,
        /// The message id that was assigned when the SEND was decoded. The owner uses it to find the SEND that waits
        /// for this response.
        ack_id: i64,
        /// The id of the stored message. It differs from `ack_id` if the SEND was a duplicate.
        message_id: i64,
        /// The seq of the message, or 0 if it was not stored.
        seq: u64,
        /// The result code for the client.
        reason: ReasonCode,
    },
    /// The response to `Work::Push`.
    PushAck(Box<super::PushAck>),
    /// The response to `ShardRequest::Intercept`.
    Intercepted {
        /// The requester.
        requester: super::CheckRequester,
        /// The id of the checked message.
        message_id: i64,
        /// The payload to send, which interceptors may have changed, or the reason for the rejection.
        payload: Box<Result<Bytes, ReasonCode>>,
        /// `true` if the message was rejected unchecked, because the queue was full.
        retry_later: bool,
    },
    /// The response to `ShardRequest::Token`.
    Token {
        /// The id of the pending login.
        auth: u64,
        /// The device level (0 slave, 1 master) if the token is valid. Otherwise, the verdict with which the CONNECT
        /// fails.
        level: Result<u8, ConnectVerdict>,
    },
    /// The response to `ShardRequest::Membership`.
    Membership {
        /// The requesting channel.
        channel: ChannelRef,
        /// The participant.
        uid: Text,
        /// Whether the membership row is known to be committed.
        recorded: bool,
    },
    /// The response to `ShardRequest::Memberships`.
    Memberships {
        /// The outbox part that was requested.
        part_id: OutboxPartId,
        /// Whether the membership rows are known to be committed.
        recorded: bool,
    },
    /// The response to `ShardRequest::ContactCheck`.
    ContactCheck {
        /// The requester.
        requester: super::CheckRequester,
        /// The sender that was looked up.
        sender: Text,
        /// The result of the lookup.
        metadata: ContactMetadata,
    },
    /// The response to `ShardRequest::Invalidate`.
    Invalidated {
        /// The id of the API call that waits for the invalidation, or 0.
        call: u64,
        /// The shard that has invalidated its cache.
        from: ShardAddr,
        /// A digest of the stores with which that shard may share a lease. `None` if they may include a retired store.
        lease_scope: Option<u32>,
    },
    /// The response to `ShardRequest::Lease`: the lease is granted.
    Lease {
        /// The granting shard.
        from: ShardAddr,
        /// The requester's clock reading from the request. It is a `u64` because an `Instant` would be converted to the
        /// other node's clock.
        sent_at: u64,
    },
    /// The response to `ShardRequest::Online`.
    Online {
        /// The id of the requesting call.
        call: u64,
        /// One entry per connection of the requested users.
        devices: Result<Vec<OnlineDevice>, Refusal>,
    },
    /// The response to `ShardRequest::Read`.
    Read {
        /// The requester of the read.
        reader: Reader,
        /// The result of the read.
        response: Box<ReadResponse>,
    },
    /// The response to `ShardRequest::Heads`.
    Heads {
        /// The responding shard.
        from: ShardAddr,
        /// The end of each log, paired with the read id from the request. `None` means that the channel is not quiesced
        /// (idle, with its timers stopped) on the responder, or that its state could not be read.
        ends: Vec<(u64, Option<QuiescedEnd>)>,
    },
    /// The response to `ShardRequest::Event`.
    Event {
        /// The id of the requesting call.
        call: u64,
        /// The outcome of the event.
        result: Box<Result<EventResponse, Refusal>>,
    },
    /// The response to `ShardRequest::Call`.
    Call {
        /// The id of the original call.
        call: CallId,
        /// The response for the API caller.
        response: Box<ApiResponse>,
    },
    /// The response to `ShardRequest::Propose`.
    Proposed {
        /// The id of the requesting call.
        call: u64,
        /// The outcome of the command.
        outcome: Box<Outcome>,
    },
    /// The response to `ShardRequest::Dirty`.
    Dirty {
        /// The responding shard.
        from: ShardAddr,
        /// The slot whose channels are listed.
        slot: SlotId,
        /// One page of the channels that are dirty on the responder, which means that they may have unfinished work.
        channels: Vec<ChannelKey>,
        /// Whether another page follows.
        more: bool,
    },
    /// Reports that a forwarded SEND has passed all checks and limits, and only waits to be stored. `Forwarded` follows
    /// with the outcome. Sent only if the [`Forward`](super::Forward) requests it.
    Admitted {
        /// The owner's id for the send window.
        window: u64,
        /// The attempt that this response belongs to.
        attempt: u32,
        /// The position of the SEND within the attempt.
        position: u64,
    },
    /// The response to `ShardRequest::Watch`.
    Watch {
        /// The id of the requesting watcher.
        watcher: u64,
        /// The result of the request.
        response: Box<super::watch::WatchResponse>,
    },
    /// The response to `ShardRequest::Unchanged`.
    Unchanged {
        /// The number of the API call.
        call: u64,
        /// The ids of the probes whose channels have certainly not changed.
        ids: Vec<u32>,
    },
    /// The response to `ShardRequest::Reads`.
    Reads {
        /// The requester's number for the batch.
        batch: u64,
        /// The result of each read, in request order. Missing results count as unserved.
        results: Vec<super::BatchedResult>,
    },
    /// The response to `ShardRequest::Subcall`.
    Subcall {
        /// The parent call.
        parent: super::CallPart,
        /// The response to the subcall's request.
        response: Box<ApiResponse>,
    },
    /// The response to the `ShardRequest::ContactCheck` of a channel if the directory does not know the recipient.
    /// Needs feature level 2.
    UnknownRecipient {
        /// The requester.
        channel: super::ChannelRef,
    },
}

/// The user authority's decision about a CONNECT.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ConnectVerdict {
    /// The login succeeded.
    Accepted {
        /// The device level: 0 slave, 1 master.
        level: u8,
        /// The position of the login among all logins of the slot.
        login_seq: LoginSeq,
        /// The slot's applied index at the login. Only later entries revoke the connection.
        applied_index: u64,
        /// Whether the user is banned from sending, or `None` if the login did not read the user's stored settings.
        send_ban: Option<bool>,
    },
    /// The login was rejected for this reason.
    Refused(LoginError),
    /// A transient fault prevented a decision. The owner repeats the login while there is time.
    Unavailable,
}

/// The end of the log on one replica of a quiesced (idle) channel.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuiescedEnd {
    /// The channel generation that the log belongs to.
    pub generation: u64,
    /// The last seq in the log.
    pub last: u64,
}

/// The recipient's settings that decide whether a sender may write to the recipient (semantics 4.6.4).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContactMetadata {
    /// Whether the sender is on the recipient's deny list.
    pub denied: bool,
    /// Whether the sender is on the recipient's allow list.
    pub allowed: bool,
    /// Whether the recipient accepts senders who are not on the allow list.
    pub allow_stranger: bool,
    /// Whether the recipient accepts only senders on the allow list. If `true`, this overrides `allow_stranger` and the
    /// server-wide setting for allow lists.
    pub whitelist_only: bool,
    /// Whether the recipient has neither flags nor lists and is not unknown, so that the result holds for every sender.
    pub has_no_record: bool,
    /// The `cache_version` of the request.
    pub cache_version: u32,
    /// Whether the lookup failed because of a storage error.
    pub unreadable: bool,
    /// Whether the slot could not serve the request yet, so that a retry may succeed.
    pub retry_later: bool,
    /// Whether the recipient is banned.
    pub ban: bool,
    /// Whether the recipient is forbidden to send.
    pub send_ban: bool,
    /// The `is_ban_check` of the request.
    pub is_ban_check: bool,
    /// Whether the `invitations` of the request were refused. Nothing was looked up in that case.
    pub is_rate_limited: bool,
}

impl ContactMetadata {
    /// Returns how the recipient treats the sender.
    #[must_use]
    pub const fn contact(&self) -> Contact {
        match self {
            Self { denied: true, .. } => Contact::Denied,
            Self { allowed: false, whitelist_only: true, .. } => Contact::NotAllowed,
            Self { allowed: false, allow_stranger: false, .. } => Contact::Unlisted,
            _ => Contact::Allowed,
        }
    }

    /// Returns the reason with which the recipient's own messages are rejected, or `None` if that user may send.
    #[must_use]
    pub fn ban_reason(&self) -> Option<ReasonCode> {
        self.ban.then_some(ReasonCode::BAN).or(self.send_ban.then_some(ReasonCode::SEND_BAN))
    }
}
