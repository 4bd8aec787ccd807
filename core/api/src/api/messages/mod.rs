//! API requests that read the messages of a channel.

mod events;
mod send;
mod updates;

pub use events::*;
pub use send::*;
pub use updates::*;

use super::spec::{CheckResult, Target, Validate, check_uid, invalid};
use crate::limits;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};
use wukong_base::error::IdError;
use wukong_base::ids::{ChannelKey, access};
use wukong_proto::{Actor, Text};
use wukong_store::Record;
use wukong_store::access::Action;
use wukong_store::retention::SeqSet;

/// Returns an upper bound on the size, in bytes, of a page of `count` messages.
pub(super) fn page_bytes(count: usize) -> usize {
    limits::PAYLOAD_MAX.saturating_mul(count).min(limits::SYNC_BYTES_MAX as usize + limits::PAYLOAD_MAX)
}

/// Identifies a channel from the point of view of an actor.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChannelLocator {
    /// The party for which the channel is read.
    #[serde(rename = "login_uid")]
    pub actor: Actor,
    /// The channel id, in client form for a user, and in stored form for the backend.
    pub channel_id: Text,
    /// The channel type.
    pub channel_type: u8,
}

impl ChannelLocator {
    /// Creates a locator.
    pub fn new(actor: Actor, channel_id: impl Into<Text>, channel_type: u8) -> Self {
        Self { actor, channel_id: channel_id.into(), channel_type }
    }

    /// Returns the channel's stored key.
    ///
    /// # Errors
    /// Fails like [`access::resolve`].
    pub fn resolve(&self) -> Result<ChannelKey, IdError> {
        access::resolve(self.actor.login_uid(), &self.channel_id, self.channel_type)
    }

    pub(super) fn target(&self) -> Target<'_> {
        Target::Channel(self.actor.login_uid(), &self.channel_id, self.channel_type)
    }

    fn check(&self) -> CheckResult {
        if self.actor.login_uid().len() > limits::UID_MAX {
            return invalid("login_uid must be at most 120 bytes");
        }
        Ok(())
    }
}

/// A query for a range of a channel's messages (`POST /channel/messagesync`, http-api 4.8, semantics 6.6).
///
/// If `start` and `end` are both 0, the query returns the newest messages.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MessageSync {
    /// The user for whom the channel is read. The backend reads with the system uid.
    #[serde(rename = "login_uid")]
    pub actor: Actor,
    /// The channel id, in client form.
    pub channel_id: Text,
    /// The channel type.
    pub channel_type: u8,
    /// The seq at which reading starts (inclusive).
    pub start: u64,
    /// The seq at which reading stops (exclusive). 0 means no bound.
    pub end: u64,
    /// The maximum number of messages, as the caller gave it. 0 or less means 100, and values above 10,000 mean 10,000.
    pub limit: i64,
    /// If `true`, reads toward newer messages (`pull_mode` 1). If `false`, reads toward older messages.
    pub pull_up: bool,
    /// The seq up to which the caller wants all messages to be hidden, in addition to the user's own floor.
    pub floor: u64,
}

impl MessageSync {
    /// Creates a query of `actor` for the newest messages. The caller sets the channel.
    #[must_use]
    pub const fn new(actor: Actor) -> Self {
        Self { actor, channel_id: Text::EMPTY, channel_type: 0, start: 0, end: 0, limit: 0, pull_up: false, floor: 0 }
    }

    pub(super) fn bytes_max(&self) -> usize {
        let count = usize::try_from(self.limit).ok().filter(|limit| *limit > 0).unwrap_or(usize::MAX);
        // The factor 2 reserves as much memory for the messages' events as for the messages themselves.
        2 * page_bytes(count)
    }
}

impl Validate for MessageSync {
    fn check(&self) -> CheckResult {
        if self.actor.is_backend() { invalid("login_uid is required") } else { Ok(()) }
    }
}

/// Looks up individual messages (`POST /messages`, `POST /message` and `GET /message/byclientmsgno`, http-api 4.5 to
/// 4.7).
///
/// The response has the matches in request order: first those of `seqs`, then `ids`, then `client_msg_nos`. Missing
/// messages are omitted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FindMessages {
    /// The channel, and the user for whom it is read.
    pub locator: ChannelLocator,
    /// The seqs to look up.
    pub seqs: Vec<u64>,
    /// The message ids to look up.
    pub ids: Vec<i64>,
    /// The `client_msg_no` values to look up. Each can match one message per sender.
    pub client_msg_nos: Vec<Text>,
    /// Only messages of this sender are returned. Empty means any sender.
    pub from_uid: Text,
}

impl FindMessages {
    pub(super) fn bytes_max(&self) -> usize {
        let matches_max = limits::SAME_CLIENT_MSG_NO_MAX as usize * self.client_msg_nos.len();
        let response_bytes = page_bytes(self.seqs.len() + self.ids.len() + matches_max);
        // The storage read in flight holds at most `FIND_PAGE` messages.
        let read_bytes = limits::PAYLOAD_MAX * matches_max.min(limits::FIND_PAGE);
        response_bytes + read_bytes
    }
}

impl Validate for FindMessages {
    fn check(&self) -> CheckResult {
        self.locator.check()?;
        if self.from_uid.len() > limits::UID_MAX {
            return invalid("from_uid must be at most 120 bytes");
        }
        if self.client_msg_nos.iter().any(|client_msg_no| client_msg_no.len() > limits::CLIENT_MSG_NO_MAX) {
            return invalid("a client_msg_no must be at most 255 bytes");
        }
        if self.seqs.len() + self.ids.len() + self.client_msg_nos.len() > limits::FIND_MESSAGES_MAX {
            return invalid("too many messages: specify at most 1000 per call");
        }
        Ok(())
    }
}

/// Reads a channel's newest message and last seq (`GET /channel/last_message` and `/channel/max_message_seq`, http-api
/// 4.10 and 4.9).
///
/// The response has at most one message. [`MessagePage::end`] holds the last seq.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastMessage {
    /// The channel, and the user for whom it is read.
    pub locator: ChannelLocator,
}

impl Validate for LastMessage {
    fn check(&self) -> CheckResult {
        self.locator.check()
    }
}

/// The seq up to which the messages of a channel are hidden from a user.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Floor(pub u64);

/// Returns the seq up to which a user has deleted a conversation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadConversationFloor {
    /// The channel and the user.
    pub locator: ChannelLocator,
}

impl Validate for ReadConversationFloor {
    fn check(&self) -> CheckResult {
        check_uid(self.locator.actor.login_uid())
    }
}

/// Checks that a user may perform an action in a channel. Fails with `Refusal::Invalid` if not.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Authorize {
    /// The channel and the user.
    pub locator: ChannelLocator,
    /// The action to authorize.
    pub action: Action,
}

impl Validate for Authorize {
    fn check(&self) -> CheckResult {
        // The call validates the locator when it converts the channel id to its stored form.
        Ok(())
    }
}

/// The result of reading a channel's messages (http-api 4.8).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MessagePage {
    /// The `start` of the [`MessageSync`] query. 0 for other reads.
    pub start: u64,
    /// The `end` of the [`MessageSync`] query, or the channel's last seq for [`LastMessage`]. 0 for other
    /// reads.
    pub end: u64,
    /// Whether the read stopped at a limit, so that more messages may match.
    pub more: bool,
    /// All messages up to this seq are deleted. May be 0 if the read did not reach any deleted message.
    pub deleted_to: u64,
    /// The channel id in stored form. The HTTP layer needs it to format the messages (http-api 2.7).
    pub channel_id: Text,
    /// The channel type.
    pub channel_type: u8,
    /// The messages, in ascending seq order. [`FindMessages`] returns them in request order instead.
    pub messages: Vec<Record>,
    /// The seqs that have no message for the reader. Only a [`MessageSync`] with both bounds has any.
    pub placeholders: Placeholders,
    /// The events of the messages. Only [`MessageSync`] fills this field.
    pub events: Events,
    /// The reactions to the messages. [`LastMessage`] leaves this field empty.
    pub reactions: crate::api::ReactionSummaries,
}

/// The seqs in a page that have no message for the reader. The HTTP API returns a *placeholder*, which is a deleted
/// message without content, for each of them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Placeholders {
    /// The seqs. There are at most `limits::PLACEHOLDERS_MAX` of them.
    pub seqs: SeqSet,
    /// The channel id under which the reader's client stores the channel: the other user's uid for a person channel.
    /// Empty if `seqs` is empty.
    pub channel_id: Text,
}
