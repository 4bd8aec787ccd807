//! API requests that set a reaction, and that read a channel's feed of reactions (http-api 4.14, 4.15).

use super::spec::{CheckResult, Validate, check_sender, invalid};
use super::{ChangeCursor, ChannelLocator, ReadUpdates};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};
use wukong_proto::Text;
use wukong_store::tables::reactions::Reaction;

/// Maximum length of a reaction in bytes.
const EMOJI_MAX: usize = 32;

/// Sets or clears the user's reaction to a message (`POST /message/react`).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct React {
    /// The channel, and the user, who must be able to read the message and to send.
    pub locator: ChannelLocator,
    /// The id of the message.
    pub message_id: i64,
    /// The reaction, or an empty text to clear it.
    pub emoji: Text,
    /// See [`ReadUpdates::floor`].
    pub floor: u64,
    /// Whether the backend's rights apply instead of the user's, so that it can clear any reaction.
    pub as_backend: bool,
}

impl Validate for React {
    fn check(&self) -> CheckResult {
        let Some(uid) = self.locator.actor.uid() else { return invalid("login_uid is required") };
        if self.message_id == 0 {
            invalid("message_id is required")
        } else if self.emoji.len() > EMOJI_MAX || self.emoji.contains(char::is_control) {
            invalid("emoji must be at most 32 bytes, without control characters")
        } else {
            check_sender(uid)
        }
    }
}

/// Reads the reactions that have changed since a cursor (`POST /channel/reactions`).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadReactions {
    /// The same parameters as for the update feed. The cursors of the two feeds are not interchangeable.
    pub query: ReadUpdates,
}

impl Validate for ReadReactions {
    fn check(&self) -> CheckResult {
        self.query.check()
    }
}

/// The reactions to one message, as one user sees them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReactionSummary {
    /// Each emoji with its number of users, in the order of first use.
    pub counts: Vec<(Text, u64)>,
    /// The user's own reaction. Empty if there is none.
    pub own: Text,
}

/// The summaries of the messages that have reactions, by seq.
pub type ReactionSummaries = BTreeMap<u64, ReactionSummary>;

/// The current state of a reaction that has changed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangedReaction {
    /// The id of the message.
    pub message_id: i64,
    /// The seq of the message.
    pub seq: u64,
    /// The user who has reacted.
    pub uid: Text,
    /// The reaction.
    pub reaction: Reaction,
}

/// A page of a channel's feed of reactions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReactionPage {
    /// The changed reactions to the messages that the user may see.
    pub changes: Vec<ChangedReaction>,
    /// The summaries of the messages in `changes`.
    pub summaries: ReactionSummaries,
    /// The cursor for the next request.
    pub next: ChangeCursor,
    /// The cursor that skips all changes so far.
    pub latest: ChangeCursor,
    /// Whether further changes may follow `next`.
    pub more: bool,
    /// Whether the request had no usable cursor. The page is then empty, and `next` is the start of the feed.
    pub reset_required: bool,
}
