//! The `retention` line of a scenario. The workload itself is in `sim/src/world/retention`.

use super::line::{Nanos, lines};
use crate::clock::{MS, SEC};

/// The prefix of the IDs of the channels that the retention backend uses.
pub const CHANNEL_PREFIX: &str = "archive";

lines! {
    /// The `retention` line: a backend that deletes messages through API calls and retention rules. It uses separate
    /// channels that only it writes to.
    Retention "retention" {
        /// Number of channels that the backend uses. 0 disables the backend.
        channels: u32 = 0,
        /// Mean duration between two actions of the backend.
        think: Nanos = Nanos(30 * MS),
        /// Duration for which the rows of deleted messages stay on disk before they are pruned.
        delay: Nanos = Nanos(2 * SEC),
        /// Number of seqs that a restore has skipped in an additional channel. With 0, the disks start empty.
        skipped: u64 = 0,
        /// Number of expired messages in that channel.
        expired: u64 = 0,
    }
}
