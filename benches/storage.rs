//! What a stored message costs the storage thread: `cargo bench -p wukong-benches --bench storage`. The real thread and a real
//! RocksDB in the temporary directory get the batches that a shard makes of the workload `pairs`, and the kernel says how long each thread had a
//! processor: that hardly depends on who else uses the machine. Nothing is asserted.
//!
//! `STORED=N` messages are there before counting begins (a million), `COUNTED=N` are counted (300,000), `BATCH=N` come in one
//! wake-up of the shard (30).

use std::collections::BTreeMap;
use std::fs;
use std::sync::mpsc::{Receiver, channel, sync_channel};
use std::thread;
use std::time::Instant;

use wukong_benches::world::{World, pairs};
use wukong_core::PersistClass;
use wukong_core::ids::{NodeId, OpId};
use wukong_core::store::WriteBatch;
use wukong_proto::Text;
use wukong_storage::{DataDir, ShardStore, Storage, StorageOptions};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const PAIRS: usize = 1000;

/// Batches of `per_round` messages of 256 bytes, all pairs in turn; the first ones are those of their channels.
fn batches(per_round: usize) -> Receiver<Vec<WriteBatch>> {
    let (out, batches) = sync_channel(1024);
    thread::spawn(move || {
        let mut world = World::new();
        world.take_batches();
        let pairs = pairs(&mut world, PAIRS);
        let payload: Vec<u8> = (0..256_u32).map(|i| (i.wrapping_mul(0x9E37_79B9) >> 24) as u8).collect();
        for at in (0..).step_by(per_round) {
            if out.send(world.take_batches()).is_err() {
                return;
            }
            let some: Vec<(usize, Text)> = (at..at + per_round).map(|i| pairs[i % PAIRS].clone()).collect();
            world.round(&some, &payload);
        }
    });
    batches
}

/// Microseconds that each kind of thread of this process had a processor.
fn processor() -> BTreeMap<String, f64> {
    let mut by_name = BTreeMap::new();
    for task in fs::read_dir("/proc/self/task").expect("a Linux system").flatten() {
        let read = |file| fs::read_to_string(task.path().join(file)).unwrap_or_default();
        let time = read("schedstat").split_whitespace().next().and_then(|ns| ns.parse::<f64>().ok());
        *by_name.entry(read("comm").trim().to_owned()).or_default() += time.unwrap_or_default() / 1000.0;
    }
    by_name
}

fn number(name: &str, default: usize) -> usize {
    std::env::var(name).map_or(default, |n| n.parse().unwrap_or_else(|_| panic!("{name} is not a number: {n}")))
}

fn main() {
    // `cargo test` builds this as well and runs it with --test.
    if std::env::args().any(|arg| arg == "--test") {
        return;
    }
    let (stored, counted, per_round) = (number("STORED", 1_000_000), number("COUNTED", 300_000), number("BATCH", 30));
    let folder = std::env::temp_dir().join(format!("wukong-bench-storage-{}", std::process::id()));
    let dir = DataDir::open(&folder, NodeId(1), None).expect("a folder in the temporary directory");
    let (done, synced) = channel();
    let sink = Box::new(move |_, ops: Vec<_>| done.send(ops.len()).unwrap_or_default());
    let (storage, mut stores) = Storage::start(dir, 1, StorageOptions::default(), sink).expect("a new database");
    let (mut store, batches) = (stores.remove(0), batches(per_round));
    let mut write = |rounds: usize| {
        for round in batches.iter().take(rounds) {
            let mut waits = round.len();
            round.into_iter().for_each(|batch| persist(&mut store, batch));
            while waits > 0 {
                waits -= synced.recv().expect("the storage lives");
            }
        }
    };
    write(stored / per_round);
    let (before, begin, sample) = (processor(), Instant::now(), storage.sample());
    write(counted / per_round);
    let (after, took, now) = (processor(), begin.elapsed(), storage.sample());
    drop((stores, store));
    storage.close().expect("nothing failed");
    fs::remove_dir_all(&folder).expect("our own folder");

    let messages = (counted / per_round * per_round) as f64;
    println!("{messages} messages of 256 bytes, {per_round} in one wake-up, {stored} stored before; per message:");
    for (thread, what) in [("storage", "storage thread"), ("rocksdb:high", "flush"), ("rocksdb:low", "compaction")] {
        let time = after.get(thread).unwrap_or(&0.0) - before.get(thread).unwrap_or(&0.0);
        println!("  {what:<18} {:>8.2} us of processor", time / messages);
    }
    println!("  {:<18} {:>8.2}", "rows", (now.rows - sample.rows) as f64 / messages);
    println!("  {:<18} {:>8.1}", "bytes", (now.bytes - sample.bytes) as f64 / messages);
    println!("  {:<18} {:>8.4}", "syncs", (now.syncs - sample.syncs) as f64 / messages);
    println!(
        "  {:<18} {:>8.2} us by the clock, of no meaning beside others",
        "all",
        took.as_secs_f64() * 1e6 / messages
    );
}

fn persist(store: &mut ShardStore, batch: WriteBatch) {
    store.persist(OpId(0), batch, PersistClass::Sync);
}
