//! Calls that the HTTP edge makes into the core. The edge parses and formats; the core decides.

mod forward;
pub mod hooks;
pub mod retention;
mod validate;

pub use forward::RetryPolicy;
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

/// A call (http-api.md gives the routes). Channel ids are in client form, as the routes take them, where a `login_uid`, `uid` or
/// `from_uid` stands beside them; in stored form otherwise.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ApiRequest {
    /// POST /user/token (http-api 8.1).
    SetToken { uid: Text, token: Text, device_flag: u8, device_level: u8 },
    /// POST /user/device_quit (8.2): these flags lose their tokens and connections.
    QuitDevices { uid: Text, flags: Vec<u8> },
    /// POST /conn/kick (9): DISCONNECT 12, closed after 2 s; /conn/remove: closed at once. To the shard that has it, which may not
    /// have it any more. Node 0 in its address is this process.
    CloseConn { conn: ConnRef, kick: bool },
    /// POST /user/onlinestatus (8.3). Answer: `Online`.
    OnlineStatus { uids: Vec<Text> },
    /// POST /user/systemuids_add and _remove (8.4).
    ChangeSystemUids { uids: Vec<Text>, add: bool },
    /// GET /user/systemuids (8.5). Answer: `Uids`.
    SystemUids,
    /// POST /message/send (4.1). Answer: `Sent`.
    Send(Box<SendRequest>),
    /// POST /message/sendbatch (4.2): one person message to each. Answer: `SentBatch`.
    SendBatch { from_uid: Text, subscribers: Vec<Text>, flags: Flags, payload: Bytes },
    /// POST /message/import (21.6): the next messages of a channel, as another server stored them. Id 0: it gets a new one.
    Import { channel: ChannelKey, messages: Vec<Record> },
    /// POST /channel (6.1) and /channel/info (6.2): writes the whole record. Members are changed by `ChangeList`.
    SetChannel { channel: ChannelKey, flags: ChannelFlags },
    /// POST /channel/delete (6.3). A channel without a record stays without.
    Disband { channel: ChannelKey },
    /// POST /channel/subscriber_*, blacklist_*, whitelist_* (6.4 to 6.8).
    ChangeList { channel: ChannelKey, list: ListKind, change: ListChange },
    /// GET /channel/whitelist (6.9), and the other lists: a page after the uid `after`, in order. Answer: `List`.
    ReadList { channel: ChannelKey, list: ListKind, after: Text, limit: u32 },
    /// GET /channel/info: its flags, and how many are on its lists. Answer: `Channel`.
    ReadChannel { channel: ChannelKey },
    /// POST /channel/messagesync (http-api 4.8). Answer: `Messages`.
    MessageSync(MessageSync),
    /// POST /messages (4.5), /message (4.6), GET /message/byclientmsgno (4.7): matches in the order of the three lists, misses left
    /// out. Answer: `Messages`.
    FindMessages { locator: ChannelLocator, seqs: Vec<u64>, ids: Vec<i64>, client_msg_nos: Vec<Text> },
    /// GET /channel/last_message (4.10) and max_message_seq (4.9). Answer: `Messages`, with the last seq as `end`; at most one.
    LastMessage { locator: ChannelLocator },
    /// POST /conversation/sync (http-api 7.1). Answer: `Conversations`.
    ConversationSync(ConversationSync),
    /// POST /conversation/syncByChannels (7.2): one row per channel, in this order. Answer: `Conversations`.
    SyncByChannels { uid: Text, channels: Vec<(Text, u8)>, msg_count: i64 },
    /// POST /conversation/channels (7.3). Answer: `Channels`, in stored form.
    ConversationChannels { uid: Text },
    /// GET /user/channels: a page of them, behind `after`. Answer: `Channels`, in the order of pages.
    UserChannels { uid: Text, after: Option<ChannelKey>, limit: u32 },
    /// POST /conversations/clearUnread, setUnread, delete (7.5 to 7.7).
    MoveCursor { uid: Text, channel_id: Text, channel_type: u8, to: CursorMove },
    /// POST /message/sync (4.3). Answer: `Commands`.
    CommandSync { uid: Text, limit: u32 },
    /// POST /message/event (5.2). Answer: `Event`.
    AppendEvent(Box<EventRequest>),
    /// POST /message/eventsync (5.3). Answer: `Events`.
    EventSync(Box<EventSync>),
    /// POST /message/syncack (4.4): the last answer to `CommandSync` was dealt with.
    CommandAck { uid: Text },
    /// The channel's log goes, and whatever is derived from it; its next message begins a new log at seq 1 (cluster-and-raft
    /// S80). The id is in stored form. Done: nothing of the old log is read, and nothing is added to it, any more. A channel that is
    /// not there is deleted already.
    DeleteChannel { channel_id: Text, channel_type: u8 },
    /// The routes below /hooks.
    Hooks(HookRequest),
    /// Where a user may search: in all their channels, or `only` in this one, in stored form. Answer: `Readable`.
    ReadableChannels { uid: Text, only_channel: Option<ChannelKey> },
    /// That node is to lead the slot. Done: it does, and the balance leaves the slot there for as long as it does.
    TransferSlot { slot: SlotId, to: NodeId },
    /// Rules of retention, and what deletes messages and users.
    Retention(Box<RetentionRequest>),
}

/// A message that a back end sends (http-api 4.1). Without `check` the sender acts as the system device: lists are not asked, flags are.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SendRequest {
    /// Empty: the system uid.
    pub from_uid: Text,
    /// Client form; empty for a command to `subscribers`.
    pub channel_id: Text,
    pub channel_type: u8,
    /// Without a channel: a command to exactly these. Beside one: the audience of a message in its log.
    pub subscribers: Vec<Text>,
    pub flags: Flags,
    pub setting: Setting,
    /// Empty: made from the message id.
    pub client_msg_no: Text,
    pub expire: u32,
    pub topic: Text,
    pub payload: Bytes,
    /// Answer once the outcome is known; otherwise at once, with seq 0 and reason 1.
    pub wait: bool,
    /// It is judged like a SEND of `from_uid`: by their rights, and by whoever is asked before a message is accepted.
    pub check: bool,
    /// A plugin sends it.
    pub from_plugin: bool,
}

/// An event of a message (http-api 5.2).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventRequest {
    /// Client form, as for a message of `from_uid`.
    pub channel_id: Text,
    pub channel_type: u8,
    /// Who sent the message. Empty: as its session says, else the system.
    pub from_uid: Text,
    /// 0: as its session says.
    pub message_id: i64,
    pub client_msg_no: Text,
    pub event_id: Text,
    /// Compared without case and blanks.
    pub event_type: Text,
    /// Empty: `main`.
    pub event_key: Text,
    pub visibility: Text,
    /// ms; 0: now.
    pub occurred_at: i64,
    /// JSON text, or empty.
    pub payload: Bytes,
}

/// A question for the lanes of a message (http-api 5.3).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventSync {
    /// May be empty where `channel_id` is in stored form.
    pub from_uid: Text,
    pub channel_id: Text,
    pub channel_type: u8,
    pub client_msg_no: Text,
    /// Empty: all.
    pub event_key: Text,
    /// Lanes whose last event is above it.
    pub after_seq: u64,
    /// 0: 200; at most 2000.
    pub limit: u32,
    /// Lanes whose last event is not for everybody, too.
    pub include_private: bool,
    /// The message with which the lanes will be shown: those of another one that has an audience are not told. 0: the back end asks.
    pub for_message_id: i64,
}

/// A channel as a reader names it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChannelLocator {
    /// May be empty where `channel_id` is in stored form.
    pub login_uid: Text,
    pub channel_id: Text,
    pub channel_type: u8,
}

/// A change of one of a channel's lists. Up to `limits::LIST_CHANGE_MAX` uids; repeated ones count once.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ListChange {
    Add(Vec<Text>),
    Remove(Vec<Text>),
    /// These and nobody else, from one moment to the next.
    Set(Vec<Text>),
}

/// Where a read position moves (http-api 7.5 to 7.7).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CursorMove {
    /// Everything is read.
    Clear,
    /// So many are unread, or all there are. May move back (decisions D8).
    Unread(u64),
    /// Nothing up to the newest message is shown any more.
    Delete,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MessageSync {
    pub login_uid: Text,
    pub channel_id: Text,
    pub channel_type: u8,
    pub start: u64,
    pub end: u64,
    /// As given by the caller; 0 or less means 100, above 10,000 means 10,000.
    pub limit: i64,
    /// pull_mode 1.
    pub pull_up: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConversationSync {
    pub uid: Text,
    pub version: i64,
    /// What the client holds: channel id in client form, type, last seq.
    pub last_seqs: Vec<(Text, u8, u64)>,
    pub msg_count: i64,
    pub only_unread: bool,
    pub exclude_types: Vec<u8>,
    pub page: i64,
    pub page_size: i64,
}

/// Answer to a call.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ApiResponse {
    Done,
    Refused(Refusal),
    Messages(MessagePage),
    Conversations(Vec<Conversation>),
    Online(Vec<OnlineDevice>),
    Uids(Vec<Text>),
    Sent(SendResult),
    /// Who was not sent to, and why.
    SentBatch(Vec<(Text, ReasonCode)>),
    List {
        entries: Vec<ListEntry>,
        more: bool,
    },
    Channels(Vec<ChannelKey>),
    /// Channels in stored form, each with the seq up to which the user sees nothing of it.
    Readable(Vec<(ChannelKey, u64)>),
    /// Nothing: it has no record.
    Channel(Option<Box<ChannelRecord>>),
    /// Ascending within each channel, whose stored id stands beside each message.
    Commands(Vec<(ChannelKey, Record)>, Events),
    Event(EventResponse),
    /// Lanes by the seq of their last event, and whether there are more.
    Events(Vec<Lane>, bool),
    Hooks(Box<HookReport>),
    Retention(Box<RetentionResponse>),
}

/// Events of messages that have any, or may have, by message id (http-api 5.4). Text that is in memory stands over what is stored.
pub type Events = BTreeMap<i64, Box<MessageEvents>>;

/// Bytes of messages, with what became of them.
#[must_use]
pub fn total_bytes(records: &[Record], events: &Events) -> usize {
    records.iter().map(Record::size).sum::<usize>() + events.values().map(|e| e.bytes()).sum::<usize>()
}

impl ApiResponse {
    /// Of the messages in it.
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

/// What became of an event.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventResponse {
    pub from_uid: Text,
    pub event_key: Text,
    /// Its own; of a delta that of the last stored event of its key.
    pub seq: u64,
    pub status: LaneStatus,
}

/// One connection of a user who was asked for.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct OnlineDevice {
    pub uid: Text,
    pub device_flag: u8,
}

/// What became of a message of the API. A reason other than success: it is not stored, or (SystemError) perhaps.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SendResult {
    pub message_id: i64,
    /// 0: not stored, or not waited for.
    pub seq: u64,
    pub client_msg_no: Text,
    pub reason: ReasonCode,
}

/// Somebody on a list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListEntry {
    pub uid: Text,
    /// Wall time of the change that put them there, ms.
    pub since_ms: u64,
}

/// Messages in ascending seq order (http-api 4.8).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MessagePage {
    pub start: u64,
    pub end: u64,
    pub more: bool,
    /// All messages up to this seq are deleted. 0 also if the page lies above all deleted ones.
    pub deleted_to: u64,
    /// The channel's stored id, which the message objects of the answer are made from (http-api 2.7).
    pub channel_id: Text,
    pub channel_type: u8,
    pub messages: Vec<Record>,
    /// Of messages that were synced.
    pub events: Events,
}

/// One row of /conversation/sync.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Conversation {
    /// Client form: the peer's uid for a person channel.
    pub channel_id: Text,
    /// Stored form, for the message objects.
    pub stored_id: Text,
    pub channel_type: u8,
    pub unread: u64,
    pub read_to: u64,
    /// Newest first.
    pub recents: Vec<Record>,
    pub events: Events,
}

impl ApiRequest {
    /// Whether it may change anything that is stored; those that do wait for space on the disk.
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
            | Self::ConversationSync(_)
            | Self::SyncByChannels { .. }
            | Self::ConversationChannels { .. }
            | Self::UserChannels { .. }
            | Self::ReadableChannels { .. }
            | Self::CommandSync { .. }
            | Self::EventSync(_)
            | Self::CloseConn { .. } => false,
            Self::Hooks(request) => matches!(request, HookRequest::Replay { .. }),
            // It is the way to more space.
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

    /// Bytes of messages that are held for it at most, in its answer and in reads for it.
    #[must_use]
    pub fn bytes_max(&self) -> usize {
        let page_bytes_max = limits::SYNC_BYTES_MAX as usize + limits::PAYLOAD_MAX;
        let page_bytes = |count: usize| limits::PAYLOAD_MAX.saturating_mul(count).min(page_bytes_max);
        match self {
            // As much again for what became of them.
            Self::MessageSync(query) if query.limit > 0 => {
                2 * page_bytes(usize::try_from(query.limit).unwrap_or(usize::MAX))
            }
            Self::MessageSync(_) => 2 * page_bytes_max,
            Self::FindMessages { seqs, ids, client_msg_nos, .. } => {
                let matches_max = limits::SAME_CLIENT_MSG_NO_MAX as usize * client_msg_nos.len();
                page_bytes(seqs.len() + ids.len() + matches_max)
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

    /// The shard of this node to hand the call to: the one that owns its key. In a cluster it goes on to the leader of the slot.
    #[must_use]
    pub fn target_shard(&self, slots: u16, shards: u8) -> ShardId {
        match self {
            Self::CloseConn { conn, .. } => ShardId(conn.shard.id().0 % shards.max(1)),
            Self::Hooks(HookRequest::State { shard }) => ShardId(shard.0 % shards.max(1)),
            _ => shard_of(self.slot(slots), shards),
        }
    }

    fn slot(&self, slots: u16) -> SlotId {
        let key_slot = |key: &str| slot_of(key, slots);
        let channel_slot =
            |uid: &str, id: &Text, kind: u8| match wukong_base::ids::channel::stored_key_for_read(uid, id, kind) {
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
            Self::FindMessages { locator, .. } | Self::LastMessage { locator } => {
                channel_slot(&locator.login_uid, &locator.channel_id, locator.channel_type)
            }
            // Where its session is.
            Self::AppendEvent(e) => key_slot(&e.channel_id),
            Self::EventSync(q) => channel_slot(&q.from_uid, &q.channel_id, q.channel_type),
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
