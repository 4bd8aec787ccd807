//! The row with the generation of a channel's log.

use crate::rows::codec::row;
use serde::{Deserialize, Serialize};

/// The row that identifies a channel's log. It is stored in the channel's slot. The log has the epoch, the leader and
/// the voters of that slot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GenerationRow {
    /// Distinguishes the channel from earlier, deleted channels with the same id. The value is the index of the slot
    /// log entry that created the channel, so a recreated channel has a higher generation, but generations are not
    /// consecutive.
    pub generation: u64,
    /// Whether the channel is deleted. This row then remains to record the deletion, and all data of this generation
    /// and of older ones is stale.
    pub deleted: bool,
    /// Whether this generation has a `Deletions` row, which lists deleted messages. The first edit or recall also
    /// creates that row, so the reads of any other log need not look for updates.
    pub has_deletions: bool,
    /// Whether the row is in a backup, or was restored from one and the first start has not processed it yet.
    pub is_from_backup: bool,
    /// Whether `Deletions::unswept` has seqs. A retention pass then finishes the sweep of an abandoned deletion.
    pub needs_sweep: bool,
}

row!(GenerationRow { 1 generation, 2 deleted, 3 has_deletions, 4 is_from_backup, 5 needs_sweep });

impl GenerationRow {
    /// Returns the highest generation number that is stale. All data of this generation or a lower one belongs to a
    /// deleted channel. A generation with exactly this number need not have existed.
    #[must_use]
    pub const fn last_stale_generation(&self) -> u64 {
        if self.deleted { self.generation } else { self.generation.saturating_sub(1) }
    }
}
