//! The line of a scenario in which messages are deleted (`sim/src/world/retention`), and such a scenario from a seed.

use super::fault::{Fault, FaultFields, FaultKind, Target};
use super::line::{Nanos, lines};
use super::{Population, Scenario};
use crate::clock::{MS, SEC};
use crate::rng::Rng;

lines! {
    /// A back end that deletes messages of its own channels, by calls and by rules.
    Retention "retention" {
        /// 0: there is no such back end.
        channels: u32 = 0,
        think: Nanos = Nanos(30 * MS),
        /// For so long the rows of deleted messages stay.
        delay: Nanos = Nanos(2 * SEC),
    }
}

impl Scenario {
    /// The same machines and faults, with such a back end and a few people beside it.
    #[must_use]
    pub fn with_retention(self) -> Self {
        let mut rng = Rng::fork(self.seed, "retention", 0);
        let mut s = Self { groups: Vec::new(), backends: Vec::new(), ..self.without_hooks() };
        let (old_length, length) = (s.run.length.0, rng.between(15, 35) * SEC);
        (s.run.length, s.run.events) = (Nanos(length), 0);
        for fault in &mut s.faults {
            fault.fields.at.0 = fault.fields.at.0 / MS * (length / MS) / (old_length / MS) * MS;
        }
        // Only anti-entropy brings a settled log to a node that was away.
        s.node.anti_entropy = true;
        s.populations = vec![Population { users: 3, ..Population::default() }];
        let delay = Nanos(*rng.pick(&[500 * MS, 2 * SEC]));
        s.retention = Retention { channels: rng.between(2, 3) as u32, delay, ..Retention::default() };
        if s.node.nodes > 2 && rng.chance(600) {
            // Long enough for the others to prune what it lacks.
            let (at, down) = (Nanos(rng.between(3 * SEC, length) / MS * MS), Nanos(rng.between(4, 12) * SEC));
            let node = Target::Node(rng.below(u64::from(s.node.nodes)) as u8);
            s.faults.push(Fault {
                kind: FaultKind::Crash,
                fields: FaultFields { at, down, node, ..FaultFields::default() },
            });
            s.faults.sort_by_key(|f| (f.fields.at, f.kind));
        }
        s
    }
}
