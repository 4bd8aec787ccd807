//! The `RESTORE_INFO` file of a data directory, which records how restores have affected the data
//! (docs/operations/backup.md).
//!
//! `restore` writes the file, the first start completes it, and each backup copies its [`RestoreHistory`]. A node that
//! joins a cluster copies the file from a member.

use crate::repository::Manifest;
use crate::{Error, Result};
use serde::{Deserialize, Serialize};
use std::path::Path;
use wukong_api::config::SeqSkip;
use wukong_api::ids::StoreId;
use wukong_storage::{RESTORE_INFO_FILE, file, store_created_ms};
use wukong_util::clock::wall_ms;

/// The number of seqs that each channel skips after a restore, unless the operator specifies another number.
const SEQ_SKIP_DEFAULT: u64 = 1_000;
/// The age of a backup in minutes up to which the default applies. It then covers one message per second and channel.
const SEQ_SKIP_DEFAULT_MINUTES: u64 = 15;
/// The maximum number of seqs that one restore skips. The iOS SDK stores seq × 1000 in 32 bits, so a channel has only
/// about 4.29 million usable seqs.
pub const SEQ_SKIP_MAX: u64 = 100_000;

/// Returns the number of seqs to skip if the operator has specified none.
///
/// # Errors
/// Fails unless the backup is recent. Only the operator can know how many messages were sent after it.
pub fn default_seq_skip(manifest: &Manifest) -> Result<u64> {
    if wall_ms().abs_diff(manifest.taken_ms) <= SEQ_SKIP_DEFAULT_MINUTES * 60_000 {
        return Ok(SEQ_SKIP_DEFAULT);
    }
    Err(Error::Usage(format!(
        "backup {} is not from the last {SEQ_SKIP_DEFAULT_MINUTES} minutes, so it needs --seq-skip N. Choose N above \
         the number of messages that the busiest channel has received since, plus the skip of any restore since, or \
         clients will miss new messages. If in doubt, use {SEQ_SKIP_MAX}. All nodes need the same N, which is \
         {SEQ_SKIP_DEFAULT} on a node that was restored without the option",
        manifest.name
    )))
}

/// The combined effect of all restores that the data has gone through. Both values are 0 if there was none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct RestoreHistory {
    /// The *restore epoch*, which increases with every restore.
    pub epoch: u64,
    /// The total number of seqs that the restores skipped in each channel.
    pub skipped_seqs: u64,
}

/// The contents of the `RESTORE_INFO` file. The default value stands for data that was never restored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreInfo {
    /// The history that the restored backup had.
    pub(crate) backup: RestoreHistory,
    /// The number of seqs that the last restore skipped.
    pub(crate) seq_skip: u64,
    /// The restore epoch. 0 until the first start.
    pub(crate) epoch: u64,
    /// For each slot, the index of its last log entry in the backup. Empty until the first start.
    pub(crate) slot_indexes: Vec<u64>,
}

impl RestoreInfo {
    /// Reads the file in the data directory `dir`. Returns the default value if the file does not exist.
    ///
    /// # Errors
    /// Fails if the file is unreadable or corrupt.
    pub fn read(dir: &Path) -> Result<Self> {
        let path = dir.join(RESTORE_INFO_FILE);
        let Some(text) = file::read_checksummed(&path)? else { return Ok(Self::default()) };
        serde_json::from_str(&text)
            .map_err(|e| Error::Version(format!("{} was written by a later version ({e})", path.display())))
    }

    /// Durably writes the file in the data directory `dir`.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub fn write(&self, dir: &Path) -> Result<()> {
        let text = serde_json::to_string(self)? + "\n";
        Ok(file::write_atomic(dir, RESTORE_INFO_FILE, file::append_checksum(&text).as_bytes())?)
    }

    /// Returns the history that includes the last restore.
    #[must_use]
    pub const fn history(&self) -> RestoreHistory {
        RestoreHistory { epoch: self.epoch, skipped_seqs: self.backup.skipped_seqs.saturating_add(self.seq_skip) }
    }

    /// Returns the skip for the channels that this server creates.
    #[must_use]
    pub fn new_channel_skip(&self) -> SeqSkip {
        SeqSkip { count: self.history().skipped_seqs, restored_indexes: self.slot_indexes.clone() }
    }

    /// Sets the restore epoch from the ids of the data directories of all nodes, so that all nodes get the same value.
    ///
    /// The epoch is the median of the times at which the nodes first started. A counter would not increase if the same
    /// backup were restored twice. Whatever the clocks say, the epoch is above that of the backup.
    pub(crate) fn set_epoch(&mut self, stores: impl Iterator<Item = StoreId>) {
        let mut times = Vec::from_iter(stores.map(store_created_ms));
        times.sort_unstable();
        let median = times.get(times.len().saturating_sub(1) / 2).copied().unwrap_or(0);
        self.epoch = median.max(self.backup.epoch.saturating_add(1));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn epoch_ignores_one_wrong_clock_and_never_decreases() {
        let epoch = |backup_epoch, times: &[u128]| {
            let backup = RestoreHistory { epoch: backup_epoch, skipped_seqs: 0 };
            let mut info = RestoreInfo { backup, ..RestoreInfo::default() };
            info.set_epoch(times.iter().map(|ms| StoreId(ms << 80 | 0xffff)));
            info.epoch
        };
        assert_eq!(epoch(0, &[500]), 500);
        assert_eq!(epoch(0, &[9_000_000, 500, 510]), 510);
        assert_eq!(epoch(0, &[0, 500, 510]), 500);
        assert_eq!(epoch(700, &[500]), 701);
    }
}
