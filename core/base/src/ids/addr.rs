//! The cluster-wide address of a shard.

use super::{Incarnation, NodeId, ShardId};
use core::fmt;
use serde::{Deserialize, Serialize};

const SHARD_BITS: u32 = 4;
const INCARNATION_BITS: u32 = 50;

/// The address of a shard. From the most significant bit: node id (10 bits), incarnation (50 bits), shard id (4 bits).
///
/// The *incarnation* counts the starts of a node, so it identifies one process. The address includes it because the ids
/// of connections, calls and channels start over in each process. Without the incarnation, a late response could reach
/// a different object that has the same id in a newer process.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ShardAddr(pub u64);

impl ShardAddr {
    /// The address that stands for an unknown slot leader. A shard never has credit (permission to send work) for this
    /// address, and messages sent to it are dropped.
    pub const NONE: Self = Self(0);

    /// Returns the address of `shard` in the given process. Only the low 50 bits of `incarnation` are used.
    #[must_use]
    pub const fn new(node: NodeId, incarnation: Incarnation, shard: ShardId) -> Self {
        let process = (node.0 as u64) << INCARNATION_BITS | incarnation.0 & ((1 << INCARNATION_BITS) - 1);
        Self(process << SHARD_BITS).with_shard(shard)
    }

    /// Returns the node on which the shard runs.
    #[must_use]
    pub const fn node(self) -> NodeId {
        NodeId((self.0 >> (INCARNATION_BITS + SHARD_BITS)) as u16)
    }

    /// Returns the low 50 bits of the incarnation of the shard's process.
    #[must_use]
    pub const fn incarnation(self) -> Incarnation {
        Incarnation(self.0 >> SHARD_BITS & ((1 << INCARNATION_BITS) - 1))
    }

    /// Returns a placeholder that a slot leader uses as the reply address of a request that it has accepted. A response
    /// to the placeholder is routed back to the real requester.
    ///
    /// `request_id` is the id that the leader's shard gave to the request. These ids start at 1, so the placeholder
    /// differs from [`Self::NONE`]. The placeholder has node id 0, which no real node uses.
    #[must_use]
    pub const fn for_request(request_id: u64) -> Self {
        Self(request_id)
    }

    /// Returns the request id if this address was created by [`Self::for_request`].
    #[must_use]
    pub const fn request_id(self) -> Option<u64> {
        if self.node().0 == 0 && self.0 != 0 { Some(self.0) } else { None }
    }

    /// Returns the id of the shard within its process.
    #[must_use]
    pub const fn id(self) -> ShardId {
        ShardId((self.0 % (1 << SHARD_BITS)) as u8)
    }

    /// Returns the address of `shard` in the same process.
    #[must_use]
    pub const fn with_shard(self, shard: ShardId) -> Self {
        Self((self.0 >> SHARD_BITS << SHARD_BITS) + shard.0 as u64 % (1 << SHARD_BITS))
    }

    /// Returns `true` if both shards belong to the same process.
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
