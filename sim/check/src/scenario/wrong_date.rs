//! Generates runs in which the date of one node is wrong by days or years.

use super::Scenario;
use super::fault::{Fault, FaultFields, FaultKind, Target};
use super::line::Nanos;
use crate::clock::{MS, SEC};
use crate::rng::Rng;
use wukong_api::limits::CLOCK_DOWNTIME_MAX_MS;

const DAY_MS: i64 = 86_400_000;

impl Scenario {
    /// With a probability of `per_mille`, replaces the clock jumps with a wrong date on one node.
    ///
    /// The date changes while the node runs or while it is down. In most runs, it is later corrected in one of these
    /// two ways.
    #[must_use]
    pub fn maybe_with_wrong_date(mut self, per_mille: u32) -> Self {
        let (mut rng, length) = (Rng::fork(self.seed, "wrong date", u64::from(per_mille)), self.run.length.0);
        // A wrong date is detected only if a majority of the nodes with replicas has the correct one.
        if !rng.chance(per_mille) || self.may_have_few_replicas() {
            return self;
        }
        self.faults.retain(|fault| fault.kind != FaultKind::ClockJump);
        let node = Target::Node(rng.below(u64::from(self.node.nodes)) as u8);
        let amount = *rng.pick(&[5, 365, 365, 3_650, -5, -365]) * DAY_MS;
        let wrong_at = 2 * SEC + rng.between(0, length / 2);
        let corrected_at = rng.chance(700).then(|| wrong_at + rng.between(SEC, SEC + length / 2));
        for (at, amount) in [(wrong_at, amount)].into_iter().chain(corrected_at.map(|at| (at, -amount))) {
            let fields = FaultFields { at: Nanos(at / MS * MS), node, ..FaultFields::default() };
            if rng.chance(600) {
                let down = Nanos(rng.between(50, 1_500) * MS);
                self.faults.push(Fault { kind: FaultKind::Crash, fields: FaultFields { down, ..fields.clone() } });
            }
            let at = Nanos(fields.at.0 + 10 * MS);
            self.faults.push(Fault { kind: FaultKind::ClockJump, fields: FaultFields { at, amount, ..fields } });
        }
        self.faults.sort_by_key(|fault| (fault.fields.at, fault.kind));
        self
    }

    /// Returns `true` if the server must detect every clock jump of the scenario: all jumps are on the same node, and
    /// none can be mistaken for downtime. Also returns `true` if there are no jumps.
    #[must_use]
    pub fn has_only_detectable_jumps(&self) -> bool {
        let jumps = || self.faults.iter().filter(|fault| fault.kind == FaultKind::ClockJump).map(|fault| &fault.fields);
        let is_one_node = |node: Target| self.node.nodes == 1 || matches!(node, Target::Node(_));
        jumps().all(|jump| jump.amount.unsigned_abs() > CLOCK_DOWNTIME_MAX_MS && is_one_node(jump.node))
            && jumps().zip(jumps().skip(1)).all(|(a, b)| a.node == b.node)
    }
}
