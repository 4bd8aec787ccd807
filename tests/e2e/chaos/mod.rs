//! Chaos test: runs three server processes under load and injects one fault at a time. docs/operations/cluster.md
//! describes the violations that are counted.
//!
//! By default, each kind of fault is injected once. `make chaos` sets `CHAOS_SECONDS`, `CHAOS_SEED`, `CHAOS_RATE` and
//! `CHAOS_FAULTS`.

mod expected_state;
mod faults;
mod users;

mod relay;
mod world;

use faults::FaultPlan;
use std::time::{Duration, Instant};
pub(crate) use world::World;

const NODES: usize = 3;

fn env_number(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |text| {
        text.parse().unwrap_or_else(|_| panic!("{name}={text}: expected a non-negative integer"))
    })
}

#[test]
#[ignore = "slow: eleven faults under load"]
fn acked_messages_survive_node_network_and_disk_faults() {
    let (seed, rate) = (env_number("CHAOS_SEED", 1), env_number("CHAOS_RATE", 60));
    let duration = Duration::from_secs(env_number("CHAOS_SECONDS", 0));
    assert!((1..=100_000).contains(&rate), "CHAOS_RATE={rate}: expected 1 to 100000 messages per second");
    println!("chaos: seed {seed}, {rate} messages per second");
    let mut plan = FaultPlan::new(seed, &std::env::var("CHAOS_FAULTS").unwrap_or_default());
    let mut world = World::start(rate);
    let started = Instant::now();
    let mut recovered = world.recover();
    while recovered && (plan.is_in_first_round() || started.elapsed() < duration) {
        let fault = plan.next_fault();
        std::thread::sleep(fault.start_delay);
        print!("{:7.1} s  ", started.elapsed().as_secs_f64());
        fault.inject(&mut world);
        recovered = world.recover();
    }
    let report = world.finish();
    println!("{report}");
    assert!(recovered && report.is_clean(), "seed {seed}: violations were found, or the cluster did not recover");
}
