//! API requests that the HTTP layer passes to a shard, and their responses.
//!
//! The HTTP layer only parses and formats; the core makes all decisions. A request that is being executed is a *call*.
//! References such as "http-api 8.1" name a section of a file in docs/spec.
//!
//! The requests use these concepts:
//!
//! - A *channel* is a log of messages. A message's position in the log is its *seq*. A *person channel* is the chat
//!   between two users.
//! - A channel has three *lists* of users (member list, deny list and allow list) and a [`ChannelRecord`] with its
//!   flags.
//! - A *conversation* is one user's view of a channel. Its *read cursor* is the seq up to which the user has read.
//! - A message with an *audience* is visible only to the users in that audience, not to all members of the channel.
//! - A *command* is a message for the client application, not for the user. It has the `sync_once` flag.
//! - An *event* updates a message that was already sent, for example to stream a bot's reply. The events of a message
//!   are grouped into independent streams called *lanes*.
//! - A *stream session* is a row that names the sender of a message in a person channel, so that events can omit it.

mod forward;
pub mod hooks;
mod placeholders;
pub mod retention;
mod validate;

pub use forward::RetryPolicy;
pub use placeholders::Placeholders;
pub use validate::check_batch;

use alloc::boxed::Box;
use alloc::vec::Vec;
use bytes::Bytes;
use hooks::{HookReport, HookRequest};
use retention::{RetentionRequest, RetentionResponse};
use serde::{Deserialize, Serialize};
use wukong_base::error::Refusal;
use wukong_base::ids::{ChannelKey, ConnRef, NodeId, ShardId, SlotId, shard_of, slot_of};
use wukong_base::limits;
use wukong_base::map::BTreeMap;
use wukong_proto::{Flags, ReasonCode, Setting, Text};
use wukong_store::Record;
use wukong_store::events::{Lane, LaneStatus, MessageEvents};
use wukong_store::lists::{ChannelFlags, ChannelRecord, ListKind};

/// An API request.
///
/// A channel id has one of two forms. The *client form* is the id as a user writes it, for example the other user's uid
/// for a person channel. The *stored form* is the same for all users, for example `bob@alice`. Unless a field says
/// otherwise, an id is in client form if the request also has a `login_uid`, `uid` or `from_uid`. All other ids are in
/// stored form.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ApiRequest {
    /// Stores the login token of a device type (`POST /user/token`, http-api 8.1).
    SetToken {
        /// The user who logs in with the token.
        uid: Text,
        /// The new token.
        token: Text,
        /// The device type: 0 app, 1 web, 2 PC.
        device_flag: u8,
        /// The device level: 0 slave, 1 master.
        device_level: u8,
    },
    /// Removes a user's tokens for the given device types and closes the connections of those devices
    /// (`POST /user/device_quit`, http-api 8.2).
    QuitDevices {
        /// The user to log out.
        uid: Text,
        /// The device types to log out: 0 app, 1 web, 2 PC.
        flags: Vec<u8>,
    },
    /// Closes one connection (`POST /conn/kick` and `/conn/remove`, http-api 9).
    ///
    /// The request goes to the shard that owns the connection. The connection may already be closed.
    CloseConn {
        /// The connection to close. If the node id in `conn.shard` is 0, the connection belongs to the node that
        /// receives the request.
        conn: ConnRef,
        /// If `true`, sends DISCONNECT with reason 12 (`CONNECT_KICK`) and closes after 2 s. If `false`, closes
        /// immediately.
        kick: bool,
    },
    /// Lists the connections of some users (`POST /user/onlinestatus`, http-api 8.3). Returns [`ApiResponse::Online`].
    OnlineStatus {
        /// The users to look up.
        uids: Vec<Text>,
    },
    /// Adds or removes system accounts (`POST /user/systemuids_add` and `/user/systemuids_remove`, http-api 8.4).
    ChangeSystemUids {
        /// The accounts to add or remove.
        uids: Vec<Text>,
        /// `true` adds the accounts, and `false` removes them.
        add: bool,
    },
    /// Lists the system accounts (`GET /user/systemuids`, http-api 8.5). Returns [`ApiResponse::Uids`].
    SystemUids,
    /// Sends one message (`POST /message/send`, http-api 4.1). Returns [`ApiResponse::Sent`].
    Send(Box<SendRequest>),
    /// Sends a message to many users, each in their own person channel (`POST /message/sendbatch`, http-api 4.2).
    /// Returns [`ApiResponse::SentBatch`].
    SendBatch {
        /// The sender. Must not be blank.
        from_uid: Text,
        /// The recipients, at most `limits::SEND_BATCH_MAX`.
        subscribers: Vec<Text>,
        /// The header flags of each message.
        flags: Flags,
        /// The payload of each message, 1 to `limits::PAYLOAD_MAX` bytes.
        payload: Bytes,
    },
    /// Appends messages that were exported from another server (`POST /message/import`, http-api 21.6).
    Import {
        /// The channel to append to.
        channel: ChannelKey,
        /// The next messages of the channel, in seq order. A message with id 0 gets a new id.
        messages: Vec<Record>,
    },
    /// Creates or overwrites a [`ChannelRecord`] (`POST /channel` and `/channel/info`, http-api 6.1 and 6.2). Members
    /// are changed separately, with [`Self::ChangeList`].
    SetChannel {
        /// The channel to create or update.
        channel: ChannelKey,
        /// The new values of all flags.
        flags: ChannelFlags,
    },
    /// Marks a channel as disbanded (`POST /channel/delete`, http-api 6.3). If the channel has no [`ChannelRecord`],
    /// none is created.
    Disband {
        /// The channel to disband.
        channel: ChannelKey,
    },
    /// Changes a member list, deny list or allow list (`POST /channel/subscriber_*`, `blacklist_*` and `whitelist_*`,
    /// http-api 6.4 to 6.8).
    ChangeList {
        /// The channel that has the list.
        channel: ChannelKey,
        /// The list to change.
        list: ListKind,
        /// The uids to add, remove or set.
        change: ListChange,
    },
    /// Reads one page of a channel's list, in uid order (`GET /channel/whitelist`, http-api 6.9, and the routes of the
    /// other lists). Returns [`ApiResponse::List`].
    ReadList {
        /// The channel that has the list.
        channel: ChannelKey,
        /// The list to read.
        list: ListKind,
        /// The last uid of the previous page, or empty for the first page.
        after: Text,
        /// The maximum number of entries to return.
        limit: u32,
    },
    /// Reads a channel's flags and the sizes of its lists (`GET /channel/info`). Returns [`ApiResponse::Channel`].
    ReadChannel {
        /// The channel to read.
        channel: ChannelKey,
    },
    /// Reads a range of messages (`POST /channel/messagesync`, http-api 4.8). Returns [`ApiResponse::Messages`].
    MessageSync(MessageSync),
    /// Looks up individual messages (`POST /messages`, `POST /message` and `GET /message/byclientmsgno`, http-api 4.5
    /// to 4.7).
    ///
    /// Returns [`ApiResponse::Messages`] with the matches in request order: first those of `seqs`, then `ids`, then
    /// `client_msg_nos`. Missing messages are omitted.
    FindMessages {
        /// The channel, and the user for whom it is read.
        locator: ChannelLocator,
        /// The seqs to look up.
        seqs: Vec<u64>,
        /// The message ids to look up.
        ids: Vec<i64>,
        /// The `client_msg_no` values to look up. Each can match one message per sender.
        client_msg_nos: Vec<Text>,
        /// Only messages of this sender are returned. Empty means any sender.
        from_uid: Text,
    },
    /// Reads a channel's newest message and last seq (`GET /channel/last_message` and `/channel/max_message_seq`,
    /// http-api 4.10 and 4.9).
    ///
    /// Returns [`ApiResponse::Messages`] with at most one message. [`MessagePage::end`] holds the last seq.
    LastMessage {
        /// The channel, and the user for whom it is read.
        locator: ChannelLocator,
    },
    /// Lists a user's conversations (`POST /conversation/sync`, http-api 7.1). Returns [`ApiResponse::Conversations`].
    ConversationSync(ConversationSync),
    /// Reads the given conversations of a user (`POST /conversation/syncByChannels`, http-api 7.2).
    ///
    /// Returns [`ApiResponse::Conversations`] with one entry per channel, in request order.
    SyncByChannels {
        /// The user whose conversations are read.
        uid: Text,
        /// The id and type of each channel.
        channels: Vec<(Text, u8)>,
        /// The maximum number of recent messages per conversation. 0 or less selects the default.
        msg_count: i64,
    },
    /// Lists the channels of all conversations of a user (`POST /conversation/channels`, http-api 7.3). Returns
    /// [`ApiResponse::Channels`].
    ConversationChannels {
        /// The user whose channels are listed.
        uid: Text,
    },
    /// Reads one page of a user's channels, in storage order (`GET /user/channels`). Returns [`ApiResponse::Channels`].
    UserChannels {
        /// The user whose channels are listed.
        uid: Text,
        /// The last channel of the previous page, in stored form, or `None` for the first page.
        after: Option<ChannelKey>,
        /// The maximum number of channels to return.
        limit: u32,
    },
    /// Moves a user's read cursor (`POST /conversations/clearUnread`, `setUnread` and `delete`, http-api 7.5 to 7.7).
    MoveCursor {
        /// The user who owns the cursor.
        uid: Text,
        /// The channel id, in client form.
        channel_id: Text,
        /// The channel type.
        channel_type: u8,
        /// The new position.
        to: CursorMove,
    },
    /// Reads a user's unacknowledged commands (`POST /message/sync`, http-api 4.3). Returns [`ApiResponse::Commands`].
    CommandSync {
        /// The user whose commands are read.
        uid: Text,
        /// The maximum number of commands. 0 means `limits::COMMANDS_DEFAULT`.
        limit: u32,
    },
    /// Appends an event to a message (`POST /message/event`, http-api 5.2). Returns [`ApiResponse::Event`].
    AppendEvent(Box<EventRequest>),
    /// Reads the event lanes of a message (`POST /message/eventsync`, http-api 5.3). Returns [`ApiResponse::Events`].
    EventSync(Box<EventSync>),
    /// Acknowledges the commands that the last [`Self::CommandSync`] returned (`POST /message/syncack`, http-api 4.4).
    CommandAck {
        /// The user who has processed the commands.
        uid: Text,
    },
    /// Deletes a channel's log and all data derived from it (cluster-and-raft S80). The channel's next message starts a
    /// new log at seq 1.
    ///
    /// After [`ApiResponse::Done`], the old log is never read or appended to again. Deleting a channel that does not
    /// exist succeeds.
    DeleteChannel {
        /// The channel id, in stored form.
        channel_id: Text,
        /// The channel type.
        channel_type: u8,
    },
    /// An administrative request about hooks (the routes under `/hooks`).
    Hooks(HookRequest),
    /// Lists the channels in which a user may search. Returns [`ApiResponse::Readable`].
    ReadableChannels {
        /// The user who searches.
        uid: Text,
        /// Restricts the result to this channel, in stored form. `None` means all of the user's channels.
        only_channel: Option<ChannelKey>,
    },
    /// Transfers the leadership of a slot.
    ///
    /// After [`ApiResponse::Done`], the target node leads the slot. Automatic rebalancing does not move the slot for as
    /// long as that node remains its leader.
    TransferSlot {
        /// The slot to transfer.
        slot: SlotId,
        /// The node that becomes the leader.
        to: NodeId,
    },
    /// Manages retention rules, deletes messages or erases a user.
    Retention(Box<RetentionRequest>),
    /// Checks that a user has access to a channel. Returns [`ApiResponse::Done`], or [`Refusal::Invalid`] if not.
    CheckAccess {
        /// The channel and the user.
        locator: ChannelLocator,
    },
}

/// A message that a backend sends through the API (http-api 4.1).
///
/// Unless `check` is set, the message is sent with the server's own privileges. The channel's flags (such as a ban)
/// still apply, but its member list, deny list and allow list do not.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SendRequest {
    /// The sender. Empty means the system uid.
    pub from_uid: Text,
    /// The channel id, in client form. Empty for a command that is sent to `subscribers`.
    pub channel_id: Text,
    /// The channel type. 0 if `channel_id` is empty.
    pub channel_type: u8,
    /// If `channel_id` is empty, these users are the recipients of a command. Otherwise they are the message's
    /// audience: the message is stored in the channel's log but hidden from all other members. An empty list then means
    /// the whole channel.
    pub subscribers: Vec<Text>,
    /// The header flags, such as `no_persist` and `sync_once`.
    pub flags: Flags,
    /// The setting bits, as in a SEND frame.
    pub setting: Setting,
    /// The sender's deduplication key. If empty, the server derives one from the message id.
    pub client_msg_no: Text,
    /// The lifetime of the message in seconds. 0 means that it never expires.
    pub expire: u32,
    /// The topic of the message, at most 255 bytes. May be empty.
    pub topic: Text,
    /// The message body, 1 to `limits::PAYLOAD_MAX` bytes.
    pub payload: Bytes,
    /// If `true`, the response waits for the outcome. If `false`, the server responds immediately, with seq 0 and
    /// reason 1 (success).
    pub wait: bool,
    /// If `true`, the message is checked like a SEND from `from_uid`. The user's permissions apply, and so do the
    /// interceptors (hooks that can reject a message).
    pub check: bool,
    /// Whether a plugin sent the message. Such messages are not delivered to bots, which prevents reply loops.
    pub from_plugin: bool,
}

/// An event to append to a message, such as a text delta or the end of a stream (http-api 5.2).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventRequest {
    /// The channel id, in client form as `from_uid` would write it.
    pub channel_id: Text,
    /// The channel type.
    pub channel_type: u8,
    /// The sender of the message. Together with `client_msg_no`, it identifies the message. If it is empty and
    /// `message_id` is 0, the channel must have only one message with that `client_msg_no`.
    pub from_uid: Text,
    /// The id of the message, or 0. It identifies the message if `from_uid` is empty.
    pub message_id: i64,
    /// The `client_msg_no` of the message.
    pub client_msg_no: Text,
    /// The caller's id for this event, 1 to 255 bytes.
    pub event_id: Text,
    /// The kind of event, such as `stream.delta`. Comparisons ignore case and surrounding whitespace.
    pub event_type: Text,
    /// The key of the lane that the event belongs to. Empty means `main`.
    pub event_key: Text,
    /// The visibility of the event. `private` and `restricted` permanently hide the lane, except from a reader that
    /// sets [`EventSync::include_private`].
    pub visibility: Text,
    /// The time of the event, in Unix milliseconds. 0 means now.
    pub occurred_at: i64,
    /// The event data as JSON text, or empty.
    pub payload: Bytes,
}

/// A query for the event lanes of a message (http-api 5.3).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventSync {
    /// The user on whose behalf the lanes are read, or empty for the backend. If set, `channel_id` is written from this
    /// user's point of view, and private lanes are never returned.
    pub login_uid: Text,
    /// The user from whose point of view `channel_id` is written. May be empty if `channel_id` is in stored form. If
    /// several messages have the `client_msg_no`, this user's message is selected.
    pub from_uid: Text,
    /// The channel id, in client form, or in stored form if `from_uid` is empty.
    pub channel_id: Text,
    /// The channel type.
    pub channel_type: u8,
    /// The `client_msg_no` of the message.
    pub client_msg_no: Text,
    /// The key of the lane to read. Empty means all lanes.
    pub event_key: Text,
    /// The query returns only lanes whose last event has a seq above this value.
    pub after_seq: u64,
    /// The maximum number of lanes. 0 means 200, and values above 2000 mean 2000.
    pub limit: u32,
    /// Whether to include private and restricted lanes.
    pub include_private: bool,
    /// The id of the message, or 0 to identify the message by `client_msg_no`.
    pub for_message_id: i64,
}

impl EventRequest {
    /// Returns `true` if the stored id of the channel depends on the sender, which the request omits.
    #[must_use]
    pub fn needs_session(&self) -> bool {
        let is_pair = wukong_base::ids::kind::is_two_party(self.channel_type);
        is_pair && self.from_uid.is_empty() && !self.channel_id.contains('@')
    }
}

impl EventSync {
    /// Returns the user from whose point of view `channel_id` is written.
    #[must_use]
    pub fn reader(&self) -> &Text {
        if self.login_uid.is_empty() { &self.from_uid } else { &self.login_uid }
    }
}

/// Identifies a channel from the point of view of the user who reads it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChannelLocator {
    /// The user for whom the channel is read. May be empty if `channel_id` is in stored form.
    pub login_uid: Text,
    /// The channel id, in client form, or in stored form if `login_uid` is empty.
    pub channel_id: Text,
    /// The channel type.
    pub channel_type: u8,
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

/// A query for a range of a channel's messages (http-api 4.8, semantics 6.6).
///
/// If `start` and `end` are both 0, the query returns the newest messages.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MessageSync {
    /// The user for whom the channel is read.
    pub login_uid: Text,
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
}

/// A query for a user's conversations, ordered by their newest message (http-api 7.1).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConversationSync {
    /// The user whose conversations are read.
    pub uid: Text,
    /// If positive, only messages above the user's read cursor are returned. For a channel with a nonzero seq in
    /// `last_seqs`, that seq is used instead of the read cursor.
    pub version: i64,
    /// The seq of the last message that the client has received in each channel, as (channel id in client form, channel
    /// type, seq). A seq beyond the end of its channel is ignored.
    pub last_seqs: Vec<(Text, u8, u64)>,
    /// The maximum number of recent messages per conversation. If less than 1, the result is empty.
    pub msg_count: i64,
    /// If `true`, has the same effect as a positive `version`.
    pub only_unread: bool,
    /// The channel types to omit. A channel in `last_seqs` is returned regardless of its type.
    pub exclude_types: Vec<u8>,
    /// The page to return, starting at 1. 0 or less disables paging.
    pub page: i64,
    /// The number of conversations per page. 0 or less means 100, and values above 500 mean 500.
    pub page_size: i64,
}

/// The response to an [`ApiRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ApiResponse {
    /// The request succeeded and returns no data.
    Done,
    /// The request failed. With [`Refusal::Timeout`], it may still have taken effect.
    Refused(Refusal),
    /// The messages that a read found.
    Messages(MessagePage),
    /// The conversations of a user.
    Conversations(Vec<Conversation>),
    /// One entry per connection of the requested users.
    Online(Vec<OnlineDevice>),
    /// The system accounts.
    Uids(Vec<Text>),
    /// The outcome of [`ApiRequest::Send`].
    Sent(SendResult),
    /// The recipients for whom a batch send failed, each with the reason. Empty if all sends succeeded.
    SentBatch(Vec<(Text, ReasonCode)>),
    /// One page of a channel's list.
    List {
        /// The entries, in uid order.
        entries: Vec<ListEntry>,
        /// Whether another page follows.
        more: bool,
    },
    /// A list of channels, in stored form.
    Channels(Vec<ChannelKey>),
    /// The channels that a user may search, in stored form. Each comes with the seq up to which its messages are hidden
    /// from the user.
    Readable(Vec<(ChannelKey, u64)>),
    /// The channel's flags and list sizes, or `None` if the channel has no [`ChannelRecord`].
    Channel(Option<Box<ChannelRecord>>),
    /// The unacknowledged commands, each with its channel in stored form. The commands of each channel are in ascending
    /// seq order. The second field holds the events of those commands.
    Commands(Vec<(ChannelKey, Record)>, Events),
    /// The outcome of [`ApiRequest::AppendEvent`].
    Event(EventResponse),
    /// Event lanes, sorted by the seq of their last event, and whether more lanes follow.
    Events(Vec<Lane>, bool),
    /// The response to an [`ApiRequest::Hooks`] that returns data.
    Hooks(Box<HookReport>),
    /// The response to an [`ApiRequest::Retention`] that returns data.
    Retention(Box<RetentionResponse>),
}

/// The events of the messages in a response, by message id (http-api 5.4). A message that cannot have events has no
/// entry.
///
/// If a lane has newer text that exists only in memory, the entry contains that text instead of the stored text.
pub type Events = BTreeMap<i64, Box<MessageEvents>>;

/// Returns the total size of messages and their events, in bytes.
#[must_use]
pub fn total_bytes(records: &[Record], events: &Events) -> usize {
    records.iter().map(Record::size).sum::<usize>() + events.values().map(|e| e.bytes()).sum::<usize>()
}

impl ApiResponse {
    /// Returns the size of the messages and events in this response, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        match self {
            Self::Messages(page) => total_bytes(&page.messages, &page.events),
            Self::Conversations(list) => list.iter().map(|c| total_bytes(&c.recents, &c.events)).sum(),
            Self::Commands(list, events) => {
                list.iter().map(|(_, r)| r.size()).sum::<usize>() + total_bytes(&[], events)
            }
            _ => 0,
        }
    }
}

/// The outcome of appending an event.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventResponse {
    /// The sender of the message, even if the request omitted it.
    pub from_uid: Text,
    /// The key of the lane that received the event.
    pub event_key: Text,
    /// The seq of the event. Text deltas are not stored individually and have no seq of their own. For a delta, this is
    /// the seq of the lane's last stored event.
    pub seq: u64,
    /// The status of the lane after the event.
    pub status: LaneStatus,
    /// Whether a part of the lane's content was lost in a crash. A snapshot with the whole content repairs the lane.
    pub incomplete: bool,
}

/// One connection of a user in an [`ApiRequest::OnlineStatus`] query.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct OnlineDevice {
    /// The user who is connected.
    pub uid: Text,
    /// The device type: 0 app, 1 web, 2 PC.
    pub device_flag: u8,
}

/// The outcome of a message that was sent through the API.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SendResult {
    /// The id that the server assigned to the message.
    pub message_id: i64,
    /// The seq of the message. 0 if the message is not stored, or if the request did not wait for the outcome.
    pub seq: u64,
    /// The request's `client_msg_no`, or the one that the server generated.
    pub client_msg_no: Text,
    /// The result code. `SYSTEM_ERROR` means that the message may have been stored. Any other failure means that the
    /// message was not stored.
    pub reason: ReasonCode,
}

/// One user on a channel's list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListEntry {
    /// The listed user.
    pub uid: Text,
    /// The time at which the user was added, in Unix milliseconds.
    pub since_ms: u64,
}

/// The result of reading a channel's messages (http-api 4.8).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MessagePage {
    /// The `start` of the [`MessageSync`] query. 0 for other reads.
    pub start: u64,
    /// The `end` of the [`MessageSync`] query, or the channel's last seq for [`ApiRequest::LastMessage`]. 0 for other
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
    /// The messages, in ascending seq order. [`ApiRequest::FindMessages`] returns them in request order instead.
    pub messages: Vec<Record>,
    /// The seqs that have no message for the reader. Only an [`ApiRequest::MessageSync`] with both bounds has any.
    pub placeholders: Placeholders,
    /// The events of the messages. Only [`ApiRequest::MessageSync`] fills this field.
    pub events: Events,
}

/// One conversation in the response to `/conversation/sync`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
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
    /// The most recent messages, newest first.
    pub recents: Vec<Record>,
    /// The events of the messages in `recents`.
    pub events: Events,
}

impl ApiRequest {
    /// Returns whether the request is rejected while disk space is low. This applies to most requests that may change
    /// stored data.
    #[must_use]
    pub fn is_write(&self) -> bool {
        match self {
            Self::OnlineStatus { .. }
            | Self::SystemUids
            | Self::TransferSlot { .. }
            | Self::ReadList { .. }
            | Self::ReadChannel { .. }
            | Self::MessageSync(_)
            | Self::FindMessages { .. }
            | Self::LastMessage { .. }
            | Self::CheckAccess { .. }
            | Self::ConversationSync(_)
            | Self::SyncByChannels { .. }
            | Self::ConversationChannels { .. }
            | Self::UserChannels { .. }
            | Self::ReadableChannels { .. }
            | Self::CommandSync { .. }
            | Self::EventSync(_)
            | Self::CloseConn { .. } => false,
            Self::Hooks(request) => matches!(request, HookRequest::Replay { .. }),
            // Retention frees disk space, so it must work while space is low.
            Self::Retention(_) => false,
            Self::Send(send) => !send.flags.no_persist(),
            Self::SendBatch { flags, .. } => !flags.no_persist(),
            Self::SetToken { .. }
            | Self::QuitDevices { .. }
            | Self::ChangeSystemUids { .. }
            | Self::Import { .. }
            | Self::SetChannel { .. }
            | Self::Disband { .. }
            | Self::ChangeList { .. }
            | Self::MoveCursor { .. }
            | Self::CommandAck { .. }
            | Self::AppendEvent(_)
            | Self::DeleteChannel { .. } => true,
        }
    }

    /// Returns an upper bound on the memory, in bytes, that messages occupy while this request executes. The bound
    /// covers the response and the storage reads in flight.
    #[must_use]
    pub fn bytes_max(&self) -> usize {
        let page_bytes_max = limits::SYNC_BYTES_MAX as usize + limits::PAYLOAD_MAX;
        let page_bytes = |count: usize| limits::PAYLOAD_MAX.saturating_mul(count).min(page_bytes_max);
        match self {
            // The factor 2 reserves as much memory for the messages' events as for the messages themselves.
            Self::MessageSync(query) if query.limit > 0 => {
                2 * page_bytes(usize::try_from(query.limit).unwrap_or(usize::MAX))
            }
            Self::MessageSync(_) => 2 * page_bytes_max,
            Self::FindMessages { seqs, ids, client_msg_nos, .. } => {
                let matches_max = limits::SAME_CLIENT_MSG_NO_MAX as usize * client_msg_nos.len();
                page_bytes(seqs.len() + ids.len() + matches_max)
                    // The last term covers the storage read in flight, which holds at most `FIND_PAGE` messages.
                    + limits::PAYLOAD_MAX * matches_max.min(limits::FIND_PAGE)
            }
            Self::LastMessage { .. } => page_bytes(1),
            Self::ConversationSync(_) | Self::SyncByChannels { .. } => {
                limits::CONVERSATION_NEWEST_BYTES + limits::CALL_READS_BYTES
            }
            Self::CommandSync { .. } => 2 * limits::SYNC_BYTES_MAX as usize + limits::CALL_READS_BYTES,
            _ => 0,
        }
    }

    /// Returns the shard of this node that must receive the request. For most requests, this is the shard that the
    /// request's slot maps to. `slots` is the total number of slots, and `shards` is the number of shards on this node.
    ///
    /// If another node leads the slot, the returned shard forwards the request to that leader.
    #[must_use]
    pub fn target_shard(&self, slots: u16, shards: u8) -> ShardId {
        match self {
            Self::CloseConn { conn, .. } => ShardId(conn.shard.id().0 % shards.max(1)),
            Self::Hooks(HookRequest::State { shard }) => ShardId(shard.0 % shards.max(1)),
            _ => shard_of(self.slot(slots), shards),
        }
    }

    /// Returns the request's slot, or slot 0 if the request has none. For most requests, this is the slot that the uid
    /// or channel id hashes to.
    fn slot(&self, slots: u16) -> SlotId {
        let key_slot = |key: &str| slot_of(key, slots);
        let channel_slot = |uid: &str, id: &Text, kind: u8| match wukong_base::ids::access::resolve(uid, id, kind) {
            Ok(key) => key_slot(&key.id),
            Err(_) => key_slot(uid),
        };
        match self {
            Self::SetToken { uid, .. }
            | Self::QuitDevices { uid, .. }
            | Self::SyncByChannels { uid, .. }
            | Self::ConversationChannels { uid }
            | Self::UserChannels { uid, .. }
            | Self::ReadableChannels { uid, .. }
            | Self::MoveCursor { uid, .. }
            | Self::CommandSync { uid, .. }
            | Self::CommandAck { uid } => key_slot(uid),
            Self::ConversationSync(q) => key_slot(&q.uid),
            Self::OnlineStatus { uids } => uids.first().map_or(SlotId(0), |u| key_slot(u)),
            Self::ChangeSystemUids { .. } | Self::SystemUids | Self::CloseConn { .. } => SlotId(0),
            Self::Send(s) if s.check && s.from_uid.is_empty() => key_slot(wukong_base::ids::channel::SYSTEM_UID),
            Self::Send(s) if s.check => key_slot(&s.from_uid),
            Self::Send(s) if !s.channel_id.is_empty() && s.from_uid.is_empty() => {
                channel_slot(wukong_base::ids::channel::SYSTEM_UID, &s.channel_id, s.channel_type)
            }
            Self::Send(s) if !s.channel_id.is_empty() => channel_slot(&s.from_uid, &s.channel_id, s.channel_type),
            Self::Send(s) => key_slot(&wukong_base::ids::channel::temp_channel_id(&s.subscribers)),
            Self::SendBatch { from_uid, .. } => key_slot(from_uid),
            Self::SetChannel { channel, .. }
            | Self::Import { channel, .. }
            | Self::Disband { channel }
            | Self::ChangeList { channel, .. }
            | Self::ReadList { channel, .. }
            | Self::ReadChannel { channel } => key_slot(&channel.id),
            Self::FindMessages { locator, .. } | Self::LastMessage { locator } | Self::CheckAccess { locator } => {
                channel_slot(&locator.login_uid, &locator.channel_id, locator.channel_type)
            }
            // The message's stream session is stored in the slot that the client form of the channel id hashes to, so
            // the id is not converted here.
            Self::AppendEvent(e) => key_slot(&e.channel_id),
            Self::EventSync(q) => channel_slot(q.reader(), &q.channel_id, q.channel_type),
            Self::MessageSync(q) => channel_slot(&q.login_uid, &q.channel_id, q.channel_type),
            Self::TransferSlot { slot, .. } => *slot,
            Self::Retention(request) => request.slot(slots),
            Self::DeleteChannel { channel_id, .. } => key_slot(channel_id),
            Self::Hooks(HookRequest::State { .. }) => SlotId(0),
            Self::Hooks(HookRequest::DeadLetters { slot, .. } | HookRequest::Channels { slot, .. }) => *slot,
            Self::Hooks(HookRequest::DeadLetter(id) | HookRequest::Retry(id) | HookRequest::Drop(id)) => id.slot,
            Self::Hooks(HookRequest::Replay { channel, .. }) => key_slot(&channel.id),
        }
    }
}
