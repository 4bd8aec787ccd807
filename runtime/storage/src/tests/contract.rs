//! Tests the guarantees of the storage thread, as listed in docs/internals/storage.md.
//!
//! A *persist* is a shard's write request, and a *load* is its read request. The storage thread first writes a persist
//! to RocksDB and then syncs the WAL. A lazy persist may wait so that it can share a sync with other persists.

use super::*;
use crate::FaultInjection;
use fastrand::Rng;
use std::time::Instant;

/// Returns options with which a lazy persist waits for an hour, unless another event causes a sync.
fn long_lazy_delay() -> StorageOptions {
    StorageOptions { lazy_delay_max: Duration::from_secs(3600), ..StorageOptions::default() }
}

#[test]
fn load_sees_earlier_persists_of_same_shard() {
    let scratch = ScratchDir::new();
    let mut world = World::open(&scratch, long_lazy_delay()).unwrap();
    for n in 0..300u32 {
        let class = if n % 3 == 0 { PersistClass::Lazy } else { PersistClass::Sync };
        world.start_persist(0, put("k", &n.to_be_bytes()), class);
        assert_eq!(world.value("k").as_deref(), Some(&n.to_be_bytes()[..]));
    }
}

#[test]
fn load_waits_for_write_but_not_for_sync() {
    let scratch = ScratchDir::new();
    let stall = scratch.join("stall");
    let faults = FaultInjection { stall: Some(stall.clone()), ..FaultInjection::default() };
    let mut world = World::open(&scratch.join("data"), StorageOptions { faults, ..long_lazy_delay() }).unwrap();
    // Syncs block while this file exists.
    fs::write(&stall, "").unwrap();
    let stall_guard = StallGuard(stall);
    let op = world.start_persist(0, put("k", b"v"), PersistClass::Sync);
    assert_eq!(world.value("k").as_deref(), Some(&b"v"[..]));
    assert!(world.completions.is_pending(ShardId(0), op), "the persist completed without a sync");
    // Further loads, from this shard or another one, also complete while the storage thread is stalled.
    assert_eq!(world.value("k").as_deref(), Some(&b"v"[..]));
    assert_eq!(world.load(1, get("none")).unwrap(), [QueryResult::Point(None)]);
    drop(stall_guard);
    assert_eq!(world.wait_persisted(0, op), Ok(()));
}

/// Covers a race with three steps. First, a shard starts a load and sees that one of its persists is not written yet.
/// Second, the storage thread writes that persist and starts the sync. Third, the shard queues the load.
#[test]
fn load_queued_just_after_write_does_not_wait_for_sync() {
    let scratch = ScratchDir::new();
    let stall = scratch.join("stall");
    let faults = FaultInjection { stall: Some(stall.clone()), ..FaultInjection::default() };
    let mut world = World::open(&scratch.join("data"), StorageOptions { faults, ..long_lazy_delay() }).unwrap();
    fs::write(&stall, "").unwrap();
    let _stall_guard = StallGuard(stall);
    let op = world.start_persist(0, put("k", b"v"), PersistClass::Sync);
    assert!(world.value("k").is_some() && world.completions.is_pending(ShardId(0), op));
    world.shards[0].read_when_written(OpId(100), get("k"));
    let found = vec![QueryResult::Point(Some(Bytes::from_static(b"v")))];
    assert!(matches!(world.completions.get(ShardId(0), OpId(100)), Completion::Loaded(Ok(rows)) if rows == found));
}

/// See `Load::needs_only_durable`.
#[test]
fn index_lookup_skips_queued_persists_unless_load_reads_another_family() {
    let scratch = ScratchDir::new();
    let stall = scratch.join("stall");
    let faults = FaultInjection { stall: Some(stall.clone()), ..FaultInjection::default() };
    let mut world = World::open(&scratch.join("data"), StorageOptions { faults, ..long_lazy_delay() }).unwrap();
    fs::write(&stall, "").unwrap();
    let stall_guard = StallGuard(stall);
    // The storage thread stalls in the sync of this persist, so the next persist stays in the queue.
    let stalled = world.start_persist(0, put("k", b"v"), PersistClass::Sync);
    assert!(world.value("k").is_some() && world.completions.is_pending(ShardId(0), stalled));
    let mut batch = WriteBatch::new();
    batch.put(Family::Index, b"k", b"v");
    let queued = world.start_persist(0, batch, PersistClass::Sync);

    let lookup = Load::new(vec![Query::Get { family: Family::Index, key: Bytes::from_static(b"k") }]);
    assert_eq!(world.load(0, lookup.clone()).unwrap(), [QueryResult::Point(None)]);
    let mixed = Load::new([lookup.queries.clone(), get("k").queries].concat());
    assert!(world.shards[0].load(OpId(100), mixed).is_none());

    drop(stall_guard);
    let row = || QueryResult::Point(Some(Bytes::from_static(b"v")));
    let done = world.completions.get(ShardId(0), OpId(100));
    assert!(matches!(done, Completion::Loaded(Ok(rows)) if rows == [row(), row()]));
    assert_eq!(world.wait_persisted(0, queued), Ok(()));
    assert_eq!(world.load(0, lookup).unwrap(), [row()]);
}

/// Ends the injected stall on drop. Otherwise a failing test would hang while closing the storage.
struct StallGuard(PathBuf);

impl Drop for StallGuard {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.0);
    }
}

#[test]
fn load_reads_one_consistent_snapshot() {
    let scratch = ScratchDir::new();
    let mut world = World::start(&scratch);
    let mut writer = world.shards.remove(0);
    let pair = |n: u32| {
        let mut batch = put("a", &n.to_be_bytes());
        batch.put(Family::Log, b"b", &n.to_be_bytes());
        batch
    };
    writer.persist(OpId(0), pair(0), PersistClass::Sync);
    let stop = std::sync::atomic::AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            for n in (1..).take_while(|_| !stop.load(Ordering::Relaxed)) {
                writer.persist(OpId(u64::from(n)), pair(n), PersistClass::Sync);
                std::thread::sleep(Duration::from_micros(50));
            }
        });
        let _stop = StopGuard(&stop);
        let a = get("a").queries.remove(0);
        let b = Query::Range {
            family: Family::Log,
            from: Bytes::from_static(b"a"),
            to: Bytes::from_static(b"c"),
            rows_max: 3,
            bytes_max: 99,
            reverse: false,
        };
        // Test both read paths: small loads run inline on the calling thread, and large loads run on a reader thread.
        for round in 0..600 {
            let queries = if round % 4 == 0 {
                [vec![a.clone(); 200], vec![b.clone()]].concat()
            } else {
                vec![a.clone(), b.clone()]
            };
            world.last_op_id += 1;
            let op = OpId(1 << 32 | world.last_op_id);
            let inline_completion = world.shards[0].load(op, Load::new(queries));
            let Completion::Loaded(Ok(found)) =
                inline_completion.unwrap_or_else(|| world.completions.get(ShardId(1), op))
            else {
                panic!("the load failed")
            };
            let values: Vec<_> = found
                .into_iter()
                .flat_map(|f| match f {
                    QueryResult::Point(value) => value,
                    QueryResult::Page { rows, .. } => rows.into_iter().next().map(|(_, value)| value),
                    other => panic!("{other:?}"),
                })
                .collect();
            assert!(values.iter().all(|v| *v == values[0]), "{values:?}");
        }
    });
}

/// Stops the writer thread on drop, even if the test fails.
struct StopGuard<'a>(&'a std::sync::atomic::AtomicBool);

impl Drop for StopGuard<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[test]
fn small_in_memory_load_completes_inline() {
    let scratch = ScratchDir::new();
    let mut world = World::start(&scratch);
    world.persist(0, put("k", b"v")).unwrap();
    let found = world.shards[0].load(OpId(99), get("k"));
    assert!(
        matches!(found, Some(Completion::Loaded(Ok(f))) if f == [QueryResult::Point(Some(Bytes::from_static(b"v")))])
    );
    // A large load does not run inline, even if its data is in memory.
    let large_load = Load::new(vec![get("k").queries.remove(0); 1000]);
    assert!(world.shards[0].load(OpId(100), large_load).is_none());
    assert!(matches!(world.completions.get(ShardId(0), OpId(100)), Completion::Loaded(Ok(f)) if f.len() == 1000));
}

#[test]
fn completions_are_ordered_per_shard() {
    let scratch = ScratchDir::new();
    let mut world = World::start(&scratch);
    let (mut rng, mut expected) = (Rng::with_seed(7), [Vec::new(), Vec::new()]);
    for n in 0..2000u32 {
        let shard = rng.usize(..2);
        let class = if rng.u64(..4) == 0 { PersistClass::Lazy } else { PersistClass::Sync };
        let batch = if n % 50 == 0 { WriteBatch::new() } else { put("k", &n.to_be_bytes()) };
        expected[shard].push(world.start_persist(shard, batch, class));
    }
    let [last0, last1] = [expected[0].last(), expected[1].last()].map(|op| *op.unwrap());
    assert_eq!((world.wait_persisted(0, last0), world.wait_persisted(1, last1)), (Ok(()), Ok(())));
    assert_eq!(world.completions.ops(ShardId(0)), expected[0]);
    assert_eq!(world.completions.ops(ShardId(1)), expected[1]);
    let stats = world.storage().stats();
    assert_eq!(stats.syncs.get(), stats.batches.get(), "each batch must be synced exactly once");
    assert_eq!((stats.persists.get(), stats.queue_ops.get(), stats.queue_bytes.get()), (2000, 0, 0));
}

#[test]
fn persists_queued_during_sync_share_next_batch() {
    let scratch = ScratchDir::new();
    let stall = scratch.join("stall");
    let faults = FaultInjection { stall: Some(stall.clone()), ..FaultInjection::default() };
    let mut world = World::open(&scratch.join("data"), StorageOptions { faults, ..long_lazy_delay() }).unwrap();
    fs::write(&stall, "").unwrap();
    let stall_guard = StallGuard(stall);
    world.start_persist(0, put("k", b"first"), PersistClass::Sync);
    assert_eq!(world.value("k").as_deref(), Some(&b"first"[..]), "the write must be visible while its sync is stalled");
    let ops: Vec<_> = (0..1000).map(|_| world.start_persist(0, put("k", b"v"), PersistClass::Sync)).collect();
    drop(stall_guard);
    assert_eq!(world.wait_persisted(0, ops[999]), Ok(()));
    assert_eq!(world.storage().stats().batches.get(), 2);
}

#[test]
fn lazy_write_completes_after_delay() {
    let scratch = ScratchDir::new();
    let options = StorageOptions { lazy_delay_max: Duration::from_millis(150), ..StorageOptions::default() };
    let mut world = World::open(&scratch, options).unwrap();
    let start = Instant::now();
    let op = world.start_persist(0, put("k", b"v"), PersistClass::Lazy);
    assert_eq!(world.wait_persisted(0, op), Ok(()));
    assert!(start.elapsed() >= Duration::from_millis(150), "a lazy persist must wait for the full delay");
}

#[test]
fn manual_compaction_flushes_lazy_writes() {
    let scratch = ScratchDir::new();
    let mut world = World::open(&scratch, long_lazy_delay()).unwrap();
    world.start_persist(0, put("k", b"v"), PersistClass::Lazy);
    let compacted = world.storage().compact().blocking_recv().unwrap().unwrap();
    assert!(compacted.bytes_after > 0, "the row must be in an SST file");
}

#[test]
fn lazy_write_joins_next_sync_of_any_shard() {
    let scratch = ScratchDir::new();
    let mut world = World::open(&scratch, long_lazy_delay()).unwrap();
    let lazy = world.start_persist(0, put("k", b"v"), PersistClass::Lazy);
    assert!(world.completions.is_pending(ShardId(0), lazy));
    world.persist(1, put("other", b"v")).unwrap();
    assert_eq!(world.wait_persisted(0, lazy), Ok(()));
    assert_eq!(world.storage().stats().syncs.get(), 1);
}

#[test]
fn close_completes_pending_ops_and_fails_later_ones() {
    let scratch = ScratchDir::new();
    let mut world = World::open(&scratch, long_lazy_delay()).unwrap();
    let lazy = world.start_persist(0, put("k", b"v"), PersistClass::Lazy);
    world.storage.take().unwrap().close().unwrap();
    assert_eq!(world.wait_persisted(0, lazy), Ok(()));
    assert_eq!(world.persist(0, put("k", b"w")), Err(StoreFault::Io));
    let large_load = Load::new(vec![get("k").queries.remove(0); 1000]);
    assert_eq!(world.load(0, large_load), Err(StoreFault::Io));
}

#[test]
fn all_rows_survive_reopen() {
    let scratch = ScratchDir::new();
    for round in 0..3 {
        let mut world = World::start(&scratch);
        for n in 0..round * 100 {
            let found = world.value(&format!("k{n}"));
            assert_eq!(found.as_deref(), Some(&[n as u8; 300][..]), "k{n}");
        }
        for n in round * 100..(round + 1) * 100 {
            world.start_persist(0, put(&format!("k{n}"), &[n as u8; 300]), PersistClass::Lazy);
        }
        // Dropping the storage must flush lazy persists, just like `close`.
        drop(world);
    }
}

#[test]
fn failed_sync_fails_all_later_persists() {
    let scratch = ScratchDir::new();
    let fail_sync_file = scratch.join("broken");
    let faults = FaultInjection { fail_sync: Some(fail_sync_file.clone()), ..FaultInjection::default() };
    let mut world = World::open(&scratch.join("data"), StorageOptions { faults, ..long_lazy_delay() }).unwrap();
    world.persist(0, put("before", b"v")).unwrap();
    fs::write(&fail_sync_file, "").unwrap();
    assert_eq!(world.persist(0, put("k", b"v")), Err(StoreFault::Io));
    // Persists still fail after the disk recovers, because it is unknown which data the failed sync has stored.
    fs::remove_file(&fail_sync_file).unwrap();
    assert_eq!(world.persist(0, put("later", b"v")), Err(StoreFault::Io));
    let lazy = world.start_persist(1, put("lazy", b"v"), PersistClass::Lazy);
    assert_eq!(world.wait_persisted(1, lazy), Err(StoreFault::Io));
    // A load must see the earlier persists of its shard, so it fails if one of them has failed. Here, both shards have
    // a failed persist.
    assert_eq!(world.load(0, get("before")), Err(StoreFault::Io));
    assert_eq!(world.load(1, get("before")), Err(StoreFault::Io));
    assert_eq!(world.storage().stats().failed.get(), 1);
    assert_eq!(world.close(), Err(StoreFault::Io));
    let mut world = World::start(&scratch.join("data"));
    assert_eq!(world.value("before").as_deref(), Some(&b"v"[..]));
    assert_eq!(world.value("later"), None);
}

#[test]
fn synced_seq_does_not_advance_without_sync() {
    let scratch = ScratchDir::new();
    let faults = FaultInjection { unsafe_no_sync: true, ..FaultInjection::default() };
    let mut world = World::open(&scratch, StorageOptions { faults, ..long_lazy_delay() }).unwrap();
    world.persist(0, put("k", b"v")).unwrap();
    world.close().unwrap();
    // The file `floor` stores the highest sequence number that is known to be synced.
    assert_eq!(crate::synced_seq::SyncedSeqFile::open(&scratch.join("floor")).unwrap().seq(), 0);
}

#[test]
fn held_snapshot_keeps_its_rows_until_it_is_released() {
    use wukong_api::store::SnapshotAccess;
    use wukong_api::store::SnapshotOp::{Read, Release, Take};
    let scratch = ScratchDir::new();
    let mut world = World::start(&scratch);
    let load =
        |id, op| Load { snapshot: Some(SnapshotAccess { slot: wukong_api::ids::SlotId(0), id, op }), ..get("k") };
    let found = |value: &'static str| Ok(vec![QueryResult::Point(Some(value.into()))]);
    let count = |world: &World| world.storage().rocks().property(Family::Meta, "rocksdb.num-snapshots");
    world.start_persist(0, put("k", b"old"), PersistClass::Lazy);
    assert_eq!(world.load(0, load(1, Take)), found("old"));
    world.persist(0, put("k", b"new")).unwrap();
    world.storage().compact().blocking_recv().unwrap().unwrap();
    assert_eq!(world.load(0, load(1, Read)), found("old"));
    assert_eq!(world.load(0, load(2, Take)), found("new"));
    world.load(0, load(1, Release)).unwrap();
    assert_eq!((world.load(0, load(1, Read)), count(&world)), (Err(StoreFault::Io), 1));
    world.load(0, load(2, Release)).unwrap();
    assert_eq!(count(&world), 0);
    world.load(0, load(3, Take)).unwrap();
    world.close().unwrap();
    World::start(&scratch).close().unwrap();
}
