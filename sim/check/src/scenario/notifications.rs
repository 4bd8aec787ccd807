//! The `notifications` line of a scenario. The workload itself is in `sim/src/world/notifications.rs`.

use super::line::{Nanos, lines};

/// The channel type of the workload's group. The hooks of the scenario omit it.
pub const GROUP_TYPE: u8 = 205;

lines! {
    /// The `notifications` line: users who register devices, log out, mute and read while messages arrive.
    Notifications "notifications" {
        /// Mean duration between two steps. 0 disables the workload.
        think: Nanos = Nanos(0),
    }
}

impl Notifications {
    /// Returns whether the scenario has this workload.
    #[must_use]
    pub const fn is_enabled(&self) -> bool {
        self.think.0 > 0
    }
}
