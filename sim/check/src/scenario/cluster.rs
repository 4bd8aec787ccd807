//! What a seed draws for a cluster only: its slots, and worlds in which a single thing goes wrong, so that tight promises can be judged.

use super::fault::{Fault, Fields, Kind, Of, Where};
use super::line::Span;
use super::{Backend, Groups, Node, Population, Run, Scenario};
use crate::clock::{MS, SEC};
use crate::rng::Rng;

/// A few slots show nearly all that 64 do, and cost less.
pub(super) fn slots(seed: u64) -> u16 {
    let mut rng = Rng::fork(seed, "slots of a cluster", 0);
    if rng.chance(20) { 64 } else { *rng.pick(&[1, 2, 3, 3, 4, 6, 6]) }
}

/// Aims faults at the leaders of all slots, and leaves some worlds without any.
pub(super) fn spread(s: &mut Scenario) {
    let mut rng = Rng::fork(s.seed, "spread", 0);
    // Beats between all pairs of shards are most of what a long world costs.
    if s.run.length.0 > 120 * SEC {
        (s.node.shards, s.node.slots) = (1, s.node.slots.min(2));
    }
    for fault in s.faults.iter_mut().filter(|f| f.fields.node == Where::Leader) {
        fault.fields.slot = rng.below(u64::from(s.node.slots)) as u16;
    }
    if rng.chance(100) {
        (s.faults, s.node.late, s.run.restart) = (Vec::new(), Span(0), false);
    }
}

/// In one world of five ordinary people talk on ordinary machines, while a node hangs, is cut off or is dead for long, or all restart.
pub(super) fn directed(drawn: &Scenario) -> Option<Scenario> {
    let mut rng = Rng::fork(drawn.seed, "directed", 0);
    if !rng.chance(200) {
        return None;
    }
    let Node { nodes, shards, slots, audit, tokens, .. } = drawn.node;
    let node = Where::Node(rng.below(u64::from(nodes)) as u8);
    let f = Fields { at: Span(rng.between(5_000, 7_000) * MS), node, ..Fields::default() };
    let long = Span(rng.between(15_000, 18_000) * MS);
    let (kind, fields, lasts) = match rng.below(6) {
        way @ (0 | 1) => {
            let of = if way == 0 { Of::Recvs } else { Of::GroupRecvs };
            (Kind::Hang, Fields { after: rng.below(30) as u32, of, span: Span(long.0 / 2), ..f }, long.0 / 2)
        }
        2 => (Kind::Isolate, Fields { span: long, ..f }, long.0),
        3 => (Kind::Crash, Fields { down: long, ..f }, long.0),
        _ => (Kind::Roll, Fields { span: Span(rng.below(3_000) * MS), ..f }, u64::from(nodes) * 4 * SEC),
    };
    let (think, group, pad) = if kind == Kind::Hang { (400 * MS, 700, 600) } else { (SEC, 300, 0) };
    let users = rng.between(6, 12) as u32;
    let backend =
        Backend { members: 4, person: 8, ban: 2, system: 2, read: 20, send: 10, undo: 400, ..Backend::default() };
    Some(Scenario {
        seed: drawn.seed,
        node: Node { nodes, shards, slots: slots.max(4), audit, tokens, ..Node::default() },
        run: Run { length: Span(fields.at.0 + lasts + 2 * SEC), drift: drawn.run.drift, ..Run::default() },
        populations: vec![Population {
            users,
            think: Span(think),
            group,
            cut: 1,
            idle: 0,
            freeze: 0,
            ..Population::default()
        }],
        groups: vec![Groups { count: 2, share: 1_000, pad, before: pad / 2, ..Groups::default() }],
        backends: rng.chance(500).then_some(backend).into_iter().collect(),
        faults: vec![Fault { kind, fields }],
        ..Scenario::default()
    })
}
