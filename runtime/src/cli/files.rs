//! Converts the settings of attachments.

use super::settings::Settings;
use anyhow::{Context as _, Result, ensure};
use wukong_api::api::FileTimeouts;
use wukong_services::files::{FileBucket, FileOptions};

impl Settings {
    /// Returns `None` if attachments are disabled.
    pub(super) fn file_options(&self) -> Result<Option<FileOptions>> {
        let Some(url) = &self.files_bucket else { return Ok(None) };
        let link_base = self.files_link_base.clone().or_else(|| self.external_client_api_url.clone());
        let link_base = link_base.context(
            "files.bucket is set, so also set files.linkBase to the URL at which users reach the client API",
        )?;
        let (upload, unused) = (self.files_upload_timeout, self.files_unused_timeout);
        ensure!(
            (1..=86_400).contains(&upload.as_secs()) && unused >= 2 * upload,
            "files.uploadTimeout is {upload:?}; use 1s to 24h, and at most half of files.unusedTimeout ({unused:?})"
        );
        Ok(Some(FileOptions {
            bucket: FileBucket::from_environment(url, self.files_public_bucket.as_ref().unwrap_or(url))?,
            link_base,
            size_max: self.files_max_size,
            daily_quota: self.files_daily_quota,
            timeouts: FileTimeouts { upload_ms: upload.as_millis() as u64, unused_ms: unused.as_millis() as u64 },
            sweep_interval: self.files_sweep_interval,
        }))
    }
}
