//! The parts of scenario generation that apply only to clusters: the slot count, fault targets, and scenarios with a
//! single fault.

use super::fault::{Fault, FaultFields, FaultKind, Target, Trigger};
use super::line::Nanos;
use super::{Backend, Groups, Node, Population, Run, Scenario};
use crate::clock::{MS, SEC};
use crate::rng::Rng;

/// Chooses the number of slots. Most scenarios get only a few slots, because such a simulation is faster than one with
/// 64 slots and finds almost all of the same bugs.
pub(super) fn slot_count(seed: u64) -> u16 {
    let mut rng = Rng::fork(seed, "slots of a cluster", 0);
    if rng.chance(20) { 64 } else { *rng.pick(&[1, 2, 3, 3, 4, 6, 6]) }
}

/// Assigns a random slot to each fault that targets a leader. Also reduces the number of shards and slots in long runs,
/// and removes all faults from 10% of the scenarios.
pub(super) fn spread_faults(s: &mut Scenario) {
    let mut rng = Rng::fork(s.seed, "spread", 0);
    // Heartbeats between all pairs of shards dominate the cost of a long run.
    if s.run.length.0 > 120 * SEC {
        (s.node.shards, s.node.slots) = (1, s.node.slots.min(2));
    }
    for fault in s.faults.iter_mut().filter(|f| f.fields.node == Target::Leader) {
        fault.fields.slot = rng.below(u64::from(s.node.slots)) as u16;
    }
    if rng.chance(100) {
        (s.faults, s.node.shard_delay, s.run.restart) = (Vec::new(), Nanos(0), false);
    }
}

/// Generates a scenario with an ordinary workload, default latencies and exactly one fault, so that oracles can check
/// tight time limits.
///
/// The fault is a long hang, isolation or crash of one node, or a rolling restart. Returns `None` for 80% of the seeds.
pub(super) fn single_fault(base: &Scenario) -> Option<Scenario> {
    let mut rng = Rng::fork(base.seed, "directed", 0);
    if !rng.chance(200) {
        return None;
    }
    let nodes = base.node.nodes;
    let node = Target::Node(rng.below(u64::from(nodes)) as u8);
    let f = FaultFields { at: Nanos(rng.between(5_000, 7_000) * MS), node, ..FaultFields::default() };
    let long = Nanos(rng.between(15_000, 18_000) * MS);
    let (kind, fields, duration) = match rng.below(6) {
        variant @ (0 | 1) => {
            let trigger = if variant == 0 { Trigger::Recvs } else { Trigger::GroupRecvs };
            (
                FaultKind::Hang,
                FaultFields { after: rng.below(30) as u32, trigger, duration: Nanos(long.0 / 2), ..f },
                long.0 / 2,
            )
        }
        2 => (FaultKind::Isolate, FaultFields { duration: long, ..f }, long.0),
        3 => (FaultKind::Crash, FaultFields { down: long, ..f }, long.0),
        _ => (
            FaultKind::RollingRestart,
            FaultFields { duration: Nanos(rng.below(3_000) * MS), ..f },
            u64::from(nodes) * 4 * SEC,
        ),
    };
    Some(with_only_fault(base, &mut rng, Fault { kind, fields }, duration + 2 * SEC))
}

/// Generates a scenario like [`single_fault`], in which one fault impairs a node for a long time. The run continues
/// until the node has returned. Returns `None` for 85% of the seeds.
pub(super) fn impairment(base: &Scenario) -> Option<Scenario> {
    use FaultKind::{BlockShardMsgs, DiskStall, LowSpace, OneWay, Partition, Pause, ReadStall};
    let mut rng = Rng::fork(base.seed, "impairment", 0);
    if !rng.chance(150) {
        return None;
    }
    let nodes = u64::from(base.node.nodes);
    let kind = *rng.pick(&[DiskStall, ReadStall, LowSpace, LowSpace, Partition, OneWay, BlockShardMsgs, Pause]);
    let n = rng.below(nodes);
    let fields = FaultFields {
        at: Nanos(rng.between(4_000, 12_000) * MS),
        duration: Nanos(rng.between(15_000, 18_000) * MS),
        node: if kind == LowSpace && rng.chance(300) { Target::All } else { Target::Node(n as u8) },
        to: ((n + 1 + rng.below(nodes - 1)) % nodes) as u8,
        shard: rng.below(2) as u8,
        ..FaultFields::default()
    };
    let length = fields.duration.0 + 10 * SEC;
    let mut scenario = with_only_fault(base, &mut rng, Fault { kind, fields }, length);
    if kind == Pause {
        scenario.node.shards = 2;
    }
    Some(scenario)
}

/// Returns a scenario with an ordinary workload, default latencies and only `fault`. The active phase ends `length`
/// nanoseconds after the start of the fault.
fn with_only_fault(base: &Scenario, rng: &mut Rng, fault: Fault, length: u64) -> Scenario {
    let Node { nodes, shards, slots, token_auth, .. } = base.node;
    // `group` is the share of SENDs that go to a group, per mille. `offline` is the number of group members that never
    // connect. A hang gets large, busy groups, so that it can start in the middle of a fan-out.
    let (think, group, offline) = if fault.kind == FaultKind::Hang { (400 * MS, 700, 600) } else { (SEC, 300, 0) };
    let users = rng.between(6, 12) as u32;
    let backend = Backend {
        members: 4,
        user_lists: 8,
        user_flags: 2,
        system_uids: 2,
        read: 20,
        send: 10,
        undo: 400,
        ..Backend::default()
    };
    Scenario {
        seed: base.seed,
        node: Node { nodes, shards, slots: slots.max(4), token_auth, ..Node::default() },
        run: Run { length: Nanos(fault.fields.at.0 + length), drift: base.run.drift, ..Run::default() },
        populations: vec![Population {
            users,
            think: Nanos(think),
            group,
            abort: 1,
            idle: 0,
            freeze: 0,
            ..Population::default()
        }],
        groups: vec![Groups { count: 2, share: 1_000, offline, offline_first: offline / 2, ..Groups::default() }],
        backends: rng.chance(500).then_some(backend).into_iter().collect(),
        faults: vec![fault],
        ..Scenario::default()
    }
}
