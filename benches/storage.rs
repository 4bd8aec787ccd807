//! Measures the CPU time that the storage thread and RocksDB use per stored message.
//!
//! Run it with `cargo bench -p wukong-benches --bench storage`. A shard generates the write batches of the `pairs`
//! workload (one-to-one messages between pairs of users). The real storage thread writes them to a RocksDB database in
//! the temporary directory. CPU time is read per thread from the kernel, so other load on the host has little effect.
//! The results are printed, not asserted.
//!
//! Environment variables:
//!
//! - `STORED`: messages written before the measurement starts (default 1,000,000).
//! - `COUNTED`: messages measured (default 300,000).
//! - `BATCH`: messages per *round* (default 30). The shard receives the messages of a round in one turn of its event
//!   loop.

use std::collections::BTreeMap;
use std::fs;
use std::sync::mpsc::{Receiver, channel, sync_channel};
use std::thread;
use std::time::Instant;

use wukong_benches::world::{World, connect_pairs};
use wukong_core::PersistClass;
use wukong_core::ids::{NodeId, OpId};
use wukong_core::store::WriteBatch;
use wukong_proto::Text;
use wukong_storage::{DataDir, ShardStore, Storage, StorageOptions};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const PAIRS: usize = 1000;

/// Runs a shard on a new thread and returns a stream of its write batches, one `Vec` per round.
///
/// Each round has `per_round` messages of 256 bytes, cycling through all pairs. The first `Vec` holds the batches that
/// create the channels.
fn generate_batches(per_round: usize) -> Receiver<Vec<WriteBatch>> {
    let (sender, batches) = sync_channel(1024);
    thread::spawn(move || {
        let mut world = World::new();
        // The first call only enables the capturing of write batches.
        world.take_batches();
        let pairs = connect_pairs(&mut world, PAIRS);
        let payload: Vec<u8> = (0..256_u32).map(|i| (i.wrapping_mul(0x9E37_79B9) >> 24) as u8).collect();
        for offset in (0..).step_by(per_round) {
            if sender.send(world.take_batches()).is_err() {
                return;
            }
            let senders: Vec<(usize, Text)> = (offset..offset + per_round).map(|i| pairs[i % PAIRS].clone()).collect();
            world.run_round(&senders, &payload);
        }
    });
    batches
}

/// Returns the CPU time of this process in microseconds, summed by thread name.
fn cpu_time_by_thread() -> BTreeMap<String, f64> {
    let mut by_name = BTreeMap::new();
    for task in fs::read_dir("/proc/self/task").expect("this benchmark requires Linux").flatten() {
        let read = |file| fs::read_to_string(task.path().join(file)).unwrap_or_default();
        let time = read("schedstat").split_whitespace().next().and_then(|ns| ns.parse::<f64>().ok());
        *by_name.entry(read("comm").trim().to_owned()).or_default() += time.unwrap_or_default() / 1000.0;
    }
    by_name
}

fn env_number(name: &str, default: usize) -> usize {
    std::env::var(name).map_or(default, |n| n.parse().unwrap_or_else(|_| panic!("{name} is not a number: {n}")))
}

fn main() {
    // Skip the benchmark when cargo runs this target with `--test`.
    if std::env::args().any(|arg| arg == "--test") {
        return;
    }
    let (stored, counted, per_round) =
        (env_number("STORED", 1_000_000), env_number("COUNTED", 300_000), env_number("BATCH", 30));
    let temp_dir = tempfile::tempdir().expect("failed to create a temporary directory");
    let dir = DataDir::open(temp_dir.path(), NodeId(1), None).expect("failed to create the data directory");
    let (sender, synced) = channel();
    let sink = Box::new(move |_, ops: Vec<_>| sender.send(ops.len()).unwrap_or_default());
    let (storage, mut stores) =
        Storage::start(dir, 1, StorageOptions::default(), sink).expect("failed to start storage");
    let (mut store, batches) = (stores.remove(0), generate_batches(per_round));
    let mut write = |rounds: usize| {
        for round in batches.iter().take(rounds) {
            let mut pending = round.len();
            round.into_iter().for_each(|batch| persist(&mut store, batch));
            while pending > 0 {
                pending -= synced.recv().expect("storage thread exited");
            }
        }
    };
    write(stored / per_round);
    let counts = |stats: &wukong_storage::Stats| [stats.rows.get(), stats.bytes.get(), stats.syncs.get()];
    let (before, start, stats_before) = (cpu_time_by_thread(), Instant::now(), counts(storage.stats()));
    write(counted / per_round);
    let (after, elapsed, stats_after) = (cpu_time_by_thread(), start.elapsed(), counts(storage.stats()));
    drop((stores, store));
    storage.close().expect("failed to close storage");

    let messages = (counted / per_round * per_round) as f64;
    println!("{messages} messages of 256 bytes, {per_round} per turn, {stored} already stored; per message:");
    for (thread, label) in [("storage", "storage thread"), ("rocksdb:high", "flush"), ("rocksdb:low", "compaction")] {
        let time = after.get(thread).unwrap_or(&0.0) - before.get(thread).unwrap_or(&0.0);
        println!("  {label:<18} {:>8.2} us of CPU time", time / messages);
    }
    let [rows, bytes, syncs] = [0, 1, 2].map(|n| (stats_after[n] - stats_before[n]) as f64 / messages);
    println!("  {:<18} {:>8.2}", "rows", rows);
    println!("  {:<18} {:>8.1}", "bytes", bytes);
    println!("  {:<18} {:>8.4}", "syncs", syncs);
    println!(
        "  {:<18} {:>8.2} us of wall-clock time (not meaningful on a busy host)",
        "total",
        elapsed.as_secs_f64() * 1e6 / messages
    );
}

fn persist(store: &mut ShardStore, batch: WriteBatch) {
    store.persist(OpId(0), batch, PersistClass::Sync);
}
