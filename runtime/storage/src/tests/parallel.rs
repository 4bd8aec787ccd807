//! Tests the rounds that the writer threads write in parallel.

use super::*;
use crate::FaultInjection;
use crate::engine::PARALLEL_TIME_MAX;

const SHARDS: u8 = 6;
/// The number of rows of each persist. It is large enough to make a round parallel.
const ROWS: u32 = 100;

fn options(faults: FaultInjection) -> StorageOptions {
    // The small write buffers make RocksDB switch memtables and WAL files during the rounds.
    let (write_buffer_bytes, lazy_delay_max) = (256 * 1024, Duration::from_secs(3_600));
    StorageOptions { writer_threads: 3, write_buffer_bytes, lazy_delay_max, faults, ..StorageOptions::default() }
}

/// Writes one round in which each shard overwrites its rows twice, the second time with `version`. Returns the results.
fn write_round(world: &mut World, version: u8) -> Vec<Result<(), StoreFault>> {
    let mut ops = Vec::new();
    for value in [0, version] {
        for shard in 0..SHARDS {
            let mut batch = WriteBatch::new();
            // A memtable stores range deletes separately from rows.
            if version % 2 == 1 {
                batch.delete_range(Family::Meta, format!("{shard}/").as_bytes(), format!("{shard}0").as_bytes());
            }
            (0..ROWS).for_each(|row| batch.put(Family::Meta, format!("{shard}/{row}").as_bytes(), &[value]));
            // Only the last persist starts the round.
            let class = if value > 0 && shard == SHARDS - 1 { PersistClass::Sync } else { PersistClass::Lazy };
            ops.push((shard, world.start_persist(shard.into(), batch, class)));
        }
    }
    ops.into_iter().map(|(shard, op)| world.wait_persisted(shard, op)).collect()
}

fn assert_version(world: &mut World, version: u8) {
    for (shard, row) in (0..SHARDS).flat_map(|shard| (0..ROWS).map(move |row| (shard, row))) {
        let found = world.load(shard, get(&format!("{shard}/{row}"))).unwrap();
        assert_eq!(found, [QueryResult::Point(Some(Bytes::from(vec![version])))], "shard {shard}, row {row}");
    }
}

#[test]
fn parallel_rounds_keep_order_of_each_shard_and_survive_reopening() {
    let scratch = ScratchDir::new();
    let faults = FaultInjection { always_parallel: true, ..FaultInjection::default() };
    let mut world = World::with_shards(&scratch, SHARDS, options(faults)).unwrap();
    for version in 1..=10 {
        assert!(write_round(&mut world, version).iter().all(Result::is_ok));
        assert_version(&mut world, version);
    }
    let stats = world.storage().stats();
    assert_eq!(
        (stats.parallel_batches.get(), stats.rows.get()),
        (10, 10 * 2 * u64::from(SHARDS) * u64::from(ROWS) + 5 * 2 * u64::from(SHARDS))
    );
    world.close().unwrap();
    assert_version(&mut World::with_shards(&scratch, SHARDS, StorageOptions::default()).unwrap(), 10);
}

#[test]
fn only_large_rounds_are_parallel() {
    let scratch = ScratchDir::new();
    let mut world = World::with_shards(&scratch, SHARDS, options(FaultInjection::default())).unwrap();
    // The large round comes first, so that the decision does not depend on the duration of an earlier sync.
    assert!(write_round(&mut world, 1).iter().all(Result::is_ok));
    (1..SHARDS)
        .for_each(|shard| _ = world.start_persist(shard.into(), put(&shard.to_string(), b""), PersistClass::Lazy));
    world.persist(0, put("0", b"")).unwrap();
    let stats = world.storage().stats();
    assert_eq!((stats.batches.get(), stats.parallel_batches.get()), (2, 1));
}

#[test]
fn slow_disk_is_measured_although_every_round_is_large() {
    let scratch = ScratchDir::new();
    let faults = FaultInjection { sync_delay: PARALLEL_TIME_MAX, ..FaultInjection::default() };
    let mut world = World::with_shards(&scratch, SHARDS, options(faults)).unwrap();
    // The first round is parallel, the second measures the sync, and the third avoids a second slow sync.
    for version in 1..=3 {
        assert!(write_round(&mut world, version).iter().all(Result::is_ok));
    }
    let stats = world.storage().stats();
    assert_eq!((stats.batches.get(), stats.parallel_batches.get()), (3, 1));
    assert!(Duration::from_micros(stats.sync.sum_us.get()) >= 2 * PARALLEL_TIME_MAX);
}

#[test]
fn failed_parallel_round_fails_all_of_its_persists() {
    let scratch = ScratchDir::new();
    let faults = FaultInjection { fail_sync: Some(scratch.to_path_buf()), ..FaultInjection::default() };
    let mut world = World::with_shards(&scratch, SHARDS, options(faults)).unwrap();
    assert!(write_round(&mut world, 1).iter().all(|result| *result == Err(StoreFault::Io)));
    assert_eq!(world.storage().stats().parallel_batches.get(), 1);
    assert_eq!(world.close(), Err(StoreFault::Io));
}
