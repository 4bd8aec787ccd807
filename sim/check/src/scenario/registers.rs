//! The `registers` line of a scenario and its generator. The workload itself is in `sim/src/world/registers`.

use super::fault::{Fault, FaultFields, FaultKind, Target};
use super::line::{Nanos, lines};
use super::{Scenario, Size};
use crate::clock::{MS, SEC};
use crate::rng::Rng;

/// The type of the registers' channels. The feeds and interceptors of a scenario omit this type.
pub const CHANNEL_TYPE: u8 = 200;

lines! {
    /// The `registers` line: a backend that writes values of every kind, and reads each acknowledged value at once
    /// through every node. A *register* is one such value, for example the last seq of a channel or a user's ban.
    Registers "registers" {
        /// Number of registers that are in use at a time. 0 disables the backend.
        count: u32 = 0,
        /// Mean duration between two actions on one register.
        think: Nanos = Nanos(2 * SEC),
        /// Fraction of the actions after which a register is not used until its channel has quiesced, per mille.
        rest: u32 = 100,
    }
}

impl Scenario {
    /// Adds registers to a third of the scenarios that have none. A scenario with registers and faults may also get
    /// the faults that reload the configuration.
    pub(super) fn maybe_with_registers(mut self) -> Self {
        let (mut rng, length) = (Rng::fork(self.seed, "registers", 0), self.run.length.0);
        if self.registers.count == 0 && rng.chance(330) {
            // The number of actions does not depend on the length of the run.
            self.registers = Registers { count: 13, think: Nanos((length / 10).max(SEC) / MS * MS), ..<_>::default() };
        }
        if self.registers.count == 0 || self.faults.is_empty() {
            return self;
        }
        for kind in [FaultKind::RemoveFeed, FaultKind::LowLimits] {
            // A reload resets the rate limiters, so the oracle for reduced rate limits could not check the run.
            if rng.chance(300) && (kind == FaultKind::RemoveFeed || self.node.rate_limit == Size::Large) {
                let (at, duration) = (Nanos(rng.below(length) / MS * MS), Nanos(rng.between(100, 3_000) * MS));
                let fields = FaultFields { at, duration, node: Target::All, ..FaultFields::default() };
                self.faults.push(Fault { kind, fields });
            }
        }
        self.faults.sort_by_key(|f| (f.fields.at, f.kind));
        self
    }
}
