//! Answers to work and to questions. They travel on the credit of the work, or on the question, and are never refused.

use super::{ChannelRef, Deliveries, OwedPart, ReadAnswer, Reader, SendOutcome};
use crate::api::{ApiAnswer, EventAnswer, OnlineDevice};
use alloc::boxed::Box;
use alloc::vec::Vec;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use wukong_base::error::{LoginFault, Refusal};
use wukong_base::ids::{CallId, ChannelKey, ConnId, ConnRef, Feed, ShardAddr, SlotId};
use wukong_proto::{ReasonCode, Text};
use wukong_store::hooks::Absent;
use wukong_store::roll::Stamp;
use wukong_store::tables::Outcome;

/// For whoever sent the work or asked the question.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Answer {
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
        series: u64,
        round: u32,
        place: u64,
        outcome: SendOutcome,
    },
    /// To SEND. `owed_id` is the id given at decode; `message_id` the stored one.
    SendAck {
        conn: ConnRef,
        owed_id: i64,
        message_id: i64,
        seq: u64,
        reason: ReasonCode,
    },
    /// The push queues took the push of this number.
    PushAccepted {
        channel: ChannelRef,
        number: u64,
        absences: Option<Box<Absences>>,
    },
    /// The same in a cluster, or why not.
    Pushed(Box<super::Receipt>),
    /// The payload with which a message may be sent, or why it may not.
    Checked {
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
        owed: OwedPart,
        recorded: bool,
    },
    Pair {
        channel: ChannelRef,
        sender: Text,
        pair: PairFacts,
    },
    Forgot {
        call: u64,
        by: ShardAddr,
    },
    /// `sent` is the asker's own clock, which comes back unchanged.
    Lease {
        by: ShardAddr,
        sent: u64,
    },
    Online {
        call: u64,
        devices: Result<Vec<OnlineDevice>, Refusal>,
    },
    Read {
        reader: Reader,
        answer: Box<ReadAnswer>,
    },
    /// By the tickets of the question. None: it is not settled here, or that could not be found out.
    Heads {
        by: ShardAddr,
        ends: Vec<(u64, Option<SettledEnd>)>,
    },
    Event {
        call: u64,
        result: Box<Result<EventAnswer, Refusal>>,
    },
    Call {
        call: CallId,
        answer: Box<ApiAnswer>,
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
        by: ShardAddr,
        slot: SlotId,
        channels: Vec<ChannelKey>,
        more: bool,
    },
}

/// Who was not online for the messages of a push, as each feed counts that.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Absences {
    #[serde(with = "wukong_base::shared")]
    pub deliveries: Deliveries,
    pub who: Vec<(Feed, Absent)>,
}

impl Absences {
    /// Adds what another authority says of the same push.
    pub fn gather(all: &mut Option<Box<Self>>, more: Option<Box<Self>>) {
        match (all, more) {
            (Some(all), Some(mut more)) => all.who.append(&mut more.who),
            (all @ None, more) => *all = more,
            (Some(_), None) => {}
        }
    }
}

/// What the user authority says to a CONNECT.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ConnectVerdict {
    Accepted {
        level: u8,
        stamp: Stamp,
        /// None: the user's record was not read.
        send_ban: Option<bool>,
    },
    Refused(LoginFault),
    /// A transient fault: close without CONNACK.
    Unavailable,
}

/// Where the log of a settled replica ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettledEnd {
    pub generation: u64,
    pub last: u64,
}

/// What a person's lists say of somebody who writes to them (semantics 4.6.4).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PairFacts {
    pub denied: bool,
    pub allowed: bool,
    pub allow_stranger: bool,
    pub whitelist_only: bool,
    pub stamp: u32,
    /// The store could not say.
    pub unreadable: bool,
    /// The slot does not serve yet: worth asking again.
    pub later: bool,
}
