//! API requests that pin a message, and that read the pins of a channel (http-api 4.17).

use super::ChannelLocator;
use super::spec::{CheckResult, Validate, invalid};
use crate::limits;
use serde::{Deserialize, Serialize};

/// Number of pinned messages that a call reads at once.
pub const PINS_PER_READ: usize = 10;
/// The memory for one such read in bytes. It holds the original payloads and the current ones.
pub(super) const PIN_READ_BYTES: usize = 2 * PINS_PER_READ * limits::PAYLOAD_MAX;

const _: () = assert!(PIN_READ_BYTES <= limits::SYNC_BYTES_MAX as usize, "a message that does not fit would seem gone");

/// Pins or unpins a message (`POST /message/pin`). A repeated request changes nothing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PinMessage {
    /// The channel and the actor. A user must be able to read the message and to send, and needs a role in a group.
    pub locator: ChannelLocator,
    /// The id of the message.
    pub message_id: i64,
    /// `true` pins the message, and `false` unpins it.
    pub is_pinned: bool,
    /// See [`ReadPins::floor`].
    pub floor: u64,
}

impl Validate for PinMessage {
    fn check(&self) -> CheckResult {
        // The call validates the locator when it converts the channel id to its stored form.
        if self.message_id == 0 { invalid("message_id is required") } else { Ok(()) }
    }
}

/// Reads the pins of the messages that the actor may see, oldest pin first (`POST /channel/pins`).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadPins {
    /// The channel, and the party for which it is read.
    pub locator: ChannelLocator,
    /// The seq up to which the caller wants all messages to be hidden, in addition to the user's own floor.
    pub floor: u64,
}

impl Validate for ReadPins {
    fn check(&self) -> CheckResult {
        // The call validates the locator when it converts the channel id to its stored form.
        Ok(())
    }
}

/// A message that is pinned.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PinnedMessage {
    /// The id of the message.
    pub message_id: i64,
    /// The seq of the message.
    pub seq: u64,
    /// The time at which the message was pinned, in Unix milliseconds.
    pub pinned_at_ms: u64,
}
