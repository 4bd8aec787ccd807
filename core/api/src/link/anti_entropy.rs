//! What the members of a slot say to each other when they compare settled channels (cluster-and-raft 4.19).

use alloc::vec::Vec;
use wukong_base::ids::{ChannelKey, Epoch, Position};
use wukong_base::limits;

/// How a replica of a channel is found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplicaState {
    Quiesced,
    /// It was not told that everything is committed, or has forgotten.
    Dirty,
    /// It leads, and has something to do: whoever lacks something is served already.
    Active,
}

/// A replica of a channel, as its head row says.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaSummary {
    pub channel: ChannelKey,
    pub generation: u64,
    pub epoch: Epoch,
    pub end: Position,
    pub hw: u64,
    pub state: ReplicaState,
}

/// A set of buckets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Buckets(pub [u64; limits::ANTI_ENTROPY_BUCKETS / 64]);

impl Buckets {
    pub fn insert(&mut self, bucket: usize) {
        self.0[bucket / 64] |= 1 << (bucket % 64);
    }

    pub fn contains(&self, bucket: usize) -> bool {
        self.0[bucket / 64] & (1 << (bucket % 64)) != 0
    }

    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// What is said about a slot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AntiEntropyMsg {
    GetSums,
    /// Buckets that are not empty, ascending, and their sums.
    Sums(Vec<(u16, u64)>),
    /// Rows of channels behind this one.
    GetRows {
        buckets: Buckets,
        after: Option<ChannelKey>,
    },
    /// All of them up to this one; None: to the end. In the order of their keys.
    Rows {
        rows: Vec<ReplicaSummary>,
        upto: Option<ChannelKey>,
    },
}
