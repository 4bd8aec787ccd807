//! The *update feed* of a log is the [change feed](crate::tables::changes) of its edits and recalls, merged with its
//! recent deletions. A deleted message has no attribute that could have an entry, so the deletions have a bounded list.

use crate::retention::SeqSet;
use crate::rows::codec::{message, row};
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

/// Maximum number of deletions in the feed of one log. A device that has missed more must read its messages again.
pub const FEED_DELETIONS_MAX: usize = 1_000;
/// The version with which a deleted message is reported. It is above all others, and JavaScript does not round it.
pub const DELETED_VERSION: u64 = (1 << 53) - 1;

/// The deletion of consecutive messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeletedRun {
    /// The position in the update feed.
    pub position: u64,
    /// The first seq.
    pub start: u64,
    /// The seq after the last one.
    pub end: u64,
    /// The id of the only message, if it is reported.
    pub message_id: Option<i64>,
}

message!(DeletedRun { 1 position, 2 start, 3 end, 4 message_id });

/// The recent deletions of one log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecentDeletions {
    /// The deletions up to this position may have been dropped.
    pub dropped_to: u64,
    /// The deletions, oldest first.
    pub runs: Vec<DeletedRun>,
}

row!(RecentDeletions { 1 dropped_to, 2 runs });

impl RecentDeletions {
    /// Adds newly deleted `seqs`, and advances the feed's `last` position. `ids` has the seq and the id of those
    /// messages that are reported individually.
    pub(crate) fn add(&mut self, last: &mut u64, seqs: &SeqSet, ids: &[(u64, i64)]) {
        let ids = ids.iter().filter(|(seq, _)| seqs.contains(*seq));
        let ranges = seqs.difference(&ids.clone().map(|(seq, _)| *seq).collect(), u64::MAX);
        // Each retention pass extends the previous range. Without a merge, the passes would fill the list.
        let extended = self.runs.extract_if(.., |run| run.message_id.is_none() && ranges.contains(run.end));
        let merged: SeqSet = extended.map(|run| run.start..run.end).chain(ranges.runs().iter().cloned()).collect();
        let unnamed = merged.runs().iter().map(|run| (run.start, run.end, None));
        for (start, end, message_id) in unnamed.chain(ids.map(|&(seq, id)| (seq, seq.saturating_add(1), Some(id)))) {
            *last = last.saturating_add(1);
            self.runs.push(DeletedRun { position: *last, start, end, message_id });
        }
        let excess = self.runs.len().saturating_sub(FEED_DELETIONS_MAX);
        self.dropped_to = self.runs.drain(..excess).next_back().map_or(self.dropped_to, |run| run.position);
    }
}
