//! Tests several writer threads, and the recovery of a WAL with several unsynced batches.

use super::corruption::{check_and_open, copy_dir, list_wal_files};
use super::*;
use crate::FaultInjection;
use crate::synced_seq::SyncedSeqFile;
use wukong_api::store::levels::marker_key;

const SHARDS: u8 = 6;
/// The number of rows of each persist of [`write_version`].
const ROWS: u32 = 100;

fn options(faults: FaultInjection) -> StorageOptions {
    StorageOptions { writer_threads: 3, faults, ..StorageOptions::default() }
}

/// Lets each shard overwrite its rows twice, the second time with `version`. Returns the results.
fn write_version(world: &mut World, version: u8) -> Vec<Result<(), StoreFault>> {
    let mut ops = Vec::new();
    for (value, class) in [(0, PersistClass::Lazy), (version, PersistClass::Sync)] {
        for shard in 0..SHARDS {
            let mut batch = WriteBatch::new();
            // A memtable stores range deletes separately from rows.
            if version % 2 == 1 {
                batch.delete_range(Family::Meta, format!("{shard}/").as_bytes(), format!("{shard}0").as_bytes());
            }
            (0..ROWS).for_each(|row| batch.put(Family::Meta, format!("{shard}/{row}").as_bytes(), &[value]));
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
fn parallel_writes_keep_order_of_each_shard_and_survive_reopening() {
    for always_parallel in [false, true] {
        let scratch = ScratchDir::new();
        let faults = FaultInjection { always_parallel, ..FaultInjection::default() };
        // The small write buffers make RocksDB switch memtables and WAL files during the rounds.
        let options = StorageOptions { write_buffer_bytes: 256 * 1024, ..options(faults) };
        let mut world = World::with_shards(&scratch, SHARDS, options.clone()).unwrap();
        world.storage().write_queue().enable_parallel_writes(&options);
        for version in 1..=10 {
            assert!(write_version(&mut world, version).iter().all(Result::is_ok));
            assert_version(&mut world, version);
        }
        assert_eq!(world.storage().stats().rows.get(), (10 * u64::from(ROWS) + 5) * 2 * u64::from(SHARDS));
        assert!((0..SHARDS).all(|shard| world.completions.ops(ShardId(shard)).is_sorted()));
        world.close().unwrap();
        assert_version(&mut World::with_shards(&scratch, SHARDS, StorageOptions::default()).unwrap(), 10);
    }
}

#[test]
fn parallel_writes_begin_with_feature_level_2() {
    let scratch = ScratchDir::new();
    let mut world = World::with_shards(&scratch, SHARDS, options(FaultInjection::default())).unwrap();
    for level in [1, 2] {
        let mut batch = WriteBatch::new();
        batch.put(Family::Raft, &marker_key(level, ShardId(0)), &[]);
        world.persist(0, batch).unwrap();
        assert_eq!(world.storage().write_queue().is_parallel(), level == 2);
    }
}

/// A store with one batch for each of the keys `0` to `4`. The sync of batch 2 is stalled.
struct StalledStore {
    /// Declared first, so that the stall ends before the store is closed.
    flags: ScratchDir,
    world: World,
    unsynced_ops: Vec<(u8, OpId)>,
    dir: ScratchDir,
}

impl StalledStore {
    fn new() -> Self {
        let flags = ScratchDir::new();
        let dir = ScratchDir::new();
        let [stall, fail_sync] = ["stall", "fail"].map(|name| Some(flags.join(name)));
        let faults = FaultInjection { stall, fail_sync, ..FaultInjection::default() };
        let mut world = World::with_shards(&dir, SHARDS, options(faults)).unwrap();
        world.storage().write_queue().enable_parallel_writes(&StorageOptions::default());
        ["0", "1"].into_iter().for_each(|key| world.persist(0, put(key, b"value")).unwrap());
        fs::write(flags.join("stall"), "").unwrap();
        let mut store = Self { flags, world, unsynced_ops: Vec::new(), dir };
        for shard in 2..5 {
            let key = shard.to_string();
            let op = store.world.start_persist(shard.into(), put(&key, b"value"), PersistClass::Sync);
            // The load makes another thread write the batch during the sync.
            assert_eq!(store.world.load(shard, get(&key)).unwrap(), [QueryResult::Point(Some("value".into()))]);
            assert!(store.world.completions.is_pending(ShardId(shard), op));
            store.unsynced_ops.push((shard, op));
        }
        store
    }

    fn resume(&self) -> Vec<Result<(), StoreFault>> {
        fs::remove_file(self.flags.join("stall")).unwrap();
        self.unsynced_ops.iter().map(|(shard, op)| self.world.wait_persisted(*shard, *op)).collect()
    }

    fn synced_seq(&self) -> Option<u64> {
        SyncedSeqFile::peek(&self.dir.join("floor")).unwrap()
    }

    /// Opens a copy without a synced sequence number, and returns its keys. Each of `files` describes a WAL file: a
    /// digit is an intact batch, and `x` is a batch with a wrong checksum.
    fn recover(&self, files: &[&str]) -> Result<String, String> {
        let copy = ScratchDir::new();
        copy_dir(&self.dir, &copy);
        fs::remove_file(copy.join("floor")).unwrap();
        let wal = list_wal_files(&copy).pop().unwrap();
        let bytes = fs::read(&wal).unwrap();
        let batches = Vec::from_iter(bytes.chunks(bytes.len() / 5));
        let invalid = [&[0; 4], &batches[0][4..]].concat();
        for (n, file) in files.iter().enumerate() {
            let content = file.chars().flat_map(|c| c.to_digit(10).map_or(&invalid[..], |n| batches[n as usize]));
            let path = if n == 0 { wal.clone() } else { wal.with_file_name(format!("00010{n}.log")) };
            fs::write(path, Vec::from_iter(content.copied())).unwrap();
        }
        let mut world = check_and_open(&copy).map_err(|error| error.to_string())?;
        Ok(('0'..='4').filter(|key| world.value(&key.to_string()).is_some()).collect())
    }
}

#[test]
fn writes_during_a_sync_wait_for_the_next_sync_and_share_it() {
    let store = StalledStore::new();
    assert_eq!(store.synced_seq(), Some(2));
    assert_eq!(store.resume(), [Ok(()); 3]);
    let stats = store.world.storage().stats();
    assert_eq!([&stats.batches, &stats.parallel_batches, &stats.syncs].map(|counter| counter.get()), [5, 2, 4]);
    assert_eq!(store.synced_seq(), Some(5));
}

#[test]
fn failed_sync_fails_the_writes_of_all_threads() {
    let store = StalledStore::new();
    fs::write(store.flags.join("fail"), "").unwrap();
    assert_eq!(store.resume(), [Err(StoreFault::Io); 3]);
    assert_eq!(store.synced_seq(), Some(2));
    assert_eq!(store.world.close(), Err(StoreFault::Io));
}

#[test]
fn power_loss_keeps_the_batches_before_the_first_lost_one() {
    let store = StalledStore::new();
    let cases: [(&[&str], &str); 7] = [
        (&["012", "34"], "01234"),
        (&["01x34"], "01"),
        (&["012x4"], "012"),
        (&["01x", "34"], "01"),
        (&["01x", ""], "01"),
        (&["01", "3", "4"], "01"),
        (&["012", "", "4"], "012"),
    ];
    for (files, keys) in cases {
        assert_eq!(store.recover(files).as_deref(), Ok(keys), "{files:?}");
    }
}

#[test]
fn sync_marker_reveals_corruption_of_a_synced_batch() {
    let store = StalledStore::new();
    let cases: [(&[&str], &str); 4] = [
        (&["0x234"], "truncate -s"),
        (&["x1234"], "truncate -s 0"),
        (&["0x", "234"], "followed by a newer WAL file"),
        (&["0", "234"], "a gap in the sequence numbers"),
    ];
    for (files, expected) in cases {
        let error = store.recover(files).unwrap_err();
        assert!(error.contains(expected), "{files:?}: {error}");
    }
}
