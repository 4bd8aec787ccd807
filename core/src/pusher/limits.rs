//! Limits of the pusher.

pub(crate) use crate::limits::*;

use core::time::Duration;

/// Interval at which a user authority checks two conditions: the owners have received its pushes, and it still leads
/// the slot.
///
/// The authority acknowledges a push only after this check. After a failover, the most recent pushes are therefore
/// unacknowledged, and their channels send them again.
pub const PUSH_ACCEPT_INTERVAL: Duration = Duration::from_millis(25);
/// Maximum number of pushes per node and [`PUSH_ACCEPT_INTERVAL`] for which a user authority sends heartbeats of its
/// own. Above it, the periodic heartbeats confirm the leadership.
pub const PUSH_CONFIRM_EAGER_MAX: u64 = 16;
/// Maximum number of unacknowledged pushes that a user authority rechecks after every response from an owner. If there
/// are more, it checks them only once per [`PUSH_ACCEPT_INTERVAL`].
pub const PUSH_ACCEPT_EAGER_MAX: usize = 128;
/// Number of hash buckets in which a user authority records the channels whose messages it has pushed. A collision
/// only causes a needless read of an unread count.
pub const PUSHED_CHANNEL_BUCKETS: usize = 4_096;
/// Maximum size in bytes of a push that is sent to a remote owner grouped by recipient. A larger push is grouped by
/// message, so that each message crosses the link only once.
pub const PUSH_BY_RECIPIENT_BYTES_MAX: usize = 64 * KIB;
/// Maximum number of bytes of pushes per shard that wait for a presence resync (see `PRESENCE_RESYNC_PAGE`) without
/// holding credit.
///
/// Up to this limit, a waiting push returns its credit to the sender at once, so that it does not block pushes to other
/// slots. Further pushes keep their credit, which applies backpressure.
pub const RESYNC_PUSH_BYTES_MAX: usize = 32 * MIB;
/// Number of a slot's latest parked pushes that are searched for the recipient list of a new one.
pub const RESYNC_LIST_SEARCH_MAX: usize = 64;
/// Number of pages of recipients after which the release of parked pushes waits for the local owners. Most of these
/// pushes hold no credit, so nothing else limits their deliveries.
pub const RESYNC_RELEASE_PAGES: usize = 2_048;
/// Extra capacity in bytes above `OWNER_QUEUE_BYTES`, so that a flood in one channel does not disconnect the
/// recipients of other channels.
pub const OWNER_RESERVE_BYTES: usize = 32 * MIB;
/// Maximum number of bytes of [`OWNER_RESERVE_BYTES`] that one channel may use.
pub const OWNER_RESERVE_CHANNEL_BYTES: usize = 256 * KIB;
/// A delivery counts as one more event of the shard's turn for each multiple of this many bytes above
/// [`DELIVERY_BASE_BYTES`]. The limit on events then also limits the bytes that one turn encrypts and encodes.
pub const DELIVERY_EVENT_BYTES: usize = 192;
/// Size in bytes up to which a delivery counts as one event.
pub const DELIVERY_BASE_BYTES: usize = KIB;
/// Divides the credit window to give the maximum events of large deliveries in flight to another local shard. With the
/// default window, that is 4,096 events, or eight payloads of 64 KiB.
pub const CREDITS_PER_EVENT_IN_FLIGHT: usize = 2;
/// A small push may overtake a backlog that needs more than this many runs of its queue.
pub const OVERTAKE_BACKLOG_RUNS: usize = 4;
/// Number of queued events above which an owner is congested. Delivering them takes about 100 ms.
pub const CONGESTION_EVENTS: usize = 32_768;
/// A delivery to a congested owner counts this many times toward an untrusted sender's rate limit. At the normal cost,
/// five users could saturate a shard.
pub const CONGESTION_COST_FACTOR: u32 = 4;
/// Maximum number of lookups in deny lists that one load makes for a command.
pub const BLOCK_LOOKUPS_PER_LOAD: usize = 256;
/// Number of cached lookups in deny lists at which a shard clears them. Each takes about 150 bytes.
pub const BLOCK_CACHE_MAX: usize = 131_072;
