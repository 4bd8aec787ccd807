//! Converts the settings of attachments.

use super::settings::Settings;
use anyhow::{Context as _, Result};
use wukong_api::api::FileTimeouts;
use wukong_services::files::{FileBucket, FileOptions};

/// The default of `files.maxSize`, unless the daily quota is lower.
pub(super) const FILE_BYTES_DEFAULT: u64 = 25 << 20;

impl Settings {
    /// Returns `None` if attachments are disabled.
    pub(super) fn file_options(&self) -> Result<Option<FileOptions>> {
        let Some(url) = &self.files_bucket else { return Ok(None) };
        let link_base = self.files_link_base.clone().or_else(|| self.external_client_api_url.clone());
        let link_base = link_base.context(
            "files.bucket is set, so also set files.linkBase to the URL at which users reach the client API",
        )?;
        let upload = self.files_upload_timeout;
        let unused = self.files_unused_timeout;
        Ok(Some(FileOptions {
            bucket: FileBucket::from_environment(url, self.files_public_bucket.as_ref().unwrap_or(url))?,
            link_base,
            size_max: self.files_max_size.unwrap_or(FILE_BYTES_DEFAULT.min(self.files_daily_quota)),
            daily_quota: self.files_daily_quota,
            timeouts: FileTimeouts { upload_ms: upload.as_millis() as u64, unused_ms: unused.as_millis() as u64 },
            sweep_interval: self.files_sweep_interval,
        }))
    }
}
