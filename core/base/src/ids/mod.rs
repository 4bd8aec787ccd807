//! Identifier types, and the mapping from keys to slots and shards.
//!
//! Each kind of id has its own type, so that ids cannot be mixed up.

pub mod access;
pub mod access_rules;
mod addr;
pub mod channel;
pub mod channel_type;
pub mod content_rules;
mod hook;
pub mod kind;
mod shard_map;
mod slot_set;

pub use addr::ShardAddr;
pub use hook::{DeadLetterId, Feed, FeedKind, HookId, Receiver};
pub use shard_map::ShardMap;
pub use slot_set::SlotSet;

use core::fmt;
use serde::{Deserialize, Serialize};
use wukong_proto::Text;

/// Declares an integer newtype with the usual derives and a `Display` implementation.
macro_rules! id {
    ($(#[$doc:meta])* $name:ident($inner:ty)) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        pub struct $name(pub $inner);
        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{}", self.0)
            }
        }
    };
}

id!(
    /// The id of a node in the cluster, from 1 to 1023. A message id has ten bits for it, or for the store's worker id.
    NodeId(u16)
);
/// The process at the other end of a link between two nodes, as it described itself in the handshake (cluster-and-raft
/// 4.20).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerProcess {
    /// The node id of the peer.
    pub node: NodeId,
    /// The id of the peer's data directory.
    pub store: StoreId,
    /// The incarnation of the peer's process.
    pub incarnation: Incarnation,
    /// The peer's shard count.
    pub shards: u8,
    /// The [`ShardMap::period`] of the peer.
    pub shard_period: u8,
    /// The wire protocol version that both ends agreed on.
    pub wire_version: u16,
    /// The id of this link. Both ends see the same id, and each new link between the two processes gets a different
    /// one.
    pub link: u64,
}

impl PeerProcess {
    /// Returns the map by which the peer assigns slots to its shards.
    #[must_use]
    pub const fn shard_map(&self) -> ShardMap {
        ShardMap { shards: self.shards, period: self.shard_period }
    }

    /// Returns the addresses of all shards of the peer.
    pub fn addrs(self) -> impl Iterator<Item = ShardAddr> {
        (0..self.shards).map(move |shard| ShardAddr::new(self.node, self.incarnation, ShardId(shard)))
    }
}

/// The reason why a link between two nodes ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LinkEnd {
    /// The link broke or timed out. The peer process may be dead.
    Lost,
    /// One end requested a new link, for example because shard messages could not be delivered, and the other end
    /// received the request. Both processes are alive, so no election is needed.
    Reset,
}

/// A class of traffic between two nodes. Each class has its own stream, so that bulk transfers never delay votes
/// (cluster-and-raft 4.20).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum LinkClass {
    /// Raft messages without log items, such as votes, heartbeats and probes.
    Control,
    /// Log items: entries and epoch markers (the first item of each new leader).
    Data,
    /// Snapshots and bulk sync messages.
    Bulk,
    /// Shard messages, that is, messages between shards other than those of Raft groups. No message of this class is
    /// lost while the link is up.
    ShardMsg,
    /// Shard messages that are large responses, such as pages of message history. They are as reliable as other shard
    /// messages, which may overtake them.
    LargeResponse,
}

impl LinkClass {
    /// All classes, in the order of their numeric values.
    pub const ALL: [Self; 5] = [Self::Control, Self::Data, Self::Bulk, Self::ShardMsg, Self::LargeResponse];
    /// The classes that carry the messages of Raft groups.
    pub const RAFT: [Self; 3] = [Self::Control, Self::Data, Self::Bulk];

    /// Returns whether the class carries shard messages, so that the loss of a frame makes the link unusable.
    #[must_use]
    pub const fn carries_shard_msgs(self) -> bool {
        matches!(self, Self::ShardMsg | Self::LargeResponse)
    }

    /// Returns the class with the given numeric value, or `None` if there is no such class.
    #[must_use]
    pub fn from_u8(number: u8) -> Option<Self> {
        Self::ALL.get(usize::from(number)).copied()
    }
}

id!(
    /// The index of a shard within its node. Each shard runs on one reactor thread.
    ShardId(u8)
);
id!(
    /// The id of a client connection. The runtime assigns it, and it is unique within a shard for the lifetime of the
    /// process.
    ConnId(u64)
);
id!(
    /// The id of an in-flight operation, such as a storage read or write. The shard uses it to match a completion to
    /// its request.
    OpId(u64)
);
id!(
    /// The id of an API call. The runtime assigns it.
    CallId(u64)
);
id!(
    /// The id of a slot, which is one partition of the key space: `crc32(key) mod slots`.
    SlotId(u16)
);
id!(
    /// The number that this node's store assigned to a channel. The keys of the channel's log rows contain this number.
    ChannelNo(u64)
);
id!(
    /// The epoch of a Raft group. The Raft paper calls this a term.
    Epoch(u64)
);

id!(
    /// The number of times that a process has started on a data directory. It distinguishes the current process from
    /// older ones, so that their late messages can be rejected.
    Incarnation(u64)
);
id!(
    /// The id of a data directory. It consists of the directory's creation time and a random number.
    StoreId(u128)
);

/// The address of an object on a shard, such as a connection or an API call. Shard messages use it to address
/// notifications and responses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Address<T> {
    /// The shard that owns the object.
    pub shard: ShardAddr,
    /// The id of the object within that shard.
    pub id: T,
}

/// The cluster-wide address of a client connection.
pub type ConnRef = Address<ConnId>;

/// The slot that a key belongs to, and the current leader of that slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SlotLeader {
    /// The slot that stores the key's rows.
    pub slot: SlotId,
    /// The shard that leads the slot, or [`ShardAddr::NONE`] if the leader is unknown.
    pub shard: ShardAddr,
}

/// The identity of a channel: its stored id and its type.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ChannelKey {
    /// The stored id. For a person channel, it is composed of both uids (semantics 4.2.1).
    pub id: Text,
    /// The channel type. See [`channel_type`].
    pub kind: u8,
}

impl CallId {
    /// Marks the id of a call that a shard makes itself. The runtime's ids never reach this bit.
    const CONN_BIT: u64 = 1 << 63;

    /// Returns the id of the call that a shard makes for the request `number` of its connections.
    #[must_use]
    pub const fn for_conn_request(number: u64) -> Self {
        Self(number | Self::CONN_BIT)
    }

    /// Returns whether this id was created by [`Self::for_conn_request`].
    #[must_use]
    pub const fn is_conn_request(self) -> bool {
        self.0 & Self::CONN_BIT != 0
    }
}

impl ConnId {
    /// Marks an id that represents an API call instead of a connection.
    const CALL_BIT: u64 = 1 << 63;

    /// Returns a pseudo connection id for an API call that sends messages. The acks of these messages are addressed to
    /// the pseudo id.
    #[must_use]
    pub const fn for_call(call: u64) -> Self {
        Self(call | Self::CALL_BIT)
    }

    /// Returns the call id if this id was created by [`Self::for_call`].
    #[must_use]
    pub const fn call(self) -> Option<u64> {
        if self.0 & Self::CALL_BIT == 0 { None } else { Some(self.0 & !Self::CALL_BIT) }
    }
}

/// The zero point of the timestamp in message ids, in milliseconds since the Unix epoch.
pub const ID_EPOCH_MS: u64 = 1_288_834_974_657;

/// A position in the log of a Raft group (cluster-and-raft 4.3).
///
/// A log consists of *items*. An item is an entry or an *epoch marker*, which a new leader writes in place of Raft's
/// no-op entry.
///
/// Positions are ordered by epoch first, then by index. The default value is the end of an empty log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Position {
    /// The epoch of the last item up to this position.
    pub epoch: Epoch,
    /// The index of the last entry up to this position. Epoch markers have no index.
    pub index: u64,
}

/// Returns the slot of `key`, which is a uid or a stored channel id: `crc32_ieee(key) mod slots`.
///
/// The `____cmd` suffix is removed first, so a command channel is in the same slot as its base channel.
#[must_use]
pub fn slot_of(key: impl AsRef<[u8]>, slots: u16) -> SlotId {
    let key = key.as_ref();
    let crc = crc32fast::hash(key.strip_suffix(b"____cmd").unwrap_or(key));
    SlotId((crc % u32::from(slots.max(1))) as u16)
}
