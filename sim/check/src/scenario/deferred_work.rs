//! Generates cluster scenarios in which a node must defer or repeat work because another shard does not respond.
//!
//! Random faults rarely reach these states, because several faults must overlap while the workload is busy with one
//! kind of request. The seed number selects these scenarios, so any [`PERIOD`] consecutive seeds have each of them
//! once.

use super::fault::{Fault, FaultFields, FaultKind, Target};
use super::line::{Nanos, PageSize};
use super::{Backend, Groups, Node, Population, Run, Scenario};
use crate::clock::{MS, SEC};
use crate::rng::Rng;

/// Number of seeds after which the selection repeats.
const PERIOD: u64 = 50;
/// Start of the faults, in milliseconds. By then the slots have leaders and the clients have logged in.
const START_MS: u64 = 4_000;

/// Returns the scenario that `seed` selects. Returns `None` for most seeds, and with fewer than three nodes.
pub(super) fn generate(nodes: u8, seed: u64) -> Option<Scenario> {
    let generator = match (nodes, seed % PERIOD) {
        (3.., 33) => transfer_with_late_messages,
        (3.., 37) => stalled_outbox_targets,
        _ => return None,
    };
    let mut s = Scenario { seed, node: Node { nodes, ..Node::default() }, ..Scenario::default() };
    generator(&mut Rng::fork(seed, "deferred work", 0), &mut s);
    Some(s)
}

/// The leadership of the only slot moves while the shard messages of one follower are delayed in two ways:
///
/// - The old leader's responses reach the follower only after the follower has forwarded its SENDs again. A SEND
///   without a `client_msg_no` is not retried, so the other SENDs have different positions in the new attempt.
/// - The follower's messages reach the new leader even later. Until then, the new attempt stays in flight, and the new
///   leader cannot finish its presence resync. It must therefore defer the kicks of the users that the backend logs
///   out.
fn transfer_with_late_messages(rng: &mut Rng, s: &mut Scenario) {
    (s.node.shards, s.node.slots) = (rng.between(1, 2) as u8, 1);
    s.run = Run { length: Nanos(6 * SEC), ..Run::default() };
    let senders = Population { no_msg_no: rng.between(200, 400) as u32, ..connected_users(15, 80 * MS) };
    s.populations = vec![senders, connected_users(12, 5 * SEC)];
    s.backends.push(Backend { population: 1, think: Nanos(200 * MS), quit: 1, ..Backend::default() });
    // The slot's replicas are the first three nodes, and node 0 is its preferred leader.
    let (follower, successor) = *rng.pick(&[(1, 2), (2, 1)]);
    let block = |from, to, duration_ms| {
        let mut block = fault(FaultKind::BlockShardMsgs, Target::Node(from), START_MS, duration_ms);
        block.fields.to = to;
        block
    };
    let response_delay_ms = rng.between(1_100, 1_500);
    s.faults = vec![
        idle(0, START_MS - 300),
        block(0, follower, response_delay_ms),
        block(follower, successor, response_delay_ms + rng.between(50, 400)),
        fault(FaultKind::Transfer, Target::Node(successor), START_MS + rng.between(100, 250), 0),
    ];
}

/// One shard pauses on all nodes, so that half of the slots stall and no other node can take over. The other slots
/// accept changes of member lists, and evict outbox entries that wait for different stalled slots.
fn stalled_outbox_targets(rng: &mut Rng, s: &mut Scenario) {
    (s.node.shards, s.node.slots) = (2, *rng.pick(&[8, 10, 12]));
    // With few outbox requests in flight, most updates are not sent before their entry is evicted.
    (s.node.page_size, s.node.page_loads) = (PageSize(Some(2)), false);
    s.run = Run { length: Nanos(9 * SEC), ..Run::default() };
    s.populations.push(connected_users(24, 20 * SEC));
    s.groups.push(Groups { count: 8, share: 500, ..Groups::default() });
    s.backends.push(Backend { think: Nanos(10 * MS), members: 1, undo: 0, ..Backend::default() });
    let mut pause = fault(FaultKind::Pause, Target::All, START_MS, rng.between(3_800, 4_800));
    pause.fields.shard = rng.below(2) as u8;
    // The changes end early, because a later change of the same member would repair a lost update.
    s.faults = vec![idle(0, START_MS), pause, idle(START_MS + 1_500, 4_000)];
}

/// Returns `users` users with one device each, which stay connected and act about every `think` nanoseconds.
fn connected_users(users: u32, think: u64) -> Population {
    let stable = Population { abort: 0, disconnect: 0, idle: 0, garbage: 0, freeze: 0, ..Population::default() };
    Population { users, devices: 1, peers: 1, think: Nanos(think), ..stable }
}

/// Returns a fault that pauses the workload.
fn idle(at_ms: u64, duration_ms: u64) -> Fault {
    fault(FaultKind::Idle, Target::Node(0), at_ms, duration_ms)
}

fn fault(kind: FaultKind, node: Target, at_ms: u64, duration_ms: u64) -> Fault {
    let (at, duration) = (Nanos(at_ms * MS), Nanos(duration_ms * MS));
    Fault { kind, fields: FaultFields { at, duration, node, ..FaultFields::default() } }
}
