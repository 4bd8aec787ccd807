//! Three real processes under load, and one fault after the other. docs/cluster.md ("Break it") says what is counted.
//!
//! By itself it plays each kind of fault once. `make chaos` sets `CHAOS_SECONDS`, `CHAOS_SEED`, `CHAOS_RATE` and `CHAOS_FAULTS`.

mod books;
mod faults;
mod people;

mod relay;
mod world;

use faults::Plan;
use std::time::{Duration, Instant};
use world::World;

const NODES: usize = 3;

fn setting(name: &str, default: u64) -> u64 {
    std::env::var(name)
        .map_or(default, |text| text.parse().unwrap_or_else(|_| panic!("{name}={text}: give a whole number")))
}

#[test]
#[ignore = "slow: nine faults under load"]
fn what_was_acknowledged_stays_whatever_happens_to_the_nodes() {
    let (seed, rate) = (setting("CHAOS_SEED", 1), setting("CHAOS_RATE", 60));
    let length = Duration::from_secs(setting("CHAOS_SECONDS", 0));
    assert!((1..=100_000).contains(&rate), "CHAOS_RATE={rate}: give 1 to 100000 messages a second");
    println!("chaos: seed {seed}, {rate} messages a second");
    let mut plan = Plan::new(seed, &std::env::var("CHAOS_FAULTS").unwrap_or_default());
    let mut world = World::start(rate);
    let begin = Instant::now();
    let mut recovered = world.recovers();
    while recovered && (plan.is_in_first_round() || begin.elapsed() < length) {
        let fault = plan.draw();
        std::thread::sleep(fault.after);
        print!("{:7.1} s  ", begin.elapsed().as_secs_f64());
        fault.play(&mut world);
        recovered = world.recovers();
    }
    let findings = world.finish();
    println!("{findings}");
    assert!(recovered && findings.is_clean(), "seed {seed}: the cluster broke a promise, or did not recover");
}
