//! The timeline: a shard's in-memory history of the recent processing steps of each message and connection. Operators
//! query it for troubleshooting (docs/operations/monitoring.md).
//!
//! Steps are appended to a ring of preallocated blocks. There is no index: a reader takes a [`TimelineSnapshot`], which
//! shares the full blocks, and scans it on its own thread. No decision depends on the timeline, so a run replays
//! identically with or without it.

use crate::encoding::to_slice;
use crate::error::{CloseReason, LoginError};
use crate::ids::{ConnId, Feed};
use crate::limits;
use crate::time::Instant;
use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize, Serializer};
use wukong_proto::{ReasonCode, Text};

/// One step in the processing of a message or connection. A string is empty if it does not apply or was not available.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TimelineStep<'a> {
    /// The message id, or 0 if the step is about a connection or the SEND never got an id.
    #[serde(with = "postcard::fixint::le")]
    pub message_id: i64,
    /// The sender's own id for the message.
    #[serde(borrow)]
    pub client_msg_no: Snippet<'a>,
    /// The uid of the sender for [`StepKind::Sent`] and [`StepKind::Stored`]. For other steps, the uid of the recipient
    /// or of the connection's user.
    pub uid: Snippet<'a>,
    /// The connection involved, if any.
    pub device: Option<Device<'a>>,
    /// Microseconds since the SEND, or `None` if unknown.
    pub since_send_us: Option<u32>,
    /// The kind of step, with its details.
    pub kind: StepKind<'a>,
}

/// A client connection of the shard that recorded the step.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Device<'a> {
    /// The id of the connection.
    pub conn: ConnId,
    /// The device id from the CONNECT.
    #[serde(borrow)]
    pub id: Snippet<'a>,
    /// The device flag: 0 for app, 1 for web, 2 for PC.
    pub flag: u8,
}

/// The kind of a [`TimelineStep`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(bound(deserialize = "'de: 'a"))]
pub enum StepKind<'a> {
    /// A message was received from its sender.
    Sent {
        /// The channel id as the sender wrote it.
        channel_id: Snippet<'a>,
        /// The channel type.
        channel_type: u8,
    },
    /// The message was committed.
    Stored {
        /// The stored id of the channel.
        channel_id: Snippet<'a>,
        /// The channel type.
        channel_type: u8,
        /// The seq of the message in the channel.
        seq: u64,
    },
    /// The sender got its acknowledgment.
    SendAcked {
        /// The result that was reported to the sender.
        reason: ReasonCode,
        /// The seq of the message, or 0 if it was not stored.
        seq: u64,
        /// The id under which the message was stored, if it differs from this step's `message_id`. That happens if the
        /// message was sent or forwarded more than once.
        stored_as: Option<i64>,
    },
    /// A RECV was queued for the socket.
    Pushed {
        /// The seq of the message, or 0 for a transient message (one that is not stored).
        seq: u64,
        /// Whether the RECV repeats one that the client did not acknowledge.
        is_retry: bool,
    },
    /// The client acknowledged the message with a RECVACK.
    RecvAcked,
    /// The message reached the connection's shard but was not written to the connection.
    Withheld(WithholdReason),
    /// Some recipients had no connection.
    Offline {
        /// The number of offline recipients. It is 1 if the step has a `uid`.
        count: u32,
    },
    /// A hook call that included the message has ended.
    Hook {
        /// The receiver and the event kind of the call.
        feed: Feed,
        /// The result of the call for this message.
        outcome: HookOutcome,
        /// The error text. Empty if the call succeeded.
        error: Snippet<'a>,
    },
    /// A login succeeded.
    Connected {
        /// The device level: 0 for slave, 1 for master.
        level: u8,
    },
    /// The connection was closed. `None` means that the client or the network closed it.
    Disconnected(Option<CloseReason>),
    /// A login failed.
    LoginRefused(LoginError),
}

/// The reason why a message was not written to a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum WithholdReason {
    /// The message had expired.
    Expired,
    /// The connection was closing.
    Closing,
    /// The client reads too slowly. If the message is stored, it is delivered later, when the client catches up.
    Lagging,
}

/// The result of delivering an item (one hook event) to a hook receiver.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HookOutcome {
    /// The receiver accepted the item.
    Accepted,
    /// The call failed.
    Failed,
    /// The item will not be retried. It was stored as a dead letter, or was lost if its message was transient.
    Abandoned,
}

impl<'a> TimelineStep<'a> {
    /// Returns a step that refers to no user and no message.
    #[must_use]
    pub const fn new(kind: StepKind<'a>) -> Self {
        Self { message_id: 0, client_msg_no: Snippet(&[]), uid: Snippet(&[]), device: None, since_send_us: None, kind }
    }

    /// Returns a step that refers to the user `uid`.
    #[must_use]
    pub fn for_user(uid: &'a Text, kind: StepKind<'a>) -> Self {
        Self { uid: uid.into(), ..Self::new(kind) }
    }
}

/// A string truncated to [`limits::TIMELINE_TEXT_MAX`] bytes.
///
/// It holds bytes instead of a `str`, because converting a [`Text`] to `str` would validate the UTF-8 again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
pub struct Snippet<'a>(pub &'a [u8]);

impl<'a> From<&'a Text> for Snippet<'a> {
    fn from(text: &'a Text) -> Self {
        let bytes = text.as_bytes();
        Self(&bytes[..bytes.len().min(limits::TIMELINE_TEXT_MAX)])
    }
}

impl Serialize for Snippet<'_> {
    /// Serializes the bytes with a single copy. A derived implementation would write them one by one.
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(self.0)
    }
}

/// A fixed-size buffer of postcard-encoded `(Instant, TimelineStep)` pairs.
#[derive(Clone, Debug, Default)]
struct Block {
    bytes: Vec<u8>,
    /// The number of bytes at the start of `bytes` that hold steps.
    used: usize,
    /// The time of the last step in the block.
    last_step_at: Instant,
}

impl Block {
    fn new() -> Self {
        Self { bytes: alloc::vec![0; limits::TIMELINE_BLOCK_BYTES], ..Self::default() }
    }

    /// Appends a step. Returns `false` if it does not fit.
    fn record(&mut self, at: Instant, step: &TimelineStep<'_>) -> bool {
        let Ok(written) = to_slice(&(at, step), &mut self.bytes[self.used..]) else { return false };
        self.used += written.len();
        self.last_step_at = at;
        true
    }
}

/// A ring buffer of the most recent steps of one shard. The default value is disabled and records nothing.
#[derive(Clone, Debug, Default)]
pub struct Timeline {
    /// The block that is being written.
    current: Block,
    /// The other blocks, oldest first. Blocks that have not been written yet are empty.
    full: VecDeque<Arc<Block>>,
    /// The total size in bytes of all steps that have been overwritten.
    overwritten_bytes: u64,
    /// The time of the newest step that has been overwritten.
    last_overwritten_at: Instant,
}

impl Timeline {
    /// Creates a timeline of about `bytes` bytes, with at least two blocks. A size of 0 disables the timeline.
    #[must_use]
    pub fn new(bytes: usize) -> Self {
        if bytes == 0 {
            return Self::default();
        }
        let full = (1..(bytes / limits::TIMELINE_BLOCK_BYTES).max(2)).map(|_| Arc::new(Block::new())).collect();
        Self { current: Block::new(), full, ..Self::default() }
    }

    /// Returns `true` if the timeline records steps.
    #[must_use]
    pub const fn is_enabled(&self) -> bool {
        !self.current.bytes.is_empty()
    }

    /// Records a step, overwriting the oldest block if the ring is full.
    pub fn record(&mut self, at: Instant, step: &TimelineStep<'_>) {
        if self.current.record(at, step) {
            return;
        }
        // A disabled timeline has no blocks, so the step is dropped.
        let Some(mut oldest) = self.full.pop_front() else { return };
        self.overwritten_bytes += oldest.used as u64;
        self.last_overwritten_at = self.last_overwritten_at.max(oldest.last_step_at);
        // Reuse the oldest block's buffer as the new current block. `make_mut` allocates only if a reader's snapshot
        // still holds that block.
        core::mem::swap(Arc::make_mut(&mut oldest), &mut self.current);
        self.full.push_back(oldest);
        self.current.used = 0;
        let fits = self.current.record(at, step);
        debug_assert!(fits, "a step must fit in an empty block, because its strings are truncated");
    }

    /// Returns the steps from byte position `from` onward, or `None` if the timeline is disabled.
    ///
    /// A position counts all bytes recorded since the timeline was created. `from` must be 0 or the
    /// [`TimelineSnapshot::end`] of an earlier snapshot.
    #[must_use]
    pub fn snapshot(&self, from: u64) -> Option<TimelineSnapshot> {
        if !self.is_enabled() {
            return None;
        }
        let current = Arc::new(Block { bytes: self.current.bytes[..self.current.used].to_vec(), ..self.current });
        let mut end = self.overwritten_bytes;
        let mut blocks = Vec::new();
        for block in self.full.iter().chain([&current]) {
            let skipped = from.saturating_sub(end);
            if skipped < block.used as u64 {
                blocks.push((block.clone(), skipped as usize));
            }
            end += block.used as u64;
        }
        Some(TimelineSnapshot {
            blocks,
            end,
            since: self.last_overwritten_at,
            truncated: from < self.overwritten_bytes,
        })
    }
}

/// An immutable view of part of a [`Timeline`]. It does not change while the shard records more steps.
#[derive(Clone, Debug)]
pub struct TimelineSnapshot {
    /// The blocks, each with the number of bytes to skip at its start.
    blocks: Vec<(Arc<Block>, usize)>,
    /// The byte position after the last step.
    pub end: u64,
    /// The time of the newest overwritten step. The timeline still had all steps after this time when the snapshot was
    /// taken.
    pub since: Instant,
    /// Whether some steps at or after the requested position had already been overwritten.
    pub truncated: bool,
}

impl TimelineSnapshot {
    /// Returns the steps with their times, oldest first.
    pub fn steps(&self) -> impl Iterator<Item = (Instant, TimelineStep<'_>)> {
        self.blocks.iter().flat_map(|(block, skipped)| {
            let mut rest = &block.bytes[*skipped..block.used];
            core::iter::from_fn(move || {
                let (step, remaining) = postcard::take_from_bytes(rest).ok()?;
                rest = remaining;
                Some(step)
            })
        })
    }
}
