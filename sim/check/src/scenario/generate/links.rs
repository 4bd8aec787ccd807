//! Draws the faults of links that open but do not work: they flap, or lose one direction or the large packets.

use super::{Generator, WARM_UP};
use crate::clock::MS;
use crate::scenario::fault::{FaultFields, FaultKind as K, LinkSet, Target};
use crate::scenario::line::Nanos;
use crate::scenario::{Groups, Population, Scenario};

/// Time from the end of such a fault until its node is ready again, with a margin.
pub(super) const RETURN_TIME: u64 = 22_000;
/// Duration of a fault of which the oracle checks the takeover.
const DURATION: u64 = 32_000;

/// The links of one node are unreliable for long enough that it must withdraw, and could return too early.
pub(super) fn unreliable_links(g: &mut Generator) {
    let at = g.rng.between(WARM_UP, 12_000);
    add_degraded_links(g, at, DURATION);
    // Each node has clients that keep sending frames above the size limit.
    let think = Nanos(1_500 * MS);
    let payload = 3 * 1_400;
    let population = Population { users: 12, think, payload, group: 300, idle: 0, freeze: 0, ..Population::default() };
    g.s.populations = vec![population];
    g.s.groups = vec![Groups { count: 2, share: 900, ..Groups::default() }];
    g.s.backends.clear();
    g.s.node.wire = Scenario::default().node.wire;
    // Each node leads a slot, so that all of its links carry large frames.
    g.s.node.slots = g.s.node.slots.min(6).max(g.s.node.nodes.into());
    g.extend_to(at + DURATION + RETURN_TIME);
    g.load_length = g.length();
}

/// Links degrade for some time among the other faults of the run.
pub(super) fn degraded_links(g: &mut Generator) {
    let at = g.random_time();
    let duration = g.rng.between(2_000, 14_000);
    let f = add_degraded_links(g, at, duration);
    // Most workloads have only small messages.
    f.amount /= 4;
}

fn add_degraded_links(g: &mut Generator, at: u64, duration: u64) -> &mut FaultFields {
    use LinkSet::{All, In, One, Out};
    let kind = g.pick(&[K::Flap, K::Flap, K::DropLarge, K::DropLarge, K::BlockShardMsgs]);
    let links = g.pick(if kind == K::Flap { &[One, All] } else { &[Out, In, All, All] });
    let period = g.pick(&[400, 1_000, 2_000, 3_000, 3_000, 5_000, 8_000]);
    let down = g.pick(&[10, period / 10, period / 3, period / 2]);
    let stagger = g.pick(&[0, period / 4, period / 2]);
    let node = Target::Node(g.random_node());
    g.victim = g.random_node();
    let f = g.add(kind, node, at, duration);
    f.links = links;
    match kind {
        K::Flap => {
            f.period = Nanos(period * MS);
            f.down = Nanos(down * MS);
            f.amount = stagger as i64;
        }
        K::DropLarge => f.amount = 1_400,
        _ => {}
    }
    f
}

/// A node gets frames that it must ignore or reject.
pub(super) fn stray_frames(g: &mut Generator) {
    let node = Target::Node(g.random_node());
    let at = g.random_time();
    g.add(K::StrayFrames, node, at, 0).after = 8;
}

/// A follower pauses while so many channels get a large message that their appends exceed the window of its link.
pub(super) fn full_link(g: &mut Generator) {
    let think = Nanos(700 * MS);
    let p = Population { users: 36, devices: 1, peers: 1, think, json: 1_000, idle: 0, freeze: 0, ..<_>::default() };
    g.s.populations = vec![p];
    g.s.groups.clear();
    g.s.backends.clear();
    g.s.node.shards = 1;
    g.s.node.slots = 1;
    g.s.node.token_auth = false;
    g.s.node.person_whitelist = false;
    g.s.run.length = Nanos((WARM_UP + 1_500) * MS);
    g.load_length = g.length();
    // A channel sends no second append to a follower that has not acknowledged the first.
    g.add_idle(WARM_UP - 100, 1_000);
    g.add(K::Pause, Target::Node(1), WARM_UP, 900).shard = 255;
    for at in 1..=24 {
        let f = g.add(K::Flood, Target::Node(0), WARM_UP + 10 * at, 0);
        f.after = 1;
        f.amount = 700_000;
    }
}
