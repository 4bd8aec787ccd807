//! The identity of a replica, and the assignment of replicas to a channel. Raft and the store share these types.

use crate::ids::{Epoch, Incarnation, NodeId, StoreId};
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

/// Who leads, or the absence of a leader (cluster-and-raft 4.18).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Replica {
    pub node: NodeId,
    pub store: StoreId,
}

/// Assignment of a channel group, slot of the channel (cluster-and-raft 4.18).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Assignment {
    pub generation: u64,
    pub epoch: Epoch,
    pub config_version: u64,
    /// None while Electing.
    pub leader: Option<(Replica, Incarnation)>,
    pub voters: Vec<Replica>,
    pub voters_out: Vec<Replica>,
    pub learners: Vec<Replica>,
    pub retention_floor: u64,
    /// A tombstone keeps the generation: whatever is of it, or of an older one, is void.
    pub deleted: bool,
    /// How far the logs of deleted generations went, at most. A new generation begins at 1 all the same (S80).
    pub last_seq: u64,
    /// This generation has a row of `Deletions`. Links do not carry this: each node reads it in its own slot.
    pub has_deletions: bool,
}

impl Assignment {
    #[must_use]
    pub fn is_member(&self, r: Replica) -> bool {
        self.voters.contains(&r) || self.voters_out.contains(&r) || self.learners.contains(&r)
    }

    /// The newest generation that is void.
    #[must_use]
    pub const fn last_stale_generation(&self) -> u64 {
        if self.deleted { self.generation } else { self.generation.saturating_sub(1) }
    }
}
