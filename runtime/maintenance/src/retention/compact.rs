//! Removes deleted content from the files of this node (docs/operations/retention.md).
//!
//! Deleted content can remain in three kinds of places, and a compaction handles them in this order:
//!
//! 1. Rows that still exist: the entries of the slots' Raft logs.
//! 2. Removed rows in the WAL, SST and blob files.
//! 3. The files of the search index.

use super::{Retention, limits};
use tokio::time::sleep;
use wukong_api::api::retention::{ReadAppliedIndex, TruncateLog};
use wukong_api::error::Refusal;
use wukong_api::ids::SlotId;
use wukong_net::concurrent;
use wukong_net::shards::refusal_text;
use wukong_types::retention::CompactionReport;

impl Retention {
    /// Compacts this node's slot logs, database and search index.
    pub async fn compact(&self) -> Result<CompactionReport, Refusal> {
        // Compact the database even if a slot has no leader, because the operator may need the disk space.
        let truncated = self.truncate_slot_logs().await;
        // This node has now applied all earlier deletions, even if it was down, so the count includes them.
        let unpruned = self.count_unpruned().await?;
        let [bytes_before, bytes_after] = self.node_data.compact_database().await?;
        truncated.map_err(|(slot, error)| {
            let message = format!(
                "the database was compacted, but the log of slot {slot} may still contain deleted text: {}; \
                 repeat the request when the cluster is healthy and this node has caught up",
                refusal_text(error)
            );
            Refusal::Invalid(message.into())
        })?;
        self.node_data.prune_index(true).await.map(|()| CompactionReport { bytes_before, bytes_after, unpruned })
    }

    /// Removes from this node's slot logs all entries that the leaders had applied when this function was called.
    /// A slot that fails does not affect the others. Returns the lowest such slot, with its error.
    async fn truncate_slot_logs(&self) -> Result<(), (SlotId, Refusal)> {
        let results = concurrent::map(self.slot_ids(), limits::SLOTS_MAX, |slot| self.truncate_slot_log(slot)).await;
        self.slot_ids().zip(results).try_for_each(|(slot, result)| result.map_err(|error| (slot, error)))
    }

    /// Waits until this node has applied the entries that the leader of `slot` has, and removes them from its log.
    async fn truncate_slot_log(&self, slot: SlotId) -> Result<(), Refusal> {
        let up_to = self.call_with_retries(ReadAppliedIndex { slot }).await?;
        // Give the other replicas time to receive these entries. Otherwise they would need a snapshot.
        sleep(limits::RETRY_DELAY).await;
        for _ in 0..limits::TRUNCATE_ATTEMPTS_MAX {
            if self.call_with_retries(TruncateLog { slot, up_to }).await? {
                return Ok(());
            }
            sleep(limits::RETRY_DELAY).await;
        }
        Err(Refusal::invalid("the slot is behind its leader or is transferring a snapshot"))
    }
}
