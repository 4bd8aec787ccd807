//! API requests about a user's conversations, channels and unacknowledged commands.

mod list;
mod settings;
mod unread_total;

pub use list::*;
pub use settings::*;
pub use unread_total::*;

use super::Events;
use super::spec::{CheckResult, Validate, check_cursor, check_uid, invalid};
use crate::limits;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};
use wukong_base::error::Refusal;
use wukong_base::ids::ChannelKey;
use wukong_proto::Text;
use wukong_store::Record;

/// Returns the most memory, in bytes, that the messages of a list of conversations occupy while it is built.
pub(super) const fn sync_bytes_max(is_small: bool) -> usize {
    limits::CALL_READS_BYTES + if is_small { limits::SMALL_SYNC_BYTES_MAX } else { limits::CONVERSATION_NEWEST_BYTES }
}

/// A query for a user's conversations, ordered by their newest message (`POST /conversation/sync`, http-api 7.1).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConversationSync {
    /// The user whose conversations are read.
    pub uid: Text,
    /// The highest [`Conversation::version`] that the client has. Only later changes are returned. 0 selects all.
    pub version: i64,
    /// The seq of the last message that the client has received in each channel, as (channel id in client form, channel
    /// type, seq). A seq beyond the end of its channel is ignored.
    pub last_seqs: Vec<(Text, u8, u64)>,
    /// The maximum number of recent messages per conversation. If less than 1, the result is empty.
    pub msg_count: i64,
    /// Whether to return only the conversations with unread messages that the client lacks, whatever their version.
    pub only_unread: bool,
    /// The channel types to omit. A channel in `last_seqs` is returned regardless of its type.
    pub exclude_types: Vec<u8>,
    /// The page to return, starting at 1. 0 or less disables paging.
    pub page: i64,
    /// The number of conversations per page. 0 or less means 100, and values above 500 mean 500.
    pub page_size: i64,
    /// If not 0, a later page has the order of the first page with this ID, or fails with [`Refusal::Invalid`].
    pub page_id: u32,
    /// If `true`, the call needs less than a quarter of the memory, so that more calls can run at the same time. It
    /// fails with [`Self::NOT_SMALL`] if the user has many conversations or large messages. If it succeeds, the
    /// response is complete.
    pub is_small: bool,
}

impl ConversationSync {
    /// The refusal of a request that must be repeated without [`Self::is_small`].
    pub const NOT_SMALL: Refusal = Refusal::invalid("the conversations exceed the limits of a small sync");
}

impl Validate for ConversationSync {
    fn check(&self) -> CheckResult {
        if self.last_seqs.len() > limits::LAST_SEQS_MAX {
            return invalid("last_msg_seqs has more than 100000 entries: send only those of the most recent channels");
        }
        check_uid(&self.uid)
    }
}

/// Reads the given conversations of a user (`POST /conversation/syncByChannels`, http-api 7.2).
///
/// The response has one entry per channel, in request order, with the unresolved ones last. If all are unresolved, the
/// call fails with [`Refusal::Busy`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SyncByChannels {
    /// The user whose conversations are read.
    pub uid: Text,
    /// The id and type of each channel.
    pub channels: Vec<(Text, u8)>,
    /// The maximum number of recent messages per conversation. 0 or less selects the default.
    pub msg_count: i64,
    /// Whether the call needs less memory, within the limits of [`ConversationSync::is_small`].
    pub is_small: bool,
}

impl Validate for SyncByChannels {
    fn check(&self) -> CheckResult {
        check_uid(&self.uid)?;
        if self.channels.len() > limits::FIND_MESSAGES_MAX {
            return invalid("too many channels: request at most 1000 per call");
        }
        Ok(())
    }
}

/// One conversation in the response to `/conversation/sync`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Conversation {
    /// The channel id in client form: the other user's uid for a person channel.
    pub channel_id: Text,
    /// The channel id in stored form. The HTTP layer needs it to format the messages.
    pub stored_id: Text,
    /// The channel type.
    pub channel_type: u8,
    /// The number of messages above `read_to` that the user can see.
    pub unread: u64,
    /// The seq up to which the user has read the channel.
    pub read_to: u64,
    /// The seq up to which the user has deleted the conversation, or may not see its history.
    pub floor: u64,
    /// The most recent messages, newest first. If the newest one is too large or not needed, the list holds only
    /// a [tombstone](Record::tombstone) with the seq, the time and the `client_msg_no` of that message.
    pub recents: Vec<Record>,
    /// The events of the messages in `recents`.
    pub events: Events,
    /// The value for [`ConversationSync::version`], in Unix nanoseconds.
    pub version: i64,
    /// What the client does with the entry.
    pub state: ConversationState,
}

/// The kind of an entry in the response to a [`ConversationSync`]. Only listed entries have messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ConversationState {
    /// The client shows the conversation.
    #[default]
    Listed,
    /// The client removes the conversation, which it has named in [`ConversationSync::last_seqs`].
    Deleted,
    /// The channel is unavailable, so the client keeps what it has.
    Unresolved,
    /// Like `Listed`, with the user's settings, so that the caller need not read them. Between nodes, this variant
    /// needs feature level 2.
    ListedWithSettings(wukong_store::tables::conversations::settings::ConversationSettingsRow),
}

impl ConversationState {
    /// Returns whether the client shows the conversation.
    #[must_use]
    pub const fn is_listed(self) -> bool {
        matches!(self, Self::Listed | Self::ListedWithSettings(_))
    }
}

/// Lists the channels of all conversations of a user (`POST /conversation/channels`, http-api 7.3).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConversationChannels {
    /// The user whose channels are listed.
    pub uid: Text,
}

impl Validate for ConversationChannels {
    fn check(&self) -> CheckResult {
        check_uid(&self.uid)
    }
}

/// Reads one page of a user's channels, in storage order (`GET /user/channels`).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserChannels {
    /// The user whose channels are listed.
    pub uid: Text,
    /// The last channel of the previous page, in stored form, or `None` for the first page.
    pub after: Option<ChannelKey>,
    /// The maximum number of channels to return.
    pub limit: u32,
}

impl Validate for UserChannels {
    fn check(&self) -> CheckResult {
        self.after.iter().try_for_each(|after| check_cursor(&after.id))?;
        check_uid(&self.uid)
    }
}

/// Lists the channels in which a user may search, in stored form. Each comes with the seq up to which its messages are
/// hidden from the user.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadableChannels {
    /// The user who searches.
    pub uid: Text,
    /// Restricts the result to this channel, in stored form. `None` means all of the user's channels.
    pub only_channel: Option<ChannelKey>,
}

impl Validate for ReadableChannels {
    fn check(&self) -> CheckResult {
        check_uid(&self.uid)?;
        match &self.only_channel {
            Some(channel) if channel.id.len() > limits::CHANNEL_ID_MAX => invalid("invalid channel_id or channel_type"),
            _ => Ok(()),
        }
    }
}

/// Moves a user's read cursor (`POST /conversations/clearUnread`, `setUnread` and `delete`, http-api 7.5 to 7.7).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MoveCursor {
    /// The user who owns the cursor.
    pub uid: Text,
    /// The channel id, in client form.
    pub channel_id: Text,
    /// The channel type.
    pub channel_type: u8,
    /// The new position.
    pub to: CursorMove,
}

impl Validate for MoveCursor {
    fn check(&self) -> CheckResult {
        check_uid(&self.uid)
    }
}

/// The new position of a user's read cursor (http-api 7.5 to 7.7).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CursorMove {
    /// Marks all messages as read.
    Clear,
    /// Leaves this many messages unread, or all messages if there are fewer. The cursor may move back (decisions D8).
    Unread(u64),
    /// Hides all current messages of the conversation from the user.
    Delete,
    /// Marks exactly the messages up to this seq as read. The cursor may move back.
    ReadTo(u64),
    /// Hides the messages up to this seq from the user.
    DeleteTo(u64),
}

/// Reads a user's unacknowledged commands (`POST /message/sync`, http-api 4.3).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommandSync {
    /// The user whose commands are read.
    pub uid: Text,
    /// The maximum number of commands. 0 means `limits::COMMANDS_DEFAULT`.
    pub limit: u32,
    /// The hash of the ID of a device that has its own positions, or `None` for the positions of the user.
    pub device: Option<u64>,
}

impl Validate for CommandSync {
    fn check(&self) -> CheckResult {
        check_uid(&self.uid)
    }
}

/// The unacknowledged commands of a user.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommandPage {
    /// The commands, each with its channel in stored form. The commands of each channel are in ascending seq order.
    pub commands: Vec<(ChannelKey, Record)>,
    /// The events of the commands.
    pub events: Events,
}

/// Acknowledges the commands that the last [`CommandSync`] returned (`POST /message/syncack`, http-api 4.4).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommandAck {
    /// The user who has processed the commands.
    pub uid: Text,
    /// The [`CommandSync::device`] of the sync.
    pub device: Option<u64>,
}

impl Validate for CommandAck {
    fn check(&self) -> CheckResult {
        check_uid(&self.uid)
    }
}
