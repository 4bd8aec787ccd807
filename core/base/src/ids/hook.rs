//! Names of who is told and asked, and of what (docs/guide/hooks.md). Their numbers are in keys on disk.

use super::SlotId;
use core::fmt;
use core::str::FromStr;
use serde::{Deserialize, Serialize};

/// Somebody outside the core who is told or asked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Receiver(pub u16);

impl Receiver {
    pub const WEBHOOK: Self = Self(0);
    /// Takes the webhook's place for stored messages of agent channels.
    pub const AGENT_WEBHOOK: Self = Self(1);
    pub const BEFORE_SEND: Self = Self(2);
    pub const TOKEN_CHECK: Self = Self(3);
    pub const SEARCH: Self = Self(4);
    /// Plugins have numbers from here on, each its own for good.
    pub const FIRST_PLUGIN: Self = Self(16);
}

/// What a receiver may be told of.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum FeedKind {
    /// A message is stored: `msg.notify`, PersistAfter, the index of search.
    Stored,
    /// Recipients of a message are not online: `msg.offline`, Receive.
    Offline,
    /// A connection came or went: `user.onlinestatus`.
    Status,
    /// A lane of a stream ended: `msg.stream`.
    Stream,
}

impl FeedKind {
    pub const ALL: [Self; 4] = [Self::Stored, Self::Offline, Self::Status, Self::Stream];

    /// The name of its webhook, by which operators know it.
    #[must_use]
    pub const fn event(self) -> &'static str {
        match self {
            Self::Stored => "msg.notify",
            Self::Offline => "msg.offline",
            Self::Status => "user.onlinestatus",
            Self::Stream => "msg.stream",
        }
    }
}

/// One kind of event for one receiver. No feed waits for another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Feed {
    pub to: Receiver,
    pub kind: FeedKind,
}

/// A call to the outside, among those of one shard of one process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct HookId(pub u64);

/// A dead letter, by the entry of its slot that made it and its place in that. As text: `12-3456-0`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct DeadLetterId {
    pub slot: SlotId,
    pub index: u64,
    pub part: u16,
}

impl fmt::Display for DeadLetterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}-{}", self.slot.0, self.index, self.part)
    }
}

impl FromStr for DeadLetterId {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parse = || {
            let (slot, rest) = text.split_once('-')?;
            let (index, part) = rest.split_once('-')?;
            Some(Self { slot: SlotId(slot.parse().ok()?), index: index.parse().ok()?, part: part.parse().ok()? })
        };
        parse().ok_or("the id of a dead letter is three numbers, such as 12-3456-0: `wukongim hooks list` shows them")
    }
}
