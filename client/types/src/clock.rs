//! The status of a node's clock (docs/operations/clocks.md).

use crate::operation::operations;
use serde::{Deserialize, Serialize};

operations! {
    /// Confirms that the date is right after a forward jump of the clock, so that deletion by age resumes.
    ///
    /// Responds when the confirmation is durable. The other nodes of a cluster follow this node.
    ConfirmClock: Post "/cluster/confirm_clock" (()) -> ClockConfirmation {
        access: BackendOnly,
        format: NoFields,
    }
}

/// The status of a node's clock.
#[derive(Debug, Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct ClockReport {
    /// `trusted`, `outlier`, `unconfirmed`, `jumped` or `starting`. Only a trusted node deletes messages by age.
    pub state: String,
    /// The time by which the system clock is ahead of the other nodes, in milliseconds.
    pub offset_ms: i64,
    /// The size of an unconfirmed forward jump, in milliseconds.
    pub jump_ms: u64,
    /// The problem and its remedy. Empty if the clock is trusted.
    pub problem: String,
}

#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct ClockConfirmation {
    /// The size of the confirmed jump in milliseconds, or 0 if the clock had not jumped.
    pub confirmed_jump_ms: u64,
    pub clock: ClockReport,
}
