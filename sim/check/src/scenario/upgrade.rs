//! Generates the cluster scenarios with a rolling upgrade.

use super::fault::{Fault, FaultFields, FaultKind, Target};
use super::line::Nanos;
use super::{Backend, Groups, Node, Population, Run, Scenario};
use crate::clock::{MS, SEC};
use crate::rng::Rng;

/// Returns a scenario with an upgrade under faults for 8% of the seeds, if there are at least three nodes.
pub(super) fn generate(nodes: u8, seed: u64) -> Option<Scenario> {
    let mut rng = Rng::fork(seed, "upgrade", 0);
    if nodes < 3 || !rng.chance(80) {
        return None;
    }
    let until = (8 + 3 * u64::from(nodes)) * SEC;
    let mut faults: Vec<Fault> = (0..rng.between(2, 4)).map(|_| fault(&mut rng, nodes, until)).collect();
    faults.sort_by_key(|fault| (fault.fields.at, fault.kind));
    let (shards, slots, log_entries) = (rng.between(1, 3) as u8, *rng.pick(&[3, 4, 6]), *rng.pick(&[0, 0, 8]));
    let upgrade_until = Nanos(until);
    let scenario = Scenario {
        seed,
        node: Node { nodes, shards, slots, log_entries, upgrade_until, ..Node::default() },
        run: Run { length: Nanos(until + 6 * SEC), ..Run::default() },
        populations: vec![Population { users: 6, think: Nanos(500 * MS), group: 300, ..Population::default() }],
        groups: vec![Groups { count: 2, share: 1_000, ..Groups::default() }],
        backends: vec![Backend { read: 20, send: 10, members: 4, cursor: 8, quit: 1, ..Backend::default() }],
        faults,
        ..Scenario::default()
    };
    Some(scenario.maybe_with_registers().maybe_add_retention().maybe_with_chat(750).maybe_with_hooks())
}

/// Returns a short fault of one node that ends before the time `until`.
fn fault(rng: &mut Rng, nodes: u8, until: u64) -> Fault {
    let (at, length) = (Nanos(rng.between(2_000, until / MS - 3_000) * MS), Nanos(rng.between(100, 3_000) * MS));
    let fields = FaultFields { at, node: Target::Node(rng.below(u64::from(nodes)) as u8), ..FaultFields::default() };
    match *rng.pick(&[FaultKind::Crash, FaultKind::Crash, FaultKind::Isolate, FaultKind::DiskStall]) {
        kind @ FaultKind::Crash => Fault { kind, fields: FaultFields { down: length, ..fields } },
        kind => Fault { kind, fields: FaultFields { duration: length, ..fields } },
    }
}
