//! Answers to work and to questions. They travel on the credit of the work, or on the question, and are never refused.

use super::{ChannelRef, OwedPart, ReadAnswer, Reader};
use crate::api::{EventAnswer, OnlineDevice};
use crate::error::{LoginFault, Refusal};
use crate::ids::ConnRef;
use crate::tables::Outcome;
use alloc::boxed::Box;
use alloc::vec::Vec;
use wukong_proto::{ReasonCode, Text};

/// For whoever sent the work or asked the question.
#[derive(Clone, Debug)]
pub enum Answer {
    /// To CONNECT.
    Connected {
        conn: ConnRef,
        verdict: ConnectVerdict,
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
    },
    Probed {
        uid: Text,
        conn: ConnRef,
    },
    /// The membership row is committed.
    Membership {
        channel: ChannelRef,
        uid: Text,
    },
    /// They are committed.
    Memberships(OwedPart),
    Pair {
        channel: ChannelRef,
        sender: Text,
        pair: PairFacts,
    },
    Forgot {
        call: u64,
    },
    Online {
        call: u64,
        devices: Vec<OnlineDevice>,
    },
    Read {
        reader: Reader,
        answer: Box<ReadAnswer>,
    },
    Event {
        call: u64,
        result: Box<Result<EventAnswer, Refusal>>,
    },
    Proposed {
        call: u64,
        outcome: Box<Outcome>,
    },
    Deleted {
        call: u64,
        result: Result<(), Refusal>,
    },
}

/// What the user authority says to a CONNECT.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConnectVerdict {
    Accepted,
    Refused(LoginFault),
    /// A transient fault: close without CONNACK.
    Unavailable,
}

/// What a person's lists say of somebody who writes to them (semantics 4.6.4).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PairFacts {
    pub denied: bool,
    pub allowed: bool,
    pub allow_stranger: bool,
    pub stamp: u32,
    /// The store could not say.
    pub unreadable: bool,
    /// The slot does not serve yet: worth asking again.
    pub later: bool,
}
