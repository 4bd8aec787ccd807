//! Draws clusters whose zones have different sizes, and faults of a whole zone.

use super::Generator;
use crate::scenario::change::{Change, ChangeFields, ChangeKind};
use crate::scenario::fault::{FaultKind as K, Target};
use crate::scenario::zones::Zones;

/// The time by which the planner has spread the slots over the zones.
const PLACED_AT: u64 = 9_000;

/// Gives the cluster one node per letter of `layout`.
fn set_layout(g: &mut Generator, layout: &str) {
    let node = &mut g.s.node;
    node.nodes = layout.len() as u8;
    node.zones = Zones(layout.to_owned());
    node.shards = 1;
    node.slots = node.slots.clamp(3, 4);
    // A change without effect starts the operator, which tracks the planner's moves.
    g.s.changes.push(Change { kind: ChangeKind::Resume, fields: ChangeFields::default() });
}

/// One of three zones is down or cut off, and every ordinary slot keeps a quorum. In `aaabc`, the cluster slot does
/// not. The remaining nodes may all restart meanwhile.
pub(super) fn zone_outage(g: &mut Generator) {
    let layout = g.pick(&["abca", "abca", "abca", "aabbc", "aaabc"]);
    set_layout(g, layout);
    let kind = g.pick(&[K::Crash, K::Isolate]);
    let restarts = g.rng.chance(400);
    let at = PLACED_AT + g.rng.below(2_000);
    let duration = if restarts { 30_000 } else { 17_000 };
    g.add(kind, Target::Zone('a'), at, duration);
    for zone in ['b', 'c'].into_iter().filter(|_| restarts) {
        let down = g.rng.between(100, 1_000);
        g.add(K::Crash, Target::Zone(zone), at + 3_000, down);
    }
    g.extend_to(at + duration + 2_000);
}

/// Two zones lose their links to each other, and each keeps the quorums of some slots. Meanwhile, the backend logs
/// users out and changes the data that the other zone has cached.
pub(super) fn zone_split(g: &mut Generator) {
    let layout = g.pick(&["aabb", "aabb", "aabbb"]);
    set_layout(g, layout);
    g.s.node.token_auth = true;
    g.s.run.safe_writes = false;
    for backend in &mut g.s.backends {
        backend.quit = 10;
        backend.set_token = 10;
    }
    let mut at = PLACED_AT - 3_000;
    for duration in [g.rng.between(1_000, 5_000), g.rng.between(9_000, 13_000)] {
        g.add(K::Isolate, Target::Zone('a'), at, duration);
        at += duration + g.rng.between(2_000, 4_000);
    }
    g.extend_to(at);
}
