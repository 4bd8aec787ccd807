//! Limits of the health monitor (docs/operations/cluster.md, "Impaired nodes").
//!
//! Durations are counted in ticks of the shard's own timer. A shard that was paused therefore does not conclude that
//! its disk, the other shards and the other nodes have all stopped responding.

use crate::limits::KIB;
use core::time::Duration;

/// Interval between two checks of a shard. Each check also sends the shard's heartbeats.
pub const HEALTH_TICK: Duration = Duration::from_millis(500);
/// Ticks for which the oldest read or write may stay in flight before the disk counts as hung (3 s).
pub const DISK_HUNG_TICKS: u32 = 6;
/// Ticks without a heartbeat after which another shard of this node counts as stalled (4 s).
pub const SHARD_STALLED_TICKS: u32 = 8;
/// Ticks without a heartbeat after which the next shard takes over sending the node's reports.
pub const REPORTER_SILENT_TICKS: u32 = 3;
/// Ticks without a frame of shard messages from another node after which its last report expires (2 s).
pub const REPORT_EXPIRY_TICKS: u32 = 4;
/// Ticks for which a link to a running node must be missing before it counts (3 s). A node that has just started opens
/// its links at different times, because a dialing node backs off for up to 2 s.
pub const LINK_DOWN_TICKS: u32 = 6;
/// Ticks for which a link must stay open, or closed, before its interruptions are forgotten (12 s). The runtime needs
/// 7 s to close a link on which only the log entries make no progress, so a shorter time would prove nothing.
pub const LINK_HISTORY_TICKS: u32 = 24;
/// Penalty for a link that was reset, or was closed for at least [`REPORT_EXPIRY_TICKS`].
pub const STALL_PENALTY: u32 = 3;
/// Penalty for a link that was lost and opened again soon.
pub const BRIEF_LOSS_PENALTY: u32 = 2;
/// The sum of penalties at which a link is unreliable: two interruptions, or three if all are brief.
pub const UNRELIABLE_PENALTY: u32 = 5;
/// Ticks after the opening of an unreliable link at which a node that has withdrawn probes it (6 s). Reports pass until
/// then, and a failed probe resets the link before [`LINK_HISTORY_TICKS`] have passed.
pub const PROBE_TICKS: u32 = 12;
/// Minimum size of a probe in bytes. It exceeds a jumbo frame.
pub const PROBE_BYTES: usize = 16 * KIB;
/// Minimum encoded size in bytes of the health of one node in a report.
pub const NODE_HEALTH_BYTES_MIN: usize = 7;
/// Ticks for which a node must have been ready and not isolated to count as stable (10 s).
pub const STABLE_TICKS: u32 = 20;
/// Ticks without an impairment after which a node is healthy again (5 s). The value doubles with each relapse.
pub const RECOVERY_TICKS_MIN: u32 = 10;
/// Upper limit for the doubling of [`RECOVERY_TICKS_MIN`] (40 s).
pub const RECOVERY_TICKS_MAX: u32 = 80;
/// Ticks without an impairment after which the next impairment no longer counts as a relapse (2 minutes).
pub const RELAPSE_TICKS: u32 = 240;
/// Ticks for which a slot must have no known leader before a node that has given it up campaigns for it again (3 s).
pub const LEADERLESS_TICKS: u32 = 6;
