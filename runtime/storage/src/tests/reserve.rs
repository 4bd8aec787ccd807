//! Tests that flushes, the WAL and compaction steps fit into the smallest reserve, with the real sizes of files.

use super::{ScratchDir, StorageOptions};
use crate::engine::compact::compact;
use crate::reserve::RESERVE_BYTES_MIN;
use crate::rocks::Rocks;
use fastrand::Rng;
use rocksdb::WaitForCompactOptions;
use std::os::unix::fs::MetadataExt;
use wukong_api::store::{Family, WriteBatch};

const MIB: u64 = 1 << 20;
/// The size of the data. It exceeds half of the reserve, so no step can rewrite all of it.
const DATA_MIB: u64 = 40;

/// Opens a database with the smallest reserve and the default memtables, and writes `DATA_MIB` of messages.
fn filled_database(dir: &ScratchDir) -> Rocks {
    let options = StorageOptions { reserve_bytes: RESERVE_BYTES_MIN, ..StorageOptions::default() };
    let (rocks, mut rng) = (Rocks::open(dir, &options, Box::new(|_| false)).unwrap(), Rng::with_seed(1));
    for mib in 0..DATA_MIB {
        let mut batch = WriteBatch::new();
        for n in 0..512 {
            let row = Vec::from_iter((0..256).flat_map(|_| rng.u64(..).to_le_bytes()));
            batch.put(Family::Log, &(n * DATA_MIB + mib).to_be_bytes(), &row);
        }
        rocks.write([&batch].into_iter(), None).unwrap();
    }
    rocks.db().wait_for_compact(&WaitForCompactOptions::default()).unwrap();
    rocks
}

#[test]
fn deleted_range_is_reclaimed_within_the_smallest_reserve() {
    let dir = ScratchDir::new();
    let rocks = filled_database(&dir);
    let bytes = compact(&rocks, RESERVE_BYTES_MIN, &|| 1 << 40).unwrap().bytes_after;
    let mut batch = WriteBatch::new();
    batch.delete_range(Family::Log, &(100 * DATA_MIB).to_be_bytes(), &(356 * DATA_MIB).to_be_bytes());
    rocks.write([&batch].into_iter(), None).unwrap();
    let summary = compact(&rocks, RESERVE_BYTES_MIN, &|| RESERVE_BYTES_MIN - MIB).unwrap();
    assert!(summary.bytes_after < bytes * 55 / 100, "{summary:?}");
}

#[test]
fn next_flush_and_preallocated_wal_fit_into_the_smallest_reserve() {
    let dir = ScratchDir::new();
    let rocks = filled_database(&dir);
    let unflushed_bytes = rocks.gauges().memtable_bytes;
    assert!(unflushed_bytes < RESERVE_BYTES_MIN / 4, "{unflushed_bytes}");

    // The column family whose flush starts a new WAL determines the preallocation of that WAL.
    let mut batch = WriteBatch::new();
    batch.put(Family::Raft, b"key", b"value");
    rocks.write([&batch].into_iter(), None).unwrap();
    rocks.db().flush_cf(rocks.cf_handle(Family::Raft)).unwrap();
    rocks.write([&batch].into_iter(), None).unwrap();
    rocks.sync().unwrap();
    let files = std::fs::read_dir(rocks.db().path()).unwrap().flatten();
    let wals = files.filter(|file| file.path().extension().is_some_and(|kind| kind == "log"));
    let newest = wals.max_by_key(std::fs::DirEntry::file_name).unwrap();
    let allocated_bytes = newest.metadata().unwrap().blocks() * 512;
    assert!(allocated_bytes < RESERVE_BYTES_MIN / 8, "a new WAL of {allocated_bytes} bytes makes space low again");
}
