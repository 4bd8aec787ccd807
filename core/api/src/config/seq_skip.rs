//! The seqs that new channels leave unused after a restore (docs/operations/backup.md).

use alloc::vec::Vec;
use serde::{Deserialize, Serialize};
use wukong_base::ids::SlotId;

/// The number of seqs that a channel skips if it is created after a restore. It must be equal on all nodes.
///
/// A channel that was created after the backup is absent from the restored data, but clients may still hold its seqs.
/// The server cannot distinguish such a channel from a new one, so all channels that it creates start above the skip.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SeqSkip {
    /// The number of skipped seqs: the first message gets seq `count + 1`. 0 if the data was never restored.
    pub count: u64,
    /// For each slot, the index of its last log entry in the restored backup. A channel with a higher generation was
    /// created after the restore.
    pub restored_indexes: Vec<u64>,
}

impl SeqSkip {
    /// Returns the seq at which the empty log of the channel with this generation ends.
    #[must_use]
    pub fn log_start(&self, slot: SlotId, generation: u64) -> u64 {
        if self.is_restored(slot, generation) { 0 } else { self.count }
    }

    /// Returns whether the channel with this generation comes from the restored backup.
    #[must_use]
    pub fn is_restored(&self, slot: SlotId, generation: u64) -> bool {
        generation <= self.restored_indexes.get(usize::from(slot.0)).copied().unwrap_or(0)
    }
}
