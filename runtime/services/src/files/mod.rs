//! Attachments (docs/guide/files.md). The core decides which files exist. This module signs their URLs, and
//! periodically *sweeps* the slots that the node leads: it deletes the objects that the core has released.

mod bucket;

pub use bucket::{BucketSetupError, FileBucket};

use crate::metrics::Metric;
use crate::pacing::{BATCH_COST_MAX, Pacer, Throttle};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};
use wukong_api::api::retention::ReadLocalStatus;
use wukong_api::api::{CheckFile, CreateFile, FileState, FileTimeouts, RemoveFile, RequestSpec, ScanFiles, Validate};
use wukong_api::error::{ErrorCode, Refusal};
use wukong_api::ids::SlotId;
use wukong_api::limits::CALL_TIMEOUT;
use wukong_net::concurrent;
use wukong_net::shards::{ShardApi, refusal_text};
use wukong_proto::Text;
use wukong_util::limits::SLOTS;

/// The time for which the result of a probe of the bucket is reused.
const PROBE_TTL: Duration = Duration::from_secs(1);
/// A node that restarts more often than it sweeps must still sweep.
const FIRST_SWEEP_DELAY_MAX: Duration = Duration::from_secs(60);
/// Maximum number of pages of a log that one sweep searches for one file. The next sweep continues.
const SEARCH_PAGES_MAX: usize = 10_000;
/// Maximum number of slots that a sweep works on at a time, and therefore of its connections to the bucket.
const SWEEP_SLOTS_MAX: usize = 4;
/// The cost of a shard call of a sweep. Each call may read a page of a log.
const CALL_COST: u64 = BATCH_COST_MAX / SWEEP_SLOTS_MAX as u64;

/// The operator's settings for attachments.
#[derive(Clone, Debug)]
pub struct FileOptions {
    /// The bucket.
    pub bucket: FileBucket,
    /// The URL of the client API, without a trailing slash.
    pub link_base: String,
    /// The maximum size of a file in bytes.
    pub size_max: u64,
    /// The bytes that a user may upload in 24 hours.
    pub daily_quota: u64,
    /// The time limits for uploading and for linking a file.
    pub timeouts: FileTimeouts,
    /// The delay between two sweeps.
    pub sweep_interval: Duration,
}

/// The permission to upload one file.
pub struct SignedUpload {
    /// The id of the file.
    pub id: Text,
    /// The target of the PUT request.
    pub url: String,
    /// The headers that the request must have.
    pub headers: [(String, String); 3],
    /// The time within which the request must start.
    pub ttl: Duration,
}

#[derive(Clone, Copy)]
enum Operation {
    Upload,
    Download,
    Delete,
    BucketFailure,
}

/// The label of each [`Operation`].
const OPERATIONS: [&str; 4] = ["upload", "download", "delete", "bucket_failure"];

/// The attachments of one node.
pub struct Files {
    /// The settings.
    pub options: FileOptions,
    core: Arc<dyn ShardApi>,
    /// The end of the last probe, and whether it has succeeded. The lock makes concurrent uploads share a probe.
    probe: Mutex<Option<(Instant, bool)>>,
    counters: [AtomicU64; OPERATIONS.len()],
}

impl Files {
    /// Creates the service. The caller must run [`Self::sweep_periodically`].
    #[must_use]
    pub fn new(core: Arc<dyn ShardApi>, options: FileOptions) -> Arc<Self> {
        Arc::new(Self { options, core, probe: Mutex::default(), counters: Default::default() })
    }

    /// Returns the counters, which are 0 if attachments are disabled.
    #[must_use]
    pub fn metric(files: Option<&Self>) -> Metric {
        let help = "Attachments: signed URLs (upload, download), deletions of objects, and failed bucket requests.";
        let value = |index: usize| files.map_or(0, |files| files.counters[index].load(Ordering::Relaxed));
        let rows = OPERATIONS.into_iter().enumerate().map(|(index, name)| ([name.to_owned()], value(index)));
        Metric::counter("wukongim_file_operations", help).with_series(["operation"], rows)
    }

    fn count(&self, operation: Operation) {
        self.counters[operation as usize].fetch_add(1, Ordering::Relaxed);
    }

    async fn check_bucket(&self) -> Result<(), Refusal> {
        let mut last = self.probe.lock().await;
        if last.is_none_or(|(at, _)| at.elapsed() >= PROBE_TTL) {
            let result = self.options.bucket.probe().await;
            if let Err(error) = &result {
                self.count(Operation::BucketFailure);
                if last.is_none_or(|(_, was_ok)| was_ok) {
                    tracing::warn!(%error, "uploads fail; check the store, files.bucket and the AWS_ variables");
                }
            }
            *last = Some((Instant::now(), result.is_ok()));
        }
        if matches!(*last, Some((_, true))) { Ok(()) } else { Err(ErrorCode::BucketUnavailable.into()) }
    }

    /// Stores a file and signs its upload. If the bucket is unavailable, fails without using the quota.
    pub async fn sign_upload(&self, request: CreateFile) -> Result<SignedUpload, Refusal> {
        request.check()?;
        self.check_bucket().await?;
        let headers = [
            ("content-type", request.content_type.as_str()),
            // The uploader must not replace a file after it was sent.
            ("if-none-match", "*"),
            // A required security guard. It does not affect a normal upload.
            ("x-amz-copy-source-if-match", "never"),
        ]
        .map(|(name, value)| (name.to_owned(), value.to_owned()));
        let size = request.size;
        let ttl = Duration::from_millis(self.options.timeouts.upload_ms);
        let id = self.core.request(request, CALL_TIMEOUT).await?.0;
        self.count(Operation::Upload);
        Ok(SignedUpload { url: self.options.bucket.upload_url(&id, size, &headers, ttl), id, headers, ttl })
    }

    /// Signs the download of a file that the core has reported as available.
    pub fn sign_download(&self, id: &str, content_type: &str, name: &str) -> String {
        self.count(Operation::Download);
        self.options.bucket.download_url(id, content_type, name)
    }

    /// Sweeps until the node shuts down.
    pub async fn sweep_periodically(self: Arc<Self>) {
        // The probe logs wrong settings before the first user meets them.
        let _ = self.check_bucket().await;
        sleep(self.options.sweep_interval.min(FIRST_SWEEP_DELAY_MAX)).await;
        loop {
            if let Err(error) = self.sweep().await {
                tracing::warn!(%error, "some unused attachments were not deleted; the next sweep will retry them");
            }
            sleep(self.options.sweep_interval).await;
        }
    }

    /// Continues after a slot that fails, and returns the error of the lowest such slot.
    async fn sweep(&self) -> Result<(), String> {
        let throttle = Throttle::new();
        let pacer = Pacer::new(&throttle);
        let results = concurrent::map(0..SLOTS, SWEEP_SLOTS_MAX, |slot| self.sweep_slot(&pacer, SlotId(slot))).await;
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
            match self.call(pacer, CheckFile { id: id.clone(), sweep: Some(self.options.timeouts) }).await? {
                FileState::Scanning => {}
                FileState::Deletable { is_final } => {
                    self.options.bucket.delete(&id).await.inspect_err(|_| self.count(Operation::BucketFailure))?;
                    self.count(Operation::Delete);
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

    #[tokio::test]
    async fn sweep_works_on_several_slots_concurrently() {
        let options = FileOptions {
            bucket: FileBucket::unreachable(),
            link_base: String::new(),
            size_max: 1,
            daily_quota: 1,
            timeouts: FileTimeouts { upload_ms: 1, unused_ms: 1 },
            sweep_interval: Duration::ZERO,
        };
        let shards = FakeShards::new(|_| None);
        shards.assert_stalls_with(2..=SWEEP_SLOTS_MAX, Files::new(shards.clone(), options).sweep()).await;
    }
}
