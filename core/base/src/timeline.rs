//! The trail: what a shard lately did with each message and connection, for operators (docs/operations/monitoring.md).
//!
//! Steps are written one behind the other into a ring of blocks, which are allocated once. There is no index: a reader takes an
//! [`TimelineSnapshot`], which shares the full blocks, and goes through it on a thread of its own. No decision reads the trail, so a run
//! is replayed the same with and without one.

use crate::error::{CloseReason, LoginError};
use crate::ids::{ConnId, Feed};
use crate::limits;
use crate::time::Instant;
use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize, Serializer};
use wukong_proto::{ReasonCode, Text};

/// One thing that happened. Texts that do not apply, or are not at hand where it happened, are empty.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TimelineStep<'a> {
    /// 0: it is about a connection, or the SEND never got an id.
    #[serde(with = "postcard::fixint::le")]
    pub message_id: i64,
    #[serde(borrow)]
    pub client_msg_no: Snippet<'a>,
    /// Of [`What::Sent`] and [`What::Stored`] the sender, else the recipient.
    pub uid: Snippet<'a>,
    pub device: Option<Device<'a>>,
    /// Since the SEND, where that is known.
    pub since_send_us: Option<u32>,
    pub kind: StepKind<'a>,
}

/// A connection of the shard that wrote the step.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Device<'a> {
    pub conn: ConnId,
    #[serde(borrow)]
    pub id: Snippet<'a>,
    pub flag: u8,
}

/// The kinds of steps.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(bound(deserialize = "'de: 'a"))]
pub enum StepKind<'a> {
    /// A message came, for the channel as its sender named it.
    Sent { channel_id: Snippet<'a>, channel_type: u8 },
    /// It is committed.
    Stored { channel_id: Snippet<'a>, channel_type: u8, seq: u64 },
    /// Its sender was answered. `stored_as`: with this id, because it was sent or passed on more than once.
    SendAcked { reason: ReasonCode, seq: u64, stored_as: Option<i64> },
    /// A RECV was queued for the socket.
    Pushed { seq: u64, is_retry: bool },
    /// Its RECVACK came.
    RecvAcked,
    /// It reached the connection's shard, and was not written.
    Withheld(WithholdReason),
    /// So many recipients had no connection.
    Offline { count: u32 },
    /// A call that told of it has ended.
    Hook { feed: Feed, outcome: HookOutcome, error: Snippet<'a> },
    /// A login succeeded.
    Connected { level: u8 },
    /// Without a reason the client went, or the network.
    Disconnected(Option<CloseReason>),
    /// A login failed.
    LoginRefused(LoginError),
}

/// Why a connection was not given a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum WithholdReason {
    Expired,
    Closing,
    /// It reads too slowly. A stored message follows when it has caught up.
    Lagging,
}

/// What became of an item for a receiver.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HookOutcome {
    Accepted,
    Failed,
    /// It is a dead letter now, or lost if it was not stored.
    Abandoned,
}

impl<'a> TimelineStep<'a> {
    /// One that names nobody and no message.
    #[must_use]
    pub const fn new(kind: StepKind<'a>) -> Self {
        Self { message_id: 0, client_msg_no: Snippet(&[]), uid: Snippet(&[]), device: None, since_send_us: None, kind }
    }

    /// One about this user.
    #[must_use]
    pub fn for_user(uid: &'a Text, kind: StepKind<'a>) -> Self {
        Self { uid: uid.into(), ..Self::new(kind) }
    }
}

/// As much of a text as a step holds. It is bytes, since looking at a [`Text`] as `str` checks it again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
pub struct Snippet<'a>(pub &'a [u8]);

impl<'a> From<&'a Text> for Snippet<'a> {
    fn from(text: &'a Text) -> Self {
        let bytes = text.as_bytes();
        Self(&bytes[..bytes.len().min(limits::TIMELINE_TEXT_MAX)])
    }
}

impl Serialize for Snippet<'_> {
    /// In one copy; what is derived goes byte by byte.
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(self.0)
    }
}

#[derive(Clone, Debug, Default)]
struct Block {
    bytes: Vec<u8>,
    used: usize,
    /// Of its last step.
    last_step_at: Instant,
}

impl Block {
    fn new() -> Self {
        Self { bytes: alloc::vec![0; limits::TIMELINE_BLOCK_BYTES], ..Self::default() }
    }

    /// False: there is no room.
    fn record(&mut self, at: Instant, step: &TimelineStep<'_>) -> bool {
        let Ok(written) = postcard::to_slice(&(at, step), &mut self.bytes[self.used..]) else { return false };
        self.used += written.len();
        self.last_step_at = at;
        true
    }
}

/// See the module. The default keeps nothing.
#[derive(Clone, Debug, Default)]
pub struct Timeline {
    current: Block,
    /// Oldest first; those that were never written are empty.
    full: VecDeque<Arc<Block>>,
    /// Bytes of steps that were overwritten.
    overwritten_bytes: u64,
    since: Instant,
}

impl Timeline {
    /// One of about so many bytes, and of two blocks at least; none for 0.
    #[must_use]
    pub fn new(bytes: usize) -> Self {
        if bytes == 0 {
            return Self::default();
        }
        let full = (1..(bytes / limits::TIMELINE_BLOCK_BYTES).max(2)).map(|_| Arc::new(Block::new())).collect();
        Self { current: Block::new(), full, ..Self::default() }
    }

    /// Whether steps are kept.
    #[must_use]
    pub const fn is_enabled(&self) -> bool {
        !self.current.bytes.is_empty()
    }

    /// Writes a step, over the oldest ones if need be.
    pub fn record(&mut self, at: Instant, step: &TimelineStep<'_>) {
        if self.current.record(at, step) {
            return;
        }
        let Some(mut oldest) = self.full.pop_front() else { return };
        self.overwritten_bytes += oldest.used as u64;
        self.since = self.since.max(oldest.last_step_at);
        // This allocates only while a reader has that very block.
        core::mem::swap(Arc::make_mut(&mut oldest), &mut self.current);
        self.full.push_back(oldest);
        self.current.used = 0;
        let fits = self.current.record(at, step);
        debug_assert!(fits, "texts are cut, so a step is far smaller than a block");
    }

    /// What was written from this position on: 0, or the [`TimelineSnapshot::end`] of an earlier one. `None`: no steps are kept.
    #[must_use]
    pub fn snapshot(&self, from: u64) -> Option<TimelineSnapshot> {
        if !self.is_enabled() {
            return None;
        }
        let current = Arc::new(Block { bytes: self.current.bytes[..self.current.used].to_vec(), ..self.current });
        let (mut end, mut blocks) = (self.overwritten_bytes, Vec::new());
        for block in self.full.iter().chain([&current]) {
            let skipped = from.saturating_sub(end);
            if skipped < block.used as u64 {
                blocks.push((block.clone(), skipped as usize));
            }
            end += block.used as u64;
        }
        Some(TimelineSnapshot { blocks, end, since: self.since, truncated: from < self.overwritten_bytes })
    }
}

/// A part of a trail, which does not change while the shard writes on.
#[derive(Clone, Debug)]
pub struct TimelineSnapshot {
    /// With the bytes to skip.
    blocks: Vec<(Arc<Block>, usize)>,
    /// The position behind its last step.
    pub end: u64,
    /// The trail had every step after this instant.
    pub since: Instant,
    /// Steps from the position that was asked for were overwritten already.
    pub truncated: bool,
}

impl TimelineSnapshot {
    /// Oldest first.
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
