//! Questions between machines. Each says who is owed the answer, and is bounded by what exists: connections, channels, calls.

use super::ChannelRef;
use crate::api::hooks::{SendCheck, TokenCheck};
use crate::api::{self, ApiRequest, EventRequest, Events};
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};
use wukong_base::error::Refusal;
use wukong_base::ids::{Address, CallId, ChannelKey, ConnId, Epoch, Feed, ShardAddr, SlotId};
use wukong_base::time::Instant;
use wukong_proto::Text;
use wukong_store::Record;
use wukong_store::events::StreamSession;
use wukong_store::lists::MembershipChange;
use wukong_store::tables::Command;

/// Goes to where the thing it is about is at home. Calls are addressed by their number.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum ShardRequest {
    /// Channel authority → slot of a user: this user takes part in the channel.
    Membership { reply_to: Address<ChannelRef>, uid: Text, channel: ChannelKey },
    /// Slot of a channel → slot of users: rows of theirs are due.
    Memberships(Box<MembershipsRequest>),
    /// Owner → slot of a user: are they forbidden to send?
    SendBan { reply_to: Address<ConnId>, uid: Text },
    /// Channel authority → slot of a person: what do that person's lists say of a sender?
    ContactCheck(Box<ContactCheckRequest>),
    /// Slot of a person → every shard: what is remembered of that person's lists, or of the system accounts, is void. Call 0 is nobody's.
    Invalidate { reply_to: Address<u64>, invalidation: Invalidation },
    /// Any shard → every shard of a node: does what is remembered of your slots still hold? Numbered by the asker's clock.
    Lease { reply_to: Address<u64> },
    /// A call → user authority: who of these users of one slot is online?
    Online { reply_to: Address<u64>, uids: Vec<Text> },
    /// A call, a feed or a connection → channel authority.
    Read(Box<ReadJob>),
    /// Channel authority → another voter: where do these channels end, if they are settled there? Each with the ticket of its read.
    Heads { reply_to: ShardAddr, channels: Vec<(u64, ChannelKey)> },
    /// A call → channel authority: an event of a message.
    Event(Box<EventJob>),
    /// Channel authority → checkers: may this be sent?
    Intercept(Box<InterceptJob>),
    /// A login, by its number → whoever judges tokens.
    Token { reply_to: Address<u64>, check: Box<TokenCheck> },
    /// The shard that was handed a call → the leader of its slot.
    Call { reply_to: Address<CallId>, request: Box<ApiRequest> },
    /// A call → another slot: a command of that slot.
    Propose { reply_to: Address<u64>, slot: SlotId, command: Box<Command> },
    /// A call → channel authority: the channel has to go.
    Delete { reply_to: Address<u64>, channel: ChannelKey },
    /// The leader of a slot → another voter: which of its channels are dirty there? One page, behind this one.
    Dirty { reply_to: ShardAddr, slot: SlotId, after: Option<ChannelKey> },
}

/// What a slot owes to users of another one: the index of its command, and a part of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutboxPartId {
    pub slot: SlotId,
    pub index: u64,
    pub part: u32,
}

/// Membership rows that the slot `slot` is to record. Their version is the index of the command that owes them.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct MembershipsRequest {
    pub reply_to: Address<OutboxPartId>,
    pub slot: SlotId,
    pub channel: ChannelKey,
    pub join: MembershipChange,
    pub uids: Vec<Text>,
}

/// A channel's question about a sender and the person they write to.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ContactCheckRequest {
    pub reply_to: Address<ChannelRef>,
    pub recipient: Text,
    pub sender: Text,
    /// Echoed: what the asker knew of changes when it asked.
    pub cache_version: u32,
}

/// A message that checkers are asked about.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct InterceptJob {
    pub reply_to: Address<ChannelRef>,
    pub message: SendCheck,
    /// Its owner has answered after this.
    pub deadline: Instant,
}

/// What changed in a slot, and others keep in memory.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Invalidation {
    /// Lists and record of this person.
    User(Text),
    /// The system accounts; these are all there are, says the leader of their slot in this epoch.
    SystemUids(Epoch, #[serde(with = "wukong_base::shared")] Arc<[Text]>),
    /// What only the leader of the slot remembers. A former one that gets this was told of its successor before, and judges no more.
    FormerLeader,
}

/// What a reader wants.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReadKind {
    /// The window of semantics 6.6; `limit` already clamped to 1..=10,000. It ends early, but not before its first message, when it
    /// has more bytes than `bytes`.
    Window { start: u64, end: u64, limit: u64, pull_up: bool, bytes: u32 },
    /// The newest `count` messages with seq ≥ `from`, and the last own seq of the viewer, who has read up to `read_to`. Of more than
    /// `bytes` only the newest, at least one.
    Newest { from: u64, count: u64, read_to: u64, bytes: u32 },
    /// No message, only how many are hidden among and behind the newest `count` that the viewer sees.
    Unread { count: u64 },
    /// The newest of those that `Newest` would give, alone: to see which of many channels are worth reading.
    Latest { from: u64, count: u64 },
    /// The first messages of these seqs, also those that are hidden from people. None, unless the log is of this generation, or that is 0.
    Log { generation: u64, from: u64, to: u64 },
    /// These messages, in this order; what is not there is left out. `full`: there may be more, which one answer has no room for.
    Find { seqs: Vec<u64>, ids: Vec<i64>, client_msg_nos: Vec<Text> },
}

impl ReadKind {
    /// No message, only where the channel ends.
    pub const END: Self = Self::Unread { count: 0 };

    /// Where a log of this generation that ends at `last` ends for this reader.
    #[must_use]
    pub const fn end_of(&self, log_generation: u64, last: u64) -> u64 {
        if matches!(self, Self::Log { generation, .. } if *generation != 0 && *generation != log_generation) {
            0
        } else {
            last
        }
    }
}

/// Who reads, at the shard that is answered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reader {
    /// A call, and which part of it.
    Call { call: u64, part: u32 },
    /// A feed, and its number of the read.
    Feed { feed: Feed, read_id: u64 },
    /// A connection that missed messages.
    Lagging { conn: ConnId },
}

/// A read on its way.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ReadJob {
    pub reply_to: Address<Reader>,
    pub channel: ChannelKey,
    pub kind: ReadKind,
    /// With what became of messages that events followed.
    pub events: bool,
    /// For whom it is read: messages for others are left out. Empty: nothing is.
    pub viewer: Text,
}

impl ReadJob {
    /// Whether its viewer may see this message.
    #[must_use]
    pub fn is_visible(&self, record: &Record) -> bool {
        self.viewer.is_empty() || record.is_visible_to(&self.viewer)
    }
}

/// Its answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadResponse {
    pub result: Result<(), Refusal>,
    /// Last committed seq.
    pub last: u64,
    /// Highest own seq (of `ReadKind::Newest`).
    pub own_last: u64,
    /// Messages for others, and deleted ones, among the unread ones (of `ReadKind::Newest` and `ReadKind::Unread`).
    pub hidden: u64,
    /// Ascending.
    pub records: Vec<Record>,
    /// The window reached its limit, in messages or bytes.
    pub full: bool,
    /// Seqs looked at, hidden ones included; 0 = none.
    pub scanned: (u64, u64),
    /// All messages up to this seq are deleted. 0 also if the read stayed above all deleted ones.
    pub deleted_to: u64,
    pub events: Events,
}

impl ReadResponse {
    /// Without anything that was read.
    #[must_use]
    pub fn empty(result: Result<(), Refusal>) -> Self {
        let (records, events) = (Vec::new(), Events::new());
        Self { result, last: 0, own_last: 0, hidden: 0, records, full: false, scanned: (0, 0), deleted_to: 0, events }
    }

    /// Of its messages, with what became of them.
    #[must_use]
    pub fn bytes(&self) -> usize {
        api::total_bytes(&self.records, &self.events)
    }

    /// Without this message and all before it.
    pub fn drop_through(&mut self, id: i64) {
        let older = self.records.iter().position(|record| record.message_id == id).map_or(0, |at| at + 1);
        self.records.drain(..older);
    }
}

/// An event on its way, with nothing left out, and the call that is owed an answer.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct EventJob {
    pub reply_to: Address<u64>,
    pub channel: ChannelKey,
    pub event: EventRequest,
    /// The session of its message if that has an audience; else an empty one.
    pub audience_session: StreamSession,
}
