//! Tests that compaction in steps frees space on a disk whose free space is a fraction of the data and of the reserve.

use super::{ScratchDir, StorageOptions};
use crate::compaction_steps::{CompactionError, StepCompaction};
use crate::engine::compact::{compact, due_garbage, merge_level_zero};
use crate::rocks::Rocks;
use fastrand::Rng;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ffi::OsString;
use wukong_api::store::{Family, MemoryStore, WriteBatch};

const FILE_BYTES: u64 = 64 << 10;
const FREE_BYTES: u64 = 8 * FILE_BYTES;
const RESERVE_BYTES: u64 = 1 << 48;
const DATA_BYTES: u64 = 40 * FILE_BYTES;

/// A database and the rows that it must have. It has no compactor thread, which would compete with the test.
struct FullDisk {
    rocks: Rocks,
    family: Family,
    rows: u64,
    free_bytes: u64,
    expected: MemoryStore,
    _dir: ScratchDir,
}

fn set_file_bytes(rocks: &mut Rocks, bytes: u64) {
    rocks.file_bytes = bytes;
    rocks.db().set_options_cf(rocks.cf_handle(Family::Log), &[("blob_file_size", &bytes.to_string())]).unwrap();
}

impl FullDisk {
    /// Writes `DATA_BYTES` in 40 flushes, each of which spans all keys. No automatic compaction fits.
    fn new(family: Family, row_bytes: u64) -> Self {
        let (dir, mut rng, rows) = (ScratchDir::new(), Rng::with_seed(1), DATA_BYTES / row_bytes);
        let options = StorageOptions { reserve_bytes: RESERVE_BYTES, ..StorageOptions::default() };
        let mut rocks = Rocks::open(&dir, &options, Box::new(|_| false)).unwrap();
        set_file_bytes(&mut rocks, FILE_BYTES);
        let mut disk =
            Self { rocks, family, rows, free_bytes: FREE_BYTES, expected: MemoryStore::default(), _dir: dir };
        for flush in 0..40 {
            let mut row = || Vec::from_iter((0..row_bytes / 8).flat_map(|_| rng.u64(..).to_le_bytes()));
            disk.write(|batch| (flush..rows).step_by(40).for_each(|n| batch.put(family, &n.to_be_bytes(), &row())));
        }
        disk
    }

    fn write(&mut self, fill: impl FnOnce(&mut WriteBatch)) {
        let mut batch = WriteBatch::new();
        fill(&mut batch);
        self.expected.write(&batch);
        self.rocks.write([&batch].into_iter(), None).unwrap();
        self.rocks.db().flush_cf(self.rocks.cf_handle(self.family)).unwrap();
    }

    /// Compacts all files into one file of level 0, and leaves the automatic compactions paused.
    fn merge_within_level_zero(&self) {
        // RocksDB retries its own compaction all the time, and would start it between the two changes of one call.
        self.rocks.control_compactions(|control| control.paused = Family::ALL.to_vec()).unwrap();
        self.rocks.control_compactions(|control| control.may_use_reserve = true).unwrap();
        let files = Vec::from_iter(self.rocks.sst_files(self.family));
        self.rocks.compact_files(self.family, &files, 0, FILE_BYTES).unwrap();
    }

    fn file_sizes(&self) -> BTreeMap<OsString, u64> {
        let files = std::fs::read_dir(self.rocks.db().path()).unwrap().flatten();
        let files = files.filter(|file| file.path().extension().is_some_and(|kind| kind == "sst" || kind == "blob"));
        files.filter_map(|file| Some((file.file_name(), file.metadata().ok()?.len()))).collect()
    }

    /// Compacts with `free_bytes` of free space, and checks the output size of each step and the remaining rows.
    /// Returns the size of the files as a percentage of `DATA_BYTES`.
    fn compact(&self) -> Result<u64, CompactionError> {
        let previous = RefCell::new(self.file_sizes());
        let capacity = previous.borrow().values().sum::<u64>() + self.free_bytes;
        let free_bytes = || {
            let files = self.file_sizes();
            let before = previous.replace(files.clone());
            let written: u64 = files.iter().filter(|(name, _)| !before.contains_key(*name)).map(|(_, n)| n).sum();
            let was_free = capacity - before.values().sum::<u64>();
            assert!(written <= was_free * 55 / 100, "a step wrote {written} of {was_free} free bytes");
            capacity - files.values().sum::<u64>()
        };
        let mut steps = StepCompaction::start(&self.rocks, self.family, &free_bytes)?;
        let result = steps.compact_all();
        let used = capacity - free_bytes();
        let rows = self.rocks.db().iterator_cf(self.rocks.cf_handle(self.family), rocksdb::IteratorMode::Start);
        let rows = rows.map(Result::unwrap).map(|(key, row)| ((self.family, key.into_vec()), row.into_vec()));
        assert!(rows.eq(self.expected.0.clone()), "the rows have changed");
        result.map(|()| used * 100 / DATA_BYTES)
    }
}

#[test]
fn deleted_rows_are_reclaimed_from_sst_and_blob_files() {
    for (family, row_bytes) in [(Family::Log, 8_192), (Family::Log, 1_024), (Family::Index, 1_024)] {
        let mut disk = FullDisk::new(family, row_bytes);
        let deleted = (0..disk.rows).step_by(3);
        disk.write(|batch| deleted.for_each(|n| batch.delete(family, &n.to_be_bytes())));
        assert!(disk.compact().unwrap() < 72, "{family:?} with rows of {row_bytes} bytes");
        assert!(disk.rocks.sst_files(family).all(|file| file.level == 6));
    }
}

#[test]
fn small_file_of_deletions_that_overlaps_all_data_is_split() {
    let mut disk = FullDisk::new(Family::Log, 1_024);
    disk.compact().unwrap();
    disk.write(|batch| {
        (0..2_560u64).step_by(200).for_each(|n| batch.delete(Family::Log, &n.to_be_bytes()));
        for (from, to) in [(100u64, 500u64), (500, 900), (1_900, 2_380)] {
            batch.delete_range(Family::Log, &from.to_be_bytes(), &to.to_be_bytes());
        }
        batch.put(Family::Log, &300u64.to_be_bytes(), b"newer than the deletion");
    });
    let is_due = |is_full| due_garbage(&disk.rocks, is_full).is_some();
    assert_eq!((is_due(false), is_due(true)), (false, true));
    assert!(disk.compact().unwrap() < 55);
    assert!(!is_due(true));
}

#[test]
fn deleted_range_is_kept_until_older_snapshot_is_released() {
    let mut disk = FullDisk::new(Family::Log, 1_024);
    disk.compact().unwrap();
    let mut batch = WriteBatch::new();
    batch.delete_range(Family::Log, &0u64.to_be_bytes(), &1_280u64.to_be_bytes());
    disk.expected.write(&batch);
    let (rocks, log) = (&disk.rocks, disk.rocks.cf_handle(Family::Log));
    let snapshot = rocks.db().snapshot();
    rocks.write([&batch].into_iter(), None).unwrap();
    rocks.db().flush_cf(log).unwrap();
    assert!(matches!(disk.compact(), Err(CompactionError::Incomplete(_))));
    assert_eq!(snapshot.iterator_cf(log, rocksdb::IteratorMode::Start).count(), 2_560);
    drop(snapshot);
    assert!(disk.compact().unwrap() < 55);
}

#[test]
fn compactor_merges_new_files_and_serves_requests_below_the_reserve() {
    let mut disk = FullDisk::new(Family::Log, 1_024);
    merge_level_zero(&disk.rocks, &|| 2 * DATA_BYTES / 3).unwrap();
    assert!(disk.rocks.sst_files(Family::Log).all(|file| file.level > 0));
    disk.write(|batch| batch.delete_range(Family::Log, &0u64.to_be_bytes(), &1_280u64.to_be_bytes()));
    let summary = compact(&disk.rocks, RESERVE_BYTES, &|| 4 * DATA_BYTES).unwrap();
    assert!(summary.bytes_after < summary.bytes_before * 55 / 100, "{summary:?}");
}

#[test]
fn blobs_that_earlier_steps_have_copied_do_not_count_as_used_space() {
    let (mut disk, mut rng) = (FullDisk::new(Family::Log, 1_024), Rng::with_seed(2));
    disk.compact().unwrap();
    let blob = Vec::from_iter((0..1_024).flat_map(|_| rng.u64(..).to_le_bytes()));
    disk.write(|batch| (0..8u64).for_each(|n| batch.put(Family::Log, &(n * 320).to_be_bytes(), &blob)));
    disk.write(|batch| batch.delete(Family::Log, &0u64.to_be_bytes()));
    let used = || disk.file_sizes().values().sum::<u64>();
    let (before, growth_max) = (used(), Cell::new(0));
    let free_bytes = || {
        let growth = used().saturating_sub(before);
        growth_max.set(growth_max.get().max(growth));
        assert!(growth < disk.rocks.compactions.step_bytes() + FILE_BYTES / 4, "{growth} bytes count as used");
        FREE_BYTES - growth
    };
    let mut steps = StepCompaction::start(&disk.rocks, Family::Log, &free_bytes).unwrap();
    steps.compact_all().unwrap();
    assert!(growth_max.get() > FILE_BYTES / 2);
    assert_eq!(disk.rocks.compactions.step_bytes(), 0);
}

#[test]
fn long_series_of_range_deletions_is_split() {
    let mut disk = FullDisk::new(Family::Log, 1_024);
    disk.free_bytes = 12 * FILE_BYTES;
    disk.compact().unwrap();
    // Each row is followed by two ranges without rows. Long keys keep the number of ranges small.
    let key = |n: u64, part: u8| [&n.to_be_bytes()[..], &[part; 40][..usize::from(part > 0) * 40]].concat();
    let ranges = (0..900).flat_map(|n| [0, 2, 4].map(|part| (key(n, part), key(n, part + 1))));
    disk.write(|batch| ranges.for_each(|(from, to)| batch.delete_range(Family::Log, &from, &to)));
    assert!(disk.rocks.sst_files(Family::Log).any(|file| file.level == 0 && file.size > 256 << 10));
    assert!(disk.compact().unwrap() < 70);
}

#[test]
fn large_file_leaves_level_zero_while_it_fits() {
    let mut disk = FullDisk::new(Family::Log, 1_024);
    disk.rocks.file_bytes = DATA_BYTES;
    let files = || Vec::from_iter(disk.rocks.sst_files(Family::Log));
    disk.merge_within_level_zero();
    for (free, level) in [(10 * DATA_BYTES, 0), (6 * DATA_BYTES, 5)] {
        merge_level_zero(&disk.rocks, &|| free).unwrap();
        assert_eq!(files()[0].level, level);
    }
}

#[test]
fn file_that_is_too_large_for_the_reserve_leaves_level_zero_of_an_empty_disk() {
    let disk = FullDisk::new(Family::Log, 1_024);
    let files = || Vec::from_iter(disk.rocks.sst_files(Family::Log));
    disk.merge_within_level_zero();
    merge_level_zero(&disk.rocks, &|| 4 * RESERVE_BYTES).unwrap();
    assert!(files().iter().all(|file| file.level > 0 && (file.size as u64) < 2 * FILE_BYTES));
}

#[test]
fn files_that_were_written_with_a_larger_reserve_are_split_while_they_fit() {
    for row_bytes in [1_024, 8_192] {
        let mut disk = FullDisk::new(Family::Log, row_bytes);
        let is_due = |disk: &FullDisk| due_garbage(&disk.rocks, false).is_some();
        disk.free_bytes = 8 * DATA_BYTES;
        disk.rocks.file_bytes = DATA_BYTES;
        disk.compact().unwrap();
        assert!(!is_due(&disk));
        // Each flush has written a blob file of `FILE_BYTES`.
        set_file_bytes(&mut disk.rocks, FILE_BYTES / 2);
        assert!(is_due(&disk), "rows of {row_bytes} bytes");
        disk.compact().unwrap();
        assert!(!is_due(&disk) && disk.file_sizes().values().all(|bytes| *bytes < FILE_BYTES));
    }
}

#[test]
fn rows_in_a_deleted_range_make_a_compaction_due_while_they_fit() {
    let (mut disk, mut rng) = (FullDisk::new(Family::Log, 1_024), Rng::with_seed(2));
    disk.compact().unwrap();
    disk.write(|batch| {
        batch.delete_range(Family::Log, &0u64.to_be_bytes(), &200u64.to_be_bytes());
        let mut row = || Vec::from_iter((0..128).flat_map(|_| rng.u64(..).to_le_bytes()));
        (0..200u64).for_each(|n| batch.put(Family::Log, &n.to_be_bytes(), &row()));
    });
    let mut steps = StepCompaction::start(&disk.rocks, Family::Log, &|| DATA_BYTES).unwrap();
    assert!(steps.empty_level_zero().unwrap());
    drop(steps);
    assert!(due_garbage(&disk.rocks, false).is_some());
    disk.free_bytes = DATA_BYTES / 2;
    assert!(disk.compact().unwrap() < 106);
    assert!(due_garbage(&disk.rocks, false).is_none());
}
