//! The ids of recently deleted messages, which a shard must not write to its clients.
//!
//! A copy of a message can wait in the queue of its channel, in a push queue, on a link between nodes, or among the
//! unacknowledged RECVs of a connection. All these paths end at the shard that owns the connection. That shard checks
//! the id before it writes a RECV, so that a deletion does not have to search the queues.

use super::limits;
use crate::map::BTreeSet;
use crate::store::Record;

/// The ids of the newest deleted messages that were reported to this shard.
#[derive(Clone, Debug, Default)]
pub struct DeletedIds {
    ids: BTreeSet<i64>,
    /// The highest id in `ids`, or 0. A new message has a higher id, so its push needs no lookup.
    highest: i64,
}

impl DeletedIds {
    /// Adds `ids`. Above `DELETED_IDS_MAX`, drops the lowest ids, which belong to the oldest messages.
    pub fn add(&mut self, ids: &[i64]) {
        self.ids.extend(ids);
        while self.ids.len() > limits::DELETED_IDS_MAX {
            self.ids.pop_first();
        }
        self.highest = self.ids.last().copied().unwrap_or(0);
    }

    /// Returns `true` if this shard knows that the message of a delivery is deleted.
    #[must_use]
    pub fn contains(&self, record: &Record) -> bool {
        // A stream event travels in a record with the id of its message but without a seq. Such a record is not a
        // tombstone.
        (record.seq > 0 && record.is_tombstone())
            || (record.message_id <= self.highest && self.ids.contains(&record.message_id))
    }
}
