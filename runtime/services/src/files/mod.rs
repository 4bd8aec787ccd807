//! Attachments (docs/guide/files.md). The core decides which files exist. This module signs their URLs, and runs
//! the [`FileSweep`] on the bucket.

mod bucket;

pub use bucket::{BucketSetupError, FileBucket};

use crate::metrics::Metric;
use futures_util::future::BoxFuture;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::Instant;
use wukong_api::api::{CreateFile, FileTimeouts, Validate};
use wukong_api::error::{ErrorCode, Refusal};
use wukong_api::limits::CALL_TIMEOUT;
use wukong_maintenance::file_sweep::{FileSweep, ObjectStore};
use wukong_net::shards::ShardApi;
use wukong_proto::Text;
use wukong_util::limits::SLOTS;

/// The time for which the result of a probe of the bucket is reused.
const PROBE_TTL: Duration = Duration::from_secs(1);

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
        let FileOptions { timeouts, sweep_interval: interval, .. } = self.options;
        FileSweep { core: &*self.core, slots: SLOTS, timeouts, interval, bucket: &*self }.run_periodically().await;
    }
}

impl ObjectStore for Files {
    fn delete<'a>(&'a self, id: &'a str) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(async move {
            let result = self.options.bucket.delete(id).await;
            self.count(if result.is_ok() { Operation::Delete } else { Operation::BucketFailure });
            result
        })
    }
}
