//! API requests for the conversation routes of upstream WuKongIM v3 (http-api 7.10 to 7.12).

use crate::api::spec::{CheckResult, Validate, check_stored_id, check_uid, invalid};
use crate::limits;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};
use wukong_base::ids::ChannelKey;
use wukong_proto::Text;
use wukong_store::Record;

/// Upper bound on the memory, in bytes, that the messages of a page occupy while it is built.
pub(crate) const LIST_BYTES_MAX: usize = ConversationPage::BYTES_MAX + limits::CALL_READS_BYTES;

/// Reads one page of a user's conversations, most recently activated first (`POST /conversation/list`).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListConversations {
    /// The user whose conversations are read.
    pub uid: Text,
    /// [`ConversationPage::next`] of the previous page, or `None` for the first page.
    pub after: Option<ConversationCursor>,
    /// The number of channels to examine, at most 200. 0 means 50. Empty conversations count, but are not listed.
    pub limit: u32,
}

impl Validate for ListConversations {
    fn check(&self) -> CheckResult {
        if self.limit as usize > ConversationPage::CHANNELS_MAX {
            return invalid("limit must be at most 200");
        }
        if self.after.as_ref().is_some_and(|after| check_stored_id(&after.channel.id).is_err()) {
            return invalid("cursor must be the next_cursor of the previous page");
        }
        check_uid(&self.uid)
    }
}

/// Reads the conversations that a page has reported as unresolved (`POST /conversation/retry`).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RetryConversations {
    /// The user whose conversations are read.
    pub uid: Text,
    /// The channels, in client form.
    pub channels: Vec<ChannelKey>,
}

impl Validate for RetryConversations {
    fn check(&self) -> CheckResult {
        if !(1..=ConversationPage::CHANNELS_MAX).contains(&self.channels.len()) {
            return invalid("channels must contain 1 to 200 channels");
        }
        check_uid(&self.uid)
    }
}

/// The position of a conversation in a user's list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConversationCursor {
    /// A hash of the activation times that the first page has seen.
    pub order: u64,
    /// The time of the conversation's activation in Unix milliseconds, or 0 if it is not activated.
    pub activated_ms: u64,
    /// The channel, in stored form.
    pub channel: ChannelKey,
}

/// One page of a user's conversations.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConversationPage {
    /// The conversations that have a visible message or are activated.
    pub conversations: Vec<ConversationSummary>,
    /// The channels in which the user no longer takes part, in client form.
    pub deletes: Vec<ChannelKey>,
    /// The channels that were busy or did not fit into the response, in client form.
    pub unresolved: Vec<ChannelKey>,
    /// The position after which the next page starts, or `None` on the last page.
    pub next: Option<ConversationCursor>,
    /// The time of the response in Unix milliseconds.
    pub now_ms: u64,
}

impl ConversationPage {
    /// Number of channels per page if the caller gives no limit.
    pub const CHANNELS_DEFAULT: usize = 50;
    /// Maximum number of channels per page.
    pub const CHANNELS_MAX: usize = 200;
    /// Maximum total size in bytes of the messages in a page.
    pub const BYTES_MAX: usize = 8 * limits::MIB;

    pub(crate) fn size(&self) -> usize {
        self.conversations.iter().flat_map(|conversation| &conversation.last_message).map(Record::size).sum()
    }
}

/// A conversation with its newest message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConversationSummary {
    /// The channel, in client form.
    pub channel: ChannelKey,
    /// The time of the conversation's activation in Unix milliseconds, or 0 if it is not activated.
    pub activated_ms: u64,
    /// The user's read cursor.
    pub read_seq: u64,
    /// The seq up to which the user has deleted the conversation.
    pub deleted_to: u64,
    /// The number of unread messages that the user can see.
    pub unread: u64,
    /// The newest visible message, or `None` if there is none.
    pub last_message: Option<Record>,
}

/// Moves a conversation to the start of the user's list, where it appears even without a message
/// (`POST /conversations/activate`).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ActivateConversation {
    /// The user who opens the conversation.
    pub uid: Text,
    /// The channel id, in client form.
    pub channel_id: Text,
    /// The channel type.
    pub channel_type: u8,
}

impl Validate for ActivateConversation {
    fn check(&self) -> CheckResult {
        check_uid(&self.uid)
    }
}

/// Includes a channel in a user's command sync, or excludes it (`POST /message/cmd/bind` and `unbind`).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BindCommands {
    /// The user who syncs the commands.
    pub uid: Text,
    /// The channel id, in client form.
    pub channel_id: Text,
    /// The channel type.
    pub channel_type: u8,
    /// `true` to include the channel, `false` to exclude it.
    pub bind: bool,
}

impl Validate for BindCommands {
    fn check(&self) -> CheckResult {
        check_uid(&self.uid)
    }
}
