//! A model-based test: applies random writes and reads to both RocksDB and the core's `MemoryStore`, and compares the
//! results.

use super::*;
use fastrand::Rng;
use wukong_api::store::{MemoryStore, execute_load};

fn random_family(rng: &mut Rng) -> Family {
    Family::ALL[rng.usize(..5)]
}

/// Returns a key from a small key space in which some keys are prefixes of others. The first byte is the shard, so
/// shards never share a key. The same is true in the server, where each slot belongs to one shard.
fn random_key(rng: &mut Rng, shard: u8) -> Vec<u8> {
    let mut key = vec![shard];
    (0..rng.u64(..4)).for_each(|_| key.push(rng.u8(..5) * 63));
    key
}

fn random_batch(rng: &mut Rng, shard: u8) -> WriteBatch {
    let mut batch = WriteBatch::new();
    for _ in 0..rng.u64(..6) {
        let (family, a, b) = (random_family(rng), random_key(rng, shard), random_key(rng, shard));
        match rng.u64(..8) {
            0 => batch.delete_range(family, &a, &b),
            1 => batch.delete(family, &a),
            n => {
                // Some values are large, with sizes on both sides of the 4 KiB threshold for blob files.
                let size = if n == 2 { 3_000 + rng.u64(..4_000) } else { rng.u64(..60) };
                batch.put_with(family, &a, |out| (0..size).for_each(|_| out.push(rng.u8(..))));
            }
        }
    }
    batch
}

fn random_load(rng: &mut Rng, shard: u8) -> Load {
    // A load with 80 queries is too large to run inline (on the shard's thread), so it runs on a reader thread.
    let count = if rng.u64(..10) == 0 { 80 } else { 1 + rng.u64(..4) };
    let queries = (0..count).map(|_| {
        let family = random_family(rng);
        let from = Bytes::from(random_key(rng, shard));
        if rng.u64(..2) == 0 {
            return Query::Get { family, key: from };
        }
        let to = Bytes::from(random_key(rng, shard));
        let (rows_max, bytes_max) = (rng.u32(..9), rng.u32(..9_000));
        Query::Range { family, from, to, rows_max, bytes_max, reverse: rng.u64(..2) == 0 }
    });
    Load::new(queries.collect())
}

/// Runs two shards concurrently, and reopens the database between rounds. The write buffers are small, so rows are
/// flushed to SST files and blob files during the test.
#[test]
fn random_writes_and_reads_match_in_memory_model() {
    let scratch = ScratchDir::new();
    let options = StorageOptions {
        write_buffer_bytes: 256 * 1024,
        block_cache_bytes: 64 * 1024,
        wal_bytes: 512 * 1024,
        lazy_delay_max: Duration::from_millis(5),
        ..StorageOptions::default()
    };
    let mut models = [MemoryStore::default(), MemoryStore::default()];
    let (mut inline, mut queued) = (0, 0);
    for round in 0..3 {
        let mut world = World::open(&scratch, options.clone()).unwrap();
        let storage = world.storage.take().unwrap();
        std::thread::scope(|scope| {
            for (n, (store, model)) in (0..).zip(world.shards.drain(..).zip(&mut models)) {
                let completions = world.completions.clone();
                scope.spawn(move || run_shard(n, round, store, model, &completions));
            }
        });
        let stats = storage.stats();
        assert_eq!(stats.failed.get(), 0);
        inline += stats.loads_inline.get();
        queued += stats.loads_queued.get();
        storage.close().unwrap();
    }
    assert!(
        inline > 100 && queued > 100,
        "expected both inline and queued loads, got {inline} inline and {queued} queued"
    );
}

fn run_shard(shard: u8, round: u64, store: ShardStore, model: &mut MemoryStore, completions: &CompletionLog) {
    let mut rng = Rng::with_seed(u64::from(shard) << 32 | round);
    let mut world = World { storage: None, shards: vec![store], completions: CompletionLog::default(), last_op_id: 0 };
    let mut last_persist = None;
    for _ in 0..250 {
        for _ in 0..rng.u64(..3) {
            let batch = random_batch(&mut rng, shard);
            model.write(&batch);
            let class = if rng.u64(..3) == 0 { PersistClass::Lazy } else { PersistClass::Sync };
            let op = world.start_persist(0, batch, class);
            last_persist = Some(op);
            if rng.u64(..8) == 0 {
                assert!(matches!(completions.get(ShardId(shard), op), Completion::Persisted(Ok(()))));
            }
        }
        let load = random_load(&mut rng, shard);
        // Such a load only has to see completed persists, but the model has already applied all of them.
        if let Some(op) = last_persist.filter(|_| load.needs_only_durable()) {
            assert!(matches!(completions.get(ShardId(shard), op), Completion::Persisted(Ok(()))));
        }
        world.last_op_id += 1;
        let op = OpId(world.last_op_id);
        let done = world.shards[0].load(op, load.clone());
        let Completion::Loaded(found) = done.unwrap_or_else(|| completions.get(ShardId(shard), op)) else {
            panic!("a load completed as a persist");
        };
        assert_eq!(found, execute_load(model, &load), "{load:?}");
    }
}
