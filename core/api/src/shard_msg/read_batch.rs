//! Several reads of one API call that travel to a shard as one leader request (cluster-and-raft 4.24).

use super::{ChangeProbe, ReadJob, ReadResponse};
use alloc::boxed::Box;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};
use wukong_base::ids::{Address, SlotId};

/// Reads of any slots that the requester expects the target shard to lead. That shard confirms its leadership once for
/// each of these slots.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ReadBatch {
    /// The requesting shard, and its number for the batch.
    pub reply_to: Address<u64>,
    /// At most [`Self::READS_MAX`] reads.
    pub reads: Vec<BatchedRead>,
}

impl ReadBatch {
    /// Maximum number of reads in one batch.
    pub const READS_MAX: usize = 1_024;

    pub(super) fn is_valid(&self) -> bool {
        let is_valid = |read: &BatchedRead| if let BatchedRead::Read(job) = read { job.is_valid() } else { true };
        self.reads.len() <= Self::READS_MAX && self.reads.iter().all(is_valid)
    }
}

/// One request in a [`ReadBatch`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum BatchedRead {
    /// The content of `ShardRequest::Read`. The target shard does not use its reply address.
    Read(Box<ReadJob>),
    /// The content of `ShardRequest::Unchanged`.
    Unchanged {
        /// The slot of the channels.
        slot: SlotId,
        /// One entry per channel.
        probes: Vec<ChangeProbe>,
    },
}

/// The result of one [`BatchedRead`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum BatchedResult {
    /// The shard does not lead the slot, or the result was late or too large. The requester repeats the read alone.
    Unserved,
    /// The response to [`BatchedRead::Read`].
    Read(Box<ReadResponse>),
    /// The ids of the probes whose channels have certainly not changed.
    Unchanged(Vec<u32>),
}
