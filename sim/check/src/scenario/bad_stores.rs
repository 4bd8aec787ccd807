//! Generates the cluster scenarios in which the store of one node is an older copy or has corrupt data.
//!
//! These faults are not mixed with random other faults. No cluster can detect an older copy while all nodes that know a
//! newer one are unreachable, and no cluster can avoid a corrupt replica while the others are down.

use super::fault::{Fault, FaultFields, FaultKind, Target};
use super::line::Nanos;
use super::{Backend, Groups, Node, Population, Run, Scenario};
use crate::clock::{MS, SEC};
use crate::rng::Rng;

/// Returns a scenario with a `rollback` or a `bit-rot` fault for 6% of the seeds, if there are at least three nodes.
pub(super) fn generate(nodes: u8, seed: u64) -> Option<Scenario> {
    let mut rng = Rng::fork(seed, "bad store", 0);
    if nodes < 3 || !rng.chance(60) {
        return None;
    }
    let victim = rng.below(u64::from(nodes)) as u8;
    let at = rng.between(5_000, 7_000) * MS;
    let fields = FaultFields { at: Nanos(at), node: Target::Node(victim), ..FaultFields::default() };
    let faults = if rng.chance(600) {
        rollback(&mut rng, fields, (victim, nodes))
    } else {
        vec![Fault { kind: FaultKind::BitRot, fields: FaultFields { duration: Nanos(10 * SEC), ..fields } }]
    };
    let (shards, slots) = (rng.between(1, 2) as u8, *rng.pick(&[3, 4, 6]));
    Some(Scenario {
        seed,
        node: Node { nodes, shards, slots, ..Node::default() },
        run: Run { length: Nanos(at + 13 * SEC), ..Run::default() },
        populations: vec![Population { users: 6, think: Nanos(300 * MS), group: 300, ..Population::default() }],
        groups: vec![Groups { count: 2, share: 1_000, ..Groups::default() }],
        backends: vec![Backend { read: 20, send: 10, ..Backend::default() }],
        faults,
        ..Scenario::default()
    })
}

/// Returns a rollback of node `victim`, alone or with faults that make it harder to detect.
fn rollback(rng: &mut Rng, fields: FaultFields, (victim, nodes): (u8, u8)) -> Vec<Fault> {
    let (copy_at, age) = (fields.at.0, rng.between(3_000, 6_000) * MS);
    let rollback_at = copy_at + age;
    let crash = |node, at, down| {
        let fields =
            FaultFields { at: Nanos(at), node: Target::Node(node), down: Nanos(down), ..FaultFields::default() };
        Fault { kind: FaultKind::Crash, fields }
    };
    let fields = FaultFields { duration: Nanos(age), down: Nanos(rng.between(2_500, 5_000) * MS), ..fields };
    let mut faults = vec![Fault { kind: FaultKind::Rollback, fields }];
    let mut others = (1..nodes).map(|offset| (victim + offset) % nodes);
    match rng.below(3) {
        0 => {}
        // The other nodes have only their disks to tell that the copy is older.
        1 => faults.extend(others.map(|node| crash(node, rollback_at, rng.between(50, 800) * MS))),
        // One node has missed everything since the copy, and is the first to reach the victim.
        _ => {
            faults.extend(others.next().map(|node| crash(node, copy_at - SEC, SEC + age)));
            faults.extend(others.map(|to| {
                let (at, duration) = (Nanos(rollback_at), Nanos(rng.between(300, 1_200) * MS));
                let fields = FaultFields { at, duration, node: Target::Node(victim), to, ..FaultFields::default() };
                Fault { kind: FaultKind::Partition, fields }
            }));
        }
    }
    faults.sort_by_key(|fault| (fault.fields.at, fault.kind));
    faults
}
