//! Rows that say what is owed to receivers (docs/hooks.md). They are tables of the slots, so whoever leads a slot next has them.

use super::events::Status;
use crate::ids::{ChannelKey, ConnRef, Feed};
use alloc::boxed::Box;
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_proto::Text;

/// Items that are owed to one feed, in order: those of the places `told + 1` to `owed`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Debt {
    pub feed: Feed,
    pub told: u64,
    pub owed: u64,
    /// Steady milliseconds. No horizon begins before this.
    pub since_ms: u64,
    pub subject: Subject,
}

/// What the places of a debt stand for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Subject {
    /// Seqs of this log; generation 0 is whichever the channel has. `absent`, of an `Offline` feed: who was not online for them.
    Log { channel: ChannelKey, generation: u64, absent: Vec<Absent> },
    /// One line for each place.
    Status { uid: Text, lines: Vec<StatusLine> },
    /// Its only place.
    Stream(Box<EndedStream>),
}

/// A recipient who does not count as online.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Absent {
    pub uid: Text,
    /// Device flags of the connections that they have all the same, ascending, each once.
    pub devices: Vec<u8>,
}

/// A connection came or went (semantics 3.5).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StatusLine {
    pub conn: ConnRef,
    pub device_flag: u8,
    pub online: bool,
    /// Connections after the change: of that flag, and of the user.
    pub of_flag: u8,
    pub of_user: u8,
}

/// A lane of a message that has come to its end.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EndedStream {
    /// Stored form.
    pub channel: ChannelKey,
    pub from_uid: Text,
    pub message_id: i64,
    pub client_msg_no: Text,
    pub event_key: Text,
    pub status: Status,
    /// JSON: what its deltas added up to, as `/message/eventsync` has it. May be empty.
    pub snapshot: Bytes,
}

/// What is not tried any more until an operator says so.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeadLetter {
    pub debt: Debt,
    pub cause: Cause,
    /// Wall time, milliseconds.
    pub at_ms: u64,
    /// How the last try ended.
    pub error: Text,
}

/// Why something became a dead letter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// It failed alone again and again, while the receiver accepted other things.
    Rejected,
    Horizon,
    /// The message is damaged on disk.
    Unreadable,
}
