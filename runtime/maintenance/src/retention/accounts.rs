//! Erases the accounts that have been deleted (docs/guide/account.md).
//!
//! The user's slot stores a deletion until its erasure has finished, so the slot's leader repeats an interrupted one. A
//! node erases one account at a time, however many users delete theirs.

use super::{Retention, Subject};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use wukong_api::api::account::{FinishAccountDeletion, ListAccountDeletions, ReadAccountDeletion};
use wukong_api::api::retention::RowSubject;
use wukong_api::error::Refusal;
use wukong_api::limits::CALL_TIMEOUT;
use wukong_net::shards::refusal_text;
use wukong_proto::Text;

/// The delay before the next search, if no deletion is pending or an erasure has failed.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// The time of a deletion in Unix milliseconds, and its user.
type Deletion = (u64, Text);

impl Retention {
    /// Returns the number of deleted accounts in this node's slots that the last search has found.
    pub fn pending_account_deletions(&self) -> u64 {
        self.pending_account_deletions.load(Relaxed)
    }

    /// Erases the deleted accounts of the slots that this node leads, oldest first, until the node shuts down.
    pub async fn erase_deleted_accounts(self: Arc<Self>) {
        let mut previous = None;
        loop {
            let pending = self.find_deletions().await;
            self.pending_account_deletions.store(pending.len() as u64, Relaxed);
            previous = select_next(&pending, previous.as_ref()).cloned();
            if let Some((_, uid)) = &previous {
                // The uid must not outlive its erasure in the log.
                tracing::info!(pending = pending.len(), "erasing a deleted account");
                let Err(error) = self.erase_account(uid).await.map_err(refusal_text) else { continue };
                tracing::warn!(%error, "the erasure of a deleted account failed; the server will repeat it");
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the deletions in ascending order. Skips the slots that this node does not lead or cannot read.
    async fn find_deletions(&self) -> Vec<Deletion> {
        let mut pending = Vec::new();
        if self.core.not_ready_reason().is_some() || self.core.feature_level() < 2 {
            return pending;
        }
        for slot in self.slot_ids() {
            let accounts = self.core.request(ListAccountDeletions { slot }, CALL_TIMEOUT).await.unwrap_or_default();
            pending.extend(accounts.into_iter().map(|(uid, deletion)| (deletion.requested_ms, uid)));
        }
        pending.sort_unstable();
        pending
    }

    async fn erase_account(&self, uid: &Text) -> Result<(), Refusal> {
        // A deposed leader can list a deletion that has finished, and whose uid may be in use again.
        let Some((uid, deletion)) = self.call_with_retries(ReadAccountDeletion { uid: uid.clone() }).await?.pop()
        else {
            return Ok(());
        };
        let started = Instant::now();
        let subjects = [RowSubject::DeletedAccount(uid.clone())];
        let report = self.erase_with_rows(Subject::User(uid.clone()), &subjects, false).await?;
        let left = &report.left;
        if left.stored.messages > 0 || left.search_entries > 0 || left.unchecked_nodes > 0 {
            tracing::warn!(?left, "data of a deleted account remains, or a node could not be checked");
            return Err(Refusal::Busy);
        }
        self.call_with_retries(FinishAccountDeletion { uid, index: deletion.index }).await?;
        let took_ms = started.elapsed().as_millis() as u64;
        tracing::info!(took_ms, erased = ?report.erased, left = ?report.left, "erased a deleted account");
        Ok(())
    }
}

/// Returns the first of the sorted deletions after `previous`, or else the oldest. An erasure that keeps failing
/// therefore does not block the others.
fn select_next<'a>(pending: &'a [Deletion], previous: Option<&Deletion>) -> Option<&'a Deletion> {
    pending.iter().find(|deletion| Some(*deletion) > previous).or(pending.first())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failing_erasure_does_not_block_the_others() {
        let pending = [(1, Text::from("bob")), (2, Text::from("ann"))];
        let [first, second] = pending.each_ref().map(Some);
        assert_eq!([None, first, second].map(|previous| select_next(&pending, previous)), [first, second, first]);
    }
}
