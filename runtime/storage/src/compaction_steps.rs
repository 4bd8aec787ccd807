//! Compacts a column family in *steps* that fit on a nearly full disk (docs/internals/storage.md).
//!
//! With universal compaction, RocksDB's `CompactRange` ignores the range and rewrites all files at once. This module
//! therefore chooses the files itself. Each step is an ordinary compaction, so it changes no row that a reader or a
//! snapshot sees. That is not true for `DeleteFilesInRange`.
//!
//! A *group* is a sequence of files in one level that RocksDB only compacts together, because each ends with the key
//! at which the next starts. Most groups are one file. Range deletions cause longer ones.

use crate::compaction_control::CompactFilesError;
use crate::compactions::STEP_JOB_ID;
use crate::rocks::Rocks;
use rocksdb::LiveFile;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::time::Duration;
use std::{fs, thread};
use wukong_api::store::Family;
use wukong_util::sync::lock;

/// The level of the oldest data, with RocksDB's default number of levels.
const LAST_LEVEL: i32 = 6;
/// Maximum size of the SST files of a step that has more than one group. Automatic compactions run between steps.
const STEP_BYTES_MAX: u64 = 1 << 30;
/// Number of parts into which a group is split if it overlaps too much data.
const SPLIT_PARTS: u64 = 8;
/// Factor by which the parts of a group of deletions are made smaller, because range deletions do not count toward the
/// size of a file. Only the deletion of one key that `Rocks::write` adds to each of them does.
const RANGE_DELETION_SIZE_FACTOR: u64 = 8;
/// Maximum size of a group that is split into one file per key. It holds about 5,000 range deletions.
const SPLIT_BY_KEY_BYTES_MAX: u64 = 256 << 10;
/// Maximum number of rewrites of the last level that one compaction performs to replace the blob files.
const BLOB_ROUNDS_MAX: usize = 64;
/// Polling interval while automatic compactions finish. A shutdown cancels them.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The failure of a manual compaction.
#[derive(Clone, Debug, thiserror::Error)]
pub enum CompactionError {
    /// RocksDB reported an error.
    #[error("failed to compact the database: {0}")]
    Rocks(String),
    /// Some files were not compacted. Holds the free disk space in bytes.
    #[error(
        "compaction did not complete, because only {} MiB of disk space are free; repeat it when no backup and no \
         move is running, or free more space",
        .0 >> 20
    )]
    Incomplete(u64),
}

impl From<rocksdb::Error> for CompactionError {
    fn from(error: rocksdb::Error) -> Self {
        Self::Rocks(error.into_string())
    }
}

type StepResult<T = ()> = Result<T, CompactionError>;

/// The compaction of one column family in steps. Its automatic compactions pause until the value is dropped.
pub struct StepCompaction<'a> {
    rocks: &'a Rocks,
    family: Family,
    /// Measures the free disk space in bytes.
    free_bytes: &'a dyn Fn() -> u64,
    /// The names of the SST files at the start. Later flushes are not compacted.
    old_files: BTreeSet<String>,
    /// A sequence number that no write in `old_files` exceeds.
    seq: u64,
    /// The names of the files that hold one key each. In a group of them, range deletions cover all other keys.
    single_key_files: BTreeSet<String>,
}

impl<'a> StepCompaction<'a> {
    pub fn start(rocks: &'a Rocks, family: Family, free_bytes: &'a dyn Fn() -> u64) -> StepResult<Self> {
        let mut steps =
            Self { rocks, family, free_bytes, old_files: BTreeSet::new(), seq: 0, single_key_files: BTreeSet::new() };
        steps.pause_all()?;
        rocks.control_compactions(|control| {
            control.paused = vec![family];
            control.blob_cutoff = Some(0.0);
        })?;
        steps.old_files = rocks.sst_files(family).map(|file| file.name).collect();
        steps.seq = rocks.latest_seq();
        Ok(steps)
    }

    /// Rewrites all files. A step that does not fit is skipped, because the others may free the space for it.
    pub fn compact_all(&mut self) -> StepResult {
        let mut is_complete = self.empty_level_zero()?;
        for level in 1..LAST_LEVEL {
            is_complete &= self.merge_down(level)?;
        }
        is_complete &= self.replace_blob_files()?;
        let files = self.files(LAST_LEVEL);
        for group in groups(&files).filter(|group| group.iter().any(|file| self.old_files.contains(&file.name))) {
            is_complete &= self.run_step(group, LAST_LEVEL, self.rocks.file_bytes, size(group))?;
        }
        if is_complete { Ok(()) } else { Err(CompactionError::Incomplete((self.free_bytes)())) }
    }

    /// Moves the files of level 0, which RocksDB cannot split, to empty levels. Returns `false` if some did not fit.
    pub fn empty_level_zero(&mut self) -> StepResult<bool> {
        loop {
            let mut files = self.files(0);
            files.retain(|file| self.old_files.contains(&file.name));
            // RocksDB lists the newest file first, and a file can only leave level 0 together with all older ones.
            files.reverse();
            if files.is_empty() {
                return Ok(true);
            }
            if self.next_level(0) == 1 && !self.empty_level_one()? {
                return Ok(false);
            }
            let limit = self.budget().min(STEP_BYTES_MAX);
            let count = (1..=files.len()).take_while(|count| size(&files[..*count]) <= limit).last().unwrap_or(1);
            if !self.run_step(&files[..count], self.next_level(0) - 1, self.rocks.file_bytes, size(&files[..count]))? {
                return Ok(false);
            }
        }
    }

    /// Compacts level 1 down, and continues while the next level has a similar size, so that data is rarely rewritten.
    fn empty_level_one(&mut self) -> StepResult<bool> {
        let is_empty = self.merge_down(1)?;
        for level in 2..LAST_LEVEL {
            if 2 * size(&self.files(level)) >= size(&self.files(self.next_level(level))) {
                self.merge_down(level)?;
            }
        }
        Ok(is_empty)
    }

    /// Compacts `level` into the next one, in key order. Returns `false` if some files did not fit.
    fn merge_down(&mut self, level: i32) -> StepResult<bool> {
        let target = self.next_level(level);
        let mut skipped = 0;
        loop {
            let files = self.files(level);
            let lower = self.files(target);
            let files = &files[skipped.min(files.len())..];
            let Some(first) = groups(files).next() else { return Ok(skipped == 0) };
            let mut count = first.len();
            let limit = self.budget().min(STEP_BYTES_MAX);
            for group in groups(files).skip(1) {
                if self.output_bytes_max(&files[..count + group.len()], &lower) > limit {
                    break;
                }
                count += group.len();
            }
            let bytes = self.output_bytes_max(&files[..count], &lower);
            if !self.run_step(&files[..count], target, self.rocks.file_bytes, bytes)? {
                skipped += self.split(first)?;
            }
        }
    }

    /// Returns an upper bound for the output of a merge of `files` into the level that has the files `lower`.
    fn output_bytes_max(&self, files: &[LiveFile], lower: &[LiveFile]) -> u64 {
        let (start, end) = key_range(files);
        let overlapped = groups(lower).filter(|group| key_range(group).0 <= end && start <= key_range(group).1);
        // A snapshot that is older than a range deletion keeps the deleted rows. 0 means that there is no snapshot.
        let oldest_snapshot = self.rocks.property(self.family, "rocksdb.oldest-snapshot-sequence");
        let drops_range =
            self.is_split_by_key(files) && groups(files).count() == 1 && !(1..self.seq).contains(&oldest_snapshot);
        let is_dropped = |file: &LiveFile| drops_range && *start <= file.start_key && file.end_key < *end;
        size(files) + size(overlapped.flatten().filter(|file| !is_dropped(file)))
    }

    fn is_split_by_key(&self, files: &[LiveFile]) -> bool {
        files.iter().all(|file| self.single_key_files.contains(&file.name))
    }

    /// Splits a group within its level, so that each part overlaps less data. Returns 0 on success, and otherwise the
    /// number of files that the group now has.
    fn split(&mut self, group: &[LiveFile]) -> StepResult<usize> {
        let level = group[0].level;
        let bytes = size(group);
        let (start, end) = key_range(group);
        let list_parts = |steps: &Self| {
            Vec::from_iter(steps.files(level).into_iter().filter(|file| (start..=end).contains(&&file.start_key)))
        };
        // No part would fit without room for one file of the next level.
        let is_useless = self.is_split_by_key(group) || self.budget() < self.rocks.file_bytes * 3 / 2;
        let is_mostly_deletions = group.iter().all(|file| 2 * file.num_deletions > file.num_entries);
        let part_bytes = bytes / SPLIT_PARTS / if is_mostly_deletions { RANGE_DELETION_SIZE_FACTOR } else { 1 };
        if is_useless || !self.run_step(group, level, part_bytes, bytes)? {
            return Ok(group.len());
        }
        let parts = list_parts(self);
        if groups(&parts).count() != 1 {
            return Ok(0);
        }
        if size(&parts) > SPLIT_BY_KEY_BYTES_MAX {
            return Ok(parts.len());
        }
        // The group has only one block of keys, or range deletions, which do not count toward the size of a file.
        self.rocks.control_compactions(|control| control.splits_by_key = Some(self.family))?;
        let is_split = self.run_step(&parts, level, 1, self.rocks.file_bytes)?;
        self.rocks.control_compactions(|control| control.splits_by_key = None)?;
        if !is_split {
            return Ok(parts.len());
        }
        let parts = list_parts(self);
        self.single_key_files.extend(parts.into_iter().map(|file| file.name));
        Ok(0)
    }

    /// Replaces blob files, oldest first, until none is oversized or has garbage. Returns `false` if some remain.
    ///
    /// Any SST file may refer to a blob file, so each round rewrites the last level to free the blob files that fit.
    fn replace_blob_files(&self) -> StepResult<bool> {
        for _ in 0..BLOB_ROUNDS_MAX {
            if !self.has_blob_files_to_replace() {
                return Ok(true);
            }
            let blobs = blob_files(self.rocks);
            let limit = self.budget() / 3;
            let mut bytes = 0;
            let mut last = 0;
            for (number, file_bytes) in &blobs {
                if bytes > 0 && bytes + file_bytes > limit {
                    break;
                }
                bytes += file_bytes;
                last = *number;
            }
            self.rocks.compactions.moving_blob_bytes.store(bytes, Ordering::Relaxed);
            let is_moved = self.move_blobs(last, bytes);
            self.rocks.compactions.moving_blob_bytes.store(0, Ordering::Relaxed);
            self.rocks.control_compactions(|control| control.blob_cutoff = Some(0.0))?;
            if !is_moved? || blob_files(self.rocks).keys().next() == blobs.keys().next() {
                break;
            }
        }
        Ok(!self.has_blob_files_to_replace())
    }

    fn has_blob_files_to_replace(&self) -> bool {
        self.rocks.property(self.family, "rocksdb.live-blob-file-garbage-size") > 0
            || (self.family == Family::Log && has_oversized_blob_file(self.rocks))
    }

    /// Empties the blob files up to number `last`, which have `bytes`. Returns `false` if a step did not fit.
    fn move_blobs(&self, last: u64, bytes: u64) -> StepResult<bool> {
        let files = self.files(LAST_LEVEL);
        let budget = self.budget();
        // The space monitor counts the blobs that earlier steps have copied, and all that the running step may copy.
        if groups(&files).any(|group| size(group) + 2 * bytes > budget) {
            return Ok(false);
        }
        for group in groups(&files) {
            let blobs = blob_files(self.rocks);
            let count = blobs.range(..=last).count();
            if count == 0 {
                break;
            }
            // RocksDB multiplies the cutoff by the number of blob files, and rounds down.
            let cutoff = ((count as f64 + 0.5) / blobs.len() as f64).min(1.0);
            self.rocks.control_compactions(|control| control.blob_cutoff = Some(cutoff))?;
            if !self.run_step(group, LAST_LEVEL, self.rocks.file_bytes, size(group) + bytes)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Compacts `files` into `level`, which writes at most `bytes`. Returns `false` if that does not fit.
    fn run_step(&self, files: &[LiveFile], level: i32, file_bytes: u64, bytes: u64) -> StepResult<bool> {
        let compact = || {
            if bytes > self.budget() {
                return Ok(false);
            }
            self.rocks.compactions.on_begin(STEP_JOB_ID, bytes);
            let result = self.rocks.compact_files(self.family, files, level, file_bytes);
            self.rocks.compactions.on_completed(STEP_JOB_ID);
            result.map(|()| true)
        };
        let mut result = compact();
        // The `SstFileManager` protects the reserve, and assumes that the output is as large as the input.
        if result.as_ref().is_err_and(CompactFilesError::is_too_large) {
            self.pause_all()?;
            self.rocks.control_compactions(|control| control.may_use_reserve = true)?;
            result = compact();
        }
        // Changing the options is slow, so automatic compactions resume only when they have room.
        let reserve = lock(&self.rocks.control).reserve;
        if (self.free_bytes)() / 2 > reserve {
            self.rocks.control_compactions(|control| {
                control.may_use_reserve = false;
                control.paused = vec![self.family];
            })?;
        }
        result.map_err(|error| CompactionError::Rocks(error.to_string()))
    }

    fn budget(&self) -> u64 {
        step_budget((self.free_bytes)(), lock(&self.rocks.control).reserve)
    }

    /// Pauses the automatic compactions of all column families, and waits for the running ones.
    fn pause_all(&self) -> StepResult {
        self.rocks.control_compactions(|control| control.paused = Family::ALL.to_vec())?;
        while self.rocks.property(self.family, "rocksdb.num-running-compactions") > 0 {
            thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    /// Returns the files of `level`. Except in level 0, they are in key order.
    fn files(&self, level: i32) -> Vec<LiveFile> {
        self.rocks.sst_files(self.family).filter(|file| file.level == level).collect()
    }

    /// Returns the first level after `level` that has files, or the last level.
    fn next_level(&self, level: i32) -> i32 {
        self.rocks
            .sst_files(self.family)
            .map(|file| file.level)
            .filter(|other| *other > level)
            .min()
            .unwrap_or(LAST_LEVEL)
    }
}

impl Drop for StepCompaction<'_> {
    fn drop(&mut self) {
        let result = self.rocks.control_compactions(|control| {
            control.paused.clear();
            control.may_use_reserve = false;
            control.blob_cutoff = None;
            control.splits_by_key = None;
        });
        if let Err(error) = result {
            tracing::warn!(%error, "failed to resume automatic compactions; restart the server");
        }
    }
}

/// Returns the number of bytes that a step may write: half of the `free` space outside or inside the `reserve`.
pub fn step_budget(free: u64, reserve: u64) -> u64 {
    free.saturating_sub(reserve).max(free.min(reserve)) / 2
}

/// Returns whether a blob file or a file of the last level is *oversized*: so large that the steps which include it may
/// not fit into the reserve. Such a file was restored from a backup, or written with a larger reserve.
pub fn has_oversized_file(rocks: &Rocks) -> bool {
    let has_oversized_sst_file = |family| {
        // Leveled compaction writes files of up to twice the target size, and may move them to the last level.
        let bytes_max = file_bytes_max(rocks) * if family == Family::Log { 1 } else { 2 };
        rocks.sst_files(family).any(|file| file.level == LAST_LEVEL && file.size as u64 > bytes_max)
    };
    Family::ALL.into_iter().any(has_oversized_sst_file) || has_oversized_blob_file(rocks)
}

fn has_oversized_blob_file(rocks: &Rocks) -> bool {
    blob_files(rocks).values().any(|bytes| *bytes > file_bytes_max(rocks))
}

/// Returns the size above which a file is oversized. A file exceeds its target by its last value, index and filter.
const fn file_bytes_max(rocks: &Rocks) -> u64 {
    rocks.file_bytes * 3 / 2
}

/// Returns the size of each blob file, by file number.
fn blob_files(rocks: &Rocks) -> BTreeMap<u64, u64> {
    let parse = |file: fs::DirEntry| {
        Some((file.file_name().to_str()?.strip_suffix(".blob")?.parse().ok()?, file.metadata().ok()?.len()))
    };
    fs::read_dir(rocks.db().path()).into_iter().flatten().flatten().filter_map(parse).collect()
}

/// Returns the largest number of files in a group of `family`.
pub fn longest_group(rocks: &Rocks, family: Family) -> usize {
    let files = Vec::from_iter(rocks.sst_files(family).filter(|file| file.level > 0));
    files.chunk_by(|file, next| file.level == next.level).flat_map(groups).map(<[_]>::len).max().unwrap_or(0)
}

fn groups(files: &[LiveFile]) -> impl Iterator<Item = &[LiveFile]> {
    files.chunk_by(|file, next| file.end_key >= next.start_key)
}

/// Returns the first and the last key of `files`, which must be in key order and not empty.
fn key_range(files: &[LiveFile]) -> (&Option<Vec<u8>>, &Option<Vec<u8>>) {
    (&files[0].start_key, &files[files.len() - 1].end_key)
}

fn size<'f>(files: impl IntoIterator<Item = &'f LiveFile>) -> u64 {
    files.into_iter().map(|file| file.size as u64).sum()
}
