//! `sim speed`: measures the single-threaded throughput of the simulator.

use crate::heap::EventHeap;
use crate::run::run;
use crate::world::RunOptions;
use std::time::Instant;
use wukong_check::scenario::plan;
use wukong_core::Shard;

/// Prints the throughput of the event heap by itself, of runs without oracles, and of runs with all oracles.
pub fn measure_speed(seeds: u64, events: u64) {
    let started = Instant::now();
    let mut heap: EventHeap<[u64; 12]> = EventHeap::default();
    (0..1_000).for_each(|i| heap.push(i, [i; 12]));
    let n = 10_000_000;
    for i in 0..n {
        let Some((at, event)) = heap.pop() else { break };
        // Multiplying by a prime scatters the delays over 1..=1000 without the cost of an RNG.
        heap.push(at + (i * 7_919) % 1_000 + 1, event);
    }
    println!("event heap only       {:>10.0} events/s", n as f64 / started.elapsed().as_secs_f64());
    for (name, oracles) in [("without oracles", false), ("all oracles", true)] {
        let started = Instant::now();
        let (mut inputs, mut heap_events, mut simulated_ns) = (0, 0, 0);
        for seed in 0..seeds {
            let o = run::<Shard>(plan::generate(seed, events), RunOptions { oracles, ..RunOptions::default() });
            inputs += o.inputs;
            heap_events += o.heap_events;
            simulated_ns += o.simulated_ns;
        }
        let elapsed_secs = started.elapsed().as_secs_f64();
        println!(
            "{name:<21} {:>10.0} inputs/s  {:>10.0} heap events/s  {:>8.0}x real time  {:.1} seeds/s",
            f64::from(u32::try_from(inputs).unwrap_or(u32::MAX)) / elapsed_secs,
            heap_events as f64 / elapsed_secs,
            simulated_ns as f64 / 1e9 / elapsed_secs,
            seeds as f64 / elapsed_secs
        );
    }
}
