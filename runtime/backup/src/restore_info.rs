//! The `RESTORE_INFO` file of a data directory, which records how restores have affected the data
//! (docs/operations/backup.md).
//!
//! `restore` writes the file, the first start completes it, and each backup copies its [`RestoreHistory`]. A node that
//! joins a cluster copies the file from a member.

use crate::repository::Manifest;
use crate::skip_estimate::SkipEstimate;
use crate::{Error, Result};
use serde::{Deserialize, Serialize};
use std::path::Path;
use wukong_api::config::SeqSkip;
use wukong_api::ids::StoreId;
use wukong_storage::{RESTORE_INFO_FILE, file, store_created_ms};
use wukong_types::restore::RestoreHistory;
use wukong_util::clock::wall_ms;

/// The largest skip that an operator can specify. The iOS SDK stores seq × 1000 in 32 bits, so a channel has only about
/// 4.29 million usable seqs.
pub const SEQ_SKIP_MAX: u64 = 1_000_000;

/// The contents of the `RESTORE_INFO` file. The default value stands for data that was never restored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreInfo {
    /// The history that the restored backup had.
    pub(crate) backup: RestoreHistory,
    /// The number of seqs that the last restore skipped. With `estimate`, it applies only to channels without a log,
    /// and is 0 until the first start.
    pub(crate) seq_skip: u64,
    /// The basis of each channel's skip. `None` if the operator has specified the skip.
    pub(crate) estimate: Option<SkipEstimate>,
    /// The restore epoch. 0 until the first start.
    pub(crate) epoch: u64,
    /// For each slot, the index of its last log entry in the backup. Empty until the first start.
    pub(crate) slot_indexes: Vec<u64>,
}

impl RestoreInfo {
    /// Returns the info for a restore of `manifest`. If `seq_skip` is `None`, the first start estimates the skips.
    pub(crate) fn new(manifest: &Manifest, seq_skip: Option<u64>) -> Result<Self> {
        let info = Self { backup: manifest.restore_history, ..Self::default() };
        if let Some(seq_skip) = seq_skip {
            return Ok(Self { seq_skip, ..info });
        }
        let estimate = SkipEstimate { taken_ms: manifest.taken_ms, is_incomplete: manifest.is_incomplete };
        estimate.check_age(wall_ms())?;
        Ok(Self { estimate: Some(estimate), ..info })
    }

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

    /// Returns the value by which nodes compare their skips. The first start does not change it.
    #[must_use]
    pub fn skip_setting(&self) -> String {
        match self.estimate {
            Some(_) => format!("{} plus an estimate", self.backup.skipped_seqs),
            None => self.history().skipped_seqs.to_string(),
        }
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
    ///
    /// Also sets an estimated skip. Fails if an interrupted start has based that skip on another epoch.
    pub(crate) fn set_epoch(&mut self, stores: impl Iterator<Item = StoreId>) -> Result<()> {
        let mut times = Vec::from_iter(stores.map(store_created_ms));
        times.sort_unstable();
        let median = times.get(times.len().saturating_sub(1) / 2).copied().unwrap_or(0);
        let epoch = median.max(self.backup.epoch.saturating_add(1));
        if let Some(estimate) = self.estimate {
            if self.epoch != 0 && self.epoch != epoch {
                return Err(Error::Usage(
                    "the first start after the restore was interrupted, and had other nodes. Empty the data directory \
                     and restore again."
                        .to_owned(),
                ));
            }
            self.seq_skip = estimate.for_new_channel(epoch);
        }
        self.epoch = epoch;
        Ok(())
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
            info.set_epoch(times.iter().map(|ms| StoreId(ms << 80 | 0xffff))).unwrap();
            info.epoch
        };
        assert_eq!(epoch(0, &[500]), 500);
        assert_eq!(epoch(0, &[9_000_000, 500, 510]), 510);
        assert_eq!(epoch(0, &[0, 500, 510]), 500);
        assert_eq!(epoch(700, &[500]), 701);
    }

    #[test]
    fn first_start_fixes_the_estimate_and_keeps_the_setting() {
        let estimate = Some(SkipEstimate { taken_ms: 500, is_incomplete: false });
        let mut info = RestoreInfo { estimate, ..RestoreInfo::default() };
        let setting = info.skip_setting();
        for (ms, is_ok) in [(1_500_u128, true), (1_500, true), (9_000, false)] {
            assert_eq!(info.set_epoch(std::iter::once(StoreId(ms << 80))).is_ok(), is_ok);
            assert_eq!((info.new_channel_skip().count, &info.skip_setting()), (1_011, &setting));
        }
    }
}
