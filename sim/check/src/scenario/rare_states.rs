//! Generates cluster scenarios for the states that a sweep requires, but that random scenarios rarely reach.
//!
//! The seed number selects these scenarios, so any [`PERIOD`] consecutive seeds have each of them.

use super::fault::{Fault, FaultFields, FaultKind, Target};
use super::line::Nanos;
use super::phase::ProtocolPhase;
use super::registers::Registers;
use super::{Backend, Groups, Node, Population, Run, Scenario, Size};
use crate::clock::{MS, SEC};
use crate::rng::Rng;

/// Number of seeds after which the selection repeats.
const PERIOD: u64 = 100;

/// Turns a scenario without a workload into one that reaches a rare state.
type Generator = fn(&mut Rng, &mut Scenario);

/// The generators, each with its seed modulo [`PERIOD`].
const GENERATORS: [(u64, Generator); 8] = [
    (80, reads_at_isolated_leader),
    (81, reads_at_isolated_leader),
    (90, rejected_first_messages),
    (91, idle_connections),
    (92, lagging_readers),
    (94, sendack_timeouts),
    (96, fault_after_snapshot),
    (98, flood_of_large_sends),
];

/// Returns the scenario that `seed` selects. Returns `None` for most seeds, and with fewer than three nodes.
pub(super) fn generate(nodes: u8, seed: u64) -> Option<Scenario> {
    let (_, generator) = GENERATORS.into_iter().find(|(remainder, _)| nodes >= 3 && seed % PERIOD == *remainder)?;
    let mut s = Scenario {
        seed,
        node: Node { nodes, slots: 1, ..Node::default() },
        run: Run { length: Nanos(15 * SEC), ..Run::default() },
        ..Scenario::default()
    };
    generator(&mut Rng::fork(seed, "rare state", 0), &mut s);
    Some(s)
}

/// Returns `users` users with one device each, which keep reading and acting about every `think` nanoseconds.
fn active_users(users: u32, think: u64) -> Population {
    Population { users, devices: 1, think: Nanos(think), idle: 0, freeze: 0, ..Population::default() }
}

/// Leaders are isolated one after another while they get frequent reads, most of them of channel logs.
///
/// Only the first few confirmation rounds after an isolation time out before the leader resigns. A mixed workload
/// rarely has a read of a log in these rounds.
fn reads_at_isolated_leader(rng: &mut Rng, s: &mut Scenario) {
    (s.node.shards, s.run.length) = (rng.between(1, 2) as u8, Nanos(22 * SEC));
    let count = *rng.pick(&[1, 1, 3]);
    s.registers = Registers { count, think: Nanos(u64::from(count) * rng.between(80, 200) * MS), rest: 0 };
    let mut at = 4 * SEC;
    while at < 20 * SEC {
        let duration = Nanos(rng.between(2_000, 2_500) * MS);
        let fields = FaultFields { at: Nanos(at), duration, node: Target::Leader, ..FaultFields::default() };
        s.faults.push(Fault { kind: FaultKind::Isolate, fields });
        at += duration.0 + rng.between(500, 1_500) * MS;
    }
}

/// Users start new chats throughout the run, and an activation takes longer than a SEND may wait for its permit. The
/// run has no faults and no interceptors, so the `rejected_sends` oracle can check the rejections.
fn rejected_first_messages(_: &mut Rng, s: &mut Scenario) {
    (s.node.admission, s.time.sync) = (Size::Zero, (5 * MS, 20 * MS));
    s.populations.push(Population { peers: 12, ..active_users(30, 2 * SEC) });
}

/// Clients send nothing, not even PINGs, for longer than the idle timeout.
fn idle_connections(_: &mut Rng, s: &mut Scenario) {
    s.run.length = Nanos(200 * SEC);
    s.populations.push(Population { ping: 0, ..active_users(6, 1_000 * SEC) });
}

/// Members of a busy group stop reading until they have missed more messages than a lagging connection may miss.
fn lagging_readers(rng: &mut Rng, s: &mut Scenario) {
    (s.node.slots, s.node.output_buffer, s.run.length) = (3, Size::Zero, Nanos(20 * SEC));
    let users = active_users(6, 300 * MS);
    s.populations.push(Population { burst: 15, group: 1_000, abort: 0, disconnect: 0, garbage: 0, ..users });
    s.groups.push(Groups { share: 1_000, ..Groups::default() });
    let at = Nanos(rng.between(3_000, 4_000) * MS);
    let fields = FaultFields { at, duration: Nanos(16 * SEC), share: 500, ..FaultFields::default() };
    s.faults.push(Fault { kind: FaultKind::Freeze, fields });
}

/// A node misses more entries than the slot's log retains, and crashes again when it has installed the snapshot.
fn fault_after_snapshot(rng: &mut Rng, s: &mut Scenario) {
    s.node.log_entries = 3;
    s.populations.push(Population { group: 300, ..active_users(6, 400 * MS) });
    s.groups.push(Groups { count: 2, share: 1_000, ..Groups::default() });
    s.backends.push(Backend { members: 20, user_flags: 10, send: 10, ..Backend::default() });
    // The slot's replicas are the first three nodes.
    let (at, node) = (Nanos(4 * SEC), Target::Node(rng.below(3) as u8));
    let outage = FaultFields { at, node, down: Nanos(rng.between(4_000, 5_000) * MS), ..FaultFields::default() };
    let crash =
        FaultFields { at, on: ProtocolPhase::SnapshotInstalled, within: s.run.length, ..FaultFields::default() };
    s.faults.extend([outage, crash].map(|fields| Fault { kind: FaultKind::Crash, fields }));
}

/// The disks of all nodes stall for longer than the SEND timeout, so no other node can take over.
fn sendack_timeouts(rng: &mut Rng, s: &mut Scenario) {
    (s.node.shards, s.node.slots, s.run.length) = (2, 3, Nanos(22 * SEC));
    s.populations.push(active_users(6, SEC));
    let (at, duration) = (Nanos(rng.between(4_000, 6_000) * MS), Nanos(13 * SEC));
    let fields = FaultFields { at, duration, node: Target::All, ..FaultFields::default() };
    s.faults.push(Fault { kind: FaultKind::DiskStall, fields });
}

/// A client exceeds the limit on the bytes of its pending SENDs while the disks of all nodes stall. It uses JSON-RPC,
/// because the server counts an encrypted payload with its larger size, which the history does not have.
fn flood_of_large_sends(rng: &mut Rng, s: &mut Scenario) {
    s.run.length = Nanos(8 * SEC);
    s.populations.push(Population { json: 1_000, ..active_users(3, SEC) });
    let (at, duration) = (rng.between(4_000, 5_000) * MS, Nanos(rng.between(500, 2_000) * MS));
    let stall = FaultFields { at: Nanos(at), duration, node: Target::All, ..FaultFields::default() };
    let flood = FaultFields { at: Nanos(at + 10 * MS), after: 80, amount: 60_000, ..FaultFields::default() };
    s.faults.extend(
        [(FaultKind::DiskStall, stall), (FaultKind::Flood, flood)].map(|(kind, fields)| Fault { kind, fields }),
    );
}
