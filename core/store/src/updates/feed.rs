//! The *update feed* of a log: its most recent edits, recalls and deletions. A device reads the feed to correct the
//! messages that it has cached. The feed holds no content.

use crate::retention::SeqSet;
use crate::rows::{CorruptRow, RowFormat, RowReader, put_bytes32};
use alloc::vec::Vec;
use core::ops::Range;
use serde::{Deserialize, Serialize};

/// Maximum number of changes in the feed of one log. A device that has missed more must read its messages again.
pub const FEED_CHANGES_MAX: usize = 1_000;
/// The version with which a deleted message is reported. It is above all others, and JavaScript does not round it.
pub const DELETED_VERSION: u64 = (1 << 53) - 1;

/// One change in an [`UpdateFeed`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FeedChange {
    /// The message with this seq was edited or recalled.
    Updated(u64),
    /// The message with this seq and id was deleted.
    Deleted(u64, i64),
    /// The messages with these seqs were deleted, and their ids are not reported.
    DeletedRange(Range<u64>),
}

/// The recent changes of one log. Only the latest change of each message is listed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpdateFeed {
    /// The changes up to this position may have been dropped.
    pub dropped_to: u64,
    /// The changes, oldest first, each with its *position*. Positions increase and start at 1.
    pub changes: Vec<(u64, FeedChange)>,
}

impl UpdateFeed {
    /// Returns the position of the latest change, or 0 if there is none.
    #[must_use]
    pub fn last_position(&self) -> u64 {
        self.changes.last().map_or(self.dropped_to, |(position, _)| *position)
    }

    /// Adds an edit or a recall of the message at `seq`.
    pub(crate) fn add_update(&mut self, seq: u64) {
        let last_position = self.last_position();
        self.changes.retain(|(_, change)| *change != FeedChange::Updated(seq));
        self.append(last_position, [FeedChange::Updated(seq)]);
    }

    /// Adds newly deleted `seqs`. `ids` has the seq and the id of those messages that are reported individually.
    pub(crate) fn add_deletions(&mut self, seqs: &SeqSet, ids: &[(u64, i64)]) {
        let last_position = self.last_position();
        let ids = ids.iter().filter(|(seq, _)| seqs.contains(*seq));
        let ranges = seqs.difference(&ids.clone().map(|(seq, _)| *seq).collect(), u64::MAX);
        let mut merged = ranges.runs().to_vec();
        self.changes.retain(|(_, change)| match change {
            FeedChange::Updated(seq) => !seqs.contains(*seq),
            // Each retention pass extends the previous range. Without a merge, the passes would fill the feed.
            FeedChange::DeletedRange(earlier) if ranges.contains(earlier.end) => {
                merged.push(earlier.clone());
                false
            }
            _ => true,
        });
        let merged = SeqSet::from_iter(merged);
        let ranges = merged.runs().iter().cloned().map(FeedChange::DeletedRange);
        self.append(last_position, ranges.chain(ids.map(|(seq, id)| FeedChange::Deleted(*seq, *id))));
    }

    fn append(&mut self, mut position: u64, changes: impl IntoIterator<Item = FeedChange>) {
        for change in changes {
            position = position.saturating_add(1);
            self.changes.push((position, change));
        }
        let excess = self.changes.len().saturating_sub(FEED_CHANGES_MAX);
        self.dropped_to = self.changes.drain(..excess).next_back().map_or(self.dropped_to, |(position, _)| position);
    }

    /// Encodes the feed with varints, because every change writes the whole row.
    fn pack(&self) -> Vec<u8> {
        postcard::to_allocvec(self).expect("serializing integers into a Vec cannot fail")
    }
}

impl RowFormat for UpdateFeed {
    const FORMAT: u8 = 1;

    fn encode_body(&self, out: &mut Vec<u8>) {
        put_bytes32(out, &self.pack());
    }

    fn decode_body(r: &mut RowReader) -> Result<Self, CorruptRow> {
        let packed = r.bytes32()?;
        // Encoding the feed again detects non-canonical input.
        postcard::from_bytes::<Self>(&packed).ok().filter(|feed| feed.pack() == packed).ok_or(CorruptRow)
    }
}
