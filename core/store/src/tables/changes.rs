//! *Change feeds* let a device fetch the [attributes](crate::tables::attributes) that have changed since a cursor.
//!
//! Each channel log and each user has one feed per kind of attribute. A feed is an index of the attributes by the
//! *position* of their latest change. An entry lives as long as its attribute, so no change evicts another one.

use crate::record::payload_hash;
use crate::rows::codec::row;
use crate::tables::Table;
use crate::tables::key_part::Kind;
use crate::{Family, keys};
use alloc::vec::Vec;
use bytes::Bytes;
use core::fmt;
use serde::{Deserialize, Serialize};
use wukong_base::ids::{ChannelKey, SlotId};
use wukong_proto::Text;

/// The counters of a feed. A feed without changes has no such row.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FeedHead {
    /// The index of the command that has created a user's feed, or has last removed an attribute that devices may
    /// still show. Earlier cursors are invalid.
    pub start: u64,
    /// The position of the latest change.
    pub last: u64,
    /// The number of attributes that were added to the feed, less those that were removed when they were cleared.
    pub added: u64,
}

row!(FeedHead { 1 start, 2 last, 3 added });

/// The entry of one attribute in its feed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FeedEntry {
    /// The key of the attribute's row.
    pub key: Bytes,
}

row!(FeedEntry { 1 key });

#[derive(Clone, Debug)]
enum FeedOwner {
    /// The channel log with this generation.
    Log(u64),
    User(Text),
}

/// Identifies a feed.
#[derive(Clone, Debug)]
pub struct ChangeFeed {
    slot: SlotId,
    owner: FeedOwner,
    /// The id of the table of attributes.
    kind: u8,
}

impl ChangeFeed {
    /// Returns the feed for the attribute with this key, or `None` if the key starts with no generation or uid.
    #[must_use]
    pub fn of(key: &Bytes) -> Option<Self> {
        let table = Table::for_key(Family::Meta, key)?;
        let names = table.names(key, &Bytes::new());
        let owner = match table.parts.first()? {
            Kind::Generation => FeedOwner::Log(names.generation?),
            Kind::Uid => FeedOwner::User(names.user?),
            _ => return None,
        };
        Some(Self { slot: SlotId(u16::from_be_bytes(*key.first_chunk()?)), owner, kind: table.table_id? })
    }

    /// Returns the feed and the position that list a stored `meta` row, if any.
    #[must_use]
    pub fn listing(key: &Bytes, row: &Bytes) -> Option<(Self, u64)> {
        let position = Table::for_key(Family::Meta, key)?.rules?.position(row).filter(|position| *position > 0)?;
        Some((Self::of(key)?, position))
    }

    /// Returns the key of the [`FeedHead`].
    #[must_use]
    pub fn head_key(&self) -> Bytes {
        match &self.owner {
            FeedOwner::Log(generation) => keys::log_feed(self.slot, *generation, self.kind),
            FeedOwner::User(uid) => keys::user_feed(self.slot, uid, self.kind),
        }
    }

    /// Returns the key of the [`FeedEntry`] at `position`.
    #[must_use]
    pub fn entry_key(&self, position: u64) -> Bytes {
        match &self.owner {
            FeedOwner::Log(generation) => keys::log_change(self.slot, *generation, self.kind, position),
            FeedOwner::User(uid) => keys::user_change(self.slot, uid, self.kind, position),
        }
    }

    /// Returns the head of a feed that the command at `index` creates. A command advances a user's feed by one position
    /// at most, so the new feed starts after all positions of an erased one.
    pub(crate) const fn new_head(&self, index: u64) -> FeedHead {
        let start = if matches!(self.owner, FeedOwner::User(_)) { index } else { 0 };
        FeedHead { start, last: start, added: 0 }
    }
}

/// A reader's position in a feed. `Display` gives its form in the HTTP APIs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeCursor {
    /// A hash of the feed's identity and the content epoch.
    pub scope: u64,
    /// The position of the last change that the reader has received.
    pub position: u64,
}

impl fmt::Display for ChangeCursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}-{:x}", self.scope, self.position)
    }
}

impl ChangeCursor {
    /// Parses the displayed form. Returns `None` if it is malformed.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (scope, position) = text.split_once('-')?;
        Some(Self { scope: u64::from_str_radix(scope, 16).ok()?, position: u64::from_str_radix(position, 16).ok()? })
    }
}

/// The read of one page of a feed.
#[derive(Clone, Debug)]
pub struct FeedRead {
    /// The feed to read.
    pub feed: ChangeFeed,
    /// A hash of the channel or the uid.
    name: u64,
    /// The reader's cursor, or `None` to get a first one.
    pub cursor: Option<ChangeCursor>,
    /// The maximum number of entries. At least 1.
    pub limit: u32,
}

/// The rows that a [`FeedRead`] has loaded from one snapshot.
#[derive(Clone, Debug, Default)]
pub struct FeedRows {
    /// The feed's head, or the default if it has none.
    pub head: FeedHead,
    /// The position and the attribute's key of the first entries in [`FeedRead::range`].
    pub entries: Vec<(u64, Bytes)>,
    /// Whether the range has further entries.
    pub more: bool,
}

/// One page of a feed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangePage {
    /// The position and the key of each changed attribute, oldest first. An attribute may be removed by now.
    pub entries: Vec<(u64, Bytes)>,
    /// The cursor for the next read.
    pub next: ChangeCursor,
    /// Whether further changes may follow `next`.
    pub more: bool,
    /// Whether the cursor was missing or invalid. The page is then empty, and `next` is the start of the feed.
    pub is_reset: bool,
}

impl FeedRead {
    /// Reads the changes of the table `kind` in a channel's log. `generation` is 0 if the channel has no log.
    #[must_use]
    pub fn of_log(
        slot: SlotId,
        (channel, generation): (&ChannelKey, u64),
        kind: u8,
        cursor: Option<ChangeCursor>,
        limit: u32,
    ) -> Self {
        let name = payload_hash(&[&[channel.kind], channel.id.as_bytes()].concat());
        Self { feed: ChangeFeed { slot, owner: FeedOwner::Log(generation), kind }, name, cursor, limit }
    }

    /// Reads the changes of a user's rows in the table `kind`.
    #[must_use]
    pub fn of_user(slot: SlotId, uid: &Text, kind: u8, cursor: Option<ChangeCursor>, limit: u32) -> Self {
        let name = payload_hash(uid.as_bytes());
        Self { feed: ChangeFeed { slot, owner: FeedOwner::User(uid.clone()), kind }, name, cursor, limit }
    }

    /// Returns the key range of the entries after the cursor.
    #[must_use]
    pub fn range(&self) -> (Bytes, Bytes) {
        let first = self.cursor.map_or(u64::MAX, |cursor| cursor.position.saturating_add(1));
        (self.feed.entry_key(first), keys::after(&self.feed.entry_key(u64::MAX)))
    }

    /// Builds the page. A cursor is valid for one feed and one content epoch.
    #[must_use]
    pub fn page(&self, content_epoch: u64, FeedRows { head, mut entries, more }: FeedRows) -> ChangePage {
        let scope_in = |generation: u64, start: u64| {
            payload_hash(
                [content_epoch, self.name, self.feed.kind.into(), generation, start]
                    .map(u64::to_be_bytes)
                    .as_flattened(),
            )
        };
        let scope = scope_in(if let FeedOwner::Log(generation) = self.feed.owner { generation } else { 0 }, head.start);
        // A cursor from before the feed existed stays valid.
        let initial = ChangeCursor { scope: scope_in(0, 0), position: 0 };
        if !self.cursor.is_some_and(|c| c == initial || (c.scope == scope && c.position <= head.last)) {
            let next = ChangeCursor { scope, position: 0 };
            return ChangePage { entries: Vec::new(), next, more: head.last > 0, is_reset: true };
        }
        // The erasure of a user removes the head before the entries.
        entries.retain(|(position, _)| *position <= head.last);
        let position = entries.last().filter(|_| more).map_or(head.last, |(position, _)| *position);
        ChangePage { entries, next: ChangeCursor { scope, position }, more: position < head.last, is_reset: false }
    }
}
