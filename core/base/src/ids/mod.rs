//! Names of things, one type per kind, so that they cannot be mixed up.

mod addr;
pub mod channel;
mod hook;
pub mod kind;
mod slot_set;

pub use addr::ShardAddr;
pub use hook::{DeadLetterId, Feed, FeedKind, HookId, Receiver};
pub use slot_set::SlotSet;

use core::fmt;
use serde::{Deserialize, Serialize};
use wukong_proto::Text;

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
    /// A server process in the cluster, 1..=1023 (ten bits of every message id).
    NodeId(u16)
);
/// A process of the cluster at the other end of its links, as its handshake says (cluster-and-raft 4.20).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerProcess {
    pub node: NodeId,
    pub store: StoreId,
    pub incarnation: Incarnation,
    /// How many shards it has: the owner of a slot there is `slot mod shards`.
    pub shards: u8,
    /// The version that both ends speak.
    pub wire_version: u16,
    /// The number of this link: the same at both ends, and another one for each link between the two processes.
    pub link: u64,
}

impl PeerProcess {
    /// The addresses of its shards.
    pub fn addrs(self) -> impl Iterator<Item = ShardAddr> {
        (0..self.shards).map(move |shard| ShardAddr::new(self.node, self.incarnation, ShardId(shard)))
    }
}

/// How a link ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LinkEnd {
    /// It broke or fell silent: the process may be dead.
    Lost,
    /// One end asked for a new link, as it does when mail cannot go on, and the other heard it. Both live: no reason for an election.
    Reset,
}

/// What a link between two nodes carries. Each class has a stream of its own, so that bulk never delays votes (4.20).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum LinkClass {
    /// Votes, beats, fences, leads, fetches.
    Control,
    /// Log items.
    Data,
    /// Snapshots, anti-entropy.
    Bulk,
    /// Mail between machines. It loses nothing while the link lives.
    ShardMsg,
}

impl LinkClass {
    pub const ALL: [Self; 4] = [Self::Control, Self::Data, Self::Bulk, Self::ShardMsg];
    /// Those that carry what replication groups say.
    pub const RAFT: [Self; 3] = [Self::Control, Self::Data, Self::Bulk];

    #[must_use]
    pub fn from_u8(number: u8) -> Option<Self> {
        Self::ALL.get(usize::from(number)).copied()
    }
}

id!(
    /// A shard of this node: one reactor thread.
    ShardId(u8)
);
id!(
    /// One socket. Given by the shell, unique within a shard for the life of the process.
    ConnId(u64)
);
id!(
    /// One effect in flight.
    OpId(u64)
);
id!(
    /// One API call, given by the shell.
    CallId(u64)
);
id!(
    /// A shard of the key space: `crc32(key) mod slots`.
    SlotId(u16)
);
id!(
    /// A channel's number in this node's store; its log rows are keyed by it.
    ChannelNo(u64)
);
id!(
    /// Epoch of a replication group (never "term").
    Epoch(u64)
);
id!(
    /// Count of process starts of a store; fences an older process of the same store.
    Incarnation(u64)
);
id!(
    /// A data directory: random, created with it.
    StoreId(u128)
);

/// Who is told something, or owed an answer: a shard, and who there. The one form of address that mail knows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Address<T> {
    pub shard: ShardAddr,
    pub id: T,
}

/// A socket as other shards know it.
pub type ConnRef = Address<ConnId>;

/// Where a key is at home: the slot that its rows lie in, and the shard that leads the slot, or [`ShardAddr::NONE`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SlotLeader {
    pub slot: SlotId,
    pub shard: ShardAddr,
}

/// Identity of a channel: stored id (person channels composed, semantics 4.2.1) and type.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ChannelKey {
    pub id: Text,
    pub kind: u8,
}

/// Channel types (wire-protocol 6.4).
pub mod channel_type {
    pub const PERSON: u8 = 1;
    pub const GROUP: u8 = 2;
    pub const CUSTOMER_SERVICE: u8 = 3;
    pub const COMMUNITY: u8 = 4;
    pub const COMMUNITY_TOPIC: u8 = 5;
    pub const INFO: u8 = 6;
    pub const DATA: u8 = 7;
    pub const TEMP: u8 = 8;
    pub const LIVE: u8 = 9;
    pub const VISITORS: u8 = 10;
    pub const AGENT: u8 = 11;
    pub const AGENT_GROUP: u8 = 12;
}

impl ConnId {
    /// Set for what stands in the place of a connection.
    const CALL_BIT: u64 = 1 << 63;

    /// An API call that sends: its acks come back under this name.
    #[must_use]
    pub const fn for_call(call: u64) -> Self {
        Self(call | Self::CALL_BIT)
    }

    /// The call, if it is one.
    #[must_use]
    pub const fn call(self) -> Option<u64> {
        if self.0 & Self::CALL_BIT == 0 { None } else { Some(self.0 & !Self::CALL_BIT) }
    }
}

/// Milliseconds of the Unix epoch at which message ids begin.
pub const ID_EPOCH_MS: u64 = 1_288_834_974_657;

/// Position in a group's log: epoch of the last item, index of the last entry. Ordered epoch first
/// (cluster-and-raft 4.3). The empty log is the default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Position {
    pub epoch: Epoch,
    pub index: u64,
}

/// The slot that owns a key (a uid, or a channel's stored id): `crc32_ieee(key) mod slots`.
/// A command channel shares the slot of its parent: the `____cmd` suffix is stripped first.
#[must_use]
pub fn slot_of(key: impl AsRef<[u8]>, slots: u16) -> SlotId {
    let key = key.as_ref();
    let crc = crc32fast::hash(key.strip_suffix(b"____cmd").unwrap_or(key));
    SlotId((crc % u32::from(slots.max(1))) as u16)
}

/// The shard of this node that owns a slot.
#[must_use]
pub fn shard_of(slot: SlotId, shards: u8) -> ShardId {
    ShardId((slot.0 % u16::from(shards.max(1))) as u8)
}
