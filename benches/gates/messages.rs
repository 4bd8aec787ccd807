//! Upper bounds on the syncs, allocations, socket writes and bytes per message, and on idle memory use.
//!
//! The tests run one *shard* (the part of a server that runs on one thread) with an in-memory store. A *sync* is a
//! simulated fsync, a *batch* is a storage write batch, and a *load* is a storage read.
//!
//! A *pair* is two users, one of whom sends messages to the other. In a *round*, the shard receives a set of messages
//! in one *turn* (one iteration of its event loop), and then runs until it is idle.
//!
//! The bounds on allocations and bytes were set about 25% above the values measured at the time. If you raise a bound,
//! document the reason.

use std::time::Duration;

use wukong_benches::counting::count_allocs;
use wukong_benches::world::{ShardStats, World, connect_pairs};
use wukong_proto::Text;

const PAYLOAD: [u8; 256] = [0x5A; 256];

/// Connects `count` user pairs and measures `rounds` rounds, after the same number of warm-up rounds. In each round,
/// `per_round` pairs send one message each.
fn run_workload(count: usize, per_round: usize, rounds: usize) -> ShardStats {
    let mut world = World::new();
    let pairs = connect_pairs(&mut world, count);
    let run_rounds = |world: &mut World, rounds: usize| {
        for round in 0..rounds {
            let senders: Vec<(usize, Text)> =
                (0..per_round).map(|i| pairs[(round * per_round + i) % count].clone()).collect();
            world.run_round(&senders, &PAYLOAD);
        }
    };
    run_rounds(&mut world, rounds);
    world.take_stats();
    run_rounds(&mut world, rounds);
    let stats = world.take_stats();
    println!("{count} pairs, {per_round} messages per turn:\n{stats:#?}");
    for (metric, n) in [
        ("allocations", stats.allocs.allocations),
        ("allocated bytes", stats.allocs.bytes),
        ("batch bytes", stats.batch_bytes),
        ("syncs", stats.syncs),
        ("batches", stats.batches),
        ("socket reads", stats.reads),
        ("socket writes", stats.writes),
        ("written bytes", stats.written_bytes),
    ] {
        println!("  {metric} per message: {:.3}", stats.per_message(n));
    }
    assert_eq!(stats.acked, (per_round * rounds) as u64, "expected one SENDACK per SEND");
    assert_eq!(stats.delivered, stats.acked, "expected one RECV per message");
    stats
}

/// Asserts that `count`, divided by the number of acknowledged messages, is at most `bound`.
#[track_caller]
fn assert_per_message_max(stats: &ShardStats, metric: &str, count: u64, bound: f64) {
    let actual = stats.per_message(count);
    assert!(actual <= bound, "{metric} per message: {actual:.3} exceeds the bound of {bound}");
}

#[test]
fn single_message_costs_one_sync() {
    let stats = run_workload(10, 1, 500);
    // The extra 0.01 covers the sync that reserves message IDs once per second.
    assert_per_message_max(&stats, "syncs", stats.syncs, 1.01);
    assert_per_message_max(&stats, "batches", stats.batches, 1.01);
    assert_per_message_max(&stats, "loads", stats.loads, 0.0);
    assert_per_message_max(&stats, "allocations", stats.allocs.allocations, 8.9);
    // Raised from 2,600 when a single node began to use the cluster's delivery path. The number of allocations is the
    // same, but a push and its ack also carry slots and epochs, and the shard records the origin of each message.
    assert_per_message_max(&stats, "allocated bytes", stats.allocs.bytes, 2_600.0);
}

#[test]
fn messages_in_one_turn_share_one_sync() {
    let stats = run_workload(100, 50, 100);
    // 50 messages share one sync, which is 0.02 per message. The extra 1% covers the sync that reserves message IDs.
    assert_per_message_max(&stats, "syncs", stats.syncs, 0.0202);
    assert_per_message_max(&stats, "batches", stats.batches, 0.0202);
    assert_per_message_max(&stats, "loads", stats.loads, 0.0);
    assert_per_message_max(&stats, "allocations", stats.allocs.allocations, 6.5);
    assert_per_message_max(&stats, "allocated bytes", stats.allocs.bytes, 3_300.0);
    // One write for the SENDACK and one for the RECV. Nothing is retransmitted.
    assert_per_message_max(&stats, "socket writes", stats.writes, 2.0);
    assert_per_message_max(&stats, "written bytes", stats.written_bytes, 520.0);
    // The batch bytes include the 256-byte payload, the 36-byte `client_msg_no`, and all index rows with their keys.
    assert_per_message_max(&stats, "batch bytes", stats.batch_bytes, 560.0);
}

#[test]
fn burst_from_one_sender_shares_socket_writes() {
    let mut world = World::new();
    let pairs = connect_pairs(&mut world, 1);
    let burst: Vec<(usize, Text)> = (0..50).map(|_| pairs[0].clone()).collect();
    world.run_round(&burst, &PAYLOAD);
    world.take_stats();
    for _ in 0..20 {
        world.run_round(&burst, &PAYLOAD);
    }
    let stats = world.take_stats();
    assert_eq!((stats.acked, stats.delivered), (1000, 1000));
    assert_per_message_max(&stats, "syncs", stats.syncs, 0.0202);
    assert_per_message_max(&stats, "socket writes", stats.writes, 0.05);
}

#[test]
fn new_channel_acks_after_two_syncs() {
    let mut world = World::new();
    let sender = world.connect("sender");
    world.take_stats();
    for i in 0..100 {
        world.run_round(&[(sender, format!("receiver{i}").into())], &PAYLOAD);
    }
    let stats = world.take_stats();
    println!("new channels: {stats:#?}");
    assert_eq!(stats.acked, 100);
    assert_per_message_max(&stats, "syncs before the SENDACK", stats.syncs_before_acks, 2.02);
    // A third sync follows the SENDACK and stores the recipient's conversation.
    assert_per_message_max(&stats, "syncs", stats.syncs, 3.02);
}

#[test]
fn idle_connection_uses_little_memory() {
    let mut world = World::new();
    // Exclude the memory that the shard allocates at startup.
    world.take_stats();
    // Use few connections, because the key exchange is slow in debug builds.
    for i in 0..300 {
        world.connect(&format!("user{i:04}"));
    }
    let stats = world.take_stats();
    let bytes_per_conn = stats.allocs.live_bytes / 300;
    println!("an idle connection uses {bytes_per_conn} bytes of shard memory");
    assert!(bytes_per_conn <= 1_536, "an idle connection uses {bytes_per_conn} bytes of shard memory");
}

#[test]
fn idle_channel_is_evicted_from_memory() {
    const CHANNELS: usize = 300;
    let mut world = World::new();
    let sender = world.connect("sender");
    let targets: Vec<(usize, Text)> = (0..CHANNELS).map(|i| (sender, format!("receiver{i:04}").into())).collect();
    let burst =
        |world: &mut World| targets.iter().for_each(|target| world.run_round(std::slice::from_ref(target), &PAYLOAD));
    let idle = |world: &mut World| world.idle_for(Duration::from_secs(100));
    // Create the channels before measuring. Creating a channel also adds rows to the cache of its slot (the partition
    // that stores the channel's metadata). That cache has a separate size limit and should not be counted here.
    burst(&mut world);
    idle(&mut world);

    let mut bytes_per_channel = |action: &dyn Fn(&mut World)| {
        let store_before = world.store_memory();
        let ((), allocs) = count_allocs(|| action(&mut world));
        (allocs.live_bytes - (world.store_memory() - store_before)) / CHANNELS as i64
    };
    let active = bytes_per_channel(&burst);
    let quiesced = active + bytes_per_channel(&|world| world.idle_for(Duration::from_secs(2)));
    let evicted = quiesced + bytes_per_channel(&idle);
    let sizes = format!("{active} bytes when active, {quiesced} when quiesced, {evicted} when evicted");
    println!("shard memory per channel: {sizes}");
    assert!(active <= 4_608 && quiesced <= 2_560 && evicted <= 512, "shard memory per channel: {sizes}");
}
