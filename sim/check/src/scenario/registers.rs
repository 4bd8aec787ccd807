//! The `registers` line of a scenario. The workload itself is in `sim/src/world/registers`.

use super::line::{Nanos, lines};
use crate::clock::SEC;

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
