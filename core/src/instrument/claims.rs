//! The assumptions about disks on which safety decisions rest. The simulator verifies them on the real disks.

use crate::ids::{ChannelKey, Epoch, Position, SlotId};
use crate::raft::config::{Config, Replica};
use alloc::sync::Arc;

/// A statement about one replica of a slot on its disk. A channel is given with its generation.
#[derive(Clone, Debug)]
pub enum DiskFact {
    /// The slot has durably entered this epoch or a later one.
    Epoch(Epoch),
    /// The vote for this candidate in this epoch is durable, or a later epoch is.
    Vote(Epoch, Replica),
    /// The slot's log durably reaches this position.
    SlotLog(Position),
    /// The effects of the slot's entries up to this index are durable.
    Applied(u64),
    /// The staged snapshot rows are from one download, so they were written in the order of their keys.
    SingleDownload,
    /// The channel's log durably reaches this position. Epoch 0 stands for any epoch.
    ChannelLog(ChannelKey, u64, Position),
    /// The channel's log is quiesced and ends exactly at this position. A missing log ends at position 0.
    QuiescedAt(ChannelKey, u64, Position),
    /// The channel's head row counts the message with this seq as distributed.
    Distributed(ChannelKey, u64, u64),
}

/// A fact that must hold at the moment of a decision.
#[derive(Clone, Debug)]
pub struct Claim {
    /// The action that the shard has taken, such as "commits".
    pub decision: &'static str,
    /// The slot that the fact is about.
    pub slot: SlotId,
    /// The configuration of which a quorum must satisfy the fact. `None` if the shard's own node must.
    pub quorum: Option<Arc<Config>>,
    /// The required state of each of these disks.
    pub fact: DiskFact,
}

impl Claim {
    /// Returns whether the claim of the replica `me` holds. `has_fact` returns whether a replica satisfies the fact.
    pub fn holds(&self, me: Replica, has_fact: impl Fn(Replica) -> bool) -> bool {
        self.quorum.as_ref().map_or_else(|| has_fact(me), |config| super::is_quorum(config, &has_fact))
    }
}
