//! The identity of a replica, and the assignment of replicas to a channel. Raft and the store share these types.

use crate::ids::{Epoch, Incarnation, NodeId, StoreId};
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

/// The identity of a replica: a node together with its data directory (cluster-and-raft 4.18).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Replica {
    /// The node that hosts the replica.
    pub node: NodeId,
    /// The data directory that holds the replica. A node with a new directory is a different replica.
    pub store: StoreId,
}

/// The leader and members of a channel's Raft group. It is a row in the slot that the channel belongs to, and changes
/// only through that slot's log (cluster-and-raft 4.18).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Assignment {
    /// Distinguishes the channel from earlier, deleted channels with the same id. The value is the index of the slot
    /// log entry that created the channel, so a recreated channel has a higher generation, but generations are not
    /// consecutive.
    pub generation: u64,
    /// The current epoch of the group.
    pub epoch: Epoch,
    /// The version of the membership. It increases with each change of voters or learners.
    pub config_version: u64,
    /// The assigned leader and the incarnation of its process, or `None` during an election.
    pub leader: Option<(Replica, Incarnation)>,
    /// The voters. During a joint configuration, these are the new voters.
    pub voters: Vec<Replica>,
    /// The old voters during a joint configuration. Empty otherwise.
    pub voters_out: Vec<Replica>,
    /// The replicas that copy the log but do not vote.
    pub learners: Vec<Replica>,
    /// The seq (message sequence number) up to which the log no longer has to be retained. It is stored but not used
    /// yet.
    pub retention_floor: u64,
    /// Whether the channel is deleted. This row then remains to record the deletion, and all data of this generation
    /// and of older ones is stale.
    pub deleted: bool,
    /// An upper bound for the last seq in the logs of deleted generations. It is stored and sent to other nodes, but no
    /// decision depends on it: a new generation starts at the same seq as the first (cluster-and-raft S80).
    pub last_seq: u64,
    /// Whether this generation has a `Deletions` row, which lists deleted messages. The flag is not sent to other
    /// nodes; each node reads it from its own replica of the slot.
    pub has_deletions: bool,
}

impl Assignment {
    /// Returns `true` if `r` is a voter, an outgoing voter or a learner.
    #[must_use]
    pub fn is_member(&self, r: Replica) -> bool {
        self.voters.contains(&r) || self.voters_out.contains(&r) || self.learners.contains(&r)
    }

    /// Returns the highest generation number that is stale. All data of this generation or a lower one belongs to a
    /// deleted channel. A generation with exactly this number need not have existed.
    #[must_use]
    pub const fn last_stale_generation(&self) -> u64 {
        if self.deleted { self.generation } else { self.generation.saturating_sub(1) }
    }
}
