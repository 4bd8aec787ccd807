//! Anti-entropy messages, with which the nodes of a slot compare their replicas of quiesced channels (cluster-and-raft
//! 4.19).
//!
//! A quiesced channel is idle and sends no Raft messages, so Raft alone would not repair a replica that is behind.
//!
//! Each channel hashes to a bucket. The slot's leader first requests one checksum per bucket from another node. It then
//! requests the *rows* of the buckets that differ: one [`ReplicaSummary`] per channel.

use super::limits;
use alloc::vec::Vec;
use wukong_base::ids::{ChannelKey, Epoch, Position};

/// The state of a channel's replica at the time of an anti-entropy scan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplicaState {
    /// The replica is idle, and it knows that its whole log is committed.
    Quiesced,
    /// The replica has not recorded on disk that the channel quiesced, for example because it missed the leader's
    /// notification or crashed. Its log may extend beyond its [`ReplicaSummary`].
    Dirty,
    /// The replica is loading, or is a leader that is not quiesced. Anti-entropy skips the channel, because normal
    /// replication updates any followers that are behind.
    Active,
}

/// A summary of a channel's replica, taken from its head row (the stored row that summarizes the log).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaSummary {
    /// The channel. Its id is in stored form, which is the same for all users.
    pub channel: ChannelKey,
    /// The generation of the channel that the log belongs to. It distinguishes the channel from an earlier, deleted
    /// channel with the same id.
    pub generation: u64,
    /// The replica's current epoch.
    pub epoch: Epoch,
    /// The position of the last log entry.
    pub end: Position,
    /// The high watermark: the highest index that is known to be committed.
    pub hw: u64,
    /// Whether the replica is quiesced, dirty or active.
    pub state: ReplicaState,
}

/// A set of anti-entropy buckets, as a bitmap.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Buckets(pub [u64; limits::ANTI_ENTROPY_BUCKETS / 64]);

impl Buckets {
    /// Adds a bucket to the set.
    ///
    /// # Panics
    /// Panics if `bucket` is not less than `limits::ANTI_ENTROPY_BUCKETS`.
    pub fn insert(&mut self, bucket: usize) {
        self.0[bucket / 64] |= 1 << (bucket % 64);
    }

    /// Returns whether the set contains a bucket.
    ///
    /// # Panics
    /// Panics if `bucket` is not less than `limits::ANTI_ENTROPY_BUCKETS`.
    pub fn contains(&self, bucket: usize) -> bool {
        self.0[bucket / 64] & (1 << (bucket % 64)) != 0
    }

    /// Returns whether the set contains no bucket.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// An anti-entropy request or response about one slot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AntiEntropyMsg {
    /// Requests the checksums of all buckets.
    GetSums,
    /// The non-empty buckets in ascending order, each with its checksum.
    Sums(Vec<(u16, u64)>),
    /// Requests one page of the replica summaries in some buckets.
    GetRows {
        /// The buckets to list.
        buckets: Buckets,
        /// The channel after which the page starts, or `None` for the first page.
        after: Option<ChannelKey>,
    },
    /// One page of replica summaries.
    Rows {
        /// The summaries, in key order.
        rows: Vec<ReplicaSummary>,
        /// The last channel that the page covers, or `None` if the page reaches the end of the slot.
        upto: Option<ChannelKey>,
    },
}
