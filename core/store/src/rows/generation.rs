//! The row with the generation of a channel's log.

use crate::rows::codec::row;
use serde::{Deserialize, Serialize};

/// The row that identifies a channel's log. It is stored in the channel's slot. The log has the epoch, the leader and
/// the voters of that slot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GenerationRow {
    /// The ID of the log, which is unique within the slot: the index of the slot log entry that created the channel.
    pub generation: u64,
    /// Always `false`. This field reserves its number in the row and its position in shard messages.
    #[serde(rename = "deleted")]
    pub reserved: bool,
    /// Whether the log has a `Deletions` row, which lists deleted messages. The first edit or recall also
    /// creates that row, so the reads of any other log need not look for updates.
    pub has_deletions: bool,
    /// Whether the row is in a backup, or was restored from one and the first start has not processed it yet.
    pub is_from_backup: bool,
    /// Whether `Deletions::unswept` has seqs. A retention pass then finishes the sweep of an abandoned deletion.
    pub needs_sweep: bool,
}

row!(GenerationRow { 1 generation, 2 reserved, 3 has_deletions, 4 is_from_backup, 5 needs_sweep });
