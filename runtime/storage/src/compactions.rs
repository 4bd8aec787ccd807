//! Estimates how much more disk space the running compactions will use.
//!
//! A compaction writes its output files before it deletes its input files, so it temporarily needs extra space. RocksDB
//! does not report the progress of a compaction, so this module estimates the progress from the files on disk.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use wukong_util::sync::lock;

/// The job id of a step (`compaction_steps.rs`). RocksDB reports no events for steps, and its own ids are positive.
pub const STEP_JOB_ID: i32 = -1;

/// The disk space that compactions use temporarily.
#[derive(Default)]
pub struct RunningCompactions {
    /// The input size in bytes of each running compaction, keyed by RocksDB job id. The input size is an upper bound
    /// for the output size.
    jobs: Mutex<BTreeMap<i32, u64>>,
    /// The size of the blob files that a series of steps is copying. They are deleted only after the last step.
    pub moving_blob_bytes: AtomicU64,
}

impl RunningCompactions {
    pub fn on_begin(&self, job_id: i32, bytes: u64) {
        lock(&self.jobs).insert(job_id, bytes);
    }

    pub fn on_completed(&self, job_id: i32) {
        lock(&self.jobs).remove(&job_id);
    }

    /// Returns the maximum number of bytes that steps use temporarily now.
    pub fn step_bytes(&self) -> u64 {
        lock(&self.jobs).get(&STEP_JOB_ID).copied().unwrap_or(0) + self.moving_blob_bytes.load(Ordering::Relaxed)
    }

    /// Returns the total input size of all running compactions.
    pub fn input_bytes(&self) -> u64 {
        lock(&self.jobs).values().sum()
    }

    /// Returns an upper bound for the number of bytes that the running compactions still have to write.
    ///
    /// `dir` is the database directory. `live_bytes` is the size of the SST and blob files that the database uses. All
    /// other such files in `dir` count as output that the running compactions have already written.
    pub fn remaining_bytes(&self, dir: &Path, live_bytes: u64) -> u64 {
        self.input_bytes().saturating_sub(total_file_bytes(dir).saturating_sub(live_bytes))
    }
}

/// Returns the size of the SST and blob files in `dir`. Files that are deleted during the listing are skipped.
fn total_file_bytes(dir: &Path) -> u64 {
    let Ok(files) = fs::read_dir(dir) else { return 0 };
    let files =
        files.flatten().filter(|file| file.path().extension().is_some_and(|kind| kind == "sst" || kind == "blob"));
    files.filter_map(|file| Some(file.metadata().ok()?.len())).sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::ScratchDir;

    #[test]
    fn remaining_bytes_exclude_written_output() {
        let dir = ScratchDir::new();
        let compactions = RunningCompactions::default();
        fs::write(dir.join("000001.sst"), [0; 100]).unwrap();
        fs::write(dir.join("000002.log"), [0; 1000]).unwrap();
        compactions.on_begin(7, 100);
        assert_eq!((compactions.input_bytes(), compactions.remaining_bytes(&dir, 100)), (100, 100));
        fs::write(dir.join("000003.sst"), [0; 20]).unwrap();
        fs::write(dir.join("000004.blob"), [0; 10]).unwrap();
        compactions.on_begin(8, 5);
        assert_eq!((compactions.input_bytes(), compactions.remaining_bytes(&dir, 100)), (105, 75));
        compactions.on_completed(7);
        assert_eq!((compactions.input_bytes(), compactions.remaining_bytes(&dir, 100)), (5, 0));
    }
}
