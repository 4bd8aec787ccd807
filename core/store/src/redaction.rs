//! Rows for *redaction*, which removes the original payload of an edited or recalled message from its log row
//! (`core/src/channel/gc/redact.rs`).

use crate::Record;
use crate::retention::SeqSet;
use crate::rows::codec::row;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The payload in a redacted log row. A reader gets it only if the current content of the message is lost.
pub const REDACTED_PAYLOAD: &[u8] = br#"{"type":1006,"content":"This message is unavailable."}"#;
/// Maximum number of runs in a block of [`Replacements`]. All replicas must use the same value.
const BLOCK_RUNS_MAX: usize = 32;

/// A summary of the messages of one log whose original payload was replaced. It tells a replica where to look for them.
/// Its size is logarithmic in their number.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replacements {
    /// The number of replacements.
    pub count: u64,
    /// A superset of the seqs in each block of consecutive replacements, oldest first. The sizes of the blocks are the
    /// powers of two that add up to `count`, largest first.
    pub blocks: Vec<SeqSet>,
}

impl Replacements {
    /// Adds the first edit or recall of the message `seq`.
    #[must_use]
    pub fn with(mut self, seq: u64) -> Self {
        self.count = self.count.saturating_add(1);
        let first_merged = self.blocks.len().saturating_sub(self.count.trailing_zeros() as usize);
        let merged = self.blocks.drain(first_merged..).fold(SeqSet::from_iter([seq]), |all, block| all.union(&block));
        self.blocks.push(fill_smallest_gaps(&merged));
        self
    }

    /// Returns a superset of the seqs of the replacements after the first `count`. It is empty if there are none.
    #[must_use]
    pub fn seqs_after(&self, count: u64) -> SeqSet {
        let block_ends = core::iter::successors(Some(self.count), |end| Some(end & end.wrapping_sub(1)));
        let new_blocks = block_ends.take_while(|end| *end > count).count();
        self.blocks.iter().rev().take(new_blocks).flat_map(SeqSet::runs).cloned().collect()
    }
}

row!(Replacements { 1 count, 2 blocks });

/// Returns the smallest superset of `seqs` that has at most [`BLOCK_RUNS_MAX`] runs.
fn fill_smallest_gaps(seqs: &SeqSet) -> SeqSet {
    let mut gaps = Vec::from_iter(seqs.runs().windows(2).map(|pair| pair[0].end..pair[1].start));
    gaps.sort_by_key(|gap| gap.end - gap.start);
    gaps.truncate(seqs.runs().len().saturating_sub(BLOCK_RUNS_MAX));
    seqs.runs().iter().cloned().chain(gaps).collect()
}

/// The progress of one replica in redacting one log. With the default, the whole log is examined.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RedactionCursor {
    /// The number of [`Replacements`] that the cursor covers.
    pub count: u64,
    /// Their messages below this seq are redacted. `u64::MAX` if all are.
    pub next_seq: u64,
}

row!(RedactionCursor { 1 count, 2 next_seq });

impl Record {
    /// Returns the log row of this message without its payload. The row keeps the hash that identifies a resend.
    ///
    /// Returns `None` if the message is already redacted, or does not have the ID `message_id`.
    #[must_use]
    pub fn redacted_row(mut self, message_id: i64) -> Option<Bytes> {
        // The update row of an ended stream has the ID 0, like a tombstone.
        if self.is_tombstone() || self.message_id != message_id || self.payload == REDACTED_PAYLOAD {
            return None;
        }
        if !self.client_msg_no.is_empty() {
            let sent_hash = Some(self.sent_hash());
            Arc::make_mut(self.extras.get_or_insert_default()).sent_hash = sent_hash;
        }
        self.payload = Bytes::from_static(REDACTED_PAYLOAD);
        let mut row = Vec::with_capacity(self.size());
        self.encode(&mut row);
        Some(row.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn summary_bounds_every_suffix_of_the_replacements() {
        let (seqs, mut summary) = (Vec::from_iter((1..100_u64).map(|n| n * 379 % 1_009)), Replacements::default());
        for (last, seq) in seqs.iter().enumerate() {
            summary = summary.with(*seq);
            for first in 0..=last {
                let covered = summary.seqs_after(first as u64);
                assert!(seqs[first..=last].iter().all(|seq| covered.contains(*seq)));
            }
            assert_eq!(summary.seqs_after(summary.count), SeqSet::default());
        }
        assert_eq!((summary.blocks.len(), summary.blocks[0].runs().len()), (4, BLOCK_RUNS_MAX));
        assert_eq!(summary.seqs_after(98), SeqSet::from_iter([seqs[98]]));
    }

    #[test]
    fn row_of_an_ended_stream_does_not_redact_a_tombstone() {
        assert_eq!(Record::tombstone(1, wukong_base::ids::Epoch(1)).redacted_row(0), None);
    }

    #[test]
    fn redaction_keeps_the_hash_and_is_idempotent() {
        let sent = Record { message_id: 5, client_msg_no: "n".into(), payload: "secret".into(), ..Record::default() };
        let redacted = Record::decode(0, &sent.clone().redacted_row(5).unwrap()).unwrap();
        assert_eq!((redacted.sent_hash(), &redacted.payload[..]), (sent.sent_hash(), REDACTED_PAYLOAD));
        assert_eq!([sent.redacted_row(6), redacted.redacted_row(5)], [None, None]);
    }
}
