//! Periodically *sweeps* the slots that the node leads: deletes the objects of the attachments that the core has
//! released (docs/guide/files.md).

use crate::pacing::{BATCH_COST_MAX, Pacer, Throttle};
use futures_util::future::BoxFuture;
use std::time::Duration;
use tokio::time::sleep;
use wukong_api::api::retention::ReadLocalStatus;
use wukong_api::api::{CheckFile, FileState, FileTimeouts, RemoveFile, RequestSpec, ScanFiles};
use wukong_api::ids::SlotId;
use wukong_api::limits::CALL_TIMEOUT;
use wukong_net::concurrent;
use wukong_net::shards::{ShardApi, refusal_text};
use wukong_proto::Text;

/// A node that restarts more often than it sweeps must still sweep.
const FIRST_SWEEP_DELAY_MAX: Duration = Duration::from_secs(60);
/// Maximum number of pages of a log that one sweep searches for one file. The next sweep continues.
const SEARCH_PAGES_MAX: usize = 10_000;
/// Maximum number of slots that a sweep works on at a time, and therefore of its connections to the bucket.
const SWEEP_SLOTS_MAX: usize = 4;
/// The cost of a shard call of a sweep. Each call may read a page of a log.
const CALL_COST: u64 = BATCH_COST_MAX / SWEEP_SLOTS_MAX as u64;

/// The bucket that holds the bytes of the attachments.
pub trait ObjectStore: Sync {
    /// Deletes the object of the file `id`. Succeeds also if it does not exist. An error is a message for the log.
    fn delete<'a>(&'a self, id: &'a str) -> BoxFuture<'a, Result<(), String>>;
}

/// The sweep of one node.
pub struct FileSweep<'a> {
    /// The shards of the node.
    pub core: &'a (dyn ShardApi + 'static),
    /// The total number of slots.
    pub slots: u16,
    /// The time limits for uploading and for linking a file.
    pub timeouts: FileTimeouts,
    /// The delay between two sweeps.
    pub interval: Duration,
    /// The objects of the files.
    pub bucket: &'a dyn ObjectStore,
}

impl FileSweep<'_> {
    /// Sweeps until the node shuts down.
    pub async fn run_periodically(&self) {
        sleep(self.interval.min(FIRST_SWEEP_DELAY_MAX)).await;
        loop {
            if let Err(error) = self.sweep().await {
                tracing::warn!(%error, "some unused attachments were not deleted; the next sweep will retry them");
            }
            sleep(self.interval).await;
        }
    }

    /// Continues after a slot that fails, and returns the error of the lowest such slot.
    async fn sweep(&self) -> Result<(), String> {
        let throttle = Throttle::new();
        let pacer = Pacer::new(&throttle);
        let results =
            concurrent::map(0..self.slots, SWEEP_SLOTS_MAX, |slot| self.sweep_slot(&pacer, SlotId(slot))).await;
        results.into_iter().collect()
    }

    async fn call<R: RequestSpec>(&self, pacer: &Pacer<'_>, request: R) -> Result<R::Response, String> {
        let _batch = pacer.admit(CALL_COST).await;
        self.core.request(request, CALL_TIMEOUT).await.map_err(refusal_text)
    }

    /// Continues after a file that fails, and returns the last error.
    async fn sweep_slot(&self, pacer: &Pacer<'_>, slot: SlotId) -> Result<(), String> {
        let mut after = None;
        let mut result = Ok(());
        while self.core.not_ready_reason().is_none() && self.call(pacer, ReadLocalStatus { slot }).await?.is_leader {
            let page = self.call(pacer, ScanFiles { slot, after }).await?;
            for id in page.ids {
                result = self.sweep_file(pacer, id).await.and(result);
            }
            after = page.next;
            if after.is_none() {
                break;
            }
        }
        result
    }

    async fn sweep_file(&self, pacer: &Pacer<'_>, id: Text) -> Result<(), String> {
        for _ in 0..SEARCH_PAGES_MAX {
            match self.call(pacer, CheckFile { id: id.clone(), sweep: Some(self.timeouts) }).await? {
                FileState::Scanning => {}
                FileState::Deletable { is_final } => {
                    self.bucket.delete(&id).await?;
                    return if is_final { self.call(pacer, RemoveFile { id }).await } else { Ok(()) };
                }
                FileState::Available { .. } | FileState::Unlinked | FileState::Gone => break,
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fake_shards::FakeShards;

    struct Unreachable;

    impl ObjectStore for Unreachable {
        fn delete<'a>(&'a self, _: &'a str) -> BoxFuture<'a, Result<(), String>> {
            Box::pin(std::future::pending())
        }
    }

    #[tokio::test]
    async fn sweep_works_on_several_slots_concurrently() {
        let shards = FakeShards::new(|_| None);
        let timeouts = FileTimeouts { upload_ms: 1, unused_ms: 1 };
        let sweep = FileSweep { core: &*shards, slots: 64, timeouts, interval: Duration::ZERO, bucket: &Unreachable };
        shards.assert_stalls_with(2..=SWEEP_SLOTS_MAX, sweep.sweep()).await;
    }
}
