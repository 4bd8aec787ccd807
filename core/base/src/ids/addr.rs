//! The address of a shard among all processes of a cluster.

use super::{Incarnation, NodeId, ShardId};
use core::fmt;
use serde::{Deserialize, Serialize};

const SHARD_BITS: u32 = 4;
const INCARNATION_BITS: u32 = 50;

/// Node (10 bits), incarnation (50) and shard (4). It names the process because numbers of connections, calls and channels begin anew in
/// each: a late answer must not meet whoever has that number now.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ShardAddr(pub u64);

impl ShardAddr {
    /// Of a slot whose leader is not known. It has no credit, and mail to it is dropped.
    pub const NONE: Self = Self(0);

    #[must_use]
    pub const fn new(node: NodeId, incarnation: Incarnation, shard: ShardId) -> Self {
        let process = (node.0 as u64) << INCARNATION_BITS | incarnation.0 & ((1 << INCARNATION_BITS) - 1);
        Self(process << SHARD_BITS).with_shard(shard)
    }

    #[must_use]
    pub const fn node(self) -> NodeId {
        NodeId((self.0 >> (INCARNATION_BITS + SHARD_BITS)) as u16)
    }

    #[must_use]
    pub const fn incarnation(self) -> Incarnation {
        Incarnation(self.0 >> SHARD_BITS & ((1 << INCARNATION_BITS) - 1))
    }

    /// Stands for whoever asked the question that this shard has taken under this number, from 1 on. No node has the id 0.
    #[must_use]
    pub const fn for_request(request_id: u64) -> Self {
        Self(request_id)
    }

    /// The number, if this is [`Self::for_request`].
    #[must_use]
    pub const fn request_id(self) -> Option<u64> {
        if self.node().0 == 0 && self.0 != 0 { Some(self.0) } else { None }
    }

    /// Its number within its process.
    #[must_use]
    pub const fn id(self) -> ShardId {
        ShardId((self.0 % (1 << SHARD_BITS)) as u8)
    }

    /// Another shard of the same process.
    #[must_use]
    pub const fn with_shard(self, shard: ShardId) -> Self {
        Self((self.0 >> SHARD_BITS << SHARD_BITS) + shard.0 as u64 % (1 << SHARD_BITS))
    }

    /// Whether both are shards of one process.
    #[must_use]
    pub const fn is_same_process(self, other: Self) -> bool {
        self.0 >> SHARD_BITS == other.0 >> SHARD_BITS
    }
}

impl fmt::Debug for ShardAddr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}/{}", self.node(), self.incarnation(), self.id())
    }
}
