//! The `device-sync` line of a scenario. The workload itself is in `sim/src/world/device_sync`.

use super::line::{Nanos, lines};

/// The channel type of the workload's groups. The hooks of the scenario omit it.
pub const GROUP_TYPE: u8 = 203;

lines! {
    /// The `device-sync` line: users whose devices keep their conversations in a local database.
    DeviceSync "device-sync" {
        /// Mean duration between two steps. A step may start a change and a sync. 0 disables the workload.
        think: Nanos = Nanos(0),
    }
}

impl DeviceSync {
    /// Returns whether the scenario has this workload.
    #[must_use]
    pub const fn is_enabled(&self) -> bool {
        self.think.0 > 0
    }
}
