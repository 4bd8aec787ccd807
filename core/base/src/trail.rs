//! The trail: what a shard lately did with each message and connection, for operators (docs/monitoring.md).
//!
//! Steps are written one behind the other into a ring of blocks, which are allocated once. There is no index: a reader takes an
//! [`Excerpt`], which shares the full blocks, and goes through it on a thread of its own. No decision reads the trail, so a run
//! is replayed the same with and without one.

use crate::error::{CloseReason, LoginFault};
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
pub struct Step<'a> {
    /// 0: it is about a connection, or the SEND never got an id.
    #[serde(with = "postcard::fixint::le")]
    pub message_id: i64,
    #[serde(borrow)]
    pub client_msg_no: Snippet<'a>,
    /// Of [`What::Sent`] and [`What::Stored`] the sender, else the recipient.
    pub uid: Snippet<'a>,
    pub device: Option<Device<'a>>,
    /// Since the SEND, where that is known.
    pub after_us: Option<u32>,
    pub what: What<'a>,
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
pub enum What<'a> {
    /// A message came, for the channel as its sender named it.
    Sent { channel_id: Snippet<'a>, channel_type: u8 },
    /// It is committed.
    Stored { channel_id: Snippet<'a>, channel_type: u8, seq: u64 },
    /// Its sender was answered. `stored_as`: with this id, because it was sent or passed on more than once.
    Answered { reason: ReasonCode, seq: u64, stored_as: Option<i64> },
    /// A RECV was queued for the socket.
    Pushed { seq: u64, again: bool },
    /// Its RECVACK came.
    Acknowledged,
    /// It reached the connection's shard, and was not written.
    Withheld(Withheld),
    /// So many recipients had no connection.
    Offline { count: u32 },
    /// A call that told of it has ended.
    Hook { feed: Feed, outcome: HookOutcome, error: Snippet<'a> },
    /// A login succeeded.
    Connected { level: u8 },
    /// Without a reason the client went, or the network.
    Disconnected(Option<CloseReason>),
    /// A login failed.
    LoginRefused(LoginFault),
}

/// Why a connection was not given a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Withheld {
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
    GivenUp,
}

impl<'a> Step<'a> {
    /// One that names nobody and no message.
    #[must_use]
    pub const fn new(what: What<'a>) -> Self {
        Self { message_id: 0, client_msg_no: Snippet(&[]), uid: Snippet(&[]), device: None, after_us: None, what }
    }

    /// One about this user.
    #[must_use]
    pub fn of(uid: &'a Text, what: What<'a>) -> Self {
        Self { uid: uid.into(), ..Self::new(what) }
    }
}

/// As much of a text as a step holds. It is bytes, since looking at a [`Text`] as `str` checks it again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
pub struct Snippet<'a>(pub &'a [u8]);

impl<'a> From<&'a Text> for Snippet<'a> {
    fn from(text: &'a Text) -> Self {
        let bytes = text.as_bytes();
        Self(&bytes[..bytes.len().min(limits::TRAIL_TEXT_MAX)])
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
    until: Instant,
}

impl Block {
    fn new() -> Self {
        Self { bytes: alloc::vec![0; limits::TRAIL_BLOCK], ..Self::default() }
    }

    /// False: there is no room.
    fn put(&mut self, at: Instant, step: &Step<'_>) -> bool {
        let Ok(written) = postcard::to_slice(&(at, step), &mut self.bytes[self.used..]) else { return false };
        self.used += written.len();
        self.until = at;
        true
    }
}

/// See the module. The default keeps nothing.
#[derive(Clone, Debug, Default)]
pub struct Trail {
    open: Block,
    /// Oldest first; those that were never written are empty.
    full: VecDeque<Arc<Block>>,
    /// Bytes of steps that were overwritten.
    forgotten: u64,
    since: Instant,
}

impl Trail {
    /// One of about so many bytes, and of two blocks at least; none for 0.
    #[must_use]
    pub fn new(bytes: usize) -> Self {
        if bytes == 0 {
            return Self::default();
        }
        let full = (1..(bytes / limits::TRAIL_BLOCK).max(2)).map(|_| Arc::new(Block::new())).collect();
        Self { open: Block::new(), full, ..Self::default() }
    }

    /// Whether steps are kept.
    #[must_use]
    pub const fn is_on(&self) -> bool {
        !self.open.bytes.is_empty()
    }

    /// Writes a step, over the oldest ones if need be.
    pub fn put(&mut self, at: Instant, step: &Step<'_>) {
        if self.open.put(at, step) {
            return;
        }
        let Some(mut oldest) = self.full.pop_front() else { return };
        self.forgotten += oldest.used as u64;
        self.since = self.since.max(oldest.until);
        // This allocates only while a reader has that very block.
        core::mem::swap(Arc::make_mut(&mut oldest), &mut self.open);
        self.full.push_back(oldest);
        self.open.used = 0;
        let fits = self.open.put(at, step);
        debug_assert!(fits, "texts are cut, so a step is far smaller than a block");
    }

    /// What was written from this position on: 0, or the [`Excerpt::end`] of an earlier one. `None`: no steps are kept.
    #[must_use]
    pub fn excerpt(&self, from: u64) -> Option<Excerpt> {
        if !self.is_on() {
            return None;
        }
        let open = Arc::new(Block { bytes: self.open.bytes[..self.open.used].to_vec(), ..self.open });
        let (mut end, mut blocks) = (self.forgotten, Vec::new());
        for block in self.full.iter().chain([&open]) {
            let skipped = from.saturating_sub(end);
            if skipped < block.used as u64 {
                blocks.push((block.clone(), skipped as usize));
            }
            end += block.used as u64;
        }
        Some(Excerpt { blocks, end, since: self.since, overtaken: from < self.forgotten })
    }
}

/// A part of a trail, which does not change while the shard writes on.
#[derive(Clone, Debug)]
pub struct Excerpt {
    /// With the bytes to skip.
    blocks: Vec<(Arc<Block>, usize)>,
    /// The position behind its last step.
    pub end: u64,
    /// The trail had every step after this instant.
    pub since: Instant,
    /// Steps from the position that was asked for were overwritten already.
    pub overtaken: bool,
}

impl Excerpt {
    /// Oldest first.
    pub fn steps(&self) -> impl Iterator<Item = (Instant, Step<'_>)> {
        self.blocks.iter().flat_map(|(block, skipped)| {
            let mut rest = &block.bytes[*skipped..block.used];
            core::iter::from_fn(move || {
                let (step, behind) = postcard::take_from_bytes(rest).ok()?;
                rest = behind;
                Some(step)
            })
        })
    }
}
