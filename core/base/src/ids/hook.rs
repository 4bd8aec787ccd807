//! Identifiers of hook receivers, feeds, hook calls and dead letters (docs/guide/hooks.md).
//!
//! A *hook call* notifies a component outside the core (a *receiver*) of events, or asks it for a decision. A *feed* is
//! the sequence of events of one kind for one receiver. A *dead letter* holds events that the server has stopped
//! retrying.
//!
//! The numeric values of receivers and feed kinds are part of keys on disk and must not change.

use super::SlotId;
use core::fmt;
use core::str::FromStr;
use serde::{Deserialize, Serialize};

/// A component outside the core that receives hook calls, such as a webhook, a plugin or the search index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Receiver(pub u16);

impl Receiver {
    /// The main webhook.
    pub const WEBHOOK: Self = Self(0);
    /// The webhook that replaces [`Self::WEBHOOK`] for stored messages of agent channels.
    pub const AGENT_WEBHOOK: Self = Self(1);
    /// The interceptor that is called before a message is accepted. It can allow, change or reject the message.
    pub const BEFORE_SEND: Self = Self(2);
    /// The backend that validates login tokens.
    pub const TOKEN_CHECK: Self = Self(3);
    /// The full-text search index. In a cluster, each node has its own search index, and each of them is a separate
    /// receiver. Their ids start with this id (see [`Self::search`]).
    pub const SEARCH: Self = Self(4);
    /// The service that queues push notifications.
    pub const NOTIFICATIONS: Self = Self(14);
    /// The first id for plugins. Each plugin keeps its id permanently.
    pub const FIRST_PLUGIN: Self = Self(16);

    /// Returns the receiver of the search index on the node whose `NodeRecord::ordinal` is `ordinal`.
    #[must_use]
    pub const fn search(ordinal: u8) -> Self {
        Self(Self::SEARCH.0 + ordinal as u16)
    }

    /// Returns whether this receiver is the search index of any node.
    #[must_use]
    pub const fn is_search(self) -> bool {
        Self::SEARCH.0 <= self.0 && self.0 < Self::NOTIFICATIONS.0
    }
}

/// A kind of event that a receiver can subscribe to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum FeedKind {
    /// A message was stored. Used by `msg.notify`, the plugin hook `PersistAfter` and the search index.
    Stored,
    /// Some recipients of a message were offline. Used by `msg.offline` and the plugin hook `Receive`.
    Offline,
    /// A user's connection logged in or closed. Used by `user.onlinestatus`.
    Status,
    /// A lane (one stream of updates to a message) ended. Used by `msg.stream` and the search index.
    Stream,
    /// A message was edited or recalled. Used by `msg.update` and the search index.
    Updated,
    /// The members of a group or their roles changed. Used by `group.members`.
    Members,
    /// A user reported a message or another user. Used by `report.created`.
    Reports,
}

impl FeedKind {
    /// All feed kinds, in declaration order.
    pub const ALL: [Self; 7] =
        [Self::Stored, Self::Offline, Self::Status, Self::Stream, Self::Updated, Self::Members, Self::Reports];

    /// Returns the name of the webhook event, which is also the name shown to operators.
    #[must_use]
    pub const fn event(self) -> &'static str {
        match self {
            Self::Stored => "msg.notify",
            Self::Offline => "msg.offline",
            Self::Status => "user.onlinestatus",
            Self::Stream => "msg.stream",
            Self::Updated => "msg.update",
            Self::Members => "group.members",
            Self::Reports => "report.created",
        }
    }
}

/// The sequence of events of one kind for one receiver. Feeds are independent and never block each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Feed {
    /// The receiver of the events.
    pub to: Receiver,
    /// The kind of the events.
    pub kind: FeedKind,
}

/// The id of a hook call. It is unique within one shard of one process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct HookId(pub u64);

/// The id of a dead letter. Its text form is `<slot>-<index>-<part>`, for example `12-3456-0`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct DeadLetterId {
    /// The slot that stores the dead letter.
    pub slot: SlotId,
    /// The index of the slot log entry that created the dead letter.
    pub index: u64,
    /// A number that distinguishes the dead letters created by the same log entry.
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
        parse().ok_or("a dead letter id must be three numbers, such as 12-3456-0; see `wukongim hooks list`")
    }
}
