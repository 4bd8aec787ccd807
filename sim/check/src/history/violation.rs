//! Violations of invariants, and the flags for checks that failed when a frame or an API response left a shard.

use super::{ConnIx, IntentIx};
use wukong_proto::Text;

/// A bit set of the checks that failed when a frame or an API response left a shard.
///
/// The simulator compares the message in the frame or response with the original SEND and with its row in the log on
/// disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ViolationFlags(pub u16);

impl ViolationFlags {
    /// The disk has no log row for this channel and seq.
    pub const ABSENT: u16 = 1;
    /// The log row is not synced, so a crash at this moment could lose it.
    pub const NOT_DURABLE: u16 = 1 << 1;
    /// The stored row or the frame does not match the message that was sent.
    pub const ROW_MISMATCH: u16 = 1 << 2;
    /// A participant of the channel has no durable membership row.
    pub const NO_MEMBERSHIP: u16 = 1 << 3;
    /// The signature of the RECV is invalid.
    pub const SIGNATURE: u16 = 1 << 4;
    /// The payload does not decrypt to the expected bytes.
    pub const PAYLOAD: u16 = 1 << 5;
    /// The channel ID is not the one that this recipient should see.
    pub const CHANNEL_ID: u16 = 1 << 6;
    /// The sender's uid is wrong.
    pub const FROM_UID: u16 = 1 << 7;
    /// The timestamp differs from the stored one.
    pub const TIMESTAMP: u16 = 1 << 8;
    /// The header flags are wrong.
    pub const FLAGS: u16 = 1 << 9;
    /// The SENDACK names a `client_msg_no` that the device did not send, or reports success for an invalid SEND.
    pub const UNSOLICITED: u16 = 1 << 10;
    /// The user is not a recipient of the message.
    pub const NOT_FOR_USER: u16 = 1 << 11;

    const NAMES: [&'static str; 12] = [
        "row not found on disk",
        "row not durable",
        "row on disk does not match",
        "a participant has no membership row",
        "wrong signature",
        "payload does not decrypt to what was sent",
        "wrong channel ID for this recipient",
        "wrong sender uid",
        "timestamp differs from the stored one",
        "wrong header flags",
        "response does not match any valid request",
        "user is not a recipient of the message",
    ];

    /// Returns whether any of the flags in `bits` is set.
    #[must_use]
    pub const fn has(self, bits: u16) -> bool {
        self.0 & bits != 0
    }

    /// Returns comma-separated descriptions of the flags that are set.
    #[must_use]
    pub fn names(self) -> String {
        let set_flags = Self::NAMES.iter().enumerate().filter(|(i, _)| self.0 & (1 << i) != 0);
        set_flags.map(|(_, n)| *n).collect::<Vec<_>>().join(", ")
    }
}

/// A violation of an invariant, found by an oracle or by the simulator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// Name of the invariant, such as `INV-4`.
    pub invariant: &'static str,
    /// Time of the violation, in nanoseconds since the start of the run.
    pub at: u64,
    /// A description of what was observed.
    pub message: String,
    /// The messages and calls that the page of the failure shows, in addition to those that `message` names.
    pub subjects: Vec<Subject>,
}

impl Violation {
    /// Creates a violation without subjects.
    #[must_use]
    pub const fn new(invariant: &'static str, at: u64, message: String) -> Self {
        Self { invariant, at, message, subjects: Vec::new() }
    }
}

/// Something that a violation or an event concerns.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Subject {
    /// A message with all its retries, written `message 7` in the text of a violation.
    Message(IntentIx),
    /// The message with this ID, written `id 2006…`.
    MessageId(i64),
    /// The messages that had this seq in the channel with this stored ID, written as the ID and `seq 3`.
    Seq(Text, u64),
    /// The API call with this ID, written `call 5`. For the calls of the history, the ID is their index.
    Call(u64),
    /// A hook call, by the position of its entry in the timeline of the page.
    HookCall(usize),
    /// A client connection, written `connection 2`.
    Conn(ConnIx),
    /// The channel with this stored ID.
    Channel(Text),
    /// The user with this uid.
    User(Text),
}

impl std::fmt::Display for Violation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} at {:.3} s: {}", self.invariant, self.at as f64 / 1e9, self.message)
    }
}
