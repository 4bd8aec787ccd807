//! Limits of elections and replication.

pub(crate) use wukong_base::limits::*;

use core::time::Duration;

/// Maximum number of entry bytes in one message to an unresponsive follower, that is, one whose retry backoff has
/// reached its maximum. At least one entry is sent.
pub const PROBE_BYTES: usize = 4 * KIB;
/// Delay between the election campaigns of two followers whose links to the leader broke. The followers start one after
/// the other, which avoids split votes.
pub const ELECTION_STAGGER: Duration = Duration::from_millis(50);
/// Number of election timeouts for which a replica does not campaign after a leader has rejected it as removed.
pub const REMOVED_CAMPAIGN_DELAY_FACTOR: u32 = 5;
/// Multiplier of `SLOT_LOG_MAX` for a replica that was sent a snapshot and has not caught up yet.
pub const SNAPSHOT_CATCH_UP_FACTOR: u64 = 20;
/// Time for which the new leader of a fully committed channel log waits for a proposal before it contacts its peers.
/// The epoch marker and the first entries then share one write and one message.
pub const FIRST_PROPOSAL_WAIT: Duration = Duration::from_millis(50);
/// Highest index at which a range of pruned entries may end, so that the indexes of later entries cannot overflow.
pub const PRUNED_INDEX_MAX: u64 = u64::MAX / 2;
