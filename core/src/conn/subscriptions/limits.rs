//! Limits of the subscriptions on the shard that owns their connections.

use crate::limits::KIB;
use core::time::Duration;

/// Maximum number of subscriptions per connection.
pub const PER_CONN_MAX: usize = 100;
/// Maximum number of subscriptions of one user's connections on one shard.
pub const PER_USER_MAX: usize = 500;
/// Maximum number of subscriptions per shard.
pub const PER_SHARD_MAX: usize = 500_000;
/// Maximum number of different channels that the connections of one shard follow.
pub const CHANNELS_MAX: usize = 32_768;
/// Maximum length of a `sub_no` in bytes.
pub const SUB_NO_MAX: usize = 255;
/// Maximum number of SUB frames of one connection for one channel that wait for their SUBACK.
pub const PENDING_MAX: usize = 8;
/// Maximum number of seq ranges by which a member's pushes may be ahead of its subscription. Further pushes are
/// dropped, and the subscription delivers their messages.
pub const PUSHED_RANGES_MAX: usize = 64;
/// Interval between the fetches for an idle channel. It must be shorter than the sweep interval of the watches.
pub const RENEW_INTERVAL: Duration = Duration::from_secs(5);
/// Delay before a failed request is repeated.
pub const RETRY_DELAY: Duration = Duration::from_millis(250);
/// Time for which a request may keep failing before the waiting SUBs are rejected.
pub const SUB_TIMEOUT: Duration = Duration::from_secs(5);
/// Time for which a request may keep failing before the subscribed connections are closed.
pub const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum size of one page of missed messages, in bytes.
pub const PAGE_BYTES: u32 = 256 * KIB as u32;
/// Maximum number of subscribers whose blocks a watcher checks at a time.
pub const BLOCK_CHECK_PAGE: usize = 128;
/// Number of a shard's checks of blocks in flight above which each watcher checks only one subscriber at a time.
pub const BLOCK_CHECKS_MAX: usize = 512;
