//! Draws scenarios that have only the request workload.
//!
//! Without other users, a run is several times cheaper, and its limit of concurrent calls is rarely reached. A sweep of
//! these scenarios therefore tries many more combinations of requests.

use super::{Draw, Generator, injection, settings, workloads};
use crate::clock::MS;
use crate::scenario::RecoveryLength;
use crate::scenario::fault::{FaultKind as K, Target};
use crate::scenario::line::Nanos;

/// The draws of a scenario with only requests.
pub(super) const DRAWS: &[Draw] = &[
    ("layout", 1000, 1000, settings::layout),
    ("requests", 1000, 1000, frequent_requests),
    ("late start", 0, 850, late_start),
    ("few kinds", 600, 600, |g| g.s.requests.kinds = g.pick(&[2, 3, 5, 8])),
    ("pages", 400, 300, settings::small_pages),
    ("slow loads", 700, 500, |g| g.s.time.slow_loads = g.pick(&[50, 200, 400])),
    ("strict", 400, 400, |g| g.s.node.strict = true),
    ("directory", 500, 500, |g| g.s.node.directory = true),
    ("byte budget", 150, 150, |g| g.s.node.daily_bytes = g.pick(&[500, 2_500, 6_000])),
    ("account deletion", 200, 200, workloads::account_deletion),
    ("faults", 400, 700, short_faults),
    ("injection", 500, 500, injection),
];

/// The length of the active phase, in milliseconds.
const LENGTH: u64 = 10_000;
/// The time by which the fault window of a cluster's start has usually ended, in milliseconds.
const START_WINDOW: u64 = 3_000;

fn frequent_requests(g: &mut Generator) {
    g.s.run.length = Nanos(LENGTH * MS);
    g.s.run.recovery = RecoveryLength::Short;
    g.s.node.shards = g.s.node.shards.min(2);
    g.s.node.slots = g.s.node.slots.min(if g.is_cluster() { 3 } else { 4 });
    workloads::requests(g);
    g.s.requests.think = Nanos(g.pick(&[20, 30, 50]) * MS);
}

/// Starts the workload after the fault window of the cluster's start. A change in that window may be incomplete until
/// five seconds after the last fault, and a few dozen such changes give the model too many possible states.
fn late_start(g: &mut Generator) {
    g.s.requests.start = Nanos(START_WINDOW * MS);
    g.extend_to(START_WINDOW + LENGTH);
}

/// Adds faults that discard the state in memory, or delay some requests but not others.
fn short_faults(g: &mut Generator) {
    let kinds = [K::Crash, K::Shutdown, K::ReadStall, K::DiskStall, K::Transfer, K::Transfer, K::Reset];
    g.start = g.s.requests.start.0 / MS;
    for _ in 0..g.rng.between(1, 3) {
        let kind = g.pick(if g.is_cluster() { &kinds } else { &kinds[..4] });
        let node = Target::Node(g.random_node());
        let at = g.rng.between(3_000, LENGTH - 1_000);
        let duration = g.rng.between(50, 500);
        g.slot = g.rng.below(g.s.node.slots.into()) as u16;
        g.victim = g.random_node();
        g.add(kind, node, at, duration);
    }
}
