//! Shard messages that expect a response.
//!
//! Each request names the address for its response. Requests use no credit (backpressure), because their number is
//! already bounded by the connections, channels and API calls that exist.
//!
//! The *owner* is the shard that holds a client's connection. The *user authority* and the *channel authority* are the
//! shards that lead the slot of a user or of a channel. A channel id in *stored form* is the same for all users, for
//! example `bob@alice` for a person channel.
//!
//! A *seq* is a message's sequence number in its channel. The *viewer* is the user for whom a channel is read. A
//! message's *audience*, if it has one, lists the users who may see it. The message is *hidden* from the other members.
//! An *event* is an update to a message that was already sent, such as the next part of a streamed reply.

use super::{Access, ChannelRef, MemberHint};
use crate::api::hooks::{SendCheck, TokenCheck};
use crate::api::{self, ApiRequest, EventRequest, Events};
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};
use wukong_base::error::Refusal;
use wukong_base::ids::{Address, CallId, ChannelKey, ConnId, Epoch, Feed, ShardAddr, SlotId, channel_type};
use wukong_base::time::Instant;
use wukong_proto::{Actor, ReasonCode, Text};
use wukong_store::Record;
use wukong_store::lists::MembershipChange;
use wukong_store::rows::ChangeMark;
use wukong_store::tables::Command;

/// A request to the shard that is responsible for a user, channel or slot.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum ShardRequest {
    /// Records that a user takes part in a channel. Sent by the channel authority to the user's slot.
    Membership {
        /// The requesting channel.
        reply_to: Address<ChannelRef>,
        /// The participant.
        uid: Text,
        /// The channel, in stored form.
        channel: ChannelKey,
    },
    /// Writes the membership rows of several users. Sent by the channel's slot to the users' slot.
    Memberships(Box<MembershipsRequest>),
    /// Checks whether a user is banned from sending. Sent by the owner to the user's slot.
    SendBan {
        /// The requesting connection.
        reply_to: Address<ConnId>,
        /// The user to check.
        uid: Text,
    },
    /// Looks up a sender in the recipient's deny list and allow list. Sent by the channel authority to the recipient's
    /// slot.
    ContactCheck(Box<ContactCheckRequest>),
    /// Invalidates cached data, such as a user's deny list or the system accounts. Sent to every shard by the slot in
    /// which the data changed.
    Invalidate {
        /// The API call that waits for the invalidation. The id is 0 if no call waits.
        reply_to: Address<u64>,
        /// The data to invalidate.
        invalidation: Invalidation,
    },
    /// Renews the lease that allows the requesting shard to use data that it has cached from the target shard's slots.
    /// Sent to every shard of a node.
    Lease {
        /// The requesting shard. The id is that shard's monotonic clock reading at the time of the request.
        reply_to: Address<u64>,
    },
    /// Lists the connections of some users. Sent by an API call to the user authority.
    Online {
        /// The requesting call.
        reply_to: Address<u64>,
        /// The users to look up, all in the same slot.
        uids: Vec<Text>,
    },
    /// Reads a channel's messages. Sent by an API call, a hook feed or a connection to the channel authority.
    Read(Box<ReadJob>),
    /// Asks another voter where its logs of some quiesced (idle) channels end. Sent by the channel authority, which
    /// uses the responses to confirm that a read is up to date without waking the channel's Raft group.
    Heads {
        /// The requesting shard.
        reply_to: ShardAddr,
        /// The channels, each with the id of the read that waits for it.
        channels: Vec<(u64, ChannelKey)>,
    },
    /// Appends an event to a message. Sent by an API call to the channel authority.
    Event(Box<EventJob>),
    /// Checks whether a message may be sent. Sent by the channel authority to the interceptors (hooks that can reject
    /// or change a message).
    Intercept(Box<InterceptJob>),
    /// Validates a login through the external token check.
    Token {
        /// The pending login.
        reply_to: Address<u64>,
        /// The credentials to validate.
        check: Box<TokenCheck>,
    },
    /// Forwards an API request from the shard that received it to the leader of its slot.
    Call {
        /// The original call.
        reply_to: Address<CallId>,
        /// The request to execute.
        request: Box<ApiRequest>,
    },
    /// Proposes a command to another slot on behalf of an API call.
    Propose {
        /// The requesting call.
        reply_to: Address<u64>,
        /// The slot whose log receives the command.
        slot: SlotId,
        /// The command to propose.
        command: Box<Command>,
    },
    /// Lists one page of the channels that are *dirty* on the target shard: channels that may have unfinished work.
    /// Sent by the slot's leader to another voter.
    Dirty {
        /// The requesting shard.
        reply_to: ShardAddr,
        /// The slot whose channels are listed.
        slot: SlotId,
        /// The last channel of the previous page, or `None` for the first page.
        after: Option<ChannelKey>,
    },
    /// Follows a channel. Sent by the owner of subscribed connections to the channel authority.
    Watch(Box<super::watch::WatchRequest>),
    /// Asks a slot's leader which of its channels have not changed since an earlier read.
    Unchanged {
        /// The API call that waits for the response.
        reply_to: Address<u64>,
        /// The slot of the channels.
        slot: SlotId,
        /// One entry per channel.
        probes: Vec<ChangeProbe>,
    },
    /// Carries several reads of one API call to the shard that leads their slots.
    Reads(super::ReadBatch),
    /// Executes an API request as a step of another call.
    Subcall(Box<super::Subcall>),
}

/// One channel of [`ShardRequest::Unchanged`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeProbe {
    /// The requester's number for the channel.
    pub id: u32,
    /// A hash of the channel id.
    pub bucket: u16,
    /// The [`ReadResponse::mark`] of the earlier read.
    pub mark: ChangeMark,
}

/// Identifies one part of an outbox entry. An outbox entry stores membership changes that one slot must still deliver
/// to other slots.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct OutboxPartId {
    /// The slot that holds the outbox entry.
    pub slot: SlotId,
    /// The log index of the command that created the entry.
    pub index: u64,
    /// The number of the part within that command.
    pub part: u32,
}

/// A request to write the membership rows of some users. The version of the rows is `reply_to.id.index`: the log index
/// of the command that caused the change.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct MembershipsRequest {
    /// The requesting shard, and the part of the outbox entry that is complete once the rows are written.
    pub reply_to: Address<OutboxPartId>,
    /// The slot that the users belong to.
    pub slot: SlotId,
    /// The channel that the users join or leave, in stored form.
    pub channel: ChannelKey,
    /// The change to apply to each row.
    pub join: MembershipChange,
    /// The affected users.
    pub uids: Vec<Text>,
}

/// Identifies the requester of a contact check or an interception within its shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CheckRequester {
    /// A channel that authorizes a SEND.
    Channel(ChannelRef),
    /// The API call with this id.
    Call(u64),
    /// A watcher that must know whether a subscriber has blocked the sender of a command. Needs feature level 2.
    Watcher {
        /// The id of the watcher.
        id: u64,
        /// The position of the check among the watcher's checks in flight.
        index: u32,
    },
}

/// A request to check whether a sender may write to a recipient.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ContactCheckRequest {
    /// The requester.
    pub reply_to: Address<CheckRequester>,
    /// The user whose lists are checked.
    pub recipient: Text,
    /// The user to look up in the lists.
    pub sender: Text,
    /// The requester's cache version at the time of the request. The response echoes it, so that a stale result is
    /// detected.
    pub cache_version: u32,
    /// Whether the channel only needs the bans of `recipient`, which is then the uid of a sender. The response echoes
    /// it.
    pub is_ban_check: bool,
    /// The number of users whom `recipient` adds to a group. They are charged to `recipient` as new chats.
    pub invitations: u8,
}

/// A request to run the interceptors on a message.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct InterceptJob {
    /// The requester.
    pub reply_to: Address<CheckRequester>,
    /// The message to check.
    pub message: SendCheck,
    /// Whether the message is from the backend or from a system account.
    pub is_trusted: bool,
    /// The deadline of the SEND. Once it has passed, the owner has already responded to the client.
    pub deadline: Instant,
}

/// Slot data that has changed, and that other shards may have cached.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Invalidation {
    /// This user's settings, deny list and allow list.
    User(Text),
    /// The system accounts. Holds the epoch of the slot that stores them, and the complete new list.
    SystemUids(Epoch, #[serde(with = "wukong_base::shared")] Arc<[Text]>),
    /// Data that only the slot's leader caches, so only a former leader can have a stale copy.
    ///
    /// The target shard has nothing to remove, and only acknowledges the request. A former leader learns of its
    /// successor before the request arrives, and stops using its cache at that point.
    FormerLeader,
    /// The ids of deleted messages, which push queues and queues of RECV retries may still hold.
    Messages(Vec<i64>),
}

/// Selects the messages that a read returns.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReadKind {
    /// A range of messages (semantics 6.6). If `start` and `end` are both 0, selects the newest messages.
    Window {
        /// The seq at which reading starts (inclusive).
        start: u64,
        /// The seq at which reading stops (exclusive). 0 means no bound.
        end: u64,
        /// The maximum number of messages, already clamped to `1..=10_000`.
        limit: u64,
        /// If `true`, reads toward newer messages. If `false`, reads toward older messages.
        pull_up: bool,
        /// The size limit in bytes. The read ends early when it exceeds the limit, but always includes the first
        /// message.
        bytes: u32,
    },
    /// The newest messages, and the seq of the viewer's own last message.
    Newest {
        /// The lowest seq to return.
        from: u64,
        /// The maximum number of messages.
        count: u64,
        /// The seq up to which the viewer has read the channel. Later messages are unread, which matters for
        /// [`ReadResponse::hidden`].
        read_to: u64,
        /// The viewer's own messages up to this seq do not advance `read_to`.
        marked_seq: u64,
        /// The size limit in bytes. Older messages are omitted when the limit is exceeded, but the newest message is
        /// always included.
        bytes: u32,
    },
    /// No messages, only the count in [`ReadResponse::hidden`]. The read scans backward from the end of the log until
    /// it has passed `count` visible messages, and counts the hidden messages on the way.
    Unread {
        /// The number of visible messages to count back from the end of the log.
        count: u64,
    },
    /// Only the newest of the messages that [`Self::Newest`] would return. An API call that covers many channels uses
    /// this kind first, to choose the channels that it then reads with [`Self::Newest`].
    Latest {
        /// The lowest seq to consider.
        from: u64,
        /// The number of newest messages to consider.
        count: u64,
    },
    /// The messages of a seq range, including expired ones. Used for hooks and deletions. If the range exceeds the size
    /// limit of a read, only its first messages are returned.
    Log {
        /// The expected generation of the log, or 0 for any. If the log has another one, no messages are returned.
        generation: u64,
        /// The first seq to read (inclusive).
        from: u64,
        /// The last seq to read (inclusive).
        to: u64,
    },
    /// Individual messages, in request order. Missing messages are omitted. [`ReadResponse::full`] is set if more
    /// matches may exist than fit in one response.
    Find {
        /// The seqs to look up.
        seqs: Vec<u64>,
        /// The message ids to look up.
        ids: Vec<i64>,
        /// The `client_msg_no` values to look up.
        client_msg_nos: Vec<Text>,
        /// Only messages of this sender are returned. Empty means any sender.
        from_uid: Text,
    },
    /// The one message that a query identifies. The read fails with [`Refusal::MessageGone`] if that message is deleted
    /// or has expired, and with [`Refusal::Invalid`] if the query is ambiguous. [`ReadJob::events`] also returns the
    /// private lanes.
    Message(Box<MessageQuery>),
    /// The unread count of [`Self::Newest`] with one message. A tombstone takes the place of that message.
    Count {
        /// The lowest seq to consider.
        from: u64,
        /// See [`Self::Newest::read_to`].
        read_to: u64,
        /// See [`Self::Newest::marked_seq`].
        marked_seq: u64,
    },
}

/// Identifies a message by the fields of an event request.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct MessageQuery {
    /// The `client_msg_no` of the message.
    pub client_msg_no: Text,
    /// The sender of the message, or empty.
    pub from_uid: Text,
    /// The id of the message, or 0.
    pub message_id: i64,
    /// If `true`, a `from_uid` selects the message and takes precedence over `message_id`. If `false`, `message_id`
    /// takes precedence, and `from_uid` only chooses among several messages with the `client_msg_no`.
    pub is_exact: bool,
}

impl ReadKind {
    /// A read that returns no messages, only the channel's last seq.
    pub const END: Self = Self::Unread { count: 0 };

    /// Returns whether the read returns messages of `sender`. Only [`Self::Find`] can exclude senders.
    #[must_use]
    pub fn selects_sender(&self, sender: &Text) -> bool {
        !matches!(self, Self::Find { from_uid, .. } if !from_uid.is_empty() && from_uid != sender)
    }

    /// Returns the last seq that this read may see, given the generation and the last seq of the channel's log. The
    /// result is `last`, or 0 if the read expects a generation other than `log_generation`.
    #[must_use]
    pub const fn last_visible_seq(&self, log_generation: u64, last: u64) -> u64 {
        if matches!(self, Self::Log { generation, .. } if *generation != 0 && *generation != log_generation) {
            0
        } else {
            last
        }
    }
}

/// Identifies the requester of a read within the shard that receives the response.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reader {
    /// An API call.
    Call {
        /// The id of the call.
        call: u64,
        /// The index of this read among the call's reads.
        part: u32,
    },
    /// A hook feed, which delivers one kind of event to a webhook or another hook receiver.
    Feed {
        /// The feed that needs the messages.
        feed: Feed,
        /// The feed's id for this read.
        read_id: u64,
    },
    /// A lagging connection (one whose client reads too slowly), which reads the messages that it missed.
    Lagging {
        /// The lagging connection.
        conn: ConnId,
    },
    /// Events that wait at the channel authority for the lookup of their message.
    Event {
        /// The id of the lookup.
        lookup_id: u64,
    },
    /// A watcher, which follows the channel for the subscribed connections of its shard.
    Watcher {
        /// The id of the watcher.
        watcher: u64,
    },
    /// A batch of reads that this shard serves for an API call.
    Batch {
        /// The number of the batch on this shard.
        batch: u64,
        /// The position of the read in the batch.
        index: u32,
    },
}

/// A request to read a channel's messages.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ReadJob {
    /// The requester.
    pub reply_to: Address<Reader>,
    /// The channel to read, in stored form.
    pub channel: ChannelKey,
    /// The messages to read.
    pub kind: ReadKind,
    /// Whether to also return the events of the messages.
    pub events: bool,
    /// The party for which the channel is read. For a user, messages whose audience excludes that user are omitted.
    pub viewer: Actor,
    /// The state of the read's authorization.
    pub access: Access,
    /// The seq up to which the read treats all messages as deleted. The authorization may raise it.
    pub floor: u64,
    /// The value for [`ReadResponse::mark`], which the channel authority sets.
    pub mark: Option<ChangeMark>,
    /// Whether a recall has restarted the read at the channel authority.
    #[serde(skip)]
    pub overlapped_recall: bool,
    /// Whether the channel authority needs no confirmation of its leadership, because the requester is on the same
    /// shard and obtains one itself.
    #[serde(skip)]
    pub skips_confirmation: bool,
    /// Whether the channel authority has converted a [`ReadKind::Count`] into this job.
    #[serde(skip)]
    pub is_count: bool,
    /// The value for [`ReadResponse::group_version`], which the authorization sets.
    #[serde(skip)]
    pub group_version: u64,
}

impl ReadJob {
    /// Creates a read that the server makes for itself, without events.
    #[must_use]
    pub const fn new(reply_to: Address<Reader>, channel: ChannelKey, kind: ReadKind) -> Self {
        Self {
            reply_to,
            channel,
            kind,
            events: false,
            viewer: Actor::Backend,
            access: Access::Granted,
            floor: 0,
            mark: None,
            overlapped_recall: false,
            skips_confirmation: false,
            is_count: false,
            group_version: 0,
        }
    }

    /// Returns the lowest feature level at which this read may be sent to another node.
    pub(super) const fn min_level(&self) -> u16 {
        if matches!(self.kind, ReadKind::Count { .. }) { 2 } else { wukong_store::levels::FIRST_LEVEL }
    }

    /// Notes that the viewer has a membership row for the channel. In an info channel, viewers have such rows too.
    #[must_use]
    pub fn with_membership_row(mut self) -> Self {
        if let Access::Unchecked(check) = &mut self.access
            && self.channel.kind != channel_type::INFO
        {
            check.member = MemberHint::HasRow;
        }
        self
    }

    /// Returns whether the viewer may see this message.
    #[must_use]
    pub fn is_visible(&self, record: &Record) -> bool {
        if record.audience().is_empty() {
            return !self.is_outsider();
        }
        self.viewer.uid().is_none_or(|uid| record.is_visible_to(uid))
    }

    /// Returns whether the viewer has no access to the channel, and may see only the messages whose audience includes
    /// the viewer.
    #[must_use]
    pub fn is_outsider(&self) -> bool {
        matches!(self.access, Access::Denied(_) | Access::Unchecked(_))
    }
}

/// The response to a [`ReadJob`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadResponse {
    /// Whether the read succeeded.
    pub result: Result<(), Refusal>,
    /// The channel's last committed seq.
    pub last: u64,
    /// The seq of the viewer's own last message. Set only for [`ReadKind::Newest`], and may be 0 if that message is not
    /// after `read_to`.
    pub own_last: u64,
    /// The number of messages after the read position that do not count as unread (semantics 6.3.3). Set only for
    /// [`ReadKind::Newest`] and [`ReadKind::Unread`].
    pub hidden: u64,
    /// The messages, in ascending seq order. [`ReadKind::Find`] returns them in request order instead.
    pub records: Vec<Record>,
    /// Whether the read reached its limit on messages or bytes.
    pub full: bool,
    /// The lowest and highest seq that the read examined, including hidden messages. `(0, 0)` if it examined none.
    pub scanned: (u64, u64),
    /// The seq up to which all messages are deleted. May be 0 if the read did not reach any deleted message.
    pub deleted_to: u64,
    /// The events of the messages, if [`ReadJob::events`] was set.
    pub events: Events,
    /// The reason why the viewer may not perform the action of the read. `None` if the action is allowed.
    pub denial: Option<ReasonCode>,
    /// The seq up to which messages are hidden from the viewer.
    pub floor: u64,
    /// The floor of each user of [`Access::ForRecipients`], which is `u64::MAX` for a user without permission. Empty if
    /// nothing is hidden from these users. A read for one viewer has [`Self::group_version`] here instead.
    pub recipient_floors: Vec<u64>,
    /// The generation of the log if its messages may have reactions, and otherwise 0.
    pub reactions_generation: u64,
    /// The start of a read of a conversation. `None` if messages may expire, which changes the result unnoticed.
    pub mark: Option<ChangeMark>,
}

impl ReadResponse {
    /// Returns whether the viewer has no permission. The caller must then not reveal [`Self::last`].
    #[must_use]
    pub const fn is_outsider(&self) -> bool {
        self.denial.is_some()
    }

    /// Returns the `ChannelRecord::group_version` for the viewer of a [`ReadKind::Newest`], or `None` if it is 0.
    #[must_use]
    pub fn group_version(&self) -> Option<u64> {
        self.recipient_floors.first().copied()
    }

    /// Sets [`Self::group_version`]. Feature level 1 fixes the fields of this type, so the version uses one that is
    /// otherwise empty in such a read, and that older nodes ignore.
    pub fn set_group_version(&mut self, version: u64) {
        if version > 0 {
            self.recipient_floors = alloc::vec![version];
        }
    }

    /// Creates a response without messages.
    #[must_use]
    pub fn empty(result: Result<(), Refusal>) -> Self {
        let records = Vec::new();
        let events = Events::new();
        Self {
            result,
            last: 0,
            own_last: 0,
            hidden: 0,
            records,
            full: false,
            scanned: (0, 0),
            deleted_to: 0,
            events,
            denial: None,
            floor: 0,
            recipient_floors: Vec::new(),
            reactions_generation: 0,
            mark: None,
        }
    }

    /// Returns the size of the messages and their events, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        api::total_bytes(&self.records, &self.events)
    }

    /// Removes the message with this id and all messages before it. Does nothing if the id is not present.
    pub fn drop_through(&mut self, id: i64) {
        let older = self.records.iter().position(|record| record.message_id == id).map_or(0, |at| at + 1);
        self.records.drain(..older);
    }
}

/// A request to append an event to a message.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct EventJob {
    /// The API call that waits for the response.
    pub reply_to: Address<u64>,
    /// The message's channel, in stored form.
    pub channel: ChannelKey,
    /// The event, with `occurred_at` already filled in.
    pub event: EventRequest,
}
