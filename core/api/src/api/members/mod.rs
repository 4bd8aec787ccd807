//! API requests about a channel's record and its member list, deny list and allow list.

mod admission;
mod groups;
mod send_ban;

pub use admission::*;
pub use groups::*;
pub use send_ban::*;

use super::spec::{CheckResult, Validate, check_cursor, invalid};
use crate::limits;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};
use wukong_base::ids::{ChannelKey, channel, channel_type};
use wukong_proto::Text;
use wukong_store::lists::{ChannelFlags, ListKind};

/// Checks that `channel` is a valid key for a channel record. For a person channel, the id may be the combined id of
/// two users, or a single uid. The record under a single uid holds that user's own flags and lists (http-api 6).
pub(super) fn check_channel(channel: &ChannelKey) -> CheckResult {
    let id = &channel.id;
    if id.trim().is_empty() || id.len() > limits::CHANNEL_ID_MAX {
        return invalid("channel_id must be 1 to 255 bytes");
    }
    if channel.kind == 0 {
        return invalid("channel_type must be from 1 to 255");
    }
    if id.ends_with(channel::CMD_SUFFIX) {
        return invalid("a command channel has no record of its own: specify its base channel");
    }
    Ok(())
}

/// Creates or overwrites a channel record (`POST /channel` and `/channel/info`, http-api 6.1 and 6.2). Members are
/// changed separately, with [`ChangeList`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetChannel {
    /// The channel to create or update.
    pub channel: ChannelKey,
    /// The new values of all flags.
    pub flags: ChannelFlags,
}

impl Validate for SetChannel {
    fn check(&self) -> CheckResult {
        check_channel(&self.channel)
    }
}

/// Marks a channel as disbanded (`POST /channel/delete`, http-api 6.3). If the channel has no record, none
/// is created.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Disband {
    /// The channel to disband.
    pub channel: ChannelKey,
}

impl Validate for Disband {
    fn check(&self) -> CheckResult {
        check_channel(&self.channel)
    }
}

/// Reads a channel's flags and the sizes of its lists (`GET /channel/info`). The response is `None` if the channel has
/// no record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadChannel {
    /// The channel to read.
    pub channel: ChannelKey,
}

impl Validate for ReadChannel {
    fn check(&self) -> CheckResult {
        check_channel(&self.channel)
    }
}

/// Changes a member list, deny list or allow list (`POST /channel/subscriber_*`, `blacklist_*` and `whitelist_*`,
/// http-api 6.4 to 6.8).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeList {
    /// The channel that has the list.
    pub channel: ChannelKey,
    /// The list to change.
    pub list: ListKind,
    /// The uids to add, remove or set.
    pub change: ListChange,
}

impl Validate for ChangeList {
    fn check(&self) -> CheckResult {
        check_channel(&self.channel)?;
        if self.channel.kind == channel_type::PERSON && self.list == ListKind::Members {
            return invalid("a person channel has no member list; its allow and deny lists are stored under the uid");
        }
        Ok(())
    }
}

/// A change to one of a channel's lists. It holds at most `limits::LIST_CHANGE_MAX` uids. Duplicates count once.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ListChange {
    /// Adds these users to the list.
    Add(Vec<Text>),
    /// Removes these users from the list.
    Remove(Vec<Text>),
    /// Atomically replaces the whole list with these users.
    Set(Vec<Text>),
}

/// Reads one page of a channel's list, in uid order (`GET /channel/whitelist`, http-api 6.9, and the routes of the
/// other lists).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadList {
    /// The channel that has the list.
    pub channel: ChannelKey,
    /// The list to read.
    pub list: ListKind,
    /// The last uid of the previous page, or empty for the first page.
    pub after: Text,
    /// The maximum number of entries to return.
    pub limit: u32,
}

impl Validate for ReadList {
    fn check(&self) -> CheckResult {
        check_cursor(&self.after)?;
        check_channel(&self.channel)
    }
}

/// One page of a channel's list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListPage {
    /// The entries, in uid order.
    pub entries: Vec<ListEntry>,
    /// Whether another page follows.
    pub more: bool,
}

/// One user on a channel's list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListEntry {
    /// The listed user.
    pub uid: Text,
    /// The time at which the user was added, in Unix milliseconds.
    pub since_ms: u64,
}
