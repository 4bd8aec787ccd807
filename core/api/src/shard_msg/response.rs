//! Answers to work and to questions. They travel on the credit of the work, or on the question, and are never refused.

use super::{ChannelRef, Deliveries, OutboxPartId, ReadResponse, Reader, SendOutcome};
use crate::api::{ApiResponse, EventResponse, OnlineDevice};
use alloc::boxed::Box;
use alloc::vec::Vec;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use wukong_base::error::{LoginError, Refusal};
use wukong_base::ids::{CallId, ChannelKey, ConnId, ConnRef, Feed, ShardAddr, SlotId};
use wukong_proto::{ReasonCode, Text};
use wukong_store::hooks::OfflineRecipient;
use wukong_store::presence::LoginSeq;
use wukong_store::tables::Outcome;

/// For whoever sent the work or asked the question.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum ShardResponse {
    /// To CONNECT.
    Connected {
        conn: ConnRef,
        verdict: ConnectVerdict,
    },
    /// None: nobody could say.
    SendBan {
        conn: ConnId,
        banned: Option<bool>,
    },
    /// To a SEND that its owner keeps.
    Forwarded {
        window: u64,
        attempt: u32,
        position: u64,
        outcome: SendOutcome,
    },
    /// To SEND. `ack_id` is the id given at decode; `message_id` the stored one.
    SendAck {
        conn: ConnRef,
        ack_id: i64,
        message_id: i64,
        seq: u64,
        reason: ReasonCode,
    },
    /// The push queues took the push of this number.
    PushAccepted {
        channel: ChannelRef,
        number: u64,
        offline: Option<Box<OfflineRecipients>>,
    },
    /// The same in a cluster, or why not.
    PushAck(Box<super::PushAck>),
    /// The payload with which a message may be sent, or why it may not.
    Intercepted {
        channel: ChannelRef,
        message_id: i64,
        payload: Box<Result<Bytes, ReasonCode>>,
    },
    /// The level of a device whose token is right.
    Token {
        auth: u64,
        level: Result<u8, ConnectVerdict>,
    },
    /// Whether the membership row is known to be committed.
    Membership {
        channel: ChannelRef,
        uid: Text,
        recorded: bool,
    },
    /// Whether they are.
    Memberships {
        part_id: OutboxPartId,
        recorded: bool,
    },
    ContactCheck {
        channel: ChannelRef,
        sender: Text,
        metadata: ContactMetadata,
    },
    Invalidated {
        call: u64,
        from: ShardAddr,
    },
    /// `sent` is the asker's own clock, which comes back unchanged.
    Lease {
        from: ShardAddr,
        sent_at: u64,
    },
    Online {
        call: u64,
        devices: Result<Vec<OnlineDevice>, Refusal>,
    },
    Read {
        reader: Reader,
        response: Box<ReadResponse>,
    },
    /// By the tickets of the question. None: it is not settled here, or that could not be found out.
    Heads {
        from: ShardAddr,
        ends: Vec<(u64, Option<QuiescedEnd>)>,
    },
    Event {
        call: u64,
        result: Box<Result<EventResponse, Refusal>>,
    },
    Call {
        call: CallId,
        response: Box<ApiResponse>,
    },
    Proposed {
        call: u64,
        outcome: Box<Outcome>,
    },
    Deleted {
        call: u64,
        result: Result<(), Refusal>,
    },
    /// A page of the channels that are dirty at the shard `by`, and whether another one follows.
    Dirty {
        from: ShardAddr,
        slot: SlotId,
        channels: Vec<ChannelKey>,
        more: bool,
    },
}

/// Who was not online for the messages of a push, as each feed counts that.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct OfflineRecipients {
    #[serde(with = "wukong_base::shared")]
    pub deliveries: Deliveries,
    pub recipients: Vec<(Feed, OfflineRecipient)>,
}

impl OfflineRecipients {
    /// Adds what another authority says of the same push.
    pub fn merge(merged: &mut Option<Box<Self>>, other: Option<Box<Self>>) {
        match (merged, other) {
            (Some(merged), Some(mut other)) => merged.recipients.append(&mut other.recipients),
            (merged @ None, more) => *merged = more,
            (Some(_), None) => {}
        }
    }
}

/// What the user authority says to a CONNECT.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ConnectVerdict {
    Accepted {
        level: u8,
        login_seq: LoginSeq,
        /// None: the user's record was not read.
        send_ban: Option<bool>,
    },
    Refused(LoginError),
    /// A transient fault: close without CONNACK.
    Unavailable,
}

/// Where the log of a settled replica ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuiescedEnd {
    pub generation: u64,
    pub last: u64,
}

/// What a person's lists say of somebody who writes to them (semantics 4.6.4).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContactMetadata {
    pub denied: bool,
    pub allowed: bool,
    pub allow_stranger: bool,
    pub whitelist_only: bool,
    pub cache_version: u32,
    /// The store could not say.
    pub unreadable: bool,
    /// The slot does not serve yet: worth asking again.
    pub retry_later: bool,
}
