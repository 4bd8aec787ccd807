//! Groups the deletion steps of several channels into batches.
//!
//! In most channels, a deletion step reads a few rows and otherwise waits for round trips between nodes. The steps of
//! many channels therefore run concurrently, in batches that read about as many rows as one step in a long log.

use super::limits;
use std::collections::VecDeque;
use wukong_api::api::retention::{Deletion, DeletionStage};

/// Returns how many of the first steps fill a batch, or `None` if all of them together do not.
pub(super) fn full_batch_len(pending: &VecDeque<Deletion>) -> Option<usize> {
    let mut rows = 0_u64;
    let first_excess = pending.iter().position(|Deletion { progress, .. }| {
        let messages = match progress.stage {
            DeletionStage::Scan => progress.to.saturating_add(1).saturating_sub(progress.from),
            DeletionStage::Measure { seq, .. } => seq.saturating_sub(progress.cutoff_seq),
            _ => 0,
        };
        rows = (rows + limits::STEP_METADATA_ROWS).saturating_add(messages);
        rows > limits::BATCH_ROWS_MAX
    });
    first_excess.map(|len| len.max(1))
}

#[cfg(test)]
mod tests {
    use super::*;
    use wukong_api::api::retention::Selection;
    use wukong_api::ids::ChannelKey;

    #[test]
    fn batch_has_many_short_logs_or_one_long_log() {
        let batch_len = |channels, messages| {
            let mut step = Deletion::new(ChannelKey { id: "team".into(), kind: 2 }, Selection::User("eve".into()));
            (step.progress.stage, step.progress.from, step.progress.to) = (DeletionStage::Scan, 1, messages);
            full_batch_len(&vec![step; channels].into())
        };
        assert_eq!([batch_len(100, 1), batch_len(1_000, 8), batch_len(2, u64::MAX)], [None, Some(64), Some(1)]);
    }
}
