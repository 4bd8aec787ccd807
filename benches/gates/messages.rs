//! Bounds on what a message costs, in things that can be counted. Each bound is about a quarter above the count of the
//! day it was set: raise one only together with the reason.

use std::time::Duration;

use wukong_benches::counting::count_allocs;
use wukong_benches::world::{ShardStats, World, connect_pairs};
use wukong_proto::Text;

const PAYLOAD: [u8; 256] = [0x5A; 256];

/// Rounds in which `per_round` of `count` pairs send one message each, after as many that are not counted.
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
    println!("{count} pairs, {per_round} messages a wake-up:\n{stats:#?}");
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
    assert_eq!(stats.acked, (per_round * rounds) as u64, "one SENDACK per SEND");
    assert_eq!(stats.delivered, stats.acked, "one RECV per message");
    stats
}

#[track_caller]
fn assert_per_message_max(stats: &ShardStats, metric: &str, count: u64, bound: f64) {
    let actual = stats.per_message(count);
    assert!(actual <= bound, "{metric} per message: {actual:.3}, at most {bound} are allowed");
}

#[test]
fn single_message_costs_one_sync() {
    let stats = run_workload(10, 1, 500);
    // Beside its own, a share of the sync that reserves message ids once a second.
    assert_per_message_max(&stats, "syncs", stats.syncs, 1.01);
    assert_per_message_max(&stats, "batches", stats.batches, 1.01);
    assert_per_message_max(&stats, "loads", stats.loads, 0.0);
    assert_per_message_max(&stats, "allocations", stats.allocs.allocations, 14.0);
    assert_per_message_max(&stats, "allocated bytes", stats.allocs.bytes, 2_600.0);
}

#[test]
fn messages_in_one_turn_share_one_sync() {
    let stats = run_workload(100, 50, 100);
    assert_per_message_max(&stats, "syncs", stats.syncs, 0.0202);
    assert_per_message_max(&stats, "batches", stats.batches, 0.0202);
    assert_per_message_max(&stats, "loads", stats.loads, 0.0);
    assert_per_message_max(&stats, "allocations", stats.allocs.allocations, 9.5);
    assert_per_message_max(&stats, "allocated bytes", stats.allocs.bytes, 3_300.0);
    // A SENDACK and a RECV; nothing is written twice.
    assert_per_message_max(&stats, "socket writes", stats.writes, 2.0);
    assert_per_message_max(&stats, "written bytes", stats.written_bytes, 520.0);
    // 256 bytes of payload, 36 of client_msg_no, and all indexes with their keys.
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
        world.run_round(&[(sender, format!("stranger{i}").into())], &PAYLOAD);
    }
    let stats = world.take_stats();
    println!("new channels: {stats:#?}");
    assert_eq!(stats.acked, 100);
    assert_per_message_max(&stats, "syncs before the SENDACK", stats.syncs_before_acks, 2.02);
    // One more for what follows: the conversation of the receiver.
    assert_per_message_max(&stats, "syncs", stats.syncs, 3.02);
}

#[test]
fn idle_connection_uses_little_memory() {
    let mut world = World::new();
    // What the shard holds for itself is nobody's connection.
    world.take_stats();
    // Key exchanges are slow without optimisation, hence so few.
    for i in 0..300 {
        world.connect(&format!("user{i:04}"));
    }
    let stats = world.take_stats();
    let bytes_per_conn = stats.allocs.live_bytes / 300;
    println!("an idle connection holds {bytes_per_conn} bytes of the shard");
    assert!(bytes_per_conn <= 1_536, "an idle connection holds {bytes_per_conn} bytes of the shard");
}

#[test]
fn idle_channel_is_evicted_from_memory() {
    const CHANNELS: usize = 300;
    let mut world = World::new();
    let sender = world.connect("sender");
    let targets: Vec<(usize, Text)> = (0..CHANNELS).map(|i| (sender, format!("stranger{i:04}").into())).collect();
    let burst =
        |world: &mut World| targets.iter().for_each(|target| world.run_round(std::slice::from_ref(target), &PAYLOAD));
    let idle = |world: &mut World| world.idle_for(Duration::from_secs(100));
    // What the slots remember of new channels is bounded by itself.
    burst(&mut world);
    idle(&mut world);

    let mut bytes_per_channel = |action: &dyn Fn(&mut World)| {
        let store_before = world.store_memory();
        let ((), allocs) = count_allocs(|| action(&mut world));
        (allocs.live_bytes - (world.store_memory() - store_before)) / CHANNELS as i64
    };
    let active = bytes_per_channel(&burst);
    let quiesced = active + bytes_per_channel(&idle);
    println!("a channel holds {active} bytes of the shard when it is warm, {quiesced} when it is cold");
    assert!(active <= 5_120 && quiesced <= 512, "{active} bytes warm, {quiesced} cold");
}
